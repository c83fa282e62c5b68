//! Defines a [`RegionalKey`]: one key as one Region has it, with its aliases and rules.
//!
//! A key's rules show which principals to check. For example, a key policy that names `role/orders`, and tests
//! `kms:CallerAccount` for `444455556666`, yields that role, that account's root user and the owner's root user.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::rc::Rc;

use keyrum_authz::{NamedPrincipal, PrincipalMatch, default_policy, match_grant_principal};
use keyrum_state::{Caller, GrantPrincipal, Key, grantee_names};
use keyrum_types::{AccountId, GrantId, KeySpec, KeyUsage, MultiRegionRole, Origin, Region, key_arn};

use crate::place::Place;
use crate::rule::{Body, Layer, Rule};
use crate::site::{Actor, Policies, Site};
use crate::values::{OTHER_ACCOUNT, matching_text};

/// The names in an encryption context whose values identify a volume or a database.
pub(crate) const RESOURCE_IDS: [&str; 3] = ["aws:ebs:id", "aws:rds:db-id", "aws:rds:dbc-id"];

/// A key in one Region: a primary key, a replica or a single-Region key.
pub(crate) struct RegionalKey<'s> {
    pub(crate) site: &'s Site<'s>,
    pub(crate) key: &'s Key,
    pub(crate) arn: String,
    /// The names of the aliases that point to the key in this Region.
    pub(crate) aliases: Vec<String>,
    /// The rules of the key policy, the grants and the resource control policies, including statements about other
    /// resources.
    pub(crate) rules: Vec<Rc<Rule>>,
    pub(crate) kind: KeyKind,
    /// The positions of the grants in `rules`.
    grants: Range<usize>,
    /// Those positions by the grantee's stored name, because a key can have 50,000 grants.
    grants_by_grantee: HashMap<&'s str, Vec<usize>>,
    grants_by_id: HashMap<GrantId, usize>,
    /// The number of the grants of EBS and RDS.
    pub(crate) resource_grant_count: usize,
}

/// The properties that can affect any decision about a key.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct KeyKind {
    region: Region,
    account: AccountId,
    spec: KeySpec,
    usage: KeyUsage,
    origin: Origin,
    multi_region: Option<MultiRegionRole>,
}

impl<'s> RegionalKey<'s> {
    pub(crate) fn new(site: &'s Site<'s>, key: &'s Key) -> Self {
        let region = site.region();
        let arn = key_arn(region, key.account, key.id);

        let policy = key.policy.clone().unwrap_or_else(|| default_policy(region, key.account).into());
        let title = format!("the key policy in {region}");
        let mut rules = site.rules_of(&policy, Layer::Key, &Place::of(&arn), &title);

        let first_grant = rules.len();
        let mut grants_by_grantee = HashMap::<_, Vec<_>>::new();
        let mut grants_by_id = HashMap::new();
        for grant in site.grants_on(key) {
            if let Some(rule) = Rule::of_grant(grant, &arn, site.interner) {
                let (GrantPrincipal::Aws(name) | GrantPrincipal::Service(name)) = &grant.terms.grantee;
                grants_by_grantee.entry(name.as_str()).or_default().push(rules.len());
                grants_by_id.insert(grant.id, rules.len());
                rules.push(rule);
            }
        }
        let grants = first_grant..rules.len();

        if let Some(organization) = site.state.organization()
            && site.state.has_resource_control("Decrypt", Some(key))
        {
            rules.extend(site.control_rules.of(Layer::ResourceControl, organization.policies_on(key.account)).cloned());
        }

        let aliases = site.aliases_of(key).map(|name| name.as_str().to_owned()).collect();
        let Key { account, spec, usage, origin, multi_region, .. } = *key;
        let kind = KeyKind { region: region.clone(), account, spec, usage, origin, multi_region };
        let regional = Self {
            site,
            key,
            arn,
            aliases,
            rules,
            kind,
            grants,
            grants_by_grantee,
            grants_by_id,
            resource_grant_count: 0,
        };
        let resource_grant_count = regional.rules.iter().filter(|rule| regional.is_resource_grant(rule)).count();
        Self { resource_grant_count, ..regional }
    }

