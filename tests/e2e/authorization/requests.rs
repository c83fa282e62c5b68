//! Prepares a valid request for each operation, with new keys for that request, so that only authorization can make it
//! fail.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use keyrum_tests::requests::{KeyKind, WRAPPING_ALGORITHM, import_request, input_source, request};
use keyrum_tests::wait;
use serde_json::{Value, json};

use crate::authorization::callers::{ApiResult, Caller, OWNER_ACCOUNT, RegionClient, key_statement, policy};

/// The clients for both Regions of a test cluster, and the administrator who creates the keys, aliases and grants that
/// requests need.
pub(crate) struct Fixture {
    /// The client for the Region in which the keys are created and the requests run.
    pub(crate) client: RegionClient,
    /// The client for the Region to which keys are replicated.
    pub(crate) other_region_client: RegionClient,
    /// A user who may do anything with every key, because each key policy names this user.
    pub(crate) admin: Caller,
    alias_count: AtomicU32,
}

/// A request that is ready to send. `resources` maps the resource names of the TSV tables, such as `key` and `alias`,
/// to ARNs.
#[derive(Debug)]
pub(crate) struct PreparedRequest {
    pub(crate) operation: String,
    pub(crate) body: Value,
    pub(crate) resources: BTreeMap<&'static str, String>,
}

/// The key policies and grants to set up for a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeySetup {
    /// Statements of the key's policy, in addition to the administrator's statement.
    pub(crate) key_statements: Vec<Value>,
    /// Statements of the second key's policy. For UpdatePrimaryRegion, the second key is the replica in the other
    /// Region.
    pub(crate) second_key_statements: Vec<Value>,
    /// The principal, if any, that gets a grant for all operations that can be granted on the key.
    pub(crate) grantee: Option<String>,
    /// Whether the request includes the grant tokens.
    pub(crate) with_token: bool,
}

/// A placeholder for the key that a denied request would have created.
const NEW_KEY_PLACEHOLDER: &str = "key/NEW";

/// Replaces the random key ID in an error message with [`NEW_KEY_PLACEHOLDER`].
pub(crate) fn mask_new_key_id(response: ApiResult) -> ApiResult {
    response.map_err(|(code, message)| {
        let (before, rest) = message.split_once("key/").expect("the message names a key");
        let (_, after) = rest.split_once(' ').expect("a reason follows the key's ARN");
        (code, format!("{before}{NEW_KEY_PLACEHOLDER} {after}"))
    })
}

pub(crate) fn as_string(value: &Value) -> String {
    value.as_str().expect("the value is a string").to_owned()
}

/// Returns the operations that a grant can allow on a key with this usage.
pub(crate) fn grantable_operations(usage: &str) -> Vec<&'static str> {
    let specific: &[&str] = match usage {
        "ENCRYPT_DECRYPT" => &[
            "Encrypt",
            "Decrypt",
            "GenerateDataKey",
            "GenerateDataKeyWithoutPlaintext",
            "GenerateDataKeyPair",
            "GenerateDataKeyPairWithoutPlaintext",
            "ReEncryptFrom",
            "ReEncryptTo",
        ],
        "SIGN_VERIFY" => &["Sign", "Verify", "GetPublicKey"],
        "GENERATE_VERIFY_MAC" => &["GenerateMac", "VerifyMac"],
        "KEY_AGREEMENT" => &["DeriveSharedSecret", "GetPublicKey"],
        _ => &["Encapsulate", "Decapsulate", "GetPublicKey"],
    };
    [specific, &["CreateGrant", "DescribeKey", "RetireGrant"]].concat()
}

/// Returns the key policy statement that delegates access control to the IAM policies of the key's account.
pub(crate) fn root_statement() -> Value {
    let root = format!("arn:aws:iam::{OWNER_ACCOUNT}:root");
    key_statement("Allow", &root, &["kms:*".to_owned()])
}

impl Fixture {
    pub(crate) fn new(client: RegionClient, other_region_client: RegionClient, admin: Caller) -> Self {
        let alias_count = AtomicU32::new(0);
        Self { client, other_region_client, admin, alias_count }
    }

    /// Returns a key policy with these statements and one that allows the administrator everything.
    pub(crate) fn key_policy(&self, statements: &[Value]) -> String {
        let admin = key_statement("Allow", &self.admin.arn, &["kms:*".to_owned()]);
        policy(&[&[admin], statements].concat())
    }

