//! Reads the rows of a summary from the experiment of one run.

use std::collections::BTreeMap;

use keyrum_checkers::{LEFT_BEHIND, checker_by_name};
use keyrum_types::Operation;

use super::row::{NOT_REACHED, Rank, Row, Sample, Source};
use crate::comparison::first_sentence;
use crate::experiment::{
    Call, CheckVerdict, EXERCISED, Experiment, FaultWindow, LineValue, Outcome, ScriptStep, Status, StepRole, Streak,
};
use crate::formatting::list;
use crate::measure::{FAILED, Measurements, Metric, awaited_fault_ms};
use crate::report::text::truncate;
use crate::scenario::{Component, RecordedFault, Scenario};
use crate::script::streaks;

/// The maximum number of characters of an unlabeled line's name.
const NAME_CHARS_MAX: usize = 36;

/// Reads rows from a checked experiment, and marks them with the seed that repeats it.
pub(super) struct RunReader<'e> {
    experiment: &'e Experiment,
    seed: u64,
    /// The generated IDs that the script received, each with a name such as `$key` or `material#2`. Every seed has
    /// other IDs, but the same names.
    id_names: Vec<(&'e str, String)>,
}

impl<'e> RunReader<'e> {
    pub(super) fn new(experiment: &'e Experiment, seed: u64) -> Self {
        let mut id_names = Vec::new();
        for (name, ids) in &experiment.script_keys {
            for (id, nth) in ids.iter().zip(1..) {
                id_names.push((id.as_str(), if nth > 1 { format!("{name}#{nth}") } else { name.clone() }));
            }
        }
        for (kind, ids) in &experiment.script_ids {
            id_names.extend(ids.iter().map(|(id, nth)| (id.as_str(), format!("{kind}#{nth}"))));
        }
        Self { experiment, seed, id_names }
    }

    fn sample(&self, mut value: LineValue, times: u64) -> Sample {
        // JSON and CSV files name a key only in its ARN, and keep all other IDs.
        if let LineValue::Text(text) | LineValue::Call { outcome: text, .. } = &mut value {
            *text = self.name_ids_after(":key/", text);
        }
        let mut sample = Sample { seed: self.seed, value: Some(value), times, text_with_names: None };

        let shown = sample.shown_text();
        let named = self.name_ids(&shown);
        if named != shown {
            sample.text_with_names = Some(named);
        }
        sample
    }

    pub(super) fn name_ids(&self, text: &str) -> String {
        self.name_ids_after("", text)
    }

    /// Replaces each generated ID that follows `prefix` with its name.
    fn name_ids_after(&self, prefix: &str, text: &str) -> String {
        let mut named = text.to_owned();
        for (id, name) in self.id_names.iter().filter(|(id, _)| text.contains(id)) {
            named = named.replace(&format!("{prefix}{id}"), &format!("{prefix}{name}"));
        }
        named
    }

    pub(super) fn row(&self, source: Source, label: &str, value: LineValue) -> Row {
        Row { samples: vec![self.sample(value, 1)], ..Row::new(source, label) }
    }

    pub(super) fn metric_row(&self, metric: &Metric, label: Option<&str>, measured: &Measurements) -> Row {
        let value = match measured.values.get(metric.name) {
            Some(value) => LineValue::Number(*value),
            None if measured.falls_on_failure(metric.name) => LineValue::Text(FAILED.to_owned()),
            None => LineValue::Text("not measured".to_owned()),
        };
        let label = match (label, metric.scope) {
            (Some(label), Some(scope)) => format!("{label} ({scope})"),
            (Some(label), None) => label.to_owned(),
            (None, _) => metric.label.to_owned(),
        };
        let mut counts = measured.counts.get(metric.name).cloned().unwrap_or_default();
        if let LineValue::Number(number) = value {
            counts.extend((metric.evidence)(self.experiment, number));
        }
        Row {
            counts: if counts.is_empty() { BTreeMap::new() } else { BTreeMap::from([(self.seed, counts)]) },
            unit: metric.unit.to_owned(),
            caveats: Vec::from_iter(measured.caveat(metric)),
            fault_lengths_ms: Vec::from_iter(measured.fault_lengths_ms.get(metric.name).copied()),
            ..self.row(Source::Metric(metric.name.to_owned()), &label, value)
        }
    }

