//! The result of one run, and its text report.
//!
//! A *finding* is a reason why the run did not pass. A run is *inconclusive* if no check failed, but it did not test
//! what it should have, for example because a fault never took effect.
//!
//! A run's setup comes from one of three sources: a scenario file, a scenario that the seed draws (a *swarm* run), or
//! command-line options alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use keyrum_lab::conclusion::Conclusion;
use keyrum_lab::experiment::{Status, Unchecked, describe_unchecked};
use keyrum_lab::formatting::{count, list, shell_quote};
use keyrum_lab::measure::{FaultImpact, Measurements, SIMULATION_LEGEND, impact_table, paragraph};
use keyrum_lab::mechanisms::describe_skips;
use keyrum_lab::outputs::{fold, fold_timeline_row, tone_of};
use keyrum_lab::state_checks::Finding;
use keyrum_lab::state_checks::exercised::RunMetrics;
use keyrum_lab::summary::{Answer, Detail, Summary};
use keyrum_terminal::output::color::Text;
use keyrum_types::{Mechanism, NodeId};
use serde::{Deserialize, Serialize};

use crate::{DEFAULT_NODES, Disaster};

/// The result of one run, with the options needed to replay it. `Display` prints the full report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// The run's seed.
    pub seed: u64,
    /// The requested length of the fault phase, in simulated minutes. The phase lasts longer if a random fault is still
    /// active then, and with a script it ends when the script does.
    pub minutes: f64,
    /// The number of Regions.
    pub regions: usize,
    /// The number of initial nodes in each Region. It is also the highest of their IDs, hence the type.
    pub nodes: NodeId,
    /// The name of the scenario file, if the run had one.
    pub scenario: Option<String>,
    /// Whether the scenario has a script, which decides how long the run lasts.
    #[serde(default)]
    pub scripted: bool,
    /// Whether the seed drew the whole scenario.
    #[serde(default)]
    pub swarm: bool,
    /// The settings that the seed chose, by name, such as `snapshot_every`. A replay draws them again.
    #[serde(default)]
    pub randomized: BTreeMap<String, String>,
    /// The `NAME=VALUE` settings that overrode those of the scenario file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<String>,
    /// The command-line flags that configured the cluster, such as `--enforce-iam`, in a mixed run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deployment: Vec<String>,
    /// A description of each planned fault. A fault's number is its index in this list.
    pub plan: Vec<String>,
    /// The numbers of the faults that were selected, as with `--faults`, or `None` for all of them.
    pub faults: Option<BTreeSet<usize>>,
    /// The disaster that ended the run, if it had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disaster: Option<Disaster>,
    /// The safety mechanisms that `--without` switched off, each with the number of times that it would have acted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub without: BTreeMap<Mechanism, u64>,
    /// Whether the run passed, failed or is inconclusive.
    pub status: Status,
    /// Why the run failed or is inconclusive. Empty if it passed.
    pub findings: Vec<Finding>,
    /// The responses whose correctness the run could not verify completely, by operation.
    #[serde(default)]
    pub unchecked: BTreeMap<String, Unchecked>,
    /// The run's metrics: counts of faults, requests and their effects. The name is that of the JSON field.
    pub figures: RunMetrics,
    /// The performance measurements, if `--measure` requested them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measurements: Option<Measurements>,
    /// The impact of each fault in each Region, if measurements were requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub impacts: Vec<FaultImpact>,
    /// The lines of the scenario's script, its faults and its elections, in order of time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub timeline: Vec<String>,
    /// One line for each checker of which the scenario expects a verdict.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expectations: Vec<String>,
    /// The number of lines in the trace, and their checksum. A replay has the same.
    pub trace: (u64, u64),
    /// Simulated time from the end of the last fault until all Regions had recovered, in milliseconds. `None` if the
    /// run ended before they had.
    pub healed_after_ms: Option<u64>,
    /// The total simulated time, in milliseconds.
    pub simulated_ms: u64,
    /// What the lines of the scenario's script found.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answers: Vec<Answer>,
    /// The answer to the scenario's question, for people.
    #[serde(skip)]
    pub summary: Summary,
}

