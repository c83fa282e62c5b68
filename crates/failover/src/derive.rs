//! Derives the requests, or *probes*, that can show a difference in one principal's access to a key and its replicas.
//!
//! For example, a statement requires the encryption context `tenant=a` in one Region, and `tenant=b` in the other.
//! There are then four probes: one without a context, and one each with `tenant=a`, `tenant=any-other` and `tenant=b`.
//!
//! A *field* is a part of the request that a rule can test, such as the alias or one pair of the encryption context.
//! Each tested field gets the values that any side names, a value that none names, and no value. The probes are all
//! combinations of these. If the rules test only for equality, or with patterns that are nested (`a*`, `ab*`) or
//! disjoint (`a*`, `b*`), every possible request is decided like one of the probes. Otherwise the probes may miss a
//! difference, and the result has a [`Doubt`].

use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::matches_wildcards;
use keyrum_types::GrantOperation;

use crate::clients::Route;
use crate::doubt::Doubt;
use crate::probe::{Field, Probe};
use crate::regional_values::translate;
use crate::rule::{Condition, Rule};
use crate::side::Side;
use crate::value_source::{ValueSource, context_field, tests_location, value_source};
use crate::values::{OTHER, OTHER_ACCOUNT, OTHER_SPELLINGS, may_overlap_partly, parameter_values, values_to_try};

/// The most combinations that are tried for one principal, key and operation.
const COMBINATIONS_MAX: usize = 4096;

/// The condition key that says whether an AWS service creates a grant for the caller.
const GRANT_IS_FOR_SERVICE: &str = "kms:grantisforawsresource";

/// The probes for one operation. Each request is to be tried from each location.
pub(crate) struct Probes {
    /// The combinations of all fields but [`Field::Location`], simplest first. With [`Doubt::Combinations`], these
    /// are only a few requests, or none.
    pub(crate) requests: Vec<Probe>,
    /// The combinations of the fields that depend on where the client runs, as `aws:SourceVpce` does. There is at least
    /// one, which may be empty.
    pub(crate) locations: Vec<Probe>,
    /// Why the probes may miss a request that matters.
    pub(crate) doubts: Vec<Doubt>,
}

/// The values of each field. `None` leaves the field out.
type Choices = BTreeMap<Field, BTreeSet<Option<String>>>;

/// Collects the values of each field. Call [`Self::add_rule`] for every rule, and then [`Self::finish`].
struct Derivation<'a> {
    /// The side in the lost Region. The probes are requests to it.
    lost: &'a Side<'a>,
    survivors: &'a [Side<'a>],
    operation: GrantOperation,
    /// The accounts that fill a wildcard in an ARN.
    accounts: Vec<String>,
    choices: Choices,
    /// The wildcard patterns that the rules compare with each field. Each new pattern is checked for overlaps with
    /// these, and [`Self::add_spellings`] reads them all at the end.
    patterns: BTreeMap<Field, BTreeSet<String>>,
    /// The first number that a rule compares with each field. Values around one number cover all cases.
    thresholds: BTreeMap<Field, String>,
    /// Each rule's *witness*, a probe built to meet its conditions. They replace the combinations if those are too
    /// many.
    witnesses: BTreeSet<Probe>,
    /// Whether a rule tests [`GRANT_IS_FOR_SERVICE`], which follows from [`Field::ViaService`].
    tests_grant_for_service: bool,
    doubts: Vec<Doubt>,
}

/// Returns the probes for one operation.
pub(crate) fn probes(lost: &Side<'_>, survivors: &[Side<'_>], operation: GrantOperation) -> Probes {
    let sides = || [lost].into_iter().chain(survivors);

    // Collect the accounts that an ARN with wildcards may stand for. A source ARN's account becomes the request's
    // `aws:SourceAccount`, so include the accounts that those conditions name.
    let mut accounts = vec![lost.regional.key.account.to_string(), OTHER_ACCOUNT.to_owned()];
    let conditions = sides().flat_map(|side| side.rules_for(operation)).flat_map(|(rule, _)| &rule.conditions);
    for condition in conditions.filter(|condition| condition.key == "aws:sourceaccount") {
        accounts.extend(condition.values.iter().cloned());
    }

    // Gather each field's values from the rules of all sides, and combine them.
    let mut derivation = Derivation::new(lost, survivors, operation, accounts);
    for side in sides() {
        for (rule, _) in side.rules_for(operation) {
            derivation.add_rule(side, rule);
        }
    }
    derivation.finish()
}

