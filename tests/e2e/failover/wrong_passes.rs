//! Searches random Terraform deployments for a wrong "survives", which is the check's worst fault.

use std::collections::BTreeSet;
use std::ops::Range;

use fastrand::Rng;
use keyrum_tests::{combined_output, keyrum};
use serde_json::Value;
use tokio::process::Command;

use super::modules::{Design, Setting, deletions, plan, state};
use crate::drop_in::write_file;

const SURVIVES: i32 = 0;
const BREAKS: i32 = 1;

/// Returns the exit status and the output of the check of some files.
async fn check(files: &[Value]) -> (i32, String) {
    check_with(files, &[]).await
}

async fn check_with(files: &[Value], flags: &[&str]) -> (i32, String) {
    let dir = tempfile::tempdir().unwrap();
    let paths =
        files.iter().enumerate().map(|(number, file)| write_file(&dir, &format!("m{number}.json"), &file.to_string()));
    let mut command = Command::new(keyrum());
    command.args(["failover", "check", "--lose", "us-east-1", "--regions", "us-east-1,eu-west-1"]).args(paths);
    let output = command.args(flags).output().await.unwrap();
    (output.status.code().unwrap(), combined_output(&output))
}

/// Checks one change, and at most `deletions_max` incomplete copies of its result. Returns the plan's exit status.
async fn check_seed(seed: u64, deletions_max: usize) -> i32 {
    let mut rng = Rng::with_seed(seed);
    let design = Design::random(&mut rng);
    // Consecutive seeds make each mistake in turn, and then none. The change also repairs a random one.
    let mistake = Setting::ALL.get(seed as usize % (Setting::ALL.len() + 1)).copied();
    let repaired = rng.choice(Setting::ALL).filter(|setting| rng.bool() && Some(*setting) != mistake);
    let [before, after] = [repaired, mistake].map(|wrong| design.modules(&BTreeSet::from_iter(wrong)));
    let case = format!("seed {seed}: {design:?} repairs {repaired:?} and breaks {mistake:?}");

    let plans = Vec::from_iter(before.iter().zip(&after).map(|(before, after)| plan(before, after)));
    let states = after.each_ref().map(state);
    let ((planned, plan_report), (applied, report)) = tokio::join!(check(&plans), check(&states));
    assert_eq!(applied, if mistake.is_some() { BREAKS } else { SURVIVES }, "{case}\n{report}");
    assert!(planned != SURVIVES || applied == SURVIVES, "{case}, but the plan passes\n{plan_report}\n{report}");

    let mut incomplete = if applied == BREAKS { deletions(&after) } else { Vec::new() };
    rng.shuffle(&mut incomplete);
    // Only a guardrail's break can depend on the organization, so try that first.
    if mistake >= Some(Setting::GuardrailRegions) {
        incomplete.sort_by_key(|(deleted, _)| deleted.starts_with("aws_iam"));
    }
    for (deleted, modules) in incomplete.into_iter().take(deletions_max) {
        let (status, report) = check(&modules.each_ref().map(state)).await;
        assert_ne!(status, SURVIVES, "{case}, but passes without {deleted}\n{report}");
    }
    planned
}

async fn check_seeds(seeds: Range<u64>, deletions_max: usize) {
    let mut seen = BTreeSet::new();
    for seed in seeds {
        seen.insert(check_seed(seed, deletions_max).await);
    }
    assert!(seen.contains(&SURVIVES) && seen.contains(&BREAKS), "the plans had only the exit statuses {seen:?}");
}

/// Catches a plan that passes although the state after its apply does not, and a break that disappears together with a
/// policy, unit or account to which the files still refer.
#[tokio::test(flavor = "multi_thread")]
async fn neither_a_plan_nor_a_missing_part_hides_a_break() {
    check_seeds(0..10, 2).await;
}

/// Catches the same in more designs, and with every deletion.
#[tokio::test(flavor = "multi_thread")]
async fn extended_neither_a_plan_nor_a_missing_part_hides_a_break() {
    check_seeds(10..60, usize::MAX).await;
}

/// Catches an `--accept-gap` that drops a whole control policy from the files, and with it a certain denial.
#[tokio::test]
async fn an_accepted_guardrail_still_denies() {
    let modules = Design::random(&mut Rng::with_seed(0)).modules(&[Setting::GuardrailRegions].into());
    let flags = ["--accept-gap", "aws_organizations_policy.approved"];
    let (status, report) = check_with(&modules.each_ref().map(state), &flags).await;
    assert_eq!(status, BREAKS, "{report}");
}
