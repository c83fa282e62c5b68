//! The calls, timelines and periods of one run, from which every metric is computed.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_checkers::stale_read_ages;
use keyrum_types::KeyState;

use super::cleanup::Cleanup;
use super::failover::failovers;
use super::latency::{BRIEF_FAULT_US, Latency, calls_in_faults, calm_calls};
use super::quorum::leader_kept_quorum;
use super::timeline::{RegionTimelines, STALL_US, Timeline, timelines};
use super::{
    AFTERMATH_US, DEADLINE_US, LogicalCall, Period, has_primary, has_state, is_in_region, is_settled, measured_period,
    percent, percentile,
};
use crate::experiment::{Call, Experiment, FaultWindow, LeaderObservation, is_write};
use crate::formatting::count;
use crate::scenario::{FaultKind, RecordedFault};

/// Reads, which include cryptographic calls, or writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallKind {
    Reads,
    Writes,
}

pub(super) const BOTH: &[CallKind] = &[CallKind::Reads, CallKind::Writes];

impl CallKind {
    /// Returns the argument that belongs to this kind.
    pub(super) fn select<T>(self, for_reads: T, for_writes: T) -> T {
        match self {
            Self::Reads => for_reads,
            Self::Writes => for_writes,
        }
    }
}

/// A period whose length is measured, with its Region if it has only one.
#[derive(Clone, Copy)]
pub(super) struct Span<'e> {
    pub(super) region: Option<&'e str>,
    pub(super) period: Period,
}

impl<'e> Span<'e> {
    fn new(region: &'e str, from_us: u64, until_us: u64) -> Self {
        Self { region: Some(region), period: Period { from_us, until_us } }
    }

    fn of_call(call: &LogicalCall<'e>) -> Self {
        Self::new(call.region, call.start_us, call.end_us)
    }

    fn has(&self, call: &LogicalCall<'_>) -> bool {
        self.region == Some(call.region) && call.start_us < self.period.until_us && self.period.from_us < call.end_us
    }

    /// Returns the length in milliseconds of the fault with which this span began and ended, if there is one. The span
    /// may have ended up to `early_us` before the fault.
    pub(super) fn fault_length_ms(&self, experiment: &Experiment, early_us: u64) -> Option<f64> {
        let Period { from_us, until_us } = self.period;
        let can_block = |fault: &&FaultWindow| {
            fault.skipped.is_none()
                && self.region.is_none_or(|region| is_in_region(fault, region))
                && !fault.known_kind().is_some_and(FaultKind::is_slowdown)
        };
        let difference_us = |fault: &Period| fault.from_us.abs_diff(from_us) + fault.until_us.abs_diff(until_us);
        let coincides = |fault: &Period| {
            let ends_us = fault.until_us.saturating_sub(early_us) + 1..=fault.until_us + AFTERMATH_US;
            ends_us.contains(&until_us) && difference_us(fault) < fault.intersection(from_us, until_us).length_us()
        };

        let faults = experiment.faults.iter().filter(can_block);
        let periods = faults.filter_map(|fault| Some(Period { from_us: fault.from_us, until_us: fault.until_us? }));
        periods.filter(coincides).min_by_key(difference_us).map(|fault| fault.length_ms())
    }
}

