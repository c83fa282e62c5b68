//! Stores a Region's identities and their tombstones, and answers queries about them.
//!
//! An *identity* is an account, a user, a role or a key that encrypts session tokens. It is *declared* if an operator
//! has created it in the state. Only the identities' *home Region* changes them, and it numbers each change with a
//! *revision*. A *tombstone* records the revision at which an identity was deleted.

use std::sync::{Arc, LazyLock};

use keyrum_types::{AccountId, Region};
use rpds::RedBlackTreeMapSync as Map;

use crate::Feature;
use crate::data::catch_up::IdentityBacklog;
use crate::data::family::Subject;
use crate::data::identity::{
    AccessKey, Account, Identity, IdentityName, IdentityReplicationState, IdentityRow, IdentityUpdate, Role,
    SessionKey, SharedIdentity, User,
};
use crate::data::organization::Organization;
use crate::data::row::Row;
use crate::state::State;

/// The account whose name sorts before that of every other identity, for the start of range queries.
static LEAST_ACCOUNT: LazyLock<AccountId> =
    LazyLock::new(|| "000000000000".parse().expect("the literal has twelve digits"));

/// Maps an access key ID or a unique ID to the lowercase names of its owners. The inner map is never empty.
type OwnerIndex = Map<String, Map<IdentityName, ()>>;

/// All identities of a Region, with their indexes.
#[derive(Clone)]
pub(crate) struct Identities {
    /// The identities, by lowercase name.
    all: Map<IdentityName, SharedIdentity>,
    /// The number of identities of each kind in each account, by [`count_group`].
    counts: Map<IdentityName, usize>,
    /// An ID that moves to another identity can briefly have two owners in a Region that has received only one of the
    /// two updates.
    by_access_key: OwnerIndex,
    by_unique_id: OwnerIndex,
    replication: Option<IdentityReplicationState>,
    /// The tombstones: the revision at which each identity was deleted, by lowercase name.
    deleted: Map<IdentityName, u64>,
    /// The tombstones, ordered by revision.
    deleted_by_revision: Map<(u64, IdentityName), ()>,
}

