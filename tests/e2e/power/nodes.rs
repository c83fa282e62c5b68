//! Tests three nodes and their supervisor on a machine that loses power.

use keyrum_tests::power_switch::PowerSwitch;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::writers::{self, WriterHistory, Writers};
use keyrum_tests::{Cluster, ClusterSpec, wait};

/// The number of concurrent writers in each round.
const WRITERS: usize = 8;

/// The number of acknowledged writes after which a round cuts the power.
const WRITES_PER_ROUND: u64 = 500;

/// Starts writers that send requests to the endpoint and directly to every node.
fn start_writers(cluster: &Cluster, name: &str) -> Writers {
    Writers::start(name, WRITERS, &cluster.clients("test"))
}

async fn wait_for_acknowledgements(writers: &Writers, count: u64) {
    let what = format!("{count} acknowledgements");
    wait::until_true(&what, wait::LONG, async || writers.acknowledged() >= count).await;
}

/// Cuts the power under load, after `acknowledgements` KMS writes, and restores it. Returns the writers' histories, and
/// the number of file writes that were undone.
async fn run_round(
    cluster: &mut Cluster,
    switch: &PowerSwitch,
    number: u32,
    acknowledgements: u64,
) -> (Vec<WriterHistory>, u64) {
    let writers = start_writers(cluster, &format!("round-{number}"));
    wait_for_acknowledgements(&writers, acknowledgements).await;
    // Cut the power at a different point in each round, for example between a write and its sync.
    let undone = lose_power(cluster, switch, 1 + number * 7 % 29).await;
    (writers.stop().await, undone)
}

/// Cuts the power just before the processes have made `changes` more changes to files, and restores it once they have
/// all exited. Returns the number of file writes that were undone.
pub(crate) async fn lose_power(cluster: &mut Cluster, switch: &PowerSwitch, changes: u32) -> u64 {
    let pids = cluster.pids();
    assert_eq!(pids.len(), 4, "three nodes and a supervisor");
    switch.cut_before_change(changes);
    let all_exited = async || !Cluster::any_running(&pids);
    wait::until_true("the exit of every process", wait::SHORT, all_exited).await;
    cluster.wait_for_exit(wait::SHORT).await;
    let reports = switch.reports();
    assert_eq!(reports.len(), 4, "every process loses its power: {reports:?}");
    switch.turn_on();
    reports.iter().map(|report| report.writes).sum()
}

/// Runs `rounds` power losses on one cluster, and checks the acknowledged writes after each.
async fn assert_no_write_is_lost(rounds: u32) {
    let mut spec = ClusterSpec::one_region(3);
    // Snapshot often, so that some power losses happen during a snapshot.
    spec.snapshot_entries = 200;
    let mut cluster = Cluster::prepare(&spec);
    let switch = PowerSwitch::new(cluster.dir());
    let ignore_sync = false;
    spec.envs = switch.environment(&cluster.data(), ignore_sync);
    cluster.set_spec(&spec);
    let (mut all_histories, mut undone) = (Vec::new(), 0);
    for number in 1..=rounds {
        cluster.start().await;
        let (histories, writes) = run_round(&mut cluster, &switch, number, WRITES_PER_ROUND).await;
        undone += writes;
        cluster.start().await;
        cluster.wait_for_agreement().await;
        let client = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
        let is_last_round = number == rounds;
        // Only the last round checks the keys of all rounds, because describing every key is slow.
        let violations = if is_last_round {
            all_histories.extend(histories);
            writers::check(&client, &all_histories).await
        } else {
            let round_violations = writers::check_acknowledged(&client, &histories).await;
            all_histories.extend(histories);
            round_violations
        };
        writers::assert_no_violations(&format!("after round {number}"), &violations);
        cluster.stop().await;
    }
    // If no write was undone, the library saw no writes and the test proved nothing.
    assert!(undone > 0, "no round lost a single write");
}

/// Catches a write that is acknowledged before a quorum has synced its log entries, the vote and the store's `mark`
/// file. Also catches a node that cannot start after a power loss.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_a_power_loss() {
    let rounds = 4;
    assert_no_write_is_lost(rounds).await;
}

/// Catches rarer cases of the bugs that the test above catches.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "minutes: part of make test-long"]
async fn long_acknowledged_writes_survive_a_power_loss() {
    let rounds = 20;
    assert_no_write_is_lost(rounds).await;
}

/// Catches a power loss test that would pass without any sync. With syncs disabled, acknowledged writes must be lost.
#[tokio::test(flavor = "multi_thread")]
async fn without_syncs_acknowledged_writes_are_lost() {
    let mut spec = ClusterSpec::one_region(3);
    let mut cluster = Cluster::prepare(&spec);
    let switch = PowerSwitch::new(cluster.dir());
    // Create the cluster with working syncs, or nothing at all would survive.
    let ignore_sync = false;
    spec.envs = switch.environment(&cluster.data(), ignore_sync);
    cluster.set_spec(&spec);
    cluster.start().await;
    cluster.stop().await;
    let ignore_sync = true;
    spec.envs = switch.environment(&cluster.data(), ignore_sync);
    cluster.set_spec(&spec);
    cluster.start().await;
    let (round, acknowledgements) = (1, 200);
    let (histories, undone) = run_round(&mut cluster, &switch, round, acknowledgements).await;
    assert!(undone > 0);
    spec.envs.clear();
    cluster.set_spec(&spec);
    // A cluster that fails to start also shows that data was lost.
    if cluster.try_start().await.is_ok() {
        let client = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
        let violations = writers::check(&client, &histories).await;
        assert!(!violations.is_empty(), "acknowledged without a sync, yet nothing was lost");
    }
}
