//! Tests that all commands accept the same names for a principal, and that `keyrum policy explain` predicts its calls.

use std::process::Command;

use aws_sdk_kms::config::Credentials;
use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::{Dev, combined_output, keyrum};
use serde_json::{Value, json};

use super::iam::{allow, create_user, credentials_in, iam};
use super::roles::{call_as, send_signed, start_session};
use super::{DEFAULT_REGION, call, call_ok, small_cluster, write_file};

const SPELLINGS: [&str; 4] = ["app", "role/app", "000000000000:role/app", "arn:aws:iam::000000000000:role/team/app"];

/// A function's role, and a name that two other accounts have.
const IDENTITIES: &str = r#"
[[account]]
id = "000000000000"

[[account.role]]
name = "app"
path = "/team/"
trust = { Statement = [{ Effect = "Allow", Principal = { Service = "lambda.amazonaws.com" }, Action = "sts:AssumeRole" }] }
policies.kms = { Statement = [
  { Effect = "Allow", Action = "kms:*", Resource = "*" },
  { Effect = "Deny", Action = "kms:ListAliases", Resource = "*", Condition = { IpAddress = { "aws:SourceIp" = "127.0.0.0/8" } } },
  { Effect = "Deny", Action = "kms:CreateKey", Resource = "*", Condition = { StringEquals = { "aws:RequestedRegion" = "sa-east-1" } } },
] }

[[account]]
id = "111122223333"
role = [{ name = "twin", trust = { Statement = [{ Effect = "Allow", Principal = { AWS = "111122223333" }, Action = "sts:AssumeRole" }] } }]

[[account]]
id = "444455556666"
role = [{ name = "twin", trust = { Statement = [{ Effect = "Allow", Principal = { AWS = "444455556666" }, Action = "sts:AssumeRole" }] } }]
"#;

/// Runs a command line, checks its exit status and a part of its output, and returns the output.
#[track_caller]
fn expect(line: &str, status: i32, part: &str) -> String {
    let output = Command::new(keyrum()).args(line.split(' ')).output().unwrap();
    let text = combined_output(&output);
    assert!(output.status.code() == Some(status) && text.contains(part), "{line}: {}: {text}", output.status);
    text
}

/// A cluster, and a session of its role `app`.
struct App {
    dev: Dev,
    session: Credentials,
}

impl App {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let dev = small_cluster(&["--identities", &write_file(&dir, "identities.toml", IDENTITIES)]).await;
        let request = RawRequest::sts("Action=KeyrumCreateSession&Role=app");
        let session = credentials_in(&request.send(&dev.ready.endpoint).await.unwrap().text());
        Self { dev, session }
    }

    async fn call(&self, operation: &str, body: &Value) -> RawResponse {
        let request = RawRequest::kms(operation, body.to_string());
        send_signed(&self.dev, &self.session, (DEFAULT_REGION, "kms"), request).await
    }

    #[track_caller]
    fn expect(&self, line: &str, status: i32, part: &str) -> String {
        expect(&format!("{line} --endpoint {}", self.dev.ready.endpoint), status, part)
    }
}

/// Catches a spelling that one command rejects or ignores, and an ambiguous or unknown name that passes silently.
#[tokio::test]
async fn every_command_accepts_every_spelling() {
    let app = App::start().await;
    assert_eq!(app.call("CreateKey", &json!({})).await.status, 200);
    // Each row has the command, its output for `app`, and its exit status for an unknown name.
    let commands = [
        ("identity show NAME", "role/team/app", 1),
        ("identity create-session NAME", "assumed-role/app/", 1),
        ("policy explain NAME ListKeys --region us-east-1", "ALLOWED", 1),
        ("log show --region us-east-1 --principal NAME", "CreateKey", 0),
        ("fault answer ThrottlingException --times 1 --caller NAME", "fault", 0),
    ];
    for name in SPELLINGS {
        for (command, part, _) in commands {
            let text = app.expect(&command.replace("NAME", name), 0, part);
            assert!(!text.contains("warning"), "{text}");
        }
        assert!(app.call("ListKeys", &json!({})).await.text().contains("ThrottlingException"), "{name}");
    }
    for (command, _, status) in commands.into_iter().chain([("identity delete NAME", "", 1)]) {
        app.expect(&command.replace("NAME", "twin"), 1, "ambiguous");
        app.expect(&command.replace("NAME", "role/apps"), status, SPELLINGS[3]);
    }
    assert_eq!(app.call("ListKeys", &json!({})).await.status, 200);
    // The history outlives the role.
    app.expect("identity delete app", 0, "done");
    app.expect("log show --region us-east-1 --principal app", 0, "CreateKey");
}