    /// Returns the rules that may name a principal, in their order: the statements, and the grants to one of its names.
    pub(crate) fn rules_about(&self, actor: &Actor) -> impl Iterator<Item = &Rc<Rule>> + use<'_, 's> {
        let mut grants = BTreeSet::<usize>::new();
        if !self.grants.is_empty() {
            let names = grantee_names(self.site.state, &actor.requester()).into_iter().flatten();
            grants.extend(names.filter_map(|name| self.grants_by_grantee.get(&*name)).flatten());
        }
        let positions = (0..self.grants.start).chain(grants).chain(self.grants.end..self.rules.len());
        positions.map(|position| &self.rules[position])
    }

    /// Returns whether a rule is a grant that EBS or RDS holds for one volume or database. See `resource_grants`.
    pub(crate) fn is_resource_grant(&self, rule: &Rule) -> bool {
        let Body::Grant(grant) = &rule.body else {
            return false;
        };
        let terms = &grant.terms;
        let mut context = terms.constraints.context_equals.iter().chain(&terms.constraints.context_subset).flatten();
        if !context.any(|(name, _)| RESOURCE_IDS.contains(&name.as_str())) {
            return false;
        }

        // No service renews a grant that somebody has given to one of their own roles.
        matches!(terms.retiring, Some(GrantPrincipal::Service(_)))
            || self.grantee_name(&terms.grantee).is_some_and(|name| is_of_aws(&name))
    }

    /// Returns the position of a grant in `rules`, if it has a rule.
    pub(crate) fn position_of(&self, grant: GrantId) -> Option<usize> {
        self.grants_by_id.get(&grant).copied()
    }

