//! `keyrum log show --follow`: keeps printing through node failures, restarts and resets.
//!
//! The command polls for entries after its *cursor*, the position after the last printed entry. Each page comes with a
//! *coverage* for each Region: the responding node has the history from the log index `begins` up to and including
//! `through`.

use std::time::Duration;

use keyrum_control::history::{Cursor, HistoryPage, HistoryQuery};
use keyrum_terminal::output;
use keyrum_types::{LogIndex, Region};
use tokio::time::sleep;

use super::Printer;
use crate::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The number of consecutive checks that must miss the anchor before the history counts as replaced.
const MISSES_UNTIL_REPLACED: u8 = 2;

/// The log index and timestamp of a history entry. A reset or a restore removes the newer entries, so a missing
/// anchor reveals one.
type Anchor = (LogIndex, u64);

/// Prints new entries until the output is closed. `last_page` is the last page that was already printed.
pub(super) async fn follow(mut printer: Printer, last_page: HistoryPage) -> Result<(), Failure> {
    let mut regions = last_page.regions.into_iter().filter(|coverage| coverage.error.is_none());
    let mut detector =
        ResetDetector { region: regions.next().map(|coverage| coverage.region), anchor: None, misses: 0 };
    let mut is_failing = false;

    while !printer.is_closed() {
        // The check fails while the detector's Region is down. Keep following the other Regions in that case.
        match detector.check(&printer).await.unwrap_or(Continuity::Continuous) {
            Continuity::Continuous => {}
            Continuity::Uncertain => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            Continuity::Replaced => {
                output::print_stderr("keyrum: the cluster was reset or restored; following its new history");
                printer.query.cursor = None;
                printer.query.since = None;
            }
        }

        let error = match printer.print_rest().await {
            Ok(page) => {
                let responding = page.regions.iter().find(|coverage| coverage.error.is_none());
                detector.region = detector.region.or(responding.map(|coverage| coverage.region.clone()));
                page.regions.into_iter().find_map(|coverage| coverage.error)
            }
            // An I/O error means that the output cannot be written, which a retry would not fix.
            Err(error) if error.is::<std::io::Error>() => return Err(error),
            Err(error) => Some(error.to_string()),
        };

        // Report only the start and the end of a failure, not every poll.
        match (&error, is_failing) {
            (Some(error), false) => output::print_stderr(&format!("keyrum: {error}. Retrying; press Ctrl-C to stop")),
            (None, true) => output::print_stderr("keyrum: the history is available again"),
            _ => {}
        }
        is_failing = error.is_some();
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Whether the history is still the one that was being followed.
enum Continuity {
    Continuous,
    /// The anchor entry is missing, but a new leader may only need a moment to apply it.
    Uncertain,
    Replaced,
}

/// Detects that a reset or a restore has replaced a Region's history. Log indexes may then start over, so the cursor
/// is invalid.
struct ResetDetector {
    region: Option<Region>,
    /// The Region's newest entry at the last check.
    anchor: Option<Anchor>,
    /// The number of consecutive checks that did not find the anchor although the Region had a quorum.
    misses: u8,
}

impl ResetDetector {
    /// Checks that the anchor entry still exists, and moves the anchor to the newest entry.
    async fn check(&mut self, printer: &Printer) -> Result<Continuity, Failure> {
        let Some(region) = self.region.clone() else {
            return Ok(Continuity::Continuous);
        };

        let anchor_in = |page: &HistoryPage| page.entries.first().map(|entry| (entry.logged.index, entry.logged.at_ms));
        let query = HistoryQuery { region: Some(region.clone()), limit: 1, ..HistoryQuery::default() };
        let newest = anchor_in(&printer.fetch_page(&query).await?);

        if self.anchor != newest
            && let Some((index, at_ms)) = self.anchor
        {
            // The query returns entries newest first, so this cursor fetches the entry at the anchor's index.
            let cursor = Some(Cursor::from_iter([(region, index + 1)]));
            let page = printer.fetch_page(&HistoryQuery { cursor, ..query }).await?;
            let coverage = &page.regions[0];
            // An anchor that was only trimmed from the start of the history does not indicate a reset.
            let is_trimmed = coverage.begins > index && coverage.through > index;
            if anchor_in(&page) != Some((index, at_ms)) && !is_trimmed {
                self.misses += u8::from(coverage.has_quorum);
                // A node without a quorum may just be behind the anchor, which proves nothing.
                if !coverage.has_quorum && coverage.through < index {
                    return Ok(Continuity::Continuous);
                }
                if self.misses < MISSES_UNTIL_REPLACED {
                    return Ok(Continuity::Uncertain);
                }
                self.anchor = newest;
                self.misses = 0;
                return Ok(Continuity::Replaced);
            }
        }

        self.anchor = newest.or(self.anchor);
        self.misses = 0;
        Ok(Continuity::Continuous)
    }
}
