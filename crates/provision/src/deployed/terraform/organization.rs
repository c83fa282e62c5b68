//! Reads an organization and its control policies from the resources of AWS Organizations, which may be in any of the
//! states.
//!
//! A policy that can stop the use of a key is either loaded or a gap. The exception is one that no resource attaches
//! although the files have attachments, which has no effect. If the organization's tree is ambiguous, nothing is loaded.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{ControlKind, Element, Policy, PolicyKind, RawPolicy, RawStatement, matches_wildcards};
use keyrum_state::{ControlPolicy, Organization, UNIT_DEPTH_MAX, check_organization};
use keyrum_types::{AccountId, resource_of};
use serde_json::{Value, json};

use super::instance::{Instance, Kind, OrganizationKind};
use super::{Reading, values_of};
use crate::defaults::OrganizationUse;
use crate::deployed::report::{Definition, Report};
use crate::error::SeedFileError;
use crate::skip::{Harmless, Kept, Skip};
use crate::unread::{Rule, control_kind};

/// The services whose requests Keyrum authorizes.
const SERVICES: [&str; 4] = ["kms", "sts", "iam", "tag"];

/// The ID of the service control policy `FullAWSAccess`.
const FULL_ACCESS_ID: &str = "p-FullAWSAccess";

/// The ID of the resource control policy `RCPFullAWSAccess`, which cannot be detached.
const FULL_RESOURCE_ACCESS_ID: &str = "p-RCPFullAWSAccess";

/// The policies that AWS attaches, which allow everything.
const FULL_ACCESS_IDS: [&str; 2] = [FULL_ACCESS_ID, FULL_RESOURCE_ACCESS_ID];

const UNKNOWN_ID: &str = "one of its IDs is not known yet";

/// A resource, with its place.
struct Resource<'a> {
    definition: Definition,
    instance: &'a Instance,
}

/// The resource that keeps the organization from being loaded, and the reason.
type Obstacle<'r> = (&'r Resource<'r>, String);

/// The resources of AWS Organizations in all states and plans.
#[derive(Default)]
struct Resources<'a> {
    tree: Vec<Resource<'a>>,
    policies: Vec<Resource<'a>>,
    /// The attachments that a plan deletes, replaces or changes, as they are before it.
    previous_attachments: Vec<Resource<'a>>,
    /// Likewise, the policies.
    previous_policies: Vec<Resource<'a>>,
}

/// An organization, and what became of the policies that it lacks.
struct Loaded<'r> {
    organization: Organization,
    skips: Vec<(&'r Resource<'r>, Skip)>,
    /// The policies that have no effect, because no resource attaches them.
    unattached: Vec<&'r Resource<'r>>,
}

