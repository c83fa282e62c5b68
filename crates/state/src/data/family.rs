//! The data of multi-Region keys: each Region's copy of a family, and the messages that Regions send each other.
//!
//! A [`Family`] has at most one member per Region. The shared properties are always sent as a whole [`FamilyDefinition`],
//! which only the primary's Region writes. The definition's [`Stamp`] increases with every change, and a Region accepts
//! a definition only if its stamp is greater than that of the Region's copy. A definition that is late, duplicated or
//! superseded by a newer primary therefore changes nothing. The `multi_region` module decides the effect of each
//! message.
//!
//! Callers can choose key IDs, so unrelated families can have the same key ID, at the same time or in succession. Every
//! stamp therefore includes a *family ID*, so that a message about one family is never applied to another.
//!
//! A *reconciliation* repairs a family after a Region has lost part of its log or has been removed. Every member first
//! *yields*, which means that it gives up its role and sends its material to the future primary. Material in a message
//! is *sealed*: it is encrypted under the root key (the domain key) of one Region.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyrum_types::planted::{self, Bug};
use keyrum_types::{KeySpec, KeyUsage, MaterialId, Origin, Region, RotationKind, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::data::caller::Caller;
use crate::data::feature_level::Feature;
use crate::data::identity::{IdentityName, IdentityUpdate};
use crate::data::key::{Key, KeyRef, MaterialVersion};
use crate::data::rotation::{AutomaticRotation, CompletedRotation, PendingRotation, Rotation};
use crate::refusal::Refusal;

/// The version number of a family definition. Stamps are ordered by epoch and then by version, and can be compared only
/// within one family.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// Increases when a primary steps down. The upper bits are the family ID, which is 0 for families that were created
    /// below [`Feature::FamilyIds`].
    pub epoch: u64,
    /// Increases with every change to the definition.
    pub version: u64,
}

/// The number of low bits of an epoch that count the family's primaries. This allows 16 million changes of primary
/// Region.
pub(crate) const PRIMARY_NUMBER_BITS: u32 = 24;

impl Stamp {
    /// Returns the ID that distinguishes this family from others with the same key ID, or 0 if the family has no ID.
    pub fn family_id(self) -> u64 {
        self.epoch >> PRIMARY_NUMBER_BITS
    }

    /// Returns the number of the primary that wrote the definition, counted from 1.
    pub fn primary_number(self) -> u64 {
        self.epoch & ((1 << PRIMARY_NUMBER_BITS) - 1)
    }

    /// Returns the stamp of the members that have yielded in a reconciliation. No primary writes version 0.
    pub(crate) fn of_recovery(epoch: u64) -> Self {
        Self { epoch, version: 0 }
    }

    pub(crate) fn next(self) -> Self {
        Self { version: self.version + 1, ..self }
    }

    pub(crate) fn next_epoch(self) -> Self {
        Self { epoch: self.epoch + 1, ..self.next() }
    }
}

/// A member's entry in the *roster*, the primary's list of all members. It stays until the member's key is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterEntry {
    /// The stamp of the definition that added the member. It distinguishes the member from an earlier, deleted one in
    /// the same Region.
    pub incarnation: Stamp,
    /// The material versions that the member's Region has confirmed storing.
    pub confirmed: BTreeSet<MaterialId>,
    /// The settings with which the replica is created. Removed once the replica's Region has confirmed.
    #[serde(rename = "initial")]
    pub initial_settings: Option<Arc<ReplicaSettings>>,
}

/// The initial settings of a replica key. They come from the ReplicateKey request, not from the primary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSettings {
    /// The description, at most 8192 characters.
    pub description: String,
    /// The key policy as the caller sent it, or `None` for the default policy.
    pub policy: Option<Arc<str>>,
    /// The tags, at most 50.
    pub tags: BTreeMap<String, String>,
}

