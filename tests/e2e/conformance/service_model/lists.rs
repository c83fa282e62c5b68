//! Covers the list operations and their pagination.
//!
//! To *cover* a part of the KMS service model is to exercise it through [`KmsClient`], which records every response.
//! `vary` sends a request once per value of one member, and asserts that the observed results differ.

use keyrum_tests::requests::SYMMETRIC;
use serde_json::{Value, json};

use super::keys::policy;
use crate::conformance::client::KmsClient;
use crate::conformance::prepared_keys::{SINGLE_REGION, new_key};

/// Checks that an operation's `Limit` changes the page's length, and that its `Marker` changes where the page begins.
/// `items` names the list in the response.
pub(super) async fn cover_pagination(kms: &KmsClient, operation: &str, body: Value, items: &str) {
    let length = async |response: &Value| {
        assert_eq!(response["Truncated"], !response["NextMarker"].is_null());
        response[items].as_array().map(Vec::len).into()
    };
    let responses = kms.vary(operation, &body, "/Limit", &[1.into(), 2.into()], length).await;
    let first = responses[0].as_ref().expect("a limit of 1 is valid");
    let mut body = body;
    body["Limit"] = 1.into();
    let page = async |response: &Value| response[items].clone();
    let choices = [Value::Null, first["NextMarker"].clone()];
    kms.vary(operation, &body, "/Marker", &choices, page).await;
    body["Marker"] = "nonsense".into();
    if operation == "ListAliases" {
        // With a key, a made-up marker is a position among the names.
        assert_eq!(kms.ok(operation, body.clone()).await["Aliases"], json!([]));
        body["KeyId"] = Value::Null;
    }
    kms.assert_error(operation, body, "InvalidMarkerException").await;
}

pub(super) async fn cover(kms: &KmsClient) {
    // Give a key three tags, aliases and rotations, so that each list has several pages.
    let id = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let key = json!({"KeyId": id});
    let tags: Vec<_> = ["a", "b", "c"].map(|name| json!({"TagKey": name, "TagValue": "x"})).into();
    kms.ok("TagResource", json!({"KeyId": id, "Tags": tags})).await;
    for name in ["a", "b", "c"] {
        let body = json!({"AliasName": format!("alias/list-{name}"), "TargetKeyId": id});
        kms.ok("CreateAlias", body).await;
        kms.ok("RotateKeyOnDemand", key.clone()).await;
    }
    cover_pagination(kms, "ListKeys", json!({}), "Keys").await;
    cover_pagination(kms, "ListAliases", key.clone(), "Aliases").await;
    cover_pagination(kms, "ListResourceTags", key.clone(), "Tags").await;
    cover_pagination(kms, "ListKeyRotations", key.clone(), "Rotations").await;

    let owners = [json!(["SELF"]), json!(["OTHER_ACCOUNTS_VIA_RAM"])];
    let keys = async |response: &Value| response["Keys"].clone();
    kms.vary("ListKeys", &json!({}), "/ResourceOwners", &owners, keys).await;
    let include = ["ROTATIONS_ONLY".into(), "ALL_KEY_MATERIAL".into()];
    let length = async |response: &Value| response["Rotations"].as_array().map(Vec::len).into();
    let pointer = "/IncludeKeyMaterial";
    kms.vary("ListKeyRotations", &key, pointer, &include, length).await;

    // A key has only one policy, so the only observable effect of `Limit` is that an invalid value is rejected.
    let body = json!({"KeyId": id, "Policy": policy(&kms.account, "x")});
    kms.ok("PutKeyPolicy", body).await;
    let names = async |response: &Value| response["PolicyNames"].clone();
    kms.vary("ListKeyPolicies", &key, "/Limit", &[1.into(), 0.into()], names).await;
    let invalid = json!({"KeyId": "alias/aws/s3"});
    kms.assert_error("ListAliases", invalid, "InvalidArnException").await;
}
