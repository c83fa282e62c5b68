//! Chooses the users and roles to try on a key, so that a check does not take one step per key and role.
//!
//! For example, an account has 5,000 roles. 4,000 name their own keys by ARN, and 1,000 may use any key through S3. A key
//! is then tried with the few roles that name it, and with one of the 1,000, which stands for the others.
//!
//! A *cohort* is a set of principals whose rules are equal, apart from those that list keys by ID. The authorizer decides
//! the same for all of them, unless a key tells them apart. A principal that a key's rules or calls name, or whose own
//! rules name the key, is therefore tried alone, and a key's conditions on the caller split the cohorts further.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use keyrum_authz::{PrincipalKind, matches_wildcards};
use keyrum_types::{AccountId, ArnParts, KeyId, PrincipalName};

use crate::interner::{ResourcesId, TermsId};
use crate::managed_policies::UnevaluatedPolicy;
use crate::operations::Operations;
use crate::recorded::{RecordedCalls, short_name};
use crate::regional_key::RegionalKey;
use crate::rule::{Condition, Layer, Rule};
use crate::site::{Actor, Policies, Site};
use crate::value_source::is_caller_attribute;

/// The mark of a principal that is tried alone. Any other mark has one bit for each [`CallerTest`] that it passes.
const ALONE: u64 = u64::MAX;

/// A principal to try, and the others for which the authorizer would decide the same.
pub(crate) struct Representative {
    pub(crate) actor: Rc<Actor>,
    pub(crate) peers: Vec<Rc<Actor>>,
}

impl Representative {
    pub(crate) fn alone(actor: Rc<Actor>) -> Self {
        Self { actor, peers: Vec::new() }
    }
}

/// How the flags and the notes treat a principal. A cohort's members are treated alike.
#[derive(PartialEq, Eq, Hash)]
pub(crate) enum Treatment {
    Unselected,
    Accepted,
    Checked,
    Individual { actor_id: usize },
}

/// The declared users and roles of one Region. All numbers in it are indexes into `actors`.
#[derive(Default)]
pub(crate) struct Cohorts {
    actors: Vec<Rc<Actor>>,
    /// Each principal by its ARN, and by its [`short_name`].
    by_name: HashMap<String, usize>,
    /// The principals that have a rule which lists a key's ID.
    by_key_id: HashMap<KeyId, Vec<usize>>,
    cohorts: Vec<Cohort>,
    /// The cache of [`Self::passing`].
    passing: RefCell<HashMap<CallerTest, Rc<[usize]>>>,
}

struct Cohort {
    members: Vec<usize>,
    /// The operations that the members' own policies may allow on a key that they do not list.
    operations: Operations,
    /// For each Allow, a condition on the key's tags or aliases that it needs. `None` if an Allow needs none.
    anchors: Option<Vec<Anchor>>,
}

/// A condition that holds only for keys with certain tags or aliases.
struct Anchor {
    /// The lowercase condition key.
    key: String,
    values: Vec<Glob>,
}

/// A pattern that is compared with very many texts, most of which it does not match.
struct Glob {
    pattern: String,
    /// The longest part without a wildcard.
    literal: String,
}

impl Glob {
    fn new(pattern: &str) -> Self {
        let literal = pattern.split(['*', '?']).max_by_key(|piece| piece.len()).unwrap_or_default();
        Self { pattern: pattern.to_owned(), literal: literal.to_owned() }
    }

    fn matches(&self, text: &str) -> bool {
        if self.literal.len() == self.pattern.len() {
            return self.pattern == text;
        }
        text.contains(self.literal.as_str()) && matches_wildcards(&self.pattern, text)
    }
}

/// A comparison of a caller's attribute, such as its ARN or a tag, with a pattern.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct CallerTest {
    /// The lowercase condition key.
    key: String,
    pattern: String,
    /// Whether a rule can decide differently for two callers that both pass.
    is_coarse: bool,
}

