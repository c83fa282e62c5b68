//! Keeps a *guardrail*, the Deny of a control policy, from hiding a key's uses.
//!
//! Without uses, nothing can break, so a key would pass. That would be wrong in two cases:
//!
//! - A guardrail denies the root user, which stands for the unknown callers of its account. An unnamed role then stands
//!   for them too.
//! - A guardrail denies every use in the lost Region. The client context or the organization is then probably wrong, so
//!   the key is unchecked.

use std::rc::Rc;

use keyrum_authz::PrincipalKind;

use super::{KeyCheck, KeyTally};
use crate::attempt::PrincipalUses;
use crate::clients::Route;
use crate::cohorts::Representative;
use crate::compare::from_each_location;
use crate::derive::probes;
use crate::diagnose::doubt::denied_before_outage;
use crate::probe::Probe;
use crate::rule::Rule;
use crate::side::Side;
use crate::site::{Actor, unnamed_role_arn};
use crate::value_source::{ValueSource, value_source};

impl KeyCheck<'_> {
    /// Returns the unnamed role of a root user's account, if a Deny may stop the root user, but not that role.
    pub(super) fn unnamed_role_beside(&self, actor: &Rc<Actor>) -> Option<Rc<Actor>> {
        if actor.kind != PrincipalKind::Root {
            return None;
        }
        let root = Side::new(&self.lost, actor.clone());
        if root.denies().next().is_none() || !root.may_allow(self.screening) {
            return None;
        }

        let account = actor.caller.account;
        let name = unnamed_role_arn(self.lost.region(), account);
        let role = Side::new(&self.lost, self.lost.site.actor(&name, account));
        let is_only_for_root = |deny: &Rule| role.denies().all(|other| other.terms_id != deny.terms_id);
        // The role can have any tags, and the root user has none.
        let requires_tag = |deny: &Rule| {
            deny.layer.is_control()
                && deny.condition_keys().any(|key| value_source(key) == ValueSource::PrincipalTag)
                && root.applies(deny, &root.locate(Probe::default()))
        };
        let is_spared = root.denies().any(|deny| is_only_for_root(deny) || requires_tag(deny));
        is_spared.then_some(role.actor)
    }

    /// Records a guardrail that leaves the key without a use. `selected` has the uses of the selected principals.
    pub(super) fn add_total_denial(&self, selected: &[PrincipalUses<'_>], tally: &mut KeyTally<'_>) {
        if self.lost.site.state.organization().is_none() || has_use_by_its_clients(selected) {
            return;
        }
        let (chosen, others): (Vec<_>, Vec<_>) = (self.candidates().into_iter())
            .partition(|principal| self.outage.selection.includes_principal(&principal.actor.name));
        if has_use_by_its_clients(&self.principals_with_uses(others, tally.cache)) {
            return;
        }

        for Representative { actor, peers } in chosen {
            let side = Side::new(&self.lost, actor);
            let Some(deny) = self.guardrail_against(&side) else {
                continue;
            };
            if !self.accept_failures_of(&side.actor, &peers, tally) && !self.accept_policies(&[&deny.place], tally) {
                let diagnosis = denied_before_outage(&side, deny);
                tally.finding_indexes.insert(tally.findings.add_key(diagnosis, None, Some(&self.lost.arn)));
            }
        }
    }

    /// Returns a guardrail that stops a request which the principal could otherwise make.
    fn guardrail_against<'a>(&self, side: &'a Side<'_>) -> Option<&'a Rule> {
        for operation in self.operations.without_describe().iter() {
            let guardrails = || side.denies().filter(|deny| deny.layer.is_control() && deny.operations.has(operation));
            if guardrails().next().is_none() {
                continue;
            }

            let derived = probes(side, &[], operation);
            for probe in derived.requests.iter().flat_map(|probe| from_each_location(probe, &derived.locations)) {
                let probe = side.locate(probe);
                if let Some(deny) = guardrails().find(|deny| side.applies(deny, &probe))
                    && side.allows_without_guardrails(operation, &probe)
                {
                    return Some(deny);
                }
            }
        }
        None
    }
}

/// Returns whether the lost Region allows a request with its own client context. Calls through a service do not count if
/// that context stops a direct call, because they ignore it.
fn has_use_by_its_clients(principals: &[PrincipalUses<'_>]) -> bool {
    let uses = || principals.iter().flat_map(|it| it.uses.iter().map(|usage| (&it.comparison.lost, usage)));
    let is_context_denied = uses().any(|(_, usage)| usage.is_from_elsewhere);
    uses().any(|(side, usage)| {
        let is_direct = side.route(&usage.probe) == Route::Direct;
        let is_real = !usage.is_catch_all && !usage.operations.without_describe().is_empty();
        is_real && !usage.is_from_elsewhere && (is_direct || !is_context_denied)
    })
}
