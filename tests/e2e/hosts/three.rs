//! Tests two Regions on three hosts, where each host runs one node of each Region. This module has the shared setup,
//! and the tests for host failures and operator mistakes.
//!
//! The first host creates the cluster. Each other host gets a *bundle*: a file with the keys and certificates for its
//! nodes, which is unpacked with a secret code. Hosts are numbered from 1, so host 1 is `hosts[0]`.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use aws_sdk_kms::Client;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::writers::{self, Writers};
use keyrum_tests::{keyrum, wait};
use tempfile::TempDir;

use crate::hosts::REGIONS;
use crate::hosts::net::{Host, create_network, enter_private_network, run_command};

/// The hosts' addresses in the topology file: an IPv4 address, a host name and an IPv6 address.
const ADDRESSES: [&str; 3] = ["10.77.0.1", "two.example", "fd77::3"];

mod certs_and_regions;
mod disaster;
mod distant;
mod key_copies;
mod races;
mod replacement;

/// The three hosts of a test, and the directory with their topology file and bundles.
struct Site {
    hosts: Vec<Host>,
    /// Declared last so that it is dropped last, because the hosts' disks are mounted in it.
    dir: TempDir,
}

/// Returns the topology file, with `third` as the address of the third host.
fn topology(third: &str) -> String {
    let mut text = "credentials = \"any\"\nanybody_on_the_network = true\ntest_clock = true\n".to_owned();
    for (index, region) in REGIONS.iter().enumerate() {
        text += &format!("[[region]]\nname = \"{region}\"\nnodes = [\n");
        for (id, address) in (1..).zip([ADDRESSES[0], ADDRESSES[1], third]) {
            let [api, peer, admin] = [4601, 4701, 4801].map(|port| port + index);
            text +=
                &format!("  {{ id = {id}, address = \"{address}\", api = {api}, peer = {peer}, admin = {admin} }},\n");
        }
        text += "]\n";
    }
    text
}

/// Runs `keyrum` with the line `input` on its standard input.
fn run_keyrum(args: &[&str], input: &str) -> Output {
    let command =
        Command::new(keyrum()).args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = command.unwrap();
    // A command that reads no input may have exited already.
    let _ = writeln!(child.stdin.take().unwrap(), "{input}");
    child.wait_with_output().unwrap()
}

/// Runs `keyrum` like [`run_keyrum`], asserts that it succeeds, and returns its standard output.
fn run_ok(args: &[&str], input: &str) -> String {
    let output = run_keyrum(args, input);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

impl Site {
    /// Creates the network and the hosts, and installs each host's bundle. Starts no node.
    fn new() -> Self {
        create_network();
        let dir = tempfile::tempdir().unwrap();
        let hosts = (1..=3).map(|number| Host::new(number, dir.path()));
        let site = Self { hosts: hosts.collect(), dir };
        site.set_second_host_address("10.77.0.2");
        run_command(&format!("mount --bind {} /etc/hosts", site.path("hosts").display()));
        std::fs::write(site.config(), topology(ADDRESSES[2])).unwrap();
        let [first_data, config] = [&site.hosts[0].data, &site.config()].map(|path| path_string(path));
        for host in &site.hosts[1..] {
            let file = path_string(&site.bundle(host.number));
            let nodes = REGIONS.map(|region| format!("{region}/{}", host.number));
            let code = run_ok(
                &[
                    "cluster",
                    "bundle",
                    &nodes[0],
                    &nodes[1],
                    "--output",
                    &file,
                    "--config",
                    &config,
                    "--data",
                    &first_data,
                ],
                "",
            );
            std::fs::write(site.path(&format!("code{}", host.number)), code).unwrap();
            site.unpack(host.number, &host.data);
        }
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn config(&self) -> PathBuf {
        self.path("three.toml")
    }

    fn bundle(&self, host: usize) -> PathBuf {
        self.path(&format!("host{host}.bundle"))
    }

    fn unpack(&self, host: usize, to: &Path) {
        let code = std::fs::read_to_string(self.path(&format!("code{host}"))).unwrap();
        let (file, to) = (path_string(&self.bundle(host)), path_string(to));
        run_ok(&["cluster", "unpack", &file, "--data", &to], code.trim());
    }

    /// Makes the second host's name resolve to `address`. The file is rewritten in place, because it is bind-mounted at
    /// `/etc/hosts`.
    fn set_second_host_address(&self, address: &str) {
        std::fs::write(self.path("hosts"), format!("{address} two.example\n")).unwrap();
    }

    fn start(&mut self, host: usize) {
        let config = self.config();
        self.hosts[host - 1].start(&config);
    }

    /// Returns a client for each host's node of a Region. `region` is an index into `REGIONS`.
    fn clients(region: usize) -> Vec<Client> {
        let client = |host| {
            let url = format!("http://{host}:{}", 4601 + region);
            sdk::client(&url, REGIONS[region], "test")
        };
        ["10.77.0.1", "10.77.0.2", "[fd77::3]"].map(client).into()
    }
}

fn path_string(path: &Path) -> String {
    path.to_str().unwrap().to_owned()
}

/// Waits until the Region has a leader, by sending a write that the state machine rejects.
async fn wait_for_leader(clients: &[Client]) {
    wait::until_true("leader", wait::LONG, async || {
        let call = clients[0].create_alias().alias_name("alias/none");
        // The key ID must be well-formed, or the receiving node would reject the request without a leader.
        let call = call.target_key_id("00000000-0000-4000-8000-000000000000");
        let response = call.send().await.map_err(sdk::classify_error);
        matches!(response, Err(sdk::SdkFailure::Service(code, _)) if code == "NotFoundException")
    })
    .await;
}

/// Waits until a node serves a linearizable read.
async fn wait_until_serving(client: &Client) {
    wait::until_true("response from the node", wait::LONG, async || client.list_keys().limit(1).send().await.is_ok())
        .await;
}

/// Waits until a node's output on `host` contains `expected`.
async fn wait_for_output(host: &Host, node: &str, expected: &str) {
    wait::until_ok(wait::SHORT, async || {
        let output = host.node_output(node);
        let found = output.contains(expected).then_some(());
        found.ok_or_else(|| format!("{expected:?} in: {output}"))
    })
    .await;
}

/// Waits until 100 more writes are acknowledged.
async fn wait_for_writes(writers: &Writers) {
    let until = writers.acknowledged() + 100;
    let goal_reached = async || writers.acknowledged() >= until;
    wait::until_true("acknowledged writes", wait::LONG, goal_reached).await;
}

/// Catches a Region that bootstraps without all of its nodes, and requests or acknowledged writes that are lost when
/// one host loses power, is partitioned or has a full disk. Also catches a host that its peers cannot find at its new
/// address.
#[test]
fn the_cluster_survives_the_loss_of_any_host() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(lose_hosts());
    }
}

