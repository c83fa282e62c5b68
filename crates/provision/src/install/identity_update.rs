//! Compares roles, users and managed policies with their stacks, and returns the identities to store.
//!
//! An update keeps an identity's unique ID, creation date, access keys and groups. An update removes a setting only if
//! a template once set it, so a tag that was added with TagRole stays.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_service::successors;
use keyrum_state::{IamSettings, Identity, ManagedPolicy, POLICY_VERSIONS_MAX, Role, State, StoredPolicy, User};
use keyrum_types::UnixMillis;

use super::canonical_name::{has_generated_id, id_of};
use super::difference::Differences;
use super::edits::{BOUNDARY, DESCRIPTION, NAME, PATH, POLICY_DOCUMENT, SESSION_DURATION, TRUST_POLICY};
use super::provenance::SettingKind;
use super::rebinding::Rebinding;
use crate::position::Position;

/// What follows the prefix, such as `AROA`, in the [`successor_id`] of an ID from AWS.
const SUCCESSOR_MARK: &str = "00000000";

/// The identities whose unique ID is not the one that the templates assume, as after a deletion and a new creation.
///
/// Templates are evaluated without the cluster, so `!GetAtt Role.RoleId` yields an *assumed* ID, computed from the
/// role's ARN. If the stored role has another ID, policies and stack outputs must use that one.
pub(super) struct ChangedIds(Vec<ChangedId>);

struct ChangedId {
    assumed: String,
    actual: String,
}

impl ChangedIds {
    /// Compares the templates' identities with those in `state`.
    pub(super) fn find(state: &State, wanted: &[(Position, Identity)]) -> Self {
        let changed = wanted.iter().filter_map(|(_, identity)| {
            let actual = id_of(&state.identity(&identity.name())?.identity)?;
            let assumed = id_of(identity)?;
            (assumed != actual).then(|| ChangedId { assumed: assumed.to_owned(), actual: actual.to_owned() })
        });
        Self(changed.collect())
    }

    /// Returns a policy or an output with the actual IDs.
    pub(super) fn apply(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, id| text.replace(&id.assumed, &id.actual))
    }
}

/// Returns a template's identity as it would be created now. Its unique ID and creation date matter only if it is
/// missing, because [`update`] keeps those of an existing identity.
pub(super) fn prepare(state: &State, identity: &Identity, ids: &ChangedIds, now: UnixMillis) -> Identity {
    let deletion_revision = state.deletion_revision(&identity.name());
    let is_generated = has_generated_id(identity);
    let mut identity = identity.clone();

    // *Bind* the trust policy: replace the ARN of each user or role that exists now by its unique ID. Any other ARN
    // stays, such as that of a role which is created later. The other policies name no principals, and need no binding.
    if let Identity::Role(role) = &mut identity {
        role.trust = StoredPolicy::new(state.bind_policy(&ids.apply(role.trust.text())));
    }

    // Set the creation date, and put the actual IDs into the other policies.
    let (id, created, documents) = match &mut identity {
        Identity::Role(Role { id, created, policies, .. }) | Identity::User(User { id, created, policies, .. }) => {
            (id, created, Vec::from_iter(policies.values_mut()))
        }
        Identity::Policy(ManagedPolicy { id, created, versions, .. }) => {
            versions.values_mut().for_each(|version| version.created = now);
            (id, created, versions.values_mut().map(|version| &mut version.document).collect())
        }
        // Templates define no other kind of identity.
        _ => return identity,
    };
    *created = now;
    for document in documents {
        *document = StoredPolicy::new(ids.apply(document.text()));
    }

    if let Some(revision) = deletion_revision {
        *id = successor_id(id, is_generated, revision);
    }
    identity
}

/// Returns the unique ID for an identity that is created again after a deletion.
///
/// The sessions and grants of the deleted identity must not work for its successor. All digits must be hexadecimal,
/// because `canonical_name::has_generated_id` recognizes a stack's identity by that.
fn successor_id(assumed_id: &str, is_generated: bool, deletion_revision: u64) -> String {
    let start = if is_generated { assumed_id.to_owned() } else { format!("{assumed_id:.4}{SUCCESSOR_MARK}") };
    successors::successor_id(&start, deletion_revision)
}

/// Returns whether `wanted` is another role or user than `existing`, because AWS has given it another unique ID.
pub(super) fn is_replaced(existing: &Identity, wanted: &Identity) -> bool {
    let is_successor = |id: &str| id.get("AROA".len()..).is_some_and(|rest| rest.starts_with(SUCCESSOR_MARK));
    !has_generated_id(wanted)
        && existing.unique_id().is_some_and(|id| Some(id) != wanted.unique_id() && !is_successor(id))
}

