//! Searches for a sequential order of one object's operations that explains all observed results. The search uses the
//! Wing and Gong algorithm with Lowe's memoization, and these optimizations:
//!
//! - Completed operations that certainly ran one after another form a *lane*. The progress of the search is then one
//!   counter per lane, however long the history is.
//! - A *pending* write has an unknown outcome, and may never take effect. Pending writes with equal effects are grouped
//!   and used in the order in which they started, because the earlier one is always at least as good. A pending write
//!   is added to the order only when the next operation needs it.
//! - A read that matches the current state is added to the order immediately, because that never rules out an order of
//!   the other operations.
//! - Of several concurrent operations with equal effects, the one that ends first goes first.
//! - A register keeps a value that nothing can write again until all reads of that value are in the order. A write
//!   whose reads can all follow it at once is added immediately. With unique values, these two rules decide any number
//!   of concurrent clients without backtracking (Gibbons and Korach, *Testing shared memories*, section 4.1).
//!
//! The search is limited by steps instead of time, so its verdict is the same on every machine.
//!
//! The lab does not use porcupine-rs 0.3.0 (MIT), for four reasons:
//!
//! - It starts a thread per object and stops on a wall-clock timeout, so one history can get different verdicts.
//! - It adds 84 packages to every build, including criterion, rand, regex and crossbeam.
//! - Each write with an unknown outcome must be moved to the end of the history, where it doubles the search space.
//! - Its models track only one possible state at a time, so they cannot represent changes that happen without a call.
//!
//! Trade-off: the report cannot use Porcupine's visualization, and draws its own diagrams. We would switch to a
//! third-party checker that limits its search by steps, supports operations without a response, and has few
//! dependencies.

use std::collections::{BTreeMap, HashSet};

use super::spec::{EMPTY, Effect, ObjectState, Precondition, Spec, UNOBSERVED};

/// An operation on one object, with the constraints on its position in the order.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SearchEntry {
    /// The number of the operation's call.
    pub(super) call: usize,
    /// The earliest time at which the operation can have taken effect.
    pub(super) start: u64,
    /// The latest time at which the operation can have taken effect. `None` means that it is pending: it may take
    /// effect at any later time, or never.
    pub(super) end: Option<u64>,
    /// What the operation observed and changed.
    pub(super) effect: Effect,
    /// The number of the operation's client session, and the time at which the operation was called. The operations of
    /// one session take effect in the order in which they were called, regardless of `start`.
    pub(super) session: Option<(usize, u64)>,
    /// The numbers of the calls that must take effect before this operation.
    pub(super) after: Vec<usize>,
    /// Whether the search may skip the operation although it has an end time.
    pub(super) is_optional: bool,
}

/// The result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SearchResult {
    /// A valid order exists.
    OrderFound,
    /// No valid order exists.
    NoOrder,
    /// The search reached its step limit without a decision.
    GaveUp,
}

/// The maximum number of steps of one search.
pub(super) const STEPS_MAX: u64 = 1_000_000;

/// Searches for an order in which `spec` allows every operation, and subtracts the steps that it takes from
/// `steps_left`.
pub(super) fn search(spec: &Spec, entries: &[SearchEntry], steps_left: &mut u64) -> SearchResult {
    search_with_progress(spec, entries, steps_left).0
}

/// Like [`search`], and also returns the latest time up to which it found an order of the completed operations.
pub(super) fn search_with_progress(spec: &Spec, entries: &[SearchEntry], steps_left: &mut u64) -> (SearchResult, u64) {
    Search::new(spec, entries).run(steps_left)
}

/// A lane, and the number of its operations up to and including one of them.
type LanePosition = (usize, u32);

/// Where the lanes write one value of a register, and where they read it. Each has the last such position per lane.
#[derive(Default)]
struct ValueUses {
    writes: BTreeMap<usize, u32>,
    reads: BTreeMap<usize, u32>,
}

/// The immutable input of a search. Lane numbers refer first to `lanes`, and then continue into `pending_groups`.
struct Search<'e> {
    spec: &'e Spec,
    entries: &'e [SearchEntry],
    /// The indexes of the completed entries in each lane, in order.
    lanes: Vec<Vec<usize>>,
    /// The indexes of the pending writes, grouped by effect and ordered by start time.
    pending_groups: Vec<Vec<usize>>,
    /// Whether the effect of any pending write depends on the object's state.
    has_conditional_pending: bool,
    /// For each entry, the lanes that must have advanced before it, each with the required number of operations.
    prerequisites: Vec<Vec<LanePosition>>,
    has_prerequisites: bool,
    /// The uses of each value. Empty unless the object is a register that only writes of known values change.
    values: BTreeMap<ObjectState, ValueUses>,
    /// Whether the object is a register whose writes are unconditional, and whose reads each require one value.
    is_plain_register: bool,
}

