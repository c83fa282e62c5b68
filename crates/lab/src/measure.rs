//! The measurements of one run: availability, latency, failover, staleness and multi-Region convergence.
//!
//! The measurements are computed from the recorded experiment, so they mean the same for a simulation and for real
//! processes. They cover the calls from the first successful one, or from an earlier fault, until the clients are told
//! to stop. A call is *served* if KMS executed or rejected it. Counts, availability and latency cover *operations*: what
//! an application wanted, with its retries and its fallback to another Region. Outages are those of a Region, so they
//! cover the calls to that Region, whether or not another one then served them. `operations` builds both lists.
//!
//! The *members* of a multi-Region key are its primary key and its replicas. The key is *settled* while it has a
//! primary and no member is `Creating` or `Updating`.
//!
//! Availability is a share of time. A call, or a client's series of failed calls, that takes more than a second is
//! unavailable for its whole length. The rest of a client's time counts for the share of its calls that were served,
//! separately between any two *changes*: an election, or a fault's start or end. `availability_percent` covers each
//! call and up to 200 ms of the pause after it.

mod cleanup;
mod evidence;
mod failover;
mod impact;
mod latency;
pub(crate) mod metrics;
#[cfg(test)]
mod model_test;
mod observations;
mod operations;
mod quorum;
mod spread;
mod text;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{KeyState, NodeId};
use serde::{Deserialize, Serialize};

use crate::experiment::{Experiment, FaultWindow, LeaderObservation, MemberObservation};
use crate::scenario::{Component, RecordedFault};

use cleanup::Cleanup;
use failover::failovers;
pub use impact::{FaultImpact, impact_table, impacts};
pub(crate) use impact::{IMPACTS_LEGEND, LATENCY_LEGEND, latency_rows};
pub(crate) use latency::FAILED;
pub use latency::Latency;
pub(crate) use metrics::TOPICS;
pub use metrics::{METRICS, Metric};
use observations::{Observations, Span};
pub(crate) use operations::OPERATIONS_RULE;
use operations::{measured_calls, measured_operations};
pub use spread::Spread;
pub(crate) use text::{Caveat, METRICS_LEGEND, unobserved_note};
pub use text::{SIMULATION_LEGEND, paragraph};
pub(crate) use timeline::STALL_US;

/// The longest pause between two calls of a client that counts towards the time of the first call. It covers the pauses
/// of the built-in clients.
const PAUSE_US_MAX: u64 = 200_000;

/// A call that takes longer than this counts as unavailable. Otherwise an outage that is shorter than the timeout would
/// not be visible.
const DEADLINE_US: u64 = 1_000_000;

/// An election or a stall up to this long after the end of a fault is still attributed to the fault.
const AFTERMATH_US: u64 = 2_000_000;

/// The measurements of one run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Measurements {
    /// The values by metric name. A metric is absent if the run had nothing to measure for it.
    pub values: BTreeMap<String, f64>,
    /// The names of the durations that the lab's clean-up cut short.
    #[serde(skip)]
    pub lower_bounds: BTreeSet<String>,
    /// For each duration that began and ended with a fault, the length of that fault in milliseconds.
    #[serde(skip)]
    pub fault_lengths_ms: BTreeMap<String, f64>,
    /// The calls behind each share, in words such as `3 of 40 failed`. The first is the most important.
    #[serde(skip)]
    pub counts: BTreeMap<String, Vec<String>>,
}

impl Measurements {
    /// Measures an experiment, without the effects of the lab's clean-up.
    pub fn of(experiment: &Experiment) -> Self {
        let cleanup = Cleanup::of(experiment);
        let mut measured = Self::excluding(&cleanup, experiment);
        if cleanup.has_faults() {
            for (name, whole) in Self::excluding(&Cleanup::ignored(experiment), experiment).values {
                let is_wait = Metric::named(&name).is_some_and(Metric::is_wait);
                if is_wait && measured.values.get(&name).is_some_and(|value| *value < whole) {
                    measured.lower_bounds.insert(name);
                }
            }
        }
        measured
    }

    /// Measures an experiment as if it had cleared its remaining faults itself.
    pub(crate) fn including_cleanup(experiment: &Experiment) -> Self {
        let mut load_until_us = experiment.load_until_us;
        // Real processes take a while to restart, and the clients go on calling meanwhile.
        if !experiment.simulated {
            let fault_ends_us = experiment.faults.iter().filter_map(|fault| fault.until_us);
            load_until_us = fault_ends_us.fold(load_until_us, u64::max);
        }
        let extended = Experiment { load_until_us, ..experiment.clone() };
        Self::excluding(&Cleanup::ignored(&extended), &extended)
    }

