//! What a run notes of itself for checkers and the report: the experiment as data.

use std::collections::BTreeMap;

use keyrum_lab::experiment::{Experiment, FaultWindow, LeaderSeen, MemberSeen, RegionOfNodes};
use keyrum_lab::workload::recorder::Recorder;
use keyrum_state::AUTHORIZATION_LEVEL;
use keyrum_types::{KeyState, MultiRegionRole, NodeId};

use super::Run;
use super::cross_region::Watched;
use crate::faults::Planned;
use crate::place::{self, Place};

/// What has been noted.
#[derive(Default)]
pub(crate) struct Recording {
    pub(crate) recorder: Recorder,
    pub(crate) beyond_fault_model: Option<String>,
    policies_from_us: Option<u64>,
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
            policies_from_us: self.policies_from_us.unwrap_or(ended_us),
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
        if self.recording.policies_from_us.is_none() && self.watched.iter().all(enforces) {
            self.recording.policies_from_us = Some(self.time.ms() * 1_000);
        }
    }

    /// Notes a fault that begins.
    pub(crate) fn record_fault(&mut self, number: usize, planned: &Planned) {
        let from_us = self.recording.recorder.now_us();
        let node = planned.fault.node();
        let hit = node.map(|node| self.who(planned.region, node).node);
        let window = FaultWindow {
            kind: planned.fault.kind().name().into(),
            what: match planned.trigger {
                Some(trigger) => format!("{}, triggered by {}", planned.fault, trigger.event),
                None => planned.fault.to_string(),
            },
            region: Some(place::region(planned.region).to_string()),
            nodes: hit.into_iter().collect(),
            from_us,
            until_us: None,
            effects: None,
        };
        self.recording.begins(number, window);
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
            let is_listed = self.is_listed(*number);
            recording.faults[*at].effects = effects.filter(|count| *count > 0 || is_listed);
        }
        let mut experiment = recording.into_experiment();
        experiment.motion = self.wires.flights.take();
        experiment.regions = (0..self.watched.len())
            .map(|region| RegionOfNodes {
                name: place::region(region).to_string(),
                nodes: (1..=self.founders).collect(),
            })
            .collect();
        experiment.load_until_us = self.faults_until_ms * 1_000;
        experiment.faults_until_us = self.recovery.cleared_us.unwrap_or(0);
        let recovered_us = self
            .recovery
            .recovered_us
            .unwrap_or(experiment.faults_until_us);
        experiment.healed_at_us = self.has_healed.then_some(recovered_us);
        experiment
    }
}
