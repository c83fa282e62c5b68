//! CloudHSM key stores, tested against the mock clusters.

use keyrum_tests::http::RawRequest;
use keyrum_tests::wait;
use serde_json::{Value, json};

use super::{ACCOUNT, Fixture, blob, store_request, with_field};

/// The ID of the default mock cluster, which accepts any certificate as its trust anchor.
pub(super) const MOCK_CLUSTER: &str = "cluster-keyrumstandin";

/// The ID of a second mock cluster, which accepts only its own trust anchor certificate.
pub(super) const STRICT_CLUSTER: &str = "cluster-keyrumstranger";

/// Catches keys that do not work or stay in the cluster after their deletion, and broken password rotation.
#[tokio::test(flavor = "multi_thread")]
async fn keys_in_a_cluster_work() {
    let fixture = Fixture::start(&["--nodes", "3", "--regions", "us-east-1"]).await;
    let store = fixture.create_store(fixture.cluster_store_request("cluster", MOCK_CLUSTER)).await;
    // Each connection rotates the password, so the next one must use the new password.
    for _ in 0..2 {
        fixture.connect(&store).await;
        fixture.disconnect(&store).await;
    }
    fixture.connect(&store).await;
    let create_key = json!({ "Origin": "AWS_CLOUDHSM", "CustomKeyStoreId": store });
    let created = fixture.ok("CreateKey", create_key).await;
    let metadata = &created["KeyMetadata"];
    assert_eq!(metadata["CloudHsmClusterId"], "cluster-keyrumstandin");
    let key = &metadata["KeyId"];
    let keys_dir = fixture.data.path().join("data/key-stores/cluster/keys");
    let key_count = || std::fs::read_dir(&keys_dir).unwrap().count();
    assert_eq!(key_count(), 1);
    // Each node logs in to the cluster separately.
    for node in fixture.dev.ready.nodes() {
        let encrypt = json!({ "KeyId": key, "Plaintext": blob("hello") }).to_string();
        let request = RawRequest::kms("Encrypt", encrypt).with_dummy_signature(ACCOUNT, "us-east-1");
        let encrypted = request.send(&node.api).await.unwrap();
        assert_eq!(encrypted.status, 200, "{}", encrypted.text());
        let decrypt = json!({ "CiphertextBlob": encrypted.json()["CiphertextBlob"] });
        assert_eq!(fixture.ok("Decrypt", decrypt).await["Plaintext"], blob("hello"));
    }
    let random = json!({ "NumberOfBytes": 32, "CustomKeyStoreId": store });
    assert!(fixture.ok("GenerateRandom", random).await["Plaintext"].is_string());

    fixture.delete_key(key).await;
    wait::until("cluster without keys", wait::LONG, async || (key_count() == 0).then_some(())).await;
}

/// Catches an accepted trust anchor that is not a certificate or belongs to another cluster.
#[tokio::test(flavor = "multi_thread")]
async fn trust_anchors_are_validated() {
    let fixture = Fixture::start(&["--nodes", "1", "--regions", "us-east-1"]).await;
    let request = |cluster: &str, anchor: Value| {
        with_field(fixture.cluster_store_request("c", cluster), "TrustAnchorCertificate", anchor)
    };
    let pem =
        |body: &str| -> Value { format!("-----BEGIN CERTIFICATE-----\n{body}-----END CERTIFICATE-----\n").into() };
    // `trust_anchor` takes a mock's directory: `cluster` for MOCK_CLUSTER, and `stranger` for STRICT_CLUSTER.
    // These anchors are rejected.
    for (cluster, anchor) in [
        (MOCK_CLUSTER, "none".into()),
        (MOCK_CLUSTER, pem("")),
        (MOCK_CLUSTER, pem("aGVsbG8=\n")),
        (STRICT_CLUSTER, fixture.trust_anchor("cluster")),
        (STRICT_CLUSTER, pem("")),
    ] {
        let error = fixture.error("CreateCustomKeyStore", request(cluster, anchor)).await;
        assert_eq!(error, "IncorrectTrustAnchorException", "{cluster}");
    }
    // These anchors are accepted.
    for (cluster, anchor) in
        [(MOCK_CLUSTER, fixture.trust_anchor("stranger")), (STRICT_CLUSTER, fixture.trust_anchor("stranger"))]
    {
        let store = fixture.create_store(request(cluster, anchor.clone())).await;
        assert_eq!(fixture.describe_store(&store).await["TrustAnchorCertificate"], anchor);
        fixture.ok("DeleteCustomKeyStore", store_request(&store)).await;
    }
}
