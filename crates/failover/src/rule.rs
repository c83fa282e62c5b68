//! Converts policy statements and grants to one form, the *rule*. `keyrum failover check` finds the requests that would
//! fail if they moved to another Region. It reads the values in a rule's conditions to choose which requests to try.
//!
//! For example, a grant of Decrypt with the constraint `EncryptionContextSubset: {"tenant": "a"}` becomes an Allow rule
//! with one [`Condition`]: `StringEquals` of `kms:EncryptionContext:tenant` and `a`. A statement with that condition
//! yields the same `Condition`, so the `derive` module chooses requests for both in one way. A rule only suggests
//! requests. Whether one is allowed is decided by the real authorizer, `keyrum_authz`.
//!
//! The `regional` module builds the rules of a key's policy and grants, and `site` those of a principal's own policies.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use keyrum_authz::{PolicyKind, Statement};
use keyrum_state::{Grant, StoredPolicy};
use keyrum_types::{GrantOperation, KeyId};
use serde_json::Value;

use crate::operations::Operations;
use crate::report::Place;

/// Gives equal texts equal numbers, which are cheaper to compare and to hash.
#[derive(Default)]
pub(crate) struct Interner {
    ids: RefCell<HashMap<String, usize>>,
    /// Principals are numbered separately, so that a set of them fits into a short bitmap.
    principal_ids: RefCell<HashMap<String, usize>>,
    principal_names: RefCell<Vec<String>>,
}

impl Interner {
    pub(crate) fn id(&self, text: String) -> usize {
        let mut ids = self.ids.borrow_mut();
        let next = ids.len();
        *ids.entry(text).or_insert(next)
    }

    pub(crate) fn principal_id(&self, name: &str) -> usize {
        *self.principal_ids.borrow_mut().entry(name.to_owned()).or_insert_with(|| {
            let mut names = self.principal_names.borrow_mut();
            names.push(name.to_owned());
            names.len() - 1
        })
    }

    pub(crate) fn principal_name(&self, id: usize) -> String {
        self.principal_names.borrow()[id].clone()
    }
}

/// The part of authorization to which a rule belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Layer {
    /// The key policy and the grants.
    Key,
    /// The principal's identity policies.
    Identity,
    /// The principal's permissions boundary.
    Boundary,
}

/// One condition of a statement, or one constraint of a grant.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Condition {
    /// The operator as written, such as `ForAnyValue:StringNotLike`.
    pub(crate) operator: String,
    /// The condition key as written, for display.
    pub(crate) name: String,
    /// The condition key in lowercase, for comparison, because IAM ignores its case.
    pub(crate) key: String,
    pub(crate) values: Vec<String>,
}

impl Condition {
    fn new(operator: &str, name: &str, values: Vec<String>) -> Self {
        Self { operator: operator.to_owned(), name: name.to_owned(), key: name.to_ascii_lowercase(), values }
    }