/// One Region's copy of a multi-Region key's *family*: the primary key and its replicas, which are its *members*.
///
/// The members' shared properties form the *definition*, which only the primary's Region writes. Each change increases
/// the definition's *stamp*, whose *epoch* increases with each new primary. The definition's *roster* lists each member
/// with the key material that the member has *confirmed* storing. A member's *incarnation* is the stamp at which it
/// joined, which distinguishes it from an earlier, deleted member in the same Region.
///
/// For example, ReplicateKey in us-east-1 adds eu-west-1 to the roster, with no confirmed material, and sends the
/// definition together with the material. eu-west-1 creates the replica and sends a confirmation. us-east-1 enters that
/// into the roster and sends the definition again, which enables the replica.
///
/// A primary that never had a replica has no `Family`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Family {
    /// The stamp of the last definition that this Region wrote or accepted.
    pub stamp: Stamp,
    /// The primary's Region.
    pub primary: Region,
    /// All members by Region, including this Region's member.
    pub roster: Arc<BTreeMap<Region, RosterEntry>>,
    /// The incarnation of this Region's member; see [`RosterEntry::incarnation`].
    pub incarnation: Stamp,
    /// This member's part in a change of primary Region or a reconciliation.
    pub transition: Transition,
    /// If the last change of primary Region that this Region requested was rejected: the stamp of the request, and the
    /// reason.
    pub rejected_move: Option<(Stamp, Refusal)>,
    /// While the primary is PendingReplicaDeletion: the waiting period, in days, that starts once the last replica is
    /// deleted.
    pub wait_days: Option<u8>,
}

/// A member's progress in a *move*, which is a change of primary Region, or in a reconciliation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Transition {
    /// Neither a move nor a reconciliation is in progress.
    #[default]
    Settled,
    /// This member has requested a move, and is still the primary.
    Requested {
        /// The new primary Region.
        to: Region,
        /// The family's stamp at the time of the request, which identifies the move.
        at: Stamp,
    },
    /// This replica has accepted a move, and waits for the primary to step down.
    Reserved {
        /// The Region of the primary that requested the move.
        from: Region,
    },
    /// This member is no longer the primary, and has not yet received a definition from the new primary.
    SteppedDown,
    /// An operator is reconciling the family. No member is the primary, not even the one that the family names.
    Recovering {
        /// The stamp of the last definition that this member had from a primary.
        since: Stamp,
    },
}

/// The shared properties of a family, in the form in which they are sent between Regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FamilyDefinition {
    /// The key's account and ID, which are the same in every Region.
    pub key: KeyRef,
    /// The key spec.
    pub spec: KeySpec,
    /// The key usage.
    pub usage: KeyUsage,
    /// The origin of the key material.
    pub origin: Origin,
    /// The definition's version number.
    pub stamp: Stamp,
    /// The primary's Region as of this definition.
    pub primary: Region,
    /// All members, by Region.
    pub roster: Arc<BTreeMap<Region, RosterEntry>>,
    /// The IDs of all material versions, oldest first. The last is current.
    pub materials: Vec<MaterialId>,
    /// The rotation settings and history.
    pub rotation: SharedRotation,
}

/// A key's [`Rotation`] without the pending material's bytes, for a [`FamilyDefinition`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedRotation {
    /// The automatic rotation settings, while it is enabled.
    pub automatic: Option<AutomaticRotation>,
    /// The number of completed on-demand rotations.
    pub on_demand_count: u8,
    /// The completed rotations, oldest first.
    pub rotations: Vec<CompletedRotation>,
    /// The rotation in progress: its material ID, start time and kind.
    pub pending: Option<(MaterialId, UnixMillis, RotationKind)>,
}

impl SharedRotation {
    fn of(rotation: &Rotation) -> Self {
        let pending = rotation.pending.as_ref();
        Self {
            automatic: rotation.automatic,
            on_demand_count: rotation.on_demand_count,
            rotations: rotation.rotations.clone(),
            pending: pending.map(|pending| (pending.material.id, pending.started, pending.kind)),
        }
    }

    /// Returns the full rotation, with the pending version taken from `held`. If `held` lacks that version, the result
    /// has no pending rotation.
    pub(crate) fn with_material<'m>(&self, mut held: impl Iterator<Item = &'m MaterialVersion>) -> Rotation {
        let pending = self.pending.and_then(|(id, started, kind)| {
            let material = held.find(|material| material.id == id)?.clone();
            Some(PendingRotation { material, started, kind })
        });
        Rotation {
            automatic: self.automatic,
            on_demand_count: self.on_demand_count,
            rotations: self.rotations.clone(),
            pending,
        }
    }
}

