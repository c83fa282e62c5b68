//! Bootstraps a multi-host Raft group, and detects duplicate nodes and clock skew.
//!
//! On a single host, one supervisor starts all nodes, so it knows which of them have had data before. On separate
//! hosts, each node starts independently and polls its peers with the `Presence` RPC instead. The responses serve three
//! purposes:
//!
//! - **Bootstrap.** A node without data, a *newcomer*, stays out of Raft until every other initial member has responded
//!   and none of them knows of a group. The node then records on its disk that it is *admitted*. Once all members are
//!   admitted, the one with the lowest ID initializes the group.
//!
//!   An existing group therefore proves that every initial member was admitted. If such a member finds a group but has
//!   neither data nor that marker, it has lost its data, no matter which peers are down.
//!
//!   Nodes that were restored from a backup also hold no election until all of them are admitted. Otherwise, a node
//!   that lost its disk and was set up from the backup again could not tell that it may have voted since.
//! - **Duplicate nodes.** Each start of a node has a higher *start number* than all earlier starts on the same data. If
//!   a peer reports a higher number for this node's ID, a second copy has started elsewhere, and this copy stops.
//! - **Clock skew.** A node logs a warning if its host's clock differs from the clocks of most peers.
//!
//! Trade-off: a Region cannot bootstrap while one of its hosts is down.

pub(crate) mod progress;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::{CallError, RpcKind};
use keyrum_types::{NodeId, UnixMillis};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::group::Inner;
use crate::raft::types::Peer;
use crate::recovery::data_loss;

/// How long a peer may take to respond to a poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between polls while the group is bootstrapping.
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between polls after the bootstrap.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long an initial member waits for its peers before it logs which of them are missing.
const MISSING_PEERS_WARNING_DELAY: Duration = Duration::from_secs(3);

/// The largest clock skew that causes no warning. Request signatures are valid for five minutes.
const CLOCK_SKEW_WARNING_THRESHOLD: Duration = Duration::from_secs(60);

/// The request with which a node announces itself to a peer.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct PresenceRequest {
    node: NodeId,
    /// The sender's start number. It is `None` until the sender is admitted, because the sender may be a duplicate.
    start: Option<u64>,
}

/// A peer's response to a [`PresenceRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PresenceResponse {
    /// The highest start number that the peer has received for the requesting node's ID.
    start: Option<u64>,
    /// Whether the peer is admitted, and so may participate in a group.
    is_admitted: bool,
    /// The voters of the peer's group. Empty if the peer knows of no group.
    voters: BTreeSet<NodeId>,
    now: UnixMillis,
}

/// The result of polling each peer.
type PresenceResponses = BTreeMap<NodeId, Result<PresenceResponse, CallError>>;

impl Inner {
    /// Records a peer's start number, and returns the response to its poll.
    pub(crate) fn handle_presence(&self, request: PresenceRequest) -> PresenceResponse {
        PresenceResponse {
            start: self.bootstrap.record_start(request.node, request.start),
            is_admitted: !self.bootstrap.is_newcomer(),
            voters: self.running_voters(),
            now: self.world.clock.now(),
        }
    }

    /// Returns the voters that this node knows. Those in the state from a backup do not count as a running group.
    pub(crate) fn running_voters(&self) -> BTreeSet<NodeId> {
        if self.is_unused_restore() { BTreeSet::new() } else { self.voters() }
    }

    /// Returns whether this node has only the state from a backup.
    fn is_unused_restore(&self) -> bool {
        data_loss::is_unused_restore(&self.store).unwrap_or(false)
    }

