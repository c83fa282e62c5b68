//! Implements GetKeyPolicy, PutKeyPolicy and ListKeyPolicies.

use keyrum_state::{Command, NoConditions, POLICY_NAME, command, permit_key};

use crate::request::pagination::{LIST_KEY_POLICIES, Markers, Page, PageRequest};
use crate::request::resolve::{AccountScope, KeyAccessRequest, NO_CONDITION};
use crate::{Operations, RequestContext, ServiceError};

/// The name of the policy that AWS Resource Access Manager adds to shared keys. Keyrum has no shared keys.
const RAM_POLICY_NAME: &str = "AWS_RAM";

/// The parameters of GetKeyPolicy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetKeyPolicyInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The policy name, which is `default` if absent.
    pub policy_name: Option<String>,
}

/// The response of GetKeyPolicy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetKeyPolicyOutput {
    /// The policy document, formatted as AWS KMS formats it.
    pub policy: String,
    /// The policy name.
    pub policy_name: &'static str,
}

/// The parameters of PutKeyPolicy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutKeyPolicyInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The policy name, which is `default` if absent.
    pub policy_name: Option<String>,
    /// The policy document.
    pub policy: String,
    /// Whether to skip the check that the policy does not lock the caller out.
    pub bypass_lockout_check: bool,
}

/// The parameters of ListKeyPolicies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListKeyPoliciesInput {
    /// The key's ID or ARN.
    pub key_id: String,
    /// The page to return.
    pub page: PageRequest,
}

impl Operations {
    /// Returns a key's policy.
    pub async fn get_key_policy(
        &self,
        ctx: &RequestContext,
        input: GetKeyPolicyInput,
    ) -> Result<GetKeyPolicyOutput, ServiceError> {
        let is_default_name = input.policy_name.as_deref().is_none_or(|name| name == POLICY_NAME);
        let access = KeyAccessRequest {
            conditions: if is_default_name {
                [("kms:policyname", POLICY_NAME), NO_CONDITION]
            } else {
                [NO_CONDITION; 2]
            },
            ..KeyAccessRequest::new("GetKeyPolicy", &input.key_id)
        };

        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let state = self.log().read(ctx).await?;
        let permitted = permit_key(&state, &ctx.caller, key, access.action, &access)?;
        match input.policy_name.as_deref() {
            None | Some(POLICY_NAME) => {
                Ok(GetKeyPolicyOutput { policy: state.key_policy_document(permitted.key()), policy_name: POLICY_NAME })
            }
            Some(RAM_POLICY_NAME) => Err(ServiceError::NoSuchPolicy),
            Some(_) => Err(ServiceError::PolicyName),
        }
    }

    /// Replaces a key's policy.
    pub async fn put_key_policy(&self, ctx: &RequestContext, input: PutKeyPolicyInput) -> Result<(), ServiceError> {
        let key = self.resolve_key_id(ctx, &input.key_id, AccountScope::Own)?;
        let name_error = match input.policy_name.as_deref() {
            None | Some(POLICY_NAME) => None,
            Some(RAM_POLICY_NAME) => Some(ServiceError::RamPolicy),
            Some(_) => Some(ServiceError::PolicyName),
        };
        if let Some(error) = name_error {
            // An authorization error takes precedence over the invalid name.
            let state = self.log().read_for_write(ctx).await?;
            permit_key(&state, &ctx.caller, key, "PutKeyPolicy", &NoConditions)?;
            return Err(error);
        }
        let PutKeyPolicyInput { policy, bypass_lockout_check, .. } = input;
        let command = Command::PutKeyPolicy(command::PutKeyPolicy { key, policy, bypass_lockout_check });
        self.log().propose(ctx, command).await.map(drop)
    }

    /// Lists the names of a key's policies.
    pub async fn list_key_policies(
        &self,
        ctx: &RequestContext,
        input: ListKeyPoliciesInput,
    ) -> Result<Page<&'static str>, ServiceError> {
        let limit = LIST_KEY_POLICIES.for_request(&input.page);
        let access = KeyAccessRequest::new("ListKeyPolicies", &input.key_id);
        self.with_key(ctx, AccountScope::Own, access, |key| {
            let markers = Markers {
                key: self.secrets().token_key(),
                operation: "ListKeyPolicies",
                account: ctx.caller.account,
                filter: key.id.to_string(),
            };
            // A key has only one policy, so there is never a second page.
            let remaining = match markers.position(&input.page)? {
                None => Some(POLICY_NAME),
                Some(_) => None,
            };
            Ok(markers.page(remaining.into_iter(), limit, |_| Vec::new()))
        })
        .await
    }
}
