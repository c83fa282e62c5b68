//! Decides `PutIdentity`, `DeleteIdentity`, `ChangeIdentities`, `SeedIdentities` and `ShareIdentities`.
//!
//! An *identity* is an account, one of its IAM entities, or a *session key*, which encrypts session tokens.
//! Only one Region, the identities' *home Region*, may change them.
//!
//! Every change gets the next *revision*, from one counter for all identities. An update contains the complete identity
//! and the revision that it is based on, so concurrent updates cannot silently overwrite each other.

use keyrum_types::{Region, UnixMillis};

use super::validation;
use crate::command::IdentityChange;
use crate::data::identity::{Account, Identity, IdentityName, IdentityRow, Role, SessionKey, User};
use crate::{Event, Feature, Group, IamSettings, InstanceProfile, ManagedPolicy, Outcome, Refusal, State};

/// The maximum number of declared accounts. Each costs every Region one row and one message.
pub const ACCOUNTS_MAX: usize = 1_000;

/// The maximum number of users in an account. Source: IAM User Guide, "IAM and AWS STS quotas".
pub const USERS_PER_ACCOUNT_MAX: usize = 5_000;

/// The maximum number of roles in an account. Source: IAM User Guide, "IAM and AWS STS quotas".
pub const ROLES_PER_ACCOUNT_MAX: usize = 1_000;

/// The maximum number of managed policies in an account. Source: IAM User Guide, "IAM and AWS STS quotas".
const POLICIES_PER_ACCOUNT_MAX: usize = 1_500;

/// The maximum number of groups in an account. Source: IAM User Guide, "IAM and AWS STS quotas".
const GROUPS_PER_ACCOUNT_MAX: usize = 300;

/// The maximum number of instance profiles in an account. Source: IAM User Guide, "IAM and AWS STS quotas".
const PROFILES_PER_ACCOUNT_MAX: usize = 1_000;

/// The maximum number of access keys of a user or an account root. Source: IAM User Guide, "IAM and AWS STS quotas".
pub const ACCESS_KEYS_MAX: usize = 2;

/// The maximum number of versions of the session key that exist at one time.
pub const SESSION_KEYS_MAX: usize = 8;

/// The maximum number of tombstones of deleted identities below [`Feature::PermanentTombstones`]. The oldest are
/// discarded first.
pub const DELETED_IDENTITIES_MAX: usize = 10_000;

/// Rejects a change unless this Region is the identities' home, supports identities and has not been removed.
fn require_home_region(state: &State) -> Result<(), Refusal> {
    state.require(Feature::Authorization)?;
    if state.is_removed(state.region()) {
        let region = state.region().clone();
        return Err(Refusal::RegionRemoved { region });
    }
    match state.identity_replication() {
        Some(replication) if replication.home != *state.region() => {
            Err(Refusal::NotHomeRegion { home: replication.home.clone() })
        }
        Some(_) | None => Ok(()),
    }
}

/// Rejects a change unless this Region is the identities' home, and has every change that another Region has. A change
/// on top of an incomplete history would have to be merged with the missing ones, which could undo a revocation.
fn require_writable(state: &State) -> Result<(), Refusal> {
    require_home_region(state)?;
    if state.has(Feature::SingleIdentityHistory) && state.awaits_reconciliation() {
        let region = state.region().clone();
        return Err(Refusal::NotReconciled { region });
    }
    Ok(())
}

/// Rejects a change that expects a revision, if the identity is at another one.
fn check_revision(state: &State, name: &IdentityName, expected: Option<u64>) -> Result<(), Refusal> {
    expected.map_or(Ok(()), |expected| state.check_revision(name, expected))
}

pub(crate) fn next_revision(state: &State) -> u64 {
    state.identity_replication().map_or(0, |replication| replication.revision) + 1
}

