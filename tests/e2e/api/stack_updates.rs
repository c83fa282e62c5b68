//! Edited templates, and the logical IDs of their resources.

use std::path::Path;
use std::process::Command;

use keyrum_tests::http::RawRequest;
use keyrum_tests::{Dev, keyrum};
use serde_json::{Value, json};

use crate::api::seed::stop;

/// `<<A|B>>` is A in the first version and B in the second. The root user may not change the key's policy.
const TEMPLATE: &str = "
Resources:
  App1ABCC5F0:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument: &trust
        Statement: {Effect: Allow, Action: sts:AssumeRole, Principal: {Service: lambda.amazonaws.com}}
      Policies:
        - PolicyName: <<old|new>>
          PolicyDocument: {Statement: {Effect: Allow, Action: 'kms:<<Encrypt|Decrypt>>', Resource: '*'}}
  Key:
    Type: AWS::KMS::Key
    Properties:
      Description: <<one|two>>
      EnableKeyRotation: <<false|true>>
      Tags: [{Key: <<a|b>>, Value: x}]
      KeyPolicy:
        Statement: {Sid: <<One|Two>>, Effect: Allow, NotAction: 'kms:Put*', Resource: '*', Principal: {AWS: !Ref AWS::AccountId}}
  Alias: {Type: AWS::KMS::Alias, Properties: {AliasName: alias/app, TargetKeyId: !Ref <<Old|Key>>}}
<<  Old: {Type: AWS::KMS::Key}
  Kept: {Type: AWS::KMS::Key, DeletionPolicy: Retain}
  OldRole: {Type: AWS::IAM::Role, Properties: {AssumeRolePolicyDocument: *trust}}|>>
Outputs:
  KeyArn: {Value: !GetAtt Key.Arn}
";

const ROLE: &str = "
Resources:
  Worker:
    Type: AWS::IAM::Role
    Properties:
      Path: /old/
      AssumeRolePolicyDocument:
        Statement: {Effect: Allow, Action: sts:AssumeRole, Principal: {Service: lambda.amazonaws.com}}
Outputs: {Arn: {Value: !GetAtt Worker.Arn}, Id: {Value: !GetAtt Worker.RoleId}}
";

async fn start(dir: &Path, version: usize, flags: &[&str]) -> Dev {
    let pieces = TEMPLATE.split("<<").flat_map(|piece| piece.split(">>"));
    let text = String::from_iter(pieces.map(|piece| piece.split('|').nth(version).unwrap_or(piece)));
    start_with(dir, &text, &[&["--regions=us-east-1"], flags].concat()).await
}

pub(super) async fn start_with(dir: &Path, template: &str, flags: &[&str]) -> Dev {
    std::fs::write(dir.join("app.yaml"), template).unwrap();
    let [data, file] = ["data", "app.yaml"].map(|name| dir.join(name).display().to_string());
    let args = ["--nodes=1", "--data", &data, "--seed-file", &file];
    Dev::start(&[&args, flags].concat()).await
}