    fn excluding<'e>(cleanup: &Cleanup<'e>, experiment: &'e Experiment) -> Self {
        let run = Observations::of(experiment, cleanup);
        let mut measured = Self { lower_bounds: run.unfinished_outages(cleanup), ..Self::default() };
        for metric in &METRICS {
            let Some(value) = (metric.value)(&run) else { continue };
            measured.values.insert(metric.name.to_owned(), value);
            let counts = metric.counts.map(|counts| counts(&run)).filter(|counts| !counts.is_empty());
            measured.counts.extend(counts.map(|counts| (metric.name.to_owned(), counts)));

            let span = (metric.spans)(&run).into_iter().find(|span| span.period.length_ms() == value);
            if let Some(length_ms) = span.and_then(|span| span.fault_length_ms(experiment, metric.early_us)) {
                measured.fault_lengths_ms.insert(metric.name.to_owned(), length_ms);
            }
        }
        measured
    }
}

/// Returns the length in milliseconds of the fault that a script's line waited out in this period, if it did.
pub(crate) fn awaited_fault_ms(experiment: &Experiment, from_us: u64, until_us: u64) -> Option<f64> {
    let early_us = 0;
    Span { region: None, period: Period { from_us, until_us } }.fault_length_ms(experiment, early_us)
}

/// Formats a value with two decimals below 1, one decimal below 100, and no decimals from 100 on. A value is never
/// rounded down to 0 or up to 100, because those would mean "none" and "all".
pub fn format_rounded(value: f64) -> String {
    /// A difference below this is an error of floating-point arithmetic.
    const NOISE: f64 = 1e-9;
    match value {
        NOISE..0.005 => format!("{:.3}", value.max(0.001)),
        0.005..0.995 => format!("{value:.2}").trim_end_matches('0').to_owned(),
        _ if value < 100.0 - NOISE => format!("{:.1}", value.min(99.9)).trim_end_matches(".0").to_owned(),
        _ => format!("{value:.0}"),
    }
}

/// Returns the nearest-rank percentile of sorted values.
pub(crate) fn percentile<T: Copy>(sorted: &[T], percent: usize) -> Option<T> {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied()
}

/// A call together with all of its retries, and in a list of operations also with its fallbacks.
#[derive(Clone, Copy)]
pub(crate) struct LogicalCall<'e> {
    client: usize,
    /// The Region of the first attempt.
    pub(crate) region: &'e str,
    /// The node that the client chose, or `None` for the endpoint.
    node: Option<NodeId>,
    is_write: bool,
    /// Whether the call waits for another Region.
    is_cross_region: bool,
    pub(crate) start_us: u64,
    pub(crate) end_us: u64,
    /// For how long the call went on after the clean-up, if `end_us` is the time of the clean-up.
    excluded_us: u64,
    /// Whether KMS executed or rejected the last attempt.
    pub(crate) is_served: bool,
    /// Whether KMS rejected the last attempt.
    is_rejected: bool,
    /// Whether the call took more than one attempt in one Region.
    pub(crate) is_retried: bool,
    /// Whether the client also tried another Region.
    has_fallback: bool,
    /// The time that the client spent on the call, including the pause that follows. Availability is weighted by this
    /// time, because a blocked client makes few calls, so a share of calls would hide an outage.
    weight_us: u64,
    /// Whether the call is a write, or a read that only a Region with a leader serves.
    needs_leader: bool,
    /// How many elections, and starts and ends of faults, came before the call.
    phase: usize,
}

impl LogicalCall<'_> {
    fn period(&self) -> Period {
        Period { from_us: self.start_us, until_us: self.end_us }
    }

    /// Returns whether the client then paused for longer than the built-in clients do, before a call of any kind.
    fn precedes_rest(&self) -> bool {
        self.weight_us >= self.period().length_us() + PAUSE_US_MAX
    }

    /// Returns whether the call was served within `DEADLINE_US`.
    fn is_in_time(&self) -> bool {
        self.is_served && self.period().length_us() + self.excluded_us <= DEADLINE_US
    }
}

/// A period of a run.
#[derive(Clone, Copy)]
struct Period {
    from_us: u64,
    until_us: u64,
}

impl Period {
    fn new(from_us: u64, until_us: u64) -> Self {
        Self { from_us, until_us }
    }

    fn of(fault: &FaultWindow) -> Self {
        Self::new(fault.from_us, fault.until_us.unwrap_or(u64::MAX))
    }

