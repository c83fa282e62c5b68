//! Tests declared identities on running Regions. They are changed in the first Region and replicated to all others.

use std::path::Path;
use std::process::Output;

use keyrum_tests::sdk::{SdkFailure, classify_error, signing_client};
use keyrum_tests::{Cluster, ClusterSpec, Dev, wait};
use serde_json::Value;

const EAST: &str = "us-east-1";
const IRELAND: &str = "eu-west-1";
const WEST: &str = "us-west-2";

const ADA: &str = "111122223333:user/ada";
/// The ID and the secret of ada's declared access key.
const ADA_KEY: (&str, &str) = ("AKIAADA0000000000001", "a/secret+that=nobody.guesses/0001");

const IDENTITY_FILE: &str = r#"
[[account]]
id = "111122223333"

[[account.user]]
name = "ada"
access_keys = [{ id = "AKIAADA0000000000001", secret = "a/secret+that=nobody.guesses/0001" }]
policies.all = '{"Statement": {"Effect": "Allow", "Action": ["kms:*", "sts:*"], "Resource": "*"}}'

[[account.user]]
name = "bob"

[[account]]
id = "444455556666"

[[account.role]]
name = "deploy"
tags = { tier = "production" }
trust = '{"Statement": {"Effect": "Allow", "Principal": {"AWS": "arn:aws:iam::111122223333:user/ada"}, "Action": "sts:AssumeRole"}}'
policies.all = '{"Statement": {"Effect": "Allow", "Action": "kms:*", "Resource": "*"}}'
"#;

fn cluster_spec(dir: &Path) -> ClusterSpec {
    let file = dir.join("identities.toml");
    std::fs::write(&file, IDENTITY_FILE).expect("the identity file can be written");
    ClusterSpec {
        regions: vec![(EAST, 3), (IRELAND, 3)],
        credentials: "declared",
        extra_config: format!("identities = {file:?}"),
        ..ClusterSpec::one_region(3)
    }
}

/// Runs `keyrum identity <args>`.
async fn run_identity_command(cluster: &Cluster, args: &[&str]) -> Output {
    let mut command = cluster.keyrum("identity", args);
    let run = move || command.output().expect("keyrum can be started");
    keyrum_runtime::Blocking::Threads.run(run).await
}

/// Runs `keyrum identity <args> --json`, which must succeed, and returns its JSON.
async fn change_identity(cluster: &Cluster, args: &[&str]) -> Value {
    let output = run_identity_command(cluster, &[args, &["--json"]].concat()).await;
    assert!(output.status.success(), "identity {args:?}: {output:?}");
    serde_json::from_slice(&output.stdout).expect("--json prints JSON")
}

/// Sends ListKeys to `url` with an access key. Returns the error code, or `None` on success.
async fn list_keys_error(url: &str, region: &str, (id, secret): (&str, &str)) -> Option<String> {
    let kms = signing_client(url, region, (id, secret, None));
    match kms.list_keys().send().await.map_err(classify_error) {
        Ok(_) => None,
        Err(SdkFailure::Service(code, _)) => Some(code),
        Err(other) => Some(format!("{other:?}")),
    }
}

/// Waits until every running node of `regions` responds to the access key with the error `code`, or accepts the key if
/// `code` is `None`.
async fn wait_for_result_on_all_nodes(cluster: &Cluster, regions: &[&str], key: (&str, &str), code: Option<&str>) {
    let status = cluster.status().await;
    let running = status.iter().filter(|line| line.process == "running");
    for line in running {
        let region = line.node.split('/').next().expect("a node's name is REGION/ID");
        if !regions.contains(&region) {
            continue;
        }
        let what = format!("{} to return the error {code:?} for {}", line.node, key.0);
        wait::until_true(&what, wait::LONG, async || list_keys_error(&line.api, region, key).await.as_deref() == code)
            .await;
    }
}

const UNRECOGNIZED: Option<&str> = Some("UnrecognizedClientException");

