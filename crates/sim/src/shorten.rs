//! Shrinks a failing run to a small subset of its faults, by delta debugging.
//!
//! For example, a run has the faults 0 to 3, and fails whenever it has fault 3. The search first tries no faults at
//! all, which passes. It then omits the first half, and `{2, 3}` still fails. It omits the first half of that, and
//! `{3}` still fails. Without fault 3 the run passes, so the search ends.
//!
//! This relies on the plan being derived from the seed before the run starts, so that omitting one fault does not
//! change the others.

use std::collections::BTreeSet;
use std::future::Future;

use futures_util::future::join_all;
use keyrum_lab::experiment::Status;
use keyrum_lab::script;
use keyrum_lab::state_checks::Finding;

use crate::verdict::Verdict;

/// Omits as many faults from a failed run as possible while it still fails in the same way. The search tries to omit
/// one chunk of the remaining faults at a time, with ever smaller chunks.
///
/// `run` reruns the seed with a subset of its faults, and up to `parallelism` such runs are concurrent. A run that
/// returns no verdict counts as not failing. `on_smaller` is called with the verdict of each smaller failing run, and
/// the number of runs so far. Its last call is the result of the search. It is never called if no fault can be omitted,
/// or if the status of `failed` is not `Failed`.
///
/// A run fails in the same way if the check of the original run's first finding reports a finding again. Different
/// faults cause different traffic, so the result may not be the smallest failing subset. However, omitting any single
/// remaining fault removes the failure, unless the run without it returned no verdict.
///
/// Source: A. Zeller and R. Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", 2002.
pub async fn shorten<F: Future<Output = Option<Verdict>>>(
    failed: &Verdict,
    parallelism: usize,
    run: impl Fn(BTreeSet<usize>) -> F,
    mut on_smaller: impl FnMut(&Verdict, usize),
) {
    if failed.status != Status::Failed {
        return;
    }
    let Some(original) = failed.findings.first() else {
        return;
    };

    let mut remaining: Vec<usize> = match &failed.faults {
        Some(faults) => faults.iter().copied().collect(),
        None => (0..failed.plan.len()).collect(),
    };
    let mut chunk_count = 1;
    let mut runs = 0;
    while !remaining.is_empty() {
        // Each candidate omits one chunk.
        let chunk_size = remaining.len().div_ceil(chunk_count);
        let without = |chunk: &[usize]| -> BTreeSet<usize> {
            remaining.iter().copied().filter(|number| !chunk.contains(number)).collect()
        };
        let candidates: Vec<BTreeSet<usize>> = remaining.chunks(chunk_size).map(without).collect();

        // Find the first candidate that still fails.
        let mut shorter = None;
        for batch in candidates.chunks(parallelism.max(1)) {
            let verdicts = join_all(batch.iter().cloned().map(&run)).await;
            runs += batch.len();
            shorter = verdicts.into_iter().zip(batch).find_map(|(verdict, faults)| match verdict {
                Some(verdict) if fails_like(&verdict, original) => Some((verdict, faults)),
                _ => None,
            });
            if shorter.is_some() {
                break;
            }
        }

        // If a candidate still fails, continue from it with one chunk fewer. Otherwise halve the chunk size, until
        // chunks are single faults. Keep at least two chunks: one would omit every fault, which the first round tried.
        match shorter {
            Some((verdict, faults)) => {
                on_smaller(&verdict, runs);
                remaining = faults.iter().copied().collect();
                chunk_count = (chunk_count - 1).max(2);
            }
            None if chunk_size == 1 => return,
            None => chunk_count = (chunk_count * 2).min(remaining.len()),
        }
    }
}

/// Returns whether a run failed the check that reported `original`. If that finding is a failed line of a scenario's
/// script, the run must have stopped at the same line.
fn fails_like(verdict: &Verdict, original: &Finding) -> bool {
    let is_alike = |finding: &Finding| finding.check == original.check && script_line(finding) == script_line(original);
    verdict.status == Status::Failed && verdict.findings.iter().any(is_alike)
}

/// Returns the `line N` with which a script's finding begins, or `None` for any other finding.
fn script_line(finding: &Finding) -> Option<&str> {
    if finding.check == script::CHECK { finding.message.split(':').next() } else { None }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use super::*;
    use keyrum_lab::state_checks::Finding;
    use keyrum_lab::state_checks::exercised::RunMetrics;

    /// Returns the verdict of a run with 40 planned faults. It fails if `check` names a check.
    fn verdict(faults: Option<BTreeSet<usize>>, check: Option<&'static str>) -> Verdict {
        Verdict {
            unchecked: Default::default(),
            disaster: None,
            without: Default::default(),
            seed: 1,
            minutes: 1.0,
            regions: 1,
            nodes: 3,
            scenario: None,
            scripted: false,
            swarm: false,
            randomized: Default::default(),
            deployment: Vec::new(),
            settings: Vec::new(),
            status: check.map_or(Status::Passed, |_| Status::Failed),
            measurements: None,
            impacts: Vec::new(),
            timeline: Vec::new(),
            answers: Vec::new(),
            summary: Default::default(),
            expectations: Vec::new(),
            plan: (0..40).map(|number| number.to_string()).collect(),
            faults,
            findings: check.map(|check| Finding::new(check, "wrong")).into_iter().collect(),
            figures: RunMetrics::default(),
            trace: (0, 0),
            healed_after_ms: None,
            simulated_ms: 0,
        }
    }

    /// Catches unnecessary faults that remain, a different failure that is accepted as the original one, and a search
    /// that takes too many runs.
    #[tokio::test]
    async fn only_the_necessary_faults_remain() {
        for needed in [&[][..], &[7], &[0, 39], &[3, 4, 20, 21, 33]] {
            let needed: BTreeSet<usize> = needed.iter().copied().collect();
            let tried = RefCell::new(0);
            let run = |faults: BTreeSet<usize>| {
                *tried.borrow_mut() += 1;
                let check = if needed.is_subset(&faults) {
                    Some("lost")
                } else {
                    // Some of these runs fail, but with a different check.
                    (faults.len() % 2 == 1).then_some("not-healed")
                };
                ready(Some(verdict(Some(faults), check)))
            };

            let mut last = None;
            let failed = verdict(None, Some("lost"));
            let parallelism = 2;
            shorten(&failed, parallelism, run, |verdict, _| last = verdict.faults.clone()).await;
            assert_eq!(last.as_ref(), Some(&needed));
            assert!(*tried.borrow() < 120, "{} for {needed:?}", tried.borrow());
        }
    }

    /// Catches a search that never ends when its runs return no verdict.
    #[tokio::test]
    async fn runs_without_a_verdict_remove_no_faults() {
        let failed = verdict(Some((0..5).collect()), Some("lost"));
        let parallelism = 3;
        shorten(
            &failed,
            parallelism,
            |_| ready(None),
            |_, _| panic!("a run without a verdict was reported as a smaller failure"),
        )
        .await;
    }
}
