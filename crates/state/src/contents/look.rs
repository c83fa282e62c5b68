//! What can be asked of a state.

use std::ops::Bound;
use std::sync::Arc;

use keyrum_types::{
    AccountId, AliasName, KeyId, KeyState, MaterialId, NodeId, Origin, Region, UnixMillis,
};
use rpds::RedBlackTreeMapSync as Map;

use super::grants::Grants;
use super::identities::Identities;
use super::key_stores::KeyStores;
use super::{LEAST_ALIAS, State, least_key_id};
use crate::digest::Share;
use crate::records::channel::Channel;
use crate::records::domain_key::DomainKeyVersion;
use crate::records::family::{Awaited, Family, Message, Stamp, Subject};
use crate::records::feature::REVISED_LEVEL;
use crate::records::import;
use crate::records::rotation::Rotation;
use crate::records::row::{Registers, Row, Window};
use crate::{Alias, Digest, Imports, Key, KeyRef, LastUse, NewMaterial};

impl State {
    /// The Region's name.
    pub fn region(&self) -> &Region {
        &self.registers.region
    }

    /// Which rules hold. A node whose build supports less ([`FEATURE_LEVEL_SUPPORTED`]) stops.
    pub fn feature_level(&self) -> u32 {
        self.registers.feature_level
    }

    /// Whether the rules hold that correct earlier ones ([`REVISED_LEVEL`]).
    pub fn is_revised(&self) -> bool {
        self.feature_level() >= REVISED_LEVEL
    }

    /// The Region's clock as of the last command. Never goes back.
    pub fn clock(&self) -> UnixMillis {
        self.registers
            .clock_base
            .plus_ms(self.registers.clock_offset_ms)
    }

    /// How far the Region's clock was moved ahead by hand, in milliseconds. Never shrinks.
    pub fn clock_offset_ms(&self) -> u64 {
        self.registers.clock_offset_ms
    }

    /// The Region's clock for a reader or proposer whose own clock says `machine`.
    pub fn region_time(&self, machine: UnixMillis) -> UnixMillis {
        self.registers
            .clock_base
            .max(machine)
            .plus_ms(self.registers.clock_offset_ms)
    }

    /// The earliest date, by the Region's clock, at which a `Tick` has something to do.
    pub fn next_due(&self) -> Option<UnixMillis> {
        let first = [self.due.first(), self.expiring.first()];
        let dates = first.into_iter().flatten();
        dates.map(|((due, _), ())| *due).min()
    }

    /// The earliest date, by the Region's clock, at which a key is to be rotated.
    pub fn next_rotation_due(&self) -> Option<UnixMillis> {
        self.rotations_due.first().map(|((due, _), ())| *due)
    }

    /// Keys that are to be rotated by `time` and the dates they are due, by date and then by name.
    pub fn rotations_due_by(&self, time: UnixMillis) -> impl Iterator<Item = (KeyRef, UnixMillis)> {
        self.rotations_due
            .keys()
            .take_while(move |(due, _)| *due <= time)
            .map(|(due, key)| (*key, *due))
    }

    /// What a key's rotation is set to and has done; `None` if nobody has done anything about it.
    pub fn rotation(&self, key: KeyRef) -> Option<&Arc<Rotation>> {
        self.rotations.get(&key).map(|kept| &kept.value)
    }

    /// A key, in whatever state it is.
    pub fn key(&self, key: KeyRef) -> Option<&Arc<Key>> {
        self.keys.get(&key).map(|kept| &kept.value)
    }

    /// An account's keys after `after`, in the order of their ids.
    pub fn keys(
        &self,
        account: AccountId,
        after: Option<KeyId>,
    ) -> impl Iterator<Item = &Arc<Key>> {
        let start = match after {
            Some(id) => Bound::Excluded(KeyRef { account, id }),
            None => Bound::Included(KeyRef {
                account,
                id: least_key_id(),
            }),
        };
        let range = self.keys.range((start, Bound::Unbounded));
        range
            .map(|(_, key)| &key.value)
            .take_while(move |key| key.account == account)
    }

