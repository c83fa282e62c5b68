//! Builds the managed policies, users and roles of an inventory, and the notes about policies whose *holder*, the role,
//! user or group, is defined elsewhere.
//!
//! Deviation: as for templates, a group is not created. Each of its members gets the group's policies instead.
//!
//! Deviation: an AWS managed policy that Keyrum does not ship becomes a policy of the account, with the document from
//! the export: `AmazonDocDBFullAccess` becomes `/aws-managed/AmazonDocDBFullAccess@aws`.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::PolicyKind;
use keyrum_control::failover::{DetachedPolicy, Note, Origin, UnknownValue};
use keyrum_state::{
    IamSettings, Identity, ManagedPolicy, PolicyArn, PolicyVersion, Role, SESSION_SECONDS_MAX, SESSION_SECONDS_MIN,
    StoredPolicy, User, aws_policies,
};
use keyrum_types::{AccountId, UnixMillis, partition_of};

use super::inventory::{self, Entity, Holder, HolderKind, HolderName, InlinePolicy, Inventory};
use super::repair::{allowing_nothing, make_readable, policy_concerns_kms, without_other_services};
use super::report::{Definition, Report};
use crate::catalog::{MANAGED_POLICY, ROLE, USER};
use crate::position::Position;

/// The placeholder for the creation time, which `install` sets.
const UNSET: UnixMillis = UnixMillis(0);

/// Returns the inventory's managed policies, users and roles, in this order. `others` are the templates' identities.
pub(super) fn build(inventory: &mut Inventory, others: &[(Position, Identity)]) -> Vec<(Position, Identity)> {
    let Inventory { holders, policies, aws_documents, report, .. } = inventory;
    let of_templates = others.iter().filter_map(|(_, identity)| match identity {
        Identity::Policy(policy) => Some((policy.account, format!("{}{}", policy.path, policy.name))),
        _ => None,
    });
    let mut builder = Builder { report, aws_documents, available: of_templates.collect(), identities: Vec::new() };
    for (arn, policy) in policies.iter() {
        builder.add_policy(arn, policy, &policy.definition);
    }

    let mut principals = Vec::new();
    let groups_with_members = BTreeSet::from_iter(holders.values().flat_map(|holder| holder.groups.keys()));
    for (name, holder) in holders.iter().filter(|(name, _)| !groups_with_members.contains(name)) {
        let permissions = builder.with_groups(holder, holders);
        match &holder.entity {
            Some(entity) if name.kind != HolderKind::Group => {
                principals.push(builder.principal(name, &holder.arn, entity, permissions));
            }
            _ => builder.detach(name.account, &holder.arn, permissions),
        }
    }

    builder.identities.append(&mut principals);
    builder.identities
}

/// The policies of a holder, including those of its groups.
struct Permissions {
    inline: BTreeMap<String, InlinePolicy>,
    attached: BTreeMap<String, Definition>,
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
    fn readable(&mut self, definition: &Definition, principal: Option<&str>, text: &str) -> StoredPolicy {
        let readable = make_readable(text, PolicyKind::Identity);
        if let Some(flaw) = readable.flaw.filter(|_| !readable.is_exact) {
            let reason = format!("Keyrum cannot evaluate all of its policy ({flaw})");
            self.report.permissions_gap(definition, principal, &reason);
        }
        StoredPolicy::new(readable.text)
    }

