//! Tests `POST /_keyrum/reset` and `keyrum test reset` on `keyrum dev`.

use std::process::Command;

use aws_sdk_kms::config::Credentials;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Dev, keyrum, wait};
use serde_json::{Value, json};

use super::key_files::Terminal;

/// Runs `keyrum <args>` against `dev`, which must succeed, and returns its output.
fn run(dev: &Dev, args: &[&str]) -> String {
    let mut command = Command::new(keyrum());
    command.args(args).env("KEYRUM_DATA", dev.ready.data());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

async fn is_healthy(endpoint: &str) -> bool {
    let health = RawRequest::keyrum_route("GET", "health").send(endpoint).await.unwrap();
    health.status == 200
}

/// Catches a reset that leaves keys behind or breaks the cluster, and a reset that stops halfway because the client
/// disconnected.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_finishes_even_if_the_client_disconnects() {
    // Use enough nodes that the test can observe the reset in progress.
    let regions = format!("{FIRST_REGION},eu-west-1,eu-central-1,us-west-2");
    let dev = Dev::start(&["--ephemeral", "--regions", &regions, "--nodes", "5"]).await;
    let endpoint = &dev.ready.endpoint;
    let kms = sdk::client(endpoint, FIRST_REGION, "test");
    let empty = async || kms.list_keys().send().await.unwrap().keys().is_empty();
    for disconnects_early in [false, true] {
        kms.create_key().send().await.unwrap();
        assert!(!empty().await);
        let mut reset = RawRequest::keyrum_route("POST", "reset");
        // Over HTTP/2, the server cancels a request when its client disconnects.
        reset.http2 = disconnects_early;
        if disconnects_early {
            // A killed node makes the reset restart all nodes, which is slow enough to observe.
            run(&dev, &["fault", "kill", "eu-west-1/5"]);
            let started = wait::until_true("start of the reset", wait::SHORT, async || {
                dev.health().await["status"] == "starting"
            });
            // Dropping the request as soon as the reset has started disconnects the client.
            tokio::select! {
                response = reset.send(endpoint) => panic!("the reset finished too early: {response:?}"),
                () = started => {}
            }
        } else {
            let response = reset.send(endpoint).await.unwrap();
            assert_eq!((response.status.as_u16(), &*response.text()), (200, "{\"status\":\"ok\"}\n"));
        }
        let description = format!("end of the reset, client disconnected: {disconnects_early}");
        wait::until_true(&description, wait::SHORT, async || is_healthy(endpoint).await).await;
        assert!(empty().await, "client disconnected: {disconnects_early}");
    }
    kms.create_key().send().await.unwrap();
}

/// Catches a reset that always restarts the nodes, for example after a Region was added or a key was replicated. Also
/// catches deleted keys that remain in the history, or that return when a node restarts from its disk.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_without_a_restart_reaches_the_disks() {
    let dev = Dev::start(&["--ephemeral", "--regions", FIRST_REGION]).await;
    let endpoint = &dev.ready.endpoint;
    run(&dev, &["cluster", "add-region", "eu-west-1", "--nodes", "1"]);
    let kms = sdk::client(endpoint, FIRST_REGION, "test");
    let last_start = || std::fs::read(dev.ready.data().join(FIRST_REGION).join("node-1.start")).unwrap();
    // On a busy machine, a reset may give up waiting for a node and restart them all.
    let key = wait::until("a reset without a restart", wait::LONG, async || {
        let key = sdk::create_replicated_key(&kms, "eu-west-1").await;
        let before = last_start();
        let reset = RawRequest::keyrum_route("POST", "reset");
        assert_eq!(reset.send(endpoint).await.unwrap().status, 200);
        (last_start() == before).then_some(key)
    })
    .await;
    for node in ["us-east-1/1", "us-east-1/2", "us-east-1/3"] {
        run(&dev, &["fault", "kill", node]);
    }
    run(&dev, &["fault", "heal"]);
    let listed = wait::until("a leader", wait::LONG, async || kms.list_keys().send().await.ok()).await;
    assert_eq!(listed.keys(), []);
    assert!(!run(&dev, &["log", "show", "--region", FIRST_REGION]).contains(&key));
}

