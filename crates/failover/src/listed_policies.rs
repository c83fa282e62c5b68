//! Finds a role that passes only through a policy that may no longer exist.
//!
//! After an apply has destroyed an `aws_iam_role_policy` or an attachment, the state's role lists that policy until the
//! next refresh. The policy may just as well belong to another root module, so it stays loaded.
//! This module repeats the check for such roles without the policy. If they then fail, the policy is a gap.

use keyrum_state::{Identity, Stacks, State};
use keyrum_types::PrincipalName;
use keyrum_types::text::shell_quote;

use crate::findings::{Diagnosis, Fix, without_key};
use crate::kind::Kind;
use crate::notes::{Gap, GapKind, ListedPolicies};
use crate::outage_check::OutageCheck;
use crate::place::Place;
use crate::report::{Cause, Finding, Outage, Status};
use crate::site::{Actor, label};
use crate::text::full_list;

/// A role, with the listed policies that it is checked without, and its gap.
type Removal<'a> = (&'a Actor, &'a [&'a String], &'a Gap);

/// Returns the gap that a role has if it depends on a listed policy. Its name is the role's Terraform address.
pub(crate) fn gap(listed: &ListedPolicies, stacks: &Stacks) -> Gap {
    let address = stacks.get(&listed.role).map(|entry| &entry.logical_id).filter(|address| !address.is_empty());
    let reason = "A role lists removed policies until the next refresh";
    Gap::new(address.unwrap_or(&listed.role), GapKind::Permissions, reason)
}

/// Adds a finding for each role that has none, but would have one without a listed policy.
pub(crate) fn examine(listed: &[(&ListedPolicies, Gap)], check: &OutageCheck<'_>, outage: &mut Outage) {
    let open = listed.iter().filter(|(_, gap)| !check.selection.accepts_gap(gap));
    let roles = Vec::from_iter(open.filter_map(|(ListedPolicies { role, policies }, gap)| {
        let actor = check.lost.actor(role, PrincipalName::split_account(role)?.0);
        let has_rules = |name: &&String| {
            actor.rules.iter().any(|rule| rule.place.policy.as_ref().unwrap_or(&rule.place.arn) == *name)
        };
        let policies = Vec::from_iter(policies.iter().filter(has_rules));
        finding_about(&actor, &outage.findings).is_none().then_some((actor, policies, gap))
    }));

    // Each round removes one policy of every role.
    let mut doubts = Vec::new();
    for round in 0..roles.iter().map(|(_, policies, _)| policies.len()).max().unwrap_or(0) {
        let removals =
            roles.iter().filter_map(|(actor, policies, gap)| Some((&**actor, policies.get(round..=round)?, *gap)));
        doubts.extend(check_without(&Vec::from_iter(removals), check));
    }

    // Two destroyed policies may cover for each other.
    let rest =
        roles.iter().filter(|(actor, policies, _)| policies.len() > 1 && finding_about(actor, &doubts).is_none());
    let removals = Vec::from_iter(rest.map(|(actor, policies, gap)| (&**actor, policies.as_slice(), *gap)));
    doubts.extend(check_without(&removals, check));

    for finding in doubts {
        let affected = outage.keys.iter_mut().filter(|key| finding.keys.contains(&key.arn));
        affected.for_each(|key| key.findings.push(outage.findings.len()));
        outage.findings.push(finding);
    }
}

/// Returns the doubts about the roles that fail after the removals.
fn check_without(removals: &[Removal<'_>], check: &OutageCheck<'_>) -> Vec<Finding> {
    if removals.is_empty() {
        return Vec::new();
    }

    let states = Vec::from_iter(check.survivors.iter().chain([&check.lost]).map(|site| without(site.state, removals)));
    let sites = Vec::from_iter(states.iter().map(|state| check.lost.of_state(state)));
    let selection = check.selection.narrowed_to(removals.iter().map(|(actor, ..)| &actor.name));
    let outage = selection.and_then(|selection| check.repeat_in(&sites, check.placeholders, &selection));
    let findings = outage.map_or_default(|outage| outage.findings);
    removals.iter().filter_map(|&removal| doubt(removal, finding_about(removal.0, &findings)?)).collect()
}

fn without(state: &State, removals: &[Removal<'_>]) -> State {
    let mut state = state.clone();
    for (actor, policies, _) in removals {
        let identity = state.identity(&actor.caller.identity_name()).map(|stored| stored.identity.clone());
        if let Some(Identity::Role(mut role)) = identity {
            role.policies.retain(|name, _| !policies.contains(&name));
            role.iam.attached.retain(|arn| !policies.contains(&arn));
            state.suppose_identity(Identity::Role(role));
        }
    }
    state
}

/// Returns the first finding about a role's access.
fn finding_about<'f>(actor: &Actor, findings: &'f [Finding]) -> Option<&'f Finding> {
    let labels = [actor.label(actor.caller.account), label(&actor.name, None)];
    findings
        .iter()
        .find(|finding| finding.cause.is_about_access() && finding.principals.iter().any(|name| labels.contains(name)))
}

fn doubt((actor, policies, gap): Removal<'_>, failure: &Finding) -> Option<Finding> {
    let role = actor.label(actor.caller.account);
    let noun = if policies.len() == 1 { "policy" } else { "policies" };
    let diagnosis = Diagnosis {
        cause: Cause::IdentityPolicy,
        kind: Kind::ListedPolicy,
        region: failure.region.clone(),
        place: Some(Place::of(&actor.name)),
        problem: Some(format!("{role} passes only through the {noun} {}", full_list(policies.iter().copied()))),
        reason: format!("No resource gives it the {noun}, and a role lists removed policies until the next refresh."),
        fix: Fix::Text(format!(
            "Check a fresh plan instead of the state. Or confirm the {noun}, and then use --accept-gap {}.",
            shell_quote(&gap.name)
        )),
    };
    Some(Finding {
        status: Status::Unchecked,
        keys: failure.keys.clone(),
        resource: Some(gap.name.clone()),
        principals: vec![role],
        operations: failure.operations.clone(),
        ..without_key(diagnosis, None).pop()?
    })
}
