//! The wire format of GetKeyPolicy, PutKeyPolicy and ListKeyPolicies.

use keyrum_service::{
    GetKeyPolicyInput, ListKeyPoliciesInput, Operations, PutKeyPolicyInput, RequestContext, ServiceError,
};

use super::{EMPTY_BODY, page_request, write_pagination};
use crate::protocol::fields::Fields;
use crate::protocol::json::ObjectWriter;

type OperationResult = Result<Vec<u8>, ServiceError>;

pub(super) async fn get_key_policy(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = GetKeyPolicyInput { key_id: input.required_text("KeyId"), policy_name: input.text("PolicyName") };
    let policy = service.get_key_policy(ctx, request).await?;
    // The policy is JSON inside a JSON string, so allow an extra quarter for escapes.
    let mut response = ObjectWriter::with_capacity(64 + policy.policy.len() * 5 / 4);
    response.text("Policy", &policy.policy).text("PolicyName", policy.policy_name);
    Ok(response.finish())
}

pub(super) async fn put_key_policy(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = PutKeyPolicyInput {
        key_id: input.required_text("KeyId"),
        policy_name: input.text("PolicyName"),
        policy: input.required_text("Policy"),
        bypass_lockout_check: input.boolean("BypassPolicyLockoutSafetyCheck").unwrap_or(false),
    };
    service.put_key_policy(ctx, request).await?;
    Ok(EMPTY_BODY)
}

pub(super) async fn list_key_policies(
    service: &Operations,
    ctx: &RequestContext,
    input: &mut Fields<'_>,
) -> OperationResult {
    let request = ListKeyPoliciesInput { key_id: input.required_text("KeyId"), page: page_request(input) };
    let page = service.list_key_policies(ctx, request).await?;
    let mut response = ObjectWriter::new();
    response.texts("PolicyNames", &page.items);
    write_pagination(&mut response, &page);
    Ok(response.finish())
}
