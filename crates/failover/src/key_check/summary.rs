//! Words the verdict of a key that has no findings, such as `ok in eu-west-1, for role/billing and role/orders`.
//!
//! One loaded user does not prove that all are loaded, so the verdict names them, and the reader can miss one.

use keyrum_service::check_state;
use keyrum_types::Region;

use super::{KeyCheck, Record};
use crate::attempt::PrincipalUses;
use crate::report::Status;
use crate::resource_grants;
use crate::side::Side;
use crate::site::{Actor, Policies};
use crate::text::{LISTED_MAX, Names, list};
use crate::users::Standing;
use crate::values::OTHER_ACCOUNT;

/// A kind of principal, in the order of a key's summary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Category {
    Loaded,
    /// A role or user that only the key names.
    Named,
    Service,
    OtherAccount,
    Placeholder,
    /// This kind and the next are named only if the key has no user.
    Administrator,
    Owner,
}

impl KeyCheck<'_> {
    /// Returns the status and the summary of a key without findings. Each of `serving_regions` serves every attempt.
    pub(super) fn verdict_without_findings(
        &self,
        users: &Names,
        serving_regions: &[Region],
        record: &Record<'_>,
    ) -> (Status, String) {
        let state = self.lost.site.state;
        let key = self.lost.key;
        let accepted_by = &record.accepted_by;
        if record.is_deferred {
            (Status::Deferred, "deferred until after the apply".to_owned())
        } else if check_state(state, key).is_err() {
            (Status::Unused, format!("not in use: it is {}", state.effective_state(key)))
        } else if !accepted_by.is_empty() {
            (Status::Accepted, format!("accepted with {}", list(accepted_by.iter().map(|flag| flag.name()))))
        } else if users.first.is_empty() {
            (Status::Unused, "not in use: none of the checked principals may use it".to_owned())
        } else if serving_regions.is_empty() {
            (Status::Ok, format!("ok for {users}, but no single Region serves all uses; see --to"))
        } else {
            (Status::Ok, format!("ok in {}, for {users}", list(serving_regions)))
        }
    }

    /// Returns the names of the key's users, or of its other principals if it has none.
    pub(super) fn users(&self, principals: &[PrincipalUses<'_>]) -> Names {
        let mut groups = Vec::from_iter(principals.iter().map(|it| (self.category(&it.comparison.lost), it)));
        if groups.iter().any(|(category, _)| *category < Category::Administrator) {
            groups.retain(|(category, _)| *category < Category::Administrator);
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

    fn category(&self, side: &Side<'_>) -> Category {
        let actor = &side.actor;
        let holds_only_resource_grants = self.lost.resource_grant_count > 0 && resource_grants::is_only_holder(side);
        match side.standing() {
            Standing::Owner => Category::Owner,
            _ if self.outage.placeholders.remark(&actor.name).is_some_and(|it| it.is_doubt) => Category::Placeholder,
            Standing::Administrator => Category::Administrator,
            // The session of an instance or a database is no user that the reader could miss.
            _ if holds_only_resource_grants => Category::Placeholder,
            Standing::Service => Category::Service,
            Standing::OtherAccount => Category::OtherAccount,
            Standing::User | Standing::CopyingRole if actor.policies == Policies::Known => Category::Loaded,
            Standing::User | Standing::CopyingRole => Category::Named,
        }
    }

    fn name_in_summary(&self, category: Category, actor: &Actor) -> String {
        let label = actor.label(self.lost.key.account);
        match category {
            Category::Owner if actor.own_state.is_some() => "the account's roles".to_owned(),
            Category::Owner => "the root user".to_owned(),
            Category::OtherAccount if label.starts_with(OTHER_ACCOUNT) => "other accounts".to_owned(),
            Category::Named => format!("{label} (not loaded)"),
            _ => label,
        }
    }
}
