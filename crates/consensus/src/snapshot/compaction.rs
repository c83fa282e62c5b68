//! Decides when a node takes a snapshot, and purges the log entries that the snapshot covers.
//!
//! A snapshot is due after `snapshot_every` log entries (the `snapshot_entries` setting), or after a quarter as many
//! entries as there are keys if that is more. Larger snapshots are thus taken less often, which bounds the snapshot
//! cost per command. A log that grows large in bytes triggers a snapshot earlier. Callers can also request a snapshot,
//! and a damaged one is replaced at once.
//!
//! While a leader sends a snapshot to a follower, it postpones its next snapshot and its next purge by up to a million
//! log entries, 1 GiB or the free disk space, whichever comes first. The follower can then catch up from the log instead
//! of needing another snapshot. The purge must wait too, because a snapshot may already be under way.
//!
//! openraft postpones a whole purge while the leader still sends any of its entries to a follower. Two rules keep a slow
//! follower from holding the log forever:
//!
//! - The leader first purges what all followers have. It requests no further purge while the rest is postponed, so a
//!   follower that lags steadily gets past it.
//! - If the purge still waits after [`PURGE_GRACE`], and the entries that the follower lacks have outgrown both the log's
//!   limit and the snapshot, the leader fails its append. openraft then purges the log, and sends the snapshot. No quorum
//!   is waiting for those entries: they are committed. After a transfer, the follower may also lack what was written
//!   meanwhile. It would otherwise never catch up.

use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_store::LogPressure;
use keyrum_types::LogIndex;
use keyrum_types::planted::{self, Bug};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use crate::group::config::StopReason;
use crate::group::{Group, Inner};

/// For how many log entries a snapshot is postponed while a follower receives the previous one.
const POSTPONED_ENTRIES_MAX: u64 = 1_000_000;

/// How long the log is kept after a transfer, so that the follower's first append can fail and be repeated.
const CATCH_UP_GRACE: Duration = Duration::from_secs(3);

/// The same for a log of many bytes. By then openraft has begun that append, which postpones the purge.
const LARGE_LOG_GRACE: Duration = Duration::from_millis(100);

/// The most entries that are kept although a snapshot covers them, so that a slightly lagging node needs no snapshot.
const LOG_KEPT_BEHIND_SNAPSHOT: u64 = 1000;

/// openraft silently ignores a trigger until it has processed the end of the previous build, so the trigger is repeated
/// at this interval for as long as a snapshot is due.
const TRIGGER_INTERVAL: Duration = Duration::from_millis(20);

/// How long a follower gets to pass a purge. It covers a late response, and batches that still grow to fit a slow disk.
/// Such a follower catches up in a few appends, whereas a snapshot takes six round trips and a dozen syncs.
const PURGE_GRACE: Duration = Duration::from_secs(10);

/// How long a requested snapshot may take.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a requested purge of the log may take.
const PURGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a requested purge is triggered again.
const PURGE_PAUSE: Duration = Duration::from_millis(50);

/// The snapshot and purge triggers that the `monitor` task has sent to openraft.
#[derive(Default)]
pub(crate) struct Compaction {
    next_trigger: Option<Instant>,
    purged_for_snapshot: Option<LogIndex>,
    /// The last entry of the latest purge that was triggered.
    purge_through: Option<LogIndex>,
    /// When that purge was triggered, or when the followers that postpone it were last judged.
    grace_began: Option<Instant>,
    /// How much more of the log a follower may lack after a transfer, in bytes. Only a transfer raises it.
    transfer_backlog: u64,
    /// Whether a transfer is running or recent, or has postponed the next purge.
    follows_transfer: bool,
}

