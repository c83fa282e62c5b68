//! The linearizability checkers: every call appears to take effect at one instant between its start and its end. Each
//! *object*, such as a key's state, a tag or an alias, is checked separately.
//!
//! - `linearizable` checks Keyrum's guarantee, which covers writes and all reads except the weak ones (`local` and
//!   `eventual`).
//! - `linearizable-all` checks all reads as if they were guaranteed to be linearizable.
//! - `durable` checks only the writes, and the reads that start after the last acknowledged write. It also requires
//!   an answer to every final read, because data that cannot be read is as good as lost.

use std::collections::BTreeMap;

use super::primary_order;
use crate::experiment::{Call, Experiment, Mismatch, is_write};
use crate::formatting::count;
use crate::model::{Object, ObjectOp};
use crate::search::{SearchEntry, SearchResult};
use crate::shrink::minimal_counterexample;
use crate::{History, ResultBuilder, windows};

/// The steps per operation that each object gets, even if harder objects have used up the checker's steps.
const STEPS_PER_OPERATION_MIN: u64 = 20;

/// The maximum number of steps of one checker for the calls after windows that it could not decide.
const SUFFIX_STEPS_MAX: u64 = 10_000_000;

/// The number of operations above which a violation is first located in a suffix, which is quicker to shrink.
const SHRUNK_WHOLE_MAX: usize = 300;

/// Returns a search entry for an operation that must take effect between the start and the end of its call.
pub(crate) fn real_time_entry(op: &ObjectOp, calls: &[Call]) -> SearchEntry {
    let call = &calls[op.call];
    SearchEntry {
        call: op.call,
        start: call.start_us,
        end: if op.is_pending { None } else { call.end_us },
        effect: op.effect.clone(),
        session: None,
        after: Vec::new(),
        is_optional: false,
    }
}

/// Checks `linearizable`.
pub(crate) fn check_linearizable(history: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("linearizable");
    check_objects(&mut builder, history, |_, ops| {
        let strong = ops.iter().filter(|op| !op.is_weak);
        strong.map(|op| real_time_entry(op, &history.calls)).collect()
    });
    primary_order::check(&mut builder, history, |op| !op.is_weak);
    builder.add_remark(history.model().summary());
    builder
}

/// Checks `linearizable-all`.
pub(crate) fn check_linearizable_all(history: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("linearizable-all");
    check_objects(&mut builder, history, |_, ops| ops.iter().map(|op| real_time_entry(op, &history.calls)).collect());
    primary_order::check(&mut builder, history, |_| true);
    builder.add_remark(history.model().summary());
    builder
}

/// Checks `durable`.
pub(crate) fn check_durable(history: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("durable");
    let calls = &history.calls;
    let mut never_read = 0;
    check_objects(&mut builder, history, |_, ops| {
        let writes = || ops.iter().filter(|op| !op.effect.is_read_only());
        let acknowledged = writes().filter(|op| !op.is_pending);
        let Some(last_acknowledged_us) = acknowledged.filter_map(|op| calls[op.call].end_us).max() else {
            return Vec::new();
        };

        let reads = ops
            .iter()
            .filter(|op| op.effect.is_read_only() && !op.is_weak && calls[op.call].start_us > last_acknowledged_us)
            // A slow clock can make a lease read stale although no write is lost.
            .filter(|op| calls[op.call].reads.as_deref() != Some("lease"));
        let reads: Vec<&ObjectOp> = reads.collect();
        if reads.is_empty() {
            never_read += 1;
            return Vec::new();
        }

        writes().chain(reads).map(|op| real_time_entry(op, calls)).collect()
    });

    check_final_reads(&mut builder, history);

    builder.add_remark(history.model().summary());
    if never_read > 0 {
        builder
            .add_remark(format!("{} not read after the last write", count(never_read, "object was", "objects were")));
    }
    builder
}

/// Reports each Region's first final read that no try got a definite answer to.
fn check_final_reads(builder: &mut ResultBuilder, experiment: &Experiment) {
    let Some(from_us) = experiment.final_reads_from_us else {
        return;
    };
    // A role that may not be assumed cannot call at all, so its client judges its calls.
    let is_final_read = |call: &Call| {
        call.start_us >= from_us && !is_write(&call.operation) && call.role.is_none() && call.end_us.is_some()
    };

    let mut unanswered = Vec::<usize>::new();
    for (number, call) in experiment.calls.iter().enumerate().filter(|(_, call)| is_final_read(call)) {
        unanswered.retain(|earlier| {
            let earlier = &experiment.calls[*earlier];
            (earlier.client, &earlier.region, &earlier.operation, &earlier.input)
                != (call.client, &call.region, &call.operation, &call.input)
        });
        if !call.outcome.is_definite() {
            unanswered.push(number);
        }
    }

    let mut first_by_region = BTreeMap::new();
    for number in unanswered {
        first_by_region.entry(&experiment.calls[number].region).or_insert(number);
    }
    for (region, number) in first_by_region {
        let Call { operation, outcome, .. } = &experiment.calls[number];
        let message = format_args!(
            "call #{number}: {region} never answered the final read {operation} after the faults ({outcome})"
        );
        builder.report_violation(message, vec![number]);
    }
}

/// Searches for a valid order of each object's operations, and reports a minimal counterexample if there is none.
/// `entries` selects the operations of an object to check.
pub(crate) fn check_objects(
    builder: &mut ResultBuilder,
    history: &History<'_>,
    mut entries: impl FnMut(&Object, &[ObjectOp]) -> Vec<SearchEntry>,
) {
    let mut suffix_steps = SUFFIX_STEPS_MAX;
    for (object, object_history) in &history.model().objects {
        let spec = &object_history.spec;
        let entries = entries(object, &object_history.ops);
        builder.checked(entries.len());
        let steps_min = STEPS_PER_OPERATION_MIN * entries.len() as u64;
        let (result, stuck_us) = builder.search_at_least(steps_min, spec, &entries, object);
        if result == SearchResult::OrderFound {
            continue;
        }

        let restarted = spec.with_unknown_start();
        let suffix = if result == SearchResult::GaveUp || entries.len() > SHRUNK_WHOLE_MAX {
            windows::invalid_suffix(&restarted, &entries, stuck_us, &mut suffix_steps)
        } else {
            None
        };
        let counterexample = match suffix {
            Some(suffix) => minimal_counterexample(&restarted, &suffix),
            None if result == SearchResult::NoOrder => minimal_counterexample(spec, &entries),
            None => continue,
        };

        let message = describe_violation(object, &counterexample.entries, history);
        let calls = call_numbers(&counterexample.entries);
        let offender = counterexample.offender;
        let mismatch = offender.and_then(|call| Mismatch::of(history.model(), object, &entries, call));
        builder.report_stale_call(history, message, calls, offender, mismatch);
    }
}

/// Returns the distinct call numbers of these entries, in ascending order.
pub(crate) fn call_numbers(entries: &[SearchEntry]) -> Vec<usize> {
    let mut calls: Vec<usize> = entries.iter().map(|entry| entry.call).collect();
    calls.sort_unstable();
    calls.dedup();
    calls
}

fn describe_violation(object: &Object, entries: &[SearchEntry], experiment: &Experiment) -> String {
    const SHOWN_MAX: usize = 8;
    let calls = call_numbers(entries);
    let shown = calls.iter().take(SHOWN_MAX);
    let shown: Vec<_> = shown.map(|number| format!("#{number} {}", experiment.calls[*number].operation)).collect();
    let more = if calls.len() > SHOWN_MAX { ", ..." } else { "" };
    format!("{object}: no valid order explains the calls {}{more}", shown.join(", "))
}