impl Verdict {
    /// Returns whether the run passed.
    pub fn passed(&self) -> bool {
        self.status == Status::Passed
    }

    /// Returns whether this was a mixed run.
    pub(crate) fn is_mixed_run(&self) -> bool {
        self.scenario.is_none() && !self.swarm
    }

    /// Returns the exit code of the run's status.
    pub fn exit_code(&self) -> u8 {
        self.status.exit_code()
    }

    /// Returns the mechanisms that were switched off but never had an occasion to act. Returns none for a failed run,
    /// which may have ended before that occasion.
    pub fn unexercised_mechanisms(&self) -> Vec<Mechanism> {
        if self.status == Status::Failed {
            return Vec::new();
        }
        self.without.iter().filter(|(_, skips)| **skips == 0).map(|(mechanism, _)| *mechanism).collect()
    }

    /// Returns the command line that replays this run.
    pub fn replay_command(&self) -> String {
        let Self { seed, minutes, regions, .. } = self;
        // Name the source of the setup. In a swarm run, the seed alone determines it.
        let mut command = match &self.scenario {
            Some(file) if self.scripted => format!("keyrum lab sim --seed {seed} {}", shell_quote(file)),
            Some(file) => {
                let file = shell_quote(file);
                format!("keyrum lab sim --seed {seed} {file} --minutes {minutes}")
            }
            None if self.swarm => format!("keyrum lab sim --seed {seed}"),
            None => format!("keyrum lab sim --seed {seed} --region-count {regions} --minutes {minutes}"),
        };

        // Add the options that differ from their defaults.
        if self.is_mixed_run() && self.nodes != DEFAULT_NODES {
            command += &format!(" --nodes {}", self.nodes);
        }
        for flag in &self.deployment {
            command += &format!(" {}", shell_quote(flag));
        }
        for setting in &self.settings {
            command += &format!(" --set {}", shell_quote(setting));
        }
        for mechanism in self.without.keys() {
            command += &format!(" --without {mechanism}");
        }
        // If the drawn scenario leaves a mechanism unexercised, `keyrum lab sim` discards it and simulates the seed's
        // mixed run. `--swarm` prevents that.
        if self.swarm && !self.unexercised_mechanisms().is_empty() {
            command += " --swarm";
        }
        if let Some(faults) = &self.faults {
            command += &format!(" --faults {}", format_fault_numbers(faults));
        }
        // A scenario names its own disaster.
        if let Some(disaster) = self.disaster
            && self.is_mixed_run()
        {
            command += &format!(" --disaster {disaster}");
        }
        if self.measurements.is_some() {
            command += " --measure";
        }
        command
    }

    /// Writes the faults of the plan that were selected. Writes nothing for a run without a selection.
    fn write_selected_faults(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(selected) = &self.faults else {
            return Ok(());
        };
        writeln!(f, "  the plan has {}; {} selected", count(self.plan.len(), "fault", "faults"), selected.len())?;
        for (number, planned) in self.plan.iter().enumerate() {
            if selected.contains(&number) {
                writeln!(f, "    #{number} {planned}")?;
            }
        }
        Ok(())
    }
}

/// Formats fault numbers as the value of the `--faults` option.
pub fn format_fault_numbers(faults: &BTreeSet<usize>) -> String {
    if faults.is_empty() {
        "none".to_owned()
    } else {
        faults.iter().map(usize::to_string).collect::<Vec<_>>().join(",")
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.report(Detail::Full))
    }
}

