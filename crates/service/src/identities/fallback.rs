//! Applies the rule for falling back to a root user ([`State::fallback`]) to the roles that requests name.
//!
//! The rule is only as good as the state that it sees. A request's own view may be stale on purpose, and a Region may
//! have missed new roles while it was down, in an outage, or through a log loss. A role falls back only once the node
//! has the newest identities that it can get.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use keyrum_consensus::IdentityProgress;
use keyrum_runtime::lock;
use keyrum_state::{Enforcement, Feature, NoFallback, Refusal, State};
use keyrum_types::AccountId;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::identities::IdentityManager;
use crate::{RequestContext, ServiceError};

/// How long a request waits for the identities that its Region has missed. A node that has just started waits half as
/// long for the home Region to respond.
const CATCH_UP_WAIT: Duration = Duration::from_secs(3);

/// The initial and the maximum backoff between two queries to the home Region.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The number of a node's first *absence*, the time before its start. Each outage is a further one.
pub(crate) const FIRST_ABSENCE: u64 = 1;

/// The maximum number of roles about which a process warns.
const WARNINGS_MAX: usize = 100;

/// Returns why a role that does not exist gives no access, and the remedy.
pub(crate) fn explain_unknown_role(state: &State, account: AccountId, name: &str, reason: NoFallback) -> String {
    let (cause, remedy) = match reason {
        NoFallback::Exists => (
            "exists with another path or spelling, or was created after this session",
            "Assume it again, by the ARN that GetRole returns",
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
        NoFallback::NotInSeedFiles => (
            "does not exist, and the seed files define the roles of its account",
            "Correct the name, add the role to a seed file, or create it with CreateRole",
        ),
        NoFallback::Misspelled => ("does not exist", "Correct the name, or create the role with CreateRole"),
        NoFallback::NotCopied => (
            "could not be copied from the upstream's IAM (--forward)",
            "Create it again through Keyrum's endpoint, as AWS would accept it",
        ),
    };
    let hint = state.misspelled_role(account, name).map_or_default(|role| format!(" Did you mean {}?", role.name));
    format!("because the role {name} {cause}.{hint} {remedy}.")
}

impl IdentityManager {
    /// Returns the accounts that this node enforces.
    pub fn enforcement(&self) -> Enforcement {
        self.enforcement
    }

    /// Rejects a caller whose identity the request cannot see yet, and the session of an undeclared role that does not
    /// fall back. Every operation that needs a permission starts with this check, so all of them agree.
    pub async fn check_caller(&self, ctx: &RequestContext) -> Result<(), ServiceError> {
        self.check_caller_is_visible(ctx)?;
        if ctx.caller.is_service() {
            return Box::pin(self.log.require_feature(Feature::ServiceCallers)).await;
        }
        let (caller, Some(arn)) = (&ctx.caller, ctx.caller.undeclared_role()) else {
            return Ok(());
        };
        let name = arn.rsplit('/').next().unwrap_or_default();
        let fallback = Box::pin(self.role_fallback(ctx, caller.account, name)).await?;
        fallback.map_err(|reason| ServiceError::UnknownRole {
            session: caller.arn.clone(),
            why: explain_unknown_role(&self.group.state(), caller.account, name, reason),
        })?;
        if !ctx.dry_run {
            warn_about_fallback(&self.group.state(), caller.account, arn);
        }
        Ok(())
    }

    /// Rejects a declared caller whose credentials are hidden by a lag or by the propagation delay.
    pub(crate) fn check_caller_is_visible(&self, ctx: &RequestContext) -> Result<(), ServiceError> {
        if ctx.caller.is_declared()
            && let Some(stale) = self.faults.stale_state(ctx.mode)
            && !stale.credentials_are_valid(&ctx.caller)
        {
            return Err(self.faults.stale_rejection(Refusal::CredentialsInvalid));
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
        let rule = |state: &State| state.session_fallback(account, name, self.enforcement());
        if let Some(view) = &ctx.pinned_view {
            return Ok(rule(view));
        }

        let state = self.group.state();
        if let Err(reason) = rule(&state) {
            return Ok(Err(reason));
        }
        if state.awaits_reconciliation() {
            let region = self.group.region();
            let why = format!("{region} may have lost roles with its log. Run `keyrum cluster reconcile {region}`");
            return Err(ServiceError::Unavailable { why });
        }
        if self.wait_for_missed_identities().await? || self.faults.stale_state(ctx.mode).is_some() {
            return Ok(rule(&*self.faults.newest_state().await));
        }
        Ok(Ok(()))
    }

    /// Returns the number of this node's latest absence.
    fn latest_absence(&self) -> u64 {
        FIRST_ABSENCE + self.faults.outage_count()
    }

    /// Waits briefly for the identities that this node has missed during an absence. Returns whether it had to wait.
    pub async fn wait_for_missed_identities(&self) -> Result<bool, ServiceError> {
        let is_caught_up = |absence: &u64| *absence >= self.latest_absence();
        if is_caught_up(&self.caught_up_after.borrow()) {
            return Ok(false);
        }
        let (region, home) = (self.group.region(), self.identity_home());
        if home == *region {
            return Ok(false);
        }
        let mut caught_up = self.caught_up_after.subscribe();
        if !self.faults.has_outage() && timeout(CATCH_UP_WAIT, caught_up.wait_for(is_caught_up)).await.is_ok() {
            return Ok(true);
        }
        let why = format!(
            "{region} may have missed new roles from {home}. Try again once both can be reached; `keyrum fault heal` \
             ends an outage"
        );
        Err(ServiceError::Unavailable { why })
    }

    /// Runs until it is dropped. After each absence, it records when this node has the identities that it missed.
    pub(crate) async fn catch_up_after_absences(&self) {
        let mut fault_changes = self.faults.watch();
        loop {
            let absence = self.latest_absence();
            if absence > *self.caught_up_after.borrow() && !self.faults.has_outage() {
                self.receive_missed_identities(absence).await;
                self.caught_up_after.send_replace(absence);
            }
            let Some(changes) = &mut fault_changes else {
                return;
            };
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until the home Region has no identities queued for this Region.
    ///
    /// A node that has just started gives up if the home Region never responds. Its Region is then really cut off, and
    /// must be able to serve a failover.
    async fn receive_missed_identities(&self, absence: u64) {
        let mut give_up_at = (absence == FIRST_ABSENCE).then(|| Instant::now() + CATCH_UP_WAIT / 2);
        let mut pause = PAUSE_MIN;
        loop {
            let home = self.identity_home();
            if home == *self.group.region() {
                return;
            }

            let query = self.query_progress(&home);
            let progress = match give_up_at {
                Some(deadline) if Instant::now() >= deadline => return,
                Some(deadline) => timeout_at(deadline, query).await.unwrap_or(None),
                None => query.await,
            };

            match progress {
                Some(IdentityProgress::NoneDeclared) => return,
                Some(IdentityProgress::SentThrough(last)) => {
                    let group = &self.group;
                    let mut applied = group.applied();
                    let has_arrived =
                        |_: &_| group.state().identities_applied_through(&home) >= last || self.identity_home() != home;
                    // A home Region that has lost its log may never send that number, so query it again now and then.
                    if timeout(CATCH_UP_WAIT, applied.wait_for(has_arrived)).await.is_ok() {
                        return;
                    }
                    give_up_at = None;
                }
                Some(IdentityProgress::NotSent) | None => {}
            }

            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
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
