//! Defines [`State`], the replicated data of one Region, and the functions that modify it.
//!
//! The state is a set of entries called *rows* ([`Row`]). A snapshot is the list of all rows, and the state digest is
//! the sum of their hashes. All changes go through [`State::put`] and [`State::remove`], so no change can miss an index
//! or the digest. Counts and indexes are derived from the rows, and are never stored.
//!
//! The maps are persistent (copy-on-write). Copying the state for a read or a Raft snapshot takes O(1) time, and later
//! commands do not affect the copy. A node makes a copy for reads only when the first read after a write arrives. While
//! no copy exists, commands update the maps in place.

mod grantee_index;
mod grants;
pub(crate) mod identities;
mod integrity;
mod key_stores;
pub(crate) mod managed_policies;
mod map_types;
mod queries;
mod staging;

use std::fmt;
use std::sync::{Arc, LazyLock};

use keyrum_types::{AccountId, AliasName, KeyId, KeyState, NodeId, Region, Switches, UnixMillis};
use rpds::RedBlackTreeMapSync as Map;

use self::grants::Grants;
use self::identities::Identities;
use self::key_stores::KeyStores;
use self::map_types::{Hashed, KeysByDate, move_date};
use self::staging::Staging;
use crate::data::channel::Channel;
use crate::data::domain_key::DomainKeyVersion;
use crate::data::family::{AwaitedImport, Family, Message, Subject};
use crate::data::recovery::LogLoss;
use crate::data::rotation::Rotation;
use crate::data::row::{DedupWindow, MemberTombstone, Registers, Row, RowName};
use crate::data::stack::Stacks;
use crate::data::{import, rotation};
use crate::digest::RowHash;
use crate::{Alias, Digest, Imports, Key, KeyRef, LastUse};

/// The replicated state of one Region: its keys, aliases, grants, identities, queued messages, clock and request
/// deduplication table.
///
/// Cloning takes O(1) time, and gives a consistent view that later commands do not affect.
#[derive(Clone)]
pub struct State {
    registers: Registers,
    keys: Map<KeyRef, Hashed<Arc<Key>>>,
    key_counts: Map<AccountId, u32>,
    /// The number of keys in each key state, in the order of `KeyState::ALL`.
    key_state_counts: [u64; KeyState::ALL.len()],
    deletions_due: KeysByDate,
    aliases: Map<(AccountId, AliasName), Alias>,
    aliases_by_key: Map<(KeyRef, AliasName), ()>,
    /// The alias under `alias/aws/` of each AWS managed key.
    managed_aliases: Map<KeyRef, AliasName>,
    dedup_windows: Map<NodeId, DedupWindow>,
    outcomes: Map<(NodeId, u64), Hashed<Arc<[u8]>>>,
    rotations: Map<KeyRef, Hashed<Arc<Rotation>>>,
    /// The keys by the date of their next automatic rotation, which depends on both the key's row and its rotation row.
    rotations_due: KeysByDate,
    /// The keys with a pending on-demand rotation, by its start.
    rotations_requested: KeysByDate,
    families: Map<KeyRef, Hashed<Arc<Family>>>,
    /// The newest multi-Region key that was deleted in this Region, by key and by the ID of its family (a primary with
    /// its replicas).
    member_tombstones: Map<(KeyRef, u64), MemberTombstone>,
    channels: Map<Region, Channel>,
    outbox: Map<(Region, u64), Hashed<Arc<Message>>>,
    /// The sequence number of the queued message on each subject (its kind, and its key or identity), by receiving
    /// Region.
    queued_by_subject: Map<(Region, Subject), u64>,
    last_uses: Map<KeyRef, LastUse>,
    imports: Map<KeyRef, Arc<Imports>>,
    awaited_imports: Map<KeyRef, Arc<AwaitedImport>>,
    /// The keys by the earliest expiry date of their imported material, which depends on both the key's row and its
    /// imports row.
    expiring: KeysByDate,
    grants: Grants,
    identities: Identities,
    staging: Staging,
    domain_key_versions: Map<u32, DomainKeyVersion>,
    key_stores: KeyStores,
    /// The removed Regions, each with the cluster's first (default) Region after its removal.
    removed_regions: Map<Region, Region>,
    log_loss: Option<Arc<LogLoss>>,
    is_new_region: bool,
    may_lack_tombstones: bool,
    upgraded_from: Option<u32>,
    stacks: Stacks,
    digest: Digest,
    /// Not part of the replicated state. They are set only during [`crate::apply_with_switches`].
    pub(crate) switches: Switches,
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State")
            .field("registers", &self.registers)
            .field("keys", &self.keys.size())
            .field("aliases", &self.aliases.size())
            .field("digest", &self.digest)
            .finish_non_exhaustive()
    }
}

