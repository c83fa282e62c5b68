//! Builds the managed policies, users and roles in `resources`, and the notes about policies whose *holder*, the role,
//! user or group, is defined elsewhere.
//!
//! Deviation: an AWS managed policy that Keyrum does not ship becomes a policy of the account, with the document from
//! the export: `AmazonDocDBFullAccess` becomes `/aws-managed/AmazonDocDBFullAccess@aws`.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::PolicyKind;
use keyrum_control::failover::{Note, Origin, UnknownValue};
use keyrum_state::{Identity, PolicyArn, SESSION_SECONDS_MAX, SESSION_SECONDS_MIN, aws_policies};
use keyrum_types::{AccountId, partition_of};

use super::repair::{allowing_nothing, make_readable, policy_concerns_kms, without_other_services};
use super::report::{Definition, Report};
use super::resources::{DeployedResources, Entity, Holder, ManagedPolicy};
use crate::catalog::{Giver, MANAGED_POLICY, ROLE, USER};
use crate::description::Description;
use crate::holders::{CopyNames, HolderKind, HolderName, Holders, InlinePolicy, flatten};
use crate::position::Position;
use crate::skip::{Harmless, Kept, Setting, Skip};

/// Returns the deployed managed policies, users and roles, in this order. Adds to the catalog of `templates` which of
/// their stacks give policies to the members of their groups.
pub(super) fn build(deployed: &mut DeployedResources, templates: &mut Description) -> Vec<(Position, Identity)> {
    join_template_groups(deployed);
    note_groups(deployed);

    let DeployedResources { holders, template_holders, policies, aws_documents, report, .. } = deployed;
    let of_templates = templates.identities.iter().filter_map(|(_, identity)| match identity {
        Identity::Policy(policy) => Some((policy.account, format!("{}{}", policy.path, policy.name))),
        _ => None,
    });
    let mut builder = Builder { report, aws_documents, available: of_templates.collect(), identities: Vec::new() };
    for (arn, policy) in policies.iter() {
        builder.add_policy(arn, policy.clone(), &policy.definition);
    }

    let mut principals = Vec::new();
    for (name, mut holder) in flatten(holders, CopyNames::AsWritten) {
        // A policy without a holder is only for the failover check.
        if !holder.is_created(&name) && !template_holders.contains_key(&name) {
            holder.inline.retain(|_, policy| policy_concerns_kms(&policy.document));
        }

        // No state gives a membership that a template has.
        holder.groups.retain(|group, _| template_holders.get(&name).is_none_or(|it| !it.groups.contains_key(group)));
        let mut givers = holder.givers(&holders[&name], |definition| definition.stack);
        let mut of_templates = template_givers(&name, &holder, holders, template_holders);
        let resolved = builder.complete_policies(&name, &mut holder);
        for giver in givers.iter_mut().chain(&mut of_templates) {
            if let Setting::AttachedPolicy(Some(arn)) = &mut giver.setting
                && let Some(resolved) = resolved.get(arn)
            {
                arn.clone_from(resolved);
            }
        }
        builder.report.add_givers(givers);
        templates.catalog.givers.append(&mut of_templates);

        if !holder.is_created(&name) {
            for (definition, policy) in holder.detached(|definition| builder.report.position(definition)) {
                builder.report.note(definition, Note::DetachedPolicy(policy));
            }
        } else if let Some(entity) = &mut holder.entity {
            builder.complete_entity(&name, &holder.arn, entity);
            let at = builder.report.position(&entity.definition);
            principals.extend(holder.into_identity(&name).map(|identity| (at, identity)));
        }
    }

    builder.identities.append(&mut principals);
    builder.identities
}

/// Returns the templates' stacks on which the inherited policies of a flattened user depend.
fn template_givers(
    name: &HolderName,
    user: &Holder,
    holders: &Holders<Definition>,
    templates: &Holders<usize>,
) -> Vec<Giver> {
    let mut givers = Vec::new();
    for (setting, (group, original)) in &user.inherited {
        let mut stacks = Vec::from_iter(templates.get(name).and_then(|user| user.groups.get(group)));

        // `join_template_groups` has given a template's group another name, under which it has the template's policies.
        let own_name = HolderName::of_arn(&holders[group].arn).filter(|own| own != group);
        if let Some(group) = own_name.and_then(|name| templates.get(&name)) {
            stacks.extend(group.definition_of(original));
            stacks.extend(group.entity.as_ref().map(|entity| &entity.definition));
        }
        givers.extend(stacks.into_iter().map(|&stack| Giver {
            stack,
            owner: user.arn.clone(),
            setting: setting.clone(),
        }));
    }
    givers
}

