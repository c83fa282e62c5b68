//! The caller of a command and the details of its request.
//!
//! An account, user or role is *declared* if an operator has created it in the state. Callers can also assume a role
//! that was never declared.

use std::collections::BTreeMap;
use std::net::IpAddr;

use keyrum_types::{AccountId, Region, UnixMillis, last_field_of, root_arn};
use serde::{Deserialize, Serialize};

use crate::data::identity::IdentityName;

// A caller's stored form has no fields for the following facts, so they travel in its conditions, under names that no
// condition key of AWS has. Only the accessors below read or write them. The first two names are public, because a
// question of `keyrum policy explain` spells them.

/// The name under which [`Caller::undeclared_role`] is stored.
pub const UNDECLARED_ROLE: &str = "keyrum:undeclaredrole";
/// The name under which [`Caller::transitive_tags`] are stored, as alternating keys and values.
pub const TRANSITIVE_TAGS: &str = "keyrum:transitivetags";
const SEED_FILE: &str = "keyrum:seedfile";
const ENFORCE_IAM: &str = "keyrum:enforceiam";
const REVISIONS: &str = "keyrum:revisions";
const UNIQUE_ID: &str = "keyrum:uniqueid";
const SESSION_POLICIES: &str = "keyrum:sessionpolicies";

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

    /// Makes this a session of the undeclared role with this ARN.
    pub fn set_undeclared_role(&mut self, arn: String) {
        self.conditions.insert(UNDECLARED_ROLE.to_owned(), vec![arn]);
    }

    /// Returns the key and the value of each tag that this role session passes on to the sessions that it starts.
    pub fn transitive_tags(&self) -> &[[String; 2]] {
        match self.conditions.get(TRANSITIVE_TAGS) {
            Some(values) => values.as_chunks().0,
            None => &[],
        }
    }

    /// Adds one of the [transitive tags](Self::transitive_tags).
    pub fn add_transitive_tag(&mut self, key: &str, value: &str) {
        self.conditions.entry(TRANSITIVE_TAGS.to_owned()).or_default().extend([key.to_owned(), value.to_owned()]);
    }

    /// Returns whether the caller acts for a seed file. Key policies and control policies then need not allow it.
    pub fn acts_for_seed_file(&self) -> bool {
        self.conditions.contains_key(SEED_FILE)
    }

    /// Makes the caller [act for a seed file](Self::acts_for_seed_file). Because that skips policies, a client must
    /// never be able to cause it outside a test cluster.
    pub fn act_for_seed_file(&mut self) {
        self.conditions.insert(SEED_FILE.to_owned(), Vec::new());
    }

    /// Returns whether the caller's command comes from a node with `--enforce-iam`.
    pub(crate) fn is_iam_enforced(&self) -> bool {
        self.conditions.contains_key(ENFORCE_IAM)
    }

    /// Marks the caller's command as coming from a node with `--enforce-iam`.
    pub fn enforce_iam(&mut self) {
        self.conditions.insert(ENFORCE_IAM.to_owned(), Vec::new());
    }

    /// Returns the revisions on which the caller's command depends, as `authorization::revisions` encodes them.
    pub(crate) fn encoded_revisions(&self) -> &[String] {
        self.conditions.get(REVISIONS).map_or_default(Vec::as_slice)
    }

    /// Replaces the [revisions](Self::encoded_revisions).
    pub(crate) fn set_encoded_revisions(&mut self, revisions: Vec<String>) {
        self.conditions.insert(REVISIONS.to_owned(), revisions);
    }

    /// Makes the caller's command depend on no revision.
    pub(crate) fn remove_revisions(&mut self) {
        self.conditions.remove(REVISIONS);
    }

    /// Makes the caller carry the unique ID and the session policies of `details` in a message between Regions, which
    /// has no [`CallerDetails`].
    pub(crate) fn carry_details(&mut self, details: &CallerDetails) {
        if !details.unique_id.is_empty() {
            self.conditions.insert(UNIQUE_ID.to_owned(), vec![details.unique_id.clone()]);
        }
        if !details.session_policies.is_empty() {
            self.conditions.insert(SESSION_POLICIES.to_owned(), details.session_policies.clone());
        }
    }

    /// Returns the details that the caller [carries](Self::carry_details).
    pub(crate) fn carried_details(&self) -> CallerDetails {
        let unique_id = self.conditions.get(UNIQUE_ID).and_then(|values| values.first());
        CallerDetails {
            unique_id: unique_id.cloned().unwrap_or_default(),
            session_policies: self.conditions.get(SESSION_POLICIES).cloned().unwrap_or_default(),
            ..CallerDetails::default()
        }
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
