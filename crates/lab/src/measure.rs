//! The measurements of one run: availability, latency, failover, staleness and multi-Region convergence.
//!
//! They are computed from the recorded experiment, so they mean the same for a simulation and for real processes. They
//! cover the calls from the first successful one, or from an earlier fault, until the clients are told to stop.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::experiment::{Call, Experiment, MemberSeen, Outcome, is_write};
use crate::judge::stale_read_ages;

/// One thing that is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metric {
    /// The name in JSON and CSV files.
    pub name: &'static str,
    /// The name in tables and plots.
    pub label: &'static str,
    /// `%`, `ms`, or empty for a count.
    pub unit: &'static str,
    /// The definition.
    pub about: &'static str,
}

const fn metric(
    name: &'static str,
    label: &'static str,
    unit: &'static str,
    about: &'static str,
) -> Metric {
    Metric {
        name,
        label,
        unit,
        about,
    }
}

/// All metrics, in the order in which they are shown.
pub const METRICS: [Metric; 11] = [
    metric(
        "availability_percent",
        "availability",
        "%",
        "The share of the clients' time that was spent on calls that KMS executed or rejected within one second.",
    ),
    metric(
        "read_availability_percent",
        "read availability",
        "%",
        "The same, for reads and cryptographic calls only.",
    ),
    metric(
        "p50_ms",
        "p50",
        "ms",
        "The median latency of the calls that KMS executed or rejected.",
    ),
    metric(
        "p99_ms",
        "p99",
        "ms",
        "The 99th percentile of that latency.",
    ),
    metric(
        "read_p50_ms",
        "read p50",
        "ms",
        "The median latency of the reads and cryptographic calls among them.",
    ),
    metric(
        "failover_ms",
        "failover",
        "ms",
        "The mean time from the start of a fault to the first new leader that the Region elects during it.",
    ),
    metric(
        "leader_changes",
        "leader changes",
        "",
        "The number of elections after each Region's first one.",
    ),
    metric(
        "stale_reads_percent",
        "stale reads",
        "%",
        "The share of reads that missed a write that had completed before they started.",
    ),
    metric(
        "stale_age_ms",
        "stale age",
        "ms",
        "The median time from the completion of the missed write to the start of a stale read.",
    ),
    metric(
        "convergence_ms",
        "convergence",
        "ms",
        "The mean time for which a multi-Region key had a member in the state Creating or Updating, or no primary.",
    ),
    metric(
        "no_primary_ms",
        "no primary",
        "ms",
        "The mean time from one Region's stepping down as the primary to the next Region's stepping up.",
    ),
];

/// The longest pause of a built-in client between two calls, which counts towards the first of them.
const PAUSE_US_MAX: u64 = 200_000;

/// A slower call counts as unavailable. Otherwise an outage that is shorter than the timeout would not show.
const DEADLINE_US: u64 = 1_000_000;

/// How long after the end of a fault an election can still be its result.
const FAILOVER_GRACE_US: u64 = 2_000_000;

/// The values of one run by metric name. A metric that the run gave no occasion to measure is absent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Measurements(pub BTreeMap<String, f64>);

impl Measurements {
    /// Measures an experiment.
    pub fn of(experiment: &Experiment) -> Self {
        let is_done = |call: &&Call| matches!(call.outcome, Outcome::Done(_));
        let from_us = experiment
            .calls
            .iter()
            .filter(is_done)
            .filter_map(|call| call.end_us)
            .chain(experiment.faults.iter().map(|fault| fault.from_us))
            .min();
        let in_load = |call: &&Call| {
            call.end_us.is_none_or(|end_us| Some(end_us) > from_us)
                && call.start_us < experiment.load_until_us
        };
        let calls: Vec<&Call> = experiment.calls.iter().filter(in_load).collect();
        let all = spans(&calls, experiment.ended_us);
        let reads: Vec<_> = all
            .iter()
            .copied()
            .filter(|(call, _)| !is_write(&call.operation))
            .collect();
        let answered_reads = latencies(&reads).len();
        let ages = stale_read_ages(experiment).filter(|_| answered_reads > 0);
        let elections = elections(experiment);
        let percentile_ms = |mut values: Vec<u64>, percent| {
            values.sort_unstable();
            percentile(&values, percent).map(|us| us as f64 / 1e3)
        };
        let is_settled = |members: &[&MemberSeen]| {
            let is_transient = |member: &&MemberSeen| {
                matches!(member.state.as_deref(), Some("Creating" | "Updating"))
            };
            has_primary(members) && !members.iter().any(is_transient)
        };
        let values = [
            availability(&all),
            availability(&reads),
            percentile_ms(latencies(&all), 50),
            percentile_ms(latencies(&all), 99),
            percentile_ms(latencies(&reads), 50),
            mean_ms(&failovers(experiment, &elections)),
            Some(elections.len() as f64),
            ages.as_ref()
                .map(|ages| (100.0 * ages.len() as f64 / answered_reads as f64).min(100.0)),
            ages.and_then(|ages| percentile_ms(ages, 50)),
            mean_ms(&episodes(experiment, is_settled)),
            mean_ms(&episodes(experiment, has_primary)),
        ];
        let named = METRICS.iter().zip(values);
        Self(
            named
                .filter_map(|(metric, value)| Some((metric.name.to_owned(), value?)))
                .collect(),
        )
    }
}

