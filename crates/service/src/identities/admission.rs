//! Keeps a new Region from serving requests that it cannot authorize yet.
//!
//! Below the feature level (version of the state machine rules) [`Feature::Authorization`], key policies have no
//! effect. Without the cluster's identities (the accounts, users and roles that operators have declared), a declared
//! user would count as an account's root user. Once the Region has both, a node is *admitted*. Until then it is not
//! ready, and its requests wait and then fail.
//!
//! A standalone node that applies the identity file itself is admitted only after its first attempt, whatever the result.
//!
//! Only a Region that was added to a cluster, or whose topology names an identity file, waits for the identities. Its
//! leader asks the *home* Region, which manages the identities, for the number of the last queued identity message, and
//! commits `CompleteJoin` once that message has arrived. The result is in the replicated state, so a restart needs no
//! other Region. Trade-off: a Region cannot join while no other Region has a quorum.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use keyrum_consensus::readiness::Cause;
use keyrum_consensus::{IdentityProgress, ReadMode};
use keyrum_state::Feature;
use keyrum_state::recovery::RecoveryStep;
use keyrum_types::Region;
use std::sync::Arc;
use tokio::time::{sleep, timeout};

use crate::identities::IdentityManager;

/// How long a request waits for its Region to become ready.
const REQUEST_WAIT: Duration = Duration::from_secs(3);

/// How long another Region may take to respond.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The initial and the maximum backoff between two queries.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(250);

impl IdentityManager {
    /// Makes this node reject requests, and returns the task that admits the node once its Region can authorize them.
    /// The task then keeps track of the identities that the node misses.
    pub fn start_admission(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        self.is_admitted.store(false, Ordering::Relaxed);
        self.caught_up_after.send_replace(0);
        self.update_admission();
        let manager = self.clone();
        async move {
            tokio::select! {
                biased;
                () = manager.wait_for(|| manager.update_admission()) => {}
                () = manager.complete_join() => {}
            }
            manager.catch_up_after_absences().await;
        }
    }

    /// Returns whether this node accepts requests.
    pub fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    /// Waits briefly until this node accepts requests, or returns why it does not.
    pub async fn wait_until_admitted(&self) -> Result<(), String> {
        if self.not_ready_reason().is_some() {
            // The Region may be ready, and this node merely behind.
            self.group.read(ReadMode::Linearizable).await.map_err(|error| error.to_string())?;
            let _ = timeout(REQUEST_WAIT, self.wait_for(|| self.not_ready_reason().is_none())).await;
        }
        self.not_ready_reason().map_or(Ok(()), Err)
    }