/// Returns whether a command succeeded, and everything that it printed.
pub(super) fn run(dev: &Dev, line: &str) -> (bool, String) {
    let mut command = Command::new(keyrum());
    let output = command.args(line.split(' ')).env("KEYRUM_DATA", dev.ready.data()).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

pub(super) async fn kms(dev: &Dev, operation: &str, body: Value) -> Value {
    let request = RawRequest::kms(operation, body.to_string());
    let response = request.send(&dev.ready.endpoint).await.unwrap();
    // An operation without output has an empty body.
    serde_json::from_slice(&response.body).unwrap_or_default()
}

/// Catches an update that removes the Deny of a stack that is not loaded, or takes over its role.
#[test]
fn an_update_spares_an_absent_stack() {
    let dir = tempfile::tempdir().unwrap();
    let role = "R: {Type: AWS::IAM::Role, Properties: {RoleName: app, AssumeRolePolicyDocument: \
        {Statement: {Effect: Allow, Action: 'sts:AssumeRole', Principal: {Service: lambda.amazonaws.com}}}}}";
    let deny = "P: {Type: AWS::IAM::Policy, Properties: {PolicyName: guard, Roles: [app], PolicyDocument: \
        {Statement: {Effect: Deny, Action: '*', Resource: '*'}}}}";
    for (file, resource) in [("role", role), ("deny", deny), ("empty", "")] {
        std::fs::write(dir.path().join(file), format!("Resources: {{{resource}}}")).unwrap();
    }
    for (stacks, update, error) in [
        ("a=role b=deny", false, None),
        ("a=role", false, None),
        ("a=role", true, Some("inline policy guard from the stack b@")),
        ("c=role", false, None),
        ("c=role", true, Some("belongs to the stack a@")),
        ("a=empty b=empty c=role", true, None),
        ("c=role", true, None),
    ] {
        let output = Command::new(keyrum())
            .args("dev --port=0 --nodes=1 --regions=us-east-1 --data=data".split(' '))
            .args(stacks.split(' ').flat_map(|stack| ["--seed-file", stack]))
            .args(update.then_some("--update-stacks"))
            .args(["--", "true"])
            .current_dir(&dir)
            .output()
            .unwrap();
        let text = keyrum_tests::combined_output(&output);
        assert_eq!(output.status.success(), error.is_none(), "{stacks}: {text}");
        assert!(text.contains(error.unwrap_or_default()), "{stacks}: {text}");
    }
}

/// Catches an edit that is not reported, that applies despite `--update-stacks=false` or not by default, and an update
/// that loses key material or what the API has added.
#[tokio::test]
async fn every_edit_is_reported_and_applied() {
    let dir = tempfile::tempdir().unwrap();
    let dev = start(dir.path(), 0, &[]).await;
    let [key, old, kept] =
        ["Key", "Old", "Kept"].map(|id| json!({ "KeyId": dev.ready.stacks[0]["resources"][id]["id"] }));
    let encrypted = kms(&dev, "Encrypt", json!({ "KeyId": "alias/app", "Plaintext": "eA==" })).await;
    let decrypt = json!({ "CiphertextBlob": encrypted["CiphertextBlob"] });
    let own_tag = json!({ "TagKey": "mine", "TagValue": "x" });
    kms(&dev, "TagResource", json!({ "KeyId": key["KeyId"], "Tags": [own_tag] })).await;
    stop(dev).await;

    for flags in [&["--update-stacks=false"][..], &[]] {
        let dev = start(dir.path(), 1, flags).await;
        let output = dev.output();
        for expected in [
            if flags.is_empty() { "resolved these differences" } else { "start with --update-stacks" },
            "description differs",
            "rotation differs",
            "key policy differs",
            "tag a is no longer",
            "tag b is only",
            "tag mine was added",
            "policy old is no longer",
            "policy new is only",
            "alias points to",
            "app.Old (",
            "app.Kept (",
            "app.OldRole (",
        ] {
            assert!(output.contains(expected), "{expected}: {output}");
        }
        for line in ["policy explain App Encrypt Key --check", "identity show OldRole"] {
            assert_eq!(run(&dev, line).0, !flags.is_empty(), "{line}");
        }
        stop(dev).await;
    }

    let dev = start(dir.path(), 1, &[]).await;
    assert!(!dev.output().contains("--update-stacks"), "{}", dev.output());
    assert_eq!(kms(&dev, "ListResourceTags", key).await["Tags"], json!([{ "TagKey": "b", "TagValue": "x" }, own_tag]));
    for (key, state) in [(old, "Disabled"), (kept, "Enabled")] {
        assert_eq!(kms(&dev, "DescribeKey", key).await["KeyMetadata"]["KeyState"], state);
    }
    stop(dev).await;

    let dev = start(dir.path(), 0, &[]).await;
    assert_eq!(kms(&dev, "Decrypt", decrypt).await["Plaintext"], "eA==");
    assert!(run(&dev, "identity show OldRole").0);
}

/// Catches an unrelated edit that enables a key, restores its policy or brings back a role, and an `--update-stacks` that
/// does not.
#[tokio::test]
async fn an_edit_undoes_no_revocation() {
    let dir = tempfile::tempdir().unwrap();
    let template = |description: &str| {
        let key = format!("  Key: {{Type: AWS::KMS::Key, Properties: {{Description: {description}}}}}\n");
        format!("{}      Description: {description}\n{key}", ROLE.split_once("Outputs").unwrap().0)
    };
    let dev = start_with(dir.path(), &template("one"), &[]).await;
    let id = dev.ready.stacks[0]["resources"]["Key"]["id"].clone();
    let statement =
        json!({ "Sid": "Revoked", "Effect": "Allow", "Principal": "*", "Action": "kms:*", "Resource": "*" });
    kms(&dev, "PutKeyPolicy", json!({ "KeyId": id, "Policy": json!({ "Statement": statement }).to_string() })).await;
    kms(&dev, "DisableKey", json!({ "KeyId": id })).await;
    assert!(run(&dev, "identity delete Worker").0);
    stop(dev).await;

    for (flags, is_undone) in [(&[][..], false), (&[], false), (&["--update-stacks"], true)] {
        let dev = start_with(dir.path(), &template("two"), flags).await;
        let key = kms(&dev, "DescribeKey", json!({ "KeyId": id })).await["KeyMetadata"].clone();
        assert_eq!((&key["Description"], &key["Enabled"]), (&json!("two"), &json!(is_undone)));
        assert_eq!(kms(&dev, "GetKeyPolicy", json!({ "KeyId": id })).await.to_string().contains("Revoked"), !is_undone);
        assert_eq!(run(&dev, "identity show Worker").0, is_undone);
        assert_eq!(dev.output().contains("start with --update-stacks"), !is_undone, "{}", dev.output());
        stop(dev).await;
    }
}

/// Returns the role `app`, with the inline policy `keys` if `has_policy`.
fn app_role(has_policy: bool) -> Value {
    let trust =
        json!({ "Effect": "Allow", "Action": "sts:AssumeRole", "Principal": { "Service": "lambda.amazonaws.com" } });
    let document = json!({ "Statement": { "Effect": "Allow", "Action": "kms:*", "Resource": "*" } });
    let policies = Vec::from_iter(has_policy.then(|| json!({ "PolicyName": "keys", "PolicyDocument": document })));
    let properties =
        json!({ "RoleName": "app", "AssumeRolePolicyDocument": { "Statement": trust }, "Policies": policies });
    json!({ "Type": "AWS::IAM::Role", "DeletionPolicy": "Retain", "Properties": properties })
}

/// Calls an IAM action on the role `app`, and returns the response.
async fn call_on_app(dev: &Dev, action: &str) -> String {
    let request = RawRequest::sts(format!("Version=2010-05-08&RoleName=app&Action={action}"));
    let response = request.send(&dev.ready.endpoint).await.unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
    response.text()
}

/// Catches a removed policy that stays because an unrelated file is dropped at the same start, and a policy that goes
/// because its own file is dropped.
#[tokio::test]
async fn a_policy_follows_the_stack_that_gave_it() {
    let dir = tempfile::tempdir().unwrap();
    let other = dir.path().join("other.yaml").display().to_string();
    let guard = "Resources: {P: {Type: AWS::IAM::Policy, Properties: {PolicyName: guard, Roles: [app], PolicyDocument: \
        {Statement: {Effect: Deny, Action: '*', Resource: '*'}}}}}";
    std::fs::write(&other, guard).unwrap();
    let template = |has_policy| json!({ "Resources": { "Role": app_role(has_policy) } }).to_string();
    stop(start_with(dir.path(), &template(true), &["--seed-file", &other]).await).await;

    let dev = start_with(dir.path(), &template(false), &[]).await;
    let policies = call_on_app(&dev, "ListRolePolicies").await;
    assert!(policies.contains(">guard<") && !policies.contains(">keys<"), "{policies}");
}

/// Catches the same two defects for a state's user, which is in a group of each of two templates.
#[tokio::test]
async fn a_members_policy_follows_the_stack_that_gave_it() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, contents: Value| {
        std::fs::write(dir.path().join(name), contents.to_string()).unwrap();
        format!("--seed-file={}", dir.path().join(name).display())
    };
    let document = json!({ "Statement": { "Effect": "Allow", "Action": "kms:*", "Resource": "*" } });
    let group = |name: &str, policies: &[&str]| {
        let policies = policies.iter().map(|name| json!({ "PolicyName": name, "PolicyDocument": document }));
        let properties = json!({ "GroupName": name, "Policies": Value::from_iter(policies) });
        json!({ "Resources": { "Group": { "Type": "AWS::IAM::Group", "Properties": properties } } })
    };
    let state = |has_policy: bool| {
        let resources = [
            ("aws_iam_user", json!({ "arn": "arn:aws:iam::000000000000:user/bob" })),
            ("aws_iam_user_group_membership", json!({ "user": "bob", "groups": ["team", "other"] })),
            ("aws_iam_user_policy", json!({ "user": "bob", "name": "revoked-own", "policy": document.to_string() })),
        ];
        let resources = resources[..2 + usize::from(has_policy)].iter().map(|(kind, attributes)| {
            json!({ "mode": "managed", "type": kind, "name": "bob", "instances": [{ "attributes": attributes }] })
        });
        write("users.tfstate", json!({ "version": 4, "lineage": "a", "resources": Value::from_iter(resources) }))
    };

    let other = write("other.json", group("other", &["guard"]));
    let template = group("team", &["kept", "revoked"]).to_string();
    stop(start_with(dir.path(), &template, &[&state(true), &other]).await).await;

    let dev = start_with(dir.path(), &group("team", &["kept"]).to_string(), &[&state(false)]).await;
    let (_, shown) = run(&dev, "identity show bob");
    let policies = ["team@kept", "other@guard", "team@revoked", "revoked-own"];
    assert_eq!(policies.map(|name| shown.contains(name)), [true, true, false, false], "{shown}");
}

