//! Keeps a key from passing if none of its users is loaded.
//!
//! For example, one Terraform state has a key and its replica, both with the default policy. Another state has the
//! application's role, which may use only the primary key. With the first state alone, only the root user is tried, and it
//! survives. That says nothing about the application, so the key gets the gap [`UNSEEN_USERS`].
//!
//! This concerns a key that *hands over to IAM*: it allows a cryptographic operation to its whole account, so that identity
//! policies decide who its [users](crate::users) are. Such a key needs one piece of *evidence*:
//!
//! | Evidence | No evidence |
//! |---|---|
//! | A user that is a loaded role or IAM user | A role that the key only names, in `Principal` or `aws:PrincipalArn` |
//! | A user in another account, whose policies cannot be had | The made-up account that stands for `"Principal": "*"` |
//! | A recorded cryptographic call in any Region, even the root user's | A service, a copying role, or a policy that nobody has |
//!
//! The gap is no [`Gap`](crate::Gap) of the loader, because those excuse the failures that their missing part may repair.
//! A further user repairs nothing.

use keyrum_types::key_arn;

use super::{KeyCheck, KeyTally};
use crate::attempt::PrincipalUses;
use crate::findings::{Diagnosis, Fix};
use crate::flag::Flag;
use crate::gaps::KeyUse;
use crate::kind::Kind;
use crate::notes::{Gap, GapKind, UNSEEN_USERS};
use crate::operations::Operations;
use crate::regional_key::RegionalKey;
use crate::report::Cause;
use crate::rule::{Condition, Rule};
use crate::side::Side;
use crate::site::Policies;
use crate::unseen_callers::audiences;
use crate::users::Standing;
use crate::values::OTHER_ACCOUNT;

