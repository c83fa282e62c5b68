//! One labeled value of an answer: a metric, the result of a script's line, or a checker's violations.
//!
//! A row keeps every value with its seed. Medians, ranges and counts are computed only when the row is shown.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::experiment::{LineValue, StepRole};
use crate::formatting::list;
use crate::measure::{Caveat, Spread, format_rounded};
use crate::script::step::STOPPED;

/// The value of a row in a run that ended before its line, or did not reach the question.
pub(super) const NOT_REACHED: &str = "not reached";

/// Where a row's value comes from.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Source {
    Metric(String),
    Line(usize),
    /// What the call of this `within` line returned while it waited.
    Earlier(usize),
    Checker(String),
    DamagedNode,
    KeyStoreRejections,
    /// What a restore has undone, by the row's label.
    Loss(String),
}

/// Why a summary has a row, in the order in which rows are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Rank {
    /// The question, a label or `--metric` names it.
    Asked,
    /// It belongs to any other line of the script.
    Unlabeled,
    DefaultMetric,
}

/// How often one run had a value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) seed: u64,
    /// `None` if the run did not get that far.
    pub(super) value: Option<LineValue>,
    pub(super) times: u64,
    /// The shown text with names in place of its generated IDs, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) text_with_names: Option<String>,
}

impl Sample {
    pub(super) fn not_reached(seed: u64) -> Self {
        Self { seed, value: None, times: 1, text_with_names: None }
    }

    fn number(&self) -> Option<f64> {
        match self.value {
            Some(LineValue::Number(number)) => Some(number),
            Some(LineValue::WaitedMs(ms)) => Some(ms as f64),
            _ => None,
        }
    }

    /// Returns the value as JSON and CSV files have it.
    pub(super) fn text(&self) -> String {
        match &self.value {
            None => NOT_REACHED.to_owned(),
            Some(LineValue::Call { end, outcome, .. }) => end.describe(outcome),
            Some(LineValue::WaitedMs(ms)) => ms.to_string(),
            Some(LineValue::Number(number)) => format_number(*number),
            Some(LineValue::Text(text)) => text.clone(),
            Some(LineValue::Stopped(_)) => STOPPED.to_owned(),
        }
    }

    /// Returns the value as the terminal and the reports show it.
    pub(super) fn shown_text(&self) -> String {
        match (&self.text_with_names, &self.value) {
            (Some(text), _) => text.clone(),
            (None, Some(LineValue::Stopped(Some(result)))) => format!("{} (unexpected)", result.received),
            (None, Some(LineValue::Stopped(None))) => "unexpected result".to_owned(),
            (None, _) => self.text(),
        }
    }
}

/// A part of the answer, in one run or in several.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) source: Source,
    pub(crate) label: String,
    pub(crate) rank: Rank,
    pub(crate) unit: String,
    /// The text and the role of the row's line, if a run has executed it.
    pub(super) statement: Option<(String, StepRole)>,
    pub(super) samples: Vec<Sample>,
    /// The results that ended the row's waits.
    pub(super) wait_results: Vec<Sample>,
    /// The seeds whose samples are no answer, because their runs did not reach the question.
    pub(super) withheld_seeds: BTreeSet<u64>,
    pub(crate) caveats: Vec<Caveat>,
    /// The length of the fault, for each run in which the row's duration only repeats it.
    pub(super) fault_lengths_ms: Vec<f64>,
    /// The calls behind a share, by seed.
    pub(super) counts: BTreeMap<u64, Vec<String>>,
    /// The words that follow the value of a single run.
    pub(super) evidence: String,
    /// A single run's results in time order, if they say all that the value does.
    pub(super) value_in_order: Option<String>,
}

impl Row {
    pub(super) fn new(source: Source, label: &str) -> Self {
        Self {
            source,
            label: label.to_owned(),
            rank: Rank::Asked,
            unit: String::new(),
            statement: None,
            samples: Vec::new(),
            wait_results: Vec::new(),
            withheld_seeds: BTreeSet::new(),
            caveats: Vec::new(),
            fault_lengths_ms: Vec::new(),
            counts: BTreeMap::new(),
            evidence: String::new(),
            value_in_order: None,
        }
    }

    /// Shows the row of one run as not reached, unless it counts violations that did occur. JSON and CSV files keep its values.
    pub(super) fn withhold(&mut self, seed: u64) {
        if matches!(self.source, Source::Checker(_)) && self.spread().is_some_and(|violations| violations.max > 0.0) {
            return;
        }

        self.withheld_seeds.insert(seed);
        self.caveats.clear();
        self.fault_lengths_ms.clear();
        self.wait_results.clear();
        self.evidence.clear();
        self.value_in_order = None;
    }

    /// Adds the same row of other runs.
    pub(super) fn merge(&mut self, other: &Self) {
        if self.unit.is_empty() {
            self.unit.clone_from(&other.unit);
        }
        if self.statement.is_none() {
            self.statement.clone_from(&other.statement);
        }
        self.value_in_order = None;
        self.samples.extend_from_slice(&other.samples);
        self.wait_results.extend_from_slice(&other.wait_results);
        self.withheld_seeds.extend(&other.withheld_seeds);
        self.caveats.extend(&other.caveats);
        self.counts.extend(other.counts.clone());
        self.fault_lengths_ms.extend(&other.fault_lengths_ms);
    }

