//! Custom key stores, tested against the mock XKS proxy and mock CloudHSM clusters of `keyrum dev`. The mocks perform
//! real cryptography and support fault injection.

mod cloudhsm;
mod diagnostics;
mod errors;
mod pkcs11;
mod upgrade;

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::{Dev, wait};
use serde_json::{Value, json};
use tempfile::TempDir;

const ACCOUNT: &str = "111122223333";

/// A `keyrum dev` cluster and its data directory, through which tests inject faults into the mock key stores.
struct Fixture {
    dev: Dev,
    data: TempDir,
}

impl Fixture {
    async fn start(args: &[&str]) -> Self {
        Self::start_on(tempfile::tempdir().unwrap(), &[], args).await
    }

    /// Starts `keyrum dev` on the subdirectory `data` of a temporary directory, with additional environment variables.
    async fn start_on(data: TempDir, envs: &[(String, String)], args: &[&str]) -> Self {
        let dir = data.path().join("data");
        let mut all_args = vec!["--data", dir.to_str().unwrap()];
        all_args.extend(args);
        let dev = Dev::start_with(envs, &all_args).await;
        Self { dev, data }
    }

    async fn call(&self, operation: &str, body: Value) -> RawResponse {
        let request = RawRequest::kms(operation, body.to_string()).with_dummy_signature(ACCOUNT, "us-east-1");
        request.send(&self.dev.ready.endpoint).await.unwrap()
    }

    /// Sends a request that must succeed, and returns the response body. Retries if the key store times out.
    async fn ok(&self, operation: &str, body: Value) -> Value {
        // A busy machine can exceed the timeouts of 250 ms for a proxy and 2 s for a PKCS#11 module's process.
        let attempt = async || {
            let response = self.call(operation, body.clone()).await;
            let response_text = response.text();
            let timeout_messages = ["did not respond in time", "cannot communicate with your CloudHSM"];
            let timed_out = timeout_messages.iter().any(|timeout_message| response_text.contains(timeout_message));
            (!timed_out).then_some(response)
        };
        let response = wait::until(operation, wait::LONG, attempt).await;
        assert_eq!(response.status, 200, "{operation}: {}", response.text());
        if response.body.is_empty() { Value::Null } else { response.json() }
    }

    /// Sends a request that must fail, and returns the error code.
    async fn error(&self, operation: &str, body: Value) -> String {
        let response = self.call(operation, body).await;
        assert_ne!(response.status, 200, "{operation}: {}", response.text());
        response.json()["__type"].as_str().unwrap().to_owned()
    }

    /// Replaces the injected faults of a mock. `mock` is the name of its directory, such as `proxy` or `cluster`.
    fn set_faults(&self, mock: &str, faults: &Value) {
        let dir = self.data.path().join("data/key-stores").join(mock);
        write_atomically(&dir.join("faults.json"), &faults.to_string());
    }

    async fn describe_store(&self, store: &str) -> Value {
        let response = self.ok("DescribeCustomKeyStores", store_request(store)).await;
        response["CustomKeyStores"][0].clone()
    }

    /// Waits until the store has the given connection state, and returns the store's description.
    async fn wait_for_state(&self, store: &str, state: &str) -> Value {
        let description = format!("state {state} of {store}");
        wait::until(&description, wait::LONG, async || {
            let described = self.describe_store(store).await;
            (described["ConnectionState"] == state).then_some(described)
        })
        .await
    }

    /// Creates a custom key store and returns its ID.
    async fn create_store(&self, request: Value) -> String {
        let created = self.ok("CreateCustomKeyStore", request).await;
        created["CustomKeyStoreId"].as_str().unwrap().to_owned()
    }

    async fn connect(&self, store: &str) {
        self.ok("ConnectCustomKeyStore", store_request(store)).await;
        self.wait_for_state(store, "CONNECTED").await;
    }

    async fn disconnect(&self, store: &str) {
        self.ok("DisconnectCustomKeyStore", store_request(store)).await;
        self.wait_for_state(store, "DISCONNECTED").await;
    }

    /// Creates a store backed by the mock XKS proxy, connects it and returns its ID.
    async fn connected_proxy_store(&self) -> String {
        let store = self.create_store(proxy_store_request("store")).await;
        self.connect(&store).await;
        store
    }

