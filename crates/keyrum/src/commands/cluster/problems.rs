//! The problems that `keyrum cluster status` lists below its table.

use std::collections::BTreeSet;
use std::time::Duration;

use keyrum_consensus::ChannelStatus;
use keyrum_control::status::{NodeReport, best_informed, leader_with_quorum, statuses_in};
use keyrum_control::{fault_tolerance, membership, supervisor};
use keyrum_operator::certs;
use keyrum_types::{Region, UnixMillis};

use super::readiness;

/// The feature level of a Region until its first leader raises it.
const NEW_REGION_LEVEL: u32 = 1;

/// Returns a line about the messages that `region` has not yet delivered to another Region. A channel carries the
/// replication messages from one Region to another.
fn describe_backlog(region: &Region, channel: &ChannelStatus) -> String {
    let (to, waiting) = (&channel.to, channel.waiting);
    let mut text = format!("{region} -> {to}: {waiting} waiting for delivery");
    if let Some(ms) = channel.oldest_ms {
        let age = humantime::format_duration(Duration::from_secs(ms / 1000));
        text.push_str(&format!(", the oldest message for {age}"));
    }
    if channel.broken.is_some() {
        text.push_str(": the Regions have diverged");
    } else if let Some(error) = &channel.last_error {
        text.push_str(&format!(": {error}"));
    }
    text + "\n"
}

/// Returns the problems that the table does not show, one per line.
pub(super) fn describe_problems(reports: &[NodeReport], now: UnixMillis) -> String {
    describe_node_problems(reports, now) + &describe_region_problems(reports) + &describe_membership(reports)
}

/// Describes why nodes have exited or are not ready, clock jumps, and problems with key files and certificates.
fn describe_node_problems(reports: &[NodeReport], now: UnixMillis) -> String {
    let mut text = String::new();
    let mut seen_key_errors = BTreeSet::new();
    for report in reports {
        if let Some(message) = &report.problem {
            text.push_str(&format!("{}: {message}\n", report.node));
        }
        let Some(status) = &report.status else {
            continue;
        };

        for reason in readiness::reasons(status) {
            text.push_str(&format!("{}: {reason}\n", report.node));
        }
        if let Some(jump_ms) = status.unconfirmed_clock_jump_ms {
            text.push_str(&format!(
                "{}: the system clock is {} hours ahead of the Region's clock, and no other voter can confirm that, so key \
                 deletion, expiry and automatic rotation are suspended. Correct the system clock, or run `keyrum clock accept \
                 {}` if it is right, as after a long downtime or a restore\n",
                report.node,
                jump_ms / 3_600_000,
                status.region
            ));
        }

        // Nodes that share a key file report the same error, so print it once.
        if let Some(error) = &status.keys_trouble
            && seen_key_errors.insert((&status.region, &error.reason))
        {
            text.push_str(&if error.in_memory_only {
                supervisor::keys_in_memory_message(&status.region, &error.reason)
            } else {
                format!("{}: {}", status.region, error.reason)
            });
            text.push('\n');
        }

        for warning in status.tls.iter().flat_map(|tls| certs::warnings(tls, now)) {
            text.push_str(&format!("{}: {warning}\n", report.node));
        }
    }
    text
}

/// Describes missing links within a Region, outdated feature levels, undelivered messages between Regions, and Regions in
/// which no node responds.
fn describe_region_problems(reports: &[NodeReport]) -> String {
    let mut text = String::new();
    let regions: BTreeSet<Region> = reports.iter().map(|report| report.node.region.clone()).collect();
    for region in &regions {
        // A node that is not ready has its own line.
        let ready = statuses_in(reports, region).into_iter().filter(|status| status.ready);
        let missing_links = fault_tolerance::describe_missing_links(region, ready);
        if !missing_links.is_empty() {
            text.push_str(&format!("{missing_links}\n"));
        }

        text.extend(describe_feature_level(reports, region));

        let leader = best_informed(statuses_in(reports, region));
        let channels = leader.map_or(&[][..], |status| &status.channels);
        for channel in channels {
            if channel.waiting > 0 {
                text.push_str(&describe_backlog(region, channel));
            }
        }
        if leader.is_none() {
            text.push_str(&format!("{region}: no node responds\n"));
        }
    }
    text
}

