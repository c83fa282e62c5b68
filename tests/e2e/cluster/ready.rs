//! Tests that a cluster reports ready only once all of its nodes listen, however slowly one starts.

use std::fs;
use std::time::Duration;

use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// How long the third node stays paused. A faulty cluster would report ready within this time, based on the other two
/// nodes.
const PAUSE_DURATION: Duration = Duration::from_millis(500);

/// How many times the test tries to pause the third node before that node listens.
const ATTEMPTS: u32 = 10;

/// Catches a cluster that reports ready and publishes its nodes' addresses while one node is not listening yet. A
/// client that connected to that node immediately would be refused.
#[tokio::test(flavor = "multi_thread")]
async fn every_node_of_a_ready_cluster_listens() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let apis: Vec<_> = cluster.ready().nodes().map(|node| node.api.clone()).collect();
    // Restart the cluster until the test manages to pause the third node before it listens.
    let mut paused = None;
    for _ in 0..ATTEMPTS {
        let previous_pids = cluster.node_pids();
        cluster.stop().await;
        cluster.spawn();
        let has_started = async || listens(&apis[2]).await;
        paused = pause_third_node(&cluster, &previous_pids, has_started).await;
        if paused.is_some() {
            break;
        }
        cluster.wait_until_ready().await;
    }
    let third_pid = paused.expect("some attempt pauses the third node before it listens");

    let kms = sdk::client(&apis[0], FIRST_REGION, "test");
    let others_lead = async || kms.list_keys().send().await.is_ok();
    wait::until_true("leader among the others", wait::LONG, others_lead).await;
    // The third node resumes after a delay. By the time the cluster reports ready, it must be listening too.
    let release = async {
        tokio::time::sleep(PAUSE_DURATION).await;
        kill_process(third_pid, Signal::CONT).unwrap();
    };
    let ready = async {
        cluster.wait_until_ready().await;
        for api in &apis {
            assert!(listens(api).await, "the cluster reported ready, but {api} is not listening");
        }
    };
    tokio::join!(release, ready);
}

/// Catches a new cluster that records its bootstrap before a slow node has started. That node would then consider its
/// data lost, and could never run.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_node_joins_its_new_cluster() {
    let mut paused = None;
    for _ in 0..ATTEMPTS {
        let mut cluster = Cluster::prepare(&ClusterSpec::one_region(3));
        cluster.spawn();
        let has_started = async || cluster.data().join("us-east-1/node-3/store").exists();
        if let Some(pid) = pause_third_node(&cluster, &[], has_started).await {
            paused = Some((cluster, pid));
            break;
        }
    }
    let (mut cluster, third_pid) = paused.expect("some attempt pauses the third node before it has a store");
    let others_lead = async || {
        let status = cluster.try_command(&["status", "--json"]).await;
        String::from_utf8_lossy(&status.stdout).contains("\"role\": \"leader\"")
    };
    wait::until_true("leader among the others", wait::LONG, others_lead).await;
    tokio::time::sleep(PAUSE_DURATION).await;
    let record = fs::read_to_string(cluster.data().join("cluster.json")).unwrap();
    kill_process(third_pid, Signal::CONT).unwrap();
    assert!(record.contains("\"founded\": false"), "{record}");
    cluster.wait_until_ready().await;
    assert_eq!(cluster.wait_for_agreement().await.len(), 3);
}

/// Pauses the third node's process as soon as it exists, and returns its PID. If the node `has_started` by then,
/// resumes it and returns `None`.
async fn pause_third_node(
    cluster: &Cluster,
    previous_pids: &[u32],
    has_started: impl AsyncFn() -> bool,
) -> Option<Pid> {
    let deadline = Instant::now() + wait::LONG;
    let third = loop {
        match cluster.node_pids()[..] {
            [_, _, third] if !previous_pids.contains(&third) => break third,
            _ => assert!(Instant::now() < deadline, "the third node has no process"),
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    let third = Pid::from_raw(third.try_into().unwrap()).unwrap();
    kill_process(third, Signal::STOP).unwrap();
    if !has_started().await {
        return Some(third);
    }
    kill_process(third, Signal::CONT).unwrap();
    None
}

#[expect(clippy::disallowed_methods, reason = "this test uses real sockets and never runs in the simulator")]
async fn listens(api: &str) -> bool {
    let addr = api.trim_start_matches("http://");
    TcpStream::connect(addr).await.is_ok()
}
