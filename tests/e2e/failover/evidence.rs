//! Tests that the check passes only what it has evidence for, and that each reason for doubt can be accepted.

use serde_json::{Value, json};

use super::templates::expect;
use super::{items, merged, policy, statement};
use crate::drop_in::iam::TRUST;
use crate::drop_in::{ACCOUNT, call_ok, control, small_cluster, write_file};

fn resource(kind: &str, properties: Value) -> Value {
    json!({ "Type": format!("AWS::{kind}"), "Properties": properties })
}

/// Returns a policy that allows an action on the key of its own stack.
fn own_key(action: &str) -> Value {
    policy(statement(json!({ "Action": action, "Resource": { "Fn::GetAtt": ["Key", "Arn"] } })))
}

fn role(name: &str, document: &Value) -> Value {
    let trust: Value = TRUST.parse().unwrap();
    let policies = json!([{ "PolicyName": "keys", "PolicyDocument": document }]);
    resource("IAM::Role", json!({ "RoleName": name, "AssumeRolePolicyDocument": trust, "Policies": policies }))
}

/// Writes a stack with a primary key and one with its replica, both named `Key`, and each with further resources.
/// Returns the flags that load them.
fn stacks(dir: &tempfile::TempDir, main: &Value, standby: &Value) -> [String; 2] {
    let key = resource("KMS::Key", json!({ "MultiRegion": true }));
    let outputs = json!({ "Key": { "Value": { "Fn::GetAtt": ["Key", "Arn"] } } });
    let main = json!({ "Resources": merged(json!({ "Key": key }), main), "Outputs": outputs });

    let primary = json!({ "Fn::GetStackOutput": { "StackName": "Main", "Region": "us-east-1", "OutputName": "Key" } });
    let owner = policy(statement(json!({ "Principal": { "AWS": ACCOUNT } })));
    let replica = resource("KMS::ReplicaKey", json!({ "PrimaryKeyArn": primary, "KeyPolicy": owner }));
    let standby = json!({ "Resources": merged(json!({ "Key": replica }), standby) });
    [
        format!("--seed-file=Main={}", write_file(dir, "main.json", &main.to_string())),
        format!("--seed-file=Standby@eu-west-1={}", write_file(dir, "standby.json", &standby.to_string())),
    ]
}

/// Catches a policy that passes because it has no role, a missing CreateGrant that passes, advice
/// to widen a Region's own role, and a fix with an invented key ID.
#[tokio::test(flavor = "multi_thread")]
async fn every_policy_is_evaluated() {
    let decrypt = own_key("kms:Decrypt");
    let main = json!({
        "Detached": resource("IAM::Policy", json!({ "PolicyName": "keys", "Roles": ["orders"], "PolicyDocument": decrypt })),
        "Unattached": resource("IAM::ManagedPolicy", json!({ "ManagedPolicyName": "keys", "PolicyDocument": decrypt })),
        "Restore": role("restore", &own_key("kms:CreateGrant")),
        "App": role("east", &own_key("kms:Encrypt")),
    });
    let dir = tempfile::tempdir().unwrap();
    let [main, standby] = stacks(&dir, &main, &json!({ "App": role("west", &own_key("kms:Encrypt")) }));
    let dev = small_cluster(&[&main, &standby]).await;
    control(&dev, "POST", "settle", json!({})).await;

    let cluster = format!("--endpoint {}", dev.ready.endpoint);
    let accepted = "--standby east=west --accept-principal orders --accept-principal holder-of-keys";
    for (flags, code, text) in [
        ("--principal orders", 1, "Add arn:aws:kms:eu-west-1:${AWS::AccountId}:key/${Key} to Resource."),
        ("--principal holder-of-keys", 3, "role/holder-of-keys may be unable to Decrypt"),
        ("--principal east", 1, "If role/west takes over in eu-west-1, use --standby role/east=role/west."),
        ("--principal west", 1, "If role/east takes over in us-east-1, use --standby role/east=role/west."),
        (accepted, 1, "role/restore cannot CreateGrant in eu-west-1"),
        (&format!("{accepted} --operation *"), 0, "accepted"),
    ] {
        expect(&format!("{cluster} {flags}"), code, text).await;
    }
}

/// Catches a key that passes although there are no roles, and an acceptance of that which hides that a role without a
/// policy of its own could use only the primary key.
#[tokio::test(flavor = "multi_thread")]
async fn without_roles_only_equivalent_keys_can_be_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let files = stacks(&dir, &json!({}), &json!({})).join(" ");
    expect(&files, 3, "none of its users is loaded").await;
    expect(&format!("{files} --accept-gap unseen-users"), 0, "1 accepted").await;

    let everyone = json!({ "Principal": "*", "Condition": { "StringEquals": { "kms:CallerAccount": ACCOUNT } } });
    let statements = [json!({ "Principal": { "AWS": ACCOUNT } }), everyone].map(statement);
    let key = resource("KMS::Key", json!({ "MultiRegion": true, "KeyPolicy": policy(statements.to_vec()) }));
    let files = stacks(&dir, &json!({ "Key": key }), &json!({})).join(" ");
    expect(&format!("{files} --accept-gap unseen-users"), 3, "callers that the check cannot list").await;
}

