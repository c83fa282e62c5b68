//! Implements STS GetCallerIdentity, which clients use to learn their account.

use keyrum_types::AccountId;

use crate::identities::IdentityManager;
use crate::{RequestContext, ServiceError};

/// The response of GetCallerIdentity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetCallerIdentityOutput {
    /// The caller's account.
    pub account: AccountId,
    /// The caller's ARN.
    pub arn: String,
    /// The caller's unique ID. For a role session it includes the session name, and for a root user it is the account
    /// ID.
    pub user_id: String,
}

impl IdentityManager {
    /// Returns the caller's identity.
    ///
    /// For a declared caller (one whose identity an operator created), the response proves that the credentials are
    /// valid, so it needs a normal read. For any other caller, this needs no state and no quorum.
    pub async fn get_caller_identity(&self, ctx: &RequestContext) -> Result<GetCallerIdentityOutput, ServiceError> {
        let caller = &ctx.caller;
        if caller.is_declared() {
            self.check_caller_is_visible(ctx)?;
            self.log.read(ctx).await?;
        }
        // A session of a role that no operator has created has a unique ID too.
        let user_id = if caller.is_declared() || caller.undeclared_role().is_some() {
            caller.details.unique_id.clone()
        } else {
            caller.account.to_string()
        };
        Ok(GetCallerIdentityOutput { account: caller.account, arn: caller.arn.clone(), user_id })
    }
}
