//! Tests network partitions between Regions, which `keyrum fault cut` creates.

use keyrum_tests::sdk::{SECOND_REGION, SdkFailure, classify_error};
use keyrum_tests::{Cluster, ClusterSpec, wait};

use crate::fault::*;

/// Catches a `keyrum fault cut` from a Region that hits the wrong nodes, lets requests through, or outlasts `heal`.
#[tokio::test]
async fn a_node_or_a_region_is_cut_from_another_region() {
    let spec = ClusterSpec { regions: vec![(FIRST_REGION, 3), (SECOND_REGION, 1)], ..ClusterSpec::one_region(3) };
    let cluster = Cluster::up(&spec).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let created = kms.create_key().multi_region(true).send().await.unwrap();
    let key = created.key_metadata.unwrap().key_id;
    let replicate = || kms.replicate_key().key_id(&key).replica_region(SECOND_REGION);
    // The command prints this text once for each node that it partitions from the other Region.
    let description = format!("cut from {SECOND_REGION}");

    let printed = fault(&cluster, &["cut", &format!("{FIRST_REGION}/1"), SECOND_REGION]).await;
    assert_eq!(printed.matches(&description).count(), 1, "{printed}");
    fault(&cluster, &["heal"]).await;

    let printed = fault(&cluster, &["cut", FIRST_REGION, SECOND_REGION]).await;
    let expected = format!("fault 2: {FIRST_REGION}: {description} ");
    assert!(printed.starts_with(&expected), "{printed}");
    match classify_error(replicate().send().await.unwrap_err()) {
        SdkFailure::Service(code, _) => assert_eq!(code, "DependencyTimeoutException"),
        other => panic!("{other:?}"),
    }
    fault(&cluster, &["heal"]).await;
    let replicated = async || replicate().send().await.is_ok();
    wait::until_true("successful ReplicateKey", wait::LONG, replicated).await;
}

/// Catches an outage that is reported as having had no effect, although it broke a request in another Region.
#[tokio::test]
async fn an_outage_that_blocks_another_region_has_taken_effect() {
    let spec = ClusterSpec { regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1)], ..ClusterSpec::one_region(1) };
    let cluster = Cluster::up(&spec).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let key = kms.create_key().multi_region(true).send().await.unwrap().key_metadata.unwrap().key_id;

    fault(&cluster, &["outage", SECOND_REGION]).await;
    kms.replicate_key().key_id(&key).replica_region(SECOND_REGION).send().await.unwrap_err();
    for command in ["status", "heal"] {
        let printed = fault(&cluster, &[command]).await;
        assert!(printed.contains("held between Regions"), "{printed}");
    }
}
