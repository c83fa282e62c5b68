//! Tests Regions with simulated network latency between them, as `[[link]]` in the topology file configures it.

use std::time::Duration;

use aws_sdk_kms::types::KeyState;
use keyrum_tests::{Cluster, ClusterSpec};
use tokio::time::Instant;

use crate::regions::clients::{REGIONS, RegionClients};

/// Catches a `[[link]]` whose latency is not applied, or is applied in only one direction.
#[tokio::test]
async fn a_primary_move_takes_the_expected_round_trips() {
    let [east, ireland, _] = REGIONS;
    let cluster = Cluster::up(&ClusterSpec {
        regions: vec![(east, 1), (ireland, 1)],
        extra_config: format!(r#"link = [{{ between = ["{east}", "{ireland}"], round_trip_ms = 100 }}]"#),
        ..ClusterSpec::one_region(1)
    })
    .await;
    let clients = RegionClients::new(cluster.endpoint(), "far");
    let key = clients.create_primary().await;
    let start = Instant::now();
    clients.replicate(&key, east, ireland).await;
    // The request first queries the other Region, which takes one round trip. Enabling the replica takes three more
    // one-way trips: the family definition (the key's shared properties), its confirmation, and the updated record.
    assert!(start.elapsed() >= Duration::from_millis(100));
    clients.wait_for_state(ireland, &key, KeyState::Enabled).await;
    assert!(start.elapsed() >= Duration::from_millis(250));
    clients.wait_for_family(&key, east, &[east, ireland]).await;

    for (from, to) in [(east, ireland), (ireland, east)] {
        let start = Instant::now();
        let call = clients.kms(from).update_primary_region().key_id(&key);
        call.primary_region(to).send().await.unwrap();
        // The request takes two round trips: a query to the other Region, and then the move request and its response.
        let request_time = start.elapsed();
        assert!(request_time >= Duration::from_millis(200), "{request_time:?}");
        clients.wait_for_family(&key, to, &[east, ireland]).await;
        // Finishing the move takes another round trip: the old primary's last family definition, and the new primary's
        // first.
        let move_time = start.elapsed();
        assert!(move_time >= Duration::from_millis(300), "{move_time:?}");
        clients.assert_interoperable(&key, &[east, ireland]).await;
    }
}
