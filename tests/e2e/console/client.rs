//! A second client, with which tests change the cluster while a console page is open.

use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use serde_json::{Value, json};

use super::{ACCOUNT, REGION};

/// Sends JSON requests to the KMS API and to the control API, which injects faults and controls test clusters.
pub(super) struct Client {
    endpoint: String,
    region: &'static str,
}

impl Client {
    /// Returns a client for the default Region of `dev`.
    pub(super) fn of(dev: &Dev) -> Self {
        Self::at(&dev.ready.endpoint, REGION)
    }

    pub(super) fn at(endpoint: &str, region: &'static str) -> Self {
        Self { endpoint: endpoint.to_owned(), region }
    }

    /// Returns the response of a KMS request, or its error.
    pub(super) async fn try_call(&self, operation: &str, input: Value) -> Result<Value, String> {
        let request = RawRequest::kms(operation, input.to_string()).with_dummy_signature(ACCOUNT, self.region);
        let request = request.header("x-keyrum-consistency", "linearizable");
        let response = request.send(&self.endpoint).await.unwrap();
        if response.status.is_success() {
            Ok(serde_json::from_str(&response.text()).unwrap_or_default())
        } else {
            Err(response.text())
        }
    }

    /// Returns the response of a KMS request that must succeed.
    pub(super) async fn call(&self, operation: &str, input: Value) -> Value {
        self.try_call(operation, input).await.unwrap()
    }

    /// Creates a key, and returns its ID.
    pub(super) async fn create_key(&self, input: Value) -> String {
        let key = self.call("CreateKey", input).await;
        key["KeyMetadata"]["KeyId"].as_str().unwrap().to_owned()
    }

    /// Creates a multi-Region key, and returns the key ID. Waits until the only replica, in eu-west-1, is enabled.
    pub(super) async fn create_family(&self) -> String {
        let id = self.create_key(json!({ "MultiRegion": true })).await;
        let replica = json!({ "KeyId": id, "ReplicaRegion": "eu-west-1" });
        self.call("ReplicateKey", replica).await;
        self.control("POST", "settle", json!({})).await;
        id
    }

    /// Returns a key's `KeyMetadata`.
    pub(super) async fn describe(&self, key: &str) -> Value {
        self.call("DescribeKey", json!({ "KeyId": key })).await["KeyMetadata"].take()
    }

    pub(super) async fn policy(&self, key: &str) -> Value {
        let response = self.call("GetKeyPolicy", json!({ "KeyId": key })).await;
        serde_json::from_str(response["Policy"].as_str().unwrap()).unwrap()
    }

    /// Adds a statement that denies Encrypt for the encryption context `env=prod`.
    pub(super) async fn deny_prod_encryption(&self, key: &str, sid: &str) {
        let statement = json!({
            "Sid": sid, "Effect": "Deny", "Principal": "*", "Action": "kms:Encrypt", "Resource": "*",
            "Condition": { "StringEquals": { "kms:EncryptionContext:env": "prod" } },
        });
        self.add_statement(key, statement).await;
    }

    pub(super) async fn add_statement(&self, key: &str, statement: Value) {
        let mut policy = self.policy(key).await;
        policy["Statement"].as_array_mut().unwrap().push(statement);
        let input = json!({ "KeyId": key, "Policy": policy.to_string() });
        self.call("PutKeyPolicy", input).await;
    }

    /// Creates a disconnected key store in the mock HSM, and returns the response. The response contains only the
    /// store's ID, so it also serves as the input of other operations.
    pub(super) async fn create_hsm_store(&self, name: &str, password: &str) -> Value {
        let input = json!({
            "CustomKeyStoreName": name,
            "CloudHsmClusterId": "cluster-keyrumstandin",
            "TrustAnchorCertificate": include_str!("../../../crates/lab/src/workload/kinds/anchor.pem"),
            "KeyStorePassword": password,
        });
        self.call("CreateCustomKeyStore", input).await
    }

    /// Connects or disconnects a key store, and waits until the operation has finished.
    pub(super) async fn switch_store(&self, operation: &str, store: &Value) {
        self.call(operation, store.clone()).await;
        self.control("POST", "settle", json!({})).await;
    }

    /// Sends a request to the control API.
    pub(super) async fn control(&self, method: &'static str, path: &str, body: Value) {
        let mut request = RawRequest::keyrum_route(method, path);
        request.body = body.to_string().into();
        let response = request.send(&self.endpoint).await.unwrap();
        assert!(response.status.is_success(), "{}", response.text());
    }
}

/// Returns the `Sid` of each statement.
pub(super) fn sids(policy: &Value) -> Vec<&str> {
    let statements = policy["Statement"].as_array().unwrap().iter();
    statements.filter_map(|statement| statement["Sid"].as_str()).collect()
}
