//! Recognizes the misspelled name of a role.
//!
//! A role that nobody has created falls back to the root user, so a test that misspells `orders` as `order` would pass
//! with every permission. Other names must still fall back, because Terraform assumes deploy roles that exist only in AWS.
//! A difference in a digit does not count, because `worker-1` and `worker-2` are usually two roles.

use keyrum_types::{AccountId, ArnParts};

use crate::{Caller, Enforcement, Feature, GrantPrincipal, KeyRef, Role, State};

impl State {
    /// Returns the role of which `name` is a misspelling. A name that exists, or that a seed file mentions, is none.
    pub fn misspelled_role(&self, account: AccountId, name: &str) -> Option<&Role> {
        if self.role_is_declared(account, name) || self.stacks().mentions_role(account, name) {
            return None;
        }
        self.roles(account).find(|role| is_one_letter_apart(&role.name, name))
    }

    /// Returns the role that a caller has misspelled in a principal's ARN, unless the key already has that principal.
    pub(crate) fn misspelled_principal(&self, caller: &Caller, key: KeyRef, arn: &str) -> Option<&Role> {
        if !self.has(Feature::MisspelledRoles) || self.enforcement_for(caller) == Enforcement::SeedFile {
            return None;
        }
        let ArnParts { account, resource, .. } = ArnParts::parse(arn)?;
        let (["role", .., name] | ["assumed-role", name, _]) = resource.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        let role = self.misspelled_role(account.parse().ok()?, name)?;

        let is_named = |principal: &GrantPrincipal| matches!(principal, GrantPrincipal::Aws(named) if named == arn);
        let mut terms = self.grants_on(key, None).map(|grant| &grant.terms);
        let is_in_grant = terms.any(|terms| is_named(&terms.grantee) || terms.retiring.as_ref().is_some_and(is_named));
        if is_in_grant || self.key_policy_names(key, arn) {
            return None;
        }
        Some(role)
    }
}

/// Returns whether two names differ in one added, omitted or replaced character, or in the order of two adjacent ones,
/// and none of those is a digit. Case does not count.
fn is_one_letter_apart(one: &str, other: &str) -> bool {
    let (one, other) = (one.to_ascii_lowercase(), other.to_ascii_lowercase());
    let (mut one, mut other) = (one.as_bytes(), other.as_bytes());
    while !one.is_empty() && one.first() == other.first() {
        (one, other) = (&one[1..], &other[1..]);
    }
    while !one.is_empty() && one.last() == other.last() {
        (one, other) = (&one[..one.len() - 1], &other[..other.len() - 1]);
    }

    let is_one_edit = match (one, other) {
        ([], [_]) | ([_], []) | ([_], [_]) => true,
        ([first, second], swapped) => swapped == [*second, *first],
        _ => false,
    };
    is_one_edit && !one.iter().chain(other).any(u8::is_ascii_digit)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a typo that falls back to the root user, and a numbered or unrelated role that is rejected.
    #[test]
    fn only_one_letter_is_a_misspelling() {
        for typo in ["order", "rders", "orderss", "ordars", "odrers", "Order", "or-ders"] {
            assert!(is_one_letter_apart("orders", typo) && is_one_letter_apart(typo, "orders"), "{typo}");
        }
        for other in ["orders", "ORDERS", "orders2", "order5", "orde", "ardors", "deploy", ""] {
            assert!(!is_one_letter_apart("orders", other) && !is_one_letter_apart(other, "orders"), "{other}");
        }
        assert!(!is_one_letter_apart("worker-1", "worker-2") && is_one_letter_apart("worker-1", "workr-1"));
    }
}
