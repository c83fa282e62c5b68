//! Exports the state changes that no call made: a replica arrives, a move of the primary completes, a waiting period
//! ends, a key store connects. The result of a write that its response does not show counts as such a change too.
//!
//! A plain register knows no such changes, and clients see them only through reads. Each one is therefore exported as a
//! write that is concurrent with the first read that observed it. A write is added only where the lab's model allows
//! the change, so a stale read remains a violation for the external checker.

use std::collections::BTreeMap;

use super::super::search::{SearchEntry, SearchResult, search};
use super::super::shrink::truncate_at_first_violation;
use super::super::spec::{Effect, ObjectState, Precondition, Spec, UNOBSERVED};
use super::registers::{Completion, RegisterOperation};
use crate::experiment::Call;

/// The maximum number of search steps for one register.
const STEPS_MAX: u64 = 200_000_000;

/// Adds the missing writes to the operations of one register. `violations_us` has the times at which the lab's own model
/// is violated, without and with the weak reads. A write after that time would hide the violation.
pub(super) fn add_spontaneous_writes(
    operations: &mut Vec<RegisterOperation>,
    violations_us: [Option<u64>; 2],
    calls: &[Call],
) {
    let mut steps = STEPS_MAX;
    let register = Spec::register(UNOBSERVED);

    // A write that only weak reads need is marked as weak, so that it is skipped with them.
    for (with_weak, violation_us) in [false, true].into_iter().zip(violations_us) {
        let violation_us = violation_us.unwrap_or(u64::MAX);
        // Repeatedly find the first read that the plain register cannot explain, and add a write of the value that it
        // returned.
        while let Some(at_us) = first_violation(&register, &search_entries(operations, with_weak, calls), &mut steps) {
            if at_us >= violation_us {
                break;
            }
            let is_unexplained = |read: &&RegisterOperation| {
                let has_write = |other: &RegisterOperation| other.is_spontaneous && other.call == read.call;
                !read.is_write && calls[read.call].end_us == Some(at_us) && !operations.iter().any(has_write)
            };
            let Some(read) = operations.iter().find(is_unexplained) else {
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
fn search_entries(operations: &[RegisterOperation], with_weak: bool, calls: &[Call]) -> Vec<SearchEntry> {
    let mut values: BTreeMap<&Option<String>, ObjectState> = BTreeMap::new();
    operations
        .iter()
        .filter(|operation| with_weak || !operation.is_weak)
        .map(|operation| {
            let next = values.len() as ObjectState;
            let value = *values.entry(&operation.value).or_insert(next);
            let call = &calls[operation.call];
            SearchEntry {
                call: operation.call,
                start: call.start_us,
                end: if operation.completion == Completion::Ok { call.end_us } else { None },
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
