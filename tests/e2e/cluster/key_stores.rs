//! Tests custom key stores on a cluster of processes, where each node connects to the XKS proxy itself.

mod mocks;

use keyrum_runtime::World;
use keyrum_tests::http::RawRequest;
use keyrum_tests::{Cluster, ClusterSpec, wait};
use keyrum_xks::{KeyUse, MockKeyStore};
use serde_json::{Value, json};

const HOST: &str = "xks.example.com";
const PATH: &str = "/tests/kms/xks/v1";
const ACCESS_KEY_ID: &str = "ABCDEFGHIJKLMNOPQRST";
const SECRET_ACCESS_KEY: &str = "aSecretAccessKeyOfAProxyOfKeysWith43Letters0";

/// Sends a KMS request that must succeed, and returns the response body. Retries if the proxy exceeds AWS's timeout of
/// 250 ms, as it can on a busy machine.
async fn call_ok(url: &str, operation: &str, body: &Value) -> Value {
    let attempt = async || {
        let response = RawRequest::kms(operation, body.to_string()).send(url).await.unwrap();
        (!response.text().contains("proxy did not respond in time")).then_some(response)
    };
    let response = wait::until(operation, wait::LONG, attempt).await;
    assert_eq!(response.status, 200, "{operation}: {}", response.text());
    response.json()
}

async fn wait_for_state(cluster: &Cluster, store: &Value, state: &str) {
    wait::until_true(state, wait::LONG, async || {
        let request = RawRequest::kms("DescribeCustomKeyStores", store.to_string());
        let response = request.send(cluster.endpoint()).await;
        response.is_ok_and(|response| {
            response.status == 200 && response.json()["CustomKeyStores"][0]["ConnectionState"] == state
        })
    })
    .await;
}

/// Catches a store that stays CONNECTING because the node that was about to connect it died or lost leadership. Also
/// catches a node that cannot use a store's keys because another node connected the store, and stores that are lost in
/// a restart.
#[tokio::test(flavor = "multi_thread")]
async fn stores_survive_node_failures() {
    let mut cluster = Cluster::prepare(&ClusterSpec::one_region(3));
    // Run a mock XKS proxy with one key. The cluster resolves `HOST` to it and trusts its certificate. `hold_transient`
    // keeps a store in its transient states long enough for the test to stop the leader.
    let proxy_dir = cluster.dir().join("proxy");
    let proxy = MockKeyStore::open(&World::real(), &proxy_dir).unwrap();
    let credential = json!({ "AccessKeyId": ACCESS_KEY_ID, "RawSecretAccessKey": SECRET_ACCESS_KEY });
    std::fs::write(proxy_dir.join("credential.json"), credential.to_string()).unwrap();
    proxy.create_key("k", &[KeyUse::Encrypt, KeyUse::Decrypt]).unwrap();
    let authority = proxy.certificate(&[HOST.to_owned()]).unwrap();
    let pem = cluster.dir().join("authority.pem");
    std::fs::write(&pem, authority).unwrap();
    let listening = proxy.listen("127.0.0.1:0", PATH).await.unwrap();
    let address = format!("localhost:{}", listening.addr().port());
    cluster.set_spec(&ClusterSpec {
        extra_config: format!(
            "hold_transient = \"2s\"\nkey_stores = {{ xks_hosts = {{ {HOST:?} = \"{address}\" }}, xks_authority = {:?} }}",
            pem.to_str().unwrap()
        ),
        ..ClusterSpec::one_region(3)
    });
    cluster.start().await;
    let create_store = json!({
        "CustomKeyStoreName": "store",
        "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
        "XksProxyConnectivity": "PUBLIC_ENDPOINT",
        "XksProxyUriEndpoint": format!("https://{HOST}"),
        "XksProxyUriPath": PATH,
        "XksProxyAuthenticationCredential": credential,
    });
    let url = cluster.endpoint().to_owned();
    let store = call_ok(&url, "CreateCustomKeyStore", &create_store).await;
    // The leader dies while the store is connecting, and its successor finishes the operation.
    call_ok(&url, "ConnectCustomKeyStore", &store).await;
    let leader = cluster.leader().await;
    cluster.fault(&["kill", &leader]).await;
    let described = call_ok(&url, "DescribeCustomKeyStores", &store).await;
    assert_eq!(described["CustomKeyStores"][0]["ConnectionState"], "CONNECTING");
    wait_for_state(&cluster, &store, "CONNECTED").await;
    cluster.command(&["restart", &leader]).await;

    let mut create_key = json!({ "Origin": "EXTERNAL_KEY_STORE", "XksKeyId": "k" });
    create_key["CustomKeyStoreId"] = store["CustomKeyStoreId"].clone();
    let created = call_ok(&url, "CreateKey", &create_key).await;
    let encrypt = json!({ "KeyId": created["KeyMetadata"]["KeyId"], "Plaintext": "aGVsbG8=" });
    let encrypted = call_ok(&url, "Encrypt", &encrypt).await;
    let decrypt = json!({ "CiphertextBlob": encrypted["CiphertextBlob"] });

    // The leader is paused before it has finished the operation, and resumes as a follower.
    for (operation, state) in [("DisconnectCustomKeyStore", "DISCONNECTED"), ("ConnectCustomKeyStore", "CONNECTED")] {
        let leader = cluster.leader().await;
        call_ok(&url, operation, &store).await;
        cluster.fault(&["pause", &leader]).await;
        wait_for_state(&cluster, &store, state).await;
        cluster.command(&["resume", &leader]).await;
        assert_ne!(cluster.leader().await, leader);
    }
    // Every node decrypts with the store's key, before and after a restart of the cluster.
    for restarted in [false, true] {
        if restarted {
            cluster.stop().await;
            cluster.start().await;
        }
        let nodes: Vec<_> = cluster.ready().nodes().map(|node| node.api.clone()).collect();
        for node in nodes {
            // A node that has just resumed or restarted may not respond yet.
            wait::until_true("decryption on the node", wait::LONG, async || {
                let response = RawRequest::kms("Decrypt", decrypt.to_string()).send(&node).await;
                response.is_ok_and(|response| response.status == 200 && response.json()["Plaintext"] == "aGVsbG8=")
            })
            .await;
        }
    }
}