    fn length_us(&self) -> u64 {
        self.until_us.saturating_sub(self.from_us)
    }

    fn length_ms(&self) -> f64 {
        self.length_us() as f64 / 1e3
    }

    fn overlaps(&self, from_us: u64, until_us: u64) -> bool {
        self.from_us <= until_us && from_us <= self.until_us
    }

    /// Returns the part of this period between two times. Its length is zero if there is none.
    fn intersection(&self, from_us: u64, until_us: u64) -> Self {
        Self { from_us: self.from_us.max(from_us), until_us: self.until_us.min(until_us) }
    }
}

/// Returns the time of the first success or the first fault, whichever is earlier.
fn first_success_or_fault_us(experiment: &Experiment) -> Option<u64> {
    let success_times =
        experiment.calls.iter().filter(|call| call.outcome.response().is_some()).filter_map(|call| call.end_us);
    success_times.chain(experiment.faults.iter().map(|fault| fault.from_us)).min()
}

/// Returns whether the clients begin only once the cluster is ready, so that their first calls count too.
fn begins_when_ready(experiment: &Experiment) -> bool {
    !experiment.script.is_empty() || experiment.has_application()
}

/// Returns the period that the timelines cover: from the first measured call or an earlier fault, until the clients
/// have stopped. It omits the time for which the first calls wait for the cluster to start.
fn measured_period(experiment: &Experiment, calls: &[LogicalCall<'_>]) -> Period {
    let starts_us = calls.iter().map(|call| call.start_us).chain(experiment.faults.iter().map(|fault| fault.from_us));
    let ready_us = if begins_when_ready(experiment) { None } else { first_success_or_fault_us(experiment) };

    // An application stops by itself, so the time after both its last call and the last fault hides nothing.
    let mut stop_us = experiment.load_until_us;
    if experiment.has_application() {
        stop_us = stop_us.min(experiment.faults.iter().map(|fault| Period::of(fault).until_us).max().unwrap_or(0));
    }
    Period {
        from_us: starts_us.min().max(ready_us).unwrap_or(0),
        until_us: calls.iter().map(|call| call.end_us).fold(stop_us, u64::max),
    }
}

/// Returns each client's calls, and the share of each call's time that counts as available.
///
/// A call, or a series of failures, that takes longer than `DEADLINE_US` has none. The other calls of a phase all get
/// the share of them that was served. An error that returns at once therefore weighs as much as a success.
fn served_shares<'e>(calls: &[LogicalCall<'e>]) -> Vec<(Vec<LogicalCall<'e>>, Vec<f64>)> {
    let of_client = |calls: &[LogicalCall<'e>]| {
        let mut brief = Vec::new();
        let mut index = 0;
        for series in calls.chunk_by(|one, next| !one.is_served && !next.is_served) {
            let last = series[series.len() - 1];
            if last.end_us + last.excluded_us <= series[0].start_us + DEADLINE_US {
                brief.extend(index..index + series.len());
            }
            index += series.len();
        }

        let mut shares = vec![0.0; calls.len()];
        for phase in brief.chunk_by(|one, next| calls[*one].phase == calls[*next].phase) {
            let served = phase.iter().filter(|index| calls[**index].is_served).count();
            phase.iter().for_each(|index| shares[*index] = served as f64 / phase.len() as f64);
        }
        (calls.to_vec(), shares)
    };
    let mut calls = calls.to_vec();
    calls.sort_by_key(|call| call.client);
    calls.chunk_by(|one, next| one.client == next.client).map(of_client).collect()
}

/// Returns the percentage of the clients' time in which they were served within `DEADLINE_US`.
fn availability(calls: &[LogicalCall<'_>]) -> Option<f64> {
    let shares = served_shares(calls).into_iter().flat_map(|(calls, shares)| calls.into_iter().zip(shares));
    let available_us = shares.map(|(call, share)| share * call.weight_us as f64).sum();
    percent(available_us, calls.iter().map(|call| call.weight_us).sum())
}

fn percent(amount: f64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| 100.0 * (amount / whole as f64))
}

