//! A key in one Region, which is a *member* of its family, and a principal's access to it, which is one *side* of a
//! comparison.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use keyrum_authz::{
    AuthorizationRequest, Constraints, NamedPrincipal, PrincipalMatch, constraints_met, default_policy,
    match_grant_principal, regional_service_name,
};
use keyrum_server::service_call::ServiceCall;
use keyrum_state::{Caller, GrantPrincipal, Key, inspect_key_request, permit_key};
use keyrum_types::{AccountId, GrantOperation, MultiRegionRole, Region, key_arn};

use crate::managed_policies::UnevaluatedPolicy;
use crate::probe::Probe;
use crate::report::Place;
use crate::rule::{Body, Layer, Operations, Rule, Test};
use crate::site::{Actor, Site, Standing};
use crate::values::{OTHER_ACCOUNT, instance};

/// A key in one Region.
pub(crate) struct Member<'s> {
    pub(crate) site: &'s Site<'s>,
    pub(crate) key: &'s Key,
    pub(crate) arn: String,
    pub(crate) aliases: Vec<String>,
    /// The rules of the key policy and the grants, including statements about other resources.
    pub(crate) rules: Vec<Rc<Rule>>,
    /// Equal for keys of the same Region, account and type.
    shape: usize,
}

impl<'s> Member<'s> {
    pub(crate) fn new(site: &'s Site<'s>, key: &'s Key) -> Self {
        let (state, region) = (site.state, site.region());
        let arn = key_arn(region, key.account, key.id);
        let policy = key.policy.clone().unwrap_or_else(|| default_policy(region, key.account).into());
        let title = format!("the key policy in {region}");
        let mut rules = Rule::of_policy(&policy, Layer::Key, &Place::of(&arn), &title, site.ids);
        rules.extend(state.grants_on(key.reference(), None).filter_map(|grant| Rule::of_grant(grant, &arn, site.ids)));
        let aliases = state.aliases_of(key.reference(), None).map(|(name, _)| name.as_str().to_owned());
        let shape = (region, key.account, key.spec, key.usage, key.origin, key.multi_region);
        Self { site, key, arn, aliases: aliases.collect(), rules, shape: site.ids.id(format!("{shape:?}")) }
    }

    pub(crate) fn region(&self) -> &'s Region {
        self.site.region()
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.key.multi_region == Some(MultiRegionRole::Primary)
    }

    /// Returns the member's name in a sentence.
    pub(crate) fn title(&self) -> String {
        format!("the {} in {}", self.noun(), self.region())
    }

    pub(crate) fn noun(&self) -> &'static str {
        match self.key.multi_region {
            Some(MultiRegionRole::Primary) => "primary key",
            Some(MultiRegionRole::Replica) => "replica",
            None => "key",
        }
    }

    /// Returns the name and value of the tag that a lowercase condition key refers to.
    pub(crate) fn tag(&self, condition_key: &str) -> Option<(&'s String, &'s String)> {
        let wanted = condition_key.strip_prefix("aws:resourcetag/")?;
        self.key.tags.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted))
    }

    /// Returns the owner's root user, and the principals that the chosen rules name, also in their conditions.
    pub(crate) fn principals(&self, is_chosen: impl Fn(&Rule) -> bool) -> BTreeSet<String> {
        let (state, region) = (self.site.state, self.region());
        let root = |account: AccountId| Caller::root(region, account).arn;
        let mut names = BTreeSet::from([root(self.key.account)]);
        for rule in self.rules.iter().filter(|rule| is_chosen(rule)) {
            match &rule.body {
                Body::Grant(grant) => names.extend(match &grant.terms.grantee {
                    GrantPrincipal::Aws(arn) if arn.starts_with("arn:") => Some(arn.clone()),
                    GrantPrincipal::Aws(id) => state.principal_arn(id),
                    GrantPrincipal::Service(name) => Some(name.replacen(&format!(".{region}."), ".", 1)),
                }),
                Body::Statement(statement) => {
                    names.extend(statement.named_principals().iter().filter_map(|named| match named {
                        NamedPrincipal::Anyone => OTHER_ACCOUNT.parse().ok().map(root),
                        NamedPrincipal::Account(account) | NamedPrincipal::Root { account, .. } => Some(root(*account)),
                        NamedPrincipal::Arn(name) | NamedPrincipal::Service(name) => Some(name.clone()),
                        NamedPrincipal::UniqueId(id) => state.principal_arn(id),
                        NamedPrincipal::Federated(_) => None,
                    }))
                }
            }
            let values = rule.tests.iter().flat_map(|test| test.values.iter().map(move |value| (test, value)));
            let tested = values.filter_map(|(test, value)| match test.key.as_str() {
                "kms:calleraccount" | "aws:principalaccount" => value.parse().ok().map(root),
                "aws:principalisawsservice" => Some("example.amazonaws.com".to_owned()),
                "aws:principalarn" | "aws:principalservicename" | "aws:principalservicenameslist" => {
                    Some(instance(value, region, &self.key.account.to_string()))
                }
                _ => None,
            });
            names
                .extend(tested.filter(|name| self.site.actor(name, self.key.account).standing != Standing::Unresolved));
        }
        names
    }

    /// Returns how one of this member's rules names a principal.
    pub(crate) fn names(&self, rule: &Rule, actor: &Actor) -> PrincipalMatch {
        match &rule.body {
            Body::Statement(statement) => statement.names(actor.requester(), actor.has_boundary),
            Body::Grant(grant) => match &grant.terms.grantee {
                GrantPrincipal::Aws(name) => match_grant_principal(name, &actor.requester(), true),
                GrantPrincipal::Service(name)
                    if actor.is_service() && *name == regional_service_name(self.region(), &actor.name) =>
                {
                    PrincipalMatch::Direct
                }
                GrantPrincipal::Service(_) => PrincipalMatch::NoMatch,
            },
        }
    }
}