/// Connects the states to the templates' groups: their members get the policies that states give those groups, and the
/// members that states add get the templates' policies.
fn join_template_groups(DeployedResources { holders, template_holders, .. }: &mut DeployedResources) {
    for (name, user) in template_holders.iter() {
        for group in user.groups.keys() {
            let Some(Holder { inline, attached, .. }) = holders.get(group) else { continue };
            let given = inline.values().map(|policy| &policy.definition).chain(attached.values()).next().cloned();
            let member = holders.entry(name.clone()).or_insert_with(|| Holder::new(user.arn.clone()));
            member.groups.extend(given.map(|definition| (group.clone(), definition)));
        }
    }

    let is_new = |user: &HolderName, group: &HolderName| {
        template_holders.get(user).is_none_or(|it| !it.groups.contains_key(group))
    };
    let mut joined = Vec::new();
    for (user, holder) in holders.iter() {
        for (name, membership) in holder.groups.iter().filter(|(group, _)| is_new(user, group)) {
            joined.extend(
                template_holders.get(name).map(|group| (user.clone(), group.policies_as(|_| membership.clone()))),
            );
        }
    }
    for (user, group) in joined {
        // The group's other members have these policies already, so only this one may get them.
        let name = HolderName::new(HolderKind::Group, user.account, &group.arn);
        let membership = group.inline.values().map(|it| &it.definition).chain(group.attached.values()).next().cloned();
        if let Some(membership) = membership {
            holders.entry(user).and_modify(|user| _ = user.groups.insert(name.clone(), membership));
            holders.insert(name, group);
        }
    }
}

/// Passes what is unknown about each group on to its members.
fn note_groups(DeployedResources { holders, template_holders, report, .. }: &mut DeployedResources) {
    for user in holders.values() {
        for (name, membership) in &user.groups {
            let group = &holders[name];
            let settings =
                report.unknown_settings(&group.arn).map(|setting| CopyNames::AsWritten.setting(&group.arn, setting));
            let kept = Vec::from_iter(settings.map(|setting| Kept::Setting(user.arn.clone(), setting)));

            let is_of_template = HolderName::of_arn(&group.arn).is_some_and(|it| template_holders.contains_key(&it));
            let skip = if group.entity.is_some() || is_of_template {
                Skip::harmless(Harmless::CoveredElsewhere)
            } else {
                let group = group.arn.rsplit('/').next().unwrap_or_default();
                let reason = format!("no loaded file defines the group {group}, so its policies are unknown");
                Skip::permissions(Some(&user.arn), reason)
            };
            report.skip(membership, skip.keeping(kept));
        }
    }
}

/// The managed policies that have been built so far.
struct Builder<'a> {
    report: &'a mut Report,
    aws_documents: &'a BTreeMap<String, String>,
    /// The account, and the path and name, of each customer managed policy that will exist.
    available: BTreeSet<(AccountId, String)>,
    identities: Vec<(Position, Identity)>,
}

