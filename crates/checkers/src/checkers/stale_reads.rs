//! The `stale-reads` checker, which finds weak (`local` or `eventual`) reads that returned a state that had been
//! overwritten before they started, and measures their staleness.
//!
//! Each weak read is checked separately against the writes and the linearizable reads. The read is stale if it cannot
//! be linearized with them. Its staleness is how much earlier it would have had to start.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::authorization_order::Authorization;
use super::linearizability::{call_numbers, real_time_entry};
use crate::experiment::{Call, CheckResult, CheckVerdict, Experiment, Mismatch, is_write};
use crate::model::{ObjectOp, is_weak};
use crate::search::{SearchEntry, SearchResult};
use crate::shrink::minimal_counterexample;
use crate::{History, ResultBuilder};

/// The maximum number of stale reads whose counterexample is minimized, per object (such as a key's state or a tag).
const SHRUNK_MAX: usize = 3;

/// The step limit for measuring staleness, which must classify every read and not only find the first violation.
const MEASURING_STEPS_MAX: u64 = 200_000_000;

/// Why stale reads are sought.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// To report the weak ones, with minimal counterexamples.
    Check,
    /// To count them in every read mode.
    Measure,
}

/// Checks `stale-reads`.
pub(crate) fn check(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("stale-reads");
    find_stale(&mut builder, experiment, Purpose::Check);
    builder
}

/// Returns the age of each stale read in microseconds, by call number: the time from the completion of the write that it
/// missed to its own start. Returns `None` if some reads could not be classified.
///
/// Every read mode counts. A `lease` read is stale if clocks drift too far, so it is measured like a weak read. So are an
/// object's linearizable reads, if they contradict its writes.
pub fn stale_read_ages(experiment: &Experiment) -> Option<BTreeMap<usize, u64>> {
    let is_lease_read = |call: &Call| call.reads.as_deref() == Some("lease");
    let mut experiment = Cow::Borrowed(experiment);
    if experiment.calls.iter().any(is_lease_read) {
        let calls = experiment.to_mut().calls.iter_mut();
        for call in calls.filter(|call| is_lease_read(call)) {
            call.reads = Some("local".into());
        }
    }
    let mut builder = ResultBuilder::new("stale-reads");
    builder.steps_left = MEASURING_STEPS_MAX;
    let ages = find_stale(&mut builder, &History::of(&experiment), Purpose::Measure);
    (builder.unknown.is_empty() && builder.undecided_objects.is_empty()).then_some(ages)
}

/// Reports the stale reads, and returns their ages in microseconds by call number.
fn find_stale(builder: &mut ResultBuilder, experiment: &History<'_>, purpose: Purpose) -> BTreeMap<usize, u64> {
    let calls = &experiment.calls;
    let mut reads = BTreeSet::new();
    let mut stale_ages = BTreeMap::new();
    find_stale_values(builder, experiment, purpose, &mut reads, &mut stale_ages);

    // A read is also stale if it was authorized by an outdated policy or grant.
    let is_examined = |call: &Call| is_weak(call) || purpose == Purpose::Measure && !is_write(&call.operation);
    let authorizations = experiment.authorizations().iter();
    for (&call, authorization) in authorizations.filter(|(call, _)| is_examined(&calls[**call])) {
        let (message, changes) = match authorization {
            Authorization::Stale { message, changes } => (message, changes),
            Authorization::Valid { was_at_stake } => {
                builder.checked(usize::from(*was_at_stake));
                continue;
            }
            Authorization::Unchecked => continue,
        };

        let ends = changes.iter().filter_map(|change| calls[*change].end_us);
        let changed_us = ends.filter(|end| *end < calls[call].start_us).max();
        stale_ages.entry(call).or_insert(changed_us.map_or(0, |us| calls[call].start_us - us));
        reads.insert(call);
        let evidence = changes.iter().copied().chain([call]).collect();
        let mismatch = Mismatch::of_authorization(&calls[call]);
        builder.report_stale_call(experiment, message, evidence, Some(call), Some(mismatch));
    }

    if !reads.is_empty() {
        let longest = match stale_ages.values().copied().max().unwrap_or(0) {
            0 => String::new(),
            us => format!(", by up to {} ms", us as f64 / 1e3),
        };
        builder.add_remark(format!(
            "{} of {} local or eventual reads were stale{longest}",
            stale_ages.len(),
            reads.len()
        ));
    }
    stale_ages
}

