//! Implements GenerateMac and VerifyMac.

use keyrum_state::{Key, MaterialVersion, State};
use keyrum_types::{CryptographicOperation, KeyUsage, MacAlgorithm, Origin, key_arn};
use zeroize::Zeroizing;

use super::key_use_checks::{KeyUseRequest, check_algorithm};
use crate::request::resolve::NO_CONDITION;
use crate::{Operations, RequestContext, ServiceError};

/// The parameters of GenerateMac.
pub struct GenerateMacInput {
    /// A key ID, key ARN, alias name or alias ARN.
    pub key_id: String,
    /// 1 to 4096 bytes.
    pub message: Zeroizing<Vec<u8>>,
    /// The MAC algorithm.
    pub algorithm: MacAlgorithm,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

/// The parameters of VerifyMac.
pub struct VerifyMacInput {
    /// The parameters that VerifyMac shares with GenerateMac.
    pub message: GenerateMacInput,
    /// The MAC to verify.
    pub mac: Vec<u8>,
}

/// The response of GenerateMac, and of VerifyMac if the MAC is valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MacOutput {
    /// The ARN of the key that produced the MAC.
    pub key_arn: String,
    /// The message's HMAC, before Base64 encoding.
    pub mac: Vec<u8>,
    /// The algorithm that was used.
    pub algorithm: MacAlgorithm,
    /// The origin of the key's material.
    pub origin: Origin,
}

impl GenerateMacInput {
    /// Runs every check except the cryptographic one.
    fn check<'s>(
        &self,
        ctx: &RequestContext,
        state: &'s State,
        operation: CryptographicOperation,
    ) -> Result<(&'s Key, &'s MaterialVersion), ServiceError> {
        let key_use = KeyUseRequest {
            operation,
            key_id: &self.key_id,
            conditions: [("kms:macalgorithm", self.algorithm.name()), NO_CONDITION],
            recipient: None,
            usage: KeyUsage::GenerateVerifyMac,
        };
        let (key, material) = key_use.check(state, &ctx.caller)?;
        let supported = key.spec.mac_algorithms().contains(&self.algorithm);
        check_algorithm(supported, self.algorithm.name(), key)?;
        Ok((key, material))
    }
}

impl Operations {
    /// Computes the MAC of a message.
    pub async fn generate_mac(&self, ctx: &RequestContext, input: GenerateMacInput) -> Result<MacOutput, ServiceError> {
        let operation = CryptographicOperation::GenerateMac;
        let state = self.log().read_with_grant_tokens(ctx, &input.grant_tokens).await?;
        let (key, material) = input.check(ctx, &state, operation)?;
        self.begin_use(ctx, key, material)?;
        if input.dry_run {
            return Err(ServiceError::DryRun);
        }
        let mac = self.use_key(key, material, |usable| usable.mac(input.algorithm, &input.message))?;
        self.uses().record_use(ctx, &state, key, operation);
        Ok(MacOutput {
            key_arn: key_arn(state.region(), key.account, key.id),
            mac,
            algorithm: input.algorithm,
            origin: key.origin,
        })
    }

    /// Verifies a MAC. An invalid MAC is an error.
    pub async fn verify_mac(&self, ctx: &RequestContext, input: VerifyMacInput) -> Result<MacOutput, ServiceError> {
        let operation = CryptographicOperation::VerifyMac;
        let params = &input.message;
        let state = self.log().read_with_grant_tokens(ctx, &params.grant_tokens).await?;
        let (key, material) = params.check(ctx, &state, operation)?;
        self.begin_use(ctx, key, material)?;
        let valid =
            self.use_key(key, material, |usable| usable.verify_mac(params.algorithm, &params.message, &input.mac))?;
        if !valid {
            return Err(ServiceError::InvalidMac);
        }
        if params.dry_run {
            return Err(ServiceError::DryRun);
        }
        self.uses().record_use(ctx, &state, key, operation);
        Ok(MacOutput {
            key_arn: key_arn(state.region(), key.account, key.id),
            algorithm: params.algorithm,
            mac: input.mac,
            origin: key.origin,
        })
    }
}