/// A prefix of a candidate order, reduced to what the rest of the search depends on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct SearchPosition {
    /// The number of operations that are in the order, for each lane and then for each group of pending writes.
    progress: Box<[u32]>,
    state: ObjectState,
}

impl<'e> Search<'e> {
    fn new(spec: &'e Spec, entries: &'e [SearchEntry]) -> Self {
        let lanes = partition_into_lanes(entries);

        // Map each completed call to its lane and its position there, counted from 1.
        let mut lane_positions = BTreeMap::new();
        for (lane, members) in lanes.iter().enumerate() {
            for (nth, entry) in (1..).zip(members) {
                lane_positions.insert(entries[*entry].call, (lane, nth));
            }
        }
        let prerequisites_of =
            |entry: &SearchEntry| entry.after.iter().filter_map(|call| lane_positions.get(call)).copied().collect();

        let mut pending_groups: BTreeMap<&Effect, Vec<usize>> = BTreeMap::new();
        for (index, entry) in entries.iter().enumerate() {
            if entry.end.is_none() && !entry.effect.is_read_only() {
                pending_groups.entry(&entry.effect).or_default().push(index);
            }
        }
        for indexes in pending_groups.values_mut() {
            indexes.sort_by_key(|index| entries[*index].start);
        }

        let is_unconditional = |effect: &Effect| matches!(effect, Effect::Access(Precondition::Any, _));
        let is_plain = |entry: &SearchEntry| {
            is_unconditional(&entry.effect) || matches!(entry.effect, Effect::Access(Precondition::Is(_), None))
        };
        let mut search = Self {
            spec,
            entries,
            has_prerequisites: entries.iter().any(|entry| !entry.after.is_empty()),
            values: BTreeMap::new(),
            is_plain_register: entries.iter().all(is_plain)
                && matches!(spec, Spec::Register { vanishing, .. } if vanishing.is_empty()),
            has_conditional_pending: !pending_groups.keys().all(|effect| is_unconditional(effect)),
            prerequisites: entries.iter().map(prerequisites_of).collect(),
            lanes,
            pending_groups: pending_groups.into_values().collect(),
        };
        search.values = search.value_uses().unwrap_or_default();
        search
    }

    /// Returns `None` if the object can take a value that no write names.
    fn value_uses(&self) -> Option<BTreeMap<ObjectState, ValueUses>> {
        let mut values: BTreeMap<ObjectState, ValueUses> = BTreeMap::new();
        for (lane, members) in self.lanes.iter().chain(&self.pending_groups).enumerate() {
            for (nth, entry) in (1..).zip(members.iter().map(|index| &self.entries[*index])) {
                let (required, written) = match entry.effect {
                    Effect::Access(_, Some(UNOBSERVED)) | Effect::Transition(_) | Effect::Increment => return None,
                    Effect::Access(required, written) => (required, written),
                };
                if let Some(value) = written {
                    values.entry(value).or_default().writes.insert(lane, nth);
                }
                if let (Precondition::Is(value), None) = (required, written)
                    && entry.end.is_some()
                    && !entry.is_optional
                {
                    values.entry(value).or_default().reads.insert(lane, nth);
                }
            }
        }
        Some(values)
    }

    /// Searches depth-first, and never expands a position twice.
    fn run(&self, steps_left: &mut u64) -> (SearchResult, u64) {
        let mut visited = HashSet::new();
        let mut first = SearchPosition {
            progress: vec![0; self.lanes.len() + self.pending_groups.len()].into(),
            state: self.spec.initial(),
        };
        // The time and memory of a step grow with the number of lanes.
        let step_cost = 1 + first.progress.len() as u64 / 32;
        self.consume_reads(&mut first, steps_left);

        let mut stack = vec![first];
        let mut reached_us = 0;
        while let Some(position) = stack.pop() {
            let horizon = self.horizon(&position);
            reached_us = reached_us.max(horizon);
            if self.is_done(&position) {
                return (SearchResult::OrderFound, reached_us);
            }
            for mut next in self.successors(&position, horizon) {
                if *steps_left == 0 {
                    return (SearchResult::GaveUp, reached_us);
                }
                *steps_left = steps_left.saturating_sub(step_cost);
                self.consume_reads(&mut next, steps_left);
                if visited.insert(next.clone()) {
                    stack.push(next);
                }
            }
        }
        (SearchResult::NoOrder, reached_us)
    }

    /// Returns whether all completed operations are in the order. Pending writes may remain unused.
    fn is_done(&self, position: &SearchPosition) -> bool {
        let mut lanes = self.lanes.iter().zip(&position.progress);
        lanes.all(|(lane, progress)| lane.len() == *progress as usize)
    }

