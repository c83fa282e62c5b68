//! One labeled value of an answer: a metric, the result of a script's line, or a checker's violations.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::comparison::first_sentence;
use crate::experiment::{CheckVerdict, Experiment, ScriptStep, StepRole};
use crate::formatting::list;
use crate::measure::{Caveat, FAILED, Measurements, Metric, Spread, format_rounded};
use crate::script::STOPPED;
use crate::script::answers::{Answer, NOT_REACHED};

/// The value of a metric in a run that had nothing to measure for it.
const NOT_MEASURED: &str = "not measured";

/// Where a row's value comes from.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Source {
    Metric(String),
    Line(usize),
    Checker(String),
    FlippedBit,
}

/// A part of the answer, in one run or in several.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) source: Source,
    pub(crate) label: String,
    /// Whether the row is one of the default metrics, which nobody has named.
    pub(crate) is_default: bool,
    pub(crate) unit: String,
    /// The value of each run in which it is a number.
    numbers: Vec<f64>,
    caveats: Vec<Caveat>,
    /// How often the row had each value that is not a number.
    results: BTreeMap<String, u64>,
    /// The words that follow the value of a single run.
    pub(super) evidence: String,
}

impl Row {
    pub(super) fn new(source: Source, label: &str) -> Self {
        Self {
            source,
            label: label.to_owned(),
            is_default: false,
            unit: String::new(),
            numbers: Vec::new(),
            caveats: Vec::new(),
            results: BTreeMap::new(),
            evidence: String::new(),
        }
    }

    pub(super) fn with_result(mut self, result: &str) -> Self {
        self.results.insert(result.to_owned(), 1);
        self
    }

    pub(super) fn of_metric(metric: &Metric, label: Option<&str>, measured: &Measurements) -> Self {
        let mut row = Self::new(Source::Metric(metric.name.to_owned()), label.unwrap_or(metric.label));
        metric.unit.clone_into(&mut row.unit);
        match measured.values.get(metric.name) {
            Some(value) => Self { numbers: vec![*value], caveats: Vec::from_iter(measured.caveat(metric)), ..row },
            None if measured.falls_on_failure(metric.name) => row.with_result(FAILED),
            None => row.with_result(NOT_MEASURED),
        }
    }

    pub(super) fn of_checker(name: &str, label: Option<&str>, experiment: &Experiment) -> Self {
        let mut row = Self::new(Source::Checker(name.to_owned()), label.unwrap_or(&format!("violations of {name}")));
        let Some(result) = experiment.check_results.iter().find(|result| result.checker == name) else {
            return row.with_result("not checked");
        };

        row.evidence = format!(" ({})", result.about);
        row.evidence
            .extend(result.findings.first().map(|first| format!(". First: {}", first_sentence(&first.finding))));
        match result.verdict {
            CheckVerdict::Unknown => row.with_result("unknown"),
            CheckVerdict::True | CheckVerdict::False => Self { numbers: vec![result.findings.len() as f64], ..row },
        }
    }

    /// Returns the row of a script's line. The value of a line that waits is its duration.
    pub(super) fn of_line(line: usize, label: &str, step: Option<&ScriptStep>) -> Self {
        let mut row = Self::new(Source::Line(line), label);
        let Some(step) = step else {
            return row.with_result(NOT_REACHED);
        };
        if let Some(reason) = step.results.keys().find_map(|result| result.strip_prefix(STOPPED)) {
            // The finding above the answer already quotes the whole response.
            let observed = reason.split_once("but got ").and_then(|(_, response)| response.split(": ").next());
            return row.with_result(
                &observed.map_or("unexpected result".to_owned(), |result| format!("{result} (unexpected)")),
            );
        }
        if step.role == StepRole::Wait {
            row.evidence = format!(" ({})", list(step.shown_results().keys()));
            return Self { numbers: vec![step.longest_us as f64 / 1e3], unit: "ms".to_owned(), ..row };
        }

        let is_repeated = step.results.values().sum::<u64>() > 1;
        for (result, times) in Answer::of(step).values {
            if let Some(number) = result.parse::<u32>().ok().filter(|_| !is_repeated) {
                row.numbers.push(number.into());
                continue;
            }
            // The timeline tells a repeated call's errors apart.
            let has_failed = result.ends_with("(not executed)") || result.ends_with("(outcome unknown)");
            *row.results.entry(if is_repeated && has_failed { FAILED.to_owned() } else { result }).or_default() +=
                times;
        }
        row
    }

    /// Adds the same row of another run.
    pub(super) fn merge(&mut self, other: &Self) {
        if self.unit.is_empty() {
            self.unit.clone_from(&other.unit);
        }
        self.numbers.extend(&other.numbers);
        self.caveats.extend(&other.caveats);
        for (result, times) in &other.results {
            *self.results.entry(result.clone()).or_default() += times;
        }
        self.evidence.clear();
    }

    pub(crate) fn spread(&self) -> Option<Spread> {
        Spread::of(self.numbers.iter().copied())
    }

    /// Returns the median of the numbers with its caveats, followed by the other results.
    pub(crate) fn value(&self) -> String {
        let median = self.spread().map(|spread| {
            let in_seconds = self.unit == "ms" && spread.median >= 1e3;
            let figure = |value: f64| if in_seconds { format!("{:.1}", value / 1e3) } else { format_rounded(value) };
            let unit = if in_seconds { "s" } else { self.unit.as_str() };

            let mut text = format!("{} {unit}", figure(spread.median)).trim_end().to_owned();
            text.extend(Caveat::ALL.into_iter().filter(|caveat| self.caveats.contains(caveat)).map(Caveat::words));
            if spread.is_wide(&self.unit) {
                text += &format!(" ({} to {})", figure(spread.min), figure(spread.max));
            }
            text
        });

        let is_unanimous = median.is_none() && self.results.len() == 1;
        let results = self
            .results
            .iter()
            .map(|(result, times)| if is_unanimous { result.clone() } else { format!("{times} x {result}") });
        list(median.into_iter().chain(results)).replace(char::is_control, " ")
    }
}