/// Returns the organization, if it is `wanted` and can be loaded, and reports the policies that stay gaps.
pub(in crate::deployed) fn load<'a>(
    readings: impl Iterator<Item = &'a Reading<'a>>,
    wanted: OrganizationUse,
    report: &mut Report,
) -> Result<Option<Organization>, SeedFileError> {
    let mut resources = Resources::default();
    for Reading(context) in readings {
        let resource = |instance: &'a Instance| Resource { definition: context.definition(instance), instance };
        resources.tree.extend(context.state.organization.iter().map(resource));
        let policies = context.state.instances.iter().filter(|instance| instance.kind == Kind::ControlPolicy);
        resources.policies.extend(policies.map(resource));
        let previous = |kind: Kind| context.state.previous.iter().filter(move |it| it.kind == kind).map(resource);
        resources.previous_attachments.extend(previous(Kind::Organization(OrganizationKind::Attachment)));
        resources.previous_policies.extend(previous(Kind::ControlPolicy));
    }

    let is_wanted = matches!(wanted, OrganizationUse::Load);
    if is_wanted && let Some((unit, problem)) = resources.unit_with_two_parents() {
        return Err(SeedFileError::invalid(&report.position(&unit.definition), problem));
    }
    resources.report_missing_policies(report);
    resources.report_lost_allows(report);
    resources.policies.iter().for_each(|policy| report.possible_gap(&policy.definition));

    let reason = match is_wanted.then(|| resources.read()) {
        Some(Ok(Some(Loaded { organization, skips, unattached }))) => {
            for policy in unattached {
                let warning = "it is ignored, because no state attaches it";
                report.skip_with_warning(&policy.definition, Skip::harmless(Harmless::NoEffectInAws), warning);
            }
            skips.into_iter().for_each(|(policy, skip)| report.skip(&policy.definition, skip));
            return Ok(Some(organization));
        }
        Some(Ok(None)) => "it is not loaded, because no state has the aws_organizations_organization",
        Some(Err((resource, reason))) => {
            let warning = format!("the organization is not loaded, because {reason}");
            report.skip_with_warning(&resource.definition, Skip::harmless(Harmless::CoveredElsewhere), &warning);
            "it is not loaded, because its organization is not"
        }
        None => "it is not loaded, because of --load-organization=false or the identity file's organization",
    };

    resources.policies.iter().for_each(|policy| report.skip(&policy.definition, policy.skip(reason)));
    resources
        .tree
        .iter()
        .for_each(|resource| report.skip(&resource.definition, Skip::harmless(Harmless::OtherService)));
    Ok(None)
}

impl Resource<'_> {
    /// Returns the ID at the end of the ARN.
    fn id(&self) -> Option<&str> {
        resource_of(self.instance.text("arn")?)?.rsplit('/').next()
    }

    /// Returns whether the ARN is that of a resource in this organization.
    fn is_in(&self, organization: &str) -> bool {
        let resource = self.instance.text("arn").and_then(resource_of);
        resource.is_some_and(|resource| resource.split('/').nth(1) == Some(organization))
    }

    /// Returns the value of an attribute without which the organization cannot be loaded.
    fn require(&self, name: &str) -> Result<&str, Obstacle<'_>> {
        self.instance.text(name).ok_or_else(|| (self, UNKNOWN_ID.to_owned()))
    }

    /// Returns the policy's ID and the target of this attachment.
    fn attachment(&self) -> Option<(&str, &str)> {
        self.instance.text("policy_id").zip(self.instance.text("target_id"))
    }

    /// Returns whether this is a service control policy with an Allow. An unknown or malformed one may have one.
    fn may_allow(&self) -> bool {
        let parsed =
            self.instance.text("content").and_then(|text| Policy::parse(text, PolicyKind::ServiceControl).ok());
        control_kind(self.instance.text("type")) == Some(ControlKind::Service)
            && parsed.is_none_or(|policy| policy.has_allow())
    }

    /// Returns whether this is a service control policy that allows everything.
    fn gives_full_access(&self) -> bool {
        let parsed =
            self.instance.text("content").and_then(|text| Policy::parse(text, PolicyKind::ServiceControl).ok());
        control_kind(self.instance.text("type")) == Some(ControlKind::Service)
            && parsed.is_some_and(|policy| policy.gives_full_access())
    }

    /// Returns the skip of this policy, which is a gap if it can stop the use of a key.
    fn skip(&self, reason: &str) -> Skip {
        match Rule::OrganizationPolicy.effect(|name| values_of(self.instance, name)) {
            Some(_) => Skip::permissions(None, reason),
            None => Skip::harmless(Harmless::NotAboutKms),
        }
    }

    /// Returns this policy as it is stored, or `None` if nothing in it concerns Keyrum. The error is why it cannot be
    /// loaded.
    fn policy(&self, kind: ControlKind, organization: &str) -> Result<Option<ControlPolicy>, String> {
        let (Some(arn), Some(text)) = (self.instance.text("arn"), self.instance.text("content")) else {
            return Err("its ID or its content is not known yet".to_owned());
        };
        if !self.is_in(organization) {
            return Err(format!("it does not belong to {organization}"));
        }
        let parsed = Policy::parse(text, kind.policy_kind());
        let parsed = parsed.map_err(|error| format!("it is malformed: {}", error.message().trim_end_matches('.')))?;
        let raw = RawPolicy::parse(text).ok_or("it is not JSON")?;

        let name = self.definition.address.clone();
        let document = without_other_services(&raw, kind, !parsed.gives_full_access());
        Ok(document.map(|document| ControlPolicy { kind, name, arn: arn.to_owned(), document: document.into() }))
    }
}

