//! Read-only queries on the state.
//!
//! The state is a set of entries called *rows*, and its *registers* row holds the Region-wide values.
//! [`Family`](crate::Family) defines the terms for a multi-Region key.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use keyrum_types::{AccountId, AliasName, KeyId, KeyState, MaterialId, NodeId, Origin, Region, UnixMillis};
use rpds::RedBlackTreeMapSync as Map;

use super::grants::Grants;
use super::identities::Identities;
use super::key_stores::KeyStores;
use super::{LEAST_ALIAS, State, least_key_id};
use crate::data::channel::Channel;
use crate::data::domain_key::DomainKeyVersion;
use crate::data::family::{AwaitedImport, Family, Message, Stamp, Subject, Transition};
use crate::data::import;
use crate::data::rotation::{PendingRotation, Rotation};
use crate::data::row::{DedupWindow, MemberTombstone, Registers, Row};
use crate::digest::RowHash;
use crate::{Alias, Digest, Feature, Imports, Key, KeyRef, LastUse, MaterialVersion, Refusal};

impl State {
    /// Returns the Region that this state belongs to.
    pub fn region(&self) -> &Region {
        &self.registers.region
    }

    /// Returns the feature level, which selects the state machine's rules. A node stops if the level is higher than
    /// [`FEATURE_LEVEL_SUPPORTED`](crate::FEATURE_LEVEL_SUPPORTED).
    pub fn feature_level(&self) -> u32 {
        self.registers.feature_level
    }

    /// Returns whether a rule applies at the Region's feature level.
    pub fn has(&self, feature: Feature) -> bool {
        feature.applies_at(self.feature_level())
    }

    /// Fails unless a rule applies at the Region's feature level.
    pub fn require(&self, feature: Feature) -> Result<(), Refusal> {
        if self.has(feature) {
            return Ok(());
        }
        let needed = feature.level();
        Err(Refusal::FeatureLevelTooLow { needed })
    }

    /// Returns the Region's clock as of the last command. It never goes back.
    pub fn clock(&self) -> UnixMillis {
        self.registers.clock_base.plus_ms(self.registers.clock_offset_ms)
    }

    /// Returns the total time by which `AdvanceClock` has moved the clock forward, in milliseconds. It never decreases.
    pub fn clock_offset_ms(&self) -> u64 {
        self.registers.clock_offset_ms
    }

    /// Returns the current time by the Region's clock, for a node whose system clock shows `system_time`.
    pub fn region_time(&self, system_time: UnixMillis) -> UnixMillis {
        self.registers.clock_base.max(system_time).plus_ms(self.registers.clock_offset_ms)
    }

    /// Returns the earliest time, by the Region's clock, at which a `Tick` has a key or imported material to delete.
    pub fn next_due(&self) -> Option<UnixMillis> {
        let first = [self.deletions_due.first(), self.expiring.first()];
        let dates = first.into_iter().flatten();
        dates.map(|((due, _), ())| *due).min()
    }

    /// Returns the latest time up to `time` at which a `Tick` has a key or imported material to delete.
    pub fn last_due_by(&self, time: UnixMillis) -> Option<UnixMillis> {
        let deletions = self.deletions_due.keys().map(|(due, _)| *due);
        let expiries = self.expiring.keys().map(|(due, _)| *due);
        let is_due = |due: &UnixMillis| *due <= time;
        let deletions = deletions.take_while(is_due);
        deletions.chain(expiries.take_while(is_due)).max()
    }

    /// Returns the rotation settings and history of every key that has them, except replica keys.
    pub fn own_rotations(&self) -> impl Iterator<Item = &Arc<Rotation>> {
        let is_own = |key: &&KeyRef| {
            let family = self.family(**key);
            family.is_none_or(|family| family.is_primary_in(self.region()))
        };
        let keys = self.rotations.keys().filter(is_own);
        keys.filter_map(|key| self.rotation(*key))
    }

    /// Returns each key whose rotation waits only for a `CompleteRotations` command, with its new material.
    pub fn held_rotations(&self) -> impl Iterator<Item = (KeyRef, MaterialId)> {
        let keys = self.rotations_requested.keys();
        keys.filter_map(|(_, key)| Some((*key, self.held_rotation(*key)?.material.id)))
    }

