//! Faults that wait for an event, their *trigger*, instead of beginning at a fixed time. Here, an *event* is something
//! that the simulator observes, such as an election, and not a change to the state as in the glossary.
//!
//! For example, a `crash` with `at = "1s"` and `when = "vote-won"` is *armed* after one second. It *fires* when a node
//! next wins an election, and crashes that node. A fault begins at the end of the step in which its event happens,
//! before any message sent in that step arrives. A script's line can wait for the same events.
//!
//! Events are detected by polling, so production code needs no callbacks.

use std::fmt;

use keyrum_lab::experiment::NOT_EXERCISED;
use keyrum_lab::formatting::{list, millis};
use keyrum_lab::names::RegionName;
use keyrum_lab::scenario::{ANY_REGION, Event, FaultPlan, Origin};
use keyrum_lab::state_checks::Finding;
use keyrum_types::NodeId;

use super::script::AwaitedEvent;
use super::{FaultAction, Run};
use crate::cluster::NodeLocation;

/// An event and where it happened.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Occurrence {
    pub(crate) event: Event,
    pub(crate) region: usize,
    pub(crate) region_name: RegionName,
    /// `None` for an event of a whole Region. The fault then targets the Region's leader.
    pub(crate) node: Option<NodeId>,
}

impl Occurrence {
    /// Returns whether this is the event for which a line of the script waits.
    fn resumes(&self, awaited: &AwaitedEvent) -> bool {
        self.event == awaited.event && awaited.region.is_none_or(|region| region == self.region)
    }

    /// Returns whether this occurrence triggers `fault`. A fault that names only its far end separates the event's
    /// Region from that one. An event in that other Region does not trigger it, because the fault would partition the Region
    /// from itself.
    fn triggers(&self, fault: &FaultPlan) -> bool {
        let is_here = |name: &str| name == self.region_name.as_str();
        let own_region = fault.targets.region.as_deref();
        let awaited_region = fault.when_in.as_deref().or(own_region).filter(|name| *name != ANY_REGION);
        fault.when == Some(self.event)
            && awaited_region.is_none_or(is_here)
            && (own_region.is_some() || !fault.targets.other_region().is_some_and(is_here))
    }
}

impl fmt::Display for Occurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { event, region, region_name, node } = *self;
        match node {
            Some(node) => write!(f, "{event} on {}", NodeLocation { region, node, region_name }),
            None => write!(f, "{event} in {region_name}"),
        }
    }
}

impl Run {
    /// Makes a fault wait for its event.
    pub(crate) fn arm(&mut self, number: usize, event: Event) {
        self.trace.line("fault", format_args!("#{number} waits for {event}"));
        *self.metrics.triggers_armed.entry(event.name().into()).or_default() += 1;
        self.armed.push(number);
    }

    /// Traces the Raft events of the last step, checks that no other node holds a read lease when one is elected, and
    /// begins the faults that wait for the events.
    pub(crate) fn poll_raft_events(&mut self) -> Result<(), Finding> {
        let mut occurred = Vec::new();
        for machine in self.machines.iter().filter(|machine| machine.has_run.get()) {
            let NodeLocation { region, node, region_name } = machine.location;
            let mut process = machine.process.borrow_mut();
            let Some(running) = &mut process.running else {
                continue;
            };
            for event in running.events.poll(&running.group, self.is_changing_membership(region)) {
                let occurrence = Occurrence { event, region, region_name, node: Some(node) };
                self.trace.line("event", occurrence);
                occurred.push(occurrence);
            }
        }

        let checked = occurred.iter().try_for_each(|occurrence| match *occurrence {
            Occurrence { event: Event::VoteWon, region, region_name, node: Some(node) } => {
                self.check_leases(NodeLocation { region, node, region_name })
            }
            _ => Ok(()),
        });
        if !occurred.is_empty() {
            self.fire(&occurred);
        }
        checked
    }

