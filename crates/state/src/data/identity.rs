//! Accounts, users, groups, roles, instance profiles, managed policies, session keys and the organization, as they are
//! stored and replicated. Each of these is an *identity*.
//!
//! An account is *declared* if an operator has created it in the state. Secrets are *sealed*, which means encrypted
//! under the Region's root key (the *domain key*), and are bound to a name without which they cannot be decrypted.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use keyrum_authz::{Policy, PolicyKind};
use keyrum_types::{AccountId, Region, SealedMaterial, UnixMillis};
use serde::{Deserialize, Serialize, Serializer};

use crate::data::feature_level::Feature;
use crate::data::group::{Group, InstanceProfile};
use crate::data::managed_policy::{IamSettings, ManagedPolicy};
use crate::data::organization::Organization;
use crate::data::stored_policy::StoredPolicy;

/// The name of an identity. An account cannot have two users, or two roles, whose names differ only in case.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IdentityName {
    /// A declared account, which also stands for its root user.
    Account(AccountId),
    /// A user, by account and name without the path.
    User(AccountId, String),
    /// A role, by account and name without the path.
    Role(AccountId, String),
    /// A version of the key that encrypts session tokens.
    SessionKey(u32),
    /// A customer managed policy, by account and name without the path.
    Policy(AccountId, String),
    /// A deleted access key, by its ID. It exists only as a tombstone, which keeps a cluster that
    /// accepts unknown access keys from accepting this one. The tombstone of a user's or group's unique ID has this
    /// form too.
    AccessKey(String),
    /// A group, by account and name without the path.
    Group(AccountId, String),
    /// An instance profile, by account and name without the path.
    InstanceProfile(AccountId, String),
    /// The cluster's organization.
    Organization,
}

impl IdentityName {
    /// Returns the lowercase name, which all spellings share.
    pub fn lowercased(&self) -> Self {
        match self {
            Self::User(account, name) => Self::User(*account, name.to_ascii_lowercase()),
            Self::Role(account, name) => Self::Role(*account, name.to_ascii_lowercase()),
            Self::Policy(account, name) => Self::Policy(*account, name.to_ascii_lowercase()),
            Self::Group(account, name) => Self::Group(*account, name.to_ascii_lowercase()),
            Self::InstanceProfile(account, name) => Self::InstanceProfile(*account, name.to_ascii_lowercase()),
            Self::Account(_) | Self::SessionKey(_) | Self::AccessKey(_) | Self::Organization => self.clone(),
        }
    }

    /// Returns the feature level from which every node of a Region can decode it.
    pub(crate) fn level(&self) -> u32 {
        match self {
            Self::Policy(..) | Self::AccessKey(_) => Feature::IamApi.level(),
            Self::Group(..) | Self::InstanceProfile(..) => Feature::Groups.level(),
            Self::Organization => Feature::ControlPolicies.level(),
            Self::Account(_) | Self::User(..) | Self::Role(..) | Self::SessionKey(_) => Feature::Authorization.level(),
        }
    }

    /// Returns the identity's account, or `None` for a session key, a deleted access key or the organization.
    pub fn account(&self) -> Option<AccountId> {
        match self {
            Self::Account(account)
            | Self::User(account, _)
            | Self::Role(account, _)
            | Self::Policy(account, _)
            | Self::Group(account, _)
            | Self::InstanceProfile(account, _) => Some(*account),
            Self::SessionKey(_) | Self::AccessKey(_) | Self::Organization => None,
        }
    }
}

impl fmt::Display for IdentityName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account(account) => write!(f, "account {account}"),
            Self::User(account, name) => write!(f, "user {name} of account {account}"),
            Self::Role(account, name) => write!(f, "role {name} of account {account}"),
            Self::SessionKey(version) => write!(f, "session key {version}"),
            Self::Policy(account, name) => write!(f, "policy {name} of account {account}"),
            Self::Group(account, name) => write!(f, "group {name} of account {account}"),
            Self::InstanceProfile(account, name) => {
                write!(f, "instance profile {name} of account {account}")
            }
            Self::AccessKey(id) if id.starts_with("AIDA") || id.starts_with("AGPA") => {
                write!(f, "unique ID {id}")
            }
            Self::AccessKey(id) => write!(f, "access key {id}"),
            Self::Organization => f.write_str("the organization"),
        }
    }
}

