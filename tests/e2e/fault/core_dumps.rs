//! Tests that a crashing process does not write its keys to a core dump.

use keyrum_tests::{Cluster, ClusterSpec, Dev};

/// Returns a process's soft limit on the size of core files, which is the limit that the kernel applies.
fn core_limit(pid: u32) -> String {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
    let line = limits.lines().find_map(|line| line.strip_prefix("Max core file size"));
    line.unwrap().split_whitespace().next().unwrap().to_owned()
}

/// Catches a process that would write the keys in its memory to a core file or pass them to the system's crash
/// collector. The limit must be 1, because the kernel ignores a limit of 0 when it pipes the dump to a collector. Also
/// catches a process that disables core dumps despite `KEYRUM_CORE_FILES`.
#[tokio::test]
async fn core_dumps_are_disabled_unless_requested() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    for pid in [cluster.pid(), cluster.node_pids()[0]] {
        assert_eq!(core_limit(pid), "1");
    }
    let variables = [("KEYRUM_CORE_FILES".to_owned(), "1".to_owned())];
    let dev = Dev::start_with(&variables, &["--ephemeral", "--nodes", "1"]).await;
    assert_eq!(core_limit(dev.pid()), core_limit(std::process::id()));
}
