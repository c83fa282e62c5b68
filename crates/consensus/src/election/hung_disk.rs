//! Replaces a leader whose disk does not finish its syncs.
//!
//! The other nodes commit without that disk, so requests still succeed, but the Region tolerates one failure fewer. The
//! node first stops being ready, which moves its clients elsewhere. If it leads and its disk makes no progress at all,
//! it then transfers its leadership. It keeps running, because the disk may recover.

use std::sync::Arc;
use std::time::Duration;

use keyrum_types::planted::{self, Bug};
use keyrum_types::{LogIndex, NodeId};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::group::Inner;
use crate::membership::voters::Voters;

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

        if others_have_quorum(inner, last_log) {
            tracing::warn!(region = %inner.config.region, node = inner.config.node,
                "this leader's disk has stopped syncing, so it is transferring its leadership");
            // This node cannot save the vote for its successor, so it never sees the transfer end.
            let _ = timeout(INTERVAL, inner.transfer_leadership()).await;
        }

        // openraft publishes no metrics while it waits for the disk, so the `monitor` task cannot update the leader.
        let metrics = inner.metrics.borrow_watched();
        let leadership = &inner.leadership;
        leadership.set_leader(leadership.votes().leader(&metrics));
    }
}

/// Returns whether the followers that respond and have synced the log through `index` form a quorum. Otherwise no
/// successor could be elected, whereas this leader still serves reads.
fn others_have_quorum(inner: &Inner, index: Option<LogIndex>) -> bool {
    let metrics = inner.metrics.borrow_watched();
    let is_healthy = |node: NodeId| {
        let synced = (*metrics.replication.as_ref()?.get(&node)?)?;
        let silence = metrics.heartbeat.as_ref()?.get(&node)?.as_ref()?.elapsed();
        Some(Some(synced.index) >= index && silence < inner.config.timing.election_timeout())
    };

    Voters::of(metrics.membership_config.membership())
        .is_quorum(|node| node != inner.config.node && is_healthy(node) == Some(true))
}
