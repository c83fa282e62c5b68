//! Applies the rule for falling back to a root user ([`State::fallback`]) to the roles that requests name.
//!
//! The rule is only as good as the state that it sees. A request's own view may be stale on purpose, and a Region that
//! was in an outage may lack new roles, so this module finds the newest identities that the node can get.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_consensus::IdentityProgress;
use keyrum_runtime::lock;
use keyrum_state::{ClaimedName, Enforcement, NoFallback, Refusal, State};
use keyrum_types::AccountId;
use tokio::time::{sleep, timeout};

use crate::{RequestContext, Service, ServiceError};

/// How long a request waits for the identities that its Region has missed during an outage.
const CATCH_UP_WAIT: Duration = Duration::from_secs(3);

/// The time between two queries to the home Region.
const QUERY_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum number of roles about which a process warns.
const WARNINGS_MAX: usize = 100;

/// Returns why a role that does not exist gives no access, and the remedy.
pub(crate) fn explain_unknown_role(name: &str, reason: NoFallback) -> String {
    let (cause, remedy) = match reason {
        NoFallback::Exists => (
            "exists, but not with this path, spelling or unique ID",
            "Assume it by the ARN that GetRole returns",
        ),
        NoFallback::Deleted => ("has been deleted", "Create it again with CreateRole"),
        NoFallback::AccountDeclared => (
            "does not exist, and an identity file declares its account",
            "Correct the name, or add the role to the file and run `keyrum identity apply FILE`",
        ),
        NoFallback::AllAccountsEnforced => (
            "does not exist in Keyrum, which enforces IAM (--enforce-iam)",
            "Correct the name, or create the role with CreateRole",
        ),
    };
    format!("because the role {name} {cause}. {remedy}.")
}

impl Service {
    /// Returns the accounts that this node enforces.
    pub fn enforcement(&self) -> Enforcement {
        self.inner.settings.enforcement
    }

    /// Returns whether an `outage` fault is active in this Region.
    pub fn has_outage(&self) -> bool {
        let faults = self.inner.settings.faults.as_ref();
        faults.is_some_and(|faults| faults.has_outage())
    }

    /// Rejects a caller whose identity the request cannot see yet, and the session of an undeclared role that does not
    /// fall back. Every operation that needs a permission starts with this check, so all of them agree.
    pub async fn check_caller(&self, ctx: &RequestContext) -> Result<(), ServiceError> {
        self.check_caller_is_visible(ctx)?;
        let (caller, Some(arn)) = (&ctx.caller, ctx.caller.undeclared_role()) else {
            return Ok(());
        };
        let name = arn.rsplit('/').next().unwrap_or_default();
        let fallback = Box::pin(self.role_fallback(ctx, caller.account, name)).await?;
        fallback.map_err(|reason| ServiceError::UnknownRole {
            session: caller.arn.clone(),
            why: explain_unknown_role(name, reason),
        })?;
        if !ctx.dry_run {
            warn_about_fallback(&self.inner.group.state(), caller.account, arn);
        }
        Ok(())
    }

    /// Rejects a declared caller whose credentials are hidden by a lag or by the propagation delay.
    pub(crate) fn check_caller_is_visible(&self, ctx: &RequestContext) -> Result<(), ServiceError> {
        if ctx.caller.is_declared()
            && let Some(stale) = self.stale_state(ctx.mode)
            && !stale.credentials_are_valid(&ctx.caller)
        {
            self.count_hidden_write();
            return Err(Refusal::CredentialsEnded.into());
        }
        Ok(())
    }

    /// Checks whether a role's name falls back to a root user. The outer error means that the node cannot tell.
    pub(crate) async fn role_fallback(
        &self,
        ctx: &RequestContext,
        account: AccountId,
        name: &str,
    ) -> Result<Result<(), NoFallback>, ServiceError> {
        let rule =
            |state: &State| state.fallback(ClaimedName::Role(account, name), self.enforcement());
        let local = rule(&self.inner.group.state());
        if local.is_ok()
            && (self.catch_up_after_outage().await? || self.stale_state(ctx.mode).is_some())
        {
            return Ok(rule(&*self.newest_state().await));
        }
        Ok(local)
    }

    /// Waits for the identities that this Region has missed during an outage. Returns `false` if it cannot have missed
    /// any.
    ///
    /// If the home Region does not respond, this Region is really cut off. It then goes by the identities that it has,
    /// so that a failover still works.
    async fn catch_up_after_outage(&self) -> Result<bool, ServiceError> {
        let faults = self.inner.settings.faults.as_ref();
        let outages = faults.map_or(0, |faults| faults.outage_count());
        if outages <= self.inner.outages_caught_up.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let home = self.identity_home();
        if home == *self.region() {
            return Ok(false);
        }
        let unavailable = || ServiceError::Outage {
            why: format!(
                "{} may have missed new roles during its outage",
                self.region()
            ),
        };
        if self.has_outage() {
            return Err(unavailable());
        }
        let mut has_response = false;
        let caught_up = async {
            loop {
                let progress = self.query_progress(&home).await;
                has_response |= progress.is_some();
                let cursor = self.inner.group.state().channel(&home).cursor;
                match progress {
                    Some(IdentityProgress::NoneDeclared) => break,
                    Some(IdentityProgress::SentThrough(last)) if cursor >= last => break,
                    Some(IdentityProgress::SentThrough(_) | IdentityProgress::NotSent) | None => {
                        sleep(QUERY_INTERVAL).await;
                    }
                }
            }
        };
        if timeout(CATCH_UP_WAIT, caught_up).await.is_err() && has_response {
            return Err(unavailable());
        }
        (self.inner.outages_caught_up).fetch_max(outages, Ordering::Relaxed);
        Ok(true)
    }
}

/// Warns that a role has fallen back in an account that has real roles, where its name is probably a mistake.
pub(crate) fn warn_about_fallback(state: &State, account: AccountId, arn: &str) {
    // The nodes of `keyrum dev` share one output, so they share this set too.
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if state.roles(account).next().is_none() {
        return;
    }
    let mut warned = lock(&WARNED);
    if warned.len() < WARNINGS_MAX && !warned.contains(arn) {
        warned.insert(arn.to_owned());
        tracing::warn!(
            role = ?arn,
            "this role does not exist, so its sessions have the root user's permissions, although its account has other \
             roles; correct its name, or use --enforce-iam to reject unknown roles"
        );
    }
}
