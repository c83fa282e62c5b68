//! The wire format of ReplicateKey and UpdatePrimaryRegion.

use keyrum_service::{Operations, ReplicateKeyInput, RequestContext, ServiceError, UpdatePrimaryRegionInput};

use super::lifecycle::write_metadata;
use super::{EMPTY_BODY, tags};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

pub(super) async fn replicate_key(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> Result<Vec<u8>, ServiceError> {
    let request = ReplicateKeyInput {
        key_id: input.required_text("KeyId"),
        region: input.required_text("ReplicaRegion"),
        policy: input.text("Policy"),
        bypass_lockout_check: input.boolean("BypassPolicyLockoutSafetyCheck").unwrap_or(false),
        description: input.text("Description"),
        tags: tags(input),
    };
    let replica = service.replicate_key(ctx, request).await?;

    let mut response = ObjectWriter::with_capacity(2048);
    response.object("ReplicaKeyMetadata", |response| {
        write_metadata(response, &replica.key);
    });
    response.text("ReplicaPolicy", &replica.policy);
    if !replica.tags.is_empty() {
        response.objects("ReplicaTags", &replica.tags, |response, (name, value)| {
            response.text("TagKey", name).text("TagValue", value);
        });
    }
    Ok(response.finish())
}

pub(super) async fn update_primary_region(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> Result<Vec<u8>, ServiceError> {
    let request =
        UpdatePrimaryRegionInput { key_id: input.required_text("KeyId"), region: input.required_text("PrimaryRegion") };
    service.update_primary_region(ctx, request).await?;
    Ok(EMPTY_BODY)
}
