//! Fills the gaps that snapshots and damage leave in this node's event history with the rows of its peers. The history
//! has a row for each applied log entry that caused events, and an installed snapshot skips entries.
//!
//! The task queries each member in turn, and retries while a member that may have the entries does not respond. Once
//! every member has reported that it lacks a range, the task gives up on that range until the next start. It fetches 64
//! KiB at a time and keeps the link idle for three quarters of the time. It uses the RPC with which audit trails fetch
//! missed entries.

use std::sync::Arc;
use std::time::Duration;

use keyrum_store::{IndexRange, LogRow, Ranges};
use keyrum_types::{CodeProbe, LogIndex};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::group::Inner;

/// The bounds of the exponential backoff before peers that did not respond are queried again.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(8);
/// The pause after each response, as a multiple of its duration. It leaves most of a slow link to replication.
const IDLE_FACTOR: u32 = 3;
/// Fetched rows are stored once they have this many bytes.
const PATCH_BYTES: usize = 256 << 10;
/// Nothing is fetched with less spare disk space than this.
const SPARE_BYTES_MIN: u64 = 16 << 20;

/// Fills gaps at startup, after each installed snapshot and after damage, until the node closes. Without a gap, it sleeps.
pub(crate) async fn fill_forever(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let fill = async {
        let mut installed = inner.shared.snapshots_installed.subscribe();
        let mut damaged = inner.shared.history_damage_reported.subscribe();
        // The ranges that no member has.
        let mut lost = Ranges::default();
        let mut pause = RETRY_MIN;
        while inner.store.failure().is_none() {
            if fill_gaps(&inner, &mut lost).await {
                pause = RETRY_MIN;
                // `inner` owns both senders, so neither call fails.
                tokio::select! {
                    biased;
                    _ = installed.changed() => {}
                    _ = damaged.changed() => {}
                }
            } else {
                sleep(pause).await;
                pause = RETRY_MAX.min(pause * 2);
            }
        }
    };

    tokio::select! {
        biased;
        () = async { drop(closing.wait_for(|closing| *closing).await) } => {}
        () = fill => {}
    }
}

/// Fetches as much of each gap as the peers have. Returns whether every gap is now filled or known to be lost.
async fn fill_gaps(inner: &Inner, lost: &mut Ranges) -> bool {
    // The ranges that a peer which did not respond may have.
    let mut postponed = Ranges::default();
    let mut preferred_peer = None;

    // Each round fetches and stores one patch: the rows at the start of the first remaining gap.
    while let Some((from, through)) = inner.store.history_missing().without(lost).without(&postponed).first() {
        let mut patch = Patch { range: None, rows: Vec::new() };
        let mut next = from;
        while next <= through && patch.bytes() < PATCH_BYTES {
            let fetched = inner.history_from_peers(next, through, preferred_peer).await;
            if let Some((node, response_time)) = fetched.source {
                preferred_peer = Some(node);
                sleep(response_time * IDLE_FACTOR).await;
            }

            // The first index of the gap that any peer has, or the index after the gap if none has any.
            let available_from = fetched.chunk.as_ref().map_or(through + 1, |chunk| chunk.begins);
            if available_from == next
                && let Some(chunk) = fetched.chunk
            {
                CodeProbe::HistoryGapFilled.hit();
                patch.range = Some((from, chunk.through));
                patch.rows.extend(chunk.rows.into_iter().map(LogRow::from));
                next = chunk.through + 1;
                continue;
            }

            // No peer supplied `next`. The range is lost if all peers responded, and is retried later otherwise.
            if fetched.is_final {
                report_lost(inner, next, available_from - 1);
                lost.insert((next, available_from - 1));
            } else {
                postponed.insert((next, available_from - 1));
            }
            break;
        }

        if !patch.store(inner).await {
            return false;
        }
    }
    postponed.count() == 0
}

/// Logs that no node has the history from the log index `from` to `through`, inclusive.
fn report_lost(inner: &Inner, from: LogIndex, through: LogIndex) {
    // A history that begins late is normal, because peers trim theirs.
    if from > inner.store.history_begins() {
        tracing::warn!(region = %inner.config.region, node = inner.config.node, from, through,
            "the event history has a gap that no node can fill; the keys themselves are not affected");
    }
}

/// The fetched rows that fill one range of log indexes. `range` is `None` until something is fetched.
struct Patch {
    range: Option<IndexRange>,
    rows: Vec<LogRow>,
}

impl Patch {
    fn bytes(&self) -> usize {
        self.rows.iter().map(|row| row.bytes.len()).sum()
    }

    /// Writes the rows to the history. Returns false if the disk lacks space or the write fails.
    async fn store(self, inner: &Inner) -> bool {
        let Some(range) = self.range else {
            return true;
        };

        let store = inner.store.clone();
        // The error needs no handling here, because a storage failure stops the node.
        let write = move || store.spare_bytes() >= SPARE_BYTES_MIN && store.fill_history(range, &self.rows).is_ok();
        inner.world.blocking.run(write).await
    }
}
