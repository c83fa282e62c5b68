//! Covers the errors that every operation returns when its Region has no quorum.

use std::sync::Arc;

use futures_util::future::join_all;
use keyrum_tests::requests::{KINDS, KeyKind, SYMMETRIC};
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, wait};
use serde_json::{Value, json};

use crate::conformance::client::KmsClient;
use crate::conformance::coverage::operations;
use crate::conformance::prepared_keys::{Fixture, FreshKey, MULTI_REGION, SINGLE_REGION, new_key};

fn is_read_only(operation: &str) -> bool {
    let reads = ["Describe", "Get", "List", "Generate", "Encrypt", "Decrypt", "ReEncrypt"];
    let uses = ["Sign", "Verify", "Derive", "Encapsulate", "Decapsulate"];
    let mut names = reads.iter().chain(&uses);
    names.any(|name| operation.starts_with(name))
}

/// Returns one valid request for each operation, except those on custom key stores.
pub(super) async fn valid_requests(kms: &KmsClient) -> Vec<(&'static str, Value)> {
    let fixture = Fixture::new(kms).await;
    let mut requests = Vec::new();
    let mut keys = Vec::new();
    // The first seven kinds are one for each key usage and algorithm, and an imported symmetric key. The twin is a
    // second key of the same kind, for operations that need two keys.
    for kind in &KINDS[..7] {
        let twin = new_key(kms, kind.not_imported(), MULTI_REGION).await;
        let fresh = FreshKey::new(kms, *kind, MULTI_REGION).await;
        keys.push(fixture.prepare(&fresh, &twin).await);
    }
    let symmetric = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let disabled = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let pending_deletion = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    kms.ok("DisableKey", json!({"KeyId": disabled})).await;
    kms.ok("ScheduleKeyDeletion", json!({"KeyId": pending_deletion})).await;
    let replica = json!({"KeyId": keys[0].id, "ReplicaRegion": SECOND_REGION});
    for operation in operations().filter(|name| !name.contains("CustomKeyStore")) {
        let kind = KeyKind::for_operation(operation);
        let key = keys.iter().find(|key| key.kind == kind);
        let body = match operation {
            "EnableKey" => json!({"KeyId": disabled}),
            "CancelKeyDeletion" => json!({"KeyId": pending_deletion}),
            "RotateKeyOnDemand" => json!({"KeyId": symmetric}),
            "ReplicateKey" => {
                json!({"KeyId": new_key(kms, SYMMETRIC, MULTI_REGION).await, "ReplicaRegion": SECOND_REGION})
            }
            _ => key.expect("a key of each kind was prepared").request_body(operation),
        };
        requests.push((operation, body));
    }
    // The UpdatePrimaryRegion request is valid only if its key has a replica.
    kms.ok("ReplicateKey", replica).await;
    wait_until_enabled(&kms.in_region(SECOND_REGION), &keys[0].id).await;
    requests
}

/// Writes that contact a quorum, and in some cases the other Region, before they propose a command. Without a quorum,
/// they never reach the proposal.
const READ_BEFORE_PROPOSING: [&str; 4] = ["CreateGrant", "ImportKeyMaterial", "ReplicateKey", "UpdatePrimaryRegion"];

async fn wait_until_enabled(kms: &KmsClient, id: &str) {
    wait::until_true("enabled replica", wait::LONG, async || {
        let described = kms.call("DescribeKey", &json!({"KeyId": id})).await;
        described.is_ok_and(|described| described["KeyMetadata"]["KeyState"] == "Enabled")
    })
    .await;
}

pub(super) async fn cover(main_client: &KmsClient) {
    let spec = ClusterSpec {
        regions: vec![(FIRST_REGION, 3), (SECOND_REGION, 1)],
        // A leader rejects writes once it notices that it has no quorum, which takes one election timeout.
        extra_config: "election_timeout = \"30s\"".to_owned(),
        ..ClusterSpec::one_region(3)
    };
    let cluster = Cluster::up(&spec).await;
    // This cluster's responses count towards the main client's coverage of the service model.
    let kms = KmsClient {
        endpoint: cluster.endpoint().to_owned(),
        coverage: Arc::clone(&main_client.coverage),
        ..main_client.clone()
    };
    let requests = valid_requests(&kms).await;
    cluster.wait_for_agreement().await;
    let leader = cluster.leader().await;
    let all = (1..=3).map(|id| format!("{FIRST_REGION}/{id}"));
    let others: Vec<_> = all.filter(|node| *node != leader).collect();
    let client_of = |node: &str| {
        let id = node.rsplit('/').next().expect("a node's name ends with its ID");
        let nodes = &cluster.ready().regions[FIRST_REGION].nodes;
        let node = nodes.iter().find(|node| node.id.to_string() == id);
        let endpoint = node.expect("the cluster has the node").api.clone();
        KmsClient { endpoint, ..kms.clone() }
    };

    // The leader does not notice that its followers are paused. It still proposes commands, whose outcome is then
    // unknown.
    for node in &others {
        cluster.fault(&["pause", node]).await;
    }
    let isolated = KmsClient { read_mode: Some("local"), ..client_of(&leader) };
    let writes = requests.iter().filter(|(name, _)| !is_read_only(name));
    let writes = writes.filter(|(name, _)| !READ_BEFORE_PROPOSING.contains(name));
    let outcome_unknown_checks = writes.map(async |(operation, body)| {
        let error = isolated.call_once(operation, body).await.expect_err("the Region has no quorum");
        assert_eq!(error.code, "KMSInternalException", "{operation}: {error:?}");
    });
    join_all(outcome_unknown_checks).await;
    for node in &others {
        cluster.command(&["resume", node]).await;
    }
    cluster.wait_for_agreement().await;

    // A node that cannot connect to its leader proposes nothing, so its requests definitely fail.
    let leader = cluster.leader().await;
    let others: Vec<_> = (1..=3).map(|id| format!("{FIRST_REGION}/{id}")).filter(|node| *node != leader).collect();
    cluster.fault(&["kill", &others[1]]).await;
    cluster.fault(&["kill", &leader]).await;
    let isolated = client_of(&others[0]);

    // Until the node has seen its connection close, it forwards a write, whose outcome is then unknown.
    isolated.assert_error("ListKeys", json!({}), "DependencyTimeoutException").await;
    let timeout_checks = requests.iter().map(async |(operation, body)| {
        if *operation == "GenerateRandom" {
            isolated.ok(operation, body.clone()).await;
            return;
        }
        let error = isolated.call_once(operation, body).await.expect_err("the Region has no quorum");
        let code = "DependencyTimeoutException";
        assert_eq!(error.code, code, "{operation}: {error:?}");
    });
    join_all(timeout_checks).await;

    // GenerateRandom needs only one running node, so it fails only after the last one is killed.
    cluster.fault(&["kill", &others[0]]).await;
    let random = json!({"NumberOfBytes": 8});
    kms.assert_error("GenerateRandom", random, "DependencyTimeoutException").await;
}
