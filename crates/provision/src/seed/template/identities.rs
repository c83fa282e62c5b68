//! Translates roles, users, groups and policies into the identities that the IAM API would store.
//!
//! Deviation: a group is not created. Each of its members gets the group's policies instead.

use std::collections::BTreeMap;

use keyrum_authz::PolicyKind;
use keyrum_state::{
    IamSettings, Identity, ManagedPolicy, PolicyArn, PolicyVersion, Role, SESSION_SECONDS_MIN, StoredPolicy, User,
    aws_policies,
};
use keyrum_types::{AccountId, UnixMillis};

use super::node::{Node, Position, Problem, Result};
use super::policy::to_document;
use super::references::IamName;
use super::report::Report;
use super::resource::Evaluated;
use super::stacks::{GROUP, MANAGED_POLICY, ROLE, USER};

/// The resource type of a policy's holder, with the properties that name one holder and several.
const HOLDERS: [(&str, &str, &str); 3] =
    [(ROLE, "RoleName", "Roles"), (USER, "UserName", "Users"), (GROUP, "GroupName", "Groups")];

/// The state machine fills in creation times.
const UNSET: UnixMillis = UnixMillis(0);

/// The account, resource type and lowercase name of a role, user or group.
type HolderName = (AccountId, &'static str, String);

/// A policy, with the line of each statement.
type Located = (StoredPolicy, Vec<Position>);

/// The policies of a role, user or group.
#[derive(Default, Clone)]
struct Permissions {
    inline: BTreeMap<String, Located>,
    iam: IamSettings,
    groups: Vec<HolderName>,
}

struct Translation<'a> {
    report: &'a mut Report,
    holders: BTreeMap<HolderName, Permissions>,
    /// The managed policies by ARN.
    policies: BTreeMap<String, (Position, Identity)>,
}