impl fmt::Display for Measurements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let measured = METRICS.iter().filter_map(|metric| {
            let value = rounded(*self.0.get(metric.name)?);
            Some(
                format!("{} {value} {}", metric.label, metric.unit)
                    .trim_end()
                    .to_owned(),
            )
        });
        writeln!(f, "  measured: {}", crate::wording::list(measured))
    }
}

/// Formats a value with two decimals below 1, one below 100, and none above.
pub fn rounded(value: f64) -> String {
    match value {
        0.005..0.995 => format!("{value:.2}").trim_end_matches('0').to_owned(),
        ..99.95 => format!("{value:.1}").trim_end_matches(".0").to_owned(),
        _ => format!("{value:.0}"),
    }
}

/// Returns the nearest-rank percentile of sorted values.
pub(crate) fn percentile<T: Copy>(sorted: &[T], percent: usize) -> Option<T> {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied()
}

fn mean_ms(durations_us: &[u64]) -> Option<f64> {
    let sum: u64 = durations_us.iter().sum();
    (!durations_us.is_empty()).then(|| sum as f64 / durations_us.len() as f64 / 1e3)
}

fn is_answered(call: &Call) -> bool {
    matches!(call.outcome, Outcome::Done(_) | Outcome::Refused { .. })
}

/// Returns each call with the time that its client spent on it. A blocked client makes few calls, so a share of calls
/// would hide an outage.
fn spans<'e>(calls: &[&'e Call], ended_us: u64) -> Vec<(&'e Call, u64)> {
    let mut next_start: BTreeMap<usize, u64> = BTreeMap::new();
    let spans = calls.iter().rev().map(|call| {
        let end_us = call.end_us.unwrap_or(ended_us);
        let next_us = next_start
            .insert(call.client, call.start_us)
            .unwrap_or(end_us);
        (
            *call,
            next_us
                .clamp(end_us, end_us + PAUSE_US_MAX)
                .saturating_sub(call.start_us),
        )
    });
    spans.collect()
}

fn availability(spans: &[(&Call, u64)]) -> Option<f64> {
    let total: u64 = spans.iter().map(|(_, us)| us).sum();
    let answered: u64 = spans
        .iter()
        .filter(|(call, _)| is_answered(call) && call.end_us <= Some(call.start_us + DEADLINE_US))
        .map(|(_, us)| us)
        .sum();
    (total > 0).then(|| 100.0 * answered as f64 / total as f64)
}

fn latencies(spans: &[(&Call, u64)]) -> Vec<u64> {
    let answered = spans.iter().filter(|(call, _)| is_answered(call));
    answered
        .filter_map(|(call, _)| Some(call.end_us?.saturating_sub(call.start_us)))
        .collect()
}

/// Returns the Region and time of each election after the Region's first.
fn elections(experiment: &Experiment) -> Vec<(&str, u64)> {
    let mut latest = BTreeMap::new();
    let mut elections = Vec::new();
    for seen in experiment
        .leaders
        .iter()
        .filter(|seen| seen.leader == Some(seen.node))
    {
        let ballot = (seen.term, seen.node);
        let known = latest.entry(seen.region.as_str()).or_insert(ballot);
        if ballot > *known {
            *known = ballot;
            elections.push((seen.region.as_str(), seen.at_us));
        }
    }
    elections
}

