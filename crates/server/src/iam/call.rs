//! Finds the entity that an IAM request names (its *target*), authorizes the request, and provides the
//! helpers that the operations share.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keyrum_authz::{ConditionValues, IamDocument, MalformedPolicy, Policy, PolicyKind, check_for_iam};
use keyrum_service::IamTransaction;
use keyrum_state::{Account, Identity, IdentityName, ManagedPolicy, PolicyArn, State, StoredPolicy, policy_length};
use keyrum_types::{AccountId, UnixMillis, root_arn};

use super::entity::Entity;
use super::{EntityKind, Request, conflict, invalid_input, no_such_entity, parameters, service_linked};
use crate::operations::errors::not_authorized;
use crate::protocol::error::ApiError;
use crate::protocol::query::{self, MemberValue, Members};

/// The number of items in a page, unless the request has `MaxItems`.
const PAGE_ITEMS_DEFAULT: usize = 100;

/// The prefix of every pagination marker, before it is encoded.
const MARKER_PREFIX: &str = "from:";

pub(super) type IamResult = Result<Members, ApiError>;

/// An authorized request.
pub(super) struct Call<'c, 'a> {
    pub(super) transaction: &'c mut IamTransaction<'a>,
    pub(super) request: &'c Request,
    pub(super) state: &'a State,
    pub(super) account: AccountId,
    pub(super) kind: EntityKind,
    /// The target's name and ARN. They are set even if the target does not exist.
    pub(super) name: String,
    pub(super) arn: String,
    target: Option<Identity>,
}

impl<'c, 'a> Call<'c, 'a> {
    /// Finds the request's target, and checks that the caller may act on it.
    pub(super) fn authorize(transaction: &'c mut IamTransaction<'a>, request: &'c Request) -> Result<Self, ApiError> {
        let mut call = Self {
            state: transaction.state,
            account: transaction.caller.account,
            kind: request.operation.kind,
            transaction,
            request,
            name: String::new(),
            arn: "*".to_owned(),
            target: None,
        };
        call.find_target()?;

        let arn = call.arn.clone();
        call.require(request.name(), &arn)?;
        if call.is_creation() && call.takes("Tags") && !call.tags().is_empty() {
            let action = match call.kind {
                EntityKind::User => "TagUser",
                EntityKind::Role => "TagRole",
                EntityKind::InstanceProfile => "TagInstanceProfile",
                EntityKind::Policy => "TagPolicy",
                EntityKind::Group | EntityKind::Account => unreachable!("these have no tags"),
            };
            call.require(action, &arn)?;
        }
        service_linked::check_modifiable(&call)?;
        Ok(call)
    }

    fn is_creation(&self) -> bool {
        self.request
            .name()
            .strip_prefix("Create")
            .is_some_and(|entity| entity == self.kind.members().one || entity == "ServiceLinkedRole")
    }

    /// Returns whether the operation has a parameter. One that it ignores must not satisfy a condition.
    fn takes(&self, parameter: &str) -> bool {
        let optional = match self.request.name() {
            "CreateUser" | "CreateRole" => "Tags PermissionsBoundary",
            "CreatePolicy" | "CreateInstanceProfile" => "Tags",
            _ => "",
        };
        let mut names = self.request.operation.required.split(' ').chain(optional.split(' '));
        names.any(|name| name == parameter)
    }