    pub(super) fn checker_row(&self, name: &str, label: Option<&str>) -> Row {
        let counts_objects = checker_by_name(name).is_some_and(|checker| checker.counts_objects);
        let default_label =
            if counts_objects { format!("objects that violate {name}") } else { format!("violations of {name}") };
        let row = |value| self.row(Source::Checker(name.to_owned()), label.unwrap_or(&default_label), value);
        let Some(result) = self.experiment.check_results.iter().find(|result| result.checker == name) else {
            return row(LineValue::Text("not checked".to_owned()));
        };
        // The run ended before the calls that could have shown a violation.
        let is_aborted = self.experiment.final_reads_from_us.is_none() && self.has_failed();
        if result.findings.is_empty() && (is_aborted || self.has_stopped()) {
            return row(LineValue::Text(NOT_REACHED.to_owned()));
        }
        // The checker then has nothing to check, but the count is known.
        if name == LEFT_BEHIND && result.findings.is_empty() && !self.has_unknown_creation() {
            return Row {
                evidence: " (no create call had an unknown outcome)".to_owned(),
                ..row(LineValue::Number(0.0))
            };
        }

        let unit = if counts_objects && !result.findings.is_empty() { "; each object counts once" } else { "" };
        let mut evidence = format!(" ({}{unit})", result.about);
        evidence.extend(result.findings.first().map(|first| format!(". Example: {}", first_sentence(&first.finding))));
        let value = match result.verdict {
            CheckVerdict::Unknown => LineValue::Text("unknown".to_owned()),
            CheckVerdict::True | CheckVerdict::False => LineValue::Number(result.findings.len() as f64),
        };
        Row { evidence, ..row(value) }
    }

    fn has_failed(&self) -> bool {
        self.experiment.conclusion().status == Status::Failed
    }

    fn has_stopped(&self) -> bool {
        let mut values = self.experiment.script.iter().flat_map(|step| &step.values);
        values.any(|(value, _)| matches!(value, LineValue::Stopped(_)))
    }

    fn has_unknown_creation(&self) -> bool {
        let mut unknown = self.experiment.calls.iter().filter(|call| matches!(call.outcome, Outcome::Unknown(_)));
        unknown.any(|call| call.is(Operation::CreateKey) || call.is(Operation::CreateGrant))
    }

    /// Returns a row for each line that has one of these labels or a result, and for what each wait saw meanwhile.
    pub(super) fn script_rows(&self, mut labels: BTreeMap<usize, &str>) -> Vec<Row> {
        let mut rows = Vec::new();
        for step in &self.experiment.script {
            match labels.remove(&step.line) {
                Some(label) => rows.push(Row { wait_results: self.wait_results(step), ..self.line_row(step, label) }),
                None if step.role == StepRole::Action => {}
                None => rows.push(Row { rank: Rank::Unlabeled, ..self.line_row(step, &default_label(step)) }),
            }

            if !step.earlier_results.is_empty() {
                let earlier = step.earlier_results.iter();
                let mut row = Row {
                    rank: Rank::Unlabeled,
                    samples: earlier.map(|(text, times)| self.sample(LineValue::Text(text.clone()), *times)).collect(),
                    ..Row::new(Source::Earlier(step.line), &format!("before that (line {})", step.line))
                };
                self.add_order(&mut row, &step.earlier_streaks);
                rows.push(row);
            }
        }

        for (line, label) in labels {
            rows.push(Row { samples: vec![Sample::not_reached(self.seed)], ..Row::new(Source::Line(line), label) });
        }
        rows
    }

    /// Returns the results that ended a line's waits. A line that has stopped the script already shows its last one.
    fn wait_results(&self, step: &ScriptStep) -> Vec<Sample> {
        if step.values.is_empty() || !step.values.iter().all(|(value, _)| matches!(value, LineValue::WaitedMs(_))) {
            return Vec::new();
        }
        let results = step.results.iter().filter(|(text, _)| !text.is_empty());
        results.map(|(text, times)| self.sample(LineValue::Text(text.clone()), *times)).collect()
    }

    fn line_row(&self, step: &ScriptStep, label: &str) -> Row {
        let mut row = Row::new(Source::Line(step.line), label);
        row.statement = Some((step.text.clone(), step.role));
        row.samples = step.values.iter().map(|(value, times)| self.sample(value.clone(), *times)).collect();
        if row.samples.is_empty() {
            let texts = step.shown_results().iter();
            row.samples = texts.map(|(text, times)| self.sample(LineValue::Text(text.clone()), *times)).collect();
        }

        if step.values.iter().any(|(value, _)| matches!(value, LineValue::WaitedMs(_))) {
            "ms".clone_into(&mut row.unit);
        } else {
            self.add_order(&mut row, &step.streaks);
        }
        if let [(LineValue::WaitedMs(_), 1)] = step.values[..] {
            row.fault_lengths_ms.extend(awaited_fault_ms(
                self.experiment,
                step.start_us,
                step.start_us + step.longest_us,
            ));
            if !step.shown_results().contains_key("") {
                row.evidence = format!(" ({})", self.name_ids(&list(step.shown_results().keys())));
            }
        }
        row
    }

    /// Makes a row show its results in time order. The order only follows the value if that adds totals or a median.
    fn add_order(&self, row: &mut Row, results: &[Streak]) {
        let Some(order) = streaks::describe(results) else { return };
        let order = self.name_ids(&order).replace(char::is_control, " ");
        if streaks::has_recurrence(results) || row.spread().is_some() {
            row.evidence = format!(" (in order: {order})");
        } else {
            row.value_in_order = Some(order);
        }
    }

