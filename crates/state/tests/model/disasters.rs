//! Model checks disaster recovery. At every point of every interleaving, one Region (the *victim*) loses the end of its
//! log or is lost entirely. The production planner then chooses recovery steps, which interleave with message
//! deliveries and with the remaining commands.
//!
//! A `World` holds the states of three Regions, identified by index, and the messages between them. It has one
//! [`Family`](keyrum_state::Family). After a log loss, the Regions are *reconciled*: they renumber their messages and
//! exchange them again. After a Region loss, each remaining Region *fences* the victim: it rejects the victim's
//! messages from then on.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use keyrum_state::recovery::{FamilyStep, KeyQuery, RecoveryStep, RepairPlan, RepairPlanner};
use keyrum_state::{Command, FEATURE_LEVEL_SUPPORTED, Feature, State, command};
use keyrum_types::{KeyState, MaterialId, Origin, Region};
use stateright::{Checker, Model, Property};

use crate::fingerprint;
use crate::world::{NO_LOSSY_CHANNELS, NO_REPLICAS, Request, Requests, Step, World, key_ref, region};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Disaster {
    /// The Region returns to an earlier state, and is reconciled with the others.
    LogLoss,
    /// Like `LogLoss`, but with the procedure of feature level 8, in which only the other Regions resend their
    /// definitions.
    LogLossWithoutReconciliation,
    /// The Region stops permanently, and is removed.
    RegionLoss,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Healthy,
    /// The victim has lost the end of its log, and no messages are delivered to or from it.
    Diverged,
    Recovering,
}

/// One state of the recovery model.
#[derive(Debug, Clone)]
struct RecoveryState {
    world: World,
    phase: Phase,
    /// The world's fingerprint (a hash) at the checkpoint, and the state to which the victim will return.
    checkpoint: Option<(u128, State)>,
    /// The material that survived the disaster.
    survived: BTreeSet<MaterialId>,
}

impl RecoveryState {
    /// Returns the fields by which states are compared and hashed.
    fn comparison_key(&self) -> (u128, Phase, Option<u128>, &BTreeSet<MaterialId>) {
        (
            self.world.fingerprint,
            self.phase,
            self.checkpoint.as_ref().map(|(fingerprint, _)| *fingerprint),
            &self.survived,
        )
    }
}

impl PartialEq for RecoveryState {
    fn eq(&self, other: &Self) -> bool {
        self.comparison_key() == other.comparison_key()
    }
}

impl Hash for RecoveryState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.comparison_key().hash(hasher);
    }
}

/// A transition of the recovery model. A `usize` is the index of the Region that acts.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Action {
    Normal(Step),
    /// Marks the victim's current state as the one to which it will return.
    Checkpoint,
    InjectDisaster,
    Reconcile,
    Fence(usize),
    /// A Region applies the step that the planner has chosen for it.
    Repair(usize),
}

struct RecoveryModel {
    start: World,
    disaster: Disaster,
    victim: usize,
}

/// Returns the production planner's repair plan for the family, based on the remaining Regions' states.
fn plan(world: &World) -> RepairPlan {
    let view = |index: usize| {
        let mut views = world.regions[index].key_views(&KeyQuery::These(vec![key_ref()]));
        (region(index), views.remove(&key_ref()).unwrap())
    };
    let planner = RepairPlanner {
        views: &world.remaining().map(view).collect(),
        removed: &world.lost.map(region).into_iter().collect(),
        preferred: None,
        is_steady: true,
    };
    planner.plan()
}

/// Returns whether `keyrum cluster status` would report no family that needs repair.
pub(crate) fn raises_no_alarm(world: &World) -> bool {
    matches!(plan(world), RepairPlan::Consistent | RepairPlan::InFlight)
}

/// Returns the planner's next step for each Region that has one.
fn planned_steps(world: &World) -> BTreeMap<Region, FamilyStep> {
    match plan(world) {
        RepairPlan::Repair(_, steps) => steps.into_iter().collect(),
        RepairPlan::Consistent | RepairPlan::InFlight | RepairPlan::Blocked => BTreeMap::new(),
    }
}

fn apply_step(world: &mut World, index: usize, step: FamilyStep) {
    let step = RecoveryStep::Families([(key_ref(), step)].into());
    world.propose_internal(index, Command::Recover(command::Recover { step }));
}