/// Returns the values that a service leaves open in its requests, as probes without a service or an encryption context.
/// Each side comes with the forms that the service may give its request. There is at least one probe.
pub(crate) fn probes_around<'a>(sides: &[(&'a Side<'a>, &[Probe])], operation: GrantOperation) -> Probes {
    let Some((first, _)) = sides.first() else {
        return Probes { requests: vec![Probe::default()], locations: vec![Probe::default()], doubts: Vec::new() };
    };

    let accounts = vec![first.regional.key.account.to_string(), OTHER_ACCOUNT.to_owned()];
    let mut derivation = Derivation::new(first, &[], operation, accounts);
    for (side, forms) in sides {
        for rule in open_rules(side, forms, operation) {
            for key in rule.variables.iter().filter(|key| is_open(side, key)) {
                derivation.add_doubt(Doubt::Values(key.clone()));
            }
            for condition in rule.conditions.iter().filter(|condition| is_open(side, &condition.key)) {
                derivation.add_condition(side, condition, &mut Probe::default());
            }
        }
    }

    derivation.choices.remove(&Field::ViaService);
    let mut probes = derivation.finish();
    if probes.requests.is_empty() {
        probes.requests.push(Probe::default());
    }
    probes
}

/// Returns the rules that one of the forms of a service's request meets or misses, depending on the values left open.
pub(crate) fn open_rules<'r>(
    side: &'r Side<'r>,
    forms: &'r [Probe],
    operation: GrantOperation,
) -> impl Iterator<Item = &'r Rule> {
    let may_meet = |rule: &Rule, form: &Probe| {
        side.unmet_conditions(rule, form).iter().all(|it| is_open(side, &it.key) || it.has_variable())
    };
    let rules = side.rules_for(operation).map(|(rule, _)| rule);
    rules.filter(move |rule| {
        rule.condition_keys().any(|key| is_open(side, key)) && forms.iter().any(|form| may_meet(rule, form))
    })
}

/// Returns whether a lowercase condition key can have different values in a service's request. A service uses TLS.
fn is_open(side: &Side<'_>, key: &str) -> bool {
    let is_fixed =
        matches!(value_source(key), ValueSource::ViaService | ValueSource::ContextPair | ValueSource::ContextPairNames);
    !is_fixed && key != "aws:securetransport" && side.is_variable(key)
}

