//! The wire format of CreateAlias, UpdateAlias, DeleteAlias and ListAliases.

use keyrum_service::{AliasTargetInput, DeleteAliasInput, ListAliasesInput, Operations, RequestContext, ServiceError};

use super::{EMPTY_BODY, page_request, write_pagination};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn create_alias(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    service.create_alias(ctx, alias_target_input(input)).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn update_alias(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    service.update_alias(ctx, alias_target_input(input)).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn delete_alias(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = DeleteAliasInput { alias: input.required_text("AliasName") };
    service.delete_alias(ctx, request).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn list_aliases(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = ListAliasesInput { key_id: input.text("KeyId"), page: page_request(input) };
    let page = service.list_aliases(ctx, request).await?;
    let mut response = ObjectWriter::with_capacity(256 + 256 * page.items.len());
    // AWS KMS sends this member too, although the service model omits it.
    response.number("AliasCount", page.items.len() as u64);
    response.objects("Aliases", &page.items, |response, alias| {
        response.text("AliasName", &alias.name).text("AliasArn", &alias.arn);
        if let Some(target) = &alias.target {
            response
                .text("TargetKeyId", &target.key_id.to_string())
                .time("CreationDate", target.created)
                .time("LastUpdatedDate", target.updated);
        }
    });
    write_pagination(&mut response, &page);
    Ok(response.finish())
}

fn alias_target_input(input: &mut Fields<'_>) -> AliasTargetInput {
    AliasTargetInput { alias: input.required_text("AliasName"), target_key_id: input.required_text("TargetKeyId") }
}