/// The tests of the service control policies, by the number of a site and an account. Most such policies exempt some
/// roles by their ARNs, so only the results of the tests may part a cohort, and not the ARNs themselves.
#[derive(Default)]
struct ControlTests(HashMap<(usize, AccountId), Vec<(CallerTest, Glob)>>);

impl ControlTests {
    /// Returns a value that is equal for two principals of an account if no service control policy tells them apart.
    fn results(&mut self, site: usize, actor: &Actor) -> Vec<Option<String>> {
        if actor.control_rules.is_empty() {
            return Vec::new();
        }

        let tests = self.0.entry((site, actor.caller.account)).or_insert_with(|| {
            let tests = BTreeSet::from_iter(actor.control_rules.iter().flat_map(|rule| caller_tests(rule)));
            tests.into_iter().map(|test| (test.clone(), Glob::new(&test.pattern))).collect()
        });
        let result = |(test, glob): &(CallerTest, Glob)| {
            let value = actor.attribute(&test.key).filter(|value| glob.matches(value))?;
            Some(if test.is_coarse { value.to_owned() } else { String::new() })
        };
        tests.iter().map(result).collect()
    }
}

impl Cohorts {
    /// Groups the users and roles of the first site, by what they have in all `sites`.
    pub(crate) fn new(sites: &[&Site<'_>], treatment: impl Fn(&Actor) -> Treatment) -> Self {
        let mut all = Self::default();
        let mut by_profile = HashMap::new();
        let mut control_tests = ControlTests::default();
        for (index, arn) in BTreeSet::from_iter(sites[0].state.principal_arns()).into_iter().enumerate() {
            let (account, _) = PrincipalName::split_account(&arn).expect("a user's or role's ARN has an account");
            let actor = sites[0].actor(&arn, account);

            let mut profiles = Vec::new();
            for (number, site) in sites.iter().enumerate() {
                let copy = site.actor(&arn, account);
                profiles.push((Profile::of(&copy), control_tests.results(number, &copy)));
                for id in copy.rules.iter().filter_map(|rule| rule.key_ids.as_ref()).flatten() {
                    all.by_key_id.entry(*id).or_default().push(index);
                }
            }

            let cohort = *by_profile.entry((treatment(&actor), profiles)).or_insert_with(|| {
                let operations = general_operations(&actor);
                all.cohorts.push(Cohort { members: Vec::new(), operations, anchors: anchors(&actor) });
                all.cohorts.len() - 1
            });
            all.cohorts[cohort].members.push(index);
            all.by_name.extend([(short_name(&arn), index), (arn, index)]);
            all.actors.push(actor);
        }
        all
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.actors.is_empty()
    }

    /// Returns whether a user or role with this ARN exists.
    pub(crate) fn has(&self, arn: &str) -> bool {
        self.by_name.get(arn).is_some_and(|index| self.actors[*index].name == arn)
    }

    /// Returns representatives of all principals that may be able to use the first of `keys` for one of
    /// `operations`. Each stands for its peers on all of `keys`.
    pub(crate) fn representatives(
        &self,
        keys: &[&RegionalKey<'_>],
        operations: Operations,
        calls: &RecordedCalls,
    ) -> Vec<Representative> {
        let used = keys[0];
        let mut marks = self.marks(keys);

        // Single out the principals that have to do with this very key.
        let named = keys.iter().flat_map(|regional| regional.principals(|_| true)).chain(calls.callers(&used.arn));
        let mut alone = BTreeSet::from_iter(named.filter_map(|name| self.by_name.get(&name).copied()));
        alone.extend(self.by_key_id.get(&used.key.id).into_iter().flatten());
        let mut chosen = Vec::new();
        for &index in &alone {
            chosen.push(Representative::alone(self.actors[index].clone()));
            marks[index] = ALONE;
        }

        // The others need an Allow of their own, unless the key admits everyone.
        let admits_everyone = used.rules.iter().any(|rule| !rule.is_deny && rule.names_everyone());
        let cohorts = self.cohorts.iter().filter(|cohort| admits_everyone || cohort.may_be_allowed(used, operations));
        chosen.extend(self.split(cohorts, &marks, &alone));
        chosen
    }

    /// Returns representatives of all principals. Each stands for its peers on all of `keys`.
    pub(crate) fn everyone(&self, keys: &[&RegionalKey<'_>]) -> Vec<Representative> {
        let mut marks = self.marks(keys);
        let named = keys.iter().flat_map(|regional| regional.principals(|_| true));
        named.filter_map(|name| self.by_name.get(&name)).for_each(|index| marks[*index] = ALONE);
        self.split(self.cohorts.iter(), &marks, &BTreeSet::new())
    }

    /// Returns a representative for each mark in each of some cohorts, without the principals in `alone`.
    fn split<'c>(
        &self,
        cohorts: impl Iterator<Item = &'c Cohort>,
        marks: &[u64],
        alone: &BTreeSet<usize>,
    ) -> Vec<Representative> {
        let mut chosen = Vec::<Representative>::new();
        for cohort in cohorts {
            let mut positions = BTreeMap::<u64, usize>::new();
            for &index in &cohort.members {
                let actor = self.actors[index].clone();
                match (marks[index], positions.get(&marks[index]).copied()) {
                    (ALONE, _) if alone.contains(&index) => {}
                    (ALONE, _) => chosen.push(Representative::alone(actor)),
                    (_, Some(position)) => chosen[position].peers.push(actor),
                    (mark, None) => {
                        positions.insert(mark, chosen.len());
                        chosen.push(Representative::alone(actor));
                    }
                }
            }
        }
        chosen
    }

    /// Returns each principal's mark, which is equal for two principals if no condition of the keys tells them apart.
    fn marks(&self, keys: &[&RegionalKey<'_>]) -> Vec<u64> {
        let rules = keys.iter().flat_map(|regional| &regional.rules);
        let tests = BTreeSet::from_iter(rules.flat_map(|rule| caller_tests(rule)));

        let mut marks = vec![0; self.actors.len()];
        for (number, test) in tests.into_iter().enumerate() {
            let bit = if test.is_coarse || number >= 63 { ALONE } else { 1 << number };
            self.passing(test).iter().for_each(|index| marks[*index] |= bit);
        }

        // The keys at the ends of a copy have different IDs, and a principal's rules may list any of them.
        let listing = keys.iter().filter_map(|regional| self.by_key_id.get(&regional.key.id)).flatten();
        listing.for_each(|index| marks[*index] = ALONE);
        marks
    }

    /// Returns the principals that pass a test.
    fn passing(&self, test: CallerTest) -> Rc<[usize]> {
        let mut cache = self.passing.borrow_mut();
        let passing = cache.entry(test).or_insert_with_key(|test| {
            let glob = Glob::new(&test.pattern);
            let passes = |actor: &Actor| actor.attribute(&test.key).is_some_and(|value| glob.matches(value));
            (0..self.actors.len()).filter(|index| passes(&self.actors[*index])).collect()
        });
        passing.clone()
    }
}

impl Cohort {
    /// Returns false if the cohort's own policies cannot allow any of `operations` on a key.
    fn may_be_allowed(&self, regional: &RegionalKey<'_>, operations: Operations) -> bool {
        if (self.operations & operations).is_empty() {
            return false;
        }

        let holds = |anchor: &Anchor| {
            let is_listed = |value: &String| anchor.values.iter().any(|glob| glob.matches(value));
            if anchor.key.starts_with("kms:") {
                regional.aliases.iter().any(is_listed)
            } else {
                regional.tag(&anchor.key).is_some_and(|(_, value)| is_listed(value))
            }
        };
        self.anchors.as_ref().is_none_or(|anchors| anchors.iter().any(holds))
    }
}

/// Returns the rules of a principal that do not list keys by ID.
fn general_rules(actor: &Actor) -> impl Iterator<Item = &Rc<Rule>> {
    actor.rules.iter().filter(|rule| rule.key_ids.is_none())
}

/// Returns the [`Cohort::operations`] of a principal.
fn general_operations(actor: &Actor) -> Operations {
    let allows = general_rules(actor).filter(|rule| !rule.is_deny && rule.layer == Layer::Identity);
    let sets = allows.map(|rule| rule.operations).chain(actor.unevaluated.iter().map(|policy| policy.operations));
    sets.flat_map(Operations::iter).collect()
}

/// Every input of a principal's decisions in one Region, on keys that do not single it out.
#[derive(PartialEq, Eq, Hash)]
struct Profile {
    account: AccountId,
    kind: PrincipalKind,
    policies: Policies,
    may_tag_sessions: bool,
    is_administrator: bool,
    is_copying_role: bool,
    has_boundary: bool,
    is_exempt_from_control: bool,
    unknown_boundary: Option<String>,
    unevaluated: Vec<UnevaluatedPolicy>,
    tested_attributes: Vec<Option<String>>,
    rules: BTreeSet<(TermsId, Option<ResourcesId>)>,
}

impl Profile {
    fn of(actor: &Actor) -> Self {
        let tested = general_rules(actor).flat_map(|rule| rule.condition_keys()).filter(|key| is_caller_attribute(key));
        Self {
            account: actor.caller.account,
            kind: actor.kind,
            policies: actor.policies,
            may_tag_sessions: actor.may_tag_sessions,
            is_administrator: actor.is_administrator,
            is_copying_role: actor.is_copying_role,
            has_boundary: actor.has_boundary,
            is_exempt_from_control: actor.is_exempt_from_control,
            unknown_boundary: actor.unknown_boundary.clone(),
            unevaluated: actor.unevaluated.clone(),
            tested_attributes: tested.map(|key| actor.attribute(key).map(str::to_owned)).collect(),
            rules: general_rules(actor).map(|rule| (rule.terms_id, rule.resources_id)).collect(),
        }
    }
}

/// Returns the [`Cohort::anchors`] of a principal.
fn anchors(actor: &Actor) -> Option<Vec<Anchor>> {
    if !actor.unevaluated.is_empty() {
        return None;
    }

    let is_anchor = |condition: &&Condition| {
        let operator = condition.operator.trim_start_matches("ForAnyValue:");
        let key = condition.key.as_str();
        matches!(operator, "StringEquals" | "StringLike")
            && (key.starts_with("aws:resourcetag/") || matches!(key, "kms:resourcealiases" | "kms:requestalias"))
            && !condition.values.iter().any(|value| value.contains("${"))
    };
    let allows = general_rules(actor).filter(|rule| !rule.is_deny && rule.layer == Layer::Identity);
    let anchor = |condition: &Condition| Anchor {
        key: condition.key.clone(),
        values: condition.values.iter().map(|value| Glob::new(value)).collect(),
    };
    allows.map(|rule| rule.conditions.iter().find(is_anchor).map(anchor)).collect()
}

/// Returns the tests by which a rule tells callers apart.
fn caller_tests(rule: &Rule) -> Vec<CallerTest> {
    let test = |key: &String, pattern: &str, is_coarse| CallerTest {
        key: key.clone(),
        pattern: pattern.to_owned(),
        is_coarse,
    };

    // A policy variable can give every caller that has the attribute another result.
    let variables = rule.variables.iter().filter(|key| is_caller_attribute(key));
    let mut tests = Vec::from_iter(variables.map(|key| test(key, "*", true)));
    for condition in rule.conditions.iter().filter(|condition| is_caller_attribute(&condition.key)) {
        // Whether a caller has the attribute at all matters to `Null` and `IfExists`.
        tests.push(test(&condition.key, "*", false));
        if condition.operator_has("null") {
            continue;
        }

        let is_text = (condition.operator_has("string") || condition.operator_has("arn"))
            && !condition.operator_has("ignorecase");
        for value in &condition.values {
            let is_short_arn = value.starts_with("arn:") && ArnParts::parse(value).is_none();
            let is_plain = is_text && !is_short_arn && !value.contains("${");
            tests.push(if is_plain { test(&condition.key, value, false) } else { test(&condition.key, "*", true) });
        }
    }
    tests
}
