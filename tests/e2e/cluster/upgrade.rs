//! Tests a rolling upgrade under load from an earlier release, whose binary `KEYRUM_FORMER_BIN` names.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::writers::{self, Writers};
use keyrum_tests::{keyrum, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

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

async fn create_cluster(previous_binary: &Path, dir: &Path, topology: &str) {
    std::fs::write(dir.join("topology.toml"), topology).unwrap();
    // The previous release creates the data directory. The nodes then run as separate processes, so that each can be
    // restarted with another binary.
    let ready = dir.join("ready.json");
    let args = ["cluster", "up", "--ready-file", ready.to_str().unwrap()];
    let up = Process::start(previous_binary, dir, &args, "up");
    wait::until_true("ready file", wait::LONG, async || ready.exists()).await;
    up.stop().await;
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

/// Catches a release whose nodes cannot work with nodes of the previous release, or lose their data.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_are_upgraded_one_after_the_other() {
    let Some(previous_binary) = std::env::var_os("KEYRUM_FORMER_BIN").map(PathBuf::from) else {
        keyrum_prerequisites::Prerequisite::Released.skip();
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    create_cluster(&previous_binary, dir, TOPOLOGY).await;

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
        wait_for_writes().await;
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
    create_cluster(&previous_binary, dir, &topology).await;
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
    let has_groups = level(SECOND_REGION).await >= 15;
    let (_endpoint, url) = start_endpoint(dir).await;
    let iam = async |form: &str| {
        let root = aws_sdk_kms::config::Credentials::new("test", "test", None, None, "tests");
        let request = RawRequest::sts(format!("Version=2010-05-08&Action={form}"));
        let request = request.signed_with(&root, (&url, FIRST_REGION, "iam"));
        request.send(&url).await.unwrap()
    };
    let is_delivered = async || status(dir, "us-east-1/1").is_some_and(|status| status["channels"][0]["waiting"] == 0);

    let group = iam("CreateGroup&GroupName=early").await;
    assert_eq!(group.status == 200, has_groups, "{}", group.text());
    assert!(has_groups || group.text().contains(SECOND_REGION));
    assert_eq!(iam("CreateUser&UserName=ada").await.status, 200);
    wait::until_true("the user's delivery", wait::LONG, is_delivered).await;

    second.stop().await;
    let _second = start(keyrum(), SECOND_REGION);
    level(SECOND_REGION).await;
    assert_eq!(iam("CreateGroup&GroupName=late").await.status, 200);
    wait::until_true("the group's delivery", wait::LONG, is_delivered).await;
}
