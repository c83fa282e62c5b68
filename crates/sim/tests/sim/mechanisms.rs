//! Checks that each safety mechanism is needed: its scenario fails without it, in the checks that are meant to notice.

use std::collections::BTreeSet;

use keyrum_lab::experiment::Status;
use keyrum_lab::mechanisms::profile;
use keyrum_types::Mechanism::{self, *};
use tempfile::NamedTempFile;

use crate::child::{Run, WITHOUT_TRACE};
use crate::independent_checker;

/// Returns checks that must fail without a mechanism.
fn expected_checks(mechanism: Mechanism) -> &'static [&'static str] {
    match mechanism {
        ReadIndex | LeaseMargin | VoteHold => &["script", "linearizable"],
        LogSync => &["script", "replicas-agree", "durable"],
        PersistedVote => &["script", "ballots"],
        PreVote => &["script", "elections"],
        QuorumCheck => &["script"],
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
        let run = Run { records_history: checks.contains(&"linearizable"), ..Run::from_scenario(1, file.path()) };
        let with = run.start(WITHOUT_TRACE);
        let without = Run { without: Some(mechanism), ..run }.start(WITHOUT_TRACE).wait();
        let (with, verdict) = (with.pass(), &without.verdict);
        let failed = BTreeSet::from_iter(verdict.findings.iter().map(|finding| &*finding.check));
        assert!(
            verdict.status == Status::Failed && checks.iter().all(|check| failed.contains(check)),
            "{mechanism}: {verdict}"
        );
        assert!(verdict.without[&mechanism] > 0, "{verdict}");
        for (history, is_linearizable) in [(without.history, false), (with.history, true)] {
            if let Some(history) = history {
                independent_checker::assert_checkers_agree(mechanism.name(), &history, is_linearizable);
            }
        }
    }
}

/// Catches a switch that changes a run without counting a skip, and a run that passes although it never needed the
/// mechanism that it was meant to test.
#[test]
fn a_mechanism_without_an_occasion_changes_nothing_and_is_reported() {
    let file = scenario_file("title = 'quiet'\nscript = 'us-east-1 CreateKey'\n[topology]\nregions = 1");
    let run = Run::from_scenario(1, file.path());
    let with = run.start(WITHOUT_TRACE).pass().verdict;
    for mechanism in [LeaseMargin, PreVote, Deduplication] {
        let without = Run { without: Some(mechanism), ..run.clone() }.start(WITHOUT_TRACE).wait().verdict;
        assert_eq!(without.status, Status::Inconclusive, "{without}");
        assert!(without.findings[0].message.contains("never had an occasion"), "{without}");
        assert_eq!((without.figures, without.timeline), (with.figures.clone(), with.timeline.clone()));
    }
}

/// Asserts that a scenario without a mechanism has, for each check, a finding that contains the text.
fn assert_explained(scenario: &str, mechanism: Mechanism, expected: &[(&str, &str)]) {
    let file = scenario_file(scenario);
    let run = Run { without: Some(mechanism), ..Run::from_scenario(1, file.path()) };
    let verdict = run.start(WITHOUT_TRACE).wait().verdict;
    for (check, text) in expected {
        let mut findings = verdict.findings.iter();
        assert!(findings.any(|finding| finding.check == *check && finding.message.contains(text)), "{text}: {verdict}");
    }
}

/// Catches a replica that goes back unnoticed because a later update makes the Regions agree again.
#[test]
fn a_replica_must_not_go_back() {
    let scenario = profile(Epochs)
        .scenario
        .replace("fault heal", "us-west-2 GetKeyRotationStatus KeyId=$key\nfault heal")
        .replace("=> RotationPeriodInDays=200", "\neu-west-1 EnableKeyRotation KeyId=$key RotationPeriodInDays=300");
    let expected = [
        ("families", "rotation period: 100 days instead of 200 days"),
        ("linearizable", r#"Observed: "100"; allowed: "200""#),
    ];
    assert_explained(&scenario, Epochs, &expected);
}

/// Catches a write that was applied twice and is explained as a missing one.
#[test]
fn a_duplicate_is_explained_with_its_values() {
    let scenario = "title = 't'\ntopology.regions = 1\nscript = '''
        key = us-east-1 CreateKey
        settle
        old = node us-east-1/leader
        follower = node us-east-1/follower
        fault cut $old $follower --direction out
        clients 1
          $follower attempts=1 RotateKeyOnDemand KeyId=$key
        end
        wait 100ms
        fault kill $old
        join
        $follower ListKeyRotations KeyId=$key'''";
    let texts = ["no request explains", "Observed: 2 rotations; allowed: 1 rotation."];
    assert_explained(scenario, Deduplication, &texts.map(|text| ("linearizable", text)));
}
