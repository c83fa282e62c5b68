//! Collects what the lines of a script found, and combines those *answers* over several runs.
//!
//! For example, the line `eu-west-1 Decrypt CiphertextBlob=$blob => any` has the answer `ok` in one run and
//! `NotFoundException` in two others. Together they read `2 x NotFoundException, 1 x ok`. Numbers have a median instead.

use std::collections::BTreeMap;

use keyrum_types::Operation;
use serde::{Deserialize, Serialize};

use super::STOPPED;
use crate::experiment::{Experiment, ScriptStep, StepRole};
use crate::formatting::list;
use crate::measure::format_rounded;
use crate::report::text::truncate;

/// The answer of a line in a run that ended before it.
pub(crate) const NOT_REACHED: &str = "not reached";

/// The maximum number of characters of a line's short name.
const NAME_CHARS_MAX: usize = 20;

/// What one line of a script found, in one run or in several.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The line's number in the scenario file.
    pub line: usize,
    /// The line, without its comment.
    pub text: String,
    /// What the line is for. The values of a wait are its durations in milliseconds.
    pub role: StepRole,
    /// How often the line had each value.
    pub values: BTreeMap<String, u64>,
    /// How often the call of a `within` line had each other result before the expected one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_results: BTreeMap<String, u64>,
}

/// Returns the answers of a run's script.
pub fn answers(experiment: &Experiment) -> Vec<Answer> {
    experiment.script.iter().filter(|step| step.role != StepRole::Action).map(Answer::of).collect()
}

/// Replaces the ID in each key ARN with `ID`, because every seed has other keys.
fn without_key_ids(text: &str) -> String {
    let mut parts = text.split(":key/");
    let first = parts.next().unwrap_or_default().to_owned();
    let is_in_id = |c: char| c.is_ascii_alphanumeric() || c == '-';
    parts.fold(first, |masked, part| masked + ":key/ID" + part.trim_start_matches(is_in_id))
}

impl Answer {
    pub(crate) fn of(step: &ScriptStep) -> Self {
        let mut values = BTreeMap::new();
        for (result, times) in step.shown_results() {
            // Leave out the parts that differ between runs with the same outcome.
            let value = match result.rsplit_once(" after ") {
                _ if result.starts_with(STOPPED) => STOPPED.to_owned(),
                _ if step.role == StepRole::Wait => (step.longest_us / 1_000).to_string(),
                Some((outcome, attempts)) if attempts.ends_with(" attempts") => outcome.to_owned(),
                _ => without_key_ids(result),
            };
            *values.entry(value).or_default() += times;
        }

        let mut earlier_results = BTreeMap::new();
        for (result, times) in &step.earlier_results {
            *earlier_results.entry(without_key_ids(result)).or_default() += times;
        }
        Self { line: step.line, text: step.text.clone(), role: step.role, values, earlier_results }
    }

    /// Returns a short name for the line: its operation, or else its first words.
    pub fn name(&self) -> String {
        let operation = self.text.split(' ').find(|word| Operation::from_name(word).is_some());
        let name = truncate(operation.unwrap_or(self.text.trim_start_matches("wait for ")), NAME_CHARS_MAX);
        if self.role == StepRole::Wait { format!("ms until {name}") } else { name }
    }

    /// Returns the values on one line: the median of the numbers, and then the other values, the most frequent first.
    pub fn summary(&self) -> String {
        let mut numbers = Vec::new();
        let mut others = Vec::new();
        for (value, times) in &self.values {
            match value.parse::<f64>() {
                Ok(number) if number.is_finite() => numbers.push((number, value, *times)),
                _ => others.push((value, *times)),
            }
        }

        numbers.sort_by(|one, other| one.0.total_cmp(&other.0));
        let mut rank = numbers.iter().map(|(.., times)| times).sum::<u64>().div_ceil(2);
        let median = numbers.iter().find(|(.., times)| {
            rank = rank.saturating_sub(*times);
            rank == 0
        });
        let median =
            median.map(|(number, text, _)| if text.contains('.') { format_rounded(*number) } else { (*text).clone() });

        others.sort_by_key(|(_, times)| std::cmp::Reverse(*times));
        let is_unanimous = self.values.len() == 1;
        let others = others
            .iter()
            .map(|(value, times)| if is_unanimous { (*value).clone() } else { format!("{times} x {value}") });
        list(median.into_iter().chain(others)).replace(char::is_control, " ")
    }

