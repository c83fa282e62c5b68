//! Tests the check of states and exports that disagree, or that leave out a key.

use serde_json::{Value, json};

use super::templates::expect;
use super::{merged, policy, statement};
use crate::drop_in::write_file;

const ACCOUNT: &str = "111122223333";
const ID: &str = "mrk-1234abcd12ab34cd56ef1234567890ab";
const ROLE: &str = "arn:aws:iam::111122223333:role/app";
const LINKED_ROLE: &str = "arn:aws:iam::111122223333:role/aws-service-role/rds.amazonaws.com/AWSServiceRoleForRDS";
const REGIONS: [&str; 2] = ["us-east-1", "eu-west-1"];

fn key_arn(region: &str) -> String {
    format!("arn:aws:kms:{region}:{ACCOUNT}:key/{ID}")
}

/// Returns the resources of a deployment that survives, whose role has the statement `allow`.
fn resources(allow: &Value) -> Value {
    let key_policy = policy(statement(json!({ "Principal": { "AWS": [ACCOUNT] } }))).to_string();
    let inline = json!([{ "name": "p", "policy": policy(allow.clone()).to_string() }]);
    let mut all = vec![
        ("aws_iam_role", json!({ "arn": ROLE, "inline_policy": inline })),
        ("aws_iam_service_linked_role", json!({ "arn": LINKED_ROLE })),
    ];
    for (kind, region) in ["aws_kms_key", "aws_kms_replica_key"].into_iter().zip(REGIONS) {
        let (arn, primary) = (key_arn(region), key_arn(REGIONS[0]));
        let grant =
            json!({ "key_id": arn, "grant_id": "g", "grantee_principal": ROLE, "operations": ["Encrypt", "Decrypt"] });
        all.extend([
            (kind, json!({ "arn": arn, "enabled": true, "policy": key_policy, "primary_key_arn": primary })),
            ("aws_kms_alias", json!({ "name": "alias/app", "target_key_id": arn })),
            ("aws_kms_grant", grant),
        ]);
    }

    let resources = all.into_iter().enumerate().map(|(number, (kind, values))| {
        json!({ "address": format!("{kind}.r{number}"), "mode": "managed", "type": kind, "values": values })
    });
    json!({ "root_module": { "resources": Value::from_iter(resources) } })
}

/// Returns a statement that makes a role a user of every key. With `kms:*`, it would be an administrator.
fn use_of_any_key() -> Value {
    statement(json!({ "Action": ["kms:Encrypt", "kms:Decrypt"] }))
}

/// Returns the export of [`resources`], in which AWS has rewritten the key policies.
fn export(allow: &Value) -> Value {
    let root = json!({ "Principal": { "AWS": format!("arn:aws:iam::{ACCOUNT}:root") } });
    let region = |region: &str| {
        let family = json!({ "PrimaryKey": { "Arn": key_arn(REGIONS[0]) } });
        let key = json!({
            "KeyArn": key_arn(region),
            "KeyMetadata": { "KeyState": "Enabled", "MultiRegionConfiguration": family },
            "Policy": policy(vec![statement(root.clone())]),
            "Tags": [{ "TagKey": "aws:added", "TagValue": "a" }],
            "Grants": [{ "GrantId": "g", "GranteePrincipal": ROLE, "Operations": ["Decrypt", "Encrypt"] }],
        });
        json!({ "Region": region, "Keys": [key], "Aliases": [{ "AliasName": "alias/app", "TargetKeyId": ID }] })
    };
    let inline = json!([{ "PolicyName": "p", "PolicyDocument": policy(allow.clone()) }]);
    let roles = json!([{ "Arn": ROLE, "RolePolicyList": inline }, { "Arn": LINKED_ROLE }]);
    let iam = json!({ "RoleDetailList": roles, "UserDetailList": [], "GroupDetailList": [], "Policies": [] });
    json!({ "KeyrumExport": 1, "Account": ACCOUNT, "Iam": iam, "Regions": REGIONS.map(region) })
}

fn state(allow: &Value) -> Value {
    json!({ "format_version": "1.0", "values": resources(allow) })
}

async fn check(files: &[&Value], flags: &str, code: i32, text: &str) {
    let dir = tempfile::tempdir().unwrap();
    let mut arguments = flags.to_owned();
    for (number, file) in files.iter().enumerate() {
        arguments += &format!(" --seed-file={}", write_file(&dir, &format!("f{number}.json"), &file.to_string()));
    }
    expect(arguments.trim(), code, text).await;
}

/// Returns a state with these resources.
fn state_of(resources: &[(&str, Value)]) -> Value {
    let resources = resources.iter().map(|(kind, values)| {
        let mode = if *kind == "aws_caller_identity" { "data" } else { "managed" };
        json!({ "address": format!("{kind}.a"), "mode": mode, "type": kind, "values": values })
    });
    json!({ "format_version": "1.0", "values": { "root_module": { "resources": Value::from_iter(resources) } } })
}

