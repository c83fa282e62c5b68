//! Tests what a reduced file has. `check` also compares every other test's files with their reduced forms.

use super::*;
use crate::deployed::reduce;

const TOKEN: &str = "7c1f0b52-3d4e-4a6b-9c8d-0e1f2a3b4c5d";

/// Returns resources with a secret in each kind of place.
fn with_secrets() -> Vec<Resource> {
    let template = format!("Resources: {{A: {{Type: AWS::IAM::Role, Properties: {{Password: {SECRET}}}}}}}");
    vec![
        ("aws_kms_external_key", "k", json!({ "arn": key_arn("us-east-1"), "key_material_base64": SECRET })),
        ("aws_kms_grant", "g", json!({ "key_id": ID, "grant_token": SECRET })),
        (
            "aws_secretsmanager_secret_version",
            "v",
            json!({ "id": SECRET, "secret_string": format!("{SECRET} {TOKEN}") }),
        ),
        ("aws_db_instance", "d", json!({ "identifier": "d", "password": SECRET, "description": SECRET })),
        ("aws_cloudformation_stack", "s", json!({ "template_body": template, "parameters": { "A": SECRET } })),
        ("aws_lambda_function", "f", json!({ "role": "arn:aws:iam::111122223333:role/far", "name": SECRET })),
        ("local_file", "f", json!({ "content": SECRET, "policy": SECRET })),
        ("terraform_data", "t", json!({ "id": SECRET, "input": SECRET })),
    ]
}

/// Catches a secret that remains, in a state or in any part of a plan.
#[test]
fn a_reduced_file_has_no_secret() {
    let values = json!({ "id": SECRET, "triggers": { "a": SECRET } });
    let change = json!({ "actions": ["delete", "create"], "before": values, "after": values });
    let mut planned: Value = plan(&with_secrets(), ("null_resource", "n"), change, &[]).parse().unwrap();
    let secret = json!({ "constant_value": SECRET });
    let configured = &mut planned["configuration"]["root_module"]["module_calls"]["m"]["module"]["resources"][0];
    configured["expressions"] = json!({ "triggers": secret });
    configured["provisioners"] = json!([{ "type": "local-exec", "expressions": { "command": secret } }]);
    planned["variables"] = json!({ "password": { "value": SECRET } });
    planned["action_invocations"] = json!([{ "address": "action.a.b", "type": "a", "config_values": { "a": SECRET } }]);

    for text in [raw_state(&with_secrets()), shown_state(&with_secrets()), planned.to_string()] {
        let reduced = reduce(&text).unwrap();
        assert!(!reduced.contains(SECRET) && !reduced.contains(TOKEN), "{reduced}");
        assert!(reduced.contains("111122223333:role/far"), "{reduced}");
        check(&[text], &["aws_cloudformation_stack.s: Keyrum does not read", "digest:"]);
    }
    check(&[planned.to_string()], &["null_resource.n: its provisioner runs a command"]);
}

/// Catches a file that changes with the order of its original, with an unrelated resource, or when it is reduced again.
#[test]
fn a_reduced_file_is_stable() {
    let mut resources = [keys(), apps()].concat();
    let reduced = reduce(&raw_state(&resources)).unwrap();
    assert_eq!(reduce(&reduced).unwrap(), reduced);

    resources.reverse();
    resources.push(("aws_vpc", "main", json!({ "arn": "arn:aws:ec2:us-east-1:111122223333:vpc/a" })));
    assert_eq!(reduce(&raw_state(&resources)).unwrap(), reduced);
}

/// Catches a file of a version that read less, which passes or is relabeled as complete, and a misread later file.
#[test]
fn a_file_of_another_version_does_not_pass() {
    let reduced = reduce(&raw_state(&keys())).unwrap();
    let at_level = |level: &str| reduced.replacen("\"keyrum_reduced\": 1", &format!("\"keyrum_reduced\": {level}"), 1);

    assert!(!read(&[at_level("1")]).contains("{gap"));
    assert!(read(&[at_level("0")]).contains("{gap:{name:file0,kind:permissions"));
    assert!(reduce(&at_level("0")).unwrap_err().contains("reduce the original"));
    assert!(read(&[at_level("2")]).contains("newer version"));
    assert!(read(&[at_level("\"hunter2\"")]).contains("that Keyrum would not write"));
    assert!(reduce("Resources: {}").unwrap_err().contains("not a state or plan"));
}

/// Catches a change of the format, after which the files that users have committed lose values without a gap.
#[test]
fn a_file_of_the_first_level_loads() {
    let to_key = json!({ "made_from": ["aws_kms_key.k.arn"], "is_complete": true });
    let region = json!({ "region": "us-east-1" });
    let link =
        json!({ "path": "target_key_id", "pointer": "/target_key_id", "target": "aws_kms_key.k", "attribute": "id" });
    let instances = json!([
        { "address": "aws_kms_key.k", "type": "aws_kms_key", "attributes": region, "is_new": true, "is_changed": true },
        { "address": "aws_kms_alias.a", "type": "aws_kms_alias", "attributes": { "name": "alias/a" },
          "unknown": ["target_key_id"], "links": [link], "is_new": true, "is_changed": true },
    ]);
    let consumers = json!([
        { "address": "s", "type": "aws_secretsmanager_secret", "attributes": region, "fields": { "kms_key_id": to_key } },
        { "address": "f", "type": "aws_lambda_function", "scan": { "mentions": [{ "digest": "ab" }], "has_unknown_key": true } },
    ]);
    let plan =
        json!({ "is_plan": true, "instances": instances, "consumers": consumers, "commands": ["c"], "actions": ["a"] });

    let text = read(&[json!({ "keyrum_reduced": 1, "terraform": plan }).to_string()]);
    for excerpt in [
        "[alias/a]",
        "key:{named:arn:aws:kms:",
        "digest:ab",
        "unknown:known-after",
        "c: its provisioner",
        "a: the plan invokes",
    ] {
        assert!(text.contains(excerpt), "{excerpt} is not in:\n{text}");
    }
}