    /// Returns the index of the next entry of a lane or of a group of pending writes.
    fn head(&self, position: &SearchPosition, lane: usize) -> Option<usize> {
        let entry_indexes = match lane.checked_sub(self.lanes.len()) {
            None => &self.lanes[lane],
            Some(group) => &self.pending_groups[group],
        };
        entry_indexes.get(position.progress[lane] as usize).copied()
    }

    /// Returns the earliest end time of the operations that remain. An operation that starts after this time cannot be
    /// next.
    fn horizon(&self, position: &SearchPosition) -> u64 {
        let heads = (0..self.lanes.len()).filter_map(|lane| self.head(position, lane));
        heads.filter_map(|index| self.entries[index].end).min().unwrap_or(u64::MAX)
    }

    /// Returns whether the entry with this index starts no later than `horizon`, and all of its prerequisites are in
    /// the order.
    fn may_be_next(&self, position: &SearchPosition, index: usize, horizon: u64) -> bool {
        let mut prerequisites = self.prerequisites[index].iter();
        self.entries[index].start <= horizon
            && prerequisites.all(|(lane, required)| position.progress[*lane] >= *required)
    }

    /// Adds to the order every read that can be next and matches the current state.
    fn consume_reads(&self, position: &mut SearchPosition, steps_left: &mut u64) {
        loop {
            let horizon = self.horizon(position);
            let previous_progress = position.progress.clone();
            for lane in 0..self.lanes.len() {
                while let Some(index) = self.head(position, lane) {
                    let effect = &self.entries[index].effect;
                    let fits = effect.is_read_only()
                        && self.may_be_next(position, index, horizon)
                        && self.spec.step(position.state, effect) == Some(position.state);
                    if !fits {
                        break;
                    }
                    *steps_left = steps_left.saturating_sub(1);
                    position.progress[lane] += 1;
                }
            }
            if previous_progress == position.progress {
                return;
            }
        }
    }

    /// Returns the positions that can follow this one. The most promising is last, so that the stack yields it first.
    fn successors(&self, position: &SearchPosition, horizon: u64) -> Vec<SearchPosition> {
        if let Some(next) = self.after_harmless_write(position, horizon) {
            return vec![next];
        }

        let heads = self.candidates(position, horizon);
        let must_keep_value = self.must_keep_value(position);
        let mut next = Vec::new();
        if !must_keep_value {
            let path = &mut vec![position.state];
            self.successors_after_pending(position, horizon, &heads, path, &mut next);
        }
        for (lane, entry) in heads {
            let state = self.spec.step(position.state, &entry.effect);
            // An optional operation can also be skipped, which can wait until it holds up another one.
            let may_block = entry.end == Some(horizon) || !self.is_ordered_by_time(entry);
            if entry.is_optional && may_block && state != Some(position.state) {
                next.push(position.advance(lane, position.state));
            }
            if let Some(state) = state.filter(|state| !must_keep_value || *state == position.state) {
                next.push(position.advance(lane, state));
            }
        }
        next
    }

    /// Returns whether only its start and end constrain an operation's place in the order.
    fn is_ordered_by_time(&self, entry: &SearchEntry) -> bool {
        entry.session.is_none() && !self.has_prerequisites
    }

    /// Returns the completed operations that are worth trying next, with their lanes. The one that ends first is last.
    fn candidates(&self, position: &SearchPosition, horizon: u64) -> Vec<(usize, &SearchEntry)> {
        let heads = (0..self.lanes.len()).filter_map(|lane| {
            let index = self.head(position, lane)?;
            let is_eligible = self.may_be_next(position, index, horizon);
            is_eligible.then_some((lane, &self.entries[index]))
        });
        let mut heads: Vec<(usize, &SearchEntry)> = heads.collect();
        heads.sort_by_key(|(_, entry)| entry.end);
        let mut effects = HashSet::new();
        heads
            .retain(|(_, entry)| !self.is_ordered_by_time(entry) || effects.insert((&entry.effect, entry.is_optional)));
        heads.reverse();
        heads
    }

    /// Returns whether a read that is not in the order yet requires the register's value, and no write can restore it.
    fn must_keep_value(&self, position: &SearchPosition) -> bool {
        let may_vanish = matches!(self.spec, Spec::Register { vanishing, .. } if !vanishing.is_empty());
        let uses = self.values.get(&position.state);
        uses.is_some_and(|uses| position.lacks(&uses.reads) && !position.lacks(&uses.writes))
            && !(position.state == EMPTY && may_vanish)
    }

