//! Implements GenerateDataKeyPair and GenerateDataKeyPairWithoutPlaintext.

use keyrum_crypto::{CiphertextOrigin, EncryptionContext, UsableKey};
use keyrum_state::Refusal;
use keyrum_types::{
    CryptographicOperation, DataKeyPairSpec, EncryptionAlgorithm, KeyState, MaterialId, Origin, key_arn,
};

use super::key_use_checks::EncryptionTarget;
use crate::request::resolve::KeyAccessRequest;
use crate::{Operations, RecipientInput, RequestContext, SecretOutput, ServiceError};

/// The parameters of GenerateDataKeyPair and GenerateDataKeyPairWithoutPlaintext.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GenerateDataKeyPairInput {
    /// A key ID, key ARN, alias name or alias ARN.
    pub key_id: String,
    /// The encryption context, which must be supplied again to decrypt the private key.
    pub context: EncryptionContext,
    /// The type of the key pair.
    pub spec: DataKeyPairSpec,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
    /// The attested recipient for which the private key is encrypted, if any.
    pub recipient: Option<RecipientInput>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

/// The response of GenerateDataKeyPair and GenerateDataKeyPairWithoutPlaintext.
pub struct GenerateDataKeyPairOutput {
    /// The private key, encrypted.
    pub private_key_ciphertext: Vec<u8>,
    /// The private key, as DER-encoded PKCS#8. The wire response of GenerateDataKeyPairWithoutPlaintext must omit it.
    pub private_key: SecretOutput,
    /// The public key, as a DER-encoded SubjectPublicKeyInfo.
    pub public_key: Vec<u8>,
    /// The ARN of the key that encrypted the private key.
    pub key_arn: String,
    /// The type of the key pair.
    pub spec: DataKeyPairSpec,
    /// The version of that key's material.
    pub material: MaterialId,
    /// The origin of the key's material.
    pub origin: Origin,
}

impl Operations {
    /// Generates a key pair for use outside KMS, and returns the private key both in plaintext and encrypted.
    pub async fn generate_data_key_pair(
        &self,
        ctx: &RequestContext,
        input: GenerateDataKeyPairInput,
    ) -> Result<GenerateDataKeyPairOutput, ServiceError> {
        let operation = CryptographicOperation::GenerateDataKeyPair;
        self.generate_data_key_pair_as(ctx, input, operation).await
    }

    /// Generates a key pair for GenerateDataKeyPairWithoutPlaintext. The caller of this method must omit the plaintext
    /// private key from the response.
    pub async fn generate_data_key_pair_without_plaintext(
        &self,
        ctx: &RequestContext,
        input: GenerateDataKeyPairInput,
    ) -> Result<GenerateDataKeyPairOutput, ServiceError> {
        let operation = CryptographicOperation::GenerateDataKeyPairWithoutPlaintext;
        self.generate_data_key_pair_as(ctx, input, operation).await
    }

    /// Implements both GenerateDataKeyPair and GenerateDataKeyPairWithoutPlaintext. `operation` is the name under which
    /// the request is authorized and recorded.
    async fn generate_data_key_pair_as(
        &self,
        ctx: &RequestContext,
        input: GenerateDataKeyPairInput,
        operation: CryptographicOperation,
    ) -> Result<GenerateDataKeyPairOutput, ServiceError> {
        let recipient = self.recipients().verify_recipient(ctx, input.recipient.as_ref())?;
        let state = self.read_for_encryption(ctx, &input.grant_tokens, &input.key_id).await?;
        let algorithm = EncryptionAlgorithm::SymmetricDefault;
        let destination = EncryptionTarget {
            operation: operation.name(),
            access: KeyAccessRequest {
                action: operation.name(),
                key_id: &input.key_id,
                context: Some(&input.context),
                conditions: [("kms:encryptionalgorithm", algorithm.name()), ("kms:datakeypairspec", input.spec.name())],
                recipient: recipient.as_ref(),
            },
            algorithm,
            context: &input.context,
        };

        let kms_key = destination.look_up(&state, &ctx.caller)?;
        let spec = input.spec.key_spec();
        if !input.spec.is_offered_in(state.region().partition()) {
            return Err(ServiceError::PairSpecNotInRegion { spec });
        }
        destination.check_parameters(&state, kms_key)?;
        // Keys in a custom key store never support this operation. Report that even while the store is disconnected.
        let key_state = state.effective_state(kms_key);
        if kms_key.is_in_store() && matches!(key_state, KeyState::Enabled | KeyState::Unavailable) {
            return Err(Refusal::OriginNotForOperation { key: kms_key.reference(), origin: kms_key.origin }.into());
        }
        let material = destination.check_use(&state, kms_key).map_err(|error| match error {
            ServiceError::AlgorithmNotForSpec { .. } => ServiceError::DataKeyPairFromAsymmetric,
            error => error,
        })?;

        ctx.trace.record_key_use(kms_key, material);
        self.quotas().charge_data_key_pair(ctx, input.spec)?;
        if input.dry_run {
            return Err(ServiceError::DryRun);
        }

        let pair = UsableKey::new(spec, &self.secrets().generate_secret(spec).await?).map_err(|error| {
            tracing::error!(%error, "a newly generated data key pair is unusable");
            ServiceError::Internal
        })?;
        let (Some(private_key), Some(public_key)) = (pair.private_key_der(), pair.public_key_der()) else {
            return Err(ServiceError::Internal);
        };

        let ciphertext_origin = CiphertextOrigin::GenerateDataKey;
        let private_key_ciphertext =
            self.encrypt_locally(kms_key, material, &destination, &private_key, ciphertext_origin)?;
        let private_key = self.recipients().secret_output(private_key, recipient.as_ref())?;

        self.uses().record_use(ctx, &state, kms_key, operation);
        Ok(GenerateDataKeyPairOutput {
            private_key_ciphertext,
            private_key,
            public_key: public_key.to_vec(),
            key_arn: key_arn(state.region(), kms_key.account, kms_key.id),
            spec: input.spec,
            material: material.id,
            origin: kms_key.origin,
        })
    }
}
