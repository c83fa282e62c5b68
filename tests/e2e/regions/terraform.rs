//! Tests a multi-Region key with the calls that Terraform's AWS provider makes to create, read, update and destroy
//! `aws_kms_key` and `aws_kms_replica_key`, in the same order.
//!
//! Source: hashicorp/terraform-provider-aws, internal/service/kms: key.go, replica_key.go, wait.go.

use aws_sdk_kms::types::{KeyMetadata, KeyState, MultiRegionKeyType, Tag};
use keyrum_tests::sdk::{SdkFailure, classify_error};
use keyrum_tests::wait;
use serde_json::{Value, json};

use crate::regions::clients::{REGIONS, RegionClients, advance_clocks, family_of, start_dev};

/// The properties that the provider reads for a resource, in the order of its calls.
#[derive(Debug)]
struct Resource {
    metadata: KeyMetadata,
    policy: Value,
    /// Whether automatic rotation is enabled, and its period in days.
    rotation: (bool, Option<i32>),
    tags: Vec<(String, String)>,
}

/// Returns a key policy as JSON. The test compares policies as documents, as the provider does, because KMS reformats
/// their text.
fn policy(id: &str, account: &str) -> Value {
    let root = json!({ "AWS": format!("arn:aws:iam::{account}:root") });
    let all = json!({
        "Sid": "all", "Effect": "Allow", "Principal": root, "Action": "kms:*", "Resource": "*",
    });
    json!({ "Version": "2012-10-17", "Id": id, "Statement": [all] })
}

fn tag(name: &str, value: &str) -> Tag {
    let tag = Tag::builder().tag_key(name).tag_value(value);
    tag.build().expect("the tag has a key and a value")
}

fn tags(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}

impl RegionClients {
    /// Describes a key as the provider does, which treats a key that is scheduled for deletion as gone.
    async fn find_key(&self, region: &str, key: &str) -> Option<KeyMetadata> {
        let metadata = self.kms(region).describe_key().key_id(key).send().await;
        let metadata = match metadata {
            Ok(metadata) => metadata.key_metadata.unwrap(),
            Err(error) => {
                let response = classify_error(error);
                let is_not_found = matches!(&response, SdkFailure::Service(code, _) if code == "NotFoundException");
                assert!(is_not_found, "{response:?}");
                return None;
            }
        };
        let deleted_states = [KeyState::PendingDeletion, KeyState::PendingReplicaDeletion];
        let state = metadata.key_state.as_ref().unwrap();
        (!deleted_states.contains(state)).then_some(metadata)
    }

    async fn read_resource(&self, region: &str, key: &str) -> Option<Resource> {
        let kms = self.kms(region);
        let metadata = self.find_key(region, key).await?;
        let policy = kms.get_key_policy().key_id(key).policy_name("default");
        let policy = policy.send().await.unwrap().policy.unwrap();
        let status = kms.get_key_rotation_status().key_id(key);
        let status = status.send().await.unwrap();
        let listed = kms.list_resource_tags().key_id(key).limit(50);
        let listed = listed.send().await.unwrap();
        assert!(!listed.truncated());
        let pair = |tag: &Tag| (tag.tag_key().to_owned(), tag.tag_value().to_owned());
        Some(Resource {
            metadata,
            policy: serde_json::from_str(&policy).expect("a key policy is JSON"),
            rotation: (status.key_rotation_enabled(), status.rotation_period_in_days()),
            tags: listed.tags().iter().map(pair).collect(),
        })
    }

    /// Reads the resource until `is_updated` holds, as the provider does when it waits for propagation.
    async fn wait_for_propagation(&self, region: &str, key: &str, is_updated: impl Fn(&Resource) -> bool) -> Resource {
        wait::until("propagation", wait::SHORT, async || {
            let resource = self.read_resource(region, key).await;
            resource.filter(&is_updated)
        })
        .await
    }

    /// Calls ScheduleKeyDeletion, and waits until the provider would treat the key as gone. Returns the key state from
    /// the response.
    async fn destroy(&self, region: &str, key: &str) -> KeyState {
        let call = self.kms(region).schedule_key_deletion().key_id(key);
        let response = call.pending_window_in_days(7).send().await.unwrap();
        wait::until_true("the key to count as gone", wait::SHORT, async || self.find_key(region, key).await.is_none())
            .await;
        response.key_state.unwrap()
    }
}