    /// The keys of all accounts.
    pub fn all_keys(&self) -> impl Iterator<Item = &Arc<Key>> {
        self.keys.values().map(|kept| &kept.value)
    }

    /// How many keys an account has, in all states; AWS managed ones are not counted.
    pub fn key_count(&self, account: AccountId) -> u32 {
        let all = self.key_counts.get(&account).copied().unwrap_or(0);
        let id = least_key_id();
        let managed = self.managed.range(KeyRef { account, id }..);
        let managed = managed.take_while(|(key, _)| key.account == account);
        let managed = u32::try_from(managed.count()).expect("services are few");
        all - managed
    }

    /// The alias under `alias/aws/` whose key this is; `None` for a customer's key.
    pub fn managed_alias(&self, key: KeyRef) -> Option<&AliasName> {
        self.managed.get(&key)
    }

    /// How many keys the Region has, in all accounts and states.
    pub fn total_keys(&self) -> u64 {
        self.keys.size() as u64
    }

    /// How many keys the Region has in each state, in all accounts.
    pub fn keys_by_state(&self) -> impl Iterator<Item = (KeyState, u64)> {
        let states = KeyState::ALL.iter().copied();
        states.zip(self.key_states)
    }

    /// What an account's alias names.
    pub fn alias(&self, account: AccountId, name: &AliasName) -> Option<&Alias> {
        self.aliases.get(&(account, name.clone()))
    }

    /// An account's aliases after `after`, in the order of their names.
    pub fn aliases(
        &self,
        account: AccountId,
        after: Option<&AliasName>,
    ) -> impl Iterator<Item = (&AliasName, &Alias)> {
        let start = match after {
            Some(name) => Bound::Excluded((account, name.clone())),
            None => Bound::Included((account, LEAST_ALIAS.clone())),
        };
        let range = self.aliases.range((start, Bound::Unbounded));
        range
            .take_while(move |((owner, _), _)| *owner == account)
            .map(|((_, name), alias)| (name, alias))
    }

    /// A key's aliases after `after`, in the order of their names.
    pub fn aliases_of(
        &self,
        key: KeyRef,
        after: Option<&AliasName>,
    ) -> impl Iterator<Item = (&AliasName, &Alias)> {
        let start = match after {
            Some(name) => Bound::Excluded((key, name.clone())),
            None => Bound::Included((key, LEAST_ALIAS.clone())),
        };
        let range = self.aliases_by_key.range((start, Bound::Unbounded));
        range
            .take_while(move |((target, _), ())| *target == key)
            .map(move |((_, name), ())| {
                let alias = self.alias(key.account, name);
                (
                    name,
                    alias.expect("the index lists only aliases that exist"),
                )
            })
    }

    /// The last use of a key that the Region knows of.
    pub fn last_use(&self, key: KeyRef) -> Option<LastUse> {
        self.last_uses.get(&key).copied()
    }

    /// What is known of a key's imported material beside its bytes; `None` before the first import.
    pub fn imports(&self, key: KeyRef) -> Option<&Arc<Imports>> {
        self.imports.get(&key)
    }

    /// The imported version that a key's family will be rotated to, and who has it; `None` also while
    /// that is under way. A family that has told nobody of it has it in the primary alone.
    pub fn awaited(&self, key: KeyRef) -> Option<Awaited> {
        if let Some(awaited) = self.awaited.get(&key) {
            return Some(Awaited::clone(awaited));
        }
        let pending = self.imports(key)?.pending.as_ref()?;
        if self.rotating_to(key) == Some(pending.id) {
            return None;
        }
        let family = self.family(key);
        let own = (
            self.region().clone(),
            family.map_or_else(Stamp::default, |family| family.incarnation),
        );
        Some(Awaited {
            material: pending.id,
            since: Stamp::default(),
            held_by: pending.is_here().then_some(own).into_iter().collect(),
        })
    }

