//! Derives the requests, or *probes*, that can show a difference in one principal's access to a key and its replicas.
//! `compare` calls [`probes`], and tries each probe on every *side*: the principal (`actor`) together with the key in
//! one Region (`member`). The check assumes that one Region is *lost*, and the other sides are the *survivors*.
//!
//! For example, a statement requires the encryption context `tenant=a` in one Region, and `tenant=b` in the other.
//! There are then four probes: one without a context, and one each with `tenant=a`, `tenant=any-other` and `tenant=b`.
//!
//! A *rule* is a policy statement or a grant. A *field* is a part of the request that a rule can test, such as the
//! alias or one pair of the encryption context. Each tested field gets the values that any side names, a value that
//! none names, and no value. The probes are all combinations of these. If the rules test only for equality, or with
//! patterns that are nested (`a*`, `ab*`) or disjoint (`a*`, `b*`), every possible request is decided like one of the
//! probes. Otherwise the probes may miss a difference, and the result has a [`Doubt`].

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::{PrincipalKind, matches_wildcards};
use keyrum_types::{GrantOperation, KeySpec};

use crate::managed_policies::UnevaluatedPolicy;
use crate::probe::{Field, Probe, translate};
use crate::rule::{Condition, Rule};
use crate::side::Side;
use crate::values::{
    OTHER, OTHER_ACCOUNT, OTHER_SPELLINGS, Origin, context_field, may_overlap_partly, origin, parameter_values, samples,
};

/// The most combinations that are tried for one principal, key and operation.
const COMBINATIONS_MAX: usize = 4096;

/// The reason why the check cannot decide whether a request would still succeed after a failover. Each `String` is a
/// lowercase condition key. This module raises the first three, and the rest of the check raises the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// The value depends on where the client runs.
    Location(String),
    /// The probes may lack a value that matters.
    Values(String),
    /// There are more than [`COMBINATIONS_MAX`] combinations.
    Combinations,
    /// The answer depends on identity policies or a permissions boundary that Keyrum does not have.
    Principal,
    /// The principal has an AWS managed policy that Keyrum does not evaluate, and that may allow a denied request.
    ManagedPolicy(UnevaluatedPolicy),
    /// The surviving Region allows the request only if it names another AWS resource, such as another bucket. That may
    /// be the resource that takes over.
    Resource(String),
    /// A recorded call had session policies, which the record omits.
    SessionPolicy,
}

/// The requests to try. Each portable probe is to be tried together with each local one.
pub(crate) struct Probes {
    /// The combinations of the *portable* fields, which keep their values in a failover, simplest first.
    pub(crate) portable: Vec<Probe>,
    /// The combinations of the *local* fields, which depend on where the client runs, as `aws:SourceVpce` does. There
    /// is at least one, which may be empty.
    pub(crate) local: Vec<Probe>,
    /// Why the probes may miss a request that matters.
    pub(crate) doubt: Option<Doubt>,
}

/// The values of each field. `None` leaves the field out.
type Choices = BTreeMap<Field, BTreeSet<Option<String>>>;

/// Collects the values of each field, one rule at a time.
struct Derivation<'a> {
    /// The side in the lost Region. The probes are requests to it.
    lost: &'a Side<'a>,
    operation: GrantOperation,
    /// The accounts that fill a wildcard in an ARN.
    accounts: Vec<String>,
    choices: Choices,
    /// The wildcard patterns that the rules compare with each field.
    patterns: BTreeMap<Field, BTreeSet<String>>,
    /// Each rule's *witness*, a probe built to meet its conditions. They replace the combinations if those are too
    /// many.
    witnesses: BTreeSet<Probe>,
    /// The latest doubt. One is enough to make the result uncertain, so each overwrites the previous one.
    doubt: Option<Doubt>,
}

/// Returns the probes for one operation.
pub(crate) fn probes(lost: &Side<'_>, survivors: &[Side<'_>], operation: GrantOperation) -> Probes {
    let sides = || [lost].into_iter().chain(survivors);
    // Collect the accounts that an ARN with wildcards may stand for.
    let mut accounts = vec![lost.member.key.account.to_string(), OTHER_ACCOUNT.to_owned()];
    let conditions = sides().flat_map(|side| side.rules_for(operation)).flat_map(|(rule, _)| &rule.conditions);
    for condition in conditions.filter(|condition| condition.key == "aws:sourceaccount") {
        accounts.extend(condition.values.iter().cloned());
    }

    // Gather each field's values from the rules of all sides, and combine them.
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
        for (rule, _) in side.rules_for(operation) {
            derivation.add_rule(side, rule);
        }
    }
    derivation.finish()
}

