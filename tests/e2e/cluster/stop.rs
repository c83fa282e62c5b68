//! Tests how a cluster shuts down.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::writers::{self, Writers};
use keyrum_tests::{Cluster, ClusterSpec, Dev, keyrum, wait};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

/// The longest time that a graceful shutdown may take.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(2);

fn send_signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(pid.try_into().unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
}

/// Catches a Ctrl-C that is slow, fails, leaves a node running, or does not print where the data is.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_cluster_exits_promptly() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    // A paused node must exit too.
    let leader = cluster.leader().await;
    cluster.fault(&["pause", &leader]).await;
    let pids = cluster.pids();
    assert_eq!(pids.len(), 4, "the supervisor and three nodes");
    let start = Instant::now();
    cluster.signal(Signal::INT);
    let status = cluster.wait_for_exit(wait::SHORT).await;
    let took = start.elapsed();
    assert!(took <= SHUTDOWN_LIMIT, "the shutdown took {took:?}");
    assert!(status.success(), "{status:?}");
    assert!(!Cluster::any_running(&pids), "a process is still running");
    let dir = cluster.data().display().to_string();
    let output = cluster.output();
    let last = output.lines().last().unwrap();
    assert!(last.contains(&dir), "{last}");
}

/// Catches a Ctrl-C under load that is slow, fails, or loses an acknowledged write.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_cluster_under_load_exits_promptly() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let writer_count = 8;
    let writers = Writers::start("stop", writer_count, &cluster.clients("test"));
    wait::until_true("acknowledged writes", wait::SHORT, async || writers.acknowledged() > 100).await;
    let start = Instant::now();
    cluster.signal(Signal::INT);
    let status = cluster.wait_for_exit(wait::SHORT).await;
    let took = start.elapsed();
    assert!(took <= SHUTDOWN_LIMIT && status.success(), "the shutdown took {took:?}: {status:?}");
    let histories = writers.stop().await;
    cluster.start().await;
    let client = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let violations = writers::check(&client, &histories).await;
    writers::assert_no_violations("after a restart", &violations);
}

/// Catches a graceful shutdown of one node or of all nodes that loses the last-use records of keys. For up to a minute,
/// only the node that served a request has that record.
#[tokio::test(flavor = "multi_thread")]
async fn last_uses_survive_a_graceful_shutdown() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let created = kms.create_key().send().await.unwrap();
    let key = created.key_metadata.unwrap().key_id;
    let last_use = async |cluster: &Cluster| {
        let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
        let usage = kms.get_key_last_usage().key_id(&key).send().await.unwrap();
        let last = usage.key_last_usage.unwrap();
        last.operation.map(|operation| operation.as_str().to_owned())
    };

    // Use the key on the leader, and restart only that node.
    let leader = cluster.leader().await;
    let reports = cluster.status().await;
    let report = reports.iter().find(|report| report.node == leader).unwrap();
    let leader_client = sdk::client(&report.api, FIRST_REGION, "test");
    let encrypt = leader_client.encrypt().key_id(&key).plaintext(Blob::new("x"));
    encrypt.send().await.unwrap();
    cluster.command(&["restart", &leader]).await;
    assert_eq!(last_use(&cluster).await.as_deref(), Some("Encrypt"));

    // Use the key again, and restart the whole cluster.
    let data_key = kms.generate_data_key().key_id(&key).number_of_bytes(32);
    data_key.send().await.unwrap();
    cluster.stop().await;
    cluster.start().await;
    assert_eq!(last_use(&cluster).await.as_deref(), Some("GenerateDataKey"));
}

/// Catches a Ctrl-C of `keyrum dev` that is slow, fails, does not print where the data is, or keeps or deletes the
/// wrong data.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_dev_exits_promptly() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    for is_persistent in [true, false] {
        let arguments = ["--data", data.to_str().unwrap()];
        let arguments = if is_persistent { &arguments[..] } else { &["--ephemeral"] };
        let mut dev = Dev::start(arguments).await;
        let data_dir = dev.ready.data();
        assert!(data_dir.exists());
        let start = Instant::now();
        send_signal(dev.pid(), Signal::INT);
        let status = wait::until("exit", wait::SHORT, async || dev.child().try_wait().unwrap()).await;
        let took = start.elapsed();
        assert!(took <= SHUTDOWN_LIMIT && status.success(), "the shutdown took {took:?}: {status:?}");
        let output = dev.output();
        let last = output.lines().last().unwrap();
        assert!(last.contains(&data_dir.display().to_string()), "{last}");
        assert_eq!(data_dir.exists(), is_persistent);
    }
    // The data directory that was kept can be used again.
    let dev = Dev::start(&["--data", data.to_str().unwrap()]).await;
    assert_eq!(dev.ready.data(), data);
}

