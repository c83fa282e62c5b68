//! Writes the reason and the fix for a use of a key that a [`Doubt`] leaves unchecked.
//!
//! For example, a replica's policy allows only one VPC endpoint, and nobody knows from where clients will call after a
//! failover. That is a [`Doubt::Location`]. Its diagnosis names the statement, and asks for that value.
//!
//! The parameter `lost` is that of the lost Region, and `side` that of a surviving one. A variable named `key` holds a
//! lowercase condition key, such as `aws:sourcevpce`, and not a KMS key.

use std::collections::BTreeSet;

use keyrum_authz::PrincipalMatch;
use keyrum_server::client_context::{is_vpc_key, settable_key};
use keyrum_types::GrantOperation;
use keyrum_types::text::shell_quote;

use super::access::{Causes, Denial, describe_deny, diagnosis};
use crate::clients::Route;
use crate::compare::location_keys;
use crate::doubt::Doubt;
use crate::findings::{Diagnosis, Fix, Remark, policy_actions};
use crate::kind::Kind;
use crate::place::Place;
use crate::policy_names::name_of;
use crate::probe::Probe;
use crate::regional_key::RegionalKey;
use crate::regional_values::{admitted_buckets, bucket_in};
use crate::report::Cause;
use crate::rule::{Layer, Rule};
use crate::side::Side;
use crate::unseen_callers::Unproven;

/// Describes a use that `side` neither allows nor denies for certain.
pub(crate) fn undecided(lost: &Side<'_>, side: &Side<'_>, operation: GrantOperation, doubt: &Doubt) -> Diagnosis {
    let region = side.region();
    let about_key = |key: &str, problem: &str| condition_reason(lost, side, operation, key, problem);
    let same_rules = "Use the same conditions in both Regions".to_owned();

    let (place, reason, fix) = match doubt {
        Doubt::Location(key) => {
            let (place, reason) = about_key(key, "whose value after a failover is unknown");
            let advice = context_advice(&[side.regional, lost.regional], [key.as_str()].into_iter());
            (place, reason, format!("{advice} that it admits the clients of {region}"))
        }
        Doubt::Elsewhere(key) => {
            let (place, reason) = about_key(key, "and --client-context does not describe this principal's clients");
            (place, reason, format!("Confirm that it admits them in {region}"))
        }
        Doubt::Values(key) => {
            let (place, reason) = about_key(key, "and not every value that matters can be derived");
            (place, reason, same_rules)
        }
        Doubt::Unexercised(key) => {
            let (place, reason) =
                condition_reason(lost, lost, operation, key, "and no request that was tried meets it");
            (place, reason, format!("Allow the same in {region}"))
        }
        Doubt::Bucket(name) => {
            let rule = side.rules_for(operation).map(|(rule, _)| rule).find(|rule| names_bucket(rule, name));
            let title = rule.map_or("a policy", |rule| rule.title.as_str());
            let reason = format!("{title} admits only the bucket {name}, which is in one Region.");
            let place = rule.map_or_else(|| Place::of(&side.regional.arn), |rule| rule.place.clone());
            (place, reason, "Admit each Region's own bucket".to_owned())
        }
        Doubt::Combinations => {
            let reason = "The conditions have too many combinations to try.".to_owned();
            (Place::of(&side.regional.arn), reason, same_rules)
        }
        Doubt::Resource(key) => {
            let (place, reason) = about_key(key, "and names another resource than the lost Region's rules");
            (place, reason, "Confirm that this resource is the standby".to_owned())
        }
        Doubt::SessionPolicy => {
            let reason = "A recorded call had session policies, which the record omits.".to_owned();
            (Place::of(&side.actor.name), reason, format!("Confirm that they cover the key's ARN in {region}"))
        }
        Doubt::Principal | Doubt::ManagedPolicy(_) => {
            let (reason, fix) = unknown_policy(lost, side, operation, doubt);
            (Place::of(&side.actor.name), reason, fix.to_owned())
        }
    };

    // A fix that changes a policy removes the doubt. One that only asks for a confirmation does not, so the user must
    // then also accept it.
    let (cause, conjunction) = match doubt {
        Doubt::Location(_) | Doubt::Elsewhere(_) | Doubt::Resource(_) => (Cause::Condition, "and then"),
        Doubt::Values(_) | Doubt::Unexercised(_) | Doubt::Bucket(_) | Doubt::Combinations => (Cause::Condition, "or"),
        Doubt::SessionPolicy => (Cause::UnknownPolicy, "and then"),
        Doubt::Principal | Doubt::ManagedPolicy(_) => (Cause::UnknownPolicy, "or"),
    };
    let flags = match &places_behind(lost, side, operation, doubt)[..] {
        [] => "--accept-principal, which accepts all of its failures".to_owned(),
        places => accepting_flags(lost.regional, places),
    };
    diagnosis(side, cause, kind_of(doubt), place, reason, Fix::Text(format!("{fix}, {conjunction} use {flags}.")))
}

