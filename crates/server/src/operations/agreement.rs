//! The wire format of DeriveSharedSecret, Encapsulate and Decapsulate.

use keyrum_service::{
    DecapsulateInput, DeriveSharedSecretInput, EncapsulateInput, Operations, RequestContext, ServiceError,
};
use keyrum_types::{EncapsulationAlgorithm, KeyAgreementAlgorithm};

use super::{public_blob, recipient, required_enum_value, write_secret, write_secret_for_recipient, writer_for};
use crate::protocol::fields::Fields;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn derive_shared_secret(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let algorithm = KeyAgreementAlgorithm::from_name;
    let request = DeriveSharedSecretInput {
        key_id: input.required_text("KeyId"),
        algorithm: required_enum_value(input, "KeyAgreementAlgorithm", algorithm),
        public_key: public_blob(input, "PublicKey").unwrap_or_default(),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
        recipient: recipient(input),
        dry_run: input.boolean("DryRun").unwrap_or(false),
    };
    let derived = service.derive_shared_secret(ctx, request).await?;
    let mut response = writer_for(derived.shared_secret.bytes());
    response.text("KeyId", &derived.key_arn);
    write_secret(&mut response, "SharedSecret", &derived.shared_secret);
    write_secret_for_recipient(&mut response, &derived.shared_secret);
    response.text("KeyAgreementAlgorithm", derived.algorithm.name()).text("KeyOrigin", derived.origin.name());
    Ok(response.finish())
}

pub(super) async fn encapsulate(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let algorithm = EncapsulationAlgorithm::from_name;
    let request = EncapsulateInput {
        key_id: input.required_text("KeyId"),
        algorithm: required_enum_value(input, "EncapsulationAlgorithm", algorithm),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
        dry_run: input.boolean("DryRun").unwrap_or(false),
    };
    let output = service.encapsulate(ctx, request).await?;
    let mut response = writer_for(output.secret.shared_secret.len() + output.secret.ciphertext.len());
    response
        .text("KeyId", &output.key_arn)
        .blob("SharedSecret", &output.secret.shared_secret)
        .blob("SharedSecretCiphertextBlob", &output.secret.ciphertext)
        .text("EncapsulationAlgorithm", output.algorithm.name());
    Ok(response.finish())
}

pub(super) async fn decapsulate(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let algorithm = EncapsulationAlgorithm::from_name;
    let request = DecapsulateInput {
        key_id: input.required_text("KeyId"),
        ciphertext: public_blob(input, "SharedSecretCiphertextBlob").unwrap_or_default(),
        algorithm: required_enum_value(input, "EncapsulationAlgorithm", algorithm),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
        dry_run: input.boolean("DryRun").unwrap_or(false),
    };
    let output = service.decapsulate(ctx, request).await?;
    let mut response = writer_for(output.shared_secret.len());
    response
        .text("KeyId", &output.key_arn)
        .blob("SharedSecret", &output.shared_secret)
        .text("EncapsulationAlgorithm", output.algorithm.name());
    Ok(response.finish())
}
