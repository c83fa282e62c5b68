//! Reads a policy as it is written, without validating it. No decision uses this module.
//!
//! A [`Policy`](super::Policy) matches requests, but keeps neither the text of its values nor an invalid statement.

use serde_json::Value;

use super::statement::inspect::matches_wildcards;

/// The JSON of a policy. The default has no statements.
#[derive(Debug, Default)]
pub struct RawPolicy(Value);

/// The JSON of one statement.
#[derive(Debug, Clone, Copy)]
pub struct RawStatement<'p>(&'p Value);

/// An element of a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the IAM User Guide documents these names")]
pub enum Element {
    Sid,
    Effect,
    Principal,
    NotPrincipal,
    Action,
    NotAction,
    Resource,
    NotResource,
    Condition,
}

impl Element {
    /// Returns the element's name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sid => "Sid",
            Self::Effect => "Effect",
            Self::Principal => "Principal",
            Self::NotPrincipal => "NotPrincipal",
            Self::Action => "Action",
            Self::NotAction => "NotAction",
            Self::Resource => "Resource",
            Self::NotResource => "NotResource",
            Self::Condition => "Condition",
        }
    }
}

impl RawPolicy {
    /// Returns `None` if the text is not JSON.
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().map(Self)
    }

    /// Returns the whole document.
    pub fn json(&self) -> &Value {
        &self.0
    }

    /// Returns the version of the policy language.
    pub fn version(&self) -> Option<&str> {
        self.0["Version"].as_str()
    }

    /// Returns whether `${...}` is a policy variable, and not literal text.
    pub fn supports_variables(&self) -> bool {
        self.version() == Some("2012-10-17")
    }

    /// Returns the statements, in the order of [`Policy::statements`](super::Policy::statements).
    pub fn statements(&self) -> impl Iterator<Item = RawStatement<'_>> {
        one_or_many(&self.0["Statement"]).iter().map(RawStatement)
    }
}

impl<'p> RawStatement<'p> {
    /// A statement without elements.
    pub const EMPTY: Self = Self(&Value::Null);

    /// Returns the whole statement.
    pub fn json(self) -> &'p Value {
        self.0
    }

    /// Returns whether an element is present.
    pub fn has(self, element: Element) -> bool {
        self.0.get(element.name()).is_some()
    }

    /// Returns an element's value, which is null if it is absent.
    pub fn value(self, element: Element) -> &'p Value {
        &self.0[element.name()]
    }

    /// Returns those of an element's entries that are strings.
    pub fn strings(self, element: Element) -> impl Iterator<Item = &'p str> {
        one_or_many(self.value(element)).iter().filter_map(Value::as_str)
    }

    /// Returns whether the effect is Allow.
    pub fn is_allow(self) -> bool {
        self.value(Element::Effect) == "Allow"
    }

    /// Returns whether `Action` or `NotAction` covers an action such as `kms:Decrypt`.
    pub fn covers_action(self, action: &str) -> bool {
        let action = action.to_ascii_lowercase();
        let lists = |element| self.strings(element).any(|it| matches_wildcards(&it.to_ascii_lowercase(), &action));
        if self.has(Element::NotAction) { !lists(Element::NotAction) } else { lists(Element::Action) }
    }

    /// Returns the `AWS` entries of `Principal` and `NotPrincipal`.
    pub fn aws_principals(self) -> impl Iterator<Item = &'p str> {
        [Element::Principal, Element::NotPrincipal]
            .into_iter()
            .flat_map(move |element| one_or_many(&self.value(element)["AWS"]))
            .filter_map(Value::as_str)
    }

    /// Returns the operator, the condition key and the values of each condition.
    pub fn conditions(self) -> impl Iterator<Item = (&'p str, &'p str, Vec<String>)> {
        let fields = |value: &'p Value| value.as_object().into_iter().flatten();
        fields(self.value(Element::Condition)).flat_map(move |(operator, keys)| {
            fields(keys).map(move |(key, values)| (operator.as_str(), key.as_str(), condition_values(values)))
        })
    }
}

/// Returns a condition's values as text, also if they are numbers, Booleans or null.
fn condition_values(values: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    values.as_array().map_or_else(|| vec![text(values)], |values| values.iter().map(text).collect())
}

/// Returns the entries of a list, or else the value as the only entry. An absent value has none.
pub fn one_or_many(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(entries) => entries,
        one => std::slice::from_ref(one),
    }
}