/// Returns the managed policies, users and roles, in an order in which they can be created.
pub(super) fn translate(resources: &[Evaluated<'_>], report: &mut Report) -> Result<Vec<(Position, Identity)>> {
    let of_kind = |kind| resources.iter().filter(move |item| item.resource.kind == kind);
    let mut translation = Translation { report, holders: BTreeMap::new(), policies: BTreeMap::new() };
    for item in of_kind(MANAGED_POLICY) {
        let name = item.scope.iam_name(item.resource)?;
        translation.report.define(item.resource, &name.arn);
        translation.add_managed_policy(item, name, item.properties.require("PolicyDocument")?)?;
    }
    // A user's groups must be known before the user.
    for kind in [GROUP, USER, ROLE] {
        of_kind(kind).try_for_each(|item| translation.add_holder(item, kind))?;
    }
    for item in resources {
        match item.resource.kind.trim_start_matches("AWS::IAM::") {
            "Policy" | "RolePolicy" | "UserPolicy" | "GroupPolicy" | "ManagedPolicy" => translation.attach(item)?,
            "UserToGroupAddition" => translation.add_members(item)?,
            _ => {}
        }
    }
    let principals = of_kind(USER)
        .chain(of_kind(ROLE))
        .map(|item| Ok((item.resource.node.at.clone(), translation.principal(item)?)));
    let principals = principals.collect::<Result<Vec<_>>>()?;
    Ok(translation.policies.into_values().chain(principals).collect())
}

/// Returns the problem of a customer managed policy that no template defines.
pub(super) fn missing_policy(arn: &str, at: &Position) -> Problem {
    Problem {
        text: format!("no template defines the policy {arn}; supply its document with --seed-parameter '{arn}=JSON'"),
        ..at.missing(arn, "is a policy that no template defines; its value is the JSON document", String::new())
    }
}

fn holder_name(item: &Evaluated<'_>, kind: &'static str, name: &str) -> HolderName {
    (item.scope.stack.target.account, kind, name.to_ascii_lowercase())
}

impl Translation<'_> {
    fn document(&mut self, node: &Node, kind: PolicyKind) -> Result<Located> {
        let document = to_document(node, kind, self.report)?;
        Ok((StoredPolicy::new(document.text), document.statements))
    }

    /// Records the lines of a policy in the catalog, and returns its document.
    fn record(&mut self, owner: &str, name: Option<&str>, (document, lines): Located) -> StoredPolicy {
        self.report.add_policy(owner, name, lines);
        document
    }

    fn add_managed_policy(&mut self, item: &Evaluated<'_>, name: IamName, document: &Node) -> Result<()> {
        let document = self.document(document, PolicyKind::Identity)?;
        let version = PolicyVersion { document: self.record(&name.arn, None, document), created: UNSET };
        let policy = ManagedPolicy {
            account: item.scope.stack.target.account,
            path: name.path,
            name: name.name,
            id: name.unique_id,
            created: UNSET,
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

    /// Checks that a managed policy is AWS's, the templates' or the user's, and returns its ARN.
    fn policy_arn(&mut self, item: &Evaluated<'_>, node: &Node) -> Result<String> {
        let arn = node.text()?.to_owned();
        let parts = PolicyArn::parse(&arn).ok_or_else(|| node.expected("the ARN of a managed policy"))?;
        if parts.account.is_none() {
            match aws_policies().iter().find(|known| known.name.eq_ignore_ascii_case(parts.name)) {
                Some(known) if (known.path, known.name) != (parts.path, parts.name) => {
                    return Err(node.expected(&format!("an ARN that ends in policy{}{}", known.path, known.name)));
                }
                Some(_) => {}
                None => drop(self.report.unevaluated.insert(parts.name.to_owned())),
            }
        } else if parts.account != Some(item.scope.stack.target.account) {
            return Err(node.expected("a policy of the stack's account; choose the account with --account"));
        } else if !self.policies.contains_key(&arn) {
            let missing = || missing_policy(&arn, &node.at);
            let document = node.at.text(item.scope.supplied(&arn).ok_or_else(missing)?);
            let unique_id = item.scope.stack.target.unique_id("ANPA", &arn);
            let name =
                IamName { name: parts.name.to_owned(), path: parts.path.to_owned(), arn: arn.clone(), unique_id };
            self.add_managed_policy(item, name, &document)?;
        }
        Ok(arn)
    }

    /// Adds a role, user or group with the policies in its own properties.
    fn add_holder(&mut self, item: &Evaluated<'_>, kind: &'static str) -> Result<()> {
        let (properties, name) = (&item.properties, item.scope.iam_name(item.resource)?);
        let mut permissions = Permissions::default();
        for policy in properties.items_of("Policies")? {
            policy.check_fields("PolicyName PolicyDocument")?;
            let document = self.document(policy.require("PolicyDocument")?, PolicyKind::Identity)?;
            permissions.add_inline(policy.require("PolicyName")?, document)?;
        }
        for arn in properties.items_of("ManagedPolicyArns")? {
            permissions.iam.attached.insert(self.policy_arn(item, arn)?);
        }
        let boundary = properties.get("PermissionsBoundary")?.filter(|arn| !matches!(arn.text(), Ok("")));
        permissions.iam.boundary_arn = boundary.map(|arn| self.policy_arn(item, arn)).transpose()?;
        permissions.iam.description = item.description();
        for group in properties.items_of("Groups")? {
            permissions.groups.push(self.group(item, group)?);
        }
        if properties.get("LoginProfile")?.is_some() {
            self.report.skip(item.resource, "only the LoginProfile");
        }
        if kind == GROUP {
            self.report.load(item.resource, "its members get its policies");
        } else {
            self.report.define(item.resource, &name.arn);
        }
        match self.holders.insert(holder_name(item, kind, &name.name), permissions) {
            Some(_) => Err(properties.at.problem(format!("{} is defined twice", name.arn))),
            None => Ok(()),
        }
    }

    fn group(&self, item: &Evaluated<'_>, name: &Node) -> Result<HolderName> {
        let group = holder_name(item, GROUP, name.text()?);
        if !self.holders.contains_key(&group) {
            return Err(name.at.problem(format!(
                "no template defines the group {}, so its policies are unknown; add it to the template",
                name.text()?
            )));
        }
        Ok(group)
    }

    /// Returns a holder's policies. A holder that the templates do not define is reported as skipped, or is an error if it
    /// `may_lose_access` through this resource.
    fn holder(
        &mut self,
        item: &Evaluated<'_>,
        kind: &'static str,
        node: &Node,
        may_lose_access: bool,
    ) -> Result<Option<&mut Permissions>> {
        let name = node.text()?;
        if name.contains(':') {
            return Err(node.expected("a name, as from Ref, and not an ARN"));
        }
        let permissions = self.holders.get_mut(&holder_name(item, kind, name));
        match permissions {
            Some(_) => self.report.load(item.resource, &format!("applies to {name}")),
            None if may_lose_access => {
                return Err(node.at.problem(format!(
                    "no template defines {name}, so a Deny for it would be lost; define it in the template, or remove it here"
                )));
            }
            None => self.report.skip(item.resource, &format!("for {name}, which no template defines")),
        }
        Ok(permissions)
    }

    fn add_members(&mut self, item: &Evaluated<'_>) -> Result<()> {
        let group = self.group(item, item.properties.require("GroupName")?)?;
        for user in item.properties.items_of("Users")? {
            let may_lose_access = true;
            if let Some(permissions) = self.holder(item, USER, user, may_lose_access)? {
                permissions.groups.push(group.clone());
            }
        }
        Ok(())
    }

    /// Gives a policy that is a resource of its own to the holders that it names.
    fn attach(&mut self, item: &Evaluated<'_>) -> Result<()> {
        let properties = &item.properties;
        let document = self.document(properties.require("PolicyDocument")?, PolicyKind::Identity)?;
        let (may_deny, mut has_holder) = (super::policy::may_deny(document.0.text()), false);
        for (kind, one, several) in HOLDERS {
            for name in properties.items_of(several)?.iter().chain(properties.get(one)?) {
                has_holder = true;
                let Some(permissions) = self.holder(item, kind, name, may_deny)? else {
                    continue;
                };
                if item.resource.kind == MANAGED_POLICY {
                    permissions.iam.attached.insert(item.scope.iam_name(item.resource)?.arn);
                } else {
                    item.scope.charge(&name.at, document.0.text().len())?;
                    permissions.add_inline(properties.require("PolicyName")?, document.clone())?;
                }
            }
        }
        if !has_holder && item.resource.kind != MANAGED_POLICY {
            return Err(properties.at.problem("the policy names no role, user or group"));
        }
        Ok(())
    }

    /// Builds a user or role with all of its policies.
    fn principal(&mut self, item: &Evaluated<'_>) -> Result<Identity> {
        let kind = if item.resource.kind == USER { USER } else { ROLE };
        let IamName { name, path, unique_id: id, arn } = item.scope.iam_name(item.resource)?;
        let Permissions { mut inline, mut iam, groups } = self.holders[&holder_name(item, kind, &name)].clone();
        for group in &groups {
            let permissions = &self.holders[group];
            iam.attached.extend(permissions.iam.attached.iter().cloned());
            for (name, document) in &permissions.inline {
                item.scope.charge(&item.properties.at, document.0.text().len())?;
                inline.insert(format!("{}@{name:.63}", group.2), document.clone());
            }
        }
        let record = |(name, policy): (String, _)| (name.clone(), self.record(&arn, Some(&name), policy));
        let policies = inline.into_iter().map(record).collect();
        let (account, tags) = (item.scope.stack.target.account, item.tags()?);
        let (created, boundary) = (UNSET, None);
        if kind == USER {
            let access_keys = Vec::new();
            return Ok(Identity::User(User {
                account,
                path,
                name,
                id,
                created,
                tags,
                policies,
                boundary,
                access_keys,
                iam,
            }));
        }
        let trust = self.document(item.properties.require("AssumeRolePolicyDocument")?, PolicyKind::Trust)?;
        let trust = self.record(&arn, None, trust);
        let seconds = item.properties.get("MaxSessionDuration")?;
        let session_seconds_max =
            seconds.map_or(Ok(SESSION_SECONDS_MIN), |seconds| seconds.parse("a number of seconds"))?;
        Ok(Identity::Role(Role {
            account,
            path,
            name,
            id,
            created,
            tags,
            trust,
            policies,
            boundary,
            session_seconds_max,
            iam,
        }))
    }
}

impl Permissions {
    /// Adds an inline policy. In AWS, the order of deployment would decide between two policies of one name.
    fn add_inline(&mut self, name: &Node, document: Located) -> Result<()> {
        match self.inline.insert(name.text()?.to_owned(), document.clone()) {
            Some(other) if other.0 != document.0 => Err(name.at.problem(format!(
                "two inline policies of one role, user or group are named {}; rename one",
                name.text()?
            ))),
            _ => Ok(()),
        }
    }
}
