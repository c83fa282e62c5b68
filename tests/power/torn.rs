//! Power that leaves some sectors of the last writes and not others, while large entries fill the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_sdk_kms::Client;
use keyrum_tests::sdk::{self, HERE};
use keyrum_tests::switch::Switch;
use keyrum_tests::{Cluster, Shape, wait};
use tokio::task::JoinSet;

use crate::cluster::history_queries::log;
use crate::power::nodes::lose_power;

/// Keys that get one description after the other at the same time.
const KEYS: usize = 8;
/// How many descriptions a round takes, of 8,000 letters each: some MiB of log.
const DESCRIPTIONS: u64 = 400;

/// A key whose description changed until the power went.
struct Described {
    id: String,
    /// The last one acknowledged, and the next one, which may be there.
    possible: [String; 2],
}

async fn describe(kms: Client, acknowledged: Arc<AtomicU64>) -> Described {
    let made = kms.create_key().send().await.unwrap();
    let id = made.key_metadata.unwrap().key_id;
    let mut last = String::new();
    for number in 0.. {
        let next = format!("{number} {}", "x".repeat(8000));
        let update = kms.update_key_description().key_id(&id).description(&next);
        if update.send().await.is_err() {
            let possible = [last, next];
            return Described { id, possible };
        }
        acknowledged.fetch_add(1, Ordering::Relaxed);
        last = next;
    }
    unreachable!("the power goes before")
}

/// Catches a store that cannot be opened after torn writes, that lacks what was synced before them, or
/// whose history or index is wrong afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn torn_writes_of_large_entries_cost_nothing() {
    let mut shape = Shape::one_region(3);
    // Small, so that power goes during snapshots and purges too.
    shape.snapshot_entries = 200;
    let mut cluster = Cluster::prepare(&shape);
    let switch = Switch::new(cluster.folder());
    shape.envs = switch.environment(&cluster.data(), false);
    cluster.reshape(&shape);
    let mut all = Vec::new();
    cluster.start().await;
    for round in 1..=4 {
        let acknowledged = Arc::<AtomicU64>::default();
        let mut tasks = JoinSet::new();
        for client in cluster.clients("test").iter().cycle().take(KEYS) {
            tasks.spawn(describe(client.clone(), acknowledged.clone()));
        }
        let enough = async || acknowledged.load(Ordering::Relaxed) >= DESCRIPTIONS;
        wait::until_true("large entries", wait::LONG, enough).await;
        // The leader's index is open when the power goes.
        let (succeeded, _, remarks) = log(
            &cluster,
            &format!("show --region {HERE} --operation CreateKey"),
        )
        .await;
        assert!(succeeded, "{remarks}");
        switch.tear_by(round);
        assert!(lose_power(&mut cluster, &switch, 1 + round * 5).await > 0);
        all.extend(tasks.join_all().await);
        cluster.start().await;
        cluster.agree().await;
        let kms = sdk::client(cluster.endpoint(), HERE, "test");
        for Described { id, possible } in &all {
            let told = kms.describe_key().key_id(id).send().await.unwrap();
            let found = told.key_metadata.unwrap().description.unwrap();
            assert!(possible.contains(&found), "round {round}, {id}: {found:.9}");
        }
        let (_, created, _) = log(
            &cluster,
            &format!("show --region {HERE} --operation CreateKey"),
        )
        .await;
        assert_eq!(created.len(), all.len(), "round {round}");
    }
    let (succeeded, results, _) = log(&cluster, "verify").await;
    assert!(
        succeeded && results[0]["is_whole_state"] == true,
        "{results:?}"
    );
    cluster.stop().await;
}