/// Returns a state with only a key and its replica, whose policies have one statement with these changes.
fn keys_with(changes: Value) -> Value {
    let text = policy(statement(changes)).to_string();
    let key = |region| json!({ "arn": key_arn(region), "policy": text });
    let replica = merged(key(REGIONS[1]), &json!({ "primary_key_arn": key_arn(REGIONS[0]) }));
    state_of(&[("aws_kms_key", key(REGIONS[0])), ("aws_kms_replica_key", replica)])
}

/// Catches a policy that passes because it was tried in a guessed account, and a doubt where no other account can matter.
#[tokio::test(flavor = "multi_thread")]
async fn a_guessed_account_is_unchecked_if_a_key_admits_another() {
    let inline = |resource: &str| {
        let text = policy(statement(json!({ "Resource": resource }))).to_string();
        ("aws_iam_role_policy", json!({ "role": "app", "name": "p", "policy": text }))
    };
    let narrow = inline(&key_arn(REGIONS[0]));
    let shared = keys_with(json!({ "Principal": { "AWS": "444455556666" } }));
    check(&[&shared, &state_of(std::slice::from_ref(&narrow))], "", 3, "--accept-gap aws_iam_role_policy.a").await;

    let caller = ("aws_caller_identity", json!({ "arn": "arn:aws:iam::444455556666:user/ci" }));
    check(&[&shared, &state_of(&[narrow, caller])], "", 1, "role/app cannot").await;

    let own_callers = json!({ "Principal": "*", "Condition": { "StringEquals": { "kms:CallerAccount": ACCOUNT } } });
    let other_role = json!({ "Principal": { "AWS": [ACCOUNT, "arn:aws:iam::444455556666:role/backup"] } });
    // The other account's role is unchecked because no file has its policies, which is not a gap.
    for (changes, code) in [(own_callers, 0), (other_role, 3)] {
        check(&[&keys_with(changes), &state_of(&[inline("*")])], "--accept-gap *", code, "that is not a gap").await;
    }
}

/// Catches a check that passes although a state is empty, or although the only roles that can use a key were not loaded.
#[tokio::test(flavor = "multi_thread")]
async fn a_check_that_has_seen_nothing_does_not_pass() {
    let (keys, empty) = (keys_with(json!({ "Principal": { "AWS": ACCOUNT } })), json!({ "format_version": "1.0" }));
    check(&[&empty], "", 2, "there are no keys").await;
    check(&[&keys, &empty], "", 3, "--accept-gap f1").await;

    let condition = json!({ "StringEquals": { "aws:PrincipalTag/team": "orders" } });
    let for_team = keys_with(json!({ "Principal": { "AWS": ACCOUNT }, "Condition": condition }));
    let roles = state_of(&[("aws_cloudformation_stack", json!({ "template_body": "AWS::IAM::Role" }))]);
    check(&[&for_team, &roles], "", 3, "--accept-gap aws_cloudformation_stack.a").await;
    let accepted = "--accept-gap aws_cloudformation_stack.a --operation Decrypt";
    check(&[&for_team, &roles], accepted, 3, "none of its users is loaded").await;
}

/// Catches identities that stay unchecked although another file supplies them, or lists the same ones in another order.
#[tokio::test(flavor = "multi_thread")]
async fn the_identities_alone_complete_an_export() {
    let complete = export(&use_of_any_key());
    let mut identities = complete["Iam"].clone();
    identities["RoleDetailList"].as_array_mut().unwrap().reverse();
    let mut denied = complete.clone();
    denied["Iam"] = json!({});

    for export in [complete, denied] {
        check(&[&export, &identities], "", 0, "for role/app").await;
    }
}

/// Catches drift that passes because the state wins, a rewritten policy that counts as drift, and a plan that does not win.
#[tokio::test(flavor = "multi_thread")]
async fn drift_is_unchecked() {
    let allow = use_of_any_key();
    let state = state(&allow);
    check(&[&state, &export(&allow)], "", 0, "1 of 1 key survives").await;

    let changed = |pointer: &str, value: Value| {
        let mut export = export(&allow);
        *export.pointer_mut(pointer).unwrap() = value;
        export
    };
    let narrow = merged(allow.clone(), &json!({ "Resource": key_arn(REGIONS[0]) }));
    let disabled = changed("/Regions/1/Keys/0/KeyMetadata/KeyState", json!("Disabled"));
    for (export, text) in [
        (disabled.clone(), "about its key state"),
        (changed("/Regions/1/Keys/0/Policy/Statement/0/Action", json!("kms:Encrypt")), "about its key policy"),
        (changed("/Regions/1/Keys/0/Grants", json!([])), "about its grant"),
        (changed("/Regions/1/Aliases", json!([])), "about its alias/app"),
        (changed("/Regions/1/Keys", json!([])), "but the export does not"),
        (export(&narrow), "about its policy p"),
    ] {
        check(&[&state, &export], "", 3, text).await;
    }

    check(&[&state, &disabled], "--accept-gap aws_kms_replica_key.r5", 0, "1 accepted").await;
    let plan = json!({ "format_version": "1.2", "planned_values": resources(&allow) });
    check(&[&plan, &state, &disabled], "", 0, "1 of 1 key survives").await;
}