    /// Adds a customer managed policy, which the catalog lists as the resource `listed_as`.
    fn add_policy(&mut self, arn: &str, policy: &inventory::ManagedPolicy, listed_as: &Definition) {
        let definition = &policy.definition;
        let Some(PolicyArn { account: Some(account), path, name, .. }) = PolicyArn::parse(arn) else {
            return self.report.permissions_gap(definition, None, "Keyrum cannot load a policy with this ARN");
        };

        let version = PolicyVersion { document: self.readable(definition, None, &policy.document), created: UNSET };
        let policy = ManagedPolicy {
            account,
            path: path.to_owned(),
            name: name.to_owned(),
            id: self.unique_id(definition, policy.unique_id.as_deref(), "ANPA", arn),
            created: UNSET,
            description: policy.description.clone(),
            tags: policy.tags.clone(),
            versions: [(1, version)].into(),
            default_version: 1,
            last_version: 1,
        };
        self.available.insert((account, format!("{path}{name}")));
        self.report.define(listed_as, MANAGED_POLICY, arn);
        self.identities.push((self.report.position(definition), Identity::Policy(policy)));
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
            let copy = inventory::ManagedPolicy {
                definition: Definition { address: arn.to_owned(), ..attachment.clone() },
                unique_id: None,
                description: Some(format!("The KMS, IAM and STS permissions of {arn}")),
                tags: BTreeMap::new(),
                document: without_other_services(document),
            };
            self.add_policy(&copy_arn, &copy, &Definition { address: copy_arn.clone(), ..attachment.clone() });
        }
        Some(copy_arn)
    }

    /// Returns a holder's policies, together with those of its groups. The inline policy `extra` of the group `team`
    /// becomes `team@extra`.
    fn with_groups(&mut self, holder: &Holder, holders: &BTreeMap<HolderName, Holder>) -> Permissions {
        let mut permissions = Permissions { inline: holder.inline.clone(), attached: holder.attached.clone() };
        for (name, membership) in &holder.groups {
            let group = &holders[name];
            let group_name = group.arn.rsplit('/').next().unwrap_or_default();
            if group.entity.is_none() {
                let reason = format!("no loaded file defines the group {group_name}, so its policies are unknown");
                self.report.permissions_gap(membership, Some(&holder.arn), &reason);
            }

            let inline = group.inline.iter().map(|(name, policy)| (format!("{group_name}@{name}"), policy.clone()));
            permissions.inline.extend(inline);
            permissions.attached.extend(group.attached.clone());
        }
        permissions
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
            let late = self.report.late_policies.contains(arn).then_some(value);
            let reason = match late {
                Some(_) => format!("the plan does not know the document of {arn}"),
                None => format!("the document of {arn} is unknown; load the file that defines it"),
            };
            let principal = Some(holder).filter(|holder| !holder.contains(":group/"));
            self.report.late_permissions_gap(attachment, principal, &reason, late);
        }
        resolved
    }

    /// Passes the policies of a holder that is not created to the failover check.
    fn detach(&mut self, account: AccountId, holder: &str, permissions: Permissions) {
        let mut detached = Vec::new();
        for (name, InlinePolicy { definition, document }) in permissions.inline {
            if policy_concerns_kms(&document) {
                let document = self.readable(&definition, None, &document).text().to_owned();
                let origin =
                    Origin { arn: holder.to_owned(), policy: Some(name.clone()), address: definition.address.clone() };
                self.report.note(&definition, Note::Origin(origin));
                detached.push((definition, name, Some(document)));
            }
        }
        for (arn, definition) in permissions.attached {
            if let Some(arn) = self.attachable(account, holder, &arn, &definition, UnknownValue::Policy) {
                detached.push((definition, arn, None));
            }
        }

        for (definition, name, document) in detached {
            let source = Some(self.report.position(&definition).to_source());
            let policy = DetachedPolicy { holder: holder.to_owned(), name, document, source };
            self.report.note(&definition, Note::DetachedPolicy(policy));
        }
    }

    /// Returns the inline policies of a role or user, and notes those that are resources of their own.
    fn inline_policies(
        &mut self,
        arn: &str,
        entity: &Entity,
        inline: BTreeMap<String, InlinePolicy>,
    ) -> BTreeMap<String, StoredPolicy> {
        let mut policies = BTreeMap::new();
        for (name, InlinePolicy { definition, document }) in inline {
            if definition.address != entity.definition.address {
                let origin =
                    Origin { arn: arn.to_owned(), policy: Some(name.clone()), address: definition.address.clone() };
                self.report.note(&definition, Note::Origin(origin));
            }
            policies.insert(name, self.readable(&definition, Some(arn), &document));
        }
        policies
    }

    /// Builds a role or user.
    fn principal(
        &mut self,
        holder: &HolderName,
        arn: &str,
        entity: &Entity,
        permissions: Permissions,
    ) -> (Position, Identity) {
        let account = holder.account;
        let definition = &entity.definition;
        let policies = self.inline_policies(arn, entity, permissions.inline);

        let mut iam = IamSettings { description: entity.description.clone(), ..IamSettings::default() };
        for (policy, attachment) in &permissions.attached {
            iam.attached.extend(self.attachable(account, arn, policy, attachment, UnknownValue::Policy));
        }
        // An unknown boundary must not let the principal do more than it can in AWS.
        iam.boundary_arn = entity.boundary_arn.as_ref().map(|boundary| {
            let partition = partition_of(arn).unwrap_or("aws");
            let resolved = self.attachable(account, arn, boundary, definition, UnknownValue::Boundary);
            resolved.unwrap_or_else(|| format!("arn:{partition}:iam::aws:policy/AWSDenyAll"))
        });

        // The ARN ends in `role/NAME` or `role/PATH/NAME`.
        let path_and_name = &arn[arn.find('/').unwrap_or(0)..];
        let (path, name) = path_and_name.split_at(path_and_name.rfind('/').map_or(0, |slash| slash + 1));
        let path = path.to_owned();
        let name = name.to_owned();
        let tags = entity.tags.clone();
        let at = self.report.position(definition);
        if holder.kind == HolderKind::User {
            self.report.define(definition, USER, arn);
            let id = self.unique_id(definition, entity.unique_id.as_deref(), "AIDA", arn);
            let access_keys = Vec::new();
            let user =
                User { account, path, name, id, created: UNSET, tags, policies, boundary: None, access_keys, iam };
            return (at, Identity::User(user));
        }

        self.report.define(definition, ROLE, arn);
        let seconds = entity.session_seconds_max.and_then(|seconds| u32::try_from(seconds).ok()).unwrap_or(0);
        let role = Role {
            account,
            path,
            name,
            id: self.unique_id(definition, entity.unique_id.as_deref(), "AROA", arn),
            created: UNSET,
            tags,
            trust: self.trust_policy(arn, entity),
            policies,
            boundary: None,
            session_seconds_max: seconds.clamp(SESSION_SECONDS_MIN, SESSION_SECONDS_MAX),
            iam,
        };
        (at, Identity::Role(role))
    }

    /// Returns a role's trust policy. It decides no KMS request, so one that is unknown leaves no gap.
    fn trust_policy(&mut self, arn: &str, entity: &Entity) -> StoredPolicy {
        let Some(text) = &entity.trust else {
            self.report.warn(&entity.definition, "its trust policy is unknown, so nobody can assume the loaded role");
            self.report.leave_undetermined(arn);
            return StoredPolicy::new(allowing_nothing(PolicyKind::Trust));
        };

        let readable = make_readable(text, PolicyKind::Trust);
        if let Some(flaw) = readable.flaw {
            let text = format!("the parts of its trust policy that Keyrum cannot evaluate allow nothing ({flaw})");
            self.report.warn(&entity.definition, &text);
        }
        StoredPolicy::new(readable.text)
    }
}
