//! Converts policy statements and grants to one form, the *rule*.
//!
//! For example, a grant of Decrypt with the constraint `EncryptionContextSubset: {"tenant": "a"}` becomes an Allow rule
//! with one [`Condition`]: `StringEquals` of `kms:EncryptionContext:tenant` and `a`. A statement with that condition
//! yields the same `Condition`, so the `derive` module chooses requests for both in one way. A rule only suggests
//! requests. Whether one is allowed is decided by the real authorizer, `keyrum_authz`.

use std::collections::{BTreeMap, HashSet};
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use keyrum_authz::{Element, NamedPrincipal, PolicyKind, RawPolicy, RawStatement, Statement};
use keyrum_state::{Grant, GrantConstraints, StoredPolicy};
use keyrum_types::{AccountId, ArnParts, GrantOperation, KeyId, key_id_of};

use crate::interner::{Interner, ResourcesId, TermsId};
use crate::operations::Operations;
use crate::place::Place;

/// The part of authorization to which a rule belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Layer {
    /// The key policy and the grants.
    Key,
    /// The principal's identity policies.
    Identity,
    /// The principal's permissions boundary.
    Boundary,
    /// The service control policies of the principal's account.
    ServiceControl,
    /// The resource control policies of the key's account.
    ResourceControl,
}

impl Layer {
    /// Returns whether the layer is an organization's, and so is not the principal's or the key's own.
    pub(crate) fn is_control(self) -> bool {
        matches!(self, Self::ServiceControl | Self::ResourceControl)
    }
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

