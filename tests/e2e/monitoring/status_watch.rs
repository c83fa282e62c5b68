//! Tests `keyrum cluster status --watch`.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use keyrum_tests::{Cluster, ClusterSpec};
use rustix::process::{Pid, Signal, kill_process};

/// Catches a watch that does not refresh, writes color codes to a pipe, or exits with an error on Ctrl-C.
#[tokio::test(flavor = "multi_thread")]
async fn the_status_refreshes_until_interrupted() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let mut command = cluster.keyrum("cluster", &["status", "--watch"]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut tables = 0;
    while tables < 2 {
        let line = lines.next().expect("the watch keeps printing").unwrap();
        assert!(line.len() <= 80 && !line.contains('\u{1b}'), "{line:?}");
        if line.starts_with("us-east-1/1") {
            assert!(line.contains("LEADER"), "{line}");
            tables += 1;
        }
    }
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    assert!(child.wait().unwrap().success());
}
