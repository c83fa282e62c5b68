//! Formats the results of a sweep for a terminal.
//!
//! The answer to the scenario's question comes first. With `--verbose`, the script's results and one table for each topic
//! of the metrics follow. A table has one row per cell. Outside the answer, values that all cells share follow it once.
//! Columns that do not fit the terminal continue in a further table, which repeats the settings.

use std::fmt::Write;

use super::{Cell, Sweep};
use crate::experiment::Status;
use crate::measure::{FAILED, Metric, Spread, TOPICS, format_rounded};
use crate::outputs::fold;
use crate::summary::{Rank, Row};
use crate::wrapping::{wrap, wrap_list};

/// The space between two columns.
const GAP: &str = "  ";

/// A column is never wrapped to fewer characters than this, however narrow the terminal is.
const COLUMN_CHARS_MIN: usize = 24;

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
            let text = match cell.spread(metric).filter(|spread| spread.is_wide(metric.unit)) {
                Some(Spread { min, max, .. }) if median != FAILED => {
                    format!("{median} ({} to {})", format_rounded(min), format_rounded(max))
                }
                _ => median,
            };
            cell.median_counts(metric).map(|counts| format!("{text} {} ({counts})", metric.unit)).unwrap_or(text)
        })
    }

    /// Moves the second half of a long name into the empty second header.
    fn fold_name(&mut self) {
        let name = self.entries[0].clone();
        let spaces = name.match_indices(' ').map(|(at, _)| at);
        if let Some(at) = spaces.min_by_key(|at| at.abs_diff(name.len() / 2)) {
            name[..at].clone_into(&mut self.entries[0]);
            name[at + 1..].clone_into(&mut self.entries[1]);
        }
    }

    fn width(&self) -> usize {
        self.entries.iter().flat_map(|entry| entry.lines()).map(|line| line.chars().count()).max().unwrap_or(0)
    }
}

impl Sweep {
    /// Returns the results as text whose tables and notes fit into `width` characters. Replay commands stay whole.
    pub fn table(&self, width: usize, is_verbose: bool) -> String {
        let mut text = String::new();
        for (status, reason, replay) in self.cells.iter().filter_map(|cell| cell.worst_run.as_ref()) {
            let _ = writeln!(text, "{}  replay: {replay}\n", fold(&format!("{status}: {reason}")));
        }

        text += &(wrap(self.heading().split(' '), width) + "\n");
        text += &self.answer_table(width, is_verbose);
        if is_verbose {
            text += &self.metric_tables(width);
        }

        let hint = if is_verbose { "" } else { " Show all metrics with --verbose." };
        for note in self.answer_notes().into_iter().chain([format!("{}. {}{hint}", self.summary(), self.seeds_note())])
        {
            text += &wrap(note.split(' '), width);
        }
        text
    }

