//! Exports the state changes that no call made: a replica arrives, a move of the primary completes, a waiting period
//! ends, a key store disconnects.
//!
//! A plain register knows no such changes, and clients see them only through reads. Each one is therefore exported as a
//! write that is concurrent with the first read that observed it. A write is added only where the key-state model
//! allows the change, so a stale read of a state that needs a call remains a violation for the external checker.

use std::collections::BTreeMap;

use super::super::checkers::linearizability::real_time_entry;
use super::super::model::ObjectHistory;
use super::super::search::{SearchEntry, SearchResult, search};
use super::super::shrink::truncate_at_first_violation;
use super::super::spec::{Effect, ObjectState, Precondition, Spec, UNOBSERVED};
use super::registers::{Completion, RegisterOperation};
use crate::experiment::Call;

/// The maximum number of search steps for one register.
const STEPS_MAX: u64 = 200_000_000;

/// Adds the missing writes to the operations of one register. `history` is the lab's own model of the same object.
pub(super) fn add_spontaneous_writes(
    operations: &mut Vec<RegisterOperation>,
    history: &ObjectHistory,
    calls: &[Call],
) {
    if !history.spec.has_spontaneous_changes() {
        return;
    }
    let mut steps = STEPS_MAX;
    let register = Spec::register(UNOBSERVED);
    // A write that only weak reads need is marked as weak, so that it is skipped with them.
    for with_weak in [false, true] {
        let modelled = history.ops.iter().filter(|op| with_weak || !op.is_weak);
        let modelled: Vec<SearchEntry> = modelled
            .map(|op| real_time_entry(op, &calls[op.call]))
            .collect();
        // From this time on, the lab's own model is violated too. Adding writes after it would hide a real violation.
        let violation_us =
            first_violation(&history.spec, &modelled, &mut steps).unwrap_or(u64::MAX);
        // Repeatedly find the first read that the plain register cannot explain, and add a write of the value that it
        // returned.
        while let Some(at_us) = first_violation(
            &register,
            &search_entries(operations, with_weak, calls),
            &mut steps,
        ) {
            let is_unexplained = |read: &&RegisterOperation| {
                let has_write =
                    |other: &RegisterOperation| other.is_spontaneous && other.call == read.call;
                !read.is_write
                    && calls[read.call].end_us == Some(at_us)
                    && !operations.iter().any(has_write)
            };
            let read = operations.iter().find(is_unexplained);
            let Some(read) = read.filter(|_| at_us < violation_us) else {
                break;
            };
            operations.push(RegisterOperation {
                is_write: true,
                is_weak: with_weak,
                is_spontaneous: true,
                ..read.clone()
            });
        }
    }
}

/// Returns the first time at which a history has no valid order.
fn first_violation(spec: &Spec, entries: &[SearchEntry], steps: &mut u64) -> Option<u64> {
    match search(spec, entries, steps) {
        SearchResult::NoOrder => truncate_at_first_violation(spec, entries, steps).1,
        SearchResult::OrderFound | SearchResult::GaveUp => None,
    }
}

/// Converts register operations into the input of a search.
fn search_entries(
    operations: &[RegisterOperation],
    with_weak: bool,
    calls: &[Call],
) -> Vec<SearchEntry> {
    let mut values: BTreeMap<&Option<String>, ObjectState> = BTreeMap::new();
    let included = operations.iter().filter(|operation| {
        operation.completion != Completion::Fail && (with_weak || !operation.is_weak)
    });
    included
        .map(|operation| {
            let next = values.len() as ObjectState;
            let value = *values.entry(&operation.value).or_insert(next);
            let call = &calls[operation.call];
            SearchEntry {
                call: operation.call,
                start: call.start_us,
                end: call
                    .end_us
                    .filter(|_| operation.completion == Completion::Ok),
                effect: if operation.is_write {
                    Effect::Access(Precondition::Any, Some(value))
                } else {
                    Effect::Access(Precondition::Is(value), None)
                },
                session: None,
                after: Vec::new(),
                is_optional: false,
            }
        })
        .collect()
}
