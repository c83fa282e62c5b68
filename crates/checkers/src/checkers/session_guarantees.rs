//! The checkers of session guarantees, which describe what a client can rely on when it uses weak (`local` or
//! `eventual`) reads.
//!
//! A weak read returns a state that existed at some time before the read ended, however long ago. Within a session,
//! reads must observe states in log order:
//!
//! - `monotonic-reads`, which `local` and `eventual` guarantee: a session is one client's reads from one node, until
//!   that node restarts. A restarted node begins with the state on its disk, which may be older than the state that it
//!   served before. The start and the end of a `lag` fault count as restarts.
//! - `monotonic-reads-anywhere`: a session is all reads of one client.
//! - `read-your-writes`: a read takes effect after the writes that were acknowledged to its client.
//! - `monotonic-writes` and `writes-follow-reads`: calls need not take effect after they start, and only the order of a
//!   client's own calls constrains them. These guarantees are much weaker than `linearizable`, and show what still
//!   holds when that is violated.
//!
//! Source: Terry et al., *Session guarantees for weakly consistent replicated data* (1994), with a log in place of
//! their write sets.

use std::collections::BTreeMap;

use keyrum_types::Operation;

use super::linearizability::{call_numbers, real_time_entry};
use crate::experiment::{Call, Experiment, FaultWindow, Mismatch};
use crate::formatting::count;
use crate::model::{ObjectHistory, ObjectOp};
use crate::search::{SearchEntry, SearchResult};
use crate::shrink::minimal_counterexample;
use crate::{History, ResultBuilder};

fn changes_state(op: &ObjectOp) -> bool {
    !op.effect.is_read_only()
}

fn is_weak_read(op: &ObjectOp) -> bool {
    op.is_weak && op.effect.is_read_only()
}

/// Returns whether a call falls back to the latest state if its node's view lacks the ciphertext's key or material. The
/// session's next read may then return an older state.
fn may_skip_ahead(call: &Call) -> bool {
    matches!(call.kms_operation(), Some(Operation::Decrypt | Operation::ReEncrypt))
}

/// Returns a search entry for an operation that may take effect at any time before its end, as a stale read does.
fn stale_entry(op: &ObjectOp, calls: &[Call], session: Option<usize>) -> SearchEntry {
    SearchEntry {
        start: 0,
        session: session.map(|session| (session, calls[op.call].start_us)),
        ..real_time_entry(op, calls)
    }
}

/// Assigns a number to each distinct session key.
#[derive(Default)]
struct Sessions<K>(BTreeMap<K, usize>);

impl<K: Ord> Sessions<K> {
    fn number(&mut self, key: K) -> usize {
        let next = self.0.len();
        *self.0.entry(key).or_insert(next)
    }
}

/// Counts the starts and ends of the faults that may have restarted the call's node before the call began. Two calls
/// with the same count have no restart between them.
fn possible_restarts(faults: &[FaultWindow], call: &Call) -> usize {
    let restarting_faults = faults.iter().filter(|fault| {
        let region = fault.region.as_ref();
        fault.ends_sessions != Some(false)
            && region.is_none_or(|region| *region == call.region)
            && (fault.nodes.is_empty() || call.node.is_none_or(|node| fault.nodes.contains(&node)))
    });
    let moments = restarting_faults.flat_map(|fault| [Some(fault.from_us), fault.until_us]);
    moments.flatten().filter(|moment| *moment <= call.start_us).count()
}

/// Checks `monotonic-reads`.
pub(crate) fn check_monotonic_reads(experiment: &History<'_>) -> ResultBuilder {
    let faults = &experiment.faults;
    let mut builder = ResultBuilder::new("monotonic-reads");
    let mut reads_without_node = 0;
    check_objects(&mut builder, experiment, |history, calls| {
        let mut sessions = Sessions::default();
        let mut entries = Vec::new();
        for op in &history.ops {
            let call = &calls[op.call];
            if changes_state(op) {
                entries.push(real_time_entry(op, calls));
            } else if is_weak_read(op) && !may_skip_ahead(call) {
                let Some(node) = call.node else {
                    reads_without_node += 1;
                    continue;
                };
                let session = sessions.number((call.client, node, call.reads.clone(), possible_restarts(faults, call)));
                entries.push(stale_entry(op, calls, Some(session)));
            }
        }
        vec![entries]
    });
    if reads_without_node > 0 {
        let reads = count(reads_without_node, "read", "reads");
        builder.add_remark(format!("ignored {reads} whose node is unknown"));
    }
    builder
}

/// Checks `monotonic-reads-anywhere`.
pub(crate) fn check_monotonic_reads_anywhere(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("monotonic-reads-anywhere");
    check_objects(&mut builder, experiment, |history, calls| {
        let entries = history.ops.iter().filter_map(|op| {
            let call = &calls[op.call];
            match () {
                () if changes_state(op) => Some(real_time_entry(op, calls)),
                () if is_weak_read(op) => Some(stale_entry(op, calls, Some(call.client))),
                () => None,
            }
        });
        vec![entries.collect()]
    });
    builder
}

