//! Tests that a group with a quorum keeps committing while its links or disks are slow.

use futures_util::future::join_all;

use super::*;

/// Starts all nodes, creates key 0, and returns the leader and its followers.
async fn start(cluster: &Cluster) -> (Group, Vec<Group>) {
    let mut groups = cluster.start_all().await;
    create_key(&groups[0], 0).await.unwrap();
    (groups.remove(leader(&groups)), groups)
}

/// Gives key 0 a description of this size.
async fn write(group: &Group, bytes: usize) -> Result<(), ProposeError> {
    let key = KeyRef { account: account(), id: key_id(0) };
    let command = Command::UpdateKeyDescription(command::UpdateKeyDescription { key, description: "x".repeat(bytes) });
    let now = keyrum_http_fixtures::world().clock.now();
    group.propose(Some(caller()), now, command).await?.outcome.unwrap();
    Ok(())
}

/// Starts `count` writes, one per `interval`, and returns how many of them fail.
async fn failed_writes(group: &Group, count: u32, interval: Duration, bytes: usize) -> usize {
    let writes = (0..count).map(|number| async move {
        sleep(interval * number).await;
        write(group, bytes).await
    });
    join_all(writes).await.iter().filter(|result| result.is_err()).count()
}

/// Catches a write that waits for a third sync, because the log's writer also syncs the store's mark.
#[tokio::test(start_paused = true)]
async fn a_write_waits_for_at_most_two_syncs() {
    let cluster = Cluster::with_nodes(1);
    let (leading, _) = start(&cluster).await;
    cluster.inject(leading.node(), Fault::SlowDisk { by_ms: 2100 });

    assert_eq!(failed_writes(&leading, 40, Duration::from_millis(330), 1).await, 0);
}
