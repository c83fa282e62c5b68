//! Covers the creation, listing, retirement and revocation of grants.
//!
//! To *cover* a part of the KMS service model is to exercise it through [`KmsClient`], which records every response.
//! `vary` sends a request once per value of the member at a JSON pointer, and asserts that the results differ. Its last
//! argument extracts the result to compare from a successful response.

use futures_util::future::join_all;
use keyrum_tests::http::RawRequest;
use keyrum_tests::requests::{KeyKind, MAC, SYMMETRIC};
use serde_json::{Value, json};

use super::lists::cover_pagination;
use crate::conformance::client::KmsClient;
use crate::conformance::prepared_keys::{
    ENCAPSULATION, KEY_AGREEMENT, SIGNING, SINGLE_REGION, UNKNOWN_GRANT_ID, new_key,
};

/// The operations that a grant can allow on a symmetric encryption key, including those that every key supports.
const SYMMETRIC_OPERATIONS: [&str; 10] = [
    "Decrypt",
    "Encrypt",
    "GenerateDataKey",
    "GenerateDataKeyWithoutPlaintext",
    "ReEncryptFrom",
    "ReEncryptTo",
    "GenerateDataKeyPair",
    "GenerateDataKeyPairWithoutPlaintext",
    "RetireGrant",
    "DescribeKey",
];

/// The grant operations for the other key usages, each with a matching kind of key.
const OTHER_OPERATIONS: [(KeyKind, &[&str]); 4] = [
    (SIGNING, &["Sign", "Verify", "GetPublicKey"]),
    (KEY_AGREEMENT, &["DeriveSharedSecret"]),
    (ENCAPSULATION, &["Encapsulate", "Decapsulate"]),
    (MAC, &["GenerateMac", "VerifyMac"]),
];

fn user_arn(kms: &KmsClient, name: &str) -> Value {
    format!("arn:aws:iam::{}:user/{name}", kms.account).into()
}

/// Returns the ListGrants entry for a CreateGrant response.
async fn listed_grant(kms: &KmsClient, key: &str, created: &Value) -> Value {
    let body = json!({"KeyId": key, "GrantId": created["GrantId"]});
    let mut listed = kms.ok("ListGrants", body).await;
    let listed = listed["Grants"].as_array_mut().expect("`Grants` is an array");
    assert_eq!(listed.len(), 1, "{listed:?}");
    listed.remove(0)
}

/// Returns the grant IDs in a list response.
fn grant_ids(listed: &Value) -> Value {
    let grants = listed["Grants"].as_array().expect("`Grants` is an array");
    grants.iter().map(|grant| grant["GrantId"].clone()).collect()
}

pub(super) async fn cover(kms: &KmsClient) {
    cover_creation(kms).await;
    cover_listing(kms).await;
    cover_retirement_and_revocation(kms).await;
}

