//! Executes those lines of a script that control the simulated cluster, such as injecting a fault or advancing a clock.
//!
//! The script runs as a client task, which cannot reach the simulator's state, the `Run`. It therefore sends each such
//! line as a `ControlRequest`, and waits for the reply.
//!
//! For example, the line `fault cut $old` partitions the node in the variable `old`, and arrives as
//! `ControlRequest::Inject`. The fault is injected and appended to the plan, and the reply is its number.
//!
//! `serve_script` cannot block, because the simulation stands still while it runs. A line that must wait leaves its
//! reply channel in `ActiveScript`, or with a task on the operator's machine.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use keyrum_control::clock::{ClockMove, advance_in_steps};
use keyrum_control::fault_tolerance::check_region;
use keyrum_control::propagation::settle_nodes;
use keyrum_control::region_client::RegionClient;
use keyrum_lab::scenario::effect::{Effect, NodeChange, node_faults};
use keyrum_lab::scenario::{Event, FaultPlan, Origin};
use keyrum_lab::script::interpreter::ScriptRun;
use keyrum_lab::script::{ControlReply, ControlRequest, ControlRequests};
use keyrum_peers::faults::Fault;
use keyrum_types::Region;
use serde_json::Value;

use super::inject::InjectedFault;
use super::{Run, panic_message};
use crate::cluster::{self, NodeLocation};
use crate::harness::{Inspection, NodeView, Nodes};
use crate::network::link_faults::LinkFault;
use crate::node::{AdminAction, Machine};
use crate::operator::admin;
use crate::{CLIENT_HOSTS, client_host};

pub(crate) struct ActiveScript {
    /// The progress of the script's task. This is not the simulator's `Run`.
    pub(crate) run: Rc<ScriptRun>,
    pub(crate) requests: ControlRequests,
    /// The functions that the script's `inspect` lines call, by name.
    pub(crate) inspections: BTreeMap<String, Inspection>,
    /// The lines that wait for an event, such as an election.
    pub(crate) awaiting: Vec<AwaitedEvent>,
    /// The lines that wait for a fault, such as a membership change, to take effect, each with the fault's number.
    pub(crate) completing: Vec<(usize, ControlReply)>,
    /// The `fault heal` lines that wait for the nodes to complete the key rotations that the fault held back, each with
    /// its token from `finish_rotations`.
    pub(crate) healing: Vec<(Weak<()>, ControlReply)>,
}

/// A line of the script that waits for an event.
pub(crate) struct AwaitedEvent {
    pub(crate) event: Event,
    /// The index of the Region in which the event must happen, or `None` for any Region.
    pub(crate) region: Option<usize>,
    pub(crate) reply: ControlReply,
}

/// Returns whether the reply to a fault's line waits until the fault has acted. That holds for one-time actions, such
/// as a membership change, as opposed to faults that last for a duration.
fn waits_for_effect(injected: &InjectedFault) -> bool {
    // A half-open connection acts only once it is used, which may take the script's next line, so waiting for it could
    // block the script forever.
    let needs_traffic = |effect: &Effect| matches!(effect, Effect::Node(_, NodeChange::HalfOpen));
    !injected.fault.kind.has_duration() && !injected.effects.iter().any(needs_traffic)
}

impl Run {
    /// Returns whether the script has ended and the scenario's *listed* faults (its `[[fault]]` tables) are over, or
    /// `None` without a script. A script that has failed does not wait for those faults.
    pub(crate) fn is_script_over(&self) -> Option<bool> {
        let script = &self.script.as_ref()?.run;
        let has_listed_faults_left =
            || self.schedule.iter().any(|(_, number, _)| self.plan[*number].origin == Origin::Listed);
        Some(script.is_over() && (script.has_failed() || !has_listed_faults_left()))
    }

