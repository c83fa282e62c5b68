//! Defines sweeps and summarizes their results. A sweep runs a scenario with every combination of the values of some
//! settings, and with several seeds for each combination.
//!
//! Each varied setting is an [`Axis`], and each combination is a [`Cell`].

mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::str::FromStr;

use serde_json::{Value, json};

use crate::conclusion::SeedTally;
use crate::experiment::{RunSource, Status};
use crate::formatting::{count, list};
use crate::measure::{
    Caveat, FAILED, METRICS, METRICS_LEGEND, Measurements, Metric, OPERATIONS_RULE, SIMULATION_LEGEND, Spread, TOPICS,
    format_rounded, unobserved_note,
};
use crate::scenario::{Override, Question};
use crate::state_checks::Finding;
use crate::summary::{Answer, Rank, Row, Source, Summary};

/// The maximum number of combinations in a sweep.
const CELLS_MAX: usize = 1_000;

/// A setting that a sweep varies, and its values: `--vary NAME=VALUE,VALUE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Axis {
    /// The setting's name, as in [`Override`].
    pub name: String,
    /// The values, in the order given.
    pub values: Vec<String>,
}

impl FromStr for Axis {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected NAME=VALUE,VALUE, such as reads=linearizable,local";
        let Override { name, value } = text.parse().map_err(|_| EXPECTED)?;
        // A comma inside an array or a table is part of the value.
        let mut depth = 0;
        let items = value.split(|c| {
            depth += i32::from(matches!(c, '[' | '{')) - i32::from(matches!(c, ']' | '}'));
            c == ',' && depth == 0
        });
        let mut values: Vec<String> = Vec::new();
        for item in items.map(str::trim) {
            if item.is_empty() {
                return Err(EXPECTED.to_owned());
            }
            if values.iter().any(|value| value == item) {
                return Err(format!("the value {item} is listed twice"));
            }
            values.push(item.to_owned());
        }
        Ok(Self { name, values })
    }
}

