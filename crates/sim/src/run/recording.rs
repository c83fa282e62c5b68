//! What a run notes of itself for checkers and the report: the experiment as data.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_lab::experiment::{Experiment, FaultWindow, LeaderSeen, MemberSeen, RegionOfNodes};
use keyrum_lab::workload::recorder::Recorder;
use keyrum_state::AUTHORIZATION_LEVEL;
use keyrum_types::{KeyState, MultiRegionRole, NodeId};

use super::Run;
use super::cross_region::Watched;

use crate::place::{self, Place};

/// What has been noted.
#[derive(Default)]
pub(crate) struct Recording {
    pub(crate) recorder: Recorder,
    pub(crate) beyond_fault_model: Option<String>,
    pub(crate) regions_beyond_fault_model: BTreeSet<String>,
    /// When all Regions became ready. A script waits for this.
    pub(crate) policies_from_us: Rc<Cell<Option<u64>>>,
    /// When the cluster had come to rest after the faults.
    pub(crate) final_reads_from_us: Option<u64>,
    faults: Vec<FaultWindow>,
    /// Where each fault of the plan stands in that list.
    fault_at: BTreeMap<usize, usize>,
    leaders: Vec<LeaderSeen>,
    members: Vec<MemberSeen>,
    /// By key and Region: how each member was seen last.
    last: BTreeMap<(String, usize), (KeyState, bool)>,
}

impl Recording {
    pub(crate) fn new(recorder: Recorder) -> Self {
        Self {
            recorder,
            ..Self::default()
        }
    }

    /// A node takes another one for its leader, or nobody.
    pub(crate) fn follows(&mut self, place: Place, term: u64, leader: Option<NodeId>) {
        self.leaders.push(LeaderSeen {
            at_us: self.recorder.now_us(),
            region: place::region(place.region).to_string(),
            node: place.node,
            term,
            leader,
        });
    }

    /// A node is down: it takes nobody for its leader.
    pub(crate) fn falls(&mut self, place: Place) {
        let region = place::region(place.region);
        let of = |seen: &&LeaderSeen| seen.node == place.node && seen.region == region.as_str();
        let term = self.leaders.iter().rev().find(of).map(|seen| seen.term);
        if let Some(term) = term {
            self.follows(place, term, None);
        }
    }

    /// A fault begins. `region` and `nodes` are what it hits, as in [`FaultWindow`].
    pub(crate) fn begins(&mut self, number: usize, fault: FaultWindow) {
        self.fault_at.insert(number, self.faults.len());
        self.faults.push(fault);
    }

    /// Records a fault that could not be injected.
    pub(crate) fn skips(&mut self, number: usize, fault: FaultWindow, why: &str) {
        self.begins(
            number,
            FaultWindow {
                until_us: Some(fault.from_us),
                skipped: Some(why.to_owned()),
                ..fault
            },
        );
    }

    /// Returns whether a fault has begun or was skipped.
    pub(crate) fn has(&self, number: usize) -> bool {
        self.fault_at.contains_key(&number)
    }

    /// A fault is over.
    pub(crate) fn is_over(&mut self, number: usize) {
        if let Some(at) = self.fault_at.get(&number) {
            self.faults[*at].until_us = Some(self.recorder.now_us());
        }
    }

    /// Everything, once the run is over.
    pub(crate) fn into_experiment(self) -> Experiment {
        let ended_us = self.recorder.now_us();
        let gaps = Vec::from_iter(self.recorder.overflow());
        let (clients, calls) = self.recorder.take();
        Experiment {
            simulated: true,
            gaps,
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
    /// Notes when all Regions begin to enforce key policies.
    pub(crate) fn note_feature_level(&mut self) {
        let enforces = |region: &Watched| {
            region
                .state()
                .is_some_and(|state| state.feature_level() >= AUTHORIZATION_LEVEL)
        };
        if self.recording.policies_from_us.get().is_none() && self.watched.iter().all(enforces) {
            self.recording
                .policies_from_us
                .set(Some(self.time.ms() * 1_000));
        }
    }

    /// Notes what became of the members of families since the last look.
    pub(crate) fn note_members(&mut self) {
        let mut seen = BTreeMap::new();
        for (id, members) in self.members() {
            for (state, key) in members {
                if let Some(region) = place::number_of(state.region().as_str()) {
                    let is_primary = key.multi_region == Some(MultiRegionRole::Primary);
                    seen.insert((id.to_string(), region), (key.state, is_primary));
                }
            }
        }
        let Recording {
            recorder,
            members,
            last,
            ..
        } = &mut self.recording;
        let mut note = |(key, region): &(String, usize), now: Option<(KeyState, bool)>| {
            members.push(MemberSeen {
                at_us: recorder.now_us(),
                key: key.clone(),
                region: place::region(*region).to_string(),
                state: now.map(|(state, _)| state.name().into()),
                primary: now.is_some_and(|(_, primary)| primary),
            });
        };
        for (member, now) in &seen {
            if last.get(member) != Some(now) {
                note(member, Some(*now));
            }
        }
        for member in last.keys().filter(|member| !seen.contains_key(member)) {
            note(member, None);
        }
        *last = seen;
    }

    /// The experiment of a run that is over.
    pub(crate) fn take_experiment(&mut self) -> Experiment {
        let mut recording = std::mem::take(&mut self.recording);
        for (number, at) in &recording.fault_at {
            // One that chance put where it met nothing is no fault of the run: `checks::exercised` asks for enough
            // of them all. What a scenario names has to take effect.
            let effects = Some(self.effects.of(*number));
            let window = &mut recording.faults[*at];
            window.effects = effects.filter(|count| *count > 0 || window.scheduled);
        }
        // The run's summary still asks which faults began.
        self.recording.fault_at.clone_from(&recording.fault_at);
        let mut experiment = recording.into_experiment();
        experiment.motion = self.wires.flights.take();
        experiment.regions = (0..self.watched.len())
            .map(|region| RegionOfNodes {
                name: place::region(region).to_string(),
                nodes: (1..=self.founders).collect(),
            })
            .collect();
        experiment.load_until_us = self.faults_until_ms.min(self.time.ms()) * 1_000;
        experiment.faults_until_us = self.recovery.cleared_us.unwrap_or(0);
        let recovered_us = self
            .recovery
            .recovered_us
            .unwrap_or(experiment.faults_until_us);
        experiment.healed_at_us = experiment.final_reads_from_us.map(|_| recovered_us);
        if let Some(script) = &self.script {
            script.run.record(&mut experiment);
        }
        experiment
    }
}
