//! Executes the requests of a scenario's script between two simulation steps: injecting and clearing faults, waiting
//! for events, waiting for the nodes to catch up (*settling*) and inspecting nodes.
//!
//! The script runs as a client task. It sends each request as a `ControlRequest`, and waits for the reply.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use keyrum_control::clock::{ClockMove, advance_in_steps};
use keyrum_control::propagation::settle_nodes;
use keyrum_lab::scenario::effect::{Effect, node_faults};
use keyrum_lab::scenario::{Event, FaultPlan, Origin};
use keyrum_lab::script::interpreter::ScriptRun;
use keyrum_lab::script::{ControlReply, ControlRequest, ControlRequests};
use keyrum_peers::faults::Fault;
use keyrum_types::Region;
use serde_json::Value;

use super::inject::InjectedFault;
use super::{Run, panic_message};
use crate::cluster;
use crate::harness::{Inspection, NodeView, Nodes};
use crate::node::AdminAction;
use crate::operator::admin;

/// A script that is running.
pub(crate) struct ActiveScript {
    pub(crate) run: Rc<ScriptRun>,
    pub(crate) requests: ControlRequests,
    pub(crate) inspections: BTreeMap<String, Inspection>,
    /// The lines that wait for an event, each with the index of the Region in which it must happen, or `None` for any
    /// Region.
    pub(crate) awaiting: Vec<(Event, Option<usize>, ControlReply)>,
    /// The lines that wait for a fault, such as a membership change, to take effect, each with the fault's number.
    pub(crate) completing: Vec<(usize, ControlReply)>,
    /// The `fault heal` lines that wait until all nodes have dropped the token of [`AdminAction::FinishRotations`].
    pub(crate) healing: Vec<(Weak<()>, ControlReply)>,
}

/// Returns whether a fault is acknowledged only once it has taken effect, as a membership change is.
fn waits_for_effect(injected: &InjectedFault) -> bool {
    // A half-open connection has an effect only once it is used, which may take the script's next line.
    let needs_traffic = |effect: &Effect| matches!(effect, Effect::HalfOpen(_));
    !injected.fault.kind.has_duration() && !injected.effects.iter().any(needs_traffic)
}

impl Run {
    /// Returns whether the script has ended and the faults that its scenario lists are over, or `None` without a
    /// script. A script that stopped early does not wait for those faults.
    pub(crate) fn is_script_over(&self) -> Option<bool> {
        let script = &self.script.as_ref()?.run;
        let has_listed_faults_left =
            || self.schedule.iter().any(|(_, number, _)| self.plan[*number].origin == Origin::Listed);
        Some(script.is_over() && (script.has_failed() || !has_listed_faults_left()))
    }

    /// Clears the script's fault with this number, or all of them. Returns whether that releases pending rotations.
    fn heal_script_faults(&mut self, only: Option<usize>) -> bool {
        let should_clear =
            |number: &usize| self.plan[*number].origin == Origin::Script && only.is_none_or(|only| only == *number);
        let to_clear: Vec<usize> = (0..self.plan.len()).filter(should_clear).collect();
        self.armed.retain(|number| !to_clear.contains(number));
        let releases_rotations = self.keeps_rotations_pending(&to_clear);
        to_clear.into_iter().for_each(|number| self.clear_fault(number));
        releases_rotations
    }

    /// Replies to the script lines whose faults have completed, and executes the script's new requests.
    pub(crate) fn serve_script(&mut self) {
        let Some(mut script) = self.script.take() else {
            return;
        };
        for (number, reply) in script.completing.extract_if(.., |(number, _)| self.effects.count(*number) > 0) {
            let _ = reply.send(Ok(number.into()));
        }
        for (_, reply) in script.healing.extract_if(.., |(token, _)| token.strong_count() == 0) {
            let _ = reply.send(Ok(Value::Null));
        }
        while let Ok((request, reply)) = script.requests.try_recv() {
            let result = match request {
                ControlRequest::Inject(fault) => match self.inject_script_fault(*fault) {
                    Ok(number) if self.injected.get(&number).is_some_and(waits_for_effect) => {
                        script.completing.push((number, reply));
                        continue;
                    }
                    result => result.map(Value::from),
                },
                ControlRequest::Heal(only) => {
                    if self.heal_script_faults(only) {
                        script.healing.push((self.finish_rotations(), reply));
                        continue;
                    }
                    Ok(Value::Null)
                }
                ControlRequest::AdvanceClocks(moves) => {
                    self.advance_clocks(moves, reply);
                    continue;
                }
                ControlRequest::Settle => {
                    self.settle(reply);
                    continue;
                }
                ControlRequest::AwaitEvent(event, region) => {
                    script.awaiting.push((event, region, reply));
                    continue;
                }
                ControlRequest::ReadRaft(node, member) => {
                    let mut views = self.node_views().0.into_iter();
                    let view =
                        views.find(|view| view.status.region == node.region.as_str() && view.status.node == node.id);
                    member.value(view.as_ref().map(|view| &view.status))
                }
                ControlRequest::Inspect(name) => match script.inspections.get(&name) {
                    Some(inspect) => catch_unwind(AssertUnwindSafe(|| inspect(&self.node_views())))
                        .map(|()| Value::Null)
                        .map_err(panic_message),
                    None => Err(format!("the test supplies no function for `inspect {name}`")),
                },
            };
            let _ = reply.send(result);
        }
        self.script = Some(script);
    }