async fn lose_hosts() {
    let mut site = Site::new();
    // A Region bootstraps only once its third node is online too.
    site.start(1);
    site.start(2);
    let waiting_message = "all of its nodes to be online at the same time: cannot reach node 3: [fd77::3]:4701";
    wait_for_output(&site.hosts[0], "us-east-1/1", waiting_message).await;
    site.start(3);
    let clients = [0, 1].map(Site::clients);
    for clients in &clients {
        wait_for_leader(clients).await;
    }
    let writer_count = 3;
    let writers = [0, 1].map(|region| Writers::start(REGIONS[region], writer_count, &clients[region]));
    let wait_for_all_writers = async || {
        for writers in &writers {
            wait_for_writes(writers).await;
        }
    };
    wait_for_all_writers().await;
    // The third host's disk fills up.
    let filler = site.hosts[2].fill_disk();
    let node = "us-east-1/3";
    wait::until_true("report of the full disk", wait::LONG, async || {
        site.hosts[2].node_output(node).contains("it restarts automatically once")
    })
    .await;
    wait_for_all_writers().await;
    std::fs::remove_file(filler).unwrap();
    wait_for_output(&site.hosts[2], node, "node us-east-1/3 has restarted").await;

    // The first host loses power.
    site.hosts[0].cut_power();
    wait_for_all_writers().await;
    site.start(1);
    wait_until_serving(&clients[0][0]).await;

    // The second host is partitioned.
    site.hosts[1].isolate();
    wait_for_all_writers().await;
    // Change the host's IP address, so that peers can only find it by resolving its name again.
    site.hosts[1].run_inside("ip addr del 10.77.0.2/24 dev eth0");
    site.hosts[1].run_inside("ip addr add 10.77.0.22/24 dev eth0");
    site.set_second_host_address("10.77.0.22");
    site.hosts[1].run_inside("nft delete table inet cut");
    let moved = sdk::client("http://10.77.0.22:4601", FIRST_REGION, "test");
    wait_until_serving(&moved).await;
    // Without the third host, the quorum depends on the host that has moved.
    site.hosts[2].cut_power();
    wait_for_all_writers().await;
    for (writers, clients) in writers.into_iter().zip(&clients) {
        let histories = writers.stop().await;
        let violations = writers::check(&clients[0], &histories).await;
        writers::assert_no_violations("after three faults", &violations);
    }
}

