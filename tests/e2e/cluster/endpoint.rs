//! Tests `keyrum endpoint`, which runs the endpoint for all Regions as a separate process.

use std::process::{Child, Command, Stdio};

use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use rustix::process::{Pid, Signal, kill_process};

/// A `keyrum endpoint` process, which is killed on drop.
struct Endpoint {
    process: Child,
    url: String,
}

impl Endpoint {
    /// Starts the process, and waits until it prints its URL. Its output goes to the file `name` in the cluster's
    /// directory.
    async fn start(mut command: Command, cluster: &Cluster, name: &str) -> Self {
        let printed = cluster.dir().join(name);
        let output = std::fs::File::create(&printed).unwrap();
        command.args(["--port", "0"]).arg("--config");
        command.arg(cluster.config()).stdin(Stdio::null());
        let process = command.stdout(output).spawn().unwrap();
        let url = wait::until("URL of the endpoint", wait::LONG, async || {
            let printed = std::fs::read_to_string(&printed).unwrap();
            let (_, url) = printed.split_once(" at ")?;
            url.split_once(' ').map(|(url, _)| url.to_owned())
        })
        .await;
        Self { process, url }
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Catches an endpoint that needs more than the cluster's directory, sends requests to removed nodes, never discovers
/// added nodes, or does not stop on SIGTERM.
#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_endpoint_follows_membership_changes() {
    let mut spec = ClusterSpec::one_region(3);
    spec.regions.push((SECOND_REGION, 1));
    let cluster = Cluster::up(&spec).await;
    let mut endpoint = Endpoint::start(cluster.keyrum("endpoint", &[]), &cluster, "one").await;
    let other = Endpoint::start(cluster.keyrum("endpoint", &[]), &cluster, "two").await;
    let kms = sdk::client(&endpoint.url, FIRST_REGION, "test");
    let created = kms.create_key().send().await.unwrap();
    let key = created.key_metadata().unwrap().key_id().to_owned();
    let other_client = sdk::client(&other.url, SECOND_REGION, "test");
    other_client.create_key().send().await.unwrap();

    // Replace every node that the endpoint knew at startup.
    for id in 4..=6 {
        cluster.command(&["add", &format!("{FIRST_REGION}/{id}")]).await;
    }
    for id in 1..=3 {
        cluster.command(&["remove", &format!("{FIRST_REGION}/{id}")]).await;
    }
    wait::until_true("response from the new nodes", wait::SHORT, async || {
        kms.describe_key().key_id(&key).send().await.is_ok()
    })
    .await;
    kms.create_key().send().await.unwrap();

    // Another endpoint cannot start on the same port.
    let port = endpoint.url.rsplit_once(':').unwrap().1;
    let config = cluster.config();
    let config = config.to_str().unwrap();
    let args = ["--config", config, "--port", port];
    let port_in_use = cluster.run_keyrum("endpoint", &args).await;
    let stderr = String::from_utf8_lossy(&port_in_use.stderr).into_owned();
    assert!(!port_in_use.status.success() && stderr.contains("choose another port with --port"), "{stderr}");

    // SIGTERM stops one endpoint, and the other keeps serving.
    let pid = Pid::from_child(&endpoint.process);
    kill_process(pid, Signal::TERM).unwrap();
    let ended = wait::until("exit of the endpoint", wait::SHORT, async || endpoint.process.try_wait().unwrap());
    assert!(ended.await.success());
    other_client.create_key().send().await.unwrap();
}
