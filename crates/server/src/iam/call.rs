//! Finds the user, role or policy that an IAM request names (its *target*), authorizes the request, and provides the
//! helpers that the operations share.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keyrum_authz::{
    ConditionValues, IamDocument, MalformedPolicy, Policy, PolicyKind, check_for_iam,
};
use keyrum_service::IamTransaction;
use keyrum_state::{
    Account, IamSettings, Identity, IdentityName, ManagedPolicy, PolicyArn, Role, State,
    StoredPolicy, User, policy_length,
};
use keyrum_types::{AccountId, UnixMillis};

use super::{Kind, Request, conflict, invalid_input, no_such_entity, parameters};
use crate::operations::errors::not_authorized;
use crate::protocol::error::ApiError;
use crate::protocol::query::{self, Member, Members};

/// The number of items in a page, unless the request has `MaxItems`.
const PAGE_ITEMS_DEFAULT: usize = 100;

/// The prefix of every pagination marker, before it is encoded.
const MARKER_PREFIX: &str = "from:";

pub(super) type Outcome = Result<Members, ApiError>;

/// An authorized request.
pub(super) struct Call<'c, 'a> {
    pub(super) transaction: &'c mut IamTransaction<'a>,
    pub(super) request: &'c Request,
    pub(super) state: &'a State,
    pub(super) account: AccountId,
    pub(super) kind: Kind,
    /// The target's name and ARN. They are set even if the target does not exist.
    pub(super) name: String,
    pub(super) arn: String,
    target: Option<Identity>,
}

impl<'c, 'a> Call<'c, 'a> {
    /// Finds the request's target, and checks that the caller may act on it.
    pub(super) fn authorize(
        transaction: &'c mut IamTransaction<'a>,
        request: &'c Request,
    ) -> Result<Self, ApiError> {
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
        if call.is_creation() && !call.tags().is_empty() {
            let action = match call.kind {
                Kind::User => "TagUser",
                Kind::Role => "TagRole",
                Kind::Policy | Kind::Account => "TagPolicy",
            };
            call.require(action, &arn)?;
        }
        Ok(call)
    }

    fn is_creation(&self) -> bool {
        matches!(
            self.request.name(),
            "CreateUser" | "CreateRole" | "CreatePolicy"
        )
    }

    fn find_target(&mut self) -> Result<(), ApiError> {
        let (operation, account) = (self.request.name(), self.account);
        if matches!(operation, "ListUsers" | "ListRoles" | "ListPolicies") {
            self.arn = self.arn_for(self.optional("PathPrefix").unwrap_or("/"), "");
            return Ok(());
        }
        let name = match (self.kind, self.optional("UserName")) {
            (Kind::Account, _) => IdentityName::Account(account),
            (Kind::Role, _) => IdentityName::Role(account, self.text("RoleName").to_owned()),
            (Kind::Policy, _) if self.is_creation() => {
                IdentityName::Policy(account, self.text("PolicyName").to_owned())
            }
            (Kind::Policy, _) => return self.find_policy(),
            // Keyrum does not know the caller of a request that another emulator has accepted.
            (Kind::User, name)
                if operation == "GetAccessKeyLastUsed" || name.is_none() && self.is_upstream() =>
            {
                let owner = self
                    .state
                    .access_key(self.text("AccessKeyId"))
                    .map(|(_, owner, _)| owner.name());
                owner
                    .filter(|owner| owner.account() == Some(account))
                    .unwrap_or(IdentityName::Account(account))
            }
            (Kind::User, Some(name)) => IdentityName::User(account, name.to_owned()),
            (Kind::User, None) => match self.transaction.caller.identity_name() {
                IdentityName::Role(..) => {
                    return Err(ApiError::validation(
                        "Must specify userName when calling with non-User credentials",
                    ));
                }
                own => own,
            },
        };
        self.target = self.transaction.get(name.clone()).cloned();
        if let IdentityName::User(_, name)
        | IdentityName::Role(_, name)
        | IdentityName::Policy(_, name) = name
        {
            let existing = self
                .target
                .as_ref()
                .filter(|_| !self.is_creation())
                .map(Entity::of);
            let path = self
                .optional("Path")
                .filter(|_| self.is_creation())
                .unwrap_or("/");
            let (path, name) = existing.map_or((path, &*name), |entity| (entity.path, entity.name));
            (self.arn, self.name) = (self.arn_for(path, name), name.to_owned());
            return Ok(());
        }
        // Every account has a root user, even an undeclared one.
        self.target.get_or_insert(Identity::Account(Account {
            account,
            alias: None,
            access_keys: Vec::new(),
            created: UnixMillis(0),
            organization: None,
        }));
        self.name = "root".to_owned();
        if self.kind == Kind::User {
            self.arn = format!("arn:{}:iam::{account}:root", self.partition());
        }
        Ok(())
    }