/// Catches an ordinary test whose own calls are no evidence, in the Region that it has called or in the other.
#[tokio::test(flavor = "multi_thread")]
async fn a_call_of_the_root_user_is_evidence() {
    let dir = tempfile::tempdir().unwrap();
    let [main, standby] = stacks(&dir, &json!({}), &json!({}));
    let dev = small_cluster(&[&main, &standby]).await;
    control(&dev, "POST", "settle", json!({})).await;
    let key = call_ok(&dev, "us-east-1", "ListKeys", json!({})).await["Keys"][0]["KeyId"].take();
    let cluster = format!("--endpoint {}", dev.ready.endpoint);

    call_ok(&dev, "us-east-1", "DescribeKey", json!({ "KeyId": key })).await;
    expect(&cluster, 3, "none of its users is loaded").await;
    call_ok(&dev, "us-east-1", "Encrypt", json!({ "KeyId": key, "Plaintext": "c2VjcmV0" })).await;
    expect(&cluster, 0, "ok in us-east-1, for the root user").await;
}

/// Catches a skipped custom resource that leaves a key broken or is forgotten by a running cluster, one that cannot be
/// accepted, and a report that starts with a Region without keys.
#[tokio::test(flavor = "multi_thread")]
async fn a_gap_is_unchecked_until_it_is_accepted() {
    let call = json!({ "Fn::Sub": r#"{"service":"KMS","action":"replicateKey","parameters":{"KeyId":"${Key}"}}"# });
    let token = format!("arn:aws:lambda:eu-west-1:{ACCOUNT}:function:provider");
    let template = json!({ "Resources": {
        "Key": resource("KMS::Key", json!({ "MultiRegion": true })),
        "App": role("app", &own_key("kms:Decrypt")),
        "Replicate": { "Type": "Custom::AWS", "Properties": { "ServiceToken": token, "Create": call } },
    } });
    let dir = tempfile::tempdir().unwrap();
    let file = format!("--seed-file=Main@eu-west-1={}", write_file(&dir, "main.json", &template.to_string()));
    let dev = small_cluster(&["--regions=us-east-1,eu-west-1", &file]).await;

    let cluster = format!("--endpoint {}", dev.ready.endpoint);
    for (flags, code, text) in [
        ("", 3, "use --accept-gap Replicate"),
        ("--accept-gap Replicate", 0, "1 accepted"),
        ("--accept-key Key", 0, "1 accepted"),
        ("--accept-gap Typo", 2, "matches no gap; there are Replicate"),
    ] {
        expect(&format!("{cluster} {flags}"), code, text).await;
    }
    let report = control(&dev, "POST", "failover/check", json!({})).await;
    assert!(report["text"].as_str().unwrap().starts_with("If eu-west-1 is lost"), "{report}");
}

/// Catches a role that hides behind another with equal policies, although a key tells them apart, and a role that is
/// missing from a finding because another stood for it.
#[tokio::test(flavor = "multi_thread")]
async fn roles_with_equal_policies_are_all_checked() {
    let anywhere = policy(statement(json!({ "Action": "kms:Decrypt" })));
    let only_east = policy(statement(json!({ "Action": "kms:Decrypt", "Resource": "arn:aws:kms:us-east-1:*:*" })));
    let mut main = json!({});
    for name in ["first", "named", "matched", "matchedtoo", "tagged", "unaffected"] {
        main[name] = role(name, &anywhere);
    }
    main["tagged"]["Properties"]["Tags"] = json!([{ "Key": "Team", "Value": "red" }]);
    for name in ["narrow", "narrowtoo"] {
        main[name] = role(name, &only_east);
    }

    let deny = |changes| merged(json!({ "Effect": "Deny", "Action": "kms:Decrypt", "Principal": "*" }), &changes);
    let statements = [
        json!({ "Principal": { "AWS": ACCOUNT } }),
        deny(json!({ "Principal": { "AWS": format!("arn:aws:iam::{ACCOUNT}:role/named") } })),
        deny(json!({ "Condition": { "ArnLike": { "aws:PrincipalArn": "arn:aws:iam::*:role/matched*" } } })),
        deny(json!({ "Condition": { "StringEquals": { "aws:PrincipalTag/Team": "red" } } })),
    ];
    let dir = tempfile::tempdir().unwrap();
    let [main, standby] = stacks(&dir, &main, &json!({}));
    let dev = small_cluster(&[&main, &standby]).await;
    control(&dev, "POST", "settle", json!({})).await;
    let keys = call_ok(&dev, "eu-west-1", "ListKeys", json!({})).await;
    let text = policy(statements.map(statement).to_vec()).to_string();
    let put = json!({ "KeyId": keys["Keys"][0]["KeyId"], "Policy": text });
    call_ok(&dev, "eu-west-1", "PutKeyPolicy", put).await;

    let report = control(&dev, "POST", "failover/check", json!({ "lose": "us-east-1" })).await;
    let findings = items(&report["outages"][0]["findings"]);
    let principals = findings.iter().flat_map(|finding| items(&finding["principals"]));
    let mut broken = Vec::from_iter(principals.filter_map(|name| name.as_str()?.strip_prefix("role/")));
    // This name stands for the roles that match the pattern, but that nobody has created.
    broken.retain(|name| *name != "matchedany-other");
    broken.sort_unstable();
    assert_eq!(broken, ["matched", "matchedtoo", "named", "narrow", "narrowtoo", "tagged"], "{}", report["text"]);
}

/// Catches a role that no file defines, and whose policy passes untried because it only denies or because the key names the
/// role with a path. Also catches a key that counts as unused, because its only user's boundary is unknown.
#[tokio::test(flavor = "multi_thread")]
async fn a_partly_known_role_does_not_pass() {
    let arn = |region: &str| format!("arn:aws:kms:{region}:111122223333:key/mrk-1234abcd12ab34cd56ef1234567890ab");
    let role = |name: &str| format!("arn:aws:iam::111122223333:role/{name}");
    let document = |changes: Value| policy(statement(changes)).to_string();
    let managed = |kind: &str, values: Value| json!({ "address": format!("{kind}.a"), "mode": "managed", "type": kind, "values": values });
    let inline =
        |changes| managed("aws_iam_role_policy", json!({ "role": "app", "name": "p", "policy": document(changes) }));

    let account = json!({ "Principal": { "AWS": "111122223333" } });
    let named = json!({ "Principal": { "AWS": role("service/app") } });
    let pattern = merged(json!({ "Condition": { "ArnLike": { "aws:PrincipalArn": role("service/*") } } }), &account);
    let deny = inline(json!({ "Effect": "Deny", "Resource": arn("eu-west-1") }));
    let allow = inline(json!({ "Resource": arn("us-east-1") }));
    let deny_sign = inline(json!({ "Effect": "Deny", "Action": "kms:Sign" }));
    let second =
        |changes| managed("aws_iam_role_policy", json!({ "role": "app", "name": "q", "policy": document(changes) }));
    let mut data = managed("aws_iam_role", json!({ "arn": role("service/app") }));
    data["mode"] = "data".into();
    let boundary = "arn:aws:iam::111122223333:policy/elsewhere";
    let bounded = managed("aws_iam_role", json!({ "arn": role("service/app"), "permissions_boundary": boundary }));

    let dir = tempfile::tempdir().unwrap();
    for (key_statement, mut resources, code, text) in [
        (&account, vec![deny.clone()], 3, "assumed to allow this"),
        (&account, vec![inline(json!({ "Effect": "Deny", "Action": "kms:Encrypt" }))], 0, "1 accepted"),
        (
            &account,
            vec![deny.clone(), second(json!({ "Resource": "arn:aws:kms:*:444455556666:key/*" }))],
            3,
            "assumed to allow this",
        ),
        (&account, vec![deny_sign.clone(), second(json!({ "Resource": arn("us-east-1") }))], 1, "role/app cannot"),
        (&account, vec![deny_sign, second(json!({ "Action": "kms:Encrypt" }))], 0, "1 of 1 key survives"),
        (&named, vec![deny], 3, "role/app"),
        (&pattern, vec![allow.clone()], 3, "--accept-gap path-of-app"),
        (&pattern, vec![allow, data], 1, "role/app cannot"),
        (&named, vec![bounded], 3, "policy/elsewhere is unknown"),
    ] {
        let text_of_key = document(key_statement.clone());
        let key = |region| json!({ "arn": arn(region), "enabled": true, "policy": text_of_key });
        let replica = merged(key("eu-west-1"), &json!({ "primary_key_arn": arn("us-east-1") }));
        resources.extend([managed("aws_kms_key", key("us-east-1")), managed("aws_kms_replica_key", replica)]);
        let state = json!({ "format_version": "1.0", "values": { "root_module": { "resources": resources } } });
        // A role that is known only by its Deny is no user, and that gap must not hide the others.
        let file = write_file(&dir, "state.json", &state.to_string());
        expect(&format!("--seed-file={file} --accept-gap unseen-users"), code, text).await;
    }
}