/// A complete identity. It is serialized as a `StoredIdentity`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "StoredIdentity<'static>")]
pub enum Identity {
    /// A declared account.
    Account(Account),
    /// An IAM user, which signs with its own access keys.
    User(User),
    /// An IAM role, which callers assume through STS.
    Role(Role),
    /// A version of the key that encrypts session tokens.
    SessionKey(SessionKey),
    /// A customer managed policy.
    Policy(ManagedPolicy),
    /// A group of users.
    Group(Group),
    /// An instance profile.
    InstanceProfile(InstanceProfile),
    /// The organization, with its control policies.
    Organization(Organization),
}

/// The encoding of an [`Identity`] in logs and snapshots. Variants must never change their meaning or position.
#[derive(Serialize, Deserialize)]
enum StoredIdentity<'i> {
    Account(Cow<'i, Account>),
    User(Cow<'i, User>),
    Role(Cow<'i, Role>),
    SessionKey(Cow<'i, SessionKey>),
    /// An account and the organization that it belongs to. This is a separate variant, which requires feature level 9,
    /// so that other accounts keep their encoding.
    MemberAccount(Cow<'i, Account>, Cow<'i, str>),
    /// A user that has IAM settings. This and the following variants require feature level 13.
    IamUser(Cow<'i, User>, Cow<'i, IamSettings>),
    IamRole(Cow<'i, Role>, Cow<'i, IamSettings>),
    Policy(Cow<'i, ManagedPolicy>),
    /// A user and the unique IDs of its groups. This and the following variants require feature level 15.
    GroupMember(Cow<'i, User>, Cow<'i, IamSettings>, Cow<'i, BTreeSet<String>>),
    Group(Cow<'i, Group>),
    InstanceProfile(Cow<'i, InstanceProfile>),
    /// This variant requires feature level 19.
    Organization(Cow<'i, Organization>),
    /// An organization and its restricted targets. This variant requires feature level 20.
    RestrictedOrganization(Cow<'i, Organization>, Cow<'i, BTreeSet<String>>),
}

impl Serialize for Identity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.stored().serialize(serializer)
    }
}

impl Identity {
    /// Returns the oldest encoding that can hold the identity.
    fn stored(&self) -> StoredIdentity<'_> {
        match self {
            Self::Account(account) => match &account.organization {
                None => StoredIdentity::Account(Cow::Borrowed(account)),
                Some(path) => StoredIdentity::MemberAccount(Cow::Borrowed(account), path.into()),
            },
            Self::User(user) if user.iam.is_empty() => StoredIdentity::User(Cow::Borrowed(user)),
            Self::User(user) if user.iam.groups.is_empty() => {
                StoredIdentity::IamUser(Cow::Borrowed(user), Cow::Borrowed(&user.iam))
            }
            Self::User(user) => StoredIdentity::GroupMember(
                Cow::Borrowed(user),
                Cow::Borrowed(&user.iam),
                Cow::Borrowed(&user.iam.groups),
            ),
            Self::Group(group) => StoredIdentity::Group(Cow::Borrowed(group)),
            Self::InstanceProfile(profile) => StoredIdentity::InstanceProfile(Cow::Borrowed(profile)),
            Self::Role(role) if role.iam.is_empty() => StoredIdentity::Role(Cow::Borrowed(role)),
            Self::Role(role) => StoredIdentity::IamRole(Cow::Borrowed(role), Cow::Borrowed(&role.iam)),
            Self::Policy(policy) => StoredIdentity::Policy(Cow::Borrowed(policy)),
            Self::SessionKey(key) => StoredIdentity::SessionKey(Cow::Borrowed(key)),
            Self::Organization(organization) if organization.restricted_targets.is_empty() => {
                StoredIdentity::Organization(Cow::Borrowed(organization))
            }
            Self::Organization(organization) => StoredIdentity::RestrictedOrganization(
                Cow::Borrowed(organization),
                Cow::Borrowed(&organization.restricted_targets),
            ),
        }
    }
}

impl From<StoredIdentity<'_>> for Identity {
    fn from(stored: StoredIdentity<'_>) -> Self {
        match stored {
            StoredIdentity::Account(account) => Self::Account(account.into_owned()),
            StoredIdentity::User(user) => Self::User(user.into_owned()),
            StoredIdentity::Role(role) => Self::Role(role.into_owned()),
            StoredIdentity::SessionKey(key) => Self::SessionKey(key.into_owned()),
            StoredIdentity::MemberAccount(account, path) => {
                Self::Account(Account { organization: Some(path.into_owned()), ..account.into_owned() })
            }
            StoredIdentity::IamUser(user, iam) => Self::User(User { iam: iam.into_owned(), ..user.into_owned() }),
            StoredIdentity::IamRole(role, iam) => Self::Role(Role { iam: iam.into_owned(), ..role.into_owned() }),
            StoredIdentity::Policy(policy) => Self::Policy(policy.into_owned()),
            StoredIdentity::GroupMember(user, iam, groups) => Self::User(User {
                iam: IamSettings { groups: groups.into_owned(), ..iam.into_owned() },
                ..user.into_owned()
            }),
            StoredIdentity::Group(group) => Self::Group(group.into_owned()),
            StoredIdentity::InstanceProfile(profile) => Self::InstanceProfile(profile.into_owned()),
            StoredIdentity::Organization(organization) => Self::Organization(organization.into_owned()),
            StoredIdentity::RestrictedOrganization(organization, targets) => Self::Organization(Organization {
                restricted_targets: targets.into_owned(),
                ..organization.into_owned()
            }),
        }
    }
}

impl Identity {
    /// Returns the feature level from which every node of a Region can decode it.
    pub fn level(&self) -> u32 {
        if let Self::Role(role) = self
            && (role.trust.parsed(PolicyKind::Trust)).is_some_and(Policy::names_session_id)
        {
            return Feature::IamApi.level();
        }
        let feature = match self.stored() {
            StoredIdentity::Account(_)
            | StoredIdentity::User(_)
            | StoredIdentity::Role(_)
            | StoredIdentity::SessionKey(_) => Feature::Authorization,
            StoredIdentity::MemberAccount(..) => Feature::Organizations,
            StoredIdentity::IamUser(..) | StoredIdentity::IamRole(..) | StoredIdentity::Policy(_) => Feature::IamApi,
            StoredIdentity::GroupMember(..) | StoredIdentity::Group(_) | StoredIdentity::InstanceProfile(_) => {
                Feature::Groups
            }
            StoredIdentity::Organization(_) => Feature::ControlPolicies,
            StoredIdentity::RestrictedOrganization(..) => Feature::AllowLists,
        };
        feature.level()
    }

    /// Returns the IAM settings of a user, role or group.
    pub fn iam_settings(&self) -> Option<&IamSettings> {
        match self {
            Self::User(User { iam, .. }) | Self::Role(Role { iam, .. }) | Self::Group(Group { iam, .. }) => Some(iam),
            Self::Organization(_)
            | Self::Account(_)
            | Self::SessionKey(_)
            | Self::Policy(_)
            | Self::InstanceProfile(_) => None,
        }
    }

    /// Returns the identity's name.
    pub fn name(&self) -> IdentityName {
        match self {
            Self::Account(account) => IdentityName::Account(account.account),
            Self::User(user) => IdentityName::User(user.account, user.name.clone()),
            Self::Role(role) => IdentityName::Role(role.account, role.name.clone()),
            Self::SessionKey(key) => IdentityName::SessionKey(key.version),
            Self::Policy(policy) => IdentityName::Policy(policy.account, policy.name.clone()),
            Self::Group(group) => IdentityName::Group(group.account, group.name.clone()),
            Self::InstanceProfile(profile) => IdentityName::InstanceProfile(profile.account, profile.name.clone()),
            Self::Organization(_) => IdentityName::Organization,
        }
    }

    /// Returns the identity's access keys.
    pub fn access_keys(&self) -> &[AccessKey] {
        match self {
            Self::Account(account) => &account.access_keys,
            Self::User(user) => &user.access_keys,
            Self::Role(_)
            | Self::SessionKey(_)
            | Self::Policy(_)
            | Self::Group(_)
            | Self::InstanceProfile(_)
            | Self::Organization(_) => &[],
        }
    }

    /// Returns the ID that distinguishes a user, role or group from a later one with the same name, and by which
    /// other rows refer to it.
    pub fn unique_id(&self) -> Option<&str> {
        match self {
            Self::User(user) => Some(&user.id),
            Self::Role(role) => Some(&role.id),
            Self::Group(group) => Some(&group.id),
            Self::Organization(_)
            | Self::Account(_)
            | Self::SessionKey(_)
            | Self::Policy(_)
            | Self::InstanceProfile(_) => None,
        }
    }

    /// Returns every sealed secret of the identity, with the name that it is bound to.
    pub fn secrets_mut(&mut self) -> Vec<(String, &mut SealedMaterial)> {
        match self {
            Self::Account(Account { account, access_keys, .. }) | Self::User(User { account, access_keys, .. }) => {
                access_keys.iter_mut().map(|key| (access_key_secret_name(*account, &key.id), &mut key.secret)).collect()
            }
            Self::Role(_) | Self::Policy(_) | Self::Group(_) | Self::InstanceProfile(_) | Self::Organization(_) => {
                Vec::new()
            }
            Self::SessionKey(key) => {
                vec![(session_key_secret_name(key.version), &mut key.secret)]
            }
        }
    }
}

/// Returns the name that an access key's secret is bound to when it is sealed or wrapped.
pub fn access_key_secret_name(account: AccountId, id: &str) -> String {
    format!("access key {id} of account {account}")
}

/// Returns the name that a session key is bound to when it is sealed or wrapped.
pub fn session_key_secret_name(version: u32) -> String {
    format!("session key {version}")
}

/// A declared account and its root user.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The account ID.
    pub account: AccountId,
    /// The account alias.
    pub alias: Option<String>,
    /// The root user's access keys.
    pub access_keys: Vec<AccessKey>,
    /// When the account was declared, by the Region's clock. The state machine sets this.
    pub created: UnixMillis,
    /// The ID of the account's organization, or the account's path in it, which starts with that ID. `StoredIdentity`
    /// encodes this field.
    #[serde(skip)]
    pub organization: Option<String>,
}

/// A user.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The user's account.
    pub account: AccountId,
    /// The IAM path: either `/`, or a longer text that starts and ends with a slash.
    pub path: String,
    /// The name, without the path.
    pub name: String,
    /// The permanent unique ID: `AIDA` followed by letters and digits.
    pub id: String,
    /// The creation date, by the Region's clock. The state machine sets this.
    pub created: UnixMillis,
    /// The tags, at most 50.
    pub tags: BTreeMap<String, String>,
    /// The inline policies, by name.
    pub policies: BTreeMap<String, StoredPolicy>,
    /// The permissions boundary.
    pub boundary: Option<StoredPolicy>,
    /// The access keys, at most [`ACCESS_KEYS_MAX`](crate::ACCESS_KEYS_MAX).
    pub access_keys: Vec<AccessKey>,
    /// The attached policies and other IAM settings. `StoredIdentity` encodes this field.
    #[serde(skip)]
    pub iam: IamSettings,
}

/// A role.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// The role's account.
    pub account: AccountId,
    /// The IAM path: either `/`, or a longer text that starts and ends with a slash.
    pub path: String,
    /// The name, without the path.
    pub name: String,
    /// The permanent unique ID: `AROA` followed by letters and digits.
    pub id: String,
    /// The creation date, by the Region's clock. The state machine sets this.
    pub created: UnixMillis,
    /// The tags, at most 50.
    pub tags: BTreeMap<String, String>,
    /// The trust policy, which determines who may assume the role.
    ///
    /// The writer binds its users and roles to their unique IDs, with [`State::bind_policy`](crate::State::bind_policy).
    pub trust: StoredPolicy,
    /// The inline policies, by name.
    pub policies: BTreeMap<String, StoredPolicy>,
    /// The permissions boundary.
    pub boundary: Option<StoredPolicy>,
    /// The maximum session duration, in seconds: 3,600 to 43,200.
    pub session_seconds_max: u32,
    /// The attached policies and other IAM settings. `StoredIdentity` encodes this field.
    #[serde(skip)]
    pub iam: IamSettings,
}

/// An access key, with which a user or an account root signs requests.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// The access key ID, such as `AKIA...`.
    pub id: String,
    /// The secret access key. It is sealed under the domain key of the Region whose log holds it, and bound to
    /// [`access_key_secret_name`].
    pub secret: SealedMaterial,
    /// Whether the access key is active.
    pub active: bool,
    /// The creation date, by the Region's clock. The state machine sets this.
    pub created: UnixMillis,
}

