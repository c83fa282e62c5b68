//! Defines a [`Side`]: one principal's access to one key in one Region. A side collects the rules that decide this
//! access, and evaluates requests.
//!
//! For example, a multi-Region key is in us-east-1 and eu-west-1. In both key policies, statement 1 allows everything
//! to the account. Only in us-east-1, statement 2 allows Decrypt to `role/orders`, which has no policy of its own. That
//! role has two sides:
//!
//! | Key | [`Side::rules`], and whom each names | [`Side::allows`] Decrypt |
//! |---|---|---|
//! | The key in us-east-1 | Statement 1 (the account), statement 2 (the role) | Yes |
//! | The key in eu-west-1 | Statement 1 (the account) | No: the role would need an identity policy |

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use keyrum_authz::{AuthorizationRequest, Constraints, PrincipalKind, PrincipalMatch, constraints_met};
use keyrum_server::service_call::ServiceCall;
use keyrum_state::{Caller, State, global_condition_values, inspect_key_request, matching_grants, permit_key};
use keyrum_types::{AccountId, GrantOperation, KeySpec, MultiRegionRole, Region};

use crate::clients::Route;
use crate::interner::TermsId;
use crate::managed_policies::UnevaluatedPolicy;
use crate::operations::Operations;
use crate::probe::Probe;
use crate::regional_key::{KeyKind, RegionalKey};
use crate::regional_values::{bucket_in, bucket_pair, with_bucket};
use crate::rule::{Body, Condition, Layer, Rule};
use crate::site::{Actor, Policies};
use crate::value_source::{ValueSource, is_time, resource_field, value_source};
use crate::values::OTHER;

/// A property of a key that a rule reads, and that can differ between Regions.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Property {
    Arn(String),
    ResourceAliases(Vec<String>),
    RequestAliases(Vec<String>),
    KeyType(Option<MultiRegionRole>),
    Region(Region),
    Tag { condition_key: String, value: String },
}

/// The inputs of a side's decisions. Sides with equal signatures decide a probe alike.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct Signature {
    kind: KeyKind,
    actor_id: usize,
    properties: BTreeSet<Property>,
    rules: Vec<(TermsId, PrincipalMatch)>,
}

/// A principal's access to one key.
pub(crate) struct Side<'s> {
    pub(crate) regional: &'s RegionalKey<'s>,
    /// The principal, as the key's Region knows it.
    pub(crate) actor: Rc<Actor>,
    /// The rules that name this principal and may cover this key, each with how directly it names the principal.
    /// A Deny that none of its requests can meet is omitted.
    pub(crate) rules: Vec<(Rc<Rule>, PrincipalMatch)>,
    /// The positions of the grants in `rules`. There can be thousands, so no step may read them all for each probe.
    grants: Range<usize>,
    /// The cache of [`Self::rules_naming_resources`].
    naming_resources: OnceCell<Vec<usize>>,
}

impl<'s> Side<'s> {
    pub(crate) fn new(regional: &'s RegionalKey<'s>, actor: Rc<Actor>) -> Self {
        let of_key = regional.rules_about(&actor).map(|rule| (rule, regional.principal_match(rule, &actor)));
        // The principal's own policies have no `Principal` element, and apply to it directly.
        let of_principal = actor.rules.iter().chain(&actor.control_rules).map(|rule| (rule, PrincipalMatch::Direct));
        let rules = of_key
            .chain(of_principal)
            .filter(|(rule, named)| *named != PrincipalMatch::NoMatch && rule.may_cover(regional.key.id, &regional.arn))
            .map(|(rule, named)| (rule.clone(), named))
            .collect();
        let mut side = Self { regional, actor, rules, grants: 0..0, naming_resources: OnceCell::new() };

        let rules = std::mem::take(&mut side.rules);
        side.rules = rules.into_iter().filter(|(rule, _)| !rule.is_deny || side.may_meet(rule)).collect();

        let is_grant = |(rule, _): &&(Rc<Rule>, _)| rule.statement().is_none();
        let first_grant = side.rules.iter().take_while(|entry| !is_grant(entry)).count();
        side.grants = first_grant..first_grant + side.rules[first_grant..].iter().take_while(is_grant).count();
        side
    }