    /// Returns the CA certificate that signed a mock cluster's certificate.
    fn trust_anchor(&self, mock: &str) -> Value {
        let dir = self.data.path().join("data/key-stores").join(mock);
        std::fs::read_to_string(dir.join("customerCA.crt")).unwrap().into()
    }

    /// Returns a CreateCustomKeyStore request for a CloudHSM cluster.
    fn cluster_store_request(&self, name: &str, cluster: &str) -> Value {
        json!({
            "CustomKeyStoreName": name,
            "CloudHsmClusterId": cluster,
            "TrustAnchorCertificate": self.trust_anchor("cluster"),
            "KeyStorePassword": "kmsPswd",
        })
    }

    /// Schedules the key's deletion and advances the clock past the waiting period.
    async fn delete_key(&self, key: &Value) {
        let request = json!({ "KeyId": key, "PendingWindowInDays": 7 });
        self.ok("ScheduleKeyDeletion", request).await;
        let mut command = std::process::Command::new(keyrum_tests::keyrum());
        command.args(["clock", "advance", "8d", "--data"]);
        let status = command.arg(self.data.path().join("data")).status();
        assert!(status.unwrap().success());
    }
}

fn write_atomically(file: &Path, text: &str) {
    let temporary = file.with_extension("new");
    std::fs::write(&temporary, text).unwrap();
    std::fs::rename(temporary, file).unwrap();
}

/// Returns a request body that contains only the store's ID.
fn store_request(store: &str) -> Value {
    json!({ "CustomKeyStoreId": store })
}

/// Returns a CreateCustomKeyStore request for the mock XKS proxy.
fn proxy_store_request(name: &str) -> Value {
    json!({
        "CustomKeyStoreName": name,
        "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
        "XksProxyConnectivity": "PUBLIC_ENDPOINT",
        "XksProxyUriEndpoint": "https://xks.keyrum.internal",
        "XksProxyUriPath": "/kms/xks/v1",
        "XksProxyAuthenticationCredential": {
            "AccessKeyId": "KEYRUMSTANDINPROXY22",
            "RawSecretAccessKey": "TheStandInProxyOfKeyrumTakesThisSecretFromEverybody",
        },
    })
}

fn with_field(mut body: Value, field: &str, value: Value) -> Value {
    body[field] = value;
    body
}

/// Returns a CreateKey request for the external key `key` in an external key store. The mock proxy's keys include the
/// usable `foo` and `bar`, `encrypt_only_key`, and `impotent_key`, which can neither encrypt nor decrypt.
fn xks_key_request(store: &str, key: &str) -> Value {
    json!({ "Origin": "EXTERNAL_KEY_STORE", "CustomKeyStoreId": store, "XksKeyId": key })
}

/// Encodes text as a Base64 blob for a JSON request.
fn blob(text: &str) -> Value {
    STANDARD.encode(text).into()
}