/// Decides `PutIdentity`, which creates an identity or replaces the one with the same name.
pub(crate) fn put(state: &State, identity: &Identity, expected: Option<u64>, at: UnixMillis) -> Outcome {
    require_writable(state)?;
    require_level_of(state, identity)?;
    check_revision(state, &identity.name(), expected)?;
    let existing = check_put(state, identity, Writer::Operator)?;
    let mut steps = Steps::on(state);
    if state.has(Feature::PermanentTombstones) {
        steps.delete_access_keys(existing, Some(identity));
    }
    let identity = without_revoked_keys(state, existing, identity);
    Ok(steps.finish_with_put(with_creation_dates(&identity, existing, at), existing))
}

fn require_level_of(state: &State, identity: &Identity) -> Result<(), Refusal> {
    let needed = identity.level();
    if state.feature_level() < needed {
        return Err(Refusal::FeatureLevelTooLow { needed });
    }
    Ok(())
}

/// Returns `identity` without the keys that its `previous` version still lists although they are deleted. A log loss can
/// leave such a key, and the new revision would outrank its tombstone.
fn without_revoked_keys(state: &State, previous: Option<&Identity>, identity: &Identity) -> Identity {
    let mut identity = identity.clone();
    if let Identity::Account(Account { access_keys, .. }) | Identity::User(User { access_keys, .. }) = &mut identity {
        let listed = previous.map_or(&[][..], Identity::access_keys);
        access_keys.retain(|key| state.access_key(&key.id).is_some() || listed.iter().all(|old| old.id != key.id));
    }
    identity
}

/// The events of one command, each of which is decided on the result of the previous ones.
struct Steps {
    state: State,
    events: Vec<Event>,
}

impl Steps {
    fn on(state: &State) -> Self {
        Self { state: state.clone(), events: Vec::new() }
    }

    fn delete(&mut self, name: IdentityName) {
        let revision = next_revision(&self.state);
        let event = Event::IdentityDeleted { name, revision };
        super::evolve(&mut self.state, &event);
        self.events.push(event);
    }

    /// Deletes an identity, or the old name of a renamed user or group.
    ///
    /// The unique ID of these two gets a tombstone too, which voids its versions so far under any name. The name's own
    /// tombstone is not enough, because it disappears when another identity takes the name.
    fn delete_identity(&mut self, identity: &Identity) {
        if let Identity::User(User { id, .. }) | Identity::Group(Group { id, .. }) = identity
            && self.state.has(Feature::PermanentTombstones)
        {
            self.delete(IdentityName::AccessKey(id.clone()));
        }
        self.delete(identity.name());
    }

    /// Leaves a tombstone for each access key of `before` that `after` lacks. This must be the first step, so that no
    /// Region sees a deleted access key as an unknown one.
    fn delete_access_keys(&mut self, before: Option<&Identity>, after: Option<&Identity>) {
        let remaining = after.map_or(&[][..], Identity::access_keys);
        for key in before.map_or(&[][..], Identity::access_keys) {
            if remaining.iter().all(|other| other.id != key.id) {
                self.delete(IdentityName::AccessKey(key.id.clone()));
            }
        }
    }

    /// Returns the events, followed by the one that stores an identity unless it is unchanged.
    fn finish_with_put(mut self, identity: Identity, existing: Option<&Identity>) -> Vec<Event> {
        if existing != Some(&identity) {
            let revision = next_revision(&self.state);
            let row = IdentityRow { revision, identity };
            self.events.push(Event::IdentityPut { row });
        }
        self.events
    }
}

/// Decides `ChangeIdentities`. Every identity that authorized the request is in `based_on`, so a permission that was
/// revoked earlier in the log cannot be used.
pub(crate) fn change(
    state: &State,
    based_on: &[(IdentityName, u64)],
    deleted: Option<&IdentityName>,
    identity: Option<&Identity>,
) -> Outcome {
    state.require(Feature::IamApi)?;
    identity.map_or(Ok(()), |identity| require_level_of(state, identity))?;
    require_writable(state)?;
    for (name, revision) in based_on {
        state.check_revision(name, *revision)?;
    }

    // The request has checked this too, but a profile that it did not read may have got the role since.
    if let Some(name) = deleted
        && state.has(Feature::RolesStayInProfiles)
        && is_in_instance_profile(state, name)
    {
        return Err(invalid(name, "it is in an instance profile"));
    }
    replace(state, deleted, identity, Writer::IamApi)
}

