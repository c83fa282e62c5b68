//! Snapshots on demand, and the log behind them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::config::StopReason;
use crate::group::Group;

/// How long the log behind a snapshot may take to go, and how long to wait before it is asked again.
const PURGE_TIMEOUT: Duration = Duration::from_secs(30);
const PURGE_PAUSE: Duration = Duration::from_millis(50);

impl Group {
    /// Takes a snapshot now and drops the log behind it.
    pub async fn snapshot(&self) -> Result<(), StopReason> {
        let target = self.inner.shared.live().index();
        let trigger = async || {
            let asked = self.inner.raft.trigger().snapshot().await;
            asked.map_err(|error| StopReason(error.to_string()))
        };
        trigger().await?;
        let mut applied = self.inner.shared.applied.subscribe();
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let latest = self.inner.shared.snapshot_index.load(Ordering::Acquire);
            if latest >= target {
                return Ok(());
            }
            if Instant::now() > deadline || self.inner.stop_reason().is_some() {
                return Err(StopReason("the snapshot was not created".to_owned()));
            }
            // openraft ignores a trigger while it builds a snapshot, which may be of an earlier state.
            trigger().await?;
            let _ = tokio::time::timeout(Duration::from_millis(20), applied.changed()).await;
        }
    }

    /// Forgets the log and every snapshot of before now: what this node would read again when it
    /// starts is the state as it is now, and what came after. Refused while a member lacks a part of
    /// that log, which would then need a snapshot.
    pub async fn forget_past(&self) -> Result<(), StopReason> {
        let target = self.inner.shared.live().index();
        let ends = |error: String| StopReason(error);
        let without = self.without(target).await;
        if !without.is_empty() {
            return Err(ends(format!(
                "the Raft log cannot be purged until these nodes respond and have caught up: {}",
                without
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
                    .join(", ")
            )));
        }
        self.snapshot().await?;
        let deadline = Instant::now() + PURGE_TIMEOUT;
        while self.inner.store.log_range().purged < Some(target) {
            // Asked again: a leader puts it off while it sends that part of the log to a follower.
            let asked = self.inner.raft.trigger().purge_log(target).await;
            asked.map_err(|error| ends(error.to_string()))?;
            if Instant::now() > deadline || self.inner.stop_reason().is_some() {
                return Err(ends("the Raft log was not purged".to_owned()));
            }
            tokio::time::sleep(PURGE_PAUSE).await;
        }
        Ok(())
    }
}