    /// Returns a key's pending rotation, unless the multi-Region protocol will complete it.
    pub(crate) fn held_rotation(&self, key: KeyRef) -> Option<&PendingRotation> {
        let is_alone = self.family(key).is_none_or(|family| {
            family.is_primary_in(self.region()) && family.roster.len() == 1 && family.transition == Transition::Settled
        });
        if is_alone { self.rotation(key)?.pending.as_ref() } else { None }
    }

    /// Returns the earliest time, by the Region's clock, at which an automatic rotation is due.
    pub fn next_rotation_due(&self) -> Option<UnixMillis> {
        self.rotations_due.first().map(|((due, _), ())| *due)
    }

    /// Returns the keys that are due for rotation by `time`, with their due dates, ordered by date and then by key.
    pub fn rotations_due_by(&self, time: UnixMillis) -> impl Iterator<Item = (KeyRef, UnixMillis)> {
        self.rotations_due.keys().take_while(move |(due, _)| *due <= time).map(|(due, key)| (*key, *due))
    }

    /// Returns a key's rotation settings and history, or `None` if it was never rotated or configured for rotation.
    pub fn rotation(&self, key: KeyRef) -> Option<&Arc<Rotation>> {
        self.rotations.get(&key).map(|hashed| &hashed.value)
    }

    /// Returns a key, regardless of its key state.
    pub fn key(&self, key: KeyRef) -> Option<&Arc<Key>> {
        self.keys.get(&key).map(|hashed| &hashed.value)
    }

    /// Returns an account's keys in ID order, starting after `after`.
    pub fn keys(&self, account: AccountId, after: Option<KeyId>) -> impl Iterator<Item = &Arc<Key>> {
        let start = match after {
            Some(id) => Bound::Excluded(KeyRef { account, id }),
            None => Bound::Included(KeyRef { account, id: least_key_id() }),
        };
        let range = self.keys.range((start, Bound::Unbounded));
        range.map(|(_, key)| &key.value).take_while(move |key| key.account == account)
    }

    /// Returns the keys of all accounts.
    pub fn all_keys(&self) -> impl Iterator<Item = &Arc<Key>> {
        self.keys.values().map(|hashed| &hashed.value)
    }

    /// Returns the number of customer managed keys in an account, in all key states.
    pub fn key_count(&self, account: AccountId) -> u32 {
        let all = self.key_counts.get(&account).copied().unwrap_or(0);
        let id = least_key_id();
        let managed = self.managed_aliases.range(KeyRef { account, id }..);
        let managed = managed.take_while(|(key, _)| key.account == account);
        let managed = u32::try_from(managed.count()).expect("an account has far fewer than 2^32 AWS managed keys");
        all - managed
    }

    /// Returns the alias under `alias/aws/` of an AWS managed key, or `None` for a customer managed key.
    pub fn managed_alias(&self, key: KeyRef) -> Option<&AliasName> {
        self.managed_aliases.get(&key)
    }

    /// Returns the number of keys in the Region, in all accounts and key states.
    pub fn total_keys(&self) -> u64 {
        self.keys.size() as u64
    }

    /// Returns the number of keys in each key state, across all accounts.
    pub fn keys_by_state(&self) -> impl Iterator<Item = (KeyState, u64)> {
        let states = KeyState::ALL.iter().copied();
        states.zip(self.key_state_counts)
    }

    /// Returns whether an account has a multi-Region key in this Region.
    pub(crate) fn has_multi_region_key(&self, account: AccountId) -> bool {
        // Multi-Region IDs sort after all others.
        let mut last_single_region = [u8::MAX; 17];
        last_single_region[0] = 0;
        let mut later = self.keys(account, KeyId::from_bytes(last_single_region));
        later.next().is_some()
    }

    /// Returns an alias of an account.
    pub fn alias(&self, account: AccountId, name: &AliasName) -> Option<&Alias> {
        self.aliases.get(&(account, name.clone()))
    }

    /// Returns an account's aliases in name order, starting after `after`.
    pub fn aliases(&self, account: AccountId, after: Option<&AliasName>) -> impl Iterator<Item = (&AliasName, &Alias)> {
        let start = match after {
            Some(name) => Bound::Excluded((account, name.clone())),
            None => Bound::Included((account, LEAST_ALIAS.clone())),
        };
        let range = self.aliases.range((start, Bound::Unbounded));
        range.take_while(move |((owner, _), _)| *owner == account).map(|((_, name), alias)| (name, alias))
    }

