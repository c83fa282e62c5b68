//! Merges two histories of an identity. Below feature level 14, the home Region accepted changes between a log loss and
//! its reconciliation, so this remains for the logs and data of those releases. `identity::merge` has today's rule.
//!
//! The version with the higher revision wins. If this Region has changed an identity since it lost part of its log,
//! both sides have changes that the other lacks. The changes made here, called *edits*, are then reapplied to the other
//! Region's version, one access key or policy at a time, so neither side's revocations are undone. A deleted identity
//! or access key stays deleted. If both sides changed the same policy or the settings, the later change wins.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::{Region, SealedMaterial};
use twox_hash::XxHash3_128;

use crate::codec::encoding::with_encoded;
use crate::data::identity::{AccessKey, Identity, IdentityName, IdentityUpdate};
use crate::data::recovery::{IdentityAttribute, IdentityEdits};
use crate::identity::{ACCESS_KEYS_MAX, next_revision};
use crate::recovery::log_loss;
use crate::recovery::log_loss::REVISIONS_SKIPPED;
use crate::{Feature, Role, State, StoredPolicy, User};

/// Returns the versions that result from merging one of the Region `from`, each with the newest revision of that Region
/// that it includes.
pub(crate) fn merge(state: &State, from: &Region, theirs: &IdentityUpdate) -> Vec<(IdentityUpdate, u64)> {
    let Some((merged, included_revision)) = merge_one(state, from, theirs) else {
        return Vec::new();
    };
    // Deleting an account deletes its users and roles too. Their deletions count as including every revision
    // (`u64::MAX`), so no later merge restores them.
    let mut versions = Vec::new();
    if let (IdentityName::Account(account), None) = (&merged.name, &merged.identity) {
        let names = state.identities().map(|row| row.identity.name());
        let users_and_roles = names.filter(
            |name| matches!(name, IdentityName::User(owner, _) | IdentityName::Role(owner, _) if owner == account),
        );
        for (name, revision) in users_and_roles.zip(next_revision(state).max(merged.revision + 1)..) {
            versions.push((IdentityUpdate::deletion(name, revision), u64::MAX));
        }
    }
    versions.push((merged, included_revision));
    versions
}

/// Returns whether a Region other than the home has one version from before a loss and one from after it, each of which
/// may lack the other's changes. Each loss skipped [`REVISIONS_SKIPPED`] revisions, so they have different quotients.
pub(crate) fn spans_a_loss(state: &State, own_revision: u64, their_revision: u64) -> bool {
    let is_home = state.identity_replication().is_none_or(|replication| replication.home == *state.region());
    !is_home && own_revision > 0 && own_revision / REVISIONS_SKIPPED != their_revision / REVISIONS_SKIPPED
}

