//! Compares a key with its replicas for the callers that the check cannot list, and therefore cannot probe.
//!
//! For example, only the primary key allows another account's roles if their ARNs match `role/backup-*`. Keyrum has none
//! of that account's roles, and its root user does not meet the condition. No probe shows the difference, so this module
//! reports the statement, and the key is unchecked.
//!
//! A rule is *open* if it names a whole account or everyone, its *audience*. An account's root user is probed, and stands
//! for the audience as long as no rule tells callers apart. Otherwise an open Allow needs a proof: a surviving key must
//! have an Allow that includes it, and no Deny that the lost key lacks. The proof compares conditions by their text, so
//! it can miss an equivalence, but never invents one.
//!
//! A Deny of a service control policy counts as an open rule of every key. Its audience is the account that it limits.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{NamedPrincipal, matches_wildcards};
use keyrum_state::GrantPrincipal;
use keyrum_types::{AccountId, GrantOperation, PrincipalName, Region};

use crate::clients::Route;
use crate::operations::Operations;
use crate::probe::Probe;
use crate::regional_key::RegionalKey;
use crate::regional_values::{bucket_in, is_written_by_service, translate};
use crate::rule::{Body, Condition, Layer, Rule};
use crate::side::Side;
use crate::site::Policies;
use crate::value_source::{ValueSource, is_caller_attribute, is_time, tests_location, value_source};

/// An open Allow of the lost key that neither a probe nor a proof covers.
pub(crate) struct Unproven<'m> {
    pub(crate) allow: &'m Rule,
    /// The account that the Allow names, or `None` for everyone.
    pub(crate) audience: Option<AccountId>,
    pub(crate) operations: Operations,
    /// A surviving key's Denies, if they are all that stands in the way of the proof.
    pub(crate) denies: Vec<Obstacle<'m>>,
}

/// A Deny, with the surviving key to which it applies.
type Obstacle<'m> = (&'m RegionalKey<'m>, &'m Rule);

/// An account, or `None` for everyone.
pub(crate) type Audience = Option<AccountId>;

/// An open rule that can apply to its key.
struct OpenRule<'m> {
    rule: &'m Rule,
    audiences: Vec<Audience>,
    /// The rule's conditions, without those about the key itself or the client context, which hold.
    conditions: Vec<&'m Condition>,
    /// Whether the rule applies only to principals that it lists by ARN, and that are therefore probed one by one.
    is_pinned: bool,
    /// Whether the rule can treat a root user differently from other callers of its account.
    tells_callers_apart: bool,
}

/// The open rules of one key.
struct OpenRules<'m> {
    regional: &'m RegionalKey<'m>,
    rules: Vec<OpenRule<'m>>,
}

/// Returns the lost key's open Allows of `operations` that are not known to hold on any of the usable `survivors`.
pub(crate) fn unproven<'m>(
    lost: &'m RegionalKey<'m>,
    survivors: &[&'m RegionalKey<'m>],
    operations: Operations,
) -> Vec<Unproven<'m>> {
    let routes = lost.site.clients.routes().iter();
    routes.flat_map(|&route| unproven_on(route, lost, survivors, operations)).collect()
}

/// Implements [`unproven`] for the requests on one route.
fn unproven_on<'m>(
    route: Route,
    lost: &'m RegionalKey<'m>,
    survivors: &[&'m RegionalKey<'m>],
    operations: Operations,
) -> Vec<Unproven<'m>> {
    let accounts = admitted_accounts(lost);
    let lost = OpenRules::of(lost, &accounts, route);
    let survivors = Vec::from_iter(survivors.iter().map(|regional| OpenRules::of(regional, &accounts, route)));

    let mut all = Vec::new();
    for allow in lost.rules.iter().filter(|open| !open.rule.is_deny && !open.is_pinned) {
        // DescribeKey matters only for users, so an Allow that is meant for auditors needs no proof.
        let admits_users = !(allow.rule.operations & Operations::cryptographic()).is_empty();
        let operations = if admits_users { operations } else { operations.without_describe() };
        for &audience in &allow.audiences {
            // Operations that fail for different reasons are separate, so that accepting one does not hide another.
            let mut by_reason = BTreeMap::new();
            for operation in (allow.rule.operations & operations).iter() {
                if let Err(denies) = (Claim { lost: &lost, allow, audience, operation }).prove(&survivors) {
                    let places = Vec::from_iter(denies.iter().map(|(_, deny)| &deny.place));
                    let unproven = Unproven { allow: allow.rule, audience, operations: Operations::default(), denies };
                    by_reason.entry(places).or_insert(unproven).operations |= Operations::only(operation);
                }
            }
            all.extend(by_reason.into_values());
        }
    }
    all
}