/// The alias name that sorts first, for the start of range queries. `-` is the lowest character that a name can have.
static LEAST_ALIAS: LazyLock<AliasName> =
    LazyLock::new(|| AliasName::new("alias/-").expect("the literal is a valid alias name"));

/// Returns the key ID that sorts first, for the start of range queries.
fn least_key_id() -> KeyId {
    KeyId::from_bytes([0; 17]).expect("a first byte of zero marks a valid single-Region key ID")
}

impl State {
    /// Returns a copy in which the identities have the ARNs of another Region's partition. It is only for reading them.
    #[must_use]
    pub fn seen_from(&self, region: Region) -> Self {
        let mut copy = self.clone();
        copy.registers.region = region;
        copy
    }

    /// Returns the resources that templates have created. A Region that joined after they were loaded has none.
    pub fn stacks(&self) -> &Stacks {
        &self.stacks
    }

    /// Creates the state of a Region before its first command.
    pub fn new(region: Region) -> Self {
        let registers = Registers { region, clock_base: UnixMillis(0), clock_offset_ms: 0, feature_level: 1 };
        let mut digest = Digest::default();
        digest.add(RowHash::of(&Row::Registers(registers.clone())));

        Self {
            registers,
            keys: Map::new_sync(),
            key_counts: Map::new_sync(),
            key_state_counts: [0; KeyState::ALL.len()],
            deletions_due: Map::new_sync(),
            aliases: Map::new_sync(),
            aliases_by_key: Map::new_sync(),
            managed_aliases: Map::new_sync(),
            dedup_windows: Map::new_sync(),
            outcomes: Map::new_sync(),
            rotations: Map::new_sync(),
            rotations_due: Map::new_sync(),
            rotations_requested: Map::new_sync(),
            families: Map::new_sync(),
            member_tombstones: Map::new_sync(),
            channels: Map::new_sync(),
            outbox: Map::new_sync(),
            queued_by_subject: Map::new_sync(),
            last_uses: Map::new_sync(),
            imports: Map::new_sync(),
            awaited_imports: Map::new_sync(),
            expiring: Map::new_sync(),
            grants: Grants::new(),
            identities: Identities::new(),
            staging: Staging::default(),
            domain_key_versions: Map::new_sync(),
            key_stores: KeyStores::new(),
            removed_regions: Map::new_sync(),
            log_loss: None,
            is_new_region: false,
            may_lack_tombstones: false,
            upgraded_from: None,
            stacks: Stacks::default(),
            digest,
            switches: Switches::NONE,
        }
    }

