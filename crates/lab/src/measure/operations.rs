//! Joins the recorded attempts into calls, and the calls into *operations*.
//!
//! An operation is what an application wanted. These four attempts are two calls, and one operation of 900 ms:
//!
//! ```text
//! us-east-1 Decrypt   ---x  ---x  ---x
//! eu-west-1 Decrypt                    -o
//! ```
//!
//! A built-in client marks its retries and fallbacks. An application's SDK marks its retries with an invocation ID, but
//! nothing marks its fallback, so that is inferred by [`OPERATIONS_RULE`]. The rule prefers to leave a failure standing:
//!
//! - A repetition in the same Region with a new invocation ID is a new operation. A loop that decrypts one ciphertext
//!   would otherwise never have a failure.
//! - A write has no fallback, because it changes only the Region that executes it.
//! - A fallback that is rejected leaves its operation failed. It typically names the first Region's ARN.
//!
//! Trade-off: if an application sends equal requests to two Regions anyway, those to one stand in for the other's
//! failures. No observer of its requests can tell that from a fallback.

mod hedges;

use std::collections::BTreeMap;

use super::{LogicalCall, PAUSE_US_MAX, Period, STALL_US, begins_when_ready, elections, first_success_or_fault_us};
use crate::experiment::{Call, Experiment, Outcome, is_write};
use crate::same_work::has_same_data;

/// How long after a failure a call to another Region can be its fallback.
const FALLBACK_WINDOW_US: u64 = 2_000_000;

/// How late the lab may notice that an application has stopped waiting for a response.
const HANG_UP_DELAY_US: u64 = 100_000;

/// Bounds the time that it takes to assign calls to threads.
const ESTIMATED_THREADS_MAX: usize = 256;

/// Says what counts as one call of an application, wherever its metrics are shown.
pub(crate) const OPERATIONS_RULE: &str = "Each operation of the application counts as one call, with its SDK's retries \
    and its fallback. A call is the fallback of a failed read or cryptographic call if it is the same KMS operation on \
    the same data, in another Region, within 2 s. It joins at most one operation, and serves it only if it succeeds. \
    So does a hedged request.";

/// Attempts that count as one.
#[derive(Clone)]
struct Attempts<'e> {
    first: &'e Call,
    last: &'e Call,
    /// When the last attempt ended.
    end_us: u64,
    is_retried: bool,
    /// The Regions that were tried before that of the last attempt.
    earlier_regions: Vec<&'e str>,
}

impl<'e> Attempts<'e> {
    fn of(attempt: &'e Call, experiment: &Experiment) -> Self {
        let end_us = attempt.end_us.unwrap_or(experiment.ended_us).max(attempt.start_us);
        Self { first: attempt, last: attempt, end_us, is_retried: false, earlier_regions: Vec::new() }
    }

    /// Adds a retry or a fallback.
    fn extend(&mut self, next: &Self) {
        if next.first.region == self.last.region {
            self.is_retried = true;
        } else {
            self.earlier_regions.push(&self.last.region);
        }
        self.is_retried |= next.is_retried;
        self.last = next.last;
        self.end_us = next.end_us;
    }

    fn is_served(&self) -> bool {
        match &self.last.outcome {
            Outcome::Done(_) => true,
            Outcome::Refused { error, .. } => self.earlier_regions.is_empty() && error != "ThrottlingException",
            Outcome::NotDone(_) | Outcome::Unknown(_) => false,
        }
    }

    /// Returns whether a call that begins later, within the window, can be the fallback of this failed operation.
    fn can_fall_back_to(&self, call: &Self) -> bool {
        call.end_us + HANG_UP_DELAY_US >= self.end_us && self.is_repeated_elsewhere_by(call)
    }

    /// Returns whether a call does this one's work in a Region that this one has not tried.
    fn is_repeated_elsewhere_by(&self, call: &Self) -> bool {
        let region = call.first.region.as_str();
        region != self.last.region
            && !self.earlier_regions.contains(&region)
            && call.first.operation == self.last.operation
            && has_same_data(&call.first.input, &self.last.input)
    }
}

/// Returns the measured calls to each Region, with their retries.
pub(super) fn measured_calls(experiment: &Experiment) -> Vec<LogicalCall<'_>> {
    to_logical_calls(experiment, &join_retries(experiment))
}

