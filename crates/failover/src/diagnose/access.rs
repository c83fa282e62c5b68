//! Explains why a request that works today would be denied after a failover, and proposes a fix.
//!
//! For example, a role's policy allows Decrypt only on the primary key's ARN. That statement is a *near miss* for the
//! replica: it has the right principal and action, but another resource. The reason is then that it "names only the
//! primary key's ARN", and the fix is to add the replica's ARN to `Resource`.
//!
//! The authorizer stops at the first reason. This module compares the rules that apply in both Regions instead, so that
//! one run reports every change that the request needs.
//!
//! A *model* is a rule that allows the request in the lost Region, and so shows what the surviving one lacks. A model
//! may allow far more, as `kms:*` for the account does, so a fix takes from it only what the failing requests need.

use keyrum_authz::{PrincipalMatch, matches_wildcards};
use keyrum_state::{Grant, GrantPrincipal};
use keyrum_types::GrantOperation;
use serde_json::json;

use super::key::wrong_alias;
use crate::findings::{Diagnosis, Fix};
use crate::kind::Kind;
use crate::managers::{self, manages};
use crate::operations::Operations;
use crate::place::Place;
use crate::probe::Probe;
use crate::regional_values::translate;
use crate::report::Cause;
use crate::rule::{Body, Condition, Layer, Rule, variables_in};
use crate::side::Side;
use crate::text::list;
use crate::users::Standing;
use crate::values::OTHER;

/// Diagnoses, each with the value that its fix lists, such as the ARN to add, or with `None` for a [`Fix::Text`]. The
/// value is separate so that diagnoses which differ only in it are equal, and merge into one finding.
pub(crate) type Causes = Vec<(Diagnosis, Option<String>)>;

/// A request that only the lost side allows. The two actors, and so their `id`s, differ if a standby role takes over,
/// or if a service's name contains its Region.
pub(crate) struct Denial<'a> {
    pub(crate) lost: &'a Side<'a>,
    pub(crate) survivor: &'a Side<'a>,
    pub(crate) operation: GrantOperation,
    /// The request to the lost Region.
    pub(crate) lost_request: &'a Probe,
    /// The request to the surviving Region.
    pub(crate) surviving_request: &'a Probe,
}

