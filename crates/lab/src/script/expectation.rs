//! The expected outcomes of a script's call, which follow its `=>`, and the comparison of values. A *member* is a field
//! of a KMS response, as in the service model.

use keyrum_server::protocol::model::{Model, ShapeKind};
use keyrum_types::key_id_of;
use serde_json::Value;

use super::identity_calls::{self, IdentityOperation};
use super::values::{MemberPath, Scope, Template, unknown_name_error};
use crate::experiment::Outcome;

/// The name under which a script compares an error's message.
const ERROR_MESSAGE: &str = "message";

/// One acceptable outcome of a call.
#[derive(Debug, PartialEq)]
pub(super) enum OutcomePattern {
    /// The call succeeds, and its response satisfies all of these conditions.
    Success(Vec<Condition>),
    /// The call fails with this error, and its message satisfies all of these conditions.
    Error(String, Vec<Condition>),
    OutcomeClass(OutcomeClass),
}

/// A class of outcomes that a script can expect instead of one particular error. `Rejected` is any client error from
/// KMS, and `Unavailable` means either `NotExecuted` or `Unknown`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum OutcomeClass {
    Rejected,
    Unavailable,
    NotExecuted,
    Unknown,
    Any,
}

/// The name of each class of outcomes in a script.
const OUTCOME_CLASSES: [(&str, OutcomeClass); 5] = [
    ("rejected", OutcomeClass::Rejected),
    ("unavailable", OutcomeClass::Unavailable),
    ("not-executed", OutcomeClass::NotExecuted),
    ("unknown", OutcomeClass::Unknown),
    ("any", OutcomeClass::Any),
];

/// A comparison of a response member with a value, such as `KeyState=Enabled`.
#[derive(Debug, PartialEq)]
pub(super) struct Condition {
    pub(super) member: MemberPath,
    pub(super) comparison: Comparison,
    pub(super) value: Template,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Comparison {
    Equal,
    Unequal,
    Less,
    AtMost,
    Greater,
    AtLeast,
    Contains,
}

/// The sign of each comparison. A sign precedes any sign that is a prefix of it, so that the first match is the
/// longest.
const COMPARISONS: [(&str, Comparison); 8] = [
    ("!=", Comparison::Unequal),
    ("<=", Comparison::AtMost),
    (">=", Comparison::AtLeast),
    ("==", Comparison::Equal),
    ("=", Comparison::Equal),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
    ("~", Comparison::Contains),
];

impl OutcomePattern {
    /// Parses one of the alternatives that `or` separates: `ok`, a class of outcomes, an error's name with conditions on
    /// its message, or conditions on the response of `operation`. `scope` has the variables that conditions may use.
    pub(super) fn parse(words: &[String], operation: &str, scope: &Scope) -> Result<Self, String> {
        let of_response = |path: &str| MemberPath::of_response(operation, path);
        let (errors, category) = match IdentityOperation::named(operation) {
            Some(_) => (identity_calls::ERRORS.to_vec(), "result or error of IAM or STS"),
            None => (keyrum_server::kms_error_names().collect(), "result or KMS error"),
        };
        match words {
            [] => Err("an expected result is missing; write ok, an error's name or Member=value".to_owned()),
            [ok, rest @ ..] if ok == "ok" => Condition::parse_all(rest, of_response, scope).map(Self::Success),
            [error, rest @ ..] if errors.contains(&error.as_str()) => {
                let conditions = Condition::parse_all(rest, error_member, scope)?;
                Ok(Self::Error(error.clone(), conditions))
            }
            [word] if Comparison::split(word).is_none() => {
                let class = OUTCOME_CLASSES.iter().find(|(name, _)| name == word);
                class.map(|(_, class)| Self::OutcomeClass(*class)).ok_or_else(|| {
                    let known = errors.into_iter().chain(OUTCOME_CLASSES.map(|(name, _)| name)).chain(["ok"]);
                    unknown_name_error(category, word, known)
                })
            }
            _ => Condition::parse_all(words, of_response, scope).map(Self::Success),
        }
    }

    /// Returns whether an outcome matches the pattern, ignoring the pattern's conditions.
    pub(super) fn matches_outcome(&self, outcome: &Outcome) -> bool {
        match (self, outcome) {
            (Self::Error(name, _), _) => outcome.error() == Some(name),
            (Self::Success(_), Outcome::Done(_))
            | (Self::OutcomeClass(OutcomeClass::Any), _)
            | (Self::OutcomeClass(OutcomeClass::Rejected), Outcome::Refused { .. })
            | (Self::OutcomeClass(OutcomeClass::Unavailable | OutcomeClass::NotExecuted), Outcome::NotDone(_))
            | (Self::OutcomeClass(OutcomeClass::Unavailable | OutcomeClass::Unknown), Outcome::Unknown(_)) => true,
            _ => false,
        }
    }

