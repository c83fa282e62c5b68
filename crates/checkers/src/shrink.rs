//! Shrinks a history to a minimal counterexample. The history has no *valid order*: no sequential order of its
//! operations explains their results.
//!
//! First, the history is truncated at the earliest time at which it has no valid order. Writes that had not ended by
//! then become *pending*, so they may take effect later or never. The call that ended at that time is the *offender*,
//! and the history before it has a valid order. Then other calls are removed, reads before writes and old writes before
//! new ones. The result has three properties:
//!
//! - It has no valid order, whether or not the removed writes took effect. A correct read is therefore never blamed
//!   because the write that explains it was removed.
//! - It has a valid order without the offender, so it shows a contradiction and not just an incomplete history.
//! - It includes the latest write that can have produced the state that the offender observed.

use std::collections::BTreeSet;

use super::search::{SearchEntry, SearchResult, search};
use super::spec::{EMPTY, Effect, ObjectState, Precondition, Spec};

/// The maximum total number of search steps for shrinking one counterexample.
const STEPS_MAX: u64 = 5_000_000;

/// A subset of a history that has no valid order.
pub(super) struct Counterexample {
    /// The operations, ordered by the start of their calls.
    pub(super) entries: Vec<SearchEntry>,
    /// The first call whose result no order explains.
    pub(super) offender: Option<usize>,
}

/// Returns a minimal counterexample for a history that has no valid order.
pub(super) fn minimal_counterexample(spec: &Spec, history: &[SearchEntry]) -> Counterexample {
    let mut steps_left = STEPS_MAX;
    let (truncated, violation_us) = truncate_at_first_violation(spec, history, &mut steps_left);

    let ends_at_violation = |entry: &&SearchEntry| entry.end.is_some() && entry.end == violation_us;
    let mut offenders: BTreeSet<usize> = truncated.iter().filter(ends_at_violation).map(|e| e.call).collect();
    let mut has_order_without = |call: &usize| {
        let others = truncated.iter().filter(|entry| entry.call != *call);
        search(spec, &others.cloned().collect::<Vec<_>>(), &mut steps_left) == SearchResult::OrderFound
    };
    // If several calls end at that time, the offender is one without which the others have a valid order.
    let sole_offender = offenders.iter().copied().find(&mut has_order_without);
    let has_sole_offender = sole_offender.is_some();
    offenders.retain(|call| sole_offender.is_none_or(|sole_offender| *call == sole_offender));

    let mut shrinker = Shrinker {
        spec,
        source_write: find_source_write(spec, &truncated, &offenders),
        truncated: &truncated,
        offenders,
        has_sole_offender,
        steps_left,
    };
    let mut subset = truncated.clone();
    // Remove reads, then writes, and then the reads that the removal of writes has made unnecessary.
    for remove_reads in [true, false, true] {
        shrinker.remove_unneeded(&mut subset, remove_reads);
    }

    if shrinker.source_write.is_none() {
        // The offender observed a state that no write had yet begun to produce. Include the later write that produces
        // it, if there is one.
        let later = history.iter().filter(|entry| violation_us.is_none_or(|violation_us| entry.start > violation_us));
        let with_later: Vec<SearchEntry> = truncated.iter().chain(later).cloned().collect();
        let later_source = find_source_write(spec, &with_later, &shrinker.offenders);
        subset.extend(with_later.into_iter().filter(|entry| Some(entry.call) == later_source));
    }

    let mut verification_steps = STEPS_MAX;
    assert_ne!(
        search(spec, &subset, &mut verification_steps),
        SearchResult::OrderFound,
        "the shrunk counterexample has a valid order"
    );
    subset.sort_by_key(|entry| entry.call);
    Counterexample { entries: subset, offender: shrinker.offenders.last().copied() }
}

/// Removes operations from a truncated history for as long as the rest remains a counterexample.
struct Shrinker<'s> {
    spec: &'s Spec,
    /// The operations that had started by the time of the first violation.
    truncated: &'s [SearchEntry],
    /// The call that ended at that time, or several calls if they are wrong only in combination.
    offenders: BTreeSet<usize>,
    /// The write that produced the state that the offender observed.
    source_write: Option<usize>,
    /// Whether there is one offender without which the truncated history has a valid order.
    has_sole_offender: bool,
    steps_left: u64,
}

impl Shrinker<'_> {
    /// Removes as many reads (or writes, if `remove_reads` is false) as possible, in chunks of decreasing size.
    fn remove_unneeded(&mut self, subset: &mut Vec<SearchEntry>, remove_reads: bool) {
        let mut chunk_size = subset.len();
        while chunk_size > 0 {
            let mut chunk_start = 0;
            while chunk_start < subset.len() && self.steps_left > 0 {
                // Preparing a search takes time too.
                self.steps_left = self.steps_left.saturating_sub(self.truncated.len() as u64);

                let chunk = chunk_start..(chunk_start + chunk_size).min(subset.len());
                let is_removed = |nth: usize, entry: &SearchEntry| {
                    chunk.contains(&nth)
                        && entry.effect.is_read_only() == remove_reads
                        && !self.offenders.contains(&entry.call)
                        && self.source_write != Some(entry.call)
                };
                let fewer: Vec<SearchEntry> = subset
                    .iter()
                    .enumerate()
                    .filter(|&(nth, entry)| !is_removed(nth, entry))
                    .map(|(_, entry)| entry.clone())
                    .collect();

                let smaller = fewer.len() < subset.len();
                if smaller && self.is_counterexample(&fewer) && self.is_valid_without_offender(&fewer) {
                    *subset = fewer;
                } else {
                    chunk_start += chunk_size;
                }
            }
            chunk_size /= 2;
        }
    }

    /// Returns whether a subset has no valid order, whether or not the omitted writes took effect.
    fn is_counterexample(&mut self, subset: &[SearchEntry]) -> bool {
        let included: BTreeSet<usize> = subset.iter().map(|entry| entry.call).collect();
        let others = self.truncated.iter();
        let others = others.filter(|e| !e.effect.is_read_only() && !included.contains(&e.call));
        let optional = others.map(|entry| SearchEntry { is_optional: true, ..entry.clone() });
        let mut all: Vec<SearchEntry> = subset.iter().cloned().chain(optional).collect();
        // An omitted write cannot be a prerequisite of the counterexample.
        for entry in &mut all {
            entry.after.retain(|call| included.contains(call));
        }
        search(self.spec, &all, &mut self.steps_left) == SearchResult::NoOrder
    }

    /// Returns whether a subset has a valid order without the sole offender, or true if there is no sole offender.
    fn is_valid_without_offender(&mut self, subset: &[SearchEntry]) -> bool {
        let without_offender = subset.iter().filter(|entry| !self.offenders.contains(&entry.call));
        let without_offender: Vec<SearchEntry> = without_offender.cloned().collect();
        !self.has_sole_offender
            || search(self.spec, &without_offender, &mut self.steps_left) == SearchResult::OrderFound
    }
}

