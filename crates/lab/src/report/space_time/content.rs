//! Chooses what the space-time diagram of a run shows, and words its labels.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation;
use keyrum_types::RpcTopic;

use super::calls::{self, Omission};
use super::{Band, BandKind, CLIENT_LANE, Label, LabelKind, Line, Panel, Subject};
use crate::animation::Role;
use crate::comparison::{Comparison, first_sentence, main_violations};
use crate::experiment::{Call, Experiment, FaultWindow, Outcome, Status, Violation};
use crate::space_time::{Arrow, Change, NodeEvent, RaftState, SpaceTime};

/// How soon after an event a message must be sent, or before it arrive, to count as related to it.
const CAUSE_MS: u64 = 100;

/// Of the repetitions of a message, one is drawn in this time.
const REPEAT_EVERY_MS: u64 = 1_000;

/// Returns the nodes that get a lane. In a comparison, other Regions matter only to a mechanism between Regions.
pub(super) fn nodes(subject: Subject<'_>) -> Vec<String> {
    let runs = Vec::from_iter(subject.runs().into_iter().map(|(_, run)| run));
    let cited = runs.iter().copied().flat_map(|run| {
        main_violations(run).into_iter().filter_map(|violation| {
            let offender = violation.offender.and_then(|number| run.calls.get(number));
            offender.map(|call| call.region.as_str()).or(violation.finding.region.as_deref())
        })
    });
    let diverged = subject.comparison().and_then(Comparison::divergence).map(|event| region_of(&event.node));
    let concerns_one_region =
        subject.comparison().is_some_and(|comparison| !comparison.profile().topics.contains(&RpcTopic::Delivery));
    let only_region = if concerns_one_region { cited.chain(diverged).next() } else { None };
    let events = runs.iter().flat_map(|run| &run.space_time).flat_map(|recorded| &recorded.events);
    let nodes = BTreeSet::from_iter(events.map(|event| &event.node));
    let mut nodes: Vec<String> =
        nodes.into_iter().filter(|node| only_region.is_none_or(|region| region == region_of(node))).cloned().collect();
    let regions = &runs[0].regions;
    nodes.sort_by_key(|node| (regions.iter().position(|region| region.name == region_of(node)), node.len()));
    nodes
}

fn region_of(node: &str) -> &str {
    node.split('/').next().unwrap_or(node)
}

/// Returns the panel of each run.
pub(super) fn panels(subject: Subject<'_>, nodes: &[String]) -> Vec<Panel> {
    let runs = subject.runs();
    let omission = runs.iter().map(|(_, run)| calls::omission(run)).max().unwrap_or(Omission::Nothing);
    let nothing = SpaceTime::default();
    let panels = runs.into_iter().map(|(name, run)| {
        let status = run.conclusion().status;
        let script_begins_us = run.script.first().map_or(0, |step| step.start_us);
        let mut builder = PanelBuilder {
            comparison: subject.comparison(),
            run,
            recorded: run.space_time.as_ref().unwrap_or(&nothing),
            nodes,
            omission,
            causes: subject.comparison().map_or_default(causes),
            begins_ms: script_begins_us / 1_000,
            panel: Panel {
                heading: format!("{name}: {status}"),
                status: Some(status),
                ends_ms: run.load_until_us / 1_000,
                ..Panel::default()
            },
        };

        builder.add_faults();
        let calls = builder.add_calls();
        builder.add_node_events();
        builder.add_messages(&calls);
        builder.add_violations();
        builder.panel.labels.sort_by_key(|label| (label.at_ms, label.kind));
        builder.panel
    });
    panels.collect()
}

fn causes(comparison: &Comparison) -> Vec<&Arrow> {
    let Some(NodeEvent { at_ms, node, .. }) = comparison.divergence() else {
        return Vec::new();
    };
    let arrows = comparison.without.space_time.iter().flat_map(|recorded| &recorded.arrows);
    let is_request =
        |arrow: &&Arrow| matches!(arrow.topic, Some(RpcTopic::Proposal | RpcTopic::Delivery)) && !arrow.is_response;
    let is_recent =
        |arrow: &&Arrow| arrow.arrived_ms.is_some_and(|arrived_ms| (arrived_ms..arrived_ms + CAUSE_MS).contains(at_ms));
    let is_in_region = |arrow: &&Arrow| arrow.to.as_deref().map(region_of) == Some(region_of(node));
    arrows.filter(is_request).filter(is_recent).filter(is_in_region).collect()
}