/// Catches a revocation that is undone when its key or role leaves the template and returns, and a deletion that an edit
/// of `Enabled` cancels.
#[tokio::test]
async fn putting_back_undoes_no_revocation() {
    let dir = tempfile::tempdir().unwrap();
    let key = json!({ "Type": "AWS::KMS::Key" });
    let retained = json!({ "Type": "AWS::KMS::Key", "DeletionPolicy": "Retain" });
    let mut template =
        json!({ "Resources": { "Role": app_role(true), "Kept": retained, "Off": key, "Doomed": key, "Edited": key } });
    let dev = start_with(dir.path(), &template.to_string(), &[]).await;
    let revocations = [
        ("Kept", "DisableKey", "Disabled"),
        ("Off", "DisableKey", "Disabled"),
        ("Doomed", "ScheduleKeyDeletion", "PendingDeletion"),
        ("Edited", "ScheduleKeyDeletion", "PendingDeletion"),
    ];
    let id = |dev: &Dev, name: &str| json!({ "KeyId": dev.ready.stacks[0]["resources"][name]["id"] });
    for (name, operation, _) in revocations {
        kms(&dev, operation, id(&dev, name)).await;
    }
    call_on_app(&dev, "DeleteRolePolicy&PolicyName=keys").await;
    stop(dev).await;
    stop(start_with(dir.path(), &json!({ "Resources": { "Edited": key } }).to_string(), &[]).await).await;

    template["Resources"]["Edited"]["Properties"] = json!({ "Enabled": false });
    let dev = start_with(dir.path(), &template.to_string(), &[]).await;
    for (name, _, state) in revocations {
        assert_eq!(kms(&dev, "DescribeKey", id(&dev, name)).await["KeyMetadata"]["KeyState"], state, "{name}");
    }
    assert!(!call_on_app(&dev, "ListRolePolicies").await.contains(">keys<"));
}