/// Returns the places of all policies that the user must accept in order to accept a doubt. Too many combinations have
/// none, because the requests that were not tried could hide the denial of any policy.
pub(crate) fn places_behind(lost: &Side<'_>, side: &Side<'_>, operation: GrantOperation, doubt: &Doubt) -> Vec<Place> {
    let places = |side: &Side<'_>, is_behind: &dyn Fn(&Rule) -> bool| {
        Vec::from_iter(
            side.rules_for(operation).filter(|(rule, _)| is_behind(rule)).map(|(rule, _)| rule.place.clone()),
        )
    };
    let reading = |side, key: &str| places(side, &|rule| rule.condition_keys().any(|other| other == key));

    match doubt {
        Doubt::Location(key) => {
            let own = places(side, &|rule| location_keys(rule).any(|key| !side.knows(key, Route::Direct)));
            if own.is_empty() { [reading(side, key), reading(lost, key)].concat() } else { own }
        }
        Doubt::Elsewhere(_) => places(side, &|rule| location_keys(rule).next().is_some()),
        Doubt::Values(key) => [reading(side, key), reading(lost, key)].concat(),
        Doubt::Unexercised(key) => reading(lost, key),
        Doubt::Resource(key) => reading(side, key),
        Doubt::Bucket(name) => {
            let own = places(side, &|rule| names_bucket(rule, name));
            if own.is_empty() { vec![Place::of(&side.regional.arn)] } else { own }
        }
        Doubt::SessionPolicy | Doubt::Principal | Doubt::ManagedPolicy(_) => vec![Place::of(&side.actor.name)],
        Doubt::Combinations => Vec::new(),
    }
}

fn names_bucket(rule: &Rule, name: &str) -> bool {
    admitted_buckets([rule].into_iter()).any(|arn| bucket_in(arn) == Some(name))
}

/// Returns the flags that accept the policies at some places.
fn accepting_flags<'p>(lost: &RegionalKey<'_>, places: impl IntoIterator<Item = &'p Place>) -> String {
    let names = BTreeSet::from_iter(places.into_iter().map(|place| name_of(lost.site.state, place)));
    Vec::from_iter(names.iter().map(|name| format!("--accept-gap {}", shell_quote(name)))).join(" ")
}

/// Returns the start of a fix, up to the verb `confirm`. It advises `--client-context` first, if that can supply one of
/// the condition keys for the Region of one of `members`.
fn context_advice<'k>(members: &[&RegionalKey<'_>], keys: impl Iterator<Item = &'k str>) -> String {
    let keys = Vec::from_iter(keys);
    let missing = members.iter().find_map(|member| {
        let unknown = keys.iter().filter(|key| !member.site.clients.knows(key, Route::Direct));
        Some((member.region(), unknown.filter_map(|key| settable_key(key)).min_by_key(|key| !is_vpc_key(key))?))
    });
    match missing {
        Some((region, key)) => format!("Give the value with --client-context {region}:{key}=VALUE. Or confirm"),
        None => "Confirm".to_owned(),
    }
}

