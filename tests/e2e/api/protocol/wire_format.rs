//! The wire format, tested with raw HTTP: response headers, and malformed requests that no SDK sends.

use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::sdk::{FIRST_REGION, account_of};
use keyrum_tests::shared_dev;

async fn send(request: &RawRequest) -> RawResponse {
    request.send(&shared_dev().await.endpoint).await.unwrap()
}

async fn call_kms(operation: &str, body: &str) -> RawResponse {
    send(&RawRequest::kms(operation, body).with_dummy_signature(&account_of("raw"), FIRST_REGION)).await
}

/// Catches a missing header that every AWS KMS response has, and a response body where AWS KMS sends none.
#[tokio::test]
async fn response_headers_and_bodies_match_aws() {
    let created = call_kms("CreateKey", "{}").await;
    let missing = call_kms("DescribeKey", r#"{"KeyId":"x"}"#).await;
    let body = format!(r#"{{"KeyId":{}}}"#, created.json()["KeyMetadata"]["KeyId"]);
    let disabled = call_kms("DisableKey", &body).await;
    let tagged = call_kms("TagResource", &format!("{},\"Tags\":[]}}", body.trim_end_matches('}'))).await;
    for (response, status) in [(&created, 200), (&missing, 400), (&disabled, 200), (&tagged, 200)] {
        assert_eq!(response.status, status, "{response:?}");
        assert_eq!(response.header("content-type"), Some("application/x-amz-json-1.1"));
        assert_eq!(response.header("cache-control"), Some("no-cache, no-store, must-revalidate, private"));
        assert_eq!((response.header("expires"), response.header("pragma")), (Some("0"), Some("no-cache")));
        assert_eq!(response.header("x-amzn-errortype"), None);
        // The request ID is a UUID.
        let id = response.header("x-amzn-requestid").unwrap();
        let dashes: Vec<_> = id.match_indices('-').map(|(index, _)| index).collect();
        assert_eq!((id.len(), dashes), (36, vec![8, 13, 18, 23]), "{id}");
    }
    assert_eq!(missing.text(), r#"{"__type":"NotFoundException","message":"Invalid keyId 'x'"}"#);
    assert!(disabled.body.is_empty() && tagged.body.is_empty());
    assert_ne!(created.header("x-amzn-requestid"), missing.header("x-amzn-requestid"));
    // These list responses also have a field with the number of entries.
    for (operation, count, items) in [("ListKeys", "KeyCount", "Keys"), ("ListAliases", "AliasCount", "Aliases")] {
        let listed = call_kms(operation, "{}").await.json();
        assert_eq!(listed[count], listed[items].as_array().unwrap().len());
    }
}

/// Catches a malformed request that causes a different error than in AWS KMS.
#[tokio::test]
async fn malformed_requests_return_the_errors_of_aws() {
    // An unknown or missing operation. The header at this index is `x-amz-target`.
    const TARGET_HEADER: usize = 1;
    let with_target = |name: &str| {
        let mut request = RawRequest::kms("ListKeys", "{}");
        request.headers[TARGET_HEADER].1 = name.to_owned();
        request
    };
    for name in ["TrentService.Nonsense", "Nonsense", "TrentService.listKeys", ""] {
        send(&with_target(name)).await.assert_api_error(400, "UnknownOperationException", "");
    }
    let mut request = with_target("");
    request.headers.remove(TARGET_HEADER);
    send(&request).await.assert_api_error(400, "UnknownOperationException", "");
    // A body that is not one JSON object in UTF-8.
    for body in ["", "{", "[]", "null", "7", "{\"Limit\":1", "{} {}", "\u{feff}{}", "{\"a\":\u{1}}"] {
        call_kms("ListKeys", body).await.assert_api_error(400, "SerializationException", "");
    }
    let bytes = RawRequest::kms("ListKeys", b"{\"Marker\":\"\xff\"}".to_vec());
    send(&bytes).await.assert_api_error(400, "SerializationException", "");
    // A field of the wrong type.
    for (operation, body, message) in [
        ("ListKeys", r#"{"Limit":"7"}"#, "STRING_VALUE can not be converted to an Integer"),
        ("DescribeKey", r#"{"KeyId":7}"#, "NUMBER_VALUE can not be converted to a String"),
        ("DescribeKey", r#"{"KeyId":true}"#, "TRUE_VALUE can not be converted to a String"),
        ("CreateKey", r#"{"Tags":"x"}"#, "Expected list or null"),
        ("DescribeKey", r#"{"KeyId":{}}"#, "Start of structure or map found where not expected."),
    ] {
        call_kms(operation, body).await.assert_api_error(400, "SerializationException", message);
    }
    // Unknown fields are ignored, and a null field counts as absent.
    assert_eq!(call_kms("ListKeys", r#"{"Nobody":[{"knows":"me"}],"Limit":null}"#).await.status, 200);
}

/// Catches an operation that does not report a missing required field.
#[tokio::test]
async fn missing_required_fields_are_reported() {
    let null_message =
        |path: &str| format!("Value null at '{path}' failed to satisfy constraint: Member must not be null");
    let one_error = |path: &str| format!("1 validation error detected: {}", null_message(path));
    let two_errors =
        |a: &str, b: &str| format!("2 validation errors detected: {}; {}", null_message(a), null_message(b));
    for (operation, body, message) in [
        ("DescribeKey", "{}", one_error("keyId")),
        ("CreateAlias", r#"{"AliasName":"alias/a"}"#, one_error("targetKeyId")),
        ("DeleteAlias", "{}", one_error("aliasName")),
        ("UntagResource", r#"{"KeyId":"x"}"#, one_error("tagKeys")),
        ("TagResource", r#"{"KeyId":"x","Tags":[{"TagKey":"a"}]}"#, one_error("tags.1.member.tagValue")),
        ("PutKeyPolicy", r#"{"KeyId":"x"}"#, one_error("policy")),
        ("UpdateKeyDescription", r#"{"KeyId":"x"}"#, one_error("description")),
        (
            "Encrypt",
            r#"{"KeyId":"x"}"#,
            "1 validation error detected: Value at 'plaintext' failed to satisfy constraint: \
             Member must not be null"
                .to_owned(),
        ),
        ("ReEncrypt", r#"{"CiphertextBlob":"eA=="}"#, one_error("destinationKeyId")),
        ("EnableKeyRotation", "{}", one_error("keyId")),
        ("GetPublicKey", "{}", one_error("keyId")),
        ("ReplicateKey", r#"{"KeyId":"x"}"#, one_error("replicaRegion")),
        (
            "Sign",
            r#"{"KeyId":"x","SigningAlgorithm":"ED25519_SHA_512"}"#,
            "1 validation error detected: Value at 'message' failed to satisfy constraint: \
             Member must not be null"
                .to_owned(),
        ),
        ("Verify", r#"{"KeyId":"x","Message":"eA==","SigningAlgorithm":"ED25519_SHA_512"}"#, one_error("signature")),
        ("VerifyMac", r#"{"KeyId":"x","Message":"eA==","MacAlgorithm":"HMAC_SHA_256"}"#, one_error("mac")),
        ("DeriveSharedSecret", r#"{"KeyId":"x","KeyAgreementAlgorithm":"ECDH"}"#, one_error("publicKey")),
        ("Encapsulate", r#"{"KeyId":"x"}"#, one_error("encapsulationAlgorithm")),
        ("Decapsulate", r#"{"KeyId":"x","EncapsulationAlgorithm":"ML_KEM"}"#, one_error("sharedSecretCiphertextBlob")),
        ("GenerateDataKeyPair", r#"{"KeyId":"x"}"#, one_error("keyPairSpec")),
        ("ListGrants", "{}", one_error("keyId")),
        ("DeleteImportedKeyMaterial", "{}", one_error("keyId")),
    ] {
        call_kms(operation, body).await.assert_api_error(400, "ValidationException", &message);
    }
    // One error reports all missing fields, in any order.
    let response = call_kms("CreateAlias", "{}").await;
    let message = response.json()["message"].as_str().unwrap().to_owned();
    let both = [two_errors("aliasName", "targetKeyId"), two_errors("targetKeyId", "aliasName")];
    assert!(both.contains(&message), "{message}");
}

/// Catches a request body of unlimited size, and a server that stops responding after an oversized body.
#[tokio::test]
async fn oversized_bodies_are_rejected() {
    let mut body = b"{\"Description\":\"".to_vec();
    body.resize(32 << 20, b'x');
    let response = RawRequest::kms("CreateKey", body).send(&shared_dev().await.endpoint).await;
    // The server may respond and close the connection before the body is fully sent, in which case sending fails.
    if let Ok(response) = response {
        assert!([400, 413].contains(&response.status.as_u16()), "{response:?}");
    }
    assert_eq!(call_kms("ListKeys", "{}").await.status, 200);
}

/// Catches a server that does not handle cleartext HTTP/2, for successful or failing requests.
#[tokio::test]
async fn http2_works_with_prior_knowledge() {
    let mut request = RawRequest::kms("GenerateRandom", r#"{"NumberOfBytes":8}"#);
    request.http2 = true;
    let response = send(&request).await;
    assert_eq!((response.status.as_u16(), response.version), (200, hyper::Version::HTTP_2));
    assert!(response.json()["Plaintext"].is_string());
    request.body = b"{".to_vec();
    send(&request).await.assert_api_error(400, "SerializationException", "");
}

/// Catches an accepted credential scope for another service, and an accepted `Authorization` header that is not SigV4.
#[tokio::test]
async fn scopes_are_checked() {
    let scope = "test/20260101/us-east-1/s3/aws4_request";
    let value = format!("AWS4-HMAC-SHA256 Credential={scope}, SignedHeaders=host, Signature=00");
    let request = RawRequest::kms("ListKeys", "{}").header("authorization", &value);
    send(&request).await.assert_api_error(
        400,
        "InvalidSignatureException",
        "Credential should be scoped to correct service: 'kms'. ",
    );
    let request = RawRequest::kms("ListKeys", "{}").header("authorization", "Bearer me");
    let response = send(&request).await;
    assert_eq!(response.json()["__type"], "IncompleteSignatureException", "{response:?}");
}

/// Catches a `keyrum dev` whose health endpoint does not work.
#[tokio::test]
async fn dev_serves_its_health_endpoint() {
    let mut request = RawRequest::kms("", "");
    request.method = "GET";
    request.path = "/_keyrum/health".to_owned();
    request.headers.clear();
    let response = send(&request).await;
    assert_eq!((response.status.as_u16(), &response.json()["status"]), (200, &"ok".into()));
}

/// Catches a limit on the number of headers that is below the documented one.
#[tokio::test]
async fn a_thousand_headers_are_accepted() {
    let request = RawRequest::kms("ListKeys", "{}");
    let request = (0..990).fold(request, |request, _| request.header("x-filler", "1"));
    assert_eq!(send(&request).await.status, 200);
}
