//! Detects that two Regions have diverged, by comparing their message sequence numbers.
//!
//! For each other Region, a Region's state has a `Channel` with three message numbers:
//!
//! - `sent`: the last message that this Region queued for the other
//! - `delivered`: the last of those messages that the other Region has acknowledged
//! - `cursor`: the last message that this Region received from the other
//!
//! If only one Region is restored from a backup, it suffers a *log loss*, and its numbers go back. The other Region
//! would ignore its new messages as duplicates, and the restored Region would find a gap before the next message that
//! it receives. No retry can fix that. Two Regions have *diverged* if one of them has no record of messages that it
//! sent to, or received from, the other.
//!
//! A courier (the task that delivers messages to another Region) therefore compares the numbers before it delivers
//! anything, after each leader change and each failed delivery. ReplicateKey and UpdatePrimaryRegion compare them too,
//! before they promise that a change will arrive. Diverged Regions stop delivering messages to each other, these two
//! operations fail between them, and `keyrum cluster status` explains how to recover.
//!
//! The comparison uses a *probe*, a delivery without messages that carries this Region's `cursor`. The other Region,
//! the *peer*, responds with one of two receipts:
//!
//! - `Receipt::Missing(peer_delivered)`: the peer's `delivered` is greater than that `cursor`, so this Region seems to
//!   lack messages that it has acknowledged.
//! - `Receipt::Committed(peer_received)`: in all other cases. The number is the peer's own `cursor`.
//!
//! The comparison cannot detect a restore if the two Regions exchanged no messages after the backup was taken.

use std::time::Duration;

use futures_util::future::select_ok;
use keyrum_consensus::{Delivery, ReadMode, Receipt};
use keyrum_state::recovery::RecoveryStep;
use keyrum_state::{Channel, Command, Feature, State, command};
use keyrum_types::Region;
use keyrum_types::planted::{self, Bug};
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout_at};

use crate::ServiceError;
use crate::multi_region::Replication;
use crate::multi_region::courier::{BACKOFF_MIN, Route};

/// How long another Region may take to confirm that it has a quorum. With two seconds, one of 300 concurrent requests
/// failed over a link with 2% packet loss.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The reason why a delivery to another Region failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DeliveryError {
    /// The next attempt may succeed.
    #[error("{0}")]
    Transient(String),
    /// No attempt can succeed, because the Regions have diverged.
    #[error(transparent)]
    Diverged(#[from] Divergence),
}

impl From<String> for DeliveryError {
    fn from(error: String) -> Self {
        Self::Transient(error)
    }
}

/// The Region `older` has no record of messages that it sent to, or received from, the Region `newer`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the Regions have diverged: the data of {older} is older than {newer} expects, for example because {older} was \
     rebuilt from one node or restored from a backup. Each Region stays available, but replica keys, identities and other updates \
     no longer pass between them, and requests to replicate keys between them fail. To fix this, stop the cluster and \
     either restore the newest data of {older} or start all Regions from the same copy (`keyrum cluster backup`). If \
     that data is permanently lost, run `keyrum cluster reconcile {older}` to continue with the remaining data"
)]
pub(crate) struct Divergence {
    older: Region,
    newer: Region,
}

impl Replication {
    /// Checks that another Region is reachable, has a quorum and has not diverged from this one. Returns by `deadline`.
    pub(crate) async fn check_region_reachable(
        self: &Arc<Self>,
        region: &Region,
        deadline: Instant,
    ) -> Result<(), ServiceError> {
        let limit = if planted::is(Bug::SlowUnreachableError) {
            deadline
        } else {
            deadline.min(Instant::now() + PROBE_TIMEOUT)
        };
        let probing = async {
            loop {
                match self.probe_any_node(region).await {
                    Some(comparison) => return comparison,
                    None => self.look_up_remote_regions().await,
                };
                sleep(BACKOFF_MIN).await;
            }
        };

        let region = region.clone();
        match timeout_at(limit, probing).await {
            Ok(Ok(())) => Ok(()),
            // No message would ever arrive.
            Ok(Err(_)) => Err(ServiceError::RegionsDiverged { region }),
            Err(_) => Err(ServiceError::RegionUnreachable { region }),
        }
    }

    /// Probes all nodes of another Region, and checks the first response for divergence. Returns `None` if the check
    /// could not be completed.
    async fn probe_any_node(&self, region: &Region) -> Option<Result<(), Divergence>> {
        let group = &self.group;
        let (channel, probe) = self.build_probe(region);
        let send_probe = |node| Box::pin(group.deliver(region, node, &probe, PROBE_TIMEOUT));
        let probes: Vec<_> = group.nodes_of(region).into_iter().map(send_probe).collect();
        if probes.is_empty() {
            return None;
        }

        let (receipt, _) = select_ok(probes).await.ok()?;
        self.compare_sequence_numbers(region, channel, receipt).await.ok()
    }

