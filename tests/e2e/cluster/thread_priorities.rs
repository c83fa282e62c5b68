//! Tests that a node's disk threads have a lower scheduling priority than the threads that serve requests.

use keyrum_tests::{Cluster, ClusterSpec};

/// Catches disk work that takes CPU time from the threads that serve requests, and request threads that run at the
/// lower priority.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn disk_threads_have_a_lower_priority() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let node = cluster.node_pids()[0];
    let mut nice = std::collections::BTreeMap::new();
    for thread in std::fs::read_dir(format!("/proc/{node}/task")).unwrap() {
        let task_dir = thread.unwrap().path();
        let name = std::fs::read_to_string(task_dir.join("comm")).unwrap();
        let stat = std::fs::read_to_string(task_dir.join("stat")).unwrap();
        // The nice value is the 17th field after the thread's name, which is in parentheses.
        let (_, fields) = stat.rsplit_once(')').unwrap();
        let value: i32 = fields.split_whitespace().nth(16).unwrap().parse().unwrap();
        nice.insert(name.trim().to_owned(), value);
    }
    let worker_nice = nice["tokio-rt-worker"];
    assert!(nice["keyrum-store"] > worker_nice, "{nice:?}");
}
