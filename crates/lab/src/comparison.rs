//! Compares two runs of one scenario and seed, which differ only in that one lacks a safety mechanism.

use std::collections::BTreeSet;
use std::fmt;

use keyrum_types::Mechanism;
use serde::Serialize;
use serde_json::{Value, json};

use crate::conclusion::REASONS_SHOWN_MAX;
use crate::experiment::{Experiment, Mismatch, Status, Violation};
use crate::formatting::{count, list};
use crate::measure::{Measurements, Metric};
use crate::mechanisms::{Profile, describe_skips, profile};
use crate::report::text::truncate;
use crate::space_time::{Change, NodeEvent};
use crate::state_checks::Finding;

const SENTENCE_CHARS_MAX: usize = 220;

/// What a pair of runs shows. Of several seeds, the one with the first of these outcomes is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ComparisonOutcome {
    /// The run failed although it had the mechanism.
    FailsAnyway,
    /// The run passed with the mechanism, and failed without it.
    Prevented,
    /// A run was inconclusive.
    Inconclusive,
    /// The mechanism would have acted, but the run passed without it.
    NothingBroke,
    /// The mechanism never had an occasion to act.
    NotExercised,
}

impl ComparisonOutcome {
    /// Judges the statuses of the runs with and without a mechanism, which would have acted `skips` times.
    pub fn of(with: Status, without: Status, skips: u64) -> Self {
        match (with, without) {
            (Status::Failed, _) => Self::FailsAnyway,
            // Even without a skip, because a script can also observe a longer lease.
            (Status::Passed, Status::Failed) => Self::Prevented,
            _ if skips == 0 => Self::NotExercised,
            (Status::Passed, Status::Passed) => Self::NothingBroke,
            (Status::Inconclusive, _) | (_, Status::Inconclusive) => Self::Inconclusive,
        }
    }

    /// Returns the status of the comparison as a whole.
    pub fn status(self) -> Status {
        match self {
            Self::Prevented => Status::Passed,
            Self::FailsAnyway => Status::Failed,
            Self::Inconclusive | Self::NothingBroke | Self::NotExercised => Status::Inconclusive,
        }
    }

    fn words(self) -> &'static str {
        match self {
            Self::FailsAnyway => "failed with it",
            Self::Prevented => "failed only without it",
            Self::Inconclusive => "inconclusive",
            Self::NothingBroke => "passed without it",
            Self::NotExercised => "never exercised it",
        }
    }
}

/// The two runs of one seed. `Display` prints the summary.
#[derive(Debug, Clone)]
pub struct Comparison {
    /// The mechanism that one of the runs switches off.
    pub mechanism: Mechanism,
    /// The scenario's title.
    pub title: String,
    /// Whether the scenario is the mechanism's own, unchanged, so that its failure is the one in the profile.
    pub is_built_in: bool,
    /// The seed of both runs.
    pub seed: u64,
    /// The command that repeats both runs.
    pub replay: String,
    /// The run with the mechanism.
    pub with: Experiment,
    /// The run without it.
    pub without: Experiment,
    /// The outcome of each seed, if several were compared.
    pub seeds: Vec<(u64, ComparisonOutcome)>,
}

