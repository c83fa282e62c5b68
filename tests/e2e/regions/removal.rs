//! Tests `keyrum cluster remove-region` on one host.

use std::process::Stdio;

use aws_sdk_kms::types::MultiRegionKeyType;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

const THIRD: &str = "ap-south-1";

/// Starts three Regions that share a multi-Region key and an account. Returns the cluster and the key's ID.
async fn start() -> (Cluster, String) {
    let spec =
        ClusterSpec { regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1), (THIRD, 1)], ..ClusterSpec::one_region(1) };
    let cluster = Cluster::up(&spec).await;
    declare_account(&cluster, "111122223333").await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let key = sdk::create_replicated_key(&kms, SECOND_REGION).await;
    kms.replicate_key().key_id(&key).replica_region(THIRD).send().await.unwrap();
    cluster.wait_until_settled().await;
    (cluster, key)
}

async fn declare_account(cluster: &Cluster, account: &str) {
    let file = cluster.dir().join("identities.toml");
    std::fs::write(&file, format!("[[account]]\nid = \"{account}\"\n")).unwrap();
    let output = cluster.run_keyrum("identity", &["apply", file.to_str().unwrap()]).await;
    assert!(output.status.success(), "{output:?}");
}

/// Checks the cluster after the removal of the first Region: the key has its primary in the Region `primary`, can be
/// rotated, and cannot be replicated to the removed Region. Declares `account` to check that identities can be changed.
async fn check_remaining(cluster: &Cluster, key: &str, primary: &str, account: &str) {
    let kms = sdk::client(cluster.endpoint(), primary, "test");
    let metadata = kms.describe_key().key_id(key).send().await.unwrap().key_metadata.unwrap();
    let family = metadata.multi_region_configuration.unwrap();
    assert_eq!(family.multi_region_key_type, Some(MultiRegionKeyType::Primary));
    assert_eq!(family.replica_keys().len(), 1);
    let rotations = async || kms.list_key_rotations().key_id(key).send().await.unwrap().rotations().len();
    let before = rotations().await;
    kms.rotate_key_on_demand().key_id(key).send().await.unwrap();
    wait::until_true("the rotation", wait::LONG, async || rotations().await > before).await;
    assert!(kms.replicate_key().key_id(key).replica_region(FIRST_REGION).send().await.is_err());
    declare_account(cluster, account).await;
    let status = String::from_utf8(cluster.command(&["status", "--check"]).await.stdout).unwrap();
    assert!(!status.contains(FIRST_REGION) && !status.contains("repair"), "{status}");
}

/// Catches a removal without confirmation, a running Region that is treated as lost, and a removed Region that comes
/// back with the old topology file or under its old name.
#[tokio::test(flavor = "multi_thread")]
async fn a_running_region_is_drained_and_stays_removed() {
    // Draining a Region means that it rejects writes and delivers its remaining messages before it is removed.
    let (mut cluster, key) = start().await;
    for (arguments, cause) in [
        (&[FIRST_REGION][..], "pass --yes"),
        (&[FIRST_REGION, "--lost", "--yes"], "is not lost"),
        (&[FIRST_REGION, SECOND_REGION, THIRD, "--yes"], "at least one Region"),
        (&["us-west-2", "--yes"], "no Region us-west-2"),
    ] {
        let output = cluster.try_command(&[&["remove-region"], arguments].concat()).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("nothing was changed") && error.contains(cause), "{output:?}");
    }
    let output = cluster.command(&["remove-region", FIRST_REGION, "--promote", SECOND_REGION, "--yes"]).await;
    assert!(String::from_utf8_lossy(&output.stdout).contains(&key), "{output:?}");
    check_remaining(&cluster, &key, SECOND_REGION, "222233334444").await;
    cluster.stop().await;
    cluster.start().await;
    check_remaining(&cluster, &key, SECOND_REGION, "333344445555").await;
    assert!(!cluster.try_command(&["add-region", FIRST_REGION]).await.status.success());
}

