//! Calls every KMS operation, and collects the secrets in the requests and responses so that a test can search the
//! audit records for them.
//!
//! The requests are those of `keyrum_tests::requests`, with the optional members that audit records show, and with
//! secrets that are long enough to search for.

use std::collections::BTreeSet;

use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use keyrum_tests::requests::{WRAPPING_ALGORITHM, blob, import_request, input_source, request};
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use serde_json::{Value, json};

pub(crate) const ACCOUNT: &str = "111122223333";
/// A second account, whose records the test ignores.
pub(crate) const OTHER_ACCOUNT: &str = "444455556666";

/// The request and response fields whose values must not appear in any audit record.
const SECRET_FIELDS: &[&str] = &[
    "AttestationDocument",
    "Ciphertext",
    "CiphertextBlob",
    "CiphertextForRecipient",
    "EncryptedKeyMaterial",
    "GrantToken",
    "GrantTokens",
    "ImportToken",
    "KeyStorePassword",
    "Mac",
    "Message",
    "Plaintext",
    "PrivateKeyCiphertextBlob",
    "PrivateKeyPlaintext",
    "PublicKey",
    "RawSecretAccessKey",
    "SharedSecret",
    "SharedSecretCiphertextBlob",
    "Signature",
];

/// A KMS client that collects every secret that it sends or receives.
pub(crate) struct SecretTrackingClient {
    url: String,
    pub(crate) secrets: BTreeSet<String>,
}

impl SecretTrackingClient {
    pub(crate) fn new(url: &str) -> Self {
        Self { url: url.to_owned(), secrets: BTreeSet::new() }
    }

    /// Adds the values of all `SECRET_FIELDS` in `value`, at any depth, to `self.secrets`.
    fn collect_secrets(&mut self, value: &Value) {
        match value {
            Value::Object(members) => {
                for (name, value) in members {
                    if SECRET_FIELDS.contains(&name.as_str()) {
                        let texts = match value {
                            Value::Array(values) => values.iter().collect(),
                            value => vec![value],
                        };
                        let texts = texts.into_iter().filter_map(Value::as_str);
                        self.secrets.extend(texts.map(str::to_owned));
                    }
                    self.collect_secrets(value);
                }
            }
            Value::Array(values) => values.iter().for_each(|value| self.collect_secrets(value)),
            _ => {}
        }
    }

    /// Calls an operation as the given account in the given Region, and returns the response body, which may be an
    /// error.
    pub(crate) async fn call_as(&mut self, (account, region): (&str, &str), operation: &str, body: Value) -> Value {
        self.collect_secrets(&body);
        let request = RawRequest::kms(operation, body.to_string()).with_dummy_signature(account, region);
        let request = request.header("user-agent", "walker");
        let response = request.send(&self.url).await.expect("the server responds");
        let value = if response.body.is_empty() { Value::Null } else { response.json() };
        // Skip errors: they contain no secret, but their text may be in a field named `Message`.
        if value["__type"].is_null() {
            self.collect_secrets(&value);
        }
        value
    }

    /// Calls an operation that must succeed, and returns the response body.
    pub(crate) async fn call(&mut self, operation: &str, body: Value) -> Value {
        let response = self.call_as((ACCOUNT, FIRST_REGION), operation, body.clone()).await;
        assert!(response["__type"].is_null(), "{operation} {body}: {response}");
        response
    }

    /// Calls an operation on a key with additional members, and returns the response body. The call must succeed.
    async fn call_on(&mut self, operation: &str, key: &str, members: Value) -> Value {
        self.call(operation, request(operation, key, members)).await
    }

    /// Calls an operation that must fail with the error `code`.
    pub(crate) async fn expect_error(&mut self, operation: &str, body: Value, code: &str) {
        let response = self.call_as((ACCOUNT, FIRST_REGION), operation, body.clone()).await;
        assert_eq!(response["__type"], code, "{operation} {body}: {response}");
    }

    async fn create_key(&mut self, body: Value) -> String {
        let created = self.call("CreateKey", body).await;
        created["KeyMetadata"]["KeyId"].as_str().expect("CreateKey returns a key ID").to_owned()
    }
}