/// Returns the measured operations. Each belongs to the Region that it tried first.
pub(super) fn measured_operations(experiment: &Experiment) -> Vec<LogicalCall<'_>> {
    let calls = join_retries(experiment);
    if !experiment.has_application() {
        return to_logical_calls(experiment, &join_fallbacks(experiment, calls));
    }

    let mut operations = join_fallbacks(experiment, calls.clone());
    let hedged = hedges::targets(experiment, &calls, &operations);
    if !hedged.is_empty() {
        // The hedges go first now, because an original that fails late would take another call's hedge for its fallback.
        operations = join_fallbacks(experiment, hedges::join(experiment, calls, &hedged));
    }
    to_logical_calls(experiment, &operations)
}

/// Joins the attempts of the measured clients into calls, in order of their start.
fn join_retries(experiment: &Experiment) -> Vec<Attempts<'_>> {
    let is_measured = |call: &Call| !experiment.unmeasured.contains(&call.client);
    // If every client is marked as unmeasured, measure all of them instead of nothing.
    let has_measured = experiment.calls.iter().any(is_measured);

    let mut calls: Vec<Attempts<'_>> = Vec::new();
    // Both maps hold indexes in `calls`. An invocation of the tagging API has a call for each of its keys.
    let mut latest_by_client: BTreeMap<usize, usize> = BTreeMap::new();
    let mut by_invocation: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for attempt in experiment.calls.iter().filter(|call| is_measured(call) || !has_measured) {
        let is_same_request = |index: &usize| {
            let other = calls[*index].last;
            other.region == attempt.region && other.operation == attempt.operation && other.input == attempt.input
        };
        let earlier = match attempt.invocation.as_deref() {
            Some(id) => by_invocation.get(id).into_iter().flatten().copied().find(is_same_request),
            None if attempt.is_retry => latest_by_client.get(&attempt.client).copied().filter(is_same_request),
            None => None,
        };

        let own = Attempts::of(attempt, experiment);
        let index = earlier.unwrap_or(calls.len());
        if earlier.is_some() {
            calls[index].extend(&own);
        } else {
            calls.push(own);
            if let Some(id) = attempt.invocation.as_deref() {
                by_invocation.entry(id).or_default().push(index);
            }
        }
        latest_by_client.insert(attempt.client, index);
    }
    calls
}

/// Joins calls into operations, in order of their start.
fn join_fallbacks<'e>(experiment: &Experiment, calls: Vec<Attempts<'e>>) -> Vec<Attempts<'e>> {
    let mut operations: Vec<Attempts<'e>> = Vec::new();
    // Both hold indexes in `operations`. The second has the application's recent failures.
    let mut latest_by_client: BTreeMap<usize, usize> = BTreeMap::new();
    let mut failures: Vec<usize> = Vec::new();
    for call in calls {
        let first = call.first;
        let is_inferred = experiment.is_by_application(first);
        let earlier = if is_inferred {
            failures.retain(|index| first.start_us <= operations[*index].end_us + FALLBACK_WINDOW_US);
            let candidates = failures.iter().copied().filter(|index| operations[*index].can_fall_back_to(&call));
            candidates.min_by_key(|index| operations[*index].end_us.abs_diff(first.start_us))
        } else if first.is_retry {
            latest_by_client.get(&first.client).copied()
        } else {
            None
        };

        let index = match earlier {
            Some(index) => {
                operations[index].extend(&call);
                failures.retain(|failure| *failure != index);
                index
            }
            None => {
                operations.push(call);
                operations.len() - 1
            }
        };
        latest_by_client.insert(first.client, index);
        if is_inferred && !is_write(&first.operation) && !operations[index].is_served() {
            failures.push(index);
        }
    }
    operations
}

/// Gives each call or operation its client, weight and phase, and drops those outside the measured period.
fn to_logical_calls<'e>(experiment: &Experiment, joined: &[Attempts<'e>]) -> Vec<LogicalCall<'e>> {
    let edges_us = experiment.faults.iter().map(Period::of).flat_map(|fault| [fault.from_us, fault.until_us]);
    let mut changes_us = Vec::from_iter(elections(experiment).iter().map(|election| election.at_us).chain(edges_us));
    changes_us.sort_unstable();

    let mut threads =
        Threads::of(&Vec::from_iter(joined.iter().filter(|call| experiment.is_by_application(call.first))));
    let mut calls: Vec<LogicalCall<'e>> = Vec::new();
    // The index in `calls` of each client's latest call.
    let mut latest_by_client = BTreeMap::new();
    for attempts in joined {
        let Attempts { first, last, end_us, .. } = *attempts;
        let client = if experiment.is_by_application(first) {
            experiment.clients.len() + threads.assign(attempts)
        } else {
            first.client
        };

        // The pause before a call is added to the weight of the previous one.
        if let Some(previous) = latest_by_client.insert(client, calls.len())
            && first.start_us < experiment.load_until_us
        {
            let previous = &mut calls[previous];
            previous.weight_us += first.start_us.saturating_sub(previous.end_us).min(PAUSE_US_MAX);
        }
        calls.push(LogicalCall {
            client,
            region: &first.region,
            node: first.node,
            is_write: is_write(&first.operation),
            is_cross_region: matches!(first.operation.as_str(), "ReplicateKey" | "UpdatePrimaryRegion"),
            start_us: first.start_us,
            end_us,
            excluded_us: 0,
            is_served: attempts.is_served(),
            is_rejected: attempts.is_served() && last.outcome.response().is_none(),
            is_retried: attempts.is_retried,
            has_fallback: !attempts.earlier_regions.is_empty(),
            weight_us: end_us.saturating_sub(first.start_us),
            needs_leader: is_write(&first.operation) || !matches!(last.reads.as_deref(), Some("local" | "eventual")),
            phase: changes_us.partition_point(|at_us| *at_us <= first.start_us),
        });
    }

    let from_us = first_success_or_fault_us(experiment);
    let counts_first_calls = begins_when_ready(experiment);
    calls
        .retain(|call| (counts_first_calls || Some(call.end_us) > from_us) && call.start_us < experiment.load_until_us);
    calls
}