impl Resources<'_> {
    fn of(&self, kind: OrganizationKind) -> impl Iterator<Item = &Resource<'_>> {
        self.tree.iter().filter(move |resource| resource.instance.kind == Kind::Organization(kind))
    }

    /// Returns the organization with its policies, or `None` if no state has one.
    fn read(&self) -> Result<Option<Loaded<'_>>, Obstacle<'_>> {
        let Some(main) = self.of(OrganizationKind::Organization).next() else {
            return Ok(None);
        };
        if let Some(other) = self.of(OrganizationKind::Organization).find(|other| other.id() != main.id()) {
            return Err((other, "the states have several organizations".to_owned()));
        }

        let mut loaded = Loaded { organization: self.tree(main)?, skips: Vec::new(), unattached: Vec::new() };
        let targets = self.targets()?;
        for resource in &self.policies {
            let Some(kind) = control_kind(resource.instance.text("type")) else {
                loaded.skips.push((resource, Skip::harmless(Harmless::NotAboutKms)));
                continue;
            };
            let own_targets = resource.id().and_then(|id| targets.get(id));
            let left_out = |reason: &str| resource.skip(&format!("it is not loaded, because {reason}"));

            let skip = match (resource.policy(kind, &loaded.organization.id), own_targets) {
                _ if !is_enabled(main.instance, kind) => {
                    left_out(&format!("{} does not show {} as enabled", main.definition.address, kind.type_name()))
                }
                (Ok(None), _) => Skip::harmless(Harmless::NotAboutKms),
                (Err(reason), _) => {
                    let kept =
                        resource.id().zip(own_targets).map(|(id, to)| Kept::ControlPolicy(id.into(), to.clone()));
                    left_out(&reason).keeping(kept)
                }
                (Ok(Some(_)), None) if targets.is_empty() => {
                    left_out("no state has any aws_organizations_policy_attachment; load the state that attaches it")
                }
                (Ok(Some(_)), None) => {
                    loaded.unattached.push(resource);
                    continue;
                }
                (Ok(Some(policy)), Some(targets)) => {
                    loaded.organization.add_policy(policy, targets.iter().cloned());
                    continue;
                }
            };
            loaded.skips.push((resource, skip));
        }

        // A state cannot show that AWS's own attachment was removed, but an allow-list has no effect otherwise.
        let with_full_access = self.full_access_ids().into_iter().filter_map(|id| targets.get(id)).flatten();
        loaded.organization.restrict_targets(&with_full_access.map(String::as_str).collect());

        loaded.organization.check_size().map_err(|problem| (main, problem))?;
        check_organization(&loaded.organization).map_err(|problem| (main, problem))?;
        Ok(Some(loaded))
    }

    /// Returns the organization that `main` describes, with its members and without policies.
    fn tree<'r>(&'r self, main: &'r Resource<'r>) -> Result<Organization, Obstacle<'r>> {
        let unknown = |resource: &'r Resource<'r>| (resource, UNKNOWN_ID.to_owned());
        let root = main.instance.items("roots").first().and_then(|root| root["id"].as_str());
        let management_account = main.require("master_account_id")?.parse::<AccountId>().ok();
        let (Some(id), Some(root), Some(management_account)) = (main.id(), root, management_account) else {
            return Err(unknown(main));
        };
        if main.instance.is_unknown("accounts") {
            return Err(unknown(main));
        }

        // The parent of each unit and account. The state has none for an invited account.
        let mut parents = BTreeMap::new();
        for resource in self.of(OrganizationKind::Unit).chain(self.of(OrganizationKind::Account)) {
            let own = resource.id().ok_or_else(|| unknown(resource))?;
            let parent = resource.instance.text("parent_id");
            if resource.is_in(id) && parents.insert(own, parent).is_some_and(|other| other != parent) {
                return Err((resource, format!("the states give {own} different parents")));
            }
        }

        let organizations = self.of(OrganizationKind::Organization);
        let listed = organizations.flat_map(|it| it.instance.items("accounts")).filter_map(|it| it["id"].as_str());
        // A policy can be attached only to a member.
        let targets = self.of(OrganizationKind::Attachment).filter_map(|it| it.instance.text("target_id"));
        let accounts =
            listed.chain(parents.keys().copied()).chain(targets).filter_map(|id| id.parse::<AccountId>().ok());
        let members = accounts.chain([management_account]).map(|it| (it, units_above(&it.to_string(), root, &parents)));
        Ok(Organization {
            id: id.to_owned(),
            root: root.to_owned(),
            management_account,
            members: members.collect(),
            policies: Vec::new(),
            attachments: BTreeMap::new(),
            restricted_targets: BTreeSet::new(),
        })
    }

    /// Returns the targets of each policy, by its ID.
    fn targets(&self) -> Result<BTreeMap<&str, Vec<String>>, Obstacle<'_>> {
        let mut targets = BTreeMap::<_, Vec<_>>::new();
        for attachment in self.of(OrganizationKind::Attachment) {
            let policy = attachment.require("policy_id")?;
            targets.entry(policy).or_default().push(attachment.require("target_id")?.to_owned());
        }
        Ok(targets)
    }

    /// Adds a gap for each attachment of a policy that no state has, whose type and text may be any.
    fn report_missing_policies(&self, report: &mut Report) {
        let known = BTreeSet::from_iter(self.policies.iter().filter_map(Resource::id).chain(FULL_ACCESS_IDS));
        let has_new_policy = self.policies.iter().any(|policy| policy.id().is_none());
        let targets = self.targets().unwrap_or_default();
        for attachment in self.of(OrganizationKind::Attachment) {
            report.possible_gap(&attachment.definition);
            let skip = match attachment.instance.text("policy_id") {
                Some(id) if known.contains(id) => continue,
                Some(id) => {
                    let kept = targets.get(id).map(|targets| Kept::ControlPolicy(id.to_owned(), targets.clone()));
                    Skip::permissions(None, format!("no state has the policy {id}; load the state that defines it"))
                        .keeping(kept)
                }
                None if has_new_policy => Skip::harmless(Harmless::CoveredElsewhere),
                None => Skip::permissions(None, "the plan does not know its policy"),
            };
            report.skip(&attachment.definition, skip);
        }
    }

    /// Adds a gap for each change of a plan that may leave a target without an Allow. Where the files attach none, the
    /// loaded organization assumes `FullAWSAccess`, which such a target need not have.
    fn report_lost_allows(&self, report: &mut Report) {
        let detached = BTreeSet::from_iter(self.previous_attachments.iter().filter_map(Resource::attachment));
        let attachments = self.of(OrganizationKind::Attachment);
        // An unchanged resource does not undo a removal.
        let attached = Vec::from_iter(
            attachments.filter_map(|it| it.attachment().filter(|pair| it.instance.is_new || !detached.contains(pair))),
        );
        let full_access_ids = self.full_access_ids();
        let with_full_access = attached.iter().filter(|(id, _)| full_access_ids.contains(id));
        let with_full_access = BTreeSet::from_iter(with_full_access.map(|(_, target)| *target));

        // A policy's earlier version overrides its planned one.
        let policies = self.policies.iter().chain(&self.previous_policies);
        let allowed = BTreeMap::from_iter(policies.filter_map(|policy| Some((policy.id()?, policy.may_allow()))));
        let may_have_allowed = |id: &str| id != FULL_RESOURCE_ACCESS_ID && allowed.get(id) != Some(&false);

        let removed = self.previous_attachments.iter().filter_map(|it| Some((it, it.attachment()?)));
        let rewritten = self.previous_policies.iter().flat_map(|policy| {
            attached.iter().filter(move |(id, _)| policy.id() == Some(*id)).map(move |pair| (policy, *pair))
        });
        for (resource, (id, target)) in removed.chain(rewritten) {
            if may_have_allowed(id) && !with_full_access.contains(target) {
                let reason = format!(
                    "the plan may take an Allow of {id} from {target}, and no file attaches FullAWSAccess there, so \
                     every request below it may be denied"
                );
                report.skip(&resource.definition, Skip::permissions(None, reason));
            }
        }
    }

    /// Returns the IDs of the service control policies that allow everything.
    fn full_access_ids(&self) -> BTreeSet<&str> {
        let own = self.policies.iter().filter(|it| it.gives_full_access()).filter_map(Resource::id);
        own.chain([FULL_ACCESS_ID]).collect()
    }

    /// Returns a unit to which two resources give different parents. AWS cannot move a unit, so one of them is wrong.
    fn unit_with_two_parents(&self) -> Option<Obstacle<'_>> {
        let mut parents = BTreeMap::new();
        self.of(OrganizationKind::Unit).find_map(|unit| {
            let (id, parent) = unit.id().zip(unit.instance.text("parent_id"))?;
            let other = parents.insert(id, parent).filter(|other| *other != parent)?;
            let problem = format!(
                "the organizational unit {id} has two parents, {other} and {parent}; load only the current state"
            );
            Some((unit, problem))
        })
    }
}