/// Catches a cluster that can never start again because one Region's data is gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_without_data_is_removed_from_a_stopped_cluster() {
    let (mut cluster, key) = start().await;
    cluster.stop().await;
    std::fs::remove_dir_all(cluster.data().join(FIRST_REGION)).unwrap();
    let remove = ["remove-region", FIRST_REGION, "--lost", "--yes"];
    cluster.command(&remove).await;
    cluster.start().await;
    let status = String::from_utf8(cluster.command(&["status"]).await.stdout).unwrap();
    assert!(status.contains("its removal is unfinished"), "{status}");
    cluster.command(&remove).await;
    check_remaining(&cluster, &key, THIRD, "222233334444").await;
}

/// Catches a Region that stays read-only because another one was lost while it was being drained.
#[tokio::test(flavor = "multi_thread")]
async fn a_drain_is_canceled_when_another_region_is_lost() {
    let (cluster, key) = start().await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    // Hold back a rotation's messages, so that the first Region cannot finish draining, and then kill the removal.
    let hold = cluster.run_keyrum("fault", &["hold"]).await;
    assert!(hold.status.success());
    kms.rotate_key_on_demand().key_id(&key).send().await.unwrap();
    let mut removal = cluster.keyrum("cluster", &["remove-region", FIRST_REGION, "--yes"]);
    let mut removal = removal.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(removal.stdout.take().unwrap()));
    assert!(lines.any(|line| line.unwrap().contains("rejects writes")));
    removal.kill().unwrap();
    removal.wait().unwrap();
    assert!(kms.create_key().send().await.is_err());
    let heal = cluster.run_keyrum("fault", &["heal"]).await;
    assert!(heal.status.success());

    // Removing a lost Region cancels the drain, and the first Region accepts writes again.
    cluster.fault(&["kill", "ap-south-1/1"]).await;
    let output = cluster.command(&["remove-region", THIRD, "--lost", "--yes"]).await;
    assert!(String::from_utf8_lossy(&output.stdout).contains("is canceled"), "{output:?}");
    kms.create_key().send().await.unwrap();
}

/// Catches a drain that takes a deferred message for delivered, and so loses an acknowledged rotation.
#[tokio::test(flavor = "multi_thread")]
async fn a_drain_waits_for_a_message_that_others_overtake() {
    let (cluster, key) = start().await;
    let [first, second] = [FIRST_REGION, SECOND_REGION].map(|region| sdk::client(cluster.endpoint(), region, "test"));
    let hold = cluster.run_keyrum("fault", &["hold", "--key", &key]).await;
    assert!(hold.status.success(), "{hold:?}");
    first.rotate_key_on_demand().key_id(&key).send().await.unwrap();

    // The first Region confirms each new replica, and these messages overtake those of the rotation.
    let replicate_forever = async {
        for region in [SECOND_REGION, THIRD].into_iter().cycle() {
            let kms = sdk::client(cluster.endpoint(), region, "test");
            let created = kms.create_key().multi_region(true).send().await.unwrap().key_metadata.unwrap();
            // This fails once the first Region is fenced.
            let _ = kms.replicate_key().key_id(created.key_id).replica_region(FIRST_REGION).send().await;
        }
    };
    let remove = async {
        let removal = cluster.keyrum("cluster", &["remove-region", FIRST_REGION, "--promote", SECOND_REGION, "--yes"]);
        let mut removal = Command::from(removal).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let mut lines = BufReader::new(removal.stdout.take().unwrap()).lines();
        loop {
            let line = lines.next_line().await.unwrap().expect("the removal reports its drain");
            assert!(!line.contains("has delivered its messages"), "the rotation's message is still held");
            if line.contains("still has messages about") {
                break;
            }
        }

        assert!(cluster.run_keyrum("fault", &["heal"]).await.status.success());
        assert!(removal.wait().await.unwrap().success());
    };
    tokio::select! {
        () = replicate_forever => unreachable!("the cycle has no end"),
        () = remove => {}
    }

    let rotations = async || second.list_key_rotations().key_id(&key).send().await.unwrap().rotations().len();
    wait::until_true("the acknowledged rotation", wait::LONG, async || rotations().await == 1).await;
}
