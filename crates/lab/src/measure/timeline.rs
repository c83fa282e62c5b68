//! Divides a run into the time in which a Region served its clients, did not serve them, or was not observed. Each
//! Region has one such timeline for reads and one for writes. Their availabilities and outages are all read from it.
//!
//! Calls are samples. In this example, `o` is a served call, `x` a failed one, and `-` a call that is waiting:
//!
//! ```text
//! calls      o  o  o  ---------x ------o  o  o                    o  o
//! timeline   served   outage            served  unobserved        served
//! ```
//!
//! An *outage* lies between two served calls. It begins with a call that fails, or that *stalls*: it waits for an
//! election, or for long under a fault. A Region that serves only some of its clients has no outage, but is available
//! only for their share. `model_test` compares these rules with a known truth, so show there that a new one is needed.
//!
//! - A call stalls if it waits for an election, or for at least 500 ms during or just after a fault that can stop the
//!   Region. A wait of less than a second must also be twice as long as the calls around it. Slow disks, links and key
//!   stores, `lag`, `hold` and faults between Regions stall only a call that needed a retry.
//! - A call is in no outage if the Region meanwhile serves later calls, or those to another node. Each moment then
//!   counts for the share of the clients that are served within a second.
//! - A client that is stuck in reads under a fault cannot send its next write, so they also count as stuck writes,
//!   except under an `answer` or `store-*` fault. A stuck write counts as a stuck read only under an `outage` or
//!   `blackout`, or in an election that reads need too.
//! - A ReplicateKey or UpdatePrimaryRegion that fails or takes 500 ms or more may be waiting for the other Region. It
//!   counts only under an `outage` or `blackout` of its own Region.
//! - A pause of all clients is *unobserved* if it includes an election, lasts at least 500 ms and includes a fault's
//!   start or end, or exceeds both 2 seconds and four times a client's median time between calls.

use std::collections::{BTreeMap, BTreeSet};

use super::{AFTERMATH_US, DEADLINE_US, LogicalCall, Period, is_in_region, percentile, served_shares};
use crate::experiment::{Experiment, LeaderObservation};
use crate::scenario::{Component, FaultKind, RecordedFault};

/// A wait of this length can be an outage, even if no call fails. A shorter pause can therefore hide none.
pub(crate) const STALL_US: u64 = 500_000;

/// A call that is served in less than this time has not waited.
const PROMPT_US: u64 = 100_000;

/// A pause longer than this is unobserved, unless the clients usually call that rarely.
const IDLE_US: u64 = 2_000_000;

/// One Region's reads, or its writes. All other measured time is served.
#[derive(Default)]
pub(super) struct Timeline {
    pub(super) outages: Vec<Period>,
    pub(super) unobserved: Vec<Period>,
    /// The outages in which any call would have stalled, including one of a client that was pausing.
    stalls: Vec<Period>,
    pub(super) observed_us: u64,
    /// The observed time, in which each instant counts for the share of the clients that were served.
    pub(super) available_us: f64,
}

/// The timelines of one Region.
pub(super) struct RegionTimelines {
    pub(super) reads: Timeline,
    pub(super) writes: Timeline,
}

impl Timeline {
    /// Returns whether the last state that was observed before a time is an outage.
    pub(super) fn is_down_at(&self, at_us: u64) -> bool {
        let covers = |period: &Period, at_us| period.from_us < at_us && at_us <= period.until_us;
        let seen_us = self.unobserved.iter().find(|pause| covers(pause, at_us)).map_or(at_us, |pause| pause.from_us);
        self.outages.iter().any(|outage| covers(outage, seen_us))
    }
}

