//! Implements GetParametersForImport, ImportKeyMaterial and DeleteImportedKeyMaterial.
//!
//! The import token contains the wrapping key pair, so nodes store nothing about it. Any node accepts any node's token
//! for a day, even after a restart. The node that receives the request unwraps the material and seals it (encrypts it
//! under the Region's domain key), so the log never contains it in plaintext.

use keyrum_crypto::{ImportKeyPair, KeyName, MaterialSecret, import_material};
use keyrum_state::{
    Command, Event, ImportTerms, Key, KeyRef, State, check_external_origin, check_import, check_import_parameters,
    command, permit_key,
};
use keyrum_types::{
    ExpirationModel, ImportType, KeySpec, MaterialId, UnixMillis, WrappingAlgorithm, WrappingKeySpec, key_arn,
};

use crate::log::Preview;
use crate::request::resolve::{AccountScope, KeyAccessRequest};
use crate::{Operations, RequestContext, ServiceError};

/// How long an import token is valid, in days.
/// Source: AWS KMS API Reference, GetParametersForImport, `ParametersValidTo`.
const TOKEN_DAYS: u64 = 1;

/// How many times DeleteImportedKeyMaterial tries, if the material keeps being deleted and imported concurrently.
const DELETE_ATTEMPTS_MAX: u32 = 8;

/// The parameters of GetParametersForImport.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetParametersForImportInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The algorithm with which the caller will wrap the material.
    pub algorithm: WrappingAlgorithm,
    /// The type of the wrapping key pair.
    pub spec: WrappingKeySpec,
}

/// The response of GetParametersForImport.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetParametersForImportOutput {
    /// The key's ARN.
    pub key_arn: String,
    /// The import token, which contains the sealed private wrapping key.
    pub token: Vec<u8>,
    /// The public wrapping key, as a DER-encoded SubjectPublicKeyInfo.
    pub public_key: Vec<u8>,
    /// When the token expires, by the Region's clock.
    pub valid_to: UnixMillis,
}

/// The parameters of ImportKeyMaterial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportKeyMaterialInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The import token from GetParametersForImport.
    pub token: Vec<u8>,
    /// The wrapped key material.
    pub wrapped: Vec<u8>,
    /// When the material expires.
    pub valid_to: Option<UnixMillis>,
    /// Whether the material expires. By default it does.
    pub model: Option<ExpirationModel>,
    /// Whether the material is new to the key or is being reimported.
    pub import_type: Option<ImportType>,
    /// The material ID that the imported material must have.
    pub material: Option<MaterialId>,
    /// A description of the material, of at most 256 characters.
    pub description: Option<String>,
}

/// The parameters of DeleteImportedKeyMaterial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteImportedKeyMaterialInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The material version to delete. The default is the current one.
    pub material: Option<MaterialId>,
}

/// The response of ImportKeyMaterial and DeleteImportedKeyMaterial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedKeyMaterialOutput {
    /// The key's ARN.
    pub key_arn: String,
    /// The affected material version. It is absent for keys that never had material, and for keys that are not
    /// symmetric, because the API does not name their versions.
    pub material: Option<MaterialId>,
}

impl Operations {
    /// Generates a wrapping key pair, and returns its public key and an import token.
    pub async fn get_parameters_for_import(
        &self,
        ctx: &RequestContext,
        input: GetParametersForImportInput,
    ) -> Result<GetParametersForImportOutput, ServiceError> {
        let GetParametersForImportInput { algorithm, spec, .. } = input;
        let partition = self.region().partition();
        let check = |key: &Key| {
            check_import_parameters(key)?;
            if algorithm.can_wrap(spec, key.spec, partition) {
                Ok(())
            } else {
                Err(ServiceError::WrappingNotForSpec { algorithm, wrapping: spec, spec: key.spec })
            }
        };
        let access = KeyAccessRequest {
            conditions: [("kms:wrappingalgorithm", algorithm.name()), ("kms:wrappingkeyspec", spec.name())],
            ..KeyAccessRequest::new("GetParametersForImport", &input.key_id)
        };
        self.with_key(ctx, AccountScope::Own, access, check).await?;
        if ctx.dry_run {
            return Err(ServiceError::DryRun);
        }

        let secret = self.secrets().generate_secret(spec.key_spec()).await?;
        // Read the time only now, because generating an RSA key pair is slow.
        let valid_to = self.scheduler().region_time().plus_days(TOKEN_DAYS);
        let pair = ImportKeyPair::new(spec, algorithm, valid_to, secret);

        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let entropy = &*self.world.entropy;
        Ok(GetParametersForImportOutput {
            key_arn: key_arn(self.region(), key.account, key.id),
            token: pair.to_token(self.secrets().keyring(), key_name(key), entropy),
            public_key: pair.public_key_der().map_err(|error| {
                tracing::error!(%error, "a newly generated wrapping key pair for importing key material cannot be \
                    used");
                ServiceError::Internal
            })?,
            valid_to,
        })
    }

