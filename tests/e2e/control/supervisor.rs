//! Tests the supervisor when signals and file commands act behind its back.

use keyrum_tests::{Cluster, ClusterSpec, wait};
use rustix::process::{Pid, Signal, kill_process};

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

/// Catches a status that reports the last request instead of the state of the process.
#[tokio::test]
async fn status_reports_the_real_state_of_a_process() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let node = cluster.node_pids()[0];
    cluster.command(&["pause", "us-east-1/1"]).await;

    for (sent, state) in [(Signal::CONT, "running"), (Signal::STOP, "paused")] {
        signal(node, sent);
        wait::until_true(state, wait::LONG, async || cluster.status().await[0].process == state).await;
    }
}
