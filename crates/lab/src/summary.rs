//! The summary that every output of the lab opens with: the scenario's question, and the few values that answer it.
//!
//! A scenario supplies only labels. Every value comes from the run itself, so a changed experiment cannot keep
//! an old answer. Values flow one way, and nothing reads a text back:
//!
//! ```text
//! run -> Experiment -> Summary -> terminal, HTML, JSON, CSV
//! ```

mod losses;
mod row;
mod run_reader;
#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::experiment::{Experiment, StepRole};
use crate::formatting::count;
use crate::measure::{Measurements, Metric, OPERATIONS_RULE};
use crate::scenario::Scenario;
use crate::wrapping::wrap;
use row::NOT_REACHED;
pub(crate) use row::{Rank, Row, Source};
use run_reader::RunReader;

/// The width of a summary, in characters.
const WIDTH: usize = 100;

/// A longer label does not widen the column of labels.
const LABEL_CHARS_MAX: usize = 56;

/// More faults than this are only counted.
const LISTED_FAULTS_MAX: usize = 5;

/// The caveat of every time that is measured after a partition of real processes.
const HELD_TRAFFIC: &str = "The partitions held traffic back instead of dropping it, so recovery after them is faster \
                            than on a network. To measure it, inject them from the scenario and add --packets.";

/// The metrics that a measured run shows if nobody has named any.
const DEFAULT_METRICS: [&str; 8] = [
    "write_outage_max_ms",
    "write_availability_percent",
    "read_availability_percent",
    "p50_ms",
    "failed_calls",
    "stale_reads_percent",
    "failover_ms",
    "no_primary_max_ms",
];

/// The metrics that take their place if the run tests an application.
const APPLICATION_METRICS: [&str; 8] = [
    "availability_percent",
    "failed_calls",
    "p50_ms",
    "p99_ms",
    "calls",
    "rejected_calls",
    "retried_calls",
    "fallback_calls",
];

/// How much of a run that passed is printed. Any other run is printed in full.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detail {
    /// Only the summary, as for a built-in experiment.
    Answer,
    /// Also the script's timeline and the verdicts, as for the user's own scenario.
    #[default]
    Evidence,
    /// Everything, as with `--verbose`.
    Full,
}

/// What one line of a script found in one run or in several, as JSON output has it.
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

/// The answer of one run, or of several that differ only in their seeds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub(crate) question: Option<String>,
    pub(crate) setup: String,
    /// The faults of a single run, as a sentence.
    pub(crate) faults: String,
    seeds: Vec<u64>,
    /// Why a run did not reach the question, by its seed.
    unreached: BTreeMap<u64, String>,
    rows: Vec<Row>,
    /// Whether the script's unlabeled lines are shown too. A single run has them in its timeline.
    shows_all_lines: bool,
    /// Whether a partition held traffic back, and delivered it when it ended.
    has_held_traffic: bool,
    /// Whether any row is a metric of an application.
    measures_application: bool,
}

