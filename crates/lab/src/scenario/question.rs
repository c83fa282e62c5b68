//! The `[question]` table of a scenario, which names the few results that the output opens with.
//!
//! A script's line joins the answer through a comment, `# answer: LABEL`, instead of through its number. The label then
//! stays with its line when someone edits a copy of the scenario.

use serde::Deserialize;
use toml::Spanned;

use crate::formatting::list;
use crate::measure::metrics::Metric;

/// The start of the comment that labels a script's line.
const LABEL_MARK: &str = "# answer:";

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
    pub(crate) answer: Vec<Spanned<AnswerPart>>,
    /// The number and the label of each labeled line of the script.
    #[serde(skip)]
    pub(crate) lines: Vec<(usize, String)>,
}

/// One part of the answer. It names either a metric or a checker.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AnswerPart {
    /// A metric to show, such as `"write_outage_max_ms"`.
    #[serde(default)]
    pub(crate) metric: Option<String>,
    /// A checker whose violations to count, such as `"durable"`. Naming it here neither runs it nor expects a verdict.
    #[serde(default)]
    pub(crate) checker: Option<String>,
    /// The words beside the value. Default: the metric's or the checker's own.
    #[serde(default)]
    pub(crate) label: Option<String>,
}

impl Question {
    /// Collects the labels in a scenario file's text.
    pub(super) fn read_labels(&mut self, text: &str) {
        let label = |(number, line): (usize, &str)| {
            let (statement, label) = line.rsplit_once(LABEL_MARK)?;
            let is_statement = statement.trim_start().starts_with(|first| first != '#');
            is_statement.then(|| (number, label.trim().to_owned()))
        };
        self.lines = (1..).zip(text.lines()).filter_map(label).collect();
    }
}

impl AnswerPart {
    /// Checks that the part names one metric, or one of these checkers.
    pub(super) fn check(&self, checkers: &[&str]) -> Result<(), String> {
        match (&self.metric, &self.checker) {
            (Some(name), None) => Metric::parse(name).map(drop),
            (None, Some(name)) if checkers.contains(&name.as_str()) => Ok(()),
            (None, Some(name)) => Err(format!("there is no checker {name:?}; the checkers are {}", list(checkers))),
            _ => Err("each part of `answer` needs either `metric` or `checker`".to_owned()),
        }
    }
}