/// A statistic's name in JSON and CSV files, and its value.
type Statistic = (&'static str, fn(Spread) -> f64);

const STATISTICS: [Statistic; 5] = [
    ("median", |spread| spread.median),
    ("min", |spread| spread.min),
    ("max", |spread| spread.max),
    ("p10", |spread| spread.p10),
    ("p90", |spread| spread.p90),
];

/// The blocks of numeric columns in a CSV file, as ranges of [`METRICS`] and [`STATISTICS`]. `replay` follows the first
/// block. Programs read columns by position, so a new metric or statistic needs a new block at the end.
const CSV_BLOCKS: [(Range<usize>, Range<usize>); 6] =
    [(0..17, 0..3), (17..23, 0..3), (0..23, 3..5), (23..31, 0..5), (31..50, 0..5), (50..51, 0..5)];
const _: () = assert!(METRICS.len() == 51 && STATISTICS.len() == 5, "extend CSV_BLOCKS");

/// Returns the fields of a CSV row that follow the settings and the counts.
fn csv_results(replay: &str, field: impl Fn(&Metric, &Statistic) -> String) -> Vec<String> {
    let mut fields = Vec::new();
    for (index, (metrics, statistics)) in CSV_BLOCKS.into_iter().enumerate() {
        for metric in &METRICS[metrics] {
            fields.extend(STATISTICS[statistics.clone()].iter().map(|statistic| field(metric, statistic)));
        }
        if index == 0 {
            fields.push(replay.to_owned());
        }
    }
    fields
}

/// One combination of settings, and the results of its runs.
#[derive(Debug, Clone, Default)]
pub struct Cell {
    /// One setting for each axis.
    pub settings: Vec<Override>,
    /// The command that repeats the cell's runs.
    pub replay: String,
    /// The statuses of the cell's runs.
    pub tally: SeedTally,
    /// The status, first reason and replay command of the cell's worst run. `None` if all runs passed.
    pub worst_run: Option<(Status, Finding, String)>,
    /// The answer of the cell's runs to the scenario's question.
    pub summary: Summary,
    /// The checksum of each seed's trace. Two runs with the same checksum had the same events.
    pub traces: BTreeMap<u64, u64>,
    runs: Vec<Measurements>,
}

impl Cell {
    /// Counts the status of a run, and keeps its first reason and its replay command if no run was worse.
    pub fn add_result(&mut self, seed: u64, status: Status, reason: Option<&Finding>, replay: String) {
        self.tally.add(seed, Some(status));
        if let Some(reason) = reason
            && self.worst_run.as_ref().is_none_or(|(worst, ..)| status > *worst)
        {
            self.worst_run = Some((status, reason.clone(), replay));
        }
    }

    /// Adds the measurements of a run.
    pub fn add_measurements(&mut self, measurements: Measurements) {
        self.runs.push(measurements);
    }

    /// Returns what the lines of the script found, in the script's order.
    fn answers(&self) -> Vec<Answer> {
        let mut answers = self.summary.answers();
        answers.sort_by_key(|answer| answer.line);
        answers
    }

    /// Returns the spread of a metric over the runs that measured it.
    pub fn spread(&self, metric: &Metric) -> Option<Spread> {
        Spread::of(self.runs.iter().filter_map(|run| run.values.get(metric.name)).copied())
    }

    /// Returns the number of runs that measured a metric.
    pub(crate) fn seeds_with(&self, metric: &Metric) -> usize {
        self.runs.iter().filter(|run| run.values.contains_key(metric.name)).count()
    }

    /// Returns a metric's median as text. It has the mark of any run's caveat, and a `*` if only some of the runs
    /// measured it.
    pub(crate) fn median_text(&self, metric: &Metric) -> String {
        let failures = self.runs.iter().filter(|run| run.falls_on_failure(metric.name)).count();
        let measured = self.seeds_with(metric);
        if failures > measured {
            return FAILED.to_owned();
        }
        let Some(spread) = self.spread(metric) else {
            return "-".to_owned();
        };

        let mut text = format_rounded(spread.median);
        text.extend(self.caveats(metric).into_iter().map(|caveat| caveat.mark().0));
        if measured + failures < self.runs.len() {
            text.push('*');
        }
        text
    }

    /// Returns the caveats that a metric's value has in any run.
    pub(crate) fn caveats(&self, metric: &Metric) -> Vec<Caveat> {
        let applies = |caveat: &Caveat| match caveat {
            Caveat::OmitsFailures if self.runs.iter().any(|run| run.falls_on_failure(metric.name)) => true,
            _ => self.runs.iter().any(|run| run.caveat(metric) == Some(*caveat)),
        };
        Caveat::ALL.into_iter().filter(applies).collect()
    }

    /// Returns the calls behind a share's median. Runs arrive in any order, so the text decides among equal ones.
    pub(crate) fn median_counts(&self, metric: &Metric) -> Option<String> {
        let median = self.spread(metric)?.median;
        let runs = self.runs.iter().filter(|run| run.values.get(metric.name) == Some(&median));
        runs.filter_map(|run| run.counts.get(metric.name)).min().map(|counts| counts.join("; "))
    }

    /// Returns the numbers of runs by status, such as "9 passed, 1 inconclusive".
    pub fn verdicts(&self) -> String {
        let counts = self.counts().into_iter().filter(|(_, runs)| *runs > 0);
        list(counts.map(|(word, runs)| format!("{runs} {word}")))
    }

    /// Returns the numbers of passed, inconclusive and failed runs, each with its label. An aborted run counts as
    /// failed.
    fn counts(&self) -> [(&'static str, usize); 3] {
        let SeedTally { passed, inconclusive, failed, aborted } = &self.tally;
        [("passed", *passed), ("inconclusive", inconclusive.len()), ("failed", failed.len() + aborted.len())]
    }
}

/// The cells of a sweep.
#[derive(Debug, Clone)]
pub struct Sweep {
    /// The scenario's title.
    pub title: String,
    /// The scenario's question.
    pub question: Option<Question>,
    /// The scenario's description.
    pub about: String,
    /// The scenario's text, Keyrum's version and the first seed.
    pub source: Option<RunSource>,
    /// The command that repeats the whole sweep.
    pub replay: String,
    /// The settings that vary.
    pub axes: Vec<Axis>,
    /// All combinations. The last axis changes fastest.
    pub cells: Vec<Cell>,
    /// Whether the sweep was stopped before all runs had ended.
    pub interrupted: bool,
    /// Whether the runs test an application on real processes. Otherwise they are simulated.
    pub has_application: bool,
}

impl Sweep {
    /// Returns a sweep with an empty cell for each combination of the axes' values. `fixed` holds the settings that
    /// apply to every cell. Fails if a setting occurs twice, or if there are too many combinations.
    pub fn new(axes: &[Axis], fixed: &[Override]) -> Result<Self, String> {
        // Start with one cell without settings. Each axis replaces every cell with one copy for each of its values.
        let mut cells = vec![Cell::default()];
        for axis in axes {
            if cells.len() * axis.values.len() > CELLS_MAX {
                return Err(format!(
                    "a sweep can have at most {CELLS_MAX} combinations; vary fewer settings or values"
                ));
            }

            let mut extended = Vec::new();
            for cell in &cells {
                for value in &axis.values {
                    let setting = Override { name: axis.name.clone(), value: value.clone() };
                    if cell.settings.iter().any(|other| other.path() == setting.path()) {
                        return Err(format!(
                            "the setting {} varies twice; list all of its values in one --vary",
                            axis.name
                        ));
                    }
                    if fixed.iter().any(|other| other.path() == setting.path()) {
                        return Err(format!("the setting {} is in both --set and --vary; keep one", axis.name));
                    }
                    let mut cell = cell.clone();
                    cell.settings.push(setting);
                    extended.push(cell);
                }
            }
            cells = extended;
        }

        Ok(Self {
            title: String::new(),
            question: None,
            about: String::new(),
            source: None,
            replay: String::new(),
            axes: axes.to_vec(),
            cells,
            interrupted: false,
            has_application: false,
        })
    }

    /// Returns the worst status of any run.
    pub fn status(&self) -> Status {
        let statuses = self.cells.iter().map(|cell| cell.tally.status());
        statuses.max().unwrap_or(Status::Inconclusive)
    }

    /// Returns the metrics that any run measured, in the order in which they are shown.
    pub fn metrics(&self) -> impl Iterator<Item = &'static Metric> {
        TOPICS.iter().flat_map(|topic| topic.metrics()).filter(|metric| self.has_measured(metric))
    }

    fn has_measured(&self, metric: &Metric) -> bool {
        self.cells.iter().flat_map(|cell| &cell.runs).any(|run| run.text(metric).is_some())
    }

    /// Returns the axes whose values all led to the same runs.
    fn axes_without_effect(&self) -> impl Iterator<Item = &Axis> {
        let is_without_effect = move |nth: usize| {
            // Compare each cell with the first one that has the same values on the other axes.
            let mut firsts = BTreeMap::new();
            self.cells.iter().all(|cell| {
                let mut others = Vec::from_iter(cell.settings.iter().map(|setting| &setting.value));
                others.remove(nth);
                let first: &Cell = firsts.entry(others).or_insert(cell);
                !cell.traces.is_empty() && cell.traces == first.traces && cell.answers() == first.answers()
            })
        };
        let axes = self.axes.iter().enumerate();
        axes.filter(move |(nth, axis)| axis.values.len() > 1 && is_without_effect(*nth)).map(|(_, axis)| axis)
    }

    /// Returns the paragraphs that say how to read the metrics in a table of the cells.
    pub(crate) fn metric_notes(&self) -> Vec<String> {
        let mut notes = vec![METRICS_LEGEND.to_owned()];
        if !self.has_application {
            notes.push(SIMULATION_LEGEND.to_owned());
        }
        let medians = self.metrics().flat_map(|metric| self.cells.iter().map(move |cell| cell.median_text(metric)));
        let medians = Vec::from_iter(medians);
        for (mark, explanation) in Caveat::ALL.map(Caveat::mark) {
            if medians.iter().any(|median| median.contains(mark)) {
                notes.push(explanation.to_owned());
            }
        }
        if medians.iter().any(|median| median == FAILED) {
            notes.push(
                "A percentile is \"failed\" if it falls on a failed call, which ranks as the slowest.".to_owned(),
            );
        }
        if medians.iter().any(|median| median.ends_with('*')) {
            notes.push("A * marks a median over only those seeds that had something to measure.".to_owned());
        }
        if medians.iter().any(|median| median == "-") {
            notes.push("A - is not zero: no seed had anything to measure, such as a new leader.".to_owned());
        }

        let highest_median = |name: &str| {
            let metric = Metric::named(name)?;
            self.cells.iter().filter_map(|cell| cell.spread(metric)).map(|spread| spread.median).reduce(f64::max)
        };
        let place = if self.cells.len() > 1 { "In the least observed cell: " } else { "" };
        notes.extend(unobserved_note(highest_median).map(|note| format!("{place}{note}")));

        notes
    }

    /// Returns the sentences that follow the answer: what was measured, and the warnings.
    pub(crate) fn answer_notes(&self) -> Vec<String> {
        let setup = match &self.question {
            _ if self.has_application => OPERATIONS_RULE,
            Some(question) => question.setup.as_str(),
            None => "",
        };
        [setup.to_owned()].into_iter().chain(self.warnings()).filter(|note| !note.is_empty()).collect()
    }

    /// Returns a sentence about the seeds behind each figure.
    pub(crate) fn seeds_note(&self) -> String {
        match describe_seeds(self.cells.iter().map(|cell| cell.runs.len())) {
            seeds if self.cells.iter().any(|cell| cell.runs.len() > 1) => format!("Figures are medians over {seeds}."),
            _ => "Each figure is from one seed.".to_owned(),
        }
    }

    /// Returns a warning for the first cell with runs that did not reach the question, and for each setting whose
    /// equal rows could be mistaken for a finding.
    fn warnings(&self) -> impl Iterator<Item = String> {
        let unreached = |cell: &Cell| Some(format!("{}: {}", list(&cell.settings), cell.summary.unreached_note()?));
        let without_effect = self.axes_without_effect().map(|axis| {
            format!("The setting {} has no effect in this scenario: all of its values gave the same runs.", axis.name)
        });
        let held_traffic = self.cells.iter().find_map(|cell| cell.summary.held_traffic_note()).map(str::to_owned);
        self.cells.iter().find_map(unreached).into_iter().chain(without_effect).chain(held_traffic)
    }

    /// Returns the scenario's question, or else its title.
    pub(crate) fn heading(&self) -> &str {
        self.question.as_ref().map_or(&self.title, |question| &question.text)
    }

    /// Returns the rows of the answer. Without a question, the script's results are what its author asked. The default
    /// metrics stand in for a missing answer.
    pub(crate) fn answer_rows(&self, is_verbose: bool) -> Vec<Row> {
        let mut rows = self.example_rows();
        let has_answer = rows.iter().any(|row| row.rank == Rank::Asked);
        rows.retain(|row| match row.rank {
            Rank::Asked => true,
            Rank::Unlabeled if self.has_application => false,
            Rank::Unlabeled if row.is_plain_assertion() && self.common_entry(&row.source).is_some() => false,
            Rank::Unlabeled => is_verbose || self.question.is_none(),
            Rank::DefaultMetric => !has_answer || self.question.is_none(),
        });
        rows
    }

    /// Returns one example of each row that any cell has. In its label, `*` replaces the words that `[values]` makes
    /// differ between cells.
    fn example_rows(&self) -> Vec<Row> {
        let mut rows: Vec<Row> = Vec::new();
        for row in self.cells.iter().flat_map(|cell| cell.summary.all_rows()) {
            let Some(known) = rows.iter_mut().find(|known| known.source == row.source) else {
                rows.push(row.clone());
                continue;
            };
            let words = known.label.split(' ').zip(row.label.split(' '));
            known.label = Vec::from_iter(words.map(|(one, other)| if one == other { one } else { "*" })).join(" ");
        }
        rows.sort_by_key(Row::position);
        rows
    }

    /// Returns the value that a row has in every cell, if they agree.
    fn common_entry(&self, source: &Source) -> Option<String> {
        let mut entries = self.cells.iter().map(|cell| cell.summary.table_entry(source));
        let first = entries.next()?;
        entries.all(|entry| entry == first).then_some(first)
    }

    /// Returns a one-line summary of the result.
    pub fn summary(&self) -> String {
        let mut totals = [0_usize; 3];
        for cell in &self.cells {
            for (total, (_, runs)) in totals.iter_mut().zip(cell.counts()) {
                *total += runs;
            }
        }
        let [passed, inconclusive, failed] = totals;
        if inconclusive + failed == 0 && !self.interrupted {
            let run = if self.has_application { "run" } else { "simulated run" };
            return format!("{} passed", count(passed, run, &format!("{run}s")));
        }
        format!(
            "{}{} in {}: {passed} passed, {inconclusive} inconclusive, {failed} failed",
            if self.interrupted { "Interrupted after " } else { "" },
            count(passed + inconclusive + failed, "run", "runs"),
            count(self.cells.len(), "cell", "cells")
        )
    }

    /// Returns the results as CSV, with one row per cell. Apart from the settings, which come first, and the lines
    /// of the script, which come last, the columns are the same for every scenario.
    pub fn csv(&self) -> String {
        let names = self.axes.iter().map(|axis| axis.name.clone());
        let statuses = Cell::default().counts().map(|(word, _)| word.to_owned());
        let metrics = csv_results("replay", |metric, (statistic, _)| format!("{}_{statistic}", metric.name));
        let mut lines = BTreeSet::new();
        if !self.has_application {
            lines.extend(self.cells.iter().flat_map(Cell::answers).map(|answer| answer.line));
        }
        let line_names = lines.iter().map(|line| format!("line_{line}"));
        let mut text = csv_row(names.chain(statuses).chain(metrics).chain(line_names));
        for cell in &self.cells {
            let settings = cell.settings.iter().map(|setting| setting.value.clone());
            let statuses = cell.counts().map(|(_, runs)| runs.to_string());
            let metrics = csv_results(&cell.replay, |metric, (_, value)| {
                cell.spread(metric).map_or(String::new(), |spread| format!("{:.3}", value(spread)))
            });
            let answers = lines.iter().map(|line| cell.summary.csv_field(*line));
            text += &csv_row(settings.chain(statuses).chain(metrics).chain(answers));
        }
        text
    }

    /// Returns the cells as JSON.
    pub fn json(&self) -> Value {
        let cell_json = |cell: &Cell| {
            let settings = cell.settings.iter().map(|setting| (&setting.name, setting.value.as_str()));
            let spreads = METRICS.iter().filter_map(|metric| {
                let spread = cell.spread(metric)?;
                let statistics = STATISTICS.into_iter().map(|(name, value)| (name, value(spread)));
                Some((metric.name, Value::from_iter(statistics)))
            });
            json!({
                "settings": Value::from_iter(settings),
                "verdicts": Value::from_iter(cell.counts()),
                "measurements": Value::from_iter(spreads),
                "replay": cell.replay,
                "script": cell.answers(),
            })
        };
        json!({
            "status": self.status(),
            "interrupted": self.interrupted,
            "cells": Value::from_iter(self.cells.iter().map(cell_json)),
        })
    }
}

/// Describes the numbers of seeds behind some figures, as in `5 seeds` or `3 to 5 seeds`. A zero has no figure.
pub(crate) fn describe_seeds(counts: impl Iterator<Item = usize>) -> String {
    let counts = BTreeSet::from_iter(counts.filter(|seeds| *seeds > 0));
    match (counts.first(), counts.last()) {
        (Some(fewest), Some(most)) if fewest < most => format!("{fewest} to {most} seeds"),
        (_, most) => count(most.copied().unwrap_or(0), "seed", "seeds"),
    }
}

fn csv_row(fields: impl Iterator<Item = String>) -> String {
    let quoted = fields.map(|field| {
        if field.contains([',', '"', '\n', '\r']) { format!("\"{}\"", field.replace('"', "\"\"")) } else { field }
    });
    quoted.collect::<Vec<_>>().join(",") + "\n"
}
