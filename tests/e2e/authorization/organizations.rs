//! Tests an organization's control policies in a running cluster, and `--client-context`. The rules themselves are
//! tested in the crates `keyrum-authz` and `keyrum-state`.

use std::process::Command;

use aws_sdk_kms::config::Credentials;
use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Dev, keyrum};
use serde_json::{Value, json};

use crate::drop_in::{ACCOUNT, call_ok, control, small_cluster, write_file};

const STANDBY: &str = "eu-west-1";

const BY_POLICY: &str = "with an explicit deny in a service control policy: \
    arn:aws:organizations::999988887777:policy/o-a1b2c3d4e5/service_control_policy/p-guardrail";

/// Writes an identity file whose service control policy denies everything on a condition, and returns its path.
fn organization_file(dir: &tempfile::TempDir, condition: &Value) -> String {
    let policy = json!({ "Statement": { "Effect": "Deny", "Action": "*", "Resource": "*", "Condition": condition } });
    write_file(dir, "guardrail.json", &policy.to_string());
    let text = format!(
        r#"
        [organization]
        id = "o-a1b2c3d4e5"
        root = "r-ab12"
        management_account = "999988887777"
        members = {{ {ACCOUNT} = ["ou-ab12-11111111"] }}
        service_control_policy = [{{ name = "guardrail", targets = ["ou-ab12-11111111"], file = "guardrail.json" }}]
        "#
    );
    write_file(dir, "identities.toml", &text)
}

fn outside_first_region() -> Value {
    json!({ "StringNotEquals": { "aws:RequestedRegion": FIRST_REGION } })
}

/// Runs a command, and returns its output.
fn run(dev: &Dev, args: &[&str], status: i32) -> String {
    let output = Command::new(keyrum()).args(args).env("KEYRUM_DATA", dev.ready.data()).output().unwrap();
    assert_eq!(output.status.code(), Some(status), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

async fn call(dev: &Dev, region: &str, operation: &str, body: &Value) -> RawResponse {
    let request = RawRequest::kms(operation, body.to_string()).with_dummy_signature(ACCOUNT, region);
    request.send(&dev.ready.endpoint).await.unwrap()
}

async fn is_denied(dev: &Dev, region: &str) -> bool {
    let response = call(dev, region, "ListKeys", &json!({})).await;
    assert!(response.status == 200 || response.text().contains(BY_POLICY), "{}", response.text());
    response.status != 200
}

async fn diagnosis(dev: &Dev) -> String {
    control(dev, "POST", "diagnosis", json!({})).await["causes"].to_string()
}

/// Catches a failover test that passes despite a Region deny, and a report that does not name the policy.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_deny_fails_a_failover_test() {
    let (dir, dev) = (tempfile::tempdir().unwrap(), small_cluster(&[]).await);
    let created = call_ok(&dev, FIRST_REGION, "CreateKey", json!({ "MultiRegion": true })).await;
    let key = created["KeyMetadata"]["KeyId"].as_str().unwrap();
    call_ok(&dev, FIRST_REGION, "ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": STANDBY })).await;
    control(&dev, "POST", "settle", json!({})).await;
    let encrypted = call_ok(&dev, FIRST_REGION, "Encrypt", json!({ "KeyId": key, "Plaintext": "YQ==" })).await;

    let fail_over = async || {
        control(&dev, "POST", "faults", json!({ "fault": "outage", "region": FIRST_REGION })).await;
        call(&dev, STANDBY, "Decrypt", &json!({ "CiphertextBlob": encrypted["CiphertextBlob"] })).await
    };
    assert_eq!(fail_over().await.status, 200);
    control(&dev, "DELETE", "faults", json!({})).await;
    run(&dev, &["failover", "check", "--lose", FIRST_REGION], 0);

    run(&dev, &["identity", "apply", &organization_file(&dir, &outside_first_region())], 0);
    let checked = run(&dev, &["failover", "check", "--lose", FIRST_REGION], 1);
    let explained = run(&dev, &["policy", "explain", ACCOUNT, "Encrypt", key, "--region", STANDBY], 0);
    let denial = fail_over().await.text();
    assert!(denial.contains(BY_POLICY), "{denial}");
    for report in [checked, explained, diagnosis(&dev).await] {
        assert!(report.contains("service control policy guardrail"), "{report}");
    }
}

