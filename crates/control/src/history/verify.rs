//! Implements `keyrum log verify`, which compares the histories of a Region's nodes with each other, replays them, and
//! compares the result with each node's state.
//!
//! A node's history has a *row* for each log entry that caused events, and may cover only some ranges of log indexes.
//! Ranges are inclusive, from `from` to `through`. A node's *checkpoint* holds digests of its state at one log index.
//!
//! The rows are downloaded from every node and replayed in the caller's process. Applying an inconsistent event can
//! panic, which must not stop a node.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use keyrum_consensus::{Checkpoint, ChunkRow, HistoryEntry};
use keyrum_peers::NodeName;
use keyrum_state::{KeyRef, Replay};
use keyrum_store::{IndexRange, Ranges};
use keyrum_types::{LogIndex, Region};
use serde::Serialize;

use super::region::{HistorySource, RegionNodes};
use crate::Failure;
use crate::admin_client::AdminError;
use crate::discovery::RunningCluster;

/// The result of verifying one Region's history.
#[derive(Debug, Serialize)]
pub struct Verification {
    /// The Region whose nodes were compared.
    pub region: Region,
    /// The nodes whose histories were read.
    pub nodes: Vec<String>,
    /// The number of history entries that were read.
    pub entries: u64,
    /// The first and the last log index that were replayed.
    pub replayed: Option<IndexRange>,
    /// Whether the replay rebuilt the whole state, and not only the keys that were created in its range.
    pub is_whole_state: bool,
    /// The number of keys that were compared with a node's state.
    pub keys_compared: usize,
    /// The differences that were found, earliest first.
    pub differences: Vec<Difference>,
    /// The histories that could not be read, and why.
    pub read_errors: Vec<String>,
    /// Messages for the user about the parts that could not be checked.
    pub not_covered: Vec<String>,
    /// The nodes for which `differences` already says that their history differs from the others'.
    #[serde(skip)]
    diverged: BTreeSet<NodeName>,
}

/// A difference between two histories, or between a history and a node's state.
#[derive(Debug, Serialize)]
pub struct Difference {
    /// The log index at which the difference was found.
    pub index: LogIndex,
    /// A description of the difference for the user.
    pub message: String,
}

/// Verifies a Region's history. `progress` receives the number of checked log entries and their total.
pub async fn verify(
    cluster: &RunningCluster,
    region: &Region,
    progress: &(dyn Fn(u64, u64) + Sync),
) -> Result<Verification, Failure> {
    super::check_region(cluster, region)?;
    let mut nodes = RegionNodes::find(cluster, region).await?;
    let mut report = Verification {
        region: region.clone(),
        nodes: nodes.sources.iter().map(|source| source.name.to_string()).collect(),
        entries: 0,
        replayed: None,
        is_whole_state: false,
        keys_compared: 0,
        differences: Vec::new(),
        read_errors: Vec::new(),
        not_covered: nodes.unreachable.iter().map(|name| format!("node {name}, which does not respond")).collect(),
        diverged: BTreeSet::new(),
    };
    report.nodes.sort();

    // Fetch each node's checkpoint, and limit the node's history to the entries up to it.
    let mut checkpoints = Vec::new();
    for source in &mut nodes.sources {
        let checkpoint = source.admin.log_checkpoint().await?;
        // Read the status after the checkpoint, so that the reported history reaches the checkpoint.
        let history = source.admin.status().await?.history;
        source.available = history.covered_ranges().within(0, checkpoint.index);
        checkpoints.push((source.name.clone(), checkpoint));
    }
    checkpoints.sort_by_key(|(_, checkpoint)| std::cmp::Reverse(checkpoint.index));
    let mut replayer = Replayer { checkpoints, current: None };

    // Read, compare and replay the history in batches, oldest first.
    let total = nodes.available().count();
    let mut next = 0;
    while let Some((from, _)) = nodes.available().within(next, LogIndex::MAX).first() {
        let Some((through, rows)) = read_batch(&mut nodes.sources, from, &mut report).await else {
            continue;
        };
        replayer.continue_at(from, &mut report);
        for row in rows {
            report.entries += 1;
            replayer.apply_row(row, &mut report);
        }
        replayer.advance_to(through, &mut report);
        next = through + 1;
        progress(nodes.available().within(0, through).count(), total);
    }

    // Record what could not be checked, starting with the checkpoints that the replay never reached.
    for (name, checkpoint) in &replayer.checkpoints {
        report.skip_state(name, checkpoint);
    }
    report.describe_coverage(&nodes, next);
    report.differences.sort_by_key(|difference| difference.index);
    Ok(report)
}

