//! The results of a run's checks, and what they left unchecked.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::finding::Finding;
use crate::formatting::list;

/// The result of one check of an experiment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckResult {
    /// The checker's name, such as `linearizable`.
    pub checker: Cow<'static, str>,
    /// Whether the checked property holds, if that could be decided.
    #[serde(rename = "holds")]
    pub verdict: CheckVerdict,
    /// A one-line summary: how much was checked, or why the verdict is unknown.
    pub about: String,
    /// The violations that were found.
    pub findings: Vec<Violation>,
}

/// The overall result of a run, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The run tested what it was meant to test, and every check had the expected verdict.
    Passed,
    /// No violation was found, but the run did not test what it was meant to test, or a checker could not decide.
    Inconclusive,
    /// A check did not have the expected verdict.
    Failed,
}

impl Status {
    /// Returns the exit code of the `keyrum lab` commands. Code 2 is for usage errors.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Passed => 0,
            Self::Failed => 1,
            Self::Inconclusive => 3,
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Passed => "passed",
            Self::Inconclusive => "INCONCLUSIVE",
            Self::Failed => "FAILED",
        })
    }
}

/// The verdict of a check: whether its property holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckVerdict {
    /// The property holds for everything that was observed.
    True,
    /// The property is violated.
    False,
    /// The checker cannot decide, because too much is unknown or its search reached the step limit.
    Unknown,
}

impl fmt::Display for CheckVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::True => "true",
            Self::False => "false",
            Self::Unknown => "unknown",
        })
    }
}

/// A finding together with the calls that demonstrate it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Violation {
    /// The description of the violation.
    pub finding: Finding,
    /// A minimal counterexample, as call numbers in ascending order. Empty if no call demonstrates the violation.
    pub calls: Vec<usize>,
    /// The call of the counterexample whose result is wrong, given the other calls.
    #[serde(default)]
    pub offender: Option<usize>,
    /// What the offender observed, and what was allowed, if the checker knows. The finding's message says so too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mismatch: Option<Mismatch>,
}

/// How a call's result differs from the valid ones. `Display` prints the values as a sentence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mismatch {
    pub(crate) observed: String,
    pub(crate) allowed: String,
    /// Whether the observed value may have been valid at an earlier time.
    pub(crate) is_stale: bool,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Observed: {}; allowed: {}.", self.observed, self.allowed)
    }
}

/// The responses of one operation that the checkers could not check completely.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unchecked {
    /// The number of such responses.
    pub responses: usize,
    /// The members, errors and other aspects that were not checked.
    #[serde(rename = "parts")]
    pub aspects: BTreeSet<String>,
}

/// Describes the unchecked responses of a run in one line, or returns `None` if there are none.
pub fn describe_unchecked(unchecked: &BTreeMap<String, Unchecked>) -> Option<String> {
    let operations = unchecked
        .iter()
        .map(|(operation, unchecked)| format!("{} {operation} ({})", unchecked.responses, list(&unchecked.aspects)));
    let operations: Vec<String> = operations.collect();
    (!operations.is_empty()).then(|| operations.join("; "))
}
