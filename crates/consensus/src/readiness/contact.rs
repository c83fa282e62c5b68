//! Probes whether this node is in contact with a leader that has a quorum. A probe takes the steps of a lease read: get
//! a *read index*, the log index that a fresh read must reflect, and then wait until it is applied.
//!
//! In a healthy Region a probe costs a follower one call and the leader none. Unlike a client's read, it makes one
//! attempt and reports the step that failed.

use std::time::Duration;

use keyrum_runtime::lock;
use keyrum_types::{LogIndex, NodeId};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, timeout};

use super::{Cause, NotReady, skew};
use crate::group::Inner;
use crate::rpc::query::Query;

/// The interval between successful probes.
const INTERVAL: Duration = Duration::from_secs(1);

/// The bounds of the exponential backoff after a failed probe.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// The lower bound of [`grace_period`].
const GRACE_MIN: Duration = Duration::from_secs(3);

/// Returns how long probes must keep failing before a ready node stops being ready. It outlasts a failover.
fn grace_period(inner: &Inner) -> Duration {
    GRACE_MIN.max(inner.config.timing.election_timeout() * 4)
}

/// Returns why the published result no longer counts, if the probe has stopped running. One round takes at most one and
/// a half grace periods, a measurement of the clock and the interval.
pub(super) fn expired_reason(inner: &Inner) -> Option<NotReady> {
    let age_max = grace_period(inner) * 2 + INTERVAL * 4;
    (lock(&inner.readiness.contact_probed_at).elapsed() > age_max).then(|| {
        Cause::Stalled.because(format!(
            "it has not checked its quorum for more than {} s, so the threads that run Raft are blocked; check the \
             host's CPU and disk, or restart the node",
            age_max.as_secs()
        ))
    })
}

/// Probes forever and publishes the debounced result.
pub(super) async fn watch(inner: &Inner) {
    let published = &inner.readiness.contact;
    let mut leaders = inner.leadership.watch_leader();
    let mut failing_since = None;
    let mut backoff = BACKOFF_MIN;
    let mut is_first_success = true;

    loop {
        // The store also writes in the background. openraft would notice such a failure only at the next log entry.
        if let Some(failure) = inner.store.failure()
            && !inner.shutdown.is_closing()
        {
            return inner.stop(failure.to_string());
        }

        let leader = *leaders.borrow_and_update();
        let result = tokio::select! {
            biased;
            result = probe(inner, leader) => result,
            _ = leaders.changed() => {
                backoff = BACKOFF_MIN;
                Err(NotReady::no_leader())
            }
        };

        // Publish the result. A ready node stays ready until its probes have failed for the grace period, unless its
        // last success has expired.
        let pause = match result {
            Ok(()) => {
                // A node that starts with a wrong clock must not be ready even briefly.
                if std::mem::take(&mut is_first_success) {
                    skew::measure(inner).await;
                }
                failing_since = None;
                backoff = BACKOFF_MIN;
                published.send_modify(|contact| *contact = Ok(()));
                INTERVAL
            }
            Err(why) => {
                // Counted from the end of the first failure, so one stall of this process is never enough.
                let since = *failing_since.get_or_insert_with(Instant::now);
                let was_ready = published.borrow().is_ok() && expired_reason(inner).is_none();
                if !was_ready || since.elapsed() >= grace_period(inner) {
                    published.send_modify(|contact| *contact = Err(why));
                }

                let pause = backoff;
                backoff = BACKOFF_MAX.min(backoff * 2);
                pause
            }
        };
        *lock(&inner.readiness.contact_probed_at) = Instant::now();

        tokio::select! {
            biased;
            _ = leaders.changed() => backoff = BACKOFF_MIN,
            () = inner.world.sleep_aligned(pause) => {}
        }
    }
}

/// Gets a read index and waits until this node has applied it. The error names the step that failed.
async fn probe(inner: &Inner, leader: Option<NodeId>) -> Result<(), NotReady> {
    let leader = leader.ok_or_else(NotReady::no_leader)?;
    let index = read_index(inner, leader).await.map_err(|detail| NotReady::no_quorum(&detail))?;

    let mut visible = inner.shared.visible_index.subscribe();
    let caught_up = async {
        let _ = visible.wait_for(|visible| *visible >= index).await;
        // Reads still succeed while hung disks keep writes from committing, so pending entries count too.
        let last = inner.metrics.borrow_watched().last_log_index.unwrap_or(0);
        let _ = visible.wait_for(|visible| *visible >= last).await;
    };
    timeout(grace_period(inner), caught_up).await.map_err(|_| {
        Cause::Lag.because(
            "the node is behind in applying its Region's log; if it does not catch up, check disk latency and the \
             bandwidth between nodes",
        )
    })
}

/// Returns a read index, or a description of the missing contact.
async fn read_index(inner: &Inner, leader: NodeId) -> Result<LogIndex, String> {
    let limit = grace_period(inner) / 2;
    if leader == inner.config.node {
        let use_lease = true;
        return match timeout(limit, inner.serve_read_index(use_lease)).await {
            Ok(Some(index)) => Ok(index),
            _ => Err("the node was elected leader, but too few followers respond".to_owned()),
        };
    }

    // A node whose peer port is blocked can still call out, but would never see the next write.
    let last_message_at = *lock(&inner.readiness.last_leader_message_at);
    if last_message_at.is_none_or(|at| at.elapsed() > inner.config.timing.election_timeout()) {
        return Err(format!("the node receives no heartbeats from its leader, node {leader}"));
    }

    match inner.request_read_index(leader, Query::LeaseIndex, limit).await {
        Ok(Some(index)) => Ok(index),
        Ok(None) => Err(format!("the Region's leader, node {leader}, has too few followers or has lost data")),
        Err(_) => Err(format!("the Region's leader, node {leader}, does not respond to read index requests")),
    }
}
