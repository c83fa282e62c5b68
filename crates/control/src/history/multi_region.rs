//! Reads a multi-Region key's history from all Regions, and merges it into one causally ordered page.
//!
//! A *lane* is one Region's sequence of entries for the key, and its `through` is the log index of the last entry to
//! show. A *cursor* is a position between entries: for each Region, it holds the first log index after that position. A
//! page has two cursors: `end` follows the newest entries, and `next` is where the next page continues.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use keyrum_consensus::HistoryFilter;
use keyrum_types::{LogIndex, Region};

use super::causal::{self, Lane};
use super::region::{RegionNodes, SearchRequest};
use super::{Coverage, Cursor, HistoryPage, HistoryQuery, IndexProgress, RegionEntry};
use crate::ControlError;
use crate::discovery::RunningCluster;

/// The maximum number of entries that are read from each Region, newest first. The merge holds all of them in memory.
const ENTRIES_MAX: usize = 10_000;
/// The maximum size of the entries that are read from each Region, in bytes.
const BYTES_MAX: usize = 16 << 20;

/// The entries of the key that have been read from one Region so far.
struct RegionHistory {
    lane: Lane,
    coverage: Coverage,
    /// The log indexes of the entries that match the query's filters other than the key. `None` if it has no such
    /// filters.
    selected: Option<BTreeSet<LogIndex>>,
    /// The Region's time from which relative times, such as "15m ago", count back.
    reference_ms: Option<u64>,
}

/// Returns one page of the merged history. Fails only if no Region can be read.
pub(super) async fn page(
    cluster: &RunningCluster,
    query: &HistoryQuery,
    progress: IndexProgress<'_>,
) -> Result<HistoryPage, ControlError> {
    let histories = read_all(cluster, query, progress).await;
    let mut lanes = BTreeMap::new();
    let mut selected = BTreeMap::new();
    let mut coverages = Vec::new();
    let mut reference_times = query.cursor.clone().unwrap_or_default().clocks;
    for (region, history) in cluster.order.iter().zip(histories) {
        match history {
            Ok(history) => {
                // Report which part of the history was searched, if the key may have entries in this Region or the
                // query names the Region.
                let may_have_entries = !history.lane.entries.is_empty() || !history.coverage.is_complete();
                if may_have_entries || query.region.as_ref() == Some(region) {
                    coverages.push(history.coverage);
                }
                reference_times.extend(history.reference_ms.map(|ms| (region.clone(), ms)));
                selected.insert(region, history.selected);
                lanes.insert(region.clone(), history.lane);
            }
            Err(error) => coverages.push(failed_coverage(cluster, region, &error)),
        }
    }
    if lanes.is_empty() {
        let errors: Vec<_> = coverages.into_iter().filter_map(|coverage| coverage.error).collect();
        return Err(ControlError::Unavailable(errors.join("; ")));
    }

    // Merge the lanes, and keep the entries that lie beyond the query's cursor and match its filters.
    let mut entries = causal::merge(&mut lanes);
    entries.retain(|entry| {
        let (from, through) = query.range(&entry.region, LogIndex::MAX);
        let index = entry.logged.index;
        (from..=through).contains(&index)
            && selected[&entry.region].as_ref().is_none_or(|selected| selected.contains(&index))
    });
    if !query.oldest_first {
        entries.reverse();
    }

    // Build the `end` cursor. When going forwards, a Region that lags or does not respond keeps its position.
    let mut end = match &query.cursor {
        Some(cursor) if query.oldest_first => cursor.clone(),
        _ => Cursor::default(),
    };
    end.clocks = reference_times;
    for (region, lane) in &lanes {
        let position = end.positions.entry(region.clone()).or_default();
        *position = (lane.through + 1).max(*position);
    }

    let next = (entries.len() > query.limit).then(|| {
        entries.truncate(query.limit);
        next_cursor(query, &entries, &end, &lanes)
    });
    Ok(HistoryPage { entries, next, end, regions: coverages, warning: None })
}

