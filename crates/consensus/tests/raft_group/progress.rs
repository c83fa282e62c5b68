//! Tests that a group with a quorum keeps committing while its links or disks are slow.

use futures_util::future::join_all;
use keyrum_consensus::decline_if_behind;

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
pub(super) async fn failed_writes(group: &Group, count: u32, interval: Duration, bytes: usize) -> usize {
    let writes = (0..count).map(|number| async move {
        sleep(interval * number).await;
        write(group, bytes).await
    });
    join_all(writes).await.iter().filter(|result| result.is_err()).count()
}

fn delay(by_ms: u64) -> Fault {
    Fault::Delay { with: FaultScope::Nodes, direction: Direction::Both, by_ms, jitter_ms: 0 }
}

fn bandwidth(rate: &str) -> Fault {
    Fault::Bandwidth { with: FaultScope::Nodes, direction: Direction::Both, bits_per_second: rate.parse().unwrap() }
}

fn cut_from(groups: &[Group]) -> Fault {
    let nodes = groups.iter().map(|group| format!("us-east-1/{}", group.node()).parse().unwrap());
    Fault::Cut { with: FaultScope::These(nodes.collect()), direction: Direction::Both }
}

/// Catches a write that waits for a third sync, because the log's writer also syncs the store's mark.
#[tokio::test(start_paused = true)]
async fn a_write_waits_for_at_most_two_syncs() {
    let cluster = Cluster::with_nodes(1);
    let (leading, _) = start(&cluster).await;
    cluster.inject(leading.node(), Fault::SlowDisk { by_ms: 2100 });

    assert_eq!(failed_writes(&leading, 40, Duration::from_millis(330), 1).await, 0);
}

/// Catches a write that waits for a third sync, because a probe's sync runs before its own instead of beside it.
#[tokio::test(start_paused = true)]
async fn a_probe_delays_no_write() {
    let cluster = Cluster::with_nodes(1);
    let (leading, _) = start(&cluster).await;
    cluster.inject(leading.node(), Fault::SlowDisk { by_ms: 2100 });

    let probe = async |second| {
        sleep(Duration::from_secs(second)).await;
        leading.probe().await
    };
    let writes = failed_writes(&leading, 120, Duration::from_millis(330), 1);
    assert_eq!(tokio::join!(writes, join_all([0, 13, 27].map(&probe))).0, 0);
}

/// Catches a write that waits for further syncs, because it starts a segment of the log.
#[tokio::test(start_paused = true)]
async fn a_new_segment_delays_no_write() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.store.file_bytes_max = 32_768;
    let (leading, _) = start(&cluster).await;
    cluster.inject(leading.node(), Fault::SlowDisk { by_ms: 2100 });

    assert_eq!(failed_writes(&leading, 60, Duration::from_millis(330), 4000).await, 0);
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
    // With this timeout, the lease has lapsed for longer than a write may take before the leader pauses its heartbeats.
    cluster.timing = Timing::new(None, Some(Duration::from_secs(10))).unwrap();
    let (leading, followers) = start(&cluster).await;
    cluster.inject(leading.node(), cut_from(&followers[1..]));
    sleep(cluster.timing.election_timeout()).await;

    let results = tokio::join!(write(&leading, 1), write(&followers[0], 1));
    assert_eq!(results, (Err(ProposeError::NoQuorum), Err(ProposeError::NoQuorum)));
}

/// Returns the number of entries in a node's log.
fn log_length(group: &Group) -> u64 {
    let status = group.status();
    status.last_log.unwrap() - status.purged.unwrap_or(0)
}

/// Writes `count` entries of `bytes`, one per 10 ms, and returns the greatest length of the leader's log.
async fn longest_log(leading: &Group, count: u32, bytes: usize) -> u64 {
    let mut longest = 0;
    for _ in 0..count {
        let (written, ()) = tokio::join!(write(leading, bytes), sleep(Duration::from_millis(10)));
        written.unwrap();
        longest = longest.max(log_length(leading));
    }
    longest
}

