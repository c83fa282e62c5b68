//! The views that an operator's recovery command reads from each Region. A view contains no secrets.
//!
//! [`Family`](crate::Family) defines the terms for a multi-Region key. *Identities* are accounts, users, roles and
//! session keys. Only their *home* Region changes them, and it numbers each change with a *revision*.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{KeyState, MaterialId, Region};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use crate::codec::encoding::with_encoded;
use crate::legacy::identity_merge;
use crate::multi_region::shared_imports::shared_import_details;
use crate::operations::key_state;
use crate::operations::rotation_steps::rotation_of;
use crate::{
    AutomaticRotation, Channel, Family, IdentityName, IdentityUpdate, Key, KeyRef, Message, Rotation, Stamp, State,
    multi_region,
};

/// The maximum number of keys in one response to a [`KeyQuery`].
pub const KEY_VIEWS_MAX: usize = 2048;

/// A summary of one Region's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionView {
    /// The Region's feature level.
    pub level: u32,
    /// The number of the Region's keys that exist in no other Region.
    pub own_keys: u64,
    /// The Regions that this Region regards as removed, and no longer exchanges messages with.
    pub removed: BTreeSet<Region>,
    /// The message counters for each other Region.
    pub channels: BTreeMap<Region, Channel>,
    /// The Region's identities, if it has any.
    pub identities: Option<IdentitiesView>,
}

/// The identities in one Region. Released versions of the `keyrum` binary read all of its fields, so none can be
/// removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentitiesView {
    /// The Region that this Region regards as the identities' home.
    pub home: Region,
    /// The newest revision that this Region knows.
    pub revision: u64,
    /// The identities' names, in lowercase.
    pub names: BTreeSet<IdentityName>,
    /// Whether an update is queued for another Region.
    pub is_sending: bool,
}

/// A Region's version of every identity, for a comparison with other Regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityVersions {
    /// The Region that this Region regards as the identities' home, and the newest revision that it knows.
    pub home: Option<(Region, u64)>,
    /// The Region's identities and tombstones, by lowercase name.
    pub versions: BTreeMap<IdentityName, IdentityVersion>,
    /// The Regions for which an identity update is queued.
    pub sending_to: BTreeSet<Region>,
    /// The Regions that have not been compared with this one since it lost part of its log.
    pub unreconciled: BTreeSet<Region>,
    /// Whether the Region is still receiving the identities for the first time. The responding node sets this.
    pub is_joining: bool,
}

/// One version of an identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityVersion {
    /// The revision of its last change.
    pub revision: u64,
    /// A hash of everything but its secrets, or `None` if it was deleted.
    pub contents: Option<u64>,
}

/// Selects the keys to return views of.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum KeyQuery {
    /// The next keys that have a family in the Region.
    After(Option<KeyRef>),
    /// These keys, whether the Region has them or not.
    These(Vec<KeyRef>),
}

/// One Region's view of a key ID.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyView {
    /// The key, if the Region has it.
    pub member: Option<MemberView>,
    /// The members that were deleted in the Region, each identified by its incarnation, the stamp at which it joined
    /// its family.
    pub tombstones: Vec<Stamp>,
    /// The Regions for which a message about the key is queued.
    pub sending_to: BTreeSet<Region>,
}

/// The view of one member of a family.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    /// The family as the member knows it.
    pub family: Family,
    /// The member's key state.
    pub state: KeyState,
    /// The member's material versions, with the current one last.
    pub materials: Vec<MaterialId>,
    /// The version of a rotation in progress.
    pub pending: Option<MaterialId>,
    /// The member's automatic rotation settings.
    pub automatic: Option<AutomaticRotation>,
    /// A hash of the dates, rotations and descriptions of imported material that all members share. A primary that has
    /// lost part of its log uses its stamps a second time, so equal stamps do not prove that these are equal.
    ///
    /// The view's binary form is fixed, so the hash travels beside it. It is `None` if the node does not report it,
    /// as during a rolling upgrade.
    #[serde(skip)]
    pub shared_hash: Option<u64>,
}

