//! Keeps an update from removing what the files no longer show, while it applies everything that they do show.
//!
//! For example, a plan destroys one policy of a role, and does not know the new text of another. Before the role is
//! compared with its file, the unknown policy takes its stored value. The update then removes only the destroyed one.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_control::failover::{Gap, GapKind};
use keyrum_state::{Identity, Organization, Role, User};

use super::canonical_name::CanonicalName;
use super::provenance::SettingKind;
use crate::catalog::Catalog;
use crate::skip::Setting;

/// The settings of keys, roles and users that the files do not show.
pub(super) struct UnknownSettings<'c>(BTreeMap<CanonicalName, &'c BTreeSet<Setting>>);

impl<'c> UnknownSettings<'c> {
    pub(super) fn of(catalog: &'c Catalog) -> Self {
        Self(catalog.unknown.settings.iter().map(|(arn, settings)| (CanonicalName::of_arn(arn), settings)).collect())
    }

    /// Returns those of the resource with an ARN.
    pub(super) fn of_arn(&self, arn: &str) -> SettingsOfResource<'c> {
        SettingsOfResource(self.0.get(&CanonicalName::of_arn(arn)).copied())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&CanonicalName, SettingsOfResource<'c>)> {
        self.0.iter().map(|(name, settings)| (name, SettingsOfResource(Some(*settings))))
    }

    /// Gives `wanted` the value that `existing` has for each unknown setting.
    pub(super) fn fill_in(&self, wanted: &mut Identity, existing: &Identity) {
        let unknown = SettingsOfResource(self.0.get(&CanonicalName::of_identity(wanted)).copied());
        if let (Identity::Role(wanted), Identity::Role(existing), true) =
            (&mut *wanted, existing, unknown.has(&Setting::TrustPolicy))
        {
            wanted.trust = existing.trust.clone();
        }
        let (
            Identity::Role(Role { tags, policies, iam, .. }) | Identity::User(User { tags, policies, iam, .. }),
            Identity::Role(Role { tags: old_tags, policies: old_policies, iam: old_iam, .. })
            | Identity::User(User { tags: old_tags, policies: old_policies, iam: old_iam, .. }),
        ) = (wanted, existing)
        else {
            return;
        };

        unknown.fill_in(SettingKind::Tag, tags, old_tags);
        unknown.fill_in(SettingKind::InlinePolicy, policies, old_policies);
        let is_unknown = |arn: &&String| unknown.covers(&SettingKind::AttachedPolicy.named(arn));
        iam.attached.extend(old_iam.attached.iter().filter(is_unknown).cloned());

        // A principal that gets its first boundary has the placeholder, which denies everything.
        if let Some(boundary) = &old_iam.boundary_arn
            && (unknown.has(&Setting::Boundary) || unknown.has(&Setting::AttachedPolicy(Some(boundary.clone()))))
        {
            iam.boundary_arn = Some(boundary.clone());
        }
    }
}

/// The unknown settings of one resource.
#[derive(Clone, Copy)]
pub(super) struct SettingsOfResource<'c>(Option<&'c BTreeSet<Setting>>);

impl SettingsOfResource<'_> {
    pub(super) fn has(self, setting: &Setting) -> bool {
        self.0.is_some_and(|settings| settings.contains(setting))
    }

    /// Returns whether the tag, policy or grant with a name such as `tag team` is among them.
    pub(super) fn covers(self, name: &str) -> bool {
        self.0.into_iter().flatten().any(|setting| {
            let (kind, own) = match setting {
                Setting::Tags => (SettingKind::Tag, &None),
                Setting::Grant(id) => (SettingKind::Grant, id),
                Setting::InlinePolicy(name) => (SettingKind::InlinePolicy, name),
                Setting::AttachedPolicy(arn) => (SettingKind::AttachedPolicy, arn),
                Setting::KeyPolicy | Setting::KeyState | Setting::TrustPolicy | Setting::Boundary => return false,
            };
            own.as_ref().map_or(kind.is_kind_of(name), |own| kind.named(own) == name)
        })
    }

    /// Adds the `existing` tags, policies or grants that are unknown to the `wanted` ones.
    pub(super) fn fill_in<V: Clone>(
        self,
        kind: SettingKind,
        wanted: &mut BTreeMap<String, V>,
        existing: &BTreeMap<String, V>,
    ) {
        for (name, value) in existing.iter().filter(|(name, _)| self.covers(&kind.named(name))) {
            wanted.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
}

/// Returns the files' organization, with the `stored` policies and units that they do not show. The failover check
/// would take such a unit for a known one, so each comes with a gap.
pub(super) fn fill_in_organization(
    wanted: &Organization,
    stored: Option<&Organization>,
    catalog: &Catalog,
) -> (Organization, Vec<Gap>) {
    let mut organization = wanted.clone();
    let mut gaps = Vec::new();
    let Some(stored) = stored.filter(|stored| stored.id == wanted.id) else {
        return (organization, gaps);
    };

    for policy in &stored.policies {
        let id = policy.arn.rsplit('/').next().unwrap_or_default();
        if let Some(targets) = catalog.unknown.control_policies.get(id) {
            organization.add_policy(policy.clone(), targets.iter().cloned());
            let restricted = targets.iter().filter(|target| stored.restricted_targets.contains(*target));
            organization.restricted_targets.extend(restricted.cloned());
        }
    }

    for account in wanted.unplaced_members() {
        if let Some(units @ Some(_)) = stored.members.get(&account) {
            organization.members.insert(account, units.clone());
            let reason =
                format!("No file shows the organizational unit of account {account}, so it keeps its earlier one");
            gaps.push(Gap::new(account.to_string(), GapKind::Permissions, reason));
        }
    }
    (organization, gaps)
}