    /// Returns a key's aliases in name order, starting after `after`.
    pub fn aliases_of(&self, key: KeyRef, after: Option<&AliasName>) -> impl Iterator<Item = (&AliasName, &Alias)> {
        let start = match after {
            Some(name) => Bound::Excluded((key, name.clone())),
            None => Bound::Included((key, LEAST_ALIAS.clone())),
        };
        let range = self.aliases_by_key.range((start, Bound::Unbounded));
        range.take_while(move |((target, _), ())| *target == key).map(move |((_, name), ())| {
            let alias = self.alias(key.account, name);
            (name, alias.expect("the index lists only aliases that exist"))
        })
    }

    /// Returns the last recorded use of a key.
    pub fn last_use(&self, key: KeyRef) -> Option<LastUse> {
        self.last_uses.get(&key).copied()
    }

    /// Returns the details of a key's imported material, or `None` before the first import.
    pub fn imports(&self, key: KeyRef) -> Option<&Arc<Imports>> {
        self.imports.get(&key)
    }

    /// Returns the imported version that a key will be rotated to, and the members that have it. Returns `None` if
    /// there is no such version, or once the rotation has started.
    ///
    /// A primary that has not announced the version to any replica has no row for it, so the result is then derived
    /// from the key's pending import.
    pub fn awaited_import(&self, key: KeyRef) -> Option<AwaitedImport> {
        if let Some(awaited) = self.awaited_imports.get(&key) {
            return Some(AwaitedImport::clone(awaited));
        }
        let pending = self.imports(key)?.pending.as_ref()?;
        if self.rotating_to(key) == Some(pending.id) {
            return None;
        }
        let family = self.family(key);
        let own_member = (self.region().clone(), family.map_or_else(Stamp::default, |family| family.incarnation));
        Some(AwaitedImport {
            material: pending.id,
            since: Stamp::default(),
            held_by: if pending.has_bytes() { [own_member].into() } else { [].into() },
        })
    }

    /// Returns the ID of the version that the key's pending rotation will make current.
    pub(crate) fn rotating_to(&self, key: KeyRef) -> Option<MaterialId> {
        let pending = self.rotation(key)?.pending.as_ref()?;
        Some(pending.material.id)
    }

    /// Returns a version of a key's material for decryption. This includes the version of a pending rotation, which
    /// other members of a multi-Region key may already use to encrypt.
    pub fn material<'s>(&'s self, key: &'s Key, id: &MaterialId) -> Option<&'s MaterialVersion> {
        key.material(id).or_else(|| {
            let key_ref = key.reference();
            let pending = self.rotation(key_ref)?.pending.as_ref()?;
            // The bytes of imported material are in the imports row, not in the rotation row.
            let imported = match key.origin {
                Origin::External => self.imports(key_ref)?.pending.as_ref(),
                Origin::AwsKms | Origin::AwsCloudhsm | Origin::ExternalKeyStore => None,
            };
            let version = imported.filter(|imported| imported.id == pending.material.id).unwrap_or(&pending.material);
            (version.id == *id).then_some(version)
        })
    }

    /// Returns the earliest expiry date of a key's imported material. Deleted versions and the pending version do not
    /// count.
    pub fn expiry(&self, key: KeyRef) -> Option<UnixMillis> {
        import::due_date(self.key(key)?, self.imports.get(&key)?)
    }

    /// Returns this Region's copy of a multi-Region key's family, or `None` for a primary that never had a replica.
    pub fn family(&self, key: KeyRef) -> Option<&Arc<Family>> {
        self.families.get(&key).map(|hashed| &hashed.value)
    }

    /// Returns the multi-Region keys that, as far as this Region knows, have a member in `region`.
    pub fn shared_with(&self, region: &Region) -> impl Iterator<Item = KeyRef> {
        let families = self.families.iter();
        let shared = families.filter(|(_, hashed)| hashed.value.roster.contains_key(region));
        shared.map(|(key, _)| *key)
    }

