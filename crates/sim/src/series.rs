//! Sums up many simulation runs, one for each seed.
//!
//! `keyrum lab sim --seeds` adds each run's result, its [`Verdict`], to a [`Series`] as it arrives, and prints the
//! series at the end. A [`FaultTable`] shows how often each kind of fault was injected, and how often it did anything.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use keyrum_lab::conclusion::SeedTally;
use keyrum_lab::experiment::Unchecked;
use keyrum_lab::outputs::fold;
use keyrum_lab::scenario::FaultKind;
use keyrum_lab::state_checks::exercised::RunMetrics;
use serde_json::{Value, json};

use crate::never_reached::{NeverReached, Possibilities};
use crate::verdict::{Verdict, write_fault_metrics, write_metrics, write_unchecked};

/// The combined results of runs that differ only in their seeds. `Display` prints the summary.
#[derive(Debug, Clone, Default)]
pub struct Series {
    /// The largest number of Regions in a run.
    regions_max: usize,
    possibilities: Possibilities,
    /// The runs by outcome: passed, inconclusive, failed or aborted.
    tally: SeedTally,
    simulated_ms: u64,
    /// The longest *healing* time of a run: from the end of its last fault until all Regions had recovered.
    /// Runs that never recovered do not count.
    longest_healing_ms: u64,
    /// The sums of the runs' counters, such as calls and faults. Verdicts and the JSON call them `figures`.
    metrics: RunMetrics,
    /// The parts of KMS responses whose correctness the runs did not verify, by operation.
    unchecked: BTreeMap<String, Unchecked>,
    /// The real time that the whole series took. The caller sets it after the last run.
    pub wall_time: Duration,
}

impl Series {
    /// Adds the verdict of a run. If it has findings, returns the text to print with the first one and the command that
    /// replays the run.
    pub fn add_verdict(&mut self, verdict: &Verdict) -> Option<String> {
        self.regions_max = self.regions_max.max(verdict.regions);
        self.possibilities.add(verdict);
        self.simulated_ms += verdict.simulated_ms;
        self.longest_healing_ms = self.longest_healing_ms.max(verdict.healed_after_ms.unwrap_or(0));
        self.metrics = sum(&self.metrics, &verdict.figures);
        for (operation, unchecked) in &verdict.unchecked {
            let total = self.unchecked.entry(operation.clone()).or_default();
            total.responses += unchecked.responses;
            total.aspects.extend(unchecked.aspects.iter().cloned());
        }
        self.tally.add(verdict.seed, Some(verdict.status));

        let (first, others) = verdict.findings.split_first()?;
        let more = match others.len() {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        let reason = fold(&format!("seed {} {}: {first}{more}", verdict.seed, verdict.status));
        Some(format!("{reason}  replay: {}", verdict.replay_command()))
    }

    /// Adds an *aborted* run: one that ended without a verdict. The JSON lists such runs as `broken`.
    pub fn add_aborted(&mut self, seed: u64) {
        let status = None;
        self.tally.add(seed, status);
    }

    /// Returns the fault counts of all runs, by kind of fault.
    pub fn fault_table(&self) -> FaultTable {
        FaultTable::from_metrics(&self.metrics)
    }

    /// Returns the probes, operations and faults that could have occurred in the runs, and did not.
    pub fn never_reached(&self) -> NeverReached {
        NeverReached::of(&self.metrics, self.possibilities)
    }

    /// Returns the summary as JSON.
    pub fn json(&self) -> Value {
        json!({
            "seeds": self.runs(),
            "status": self.tally.status(),
            "passed": self.tally.passed,
            "inconclusive": self.tally.inconclusive,
            "failed": self.tally.failed,
            "broken": self.tally.aborted,
            "simulated_ms": self.simulated_ms,
            "wall_ms": u64::try_from(self.wall_time.as_millis()).unwrap_or(u64::MAX),
            "longest_healing_ms": self.longest_healing_ms,
            "figures": self.metrics,
            "unchecked": self.unchecked,
            "never_reached": self.never_reached(),
        })
    }

    /// Returns the statuses of the runs.
    pub fn tally(&self) -> &SeedTally {
        &self.tally
    }

    /// Returns the number of runs that have been added.
    pub fn runs(&self) -> usize {
        self.tally.runs()
    }

    /// Returns the exit code of the worst run.
    pub fn exit_code(&self) -> u8 {
        self.tally.status().exit_code()
    }
}

/// The fault counts by kind of fault. `Display` formats them for a terminal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FaultTable {
    rows: Vec<FaultRow>,
}