/// Calls every operation successfully, and some with errors. Then advances the clock by eight days, so that a key is
/// deleted and imported material expires.
pub(crate) async fn call_every_operation(client: &mut SecretTrackingClient, dev: &Dev) {
    let policy = json!({
        "Version": "2012-10-17",
        "Statement": [{
            "Effect": "Allow", "Resource": "*", "Action": "kms:*",
            "Principal": { "AWS": format!("arn:aws:iam::{ACCOUNT}:root") },
        }],
    })
    .to_string();
    let tags = json!([{ "TagKey": "Team", "TagValue": "red" }]);
    let key = json!({
        "Description": "first", "Tags": tags, "Policy": policy, "MultiRegion": true,
        "KeyUsage": "ENCRYPT_DECRYPT", "KeySpec": "SYMMETRIC_DEFAULT", "Origin": "AWS_KMS",
        "BypassPolicyLockoutSafetyCheck": false,
    });
    let key = client.create_key(key).await;
    let key_request = || json!({ "KeyId": key });
    call_encryption_operations(client, &key).await;
    call_asymmetric_and_mac_operations(client).await;
    call_import_operations(client).await;

    for operation in ["CreateAlias", "UpdateAlias", "DeleteAlias"] {
        let alias = json!({ "AliasName": "alias/one" });
        client.call_on(operation, &key, alias).await;
    }
    call_grant_operations(client, &key).await;

    for (operation, members) in [
        ("DescribeKey", json!({})),
        ("GetKeyLastUsage", json!({})),
        ("GetKeyPolicy", json!({ "PolicyName": "default" })),
        ("ListKeyPolicies", json!({ "Limit": 5 })),
        ("ListResourceTags", json!({ "Limit": 5 })),
        ("ListAliases", json!({})),
        ("ListKeys", json!({ "Limit": 7 })),
        ("TagResource", json!({ "Tags": tags })),
        ("UntagResource", json!({ "TagKeys": ["Team"] })),
        ("UpdateKeyDescription", json!({ "Description": "second" })),
        ("PutKeyPolicy", json!({ "PolicyName": "default", "Policy": policy, "BypassPolicyLockoutSafetyCheck": true })),
        ("DisableKey", json!({})),
        ("EnableKey", json!({})),
        ("EnableKeyRotation", json!({ "RotationPeriodInDays": 90 })),
        ("GetKeyRotationStatus", json!({})),
        ("DisableKeyRotation", json!({})),
        ("RotateKeyOnDemand", json!({})),
        ("ListKeyRotations", json!({ "IncludeKeyMaterial": "ALL_KEY_MATERIAL" })),
        ("ScheduleKeyDeletion", json!({ "PendingWindowInDays": 7 })),
        ("CancelKeyDeletion", json!({})),
        ("EnableKey", json!({})),
        (
            "ReplicateKey",
            json!({
                "ReplicaRegion": SECOND_REGION, "Description": "there", "Policy": policy,
                "BypassPolicyLockoutSafetyCheck": true, "Tags": tags,
            }),
        ),
    ] {
        client.call_on(operation, &key, members).await;
    }
    // Once the replica is enabled, rotate the key again and move its primary Region.
    let in_replica_region = (ACCOUNT, SECOND_REGION);
    keyrum_tests::wait::until_true("replica", keyrum_tests::wait::LONG, async || {
        let replica = client.call_as(in_replica_region, "DescribeKey", key_request()).await;
        replica["KeyMetadata"]["KeyState"] == "Enabled"
    })
    .await;
    client.call("RotateKeyOnDemand", key_request()).await;
    let primary = json!({ "PrimaryRegion": SECOND_REGION });
    client.call_on("UpdatePrimaryRegion", &key, primary).await;
    call_key_store_operations(client).await;
    send_failing_requests(client, &key).await;

    // Schedule a key's deletion, use the key while it is pending, and advance the clock past the waiting period.
    let key_to_delete = client.create_key(json!({})).await;
    let body = json!({ "KeyId": key_to_delete, "Plaintext": blob("soon lost") });
    let encrypted = client.call("Encrypt", body).await;
    let body = json!({ "KeyId": key_to_delete, "PendingWindowInDays": 7 });
    client.call("ScheduleKeyDeletion", body).await;
    let body = json!({ "CiphertextBlob": encrypted["CiphertextBlob"] });
    let code = "KMSInvalidStateException";
    client.expect_error("Decrypt", body, code).await;
    let mut command = std::process::Command::new(keyrum_tests::keyrum());
    command.args(["clock", "advance", "8d", "--data"]);
    let output = command.arg(dev.ready.data()).output().expect("the keyrum binary starts");
    assert!(output.status.success(), "{output:?}");
}