/// A version of imported material that must be imported into every member of a family before the family can be rotated
/// to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedImport {
    /// The version's ID.
    pub material: MaterialId,
    /// The stamp of the definition that first announced the version. It changes if the version is deleted and imported
    /// again.
    pub since: Stamp,
    /// The members whose latest report is that they have the version, with their incarnations.
    pub held_by: BTreeMap<Region, Stamp>,
}

impl AwaitedImport {
    /// Returns whether every member of the family has the version, as far as this Region knows.
    pub fn is_everywhere(&self, family: &Family) -> bool {
        let mut roster = family.roster.iter();
        roster.all(|(region, entry)| self.held_by.get(region) == Some(&entry.incarnation))
    }
}

/// The details of imported material that the members of a family share, besides the version IDs. The bytes and the
/// expiry dates are never shared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedImports {
    /// The version that the family will be rotated to. `None` once that rotation has started.
    pub awaited: Option<AwaitedImport>,
    /// The descriptions of the versions that have one, each at most 256 characters.
    pub descriptions: BTreeMap<MaterialId, String>,
}

/// A message from one Region's log to another's.
///
/// Released variants must never change. If a message needs more fields, add a variant at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names of some fields describe them")]
pub enum Message {
    /// From the primary to a replica: the current family definition.
    Definition {
        /// The family definition.
        definition: Arc<FamilyDefinition>,
        /// The material versions that the receiver has not confirmed, sealed for the Region whose log holds the
        /// message.
        materials: Vec<MaterialVersion>,
    },
    /// From a replica to the primary: the replica has stored these material versions.
    Confirmation {
        key: KeyRef,
        /// The incarnation of the sending member.
        incarnation: Stamp,
        /// All versions that the replica has.
        materials: BTreeSet<MaterialId>,
    },
    /// From a replica to the primary: the replica was deleted. Sent only below feature level 6; see [`Message::Ended`].
    Tombstone {
        key: KeyRef,
        /// The incarnation of the sending member.
        incarnation: Stamp,
    },
    /// From the primary to a replica: a request to become the primary. The receiver applies the enclosed definition
    /// before it decides.
    MoveRequest {
        /// The family definition.
        definition: Arc<FamilyDefinition>,
        /// The material versions that the receiver has not confirmed, as in [`Message::Definition`].
        materials: Vec<MaterialVersion>,
        /// The caller of UpdatePrimaryRegion.
        caller: Caller,
    },
    /// From a replica to the primary: the response to a `MoveRequest`.
    MoveResponse {
        key: KeyRef,
        /// The stamp of the request's definition.
        at: Stamp,
        /// The reason for rejecting the request, or `None` if the replica accepts it.
        refusal: Option<Refusal>,
    },
    /// A `Definition` or a `MoveRequest` with the details of imported material. The material itself never crosses
    /// Regions.
    ImportedDefinition {
        /// The family definition.
        definition: Arc<FamilyDefinition>,
        /// The shared details of the imported material.
        imports: Arc<SharedImports>,
        /// The caller of UpdatePrimaryRegion if this is a `MoveRequest`, or `None` for a `Definition`.
        request: Option<Caller>,
    },
    /// From a replica to the primary: whether the replica has the awaited version of imported material.
    ImportReport {
        key: KeyRef,
        /// The incarnation of the sending member.
        incarnation: Stamp,
        /// The epoch of the last definition that the replica accepted. A later primary ignores the report, and gets a
        /// new one.
        epoch: u64,
        /// The [`AwaitedImport::since`] of the import that the report is about.
        since: Stamp,
        /// Whether the replica has the version's bytes.
        has_material: bool,
    },
    /// From the identities' home Region: the current version of an identity. Its secrets are sealed for the Region
    /// whose log holds the message.
    Identity(Arc<IdentityUpdate>),
    /// From a replica to the primary: the replica was deleted. Replaces `Tombstone` from
    /// [`Feature::DatedTombstones`] on.
    Ended {
        key: KeyRef,
        /// The incarnation of the sending member.
        incarnation: Stamp,
        /// The time of the deletion by the sending Region's clock. If the member's tombstone has none, a later time.
        at: UnixMillis,
    },
    /// From the primary to the Region of a new replica: a `Definition` or an `ImportedDefinition` with the replica's
    /// creation date. Sent instead of those messages from [`Feature::ReplicaCreationDate`] on.
    FirstDefinition {
        /// The family definition.
        definition: Arc<FamilyDefinition>,
        /// The material versions that the receiver has not confirmed, as in [`Message::Definition`].
        materials: Vec<MaterialVersion>,
        /// The shared details of the imported material.
        imports: Arc<SharedImports>,
        /// The creation date that ReplicateKey returned, by the sending Region's clock.
        created: UnixMillis,
    },
    /// To the future primary of a family that is being reconciled: everything that a member has.
    Contribution {
        /// The family as the member knows it.
        definition: Arc<FamilyDefinition>,
        /// Every version that the member holds, unless the material is imported.
        materials: Vec<MaterialVersion>,
    },
}

