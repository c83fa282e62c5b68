//! The error messages and default log output when a custom key store fails.

use keyrum_runtime::World;
use keyrum_tests::http::RawRequest;
use keyrum_tests::wait;
use keyrum_xks::MockKeyStore;
use serde_json::{Value, json};

use super::cloudhsm::MOCK_CLUSTER;
use super::{Fixture, blob, proxy_store_request, store_request, with_field, xks_key_request};

/// Repeats a failing request until the log contains `cause`. On a busy machine, an attempt may time out instead.
async fn wait_for_logged_cause(fixture: &Fixture, operation: &str, body: &Value, cause: &str) {
    wait::until_true(cause, wait::LONG, async || {
        fixture.error(operation, body.clone()).await;
        fixture.dev.output().contains(cause)
    })
    .await;
}

/// Catches an invalid response or failed TLS handshake whose cause is logged only with `KEYRUM_LOG`, and a rejected
/// host name in `--xks-host`.
#[tokio::test(flavor = "multi_thread")]
async fn the_default_log_has_the_cause() {
    // A failed TLS handshake: one mock serves the proxy, but the node trusts only the other mock's CA.
    let [served, trusted] = [(); 2].map(|()| MockKeyStore::in_memory(&World::real()));
    let (hosts, directory) = (["xks.example.com".to_owned()], tempfile::tempdir().unwrap());
    served.certificate(&hosts).unwrap();
    let ca = directory.path().join("ca.pem");
    std::fs::write(&ca, trusted.certificate(&hosts).unwrap()).unwrap();
    let listening = served.listen("127.0.0.1:0", "/kms/xks/v1").await.unwrap();
    let host = format!("--xks-host=xks.example.com=localhost:{}", listening.addr().port());
    let ca = format!("--xks-authority={}", ca.display());
    let fixture = Fixture::start(&["--nodes=1", "--regions=us-east-1", &host, &ca]).await;
    let untrusted_store =
        with_field(proxy_store_request("own"), "XksProxyUriEndpoint", "https://xks.example.com".into());
    wait_for_logged_cause(&fixture, "CreateCustomKeyStore", &untrusted_store, "not signed by a CA").await;

    // An external key that cannot decrypt.
    let store = fixture.connected_proxy_store().await;
    let unsuitable_key = xks_key_request(&store, "encrypt_only_key");
    wait_for_logged_cause(&fixture, "CreateKey", &unsuitable_key, "keyUsage lacks DECRYPT").await;
    let key = fixture.ok("CreateKey", xks_key_request(&store, "foo")).await;
    let encrypt = json!({ "KeyId": key["KeyMetadata"]["KeyId"], "Plaintext": blob("x") });
    // Invalid responses and errors from the proxy.
    for (fault, cause) in [
        ("garbage", "not valid JSON"),
        ("wrong-integrity-value", "ciphertextDataIntegrityValue"),
        ("AccessDeniedException", "injected fault"),
    ] {
        fixture.set_faults("proxy", &json!({ "answer": fault }));
        wait_for_logged_cause(&fixture, "Encrypt", &encrypt, cause).await;
    }
    // The last fault is still active, so reconnecting fails.
    fixture.disconnect(&store).await;
    fixture.ok("ConnectCustomKeyStore", store_request(&store)).await;
    fixture.wait_for_state(&store, "FAILED").await;
    assert!(fixture.dev.output().contains("ConnectCustomKeyStore failed"));
}

/// Catches a wrong encryption context or a missing key that is reported as a communication failure.
#[tokio::test(flavor = "multi_thread")]
async fn errors_of_a_reachable_hsm_name_their_cause() {
    let fixture = Fixture::start(&["--nodes=1", "--regions=us-east-1"]).await;
    let store = fixture.create_store(fixture.cluster_store_request("hsm", MOCK_CLUSTER)).await;
    fixture.connect(&store).await;
    let key = fixture.ok("CreateKey", with_field(store_request(&store), "Origin", "AWS_CLOUDHSM".into())).await;
    let key = &key["KeyMetadata"]["Arn"];
    let encrypt = json!({ "KeyId": key, "Plaintext": blob("x"), "EncryptionContext": { "a": "b" } });
    let encrypted = fixture.ok("Encrypt", encrypt.clone()).await;
    // These requests omit the encryption context.
    let decrypt = json!({ "CiphertextBlob": encrypted["CiphertextBlob"] });
    let re_encrypt = with_field(decrypt.clone(), "DestinationKeyId", key.clone());
    for (operation, body) in [("Decrypt", decrypt), ("ReEncrypt", re_encrypt)] {
        assert_eq!(fixture.error(operation, body).await, "InvalidCiphertextException");
    }
    fixture.set_faults("cluster", &json!({ "forgottenKeys": [key] }));
    let response = fixture.call("Encrypt", encrypt).await.text();
    assert!(response.contains("was not found"), "{response}");
}

/// Catches a lockout that the log does not explain, or that survives a reset and fails the next test.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_clears_a_lockout() {
    let fixture = Fixture::start(&["--nodes=1", "--regions=us-east-1"]).await;
    let request = fixture.cluster_store_request("hsm", MOCK_CLUSTER);
    let store = fixture.create_store(with_field(request.clone(), "KeyStorePassword", "mistaken".into())).await;
    wait::until_true("lockout", wait::LONG, async || {
        fixture.ok("ConnectCustomKeyStore", store_request(&store)).await;
        let failed = fixture.wait_for_state(&store, "FAILED").await;
        fixture.disconnect(&store).await;
        failed["ConnectionErrorCode"] == "USER_LOCKED_OUT"
    })
    .await;
    assert!(fixture.dev.output().contains("keyrum hsm unlock"));
    let reset = RawRequest::keyrum_route("POST", "reset").send(&fixture.dev.ready.endpoint).await;
    assert_eq!(reset.unwrap().status, 200);
    fixture.connect(&fixture.create_store(request).await).await;
}
