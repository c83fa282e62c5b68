//! Keeps an update from removing what the files no longer show, while it applies everything that they do show.
//!
//! For example, a plan destroys one policy of a role, and does not know the new text of another. Before the role is
//! compared with its file, the unknown policy takes its stored value. The update then removes only the destroyed one.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_control::failover::{Gap, GapKind};
use keyrum_state::{Identity, Organization, Role, User};

use super::canonical_name::CanonicalName;
use super::provenance::PartKind;
use crate::catalog::Catalog;
use crate::skip::Part;

/// The parts of keys, roles and users that the files do not show.
pub(super) struct UnknownParts<'c>(BTreeMap<CanonicalName, &'c BTreeSet<Part>>);

impl<'c> UnknownParts<'c> {
    pub(super) fn of(catalog: &'c Catalog) -> Self {
        Self(catalog.unknown.parts.iter().map(|(arn, parts)| (CanonicalName::of_arn(arn), parts)).collect())
    }

    /// Returns those of the resource with an ARN.
    pub(super) fn of_arn(&self, arn: &str) -> PartsOfResource<'c> {
        PartsOfResource(self.0.get(&CanonicalName::of_arn(arn)).copied())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&CanonicalName, PartsOfResource<'c>)> {
        self.0.iter().map(|(name, parts)| (name, PartsOfResource(Some(*parts))))
    }

    /// Gives `wanted` the value that `existing` has for each unknown part.
    pub(super) fn fill_in(&self, wanted: &mut Identity, existing: &Identity) {
        let unknown = PartsOfResource(self.0.get(&CanonicalName::of_identity(wanted)).copied());
        if let (Identity::Role(wanted), Identity::Role(existing), true) =
            (&mut *wanted, existing, unknown.has(&Part::TrustPolicy))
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

        unknown.fill_in(PartKind::Tag, tags, old_tags);
        unknown.fill_in(PartKind::InlinePolicy, policies, old_policies);
        let is_unknown = |arn: &&String| unknown.covers(&PartKind::AttachedPolicy.part(arn));
        iam.attached.extend(old_iam.attached.iter().filter(is_unknown).cloned());

        // A principal that gets its first boundary has the placeholder, which denies everything.
        if let Some(boundary) = &old_iam.boundary_arn
            && (unknown.has(&Part::Boundary) || unknown.has(&Part::AttachedPolicy(Some(boundary.clone()))))
        {
            iam.boundary_arn = Some(boundary.clone());
        }
    }
}

/// The unknown parts of one resource.
#[derive(Clone, Copy)]
pub(super) struct PartsOfResource<'c>(Option<&'c BTreeSet<Part>>);

impl PartsOfResource<'_> {
    pub(super) fn has(self, part: &Part) -> bool {
        self.0.is_some_and(|parts| parts.contains(part))
    }

    /// Returns whether the tag, policy or grant with a name such as `tag team` is among them.
    pub(super) fn covers(self, name: &str) -> bool {
        self.0.into_iter().flatten().any(|part| {
            let (kind, own) = match part {
                Part::Tags => (PartKind::Tag, &None),
                Part::Grant(id) => (PartKind::Grant, id),
                Part::InlinePolicy(name) => (PartKind::InlinePolicy, name),
                Part::AttachedPolicy(arn) => (PartKind::AttachedPolicy, arn),
                Part::KeyPolicy | Part::KeyState | Part::TrustPolicy | Part::Boundary => return false,
            };
            own.as_ref().map_or(kind.is_kind_of(name), |own| kind.part(own) == name)
        })
    }

    /// Adds the `existing` tags, policies or grants that are unknown to the `wanted` ones.
    pub(super) fn fill_in<V: Clone>(
        self,
        kind: PartKind,
        wanted: &mut BTreeMap<String, V>,
        existing: &BTreeMap<String, V>,
    ) {
        for (name, value) in existing.iter().filter(|(name, _)| self.covers(&kind.part(name))) {
            wanted.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
}

/// Returns the files' organization, with the `stored` policies and units that they do not show. The failover check would
/// take such a unit for a known one, so each comes with a gap.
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