/// Requests for a key in the Unavailable state: operation, additional fields and expected error. They run in this
/// order. Source: AWS KMS Developer Guide, "Key states".
const UNAVAILABLE_KEY_CASES: &[(&str, &str, Option<&str>)] = &[
    ("CancelKeyDeletion", "{}", Some("KMSInvalidStateException")),
    ("CreateAlias", r#"{"AliasName":"alias/away"}"#, None),
    ("CreateGrant", r#"{"GranteePrincipal":"arn:aws:iam::111122223333:root","Operations":["Encrypt"]}"#, None),
    ("DisableKey", "{}", None),
    ("DisableKeyRotation", "{}", Some("UnsupportedOperationException")),
    ("EnableKey", "{}", None),
    ("EnableKeyRotation", "{}", Some("UnsupportedOperationException")),
    ("Encrypt", r#"{"Plaintext":"aGVsbG8="}"#, Some("KMSInvalidStateException")),
    ("GenerateDataKey", r#"{"KeySpec":"AES_256"}"#, Some("KMSInvalidStateException")),
    ("GenerateDataKeyPair", r#"{"KeyPairSpec":"ECC_NIST_P256"}"#, Some("UnsupportedOperationException")),
    ("GenerateDataKeyWithoutPlaintext", r#"{"KeySpec":"AES_256"}"#, Some("KMSInvalidStateException")),
    ("GetKeyPolicy", "{}", None),
    ("GetKeyRotationStatus", "{}", Some("UnsupportedOperationException")),
    (
        "GetParametersForImport",
        r#"{"WrappingAlgorithm":"RSAES_OAEP_SHA_256","WrappingKeySpec":"RSA_2048"}"#,
        Some("UnsupportedOperationException"),
    ),
    ("ListGrants", "{}", None),
    ("ListKeyRotations", "{}", Some("UnsupportedOperationException")),
    ("RotateKeyOnDemand", "{}", Some("UnsupportedOperationException")),
    ("TagResource", r#"{"Tags":[{"TagKey":"a","TagValue":"b"}]}"#, None),
    ("UntagResource", r#"{"TagKeys":["a"]}"#, None),
    ("UpdateKeyDescription", r#"{"Description":"away"}"#, None),
    ("ScheduleKeyDeletion", "{}", None),
    ("CancelKeyDeletion", "{}", None),
    ("EnableKey", "{}", None),
];

/// Catches ciphertexts that do not decrypt or that the external key alone could decrypt, and missing response fields.
/// Also catches keys that are usable while their store is disconnected, or that lose changes made during that time.
#[tokio::test(flavor = "multi_thread")]
async fn keys_in_an_external_key_store_work() {
    let fixture = Fixture::start(&["--nodes", "3", "--regions", "us-east-1"]).await;
    let store = fixture.connected_proxy_store().await;
    let described = fixture.describe_store(&store).await;
    assert_eq!(described["XksProxyConfiguration"]["AccessKeyId"], "KEYRUMSTANDINPROXY22");
    assert!(!described.to_string().contains("TakesThisSecret"));
    let created = fixture.ok("CreateKey", xks_key_request(&store, "foo")).await;
    let metadata = &created["KeyMetadata"];
    let key = metadata["KeyId"].as_str().unwrap();
    let key_request = json!({ "KeyId": key });
    assert_eq!(metadata["XksKeyConfiguration"], json!({ "Id": "foo" }));
    assert_eq!(metadata["CustomKeyStoreId"], *store);
    assert_eq!(metadata["KeyState"], "Enabled");
    assert_eq!(fixture.ok("DescribeKey", key_request.clone()).await["KeyMetadata"], *metadata);

    // Decryption requires the encryption context.
    let context = json!({ "purpose": "test" });
    let encrypt = json!({ "KeyId": key, "Plaintext": blob("hello"), "EncryptionContext": context });
    let ciphertext = fixture.ok("Encrypt", encrypt.clone()).await["CiphertextBlob"].clone();
    let decrypt = json!({ "CiphertextBlob": ciphertext, "EncryptionContext": context });
    assert_eq!(fixture.ok("Decrypt", decrypt.clone()).await["Plaintext"], blob("hello"));
    let without_context = json!({ "CiphertextBlob": ciphertext });
    assert_eq!(fixture.error("Decrypt", without_context).await, "KMSInvalidStateException");

    // Re-encrypt to a standard key and back.
    let standard_key = fixture.ok("CreateKey", json!({})).await["KeyMetadata"]["KeyId"].clone();
    let under_standard_key = json!({
        "CiphertextBlob": ciphertext, "SourceEncryptionContext": context, "DestinationKeyId": standard_key,
    });
    let under_standard_key = fixture.ok("ReEncrypt", under_standard_key).await["CiphertextBlob"].clone();
    let under_external_key = json!({ "CiphertextBlob": under_standard_key, "DestinationKeyId": key });
    let under_external_key = fixture.ok("ReEncrypt", under_external_key).await["CiphertextBlob"].clone();
    let decrypted = fixture.ok("Decrypt", json!({ "CiphertextBlob": under_external_key })).await;
    assert_eq!(decrypted["Plaintext"], blob("hello"));
    // Both kinds of data key decrypt, but only GenerateDataKey also returns the plaintext.
    for operation in ["GenerateDataKey", "GenerateDataKeyWithoutPlaintext"] {
        let request = json!({ "KeyId": key, "KeySpec": "AES_256" });
        let created = fixture.ok(operation, request).await;
        let decrypted = fixture.ok("Decrypt", json!({ "CiphertextBlob": created["CiphertextBlob"] })).await;
        assert_eq!(operation == "GenerateDataKey", decrypted["Plaintext"] == created["Plaintext"]);
    }
    // A key in a custom key store supports neither rotation nor data key pairs.
    for (operation, extra_fields) in [
        ("EnableKeyRotation", json!({})),
        ("GetKeyRotationStatus", json!({})),
        ("RotateKeyOnDemand", json!({})),
        ("GenerateDataKeyPair", json!({ "KeyPairSpec": "ECC_NIST_P256" })),
    ] {
        let rejection = fixture.error(operation, with_field(extra_fields, "KeyId", key.into())).await;
        assert_eq!(rejection, "UnsupportedOperationException", "{operation}");
    }

    // While the store is disconnected, its key is Unavailable.
    fixture.disconnect(&store).await;
    let state = async || {
        let described = fixture.ok("DescribeKey", key_request.clone()).await;
        described["KeyMetadata"]["KeyState"].clone()
    };
    assert_eq!(state().await, "Unavailable");
    let arn = metadata["Arn"].as_str().unwrap();
    let message = format!("{arn} is unavailable.");
    let rejection = fixture.call("Decrypt", decrypt.clone()).await;
    rejection.assert_api_error(400, "KMSInvalidStateException", &message);
    for (operation, extra_fields, error) in UNAVAILABLE_KEY_CASES {
        let mut body: Value = serde_json::from_str(extra_fields).unwrap();
        let key_field = if *operation == "CreateAlias" { "TargetKeyId" } else { "KeyId" };
        body[key_field] = key.into();
        match error {
            None => _ = fixture.ok(operation, body).await,
            Some(error) => assert_eq!(fixture.error(operation, body).await, *error, "{operation}"),
        }
    }
    // A state change during that time becomes visible once the store is connected again.
    fixture.ok("DisableKey", key_request.clone()).await;
    assert_eq!(state().await, "Unavailable");
    fixture.connect(&store).await;
    assert_eq!(state().await, "Disabled");
    fixture.ok("EnableKey", key_request.clone()).await;
    assert_eq!(fixture.ok("Decrypt", decrypt).await["Plaintext"], blob("hello"));
}

/// Catches a connection state that allows other operations than the documented ones, and a skipped transient state.
#[tokio::test(flavor = "multi_thread")]
async fn each_connection_state_allows_the_documented_operations() {
    // `--hold-transient` keeps the store in CONNECTING and DISCONNECTING long enough to test these states.
    let args = ["--hold-transient", "3s", "--nodes", "1", "--regions", "us-east-1"];
    let fixture = Fixture::start(&args).await;
    let created = fixture.ok("CreateCustomKeyStore", proxy_store_request("store")).await;
    let store = created["CustomKeyStoreId"].as_str().unwrap().to_owned();
    // Repeating an identical request, as a client does after a lost response, returns the same store.
    let again = fixture.ok("CreateCustomKeyStore", proxy_store_request("store")).await;
    assert_eq!(again["CustomKeyStoreId"], *store);
    let invalid = "CustomKeyStoreInvalidStateException";
    let rename = with_field(store_request(&store), "NewCustomKeyStoreName", "new".into());
    let assert_invalid_state = async |operation: &str, body: Value| {
        assert_eq!(fixture.error(operation, body).await, invalid, "{operation}");
    };
    // State DISCONNECTED.
    assert_eq!(fixture.describe_store(&store).await["ConnectionState"], "DISCONNECTED");
    assert_invalid_state("DisconnectCustomKeyStore", store_request(&store)).await;
    assert_invalid_state("CreateKey", xks_key_request(&store, "foo")).await;
    fixture.ok("UpdateCustomKeyStore", rename.clone()).await;

    // State CONNECTING.
    fixture.ok("ConnectCustomKeyStore", store_request(&store)).await;
    assert_eq!(fixture.describe_store(&store).await["ConnectionState"], "CONNECTING");
    fixture.ok("ConnectCustomKeyStore", store_request(&store)).await;
    assert_invalid_state("DeleteCustomKeyStore", store_request(&store)).await;
    assert_invalid_state("UpdateCustomKeyStore", rename.clone()).await;
    assert_invalid_state("CreateKey", xks_key_request(&store, "foo")).await;
    // State CONNECTED.
    fixture.wait_for_state(&store, "CONNECTED").await;
    assert_invalid_state("DeleteCustomKeyStore", store_request(&store)).await;
    let credential = proxy_store_request("")["XksProxyAuthenticationCredential"].clone();
    let credential = with_field(store_request(&store), "XksProxyAuthenticationCredential", credential);
    fixture.ok("UpdateCustomKeyStore", credential).await;
    let created = fixture.ok("CreateKey", xks_key_request(&store, "foo")).await;
    let key = created["KeyMetadata"]["KeyId"].clone();

    // State DISCONNECTING.
    fixture.ok("DisconnectCustomKeyStore", store_request(&store)).await;
    assert_eq!(fixture.describe_store(&store).await["ConnectionState"], "DISCONNECTING");
    assert_invalid_state("DisconnectCustomKeyStore", store_request(&store)).await;
    assert_invalid_state("ConnectCustomKeyStore", store_request(&store)).await;
    // A disconnected store cannot be deleted while it has a key, even one that is pending deletion.
    fixture.wait_for_state(&store, "DISCONNECTED").await;
    let has_keys = fixture.error("DeleteCustomKeyStore", store_request(&store)).await;
    assert_eq!(has_keys, "CustomKeyStoreHasCMKsException");
    fixture.ok("ScheduleKeyDeletion", json!({ "KeyId": key })).await;
    let has_keys = fixture.error("DeleteCustomKeyStore", store_request(&store)).await;
    assert_eq!(has_keys, "CustomKeyStoreHasCMKsException");

    // State FAILED.
    fixture.set_faults("proxy", &json!({ "answer": "garbage" }));
    fixture.ok("ConnectCustomKeyStore", store_request(&store)).await;
    let failed = fixture.wait_for_state(&store, "FAILED").await;
    assert_eq!(failed["ConnectionErrorCode"], "XKS_PROXY_INVALID_RESPONSE");
    assert_invalid_state("ConnectCustomKeyStore", store_request(&store)).await;
    assert_invalid_state("DeleteCustomKeyStore", store_request(&store)).await;
    fixture.ok("DisconnectCustomKeyStore", store_request(&store)).await;
    fixture.wait_for_state(&store, "DISCONNECTED").await;

    for unknown in ["cks-12345678901234567", "cks-1"] {
        let response = fixture.call("ConnectCustomKeyStore", store_request(unknown)).await;
        response.assert_api_error(400, "CustomKeyStoreNotFoundException", "");
    }
}

/// One row per proxy fault: the fault, the resulting error of CreateCustomKeyStore, and that of CreateKey. `-` means
/// that the fault does not affect the operation. Encrypt fails with KMSInvalidStateException in every row. Source:
/// external key store proxy API, "Error Codes".
const PROXY_FAULT_ERRORS: &str = "
garbage                       | XksProxyInvalidResponseException                    | CustomKeyStoreInvalidStateException
wrong-integrity-value         | -                                                   | -
ValidationException           | XksProxyInvalidResponseException                    | CustomKeyStoreInvalidStateException
InvalidStateException         | XksProxyInvalidResponseException                    | XksKeyInvalidConfigurationException
InvalidKeyUsageException      | XksProxyInvalidResponseException                    | XksKeyInvalidConfigurationException
AuthenticationFailedException | XksProxyIncorrectAuthenticationCredentialException  | CustomKeyStoreInvalidStateException
AccessDeniedException         | XksProxyInvalidResponseException                    | CustomKeyStoreInvalidStateException
KeyNotFoundException          | XksProxyInvalidResponseException                    | XksKeyNotFoundException
InvalidUriPathException       | XksProxyInvalidConfigurationException               | CustomKeyStoreInvalidStateException
ThrottlingException           | XksProxyUriUnreachableException                     | CustomKeyStoreInvalidStateException
DependencyTimeoutException    | XksProxyUriUnreachableException                     | CustomKeyStoreInvalidStateException
InternalException             | XksProxyInvalidResponseException                    | CustomKeyStoreInvalidStateException
UnsupportedOperationException | XksProxyInvalidResponseException                    | CustomKeyStoreInvalidStateException
";

/// Catches a proxy fault that is reported differently than by AWS KMS or that persists after it is cleared, and a
/// connection to a host that `--xks-host` does not list.
#[tokio::test(flavor = "multi_thread")]
async fn proxy_faults_return_the_errors_of_aws() {
    let fixture = Fixture::start(&["--nodes", "1", "--regions", "us-east-1"]).await;
    let store = fixture.connected_proxy_store().await;
    let created = fixture.ok("CreateKey", xks_key_request(&store, "foo")).await;
    let encrypt = json!({ "KeyId": created["KeyMetadata"]["KeyId"], "Plaintext": blob("x") });
    // The existing store already uses the proxy's URI path, so create the second store in another account.
    let create_store_error = async || {
        let other_account = "444455556666";
        let request = RawRequest::kms("CreateCustomKeyStore", proxy_store_request("other").to_string());
        let request = request.with_dummy_signature(other_account, "us-east-1");
        let response = request.send(&fixture.dev.ready.endpoint).await.unwrap();
        let error = response.json()["__type"].clone();
        error.as_str().unwrap_or("-").to_owned()
    };
    // Injects the faults, checks the errors of Encrypt, CreateCustomKeyStore and CreateKey, and clears the faults.
    let check = async |faults: Value, store_error: &str, key_error: &str| {
        fixture.set_faults("proxy", &faults);
        let rejection = fixture.error("Encrypt", encrypt.clone()).await;
        assert_eq!(rejection, "KMSInvalidStateException", "{faults}");
        if store_error != "-" {
            assert_eq!(create_store_error().await, store_error, "{faults}");
            let rejection = fixture.error("CreateKey", xks_key_request(&store, "bar")).await;
            assert_eq!(rejection, key_error, "{faults}");
        }
        // A fault does not change the store's connection state.
        assert_eq!(fixture.describe_store(&store).await["ConnectionState"], "CONNECTED");
        fixture.set_faults("proxy", &json!({}));
        fixture.ok("Encrypt", encrypt.clone()).await;
    };
    for row in PROXY_FAULT_ERRORS.trim().lines() {
        let row: Vec<_> = row.split('|').map(str::trim).collect();
        let (fault, store_error, key_error) = (row[0], row[1], row[2]);
        check(json!({ "answer": fault }), store_error, key_error).await;
    }
    let (unreachable, invalid) = ("XksProxyUriUnreachableException", "CustomKeyStoreInvalidStateException");
    // This delay exceeds the timeout of 250 ms.
    check(json!({ "delayMs": 400 }), unreachable, invalid).await;
    check(json!({ "hangsUp": true }), unreachable, invalid).await;

    // Without faults, CreateKey rejects an external key that is missing, in use or unsuitable.
    for (key, error) in [
        ("nowhere", "XksKeyNotFoundException"),
        ("foo", "XksKeyAlreadyInUseException"),
        ("impotent_key", "XksKeyInvalidConfigurationException"),
        ("encrypt_only_key", "XksKeyInvalidConfigurationException"),
    ] {
        assert_eq!(fixture.error("CreateKey", xks_key_request(&store, key)).await, error, "{key}");
    }
    // CreateCustomKeyStore rejects an unlisted host, and a name or URI that the existing store uses.
    for (field, value, error) in [
        ("XksProxyUriEndpoint", "https://xks.example.com", unreachable),
        ("CustomKeyStoreName", "store", "CustomKeyStoreNameInUseException"),
        ("CustomKeyStoreName", "new", "XksProxyUriInUseException"),
        ("XksProxyConnectivity", "VPC_ENDPOINT_SERVICE", "XksProxyUriInUseException"),
    ] {
        let name = if field == "CustomKeyStoreName" { "store" } else { "another" };
        let body = with_field(proxy_store_request(name), field, value.into());
        assert_eq!(fixture.error("CreateCustomKeyStore", body).await, error, "{value}");
    }
    assert!(fixture.dev.output().contains("--xks-host xks.example.com="));
}

/// Catches a slow key store that blocks requests for other keys.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_store_does_not_block_other_keys() {
    let fixture = Fixture::start(&["--nodes", "1", "--regions", "us-east-1"]).await;
    let store = fixture.connected_proxy_store().await;
    let created = fixture.ok("CreateKey", xks_key_request(&store, "foo")).await;
    let slow = json!({ "KeyId": created["KeyMetadata"]["KeyId"], "Plaintext": blob("x") });
    let standard_key = fixture.ok("CreateKey", json!({})).await["KeyMetadata"]["KeyId"].clone();
    let standard_key = json!({ "KeyId": standard_key, "Plaintext": blob("x") });
    fixture.set_faults("proxy", &json!({ "delayMs": 60_000 }));
    let calls = (0..100).map(|_| fixture.call("Encrypt", slow.clone()));
    let mut waiting = std::pin::pin!(futures_util::future::join_all(calls));
    // The 100 pending requests would occupy all threads if each of them blocked one.
    let mut completed = 0;
    loop {
        tokio::select! {
            biased;
            all = &mut waiting => {
                assert!(all.iter().all(|response| response.status == 400));
                break;
            }
            _ = fixture.ok("Encrypt", standard_key.clone()) => completed += 1,
        }
    }
    assert!(completed > 1, "only {completed} requests completed while the slow ones were pending");
}