/// Returns the material that any remaining Region holds.
fn held_materials(world: &World) -> BTreeSet<MaterialId> {
    let of_member = |(index, key): (usize, &keyrum_state::Key)| {
        let pending = world.regions[index].rotation(key_ref()).and_then(|rotation| rotation.pending.as_ref());
        let all = key.materials.iter().chain(pending.map(|pending| &pending.material));
        all.map(|material| material.id).collect::<Vec<_>>()
    };
    world.members().flat_map(of_member).collect()
}

impl RecoveryModel {
    /// Returns the remaining Regions that have not yet fenced the lost Region.
    fn unfenced(&self, world: &World) -> Vec<usize> {
        let has_fence = |index: &usize| world.lost.is_none() || world.regions[*index].is_removed(&region(self.victim));
        world.remaining().filter(|index| !has_fence(index)).collect()
    }

    /// Reopens the channels between the victim and each other Region.
    fn resume_channel(&self, world: &mut World) {
        for other in world.remaining().filter(|index| *index != self.victim) {
            for (index, peer) in [(self.victim, other), (other, self.victim)] {
                let (own, theirs) =
                    (world.regions[index].channel(&region(peer)), world.regions[peer].channel(&region(index)));
                // `cursor` is the last message that a Region has applied from its peer, and `delivered` the last of its
                // own messages that it knows the peer has applied.
                let (received, acknowledged) = (theirs.cursor, theirs.delivered.max(own.cursor));
                world.propose_internal(
                    index,
                    Command::ResumeChannel(command::ResumeChannel { with: region(peer), received, acknowledged }),
                );
            }
            // The old procedure only resends the family's definition to the victim.
            if self.disaster == Disaster::LogLossWithoutReconciliation {
                let (to, keys) = (region(self.victim), vec![key_ref()]);
                world.propose_internal(other, Command::ResendKeys(command::ResendKeys { to, keys }));
            }
        }
    }

    /// Returns the world after the recovery procedure has run to its end without further commands, or `None` if the
    /// procedure cannot begin repairs yet.
    fn finished(&self, state: &RecoveryState) -> Option<World> {
        if state.phase != Phase::Recovering || !self.unfenced(&state.world).is_empty() {
            return None;
        }
        let mut world = state.world.clone();
        world.deliver_all();
        // Four planning passes allow the procedure to finish even if it has to start over once. The old procedure has
        // no repair steps, so it gets no passes.
        let passes = match self.disaster {
            Disaster::LogLoss | Disaster::RegionLoss => 4,
            Disaster::LogLossWithoutReconciliation => 0,
        };
        for _ in 0..passes {
            let mut steps = planned_steps(&world);
            for index in world.remaining() {
                if let Some(step) = steps.remove(&region(index)) {
                    apply_step(&mut world, index, step);
                }
            }
            world.deliver_all();
        }
        Some(world)
    }
}

const STAYS_SAFE: &str = "the remaining Regions never have two primaries, or a usable member without material";
const RECOVERS: &str = "the procedure ends with members that agree and decrypt";
const KEEPS_MATERIAL: &str = "no material that survived is discarded";

impl Model for RecoveryModel {
    type State = RecoveryState;
    type Action = Action;

    fn init_states(&self) -> Vec<RecoveryState> {
        vec![RecoveryState {
            world: self.start.clone(),
            phase: Phase::Healthy,
            checkpoint: None,
            survived: BTreeSet::new(),
        }]
    }

    fn actions(&self, state: &RecoveryState, actions: &mut Vec<Action>) {
        let mut normal = Vec::new();
        state.world.steps(&mut normal);
        let is_blocked = |step: &Step| {
            state.phase == Phase::Diverged
                && matches!(step, Step::Deliver(from, to) if [from, to].contains(&&self.victim))
        };
        actions.extend(normal.into_iter().filter(|step| !is_blocked(step)).map(Action::Normal));
        // Besides the normal steps, the disaster or its recovery can advance by one action.
        let unfenced = self.unfenced(&state.world);
        match state.phase {
            Phase::Healthy if state.checkpoint.is_none() && self.disaster != Disaster::RegionLoss => {
                actions.push(Action::Checkpoint)
            }
            Phase::Healthy => actions.push(Action::InjectDisaster),
            Phase::Diverged => actions.push(Action::Reconcile),
            Phase::Recovering if self.disaster == Disaster::LogLossWithoutReconciliation => {}
            Phase::Recovering if unfenced.is_empty() => {
                let steps = planned_steps(&state.world);
                actions.extend(
                    state.world.remaining().filter(|index| steps.contains_key(&region(*index))).map(Action::Repair),
                );
            }
            Phase::Recovering => actions.extend(unfenced.into_iter().map(Action::Fence)),
        }
    }