    /// Stands for the conditions of a document that the authorizer's parser accepts, but `serde_json` rejects. The
    /// check cannot decide a numeric condition on an unknown key, so the result is unchecked instead of ok.
    fn unreadable() -> Self {
        Self::new("NumericEquals", "an unreadable condition", Vec::new())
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

    /// Returns whether a value has a policy variable.
    pub(crate) fn has_variable(&self) -> bool {
        self.values.iter().any(|value| value.contains("${"))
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

/// A rule without its principals and resources. Cache keys are built from it, so it must have everything else that can
/// change a decision.
#[derive(PartialEq, Eq, Hash)]
pub(crate) enum Terms {
    Statement {
        layer: Layer,
        is_deny: bool,
        operations: Operations,
        /// Decides whether `${...}` is a variable or literal text.
        policy_version: Option<String>,
        condition_json: String,
    },
    Grant {
        /// Affects whether the grantee needs its own permission too.
        issuer: AccountId,
        operations: Operations,
        context_equals: Option<BTreeMap<String, String>>,
        context_subset: Option<BTreeMap<String, String>>,
        source_arn: Option<String>,
    },
}

/// The JSON of a statement's `Resource` and `NotResource`.
pub(crate) type Resources = [String; 2];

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
    /// The key IDs in `resources`, or `None` if an entry may match a key without ending with its ID. It saves scanning
    /// a long list.
    pub(crate) key_ids: Option<HashSet<KeyId>>,
    pub(crate) resources_id: Option<ResourcesId>,
    pub(crate) has_not_principal: bool,
    /// The lowercase names of the policy variables in the conditions and resources, such as `aws:username`.
    pub(crate) variables: Vec<String>,
    /// Whether `Resource` or `NotResource` has a policy variable.
    pub(crate) has_variable_resource: bool,
    pub(crate) terms_id: TermsId,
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
        static ACTIONS: LazyLock<Vec<(GrantOperation, String)>> = LazyLock::new(|| {
            let with_action = |operation| (operation, format!("kms:{operation}").to_ascii_lowercase());
            Operations::examined().iter().map(with_action).collect()
        });

        // The authorizer's statements match actions and resources, but only the raw ones expose their values.
        let parsed = policy.parsed(match layer {
            Layer::Key => PolicyKind::Key,
            Layer::Identity => PolicyKind::Identity,
            Layer::Boundary => PolicyKind::Boundary,
            Layer::ServiceControl => PolicyKind::ServiceControl,
            Layer::ResourceControl => PolicyKind::ResourceControl,
        });
        let document = RawPolicy::parse(policy.text()).unwrap_or_default();
        let raw_statements = Vec::from_iter(document.statements());

        let mut rules = Vec::new();
        for (index, statement) in parsed.iter().flat_map(|policy| policy.statements()).enumerate() {
            let covered = ACTIONS.iter().filter(|(_, action)| statement.covers_action(action));
            let operations = Operations::from_iter(covered.map(|(operation, _)| *operation));
            if operations.is_empty() {
                continue;
            }

            let (raw, conditions) = match raw_statements.get(index) {
                Some(&raw) => (raw, conditions_of(raw)),
                None => (RawStatement::EMPTY, vec![Condition::unreadable()]),
            };
            let resources =
                raw.has(Element::Resource).then(|| Vec::from_iter(raw.strings(Element::Resource).map(str::to_owned)));
            let condition_json = raw.value(Element::Condition).to_string();
            let resource_json = [Element::Resource, Element::NotResource].map(|element| raw.value(element).to_string());
            let variables =
                [&condition_json].into_iter().chain(&resource_json).flat_map(|json| variables_in(json)).collect();

            let is_deny = statement.is_deny();
            let policy_version = document.version().map(str::to_owned);
            let terms = Terms::Statement { layer, is_deny, operations, policy_version, condition_json };
            let sid = match raw.value(Element::Sid).as_str() {
                None | Some("") => String::new(),
                Some(sid) => format!(" ({sid})"),
            };
            rules.push(Rc::new(Self {
                body: Body::Statement(Box::new(statement.clone())),
                layer,
                is_deny,
                operations,
                conditions,
                key_ids: resources.as_deref().and_then(key_ids_in),
                resources,
                has_not_principal: raw.has(Element::NotPrincipal),
                variables,
                has_variable_resource: resource_json.iter().any(|json| json.contains("${")),
                resources_id: Some(interner.resources_id(resource_json)),
                terms_id: interner.terms_id(terms),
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

        let GrantConstraints { context_equals, context_subset, source_arn } = constraints.clone();
        let terms = Terms::Grant { issuer: grant.issuer, operations, context_equals, context_subset, source_arn };
        let rule = Self {
            body: Body::Grant(grant.clone()),
            layer: Layer::Key,
            is_deny: false,
            operations,
            conditions,
            resources: None,
            key_ids: None,
            resources_id: None,
            has_not_principal: false,
            variables: Vec::new(),
            has_variable_resource: false,
            terms_id: interner.terms_id(terms),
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

    /// Returns whether this is a statement with the principal `*`, or with `NotPrincipal`.
    pub(crate) fn names_everyone(&self) -> bool {
        self.has_not_principal
            || self.statement().is_some_and(|statement| statement.named_principals().contains(&NamedPrincipal::Anyone))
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
fn may_match_key(resource: &str) -> bool {
    match ArnParts::parse(resource) {
        Some(ArnParts { partition, service, resource: name, .. })
            if !format!("{partition}{service}").contains(['*', '?', '$']) =>
        {
            service.eq_ignore_ascii_case("kms") && !name.starts_with("alias/")
        }
        _ => true,
    }
}

fn key_ids_in(resources: &[String]) -> Option<HashSet<KeyId>> {
    resources
        .iter()
        .filter(|resource| may_match_key(resource))
        .map(|resource| key_id_of(resource)?.parse().ok())
        .collect()
}

fn conditions_of(statement: RawStatement<'_>) -> Vec<Condition> {
    statement.conditions().map(|(operator, name, values)| Condition::new(operator, name, values)).collect()
}

/// Returns the lowercase names of the policy variables in a text, such as `aws:username` for `${aws:username, 'x'}`.
pub(crate) fn variables_in(text: &str) -> impl Iterator<Item = String> {
    let names = text.split("${").skip(1).filter_map(|rest| rest.split(['}', ',']).next());
    names.map(|name| name.trim().to_ascii_lowercase())
}