/// The counts of one kind of fault. Rows sort by component, and then by kind.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FaultRow {
    /// The part of Keyrum that the fault affects, such as `consensus`. Empty if the kind is unknown.
    component: &'static str,
    /// The name of the kind of fault, such as `isolate`, or the name under which the scenario has it.
    kind: String,
    /// The number of faults that were injected.
    began: u64,
    /// The number of those faults that had at least one *effect*: an occasion on which the fault acted, such as a
    /// partition dropping data. A partition of an idle link has none.
    took_effect: u64,
    /// The total number of their effects.
    effects: u64,
}

/// The column headers.
const COLUMNS: [&str; 5] = ["component", "fault", "began", "took effect", "effects"];

impl FaultTable {
    fn from_metrics(metrics: &RunMetrics) -> Self {
        let mut rows = Vec::new();
        for (kind, began) in &metrics.faults {
            let parsed_kind = FaultKind::ALL.into_iter().find(|candidate| candidate.name() == kind);
            rows.push(FaultRow {
                component: parsed_kind.map_or("", |parsed| parsed.component().name()),
                kind: metrics.fault_name(kind),
                began: *began,
                took_effect: metrics.took_effect.get(kind).copied().unwrap_or(0),
                effects: metrics.effects.get(kind).copied().unwrap_or(0),
            });
        }
        rows.sort();
        Self { rows }
    }

    /// Returns the table as Markdown.
    pub fn markdown(&self) -> String {
        let mut text = format!("| {} |\n", COLUMNS.join(" | "));
        text += "|---|---|---:|---:|---:|\n";
        for FaultRow { component, kind, began, took_effect, effects } in &self.rows {
            text += &format!("| {component} | {kind} | {began} | {took_effect} | {effects} |\n");
        }
        text
    }
}

impl fmt::Display for FaultTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [component, fault, began, took_effect, effects] = COLUMNS;
        writeln!(f, "  {component:<12}{fault:<18}{began:>8}{took_effect:>13}{effects:>10}")?;
        for FaultRow { component, kind, began, took_effect, effects } in &self.rows {
            writeln!(f, "  {component:<12}{kind:<18}{began:>8}{took_effect:>13}{effects:>10}")?;
        }
        Ok(())
    }
}

/// Returns the sum of two sets of metrics, field by field. It goes through JSON, so that it need not list the fields.
/// Only `last_index` is a maximum instead.
fn sum(one: &RunMetrics, other: &RunMetrics) -> RunMetrics {
    let to_json = |metrics| serde_json::to_value(metrics).expect("metrics serialize to JSON");
    let mut total = to_json(one);
    add_numbers(&mut total, &to_json(other));
    let total = serde_json::from_value(total).expect("summed metrics keep their JSON shape");
    RunMetrics { last_index: one.last_index.max(other.last_index), ..total }
}

