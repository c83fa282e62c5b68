//! Covers the parts of the KMS service model that only AWS managed keys, such as `alias/aws/s3`, exercise.

use keyrum_tests::requests::{SYMMETRIC, blob};
use serde_json::{Value, json};

use crate::conformance::client::KmsClient;
use crate::conformance::prepared_keys::{SINGLE_REGION, new_key};

pub(super) async fn cover(kms: &KmsClient) {
    // `KeyManager` differs between a customer managed key and an AWS managed key.
    let customer_key = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let manager = async |response: &Value| response["KeyMetadata"]["KeyManager"].clone();
    let ids = [customer_key.into(), "alias/aws/s3".into()];
    kms.vary("DescribeKey", &json!({}), "/KeyId", &ids, manager).await;
    // The key can be used only through its service.
    let via_s3 = KmsClient { via_service: Some("s3"), ..kms.clone() };
    let body = json!({"KeyId": "alias/aws/s3", "Plaintext": blob("x")});
    let denied = "AccessDeniedException";
    kms.assert_error("Encrypt", body.clone(), denied).await;
    let encrypted = via_s3.ok("Encrypt", body).await;
    let body = json!({"CiphertextBlob": encrypted["CiphertextBlob"]});
    kms.assert_error("Decrypt", body.clone(), denied).await;
    assert_eq!(via_s3.ok("Decrypt", body).await["Plaintext"], blob("x"));
}
