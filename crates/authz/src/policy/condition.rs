//! Parses the `Condition` element of a statement, and evaluates its operators against a request.
//!
//! Source: IAM User Guide, "IAM JSON policy elements: Condition operators" and "Set operators for multi-valued context
//! keys".

use std::cmp::Ordering;
use std::net::IpAddr;

use keyrum_types::unicode::Quoted;

use crate::policy::error::{MalformedPolicy, syntax};
use crate::policy::json::Json;
use crate::policy::pattern::{ArnPattern, Case, InvalidValue, Literal, Pattern};
use crate::policy::typed_values::{Decimal, IpRange, Timestamp};
use crate::request::ConditionValues;
use crate::request_view::RequestView;

/// A test of one condition key with one operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Condition {
    /// The operator as written in the policy.
    pub(crate) operator: Box<str>,
    /// The condition key, in lowercase.
    pub(crate) key: Box<str>,
    set_operator: SetOperator,
    negated: bool,
    if_exists: bool,
    test: Test,
}

/// The operator's prefix, which determines how many of the request's values must pass the test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetOperator {
    /// No prefix: the condition key is expected to have a single value.
    Single,
    /// `ForAllValues:`
    ForAllValues,
    /// `ForAnyValue:`
    ForAnyValue,
}

/// The non-negated form of an operator, with the policy's values. A request value passes if it matches any of them.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Test {
    Equals(Case, Box<[Literal]>),
    Like(Box<[Pattern]>),
    Number(Comparison, Box<[Box<str>]>),
    Date(Comparison, Box<[Timestamp]>),
    Bool(Box<[bool]>),
    /// The values, in Base64.
    Binary(Box<[Box<str>]>),
    Address(Box<[IpRange]>),
    Arn(Box<[ArnPattern]>),
    /// The `Null` operator. `true` requires the key to be absent, and `false` requires it to be present.
    Null(Box<[bool]>),
}

/// The required order of the request's value relative to the policy's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Equal => order.is_eq(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
        }
    }
}

/// The options for parsing a policy's conditions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConditionOptions {
    /// Whether the policy's `Version` supports policy variables.
    pub(crate) supports_variables: bool,
    /// Whether this is a key policy. Like AWS KMS, Keyrum then rejects overly permissive conditions, which would
    /// unintentionally be true when their condition key is absent.
    pub(crate) is_key_policy: bool,
}

/// The names of the operators, without a set operator and `IfExists`.
const OPERATORS: &str = "StringEquals StringNotEquals StringEqualsIgnoreCase StringNotEqualsIgnoreCase StringLike \
    StringNotLike NumericEquals NumericNotEquals NumericLessThan NumericLessThanEquals NumericGreaterThan \
    NumericGreaterThanEquals DateEquals DateNotEquals DateLessThan DateLessThanEquals DateGreaterThan \
    DateGreaterThanEquals Bool BinaryEquals IpAddress NotIpAddress ArnEquals ArnLike ArnNotEquals ArnNotLike Null";

/// Parses a statement's `Condition` element.
pub(crate) fn parse(value: &Json, options: ConditionOptions) -> Result<Box<[Condition]>, MalformedPolicy> {
    let Json::Object(operators) = value else {
        return Err(syntax("Condition is not an object"));
    };
    let mut conditions = Vec::new();
    for (operator, keys) in operators {
        let Json::Object(keys) = keys else {
            return Err(syntax(format!("{operator} is not an object")));
        };
        for (key, values) in keys {
            conditions.push(Condition::parse(operator, key, values, options)?);
        }
    }
    Ok(conditions.into())
}

impl Condition {
    /// Parses the test of one condition key. `operator` has the form `[ForAllValues:|ForAnyValue:]<name>[IfExists]`, in
    /// any case.
    fn parse(operator: &str, key: &str, values: &Json, options: ConditionOptions) -> Result<Self, MalformedPolicy> {
        let unknown = || syntax(format!("there is no condition operator {operator}"));
        let name = operator.to_ascii_lowercase();
        let (set_operator, name) = match name.split_once(':') {
            None => (SetOperator::Single, name.as_str()),
            Some(("forallvalues", name)) => (SetOperator::ForAllValues, name),
            Some(("foranyvalue", name)) => (SetOperator::ForAnyValue, name),
            Some(_) => return Err(unknown()),
        };
        let (if_exists, name) = match name.strip_suffix("ifexists") {
            None => (false, name),
            Some(name) => (true, name),
        };
        if name == "null" && (if_exists || set_operator != SetOperator::Single) {
            return Err(unknown());
        }

        let lower_key = key.to_ascii_lowercase();
        let is_overly_permissive = match set_operator {
            SetOperator::Single => false,
            SetOperator::ForAllValues => {
                lower_key.starts_with("kms:encryptioncontext:") || lower_key.starts_with("aws:requesttag/")
            }
            SetOperator::ForAnyValue => lower_key.starts_with("kms:encryptioncontext:"),
        };
        if is_overly_permissive && options.is_key_policy {
            return Err(MalformedPolicy::OverlyPermissiveCondition {
                operator: operator.to_owned(),
                key: key.to_owned(),
            });
        }

        let texts = scalar_values(values).ok_or_else(|| syntax(format!("the values of {key} are not texts")))?;
        let invalid_value = |text: &str| syntax(format!("{operator} cannot be compared with {}", Quoted(text)));
        let (negated, test) = parse_test(name, &texts, options.supports_variables)
            .ok_or_else(unknown)?
            .map_err(|text| invalid_value(&text))?;
        Ok(Self { operator: operator.into(), key: lower_key.into(), set_operator, negated, if_exists, test })
    }