struct PanelBuilder<'c> {
    comparison: Option<&'c Comparison>,
    run: &'c Experiment,
    recorded: &'c SpaceTime,
    nodes: &'c [String],
    omission: Omission,
    /// The requests that reach the diverging node's Region just before the first divergence.
    causes: Vec<&'c Arrow>,
    begins_ms: u64,
    panel: Panel,
}

impl<'c> PanelBuilder<'c> {
    /// Returns the comparison, if this run is the one without its mechanism.
    fn as_run_without(&self) -> Option<&'c Comparison> {
        self.comparison.filter(|comparison| self.run.without.contains_key(&comparison.mechanism))
    }

    fn is_busy(&self) -> bool {
        self.omission == Omission::Load
    }

    /// Returns the lane of a node, or of the clients for `None`.
    fn lane(&self, node: Option<&String>) -> Option<usize> {
        match node {
            None => Some(CLIENT_LANE),
            Some(node) => Some(self.nodes.iter().position(|shown| shown == node)? + 1),
        }
    }

    /// Returns whether a moment is before the end of the run cleared all faults.
    fn is_during_run(&self, at_ms: u64) -> bool {
        (self.begins_ms..self.panel.ends_ms).contains(&at_ms)
    }

    fn label(&mut self, at_ms: u64, lane: Option<usize>, kind: LabelKind, text: String) {
        let is_shown = match kind {
            LabelKind::Divergence | LabelKind::Violation => true,
            LabelKind::Result => at_ms <= self.panel.ends_ms,
            LabelKind::Fault
            | LabelKind::Call
            | LabelKind::Skip
            | LabelKind::Raft
            | LabelKind::Key
            | LabelKind::Message => self.is_during_run(at_ms),
        };
        if is_shown {
            self.panel.labels.push(Label { at_ms, lane, kind, text });
        }
    }

    /// Returns the times at which a shown call or fault begins or ends. A repetition counts as new after each of them.
    fn turning_points(&self) -> Vec<u64> {
        let labels = self.panel.labels.iter().filter(|label| matches!(label.kind, LabelKind::Call | LabelKind::Fault));
        let mut times: Vec<u64> = labels.map(|label| label.at_ms).collect();
        times.sort_unstable();
        times
    }

    fn add_faults(&mut self) {
        for fault in self.run.faults.iter().filter(|fault| fault.skipped.is_none()) {
            let lanes: Vec<usize> =
                (1..).zip(self.nodes).filter(|(_, node)| affects(fault, node)).map(|(lane, _)| lane).collect();
            if lanes.is_empty() {
                continue;
            }
            let from_ms = fault.from_us / 1_000;
            let until_ms = fault.until_us.map_or(u64::MAX, |us| us / 1_000);
            self.label(from_ms, None, LabelKind::Fault, format!("fault: {}", fault.description));
            if until_ms > from_ms && until_ms < self.panel.ends_ms {
                self.label(until_ms, None, LabelKind::Fault, format!("fault ends: {}", fault.description));
            }
            let kind = BandKind::Faulty;
            self.panel.bands.extend(lanes.into_iter().map(|lane| Band { from_ms, until_ms, lane, kind }));
        }
    }

    /// Adds the calls and their results, and returns those that are shown.
    fn add_calls(&mut self) -> Vec<&'c Call> {
        let cited: BTreeSet<usize> =
            self.violations().into_iter().take(1).flat_map(|violation| &violation.calls).copied().collect();
        let mut shown = Vec::new();
        for number in &calls::shown(self.run, self.omission) | &cited {
            let Some(call) = self.run.calls.get(number) else { continue };
            shown.push(call);
            let text = match call.reads.as_deref() {
                Some(mode) if mode != "linearizable" => format!("{} ({mode})", call.operation),
                _ => call.operation.clone(),
            };
            let end_ms = call.end_us.map(|us| us / 1_000);
            if self.omission != Omission::Nothing && cited.contains(&number) {
                self.panel.ends_ms = self.panel.ends_ms.max(end_ms.unwrap_or(0));
            }
            self.label(call.start_us / 1_000, Some(CLIENT_LANE), LabelKind::Call, text);
            if let Some(end_ms) = end_ms {
                self.label(end_ms, Some(CLIENT_LANE), LabelKind::Result, describe_result(call));
            }
        }
        shown
    }

    fn add_node_events(&mut self) {
        let turning_points = self.turning_points();
        let divergence = self.comparison.and_then(Comparison::divergence);
        let mut states: BTreeMap<usize, (u64, RaftState)> = BTreeMap::new();
        let mut skips = BTreeSet::new();
        for event @ NodeEvent { at_ms, node, change } in &self.recorded.events {
            let Some(lane) = self.lane(Some(node)) else {
                continue;
            };
            match change {
                Change::Raft(state, last_log) => {
                    let previous = states.insert(lane, (*at_ms, *state));
                    if let Some((from_ms, previous)) = previous {
                        self.add_role_bands(lane, from_ms, *at_ms, previous);
                        if let Some(text) = describe_change(previous, *state, *last_log, || self.grants_vote(event)) {
                            self.label(*at_ms, Some(lane), LabelKind::Raft, text);
                        }
                    }
                }
                Change::Key(_) if self.is_busy() => {}
                Change::Key(text) => self.label(*at_ms, Some(lane), LabelKind::Key, text.clone()),
                Change::Skip(mechanism) => {
                    let is_new =
                        skips.insert((lane, *mechanism, turning_points.partition_point(|point| point <= at_ms)));
                    if is_new && divergence != Some(event) {
                        self.label(*at_ms, Some(lane), LabelKind::Skip, String::new());
                    }
                }
            }
        }

        for (lane, (from_ms, state)) in states {
            self.add_role_bands(lane, from_ms, u64::MAX, state);
        }
        if let Some((event, text)) = divergence.zip(self.as_run_without().and_then(Comparison::describe_divergence)) {
            self.label(
                event.at_ms,
                self.lane(Some(&event.node)),
                LabelKind::Divergence,
                format!("First divergence: {text}"),
            );
        }
    }

    /// Returns whether a node grants its vote right after an event. A node also changes its vote when it merely
    /// learns of a later term.
    fn grants_vote(&self, event: &NodeEvent) -> bool {
        let arrows = &self.recorded.arrows;
        let later = arrows[arrows.partition_point(|arrow| arrow.sent_ms < event.at_ms)..].iter();
        let mut soon = later.take_while(|arrow| arrow.sent_ms < event.at_ms + CAUSE_MS);
        soon.any(|arrow| {
            arrow.topic == Some(RpcTopic::Vote) && arrow.from.as_ref() == Some(&event.node) && arrow.label == "yes"
        })
    }

    fn add_role_bands(&mut self, lane: usize, from_ms: u64, until_ms: u64, state: RaftState) {
        let role = match state.role {
            Role::Leader => Some(BandKind::Leader),
            Role::Candidate => Some(BandKind::Candidate),
            Role::Down => Some(BandKind::Down),
            Role::Follower => None,
        };
        let band = |kind| Band { from_ms, until_ms, lane, kind };
        self.panel.bands.extend(role.map(band));
        if state.has_lease {
            self.panel.bands.push(band(BandKind::Lease));
        }
    }

    /// Returns whether a request is the first to a call's Region since that call began. It may have awaited a connection.
    fn is_first_request(&self, request: &Arrow, call: &Call) -> bool {
        let start_ms = call.start_us / 1_000;
        let is_to_region =
            |arrow: &Arrow| arrow.topic.is_none() && arrow.to.as_deref().map(region_of) == Some(call.region.as_str());
        if !(start_ms..start_ms + CAUSE_MS).contains(&request.sent_ms) || !is_to_region(request) {
            return false;
        }

        let arrows = &self.recorded.arrows;
        let later = arrows[arrows.partition_point(|arrow| arrow.sent_ms < start_ms)..].iter();
        !later.take_while(|arrow| arrow.sent_ms < request.sent_ms).any(is_to_region)
    }

    /// Returns whether a message is worth drawing, apart from repetitions.
    fn is_relevant(&self, arrow: &Arrow, calls: &[&Call]) -> bool {
        let belongs_to = |call: &&Call| {
            let (is_on_time, node) = match &arrow.to {
                Some(node) => (self.is_first_request(arrow, call), Some(node)),
                None => (call.end_us.map(|us| us / 1_000) == arrow.arrived_ms, arrow.from.as_ref()),
            };
            let is_its_node = |id| node == Some(&format!("{}/{id}", call.region));
            is_on_time && call.node.is_none_or(is_its_node)
        };
        // A busy run shows the causes of its divergence, with their earlier copies.
        let is_cause = || self.causes.iter().any(|cause| (&cause.from, &cause.label) == (&arrow.from, &arrow.label));

        match arrow.topic {
            Some(_) if self.is_busy() && is_cause() => true,
            None => self.omission == Omission::Nothing || calls.iter().any(belongs_to),
            Some(RpcTopic::PreVote | RpcTopic::Vote) => true,
            Some(RpcTopic::Heartbeat) => !self.is_busy() && !arrow.label.is_empty(),
            Some(RpcTopic::Entries | RpcTopic::Proposal) => !self.is_busy(),
            // Each linearizable read causes one, also if it is not shown.
            Some(RpcTopic::LeadershipCheck) => self.omission == Omission::Nothing,
            // The messages that set a key up, and the acknowledgments that arrive, would hide the few that matter.
            Some(RpcTopic::Delivery) => {
                let is_before_faults =
                    self.run.faults.first().is_some_and(|fault| arrow.sent_ms < fault.from_us / 1_000);
                let is_setup = is_before_faults && self.comparison.is_some();
                let is_routine = arrow.is_response && arrow.arrived_ms.is_some() && !self.is_held(arrow);
                !self.is_busy() && !is_setup && !is_routine
            }
        }
    }

    fn add_messages(&mut self, calls: &[&Call]) {
        let turning_points = self.turning_points();
        // Group the repetitions of each message.
        let mut series: BTreeMap<_, Vec<&Arrow>> = BTreeMap::new();
        for arrow in &self.recorded.arrows {
            if let Some(lanes) = self.lane(arrow.from.as_ref()).zip(self.lane(arrow.to.as_ref()))
                && self.is_during_run(arrow.sent_ms)
                && self.is_relevant(arrow, calls)
            {
                let period = turning_points.partition_point(|point| *point <= arrow.sent_ms);
                series.entry((period, lanes.0, &arrow.label, arrow.is_response, lanes.1)).or_default().push(arrow);
            }
        }

        let mut labelled = BTreeSet::new();
        for ((period, from, label, _, to), arrows) in series {
            // A broadcast gets one label.
            if !label.is_empty() && labelled.insert((period, from, label)) {
                self.label(arrows[0].sent_ms, Some(from), LabelKind::Message, label.clone());
            }
            let mut next_ms = 0;
            for (index, arrow) in arrows.iter().enumerate() {
                if arrow.sent_ms >= next_ms || index == arrows.len() - 1 {
                    next_ms = arrow.sent_ms + REPEAT_EVERY_MS;
                    self.add_line(arrow, from, to);
                }
            }
        }
    }

    /// Draws a message. One that a partition has held back is drawn as blocked, and if it carries data between Regions,
    /// again when it arrives.
    fn add_line(&mut self, arrow: &Arrow, from: usize, to: usize) {
        let Arrow { sent_ms, is_response, .. } = *arrow;
        let line = |sent_ms, arrived_ms| Line { sent_ms, arrived_ms, from, to, is_response };
        let is_held = arrow.arrived_ms.is_some() && self.is_held(arrow);
        self.panel.lines.push(line(sent_ms, if is_held { None } else { arrow.arrived_ms }));
        if is_held
            && let Some(at_ms) = arrow.arrived_ms
            && arrow.topic == Some(RpcTopic::Delivery)
            && self.is_during_run(at_ms)
        {
            self.label(at_ms, Some(from), LabelKind::Message, format!("late: {}", arrow.label));
            self.panel.lines.push(line(at_ms, Some(at_ms)));
        }
    }

    /// Returns whether a partition held a message back until it healed.
    fn is_held(&self, arrow: &Arrow) -> bool {
        let is_held_by = |fault: &FaultWindow| {
            let is_over_at = |at_ms: u64| fault.until_us.is_some_and(|us| us / 1_000 <= at_ms);
            let is_end = |end: &String, node: &Option<String>| {
                node.as_ref().is_some_and(|node| node == end || region_of(node) == end)
            };
            let cuts_link = fault.cut_links.iter().any(|(from, to)| is_end(from, &arrow.from) && is_end(to, &arrow.to));
            cuts_link && !is_over_at(arrow.sent_ms) && arrow.arrived_ms.is_some_and(is_over_at)
        };
        self.run.faults.iter().any(is_held_by)
    }

    /// Returns the violations that made the run fail. A single run that has none shows one that its scenario expects.
    fn violations(&self) -> Vec<&'c Violation> {
        let unexpected = main_violations(self.run);
        if !unexpected.is_empty() || self.comparison.is_some() {
            return unexpected;
        }
        let mut findings = self.run.check_results.iter().flat_map(|result| &result.findings);
        Vec::from_iter(findings.find(|violation| violation.offender.is_some()))
    }

    /// Marks the violations. Those that only the final checks found are marked at the end, unless another tells more.
    fn add_violations(&mut self) {
        for violation in self.violations() {
            let finding = &violation.finding;
            let call_ends_us = violation.offender.and_then(|number| self.run.calls.get(number)?.end_us);
            let detected = self.recorded.violations.iter().find(|(_, detected)| detected == finding);
            let (at_ms, lane) = match (call_ends_us, detected) {
                (Some(at_us), _) => (at_us / 1_000, Some(CLIENT_LANE)),
                (None, Some((at_ms, _))) if *at_ms <= self.panel.ends_ms => (*at_ms, None),
                (None, _) if finding.check != "script" && self.has_timed_violation() => continue,
                (None, _) => (self.panel.ends_ms, None),
            };

            let check = match (call_ends_us, detected) {
                (None, None) if finding.check != "script" => {
                    format!("{}, found by the final checks", finding.check)
                }
                _ => finding.check.to_string(),
            };
            self.panel.ends_ms = self.panel.ends_ms.max(at_ms);
            let text = match self.as_run_without() {
                Some(comparison) if comparison.is_built_in && finding.check == "script" => {
                    format!("Violation: {}", comparison.profile().failure)
                }
                _ if self.panel.status == Some(Status::Passed) => {
                    format!("Expected violation ({check}): {}", first_sentence(finding))
                }
                _ => format!("Violation ({check}): {}", first_sentence(finding)),
            };
            self.label(at_ms, lane, LabelKind::Violation, text);
        }
    }

    fn has_timed_violation(&self) -> bool {
        let is_during_run = |(at_ms, _): &(u64, _)| *at_ms <= self.panel.ends_ms;
        self.recorded.violations.iter().any(is_during_run)
            || main_violations(self.run).iter().any(|violation| violation.offender.is_some())
    }
}

