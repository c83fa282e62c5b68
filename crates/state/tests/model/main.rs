//! Model checks the multi-Region protocol in three Regions.
//!
//! The model runs the production `apply` function through every interleaving of client commands, message deliveries
//! (including duplicate, late and deferred ones), expired waiting periods and snapshot installations. It has one
//! [`Family`](keyrum_state::Family). A *move* is an UpdatePrimaryRegion operation.
//!
//! A `World` is one state of the model: the states of all Regions, and the messages between them. Regions are written
//! as indexes, and the primary starts in Region 0. `World::new` takes the Regions that start with a replica, the
//! clients' requests, and the channels that may lose an acknowledgement. `World::imported` also takes, as its second
//! argument, the Regions that have imported a second version of the material. Each request is paired with the Region
//! that receives it, and the number in an import request is the version of the material.

mod disasters;
mod fingerprint;
mod world;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use keyrum_state::{Message, Stamp, State};
use stateright::{Checker, Model, Property};
use world::{CHANNELS, Flaw, NO_LOSSY_CHANNELS, NO_REPLICAS, Request, Requests, Step, World};

/// The model that `stateright` explores: its initial states, and an optional deliberate flaw in the protocol.
struct FamilyModel {
    starts: Vec<World>,
    flaw: Option<Flaw>,
}

impl Model for FamilyModel {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        self.starts.clone()
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        world.steps(steps);
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        world.after(step, self.flaw)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_PRIMARY, |_, world: &World| world.primary_count() <= 1),
            Property::always(DECRYPTS, |_, world: &World| world.all_decrypt()),
            Property::always(AGREES, |_, world: &World| world.agrees_when_quiescent()),
            Property::always(NO_ALARM, |_, world: &World| disasters::raises_no_alarm(world)),
        ]
    }
}

const ONE_PRIMARY: &str = "there are never two primaries at once";
const DECRYPTS: &str = "every usable member can decrypt the ciphertexts of the others";
const NO_ALARM: &str = "without a disaster, no family needs repair";
const AGREES: &str = "when all messages have arrived, all members agree";

/// Modifies a message in flight, so that its receiver behaves as a protocol with this flaw would.
///
/// A *tombstone* is the incarnation of a deleted member.
fn forge(flaw: Flaw, receiver: &State, message: &mut Message) {
    let receiver_region = receiver.region().clone();
    match (flaw, message) {
        (Flaw::StepUpFirst, message @ Message::MoveRequest { .. }) => {
            let Message::MoveRequest { definition, materials, .. } = message.clone() else {
                unreachable!("the match arm accepts only a `MoveRequest`");
            };
            let mut definition = (*definition).clone();
            definition.primary = receiver_region;
            definition.stamp.epoch += 1;
            *message = Message::Definition { definition: definition.into(), materials };
        }
        (Flaw::NoStamp, Message::Definition { definition, .. } | Message::FirstDefinition { definition, .. }) => {
            let mut forged = (**definition).clone();
            if let Some(family) = receiver.family(definition.key) {
                forged.stamp = forged.stamp.max(Stamp { version: family.stamp.version + 1, ..family.stamp });
            }
            *definition = forged.into();
        }
        (Flaw::Revive, Message::Definition { definition, .. } | Message::FirstDefinition { definition, .. }) => {
            let mut forged = (**definition).clone();
            if let Some(entry) = Arc::make_mut(&mut forged.roster).get_mut(receiver.region())
                && let Some(tombstone) = receiver.member_tombstones(definition.key).next()
                && entry.incarnation <= tombstone
            {
                entry.incarnation.version = tombstone.version + 1;
            }
            *definition = forged.into();
        }
        (Flaw::ActivateEarly, Message::Definition { definition, .. } | Message::FirstDefinition { definition, .. }) => {
            let mut forged = (**definition).clone();
            let pending = forged.rotation.pending.take();
            forged.materials.extend(pending.map(|(id, ..)| id));
            *definition = forged.into();
        }
        (Flaw::AnyReport, Message::ImportReport { key, epoch, since, .. }) => {
            if let (Some(family), Some(awaited)) = (receiver.family(*key), receiver.awaited_import(*key)) {
                *epoch = family.stamp.epoch;
                *since = awaited.since;
            }
        }
        _ => {}
    }
}

