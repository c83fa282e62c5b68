//! Tests that the endpoints and their test controls treat a call in Smithy RPC v2 CBOR like one in JSON. The
//! conformance tests cover the operations themselves.

use keyrum_tests::http::RawRequest;
use keyrum_tests::{Cluster, ClusterSpec};
use serde_json::{Value, json};

use super::iam::create_user;
use super::{DEFAULT_REGION, call_ok, control, control_at, small_cluster};

async fn call(url: &str, operation: &str, input: Value) -> Value {
    RawRequest::kms_cbor(operation, &input).send(url).await.unwrap().kms_cbor(operation)
}

/// Catches a fault that misses a call's key or responds in JSON, and a listed call without its parameters or its error.
/// `keyrum dev` and `keyrum cluster up` have different endpoints.
#[tokio::test]
async fn faults_and_the_list_of_calls_read_cbor() {
    let dev = small_cluster(&[]).await;
    let cluster = Cluster::up(&ClusterSpec { test_clock: true, ..ClusterSpec::one_region(1) }).await;
    for url in [&dev.ready.endpoint, cluster.endpoint()] {
        let key = call(url, "CreateKey", json!({})).await["KeyMetadata"]["KeyId"].take();
        let encrypt = json!({ "KeyId": key, "Plaintext": "AP8=", "EncryptionContext": { "tenant": "ü" } });
        let ciphertext = call(url, "Encrypt", encrypt).await["CiphertextBlob"].take();
        let mut decrypt = json!({ "CiphertextBlob": ciphertext, "EncryptionContext": { "tenant": "ü" } });

        let fault = json!({ "fault": "answer", "answer": { "error": "ThrottlingException" }, "key": key, "times": 1 });
        control_at(url, "POST", "faults", fault).await;
        assert_eq!(call(url, "Decrypt", decrypt.clone()).await["__type"], "ThrottlingException");
        assert_eq!(call(url, "Decrypt", decrypt.clone()).await["Plaintext"], "AP8=");
        decrypt["KeyId"] = "alias/none".into();
        let error = call(url, "Decrypt", decrypt).await;

        let listed = control_at(url, "GET", "calls?operation=Decrypt", json!({})).await["calls"].take();
        let column = |name: &str| Value::from_iter(listed.as_array().unwrap().iter().map(|call| call[name].clone()));
        assert_eq!(column("error"), json!(["ThrottlingException", null, "NotFoundException"]));
        assert_eq!(column("key"), json!([null, null, "alias/none"]));
        assert_eq!(listed[1]["encryption_context"], json!({ "tenant": "ü" }));
        assert_eq!(listed[2]["message"], error["message"]);
    }
}

/// Catches a signature that is checked against a translation, or not against the path, and an unexplained denial.
#[tokio::test]
async fn a_signature_covers_the_path_and_the_bytes() {
    let dev = small_cluster(&[]).await;
    let user = create_user(&dev, "app").await;
    let input = json!({ "KeyId": call_ok(&dev, DEFAULT_REGION, "CreateKey", json!({})).await["KeyMetadata"]["KeyId"] });
    let signed =
        RawRequest::kms_cbor("DescribeKey", &input).signed_with(&user, (&dev.ready.endpoint, DEFAULT_REGION, "kms"));

    let denied = signed.send(&dev.ready.endpoint).await.unwrap();
    assert_eq!(denied.kms_cbor("DescribeKey")["__type"], "AccessDeniedException");
    let listed = control(&dev, "GET", "calls?operation=DescribeKey", json!({})).await;
    assert_eq!(listed["calls"][0]["decision"]["denial"]["action"], "kms:DescribeKey");

    let other_path = RawRequest { path: signed.path.replace("DescribeKey", "DisableKey"), ..signed.clone() };
    for changed in [other_path, RawRequest { body: b"\xa0".to_vec(), ..signed }] {
        let response = changed.send(&dev.ready.endpoint).await.unwrap();
        assert_eq!(response.kms_cbor("DescribeKey")["__type"], "InvalidSignatureException");
    }
}

/// Catches an error in JSON, whose name a client of CBOR cannot read, and a string that is accepted as the other kind.
#[tokio::test]
async fn every_rejection_is_in_cbor() {
    let dev = small_cluster(&[]).await;
    let encrypt = RawRequest::kms_cbor("Encrypt", &json!({}));
    let with_body = |body: &[u8]| RawRequest { body: body.to_vec(), ..encrypt.clone() };
    for (request, error) in [
        (with_body(&vec![0; 2 << 20]), "RequestEntityTooLargeException"),
        (with_body(b"\xa1\x61X\x5b\x7f\x7f\x7f\x7f\x7f\x7f\x7f\x7f"), "SerializationException"),
        (with_body(b"\xa2\x65KeyId\x61k\x69Plaintext\x64AAAA"), "SerializationException"),
        (with_body(b"\xa2\x65KeyId\x41k\x69Plaintext\x41A"), "SerializationException"),
        (with_body(b"\xa2\x65KeyId\x61k\x69Plaintext\x40"), "ValidationException"),
        (RawRequest { path: format!("{}x", encrypt.path), ..encrypt.clone() }, "UnknownOperationException"),
        (encrypt.clone().header("x-amz-target", "TrentService.Encrypt"), "MalformedHttpRequestException"),
        (encrypt.clone().header("origin", "https://example.com"), "AccessDeniedException"),
    ] {
        let response = request.send(&dev.ready.endpoint).await.unwrap();
        assert_eq!(response.kms_cbor("Encrypt")["__type"], error, "{}", response.text());
    }
}