impl Verdict {
    /// Returns the report. That of a run that did not pass is always complete.
    pub fn report(&self, detail: Detail) -> Text {
        let detail = if self.passed() { detail } else { Detail::Full };
        let tone = tone_of(self.status);
        let mut text = Text::default();
        if !self.passed() {
            text += tone.paint_first_line(&fmt::from_fn(|f| self.write_failure(f)).to_string());
        }

        text += self.summary.to_string();
        if detail >= Detail::Evidence {
            text += String::from_iter(self.timeline.iter().map(|row| fold_timeline_row(row)));
        }
        let result = fold(&fmt::from_fn(|f| self.write_result(detail, f)).to_string());
        text += if self.passed() { tone.paint_first_line(&result) } else { Text::from(result) };

        if let Some(measurements) = &self.measurements
            && detail == Detail::Full
            && self.has_figures()
        {
            let seeds = format!("{SIMULATION_LEGEND} Other seeds give other figures; --seeds 10 shows their range.");
            text += format!("{measurements}{}{}", paragraph(&seeds), impact_table(&self.impacts));
        }
        text
    }

    /// Writes the lines between the timeline and the measurements.
    fn write_result(&self, detail: Detail, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.passed() {
            writeln!(f, "seed {}: {}", self.seed, self.status)?;
        }

        if detail >= Detail::Evidence {
            self.expectations.iter().try_for_each(|expectation| writeln!(f, "  {expectation}"))?;
            self.write_selected_faults(f)?;
            if self.has_figures() {
                write_fault_metrics(&self.figures, f)?;
            }
            write_unchecked(&self.unchecked, f)?;
        }
        for (mechanism, skips) in &self.without {
            writeln!(f, "  without {mechanism}: {}", describe_skips(*skips))?;
        }
        if let Some(disaster) = self.disaster
            && self.passed()
        {
            writeln!(f, "  disaster: recovered from a {disaster}")?;
        }

        if detail == Detail::Full { self.write_details(f) } else { writeln!(f, "Show all details with --verbose.") }
    }

    /// Returns whether the run's figures were collected, which a panic prevents.
    fn has_figures(&self) -> bool {
        self.passed() || self.figures.segments > 0
    }

    /// Writes why the run did not pass, and how to repeat it.
    fn write_failure(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {}", self.seed, self.status)?;
        f.write_str(&fold(&Conclusion { status: self.status, reasons: self.findings.clone() }.format_reasons()))?;
        writeln!(f, "  replay: {}", self.replay_command())?;
        if !self.settings.is_empty() && self.findings.iter().any(|finding| finding.check == "script") {
            writeln!(
                f,
                "  The script expects the results of its own settings. To ask instead, end a line with `=> any`."
            )?;
        }
        writeln!(f)
    }

    /// Writes the lines that `--verbose` adds.
    fn write_details(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The seed always randomizes the timing, so that is listed first.
        let settings = self.randomized.iter().map(|(name, value)| format!("; {name}: {value}"));
        writeln!(f, "  randomized: timing{}", String::from_iter(settings))?;
        if !self.has_figures() {
            return Ok(());
        }

        // A script's timeline already shows what happened.
        if self.timeline.is_empty() {
            write_metrics(&self.figures, self.regions, self.passed(), f)?;
        }

        // How the run ended. Unlike in the glossary, `replicas` means Raft nodes. A *digest* is the hash of a node's
        // state.
        let healed = match self.healed_after_ms {
            Some(0) if self.figures.faults.is_empty() => "all caught up".to_owned(),
            Some(ms) => format!("all caught up {ms} ms after the last fault ended"),
            None => "not recovered".to_owned(),
        };
        writeln!(
            f,
            "  replicas: {} digests compared, last log index {}, {healed}",
            self.figures.digests_compared, self.figures.last_index
        )?;
        let (trace_lines, trace_checksum) = self.trace;
        writeln!(
            f,
            "  trace: {trace_lines} lines, checksum {trace_checksum:016x}; {}.{:03} s simulated",
            self.simulated_ms / 1000,
            self.simulated_ms % 1000,
        )
    }
}