/// Catches a leader that keeps its whole log for a follower that falls further and further behind, and a follower that
/// does not catch up once the writes end.
#[tokio::test(start_paused = true)]
async fn a_follower_that_cannot_keep_up_gets_a_snapshot() {
    let (entry_bytes, entries_max) = (4000, 64);
    let mut cluster = Cluster::with_nodes(3);
    cluster.store.log_bytes_max = entries_max * entry_bytes as u64;
    let (leading, followers) = start(&cluster).await;
    cluster.inject(followers[0].node(), bandwidth("1Mbit"));

    // The follower gets 10 s to pass a purge, in which clients write 1,000 entries.
    let longest = longest_log(&leading, 1300, entry_bytes).await;
    assert!(longest < 3 * entries_max + 1000, "{longest} entries");
    assert!(followers[0].snapshots_begun() > 0);
    eventually("the follower catches up", async || followers[0].status().applied == leading.status().applied).await;
}

/// Catches a leader that waits for a follower to pass a purge, although its log has reached 16 times its limit.
#[tokio::test(start_paused = true)]
async fn a_log_that_could_fill_the_disk_is_purged_at_once() {
    let (entry_bytes, entries_max) = (4000, 8);
    let mut cluster = Cluster::with_nodes(3);
    cluster.store.log_bytes_max = entries_max * entry_bytes as u64;
    let (leading, followers) = start(&cluster).await;
    cluster.inject(followers[0].node(), Fault::SlowDisk { by_ms: 300_000 });

    let longest = longest_log(&leading, 300, entry_bytes).await;
    assert!(longest < 20 * entries_max, "{longest} entries");
}

/// Catches a follower that needs one snapshot after the other, because the leader compacts its log while it connects, or
/// finishes a snapshot during the transfer. Also catches a leader that keeps its log for a follower that it cannot reach.
#[tokio::test(start_paused = true)]
async fn a_distant_follower_returns_to_the_log_after_one_snapshot() {
    for sync_ms in [0, 150] {
        let (nodes, snapshot_every) = (3, 20);
        let cluster = Cluster::new(nodes, snapshot_every);
        let (leading, followers) = start(&cluster).await;
        let (distant, interval) = (&followers[0], Duration::from_millis(50));
        cluster.inject(leading.node(), Fault::SlowDisk { by_ms: sync_ms });

        cluster.inject(distant.node(), cut_from(std::slice::from_ref(&leading)));
        assert_eq!(failed_writes(&leading, 300, interval, 1).await, 0);
        assert!(log_length(&leading) < 100, "{} entries with syncs of {sync_ms} ms", log_length(&leading));

        cluster.hosts[&distant.node()].faults.clear(None);
        cluster.inject(distant.node(), delay(300));
        let snapshot_during_transfer = async {
            eventually("the transfer begins", async || distant.snapshots_begun() > 0).await;
            let begun_at = leading.status().applied.unwrap();
            eventually("the log grows", async || leading.status().applied >= Some(begun_at + snapshot_every)).await;
            leading.snapshot().await.unwrap();
        };
        assert_eq!(tokio::join!(failed_writes(&leading, 400, interval, 1), snapshot_during_transfer).0, 0);
        assert_eq!(distant.snapshots_begun(), 1, "syncs of {sync_ms} ms");
        distant.read(ReadMode::Linearizable).await.unwrap();
    }
}

/// Catches a transfer that starts over, because the follower does not respond while a slow disk delays the installation.
#[tokio::test(start_paused = true)]
async fn a_slow_installation_needs_one_transfer() {
    let (nodes, snapshot_every) = (3, 20);
    let cluster = Cluster::new(nodes, snapshot_every);
    let (leading, followers) = start(&cluster).await;
    let slow = &followers[0];
    cluster.inject(slow.node(), cut_from(std::slice::from_ref(&leading)));
    assert_eq!(failed_writes(&leading, 100, Duration::from_millis(50), 1).await, 0);

    cluster.hosts[&slow.node()].faults.clear(None);
    cluster.inject(slow.node(), Fault::SlowDisk { by_ms: 1500 });
    eventually("the follower catches up", async || slow.status().applied == leading.status().applied).await;
    assert_eq!(slow.snapshots_begun(), 1);
}