/// Describes the Regions that the leaders have found diverged, for a view that cannot wait for a comparison.
pub(super) fn describe_broken_channels(reports: &[NodeReport]) -> String {
    let regions = BTreeSet::from_iter(reports.iter().map(|report| &report.node.region));
    let leaders = regions.into_iter().filter_map(|region| best_informed(statuses_in(reports, region)));
    // Both Regions report the same reason.
    let reasons = leaders.flat_map(|leader| &leader.channels).filter_map(|channel| channel.broken.as_ref());
    BTreeSet::from_iter(reasons).into_iter().map(|reason| format!("{reason}\n")).collect()
}

/// Returns a line about a Region's feature level, if the binary of one of its nodes supports a higher one.
fn describe_feature_level(reports: &[NodeReport], region: &Region) -> Option<String> {
    let statuses = statuses_in(reports, region);
    let level = statuses.iter().map(|status| status.feature_level).max()?;
    let supported = statuses.iter().map(|status| status.supported_feature_level).max()?;
    if level >= supported || level == NEW_REGION_LEVEL {
        return None;
    }

    let holds_back = |report: &&NodeReport| {
        report.node.region == *region
            && report.status.as_ref().is_none_or(|s| s.stopped.is_some() || s.supported_feature_level < supported)
    };
    let nodes = Vec::from_iter(reports.iter().filter(holds_back).map(|report| report.node.to_string()));
    let next_step = if nodes.is_empty() {
        "its leader raises the level once it reaches every node".to_owned()
    } else {
        format!("start or upgrade {} to raise the level", nodes.join(", "))
    };
    Some(format!(
        "{region}: runs at feature level {level}, although its binary supports level {supported}; {next_step}\n"
    ))
}

/// Describes the nodes whose addition or removal is unfinished.
pub(super) fn describe_membership(reports: &[NodeReport]) -> String {
    let describe = |report: &NodeReport| {
        let node = &report.node;
        let leader = best_informed(statuses_in(reports, &node.region))?;
        if let Some((before, after)) = leader.voter_sets.unfinished_change()
            && before.contains(&node.id) != after.contains(&node.id)
        {
            let change = if after.contains(&node.id) { "addition" } else { "removal" };
            return Some(format!(
                "{node}: its {change} is unfinished, so a quorum needs a majority of the nodes {before:?} and of the \
                 nodes {after:?}; start those nodes, and their leader finishes the change\n"
            ));
        }

        // The set of voters is not known until there is a leader.
        if leader.leader.is_none() || leader.voters.contains(&node.id) {
            return None;
        }

        let status = report.status.as_ref();
        if status.is_some_and(|status| membership::has_left(status, leader)) {
            return Some(format!(
                "{node}: has left its Region's Raft group; run `keyrum cluster remove {node}` to remove it from the \
                 cluster\n"
            ));
        }
        Some(format!(
            "{node}: is not a voter in its Region's Raft group; run `keyrum cluster add {node}` to finish adding it, \
             or `keyrum cluster remove {node}` to remove it\n"
        ))
    };
    reports.iter().filter_map(describe).chain(describe_unlisted_members(reports)).collect()
}

/// Describes the members of a Raft group that are not among the cluster's nodes.
fn describe_unlisted_members(reports: &[NodeReport]) -> Vec<String> {
    let mut lines = Vec::new();
    for region in BTreeSet::from_iter(reports.iter().map(|report| &report.node.region)) {
        let Some(leader) = leader_with_quorum(statuses_in(reports, region)) else {
            continue;
        };
        let is_listed = |id| reports.iter().any(|report| report.node.region == *region && report.node.id == id);
        for id in leader.members().into_iter().filter(|id| !is_listed(*id)) {
            lines.push(format!(
                "{region}/{id}: is a member of its Region's Raft group but not a node of the cluster, so rotations and \
                 upgrades wait for it; run `keyrum cluster remove {region}/{id}`\n"
            ));
        }
    }
    lines
}
