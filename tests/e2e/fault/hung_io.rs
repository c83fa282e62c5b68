//! Tests nodes whose disk hangs, or whose log nobody reads.
//!
//! A blocked call has different effects on one thread and on many. With one, it stops the heartbeats, and an election
//! hides it. With eight, the heartbeats continue while the blocked task does not.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, ExitStatus, Stdio};

use keyrum_runtime::{Blocking, spawn};
use keyrum_tests::http::RawRequest;
use keyrum_tests::{ClusterSpec, Dev, keyrum};
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;

use crate::fault::*;

fn worker_threads(count: u32) -> Vec<(String, String)> {
    vec![("TOKIO_WORKER_THREADS".to_owned(), count.to_string())]
}

/// Creates a key, which must succeed in time.
async fn create_key_in_time(kms: &Client) {
    timeout(wait::SHORT, create_key(kms, "in time")).await.expect("CreateKey does not hang");
}

/// Returns the value of a metric's first series.
async fn metric(url: &str, name: &str) -> f64 {
    let mut request = RawRequest::keyrum_route("GET", "");
    request.path = "/metrics".to_owned();
    let response = timeout(wait::SHORT, request.send(url)).await.expect("/metrics does not hang");
    let text = response.unwrap().text();
    let series = text.lines().find(|line| line.starts_with(name)).unwrap();
    series.rsplit(' ').next().unwrap().parse().unwrap()
}

async fn wait_for_exit(child: &mut Child) -> ExitStatus {
    wait::until("the exit", wait::LONG, async || child.try_wait().unwrap()).await
}

async fn survive_a_hung_leader(threads: u32) {
    let cluster = Cluster::up(&ClusterSpec { envs: worker_threads(threads), ..ClusterSpec::one_region(3) }).await;
    let old = cluster.leader().await;
    let url = node_url(&cluster, &old).await;
    fault(&cluster, &["hung-disk", &old]).await;

    // The followers commit these writes, whose events exceed the history's buffer.
    let kms = node_client(&cluster, &old).await;
    for _ in 0..100 {
        create_key_in_time(&kms).await;
    }
    assert!(metric(&url, "keyrum_log_oldest_unsynced_seconds").await > 0.0);

    let new = wait_for_another_leader(&cluster, &old).await;
    create_key_with_retries(&node_client(&cluster, &new).await, "after the transfer").await;

    // The node catches up, and has the same history as the others.
    fault(&cluster, &["heal"]).await;
    cluster.wait_for_agreement().await;
    let verified = cluster.run_keyrum("log", &["verify"]).await;
    assert!(verified.status.success(), "{verified:?}");
}

/// Catches file I/O that stops a leader's only Raft thread, and events that a hung disk loses.
#[tokio::test]
async fn extended_a_region_survives_a_hung_leader_with_one_thread() {
    survive_a_hung_leader(1).await;
}

/// Catches a leader that keeps sending heartbeats, while its state machine or its watchdog waits for the disk.
#[tokio::test]
async fn extended_a_region_survives_a_hung_leader_with_eight_threads() {
    survive_a_hung_leader(8).await;
}

/// Catches a node that stays ready while every request waits for its audit record, and a record that the hang loses.
#[tokio::test]
async fn extended_a_hung_required_audit_file_fails_readiness() {
    let dir = tempfile::tempdir().unwrap();
    let extra_config = format!("audit = {{ folder = {:?}, required = true }}", dir.path());
    let cluster = Cluster::up(&ClusterSpec { extra_config, ..ClusterSpec::one_region(1) }).await;
    let node = format!("{FIRST_REGION}/1");
    let url = node_url(&cluster, &node).await;
    let list_keys = async |url: String| RawRequest::kms("ListKeys", "{}").send(&url).await.unwrap();

    fault(&cluster, &["hung-disk", &node]).await;
    let waiting = spawn(list_keys(url.clone()));
    let report = wait::until("the audit error", wait::LONG, async || {
        cluster.status().await.pop().filter(|report| report.field("audit_trouble").is_string())
    })
    .await;
    assert_eq!(report.field("ready"), false);
    let rejected = list_keys(url.clone()).await.text();
    assert!(rejected.contains("the audit file has waited more than 10 s"), "{rejected}");

    fault(&cluster, &["heal"]).await;
    let response = waiting.await.unwrap();
    assert!(response.status.is_success(), "{}", response.text());
    let records = std::fs::read_to_string(dir.path().join("us-east-1-1.jsonl")).unwrap();
    assert!(records.contains(response.header("x-amzn-requestid").unwrap()), "{records}");
    wait::until_true("readiness", wait::LONG, async || cluster.status().await[0].field("ready") == true).await;
}

