//! Tests that a command acts on the state that it checked: beside a partitioned or silent node, beside another command,
//! and in a rerun.

mod guards;
mod table;
mod test_controls;

use std::path::PathBuf;
use std::process::{Command, Stdio};

use keyrum_runtime::Blocking;
use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::sdk::{FIRST_REGION as US, SECOND_REGION as EU};
use keyrum_tests::{Cluster, ClusterSpec, ReadyFile, combined_output, keyrum, wait};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Runs commands and KMS requests against one cluster.
struct Operator {
    endpoint: String,
    data: PathBuf,
    /// The commands' working directory.
    dir: TempDir,
}

/// Starts a cluster with these Regions, each with its number of nodes.
async fn start(regions: &[(&'static str, u64)]) -> (Cluster, Operator) {
    let cluster = Cluster::up(&ClusterSpec { regions: regions.to_vec(), ..ClusterSpec::one_region(1) }).await;
    let operator = Operator::of(cluster.ready());
    (cluster, operator)
}

impl Operator {
    fn of(ready: &ReadyFile) -> Self {
        Self { endpoint: ready.endpoint.clone(), data: ready.data(), dir: tempfile::tempdir().unwrap() }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(keyrum());
        command.args(line.split(' ')).arg("--data").arg(&self.data).current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    /// Returns a command's standard output if it succeeds, and otherwise all of its output.
    async fn try_run(&self, line: &str) -> Result<String, String> {
        let mut command = self.command(line);
        let output = Blocking::Threads.run(move || command.output().unwrap()).await;
        if output.status.success() {
            Ok(String::from_utf8(output.stdout).unwrap())
        } else {
            Err(combined_output(&output))
        }
    }

    async fn run(&self, line: &str) -> String {
        self.try_run(line).await.unwrap_or_else(|output| panic!("{line}: {output}"))
    }

    async fn assert_fails(&self, line: &str, cause: &str) {
        let result = self.try_run(line).await;
        assert!(result.as_ref().is_err_and(|output| output.contains(cause)), "{line}: {result:?}");
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json")).await).unwrap()
    }

    /// Clears all faults, and waits until the cluster passes its check.
    async fn heal(&self) {
        self.run("fault heal").await;
        wait::until_ok(wait::LONG, async || self.try_run("cluster status --check").await).await;
    }

    /// Returns by how many days a Region's clock has been advanced.
    async fn days_ahead(&self, region: &str) -> u64 {
        let nodes = self.json("cluster status").await;
        let statuses = nodes.as_array().unwrap().iter().map(|node| &node["status"]);
        let offsets = statuses.filter(|status| status["region"] == region).map(|status| &status["clock_offset_ms"]);
        offsets.filter_map(Value::as_u64).max().unwrap() / 86_400_000
    }

    async fn active_version(&self, region: &str) -> Value {
        self.json("domain-key status").await[region]["seals"].clone()
    }

    async fn try_call(&self, region: &str, operation: &str, body: &Value) -> RawResponse {
        let request = RawRequest::kms(operation, body.to_string()).with_dummy_signature("test", region);
        request.send(&self.endpoint).await.unwrap()
    }

    /// Repeats a KMS request while the Region is unavailable. It must then succeed.
    async fn call(&self, region: &str, operation: &str, body: Value) -> Value {
        let response = wait::until_ok(wait::LONG, async || {
            let response = self.try_call(region, operation, &body).await;
            if response.status.is_server_error() { Err(response.text()) } else { Ok(response) }
        })
        .await;
        assert!(response.status.is_success(), "{operation}: {}", response.text());
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    /// Creates a key, and returns its ID.
    async fn create_key(&self, region: &str, request: Value) -> Value {
        self.call(region, "CreateKey", request).await["KeyMetadata"]["KeyId"].clone()
    }

    async fn replicated_key(&self, primary: &str, replica: &str) -> Value {
        let key = self.create_key(primary, json!({ "MultiRegion": true })).await;
        self.call(primary, "ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": replica })).await;
        self.run("test settle").await;
        key
    }

    /// Encrypts with a key, and returns the request that decrypts the result.
    async fn encrypt(&self, region: &str, key: &Value) -> Value {
        let encrypted = self.call(region, "Encrypt", json!({ "KeyId": key, "Plaintext": "aGk=" })).await;
        json!({ "CiphertextBlob": encrypted["CiphertextBlob"] })
    }

    async fn schedule_deletion(&self, region: &str, key: &Value) {
        self.call(region, "ScheduleKeyDeletion", json!({ "KeyId": key, "PendingWindowInDays": 7 })).await;
    }
}
