//! Tests that every administrative command can be rerun after it has met a full disk.
//!
//! Each round starts a new cluster, and fills the disk at one sync of the command, counted over all processes. It then
//! frees the disk, reruns the command if it failed, and compares `cluster status` with the intended result.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_tests::power_switch::PowerSwitch;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, Dev, NodeReport, keyrum, wait};
use serde_json::Value;
use tokio::process::Command;

/// How long the disk stays full if a command waits for space. Freeing it at any other moment must work too.
const FULL_TIME_MAX: Duration = Duration::from_secs(3);

/// An administrative command.
struct Case {
    /// The number of nodes in the first Region.
    nodes: u64,
    /// The commands that prepare the cluster. The output of the last one replaces `HANDLE` in `command`.
    setup: &'static [&'static str],
    command: &'static str,
    /// The cluster's nodes afterwards.
    result: &'static str,
}

const fn case(nodes: u64, setup: &'static [&'static str], command: &'static str, result: &'static str) -> Case {
    Case { nodes, setup, command, result }
}

impl Case {
    /// Returns whether the long tests run this case. `KEYRUM_TESTS_COMMAND` selects the commands that start with it.
    fn is_selected(&self) -> bool {
        self.command.starts_with(&std::env::var("KEYRUM_TESTS_COMMAND").unwrap_or_default())
    }
}

const ONE: &str = "us-east-1/1";
const TWO: &str = "us-east-1/1 us-east-1/2";
const THREE: &str = "us-east-1/1 us-east-1/2 us-east-1/3";
const ADD_REGION: &str = "cluster add-region eu-west-1 --nodes 1";

const ADD: Case = case(2, &[], "cluster add us-east-1/3", THREE);
const REMOVE: Case = case(3, &[], "cluster remove us-east-1/3", TWO);
const SNAPSHOT: Case = case(3, &[], "test snapshot", THREE);
const RESET: Case = case(1, &[], "test reset", ONE);

/// The commands that change a running cluster.
const ONLINE_CASES: [Case; 16] = [
    ADD,
    REMOVE,
    SNAPSHOT,
    RESET,
    case(1, &["test snapshot"], "test restore HANDLE", ONE),
    case(3, &[], "cluster restart us-east-1/1", THREE),
    case(1, &[], ADD_REGION, "eu-west-1/1 us-east-1/1"),
    case(1, &[ADD_REGION], "cluster remove-region eu-west-1 --yes", ONE),
    case(1, &[], "cluster backup --output copy", ONE),
    case(1, &[], "cluster backup --archive --output archive", ONE),
    case(2, &[], "cluster certs rotate", TWO),
    case(2, &[], "cluster certs rotate --authority", TWO),
    case(1, &[], "domain-key rotate", ONE),
    case(1, &["domain-key rotate", "clock advance 2d"], "domain-key destroy 1", ONE),
    case(1, &[], "domain-key backup --output keys --passphrase-file passphrase", ONE),
    case(1, &[], "identity apply identities.toml", ONE),
];

/// How a round's cluster runs.
#[derive(Debug, Clone, Copy)]
enum Mode {
    ClusterUp,
    Dev,
}

/// A directory on a disk that can be filled.
struct Disk {
    dir: PathBuf,
    switch: PowerSwitch,
    envs: Vec<(String, String)>,
    _switch_dir: tempfile::TempDir,
}

/// Returns a cluster that has not been started, and its disk with the files that the commands read.
fn prepare(nodes: u64) -> (Cluster, Disk) {
    let switch_dir = tempfile::tempdir().unwrap();
    let (switch, mut spec) = (PowerSwitch::new(switch_dir.path()), ClusterSpec::one_region(nodes));
    let mut cluster = Cluster::prepare(&spec);
    let (dir, ignore_sync) = (cluster.dir().to_owned(), false);
    spec.envs = switch.environment(&dir, ignore_sync);
    cluster.set_spec(&spec);
    std::fs::write(dir.join("identities.toml"), "[[account]]\nid = \"111122223333\"").unwrap();
    let passphrase = dir.join("passphrase");
    std::fs::write(&passphrase, "a passphrase for a test").unwrap();
    std::fs::set_permissions(&passphrase, std::fs::Permissions::from_mode(0o600)).unwrap();
    (cluster, Disk { dir, switch, envs: spec.envs, _switch_dir: switch_dir })
}