    /// Returns the keys that have a family here, in order, starting after `after`.
    pub(crate) fn families_after(&self, after: Option<KeyRef>) -> impl Iterator<Item = (KeyRef, &Arc<Family>)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let range = self.families.range((start, Bound::Unbounded));
        range.map(|(key, hashed)| (*key, &hashed.value))
    }

    /// Returns whether an operator has removed a Region, which may be this one.
    pub fn is_removed(&self, region: &Region) -> bool {
        self.removed_regions.contains_key(region)
    }

    /// Returns the Regions that an operator has removed.
    pub fn removed_regions(&self) -> impl Iterator<Item = &Region> {
        self.removed_regions.keys()
    }

    /// Returns the cluster's current first (default) Region, given a Region that was the first at some time.
    pub fn first_region_since<'s>(&'s self, earlier_first: &'s Region) -> &'s Region {
        // Each removed Region names the first Region after its removal. Follow that chain, with a bound against cycles.
        let firsts = std::iter::successors(Some(earlier_first), |region| self.removed_regions.get(*region));
        firsts.take(self.removed_regions.size() + 1).last().unwrap_or(earlier_first)
    }

    /// Returns the incarnation of the newest member that was deleted in this Region, for each family that used the
    /// key's ID.
    pub fn member_tombstones(&self, key: KeyRef) -> impl Iterator<Item = Stamp> {
        let range = self.member_tombstones.range((key, 0)..=(key, u64::MAX));
        range.map(|(_, tombstone)| tombstone.incarnation)
    }

    /// Returns the tombstone of the newest member of a family that was deleted in this Region.
    pub(crate) fn member_tombstone(&self, key: KeyRef, family_id: u64) -> Option<MemberTombstone> {
        self.member_tombstones.get(&(key, family_id)).copied()
    }

    /// Returns this Region's message counters for another Region.
    pub fn channel(&self, peer: &Region) -> Channel {
        self.channels.get(peer).copied().unwrap_or_default()
    }

    /// Returns the messages that are queued for a Region, by ascending sequence number.
    pub fn outbox<'s>(&'s self, to: &Region) -> impl Iterator<Item = (u64, &'s Arc<Message>)> + use<'s> {
        self.outbox_after(to, 0)
    }

    /// Returns the messages that are queued for a Region and have a sequence number greater than `after`.
    pub fn outbox_after<'s>(
        &'s self,
        to: &Region,
        after: u64,
    ) -> impl Iterator<Item = (u64, &'s Arc<Message>)> + use<'s> {
        let (start, end) = ((to.clone(), after), (to.clone(), u64::MAX));
        let range = self.outbox.range((Bound::Excluded(start), Bound::Included(end)));
        range.map(|((_, number), message)| (*number, &message.value))
    }

    /// Returns the numbers of the messages after `after` that `is_selected` accepts and that can be moved to the end of
    /// the outbox, in ascending order.
    ///
    /// A message can move only if all later messages of its key move too, which keeps their order. It must also be safe
    /// to apply twice, because it may be in flight. A request to move the primary is not, for example: the receiver
    /// could reject it once and accept it later.
    pub fn deferrable(&self, to: &Region, after: u64, mut is_selected: impl FnMut(u64, &Message) -> bool) -> Vec<u64> {
        let queued: Vec<_> = self.outbox_after(to, after).collect();
        let (mut numbers, mut keys_that_stay) = (Vec::new(), BTreeSet::new());
        for (number, message) in queued.into_iter().rev() {
            let Some(key) = message.key() else { continue };
            // A `Tombstone` has a subject, but does not replace an identical one.
            let replaces_itself = message.subject().is_some() && !matches!(**message, Message::Tombstone { .. });
            if replaces_itself && !keys_that_stay.contains(&key) && is_selected(number, message) {
                numbers.push(number);
            } else {
                keys_that_stay.insert(key);
            }
        }
        numbers.reverse();
        numbers
    }

    /// Returns the sequence number of the message on a subject that is queued for a Region.
    pub(crate) fn queued_number(&self, to: &Region, subject: Subject) -> Option<u64> {
        self.queued_by_subject.get(&(to.clone(), subject)).copied()
    }

    /// Returns the current sequence numbers of the queued messages that tell a Region the latest news of a key. A later
    /// change of the key, or a deferral, gives such a message a higher number.
    pub fn queued_key_updates(&self, to: &Region, key: KeyRef) -> impl Iterator<Item = u64> {
        let subjects = [Subject::Definition, Subject::Confirmation, Subject::Tombstone, Subject::ImportReport];
        subjects.into_iter().filter_map(move |subject| self.queued_number(to, subject(key)))
    }

    /// Returns the message that is queued for a Region under a sequence number.
    pub(crate) fn queued_message(&self, to: &Region, number: u64) -> Option<&Message> {
        let message = self.outbox.get(&(to.clone(), number))?;
        Some(&message.value)
    }

    /// Returns every Region with which this Region has ever exchanged a message, in either direction.
    pub fn peer_regions(&self) -> impl Iterator<Item = &Region> {
        self.channels.keys()
    }

    /// Returns the state digest, which every change keeps up to date. Two nodes that applied the same log have the same
    /// digest.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Computes the state digest from all rows, to verify the incrementally maintained one.
    pub fn recompute_digest(&self) -> Digest {
        let mut digest = Digest::default();
        self.rows().for_each(|row| digest.add(RowHash::of(&row)));
        digest
    }

    /// Returns all rows. The registers row comes first, and the order of the others depends only on the state's
    /// contents.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> {
        let registers = std::iter::once(Row::Registers(self.registers.clone()));
        let keys = self.keys.values().map(|key| Row::Key(Arc::clone(&key.value)));
        let aliases = self.aliases.iter().map(|((account, name), alias)| Row::Alias {
            account: *account,
            name: name.clone(),
            alias: *alias,
        });
        let windows = self.dedup_windows.iter().map(|(&node, &window)| Row::DedupWindow { node, window });
        let outcomes = self.outcomes.iter().map(|(&(node, sequence), outcome)| Row::RequestOutcome {
            node,
            sequence,
            outcome: Arc::clone(&outcome.value),
        });
        let rotations =
            self.rotations.iter().map(|(&key, rotation)| Row::Rotation { key, rotation: Arc::clone(&rotation.value) });
        let families =
            self.families.iter().map(|(&key, family)| Row::Family { key, family: Arc::clone(&family.value) });
        let tombstones = self.member_tombstones.iter().map(|(&(key, _), tombstone)| tombstone.to_row(key));
        let channels = self.channels.iter().map(|(with, &channel)| Row::Channel { with: with.clone(), channel });
        let outbox = self.outbox.iter().map(|((to, number), message)| Row::QueuedMessage {
            to: to.clone(),
            number: *number,
            message: Arc::clone(&message.value),
        });
        let last_uses = self.last_uses.iter().map(|(&key, &last)| Row::LastUse { key, last });
        let imports = self.imports.iter().map(|(&key, imports)| Row::Imports { key, imports: Arc::clone(imports) });
        let awaited =
            self.awaited_imports.iter().map(|(&key, awaited)| Row::AwaitedImport { key, awaited: Arc::clone(awaited) });
        let grants = self.grants.iter().map(|grant| Row::Grant(Arc::clone(grant)));
        let identities = self.identities.iter().map(|row| Row::Identity(Arc::clone(row)));
        let replication = self.identities.replication().cloned().map(Row::IdentityReplication).into_iter();
        let deleted =
            self.identities.deleted().map(|(name, revision)| Row::DeletedIdentity { name: name.clone(), revision });
        let domain_key =
            self.domain_key_versions.iter().map(|(&version, info)| Row::DomainKey { version, info: info.clone() });
        let stores = self.key_stores.stores().map(|store| Row::KeyStore(Arc::clone(store)));
        let backing_key_links =
            self.key_stores.keys().map(|(key, link)| Row::BackingKeyLink { key, stored: Arc::clone(link) });
        let removed = self
            .removed_regions
            .iter()
            .map(|(region, first)| Row::RemovedRegion { region: region.clone(), first: first.clone() });

        registers
            .chain(keys)
            .chain(aliases)
            .chain(windows)
            .chain(outcomes)
            .chain(rotations)
            .chain(families)
            .chain(tombstones)
            .chain(channels)
            .chain(outbox)
            .chain(last_uses)
            .chain(imports)
            .chain(awaited)
            .chain(grants)
            .chain(identities)
            .chain(replication)
            .chain(deleted)
            .chain(domain_key)
            .chain(stores)
            .chain(backing_key_links)
            .chain(removed)
            .chain(self.staging.rows())
            .chain(self.upgraded_from.map(Row::UpgradedFrom))
            .chain(self.stacks.iter().cloned().map(Box::new).map(Row::StackResource))
            .chain(self.log_loss.clone().map(Row::LogLoss))
            .chain(self.is_new_region.then_some(Row::NewRegion))
            .chain(self.may_lack_tombstones.then_some(Row::IncompleteTombstones))
    }

    /// Returns the feature level before this Region's upgrade, while another Region may still be at that level.
    pub fn upgraded_from(&self) -> Option<u32> {
        self.upgraded_from
    }

    /// Returns the log loss that this Region tracks, until every other Region has been compared with this one.
    pub(crate) fn log_loss(&self) -> Option<&crate::data::recovery::LogLoss> {
        self.log_loss.as_deref()
    }

    /// Returns the number of the last message to a Region that survived a log loss, until the two Regions have been
    /// compared. If that Region has received a higher number, it has messages that this Region lost.
    pub fn sent_before_loss(&self, to: &Region) -> Option<u64> {
        self.log_loss()?.sent.get(to).copied()
    }

    /// Returns whether the Region has never confirmed that it has received the cluster's identities. This stays true,
    /// harmlessly, for an initial Region of a cluster without an identity file.
    pub fn is_new_region(&self) -> bool {
        self.is_new_region
    }

    /// Returns whether this Region has lost part of its log, and has not been compared with every other Region since.
    pub fn awaits_reconciliation(&self) -> bool {
        self.log_loss.is_some()
    }

    /// Returns whether an earlier release may have deleted an identity without leaving a tombstone in every Region.
    pub(crate) fn may_lack_tombstones(&self) -> bool {
        self.may_lack_tombstones
    }

    /// Returns the versions of the domain key, oldest first. There are none before the first domain key rotation.
    pub fn domain_key_versions(&self) -> impl Iterator<Item = (u32, &DomainKeyVersion)> {
        self.domain_key_versions.iter().map(|(version, info)| (*version, info))
    }

    /// Returns one version of the domain key.
    pub fn domain_key_version(&self, version: u32) -> Option<&DomainKeyVersion> {
        self.domain_key_versions.get(&version)
    }

    /// Returns the keys of all accounts, ordered by account and ID, starting after `after`.
    pub(crate) fn keys_after(&self, after: Option<KeyRef>) -> impl Iterator<Item = &Arc<Key>> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let range = self.keys.range((start, Bound::Unbounded));
        range.map(|(_, key)| &key.value)
    }

    /// Returns all queued messages, each with its receiving Region and sequence number.
    pub(crate) fn all_queued_messages(&self) -> impl Iterator<Item = (&Region, u64, &Arc<Message>)> {
        let queued = self.outbox.iter();
        queued.map(|((to, number), message)| (to, *number, &message.value))
    }

    pub(crate) fn grant_table(&self) -> &Grants {
        &self.grants
    }

    pub(crate) fn identity_table(&self) -> &Identities {
        &self.identities
    }

    pub(crate) fn staging(&self) -> &super::Staging {
        &self.staging
    }

    pub(crate) fn key_store_table(&self) -> &KeyStores {
        &self.key_stores
    }

    pub(crate) fn registers(&self) -> &Registers {
        &self.registers
    }

    pub(crate) fn dedup_windows(&self) -> &Map<NodeId, DedupWindow> {
        &self.dedup_windows
    }

    /// Returns the encoded outcomes of one node's recent requests, by ascending sequence number.
    pub(crate) fn recorded_outcomes(&self, node: NodeId) -> impl DoubleEndedIterator<Item = (u64, &Arc<[u8]>)> {
        let range = self.outcomes.range((node, 0)..=(node, u64::MAX));
        range.map(|(&(_, sequence), outcome)| (sequence, &outcome.value))
    }

    /// Returns the encoded outcome of one request, if it is still in the deduplication table.
    pub(crate) fn recorded_outcome(&self, node: NodeId, sequence: u64) -> Option<&Arc<[u8]>> {
        let outcome = self.outcomes.get(&(node, sequence))?;
        Some(&outcome.value)
    }

    /// Returns the keys that are due for deletion by `time`, ordered by date and then by key.
    pub fn deletions_due_by(&self, time: UnixMillis) -> impl Iterator<Item = KeyRef> {
        self.deletions_due.keys().take_while(move |(due, _)| *due <= time).map(|(_, key)| *key)
    }

    /// Returns the keys with imported material that expires by `time`, ordered by the earliest date and then by key.
    pub(crate) fn expiring_by(&self, time: UnixMillis) -> impl Iterator<Item = KeyRef> {
        self.expiring.keys().take_while(move |(due, _)| *due <= time).map(|(_, key)| *key)
    }
}