/// Returns the history truncated at the earliest time at which it has no valid order, and that time. Returns the whole
/// history and no time if no operation has ended.
pub(super) fn truncate_at_first_violation(
    spec: &Spec,
    history: &[SearchEntry],
    steps_left: &mut u64,
) -> (Vec<SearchEntry>, Option<u64>) {
    let mut ends: Vec<u64> = history.iter().filter_map(|entry| entry.end).collect();
    ends.sort_unstable();
    ends.dedup();
    // Find the first end time without a valid order by binary search.
    let (mut low, mut high) = (0, ends.len().saturating_sub(1));
    while low < high {
        let middle = low.midpoint(high);
        match search(spec, &truncate_at(history, ends[middle]), steps_left) {
            SearchResult::NoOrder => high = middle,
            SearchResult::OrderFound | SearchResult::GaveUp => low = middle + 1,
        }
    }
    match ends.get(high) {
        Some(end) => (truncate_at(history, *end), Some(*end)),
        None => (history.to_vec(), None),
    }
}

/// Returns a history as it was known at a time. Writes that had not ended become pending, and reads that had not ended
/// are dropped.
pub(super) fn truncate_at(history: &[SearchEntry], moment: u64) -> Vec<SearchEntry> {
    let begun = history.iter().filter(|entry| {
        let called = entry.session.map_or(entry.start, |(_, called)| called);
        called <= moment
    });
    let truncated = begun.map(|entry| SearchEntry { end: entry.end.filter(|end| *end <= moment), ..entry.clone() });
    truncated.filter(|entry| entry.end.is_some() || !entry.effect.is_read_only()).collect()
}

/// Returns the latest write that can have produced the state that the offenders observed, and prefers an acknowledged
/// write.
fn find_source_write(spec: &Spec, truncated: &[SearchEntry], offenders: &BTreeSet<usize>) -> Option<usize> {
    let writes = || truncated.iter().filter(|entry| !entry.effect.is_read_only());
    let states = reachable_states(spec, writes().map(|entry| &entry.effect));
    let was_observed = |state: ObjectState| {
        let mut offenders = truncated.iter().filter(|entry| offenders.contains(&entry.call));
        offenders.any(|entry| match &entry.effect {
            // An unconditional write observes nothing, so it has no source.
            Effect::Access(Precondition::Any, _) => false,
            effect => spec.step(state, effect).is_some(),
        })
    };
    let produces_observed = |write: &&SearchEntry| {
        let mut produced = states.iter().filter_map(|state| spec.step(*state, &write.effect));
        !offenders.contains(&write.call) && produced.any(|state| individual_states(spec, state).any(&was_observed))
    };
    let latest = writes().filter(produces_observed).max_by_key(|write| (write.end.is_some(), write.end, write.start));
    latest.map(|write| write.call)
}

/// Iterates over the individual states in a state machine's set of states. A register's state is returned unchanged.
fn individual_states(spec: &Spec, state_set: ObjectState) -> impl Iterator<Item = ObjectState> + use<> {
    let is_machine = matches!(spec, Spec::Machine { .. });
    let machine_states =
        (0..ObjectState::BITS).map(|bit| 1 << bit).filter(move |state| is_machine && state_set & state != 0);
    let register_state = (!is_machine).then_some(state_set);
    machine_states.chain(register_state)
}

/// Returns the states that these writes can produce, in any order and with any repetitions.
fn reachable_states<'e>(spec: &Spec, writes: impl Iterator<Item = &'e Effect>) -> BTreeSet<ObjectState> {
    let writes: BTreeSet<&Effect> = writes.collect();
    let mut conditional = Vec::new();
    let mut frontier: Vec<ObjectState> = individual_states(spec, spec.initial()).collect();
    for write in writes {
        match write {
            Effect::Access(Precondition::Any, Some(value)) => frontier.push(*value),
            other => conditional.push(other),
        }
    }
    // A register can also be empty without any write.
    if matches!(spec, Spec::Register { .. }) {
        frontier.push(EMPTY);
    }
    let mut states = BTreeSet::new();
    while let Some(state) = frontier.pop() {
        if states.insert(state) {
            let reached = conditional.iter().filter_map(|effect| spec.step(state, effect));
            frontier.extend(reached.flat_map(|state_set| individual_states(spec, state_set)));
        }
    }
    states
}