/// The topic of a message: its kind, and the key or identity that it is about. A new message replaces a queued message
/// with the same subject.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Definition(KeyRef),
    Confirmation(KeyRef),
    Tombstone(KeyRef),
    ImportReport(KeyRef),
    Identity(IdentityName),
}

impl Message {
    /// Returns the feature level from which every node of the receiving Region can decode the message.
    pub fn level(&self) -> u32 {
        match self {
            Self::Identity(update) => match &update.identity {
                Some(identity) => identity.level(),
                None => update.name.level(),
            },
            Self::Ended { .. } => Feature::DatedTombstones.level(),
            Self::FirstDefinition { .. } => Feature::ReplicaCreationDate.level(),
            Self::Contribution { .. } => Feature::Reconciliation.level(),
            Self::Definition { .. }
            | Self::Confirmation { .. }
            | Self::Tombstone { .. }
            | Self::MoveRequest { .. }
            | Self::MoveResponse { .. }
            | Self::ImportedDefinition { .. }
            | Self::ImportReport { .. } => 1,
        }
    }

    /// Converts a `Definition`, or an `ImportedDefinition` without a request, to a `FirstDefinition` that carries the
    /// new replica's creation date. Returns other messages unchanged.
    pub(crate) fn with_creation_date(self, created: UnixMillis) -> Self {
        let no_imports = Arc::<SharedImports>::default;
        let (definition, materials, imports) = match self {
            Self::Definition { definition, materials } => (definition, materials, no_imports()),
            Self::ImportedDefinition { definition, imports, request: None } => (definition, Vec::new(), imports),
            other => return other,
        };
        Self::FirstDefinition { definition, materials, imports, created }
    }

    /// Returns the key that the message is about, or `None` if it is about an identity.
    pub fn key(&self) -> Option<KeyRef> {
        Some(match self {
            Self::Definition { definition, .. }
            | Self::MoveRequest { definition, .. }
            | Self::ImportedDefinition { definition, .. }
            | Self::Contribution { definition, .. }
            | Self::FirstDefinition { definition, .. } => definition.key,
            Self::Confirmation { key, .. }
            | Self::Tombstone { key, .. }
            | Self::MoveResponse { key, .. }
            | Self::ImportReport { key, .. }
            | Self::Ended { key, .. } => *key,
            Self::Identity(_) => return None,
        })
    }

    /// Returns the message's subject, or `None` for a message that a later one must never replace.
    pub(crate) fn subject(&self) -> Option<Subject> {
        match self {
            Self::Definition { definition, .. }
            | Self::FirstDefinition { definition, .. }
            | Self::ImportedDefinition { definition, request: None, .. } => Some(Subject::Definition(definition.key)),
            Self::Confirmation { key, .. } => Some(Subject::Confirmation(*key)),
            Self::Tombstone { key, .. } | Self::Ended { key, .. } => Some(Subject::Tombstone(*key)),
            Self::ImportReport { key, .. } => Some(Subject::ImportReport(*key)),
            Self::Identity(update) => Some(Subject::Identity(update.name.lowercased())),
            Self::MoveRequest { .. }
            | Self::MoveResponse { .. }
            | Self::ImportedDefinition { .. }
            | Self::Contribution { .. } => None,
        }
    }
}