impl Summary {
    /// Answers a scenario's question from a checked experiment. Any `metrics` replace those of the question, and the
    /// defaults.
    pub fn of(
        experiment: &Experiment,
        seed: u64,
        scenario: Option<&Scenario>,
        metrics: &[&Metric],
        adds_defaults: bool,
    ) -> Self {
        let reader = RunReader::new(experiment, seed);
        let measured = LazyCell::new(|| Measurements::of(experiment));
        let question = scenario.and_then(|scenario| Some(scenario.question.as_ref()?.changed_by(&scenario.overrides)));
        let mut summary = Self { faults: describe_faults(experiment), seeds: vec![seed], ..Self::default() };
        summary.has_held_traffic = experiment.faults.iter().any(|fault| fault.is_holding_partition);

        let mut rows = reader.script_rows(match scenario.and_then(Scenario::script) {
            Some(script) if question.is_some() || !script.labels.by_line.is_empty() => script.answer_labels(),
            _ => BTreeMap::new(),
        });
        rows.extend(losses::rows(&reader, experiment));
        if let Some(question) = question {
            rows.extend(reader.damaged_node_row());
            for item in question.answer.iter().map(toml::Spanned::get_ref) {
                let label = item.label.as_deref();
                if metrics.is_empty()
                    && let Some(metric) = item.metric.as_deref().and_then(Metric::named)
                {
                    rows.push(reader.metric_row(metric, label, &measured));
                }
                rows.extend(item.checker.as_deref().map(|name| reader.checker_row(name, label)));
            }
            summary.question = Some(question.text);
            summary.setup = question.setup;

            if let Some(reason) = scenario.and_then(|scenario| reader.why_unreached(scenario)) {
                summary.unreached.insert(seed, reason);
                rows.iter_mut().filter(|row| row.rank == Rank::Asked).for_each(|row| row.withhold(seed));
            }
        }
        rows.extend(metrics.iter().map(|metric| reader.metric_row(metric, None, &measured)));

        let is_unanswered = summary.question.is_some() && rows.iter().all(|row| row.rank != Rank::Asked);
        if metrics.is_empty() && adds_defaults || is_unanswered {
            let names = if is_only_application(experiment) { &APPLICATION_METRICS[..] } else { &DEFAULT_METRICS[..] };
            for metric in names.iter().copied().filter_map(Metric::named) {
                rows.push(Row { rank: Rank::DefaultMetric, ..reader.metric_row(metric, None, &measured) });
            }
        }

        if let Some(first_metric) = rows.iter().position(|row| matches!(row.source, Source::Metric(_)))
            && let Some(row) = reader.key_store_row()
        {
            rows.insert(first_metric, Row { rank: rows[first_metric].rank, ..row });
        }

        for row in rows {
            if summary.row(&row.source).is_none() {
                summary.rows.push(row);
            }
        }
        let has_metrics = summary.rows.iter().any(|row| matches!(row.source, Source::Metric(_)));
        summary.measures_application = has_metrics && experiment.has_application();
        summary
    }

    /// Adds the answer of another seed.
    pub fn merge(&mut self, other: &Self) {
        self.question.clone_from(&other.question);
        self.setup.clone_from(&other.setup);
        self.has_held_traffic |= other.has_held_traffic;
        self.unreached.extend(other.unreached.clone());

        for row in &mut self.rows {
            match other.row(&row.source) {
                Some(same) => row.merge(same),
                None => row.add_absences(&other.seeds),
            }
        }
        for row in &other.rows {
            if self.row(&row.source).is_none() {
                let mut row = row.clone();
                row.add_absences(&self.seeds);
                self.rows.push(row);
            }
        }
        self.seeds.extend(&other.seeds);
    }

    /// Also shows each unlabeled line that waits, prints or accepts several results.
    pub fn show_all_lines(&mut self) {
        self.shows_all_lines = true;
    }

    /// Returns what each executed line found, unless it only acts. The lines of one run are in the order of their start.
    pub fn answers(&self) -> Vec<Answer> {
        let count_values = |source: Source| {
            let mut values: BTreeMap<String, u64> = BTreeMap::new();
            for sample in self.row(&source).into_iter().flat_map(|row| &row.samples) {
                *values.entry(sample.text()).or_default() += sample.times;
            }
            values
        };
        let answer = |row: &Row| {
            let Source::Line(line) = row.source else { return None };
            let (text, role) = row.statement.clone().filter(|(_, role)| *role != StepRole::Action)?;
            let values = count_values(Source::Line(line));
            Some(Answer { line, text, role, values, earlier_results: count_values(Source::Earlier(line)) })
        };
        self.rows.iter().filter_map(answer).collect()
    }

    /// Returns a row's value as `format` writes it. Without that row, says if all runs ended before its line.
    fn format_row(&self, source: &Source, format: fn(&Row) -> String) -> Option<String> {
        match self.row(source) {
            Some(row) => Some(format(row)),
            None if matches!(source, Source::Line(_)) && !self.seeds.is_empty() => Some(NOT_REACHED.to_owned()),
            None => None,
        }
    }

    /// Returns a row's entry in the table of a sweep.
    pub(crate) fn table_entry(&self, source: &Source) -> String {
        self.format_row(source, Row::brief_value).unwrap_or_else(|| "-".to_owned())
    }

    /// Returns a line's field in a CSV file.
    pub(crate) fn csv_field(&self, line: usize) -> String {
        self.format_row(&Source::Line(line), Row::csv_field).unwrap_or_default()
    }

