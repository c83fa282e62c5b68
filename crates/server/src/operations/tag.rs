//! The wire format of TagResource, UntagResource and ListResourceTags.

use keyrum_service::{
    ListResourceTagsInput, Operations, RequestContext, ServiceError, TagResourceInput, UntagResourceInput,
};

use super::{EMPTY_BODY, page_request, tags, write_pagination};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn tag_resource(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = TagResourceInput { key_id: input.required_text("KeyId"), tags: tags(input) };
    service.tag_resource(ctx, request).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn untag_resource(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = UntagResourceInput {
        key_id: input.required_text("KeyId"),
        tag_keys: input.texts("TagKeys").unwrap_or_default(),
    };
    service.untag_resource(ctx, request).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn list_resource_tags(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = ListResourceTagsInput { key_id: input.required_text("KeyId"), page: page_request(input) };
    let page = service.list_resource_tags(ctx, request).await?;
    let mut response = ObjectWriter::new();
    response.objects("Tags", &page.items, |response, (key, value)| {
        response.text("TagKey", key).text("TagValue", value);
    });
    write_pagination(&mut response, &page);
    Ok(response.finish())
}
