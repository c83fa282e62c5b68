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
use std::collections::BTreeSet;
use std::rc::Rc;

use keyrum_authz::{AuthorizationRequest, Constraints, PrincipalMatch, constraints_met};
use keyrum_server::service_call::ServiceCall;
use keyrum_state::{Caller, global_condition_values, inspect_key_request, permit_key};
use keyrum_types::{AccountId, GrantOperation, MultiRegionRole, Region};

use crate::interner::TermsId;
use crate::managed_policies::UnevaluatedPolicy;
use crate::operations::Operations;
use crate::probe::Probe;
use crate::regional_key::{KeyKind, RegionalKey};
use crate::regional_values::{bucket_in, bucket_pair, with_bucket};
use crate::rule::{Body, Condition, Layer, Rule};
use crate::site::Actor;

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
    pub(crate) rules: Vec<(Rc<Rule>, PrincipalMatch)>,
}

impl<'s> Side<'s> {
    pub(crate) fn new(regional: &'s RegionalKey<'s>, actor: Rc<Actor>) -> Self {
        let of_key = regional.rules.iter().map(|rule| (rule, regional.principal_match(rule, &actor)));
        // The principal's own policies have no `Principal` element, and apply to it directly.
        let of_principal = actor.rules.iter().chain(&actor.control_rules).map(|rule| (rule, PrincipalMatch::Direct));
        let rules = of_key
            .chain(of_principal)
            .filter(|(rule, named)| *named != PrincipalMatch::NoMatch && rule.may_cover(regional.key.id, &regional.arn))
            .map(|(rule, named)| (rule.clone(), named))
            .collect();
        Self { regional, actor, rules }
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
        let state = self.regional.site.state;
        let key = self.regional.key.reference();
        self.caller(probe).is_some_and(|caller| permit_key(state, &caller, key, operation.name(), probe).is_ok())
    }

    /// Calls `inspect` with the request as the authorizer sees it, and with the key's owner.
    fn inspect<T>(&self, probe: &Probe, inspect: impl FnOnce(&AuthorizationRequest<'_>, AccountId) -> T) -> T {
        // `inspect` needs a request even if the probe's claim is rejected, so fall back to the plain principal.
        let caller = self.caller(probe).unwrap_or(Cow::Borrowed(&self.actor.caller));
        let state = self.regional.site.state;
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
                let unmet = self.inspect(probe, |request, owner| statement.unmet_conditions(request, owner));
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
        self.rules_for(operation)
            .filter(|(rule, _)| rule.layer == layer && !rule.is_deny && self.applies(rule, probe))
            .min_by_key(|(_, named)| std::cmp::Reverse(*named))
    }
}