    /// Checks that another Region has not diverged from this one. Also records a newly detected log loss of this
    /// Region, or clears a recorded loss that turns out not to affect the other Region.
    pub(crate) async fn check_divergence(self: &Arc<Self>, route: &mut Route) -> Result<(), DeliveryError> {
        let region = route.to.clone();
        let (channel, probe) = self.build_probe(&region);
        let receipt = self.send_delivery(route, &probe).await?;

        // Read the latest state, because a new leader may not have applied the entry that records a log loss yet.
        let state = self.group.read(ReadMode::Linearizable).await.map_err(|error| error.to_string())?;
        let is_loss_recorded = state.sent_before_loss(&region).is_some();
        let feature_level = state.feature_level();
        drop(state);

        let comparison = self.compare_sequence_numbers(&region, channel, receipt.clone()).await?;
        // A restart forgets what `step` has released, but a message that has arrived must not be held again.
        if let (Ok(()), Receipt::Committed(received)) = (&comparison, receipt) {
            self.faults.release(&region, received);
        }

        let command = match &comparison {
            // This Region lost log entries, but no message that the peer knows of. `ResumeChannel` clears the recorded
            // loss. It only ever raises this Region's numbers to the given ones, so zeros leave them unchanged.
            Ok(()) if is_loss_recorded => {
                Some(Command::ResumeChannel(command::ResumeChannel { with: region, received: 0, acknowledged: 0 }))
            }
            // This Region is the one that lost messages. Record the loss, because new messages would soon raise `sent`
            // to the peer's count and hide it. `Feature::IdentityMerge` is the first feature level (version of the
            // state machine rules) that has this command.
            Err(diverged)
                if diverged.newer == region
                    && !is_loss_recorded
                    && Feature::IdentityMerge.applies_at(feature_level) =>
            {
                Some(Command::Recover(command::Recover { step: RecoveryStep::RecordLogLoss([region].into()) }))
            }
            Ok(()) | Err(_) => None,
        };
        if let Some(command) = command {
            self.log.propose_as_region(command).await.map_err(|error| error.to_string())?;
        }

        Ok(comparison?)
    }

    /// Returns this Region's sequence numbers for another Region, and an empty delivery that probes that Region's
    /// numbers.
    pub(crate) fn build_probe(&self, region: &Region) -> (Channel, Delivery) {
        let channel = self.group.state().channel(region);
        (channel, Delivery::probe(Some(channel.cursor)))
    }

    /// Checks the response to a probe against this Region's sequence numbers. `before_probe` holds the numbers from
    /// when the probe was built.
    ///
    /// The outer error means that this node could not read its Region's latest state.
    pub(crate) async fn compare_sequence_numbers(
        &self,
        region: &Region,
        before_probe: Channel,
        receipt: Receipt,
    ) -> Result<Result<(), Divergence>, String> {
        let own = self.group.region();
        let diverged = |older: &Region, newer: &Region| Err(Divergence { older: older.clone(), newer: newer.clone() });

        if is_peer_behind(before_probe, &receipt) {
            return Ok(diverged(region, own));
        }
        if !is_peer_ahead(channel_before_loss(&self.group.state(), region), &receipt) {
            return Ok(Ok(()));
        }

        // This node may merely be behind the rest of its Region.
        let latest = self.group.read(ReadMode::Linearizable).await.map_err(|error| error.to_string())?;
        Ok(if is_peer_ahead(channel_before_loss(&latest, region), &receipt) { diverged(own, region) } else { Ok(()) })
    }
}

/// Returns the channel with `sent` as it was at a recorded log loss, if there is one. Messages that were queued since
/// then have not been delivered, so they must not count.
fn channel_before_loss(state: &State, region: &Region) -> Channel {
    let channel = state.channel(region);
    let sent = state.sent_before_loss(region).unwrap_or(channel.sent);
    Channel { sent, ..channel }
}

/// Returns whether the other Region lacks messages that it had acknowledged before the probe.
fn is_peer_behind(before_probe: Channel, receipt: &Receipt) -> bool {
    matches!(receipt, Receipt::Committed(peer_received) if *peer_received < before_probe.delivered)
}

/// Returns whether the other Region remembers messages that this Region has no record of.
fn is_peer_ahead(own: Channel, receipt: &Receipt) -> bool {
    match receipt {
        Receipt::Committed(peer_received) => *peer_received > own.sent,
        Receipt::Missing(peer_delivered) => *peer_delivered > own.cursor,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a rollback of either Region that goes undetected, and a false alarm caused by messages that were in
    /// flight during the probe.
    #[test]
    fn a_rolled_back_region_is_detected() {
        let own = Channel { sent: 9, delivered: 7, cursor: 5 };
        for peer_received in 7..=9 {
            let receipt = Receipt::Committed(peer_received);
            assert!(!is_peer_behind(own, &receipt) && !is_peer_ahead(own, &receipt), "{peer_received}");
        }
        assert!(is_peer_behind(own, &Receipt::Committed(6)));
        assert!(is_peer_ahead(own, &Receipt::Committed(10)));
        assert!(is_peer_ahead(own, &Receipt::Missing(6)));
        let later = Channel { cursor: 6, ..own };
        assert!(!is_peer_ahead(later, &Receipt::Missing(6)));
    }
}