impl Identities {
    pub(crate) fn new() -> Self {
        Self {
            all: Map::new_sync(),
            counts: Map::new_sync(),
            by_access_key: Map::new_sync(),
            by_unique_id: Map::new_sync(),
            replication: None,
            deleted: Map::new_sync(),
            deleted_by_revision: Map::new_sync(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SharedIdentity> {
        self.all.values()
    }

    pub(crate) fn replication(&self) -> Option<&IdentityReplicationState> {
        self.replication.as_ref()
    }

    pub(crate) fn set_replication(
        &mut self,
        replication: &IdentityReplicationState,
    ) -> Option<IdentityReplicationState> {
        self.replication.replace(replication.clone())
    }

    pub(crate) fn deleted(&self) -> impl Iterator<Item = (&IdentityName, u64)> {
        self.deleted.iter().map(|(name, revision)| (name, *revision))
    }

    /// Inserts an identity, and returns the previous one with the same name, if any.
    pub(crate) fn put(&mut self, row: &SharedIdentity) -> Option<SharedIdentity> {
        let name = row.identity.name().lowercased();
        let previous = self.remove(&name);
        for key in row.identity.access_keys() {
            add_owner(&mut self.by_access_key, &key.id, &name);
        }
        if let Some(id) = row.identity.unique_id() {
            add_owner(&mut self.by_unique_id, id, &name);
        }
        self.update_count(&name, |count| count + 1);
        self.all.insert_mut(name, Arc::clone(row));
        previous
    }

    pub(crate) fn remove(&mut self, name: &IdentityName) -> Option<SharedIdentity> {
        let name = name.lowercased();
        let previous = Arc::clone(self.all.get(&name)?);
        for key in previous.identity.access_keys() {
            remove_owner(&mut self.by_access_key, &key.id, &name);
        }
        if let Some(id) = previous.identity.unique_id() {
            remove_owner(&mut self.by_unique_id, id, &name);
        }
        self.update_count(&name, |count| count - 1);
        self.all.remove_mut(&name);
        Some(previous)
    }

    /// Returns whether both tables have the same indexes.
    pub(super) fn has_indexes_of(&self, other: &Self) -> bool {
        self.counts == other.counts
            && self.by_access_key == other.by_access_key
            && self.by_unique_id == other.by_unique_id
            && self.deleted_by_revision == other.deleted_by_revision
    }

    fn update_count(&mut self, name: &IdentityName, change: impl Fn(usize) -> usize) {
        let group = count_group(name);
        match change(self.counts.get(&group).copied().unwrap_or(0)) {
            0 => _ = self.counts.remove_mut(&group),
            count => self.counts.insert_mut(group, count),
        }
    }

    pub(crate) fn put_deleted(&mut self, name: &IdentityName, revision: u64) -> Option<u64> {
        let previous = self.remove_deleted(name);
        self.deleted.insert_mut(name.clone(), revision);
        self.deleted_by_revision.insert_mut((revision, name.clone()), ());
        previous
    }

    pub(crate) fn remove_deleted(&mut self, name: &IdentityName) -> Option<u64> {
        let revision = *self.deleted.get(name)?;
        self.deleted.remove_mut(name);
        self.deleted_by_revision.remove_mut(&(revision, name.clone()));
        Some(revision)
    }

    pub(crate) fn deleted_count(&self) -> usize {
        self.deleted.size()
    }

    /// Returns the name of the tombstone with the lowest revision.
    pub(crate) fn oldest_deleted(&self) -> Option<&IdentityName> {
        let ((_, name), ()) = self.deleted_by_revision.first()?;
        Some(name)
    }

    /// Returns the owner of an access key ID. Of two owners, it returns the one that changed last.
    fn access_key_owner(&self, id: &str) -> Option<&SharedIdentity> {
        self.newest_of(self.by_access_key.get(id)?)
    }

    /// Returns the user, role or group that has a unique ID.
    fn by_unique_id(&self, id: &str) -> Option<&SharedIdentity> {
        self.newest_of(self.by_unique_id.get(id)?)
    }

    /// Returns the versions of a user or group that are older than the tombstone of its unique ID.
    pub(crate) fn voided(&self, id: &str) -> Vec<SharedIdentity> {
        let tombstone = self.deleted.get(&IdentityName::AccessKey(id.to_owned()));
        let names = self.by_unique_id.get(id).into_iter().flat_map(Map::keys);
        let rows = names.filter_map(|name| self.all.get(name));
        let voided = rows.filter(|row| tombstone.is_some_and(|revision| row.revision < *revision));
        voided.cloned().collect()
    }

    /// Returns the identity with the highest revision among `names`.
    fn newest_of(&self, names: &Map<IdentityName, ()>) -> Option<&SharedIdentity> {
        let rows = names.keys().filter_map(|name| self.all.get(name));
        rows.max_by_key(|row| row.revision)
    }
}

/// Returns the entry of `counts` that an identity belongs to. All users of an account share one, and so does each other
/// kind of identity that belongs to an account.
fn count_group(name: &IdentityName) -> IdentityName {
    match name {
        IdentityName::User(account, _) => IdentityName::User(*account, String::new()),
        IdentityName::Role(account, _) => IdentityName::Role(*account, String::new()),
        IdentityName::Policy(account, _) => IdentityName::Policy(*account, String::new()),
        IdentityName::Group(account, _) => IdentityName::Group(*account, String::new()),
        IdentityName::InstanceProfile(account, _) => IdentityName::InstanceProfile(*account, String::new()),
        // This count is unused. Accounts and session keys are few, so they are counted directly when needed.
        IdentityName::Account(_)
        | IdentityName::SessionKey(_)
        | IdentityName::AccessKey(_)
        | IdentityName::Organization => IdentityName::SessionKey(0),
    }
}

fn add_owner(index: &mut OwnerIndex, id: &str, name: &IdentityName) {
    let owners = index.get(id).cloned().unwrap_or_else(Map::new_sync);
    index.insert_mut(id.to_owned(), owners.insert(name.clone(), ()));
}

fn remove_owner(index: &mut OwnerIndex, id: &str, name: &IdentityName) {
    let Some(owners) = index.get(id) else { return };
    let owners = owners.remove(name);
    if owners.is_empty() { _ = index.remove_mut(id) } else { index.insert_mut(id.to_owned(), owners) }
}

/// The identity that an access key belongs to.
#[derive(Debug, Clone, Copy)]
pub enum AccessKeyOwner<'s> {
    /// The root user of an account.
    Root(&'s Account),
    /// An IAM user.
    User(&'s User),
}

impl AccessKeyOwner<'_> {
    /// Returns the owner's name.
    pub fn name(&self) -> IdentityName {
        match self {
            Self::Root(account) => IdentityName::Account(account.account),
            Self::User(user) => IdentityName::User(user.account, user.name.clone()),
        }
    }
}

impl State {
    /// Returns an identity with its revision. The name's case is ignored.
    pub fn identity(&self, name: &IdentityName) -> Option<&SharedIdentity> {
        self.identity_table().all.get(&name.lowercased())
    }

    /// Stores an identity without a command or any check. This is only for a private copy of the state, with which a
    /// tool asks what would be allowed if the identity existed.
    pub fn suppose_identity(&mut self, identity: Identity) {
        let revision = self.identity(&identity.name()).map_or(1, |row| row.revision);
        self.put(Row::Identity(Arc::new(IdentityRow { revision, identity })));
    }

    /// Returns all identities, ordered by name.
    pub fn identities(&self) -> impl Iterator<Item = &SharedIdentity> {
        self.identity_table().iter()
    }

    /// Returns a user by its case-sensitive name, without the path.
    pub fn user(&self, account: AccountId, name: &str) -> Option<&User> {
        let lowercase_name = IdentityName::User(account, name.to_ascii_lowercase());
        let row = self.identity_table().all.get(&lowercase_name)?;
        match &row.identity {
            Identity::User(user) if user.name == name => Some(user),
            _ => None,
        }
    }

    /// Returns a role by its case-sensitive name, without the path.
    pub fn role(&self, account: AccountId, name: &str) -> Option<&Role> {
        let lowercase_name = IdentityName::Role(account, name.to_ascii_lowercase());
        let row = self.identity_table().all.get(&lowercase_name)?;
        match &row.identity {
            Identity::Role(role) if role.name == name => Some(role),
            _ => None,
        }
    }

    /// Returns the ARNs of all users and roles.
    pub fn principal_arns(&self) -> Vec<String> {
        let partition = self.region().partition();
        let arns = self.identities().filter_map(|row| match &row.identity {
            Identity::User(user) => Some(user.arn(partition)),
            Identity::Role(role) => Some(role.arn(partition)),
            _ => None,
        });
        arns.collect()
    }

    /// Returns whether an account has a role of this name, ignoring case.
    pub fn role_is_declared(&self, account: AccountId, name: &str) -> bool {
        let name = IdentityName::Role(account, name.to_owned());
        self.identity(&name).is_some()
    }

    /// Returns a user, role or group by its unique ID.
    pub fn identity_with_id(&self, unique_id: &str) -> Option<&Identity> {
        let row = self.identity_table().by_unique_id(unique_id)?;
        Some(&row.identity)
    }

    /// Returns an active or inactive access key, with its owner and the owner's revision.
    ///
    /// A key's tombstone counts even if the owner's next version has not arrived, or was lost with a log.
    pub fn access_key(&self, id: &str) -> Option<(&AccessKey, AccessKeyOwner<'_>, u64)> {
        let row = self.identity_table().access_key_owner(id)?;
        let mut keys = row.identity.access_keys().iter();
        let key = keys.find(|key| key.id == id)?;
        if self.access_key_deletion(id) > Some(row.revision) && self.has(Feature::PermanentTombstones) {
            return None;
        }
        let owner = match &row.identity {
            Identity::Account(account) => AccessKeyOwner::Root(account),
            Identity::User(user) => AccessKeyOwner::User(user),
            Identity::Role(_)
            | Identity::SessionKey(_)
            | Identity::Policy(_)
            | Identity::Group(_)
            | Identity::InstanceProfile(_)
            | Identity::Organization(_) => return None,
        };
        Some((key, owner, row.revision))
    }

    /// Returns the revision of an access key's tombstone. Every signed request gets here, so this allocates only if there
    /// are tombstones.
    pub(crate) fn access_key_deletion(&self, id: &str) -> Option<u64> {
        let deleted = &self.identity_table().deleted;
        if deleted.is_empty() {
            return None;
        }
        deleted.get(&IdentityName::AccessKey(id.to_owned())).copied()
    }

    /// Returns an account if it is declared.
    pub fn account(&self, account: AccountId) -> Option<&Account> {
        match &self.identity(&IdentityName::Account(account))?.identity {
            Identity::Account(account) => Some(account),
            _ => None,
        }
    }

    /// Returns whether an account is declared. In a declared account, only the declared users and roles exist.
    pub fn account_is_declared(&self, account: AccountId) -> bool {
        self.account(account).is_some()
    }

    /// Returns all declared accounts, ordered by account ID.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.identities().map_while(|row| match &row.identity {
            Identity::Account(account) => Some(account),
            _ => None,
        })
    }

