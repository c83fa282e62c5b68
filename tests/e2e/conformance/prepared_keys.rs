//! Prepares keys of each kind with the ciphertexts, aliases and grants that a valid request for any operation needs.

use keyrum_tests::import::openssl_fixture;
use keyrum_tests::requests::{self, KINDS, KeyKind, SYMMETRIC, WRAPPING_ALGORITHM, input_source, request};
use serde_json::{Value, json};

use crate::conformance::client::KmsClient;

/// The value of a `multi_region` parameter that selects a single-Region key.
pub(crate) const SINGLE_REGION: bool = false;
/// The value of a `multi_region` parameter that selects a multi-Region key.
pub(crate) const MULTI_REGION: bool = true;

/// An RSA key for encryption.
pub(crate) const RSA_ENCRYPTION: KeyKind = KINDS[1];
/// A P-256 key for signing.
pub(crate) const SIGNING: KeyKind = KINDS[2];
/// A P-256 key for key agreement.
pub(crate) const KEY_AGREEMENT: KeyKind = KINDS[3];
/// An ML-KEM key for encapsulation.
pub(crate) const ENCAPSULATION: KeyKind = KINDS[4];

/// A key in one Region, with the inputs for every operation. The inputs are created while the key is enabled, so they
/// are available in any later key state.
#[derive(Debug, Clone)]
pub(crate) struct PreparedKey {
    pub(crate) kind: KeyKind,
    pub(crate) id: String,
    pub(crate) arn: String,
    /// An output of the key that another operation accepts: a ciphertext, signature, MAC or public key, depending on
    /// the usage.
    sample_output: Value,
    /// An ImportKeyMaterial request that imports the key's material again, or null if the key is not imported.
    reimport_request: Value,
    /// Another key with the same spec and usage, whose state does not change.
    twin_key: String,
    /// A symmetric key whose state does not change. `other_ciphertext` is one of its ciphertexts.
    pub(crate) other_key: String,
    other_ciphertext: Value,
    policy: String,
    /// An alias of the key, an alias of the twin key, and an unused alias name.
    aliases: [String; 3],
    /// The IDs of two grants, one to retire and one to revoke.
    grants: [String; 2],
}

/// Creates a key without aliases, grants or imported material, and returns its ID.
pub(crate) async fn new_key(kms: &KmsClient, kind: KeyKind, multi_region: bool) -> String {
    let created = kms.ok("CreateKey", kind.create_request(multi_region)).await;
    let id = created["KeyMetadata"]["KeyId"].as_str();
    id.expect("a key has an id").to_owned()
}

/// Returns an ImportKeyMaterial request that imports `material` without an expiration date.
pub(crate) async fn import_request(kms: &KmsClient, id: &str, spec: &str, material: &[u8]) -> Value {
    let algorithm = wrapping_algorithm(spec);
    let body = request("GetParametersForImport", id, json!({"WrappingAlgorithm": algorithm}));
    let parameters = kms.ok("GetParametersForImport", body).await;
    requests::import_request(id, &parameters, algorithm, material)
}

/// Returns an algorithm that can wrap the material of this key spec.
fn wrapping_algorithm(spec: &str) -> &'static str {
    if spec.starts_with("RSA_") { "RSA_AES_KEY_WRAP_SHA_256" } else { WRAPPING_ALGORITHM }
}

/// Returns the material to import into a key of this spec.
fn test_material(spec: &str) -> Vec<u8> {
    match spec {
        "RSA_2048" => openssl_fixture("rsa2048.pkcs8"),
        "ECC_NIST_P256" => openssl_fixture("p256.pkcs8"),
        _ => vec![5; 32],
    }
}

/// The resources that all prepared keys of one Region share.
pub(crate) struct Fixture {
    pub(crate) kms: KmsClient,
    other_key: String,
    other_ciphertext: Value,
    policy: String,
    alias_count: std::cell::Cell<u32>,
}

/// A newly created key, before [`Fixture::prepare`] gives it aliases and grants in a Region.
#[derive(Debug, Clone)]
pub(crate) struct FreshKey {
    pub(crate) kind: KeyKind,
    pub(crate) id: String,
    sample_output: Value,
    reimport_request: Value,
}

impl FreshKey {
    /// Creates an enabled key, and imports its material if necessary.
    pub(crate) async fn new(kms: &KmsClient, kind: KeyKind, multi_region: bool) -> Self {
        let id = new_key(kms, kind, multi_region).await;
        let mut reimport_request = Value::Null;
        if kind.imported {
            reimport_request = import_request(kms, &id, kind.spec, &test_material(kind.spec)).await;
            kms.ok("ImportKeyMaterial", reimport_request.clone()).await;
            if kind.is_symmetric() {
                // Import a second version, so that RotateKeyOnDemand has material to rotate to.
                let mut second = import_request(kms, &id, kind.spec, &[6; 32]).await;
                second["ImportType"] = "NEW_KEY_MATERIAL".into();
                kms.ok("ImportKeyMaterial", second).await;
            }
        }
        let sample_output = sample_output_of(kms, kind, &id).await;
        Self { kind, id, sample_output, reimport_request }
    }
    /// Imports the key's material into its replica in the Region of `kms`.
    pub(crate) async fn import_in(&mut self, kms: &KmsClient) {
        let spec = self.kind.spec;
        self.reimport_request = import_request(kms, &self.id, spec, &test_material(spec)).await;
        kms.ok("ImportKeyMaterial", self.reimport_request.clone()).await;
    }
}

