//! Tells a key's *users* from the other principals that can reach it.
//!
//! A user may make a cryptographic request, and is neither the owner's root user nor an *administrator*, whose own policy
//! allows `*` or `kms:*` on every resource. Those two can use almost any key, so they show nothing about what it is for.
//!
//! For example, a key has the default policy. `role/orders` may decrypt with it, `role/audit` may describe it, and
//! `role/admin` may do anything. Only `role/orders` is a user.

use std::rc::Rc;

use keyrum_authz::{NamedPrincipal, Statement};
use keyrum_state::grant_operations_for;
use keyrum_types::{AccountId, GrantOperation};

use crate::compare::{Use, from_each_location};
use crate::derive::probes;
use crate::operations::Operations;
use crate::regional_key::RegionalKey;
use crate::rule::{Layer, Rule};
use crate::side::Side;
use crate::values::OTHER;

/// The services that assume a role in order to copy data to another Region.
const COPYING_SERVICES: [&str; 3] = ["s3.amazonaws.com", "batchoperations.s3.amazonaws.com", "backup.amazonaws.com"];

/// Who a principal is to a key, whatever requests it may make.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The root user of the key's account, or that account's unnamed role.
    Owner,
    /// A role or IAM user whose own policy allows all of KMS on every key.
    Administrator,
    /// A role that only S3 or Backup may assume.
    CopyingRole,
    /// A service principal.
    Service,
    /// The root user or the unnamed role of another account.
    OtherAccount,
    /// Any other role or IAM user.
    User,
}

impl Side<'_> {
    pub(crate) fn standing(&self) -> Standing {
        let actor = &self.actor;
        if actor.is_service() {
            Standing::Service
        } else if actor.stands_for_account() {
            if self.is_cross_account() { Standing::OtherAccount } else { Standing::Owner }
        } else if actor.is_copying_role {
            Standing::CopyingRole
        } else if actor.is_administrator {
            Standing::Administrator
        } else {
            Standing::User
        }
    }

    /// Returns whether a cryptographic request would make the principal a user of the key.
    pub(crate) fn may_be_user(&self) -> bool {
        !matches!(self.standing(), Standing::Owner | Standing::Administrator)
    }

    /// Returns whether the principal may make a cryptographic request. `uses` are its uses of the operations `tried`, so
    /// only the other operations are probed.
    pub(crate) fn has_cryptographic_use(&self, uses: &[Use], tried: Operations) -> bool {
        let is_cryptographic = |usage: &Use| !(usage.operations & Operations::cryptographic()).is_empty();
        if uses.iter().any(|usage| !usage.is_catch_all && is_cryptographic(usage)) {
            return true;
        }

        let untried = self.regional.cryptographic_operations() - tried;
        untried.iter().any(|operation| self.allows_some_request(operation))
    }

    fn allows_some_request(&self, operation: GrantOperation) -> bool {
        if !self.may_allow(Operations::only(operation)) {
            return false;
        }

        let derived = probes(self, &[], operation);
        let mut requests = derived.requests.iter().flat_map(|probe| from_each_location(probe, &derived.locations));
        requests.any(|probe| self.allows(operation, &probe) || self.allows(operation, &self.locate(probe)))
    }
}

impl RegionalKey<'_> {
    /// Returns the cryptographic operations that suit this kind of key.
    pub(crate) fn cryptographic_operations(&self) -> Operations {
        Operations::from_iter(grant_operations_for(self.key.spec, self.key.usage)) & Operations::cryptographic()
    }
}

/// Returns whether one of a principal's own rules allows all of KMS on every key of its account. A condition on the
/// session, such as one that requires MFA, leaves it an administrator. One that selects keys or requests does not.
pub(crate) fn is_administrator(rules: &[Rc<Rule>], partition: &str, account: AccountId) -> bool {
    let selects_requests = |key: &str| key.starts_with("kms:") || key.starts_with("aws:resourcetag/");
    let covers_everything = |statement: &Statement| {
        statement.covers_action("kms:putkeypolicy")
            && statement.may_cover_resource(&format!("arn:{partition}:kms:{OTHER}:{account}:key/{OTHER}"))
    };

    rules.iter().filter(|rule| rule.layer == Layer::Identity && !rule.is_deny).any(|rule| {
        rule.operations == Operations::examined()
            && !rule.has_variable_resource
            && !rule.condition_keys().any(selects_requests)
            && rule.statement().is_some_and(covers_everything)
    })
}

/// Returns whether the statements of a trust policy admit S3 or Backup, and nobody else.
pub(crate) fn trusts_only_copying_services(trust: &[Statement]) -> bool {
    let is_copying = |named: &NamedPrincipal| match named {
        NamedPrincipal::Service(name) => COPYING_SERVICES.contains(&name.as_str()),
        _ => false,
    };

    let allows = trust.iter().filter(|statement| !statement.is_deny());
    let mut trusted = allows.flat_map(Statement::named_principals).peekable();
    trusted.peek().is_some() && trusted.all(is_copying)
}
