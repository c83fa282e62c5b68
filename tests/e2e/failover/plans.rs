//! Checks the plans that OpenTofu has recorded in `tests/plans`, and compares each with the state after its apply.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use keyrum_tests::{combined_output, keyrum, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

use super::templates::expect;
use crate::drop_in::write_file;

const PLANS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/plans");
const MODULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/plans/modules");

/// The changes whose plans lack a policy, or its role.
const UNDECIDED: [&str; 3] = ["harmful-dynamic-block", "safe-roles-for-each", "safe-topic-in-jsonencode"];

/// The harmless changes whose plans cannot show that their policies are complete.
const PREDICTED: [&str; 1] = ["safe-queue-worker"];

/// The harmless changes that add a key without a user.
const WITHOUT_USERS: [&str; 1] = ["safe-new-key"];

/// The harmful changes to modules whose plans already show the break.
const CAUGHT_EARLY: [&str; 3] = ["harmful-own-policy", "harmful-removed-policy_override", "harmful-single-region-key"];

pub(super) async fn recordings(directory: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = format!("{directory}/recorded.tar.gz");
    assert!(Command::new("tar").args(["-xzf", &archive]).current_dir(&dir).status().await.unwrap().success());
    dir
}

async fn expect_for_input(file: &Path, code: i32) {
    let input = File::open(file).unwrap();
    let output = Command::new(keyrum()).args(["failover", "check", "-"]).stdin(input).output().await.unwrap();
    assert_eq!(output.status.code(), Some(code), "{}: {}", file.display(), combined_output(&output));
}

/// Catches a plan that passes although its state breaks, and an ordinary change that is left undecided.
#[tokio::test(flavor = "multi_thread")]
async fn a_plan_gets_the_verdict_of_its_applied_state() {
    let dir = recordings(PLANS).await;
    for change in fs::read_dir(format!("{PLANS}/changes")).unwrap() {
        let name = change.unwrap().file_name().to_string_lossy().replace(".tf", "");
        let state_code = if WITHOUT_USERS.contains(&name.as_str()) { 3 } else { name.starts_with("harmful").into() };
        let plan_code = if UNDECIDED.iter().chain(&PREDICTED).any(|it| *it == name) { 3 } else { state_code };
        expect_for_input(&dir.path().join(format!("{name}.tfstate")), state_code).await;
        expect_for_input(&dir.path().join(format!("{name}.json")), plan_code).await;
    }
}

/// Catches a harmless change that fails one of the tutorial's two steps, and a harmful one that passes both.
#[tokio::test(flavor = "multi_thread")]
async fn two_steps_decide_every_change_to_modules() {
    let dir = recordings(MODULES).await;
    let path = dir.path().display();
    for change in fs::read_dir(format!("{MODULES}/changes")).unwrap() {
        let name = change.unwrap().file_name().to_string_lossy().replace(".tf", "");
        let is_caught_early = CAUGHT_EARLY.contains(&name.as_str());
        expect(&format!("{path}/{name}.json --defer-unknown"), is_caught_early.into(), "is lost").await;
        expect(&format!("{path}/{name}.fresh.json"), name.starts_with("harmful").into(), "is lost").await;
    }

    let stale = format!("{path}/harmful-removed-policy_override.tfstate");
    expect(&stale, 3, "only through the policy standby").await;
    expect(&format!("{stale} --accept-gap *aws_iam_role.*"), 0, "Accepted with --accept-gap").await;
    expect(&format!("{path}/safe-grants_override.fresh.json --accept-gap *.aws_kms_grant.*"), 0, "not a gap").await;
}

/// Catches a reference that is followed although the value may be another, and a late document's unknown part that is ignored.
#[tokio::test(flavor = "multi_thread")]
async fn an_ambiguous_value_stays_unchecked() {
    let dir = recordings(PLANS).await;
    let plan = fs::read_to_string(dir.path().join("safe-queue-worker.json")).unwrap();
    let role = r#""aws_iam_role.worker.id","aws_iam_role.worker""#;
    let marks = r#""minified_json":true"#;
    for (old, new) in [
        (role, format!(r#"{role},"var.region""#)),
        (role, format!(r#""local.role",{role}"#)),
        (role, r#""aws_iam_role.worker","count.index""#.to_owned()),
        (role, role.replace(".id", ".unique_id")),
        (role, role.replace(".id", ".name")),
        (marks, r#""source_policy_documents":[true]"#.to_owned()),
        (marks, r#""override_policy_documents":true"#.to_owned()),
        (r#""actions":[false]"#, r#""actions":true"#.to_owned()),
        ("sqs:ReceiveMessage", "*".to_owned()),
    ] {
        println!("{old} becomes {new}");
        expect(&write_file(&dir, "edited.json", &plan.replace(old, &new)), 3, "aws_iam_role_policy.worker").await;
    }
}

/// Catches a first plan that lacks its Regions with a provider before version 6, and a secret that is taken for a Region.
#[tokio::test(flavor = "multi_thread")]
async fn a_provider_gets_its_region_from_a_variable() {
    let dir = recordings(PLANS).await;
    let mut plan: Value = fs::read_to_string(dir.path().join("safe-new-key.json")).unwrap().parse().unwrap();
    plan["prior_state"].take();
    plan["planned_values"].take();
    plan["resource_changes"].as_array_mut().unwrap().retain_mut(|resource| {
        resource["change"]["after"]["region"].take();
        resource["change"]["actions"] == json!(["create"])
    });
    let file = write_file(&dir, "first.json", &plan.to_string());
    expect(
        &format!("{file} --accept-gap unseen-users"),
        0,
        "If eu-west-1 is lost, no key is known to survive (1 accepted)",
    )
    .await;

    plan["variables"]["standby_region"]["value"] = "my-secret-1".into();
    expect(&write_file(&dir, "first.json", &plan.to_string()), 3, "its Region is unknown").await;
}

/// Catches an empty file that passes, and a command that starts to fail because the gap that it accepts can be decided.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_in_ci_fails_only_for_a_reason() {
    let dir = recordings(PLANS).await;
    let plan = dir.path().join("safe-mail-role.json").display().to_string();
    let keys = "keys: [{id: mrk-1234abcd12ab34cd56ef1234567890ab, replicas: [eu-west-1]}]";
    let empty = write_file(&dir, "apps.tfstate", "\n");
    for file in [&plan, &write_file(&dir, "keys.yaml", keys)] {
        expect(&format!("{file} {empty}"), 3, "--accept-gap apps").await;
    }
    expect(&empty, 2, "there are no keys").await;
    expect(&format!("{plan} --accept-gap aws_iam_role_policy_attachment.mail"), 0, "survives").await;
}

/// Catches a Ctrl-C that has no effect while the command waits for its input.
#[tokio::test(flavor = "multi_thread")]
async fn a_signal_ends_the_wait_for_input() {
    let mut child = Command::new(keyrum()).args(["failover", "check", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    let _open_input = child.stdin.take();
    let pid = child.id().unwrap();
    let timeout = Duration::from_secs(30);

    wait::until_true("the signal handlers are installed", timeout, async || {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(caught.trim(), 16).unwrap() & (1 << (Signal::TERM.as_raw() - 1)) != 0
    })
    .await;
    kill_process(Pid::from_raw(pid as i32).unwrap(), Signal::INT).unwrap();
    assert_eq!(tokio::time::timeout(timeout, child.wait()).await.unwrap().unwrap().code(), Some(130));
}
