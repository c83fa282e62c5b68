//! Derives the requests that can tell the sides of a comparison apart.
//!
//! Each field that a rule tests gets the values that any side names, a value that none names, and no value. The probes
//! are all combinations of these. For equality tests and for nested or disjoint patterns, every possible request is
//! decided like one of the probes. In every other case, the result has a [`Doubt`].

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{PrincipalKind, matches_wildcards};
use keyrum_types::{GrantOperation, KeySpec};

use crate::managed_policies::UnevaluatedPolicy;
use crate::probe::{Field, Probe, translate};
use crate::rule::{Rule, Test};
use crate::side::Side;
use crate::values::{
    OTHER, OTHER_ACCOUNT, OTHER_SPELLINGS, Origin, context_field, may_overlap_partly, origin, parameter_values, samples,
};

/// The most combinations that are tried for one principal, key and operation.
const COMBINATIONS_MAX: usize = 4096;

/// The reason why a use cannot be decided. A text is a lowercase condition key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The value depends on where the client runs.
    Location(String),
    /// The probes may lack a value that matters.
    Values(String),
    /// There are more than [`COMBINATIONS_MAX`] combinations.
    Combinations,
    /// Keyrum does not have the principal's policies.
    Principal,
    /// An AWS managed policy may allow requests that the authorizer denies.
    ManagedPolicy(UnevaluatedPolicy),
    /// The surviving Region allows the request for another AWS resource, which may be the standby.
    Resource(String),
    /// A recorded call had session policies, which the record omits.
    SessionPolicy,
}

/// The requests to try.
pub(crate) struct Probes {
    /// The combinations of all fields but the local ones, simplest first.
    pub(crate) portable: Vec<Probe>,
    /// The combinations of the local fields. There is at least one.
    pub(crate) local: Vec<Probe>,
    pub(crate) doubt: Option<Doubt>,
}

/// The values of each field. `None` leaves the field out.
type Choices = BTreeMap<Field, BTreeSet<Option<String>>>;

struct Derivation<'a> {
    lost: &'a Side<'a>,
    operation: GrantOperation,
    /// The accounts that fill a wildcard in an ARN.
    accounts: Vec<String>,
    choices: Choices,
    patterns: BTreeMap<Field, BTreeSet<String>>,
    /// For each rule, a request that meets its conditions.
    witnesses: BTreeSet<Probe>,
    doubt: Option<Doubt>,
}

/// Returns the probes for one operation.
pub(crate) fn probes(lost: &Side<'_>, survivors: &[Side<'_>], operation: GrantOperation) -> Probes {
    let sides = || [lost].into_iter().chain(survivors);
    let tests = sides().flat_map(|side| side.rules_for(operation)).flat_map(|(rule, _)| &rule.tests);
    let mut accounts = vec![lost.member.key.account.to_string(), OTHER_ACCOUNT.to_owned()];
    accounts.extend(tests.filter(|test| test.key == "aws:sourceaccount").flat_map(|test| test.values.clone()));
    let mut derivation = Derivation {
        lost,
        operation,
        accounts,
        choices: Choices::new(),
        patterns: BTreeMap::new(),
        witnesses: BTreeSet::new(),
        doubt: None,
    };
    for side in sides() {
        side.rules_for(operation).for_each(|(rule, _)| derivation.add_rule(side, rule));
    }
    derivation.finish()
}

/// Returns whether the principal's requests can differ in a lowercase condition key.
pub(crate) fn is_variable(side: &Side<'_>, key: &str) -> bool {
    match origin(key) {
        Origin::Fixed => key == "aws:userid" && side.actor.kind == PrincipalKind::AssumedRole,
        Origin::PrincipalTag => side.actor.may_tag_sessions,
        Origin::Organization if side.actor.is_service() && key.starts_with("aws:principal") => false,
        Origin::Organization => side.value_of(&key.replace("paths", "id"), &Probe::default()).is_none(),
        Origin::Context | Origin::ContextKeys => side.member.key.spec == KeySpec::SymmetricDefault,
        _ => true,
    }
}