/// Returns the elections, as the new leader's first observation of itself. Each Region's first election is omitted.
pub(crate) fn elections(experiment: &Experiment) -> Vec<&LeaderObservation> {
    let mut highest_by_region = BTreeMap::new();
    let mut terms_by_region: BTreeMap<&str, BTreeMap<NodeId, u64>> = BTreeMap::new();
    let mut elections = Vec::new();
    for observation in &experiment.leaders {
        let LeaderObservation { at_us, node, term, leader, .. } = *observation;
        let region = observation.region.as_str();

        // A restored Region counts its terms from the start.
        let terms = terms_by_region.entry(region).or_default();
        let has_gone_back = term > 0 && terms.insert(node, term).is_some_and(|previous| term < previous);
        if has_gone_back && experiment.restored_at_us.is_some_and(|restored_us| restored_us <= at_us) {
            terms.clear();
            highest_by_region.insert(region, (0, 0));
        }

        // A leader is new if it exceeds the Region's highest term and node so far. The first one initializes that value.
        if leader == Some(node) {
            let highest = highest_by_region.entry(region).or_insert((term, node));
            if *highest < (term, node) {
                *highest = (term, node);
                elections.push(observation);
            }
        }
    }
    elections
}

/// Returns whether a fault applies to a Region. All Regions share the key stores.
pub(crate) fn is_in_region(fault: &FaultWindow, region: &str) -> bool {
    fault.region.as_deref().is_none_or(|faulty| faulty == region) || fault.affects(&[Component::KeyStores])
}

/// Returns whether a multi-Region key has a primary, or has been deleted in all Regions.
fn has_primary(members: &[&MemberObservation]) -> bool {
    members.is_empty() || members.iter().any(|member| member.primary)
}

/// Returns whether a multi-Region key has a primary, and none of its members is in a transient state.
fn is_settled(members: &[&MemberObservation]) -> bool {
    has_primary(members) && !has_state(members, KeyState::Creating) && !has_state(members, KeyState::Updating)
}

fn has_state(members: &[&MemberObservation], state: KeyState) -> bool {
    members.iter().any(|member| member.state.as_deref() == Some(state.name()))
}