/// Returns the timelines of each Region that has one of `calls`, which are the measured calls in order of their start.
pub(super) fn timelines<'e>(
    experiment: &Experiment,
    calls: &[LogicalCall<'e>],
    elections: &[&LeaderObservation],
    measured: Period,
) -> BTreeMap<&'e str, RegionTimelines> {
    let timeline = |region: &str, is_write: bool| {
        let calls = calls.iter().filter(|call| call.region == region);
        let own = calls.clone().filter(|call| call.is_write == is_write);
        let needs_leader = own.clone().all(|call| call.needs_leader);
        let elections = elections.iter().filter(|election| needs_leader && election.region == region);
        let faults = experiment.faults.iter().filter(|fault| fault.skipped.is_none() && is_in_region(fault, region));
        let context = Context {
            measured,
            elections_us: elections.map(|election| election.at_us).collect(),
            faults: faults.filter_map(|fault| Some((fault.known_kind()?, Period::of(fault)))).collect(),
        };

        // A client that is stuck in the other kind of call, or fails it until the next change, cannot send this kind.
        let senders = BTreeSet::from_iter(own.clone().map(|call| (call.client, call.node)));
        let served = BTreeSet::from_iter(own.filter(|call| call.is_served).map(|call| (call.client, call.phase)));
        let stands_in = |call: &LogicalCall<'_>| {
            let fails_fast = !call.is_served && call.period().length_us() < STALL_US;
            let gets_by = fails_fast && served.contains(&(call.client, call.phase));
            !gets_by && senders.contains(&(call.client, call.node)) && context.blocks_both_kinds(call)
        };
        let samples =
            calls.filter(|call| context.is_about_region(call) && (call.is_write == is_write || stands_in(call)));
        context.timeline(&Vec::from_iter(samples.copied()))
    };
    let both = |region| (region, RegionTimelines { reads: timeline(region, false), writes: timeline(region, true) });
    BTreeSet::from_iter(calls.iter().map(|call| call.region)).into_iter().map(both).collect()
}

/// What is known about a Region apart from its calls.
struct Context {
    measured: Period,
    /// The times of the Region's elections, if the calls need a leader.
    elections_us: Vec<u64>,
    faults: Vec<(FaultKind, Period)>,
}

impl Context {
    fn has_election(&self, period: Period) -> bool {
        self.elections_us.iter().any(|at_us| period.overlaps(*at_us, *at_us))
    }

    /// Returns the first time in a period at which a fault begins or ends, or a leader is elected.
    fn first_change_us(&self, period: Period) -> Option<u64> {
        let edges_us = self.faults.iter().flat_map(|(_, fault)| [fault.from_us, fault.until_us]);
        edges_us.chain(self.elections_us.iter().copied()).filter(|at_us| period.overlaps(*at_us, *at_us)).min()
    }

    fn has_fault(&self, period: Period, matches: fn(FaultKind) -> bool) -> bool {
        self.faults.iter().any(|(kind, fault)| period.overlaps(fault.from_us, fault.until_us) && matches(*kind))
    }

    /// Returns whether a fault took the whole Region down in a period.
    fn is_down(&self, period: Period) -> bool {
        self.has_fault(period, |kind| matches!(kind, FaultKind::Outage | FaultKind::Blackout))
    }

    /// Returns whether a fault in a period can block some calls and spare others.
    fn selects_calls(&self, period: Period) -> bool {
        self.has_fault(period, |kind| kind == FaultKind::Answer || kind.component() == Component::KeyStores)
    }

    /// Returns whether a fault may have stopped the Region from serving calls in a period, and not only slowed it down.
    fn may_have_stopped(&self, period: Period) -> bool {
        self.has_fault(Period::new(period.from_us.saturating_sub(AFTERMATH_US), period.until_us), |kind| {
            let is_harmless = matches!(kind, FaultKind::Lag | FaultKind::Hold | FaultKind::TimePasses);
            !kind.is_slowdown() && !is_harmless && kind.component() != Component::Courier
        })
    }

    /// Returns whether a call's result and duration say something about this Region, and not about another one.
    fn is_about_region(&self, call: &LogicalCall<'_>) -> bool {
        !call.is_cross_region
            || call.is_served && call.period().length_us() < STALL_US
            || self.is_down(Period::new(call.start_us, call.start_us))
    }