/// Reports the weak reads that returned an outdated value. Adds the call numbers of all weak reads to `reads`, and the
/// ages of the stale ones to `stale_ages`.
fn find_stale_values(
    builder: &mut ResultBuilder,
    experiment: &History<'_>,
    purpose: Purpose,
    reads: &mut BTreeSet<usize>,
    stale_ages: &mut BTreeMap<usize, u64>,
) {
    let calls = &experiment.calls;
    // If the run has been checked, its verdict saves a search of every object.
    let is_linearizable =
        |result: &CheckResult| result.checker == "linearizable" && result.verdict == CheckVerdict::True;
    let doubts_all_reads = purpose == Purpose::Measure && !experiment.check_results.iter().any(is_linearizable);

    for (object, history) in &experiment.model().objects {
        let spec = &history.spec;
        let entry = |op: &ObjectOp| real_time_entry(op, calls);
        let is_weak_read = |op: &ObjectOp| op.is_weak && op.effect.is_read_only();
        let mut weak_reads: Vec<SearchEntry> = history.ops.iter().filter(|op| is_weak_read(op)).map(entry).collect();
        if weak_reads.is_empty() && !doubts_all_reads {
            continue;
        }
        builder.checked(weak_reads.len());
        reads.extend(weak_reads.iter().map(|read| read.call));

        // If the whole history is linearizable, no read is stale, and the search per read is unnecessary.
        let all: Vec<SearchEntry> = history.ops.iter().map(entry).collect();
        if builder.search(spec, &all, object) == SearchResult::OrderFound {
            continue;
        }

        let mut strong: Vec<SearchEntry> = history.ops.iter().filter(|op| !op.is_weak).map(entry).collect();
        let mut order = builder.search(spec, &strong, object);
        if order == SearchResult::NoOrder && doubts_all_reads {
            let is_read =
                |entry: &mut SearchEntry| entry.effect.is_read_only() && !is_write(&calls[entry.call].operation);
            weak_reads.extend(strong.extract_if(.., is_read));
            order = builder.search(spec, &strong, object);
        }
        if order != SearchResult::OrderFound {
            builder.unknown(format!(
                "{object}: the writes and linearizable reads have no valid order, so staleness \
                 cannot be measured"
            ));
            continue;
        }

        // Check each weak read on its own against the writes and linearizable reads.
        let mut stale_count = 0;
        for read in weak_reads {
            let search = |entries: &[SearchEntry]| builder.search(spec, entries, object);
            let (age_us, message) = match measure_staleness(search, &strong, &read) {
                Staleness::Fresh | Staleness::Unknown => continue,
                Staleness::Stale(us) => {
                    (us, format!("returned a value that was overwritten {us} \u{b5}s before the read started"))
                }
                Staleness::NeverExisted => (0, "returned a value that never existed".to_owned()),
            };

            let number = read.call;
            let operation = &calls[number].operation;
            let max_age_us: &mut u64 = stale_ages.entry(number).or_default();
            *max_age_us = age_us.max(*max_age_us);
            stale_count += 1;

            let message = format!("{object}: #{number} {operation} {message}");
            if purpose == Purpose::Check && stale_count <= SHRUNK_MAX {
                let mut entries = strong.clone();
                entries.push(read);
                let evidence = call_numbers(&minimal_counterexample(spec, &entries).entries);
                let mismatch = Mismatch::of(experiment.model(), object, &entries, number);
                builder.report_stale_call(experiment, message, evidence, Some(number), mismatch);
            } else {
                builder.report_violation(message, vec![number]);
            }
        }
    }
}

/// The staleness of one read.
enum Staleness {
    Fresh,
    /// The read returned a value that had been overwritten at least this many microseconds earlier.
    Stale(u64),
    /// The read returned a value that never existed.
    NeverExisted,
    Unknown,
}

/// Classifies one weak read against `strong`, the writes and linearizable reads of the same object.
fn measure_staleness(
    mut search: impl FnMut(&[SearchEntry]) -> SearchResult,
    strong: &[SearchEntry],
    read: &SearchEntry,
) -> Staleness {
    let mut search_with_start = |start: u64| {
        let mut entries = strong.to_vec();
        entries.push(SearchEntry { start, ..read.clone() });
        search(&entries)
    };
    match search_with_start(read.start) {
        SearchResult::OrderFound => return Staleness::Fresh,
        SearchResult::GaveUp => return Staleness::Unknown,
        SearchResult::NoOrder => {}
    }

    // Moving the read's start matters only where it passes the end of another operation.
    let ends = strong.iter().filter_map(|entry| entry.end);
    let mut moments: Vec<u64> = ends.filter(|end| *end < read.start).collect();
    moments.push(0);
    moments.sort_unstable();
    moments.dedup();
    match search_with_start(0) {
        SearchResult::OrderFound => {}
        SearchResult::GaveUp => return Staleness::Unknown,
        SearchResult::NoOrder => return Staleness::NeverExisted,
    }

    // Binary search for the latest start time at which the read is valid.
    let (mut valid, mut invalid) = (0, moments.len());
    while valid + 1 < invalid {
        let middle = valid.midpoint(invalid);
        match search_with_start(moments[middle]) {
            SearchResult::OrderFound => valid = middle,
            _ => invalid = middle,
        }
    }
    Staleness::Stale(read.start - moments[valid])
}