/// Returns the merged version of one identity, and the newest revision of the Region `from` that it includes. Returns
/// `None` if this Region's version stays as it is.
fn merge_one(state: &State, from: &Region, theirs: &IdentityUpdate) -> Option<(IdentityUpdate, u64)> {
    let name = theirs.name.lowercased();
    let own = state.identity_update(&name);
    let (own_revision, own) = own.map_or((0, None), |own| (own.revision, own.identity));
    // This Region's log loss, if `from` may hold lost changes, and the edits made here since that loss.
    let loss = state.log_loss().filter(|loss| loss.sent.contains_key(from));
    let edits = loss.and_then(|loss| loss.edits.get(&name));
    // The newest revision from before the loss that this Region's version includes.
    let base_revision = edits.map_or(own_revision, |edits| edits.base);

    let spans_a_loss = spans_a_loss(state, own_revision, theirs.revision);
    let both_versions = || own.clone().zip(theirs.identity.clone());

    // Choose the merged contents. `None` means that the identity is deleted.
    let mut merged = match (theirs.revision.cmp(&base_revision), edits) {
        // The newer version wins, but keeps only the access keys that neither side has revoked.
        (Ordering::Greater, _) if spans_a_loss => {
            both_versions().map(|(own, theirs)| with_common_access_keys(theirs, &own))
        }
        (Ordering::Less, _) if spans_a_loss => {
            both_versions().map(|(own, theirs)| with_common_access_keys(own, &theirs))
        }
        // This Region's version already includes theirs.
        (Ordering::Less, _) | (Ordering::Equal, Some(_)) => own.clone(),
        // Two changes share a revision if a loss went unrecorded, so either side may hold a revocation.
        (Ordering::Equal, None) => both_versions().map(|(own, theirs)| with_common_access_keys(own, &theirs)),
        // Their version is newer. After a loss here, this Region's edits are applied on top of it.
        (Ordering::Greater, _) => theirs.identity.clone().map(|theirs| match (&own, loss) {
            (Some(own), Some(_)) => reapply_edits(own, edits.map(|edits| &edits.attributes), theirs),
            _ => theirs,
        }),
    };
    // A user or role of a deleted account is deleted too, unless the IAM API has created it since.
    if let IdentityName::User(account, _) | IdentityName::Role(account, _) = name
        && let Some(deletion) = state.deletion_revision(&IdentityName::Account(account))
        && (!state.has(Feature::IamApi) || deletion >= own_revision.max(theirs.revision))
    {
        merged = None;
    }

    let hash = |identity: &Option<Identity>| identity.as_ref().map(contents_hash);
    let equals_own = hash(&merged) == hash(&own);
    let equals_theirs = hash(&merged) == hash(&theirs.identity);
    // If the result is their newer version, it keeps their revision. Any other result that must be stored or sent gets
    // a revision above both sides', so that every Region adopts it.
    let revision = match theirs.revision.cmp(&own_revision) {
        Ordering::Less if equals_own && theirs.revision <= base_revision => return None,
        Ordering::Equal if equals_own && equals_theirs => return None,
        Ordering::Greater if equals_theirs => theirs.revision,
        _ => next_revision(state).max(theirs.revision + 1),
    };
    let update = IdentityUpdate { name: merged.as_ref().map_or(name, Identity::name), revision, identity: merged };
    Some((update, base_revision.max(theirs.revision)))
}

/// Returns `theirs` with the `edited` attributes of `own`. An access key that is inactive in `own` stays inactive even
/// without an edit, because a request to disable an already inactive key is not recorded as one.
fn reapply_edits(own: &Identity, edited: Option<&BTreeSet<IdentityAttribute>>, theirs: Identity) -> Identity {
    let is_edited = |attribute: IdentityAttribute| edited.is_some_and(|edited| edited.contains(&attribute));
    let (own, theirs) = (SplitIdentity::of(own.clone()), SplitIdentity::of(theirs));

    // Take the edited policies from `own`, and the rest from `theirs`. Then do the same for the access keys and the
    // settings.
    let mut policies = theirs.policies;
    policies.retain(|name, _| !is_edited(IdentityAttribute::Policy(name.clone())));
    let own_policies = own.policies.into_iter();
    policies.extend(own_policies.filter(|(name, _)| is_edited(IdentityAttribute::Policy(name.clone()))));

    let is_new = |key: &AccessKey| is_edited(IdentityAttribute::NewAccessKey(key.id.clone()));
    let is_key_edited = |key: &AccessKey| is_new(key) || is_edited(IdentityAttribute::AccessKey(key.id.clone()));
    // An edited access key that their version lacks was deleted there, unless it was created here.
    let survives = |key: &AccessKey| is_new(key) || theirs.keys.iter().any(|other| other.id == key.id);
    let mut keys = own.keys.clone();
    keys.retain(|key| is_key_edited(key) && survives(key));
    for mut key in theirs.keys.into_iter().filter(|key| !is_key_edited(key)) {
        key.active &= own.keys.iter().all(|own| own.id != key.id || own.active);
        keys.push(key);
    }
    keys.truncate(ACCESS_KEYS_MAX);
    keys.sort_by_key(|key| key.created);

    let settings = if is_edited(IdentityAttribute::Settings) { own.settings } else { theirs.settings };
    SplitIdentity { settings, keys, policies }.join()
}

/// Returns `own` with only the access keys that both versions have. A key is active if it is active in both.
fn with_common_access_keys(own: Identity, theirs: &Identity) -> Identity {
    let mut own = SplitIdentity::of(own);
    own.keys.retain_mut(|key| {
        let other = theirs.access_keys().iter().find(|other| other.id == key.id);
        key.active &= other.is_some_and(|other| other.active);
        other.is_some()
    });
    own.join()
}

/// Returns a hash of an identity without its secrets, whose sealed bytes differ between Regions.
pub(crate) fn contents_hash(identity: &Identity) -> u64 {
    let mut identity = identity.clone();
    for (_, secret) in identity.secrets_mut() {
        *secret = SealedMaterial([].into());
    }
    with_encoded(&identity, XxHash3_128::oneshot) as u64
}

