//! The *control policies* of an organization: service control policies (SCPs) and resource control policies (RCPs).
//!
//! Neither kind grants anything. An SCP limits the principals of the accounts to which it applies, and an RCP limits
//! everyone's access to those accounts' keys.
//!
//! A request needs an SCP's Allow at each level of the organization: the root, each unit and the account. AWS attaches
//! `FullAWSAccess` to every level, so this matters only at a *restricted target*, where that policy has been replaced
//! with SCPs that allow less, the *allow-lists*.
//!
//! Source: AWS Organizations User Guide, "SCP evaluation" and "RCP evaluation".

use std::fmt;

use keyrum_types::{GrantOperation, Operation};
use serde::{Deserialize, Serialize};

use crate::decision::DeniedReason;
use crate::grant_constraints::key_uses;
use crate::policy::statement::Statement;
use crate::policy::{Policy, PolicyKind};
use crate::principal::PrincipalMatch;
use crate::request_view::RequestView;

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
#[derive(Debug, Clone)]
pub struct AppliedControlPolicy<'a> {
    /// The kind of policy.
    pub kind: ControlKind,
    /// The policy's index in its organization, by which the evidence names it.
    pub number: usize,
    /// The ARN for the denial message, or `None` for a requester outside the organization, who must not learn it.
    pub arn: Option<&'a str>,
    /// The parsed document.
    pub policy: &'a Policy,
    /// The IDs of the restricted targets above the requester to which this policy is attached.
    pub restricted_targets: Vec<&'a str>,
}

/// Fails if a policy denies a request, or if none of the policies at a restricted target allows it.
pub(crate) fn check(policies: &[AppliedControlPolicy<'_>], view: &RequestView<'_>) -> Result<(), DeniedReason> {
    let mut allowing_targets = Vec::new();
    for control in policies {
        let evaluation = control.policy.evaluate(view);
        if evaluation.denied {
            return Err(DeniedReason::DeniedByControlPolicy { kind: control.kind, arn: control.arn.map(Box::from) });
        }
        if evaluation.allowed != PrincipalMatch::NoMatch {
            allowing_targets.extend(&control.restricted_targets);
        }
    }

    let mut targets = policies.iter().flat_map(|control| &control.restricted_targets);
    match targets.find(|target| !allowing_targets.contains(target)) {
        Some(target) => Err(DeniedReason::NoServiceControlPolicy { target: Box::from(*target) }),
        None => Ok(()),
    }
}

impl Policy {
    /// Returns whether this control policy has an Allow statement.
    pub fn has_allow(&self) -> bool {
        self.statements().iter().any(|statement| !statement.is_deny())
    }

    /// Returns whether this control policy allows every action unconditionally, as `FullAWSAccess` does.
    pub fn gives_full_access(&self) -> bool {
        self.statements().iter().any(|it| !it.is_deny() && it.is_unrestricted() && it.covers_every_action())
    }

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
