//! Finds a principal's uses of a key, and asks the authorizer whether each would still work after a failover.
//!
//! For example, a role may decrypt in the lost Region with the encryption context `tenant=a` or `tenant=b`, but in the
//! one surviving Region only with the first. [`Comparison::uses`] then returns two [`Use`]s, whose decisions are
//! `[Allowed]` and `[Denied]`.
//!
//! Each [`Probe`] is tried on every [`Side`]. Where probes cannot settle the question, the result has a [`Doubt`].

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use keyrum_authz::PrincipalMatch;
use keyrum_server::client_context::{is_network_key, is_vpc_key};
use keyrum_types::{GrantOperation, Region};

use crate::clients::Route;
use crate::derive::{Probes, probes};
use crate::doubt::Doubt;
use crate::operations::Operations;
use crate::probe::Probe;
use crate::recorded::Calls;
use crate::regional_values::{admitted_buckets, bucket_in, translate, with_bucket};
use crate::rule::{Condition, Layer, Rule};
use crate::side::{Side, Signature};
use crate::site::Policies;
use crate::unexercised::unexercised_keys;
use crate::value_source::{ValueSource, resource_field, tests_location, value_source};
use crate::values::{OTHER, matching_text};

/// The cache is emptied when its `size` exceeds this.
const CACHED_USES_MAX: usize = 200_000;

/// The authorizer's decision in a surviving Region.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Decision {
    Allowed,
    Denied,
    /// There is at least one doubt. The user must accept each, so that accepting one does not hide another.
    Undecided(Vec<Doubt>),
}

impl Decision {
    /// Returns the decision with one more doubt. A denial stays certain.
    fn with_doubt(self, doubt: Doubt) -> Self {
        match self {
            Self::Allowed => Self::Undecided(vec![doubt]),
            Self::Denied => Self::Denied,
            Self::Undecided(doubts) => Self::Undecided([doubts, vec![doubt]].concat()),
        }
    }
}

/// A request that the lost Region authorizes.
pub(crate) struct Use {
    /// The operations for which the decisions hold.
    pub(crate) operations: Operations,
    pub(crate) probe: Probe,
    /// Whether the decisions are the same for the key's ID and all its aliases, because no rule tests the alias.
    pub(crate) is_for_any_name: bool,
    /// A *catch-all* stands for all requests that the probes may have missed. It is never denied.
    pub(crate) is_catch_all: bool,
    /// Whether the lost Region allows the request only from other clients than those of its client context.
    pub(crate) is_from_elsewhere: bool,
    /// One decision for each side in `Comparison::surviving_sides`, in the same order.
    pub(crate) decisions: Vec<Decision>,
}

impl Use {
    /// Returns whether this is a cryptographic request that the lost Region is known to allow.
    pub(crate) fn is_cryptographic(&self) -> bool {
        !self.is_catch_all && !(self.operations & Operations::cryptographic()).is_empty()
    }
}

/// One principal's access to a key in the lost Region, and in the surviving ones.
pub(crate) struct Comparison<'s> {
    pub(crate) lost: Side<'s>,
    /// One side per surviving Region with the key, or several if a standby role can act there too.
    pub(crate) surviving_sides: Vec<Side<'s>>,
    /// The principal's recorded calls for the lost key.
    pub(crate) calls: Option<&'s Calls>,
}

/// The results of earlier comparisons, so that keys with equivalent rules share one result.
#[derive(Default)]
pub(crate) struct Cache {
    results: HashMap<Vec<Signature>, Rc<[Use]>>,
    /// The number of results, plus the number of their uses.
    size: usize,
}

/// A rule without its text and resources, so that it can be compared with a rule of another Region.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RuleTerms {
    layer: Layer,
    is_deny: bool,
    named: PrincipalMatch,
    conditions: Vec<Condition>,
}