/// A principal's access to one member.
pub(crate) struct Side<'s> {
    pub(crate) member: &'s Member<'s>,
    pub(crate) actor: Rc<Actor>,
    /// The rules that concern both, each with the way in which it names the principal.
    pub(crate) rules: Vec<(Rc<Rule>, PrincipalMatch)>,
}

impl<'s> Side<'s> {
    pub(crate) fn new(member: &'s Member<'s>, actor: Rc<Actor>) -> Self {
        let of_key = member.rules.iter().map(|rule| (rule, member.names(rule, &actor)));
        let rules = of_key.chain(actor.rules.iter().map(|rule| (rule, PrincipalMatch::Direct)));
        let rules = rules
            .filter(|(rule, named)| *named != PrincipalMatch::NoMatch && rule.may_cover(member.key.id, &member.arn));
        let rules = rules.map(|(rule, named)| (rule.clone(), named)).collect();
        Self { member, actor, rules }
    }

    /// Returns false if there are too few Allow rules for any request to succeed, as for most principals of most keys.
    pub(crate) fn may_allow(&self, operations: Operations) -> bool {
        let strongest = |layer| {
            let allows = self
                .rules
                .iter()
                .filter(|(rule, _)| !rule.is_deny && rule.layer == layer && !(rule.operations & operations).is_empty());
            allows.map(|(_, named)| *named).max()
        };
        strongest(Layer::Key).is_some_and(|named| {
            named > PrincipalMatch::Account
                || !self.actor.needs_identity_policy()
                || strongest(Layer::Identity).is_some()
                || self.unevaluated(operations).next().is_some()
        })
    }

    /// Returns the principal's unevaluated policies that may allow one of the operations.
    pub(crate) fn unevaluated(&self, operations: Operations) -> impl Iterator<Item = &UnevaluatedPolicy> {
        let policies = self.actor.unevaluated.iter();
        policies.filter(move |policy| !(policy.operations & operations).is_empty())
    }

    /// Returns whether the key leaves some request to the principal's identity policies.
    pub(crate) fn delegates(&self, operation: GrantOperation) -> bool {
        let is_foreign = self.actor.caller.account != self.member.key.account;
        self.rules_for(operation).any(|(rule, named)| {
            rule.layer == Layer::Key && !rule.is_deny && (is_foreign || named == PrincipalMatch::Account)
        })
    }

    pub(crate) fn rules_for(&self, operation: GrantOperation) -> impl Iterator<Item = (&Rule, PrincipalMatch)> {
        let rules = self.rules.iter().map(|(rule, named)| (&**rule, *named));
        rules.filter(move |(rule, _)| rule.operations.has(operation))
    }

    /// Returns the properties of the member on which the rules depend, and in which members can differ.
    pub(crate) fn facts(&self) -> BTreeMap<&str, String> {
        let (member, mut facts) = (self.member, BTreeMap::new());
        for (rule, _) in &self.rules {
            facts.extend(rule.has_variable_resource.then(|| ("", member.arn.clone())));
            facts.extend(rule.condition_keys().filter_map(|key| {
                let value = match key {
                    "kms:resourcealiases" | "kms:requestalias" => member.aliases.join(" "),
                    "kms:multiregionkeytype" => member.noun().to_owned(),
                    "aws:requestedregion" => member.region().to_string(),
                    key => member.tag(key)?.1.clone(),
                };
                Some((key, value))
            }));
        }
        facts
    }