/// Describes a control policy's Deny that leaves a key without any use in the lost Region.
pub(crate) fn denied_before_outage(lost: &Side<'_>, deny: &Rule) -> Diagnosis {
    let region = lost.region();
    let is_about_context = deny.condition_keys().any(|key| lost.knows(key, Route::Direct));
    let suspect = if is_about_context { "--client-context" } else { "the organization's files" };
    let flags = accepting_flags(lost.regional, [&deny.place]);
    Diagnosis {
        cause: Cause::Condition,
        kind: Kind::TotalDenial,
        region: None,
        place: Some(deny.place.clone()),
        problem: Some(format!("nobody may use it in {region}, even before the outage")),
        reason: format!("{} {}.", deny.title, describe_deny(deny)),
        fix: Fix::Text(format!("Correct that policy or {suspect}. If the denial is intended, use {flags}.")),
    }
}

/// Describes a request that `side` leaves to the principal's unknown policies, because the statement that names the
/// principal does not apply there, as when its condition names the lost Region. Returns no causes in any other case.
pub(crate) fn near_miss_of_unknown_principal(
    lost: &Side<'_>,
    side: &Side<'_>,
    operation: GrantOperation,
    lost_request: &Probe,
) -> Causes {
    let surviving_request = &side.equivalent_probe(lost_request, lost);
    let mut causes = Denial { lost, survivor: side, operation, lost_request, surviving_request }.key_policy_near_miss();
    for (diagnosis, _) in &mut causes {
        diagnosis.cause = Cause::UnknownPolicy;
        diagnosis.kind = Kind::UnknownPrincipalNearMiss;
    }
    causes
}

/// Returns why a cause from [`near_miss_of_unknown_principal`] is not certain.
pub(crate) fn unknown_principal_remark() -> Remark {
    let text = "Keyrum does not have the principal's own policies. If they allow this, define them in a template, an \
                identity file or the IAM API.";
    Remark { text: text.to_owned(), is_doubt: true }
}

fn kind_of(doubt: &Doubt) -> Kind {
    match doubt {
        Doubt::Location(key) => Kind::Location(key.clone()),
        Doubt::Elsewhere(key) => Kind::Elsewhere(key.clone()),
        Doubt::Values(key) => Kind::Values(key.clone()),
        Doubt::Unexercised(key) => Kind::Unexercised(key.clone()),
        Doubt::Resource(key) => Kind::OtherResource(key.clone()),
        Doubt::Bucket(_) => Kind::SameBucket,
        Doubt::Combinations => Kind::Combinations,
        Doubt::SessionPolicy => Kind::SessionPolicy,
        Doubt::Principal => Kind::UnknownPrincipal,
        Doubt::ManagedPolicy(_) => Kind::UnevaluatedPolicy,
    }
}

/// Describes an Allow for callers that the check cannot list.
pub(crate) fn unseen_callers(
    lost: &RegionalKey<'_>,
    survivor: Option<&RegionalKey<'_>>,
    unproven: &Unproven<'_>,
) -> Diagnosis {
    let deny = unproven.denies.first().copied();
    let survivor = match deny {
        Some((regional, _)) => Some(regional),
        None => survivor,
    };
    let target = survivor.map_or("a replica".to_owned(), |regional| regional.title());
    let (rule, predicate, fix) = match deny {
        Some((regional, deny)) if location_keys(deny).any(|key| !regional.site.clients.knows(key, Route::Direct)) => (
            deny,
            format!(
                "may deny callers that the check cannot list, depending on where they run in {}",
                regional.region()
            ),
            format!("{} that it admits them, and then", context_advice(&[regional], location_keys(deny))),
        ),
        Some((_, deny)) if deny.layer.is_control() => (
            deny,
            format!("may deny callers that the check cannot list, and that {} admits", lost.title()),
            "Make the Deny treat both Regions alike, or".to_owned(),
        ),
        Some((_, deny)) => (
            deny,
            format!("may deny callers that the check cannot list, and that {} admits", lost.title()),
            "Use the same Deny in both Regions, or".to_owned(),
        ),
        None => (
            unproven.allow,
            format!("admits callers that the check cannot list, and {target} is not known to admit them"),
            format!("Allow them {} on {target}, under the same conditions, or", policy_actions(unproven.operations)),
        ),
    };

    let places = unproven.denies.iter().map(|(_, deny)| &deny.place).chain([&rule.place]);
    let who =
        unproven.audience.map_or("some callers".to_owned(), |account| format!("some callers of account {account}"));
    let region = survivor.map(|regional| regional.region().clone());
    let whereabouts = region.as_ref().map_or("another Region", |region| region.as_str());
    Diagnosis {
        cause: Cause::Condition,
        kind: Kind::UnseenCallers { is_denied: deny.is_some() },
        problem: Some(format!("{who} may be unable to {} in {whereabouts}", unproven.operations.first())),
        region,
        place: Some(rule.place.clone()),
        reason: format!("{} {predicate}.", rule.title),
        fix: Fix::Text(format!("{fix} use {}.", accepting_flags(lost, places))),
    }
}