/// Catches a cluster that exits on SIGHUP without cleaning up, so that temporary data is never deleted, and a cluster
/// that does not ignore SIGHUP under `nohup`.
#[tokio::test(flavor = "multi_thread")]
async fn a_closed_terminal_causes_a_graceful_shutdown() {
    let mut dev = Dev::start(&["--ephemeral", "--nodes", "1"]).await;
    let temporary = dev.ready.data();
    send_signal(dev.pid(), Signal::HUP);
    let status = wait::until("exit", wait::SHORT, async || dev.child().try_wait().unwrap()).await;
    assert!(status.success(), "{status:?}");
    assert!(!temporary.exists());

    let mut cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let pids = cluster.pids();
    cluster.signal(Signal::HUP);
    let status = cluster.wait_for_exit(wait::SHORT).await;
    assert!(status.success(), "{status:?}");
    assert!(!Cluster::any_running(&pids), "a process is still running");

    let dir = tempfile::tempdir().unwrap();
    let ready = dir.path().join("ready.json");
    let mut nohup = Command::new("nohup");
    nohup.arg(keyrum());
    nohup.args(["dev", "--ephemeral", "--nodes", "1", "--port", "0", "--ready-file"]);
    nohup.arg(&ready).stdin(Stdio::null());
    nohup.stdout(Stdio::null()).stderr(Stdio::null());
    let mut nohup = nohup.spawn().unwrap();
    wait::until_true("ready file", wait::LONG, async || ready.exists()).await;
    // Pending signals are delivered lowest number first. If SIGHUP were not ignored, SIGTERM would be the second signal
    // and would abort the graceful shutdown.
    send_signal(nohup.id(), Signal::HUP);
    send_signal(nohup.id(), Signal::TERM);
    let status = wait::until("exit", wait::SHORT, async || nohup.try_wait().unwrap()).await;
    assert!(status.success(), "{status:?}");
}

/// Catches nodes that keep running after their supervisor, the `cluster up` process, was killed.
#[tokio::test(flavor = "multi_thread")]
async fn no_node_outlives_its_supervisor() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let leader = cluster.leader().await;
    cluster.fault(&["pause", &leader]).await;
    let pids = cluster.pids();
    cluster.signal(Signal::KILL);
    cluster.wait_for_exit(wait::SHORT).await;
    let all_exited = async || !Cluster::any_running(&pids);
    wait::until_true("exit of every node", wait::SHORT, all_exited).await;
    // The killed cluster leaves nothing behind that blocks the next start.
    cluster.start().await;
    cluster.wait_for_agreement().await;
}

/// Catches a `cluster stop` that returns before the cluster has stopped, and a second `cluster stop` that does not
/// report that no cluster is running.
#[tokio::test(flavor = "multi_thread")]
async fn stop_waits_until_the_cluster_has_exited() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let pids = cluster.pids();
    cluster.command(&["stop"]).await;
    let status = cluster.wait_for_exit(wait::SHORT).await;
    assert!(status.success(), "{status:?}");
    assert!(!Cluster::any_running(&pids), "a process is still running");
    let again = cluster.try_command(&["stop"]).await;
    let stderr = String::from_utf8_lossy(&again.stderr).into_owned();
    assert!(!again.status.success() && stderr.contains("no cluster is running"), "{stderr}");
}

/// Catches commands that treat a killed cluster as running, also when its ports are in use again.
#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the test occupies a real port, as another program would")]
async fn a_killed_cluster_is_not_reported_as_running() {
    let assert_not_running = |args: &[&str], data: &Path| {
        let mut command = Command::new(keyrum());
        let output = command.args(args).arg("--data").arg(data).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{args:?}: {output:?}");
        for part in ["no cluster is running", "without a graceful shutdown"] {
            assert!(stderr.contains(part), "{args:?}: {stderr}");
        }
    };
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let dev = Dev::start(&["--data", data.to_str().unwrap(), "--nodes", "1"]).await;
    let admin = dev.ready.regions[FIRST_REGION].nodes[0].admin.clone();
    // Dropping `dev` kills it without a graceful shutdown.
    drop(dev);
    assert_not_running(&["cluster", "status"], &data);
    // Another program now takes a node's port. If binding fails, one already has.
    if let Ok(listener) = std::net::TcpListener::bind(admin.trim_start_matches("http://")) {
        std::thread::spawn(move || listener.incoming().for_each(drop));
    }
    assert_not_running(&["clock", "advance", "1s"], &data);

    let mut cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    cluster.signal(Signal::KILL);
    cluster.wait_for_exit(wait::SHORT).await;
    assert_not_running(&["cluster", "status"], &cluster.data());
    assert_not_running(&["cluster", "stop"], &cluster.data());
}

/// Catches a Ctrl-C just before the end of the start of `keyrum dev` that is lost, or that logs errors.
#[tokio::test(flavor = "multi_thread")]
async fn an_early_interrupt_stops_the_cluster_quietly() {
    // An init script is the last step of the start. With many nodes, checking their key files takes longer than that.
    let scripts = tempfile::tempdir().unwrap();
    std::fs::write(scripts.path().join("interrupt.sh"), "kill -INT $PPID\n").unwrap();
    let mut dev = tokio::process::Command::new(keyrum());
    dev.args(["dev", "--ephemeral", "--nodes=9", "--port=0", "--init"]);
    let output = dev.arg(scripts.path()).kill_on_drop(true).output();
    let output = tokio::time::timeout(wait::LONG, output).await;
    let output = output.expect("the signal is not lost").unwrap();
    let has_errors = String::from_utf8_lossy(&output.stderr).contains("ERROR");
    assert!(output.status.success() && !has_errors, "{output:?}");
}
