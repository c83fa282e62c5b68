//! The summary that every output of the lab opens with: the scenario's question, and the few values that answer it.
//!
//! A scenario supplies only labels. Every value comes from the record of the run, so a changed experiment cannot keep
//! an old answer.

mod row;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::experiment::Experiment;
use crate::formatting::count;
use crate::measure::{Measurements, Metric, wrap};
use crate::scenario::{FaultKind, Question};
pub(crate) use row::{Row, Source};

/// The width of a summary, in characters.
const WIDTH: usize = 100;

/// A longer label does not widen the column of labels.
const LABEL_CHARS_MAX: usize = 56;

/// More faults than this are only counted.
const LISTED_FAULTS_MAX: usize = 5;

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

/// The answer of one run, or of several that differ only in their seeds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub(crate) question: Option<String>,
    pub(crate) setup: String,
    /// The faults of a single run, as a sentence.
    pub(crate) faults: String,
    rows: Vec<Row>,
}

impl Summary {
    /// Answers a question from a checked experiment. Any `metrics` replace those of the question, and the defaults.
    pub fn of(experiment: &Experiment, question: Option<&Question>, metrics: &[&Metric], adds_defaults: bool) -> Self {
        let measured = LazyCell::new(|| Measurements::of(experiment));
        let mut rows = question.map(|question| script_rows(question, experiment)).unwrap_or_default();
        rows.extend(question.and_then(|_| reaction_to_flipped_bit(experiment)));
        for part in question.iter().flat_map(|question| &question.answer).map(toml::Spanned::get_ref) {
            let label = part.label.as_deref();
            let metric = part.metric.as_deref().and_then(Metric::named).filter(|_| metrics.is_empty());
            rows.extend(metric.map(|metric| Row::of_metric(metric, label, &measured)));
            rows.extend(part.checker.as_deref().map(|name| Row::of_checker(name, label, experiment)));
        }
        rows.extend(metrics.iter().map(|metric| Row::of_metric(metric, None, &measured)));

        let is_unanswered = question.is_some() && rows.is_empty();
        if metrics.is_empty() && adds_defaults || is_unanswered {
            for metric in DEFAULT_METRICS.into_iter().filter_map(Metric::named) {
                let mut row = Row::of_metric(metric, None, &measured);
                row.is_default = true;
                rows.push(row);
            }
        }

        let mut summary = Self {
            question: question.map(|question| question.text.clone()),
            setup: question.map(|question| question.setup.clone()).unwrap_or_default(),
            faults: describe_faults(experiment),
            rows: Vec::new(),
        };
        for row in rows {
            if summary.row(&row.source).is_none() {
                summary.rows.push(row);
            }
        }
        summary
    }

    /// Adds the answer of another seed.
    pub fn merge(&mut self, other: &Self) {
        self.question.clone_from(&other.question);
        self.setup.clone_from(&other.setup);
        for row in &other.rows {
            match self.rows.iter_mut().find(|known| known.source == row.source) {
                Some(known) => known.merge(row),
                None => self.rows.push(row.clone()),
            }
        }
    }

    /// Returns the rows to show. A default metric is shown only if a run measured it.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| !row.is_default || row.spread().is_some())
    }

    pub(crate) fn row(&self, source: &Source) -> Option<&Row> {
        self.rows.iter().find(|row| row.source == *source)
    }

    /// Returns the label, the value and the evidence of each row to show.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (&str, String, &str)> {
        self.rows().map(|row| (row.label.as_str(), row.value(), row.evidence.as_str()))
    }
}

/// Writes the summary with a blank line after it, or nothing if it has no rows.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(label_width) = self.rows().map(|row| row.label.chars().count().min(LABEL_CHARS_MAX)).max() else {
            return Ok(());
        };
        if let Some(question) = &self.question {
            writeln!(f, "{}", wrap(question.split(' '), WIDTH))?;
        }

        for (mut label, value, evidence) in self.lines() {
            for line in wrap((value + evidence).split(' '), WIDTH - label_width - 2).lines() {
                writeln!(f, "{:label_width$}  {line}", std::mem::take(&mut label))?;
            }
        }
        writeln!(f)?;

        let notes = [&self.setup, &self.faults].into_iter().filter(|note| self.question.is_some() && !note.is_empty());
        let notes = String::from_iter(notes.map(|note| wrap(note.split(' '), WIDTH)));
        if notes.is_empty() { Ok(()) } else { writeln!(f, "{notes}") }
    }
}

/// Returns the rows of the labeled lines and of the `print` lines, in the script's order.
fn script_rows(question: &Question, experiment: &Experiment) -> Vec<Row> {
    let printed = experiment.script.iter().filter_map(|step| Some((step.line, step.text.strip_prefix("print ")?)));
    let mut labels = BTreeMap::from_iter(printed);
    labels.extend(question.lines.iter().map(|(line, label)| (*line, label.as_str())));

    let step = |line| experiment.script.iter().find(|step| step.line == line);
    labels.into_iter().map(|(line, label)| Row::of_line(line, label, step(line))).collect()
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

/// Says what became of the node, if the only fault flipped a bit. The lab replaces such a node only if it stops itself.
fn reaction_to_flipped_bit(experiment: &Experiment) -> Option<Row> {
    let [fault] = &experiment.faults[..] else { return None };
    let region = experiment.regions.iter().find(|region| Some(&region.name) == fault.region.as_ref());
    let region = region.filter(|_| fault.kind == FaultKind::BitFlip.name() && fault.skipped.is_none())?;

    let mut observations = experiment.leaders.iter().filter(|seen| seen.region == region.name);
    let has_new_node = observations.clone().any(|seen| !region.nodes.contains(&seen.node));
    let stayed_down =
        observations.rfind(|seen| fault.nodes.contains(&seen.node)).is_some_and(|last| last.leader.is_none());
    let reaction = if stayed_down && has_new_node { "detected it, and was replaced" } else { "was not replaced" };
    Some(Row::new(Source::FlippedBit, "the damaged node").with_result(reaction))
}
