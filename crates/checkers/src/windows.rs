//! Continues a search beyond a window of concurrent calls that it could not decide.
//!
//! Any valid order of a history, cut at some time, gives a valid order of the rest from some state. A violation in the
//! rest, whatever state it starts in, is therefore a violation of the whole history.

use super::search::{SearchEntry, SearchResult, search_with_progress};
use super::spec::Spec;

/// The steps that one window may take, beyond those that the length of the history needs.
const WINDOW_STEPS_MAX: u64 = 50_000;

/// Returns a suffix of a history that has no valid order under `spec`, which must allow any initial state. `stuck_us`
/// is how far the search of the whole history came.
pub(super) fn invalid_suffix(
    spec: &Spec,
    entries: &[SearchEntry],
    mut stuck_us: u64,
    steps_left: &mut u64,
) -> Option<Vec<SearchEntry>> {
    let mut from_us = 0;
    while *steps_left > 0 {
        let mut resumptions = resumptions(entries, stuck_us)?.into_iter();
        from_us = resumptions.find(|at_us| *at_us > from_us)?;
        let suffix = suffix_from(entries, from_us);
        let budget = WINDOW_STEPS_MAX + 4 * suffix.len() as u64;
        let mut window_steps = budget;
        let (result, reached_us) = search_with_progress(spec, &suffix, &mut window_steps);
        *steps_left = steps_left.saturating_sub(budget - window_steps + entries.len() as u64);
        match result {
            SearchResult::OrderFound => return None,
            SearchResult::NoOrder => return Some(suffix),
            SearchResult::GaveUp => stuck_us = reached_us,
        }
    }
    None
}

/// Returns the times at which to resume a search that cannot place the operation which ended at `stuck_us`. That may be
/// due to a violation, so they are the start of the preceding write, the operation's own start, and only then its end.
fn resumptions(entries: &[SearchEntry], stuck_us: u64) -> Option<[u64; 3]> {
    let blocked = entries.iter().find(|entry| entry.end == Some(stuck_us))?;
    let writes = entries.iter().filter(|entry| !entry.effect.is_read_only());
    let earlier = writes.filter(|write| write.end.is_some_and(|end| end < blocked.start));
    let write_us = earlier.map(|write| write.start).max().unwrap_or(0);
    Some([write_us, blocked.start, stuck_us + 1])
}

/// Returns the operations that can take effect from a time on. Those that began earlier may already have done so.
fn suffix_from(entries: &[SearchEntry], from_us: u64) -> Vec<SearchEntry> {
    let is_relevant = |entry: &&SearchEntry| {
        entry.start >= from_us || !entry.effect.is_read_only() && entry.end.is_none_or(|end| end >= from_us)
    };
    let suffix = entries
        .iter()
        .filter(is_relevant)
        .map(|entry| SearchEntry { is_optional: entry.start < from_us, ..entry.clone() });
    suffix.collect()
}
