//! Adds work at the risky moments of a scenario with `stress = true`, as every swarm seed has.
//!
//! A short run has few calls, and most faults and commits would meet none. So the simulator does three things:
//!
//! - It wakes the clients just before each scheduled fault, so that the fault interrupts calls at every stage.
//! - `fresh-reads`: it reads from the Raft groups directly, right after commits. It knows what has been committed, so
//!   each of these reads is a test, whereas a client's read is one only if it asks for what has just changed.
//! - `power-loss`: it opens copies of the disks as a power loss would leave them, right after commits.

use std::collections::BTreeMap;
use std::path::Path;

use keyrum_consensus::ReadMode;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_lab::state_checks::Finding;
use keyrum_lab::workload::cluster_map::WAKE_UP_SPREAD_MS;
use keyrum_store::{CrashMode, Store};
use keyrum_types::LogIndex;
use tokio::sync::mpsc;

use super::{FaultAction, Run};
use crate::STEP_MS;
use crate::cluster::NodeLocation;
use crate::node::{AdminAction, TestRead};

const POWER_LOSS: &str = "power-loss";

/// The most reads and trial recoveries of a run, which keep them to a small part of its CPU time.
const READS_MAX: u32 = 800;
const RECOVERIES_MAX: u32 = 12;

/// For how long a node gets a read in every step, so that reads overlap with each other and with the next commit.
const BURST_MS: u64 = 24;

/// The state of the extra checks.
pub(super) struct Stress {
    rng: SeededRng,
    /// The percentage of commits that start a burst. Reads use the connections, and could hide a defect that needs idle
    /// ones, so some seeds have none.
    burst_percent: u64,
    /// The node of the latest burst, its read mode, and when it ends.
    burst: Option<(NodeLocation, ReadMode, u64)>,
    reads: u32,
    recoveries: u32,
    /// The highest applied index of each Region after the previous step.
    indexes: BTreeMap<usize, LogIndex>,
    report: mpsc::UnboundedSender<Finding>,
    findings: mpsc::UnboundedReceiver<Finding>,
}

impl Stress {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed, "stress");
        let (report, findings) = mpsc::unbounded_channel();
        let burst_percent = rng.pick(&[0, 10, 25]);
        Self { rng, burst_percent, burst: None, reads: 0, recoveries: 0, indexes: BTreeMap::new(), report, findings }
    }
}

impl Run {
    /// Does the extra work that is due after a step, and returns a finding of that or earlier work.
    pub(super) fn apply_stress(&mut self) -> Result<(), Finding> {
        // Take the state out until the end, so that the methods below can borrow all of `self`.
        let Some(mut stress) = self.stress.take() else {
            return Ok(());
        };
        self.wake_clients_before_fault();

        let mut checked = stress.findings.try_recv().map_or(Ok(()), Err);
        for region in 0..self.monitors.len() {
            if let Some(index) = self.monitors[region].index()
                && stress.indexes.insert(region, index) != Some(index)
            {
                checked = checked.and(self.test_commit(&mut stress, region, index));
            }
        }
        if let Some((node, mode, until_ms)) = stress.burst
            && self.time.ms() < until_ms
            && stress.reads < READS_MAX
        {
            self.start_read(&mut stress, node, mode);
        }

        self.stress = Some(stress);
        checked
    }

    fn wake_clients_before_fault(&self) {
        let from_ms = self.time.ms() + WAKE_UP_SPREAD_MS;
        let soon = (from_ms, 0, FaultAction::Inject)..(from_ms + STEP_MS, 0, FaultAction::Inject);
        if self.schedule.range(soon).any(|(.., action)| *action == FaultAction::Inject) {
            self.cluster_map.wake_up.notify_waiters();
        }
    }

    /// Tests a Region in which a node has just applied the entry at `index` as the first.
    fn test_commit(&self, stress: &mut Stress, region: usize, index: LogIndex) -> Result<(), Finding> {
        const POWER_LOSS_PERCENT: u64 = 4;

        let nodes = self.inventory.nodes_in(region);
        let mode = stress.rng.pick(&[ReadMode::Linearizable, ReadMode::Lease]);
        if nodes.len() > 1 && stress.rng.percent(stress.burst_percent) {
            stress.burst = Some((stress.rng.pick(&nodes), mode, self.time.ms() + BURST_MS));
        }

        // A node that follows an old leader, or is one, is the most likely to be wrong.
        let leader = self.monitors[region].leader;
        for machine in self.machines.iter().filter(|machine| machine.location.region == region) {
            let followed = machine.process.borrow().running.as_ref().and_then(|running| *running.leader.borrow());
            if followed.is_some() && followed != leader {
                self.start_read(stress, machine.location, mode);
            }
        }

        // The majority is known only while the members stay the same, and keep their disks.
        if stress.recoveries < RECOVERIES_MAX
            && stress.rng.percent(POWER_LOSS_PERCENT)
            && !self.is_changing_membership(region)
            && nodes.iter().all(|node| self.has_working_disk(*node))
        {
            stress.recoveries += 1;
            self.check_durable(&mut stress.rng, &nodes, index)
                .map_err(|finding| finding.in_region(self.inventory.region(region)))?;
        }
        Ok(())
    }

    fn start_read(&self, stress: &mut Stress, node: NodeLocation, mode: ReadMode) {
        let monitor = &self.monitors[node.region];
        if let Some((index, state)) = monitor.index().zip(monitor.state())
            && let Some(machine) = self.machines.iter().find(|machine| machine.location == node)
            && let Some(running) = &machine.process.borrow().running
        {
            stress.reads += 1;
            let mode = if mode == ReadMode::Lease && self.must_leases_hold() { mode } else { ReadMode::Linearizable };
            let read = TestRead { node, mode, index, clock: state.clock(), report: stress.report.clone() };
            // The send fails if the node is about to stop, which is harmless.
            drop(running.actions.send((None, AdminAction::Read(read))));
        }
    }

    /// Checks that every node could restart if all lost power now, and that a majority would have an applied entry.
    fn check_durable(&self, rng: &mut SeededRng, nodes: &[NodeLocation], index: LogIndex) -> Result<(), Finding> {
        const DROP_UNSYNCED_PERCENT: u64 = 60;

        let mut holders = 0;
        for node in nodes {
            let machine = self.machine(*node);
            let disk = machine.disk.borrow().copy();
            let mode = if rng.percent(DROP_UNSYNCED_PERCENT) {
                CrashMode::DropUnsynced
            } else {
                CrashMode::Torn(rng.number())
            };
            disk.crash(mode);

            let cannot_restart = |reason: String| {
                Finding::new(
                    POWER_LOSS,
                    format_args!("node {} could not restart after a power loss: {reason}", node.node),
                )
            };
            let store = Store::open(disk.shared(), Path::new(&node.host()), machine.cluster.tuning.store_config())
                .map_err(|error| cannot_restart(error.to_string()))?;
            let snapshot = store.latest_snapshot().map_err(|error| cannot_restart(error.to_string()))?;
            let snapshot = snapshot.map(|reader| reader.index());
            let log = store.log_range();
            if log.purged > snapshot {
                return Err(cannot_restart("its log is purged beyond its snapshot".to_owned()));
            }
            holders += usize::from(log.last.max(snapshot) >= Some(index));
        }

        if holders <= nodes.len() / 2 {
            let message = format!("entry {index} is applied, but would survive a power loss on only {holders} nodes");
            return Err(Finding::new(POWER_LOSS, message));
        }
        Ok(())
    }
}
