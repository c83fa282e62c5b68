//! Implements Sign and Verify.

use keyrum_state::{Key, MaterialVersion, State};
use keyrum_types::{CryptographicOperation, KeyUsage, MessageType, Origin, SigningAlgorithm, key_arn};
use zeroize::Zeroizing;

use super::key_use_checks::{KeyUseRequest, check_algorithm, check_message};
use crate::request::resolve::NO_CONDITION;
use crate::{Operations, RequestContext, ServiceError};

/// The parameters of Sign.
pub struct SignInput {
    /// A key ID, key ARN, alias name or alias ARN.
    pub key_id: String,
    /// 1 to 4096 bytes.
    pub message: Zeroizing<Vec<u8>>,
    /// The message type. The default is RAW.
    pub message_type: MessageType,
    /// The signing algorithm. `None` stands for SYMMETRIC_DEFAULT, which the API accepts here although no key can sign
    /// with it.
    pub algorithm: Option<SigningAlgorithm>,
    /// Tokens of grants that must already be in effect for this request.
    pub grant_tokens: Vec<String>,
    /// Whether to check only that the request would succeed.
    pub dry_run: bool,
}

/// The response of Sign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignOutput {
    /// The ARN of the key that produced the signature.
    pub key_arn: String,
    /// The signature, in the format that the algorithm defines.
    pub signature: Vec<u8>,
    /// The algorithm that was used.
    pub algorithm: SigningAlgorithm,
    /// The origin of the key's material.
    pub origin: Origin,
}

/// The parameters of Verify.
pub struct VerifyInput {
    /// The parameters that Verify shares with Sign.
    pub signed: SignInput,
    /// The signature to verify.
    pub signature: Vec<u8>,
}

/// The response of Verify for a valid signature. An invalid signature is an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifyOutput {
    /// The ARN of the key that produced the signature.
    pub key_arn: String,
    /// The algorithm that was used.
    pub algorithm: SigningAlgorithm,
    /// The origin of the key's material.
    pub origin: Origin,
}

impl SignInput {
    /// Runs every check except the cryptographic one.
    fn check<'s>(
        &self,
        ctx: &RequestContext,
        state: &'s State,
        operation: CryptographicOperation,
    ) -> Result<(&'s Key, &'s MaterialVersion, SigningAlgorithm), ServiceError> {
        // SYMMETRIC_DEFAULT is not a signing algorithm, so it sets no condition key.
        let algorithm_condition =
            self.algorithm.map(|signing_algorithm| ("kms:signingalgorithm", signing_algorithm.name()));
        let key_use = KeyUseRequest {
            operation,
            key_id: &self.key_id,
            conditions: [algorithm_condition.unwrap_or(NO_CONDITION), ("kms:messagetype", self.message_type.name())],
            recipient: None,
            usage: KeyUsage::SignVerify,
        };
        let (key, material) = key_use.check(state, &ctx.caller)?;

        let supported = key.spec.signing_algorithms();
        let algorithm = self.algorithm.filter(|requested| supported.contains(requested));
        let name = self.algorithm.map_or("SYMMETRIC_DEFAULT", SigningAlgorithm::name);
        check_algorithm(algorithm.is_some(), name, key)?;
        let algorithm = algorithm.ok_or(ServiceError::Internal)?;

        check_message(key.spec, algorithm, self.message_type, self.message.len(), state.region().partition())?;
        Ok((key, material, algorithm))
    }
}

impl Operations {
    /// Signs a message, or the digest of one.
    pub async fn sign(&self, ctx: &RequestContext, input: SignInput) -> Result<SignOutput, ServiceError> {
        let operation = CryptographicOperation::Sign;
        let state = self.log().read_with_grant_tokens(ctx, &input.grant_tokens).await?;
        let (key, material, algorithm) = input.check(ctx, &state, operation)?;
        self.begin_use(ctx, key, material)?;
        if input.dry_run {
            return Err(ServiceError::DryRun);
        }
        let entropy = &*self.world.entropy;
        let signature = self
            .use_private_key(key, material, |usable| {
                usable.sign(algorithm, input.message_type, &input.message, entropy)
            })
            .await?;
        self.uses().record_use(ctx, &state, key, operation);
        Ok(SignOutput {
            key_arn: key_arn(state.region(), key.account, key.id),
            signature,
            algorithm,
            origin: key.origin,
        })
    }

    /// Verifies a signature. An invalid signature is an error.
    pub async fn verify(&self, ctx: &RequestContext, input: VerifyInput) -> Result<VerifyOutput, ServiceError> {
        let operation = CryptographicOperation::Verify;
        let signed = &input.signed;
        let state = self.log().read_with_grant_tokens(ctx, &signed.grant_tokens).await?;
        let (key, material, algorithm) = signed.check(ctx, &state, operation)?;
        self.begin_use(ctx, key, material)?;
        let valid = self.use_key(key, material, |usable| {
            let message = &signed.message;
            usable.verify(algorithm, signed.message_type, message, &input.signature)
        })?;
        if !valid {
            return Err(ServiceError::InvalidSignature);
        }
        if signed.dry_run {
            return Err(ServiceError::DryRun);
        }
        self.uses().record_use(ctx, &state, key, operation);
        Ok(VerifyOutput { key_arn: key_arn(state.region(), key.account, key.id), algorithm, origin: key.origin })
    }
}