    /// Returns the organization, if there is one.
    pub fn organization(&self) -> Option<&Organization> {
        match &self.identity_table().all.get(&IdentityName::Organization)?.identity {
            Identity::Organization(organization) => Some(organization),
            _ => None,
        }
    }

    /// Returns an account's users, ordered by name.
    pub fn users(&self, account: AccountId) -> impl Iterator<Item = &User> {
        let start = IdentityName::User(account, String::new());
        let range = self.identity_table().all.range(start..);
        range.map_while(move |(_, row)| match &row.identity {
            Identity::User(user) if user.account == account => Some(user),
            _ => None,
        })
    }

    /// Returns an account's roles, ordered by name.
    pub fn roles(&self, account: AccountId) -> impl Iterator<Item = &Role> {
        let start = IdentityName::Role(account, String::new());
        let range = self.identity_table().all.range(start..);
        range.map_while(move |(_, row)| match &row.identity {
            Identity::Role(role) if role.account == account => Some(role),
            _ => None,
        })
    }

    /// Returns the identities of the kind and account of `first`, by name, from `first` on.
    pub fn identities_like(&self, first: IdentityName) -> impl Iterator<Item = &Identity> {
        let group = count_group(&first);
        let range = self.identity_table().all.range(first..);
        range.map_while(move |(name, row)| (count_group(name) == group).then_some(&row.identity))
    }