async fn call_encryption_operations(client: &mut SecretTrackingClient, key: &str) {
    let context = json!({ "Team": "red", "eventID": "blue" });
    let members = json!({ "Plaintext": blob("the first plaintext"), "EncryptionContext": context });
    let ciphertext = client.call_on("Encrypt", key, members).await["CiphertextBlob"].clone();
    // A null member removes that member from the default request.
    let with_context = || json!({ "EncryptionContext": context });
    for (operation, members) in [
        ("Decrypt", json!({ "KeyId": null, "CiphertextBlob": ciphertext, "EncryptionContext": context })),
        (
            "ReEncrypt",
            json!({
                "CiphertextBlob": ciphertext, "SourceEncryptionContext": context,
                "DestinationKeyId": key, "DestinationEncryptionContext": { "Other": "green" },
            }),
        ),
        ("GenerateDataKey", json!({ "NumberOfBytes": null, "KeySpec": "AES_256", "EncryptionContext": context })),
        ("GenerateDataKeyWithoutPlaintext", json!({ "NumberOfBytes": 24 })),
        ("GenerateDataKeyPair", with_context()),
        ("GenerateDataKeyPairWithoutPlaintext", with_context()),
        ("GenerateRandom", json!({ "NumberOfBytes": 32 })),
    ] {
        client.call_on(operation, key, members).await;
    }
}

/// Calls the operations of asymmetric, HMAC and ML-KEM keys in pairs, such as Sign and then Verify.
async fn call_asymmetric_and_mac_operations(client: &mut SecretTrackingClient) {
    let message = blob("a message that is signed");
    for (spec, usage, operation, mut members) in [
        ("ECC_NIST_P256", "SIGN_VERIFY", "Verify", json!({ "Message": message, "MessageType": "RAW" })),
        ("HMAC_256", "GENERATE_VERIFY_MAC", "VerifyMac", json!({ "Message": message })),
        ("ECC_NIST_P384", "KEY_AGREEMENT", "DeriveSharedSecret", json!({})),
        ("ML_KEM_768", "ENCAPSULATE_DECAPSULATE", "Decapsulate", json!({})),
    ] {
        let body = json!({ "KeySpec": spec, "KeyUsage": usage });
        let key = client.create_key(body).await;
        // The operation `source` returns the `member` that `operation` needs, such as a signature for Verify.
        let (source, member) = input_source(operation).expect("the operation needs an input");
        members[member] = client.call_on(source, &key, members.clone()).await[member].clone();
        client.call_on(operation, &key, members).await;
        if operation == "Verify" {
            client.call_on("GetPublicKey", &key, json!({})).await;
        }
    }
}

async fn call_import_operations(client: &mut SecretTrackingClient) {
    // `keyrum dev` accepts key material in a tag, as LocalStack does. That tag's value is a secret.
    let material = blob("material in a tag, 32 bytes long");
    let secret = material.as_str().expect("a blob is a string");
    client.secrets.insert(secret.to_owned());
    let tags = json!([{ "TagKey": "_custom_key_material_", "TagValue": material }]);
    client.create_key(json!({ "Tags": tags })).await;

    // Import material twice: the first is deleted explicitly, and the second expires after a day.
    for (expires, deleted) in [(false, true), (true, false)] {
        let key = client.create_key(json!({ "Origin": "EXTERNAL" })).await;
        let parameters = client.call_on("GetParametersForImport", &key, json!({})).await;
        let mut body = import_request(&key, &parameters, WRAPPING_ALGORITHM, &[7; 32]);
        body["ImportType"] = "NEW_KEY_MATERIAL".into();
        body["KeyMaterialDescription"] = "brought along".into();
        if expires {
            body["ExpirationModel"] = "KEY_MATERIAL_EXPIRES".into();
            let day_ms = 24 * 3600 * 1000;
            let valid_to_ms = keyrum_runtime::World::real().clock.now().0 + day_ms;
            body["ValidTo"] = (valid_to_ms / 1000).into();
        }
        let imported = client.call("ImportKeyMaterial", body).await;
        if deleted {
            let body = json!({ "KeyId": key, "KeyMaterialId": imported["KeyMaterialId"] });
            client.call("DeleteImportedKeyMaterial", body).await;
        }
    }
}

async fn call_grant_operations(client: &mut SecretTrackingClient, key: &str) {
    let root = format!("arn:aws:iam::{ACCOUNT}:root");
    let grant = |name: &str| {
        json!({
            "KeyId": key, "GranteePrincipal": root, "RetiringPrincipal": root,
            "Operations": ["Encrypt", "Decrypt"], "Name": name,
            "Constraints": { "EncryptionContextSubset": { "Team": "red" } },
        })
    };
    let created = client.call("CreateGrant", grant("one")).await;
    let list = json!({ "KeyId": key, "GrantId": created["GrantId"], "Limit": 3 });
    client.call("ListGrants", list).await;
    let list = json!({ "RetiringPrincipal": root, "Limit": 3 });
    client.call("ListRetirableGrants", list).await;
    // A repeated request returns the same grant instead of creating another.
    client.call("CreateGrant", grant("one")).await;
    client
        .call(
            "Encrypt",
            json!({
                "KeyId": key, "Plaintext": blob("with a token"), "GrantTokens": [created["GrantToken"]],
            }),
        )
        .await;
    client.call("RetireGrant", json!({ "GrantToken": created["GrantToken"] })).await;
    let created = client.call("CreateGrant", grant("two")).await;
    let revoke = json!({ "KeyId": key, "GrantId": created["GrantId"] });
    client.call("RevokeGrant", revoke).await;
}