/// Catches a key that passes unseen because its state was not loaded, and a doubt about a key that cannot matter.
#[tokio::test(flavor = "multi_thread")]
async fn an_allowed_key_that_no_file_defines_is_unchecked() {
    let allow = |arn: &str| statement(json!({ "Resource": arn }));
    let other = key_arn(REGIONS[1]).replace("1234abcd", "00000000");
    let forgotten = state(&allow(&other));
    check(&[&forgotten], "", 3, "which no loaded file defines").await;
    check(&[&forgotten], &format!("--accept-gap {other}"), 0, "survives").await;
    check(&[&forgotten, &export(&allow(&other))], "", 0, "survives").await;

    for arn in [other.replace(ACCOUNT, "444455556666"), other.replace(REGIONS[1], "sa-east-1")] {
        check(&[&state(&allow(&arn))], "", 0, "survives").await;
    }
}

/// Catches a skipped service-linked role, and a report that blames the files for a key that an export could not read.
#[tokio::test(flavor = "multi_thread")]
async fn findings_name_what_the_files_have() {
    let allow = use_of_any_key();
    check(&[&state(&allow)], "--accept-principal aws_iam_service_linked_role.r1", 0, "survives").await;

    let mut denied = export(&allow);
    let denial = json!([{ "Operation": "DescribeKey", "Code": "AccessDeniedException" }]);
    denied["Regions"][0]["Keys"] = json!([{ "KeyArn": key_arn(REGIONS[0]), "Unreadable": denial }]);
    check(&[&denied], "--lose us-east-1", 3, "DescribeKey failed with AccessDeniedException").await;
    check(&[&denied], "--lose eu-west-1", 3, ".\n\nalias/app  unchecked: depends on key settings").await;
}

/// Catches a replica secret or a replication rule whose key is not read from a state or from a template.
#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_replicated_data_are_read() {
    let keys = keys_with(json!({ "Principal": { "AWS": ACCOUNT } }));
    let primary = key_arn(REGIONS[0]);
    let target = json!({ "bucket": "arn:aws:s3:::b", "encryption_configuration": [{ "replica_kms_key_id": primary }] });
    let opt_in = json!([{ "sse_kms_encrypted_objects": [{ "status": "Enabled" }] }]);
    let rule = json!({ "status": "Enabled", "source_selection_criteria": opt_in, "destination": [target] });
    let rules = json!({ "bucket": "a", "region": REGIONS[0], "rule": [rule] });
    let secret =
        json!({ "name": "a", "region": REGIONS[0], "kms_key_id": primary, "replica": [{ "region": REGIONS[1] }] });
    let state = state_of(&[
        ("aws_secretsmanager_secret", secret),
        ("aws_s3_bucket", json!({ "bucket": "b", "region": REGIONS[1] })),
        ("aws_s3_bucket_replication_configuration", rules),
    ]);
    let accepted = "--accept-gap aws_s3_bucket_replication_configuration.a --accept-gap unseen-users";
    check(&[&keys, &state], accepted, 0, "aws_secretsmanager_secret.a: ok in eu-west-1").await;
    check(&[&keys, &state], "", 1, "In eu-west-1, aws_s3_bucket.a names a key in us-east-1").await;

    let key = json!({ "Ref": "Key" });
    let encryption = json!([{ "ServerSideEncryptionByDefault": { "KMSMasterKeyID": key } }]);
    let target = json!({ "EncryptionConfiguration": { "ReplicaKmsKeyID": key_arn(REGIONS[1]) } });
    let template = json!({ "Resources": {
        "Key": { "Type": "AWS::KMS::Key" },
        "Token": { "Type": "AWS::SecretsManager::Secret", "Properties": {
            "KmsKeyId": key, "ReplicaRegions": [{ "Region": REGIONS[1] }] } },
        "Logs": { "Type": "AWS::S3::Bucket", "Properties": {
            "BucketEncryption": { "ServerSideEncryptionConfiguration": encryption },
            "ReplicationConfiguration": { "Rules": [{ "Status": "Enabled", "Destination": target }] } } },
    } });
    check(&[&template], "", 3, "Token: ok in eu-west-1").await;
    check(&[&template], "", 3, "The files do not show where the data goes").await;
}