/// The claim that all calls which one Allow admits, of one audience and for one operation, survive.
struct Claim<'c, 'm> {
    lost: &'c OpenRules<'m>,
    allow: &'c OpenRule<'m>,
    audience: Audience,
    operation: GrantOperation,
}

impl<'m> Claim<'_, 'm> {
    /// Succeeds if the probes or a proof settle the claim. The error has the Denies that prevent a proof, if any do.
    fn prove(&self, survivors: &[OpenRules<'m>]) -> Result<(), Vec<Obstacle<'m>>> {
        // The lost key may deny everyone but a few listed principals, which are probed.
        if self.denies(self.lost).any(|deny| deny.admits(self.audience) && deny.spares_only_listed(self.lost.regional))
        {
            return Ok(());
        }

        let is_probed = !self.selects_callers() && !self.denies(self.lost).any(|deny| deny.tells_callers_apart);
        if is_probed && !survivors.iter().flat_map(|rules| self.rules(rules)).any(|open| open.tells_callers_apart) {
            return Ok(());
        }

        let mut obstacles = Vec::new();
        for survivor in survivors.iter().filter(|survivor| self.is_kept_by(survivor)) {
            let is_tried = |deny: &OpenRule<'m>| deny.is_pinned || (is_probed && !deny.tells_callers_apart);
            let new = self.denies(survivor).filter(|deny| !is_tried(deny) && self.is_new(deny, survivor));
            obstacles = new.map(|deny| (survivor.regional, deny.rule)).collect();
            if obstacles.is_empty() {
                return Ok(());
            }
        }
        Err(obstacles)
    }

    /// Returns a key's open rules that concern the operation, and some of the audience.
    fn rules<'r>(&self, of: &'r OpenRules<'m>) -> impl Iterator<Item = &'r OpenRule<'m>> {
        of.rules.iter().filter(move |open| {
            open.rule.operations.has(self.operation) && (self.audience.is_none() || open.admits(self.audience))
        })
    }

    fn denies<'r>(&self, of: &'r OpenRules<'m>) -> impl Iterator<Item = &'r OpenRule<'m>> {
        self.rules(of).filter(|open| open.rule.is_deny)
    }

    /// Returns whether the Allow admits callers for which no probed root user can stand.
    ///
    /// An Allow for everyone admits the owner's roles without any policy of their own. Another account's root user stands
    /// for them, unless a condition keeps other accounts out. The owner's does not, because it has other ways in.
    fn selects_callers(&self) -> bool {
        let owner = self.lost.regional.key.account.to_string();
        let may_admit_only_owner = |condition: &&Condition| match condition.key.as_str() {
            "kms:calleraccount" | "aws:principalaccount" => {
                !condition.is_exact_list() || condition.values.contains(&owner)
            }
            key => key.starts_with("aws:principalorg") || key == "aws:resourceaccount",
        };
        self.allow.tells_callers_apart
            || (self.audience.is_none() && self.allow.conditions.iter().any(may_admit_only_owner))
    }

    /// Returns whether a survivor has an Allow that includes the claim's.
    fn is_kept_by(&self, survivor: &OpenRules<'m>) -> bool {
        let conditions = self.allow.conditions_in(self.lost.regional.region(), survivor.regional.region());
        self.rules(survivor).any(|open| {
            let own = Vec::from_iter(open.conditions.iter().copied().cloned());
            !open.rule.is_deny
                && open.admits(self.audience)
                && exempts_no_more(open.rule, self.allow.rule)
                && includes(&own, &conditions, survivor.regional.region())
        })
    }

    /// Returns whether a survivor's Deny may apply to a call that no Deny of the lost key applies to.
    fn is_new(&self, deny: &OpenRule<'m>, survivor: &OpenRules<'m>) -> bool {
        let region = survivor.regional.region();
        let conditions = Vec::from_iter(deny.conditions.iter().copied().cloned());
        !self.denies(self.lost).any(|old| {
            (old.admits(self.audience) || deny.audiences.iter().all(|audience| old.admits(*audience)))
                && exempts_no_more(old.rule, deny.rule)
                && includes(&old.conditions_in(self.lost.regional.region(), region), &conditions, region)
        })
    }
}

