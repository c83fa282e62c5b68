//! What the lines of a script did, and what they found.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// All executions of one line of a script.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ScriptStep {
    /// The line's number in the scenario file.
    pub line: usize,
    /// The line, without its comment.
    pub text: String,
    /// When the line first began to execute, or when its failed execution began.
    pub start_us: u64,
    /// The duration of the line's longest execution.
    pub longest_us: u64,
    /// The number of executions with each result, as text for people. Answers are computed from `values`.
    pub results: BTreeMap<String, u64>,
    /// The results with what matters in each response, such as `ok KeyState=Enabled` for `ok`. Empty if they add nothing.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub detailed_results: BTreeMap<String, u64>,
    /// The message of the first error, for each of the [shown results](Self::shown_results) that is an error.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub messages: BTreeMap<String, String>,
    /// How often the call of a `within` line had each other result before the expected one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_results: BTreeMap<String, u64>,
    /// The first [shown results](Self::shown_results), in time order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub streaks: Vec<Streak>,
    /// The first of the `earlier_results`, in time order. Empty if the line was executed more than once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_streaks: Vec<Streak>,
    /// What the line is for.
    #[serde(default)]
    pub role: StepRole,
    /// Each value with the number of executions that had it, in ascending order. Empty in histories from before version 1.8.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<(LineValue, u64)>,
}

impl ScriptStep {
    /// Returns the number of executions with each result, in the most detail that was recorded.
    pub fn shown_results(&self) -> &BTreeMap<String, u64> {
        if self.detailed_results.is_empty() { &self.results } else { &self.detailed_results }
    }
}

/// A series of consecutive equal results of a script's line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Streak {
    /// The result, as text for people.
    pub result: String,
    /// When the line first had it.
    pub from_us: u64,
    /// How often in a row the line had it.
    pub times: u64,
}

/// What one execution of a script's line found.
#[derive(Debug, Clone, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LineValue {
    /// The outcome of a call.
    Call {
        /// How the last attempt ended.
        end: CallEnd,
        /// The error's name, or what matters in the response.
        outcome: String,
        /// The number of attempts.
        attempts: u32,
    },
    /// The duration of a wait, in whole milliseconds.
    WaitedMs(u64),
    /// A number, such as a count or a log index.
    Number(f64),
    /// A text, even if it consists of digits.
    Text(String),
    /// The line stopped the script, with these values if it compared any.
    Stopped(Option<Unexpected>),
}

/// The kind of an [`Outcome`](super::Outcome).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallEnd {
    /// KMS executed the call.
    Succeeded,
    /// KMS rejected the call.
    Rejected,
    /// The call failed without any effect.
    NotExecuted,
    /// The call may have been applied.
    Unknown,
}

impl CallEnd {
    /// Returns the words for a call that KMS neither executed nor rejected.
    pub fn failure(self) -> Option<&'static str> {
        match self {
            Self::Succeeded | Self::Rejected => None,
            Self::NotExecuted => Some("not executed"),
            Self::Unknown => Some("outcome unknown"),
        }
    }

    /// Returns a call's outcome, followed by the kind of its failure.
    pub fn describe(self, outcome: &str) -> String {
        self.failure().map_or_else(|| outcome.to_owned(), |failure| format!("{outcome} ({failure})"))
    }
}

/// A result that a script's line does not allow.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Serialize, Deserialize)]
pub struct Unexpected {
    /// What the line allows.
    pub expected: String,
    /// What it got.
    pub received: String,
}

/// What a line of a script is for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StepRole {
    /// The line only acts, as a fault does.
    #[default]
    Action,
    /// The line states its one expected result.
    Assertion,
    /// The line prints a value, or accepts several results.
    Question,
    /// The line waits for a condition, so its duration matters.
    Wait,
}
