//! Tests on real processes that a Region which passes `cluster status --check` survives the loss of a node, and that a
//! guard never stops it. `crates/sim/tests/sim/fault_tolerance.rs` tests the same promises under many more faults.

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Cluster, ClusterSpec, wait};

/// Starts a Region of three nodes, and returns it with its leader and its followers.
async fn start_region() -> (Cluster, String, [String; 2]) {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let leader = cluster.leader().await;
    let followers = Vec::from_iter((1..=3).map(|id| format!("{FIRST_REGION}/{id}")).filter(|node| *node != leader));
    (cluster, leader, followers.try_into().unwrap())
}

async fn fault(cluster: &Cluster, words: &str) {
    let output = cluster.run_keyrum("fault", &[words]).await;
    assert!(output.status.success(), "{words}: {output:?}");
}

/// Runs a `cluster` command that must fail, and returns its error.
async fn error_of(cluster: &Cluster, args: &[&str]) -> String {
    let output = cluster.try_command(args).await;
    assert_eq!(output.status.code(), Some(1), "{args:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

async fn wait_until_serving(cluster: &Cluster) {
    wait::until_true("a successful write", wait::LONG, async || {
        RawRequest::kms("CreateKey", "{}").send(cluster.endpoint()).await.is_ok_and(|response| response.status == 200)
    })
    .await;
}

/// Catches a check that passes although the followers could not replace their leader, a removal of that leader, and a
/// check that fails a Region which is merely slow.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_passes_the_check_survives_its_leader() {
    let (cluster, leader, [one, other]) = start_region().await;

    fault(&cluster, &format!("cut {one} {other}")).await;
    let (check, removal) = (["status", "--check"], ["remove", &leader]);
    let errors = tokio::join!(error_of(&cluster, &check), error_of(&cluster, &removal));
    assert!(errors.0.contains(&format!("would stop serving without {leader}")), "{errors:?}");
    assert!(errors.1.contains(&format!("{one} does not reach {other}")), "{errors:?}");

    fault(&cluster, "heal").await;
    fault(&cluster, &format!("delay 50ms {one}")).await;
    fault(&cluster, &format!("slow-disk 200ms {other}")).await;
    cluster.command(&check).await;
    cluster.fault(&["kill", &cluster.leader().await]).await;
    wait_until_serving(&cluster).await;
}

/// Catches a removal that leaves the quorum to a node that has just been cut off, and a guard that keeps that node.
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_beside_a_cut_off_voter_is_rejected() {
    let (cluster, _, [cut_off, healthy]) = start_region().await;
    fault(&cluster, &format!("cut {cut_off}")).await;

    let error = error_of(&cluster, &["remove", &healthy]).await;
    assert!(error.contains("nothing was changed") && error.contains(&format!("does not reach {cut_off}")), "{error}");

    cluster.command(&["remove", &cut_off]).await;
    wait_until_serving(&cluster).await;
}

/// Catches a check that passes because an idle follower has not yet written to its hung disk.
#[tokio::test(flavor = "multi_thread")]
async fn the_check_finds_a_hung_disk_in_an_idle_region() {
    let (cluster, _, [hung, _]) = start_region().await;
    cluster.wait_for_agreement().await;
    fault(&cluster, &format!("slow-disk 5m {hung}")).await;

    let error = error_of(&cluster, &["status", "--check"]).await;
    assert!(error.contains(&hung) && error.contains("disk"), "{error}");
    fault(&cluster, "heal").await;
}

/// Catches a check or a guard that relies on a follower that could not save a vote, and a probe that stops that follower.
#[tokio::test(flavor = "multi_thread")]
async fn the_check_finds_an_unreadable_disk() {
    let (cluster, leader, [unreadable, _]) = start_region().await;
    cluster.wait_for_agreement().await;
    fault(&cluster, &format!("read-fails {unreadable}")).await;

    let error = error_of(&cluster, &["status", "--check"]).await;
    assert!(error.contains(&unreadable) && error.contains("could not save a vote"), "{error}");
    assert!(error_of(&cluster, &["remove", &leader]).await.contains("nothing was changed"));

    fault(&cluster, "heal 1").await;
    cluster.command(&["status", "--check"]).await;
}

/// Catches a check that passes although clients reach only the leader, and one that fails while they reach two nodes.
#[tokio::test(flavor = "multi_thread")]
async fn the_check_counts_only_nodes_that_clients_reach() {
    let (cluster, leader, [one, other]) = start_region().await;
    fault(&cluster, &format!("cut {one} --clients")).await;
    fault(&cluster, &format!("cut {other} --clients")).await;
    let error = error_of(&cluster, &["status", "--check"]).await;
    assert!(error.contains(&format!("would stop serving without {leader}")) && error.contains("clients"), "{error}");

    fault(&cluster, "heal 2").await;
    cluster.command(&["status", "--check"]).await;
    cluster.fault(&["kill", &leader]).await;
    wait_until_serving(&cluster).await;
}
