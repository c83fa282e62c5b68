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

fn delay(by_ms: u64) -> Fault {
    Fault::Delay { with: FaultScope::Nodes, direction: Direction::Both, by_ms, jitter_ms: 0 }
}

/// Catches a write that waits for a third sync, because the log's writer also syncs the store's mark.
#[tokio::test(start_paused = true)]
async fn a_write_waits_for_at_most_two_syncs() {
    let cluster = Cluster::with_nodes(1);
    let (leading, _) = start(&cluster).await;
    cluster.inject(leading.node(), Fault::SlowDisk { by_ms: 2100 });

    assert_eq!(failed_writes(&leading, 40, Duration::from_millis(330), 1).await, 0);
}

/// Catches a leader that rejects writes, or is deposed, because its lease lapses between two slow heartbeats.
#[tokio::test(start_paused = true)]
async fn a_leader_with_slow_links_accepts_writes() {
    for by_ms in [250, 320] {
        let cluster = Cluster::with_nodes(3);
        let (leading, followers) = start(&cluster).await;
        let term = leading.term();
        cluster.inject(leading.node(), delay(by_ms));

        for group in [&leading, &followers[0]] {
            assert_eq!(failed_writes(group, 6, Duration::from_millis(5310), 1).await, 0, "{by_ms} ms");
        }
        assert_eq!(leading.term(), term);
    }
}

/// Catches a write that was held but never appended, and is reported with an unknown outcome.
#[tokio::test(start_paused = true)]
async fn a_held_write_fails_clearly() {
    let mut cluster = Cluster::with_nodes(5);
    // The leader holds proposals from 10 s after it has lost its quorum, and pauses its heartbeats 9.5 s later at best.
    cluster.timing = Timing::new(None, Some(Duration::from_secs(10))).unwrap();
    let (leading, followers) = start(&cluster).await;
    let lost = followers[1..].iter().map(|group| format!("us-east-1/{}", group.node()).parse().unwrap());
    cluster.inject(leading.node(), Fault::Cut { with: FaultScope::These(lost.collect()), direction: Direction::Both });
    for group in &followers[1..] {
        group.crash().await;
    }
    sleep(cluster.timing.election_timeout()).await;

    let results = tokio::join!(write(&leading, 1), write(&followers[0], 1));
    assert_eq!(results, (Err(ProposeError::NoQuorum), Err(ProposeError::NoQuorum)));
}
