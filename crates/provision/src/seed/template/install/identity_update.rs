//! Compares roles, users and managed policies with their CloudFormation templates, and returns the identities to store.
//! Here, an *identity* is one of those three kinds, which is narrower than in the glossary.
//!
//! `install` passes each of the templates' identities to [`prepare`], and then to [`update`] if it exists already. An
//! update keeps an identity's unique ID, creation date, access keys and groups. An identity's *parts* are its tags and
//! policies, with names such as `tag team` and `inline policy audit`. An update removes a part only if a template once
//! set it, so a tag that was added with TagRole stays.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::{IamSettings, Identity, ManagedPolicy, POLICY_VERSIONS_MAX, Role, State, StoredPolicy, User};
use keyrum_types::UnixMillis;

use super::difference::Differences;
use super::provenance::PartKind;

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
    pub(super) fn find<'a>(state: &State, wanted: impl Iterator<Item = &'a Identity>) -> Self {
        let changed = wanted.filter_map(|identity| {
            let actual = state.identity(&identity.name())?.identity.unique_id()?;
            let assumed = identity.unique_id()?;
            (assumed != actual).then(|| ChangedId { assumed: assumed.to_owned(), actual: actual.to_owned() })
        });
        Self(changed.collect())
    }

    /// Returns a policy or an output with the actual IDs.
    pub(super) fn apply(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, id| text.replace(&id.assumed, &id.actual))
    }
}

/// Returns a template's identity as it would be created now.
pub(super) fn prepare(state: &State, identity: &Identity, ids: &ChangedIds, now: UnixMillis) -> Identity {
    let deletion = state.deletion_revision(&identity.name());
    let mut identity = identity.clone();

    // A stored trust policy names its principals by their unique IDs.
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
        _ => return identity,
    };
    *created = now;
    for document in documents {
        *document = StoredPolicy::new(ids.apply(document.text()));
    }

    // The sessions and grants of a deleted identity must not work for its successor. The ID's last 9 digits therefore
    // become the deletion's *revision*, its number among the changes to identities.
    if let Some(revision) = deletion {
        *id = format!("{id:.12}{revision:09X}");
    }
    identity
}

/// Returns `existing` with the properties of `wanted`, and the differences. `parts` are those that a template has set.
pub(super) fn update(
    state: &State,
    existing: &Identity,
    wanted: &Identity,
    parts: &BTreeSet<String>,
) -> (Identity, Differences) {
    let mut updated = existing.clone();
    let mut found = Differences::default();
    // A permissions boundary is either a document (`boundary`) or a managed policy (`boundary_arn`). A template can
    // only set the latter, so `boundary` is cleared here, and `update_settings` compares the ARN.
    match (&mut updated, wanted) {
        (Identity::Role(role), Identity::Role(wanted)) => {
            found.set("name", &mut role.name, &wanted.name);
            found.set("path", &mut role.path, &wanted.path);
            found.set("maximum session duration", &mut role.session_seconds_max, &wanted.session_seconds_max);
            if state.bind_policy(role.trust.text()) != wanted.trust.text() {
                found.set("trust policy", &mut role.trust, &wanted.trust);
            }
            role.tags = found.merge(PartKind::Tag, &role.tags, &wanted.tags, parts);
            role.policies = found.merge(PartKind::InlinePolicy, &role.policies, &wanted.policies, parts);
            found.set("permissions boundary", &mut role.boundary, &None);
            update_settings(&mut found, &mut role.iam, &wanted.iam, parts);
        }
        (Identity::User(user), Identity::User(wanted)) => {
            found.set("name", &mut user.name, &wanted.name);
            found.set("path", &mut user.path, &wanted.path);
            user.tags = found.merge(PartKind::Tag, &user.tags, &wanted.tags, parts);
            user.policies = found.merge(PartKind::InlinePolicy, &user.policies, &wanted.policies, parts);
            found.set("permissions boundary", &mut user.boundary, &None);
            update_settings(&mut found, &mut user.iam, &wanted.iam, parts);
            for group in state.groups_of(&user.iam) {
                found.remarks.push(format!("the user was added to the group {} outside the template", group.name));
            }
        }
        (Identity::Policy(policy), Identity::Policy(wanted)) => update_policy(&mut found, policy, wanted),
        _ => {}
    }
    (updated, found)
}

/// Updates the settings that roles and users have in common.
fn update_settings(found: &mut Differences, iam: &mut IamSettings, wanted: &IamSettings, parts: &BTreeSet<String>) {
    found.set("description", &mut iam.description, &wanted.description);
    found.set("permissions boundary", &mut iam.boundary_arn, &wanted.boundary_arn);

    // `merge` compares mappings, so each ARN gets an empty value.
    let attached = |iam: &IamSettings| BTreeMap::from_iter(iam.attached.iter().map(|arn| (arn.clone(), ())));
    iam.attached =
        found.merge(PartKind::AttachedPolicy, &attached(iam), &attached(wanted), parts).into_keys().collect();
}

/// As in CloudFormation, a new document becomes the default version, and displaces the oldest if there are too many.
fn update_policy(found: &mut Differences, policy: &mut ManagedPolicy, wanted: &ManagedPolicy) {
    found.set("name", &mut policy.name, &wanted.name);
    found.set("path", &mut policy.path, &wanted.path);
    found.set("description", &mut policy.description, &wanted.description);

    let version = &wanted.versions[&wanted.default_version];
    if policy.versions.get(&policy.default_version).is_none_or(|current| current.document != version.document) {
        found.differs("policy document");
        policy.last_version += 1;
        policy.default_version = policy.last_version;
        policy.versions.insert(policy.last_version, version.clone());
        if policy.versions.len() > POLICY_VERSIONS_MAX {
            policy.versions.pop_first();
        }
    }
}