    /// Injects the armed faults that these events trigger, and resumes the script lines that wait for them. An armed
    /// fault that could not end within the fault phase is discarded, whether or not its event is among these.
    pub(crate) fn fire(&mut self, occurred: &[Occurrence]) {
        if let Some(script) = &mut self.script {
            let has_occurred = |awaited: &AwaitedEvent| occurred.iter().any(|occurrence| occurrence.resumes(awaited));
            for awaited in script.awaiting.extract_if(.., |awaited| has_occurred(awaited)) {
                let _ = awaited.reply.send(Ok(serde_json::Value::Null));
            }
            for Occurrence { event, region_name, .. } in occurred {
                if script.awaiting.iter().any(|awaited| awaited.event == *event) {
                    script.run.record_event_elsewhere(*event, region_name.as_str());
                }
            }
        }

        // Take all armed faults out, and put back those that must keep waiting.
        for number in std::mem::take(&mut self.armed) {
            let planned = &self.plan[number];
            // `inject_fault` clears an instantaneous fault after 1 ms.
            let from_ms = self.time.ms() + millis(planned.when_after);
            let until_ms = from_ms + planned.lasts.map_or(1, millis);
            if until_ms >= self.faults_until_ms {
                self.trace.line("fault", format_args!("#{number} has no time left to fire"));
                continue;
            }
            let Some(cause) = occurred.iter().find(|occurrence| occurrence.triggers(planned)) else {
                for ignored in occurred.iter().filter(|occurrence| Some(occurrence.event) == planned.when) {
                    self.ignored_events.entry(number).or_default().insert(ignored.region);
                }
                self.armed.push(number);
                continue;
            };

            // Aim the fault at the event's Region and node, and begin it.
            let mut fault = planned.clone();
            fault.targets.follow_event(&self.inventory.region(cause.region), cause.node);

            self.trace.line("fault", format_args!("#{number} is triggered by {cause}"));
            // `multi_region.rs` arms a partition again if it delayed nothing. Such a fault counts only once.
            if !self.recording.has_fault(number) {
                *self.metrics.triggers_fired.entry(cause.event.name().into()).or_default() += 1;
            }
            if fault.when_after.is_zero() {
                // Ignore the error, because the fault's window has the reason for skipping it.
                drop(self.inject_fault(number, &fault));
            } else {
                self.plan[number] = fault;
                self.schedule.insert((from_ms, number, FaultAction::InjectTriggered));
            }
        }
    }

    /// Returns whether a fault has a trigger that has not fired. Firing gives the fault a window, even if the fault
    /// then has to be skipped.
    pub(crate) fn is_unfired(&self, number: usize) -> bool {
        self.plan[number].when.is_some() && !self.recording.has_fault(number)
    }

    /// Explains how to make a trigger fire that did not.
    fn trigger_advice(&self, number: usize) -> String {
        let ignored = self.ignored_events.get(&number).into_iter().flatten();
        let regions = Vec::from_iter(ignored.map(|region| self.inventory.region(*region)));
        let Some(first) = regions.first() else {
            return "add a fault or workload that causes the trigger's event early enough for the triggered fault to \
                    end within the run"
                .to_owned();
        };

        let targets = &self.plan[number].targets;
        let remedy = if targets.region.is_none() && targets.other_region() == Some(first.as_str()) {
            "which is the fault's far end; name both of its ends, and add"
        } else {
            "where the fault does not wait for it; use"
        };
        format!(
            "its event occurred only in {}, {remedy} `--when-in {first}` or `--when-in {ANY_REGION}`",
            list(&regions)
        )
    }

    /// Returns a finding for each trigger that the scenario names and that never fired. The triggers of *random*
    /// faults, which the seed chose, need not all fire. With `expects_random`, adds a finding if none of them did.
    pub(crate) fn unfired_triggers(&self, expects_random: bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut random_fired = false;
        for (number, planned) in self.plan.iter().enumerate().filter(|(_, planned)| planned.when.is_some()) {
            let has_fired = !self.is_unfired(number);
            if planned.origin == Origin::Random {
                random_fired |= has_fired;
            } else if !has_fired {
                let message = format!("this trigger never fired: #{number} {planned}; {}", self.trigger_advice(number));
                findings.push(Finding::new(NOT_EXERCISED, message));
            }
        }

        if expects_random && !random_fired {
            findings.push(Finding::new(NOT_EXERCISED, "no random trigger fired"));
        }
        findings
    }
}