impl Disk {
    /// Runs `keyrum` on the cluster in this directory.
    async fn run(&self, words: &str) -> Output {
        let mut command = Command::new(keyrum());
        command.args(words.split(' ')).current_dir(&self.dir);
        command.envs(self.envs.clone()).env("KEYRUM_DATA", self.dir.join("data"));
        command.kill_on_drop(true).output().await.unwrap()
    }

    /// Runs commands that must succeed, and returns the output of the last one.
    async fn run_all(&self, commands: &[&str]) -> String {
        let mut text = String::new();
        for words in commands {
            let output = self.run(words).await;
            assert!(output.status.success(), "{words}: {output:?}");
            text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        }
        text
    }

    /// Runs a command while the disk fills at its `syncs`-th sync, and frees the disk. Returns the command's output, or
    /// `None` if it finished before that sync.
    async fn run_until_full(&self, words: &str, syncs: u32) -> Option<Output> {
        self.switch.fill_disk_at_sync(syncs);
        let mut running = std::pin::pin!(self.run(words));
        let stayed_full = async {
            wait::until_true("a full disk", wait::LONG, async || self.switch.is_disk_full()).await;
            tokio::time::sleep(FULL_TIME_MAX).await;
        };
        let output = tokio::select! {
            output = &mut running => Some(output),
            () = stayed_full => None,
        };
        let was_full = self.switch.is_disk_full();
        self.switch.free_disk();
        let output = match output {
            Some(output) => output,
            None => running.await,
        };
        assert!(was_full || output.status.success(), "{words}: {output:?}");
        was_full.then_some(output)
    }

    /// Returns the nodes that `cluster status` lists.
    async fn reports(&self) -> Vec<NodeReport> {
        serde_json::from_slice(&self.run("cluster status --json").await.stdout).unwrap_or_default()
    }

    /// Returns whether the running nodes have recovered from the full disk, as far as they can without the others.
    async fn has_settled(&self) -> bool {
        let (running, down): (Vec<_>, Vec<_>) =
            self.reports().await.into_iter().partition(|report| report.pid.is_some());
        let has_restarted = |report: &NodeReport| report.status.is_some() && report.field("stopped").is_null();
        let is_serving = |report: &NodeReport| report.node == ONE && report.field("not_ready").is_null();
        running.iter().all(has_restarted) && (!down.is_empty() || running.iter().any(is_serving))
    }

    /// Returns whether `cluster status --check` passes, and it, `cluster.json` and Raft all list exactly these nodes.
    async fn has_healthy_nodes(&self, expected: &str) -> bool {
        let record: Value =
            serde_json::from_slice(&std::fs::read(self.dir.join("data/cluster.json")).unwrap()).unwrap();
        let regions = record["regions"].as_array().unwrap().iter();
        let recorded: usize = regions.map(|region| region["nodes"].as_array().unwrap().len()).sum();
        let reports = self.reports().await;
        let has_all_voters = |report: &NodeReport| {
            let region = report.node.split('/').next().unwrap();
            report.field("voters").as_array().map(Vec::len) == Some(expected.matches(region).count())
        };
        Vec::from_iter(reports.iter().map(|report| &*report.node)).join(" ") == expected
            && recorded == reports.len()
            && reports.iter().all(has_all_voters)
            && self.run("cluster status --check").await.status.success()
    }
}

/// Runs one round. Returns false if the command has fewer than `syncs` syncs.
async fn rerun(case: &Case, mode: Mode, syncs: u32) -> bool {
    let (mut cluster, disk) = prepare(case.nodes);
    let dev;
    let endpoint = match mode {
        Mode::ClusterUp => {
            cluster.start().await;
            cluster.endpoint()
        }
        Mode::Dev => {
            let (data, nodes) = (cluster.data(), case.nodes.to_string());
            let arguments = ["--regions", FIRST_REGION, "--nodes", &nodes, "--data", data.to_str().unwrap()];
            dev = Dev::start_with(&disk.envs, &arguments).await;
            &dev.ready.endpoint
        }
    };
    let kms = sdk::client(endpoint, FIRST_REGION, "test");
    kms.create_key().send().await.unwrap();
    let command = case.command.replace("HANDLE", &disk.run_all(case.setup).await);

    let Some(first) = disk.run_until_full(&command, syncs).await else {
        return false;
    };
    let context = format!("`{command}` under {mode:?}, full at sync {syncs}: {first:?}");
    let is_healthy = async || disk.has_healthy_nodes(case.result).await;
    if case.command == SNAPSHOT.command && syncs.is_multiple_of(2) {
        // The nodes must also resume without any command.
        wait::until_true(&format!("recovery after {context}"), wait::LONG, is_healthy).await;
    }
    let mut output = first;
    while !output.status.success() {
        let has_settled = async || disk.has_settled().await;
        wait::until_true(&format!("the restarts after {context}"), wait::LONG, has_settled).await;
        output = disk.run(&command).await;
        // A node notices within a second that a background write has failed, and the rerun may come first.
        let is_late_failure = String::from_utf8_lossy(&output.stderr).contains("disk full during");
        assert!(output.status.success() || is_late_failure, "{context}; the rerun: {output:?}");
    }
    wait::until_true(&format!("{} after {context}", case.result), wait::LONG, is_healthy).await;
    let keys = kms.list_keys().send().await.expect(&context);
    assert_eq!(keys.keys().is_empty(), case.command == RESET.command, "{context}");
    true
}

