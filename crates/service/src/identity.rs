//! Who is calling: STS GetCallerIdentity, which clients of the API use to learn their account.

use keyrum_types::AccountId;

use crate::{RequestContext, Service, ServiceError};

/// What GetCallerIdentity answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetCallerIdentityOutput {
    /// The caller's account.
    pub account: AccountId,
    /// The caller's ARN.
    pub arn: String,
    /// The caller's unique id, of a role's session with the session's name; an account's root has the
    /// account's number.
    pub user_id: String,
}

impl Service {
    /// Who is calling. Needs no state and no quorum for whoever is not declared; of others it is a proof,
    /// and so as fresh as any read.
    pub async fn get_caller_identity(
        &self,
        ctx: &RequestContext,
    ) -> Result<GetCallerIdentityOutput, ServiceError> {
        let caller = &ctx.caller;
        let user_id = match caller.is_declared() {
            true => {
                self.read(ctx).await?;
                caller.details.unique_id.clone()
            }
            false if caller.undeclared_role().is_some() => caller.details.unique_id.clone(),
            false => caller.account.to_string(),
        };
        Ok(GetCallerIdentityOutput {
            account: caller.account,
            arn: caller.arn.clone(),
            user_id,
        })
    }
}
