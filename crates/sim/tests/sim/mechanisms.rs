//! Checks that each safety mechanism is needed: its scenario fails without it, in the checks that are meant to notice.

use std::collections::BTreeSet;

use keyrum_lab::experiment::Status;
use keyrum_lab::mechanisms::profile;
use keyrum_types::Mechanism::{self, *};
use tempfile::NamedTempFile;

use crate::child::{Run, WITHOUT_TRACE};
use crate::independent_checker;
use crate::planted::SEEDS_MAX;

/// Returns checks that must fail without a mechanism.
fn expected_checks(mechanism: Mechanism) -> &'static [&'static str] {
    match mechanism {
        ReadIndex | LeaseMargin | VoteHold => &["script", "linearizable"],
        LogSync => &["script", "replicas-agree", "durable"],
        PersistedVote => &["script", "ballots"],
        PreVote | QuorumCheck => &["script"],
        Deduplication => &["script", "never-twice"],
        LogAuthorization => &["script", "authorization-order"],
        TwoPhaseRotation | StepDownFirst | Epochs => &["script", "families"],
        ExactlyOnce => &["channels"],
    }
}

fn scenario_file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    file
}

/// Catches a switch that has no effect, a scenario that fails anyway, and a check that overlooks the failure. An
/// independent checker must agree about the stale reads.
#[test]
fn every_mechanism_prevents_its_failure() {
    for mechanism in Mechanism::ALL {
        let file = scenario_file(profile(mechanism).scenario);
        let checks = expected_checks(mechanism);
        let run = Run {
            records_history: checks.contains(&"linearizable"),
            ..Run::from_scenario(1, file.path())
        };
        let with = run.start(WITHOUT_TRACE);
        let without = Run {
            without: Some(mechanism),
            ..run
        }
        .start(WITHOUT_TRACE)
        .wait();
        let (with, verdict) = (with.pass(), &without.verdict);
        let failed = BTreeSet::from_iter(verdict.findings.iter().map(|finding| &*finding.check));
        assert!(
            verdict.status == Status::Failed && checks.iter().all(|check| failed.contains(check)),
            "{mechanism}: {verdict}"
        );
        assert!(verdict.without[&mechanism] > 0, "{verdict}");
        for (history, is_linearizable) in [(without.history, false), (with.history, true)] {
            if let Some(history) = history {
                independent_checker::assert_checkers_agree(
                    mechanism.name(),
                    &history,
                    is_linearizable,
                );
            }
        }
    }
}

/// Catches a switch that changes a run without counting a skip, and a run that passes although it never needed the
/// mechanism that it was meant to test.
#[test]
fn a_mechanism_without_an_occasion_changes_nothing_and_is_reported() {
    let file =
        scenario_file("title = 'quiet'\nscript = 'us-east-1 CreateKey'\n[topology]\nregions = 1");
    let run = Run::from_scenario(1, file.path());
    let with = run.start(WITHOUT_TRACE).pass().verdict;
    for mechanism in [LeaseMargin, PreVote, Deduplication] {
        let without = Run {
            without: Some(mechanism),
            ..run.clone()
        }
        .start(WITHOUT_TRACE)
        .wait()
        .verdict;
        assert_eq!(without.status, Status::Inconclusive, "{without}");
        assert!(
            without.findings[0]
                .message
                .contains("never had an occasion"),
            "{without}"
        );
        assert_eq!(
            (without.figures, without.timeline),
            (with.figures.clone(), with.timeline.clone())
        );
    }
}

/// Catches default faults and workloads that have become too weak to notice a missing mechanism.
#[test]
#[ignore = "up to 200 runs for each mechanism: some minutes"]
fn many_seeds_of_random_faults_find_a_missing_mechanism() {
    let within_a_region =
        [LogSync, PersistedVote, ReadIndex, LogAuthorization].map(|mechanism| (mechanism, 1));
    let between_regions =
        [ExactlyOnce, StepDownFirst, TwoPhaseRotation].map(|mechanism| (mechanism, 3));
    for (mechanism, regions) in within_a_region.into_iter().chain(between_regions) {
        let run = |seed| {
            Run {
                without: Some(mechanism),
                ..Run::new(seed, regions, 1.0)
            }
            .start(WITHOUT_TRACE)
            .wait()
            .verdict
        };
        let failed = (1..=SEEDS_MAX)
            .map(run)
            .find(|verdict| verdict.status == Status::Failed);
        let failed = failed.unwrap_or_else(|| panic!("{SEEDS_MAX} seeds pass without {mechanism}"));
        println!("{mechanism}: seed {}: {}", failed.seed, failed.findings[0]);
    }
}