impl Denial<'_> {
    /// Returns at least one cause.
    pub(crate) fn causes(&self) -> Causes {
        let survivor = self.survivor;
        let model = |layer| self.lost.strongest_allow(layer, self.operation, self.lost_request);

        // Report each Deny that applies in the surviving Region.
        let denies = survivor
            .statements_for(self.operation)
            .filter(|rule| rule.is_deny && survivor.applies(rule, self.surviving_request));
        let mut causes = Causes::from_iter(denies.flat_map(|rule| self.explicit_deny(rule)));

        // Blame the surviving key if it allows nothing, or if the lost key's rule would leave fewer of the principal's
        // layers lacking. For example, only the lost key may name a role that has no identity policy.
        // `named` is how the surviving key names the principal: `NoMatch` < `Account` < `Role` < `Direct`.
        let key_allow = survivor.strongest_allow(Layer::Key, self.operation, self.surviving_request);
        let mut named = key_allow.map_or(PrincipalMatch::NoMatch, |(_, named)| named);
        if let Some((rule, named_by_model)) = model(Layer::Key)
            && (named == PrincipalMatch::NoMatch
                || self.lacking_layers(named_by_model).len() < self.lacking_layers(named).len())
        {
            causes.extend(self.missing_on_key(rule, named_by_model));
            // After that fix, the surviving key names the principal as the lost key does.
            named = named_by_model;
        }

        // Assume that the key is fixed, and report what the principal's policies still lack.
        for layer in self.lacking_layers(named) {
            causes.extend(self.missing_on_principal(layer, model(layer).map(|(rule, _)| rule)));
        }

        // An allow-list denies a request without any Deny.
        if causes.is_empty()
            && let Some(organization) = survivor.regional.site.state.organization()
            && survivor.allows_without_guardrails(self.operation, self.surviving_request)
        {
            let reason = "No service control policy allows it, unless FullAWSAccess is attached too.".to_owned();
            let fix = Fix::Text(format!("Allow it in {} at every level of {}.", survivor.region(), organization.id));
            let place = Place::of(&survivor.actor.name);
            causes.push((diagnosis(survivor, Cause::ControlPolicy, Kind::Plain, place, reason, fix), None));
        }

        // No single rule explains the denial, so refer the user to the authorizer's own explanation.
        if causes.is_empty() {
            let name = &survivor.actor.name;
            let operation = self.operation;
            let arn = &survivor.regional.arn;
            let fix = Fix::Text(format!("Run `keyrum policy explain {name} {operation} {arn}`."));
            let reason = "The policies and grants do not allow it.".to_owned();
            causes.push((diagnosis(survivor, Cause::KeyPolicy, Kind::Plain, Place::of(arn), reason, fix), None));
        }
        causes
    }

    /// Returns what keeps a statement of the surviving key from applying, if only the lost key's policy allows the
    /// request to the principal itself, and not just to its account.
    pub(super) fn key_policy_near_miss(&self) -> Causes {
        let names_principal = |(_, named): &(&Rule, PrincipalMatch)| *named > PrincipalMatch::Account;
        let model = self.lost.strongest_allow(Layer::Key, self.operation, self.lost_request).filter(names_principal);
        let surviving = self.survivor.strongest_allow(Layer::Key, self.operation, self.surviving_request);
        let (Some((model, named)), None) = (model, surviving.filter(names_principal)) else {
            return Causes::new();
        };
        if model.statement().is_none() {
            return Causes::new();
        }

        let mut causes = self.closest_statement(model, named).map_or_default(|rule| self.near_miss(rule));
        causes.retain(|(diagnosis, _)| diagnosis.cause == Cause::KeyPolicy);
        causes
    }

    fn lacking_layers(&self, named: PrincipalMatch) -> Vec<Layer> {
        lacking_layers(self.survivor, self.operation, self.surviving_request, named)
    }

    /// Returns a diagnosis of a statement, whose reason is the statement's title followed by `predicate`.
    fn about(&self, rule: &Rule, kind: Kind, predicate: &str, fix: Fix) -> Diagnosis {
        let reason = format!("{} {predicate}.", rule.title);
        diagnosis(self.survivor, cause_of(rule.layer), kind, rule.place.clone(), reason, fix)
    }

    /// Explains a Deny that applies to the request in the surviving Region.
    fn explicit_deny(&self, rule: &Rule) -> Causes {
        // Evaluate the survivor's Deny against the lost key and its request. The conditions that are then false would
        // spare the request. If one of them reads a tag or alias that differs between the keys, blame that instead.
        let sparing = self.lost.unmet_conditions(rule, self.lost_request);
        if let Some(causes) =
            sparing.iter().map(|condition| self.key_differences(rule, condition)).find(|causes| !causes.is_empty())
        {
            return causes;
        }

        // Propose to extend what exempts the request in the lost Region: a negated condition such as `StringNotEquals`,
        // or `NotResource`.
        let exemption = sparing
            .iter()
            .filter(|condition| condition.is_negated())
            .find_map(|condition| self.value_to_add(condition).map(|value| (condition, value)));
        let (fix, value) = match exemption {
            Some((condition, value)) => (self.extend(rule, format!("the values of {}", condition.name)), Some(value)),
            None if rule.has_not_resource() && !self.lost.is_covered_by(rule, self.lost_request) => {
                (self.extend(rule, "NotResource".to_owned()), Some(self.survivor.regional.arn.clone()))
            }
            None => (self.exempt_from("that Deny"), None),
        };
        let kind = Kind::Deny(rule.conditions.iter().map(|condition| condition.key.clone()).collect());
        vec![(self.about(rule, kind, &describe_deny(rule), fix), value)]
    }

    fn exempt_from(&self, deny: &str) -> Fix {
        Fix::Text(format!("Exempt this use from {deny}. If nobody needs it, deny it in {} too.", self.lost.region()))
    }

    /// Explains why the surviving key has nothing like `model`, which allows the request on the lost key and names the
    /// principal as `named` says.
    fn missing_on_key(&self, model: &Rule, named: PrincipalMatch) -> Causes {
        if let Body::Grant(grant) = &model.body {
            return vec![(self.missing_grant(model, grant), None)];
        }
        match self.closest_statement(model, named) {
            Some(rule) => self.near_miss(rule),
            None => vec![self.missing_statement(model, named)],
        }
    }

    /// Returns the statement of the surviving key's policy that comes closest to doing the work of `model`.
    fn closest_statement(&self, model: &Rule, named: PrincipalMatch) -> Option<&Rule> {
        let regional = self.survivor.regional;

        // A *copy* has the model's `terms_id`: the same actions and conditions, but maybe other principals or
        // resources. Any other statement that the lost key has too is there for another purpose, so leave it alone.
        let is_copy = |rule: &Rule| rule.terms_id == model.terms_id;
        let has_other_purpose =
            |rule: &Rule| !is_copy(rule) && self.lost.rules.iter().any(|(other, _)| other.terms_id == rule.terms_id);

        // Search the key's rules, because the side's rules omit a statement whose resources exclude the key.
        let candidates = regional.rules_about(&self.survivor.actor).map(|rule| &**rule).filter(|rule| {
            !rule.is_deny
                && rule.statement().is_some()
                && rule.operations.has(self.operation)
                && regional.principal_match(rule, &self.survivor.actor) >= named
                && !has_other_purpose(rule)
        });
        // Prefer a copy (`false` sorts first), and then the fewest unmet conditions.
        candidates
            .min_by_key(|rule| (!is_copy(rule), self.survivor.unmet_conditions(rule, self.surviving_request).len()))
    }

    /// Asks for the part of the statement `model` that the failing requests need, with the changes for the surviving Region.
    fn missing_statement(&self, model: &Rule, named: PrincipalMatch) -> (Diagnosis, Option<String>) {
        let survivor = self.survivor;
        let from = self.lost.region();
        let to = survivor.region();
        let reason = format!("The key policy in {to} does not allow it, unlike the one in {from}.");
        let place = Place::of(&survivor.regional.arn);
        let with_fix = |fix| diagnosis(survivor, Cause::KeyPolicy, Kind::MissingStatement, place, reason, fix);

        // A replica that is created without a policy gets the default one, so this difference is rarely meant.
        if survivor.standing() == Standing::Owner && survivor.regional.is_primary() {
            let fix = format!(
                "If nobody needs that, narrow the policy in {from} to the primary key's. Otherwise allow it in {to} only \
                 to the principals that need it."
            );
            return (with_fix(Fix::Text(fix)), None);
        }

        let mut place = format!("the key policy in {to}, as {} does", model.title);
        if !model.conditions.is_empty() {
            place += ", with its conditions";
        }
        let unmet = survivor.unmet_conditions(model, self.surviving_request);
        if !unmet.is_empty() {
            place += &format!(" and {} changed for {to}", list(unmet.iter().map(|condition| &condition.name)));
        }

        let actor = &survivor.actor;
        let names_account = named == PrincipalMatch::Account || (actor.stands_for_account() && !model.names_everyone());
        (with_fix(Fix::AllowOnKey { place }), names_account.then(|| actor.caller.account.to_string()))
    }

    /// Asks for a grant like the one of `model`, with the grantee and constraints that the surviving Region needs.
    fn missing_grant(&self, model: &Rule, grant: &Grant) -> Diagnosis {
        let regional = self.survivor.regional;
        let actor = &self.survivor.actor;
        // A stored grant can name its principals by their unique IDs. Turn those back into ARNs.
        let terms = self.lost.regional.site.state.unbind_grant(&grant.terms);
        // Keep the grantee if the principal is the same in both Regions. Otherwise, and for a service, whose stored
        // name may contain the lost Region, name the surviving Region's principal.
        let grantee = match &terms.grantee {
            GrantPrincipal::Aws(arn) if actor.id == self.lost.actor.id => arn,
            _ => &actor.name,
        };

        // Word the constraints as the request to the surviving Region needs them.
        let original = &terms.constraints;
        let mut constraints = String::new();
        // The probe only carries the context to `equivalent_probe`, which rewrites it for the surviving Region.
        for (name, context) in [("Equals", &original.context_equals), ("Subset", &original.context_subset)] {
            if let Some(context) = context {
                let probe = Probe { encryption_context: context.clone(), ..Probe::default() };
                let context = json!(self.survivor.equivalent_probe(&probe, self.lost).encryption_context);
                constraints += &format!(", with EncryptionContext{name} {context}");
            }
        }
        if original.source_arn.is_some()
            && let Some(arn) = &self.surviving_request.source_arn
        {
            constraints += &format!(", with SourceArn {arn}");
        }

        let reason =
            format!("In {}, {} allows it. No grant on the surviving key does.", self.lost.region(), model.title);
        let fix = Fix::Grant {
            original: terms.operations.iter().copied().collect(),
            terms: format!("for {grantee} on {}{constraints}", regional.title()),
        };
        diagnosis(self.survivor, Cause::Grant, Kind::Plain, Place::of(&regional.arn), reason, fix)
    }

    /// Explains why no identity policy, or no statement of the boundary, allows the request. `model` is `None` if that
    /// layer has no Allow for it in the lost Region either, as when the lost key names the principal directly.
    fn missing_on_principal(&self, layer: Layer, model: Option<&Rule>) -> Causes {
        let survivor = self.survivor;
        let actor = &survivor.actor;

        // Look for a near miss: the model's own statement, or else an Allow that may cover the key in either Region.
        // Identities are replicated, so a statement of theirs has the same `place` in every Region.
        let allows = || {
            actor
                .rules
                .iter()
                .filter(|rule| rule.layer == layer && !rule.is_deny && rule.operations.has(self.operation))
        };
        let model_statement = allows().find(|rule| model.is_some_and(|model| model.place == rule.place));
        let covering_either_key = || {
            allows().find(|rule| {
                rule.may_cover(survivor.regional.key.id, &survivor.regional.arn)
                    || rule.may_cover(self.lost.regional.key.id, &self.lost.regional.arn)
            })
        };
        if let Some(rule) = model_statement.or_else(covering_either_key) {
            return self.near_miss(rule);
        }

        // There is none, so ask for a new statement.
        let kind = if layer == Layer::Boundary { "the permissions boundary" } else { "the identity policies" };
        let policy = format!("{kind} of {}", actor.label(survivor.regional.key.account));
        let reason = format!("No statement in {policy} allows it.");
        let diagnosis = diagnosis(
            survivor,
            cause_of(layer),
            Kind::MissingStatement,
            Place::of(&actor.name),
            reason,
            Fix::AllowIn(policy),
        );
        vec![(diagnosis, Some(survivor.regional.arn.clone()))]
    }

    /// Returns everything that keeps an Allow for the right principal and action from applying.
    fn near_miss(&self, rule: &Rule) -> Causes {
        let mut causes = Causes::new();
        if !self.survivor.is_covered_by(rule, self.surviving_request) {
            causes.push(self.wrong_resource(rule));
        }

        for condition in self.survivor.unmet_conditions(rule, self.surviving_request) {
            // If the condition held in the lost Region and reads a tag or alias that differs, blame that difference.
            let held_in_lost_region = !self.lost.unmet_conditions(rule, self.lost_request).contains(&condition);
            let differences = self.key_differences(rule, condition);
            if held_in_lost_region && !differences.is_empty() {
                causes.extend(differences);
                continue;
            }

            // Adding a value helps only if the condition is positive, and the request met it before the failover.
            let value =
                if held_in_lost_region && !condition.is_negated() { self.value_to_add(condition) } else { None };
            let fix = match value {
                Some(_) => self.extend(rule, format!("the values of {}", condition.name)),
                None => Fix::Text(format!(
                    "Make that condition match your application's requests, and use the same condition in {}.",
                    self.lost.region()
                )),
            };
            let kind = Kind::UnmetCondition(condition.key.clone());
            causes.push((self.about(rule, kind, &format!("applies only if {}", describe(condition)), fix), value));
        }
        causes
    }

    /// Explains an Allow whose `Resource` or `NotResource` leaves out the surviving key.
    fn wrong_resource(&self, rule: &Rule) -> (Diagnosis, Option<String>) {
        let lost = self.lost.regional;
        let regional = self.survivor.regional;
        // A statement without `Resource` has `NotResource`.
        let Some(resources) = &rule.resources else {
            let fix = Fix::Text("Narrow NotResource so that it does not match that ARN.".to_owned());
            return (
                self.about(rule, Kind::ExcludedArn, &format!("excludes the key's ARN in {}", regional.region()), fix),
                None,
            );
        };

        let (kind, predicate) = match &resources[..] {
            [only] if *only == lost.arn => (Kind::OnlyLostArn, format!("names only the {}'s ARN", lost.noun())),
            _ => (Kind::UncoveredArn, format!("does not cover the key's ARN in {}", regional.region())),
        };

        // Prefer one of the statement's own patterns with its Region replaced, if it or a condition selects its keys.
        // Any other pattern would open every key of that Region, so fall back to the exact ARN.
        let selects_keys =
            rule.condition_keys().any(|key| key.starts_with("aws:resourcetag/") || key.contains("alias"));
        let is_narrow = |pattern: &str| selects_keys || pattern.ends_with(&regional.key.id.to_string());
        let value = resources
            .iter()
            .map(|arn| translate(arn, lost.region(), regional.region()))
            .find(|pattern| is_narrow(pattern) && matches_wildcards(pattern, &regional.arn))
            .unwrap_or_else(|| regional.arn.clone());
        (self.about(rule, kind, &predicate, self.extend(rule, "Resource".to_owned())), Some(value))
    }

    /// Returns the fix that adds values to an element of a statement.
    fn extend(&self, rule: &Rule, element: String) -> Fix {
        let mut sensitive = self.lost.regional.cryptographic_operations();
        sensitive |= Operations::only(GrantOperation::CreateGrant);
        let covered = if rule.statement().is_some_and(manages) { None } else { Some(rule.operations & sensitive) };
        Fix::Extend { element, covered, is_deny: rule.is_deny }
    }

    /// Returns a value to add to a condition's list, so that the list matches the request to the surviving Region.
    /// Returns `None` unless the condition compares texts or ARNs, and that request has a value for it.
    fn value_to_add(&self, condition: &Condition) -> Option<String> {
        if !condition.operator_has("string") && !condition.operator_has("arn") {
            return None;
        }
        let value = self.survivor.value_of(&condition.key, self.surviving_request)?;

        // Prefer one of the condition's own patterns, rewritten for the surviving Region.
        let pattern = condition
            .values
            .iter()
            .map(|pattern| translate(pattern, self.lost.region(), self.survivor.region()))
            .find(|pattern| condition.has_wildcards() && matches_wildcards(pattern, &value));
        // The requests are made up, and `OTHER` stands in them for any text that no rule names. Show it as `*`.
        Some(pattern.unwrap_or_else(|| value.replace(OTHER, "*")))
    }

    /// Returns the causes of a statement's condition that holds for only one of the two keys. Their fix makes the keys
    /// alike, unless a tag would also change who may manage the surviving one.
    fn key_differences(&self, rule: &Rule, condition: &Condition) -> Causes {
        let regional = self.survivor.regional;
        let mut causes = self.tags_and_aliases_that_differ(condition);
        let affects_managers = || {
            rule.statement().is_some_and(manages)
                || regional.site.conditions_of_managers().contains(&condition.key)
                || regional.key.policy.iter().any(|policy| managers::conditions_of(policy).contains(&condition.key))
        };
        if causes.is_empty() || !affects_managers() {
            return causes;
        }

        // The requests that name an alias need it in any case.
        for (diagnosis, value) in causes.iter_mut().filter(|(diagnosis, _)| diagnosis.cause == Cause::Tag) {
            (diagnosis.fix, *value) = if rule.is_deny {
                (self.exempt_from(&rule.title), None)
            } else {
                let copy = format!("a copy of {} that does not test {}", rule.title, condition.name);
                (Fix::AllowIn(copy), Some(regional.arn.clone()))
            };
        }
        causes
    }

    /// Returns a cause for each tag that a condition reads and that differs between the two keys, or for each alias
    /// that it names and that only the lost key has.
    fn tags_and_aliases_that_differ(&self, condition: &Condition) -> Causes {
        let lost = self.lost.regional;
        let regional = self.survivor.regional;
        if condition.key == "kms:resourcealiases" {
            let is_named = |alias: &str| condition.values.iter().any(|value| matches_wildcards(value, alias));
            let missing = lost.aliases.iter().filter(|alias| is_named(alias) && !regional.aliases.contains(alias));
            return missing.map(|alias| (wrong_alias(lost, regional, alias), None)).collect();
        }

        // A condition can read a tag as its own key, or through a variable such as `${aws:ResourceTag/team}`.
        let variables = condition.values.iter().flat_map(|value| variables_in(value));
        variables
            .chain([condition.key.clone()])
            .filter_map(|key| self.tag_difference(&key))
            .map(|diagnosis| (diagnosis, None))
            .collect()
    }

    /// Describes the tag that a lowercase condition key refers to, if it differs between the two keys.
    fn tag_difference(&self, key: &str) -> Option<Diagnosis> {
        let regional = self.survivor.regional;
        let (kind, difference, fix) = match (self.lost.regional.tag(key), regional.tag(key)) {
            (Some((name, value)), None) => {
                (Kind::MissingTag, format!("lacks the tag {name}"), format!("Tag it with {name}={value}."))
            }
            (Some((_, value)), Some((name, other))) if value != other => {
                (Kind::OtherTagValue, format!("has the tag {name}={other}"), format!("Tag it with {name}={value}."))
            }
            (None, Some((name, other))) => {
                (Kind::ExtraTag, format!("has the tag {name}={other}"), "Remove that tag.".to_owned())
            }
            _ => return None,
        };

        let title = regional.title();
        let reason = format!("{title} {difference}, which a policy tests.");
        Some(diagnosis(self.survivor, Cause::Tag, kind, Place::of(&regional.arn), reason, Fix::Text(fix)))
    }
}