/// A version of the key that encrypts session tokens. All Regions share the same key.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionKey {
    /// The version number, counted from 1.
    pub version: u32,
    /// The key, sealed under the domain key of the Region whose log holds it and bound to
    /// [`session_key_secret_name`].
    pub secret: SealedMaterial,
    /// The creation date, by the Region's clock. The state machine sets this.
    pub created: UnixMillis,
}

impl User {
    /// Returns the user's ARN.
    pub fn arn(&self, partition: &str) -> String {
        let account = self.account.digits();
        let account = std::str::from_utf8(&account).expect("digits are ASCII");
        // Every request of the user needs this, so avoid the cost of `format!`.
        let (path, name) = (&*self.path, &*self.name);
        ["arn:", partition, ":iam::", account, ":user", path, name].concat()
    }

    /// Returns whether `arn` is the user's ARN, without allocating.
    pub(crate) fn has_arn(&self, partition: &str, arn: &str) -> bool {
        let account = self.account.digits();
        let account = std::str::from_utf8(&account).expect("digits are ASCII");
        let (path, name) = (&*self.path, &*self.name);
        let pieces = ["arn:", partition, ":iam::", account, ":user", path, name];
        let rest = pieces.iter().try_fold(arn, |rest, piece| rest.strip_prefix(piece));
        rest == Some("")
    }
}