    pub(crate) fn region(&self) -> &'s Region {
        self.site.region()
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.key.multi_region == Some(MultiRegionRole::Primary)
    }

    /// Returns the key's name in a report: its first alias, or else its logical ID, or else its ID.
    pub(crate) fn name(&self) -> String {
        self.site.name_of(self.key)
    }

    /// Returns the key's name in a sentence, such as `the replica in eu-west-1`.
    pub(crate) fn title(&self) -> String {
        format!("the {} in {}", self.noun(), self.region())
    }

    /// Returns the key's type for a sentence.
    pub(crate) fn noun(&self) -> &'static str {
        match self.key.multi_region {
            Some(MultiRegionRole::Primary) => "primary key",
            Some(MultiRegionRole::Replica) => "replica",
            None => "key",
        }
    }

    /// Returns the name and value of the key's tag for a lowercase condition key such as `aws:resourcetag/team`.
    pub(crate) fn tag(&self, condition_key: &str) -> Option<(&'s String, &'s String)> {
        let wanted = condition_key.strip_prefix("aws:resourcetag/")?;
        self.key.tags.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted))
    }

    /// Returns the principals worth checking, as ARNs or service names: the root user of the key's account, and those
    /// that the rules for which `is_chosen` holds name or test in a condition.
    pub(crate) fn principals(&self, is_chosen: impl Fn(&Rule) -> bool) -> BTreeSet<String> {
        let owner = self.key.account;
        let can_make_requests = |name: &String| self.site.actor(name, owner).policies != Policies::NoSuchPrincipal;

        let mut names = BTreeSet::from([self.root_arn(owner)]);
        for rule in self.rules.iter().filter(|rule| is_chosen(rule)) {
            match &rule.body {
                Body::Grant(grant) => names.extend(self.grantee_name(&grant.terms.grantee)),
                Body::Statement(statement) => {
                    names.extend(statement.named_principals().iter().filter_map(|named| self.principal_name(named)));
                }
            }
            if rule.has_not_principal {
                names.extend(self.principal_name(&NamedPrincipal::Anyone));
            }
            if !rule.is_deny && rule.names_everyone() {
                names.extend(self.site.control_rules.sample_members.iter().map(|account| self.root_arn(*account)));
            }
            // Leave out a principal that a condition names but that can make no request, such as an unknown user.
            for condition in &rule.conditions {
                let tested = condition.values.iter().filter_map(|value| self.tested_principal(&condition.key, value));
                names.extend(tested.filter(can_make_requests));
            }
        }
        names
    }

    pub(crate) fn root_arn(&self, account: AccountId) -> String {
        Caller::root(self.region(), account).arn
    }

    /// Returns a grantee's ARN, or its service name without the Region. A grant may store a unique ID for the ARN.
    pub(crate) fn grantee_name(&self, grantee: &GrantPrincipal) -> Option<String> {
        match grantee {
            GrantPrincipal::Aws(arn) if arn.starts_with("arn:") => Some(arn.clone()),
            GrantPrincipal::Aws(id) => self.site.state.principal_arn(id),
            GrantPrincipal::Service(name) => Some(name.replacen(&format!(".{}.", self.region()), ".", 1)),
        }
    }

    /// Returns the ARN or service name for an entry of `Principal`. `*` is represented by another account's root user.
    fn principal_name(&self, named: &NamedPrincipal) -> Option<String> {
        match named {
            NamedPrincipal::Anyone => OTHER_ACCOUNT.parse().ok().map(|account| self.root_arn(account)),
            NamedPrincipal::Account(account) | NamedPrincipal::Root { account, .. } => Some(self.root_arn(*account)),
            NamedPrincipal::Arn(name) | NamedPrincipal::Service(name) => Some(name.clone()),
            NamedPrincipal::UniqueId(id) => self.site.state.principal_arn(id),
            NamedPrincipal::Federated(_) => None,
        }
    }

    /// Returns a principal with which to try one value of a condition, if the lowercase condition key is about the
    /// caller. For a pattern, [`matching_text`] makes up a name that matches it.
    fn tested_principal(&self, condition_key: &str, value: &str) -> Option<String> {
        match condition_key {
            "kms:calleraccount" | "aws:principalaccount" => value.parse().ok().map(|account| self.root_arn(account)),
            // Any service will do, so the name is made up.
            "aws:principalisawsservice" => Some("example.amazonaws.com".to_owned()),
            "aws:principalarn" | "aws:principalservicename" | "aws:principalservicenameslist" => {
                Some(matching_text(value, self.region(), &self.key.account.to_string()))
            }
            _ => None,
        }
    }

    /// Returns how one of this key's rules names a principal: directly, by its role, by its account or not at all. A
    /// more direct match compares as greater.
    pub(crate) fn principal_match(&self, rule: &Rule, actor: &Actor) -> PrincipalMatch {
        match &rule.body {
            _ if rule.layer == Layer::ResourceControl && actor.is_exempt_from_control => PrincipalMatch::NoMatch,
            // A permissions boundary changes whom `NotPrincipal` exempts.
            Body::Statement(statement) => statement.names(actor.requester(), actor.has_boundary),
            Body::Grant(grant) => match &grant.terms.grantee {
                GrantPrincipal::Aws(name) => {
                    let revised_rules = true;
                    match_grant_principal(name, &actor.requester(), revised_rules)
                }
                GrantPrincipal::Service(name)
                    if actor.is_service() && self.site.state.names_service(name, &actor.name) =>
                {
                    PrincipalMatch::Direct
                }
                GrantPrincipal::Service(_) => PrincipalMatch::NoMatch,
            },
        }
    }
}

/// Returns whether a principal is a service, or a role that AWS owns.
pub(crate) fn is_of_aws(principal: &str) -> bool {
    !principal.starts_with("arn:") || principal.contains("/aws:") || principal.contains("/AWSServiceRole")
}
