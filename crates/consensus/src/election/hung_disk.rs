//! Replaces a leader whose disk does not finish its syncs.
//!
//! The other nodes commit without that disk, so requests still succeed, but the Region tolerates one failure fewer. The
//! node first stops being ready, which moves its clients elsewhere. If it leads and its disk makes no progress at all,
//! it then transfers its leadership, provided that the others can elect a successor. Otherwise it stays, because it can
//! still commit through followers that do not reach each other. It keeps running, because the disk may recover.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::{CallError, RpcKind};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{LogIndex, NodeId};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::group::Inner;
use crate::membership::connectivity::{Connectivity, Member};
use crate::readiness::PROBE_TIMEOUT;
use crate::reads::{ReadRequest, ReadResponse};

/// How long a leader's disk may finish no write before the leader transfers its leadership.
const STALL_MAX: Duration = Duration::from_secs(15);

/// How often a leader checks its disk.
const INTERVAL: Duration = Duration::from_secs(1);

/// Watches this node's disk until the node closes.
pub(crate) async fn watch(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    tokio::select! {
        biased;
        _ = closing.wait_for(|closing| *closing) => {}
        () = transfer_when_hung(&inner) => {}
    }
}

/// Transfers the leadership whenever this node leads with a hung disk, and the other nodes can do without it.
async fn transfer_when_hung(inner: &Inner) {
    while inner.wait_for_followers().await {
        // Both ends of the interval are checked, because a process that was paused finds its writes overdue too.
        let is_hung = || inner.pending_writes.stalled_for() >= STALL_MAX - INTERVAL;
        let was_hung = is_hung();
        let last_log = inner.store.log_range().last;
        inner.world.sleep_aligned(INTERVAL).await;
        if !(was_hung && is_hung()) || planted::is(Bug::HungDiskIgnored) {
            continue;
        }

        // The disk may recover while the followers probe their links.
        if let Some(successors) = find_successors(inner, last_log).await.filter(|_| is_hung()) {
            tracing::warn!(region = %inner.config.region, node = inner.config.node,
                "this leader's disk has stopped syncing, so it is transferring its leadership");
            // This node cannot save the vote for its successor, so it never sees the transfer end.
            let _ = timeout(INTERVAL, inner.transfer_leadership(successors)).await;
        }

        // openraft publishes no metrics while it waits for the disk, so the `monitor` task cannot update the leader.
        let metrics = inner.metrics.borrow_watched();
        let leadership = &inner.leadership;
        leadership.set_leader(leadership.votes().leader(&metrics));
    }
}

/// Returns followers that can elect a successor and commit without this node, or `None` if there are none. Those
/// followers have synced the log through `index`, and have just reached each other.
async fn find_successors(inner: &Inner, index: Option<LogIndex>) -> Option<BTreeSet<NodeId>> {
    let voters = inner.voter_sets();
    let followers = followers_that_keep_up(inner, index);
    if !voters.is_quorum(|node| followers.contains(&node)) {
        return None;
    }

    let followers = &followers;
    let members = followers.iter().copied().map(|node| async move {
        let reaches = reached_by(inner, node, followers).await;
        (node, Member { can_acknowledge: true, reaches })
    });
    Connectivity::from_iter(join_all(members).await).quorum_without(&voters, Some(inner.config.node))
}

/// Returns the other voters that respond to heartbeats, and have synced the log through `index`.
fn followers_that_keep_up(inner: &Inner, index: Option<LogIndex>) -> BTreeSet<NodeId> {
    let mut followers = inner.voters();
    let metrics = inner.metrics.borrow_watched();
    let keeps_up = |node: NodeId| {
        let synced = (*metrics.replication.as_ref()?.get(&node)?)?;
        let silence = metrics.heartbeat.as_ref()?.get(&node)?.as_ref()?.elapsed();
        Some(Some(synced.index) >= index && silence < inner.config.timing.election_timeout())
    };

    followers.retain(|&node| node != inner.config.node && keeps_up(node) == Some(true));
    followers
}

/// Makes a follower probe its links to `peers`, and returns those that it reaches. Returns `None` if the follower's
/// version cannot probe.
async fn reached_by(inner: &Inner, follower: NodeId, peers: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
    let client = &inner.directory.request_client(follower);
    let probes = peers.iter().copied().filter(|peer| *peer != follower).map(|peer| async move {
        let response = client.call(RpcKind::ReadIndex, &ReadRequest::Reaches(peer), PROBE_TIMEOUT).await;
        (peer, response)
    });

    let mut reached = BTreeSet::new();
    for (peer, response) in join_all(probes).await {
        match response {
            Ok(ReadResponse::Reaches(true)) => reached.extend([peer]),
            Err(CallError::Failed { .. }) => return None,
            Ok(_) | Err(_) => {}
        }
    }
    Some(reached)
}
