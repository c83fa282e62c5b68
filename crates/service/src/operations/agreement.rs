//! Implements key agreement and key encapsulation: DeriveSharedSecret, Encapsulate and Decapsulate.
//!
//! Deviation: AWS does not document which key states allow Encapsulate and Decapsulate. Keyrum allows the same states
//! as for DeriveSharedSecret.

use keyrum_crypto::{Encapsulated, UsableKey};
use keyrum_types::{CryptographicOperation, EncapsulationAlgorithm, KeyAgreementAlgorithm, KeyUsage, Origin, key_arn};
use zeroize::Zeroizing;

use super::key_use_checks::{KeyUseRequest, check_algorithm};
use crate::request::resolve::NO_CONDITION;
use crate::{Operations, RecipientInput, RequestContext, SecretOutput, ServiceError};

/// The parameters of DeriveSharedSecret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeriveSharedSecretInput {
    /// A key ID, key ARN, alias name or alias ARN.
    pub key_id: String,
    /// The key agreement algorithm.
    pub algorithm: KeyAgreementAlgorithm,
    /// The peer's public key, as a DER-encoded SubjectPublicKeyInfo.
    pub public_key: Vec<u8>,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
    /// The attested recipient for which the secret is encrypted, if any.
    pub recipient: Option<RecipientInput>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

/// The response of DeriveSharedSecret.
pub struct DeriveSharedSecretOutput {
    /// The ARN of the key that was used.
    pub key_arn: String,
    /// The shared secret, which the peer can derive too.
    pub shared_secret: SecretOutput,
    /// The algorithm that was used.
    pub algorithm: KeyAgreementAlgorithm,
    /// The origin of the key's material.
    pub origin: Origin,
}

/// The parameters of Encapsulate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncapsulateInput {
    /// A key ID, key ARN, alias name or alias ARN.
    pub key_id: String,
    /// The key encapsulation algorithm.
    pub algorithm: EncapsulationAlgorithm,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

/// The response of Encapsulate.
pub struct EncapsulateOutput {
    /// The ARN of the key that was used.
    pub key_arn: String,
    /// The shared secret, and the ciphertext from which only the private key can recover it.
    pub secret: Encapsulated,
    /// The algorithm that was used.
    pub algorithm: EncapsulationAlgorithm,
}

/// The parameters of Decapsulate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecapsulateInput {
    /// A key ID, key ARN, alias name or alias ARN.
    pub key_id: String,
    /// The ciphertext that Encapsulate, or anyone with the public key, produced.
    pub ciphertext: Vec<u8>,
    /// The key encapsulation algorithm.
    pub algorithm: EncapsulationAlgorithm,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

/// The response of Decapsulate.
pub struct DecapsulateOutput {
    /// The ARN of the key that was used.
    pub key_arn: String,
    /// The 32-byte shared secret.
    pub shared_secret: Zeroizing<Vec<u8>>,
    /// The algorithm that was used.
    pub algorithm: EncapsulationAlgorithm,
}

impl Operations {
    /// Derives a shared secret from a KMS key's private key and a peer's public key.
    pub async fn derive_shared_secret(
        &self,
        ctx: &RequestContext,
        input: DeriveSharedSecretInput,
    ) -> Result<DeriveSharedSecretOutput, ServiceError> {
        let recipient = self.recipients().verify_recipient(ctx, input.recipient.as_ref())?;
        let key_use = KeyUseRequest {
            operation: CryptographicOperation::DeriveSharedSecret,
            key_id: &input.key_id,
            conditions: [("kms:keyagreementalgorithm", input.algorithm.name()), NO_CONDITION],
            recipient: recipient.as_ref(),
            usage: KeyUsage::KeyAgreement,
        };

        let state = self.log().read_with_grant_tokens(ctx, &input.grant_tokens).await?;
        let (key, material) = key_use.check(&state, &ctx.caller)?;
        let is_supported = key.spec.key_agreement_algorithms().contains(&input.algorithm);
        check_algorithm(is_supported, input.algorithm.name(), key)?;

        self.begin_use(ctx, key, material)?;
        let shared_secret = self.use_private_key(key, material, |usable| usable.agree(&input.public_key)).await?;
        if input.dry_run {
            return Err(ServiceError::DryRun);
        }

        let shared_secret = self.recipients().secret_output(shared_secret, recipient.as_ref())?;
        self.uses().record_use(ctx, &state, key, key_use.operation);
        Ok(DeriveSharedSecretOutput {
            key_arn: key_arn(state.region(), key.account, key.id),
            shared_secret,
            algorithm: input.algorithm,
            origin: key.origin,
        })
    }

    /// Generates a shared secret, and a ciphertext from which only the key's private key can recover it.
    pub async fn encapsulate(
        &self,
        ctx: &RequestContext,
        input: EncapsulateInput,
    ) -> Result<EncapsulateOutput, ServiceError> {
        let key_use = KeyUseRequest {
            operation: CryptographicOperation::Encapsulate,
            key_id: &input.key_id,
            conditions: [("kms:encapsulationalgorithm", input.algorithm.name()), NO_CONDITION],
            recipient: None,
            usage: KeyUsage::EncapsulateDecapsulate,
        };

        let state = self.log().read_with_grant_tokens(ctx, &input.grant_tokens).await?;
        let (key, material) = key_use.check(&state, &ctx.caller)?;
        let is_supported = key.spec.encapsulation_algorithms().contains(&input.algorithm);
        check_algorithm(is_supported, input.algorithm.name(), key)?;

        self.begin_use(ctx, key, material)?;
        if input.dry_run {
            return Err(ServiceError::DryRun);
        }

        let secret = self.use_key(key, material, UsableKey::encapsulate)?;
        self.uses().record_use(ctx, &state, key, key_use.operation);
        Ok(EncapsulateOutput {
            key_arn: key_arn(state.region(), key.account, key.id),
            secret,
            algorithm: input.algorithm,
        })
    }

    /// Recovers the shared secret from an encapsulation ciphertext.
    pub async fn decapsulate(
        &self,
        ctx: &RequestContext,
        input: DecapsulateInput,
    ) -> Result<DecapsulateOutput, ServiceError> {
        let key_use = KeyUseRequest {
            operation: CryptographicOperation::Decapsulate,
            key_id: &input.key_id,
            conditions: [("kms:encapsulationalgorithm", input.algorithm.name()), NO_CONDITION],
            recipient: None,
            usage: KeyUsage::EncapsulateDecapsulate,
        };

        let state = self.log().read_with_grant_tokens(ctx, &input.grant_tokens).await?;
        let (key, material) = key_use.check(&state, &ctx.caller)?;
        let is_supported = key.spec.encapsulation_algorithms().contains(&input.algorithm);
        check_algorithm(is_supported, input.algorithm.name(), key)?;
        let spec = key.spec;
        let bytes = input.ciphertext.len();
        if let Some(expected) = spec.encapsulation_bytes().filter(|length| *length != bytes) {
            return Err(ServiceError::EncapsulationLength { spec, expected, bytes });
        }

        self.begin_use(ctx, key, material)?;
        let shared_secret = self.use_key(key, material, |usable| usable.decapsulate(&input.ciphertext))?;
        if input.dry_run {
            return Err(ServiceError::DryRun);
        }

        self.uses().record_use(ctx, &state, key, key_use.operation);
        Ok(DecapsulateOutput {
            key_arn: key_arn(state.region(), key.account, key.id),
            shared_secret,
            algorithm: input.algorithm,
        })
    }
}