/// Returns whether a fault is aimed at a node.
fn affects(fault: &FaultWindow, node: &str) -> bool {
    match &fault.region {
        None => true,
        Some(region) if fault.nodes.is_empty() => region == region_of(node),
        Some(region) => fault.nodes.iter().any(|id| format!("{region}/{id}") == node),
    }
}

/// Describes a change of a node's Raft state, unless it is not worth a label.
fn describe_change(before: RaftState, now: RaftState, last_log: u64, grants_vote: impl Fn() -> bool) -> Option<String> {
    let RaftState { term, vote, .. } = now;
    let has_new_vote = (before.term, before.vote) != (term, vote);
    Some(match now.role {
        Role::Down => return None,
        _ if before.role == Role::Down => format!("starts: term {term}, log ends at {last_log}"),
        Role::Leader if before.role != Role::Leader || has_new_vote => {
            format!("leader, term {term}")
        }
        Role::Leader if before.has_lease && !now.has_lease => "lease ends".to_owned(),
        Role::Candidate if has_new_vote => format!("candidate, term {term}"),
        Role::Follower if before.role == Role::Leader => format!("steps down, term {term}"),
        Role::Follower if has_new_vote && now.has_leader => format!("follows {vote}, term {term}"),
        Role::Follower if has_new_vote && grants_vote() => format!("votes for {vote}, term {term}"),
        Role::Follower if has_new_vote => format!("learns of term {term}"),
        Role::Leader | Role::Candidate | Role::Follower => return None,
    })
}

