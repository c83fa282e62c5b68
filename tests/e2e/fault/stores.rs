//! Tests `keyrum fault store-*`, which injects faults into the mock XKS proxy and the mock HSM behind custom key stores.

use keyrum_tests::http::RawRequest;
use keyrum_tests::{Cluster, ClusterSpec, wait};
use serde_json::{Value, json};

use crate::fault::*;

const ACCOUNT: &str = "111122223333";

async fn call(cluster: &Cluster, operation: &str, body: Value) -> (u16, Value) {
    let request = RawRequest::kms(operation, body.to_string()).with_dummy_signature(ACCOUNT, FIRST_REGION);
    let response = request.send(&node_url(cluster, "us-east-1/1").await).await.unwrap();
    let body = (!response.body.is_empty()).then(|| response.json());
    (response.status.as_u16(), body.unwrap_or_default())
}

/// Repeats a request until it succeeds, because a busy machine may miss the key store's deadline of 250 ms. Returns the
/// response body.
async fn call_with_retries(cluster: &Cluster, operation: &str, body: Value) -> Value {
    wait::until(operation, wait::LONG, async || {
        let (status, response) = call(cluster, operation, body.clone()).await;
        (status == 200).then_some(response)
    })
    .await
}

/// Catches a cluster of processes that has no mock key stores, or separate ones for each node. Also catches a key store
/// fault that is not listed, counted or cleared.
#[tokio::test]
async fn key_store_faults_are_injected_and_cleared() {
    let cluster = Cluster::up(&ClusterSpec::one_region(2)).await;
    // Connect a key store to the mock proxy, and encrypt with the proxy's key `foo`.
    let store = json!({
        "CustomKeyStoreName": "store", "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
        "XksProxyConnectivity": "PUBLIC_ENDPOINT",
        "XksProxyUriEndpoint": "https://xks.keyrum.internal", "XksProxyUriPath": "/a/kms/xks/v1",
        "XksProxyAuthenticationCredential": {
            "AccessKeyId": "KEYRUMSTANDINPROXY22",
            "RawSecretAccessKey": "TheStandInProxyOfKeyrumTakesThisSecretFromEverybody",
        },
    });
    let store = call_with_retries(&cluster, "CreateCustomKeyStore", store).await;
    call_with_retries(&cluster, "ConnectCustomKeyStore", store.clone()).await;
    wait::until_true("connected key store", wait::LONG, async || {
        let (_, all) = call(&cluster, "DescribeCustomKeyStores", store.clone()).await;
        all["CustomKeyStores"][0]["ConnectionState"] == "CONNECTED"
    })
    .await;
    let mut key = store.clone();
    key["Origin"] = "EXTERNAL_KEY_STORE".into();
    key["XksKeyId"] = "foo".into();
    let key = call_with_retries(&cluster, "CreateKey", key).await;
    let input = json!({ "KeyId": key["KeyMetadata"]["KeyId"], "Plaintext": "AAAA" });
    let encrypted = call_with_retries(&cluster, "Encrypt", input).await;
    let decrypt = json!({ "CiphertextBlob": encrypted["CiphertextBlob"] });

    let rejection = fault_error(&cluster, &["store-locks-out", "--only", "proxy"]).await;
    assert!(rejection.contains("only the mock HSM can lock out its crypto user"), "{rejection}");
    // Make the proxy forget its key. Decrypt fails, and the status counts the affected call.
    let printed = fault(&cluster, &["store-forgets", "foo", "--for", "10m"]).await;
    assert!(printed.contains("fault 1: key store proxy, key store HSM: reports foo as not found"), "{printed}");
    let (status, response) = call(&cluster, "Decrypt", decrypt.clone()).await;
    assert_eq!((status, &response["__type"]), (400, &json!("KMSInvalidStateException")));
    let lines = super::status(&cluster).await;
    let line = lines.iter().find(|line| line["node"] == "key store proxy").unwrap();
    assert_eq!(line["faults"][0]["fault"], "store-forgets");
    assert!(line["faults"][0]["effects"]["calls"].as_u64() > Some(0), "{line}");
    let table = fault(&cluster, &["status"]).await;
    assert!(table.contains("key store HSM"), "{table}");
    // Key store faults and node faults share one sequence of numbers.
    let cut = fault(&cluster, &["cut", "us-east-1/1", "us-east-1/2"]).await;
    assert!(cut.contains("fault 2"), "{cut}");
    fault(&cluster, &["heal", "2"]).await;
    let healed = fault(&cluster, &["heal", "1"]).await;
    assert!(healed.contains("cleared fault 1 on key store proxy"), "{healed}");
    call_with_retries(&cluster, "Decrypt", decrypt).await;
    assert_eq!(active_fault_count(&cluster).await, 0);
}