    fn next_state(&self, state: &RecoveryState, action: Action) -> Option<RecoveryState> {
        let mut next = state.clone();
        let world = &mut next.world;
        match action {
            Action::Normal(step) => {
                *world = world.after(step, None)?;
                if let Step::Expire(_) = step {
                    // Material that is deleted with its key no longer has to survive.
                    next.survived = &next.survived & &held_materials(world);
                }
                return Some(next);
            }
            Action::Checkpoint => next.checkpoint = Some((world.fingerprint, world.regions[self.victim].clone())),
            Action::InjectDisaster => {
                // With a checkpoint, the victim loses its log back to that state. Without one, it is lost entirely.
                match next.checkpoint.take() {
                    Some((_, checkpoint)) => {
                        world.regions[self.victim] = checkpoint;
                        next.phase = Phase::Diverged;
                    }
                    None => {
                        world.lost = Some(self.victim);
                        next.phase = Phase::Recovering;
                    }
                }
                next.survived = held_materials(world);
            }
            Action::Reconcile => {
                self.resume_channel(world);
                next.phase = Phase::Recovering;
            }
            Action::Fence(index) => {
                let (region, first) = (region(self.victim), region(index));
                world.propose_internal(
                    index,
                    Command::Recover(command::Recover { step: RecoveryStep::RemoveRegion { region, first } }),
                );
            }
            Action::Repair(index) => {
                let step = planned_steps(world).remove(&region(index))?;
                apply_step(world, index, step);
            }
        }
        world.fingerprint = fingerprint::of(world);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(STAYS_SAFE, |model: &Self, state: &RecoveryState| {
                // A log loss can break this invariant until the repair has finished.
                let can_hold = model.disaster == Disaster::RegionLoss;
                !can_hold || state.world.primary_count() <= 1 && state.world.all_decrypt()
            }),
            Property::always(RECOVERS, |model: &Self, state: &RecoveryState| {
                let has_recovered = |world: World| {
                    let lacks_material = |(_, key): (usize, &keyrum_state::Key)| {
                        key.state == KeyState::PendingImport && key.origin != Origin::External
                    };
                    world.agrees_when_quiescent()
                        && !world.members().any(lacks_material)
                        && world.all_decrypt()
                        && plan(&world) == RepairPlan::Consistent
                };
                model.finished(state).is_none_or(has_recovered)
            }),
            Property::always(KEEPS_MATERIAL, |model: &Self, state: &RecoveryState| {
                model.disaster == Disaster::LogLossWithoutReconciliation
                    || state.survived.is_subset(&held_materials(&state.world))
            }),
        ]
    }
}

/// Returns the number of states, and the first property that fails with the path to it.
fn explore(start: World, disaster: Disaster, victim: usize) -> (usize, Option<String>) {
    let checker = RecoveryModel { start, disaster, victim }.checker().threads(2);
    let checker = checker.finish_when(stateright::HasDiscoveries::AnyFailures).spawn_bfs().join();
    let failure = [STAYS_SAFE, RECOVERS, KEEPS_MATERIAL].into_iter().find_map(|name| {
        let path = checker.discovery(name)?;
        let end = checker.model().finished(path.last_state());
        Some(format!(
            "{name}: {:?} leads to {:?}, and ends with {end:?}",
            path.clone().into_actions(),
            path.last_state().world
        ))
    });
    (checker.unique_state_count(), failure)
}

/// Returns an initial world with the primary in Region 0, replicas in the Regions `replicas`, and these pending
/// requests. Each request is paired with the Region that receives it.
fn start(replicas: &[usize], requests: &[(usize, Request)]) -> World {
    World::new(replicas, Requests::These(requests.to_vec()), NO_LOSSY_CHANNELS)
}