impl Comparison {
    pub(crate) fn profile(&self) -> &'static Profile {
        profile(self.mechanism)
    }

    /// Returns both runs, each with the word that tells them apart.
    pub(crate) fn runs(&self) -> [(&'static str, &Experiment); 2] {
        [("with", &self.with), ("without", &self.without)]
    }

    fn skips(&self) -> u64 {
        self.without.without.get(&self.mechanism).copied().unwrap_or(0)
    }

    /// Returns what the two runs show.
    pub fn outcome(&self) -> ComparisonOutcome {
        let [with, without] = self.runs().map(|(_, run)| run.conclusion().status);
        ComparisonOutcome::of(with, without, self.skips())
    }

    /// Returns the outcome as a sentence.
    pub(crate) fn headline(&self) -> String {
        let name = self.mechanism;
        let skips = describe_skips(self.skips());
        match self.outcome() {
            ComparisonOutcome::Prevented if self.is_built_in => {
                format!("Confirmed: without {name}, {}.", self.profile().failure)
            }
            ComparisonOutcome::Prevented => format!("The scenario passes with {name}, and fails without it."),
            ComparisonOutcome::FailsAnyway => {
                format!("The scenario fails even with {name}, so it does not show what {name} prevents.")
            }
            ComparisonOutcome::Inconclusive => "A run was inconclusive, so the comparison is too.".to_owned(),
            ComparisonOutcome::NothingBroke => {
                format!("Nothing broke without {name}, although {skips}. Other seeds or faults may need it.")
            }
            ComparisonOutcome::NotExercised => {
                format!("The scenario never exercised {name}. Its built-in scenario shows what does.")
            }
        }
    }

    /// Returns what a reader must know before trusting the outcome.
    pub(crate) fn caveats(&self) -> Vec<String> {
        let mut caveats = Vec::new();
        if !self.with.without.is_empty() {
            caveats.push(format!("Both runs also lack {}.", list(self.with.without.keys())));
        }
        let is_unconfirmed =
            !self.is_built_in && self.seeds.is_empty() && self.outcome() == ComparisonOutcome::Prevented;
        if is_unconfirmed && self.without.conclusion().reasons.iter().all(|reason| reason.check == "script") {
            caveats.push("Only an expectation of the script failed, which a mere change of timing can also cause. Confirm it with --seeds.".to_owned());
        }
        caveats
    }

    /// Returns the first skip of the mechanism. Until then, the two runs send the same messages.
    pub(crate) fn divergence(&self) -> Option<&NodeEvent> {
        let mut events = self.without.space_time.iter().flat_map(|recorded| &recorded.events);
        events.find(|event| event.change == Change::Skip(self.mechanism))
    }

    /// Says when and how the runs begin to differ.
    pub(crate) fn describe_divergence(&self) -> Option<String> {
        let NodeEvent { at_ms, node, .. } = self.divergence()?;
        Some(format!("at {:.3} s, {node} {}", *at_ms as f64 / 1e3, self.profile().skip))
    }

    /// Returns the figures of both runs for the mechanism's cost, if they measured it.
    pub(crate) fn measured_cost(&self) -> Option<String> {
        let name = self.profile().cost_metric?;
        let metric = Metric::named(name)?;
        let measure = |(_, run)| Measurements::of(run).text(metric);
        let format = |text: Option<String>| text.unwrap_or_else(|| "none".to_owned());
        match self.runs().map(measure) {
            [None, None] => None,
            [with, without] => {
                Some(format!("Measured {}: {} with, {} without.", metric.label, format(with), format(without)))
            }
        }
    }

    /// Returns how many seeds had each outcome, if several were compared.
    pub(crate) fn describe_seeds(&self) -> Option<String> {
        let mut seeds = self.seeds.clone();
        seeds.sort_by_key(|(_, outcome)| *outcome);
        let describe = |same: &[(u64, ComparisonOutcome)]| match same[0] {
            (_, outcome) if same.len() == seeds.len() => {
                format!("{} {}", same.len(), outcome.words())
            }
            (first, outcome) => format!("{} {} (first: seed {first})", same.len(), outcome.words()),
        };
        let counts = seeds.chunk_by(|a, b| a.1 == b.1).map(describe);
        (!seeds.is_empty()).then(|| format!("{}: {}", count(seeds.len(), "seed", "seeds"), list(counts)))
    }

    /// Returns the comparison as JSON.
    pub fn json(&self) -> Value {
        let [with, without] = self.runs().map(|(_, run)| {
            let conclusion = run.conclusion();
            json!({ "status": conclusion.status, "findings": conclusion.reasons, "measurements": Measurements::of(run), "unchecked": run.unchecked })
        });
        let seeds = self.seeds.iter().map(|(seed, outcome)| json!({ "seed": seed, "outcome": outcome }));
        json!({
            "mechanism": self.mechanism,
            "outcome": self.outcome(),
            "seed": self.seed,
            "skips": self.skips(),
            "caveats": self.caveats(),
            "divergence": self.divergence().map(|event| json!({ "at_ms": event.at_ms, "node": event.node })),
            "with": with,
            "without": without,
            "seeds": Value::from_iter(seeds),
            "replay": self.replay,
        })
    }
}