    /// Adds runs that lack this row. If it is a line's, they ended before that line.
    pub(super) fn add_absences(&mut self, seeds: &[u64]) {
        if matches!(self.source, Source::Line(_)) {
            self.samples.extend(seeds.iter().copied().map(Sample::not_reached));
        }
        if matches!(self.source, Source::Loss(_)) {
            let none =
                |seed: &u64| Sample { value: Some(LineValue::Text("none".into())), ..Sample::not_reached(*seed) };
            self.samples.extend(seeds.iter().map(none));
        }
    }

    /// Returns the key by which rows are sorted. Within a rank, the script's lines come first.
    pub(crate) fn position(&self) -> (Rank, usize) {
        match self.source {
            Source::Line(line) | Source::Earlier(line) => (self.rank, line),
            _ => (self.rank, usize::MAX),
        }
    }

    /// Returns whether the row is an unlabeled line that states its own result.
    pub(crate) fn is_plain_assertion(&self) -> bool {
        self.rank == Rank::Unlabeled && matches!(self.statement, Some((_, StepRole::Assertion)))
    }

    fn shown_samples(&self) -> Vec<Sample> {
        let answers = self.samples.iter().filter(|sample| !self.withheld_seeds.contains(&sample.seed)).cloned();
        answers.chain(self.withheld_seeds.iter().copied().map(Sample::not_reached)).collect()
    }

    pub(crate) fn spread(&self) -> Option<Spread> {
        spread(&self.shown_samples())
    }

    /// Returns the number of seeds behind [`Self::spread`].
    pub(crate) fn measured_seeds(&self) -> usize {
        seeds(self.shown_samples().iter().filter(|sample| sample.number().is_some())).len()
    }

    /// Returns the median of the numbers, and then the other results. Each rare result names a seed that has it.
    pub(crate) fn value(&self) -> String {
        let samples = self.shown_samples();
        let runs = seeds(samples.iter()).len();
        let results = count_results(&samples, Sample::shown_text);

        let mut phrases = Vec::from_iter(spread(&samples).map(|spread| self.describe_numbers(spread, &samples)));
        let is_unanimous = phrases.is_empty() && results.len() == 1 && !matches!(self.source, Source::Earlier(_));
        if !phrases.is_empty() && !results.is_empty() {
            // The numbers themselves can be the rare result.
            let measuring = seeds(samples.iter().filter(|sample| sample.number().is_some()));
            if 2 * measuring.len() < runs {
                phrases[0].extend(measuring.first().map(|seed| format!(" (seed {seed})")));
            }
        }
        for (result, Occurrences { times, seeds }) in results {
            let is_rare = seeds.len() < runs && (!phrases.is_empty() || 2 * seeds.len() <= runs);
            phrases.push(match seeds.first() {
                _ if is_unanimous => result,
                Some(seed) if is_rare => format!("{times} x {result} (seed {seed})"),
                _ => format!("{times} x {result}"),
            });
        }
        (list(phrases) + &self.describe_wait_results()).replace(char::is_control, " ")
    }

    /// Returns the value with only the first of its counts, so that several columns fit on a screen.
    pub(super) fn brief_value(&self) -> String {
        let mut brief = self.clone();
        for counts in brief.counts.values_mut() {
            counts.truncate(1);
        }
        brief.value()
    }

    /// Returns the results that ended the row's waits, if they differ.
    fn describe_wait_results(&self) -> String {
        let results = count_results(&self.wait_results, Sample::shown_text);
        if results.len() < 2 {
            return String::new();
        }

        let runs = seeds(self.wait_results.iter()).len();
        let describe = |(result, Occurrences { times, seeds })| match seeds.first() {
            Some(seed) if 2 * seeds.len() <= runs => format!("{times} x {result} (seed {seed})"),
            _ => format!("{times} x {result}"),
        };
        format!("; ended by {}", list(results.into_iter().map(describe)))
    }

    /// Returns the words that follow the value: a single run's evidence, or else the result that ended all waits.
    pub(super) fn remark(&self, runs: usize) -> String {
        if runs == 1 && !self.evidence.is_empty() {
            return self.evidence.clone();
        }
        match &count_results(&self.wait_results, Sample::shown_text)[..] {
            [(result, _)] => format!(" ({result})").replace(char::is_control, " "),
            _ => String::new(),
        }
    }