/// The Regions that the disaster strikes, one at a time: the initial primary's Region, and another one.
const VICTIMS: [usize; 2] = [0, 1];

/// Explores the disaster for each initial world and each victim, and panics if a property fails.
fn assert_properties_hold(disaster: Disaster, starts: &[World]) {
    for (start, victim) in starts.iter().flat_map(|start| VICTIMS.map(|victim| (start, victim))) {
        let (states, failure) = explore(start.clone(), disaster, victim);
        println!("{disaster:?} in Region {victim}, {:?}: {states} distinct states", start.requests);
        assert_eq!(failure, None, "{disaster:?} in Region {victim}, {:?}", start.requests);
        assert!(states > 50, "only {states} states");
    }
}

/// Returns two scenarios that resending alone cannot repair: a replication with a rotation, and a primary move.
fn worlds_that_need_reconciliation(level: u32) -> [World; 2] {
    let start = |replicas: &[usize], requests: &[(usize, Request)]| {
        World::at_level(level, replicas, Requests::These(requests.to_vec()))
    };
    [start(NO_REPLICAS, &[(0, Request::Replicate(1)), (0, Request::Rotate)]), start(&[1], &[(0, Request::Move(1))])]
}

/// Catches a model that would miss members with different material, or a key that stays in the state Updating.
#[test]
fn resending_definitions_does_not_repair_a_family() {
    let victim = 0;
    for start in worlds_that_need_reconciliation(Feature::Reconciliation.level() - 1) {
        let (_, failure) = explore(start, Disaster::LogLossWithoutReconciliation, victim);
        let failure = failure.expect("resending alone must leave the family inconsistent");
        println!("{failure}");
        assert!(failure.starts_with(RECOVERS), "{failure}");
    }
}

/// Catches a reconciliation that discards material, never ends, or leaves members that disagree.
#[test]
fn families_are_reconciled_after_a_log_loss() {
    assert_properties_hold(Disaster::LogLoss, &worlds_that_need_reconciliation(FEATURE_LEVEL_SUPPORTED));
    let starts = [
        start(&[1], &[(0, Request::Rotate), (0, Request::Rotate)]),
        start(&[1], &[(0, Request::Schedule), (1, Request::Schedule)]),
        // This covers the loss of a whole replica, and of a first replication to which the primary has since moved.
        start(NO_REPLICAS, &[(0, Request::Replicate(1)), (0, Request::Move(1)), (1, Request::Rotate)]),
    ];
    assert_properties_hold(Disaster::LogLoss, &starts);
}

/// Catches a Region removal that leaves two primaries or a usable member without material, or that leaves a primary
/// move or a rotation unresolved.
#[test]
fn families_survive_the_loss_of_a_region() {
    let starts = [
        start(&[1, 2], &[(0, Request::Rotate), (0, Request::Move(1))]),
        start(&[1], &[(0, Request::Replicate(2)), (0, Request::Rotate)]),
        start(&[1, 2], &[(0, Request::Schedule), (2, Request::Schedule)]),
        // All three members have imported a second version, to which the primary rotates.
        World::imported(&[1, 2], &[0, 1, 2], Requests::These(vec![(0, Request::Rotate)]), NO_LOSSY_CHANNELS),
    ];
    assert_properties_hold(Disaster::RegionLoss, &starts);
}

/// Catches recovery bugs that need three members or more commands.
#[test]
fn extended_larger_families_recover_from_every_disaster() {
    let starts = [
        start(&[1], &[(0, Request::Rotate), (0, Request::Move(1)), (1, Request::Rotate)]),
        start(&[1], &[(0, Request::Replicate(2)), (0, Request::Move(1)), (1, Request::Schedule)]),
        start(&[1, 2], &[(0, Request::Rotate), (0, Request::Move(1))]),
        // Both members have imported a second version, and the rotation to it races with a change of primary.
        World::imported(
            &[1],
            &[0, 1],
            Requests::These(vec![(0, Request::Rotate), (0, Request::Move(1))]),
            NO_LOSSY_CHANNELS,
        ),
    ];
    assert_properties_hold(Disaster::LogLoss, &starts);
    assert_properties_hold(Disaster::RegionLoss, &starts);
}