    /// Polls the peers for as long as this node runs, and drives the bootstrap if `is_bootstrapping`.
    ///
    /// `is_restored` means that this node started with only the state from a backup.
    pub(crate) async fn run_multi_host(
        self: Arc<Self>,
        start_number: u64,
        is_bootstrapping: bool,
        is_restored: bool,
        mut closing: watch::Receiver<bool>,
    ) {
        let polling = async {
            let mut warnings = Warnings::new();
            let mut is_bootstrapping = is_bootstrapping;
            loop {
                let responses = self.poll_peers(start_number).await;
                if self.stop_if_superseded(start_number, &responses) {
                    return;
                }
                warnings.check_clock_skew(self.world.clock.now(), &responses);

                if is_bootstrapping {
                    let is_finished = if is_restored {
                        self.advance_restored_bootstrap(&responses).await
                    } else {
                        self.advance_bootstrap(&responses).await
                    };
                    is_bootstrapping = !is_finished;
                    warnings.check_missing_peers(is_bootstrapping, &responses);
                }

                sleep(if is_bootstrapping { BOOTSTRAP_POLL_INTERVAL } else { POLL_INTERVAL }).await;
            }
        };

        tokio::select! {
            _ = closing.wait_for(|closing| *closing) => {}
            () = polling => {}
        }
    }

    /// Sends this node's presence to all configured peers and known members, and returns their responses.
    async fn poll_peers(&self, start_number: u64) -> PresenceResponses {
        let me = self.config.node;
        let is_newcomer = self.bootstrap.is_newcomer();
        let request = PresenceRequest { node: me, start: (!is_newcomer).then_some(start_number) };

        let mut others = self.members();
        others.extend(self.config.peers.keys());
        others.remove(&me);

        let poll = |node: NodeId| async move {
            let peer = self.directory.request_client(node);
            (node, peer.call_with_slack(RpcKind::Presence, &request, POLL_TIMEOUT).await)
        };
        join_all(others.into_iter().map(poll)).await.into_iter().collect()
    }

    /// Stops this node if another host has started it more recently, and returns whether that is the case.
    fn stop_if_superseded(&self, start_number: u64, responses: &PresenceResponses) -> bool {
        let newest = responses.values().flatten().filter_map(|response| response.start).max();
        let is_superseded = newest.is_some_and(|newest| newest > start_number);
        if is_superseded {
            let region = &self.config.region;
            let me = self.config.node;
            self.stop(format!(
                "node {region}/{me} was also started on another host, so the two copies of its data have diverged. A \
                 node must run on only one host. If this host has the newest data, stop the other copy and restart \
                 this one. Otherwise leave this one stopped"
            ));
        }
        is_superseded
    }

    /// Records that this node has seen every other initial member, and that none of them was part of a running group.
    async fn admit_for_bootstrap(&self) {
        let store = self.store.clone();
        match self.world.blocking.run(move || data_loss::mark_admitted(&store)).await {
            Ok(()) => self.bootstrap.admit(),
            Err(error) => {
                tracing::warn!(%error, "cannot record that this node has taken part in bootstrapping its Region's Raft group")
            }
        }
    }

    /// Advances the bootstrap of a group that was restored from a backup. Returns whether nothing is left to do.
    async fn advance_restored_bootstrap(self: &Arc<Self>, responses: &PresenceResponses) -> bool {
        let received: Vec<_> = responses.values().flatten().collect();
        let group_has_run = received.iter().any(|response| !response.voters.is_empty());
        let all_responded = received.len() == responses.len();

        // A newcomer is admitted once every peer has reported that the group has not run since the restore.
        if self.bootstrap.is_newcomer() {
            if group_has_run {
                let me = self.config.node;
                self.stop(format!(
                    "node {me} has only the state from a backup, but its Region has run since the restore: the node's \
                     data is lost or is on another host. The node may have voted, so it must not rejoin with an older \
                     log. Remove node {me} from its Region and add a node with another id"
                ));
            } else if all_responded {
                self.admit_for_bootstrap().await;
            }
            return group_has_run;
        }

        // An admitted node holds no election until every node is admitted, or the group has run.
        let all_admitted = all_responded && received.iter().all(|response| response.is_admitted);
        let may_elect = group_has_run || all_admitted;
        if may_elect {
            self.allow_elections_later();
        }
        may_elect
    }