impl<'m> OpenRules<'m> {
    /// Returns the key's own open rules, and those of the service control policies of `accounts`.
    fn of(regional: &'m RegionalKey<'m>, accounts: &BTreeSet<AccountId>, route: Route) -> Self {
        let (site, owner) = (regional.site, regional.key.account);
        let mut all = Vec::from_iter(regional.rules.iter().map(|rule| (rule, audiences(rule))));
        if let Some(organization) = site.state.organization() {
            for &account in accounts {
                let rules = site.control_rules.of(Layer::ServiceControl, organization.policies_on(account));
                all.extend(rules.map(|rule| (rule, vec![Some(account)])));
            }
        }

        let root = Side::new(regional, site.actor(&regional.root_arn(owner), owner));
        let covering = all.into_iter().filter(|(rule, _)| rule.may_cover(regional.key.id, &regional.arn));
        let rules = covering.filter_map(|(rule, audiences)| OpenRule::new(rule, audiences, &root, route));
        Self { regional, rules: rules.collect() }
    }
}

impl<'m> OpenRule<'m> {
    /// Returns `None` if the rule is not open, or if a condition about the key or the client context does not hold on a
    /// route. `root` evaluates those.
    fn new(rule: &'m Rule, audiences: Vec<Audience>, root: &Side<'_>, route: Route) -> Option<Self> {
        if audiences.is_empty() {
            return None;
        }

        let open = match root.open_conditions(rule, route) {
            Some(open) => open,
            // The callers of such an Allow may be clients that the context omits.
            None if !rule.is_deny && route == Route::Direct => rule.conditions.iter().collect(),
            None => return None,
        };
        let is_about_key = |condition: &Condition| is_about_key(condition, root);
        let (about_key, conditions): (Vec<_>, Vec<_>) = open.into_iter().partition(|condition| is_about_key(condition));
        if !about_key.is_empty() && root.unmet_conditions(rule, &Probe::default()).into_iter().any(is_about_key) {
            return None;
        }

        let pin = conditions.iter().find(|it| it.is_exact_list() && lists_callers(rule, it, root.regional));
        let tells_callers_apart = match pin {
            Some(pin) => pin.values.iter().any(|arn| arn.ends_with(":root")),
            None => {
                rule.has_not_principal
                    || rule.condition_keys().any(is_caller_attribute)
                    || conditions.iter().any(|condition| is_account_pattern(condition))
            }
        };
        Some(Self { rule, audiences, is_pinned: pin.is_some(), tells_callers_apart, conditions })
    }

    /// Returns whether the rule names all of an audience.
    fn admits(&self, audience: Audience) -> bool {
        self.audiences.contains(&None) || self.audiences.contains(&audience)
    }

    /// Returns whether this Deny applies to every request, except for those of some listed principals.
    fn spares_only_listed(&self, regional: &RegionalKey<'_>) -> bool {
        let is_negated_list = |only: &Condition| {
            only.is_negated() && !only.operator_has("foranyvalue") && lists_callers(self.rule, only, regional)
        };
        !self.rule.has_not_principal && matches!(self.conditions[..], [only] if is_negated_list(only))
    }

    /// Returns the conditions with which another Region would admit the same calls after a failover.
    fn conditions_in(&self, from: &Region, to: &Region) -> Vec<Condition> {
        let mut conditions = Vec::from_iter(self.conditions.iter().copied().cloned());
        for condition in &mut conditions {
            let moves = match value_source(&condition.key) {
                ValueSource::ViaService | ValueSource::SourceArn | ValueSource::GrantParameter => true,
                ValueSource::ContextPair => is_written_by_service(&condition.key["kms:encryptioncontext:".len()..]),
                _ => false,
            };
            if moves {
                condition.values.iter_mut().for_each(|value| *value = translate(value, from, to));
            }
        }
        conditions
    }
}

/// Returns the whole accounts that a key's Allows admit. The organization's sample members stand for everyone.
fn admitted_accounts(regional: &RegionalKey<'_>) -> BTreeSet<AccountId> {
    let lists_accounts = |condition: &&Condition| {
        matches!(condition.key.as_str(), "kms:calleraccount" | "aws:principalaccount") && condition.is_exact_list()
    };

    let mut accounts = BTreeSet::new();
    for rule in regional.rules.iter().filter(|rule| !rule.is_deny) {
        for audience in audiences(rule) {
            match (audience, rule.conditions.iter().find(lists_accounts)) {
                (Some(account), _) => _ = accounts.insert(account),
                (None, Some(list)) => accounts.extend(list.values.iter().filter_map(|id| id.parse::<AccountId>().ok())),
                (None, None) => accounts.extend(regional.site.control_rules.sample_members.iter().copied()),
            }
        }
    }
    accounts
}