    /// Waits until a condition on this node's admission holds, or the node closes.
    async fn wait_for(&self, condition: impl Fn() -> bool) {
        let (mut applied, mut awaits_file) = (self.group.applied(), self.awaits_file.subscribe());
        while !condition() {
            let changed = tokio::select! {
                biased;
                changed = applied.changed() => changed,
                changed = awaits_file.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Updates this node's readiness, and returns whether it accepts requests.
    fn update_admission(&self) -> bool {
        let reason = self.not_ready_reason();
        self.is_admitted.store(reason.is_none(), Ordering::Relaxed);
        self.group.report_not_ready(Cause::Joining, reason);
        self.is_admitted()
    }

    /// Returns why this node cannot authorize requests yet.
    fn not_ready_reason(&self) -> Option<String> {
        if !self.group.state().has(Feature::Authorization) {
            let region = self.group.region();
            return Some(format!(
                "{region} does not enforce key policies yet, which requires that all of its nodes have been online \
                 together; start the missing nodes"
            ));
        }
        if self.is_joining() {
            return Some(self.missing_identities_reason());
        }
        self.awaits_file.borrow().then(|| "this node is applying its identity file, which may revoke access".to_owned())
    }

    fn is_joining(&self) -> bool {
        (self.is_added_region || self.has_identity_file) && self.group.state().is_new_region()
    }

    fn missing_identities_reason(&self) -> String {
        match self.identity_home() {
            home if home == *self.group.region() => {
                "the identity file has not been applied yet; if this persists, run `keyrum identity apply FILE`"
                    .to_owned()
            }
            home => format!(
                "the declared identities have not arrived from {home}; check that Region with `keyrum cluster status`"
            ),
        }
    }

    /// Runs until it is dropped. While this node leads a joining Region, it commits the arrival of the identities.
    async fn complete_join(&self) {
        let (mut pause, mut applied) = (PAUSE_MIN, self.group.applied());
        loop {
            applied.borrow_and_update();
            if self.is_joining() && self.group.is_leader() && self.has_received_identities().await {
                // If this fails, the next iteration retries it.
                let _ = self.replication.recover(RecoveryStep::CompleteJoin).await;
            }
            tokio::select! {
                biased;
                Ok(()) = applied.changed() => pause = PAUSE_MIN,
                () = sleep(pause) => pause = (pause * 2).min(PAUSE_MAX),
            }
        }
    }

    /// Returns whether this Region has all of the cluster's identities, or the cluster has none.
    ///
    /// It asks the home Region, and compares the response with the number of the last message from there that is in
    /// effect. If there is no response and this Region knows of no identities, it asks the other Regions whether any
    /// exist.
    async fn has_received_identities(&self) -> bool {
        let group = &self.group;
        let home = self.identity_home();
        match self.query_progress(&home).await {
            Some(IdentityProgress::NoneDeclared) => return true,
            Some(IdentityProgress::NotSent) => return false,
            Some(IdentityProgress::SentThrough(number)) => {
                return group.state().identities_applied_through(&home) >= number;
            }
            // There is no response if the home Region is down or not ready, or is this Region. With an identity file,
            // keep waiting: the home Region completes its own join when it has applied the file.
            None if self.has_identity_file => return false,
            // Identities exist, so only the home Region can be sure to have all of them.
            None if group.state().identity_replication().is_some() => {
                return home == *self.group.region();
            }
            None => {}
        }

        // A cluster without identities can grow while its home Region is down. Proceed if no other Region reports
        // identities. Unless this is the home Region, at least one of them must respond.
        let mut others = group.remote_regions();
        others.retain(|other| *other != home);
        let responses = join_all(others.iter().map(|other| self.query_progress(other))).await;
        let mut responses = responses.into_iter().flatten().peekable();
        let has_response = responses.peek().is_some();
        (has_response || home == *self.group.region())
            && responses.all(|progress| progress == IdentityProgress::NoneDeclared)
    }

    /// Returns the first response from a node of another Region.
    pub(crate) async fn query_progress(&self, region: &Region) -> Option<IdentityProgress> {
        let group = &self.group;
        let query = |node| Box::pin(group.identity_progress(region, node, QUERY_TIMEOUT));
        let queries: Vec<_> = group.nodes_of(region).into_iter().map(query).collect();
        if queries.is_empty() { None } else { select_ok(queries).await.ok().map(|(progress, _)| progress) }
    }

    /// Tells the new Region `to` which messages it must receive to have all identities.
    pub(crate) async fn identity_progress(&self, to: &Region) -> Result<IdentityProgress, String> {
        let state = self.group.read(ReadMode::Linearizable).await.map_err(|error| error.to_string())?;
        if let Some(reason) = self.not_ready_reason() {
            return Err(reason);
        }
        // A Region that the others do not know must not hold keys, because a backup would omit it.
        if !self.replication.is_known_region(to).await {
            return Ok(IdentityProgress::NotSent);
        }
        Ok(match state.identity_replication() {
            None => IdentityProgress::NoneDeclared,
            Some(replication) if !replication.subscribers.contains(to) => IdentityProgress::NotSent,
            Some(_) => {
                // If no identity message is queued, all have been delivered, so there is nothing to wait for (0).
                let backlog = state.identity_backlog(to);
                IdentityProgress::SentThrough(backlog.map_or(0, |backlog| backlog.last))
            }
        })
    }
}