    /// Clears the script's fault with the number `only`, or all of its faults for `None`. If one of them held back key
    /// rotations, the nodes now complete those, and the result is the token from `finish_rotations` to wait for.
    fn heal_script_faults(&mut self, only: Option<usize>) -> Option<Weak<()>> {
        let should_clear =
            |number: &usize| self.plan[*number].origin == Origin::Script && only.is_none_or(|only| only == *number);
        let to_clear: Vec<usize> = (0..self.plan.len()).filter(should_clear).collect();

        // Cancel the faults that still wait for their event, so that they cannot begin later.
        self.armed.retain(|number| !to_clear.contains(number));
        // Ask before clearing, because only active faults count.
        let releases_rotations = self.keeps_rotations_pending(&to_clear);
        for number in to_clear {
            self.clear_fault(number);
        }
        if releases_rotations { Some(self.finish_rotations()) } else { None }
    }

    /// Replies to the script lines whose faults have completed, and executes the script's new requests.
    pub(crate) fn serve_script(&mut self) {
        // Take the script out until the end, so that the methods below can borrow all of `self`.
        let Some(mut script) = self.script.take() else {
            return;
        };

        for (number, reply) in script.completing.extract_if(.., |(number, _)| self.effect_counts.count(*number) > 0) {
            let _ = reply.send(Ok(number.into()));
        }
        for (_, reply) in script.healing.extract_if(.., |(token, _)| token.strong_count() == 0) {
            let _ = reply.send(Ok(Value::Null));
        }

        self.poll_reconciliation();

        // Execute the new requests. An arm that must reply later hands `reply` on, and uses `continue`.
        while let Ok((request, reply)) = script.requests.try_recv() {
            let result = match request {
                ControlRequest::Inject(fault) => match self.inject_script_fault(*fault) {
                    // An armed fault is not in `injected` yet, so its line is answered at once.
                    Ok(number) if self.injected.get(&number).is_some_and(waits_for_effect) => {
                        script.completing.push((number, reply));
                        continue;
                    }
                    result => result.map(Value::from),
                },
                ControlRequest::Heal(only) => {
                    if let Some(rotations_token) = self.heal_script_faults(only) {
                        script.healing.push((rotations_token, reply));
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
                ControlRequest::Check(region) => {
                    self.check_fault_tolerance(region, reply);
                    continue;
                }
                ControlRequest::Backup => {
                    self.start_backup(reply);
                    continue;
                }
                ControlRequest::Restore { backup, regions } => self.restore_regions(backup, &regions).map(Value::from),
                ControlRequest::Reconcile(region) => {
                    self.start_reconciliation(region, reply);
                    continue;
                }
                ControlRequest::AwaitEvent(event, region) => {
                    script.awaiting.push(AwaitedEvent { event, region, reply });
                    continue;
                }
                ControlRequest::ReadRaft(node, field) => {
                    let Nodes(views) = self.node_views();
                    let status = views
                        .iter()
                        .map(|view| &view.status)
                        .find(|status| status.region == node.region.as_str() && status.node == node.id);
                    // `status` is `None` if the node is not running.
                    field.value(status)
                }
                ControlRequest::Inspect(name) => match script.inspections.get(&name) {
                    Some(inspection) => self.run_inspection(inspection),
                    None => Err(format!("the test supplies no function for `inspect {name}`")),
                },
            };
            let _ = reply.send(result);
        }

        self.script = Some(script);
    }

    /// Calls a test's function with the running nodes. A failed assertion in it becomes the error of the script's line.
    fn run_inspection(&self, inspection: &Inspection) -> Result<Value, String> {
        catch_unwind(AssertUnwindSafe(|| inspection(&self.node_views()))).map_err(panic_message)?;
        Ok(Value::Null)
    }

    /// Returns whether one of these faults is an active `hold --pending-rotations`, which keeps on-demand key rotations
    /// from completing until it is cleared.
    fn keeps_rotations_pending(&self, numbers: &[usize]) -> bool {
        self.active_faults()
            .filter(|(number, _)| numbers.contains(number))
            .flat_map(|(_, injected)| node_faults(&injected.effects))
            .any(|(_, part)| matches!(part, Fault::Hold { pending_rotations: true, .. }))
    }

    /// Tells every running node to complete the rotations that a cleared fault held back, as a real node does before it
    /// confirms `keyrum fault heal`. Returns a *token*: each node holds a strong reference to it until it has finished,
    /// so all are done when its strong count is 0.
    fn finish_rotations(&self) -> Weak<()> {
        let token = Arc::new(());
        for node in self.inventory.all() {
            self.send_to_node(node, None, AdminAction::FinishRotations(token.clone()));
        }
        Arc::downgrade(&token)
    }

    /// Adds a script's fault to the plan, and returns its number. It is injected now, or armed if it has a trigger.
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

    /// Runs `keyrum clock advance` on the operator's machine, through each Region's leader. `moves` has the
    /// milliseconds by which to advance each Region's clock.
    fn advance_clocks(&mut self, moves: Vec<(Region, u64)>, reply: ControlReply) {
        let to_move = |(region, by_ms): (Region, u64)| {
            let client = match self.inventory.region_index(region.as_str()) {
                Some(index) => self.region_client(index),
                None => RegionClient::new(region, Vec::new()),
            };
            ClockMove { client, by_ms }
        };
        let moves = moves.into_iter().map(to_move).collect();

        // The task sends the reply itself. Dropping the channel of its result does not stop it.
        drop(self.operator.start(&mut self.hosts, async move {
            // The clocks stop at each key rotation that falls due. `Duration::MAX` lifts the limit on the time spent on
            // those stops, because nobody waits for simulated time.
            let no_reset = std::future::pending();
            let report = advance_in_steps(moves, Duration::MAX, no_reset).await;
            // A warning fails the script's line too.
            let problem = report.error().or(report.warning);
            reply.send(problem.map_or(Ok(Value::Null), Err))
        }));
    }

    /// Runs `keyrum settle` on the operator's machine, which waits until all changes have propagated. A node that has
    /// not caught up is an error only if no fault is active.
    fn settle(&mut self, reply: ControlReply) {
        let nodes = self.inventory.all();
        let admins: BTreeMap<_, _> =
            nodes.iter().map(|node| (cluster::node_name(*node), admin(&self.operator.world, *node))).collect();
        let running =
            nodes.into_iter().filter(|node| self.machine(*node).is_running()).map(cluster::node_name).collect();

        // Settling refuses to wait under some faults, so list the active ones as real nodes would report them: by node,
        // with the fault's number as its ID.
        let mut faults = Vec::new();
        for (number, injected) in self.active_faults() {
            for (node, fault) in node_faults(&injected.effects) {
                faults.push((node, number as u64, fault));
            }
        }
        let must_all_catch_up = self.active_faults().next().is_none();

        drop(self.operator.start(&mut self.hosts, async move {
            let result = match settle_nodes(&admins, running, faults).await {
                Err(error) => Err(error.to_string()),
                Ok(settled) => match admins.keys().find(|node| !settled.contains(node)) {
                    Some(node) if must_all_catch_up => Err(format!("{node} has not caught up")),
                    _ => Ok(Value::Null),
                },
            };
            reply.send(result)
        }));
    }

    /// Runs a Region's part of `keyrum cluster status --check` on the operator's machine. The reply is the list of
    /// problems. It is `Ok` even if there are some, because the script judges them.
    fn check_fault_tolerance(&mut self, region: Region, reply: ControlReply) {
        let world = self.operator.world.clone();
        let nodes = self.inventory.nodes_in(self.inventory.index_of(&region));
        let blocks = |fault: LinkFault| fault.blocks_traffic() || matches!(fault, LinkFault::Lose(1_000_000));
        let is_cut_off = |node: &&NodeLocation| {
            (0..CLIENT_HOSTS).any(|client| self.link_faults.between(&node.host(), &client_host(client)).any(blocks))
        };
        let cut_off = nodes.iter().filter(is_cut_off).map(|location| location.node).collect();

        drop(self.operator.start(&mut self.hosts, async move {
            let admins = || nodes.iter().map(|node| admin(&world, *node)).collect();
            reply.send(Ok(check_region(&region, admins, &cut_off).await.problems.into()))
        }));
    }

    /// Returns the Raft status and the state of every running node.
    fn node_views(&self) -> Nodes {
        let view = |machine: &Rc<Machine>| {
            let process = machine.process.borrow();
            let group = &process.running.as_ref()?.group;
            Some(NodeView {
                // This runs outside the simulated hosts, so the node's own clock has to be selected.
                status: self.hosts.with_clock_of(&machine.location.host(), || group.status()),
                state: group.state(),
            })
        };
        Nodes(self.machines.iter().filter_map(view).collect())
    }
}
