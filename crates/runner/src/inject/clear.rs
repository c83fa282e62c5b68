//! Ends a fault on real processes: clears its parts, restarts its nodes, and counts its effects.

use keyrum_control::Failure;
use keyrum_control::faults::StoreFault;
use keyrum_control::supervisor::protocol::{PowerLoss, Request};
use keyrum_peers::NodeName;
use keyrum_terminal::output;
use tokio::time::{Instant, sleep};

use super::{
    PowerCut, RETRY_INTERVAL, RETRY_TIMEOUT, ScenarioInjector, Undo, clear_node_faults, new_node_name, observer,
    processes,
};

impl ScenarioInjector {
    /// Clears an active fault, restarts the nodes that it stopped, and records its end and its effect count.
    pub(super) async fn end(&mut self, plan_index: usize) -> Result<(), Failure> {
        let Some((window_index, undos)) = self.active.remove(&plan_index) else {
            return Ok(());
        };
        for undo in undos.into_iter().rev() {
            let earlier_count = self.windows[window_index].effects;
            self.undo(plan_index, window_index, undo).await?;
            let count = &mut self.windows[window_index].effects;
            *count = earlier_count.max(*count);
        }
        self.windows[window_index].until_us = Some(self.recorder.now_us());
        Ok(())
    }

    /// Performs one of the actions that end a fault, and stores the effect count that it reveals.
    async fn undo(&mut self, plan_index: usize, window_index: usize, undo: Undo) -> Result<(), Failure> {
        let all_fault_numbers = undo.fault_numbers();
        match undo {
            Undo::ClearParts { node_fault_numbers, drops_packets, nodes_to_restart, api_fault_number, .. } => {
                // Clear the parts on the endpoint, in nftables and on the nodes, and add up their effect counts.
                let cleared = api_fault_number.into_iter().flat_map(|number| self.api_faults.clear(Some(number)));
                let mut effects_total = 0;
                for cleared in cleared {
                    effects_total += cleared.answered;
                    self.windows[window_index].drawn_from = (cleared.fault.share < 1.0).then_some(cleared.met);
                }
                if drops_packets && let Some(packets) = &self.packets {
                    effects_total += packets.clear(plan_index).await?;
                }
                if !node_fault_numbers.is_empty() {
                    effects_total +=
                        clear_node_faults(&processes::injector(&self.data_dir)?, &node_fault_numbers).await;
                }

                let mut stopped = false;
                for node in &nodes_to_restart {
                    let status = observer::node_status(&self.data_dir, node).await;
                    stopped |= status.is_none_or(|status| status.stopped.is_some());
                }
                // A node that stopped because of the fault cannot report its effect count, so count at least one
                // effect.
                self.windows[window_index].effects = Some(if stopped { 1.max(effects_total) } else { effects_total });
                self.restart(nodes_to_restart).await?;
            }
            Undo::Restart(nodes) => self.restart(nodes).await?,
            Undo::RestorePower(power_cut) => self.restore_power(window_index, power_cut).await?,
            Undo::Resume(nodes) => {
                for node in self.restartable(nodes)? {
                    self.request_for_node(|node| Request::Resume { node }, &node).await?;
                }
            }
            Undo::Replace(node) if self.restoring.contains(&node) => {}
            Undo::Replace(node) => self.restart_or_replace(&node).await?,
            Undo::ClearKeyStore(fault_number) => {
                let cleared = processes::injector(&self.data_dir)?.stores.clear(Some(fault_number))?;
                let calls = cleared.iter().map(StoreFault::calls).sum();
                self.windows[window_index].effects = Some(calls);
            }
        }

        self.program_faults.unregister_lab_faults(&all_fault_numbers);
        Ok(())
    }

    /// Restarts those of `nodes` that are [restartable](Self::restartable).
    pub(super) async fn restart(&self, nodes: Vec<NodeName>) -> Result<(), Failure> {
        for node in self.restartable(nodes)? {
            self.request_for_node(|node| Request::Restart { node }, &node).await?;
        }
        Ok(())
    }

