//! Tells a key's *users* from the other principals that can reach it.
//!
//! A user may make a cryptographic request, and is neither the owner's root user nor an *administrator*, whose own policy
//! allows `*` or `kms:*` on every resource. Those two can use almost any key, so they show nothing about what it is for.
//!
//! For example, a key has the default policy. `role/orders` may decrypt with it, `role/audit` may describe it, and
//! `role/admin` may do anything. Only `role/orders` is a user.

use keyrum_state::grant_operations_for;
use keyrum_types::GrantOperation;

use crate::compare::{Use, from_each_location};
use crate::derive::probes;
use crate::operations::Operations;
use crate::regional_key::RegionalKey;
use crate::side::Side;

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
        if uses.iter().any(Use::is_cryptographic) {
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