/// Catches a key that stays usable after it has left its list, that cannot be put back, or that is disabled because its
/// list is empty or not given.
#[tokio::test]
async fn a_key_that_leaves_its_list_is_disabled() {
    const ID: &str = "bc436485-5092-42b8-92a3-0aa8b93536dc";
    let dir = tempfile::tempdir().unwrap();
    let with_key = format!("keys: [{{id: {ID}, aliases: [alias/a]}}]");
    for (file, text, is_usable) in [
        ("a.yaml", &*with_key, true),
        ("b.yaml", "keys: []", true),
        ("a.yaml", "", true),
        ("a.yaml", "keys: []", false),
        ("a.yaml", &with_key, true),
    ] {
        let [data, file] = ["data", file].map(|name| dir.path().join(name).display().to_string());
        std::fs::write(&file, text).unwrap();
        let dev = Dev::start(&["--nodes=1", "--regions=us-east-1", "--data", &data, "--seed-file", &file]).await;
        assert_eq!(kms(&dev, "DescribeKey", json!({ "KeyId": ID })).await["KeyMetadata"]["Enabled"], is_usable);
        assert_eq!(kms(&dev, "DescribeKey", json!({ "KeyId": "alias/a" })).await["KeyMetadata"].is_object(), is_usable);
        stop(dev).await;
    }
}

