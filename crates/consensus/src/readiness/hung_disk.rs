//! Takes a node out of service while its disk does not finish its syncs.
//!
//! The other nodes commit without that disk, so requests still succeed, but the Region tolerates one failure fewer. The
//! node first stops being ready, which moves its clients elsewhere. If it leads and its disk makes no progress at all,
//! it then transfers its leadership. It keeps running, because the disk may recover.

use std::time::Duration;

use keyrum_types::{LogIndex, NodeId};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::timeout;

use super::{Cause, NotReady};
use crate::group::Inner;
use crate::membership::voters::Voters;

/// The age of an unsynced write at which a node stops being ready. A write can wait for three syncs.
pub(crate) const UNSYNCED_AGE_MAX: Duration = Duration::from_secs(10);

/// How long a leader's disk may finish no write before the leader transfers its leadership.
const STALL_MAX: Duration = Duration::from_secs(15);

const INTERVAL: Duration = Duration::from_secs(1);

/// Returns the reason if a write has waited too long.
pub(super) fn not_ready_reason(inner: &Inner) -> Option<NotReady> {
    (inner.pending_writes.oldest_age() >= UNSYNCED_AGE_MAX).then(|| {
        Cause::Disk.because(format!(
            "a write to its Raft log has waited more than {} s for the disk, so the node does not count toward a \
             quorum; check the disk, and do not stop the Region's other nodes",
            UNSYNCED_AGE_MAX.as_secs()
        ))
    })
}

/// Transfers the leadership whenever this node leads with a hung disk, and the other nodes can do without it.
pub(super) async fn watch(inner: &Inner) {
    while inner.wait_for_followers().await {
        // Both ends of the interval are checked, because a process that was paused finds its writes overdue too.
        let is_hung = || inner.pending_writes.stalled_for() >= STALL_MAX - INTERVAL;
        let (was_hung, last_log) = (is_hung(), inner.store.log_range().last);
        inner.world.sleep_aligned(INTERVAL).await;
        if !(was_hung && is_hung()) {
            continue;
        }
        if others_have_quorum(inner, last_log) {
            tracing::warn!(region = %inner.config.region, node = inner.config.node,
                "this leader's disk has stopped syncing, so it is transferring its leadership");
            // This node cannot save the vote for its successor, so it never sees the transfer end.
            let _ = timeout(INTERVAL, inner.transfer_leadership()).await;
        }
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