fn is_in_instance_profile(state: &State, name: &IdentityName) -> bool {
    let Some(Identity::Role(role)) = state.identity(name).map(|row| &row.identity) else {
        return false;
    };
    let mut profiles = state.identities_like(IdentityName::InstanceProfile(role.account, String::new()));
    profiles
        .any(|each| matches!(each, Identity::InstanceProfile(profile) if profile.role_id.as_ref() == Some(&role.id)))
}

/// Decides `SeedIdentities`.
pub(crate) fn seed(state: &State, changes: &[IdentityChange]) -> Outcome {
    state.require(Feature::SeededSettings)?;
    require_writable(state)?;

    let mut next = state.clone();
    let mut events = Vec::new();
    for IdentityChange { delete, put } in changes {
        for event in replace(&next, delete.as_ref(), put.as_ref(), Writer::SeedFile)? {
            super::evolve(&mut next, &event);
            events.push(event);
        }
    }
    Ok(events)
}

/// Who stores an identity, which decides the rules that apply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    /// An operator's command or identity file. A new identity must belong to a declared account.
    Operator,
    IamApi,
    /// A seed file, to which no quota applies.
    SeedFile,
}

/// Returns the events that delete one identity, and then store another.
fn replace(state: &State, deleted: Option<&IdentityName>, identity: Option<&Identity>, writer: Writer) -> Outcome {
    let mut steps = Steps::on(state);
    let previous = deleted
        .cloned()
        .or(identity.map(Identity::name))
        .and_then(|name| state.identity(&name))
        .map(|row| &row.identity);
    steps.delete_access_keys(previous, identity);

    // A renamed user's IDs are free only after the deletion.
    if let Some(name) = deleted {
        steps.delete_identity(check_delete(state, name, identity)?);
    }

    let Some(identity) = identity else {
        return Ok(steps.events);
    };
    let after_deletion = steps.state.clone();
    let existing = check_put(&after_deletion, identity, writer)?;
    Ok(steps.finish_with_put(without_revoked_keys(state, previous, identity), existing))
}

/// Checks that an identity can be stored, and returns the one that it replaces.
fn check_put<'s>(state: &'s State, identity: &Identity, writer: Writer) -> Result<Option<&'s Identity>, Refusal> {
    let name = identity.name();
    match writer {
        Writer::SeedFile => validation::check_seeded(identity)?,
        Writer::Operator | Writer::IamApi => validation::check(identity, state.has(Feature::ParseErrorCauses))?,
    }
    let existing = state.identity(&name).map(|row| &row.identity);
    // The lookup ignores case, so it can find an identity whose name is spelled differently.
    if existing.is_some_and(|existing| existing.name() != name) {
        return Err(invalid(&name, "another's name differs in the case of letters alone"));
    }
    if existing.is_none() && writer != Writer::SeedFile {
        check_can_create(state, &name, writer == Writer::Operator)?;
    }
    check_ids(state, identity, existing)?;
    // A merge after a loss can leave a reference to a missing policy, which must not block other changes.
    let is_new = |arn: &String| !policy_arns(existing).any(|old| old == arn);
    if policy_arns(Some(identity)).any(|arn| is_new(arn) && state.managed_policy_document(arn).is_none()) {
        return Err(invalid(&name, "it refers to a managed policy that does not exist"));
    }
    let is_new = |id: &String| !group_ids(existing).any(|old| old == id);
    if group_ids(Some(identity)).any(|id| is_new(id) && state.group_with_id(id).is_none()) {
        return Err(invalid(&name, "it is a member of a group that does not exist"));
    }
    Ok(existing)
}

fn group_ids(identity: Option<&Identity>) -> impl Iterator<Item = &String> {
    let iam = identity.and_then(Identity::iam_settings);
    iam.into_iter().flat_map(|iam| &iam.groups)
}