/// Catches an identity that does not reach a Region because nodes were killed or paused or because the Region joined
/// later, and a change that is wrongly reported as replicated everywhere. Also catches revoked access that returns
/// after a restart, and a plaintext secret on disk or in the history.
#[tokio::test(flavor = "multi_thread")]
async fn identities_reach_every_region() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::up(&cluster_spec(dir.path())).await;
    // Every node accepts the declared access key, and rejects a wrong secret and an unknown key.
    let both = [EAST, IRELAND];
    wait_for_result_on_all_nodes(&cluster, &both, ADA_KEY, None).await;
    let invalid_signature = Some("InvalidSignatureException");
    wait_for_result_on_all_nodes(&cluster, &both, (ADA_KEY.0, "another"), invalid_signature).await;
    wait_for_result_on_all_nodes(&cluster, &both, ("AKIANOBODY0000000001", "x"), UNRECOGNIZED).await;

    // Kill the first Region's leader and one node of the other Region.
    let leader = cluster.leader().await;
    cluster.fault(&["kill", &leader]).await;
    cluster.fault(&["kill", &format!("{IRELAND}/2")]).await;
    let created = wait::until("access key", wait::LONG, async || {
        let args = ["create-access-key", ADA, "--json"];
        let output = run_identity_command(&cluster, &args).await;
        let created: Option<Value> = serde_json::from_slice(&output.stdout).ok();
        created.filter(|_| output.status.success())
    })
    .await;
    // `waits` lists the Regions that have not received a change yet, and `has` lists those that have.
    assert_eq!(created["waits"], serde_json::json!([]), "{created}");
    let access_key = &created["access_key"];
    let id = access_key["id"].as_str().unwrap().to_owned();
    let secret = access_key["secret"].as_str().unwrap().to_owned();
    wait_for_result_on_all_nodes(&cluster, &both, (&id, &secret), None).await;
    cluster.command(&["restart", &leader]).await;
    cluster.command(&["restart", &format!("{IRELAND}/2")]).await;
    wait_for_result_on_all_nodes(&cluster, &both, (&id, &secret), None).await;

    // The command names an unreachable Region, which receives the change once it is back.
    for node in 1..=3 {
        cluster.fault(&["pause", &format!("{IRELAND}/{node}")]).await;
    }
    let deleted = change_identity(&cluster, &["delete-access-key", &id]).await;
    assert_eq!(deleted["has"], serde_json::json!([EAST]), "{deleted}");
    assert_eq!(deleted["waits"], serde_json::json!([IRELAND]));
    wait_for_result_on_all_nodes(&cluster, &[EAST], (&id, &secret), UNRECOGNIZED).await;
    for node in 1..=3 {
        cluster.command(&["resume", &format!("{IRELAND}/{node}")]).await;
    }
    wait_for_result_on_all_nodes(&cluster, &both, (&id, &secret), UNRECOGNIZED).await;

    // A Region that joins later receives the identities and the revocation.
    cluster.command(&["add-region", WEST, "--nodes", "1"]).await;
    wait_for_result_on_all_nodes(&cluster, &[WEST], ADA_KEY, None).await;
    wait_for_result_on_all_nodes(&cluster, &[WEST], (&id, &secret), UNRECOGNIZED).await;
    let listed = run_identity_command(&cluster, &["list"]).await;
    let listed = String::from_utf8(listed.stdout).unwrap();
    for part in ["arn:aws:iam::111122223333:user/ada", ADA_KEY.0, "role/deploy"] {
        assert!(listed.contains(part), "{part} is not in {listed}");
    }
    let unknown_user = run_identity_command(&cluster, &["show", "111122223333:user/eve"]).await;
    assert!(!unknown_user.status.success());

    // Revoked access stays revoked after a restart, although the identity file still declares it.
    change_identity(&cluster, &["delete", "111122223333:user/bob"]).await;
    change_identity(&cluster, &["disable-access-key", ADA_KEY.0]).await;
    wait_for_result_on_all_nodes(&cluster, &[EAST, IRELAND, WEST], ADA_KEY, UNRECOGNIZED).await;
    cluster.stop().await;
    cluster.start().await;
    let printed = cluster.output();
    for part in [
        "user bob of account 111122223333 was deleted earlier and was not recreated",
        "user ada of account 111122223333 differs from the file (access_keys)",
    ] {
        assert!(printed.contains(part), "{part:?} is not in: {printed}");
    }
    wait_for_result_on_all_nodes(&cluster, &[EAST, IRELAND, WEST], ADA_KEY, UNRECOGNIZED).await;
    change_identity(&cluster, &["enable-access-key", ADA_KEY.0]).await;
    wait_for_result_on_all_nodes(&cluster, &[EAST, IRELAND, WEST], ADA_KEY, None).await;

    // No secret appears in the history or in any file.
    let history = cluster.keyrum("log", &["show", "--region", EAST, "--json"]).output();
    let history = String::from_utf8(history.unwrap().stdout).unwrap();
    assert!(history.contains("IdentityPut") && !history.contains(ADA_KEY.1));
    cluster.stop().await;
    let data = cluster.data();
    for needle in [ADA_KEY.1, secret.as_str()] {
        assert_eq!(files_with(&data, needle.as_bytes()), [""; 0]);
    }
}