/// Describes a call's outcome in a few words.
fn describe_result(call: &Call) -> String {
    let response = match &call.outcome {
        Outcome::Done(response) => response,
        Outcome::Refused { error, .. } => return error.clone(),
        Outcome::NotDone(_) => return "unavailable".to_owned(),
        Outcome::Unknown(_) => return "outcome unknown".to_owned(),
    };
    let text = |pointer| response.pointer(pointer)?.as_str().map(str::to_owned);
    let detail = match call.kms_operation() {
        Some(Operation::Decrypt) => Some("plaintext".to_owned()),
        Some(Operation::DescribeKey) => {
            match (text("/KeyMetadata/MultiRegionConfiguration/MultiRegionKeyType"), text("/KeyMetadata/KeyState")) {
                (Some(role), Some(state)) if state != "Enabled" => Some(format!("{role}, {state}")),
                (role, state) => role.or(state),
            }
        }
        Some(Operation::ListKeys) => {
            response["Keys"].as_array().map(|keys| crate::formatting::count(keys.len(), "key", "keys"))
        }
        Some(Operation::GetKeyRotationStatus) => {
            response["RotationPeriodInDays"].as_u64().map(|days| format!("every {days} days"))
        }
        _ => None,
    };
    detail.map_or("ok".to_owned(), |detail| format!("ok: {detail}"))
}