    pub(crate) fn next_alias_name(&self) -> String {
        format!("alias/made-{}", self.alias_count.fetch_add(1, Ordering::Relaxed))
    }

    /// Sends a request as the administrator, which must succeed.
    pub(crate) async fn ok(&self, operation: &str, body: Value) -> Value {
        self.client.ok(&self.admin, operation, body).await
    }

    /// Creates a key that suits the operation, with additional policy statements, and returns its ARN.
    pub(crate) async fn new_key(&self, operation: &str, statements: &[Value]) -> String {
        let multi_region = ["ReplicateKey", "UpdatePrimaryRegion"].contains(&operation);
        let mut body = KeyKind::for_operation(operation).create_request(multi_region);
        body["Policy"] = self.key_policy(statements).into();
        as_string(&self.ok("CreateKey", body).await["KeyMetadata"]["Arn"])
    }

    /// Replicates a key to the second Region, waits until both keys are enabled, and returns the replica's ARN.
    pub(crate) async fn new_replica(&self, key: &str, statements: &[Value]) -> String {
        let replica_region = self.other_region_client.region;
        let body = json!({"KeyId": key, "ReplicaRegion": replica_region, "Policy": self.key_policy(statements)});
        let replicated = self.ok("ReplicateKey", body).await;
        let replica = as_string(&replicated["ReplicaKeyMetadata"]["Arn"]);
        for (client, arn) in [(&self.other_region_client, &replica), (&self.client, &key.to_owned())] {
            wait::until_true("Enabled key", wait::LONG, async || {
                let body = json!({"KeyId": arn});
                let described = client.call_once(&self.admin, "DescribeKey", &body).await;
                described.is_ok_and(|described| described["KeyMetadata"]["KeyState"] == "Enabled")
            })
            .await;
        }
        replica
    }

    pub(crate) async fn new_grant(&self, key: &str, grantee: &str, operations: &[&str]) -> Value {
        let body = json!({"KeyId": key, "GranteePrincipal": grantee, "Operations": operations});
        self.ok("CreateGrant", body).await
    }

    pub(crate) async fn new_alias(&self, target: &str) -> String {
        let name = self.next_alias_name();
        let body = json!({"AliasName": name, "TargetKeyId": target});
        self.ok("CreateAlias", body).await;
        name
    }

    /// Calls an operation on a key as the administrator, and returns the response.
    async fn call_on(&self, operation: &str, key: &str) -> Value {
        self.ok(operation, request(operation, key, json!({}))).await
    }

    pub(crate) async fn ciphertext(&self, key: &str) -> Value {
        self.call_on("Encrypt", key).await["CiphertextBlob"].clone()
    }

    /// Returns the body of a valid ImportKeyMaterial request for the key.
    async fn import_request(&self, key: &str) -> Value {
        let parameters = self.call_on("GetParametersForImport", key).await;
        import_request(key, &parameters, WRAPPING_ALGORITHM, &[5; 32])
    }

    fn arn(&self, name: &str) -> String {
        format!("arn:aws:kms:{}:{OWNER_ACCOUNT}:{name}", self.client.region)
    }