/// Catches an organization that a new Region, a deletion, a snapshot or a reset treats unlike other identities.
#[tokio::test(flavor = "multi_thread")]
async fn the_organization_is_an_identity() {
    let dir = tempfile::tempdir().unwrap();
    let dev = small_cluster(&["--identities", &organization_file(&dir, &outside_first_region())]).await;
    assert!(!is_denied(&dev, FIRST_REGION).await);
    assert!(is_denied(&dev, "ap-south-1").await, "in a new Region");
    let snapshot = control(&dev, "POST", "snapshots", json!({})).await;

    let restore = format!("snapshots/{}/restore", snapshot["snapshot"].as_str().unwrap());
    for route in [restore.as_str(), "reset"] {
        run(&dev, &["identity", "delete", "o-a1b2c3d4e5"], 0);
        assert!(!is_denied(&dev, "ap-south-1").await, "before {route}");
        control(&dev, "POST", route, json!({})).await;
        assert!(is_denied(&dev, "ap-south-1").await, "after {route}");
    }
}

/// Writes a Terraform state whose organization keeps the account in the first Region, and returns its path.
fn organization_state(dir: &tempfile::TempDir) -> String {
    let arn = |resource: &str| format!("arn:aws:organizations::999988887777:{resource}");
    let resource = |kind: &str, attributes: Value| json!({ "mode": "managed", "type": kind, "name": "main", "instances": [{ "attributes": attributes }] });
    let organization = json!({
        "arn": arn("organization/o-a1b2c3d4e5"), "master_account_id": "999988887777", "roots": [{ "id": "r-ab12" }],
        "accounts": [{ "id": ACCOUNT }],
    });
    let statement = json!({ "Effect": "Deny", "Action": "*", "Resource": "*", "Condition": outside_first_region() });
    let policy = json!({
        "arn": arn("policy/o-a1b2c3d4e5/service_control_policy/p-guardrail"),
        "content": json!({ "Statement": statement }).to_string(),
    });
    let resources = [
        resource("aws_organizations_organization", organization),
        resource("aws_organizations_policy", policy),
        resource("aws_organizations_policy_attachment", json!({ "policy_id": "p-guardrail", "target_id": "r-ab12" })),
    ];
    write_file(dir, "terraform.tfstate", &json!({ "version": 4, "lineage": "a", "resources": resources }).to_string())
}

/// Catches a state's organization that is skipped by default, or loaded despite the switch, and a start that is silent about one that still applies.
#[tokio::test(flavor = "multi_thread")]
async fn a_start_says_whether_a_states_organization_applies() {
    let dir = tempfile::tempdir().unwrap();
    let (state, data) = (organization_state(&dir), dir.path().join("data"));
    let args = ["--nodes", "1", "--data", data.to_str().unwrap(), "--seed-file", &state];
    let identities = organization_file(&dir, &outside_first_region());
    let [loaded, retained] = ["o-a1b2c3d4e5: accounts", "o-a1b2c3d4e5 applies"];

    for (flags, applies, notes) in [
        (&["--load-organization=false"][..], false, &[][..]),
        (&[], true, &[loaded]),
        (&["--load-organization=false"], true, &[retained]),
        (&["--load-organization=false", "--identities", &identities], true, &[]),
    ] {
        let dev = Dev::start(&[&args, flags].concat()).await;
        assert_eq!(is_denied(&dev, STANDBY).await, applies);
        let output = dev.output();
        assert_eq!(Vec::from_iter([loaded, retained].into_iter().filter(|it| output.contains(it))), notes);
    }

    let both = ["--port=0", "--identities", &identities, "--", "true"];
    let output = Command::new(keyrum()).arg("dev").args(args).args(both).output().unwrap();
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("--load-organization=false"), "{output:?}");
}

