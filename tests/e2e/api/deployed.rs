//! Terraform states and account exports as seed files. The readers' own tests are in the crate `keyrum-provision`.

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION, client};
use keyrum_tests::{Dev, keyrum};
use serde_json::{Value, json};

use crate::api::seed::stop;
use crate::api::stack_updates::{kms, run, start_with};

const ACCOUNT: &str = "111122223333";
const ID: &str = "mrk-1234abcd12ab34cd56ef1234567890ab";
const ROLE: &str = "arn:aws:iam::111122223333:role/app";
const SECRET: &str = "hunter2hunter2";

fn key_arn(region: &str, id: &str) -> String {
    format!("arn:aws:kms:{region}:{ACCOUNT}:key/{id}")
}

/// Returns a policy that allows the account and one more principal.
fn key_policy(principal: &str) -> String {
    let statement =
        json!({ "Effect": "Allow", "Principal": { "AWS": [ACCOUNT, principal] }, "Action": "kms:*", "Resource": "*" });
    json!({ "Statement": statement }).to_string()
}

fn trust() -> Value {
    json!({ "Statement": { "Effect": "Allow", "Action": "sts:AssumeRole", "Principal": { "AWS": ACCOUNT } } })
}

/// Returns a state with a key that names a role, and with a grant of this ID.
fn state(role_id: &str, grant: u8) -> String {
    let grant = json!({ "key_id": key_arn(FIRST_REGION, ID), "grant_id": format!("{grant:064}"), "grant_token": SECRET,
        "grantee_principal": ROLE, "operations": ["Decrypt"] });
    let resources = [
        ("aws_kms_key", json!({ "arn": key_arn(FIRST_REGION, ID), "is_enabled": true, "policy": key_policy(ROLE) })),
        ("aws_iam_role", json!({ "arn": ROLE, "unique_id": role_id, "assume_role_policy": trust().to_string() })),
        ("aws_kms_grant", grant),
        ("aws_db_instance", json!({ "password": SECRET, "description": SECRET })),
    ];
    let resources = resources.map(|(kind, attributes)| {
        json!({ "mode": "managed", "type": kind, "name": "my_app", "instances": [{ "attributes": attributes }] })
    });
    json!({ "version": 4, "lineage": "a", "resources": resources }).to_string()
}

/// Catches a state that differs from itself after a restart, an update that keeps a replaced role or a removed grant, an
/// address that names nothing, and a secret in the output or the data directory.
#[tokio::test]
async fn a_state_is_a_stack() {
    let dir = tempfile::tempdir().unwrap();
    let [old_id, new_id] = ["AROAOLDOLDOLDOLDOLDOL", "AROANEWNEWNEWNEWNEWNE"];
    for (id, grant, flags, differs, (stored_id, stored_grant)) in [
        (old_id, 1, &[][..], false, (old_id, 1)),
        (old_id, 1, &[], false, (old_id, 1)),
        (new_id, 2, &["--update-stacks=false"], true, (old_id, 1)),
        (new_id, 2, &[], true, (new_id, 2)),
        (new_id, 2, &[], false, (new_id, 2)),
    ] {
        let dev = start_with(dir.path(), &state(id, grant), flags).await;
        let output = dev.output();
        assert_eq!(output.contains("app.aws_iam_role.my_app ("), differs, "{output}");
        assert_eq!(output.contains("differ"), differs, "{output}");
        assert!(!output.contains("organization") && !output.contains(SECRET), "{output}");

        // The state's account is the default one.
        let grants = kms(&dev, "ListGrants", json!({ "KeyId": ID })).await["Grants"].clone();
        assert_eq!((grants[0]["GrantId"].as_str(), grants.get(1)), (Some(&*format!("{stored_grant:064}")), None));
        assert!(run(&dev, "identity show aws_iam_role.my_app").1.contains(stored_id));
        let explain = format!("policy explain app Encrypt aws_kms_key.my_app --region {FIRST_REGION} --check");
        let (is_allowed, explained) = run(&dev, &explain);
        assert!(is_allowed, "{explained}");
        stop(dev).await;
    }

    let search = std::process::Command::new("grep").args(["-r", SECRET]).arg(dir.path().join("data")).output().unwrap();
    assert_eq!(search.status.code(), Some(1));
}