/// Returns whether the condition key `key`, in lowercase, can have different values in the principal's requests.
pub(crate) fn is_variable(side: &Side<'_>, key: &str) -> bool {
    // A key's `Origin` says what supplies its value.
    match origin(key) {
        // The authorizer supplies these, but a role's `aws:userid` ends with a session name that the caller chooses.
        Origin::Fixed => key == "aws:userid" && side.actor.kind == PrincipalKind::AssumedRole,
        Origin::PrincipalTag => side.actor.may_tag_sessions,
        // A service principal belongs to no organization.
        Origin::Organization if side.actor.is_service() && key.starts_with("aws:principal") => false,
        // If Keyrum does not know the organization, it may be any. Its ID tells, so `aws:principalorgpaths` is looked
        // up as `aws:principalorgid`.
        Origin::Organization => side.value_of(&key.replace("paths", "id"), &Probe::default()).is_none(),
        // Only symmetric encryption keys take an encryption context.
        Origin::Context | Origin::ContextKeys => side.member.key.spec == KeySpec::SymmetricDefault,
        _ => true,
    }
}

impl Derivation<'_> {
    /// Adds the values that a rule's conditions name, and the rule's witness.
    fn add_rule(&mut self, side: &Side<'_>, rule: &Rule) {
        // If a policy variable such as `${aws:userid}` varies, the rule compares with no fixed value that could be
        // tried.
        if let Some(key) = rule.variables.iter().find(|key| is_variable(side, key)) {
            self.doubt = Some(Doubt::Values(key.clone()));
        }

        let mut witness = Probe::default();
        for condition in rule.conditions.iter().filter(|condition| is_variable(side, &condition.key)) {
            let Some(field) = self.field_of(condition) else {
                continue;
            };
            let values = self.values_of(side, condition, &field);
            // A condition's first value meets it, unless the operator is negated, as in `StringNotEquals`. Witnesses
            // have no local fields, because those are combined separately.
            let helps_witness = !condition.operator_has("not") && !matches!(field, Field::Local(_));
            if helps_witness && let Some(value) = values.first() {
                witness.set(&field, value);
            }
            self.choices_for(field).extend(values.into_iter().map(Some));
        }
        self.witnesses.insert(witness);
    }

    /// Returns the field to which the caller should add the values that a condition names. Returns `None` if a request
    /// cannot choose the value freely, and then adds the possible values itself.
    fn field_of(&mut self, condition: &Condition) -> Option<Field> {
        use GrantOperation::{Decrypt, DeriveSharedSecret, GenerateDataKey, GenerateDataKeyPair};
        let member = self.lost.member;
        let portable = Field::Portable(condition.key.clone());

        match origin(&condition.key) {
            // `Via` is the service through which the principal calls, and `Context` is a pair of the encryption
            // context.
            Origin::Via => return Some(Field::Via),
            Origin::Context => return Some(context_field(condition)),
            Origin::Location => return Some(Field::Local(condition.key.clone())),
            Origin::Client | Origin::Organization | Origin::PrincipalTag => return Some(portable),
            // Only an operation with a `Recipient` can carry an enclave's attestation.
            Origin::Attestation => {
                let has_recipient =
                    matches!(self.operation, Decrypt | DeriveSharedSecret | GenerateDataKey | GenerateDataKeyPair);
                return has_recipient.then_some(portable);
            }
            kind @ (Origin::SourceArn | Origin::SourceAccount) => {
                // Only a call by or through a service has a source. Calling `choices_for` makes the probes vary a
                // field, even if no rule tests it.
                if !self.lost.actor.is_service() {
                    self.choices_for(Field::Via);
                }
                self.choices_for(Field::SourceArn);
                return Some(if kind == Origin::SourceArn { Field::SourceArn } else { portable });
            }
            // The remaining arms return `None`. A request can use only an alias that the key has.
            Origin::Alias => self.choices_for(Field::Alias).extend(member.aliases.iter().cloned().map(Some)),
            // The condition's values are the names of context pairs, and each name becomes a field.
            Origin::ContextKeys => {
                let names = self.values_of(self.lost, condition, &portable);
                for name in names.into_iter().chain([OTHER.to_owned()]) {
                    self.choices_for(Field::Context(name));
                }
            }
            // A parameter such as the algorithm. Bypass `choices_for`, because it cannot be absent or invented.
            Origin::Parameter => {
                for value in parameter_values(&condition.key, self.operation, member.key.spec) {
                    self.choices.entry(portable.clone()).or_default().insert(Some(value));
                }
            }
            // Only `aws:userid` gets here, and no probe varies its session name. That is harmless if every value
            // accepts any session, as `AROA...:*` does.
            Origin::Fixed if condition.values.iter().all(|value| value.ends_with(":*")) => {}
            Origin::Fixed => self.doubt = Some(Doubt::Values(condition.key.clone())),
        }
        None
    }

    /// Returns a field's values, and adds the field if it is new. It starts with two choices: absent, and a well-formed
    /// value that is meant to match no rule. An alias cannot be invented, so it starts only as absent.
    fn choices_for(&mut self, field: Field) -> &mut BTreeSet<Option<String>> {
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

    /// Returns the values to try for a condition of `side`, in requests to the lost Region. Records a doubt if some
    /// other value could be decided differently from all of them.
    fn values_of(&mut self, side: &Side<'_>, condition: &Condition, field: &Field) -> Vec<String> {
        // These booleans need no samples. `false` comes from the authorizer when the probe lacks the field, and `true`
        // from the second choice that `choices_for` adds.
        if matches!(condition.key.as_str(), "aws:securetransport" | "aws:viaawsservice") {
            return Vec::new();
        }

        let region = self.lost.member.region();
        let mut values = Vec::new();
        // The values are *exact* if every other value is decided like one of them. Ranges, `?` and partly overlapping
        // patterns, such as `a*` and `*z`, prevent that.
        let mut is_exact = !["numeric", "date", "ipaddress"].iter().any(|word| condition.operator_has(word));
        for written in &condition.values {
            // Bring the value into the form that a probe has, with the lost Region's name in an ARN or a service name.
            let mut value = substitute(side, written);
            if *field == Field::Via {
                // A probe has only the `s3` of `s3.us-east-1.amazonaws.com`.
                value.truncate(value.find('.').unwrap_or(value.len()));
            }
            let in_lost_region = translate(&value, side.member.region(), region);

            // Compare a new pattern with the field's earlier ones, and remember it.
            if condition.has_wildcards() && value.contains(['*', '?']) {
                let patterns = self.patterns.entry(field.clone()).or_default();
                if !patterns.contains(&in_lost_region) {
                    let overlaps = patterns.iter().any(|other| may_overlap_partly(&in_lost_region, other));
                    is_exact &= !value.contains('?') && !overlaps;
                    patterns.insert(in_lost_region.clone());
                }
            }

            // Sample the value as the lost Region would write it, and also as it is written.
            values.extend(samples(condition, &in_lost_region, region, &self.accounts));
            if in_lost_region != value {
                values.extend(samples(condition, &value, region, &self.accounts));
            }
        }

        if !is_exact {
            self.doubt = Some(match field {
                Field::Local(key) => Doubt::Location(key.clone()),
                _ => Doubt::Values(condition.key.clone()),
            });
        }
        values
    }

    /// Adds other spellings of the invented value `any-other` where a pattern tells them apart. For example,
    /// `any-other` matches `*-*` by accident, so `x` is added as a value that does not match.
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

    /// Combines the values into probes. If there are too many combinations, uses the witnesses instead.
    fn finish(mut self) -> Probes {
        self.add_spellings();

        let count = self.choices.values().map(BTreeSet::len).fold(1, usize::saturating_mul);
        let (local, portable): (Choices, Choices) =
            self.choices.into_iter().partition(|(field, _)| matches!(field, Field::Local(_)));
        let (mut portable, local) = if count <= COMBINATIONS_MAX {
            (combine(vec![Probe::default()], &portable), combine(vec![Probe::default()], &local))
        } else {
            self.doubt = Some(Doubt::Combinations);
            // Each witness still needs the fields that a request cannot omit.
            let required = Choices::from_iter(portable.into_iter().filter(|(_, values)| !values.contains(&None)));
            // The witnesses do not vary the local fields. If there are any, a witness could be denied only for lack of
            // the right location, so drop all witnesses.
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
        let mut extended = Vec::new();
        for value in values {
            for mut probe in probes.iter().cloned() {
                if let Some(value) = value {
                    probe.set(field, value);
                }
                extended.push(probe);
            }
        }
        probes = extended;
    }
    probes
}

/// Replaces each policy variable, `${KEY}` or `${KEY, 'DEFAULT'}`, with its value for a side, or else with its default.
fn substitute(side: &Side<'_>, text: &str) -> String {
    let Some((before, rest)) = text.split_once("${") else {
        return text.to_owned();
    };
    let Some((variable, after)) = rest.split_once('}') else {
        return text.to_owned();
    };

    let (key, default) = variable.split_once(',').unwrap_or((variable, OTHER));
    let value = side.value_of(&key.trim().to_ascii_lowercase(), &Probe::default());
    let value = value.as_deref().unwrap_or(default.trim().trim_matches('\''));
    format!("{before}{value}{}", substitute(side, after))
}