/// Notes how `existing` differs from `wanted`, which comes from [`prepare`], and returns it with this start's changes.
/// `template_settings` names the settings that a template has set on this identity, now or earlier.
pub(super) fn update(
    rebinding: Rebinding<'_>,
    existing: &Identity,
    wanted: &Identity,
    template_settings: &BTreeSet<String>,
    differences: &mut Differences,
) -> Identity {
    let mut updated = existing.clone();
    let noun = differences.noun;
    // A permissions boundary is either a document (`boundary`) or a managed policy (`boundary_arn`). A template can
    // only set the latter, so `boundary` is cleared here, and `update_settings` compares the ARN.
    match (&mut updated, wanted) {
        (Identity::Role(role), Identity::Role(wanted)) => {
            differences.note_and_overwrite(NAME, &mut role.name, &wanted.name);
            differences.note_and_overwrite(PATH, &mut role.path, &wanted.path);
            differences.note_and_overwrite(
                SESSION_DURATION,
                &mut role.session_seconds_max,
                &wanted.session_seconds_max,
            );
            update_trust_policy(differences, rebinding, &mut role.trust, &wanted.trust);
            role.tags = differences.merge(SettingKind::Tag, &role.tags, &wanted.tags, template_settings);
            role.policies = merge_policies(differences, rebinding, &role.policies, &wanted.policies, template_settings);
            differences.note_and_overwrite(BOUNDARY, &mut role.boundary, &None);
            update_settings(differences, &mut role.iam, &wanted.iam, template_settings);
        }
        (Identity::User(user), Identity::User(wanted)) => {
            differences.note_and_overwrite(NAME, &mut user.name, &wanted.name);
            differences.note_and_overwrite(PATH, &mut user.path, &wanted.path);
            user.tags = differences.merge(SettingKind::Tag, &user.tags, &wanted.tags, template_settings);
            user.policies = merge_policies(differences, rebinding, &user.policies, &wanted.policies, template_settings);
            differences.note_and_overwrite(BOUNDARY, &mut user.boundary, &None);
            update_settings(differences, &mut user.iam, &wanted.iam, template_settings);
            for group in rebinding.identities.groups_of(&user.iam) {
                let remark = format!("the user was added to the group {} outside the {noun}", group.name);
                differences.remarks.push(remark);
            }
        }
        (Identity::Policy(policy), Identity::Policy(wanted)) => update_policy(differences, rebinding, policy, wanted),
        // The caller found `existing` by the name of `wanted`, which includes the kind, so no other pair occurs.
        _ => {}
    }
    updated
}

/// Replaces a role's `stored` trust policy, unless it differs from `wanted` only in which principals are bound.
fn update_trust_policy(
    differences: &mut Differences,
    rebinding: Rebinding<'_>,
    stored: &mut StoredPolicy,
    wanted: &StoredPolicy,
) {
    // `stored` still has the ARN of any principal that did not exist when it was written. If that principal exists now,
    // `wanted` has its unique ID instead. Bind `stored` again, so that this does not count as an edit of the template.
    if rebinding.identities.bind_policy(stored.text()) == wanted.text() {
        return;
    }
    if let Some(rebound) = rebinding.follow(TRUST_POLICY, stored.text(), wanted.text(), differences) {
        *stored = StoredPolicy::new(rebound);
    }
    differences.note_and_overwrite(TRUST_POLICY, stored, wanted);
}

/// Returns the inline policies after this start. They have no principals, but a condition may test a role's unique ID.
fn merge_policies(
    differences: &mut Differences,
    rebinding: Rebinding<'_>,
    stored: &BTreeMap<String, StoredPolicy>,
    wanted: &BTreeMap<String, StoredPolicy>,
    template_settings: &BTreeSet<String>,
) -> BTreeMap<String, StoredPolicy> {
    for (name, policy) in stored {
        if let Some(wanted) = wanted.get(name) {
            rebinding.follow(&SettingKind::InlinePolicy.named(name), policy.text(), wanted.text(), differences);
        }
    }
    differences.merge(SettingKind::InlinePolicy, stored, wanted, template_settings)
}

/// Updates the settings that roles and users have in common.
fn update_settings(
    differences: &mut Differences,
    iam: &mut IamSettings,
    wanted: &IamSettings,
    template_settings: &BTreeSet<String>,
) {
    differences.note_and_overwrite(DESCRIPTION, &mut iam.description, &wanted.description);
    differences.note_and_overwrite(BOUNDARY, &mut iam.boundary_arn, &wanted.boundary_arn);

    // `merge` compares mappings, so each ARN gets an empty value.
    let attached = |iam: &IamSettings| BTreeMap::from_iter(iam.attached.iter().map(|arn| (arn.clone(), ())));
    let merged = differences.merge(SettingKind::AttachedPolicy, &attached(iam), &attached(wanted), template_settings);
    iam.attached = merged.into_keys().collect();
}

/// Updates a managed policy. As in CloudFormation, a new document becomes the default version, and displaces the oldest
/// if there are too many.
fn update_policy(
    differences: &mut Differences,
    rebinding: Rebinding<'_>,
    policy: &mut ManagedPolicy,
    wanted: &ManagedPolicy,
) {
    differences.note_and_overwrite(NAME, &mut policy.name, &wanted.name);
    differences.note_and_overwrite(PATH, &mut policy.path, &wanted.path);
    differences.note_and_overwrite(DESCRIPTION, &mut policy.description, &wanted.description);

    let version = &wanted.versions[&wanted.default_version];
    let stored = policy.versions.get(&policy.default_version).map_or("", |it| it.document.text());
    rebinding.follow(POLICY_DOCUMENT, stored, version.document.text(), differences);
    if stored != version.document.text() && differences.differs(POLICY_DOCUMENT) {
        // `versions` is ordered by version number, and `last_version` is the highest number ever assigned.
        policy.last_version += 1;
        policy.default_version = policy.last_version;
        policy.versions.insert(policy.last_version, version.clone());
        if policy.versions.len() > POLICY_VERSIONS_MAX {
            policy.versions.pop_first();
        }
    }
}