/// Catches behavior that would make Terraform hang or fail: a new replica in a transient state other than Creating, and
/// a policy, tags or rotation settings that never read back as they were set. Also catches a replica that does not
/// follow the primary's rotation settings, and keys that are destroyed in dependency order but never deleted.
#[tokio::test]
async fn a_family_is_applied_and_destroyed() {
    let dev = start_dev().await;
    let clients = RegionClients::new(&dev.ready.endpoint, "terraform");
    let [east, ireland, west] = REGIONS;
    let account = keyrum_tests::sdk::account_of("terraform");

    // `aws_kms_key` creates the key, enables rotation, and then waits for the policy and the tags.
    let expected_policy = policy("primary", &account);
    let call = clients.kms(east).create_key().multi_region(true);
    let call = call.bypass_policy_lockout_safety_check(false);
    let call = call.description("by terraform").policy(expected_policy.to_string());
    let created = call.tags(tag("env", "test")).send().await.unwrap();
    let key = created.key_metadata.unwrap().key_id;
    let call = clients.kms(east).enable_key_rotation().key_id(&key);
    call.rotation_period_in_days(180).send().await.unwrap();
    let primary = clients
        .wait_for_propagation(east, &key, |resource| {
            resource.rotation == (true, Some(180))
                && resource.policy == expected_policy
                && resource.tags == tags(&[("env", "test")])
        })
        .await;
    let (key_type, primary_region, replicas) = family_of(&primary.metadata);
    assert_eq!((key_type, &*primary_region), (MultiRegionKeyType::Primary, east));
    assert!(replicas.is_empty());

    // Two `aws_kms_replica_key` resources are created concurrently. Each is pending while Creating, and done once
    // Enabled.
    let replicate = async |region: &str| {
        let call = clients.kms(east).replicate_key().key_id(&key);
        let call = call.replica_region(region).description(region);
        let call = call.policy(policy(region, &account).to_string());
        let response = call.tags(tag("in", region)).send().await.unwrap();
        assert_eq!(response.replica_key_metadata.unwrap().key_id, key);
        wait::until_true("enabled replica", wait::SHORT, async || {
            // The provider also tolerates a replica that is not found yet.
            let Some(metadata) = clients.find_key(region, &key).await else {
                return false;
            };
            let state = metadata.key_state.unwrap();
            let allowed_states = [KeyState::Creating, KeyState::Enabled];
            assert!(allowed_states.contains(&state), "{state}");
            state == KeyState::Enabled
        })
        .await;
    };
    tokio::join!(replicate(ireland), replicate(west));
    for region in [ireland, west] {
        let resource = clients.read_resource(region, &key).await.expect("the replica exists");
        assert_eq!(resource.policy, policy(region, &account));
        assert_eq!(resource.tags, tags(&[("in", region)]));
        assert_eq!(resource.metadata.description(), Some(region));
        assert_eq!(resource.rotation, (true, Some(180)), "a replica has the primary's rotation settings");
        let (key_type, primary_region, _) = family_of(&resource.metadata);
        assert_eq!((key_type, &*primary_region), (MultiRegionKeyType::Replica, east));
    }

    // Update each property. Only the rotation settings are shared between the Regions.
    let call = clients.kms(east).enable_key_rotation().key_id(&key);
    call.rotation_period_in_days(365).send().await.unwrap();
    for region in REGIONS {
        clients.wait_for_propagation(region, &key, |resource| resource.rotation == (true, Some(365))).await;
    }
    let call = clients.kms(ireland).update_key_description().key_id(&key);
    call.description("changed").send().await.unwrap();
    let expected_policy = policy("changed", &account);
    let call = clients.kms(ireland).put_key_policy().key_id(&key);
    let call = call.policy_name("default").policy(expected_policy.to_string());
    call.send().await.unwrap();
    let call = clients.kms(ireland).untag_resource().key_id(&key);
    call.tag_keys("in").send().await.unwrap();
    let call = clients.kms(ireland).tag_resource().key_id(&key);
    call.tags(tag("new", "1")).send().await.unwrap();
    let call = clients.kms(ireland).disable_key().key_id(&key);
    call.send().await.unwrap();
    clients
        .wait_for_propagation(ireland, &key, |resource| {
            resource.metadata.description() == Some("changed")
                && resource.policy == expected_policy
                && resource.tags == tags(&[("new", "1")])
                && !resource.metadata.enabled()
        })
        .await;
    let other = clients.read_resource(west, &key).await.expect("the replica exists");
    assert_eq!(other.tags, tags(&[("in", west)]));
    assert!(other.metadata.enabled());

    // Terraform destroys the replicas first, and then the primary that they depend on.
    let (one, two) = tokio::join!(clients.destroy(ireland, &key), clients.destroy(west, &key));
    assert_eq!([one, two], [KeyState::PendingDeletion, KeyState::PendingDeletion]);
    let last = clients.destroy(east, &key).await;
    assert_eq!(last, KeyState::PendingReplicaDeletion);
    advance_clocks(&dev, "8d");
    for region in [ireland, west] {
        assert!(clients.try_describe(region, &key).await.is_none());
    }
    clients.wait_for_state(east, &key, KeyState::PendingDeletion).await;
    advance_clocks(&dev, "8d");
    wait::until_true("the deletion of the primary", wait::SHORT, async || {
        clients.try_describe(east, &key).await.is_none()
    })
    .await;
}
