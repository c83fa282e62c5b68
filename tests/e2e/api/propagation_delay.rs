//! Simulated eventual consistency: `keyrum dev --propagation-delay` makes reads lag behind writes.

use aws_sdk_kms::Client;
use aws_sdk_kms::primitives::Blob;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION, SdkFailure};
use keyrum_tests::{Cluster, ClusterSpec, Dev, ReadyFile, wait};

const ACCOUNT: &str = "111122223333";

async fn create_key(kms: &Client) -> String {
    let created = kms.create_key().send().await.unwrap();
    created.key_metadata.unwrap().key_id
}

/// Returns whether DescribeKey finds the key. Panics on any error other than NotFoundException.
async fn key_is_visible(kms: &Client, key: &str) -> bool {
    match kms.describe_key().key_id(key).send().await {
        Ok(_) => true,
        Err(error) => {
            let failed = sdk::classify_error(error);
            let SdkFailure::Service(code, message) = &failed else {
                panic!("{failed:?}");
            };
            assert_eq!(code, "NotFoundException");
            assert!(message.as_ref().unwrap().ends_with("does not exist"));
            false
        }
    }
}

fn describe_request(key: &str, mode: &str) -> RawRequest {
    RawRequest::kms("DescribeKey", format!(r#"{{"KeyId":"{key}"}}"#))
        .with_dummy_signature(ACCOUNT, FIRST_REGION)
        .header("x-keyrum-consistency", mode)
}

/// Returns one client for each node of the first Region.
fn node_clients(ready: &ReadyFile) -> Vec<Client> {
    let nodes = ready.regions[FIRST_REGION].nodes.iter();
    nodes.map(|node| sdk::client(&node.api, FIRST_REGION, ACCOUNT)).collect()
}

/// Catches a delay that ordinary SDK requests do not see, that is equal on all nodes, that affects strong reads or that
/// never ends. Also catches a node that loses a key it has shown, and a Decrypt that fails because the key is not
/// visible yet.
#[tokio::test]
async fn a_new_key_is_temporarily_invisible() {
    let dev = Dev::start(&["--ephemeral", "--regions", FIRST_REGION, "--propagation-delay", "6s"]).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, ACCOUNT);
    let nodes = node_clients(&dev.ready);
    let (mut saw_missing_key, mut saw_disagreement, mut decrypted_early) = (false, false, false);
    // Each round draws new random lags, and all three are rarely close to zero.
    for _ in 0..10 {
        let key = create_key(&kms).await;

        // Strong reads see the key at once.
        for mode in ["linearizable", "lease"] {
            let response = describe_request(&key, mode).send(&dev.ready.endpoint).await.unwrap();
            assert_eq!(response.status, 200, "{mode}: {response:?}");
        }
        let call = kms.encrypt().key_id(&key).plaintext(Blob::new("x"));
        let encrypted = call.customize().mutate_request(|request| {
            let headers = request.headers_mut();
            headers.insert("x-keyrum-consistency", "linearizable");
        });
        let encrypted = encrypted.send().await.unwrap().ciphertext_blob.unwrap();
        // Poll with ordinary reads until every node finds the key, and record the effects of the delay.
        let mut visible = vec![false; nodes.len()];
        let mut previously_visible = false;
        let visible_on_all_nodes = async || {
            for (node, visible) in nodes.iter().zip(&mut visible) {
                let visible_now = key_is_visible(node, &key).await;
                assert!(visible_now || !*visible, "a node no longer finds a key that it found before");
                saw_missing_key |= !visible_now;
                *visible = visible_now;
            }
            // Ordinary applications use only the endpoint, so two consecutive reads through it must be able to
            // disagree.
            let visible_now = key_is_visible(&kms, &key).await;
            saw_disagreement |= previously_visible && !visible_now && visible.contains(&true);
            previously_visible = visible_now;
            if visible.contains(&false) {
                for node in &nodes {
                    let call = node.decrypt().ciphertext_blob(encrypted.clone());
                    let response = call.send().await.expect("Decrypt succeeds even before the key is visible");
                    decrypted_early |= response.plaintext.unwrap().as_ref() == b"x";
                }
            }
            !visible.contains(&false)
        };
        wait::until_true("key on all nodes", wait::LONG, visible_on_all_nodes).await;
        assert!(key_is_visible(&kms, &key).await);
        if saw_missing_key && saw_disagreement && decrypted_early {
            return;
        }
    }
    panic!(
        "not every effect occurred: missing key {saw_missing_key}, disagreement {saw_disagreement}, \
         early Decrypt {decrypted_early}"
    );
}

/// Catches a write that is validated against the delayed state, and a list or alias that is visible before its key.
#[tokio::test]
async fn writes_use_the_latest_state() {
    let dev =
        Dev::start(&["--ephemeral", "--nodes", "1", "--regions", FIRST_REGION, "--propagation-delay", "5m"]).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, ACCOUNT);
    // With a delay of five minutes, reads see none of these writes during the test, unless the node happens to draw a
    // lag of a few seconds.
    let key = create_key(&kms).await;
    let call = kms.create_alias().alias_name("alias/a").target_key_id(&key);
    call.send().await.unwrap();
    kms.disable_key().key_id(&key).send().await.unwrap();
    let again = kms.create_alias().alias_name("alias/a").target_key_id(&key);
    let SdkFailure::Service(code, _) = sdk::classify_error(again.send().await.unwrap_err()) else {
        panic!("expected an error from the service");
    };
    assert_eq!(code, "AlreadyExistsException");
    if !key_is_visible(&kms, &key).await {
        let listed = kms.list_keys().send().await.unwrap();
        assert!(listed.keys().is_empty());
        let call = kms.encrypt().key_id("alias/a").plaintext(Blob::new("x"));
        let SdkFailure::Service(code, _) = sdk::classify_error(call.send().await.unwrap_err()) else {
            panic!("expected an error from the service");
        };
        assert_eq!(code, "NotFoundException");
    }
}

/// Catches a node that ignores its own `reads` setting, an endpoint that uses a node's setting instead of the
/// cluster's, and a header that does not override both.
#[tokio::test]
async fn each_node_can_have_its_own_read_mode() {
    let region =
        format!("[[region]]\nname = \"{FIRST_REGION}\"\nnodes = [{{ id = 1, reads = \"eventual\" }}, {{ id = 2 }}]");
    let spec = ClusterSpec {
        regions: Vec::new(),
        extra_config: format!("reads = \"linearizable\"\npropagation_delay = \"5m\"\n{region}"),
        ..ClusterSpec::one_region(2)
    };
    let cluster = Cluster::up(&spec).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, ACCOUNT);
    let nodes = node_clients(cluster.ready());
    let mut saw_missing_key = false;
    for _ in 0..20 {
        let key = create_key(&kms).await;
        for _ in 0..3 {
            assert!(key_is_visible(&kms, &key).await, "the endpoint must use the cluster's read mode");
        }
        assert!(key_is_visible(&nodes[1], &key).await);
        saw_missing_key |= !key_is_visible(&nodes[0], &key).await;
        let first_node = &cluster.ready().regions[FIRST_REGION].nodes[0].api;
        let response = describe_request(&key, "linearizable").send(first_node).await.unwrap();
        assert_eq!(response.status, 200);
        if saw_missing_key {
            return;
        }
    }
    panic!("node 1 saw every key at once, although its reads are eventual");
}