impl Verification {
    fn add_difference(&mut self, index: LogIndex, message: String) {
        self.differences.push(Difference { index, message });
    }

    /// Records that a node's state could not be compared with the replay.
    fn skip_state(&mut self, name: &NodeName, checkpoint: &Checkpoint) {
        let index = checkpoint.index;
        self.not_covered
            .push(format!("the state of node {name}, because the history cannot be replayed to its entry {index}"));
    }

    /// Records which entries before `end` could not be compared, because no node or only one node has them.
    fn describe_coverage(&mut self, nodes: &RegionNodes, end: LogIndex) {
        let available = nodes.available();
        let all = Ranges::of(1, end.saturating_sub(1));
        for (from, through) in all.without(&available).as_slice() {
            self.not_covered.push(format!("entries {from} to {through}, which no responding node has"));
        }

        // Collect the log indexes that at least two nodes have.
        let mut shared = Ranges::default();
        for (position, source) in nodes.sources.iter().enumerate() {
            for other in &nodes.sources[..position] {
                let only_in_source = source.available.without(&other.available);
                let common = source.available.without(&only_in_source);
                for range in common.as_slice() {
                    shared.insert(*range);
                }
            }
        }

        // Ignore the newest entries, which in a busy Region reach one node before the others.
        let compared_through =
            nodes.sources.iter().filter_map(|source| source.available.last()).map(|(_, through)| through).min();
        let unshared = available.without(&shared).within(1, compared_through.unwrap_or(0));
        if nodes.sources.len() > 1 {
            for (from, through) in unshared.as_slice() {
                self.not_covered
                    .push(format!("agreement between nodes on entries {from} to {through}, which only one node has"));
            }
        }
    }
}

/// Reads the next rows, starting at `from`, from every node that has them, and reports any differences between the
/// nodes.
///
/// Returns the last log index that was read, and the rows that most nodes agree on. Returns `None` if no node could
/// provide the rows. The nodes' available ranges have then been reduced, and the caller should try again.
async fn read_batch(
    sources: &mut [HistorySource],
    from: LogIndex,
    report: &mut Verification,
) -> Option<(LogIndex, Vec<ChunkRow>)> {
    // The batch ends where the set of nodes that have the rows changes.
    let boundaries = sources.iter().filter_map(|source| source.available.within(from, LogIndex::MAX).first());
    let mut through = boundaries.map(|(start, end)| if start > from { start - 1 } else { end }).min()?;

    let mut sources_with_rows: Vec<_> =
        sources.iter_mut().filter(|source| source.available.range_containing(from).is_some()).collect();
    let responses = join_all(sources_with_rows.iter().map(|source| source.admin.log_rows(from))).await;
    let mut batches = Vec::new();
    for (source, response) in sources_with_rows.iter_mut().zip(responses) {
        let name = source.name.clone();
        match response {
            // The node has trimmed its history, or found damage in it, since it reported its status.
            Ok(batch) if batch.begins > from => {
                source.available = source.available.without(&Ranges::of(from, batch.begins - 1));
            }
            Ok(batch) if batch.through >= from => {
                through = through.min(batch.through);
                batches.push((name, batch.rows));
            }
            Err(error @ AdminError::NoResponse { .. }) => {
                report.not_covered.push(format!("the history of node {name} from entry {from} on: {error}"));
                source.available = source.available.without(&Ranges::of(from, LogIndex::MAX));
            }
            failed => {
                let cause = failed.map_or_else(|error| error.to_string(), |_| "its history ends there".to_owned());
                report
                    .read_errors
                    .push(format!("the history of node {name} cannot be read from entry {from} on: {cause}"));
                source.available = source.available.without(&Ranges::of(from, LogIndex::MAX));
            }
        }
    }

    batches.iter_mut().for_each(|(_, rows)| rows.retain(|row| row.index <= through));
    Some((through, compare_batches(&batches, report)?))
}

