//! Finds out whether a leader's followers have a quorum without it.
//!
//! The followers are asked, because their quorum may include a voter that the leader does not reach. They are all asked at
//! once, because each broken link delays a response by seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use keyrum_types::NodeId;
use tokio::time::sleep;

use super::timing::{CHECK_INTERVAL, PAUSE_MAX, QUERY_TIMEOUT};
use crate::group::Inner;
use crate::membership::connectivity::Connectivity;
use crate::membership::probed_node::ProbedNode;
use crate::readiness::PROBE_TIMEOUT;
use crate::rpc::query::{Query, QueryResponse};

/// How long a node waits for a peer's probe.
pub(super) const PEER_PROBE_TIMEOUT: Duration = PROBE_TIMEOUT.saturating_add(CHECK_INTERVAL);

impl Inner {
    /// Returns voters that can elect a leader and commit without this node, if a follower knows any.
    pub(super) async fn ask_for_quorum(&self) -> Option<BTreeSet<NodeId>> {
        let query = Query::QuorumWithout(self.config.node);
        let ask = |node| self.directory.query(node, &query, PEER_PROBE_TIMEOUT + CHECK_INTERVAL);
        let mut responses = FuturesUnordered::from_iter(self.other_voters().into_iter().map(ask));

        while let Some(response) = responses.next().await {
            if let Some(QueryResponse::Quorum(Some(quorum))) = response {
                return Some(quorum);
            }
        }
        None
    }

    /// Waits until the reports of `nodes` prove that they can no longer elect a leader. A node counts as well connected
    /// until it reports otherwise, because this node's own link may lose every query.
    pub(super) async fn wait_until_quorum_is_gone(&self, nodes: &BTreeSet<NodeId>) {
        let query = &Query::Ping(nodes.clone());
        let ask = |node| async move {
            sleep(CHECK_INTERVAL).await;
            (node, self.directory.query(node, query, PEER_PROBE_TIMEOUT).await)
        };
        let mut responses = FuturesUnordered::from_iter(nodes.iter().copied().map(ask));

        let best_case = |node: &NodeId| (*node, ProbedNode { can_acknowledge: true, reaches: None });
        let mut reports = BTreeMap::from_iter(nodes.iter().map(best_case));
        while Connectivity::from_iter(reports.clone()).quorum_without(&self.voter_sets(), None).is_some()
            && let Some((node, response)) = responses.next().await
        {
            if let Some(QueryResponse::Probed(report)) = response {
                reports.insert(node, report);
            }
            responses.push(ask(node));
        }
    }

    /// Returns which of `nodes` respond. Unlike a probe, this adds no sync to an election, and soon gives up on a node.
    pub(crate) async fn ping(&self, mut nodes: BTreeSet<NodeId>) -> ProbedNode {
        nodes.remove(&self.config.node);
        let reaches = self.directory.responding_nodes(nodes, QUERY_TIMEOUT).await;

        // No supported disk takes that long to save a vote.
        ProbedNode { can_acknowledge: self.pending_writes.stalled_for() < PAUSE_MAX, reaches: Some(reaches) }
    }

    /// Has every voter except `leader` probe itself, and returns those that can elect a leader and commit without it.
    /// Only this node and the voters that respond to its ping are considered, so a paused voter delays it little.
    pub(crate) async fn probe_quorum_without(&self, leader: NodeId) -> Option<BTreeSet<NodeId>> {
        let (peers, query) = (&self.other_voters() - &BTreeSet::from([leader]), Query::ProbeWithout(leader));
        let ask = |responding| self.directory.query_all(responding, &query, PEER_PROBE_TIMEOUT - QUERY_TIMEOUT);
        let responses = async { ask(self.ping(peers).await.reaches.unwrap_or_default()).await };
        let (own, responses) = tokio::join!(self.probe_without(leader), responses);

        let peers = responses.into_iter().filter_map(|(node, response)| match response {
            QueryResponse::Probed(member) => Some((node, member)),
            _ => None,
        });
        Connectivity::from_iter(peers.chain([(self.config.node, own)])).quorum_without(&self.voter_sets(), Some(leader))
    }

    /// Probes this node's disk, and its links to every voter except `leader`.
    pub(crate) async fn probe_without(&self, leader: NodeId) -> ProbedNode {
        self.probe(&self.voters() - &BTreeSet::from([leader])).await.into()
    }
}