/// Catches a verdict that ignores the second Region, and one that hides what it has not evaluated.
#[tokio::test]
async fn explanations_cover_the_second_region() {
    let app = App::start().await;
    let created = app.call("CreateKey", &json!({ "MultiRegion": true })).await.json();
    let key = &created["KeyMetadata"]["KeyId"];
    let explain = |operation: &str, request: &Value| {
        format!("policy explain {} {operation} --region us-east-1 --request {request}", SPELLINGS[2])
    };
    let no_move = json!({ "Statement": {
        "Effect": "Allow", "Principal": { "AWS": "000000000000" }, "NotAction": "kms:UpdatePrimaryRegion", "Resource": "*",
    }});
    // No replica Region is running when it is first named.
    for (operation, mut request, is_allowed) in [
        ("ReplicateKey", json!({ "ReplicaRegion": "sa-east-1" }), false),
        ("ReplicateKey", json!({ "ReplicaRegion": "eu-west-3", "Policy": no_move.to_string() }), true),
        ("UpdatePrimaryRegion", json!({ "PrimaryRegion": "eu-west-3" }), false),
        ("ReplicateKey", json!({ "ReplicaRegion": "us-east-2" }), true),
    ] {
        request["KeyId"] = key.clone();
        let (verdict, status) = if is_allowed { ("ALLOWED", 0) } else { ("DENIED", 1) };
        let text = app.expect(&explain(operation, &request), 0, verdict);
        app.expect(&(explain(operation, &request) + " --check"), status, verdict);
        let real = app.call(operation, &request).await;
        assert_eq!(real.status == 200, is_allowed, "{}", real.text());
        if let Some(message) = real.json()["message"].as_str().or(real.json()["Message"].as_str()) {
            assert!(text.contains(&message.replace("/keyrum", "/what-if")), "{text}");
        }
        app.expect("test settle", 0, "");
    }
    let check_move =
        explain("UpdatePrimaryRegion", &json!({ "KeyId": key, "PrimaryRegion": "us-east-2" })) + " --check";
    let text = app.expect(&check_move, 0, "kms:UpdatePrimaryRegion on arn:aws:kms:us-east-2");
    assert!(!text.contains("Not evaluated"), "{text}");
    app.expect("fault pause us-east-2/1", 0, "paused");
    app.expect(&check_move, 1, "NOT DECIDED");
    let list = explain("ListAliases", &json!({}));
    app.expect(&list, 0, "Not evaluated:\n  The real value of aws:SourceIp");
    app.expect(&(list + " --condition aws:SourceIp=127.0.0.1"), 0, "DENIED");
}

/// Catches a record that lacks the statement with which the new primary Region denied a move, or names an earlier one.
#[tokio::test]
async fn the_record_of_a_move_has_the_second_regions_statement() {
    let app = App::start().await;
    let created = app.call("CreateKey", &json!({ "MultiRegion": true })).await.json();
    let key = &created["KeyMetadata"]["KeyId"];
    app.call("ReplicateKey", &json!({ "KeyId": key, "ReplicaRegion": "eu-west-3" })).await;
    for sid in ["First", "Second"] {
        app.expect("test settle", 0, "");
        let policy = json!({ "Statement": [
            { "Effect": "Allow", "Principal": { "AWS": "000000000000" }, "Action": "kms:*", "Resource": "*" },
            { "Sid": sid, "Effect": "Deny", "Principal": "*", "Action": "kms:UpdatePrimaryRegion", "Resource": "*" },
        ]});
        let put = RawRequest::kms("PutKeyPolicy", json!({ "KeyId": key, "Policy": policy.to_string() }).to_string());
        assert_eq!(send_signed(&app.dev, &app.session, ("eu-west-3", "kms"), put).await.status, 200);
        app.call("UpdatePrimaryRegion", &json!({ "KeyId": key, "PrimaryRegion": "eu-west-3" })).await;
        let replica = format!("eu-west-3:000000000000:key/{}", key.as_str().unwrap());
        app.expect("test calls", 0, &format!("{replica} is denied by statement 2 ({sid}) of the key policy"));
    }
    app.expect("policy explain app Decrpyt --region us-east-1", 1, "did you mean Decrypt?");
}

