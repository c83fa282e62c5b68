//! Implements GetPublicKey.

use keyrum_state::{Key, Refusal, State};
use keyrum_types::{KeySpec, KeyState, KeyUsage, Origin, key_arn};

use super::key_use_checks::{check_state, current_material};
use crate::request::resolve::KeyAccessRequest;
use crate::secrets::cache::UsableMaterial;
use crate::{Algorithms, Operations, RequestContext, ServiceError};

/// The parameters of GetPublicKey.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetPublicKeyInput {
    /// A key ID, key ARN, alias name or alias ARN.
    pub key_id: String,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
}

/// The response of GetPublicKey.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetPublicKeyOutput {
    /// The key's ARN.
    pub key_arn: String,
    /// The public key, as a DER-encoded SubjectPublicKeyInfo.
    pub public_key: Vec<u8>,
    /// The key's spec.
    pub spec: KeySpec,
    /// The key's usage.
    pub usage: KeyUsage,
    /// The algorithms that the key supports.
    pub algorithms: Algorithms,
    /// The origin of the key's material.
    pub origin: Origin,
}

impl Operations {
    /// Returns the public key of an asymmetric key. It is not secret, so this also works while the key is disabled.
    pub async fn get_public_key(
        &self,
        ctx: &RequestContext,
        input: GetPublicKeyInput,
    ) -> Result<GetPublicKeyOutput, ServiceError> {
        let state = self.log().read_with_grant_tokens(ctx, &input.grant_tokens).await?;
        let key = find_asymmetric_key(ctx, &state, &input)?;
        let material = current_material(key)?;

        // The cache holds only the material of usable keys, so a disabled key bypasses it.
        let usable = match key.state {
            KeyState::Disabled => self.load_material(key, material)?.into(),
            _ => self.cached_material(key, material)?,
        };
        let public_key = match &*usable {
            UsableMaterial::Key(key) => key.public_key_der(),
            UsableMaterial::Secret(_) => None,
        };

        Ok(GetPublicKeyOutput {
            key_arn: key_arn(state.region(), key.account, key.id),
            public_key: public_key.ok_or(ServiceError::Internal)?.to_vec(),
            spec: key.spec,
            usage: key.usage,
            algorithms: Algorithms::of(key.spec, key.usage),
            origin: key.origin,
        })
    }
}

fn find_asymmetric_key<'s>(
    ctx: &RequestContext,
    state: &'s State,
    input: &GetPublicKeyInput,
) -> Result<&'s Key, ServiceError> {
    let access = KeyAccessRequest::new("GetPublicKey", &input.key_id);
    let key = access.look_up(state, &ctx.caller)?;
    if key.state != KeyState::Disabled {
        check_state(state, key)?;
    }
    if !key.spec.is_asymmetric() {
        let (key, spec) = (key.reference(), key.spec);
        return Err(Refusal::SpecNotForOperation { key, spec }.into());
    }
    Ok(key)
}
