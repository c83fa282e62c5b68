//! Words the verdict of a key that has no findings, such as `ok in eu-west-1, for role/billing and role/orders`.
//!
//! One loaded user does not prove that all are loaded, so the verdict names them, and the reader can miss one.

use keyrum_service::check_state;
use keyrum_types::Region;

use super::{KeyCheck, KeyTally};
use crate::attempt::PrincipalUses;
use crate::compare::Use;
use crate::report::Status;
use crate::resource_grants;
use crate::site::{Actor, Policies};
use crate::text::{LISTED_MAX, Names, list, ok_summary};
use crate::users::Standing;
use crate::values::OTHER_ACCOUNT;

/// A kind of principal, in the order of a key's summary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Category {
    Loaded,
    /// A role or user that only the key names.
    Named,
    CopyingRole,
    Service,
    OtherAccount,
    Placeholder,
    /// An administrator, or a principal without a known cryptographic request. The kinds from here on are named only if
    /// the key has no user.
    Bystander,
    Owner,
    /// The session of an instance or a database, which has only a resource grant. It is named only if nobody else is.
    GrantHolder,
}

impl KeyCheck<'_> {
    /// Returns the status and the summary of a key without findings. Each of `serving_regions` serves every attempt.
    pub(super) fn verdict_without_findings(
        &self,
        users: &Names,
        serving_regions: &[Region],
        is_copied: bool,
        tally: &KeyTally<'_>,
    ) -> (Status, String) {
        let state = self.lost.site.state;
        let key = self.lost.key;
        let accepted_by = &tally.accepted_by;
        if tally.is_deferred {
            (Status::Deferred, "deferred until after the apply".to_owned())
        } else if check_state(state, key).is_err() {
            (Status::Unused, format!("not in use: it is {}", state.effective_state(key)))
        } else if !accepted_by.is_empty() {
            (Status::Accepted, format!("accepted with {}", list(accepted_by.iter().map(|flag| flag.name()))))
        } else if users.first.is_empty() && !is_copied {
            (Status::Unused, "not in use: none of the checked principals may use it".to_owned())
        } else {
            (Status::Ok, ok_summary(serving_regions, users, is_copied))
        }
    }

    /// Returns the names of the key's users, or of its other principals if it has none.
    pub(super) fn users(&self, principals: &[PrincipalUses<'_>]) -> Names {
        let mut groups = Vec::from_iter(principals.iter().map(|it| (self.category(it), it)));
        for limit in [Category::GrantHolder, Category::Bystander] {
            if groups.iter().any(|(category, _)| *category < limit) {
                groups.retain(|(category, _)| *category < limit);
            }
        }

        // A cohort can have thousands of members, which are in the order of their names.
        let mut leading = Vec::new();
        for (category, PrincipalUses { comparison, peers, .. }) in &groups {
            let members = [&comparison.lost.actor].into_iter().chain(peers).take(LISTED_MAX);
            leading.extend(members.map(|actor| (*category, &**actor)));
        }
        leading.sort_by(|one, other| (one.0, &one.1.name).cmp(&(other.0, &other.1.name)));
        leading.truncate(LISTED_MAX);

        let total: usize = groups.iter().map(|(_, principal)| 1 + principal.peers.len()).sum();
        let first = Vec::from_iter(leading.iter().map(|(category, actor)| self.name_in_summary(*category, actor)));
        Names { unlisted: total - first.len(), first }
    }

    fn category(&self, principal: &PrincipalUses<'_>) -> Category {
        let side = &principal.comparison.lost;
        let actor = &side.actor;
        let holds_only_resource_grants = self.lost.resource_grant_count > 0 && resource_grants::is_only_holder(side);
        match side.standing() {
            Standing::Owner => Category::Owner,
            _ if holds_only_resource_grants => Category::GrantHolder,
            _ if !principal.uses.iter().any(Use::is_cryptographic) => Category::Bystander,
            _ if self.outage.placeholders.remark(&actor.name).is_some_and(|it| it.is_doubt) => Category::Placeholder,
            Standing::Administrator => Category::Bystander,
            Standing::Service => Category::Service,
            Standing::OtherAccount => Category::OtherAccount,
            Standing::CopyingRole => Category::CopyingRole,
            Standing::User if actor.policies == Policies::Known => Category::Loaded,
            Standing::User => Category::Named,
        }
    }

    fn name_in_summary(&self, category: Category, actor: &Actor) -> String {
        let label = actor.label(self.lost.key.account);
        match category {
            Category::Owner if actor.own_state.is_some() => "the account's roles".to_owned(),
            Category::Owner => "the root user".to_owned(),
            _ if label.starts_with(OTHER_ACCOUNT) => "other accounts".to_owned(),
            Category::Named => format!("{label} (not loaded)"),
            _ => label,
        }
    }
}