/// Catches a follower that keeps up, but gets snapshots because the writes of two round trips exceed the log's limit. Also
/// catches a leader that waits for that follower once it is silent.
#[tokio::test(start_paused = true)]
async fn a_distant_follower_that_keeps_up_gets_no_snapshot() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.store.log_bytes_max = 16_384;
    let (leading, followers) = start(&cluster).await;
    let (distant, interval) = (&followers[0], Duration::from_millis(50));
    cluster.inject(distant.node(), delay(300));

    assert_eq!(failed_writes(&leading, 200, interval, 1).await, 0);
    assert_eq!(distant.snapshots_begun(), 0);
    assert!(log_length(&leading) < 60, "{} entries", log_length(&leading));

    cluster.inject(distant.node(), Fault::SlowDisk { by_ms: 300_000 });
    assert_eq!(failed_writes(&leading, 250, interval, 1).await, 0);
    assert!(leading.status().purged > distant.status().applied);
}

/// Catches a follower with a slow disk that gets a snapshot before its batches have grown to carry the writes of one sync.
#[tokio::test(start_paused = true)]
async fn a_follower_whose_batches_can_grow_gets_no_snapshot() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.store.log_bytes_max = 32_768;
    let (leading, followers) = start(&cluster).await;
    cluster.inject(followers[0].node(), Fault::SlowDisk { by_ms: 200 });

    assert_eq!(failed_writes(&leading, 400, Duration::from_millis(25), 4000).await, 0);
    assert_eq!(followers[0].snapshots_begun(), 0);
    followers[0].read(ReadMode::Linearizable).await.unwrap();
}

/// Catches a follower that is spared forever, because its batches have room for more bytes but not for more entries.
#[tokio::test(start_paused = true)]
async fn a_follower_that_full_batches_cannot_help_gets_a_snapshot() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.store.log_bytes_max = 131_072;
    let (leading, followers) = start(&cluster).await;
    cluster.inject(followers[0].node(), Fault::SlowDisk { by_ms: 3000 });

    // A batch has at most 300 entries, which is what clients write in 1.2 s.
    assert_eq!(failed_writes(&leading, 9000, Duration::from_millis(4), 1).await, 0);
    assert!(followers[0].snapshots_begun() > 0);
}

/// Catches a purge that a follower with a steady lag never gets past, and a needless snapshot for that follower.
#[tokio::test(start_paused = true)]
async fn a_follower_that_lags_steadily_lets_the_log_be_purged() {
    let (nodes, snapshot_every) = (3, 10);
    let cluster = Cluster::new(nodes, snapshot_every);
    let (leading, followers) = start(&cluster).await;
    cluster.inject(followers[0].node(), delay(200));

    // The follower lags by up to two round trips, which are 80 entries.
    let longest = longest_log(&leading, 400, 1).await;
    assert!(longest < 200, "{longest} entries");
    assert_eq!(followers[0].snapshots_begun(), 0);
}

/// Catches a leader that keeps entries that every follower has, because the rest of their purge waits for one follower.
#[tokio::test(start_paused = true)]
async fn a_purge_does_not_wait_for_entries_that_all_followers_have() {
    let (nodes, snapshot_every) = (3, 40);
    let cluster = Cluster::new(nodes, snapshot_every);
    let (leading, followers) = start(&cluster).await;
    cluster.inject(followers[0].node(), Fault::SlowDisk { by_ms: 1000 });
    longest_log(&leading, 400, 1).await;

    let mut shortest = u64::MAX;
    for _ in 0..400 {
        shortest = shortest.min(longest_log(&leading, 1, 1).await);
    }

    // When the follower acknowledges a batch, it lacks the writes of one sync, which are 100 entries.
    assert!(shortest < 130, "{shortest} entries");
    assert_eq!(followers[0].snapshots_begun(), 0);
}

/// Catches voters that depose each winner, because their pause ends while it still saves its vote.
#[tokio::test(start_paused = true)]
async fn voters_wait_for_a_winner_whose_disk_is_very_slow() {
    let sync = Duration::from_secs(3);
    let cluster = Cluster::with_nodes(5);
    let (old_leader, followers) = start(&cluster).await;
    for group in &followers {
        group.ready().await.unwrap();
        cluster.inject(group.node(), Fault::SlowDisk { by_ms: sync.as_millis() as u64 });
    }
    old_leader.crash().await;

    timeout(sync * 15, followers[0].ready()).await.expect("a new leader serves reads").unwrap();
}

