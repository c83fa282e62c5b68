//! Finds an Allow that a principal's probes do not exercise, although a real request might.
//!
//! For example, a statement allows Decrypt from next year on. No probe meets its condition today, so the probes say
//! nothing about it. `compare` then reports the use as unchecked, unless the surviving Region has the same statement.
//!
//! An Allow that no request of this principal can ever meet needs no evidence, such as one for keys with another tag.
//! `unseen_callers` covers the Allows that only other principals can meet.

use std::collections::BTreeSet;

use keyrum_types::GrantOperation;

use crate::derive::takes_attestation;
use crate::probe::Probe;
use crate::rule::{Condition, Rule};
use crate::side::Side;
use crate::value_source::{ValueSource, is_time, value_source};

/// Returns a lowercase condition key of each Allow that is neither met by one of `probes` nor impossible to meet.
pub(crate) fn unexercised_keys(side: &Side<'_>, operation: GrantOperation, probes: &[Probe]) -> BTreeSet<String> {
    // The probes have every combination of a grant's values, unless one looks like a policy variable.
    let needs_evidence = |rule: &&Rule| match rule.statement() {
        Some(_) => !rule.is_deny && !rule.conditions.is_empty(),
        None => rule.conditions.iter().any(Condition::has_variable),
    };
    let allows = side.rules_for(operation).map(|(rule, _)| rule).filter(needs_evidence);
    allows.filter_map(|rule| obstacle(side, operation, rule, probes)).map(|condition| condition.key.clone()).collect()
}

/// Returns a condition that keeps all probes from meeting a rule, or `None` if the rule needs no further evidence.
fn obstacle<'r>(side: &Side<'_>, operation: GrantOperation, rule: &'r Rule, probes: &[Probe]) -> Option<&'r Condition> {
    let mut never_met = Vec::from_iter(&rule.conditions);
    for probe in probes {
        let unmet = side.unmet_conditions(rule, probe);
        if unmet.is_empty() {
            return None;
        }
        never_met.retain(|condition| unmet.contains(condition));
    }

    if never_met.iter().any(|condition| is_out_of_reach(side, operation, condition)) {
        return None;
    }
    // If each condition holds for some probe, only their combination was not found.
    never_met.first().copied().or(rule.conditions.first())
}

/// Returns whether no real request can meet a condition, given that no probe does.
fn is_out_of_reach(side: &Side<'_>, operation: GrantOperation, condition: &Condition) -> bool {
    let key = condition.key.as_str();
    if is_time(key) {
        // A deadline that has passed stays in the past.
        return condition.operator_has("lessthan");
    }

    match value_source(key) {
        // The probes have every value that these can have.
        ValueSource::Authorizer | ValueSource::OperationParameter | ValueSource::RequestAlias => true,
        ValueSource::ContextPair | ValueSource::ContextPairNames if operation == GrantOperation::DescribeKey => true,
        ValueSource::Attestation => !takes_attestation(operation),
        ValueSource::GrantParameter => operation != GrantOperation::CreateGrant,
        // A service calls only the KMS of its own Region, which is the second label of `s3.us-east-1.amazonaws.com`.
        ValueSource::ViaService if key == "kms:viaservice" => condition.values.iter().all(|value| {
            let label = value.split('.').nth(1).unwrap_or_default();
            label.contains('-') && !keyrum_authz::matches_wildcards(label, side.region().as_str())
        }),
        _ => !side.is_variable(key),
    }
}
