//! The wire format of GetPublicKey.

use keyrum_service::{GetPublicKeyInput, Operations, RequestContext, ServiceError};

use super::{write_algorithms, writer_for};
use crate::protocol::fields::Fields;

pub(super) async fn get_public_key(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> Result<Vec<u8>, ServiceError> {
    let request = GetPublicKeyInput {
        key_id: input.required_text("KeyId"),
        grant_tokens: input.texts("GrantTokens").unwrap_or_default(),
    };
    let output = service.get_public_key(ctx, request).await?;
    let mut response = writer_for(output.public_key.len());
    response
        .text("KeyId", &output.key_arn)
        .blob("PublicKey", &output.public_key)
        .text("CustomerMasterKeySpec", output.spec.name())
        .text("KeySpec", output.spec.name())
        .text("KeyUsage", output.usage.name());
    write_algorithms(&mut response, output.algorithms);
    response.text("KeyOrigin", output.origin.name());
    Ok(response.finish())
}