    fn find_policy(&mut self) -> Result<(), ApiError> {
        let arn = self.text("PolicyArn");
        let parsed = parse_policy_arn(arn)?;
        if parsed.account.is_none() && self.request.is_write() {
            return Err(ApiError::client(
                "AccessDenied",
                "Cannot change policies outside your own account.",
            ));
        }
        self.transaction
            .get(IdentityName::Policy(self.account, parsed.name.to_owned()));
        let found = self.managed_policy(arn);
        self.arn = found.as_ref().map_or(arn, |(arn, _)| arn).to_owned();
        self.target = found.map(|(_, policy)| Identity::Policy(policy));
        Ok(())
    }

    /// Returns a managed policy of AWS or of the caller's account, with its ARN as IAM spells it.
    pub(super) fn managed_policy(&self, arn: &str) -> Option<(String, ManagedPolicy)> {
        let parsed = PolicyArn::parse(arn).filter(|parsed| parsed.partition == self.partition())?;
        if parsed.account.is_some() {
            let policy = self
                .state
                .managed_policy(arn)
                .filter(|policy| policy.account == self.account)?;
            return Some((policy.arn(parsed.partition), policy.clone()));
        }
        let document = self.state.managed_policy_document(arn)?.clone();
        let hash = keyrum_sigv4::hex(&keyrum_sigv4::sha256(parsed.name.as_bytes()));
        let policy = ManagedPolicy {
            id: format!(
                "ANPA{}",
                String::from_utf8_lossy(&hash[..17]).to_uppercase()
            ),
            ..first_version(
                self.account,
                (parsed.path, parsed.name),
                document,
                UnixMillis(0),
            )
        };
        Some((arn.to_owned(), policy))
    }

    /// Checks that the caller may perform an action on a resource.
    pub(super) fn require(&mut self, action: &'static str, resource: &str) -> Result<(), ApiError> {
        let conditions = self.conditions();
        let result = self.transaction.authorize(action, resource, &conditions);
        result.map_err(|denied| not_authorized("iam", &denied))
    }