/// Explores every reachable state. Returns the number of distinct states, and the first property that fails with the
/// path to the failure.
fn explore(starts: Vec<World>, flaw: Option<Flaw>) -> (usize, Option<(&'static str, String)>) {
    let model = FamilyModel { starts, flaw };
    let checker = model.checker().threads(2).spawn_bfs().join();
    let failure = [ONE_PRIMARY, DECRYPTS, AGREES, NO_ALARM].into_iter().find_map(|name| {
        let path = checker.discovery(name)?;
        let steps = path.clone().into_actions();
        Some((name, format!("{steps:?} leads to {:?}", path.last_state())))
    });
    (checker.unique_state_count(), failure)
}

/// Panics if a property fails or if there are fewer than `states_min` distinct states. Returns the number of distinct
/// states.
fn assert_properties_hold(name: &str, starts: Vec<World>, states_min: usize) -> usize {
    let (states, failure) = explore(starts, None);
    println!("{name}: {states} distinct states");
    if let Some((property, path)) = failure {
        panic!("{name}: {property}: {path}");
    }
    assert!(states >= states_min, "{name}: only {states} states");
    states
}

/// Returns the scenarios of five commands each, in three Regions. On the channels that matter most, one acknowledgement
/// may be lost, which causes a duplicate and a late delivery.
fn scenarios() -> Vec<(&'static str, World)> {
    let fixed = |requests: &[(usize, Request)]| Requests::These(requests.to_vec());
    let (first, second, third) = (0, 1, 2);
    vec![
        (
            "two replicas, a move, and a move back",
            World::new(
                NO_REPLICAS,
                fixed(&[
                    (first, Request::Replicate(second)),
                    (first, Request::Replicate(third)),
                    (first, Request::Move(second)),
                    (second, Request::Move(first)),
                    (second, Request::Disable),
                ]),
                &[(first, second), (second, first)],
            ),
        ),
        (
            "moves that race with each other, a new policy and a disabled member",
            World::new(
                &[second, third],
                fixed(&[
                    (first, Request::Move(second)),
                    (first, Request::Move(third)),
                    (second, Request::Move(third)),
                    (second, Request::Policy),
                    (third, Request::Disable),
                ]),
                &CHANNELS,
            ),
        ),
        (
            "a replica is deleted and replicated again while the primary moves",
            World::new(
                &[second],
                fixed(&[
                    (second, Request::Schedule),
                    (first, Request::Replicate(third)),
                    (first, Request::Move(third)),
                    (third, Request::Replicate(second)),
                    (first, Request::Replicate(second)),
                ]),
                &[(first, second), (second, first), (third, second)],
            ),
        ),
        (
            "the deletion of all members is scheduled, and two of the deletions are canceled",
            World::new(
                &[second, third],
                fixed(&[
                    (first, Request::Schedule),
                    (second, Request::Schedule),
                    (third, Request::Schedule),
                    (first, Request::Cancel),
                    (second, Request::Cancel),
                ]),
                &CHANNELS,
            ),
        ),
        (
            "rotations that race with a move, a new replica and a deletion",
            World::new(
                &[second],
                fixed(&[
                    (first, Request::Rotate),
                    (first, Request::Replicate(third)),
                    (first, Request::Move(second)),
                    (second, Request::Rotate),
                    (third, Request::Schedule),
                ]),
                &[(first, second), (second, first), (second, third)],
            ),
        ),
        (
            "a replica is deleted, replicated and deleted again",
            World::new(
                NO_REPLICAS,
                fixed(&[
                    (first, Request::Replicate(second)),
                    (second, Request::Schedule),
                    (first, Request::Replicate(second)),
                    (second, Request::Schedule),
                    (first, Request::Schedule),
                ]),
                &[(first, second), (second, first)],
            ),
        ),
    ]
}

/// Returns the scenarios for the time between an import into the primary and the rotation to that material.
fn import_scenarios() -> Vec<(&'static str, World)> {
    let fixed = |requests: &[(usize, Request)]| Requests::These(requests.to_vec());
    let (first, second, third) = (0, 1, 2);
    vec![
        (
            "a rotation races with replicas that import, delete and reimport the material",
            World::imported(
                &[second, third],
                &[first, second],
                fixed(&[
                    (third, Request::Import(2)),
                    (third, Request::DeleteImport(2)),
                    (second, Request::DeleteImport(2)),
                    (first, Request::Rotate),
                    (third, Request::Import(2)),
                ]),
                &[(first, third), (third, first)],
            ),
        ),
        (
            "the primary deletes its import and reimports it",
            World::imported(
                &[second, third],
                &[first, third],
                fixed(&[
                    (first, Request::DeleteImport(2)),
                    (first, Request::ImportNew(2)),
                    (second, Request::Import(2)),
                    (first, Request::Rotate),
                    (first, Request::DeleteImport(2)),
                ]),
                &[(first, second)],
            ),
        ),
        (
            "the primary moves, and the new primary rotates to the import",
            World::imported(
                &[second],
                &[first],
                fixed(&[
                    (first, Request::Move(second)),
                    (second, Request::Import(2)),
                    (second, Request::Rotate),
                    (first, Request::DeleteImport(2)),
                    (second, Request::DeleteImport(2)),
                ]),
                &[(first, second), (second, first)],
            ),
        ),
        (
            "an import report is in flight while the primary moves away and back",
            World::imported(
                &[second, third],
                &[first],
                fixed(&[
                    (third, Request::Import(2)),
                    (first, Request::Move(second)),
                    (third, Request::DeleteImport(2)),
                    (second, Request::Move(first)),
                ]),
                NO_LOSSY_CHANNELS,
            ),
        ),
        (
            "a replica is created and deleted while another imports",
            World::imported(
                &[second],
                &[first],
                fixed(&[
                    (first, Request::Replicate(third)),
                    (second, Request::Import(2)),
                    (third, Request::Schedule),
                    (first, Request::Rotate),
                ]),
                &[(first, third), (third, first)],
            ),
        ),
    ]
}

/// Returns import scenarios with more commands, which take minutes to explore.
fn long_import_scenarios() -> Vec<(&'static str, World)> {
    let fixed = |requests: &[(usize, Request)]| Requests::These(requests.to_vec());
    let (first, second, third) = (0, 1, 2);
    vec![
        (
            "imports, a move away and back, and a rotation by the current primary",
            World::imported(
                &[second, third],
                &[first, third],
                fixed(&[
                    (first, Request::Move(second)),
                    (second, Request::Import(2)),
                    (second, Request::Rotate),
                    (second, Request::Move(first)),
                    (third, Request::DeleteImport(2)),
                    (first, Request::Rotate),
                ]),
                &[(first, third), (third, first)],
            ),
        ),
        (
            "a new replica imports and is deleted while the primary moves",
            World::imported(
                &[second],
                &[first, second],
                fixed(&[
                    (first, Request::Replicate(third)),
                    (third, Request::Import(1)),
                    (third, Request::Import(2)),
                    (third, Request::Schedule),
                    (first, Request::Move(second)),
                    (first, Request::Rotate),
                    (second, Request::Rotate),
                ]),
                &[(first, second)],
            ),
        ),
        (
            "the import is deleted and reimported around a move",
            World::imported(
                &[second, third],
                &[first],
                fixed(&[
                    (first, Request::DeleteImport(2)),
                    (first, Request::ImportNew(2)),
                    (second, Request::Import(2)),
                    (third, Request::Import(2)),
                    (first, Request::Move(third)),
                    (third, Request::DeleteImport(2)),
                    (third, Request::Rotate),
                ]),
                &[(first, second), (second, first)],
            ),
        ),
    ]
}

/// Catches a protocol that ends with two primaries, a member that cannot decrypt, or Regions that
/// disagree, in some interleaving of any two commands.
#[test]
fn extended_families_hold_in_every_interleaving() {
    let without_replicas = World::new(NO_REPLICAS, Requests::Any(2), &CHANNELS);
    let with_replicas = World::new(&[1, 2], Requests::Any(2), NO_LOSSY_CHANNELS);
    let states_min = 10_000;
    assert_properties_hold("any two commands", vec![without_replicas, with_replicas], states_min);
}

/// Catches a primary that never learns that a replica was deleted, because the notice reached it while another Region
/// was the primary, and the replica's Region never learned of that move.
#[test]
fn the_current_primary_learns_of_a_deleted_replica() {
    let (first, second, third) = (0, 1, 2);
    let requests = [(third, Request::Schedule), (first, Request::Move(second)), (second, Request::Move(first))];
    let start = World::new(&[second, third], Requests::These(requests.to_vec()), &[(third, first), (third, second)]);
    let states_min = 300;
    assert_properties_hold("a replica is deleted while the primary moves away and back", vec![start], states_min);
}

/// Catches a deferred message that does harm when it arrives under both of its numbers, such as a move request that is
/// rejected once and then accepted.
#[test]
fn deferred_messages_may_arrive_twice() {
    let (first, second) = (0, 1);
    let lossy = [(first, second), (second, first)];
    let fixed = |requests: &[(usize, Request)]| Requests::These(requests.to_vec());
    let moving = (first, Request::Move(second));
    let rejected = [moving, (second, Request::Disable), (second, Request::Enable)];
    let rotated = [moving, (first, Request::Rotate)];
    let deleted = [(first, Request::Replicate(second)), (second, Request::Schedule)];
    let imported = [moving, (second, Request::Import(2)), (second, Request::DeleteImport(2))];
    let starts = [
        World::new(&[second], fixed(&rejected), &lossy),
        World::new(&[second], fixed(&rotated), &lossy),
        World::new(NO_REPLICAS, fixed(&deleted), &lossy),
        World::imported(&[second], &[first], fixed(&imported), &lossy),
    ];
    let starts = starts.map(World::with_deferrals).to_vec();
    let states_min = 300;
    assert_properties_hold("deferred messages", starts, states_min);
}

/// Catches a family that rotates to imported material that a member lacks, a primary that does not know which members
/// have the material, and a version that reappears after it was deleted.
#[test]
fn extended_families_rotate_to_imported_material() {
    let states_min = 300;
    for (name, start) in import_scenarios() {
        assert_properties_hold(name, vec![start], states_min);
    }
}

/// Catches bugs in the rotation to imported material that need more commands. This takes minutes, so
/// `make verify-model` runs it.
#[test]
#[ignore = "minutes; make verify-model runs it"]
fn long_families_rotate_to_imported_material() {
    let states_min = 1_000;
    for (name, start) in long_import_scenarios() {
        assert_properties_hold(name, vec![start], states_min);
    }
}

/// Catches two primaries, a member that cannot decrypt, or Regions that disagree, in scenarios of five commands. This
/// takes minutes, so `make verify-model` runs it.
#[test]
#[ignore = "minutes; make verify-model runs it"]
fn long_families_hold_in_every_interleaving_of_five_commands() {
    let states_min = 1_000;
    let mut total = 0;
    for (name, start) in scenarios() {
        total += assert_properties_hold(name, vec![start.with_deferrals()], states_min);
    }
    let start = World::new(NO_REPLICAS, Requests::Any(3), &CHANNELS);
    total += assert_properties_hold("any three commands", vec![start], states_min);
    println!("{total} distinct states in all");
    assert!(total > 1_000_000, "{total}");
}

/// Catches a model that never reaches the states that it is meant to check.
#[test]
fn extended_the_model_reaches_every_key_state() {
    let start = World::new(&[1, 2], Requests::Any(3), NO_LOSSY_CHANNELS);
    let initial_family = start.regions[0].family(world::key_ref()).unwrap().clone();
    let model = FamilyModel { starts: vec![start], flaw: None };
    // The visitor collects a label for each key state, and for each notable situation, that the model reaches.
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let visitor_seen = seen.clone();
    let visitor =
        move |path: stateright::Path<World, Step>| {
            let world = path.last_state();
            let mut seen = visitor_seen.lock().unwrap();
            seen.extend(world.keys().map(|key| format!("{:?}", key.state)));
            for state in &world.regions {
                let refusals = state
                    .outbox(&world::region(0))
                    .filter(|(_, message)| matches!(&***message, Message::MoveResponse { refusal: Some(_), .. }));
                if refusals.count() > 0 {
                    seen.insert("move refused".into());
                }
                if let Some(family) = state.family(world::key_ref()) {
                    if family.primary != initial_family.primary && world.is_quiescent() {
                        seen.insert("moved".into());
                    }
                    // An incarnation that the initial roster lacks belongs to a replica that was created again.
                    if family.roster.values().any(|entry| {
                        initial_family.roster.values().all(|initial| initial.incarnation != entry.incarnation)
                    }) {
                        seen.insert("replicated again".into());
                    }
                }
            }
        };
    model.checker().target_state_count(60_000).visitor(visitor).spawn_bfs().join();
    let seen = seen.lock().unwrap();
    for expected in [
        "Enabled",
        "Disabled",
        "PendingDeletion",
        "PendingReplicaDeletion",
        "Creating",
        "Updating",
        "moved",
        "replicated again",
        "move refused",
    ] {
        assert!(seen.contains(expected), "{expected} is not among {seen:?}");
    }
}

/// Catches a model that would not detect these deliberate flaws.
#[test]
fn broken_protocols_are_caught() {
    // Each flaw is paired with an initial world from which it can break a property.
    for (flaw, start) in [
        (Flaw::StepUpFirst, World::new(&[1], Requests::Any(1), NO_LOSSY_CHANNELS)),
        (Flaw::NoStamp, World::new(&[1], Requests::Any(2), &[(0, 2)])),
        (Flaw::ActivateEarly, World::new(&[1, 2], Requests::These(vec![(0, Request::Rotate)]), NO_LOSSY_CHANNELS)),
        (
            Flaw::ActivateEarly,
            World::imported(
                &[1, 2],
                &[0, 1, 2],
                Requests::These(vec![(0, Request::Rotate), (2, Request::DeleteImport(2))]),
                NO_LOSSY_CHANNELS,
            ),
        ),
        (
            Flaw::AnyReport,
            World::imported(
                &[1, 2],
                &[0],
                Requests::These(vec![
                    (1, Request::Import(2)),
                    (0, Request::DeleteImport(2)),
                    (0, Request::ImportNew(2)),
                ]),
                NO_LOSSY_CHANNELS,
            ),
        ),
        (
            Flaw::Revive,
            World::new(&[1], Requests::These(vec![(0, Request::Replicate(2)), (1, Request::Schedule)]), &[(0, 1)]),
        ),
    ] {
        let (states, failure) = explore(vec![start], Some(flaw));
        let (property, path) = failure.unwrap_or_else(|| panic!("{flaw:?} was not detected in {states} states"));
        println!("{flaw:?} violates the property that {property}: {path}");
    }
}