/// Catches a kill or a stop that waits forever for the threads of a node in `keyrum dev`.
#[tokio::test]
async fn a_node_with_a_hung_disk_can_be_killed_and_stopped() {
    let mut dev = Dev::start(&["--regions", FIRST_REGION, "--nodes", "3", "--ephemeral"]).await;
    for (fault, id) in [("hung-disk", 1), ("kill", 1), ("hung-disk", 2)] {
        let mut command = Command::new(keyrum());
        command.args(["fault", fault, &format!("{FIRST_REGION}/{id}")]).env("KEYRUM_DATA", dev.ready.data());
        assert!(wait_for_exit(&mut command.stdout(Stdio::null()).spawn().unwrap()).await.success());
    }

    kill_process(Pid::from_child(dev.child()), Signal::TERM).unwrap();
    assert!(wait_for_exit(dev.child()).await.success());
}

/// Catches nodes that freeze once the pipe of their log is full, drops that are not reported, and an exit that waits
/// forever for the pipe.
#[tokio::test]
async fn extended_a_stalled_log_reader_stops_no_node() {
    const DROPPED: &str = "keyrum_output_dropped_messages_total";
    for threads in [1, 8] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
        // Opening a pipe in both directions does not wait for the other end.
        let pipe = File::options().read(true).write(true).open(&path).unwrap();
        let args = ["--regions", FIRST_REGION, "--nodes", "3", "--ephemeral"];
        let mut dev = Dev::start_with_debug_log(&path, &worker_threads(threads), &args).await;
        let url = dev.ready.endpoint.clone();
        let kms = sdk::client(&url, FIRST_REGION, "test");
        let write_until_dropped = async |count: f64| {
            wait::until_true("dropped log messages", wait::LONG, async || {
                create_key_in_time(&kms).await;
                metric(&url, DROPPED).await > count
            })
            .await;
        };

        write_until_dropped(0.0).await;
        create_key_in_time(&kms).await;

        // The reader resumes, and stalls again once it has the notice.
        let mut lines = BufReader::new(pipe).lines();
        let read = move || lines.any(|line| line.unwrap().contains("log messages were dropped here")).then_some(lines);
        let _lines = timeout(wait::LONG, Blocking::Threads.run(read)).await.unwrap().unwrap();
        write_until_dropped(metric(&url, DROPPED).await).await;

        kill_process(Pid::from_child(dev.child()), Signal::TERM).unwrap();
        assert!(wait_for_exit(dev.child()).await.success());
    }
}

/// Catches a node that cannot exit after a fatal error, because nobody reads the error.
#[tokio::test]
async fn a_fatal_error_ends_a_node_whose_log_is_stalled() {
    let (_reader, mut writer) = std::io::pipe().unwrap();
    fcntl_setfl(&writer, OFlags::NONBLOCK).unwrap();
    while writer.write(b"\n").is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("topology.toml");
    std::fs::write(&config, "[[region]]\nname = \"us-east-1\"\nnodes = [{ id = 1 }]\n").unwrap();
    let mut command = Command::new(keyrum());
    command
        .args(["node", "--region", FIRST_REGION, "--config"])
        .arg(config)
        .arg("--data")
        .arg(dir.path().join("missing"));
    let status = wait_for_exit(&mut command.stderr(writer).spawn().unwrap()).await;
    assert!(status.code().is_some_and(|code| code != 0), "{status}");
}