    /// Inserts a row, or replaces the row that has the same name. Updates the indexes and the digest.
    pub(crate) fn put(&mut self, row: Row) {
        let hash = RowHash::of(&row);

        // Each arm stores the row, and returns the hash of the row that it replaced, if any.
        let previous_hash = match &row {
            Row::Registers(registers) => {
                let previous = std::mem::replace(&mut self.registers, registers.clone());
                Some(RowHash::of(&Row::Registers(previous)))
            }
            Row::Key(key) => {
                let name = key.reference();
                let previous = self.keys.get(&name).cloned();
                self.index_key(name, previous.as_ref().map(Hashed::inner), Some(key));
                if previous.is_none() {
                    let count = self.key_counts.get(&key.account).copied().unwrap_or(0);
                    self.key_counts.insert_mut(key.account, count + 1);
                }
                let value = Arc::clone(key);
                self.keys.insert_mut(name, Hashed { value, hash });
                previous.map(|previous| previous.hash)
            }
            Row::Alias { account, name, alias } => {
                let previous = self.unindex_alias(*account, name);
                self.aliases_by_key.insert_mut((alias.target, name.clone()), ());
                if name.is_aws_reserved() {
                    self.managed_aliases.insert_mut(alias.target, name.clone());
                }
                self.aliases.insert_mut((*account, name.clone()), *alias);
                previous.as_ref().map(RowHash::of)
            }
            Row::DedupWindow { node, window } => {
                let previous = self.dedup_windows.get(node).copied();
                self.dedup_windows.insert_mut(*node, *window);
                previous.map(|window| RowHash::of(&Row::DedupWindow { node: *node, window }))
            }
            Row::RequestOutcome { node, sequence, outcome } => {
                let name = (*node, *sequence);
                let previous = self.outcomes.get(&name).map(|previous| previous.hash);
                let value = Arc::clone(outcome);
                self.outcomes.insert_mut(name, Hashed { value, hash });
                previous
            }
            Row::Rotation { key, rotation } => {
                let previous = self.rotations.get(key).cloned();
                let before = previous.as_ref().map(Hashed::inner);
                self.index_rotation(*key, before, Some(rotation));
                let value = Arc::clone(rotation);
                self.rotations.insert_mut(*key, Hashed { value, hash });
                previous.map(|previous| previous.hash)
            }
            Row::Family { key, family } => {
                let previous = self.families.get(key).map(|previous| previous.hash);
                let value = Arc::clone(family);
                self.families.insert_mut(*key, Hashed { value, hash });
                previous
            }
            &Row::MemberTombstone { key, incarnation } => {
                self.put_member_tombstone(key, MemberTombstone { incarnation, deleted_at: None })
            }
            &Row::MemberTombstoneWithTime { key, incarnation, deleted_at } => {
                self.put_member_tombstone(key, MemberTombstone { incarnation, deleted_at: Some(deleted_at) })
            }
            Row::Channel { with, channel } => {
                let previous = self.channels.get(with).copied();
                self.channels.insert_mut(with.clone(), *channel);
                previous.map(|channel| RowHash::of(&Row::Channel { with: with.clone(), channel }))
            }
            Row::QueuedMessage { to, number, message } => {
                let previous = self.remove_message(to, *number);
                if let Some(subject) = message.subject() {
                    self.queued_by_subject.insert_mut((to.clone(), subject), *number);
                }
                let value = Arc::clone(message);
                self.outbox.insert_mut((to.clone(), *number), Hashed { value, hash });
                previous
            }
            Row::LastUse { key, last } => {
                let previous = self.last_use(*key);
                self.last_uses.insert_mut(*key, *last);
                previous.map(|last| RowHash::of(&Row::LastUse { key: *key, last }))
            }
            Row::Imports { key, imports } => {
                let previous = self.imports.get(key).map(Arc::clone);
                self.index_imports(*key, previous.as_deref(), Some(imports));
                self.imports.insert_mut(*key, Arc::clone(imports));
                previous.map(|imports| RowHash::of(&Row::Imports { key: *key, imports }))
            }
            Row::AwaitedImport { key, awaited } => {
                let previous = self.awaited_imports.get(key).map(Arc::clone);
                self.awaited_imports.insert_mut(*key, Arc::clone(awaited));
                previous.map(|awaited| RowHash::of(&Row::AwaitedImport { key: *key, awaited }))
            }
            Row::Grant(grant) => {
                let previous = self.grants.put(grant);
                previous.map(|previous| RowHash::of(&Row::Grant(previous)))
            }
            Row::Identity(row) => {
                let previous = self.identities.put(row);
                previous.map(|previous| RowHash::of(&Row::Identity(previous)))
            }
            Row::IdentityReplication(replication) => {
                let previous = self.identities.set_replication(replication);
                previous.map(|previous| RowHash::of(&Row::IdentityReplication(previous)))
            }
            Row::DeletedIdentity { name, revision } => {
                let previous = self.identities.put_deleted(name, *revision);
                previous.map(|revision| RowHash::of(&Row::DeletedIdentity { name: name.clone(), revision }))
            }
            Row::CatchUp { from, catch_up } => {
                let previous = self.staging.set_catch_up(from, Some(*catch_up));
                previous.as_ref().map(RowHash::of)
            }
            Row::StagedIdentity { from, update } => {
                let previous = self.staging.set_version(from, &update.name, Some(update));
                previous.as_ref().map(RowHash::of)
            }
            Row::DomainKey { version, info } => {
                let previous = self.domain_key_versions.get(version).cloned();
                self.domain_key_versions.insert_mut(*version, info.clone());
                previous.map(|info| RowHash::of(&Row::DomainKey { version: *version, info }))
            }
            Row::KeyStore(store) => {
                let previous = self.key_stores.put_store(store);
                previous.map(|previous| RowHash::of(&Row::KeyStore(previous)))
            }
            Row::BackingKeyLink { key, stored } => {
                let previous = self.key_stores.put_key(*key, stored);
                previous.map(|stored| RowHash::of(&Row::BackingKeyLink { key: *key, stored }))
            }
            Row::StackResource(resource) => {
                let previous = self.stacks.insert((**resource).clone());
                previous.map(|previous| RowHash::of(&Row::StackResource(previous.into())))
            }
            Row::UpgradedFrom(level) => {
                let previous = self.upgraded_from.replace(*level);
                previous.map(|previous| RowHash::of(&Row::UpgradedFrom(previous)))
            }
            Row::LogLoss(loss) => {
                let previous = self.log_loss.replace(Arc::clone(loss));
                previous.map(|previous| RowHash::of(&Row::LogLoss(previous)))
            }
            Row::IncompleteTombstones => {
                std::mem::replace(&mut self.may_lack_tombstones, true).then(|| RowHash::of(&Row::IncompleteTombstones))
            }
            Row::NewRegion => std::mem::replace(&mut self.is_new_region, true).then(|| RowHash::of(&Row::NewRegion)),
            Row::RemovedRegion { region, first } => {
                let previous = self.removed_regions.get(region).cloned();
                self.removed_regions.insert_mut(region.clone(), first.clone());
                let region = region.clone();
                previous.map(|first| RowHash::of(&Row::RemovedRegion { region, first }))
            }
        };

        if let Some(previous_hash) = previous_hash {
            self.digest.subtract(previous_hash);
        }
        self.digest.add(hash);
    }