    fn find_target(&mut self) -> Result<(), ApiError> {
        let operation = self.request.name();
        let account = self.account;
        if operation.strip_prefix("List") == Some(self.kind.members().list) {
            self.arn = self.arn_for(self.optional("PathPrefix").unwrap_or("/"), "");
            return Ok(());
        }
        if let Some((path, name)) = service_linked::implied_role(self)? {
            self.set_target(&path, &name);
            return Ok(());
        }

        let name = match (self.kind, self.optional("UserName")) {
            (EntityKind::Account, _) => IdentityName::Account(account),
            (EntityKind::Policy, _) if self.is_creation() => {
                IdentityName::Policy(account, self.text("PolicyName").to_owned())
            }
            (kind @ (EntityKind::Role | EntityKind::Group | EntityKind::InstanceProfile), _) => {
                kind.identity_name(account, self.text(kind.members().name))
            }
            (EntityKind::Policy, _) => return self.find_policy(),
            // Keyrum does not know the caller of a request that another emulator has accepted.
            (EntityKind::User, name) if operation == "GetAccessKeyLastUsed" || name.is_none() && self.is_upstream() => {
                let owner = self.state.access_key(self.text("AccessKeyId")).map(|(_, owner, _)| owner.name());
                owner.filter(|owner| owner.account() == Some(account)).unwrap_or(IdentityName::Account(account))
            }
            (EntityKind::User, Some(name)) => IdentityName::User(account, name.to_owned()),
            (EntityKind::User, None) => match self.transaction.caller.identity_name() {
                IdentityName::Role(..) => {
                    return Err(ApiError::validation("Must specify userName when calling with non-User credentials"));
                }
                own => own,
            },
        };

        if let IdentityName::User(_, name)
        | IdentityName::Role(_, name)
        | IdentityName::Group(_, name)
        | IdentityName::InstanceProfile(_, name)
        | IdentityName::Policy(_, name) = &name
        {
            let path = if self.is_creation() { self.optional("Path") } else { None };
            self.set_target(path.unwrap_or("/"), name);
            return Ok(());
        }

        self.target = self.transaction.get(name).cloned();
        // Every account has a root user, even an undeclared one.
        self.target.get_or_insert(Identity::Account(Account {
            account,
            alias: None,
            access_keys: Vec::new(),
            created: UnixMillis(0),
            organization: None,
        }));
        self.name = "root".to_owned();
        if self.kind == EntityKind::User {
            self.arn = root_arn(self.partition(), account);
        }
        Ok(())
    }

    /// Looks up the target by its name. `path` applies unless the request is about an existing entity.
    fn set_target(&mut self, path: &str, name: &str) {
        let target = self.transaction.get(self.kind.identity_name(self.account, name));
        let existing = if self.is_creation() { None } else { target.map(Entity::of) };
        let (path, name) = existing.map_or((path, name), |entity| (entity.path, entity.name));
        (self.arn, self.name) = (self.arn_for(path, name), name.to_owned());
        self.target = target.cloned();
    }