/// Records which attributes of an identity `update` is about to change, while a log loss is tracked.
pub(crate) fn record_edit(state: &mut State, update: &IdentityUpdate) {
    if state.log_loss().is_none() {
        return;
    }
    let before = state.identity_update(&update.name);
    let (base_revision, before) = before.map_or((0, None), |before| (before.revision, before.identity));
    log_loss::edit(state, |loss| {
        let edits = loss
            .edits
            .entry(update.name.lowercased())
            .or_insert(IdentityEdits { base: base_revision, attributes: BTreeSet::new() });
        match (before, update.identity.clone()) {
            // A deletion overrides every lost revision.
            (_, None) => edits.base = u64::MAX,
            (Some(before), Some(after)) => {
                edits.attributes.extend(SplitIdentity::of(before).differences(&SplitIdentity::of(after)))
            }
            // A creation does not override a lost version, because the identity file may have repeated it at startup.
            (None, Some(_)) => {}
        }
    });
}

/// Records that an identity includes the lost revisions up to `included_revision`, while a log loss is tracked.
pub(crate) fn record_merge(state: &mut State, name: &IdentityName, included_revision: u64) {
    log_loss::edit(state, |loss| {
        let edits = loss
            .edits
            .entry(name.lowercased())
            .or_insert(IdentityEdits { base: included_revision, attributes: BTreeSet::new() });
        edits.base = edits.base.max(included_revision);
    });
}

/// An identity, split into the attributes that are merged separately.
struct SplitIdentity {
    /// The identity without access keys and policies.
    settings: Identity,
    keys: Vec<AccessKey>,
    /// The inline policies by name, and an empty document for the ARN of each attached policy. No name has a colon.
    policies: BTreeMap<String, StoredPolicy>,
}

impl SplitIdentity {
    fn of(settings: Identity) -> Self {
        let mut split = Self { settings, keys: Vec::new(), policies: BTreeMap::new() };
        split.swap();
        if let Identity::User(User { iam, .. }) | Identity::Role(Role { iam, .. }) = &mut split.settings {
            let attached = std::mem::take(&mut iam.attached).into_iter();
            split.policies.extend(attached.map(|arn| (arn, "".into())));
        }
        split
    }

    /// Reassembles the identity.
    fn join(mut self) -> Identity {
        if let Identity::User(User { iam, .. }) | Identity::Role(Role { iam, .. }) = &mut self.settings {
            iam.attached.extend(self.policies.keys().filter(|name| name.contains(':')).cloned());
            self.policies.retain(|name, _| !name.contains(':'));
        }
        self.swap();
        self.settings
    }

    /// Exchanges `keys` and `policies` with the corresponding fields of `settings`.
    fn swap(&mut self) {
        use std::mem::swap;
        match &mut self.settings {
            Identity::Account(account) => swap(&mut account.access_keys, &mut self.keys),
            Identity::User(user) => {
                swap(&mut user.access_keys, &mut self.keys);
                swap(&mut user.policies, &mut self.policies);
            }
            Identity::Role(role) => swap(&mut role.policies, &mut self.policies),
            Identity::Group(group) => swap(&mut group.policies, &mut self.policies),
            Identity::SessionKey(_)
            | Identity::Policy(_)
            | Identity::InstanceProfile(_)
            | Identity::Organization(_) => {}
        }
    }

    /// Returns the attributes in which a `later` version differs.
    fn differences(&self, later: &Self) -> Vec<IdentityAttribute> {
        let mut attributes = Vec::new();
        if self.settings != later.settings {
            attributes.push(IdentityAttribute::Settings);
        }
        let created = later.keys.iter().filter(|key| self.keys.iter().all(|old| old.id != key.id));
        attributes.extend(created.map(|key| IdentityAttribute::NewAccessKey(key.id.clone())));
        for (one, other) in [(self, later), (later, self)] {
            let keys = one.keys.iter().filter(|key| !other.keys.contains(key));
            attributes.extend(keys.map(|key| IdentityAttribute::AccessKey(key.id.clone())));
            let policies = one.policies.iter().filter(|(name, policy)| other.policies.get(*name) != Some(policy));
            attributes.extend(policies.map(|(name, _)| IdentityAttribute::Policy(name.clone())));
        }
        attributes
    }
}