/// Returns an output of the key that the matching operation accepts, such as a ciphertext for Decrypt.
async fn sample_output_of(kms: &KmsClient, kind: KeyKind, id: &str) -> Value {
    let (operation, member) = kind.output();
    let mut body = request(operation, id, json!({}));
    if operation == "Encrypt" {
        body["EncryptionAlgorithm"] = kind.encryption_algorithm().into();
    }
    kms.ok(operation, body).await[member].clone()
}

/// A well-formed grant ID that no grant has.
pub(crate) const UNKNOWN_GRANT_ID: &str = "0000000000000000000000000000000000000000000000000000000000000000";

/// Returns a CreateGrant request that is valid for every kind of key. The grantee is the key's own account.
fn grant_request(arn: &str) -> Value {
    let account = arn.split(':').nth(4).expect("an ARN has an account");
    json!({
        "KeyId": arn,
        "GranteePrincipal": format!("arn:aws:iam::{account}:root"),
        "Operations": ["DescribeKey"],
    })
}

impl Fixture {
    pub(crate) async fn new(kms: &KmsClient) -> Self {
        let other_key = new_key(kms, SYMMETRIC, SINGLE_REGION).await;
        let policy = kms.ok("GetKeyPolicy", json!({"KeyId": other_key})).await;
        let policy = policy["Policy"].as_str().expect("every key has a policy").to_owned();
        Self {
            kms: kms.clone(),
            other_ciphertext: sample_output_of(kms, SYMMETRIC, &other_key).await,
            other_key,
            policy,
            alias_count: std::cell::Cell::new(0),
        }
    }

    /// Creates aliases and grants for a key in this fixture's Region. The key may be a replica of a key that was
    /// created in another Region.
    pub(crate) async fn prepare(&self, fresh: &FreshKey, twin_key: &str) -> PreparedKey {
        let mut key = PreparedKey {
            kind: fresh.kind,
            id: fresh.id.clone(),
            arn: self.kms.arn(&format!("key/{}", fresh.id)),
            sample_output: fresh.sample_output.clone(),
            reimport_request: fresh.reimport_request.clone(),
            twin_key: twin_key.to_owned(),
            other_key: self.other_key.clone(),
            other_ciphertext: self.other_ciphertext.clone(),
            policy: self.policy.clone(),
            aliases: Default::default(),
            grants: [UNKNOWN_GRANT_ID, UNKNOWN_GRANT_ID].map(str::to_owned),
        };
        for grant in &mut key.grants {
            // A replica that is still being created accepts no grants.
            if let Ok(granted) = self.kms.call("CreateGrant", &grant_request(&key.arn)).await {
                *grant = granted["GrantId"].as_str().expect("CreateGrant returns an ID").to_owned();
            }
        }
        for name in &mut key.aliases {
            *name = format!("alias/prepared-{}", self.alias_count.get());
            self.alias_count.set(self.alias_count.get() + 1);
        }
        for (name, target) in key.aliases.iter().zip([&key.id, &key.twin_key]) {
            let body = json!({"AliasName": name, "TargetKeyId": target});
            self.kms.ok("CreateAlias", body).await;
        }
        key
    }
}

impl PreparedKey {
    /// Returns the request body for a row of the key state table.
    pub(crate) fn request_body(&self, row: &str) -> Value {
        let algorithm = self.kind.encryption_algorithm();
        let [own_alias, twin_alias, unused_alias] = &self.aliases;
        let members = match row {
            "CreateAlias" => json!({"AliasName": unused_alias}),
            "DeleteAlias" => json!({"AliasName": own_alias}),
            "UpdateAlias" => json!({"AliasName": twin_alias}),
            "Decrypt" | "Encrypt" => json!({"EncryptionAlgorithm": algorithm}),
            "ReEncrypt" => {
                json!({"SourceEncryptionAlgorithm": algorithm, "DestinationKeyId": self.other_key})
            }
            "ReEncrypt destination" => {
                return json!({
                    "CiphertextBlob": self.other_ciphertext,
                    "DestinationKeyId": self.id,
                    "DestinationEncryptionAlgorithm": algorithm,
                });
            }
            "GetParametersForImport" => {
                json!({"WrappingAlgorithm": wrapping_algorithm(self.kind.spec)})
            }
            "ImportKeyMaterial" if self.kind.imported => self.reimport_request.clone(),
            "PutKeyPolicy" => json!({"Policy": self.policy}),
            "ReplicateKey" => json!({"ReplicaRegion": "us-west-2"}),
            "UpdatePrimaryRegion" => json!({"PrimaryRegion": "eu-west-1"}),
            "CreateGrant" => grant_request(&self.arn),
            "ListRetirableGrants" => {
                json!({"RetiringPrincipal": grant_request(&self.arn)["GranteePrincipal"]})
            }
            "RetireGrant" => json!({"KeyId": self.arn, "GrantId": self.grants[0]}),
            "RevokeGrant" => json!({"GrantId": self.grants[1]}),
            _ => json!({}),
        };
        let mut body = request(row, &self.id, members);
        // Some operations consume another operation's output, such as a ciphertext. A key with the wrong usage has no
        // such output, so its request gets a placeholder.
        if let Some((_, member)) = input_source(row) {
            body[member] = if self.kind.usage == KeyKind::for_operation(row).usage {
                self.sample_output.clone()
            } else {
                self.other_ciphertext.clone()
            };
        }
        body
    }
}
