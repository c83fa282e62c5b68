//! Collects the rules that decide whether one principal may use one key in one Region, and evaluates requests there.
//! `keyrum failover check` compares the answers between Regions, to find what breaks if one is lost.
//!
//! For example, a multi-Region key is in us-east-1 and eu-west-1. In both key policies, statement 1 allows everything
//! to the account. Only in us-east-1, statement 2 allows Decrypt to `role/orders`, which has no policy of its own. That
//! role has two sides:
//!
//! | Member | [`Side::rules`], and whom each names | [`Side::allows`] Decrypt |
//! |---|---|---|
//! | The key in us-east-1 | Statement 1 (the account), statement 2 (the role) | Yes |
//! | The key in eu-west-1 | Statement 1 (the account) | No: the role would need an identity policy |
//!
//! - A [`Member`] is a key in one Region: a primary key, a replica or a single-Region key.
//! - A [`Side`] is one principal's access to one member. The *lost* side is in the Region whose loss is checked.
//! - A *rule* is a policy statement or a grant. A *probe* is a request without its principal, operation and key.
//! - A rule's *layer* is the key (its policy and grants), the identity policies or the permissions boundary.
//! - An *actor* is a principal as one Region knows it, and a *site* is that Region's state.
//!
//! `key_check` builds the members and sides. `derive` reads their rules to choose probes, `compare` tries each probe on
//! every side, and `diagnose` asks which rules applied.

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
use crate::rule::{Body, Condition, Layer, Operations, Rule};
use crate::site::{Actor, Site, Standing};
use crate::values::{OTHER_ACCOUNT, instance};

/// A key in one Region.
pub(crate) struct Member<'s> {
    /// The member's Region.
    pub(crate) site: &'s Site<'s>,
    pub(crate) key: &'s Key,
    pub(crate) arn: String,
    /// The names of the aliases that point to the key in this Region.
    pub(crate) aliases: Vec<String>,
    /// The rules of the key policy and the grants, including statements about other resources.
    pub(crate) rules: Vec<Rc<Rule>>,
    /// A number that is equal for keys of the same Region, account, spec, usage, origin and multi-Region role. It comes
    /// from the site's *interner*, which gives equal texts equal numbers.
    kind_id: usize,
}

impl<'s> Member<'s> {
    pub(crate) fn new(site: &'s Site<'s>, key: &'s Key) -> Self {
        let state = site.state;
        let region = site.region();
        let arn = key_arn(region, key.account, key.id);

        let policy = key.policy.clone().unwrap_or_else(|| default_policy(region, key.account).into());
        let title = format!("the key policy in {region}");
        let mut rules = Rule::of_policy(&policy, Layer::Key, &Place::of(&arn), &title, site.interner);
        let grants = state.grants_on(key.reference(), None);
        rules.extend(grants.filter_map(|grant| Rule::of_grant(grant, &arn, site.interner)));

        let aliases = state.aliases_of(key.reference(), None).map(|(name, _)| name.as_str().to_owned()).collect();
        let kind = (region, key.account, key.spec, key.usage, key.origin, key.multi_region);
        Self { site, key, arn, aliases, rules, kind_id: site.interner.id(format!("{kind:?}")) }
    }

