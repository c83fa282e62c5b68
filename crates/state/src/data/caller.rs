//! The caller of a command and the details of its request.
//!
//! An account, user or role is *declared* if an operator has created it in the state. Callers can also assume a role
//! that was never declared.

use std::collections::BTreeMap;
use std::net::IpAddr;

use keyrum_types::{AccountId, Region, UnixMillis, last_field_of, root_arn};
use serde::{Deserialize, Serialize};

use crate::data::identity::IdentityName;

/// The entry of [`Caller::conditions`] that marks a session of an undeclared role. Its value is the role's ARN.
pub const UNDECLARED_ROLE: &str = "keyrum:undeclaredrole";

/// The entry of [`Caller::conditions`] that marks a command which a seed file causes. It has no values.
pub const SEED_FILE: &str = "keyrum:seedfile";

/// The entry of [`Caller::conditions`] that marks a command from a node with `--enforce-iam`. It has no values.
pub const ENFORCE_IAM: &str = "keyrum:enforceiam";

/// The entry of [`Caller::conditions`] that holds a role session's transitive tags, as alternating keys and values.
pub const TRANSITIVE_TAGS: &str = "keyrum:transitivetags";

/// The condition key of a role session's source identity.
pub const SOURCE_IDENTITY: &str = "aws:sourceidentity";

/// The condition key of the account that owns the resource for which an AWS service makes a request.
pub const SOURCE_ACCOUNT: &str = "aws:sourceaccount";

/// The principal on whose behalf a command is decided, with all of its attributes that authorization can use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The account the caller belongs to. For an AWS service, this is the account in which it looks up key IDs and
    /// aliases.
    pub account: AccountId,
    /// The caller's ARN, such as `arn:aws:iam::000000000000:root`, or the name of an AWS service, such as
    /// `sns.amazonaws.com`.
    pub arn: String,
    /// The values of policy condition keys, by lowercase name.
    pub conditions: BTreeMap<String, Vec<String>>,
    /// The grant tokens in the request.
    pub grant_tokens: Vec<String>,
    /// Further details of the caller and its request. `codec` encodes them separately, because format version 1 lacks
    /// them.
    #[serde(skip)]
    pub details: CallerDetails,
}

impl Caller {
    /// Returns the root user of an account, without conditions or request details.
    pub fn root(region: &Region, account: AccountId) -> Self {
        Self {
            account,
            arn: root_arn(region.partition(), account),
            conditions: BTreeMap::new(),
            grant_tokens: Vec::new(),
            details: CallerDetails::default(),
        }
    }

    /// Returns the name of the account, user or role that the caller's ARN names. It need not exist.
    pub fn identity_name(&self) -> IdentityName {
        match last_field_of(&self.arn).split('/').collect::<Vec<_>>()[..] {
            ["user", .., name] => IdentityName::User(self.account, name.to_owned()),
            ["assumed-role", name, _] => IdentityName::Role(self.account, name.to_owned()),
            _ => IdentityName::Account(self.account),
        }
    }

    /// Returns whether the caller is an account's root user.
    pub fn is_root(&self) -> bool {
        self.arn.ends_with(":root")
    }

    /// Returns whether the caller is an AWS service that acts as itself.
    pub fn is_service(&self) -> bool {
        !self.arn.starts_with("arn:") && self.arn.contains('.')
    }

    /// Returns whether the caller is a declared identity, whose signature was verified.
    pub fn is_declared(&self) -> bool {
        !self.details.unique_id.is_empty() && self.undeclared_role().is_none()
    }

    /// Returns the source identity, if the caller is a role session that has one.
    pub fn source_identity(&self) -> Option<&str> {
        Some(self.conditions.get(SOURCE_IDENTITY)?.first()?)
    }

    /// Returns the role's ARN if this is a session of an undeclared role.
    pub fn undeclared_role(&self) -> Option<&str> {
        Some(self.conditions.get(UNDECLARED_ROLE)?.first()?)
    }
}

/// The details of a caller and its request that only the receiving node knows. A proposal uses format version 2 to
/// carry them, unless they all have their default values.
///
/// Stored in the log: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallerDetails {
    /// The API request ID, as the bytes of a UUID. All zeros if there is none.
    pub request: [u8; 16],
    /// The ID of the access key that signed the request. Empty if the request was not signed.
    pub access_key: String,
    /// The identity's unique ID: `AIDA...` for a user, `AROA...:name` for a role session, and the account ID for the
    /// root of a declared account. Empty if the caller was not authenticated, and for every root below feature level 6.
    pub unique_id: String,
    /// The texts of the session policies, which limit the session's permissions.
    pub session_policies: Vec<String>,
    /// When the request arrived, by the system clock of the node that received it.
    pub at: Option<UnixMillis>,
    /// The request's source IP address.
    pub source_ip: Option<IpAddr>,
    /// The request's `User-Agent` header.
    pub user_agent: Option<String>,
    /// Whether the request arrived over TLS.
    pub secure: bool,
    /// Additional details for the audit record, or `None` if no audit record is written.
    pub audit: Option<Box<AuditDetails>>,
}

/// The request details that an audit record needs beyond the caller's name and the command's events. They let a node
/// write the record after a crash.
///
/// Stored in the log: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditDetails {
    /// The record's `requestParameters`, as JSON; empty for null. Holds no secrets.
    pub parameters: String,
    /// The host name that the client requested; empty if unknown.
    pub host: String,
    /// The connection's TLS version, cipher suite and key exchange, as audit records name them. `None` without TLS.
    pub tls: Option<(String, String, String)>,
    /// The DNS name of the AWS service that made the request on the caller's behalf; empty if there is none.
    pub invoked_by: String,
    /// The ARN, including the path, of the role whose session is the caller; empty if the caller is not a role session.
    pub session_role: String,
    /// When the caller's session started, or `None` if the caller is not a session.
    pub session_began: Option<UnixMillis>,
}
