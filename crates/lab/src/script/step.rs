//! Adds the executions of a script's line to its *step* in the experiment.
//!
//! An execution has a value, from which answers are computed, and texts, which the timeline shows as they are.

use std::collections::{BTreeMap, BTreeSet};

use super::streaks;
use crate::experiment::{CallEnd, LineValue, ScriptStep, Streak};

/// The result of the line at which a script stopped, in the timeline, JSON and CSV.
pub(crate) const STOPPED: &str = "STOPPED";

/// The maximum number of distinct texts that are recorded for one line. Numbers, waits and errors have no limit.
pub(super) const TEXTS_MAX: usize = 6;

/// Stands for the texts beyond `TEXTS_MAX`.
const OTHERS: &str = "others";

/// The result of one execution of a line.
#[derive(Default)]
pub(crate) struct LineResult {
    /// `None` for a line that only acts.
    pub(crate) value: Option<LineValue>,
    /// The short text, such as `ok` or an error's name.
    pub(crate) text: String,
    /// The text with what matters in the response, if anything does.
    pub(crate) detailed: Option<String>,
    /// The message of an error.
    pub(crate) message: Option<String>,
    /// The other results that a `within` line's call had first.
    pub(crate) earlier: Vec<Streak>,
    /// When the execution ended.
    pub(crate) end_us: u64,
}

impl From<String> for LineResult {
    fn from(text: String) -> Self {
        Self::new(LineValue::Text(text.clone()), text)
    }
}

impl LineResult {
    pub(crate) fn new(value: LineValue, text: String) -> Self {
        Self { value: Some(value), text, ..Self::default() }
    }

    /// Returns the result of an operand that has this value, and is shown as `text`.
    pub(super) fn of_operand(value: &serde_json::Value, text: String) -> Self {
        match value.as_f64() {
            Some(number) => Self::new(LineValue::Number(number), text),
            None => text.into(),
        }
    }

    /// Counts this result in its line's step.
    pub(crate) fn add_to(self, step: &mut ScriptStep) {
        let is_limited = |value: &LineValue| free_text(value).is_some() || matches!(value, LineValue::WaitedMs(_));
        let has_limit = self.value.as_ref().is_none_or(is_limited);
        let add = |results: &mut BTreeMap<String, u64>, result: &str, times: u64| {
            let is_listed = !has_limit || results.len() < TEXTS_MAX || results.contains_key(result);
            *results.entry(if is_listed { result } else { OTHERS }.to_owned()).or_default() += times;
        };
        for earlier in &self.earlier {
            add(&mut step.earlier_results, &earlier.result, earlier.times);
        }

        // The earlier results of several executions have no common order.
        step.earlier_streaks = if step.results.is_empty() { self.earlier } else { Vec::new() };
        streaks::limit(&mut step.earlier_streaks);
        streaks::extend(&mut step.streaks, self.detailed.as_ref().unwrap_or(&self.text), self.end_us);
        streaks::limit(&mut step.streaks);

        // Until a result has details, `results` stands for the detailed results too.
        if self.detailed.is_some() || !step.detailed_results.is_empty() {
            step.detailed_results = step.shown_results().clone();
            add(&mut step.detailed_results, self.detailed.as_ref().unwrap_or(&self.text), 1);
        }
        add(&mut step.results, &self.text, 1);
        if let Some(message) = self.message
            && step.shown_results().contains_key(&self.text)
        {
            step.messages.entry(self.text).or_insert(message);
        }

        if let Some(value) = self.value {
            count_value(&mut step.values, value);
        }
    }
}

/// Returns a value's text, if every execution can have another one.
fn free_text(value: &LineValue) -> Option<&str> {
    match value {
        LineValue::Text(text) | LineValue::Call { end: CallEnd::Succeeded, outcome: text, .. } => Some(text),
        _ => None,
    }
}

/// Counts a value among sorted ones.
fn count_value(values: &mut Vec<(LineValue, u64)>, mut value: LineValue) {
    if let LineValue::Text(text) | LineValue::Call { end: CallEnd::Succeeded, outcome: text, .. } = &mut value {
        let known = BTreeSet::from_iter(values.iter().filter_map(|(known, _)| free_text(known)));
        if known.len() >= TEXTS_MAX && !known.contains(text.as_str()) {
            OTHERS.clone_into(text);
        }
    }

    let position = values.partition_point(|(known, _)| *known < value);
    match values.get_mut(position) {
        Some((known, times)) if *known == value => *times += 1,
        _ => values.insert(position, (value, 1)),
    }
}
