//! Words the verdict of a key that has no findings, such as `ok in eu-west-1, for 2 roles and 1 user`.

use std::collections::BTreeMap;

use keyrum_authz::PrincipalKind;
use keyrum_service::check_state;
use keyrum_types::Region;
use keyrum_types::text::count;

use super::{KeyCheck, Record};
use crate::attempt::PrincipalUses;
use crate::compare::Comparison;
use crate::report::Status;
use crate::resource_grants;
use crate::text::list;

/// A kind of principal, in the order of a key's summary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Category {
    Role,
    User,
    Service,
    OtherAccount,
    Placeholder,
}

impl Category {
    fn count(self, number: usize) -> String {
        match self {
            Self::Role => count(number, "role", "roles"),
            Self::User => count(number, "user", "users"),
            Self::Service => count(number, "service", "services"),
            Self::OtherAccount => count(number, "other account", "other accounts"),
            Self::Placeholder => count(number, "placeholder", "placeholders"),
        }
    }
}

impl KeyCheck<'_> {
    /// Returns the status and the summary of a key without findings. Each of `serving_regions` serves every attempt.
    pub(super) fn verdict_without_findings(
        &self,
        principals: &[PrincipalUses<'_>],
        serving_regions: &[Region],
        record: &Record<'_>,
    ) -> (Status, String) {
        let state = self.lost.site.state;
        let key = self.lost.key;
        let users = || self.describe(principals);
        let accepted_by = &record.accepted_by;
        if record.is_deferred {
            (Status::Deferred, "deferred until after the apply".to_owned())
        } else if check_state(state, key).is_err() {
            (Status::Unused, format!("not in use: it is {}", state.effective_state(key)))
        } else if !accepted_by.is_empty() {
            (Status::Accepted, format!("accepted with {}", list(accepted_by.iter().map(|flag| flag.name()))))
        } else if principals.is_empty() {
            (Status::Unused, "not in use: none of the checked principals may use it".to_owned())
        } else if serving_regions.is_empty() {
            (Status::Ok, format!("ok for {}, but no single Region serves all uses; see --to", users()))
        } else {
            (Status::Ok, format!("ok in {}, for {}", list(serving_regions), users()))
        }
    }

    /// Counts principals by their kind, as in `2 roles and 1 user`. The owner's root user is mentioned only if it is
    /// alone.
    fn describe(&self, principals: &[PrincipalUses<'_>]) -> String {
        let has_resource_grants = self.lost.resource_grant_count > 0;
        let mut counts = BTreeMap::<Category, usize>::new();
        for PrincipalUses { comparison: Comparison { lost, .. }, peers, .. } in principals {
            let is_unused = self.outage.placeholders.remark(&lost.actor.name).is_some_and(|remark| remark.is_doubt);
            let category = match lost.actor.kind {
                _ if has_resource_grants && resource_grants::is_only_holder(lost) => continue,
                _ if is_unused => Category::Placeholder,
                _ if lost.actor.stands_for_account() && !lost.is_cross_account() => continue,
                _ if lost.actor.stands_for_account() => Category::OtherAccount,
                PrincipalKind::Root => Category::OtherAccount,
                PrincipalKind::AssumedRole => Category::Role,
                PrincipalKind::Service => Category::Service,
                PrincipalKind::User | PrincipalKind::FederatedUser | PrincipalKind::WebIdentity => Category::User,
            };
            *counts.entry(category).or_default() += 1 + peers.len();
        }

        let text = list(counts.into_iter().map(|(category, number)| category.count(number)));
        if !text.is_empty() {
            return text;
        }
        let has_unnamed_role = principals.iter().any(|principal| principal.comparison.lost.actor.own_state.is_some());
        (if has_unnamed_role { "the account's roles" } else { "the root user" }).to_owned()
    }
}
