//! What a scenario expects of checkers, beside what they say.

use super::left_behind::{LEFT_BEHIND, LOOKER};
use super::{all, by_name};
use crate::checks::Finding;
use crate::experiment::{Experiment, Holds, Judgement};
use crate::scenario::{Expectation, ExpectedVerdict};

impl Expectation {
    /// The verdict that it wants.
    pub fn wants(&self) -> Holds {
        match self.verdict {
            ExpectedVerdict::True => Holds::True,
            ExpectedVerdict::False => Holds::False,
            ExpectedVerdict::Unknown => Holds::Unknown,
        }
    }
}

/// Adds what checkers say to what was judged while the experiment ran: all that judge what is
/// promised, and those of which something is expected. Gives what is not as expected; of what nothing
/// is expected must not be false.
pub fn judge(experiment: &mut Experiment, expected: &[Expectation]) -> Vec<Finding> {
    let wanted = expected.iter();
    experiment.expected = wanted.map(|e| (e.checker.clone(), e.wants())).collect();
    let mut judgements = all(experiment);
    if experiment.calls.is_empty() {
        let nothing = Finding::new(
            "calls",
            "no client made a call, so there is nothing to check",
        );
        judgements.push(Judgement::of("calls", vec![nothing]));
    }
    let mut findings = Vec::new();
    for expectation in expected {
        let is_judged = |judgement: &Judgement| judgement.checker == expectation.checker.as_str();
        let mut known = experiment.judgements.iter().chain(&judgements);
        if known.any(is_judged) {
            continue;
        }
        match by_name(&expectation.checker) {
            Some(checker) => judgements.push(checker.judge(experiment)),
            None => findings.push(Finding::new(
                expectation.checker.clone(),
                "there is no checker with this name; correct the name in the scenario's \
                 [[expect]] table",
            )),
        }
    }
    if experiment.clients.iter().any(|client| client == LOOKER)
        && !judgements
            .iter()
            .any(|judgement| judgement.checker == LEFT_BEHIND)
    {
        judgements.extend(by_name(LEFT_BEHIND).map(|checker| checker.judge(experiment)));
    }
    experiment.judgements.extend(judgements);
    for judgement in &experiment.judgements {
        if experiment.is_as_wanted(judgement) {
            continue;
        }
        let holds = judgement.holds;
        let what = match experiment.expected.get(judgement.checker.as_ref()) {
            Some(wanted) => format!("expected the verdict {wanted}, but it is {holds}"),
            None => "the check failed".to_owned(),
        };
        let first = judgement.findings.first();
        let first = first.map(|violation| &*violation.finding.what);
        let why = first.unwrap_or(&judgement.about);
        let checker = judgement.checker.clone();
        findings.push(Finding::new(checker, format_args!("{what}: {why}")));
    }
    findings
}