fn policy_arns(identity: Option<&Identity>) -> impl Iterator<Item = &String> {
    let iam = identity.and_then(Identity::iam_settings);
    iam.into_iter().flat_map(IamSettings::policy_arns)
}

/// Returns the error for an invalid change. `problem` is stored in the request's outcome, which is part of the state
/// digest, so its wording must never change. The error rewords it for display.
fn invalid(name: &IdentityName, problem: &str) -> Refusal {
    Refusal::InvalidIdentity { name: name.clone(), problem: problem.to_owned() }
}

/// Checks that a new identity can be created: its account is declared if it must be, its quota is not exhausted, and a
/// session key has a higher version than all existing ones.
fn check_can_create(state: &State, name: &IdentityName, needs_account: bool) -> Result<(), Refusal> {
    let check_limit = |count: usize, limit: usize, what: &str| {
        if count < limit {
            Ok(())
        } else {
            Err(Refusal::TooManyIdentities {
                what: what.to_owned(),
                limit: u32::try_from(limit).expect("every identity limit fits in a u32"),
            })
        }
    };

    if let IdentityName::User(account, _) | IdentityName::Role(account, _) = name
        && needs_account
        && !state.account_is_declared(*account)
    {
        return Err(Refusal::NoSuchIdentity { name: IdentityName::Account(*account) });
    }

    match name {
        IdentityName::Account(_) => check_limit(state.accounts().count(), ACCOUNTS_MAX, "accounts"),
        IdentityName::User(..) => {
            let users = state.count_of_same_kind(name);
            check_limit(users, USERS_PER_ACCOUNT_MAX, "users in an account")
        }
        IdentityName::Role(..) => {
            let roles = state.count_of_same_kind(name);
            check_limit(roles, ROLES_PER_ACCOUNT_MAX, "roles in an account")
        }
        IdentityName::Policy(..) => {
            let policies = state.count_of_same_kind(name);
            check_limit(policies, POLICIES_PER_ACCOUNT_MAX, "managed policies in an account")
        }
        IdentityName::Group(..) => {
            check_limit(state.count_of_same_kind(name), GROUPS_PER_ACCOUNT_MAX, "groups in an account")
        }
        IdentityName::InstanceProfile(..) => {
            check_limit(state.count_of_same_kind(name), PROFILES_PER_ACCOUNT_MAX, "instance profiles in an account")
        }
        IdentityName::Organization => Ok(()),
        IdentityName::AccessKey(_) => unreachable!("no identity has the name of an access key"),
        IdentityName::SessionKey(version) => {
            let newest = state.newest_session_key().map_or(0, |key| key.version);
            if *version <= newest {
                return Err(invalid(name, "a newer version is there already"));
            }
            check_limit(state.session_keys().count(), SESSION_KEYS_MAX, "session keys")
        }
    }
}

/// Checks that no other identity uses this identity's unique ID or access key IDs. Also checks that an update changes
/// neither a unique ID nor the secret of a session key.
fn check_ids(state: &State, identity: &Identity, existing: Option<&Identity>) -> Result<(), Refusal> {
    let name = identity.name();
    if let Some(id) = identity.unique_id() {
        match existing.and_then(Identity::unique_id) {
            Some(own) if own == id => {}
            // To reuse a name for a different user or role, delete the previous one first.
            Some(_) => return Err(invalid(&name, "its unique id cannot change")),
            None if state.identity_with_id(id).is_some() => {
                return Err(Refusal::IdentityIdTaken { id: id.to_owned() });
            }
            None => {}
        }
    }

    let keys = identity.access_keys();
    for (index, key) in keys.iter().enumerate() {
        let is_duplicate = keys[..index].iter().any(|other| other.id == key.id);
        let existing_keys = existing.map_or(&[][..], Identity::access_keys);
        let is_already_own = existing_keys.iter().any(|other| other.id == key.id);
        if is_duplicate || (!is_already_own && state.access_key(&key.id).is_some()) {
            return Err(Refusal::IdentityIdTaken { id: key.id.clone() });
        }
    }

    if let (Identity::SessionKey(new), Some(Identity::SessionKey(existing))) = (identity, existing)
        && new.secret != existing.secret
    {
        return Err(invalid(&name, "a session key cannot change"));
    }
    Ok(())
}