    /// Returns whether one of these faults is an active `hold --pending-rotations`.
    fn keeps_rotations_pending(&self, numbers: &[usize]) -> bool {
        self.active_faults()
            .filter(|(number, _)| numbers.contains(number))
            .flat_map(|(_, injected)| node_faults(&injected.effects))
            .any(|(_, part)| matches!(part, Fault::Hold { pending_rotations: true, .. }))
    }

    /// Makes every node complete the released rotations, as a real node does before it confirms `keyrum fault heal`.
    fn finish_rotations(&self) -> Weak<()> {
        let token = Arc::new(());
        for node in self.roster.all() {
            self.send_to_node(node, None, AdminAction::FinishRotations(token.clone()));
        }
        Arc::downgrade(&token)
    }

    /// Adds a script's fault to the plan, and injects or arms it. Returns the fault's number.
    fn inject_script_fault(&mut self, mut fault: FaultPlan) -> Result<usize, String> {
        let number = self.plan.len();
        fault.at = Duration::from_millis(self.time.ms());
        self.plan.push(fault.clone());
        match fault.when {
            Some(event) => self.arm(number, event),
            None => self.inject_fault(number, &fault)?,
        }
        Ok(number)
    }

    /// Runs `keyrum clock advance` on the operator's machine, through each Region's leader.
    fn advance_clocks(&mut self, moves: Vec<(Region, u64)>, reply: ControlReply) {
        let to_move = |(region, by_ms): (Region, u64)| {
            let index = cluster::region_index(region.as_str());
            let leader = index.and_then(|index| self.leader_of(index));
            let admin = leader.map(|leader| admin(&self.operator.world, leader));
            let admin = admin.ok_or_else(|| "the Region has no leader".to_owned());
            ClockMove { region, admin, by_ms }
        };
        let moves = moves.into_iter().map(to_move).collect();
        drop(self.operator.start(&mut self.hosts, async move {
            // Nobody waits for simulated time, so only the number of steps is limited.
            let report = advance_in_steps(moves, Duration::MAX).await;
            reply.send(report.error().or(report.warning).map_or(Ok(Value::Null), Err))
        }));
    }

    /// Runs `keyrum settle` on the operator's machine. Without active faults, every node must catch up.
    fn settle(&mut self, reply: ControlReply) {
        let (world, all) = (&self.operator.world, self.roster.all());
        let admins: BTreeMap<_, _> = all.iter().map(|node| (cluster::node_name(*node), admin(world, *node))).collect();
        let running =
            all.iter().filter(|node| self.machine(**node).is_running()).map(|node| cluster::node_name(*node)).collect();
        let faults = self.active_faults().flat_map(|(number, injected)| {
            node_faults(&injected.effects).into_iter().map(move |(node, part)| (node, number as u64, part))
        });
        let faults = faults.collect();
        let is_healthy = self.active_faults().next().is_none();
        drop(self.operator.start(&mut self.hosts, async move {
            let settled = settle_nodes(&admins, running, faults).await.map_err(|error| error.to_string());
            reply.send(settled.and_then(
                |settled| match admins.keys().find(|node| is_healthy && !settled.contains(node)) {
                    Some(node) => Err(format!("{node} has not caught up")),
                    None => Ok(Value::Null),
                },
            ))
        }));
    }

    /// Returns the status and state of every running node, for an inspection.
    fn node_views(&self) -> Nodes {
        let view = |machine: &Rc<crate::node::Machine>| {
            let process = machine.process.borrow();
            let group = &process.running.as_ref()?.group;
            Some(NodeView {
                status: self.hosts.with_clock_of(&machine.location.host(), || group.status()),
                state: group.state(),
            })
        };
        Nodes(self.machines.iter().filter_map(view).collect())
    }
}