impl Derivation<'_> {
    fn add_rule(&mut self, side: &Side<'_>, rule: &Rule) {
        if let Some(key) = rule.variables.iter().find(|key| is_variable(side, key)) {
            self.doubt = Some(Doubt::Values(key.clone()));
        }
        let mut witness = Probe::default();
        for test in rule.tests.iter().filter(|test| is_variable(side, &test.key)) {
            let Some(field) = self.field_of(test) else {
                continue;
            };
            let values = self.values_of(side, test, &field);
            if let Some(value) = values.first().filter(|_| !test.is("not") && !matches!(field, Field::Local(_))) {
                witness.set(&field, value);
            }
            self.open(field).extend(values.into_iter().map(Some));
        }
        self.witnesses.insert(witness);
    }

    /// Returns the field that takes a test's values. If the values are not free to choose, adds them instead.
    fn field_of(&mut self, test: &Test) -> Option<Field> {
        use GrantOperation::{Decrypt, DeriveSharedSecret, GenerateDataKey, GenerateDataKeyPair};
        let (member, portable) = (self.lost.member, Field::Portable(test.key.clone()));
        match origin(&test.key) {
            Origin::Via => return Some(Field::Via),
            Origin::Context => return Some(context_field(test)),
            Origin::Location => return Some(Field::Local(test.key.clone())),
            Origin::Client | Origin::Organization | Origin::PrincipalTag => return Some(portable),
            Origin::Attestation => {
                return matches!(self.operation, Decrypt | DeriveSharedSecret | GenerateDataKey | GenerateDataKeyPair)
                    .then_some(portable);
            }
            kind @ (Origin::SourceArn | Origin::SourceAccount) => {
                if !self.lost.actor.is_service() {
                    self.open(Field::Via);
                }
                self.open(Field::SourceArn);
                return Some(if kind == Origin::SourceArn { Field::SourceArn } else { portable });
            }
            Origin::Alias => self.open(Field::Alias).extend(member.aliases.iter().cloned().map(Some)),
            Origin::ContextKeys => {
                let names = self.values_of(self.lost, test, &portable);
                for name in names.into_iter().chain([OTHER.to_owned()]) {
                    self.open(Field::Context(name));
                }
            }
            Origin::Parameter => {
                for value in parameter_values(&test.key, self.operation, member.key.spec) {
                    self.choices.entry(portable.clone()).or_default().insert(Some(value));
                }
            }
            // Only `aws:userid` gets here. It ends with the session's name.
            Origin::Fixed if test.values.iter().all(|value| value.ends_with(":*")) => {}
            Origin::Fixed => self.doubt = Some(Doubt::Values(test.key.clone())),
        }
        None
    }

    /// Returns a field's values, which start with no value and a value that no rule names.
    fn open(&mut self, field: Field) -> &mut BTreeSet<Option<String>> {
        let other = match &field {
            Field::Alias => None,
            Field::SourceArn => Some(format!("arn:{}:s3:::{OTHER}", self.lost.member.region().partition())),
            Field::Portable(key) if key == "aws:sourceaccount" => Some(OTHER_ACCOUNT.to_owned()),
            Field::Portable(key) if matches!(key.as_str(), "aws:securetransport" | "aws:multifactorauthpresent") => {
                Some("true".to_owned())
            }
            _ => Some(OTHER.to_owned()),
        };
        self.choices.entry(field).or_insert_with(|| [None, other].into())
    }

    /// Returns the values that a request to the lost Region needs in order to exercise a test of `side`.
    fn values_of(&mut self, side: &Side<'_>, test: &Test, field: &Field) -> Vec<String> {
        let (region, mut values) = (self.lost.member.region(), Vec::new());
        // Without a value, the authorizer supplies `false` where a request can have it.
        if matches!(test.key.as_str(), "aws:securetransport" | "aws:viaawsservice") {
            return values;
        }
        let mut is_exact = !["numeric", "date", "ipaddress"].iter().any(|word| test.is(word));
        for written in &test.values {
            let mut value = substitute(side, written);
            if *field == Field::Via {
                value.truncate(value.find('.').unwrap_or(value.len()));
            }
            let at_home = translate(&value, side.member.region(), region);
            if test.has_wildcards() && value.contains(['*', '?']) {
                let patterns = self.patterns.entry(field.clone()).or_default();
                if !patterns.contains(&at_home) {
                    is_exact &=
                        !value.contains('?') && !patterns.iter().any(|other| may_overlap_partly(&at_home, other));
                    patterns.insert(at_home.clone());
                }
            }
            values.extend(samples(test, &at_home, region, &self.accounts));
            if at_home != value {
                values.extend(samples(test, &value, region, &self.accounts));
            }
        }
        if !is_exact {
            self.doubt = Some(match field {
                Field::Local(key) => Doubt::Location(key.clone()),
                _ => Doubt::Values(test.key.clone()),
            });
        }
        values
    }

    /// Respells each invented value that matches a pattern only by the accident of its letters, as with `*-*`.
    fn add_spellings(&mut self) {
        for (field, patterns) in &self.patterns {
            let Some(values) = self.choices.get_mut(field) else {
                continue;
            };
            let matched =
                |value: &str| Vec::from_iter(patterns.iter().map(|pattern| matches_wildcards(pattern, value)));
            for value in values.clone().into_iter().flatten() {
                let spellings = OTHER_SPELLINGS.iter().map(|spelling| value.replace(OTHER, spelling));
                values.extend(spellings.filter(|other| matched(other) != matched(&value)).map(Some));
            }
        }
    }

    fn finish(mut self) -> Probes {
        self.add_spellings();
        let count = self.choices.values().map(BTreeSet::len).fold(1, usize::saturating_mul);
        let (local, portable): (Choices, Choices) =
            self.choices.into_iter().partition(|(field, _)| matches!(field, Field::Local(_)));
        let (mut portable, local) = if count <= COMBINATIONS_MAX {
            (combine(vec![Probe::default()], &portable), combine(vec![Probe::default()], &local))
        } else {
            self.doubt = Some(Doubt::Combinations);
            let required = Choices::from_iter(portable.into_iter().filter(|(_, values)| !values.contains(&None)));
            // Without all locations, no denial is certain.
            let witnesses = self.witnesses.into_iter().filter(|_| local.is_empty());
            (combine(witnesses.collect(), &required), vec![Probe::default()])
        };
        portable.retain(Probe::is_possible);
        Probes { portable, local, doubt: self.doubt }
    }
}

/// Extends each probe with every combination of `choices`.
fn combine(mut probes: Vec<Probe>, choices: &Choices) -> Vec<Probe> {
    for (field, values) in choices {
        let extended = values.iter().flat_map(|value| {
            probes.iter().cloned().map(move |mut probe| {
                value.iter().for_each(|value| probe.set(field, value));
                probe
            })
        });
        probes = extended.collect();
    }
    probes
}

/// Replaces each policy variable with its value for a side, or else with its default.
fn substitute(side: &Side<'_>, text: &str) -> String {
    let Some((before, (variable, after))) =
        text.split_once("${").and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
    else {
        return text.to_owned();
    };
    let (key, default) = variable.split_once(',').unwrap_or((variable, OTHER));
    let value = side.value_of(&key.trim().to_ascii_lowercase(), &Probe::default());
    let value = value.as_deref().unwrap_or(default.trim().trim_matches('\''));
    format!("{before}{value}{}", substitute(side, after))
}