/// Catches a follower whose reads all time out at a round trip that its election timeout allows.
#[tokio::test(start_paused = true)]
async fn a_follower_reads_at_the_longest_supported_round_trip() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.timing = Timing::new(None, Some(Duration::from_millis(1500))).unwrap();
    let (leading, followers) = start(&cluster).await;
    cluster.inject(leading.node(), delay(490));

    followers[0].read(ReadMode::Linearizable).await.unwrap();
}

/// Catches a leader that stays although its quorum needs a hung disk, while three other nodes could serve.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_quorum_cannot_commit_gives_way() {
    let cluster = Cluster::with_nodes(5);
    let (old_leader, followers) = start(&cluster).await;
    cluster.inject(old_leader.node(), cut_from(&followers[..2]));
    cluster.inject(followers[2].node(), Fault::SlowDisk { by_ms: 300_000 });

    assert!(failed_writes(&followers[3], 6, Duration::from_secs(4), 1).await > 0);
    write(&followers[3], 1).await.unwrap();
    eventually("the old leader steps down", async || !old_leader.is_leader()).await;
}

/// Catches a leader that stays because commits still trickle through its narrow links.
#[tokio::test(start_paused = true)]
async fn a_leader_with_narrow_links_gives_way() {
    let cluster = Cluster::with_nodes(3);
    let (old_leader, followers) = start(&cluster).await;
    cluster.inject(old_leader.node(), bandwidth("64kbit"));

    assert!(failed_writes(&old_leader, 120, Duration::from_millis(250), 4000).await > 0);
    assert!(followers.iter().any(Group::is_leader));
    write(&followers[0], 4000).await.unwrap();
}

/// Catches a leader that stays because its links would do with fast disks, although slow syncs need larger batches. Also
/// catches a leader that ends its silence before those disks have saved the votes, and so is elected again.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_links_are_much_narrower_than_the_others_gives_way() {
    for (rate, interval_ms) in [("500kbit", 200), ("1Mbit", 100)] {
        let cluster = Cluster::with_nodes(3);
        let (old_leader, followers) = start(&cluster).await;
        cluster.inject(old_leader.node(), bandwidth(rate));
        followers.iter().for_each(|group| cluster.inject(group.node(), Fault::SlowDisk { by_ms: 1100 }));

        let (count, interval) = (45_000 / interval_ms, Duration::from_millis(interval_ms.into()));
        assert!(failed_writes(&followers[0], count, interval, 4000).await > 0, "{rate}");
        assert!(followers.iter().any(Group::is_leader), "{rate}");
        assert_eq!(failed_writes(&followers[0], 50, interval, 4000).await, 0, "{rate}");
    }
}

/// Waits for a condition that may take longer than [`eventually`] allows.
async fn wait_until(condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(120), poll).await.expect("the condition holds within two minutes");
}

/// Gives the leader narrow links and its followers slow disks, and writes until a later term has a leader. Returns whether
/// that is another node, and how long it took.
async fn first_succession(rate: &str, sync_ms: u64) -> (bool, Duration) {
    let cluster = Cluster::with_nodes(3);
    let (old_leader, followers) = start(&cluster).await;
    let (term, began) = (old_leader.term(), Instant::now());
    cluster.inject(old_leader.node(), bandwidth(rate));
    followers.iter().for_each(|group| cluster.inject(group.node(), Fault::SlowDisk { by_ms: sync_ms }));

    let has_won = |group: &Group| group.is_leader() && group.term() > term;
    let election = wait_until(|| followers.iter().any(has_won) || has_won(&old_leader));
    tokio::select! {
        biased;
        _ = failed_writes(&old_leader, 240, Duration::from_millis(250), 4000) => panic!("no election at {rate}"),
        () = election => (followers.iter().any(Group::is_leader), began.elapsed()),
    }
}

/// Catches entries that arrive between a follower's pre-vote and its vote, so that the successor's election fails.
#[tokio::test(start_paused = true)]
async fn entries_in_flight_do_not_spoil_the_election_of_a_successor() {
    for rate in ["40kbit", "100kbit"] {
        let (is_replaced, elapsed) = first_succession(rate, 1100).await;
        // The manual allows 15 s to notice the stall, which begins when a write has taken 4 s, and 15 s for the change.
        assert!(is_replaced && elapsed < Duration::from_secs(34), "{rate}: {elapsed:?}");
    }
}