    /// The version that the rotation under way will make current.
    pub(crate) fn rotating_to(&self, key: KeyRef) -> Option<MaterialId> {
        let pending = self.rotation(key)?.pending.as_ref()?;
        Some(pending.material.id)
    }

    /// A version of a key's material to decrypt with: one of the key's, or the one that a rotation
    /// under way will make current, which other members may use already.
    pub fn material<'s>(&'s self, key: &'s Key, id: &MaterialId) -> Option<&'s NewMaterial> {
        key.material(id).or_else(|| {
            let name = key.reference();
            let pending = self.rotation(name)?.pending.as_ref()?;
            let pending = match key.origin {
                Origin::External => self.imports(name)?.pending.as_ref(),
                Origin::AwsKms | Origin::AwsCloudhsm | Origin::ExternalKeyStore => None,
            }
            .filter(|imported| imported.id == pending.material.id)
            .unwrap_or(&pending.material);
            (pending.id == *id).then_some(pending)
        })
    }

    /// When the first of a key's imported material expires, of what is the key's and there.
    pub fn expiry(&self, key: KeyRef) -> Option<UnixMillis> {
        import::due_date(self.key(key)?, self.imports.get(&key)?)
    }

    /// A multi-Region key's family, as this Region's log knows it; `None` for a primary that never
    /// had a replica.
    pub fn family(&self, key: KeyRef) -> Option<&Arc<Family>> {
        self.families.get(&key).map(|kept| &kept.value)
    }

    /// The keys that have a member in another Region, too, as this Region's log knows it.
    pub fn shared_with(&self, region: &Region) -> impl Iterator<Item = KeyRef> {
        let families = self.families.iter();
        let shared = families.filter(|(_, kept)| kept.value.roster.contains_key(region));
        shared.map(|(key, _)| *key)
    }

