//! Tests the Rust package's assertion that keys survive the loss of a Region.

use std::panic::{AssertUnwindSafe, catch_unwind};

use keyrum::Failover;
use keyrum_tests::sdk;

use super::cluster_builder;

const STACK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/failover-stack.yaml");

/// Catches an option that does not reach the check, and a pass despite a finding, a typo or an unread Region.
#[tokio::test]
async fn the_assertion_passes_only_if_every_selected_use_survives() {
    let builder = cluster_builder().nodes(1).flag("--seed-file").flag(STACK);
    let cluster = builder.start().unwrap();
    let kms = sdk::client(cluster.endpoint(), "us-east-1", "test");
    let created = kms.create_key().multi_region(true).send().await.unwrap();
    let key = created.key_metadata.unwrap().key_id;
    let replicate = kms.replicate_key().key_id(&key).replica_region("eu-west-1");
    replicate.send().await.unwrap();
    cluster.settle().unwrap();
    let expect_panic = |failover: Failover, text: &str| {
        let outcome = catch_unwind(AssertUnwindSafe(|| cluster.assert_failover(failover)));
        let message = outcome.unwrap_err().downcast::<String>().unwrap();
        assert!(message.contains(text), "{message}");
    };

    expect_panic(Failover::default(), "east cannot Decrypt in eu-west-1");
    let to_europe = Failover::default().lose("us-east-1").to("eu-west-1");
    cluster.assert_failover(to_europe.key(&key).standby("east", "west"));
    cluster.assert_failover(Failover::default().key(&key).operation("Encrypt"));
    let accepted = Failover::default().accept_key("alias/cache").accept_principal("east").accept_principal("west");
    cluster.assert_failover(accepted.clone());
    expect_panic(Failover::default().principal("typo"), "typo");
    cluster.kill("eu-west-1/1").unwrap();
    expect_panic(accepted, "eu-west-1");
}