/// Writes the metrics of one run, or the summed metrics of several.
///
/// Only the final checks count messages, replicas and domain keys. Without a run that `has_passed`, they may never have
/// run, so zeros are omitted.
pub(crate) fn write_metrics(
    metrics: &RunMetrics,
    regions: usize,
    has_passed: bool,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    // What the faults did. A *segment* is a network packet, which is *held* if a link keeps it back for a while. A disk
    // write is *torn* if a power loss leaves it incomplete or corrupt.
    writeln!(
        f,
        "  effect: {} crashes, {} restarts, {} leaders replaced by another node; {} segments sent, \
         {} dropped by partitions, {} held; {} unsynced writes lost, {} torn",
        metrics.crashes,
        metrics.restarts,
        metrics.leader_changes,
        metrics.segments,
        metrics.lost,
        metrics.held,
        metrics.writes_lost,
        metrics.writes_torn,
    )?;
    // How the clients' KMS calls ended.
    writeln!(
        f,
        "  calls: {} in total, counting each retry; {} mutations acknowledged, {} reads served, {} not executed, {} \
         with unknown outcome; {} ciphertexts decrypted, {} calls denied by a policy",
        metrics.calls,
        metrics.acknowledged,
        metrics.answered,
        metrics.not_done,
        metrics.unknown,
        metrics.decrypted,
        metrics.forbidden,
    )?;
    if regions > 1 && (has_passed || metrics.messages > 0) {
        write_multi_region_metrics(metrics, f)?;
    }
    if !has_passed && metrics.domain_keys_rotated == 0 {
        return Ok(());
    }
    // A *domain key* is the versioned root key that encrypts a Region's secrets.
    writeln!(
        f,
        "  domain keys: {} versions retired by rotation, {} of them destroyed",
        metrics.domain_keys_rotated, metrics.domain_keys_destroyed
    )
}

/// Writes the unchecked responses of one run or of several, if there are any.
pub(crate) fn write_unchecked(unchecked: &BTreeMap<String, Unchecked>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    describe_unchecked(unchecked).map_or(Ok(()), |text| writeln!(f, "  not fully checked: {text}"))
}

/// Writes how many faults of each kind began, and how many triggers fired.
pub(crate) fn write_fault_metrics(metrics: &RunMetrics, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    // Several kinds can have the same name, such as `cut`.
    let mut counts: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    for (kind, began) in &metrics.faults {
        let (all, ineffective) = counts.entry(metrics.fault_name(kind)).or_default();
        *all += began;
        *ineffective += began.saturating_sub(metrics.took_effect.get(kind).copied().unwrap_or(0));
    }
    let faults = counts.into_iter().map(|(name, counts)| match counts {
        (began, 0) => format!("{began} {name}"),
        (began, ineffective) => format!("{began} {name} ({ineffective} without effect)"),
    });
    writeln!(f, "  faults: {}", list(faults))?;

    // A *trigger* is an event for which a fault waits. It is *armed* when the wait begins, and *fires* on the event.
    if !metrics.triggers_armed.is_empty() {
        let triggers = metrics.triggers_armed.iter().map(|(event, armed)| {
            let fired = metrics.triggers_fired.get(event).unwrap_or(&0);
            format!("{fired} of {armed} {event}")
        });
        writeln!(f, "  triggers fired: {}", triggers.collect::<Vec<_>>().join(", "))?;
    }
    Ok(())
}

/// Writes what happened to multi-Region keys, and to the traffic between Regions.
fn write_multi_region_metrics(metrics: &RunMetrics, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    // A *primary move* changes a key's primary Region. It is *undone* if the target Region refuses it.
    writeln!(
        f,
        "  multi-Region keys: {} replicas created, {} of them recreated after a deletion; {} \
         primary moves, {} undone; {} rotations, {} of them automatic; {} keys deleted; {} \
         ciphertexts decrypted in another Region",
        metrics.replicas,
        metrics.replicas_again,
        metrics.moves,
        metrics.moves_refused,
        metrics.family_rotations,
        metrics.due_rotations,
        metrics.members_deleted,
        metrics.crossed,
    )?;
    // Here, *held* means blocked for as long as a partition lasted. A *consistent cut* is not a partition, but the
    // states of all Regions at one instant.
    writeln!(
        f,
        "  between Regions: {} messages, {} segments lost; partitions delayed {} primary moves \
         and {} rotations; {} consistent cuts checked",
        metrics.messages, metrics.lost_between, metrics.moves_held, metrics.rotations_held, metrics.cuts,
    )
}