/// Returns the whole accounts that a rule names.
pub(crate) fn audiences(rule: &Rule) -> Vec<Audience> {
    match &rule.body {
        Body::Statement(_) if rule.has_not_principal || rule.layer == Layer::ResourceControl => vec![None],
        Body::Statement(statement) => {
            let named = statement.named_principals().iter().filter_map(|named| match named {
                NamedPrincipal::Anyone => Some(None),
                NamedPrincipal::Account(account) | NamedPrincipal::Root { account, .. } => Some(Some(*account)),
                _ => None,
            });
            named.collect()
        }
        Body::Grant(grant) => match &grant.terms.grantee {
            GrantPrincipal::Aws(arn) if arn.ends_with(":root") => {
                Vec::from_iter(PrincipalName::split_account(arn).map(|(account, _)| Some(account)))
            }
            _ => Vec::new(),
        },
    }
}

/// Returns whether a condition has the same result for all callers and requests.
fn is_about_key(condition: &Condition, root: &Side<'_>) -> bool {
    let key = condition.key.as_str();
    let is_keys_organization = key.starts_with("aws:resourceorg") && root.knows_organization(key);
    (value_source(key) == ValueSource::Authorizer || is_keys_organization)
        && !is_time(key)
        && !is_caller_attribute(key)
        && !key.starts_with("aws:principal")
        && key != "kms:calleraccount"
        && !condition.has_variable()
}

/// Returns whether a condition compares the caller's account with a pattern, so that its accounts cannot be listed.
fn is_account_pattern(condition: &Condition) -> bool {
    matches!(condition.key.as_str(), "kms:calleraccount" | "aws:principalaccount")
        && condition.values.iter().any(|value| value.contains(['*', '?']))
}

/// Returns whether a rule's condition compares the caller's ARN with those of principals that are probed. A service
/// control policy does not add to a key's principals.
fn lists_callers(rule: &Rule, condition: &Condition, regional: &RegionalKey<'_>) -> bool {
    let can_be_probed = |arn: &String| {
        !arn.contains(['*', '?', '$'])
            && regional.site.actor(arn, regional.key.account).policies != Policies::NoSuchPrincipal
    };
    rule.layer != Layer::ServiceControl
        && condition.key == "aws:principalarn"
        && !condition.operator_has("ignorecase")
        && condition.values.iter().all(can_be_probed)
}

/// Returns whether `wide` has no `NotPrincipal`, or the same one as `narrow`.
fn exempts_no_more(wide: &Rule, narrow: &Rule) -> bool {
    let has_same_names = wide.statement().zip(narrow.statement()).is_some_and(|(one, other)| {
        one.named_principals().iter().all(|named| other.named_principals().contains(named))
    });
    !wide.has_not_principal || (narrow.has_not_principal && has_same_names)
}

/// Returns whether a request to `region` that meets the conditions `narrow` is certain to meet the conditions `wide`.
fn includes(wide: &[Condition], narrow: &[Condition], region: &Region) -> bool {
    wide.iter().all(|wide| can_hold_in(wide, region) && narrow.iter().any(|narrow| implies(narrow, wide)))
}

/// Returns false for a condition whose copy proves nothing: one on the client's location, which a failover changes, and
/// one that names a single bucket, which is in only one of the Regions.
fn can_hold_in(condition: &Condition, region: &Region) -> bool {
    let bucket = condition.values.first().and_then(|value| bucket_in(value));
    let is_one_bucket = bucket.is_some_and(|name| {
        !name.contains(['*', '?'])
            && !name.contains(region.as_str())
            && condition.values.iter().all(|value| bucket_in(value) == bucket)
    });
    !tests_location(condition) && !is_one_bucket
}

/// Returns whether `wide` holds whenever `narrow` does.
fn implies(narrow: &Condition, wide: &Condition) -> bool {
    let is_subset = |inner: &Condition, outer: &Condition| {
        let covers = |pattern: &String, value: &String| {
            pattern == value
                || (outer.has_wildcards()
                    && !pattern.contains(['?', '$'])
                    && !value.contains('$')
                    && matches_wildcards(pattern, value))
        };
        inner.values.iter().all(|value| outer.values.iter().any(|pattern| covers(pattern, value)))
    };
    narrow.key == wide.key
        && narrow.operator.eq_ignore_ascii_case(&wide.operator)
        && if wide.is_negated() { is_subset(wide, narrow) } else { is_subset(narrow, wide) }
}
