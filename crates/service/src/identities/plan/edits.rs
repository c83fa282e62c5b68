//! Defines the properties of a plan's identities for the [`Baseline`], and applies the edited ones to an identity.
//!
//! An access key is a resource of its own, so that it stays disabled or deleted if the file renames its user.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_state::{Identity, IdentityName, SESSION_SECONDS_MIN, State, StoredPolicy};
use keyrum_types::AccountId;

use super::{AccessKeyPlan, PlannedIdentity, organization};
use crate::baseline::{Baseline, DEFINITION, Definition, Edits, ITS_DEFINITION, UpdateScope};
use crate::identities::{IdentityError, IdentityManager, NewAccessKey};

const ALIAS: &str = "alias";
const ORGANIZATION: &str = "organization";
const PATH: &str = "path";
const BOUNDARY: &str = "boundary";
pub(super) const TRUST: &str = "trust";
const SESSION_SECONDS: &str = "max_session_seconds";
const TAG_PREFIX: &str = "tag ";
const POLICY_PREFIX: &str = "policy ";

const OWNER: &str = "owner";
pub(super) const ACTIVE: &str = "active";
const SECRET: &str = "secret";
/// Pending while a disabled access key moves to another owner, or is out of the file. No file sets it.
pub(super) const DISABLED: &str = "disabled";

/// The start of an access key's name in the baseline.
pub(super) const KEY_PREFIX: &str = "declared access key ";

/// The start of the resource of an account, user or role.
pub(super) const DECLARED_PREFIX: &str = "declared ";

/// Returns the name in the baseline of an identity that an identity file declares.
pub fn declared_resource(name: &IdentityName) -> String {
    match name.lowercased() {
        IdentityName::Account(account) => format!("{DECLARED_PREFIX}{account}"),
        IdentityName::User(account, name) => format!("{DECLARED_PREFIX}{account}:user/{name}"),
        IdentityName::Role(account, name) => format!("{DECLARED_PREFIX}{account}:role/{name}"),
        IdentityName::AccessKey(id) => format!("{KEY_PREFIX}{id}"),
        // A Terraform state's organization has this name too, so that either can take over from the other.
        IdentityName::Organization => "organization".to_owned(),
        // No file declares these.
        IdentityName::SessionKey(_)
        | IdentityName::Policy(..)
        | IdentityName::Group(..)
        | IdentityName::InstanceProfile(..) => String::new(),
    }
}

pub(super) fn key_resource(id: &str) -> String {
    declared_resource(&IdentityName::AccessKey(id.to_owned()))
}

/// The changes to one identity of a plan.
pub(super) struct IdentityEdit<'p> {
    pub(super) planned: &'p PlannedIdentity<'p>,
    pub(super) edits: Edits,
    keys: Vec<KeyEdit<'p>>,
}

/// The changes to one access key.
struct KeyEdit<'p> {
    plan: &'p AccessKeyPlan,
    /// Whether to create the key if its owner lacks it.
    is_created: bool,
    active: Option<bool>,
    has_new_secret: bool,
}

impl<'p> IdentityEdit<'p> {
    /// Finds the changes to an identity. `state` is the one in which `baseline` was read.
    pub(super) fn find(planned: &'p PlannedIdentity<'p>, state: &State, baseline: &Baseline) -> Self {
        let name = planned.name();
        let edits = baseline.edits(&declared_resource(&name));
        let may_add_keys =
            baseline.scope() != UpdateScope::Nothing && (edits.are_known() || state.identity(&name).is_none());

        let key_edit = |plan: &'p AccessKeyPlan| {
            let edits = baseline.edits(&key_resource(&plan.id));
            let is_new = may_add_keys && !edits.are_known();
            let (is_created, was_disabled) = match state.access_key(&plan.id) {
                Some((key, owner, _)) if owner.name().lowercased() != name.lowercased() => {
                    (is_new || edits.has(OWNER), !key.active)
                }
                Some(_) => (false, false),
                // `identity apply` may have created a new key of the file, and the API deleted it since.
                None if is_new => (state.deletion_revision(&IdentityName::AccessKey(plan.id.clone())).is_none(), false),
                None => (edits.has(DEFINITION), false),
            };

            let active = if edits.has(ACTIVE) {
                Some(plan.active)
            } else {
                (was_disabled || edits.has(DISABLED) || is_new && !plan.active).then_some(false)
            };
            KeyEdit { plan, is_created, active, has_new_secret: edits.has(SECRET) }
        };
        let mut keys = Vec::from_iter(planned.access_keys().iter().map(key_edit));
        keys.retain(|key| key.is_created || key.active.is_some() || key.has_new_secret);
        Self { planned, edits, keys }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.edits.has_any() && self.keys.is_empty()
    }

    /// Returns the properties of access keys that change although their digests do not, each with its resource.
    pub(super) fn further_changes(&self) -> Vec<(String, String)> {
        let mut changes = Vec::new();
        for key in &self.keys {
            if key.is_created {
                changes.push((key_resource(&key.plan.id), DEFINITION.to_owned()));
            }
            if key.active == Some(false) {
                changes.push((key_resource(&key.plan.id), DISABLED.to_owned()));
            }
        }
        changes
    }
}

