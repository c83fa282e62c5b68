//! Sends a request straight to its Region's leader, where a follower would only pass it on.
//!
//! A write and a `linearizable` or `lease` read all need the leader, so they take an extra round trip through a
//! follower. That pays only if the follower brings processors of its own. A proxy whose nodes share one host therefore
//! has a [`LeaderPreference`].
//!
//! # When the nodes still take turns
//!
//! - The response could differ between nodes, as with `local` and `eventual` reads. That includes a write in the
//!   `eventual` mode, which the receiving node first checks against its own stale state.
//! - A node of the Region has an injected fault, or a fault is about to be injected. A fault on one node thus meets
//!   that node's share of the requests, whichever node leads.
//! - The leader is not ready, a majority does not report it, or it has left a request waiting.
//!
//! # When the leader stops responding
//!
//! A follower holds a request until the next leader is elected, whereas a frozen leader holds it until its deadline.
//! So that failover is no slower, the proxy watches the leader while a request waits. It counts in steps of a quarter
//! of the election timeout. With the default timeout, this is what follows a SIGSTOP:
//!
//! | Time | Observation | Consequence |
//! |---|---|---|
//! | 175 ms | A request has waited for one step. | New requests take turns, and the proxy polls the nodes. |
//! | 350 ms | The leader is *silent*: it has not responded to that poll. | A waiting read also goes to a follower. |
//! | 700 ms | The leader is *deposed*: a majority reports another one. | A waiting write fails, with an unknown outcome. |
//!
//! Trade-off: such a write might have succeeded if the old leader came back within the request's deadline. Failing it
//! lets the client retry on the new leader four seconds earlier.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use keyrum_consensus::ReadMode;
use keyrum_server::{ApiRequest, ApiService};
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use super::node::Node;
use super::polling::{NodeState, URGENT_PAUSE};
use super::targets::RegionNodes;
use crate::request_headers::{CONSISTENCY_HEADER, parse_read_mode};

/// The longest step in watching a leader, however long the election timeout is.
const STEP_MAX: Duration = Duration::from_millis(250);

/// How often [`LeaderPreference::suspend`] checks whether the requests to leaders have finished.
const DRAIN_INTERVAL: Duration = Duration::from_millis(1);

/// Makes a proxy prefer each Region's leader, and lets the proxy's owner say when it must not.
pub struct LeaderPreference {
    /// How long a leader may take to respond to a request, and then to a poll, before the proxy reacts.
    step: Duration,
    suspended_until: ArcSwapOption<Instant>,
    faulted_regions: ArcSwap<BTreeSet<Region>>,
    /// The number of [`PreferredLeader`]s, which is one for each request in progress that prefers a leader.
    requests: AtomicUsize,
}

impl LeaderPreference {
    /// Creates the preference for Regions with this election timeout.
    pub fn new(election_timeout: Duration) -> Self {
        Self {
            step: (election_timeout / 4).min(STEP_MAX),
            suspended_until: ArcSwapOption::empty(),
            faulted_regions: ArcSwap::default(),
            requests: AtomicUsize::new(0),
        }
    }

    /// Makes the nodes of all Regions take turns for `duration`. Waits briefly for the requests that were sent to a
    /// leader before, so that a fault which is injected next does not meet all of them.
    pub async fn suspend(&self, duration: Duration) {
        let now = Instant::now();
        self.suspended_until.store(Some(Arc::new(now + duration)));
        while self.requests.load(Ordering::SeqCst) > 0 && now.elapsed() < self.step {
            sleep(DRAIN_INTERVAL).await;
        }
    }

    /// Sets the Regions in which a node has an injected fault. Their nodes take turns.
    pub fn set_faulted_regions(&self, regions: BTreeSet<Region>) {
        self.faulted_regions.store(Arc::new(regions));
    }

