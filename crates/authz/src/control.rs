//! The *control policies* of an organization: service control policies (SCPs) and resource control policies (RCPs).
//!
//! Neither kind grants anything. An SCP limits the principals of the accounts to which it applies, and an RCP limits
//! everyone's access to those accounts' keys.
//!
//! Deviation: only Deny statements are evaluated. In AWS, a request also needs an SCP's Allow at each level of the
//! organization. AWS attaches `FullAWSAccess` to every level, and a Terraform state does not show that it was detached.
//! An SCP that allows less is an *allow-list*, and the tools that load one report it.
//!
//! Source: AWS Organizations User Guide, "SCP evaluation" and "RCP evaluation".

use std::fmt;

use keyrum_types::{GrantOperation, Operation};
use serde::{Deserialize, Serialize};

use crate::grant_constraints::key_uses;
use crate::policy::statement::Statement;
use crate::policy::{Policy, PolicyKind};

/// The kind of a control policy. It is stored, so the order of the variants is the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlKind {
    /// A service control policy, which follows the caller's account.
    Service,
    /// A resource control policy, which follows the key's account.
    Resource,
}

impl ControlKind {
    /// Returns the policy type of AWS Organizations.
    pub fn type_name(self) -> &'static str {
        match self {
            Self::Service => "SERVICE_CONTROL_POLICY",
            Self::Resource => "RESOURCE_CONTROL_POLICY",
        }
    }

    /// Returns the kind with a [`type_name`](Self::type_name).
    pub fn from_type_name(name: &str) -> Option<Self> {
        [Self::Service, Self::Resource].into_iter().find(|kind| kind.type_name() == name)
    }

    /// Returns the syntax of this kind's documents.
    pub fn policy_kind(self) -> PolicyKind {
        match self {
            Self::Service => PolicyKind::ServiceControl,
            Self::Resource => PolicyKind::ResourceControl,
        }
    }
}

impl fmt::Display for ControlKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Service => "service control policy",
            Self::Resource => "resource control policy",
        })
    }
}

/// A control policy that applies to a request.
#[derive(Debug, Clone, Copy)]
pub struct AppliedControlPolicy<'a> {
    /// The kind of policy.
    pub kind: ControlKind,
    /// The policy's index in its organization, by which the evidence names it.
    pub number: usize,
    /// The ARN for the denial message, or `None` for a requester outside the organization, who must not learn it.
    pub arn: Option<&'a str>,
    /// The parsed document.
    pub policy: &'a Policy,
}

impl Policy {
    /// Returns whether this control policy has Allow statements, and they do not allow all of KMS unconditionally.
    pub fn is_allow_list(&self) -> bool {
        let allows = Vec::from_iter(self.statements().iter().filter(|statement| !statement.is_deny()));
        let is_allowed = |name: &str| allows.iter().any(|allow| allow.is_unrestricted() && covers(allow, name));

        let operations = Operation::ALL.iter().map(|operation| operation.name());
        let mut actions = operations.chain(GrantOperation::ALL.iter().map(|operation| operation.name()));
        !allows.is_empty() && !actions.all(is_allowed)
    }

    /// Returns whether this control policy can stop a cryptographic operation or CreateGrant.
    pub fn restricts_key_use(&self) -> bool {
        let mut denies = self.statements().iter().filter(|statement| statement.is_deny());
        let uses = || key_uses().chain([GrantOperation::CreateGrant]);
        denies.any(|deny| uses().any(|operation| covers(deny, operation.name()))) || self.is_allow_list()
    }
}

/// Returns whether a statement covers the KMS action with this name.
fn covers(statement: &Statement, name: &str) -> bool {
    statement.covers_action(&format!("kms:{}", name.to_ascii_lowercase()))
}
