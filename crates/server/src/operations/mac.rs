//! The wire format of GenerateMac and VerifyMac.

use keyrum_service::{GenerateMacInput, Operations, RequestContext, ServiceError, VerifyMacInput};
use keyrum_types::MacAlgorithm;

use super::{public_blob, required_enum_value, writer_for};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn generate_mac(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let output = service.generate_mac(ctx, mac_input(input)).await?;
    let mut response = writer_for(output.mac.len());
    response.blob("Mac", &output.mac).text("MacAlgorithm", output.algorithm.name()).text("KeyId", &output.key_arn);
    response.text("KeyOrigin", output.origin.name());
    Ok(response.finish())
}

pub(super) async fn verify_mac(service: &Operations, ctx: &RequestContext, input: &mut Fields<'_>) -> OperationResult {
    let request = VerifyMacInput { message: mac_input(input), mac: public_blob(input, "Mac").unwrap_or_default() };
    let verified = service.verify_mac(ctx, request).await?;
    let mut response = ObjectWriter::new();
    response.text("KeyId", &verified.key_arn).boolean("MacValid", true).text("MacAlgorithm", verified.algorithm.name());
    response.text("KeyOrigin", verified.origin.name());
    Ok(response.finish())
}

/// Returns the parameters that both operations have in common.
fn mac_input(input: &mut Fields<'_>) -> GenerateMacInput {
    GenerateMacInput {
        key_id: input.required_text("KeyId"),
        message: input.blob("Message").unwrap_or_default(),
        algorithm: required_enum_value(input, "MacAlgorithm", MacAlgorithm::from_name),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
        dry_run: input.boolean("DryRun").unwrap_or(false),
    }
}
