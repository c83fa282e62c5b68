//! The caller of a command and the details of its request.

use std::collections::BTreeMap;
use std::net::IpAddr;

use keyrum_types::{AccountId, Region, UnixMillis};
use serde::{Deserialize, Serialize};

/// The entry of [`Caller::conditions`] that marks a session of an undeclared role. Its value is the role's ARN.
pub const UNDECLARED_ROLE: &str = "keyrum:undeclaredrole";

/// On whose behalf a command is decided: everything authorization may look at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The account the caller belongs to.
    pub account: AccountId,
    /// The caller's ARN, such as `arn:aws:iam::000000000000:root`.
    pub arn: String,
    /// Values for policy conditions, by condition key in lower case.
    pub conditions: BTreeMap<String, Vec<String>>,
    /// Grant tokens sent along.
    pub grant_tokens: Vec<String>,
    /// What proposals of the first format do not say of a caller.
    #[serde(skip)]
    pub details: CallerDetails,
}

impl Caller {
    /// The root of an account, of whom nothing else is known.
    pub fn root(region: &Region, account: AccountId) -> Self {
        Self {
            account,
            arn: format!("arn:{}:iam::{account}:root", region.partition()),
            conditions: BTreeMap::new(),
            grant_tokens: Vec::new(),
            details: CallerDetails::default(),
        }
    }

    /// Whether this is an account's root user.
    pub fn is_root(&self) -> bool {
        self.arn.ends_with(":root")
    }

    /// Whether this is a declared identity, whose signature was checked.
    pub fn is_declared(&self) -> bool {
        !self.details.unique_id.is_empty() && self.undeclared_role().is_none()
    }

    /// Returns the role's ARN if this is a session of an undeclared role.
    pub fn undeclared_role(&self) -> Option<&str> {
        Some(self.conditions.get(UNDECLARED_ROLE)?.first()?)
    }
}

/// What is known of a caller and of the request, beside who it is; only proposals of the second
/// format carry it, and only where there is any.
///
/// Stored in the log: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallerDetails {
    /// The API request's id, a UUID's bytes; zeros if there is none.
    pub request: [u8; 16],
    /// The id of the access key that signed; empty if nobody did.
    pub access_key: String,
    /// The identity's unique id, such as `AIDA...` or, of a role's session, `AROA...:name`; of a declared
    /// account's root the account's number. Empty if nobody checked who asks, and below feature level 6
    /// for every root.
    pub unique_id: String,
    /// Policies of the session, as texts: what it may do at most.
    pub session_policies: Vec<String>,
    /// When the request came, by the clock of the node that took it.
    pub at: Option<UnixMillis>,
    /// The address it came from.
    pub source_ip: Option<IpAddr>,
    /// What the program calls itself.
    pub user_agent: Option<String>,
    /// Whether it came over TLS.
    pub secure: bool,
    /// What an audit record tells beside that; `None` where none is kept.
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
    /// The host the client asked for; empty if unknown.
    pub host: String,
    /// How its connection was protected: version, cipher suite and key exchange, as records name
    /// them; `None` if it was not.
    pub tls: Option<(String, String, String)>,
    /// The DNS name of the AWS service that asked on the caller's behalf; empty if none did.
    pub invoked_by: String,
    /// The ARN, with its path, of the role whose session the caller is; empty if it is none.
    pub session_role: String,
    /// When the caller's session began; `None` if it is none.
    pub session_began: Option<UnixMillis>,
}