    /// Returns a sentence about the runs that did not reach the question, if there are any.
    pub(crate) fn unreached_note(&self) -> Option<String> {
        let (seed, reason) = self.unreached.first_key_value()?;
        Some(match self.unreached.len() {
            1 => format!("Seed {seed} did not reach the question: {reason}."),
            seeds => format!("{seeds} seeds did not reach the question. With seed {seed}, {reason}."),
        })
    }

    /// Returns a caveat if the times of recovery depend on traffic that a partition held back.
    pub(crate) fn held_traffic_note(&self) -> Option<&'static str> {
        self.has_held_traffic.then_some(HELD_TRAFFIC)
    }

    /// Returns the sentences that follow the rows.
    pub(crate) fn notes(&self) -> Vec<String> {
        let notes = self.unreached_note().into_iter().chain([self.setup.clone(), self.faults.clone()]);
        notes.chain(self.held_traffic_note().map(str::to_owned)).filter(|note| !note.is_empty()).collect()
    }

    /// Returns all rows, except the default metrics that no run measured.
    pub(crate) fn all_rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| row.rank != Rank::DefaultMetric || row.spread().is_some())
    }

    /// Returns the rows to show, in their order.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &Row> {
        let is_shown = |row: &&Row| row.rank != Rank::Unlabeled || self.shows_all_lines && !row.is_plain_assertion();
        let mut rows = Vec::from_iter(self.all_rows().filter(is_shown));
        rows.sort_by_key(|row| row.position());
        rows.into_iter()
    }

    pub(crate) fn row(&self, source: &Source) -> Option<&Row> {
        self.rows.iter().find(|row| row.source == *source)
    }

    /// Returns the label, the value and the evidence of each row to show.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (&str, String, String)> {
        let value = |row: &Row| row.value_in_order.clone().unwrap_or_else(|| row.value());
        self.rows().map(move |row| (row.label.as_str(), value(row), row.remark(self.seeds.len())))
    }
}

/// Writes the summary with a blank line after it, or only its caveat if it has no rows.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let caveat = self.held_traffic_note().map_or_default(|note| wrap(note.split(' '), WIDTH) + "\n");
        let Some(label_width) = self.rows().map(|row| row.label.chars().count().min(LABEL_CHARS_MAX)).max() else {
            return f.write_str(&caveat);
        };
        if let Some(question) = &self.question {
            writeln!(f, "{}", wrap(question.split(' '), WIDTH))?;
        }

        for (mut label, value, evidence) in self.lines() {
            for line in wrap((value + &evidence).split(' '), WIDTH - label_width - 2).lines() {
                writeln!(f, "{:label_width$}  {line}", std::mem::take(&mut label))?;
            }
        }
        writeln!(f)?;
        if self.measures_application {
            writeln!(f, "{}", wrap(OPERATIONS_RULE.split(' '), WIDTH))?;
        }

        let notes = String::from_iter(self.notes().iter().map(|note| wrap(note.split(' '), WIDTH)));
        if self.question.is_none() || notes.is_empty() { f.write_str(&caveat) } else { writeln!(f, "{notes}") }
    }
}

/// Returns whether an application made all measured calls. On a game day, the built-in clients run beside the user's shell.
fn is_only_application(experiment: &Experiment) -> bool {
    let mut measured = experiment.calls.iter().filter(|call| !experiment.unmeasured.contains(&call.client));
    experiment.has_application() && measured.all(|call| experiment.is_by_application(call))
}

/// Returns a sentence that names or counts the injected faults, or an empty string if there were none.
fn describe_faults(experiment: &Experiment) -> String {
    let faults = Vec::from_iter(experiment.faults.iter().filter(|fault| fault.skipped.is_none()));
    match faults.len() {
        0 => String::new(),
        1..=LISTED_FAULTS_MAX => {
            format!("Faults: {}.", Vec::from_iter(faults.iter().map(|fault| &*fault.description)).join("; "))
        }
        many => {
            let kinds = BTreeSet::from_iter(faults.iter().map(|fault| &fault.kind));
            format!("Faults: {many} in all, of {}.", count(kinds.len(), "kind", "kinds"))
        }
    }
}