impl Compaction {
    /// Triggers a snapshot if one is due, and purges the log behind `latest`, the snapshot that openraft knows. Returns
    /// when to call this again even if nothing changes.
    pub(crate) async fn step(&mut self, inner: &Inner, latest: Option<LogIndex>) -> Option<Instant> {
        let is_due = inner.is_snapshot_due();
        if is_due && self.next_trigger <= Some(Instant::now()) {
            self.next_trigger = Some(Instant::now() + TRIGGER_INTERVAL);
            let _ = inner.raft.trigger().snapshot().await;
        }

        // A transfer counts until the compaction that it has postponed is done.
        let is_compacting = is_due || *inner.shared.snapshot_index.borrow() > self.purged_for_snapshot.unwrap_or(0);
        self.follows_transfer &= is_compacting;
        self.follows_transfer |= inner.directory.snapshot_transfers.has_run_within(CATCH_UP_GRACE);

        if let Some(through) = self.postponed_purge(inner) {
            self.limit_backlog(inner, through);
        } else if let Some(snapshot) = latest
            && latest != self.purged_for_snapshot
            && !inner.keeps_log_for_transfer(self.purged_for_snapshot.unwrap_or(0))
        {
            self.purge(inner, snapshot).await;
        }

        if is_due { self.next_trigger } else { None }
    }

    /// Triggers the purge of the log behind a new snapshot.
    async fn purge(&mut self, inner: &Inner, snapshot: LogIndex) {
        let previous = self.purged_for_snapshot.replace(snapshot);
        let written = inner.store.log_bytes_from(previous.map_or(0, |index| index + 1));
        let follows_transfer = std::mem::take(&mut self.follows_transfer);
        self.transfer_backlog = if follows_transfer { written } else { written.min(self.transfer_backlog) };

        // Keep the last entries that the snapshot covers, as far as they fit the disk budget.
        let first_kept_by_count =
            (snapshot + 1).saturating_sub(LOG_KEPT_BEHIND_SNAPSHOT.min(inner.config.snapshot_every));
        let first_kept = first_kept_by_count.max(inner.store.first_log_index_within_budget(snapshot));
        if let Some(through) = first_kept.checked_sub(1) {
            // openraft would postpone the whole purge for a follower that lacks only the last of these entries.
            if let Some(replicated) = inner.replicated_index().filter(|replicated| *replicated < through)
                && !planted::is(Bug::SlowFollowerPinsLog)
            {
                let _ = inner.raft.trigger().purge_log(replicated).await;
            }

            self.purge_through = Some(through);
            self.grace_began = Some(Instant::now());
            let _ = inner.raft.trigger().purge_log(through).await;
        }
    }

    /// Returns the last entry of the purge that this node has triggered, if it leads and has not begun that purge.
    fn postponed_purge(&self, inner: &Inner) -> Option<LogIndex> {
        let through = self.purge_through?;
        let metrics = inner.metrics.borrow_watched();
        let has_begun = metrics.purged.is_some_and(|purged| purged.index >= through);
        (metrics.state.is_leader() && !has_begun && !planted::is(Bug::SlowFollowerPinsLog)).then_some(through)
    }

    /// Fails one append of each follower that lacks too much, and postpones the purge of the entries through `through`.
    /// Does so after each grace period, or at once if a longer log could fill the disk.
    fn limit_backlog(&mut self, inner: &Inner, through: LogIndex) {
        let is_late = self.grace_began.is_some_and(|began| began.elapsed() >= PURGE_GRACE);
        if is_late {
            self.grace_began = Some(Instant::now());
        } else if inner.store.log_pressure(inner.store.log_range().purged.unwrap_or(0)) < LogPressure::Critical {
            return;
        }

        // openraft sends no further entries from within a triggered purge, so one failure suffices.
        let first_sent = inner.store.first_log_index_worth_sending(self.transfer_backlog).min(through + 1);
        let update = |index: &mut LogIndex| std::mem::replace(index, first_sent) != first_sent || is_late;
        inner.directory.first_sent_index.send_if_modified(update);
    }
}

