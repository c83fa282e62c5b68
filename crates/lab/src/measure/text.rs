//! Words the measurements for people, so that a figure is still true when it is quoted alone.
//!
//! For example, a run whose writes nobody observed for half of the time has a write availability of "100 % while
//! observed". Those last words are a *caveat*.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::latency::FAILED;
use super::metrics::CaveatRule;
use super::observations::CallKind;
use super::{Measurements, Metric, TOPICS, format_rounded};
use crate::wrapping::{wrap, wrap_list};

/// From this share on, unobserved time gets a warning.
const NOTABLE_UNOBSERVED_PERCENT: f64 = 2.0;

/// The width of the text of one run, in characters.
pub(super) const WIDTH: usize = 116;

/// Says what the metrics cover, wherever they are shown.
pub(crate) const METRICS_LEGEND: &str = "All Regions count together, and a call includes its retries and its \
    fallback to another Region. A rejection, such as DisabledException, counts as served. A waiting client makes few \
    calls, so even p99 can miss a stall. A wait lowers availability even if its call succeeds, but sub-second \
    availability ignores waits of up to 1 s.";

/// Says what a simulation's latencies are good for.
pub const SIMULATION_LEGEND: &str = "A simulated round trip takes 2 to 20 ms. Compare simulated latencies with each \
    other, and measure absolute ones with `keyrum lab run`.";

/// The reason why a metric's value is not the whole truth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Caveat {
    /// An availability omits time that no call observed.
    PartlyObserved,
    /// A duration may have continued in time that no call observed, or was cut short by the clean-up.
    LowerBound,
    /// A latency omits calls that failed.
    OmitsFailures,
    /// A latency or a count of failures covers a kind of call that no client sent during a fault.
    NoneInFault,
}

impl Caveat {
    pub(crate) const ALL: [Self; 4] = [Self::PartlyObserved, Self::LowerBound, Self::OmitsFailures, Self::NoneInFault];

    /// Returns the words that follow the value.
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::PartlyObserved => " while observed",
            Self::LowerBound => " or more",
            Self::OmitsFailures => " (omits failures)",
            Self::NoneInFault => " (none sent in a fault)",
        }
    }

    /// Returns the mark that stands for the words in a table, and the sentence that explains it.
    pub(crate) fn mark(self) -> (char, &'static str) {
        match self {
            Self::PartlyObserved => ('?', "A ? marks an availability that omits unobserved time."),
            Self::LowerBound => ('+', "A + marks a duration whose end was not observed."),
            Self::OmitsFailures => ('!', "A ! marks a value that omits calls that failed."),
            Self::NoneInFault => ('~', "A ~ marks a kind of call that no client sent during a fault."),
        }
    }
}

impl Measurements {
    /// Returns the caveat of a metric's value in this run, if it has one.
    pub(crate) fn caveat(&self, metric: &Metric) -> Option<Caveat> {
        let value = *self.values.get(metric.name)?;
        if self.lower_bounds.contains(metric.name) {
            return Some(Caveat::LowerBound);
        }

        let is_unobserved = |kind: &CallKind| {
            let percent = self.values.get(kind.select("read_unobserved_percent", "write_unobserved_percent"));
            percent.is_some_and(|percent| *percent >= NOTABLE_UNOBSERVED_PERCENT)
        };
        let has_any = |name: &str| self.values.get(name).is_some_and(|count| *count > 0.0);
        let has_failures = |kind: CallKind| has_any(kind.select("failed_reads", "failed_writes"));
        let misses_faults = |kind| self.values.contains_key("fault_wait_max_ms") && !self.has_calls_in_faults(kind);

        match metric.caveat? {
            CaveatRule::Availability(kinds) if kinds.iter().all(is_unobserved) => Some(Caveat::PartlyObserved),
            CaveatRule::Outage(kinds) if value > 0.0 && kinds.iter().all(is_unobserved) => Some(Caveat::LowerBound),
            CaveatRule::Latency(kind) if has_failures(kind) => Some(Caveat::OmitsFailures),
            CaveatRule::Latency(kind) | CaveatRule::Failures(kind) if misses_faults(kind) => Some(Caveat::NoneInFault),
            CaveatRule::OverallLatency if has_any("failed_calls") => Some(Caveat::OmitsFailures),
            _ => None,
        }
    }

    fn has_calls_in_faults(&self, kind: CallKind) -> bool {
        self.values.contains_key(kind.select("fault_read_failed_percent", "fault_write_failed_percent"))
    }

    /// Returns whether a percentile of the calls during faults has no value because it falls on a failed call.
    pub(crate) fn falls_on_failure(&self, name: &str) -> bool {
        let rule = Metric::named(name).and_then(|metric| metric.caveat);
        !self.values.contains_key(name)
            && matches!(rule, Some(CaveatRule::RanksFailures(kind)) if self.has_calls_in_faults(kind))
    }

    /// Returns a metric's value with its unit, caveat and counts, or `None` if the run had nothing to measure for it.
    pub(crate) fn text(&self, metric: &Metric) -> Option<String> {
        if self.falls_on_failure(metric.name) {
            return Some(FAILED.to_owned());
        }
        let value = format!("{} {}", format_rounded(*self.values.get(metric.name)?), metric.unit);
        let counts = self.counts.get(metric.name).map(|counts| format!(" ({})", counts.join("; ")));
        Some(value.trim_end().to_owned() + self.caveat(metric).map_or("", Caveat::words) + &counts.unwrap_or_default())
    }

    /// Returns one indented paragraph for each topic that the run measured.
    pub fn topics_text(&self) -> String {
        let mut text = String::new();
        for topic in &TOPICS {
            let items = topic.metrics().filter_map(|metric| Some(format!("{} {}", metric.label, self.text(metric)?)));
            text += &wrap_list(topic.heading, &Vec::from_iter(items), WIDTH);
        }
        indent(&text)
    }
}

impl fmt::Display for Measurements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  measured in this one run:\n{}{}", self.topics_text(), paragraph(METRICS_LEGEND))?;
        unobserved_note(|name| self.values.get(name).copied()).map_or(Ok(()), |note| f.write_str(&paragraph(&note)))
    }
}

/// Returns a warning if so much time was unobserved that other metrics could mislead. `value` returns a metric by name.
pub(crate) fn unobserved_note(value: impl Fn(&str) -> Option<f64>) -> Option<String> {
    let shares = ["write", "read"].into_iter().filter_map(|calls| {
        let percent = value(&format!("{calls}_unobserved_percent"))?;
        (percent >= NOTABLE_UNOBSERVED_PERCENT).then(|| format!("{calls}s for {} %", format_rounded(percent)))
    });
    let shares = shares.reduce(|writes, reads| format!("{writes} and {reads}"))?;
    Some(format!(
        "No call observed {shares} of the time. Availabilities omit that time, and outages may be longer than measured."
    ))
}

/// Returns a note of a run's measurements, wrapped and indented.
pub fn paragraph(note: &str) -> String {
    indent(&wrap(note.split(' '), WIDTH))
}

/// Indents each line to the level of a run's measurements.
pub(super) fn indent(text: &str) -> String {
    text.lines().map(|line| format!("    {line}\n")).collect()
}