/// Returns the identity with its creation dates set. An identity or access key that already exists keeps its date.
fn with_creation_dates(identity: &Identity, existing: Option<&Identity>, at: UnixMillis) -> Identity {
    let mut identity = identity.clone();
    let created = match existing {
        Some(
            Identity::Account(Account { created, .. })
            | Identity::User(User { created, .. })
            | Identity::Role(Role { created, .. })
            | Identity::Policy(ManagedPolicy { created, .. })
            | Identity::Group(Group { created, .. })
            | Identity::InstanceProfile(InstanceProfile { created, .. })
            | Identity::SessionKey(SessionKey { created, .. }),
        ) => *created,
        Some(Identity::Organization(_)) | None => at,
    };

    match &mut identity {
        Identity::Account(account) => account.created = created,
        Identity::User(user) => user.created = created,
        Identity::Role(role) => role.created = created,
        Identity::SessionKey(key) => key.created = created,
        Identity::Policy(policy) => policy.created = created,
        Identity::Group(group) => group.created = created,
        Identity::InstanceProfile(profile) => profile.created = created,
        Identity::Organization(_) => {}
    }

    if let Identity::Account(Account { access_keys, .. }) | Identity::User(User { access_keys, .. }) = &mut identity {
        let existing_keys = existing.map_or(&[][..], Identity::access_keys);
        for key in access_keys {
            let previous = existing_keys.iter().find(|previous| previous.id == key.id);
            key.created = previous.map_or(at, |previous| previous.created);
        }
    }
    identity
}

/// Decides `DeleteIdentity`. The name can be reused afterwards. The unique ID must not be reused, but the state does
/// not check that.
pub(crate) fn delete(state: &State, name: &IdentityName, expected: Option<u64>) -> Outcome {
    require_writable(state)?;
    check_revision(state, name, expected)?;
    let identity = check_delete(state, name, None)?;
    let mut steps = Steps::on(state);
    if state.has(Feature::PermanentTombstones) {
        steps.delete_access_keys(Some(identity), None);
    }
    steps.delete_identity(identity);
    Ok(steps.events)
}

/// Checks that an identity can be deleted, and returns it. `successor` is the identity that the same command stores.
fn check_delete<'s>(
    state: &'s State,
    name: &IdentityName,
    successor: Option<&Identity>,
) -> Result<&'s Identity, Refusal> {
    let Some(row) = state.identity(name) else {
        return Err(Refusal::NoSuchIdentity { name: name.clone() });
    };

    // An account can be deleted only after all of its users and roles.
    if let IdentityName::Account(account) = name {
        let left = state.users(*account).count() + state.roles(*account).count();
        if left > 0 {
            return Err(invalid(name, &format!("{left} of its users and roles are left")));
        }
    }

    if let Identity::Policy(policy) = &row.identity {
        let arns = state.iam_settings(policy.account).flat_map(|(_, iam)| iam.policy_arns());
        if arns.filter_map(|arn| state.managed_policy(arn)).any(|used| used.id == policy.id) {
            return Err(invalid(name, "it is attached to a user or role"));
        }
    }

    // A missing group might have had a Deny, so its members would be denied everything.
    if let Identity::Group(group) = &row.identity
        && successor.and_then(Identity::unique_id) != Some(&group.id)
        && state.users(group.account).any(|user| user.iam.groups.contains(&group.id))
    {
        return Err(invalid(name, "it still has members"));
    }

    Ok(&row.identity)
}

/// Decides `ShareIdentities`, which sends all identities and all later changes to another Region.
pub(crate) fn share(state: &State, subscriber: &Region) -> Outcome {
    require_home_region(state)?;
    let is_subscribed =
        state.identity_replication().is_some_and(|replication| replication.subscribers.contains(subscriber));
    Ok(if is_subscribed || subscriber == state.region() {
        vec![]
    } else {
        vec![Event::IdentitiesShared { with: subscriber.clone() }]
    })
}