    /// Removes a row if it exists. Updates the indexes and the digest.
    pub(crate) fn remove(&mut self, name: RowName<'_>) {
        // Each arm returns the hash of the row that it removed, if any.
        let previous_hash = match name {
            RowName::Key(key) => {
                let previous = self.keys.get(&key).cloned();
                self.index_key(key, previous.as_ref().map(Hashed::inner), None);
                if previous.is_some() {
                    match self.key_counts.get(&key.account).copied().unwrap_or(0) {
                        0 | 1 => _ = self.key_counts.remove_mut(&key.account),
                        count => self.key_counts.insert_mut(key.account, count - 1),
                    }
                }
                self.keys.remove_mut(&key);
                previous.map(|previous| previous.hash)
            }
            RowName::Alias(account, name) => {
                let previous = self.unindex_alias(account, name);
                self.aliases.remove_mut(&(account, name.clone()));
                previous.as_ref().map(RowHash::of)
            }
            RowName::RemovedRegion(region) => {
                let previous = self.removed_regions.get(region).cloned();
                self.removed_regions.remove_mut(region);
                let region = region.clone();
                previous.map(|first| RowHash::of(&Row::RemovedRegion { region, first }))
            }
            RowName::StackResource(arn) => {
                let previous = self.stacks.remove(arn);
                previous.map(|previous| RowHash::of(&Row::StackResource(previous.into())))
            }
            RowName::UpgradedFrom => {
                let previous = self.upgraded_from.take();
                previous.map(|previous| RowHash::of(&Row::UpgradedFrom(previous)))
            }
            RowName::LogLoss => {
                let previous = self.log_loss.take();
                previous.map(|previous| RowHash::of(&Row::LogLoss(previous)))
            }
            RowName::IncompleteTombstones => {
                std::mem::take(&mut self.may_lack_tombstones).then(|| RowHash::of(&Row::IncompleteTombstones))
            }
            RowName::NewRegion => std::mem::take(&mut self.is_new_region).then(|| RowHash::of(&Row::NewRegion)),
            RowName::DedupWindow(node) => {
                let previous = self.dedup_windows.get(&node).copied();
                self.dedup_windows.remove_mut(&node);
                previous.map(|window| RowHash::of(&Row::DedupWindow { node, window }))
            }
            RowName::RequestOutcome(node, sequence) => {
                let previous = self.outcomes.get(&(node, sequence)).map(|previous| previous.hash);
                self.outcomes.remove_mut(&(node, sequence));
                previous
            }
            RowName::Rotation(key) => {
                let previous = self.rotations.get(&key).cloned();
                self.index_rotation(key, previous.as_ref().map(Hashed::inner), None);
                self.rotations.remove_mut(&key);
                previous.map(|previous| previous.hash)
            }
            RowName::Family(key) => {
                let previous = self.families.get(&key).map(|previous| previous.hash);
                self.families.remove_mut(&key);
                previous
            }
            RowName::QueuedMessage(to, number) => self.remove_message(to, number),
            RowName::LastUse(key) => {
                let previous = self.last_use(key);
                self.last_uses.remove_mut(&key);
                previous.map(|last| RowHash::of(&Row::LastUse { key, last }))
            }
            RowName::Imports(key) => {
                let previous = self.imports.get(&key).map(Arc::clone);
                self.index_imports(key, previous.as_deref(), None);
                self.imports.remove_mut(&key);
                previous.map(|imports| RowHash::of(&Row::Imports { key, imports }))
            }
            RowName::AwaitedImport(key) => {
                let previous = self.awaited_imports.get(&key).map(Arc::clone);
                self.awaited_imports.remove_mut(&key);
                previous.map(|awaited| RowHash::of(&Row::AwaitedImport { key, awaited }))
            }
            RowName::Grant(key, id) => {
                let previous = self.grants.remove(key, id);
                previous.map(|previous| RowHash::of(&Row::Grant(previous)))
            }
            RowName::Identity(name) => {
                let previous = self.identities.remove(name);
                previous.map(|previous| RowHash::of(&Row::Identity(previous)))
            }
            RowName::DeletedIdentity(name) => {
                let previous = self.identities.remove_deleted(name);
                previous.map(|revision| RowHash::of(&Row::DeletedIdentity { name: name.clone(), revision }))
            }
            RowName::CatchUp(from) => {
                let previous = self.staging.set_catch_up(from, None);
                previous.as_ref().map(RowHash::of)
            }
            RowName::StagedIdentity(from, name) => {
                let previous = self.staging.set_version(from, name, None);
                previous.as_ref().map(RowHash::of)
            }
            RowName::DomainKey(version) => {
                let previous = self.domain_key_versions.get(&version).cloned();
                self.domain_key_versions.remove_mut(&version);
                previous.map(|info| RowHash::of(&Row::DomainKey { version, info }))
            }
            RowName::KeyStore(store) => {
                let previous = self.key_stores.remove_store(store);
                previous.map(|previous| RowHash::of(&Row::KeyStore(previous)))
            }
            RowName::BackingKeyLink(key) => {
                let previous = self.key_stores.remove_key(key);
                previous.map(|stored| RowHash::of(&Row::BackingKeyLink { key, stored }))
            }
        };

        if let Some(previous_hash) = previous_hash {
            self.digest.subtract(previous_hash);
        }
    }

