//! Records the requests, faults, leaders and multi-Region key states of a run, and turns them into an [`Experiment`].
//!
//! A fault's *window* says when it began and ended.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_lab::experiment::{Experiment, FaultWindow, LeaderObservation, MemberObservation, RegionMembers};
use keyrum_lab::workload::recorder::Recorder;
use keyrum_state::{Feature, State};
use keyrum_types::{KeyState, Mechanism, MultiRegionRole, NodeId};

use super::Run;
use super::multi_region::RegionMonitor;
use crate::cluster::{Inventory, NodeLocation};

/// The observations of a run so far.
#[derive(Default)]
pub(crate) struct Recording {
    /// Records the clients' requests, and supplies the time of every observation.
    pub(crate) recorder: Recorder,
    /// The reason, if the faults have exceeded what Raft tolerates. `record_undetectable_loss` sets it.
    pub(crate) beyond_fault_model: Option<String>,
    /// The names of the Regions in which that has happened.
    pub(crate) regions_beyond_fault_model: BTreeSet<String>,
    /// When all Regions began to enforce key policies. A scenario's script of requests waits for this before it starts.
    pub(crate) policies_from_us: Rc<Cell<Option<u64>>>,
    /// When the final reads began, after the cluster had healed.
    pub(crate) final_reads_from_us: Option<u64>,
    /// Set once the final audit has begun.
    pub(crate) audit: Option<AuditStart>,
    /// The windows, in the order in which the faults began or were skipped.
    faults: Vec<FaultWindow>,
    /// The index in `faults` of each fault's latest window, by its number in the plan. A fault has several windows if
    /// it began again, as a partition does that `multi_region.rs` rearms.
    fault_indexes: BTreeMap<usize, usize>,
    leaders: Vec<LeaderObservation>,
    members: Vec<MemberObservation>,
    /// The last observed state of each member of a multi-Region key, by key ID and Region index.
    last_member_states: BTreeMap<(String, usize), MemberState>,
}

/// How far the run had come before its final audit, which the experiment's observations exclude.
#[derive(Clone)]
pub(crate) struct AuditStart {
    pub(crate) from_us: u64,
    pub(crate) earlier_calls: usize,
    /// How often each mechanism that is switched off would have acted.
    pub(crate) skips: BTreeMap<Mechanism, u64>,
    /// The latest time of any Region after the audit's last recorded call, once the audit has come that far.
    pub(crate) clock_reached_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct MemberState {
    key_state: KeyState,
    is_primary: bool,
}

impl Recording {
    pub(crate) fn new(recorder: Recorder) -> Self {
        Self { recorder, ..Self::default() }
    }

    /// Records which leader a node follows, if any.
    pub(crate) fn record_leader(&mut self, location: NodeLocation, term: u64, leader: Option<NodeId>) {
        self.leaders.push(LeaderObservation {
            at_us: self.recorder.now_us(),
            region: location.region_name.to_string(),
            node: location.node,
            term,
            leader,
        });
    }

    /// Records that a node is down, and so follows no leader.
    pub(crate) fn record_node_down(&mut self, location: NodeLocation) {
        let region = location.region_name;
        let is_this_node = |seen: &&LeaderObservation| seen.node == location.node && seen.region == region.as_str();
        // Repeat the node's last term. A node without any observation has never followed a leader, and needs none.
        if let Some(term) = self.leaders.iter().rfind(is_this_node).map(|seen| seen.term) {
            self.record_leader(location, term, None);
        }
    }

    /// Records the start of a fault.
    pub(crate) fn record_fault_start(&mut self, number: usize, fault: FaultWindow) {
        self.fault_indexes.insert(number, self.faults.len());
        self.faults.push(fault);
    }

    /// Records a fault that could not be injected, as a window that ends when it begins.
    pub(crate) fn record_skipped_fault(&mut self, number: usize, fault: FaultWindow, reason: &str) {
        self.record_fault_start(
            number,
            FaultWindow { until_us: Some(fault.from_us), skipped: Some(reason.to_owned()), ..fault },
        );
    }

    /// Changes the latest window of a fault that has begun.
    pub(crate) fn edit_fault(&mut self, number: usize, edit: impl FnOnce(&mut FaultWindow)) {
        if let Some(index) = self.fault_indexes.get(&number) {
            edit(&mut self.faults[*index]);
        }
    }

    /// Returns whether a fault has begun or was skipped.
    pub(crate) fn has_fault(&self, number: usize) -> bool {
        self.fault_indexes.contains_key(&number)
    }

    /// Records the end of a fault.
    pub(crate) fn record_fault_end(&mut self, number: usize) {
        if let Some(index) = self.fault_indexes.get(&number) {
            self.faults[*index].until_us = Some(self.recorder.now_us());
        }
    }

    /// Records the differences between the `current` members of all multi-Region keys and those of the last call.
    fn record_members(&mut self, current: BTreeMap<(String, usize), MemberState>, inventory: &Inventory) {
        let last = &self.last_member_states;
        let changed = current.iter().filter(|(member, state)| last.get(*member) != Some(*state));
        let deleted = last.keys().filter(|member| !current.contains_key(*member));
        let changes = changed.map(|(member, state)| (member, Some(*state))).chain(deleted.map(|member| (member, None)));

        // All of these changes happen at the same instant. Each reading advances the recorder's clock by at least a
        // microsecond, so it is read only once, and only if there is a change.
        let mut at_us = None;
        for ((key, region), state) in changes {
            self.members.push(MemberObservation {
                at_us: *at_us.get_or_insert_with(|| self.recorder.now_us()),
                key: key.clone(),
                region: inventory.region(*region).to_string(),
                state: state.map(|state| state.key_state.name().into()),
                primary: state.is_some_and(|state| state.is_primary),
            });
        }
        self.last_member_states = current;
    }