/// Starts a cluster on [`ROLE`] with a new path, and returns the path that the role then has. Asserts that the ready file
/// describes the role as it exists.
async fn role_path_after_start(dir: &Path, declared_path: &str, flags: &[&str]) -> String {
    let dev = start_with(dir, &ROLE.replace("/old/", declared_path), flags).await;
    let stack = &dev.ready.stacks[0];
    let [arn, id] = ["Arn", "Id"].map(|name| stack["outputs"][name].as_str().unwrap());
    let path = arn[arn.find('/').unwrap()..=arn.rfind('/').unwrap()].to_owned();

    let (_, shown) = run(&dev, "identity show Worker");
    assert!(shown.contains(&path) && shown.contains(id), "{stack}: {shown}");
    assert_eq!(stack["resources"]["Worker"]["arn"], arn);
    stop(dev).await;
    path
}

/// Catches a stack that loses its role through a new path, and a ready file with an ARN or ID that does not exist.
#[tokio::test]
async fn a_stack_follows_its_role() {
    let (update, no_update) = (["--update-stacks"], ["--update-stacks=false"]);
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();

    // An update creates a deleted role again, under the template's new path.
    let dev = start_with(dir, ROLE, &[]).await;
    assert!(run(&dev, "identity delete Worker").0);
    stop(dev).await;
    assert_eq!(role_path_after_start(dir, "/recreated/", &update).await, "/recreated/");

    // Without an update, the role stays where it is. By default, it moves.
    assert_eq!(role_path_after_start(dir, "/moved/", &no_update).await, "/recreated/");
    assert_eq!(role_path_after_start(dir, "/moved/", &[]).await, "/moved/");

    // The stack still owns the moved role: it reports the role, and deletes it when the template drops it.
    assert_eq!(role_path_after_start(dir, "/ignored/", &no_update).await, "/moved/");
    let dev = start_with(dir, "AWSTemplateFormatVersion: 2010-09-09\nResources: {}", &update).await;
    let (succeeded, listed) = run(&dev, "identity list");
    assert!(succeeded && !listed.contains("Worker"), "{listed}");
}