    /// Returns the keys that have a family here, in order, starting after `after`.
    pub(crate) fn families_after(
        &self,
        after: Option<KeyRef>,
    ) -> impl Iterator<Item = (KeyRef, &Arc<Family>)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let range = self.families.range((start, Bound::Unbounded));
        range.map(|(key, kept)| (*key, &kept.value))
    }

    /// Returns whether an operator has removed a Region, which may be this one.
    pub fn is_removed(&self, region: &Region) -> bool {
        self.removed_regions.contains_key(region)
    }

    /// Returns the Regions that an operator has removed.
    pub fn removed_regions(&self) -> impl Iterator<Item = &Region> {
        self.removed_regions.keys()
    }

    /// Returns the cluster's first Region, given one that was the first at some time.
    pub fn first_region_since<'s>(&'s self, former: &'s Region) -> &'s Region {
        let firsts =
            std::iter::successors(Some(former), |region| self.removed_regions.get(*region));
        firsts
            .take(self.removed_regions.size() + 1)
            .last()
            .unwrap_or(former)
    }

    /// Of each family that had a key's id, the greatest incarnation that was really deleted here.
    pub fn buried(&self, key: KeyRef) -> impl Iterator<Item = Stamp> {
        let range = self.buried.range((key, 0)..=(key, u64::MAX));
        range.map(|(_, incarnation)| *incarnation)
    }

    /// How far this Region has come with another.
    pub fn channel(&self, with: &Region) -> Channel {
        self.channels.get(with).copied().unwrap_or_default()
    }

    /// What waits for another Region, by ascending number.
    pub fn outbox<'s>(
        &'s self,
        to: &Region,
    ) -> impl Iterator<Item = (u64, &'s Arc<Message>)> + use<'s> {
        self.outbox_after(to, 0)
    }

    /// What waits for a Region and has a greater number than `after`.
    pub fn outbox_after<'s>(
        &'s self,
        to: &Region,
        after: u64,
    ) -> impl Iterator<Item = (u64, &'s Arc<Message>)> + use<'s> {
        let (start, end) = ((to.clone(), after), (to.clone(), u64::MAX));
        let range = self
            .outbox
            .range((Bound::Excluded(start), Bound::Included(end)));
        range.map(|((_, number), message)| (*number, &message.value))
    }

    /// The number of the message on a subject that waits for a Region.
    pub(crate) fn waiting_on(&self, to: &Region, subject: Subject) -> Option<u64> {
        self.waiting.get(&(to.clone(), subject)).copied()
    }

    /// What waits for a Region under a number.
    pub(crate) fn waiting_message(&self, to: &Region, number: u64) -> Option<&Message> {
        let message = self.outbox.get(&(to.clone(), number))?;
        Some(&message.value)
    }

    /// Every Region that was ever sent something or heard.
    pub fn regions_spoken_to(&self) -> impl Iterator<Item = &Region> {
        self.channels.keys()
    }

    /// The sum over all contents, kept up to date by every change. Two replicas that applied
    /// the same log have the same.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The digest, made anew from the contents.
    pub fn recompute_digest(&self) -> Digest {
        let mut digest = Digest::default();
        self.rows().for_each(|row| digest.add(Share::of(&row)));
        digest
    }

    /// Every fact; the registers first, then in an order that the contents alone fix.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row> {
        let registers = std::iter::once(Row::Registers(self.registers.clone()));
        let keys = self.keys.values();
        let keys = keys.map(|key| Row::Key(Arc::clone(&key.value)));
        let aliases = self
            .aliases
            .iter()
            .map(|((account, name), alias)| Row::Alias {
                account: *account,
                name: name.clone(),
                alias: *alias,
            });
        let windows = self
            .windows
            .iter()
            .map(|(&node, &window)| Row::Window { node, window });
        let answers = self
            .answers
            .iter()
            .map(|(&(node, sequence), outcome)| Row::Answer {
                node,
                sequence,
                outcome: Arc::clone(&outcome.value),
            });
        let rotations = self.rotations.iter().map(|(&key, rotation)| Row::Rotation {
            key,
            rotation: Arc::clone(&rotation.value),
        });
        let families = self.families.iter().map(|(&key, family)| Row::Family {
            key,
            family: Arc::clone(&family.value),
        });
        let buried = self
            .buried
            .iter()
            .map(|(&(key, _), &incarnation)| Row::Buried { key, incarnation });
        let channels = self.channels.iter().map(|(with, &channel)| Row::Channel {
            with: with.clone(),
            channel,
        });
        let outbox = self.outbox.iter().map(|((to, number), message)| Row::Sent {
            to: to.clone(),
            number: *number,
            message: Arc::clone(&message.value),
        });
        let last_uses = self
            .last_uses
            .iter()
            .map(|(&key, &last)| Row::LastUse { key, last });
        let imports = self.imports.iter().map(|(&key, imports)| Row::Imports {
            key,
            imports: Arc::clone(imports),
        });
        let awaited = self.awaited.iter().map(|(&key, awaited)| Row::Awaited {
            key,
            awaited: Arc::clone(awaited),
        });
        let grants = self.grants.iter();
        let grants = grants.map(|grant| Row::Grant(Arc::clone(grant)));
        let identities = self.identities.iter();
        let identities = identities.map(|record| Row::Identity(Arc::clone(record)));
        let book = self.identities.book().cloned();
        let book = book.map(Row::IdentityBook).into_iter();
        let deleted = self.identities.deleted();
        let deleted = deleted.map(|(name, revision)| Row::DeletedIdentity {
            name: name.clone(),
            revision,
        });
        let domain_key = self.domain_key.iter();
        let domain_key = domain_key.map(|(&version, known)| Row::DomainKey {
            version,
            known: known.clone(),
        });
        let stores = self.key_stores.stores();
        let stores = stores.map(|store| Row::KeyStore(Arc::clone(store)));
        let stored = self.key_stores.keys().map(|(key, stored)| {
            let stored = Arc::clone(stored);
            Row::StoredKey { key, stored }
        });
        let removed = self
            .removed_regions
            .iter()
            .map(|(region, first)| Row::RemovedRegion {
                region: region.clone(),
                first: first.clone(),
            });
        registers
            .chain(keys)
            .chain(aliases)
            .chain(windows)
            .chain(answers)
            .chain(rotations)
            .chain(families)
            .chain(buried)
            .chain(channels)
            .chain(outbox)
            .chain(last_uses)
            .chain(imports)
            .chain(awaited)
            .chain(grants)
            .chain(identities)
            .chain(book)
            .chain(deleted)
            .chain(domain_key)
            .chain(stores)
            .chain(stored)
            .chain(removed)
            .chain(self.log_loss.clone().map(Row::LogLoss))
            .chain(self.is_new_region.then_some(Row::NewRegion))
    }

    /// Returns the record of a log loss, until every other Region has been compared with this one.
    pub(crate) fn log_loss(&self) -> Option<&crate::records::recovery::LogLoss> {
        self.log_loss.as_deref()
    }

    /// Returns the number of the last message to a Region that survived a log loss, until the two Regions have been
    /// compared. If that Region has received a higher number, it has messages that this Region lost.
    pub fn sent_before_loss(&self, to: &Region) -> Option<u64> {
        self.log_loss()?.sent.get(to).copied()
    }

    /// Returns whether the Region has never confirmed that it has the cluster's identities. A founding Region of a cluster
    /// without an identity file never needs to.
    pub fn is_new_region(&self) -> bool {
        self.is_new_region
    }

    /// The versions of the domain key, oldest first; none before it is first rotated.
    pub fn domain_key_versions(&self) -> impl Iterator<Item = (u32, &DomainKeyVersion)> {
        self.domain_key
            .iter()
            .map(|(version, known)| (*version, known))
    }

    /// One of them.
    pub fn domain_key_version(&self, version: u32) -> Option<&DomainKeyVersion> {
        self.domain_key.get(&version)
    }

    /// All keys after `after`, of all accounts, in the order of their names.
    pub(crate) fn keys_after(&self, after: Option<KeyRef>) -> impl Iterator<Item = &Arc<Key>> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let range = self.keys.range((start, Bound::Unbounded));
        range.map(|(_, key)| &key.value)
    }

    /// All that waits for other Regions.
    pub(crate) fn all_sent(&self) -> impl Iterator<Item = (&Region, u64, &Arc<Message>)> {
        let sent = self.outbox.iter();
        sent.map(|((to, number), message)| (to, *number, &message.value))
    }

    pub(crate) fn all_grants(&self) -> &Grants {
        &self.grants
    }

    pub(crate) fn all_identities(&self) -> &Identities {
        &self.identities
    }

    pub(crate) fn all_key_stores(&self) -> &KeyStores {
        &self.key_stores
    }

    pub(crate) fn registers(&self) -> &Registers {
        &self.registers
    }

    pub(crate) fn windows(&self) -> &Map<NodeId, Window> {
        &self.windows
    }

    /// One node's remembered answers, by ascending sequence.
    pub(crate) fn answers(
        &self,
        node: NodeId,
    ) -> impl DoubleEndedIterator<Item = (u64, &Arc<[u8]>)> {
        let range = self.answers.range((node, 0)..=(node, u64::MAX));
        range.map(|(&(_, sequence), outcome)| (sequence, &outcome.value))
    }

    pub(crate) fn answer(&self, node: NodeId, sequence: u64) -> Option<&Arc<[u8]>> {
        let outcome = self.answers.get(&(node, sequence))?;
        Some(&outcome.value)
    }

    /// Keys to be deleted by `time`, by due date and then by name.
    pub fn due_by(&self, time: UnixMillis) -> impl Iterator<Item = KeyRef> {
        self.due
            .keys()
            .take_while(move |(due, _)| *due <= time)
            .map(|(_, key)| *key)
    }

    /// Keys with material that expires by `time`, by the first date and then by name.
    pub(crate) fn expiring_by(&self, time: UnixMillis) -> impl Iterator<Item = KeyRef> {
        self.expiring
            .keys()
            .take_while(move |(due, _)| *due <= time)
            .map(|(_, key)| *key)
    }
}