    /// Converts the recording of a finished run into an experiment.
    pub(crate) fn into_experiment(self) -> Experiment {
        let ended_us = self.recorder.now_us();
        // A *gap* is something that the run should have tested but did not: here, calls beyond the recorder's limit.
        let gaps = Vec::from_iter(self.recorder.overflow());
        let (clients, calls) = self.recorder.take();
        Experiment {
            simulated: true,
            gaps,
            // If the Regions never all enforced key policies, no part of the run counts as enforced.
            policies_from_us: self.policies_from_us.get().unwrap_or(ended_us),
            regions_beyond_fault_model: self.regions_beyond_fault_model,
            final_reads_from_us: self.final_reads_from_us,
            unmeasured: self.recorder.unmeasured(),
            beyond_fault_model: self.beyond_fault_model,
            clients,
            calls,
            faults: self.faults,
            leaders: self.leaders,
            members: self.members,
            ended_us,
            ..Experiment::default()
        }
    }
}

impl Run {
    /// Records the time at which all Regions began to enforce key policies. A new Region does so only once its feature
    /// level, the version of its state machine's rules, has reached `Feature::Authorization`.
    pub(crate) fn record_policy_enforcement_start(&mut self) {
        let enforces = |region: &RegionMonitor| region.state().is_some_and(|state| state.has(Feature::Authorization));
        if self.recording.policies_from_us.get().is_none() && self.monitors.iter().all(enforces) {
            self.recording.policies_from_us.set(Some(self.time.ms() * 1_000));
        }
    }

    /// Records the members of multi-Region keys that have changed or disappeared since the last call.
    pub(crate) fn record_family_members(&mut self) {
        let mut current = BTreeMap::new();
        for (id, members) in self.family_members() {
            for (state, key) in members {
                if let Some(region) = self.inventory.region_index(state.region().as_str()) {
                    let is_primary = key.multi_region == Some(MultiRegionRole::Primary);
                    current.insert((id.to_string(), region), MemberState { key_state: key.state, is_primary });
                }
            }
        }
        self.recording.record_members(current, &self.inventory);
    }

    /// Returns the latest state of each Region that has applied anything.
    pub(super) fn latest_states(&self) -> impl Iterator<Item = &State> {
        self.monitors.iter().filter_map(RegionMonitor::state)
    }

    /// Returns the latest time of any Region's clock.
    pub(super) fn clock_reached_ms(&self) -> Option<u64> {
        self.latest_states().map(|state| state.clock().0).max()
    }

    /// Returns the experiment of a finished run. Call this only once, because it moves the observations out of the run.
    /// A fault's *effects* are the occasions on which it acted.
    pub(crate) fn take_experiment(&mut self) -> Experiment {
        let mut recording = std::mem::take(&mut self.recording);
        for (number, index) in &recording.fault_indexes {
            // Attach each fault's number of effects. A random fault that had no effect does not count against the run,
            // because the `exercised` check only requires enough effects in total. A `scheduled` fault, which the
            // scenario lists, must take effect, so it keeps a count of 0. The random one gets `None` instead.
            let count = self.effect_counts.count(*number);
            let window = &mut recording.faults[*index];
            window.effects = (count > 0 || window.scheduled).then_some(count);
        }
        // `complete_verdict` in `final_checks.rs` runs later, and still needs to know which faults began.
        self.recording.fault_indexes.clone_from(&recording.fault_indexes);
        self.recording.audit.clone_from(&recording.audit);
        let mut experiment = recording.into_experiment();

        // Add the data of the report's animation and space-time diagram.
        let (animation, arrows) = self.network.message_recorder.take();
        experiment.animation = animation;
        experiment.space_time = self.node_observer.take().map(|observer| observer.finish(arrows));

        self.restores.log.record(&mut experiment);

        // Describe the cluster.
        experiment.seeded_keys = self.cluster_map.seeded_keys.borrow().clone();
        experiment.without = self.switched_off.skip_counts();
        experiment.regions = (0..self.monitors.len())
            .map(|region| RegionMembers {
                name: self.inventory.region(region).to_string(),
                nodes: (1..=self.initial_nodes).collect(),
            })
            .collect();
        experiment.clock_reached_ms = self.clock_reached_ms();

        // Remove the traces of the final audit, other than its calls.
        if let Some(audit) = &self.recording.audit {
            experiment.leaders.retain(|observation| observation.at_us < audit.from_us);
            experiment.members.retain(|observation| observation.at_us < audit.from_us);
            experiment.without.clone_from(&audit.skips);
            experiment.clock_reached_ms = audit.clock_reached_ms.or(experiment.clock_reached_ms);
        }

        // The clients' load ends with the fault phase, or with the run if a failure ended that first.
        let fault_phase_end_ms = self.faults_until_ms.min(self.time.ms());
        experiment.load_until_us = fault_phase_end_ms * 1_000;

        // The time to heal counts from the clearing of the last fault, which can be before the end of the fault phase.
        // Both times are 0 in a run without faults. A run that never reached the final reads has not healed.
        let last_cleared_us = self.recovery.cleared_us.unwrap_or(0);
        let recovered_us = if self.recovery.cleared_us.is_some() { self.recovery.recovered_us } else { Some(0) };
        experiment.faults_until_us = last_cleared_us;
        experiment.healed_at_us = experiment.final_reads_from_us.map(|healed_us| recovered_us.unwrap_or(healed_us));

        if let Some(script) = &self.script {
            script.run.record(&mut experiment);
        }
        experiment
    }
}