impl Comparison<'_> {
    fn sides(&self) -> impl Iterator<Item = &Side<'_>> {
        [&self.lost].into_iter().chain(&self.surviving_sides)
    }

    /// Returns the principal's uses of `operations`. Because results are cached, the caller must pass the same
    /// `operations` for all keys of one type.
    pub(crate) fn uses(&self, operations: Operations, cache: &mut Cache) -> Rc<[Use]> {
        let find_uses = || -> Rc<[Use]> {
            let mut uses = Vec::new();
            for class in self.classes(operations.without_describe()) {
                uses.extend(self.uses_of_class(class));
                uses.extend(self.unevaluated_uses(class));
            }

            // Many users of a key stop if they cannot describe it. An auditor that cannot is no outage.
            let describe = operations & Operations::only(GrantOperation::DescribeKey);
            let lost = &self.lost;
            if lost.may_allow(describe) && lost.may_be_user() && lost.has_cryptographic_use(&uses, operations) {
                uses.extend(self.uses_of_class(describe));
                uses.extend(self.unevaluated_uses(describe));
            }
            uses.into()
        };

        // Bypass the cache if the signatures would miss an input. They lack the recorded calls, and have the lost key's
        // aliases only if that side's own rules test them.
        if self.calls.is_some() || self.reads_value_from(|source| source == ValueSource::RequestAlias) {
            return find_uses();
        }

        if cache.size > CACHED_USES_MAX {
            *cache = Cache::default();
        }
        let signatures = self.sides().map(Side::signature).collect();
        let uses = cache.results.entry(signatures).or_insert_with(|| {
            let uses = find_uses();
            cache.size += uses.len() + 1;
            uses
        });
        uses.clone()
    }

    /// Returns whether any side's rules read a value from a wanted source.
    fn reads_value_from(&self, is_wanted: impl Fn(ValueSource) -> bool) -> bool {
        let rules = self.sides().flat_map(|side| &side.rules);
        rules.flat_map(|(rule, _)| rule.condition_keys()).any(|key| is_wanted(value_source(key)))
    }

    /// Splits operations into *classes*: sets that no rule and no recorded call tells apart, so that one decision holds
    /// for a whole class. For example, Encrypt and Decrypt share a class if every rule covers both or neither.
    fn classes(&self, operations: Operations) -> Vec<Operations> {
        // Recorded calls, request parameters and attestations differ by operation, so nothing can be shared then.
        let depends_on_operation =
            |source| matches!(source, ValueSource::OperationParameter | ValueSource::Attestation);
        if self.calls.is_some() || self.reads_value_from(depends_on_operation) {
            return operations.iter().map(Operations::only).collect();
        }

        // Start with one class, and split it by the operations of each rule and of each policy that Keyrum lacks.
        let covered = self
            .sides()
            .flat_map(|side| &side.rules)
            .map(|(rule, _)| rule.operations)
            .chain(self.lost.unevaluated(operations).map(|policy| policy.operations));
        let mut classes = vec![operations];
        // GetPublicKey has its own rule about which key states permit it, and CreateGrant has its own parameters.
        for covered in covered.chain([GrantOperation::GetPublicKey, GrantOperation::CreateGrant].map(Operations::only))
        {
            let halves = classes.iter().flat_map(|&class| [class & covered, class - covered]);
            classes = halves.filter(|class| !class.is_empty()).collect();
        }
        classes.sort_by_key(|class| class.first());
        classes
    }

    /// Returns the uses of one class of operations. Its first operation stands for all.
    fn uses_of_class(&self, operations: Operations) -> Vec<Use> {
        let lost = &self.lost;
        let operation = operations.first();
        if !lost.may_allow(operations) {
            return Vec::new();
        }

        // Each of the `requests` is tried from each of the `locations`, which differ in keys such as `aws:SourceVpce`.
        let Probes { requests, locations, mut doubts } = probes(lost, &self.surviving_sides, operation);

        // Every Allow needs a probe that meets it.
        if !doubts.contains(&Doubt::Combinations) {
            let all = Vec::from_iter(requests.iter().flat_map(|probe| from_each_location(probe, &locations)));
            doubts.extend(unexercised_keys(lost, operation, &all).into_iter().map(Doubt::Unexercised));
        }

        // Keyrum may lack the principal's policies. The report shows only the first doubt, and this is harder to dispel.
        if lost.actor.policies == Policies::NoSuchPrincipal || lost.actor.unknown_boundary.is_some() {
            doubts.insert(0, Doubt::Principal);
        }

        let is_for_any_name = !self
            .sides()
            .flat_map(|side| side.condition_keys(operation))
            .any(|key| value_source(key) == ValueSource::RequestAlias);
        let recorded = self.recorded_probes(operation, requests.first());

        let mut uses = Vec::new();
        for (index, probe) in recorded.iter().chain(&requests).enumerate() {
            let Some((allowed, is_from_elsewhere)) = self.allowed_form(operation, probe, &locations) else {
                continue;
            };

            // The client keeps its session in a failover, but not its network.
            let mut request = probe.clone();
            request.conditions.extend(
                allowed
                    .conditions
                    .iter()
                    .filter(|(key, _)| lost.knows(key, Route::Direct) && !is_network_key(key))
                    .map(|(key, value)| (key.clone(), value.clone())),
            );
            let from_locations = from_each_location(&request, &locations);

            // Decide it in each surviving Region, but do not trust an Allow that rests on an assumed policy.
            let decide = |side| {
                let mut decision = self.decide(side, operation, &from_locations);
                if is_from_elsewhere && decision != Decision::Allowed {
                    decision = self.decide_from_elsewhere(side, operation, &from_locations).unwrap_or(decision);
                }
                let is_recorded = index < recorded.len();
                if decision != Decision::Denied && self.assumes_policy(side, operation, &allowed, is_recorded) {
                    decision = decision.with_doubt(Doubt::Principal);
                }
                decision
            };
            let decisions = self.surviving_sides.iter().map(decide).collect();
            let is_catch_all = false;
            uses.push(Use { operations, probe: allowed, is_for_any_name, is_catch_all, is_from_elsewhere, decisions });
        }

        // Recorded calls omit their session policies. Nothing dispels that doubt.
        if !uses.is_empty() && self.calls.is_some_and(|calls| calls.with_session_policy.has(operation)) {
            doubts.insert(0, Doubt::SessionPolicy);
        }
        uses.extend(doubts.into_iter().map(|doubt| self.catch_all(operations, doubt)));
        uses
    }

    /// Returns a request with a location from which the lost Region allows it, and whether that location contradicts the
    /// client context. Such a request is still a use, because a principal may have clients that the context omits.
    fn allowed_form(&self, operation: GrantOperation, request: &Probe, locations: &[Probe]) -> Option<(Probe, bool)> {
        let lost = &self.lost;
        let anywhere = from_each_location(request, locations);
        let is_allowed = |probe: &Probe| lost.allows(operation, probe);
        if let Some(probe) = anywhere.iter().map(|probe| lost.locate(probe.clone())).find(is_allowed) {
            return Some((probe, false));
        }

        let may_be_elsewhere = lost.route(request) == Route::Direct && lost.regional.site.clients.routes().len() > 1;
        if may_be_elsewhere { anywhere.into_iter().find(is_allowed).map(|probe| (probe, true)) } else { None }
    }

    /// Returns a catch-all for each unevaluated policy. Such a policy matters only if the key `delegates`, and if the
    /// authorizer does not allow every request anyway.
    fn unevaluated_uses(&self, operations: Operations) -> Vec<Use> {
        let lost = &self.lost;
        let operation = operations.first();
        let mut policies = lost.unevaluated(operations).peekable();
        if policies.peek().is_none() || !lost.delegates(operation) || allows_every_request(lost, operation) {
            return Vec::new();
        }
        policies.map(|policy| self.catch_all(operations, Doubt::ManagedPolicy(policy.clone()))).collect()
    }

    /// Returns the recorded calls of an operation as probes, without any alias that the key no longer has. Recorded
    /// calls lack parameters such as the algorithm, so they take those of `simplest`, the first derived probe.
    fn recorded_probes(&self, operation: GrantOperation, simplest: Option<&Probe>) -> Vec<Probe> {
        let calls = self.calls.into_iter().flat_map(|calls| &calls.requests).filter(|(_, used)| used.has(operation));
        Vec::from_iter(calls.map(|(call, _)| Probe {
            alias: call.alias.clone().filter(|alias| self.lost.regional.aliases.contains(alias)),
            conditions: simplest.map_or_default(|probe| probe.conditions.clone()),
            ..call.clone()
        }))
    }

    fn catch_all(&self, operations: Operations, doubt: Doubt) -> Use {
        let decide = |side| {
            if self.dispels(&doubt, side, operations.first()) {
                Decision::Allowed
            } else {
                Decision::Undecided(vec![doubt.clone()])
            }
        };
        let decisions = self.surviving_sides.iter().map(decide).collect();
        Use {
            operations,
            probe: Probe::default(),
            is_for_any_name: true,
            is_catch_all: true,
            is_from_elsewhere: false,
            decisions,
        }
    }

    /// Decides a request in a surviving Region. `from_locations` has that request from every location.
    fn decide(&self, side: &Side<'_>, operation: GrantOperation, from_locations: &[Probe]) -> Decision {
        if self.lacks_identity(side) {
            return Decision::Denied;
        }

        let is_allowed = |probe: &&Probe| side.allows(operation, &side.equivalent_probe(probe, &self.lost));
        let allowed_count = from_locations.iter().filter(is_allowed).count();
        if allowed_count == 0 {
            let doubt = from_locations.iter().find_map(|probe| self.doubt_about_resource(side, operation, probe));
            return doubt.map_or(Decision::Denied, |doubt| Decision::Undecided(vec![doubt]));
        }

        // If only some locations are allowed, the outcome depends on where the client runs after the failover.
        let mut doubts = Vec::new();
        if allowed_count < from_locations.len() {
            let route = side.route(&from_locations[0]);
            let keys = side.statements_for(operation).flat_map(location_keys).filter(|key| !side.knows(key, route));
            doubts.extend(keys.min_by_key(|key| !is_vpc_key(key)).map(|key| Doubt::Location(key.to_owned())));
        }
        doubts.extend(self.doubt_about_bucket(side, operation, &from_locations[0]));
        if doubts.is_empty() { Decision::Allowed } else { Decision::Undecided(doubts) }
    }

    /// Decides a request of a client that the context does not describe. Returns `None` if no location is allowed.
    fn decide_from_elsewhere(
        &self,
        side: &Side<'_>,
        operation: GrantOperation,
        anywhere: &[Probe],
    ) -> Option<Decision> {
        let is_allowed = |probe: &Probe| side.allows(operation, &side.moved_probe(probe, &self.lost));
        if self.lacks_identity(side) || !anywhere.iter().any(is_allowed) {
            return None;
        }

        // A client that needs no VPC, such as one in an office, stays where it is.
        let is_outside = |probe: &&Probe| probe.conditions.keys().all(|key| !is_vpc_key(key));
        let mut origins =
            anywhere.iter().filter(is_outside).filter(|probe| self.lost.allows(operation, probe)).peekable();
        if origins.peek().is_some() && origins.all(is_allowed) {
            return Some(Decision::Allowed);
        }

        let key = side.statements_for(operation).flat_map(location_keys).min_by_key(|key| !is_vpc_key(key));
        Some(key.map_or(Decision::Allowed, |key| Decision::Undecided(vec![Doubt::Elsewhere(key.to_owned())])))
    }

    /// Returns a doubt if `side` allows a request for the lost Region's bucket, and for no other. That bucket is lost
    /// with its Region.
    fn doubt_about_bucket(&self, side: &Side<'_>, operation: GrantOperation, probe: &Probe) -> Option<Doubt> {
        let is_service = side.actor.is_service();
        let region = side.region();
        let first_bucket =
            |mut probe: Probe| probe.resource_arns(is_service).find_map(|arn| bucket_in(arn).map(str::to_owned));

        // A bucket that the failover has replaced, or that stands for any, is no reason for doubt.
        let bucket = first_bucket(probe.clone())?;
        let moved = side.equivalent_probe(probe, &self.lost);
        let is_kept = first_bucket(moved.clone()).as_ref() == Some(&bucket);
        if !is_kept || bucket.contains(OTHER) || bucket.contains(region.as_str()) {
            return None;
        }

        // Try each other bucket that the rules admit, both with the request's object and with the rule's.
        let allows_with = |replace: &dyn Fn(&str) -> String| {
            let mut changed = moved.clone();
            for arn in changed.resource_arns(is_service).filter(|arn| bucket_in(arn) == Some(bucket.as_str())) {
                *arn = replace(arn);
            }
            side.allows(operation, &changed)
        };
        let account = side.regional.key.account.to_string();
        let admitted = admitted_buckets(side.rules_for(operation).map(|(rule, _)| rule));
        let has_other = admitted.map(|pattern| matching_text(pattern, region, &account)).any(|other| {
            bucket_in(&other).is_some_and(|name| {
                name != bucket && (allows_with(&|arn| with_bucket(arn, name)) || allows_with(&|_| other.clone()))
            })
        });
        (!has_other && !allows_with(&|arn| with_bucket(arn, OTHER))).then(|| Doubt::Bucket(bucket.clone()))
    }

    /// Returns a doubt if `side` denies a request, but would allow it for another AWS resource. For example, the
    /// surviving Region may allow only its own S3 bucket, which the application may well use after a failover.
    fn doubt_about_resource(&self, side: &Side<'_>, operation: GrantOperation, probe: &Probe) -> Option<Doubt> {
        let lost = &self.lost;
        let account = side.regional.key.account.to_string();
        for rule in side.rules_naming_resources().filter(|rule| rule.operations.has(operation)) {
            // Make the request name the resources that this rule names.
            let mut renamed = side.equivalent_probe(probe, lost);
            let mut doubt = None;
            for condition in &rule.conditions {
                if let (Some(field), Some(value)) = (resource_field(condition), condition.values.first()) {
                    renamed.set(&field, &matching_text(value, side.region(), &account));
                    doubt = Some(Doubt::Resource(condition.key.clone()));
                }
            }

            // A resource that the lost Region allows too is in use already, so it does not replace the original one.
            let moved_back = || renamed.moved(side.region(), lost.region(), side.actor.is_service());
            if doubt.is_some() && side.allows(operation, &renamed) && !lost.allows(operation, &moved_back()) {
                return doubt;
            }
        }
        None
    }

    /// Returns whether the principal exists in the lost Region, but not on `side`. A side with another principal, such
    /// as a standby role, never counts as lacking it.
    pub(crate) fn lacks_identity(&self, side: &Side<'_>) -> bool {
        let lost = &self.lost.actor;
        lost.id == side.actor.id && lost.policies == Policies::Known && side.actor.policies != Policies::Known
    }

    /// Returns whether `side` allows a request only because the authorizer assumes that a role which nobody has created
    /// has an identity policy that allows everything.
    fn assumes_policy(&self, side: &Side<'_>, operation: GrantOperation, probe: &Probe, is_recorded: bool) -> bool {
        if side.actor.policies != Policies::AssumedAllowAll {
            return false;
        }

        // Whether the key's policy or a grant allows the principal itself, and not just its account.
        let key_names_principal = |side: &Side<'_>, probe: &Probe| {
            side.strongest_allow(Layer::Key, operation, probe).is_some_and(|(_, named)| named > PrincipalMatch::Account)
        };
        // Whether it lists the principal in `aws:PrincipalArn` instead.
        let key_lists_principal = |side: &Side<'_>, probe: &Probe| {
            let is_list = |it: &Condition| it.key == "aws:principalarn" && it.is_exact_list();
            let mut allows = side.statements_for(operation).filter(|rule| rule.layer == Layer::Key && !rule.is_deny);
            allows.any(|rule| rule.conditions.iter().any(is_list) && side.applies(rule, probe))
        };

        // The assumption matters only if there is evidence, beyond the same assumption, that the lost key is used.
        let lost = &self.lost;
        let moved = side.equivalent_probe(probe, lost);
        let is_real_use = is_recorded || lost.actor.policies == Policies::Known || key_names_principal(lost, probe);
        if !is_real_use && !key_lists_principal(lost, probe) {
            return false;
        }

        // A key that names the principal needs no identity policy, except across accounts, where both must allow. Two
        // keys that both list it are treated alike.
        let is_kept = key_names_principal(side, &moved) || (!is_real_use && key_lists_principal(side, &moved));
        side.is_cross_account() || !is_kept
    }

    /// Returns whether a doubt is irrelevant on `side`, because that side allows every request that the lost one does.
    /// That is so if it allows all requests, or if it has every Allow of the lost side and no further Deny.
    fn dispels(&self, doubt: &Doubt, side: &Side<'_>, operation: GrantOperation) -> bool {
        // The call log omits the session policies, which could deny the request whatever the side's rules allow.
        if *doubt == Doubt::SessionPolicy {
            return false;
        }
        if allows_every_request(side, operation) {
            return true;
        }

        // A policy that Keyrum lacks may decide differently here if it depends on the Region or is not attached here.
        if let Doubt::ManagedPolicy(policy) = doubt
            && (policy.regional.has(operation) || !side.actor.unevaluated.contains(policy))
        {
            return false;
        }
        // Unknown policies of the principal can override the key's rules as a boundary, or across accounts.
        if *doubt == Doubt::Principal && (side.actor.unknown_boundary.is_some() || side.is_cross_account()) {
            return false;
        }

        // Equal rules decide equally only if they see equal values.
        let lost = &self.lost;
        // A service is the same principal even if its name, which can contain the Region, differs.
        let is_same_principal = lost.actor.id == side.actor.id || side.actor.is_service();
        if !is_same_principal || lost.tested_properties() != side.tested_properties() {
            return false;
        }

        // Compare the rules, both written for the surviving Region, and without what the client context decides.
        side.regional.site.clients.routes().iter().all(|&route| {
            let mut open = side.statements_for(operation).filter(|rule| side.open_conditions(rule, route).is_some());
            let has_unknown_location = open.any(|rule| {
                location_keys(rule).any(|key| !side.knows(key, route) || rule.variables.iter().any(|name| name == key))
            });

            let lost_rules = terms_in(lost, operation, side.region(), route);
            let surviving_rules = terms_in(side, operation, side.region(), route);
            let keeps_every_allow = lost_rules.difference(&surviving_rules).all(|rule| rule.is_deny);
            let adds_no_deny = surviving_rules.difference(&lost_rules).all(|rule| !rule.is_deny);
            !has_unknown_location && keeps_every_allow && adds_no_deny
        })
    }
}