impl Builder<'_> {
    /// Returns the unique ID from AWS. If that is unknown or malformed, generates one.
    fn unique_id(&self, definition: &Definition, given: Option<&str>, prefix: &str, arn: &str) -> String {
        let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
        match given {
            Some(id) if id.starts_with(prefix) && (16..=32).contains(&id.len()) && id.bytes().all(is_allowed) => {
                id.into()
            }
            _ => self.report.stack(definition).target().unique_id(prefix, arn),
        }
    }

    /// Returns an identity policy in a form that Keyrum can evaluate. `principal` is its holder, if it has only one.
    fn readable(&mut self, definition: &Definition, principal: Option<&str>, text: &str) -> String {
        let readable = make_readable(text, PolicyKind::Identity);
        if !readable.is_exact
            && let Some(flaw) = readable.flaw
        {
            let reason = format!("Keyrum cannot evaluate all of its policy ({flaw})");
            self.report.skip(definition, Skip::permissions(principal, reason));
        }
        readable.text
    }

    /// Adds a customer managed policy, which the catalog lists as the resource `listed_as`.
    fn add_policy(&mut self, arn: &str, mut policy: ManagedPolicy, listed_as: &Definition) {
        let definition = &policy.definition;
        let Some(PolicyArn { account: Some(account), path, name, .. }) = PolicyArn::parse(arn) else {
            return self.report.skip(definition, Skip::permissions(None, "Keyrum cannot load a policy with this ARN"));
        };

        policy.document = self.readable(definition, None, &policy.document);
        policy.unique_id = Some(self.unique_id(definition, policy.unique_id.as_deref(), "ANPA", arn));
        self.available.insert((account, format!("{path}{name}")));
        self.report.define(listed_as, MANAGED_POLICY, arn);
        self.identities.push((self.report.position(definition), policy.into_identity(account, path, name)));
    }

    /// Returns the ARN under which a holder of `account` gets a managed policy, or `None` if no file has that policy.
    fn resolve(&mut self, account: AccountId, arn: &str, attachment: &Definition) -> Option<String> {
        let PolicyArn { partition, account: owner, path, name } = PolicyArn::parse(arn)?;
        if let Some(owner) = owner {
            return self.available.contains(&(owner, format!("{path}{name}"))).then(|| arn.to_owned());
        }
        if let Some(shipped) = aws_policies().iter().find(|policy| policy.name.eq_ignore_ascii_case(name)) {
            return Some(format!("arn:{partition}:iam::aws:policy{}{}", shipped.path, shipped.name));
        }
        // Without a document, the policy allows nothing, and the failover check judges whether that can matter.
        let Some(document) = self.aws_documents.get(arn) else {
            return Some(arn.to_owned());
        };

        let path_and_name = format!("/aws-managed/{name:.124}@aws");
        let copy_arn = format!("arn:{partition}:iam::{account}:policy{path_and_name}");
        if !self.available.contains(&(account, path_and_name)) {
            let copy = ManagedPolicy {
                definition: Definition { address: arn.to_owned(), ..attachment.clone() },
                unique_id: None,
                description: Some(format!("The KMS, IAM and STS permissions of {arn}")),
                tags: BTreeMap::new(),
                document: without_other_services(document),
            };
            self.add_policy(&copy_arn, copy, &Definition { address: copy_arn.clone(), ..attachment.clone() });
        }
        Some(copy_arn)
    }

    /// Works like [`resolve`](Self::resolve), and reports a policy that no file has. `value` is its purpose.
    fn attachable(
        &mut self,
        account: AccountId,
        holder: &str,
        arn: &str,
        attachment: &Definition,
        value: UnknownValue,
    ) -> Option<String> {
        let resolved = self.resolve(account, arn, attachment);
        if resolved.is_none() {
            let principal = Some(holder).filter(|holder| !holder.contains(":group/"));
            let skip = if self.report.late_policies.contains(arn) {
                Skip::permissions(principal, format!("the plan does not know the document of {arn}")).late(value)
            } else {
                Skip::permissions(principal, format!("the document of {arn} is unknown; load the file that defines it"))
            };
            let attached = Kept::Setting(holder.to_owned(), Setting::AttachedPolicy(Some(arn.to_owned())));
            self.report.skip(attachment, skip.keeping([attached, Kept::Resource(arn.to_owned())]));
        }
        resolved
    }

    /// Makes a holder's inline policies readable, and resolves its attached ones. Notes which resource has defined each.
    /// Returns the resolved ARNs, by those in the files.
    fn complete_policies(&mut self, name: &HolderName, holder: &mut Holder) -> BTreeMap<String, String> {
        let principal = holder.is_created(name).then_some(holder.arn.as_str());
        let own_address = match &holder.entity {
            Some(entity) if principal.is_some() => Some(&entity.definition.address),
            _ => None,
        };
        for (policy, InlinePolicy { definition, document }) in &mut holder.inline {
            if own_address != Some(&definition.address) {
                let address = definition.address.clone();
                let origin = Origin { arn: holder.arn.clone(), policy: Some(policy.clone()), address };
                self.report.note(definition, Note::Origin(origin));
            }
            *document = self.readable(definition, principal, document);
        }

        let mut arns = BTreeMap::new();
        for (arn, attachment) in std::mem::take(&mut holder.attached) {
            if let Some(resolved) = self.attachable(name.account, &holder.arn, &arn, &attachment, UnknownValue::Policy)
            {
                holder.attached.insert(resolved.clone(), attachment);
                arns.insert(arn, resolved);
            }
        }
        arns
    }

    /// Gives the own properties of a role or user the values with which it is created.
    fn complete_entity(&mut self, name: &HolderName, arn: &str, entity: &mut Entity) {
        let definition = &entity.definition;
        // An unknown boundary must not let the principal do more than it can in AWS.
        if let Some(boundary) = &mut entity.boundary_arn {
            let partition = partition_of(arn).unwrap_or("aws");
            let resolved = self.attachable(name.account, arn, boundary, definition, UnknownValue::Boundary);
            *boundary = resolved.unwrap_or_else(|| format!("arn:{partition}:iam::aws:policy/AWSDenyAll"));
        }

        let (kind, prefix) = if name.kind == HolderKind::User { (USER, "AIDA") } else { (ROLE, "AROA") };
        self.report.define(definition, kind, arn);
        entity.unique_id = Some(self.unique_id(definition, entity.unique_id.as_deref(), prefix, arn));
        if name.kind == HolderKind::Role {
            entity.trust = Some(self.trust_policy(arn, entity));
            entity.session_seconds_max =
                entity.session_seconds_max.map(|it| it.clamp(SESSION_SECONDS_MIN, SESSION_SECONDS_MAX));
        }
    }

    /// Returns a role's trust policy.
    fn trust_policy(&mut self, arn: &str, entity: &Entity) -> String {
        let skip = Skip::harmless(Harmless::DecidesNoRequest);
        let Some(text) = &entity.trust else {
            let skip = skip.keeping([Kept::Setting(arn.to_owned(), Setting::TrustPolicy)]);
            let warning = "its trust policy is unknown, so nobody can assume the loaded role";
            self.report.skip_with_warning(&entity.definition, skip, warning);
            return allowing_nothing(PolicyKind::Trust);
        };

        let readable = make_readable(text, PolicyKind::Trust);
        if let Some(flaw) = readable.flaw {
            let warning = format!("the parts of its trust policy that Keyrum cannot evaluate allow nothing ({flaw})");
            self.report.skip_with_warning(&entity.definition, skip, &warning);
        }
        readable.text
    }
}