/// Catches a leader that gives way, and is elected again because the first election of its slow followers fails.
#[tokio::test(start_paused = true)]
async fn a_leader_that_gives_way_is_not_its_own_successor() {
    let (is_replaced, elapsed) = first_succession("50kbit", 1400).await;
    assert!(is_replaced, "after {elapsed:?}");
}

/// Catches a former leader that keeps abstaining, although its successor has failed and no other node can win.
#[tokio::test(start_paused = true)]
async fn a_leader_that_gave_way_returns_if_its_successor_fails() {
    let cluster = Cluster::with_nodes(3);
    let (old_leader, mut followers) = start(&cluster).await;
    let term = old_leader.term();
    cluster.inject(old_leader.node(), bandwidth("50kbit"));
    followers.iter().for_each(|group| cluster.inject(group.node(), Fault::SlowDisk { by_ms: 1100 }));

    // The first follower in a later term is the candidate. The other one follows when it votes.
    let crash_candidate = async {
        wait_until(|| followers.iter().any(|group| group.term() > term)).await;
        let candidate = followers.remove(followers.iter().position(|group| group.term() > term).unwrap());
        wait_until(|| followers[0].term() > term).await;
        candidate.crash().await;
    };
    tokio::join!(failed_writes(&old_leader, 90, Duration::from_millis(250), 4000), crash_candidate);
    cluster.hosts[&old_leader.node()].faults.clear(None);
    cluster.hosts[&followers[0].node()].disk_latency.healthy_sync_ms.store(0, Ordering::Relaxed);

    let reelection = wait_until(|| old_leader.is_leader() && old_leader.term() > term);
    timeout(Duration::from_secs(8), reelection).await.expect("a connected quorum has a leader within 8 s");
    write(&old_leader, 1).await.unwrap();
}

/// Catches a leader that appends writes which it does not send, or that stops serving reads before its heartbeats end.
#[tokio::test(start_paused = true)]
async fn a_leader_that_gives_way_serves_reads_but_no_writes() {
    let cluster = Cluster::with_nodes(3);
    let (leading, followers) = start(&cluster).await;
    cluster.inject(leading.node(), bandwidth("500kbit"));
    followers.iter().for_each(|group| cluster.inject(group.node(), Fault::SlowDisk { by_ms: 1100 }));
    tokio::select! {
        biased;
        _ = failed_writes(&leading, 225, Duration::from_millis(200), 4000) => panic!("the leader stays"),
        () = wait_until(|| leading.is_giving_way()) => {}
    }

    leading.read(ReadMode::Linearizable).await.unwrap();
    let deadline = Instant::now() + Duration::from_millis(100);
    assert_eq!(with_request_deadline(deadline, write(&leading, 1)).await, Err(ProposeError::NoQuorum));
}

/// Catches a follower with narrow links that succeeds a leader with narrow links, and so stalls the group again.
#[tokio::test(start_paused = true)]
async fn a_follower_with_wide_links_succeeds_a_leader_that_gives_way() {
    for narrow in 0..4 {
        let cluster = Cluster::with_nodes(5);
        let (old_leader, mut followers) = start(&cluster).await;
        let narrow_follower = followers.remove(narrow);
        cluster.inject(old_leader.node(), bandwidth("48kbit"));
        cluster.inject(narrow_follower.node(), bandwidth("48kbit"));
        followers.iter().for_each(|group| cluster.inject(group.node(), Fault::SlowDisk { by_ms: 1050 }));

        // The manual allows 15 s to notice the stall, and 15 s for the change.
        let interval = Duration::from_millis(250);
        assert!(failed_writes(&old_leader, 104, interval, 4000).await > 0);
        assert!(followers.iter().any(Group::is_leader), "node {} is narrow", narrow_follower.node());
    }
}