    /// Returns the condition keys that describe the request and its target.
    fn conditions(&self) -> BTreeMap<String, ConditionValues<'static>> {
        let mut conditions = BTreeMap::new();
        let mut add = |key: String, value: &str| {
            conditions.insert(
                key.to_ascii_lowercase(),
                ConditionValues::One(value.to_owned().into()),
            );
        };
        let target = self.target.as_ref().filter(|_| !self.is_creation());
        for (key, value) in target
            .map(Entity::of)
            .into_iter()
            .flat_map(|entity| entity.tags)
        {
            add(format!("aws:ResourceTag/{key}"), value);
            add(format!("iam:ResourceTag/{key}"), value);
        }
        // A parameter that the operation ignores must not satisfy a condition.
        let takes = |parameter| {
            let mut required = self.request.operation.required.split(' ');
            required.any(|name| name == parameter)
                || self.is_creation() && matches!(parameter, "Tags" | "PermissionsBoundary")
        };
        let tags = if takes("Tags") {
            self.tags()
        } else {
            BTreeMap::new()
        };
        for (key, value) in &tags {
            add(format!("aws:RequestTag/{key}"), value);
        }
        if takes("PolicyArn") && self.kind != Kind::Policy {
            add(
                "iam:PolicyARN".to_owned(),
                &self.policy_arn_as_stored(self.text("PolicyArn")),
            );
        }
        let boundary = self
            .optional("PermissionsBoundary")
            .filter(|_| takes("PermissionsBoundary"));
        if let Some(arn) = boundary.or_else(|| target?.iam_settings()?.boundary_arn.as_deref()) {
            add(
                "iam:PermissionsBoundary".to_owned(),
                &self.policy_arn_as_stored(arn),
            );
        }
        let removed = parameters::tag_keys(&self.request.form).filter(|_| takes("TagKeys"));
        let keys: Vec<_> = tags
            .keys()
            .chain(removed)
            .map(|key| key.clone().into())
            .collect();
        if !keys.is_empty() {
            conditions.insert("aws:tagkeys".to_owned(), ConditionValues::Many(keys));
        }
        conditions
    }

    /// Returns a policy's ARN as IAM spells it, or unchanged if the policy does not exist.
    pub(super) fn policy_arn_as_stored(&self, arn: &str) -> String {
        self.managed_policy(arn)
            .map_or_else(|| arn.to_owned(), |(arn, _)| arn)
    }

    pub(super) fn partition(&self) -> &'a str {
        self.state.region().partition()
    }

    /// Returns the ARN of an entity of the operation's kind.
    pub(super) fn arn_for(&self, path: &str, name: &str) -> String {
        format!(
            "arn:{}:iam::{}:{}{path}{name}",
            self.partition(),
            self.account,
            self.noun()
        )
    }

    /// Returns the operation's kind of entity, in lowercase.
    pub(super) fn noun(&self) -> String {
        format!("{:?}", self.kind).to_lowercase()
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
        query::parse_tags(&self.request.form)
            .unwrap_or_default()
            .into_iter()
            .collect()
    }

    /// Returns a copy of the target, or the error for a target that does not exist.
    pub(super) fn target(&self) -> Result<Identity, ApiError> {
        self.target.clone().ok_or_else(|| match self.kind {
            Kind::Policy => no_such_policy(&self.arn),
            _ => no_such_entity(format!(
                "The {} with name {} cannot be found.",
                self.noun(),
                self.name
            )),
        })
    }

    /// Stores a changed identity, and returns an empty result.
    pub(super) fn put(&mut self, identity: Identity) -> Outcome {
        self.transaction.put = Some(identity);
        Ok(Vec::new())
    }

    /// Checks that the target can be created, and returns its unique ID. `element` names that ID in a response.
    pub(super) fn claim_name(&mut self, prefix: &str, element: &str) -> Result<String, ApiError> {
        if let Some(existing) = &self.target {
            if !self.is_upstream() {
                return Err(self.name_taken(&self.name));
            }
            // The other emulator has forgotten the entity. A policy is replaced in place, because it may be attached.
            self.transaction.delete = (self.kind != Kind::Policy).then(|| existing.name());
        }
        let is_valid = |id: &&str| {
            let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
            id.starts_with(prefix) && (16..=32).contains(&id.len()) && id.bytes().all(is_allowed)
        };
        let upstream = self.request.upstream_value(element).filter(is_valid);
        Ok(upstream.map_or_else(|| self.transaction.new_unique_id(prefix), str::to_owned))
    }

    pub(super) fn name_taken(&self, name: &str) -> ApiError {
        conflict(
            "EntityAlreadyExists",
            format!("{:?} with name {name} already exists.", self.kind),
        )
    }

    /// Returns whether another emulator has already accepted the request.
    pub(super) fn is_upstream(&self) -> bool {
        self.request.upstream_response.is_some()
    }

    /// Checks that an amount is within the quota that IAM calls `quota`.
    pub(super) fn check_quota(
        &self,
        quota: &str,
        amount: usize,
        limit: usize,
    ) -> Result<(), ApiError> {
        if amount <= limit || self.is_upstream() {
            Ok(())
        } else {
            Err(conflict(
                "LimitExceeded",
                format!("Cannot exceed quota for {quota}: {limit}"),
            ))
        }
    }

    /// Rejects a deletion if the target still has something that must be removed first.
    pub(super) fn check_deletable(&self, is_blocked: bool, step: &str) -> Result<(), ApiError> {
        if is_blocked && !self.is_upstream() {
            Err(conflict(
                "DeleteConflict",
                format!("Cannot delete entity, must {step} first."),
            ))
        } else {
            Ok(())
        }
    }

    /// Returns the identity policy in the parameter `PolicyDocument`, if it is valid and fits a quota.
    pub(super) fn policy_document(
        &self,
        quota: &str,
        chars_max: usize,
    ) -> Result<StoredPolicy, ApiError> {
        let text = self.text("PolicyDocument");
        self.check_quota(quota, policy_length(text), chars_max)?;
        Policy::parse(text, PolicyKind::Identity).map_err(|error| malformed(error, text))?;
        let document = if self.kind == Kind::Policy {
            IamDocument::Managed
        } else {
            IamDocument::Inline
        };
        self.check_document(text, document)?;
        Ok(text.into())
    }

    /// Applies IAM's own checks to a document that can be parsed. Another emulator's decision stands.
    pub(super) fn check_document(&self, text: &str, document: IamDocument) -> Result<(), ApiError> {
        if self.is_upstream() {
            return Ok(());
        }
        check_for_iam(text, document)
            .map_err(|message| ApiError::client("MalformedPolicyDocument", message))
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
        let mut rest = items
            .into_iter()
            .collect::<BTreeMap<_, _>>()
            .split_off(&first)
            .into_iter();
        let count = self.text("MaxItems").parse().unwrap_or(PAGE_ITEMS_DEFAULT);
        let page = rest.by_ref().take(count).map(|(_, item)| item).collect();
        let marker = rest
            .next()
            .map(|(key, _)| URL_SAFE_NO_PAD.encode(format!("{MARKER_PREFIX}{key}")));
        let mut members = vec![("IsTruncated", Member::Boolean(marker.is_some()))];
        members.extend(marker.map(|marker| ("Marker", Member::text(marker))));
        Ok((page, members))
    }

    /// Returns the result of a list operation, with the requested page of `items` in the member `list`.
    pub(super) fn page<T>(
        &self,
        list: &'static str,
        items: impl IntoIterator<Item = (String, T)>,
        describe: impl Fn(T) -> Member<'static>,
    ) -> Outcome {
        let (page, mut members) = self.select_page(items)?;
        members.push((list, Member::List(page.into_iter().map(describe).collect())));
        Ok(members)
    }
}