/// Returns the rows that most nodes have, and reports only each node's first difference from them. Returns `None` if
/// there are no batches.
fn compare_batches(batches: &[(NodeName, Vec<ChunkRow>)], report: &mut Verification) -> Option<Vec<ChunkRow>> {
    let votes = |rows: &Vec<ChunkRow>| batches.iter().filter(|(_, other)| other == rows).count();
    let (reference_node, reference_rows) = batches.iter().min_by_key(|(_, rows)| std::cmp::Reverse(votes(rows)))?;
    for (name, rows) in batches {
        if let Some((index, description)) = first_difference(rows, reference_rows)
            && !report.diverged.contains(name)
        {
            report.diverged.insert(name.clone());
            let message = format!(
                "the history of node {name} differs from that of node {reference_node}, first at entry {index}: \
                 {description}"
            );
            report.add_difference(index, message);
        }
    }
    Some(reference_rows.clone())
}

/// Returns the first log index at which `rows` differ from `reference`, and a description of the difference.
fn first_difference(rows: &[ChunkRow], reference: &[ChunkRow]) -> Option<(LogIndex, String)> {
    let decode = |row: &ChunkRow| HistoryEntry::from_row(&row.clone().into()).ok();
    let command = |row: &ChunkRow| decode(row).map_or_else(|| "an unreadable entry".to_owned(), |entry| entry.command);
    (0..rows.len().max(reference.len())).find_map(|position| match (rows.get(position), reference.get(position)) {
        (Some(own_row), Some(other)) if own_row.index == other.index => {
            let is_same = own_row == other || decode(own_row).is_some_and(|own_row| Some(own_row) == decode(other));
            (!is_same).then(|| {
                (own_row.index, format!("it has {} with other content than {}", command(own_row), command(other)))
            })
        }
        (Some(own_row), other) if other.is_none_or(|other| own_row.index < other.index) => {
            Some((own_row.index, format!("it has an extra {}", command(own_row))))
        }
        (_, other) => other.map(|other| (other.index, format!("it lacks {}", command(other)))),
    })
}

/// Replays history rows, and compares the result with each node's state on reaching that node's checkpoint.
struct Replayer {
    /// The checkpoints that the replay has not reached yet, latest first.
    checkpoints: Vec<(NodeName, Checkpoint)>,
    current: Option<RangeReplay>,
}

/// The replay of one gapless range of the history.
struct RangeReplay {
    /// The replayed state, or `None` after an entry that cannot be replayed.
    replay: Option<Replay>,
    from: LogIndex,
    /// The first log index that has not been replayed yet.
    next: LogIndex,
    /// For each key that was created in this range, the log index of its last entry.
    last_entries: BTreeMap<KeyRef, LogIndex>,
}

