//! Formats the results of a sweep for a terminal.
//!
//! The first table has the verdicts and the script's answers, and one table follows for each topic of the metrics. A
//! table has one row per cell, and only the columns whose values differ between cells. The other values follow it once.
//! Columns that do not fit the terminal continue in a further table, which repeats the settings.

use std::fmt::Write;

use super::{Cell, Spread, Sweep};
use crate::experiment::StepRole;
use crate::measure::{FAILED, Metric, TOPICS, format_rounded, wrap, wrap_list};
use crate::report::truncate;

/// The space between two columns.
const GAP: &str = "  ";

/// A column is never truncated to fewer characters than this, however narrow the terminal is.
const COLUMN_CHARS_MIN: usize = 24;

/// The metrics that stand beside the verdicts, because a run can pass although its calls fail, or succeed only late.
const OUTCOME_METRICS: [&str; 2] = ["failed_calls", "retried_calls"];

/// A column: its name, a second header such as its unit, and then one entry for each cell.
struct Column {
    entries: Vec<String>,
    is_numeric: bool,
}

impl Column {
    fn new(sweep: &Sweep, headers: [&str; 2], is_numeric: bool, value: impl Fn(&Cell) -> String) -> Self {
        let entries = headers.map(str::to_owned).into_iter().chain(sweep.cells.iter().map(value));
        Self { entries: entries.collect(), is_numeric }
    }

    /// Returns the value that all cells have, if they agree.
    fn common_value(&self) -> Option<&str> {
        let (first, others) = self.entries[2..].split_first()?;
        others.iter().all(|other| other == first).then_some(first.as_str())
    }

    fn of_metric(sweep: &Sweep, metric: &Metric) -> Self {
        Self::new(sweep, [metric.label, metric.unit], true, |cell| {
            let median = cell.median_text(metric);
            match cell.spread(metric).filter(|spread| is_wide(*spread, metric.unit)) {
                Some(Spread { min, max, .. }) if median != FAILED => {
                    format!("{median} ({} to {})", format_rounded(min), format_rounded(max))
                }
                _ => median,
            }
        })
    }

    fn width(&self) -> usize {
        self.entries.iter().map(|entry| entry.chars().count()).max().unwrap_or(0)
    }
}

impl Sweep {
    /// Returns the results as text whose tables and notes fit into `width` characters. Replay commands stay whole.
    pub fn table(&self, width: usize) -> String {
        let settings = self.setting_columns();
        let mut columns = vec![Column::new(self, ["verdicts", ""], false, Cell::verdicts)];
        columns.extend(
            OUTCOME_METRICS.into_iter().filter_map(Metric::named).map(|metric| Column::of_metric(self, metric)),
        );

        // The script's answers come first, because they are what its author asked.
        let mut notes = String::new();
        for answer in self.script_lines() {
            let line = format!("line {}", answer.line);
            let column =
                Column::new(self, [&answer.name(), &line], false, |cell| cell.answers.summary_with_range(answer.line));
            let unit = if answer.role == StepRole::Wait { " ms" } else { "" };
            let note = match column.common_value() {
                Some(_) if answer.role == StepRole::Assertion => continue,
                Some(value) => format!("{line}: {}; in every cell: {value}{unit}", answer.text),
                None => format!("{line}: {}", answer.text),
            };
            notes += &wrap(note.split(' '), width);
            columns.extend(column.common_value().is_none().then_some(column));

            // The duration of a wait means little without what the call returned meanwhile.
            if !answer.earlier_results.is_empty() {
                let earlier = |cell: &Cell| cell.answers.earlier_summary(answer.line);
                let column = Column::new(self, ["before that", &line], false, earlier);
                match column.common_value() {
                    Some(value) => {
                        notes += &wrap(format!("{line}: before that, in every cell: {value}").split(' '), width)
                    }
                    None => columns.push(column),
                }
            }
        }

        let mut text = wrap(self.title.split(' '), width) + "\n" + &tables(&settings, columns, width) + "\n";
        if !notes.is_empty() {
            text += &(notes + "\n");
        }
        text += &self.metric_tables(width);

        let summary = format!("{}.", self.summary());
        text += &wrap(summary.split(' '), width);
        for (status, reason, replay) in self.cells.iter().filter_map(|cell| cell.worst_run.as_ref()) {
            let _ = writeln!(text, "{status}: {reason}; replay: {replay}");
        }
        text
    }