    /// Returns the number of identities that have the kind and account of `name`.
    pub(crate) fn count_of_same_kind(&self, name: &IdentityName) -> usize {
        let counts = &self.identity_table().counts;
        counts.get(&count_group(name)).copied().unwrap_or(0)
    }

    /// Returns every version of the key that encrypts session tokens, oldest first.
    pub fn session_keys(&self) -> impl Iterator<Item = &SessionKey> {
        let range = self.identity_table().all.range(IdentityName::SessionKey(0)..);
        range.map_while(|(_, row)| match &row.identity {
            Identity::SessionKey(key) => Some(key),
            _ => None,
        })
    }

    /// Returns one version of the key that encrypts session tokens.
    pub fn session_key(&self, version: u32) -> Option<&SessionKey> {
        match &self.identity(&IdentityName::SessionKey(version))?.identity {
            Identity::SessionKey(key) => Some(key),
            _ => None,
        }
    }

    /// Returns the newest version of the key that encrypts session tokens.
    pub fn newest_session_key(&self) -> Option<&SessionKey> {
        self.session_keys().last()
    }

    /// Returns the number of an identity's update that is still queued for the Region `to`. Only the identities' home
    /// Region has such updates in its outbox.
    pub fn queued_identity_update(&self, to: &Region, name: &IdentityName) -> Option<u64> {
        self.queued_number(to, Subject::Identity(name.lowercased()))
    }

    /// Describes the identity messages that are queued for a Region, or returns `None` if there are none.
    pub fn identity_backlog(&self, to: &Region) -> Option<IdentityBacklog> {
        let numbers = || {
            let first = IdentityName::Account(*LEAST_ACCOUNT);
            let queued = self.queued_by_subject.range((to.clone(), Subject::Identity(first))..);
            queued.map_while(|((region, subject), number)| {
                (region == to && matches!(subject, Subject::Identity(_))).then_some(*number)
            })
        };
        let last = numbers().max()?;
        let table = self.identity_table();
        let mut names = table.all.keys().chain(table.deleted.keys());
        let is_full_copy = names.all(|name| self.queued_identity_update(to, name).is_some());
        let full_copy_from = if is_full_copy { numbers().min() } else { None };
        Some(IdentityBacklog { last, full_copy_from })
    }

    /// Returns the number up to which the identity messages from `home` are in effect here. Later ones may be staged.
    pub fn identities_applied_through(&self, home: &Region) -> u64 {
        let catch_up = self.staging.catch_up(home);
        catch_up.map_or(self.channel(home).cursor, |catch_up| catch_up.after)
    }

    /// Returns the identities' home Region and its subscribers, or `None` if no identity has been stored or shared yet.
    pub fn identity_replication(&self) -> Option<&IdentityReplicationState> {
        self.identity_table().replication()
    }

    /// Returns an identity or its tombstone, in the form in which it is sent to another Region.
    pub fn identity_update(&self, name: &IdentityName) -> Option<IdentityUpdate> {
        let deleted = || Some(IdentityUpdate::deletion(name.lowercased(), self.deletion_revision(name)?));
        self.identity(name).map(|row| IdentityUpdate::of(row)).or_else(deleted)
    }

    /// Returns every identity, and then every tombstone.
    pub(crate) fn all_identity_updates(&self) -> impl Iterator<Item = IdentityUpdate> {
        let deleted = self.identity_table().deleted();
        let deleted = deleted.map(|(name, revision)| IdentityUpdate::deletion(name.clone(), revision));
        self.identities().map(|row| IdentityUpdate::of(row)).chain(deleted)
    }

    /// Returns the revision at which an identity was deleted, unless it has been created again.
    pub fn deletion_revision(&self, name: &IdentityName) -> Option<u64> {
        self.identity_table().deleted.get(&name.lowercased()).copied()
    }

    /// Returns whether a policy or a grant may name principals in a partition, such as `aws`. Only the Region's own
    /// partition is allowed, except below [`Feature::PartitionCheck`], where every partition is.
    pub(crate) fn allows_partition(&self, partition: &str) -> bool {
        partition == self.partition() || !self.has(Feature::PartitionCheck)
    }
}
