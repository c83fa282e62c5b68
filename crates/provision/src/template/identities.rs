//! Translates the IAM resources of CloudFormation templates into *identities*: the roles, users and managed policies
//! that the IAM API would store.
//!
//! A *holder* is a role, user or group, which holds policies. It lists some in its own properties, and gets others from
//! resources that name it, such as an `AWS::IAM::Policy` with `Roles`. Each holder's policies are therefore collected
//! first, and the roles and users are built last.
//!
//! Deviation: a group is not created. Each of its members gets the group's policies instead, so the inline policy
//! `extra` of the group `team` becomes each member's policy `team@extra`.

use std::collections::BTreeMap;

use keyrum_authz::PolicyKind;
use keyrum_control::failover::{DetachedPolicy, Note, Origin};
use keyrum_state::{
    IamSettings, Identity, ManagedPolicy, PolicyArn, PolicyVersion, Role, SESSION_SECONDS_MIN, StoredPolicy, User,
    aws_policies,
};
use keyrum_types::{AccountId, UnixMillis};

use super::node::{Problem, Result, TemplateNode};
use super::policy::to_document;
use super::references::IamName;
use super::report::Report;
use super::resource::Evaluated;
use crate::catalog::{GROUP, MANAGED_POLICY, ROLE, USER};
use crate::position::Position;

/// The resource type of each holder, with the properties by which a policy resource names one such holder or several.
const HOLDERS: [(&str, &str, &str); 3] =
    [(ROLE, "RoleName", "Roles"), (USER, "UserName", "Users"), (GROUP, "GroupName", "Groups")];

/// The placeholder for the creation time of an identity that `install` has not created in the cluster yet.
const UNSET: UnixMillis = UnixMillis(0);

/// How much of an inline policy's name is kept in a member's copy, `GROUP@POLICY`. IAM allows a policy's name 128
/// characters, so this leaves 64 for the group's name.
const GROUP_POLICY_NAME_CHARS: usize = 63;

/// Identifies a role, user or group.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct HolderName {
    account: AccountId,
    /// The resource type.
    kind: &'static str,
    /// The name in lowercase, because IAM ignores its case.
    name: String,
}

/// A policy, with the line of each statement.
#[derive(Clone)]
struct LocatedPolicy {
    policy: StoredPolicy,
    lines: Vec<Position>,
    /// The logical ID of the resource, if the policy is a resource of its own.
    resource: Option<String>,
}

/// The policies of a role, user or group. They exclude those of a user's groups until `permissions_with_groups`.
#[derive(Default, Clone)]
struct Permissions {
    /// The inline policies, by name.
    inline: BTreeMap<String, LocatedPolicy>,
    /// The attached managed policies, the permissions boundary and the description.
    iam: IamSettings,
    /// The groups of a user.
    groups: Vec<HolderName>,
}

/// The holders and managed policies that have been read so far.
struct Translation<'a> {
    /// Tells the user which resources were loaded or skipped, and keeps the template line of each policy statement.
    report: &'a mut Report,
    holders: BTreeMap<HolderName, Permissions>,
    /// The managed policies by ARN, each with the line of the resource that brought it in.
    policies: BTreeMap<String, (Position, Identity)>,
}

