//! Formats a scripted run as a text timeline of its script lines, faults and elections. Each line appears once, as a
//! *step* that summarizes all of its executions.

use std::fmt;

use super::step::TEXTS_MAX;
use super::streaks;
use crate::experiment::{Experiment, LineValue, ScriptStep};
use crate::measure::{elections, format_rounded};
use crate::scenario::{FaultKind, RecordedFault};

/// The maximum number of rows. The last rows are kept, because a failure ends the timeline.
const ROWS_MAX: usize = 80;

/// The maximum number of characters of a script line that a row shows.
const TEXT_CHARS: usize = 84;

/// The maximum number of characters of a result that a row shows. The full text of a failure is printed below the
/// timeline.
const RESULT_CHARS: usize = 240;

/// A fault gets separate rows for its beginning and end only if it lasted longer than this, or if it has an explicit
/// duration (`--for`).
const BRIEF_FAULT_US: u64 = 5_000;

/// A line of the script, a fault or an election.
#[derive(Debug)]
pub struct TimelineRow {
    /// `None` for the row that counts the omitted ones.
    pub at_us: Option<u64>,
    /// The line with its number, or the event.
    pub statement: String,
    /// The line's results, which can be empty.
    pub result: String,
    /// How long the line took, and what its call returned meanwhile. Each remark begins with its separator.
    pub remarks: String,
}

impl TimelineRow {
    fn without_result(at_us: Option<u64>, statement: String) -> Self {
        Self { at_us, statement, result: String::new(), remarks: String::new() }
    }

    /// Returns the result behind its arrow, or an empty string.
    pub(crate) fn marked_result(&self) -> String {
        if self.result.is_empty() { String::new() } else { format!("  => {}", self.result) }
    }
}

impl fmt::Display for TimelineRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at_us) = self.at_us {
            write!(f, "{:7.3} s  ", at_us as f64 / 1e6)?;
        }
        write!(f, "{}{}{}", self.statement, self.marked_result(), self.remarks)
    }
}

/// Returns the rows of the timeline, in chronological order. A run without a script has no rows.
pub fn timeline(experiment: &Experiment) -> Vec<TimelineRow> {
    let steps = &experiment.script;
    if steps.is_empty() {
        return Vec::new();
    }
    let has_stopped = |step: &&ScriptStep| step.values.iter().any(|(value, _)| matches!(value, LineValue::Stopped(_)));
    // Omit the events after the line that stopped the script, or else after the end of the load.
    let until_us =
        steps.iter().find(has_stopped).map_or(experiment.load_until_us, |step| step.start_us + step.longest_us);

    let mut rows = Vec::from_iter(steps.iter().map(step_row));
    let mut add_event = |at_us: u64, description: String| {
        if at_us <= until_us {
            // The indentation takes the place of a step's line number.
            rows.push(TimelineRow::without_result(Some(at_us), format!("{:9}- {description}", "")));
        }
    };
    for fault in &experiment.faults {
        let has_end_row = |end_us: u64| {
            let is_brief = end_us <= fault.from_us + BRIEF_FAULT_US;
            !fault.is_any_of(&[FaultKind::TimePasses]) && (!is_brief || fault.is_timed)
        };
        match fault.until_us {
            Some(end_us) if has_end_row(end_us) => {
                add_event(fault.from_us, format!("fault begins: {}", fault.description));
                // The end of the run clears all remaining faults, which is not worth a row.
                if end_us < experiment.load_until_us {
                    add_event(end_us, format!("fault ends: {}", fault.description));
                }
            }
            _ => add_event(fault.from_us, format!("fault: {}", fault.description)),
        }
    }
    for election in elections(experiment) {
        add_event(election.at_us, format!("{}/{} becomes the leader", election.region, election.node));
    }

    rows.sort_by_key(|row| row.at_us);
    let omitted = rows.len().saturating_sub(ROWS_MAX);
    if omitted > 0 {
        rows.splice(..omitted, [TimelineRow::without_result(None, format!("({omitted} earlier rows are omitted)"))]);
    }
    rows
}

fn truncate_text(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((at, _)) => format!("{}...", &text[..at]),
        None => text.to_owned(),
    }
}

/// Describes a step's results in time order, each error with its message the first time. See [`streaks::describe`].
fn describe_in_order(step: &ScriptStep) -> Option<String> {
    let mut messages = step.messages.clone();
    let mut shown = step.streaks.clone();
    for streak in &mut shown {
        let message = messages.remove(&streak.result).map_or_default(|message| format!(" ({message})"));
        streak.result = truncate_text(&format!("{}{message}", streak.result), RESULT_CHARS);
    }
    streaks::describe(&shown)
}

/// Returns the row of a step. A duration below 1 ms is omitted.
fn step_row(step: &ScriptStep) -> TimelineRow {
    // Omit the expected outcome, because the row shows the actual result.
    let text = step.text.split(" => ").next().unwrap_or_default();
    let text = truncate_text(text, TEXT_CHARS);
    let is_repeated = step.results.values().sum::<u64>() > 1;
    let format_result = |(result, times): (&String, &u64)| {
        let message = step.messages.get(result).map_or_default(|message| format!(": {message}"));
        let result = truncate_text(&format!("{result}{message}"), RESULT_CHARS);
        match (is_repeated, result.is_empty()) {
            (true, true) => crate::formatting::count(*times as usize, "time", "times"),
            (true, false) => format!("{times} x {result}"),
            (false, _) => result,
        }
    };
    let numbers = step.values.iter().take_while(|(value, _)| matches!(value, LineValue::Number(_))).count();
    let counts = match step.values.split_at(numbers) {
        (all @ [(LineValue::Number(min), _), .., (LineValue::Number(max), _)], others) if numbers > TEXTS_MAX => {
            let times: u64 = all.iter().map(|(_, times)| times).sum();
            let others: u64 = others.iter().map(|(_, times)| times).sum();
            let rest = if others > 0 { format!(", {others} x others") } else { String::new() };
            format!("{times} numbers from {min} to {max}{rest}")
        }
        _ => step.shown_results().iter().map(format_result).collect::<Vec<_>>().join(", "),
    };
    let result = describe_in_order(step).unwrap_or(counts);
    let duration = match (step.longest_us, is_repeated) {
        (..1_000, _) => String::new(),
        (us, true) => format!("  (longest {} ms)", format_rounded(us as f64 / 1e3)),
        (us, false) => format!("  ({} ms)", format_rounded(us as f64 / 1e3)),
    };

    // The wait of a `within` line means little without what the call returned meanwhile.
    let earlier = step.earlier_results.iter().map(|(result, times)| format!("{times} x {result}"));
    let earlier = streaks::describe(&step.earlier_streaks).unwrap_or_else(|| Vec::from_iter(earlier).join(", "));
    let earlier = truncate_text(&earlier, RESULT_CHARS);
    let label = if earlier.is_empty() { "" } else { "  before that: " };
    TimelineRow {
        at_us: Some(step.start_us),
        statement: format!("line {:<3} {text}", step.line),
        result,
        remarks: format!("{duration}{label}{earlier}"),
    }
}