impl<'a> Derivation<'a> {
    fn new(lost: &'a Side<'a>, survivors: &'a [Side<'a>], operation: GrantOperation, accounts: Vec<String>) -> Self {
        Self {
            lost,
            survivors,
            operation,
            accounts,
            choices: Choices::new(),
            patterns: BTreeMap::new(),
            thresholds: BTreeMap::new(),
            witnesses: BTreeSet::new(),
            tests_grant_for_service: false,
            doubts: Vec::new(),
        }
    }

    /// Adds the values that a rule's conditions name, and the rule's witness.
    fn add_rule(&mut self, side: &Side<'_>, rule: &Rule) {
        // If a policy variable such as `${aws:userid}` varies, the rule compares with no fixed value that could be
        // tried.
        for key in rule.variables.iter().filter(|key| side.is_variable(key)) {
            self.add_doubt(Doubt::Values(key.clone()));
        }

        let mut witness = Probe::default();
        for condition in rule.conditions.iter().filter(|condition| side.is_variable(&condition.key)) {
            self.add_condition(side, condition, &mut witness);
        }
        self.witnesses.insert(witness);
    }

    fn add_doubt(&mut self, doubt: Doubt) {
        if !self.doubts.contains(&doubt) {
            self.doubts.push(doubt);
        }
    }

    /// Adds the values that can decide one condition, according to the source of the value that it tests.
    fn add_condition(&mut self, side: &Side<'_>, condition: &Condition, witness: &mut Probe) {
        let key = &condition.key;
        let own_field = Field::ConditionKey(key.clone());

        match value_source(key) {
            // DescribeKey has no encryption context.
            ValueSource::ContextPair | ValueSource::ContextPairNames
                if self.operation == GrantOperation::DescribeKey => {}

            // A request can choose these freely.
            ValueSource::ViaService => self.add_named_values(side, condition, Field::ViaService, witness),
            ValueSource::ContextPair => self.add_named_values(side, condition, context_field(condition), witness),
            ValueSource::Workload if !tests_location(condition) => self.vary(own_field),
            ValueSource::ClientLocation | ValueSource::Workload => {
                // A call through a service has another location than the client's own.
                if !side.actor.is_service() && side.knows(key, Route::Service) {
                    self.vary(Field::ViaService);
                }
                self.add_named_values(side, condition, Field::Location(key.clone()), witness);
            }
            ValueSource::ClientSession | ValueSource::Organization | ValueSource::PrincipalTag => {
                self.add_named_values(side, condition, own_field, witness);
            }

            // Only some requests have these.
            ValueSource::Attestation => {
                if takes_attestation(self.operation) {
                    self.add_named_values(side, condition, own_field, witness);
                }
            }
            ValueSource::SourceArn => {
                self.add_calls_with_a_source();
                self.add_named_values(side, condition, Field::SourceArn, witness);
            }
            ValueSource::SourceAccount => {
                self.add_calls_with_a_source();
                self.add_named_values(side, condition, own_field, witness);
            }

            ValueSource::GrantParameter if self.operation != GrantOperation::CreateGrant => {}
            ValueSource::GrantParameter if key == GRANT_IS_FOR_SERVICE => {
                self.vary(Field::ViaService);
                self.tests_grant_for_service = true;
            }
            ValueSource::GrantParameter => self.add_named_values(side, condition, own_field, witness),

            // These have a fixed set of values, whatever the condition names. CreateGrant accepts no alias.
            ValueSource::RequestAlias if self.operation == GrantOperation::CreateGrant => {}
            ValueSource::RequestAlias => self.vary_with(Field::Alias, self.lost.regional.aliases.clone()),
            ValueSource::OperationParameter => self.add_parameter_values(key),

            // This one names fields, and not their values.
            ValueSource::ContextPairNames => self.add_context_pair_names(side, condition),

            // Only `aws:userid` gets here, and no probe varies its session name. That is harmless if every value
            // accepts any session, as `AROA...:*` does.
            ValueSource::Authorizer => {
                if !condition.values.iter().all(|value| value.ends_with(":*")) {
                    self.add_doubt(Doubt::Values(key.clone()));
                }
            }
        }
    }

    /// Adds the values that a condition names to a field, and makes the witness meet the condition.
    fn add_named_values(&mut self, side: &Side<'_>, condition: &Condition, field: Field, witness: &mut Probe) {
        self.record_patterns_and_doubt(side, condition, &field);
        let values = self.named_values(side, condition, &field);

        // A condition's first value meets it, unless the operator is negated, as in `StringNotEquals`. Witnesses have
        // no location, because locations are combined separately.
        let helps_witness = !condition.is_negated() && !matches!(field, Field::Location(_));
        if helps_witness && let Some(value) = values.first() {
            witness.set(&field, value);
        }
        self.vary_with(field, values);
    }

    /// Varies each context pair that a condition on `kms:EncryptionContextKeys` names, and one that no rule names.
    ///
    /// A failover never changes a pair's name (see [`Probe::moved`]), so the names that matter are those that `side`
    /// sees, with its own values for policy variables.
    fn add_context_pair_names(&mut self, side: &Side<'_>, condition: &Condition) {
        // No probe has this field. It only groups the patterns that `record_patterns_and_doubt` compares.
        let names_field = Field::ConditionKey(condition.key.clone());
        self.record_patterns_and_doubt(side, condition, &names_field);

        let names = self.named_values(side, condition, &names_field);
        for name in names.into_iter().chain([OTHER.to_owned()]) {
            self.vary(Field::ContextPair(name));
        }
    }

    /// Adds the requests that have a source ARN, which are those by or through an AWS service.
    fn add_calls_with_a_source(&mut self) {
        if !self.lost.actor.is_service() {
            self.vary(Field::ViaService);
        }
        self.vary(Field::SourceArn);
    }

    /// Adds every valid value of a parameter such as the algorithm, which can be neither absent nor invented.
    fn add_parameter_values(&mut self, key: &str) {
        for value in parameter_values(key, self.operation, self.lost.regional.key.spec) {
            self.choices.entry(Field::ConditionKey(key.to_owned())).or_default().insert(Some(value));
        }
    }

    /// Makes the probes try a field both without a value and with its [`Self::sample_value`]. Does nothing if the field
    /// varies already.
    fn vary(&mut self, field: Field) {
        let sample = self.sample_value(&field);
        self.choices.entry(field).or_insert_with(|| [None, sample].into());
    }

    /// Varies a field, and also makes the probes try each of `values`.
    fn vary_with(&mut self, field: Field, values: Vec<String>) {
        self.vary(field.clone());
        self.choices.entry(field).or_default().extend(values.into_iter().map(Some));
    }

    /// Returns a well-formed value of a field that is tried whatever the rules name. Where possible, it is one that no
    /// rule names. An alias has none, because a request can use only those that the key has.
    fn sample_value(&self, field: &Field) -> Option<String> {
        match field {
            Field::Alias => None,
            Field::SourceArn => Some(format!("arn:{}:s3:::{OTHER}", self.lost.region().partition())),
            Field::ConditionKey(key) if key == "aws:sourceaccount" => Some(OTHER_ACCOUNT.to_owned()),
            // A Boolean has no value that rules cannot name. These two are never true unless the probe sets them.
            Field::ConditionKey(key)
                if matches!(key.as_str(), "aws:securetransport" | "aws:multifactorauthpresent") =>
            {
                Some("true".to_owned())
            }
            _ => Some(OTHER.to_owned()),
        }
    }

    /// Returns the values to try for a condition of `side`, in requests to the lost Region.
    fn named_values(&self, side: &Side<'_>, condition: &Condition, field: &Field) -> Vec<String> {
        if is_presence_flag(condition) {
            return Vec::new();
        }

        // Try each value as the lost Region would write it, because a failover translates the ARNs in a service's
        // request. Also try it as it is written, because other values stay unchanged (see `Probe::moved`).
        let region = self.lost.region();
        let mut values = Vec::new();
        for written in written_values(side, condition, field) {
            let in_lost_region = translate(&written, side.region(), region);
            values.extend(values_to_try(condition, &in_lost_region, region, &self.accounts));
            if in_lost_region != written {
                values.extend(values_to_try(condition, &written, region, &self.accounts));
            }
        }
        values
    }

    /// Remembers a condition's patterns, and records a doubt if some value could be decided differently from all that
    /// the probes have. That is so with ranges, `?` and partly overlapping patterns, such as `a*` and `*z`.
    fn record_patterns_and_doubt(&mut self, side: &Side<'_>, condition: &Condition, field: &Field) {
        if is_presence_flag(condition) || self.is_known_everywhere(&condition.key) {
            return;
        }

        let is_range = ["date", "ipaddress"].iter().any(|word| condition.operator_has(word));
        let is_unreadable = condition.operator_has("numeric") && condition.values.is_empty();
        let mut probes_suffice = !is_range && !is_unreadable;
        for written in written_values(side, condition, field) {
            if condition.operator_has("numeric") {
                let first = self.thresholds.entry(field.clone()).or_insert_with(|| written.clone());
                probes_suffice &= *first == written && written.parse::<f64>().is_ok();
            }
            if condition.has_wildcards() && written.contains(['*', '?']) {
                let pattern = translate(&written, side.region(), self.lost.region());
                let earlier = self.patterns.entry(field.clone()).or_default();
                if !earlier.contains(&pattern) {
                    let overlaps = earlier.iter().any(|other| may_overlap_partly(&pattern, other));
                    probes_suffice &= !pattern.contains('?') && !overlaps;
                    earlier.insert(pattern);
                }
            }
        }

        if !probes_suffice {
            self.add_doubt(match field {
                Field::Location(key) => Doubt::Location(key.clone()),
                _ => Doubt::Values(condition.key.clone()),
            });
        }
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

    /// Makes each path start with the ID of the account's organization, if that is known. No other path is possible.
    fn move_paths_into_organization(&mut self) {
        for (path_key, id_key) in
            [("aws:principalorgpaths", "aws:principalorgid"), ("aws:resourceorgpaths", "aws:resourceorgid")]
        {
            if let Some(paths) = self.choices.get_mut(&Field::ConditionKey(path_key.to_owned()))
                && let Some(id) = self.lost.value_of(id_key, &Probe::default())
            {
                let moved = |path: &str| format!("{id}/{}", path.split_once('/').map_or(path, |(_, below)| below));
                *paths = paths.iter().map(|path| path.as_deref().map(moved)).collect();
            }
        }
    }

    fn combination_count(&self) -> usize {
        self.choices.values().map(BTreeSet::len).fold(1, usize::saturating_mul)
    }

    /// Returns whether the client context determines a lowercase condition key in every Region.
    fn is_known_everywhere(&self, key: &str) -> bool {
        self.survivors.iter().chain([self.lost]).all(|side| side.knows(key, Route::Direct))
    }

    /// Stops varying the locations that the client context determines, and that only control policies test. Their other
    /// values only reveal the clients that the context omits, and an organization's perimeters have very many.
    fn omit_known_locations(&mut self) {
        let rules = self.survivors.iter().chain([self.lost]).flat_map(|side| side.statements_for(self.operation));
        let own_keys =
            BTreeSet::from_iter(rules.filter(|rule| !rule.layer.is_control()).flat_map(Rule::condition_keys));

        let mut choices = std::mem::take(&mut self.choices);
        choices.retain(|field, _| match field {
            Field::Location(key) => own_keys.contains(key.as_str()) || !self.is_known_everywhere(key),
            _ => true,
        });
        self.choices = choices;
    }

    /// Combines the values into probes. If there are too many combinations, the result has a doubt, and at most the
    /// witnesses.
    fn finish(mut self) -> Probes {
        self.add_spellings();
        self.move_paths_into_organization();

        if self.combination_count() > COMBINATIONS_MAX {
            self.omit_known_locations();
        }
        let combination_count = self.combination_count();
        let (location_choices, request_choices): (Choices, Choices) =
            self.choices.into_iter().partition(|(field, _)| matches!(field, Field::Location(_)));
        let one_empty_probe = || vec![Probe::default()];

        let mut probes = if combination_count <= COMBINATIONS_MAX {
            Probes {
                requests: combine(one_empty_probe(), &request_choices),
                locations: combine(one_empty_probe(), &location_choices),
                doubts: self.doubts,
            }
        } else if location_choices.is_empty() {
            // Try only the witnesses. Each still needs the fields that a request cannot omit.
            let required =
                Choices::from_iter(request_choices.into_iter().filter(|(_, values)| !values.contains(&None)));
            let requests = combine(Vec::from_iter(self.witnesses), &required);
            Probes { requests, locations: one_empty_probe(), doubts: vec![Doubt::Combinations] }
        } else {
            // A rule tests the location. Witnesses have none, so one could be denied only for that reason. Try no
            // request at all, and leave only the doubt.
            Probes { requests: Vec::new(), locations: one_empty_probe(), doubts: vec![Doubt::Combinations] }
        };
        probes.requests.retain(Probe::is_possible);
        // The authorizer derives this value too, but only when it knows the operation. `Side::inspect` does not.
        if self.tests_grant_for_service {
            for probe in &mut probes.requests {
                probe.conditions.insert(GRANT_IS_FOR_SERVICE.to_owned(), probe.via_service.is_some().to_string());
            }
        }
        probes
    }
}