    /// Says what became of each node whose disk a fault damaged. The lab replaces such a node only if it stops itself.
    pub(super) fn damaged_node_row(&self) -> Option<Row> {
        let reaction = |fault: &FaultWindow| {
            let kind = fault.known_kind()?;
            if kind.component() != Component::Disk || !kind.adds_node() || fault.skipped.is_some() {
                return None;
            }
            let region = self.experiment.regions.iter().find(|region| Some(&region.name) == fault.region.as_ref())?;

            let mut observations = self.experiment.leaders.iter().filter(|seen| seen.region == region.name);
            let is_new = |node| !region.nodes.contains(node) && !fault.nodes.contains(node);
            let has_new_node = observations.clone().any(|seen| is_new(&seen.node));
            let stayed_down =
                observations.rfind(|seen| fault.nodes.contains(&seen.node)).is_some_and(|last| last.leader.is_none());
            let text = if stayed_down && has_new_node { "detected it, and was replaced" } else { "was not replaced" };
            Some(self.sample(LineValue::Text(text.to_owned()), 1))
        };

        let samples = Vec::from_iter(self.experiment.faults.iter().filter_map(reaction));
        (!samples.is_empty()).then(|| Row { samples, ..Row::new(Source::DamagedNode, "the damaged node") })
    }

    /// Compares the rejections during faults of the key stores with the others. KMS reports a store's failure as a
    /// rejection, so no availability shows it.
    pub(super) fn key_store_row(&self) -> Option<Row> {
        let hits_stores = |fault: &&FaultWindow| fault.affects(&[Component::KeyStores]) && fault.skipped.is_none();
        let faults = Vec::from_iter(self.experiment.faults.iter().filter(hits_stores));
        let calls = self.experiment.calls.iter().filter(|call| call.start_us < self.experiment.load_until_us);
        let (during, otherwise): (Vec<_>, Vec<_>) = calls.partition(|call| {
            faults.iter().any(|fault| (fault.from_us..fault.until_us.unwrap_or(u64::MAX)).contains(&call.start_us))
        });
        if during.is_empty() {
            return None;
        }

        let rejected =
            |calls: &[&Call]| calls.iter().filter(|call| matches!(call.outcome, Outcome::Refused { .. })).count();
        let counts = vec![
            format!("{} of {} calls", rejected(&during), during.len()),
            format!("otherwise {} of {}", rejected(&otherwise), otherwise.len()),
            "a store's errors and timeouts are rejections, which the other rows count as served".to_owned(),
        ];
        let percent = 100.0 * rejected(&during) as f64 / during.len() as f64;
        Some(Row {
            unit: "%".to_owned(),
            counts: [(self.seed, counts)].into(),
            ..self.row(Source::KeyStoreRejections, "rejected in key store faults", LineValue::Number(percent))
        })
    }

    /// Returns why the run did not get into the situation that its scenario asks about. A failure is always an answer.
    pub(super) fn why_unreached(&self, scenario: &Scenario) -> Option<String> {
        let experiment = self.experiment;
        if self.has_failed() {
            return None;
        }

        let has_hit = |event: &str| {
            let is_hit = |fault: &FaultWindow| {
                fault.trigger.as_deref() == Some(event) && (fault.effects > Some(0) || fault.drew_none())
            };
            experiment.faults.iter().any(is_hit)
        };
        if let Some(event) = scenario.faults().filter_map(|fault| fault.when).find(|event| !has_hit(event.name())) {
            return Some(format!("no fault took effect at the event {event}"));
        }

        let exercised = experiment.check_results.iter().find(|result| result.checker == EXERCISED)?;
        // A mechanism that was switched off needlessly is a gap too, but it kept nothing from happening.
        let unneeded_mechanisms = experiment.without.values().filter(|skips| **skips == 0).count();
        // The first findings are the faults without effect. A run that chance spared is a sample like any other.
        let mut idle_faults = experiment.faults.iter().filter(|fault| fault.effects == Some(0));
        let mut gaps = exercised.findings.clone();
        gaps.retain(|_| !idle_faults.next().is_some_and(FaultWindow::drew_none));

        let is_reached = experiment.status_of(exercised) == Status::Passed || gaps.len() == unneeded_mechanisms;
        if is_reached { None } else { gaps.first().map(|gap| gap.finding.message.clone()) }
    }
}

/// Returns a short name for a line: its operation, or else its first words.
fn default_label(step: &ScriptStep) -> String {
    let operation = step.text.split(' ').find(|word| Operation::from_name(word).is_some());
    match operation {
        Some(operation) if step.role == StepRole::Wait => format!("until {operation} (line {})", step.line),
        _ => format!("{} (line {})", truncate(operation.unwrap_or(&step.text), NAME_CHARS_MAX), step.line),
    }
}