    /// Returns the summary, followed by the range of its numbers if they differ.
    pub fn summary_with_range(&self) -> String {
        let numbers = self.values.keys().filter_map(|value| value.parse::<f64>().ok());
        let (min, max) = numbers
            .filter(|number| number.is_finite())
            .fold((f64::INFINITY, f64::NEG_INFINITY), |(min, max), number| (min.min(number), max.max(number)));
        let summary = self.summary();
        if min < max { format!("{summary} ({} to {})", format_rounded(min), format_rounded(max)) } else { summary }
    }
}

/// The answers of a script in several runs.
#[derive(Debug, Clone, Default)]
pub struct AnswerTally {
    runs: u64,
    /// The combined answer of each line, and the number of runs that reached the line.
    by_line: BTreeMap<usize, (Answer, u64)>,
}

impl AnswerTally {
    /// Adds the answers of one run.
    pub fn add(&mut self, answers: &[Answer]) {
        self.runs += 1;
        for answer in answers {
            let empty = || (Answer { values: BTreeMap::new(), earlier_results: BTreeMap::new(), ..answer.clone() }, 0);
            let (total, runs) = self.by_line.entry(answer.line).or_insert_with(empty);
            *runs += 1;
            for (value, times) in &answer.values {
                *total.values.entry(value.clone()).or_default() += times;
            }
            for (result, times) in &answer.earlier_results {
                *total.earlier_results.entry(result.clone()).or_default() += times;
            }
        }
    }

    /// Returns the combined answer of each line that a run reached.
    pub fn answers(&self) -> Vec<Answer> {
        self.by_line.keys().filter_map(|line| self.answer(*line)).collect()
    }

    /// Returns the summary of a line's answer, which is empty if there was no run.
    pub fn summary(&self, line: usize) -> String {
        self.describe(line, Answer::summary)
    }

    /// Returns the summary of a line's answer, followed by the range of its numbers if they differ.
    pub fn summary_with_range(&self, line: usize) -> String {
        self.describe(line, Answer::summary_with_range)
    }

    fn describe(&self, line: usize, summarize: fn(&Answer) -> String) -> String {
        match self.answer(line) {
            Some(answer) => summarize(&answer),
            None if self.runs > 0 => NOT_REACHED.to_owned(),
            None => String::new(),
        }
    }

    /// Returns what the call of a `within` line returned while it waited, counted over all runs, or `-` for nothing.
    pub fn earlier_summary(&self, line: usize) -> String {
        match self.by_line.get(&line) {
            Some((answer, _)) if !answer.earlier_results.is_empty() => {
                let counts = answer.earlier_results.iter().map(|(result, times)| format!("{times} x {result}"));
                list(counts).replace(char::is_control, " ")
            }
            _ => "-".to_owned(),
        }
    }

    fn answer(&self, line: usize) -> Option<Answer> {
        let (mut answer, runs) = self.by_line.get(&line)?.clone();
        if runs < self.runs {
            answer.values.insert(NOT_REACHED.to_owned(), self.runs - runs);
        }
        Some(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a minority of outcomes that a summary hides, and runs that ended early and count as agreeing.
    #[test]
    fn a_summary_counts_every_run() {
        // Each run has this value, or ends before the line if the value is empty.
        let summary = |values: &[&str]| {
            let mut tally = AnswerTally::default();
            for value in values {
                let values = BTreeMap::from([((*value).to_owned(), 1)]);
                let answer = Answer {
                    line: 3,
                    text: String::new(),
                    role: StepRole::Question,
                    values,
                    earlier_results: BTreeMap::new(),
                };
                tally.add(Some(answer).filter(|_| !value.is_empty()).as_slice());
            }
            tally.summary(3)
        };
        assert_eq!(summary(&["ok", "ok"]), "ok");
        assert_eq!(summary(&["ok", "DisabledException", "ok"]), "2 x ok, 1 x DisabledException");
        assert_eq!(summary(&["100", "9", "20", ""]), "20, 1 x not reached");
        assert_eq!(summary(&[""]), "not reached");
    }
}