/// Returns whether an edit takes an access key from its present owner.
pub(super) fn takes_key(id: &str, owner: &IdentityName, baseline: &Baseline) -> bool {
    let resource = key_resource(id);
    let edits = baseline.edits(&resource);
    if baseline.is_undefined(&resource) {
        return edits.has(DEFINITION);
    }
    edits.has(OWNER) && !baseline.has(&resource, OWNER, &declared_resource(owner))
}

impl IdentityManager {
    /// Returns the definitions of identities and their access keys, by resource.
    pub(super) fn definitions(&self, plan: &[PlannedIdentity<'_>], sources: &str) -> BTreeMap<String, Definition> {
        let token_key = self.secrets.keyring().token_key();
        let mut definitions = BTreeMap::new();
        for planned in plan {
            let resource = declared_resource(&planned.name());
            for key in planned.access_keys() {
                let mut definition = Definition::new(sources);
                definition.set(OWNER, &resource);
                // Only a MAC of the secret is hashed, so that nobody without the domain key can test a guess.
                if let Some(secret) = &key.secret {
                    definition.set(SECRET, token_key.issue(&[b"baseline", key.id.as_bytes(), secret.as_bytes()], &[]));
                }
                // This digest outlasts a removal, so that putting a key back does not count as enabling it.
                definition.continue_with(ITS_DEFINITION);
                definition.set(ACTIVE, key.active.to_string());
                definitions.insert(key_resource(&key.id), definition);
            }
            definitions.insert(resource, define(planned, sources));
        }
        definitions
    }

    /// Returns an identity with its edits, or a new one if none is `existing`. Adds new secrets to `generated`.
    pub(super) fn edited(
        &self,
        state: &State,
        edit: &IdentityEdit<'_>,
        existing: Option<&Identity>,
        generated: &mut Vec<NewAccessKey>,
    ) -> Result<Identity, IdentityError> {
        let mut keys = existing.map_or(&[][..], Identity::access_keys).to_vec();
        for &KeyEdit { plan, is_created, active, has_new_secret } in &edit.keys {
            let account: AccountId = edit.planned.name().account().expect("an access key's owner has an account");
            match keys.iter().position(|key| key.id == plan.id) {
                Some(index) => {
                    let active = active.unwrap_or(keys[index].active);
                    if has_new_secret {
                        keys[index] = self.planned_key(account, plan, &keys, generated)?;
                    }
                    keys[index].active = active;
                }
                None if is_created => {
                    let mut key = self.planned_key(account, plan, &[], generated)?;
                    key.active = active.unwrap_or(plan.active);
                    keys.push(key);
                }
                None => {}
            }
        }

        let wanted =
            edit.planned.to_identity(existing, keys, |prefix| self.declared_unique_id(prefix, &edit.planned.name()));
        Ok(match existing {
            Some(existing) => with_edits(state, existing.clone(), wanted, &edit.edits),
            None => wanted,
        })
    }
}

fn define(planned: &PlannedIdentity<'_>, sources: &str) -> Definition {
    let mut definition = Definition::new(sources);
    let (path, tags, policies, boundary) = match planned {
        PlannedIdentity::Organization(plan) => {
            organization::define(plan, &mut definition);
            return definition;
        }
        PlannedIdentity::Account(plan) => {
            definition.set(ALIAS, plan.alias.as_deref().unwrap_or_default());
            definition.set(ORGANIZATION, plan.organization.as_deref().unwrap_or_default());
            return definition;
        }
        PlannedIdentity::User(_, plan) => (&plan.path, &plan.tags, &plan.policies, &plan.boundary),
        PlannedIdentity::Role(_, plan) => {
            definition.set_policy(TRUST, &plan.trust);
            definition.set(SESSION_SECONDS, plan.session_seconds_max.unwrap_or(SESSION_SECONDS_MIN).to_string());
            (&plan.path, &plan.tags, &plan.policies, &plan.boundary)
        }
    };

    definition.set(PATH, path);
    definition.set_policy(BOUNDARY, boundary.as_deref().unwrap_or_default());
    for (name, value) in tags {
        definition.set(format!("{TAG_PREFIX}{name}"), value);
    }
    for (name, document) in policies {
        definition.set_policy(format!("{POLICY_PREFIX}{name}"), document);
    }
    definition
}

/// Returns `identity` with the access keys and the edited properties of `wanted`.
fn with_edits(state: &State, mut identity: Identity, wanted: Identity, edits: &Edits) -> Identity {
    match (&mut identity, wanted) {
        (Identity::Organization(existing), Identity::Organization(wanted)) => {
            *existing = organization::edited(existing, &wanted, edits);
        }
        (Identity::Account(account), Identity::Account(wanted)) => {
            account.access_keys = wanted.access_keys;
            overwrite(&mut account.alias, wanted.alias, ALIAS, edits);
            overwrite(&mut account.organization, wanted.organization, ORGANIZATION, edits);
        }
        (Identity::User(user), Identity::User(wanted)) => {
            user.access_keys = wanted.access_keys;
            overwrite(&mut user.path, wanted.path, PATH, edits);
            merge(&mut user.tags, &wanted.tags, TAG_PREFIX, edits);
            merge(&mut user.policies, &wanted.policies, POLICY_PREFIX, edits);
            overwrite_boundary(&mut user.boundary, &mut user.iam.boundary_arn, wanted.boundary, edits);
        }
        (Identity::Role(role), Identity::Role(wanted)) => {
            overwrite(&mut role.trust, StoredPolicy::new(state.bind_policy(wanted.trust.text())), TRUST, edits);
            overwrite(&mut role.session_seconds_max, wanted.session_seconds_max, SESSION_SECONDS, edits);
            overwrite(&mut role.path, wanted.path, PATH, edits);
            merge(&mut role.tags, &wanted.tags, TAG_PREFIX, edits);
            merge(&mut role.policies, &wanted.policies, POLICY_PREFIX, edits);
            overwrite_boundary(&mut role.boundary, &mut role.iam.boundary_arn, wanted.boundary, edits);
        }
        _ => unreachable!("an identity was looked up by its kind and name"),
    }
    identity
}

fn overwrite<T>(current: &mut T, wanted: T, property: &str, edits: &Edits) {
    if edits.applies(property) {
        *current = wanted;
    }
}

/// Overwrites a permissions boundary. A managed policy that the API has made the boundary gives way only to a new one.
fn overwrite_boundary(
    document: &mut Option<StoredPolicy>,
    arn: &mut Option<String>,
    wanted: Option<StoredPolicy>,
    edits: &Edits,
) {
    if wanted.is_some() {
        overwrite(arn, None, BOUNDARY, edits);
    }
    overwrite(document, wanted, BOUNDARY, edits);
}

/// Sets or removes each edited entry of a map. An entry's property is its name after `prefix`.
pub(super) fn merge<V: Clone>(
    current: &mut BTreeMap<String, V>,
    wanted: &BTreeMap<String, V>,
    prefix: &str,
    edits: &Edits,
) {
    let names = BTreeSet::from_iter(current.keys().chain(wanted.keys()).cloned());
    for name in names.into_iter().filter(|name| edits.applies(&format!("{prefix}{name}"))) {
        match wanted.get(&name) {
            Some(value) => current.insert(name, value.clone()),
            None => current.remove(&name),
        };
    }
}