/// Checks `read-your-writes`.
pub(crate) fn check_read_your_writes(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("read-your-writes");
    check_objects(&mut builder, experiment, |history, calls| {
        let entries = |reads_in_order: bool| -> Vec<SearchEntry> {
            let mut own_writes: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
            let mut entries = Vec::new();
            for op in &history.ops {
                let call = &calls[op.call];
                if changes_state(op) {
                    own_writes.entry(call.client).or_default().push(op.call);
                    entries.push(real_time_entry(op, calls));
                } else if is_weak_read(op) {
                    let session = reads_in_order.then_some(call.client);
                    let client_calls = own_writes.get(&call.client).into_iter().flatten().copied();
                    let acknowledged =
                        client_calls.filter(|write| calls[*write].end_us.is_some_and(|end| end < call.start_us));
                    entries.push(SearchEntry { after: acknowledged.collect(), ..stale_entry(op, calls, session) });
                }
            }
            entries
        };
        // Try first with each client's reads in order. That is stricter than required, but it usually holds and is much
        // faster to search.
        vec![entries(true), entries(false)]
    });
    builder
}

/// Checks `monotonic-writes`.
pub(crate) fn check_monotonic_writes(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("monotonic-writes");
    check_objects(&mut builder, experiment, |history, calls| {
        let mut sessions = Sessions::default();
        let ops = history.ops.iter().map(|op| {
            let call = &calls[op.call];
            // All writes of a client form one session. Its reads form separate sessions, by node and restart.
            let node =
                if changes_state(op) { None } else { Some((call.node, possible_restarts(&experiment.faults, call))) };
            stale_entry(op, calls, Some(sessions.number((call.client, node))))
        });
        vec![ops.collect()]
    });
    builder
}

/// Checks `writes-follow-reads`.
pub(crate) fn check_writes_follow_reads(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("writes-follow-reads");
    check_objects(&mut builder, experiment, |history, calls| {
        let mut sessions = Sessions::default();
        let mut reads: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        let mut entries = Vec::new();
        for op in &history.ops {
            let call = &calls[op.call];
            if changes_state(op) {
                let client_calls = reads.get(&call.client).into_iter().flatten().copied();
                let before = client_calls.filter(|read| calls[*read].end_us.is_some_and(|end| end < call.start_us));
                entries.push(SearchEntry { after: before.collect(), ..stale_entry(op, calls, None) });
            } else {
                reads.entry(call.client).or_default().push(op.call);
                let node = (call.node, possible_restarts(&experiment.faults, call));
                let session = sessions.number((call.client, node));
                entries.push(stale_entry(op, calls, Some(session)));
            }
        }
        vec![entries]
    });
    builder
}

/// Checks each object, such as a key's state or a tag, against the alternative histories that `entries` returns for it.
/// The object passes if any of them has a valid order. The last history expresses the guarantee, and the earlier ones
/// are stricter versions that imply it.
fn check_objects(
    builder: &mut ResultBuilder,
    experiment: &History<'_>,
    mut entries: impl FnMut(&ObjectHistory, &[Call]) -> Vec<Vec<SearchEntry>>,
) {
    let model = experiment.model();
    let mut objects_with_invalid_writes = 0;
    for (object, history) in &model.objects {
        let spec = &history.spec;
        let histories = entries(history, &experiment.calls);
        let required = histories.last().expect("every checker supplies at least one history");
        let reads = required.iter().filter(|entry| entry.effect.is_read_only()).count();
        if reads == 0 {
            continue;
        }
        builder.checked(reads);
        let mut result = SearchResult::NoOrder;
        for history in &histories {
            result = builder.search(spec, history, object);
            if result == SearchResult::OrderFound {
                break;
            }
        }
        match result {
            SearchResult::OrderFound | SearchResult::GaveUp => {}
            SearchResult::NoOrder => {
                let writes = required.iter().filter(|entry| !entry.effect.is_read_only());
                let writes: Vec<SearchEntry> = writes.cloned().collect();
                if builder.search(spec, &writes, object) != SearchResult::OrderFound {
                    objects_with_invalid_writes += 1;
                    continue;
                }
                let counterexample = minimal_counterexample(spec, required);
                let calls = call_numbers(&counterexample.entries);
                let message = format!("{object}: {}", describe_violation(&calls, experiment));
                let offender = counterexample.offender;
                let mismatch = offender.and_then(|call| Mismatch::of(model, object, required, call));
                builder.report_stale_call(experiment, message, calls, offender, mismatch);
            }
        }
    }
    if objects_with_invalid_writes > 0 {
        let reason = "the writes alone have no valid order, so the reads cannot be checked";
        let objects = count(objects_with_invalid_writes, "object", "objects");
        builder.unknown(format!("{objects}: {reason}"));
    }
    builder.add_remark(model.summary());
}

fn describe_violation(calls: &[usize], experiment: &Experiment) -> String {
    let shown = calls.iter().map(|number| {
        let call = &experiment.calls[*number];
        let client = experiment.clients.get(call.client).map_or("?", String::as_str);
        let node = call.node.map_or(String::new(), |node| format!(" at node {node}"));
        format!("#{number} {} by {client}{node}", call.operation)
    });
    let shown: Vec<String> = shown.collect();
    format!("no order that satisfies this guarantee explains the calls {}", shown.join(", "))
}