    /// Removes a message from the outbox and from the subject index, and returns the hash of its row.
    fn remove_message(&mut self, to: &Region, number: u64) -> Option<RowHash> {
        let name = (to.clone(), number);
        let message = self.outbox.get(&name)?.clone();
        self.outbox.remove_mut(&name);
        if let Some(subject) = message.value.subject()
            && self.queued_number(to, subject.clone()) == Some(number)
        {
            self.queued_by_subject.remove_mut(&(to.clone(), subject));
        }
        Some(message.hash)
    }

    /// Stores a tombstone, and returns the hash of the one that it replaces.
    fn put_member_tombstone(&mut self, key: KeyRef, tombstone: MemberTombstone) -> Option<RowHash> {
        let family_id = tombstone.incarnation.family_id();
        let previous = self.member_tombstone(key, family_id);
        self.member_tombstones.insert_mut((key, family_id), tombstone);
        previous.map(|previous| RowHash::of(&previous.to_row(key)))
    }

    /// Updates the key state counts and the date indexes when a key's row changes from `previous` to `row`.
    fn index_key(&mut self, key_ref: KeyRef, previous: Option<&Key>, row: Option<&Key>) {
        if let Some(key) = previous {
            self.key_state_counts[key.state as usize] -= 1;
        }
        if let Some(key) = row {
            self.key_state_counts[key.state as usize] += 1;
        }
        let date = |key: Option<&Key>| Some(key?.deletion?.due);
        move_date(&mut self.deletions_due, key_ref, date(previous), date(row));
        let rotation = self.rotations.get(&key_ref).map(Hashed::inner);
        let date = |key: Option<&Key>| rotation::due_date(key?, rotation?);
        move_date(&mut self.rotations_due, key_ref, date(previous), date(row));
        let imports = self.imports.get(&key_ref);
        let date = |key: Option<&Key>| import::due_date(key?, imports?);
        move_date(&mut self.expiring, key_ref, date(previous), date(row));
    }