    /// Creates the resources for a table row, such as `Decrypt (no KeyId)`, and returns the row's request.
    pub(crate) async fn prepare(&self, row: &str, setup: &KeySetup) -> PreparedRequest {
        let operation = row.split(' ').next().expect("the row starts with an operation").to_owned();
        let mut resources = BTreeMap::from([
            ("*", "*".to_owned()),
            ("new key", self.arn(NEW_KEY_PLACEHOLDER)),
            ("principal", self.admin.arn.clone()),
        ]);
        let without_key = ["CreateKey", "GenerateRandom", "ListKeys", "ListRetirableGrants"];
        if without_key.contains(&&*operation) || row == "ListAliases" {
            let members = match row {
                "CreateKey (tags)" => json!({"Tags": [{"TagKey": "a", "TagValue": "b"}]}),
                "ListAliases" => json!({"KeyId": null}),
                "ListRetirableGrants" => json!({"RetiringPrincipal": self.admin.arn}),
                _ => json!({}),
            };
            let body = request(&operation, "", members);
            return PreparedRequest { operation, body, resources };
        }
        // Create the keys. `replica` is the ARN that a replica of the key would have, and `there` is an existing
        // replica.
        let key = self.new_key(&operation, &setup.key_statements).await;
        resources.insert("key", key.clone());
        let replica_arn = key.replace(self.client.region, self.other_region_client.region);
        resources.insert("replica", replica_arn);
        if ["ReEncrypt", "UpdateAlias"].contains(&&*operation) {
            let second = self.new_key(&operation, &setup.second_key_statements).await;
            resources.insert("second", second);
        }
        if operation == "UpdatePrimaryRegion" {
            resources.insert("there", self.new_replica(&key, &setup.second_key_statements).await);
        }
        // A key without material accepts no grants, so import material first.
        let kind = KeyKind::for_operation(&operation);
        let needs_material_for_grant = setup.grantee.is_some() && kind.imported;
        if needs_material_for_grant || operation == "DeleteImportedKeyMaterial" {
            let import = self.import_request(&key).await;
            self.ok("ImportKeyMaterial", import).await;
        }
        // Create the grants. The grant on `key` comes last, so it remains in `granted` for RetireGrant.
        let mut granted = Value::Null;
        let mut tokens = Vec::new();
        if let Some(grantee) = &setup.grantee {
            for resource in ["second", "key"] {
                if let Some(key) = resources.get(resource) {
                    granted = self.new_grant(key, grantee, &grantable_operations(kind.usage)).await;
                    tokens.push(granted["GrantToken"].clone());
                }
            }
        }
        let mut body = self.request_body(&operation, row, &key, &mut resources).await;
        match (&*operation, setup.with_token) {
            ("RetireGrant", true) => body = json!({"GrantToken": granted["GrantToken"]}),
            ("RetireGrant", false) if setup.grantee.is_some() => {
                body["GrantId"] = granted["GrantId"].clone();
            }
            (_, true) => body["GrantTokens"] = tokens.into(),
            (_, false) => {}
        }
        PreparedRequest { operation, body, resources }
    }

    /// Returns the request body for a table row, after any setup that the operation needs. Adds the request's alias, if
    /// any, to `resources`.
    async fn request_body(
        &self,
        operation: &str,
        row: &str,
        key: &str,
        resources: &mut BTreeMap<&'static str, String>,
    ) -> Value {
        let second = resources.get("second").cloned().unwrap_or_default();
        let mut record_alias = |name: &str| _ = resources.insert("alias", self.arn(name));
        let members = match row {
            "CancelKeyDeletion" => {
                self.call_on("ScheduleKeyDeletion", key).await;
                json!({})
            }
            "CreateAlias" => {
                let name = self.next_alias_name();
                record_alias(&name);
                json!({"AliasName": name})
            }
            "DeleteAlias" => {
                let name = self.new_alias(key).await;
                record_alias(&name);
                json!({"AliasName": name})
            }
            "UpdateAlias" => {
                let name = self.new_alias(key).await;
                record_alias(&name);
                json!({"AliasName": name, "TargetKeyId": second})
            }
            "CreateGrant" => json!({"GranteePrincipal": self.admin.arn, "Operations": ["Encrypt"]}),
            "Decrypt (no KeyId)" => json!({"KeyId": null}),
            "ReEncrypt" => json!({"DestinationKeyId": second}),
            "ReEncrypt (no SourceKeyId)" => {
                json!({"SourceKeyId": null, "DestinationKeyId": second})
            }
            "EnableKey" => {
                self.call_on("DisableKey", key).await;
                json!({})
            }
            "ImportKeyMaterial" => self.import_request(key).await,
            "PutKeyPolicy" => {
                json!({"Policy": self.key_policy(&[]), "BypassPolicyLockoutSafetyCheck": true})
            }
            "ReplicateKey" => json!({"ReplicaRegion": self.other_region_client.region}),
            "ReplicateKey (tags)" => json!({
                "ReplicaRegion": self.other_region_client.region,
                "Tags": [{"TagKey": "a", "TagValue": "b"}],
            }),
            "UpdatePrimaryRegion" => json!({"PrimaryRegion": self.other_region_client.region}),
            "RetireGrant" | "RevokeGrant" => {
                let granted = self.new_grant(key, &self.admin.arn, &["Encrypt"]).await;
                json!({"GrantId": granted["GrantId"]})
            }
            _ => json!({}),
        };
        let mut body = request(operation, key, members);
        // Some operations need another operation's output, such as a ciphertext for Decrypt.
        if let Some((source, member)) = input_source(operation) {
            body[member] = self.call_on(source, key).await[member].clone();
        }
        body
    }
}