    /// Returns whether a call was blocked in a way that would have blocked its client's calls of the other kind too. A
    /// write needs everything that a read does, but a leader with a broken disk can still serve reads.
    fn blocks_both_kinds(&self, call: &LogicalCall<'_>) -> bool {
        let period = call.period();
        if self.has_election(period) {
            !call.is_write || !self.has_fault(period, |kind| kind.component() == Component::Disk)
        } else {
            let stops_writes = || !call.is_write && self.may_have_stopped(period) && !self.selects_calls(period);
            !call.is_in_time() && (self.is_down(period) || stops_writes())
        }
    }

    /// Splits the calls at each pause that may hide a change, and finds the outages in between.
    fn timeline(&self, calls: &[LogicalCall<'_>]) -> Timeline {
        let mut timeline = Timeline::default();
        let longest_pause_us = longest_usual_pause_us(calls);
        let mut first = 0;
        let mut last: Option<&LogicalCall<'_>> = None;
        for (index, next) in calls.iter().map(Some).chain([None]).enumerate() {
            let from_us = last.map_or(self.measured.from_us, |call| call.end_us);
            let pause = Period::new(from_us, next.map_or(self.measured.until_us, |call| call.start_us));
            let is_short = pause.length_us() < STALL_US;
            let is_observed = match (last, next) {
                _ if pause.length_us() == 0 => true,
                (Some(last), Some(_)) if is_short => !last.is_served || !self.has_election(pause),
                (Some(_), Some(_)) => pause.length_us() <= longest_pause_us && self.first_change_us(pause).is_none(),
                _ => is_short && last.or(next).is_some_and(|call| call.is_served),
            };

            if !is_observed {
                self.add_outages(&mut timeline, &calls[first..index]);
                timeline.unobserved.push(pause);
                first = index;
            }
            last = last.into_iter().chain(next).max_by_key(|call| call.end_us);
        }
        self.add_outages(&mut timeline, &calls[first..]);

        let unobserved_us: u64 = timeline.unobserved.iter().map(Period::length_us).sum();
        timeline.observed_us = self.measured.length_us().saturating_sub(unobserved_us);
        Timeline { available_us: self.available_us(&timeline, calls), ..timeline }
    }

    /// Examines each gap between two served calls, and those before the first and after the last.
    fn add_outages(&self, timeline: &mut Timeline, calls: &[LogicalCall<'_>]) {
        let mut served = Vec::from_iter(calls.iter().filter(|call| call.is_served));
        served.sort_by_key(|call| call.end_us);
        let end_us = calls.iter().map(|call| call.end_us).max().unwrap_or(0);
        let mut later = calls.iter().peekable();
        let mut waiting: Vec<&LogicalCall<'_>> = Vec::new();

        let served = served.into_iter().map(Some);
        for (previous, next) in [None].into_iter().chain(served.clone()).zip(served.chain([None])) {
            let from_us = previous.map_or(self.measured.from_us, |call| call.end_us);
            let until_us = next.map_or(end_us, |call| call.end_us);
            waiting.extend(std::iter::from_fn(|| later.next_if(|call| call.start_us < until_us)));
            waiting.retain(|call| call.end_us > from_us);

            // If the calls before or after a wait took half as long, the Region is slow, and not down.
            let around = previous.into_iter().chain(later.peek().copied()).filter(|call| call.is_served);
            let usual_us = around.map(|call| call.period().length_us()).max().unwrap_or(0);
            let wait = |call: &LogicalCall<'_>| call.period().intersection(from_us, until_us);
            let is_long = |wait: Period| wait.length_us() >= (2 * usual_us).clamp(STALL_US, DEADLINE_US);
            let stalls =
                |call: &LogicalCall<'_>| is_long(wait(call)) && (call.is_retried || self.may_have_stopped(wait(call)));
            let mut blocked = waiting.iter().filter(|call| !call.is_served || stalls(call)).filter(|call| {
                !previous.into_iter().chain(next).any(|served| self.bypasses(served, call, wait(call).from_us))
            });

            let leaderless = waiting.first().filter(|call| self.has_election(Period { until_us, ..wait(call) }));
            let Some(first) = leaderless.or(blocked.clone().next()) else { continue };
            let prompt = next.filter(|call| call.period().length_us() + call.excluded_us < PROMPT_US);
            let outage = Period::new(wait(first).from_us, prompt.map_or(until_us, |call| call.start_us));
            if outage.length_us() > 0 {
                timeline.outages.push(outage);
                if leaderless.is_some() || blocked.any(|call| stalls(call)) && !self.selects_calls(outage) {
                    timeline.stalls.push(outage);
                }
            }
        }
    }

    /// Returns whether a served call shows that the Region worked at a time at which another call was blocked.
    fn bypasses(&self, served: &LogicalCall<'_>, blocked: &LogicalCall<'_>, at_us: u64) -> bool {
        let overtakes = blocked.start_us + PROMPT_US < served.start_us && served.end_us < blocked.end_us;
        let between = Period::new(served.start_us.min(at_us), served.end_us.max(at_us));
        (served.node != blocked.node || overtakes) && self.first_change_us(between).is_none()
    }

    /// Adds up the observed time outside stalls, with each instant weighted by the mean share of its clients.
    fn available_us(&self, timeline: &Timeline, calls: &[LogicalCall<'_>]) -> f64 {
        // Each span adds its amount to one of three sums while it lasts.
        const EXCLUDED: usize = 0;
        const CLIENTS: usize = 1;
        const FAILING: usize = 2;
        let mut changes = vec![(self.measured.until_us, EXCLUDED, 1.0)];
        let mut add = |span: Period, sum: usize, amount: f64| {
            changes.extend([(span.from_us, sum, amount), (span.until_us, sum, -amount)]);
        };
        timeline.unobserved.iter().chain(&timeline.stalls).for_each(|span| add(*span, EXCLUDED, 1.0));

        for (calls, shares) in served_shares(calls) {
            let longest_pause_us = longest_usual_pause_us(&calls);
            for (index, (call, share)) in calls.iter().zip(shares).enumerate() {
                // A call also speaks for a usual pause after it, until something changes or its client goes idle.
                let pause_us = calls.get(index + 1).map_or(0, |next| next.start_us.saturating_sub(call.end_us));
                let limit_us = if pause_us > longest_pause_us && call.precedes_rest() { 0 } else { longest_pause_us };
                let pause = Period::new(call.end_us, call.end_us + pause_us.min(limit_us));
                let span = Period::new(call.start_us, self.first_change_us(pause).unwrap_or(pause.until_us));
                add(span, CLIENTS, 1.0);
                add(if call.is_served && !call.is_in_time() { call.period() } else { span }, FAILING, 1.0 - share);
            }
        }
        changes.sort_by_key(|(at_us, ..)| *at_us);

        let mut sums = [0.0_f64; 3];
        let mut available_us = 0.0;
        let mut previous_us = self.measured.from_us;
        for (at_us, sum, amount) in changes {
            if sums[EXCLUDED] == 0.0 && at_us > previous_us {
                available_us += (1.0 - sums[FAILING] / sums[CLIENTS].max(1.0)) * (at_us - previous_us) as f64;
            }
            sums[sum] += amount;
            previous_us = previous_us.max(at_us);
        }
        available_us
    }
}

/// Returns the longest pause between these calls that does not mean that their clients have gone idle.
fn longest_usual_pause_us(calls: &[LogicalCall<'_>]) -> u64 {
    /// A pause is usual up to this multiple of the median time between two calls of one client.
    const FACTOR: u64 = 4;

    let mut starts_us = BTreeMap::new();
    let gap_us = |call: &LogicalCall<'_>| Some(call.start_us.abs_diff(starts_us.insert(call.client, call.start_us)?));
    let mut gaps_us = Vec::from_iter(calls.iter().filter_map(gap_us));
    gaps_us.sort_unstable();
    // The longest gap is no evidence that it is usual.
    gaps_us.pop();
    IDLE_US.max(FACTOR * percentile(&gaps_us, 50).unwrap_or(0))
}

#[cfg(test)]
mod tests;