    /// Returns the leader that a request to this Region should try first, or `None` if the nodes take turns.
    pub(super) fn choose<'a>(&'a self, region: &'a RegionNodes) -> Option<PreferredLeader<'a>> {
        let node = region.confirmed_leader().filter(|node| !node.is_slow() && !node.is_stalled())?;

        // Count the request before the check, so that `suspend` either waits for it or prevents it.
        self.requests.fetch_add(1, Ordering::SeqCst);
        let leader = PreferredLeader { node, region, preference: self };
        let is_suspended = self.suspended_until.load().as_deref().is_some_and(|until| Instant::now() < *until);
        (!is_suspended && !self.faulted_regions.load().contains(&region.region)).then_some(leader)
    }
}

/// Returns whether only the leader's state decides a request, whichever node receives it. `default_mode` is the read
/// mode that the proxy passes to the nodes, if it has one.
pub(super) fn is_decided_by_leader(request: &ApiRequest<'_>, default_mode: Option<ReadMode>) -> bool {
    let mode = request.http.parts.headers.get(CONSISTENCY_HEADER).map_or(default_mode, parse_read_mode);
    if request.is_write() {
        return mode != Some(ReadMode::Eventual);
    }

    // STS and IAM take their mode from each node's own `reads` setting, which the proxy does not know.
    matches!(request.service, ApiService::Kms | ApiService::Tagging)
        && matches!(mode, Some(ReadMode::Linearizable | ReadMode::Lease))
}

/// The leader that one request tries first.
pub(super) struct PreferredLeader<'a> {
    node: &'a Node,
    region: &'a RegionNodes,
    preference: &'a LeaderPreference,
}

impl PreferredLeader<'_> {
    /// Returns whether `node` is this leader.
    pub(super) fn is(&self, node: &Node) -> bool {
        std::ptr::eq(self.node, node)
    }

    /// Waits until the leader has failed to respond to a poll in time.
    pub(super) async fn wait_until_silent(&self) {
        self.wait_until_stalled().await;
        while self.responds_to_poll().await {}
    }

    /// Waits until a majority follows another leader, and this one is silent or has not learned of its successor. A
    /// leader that has handed over in good order follows its successor, and finishes its requests unless it is stopped.
    pub(super) async fn wait_until_deposed(&self) {
        self.wait_until_stalled().await;
        let mut was_left_behind = false;
        loop {
            // A partitioned leader responds. It gets a second step to learn of its successor.
            if self.responds_to_poll().await {
                let is_left_behind = self.is_left_behind();
                if was_left_behind && is_left_behind {
                    return;
                }
                was_left_behind = is_left_behind;
            }

            // A silent leader is about to be replaced, so watch the election closely.
            while self.node.state() == NodeState::Down {
                if self.is_left_behind() {
                    return;
                }
                self.poll_region();
                sleep(URGENT_PAUSE).await;
            }
        }
    }

    /// Waits for one step, and then withdraws the preference until the leader has served a request.
    async fn wait_until_stalled(&self) {
        sleep(self.preference.step).await;
        self.node.set_stalled(true);
    }

    /// Polls the Region, and returns after one step whether the leader has responded. If not, it counts as down.
    async fn responds_to_poll(&self) -> bool {
        let before = self.node.poll_responses();
        self.poll_region();
        sleep(self.preference.step).await;

        let has_responded = self.node.poll_responses() != before;
        if !has_responded {
            self.node.mark_down();
        }
        has_responded
    }

    fn poll_region(&self) {
        self.region.nodes.iter().for_each(|node| node.poll_now());
    }

    /// Returns whether a majority follows another node, and this one does not.
    fn is_left_behind(&self) -> bool {
        let successor = self.region.majority_leader();
        successor.is_some() && successor != self.node.id() && successor != self.node.leader()
    }
}

impl Drop for PreferredLeader<'_> {
    fn drop(&mut self) {
        let requests = self.preference.requests.fetch_sub(1, Ordering::SeqCst);
        assert!(requests > 0, "`LeaderPreference::choose` has counted this request");
    }
}
