//! Keeps Regions down while a script restores their data.

use keyrum_control::Failure;
use keyrum_lab::scenario::effect::{Effect, StopMode};
use keyrum_lab::scenario::{Component, FaultKind};
use keyrum_types::Region;

use super::{ScenarioInjector, Undo};
use crate::processes;

impl ScenarioInjector {
    /// Kills all nodes of these Regions, runs `work`, and starts them again. This ends the faults on their processes and
    /// disks, without letting any node run on its old data.
    pub(crate) async fn with_regions_down<T>(
        &mut self,
        regions: &[Region],
        work: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let injector = processes::injector(&self.data_dir)?;
        let nodes = Vec::from_iter(regions.iter().flat_map(|region| injector.nodes_of(region)));
        let ended_by_kill = self.faults_ended_by(&[Effect::Stop(nodes.clone(), StopMode::Kill)], &injector).await;
        self.kill_all_or_none(&self.restartable(nodes.clone())?).await?;
        for node in &nodes {
            self.observations.record_status(node, None, self.recorder.now_us());
        }

        self.restoring = nodes;
        self.end_killed(ended_by_kill).await;
        for plan_index in self.faults_on_nodes_of(regions) {
            self.end_or_report(plan_index).await;
        }

        let result = work.await;
        let nodes = std::mem::take(&mut self.restoring);
        self.restart(nodes).await?;
        Ok(result)
    }

    /// Returns the plan indexes of the active faults on the processes and disks of these Regions.
    fn faults_on_nodes_of(&self, regions: &[Region]) -> Vec<usize> {
        let mut found = Vec::new();
        for (plan_index, (window_index, undos)) in &self.active {
            let window = &self.windows[*window_index];
            let is_on_disk = FaultKind::from_name(&window.kind).is_some_and(|kind| kind.component() == Component::Disk)
                && regions.iter().any(|region| window.region.as_deref() == Some(region.as_str()));
            if is_on_disk || undos.iter().flat_map(Undo::stopped_nodes).any(|node| regions.contains(&node.region)) {
                found.push(*plan_index);
            }
        }
        found
    }
}
