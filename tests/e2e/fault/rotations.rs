//! Tests `keyrum fault hold --pending-rotations`.

use keyrum_tests::ClusterSpec;

use crate::fault::*;

/// Returns the ID of the material with which a key encrypts.
async fn material(cluster: &Cluster, key: &str) -> String {
    let generate = cluster.clients("test")[0].generate_data_key().key_id(key);
    generate.number_of_bytes(1).send().await.unwrap().key_material_id.unwrap()
}

/// Catches a held rotation that takes effect early, also after a failover, that holds other keys, or that stays pending
/// after its hold was cleared or lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_is_pending_for_as_long_as_its_hold() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = cluster.clients("test").remove(0);
    let (held, other) = (create_key(&kms, "held").await, create_key(&kms, "other").await);
    let rotate = async |key: &str| kms.rotate_key_on_demand().key_id(key).send().await.unwrap();
    let is_in_progress = async || {
        let status = kms.get_key_rotation_status().key_id(&held).send().await;
        status.unwrap().on_demand_rotation_start_date.is_some()
    };
    let (first, first_of_other) = (material(&cluster, &held).await, material(&cluster, &other).await);

    fault(&cluster, &["hold", "--pending-rotations", "--key", &held]).await;
    for key in [&held, &held, &other] {
        rotate(key).await;
    }
    cluster.command(&["restart", &cluster.leader().await]).await;
    assert!(cluster.run_keyrum("test", &["settle"]).await.status.success());
    assert!(is_in_progress().await);
    assert_eq!(material(&cluster, &held).await, first);
    assert_ne!(material(&cluster, &other).await, first_of_other);

    fault(&cluster, &["heal"]).await;
    let second = material(&cluster, &held).await;
    assert!(second != first && !is_in_progress().await);
    let listed = kms.list_key_rotations().key_id(&held).send().await;
    assert_eq!(listed.unwrap().rotations().len(), 1);

    fault(&cluster, &["hold", "--pending-rotations"]).await;
    rotate(&held).await;
    assert_eq!(material(&cluster, &held).await, second);
    cluster.stop().await;
    cluster.start().await;
    let has_rotated = async || material(&cluster, &held).await != second;
    wait::until_true("the rotation", wait::SHORT, has_rotated).await;
}
