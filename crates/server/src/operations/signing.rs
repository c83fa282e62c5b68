//! The wire format of Sign and Verify.

use keyrum_service::{Operations, RequestContext, ServiceError, SignInput, VerifyInput};
use keyrum_types::{MessageType, SigningAlgorithm};

use super::{enum_value, public_blob, writer_for};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn sign(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let signed = service.sign(ctx, sign_input(input)).await?;
    let mut response = writer_for(signed.signature.len());
    response
        .text("KeyId", &signed.key_arn)
        .blob("Signature", &signed.signature)
        .text("SigningAlgorithm", signed.algorithm.name());
    response.text("KeyOrigin", signed.origin.name());
    Ok(response.finish())
}

pub(super) async fn verify(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let request =
        VerifyInput { signed: sign_input(input), signature: public_blob(input, "Signature").unwrap_or_default() };
    let verified = service.verify(ctx, request).await?;
    let mut response = ObjectWriter::new();
    response
        .text("KeyId", &verified.key_arn)
        .boolean("SignatureValid", true)
        .text("SigningAlgorithm", verified.algorithm.name());
    response.text("KeyOrigin", verified.origin.name());
    Ok(response.finish())
}

/// Returns the parameters that both operations have in common.
fn sign_input(input: &mut Fields<'_>) -> SignInput {
    let message_type = enum_value(input, "MessageType", MessageType::from_name);
    SignInput {
        key_id: input.required_text("KeyId"),
        message: input.blob("Message").unwrap_or_default(),
        message_type: message_type.unwrap_or(MessageType::Raw),
        // The member is required, but the validator also accepts SYMMETRIC_DEFAULT, which becomes `None`.
        algorithm: enum_value(input, "SigningAlgorithm", SigningAlgorithm::from_name),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
        dry_run: input.boolean("DryRun").unwrap_or(false),
    }
}