    /// Returns the second entity that a request names, such as the user of AddUserToGroup.
    pub(super) fn other(&mut self, kind: EntityKind) -> Result<&'a Identity, ApiError> {
        let name = self.text(kind.members().name);
        let found = self.transaction.get(kind.identity_name(self.account, name));
        found.ok_or_else(|| not_found(kind, name))
    }

    /// Gives the target the name in the parameter `new_name`, and the path in `NewPath`. The caller needs the operation's
    /// permission on the new ARN too.
    pub(super) fn rename(&mut self, new_name: &str, path: &mut String, name: &mut String) -> Result<(), ApiError> {
        if let Some(new_path) = self.optional("NewPath") {
            new_path.clone_into(path);
        }
        let new_name = self.optional(new_name).unwrap_or(name).to_owned();
        self.require(self.request.name(), &self.arn_for(path, &new_name))?;
        if new_name != *name {
            let other = self.transaction.get(self.kind.identity_name(self.account, &new_name));
            if other.is_some() && !new_name.eq_ignore_ascii_case(name) {
                return Err(self.name_taken(&new_name));
            }
            self.transaction.delete = Some(self.kind.identity_name(self.account, name));
            *name = new_name;
        }
        Ok(())
    }

    fn find_policy(&mut self) -> Result<(), ApiError> {
        let arn = self.text("PolicyArn");
        let parsed = parse_policy_arn(arn)?;
        if parsed.account.is_none() && self.request.is_write() {
            return Err(ApiError::client("AccessDenied", "Cannot change policies outside your own account."));
        }
        self.transaction.get(IdentityName::Policy(self.account, parsed.name.to_owned()));
        let found = self.managed_policy(arn);
        self.arn = found.as_ref().map_or(arn, |(arn, _)| arn).to_owned();
        self.target = found.map(|(_, policy)| Identity::Policy(policy));
        Ok(())
    }

    /// Returns a managed policy of AWS or of the caller's account, with its ARN as IAM spells it.
    pub(super) fn managed_policy(&self, arn: &str) -> Option<(String, ManagedPolicy)> {
        let parsed = PolicyArn::parse(arn).filter(|parsed| parsed.partition == self.partition())?;
        if parsed.account.is_some() {
            let policy = self.state.managed_policy(arn).filter(|policy| policy.account == self.account)?;
            return Some((policy.arn(parsed.partition), policy.clone()));
        }
        let document = self.state.managed_policy_document(arn)?.clone();
        let hash = keyrum_sigv4::hex(&keyrum_sigv4::sha256(parsed.name.as_bytes()));
        let policy = ManagedPolicy {
            id: format!("ANPA{}", String::from_utf8_lossy(&hash[..17]).to_uppercase()),
            ..first_version(self.account, (parsed.path, parsed.name), document, UnixMillis(0))
        };
        Some((arn.to_owned(), policy))
    }

    /// Checks that the caller may perform an action on a resource.
    pub(super) fn require(&mut self, action: &'static str, resource: &str) -> Result<(), ApiError> {
        let conditions = self.conditions(action);
        let result = self.transaction.authorize(action, resource, &conditions);
        result.map_err(|denied| not_authorized("iam", &denied))
    }

    /// Returns the condition keys that describe the request and its target.
    fn conditions(&self, action: &str) -> BTreeMap<String, ConditionValues<'static>> {
        let mut conditions = BTreeMap::new();
        let mut add = |key: String, value: &str| {
            conditions.insert(key.to_ascii_lowercase(), ConditionValues::One(value.to_owned().into()));
        };

        let takes = |parameter| self.takes(parameter);
        let tags = if takes("Tags") { self.tags() } else { BTreeMap::new() };
        let target = if self.is_creation() { None } else { self.target.as_ref() };
        let resource_tags = if self.is_creation() { Some(&tags) } else { target.map(|target| Entity::of(target).tags) };
        for (key, value) in resource_tags.into_iter().flatten() {
            add(format!("aws:ResourceTag/{key}"), value);
            add(format!("iam:ResourceTag/{key}"), value);
        }

        // Only AddRoleToInstanceProfile passes a role.
        if action == "PassRole" {
            add("iam:PassedToService".to_owned(), "ec2.amazonaws.com");
        }
        if takes("AWSServiceName") {
            add("iam:AWSServiceName".to_owned(), self.text("AWSServiceName"));
        }
        for (key, value) in &tags {
            add(format!("aws:RequestTag/{key}"), value);
        }
        if takes("PolicyArn") && self.kind != EntityKind::Policy {
            add("iam:PolicyARN".to_owned(), &self.policy_arn_as_stored(self.text("PolicyArn")));
        }
        let boundary = if takes("PermissionsBoundary") { self.optional("PermissionsBoundary") } else { None };
        if let Some(arn) = boundary.or_else(|| target?.iam_settings()?.boundary_arn.as_deref()) {
            add("iam:PermissionsBoundary".to_owned(), &self.policy_arn_as_stored(arn));
        }

        let mut keys: Vec<_> = tags.keys().map(|key| key.clone().into()).collect();
        if takes("TagKeys") {
            for key in parameters::tag_keys(&self.request.form) {
                keys.push(key.clone().into());
            }
        }
        if !keys.is_empty() {
            conditions.insert("aws:tagkeys".to_owned(), ConditionValues::Many(keys));
        }
        conditions
    }

    /// Returns a policy's ARN as IAM spells it, or unchanged if the policy does not exist.
    pub(super) fn policy_arn_as_stored(&self, arn: &str) -> String {
        self.managed_policy(arn).map_or_else(|| arn.to_owned(), |(arn, _)| arn)
    }

    pub(super) fn partition(&self) -> &'a str {
        self.state.region().partition()
    }

    /// Returns the ARN of an entity of the operation's kind.
    pub(super) fn arn_for(&self, path: &str, name: &str) -> String {
        self.arn_of_kind(self.kind, path, name)
    }

    pub(super) fn arn_of_kind(&self, kind: EntityKind, path: &str, name: &str) -> String {
        format!("arn:{}:iam::{}:{}{path}{name}", self.partition(), self.account, kind.resource_type())
    }

    pub(super) fn optional(&self, parameter: &str) -> Option<&'c str> {
        self.request.form.get(parameter).map(String::as_str)
    }

    /// Returns a parameter, or an empty text if the request lacks it.
    pub(super) fn text(&self, parameter: &str) -> &'c str {
        self.optional(parameter).unwrap_or_default()
    }

    /// Returns the tags in the request.
    pub(super) fn tags(&self) -> BTreeMap<String, String> {
        query::parse_tags(&self.request.form).unwrap_or_default().into_iter().collect()
    }

    /// Returns a copy of the target, or the error for a target that does not exist.
    pub(super) fn target(&self) -> Result<Identity, ApiError> {
        self.target.clone().ok_or_else(|| match self.kind {
            EntityKind::Policy => no_such_policy(&self.arn),
            kind => not_found(kind, &self.name),
        })
    }

    /// Stores a changed identity, and returns an empty result.
    pub(super) fn put(&mut self, identity: Identity) -> IamResult {
        assert_eq!(identity.name().account(), Some(self.account), "a request changes only its caller's account");
        assert!(self.transaction.put.is_none(), "a second identity would replace the request's first change");
        self.transaction.put = Some(identity);
        Ok(Vec::new())
    }

    /// Checks that the target can be created, and returns its unique ID.
    pub(super) fn claim_name(&mut self, prefix: &str) -> Result<String, ApiError> {
        if let Some(existing) = &self.target {
            if !self.is_upstream() {
                return Err(self.name_taken(&self.name));
            }
            // The other emulator has forgotten the entity. A policy or group is replaced in place, because other
            // entities may refer to it.
            if let Identity::Group(group) = existing {
                return Ok(group.id.clone());
            }
            self.transaction.delete = (self.kind != EntityKind::Policy).then(|| existing.name());
        }
        let is_valid = |id: &&str| {
            let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
            id.starts_with(prefix) && (16..=32).contains(&id.len()) && id.bytes().all(is_allowed)
        };
        let upstream = self.request.upstream_value(self.kind.members().id).filter(is_valid);
        Ok(upstream.map_or_else(|| self.transaction.new_unique_id(prefix), str::to_owned))
    }

    pub(super) fn name_taken(&self, name: &str) -> ApiError {
        conflict("EntityAlreadyExists", format!("{:?} with name {name} already exists.", self.kind))
    }

    /// Returns whether another emulator has already accepted the request.
    pub(super) fn is_upstream(&self) -> bool {
        self.request.upstream_response.is_some()
    }

    /// Checks that an amount is within the quota that IAM calls `quota`.
    pub(super) fn check_quota(&self, quota: &str, amount: usize, limit: usize) -> Result<(), ApiError> {
        if amount <= limit || self.is_upstream() {
            Ok(())
        } else {
            Err(conflict("LimitExceeded", format!("Cannot exceed quota for {quota}: {limit}")))
        }
    }

    /// Rejects a deletion if the target still has something that must be removed first.
    pub(super) fn check_deletable(&self, is_blocked: bool, step: &str) -> Result<(), ApiError> {
        if is_blocked && !self.is_upstream() {
            Err(conflict("DeleteConflict", format!("Cannot delete entity, must {step} first.")))
        } else {
            Ok(())
        }
    }

    /// Returns the identity policy in the parameter `PolicyDocument`, if it is valid and fits a quota.
    pub(super) fn policy_document(&self, quota: &str, chars_max: usize) -> Result<StoredPolicy, ApiError> {
        let text = self.text("PolicyDocument");
        self.check_quota(quota, policy_length(text), chars_max)?;
        Policy::parse(text, PolicyKind::Identity).map_err(|error| malformed(error, text))?;
        let document = if self.kind == EntityKind::Policy { IamDocument::Managed } else { IamDocument::Inline };
        self.check_document(text, document)?;
        Ok(text.into())
    }

    /// Applies IAM's own checks to a document that can be parsed. Another emulator's decision stands.
    pub(super) fn check_document(&self, text: &str, document: IamDocument) -> Result<(), ApiError> {
        if self.is_upstream() {
            return Ok(());
        }
        check_for_iam(text, document).map_err(|message| ApiError::client("MalformedPolicyDocument", message))
    }

    /// Returns whether a path passes the request's `PathPrefix` filter.
    pub(super) fn matches_path(&self, path: &str) -> bool {
        path.starts_with(self.text("PathPrefix"))
    }

    /// Returns the requested page of `items`, and the members that say where the next page starts. Each item has a
    /// unique sort key. A marker holds such a key, so a concurrent change neither repeats nor skips another item.
    pub(super) fn select_page<T>(
        &self,
        items: impl IntoIterator<Item = (String, T)>,
    ) -> Result<(Vec<T>, Members), ApiError> {
        let decode = |marker| {
            let text = String::from_utf8(URL_SAFE_NO_PAD.decode(marker).ok()?).ok()?;
            Some(text.strip_prefix(MARKER_PREFIX)?.to_owned())
        };
        let first = self.optional("Marker").map_or(Some(String::new()), decode);
        let first = first.ok_or_else(|| ApiError::validation("Invalid Marker."))?;
        let mut rest = items.into_iter().collect::<BTreeMap<_, _>>().split_off(&first).into_iter();
        let count = self.text("MaxItems").parse().unwrap_or(PAGE_ITEMS_DEFAULT);
        let page = rest.by_ref().take(count).map(|(_, item)| item).collect();
        let marker = rest.next().map(|(key, _)| URL_SAFE_NO_PAD.encode(format!("{MARKER_PREFIX}{key}")));
        let mut members = vec![("IsTruncated", MemberValue::Boolean(marker.is_some()))];
        members.extend(marker.map(|marker| ("Marker", MemberValue::text(marker))));
        Ok((page, members))
    }

    /// Returns the result of a list operation, with the requested page of `items` in the member `list`.
    pub(super) fn page<T>(
        &self,
        list: &'static str,
        items: impl IntoIterator<Item = (String, T)>,
        describe: impl Fn(T) -> MemberValue<'static>,
    ) -> IamResult {
        let (page, mut members) = self.select_page(items)?;
        members.push((list, MemberValue::List(page.into_iter().map(describe).collect())));
        Ok(members)
    }
}