    /// Returns the metrics by topic, and the notes that explain them, as text that fits into `width` characters.
    pub fn metric_tables(&self, width: usize) -> String {
        let settings = self.setting_columns();
        let mut text = String::new();
        for topic in &TOPICS {
            let mut columns = Vec::new();
            let mut constants = Vec::new();
            for metric in topic.metrics().filter(|metric| self.has_measured(metric)) {
                let column = Column::of_metric(self, metric);
                match column.common_value() {
                    Some(FAILED) => constants.push(format!("{} {FAILED}", metric.label)),
                    Some(value) => {
                        constants.push(format!("{} {value} {}", metric.label, metric.unit).trim_end().to_owned())
                    }
                    None => columns.push(column),
                }
            }

            if self.cells.len() == 1 {
                text += &wrap_list(topic.heading, &constants, width);
            } else if !columns.is_empty() || !constants.is_empty() {
                text += &format!("{}:\n{}", topic.heading, tables(&settings, columns, width));
                text += &(wrap_list("In every cell", &constants, width) + "\n");
            }
        }

        let medians = "A number is the median over the seeds. Where they differ much, their range follows it.";
        for note in [medians.to_owned()].into_iter().chain(self.metric_notes()) {
            text += &wrap(note.split(' '), width);
        }
        text
    }

    /// Returns one column for each axis.
    fn setting_columns(&self) -> Vec<Column> {
        let axes = self.axes.iter().enumerate();
        axes.map(|(nth, axis)| Column::new(self, [&axis.name, ""], false, |cell| cell.settings[nth].value.clone()))
            .collect()
    }
}

/// Returns whether the seeds differ so much in a metric with this unit that its median alone would mislead.
fn is_wide(spread: Spread, unit: &str) -> bool {
    /// Shares differ much from this many percentage points on.
    const POINTS: f64 = 5.0;
    /// Other values differ much from this share of the highest on.
    const SHARE: f64 = 0.25;
    /// Durations that differ by less than this differ only by the simulated network's jitter.
    const JITTER_MS: f64 = 20.0;

    let Spread { median, min, max, .. } = spread;
    let range = max - min;
    let hides_exception = range > 0.0 && (median <= 0.0 || unit == "%" && median >= 100.0);
    hides_exception
        || match unit {
            "%" => range >= POINTS,
            "ms" => range > SHARE * max && range >= JITTER_MS,
            _ => range > SHARE * max,
        }
}

/// Distributes columns over as few tables as fit into `width`. Each begins with `settings`, and a blank line separates
/// them.
fn tables(settings: &[Column], mut columns: Vec<Column>, width: usize) -> String {
    let settings_width: usize = settings.iter().map(|column| column.width() + GAP.len()).sum();
    let room = width.saturating_sub(settings_width).max(COLUMN_CHARS_MIN);
    for entry in columns.iter_mut().flat_map(|column| &mut column.entries) {
        if entry.chars().count() > room {
            *entry = truncate(entry, room - 1);
        }
    }

    let mut text = String::new();
    let mut rest = &columns[..];
    while !rest.is_empty() {
        let mut used = 0;
        let fitting = rest.iter().take_while(|column| {
            used += column.width() + GAP.len();
            used <= room + GAP.len()
        });
        let (shown, later) = rest.split_at(fitting.count());
        rest = later;

        let sized = Vec::from_iter(settings.iter().chain(shown).map(|column| (column, column.width())));
        for row in 0..shown[0].entries.len() {
            let padded = sized.iter().map(|&(column, width)| {
                let entry = &column.entries[row];
                if column.is_numeric { format!("{entry:>width$}") } else { format!("{entry:<width$}") }
            });
            let line = Vec::from_iter(padded).join(GAP);
            if !line.trim_end().is_empty() {
                let _ = writeln!(text, "{}", line.trim_end());
            }
        }
        text.extend((!rest.is_empty()).then_some('\n'));
    }
    text
}