/// Catches a leader that gives way late, because its followers wait for the whole probe of one that does not respond.
#[tokio::test(start_paused = true)]
async fn a_silent_follower_does_not_delay_giving_way() {
    let cluster = Cluster::with_nodes(5);
    let (old_leader, followers) = start(&cluster).await;
    cluster.inject(old_leader.node(), bandwidth("32kbit"));
    cluster.inject(followers[0].node(), Fault::Cut { with: FaultScope::Nodes, direction: Direction::Both });

    // The last write ends within the manual's 30 s.
    assert!(failed_writes(&old_leader, 100, Duration::from_millis(250), 4000).await > 0);
    assert!(followers.iter().any(Group::is_leader));
}

/// Catches a leader's latency that counts as a narrow link, although only the disks are overloaded.
#[tokio::test(start_paused = true)]
async fn a_distant_leader_with_wide_links_stays() {
    let cluster = Cluster::with_nodes(3);
    let (leading, followers) = start(&cluster).await;
    let term = leading.term();
    cluster.inject(leading.node(), delay(60));
    followers.iter().for_each(|group| cluster.inject(group.node(), Fault::SlowDisk { by_ms: 1100 }));

    assert!(failed_writes(&leading, 1200, Duration::from_millis(25), 40_000).await > 900);
    assert!(leading.is_leader() && followers.iter().all(|group| group.term() == term));
}

/// Catches a leader that gives way although no other would do better: all links are overloaded, or all disks hang.
#[tokio::test(start_paused = true)]
async fn a_leader_stays_if_every_node_is_as_slow() {
    for fault in [bandwidth("1Mbit"), Fault::SlowDisk { by_ms: 300_000 }] {
        let cluster = Cluster::with_nodes(3);
        let (leading, followers) = start(&cluster).await;
        let term = leading.term();
        cluster.peers.keys().for_each(|node| cluster.inject(*node, fault.clone()));

        assert!(failed_writes(&leading, 750, Duration::from_millis(40), 8000).await > 300, "{fault:?}");
        assert!(leading.is_leader() && followers.iter().all(|group| group.term() == term), "{fault:?}");
    }
}

/// Catches batches that shrink, because a follower's syncs vary or outlast the first timeout of an append.
#[tokio::test(start_paused = true)]
async fn slow_disks_do_not_shrink_batches() {
    for (short_ms, long_ms) in [(700, 1300), (1900, 1900)] {
        let cluster = Cluster::with_nodes(3);
        let (leading, _followers) = start(&cluster).await;
        let vary_syncs = async {
            for sync_ms in [short_ms, long_ms].into_iter().cycle() {
                for host in cluster.hosts.values() {
                    host.disk_latency.healthy_sync_ms.store(sync_ms, Ordering::Relaxed);
                }
                sleep(Duration::from_millis(1100)).await;
            }
        };
        let write_twice = async {
            // The batches grow during the first writes.
            failed_writes(&leading, 60, Duration::from_millis(250), 4000).await;
            failed_writes(&leading, 60, Duration::from_millis(250), 4000).await
        };

        tokio::select! {
            biased;
            () = vary_syncs => unreachable!("the cycle has no end"),
            failed = write_twice => assert_eq!(failed, 0, "syncs of up to {long_ms} ms"),
        }
    }
}

/// Catches a request that waits for a hung follower although another node could serve it, and one that is declined by a
/// healthy follower, or after it has proposed a command.
#[tokio::test(start_paused = true)]
async fn a_follower_that_is_behind_declines_only_before_a_proposal() {
    let cluster = Cluster::with_nodes(3);
    let (leading, followers) = start(&cluster).await;
    let (hung, healthy) = (&followers[0], &followers[1]);
    cluster.inject(hung.node(), Fault::SlowDisk { by_ms: 300_000 });
    assert_eq!(failed_writes(&leading, 2, Duration::from_millis(100), 1).await, 0);

    let read = async |group: &Group| group.read(ReadMode::Linearizable).await.is_ok();
    let began = Instant::now();
    assert_eq!(decline_if_behind(read(healthy)).await, (true, false));
    assert_eq!(decline_if_behind(read(hung)).await, (false, true));
    assert!(began.elapsed() < Duration::from_secs(1));

    let write_and_read = async { (write(hung, 2).await, read(hung).await) };
    assert_eq!(decline_if_behind(write_and_read).await, ((Ok(()), false), false));
    let read_and_write = async { (read(hung).await, write(hung, 3).await) };
    assert_eq!(decline_if_behind(read_and_write).await, ((false, Ok(())), false));
}