    /// Updates the indexes of due and pending rotations when a key's rotation row changes.
    fn index_rotation(&mut self, key_ref: KeyRef, previous: Option<&Rotation>, row: Option<&Rotation>) {
        let key = self.keys.get(&key_ref).map(Hashed::inner);
        let date = |rotation: Option<&Rotation>| rotation::due_date(key?, rotation?);
        move_date(&mut self.rotations_due, key_ref, date(previous), date(row));
        let date = |rotation: Option<&Rotation>| rotation?.on_demand_pending_since();
        move_date(&mut self.rotations_requested, key_ref, date(previous), date(row));
    }

    /// Updates the index of expiry dates when a key's imports row changes.
    fn index_imports(&mut self, key_ref: KeyRef, previous: Option<&Imports>, row: Option<&Imports>) {
        let key = self.keys.get(&key_ref).map(Hashed::inner);
        let date = |imports: Option<&Imports>| import::due_date(key?, imports?);
        move_date(&mut self.expiring, key_ref, date(previous), date(row));
    }

    /// Removes an alias from the indexes by key, and returns its row. The alias itself stays in `aliases`.
    fn unindex_alias(&mut self, account: AccountId, name: &AliasName) -> Option<Row> {
        let alias = *self.alias(account, name)?;
        self.aliases_by_key.remove_mut(&(alias.target, name.clone()));
        if name.is_aws_reserved() {
            self.managed_aliases.remove_mut(&alias.target);
        }
        Some(Row::Alias { account, name: name.clone(), alias })
    }

    /// Modifies a key. Panics if the key does not exist, which `decide` has ruled out.
    pub(crate) fn edit_key(&mut self, key: KeyRef, edit: impl FnOnce(&mut Key)) {
        let existing = self.key(key).expect("decide checked that the event's key exists");
        let mut changed = Key::clone(existing);
        edit(&mut changed);
        assert_eq!(changed.reference(), key, "the edit changed the key's account or ID");
        self.put(Row::Key(Arc::new(changed)));
    }

    /// Modifies the Region-wide values. The row is rewritten and rehashed only if a value changes.
    pub(crate) fn edit_registers(&mut self, edit: impl FnOnce(&mut Registers)) {
        let mut changed = self.registers.clone();
        edit(&mut changed);
        if changed != self.registers {
            self.put(Row::Registers(changed));
        }
    }
}