    pub(crate) fn region(&self) -> &'s Region {
        self.site.region()
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.key.multi_region == Some(MultiRegionRole::Primary)
    }

    /// Returns the member's name in a sentence, such as `the replica in eu-west-1`.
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

    /// Returns the owner's root user, and the principals that are named by the rules for which `is_chosen` holds. A
    /// principal that only a condition names is left out if it is *unresolved*: no request can be authorized as it.
    pub(crate) fn principals(&self, is_chosen: impl Fn(&Rule) -> bool) -> BTreeSet<String> {
        let owner = self.key.account;
        let is_resolved = |name: &String| self.site.actor(name, owner).standing != Standing::Unresolved;

        let mut names = BTreeSet::from([self.root_arn(owner)]);
        for rule in self.rules.iter().filter(|rule| is_chosen(rule)) {
            match &rule.body {
                Body::Grant(grant) => names.extend(self.grantee_name(&grant.terms.grantee)),
                Body::Statement(statement) => {
                    names.extend(statement.named_principals().iter().filter_map(|named| self.principal_name(named)));
                }
            }
            for condition in &rule.conditions {
                let tested = condition.values.iter().filter_map(|value| self.tested_principal(&condition.key, value));
                names.extend(tested.filter(is_resolved));
            }
        }
        names
    }

    fn root_arn(&self, account: AccountId) -> String {
        Caller::root(self.region(), account).arn
    }

    /// Returns a grantee's ARN, or its service name without the Region.
    fn grantee_name(&self, grantee: &GrantPrincipal) -> Option<String> {
        match grantee {
            GrantPrincipal::Aws(arn) if arn.starts_with("arn:") => Some(arn.clone()),
            GrantPrincipal::Aws(id) => self.site.state.principal_arn(id),
            GrantPrincipal::Service(name) => Some(name.replacen(&format!(".{}.", self.region()), ".", 1)),
        }
    }

    /// Returns the ARN or service name for an entry of `Principal`. Another account's root user stands for `*`.
    fn principal_name(&self, named: &NamedPrincipal) -> Option<String> {
        match named {
            NamedPrincipal::Anyone => OTHER_ACCOUNT.parse().ok().map(|account| self.root_arn(account)),
            NamedPrincipal::Account(account) | NamedPrincipal::Root { account, .. } => Some(self.root_arn(*account)),
            NamedPrincipal::Arn(name) | NamedPrincipal::Service(name) => Some(name.clone()),
            NamedPrincipal::UniqueId(id) => self.site.state.principal_arn(id),
            NamedPrincipal::Federated(_) => None,
        }
    }

    /// Returns a principal that exercises one value of a condition, if the lowercase condition key is about the caller.
    fn tested_principal(&self, condition_key: &str, value: &str) -> Option<String> {
        match condition_key {
            "kms:calleraccount" | "aws:principalaccount" => value.parse().ok().map(|account| self.root_arn(account)),
            "aws:principalisawsservice" => Some("example.amazonaws.com".to_owned()),
            "aws:principalarn" | "aws:principalservicename" | "aws:principalservicenameslist" => {
                Some(instance(value, self.region(), &self.key.account.to_string()))
            }
            _ => None,
        }
    }

    /// Returns how one of this member's rules names a principal: directly, by its role, by its account or not at all. A
    /// more direct match compares as greater.
    pub(crate) fn principal_match(&self, rule: &Rule, actor: &Actor) -> PrincipalMatch {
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
    /// The principal, as the member's Region knows it.
    pub(crate) actor: Rc<Actor>,
    /// The rules that concern both, each with the way in which it names the principal.
    pub(crate) rules: Vec<(Rc<Rule>, PrincipalMatch)>,
}

impl<'s> Side<'s> {
    pub(crate) fn new(member: &'s Member<'s>, actor: Rc<Actor>) -> Self {
        let of_key = member.rules.iter().map(|rule| (rule, member.principal_match(rule, &actor)));
        let of_principal = actor.rules.iter().map(|rule| (rule, PrincipalMatch::Direct));
        let rules = of_key
            .chain(of_principal)
            .filter(|(rule, named)| *named != PrincipalMatch::NoMatch && rule.may_cover(member.key.id, &member.arn))
            .map(|(rule, named)| (rule.clone(), named))
            .collect();
        Self { member, actor, rules }
    }

    /// Returns false if there are too few Allow rules for any request to succeed, as for most principals and keys.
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