/// Returns whether an operation has the parameter `Recipient`, which carries an enclave's attestation.
pub(crate) fn takes_attestation(operation: GrantOperation) -> bool {
    use GrantOperation::{Decrypt, DeriveSharedSecret, GenerateDataKey, GenerateDataKeyPair};
    matches!(operation, Decrypt | DeriveSharedSecret | GenerateDataKey | GenerateDataKeyPair)
}

/// Returns whether a condition tests a Boolean that is true if a probe has the field, and false otherwise. The probes
/// try both in any case, so the condition's own values add nothing.
///
/// The field of `aws:viaawsservice` is [`Field::ViaService`], which holds a service's name and not `true`.
/// `aws:multifactorauthpresent` is not such a flag: a user's request lacks it, which differs from `false`.
fn is_presence_flag(condition: &Condition) -> bool {
    matches!(condition.key.as_str(), "aws:securetransport" | "aws:viaawsservice")
}

/// Returns a condition's values in the form that `field` has in a probe, and without policy variables.
fn written_values(side: &Side<'_>, condition: &Condition, field: &Field) -> Vec<String> {
    let mut values = Vec::from_iter(condition.values.iter().map(|value| substitute(side, value)));
    if *field == Field::ViaService {
        // A probe has only the `s3` of `s3.us-east-1.amazonaws.com` or `fas.s3.amazonaws.com`.
        for value in &mut values {
            match keyrum_state::RECORDED_CALLED_VIA.iter().find(|(_, called_via)| *called_via == value.as_str()) {
                Some((service, _)) => *value = (*service).to_owned(),
                None => value.truncate(value.find('.').unwrap_or(value.len())),
            }
        }
    }
    values
}

/// Extends each probe with every combination of `choices`. `None` sorts first, so the simplest combination leads.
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
/// A variable with neither becomes [`OTHER`].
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