/// Catches an update that leaves a role with the ARN that a managed policy had before.
#[tokio::test]
async fn a_policy_in_outside_use_keeps_its_arn() {
    let dir = tempfile::tempdir().unwrap();
    let template = |path: &str| {
        ROLE.replace(
            "Outputs:",
            &format!(
                "  P: {{Type: AWS::IAM::ManagedPolicy, Properties: {{Path: {path}, Roles: [!Ref Worker], \
            PolicyDocument: {{Statement: {{Effect: Allow, Action: '*', Resource: '*'}}}}}}}}\nOutputs:"
            ),
        )
    };
    stop(start_with(dir.path(), &template("/a/"), &[]).await).await;
    let dev = start_with(dir.path(), &template("/b/"), &["--update-stacks"]).await;
    let arn = dev.ready.stacks[0]["resources"]["P"]["arn"].as_str().unwrap();
    assert!(arn.contains("/b/"), "{arn}");
    for action in ["CreateUser".to_owned(), format!("AttachUserPolicy&PolicyArn={arn}")] {
        let request = RawRequest::sts(format!("Version=2010-05-08&UserName=outside&Action={action}"));
        let response = request.send(&dev.ready.endpoint).await.unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    }
    stop(dev).await;
    std::fs::write(dir.path().join("app.yaml"), template("/c/")).unwrap();
    let line = "dev --port=0 --nodes=1 --data=data --seed-file=app.yaml --update-stacks -- true";
    let output = Command::new(keyrum()).args(line.split(' ')).current_dir(&dir).output().unwrap();
    let text = keyrum_tests::combined_output(&output);
    assert!(!output.status.success() && text.contains("cannot get a new ARN"), "{text}");
}

/// Catches a Region that starts on first use, and lacks the logical IDs or treats the cluster's identities as new.
#[tokio::test]
async fn a_new_region_has_the_deployment() {
    let dir = tempfile::tempdir().unwrap();
    let identities = concat!("--identities=", env!("CARGO_MANIFEST_DIR"), "/../cluster-config/identities.toml");
    let dev = start_with(dir.path(), ROLE, &[identities, "--propagation-delay=5m"]).await;
    let mut errors = Vec::new();
    for region in ["eu-west-1", "ap-south-1"] {
        let request = RawRequest::kms("ListKeys", "{}").with_dummy_signature("AKIAI44QH8DHBEXAMPLE", region);
        errors.push(request.send(&dev.ready.endpoint).await.unwrap().json()["__type"].clone());
    }
    // Only a known access key has a signature to check.
    assert_eq!(errors, ["InvalidSignatureException"; 2]);
    for line in
        ["fault kill eu-west-1/1", "fault kill us-east-1/1", "policy explain Worker ListKeys --region ap-south-1"]
    {
        let (succeeded, output) = run(&dev, line);
        assert!(succeeded, "{line}: {output}");
    }
}

/// Catches a command that does not accept a logical ID, an AWS request that does, and an identity without a date.
#[tokio::test]
async fn logical_ids_name_roles_and_keys() {
    let dir = tempfile::tempdir().unwrap();
    let dev = start(dir.path(), 1, &[]).await;
    let stack = &dev.ready.stacks[0];
    assert_eq!(stack["outputs"]["KeyArn"], stack["resources"]["Key"]["arn"]);
    let [key, role] = ["Key", "App1ABCC5F0"].map(|id| stack["resources"][id]["id"].as_str().unwrap());
    for (line, expected) in [
        ("test reset", "reset"),
        ("identity create-session App", role),
        ("identity show role/app.App1ABCC5F0", role),
        ("policy explain App Decrypt app.Key", role),
        ("log show --region us-east-1 --key-id Key", key),
        ("fault hold --key Key", key),
        ("fault answer ThrottlingException --key Key", key),
        ("fault answer ThrottlingException --caller App", role),
    ] {
        let (succeeded, output) = run(&dev, line);
        assert!(succeeded && output.contains(expected), "{line}: {output}");
    }
    for line in ["fault hold --key App", "identity show user/App", "identity show other.App"] {
        assert!(!run(&dev, line).0, "{line}");
    }
    assert!(!run(&dev, "identity show App").1.contains("\"created_ms\": 0"));
    assert_eq!(kms(&dev, "DescribeKey", json!({ "KeyId": "Key" })).await["__type"], "NotFoundException");
}