/// Catches operator mistakes that go unreported or cause damage: another host's address, a port in use, a name that
/// does not resolve, a wrong clock, a node that returns without its data, and a node that runs on two hosts.
#[test]
fn operator_mistakes_are_reported() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(make_mistakes());
    }
}

async fn make_mistakes() {
    let mut site = Site::new();
    let (config, wrong_config) = (site.config(), site.path("wrong.toml"));
    // Configure a host name that does not resolve.
    std::fs::write(&wrong_config, topology("nowhere.test")).unwrap();
    site.hosts[0].start(&wrong_config);
    let lookup = "nowhere.test:4701: failed to lookup address";
    wait_for_output(&site.hosts[0], "us-east-1/1", lookup).await;
    site.hosts[0].cut_power();
    // Start the second host with a clock that is ten minutes ahead.
    site.hosts[1].clock_ahead_seconds = 600;
    for host in 1..=3 {
        site.start(host);
    }
    wait_for_leader(&Site::clients(0)).await;
    if site.hosts[1].can_shift_clock() {
        let ahead = "s ahead of the clocks of the other nodes";
        wait_for_output(&site.hosts[1], "us-east-1/2", ahead).await;
        let first_data = path_string(&site.hosts[0].data);
        let status = run_ok(&["cluster", "status", "--data", &first_data], "");
        assert!(status.contains("ahead of"), "{status}");
    }
    site.hosts[1].clock_ahead_seconds = 0;

    // The console address that a node prints works on its own host, and only there.
    wait_for_output(&site.hosts[2], "us-east-1/3", "its console is ").await;
    let printed = site.hosts[2].node_output("us-east-1/3");
    let (_, url) = printed.rsplit_once("its console is ").unwrap();
    let (url, _) = url.split_once(' ').unwrap();
    assert!(site.hosts[2].get(url).contains(" 200 "), "{url}");
    assert!(site.hosts[0].get(url).contains(" 403 "), "{url}");

    // Configure a port that another node on the host already uses.
    let ports = topology(ADDRESSES[2]).replace("api = 4601", "api = 4699").replace("api = 4602", "api = 4601");
    std::fs::write(&wrong_config, ports).unwrap();
    let second_data = site.hosts[1].data.clone();
    site.hosts[1].cut_power();
    site.hosts[1].start_node("us-east-1/2", &config, &second_data);
    wait_until_serving(&Site::clients(0)[1]).await;
    site.hosts[1].start_node("eu-west-1/2", &wrong_config, &second_data);
    wait_for_output(&site.hosts[1], "eu-west-1/2", "free the port").await;
    site.hosts[1].cut_power();
    site.start(2);

    // Start a node on a host that does not have the node's address.
    let third_data = site.hosts[2].data.clone();
    site.hosts[1].start_node("us-east-1/3", &config, &third_data);
    let wrong_host_error = "fd77::3, which is not an address of this host";
    wait_for_output(&site.hosts[1], "us-east-1/3", wrong_host_error).await;

    // Start a second copy of a node, with its data, on another host.
    let copy = site.path("copy");
    site.hosts[2].cut_power();
    run_command(&format!("cp -r {} {}", third_data.display(), copy.display()));
    let bound = topology(ADDRESSES[2]).replace("address = \"fd77::3\"", "address = \"fd77::3\", bind = \"10.77.0.22\"");
    std::fs::write(&wrong_config, bound).unwrap();
    site.start(3);
    wait_until_serving(&Site::clients(0)[2]).await;
    site.hosts[0].run_inside("ip addr add 10.77.0.22/24 dev eth0");
    site.hosts[0].start_node("us-east-1/3", &wrong_config, &copy);
    let duplicate_error = "us-east-1/3 was also started on another host";
    wait_for_output(&site.hosts[2], "us-east-1/3", duplicate_error).await;
    site.hosts[0].cut_power();
    site.hosts[2].cut_power();
    site.start(1);

    // A node that is reinstalled from its old bundle has lost the record of its votes.
    std::fs::remove_dir_all(&third_data).unwrap();
    site.unpack(3, &third_data);
    site.start(3);
    let no_data_error = "node 3 is a voter in its Region but has no data";
    wait_for_output(&site.hosts[2], "us-east-1/3", no_data_error).await;

    // Start a node that is already running on its host.
    let first = site.hosts[0].data.clone();
    site.hosts[0].start_node("us-east-1/1", &config, &first);
    wait_for_output(&site.hosts[0], "us-east-1/1", "in use").await;
    // After all these mistakes, the Region still accepts writes.
    let writers = Writers::start("after", 1, &Site::clients(0)[..1]);
    wait_for_writes(&writers).await;
    let histories = writers.stop().await;
    assert_eq!(histories[0].violations, [""; 0]);
}
