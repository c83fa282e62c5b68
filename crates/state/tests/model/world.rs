//! The states and transitions of the model: one production `State` for each Region, and the channels that carry
//! numbered messages between them.
//!
//! A Region is identified by its index in `REGIONS`. The model has one [`Family`](keyrum_state::Family).

use std::collections::BTreeMap;
use std::fmt;

use keyrum_state::codec::{StateDecoder, encode_state};
use keyrum_state::{
    AwaitedImport, Caller, Command, FEATURE_LEVEL_SUPPORTED, ImportTerms, Key, KeyRef, MaterialVersion, Message,
    Proposal, RequestId, State, apply, command,
};
use keyrum_types::{
    AccountId, ImportType, KeyId, KeySpec, KeyState, KeyUsage, MaterialId, MultiRegionRole, NodeId, Origin, Region,
    SealedMaterial, UnixMillis, WaitingDays,
};

use crate::fingerprint;

/// The Regions of every model.
pub(crate) const REGIONS: [&str; 3] = ["eu-west-1", "us-east-1", "us-west-2"];

/// A policy that lets the account do everything, as the default one does.
const POLICY: &str = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"AWS":"*"},"Action":"kms:*","Resource":"*"}]}"#;

/// Every channel between two Regions.
pub(crate) const CHANNELS: [(usize, usize); 6] = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];

/// The `lossy_channels` of a world in which no acknowledgement is lost.
pub(crate) const NO_LOSSY_CHANNELS: &[(usize, usize)] = &[];

/// The `replicas` of a world that starts with only the primary.
pub(crate) const NO_REPLICAS: &[usize] = &[];

/// About one in this many states is replaced by its own decoded snapshot, as on a node that installs a snapshot. This
/// rebuilds everything that is not stored, such as indexes.
const SNAPSHOT_EVERY: u128 = 8;

/// Returns the state that results from encoding this state as a snapshot and decoding it.
fn snapshot_round_trip(state: &State) -> State {
    let mut decoder = StateDecoder::new();
    for chunk in encode_state(state) {
        decoder.push(&chunk).expect("a freshly encoded chunk decodes");
    }
    let installed = decoder.finish().expect("the decoder has received every chunk");
    assert_eq!(installed.digest(), state.digest(), "the snapshot decoded to a different state");
    installed
}

/// A client's request for the model's only multi-Region key. A `usize` is the target Region.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Request {
    Replicate(usize),
    /// Changes the primary Region.
    Move(usize),
    /// Schedules the key's deletion.
    Schedule,
    /// Cancels the key's deletion.
    Cancel,
    Disable,
    Enable,
    /// Replaces the key policy.
    Policy,
    /// Rotates the key on demand.
    Rotate,
    /// Imports this version as new material.
    ImportNew(u8),
    /// Imports this version, which the family already knows.
    Import(u8),
    /// Deletes this version's imported material in one Region.
    DeleteImport(u8),
}

/// One transition of the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Step {
    /// A client sends a request to a Region.
    Client(usize, Request),
    /// A waiting period ends in a Region, which deletes the keys that are due.
    Expire(usize),
    /// The next message from the first Region to the second is delivered and acknowledged.
    Deliver(usize, usize),
    /// The next message is delivered, but its acknowledgement is lost, so it will be sent again.
    DeliverWithoutAck(usize, usize),
    /// A sender that was presumed dead, such as a previous leader, repeats the channel's last unacknowledged delivery.
    DeliverLate(usize, usize),
    /// The sender defers all queued messages of the channel, although the receiver has already applied the first one.
    Defer(usize, usize),
}

/// The requests that clients may still send.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Requests {
    /// This many arbitrary requests.
    Any(u8),
    /// These requests, each in the given Region, in any order.
    These(Vec<(usize, Request)>),
}

/// The numbered messages of one delivery. `after` is the number of the last message that the sender knows to be
/// delivered.
#[derive(Clone, PartialEq)]
pub(crate) struct Delivery {
    pub(crate) after: u64,
    pub(crate) messages: Vec<(u64, Message)>,
}