    /// Returns whether the operator's name contains `word` in any case, as `StringNotLike` contains `not`.
    pub(crate) fn operator_has(&self, word: &str) -> bool {
        let mut windows = self.operator.as_bytes().windows(word.len());
        windows.any(|window| window.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Returns whether the condition holds for the values that it does not list, as with `StringNotEquals`.
    pub(crate) fn is_negated(&self) -> bool {
        self.operator_has("not")
    }

    /// Returns whether the condition holds only if the request has one of its values, which have no wildcards.
    pub(crate) fn is_exact_list(&self) -> bool {
        matches!(self.operator.as_str(), "StringEquals" | "StringLike" | "ArnEquals" | "ArnLike")
            && !self.values.iter().any(|value| value.contains(['*', '?', '$']))
    }

    /// Returns whether the operator treats `*` and `?` in the values as wildcards.
    pub(crate) fn has_wildcards(&self) -> bool {
        self.operator_has("like") || self.operator_has("arn")
    }
}

/// The statement or grant from which a rule was made.
pub(crate) enum Body {
    Statement(Box<Statement>),
    Grant(Arc<Grant>),
}

/// A statement or a grant that covers at least one of [`Operations::examined`].
pub(crate) struct Rule {
    pub(crate) body: Body,
    pub(crate) layer: Layer,
    pub(crate) is_deny: bool,
    /// The actions of [`Operations::examined`] that the rule covers.
    pub(crate) operations: Operations,
    pub(crate) conditions: Vec<Condition>,
    /// The entries of `Resource`. A grant has none, and neither has a statement with `NotResource`.
    pub(crate) resources: Option<Vec<String>>,
    /// The key IDs in `resources`, or `None` if an entry may match a key without ending with its ID. With this set,
    /// `may_cover` can exclude a key without scanning a long list, and `cohorts` can find the principals of a key.
    pub(crate) key_ids: Option<HashSet<KeyId>>,
    /// A number from the [`Interner`] that rules share if their `Resource` or `NotResource` is equal.
    pub(crate) resources_id: usize,
    /// Whether this is a statement with `NotPrincipal` in place of `Principal`.
    pub(crate) has_not_principal: bool,
    /// The lowercase names of the policy variables in the conditions and resources, such as `aws:username`.
    pub(crate) variables: Vec<String>,
    /// Whether `Resource` or `NotResource` has a policy variable.
    pub(crate) has_variable_resource: bool,
    /// A number from the [`Interner`] that rules share if they differ at most in their principals and resources, as a
    /// statement and its copy in another Region do. The *terms* are the layer, effect, actions and conditions. `side`
    /// builds cache keys from this number, so it must cover everything else that can change a decision.
    pub(crate) terms_id: usize,
    /// The resource that holds the rule, and for a statement its position in the policy.
    pub(crate) place: Place,
    /// The rule's name in a sentence, such as `statement 2 of the key policy in eu-west-1`.
    pub(crate) title: String,
}

impl Rule {
    /// Returns the rules of the policy at `place`, whose name in a sentence is `title`. An invalid policy has none.
    pub(crate) fn of_policy(
        policy: &StoredPolicy,
        layer: Layer,
        place: &Place,
        title: &str,
        interner: &Interner,
    ) -> Vec<Rc<Self>> {
        // Each examined operation with its action name in lowercase, such as `kms:decrypt`.
        static ACTIONS: LazyLock<Vec<(GrantOperation, String)>> = LazyLock::new(|| {
            let with_action = |operation| (operation, format!("kms:{operation}").to_ascii_lowercase());
            Operations::examined().iter().map(with_action).collect()
        });

        // Parse the policy twice. The authorizer's statements can match actions and resources, but do not expose their
        // conditions and values, which come from the plain JSON. `index` pairs the two forms of a statement.
        let parsed = policy.parsed(match layer {
            Layer::Key => PolicyKind::Key,
            Layer::Identity => PolicyKind::Identity,
            Layer::Boundary => PolicyKind::Boundary,
        });
        let document: Value = serde_json::from_str(policy.text()).unwrap_or_default();

        let mut rules = Vec::new();
        for (index, statement) in parsed.iter().flat_map(|policy| policy.statements()).enumerate() {
            // Skip a statement that covers no examined action.
            let covered = ACTIONS.iter().filter(|(_, action)| statement.covers_action(action));
            let operations = Operations::from_iter(covered.map(|(operation, _)| *operation));
            if operations.is_empty() {
                continue;
            }

            // Build the rule. Its `terms` include the policy's `Version`, which decides whether `${...}` is a variable
            // or literal text.
            let json = items(&document["Statement"]).get(index).unwrap_or(&Value::Null);
            let is_deny = statement.is_deny();
            let condition_json = json["Condition"].to_string();
            let resource_json = format!("{} {}", json["Resource"], json["NotResource"]);
            let terms = format!("{layer:?} {is_deny} {operations:?} {} {condition_json}", document["Version"]);
            let sid = match json["Sid"].as_str() {
                None | Some("") => String::new(),
                Some(sid) => format!(" ({sid})"),
            };
            rules.push(Rc::new(Self {
                body: Body::Statement(Box::new(statement.clone())),
                layer,
                is_deny,
                operations,
                conditions: conditions_of(json),
                resources: json.get("Resource").map(texts),
                // One entry without a key ID makes this `None`. So does a missing `Resource`, whose one item is null.
                key_ids: items(&json["Resource"]).iter().filter(|entry| may_match_key(entry)).map(key_id_in).collect(),
                resources_id: interner.id(resource_json.clone()),
                has_not_principal: json.get("NotPrincipal").is_some(),
                variables: variables_in(&condition_json).chain(variables_in(&resource_json)).collect(),
                has_variable_resource: resource_json.contains("${"),
                terms_id: interner.id(terms),
                place: Place { statement: Some(index + 1), ..place.clone() },
                title: format!("statement {}{sid} of {title}", index + 1),
            }));
        }
        rules
    }

    /// Returns the rule of a grant, or `None` if it allows none of [`Operations::examined`].
    pub(crate) fn of_grant(grant: &Arc<Grant>, key_arn: &str, interner: &Interner) -> Option<Rc<Self>> {
        let constraints = &grant.terms.constraints;
        let operations = Operations::from_iter(grant.terms.operations.iter().copied()) & Operations::examined();

        // Write the constraints as the conditions that a statement would have. Both kinds of context constraint require
        // their pairs, and `EncryptionContextEquals` also forbids any other context key.
        let equals = |name: &str, value: &String| Condition::new("StringEquals", name, vec![value.clone()]);
        let pairs = constraints.context_equals.iter().chain(&constraints.context_subset).flatten();
        let mut conditions =
            Vec::from_iter(pairs.map(|(name, value)| equals(&format!("kms:EncryptionContext:{name}"), value)));
        conditions.extend(constraints.source_arn.iter().map(|arn| equals("aws:SourceArn", arn)));
        conditions.extend(constraints.context_equals.iter().map(|context| {
            Condition::new("ForAllValues:StringEquals", "kms:EncryptionContextKeys", context.keys().cloned().collect())
        }));

        let rule = Self {
            body: Body::Grant(grant.clone()),
            layer: Layer::Key,
            is_deny: false,
            operations,
            conditions,
            resources: None,
            key_ids: None,
            resources_id: 0,
            has_not_principal: false,
            variables: Vec::new(),
            has_variable_resource: false,
            // The issuer, the account that created the grant, affects whether the grantee needs its own permission too.
            terms_id: interner.id(format!("{} {operations:?} {constraints:?}", grant.issuer)),
            place: Place::of(key_arn),
            // Beside a name, the first eight characters of the ID are enough.
            title: match &grant.terms.name {
                Some(name) => format!("the grant {name} ({:.8})", grant.id.to_string()),
                None => format!("the grant {}", grant.id),
            },
        };
        (!operations.is_empty()).then(|| Rc::new(rule))
    }

    pub(crate) fn statement(&self) -> Option<&Statement> {
        match &self.body {
            Body::Statement(statement) => Some(statement),
            Body::Grant(_) => None,
        }
    }

    /// Returns whether this is a statement with `NotResource` in place of `Resource`.
    pub(crate) fn has_not_resource(&self) -> bool {
        self.statement().is_some() && self.resources.is_none()
    }

    /// Returns false if the rule's resources exclude the KMS key with this ID and ARN, whatever values its policy
    /// variables have. A grant has no resources, and excludes none.
    pub(crate) fn may_cover(&self, id: KeyId, key_arn: &str) -> bool {
        self.key_ids.as_ref().is_none_or(|ids| ids.contains(&id))
            && self.statement().is_none_or(|statement| statement.may_cover_resource(key_arn))
    }

    /// Returns the lowercase condition keys on which the rule depends.
    pub(crate) fn condition_keys(&self) -> impl Iterator<Item = &str> {
        self.conditions.iter().map(|condition| &condition.key).chain(&self.variables).map(String::as_str)
    }
}

/// Returns false for an entry of `Resource` that names an alias, or a resource of another service.
fn may_match_key(resource: &Value) -> bool {
    match Vec::from_iter(resource.as_str().unwrap_or_default().splitn(6, ':'))[..] {
        ["arn", partition, service, _, _, name] if !format!("{partition}{service}").contains(['*', '?', '$']) => {
            service.eq_ignore_ascii_case("kms") && !name.starts_with("alias/")
        }
        _ => true,
    }
}

/// Returns the key ID with which an entry of `Resource` ends.
fn key_id_in(resource: &Value) -> Option<KeyId> {
    let (_, id) = resource.as_str()?.rsplit_once(":key/")?;
    id.parse().ok()
}

/// Returns the conditions in the JSON of a statement, which is null if it could not be read.
fn conditions_of(statement: &Value) -> Vec<Condition> {
    // The authorizer's parser accepts a few documents that `serde_json` rejects. Substitute a made-up condition. The
    // failover check cannot decide a numeric condition on an unknown key, so it reports "unchecked" instead of "ok".
    if statement.is_null() {
        return vec![Condition::new("NumericEquals", "an unreadable condition", Vec::new())];
    }

    let mut conditions = Vec::new();
    for (operator, keys) in statement["Condition"].as_object().into_iter().flatten() {
        for (name, values) in keys.as_object().into_iter().flatten() {
            conditions.push(Condition::new(operator, name, texts(values)));
        }
    }
    conditions
}

/// Returns the entries of a policy element, which is either a list or a single value.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Returns the entries of a policy element as text, also if they are numbers or Booleans.
fn texts(value: &Value) -> Vec<String> {
    let text = |item: &Value| item.as_str().map_or_else(|| item.to_string(), str::to_owned);
    items(value).iter().map(text).collect()
}

/// Returns the lowercase names of the policy variables in a text, such as `aws:username` for `${aws:username, 'x'}`.
pub(crate) fn variables_in(text: &str) -> impl Iterator<Item = String> {
    let names = text.split("${").skip(1).filter_map(|rest| rest.split(['}', ',']).next());
    names.map(|name| name.trim().to_ascii_lowercase())
}