        // If the key names only the account, the principal's own policies may have to allow the request too.
        named_by_key > PrincipalMatch::Account
            || !self.actor.needs_identity_policy()
            || strongest_match(Layer::Identity).is_some()
            || self.unevaluated(operations).next().is_some()
    }

    /// Returns the principal's AWS managed policies that Keyrum lacks, and that may allow one of the operations.
    pub(crate) fn unevaluated(&self, operations: Operations) -> impl Iterator<Item = &UnevaluatedPolicy> {
        self.actor.unevaluated.iter().filter(move |policy| !(policy.operations & operations).is_empty())
    }

    /// Returns whether the principal belongs to another account than the key.
    pub(crate) fn is_cross_account(&self) -> bool {
        self.actor.caller.account != self.member.key.account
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

    /// Returns the member's properties that the rules read and in which members can differ, by condition key.
    pub(crate) fn tested_properties(&self) -> BTreeMap<&str, String> {
        let member = self.member;
        let mut properties = BTreeMap::new();
        for (rule, _) in &self.rules {
            if rule.has_variable_resource {
                // The rule reads the ARN, which has no condition key.
                properties.insert("", member.arn.clone());
            }
            for key in rule.condition_keys() {
                let value = match key {
                    "kms:resourcealiases" | "kms:requestalias" => Some(member.aliases.join(" ")),
                    "kms:multiregionkeytype" => Some(member.noun().to_owned()),
                    "aws:requestedregion" => Some(member.region().to_string()),
                    _ => member.tag(key).map(|(_, value)| value.clone()),
                };
                properties.extend(value.map(|value| (key, value)));
            }
        }
        properties
    }

    /// Appends this side's *signature*: numbers that stand for every input of its decisions. Sides with equal
    /// signatures decide alike, so `compare` uses them as the key of its cache.
    pub(crate) fn write_signature(&self, signature: &mut Vec<usize>) {
        let properties = self.tested_properties();
        let properties_id =
            if properties.is_empty() { usize::MAX } else { self.member.site.interner.id(format!("{properties:?}")) };
        signature.extend([self.member.kind_id, self.actor.id, properties_id, self.rules.len()]);
        signature.extend(self.rules.iter().flat_map(|(rule, named)| [rule.effect_id, *named as usize]));
    }

    /// Returns the request that this side receives in a failover, in place of a request to the side `from`.
    pub(crate) fn equivalent_probe(&self, probe: &Probe, from: &Side<'_>) -> Probe {
        probe.moved(from.member.region(), self.member.region(), self.actor.is_service())
    }

    /// Returns the caller of a probe, or `None` if the server would reject the service or source ARN that it claims.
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
        let state = self.member.site.state;
        let key = self.member.key.reference();
        self.caller(probe).is_some_and(|caller| permit_key(state, &caller, key, operation.name(), probe).is_ok())
    }

    /// Calls `inspect` with the request as the authorizer sees it, and with the key's owner.
    fn inspect<T>(&self, probe: &Probe, inspect: impl FnOnce(&AuthorizationRequest<'_>, AccountId) -> T) -> T {
        let caller = self.caller(probe).unwrap_or(Cow::Borrowed(&self.actor.caller));
        let state = self.member.site.state;
        let key = self.member.key;
        // Conditions and resources do not depend on which cryptographic action is requested.
        inspect_key_request(state, &caller, key, "Decrypt", probe, |request| inspect(request, key.account))
    }

    /// Returns the value that the authorizer sees for a lowercase condition key.
    pub(crate) fn value_of(&self, key: &str, probe: &Probe) -> Option<String> {
        self.inspect(probe, |request, owner| request.value_of(key, owner))
    }

    /// Returns whether a rule's resources include this member.
    pub(crate) fn is_covered_by(&self, rule: &Rule, probe: &Probe) -> bool {
        match rule.statement() {
            Some(statement) if rule.has_variable_resource => {
                self.inspect(probe, |request, owner| statement.covers_resource(request, owner))
            }
            _ => rule.may_cover(self.member.key.id, &self.member.arn),
        }
    }

    /// Returns the conditions of a rule that a request does not meet. A grant's constraints are met or unmet together.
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
                let operation = rule.operations.first();
                let is_met =
                    constraints_met(&constraints, operation, &probe.encryption_context, probe.source_arn.as_deref());
                if is_met { Vec::new() } else { rule.conditions.iter().collect() }
            }
        }
    }

    /// Returns whether a rule covers this member, and a request meets all of its conditions.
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
