//! Tests `keyrum dev` the way containers run it: configured by environment variables, and queried by health checks and
//! by tools that expect LocalStack.
#![cfg(target_os = "linux")]

use std::process::{Command, Output};

use keyrum_tests::http::RawRequest;
use keyrum_tests::{Dev, keyrum};
use serde_json::{Value, json};

fn run(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(keyrum());
    let variables = variables.iter().copied();
    command.args(arguments).envs(variables).output().unwrap()
}

/// Returns a GET request for the LocalStack endpoint `/_localstack/<name>`.
fn localstack_request(name: &str) -> RawRequest {
    RawRequest { path: format!("/_localstack/{name}"), ..RawRequest::keyrum_route("GET", name) }
}

/// Catches a port on which nothing responds, and a missing output line, endpoint or init script run that LocalStack
/// users wait for. Also catches a health check that always succeeds.
#[tokio::test(flavor = "multi_thread")]
async fn dev_serves_the_port_and_endpoints_of_localstack() {
    let dir = tempfile::tempdir().unwrap();
    // The init script records the environment in which it runs.
    let script_output = dir.path().join("told");
    let script = format!("echo $AWS_ENDPOINT_URL $AWS_REGION > {}\n", script_output.display());
    std::fs::write(dir.path().join("tell.sh"), script).unwrap();
    // The address is derived from the process ID, so no other test uses it and the fixed port 4566 is free.
    let [.., high, low] = std::process::id().to_be_bytes();
    let address = format!("127.77.{high}.{low}");
    let variables = [
        ("KEYRUM_INIT", dir.path().to_str().unwrap()),
        ("KEYRUM_REGIONS", "ap-south-1"),
        ("KEYRUM_NODES", "1"),
        ("KEYRUM_EPHEMERAL", "true"),
        ("KEYRUM_BIND", &address),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let dev = Dev::start_with(&variables, &["--port", "4566"]).await;
    let main_url = dev.ready.endpoint.clone();
    let localstack_url = format!("http://{address}:4566");
    assert_eq!(dev.ready.nodes().count(), 1);
    assert_eq!(std::fs::read_to_string(script_output).unwrap(), format!("{main_url} ap-south-1\n"));

    // Both ports serve LocalStack's health endpoint and the KMS API.
    for url in [&main_url, &localstack_url] {
        let health = localstack_request("health").send(url).await.unwrap();
        let services =
            json!({ "iam": "running", "kms": "running", "resourcegroupstaggingapi": "running", "sts": "running" });
        assert_eq!((health.status.as_u16(), &health.json()["services"]), (200, &services));
        let created = RawRequest::kms("CreateKey", "{}").send(url).await.unwrap();
        assert_eq!(created.status.as_u16(), 200, "{created:?}");
        let health_check = run(&["health", url], &[]);
        assert!(health_check.status.success(), "{health_check:?}");
    }
    // LocalStack's other readiness signals: the status of the init scripts, the version, and the `Ready.` line.
    let scripts = localstack_request("init/ready").send(&main_url).await.unwrap().json();
    let script = json!({ "stage": "READY", "name": "tell.sh", "state": "SUCCESSFUL" });
    assert_eq!(scripts, json!({ "completed": true, "scripts": [script] }));
    assert_ne!(localstack_request("info").send(&main_url).await.unwrap().json()["version"], Value::Null);
    keyrum_tests::wait::until_true("`Ready.` line", keyrum_tests::wait::LONG, async || {
        dev.output().lines().any(|line| line == "Ready.")
    })
    .await;

    // Without a URL, `keyrum health` takes the address from the environment variables.
    let health_check = run(&["health"], &[("KEYRUM_PORT", "4566"), ("KEYRUM_BIND", &address)]);
    assert!(health_check.status.success(), "{health_check:?}");
    // The health check fails once the cluster is gone.
    drop(dev);
    let health_check = run(&["health", &main_url], &[]);
    assert!(!health_check.status.success(), "{health_check:?}");
    let stderr = String::from_utf8_lossy(&health_check.stderr).into_owned();
    assert!(stderr.contains(&main_url) && stderr.contains("does not respond"), "{stderr}");
}

/// Catches an invalid environment variable that is ignored, or that is reported as a flag which the user never passed.
#[test]
fn invalid_variables_fail_startup() {
    let output = run(&["dev", "--ephemeral"], &[("KEYRUM_PORT", "x")]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("--port was set by KEYRUM_PORT"), "{stderr}");
}
