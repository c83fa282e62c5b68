//! Checks the AWS provider's own output for `tests/plans/copies/main.tf`, and the reduced forms of recorded files.

use std::fs;
use std::path::Path;

use keyrum_tests::{combined_output, keyrum};
use serde_json::{Value, json};
use tokio::process::Command;

use super::plans::recordings;
use super::templates::expect;
use crate::drop_in::write_file;

const PLANS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/plans");
const COPIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/plans/copies");

/// Runs `keyrum failover` in a directory, and returns its exit status and its output.
async fn failover(directory: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(keyrum()).arg("failover").args(arguments).current_dir(directory).output().await.unwrap();
    (output.status.code(), combined_output(&output))
}

/// Catches a shape of the provider's that a loader misreads, so that a sound copy fails or a broken one passes.
#[tokio::test(flavor = "multi_thread")]
async fn the_providers_own_output_is_judged() {
    let dir = recordings(COPIES).await;
    let path = dir.path().display();
    for (arguments, code) in
        [("state.json", 0), ("refreshed.json", 0), ("plan.json", 3), ("plan.json --defer-unknown", 0)]
    {
        expect(&format!("{path}/{arguments}"), code, "Copies of data: 4 ").await;
    }

    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap().parse::<Value>().unwrap();
    let rule = "aws_s3_bucket_replication_configuration.main";
    let mut refreshed = read("refreshed.json");
    let resources = refreshed["values"]["root_module"]["resources"].as_array_mut().unwrap();
    let separate = resources.iter_mut().find(|resource| resource["address"] == rule).unwrap();
    separate["values"]["rule"][0]["source_selection_criteria"] = json!([]);
    expect(&write_file(&dir, "no-opt-in.json", &refreshed.to_string()), 1, rule).await;

    // A module hides the rule in a `dynamic` block, or the bucket in a variable.
    for attribute in ["rule", "bucket"] {
        let mut plan = read("plan.json");
        let configured = plan["configuration"]["root_module"]["resources"].as_array_mut().unwrap();
        let separate = configured.iter_mut().find(|resource| resource["address"] == rule).unwrap();
        separate["expressions"][attribute] = json!({ "references": ["var.hidden"] });
        let file = write_file(&dir, "hidden.json", &plan.to_string());
        expect(&format!("{file} --defer-unknown"), 0, "deferred").await;
    }

    let mut plan = read("plan.json");
    for list in ["/resource_changes", "/planned_values/root_module/resources"] {
        plan.pointer_mut(list).unwrap().as_array_mut().unwrap().retain(|resource| resource["address"] != rule);
    }
    let uncopied = write_file(&dir, "uncopied.json", &plan.to_string());
    expect(&format!("{uncopied} --defer-unknown"), 1, "aws_s3_bucket.main").await;
}

/// Reduces each file of a recording, and compares the two reports.
async fn compare_with_reduced(directory: &str) {
    let originals = recordings(directory).await;
    let reduced = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(originals.path()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let output = reduced.path().join(&name);
        let (code, text) = failover(originals.path(), &["reduce", &name, "--output", output.to_str().unwrap()]).await;
        assert_eq!(code, Some(0), "{name}: {text}");
        assert!(!fs::read_to_string(&output).unwrap().contains("not-a-real-password"), "{name}");

        let mut outcomes = Vec::new();
        for place in [originals.path(), reduced.path()] {
            let command =
                Command::new(keyrum()).args(["failover", "check", &name, "--json"]).current_dir(place).output();
            let report: Value = serde_json::from_slice(&command.await.unwrap().stdout).unwrap();
            assert!(report["outages"].is_array(), "{name}: {report}");
            outcomes.push((report["result"].clone(), report["outages"].clone()));
        }
        assert_eq!(outcomes[0], outcomes[1], "{name}");
    }
}

/// Catches a reduced state or plan with other findings for its copies than the original.
#[tokio::test(flavor = "multi_thread")]
async fn reduced_files_give_the_same_verdicts() {
    compare_with_reduced(COPIES).await;
}

/// Catches a reduced plan that has lost a late policy, a removal or a reference within a module.
#[tokio::test(flavor = "multi_thread")]
async fn extended_all_recorded_changes_keep_their_verdicts_when_reduced() {
    compare_with_reduced(PLANS).await;
    compare_with_reduced(&format!("{PLANS}/modules")).await;
}

/// Catches a command that overwrites its input, or empties the last result because its input is invalid.
#[tokio::test(flavor = "multi_thread")]
async fn reducing_destroys_no_file() {
    let dir = recordings(COPIES).await;
    write_file(&dir, "empty.json", "");
    for (input, output, code, text) in [
        ("state.json", "kept.json", 0, "Wrote kept.json"),
        ("refreshed.json", "kept.json", 0, "Wrote kept.json"),
        ("empty.json", "kept.json", 2, "not a state or plan"),
        ("state.json", "state.json", 2, "the input is the same file"),
    ] {
        let (status, printed) = failover(dir.path(), &["reduce", input, "--output", output]).await;
        assert!(status == Some(code) && printed.contains(text), "{input}: {status:?}: {printed}");
    }
    let (_, printed) = failover(dir.path(), &["reduce", "refreshed.json"]).await;
    assert_eq!(printed.trim(), fs::read_to_string(dir.path().join("kept.json")).unwrap().trim());
}

/// Catches an error about a replica's primary key that names no parameter, or suggests a value that does not work.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_without_its_primary_key_gets_advice_that_works() {
    let dir = tempfile::tempdir().unwrap();
    let key = json!({ "Key": { "Type": "AWS::KMS::Key", "Properties": { "MultiRegion": true } } });
    let outputs = json!({ "Arn": { "Value": { "Fn::GetAtt": ["Key", "Arn"] } } });
    write_file(&dir, "main.json", &json!({ "Resources": key, "Outputs": outputs }).to_string());

    let by_id = json!({ "Fn::Sub": "arn:aws:kms:us-east-1:${AWS::AccountId}:key/${Source}" });
    for (default, primary, value) in [
        (json!(""), json!({ "Ref": "Source" }), "{{resolve:output:main.Arn}}"),
        (Value::Null, json!({ "Ref": "Source" }), "{{resolve:output:main.Arn}}"),
        (json!(""), by_id, "mrk-"),
    ] {
        let replica = json!({ "Copy": { "Type": "AWS::KMS::ReplicaKey", "Properties": { "PrimaryKeyArn": primary } } });
        let parameters = json!({ "Source": { "Type": "String", "Default": default } });
        write_file(&dir, "standby.json", &json!({ "Parameters": parameters, "Resources": replica }).to_string());

        let check = ["check", "main@us-east-1=main.json", "standby@eu-west-1=standby.json"];
        let (code, text) = failover(dir.path(), &check).await;
        let advice = text.split('\'').find(|quoted| quoted.starts_with("standby:Source=")).unwrap_or_default();
        assert!(code == Some(2) && advice.contains(value) && !text.contains("Correct the file"), "{text}");

        let (code, text) =
            failover(dir.path(), &[&check[..], &["--seed-parameter", advice, "--accept-gap=unseen-users"]].concat())
                .await;
        assert!(code == Some(0), "{text}");
    }
}