    /// Returns false if a condition on the principal, the key or the Region keeps every request from meeting a rule.
    fn may_meet(&self, rule: &Rule) -> bool {
        let is_fixed = |it: &Condition| !self.is_variable(&it.key) && !is_time(&it.key) && !it.has_variable();
        // The attributes of a principal that Keyrum lacks are unknown.
        self.actor.policies == Policies::NoSuchPrincipal
            || !rule.conditions.iter().any(is_fixed)
            || !self.unmet_conditions(rule, &Probe::default()).into_iter().any(is_fixed)
    }

    /// Returns the state that decides the principal's requests.
    fn state(&self) -> &State {
        self.actor.own_state.as_deref().unwrap_or(self.regional.site.state)
    }

    /// Returns whether the condition key `key`, in lowercase, can have different values in the principal's requests.
    /// This is unrelated to a *policy variable*, the `${KEY}` in a policy's text.
    pub(crate) fn is_variable(&self, key: &str) -> bool {
        match value_source(key) {
            // The authorizer supplies these, but a role's `aws:userid` ends with a session name that the caller chooses.
            ValueSource::Authorizer => key == "aws:userid" && self.actor.kind == PrincipalKind::AssumedRole,
            ValueSource::PrincipalTag => self.actor.may_tag_sessions,
            // A service principal belongs to no organization.
            ValueSource::Organization if self.actor.is_service() && key.starts_with("aws:principal") => false,
            // An organization that Keyrum does not know may be any. So may the path of a member whose unit it does not
            // know.
            ValueSource::Organization => !self.knows_organization(key),
            // Only symmetric encryption keys take an encryption context.
            ValueSource::ContextPair | ValueSource::ContextPairNames => {
                self.regional.key.spec == KeySpec::SymmetricDefault
            }
            // The sender chooses all other values, or they depend on where it runs.
            _ => true,
        }
    }