/// Returns a percentile of the lengths of these spans.
pub(super) fn percentile_ms(spans: &[Span<'_>], percent: usize) -> Option<f64> {
    let mut periods = Vec::from_iter(spans.iter().map(|span| span.period));
    periods.sort_unstable_by_key(Period::length_us);
    percentile(&periods, percent).map(|period| period.length_ms())
}

/// Returns the mean length of these spans.
pub(super) fn mean_ms(spans: &[Span<'_>]) -> Option<f64> {
    let sum_us: u64 = spans.iter().map(|span| span.period.length_us()).sum();
    (!spans.is_empty()).then(|| sum_us as f64 / spans.len() as f64 / 1e3)
}

/// Returns whether a call is a served read of the load. A `random` client's reads count too: it calls dead nodes on
/// purpose, which distorts the other metrics, but its stale reads are real.
fn is_served_read(experiment: &Experiment, call: &Call) -> bool {
    let is_helper = experiment.unmeasured.contains(&call.client)
        && experiment
            .clients
            .get(call.client)
            .is_some_and(|name| name.starts_with("script/") || name.contains("/setup"));
    !is_helper && !is_write(&call.operation) && call.outcome.is_definite() && call.start_us < experiment.load_until_us
}

fn of_kinds<'c, 'e>(calls: &'c [LogicalCall<'e>], kinds: &[CallKind]) -> impl Iterator<Item = &'c LogicalCall<'e>> {
    calls.iter().filter(|call| kinds.contains(if call.is_write { &CallKind::Writes } else { &CallKind::Reads }))
}

/// Returns each Region's timelines of these kinds, with the Region's name.
fn named_timelines<'t, 'e>(
    timelines: &'t BTreeMap<&'e str, RegionTimelines>,
    kinds: &[CallKind],
) -> Vec<(&'e str, &'t Timeline)> {
    let pairs = timelines.iter().flat_map(|region| kinds.iter().map(move |kind| (region, kind)));
    pairs.map(|((region, both), kind)| (*region, kind.select(&both.reads, &both.writes))).collect()
}

/// What one run showed, without the effects of its clean-up.
pub(super) struct Observations<'e> {
    experiment: &'e Experiment,
    pub(super) measured: Period,
    pub(super) operations: Vec<LogicalCall<'e>>,
    /// The calls that each Region received.
    calls: Vec<LogicalCall<'e>>,
    pub(super) waits_in_faults: Vec<Span<'e>>,
    /// The latency of the reads and of the writes during faults.
    in_faults: [Latency; 2],
    /// The latency of the reads and of the writes that no fault touched.
    calm: [Latency; 2],
    /// The timelines of `calls`, which have the outages.
    timelines: BTreeMap<&'e str, RegionTimelines>,
    /// The timelines of `operations`, which have the availabilities.
    operation_timelines: BTreeMap<&'e str, RegionTimelines>,
    pub(super) elections: Vec<&'e LeaderObservation>,
    pub(super) failovers: Vec<Span<'e>>,
    /// From each missed write to its stale read. `None` if no read was served, or if some could not be classified.
    pub(super) stale_ages: Option<Vec<Span<'e>>>,
    /// The number of reads among which the stale ones are counted.
    pub(super) served_reads: u64,

    // The periods in which a multi-Region key was in each condition.
    pub(super) unsettled: Vec<Span<'e>>,
    pub(super) no_primary: Vec<Span<'e>>,
    pub(super) creating: Vec<Span<'e>>,
    pub(super) updating: Vec<Span<'e>>,
}

