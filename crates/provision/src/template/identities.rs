//! Translates the IAM resources of CloudFormation templates into *identities*: the roles, users and managed policies
//! that the IAM API would store.
//!
//! A *holder* is a role, user or group, which holds policies. It lists some in its own properties, and gets others from
//! resources that name it, such as an `AWS::IAM::Policy` with `Roles`. Each holder's policies are therefore collected
//! first, and the roles and users are built last.

use std::collections::BTreeMap;

use keyrum_authz::PolicyKind;
use keyrum_control::failover::{Note, Origin, ResolvedPolicy};
use keyrum_state::{Identity, PolicyArn, aws_policies};

use super::node::{Problem, Result, TemplateNode};
use super::policy::{may_deny, to_document};
use super::references::IamName;
use super::report::Report;
use super::resource::Evaluated;
use crate::catalog::{GROUP, MANAGED_POLICY, ROLE, USER};
use crate::holders::{
    CopyNames, Entity, Holder, HolderKind, HolderName, Holders, InlinePolicy, ManagedPolicy, flatten,
};
use crate::position::Position;
use crate::skip::{Harmless, Skip};

/// Each kind of holder, with the properties by which a policy resource names one such holder or several.
const HOLDERS: [(HolderKind, &str, &str); 3] = [
    (HolderKind::Role, "RoleName", "Roles"),
    (HolderKind::User, "UserName", "Users"),
    (HolderKind::Group, "GroupName", "Groups"),
];

/// The place in a template that defines a holder or a policy.
#[derive(Clone)]
struct Definition {
    /// The index of the stack.
    stack: usize,
    at: Position,
    /// The line of each statement of a policy.
    lines: Vec<Position>,
    /// The logical ID of the resource, if a policy is a resource of its own.
    resource: Option<String>,
    /// The text of a policy with its derived values, if placeholders have replaced some.
    resolved: Option<String>,
}

impl Definition {
    fn of(item: &Evaluated<'_>) -> Self {
        let at = item.resource.node.at.clone();
        Self { stack: item.resource.stack, at, lines: Vec::new(), resource: None, resolved: None }
    }

    /// Returns the note with the resolved form of a policy that is stored as `text`, after the index of its stack.
    fn resolved_note(&self, arn: &str, policy: Option<&String>, text: &str) -> Option<(usize, Note)> {
        let (document, stored_digest) = (self.resolved.clone()?, ResolvedPolicy::digest_of(text));
        let policy = ResolvedPolicy { arn: arn.to_owned(), policy: policy.cloned(), stored_digest, document };
        Some((self.stack, Note::ResolvedPolicy(policy)))
    }
}

/// The holders and managed policies that have been read so far.
struct Translation<'a> {
    /// Tells the user which resources were loaded or skipped, and keeps the template line of each policy statement.
    report: &'a mut Report,
    holders: Holders<Definition>,
    /// The managed policies by ARN, each with the line of the resource that brought it in.
    policies: BTreeMap<String, (Position, Identity)>,
}

/// The managed policies, users and roles with their template lines, in an order in which they can be created.
type Identities = Vec<(Position, Identity)>;

