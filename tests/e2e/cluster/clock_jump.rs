//! Tests a Region with a single voter whose system clock jumps forward. The Region suspends key deletion until the
//! clock is corrected or an operator accepts the jump.

use std::path::Path;

use keyrum_prerequisites::Prerequisite;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};

const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// Returns the spec of a one-node cluster without a test clock, whose system clock libfaketime shifts by `offset`.
fn spec_with_clock_offset(offset: &str) -> ClusterSpec {
    let envs = [("LD_PRELOAD", FAKETIME), ("FAKETIME", offset), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    let envs = envs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    ClusterSpec { test_clock: false, envs, ..ClusterSpec::one_region(1) }
}

/// Catches a key that is deleted early because of a wrong clock, a Region that stays suspended after its clock was
/// corrected, and a jump that an operator cannot accept.
#[tokio::test(flavor = "multi_thread")]
async fn a_jump_suspends_deletion_until_it_is_accepted() {
    if !Prerequisite::Faketime.check(Path::new(FAKETIME).exists()) {
        return;
    }
    let mut cluster = Cluster::up(&spec_with_clock_offset("+0")).await;
    let kms = |cluster: &Cluster| sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let schedule_new_key = async |cluster: &Cluster| {
        let key = kms(cluster).create_key().send().await.unwrap().key_metadata.unwrap().key_id;
        kms(cluster).schedule_key_deletion().key_id(&key).send().await.map(|_| key).ok()
    };
    let key = schedule_new_key(&cluster).await.unwrap();
    let exists = async |cluster: &Cluster| kms(cluster).describe_key().key_id(&key).send().await.is_ok();
    // Jump past the key's deletion date, correct the clock, and jump again. While deletion is suspended, no further
    // deletion can be scheduled either.
    for (offset, is_suspended) in [("+365d", true), ("+0", false), ("+365d", true)] {
        cluster.stop().await;
        cluster.set_spec(&spec_with_clock_offset(offset));
        cluster.start().await;
        assert_eq!(schedule_new_key(&cluster).await.is_none(), is_suspended, "{offset}");
        let status = String::from_utf8(cluster.command(&["status"]).await.stdout).unwrap();
        assert_eq!(status.contains("keyrum clock accept us-east-1"), is_suspended, "{status}");
        assert!(exists(&cluster).await, "{offset}");
    }
    let accepted = cluster.run_keyrum("clock", &["accept", FIRST_REGION]).await;
    assert!(accepted.status.success());
    wait::until_true("deletion of the key", wait::LONG, async || !exists(&cluster).await).await;
}