    /// Advances the bootstrap of a new group as far as the responses allow. Returns whether nothing is left to do.
    async fn advance_bootstrap(&self, responses: &PresenceResponses) -> bool {
        let me = self.config.node;
        if matches!(self.raft.is_initialized().await, Ok(true)) {
            return true;
        }

        let is_newcomer = self.bootstrap.is_newcomer();
        let received: Vec<_> = responses.values().flatten().collect();
        if received.iter().any(|response| !response.voters.is_empty()) {
            // A group exists. An admitted node waits for its leader. A newcomer must first check that it is not a voter
            // that lost its data.
            return !is_newcomer || self.resolve_newcomer().await;
        }

        // No group exists yet. The remaining steps need a response from every peer.
        if received.len() < responses.len() {
            return false;
        }
        if is_newcomer {
            self.admit_for_bootstrap().await;
            return false;
        }

        // Once every member is admitted, the one with the lowest ID initializes the group.
        let has_lowest_id = self.config.peers.keys().next() == Some(&me);
        if !has_lowest_id || !received.iter().all(|response| response.is_admitted) {
            return false;
        }

        let member = |(node, addr): (&NodeId, &String)| (*node, Peer { addr: addr.clone() });
        let members: BTreeMap<_, _> = self.config.peers.iter().map(member).collect();
        match self.raft.initialize(members).await {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(%error, "cannot bootstrap the Raft group; retrying");
                false
            }
        }
    }
}

/// Logs the warnings of the polling loop, and remembers them so that they are not repeated.
struct Warnings {
    started: Instant,
    last_missing_peers: Vec<String>,
    is_clock_skewed: bool,
}

impl Warnings {
    fn new() -> Self {
        Self { started: Instant::now(), last_missing_peers: Vec::new(), is_clock_skewed: false }
    }

    /// Logs which peers the bootstrap is waiting for, whenever that list changes.
    fn check_missing_peers(&mut self, is_waiting: bool, responses: &PresenceResponses) {
        if !is_waiting || self.started.elapsed() < MISSING_PEERS_WARNING_DELAY {
            return;
        }

        let missing: Vec<_> =
            responses.values().filter_map(|response| response.as_ref().err()).map(CallError::to_string).collect();
        if !missing.is_empty() && missing != self.last_missing_peers {
            tracing::warn!(
                "waiting to bootstrap the Region, which requires all of its nodes to be online at the same time: {}. \
                 Start the missing nodes on their hosts, or correct their addresses in the topology file",
                missing.join("; ")
            );
        }
        self.last_missing_peers = missing;
    }

    /// Logs a warning when this host's clock starts to differ from the clocks of most peers.
    fn check_clock_skew(&mut self, now: UnixMillis, responses: &PresenceResponses) {
        let threshold_ms = u64::try_from(CLOCK_SKEW_WARNING_THRESHOLD.as_millis()).unwrap_or(u64::MAX);
        let peer_times: Vec<_> = responses.values().flatten().map(|response| response.now.0).collect();
        let skewed = peer_times.iter().filter(|other| now.0.abs_diff(**other) > threshold_ms);
        let is_skewed = 2 * skewed.count() > peer_times.len();

        if is_skewed && !self.is_clock_skewed {
            let mut sorted = peer_times;
            sorted.sort_unstable();
            let median = sorted[sorted.len() / 2];
            tracing::warn!(
                "this host's clock is {} s {} the clocks of the other nodes, so this node may reject request \
                 signatures as expired or not yet valid. Synchronize the clock, preferably with NTP; no restart is \
                 needed",
                now.0.abs_diff(median) / 1000,
                if now.0 > median { "ahead of" } else { "behind" }
            );
        }
        self.is_clock_skewed = is_skewed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a host that misses its own wrong clock, and a host that blames itself for a peer's wrong clock.
    #[test]
    fn only_the_host_with_the_wrong_clock_warns() {
        let response =
            |ms| Ok(PresenceResponse { start: None, is_admitted: true, voters: BTreeSet::new(), now: UnixMillis(ms) });
        let minutes = |count: u64| count * 60_000;
        let [right, wrong] = [minutes(100), minutes(110)];
        for (own, others, is_skewed) in [
            (right, [right, wrong], false),
            (wrong, [right, right], true),
            (right, [wrong, wrong], true),
            (right, [right + 59_000, right], false),
        ] {
            let peer_ids = 2..;
            let responses = peer_ids.zip(others.map(response)).collect();
            let mut warnings = Warnings::new();
            warnings.check_clock_skew(UnixMillis(own), &responses);
            assert_eq!(warnings.is_clock_skewed, is_skewed, "{own}, {others:?}");
        }
    }
}