/// Returns the identities, and the holders that the templates define, with the stack of each definition.
pub(super) fn translate(resources: &[Evaluated<'_>], report: &mut Report) -> Result<(Identities, Holders<usize>)> {
    let of_kind = |kind| resources.iter().filter(move |item| item.resource.kind == kind);
    let mut translation = Translation { report, holders: BTreeMap::new(), policies: BTreeMap::new() };

    // Read the managed policies first, because holders refer to them by ARN.
    for item in of_kind(MANAGED_POLICY) {
        let name = item.scope.iam_name(item.resource)?;
        // Report the resource as loaded, and list it among its stack's resources.
        translation.report.define(item.resource, &name.arn);
        translation.add_managed_policy(item, name, item.properties.require("PolicyDocument")?)?;
    }

    // Read the holders. A user's groups must be known before the user.
    for (resource_type, kind) in [(GROUP, HolderKind::Group), (USER, HolderKind::User), (ROLE, HolderKind::Role)] {
        of_kind(resource_type).try_for_each(|item| translation.add_holder(item, kind))?;
    }

    // Apply the resources that name holders.
    for item in resources {
        match item.resource.kind.trim_start_matches("AWS::IAM::") {
            "Policy" | "RolePolicy" | "UserPolicy" | "GroupPolicy" | "ManagedPolicy" => translation.attach(item)?,
            "UserToGroupAddition" => translation.add_members(item)?,
            _ => {}
        }
    }
    of_kind(USER).try_for_each(|item| translation.charge_for_copies(item))?;

    let principals = translation.build_principals();
    let defined = translation.holders.into_iter().filter(|(_, holder)| holder.entity.is_some());
    let defined = defined.map(|(name, holder)| (name, holder.policies_as(|place| place.stack))).collect();
    Ok((translation.policies.into_values().chain(principals).collect(), defined))
}

/// Returns the error for a customer managed policy that no template defines.
pub(super) fn missing_policy(arn: &str, at: &Position) -> Problem {
    // `missing` marks the ARN as a value that the user can supply. Only the message is replaced, to ask for JSON.
    Problem {
        text: format!("no template defines the policy {arn}; supply its document with --seed-parameter '{arn}=JSON'"),
        ..at.missing(arn, "is a policy that no template defines; its value is the JSON document")
    }
}

/// Identifies the holder with this kind and name in the account of `item`.
fn holder_name(item: &Evaluated<'_>, kind: HolderKind, name: &str) -> HolderName {
    HolderName::new(kind, item.scope.stack.target.account, name)
}

impl Translation<'_> {
    /// Converts an identity policy of `item` to a validated JSON document. `node` may also be the policy as JSON text.
    fn read_policy(&mut self, item: &Evaluated<'_>, node: &TemplateNode) -> Result<InlinePolicy<Definition>> {
        let document = to_document(node, PolicyKind::Identity, self.report)?;
        let definition = Definition { lines: document.statements, resolved: document.resolved, ..Definition::of(item) };
        Ok(InlinePolicy { definition, document: document.text })
    }

    /// Adds a managed policy. `item` defines it, or else refers to a policy whose `document` the user has supplied.
    fn add_managed_policy(&mut self, item: &Evaluated<'_>, name: IamName, document: &TemplateNode) -> Result<()> {
        let InlinePolicy { definition, document } = self.read_policy(item, document)?;
        self.report.notes.extend(definition.resolved_note(&name.arn, None, &document));
        self.report.add_policy(&name.arn, None, definition.lines);
        let policy = ManagedPolicy {
            definition: (),
            unique_id: Some(name.unique_id),
            // For a supplied policy, `item` is the holder, whose description is not the policy's.
            description: if item.resource.kind == MANAGED_POLICY { item.description() } else { None },
            tags: BTreeMap::new(),
            document,
        };

        let identity = policy.into_identity(item.scope.stack.target.account, &name.path, &name.name);
        match self.policies.insert(name.arn.clone(), (definition.at, identity)) {
            Some(_) => Err(item.properties.at.problem(format!("{} is defined twice", name.arn))),
            None => Ok(()),
        }
    }

    /// Makes a managed policy that `item` refers to available, and returns its ARN. It must be an AWS managed policy,
    /// one that a template defines, or one whose document the user supplies with `--seed-parameter`, which is then
    /// added.
    fn use_managed_policy(&mut self, item: &Evaluated<'_>, node: &TemplateNode) -> Result<String> {
        let target = &item.scope.stack.target;
        let arn = node.text()?.to_owned();
        let parsed = PolicyArn::parse(&arn).ok_or_else(|| node.expected("the ARN of a managed policy"))?;

        if parsed.account.is_none() {
            // An AWS managed policy. If Keyrum has its document, the path and the case must match exactly. Otherwise
            // accept it, and tell the user that it is not evaluated.
            match aws_policies().iter().find(|aws_policy| aws_policy.name.eq_ignore_ascii_case(parsed.name)) {
                Some(aws_policy) if (aws_policy.path, aws_policy.name) != (parsed.path, parsed.name) => {
                    let form = format!("an ARN that ends in policy{}{}", aws_policy.path, aws_policy.name);
                    return Err(node.expected(&form));
                }
                Some(_) => {}
                None => {
                    self.report.unevaluated.insert(parsed.name.to_owned());
                }
            }
        } else if parsed.account != Some(target.account) {
            return Err(node.expected("a policy of the stack's account; choose the account with --account"));
        } else if !self.policies.contains_key(&arn) {
            // No template defines the policy, so the user must supply its document.
            let supplied = item.scope.supplied(&arn).ok_or_else(|| missing_policy(&arn, &node.at))?;
            let name = IamName {
                name: parsed.name.to_owned(),
                path: parsed.path.to_owned(),
                arn: arn.clone(),
                // `ANPA` is IAM's prefix for the IDs of managed policies.
                unique_id: target.unique_id("ANPA", &arn),
            };
            self.add_managed_policy(item, name, &item.scope.evaluate(&node.at.text(supplied))?)?;
        }
        Ok(arn)
    }

    /// Adds a role, user or group with the policies in its own properties.
    fn add_holder(&mut self, item: &Evaluated<'_>, kind: HolderKind) -> Result<()> {
        let properties = &item.properties;
        let IamName { name, path, arn, unique_id } = item.scope.iam_name(item.resource)?;

        // Collect the holder's policies and groups.
        let mut holder = Holder::new(arn.clone());
        for policy in properties.items_of("Policies")? {
            policy.check_fields(&["PolicyName", "PolicyDocument"])?;
            let document = self.read_policy(item, policy.require("PolicyDocument")?)?;
            add_inline(&mut holder, policy.require("PolicyName")?, document)?;
        }
        for arn in properties.items_of("ManagedPolicyArns")? {
            holder.attached.insert(self.use_managed_policy(item, arn)?, Definition::of(item));
        }
        for group in properties.items_of("Groups")? {
            holder.groups.insert(self.require_group(item, group)?, Definition::of(item));
        }

        // Read its own properties. An empty text means that there is no boundary.
        let holder_name = holder_name(item, kind, &name);
        let boundary = properties.get("PermissionsBoundary")?.filter(|arn| !matches!(arn.text(), Ok("")));
        let seconds = properties.get("MaxSessionDuration")?;
        let mut entity = Entity {
            definition: Definition::of(item),
            path,
            name,
            unique_id: Some(unique_id),
            description: item.description(),
            tags: if kind == HolderKind::Group { BTreeMap::new() } else { item.tags()? },
            boundary_arn: boundary.map(|arn| self.use_managed_policy(item, arn)).transpose()?,
            trust: None,
            session_seconds_max: seconds.map(|seconds| seconds.parse("a number of seconds")).transpose()?,
        };
        if kind == HolderKind::Role {
            let trust = to_document(properties.require("AssumeRolePolicyDocument")?, PolicyKind::Trust, self.report)?;
            self.report.add_policy(&arn, None, trust.statements);
            entity.trust = Some(trust.text);
        }
        holder.entity = Some(entity);

        // Report what was loaded. Keyrum has no console passwords, and a group has no ARN because it is not created.
        if properties.get("LoginProfile")?.is_some() {
            self.report.skip(item.resource, "only the LoginProfile", Skip::harmless(Harmless::DecidesNoRequest));
        }
        if kind == HolderKind::Group {
            self.report.note_loaded(item.resource, "its members get its policies");
        } else {
            self.report.define(item.resource, &arn);
        }

        match self.holders.insert(holder_name, holder) {
            Some(_) => Err(properties.at.problem(format!("{arn} is defined twice"))),
            None => Ok(()),
        }
    }

    fn defines(&self, name: &HolderName) -> bool {
        self.holders.get(name).is_some_and(|holder| holder.entity.is_some())
    }

    /// Returns the group that `item` names, which a template must define.
    fn require_group(&self, item: &Evaluated<'_>, name: &TemplateNode) -> Result<HolderName> {
        let group = holder_name(item, HolderKind::Group, name.text()?);
        if !self.defines(&group) {
            return Err(name.at.problem(format!(
                "no template defines the group {}, so its policies are unknown; add it to the template",
                name.text()?
            )));
        }
        Ok(group)
    }

    /// Reports that `item` applies to the holder that `node` names, and returns that holder for the caller to add to.
    ///
    /// If no template defines the holder, its policies go to a state's holder or to the failover check. That is an error
    /// instead if `may_deny` says that `item` may carry a Deny, because skipping a Deny would allow more than AWS does.
    fn find_and_report_holder(
        &mut self,
        item: &Evaluated<'_>,
        kind: HolderKind,
        node: &TemplateNode,
        may_deny: bool,
    ) -> Result<&mut Holder<Definition>> {
        let name = node.text()?;
        if name.contains(':') {
            return Err(node.expected("a name, as from Ref, and not an ARN"));
        }

        let holder = holder_name(item, kind, name);
        if self.defines(&holder) {
            self.report.note_loaded(item.resource, &format!("applies to {name}"));
        } else if may_deny {
            return Err(node.at.problem(format!(
                "no template defines {name}, so a Deny for it would be lost; define it in the template, or remove it here"
            )));
        } else {
            let label = format!("for {name}, which no template defines");
            self.report.skip(item.resource, &label, Skip::harmless(Harmless::CoveredElsewhere));
        }

        let target = &item.scope.stack.target;
        let arn = || format!("arn:{}:iam::{}:{}/{name}", target.region.partition(), target.account, kind.word());
        Ok(self.holders.entry(holder).or_insert_with(|| Holder::new(arn())))
    }

    /// Applies an `AWS::IAM::UserToGroupAddition`.
    fn add_members(&mut self, item: &Evaluated<'_>) -> Result<()> {
        let group = self.require_group(item, item.properties.require("GroupName")?)?;
        for user in item.properties.items_of("Users")? {
            // Assume that the group has a Deny, because its policies may not all be attached yet.
            let may_deny = true;
            let user = self.find_and_report_holder(item, HolderKind::User, user, may_deny)?;
            user.groups.insert(group.clone(), Definition::of(item));
        }
        Ok(())
    }

    /// Gives a policy that is a resource of its own to the holders that it names. A managed policy is attached by its
    /// ARN, and any other becomes an inline policy.
    fn attach(&mut self, item: &Evaluated<'_>) -> Result<()> {
        let properties = &item.properties;
        // A managed policy was added earlier, and is read again only to find out whether it may deny.
        let mut policy = self.read_policy(item, properties.require("PolicyDocument")?)?;
        policy.definition.resource = Some(item.resource.id.clone());
        let may_deny = may_deny(&policy.document);

        let mut names_any_holder = false;
        for (kind, name_property, list_property) in HOLDERS {
            for name in properties.items_of(list_property)?.iter().chain(properties.get(name_property)?) {
                names_any_holder = true;
                let holder = self.find_and_report_holder(item, kind, name, may_deny)?;
                if item.resource.kind == MANAGED_POLICY {
                    holder.attached.insert(item.scope.iam_name(item.resource)?.arn, Definition::of(item));
                } else {
                    // Each holder gets a copy, so count its bytes toward the size limit of the evaluated templates.
                    item.scope.charge(&name.at, policy.document.len())?;
                    add_inline(holder, properties.require("PolicyName")?, policy.clone())?;
                }
            }
        }

        // Only a managed policy can exist without a holder.
        if !names_any_holder && item.resource.kind != MANAGED_POLICY {
            return Err(properties.at.problem("the policy names no role, user or group"));
        }
        Ok(())
    }

    /// Counts a user's copies of its groups' policies toward the size limit.
    fn charge_for_copies(&self, item: &Evaluated<'_>) -> Result<()> {
        let user = &self.holders[&holder_name(item, HolderKind::User, &item.scope.iam_name(item.resource)?.name)];
        let mut copies = user.groups.keys().flat_map(|group| self.holders[group].inline.values());
        copies.try_for_each(|policy| item.scope.charge(&item.properties.at, policy.document.len()))
    }

    /// Builds the users and roles, whose policies must be complete, and notes the policies of all other holders.
    fn build_principals(&mut self) -> Identities {
        let mut principals = Vec::new();
        for (name, holder) in flatten(&self.holders, CopyNames::Shortened) {
            self.report.catalog.givers.extend(holder.givers(&self.holders[&name], |definition| definition.stack));

            // Record the lines of the inline policies under their final names.
            for (policy, InlinePolicy { definition, document }) in &holder.inline {
                self.report.notes.extend(definition.resolved_note(&holder.arn, Some(policy), document));
                self.report.add_policy(&holder.arn, Some(policy), definition.lines.clone());
                if holder.is_created(&name)
                    && let Some(address) = definition.resource.clone()
                {
                    let origin = Origin { arn: holder.arn.clone(), policy: Some(policy.clone()), address };
                    self.report.notes.push((definition.stack, Note::Origin(origin)));
                }
            }

            if !holder.is_created(&name) {
                let detached = holder.detached(|definition| definition.at.clone()).into_iter();
                self.report.notes.extend(detached.map(|(place, policy)| (place.stack, Note::DetachedPolicy(policy))));
            }
            let at = holder.entity.as_ref().map(|entity| entity.definition.at.clone());
            principals.extend(at.zip(holder.into_identity(&name)));
        }
        principals
    }
}

/// Adds an inline policy. An identical one may be repeated. Rejects a different one of the same name, because in AWS the
/// order of deployment would decide between the two.
fn add_inline(holder: &mut Holder<Definition>, name: &TemplateNode, policy: InlinePolicy<Definition>) -> Result<()> {
    match holder.inline.insert(name.text()?.to_owned(), policy.clone()) {
        Some(other) if other.document != policy.document => Err(name
            .at
            .problem(format!("two inline policies of one role, user or group are named {}; rename one", name.text()?))),
        _ => Ok(()),
    }
}