/// Catches a key that passes as not in use: it keeps the substitute for a policy that an earlier file lacked, but the gap
/// went with that file.
#[tokio::test]
async fn a_gap_stays_until_the_cluster_has_what_was_missing() {
    let dir = tempfile::tempdir().unwrap();
    let complete = state("AROAOLDOLDOLDOLDOLDOL", 1);
    let without_policy = complete.replace(r#""policy":"#, r#""other":"#);
    for (file, flags, has_gap) in
        [(&without_policy, &[][..], true), (&complete, &["--update-stacks=false"], true), (&complete, &[], false)]
    {
        let dev = start_with(dir.path(), file, flags).await;
        let (_, report) = run(&dev, "failover check");
        assert_eq!(report.contains("its key policy is unknown"), has_gap, "{report}");
        stop(dev).await;
    }
}

/// Catches an update that is rejected before any change, but that leaves the gap of an interrupted one.
#[tokio::test]
async fn a_rejected_update_leaves_no_gap() {
    let dir = tempfile::tempdir().unwrap();
    let accepted = state("AROAOLDOLDOLDOLDOLDOL", 1);
    stop(start_with(dir.path(), &accepted, &[]).await).await;

    let [data, file] = ["data", "app.yaml"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&file, accepted.replace(r#""is_enabled":"#, r#""key_spec":"RSA_2048","is_enabled":"#)).unwrap();
    let update = ["dev", "--nodes=1", "--port=0", "--data", &data, "--seed-file", &file, "--update-stacks"];
    let output = std::process::Command::new(keyrum()).args(update).args(["--", "true"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("nothing was changed"), "{output:?}");

    let dev = Dev::start(&["--nodes=1", "--data", &data]).await;
    let (_, report) = run(&dev, "failover check --accept-gap unfinished-load");
    assert!(report.contains("there is none to accept"), "{report}");
}

/// Returns an export with more roles than IAM's default quota, and with an imported key in each of `states`.
fn export(states: &[[&str; 2]]) -> Value {
    let region = |index: usize| {
        let region = [FIRST_REGION, SECOND_REGION][index];
        let keys = states.iter().enumerate().map(|(number, states)| {
            let id = format!("mrk-{number:032}");
            let family = json!({ "PrimaryKey": { "Arn": key_arn(FIRST_REGION, &id) } });
            json!({
                "KeyArn": key_arn(region, &id),
                "KeyMetadata": { "KeyState": states[index], "Origin": "EXTERNAL", "MultiRegionConfiguration": family },
                "Policy": key_policy("AROADELETEDDELETEDDEL"),
                "Tags": [{ "TagKey": "aws:cloudformation:stack-name", "TagValue": "keys" }],
                "Grants": [],
            })
        });
        json!({ "Region": region, "Keys": Value::from_iter(keys), "Aliases": [] })
    };
    let roles =
        (0..1_001).map(|number| json!({ "Arn": format!("{ROLE}{number}"), "AssumeRolePolicyDocument": trust() }));
    let iam = json!({ "RoleDetailList": Value::from_iter(roles), "UserDetailList": [], "GroupDetailList": [], "Policies": [] });
    json!({ "KeyrumExport": 1, "Account": ACCOUNT, "Iam": iam, "Regions": [region(0), region(1)] })
}

async fn assert_states(dev: &Dev, states: &[[&str; 2]]) {
    for (number, states) in states.iter().enumerate() {
        for (region, expected) in [FIRST_REGION, SECOND_REGION].into_iter().zip(states) {
            let kms = client(&dev.ready.endpoint, region, ACCOUNT);
            let described = kms.describe_key().key_id(format!("mrk-{number:032}")).send().await.unwrap();
            assert_eq!(described.key_metadata.unwrap().key_state.unwrap().as_str(), *expected, "{number} in {region}");
        }
    }
}

/// Catches an export that does not load because the API would reject it, a key that gets another state, and an update
/// that removes what an export could not read.
#[tokio::test]
async fn an_export_loads_as_it_is() {
    let states = [
        ["Enabled", "Enabled"],
        ["Disabled", "PendingImport"],
        ["PendingImport", "Disabled"],
        ["PendingReplicaDeletion", "PendingDeletion"],
    ];
    let dir = tempfile::tempdir().unwrap();
    let dev = start_with(dir.path(), &export(&states).to_string(), &[]).await;
    assert_states(&dev, &states).await;
    let reset = RawRequest::keyrum_route("POST", "reset").send(&dev.ready.endpoint).await;
    assert_eq!(reset.unwrap().status, 200);
    assert_states(&dev, &states).await;
    stop(dev).await;

    let mut partial = export(&states);
    partial["Iam"] = json!({});
    partial["Regions"][0]["Keys"][0]["Policy"] = Value::Null;
    partial["Regions"][1] = json!({ "Region": SECOND_REGION });
    let dev = start_with(dir.path(), &partial.to_string(), &["--update-stacks"]).await;
    assert!(!dev.output().contains("differ"), "{}", dev.output());
    assert_states(&dev, &states).await;
    assert!(run(&dev, "identity show app1000").0);
}