impl Family {
    /// Returns a member's roster entry for modification.
    pub(crate) fn entry_mut(&mut self, region: &Region) -> Option<&mut RosterEntry> {
        Arc::make_mut(&mut self.roster).get_mut(region)
    }

    /// Returns whether the member in `region` is the primary. A family has no primary while it is being reconciled.
    pub(crate) fn is_primary_in(&self, region: &Region) -> bool {
        self.primary == *region && !self.is_recovering()
    }

    /// Returns whether the member has yielded in a reconciliation that is not finished.
    pub fn is_recovering(&self) -> bool {
        matches!(self.transition, Transition::Recovering { .. })
    }

    /// Returns the stamp of the last definition that a primary wrote, as far as this member knows.
    pub(crate) fn last_written(&self) -> Stamp {
        match self.transition {
            Transition::Recovering { since } => since,
            _ => self.stamp,
        }
    }

    /// Returns the family definition, and the material that the member in `region` has not confirmed. Imported material
    /// is never included, because callers import it into each member.
    pub(crate) fn definition_for(
        &self,
        key: &Key,
        rotation: &Rotation,
        region: &Region,
    ) -> (Arc<FamilyDefinition>, Vec<MaterialVersion>) {
        let definition = self.definition(key, rotation);
        (definition, self.materials_for(key, rotation, region))
    }

    /// Returns the material versions that the member in `region` has not confirmed, or none for imported material.
    fn materials_for(&self, key: &Key, rotation: &Rotation, region: &Region) -> Vec<MaterialVersion> {
        let confirmed = self.roster.get(region).map(|entry| &entry.confirmed);
        let missing = |material: &&MaterialVersion| confirmed.is_none_or(|confirmed| !confirmed.contains(&material.id));
        match key.origin {
            Origin::External => Vec::new(),
            Origin::AwsKms | Origin::AwsCloudhsm | Origin::ExternalKeyStore => {
                held_materials(key, rotation).filter(missing).cloned().collect()
            }
        }
    }

    /// Builds the family definition from this Region's copy of the family.
    pub(crate) fn definition(&self, key: &Key, rotation: &Rotation) -> Arc<FamilyDefinition> {
        Arc::new(FamilyDefinition {
            key: key.reference(),
            spec: key.spec,
            usage: key.usage,
            origin: key.origin,
            stamp: self.stamp,
            primary: self.primary.clone(),
            roster: self.roster.clone(),
            materials: key.materials.iter().map(|material| material.id).collect(),
            rotation: SharedRotation::of(rotation),
        })
    }

    /// Returns a `Definition` message for every member except the one in `own_region`.
    pub(crate) fn definition_messages(
        &self,
        key: &Key,
        rotation: &Rotation,
        own_region: &Region,
    ) -> Vec<(Region, Message)> {
        let definition = self.definition(key, rotation);
        let mut others: Vec<_> = self.roster.keys().filter(|region| *region != own_region).collect();
        // This deliberate defect, which only tests enable, makes the order of the messages nondeterministic.
        if planted::is(Bug::HashMapInState) {
            others = std::collections::HashSet::<_>::from_iter(others).into_iter().collect();
        }
        let message = |region| Message::Definition {
            definition: Arc::clone(&definition),
            materials: self.materials_for(key, rotation, region),
        };
        others.into_iter().map(|region| (region.clone(), message(region))).collect()
    }

    /// Returns the `Definition` message for the member in `region`.
    pub(crate) fn definition_message(&self, key: &Key, rotation: &Rotation, region: &Region) -> Message {
        let (definition, materials) = self.definition_for(key, rotation, region);
        Message::Definition { definition, materials }
    }
}

/// Returns all material versions of a key, followed by the version of a pending rotation.
pub(crate) fn held_materials<'k>(key: &'k Key, rotation: &'k Rotation) -> impl Iterator<Item = &'k MaterialVersion> {
    let pending = rotation.pending.iter().map(|pending| &pending.material);
    key.materials.iter().chain(pending)
}

/// Returns the IDs of all material versions of a key, including the version of a pending rotation.
pub(crate) fn held_material_ids(key: &Key, rotation: &Rotation) -> BTreeSet<MaterialId> {
    held_materials(key, rotation).map(|material| material.id).collect()
}
