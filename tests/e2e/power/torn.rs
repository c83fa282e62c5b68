//! Tests torn writes: a power loss that keeps only some sectors of the last writes, while large entries fill the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_sdk_kms::Client;
use keyrum_tests::power_switch::PowerSwitch;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use tokio::task::JoinSet;

use crate::cluster::history_queries::log;
use crate::power::nodes::lose_power;

/// The number of keys whose descriptions are updated concurrently.
const KEYS: usize = 8;
/// The number of description updates in a round. Each has 8,000 characters, so a round writes a few MiB of log.
const DESCRIPTIONS: u64 = 400;

/// A key whose description was updated repeatedly until the power loss.
struct UpdatedKey {
    id: String,
    /// The last acknowledged description, and the next one, whose outcome is unknown.
    possible_descriptions: [String; 2],
}

/// Creates a key, and updates its description until a request fails.
async fn update_until_failure(kms: Client, acknowledged: Arc<AtomicU64>) -> UpdatedKey {
    let created = kms.create_key().send().await.unwrap();
    let id = created.key_metadata.unwrap().key_id;
    let mut last = String::new();
    for number in 0.. {
        let next = format!("{number} {}", "x".repeat(8000));
        let update = kms.update_key_description().key_id(&id).description(&next);
        if update.send().await.is_err() {
            let possible_descriptions = [last, next];
            return UpdatedKey { id, possible_descriptions };
        }
        acknowledged.fetch_add(1, Ordering::Relaxed);
        last = next;
    }
    unreachable!("the power loss ends the loop")
}

/// Catches a store that cannot be opened after torn writes, that loses data which was synced before them, or whose
/// history or index is wrong afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn torn_writes_of_large_entries_lose_no_data() {
    let mut spec = ClusterSpec::one_region(3);
    // Snapshot often, so that some power losses happen during a snapshot or a log purge.
    spec.snapshot_entries = 200;
    let mut cluster = Cluster::prepare(&spec);
    let switch = PowerSwitch::new(cluster.dir());
    let ignore_sync = false;
    spec.envs = switch.environment(&cluster.data(), ignore_sync);
    cluster.set_spec(&spec);
    let mut updated_keys = Vec::new();
    cluster.start().await;
    for round in 1..=4 {
        let acknowledged = Arc::<AtomicU64>::default();
        let mut tasks = JoinSet::new();
        for client in cluster.clients("test").iter().cycle().take(KEYS) {
            tasks.spawn(update_until_failure(client.clone(), acknowledged.clone()));
        }
        let enough = async || acknowledged.load(Ordering::Relaxed) >= DESCRIPTIONS;
        wait::until_true("large entries", wait::LONG, enough).await;
        // Query the history, so that the leader's index is open during the power loss.
        let (succeeded, _, stderr) =
            log(&cluster, &format!("show --region {FIRST_REGION} --operation CreateKey")).await;
        assert!(succeeded, "{stderr}");
        switch.set_tear_seed(round);
        let changes_until_cut = 1 + round * 5;
        let undone_writes = lose_power(&mut cluster, &switch, changes_until_cut).await;
        assert!(undone_writes > 0);
        updated_keys.extend(tasks.join_all().await);
        // After the restart, each key has one of its possible descriptions, and the history has every CreateKey.
        cluster.start().await;
        cluster.wait_for_agreement().await;
        let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
        for UpdatedKey { id, possible_descriptions } in &updated_keys {
            let described = kms.describe_key().key_id(id).send().await.unwrap();
            let description = described.key_metadata.unwrap().description.unwrap();
            assert!(possible_descriptions.contains(&description), "round {round}, {id}: {description:.9}");
        }
        let (_, created, _) = log(&cluster, &format!("show --region {FIRST_REGION} --operation CreateKey")).await;
        assert_eq!(created.len(), updated_keys.len(), "round {round}");
    }
    let (succeeded, results, _) = log(&cluster, "verify").await;
    assert!(succeeded && results[0]["is_whole_state"] == true, "{results:?}");
    cluster.stop().await;
}