#[cfg(test)]
mod tests {
    use crate::experiment::{Experiment, ScriptStep, StepRole};
    use crate::measure::Measurements;
    use crate::script::answers::answers;
    use crate::sweep::{Axis, Sweep};

    /// Catches a median of a few seeds that looks like one of all, and a dash that could be read as zero.
    #[test]
    fn a_metric_that_some_seeds_lack_is_marked() {
        let axis = Axis { name: "nodes".to_owned(), values: vec!["3".to_owned(), "5".to_owned()] };
        let mut sweep = Sweep::new(&[axis], &[]).unwrap();
        sweep.cells[0].add_measurements(Measurements([("failover_ms".to_owned(), 700.0)].into()));
        for cell in &mut sweep.cells {
            cell.add_measurements(Measurements::default());
        }

        for text in [sweep.table(100), crate::report::sweep::html(&sweep)] {
            assert!(text.contains("700*") && text.contains("A * marks") && text.contains("is not zero"), "{text}");
        }
    }

    /// Catches failed calls that a sweep omits, that a median of zero hides, or that a latency leaves out unmarked.
    #[test]
    fn failed_calls_are_shown() {
        let axis = Axis { name: "nodes".to_owned(), values: vec!["3".to_owned(), "5".to_owned()] };
        let mut sweep = Sweep::new(&[axis], &[]).unwrap();
        for (cell, failed) in [(0, 40.0), (1, 0.0), (1, 0.0), (1, 3.0)] {
            let values = [("failed_calls", failed), ("p50_ms", 14.0), ("fault_read_failed_percent", failed)];
            sweep.cells[cell]
                .add_measurements(Measurements(values.map(|(name, value)| (name.to_owned(), value)).into()));
        }

        let text = sweep.table(100);
        for part in ["failed calls", "0 (0 to 3)", "p50 14! ms", "A ! marks", "in-fault read p50 failed"] {
            assert!(text.contains(part), "{part:?} is not in: {text}");
        }
    }

    /// Catches equal rows that suggest a finding, although the setting never reached the run.
    #[test]
    fn a_setting_without_effect_is_named() {
        let axes = ["nodes=3,5", "minutes=1,2"].map(|axis| axis.parse::<Axis>().unwrap());
        let mut sweep = Sweep::new(&axes, &[]).unwrap();
        for (cell, checksum) in sweep.cells.iter_mut().zip([7, 7, 8, 8]) {
            cell.traces.insert(1, checksum);
        }

        let text = sweep.table(100);
        assert!(text.contains("minutes has no effect") && !text.contains("nodes has no effect"), "{text}");
    }

    /// Catches a sweep that shows how long a `within` line waited, but not what its call returned meanwhile.
    #[test]
    fn a_wait_shows_its_earlier_results() {
        let axis = Axis { name: "nodes".to_owned(), values: vec!["3".to_owned(), "5".to_owned()] };
        let mut sweep = Sweep::new(&[axis], &[]).unwrap();

        // Each row is a run: its cell, and how often its call succeeded before it had the expected result.
        for (cell, successes) in [(0, None), (1, Some(2)), (1, Some(5))] {
            let step = ScriptStep {
                line: 3,
                role: StepRole::Wait,
                results: [("DisabledException".to_owned(), 1)].into(),
                earlier_results: successes.map(|times| ("ok".to_owned(), times)).into_iter().collect(),
                ..ScriptStep::default()
            };
            sweep.cells[cell].answers.add(&answers(&Experiment { script: vec![step], ..Experiment::default() }));
        }

        for text in [sweep.table(100), crate::report::sweep::html(&sweep)] {
            assert!(text.contains("before that") && text.contains("7 x ok"), "{text}");
        }
        assert_eq!(sweep.json()["cells"][1]["script"][0]["earlier_results"]["ok"], 7);
        assert!(sweep.csv().ends_with(",0\n"), "the CSV column holds only the duration");
    }
}