    /// Returns the answer of each cell, with its verdicts if any run did not pass.
    fn answer_table(&self, width: usize, is_verbose: bool) -> String {
        let settings = self.setting_columns();
        let mut columns = Vec::new();
        if self.status() != Status::Passed || self.interrupted {
            columns.push(Column::new(self, ["verdicts", ""], false, Cell::verdicts));
        }

        let mut constants = Vec::new();
        let mut constant_lines = String::new();
        for Row { label, source, rank, .. } in self.answer_rows(is_verbose) {
            match (rank, self.common_entry(&source)) {
                (Rank::DefaultMetric, Some(value)) if self.cells.len() > 1 => {
                    constants.push(format!("{label} {value}"))
                }
                (Rank::Unlabeled, Some(value)) => {
                    constant_lines += &wrap(format!("{label}, in every cell: {value}").split(' '), width)
                }
                _ => columns.push(Column::new(self, [&label, ""], true, |cell| cell.summary.table_entry(&source))),
            }
        }

        if settings.iter().chain(&columns).map(|column| column.width() + GAP.len()).sum::<usize>() > width {
            columns.iter_mut().for_each(Column::fold_name);
        }
        tables(&settings, columns, width) + &constant_lines + &wrap_list("In every cell", &constants, width) + "\n"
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
                    Some(value) if value == FAILED || value.contains('%') => {
                        constants.push(format!("{} {value}", metric.label))
                    }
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

/// Distributes columns over as few tables as fit into `width`. Each begins with `settings`, and a blank line separates
/// them. A long entry is wrapped, because its end has the rare results.
fn tables(settings: &[Column], mut columns: Vec<Column>, width: usize) -> String {
    let settings_width: usize = settings.iter().map(|column| column.width() + GAP.len()).sum();
    let room = width.saturating_sub(settings_width).max(COLUMN_CHARS_MIN);
    for entry in columns.iter_mut().flat_map(|column| &mut column.entries) {
        if entry.chars().count() > room {
            *entry = wrap(entry.split(' '), room);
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
        let (shown, later) = rest.split_at(fitting.count().max(1));
        rest = later;

        let sized = Vec::from_iter(settings.iter().chain(shown).map(|column| (column, column.width())));
        let height =
            |row: usize| sized.iter().map(|(column, _)| column.entries[row].lines().count()).max().unwrap_or(0);
        for (row, nth) in (0..shown[0].entries.len()).flat_map(|row| (0..height(row)).map(move |nth| (row, nth))) {
            let padded = sized.iter().map(|&(column, width)| {
                let entry = column.entries[row].lines().nth(nth).unwrap_or_default();
                if column.is_numeric { format!("{entry:>width$}") } else { format!("{entry:<width$}") }
            });
            let line = Vec::from_iter(padded).join(GAP);
            if !line.trim_end().is_empty() {
                let _ = writeln!(text, "{}", line.trim_end());
            }
        }
        if !rest.is_empty() {
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use crate::experiment::{Experiment, LineValue, ScriptStep, StepRole};
    use crate::measure::Measurements;
    use crate::summary::Summary;
    use crate::sweep::{Axis, Sweep};

    /// Catches a median of a few seeds that looks like one of all, and a dash that could be read as zero.
    #[test]
    fn a_metric_that_some_seeds_lack_is_marked() {
        let axis = Axis { name: "nodes".to_owned(), values: vec!["3".to_owned(), "5".to_owned()] };
        let mut sweep = Sweep::new(&[axis], &[]).unwrap();
        sweep.cells[0].add_measurements(Measurements {
            values: [("failover_ms".to_owned(), 700.0)].into(),
            ..Measurements::default()
        });
        for cell in &mut sweep.cells {
            cell.add_measurements(Measurements::default());
        }

        for text in [sweep.table(100, true), crate::report::sweep::html(&sweep)] {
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
            sweep.cells[cell].add_measurements(Measurements {
                values: values.map(|(name, value)| (name.to_owned(), value)).into(),
                ..Measurements::default()
            });
        }

        let text = sweep.table(100, true);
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

        let text = sweep.table(100, false);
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
                values: vec![(LineValue::WaitedMs(0), 1)],
                results: [("DisabledException".to_owned(), 1)].into(),
                earlier_results: successes.map(|times| ("ok".to_owned(), times)).into_iter().collect(),
                ..ScriptStep::default()
            };
            let run = Experiment { script: vec![step], ..Experiment::default() };
            sweep.cells[cell].summary.merge(&Summary::of(&run, successes.unwrap_or(1), None, &[], false));
        }

        for text in [sweep.table(100, false), crate::report::sweep::html(&sweep)] {
            assert!(text.contains("before that") && text.contains("7 x ok"), "{text}");
        }
        assert_eq!(sweep.json()["cells"][1]["script"][0]["earlier_results"]["ok"], 7);
        assert!(sweep.csv().ends_with(",0\n"), "the CSV column holds only the duration");
    }
}