impl Inner {
    /// Returns whether to take a snapshot now: one was requested, the latest is damaged, or the log has enough entries
    /// or bytes. In the last case, a snapshot transfer to a follower postpones the snapshot, unless it is urgent.
    fn is_snapshot_due(&self) -> bool {
        let snapshot = *self.shared.snapshot_index.borrow();
        if snapshot > 0 && planted::is(Bug::SnapshotsStop) {
            return false;
        }
        if self.snapshots.requested() > snapshot || self.shared.snapshot_damage.is_reported() {
            return true;
        }

        let has_grown = *self.shared.applied.borrow() > snapshot;
        let is_long = self.entries_beyond_interval(snapshot).is_some()
            || (has_grown && self.store.log_pressure(snapshot) >= LogPressure::High);
        is_long && !self.keeps_log_for_transfer(snapshot)
    }

    /// Returns whether a transfer needs the log after `snapshot`, and that log is still short enough to keep.
    fn keeps_log_for_transfer(&self, snapshot: LogIndex) -> bool {
        let grace = match self.store.log_pressure(snapshot) {
            LogPressure::Low => CATCH_UP_GRACE,
            LogPressure::High => LARGE_LOG_GRACE,
            LogPressure::Critical => return false,
        };
        self.directory.snapshot_transfers.has_run_within(grace)
            && self.entries_beyond_interval(snapshot).unwrap_or(0) < POSTPONED_ENTRIES_MAX
    }

    /// Returns the last entry that all followers have, apart from those that need a snapshot, if this node leads.
    fn replicated_index(&self) -> Option<LogIndex> {
        let metrics = self.metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.values().flatten();
        matched.filter(|matched| Some(**matched) >= metrics.purged).map(|matched| matched.index).min()
    }

    /// Returns by how many entries the log after `snapshot` exceeds the snapshot interval, or `None` if it is shorter.
    fn entries_beyond_interval(&self, snapshot: LogIndex) -> Option<u64> {
        // A restart has to apply these entries again.
        let entries = self.shared.applied.borrow().saturating_sub(snapshot);
        let keys = self.shared.key_count.load(Ordering::Relaxed);
        entries.checked_sub(self.config.snapshot_every.max(keys / 4))
    }
}

impl Group {
    /// Waits until this node has a snapshot of all entries that it has applied so far, and takes one if necessary.
    pub async fn snapshot(&self) -> Result<(), StopReason> {
        let inner = &self.inner;
        let target = inner.shared.live().index();
        inner.snapshots.request(target);

        let mut latest = inner.shared.snapshot_index.subscribe();
        let mut closing = inner.shutdown.watch_closing();
        let reason = tokio::select! {
            biased;
            _ = latest.wait_for(|latest| *latest >= target) => return Ok(()),
            reason = self.stopped() => reason.0,
            _ = closing.wait_for(|closing| *closing) => "the node is shutting down".to_owned(),
            () = tokio::time::sleep(SNAPSHOT_TIMEOUT) => "it timed out; check the node's disk".to_owned(),
        };
        Err(StopReason(format!("the snapshot was not created: {reason}")))
    }

    /// Takes a snapshot and purges the whole log that it covers, so that a restart reads only the current state and
    /// later entries, and no older entry or snapshot.
    ///
    /// Fails if a member is unreachable or has not applied all of that log, because the member would then need a
    /// snapshot.
    pub async fn snapshot_and_purge_log(&self) -> Result<(), StopReason> {
        let target = self.inner.shared.live().index();
        let lagging = self.members_behind(target).await;
        if !lagging.is_empty() {
            return Err(StopReason(format!(
                "the Raft log cannot be purged until these nodes respond and have caught up: {}",
                lagging.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            )));
        }

        self.snapshot().await?;
        let deadline = Instant::now() + PURGE_TIMEOUT;
        while self.inner.store.log_range().purged < Some(target) {
            // The trigger is repeated, because a leader postpones the purge while it sends those entries to a follower.
            let triggered = self.inner.raft.trigger().purge_log(target).await;
            triggered.map_err(|error| StopReason(error.to_string()))?;
            if Instant::now() > deadline || self.inner.shutdown.stop_reason().is_some() {
                return Err(StopReason("the Raft log was not purged".to_owned()));
            }
            tokio::time::sleep(PURGE_PAUSE).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