impl KeyCheck<'_> {
    /// Records the gap of a key without evidence, unless the key is broken anyway.
    pub(super) fn add_unseen_users(&self, principals: &[PrincipalUses<'_>], tally: &mut KeyTally<'_>) {
        if !tally.certain_causes.is_empty() || !self.needs_evidence() || self.has_evidence(principals) {
            return;
        }

        let selection = self.outage.selection;
        if selection.accepts_key(self.lost.key) {
            tally.accept(Flag::Key, &self.lost.name());
        } else if selection.accepts_unseen_users() {
            tally.accept(Flag::Gap, UNSEEN_USERS);
        } else {
            let gap = Gap::new(UNSEEN_USERS, GapKind::Permissions, "");
            tally.finding_indexes.insert(tally.findings.add_key(diagnosis(), Some(&gap), Some(&self.lost.arn)));
        }
    }

    fn needs_evidence(&self) -> bool {
        // `--principal` asks about some principals, and not about all users of the key.
        let is_for_account = self.outage.selection.includes_account_of(&self.lost.root_arn(self.lost.key.account));
        is_for_account
            && !self.operations.is_empty()
            && hands_over_to_iam(&self.lost)
            && !self.needs_no_user()
            && !self.may_get_user_from_apply()
    }

    /// Returns whether the key serves only copies of data that need no using request.
    fn needs_no_user(&self) -> bool {
        self.outage.graph.needs_no_user(&self.key_at(), self.loses_every_region())
    }

    fn loses_every_region(&self) -> bool {
        !self.outage.selection.has_direction && self.outage.to.is_none()
    }

    /// Returns whether a value that a plan does not know may give the key a user, as a new role's policy may. That value's
    /// own gap then leaves the key unchecked or deferred.
    fn may_get_user_from_apply(&self) -> bool {
        self.gaps.hiding_failures(KeyUse::Known).any(|gap| {
            let has_principal = gap.kind == GapKind::Permissions || !self.cohorts.is_empty();
            has_principal && gap.is_known_after_apply() && !self.outage.selection.accepts_gap(gap)
        })
    }

    fn has_evidence(&self, principals: &[PrincipalUses<'_>]) -> bool {
        let is_evidence = |PrincipalUses { comparison, uses, .. }: &PrincipalUses<'_>| {
            self.may_be_evidence(&comparison.lost) && comparison.lost.has_cryptographic_use(uses, self.operations)
        };
        if principals.iter().any(is_evidence) || self.has_recorded_call() {
            return true;
        }

        // A user remains one if the flags leave out all of its requests.
        let selection = self.outage.selection;
        let omits_operations = !(self.lost.cryptographic_operations() - self.operations).is_empty();
        if (omits_operations || !selection.includes_all_principals()) && self.has_loaded_user(&self.lost) {
            return true;
        }

        // A replica that nobody uses is sound, provided that the loss of its users' Region is checked too.
        self.loses_every_region() && self.survivors.iter().any(|survivor| self.has_loaded_user(&survivor.regional))
    }

    /// Returns whether the key has had a cryptographic call in one of its Regions.
    fn has_recorded_call(&self) -> bool {
        let key = self.lost.key;
        let family = self.lost.site.state.family(key.reference());
        let mut regions = family.into_iter().flat_map(|family| family.roster.keys()).chain([self.lost.region()]);
        regions.any(|region| self.outage.calls.has_cryptographic_call(&key_arn(region, key.account, key.id)))
    }

    /// Returns whether any principal, selected or not, is evidence for a member of the key's family.
    fn has_loaded_user(&self, member: &RegionalKey<'_>) -> bool {
        let named = member.principals(|rule| !rule.is_deny);
        let candidates = self.representatives(&[member], named, member.cryptographic_operations());
        candidates.iter().any(|candidate| {
            let side = Side::new(member, member.site.actor(&candidate.actor.name, member.key.account));
            self.may_be_evidence(&side) && side.has_cryptographic_use(&[], Operations::default())
        })
    }

    /// Returns whether a cryptographic request would make a principal evidence.
    fn may_be_evidence(&self, side: &Side<'_>) -> bool {
        let actor = &side.actor;
        match side.standing() {
            Standing::User if self.outage.placeholders.is_unused(&actor.name) => false,
            Standing::User => actor.policies == Policies::Known || side.is_cross_account(),
            Standing::OtherAccount => actor.caller.account.to_string() != OTHER_ACCOUNT,
            Standing::Owner | Standing::Administrator | Standing::CopyingRole | Standing::Service => false,
        }
    }
}

/// Returns whether a key lets identity policies of its own account allow a cryptographic operation.
fn hands_over_to_iam(regional: &RegionalKey<'_>) -> bool {
    let cryptographic = regional.cryptographic_operations();
    let is_for_account = |rule: &Rule| {
        audiences(rule).contains(&Some(regional.key.account)) && !rule.conditions.iter().any(admits_only_root)
    };
    regional.rules.iter().any(|rule| {
        !rule.is_deny
            && !(rule.operations & cryptographic).is_empty()
            && rule.may_cover(regional.key.id, &regional.arn)
            && is_for_account(rule)
    })
}

/// Returns whether a condition holds only for root users.
fn admits_only_root(condition: &Condition) -> bool {
    let names_root = |value: &String| match condition.key.as_str() {
        "aws:principaltype" => value == "Account",
        "aws:principalarn" => value.ends_with(":root"),
        _ => false,
    };
    condition.is_exact_list() && condition.values.iter().all(names_root)
}

/// Describes the gap as the cause of a finding.
pub(crate) fn diagnosis() -> Diagnosis {
    Diagnosis {
        cause: Cause::UnknownPolicy,
        kind: Kind::UnseenUsers,
        region: None,
        place: None,
        problem: Some("none of its users is loaded".to_owned()),
        reason:
            "Its policy leaves access to IAM, but no role or IAM user that Keyrum has is known to use it, apart from \
                 administrators and replication roles."
                .to_owned(),
        fix: Fix::Text(format!("Add the state or template that has its roles, or use --accept-gap {UNSEEN_USERS}.")),
    }
}