/// Catches an allow-list that allows everything, a denial that hides its assumption, and `FullAWSAccess` without effect.
#[tokio::test(flavor = "multi_thread")]
async fn an_allow_list_denies_what_it_omits() {
    let dir = tempfile::tempdir().unwrap();
    let file = organization_file(&dir, &json!({ "StringEquals": { "aws:RequestedRegion": FIRST_REGION } }));
    let policy = std::fs::read_to_string(dir.path().join("guardrail.json")).unwrap();
    write_file(&dir, "guardrail.json", &policy.replace("Deny", "Allow"));
    let dev = small_cluster(&["--identities", &file]).await;

    assert!(!is_denied(&dev, FIRST_REGION).await);
    let denial = call(&dev, STANDBY, "ListKeys", &json!({})).await.text();
    assert!(denial.contains("because no service control policy allows the kms:ListKeys action"), "{denial}");
    let explained = run(&dev, &["policy", "explain", ACCOUNT, "ListKeys", "--region", STANDBY, "--check"], 1);
    for report in [explained, diagnosis(&dev).await] {
        assert!(report.contains("service control policy guardrail") && report.contains("FullAWSAccess"), "{report}");
    }

    let full_access = r#"= [{ name = "FullAWSAccess", targets = ["ou-ab12-11111111"] }, {"#;
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("= [{", full_access)).unwrap();
    run(&dev, &["identity", "apply", &file], 0);
    assert!(!is_denied(&dev, STANDBY).await);
}

/// Catches a guardrail that requires TLS and so denies every request of a test, and a client that cannot opt out.
#[tokio::test(flavor = "multi_thread")]
async fn a_test_clusters_clients_use_tls() {
    let dir = tempfile::tempdir().unwrap();
    let file = organization_file(&dir, &json!({ "Bool": { "aws:SecureTransport": "false" } }));
    let dev = small_cluster(&["--identities", &file, "--client-context", "eu-west-1:aws:SecureTransport=false"]).await;
    assert!(!is_denied(&dev, FIRST_REGION).await);
    run(&dev, &["policy", "explain", ACCOUNT, "ListKeys", "--region", FIRST_REGION, "--check"], 0);
    assert!(is_denied(&dev, STANDBY).await);
}

/// Catches a client's condition key that is not set or is set in the wrong Region, and a denial that does not name the
/// setting.
#[tokio::test(flavor = "multi_thread")]
async fn the_client_can_be_in_a_vpc() {
    let dir = tempfile::tempdir().unwrap();
    let file = organization_file(&dir, &json!({ "StringNotEquals": { "aws:SourceVpce": "vpce-1" } }));
    let dev = small_cluster(&["--identities", &file, "--client-context", "us-east-1:aws:SourceVpce=vpce-1"]).await;
    assert!(!is_denied(&dev, FIRST_REGION).await);
    assert!(is_denied(&dev, STANDBY).await);

    for report in [run(&dev, &["test", "calls"], 0), diagnosis(&dev).await] {
        assert!(report.contains("--client-context aws:SourceVpce="), "{report}");
    }
}

/// Catches a `policy explain` that ignores the cluster's client context, and advice to use a setting that was given.
#[tokio::test(flavor = "multi_thread")]
async fn a_denial_states_the_given_client_context() {
    let dir = tempfile::tempdir().unwrap();
    let file = organization_file(&dir, &json!({ "StringNotEquals": { "aws:SourceVpce": "vpce-1" } }));
    let context = ["--client-context=aws:SourceVpce=vpce-1", "--client-context=eu-west-1:aws:SourceVpce=vpce-2"];
    let dev = small_cluster(&[&["--identities", &file], &context[..]].concat()).await;
    assert!(is_denied(&dev, STANDBY).await);

    let explain = |region, more: &[&str], status| {
        run(&dev, &[&["policy", "explain", ACCOUNT, "ListKeys", "--check", "--region", region], more].concat(), status)
    };
    explain(FIRST_REGION, &[], 0);
    explain(FIRST_REGION, &["--identities", &file, context[0]], 0);
    explain(STANDBY, &["--condition=aws:SourceVpce=vpce-1"], 0);
    for report in [run(&dev, &["test", "calls"], 0), explain(STANDBY, &[], 1)] {
        assert!(report.contains("request has aws:SourceVpce=vpce-2"), "{report}");
        assert!(!report.contains("--client-context"), "{report}");
    }
    assert!(!diagnosis(&dev).await.contains("--client-context"));
}