/// Returns each period in which a condition on a multi-Region key's primary and replicas did not hold.
fn periods_violating(experiment: &Experiment, condition: impl Fn(&[&MemberObservation]) -> bool) -> Vec<Period> {
    let mut members_by_key: BTreeMap<&str, Vec<&MemberObservation>> = BTreeMap::new();
    let mut violated_since: BTreeMap<&str, u64> = BTreeMap::new();
    let mut periods = Vec::new();
    for observation in &experiment.members {
        let members = members_by_key.entry(&observation.key).or_default();
        // Replace the Region's previous observation. An observation without a state means that the member is gone.
        members.retain(|member| member.region != observation.region);
        if observation.state.is_some() {
            members.push(observation);
        }
        if !condition(members) {
            violated_since.entry(&observation.key).or_insert(observation.at_us);
        } else if let Some(from_us) = violated_since.remove(observation.key.as_str()) {
            periods.push(Period { from_us, until_us: observation.at_us });
        }
    }
    // No state exists between the observations of one instant.
    periods.retain(|period| period.from_us < period.until_us);
    periods.extend(violated_since.into_values().map(|from_us| Period { from_us, until_us: experiment.ended_us }));
    periods
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches percentiles that are off by one, and a percentile of no values.
    #[test]
    fn percentiles_are_nearest_ranks() {
        let values: Vec<u64> = (1..=200).collect();
        let of = |percent| percentile(&values, percent).unwrap();
        assert_eq!([of(50), of(99), of(100)], [100, 198, 200]);
        assert_eq!(percentile(&[7], 50), Some(7));
        assert_eq!(percentile::<u64>(&[], 50), None);
    }

    /// Catches elections that are missed because a restore has taken the terms back, or that then count once per node.
    #[test]
    fn the_elections_after_a_restore_count() {
        let observe =
            |(at_us, node, term, leader)| LeaderObservation { at_us, region: "a".to_owned(), node, term, leader };
        let before = [(1, 1, 7, Some(1)), (2, 2, 7, Some(1))];
        let after =
            [(11, 1, 1, None), (12, 1, 2, Some(1)), (13, 2, 2, Some(1)), (14, 1, 2, Some(1)), (15, 2, 3, Some(2))];
        let leaders = before.into_iter().chain(after).map(observe).collect();
        let experiment = Experiment { leaders, restored_at_us: Some(10), ..Experiment::default() };
        assert_eq!(Vec::from_iter(elections(&experiment).iter().map(|election| election.at_us)), [12, 15]);
    }

    /// Catches an availability that is rounded up to 100 %, and a stale age that is rounded down to zero.
    #[test]
    fn rounding_never_makes_all_or_none() {
        let texts = [0.0, 0.000_2, 0.003, 0.5, 14.0, 99.99, 100.0, 710.4].map(format_rounded);
        assert_eq!(texts, ["0", "0.001", "0.003", "0.5", "14", "99.9", "100", "710"]);
    }

    /// Catches an outage that is weighted as a single call, startup and final reads that count as load, a first
    /// election that counts as a failover, and a period without a primary that is confused with the whole move.
    #[test]
    fn a_known_history_has_known_measurements() {
        let call = |(start_ms, end_ms, operation, succeeded): (u64, u64, &str, bool)| {
            let words = [operation, if succeeded { "ok" } else { "fails" }];
            metrics::tests::call(start_ms * 1_000, end_ms * 1_000, None, &words)
        };
        let events = "1100 1800 fault crash @1, 1600 1600 elected @2, 1650 1650 elected @2, 1900 1900 elected @3";
        let member = |(at_ms, region, state, primary): (u64, &str, &'static str, bool)| MemberObservation {
            at_us: at_ms * 1_000,
            key: "mrk-1".to_owned(),
            region: region.to_owned(),
            state: Some(state.into()),
            primary,
        };
        let mut experiment = Experiment {
            // Start (ms), end (ms), operation, whether it succeeded.
            calls: [
                (0, 900, "CreateKey", true),
                (1_000, 1_010, "Encrypt", true),
                (1_100, 1_900, "TagResource", false),
                (1_900, 2_000, "TagResource", true),
                (9_000, 9_999, "Encrypt", false),
            ]
            .map(call)
            .into(),
            load_until_us: 2_000_000,
            // Time (ms), Region, key state, whether it is the primary.
            members: [
                (0, "a", "Enabled", true),
                (0, "b", "Creating", false),
                (20, "b", "Enabled", false),
                (100, "a", "Updating", true),
                (200, "a", "Updating", false),
                (240, "b", "Enabled", true),
                (300, "a", "Enabled", false),
            ]
            .map(member)
            .into(),
            ..metrics::tests::run_with(events)
        };

        // Real clients go on calling while the lab restarts a node, and `expect metric` must see those calls.
        let ended_early = Experiment { load_until_us: 1_100_000, ..experiment.clone() };
        assert_eq!(Measurements::of(&ended_early).values["failed_calls"], 0.0);
        assert_eq!(Measurements::including_cleanup(&ended_early).values["failed_calls"], 1.0);

        let measured = Measurements::of(&experiment);
        let items = METRICS.iter().filter_map(|metric| Some(format!("{} {}", metric.label, measured.text(metric)?)));
        assert_eq!(
            crate::formatting::list(items),
            "sub-second availability 20 % (1 of 3 failed), read availability 10 % (0 of 1 failed), \
             p50 10 ms (omits failures), p99 100 ms (omits failures), read p50 10 ms (none sent in a fault), \
             mean failover 500 ms, elections 2, stale reads within a Region 0 % (0 of 1), \
             mean Creating or Updating 110 ms, mean no primary 40 ms, longest outage 900 ms, \
             max 100 ms (omits failures), \
             longest failover 500 ms, longest Creating or Updating 200 ms, \
             longest no primary 40 ms, Creating p50 20 ms, \
             Creating p99 20 ms, Updating p50 200 ms, Updating p99 200 ms, no primary p50 40 ms, no primary p99 40 ms, \
             write availability 0 % while observed (1 of 2 failed), write p50 100 ms (omits failures), \
             write p99 100 ms (omits failures), read p99 10 ms (none sent in a fault), \
             longest outage of writes 900 ms or more, \
             longest outage of reads 900 ms (inferred from blocked writes), \
             writes unobserved 10 %, reads unobserved 0 %, measured time 1000 ms, \
             calls 3, failed calls 1, failed reads 0 (none sent in a fault), failed writes 1, \
             retried calls 0, rejected calls 0, \
             slowest failure 800 ms, in-fault writes failed 100 % (1 of 1 failed), in-fault write p50 failed, \
             in-fault write p99 failed, calm read p50 10 ms, calm read p99 10 ms, in-fault longest wait 800 ms"
        );
        assert!(measured.to_string().contains("No call observed writes for 10 % of the time."));
        let [impact] = &impacts(&experiment)[..] else {
            panic!("expected exactly one impact, for the one fault in the one Region")
        };
        assert_eq!(
            (impact.calls, impact.failed, impact.write_outage_ms, impact.failover_ms),
            (1, 1, Some(900.0), Some(500.0))
        );

        // A failed attempt does not count as a failure if its retry succeeds.
        experiment.calls[3].is_retry = true;
        let measured = Measurements::of(&experiment).values;
        assert_eq!((measured["availability_percent"], measured["max_ms"]), (100.0, 900.0));
        assert_eq!((measured["failed_calls"], measured["retried_calls"]), (0.0, 1.0));
    }
}