    /// Rejects an operator that is written in another case than the IAM User Guide's.
    pub(crate) fn check_operator_case(&self) -> Result<(), MalformedPolicy> {
        let operator = &*self.operator;
        let name = operator.trim_prefix("ForAllValues:").trim_prefix("ForAnyValue:").trim_suffix("IfExists");
        if OPERATORS.split(' ').any(|known| known == name) {
            return Ok(());
        }
        Err(syntax(format!("unknown condition operator {operator}; operators are case-sensitive")))
    }

    /// Returns whether the request meets the condition. `deny` is true in a Deny statement, where an undefined result
    /// must not make a negated condition false.
    pub(crate) fn holds(&self, view: &RequestView<'_>, is_deny: bool) -> bool {
        let values = view.values(&self.key);
        let values = match &values {
            None => &[][..],
            Some(ConditionValues::One(value)) => std::slice::from_ref(value),
            Some(ConditionValues::Many(values)) => &values[..],
        };

        if let Test::Null(absent) = &self.test {
            return absent.contains(&values.is_empty());
        }
        // The request lacks the key. A negated operator is then true, and so is `ForAllValues`, vacuously.
        if values.is_empty() {
            return self.if_exists
                || match self.set_operator {
                    SetOperator::Single => self.negated,
                    SetOperator::ForAllValues => true,
                    SetOperator::ForAnyValue => false,
                };
        }

        let passes = |value: &str| match self.test.matches(value, view) {
            Some(matches) => matches != self.negated,
            // A variable has no value, so the policy's value matches nothing. A negated condition is then true in a
            // Deny, but an Allow must not depend on the missing value.
            None => self.negated && is_deny,
        };
        let mut values = values.iter();
        match self.set_operator {
            SetOperator::ForAllValues => values.all(|value| passes(value)),
            SetOperator::ForAnyValue => values.any(|value| passes(value)),
            // Deviation: it is not known how AWS evaluates a single-valued operator on a key with several values. In
            // Keyrum, an Allow requires all values to pass, and a Deny requires only one.
            SetOperator::Single if is_deny => values.any(|value| passes(value)),
            SetOperator::Single => values.all(|value| passes(value)),
        }
    }
}

/// Converts a string, number or boolean, or an array of them, to strings.
fn scalar_values(values: &Json) -> Option<Vec<&str>> {
    values.items().iter().map(scalar).collect()
}

fn scalar(value: &Json) -> Option<&str> {
    match value {
        Json::Text(text) | Json::Number(text) => Some(text),
        Json::Bool(true) => Some("true"),
        Json::Bool(false) => Some("false"),
        Json::Null | Json::List(_) | Json::Object(_) => None,
    }
}