    pub(crate) fn region(&self) -> &'s Region {
        self.regional.region()
    }

    /// Returns false if the Allow rules cannot permit any of the operations, whatever the request. This is a cheap test
    /// that ignores conditions and Deny rules, and rules out most pairs of a principal and a key.
    pub(crate) fn may_allow(&self, operations: Operations) -> bool {
        let strongest_match = |layer| {
            self.rules
                .iter()
                .filter(|(rule, _)| !rule.is_deny && rule.layer == layer && !(rule.operations & operations).is_empty())
                .map(|(_, named)| *named)
                .max()
        };
        let Some(named_by_key) = strongest_match(Layer::Key) else {
            return false;
        };

        // A key rule that names the role or the principal itself may suffice. One that names only the account also
        // needs an identity policy, possibly one that Keyrum lacks. Root users, services and roles that nobody has
        // created need none.
        named_by_key > PrincipalMatch::Account
            || !self.actor.needs_identity_policy()
            || strongest_match(Layer::Identity).is_some()
            || self.unevaluated(operations).next().is_some()
    }

    /// Returns the principal's AWS managed policies whose text Keyrum lacks, and that may allow one of the operations.
    pub(crate) fn unevaluated(&self, operations: Operations) -> impl Iterator<Item = &UnevaluatedPolicy> {
        self.actor.unevaluated.iter().filter(move |policy| !(policy.operations & operations).is_empty())
    }

    /// Returns whether the principal belongs to another account than the key.
    pub(crate) fn is_cross_account(&self) -> bool {
        self.actor.caller.account != self.regional.key.account
    }

    /// Returns whether an Allow rule of the key defers to the principal's identity policies, because it names only the
    /// account or the principal is in another account.
    pub(crate) fn delegates(&self, operation: GrantOperation) -> bool {
        self.rules_for(operation).any(|(rule, named)| {
            rule.layer == Layer::Key && !rule.is_deny && (self.is_cross_account() || named == PrincipalMatch::Account)
        })
    }

    /// Returns the rules that cover an operation, each with the way in which it names the principal.
    pub(crate) fn rules_for(&self, operation: GrantOperation) -> impl Iterator<Item = (&Rule, PrincipalMatch)> {
        self.rules.iter().map(|(rule, named)| (&**rule, *named)).filter(move |(rule, _)| rule.operations.has(operation))
    }

    fn statements(&self) -> impl Iterator<Item = (&Rule, PrincipalMatch)> {
        let all = self.rules[..self.grants.start].iter().chain(&self.rules[self.grants.end..]);
        all.map(|(rule, named)| (&**rule, *named))
    }

    /// Returns the rules that cover an operation, without the grants.
    pub(crate) fn statements_for(&self, operation: GrantOperation) -> impl Iterator<Item = &Rule> {
        self.statements().map(|(rule, _)| rule).filter(move |rule| rule.operations.has(operation))
    }

    pub(crate) fn denies(&self) -> impl Iterator<Item = &Rule> {
        self.statements().map(|(rule, _)| rule).filter(|rule| rule.is_deny)
    }

    /// Returns whether a Deny stops every request for an operation.
    pub(crate) fn denies_every_request(&self, operation: GrantOperation) -> bool {
        self.denies().any(|deny| {
            deny.operations.has(operation)
                && !deny.condition_keys().any(|key| self.is_variable(key))
                && self.applies(deny, &Probe::default())
        })
    }

    /// Returns the rules that have a condition with a [`resource_field`].
    pub(crate) fn rules_naming_resources(&self) -> impl Iterator<Item = &Rule> {
        let names_resource =
            |index: &usize| self.rules[*index].0.conditions.iter().any(|it| resource_field(it).is_some());
        let indexes = self.naming_resources.get_or_init(|| (0..self.rules.len()).filter(names_resource).collect());
        indexes.iter().map(|index| &*self.rules[*index].0)
    }

    /// Returns the lowercase condition keys on which the rules for an operation depend.
    pub(crate) fn condition_keys(&self, operation: GrantOperation) -> impl Iterator<Item = &str> {
        self.rules_for(operation).flat_map(|(rule, _)| rule.condition_keys())
    }

    pub(crate) fn tested_properties(&self) -> BTreeSet<Property> {
        let regional = self.regional;
        let property = |condition_key: &str| match condition_key {
            "kms:resourcealiases" => Some(Property::ResourceAliases(regional.aliases.clone())),
            "kms:requestalias" => Some(Property::RequestAliases(regional.aliases.clone())),
            "kms:multiregionkeytype" => Some(Property::KeyType(regional.key.multi_region)),
            "aws:requestedregion" => Some(Property::Region(self.region().clone())),
            _ => regional
                .tag(condition_key)
                .map(|(_, value)| Property::Tag { condition_key: condition_key.to_owned(), value: value.clone() }),
        };

        let mut properties = BTreeSet::new();
        for (rule, _) in &self.rules {
            if rule.has_variable_resource {
                properties.insert(Property::Arn(regional.arn.clone()));
            }
            properties.extend(rule.condition_keys().filter_map(property));
        }
        properties
    }

    pub(crate) fn signature(&self) -> Signature {
        Signature {
            kind: self.regional.kind.clone(),
            actor_id: self.actor.id,
            properties: self.tested_properties(),
            rules: self.rules.iter().map(|(rule, named)| (rule.terms_id, *named)).collect(),
        }
    }

    /// Translates a probe for the side `from` into the one that this side's Region would receive after a failover.
    pub(crate) fn equivalent_probe(&self, probe: &Probe, from: &Side<'_>) -> Probe {
        self.locate(self.moved_probe(probe, from))
    }

    /// Returns the way in which a request of the principal reaches KMS.
    pub(crate) fn route(&self, probe: &Probe) -> Route {
        if self.actor.is_service() || probe.via_service.is_some() { Route::Service } else { Route::Direct }
    }

    /// Returns a request with the values of the Region's client context.
    pub(crate) fn locate(&self, probe: Probe) -> Probe {
        let route = self.route(&probe);
        self.regional.site.clients.locate(probe, route)
    }

    /// Returns whether the client context determines a lowercase condition key for the principal's requests on a route.
    pub(crate) fn knows(&self, key: &str, route: Route) -> bool {
        self.regional.site.clients.knows(key, if self.actor.is_service() { Route::Service } else { route })
    }

    /// Returns the conditions of a rule that the client context leaves open on a route, or `None` if it fails another.
    pub(crate) fn open_conditions<'r>(&self, rule: &'r Rule, route: Route) -> Option<Vec<&'r Condition>> {
        let has_routes = self.regional.site.clients.routes().len() > 1;
        let is_settled = |condition: &&Condition| {
            (self.knows(&condition.key, route) || (has_routes && condition.key == "aws:viaawsservice"))
                && !condition.has_variable()
        };
        let (settled, open): (Vec<_>, Vec<_>) = rule.conditions.iter().partition(is_settled);

        let via_service = (route == Route::Service).then(|| OTHER.to_owned());
        let unmet = || self.unmet_conditions(rule, &self.locate(Probe { via_service, ..Probe::default() }));
        (settled.is_empty() || !unmet().iter().any(is_settled)).then_some(open)
    }

    /// Translates a probe for the side `from` into a request to this side's Region, from the same client.
    pub(crate) fn moved_probe(&self, probe: &Probe, from: &Side<'_>) -> Probe {
        let is_service = self.actor.is_service();
        let mut moved = probe.moved(from.region(), self.region(), is_service);
        for arn in moved.resource_arns(is_service).filter(|arn| bucket_in(arn).is_some()) {
            if let Some((_, standby)) = self.standby_bucket(from).filter(|(lost, _)| bucket_in(arn) == Some(*lost)) {
                *arn = with_bucket(arn, standby);
            }
        }
        moved
    }

    /// Returns a bucket of the side `from` and the one that takes over from it here, if their rules show that.
    pub(crate) fn standby_bucket<'a>(&'a self, from: &'a Side<'_>) -> Option<(&'a str, &'a str)> {
        let lost_rules = from.rules.iter().map(|(rule, _)| &**rule);
        bucket_pair(lost_rules, self.rules.iter().map(|(rule, _)| &**rule), from.region())
    }

    /// Returns the principal as the caller of a probe, which may claim to come through an AWS service or on behalf of a
    /// source ARN. Returns `None` if the server would reject that claim.
    fn caller(&self, probe: &Probe) -> Option<Cow<'_, Caller>> {
        let call = ServiceCall {
            via: probe.via_service.as_deref(),
            principal: self.actor.is_service().then_some(&self.actor.name),
            source_arn: probe.source_arn.as_deref(),
        };
        if call == ServiceCall::default() {
            return Some(Cow::Borrowed(&self.actor.caller));
        }
        call.apply_to(self.actor.caller.clone(), self.region()).ok().map(Cow::Owned)
    }

    /// Returns whether the server's authorizer allows a request. It does not check the key state, or that the probe's
    /// alias exists: `key_check` does.
    pub(crate) fn allows(&self, operation: GrantOperation, probe: &Probe) -> bool {
        self.is_allowed_in(self.state(), operation, probe)
    }

    /// Returns whether the authorizer would allow a request if there were no control policies.
    pub(crate) fn allows_without_guardrails(&self, operation: GrantOperation, probe: &Probe) -> bool {
        self.is_allowed_in(self.regional.site.state_without_guardrails(), operation, probe)
    }

    fn is_allowed_in(&self, state: &State, operation: GrantOperation, probe: &Probe) -> bool {
        let key = self.regional.key.reference();
        self.caller(probe).is_some_and(|caller| permit_key(state, &caller, key, operation.name(), probe).is_ok())
    }

    /// Calls `inspect` with the request as the authorizer sees it, and with the key's owner.
    fn inspect<T>(&self, probe: &Probe, inspect: impl FnOnce(&AuthorizationRequest<'_>, AccountId) -> T) -> T {
        // `inspect` needs a request even if the probe's claim is rejected, so fall back to the plain principal.
        let caller = self.caller(probe).unwrap_or(Cow::Borrowed(&self.actor.caller));
        let state = self.state();
        let key = self.regional.key;
        // Conditions and resources do not depend on which cryptographic action is requested.
        inspect_key_request(state, &caller, key, "Decrypt", probe, |request| inspect(request, key.account))
    }

    /// Returns the value that the authorizer sees for a lowercase condition key.
    pub(crate) fn value_of(&self, key: &str, probe: &Probe) -> Option<String> {
        self.inspect(probe, |request, owner| request.value_of(key, owner))
    }

    /// Returns whether the state has a value for a lowercase condition key about an organization, which may be a list.
    pub(crate) fn knows_organization(&self, key: &str) -> bool {
        global_condition_values(self.regional.site.state, &self.actor.caller, self.regional.key.account, key).is_some()
    }

    /// Returns whether a rule's resources include this key. The probe supplies the values of policy variables.
    pub(crate) fn is_covered_by(&self, rule: &Rule, probe: &Probe) -> bool {
        match rule.statement() {
            Some(statement) if rule.has_variable_resource => {
                self.inspect(probe, |request, owner| statement.covers_resource(request, owner))
            }
            _ => rule.may_cover(self.regional.key.id, &self.regional.arn),
        }
    }

    /// Returns the conditions of a rule that a request does not meet. A grant's constraints are met or unmet together.
    /// The rule may be another side's, to learn how it would act in this Region.
    pub(crate) fn unmet_conditions<'r>(&self, rule: &'r Rule, probe: &Probe) -> Vec<&'r Condition> {
        if rule.conditions.is_empty() {
            return Vec::new();
        }

        match &rule.body {
            Body::Statement(statement) => {
                let is_in_key_policy = rule.layer == Layer::Key;
                let unmet =
                    self.inspect(probe, |request, owner| statement.unmet_conditions(request, owner, is_in_key_policy));
                rule.conditions
                    .iter()
                    .filter(|condition| unmet.contains(&(&condition.operator, &condition.key)))
                    .collect()
            }
            Body::Grant(grant) => {
                let stored = &grant.terms.constraints;
                let constraints = Constraints {
                    context_equals: stored.context_equals.as_ref(),
                    context_subset: stored.context_subset.as_ref(),
                    source_arn: stored.source_arn.as_deref(),
                };
                // The operation matters only in that some are exempt from context constraints, so the grant's first
                // cryptographic one stands for all. `allows` does not depend on this approximation.
                let operation =
                    (rule.operations & Operations::key_uses()).iter().next().unwrap_or(rule.operations.first());
                let is_met =
                    constraints_met(&constraints, operation, &probe.encryption_context, probe.source_arn.as_deref());
                if is_met { Vec::new() } else { rule.conditions.iter().collect() }
            }
        }
    }

    /// Returns whether a rule covers this key, and a request meets all of its conditions.
    pub(crate) fn applies(&self, rule: &Rule, probe: &Probe) -> bool {
        self.is_covered_by(rule, probe) && self.unmet_conditions(rule, probe).is_empty()
    }

    /// Returns the Allow rule of a layer that applies to a request and names the principal most directly. The first
    /// rule wins a tie.
    pub(crate) fn strongest_allow(
        &self,
        layer: Layer,
        operation: GrantOperation,
        probe: &Probe,
    ) -> Option<(&Rule, PrincipalMatch)> {
        let statements = self.statements().filter(|(rule, _)| {
            rule.layer == layer && !rule.is_deny && rule.operations.has(operation) && self.applies(rule, probe)
        });
        let grant = if layer == Layer::Key { self.strongest_grant(operation, probe) } else { None };
        statements.chain(grant).min_by_key(|(_, named)| std::cmp::Reverse(*named))
    }

    /// Returns the first of the grants that allow a request and name the principal most directly.
    fn strongest_grant(&self, operation: GrantOperation, probe: &Probe) -> Option<(&Rule, PrincipalMatch)> {
        let (key, requester, caller) = (self.regional.key.reference(), self.actor.requester(), self.caller(probe)?);
        let grants = matching_grants(self.state(), key, &requester, operation.name(), probe, &caller);
        let positions = grants.filter_map(|(grant, named)| Some((self.regional.position_of(grant.id)?, named)));
        let (position, named) = positions.min_by_key(|(position, named)| (std::cmp::Reverse(*named), *position))?;
        Some((&self.regional.rules[position], named))
    }
}