    /// Restarts the nodes that lost power. A node that fails to start is recorded as a cleanup error.
    async fn restore_power(&mut self, window_index: usize, mut power_cut: PowerCut) -> Result<(), Failure> {
        let restart_request = |node| Request::Restart { node };
        power_cut.nodes = self.restartable(power_cut.nodes)?;
        if power_cut.lost_changes.is_none() {
            // The sync that should trigger the power loss may never have happened, so cut the power immediately.
            let immediate_loss = PowerLoss { after_syncs: None, ..power_cut.loss };
            self.windows[window_index].effects = self.request_power_loss(&power_cut.nodes, immediate_loss).await?;
        }
        for node in power_cut.nodes {
            if let Err(error) = self.request_for_node(restart_request, &node).await {
                output::print_stderr(&format!("{node} failed to restart after the power loss: {error}"));
                self.cleanup_errors.push(error.to_string());
            }
        }
        Ok(())
    }

    /// Returns those of `nodes` that are still members of their group, and that no other active fault and no
    /// restore keeps down.
    pub(super) fn restartable(&self, mut nodes: Vec<NodeName>) -> Result<Vec<NodeName>, Failure> {
        let injector = processes::injector(&self.data_dir)?;
        let is_kept_down = |node: &NodeName| {
            let mut undos = self.active.values().flat_map(|(_, undos)| undos);
            undos.any(|undo| match undo {
                Undo::Restart(nodes) | Undo::RestorePower(PowerCut { nodes, .. }) => nodes.contains(node),
                Undo::Replace(corrupted) => corrupted == node,
                Undo::ClearParts { .. } | Undo::Resume(_) | Undo::ClearKeyStore(_) => false,
            })
        };
        nodes.retain(|node| injector.nodes.contains_key(node) && !is_kept_down(node) && !self.restoring.contains(node));
        Ok(nodes)
    }

    /// Restarts a node whose disk was corrupted. If it fails to start, replaces it with a new node.
    async fn restart_or_replace(&self, node: &NodeName) -> Result<(), Failure> {
        let restarted = self.request_for_node(|node| Request::Restart { node }, node).await;
        let error = match restarted {
            Err(error) => error,
            Ok(()) if self.stops_while_catching_up(node).await => "it stopped again".into(),
            Ok(()) => return Ok(()),
        };
        output::print_stderr(&format!("replacing {node}, which failed to restart: {error}"));
        let injector = processes::injector(&self.data_dir)?;
        self.request_with_retries(|node| Request::Remove { node }, node).await?;
        let next = new_node_name(&injector, &node.region);
        self.request_with_retries(|node| Request::Add { node }, &next).await
    }

    /// Returns whether a restarted node stops before it has caught up. Only its leader can show it that a torn journal
    /// has lost acknowledged entries.
    async fn stops_while_catching_up(&self, node: &NodeName) -> bool {
        let (deadline, mut committed) = (Instant::now() + RETRY_TIMEOUT, None);
        while Instant::now() < deadline {
            if committed.is_none()
                && let Some(id) = self.observations.leader(node.region.as_str())
            {
                let leader = NodeName { id, ..node.clone() };
                committed = observer::node_status(&self.data_dir, &leader).await.and_then(|status| status.committed);
            }
            let status = observer::node_status(&self.data_dir, node).await;
            match status.filter(|status| status.stopped.is_none()) {
                None => return true,
                // Another fault may keep the node from catching up, and must not have to wait for it.
                Some(_) if !self.active.is_empty() => break,
                Some(status) if committed.is_some() && status.applied >= committed => break,
                Some(_) => sleep(RETRY_INTERVAL).await,
            }
        }
        false
    }

    /// Requests a membership change. The change needs a leader, so it is retried for up to [`RETRY_TIMEOUT`].
    async fn request_with_retries(
        &self,
        request: impl Fn(NodeName) -> Request,
        node: &NodeName,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.request_for_node(&request, node).await {
                Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                result => return result,
            }
        }
    }
}
