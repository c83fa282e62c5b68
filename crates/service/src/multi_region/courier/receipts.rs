//! Lets a request wait until another Region has its messages.
//!
//! The log records a delivery only with the next batched trim, so the courier also publishes each receipt in memory. A
//! follower has no courier, and requests the receipts from its leader while a request waits. If the leader cannot respond,
//! the trim ends the wait.
//!
//! A wait must never remember a message's number. A later change replaces the message by one with a higher number, and a
//! receipt then passes the old number without having carried either.

use std::collections::BTreeMap;
use std::time::Duration;

use keyrum_consensus::{DeliveryProgress, ReadMode};
use keyrum_state::{KeyRef, State};
use keyrum_types::Region;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::BACKOFF_MIN;
use super::timeout::CALL_TIMEOUT;
use crate::multi_region::Replication;

/// How long the leader holds a follower's query while it has no new receipt. Its connection must not seem silent.
const QUERY_WAIT: Duration = Duration::from_millis(100);

/// The progress of the deliveries to each other Region, as far as this node knows it.
#[derive(Clone, Default)]
pub(super) struct Receipts(watch::Sender<BTreeMap<Region, DeliveryProgress>>);

impl Receipts {
    fn progress(&self, to: &Region) -> DeliveryProgress {
        self.0.borrow().get(to).copied().unwrap_or_default()
    }

    pub(super) fn record(&self, to: &Region, progress: DeliveryProgress) {
        self.0.send_modify(|regions| {
            let known = regions.entry(to.clone()).or_default();
            known.committed = known.committed.max(progress.committed);
            known.in_effect = known.in_effect.max(progress.in_effect);
        });
    }

    /// Responds to a follower that already knows of the progress `known`.
    pub(super) async fn progress_beyond(&self, to: &Region, known: DeliveryProgress) -> DeliveryProgress {
        let is_newer = |own: &DeliveryProgress| own.committed > known.committed || own.in_effect > known.in_effect;
        let mut receipts = self.0.subscribe();
        let _ = timeout(QUERY_WAIT, receipts.wait_for(|regions| regions.get(to).is_some_and(is_newer))).await;
        self.progress(to)
    }
}

impl Replication {
    /// Waits until [`Self::has_received`] holds.
    pub(crate) async fn wait_until_received(&self, to: &Region, keys: &[KeyRef]) {
        self.wait_for_progress(to, |state, progress| self.has_received(state, progress, to, keys)).await;
    }

    /// Returns whether another Region has committed the latest messages about these keys, except those that the `hold`
    /// fault blocks.
    pub(crate) fn has_received(&self, state: &State, progress: DeliveryProgress, to: &Region, keys: &[KeyRef]) -> bool {
        let deliverable = self.faults.deliverable_through(state, to);
        let mut queued = keys.iter().flat_map(|key| state.queued_key_updates(to, *key));
        queued.all(|number| number <= progress.committed || number > deliverable)
    }

    /// Waits until this node's state and the receipts from the Region `to` satisfy `is_enough`. Has no time limit.
    pub(crate) async fn wait_for_progress(&self, to: &Region, is_enough: impl Fn(&State, DeliveryProgress) -> bool) {
        let mut receipts = self.couriers.receipts.0.subscribe();
        let mut applied = self.group.applied();
        let mut faults = self.faults.fault_changes();
        let mut following = Box::pin(self.follow_receipts(to));

        loop {
            // Read the state last, so that it has every message which replaced one that the receipt seems to cover.
            let progress = self.couriers.receipts.progress(to);
            if is_enough(&self.group.state(), progress) {
                return;
            }
            tokio::select! {
                biased;
                Ok(()) = receipts.changed() => {}
                Ok(()) = applied.changed() => {}
                () = faults.changed() => {}
                () = &mut following => {}
            }
        }
    }

    /// Copies the leader's receipts whenever another node leads. Never returns.
    async fn follow_receipts(&self, to: &Region) {
        loop {
            match self.leaders_progress(to).await {
                Some(progress) => self.couriers.receipts.record(to, progress),
                None => sleep(BACKOFF_MIN).await,
            }
        }
    }

    /// Asks another node that leads for its receipts, and applies the entries that have renumbered messages before them.
    async fn leaders_progress(&self, to: &Region) -> Option<DeliveryProgress> {
        let leader = *self.group.leader().borrow();
        let leader = leader.filter(|leader| *leader != self.group.node())?;
        let known = self.couriers.receipts.progress(to);
        let progress = self.group.delivery_progress(leader, to, known, CALL_TIMEOUT).await?;

        if progress.committed > known.committed {
            self.group.read(ReadMode::Linearizable).await.ok()?;
        }
        Some(progress)
    }
}