/// Checks that every member of CreateGrant appears in the listed grant.
async fn cover_creation(kms: &KmsClient) {
    let key = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let (ada, bob) = (user_arn(kms, "ada"), user_arn(kms, "bob"));
    let base = json!({"KeyId": key, "GranteePrincipal": ada, "Operations": ["Encrypt"]});
    let [red, blue] = ["red", "blue"].map(|team| json!({"team": team}));
    let sources = ["x", "y"].map(|name| kms.arn(&format!("key/{name}")));
    let sources = sources.map(Value::from);
    for (pointer, values) in [
        ("/GranteePrincipal", [ada.clone(), bob.clone()]),
        ("/RetiringPrincipal", [Value::Null, bob.clone()]),
        ("/RetiringServicePrincipal", [Value::Null, "s3.amazonaws.com".into()]),
        ("/Name", [Value::Null, "backup".into()]),
        ("/Constraints/EncryptionContextSubset", [red.clone(), blue.clone()]),
        ("/Constraints/EncryptionContextEquals", [red, blue]),
        ("/Constraints/SourceArn", sources),
    ] {
        let observe = async |created: &Value| {
            let mut entry = listed_grant(kms, &key, created).await;
            // These members differ between any two grants, so they prove nothing.
            for member in ["GrantId", "CreationDate"] {
                entry[member] = Value::Null;
            }
            entry
        };
        kms.vary("CreateGrant", &base, pointer, &values, observe).await;
    }
    // A grant for a service has a service principal in place of the grantee.
    let mut service = base.clone();
    service["RetiringPrincipal"] = bob;
    service["Constraints"]["SourceArn"] = kms.arn("key/x").into();
    let members = service.as_object_mut().expect("a request is an object");
    members.remove("GranteePrincipal");
    let services = ["s3.amazonaws.com".into(), "sqs.amazonaws.com".into()];
    let grantee = async |created: &Value| {
        let entry = listed_grant(kms, &key, created).await;
        assert_eq!(entry["GranteePrincipal"], Value::Null);
        entry["GranteeServicePrincipal"].clone()
    };
    let pointer = "/GranteeServicePrincipal";
    kms.vary("CreateGrant", &service, pointer, &services, grantee).await;

    // Grant each operation on a key that supports it. No key supports both ReEncryptTo and Sign.
    let mut granted = vec![(key.clone(), SYMMETRIC_OPERATIONS.to_vec())];
    for (kind, operations) in OTHER_OPERATIONS {
        granted.push((new_key(kms, kind, SINGLE_REGION).await, operations.to_vec()));
    }
    for (key, operations) in granted {
        let mut choices: Vec<_> = operations.iter().map(|name| json!([name])).collect();
        // A grant cannot allow CreateGrant alone.
        choices.push(json!([operations[0], "CreateGrant"]));
        let observe = async |created: &Value| listed_grant(kms, &key, created).await["Operations"].clone();
        let mut body = base.clone();
        body["KeyId"] = key.clone().into();
        kms.vary("CreateGrant", &body, "/Operations", &choices, observe).await;
        body["Operations"] = json!(["ReEncryptTo", "Sign"]);
        kms.assert_error("CreateGrant", body, "ValidationException").await;
    }
    let mut body = base;
    body["GranteePrincipal"] = "arn:aws:iam".into();
    kms.assert_error("CreateGrant", body, "InvalidArnException").await;
}

async fn cover_listing(kms: &KmsClient) {
    let key = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let principals = ["carol", "dave"].map(|name| user_arn(kms, name));
    let services = ["s3.amazonaws.com", "sqs.amazonaws.com"].map(Value::from);
    // Create three grants for each user, enough for pagination, and one for each service.
    let mut created = Vec::new();
    for (principal, service) in principals.iter().zip(&services) {
        for _ in 0..3 {
            let body = json!({
                "KeyId": key, "GranteePrincipal": principal, "RetiringPrincipal": principal,
                "Operations": ["Decrypt"],
            });
            created.push(kms.ok("CreateGrant", body).await["GrantId"].clone());
        }
        let body = json!({
            "KeyId": key, "GranteeServicePrincipal": service, "RetiringServicePrincipal": service,
            "Operations": ["Decrypt"], "Constraints": {"SourceArn": kms.arn("key/x")},
        });
        created.push(kms.ok("CreateGrant", body).await["GrantId"].clone());
    }
    let key_request = json!({"KeyId": key});
    let listed = async |response: &Value| grant_ids(response);
    for (pointer, values) in [
        ("/GrantId", [created[0].clone(), created[1].clone()]),
        ("/GranteePrincipal", principals.clone()),
        ("/GranteeServicePrincipal", services.clone()),
    ] {
        kms.vary("ListGrants", &key_request, pointer, &values, listed).await;
    }
    cover_pagination(kms, "ListGrants", key_request.clone(), "Grants").await;
    let empty_request = json!({});
    let list_retirable = "ListRetirableGrants";
    kms.vary(list_retirable, &empty_request, "/RetiringPrincipal", &principals, listed).await;
    kms.vary(list_retirable, &empty_request, "/RetiringServicePrincipal", &services, listed).await;
    cover_pagination(kms, list_retirable, json!({"RetiringPrincipal": principals[0]}), "Grants").await;

    for (operation, body, code) in [
        ("ListGrants", json!({"KeyId": key, "GrantId": "x"}), "InvalidGrantIdException"),
        ("ListGrants", json!({"KeyId": "alias/x"}), "InvalidArnException"),
        (list_retirable, json!({"RetiringPrincipal": "arn:aws:iam"}), "InvalidArnException"),
        (list_retirable, json!({"RetiringPrincipal": "AROAEXAMPLE"}), "NotFoundException"),
    ] {
        kms.assert_error(operation, body, code).await;
    }

    // A grant that another account creates has that account as its issuer.
    let other = kms.for_account("111122223333");
    let key = new_key(&other, SYMMETRIC, SINGLE_REGION).await;
    let body = json!({
        "KeyId": key, "GranteePrincipal": user_arn(&other, "ada"), "Operations": ["Encrypt"],
    });
    let created = other.ok("CreateGrant", body).await;
    let issuer = listed_grant(&other, &key, &created).await["IssuingAccount"].clone();
    assert_eq!(issuer, "arn:aws:iam::111122223333:root");
}

