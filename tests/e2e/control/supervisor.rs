//! Tests the supervisor when signals and file commands act behind its back.

use std::path::Path;
use std::process::{Command, Output};

use keyrum_tests::{Cluster, ClusterSpec, Dev, combined_output, keyrum, wait};
use rustix::process::{Pid, Signal, kill_process};

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

async fn suspend(pid: u32) {
    signal(pid, Signal::STOP);
    let status = || std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    wait::until_true("the suspension", wait::LONG, async || status().contains("(stopped)")).await;
}

fn shell(directory: &Path, line: &str) {
    assert!(Command::new("sh").args(["-c", line]).current_dir(directory).status().unwrap().success(), "{line}");
}

fn run(words: &str, data: &Path) -> Output {
    Command::new(keyrum()).args(words.split(' ')).arg("--data").arg(data).output().unwrap()
}

#[track_caller]
fn assert_fails(words: &str, data: &Path, cause: &str) {
    let output = run(words, data);
    assert!(!output.status.success() && combined_output(&output).contains(cause), "{words}: {output:?}");
}

async fn start_dev(data: &Path) -> Dev {
    Dev::start(&["--regions", "us-east-1", "--nodes", "1", "--data", data.to_str().unwrap()]).await
}

/// Catches a status that reports the last request instead of the state of the process.
#[tokio::test]
async fn status_reports_the_real_state_of_a_process() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let node = cluster.node_pids()[0];
    cluster.fault(&["pause", "us-east-1/1"]).await;

    for (sent, state) in [(Signal::CONT, "running"), (Signal::STOP, "paused")] {
        signal(node, sent);
        wait::until_true(state, wait::LONG, async || cluster.status().await[0].process == state).await;
    }
}

/// Catches a command in a copy that reaches the original's nodes, and one that is rejected under another path of the original.
#[tokio::test]
async fn a_command_in_a_copy_does_not_reach_the_original() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let project = cluster.dir().to_owned();
    let check_copies = || {
        shell(&project, "rm -rf copy link && cp -a data copy && ln -s data link");
        assert_fails("clock advance 8d", &project.join("copy"), "no cluster is running");
        // A copy of a stopped cluster has no run file.
        shell(&project, "rm copy/run.json");
        assert_fails("clock advance 8d", &project.join("copy"), "no cluster is running");
        assert!(run("cluster certs rotate", &project.join("copy")).status.success());
        assert!(run("clock advance 1s", &project.join("link")).status.success());
    };

    check_copies();
    assert_eq!(cluster.status().await[0].number("clock_offset_ms"), 1000);
    cluster.stop().await;
    let _dev = start_dev(&cluster.data()).await;
    check_copies();
}

/// Catches a supervisor that keeps its port after its cluster is gone, or leaves a file that blocks the next start.
#[tokio::test]
async fn the_supervisor_exits_once_its_directory_is_gone() {
    let slow_removal =
        "rm data/cluster.json; until test -e data/cluster.json; do sleep 0.1; done; rm -rf data/lock data/*/";
    for removal in ["rm -rf data/*", "rm -rf moved; mv data moved", slow_removal] {
        let mut cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
        shell(cluster.dir(), removal);
        assert_eq!(cluster.wait_for_exit(wait::LONG).await.code(), Some(1), "{removal}");
        assert!(cluster.output().contains("Raft logs are no longer in"), "{}", cluster.output());

        let mut dev = start_dev(&cluster.data()).await;
        shell(cluster.dir(), removal);
        wait::until(removal, wait::LONG, async || dev.child().try_wait().unwrap()).await;
        start_dev(&cluster.data()).await;
    }
}

/// Catches a supervisor that abandons a paused node, or changes the files of the next cluster at its path.
#[tokio::test]
async fn a_paused_node_keeps_the_supervisor_running_beside_its_successor() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let node = cluster.node_pids()[0];
    cluster.fault(&["pause", "us-east-1/1"]).await;
    shell(cluster.dir(), "mv data moved");
    let _successor = start_dev(&cluster.data()).await;
    let record = || std::fs::read_to_string(cluster.data().join("cluster.json")).unwrap();
    let successors_record = record();

    wait::until_true("a check", wait::LONG, async || cluster.output().contains("cannot rewrite cluster.json")).await;
    cluster.signal(Signal::INT);
    wait::until_true("a warning", wait::LONG, async || cluster.output().contains("nothing was stopped")).await;
    assert_eq!(record(), successors_record);

    signal(node, Signal::CONT);
    cluster.wait_for_exit(wait::LONG).await;
    cluster.command(&["stop"]).await;
}

/// Catches a command that hangs after Ctrl-Z, or that fails and still takes effect after `fg`.
#[tokio::test]
async fn commands_report_a_suspended_cluster() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let data = cluster.data();
    let check_suspended = async |pid| {
        suspend(pid).await;
        for words in ["status", "env", "fault status", "cluster status --check", "cluster stop"] {
            assert_fails(words, &data, "the cluster is suspended");
        }

        signal(pid, Signal::CONT);
        wait::until_true("a ready cluster", wait::LONG, async || run("status", &data).status.success()).await;
    };

    check_suspended(cluster.pid()).await;
    cluster.stop().await;
    let dev = start_dev(&data).await;
    check_suspended(dev.pid()).await;

    // `keyrum env` selects an ephemeral cluster by its endpoint.
    let ephemeral = Dev::start(&["--ephemeral", "--nodes", "1"]).await;
    suspend(ephemeral.pid()).await;
    let mut advance = Command::new(keyrum());
    let output = advance.args(["clock", "advance", "8d"]).env("KEYRUM_ENDPOINT", &ephemeral.ready.endpoint).output();
    assert!(combined_output(&output.unwrap()).contains("the cluster is suspended"));
}

/// Catches a query without a deadline, to a cluster whose process is not visible, as in a paused container.
#[tokio::test]
async fn a_query_to_a_silent_cluster_ends() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    suspend(cluster.pid()).await;
    let run_file = cluster.data().join("run.json");
    let text = std::fs::read_to_string(&run_file).unwrap();
    std::fs::write(&run_file, text.replace(&format!("\"pid\": {}", cluster.pid()), "\"pid\": 1")).unwrap();

    assert_fails("status", &cluster.data(), "does not respond within");
    let remote = Command::new(keyrum()).args(["status", "--endpoint", cluster.endpoint()]).output().unwrap();
    assert!(combined_output(&remote).contains("does not respond within"), "{remote:?}");
    cluster.signal(Signal::CONT);
}