/// Returns one copy of a probe for each location, with that location's conditions.
pub(crate) fn from_each_location(probe: &Probe, locations: &[Probe]) -> Vec<Probe> {
    Vec::from_iter(locations.iter().map(|location| {
        let mut probe = probe.clone();
        probe.conditions.extend(location.conditions.clone());
        probe
    }))
}

/// Returns whether a side allows the simplest request, and no rule reads a value in which requests can differ.
fn allows_every_request(side: &Side<'_>, operation: GrantOperation) -> bool {
    !side.condition_keys(operation).any(|key| side.is_variable(key)) && side.allows(operation, &Probe::default())
}

/// Returns the condition keys of a rule whose values depend on where the client runs.
pub(crate) fn location_keys(rule: &Rule) -> impl Iterator<Item = &str> {
    let tested = rule.conditions.iter().filter(|condition| tests_location(condition)).map(|condition| &condition.key);
    let is_location = |key: &&String| matches!(value_source(key), ValueSource::ClientLocation | ValueSource::Workload);
    tested.chain(rule.variables.iter().filter(is_location)).map(String::as_str)
}

/// Returns a side's rules for the requests on a route, as they would be written for `region`.
fn terms_in(side: &Side<'_>, operation: GrantOperation, region: &Region, route: Route) -> BTreeSet<RuleTerms> {
    let rules = side.rules_for(operation).filter_map(|(rule, named)| {
        let mut conditions = Vec::from_iter(side.open_conditions(rule, route)?.into_iter().cloned());
        for value in conditions.iter_mut().flat_map(|condition| &mut condition.values) {
            *value = translate(value, side.region(), region);
        }
        Some(RuleTerms { layer: rule.layer, is_deny: rule.is_deny, named, conditions })
    });
    rules.collect()
}