async fn cover_retirement_and_revocation(kms: &KmsClient) {
    let root = format!("arn:aws:iam::{}:root", kms.account);
    let mut keys = Vec::new();
    for _ in 0..2 {
        let id = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
        keys.push(kms.arn(&format!("key/{id}")));
    }
    let (key, other) = (&keys[0], &keys[1]);
    let create_grant = async || {
        let body = json!({
            "KeyId": key, "GranteePrincipal": root, "Operations": ["Encrypt", "RetireGrant"],
        });
        kms.ok("CreateGrant", body).await
    };
    let remaining_grants = async |_: &Value| grant_ids(&kms.ok("ListGrants", json!({"KeyId": key})).await);
    let [first, second] = [create_grant().await, create_grant().await];
    let retired = create_grant().await;
    let token = json!({"GrantToken": retired["GrantToken"]});
    kms.ok("RetireGrant", token).await;

    // The first token's grant is already retired. Each of the other tokens retires its own grant.
    let tokens = [&retired, &first, &second].map(|created| created["GrantToken"].clone());
    let responses = kms.vary("RetireGrant", &json!({}), "/GrantToken", &tokens, remaining_grants).await;
    let error = responses[0].as_ref().expect_err("its grant is gone");
    assert_eq!(error.code, "InvalidGrantTokenException");
    let invalid_key = json!({"KeyId": "x", "GrantId": UNKNOWN_GRANT_ID});
    kms.assert_error("RetireGrant", invalid_key, "NotFoundException").await;
    // Only RevokeGrant reveals that a grant does not exist.
    for (operation, unknown_grant_error) in
        [("RetireGrant", "AccessDeniedException"), ("RevokeGrant", "NotFoundException")]
    {
        let [first, second] = [create_grant().await, create_grant().await];
        let (first_id, second_id) = (&first["GrantId"], &second["GrantId"]);
        let ids = [UNKNOWN_GRANT_ID.into(), first_id.clone()];
        let body = json!({"KeyId": key});
        kms.vary(operation, &body, "/GrantId", &ids, remaining_grants).await;
        let body = json!({"KeyId": key, "GrantId": second_id});
        for (pointer, values) in
            [("/DryRun", [true.into(), Value::Null]), ("/KeyId", [other.clone().into(), key.clone().into()])]
        {
            let created = create_grant().await;
            let mut body = body.clone();
            body["GrantId"] = created["GrantId"].clone();
            kms.vary(operation, &body, pointer, &values, remaining_grants).await;
        }
        for (body, code) in [
            (json!({"KeyId": key, "GrantId": "x"}), "InvalidGrantIdException"),
            (json!({"KeyId": key, "GrantId": UNKNOWN_GRANT_ID}), unknown_grant_error),
            (json!({"KeyId": "alias/x", "GrantId": second_id}), "InvalidArnException"),
        ] {
            kms.assert_error(operation, body, code).await;
        }
        kms.ok(operation, body).await;
    }
}

/// Creates the maximum number of grants on a key, and checks that one more is rejected.
pub(super) async fn cover_quota(kms: &KmsClient) {
    const GRANTS_MAX: usize = 50_000;
    const CONNECTIONS: usize = 50;
    let key = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
    let ada = user_arn(kms, "ada");
    let body = json!({"KeyId": key, "GranteePrincipal": ada, "Operations": ["Encrypt"]});
    // The unoptimized SDK would take more CPU time for these requests than Keyrum does.
    let request = RawRequest::kms("CreateGrant", body.to_string()).with_dummy_signature(&kms.account, kms.region);
    join_all((0..CONNECTIONS).map(|_| request.repeat(&kms.endpoint, GRANTS_MAX / CONNECTIONS))).await;
    kms.assert_error("CreateGrant", body, "LimitExceededException").await;
}