impl Role {
    /// Returns the role's ARN.
    pub fn arn(&self, partition: &str) -> String {
        let Self { account, path, name, .. } = self;
        format!("arn:{partition}:iam::{account}:role{path}{name}")
    }

    /// Returns the ARN of a session of the role. It does not include the role's path.
    pub fn session_arn(&self, partition: &str, session: &str) -> String {
        let Self { account, name, .. } = self;
        format!("arn:{partition}:sts::{account}:assumed-role/{name}/{session}")
    }
}

/// An identity with its revision, as the state stores it.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityRow {
    /// The revision of the identity's last change. The home Region numbers the changes to all identities in one
    /// sequence.
    pub revision: u64,
    /// The identity as of that revision.
    pub identity: Identity,
}

/// A new version or the deletion of an identity, in the form in which it is sent to another Region.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityUpdate {
    /// The identity's name.
    pub name: IdentityName,
    /// The revision of the change.
    pub revision: u64,
    /// The identity after the change, or `None` if it was deleted.
    pub identity: Option<Identity>,
}

impl IdentityUpdate {
    pub(crate) fn of(row: &IdentityRow) -> Self {
        Self { name: row.identity.name(), revision: row.revision, identity: Some(row.identity.clone()) }
    }

    pub(crate) const fn deletion(name: IdentityName, revision: u64) -> Self {
        Self { name, revision, identity: None }
    }
}

/// A Region's part in the replication of identities. A Region has no such row before its first identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityReplicationState {
    /// The home Region, which is the only Region whose log can change identities.
    pub home: Region,
    /// In the home Region, the last revision that was assigned. In other Regions, the highest revision that was
    /// received.
    pub revision: u64,
    /// In the home Region, the Regions that receive updates. Empty in other Regions.
    pub subscribers: BTreeSet<Region>,
}

/// An identity row that copies of the state can share.
pub(crate) type SharedIdentity = Arc<IdentityRow>;
