//! The `[question]` table of a scenario, which names the few results that the output opens with.
//!
//! A script's line joins the answer through a comment, `# answer: LABEL`, instead of through its number. The label then
//! stays with its line when someone edits a copy of the scenario.

use serde::Deserialize;
use toml::Spanned;

use super::Override;
use crate::formatting::list;

/// The question that a scenario asks. The output and the report open with it and with its answer. The answer has the
/// script's `print` lines, each line that ends with the comment `# answer: LABEL`, and the entries of `answer`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Question {
    /// The question, in one line.
    pub text: String,
    /// A sentence about the experiment that a reader needs to understand the answer.
    #[serde(default)]
    pub setup: String,
    /// The metrics and checkers that answer the question.
    #[serde(default)]
    pub(crate) answer: Vec<Spanned<AnswerItem>>,
}

/// One part of the answer. It names either a metric or a checker.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table such as `metric = \"p50_ms\"` in braces")]
pub(crate) struct AnswerItem {
    /// A metric to show, such as `"write_outage_max_ms"`.
    #[serde(default)]
    pub(crate) metric: Option<String>,
    /// A checker whose violations to count, such as `"durable"`. Naming it here runs it, but expects no verdict.
    #[serde(default)]
    pub(crate) checker: Option<String>,
    /// The words beside the value. Default: the metric's or the checker's own.
    #[serde(default)]
    pub(crate) label: Option<String>,
}

impl Question {
    /// Returns the question of an experiment that `--set` may have changed. Its `setup` may then no longer be true.
    #[must_use]
    pub fn changed_by(&self, overrides: &[Override]) -> Self {
        if overrides.is_empty() {
            return self.clone();
        }
        Self { text: format!("{} (changed: {})", self.text, list(overrides)), setup: String::new(), ..self.clone() }
    }
}