/// Reads the key's entries from every Region, and returns the results in the order of the cluster's Regions.
async fn read_all(
    cluster: &RunningCluster,
    query: &HistoryQuery,
    progress: IndexProgress<'_>,
) -> Vec<Result<RegionHistory, ControlError>> {
    let first_round = join_all(cluster.order.iter().map(|region| read(cluster, region, query, None, progress))).await;
    // The Regions are not read at the same instant, so the first round may contain an entry but miss its cause in
    // another Region. A second round finds all such causes.
    let second_round = cluster
        .order
        .iter()
        .zip(first_round)
        .map(|(region, earlier)| async move { read(cluster, region, query, Some(earlier?), progress).await });
    join_all(second_round).await
}

/// Returns the cursor of the page that follows the `returned` entries.
fn next_cursor(query: &HistoryQuery, returned: &[RegionEntry], end: &Cursor, lanes: &BTreeMap<Region, Lane>) -> Cursor {
    let start = if query.oldest_first { Cursor::default() } else { end.clone() };
    let mut next = query.cursor.clone().unwrap_or(start);
    // Move each Region's position past its last returned entry: to the following index when going forwards, and to the
    // entry's own index when going backwards.
    for entry in returned {
        let position = entry.logged.index + u64::from(query.oldest_first);
        next.positions.insert(entry.region.clone(), position);
    }
    for region in lanes.keys() {
        next.positions.entry(region.clone()).or_default();
    }
    next.clocks.clone_from(&end.clocks);
    next
}

/// Returns the coverage of a Region that could not be searched at all.
fn failed_coverage(cluster: &RunningCluster, region: &Region, error: &ControlError) -> Coverage {
    let nodes = cluster.nodes_of(region);
    Coverage {
        region: region.clone(),
        begins: 0,
        through: 0,
        gaps: Vec::new(),
        unreachable: nodes.iter().map(ToString::to_string).collect(),
        has_quorum: false,
        error: Some(error.to_string()),
    }
}

/// Reads a Region's entries for the key. With an `earlier` result, appends only the entries that were added since.
async fn read(
    cluster: &RunningCluster,
    region: &Region,
    query: &HistoryQuery,
    earlier: Option<RegionHistory>,
    progress: IndexProgress<'_>,
) -> Result<RegionHistory, ControlError> {
    let mut nodes = RegionNodes::find(cluster, region).await?;
    let reference_ms =
        earlier.as_ref().map_or(query.reference_ms(region, nodes.now_ms()), |earlier| earlier.reference_ms);
    let filter = query.filter(reference_ms);
    let through = nodes.last_index();
    let from = earlier.as_ref().map_or(0, |earlier| earlier.lane.through + 1);

    let mut request = SearchRequest {
        filter: HistoryFilter { key_id: query.key_id, ..HistoryFilter::default() },
        range: (from, through),
        newest_first: true,
        limit: ENTRIES_MAX,
        bytes_max: BYTES_MAX,
        with_messages: true,
    };
    let mut result = nodes.search(&request, progress).await?;
    result.entries.reverse();

    let mut history = earlier.unwrap_or_else(|| {
        let mut coverage = nodes.coverage();
        // If the search stopped at a limit, the older entries are not covered.
        coverage.begins = result.unsearched.map_or(coverage.begins, |(_, last)| last + 1);
        let undelivered = result.undelivered.unwrap_or_default();
        let lane = Lane { entries: Vec::new(), through, undelivered, is_complete: coverage.is_complete() };
        RegionHistory { lane, coverage, selected: None, reference_ms }
    });
    history.lane.entries.append(&mut result.entries);

    // The merge needs all of the key's entries, so a second search finds those that also match the other filters.
    if filter != request.filter {
        request.filter = filter;
        request.with_messages = false;
        let matching = nodes.search(&request, progress).await?.entries;
        history.selected.get_or_insert_default().extend(matching.iter().map(|entry| entry.index));
    }
    Ok(history)
}