/// Catches a seeded role that turns every reset into a restart, and a session that outlives such a reset in any Region.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_with_a_seeded_role_ends_sessions_without_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("stack.json");
    let trust =
        json!({ "Effect": "Allow", "Principal": { "Service": "lambda.amazonaws.com" }, "Action": "sts:AssumeRole" });
    let role =
        json!({ "RoleName": "app", "AssumeRolePolicyDocument": { "Version": "2012-10-17", "Statement": [trust] } });
    let template = json!({ "Resources": { "App": { "Type": "AWS::IAM::Role", "Properties": role } } });
    std::fs::write(&file, template.to_string()).unwrap();
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--seed-file", file.to_str().unwrap()]).await;
    let endpoint = &dev.ready.endpoint;
    let last_start = || std::fs::read(dev.ready.data().join(FIRST_REGION).join("node-1.start")).unwrap();

    let error_in = async |region: &str, session: &Credentials| {
        let request = RawRequest::kms("ListKeys", "{}").signed_with(session, (endpoint.as_str(), region, "kms"));
        request.send(endpoint).await.unwrap().json()["__type"].take()
    };
    // The second session's key has the same version as the key that replaces it.
    let mut rewinds = 0;
    wait::until_true("two resets without a restart", wait::LONG, async || {
        let created: Value =
            serde_json::from_str(&run(&dev, &["identity", "create-session", "app", "--json"])).unwrap();
        let [id, secret, token] = ["AccessKeyId", "SecretAccessKey", "SessionToken"]
            .map(|name| created["Credentials"][name].as_str().unwrap());
        let session = Credentials::new(id, secret, Some(token.to_owned()), None, "test");
        assert_eq!(error_in("eu-west-1", &session).await, "AccessDeniedException");

        let before = last_start();
        assert_eq!(RawRequest::keyrum_route("POST", "reset").send(endpoint).await.unwrap().status, 200);
        for region in ["eu-west-1", FIRST_REGION] {
            assert_eq!(error_in(region, &session).await, "UnrecognizedClientException", "{region}");
        }
        rewinds += usize::from(last_start() == before);
        rewinds == 2
    })
    .await;
}

/// Catches errors in the output of a healthy cluster, whose reset overtakes a message between Regions.
#[tokio::test(flavor = "multi_thread")]
async fn resets_log_no_errors() {
    // With persistent data, every reset restarts the nodes.
    let data = tempfile::tempdir().unwrap();
    let dev = Dev::start(&["--nodes", "1", "--data", data.path().to_str().unwrap()]).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    for _ in 0..10 {
        let key = kms.create_key().multi_region(true).send().await.unwrap();
        let replicate = kms.replicate_key().key_id(key.key_metadata.unwrap().key_id);
        replicate.replica_region("eu-west-1").send().await.unwrap();
        let reset = RawRequest::keyrum_route("POST", "reset");
        assert_eq!(reset.send(&dev.ready.endpoint).await.unwrap().status, 200);
    }
    assert!(!dev.output().contains("ERROR"), "{}", dev.output());
}

/// Catches a reset or restore at a terminal that erases lasting data without asking, or despite the answer. Also catches
/// a question about data that need not last.
#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_asks_before_lasting_data_is_erased() {
    let mut terminal = Terminal::new();
    let command = |dev: &Dev, line: &str| {
        let mut command = Command::new(keyrum());
        command.args(line.split(' ')).env("KEYRUM_DATA", dev.ready.data());
        command
    };
    let data = tempfile::tempdir().unwrap();
    let small = ["--nodes", "1", "--regions", FIRST_REGION];
    let dev = Dev::start(&[&small[..], &["--data", data.path().to_str().unwrap()]].concat()).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    let restore = format!("test restore {}", run(&dev, &["test", "snapshot"]).trim());

    for line in [&restore, "test reset", &format!("test reset --endpoint {}", dev.ready.endpoint)] {
        kms.create_key().send().await.unwrap();
        for (reply, is_erased) in [("\n", false), ("yes\n", true)] {
            let mut child = terminal.run(command(&dev, line));
            terminal.expect_text("type yes").await;
            terminal.type_text(reply);
            assert_eq!(child.wait().unwrap().success(), is_erased, "{line}");
            assert_eq!(kms.list_keys().send().await.unwrap().keys().is_empty(), is_erased, "{line}");
        }
    }

    let ephemeral = Dev::start(&[&small[..], &["--ephemeral"]].concat()).await;
    let remote = format!("test reset --endpoint {}", ephemeral.ready.endpoint);
    for (dev, line) in [(&dev, "test reset --yes"), (&ephemeral, "test reset"), (&ephemeral, &remote)] {
        let mut child = terminal.run(command(dev, line));
        terminal.expect_text("the cluster is reset").await;
        assert!(child.wait().unwrap().success());
    }
}