/// Catches an update that stops between a role and a key, and leaves a use that neither version allows, or that
/// the next start does not finish. In the first version only the key allows the use, and in the second only the role.
#[tokio::test]
async fn a_failed_update_allows_no_more_than_either_version() {
    let template = |role_action: &str, key_statement: &str| {
        format!(
            "Resources:
  App:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument: {{Statement: {{Effect: Allow, Action: sts:AssumeRole, Principal: {{Service: lambda.amazonaws.com}}}}}}
      Policies: [{{PolicyName: p, PolicyDocument: {{Statement: {{Effect: Allow, Action: '{role_action}', Resource: '*'}}}}}}]
  Key:
    Type: AWS::KMS::Key
    Properties:
      KeyPolicy: {{Statement: {{Effect: Allow, Resource: '*', Principal: {{AWS: !Ref AWS::AccountId}}, {key_statement}}}}}"
        )
    };
    let key_state = async |dev: &Dev| {
        let key = json!({ "KeyId": dev.ready.stacks[0]["resources"]["Key"]["id"] });
        kms(dev, "DescribeKey", key).await["KeyMetadata"]["KeyState"].clone()
    };
    let dir = tempfile::tempdir().unwrap();
    stop(start_with(dir.path(), &template("kms:ListKeys", "Action: 'kms:*'"), &[]).await).await;

    // Only the running cluster rejects this condition, after it has changed the role.
    let rejected = "Action: 'kms:DescribeKey', Condition: {StringEquals: {'aws:ResourceTag/a': b}}";
    std::fs::write(dir.path().join("app.yaml"), template("kms:Encrypt", rejected)).unwrap();
    let line = "dev --port=0 --nodes=1 --data=data --seed-file=app.yaml -- true";
    let output = Command::new(keyrum()).args(line.split(' ')).current_dir(&dir).output().unwrap();
    let text = keyrum_tests::combined_output(&output);
    assert!(!output.status.success() && text.contains("stay disabled"), "{text}");

    let corrected = template("kms:Encrypt", "Action: 'kms:DescribeKey'");
    for (flags, expected) in [(&["--update-stacks=false"][..], "Disabled"), (&[], "Enabled")] {
        let dev = start_with(dir.path(), &corrected, flags).await;
        assert_eq!(key_state(&dev).await, expected, "{}", dev.output());
        stop(dev).await;
    }
}

/// Catches an output with the ID of a managed policy that was deleted, and that an update has created again.
#[tokio::test]
async fn a_recreated_policy_has_its_new_id() {
    let template = "Outputs: {Id: {Value: !GetAtt P.PolicyId}}
Resources:
  P: {Type: AWS::IAM::ManagedPolicy, Properties: {PolicyDocument: {Statement: {Effect: Allow, Action: '*', Resource: '*'}}}}";
    let iam = async |dev: &Dev, action: &str| {
        let arn = dev.ready.stacks[0]["resources"]["P"]["arn"].as_str().unwrap();
        let request = RawRequest::sts(format!("Version=2010-05-08&Action={action}&PolicyArn={arn}"));
        request.send(&dev.ready.endpoint).await.unwrap()
    };
    let dir = tempfile::tempdir().unwrap();
    let dev = start_with(dir.path(), template, &[]).await;
    assert_eq!(iam(&dev, "DeletePolicy").await.status, 200);
    stop(dev).await;

    let dev = start_with(dir.path(), template, &["--update-stacks"]).await;
    let policy = iam(&dev, "GetPolicy").await;
    assert!(policy.text().contains(dev.ready.stacks[0]["outputs"]["Id"].as_str().unwrap()), "{}", policy.text());
}
