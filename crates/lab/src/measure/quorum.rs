//! Decides whether an outage was the Region's, or only that of the nodes which its clients called.
//!
//! The endpoint sends each client to every node in turn, so soon all clients wait at a follower that is cut off. No call
//! is then served, although the other nodes would serve any.

use std::collections::BTreeSet;

use keyrum_types::NodeId;

use super::observations::Span;
use super::{DEADLINE_US, Period, is_in_region};
use crate::experiment::{Experiment, Impaired, LeaderObservation};

/// Returns whether faults impaired a part of a Region during an outage, but spared one leader and a majority that
/// followed it throughout. Following is not enough, because a node with a hung disk follows too.
pub(super) fn leader_kept_quorum(experiment: &Experiment, outage: Span<'_>) -> bool {
    let Span { region: Some(region), period } = outage else { return false };
    let Some(impairments) = impairments(experiment, region, period) else { return false };
    let seen =
        Vec::from_iter(experiment.leaders.iter().filter(|seen| seen.region == region && seen.at_us <= period.until_us));
    let leaders = seen.iter().filter(|seen| seen.leader == Some(seen.node));
    let Some(leader) = leaders.max_by_key(|seen| seen.term) else { return false };

    // Nodes that have left still count, which can only make the majority harder to reach.
    let initial = experiment.regions.iter().filter(|members| members.name == region).flat_map(|members| &members.nodes);
    let members = BTreeSet::from_iter(initial.copied().chain(seen.iter().map(|seen| seen.node)));
    let name = |node: NodeId| format!("{region}/{node}");
    let supports_leader = |node: &NodeId| {
        let link = [(name(*node), name(leader.node)), (name(leader.node), name(*node))];
        let is_impaired = |impaired: &&Impaired| {
            impaired.nodes.contains(&name(*node)) || link.iter().any(|ends| impaired.links.contains(ends))
        };
        follows_throughout(&seen, *node, leader, period) && !impairments.iter().any(is_impaired)
    };
    let quorum = BTreeSet::from_iter(members.iter().copied().filter(supports_leader));

    let has_cause = impairments.iter().any(|impaired| **impaired != Impaired::default());
    has_cause && quorum.contains(&leader.node) && quorum.len() > members.len() / 2
}

/// Returns what each of a Region's faults impaired in a period, or `None` if that is unknown for one of them. A fault that
/// has just ended counts too, because its nodes may not have recovered yet.
fn impairments<'e>(experiment: &'e Experiment, region: &str, period: Period) -> Option<Vec<&'e Impaired>> {
    experiment
        .faults
        .iter()
        .filter(|fault| fault.skipped.is_none() && is_in_region(fault, region))
        .filter(|fault| Period::of(fault).overlaps(period.from_us.saturating_sub(DEADLINE_US), period.until_us))
        .map(|fault| fault.impaired.as_ref())
        .collect()
}

/// Returns whether a node followed a leader in its term for a whole period. `seen` ends with that period.
fn follows_throughout(seen: &[&LeaderObservation], node: NodeId, leader: &LeaderObservation, period: Period) -> bool {
    let own = seen.iter().rev().filter(|seen| seen.node == node);
    let mut following = own.take_while(|seen| (seen.term, seen.leader) == (leader.term, leader.leader));
    following.any(|seen| seen.at_us <= period.from_us)
}
