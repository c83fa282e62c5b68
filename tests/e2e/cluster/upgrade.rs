//! Tests a rolling upgrade under load from the previous release, whose binary `KEYRUM_FORMER_BIN` names.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use aws_sdk_kms::config::Credentials;
use keyrum_node::ports::PortAllocator;
use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::writers::{self, Writers};
use keyrum_tests::{ReadyFile, keyrum, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::drop_in::iam::credentials_in;

const TOPOLOGY: &str = "port = 0\ncredentials = \"any\"\nsnapshot_entries = 10\n[[region]]\nname = \"us-east-1\"\nnodes = [{ id = 1 }, { id = 2 }, { id = 3 }]\n";

/// A child process that is killed on drop.
struct Process(Child);

impl Process {
    /// Starts `program` with the topology file and data directory in `dir`. Its output goes to the file `output_name`
    /// in `dir`.
    fn start(program: &Path, dir: &Path, args: &[&str], output_name: &str) -> Self {
        let output = std::fs::File::create(dir.join(output_name)).unwrap();
        let mut command = Command::new(program);
        command.args(args).arg("--config");
        command.arg(dir.join("topology.toml")).arg("--data");
        command.arg(dir.join("data")).stdin(Stdio::null());
        command.stdout(output.try_clone().unwrap()).stderr(output);
        Self(command.spawn().unwrap())
    }

    async fn stop(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        let ended = async || self.0.try_wait().unwrap();
        assert!(wait::until("exit", wait::LONG, ended).await.success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the status that a node reports, or `None` if the node does not respond.
fn status(dir: &Path, node: &str) -> Option<Value> {
    let mut command = Command::new(keyrum());
    command.args(["cluster", "status", "--json", "--data"]);
    let output = command.arg(dir.join("data")).output().unwrap();
    let lines: Vec<Value> = serde_json::from_slice(&output.stdout).ok()?;
    let line = lines.into_iter().find(|line| line["node"] == node)?;
    Some(line["status"].clone()).filter(|status| !status.is_null())
}

/// Creates a stopped cluster, and returns its addresses with their reservation.
async fn create_cluster(previous_binary: &Path, dir: &Path, topology: &str) -> (ReadyFile, PortAllocator) {
    std::fs::write(dir.join("topology.toml"), topology).unwrap();
    // The previous release creates the data directory. The nodes then run as separate processes, so that each can be
    // restarted with another binary.
    let ready = dir.join("ready.json");
    let args = ["cluster", "up", "--ready-file", ready.to_str().unwrap()];
    let up = Process::start(previous_binary, dir, &args, "up");
    let read = async || serde_json::from_slice(&std::fs::read(&ready).ok()?).ok();
    let ready: ReadyFile = wait::until("ready file", wait::LONG, read).await;
    up.stop().await;
    let ports = ready.reserve_ports().await;
    (ready, ports)
}

/// Starts the endpoint, and returns it with its URL.
async fn start_endpoint(dir: &Path) -> (Process, String) {
    let endpoint = Process::start(keyrum(), dir, &["endpoint"], "endpoint");
    let url = wait::until("URL of the endpoint", wait::LONG, async || {
        let printed = std::fs::read_to_string(dir.join("endpoint")).unwrap();
        let (_, url) = printed.split_once(" at ")?;
        url.split_once(' ').map(|(url, _)| url.to_owned())
    });
    (endpoint, url.await)
}

/// Sends an IAM request as the root user. `form` is the action, followed by the parameters.
async fn call_iam(url: &str, form: &str) -> RawResponse {
    let root = Credentials::new("test", "test", None, None, "tests");
    let request = RawRequest::sts(format!("Version=2010-05-08&Action={form}"));
    request.signed_with(&root, (url, FIRST_REGION, "iam")).send(url).await.unwrap()
}

/// Catches a release whose nodes cannot work with nodes of the previous release, or lose their data.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_are_upgraded_one_after_the_other() {
    upgrade_under_load(None).await;
}

/// Catches a leader that sends a slow follower messages which the previous release cannot read.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_are_upgraded_beside_a_slow_follower() {
    upgrade_under_load(Some(3)).await;
}

/// Runs `keyrum fault` with these words.
fn inject_fault(dir: &Path, words: &[&str]) {
    let output = Command::new(keyrum()).arg("fault").args(words).arg("--data").arg(dir.join("data")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Upgrades three nodes under load. The disk of `slow_node` is slow whenever that node has caught up.
async fn upgrade_under_load(slow_node: Option<u64>) {
    let Some(previous_binary) = std::env::var_os("KEYRUM_FORMER_BIN").map(PathBuf::from) else {
        keyrum_prerequisites::Prerequisite::Released.skip();
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let topology = format!("test_clock = {}\n{TOPOLOGY}", slow_node.is_some());
    let (_, _ports) = create_cluster(&previous_binary, dir, &topology).await;
    let slow_down = |id: u64| {
        if slow_node == Some(id) {
            inject_fault(dir, &["slow-disk", "80ms", &format!("{FIRST_REGION}/{id}")]);
        }
    };

    let start = |program: &Path, id: u64| {
        let id = id.to_string();
        let args = ["node", "--region", FIRST_REGION, "--node", id.as_str()];
        Process::start(program, dir, &args, &format!("node-{id}"))
    };
    let nodes: Vec<_> = (1..=3).map(|id| start(&previous_binary, id)).collect();
    let (_endpoint, url) = start_endpoint(dir).await;
    let kms = [sdk::client(&url, FIRST_REGION, "test")];
    wait::until_true("response from the endpoint", wait::LONG, async || {
        kms[0].list_keys().limit(1).send().await.is_ok()
    })
    .await;
    let writer_count = 2;
    let writers = Writers::start("upgrade", writer_count, &kms);
    let wait_for_writes = async || {
        let until = writers.acknowledged() + 50;
        let enough = async || writers.acknowledged() >= until;
        wait::until_true("acknowledged writes", wait::LONG, enough).await;
    };
    wait_for_writes().await;
    (1..=3).for_each(slow_down);

    // Each node misses enough writes to need a snapshot: the first gets it from an old leader, and the old node that
    // restarts last gets it from a new one.
    let mut nodes: BTreeMap<_, _> = (1..).zip(nodes).collect();
    for (id, program) in [(1, keyrum()), (2, keyrum()), (3, &previous_binary), (3, keyrum())] {
        nodes.remove(&id).unwrap().stop().await;
        wait_for_writes().await;
        let applied = |id| status(dir, &format!("{FIRST_REGION}/{id}"))?["applied"].as_u64();
        let peer = id % 3 + 1;
        let peer_index = wait::until("status of a peer", wait::LONG, async || applied(peer)).await;
        nodes.insert(id, start(program, id));
        let caught_up = async || applied(id) >= Some(peer_index);
        wait::until_true("catch-up of the restarted node", wait::LONG, caught_up).await;

        slow_down(id);
        wait_for_writes().await;
        let peer_index = wait::until("status of a peer", wait::LONG, async || applied(peer)).await;
        wait::until_true("progress of the restarted node", wait::LONG, async || applied(id) >= Some(peer_index)).await;
    }
    let histories = writers.stop().await;
    let violations = writers::check(&kms[0], &histories).await;
    writers::assert_no_violations("after the upgrade", &violations);
}

/// Catches an IAM write that blocks the channel to an older Region, or that is rejected although that Region can read it.
#[tokio::test(flavor = "multi_thread")]
async fn identities_reach_a_region_that_is_not_upgraded() {
    let Some(previous_binary) = std::env::var_os("KEYRUM_FORMER_BIN").map(PathBuf::from) else {
        keyrum_prerequisites::Prerequisite::Released.skip();
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let regions =
        [FIRST_REGION, SECOND_REGION].map(|name| format!("[[region]]\nname = '{name}'\nnodes = [{{ id = 1 }}]\n"));
    let topology = format!("port = 0\ncredentials = 'any'\n{}", regions.concat());
    let (_, _ports) = create_cluster(&previous_binary, dir, &topology).await;
    let start = |program, region| Process::start(program, dir, &["node", "--region", region, "--node", "1"], region);
    let level = async |region: &str| {
        wait::until("the node's own feature level", wait::LONG, async || {
            let status = status(dir, &format!("{region}/1"))?;
            let level = status["feature_level"].as_u64()?;
            (status["ready"] == true && status["supported_feature_level"] == level).then_some(level)
        })
        .await
    };
    let _first = start(keyrum(), FIRST_REGION);
    let second = start(&previous_binary, SECOND_REGION);
    level(FIRST_REGION).await;
    level(SECOND_REGION).await;
    let (_endpoint, url) = start_endpoint(dir).await;
    let iam = async |form: &str| call_iam(&url, form).await;
    let is_delivered = async || status(dir, "us-east-1/1").is_some_and(|status| status["channels"][0]["waiting"] == 0);

    let group = iam("CreateGroup&GroupName=early").await;
    assert_eq!(group.status, 200, "{}", group.text());
    assert_eq!(iam("CreateUser&UserName=ada").await.status, 200);
    wait::until_true("the user's delivery", wait::LONG, is_delivered).await;

    second.stop().await;
    let _second = start(keyrum(), SECOND_REGION);
    level(SECOND_REGION).await;
    assert_eq!(iam("CreateGroup&GroupName=late").await.status, 200);
    wait::until_true("the group's delivery", wait::LONG, is_delivered).await;
}

/// Waits until the first Region's three nodes are ready at the same log index, asserts that their states are equal, and
/// returns the status of one.
async fn agreed_status(dir: &Path) -> Value {
    let mut statuses = wait::until("three ready nodes at one log index", wait::LONG, async || {
        let all: Vec<_> = (1..=3).map(|id| status(dir, &format!("{FIRST_REGION}/{id}"))).collect::<Option<_>>()?;
        all.iter().all(|one| one["ready"] == true && one["applied"] == all[0]["applied"]).then_some(all)
    })
    .await;
    assert!(
        statuses.iter().all(|one| !one["digest"].is_null() && one["digest"] == statuses[0]["digest"]),
        "{statuses:#?}"
    );
    statuses.remove(0)
}

/// Catches old and new nodes that apply a user's command differently, or that copy its caller differently into a message.
#[tokio::test(flavor = "multi_thread")]
async fn a_users_writes_keep_old_and_new_nodes_equal() {
    let Some(previous_binary) = std::env::var_os("KEYRUM_FORMER_BIN").map(PathBuf::from) else {
        keyrum_prerequisites::Prerequisite::Released.skip();
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let topology =
        format!("test_clock = true\n{TOPOLOGY}[[region]]\nname = '{SECOND_REGION}'\nnodes = [{{ id = 1 }}]\n");
    let (ready, _ports) = create_cluster(&previous_binary, dir, &topology).await;
    let start = |program: &Path, region, id: &str| {
        Process::start(program, dir, &["node", "--region", region, "--node", id], &format!("{region}-{id}"))
    };

    // Node 1 is upgraded first, and receives all requests.
    let _second_region = start(&previous_binary, SECOND_REGION, "1");
    let mut upgraded = vec![start(keyrum(), FIRST_REGION, "1")];
    let old_nodes = ["2", "3"].map(|id| (id, start(&previous_binary, FIRST_REGION, id)));
    agreed_status(dir).await;
    let url = &ready.regions[FIRST_REGION].nodes[0].api;
    let iam = async |form: &str| {
        let response = call_iam(url, &format!("{form}&UserName=ada")).await;
        assert_eq!(response.status, 200, "{}", response.text());
        response.text()
    };

    let in_team = json!({"StringEquals": {"aws:PrincipalTag/team": "a"}});
    let statement = json!({"Effect": "Allow", "Action": "*", "Resource": "*", "Condition": in_team});
    let policy = json!({"Version": "2012-10-17", "Statement": statement});
    iam("CreateUser&Tags.member.1.Key=team&Tags.member.1.Value=a").await;
    iam(&format!("PutUserPolicy&PolicyName=team&PolicyDocument={policy}")).await;
    let ada = credentials_in(&iam("CreateAccessKey").await);
    let kms = async |operation, body: Value| {
        RawRequest::kms(operation, body.to_string())
            .signed_with(&ada, (url, FIRST_REGION, "kms"))
            .send(url)
            .await
            .unwrap()
    };

    // Some of these commands reach the log after their caller has changed.
    for round in 0..20 {
        let retag = format!("TagUser&Tags.member.1.Key=round&Tags.member.1.Value={round}");
        let (_, created) = tokio::join!(iam(&retag), kms("CreateKey", json!({})));
        assert_eq!(created.status, 200, "{}", created.text());
    }

    // The hung disk keeps the move's message queued for the rest of the upgrade.
    let key = kms("CreateKey", json!({"MultiRegion": true})).await.json()["KeyMetadata"]["KeyId"].clone();
    assert_eq!(kms("ReplicateKey", json!({"KeyId": key, "ReplicaRegion": SECOND_REGION})).await.status, 200);
    let is_delivered = |node| status(dir, node).is_some_and(|status| status["channels"][0]["waiting"] == 0);
    wait::until_true("the replica", wait::LONG, async || is_delivered("eu-west-1/1") && is_delivered("us-east-1/1"))
        .await;
    inject_fault(dir, &["hung-disk", "eu-west-1/1"]);
    let moved = kms("UpdatePrimaryRegion", json!({"KeyId": key, "PrimaryRegion": SECOND_REGION})).await;
    assert_eq!(moved.header("x-keyrum-outcome"), Some("unknown"), "{}", moved.text());

    for (id, node) in old_nodes {
        assert_eq!(agreed_status(dir).await["channels"][0]["waiting"], 1);
        node.stop().await;
        upgraded.push(start(keyrum(), FIRST_REGION, id));
        agreed_status(dir).await;
        assert_eq!(kms("CreateKey", json!({})).await.status, 200);
    }

    inject_fault(dir, &["heal"]);
    wait::until_true("the move and the new feature level", wait::LONG, async || {
        let status = agreed_status(dir).await;
        let described = kms("DescribeKey", json!({"KeyId": key})).await.text();
        status["feature_level"] == status["supported_feature_level"] && described.contains("REPLICA")
    })
    .await;
}