/// Parses the test of an operator, given its lowercase name, and also returns whether the operator is negated.
///
/// Returns `None` for an unknown operator. The error is the first value that does not have the operator's type.
fn parse_test(name: &str, texts: &[&str], supports_variables: bool) -> Option<Result<(bool, Test), String>> {
    let (negated, name) = match name {
        "stringnotequals" => (true, "stringequals"),
        "stringnotequalsignorecase" => (true, "stringequalsignorecase"),
        "stringnotlike" => (true, "stringlike"),
        "numericnotequals" => (true, "numericequals"),
        "datenotequals" => (true, "dateequals"),
        "notipaddress" => (true, "ipaddress"),
        "arnnotequals" | "arnnotlike" => (true, "arnequals"),
        name => (false, name),
    };

    // Parses the rest of an operator's name after the prefix `kind`, which is `numeric` or `date`.
    let comparison_after = |kind: &str| {
        Some(match name.strip_prefix(kind)? {
            "equals" => Comparison::Equal,
            "lessthan" => Comparison::Less,
            "lessthanequals" => Comparison::LessOrEqual,
            "greaterthan" => Comparison::Greater,
            "greaterthanequals" => Comparison::GreaterOrEqual,
            _ => return None,
        })
    };

    let literal = |text: &str| Literal::parse(text, supports_variables);
    let test = match name {
        "stringequals" => parse_all(texts, literal).map(|values| Test::Equals(Case::Sensitive, values)),
        "stringequalsignorecase" => parse_all(texts, literal).map(|values| Test::Equals(Case::Insensitive, values)),
        "stringlike" => {
            parse_all(texts, |text| check_pattern_cost(text).and_then(|()| Pattern::parse(text, supports_variables)))
                .map(Test::Like)
        }
        "arnequals" | "arnlike" => {
            parse_all(texts, |text| check_pattern_cost(text).and_then(|()| ArnPattern::parse(text, supports_variables)))
                .map(Test::Arn)
        }
        "bool" => parse_all(texts, |text| parse_bool(text).ok_or(InvalidValue)).map(Test::Bool),
        "null" => parse_all(texts, |text| parse_bool(text).ok_or(InvalidValue)).map(Test::Null),
        "binaryequals" => parse_all(texts, |text| Ok(text.into())).map(Test::Binary),
        "ipaddress" => parse_all(texts, |text| IpRange::parse(text).ok_or(InvalidValue)).map(Test::Address),
        _ => {
            if let Some(compare) = comparison_after("numeric") {
                let number = |text: &str| match Decimal::parse(text) {
                    Some(_) => Ok(text.into()),
                    None => Err(InvalidValue),
                };
                parse_all(texts, number).map(|numbers| Test::Number(compare, numbers))
            } else {
                let compare = comparison_after("date")?;
                parse_all(texts, |text| Timestamp::parse(text).ok_or(InvalidValue))
                    .map(|timestamps| Test::Date(compare, timestamps))
            }
        }
    };
    Some(test.map(|test| (negated, test)))
}

/// Parses every value. The error is the first value that cannot be parsed.
fn parse_all<T>(texts: &[&str], parse_value: impl Fn(&str) -> Result<T, InvalidValue>) -> Result<Box<[T]>, String> {
    texts.iter().map(|text| parse_value(text).map_err(|InvalidValue| (*text).to_owned())).collect()
}

/// The maximum number of `?` wildcards between two `*` wildcards. Searching for such a segment takes that many steps
/// per character of a request's value, so a larger number could keep a node busy for a second.
const QUESTION_MARKS_MAX: usize = 64;

/// Rejects a pattern with more than `QUESTION_MARKS_MAX` `?` wildcards between two `*` wildcards.
///
/// Deviation: a pattern that could keep a node busy is rejected.
fn check_pattern_cost(text: &str) -> Result<(), InvalidValue> {
    let is_expensive = |part: &str| part.matches('?').count() > QUESTION_MARKS_MAX;
    if text.split('*').any(is_expensive) {
        return Err(InvalidValue);
    }
    Ok(())
}

fn parse_bool(text: &str) -> Option<bool> {
    if text.eq_ignore_ascii_case("true") {
        Some(true)
    } else if text.eq_ignore_ascii_case("false") {
        Some(false)
    } else {
        None
    }
}

impl Test {
    /// Returns whether a request's value matches any of the policy's values, or `None` if none matches and a variable
    /// has no value. A value that does not have the operator's type matches nothing.
    fn matches(&self, value: &str, view: &RequestView<'_>) -> Option<bool> {
        match self {
            Self::Equals(case, literals) => any_match(literals, |literal| literal.equals(value, *case, view)),
            Self::Like(patterns) => any_match(patterns, |pattern| pattern.matches(value, view)),
            Self::Arn(patterns) => any_match(patterns, |pattern| pattern.matches(value, view)),
            Self::Number(compare, numbers) => Some(Decimal::parse(value).is_some_and(|value| {
                let order = |number| Decimal::parse(number).map(|number| value.cmp(&number));
                (numbers.iter()).any(|number| order(number).is_some_and(|o| compare.holds(o)))
            })),
            Self::Date(compare, timestamps) => Some(
                Timestamp::parse(value)
                    .is_some_and(|value| timestamps.iter().any(|timestamp| compare.holds(value.cmp(timestamp)))),
            ),
            Self::Bool(booleans) => Some(parse_bool(value).is_some_and(|value| booleans.contains(&value))),
            Self::Binary(values) => Some(values.iter().any(|other| **other == *value)),
            Self::Address(ranges) => {
                Some(value.parse::<IpAddr>().is_ok_and(|address| ranges.iter().any(|range| range.contains(address))))
            }
            // `Condition::holds` evaluates `Null` itself.
            Self::Null(_) => Some(false),
        }
    }
}

/// Returns `Some(true)` if any item matches. Otherwise returns `None` if the result for some item is undefined.
fn any_match<T>(items: &[T], matches: impl Fn(&T) -> Option<bool>) -> Option<bool> {
    let mut is_defined = true;
    for item in items {
        match matches(item) {
            Some(true) => return Some(true),
            Some(false) => {}
            None => is_defined = false,
        }
    }
    is_defined.then_some(false)
}