/// Distributes an application's calls over its threads, which its requests do not name.
///
/// Availability is a share of the clients' time. Four threads with fast calls look like one client until they all wait,
/// so an outage would weigh four times too much. So would one thread's wait, while the other three go on calling. The
/// waits therefore decide how many threads the application is taken to have, and those take turns.
struct Threads {
    count: usize,
    /// When each thread became idle. The entries beyond `count` take the calls for which all threads are busy.
    idle_from_us: Vec<u64>,
}

impl Threads {
    /// Returns the threads behind calls that are in order of their start: at least as many as ever waited at once.
    fn of(calls: &[&Attempts<'_>]) -> Self {
        let mut waiting = Self { count: 0, idle_from_us: Vec::new() };
        for call in calls.iter().filter(|call| Self::is_wait(call)) {
            waiting.assign(call);
        }
        let count = waiting.idle_from_us.len().max(Self::count_by_rate(calls).min(ESTIMATED_THREADS_MAX));
        Self { count, idle_from_us: vec![0; count] }
    }

    /// Estimates the number of threads from the calls that the waits displaced. If the rate of calls falls by a tenth
    /// while one thread waits, there are ten. Returns 0 if there is nothing to compare.
    fn count_by_rate(calls: &[&Attempts<'_>]) -> usize {
        // The application is *blocked* while any call waits.
        let (mut waits, mut waited_us) = (0.0, 0);
        let (mut blocked_us, mut blocked_until_us) = (0, 0);
        let (mut served_while_blocked, mut served_otherwise) = (0.0, 0.0);
        for call in calls {
            let start_us = call.first.start_us;
            if Self::is_wait(call) {
                waits += 1.0;
                waited_us += call.end_us - start_us;
                blocked_us += call.end_us.saturating_sub(start_us.max(blocked_until_us));
                blocked_until_us = blocked_until_us.max(call.end_us);
            } else if call.is_served() && start_us < blocked_until_us {
                served_while_blocked += 1.0;
            } else if call.is_served() {
                served_otherwise += 1.0;
            }
        }

        let span_us = calls.iter().map(|call| call.end_us - calls[0].first.start_us).max().unwrap_or(0);
        if blocked_us == 0 || blocked_us == span_us {
            return 0;
        }
        let usual_rate = served_otherwise / (span_us - blocked_us) as f64;
        // Even an application that starts a thread for each call has lost the calls that waited.
        let displaced = f64::max(usual_rate * blocked_us as f64 - served_while_blocked, waits);
        (usual_rate * waited_us as f64 / displaced).round() as usize
    }

    fn is_wait(call: &Attempts<'_>) -> bool {
        call.end_us >= call.first.start_us + STALL_US
    }

    /// Returns the thread of the next call.
    fn assign(&mut self, call: &Attempts<'_>) -> usize {
        let idle = (0..self.idle_from_us.len()).filter(|thread| self.idle_from_us[*thread] <= call.first.start_us);
        let chosen = idle.min_by_key(|thread| if *thread < self.count { self.idle_from_us[*thread] } else { u64::MAX });
        let thread = chosen.unwrap_or(self.idle_from_us.len());

        self.idle_from_us.resize(self.idle_from_us.len().max(thread + 1), 0);
        self.idle_from_us[thread] = if Self::is_wait(call) { call.end_us - HANG_UP_DELAY_US } else { call.end_us };
        thread
    }
}

#[cfg(test)]
mod tests;
