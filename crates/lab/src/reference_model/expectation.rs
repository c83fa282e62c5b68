//! States which outcomes the model allows for a call, and compares a response with the expected one.

use serde_json::{Value, json};

use crate::experiment::Outcome;

/// How far a date may be from the model's, which does not know when exactly a node has read its clock.
const DATE_TOLERANCE_SECONDS: f64 = 20.0;

/// Every date is later than this many seconds since 1970, and every other number is smaller.
const DATE_SECONDS_MIN: f64 = 1e9;

/// The errors that a request may get.
#[derive(Debug, Default)]
pub(super) struct Errors {
    allowed: Vec<&'static str>,
    must_fail: bool,
}

impl Errors {
    /// Returns the expectation that a request fails with this error.
    pub(super) fn only(error: &'static str) -> Self {
        Self { allowed: vec![error], must_fail: true }
    }

    /// Notes that the request must fail if it has a problem, for which this is the error.
    pub(super) fn when(&mut self, has_problem: bool, error: &'static str) -> &mut Self {
        self.must_fail |= has_problem;
        self.tolerate(has_problem, error)
    }

    /// Allows an error under a condition, without requiring it.
    pub(super) fn tolerate(&mut self, condition: bool, error: &'static str) -> &mut Self {
        if condition {
            self.allowed.push(error);
        }
        self
    }

    pub(super) fn must_fail(&self) -> bool {
        self.must_fail
    }

    pub(super) fn may_fail(&self) -> bool {
        !self.allowed.is_empty()
    }

    /// Returns whether no error is allowed by both expectations.
    pub(super) fn is_disjoint(&self, other: &Self) -> bool {
        self.allowed.iter().all(|error| !other.allowed.contains(error))
    }

    /// Returns the response, or `None` for an allowed error. Fails with what was expected instead.
    pub(super) fn judge(&self, outcome: Outcome) -> Result<Option<Value>, String> {
        let is_allowed = outcome.error().is_some_and(|error| self.allowed.contains(&error));
        match outcome {
            Outcome::Done(response) if !self.must_fail => Ok(Some(response)),
            Outcome::Refused { .. } | Outcome::NotDone(_) if is_allowed => Ok(None),
            _ if self.must_fail => Err(format!("expected {}", self.allowed.join(" or "))),
            _ => Err("expected success".to_owned()),
        }
    }
}

/// Returns a time in milliseconds as the API writes it.
pub(super) fn date(ms: u64) -> Value {
    json!(ms as f64 / 1000.0)
}

/// Describes the first place at which `actual` differs from `expected`.
///
/// An expected object lists only the members that matter, and `null` for one that must be absent. Lists must have the
/// same length and order.
pub(super) fn difference(actual: &Value, expected: &Value) -> Option<String> {
    let is_equal = match (actual, expected) {
        (Value::Object(_), Value::Object(members)) => {
            let differs = |(name, member): (&String, _)| Some(format!(".{name}{}", difference(&actual[name], member)?));
            return members.iter().find_map(differs);
        }
        (Value::Array(items), Value::Array(expected_items)) if items.len() == expected_items.len() => {
            let differs = |(nth, (item, expected))| Some(format!("[{nth}]{}", difference(item, expected)?));
            return items.iter().zip(expected_items).enumerate().find_map(differs);
        }
        _ => match actual.as_f64().zip(expected.as_f64()) {
            Some((actual, expected)) if expected > DATE_SECONDS_MIN => {
                (actual - expected).abs() < DATE_TOLERANCE_SECONDS
            }
            _ => actual == expected,
        },
    };
    (!is_equal).then(|| format!(" is {:.600} instead of {:.600}", actual.to_string(), expected.to_string()))
}

/// Sorts the items of a list by one of their members, or else by themselves.
pub(super) fn sorted(items: impl IntoIterator<Item = Value>, member: &str) -> Value {
    let mut items = Vec::from_iter(items);
    items.sort_by_cached_key(|item| item.get(member).unwrap_or(item).to_string());
    items.into()
}

/// Returns a member's text, which is empty if the member is absent.
pub(super) fn text(member: &Value) -> String {
    member.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a comparison that overlooks a member that must be absent, an extra item, or a date that is an hour off.
    #[test]
    fn only_unlisted_members_and_seconds_are_ignored() {
        let actual = json!({ "At": 1_800_000_000.5, "Items": [{ "Days": 7 }], "Other": true });
        assert_eq!(difference(&actual, &json!({ "At": 1_800_000_001, "Items": [{}], "Absent": null })), None);

        for (expected, place) in [
            (json!({ "Other": null }), ".Other is true"),
            (json!({ "Items": [] }), ".Items is"),
            (json!({ "Items": [{ "Days": 8 }] }), ".Items[0].Days is 7"),
            (json!({ "At": 1_800_003_600 }), ".At is"),
        ] {
            assert!(difference(&actual, &expected).unwrap().starts_with(place), "{expected}");
        }
    }
}