    /// Returns the position after a write that cannot rule out any order: nothing needs the register's value any more,
    /// and all reads of the new value can follow at once.
    fn after_harmless_write(&self, position: &SearchPosition, horizon: u64) -> Option<SearchPosition> {
        let is_needed = |uses: &ValueUses| position.lacks(&uses.reads);
        if !self.is_plain_register
            || position.state == UNOBSERVED
            || self.values.get(&position.state).is_some_and(is_needed)
        {
            return None;
        }

        (0..position.progress.len()).find_map(|lane| {
            let index = self.head(position, lane)?;
            let Effect::Access(_, Some(value)) = self.entries[index].effect else {
                return None;
            };
            let uses = self.values.get(&value)?;
            let read = Effect::Access(Precondition::Is(value), None);

            let can_follow = |(lane, last): (&usize, &u32)| {
                let remaining = self.lanes[*lane].iter().take(*last as usize);
                remaining
                    .skip(position.progress[*lane] as usize)
                    .all(|index| self.entries[*index].effect == read && self.may_be_next(position, *index, horizon))
            };
            let is_harmless = self.may_be_next(position, index, horizon)
                && (lane < self.lanes.len() || is_needed(uses))
                && uses.reads.iter().all(can_follow);
            is_harmless.then(|| position.advance(lane, value))
        })
    }

    /// Adds to `next` the positions that follow after one or more pending writes and then one of the `heads`.
    ///
    /// A pending write is used only if it makes the next operation possible or changes the resulting state. Otherwise
    /// the search would continue identically without it, and could still use it later. `path` has the states since the
    /// last completed operation, and none of them is revisited.
    fn successors_after_pending(
        &self,
        position: &SearchPosition,
        horizon: u64,
        heads: &[(usize, &SearchEntry)],
        path: &mut Vec<ObjectState>,
        next: &mut Vec<SearchPosition>,
    ) {
        let step = |state, effect| self.spec.step(state, effect);
        for group in 0..self.pending_groups.len() {
            let lane = self.lanes.len() + group;
            let Some(pending) = self.head(position, lane).map(|index| &self.entries[index]) else {
                continue;
            };
            let Some(state) = step(position.state, &pending.effect) else {
                continue;
            };
            if pending.start > horizon || path.contains(&state) {
                continue;
            }
            // In a chain of pending writes, skip a write that has the same result without the previous one.
            if let [.., before_previous_write, _] = path[..]
                && step(before_previous_write, &pending.effect) == Some(state)
            {
                continue;
            }

            let after_pending = || position.advance(lane, state);
            for (lane, entry) in heads {
                let Some(resulting_state) = step(state, &entry.effect) else {
                    continue;
                };
                if step(position.state, &entry.effect) != Some(resulting_state) {
                    next.push(after_pending().advance(*lane, resulting_state));
                }
            }
            if self.has_conditional_pending {
                path.push(state);
                self.successors_after_pending(&after_pending(), horizon, heads, path, next);
                path.pop();
            }
        }
    }
}

impl SearchPosition {
    /// Returns whether the operation at any of these lane positions is not in the order yet.
    fn lacks(&self, positions: &BTreeMap<usize, u32>) -> bool {
        let mut positions = positions.iter();
        positions.any(|(lane, nth)| self.progress[*lane] < *nth)
    }

    /// Returns the position after the next operation of a lane, which results in `state`.
    fn advance(&self, lane: usize, state: ObjectState) -> Self {
        let mut progress = self.progress.clone();
        progress[lane] += 1;
        Self { progress, state }
    }
}

/// Partitions the completed entries into as few lanes as possible. The entries of a lane belong to the same session,
/// and each is called after the previous one has ended.
fn partition_into_lanes(entries: &[SearchEntry]) -> Vec<Vec<usize>> {
    // Each element is an entry's session, call time, end time and index.
    let mut ended: Vec<(Option<usize>, u64, u64, usize)> = entries
        .iter()
        .enumerate()
        .filter_map(|(index, entry)| {
            let (session, called) = match entry.session {
                Some((session, called)) => (Some(session), called),
                None => (None, entry.start),
            };
            Some((session, called, entry.end?, index))
        })
        .collect();
    ended.sort_unstable();

    // Each lane is its session, the end time of its last entry, and the indexes of its entries.
    let mut lanes: Vec<(Option<usize>, u64, Vec<usize>)> = Vec::new();
    for (session, called, end, index) in ended {
        match lanes.iter_mut().find(|(lane_session, last_end, _)| *lane_session == session && *last_end < called) {
            Some((_, last_end, members)) => {
                *last_end = end;
                members.push(index);
            }
            None => lanes.push((session, end, vec![index])),
        }
    }
    lanes.into_iter().map(|(.., members)| members).collect()
}