impl Replayer {
    /// Starts a new replay, unless the current one ended just before `from`.
    fn continue_at(&mut self, from: LogIndex, report: &mut Verification) {
        if self.current.as_ref().is_some_and(|range| range.next == from) {
            return;
        }
        while let Some((name, checkpoint)) = self.checkpoints.pop_if(|(_, checkpoint)| checkpoint.index < from) {
            report.skip_state(&name, &checkpoint);
        }
        // A replay that starts in mid-history cannot derive the Region's feature level, which selects the state
        // machine's rules, so it takes the level of the latest checkpoint.
        let level = self.checkpoints.first().map_or(1, |(_, latest)| latest.level);
        let region = report.region.clone();
        // Entry 0 has no events, so a replay from entry 1 sees every event.
        report.is_whole_state = from <= 1;
        let replay = if report.is_whole_state { Replay::of_region(region) } else { Replay::of_new_keys(region, level) };
        self.current = Some(RangeReplay { replay: Some(replay), from, next: from, last_entries: BTreeMap::new() });
    }

    /// Applies the events of one row to the replayed state.
    fn apply_row(&mut self, row: ChunkRow, report: &mut Verification) {
        let index = row.index;
        if let Some(before) = index.checked_sub(1) {
            self.advance_to(before, report);
        }

        let Some(RangeReplay { replay: slot @ Some(_), last_entries, .. }) = &mut self.current else {
            return;
        };
        let replay = slot.as_mut().expect("the pattern above matches only `Some`");

        let apply = || -> Result<(), Failure> {
            for event in HistoryEntry::from_row(&row.into())?.events {
                replay.add(&event)?;
                for key in event.keys() {
                    if last_entries.contains_key(&key) || replay.state().key(key).is_some() {
                        last_entries.insert(key, index);
                    }
                }
            }
            Ok(())
        };
        if let Err(error) = apply() {
            report.add_difference(index, format!("entry {index} cannot be replayed: {error}"));
            *slot = None;
        }
    }

    /// Records that all rows up to `through` have been applied, and compares the replayed state with each checkpoint
    /// that is now reached.
    fn advance_to(&mut self, through: LogIndex, report: &mut Verification) {
        let Some(range) = &mut self.current else {
            return;
        };
        range.next = through + 1;
        let Some(replay) = &range.replay else { return };
        report.replayed = Some((range.from, through));

        while let Some((name, checkpoint)) = self.checkpoints.pop_if(|(_, checkpoint)| checkpoint.index <= through) {
            // `live` holds the digests of the node's state, and `replayed` those of the replayed state.
            let index = checkpoint.index;
            let live = checkpoint.fingerprints;
            let replayed = replay.state().replay_digests();
            let digest = |digests: &[(KeyRef, u64)], key: &KeyRef| {
                let position = digests.binary_search_by_key(key, |entry| entry.0).ok()?;
                Some(digests[position].1)
            };
            let differing =
                range.last_entries.keys().filter(|key| digest(&live.keys, key) != digest(&replayed.keys, key));
            // The node's keys that no replayed entry created.
            let mut unrecorded =
                live.keys.iter().filter(|(key, _)| !range.last_entries.contains_key(key)).map(|(key, _)| key);
            let state = format!("the state of node {name} at entry {index}");

            // Report only the most specific finding: a key that differs, a key that no entry created, or else a
            // different digest of the whole state. The last two checks need a replay from the first entry.
            if let Some((last, key)) = differing.map(|key| (range.last_entries[key], key.id)).min() {
                report.add_difference(
                    last,
                    format!("{state} differs from the replay in key {key}, whose last entry is {last}"),
                );
            } else if range.from > 1 {
                let older = unrecorded.count();
                let message = format!(
                    "keys that were created before entry {} ({older}), and all state other than keys",
                    range.from
                );
                // Report this only once, at the last checkpoint.
                if self.checkpoints.is_empty() {
                    report.not_covered.push(message);
                }
            } else if let Some(key) = unrecorded.next() {
                report.add_difference(index, format!("{state} has key {}, which no entry created", key.id));
            } else if live.contents != replayed.contents {
                let actual = live.contents;
                let expected = replayed.contents;
                report.add_difference(index, format!("{state} has digest {actual}, but the replay has {expected}"));
            }
            report.keys_compared = replayed.keys.len();
        }
    }
}