/// Returns a managed policy that has one version, and no ID yet.
pub(super) fn first_version(
    account: AccountId,
    (path, name): (&str, &str),
    document: StoredPolicy,
    created: UnixMillis,
) -> ManagedPolicy {
    ManagedPolicy {
        account,
        path: path.to_owned(),
        name: name.to_owned(),
        id: String::new(),
        created,
        description: None,
        tags: BTreeMap::new(),
        versions: BTreeMap::from([(1, keyrum_state::PolicyVersion { document, created })]),
        default_version: 1,
        last_version: 1,
    }
}

pub(super) fn parse_policy_arn(arn: &str) -> Result<PolicyArn<'_>, ApiError> {
    if !arn.starts_with("arn:") {
        return Err(ApiError::validation("Invalid ARN:  Could not be parsed!"));
    }
    PolicyArn::parse(arn).ok_or_else(|| invalid_input(format!("ARN {arn} is not valid.")))
}

fn not_found(kind: EntityKind, name: &str) -> ApiError {
    no_such_entity(match kind {
        EntityKind::InstanceProfile => format!("Instance Profile {name} cannot be found."),
        _ => format!("The {} with name {name} cannot be found.", kind.resource_type()),
    })
}

pub(super) fn no_such_policy(arn: &str) -> ApiError {
    no_such_entity(format!("Policy {arn} does not exist or is not attachable."))
}

pub(super) fn malformed(error: MalformedPolicy, text: &str) -> ApiError {
    ApiError::client("MalformedPolicyDocument", error.located_in(text).message())
}

/// Returns a policy document as IAM does, which is percent-encoded.
pub(super) fn encoded_document(text: &str) -> MemberValue<'static> {
    MemberValue::text(query::percent_encode(text))
}

pub(super) fn describe_tag((key, value): (&String, &String)) -> MemberValue<'static> {
    MemberValue::Group(vec![("Key", MemberValue::text(key)), ("Value", MemberValue::text(value))])
}

/// Returns the member `Tags`, which IAM omits if there are no tags.
pub(super) fn tags_member(tags: &BTreeMap<String, String>) -> Option<(&'static str, MemberValue<'static>)> {
    (!tags.is_empty()).then(|| ("Tags", MemberValue::List(tags.iter().map(describe_tag).collect())))
}