/// The faults of one channel: how many acknowledgements it may still lose, and the delivery that may arrive again late.
#[derive(Clone, PartialEq)]
pub(crate) struct Link {
    pub(crate) lost_acks_left: u8,
    pub(crate) late: Option<Delivery>,
}

/// Whether the acknowledgement of a delivery reaches the sender.
#[derive(Clone, Copy, PartialEq)]
enum Ack {
    Arrives,
    Lost,
}

/// A deliberate flaw in the protocol, which is simulated by forging messages in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// The target of a primary move becomes the primary as soon as it receives the request.
    StepUpFirst,
    /// A family definition is accepted regardless of its stamp.
    NoStamp,
    /// An old family definition recreates a deleted member.
    Revive,
    /// New material is used as soon as it arrives.
    ActivateEarly,
    /// An import report is accepted regardless of its age.
    AnyReport,
}

/// One state of the model.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) regions: Vec<State>,
    pub(crate) links: BTreeMap<(usize, usize), Link>,
    /// The requests that clients may still send.
    pub(crate) requests: Requests,
    /// The Region that is lost permanently. The messages that it has sent may still arrive.
    pub(crate) lost: Option<usize>,
    /// Whether senders may defer their messages.
    may_defer: bool,
    /// The number of material versions created so far.
    material_count: u8,
    /// The number of proposals so far, from which the next request ID is made.
    proposal_count: u64,
    /// The hash that identifies equivalent worlds.
    pub(crate) fingerprint: u128,
}

impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl std::hash::Hash for World {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        self.fingerprint.hash(hasher);
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, name) in REGIONS.iter().enumerate() {
            let family = self.regions[index].family(key_ref());
            let key = self.key(index).map(|key| (key.state, key.multi_region));
            writeln!(f, "{name}: {key:?} {family:?}")?;
        }
        Ok(())
    }
}

pub(crate) fn region(index: usize) -> Region {
    REGIONS[index].parse().unwrap()
}

fn account() -> AccountId {
    "000000000001".parse().unwrap()
}

pub(crate) fn key_ref() -> KeyRef {
    KeyRef { account: account(), id: KeyId::multi_region([1; 16]) }
}

fn caller() -> Caller {
    Caller::root(&"us-east-1".parse().unwrap(), account())
}

fn material(number: u8) -> MaterialVersion {
    MaterialVersion { id: MaterialId([number; 32]), sealed: SealedMaterial(vec![number].into()) }
}

impl World {
    /// Creates a world with the primary in the first Region, and replicas in the Regions `replicas`.
    ///
    /// Each channel in `lossy_channels` may lose one acknowledgement, and may later deliver that message again.
    pub(crate) fn new(replicas: &[usize], requests: Requests, lossy_channels: &[(usize, usize)]) -> Self {
        Self::with_origin(Origin::AwsKms, replicas, requests, lossy_channels, FEATURE_LEVEL_SUPPORTED)
    }

    /// Like [`World::new`], with the rules of an earlier feature level.
    pub(crate) fn at_level(level: u32, replicas: &[usize], requests: Requests) -> Self {
        Self::with_origin(Origin::AwsKms, replicas, requests, NO_LOSSY_CHANNELS, level)
    }

    /// Creates a family whose first version has been imported into every member. The Regions in `with_second_version`
    /// have also imported a second version, which is pending rotation.
    pub(crate) fn imported(
        replicas: &[usize],
        with_second_version: &[usize],
        requests: Requests,
        lossy_channels: &[(usize, usize)],
    ) -> Self {
        let mut world =
            Self::with_origin(Origin::External, replicas, requests, lossy_channels, FEATURE_LEVEL_SUPPORTED);
        for &index in with_second_version {
            // The version is new only to the primary in Region 0, which must come first.
            let request = match index {
                0 => Request::ImportNew(2),
                _ => Request::Import(2),
            };
            assert!(world.apply_request(index, request));
            world.deliver_all();
        }
        world.fingerprint = fingerprint::of(&world);
        world
    }