    /// Returns the median with its caveats and counts, its range if that matters, and the length of a fault that it repeats.
    fn describe_numbers(&self, spread: Spread, samples: &[Sample]) -> String {
        let in_seconds = self.unit == "ms" && spread.median >= 1e3;
        let unit = if in_seconds { "s" } else { self.unit.as_str() };
        let figure = |value: f64| match value {
            _ if !in_seconds => format_number(value),
            ..100.0 => format_rounded(value / 1e3),
            _ => format!("{:.1}", value / 1e3),
        };
        let middles = self.middle_values(spread, samples);
        let figures = Vec::from_iter(middles.iter().copied().map(figure));
        let mut text = format!("{} {unit}", figures.join(" or ")).trim_end().to_owned();
        text.extend(Caveat::ALL.into_iter().filter(|caveat| self.caveats.contains(caveat)).map(Caveat::words));

        let counts = middles.iter().filter_map(|middle| {
            let runs = samples.iter().filter(|sample| sample.number() == Some(*middle));
            runs.filter_map(|sample| self.counts.get(&sample.seed)).min().map(|counts| counts.join("; "))
        });
        let mut remarks = Vec::from_iter(counts.reduce(|lower, upper| format!("{lower}, or {upper}")));
        let runs = seeds(samples.iter().filter(|sample| sample.number().is_some())).len();
        let needs_range = spread.is_wide(&self.unit) || matches!(self.source, Source::Line(_));
        if needs_range && figure(spread.min) != figure(spread.max) {
            // After counts, a range without its unit would read as one of calls.
            let suffix = if remarks.is_empty() { String::new() } else { format!(" {unit}") };
            remarks.push(format!("{} to {}{suffix}", figure(spread.min), figure(spread.max)));

            let extreme = spread.extreme();
            let is_outlier = extreme > 2.0 * spread.median || extreme < spread.median / 2.0;
            let rare = seeds(samples.iter().filter(|sample| sample.number() == Some(extreme)));
            if rare.len() < runs && (spread.hides_exception(&self.unit) || is_outlier) {
                remarks.extend(rare.first().map(|seed| format!("seed {seed}: {}", figure(extreme))));
            }
        }
        if 2 * self.fault_lengths_ms.len() > runs {
            let fault = Spread::of(self.fault_lengths_ms.iter().copied());
            remarks.extend(fault.map(|fault| format!("fault: {} {unit}", figure(fault.median))));
        }

        if remarks.is_empty() { text } else { format!("{text} ({})", remarks.join("; ")) }
    }

    /// Returns the median, which is the lower middle value of an even number of runs, and the upper one if it differs
    /// much. Otherwise a row of failures would describe a good run, and a row of successes a bad one.
    fn middle_values(&self, spread: Spread, samples: &[Sample]) -> Vec<f64> {
        const NOTABLE_FACTOR: f64 = 1.05;

        let mut numbers = Vec::from_iter(samples.iter().filter_map(Sample::number));
        numbers.sort_by(f64::total_cmp);
        let upper = numbers[numbers.len() / 2];

        let has_one_per_run =
            samples.iter().map(|sample| sample.times).sum::<u64>() == seeds(samples.iter()).len() as u64;
        let differs_much = Spread { min: spread.median, max: upper, ..spread }.is_wide(&self.unit)
            && (self.unit == "%" || upper > NOTABLE_FACTOR * spread.median);
        if has_one_per_run && differs_much { vec![spread.median, upper] } else { vec![spread.median] }
    }

    /// Returns the field of a CSV file: the median and the other results, without units, ranges and seeds.
    pub(super) fn csv_field(&self) -> String {
        let median = spread(&self.samples).map(|spread| format_number(spread.median));
        let results = count_results(&self.samples, Sample::text);
        let is_unanimous = median.is_none() && results.len() == 1;
        let results = results.into_iter().map(
            |(result, Occurrences { times, .. })| if is_unanimous { result } else { format!("{times} x {result}") },
        );
        list(median.into_iter().chain(results)).replace(char::is_control, " ")
    }
}

/// How often a result occurred, and in which runs.
#[derive(Default)]
struct Occurrences {
    times: u64,
    seeds: BTreeSet<u64>,
}

/// Counts the samples that are no numbers by their names, and returns the most frequent first.
fn count_results(samples: &[Sample], name: impl Fn(&Sample) -> String) -> Vec<(String, Occurrences)> {
    let mut results: BTreeMap<String, Occurrences> = BTreeMap::new();
    for sample in samples.iter().filter(|sample| sample.number().is_none()) {
        let occurrences = results.entry(name(sample)).or_default();
        occurrences.times += sample.times;
        occurrences.seeds.insert(sample.seed);
    }

    let mut results = Vec::from_iter(results);
    results.sort_by_key(|(_, occurrences)| Reverse(occurrences.times));
    results
}

fn seeds<'s>(samples: impl Iterator<Item = &'s Sample>) -> BTreeSet<u64> {
    samples.map(|sample| sample.seed).collect()
}

fn spread(samples: &[Sample]) -> Option<Spread> {
    Spread::of(samples.iter().flat_map(|sample| std::iter::repeat_n(sample.number(), sample.times as usize)).flatten())
}

/// Rounds a measurement. A date, in seconds since 1970, keeps all of its digits.
fn format_number(number: f64) -> String {
    const DATE_MIN: f64 = 1e9;
    if number < DATE_MIN { format_rounded(number) } else { number.to_string() }
}