    /// Appends numbers that stand for every input of this side's decisions.
    pub(crate) fn write_signature(&self, signature: &mut Vec<usize>) {
        let facts = self.facts();
        let facts = if facts.is_empty() { usize::MAX } else { self.member.site.ids.id(format!("{facts:?}")) };
        signature.extend([self.member.shape, self.actor.id, facts, self.rules.len()]);
        signature.extend(self.rules.iter().flat_map(|(rule, named)| [rule.meaning, *named as usize]));
    }

    /// Returns the request that this side receives in place of one to `lost`.
    pub(crate) fn receive(&self, probe: &Probe, lost: &Side<'_>) -> Probe {
        probe.moved(lost.member.region(), self.member.region(), self.actor.is_service())
    }

    /// Returns the caller of a probe, or `None` if the server would reject its claims.
    fn caller(&self, probe: &Probe) -> Option<Cow<'_, Caller>> {
        let call = ServiceCall {
            via: probe.via_service.as_deref(),
            principal: self.actor.is_service().then_some(&self.actor.name),
            source_arn: probe.source_arn.as_deref(),
        };
        if call == ServiceCall::default() {
            return Some(Cow::Borrowed(&self.actor.caller));
        }
        call.apply_to(self.actor.caller.clone(), self.member.region()).ok().map(Cow::Owned)
    }

    /// Returns whether the server's authorizer allows a request.
    pub(crate) fn allows(&self, operation: GrantOperation, probe: &Probe) -> bool {
        let (state, key) = (self.member.site.state, self.member.key.reference());
        self.caller(probe).is_some_and(|caller| permit_key(state, &caller, key, operation.name(), probe).is_ok())
    }

    fn inspect<T>(&self, probe: &Probe, inspect: impl FnOnce(&AuthorizationRequest<'_>, AccountId) -> T) -> T {
        let caller = self.caller(probe).unwrap_or(Cow::Borrowed(&self.actor.caller));
        let (state, key) = (self.member.site.state, self.member.key);
        // Conditions and resources do not depend on which cryptographic action is requested.
        inspect_key_request(state, &caller, key, "Decrypt", probe, |request| inspect(request, key.account))
    }

    /// Returns the value that the authorizer sees for a lowercase condition key.
    pub(crate) fn value_of(&self, key: &str, probe: &Probe) -> Option<String> {
        self.inspect(probe, |request, owner| request.value_of(key, owner))
    }

    /// Returns whether a rule's resources include this member.
    pub(crate) fn is_covered_by(&self, rule: &Rule, probe: &Probe) -> bool {
        match rule.statement().filter(|_| rule.has_variable_resource) {
            Some(statement) => self.inspect(probe, |request, owner| statement.covers_resource(request, owner)),
            None => rule.may_cover(self.member.key.id, &self.member.arn),
        }
    }

    /// Returns the conditions of a rule that a request does not meet. A grant's constraints count as one.
    pub(crate) fn unmet<'r>(&self, rule: &'r Rule, probe: &Probe) -> Vec<&'r Test> {
        match &rule.body {
            _ if rule.tests.is_empty() => Vec::new(),
            Body::Statement(statement) => {
                let unmet = self.inspect(probe, |request, owner| statement.unmet_conditions(request, owner));
                rule.tests.iter().filter(|test| unmet.contains(&(&test.operator, &test.key))).collect()
            }
            Body::Grant(grant) => {
                let stored = &grant.terms.constraints;
                let constraints = Constraints {
                    context_equals: stored.context_equals.as_ref(),
                    context_subset: stored.context_subset.as_ref(),
                    source_arn: stored.source_arn.as_deref(),
                };
                let (context, source) = (&probe.encryption_context, probe.source_arn.as_deref());
                let is_met = constraints_met(&constraints, rule.operations.first(), context, source);
                rule.tests.iter().filter(|_| !is_met).collect()
            }
        }
    }

    pub(crate) fn applies(&self, rule: &Rule, probe: &Probe) -> bool {
        self.is_covered_by(rule, probe) && self.unmet(rule, probe).is_empty()
    }

    /// Returns the first of the Allow rules of a layer that apply to a request and name the principal most directly.
    pub(crate) fn strongest(
        &self,
        layer: Layer,
        operation: GrantOperation,
        probe: &Probe,
    ) -> Option<(&Rule, PrincipalMatch)> {
        let allows = self.rules_for(operation).filter(|(rule, _)| rule.layer == layer && !rule.is_deny);
        allows.filter(|(rule, _)| self.applies(rule, probe)).min_by_key(|(_, named)| std::cmp::Reverse(*named))
    }
}