/// Adds the numbers in `more` to those in `total`, recursing into objects. A number that `total` lacks starts at 0.
/// Only entries of maps can be lacking, and every metric must be an unsigned integer or a map of those.
fn add_numbers(total: &mut Value, more: &Value) {
    match (total, more) {
        (Value::Object(total), Value::Object(more)) => {
            for (name, more) in more {
                let empty = if more.is_object() { json!({}) } else { json!(0) };
                add_numbers(total.entry(name.as_str()).or_insert(empty), more);
            }
        }
        (total, more) => *total = (total.as_u64().unwrap_or(0) + more.as_u64().unwrap_or(0)).into(),
    }
}

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.tally)?;

        let minutes = self.simulated_ms as f64 / 60_000.0;
        let wall = self.wall_time.as_secs_f64();
        writeln!(
            f,
            "  time: {minutes:.1} simulated minutes in {wall:.1} s ({:.1} simulated minutes per \
             minute); nodes caught up at most {} ms after the last fault ended",
            minutes / (wall / 60.0),
            self.longest_healing_ms,
        )?;

        write_fault_metrics(&self.metrics, f)?;
        write_metrics(&self.metrics, self.regions_max, self.tally.passed > 0, f)?;
        write_unchecked(&self.unchecked, f)?;

        // `replicas` means Raft nodes here, as in the check `replicas-agree`. A digest is a hash of a node's state.
        let digests = self.metrics.digests_compared;
        writeln!(f, "  replicas: {digests} digests compared")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyrum_lab::experiment::Status;
    use keyrum_lab::state_checks::Finding;

    /// Returns a verdict with one finding for each check named in `findings`. So that verdicts differ, `seed` is also
    /// the number of faults, two of which have no effect, and the healing time in milliseconds.
    fn verdict(seed: u64, findings: &[&'static str]) -> Verdict {
        let mut metrics = RunMetrics { calls: 10, ..RunMetrics::default() };
        metrics.faults.insert("isolate".into(), seed);
        metrics.took_effect.insert("isolate".into(), seed - 2);
        metrics.effects.insert("isolate".into(), 100);
        Verdict {
            unchecked: Default::default(),
            disaster: None,
            without: Default::default(),
            seed,
            minutes: 0.5,
            regions: 1,
            nodes: 3,
            scenario: None,
            scripted: false,
            swarm: false,
            randomized: Default::default(),
            deployment: Vec::new(),
            settings: Vec::new(),
            status: if findings.is_empty() { Status::Passed } else { Status::Failed },
            measurements: None,
            impacts: Vec::new(),
            timeline: Vec::new(),
            answers: Vec::new(),
            summary: Default::default(),
            expectations: Vec::new(),
            plan: vec!["a cut".to_owned()],
            faults: None,
            findings: findings.iter().map(|check| Finding::new(*check, "wrong")).collect(),
            figures: metrics,
            trace: (1, u64::MAX),
            healed_after_ms: Some(seed),
            simulated_ms: 30_000,
        }
    }

    /// Catches a failure that is not reported, is reported without its replay command or is not counted, and totals
    /// that omit a run.
    #[test]
    fn failures_are_reported_and_counts_are_summed() {
        let mut series = Series::default();
        assert_eq!(series.exit_code(), 3, "a series without runs must be inconclusive");
        assert_eq!(series.add_verdict(&verdict(4, &[])), None);
        assert_eq!(series.exit_code(), 0);

        let line = series.add_verdict(&verdict(5, &["a", "b"])).unwrap();
        assert_eq!(
            line,
            "seed 5 FAILED: a: wrong (and 1 more)\n  replay: keyrum lab sim --seed 5 --region-count 1 \
             --minutes 0.5"
        );

        series.add_aborted(6);
        assert_eq!((series.runs(), series.exit_code()), (3, 1));

        let text = series.to_string();
        for expected in [
            "3 seeds: 1 passed, 1 FAILED (5), 1 ended without a verdict (6)",
            "1.0 simulated minutes",
            "caught up at most 5 ms after",
            "faults: 9 isolate (4 without effect)",
            "calls: 20 in total,",
        ] {
            assert!(text.contains(expected), "{expected:?} is not in: {text}");
        }
    }

    /// Catches a gap that a series hides, a gap that its runs could not have closed, and a sum of log indexes.
    #[test]
    fn a_series_lists_what_it_never_reached() {
        let mut run = verdict(4, &[]);
        run.figures.last_index = 7;
        run.figures.probes.insert("log-truncated".into(), 1);
        run.figures.operations.extend([("Encrypt".into(), 1), ("Decrypt".into(), 0)]);
        run.figures.faults_planned.extend([("isolate".into(), 4), ("crash".into(), 1)]);

        let mut series = Series::default();
        series.add_verdict(&run);
        let never = series.never_reached();
        assert_eq!((never.operations, never.faults), (vec!["Decrypt"], vec!["crash"]));
        let is_listed = |probe| never.probes.contains(&probe);
        assert!(is_listed("early-election") && !is_listed("log-truncated") && !is_listed("move-rejected"));
        assert!(series.never_reached().to_string().contains("  operations never reached: Decrypt\n"));

        series.add_verdict(&Verdict { swarm: true, ..run });
        let never = series.never_reached();
        assert!(never.probes.contains(&"move-rejected") && never.operations.contains(&"Sign"), "{never}");
        assert_eq!(series.json()["figures"]["last_index"], 7);
    }

    /// Catches a table that counts a fault without effect as effective, or that is not valid Markdown.
    #[test]
    fn faults_are_counted_by_kind() {
        let mut series = Series::default();
        series.add_verdict(&verdict(4, &[]));
        series.add_verdict(&verdict(5, &[]));

        let table = series.fault_table();
        assert_eq!(
            table.markdown(),
            "| component | fault | began | took effect | effects |\n|---|---|---:|---:|---:|\n\
             | consensus | isolate | 9 | 5 | 200 |\n"
        );

        let text = table.to_string();
        let last: Vec<_> = text.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(last, ["consensus", "isolate", "9", "5", "200"]);
        assert_eq!(series.json()["figures"]["effects"]["isolate"], 200);
    }

    /// Catches a verdict that changes when it is passed to another process as JSON.
    #[test]
    fn verdicts_round_trip_through_json() {
        let verdict = verdict(7, &["a"]);
        let text = serde_json::to_string(&verdict).unwrap();
        assert_eq!(serde_json::from_str::<Verdict>(&text).unwrap(), verdict);
    }
}