/// Returns the files below a directory that contain `needle`.
fn files_with(dir: &Path, needle: &[u8]) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            paths.extend(files_with(&path, needle));
        } else if let Ok(bytes) = std::fs::read(&path)
            && bytes.windows(needle.len()).any(|part| part == needle)
        {
            paths.push(path.display().to_string());
        }
    }
    paths
}

/// A boto3 script that assumes a role of another account, and uses the session in both Regions.
const SCRIPT: &str = r#"
import sys, boto3, botocore.exceptions
url, key, secret = sys.argv[1:]
def client(name, region, credentials=None):
    c = credentials or {'AccessKeyId': key, 'SecretAccessKey': secret, 'SessionToken': None}
    session = boto3.Session(c['AccessKeyId'], c['SecretAccessKey'], c['SessionToken'], region)
    return session.client(name, endpoint_url=url)
def code(call, *args, **more):
    try:
        call(*args, **more)
    except botocore.exceptions.ClientError as error:
        return error.response['Error']['Code'], error.response['ResponseMetadata']['HTTPStatusCode']
role = 'arn:aws:iam::444455556666:role/deploy'
REGIONS = ['us-east-1', 'eu-west-1']
for region in REGIONS:
    sts = client('sts', region)
    who = sts.get_caller_identity()
    assert who['Arn'] == 'arn:aws:iam::111122223333:user/ada', who
    assert who['UserId'].startswith('AIDA'), who
    assumed = sts.assume_role(RoleArn=role, RoleSessionName='build', DurationSeconds=900)
    session = assumed['Credentials']
    arn = 'arn:aws:sts::444455556666:assumed-role/deploy/build'
    assert assumed['AssumedRoleUser']['Arn'] == arn, assumed
    for other in REGIONS:
        who = client('sts', other, session).get_caller_identity()
        assert (who['Account'], who['Arn']) == ('444455556666', arn), who
        assert who['UserId'] == assumed['AssumedRoleUser']['AssumedRoleId'], who
        kms = client('kms', other, session)
        made = kms.create_key()['KeyMetadata']
        assert made['AWSAccountId'] == '444455556666', made
        kms.encrypt(KeyId=made['KeyId'], Plaintext=b'x')
        broken = dict(session, SessionToken=session['SessionToken'][:-8] + 'AAAAAAA=')
        assert code(client('kms', other, broken).list_keys) == ('UnrecognizedClientException', 400)
        broken = dict(session, SecretAccessKey='other')
        assert code(client('kms', other, broken).list_keys) == ('InvalidSignatureException', 400)
        own = client('sts', region).get_session_token(DurationSeconds=900)['Credentials']
        who = client('sts', other, own).get_caller_identity()
        assert who['Arn'] == 'arn:aws:iam::111122223333:user/ada', who
        client('kms', other, own).list_keys()
    assert code(sts.assume_role, RoleArn=role + 's', RoleSessionName='build') == ('AccessDenied', 403)
    again = client('sts', region, session)
    assert code(again.assume_role, RoleArn=role, RoleSessionName='build') == ('AccessDenied', 403)
    assert code(again.get_session_token) == ('AccessDenied', 403)
    assert code(sts.assume_role, RoleArn=role, RoleSessionName='build', Policy='{}') == ('MalformedPolicyDocument', 400)
    assert code(sts.assume_role, RoleArn=role, RoleSessionName='build', DurationSeconds=7200) == ('ValidationError', 400)
    wrong = client('sts', region, {'AccessKeyId': key, 'SecretAccessKey': 'x', 'SessionToken': None})
    assert code(wrong.get_caller_identity) == ('SignatureDoesNotMatch', 403)
"#;

/// Catches temporary credentials that boto3 cannot obtain or use in either Region, or that are accepted although they
/// were altered.
#[tokio::test(flavor = "multi_thread")]
async fn boto3_assumes_a_role_in_every_region() {
    if !keyrum_prerequisites::boto3() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("identities.toml");
    std::fs::write(&file, IDENTITY_FILE).expect("the identity file can be written");
    let file = file.display().to_string();
    let dev = Dev::start(&["--ephemeral", "--identities", &file]).await;
    let url = dev.ready.endpoint.clone();
    let run = move || {
        let mut python = std::process::Command::new("python3");
        python.args(["-c", SCRIPT, &url, ADA_KEY.0, ADA_KEY.1]).output()
    };
    let output = keyrum_runtime::Blocking::Threads.run(run).await;
    let output = output.expect("python3 can be started");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
}