/// Calls the custom key store operations, with one store for the mock XKS proxy and one for a proxy that is never
/// contacted.
async fn call_key_store_operations(client: &mut SecretTrackingClient) {
    let mut create_request = json!({
        "CustomKeyStoreName": "private", "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
        "XksProxyUriEndpoint": "https://xks.example.com", "XksProxyUriPath": "/kms/xks/v1",
        "XksProxyConnectivity": "VPC_ENDPOINT_SERVICE",
        "XksProxyVpcEndpointServiceName": "com.amazonaws.vpce.us-east-1.vpce-svc-1",
        "XksProxyAuthenticationCredential": {
            "AccessKeyId": "KEYRUMSTANDINPROXY22",
            "RawSecretAccessKey": "TheStandInProxyOfKeyrumTakesThisSecretFromEverybody",
        },
    });
    let private_store = client.call("CreateCustomKeyStore", create_request.clone()).await;
    client.call("DeleteCustomKeyStore", private_store).await;
    create_request["XksProxyUriEndpoint"] = "https://xks.keyrum.internal".into();
    create_request["XksProxyConnectivity"] = "PUBLIC_ENDPOINT".into();
    let members = create_request.as_object_mut().expect("the request is a JSON object");
    members.remove("XksProxyVpcEndpointServiceName");
    let store = client.call("CreateCustomKeyStore", create_request).await;
    let mut renamed = store.clone();
    renamed["NewCustomKeyStoreName"] = "renamed".into();
    client.call("UpdateCustomKeyStore", renamed).await;
    client.call("ConnectCustomKeyStore", store.clone()).await;
    loop {
        let described = client.call("DescribeCustomKeyStores", store.clone()).await;
        match &described["CustomKeyStores"][0]["ConnectionState"] {
            state if state == "CONNECTED" => break,
            state => assert_eq!(state, "CONNECTING"),
        }
    }
    let mut key = store.clone();
    key["Origin"] = "EXTERNAL_KEY_STORE".into();
    key["XksKeyId"] = "foo".into();
    let created = client.call("CreateKey", key).await;
    let plain = json!({ "KeyId": created["KeyMetadata"]["KeyId"], "Plaintext": blob("in a store") });
    client.call("Encrypt", plain).await;
    client.call("DisconnectCustomKeyStore", store.clone()).await;
    loop {
        let described = client.call("DescribeCustomKeyStores", store.clone()).await;
        match &described["CustomKeyStores"][0]["ConnectionState"] {
            state if state == "DISCONNECTED" => break,
            state => assert_eq!(state, "DISCONNECTING"),
        }
    }
    let has_keys = "CustomKeyStoreHasCMKsException";
    client.expect_error("DeleteCustomKeyStore", store, has_keys).await;
}

/// Sends one failing request for each kind of error that audit records show differently.
async fn send_failing_requests(client: &mut SecretTrackingClient, key: &str) {
    let encrypt = json!({ "KeyId": key, "Plaintext": blob("a dry run"), "DryRun": true });
    client.expect_error("Encrypt", encrypt, "DryRunOperationException").await;
    let missing = json!({ "KeyId": "alias/missing" });
    client.expect_error("DescribeKey", missing, "NotFoundException").await;
    // A validation error's message repeats the invalid input.
    let token = "a token with a space in it is none";
    let invalid = json!({ "KeyId": "", "Plaintext": "", "GrantTokens": [token] });
    client.expect_error("Encrypt", invalid, "ValidationException").await;
    let invalid = json!({ "GrantToken": "made-up-token" });
    client.expect_error("RetireGrant", invalid, "InvalidGrantTokenException").await;
    let foreign = json!({ "KeyId": format!("arn:aws:kms:{FIRST_REGION}:{OTHER_ACCOUNT}:key/{key}") });
    client.expect_error("DescribeKey", foreign, "AccessDeniedException").await;
    let missing = json!({ "AliasName": "alias/missing" });
    client.expect_error("DeleteAlias", missing, "NotFoundException").await;
}
