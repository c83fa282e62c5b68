//! Tests that an operator can replace a host and run commands from any host.

use std::process::Child;

use serde_json::Value;

use super::*;

/// A `keyrum endpoint` process, which is killed on drop.
struct Endpoint(Child);

impl Endpoint {
    /// Starts an endpoint on the bridge, outside the hosts, with the data directory of `host`.
    fn start(site: &Site, host: usize) -> Self {
        let mut command = Command::new(keyrum());
        command.args(["endpoint", "--bind", "10.77.0.254", "--config"]);
        command.arg(site.config()).arg("--data");
        let command = command.arg(&site.hosts[host - 1].data);
        Self(command.stdin(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Catches commands and endpoints that need the host on which the cluster was created, a host that cannot be replaced
/// under load, and a replaced host that returns and rejoins the Raft group.
#[test]
fn a_host_is_replaced_from_any_other() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(replace_a_host());
    }
}

async fn replace_a_host() {
    let mut site = Site::new();
    for host in 1..=3 {
        site.start(host);
    }
    let clients = [0, 1].map(Site::clients);
    for clients in &clients {
        wait_for_leader(clients).await;
    }
    let _endpoint = Endpoint::start(&site, 2);
    let kms = [sdk::client("http://10.77.0.254:4599", FIRST_REGION, "test")];
    wait_for_leader(&kms).await;
    let writers = Writers::start("replace", 3, &kms);
    wait_for_writes(&writers).await;

    let data = |site: &Site, host: usize| path_string(&site.hosts[host - 1].data);
    let [first_data, second_data] = [1, 2].map(|host| data(&site, host));
    run_ok(&["clock", "advance", "1d", "--data", &second_data], "");
    // The third host fails. The status shows its two nodes as unreachable, with the reason.
    site.hosts[2].cut_power();
    let status = run_ok(&["cluster", "status", "--json", "--data", &second_data], "");
    let lines: Vec<Value> = serde_json::from_str(&status).unwrap();
    let silent = lines.iter().filter(|line| line["process"] == "silent");
    let silent: Vec<_> = silent.map(|line| (&line["node"], &line["said"])).collect();
    assert_eq!(silent.len(), 2, "{silent:?}");
    let reason = silent[1].1.as_str().unwrap();
    assert!(reason.contains("[fd77::3]:4801 does not respond"), "{reason}");

    // Replace its node in the first Region with a node on a fourth host.
    run_ok(&["cluster", "remove", "us-east-1/3", "--data", &second_data], "");
    let add = ["cluster", "add", "us-east-1/4", "--data", &second_data];
    let without_address = run_keyrum(&add, "");
    let stderr = String::from_utf8_lossy(&without_address.stderr);
    assert!(stderr.contains("--address HOST"), "{stderr}");
    let add_with_address = [&add[..], &["--address", "10.77.0.4"]].concat();
    assert!(run_ok(&add_with_address, "").contains("is not running yet"));
    let mut fourth = Host::new(4, site.dir.path());
    let (file, fourth_data) = (path_string(&site.bundle(4)), path_string(&fourth.data));
    let bundle = ["cluster", "bundle", "us-east-1/4", "--output", &file, "--data", &first_data];
    let bundled = run_keyrum(&bundle, "");
    let [code, notices] = [bundled.stdout, bundled.stderr].map(|text| String::from_utf8(text).unwrap());
    assert!(bundled.status.success() && !notices.contains("already assigned"), "{notices}");
    run_ok(&["cluster", "unpack", &file, "--data", &fourth_data], code.trim());
    let config = site.config();
    fourth.start_node("us-east-1/4", &config, &fourth.data.clone());
    // Rerunning `cluster add` promotes the node once it runs.
    wait::until_true("the promotion of the new node", wait::LONG, async || run_ok(&add, "").contains("is now a voter"))
        .await;
    wait_for_writes(&writers).await;
    // Without the first host, the quorum depends on the new host.
    site.hosts[0].cut_power();
    wait_for_writes(&writers).await;
    site.start(1);

    // The replaced host returns, and its node must not rejoin.
    site.start(3);
    wait::until_true("the replaced node's report of its removal", wait::LONG, async || {
        let node_log = site.hosts[2].node_output("us-east-1/3");
        node_log.contains("was removed from the cluster")
    })
    .await;
    wait_for_writes(&writers).await;
    let histories = writers.stop().await;
    let violations = writers::check(&kms[0], &histories).await;
    writers::assert_no_violations("after a host was replaced", &violations);
}