impl<'e> Observations<'e> {
    pub(super) fn of(experiment: &'e Experiment, cleanup: &Cleanup<'e>) -> Self {
        let calls = cleanup.calls();
        let operations = cleanup.operations();
        let elections = cleanup.elections();
        let measured = measured_period(experiment, &calls);
        let in_faults = calls_in_faults(experiment, &operations, measured);
        let served_reads = experiment.calls.iter().filter(|call| is_served_read(experiment, call)).count() as u64;
        let stale_ages = if served_reads > 0 { stale_read_ages(experiment) } else { None };

        let failover = |(fault, (region, length_us)): (usize, (&'e str, u64))| {
            let from_us = experiment.faults[fault].from_us;
            Span::new(region, from_us, from_us + length_us)
        };
        let stale_age = |(read, age_us): (usize, u64)| {
            let read = &experiment.calls[read];
            let written_us = read.start_us.saturating_sub(age_us);
            is_served_read(experiment, read).then(|| Span::new(&read.region, written_us, read.start_us))
        };
        let spans = |periods: Vec<Period>| periods.into_iter().map(|period| Span { region: None, period }).collect();

        Self {
            experiment,
            measured,
            waits_in_faults: in_faults.iter().map(Span::of_call).collect(),
            in_faults: Latency::of_reads_and_writes(&in_faults),
            calm: Latency::of_reads_and_writes(&calm_calls(experiment, &operations)),
            timelines: timelines(experiment, &calls, &elections, measured),
            operation_timelines: timelines(experiment, &operations, &elections, measured),
            failovers: failovers(experiment, &calls, &elections).into_iter().map(failover).collect(),
            stale_ages: stale_ages.map(|ages| ages.into_iter().filter_map(stale_age).collect()),
            served_reads,
            unsettled: spans(cleanup.periods_violating(is_settled)),
            no_primary: spans(cleanup.periods_violating(has_primary)),
            creating: spans(cleanup.periods_violating(|members| !has_state(members, KeyState::Creating))),
            updating: spans(cleanup.periods_violating(|members| !has_state(members, KeyState::Updating))),
            operations,
            calls,
            elections,
        }
    }

    /// Counts the operations that meet a condition. A count always has a value.
    pub(super) fn count(&self, condition: fn(&LogicalCall<'_>) -> bool) -> Option<f64> {
        Some(self.operations.iter().filter(|call| condition(call)).count() as f64)
    }

    /// Counts the operations with a fallback, if the run has a second Region.
    pub(super) fn fallbacks(&self) -> Option<f64> {
        if self.experiment.regions.len() > 1 { self.count(|call| call.has_fallback) } else { None }
    }

    /// Returns the served operations of these kinds.
    pub(super) fn served(&self, kinds: &[CallKind]) -> Vec<Span<'e>> {
        of_kinds(&self.operations, kinds).filter(|call| call.is_served).map(Span::of_call).collect()
    }

    pub(super) fn failures(&self) -> Vec<Span<'e>> {
        self.operations.iter().filter(|call| !call.is_served).map(Span::of_call).collect()
    }

    pub(super) fn in_faults(&self, kind: CallKind) -> Latency {
        kind.select(self.in_faults[0], self.in_faults[1])
    }

    pub(super) fn calm(&self, kind: CallKind) -> Latency {
        kind.select(self.calm[0], self.calm[1])
    }

    pub(super) fn failed_counts(&self, kinds: &[CallKind]) -> Vec<String> {
        vec![Latency::of(&Vec::from_iter(of_kinds(&self.operations, kinds))).failed_counts()]
    }

    /// Counts the stale reads, also among only those that a weak mode or a fault exposed.
    pub(super) fn stale_counts(&self) -> Vec<String> {
        let reads = self.experiment.calls.iter().filter(|call| is_served_read(self.experiment, call));
        let weak = reads.filter(|call| matches!(call.reads.as_deref(), Some("local" | "eventual")));
        let stale = self.stale_ages.iter().flatten();
        let in_fault = |at_us| self.experiment.faults.iter().any(|fault| Period::of(fault).overlaps(at_us, at_us));

        let mut phrases = vec![format!("{} of {}", stale.clone().count(), self.served_reads)];
        if (1..self.served_reads).contains(&(weak.clone().count() as u64)) {
            phrases.push(format!("{} were local or eventual", weak.clone().count()));
        }
        if let exposed @ 1.. = weak.filter(|call| in_fault(call.start_us)).count() {
            phrases
                .push(format!("in faults {} of {exposed}", stale.filter(|age| in_fault(age.period.until_us)).count()));
        }
        phrases
    }

    /// Counts the clients that tried for much longer than the longest outage, or says how little that outage proves.
    pub(super) fn outage_evidence(&self, kinds: &[CallKind]) -> Vec<String> {
        let mut calls = Vec::from_iter(of_kinds(&self.calls, kinds));
        calls.sort_by_key(|call| call.client);
        let tries = calls.chunk_by(|a, b| a.client == b.client && !a.is_served && b.start_us < a.end_us + STALL_US);
        let spans = tries.filter_map(|of| Some((of[0].client, of.last()?.end_us.saturating_sub(of[0].start_us))));

        let outage = self.outages(kinds).into_iter().max_by_key(|span| span.period.length_us());
        let waits = spans.filter(|(_, us)| *us > outage.map_or(0, |span| span.period.length_us()) + DEADLINE_US);
        let (clients, waits_us): (BTreeSet<_>, BTreeSet<_>) = waits.unzip();
        vec![match outage.map(|span| calls.iter().filter(|call| span.has(call)).count()) {
            _ if outage.is_some_and(|span| leader_kept_quorum(self.experiment, span)) => {
                "the leader kept its quorum, but no client got through to it".to_owned()
            }
            _ if let Some(us) = waits_us.last() => {
                format!("{} waited up to {:.1} s", count(clients.len(), "client", "clients"), *us as f64 / 1e6)
            }
            Some(0) => format!("inferred from blocked {}", kinds[0].select("writes", "reads")),
            Some(1) => "only one call tried".to_owned(),
            _ => return Vec::new(),
        }]
    }

