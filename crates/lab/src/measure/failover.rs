//! Attributes each election to the fault that caused it, and measures the time from that fault to the new leader.
//!
//! An experiment does not say why a Region lost its leader. Among overlapping faults, the cause is therefore the one that
//! threatened the old leader most, unless that leader went on serving writes in spite of it for 2 seconds.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{AFTERMATH_US, LogicalCall};
use crate::experiment::{Experiment, FaultWindow, LeaderObservation};
use crate::scenario::{Component, FaultKind, RecordedFault};

/// A real election is observed late, so a write that ends less than this before one may be the new leader's.
const OBSERVATION_DELAY_US: u64 = 500_000;

/// What a fault does to a Region's leader, from the least to the most likely cause of an election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Threat {
    /// Another node is slow, or has lost some of its messages or links.
    HindersFollower,
    /// Another node is stopped or cut off, which can cost the leader its majority.
    DisablesFollower,
    /// The leader is slow, or has lost some of its messages or links.
    HindersLeader,
    /// The Region is partitioned, and the leader may be on either side.
    SplitsRegion,
    /// The leader is stopped or cut off, or its disk has failed.
    DisablesLeader,
}

/// Returns the Region and the failover time in microseconds of each fault that caused an election, by fault index. Only
/// a fault's first election counts.
pub(super) fn failovers<'e>(
    experiment: &Experiment,
    calls: &[LogicalCall<'_>],
    elections: &[&'e LeaderObservation],
) -> BTreeMap<usize, (&'e str, u64)> {
    let mut failovers = BTreeMap::new();
    for election in elections {
        if let Some(cause) = cause_of(election, experiment, calls) {
            let failover_us = election.at_us - experiment.faults[cause].from_us;
            failovers.entry(cause).or_insert((election.region.as_str(), failover_us));
        }
    }
    failovers
}

/// Returns the index of the fault that most likely caused an election, or `None` if no fault can have.
pub(super) fn cause_of(
    election: &LeaderObservation,
    experiment: &Experiment,
    calls: &[LogicalCall<'_>],
) -> Option<usize> {
    let leader = previous_leader(experiment, election);
    let served_writes = calls.iter().filter(|call| {
        let is_earlier = call.end_us + OBSERVATION_DELAY_US < election.at_us;
        call.region == election.region && call.is_write && call.is_served && is_earlier
    });
    let last_working_us = served_writes.map(|call| call.start_us).max().unwrap_or(0);

    let rank = |fault: &FaultWindow| {
        let until_us = fault.until_us.unwrap_or(u64::MAX);
        let is_in_time = (fault.from_us..=until_us.saturating_add(AFTERMATH_US)).contains(&election.at_us);
        let is_in_region = fault.region.as_ref().is_none_or(|region| *region == election.region);
        if !is_in_time || !is_in_region || fault.skipped.is_some() {
            return None;
        }
        let kind = fault.known_kind()?;
        let threat = threat(kind, fault, leader)?;

        let is_survived = fault.from_us + AFTERMATH_US < last_working_us;
        // A kill deposes a leader however soon it restarts, but another fault may have been too short for that.
        let is_long_enough = election.at_us <= until_us || matches!(kind, FaultKind::Crash | FaultKind::Blackout);
        // The first fault that disables a leader deposes it. Lesser faults add up, so the last one tips the balance.
        let order = if threat >= Threat::SplitsRegion { u64::MAX - fault.from_us } else { fault.from_us };
        Some((!is_survived, threat, is_long_enough, order))
    };
    let ranked = experiment.faults.iter().enumerate().filter_map(|(index, fault)| Some((rank(fault)?, index)));
    ranked.max().map(|(_, index)| index)
}

/// Returns what a fault in the Region of `leader` does to it, or `None` if the fault cannot cause an election.
pub(super) fn threat(kind: FaultKind, fault: &FaultWindow, leader: Option<&LeaderObservation>) -> Option<Threat> {
    let is_mild = match kind.component() {
        Component::Api | Component::Courier | Component::DomainKey | Component::KeyStores | Component::Snapshots => {
            return None;
        }
        Component::Clock if kind == FaultKind::TimePasses => return None,
        Component::Clock => true,
        Component::Process | Component::Disk | Component::Consensus | Component::Members => {
            use FaultKind::{CutPair, Lose, MemberAdded, SecondStart};
            kind.is_slowdown() || matches!(kind, CutPair | Lose | MemberAdded | SecondStart)
        }
    };

    // A node that was elected in spite of its fault was not deposed by the start of that fault.
    let names_leader = leader.is_some_and(|leader| leader.at_us <= fault.from_us && fault.nodes.contains(&leader.node));
    let hits_leader = names_leader || fault.nodes.is_empty();
    Some(match (kind, hits_leader) {
        (FaultKind::Minority, _) if names_leader => Threat::DisablesLeader,
        (FaultKind::Minority | FaultKind::Halves | FaultKind::Bridge | FaultKind::Ring, _) => Threat::SplitsRegion,
        (_, true) if is_mild => Threat::HindersLeader,
        (_, true) => Threat::DisablesLeader,
        (_, false) if is_mild => Threat::HindersFollower,
        (_, false) => Threat::DisablesFollower,
    })
}

/// Returns the first observation of itself by the leader whom the winner of `election` succeeds.
pub(super) fn previous_leader<'e>(
    experiment: &'e Experiment,
    election: &LeaderObservation,
) -> Option<&'e LeaderObservation> {
    let earlier_leaders = experiment.leaders.iter().filter(|seen| {
        seen.region == election.region
            && seen.leader == Some(seen.node)
            && (seen.term, seen.node) < (election.term, election.node)
    });
    earlier_leaders.min_by_key(|seen| (Reverse((seen.term, seen.node)), seen.at_us))
}