/// The fields that users, roles and managed policies have in common.
pub(super) struct Entity<'e> {
    pub(super) path: &'e str,
    pub(super) name: &'e str,
    pub(super) id: &'e str,
    pub(super) created: UnixMillis,
    pub(super) tags: &'e BTreeMap<String, String>,
}

impl<'e> Entity<'e> {
    pub(super) fn of(identity: &'e Identity) -> Self {
        static NO_TAGS: BTreeMap<String, String> = BTreeMap::new();
        match identity {
            Identity::User(User {
                path,
                name,
                id,
                created,
                tags,
                ..
            })
            | Identity::Role(Role {
                path,
                name,
                id,
                created,
                tags,
                ..
            })
            | Identity::Policy(ManagedPolicy {
                path,
                name,
                id,
                created,
                tags,
                ..
            }) => Self {
                path,
                name,
                id,
                created: *created,
                tags,
            },
            Identity::Account(_) | Identity::SessionKey(_) => Self {
                path: "/",
                name: "root",
                id: "",
                created: UnixMillis(0),
                tags: &NO_TAGS,
            },
        }
    }
}

/// The permissions of a user or role.
pub(super) struct Permissions<'p> {
    pub(super) inline: &'p mut BTreeMap<String, StoredPolicy>,
    /// The boundary document from an identity file.
    pub(super) boundary: &'p mut Option<StoredPolicy>,
    pub(super) iam: &'p mut IamSettings,
}

impl<'p> Permissions<'p> {
    pub(super) fn of(identity: &'p mut Identity) -> Self {
        match identity {
            Identity::User(User {
                policies,
                boundary,
                iam,
                ..
            })
            | Identity::Role(Role {
                policies,
                boundary,
                iam,
                ..
            }) => Self {
                inline: policies,
                boundary,
                iam,
            },
            _ => unreachable!("the operation requires the name of a user or role"),
        }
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

pub(super) fn no_such_policy(arn: &str) -> ApiError {
    no_such_entity(format!("Policy {arn} does not exist or is not attachable."))
}

pub(super) fn malformed(error: MalformedPolicy, text: &str) -> ApiError {
    ApiError::client("MalformedPolicyDocument", error.located_in(text).message())
}

/// Returns a policy document as IAM does: percent-encoded according to RFC 3986.
pub(super) fn encoded_document(text: &str) -> Member<'static> {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    Member::text(text.bytes().map(encode).collect::<String>())
}

pub(super) fn describe_tag((key, value): (&String, &String)) -> Member<'static> {
    Member::Group(vec![
        ("Key", Member::text(key)),
        ("Value", Member::text(value)),
    ])
}

/// Returns the member `Tags`, which IAM omits if there are no tags.
pub(super) fn tags_member(
    tags: &BTreeMap<String, String>,
) -> Option<(&'static str, Member<'static>)> {
    (!tags.is_empty()).then(|| {
        (
            "Tags",
            Member::List(tags.iter().map(describe_tag).collect()),
        )
    })
}