/// Catches a script that cannot act as a service's role, or that gets the root user's permissions instead of the role's.
#[test]
fn a_script_acts_as_a_role_that_trusts_a_service() {
    let dir = tempfile::tempdir().unwrap();
    let identities = write_file(&dir, "identities.toml", IDENTITIES);
    let run = |script: &str, status, part| {
        let scenario = format!(
            "title = 't'\nscript = {script:?}\n[topology]\nregions = 1\nnodes = 1\nidentities = {identities:?}"
        );
        expect(&format!("lab run {}", write_file(&dir, "case.toml", &scenario)), status, part);
    };
    let lines = SPELLINGS.map(|name| {
        format!("us-east-1/1 as={name} CreateKey\nus-east-1/1 as={name} ListAliases => AccessDeniedException\n")
    });
    run(&(lines.concat() + "us-east-1 as=777788889999:role/app ListAliases"), 0, "acts as an undeclared role");
    run("us-east-1 as=twin ListKeys", 1, "ambiguous");
}

/// Catches a verdict that ignores the caller's policies, or the key's, until an AWS managed key has been created.
#[tokio::test]
async fn an_absent_managed_key_gets_the_real_verdict() {
    let dev = small_cluster(&[]).await;
    create_user(&dev, "eve").await;
    let deny = allow("kms:*", "*").replace("Allow", "Deny");
    iam(&dev, &format!("PutUserPolicy&UserName=eve&PolicyName=none&{deny}")).await;

    for _ in ["absent", "created"] {
        for (question, status, part) in [
            ("eve DescribeKey alias/aws/s3", 1, "policy none of user eve"),
            ("eve Encrypt alias/aws/s3 --via-service s3", 1, "policy none of user eve"),
            ("000000000000 Encrypt alias/aws/s3", 1, "requires kms:ViaService"),
            ("000000000000 Encrypt alias/aws/s3 --via-service s3", 0, "key policy"),
        ] {
            expect(
                &format!("policy explain {question} --region us-east-1 --check --endpoint {}", dev.ready.endpoint),
                status,
                part,
            );
        }
        call_ok(&dev, DEFAULT_REGION, "DescribeKey", json!({ "KeyId": "alias/aws/s3" })).await;
    }
}

/// Catches a misspelled role that gets the root user's permissions or a place in a key's policy or grants. Also catches
/// a rejection of a numbered role, of one that a seed file mentions, or of a session that began before the similar role.
#[tokio::test]
async fn a_misspelled_role_is_rejected() {
    let arn = |name: &str| format!("arn:aws:iam::000000000000:role/{name}");
    let policy = |name: &str| {
        let principals = json!({ "AWS": ["000000000000", arn(name)] });
        json!({ "Statement": [{ "Effect": "Allow", "Principal": principals, "Action": "kms:*", "Resource": "*" }] })
            .to_string()
    };
    let dir = tempfile::tempdir().unwrap();
    let seed = format!("keys: [{{id: mrk-00000000000000000000000000000001, policy: '{}'}}]", policy("borders"));
    let dev = small_cluster(&["--seed-file", &write_file(&dir, "keys.yaml", &seed)]).await;
    let (_, earlier) = start_session(&dev, "AssumeRole", &arn("order"), "").await;
    let trust = r#"{"Statement":{"Effect":"Allow","Principal":{"AWS":"000000000000"},"Action":"sts:AssumeRole"}}"#;
    for name in ["orders", "ordera"] {
        iam(&dev, &format!("CreateRole&RoleName={name}&AssumeRolePolicyDocument={trust}")).await;
    }
    assert_eq!(call_as(&dev, &earlier, DEFAULT_REGION, "ListKeys", &json!({})).await.status, 200);

    for region in [DEFAULT_REGION, "ap-south-1"] {
        for (name, is_misspelled) in [("odrers", true), ("orders2", false), ("borders", false), ("deploy", false)] {
            let key = call_ok(&dev, region, "CreateKey", json!({})).await["KeyMetadata"]["KeyId"].take();
            let assume = RawRequest::sts(format!("Action=AssumeRole&RoleArn={}&RoleSessionName=ci", arn(name)));
            for response in [
                assume.send(&dev.ready.endpoint).await.unwrap(),
                call(&dev, region, "CreateKey", json!({ "Policy": policy(name) })).await,
                call(
                    &dev,
                    region,
                    "CreateGrant",
                    json!({ "KeyId": key, "GranteePrincipal": arn(name), "Operations": ["Encrypt"] }),
                )
                .await,
            ] {
                let is_rejected = response.status != 200;
                assert_eq!(
                    (is_rejected, response.text().contains("orders?")),
                    (is_misspelled, is_misspelled),
                    "{}",
                    response.text()
                );
            }
        }
    }
}