/// Returns the place of the first rule that reads a lowercase condition key, and a reason that ends with `problem`.
/// The surviving side's rules come first.
fn condition_reason(
    lost: &Side<'_>,
    side: &Side<'_>,
    operation: GrantOperation,
    key: &str,
    problem: &str,
) -> (Place, String) {
    let mut rules = side.rules_for(operation).chain(lost.rules_for(operation)).map(|(rule, _)| rule);
    let Some(rule) = rules.find(|rule| rule.condition_keys().any(|other| other == key)) else {
        return (Place::of(&side.regional.arn), format!("A policy depends on {key}, {problem}."));
    };
    // Show the key as the policy spells it. No condition has it if the rule reads it only as a policy variable.
    let name = rule.conditions.iter().find(|condition| condition.key == key).map_or(key, |condition| &condition.name);
    (rule.place.clone(), format!("{} depends on {name}, {problem}.", rule.title))
}

/// Returns the reason and the fix for a [`Doubt::ManagedPolicy`] or a [`Doubt::Principal`]. The caller completes the
/// fix's sentence with the flag that accepts the doubt.
fn unknown_policy(
    lost: &Side<'_>,
    side: &Side<'_>,
    operation: GrantOperation,
    doubt: &Doubt,
) -> (String, &'static str) {
    if let Doubt::ManagedPolicy(policy) = doubt {
        let name = &policy.name;
        let region = lost.region();
        let reason =
            format!("Keyrum does not evaluate the AWS managed policy {name}, which may allow this only in {region}.");
        return (reason, "Replace that policy with a copy");
    }

    // This is a `Doubt::Principal`, so Keyrum lacks either the boundary or the principal's own policies.
    if let Some(arn) = side.actor.unknown_boundary.as_ref().or(lost.actor.unknown_boundary.as_ref()) {
        let reason = format!("Keyrum does not have the permissions boundary {arn}.");
        return (reason, "Use a copy of that policy");
    }

    // Keyrum lacks the principal's own policies. Point out if only the lost key allows the use without them.
    match (naming_rule(lost, operation), naming_rule(side, operation)) {
        (Some(rule), None) => (
            format!(
                "{} names it, but in {} it needs a policy of its own, which Keyrum does not have.",
                rule.title,
                side.region()
            ),
            "Give it the same permission on both keys, define it",
        ),
        _ => (
            format!("Keyrum does not have the policies of {}.", side.actor.name),
            "Define it in a template, an identity file or the IAM API",
        ),
    }
}

/// Returns a rule of the key that allows an operation to the principal itself, and not only to its account.
/// The rule's conditions are ignored.
fn naming_rule<'a>(side: &'a Side<'_>, operation: GrantOperation) -> Option<&'a Rule> {
    let mut allows = side.rules_for(operation).filter(|(rule, _)| rule.layer == Layer::Key && !rule.is_deny);
    allows.find(|(_, named)| *named > PrincipalMatch::Account).map(|(rule, _)| rule)
}
