//! Restarts with files that no longer show a part of the deployment, or that the cluster has not applied.

use keyrum_tests::Dev;
use serde_json::{Value, json};

use crate::api::seed::stop;
use crate::api::stack_updates::{kms, run, start_with};

const ROLE: &str = "arn:aws:iam::111122223333:role/app";

/// The flags of a restart that applies the edits, and of one that applies everything.
const RESTARTS: [&[&str]; 2] = [&[], &["--update-stacks"]];

fn policy(effect: &str, action: &str) -> String {
    json!({ "Statement": { "Effect": effect, "Action": action, "Resource": "*" } }).to_string()
}

/// Returns a plan that leaves resources as they are. It does not know the attributes whose value is `"?"`.
fn plan(resources: &[(&str, &str, Value)]) -> String {
    let changes = resources.iter().map(|(kind, name, values)| {
        let members = values.as_object().unwrap().clone().into_iter();
        let (unknown, after): (Vec<_>, Vec<_>) = members.partition(|(_, value)| value == "?");
        let marks = Value::from_iter(unknown.into_iter().map(|(name, _)| (name, true)));
        let change = json!({ "actions": ["no-op"], "after": Value::from_iter(after), "after_unknown": marks });
        json!({ "address": format!("{kind}.{name}"), "mode": "managed", "type": kind, "change": change })
    });
    json!({ "format_version": "1.2", "resource_changes": Value::from_iter(changes) }).to_string()
}

/// Catches an update that skips a role because of one unknown policy, that removes that policy, or that forgets that the
/// file has set it.
#[tokio::test]
async fn an_unknown_policy_stays_while_the_others_are_updated() {
    let role = ("aws_iam_role", "app", json!({ "arn": ROLE }));
    let inline =
        |name, text: &str| ("aws_iam_role_policy", name, json!({ "role": "app", "name": name, "policy": text }));
    let (revoked, guard) = (inline("revoked", &policy("Allow", "kms:*")), inline("guard", &policy("Deny", "kms:Sign")));

    for flags in RESTARTS {
        let dir = tempfile::tempdir().unwrap();
        for (resources, expected) in [
            (vec![role.clone(), revoked.clone(), guard.clone()], [true, true]),
            (vec![role.clone(), inline("guard", "?")], [false, true]),
            (vec![role.clone()], [false, false]),
        ] {
            let dev = start_with(dir.path(), &plan(&resources), flags).await;
            let (_, shown) = run(&dev, "identity show app");
            assert_eq!(["revoked", "guard"].map(|name| shown.contains(name)), expected, "{flags:?}: {shown}");
            stop(dev).await;
        }
    }
}

async fn key_state(dev: &Dev) -> Value {
    let id = kms(dev, "ListKeys", json!({})).await["Keys"][0]["KeyId"].take();
    kms(dev, "DescribeKey", json!({ "KeyId": id })).await["KeyMetadata"]["KeyState"].take()
}

/// Catches an update that takes a nested stack for deleted because its template has become a URL, or that keeps it once
/// it is deleted.
#[tokio::test]
async fn an_unreadable_nested_stack_stays() {
    let parent = |url: &str| {
        format!("Resources: {{Keys: {{Type: AWS::CloudFormation::Stack, Properties: {{TemplateURL: '{url}'}}}}}}")
    };
    for flags in RESTARTS {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("keys.yaml"), "Resources: {Key: {Type: AWS::KMS::Key}}").unwrap();
        for (template, expected) in [
            (parent("keys.yaml"), "Enabled"),
            (parent("https://example.com/keys.yaml"), "Enabled"),
            ("Resources: {}".to_owned(), "Disabled"),
        ] {
            let dev = start_with(dir.path(), &template, flags).await;
            assert_eq!(key_state(&dev).await, expected, "{flags:?}: {template}");
            stop(dev).await;
        }
    }
}

/// Catches a control policy that goes because a plan does not know its text, a gap that goes although the cluster still
/// lacks its policy, and an unapplied edit of the organization that is no gap.
#[tokio::test]
async fn an_unknown_control_policy_stays_and_so_does_its_gap() {
    let arn = |resource: &str| format!("arn:aws:organizations::999988887777:{resource}");
    let main =
        json!({ "arn": arn("organization/o-a"), "master_account_id": "999988887777", "roots": [{ "id": "r-a" }] });
    let file = |content: &str| {
        let guard = json!({ "arn": arn("policy/o-a/service_control_policy/p-guard"), "content": content });
        plan(&[
            ("aws_organizations_organization", "main", main.clone()),
            ("aws_organizations_policy", "guard", guard),
            ("aws_organizations_policy_attachment", "guard", json!({ "policy_id": "p-guard", "target_id": "r-a" })),
        ])
    };

    let dir = tempfile::tempdir().unwrap();
    let deny = policy("Deny", "kms:*");
    for (content, flags, is_loaded, is_gap) in [
        ("?", &[][..], false, true),
        (&deny, &["--update-stacks=false"], false, true),
        (&deny, &[], true, false),
        ("?", &[], true, true),
        ("?", &["--update-stacks"], true, true),
    ] {
        let dev = start_with(dir.path(), &file(content), &[&["--regions=us-east-1,eu-west-1"], flags].concat()).await;
        let (_, shown) = run(&dev, "identity show o-a");
        assert_eq!(shown.contains("aws_organizations_policy.guard"), is_loaded, "{content} {flags:?}: {shown}");

        let key = kms(&dev, "CreateKey", json!({ "MultiRegion": true })).await["KeyMetadata"]["KeyId"].take();
        kms(&dev, "ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": "eu-west-1" })).await;
        run(&dev, "test settle");
        let (_, report) = run(&dev, "failover check");
        assert_eq!(report.contains("policy.guard: it is not loaded"), is_gap, "{content} {flags:?}: {report}");
        let (_, report) = run(&dev, "failover check --accept-gap unapplied-edits");
        let is_unapplied = flags == ["--update-stacks=false"];
        assert_eq!(report.contains("Accepted with --accept-gap"), is_unapplied, "{content} {flags:?}: {report}");
        stop(dev).await;
    }
}

