//! Tests that the tags which have a special meaning to `keyrum dev` are ordinary tags on a cluster.

use aws_sdk_kms::types::Tag;
use keyrum_tests::{Cluster, ClusterSpec};

/// Catches a cluster that lets callers choose a key's ID or material through a tag, or that hides such a tag.
#[tokio::test(flavor = "multi_thread")]
async fn special_tags_have_no_effect_on_a_cluster() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let client = cluster.clients("tags").swap_remove(0);
    let names = ["_custom_id_", "_custom_key_material_"];
    let tags = names.map(|name| {
        let tag = Tag::builder().tag_key(name).tag_value("any").build();
        tag.unwrap()
    });
    let call = client.create_key().set_tags(Some(tags.into()));
    let created = call.send().await.unwrap().key_metadata.unwrap();
    let tags = client.list_resource_tags().key_id(created.key_id());
    let tags = tags.send().await.unwrap();
    let tag_keys: Vec<_> = tags.tags().iter().map(|tag| tag.tag_key()).collect();
    assert_eq!(tag_keys, names);
}
