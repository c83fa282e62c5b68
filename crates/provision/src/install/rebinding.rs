//! Makes the files' policies and grants follow a role or user that the files have created again, or have replaced.
//!
//! [`keyrum_service::successors`] has the rule. A policy that the API has changed follows nobody.

use std::collections::BTreeSet;

use keyrum_service::successors::{Rebound, is_successor_id, rebind};
use keyrum_state::{GrantPrincipal, GrantTerms, State};

use super::difference::Differences;
use super::edits::PRINCIPALS;

/// The unique IDs that this start has given to roles and users in place of others, because AWS has replaced them.
pub(super) type Replacements = BTreeSet<String>;

/// The identities to which policies are bound.
#[derive(Clone, Copy)]
pub(super) struct Rebinding<'a> {
    pub(super) identities: &'a State,
    pub(super) replacements: &'a Replacements,
}

impl Rebinding<'_> {
    /// Makes a policy count as edited if it differs from its file only because a principal has returned. If another is
    /// still deleted, the file's policy cannot be stored, so this returns the text to store instead.
    pub(super) fn follow(
        self,
        property: &str,
        stored: &str,
        wanted: &str,
        differences: &mut Differences,
    ) -> Option<String> {
        if stored == wanted || differences.edits.applies(property) {
            return None;
        }
        let Rebound { text, is_complete } = rebind(self.identities, stored, wanted, self.replacements)?;
        if is_complete {
            differences.edits.add(property);
            return None;
        }

        differences.edits.add(PRINCIPALS);
        let difference = format!("the {property} names the predecessor of a role or user");
        differences.note(PRINCIPALS, difference).then_some(text)
    }

    /// Returns whether a file's grant names a principal that has returned. The API cannot change a grant's terms.
    pub(super) fn is_for_successor(self, bound: &GrantTerms) -> bool {
        [&bound.grantee].into_iter().chain(&bound.retiring).any(|principal| {
            let GrantPrincipal::Aws(name) = principal else { return false };
            let id = name.split(':').next().unwrap_or_default();
            is_successor_id(id) || self.replacements.contains(id)
        })
    }
}
