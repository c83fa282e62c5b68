//! Tests `keyrum clock advance` while a Region is down, and `keyrum clock level`, which lets that Region's clock catch
//! up.

use keyrum_tests::{Cluster, ClusterSpec, wait};

use crate::regions::clients::{REGIONS, RegionClients};

/// Catches a `clock advance` that does not report which Region it missed, and a `clock level` that moves the wrong
/// Region or skips the deletions that become due.
#[tokio::test]
async fn a_clock_that_missed_an_advance_is_leveled() {
    let [east, ireland, _] = REGIONS;
    let cluster =
        Cluster::up(&ClusterSpec { regions: vec![(east, 1), (ireland, 1)], ..ClusterSpec::one_region(1) }).await;
    let clients = RegionClients::new(cluster.endpoint(), "clocks");
    let created = clients.kms(ireland).create_key().send().await.unwrap();
    let key = created.key_metadata.unwrap().key_id;
    let call = clients.kms(ireland).schedule_key_deletion().key_id(&key);
    call.pending_window_in_days(7).send().await.unwrap();
    // The Region with the key misses the advance.
    let node = format!("{ireland}/1");
    cluster.fault(&["kill", &node]).await;

    let advanced = cluster.run_keyrum("clock", &["advance", "31d"]).await;
    assert!(!advanced.status.success(), "{advanced:?}");
    let stdout = String::from_utf8_lossy(&advanced.stdout);
    assert!(stdout.contains(east) && !stdout.contains(ireland), "{stdout}");
    let stderr = String::from_utf8_lossy(&advanced.stderr);
    for part in [ireland, "was not moved", "keyrum clock level"] {
        assert!(stderr.contains(part), "{part:?} is not in: {stderr}");
    }

    cluster.command(&["restart", &node]).await;
    let exists = async || clients.try_describe(ireland, &key).await.is_some();
    wait::until_true("the restarted Region to serve the key", wait::LONG, exists).await;
    // Catching up deletes the key, and a second run changes nothing.
    let leveled = cluster.run_keyrum("clock", &["level"]).await;
    assert!(leveled.status.success(), "{leveled:?}");
    let stdout = String::from_utf8_lossy(&leveled.stdout);
    for part in [ireland, "1 key deleted"] {
        assert!(stdout.contains(part), "{part:?} is not in: {stdout}");
    }
    assert!(!stdout.contains(east), "{stdout}");
    assert!(clients.try_describe(ireland, &key).await.is_none());
    let again = cluster.run_keyrum("clock", &["level"]).await;
    assert_eq!(String::from_utf8_lossy(&again.stdout), "no Region's clock is behind; nothing was changed\n");
}
