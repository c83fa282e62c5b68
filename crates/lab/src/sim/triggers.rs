//! Event-triggered faults. A fault is armed at its time, and begins at the end of the step in which its event
//! happens, before any message sent in that step arrives.

use std::fmt;

use keyrum_consensus::Group;
use keyrum_types::NodeId;

use super::faults::{Fault, Planned};
use super::place::{self, Place};
use super::run::{Run, Turn};
use crate::checks::{Finding, exercised};
use crate::scenario::{Event, NodeChoice};

/// The event that a fault waits for, and how the event selects its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Trigger {
    pub(super) event: Event,
    /// Whether the event may happen in any Region, which the fault then hits.
    pub(super) any_region: bool,
    /// Whether the fault hits the event's node in place of the planned one.
    pub(super) hits_event_node: bool,
}

/// An event and where it happened.
#[derive(Debug, Clone, Copy)]
pub(super) struct Occurrence {
    pub(super) event: Event,
    pub(super) region: usize,
    /// `None` for an event of a whole Region, whose leader stands for it.
    pub(super) node: Option<NodeId>,
}

impl Occurrence {
    fn triggers(&self, planned: &Planned) -> bool {
        let cuts_from_itself = match planned.fault {
            Fault::Sever {
                from: Some(other), ..
            }
            | Fault::CutCourier { to: other, .. } => other == self.region,
            _ => false,
        };
        !cuts_from_itself
            && planned.trigger.is_some_and(|trigger| {
                trigger.event == self.event && (trigger.any_region || planned.region == self.region)
            })
    }
}

impl fmt::Display for Occurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            event,
            region,
            node,
        } = *self;
        match node {
            Some(node) => write!(f, "{event} on {}", Place { region, node }),
            None => write!(f, "{event} in {}", place::region(region)),
        }
    }
}

/// Detects the Raft events of one running node.
#[derive(Default)]
pub(crate) struct RaftEvents {
    leads: bool,
    snapshots: u64,
    /// Voters and learners, while the node leads a membership change.
    members: Option<(Vec<NodeId>, Vec<NodeId>)>,
}

impl RaftEvents {
    /// Returns the events since the last call.
    fn poll(&mut self, group: &Group, members_change: bool) -> Vec<Event> {
        let leads = group.is_leader();
        let status = (leads && members_change).then(|| group.status());
        let now = Self {
            leads,
            snapshots: group.snapshots_begun(),
            members: status.map(|status| (status.voters, status.learners)),
        };
        let mut events = Vec::new();
        if now.leads && !self.leads {
            events.push(Event::VoteWon);
        }
        if now.snapshots > self.snapshots {
            events.push(Event::SnapshotInstall);
        }
        if let (Some((old_voters, old_learners)), Some((voters, learners))) =
            (&self.members, &now.members)
        {
            if voters != old_voters {
                events.push(Event::MembershipChange);
            } else if learners.len() > old_learners.len() {
                events.push(Event::LearnerAdded);
            }
        }
        *self = now;
        events
    }
}

impl Run {
    /// Makes a fault wait for its event.
    pub(super) fn arm(&mut self, number: usize, event: Event) {
        self.trace
            .line("fault", format_args!("#{number} waits for {event}"));
        *self
            .figures
            .triggers_armed
            .entry(event.name().into())
            .or_default() += 1;
        self.armed.push(number);
    }

    /// Traces the Raft events of the last step, and begins the faults that wait for them.
    pub(super) fn watch_raft_events(&mut self) {
        let mut occurred = Vec::new();
        for machine in &self.machines {
            let Place { region, node } = machine.place;
            let mut life = machine.life.borrow_mut();
            let Some(live) = &mut life.running else {
                continue;
            };
            for event in live.events.poll(&live.group, self.members_change(region)) {
                let occurrence = Occurrence {
                    event,
                    region,
                    node: Some(node),
                };
                self.trace.line("event", occurrence);
                occurred.push(occurrence);
            }
        }
        if !occurred.is_empty() {
            self.fire(&occurred);
        }
    }

    /// Begins the armed faults that these events trigger, if they can end before the cluster must heal.
    pub(super) fn fire(&mut self, occurred: &[Occurrence]) {
        for number in std::mem::take(&mut self.armed) {
            let planned = &mut self.plan[number];
            let until_ms = self.time.ms() + planned.lasts_ms;
            if until_ms >= self.faults_until_ms {
                self.trace
                    .line("fault", format_args!("#{number} has no time left to fire"));
                continue;
            }
            let Some(cause) = occurred
                .iter()
                .find(|occurrence| occurrence.triggers(planned))
            else {
                self.armed.push(number);
                continue;
            };
            planned.region = cause.region;
            if planned
                .trigger
                .is_some_and(|trigger| trigger.hits_event_node)
                && let Some(node) = planned.fault.node_mut()
            {
                *node = cause.node.map_or(NodeChoice::Leader, NodeChoice::Number);
            }
            self.trace
                .line("fault", format_args!("#{number} is triggered by {cause}"));
            if !self.begun.contains(&number) {
                *self
                    .figures
                    .triggers_fired
                    .entry(cause.event.name().into())
                    .or_default() += 1;
            }
            self.agenda.insert((until_ms, number, Turn::End));
            self.begin(number);
        }
    }

    /// Returns whether a fault has a trigger that has not fired.
    pub(super) fn is_unfired(&self, number: usize) -> bool {
        self.plan[number].trigger.is_some() && !self.begun.contains(&number)
    }

    /// Reports each listed trigger that never fired, and random triggers of which none fired.
    pub(super) fn unfired_triggers(&self, expects_random: bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut random_fired = false;
        for (number, planned) in self.plan.iter().enumerate() {
            if !self.is_unfired(number) {
                random_fired |= planned.trigger.is_some() && !planned.certain;
            } else if planned.certain {
                let what = format!(
                    "this trigger never fired: #{number} {planned}; add a fault or workload that causes the event, \
                     early enough for this fault to end within the run"
                );
                findings.push(Finding::new(exercised::CHECK, what));
            }
        }
        if expects_random && !random_fired {
            findings.push(Finding::new(exercised::CHECK, "no random trigger fired"));
        }
        findings
    }
}