/// Returns the violations that explain why a run failed: the first of each check, and only one about any call. A
/// checker's explanation comes before a script's mismatch. The final reads only repeat what the script has shown.
pub(crate) fn main_violations(run: &Experiment) -> Vec<&Violation> {
    let failed = run.check_results.iter().filter(|result| run.status_of(result) == Status::Failed);
    let mut all: Vec<&Violation> = failed.flat_map(|result| &result.findings).collect();
    let is_final_read = |violation: &Violation| {
        let offender = violation.offender.and_then(|number| run.calls.get(number));
        offender.is_some_and(|call| call.start_us > run.load_until_us)
    };
    if all.iter().any(|violation| violation.offender.is_some() && !is_final_read(violation)) {
        all.retain(|violation| !is_final_read(violation));
    }
    all.sort_by_key(|violation| violation.finding.check == "script");
    let mut checks = BTreeSet::new();
    let mut offenders = BTreeSet::new();
    all.retain(|violation| {
        checks.insert(violation.finding.check.clone())
            && violation.offender.is_none_or(|offender| offenders.insert(offender))
    });
    all
}

/// Returns the main reasons why a run did not pass.
pub(crate) fn main_reasons(run: &Experiment) -> Vec<Finding> {
    let conclusion = run.conclusion();
    let violations = main_violations(run);
    if conclusion.status == Status::Failed && !violations.is_empty() && run.expected.is_empty() {
        Vec::from_iter(violations.into_iter().map(|violation| violation.finding.clone()))
    } else {
        conclusion.reasons.into_iter().take(REASONS_SHOWN_MAX).collect()
    }
}

/// Returns a finding's first sentence, without the checker's own terms that follow it.
pub(crate) fn first_sentence(finding: &Finding) -> String {
    let line = finding.message.lines().next().unwrap_or_default();
    let sentence = line.split_inclusive(". ").next().unwrap_or(line).trim_end();

    // A whole clause reads better than a sentence that breaks off.
    match sentence.split_once("; ") {
        Some((clause, _)) if sentence.chars().count() > SENTENCE_CHARS_MAX => truncate(clause, SENTENCE_CHARS_MAX),
        _ => truncate(sentence, SENTENCE_CHARS_MAX),
    }
}

/// Returns the observed and the allowed values of the violation that a reason quotes, if it has any.
fn mismatch_behind<'e>(reason: &Finding, run: &'e Experiment) -> Option<&'e Mismatch> {
    let violations = run.check_results.iter().flat_map(|result| &result.findings);
    let mut quoted = violations.filter(|violation| reason.message.contains(&violation.finding.message));
    quoted.find_map(|violation| violation.mismatch.as_ref())
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.mechanism, self.profile().rule)?;
        writeln!(f, "background: {}", self.profile().cost)?;
        writeln!(f, "scenario: {}, seed {}", keyrum_types::escape_for_terminal(&self.title), self.seed)?;
        for (word, run) in self.runs() {
            writeln!(f, "  {word} it: {}", run.conclusion().status)?;
            for reason in main_reasons(run) {
                writeln!(f, "    {}: {}", reason.check, first_sentence(&reason))?;
                if let Some(values) = mismatch_behind(&reason, run) {
                    writeln!(f, "      {values}")?;
                }
            }
        }
        if let Some(divergence) = self.describe_divergence() {
            writeln!(f, "  first divergence: {divergence}")?;
        }
        if let Some(seeds) = self.describe_seeds() {
            writeln!(f, "  {seeds}")?;
        }
        writeln!(f, "{}", self.headline())?;
        self.caveats().iter().try_for_each(|caveat| writeln!(f, "{caveat}"))?;
        self.measured_cost().map_or(Ok(()), |cost| writeln!(f, "Cost: {cost}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a comparison that credits a mechanism whose run did not pass with it, or did not fail without it.
    #[test]
    fn only_a_pass_against_a_failure_counts_as_prevented() {
        let statuses = [Status::Passed, Status::Inconclusive, Status::Failed];
        for (with, without) in statuses.into_iter().flat_map(|with| statuses.map(|without| (with, without))) {
            let is_prevented = |skips| ComparisonOutcome::of(with, without, skips).status() == Status::Passed;
            assert_eq!(is_prevented(1), (with, without) == (Status::Passed, Status::Failed));
            assert_eq!(is_prevented(0), is_prevented(1));
        }
    }

    /// Catches a cost that is never measured, because its metric was renamed.
    #[test]
    fn cost_metrics_exist() {
        for name in Mechanism::ALL.into_iter().filter_map(|mechanism| profile(mechanism).cost_metric) {
            assert!(Metric::named(name).is_some(), "{name}");
        }
    }
}