/// Returns the time to the first election for each fault that was the latest one in its Region then.
fn failovers(experiment: &Experiment, elections: &[(&str, u64)]) -> Vec<u64> {
    let mut first: BTreeMap<usize, u64> = BTreeMap::new();
    for &(region, at_us) in elections {
        let cause = experiment.faults.iter().rposition(|fault| {
            let is_active = fault.from_us <= at_us
                && fault
                    .until_us
                    .is_none_or(|until_us| at_us <= until_us + FAILOVER_GRACE_US);
            is_active && fault.region.as_ref().is_none_or(|hit| hit == region)
        });
        if let Some(cause) = cause {
            first
                .entry(cause)
                .or_insert(at_us - experiment.faults[cause].from_us);
        }
    }
    first.into_values().collect()
}

fn has_primary(members: &[&MemberSeen]) -> bool {
    members.is_empty() || members.iter().any(|member| member.primary)
}

/// Returns the length of each completed period in which a condition on a multi-Region key's members did not hold.
fn episodes(experiment: &Experiment, holds: impl Fn(&[&MemberSeen]) -> bool) -> Vec<u64> {
    let mut keys: BTreeMap<&str, Vec<&MemberSeen>> = BTreeMap::new();
    let mut since: BTreeMap<&str, u64> = BTreeMap::new();
    let mut lengths = Vec::new();
    for seen in &experiment.members {
        let members = keys.entry(&seen.key).or_default();
        members.retain(|member| member.region != seen.region);
        members.extend(seen.state.is_some().then_some(seen));
        match holds(members) {
            true => lengths.extend(
                since
                    .remove(seen.key.as_str())
                    .map(|from_us| seen.at_us - from_us),
            ),
            false => drop(since.entry(&seen.key).or_insert(seen.at_us)),
        }
    }
    lengths
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::experiment::{FaultWindow, LeaderSeen};

    /// Catches percentiles that are off by one, or of nothing.
    #[test]
    fn percentiles_are_nearest_ranks() {
        let values: Vec<u64> = (1..=200).collect();
        let of = |percent| percentile(&values, percent).unwrap();
        assert_eq!([of(50), of(99), of(100)], [100, 198, 200]);
        assert_eq!(percentile(&[7], 50), Some(7));
        assert_eq!(percentile::<u64>(&[], 50), None);
    }

    /// Catches an outage that counts as one call, startup and final reads that count as load, a first election that
    /// counts as a failover, and a move whose gap is confused with its whole length.
    #[test]
    fn a_known_history_has_known_measurements() {
        let region = "us-east-1".to_owned();
        let call = |(start_ms, end_ms, operation, done): (u64, u64, &str, bool)| Call {
            client: 0,
            start_us: start_ms * 1_000,
            end_us: Some(end_ms * 1_000),
            region: region.clone(),
            node: None,
            operation: operation.to_owned(),
            caller: None,
            reads: None,
            input: Value::Null,
            outcome: if done {
                Outcome::Done(Value::Null)
            } else {
                Outcome::Unknown(String::new())
            },
        };
        let leads = |(at_ms, node, term): (u64, u64, u64)| LeaderSeen {
            at_us: at_ms * 1_000,
            region: region.clone(),
            node,
            term,
            leader: Some(node),
        };
        let member =
            |(at_ms, region, state, primary): (u64, &str, &'static str, bool)| MemberSeen {
                at_us: at_ms * 1_000,
                key: "mrk-1".to_owned(),
                region: region.to_owned(),
                state: Some(state.into()),
                primary,
            };
        let experiment = Experiment {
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
            leaders: [(700, 1, 1), (1_600, 2, 2), (1_650, 2, 2), (1_900, 3, 3)]
                .map(leads)
                .into(),
            faults: vec![FaultWindow {
                kind: "crash".into(),
                what: String::new(),
                region: Some(region.clone()),
                nodes: vec![1],
                from_us: 1_100_000,
                until_us: Some(1_800_000),
                effects: Some(1),
            }],
            members: [
                (0, "a", "Enabled", true),
                (0, "b", "Enabled", false),
                (100, "a", "Updating", true),
                (200, "a", "Updating", false),
                (240, "b", "Enabled", true),
                (300, "a", "Enabled", false),
            ]
            .map(member)
            .into(),
            ..Experiment::default()
        };
        assert_eq!(
            Measurements::of(&experiment).to_string(),
            "  measured: availability 20 %, read availability 100 %, p50 10 ms, p99 100 ms, read p50 10 ms, failover 500 ms, leader changes 2, stale reads 0 %, convergence 200 ms, no primary 40 ms\n"
        );
    }
}