impl State {
    /// Returns the view of this Region.
    pub fn region_view(&self) -> RegionView {
        let replicated_keys = self.families_after(None).filter(|(_, family)| family.roster.len() > 1);
        let identities = self.identity_replication().map(|replication| IdentitiesView {
            home: replication.home.clone(),
            revision: replication.revision,
            names: self.identities().map(|row| row.identity.name().lowercased()).collect(),
            is_sending: self.all_queued_messages().any(|(_, _, message)| matches!(**message, Message::Identity(_))),
        });
        // Sequence numbers are skipped when two Regions resume after a log loss, so the stored `delivered` counter can
        // overstate the backlog. Derive it from the first message that is still queued.
        let with_backlog = |(to, channel): (Region, Channel)| {
            let delivered = self.outbox(&to).next().map_or(channel.sent, |(first, _)| first - 1);
            (to, Channel { delivered, ..channel })
        };
        RegionView {
            level: self.feature_level(),
            own_keys: self.total_keys() - replicated_keys.count() as u64,
            removed: self.removed_regions().cloned().collect(),
            channels: self.channels().into_iter().map(with_backlog).collect(),
            identities,
        }
    }

    /// Returns the version of every identity and tombstone.
    pub fn identity_versions(&self) -> IdentityVersions {
        let version = |update: IdentityUpdate| {
            let contents = update.identity.as_ref().map(identity_merge::contents_hash);
            let revision = update.revision;
            (update.name.lowercased(), IdentityVersion { revision, contents })
        };
        let sending = self.all_queued_messages().filter(|(_, _, message)| matches!(***message, Message::Identity(_)));
        let unreconciled = self.log_loss().into_iter().flat_map(|loss| loss.sent.keys());
        IdentityVersions {
            home: self.identity_replication().map(|replication| (replication.home.clone(), replication.revision)),
            versions: self.all_identity_updates().map(version).collect(),
            sending_to: sending.map(|(to, ..)| to.clone()).collect(),
            unreconciled: unreconciled.cloned().collect(),
            is_joining: false,
        }
    }

    /// Returns the message counters for each other Region.
    pub fn channels(&self) -> BTreeMap<Region, Channel> {
        let others = self.peer_regions();
        others.map(|peer| (peer.clone(), self.channel(peer))).collect()
    }

    /// Returns the views of at most [`KEY_VIEWS_MAX`] keys.
    pub fn key_views(&self, query: &KeyQuery) -> BTreeMap<KeyRef, KeyView> {
        let keys: Vec<KeyRef> = match query {
            KeyQuery::After(after) => self.families_after(*after).map(|(key, _)| key).take(KEY_VIEWS_MAX).collect(),
            KeyQuery::These(keys) => keys.iter().copied().take(KEY_VIEWS_MAX).collect(),
        };
        let view = |key: KeyRef| KeyView {
            member: self.member_view(key),
            tombstones: self.member_tombstones(key).collect(),
            sending_to: BTreeSet::new(),
        };
        let mut views: BTreeMap<_, _> = keys.into_iter().map(|key| (key, view(key))).collect();
        for (to, _, message) in self.all_queued_messages() {
            if let Some(view) = message.key().and_then(|key| views.get_mut(&key)) {
                view.sending_to.insert(to.clone());
            }
        }
        views
    }

    /// Returns the stamp of the family of this Region's key, or `None` if the Region has no key with that ID.
    pub fn family_stamp(&self, key: KeyRef) -> Option<Stamp> {
        Some(multi_region::family_of(self, self.key(key)?).stamp)
    }

    /// Returns whether this Region has a key that lacks some of its material, and so cannot become Enabled.
    pub fn lacks_material(&self, key: KeyRef) -> bool {
        self.key(key).is_some_and(|key| !key_state::has_all_versions(self, key))
    }

    fn member_view(&self, key_ref: KeyRef) -> Option<MemberView> {
        let (key, rotation) = (self.key(key_ref)?, rotation_of(self, key_ref));
        let shared_hash = Some(self.shared_hash(key, &rotation));
        Some(MemberView {
            family: multi_region::family_of(self, key),
            state: key.state,
            materials: key.materials.iter().map(|material| material.id).collect(),
            pending: rotation.pending.map(|pending| pending.material.id),
            automatic: rotation.automatic,
            shared_hash,
        })
    }

    /// Returns a member's [`MemberView::shared_hash`].
    fn shared_hash(&self, key: &Key, rotation: &Rotation) -> u64 {
        let pending = rotation.pending.as_ref().map(|pending| (pending.material.id, pending.started, pending.kind));
        let imports = shared_import_details(self, key.reference());
        let awaited = imports.awaited.map(|awaited| awaited.material);

        let versions = key.materials.iter().map(|material| material.id).chain(awaited);
        let descriptions: Vec<_> = versions.map(|id| imports.descriptions.get(&id)).collect();

        let shared = (rotation.automatic, &rotation.rotations, pending, awaited, descriptions);
        with_encoded(&shared, XxHash3_128::oneshot) as u64
    }
}