/// Describes a principal that has not yet been replicated from the home Region to the surviving one.
pub(crate) fn missing_identity(side: &Side<'_>) -> Diagnosis {
    let reason = format!("The principal or one of its policies has not reached {}.", side.region());
    let fix = Fix::Text("Wait until `keyrum cluster status --check` passes.".to_owned());
    diagnosis(side, Cause::IdentityMissing, Kind::Plain, Place::of(&side.actor.name), reason, fix)
}

/// Returns a diagnosis in the Region of `side`. It has no `problem` text, so the report lists the affected principals
/// and operations instead.
pub(super) fn diagnosis(
    side: &Side<'_>,
    cause: Cause,
    kind: Kind,
    place: Place,
    reason: String,
    fix: Fix,
) -> Diagnosis {
    Diagnosis { cause, kind, region: Some(side.region().clone()), place: Some(place), problem: None, reason, fix }
}

/// Returns the principal's layers that need an Allow and have none, if the key names it as `named` says.
pub(crate) fn lacking_layers(
    side: &Side<'_>,
    operation: GrantOperation,
    probe: &Probe,
    named: PrincipalMatch,
) -> Vec<Layer> {
    let lacks_allow = |layer| side.strongest_allow(layer, operation, probe).is_none();
    // Within one account, a key's rule that names the role needs no identity policy, and one that names the caller
    // directly also bypasses the boundary. Across accounts, both must always allow the request.
    let needs_identity =
        side.actor.needs_identity_policy() && (side.is_cross_account() || named < PrincipalMatch::Role);
    let needs_boundary = side.actor.has_boundary && (side.is_cross_account() || named < PrincipalMatch::Direct);

    let mut layers = Vec::new();
    if needs_identity && lacks_allow(Layer::Identity) {
        layers.push(Layer::Identity);
    }
    if needs_boundary && lacks_allow(Layer::Boundary) {
        layers.push(Layer::Boundary);
    }
    layers
}

pub(crate) fn cause_of(layer: Layer) -> Cause {
    match layer {
        Layer::Key => Cause::KeyPolicy,
        Layer::Identity => Cause::IdentityPolicy,
        Layer::Boundary => Cause::Boundary,
        Layer::ServiceControl | Layer::ResourceControl => Cause::ControlPolicy,
    }
}

/// Returns the predicate of a sentence about a Deny, such as `denies it if aws:SourceVpc StringNotEquals vpc-1`.
pub(crate) fn describe_deny(rule: &Rule) -> String {
    match &rule.conditions[..] {
        [] => "denies it".to_owned(),
        conditions => format!("denies it if {}", list(conditions.iter().map(describe))),
    }
}

pub(crate) fn describe(condition: &Condition) -> String {
    format!("{} {} {}", condition.name, condition.operator, condition.values.join(" or "))
}