    pub(super) fn available_percent(&self, kinds: &[CallKind]) -> Option<f64> {
        let timelines = named_timelines(&self.operation_timelines, kinds).into_iter().map(|(_, timeline)| timeline);
        percent(timelines.clone().map(|of| of.available_us).sum(), timelines.map(|of| of.observed_us).sum())
    }

    pub(super) fn unobserved_percent(&self, kinds: &[CallKind]) -> Option<f64> {
        let mut timelines = named_timelines(&self.operation_timelines, kinds);
        // An application may use a Region only to set up its keys.
        if self.experiment.has_application()
            && let Some(first_fault_us) = self.experiment.faults.iter().map(|fault| fault.from_us).min()
        {
            let later = self.operations.iter().filter(|operation| operation.end_us >= first_fault_us);
            let used = BTreeSet::from_iter(later.map(|operation| operation.region));
            timelines.retain(|(region, _)| used.is_empty() || used.contains(region));
        }

        let all_us = self.measured.length_us() * timelines.len() as u64;
        percent((all_us - timelines.iter().map(|(_, of)| of.observed_us).sum::<u64>()) as f64, all_us)
    }

    pub(super) fn outages(&self, kinds: &[CallKind]) -> Vec<Span<'e>> {
        let mut outages = Vec::new();
        for (region, timeline) in named_timelines(&self.timelines, kinds) {
            outages.extend(timeline.outages.iter().map(|&period| Span { region: Some(region), period }));
        }
        outages
    }

    /// Returns the longest outage of any of these kinds. Without one, the result is zero, unless their calls may have
    /// missed an outage.
    pub(super) fn longest_outage_ms(&self, kinds: &[CallKind]) -> Option<f64> {
        percentile_ms(&self.outages(kinds), 100).or_else(|| (!self.may_miss_outage(kinds)).then_some(0.0))
    }

    /// Returns whether these kinds of calls observed nothing, or all missed an election or a part of a fault.
    fn may_miss_outage(&self, kinds: &[CallKind]) -> bool {
        let hides_change = |region: &str, pause: Period| {
            let faults = self.experiment.faults.iter().filter(|fault| is_in_region(fault, region));
            let mut hidden = faults.map(|fault| Period::of(fault).intersection(pause.from_us, pause.until_us));
            pause.length_us() >= STALL_US && hidden.any(|period| period.length_us() >= BRIEF_FAULT_US)
                || self.elections.iter().any(|won| won.region == region && pause.overlaps(won.at_us, won.at_us))
        };
        let misses_change = self.timelines.iter().any(|(region, both)| {
            let [first, last] =
                [0, kinds.len() - 1].map(|nth| &kinds[nth].select(&both.reads, &both.writes).unobserved);
            let mut pairs = first.iter().flat_map(|one| last.iter().map(move |other| (one, other)));
            pairs.any(|(one, other)| hides_change(region, one.intersection(other.from_us, other.until_us)))
        });
        self.available_percent(kinds).is_none() || misses_change
    }

    /// Returns the names of the metrics whose outage was still going on at the clean-up.
    pub(super) fn unfinished_outages(&self, cleanup: &Cleanup<'_>) -> BTreeSet<String> {
        self.timelines
            .iter()
            .filter(|(region, _)| cleanup.interrupts(region))
            .flat_map(|(_, region)| [("read_outage_max_ms", &region.reads), ("write_outage_max_ms", &region.writes)])
            .filter(|(_, timeline)| timeline.is_down_at(self.experiment.load_until_us))
            .flat_map(|(name, _)| [name, "longest_outage_ms"].map(str::to_owned))
            .collect()
    }
}