/// Returns the units from the root down to an account, or `None` if one of them is unknown.
fn units_above(account: &str, root: &str, parents: &BTreeMap<&str, Option<&str>>) -> Option<Vec<String>> {
    let mut units = Vec::new();
    let mut parent = (*parents.get(account)?)?;
    // One unit too many is enough to have the organization rejected.
    while parent != root && units.len() <= UNIT_DEPTH_MAX {
        if units.iter().any(|unit| unit == parent) {
            return None;
        }
        units.push(parent.to_owned());
        parent = (*parents.get(parent)?)?;
    }
    units.reverse();
    Some(units)
}

/// Returns false if an organization lists its root's policy types, and a kind is not enabled among them.
fn is_enabled(organization: &Instance, kind: ControlKind) -> bool {
    let types = organization.items("roots").first().and_then(|root| root["policy_types"].as_array());
    types.is_none_or(|types| types.iter().any(|it| it["type"] == kind.type_name() && it["status"] == "ENABLED"))
}

/// Returns a policy without the statements that cannot matter here, or `None` if it has no others. A statement that
/// covers nothing takes the place of each, so that the others keep their numbers.
///
/// Only an allow-list keeps its Allow statements.
fn without_other_services(policy: &RawPolicy, kind: ControlKind, is_allow_list: bool) -> Option<String> {
    let may_be_served = |action: &str| {
        let pattern = action.split(':').next().unwrap_or_default().to_ascii_lowercase();
        SERVICES.iter().any(|service| matches_wildcards(&pattern, service))
    };
    let matters = |statement: &RawStatement<'_>| {
        if statement.is_allow() {
            return is_allow_list;
        }
        statement.has(Element::NotAction) || statement.strings(Element::Action).any(may_be_served)
    };

    let mut placeholder = json!({ "Effect": "Deny", "Action": "none:None", "Resource": "*" });
    if kind == ControlKind::Resource {
        placeholder["Principal"] = "*".into();
    }
    let statements = Vec::from_iter(policy.statements());
    let kept = statements[..=statements.iter().rposition(matters)?].iter();
    let kept = kept.map(|statement| if matters(statement) { statement.json() } else { &placeholder });

    let mut document = policy.json().clone();
    document["Statement"] = Value::from_iter(kept.cloned());
    Some(document.to_string())
}