    pub(super) fn conditions(&self) -> &[Condition] {
        match self {
            Self::Success(conditions) | Self::Error(_, conditions) => conditions,
            Self::OutcomeClass(_) => &[],
        }
    }
}

/// Returns the message of the error that a call received, or the reason why it received none. Returns `None` for a
/// success.
pub(super) fn error_message(outcome: &Outcome) -> Option<&str> {
    match outcome {
        Outcome::Done(_) => None,
        Outcome::Refused { message, .. } => Some(message.as_str()),
        Outcome::NotDone(cause) | Outcome::Unknown(cause) => Some(cause.message()),
    }
}

/// Returns the only member of an error, its message.
fn error_member(path: &str) -> Result<MemberPath, String> {
    if path != ERROR_MESSAGE {
        return Err(format!(
            "an error has no member `{path}`; write {ERROR_MESSAGE}=\"TEXT\" or {ERROR_MESSAGE}~\"PART\""
        ));
    }
    Ok(MemberPath { path: vec![path.to_owned()], shape: None })
}

impl Condition {
    /// Parses words of the form `Member=value`. `find_member` resolves the left side.
    fn parse_all(
        words: &[String],
        find_member: impl Fn(&str) -> Result<MemberPath, String>,
        scope: &Scope,
    ) -> Result<Vec<Self>, String> {
        let parse = |word: &String| {
            let terms = Comparison::split(word).filter(|(path, ..)| !path.is_empty());
            let (path, comparison, value) = terms.ok_or_else(|| {
                format!("expected Member=value without spaces, but found `{word}`; separate alternatives with `or`")
            })?;
            let member = find_member(path)?;
            let value = comparison.parse_operand(value, &member, scope)?;
            Ok(Self { member, comparison, value })
        };
        words.iter().map(parse).collect()
    }

    /// Returns the value that the condition tests: a member of the response, or the error's message.
    pub(super) fn actual(&self, outcome: &Outcome) -> Value {
        outcome.response().map_or_else(|| error_message(outcome).into(), |response| self.member.select(response))
    }
}

impl Comparison {
    /// Splits a text at its first comparison sign, into the left side, the comparison and the right side.
    pub(super) fn split(text: &str) -> Option<(&str, Self, &str)> {
        let (left, rest) = text.split_at(text.find(['!', '<', '>', '=', '~'])?);
        let (sign, comparison) = COMPARISONS.iter().find(|(sign, _)| rest.starts_with(sign))?;
        Some((left.trim(), *comparison, rest[sign.len()..].trim()))
    }

    /// Returns the comparison's sign for messages. `Equal` has two signs, and is shown as `=`.
    pub(super) fn sign(self) -> &'static str {
        let entry = COMPARISONS.iter().rfind(|(_, comparison)| *comparison == self);
        entry.expect("every comparison has a sign").0
    }

    /// Describes the values that satisfy the comparison with `operand`.
    pub(super) fn describe_allowed(self, operand: &str) -> String {
        let words = match self {
            Self::Equal => "",
            Self::Unequal => "anything but ",
            Self::Less => "less than ",
            Self::AtMost => "at most ",
            Self::Greater => "more than ",
            Self::AtLeast => "at least ",
            Self::Contains => "a value that contains ",
        };
        format!("{words}{operand}")
    }

    /// Parses the value that a member is compared with. Fails if the member's type does not support this comparison.
    pub(super) fn parse_operand(self, word: &str, member: &MemberPath, scope: &Scope) -> Result<Template, String> {
        if word.starts_with(['!', '<', '>', '=', '~']) {
            return Err(format!("`{}{}` is not a sign; use =, !=, <, <=, >, >= or ~", self.sign(), &word[..1]));
        }
        // Equality works for every type. The other comparisons need a number, a timestamp, a list or a member of
        // unknown type, and `~` also works for text.
        let member_kind = member.shape.map(|shape| &Model::get().shape(shape).kind);
        match (self, member_kind) {
            (Self::Equal | Self::Unequal, _)
            | (_, None | Some(ShapeKind::Integer | ShapeKind::Timestamp | ShapeKind::List(_)))
            | (Self::Contains, Some(ShapeKind::Text)) => {}
            _ => {
                return Err(format!("{} cannot be compared with `{}`; use = or !=", member.name(), self.sign()));
            }
        }
        let value = Template::parse(word, member, scope)?;
        if self != Self::Contains {
            value.check_enumeration()?;
        }
        Ok(value)
    }

    /// Returns whether the comparison holds. If `actual` is a list and `expected` is not, it is enough that one item
    /// satisfies the comparison, except that `!=` requires every item to differ.
    pub(super) fn holds(self, actual: &Value, expected: &Value) -> bool {
        let numbers = actual.as_f64().zip(expected.as_f64());
        match (self, actual, expected) {
            (Self::Unequal, ..) => !Self::Equal.holds(actual, expected),
            (Self::Contains, Value::Array(items), Value::Array(expected_items)) => {
                expected_items.iter().all(|item| items.contains(item))
            }
            (_, Value::Array(items), _) if !expected.is_array() => items.iter().any(|item| self.holds(item, expected)),
            // A key's ARN counts as equal to its ID, because responses use either form.
            (Self::Equal, Value::String(one), Value::String(other)) => {
                let is_arn_of = |arn: &str, id: &str| key_id_of(arn) == Some(id);
                one == other || is_arn_of(one, other) || is_arn_of(other, one)
            }
            (Self::Equal, ..) => numbers.map_or(actual == expected, |(one, other)| one == other),
            (Self::Contains, ..) => {
                actual.as_str().zip(expected.as_str()).is_some_and(|(text, fragment)| text.contains(fragment))
            }
            (Self::Less, ..) => numbers.is_some_and(|(one, other)| one < other),
            (Self::AtMost, ..) => numbers.is_some_and(|(one, other)| one <= other),
            (Self::Greater, ..) => numbers.is_some_and(|(one, other)| one > other),
            (Self::AtLeast, ..) => numbers.is_some_and(|(one, other)| one >= other),
        }
    }
}
