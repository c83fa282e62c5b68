//! Event-triggered faults. A fault is armed at its time, and begins at the end of the step in which its event
//! happens, before any message sent in that step arrives.

use std::fmt;

use keyrum_lab::checks::{Finding, exercised};
use keyrum_lab::scenario::{Event, NodeChoice};
use keyrum_types::NodeId;

use super::{Run, Turn};
use crate::faults::{Fault, Planned};
use crate::place::{self, Place};

/// An event and where it happened.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Occurrence {
    pub(crate) event: Event,
    pub(crate) region: usize,
    /// `None` for an event of a whole Region, whose leader stands for it.
    pub(crate) node: Option<NodeId>,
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

impl Run {
    /// Makes a fault wait for its event.
    pub(crate) fn arm(&mut self, number: usize, event: Event) {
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
    pub(crate) fn watch_raft_events(&mut self) {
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
    pub(crate) fn fire(&mut self, occurred: &[Occurrence]) {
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
    pub(crate) fn is_unfired(&self, number: usize) -> bool {
        self.plan[number].trigger.is_some() && !self.begun.contains(&number)
    }

    /// Reports each listed trigger that never fired, and random triggers of which none fired.
    pub(crate) fn unfired_triggers(&self, expects_random: bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut random_fired = false;
        for (number, planned) in self.plan.iter().enumerate() {
            if !self.is_unfired(number) {
                random_fired |= planned.trigger.is_some() && !planned.certain;
            } else if planned.certain {
                let what = format!(
                    "this trigger never fired: #{number} {planned}; add a fault or workload that \
                     causes the trigger's event early enough for the triggered fault to end \
                     within the run"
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