/// Fills the disk at every `step`-th sync of a command, from its start to its end.
async fn sweep(case: &Case, mode: Mode, step: u32) {
    let mut syncs = 0;
    while rerun(case, mode, syncs).await {
        syncs += step;
    }
    println!("`{}` under {mode:?} has fewer than {syncs} syncs", case.command);
}

/// Catches a change of membership, a snapshot or a reset that cannot be rerun after a full disk, or that leaves nodes
/// down or `cluster status` wrong.
#[tokio::test(flavor = "multi_thread")]
async fn extended_commands_can_be_rerun() {
    let cases = [(&ADD, 13), (&REMOVE, 9), (&SNAPSHOT, 31), (&RESET, 23)];
    join_all(cases.map(|(case, step)| sweep(case, Mode::ClusterUp, step))).await;
}

/// Catches the same defects at every sync of every command, in both run modes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes long; `make test-long` runs it"]
async fn every_command_can_be_rerun_after_every_sync() {
    for case in ONLINE_CASES.iter().filter(|case| case.is_selected()) {
        join_all([Mode::ClusterUp, Mode::Dev].map(|mode| sweep(case, mode, 1))).await;
    }
}

/// Catches a command for a stopped cluster that cannot be rerun after a full disk, or that leaves data on which the
/// cluster does not start.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes long; `make test-long` runs it"]
async fn commands_for_a_stopped_cluster_can_be_rerun() {
    const LOCK: &str = "domain-key lock --passphrase-file passphrase --unlock passphrase";
    const UNLOCK: &str = "domain-key unlock --unlock passphrase";
    const KEY_BACKUP: &str = "domain-key backup --output keys --passphrase-file passphrase";
    // Each case has the paths that are lost after its setup, and the commands that follow it.
    let cases: [(Case, &[&str], &[&str]); 5] = [
        (case(2, &[], "cluster force-quorum us-east-1/1 --lost us-east-1/2", ONE), &["data/us-east-1/node-2"], &[]),
        (case(1, &["cluster backup --archive --output archive"], "cluster restore archive", ONE), &["data"], &[]),
        (case(1, &[], LOCK, ONE), &[], &[UNLOCK]),
        (case(1, &[LOCK], UNLOCK, ONE), &[], &[]),
        (
            case(1, &[KEY_BACKUP], "domain-key restore --from keys --unlock passphrase", ONE),
            &["data/us-east-1/domain.key"],
            &[UNLOCK],
        ),
    ];
    for (case, lost, afterwards) in cases.iter().filter(|(case, ..)| case.is_selected()) {
        for syncs in 0.. {
            let (mut cluster, disk) = prepare(case.nodes);
            cluster.start().await;
            cluster.clients("test")[0].create_key().send().await.unwrap();
            cluster.stop().await;
            disk.run_all(case.setup).await;
            for path in *lost {
                std::fs::rename(disk.dir.join(path), disk.dir.join("lost")).unwrap();
            }
            let Some(first) = disk.run_until_full(case.command, syncs).await else {
                break;
            };
            println!("`{}`, full at sync {syncs}: {first:?}", case.command);
            if !first.status.success() {
                disk.run_all(&[case.command]).await;
            }
            disk.run_all(afterwards).await;
            cluster.start().await;
            wait::until_true(case.result, wait::LONG, async || disk.has_healthy_nodes(case.result).await).await;
            assert_eq!(cluster.status().await[0].number("keys"), 1);
        }
    }
}