/// Returns whether the failover check reports that the cluster may lack edits.
fn lacks_edits(dev: &Dev) -> bool {
    run(dev, "test settle");
    run(dev, "failover check").1.contains("--accept-gap unapplied-edits")
}

/// Catches a check that passes what the files stopped saying before the first start that stored a baseline, at that start
/// or a later one, and a gap for files that were not edited.
#[tokio::test]
async fn an_edit_from_before_the_upgrade_is_a_gap() {
    let Some(previous_binary) = std::env::var_os("KEYRUM_FORMER_BIN") else {
        keyrum_prerequisites::Prerequisite::Released.skip();
        return;
    };
    // The last release that stored no baseline.
    let old_binary = std::path::Path::new(&previous_binary).with_file_name("keyrum-1.10.0");
    let keys = "keys: [{id: mrk-1234abcd12ab34cd56ef1234567890ab, replicas: [eu-west-1]}]";
    let role = ("aws_iam_role", "app", json!({ "arn": ROLE }));
    let inline =
        ("aws_iam_role_policy", "p", json!({ "role": "app", "name": "p", "policy": policy("Allow", "kms:*") }));
    let state = plan(&[role.clone(), inline]);
    let without_role = plan(&[
        ("aws_sqs_queue", "q", json!({})),
        ("aws_iam_group", "g", json!({ "arn": ROLE.replace("role", "group") })),
    ]);

    // The edited file, and whether its gap is there at two plain starts, and then with `--update-stacks`.
    for (file, text, expected) in [
        ("app.json", state.clone(), [false; 3]),
        ("app.json", plan(&[role]), [true, true, false]),
        ("app.json", without_role, [true, true, false]),
        ("keys.yaml", keys.replace("eu-west-1", "ap-south-1"), [true; 3]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let [data, app, list] =
            ["data", "app.json", "keys.yaml"].map(|name| dir.path().join(name).display().to_string());
        let args = ["--nodes=1", "--data", &data, "--seed-file", &app, "--seed-file", &list];
        std::fs::write(&app, &state).unwrap();
        std::fs::write(&list, keys).unwrap();
        stop(Dev::start_binary(&old_binary, &args).await).await;

        std::fs::write(dir.path().join(file), &text).unwrap();
        for (flags, expected) in [&[][..], &[], &["--update-stacks"]].into_iter().zip(expected) {
            let dev = Dev::start(&[&args, flags].concat()).await;
            assert_eq!(lacks_edits(&dev), expected, "{text} {flags:?}");
            stop(dev).await;
        }
    }
}

/// Catches a check that passes although `--ignore-invalid-seed` has ignored a file that conflicts with the cluster.
#[tokio::test]
async fn an_ignored_conflict_is_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    for (spec, expected) in [("SYMMETRIC_DEFAULT", false), ("HMAC_256", true)] {
        let keys = format!("keys: [{{id: mrk-1234abcd12ab34cd56ef1234567890ab, spec: {spec}, replicas: [eu-west-1]}}]");
        let dev = start_with(dir.path(), &keys, &["--ignore-invalid-seed"]).await;
        assert_eq!(lacks_edits(&dev), expected);
        stop(dev).await;
    }
}

/// Catches an `identity apply` that does not tell the cluster its file, or that a node of the previous release rejects.
#[tokio::test]
async fn an_applied_user_goes_with_its_file() {
    let previous_binary = std::env::var_os("KEYRUM_FORMER_BIN");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("identities.toml").display().to_string();
    let account = "[[account]]\nid = '111122223333'\n";
    let start = async || {
        std::fs::write(&file, account).unwrap();
        start_with(dir.path(), "keys: []", &["--identities", &file]).await
    };
    let apply = |dev: &Dev| {
        std::fs::write(&file, format!("{account}[[account.user]]\nname = 'eve'")).unwrap();
        let (is_applied, output) =
            run(dev, &format!("identity apply {}/data/../identities.toml", dir.path().display()));
        assert!(is_applied && run(dev, "identity show eve").0, "{output}");
    };

    let dev = start().await;
    apply(&dev);
    stop(dev).await;
    assert!(!run(&start().await, "identity show eve").0);

    if let Some(binary) = previous_binary {
        let data = dir.path().join("previous").display().to_string();
        apply(&Dev::start_binary(binary.as_ref(), &["--nodes=1", "--data", &data]).await);
    }
}