/// Returns the managed policies, users and roles with their template lines, in an order in which they can be created.
pub(super) fn translate(resources: &[Evaluated<'_>], report: &mut Report) -> Result<Vec<(Position, Identity)>> {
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
    for kind in [GROUP, USER, ROLE] {
        of_kind(kind).try_for_each(|item| translation.add_holder(item, kind))?;
    }

    // Apply the resources that name holders.
    for item in resources {
        match item.resource.kind.trim_start_matches("AWS::IAM::") {
            "Policy" | "RolePolicy" | "UserPolicy" | "GroupPolicy" | "ManagedPolicy" => translation.attach(item)?,
            "UserToGroupAddition" => translation.add_members(item)?,
            _ => {}
        }
    }

    for item in of_kind(GROUP) {
        translation.detach_group_without_members(item)?;
    }

    // Build the users and roles, whose policies are now complete.
    let mut principals = Vec::new();
    for item in of_kind(USER).chain(of_kind(ROLE)) {
        principals.push((item.resource.node.at.clone(), translation.build_principal(item)?));
    }
    Ok(translation.policies.into_values().chain(principals).collect())
}

/// Returns the error for a customer managed policy that no template defines.
pub(super) fn missing_policy(arn: &str, at: &Position) -> Problem {
    // `missing` marks the ARN as a value that the user can supply. Only the message is replaced, to ask for JSON.
    Problem {
        text: format!("no template defines the policy {arn}; supply its document with --seed-parameter '{arn}=JSON'"),
        ..at.missing(arn, "is a policy that no template defines; its value is the JSON document")
    }
}

/// Identifies the holder with this type and name in the account of `item`.
fn holder_name(item: &Evaluated<'_>, kind: &'static str, name: &str) -> HolderName {
    HolderName { account: item.scope.stack.target.account, kind, name: name.to_ascii_lowercase() }
}

impl Translation<'_> {
    /// Converts a policy in a template to a validated JSON document. `node` may also be the policy as JSON text.
    fn read_policy(&mut self, node: &TemplateNode, kind: PolicyKind) -> Result<LocatedPolicy> {
        let document = to_document(node, kind, self.report)?;
        Ok(LocatedPolicy { policy: StoredPolicy::new(document.text), lines: document.statements, resource: None })
    }

    /// Records the lines of a policy, so that later reports can point at a statement, and returns its document. `owner`
    /// is the ARN of the holder or managed policy. Only an inline policy has a `name`.
    fn record_lines(&mut self, owner: &str, name: Option<&str>, located: LocatedPolicy) -> StoredPolicy {
        self.report.add_policy(owner, name, located.lines);
        located.policy
    }

    /// Adds a managed policy. `item` defines it, or else refers to a policy whose `document` the user has supplied.
    fn add_managed_policy(&mut self, item: &Evaluated<'_>, name: IamName, document: &TemplateNode) -> Result<()> {
        let document = self.read_policy(document, PolicyKind::Identity)?;
        let version = PolicyVersion { document: self.record_lines(&name.arn, None, document), created: UNSET };
        let policy = ManagedPolicy {
            account: item.scope.stack.target.account,
            path: name.path,
            name: name.name,
            id: name.unique_id,
            created: UNSET,
            // For a supplied policy, `item` is the holder, whose description is not the policy's.
            description: item.description().filter(|_| item.resource.kind == MANAGED_POLICY),
            tags: BTreeMap::new(),
            versions: [(1, version)].into(),
            default_version: 1,
            last_version: 1,
        };

        let at = item.resource.node.at.clone();
        match self.policies.insert(name.arn.clone(), (at, Identity::Policy(policy))) {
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
    fn add_holder(&mut self, item: &Evaluated<'_>, kind: &'static str) -> Result<()> {
        let properties = &item.properties;
        let name = item.scope.iam_name(item.resource)?;

        // Collect the holder's policies and groups.
        let mut permissions = Permissions::default();
        for policy in properties.items_of("Policies")? {
            policy.check_fields(&["PolicyName", "PolicyDocument"])?;
            let document = self.read_policy(policy.require("PolicyDocument")?, PolicyKind::Identity)?;
            permissions.add_inline(policy.require("PolicyName")?, document)?;
        }
        for arn in properties.items_of("ManagedPolicyArns")? {
            permissions.iam.attached.insert(self.use_managed_policy(item, arn)?);
        }
        // An empty text means that there is no boundary.
        let boundary = properties.get("PermissionsBoundary")?.filter(|arn| !matches!(arn.text(), Ok("")));
        permissions.iam.boundary_arn = boundary.map(|arn| self.use_managed_policy(item, arn)).transpose()?;
        permissions.iam.description = item.description();
        for group in properties.items_of("Groups")? {
            permissions.groups.push(self.require_group(item, group)?);
        }

        // Report what was loaded. Keyrum has no console passwords, and a group has no ARN because it is not created.
        if properties.get("LoginProfile")?.is_some() {
            self.report.note_skipped(item.resource, "only the LoginProfile");
        }
        if kind == GROUP {
            self.report.note_loaded(item.resource, "its members get its policies");
        } else {
            self.report.define(item.resource, &name.arn);
        }

        match self.holders.insert(holder_name(item, kind, &name.name), permissions) {
            Some(_) => Err(properties.at.problem(format!("{} is defined twice", name.arn))),
            None => Ok(()),
        }
    }

    /// Returns the group that `item` names, which a template must define.
    fn require_group(&self, item: &Evaluated<'_>, name: &TemplateNode) -> Result<HolderName> {
        let group = holder_name(item, GROUP, name.text()?);
        if !self.holders.contains_key(&group) {
            return Err(name.at.problem(format!(
                "no template defines the group {}, so its policies are unknown; add it to the template",
                name.text()?
            )));
        }
        Ok(group)
    }

    /// Reports that `item` applies to the holder that `node` names, and returns its policies for the caller to add to.
    ///
    /// If no template defines the holder, reports it as skipped and returns `None`. That is an error instead if
    /// `may_deny` says that `item` may carry a Deny, because skipping a Deny would allow more than AWS does.
    fn find_and_report_holder(
        &mut self,
        item: &Evaluated<'_>,
        kind: &'static str,
        node: &TemplateNode,
        may_deny: bool,
    ) -> Result<Option<&mut Permissions>> {
        let name = node.text()?;
        if name.contains(':') {
            return Err(node.expected("a name, as from Ref, and not an ARN"));
        }

        let permissions = self.holders.get_mut(&holder_name(item, kind, name));
        match permissions {
            Some(_) => self.report.note_loaded(item.resource, &format!("applies to {name}")),
            None if may_deny => {
                return Err(node.at.problem(format!(
                    "no template defines {name}, so a Deny for it would be lost; define it in the template, or remove it here"
                )));
            }
            None => self.report.note_skipped(item.resource, &format!("for {name}, which no template defines")),
        }
        Ok(permissions)
    }

    /// Applies an `AWS::IAM::UserToGroupAddition`.
    fn add_members(&mut self, item: &Evaluated<'_>) -> Result<()> {
        let group = self.require_group(item, item.properties.require("GroupName")?)?;
        for user in item.properties.items_of("Users")? {
            // Assume that the group has a Deny, because its policies may not all be attached yet.
            let may_deny = true;
            if let Some(permissions) = self.find_and_report_holder(item, USER, user, may_deny)? {
                permissions.groups.push(group.clone());
            }
        }
        Ok(())
    }

    /// Gives a policy that is a resource of its own to the holders that it names. A managed policy is attached by its
    /// ARN, and any other becomes an inline policy.
    fn attach(&mut self, item: &Evaluated<'_>) -> Result<()> {
        let properties = &item.properties;
        // A managed policy was added earlier, and is read again only to find out whether it may deny.
        let mut document = self.read_policy(properties.require("PolicyDocument")?, PolicyKind::Identity)?;
        document.resource = Some(item.resource.id.clone());
        let may_deny = super::policy::may_deny(document.policy.text());

        let mut names_any_holder = false;
        for (kind, name_property, list_property) in HOLDERS {
            for name in properties.items_of(list_property)?.iter().chain(properties.get(name_property)?) {
                // A holder that is skipped below counts too.
                names_any_holder = true;
                let Some(permissions) = self.find_and_report_holder(item, kind, name, may_deny)? else {
                    self.detach(item, kind, name, &document)?;
                    continue;
                };
                if item.resource.kind == MANAGED_POLICY {
                    permissions.iam.attached.insert(item.scope.iam_name(item.resource)?.arn);
                } else {
                    // Each holder gets a copy, so count its bytes toward the size limit of the evaluated templates.
                    item.scope.charge(&name.at, document.policy.text().len())?;
                    permissions.add_inline(properties.require("PolicyName")?, document.clone())?;
                }
            }
        }

        // Only a managed policy can exist without a holder.
        if !names_any_holder && item.resource.kind != MANAGED_POLICY {
            return Err(properties.at.problem("the policy names no role, user or group"));
        }
        Ok(())
    }

    /// Notes that the policy resource `item` belongs to a holder that no template defines.
    fn detach(
        &mut self,
        item: &Evaluated<'_>,
        kind: &str,
        holder: &TemplateNode,
        document: &LocatedPolicy,
    ) -> Result<()> {
        let target = &item.scope.stack.target;
        let kind = kind.trim_start_matches("AWS::IAM::").to_ascii_lowercase();
        let holder = format!("arn:{}:iam::{}:{kind}/{}", target.region.partition(), target.account, holder.text()?);

        if item.resource.kind == MANAGED_POLICY {
            self.note_detached(item, &holder, &item.scope.iam_name(item.resource)?.arn, None);
        } else {
            item.scope.charge(&item.properties.at, document.policy.text().len())?;
            self.note_detached(item, &holder, item.properties.require("PolicyName")?.text()?, Some(document));
        }
        Ok(())
    }

    /// Notes the policies of a group that no template's user belongs to. Its members are added elsewhere.
    fn detach_group_without_members(&mut self, item: &Evaluated<'_>) -> Result<()> {
        let name = item.scope.iam_name(item.resource)?;
        let group = holder_name(item, GROUP, &name.name);
        if self.holders.values().any(|holder| holder.groups.contains(&group)) {
            return Ok(());
        }

        let Permissions { inline, iam, .. } = self.holders[&group].clone();
        for (policy, document) in &inline {
            self.note_detached(item, &name.arn, policy, Some(document));
        }
        for arn in &iam.attached {
            self.note_detached(item, &name.arn, arn, None);
        }
        Ok(())
    }

    /// Passes a policy of the absent `holder` to the failover check. `name` is the ARN of a managed policy, or comes
    /// with the document of an `inline` one.
    fn note_detached(&mut self, item: &Evaluated<'_>, holder: &str, name: &str, inline: Option<&LocatedPolicy>) {
        let document = inline.map(|located| self.record_lines(holder, Some(name), located.clone()).text().to_owned());
        let source = Some(item.resource.node.at.to_source());
        let policy = DetachedPolicy { holder: holder.to_owned(), name: name.to_owned(), document, source };
        self.report.notes.push((item.resource.stack, Note::DetachedPolicy(policy)));
    }

    /// Returns the policies of `item`'s holder, together with copies of its groups' policies.
    fn permissions_with_groups(&self, item: &Evaluated<'_>, holder: &HolderName) -> Result<Permissions> {
        let own = &self.holders[holder];
        let mut all = own.clone();
        for group in &own.groups {
            let of_group = &self.holders[group];
            all.iam.attached.extend(of_group.iam.attached.iter().cloned());
            for (name, document) in &of_group.inline {
                // Count each copy toward the size limit.
                item.scope.charge(&item.properties.at, document.policy.text().len())?;
                all.inline.insert(format!("{}@{name:.GROUP_POLICY_NAME_CHARS$}", group.name), document.clone());
            }
        }
        Ok(all)
    }

    /// Builds a user or role with all of its policies.
    fn build_principal(&mut self, item: &Evaluated<'_>) -> Result<Identity> {
        // `HolderName` needs the type as a `&'static str`.
        let kind = if item.resource.kind == USER { USER } else { ROLE };
        let IamName { name, path, unique_id: id, arn } = item.scope.iam_name(item.resource)?;
        let Permissions { inline, iam, .. } = self.permissions_with_groups(item, &holder_name(item, kind, &name))?;

        // Record the lines of the inline policies under their final names.
        let mut policies = BTreeMap::new();
        for (name, document) in inline {
            if let Some(address) = document.resource.clone() {
                let origin = Origin { arn: arn.clone(), policy: Some(name.clone()), address };
                self.report.notes.push((item.resource.stack, Note::Origin(origin)));
            }
            let policy = self.record_lines(&arn, Some(&name), document);
            policies.insert(name, policy);
        }

        // Build the user or role. Its `boundary` field is for a boundary given as a document, and stays `None`. A
        // template gives an ARN, which is in `iam.boundary_arn`.
        let account = item.scope.stack.target.account;
        let tags = item.tags()?;
        if kind == USER {
            return Ok(Identity::User(User {
                account,
                path,
                name,
                id,
                created: UNSET,
                tags,
                policies,
                boundary: None,
                access_keys: Vec::new(),
                iam,
            }));
        }

        // A role also has a trust policy and a session limit, whose default is its minimum of one hour.
        let trust = self.read_policy(item.properties.require("AssumeRolePolicyDocument")?, PolicyKind::Trust)?;
        let trust = self.record_lines(&arn, None, trust);
        let session_seconds_max = match item.properties.get("MaxSessionDuration")? {
            Some(seconds) => seconds.parse("a number of seconds")?,
            None => SESSION_SECONDS_MIN,
        };
        Ok(Identity::Role(Role {
            account,
            path,
            name,
            id,
            created: UNSET,
            tags,
            trust,
            policies,
            boundary: None,
            session_seconds_max,
            iam,
        }))
    }
}

impl Permissions {
    /// Adds an inline policy. An identical one may be repeated. Rejects a different one of the same name, because in
    /// AWS the order of deployment would decide between the two.
    fn add_inline(&mut self, name: &TemplateNode, document: LocatedPolicy) -> Result<()> {
        match self.inline.insert(name.text()?.to_owned(), document.clone()) {
            Some(other) if other.policy != document.policy => Err(name.at.problem(format!(
                "two inline policies of one role, user or group are named {}; rename one",
                name.text()?
            ))),
            _ => Ok(()),
        }
    }
}