    /// Creates a world at this feature level, with a primary of this origin in the first Region and its replicas in
    /// place.
    fn with_origin(
        origin: Origin,
        replicas: &[usize],
        requests: Requests,
        lossy_channels: &[(usize, usize)],
        level: u32,
    ) -> Self {
        let mut links = BTreeMap::new();
        for from in 0..REGIONS.len() {
            for to in (0..REGIONS.len()).filter(|to| *to != from) {
                let link = Link { lost_acks_left: lossy_channels.contains(&(from, to)).into(), late: None };
                links.insert((from, to), link);
            }
        }
        let mut world = Self {
            regions: (0..REGIONS.len()).map(|index| State::new(region(index))).collect(),
            links,
            requests,
            lost: None,
            may_defer: false,
            material_count: 1,
            proposal_count: 0,
            fingerprint: 0,
        };
        for index in 0..REGIONS.len() {
            assert!(world.propose_internal(index, Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level })));
        }
        // Create the primary, and then each replica. Imported material must be imported into every member.
        let created = world.propose(
            0,
            Some(caller()),
            Command::CreateKey(command::CreateKey {
                key: key_ref().id,
                spec: KeySpec::SymmetricDefault,
                usage: KeyUsage::EncryptDecrypt,
                origin,
                description: String::new(),
                policy: None,
                bypass_lockout_check: false,
                tags: vec![],
                material: (origin != Origin::External).then(|| material(1)),
            }),
        );
        assert!(created);
        let imported = origin == Origin::External;
        assert!(!imported || world.apply_request(0, Request::Import(1)));
        for &to in replicas {
            assert!(world.apply_request(0, Request::Replicate(to)));
            world.deliver_all();
            assert!(!imported || world.apply_request(to, Request::Import(1)));
            world.deliver_all();
        }
        world.fingerprint = fingerprint::of(&world);
        world
    }

    /// Lets senders defer their messages.
    ///
    /// Keys share no state, so a family is affected only if a deferred message also arrives under its old number. It
    /// makes no difference whether that happens before or after the deferral, which changes only the sender.
    pub(crate) fn with_deferrals(mut self) -> Self {
        self.may_defer = true;
        self
    }

    /// Delivers messages until none is pending.
    pub(crate) fn deliver_all(&mut self) {
        loop {
            let next = self.pending_channels().next();
            let Some((from, to)) = next else { return };
            self.deliver_next(from, to, Ack::Arrives, None);
        }
    }

    /// Returns the open channels that have a pending message.
    pub(crate) fn pending_channels(&self) -> impl Iterator<Item = (usize, usize)> {
        let has_pending = |&(from, to): &(usize, usize)| {
            let is_open = self.lost != Some(to) && !self.regions[to].is_removed(&region(from));
            is_open && self.regions[from].outbox(&region(to)).next().is_some()
        };
        self.links.keys().copied().filter(has_pending)
    }

    pub(crate) fn key(&self, index: usize) -> Option<&Key> {
        self.regions[index].key(key_ref()).map(|key| &**key)
    }

    /// Applies an internal command, which has no caller, in a Region. Returns whether it caused any events.
    pub(crate) fn propose_internal(&mut self, index: usize, command: Command) -> bool {
        self.propose(index, None, command)
    }

    /// Applies a command in a Region. Returns whether it caused any events.
    fn propose(&mut self, index: usize, caller: Option<Caller>, command: Command) -> bool {
        self.proposal_count += 1;
        let proposal = Proposal {
            // Each proposal has its own boot number, so that the set of remembered request IDs stays small.
            request: RequestId { node: NodeId::from(1_u8), boot: self.proposal_count, sequence: 0 },
            caller,
            now: UnixMillis(0),
            command,
        };
        let applied = apply(&mut self.regions[index], &proposal);
        let state = &mut self.regions[index];
        // The digest selects states pseudo-randomly, but the same ones in every run.
        if state.digest().0.is_multiple_of(SNAPSHOT_EVERY) {
            *state = snapshot_round_trip(state);
        }
        applied.outcome.is_ok_and(|events| !events.is_empty())
    }

    /// Applies a client's request in a Region. Returns whether it caused any events.
    fn apply_request(&mut self, index: usize, request: Request) -> bool {
        let key = key_ref();
        let command = match request {
            Request::Replicate(to) => Command::ReplicateKey(command::ReplicateKey {
                key,
                region: region(to),
                description: String::new(),
                policy: None,
                bypass_lockout_check: false,
                tags: vec![],
            }),
            Request::Move(to) => Command::UpdatePrimaryRegion(command::UpdatePrimaryRegion { key, to: region(to) }),
            Request::Schedule => {
                Command::ScheduleKeyDeletion(command::ScheduleKeyDeletion { key, wait: WaitingDays::new(7).unwrap() })
            }
            Request::Cancel => Command::CancelKeyDeletion(command::CancelKeyDeletion { key }),
            Request::Disable => Command::DisableKey(command::DisableKey { key }),
            Request::Enable => Command::EnableKey(command::EnableKey { key }),
            Request::Rotate => {
                self.material_count += 1;
                Command::RotateKeyOnDemand(command::RotateKeyOnDemand { key, material: material(self.material_count) })
            }
            Request::ImportNew(version) | Request::Import(version) => {
                Command::ImportKeyMaterial(command::ImportKeyMaterial {
                    key,
                    material: material(version),
                    terms: ImportTerms {
                        import_type: matches!(request, Request::ImportNew(_)).then_some(ImportType::New),
                        ..ImportTerms::default()
                    },
                })
            }
            Request::DeleteImport(version) => Command::DeleteImportedKeyMaterial(command::DeleteImportedKeyMaterial {
                key,
                material: Some(material(version).id),
            }),
            Request::Policy => Command::PutKeyPolicy(command::PutKeyPolicy {
                key,
                policy: POLICY.to_owned(),
                bypass_lockout_check: false,
            }),
        };
        self.propose(index, Some(caller()), command)
    }

    /// Delivers the next message of a channel, and acknowledges it to the sender unless the acknowledgement is lost.
    fn deliver_next(&mut self, from: usize, to: usize, ack: Ack, flaw: Option<Flaw>) {
        let delivery = self.next_delivery(from, to);
        let message_number = delivery.messages[0].0;
        self.apply_delivery(from, to, delivery, flaw);
        if ack == Ack::Arrives {
            let to = region(to);
            self.propose_internal(from, Command::Delivered(command::Delivered { to, through: message_number }));
        }
    }

    /// Returns a delivery of the first pending message of a channel. Panics if there is none.
    fn next_delivery(&self, from: usize, to: usize) -> Delivery {
        let (sender, receiver) = (&self.regions[from], region(to));
        let first = sender.outbox(&receiver).next();
        let (number, message) = first.expect("the channel has a pending message");
        Delivery { after: sender.channel(&receiver).delivered, messages: vec![(number, Message::clone(message))] }
    }

    /// Applies a delivery in the receiving Region, after forging its messages if the protocol has a flaw.
    fn apply_delivery(&mut self, from: usize, to: usize, delivery: Delivery, flaw: Option<Flaw>) -> bool {
        let Delivery { after, mut messages } = delivery;
        if let Some(flaw) = flaw {
            let receiver = &self.regions[to];
            messages.iter_mut().for_each(|(_, message)| crate::forge(flaw, receiver, message));
        }
        let from = region(from);
        self.propose_internal(to, Command::Deliver(command::Deliver { from, after, messages }))
    }

    /// Returns the world after a step, or `None` if the step changes nothing.
    pub(crate) fn after(&self, step: Step, flaw: Option<Flaw>) -> Option<Self> {
        let mut next = self.clone();
        match step {
            Step::Client(index, request) => {
                match &mut next.requests {
                    Requests::Any(left) => *left -= 1,
                    Requests::These(requests) => {
                        let position = requests.iter().position(|candidate| *candidate == (index, request));
                        requests.remove(position.expect("`steps` offers only pending requests"));
                    }
                }
                if !next.apply_request(index, request) {
                    return None;
                }
            }
            Step::Expire(index) => {
                let state = &next.regions[index];
                let due = state.next_due().expect("`steps` offers `Expire` only if something is scheduled");
                let by_ms = due.0.saturating_sub(state.clock().0);
                next.propose_internal(index, Command::AdvanceClock(command::AdvanceClock { by_ms }));
                next.propose_internal(index, Command::Tick(command::Tick));
            }
            Step::Deliver(from, to) => next.deliver_next(from, to, Ack::Arrives, flaw),
            Step::DeliverWithoutAck(from, to) => {
                let delivery = next.next_delivery(from, to);
                let link = next.links.get_mut(&(from, to)).expect("every pair of Regions has a link");
                link.lost_acks_left -= 1;
                link.late = Some(delivery);
                next.deliver_next(from, to, Ack::Lost, flaw);
            }
            Step::DeliverLate(from, to) => {
                let link = next.links.get_mut(&(from, to)).expect("every pair of Regions has a link");
                let delivery =
                    link.late.take().expect("`steps` offers `DeliverLate` only after a lost acknowledgement");
                next.apply_delivery(from, to, delivery, flaw);
            }
            Step::Defer(from, to) => {
                let to = region(to);
                let queued = next.regions[from].outbox(&to);
                let numbers = queued.map(|(number, _)| number).collect();
                next.propose_internal(from, Command::DeferMessages(command::DeferMessages { to, numbers }));
            }
        }
        next.fingerprint = fingerprint::of(&next);
        (next.fingerprint != self.fingerprint).then_some(next)
    }

    /// Appends every step that is possible in this world to `steps`.
    pub(crate) fn steps(&self, steps: &mut Vec<Step>) {
        for (from, to) in self.pending_channels() {
            steps.push(Step::Deliver(from, to));
            if self.links[&(from, to)].lost_acks_left > 0 {
                steps.push(Step::DeliverWithoutAck(from, to));
            }
            let cursor = self.regions[to].channel(&region(from)).cursor;
            let mut queued = self.regions[from].outbox(&region(to));
            if self.may_defer && queued.any(|(number, _)| number <= cursor) {
                steps.push(Step::Defer(from, to));
            }
        }
        for (&(from, to), link) in &self.links {
            if link.late.is_some() {
                steps.push(Step::DeliverLate(from, to));
            }
        }
        for index in self.remaining() {
            if self.regions[index].next_due().is_some() {
                steps.push(Step::Expire(index));
            }
            match &self.requests {
                Requests::Any(1..) if self.key(index).is_some() => {
                    for to in (0..REGIONS.len()).filter(|to| *to != index) {
                        steps.push(Step::Client(index, Request::Replicate(to)));
                        steps.push(Step::Client(index, Request::Move(to)));
                    }
                    for request in
                        [Request::Schedule, Request::Cancel, Request::Disable, Request::Enable, Request::Rotate]
                    {
                        steps.push(Step::Client(index, request));
                    }
                }
                Requests::Any(_) => {}
                Requests::These(requests) => {
                    let mut in_region: Vec<_> = requests.iter().filter(|(region, _)| *region == index).collect();
                    in_region.sort();
                    in_region.dedup();
                    steps.extend(in_region.into_iter().map(|(index, request)| Step::Client(*index, *request)));
                }
            }
        }
    }

    /// Returns the keys of the members in the remaining Regions.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.members().map(|(_, key)| key)
    }

    /// Returns whether no message is pending.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.pending_channels().next().is_none()
    }

    /// Returns the Regions that are not lost.
    pub(crate) fn remaining(&self) -> impl Iterator<Item = usize> + use<> {
        let lost = self.lost;
        (0..REGIONS.len()).filter(move |index| lost != Some(*index))
    }

    /// Returns the members in the remaining Regions, each with the index of its Region.
    pub(crate) fn members(&self) -> impl Iterator<Item = (usize, &Key)> {
        self.remaining().filter_map(|index| Some((index, self.key(index)?)))
    }

    pub(crate) fn primary_count(&self) -> usize {
        self.members().filter(|(_, key)| key.multi_region == Some(MultiRegionRole::Primary)).count()
    }

    /// Returns whether the member `key` in Region `index` has all the material of `other`. Material that is pending
    /// rotation counts, because a ciphertext names its version.
    fn has_all_material_of(&self, (index, key): (usize, &Key), other: &Key) -> bool {
        other.materials.iter().all(|material| {
            let version = self.regions[index].material(key, &material.id);
            version.is_some_and(MaterialVersion::has_bytes)
        })
    }

    /// Returns whether every usable member has all material that another usable member uses or has used.
    pub(crate) fn all_decrypt(&self) -> bool {
        let usable = |(_, key): &(usize, &Key)| matches!(key.state, KeyState::Enabled | KeyState::Updating);
        let members: Vec<_> = self.members().filter(usable).collect();
        members.iter().all(|(_, one)| {
            !one.materials.is_empty() && members.iter().all(|other| self.has_all_material_of(*other, one))
        })
    }

    /// Returns whether the primary knows which members have imported the pending version, and the replicas know whether
    /// all members have. Until the rotation to it starts, that version is *awaited*.
    fn imports_are_known(&self, members: &[(usize, &Key)]) -> bool {
        let awaited = |index: usize| self.regions[index].awaited_import(key_ref());
        let family = |index: usize| {
            self.regions[index].family(key_ref()).expect("the caller has checked that every member has a family record")
        };
        let is_primary = |(_, key): &&(usize, &Key)| key.multi_region == Some(MultiRegionRole::Primary);
        let (primary, _) = members.iter().find(is_primary).expect("the caller has checked that there is one primary");
        let at_primary = awaited(*primary);
        let is_everywhere = |index: usize| awaited(index).map(|it| it.is_everywhere(family(index)));
        members.iter().all(|(index, _)| {
            let imports = self.regions[*index].imports(key_ref());
            let pending = imports.and_then(|imports| imports.pending.as_ref());
            let has_material = pending.is_some_and(MaterialVersion::has_bytes);
            let member = (&region(*index), &family(*index).incarnation);
            // The primary must list this member exactly if the member has the bytes.
            let is_listed = at_primary.as_ref().is_some_and(|at_primary| {
                let mut held_by = at_primary.held_by.iter();
                held_by.any(|holder| holder == member)
            });
            // The member and the primary must await the same import, or both none.
            let import_id = |import: &AwaitedImport| (import.material, import.since);
            let is_same_version = awaited(*index).as_ref().map(import_id) == at_primary.as_ref().map(import_id);
            has_material == is_listed && is_same_version && is_everywhere(*index) == is_everywhere(*primary)
        })
    }

    /// Returns whether the family has converged: it has one primary and no unfinished operation, and all members agree
    /// on the primary, the roster and the material. This is trivially true while messages are pending.
    pub(crate) fn agrees_when_quiescent(&self) -> bool {
        if !self.is_quiescent() {
            return true;
        }
        let members: Vec<(usize, &Key)> = self.members().collect();
        let transient = |key: &Key| matches!(key.state, KeyState::Creating | KeyState::Updating);
        if members.is_empty() {
            return true;
        }
        if members.iter().any(|(_, key)| transient(key)) || self.primary_count() != 1 {
            return false;
        }
        // A key that was never replicated has no family definition.
        if members.len() == 1 && self.regions[members[0].0].family(key_ref()).is_none() {
            return true;
        }
        // Each member's view is its primary Region, its roster, its material, and whether a rotation is pending.
        let mut member_views = members.iter().map(|(index, _)| {
            let family = self.regions[*index].family(key_ref());
            family.map(|family| {
                let roster = family.roster.iter();
                let roster: Vec<_> = roster.map(|(region, entry)| (region.clone(), entry.incarnation)).collect();
                let key = self.key(*index).expect("`members` returns only Regions that have the key");
                let materials: Vec<_> = key.materials.iter().map(|m| m.id).collect();
                let rotation = self.regions[*index].rotation(key_ref());
                let pending = rotation.is_some_and(|rotation| rotation.pending.is_some());
                (family.primary.clone(), roster, materials, pending)
            })
        });
        let first = member_views.next().flatten();
        let Some((_, roster, _, pending)) = &first else {
            return false;
        };
        !pending
            && roster.len() == members.len()
            && member_views.all(|other| other == first)
            && self.imports_are_known(&members)
    }
}
