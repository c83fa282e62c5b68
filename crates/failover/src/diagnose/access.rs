//! Explains a request that the lost Region authorizes, and a surviving one does not.
//!
//! The authorizer stops at the first reason. This module compares the rules that apply on both sides instead, so that one
//! run reports every change that the request needs.

use keyrum_authz::{PrincipalMatch, matches_wildcards};
use keyrum_state::{Grant, GrantPrincipal};
use keyrum_types::GrantOperation;
use serde_json::json;

use super::key::wrong_alias;
use crate::findings::{Diagnosis, Fix};
use crate::probe::{Probe, translate};
use crate::report::{Cause, Place};
use crate::rule::{Body, Layer, Rule, Test, variables_in};
use crate::side::Side;
use crate::text::list;
use crate::values::OTHER;

/// Diagnoses, each with the value that its fix lists.
pub(crate) type Causes = Vec<(Diagnosis, Option<String>)>;

/// A request that only the lost side allows.
pub(crate) struct Denial<'a> {
    pub(crate) lost: &'a Side<'a>,
    pub(crate) side: &'a Side<'a>,
    pub(crate) operation: GrantOperation,
    /// The request to the lost Region.
    pub(crate) before: &'a Probe,
    /// The request to the surviving Region.
    pub(crate) after: &'a Probe,
}