/// Catches a failover check that ignores the cluster's client context or its own, or that cannot accept a policy there.
#[tokio::test(flavor = "multi_thread")]
async fn the_failover_check_knows_where_the_clients_are() {
    let dir = tempfile::tempdir().unwrap();
    let file = organization_file(&dir, &json!({ "StringNotEquals": { "aws:SourceVpce": "vpce-1" } }));
    let dev = small_cluster(&["--identities", &file, "--client-context", "aws:SourceVpce=vpce-1"]).await;
    let key = call_ok(&dev, FIRST_REGION, "CreateKey", json!({ "MultiRegion": true })).await;
    let replica = json!({ "KeyId": key["KeyMetadata"]["KeyId"], "ReplicaRegion": STANDBY });
    call_ok(&dev, FIRST_REGION, "ReplicateKey", replica).await;
    run(&dev, &["test", "settle"], 0);

    // The key has no user, and a recorded call would hide whether the check derives its requests.
    let command = ["failover", "check", "--accept-gap=unseen-users"];
    let check = |flags: &[&str], code| run(&dev, &[&command, flags].concat(), code);
    let first = format!("--client-context={FIRST_REGION}:aws:SourceVpce=vpce-1");
    check(&[], 0);
    check(&[&first, "--client-context=aws:SourceVpce=vpce-2"], 1);
    let report = check(&[&first], 3);
    let (_, policy) = report.split_once("--accept-gap ").unwrap();
    check(&[&first, "--accept-gap", policy.split('.').next().unwrap()], 0);
}

/// Catches a GenerateRandom that skips authorization for a made-up root user, although a control policy binds it.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_deny_stops_generate_random() {
    let dir = tempfile::tempdir().unwrap();
    let dev = small_cluster(&["--identities", &organization_file(&dir, &outside_first_region())]).await;
    assert!(is_denied(&dev, STANDBY).await);

    let request = json!({ "NumberOfBytes": 8 });
    assert_eq!(call(&dev, FIRST_REGION, "GenerateRandom", &request).await.status, 200);
    let denial = call(&dev, STANDBY, "GenerateRandom", &request).await.text();
    assert!(denial.contains(BY_POLICY), "{denial}");
}

/// Catches a denial by a service control policy from which a user learns whether another account has a role.
#[tokio::test(flavor = "multi_thread")]
async fn a_denial_does_not_reveal_another_accounts_role() {
    let accounts = format!(
        r#"
        [[account]]
        id = "{ACCOUNT}"
        [[account.user]]
        name = "ada"
        access_keys = [{{ id = "AKIAADA0000000000001", secret = "a/secret+of=adas/0001" }}]
        policies.own = '{{"Statement": {{"Effect": "Allow", "Action": "sts:*", "Resource": "*"}}}}'
        [[account]]
        id = "777788889999"
        [[account.role]]
        name = "present"
        tags = {{ team = "a" }}
        trust = '{{"Statement": {{"Effect": "Allow", "Principal": {{"AWS": "777788889999"}}, "Action": "sts:*"}}}}'
        "#
    );
    let ada = Credentials::new("AKIAADA0000000000001", "a/secret+of=adas/0001", None, None, "tests");
    let (dir, dev) = (tempfile::tempdir().unwrap(), small_cluster(&[]).await);
    let url = dev.ready.endpoint.as_str();
    run(&dev, &["identity", "apply", &write_file(&dir, "accounts.toml", &accounts)], 0);

    // Only a Deny that applies to a role without tags may be named.
    for is_untagged in [true, false] {
        let condition = json!({ "Null": { "aws:ResourceTag/team": is_untagged.to_string() } });
        run(&dev, &["identity", "apply", &organization_file(&dir, &condition)], 0);
        for role in ["present", "missing"] {
            let arn = format!("arn:aws:iam::777788889999:role/{role}");
            let form = format!("Action=AssumeRole&Version=2011-06-15&RoleSessionName=build&RoleArn={arn}");
            let response = RawRequest::sts(form).signed_with(&ada, (url, FIRST_REGION, "sts")).send(url).await.unwrap();
            let denial = response.text();
            assert!(denial.contains("is not authorized to perform: sts:AssumeRole"), "{denial}");
            assert_eq!(denial.contains(BY_POLICY), is_untagged, "{denial}");
        }
    }
}