    /// Imports the caller's key material into a key.
    pub async fn import_key_material(
        &self,
        ctx: &RequestContext,
        input: ImportKeyMaterialInput,
    ) -> Result<ImportedKeyMaterialOutput, ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let state = self.log().read_for_write(ctx).await?;

        // An error in the expiration is reported below, after the authorization and origin checks, which take
        // precedence.
        let expires = parse_expiration(input.model, input.valid_to);
        let terms = ImportTerms {
            import_type: input.import_type,
            material_id: input.material,
            expires: expires.as_ref().ok().copied().flatten(),
            description: input.description,
        };

        let target = permit_key(&state, &ctx.caller, key, "ImportKeyMaterial", &terms)?;
        check_external_origin(target.key())?;
        expires?;
        let now = state.region_time(self.world.clock.now());
        check_import(target.key(), &terms, now)?;
        let spec = target.key().spec;
        // Do not hold a view of the state while waiting.
        drop(state);

        let pair = ImportKeyPair::from_token(self.secrets().keyring(), key_name(key), &input.token)
            .ok_or(ServiceError::InvalidImportToken)?;
        if pair.valid_until <= now {
            return Err(ServiceError::ExpiredImportToken);
        }
        let secret = self.unwrap_material(pair, input.wrapped, spec).await?;

        let material = self.secrets().seal_material(key, &secret);
        let id = material.id;
        let command = Command::ImportKeyMaterial(command::ImportKeyMaterial { key, material, terms });
        self.log().propose(ctx, command).await?;
        Ok(ImportedKeyMaterialOutput {
            key_arn: key_arn(self.region(), key.account, key.id),
            material: (spec == KeySpec::SymmetricDefault).then_some(id),
        })
    }

    /// Unwraps imported material on a blocking thread, because RSA decryption can take milliseconds.
    async fn unwrap_material(
        &self,
        pair: ImportKeyPair,
        wrapped: Vec<u8>,
        spec: KeySpec,
    ) -> Result<MaterialSecret, ServiceError> {
        let partition = self.region().partition();
        let work = move || {
            let unwrapped = pair.unwrap_material(&wrapped)?;
            import_material(spec, partition, &unwrapped).ok()
        };
        let unwrapped = self.world.blocking.run(work).await;
        unwrapped.ok_or(ServiceError::InvalidCiphertext)
    }

    /// Deletes a key's imported material.
    pub async fn delete_imported_key_material(
        &self,
        ctx: &RequestContext,
        input: DeleteImportedKeyMaterialInput,
    ) -> Result<ImportedKeyMaterialOutput, ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let named = input.material;
        let mut command =
            Command::DeleteImportedKeyMaterial(command::DeleteImportedKeyMaterial { key, material: named });

        for _ in 0..DELETE_ATTEMPTS_MAX {
            let (index, events) = self.log().propose_with_index(ctx, command.clone()).await?;
            self.secrets().materials().evict_key(key);
            let deleted = events.iter().find_map(|event| match event {
                Event::KeyMaterialDeleted { material, .. } => Some(*material),
                _ => None,
            });

            if let Some(version) = deleted.or(named) {
                let state = self.log().view_including(index).await?;
                return Ok(self.describe_deletion(&state, key, Some(version)));
            }

            // The current version was already deleted, and this node may have missed the rotation to it. If the latest
            // state has something to delete again, try again.
            let Preview { view: state, events } = self.log().preview(ctx, &mut command).await?;
            if events.is_empty() {
                let current = state.key(key).and_then(|key| key.current_material());
                return Ok(self.describe_deletion(&state, key, current.map(|current| current.id)));
            }
        }
        Err(ServiceError::Internal)
    }

    fn describe_deletion(&self, state: &State, key: KeyRef, version: Option<MaterialId>) -> ImportedKeyMaterialOutput {
        let is_symmetric = state.key(key).is_some_and(|key| key.spec == KeySpec::SymmetricDefault);
        ImportedKeyMaterialOutput {
            key_arn: key_arn(self.region(), key.account, key.id),
            material: if is_symmetric { version } else { None },
        }
    }
}

fn key_name(key: KeyRef) -> KeyName {
    KeyName { account: key.account, key: key.id }
}

/// Returns when the material expires, from the `ExpirationModel` and `ValidTo` parameters.
fn parse_expiration(
    model: Option<ExpirationModel>,
    valid_to: Option<UnixMillis>,
) -> Result<Option<UnixMillis>, ServiceError> {
    match (model.unwrap_or(ExpirationModel::Expires), valid_to) {
        (ExpirationModel::Expires, None) => Err(ServiceError::ValidToRequired),
        (ExpirationModel::DoesNotExpire, Some(_)) => Err(ServiceError::ValidToForbidden),
        (_, valid_to) => Ok(valid_to),
    }
}