impl Denial<'_> {
    /// Returns at least one cause.
    pub(crate) fn causes(&self) -> Causes {
        let (side, actor) = (self.side, &self.side.actor);
        let denies = side.rules_for(self.operation).filter(|(rule, _)| rule.is_deny && side.applies(rule, self.after));
        let mut causes = Causes::from_iter(denies.flat_map(|(rule, _)| self.explicit_deny(rule)));
        let allow = |layer| side.strongest(layer, self.operation, self.after);
        let model = |layer| self.lost.strongest(layer, self.operation, self.before);
        let is_foreign = actor.caller.account != side.member.key.account;
        // The layers that must add an Allow, if the key names the principal in this way.
        let lacking = |named: PrincipalMatch| {
            let needs = [
                (Layer::Identity, actor.needs_identity_policy() && (is_foreign || named < PrincipalMatch::Role)),
                (Layer::Boundary, actor.has_boundary && (is_foreign || named < PrincipalMatch::Direct)),
            ];
            Vec::from_iter(
                needs
                    .into_iter()
                    .filter(|(layer, is_needed)| *is_needed && allow(*layer).is_none())
                    .map(|(layer, _)| layer),
            )
        };
        let mut named = allow(Layer::Key).map_or(PrincipalMatch::NoMatch, |(_, named)| named);
        if let Some((rule, before)) = model(Layer::Key)
            && (named == PrincipalMatch::NoMatch || lacking(before).len() < lacking(named).len())
        {
            causes.extend(self.missing_on_key(rule, before));
            named = before;
        }
        for layer in lacking(named) {
            causes.extend(self.missing_on_principal(layer, model(layer).map(|(rule, _)| rule)));
        }
        if causes.is_empty() {
            let (name, operation, arn) = (&actor.name, self.operation, &side.member.arn);
            let fix = Fix::Text(format!("Run `keyrum policy explain {name} {operation} {arn}`."));
            let reason = "The policies and grants do not allow it.".to_owned();
            causes.push((diagnosis(side, Cause::KeyPolicy, Place::of(arn), reason, fix), None));
        }
        causes
    }

    fn about(&self, rule: &Rule, predicate: &str, fix: Fix) -> Diagnosis {
        let reason = format!("{} {predicate}.", rule.title);
        diagnosis(self.side, cause_of(rule.layer), rule.place.clone(), reason, fix)
    }

    fn explicit_deny(&self, rule: &Rule) -> Causes {
        // These spare the request in the lost Region.
        let sparing = self.lost.unmet(rule, self.before);
        if let Some(causes) = sparing.iter().map(|test| self.key_differences(test)).find(|causes| !causes.is_empty()) {
            return causes;
        }
        let predicate = match &rule.tests[..] {
            [] => "denies it".to_owned(),
            tests => format!("denies it if {}", list(tests.iter().map(describe))),
        };
        let exemption =
            sparing.iter().filter(|test| test.is("not")).find_map(|test| Some((test, self.value_to_add(test)?)));
        let (fix, value) = match exemption {
            Some((test, value)) => (Fix::AddTo(format!("the values of {}", test.name)), Some(value)),
            None if rule.resources.is_none() && !self.lost.is_covered_by(rule, self.before) => {
                (Fix::AddTo("NotResource".to_owned()), Some(self.side.member.arn.clone()))
            }
            None => (
                Fix::Text(format!(
                    "Exempt this use from that Deny. If nobody needs it, deny it in {} too.",
                    self.lost.member.region()
                )),
                None,
            ),
        };
        vec![(self.about(rule, &predicate, fix), value)]
    }

    /// Explains why the surviving key has nothing like `model`, which allows the request on the lost key.
    fn missing_on_key(&self, model: &Rule, named: PrincipalMatch) -> Causes {
        let (member, actor) = (self.side.member, &self.side.actor);
        if let Body::Grant(grant) = &model.body {
            return vec![(self.missing_grant(model, grant), None)];
        }
        // A statement that the lost key has too is there for another purpose, unless it is the model's copy.
        let has_other_purpose = |rule: &Rule| {
            rule.meaning != model.meaning && self.lost.rules.iter().any(|(other, _)| other.meaning == rule.meaning)
        };
        let near = member.rules.iter().filter(|rule| {
            !rule.is_deny
                && rule.statement().is_some()
                && rule.operations.has(self.operation)
                && member.names(rule, actor) >= named
                && !has_other_purpose(rule)
        });
        if let Some(rule) =
            near.min_by_key(|rule| (rule.meaning != model.meaning, self.side.unmet(rule, self.after).len()))
        {
            return self.near_miss(rule);
        }
        let (from, to) = (self.lost.member.region(), member.region());
        let mut changes = Vec::new();
        if actor.id != self.lost.actor.id && named > PrincipalMatch::Account {
            changes.push(format!("the principal {}", actor.name));
        }
        if !self.side.is_covered_by(model, self.after) {
            changes.push("the Resource \"*\"".to_owned());
        }
        let adapted = self.side.unmet(model, self.after).into_iter();
        changes.extend(adapted.map(|test| format!("{} changed for {to}", test.name)));
        let changes = if changes.is_empty() { String::new() } else { format!(", with {}", list(changes)) };
        let reason = format!("The key policy in {to} does not allow it, unlike the one in {from}.");
        let fix = Fix::Text(format!("Copy {} to {}{changes}.", model.title, member.title()));
        vec![(diagnosis(self.side, Cause::KeyPolicy, Place::of(&member.arn), reason, fix), None)]
    }

    fn missing_grant(&self, model: &Rule, grant: &Grant) -> Diagnosis {
        let (member, actor) = (self.side.member, &self.side.actor);
        let terms = self.lost.member.site.state.unbind_grant(&grant.terms);
        let grantee = match &terms.grantee {
            GrantPrincipal::Aws(arn) if actor.id == self.lost.actor.id => arn,
            _ => &actor.name,
        };
        let stored = &terms.constraints;
        let mut constraints = String::new();
        for (name, context) in [("Equals", &stored.context_equals), ("Subset", &stored.context_subset)] {
            if let Some(context) = context {
                let probe = Probe { encryption_context: context.clone(), ..Probe::default() };
                let context = json!(self.side.receive(&probe, self.lost).encryption_context);
                constraints += &format!(", with EncryptionContext{name} {context}");
            }
        }
        constraints.extend(
            stored.source_arn.as_ref().and(self.after.source_arn.as_ref()).map(|arn| format!(", with SourceArn {arn}")),
        );
        let operations = Vec::from_iter(terms.operations.iter().map(|operation| operation.name())).join(", ");
        let reason =
            format!("In {}, {} allows it. No grant on the surviving key does.", self.lost.member.region(), model.title);
        let fix =
            Fix::Text(format!("Create a grant of {operations} for {grantee} on {}{constraints}.", member.title()));
        diagnosis(self.side, Cause::Grant, Place::of(&member.arn), reason, fix)
    }

    /// Explains why no identity policy, or no statement of the boundary, allows the request.
    fn missing_on_principal(&self, layer: Layer, model: Option<&Rule>) -> Causes {
        let (side, actor) = (self.side, &self.side.actor);
        let allows = || {
            actor
                .rules
                .iter()
                .filter(|rule| rule.layer == layer && !rule.is_deny && rule.operations.has(self.operation))
        };
        let same = allows().find(|rule| model.is_some_and(|model| model.place == rule.place));
        let similar = || {
            allows().find(|rule| {
                rule.may_cover(side.member.key.id, &side.member.arn)
                    || rule.may_cover(self.lost.member.key.id, &self.lost.member.arn)
            })
        };
        if let Some(rule) = same.or_else(similar) {
            return self.near_miss(rule);
        }
        let kind = if layer == Layer::Boundary { "the permissions boundary" } else { "the identity policies" };
        let policy = format!("{kind} of {}", actor.label(side.member.key.account));
        let reason = format!("No statement in {policy} allows it.");
        let diagnosis = diagnosis(side, cause_of(layer), Place::of(&actor.name), reason, Fix::AllowIn(policy));
        vec![(diagnosis, Some(side.member.arn.clone()))]
    }

    /// Returns everything that keeps an Allow for the right principal and action from applying.
    fn near_miss(&self, rule: &Rule) -> Causes {
        let mut causes = Causes::new();
        if !self.side.is_covered_by(rule, self.after) {
            causes.push(self.wrong_resource(rule));
        }
        for test in self.side.unmet(rule, self.after) {
            let holds_before = !self.lost.unmet(rule, self.before).contains(&test);
            let differences = self.key_differences(test);
            if holds_before && !differences.is_empty() {
                causes.extend(differences);
                continue;
            }
            let value = self.value_to_add(test).filter(|_| holds_before && !test.is("not"));
            let fix = match value {
                Some(_) => Fix::AddTo(format!("the values of {}", test.name)),
                None => Fix::Text(format!(
                    "Widen that condition. If nobody needs this use, add the condition in {} too.",
                    self.lost.member.region()
                )),
            };
            causes.push((self.about(rule, &format!("applies only if {}", describe(test)), fix), value));
        }
        causes
    }

    fn wrong_resource(&self, rule: &Rule) -> (Diagnosis, Option<String>) {
        let (lost, member) = (self.lost.member, self.side.member);
        let Some(resources) = &rule.resources else {
            let fix = Fix::Text("Narrow NotResource so that it does not match that ARN.".to_owned());
            return (self.about(rule, &format!("excludes the key's ARN in {}", member.region()), fix), None);
        };
        let predicate = match &resources[..] {
            [only] if *only == lost.arn => format!("names only the {}'s ARN", lost.noun()),
            _ => format!("does not cover the key's ARN in {}", member.region()),
        };
        // A pattern for the lost Region suggests the same pattern for this one.
        let mut moved = resources.iter().map(|arn| translate(arn, lost.region(), member.region()));
        let value = moved.find(|pattern| matches_wildcards(pattern, &member.arn));
        (self.about(rule, &predicate, Fix::AddTo("Resource".to_owned())), value.or_else(|| Some(member.arn.clone())))
    }

    /// Returns the value with which a test would match the request after the failover, as it does before.
    fn value_to_add(&self, test: &Test) -> Option<String> {
        let (from, to) = (self.lost.member.region(), self.side.member.region());
        let value = self.side.value_of(&test.key, self.after).filter(|_| test.is("string") || test.is("arn"))?;
        let mut moved = test.values.iter().map(|pattern| translate(pattern, from, to));
        let pattern = moved.find(|pattern| test.has_wildcards() && matches_wildcards(pattern, &value));
        Some(pattern.unwrap_or_else(|| value.replace(OTHER, "*")))
    }

    /// Returns the tags and aliases that a test reads, and that differ between the two members.
    fn key_differences(&self, test: &Test) -> Causes {
        let (lost, member) = (self.lost.member, self.side.member);
        if test.key == "kms:resourcealiases" {
            let is_named = |alias: &str| test.values.iter().any(|value| matches_wildcards(value, alias));
            let missing = lost.aliases.iter().filter(|alias| is_named(alias) && !member.aliases.contains(alias));
            return missing.map(|alias| (wrong_alias(lost, member, alias), None)).collect();
        }
        let variables = test.values.iter().flat_map(|value| variables_in(value));
        let differences = variables.chain([test.key.clone()]).filter_map(|key| {
            let title = member.title();
            let (state, fix) = match (lost.tag(&key), member.tag(&key)) {
                (Some((name, value)), None) => {
                    (format!("lacks the tag {name}"), format!("Tag it with {name}={value}."))
                }
                (Some((_, value)), Some((name, other))) if value != other => {
                    (format!("has the tag {name}={other}"), format!("Tag it with {name}={value}."))
                }
                (None, Some((name, other))) => (format!("has the tag {name}={other}"), "Remove that tag.".to_owned()),
                _ => return None,
            };
            let reason = format!("{title} {state}, which a policy tests.");
            Some((diagnosis(self.side, Cause::Tag, Place::of(&member.arn), reason, Fix::Text(fix)), None))
        });
        differences.collect()
    }
}

/// Describes a principal that has not reached the surviving Region.
pub(crate) fn missing_identity(side: &Side<'_>) -> Diagnosis {
    let reason = format!("The principal or one of its policies has not reached {}.", side.member.region());
    let fix = Fix::Text("Wait until `keyrum cluster status --check` passes.".to_owned());
    diagnosis(side, Cause::IdentityMissing, Place::of(&side.actor.name), reason, fix)
}

pub(super) fn diagnosis(side: &Side<'_>, cause: Cause, place: Place, reason: String, fix: Fix) -> Diagnosis {
    Diagnosis { cause, region: Some(side.member.region().clone()), place: Some(place), problem: None, reason, fix }
}

fn cause_of(layer: Layer) -> Cause {
    match layer {
        Layer::Key => Cause::KeyPolicy,
        Layer::Identity => Cause::IdentityPolicy,
        Layer::Boundary => Cause::Boundary,
    }
}

fn describe(test: &Test) -> String {
    format!("{} {} {}", test.name, test.operator, test.values.join(" or "))
}