/// Catches a probe that passes while writes time out, because it judges a link and a disk only separately.
#[tokio::test(start_paused = true)]
async fn a_probe_adds_up_a_slow_link_and_a_slow_disk() {
    let cluster = Cluster::with_nodes(3);
    let (_leading, followers) = start(&cluster).await;
    let follower = &followers[0];
    let probed_reason = async || follower.status().with_probe(follower.probe().await).not_ready.map(|why| why.reason);
    cluster.inject(follower.node(), delay(300));
    sleep(Duration::from_secs(5)).await;
    assert_eq!(probed_reason().await, None);

    cluster.inject(follower.node(), Fault::SlowDisk { by_ms: 1800 });
    let reason = probed_reason().await.unwrap();
    assert!(reason.contains("a round trip to its leader took 0.6 s"), "{reason}");
}

/// Catches probes that wait for each other's writes, and so find a supported disk too slow. Also catches a probe that
/// reuses the result of one that has ended.
#[tokio::test(start_paused = true)]
async fn concurrent_probes_do_not_slow_each_other_down() {
    let cluster = Cluster::with_nodes(1);
    let (node, _) = start(&cluster).await;
    let probed_reason = async |start_ms| {
        sleep(Duration::from_millis(start_ms)).await;
        node.status().with_probe(node.probe().await).not_ready.map(|why| why.reason)
    };

    cluster.inject(node.node(), Fault::SlowDisk { by_ms: 1200 });
    assert_eq!(join_all([0, 0, 100, 1300].map(&probed_reason)).await, [None, None, None, None]);

    cluster.inject(node.node(), Fault::SlowDisk { by_ms: 300_000 });
    assert!(probed_reason(0).await.is_some());
}

/// Catches a probe that waits for an earlier one, although the disk is by now known to hang.
#[tokio::test(start_paused = true)]
async fn a_probe_reports_a_hung_disk_at_once() {
    let cluster = Cluster::with_nodes(1);
    let (node, _) = start(&cluster).await;
    cluster.inject(node.node(), Fault::SlowDisk { by_ms: 300_000 });
    let time_probe = async |start_s| {
        sleep(Duration::from_secs(start_s)).await;
        let began = Instant::now();
        assert!(node.status().with_probe(node.probe().await).not_ready.is_some());
        began.elapsed()
    };

    let (_, _, later) = tokio::join!(write(&node, 1), time_probe(9), time_probe(12));
    assert_eq!(later, Duration::ZERO);
}

/// Catches reads that wait for a follower that has turned slow or silent, or that keep asking it first.
#[tokio::test(start_paused = true)]
async fn a_slow_follower_delays_one_read_by_at_most_10_ms() {
    let cut = Fault::Cut { with: FaultScope::Nodes, direction: Direction::Both };
    for (nodes, fault) in [(3, delay(100)), (3, cut.clone()), (5, cut)] {
        let cluster = Cluster::with_nodes(nodes);
        let (leading, followers) = start(&cluster).await;
        let time_read = async || {
            let began = Instant::now();
            leading.read(ReadMode::Linearizable).await.unwrap();
            began.elapsed()
        };

        let mut delayed_reads = 0;
        for follower in &followers {
            // Make this follower one of the fastest.
            for other in followers.iter().filter(|other| other.node() != follower.node()) {
                cluster.inject(other.node(), delay(1));
            }
            sleep(Duration::from_millis(200)).await;
            time_read().await;
            let healthy = time_read().await;

            cluster.inject(follower.node(), fault.clone());
            let (first, second) = (time_read().await, time_read().await);
            assert!(first <= healthy + Duration::from_millis(10), "{fault:?}: {first:?} after {healthy:?}");
            assert!(second < Duration::from_millis(5), "{fault:?}: {second:?}");
            delayed_reads += usize::from(first >= Duration::from_millis(5));

            for group in &followers {
                cluster.hosts[&group.node()].faults.clear(None);
            }
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(delayed_reads, followers.len(), "{fault:?}: a check queried more than a quorum at once");
    }
}
