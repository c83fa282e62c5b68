//! The `key-uses` workload: clients use shared keys of every usage, in every Region.
//!
//! A response makes *follow-ups* possible, which any client may send later to any node. For example, Sign is followed
//! by Verify, and Encrypt by Decrypt and ReEncrypt. Some follow-ups get a wrong message or encryption context, and must
//! then fail. The checkers `decryptable` and `verifiable` judge the results.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_types::Operation::{self, *};
use serde_json::{Value, json};

use crate::seeded_rng::SeededRng;
use crate::workload::SharedState;
use crate::workload::client::WorkloadClient;

/// The errors that the state of a key, or a deliberately wrong input, can explain.
pub(crate) const EXPECTED_ERRORS: [&str; 10] = [
    "AccessDeniedException",
    "ConflictException",
    "DisabledException",
    "InvalidCiphertextException",
    "KMSInvalidMacException",
    "KMSInvalidSignatureException",
    "KMSInvalidStateException",
    "LimitExceededException",
    "NotFoundException",
    "UnsupportedOperationException",
];

/// The number of the newest follow-ups that the final reads send to each Region.
const FINAL_FOLLOW_UPS: usize = 10;

/// What a key is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Symmetric,
    PublicEncryption,
    Signing,
    Mac,
    Agreement,
    Encapsulation,
}

/// Consecutive keys of a workload have consecutive purposes, so seven keys cover all of them.
const PURPOSES: [Purpose; 7] = [
    Purpose::Symmetric,
    Purpose::Signing,
    Purpose::Mac,
    Purpose::Symmetric,
    Purpose::Agreement,
    Purpose::Encapsulation,
    Purpose::PublicEncryption,
];

/// The purpose, the spec and the algorithm of one shared key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyType {
    purpose: Purpose,
    spec: &'static str,
    algorithm: &'static str,
}

#[derive(Clone, Copy)]
enum Action {
    Disable,
    Enable,
    GenerateRandom,
    Rotate,
    UseKey,
    FollowUp,
    SpoiledFollowUp,
}

const ACTION_WEIGHTS: &[(Action, u64)] = &[
    (Action::Disable, 2),
    (Action::Enable, 8),
    (Action::GenerateRandom, 3),
    (Action::Rotate, 5),
    (Action::UseKey, 37),
    (Action::FollowUp, 35),
    (Action::SpoiledFollowUp, 10),
];

impl KeyType {
    /// Draws the type of the key that follows the `earlier` ones.
    fn draw(rng: &mut SeededRng, earlier: &[Self]) -> Self {
        let first = earlier.first().and_then(|first| PURPOSES.iter().position(|purpose| *purpose == first.purpose));
        let first = first.unwrap_or_else(|| rng.index(PURPOSES.len()));
        let purpose = PURPOSES[(first + earlier.len()) % PURPOSES.len()];

        // RSA keys are rare, because they are slow to generate.
        let choices: &[_] = match purpose {
            Purpose::Symmetric => &[("SYMMETRIC_DEFAULT", "SYMMETRIC_DEFAULT")],
            Purpose::PublicEncryption => &[("RSA_2048", "RSAES_OAEP_SHA_256")],
            Purpose::Signing => &[
                ("ECC_NIST_P256", "ECDSA_SHA_256"),
                ("ECC_NIST_P384", "ECDSA_SHA_384"),
                ("ECC_SECG_P256K1", "ECDSA_SHA_256"),
                ("ECC_NIST_EDWARDS25519", "ED25519_SHA_512"),
                ("ML_DSA_44", "ML_DSA_SHAKE_256"),
                ("RSA_2048", "RSASSA_PSS_SHA_256"),
            ],
            Purpose::Mac => &[("HMAC_256", "HMAC_SHA_256"), ("HMAC_512", "HMAC_SHA_512")],
            Purpose::Agreement => &[("ECC_NIST_P256", "ECDH"), ("ECC_NIST_P384", "ECDH")],
            Purpose::Encapsulation => &[("ML_KEM_768", "ML_KEM")],
        };
        let (spec, algorithm) = rng.pick(choices);
        Self { purpose, spec, algorithm }
    }

    fn usage(self) -> &'static str {
        match self.purpose {
            Purpose::Symmetric | Purpose::PublicEncryption => "ENCRYPT_DECRYPT",
            Purpose::Signing => "SIGN_VERIFY",
            Purpose::Mac => "GENERATE_VERIFY_MAC",
            Purpose::Agreement => "KEY_AGREEMENT",
            Purpose::Encapsulation => "ENCAPSULATE_DECAPSULATE",
        }
    }
}

/// Chooses the type of the next shared key, and adds it to that key's CreateKey request.
pub(crate) fn choose_key_type(rng: &mut SeededRng, shared: &SharedState, input: &mut Value) {
    let mut key_types = shared.key_types.borrow_mut();
    let key_type = KeyType::draw(rng, &key_types);
    key_types.push(key_type);

    input["KeySpec"] = json!(key_type.spec);
    input["KeyUsage"] = json!(key_type.usage());
}

/// Makes one random call in a random Region.
pub(crate) async fn step(client: &mut WorkloadClient, shared: &SharedState) {
    let region = client.random_region();
    let rng = &mut client.rng;
    let key = rng.index(shared.key_count());
    let id = json!({ "KeyId": shared.key(key) });
    let is_symmetric = shared.key_types.borrow()[key].purpose == Purpose::Symmetric;

    let (operation, input) = match (rng.weighted(ACTION_WEIGHTS), shared.random_follow_up(rng)) {
        (Action::Disable, _) => (DisableKey, id),
        (Action::Enable, _) => (EnableKey, id),
        (Action::GenerateRandom, _) => (GenerateRandom, json!({ "NumberOfBytes": rng.between(16, 64) })),
        (Action::Rotate, _) if is_symmetric => (RotateKeyOnDemand, id),
        (Action::FollowUp, Some(follow_up)) => follow_up,
        // A rejection in the fallback Region would count as a failed operation.
        (Action::SpoiledFollowUp, Some((operation, input))) if client.api.fallback.is_none() => {
            (operation, spoil(input))
        }
        _ => use_of_key(rng, shared, key),
    };

    let outcome = client.call_in(region, operation, input.clone()).await;
    if let Some(response) = outcome.response() {
        for follow_up in follow_ups(&mut client.rng, shared, operation, &input, response) {
            shared.add_follow_up(follow_up);
        }
    }
}

/// Returns a request that uses a key for its purpose.
fn use_of_key(rng: &mut SeededRng, shared: &SharedState, key: usize) -> (Operation, Value) {
    const GET_PUBLIC_KEY_PERCENT: u64 = 20;

    let id = shared.key(key);
    let KeyType { purpose, algorithm, .. } = shared.key_types.borrow()[key];
    // Messages repeat, so that the results of different nodes can be compared.
    let message = STANDARD.encode(format!("message {}", rng.below(3)));
    let plaintext = STANDARD.encode(shared.unique_name("text"));

    match purpose {
        Purpose::Symmetric => {
            let (operation, member, value) = match rng.below(6) {
                0 => (GenerateDataKey, "NumberOfBytes", json!(rng.between(1, 64))),
                1 => (GenerateDataKeyWithoutPlaintext, "KeySpec", json!("AES_256")),
                2 => (GenerateDataKeyPair, "KeyPairSpec", json!("ECC_NIST_P256")),
                3 => (GenerateDataKeyPairWithoutPlaintext, "KeyPairSpec", json!("ECC_NIST_P256")),
                _ => (Encrypt, "Plaintext", json!(plaintext)),
            };
            (operation, json!({ "KeyId": id, member: value, "EncryptionContext": context(rng) }))
        }
        Purpose::Mac => (GenerateMac, json!({ "KeyId": id, "Message": message, "MacAlgorithm": algorithm })),
        Purpose::Agreement => (GetPublicKey, json!({ "KeyId": id })),
        _ if rng.percent(GET_PUBLIC_KEY_PERCENT) => (GetPublicKey, json!({ "KeyId": id })),
        Purpose::PublicEncryption => {
            (Encrypt, json!({ "KeyId": id, "Plaintext": plaintext, "EncryptionAlgorithm": algorithm }))
        }
        Purpose::Signing => (Sign, json!({ "KeyId": id, "Message": message, "SigningAlgorithm": algorithm })),
        Purpose::Encapsulation => (Encapsulate, json!({ "KeyId": id, "EncapsulationAlgorithm": algorithm })),
    }
}

/// Returns an encryption context of up to two pairs.
fn context(rng: &mut SeededRng) -> Value {
    let names = ["tenant", "purpose"].into_iter().take(rng.index(3));
    names.map(|name| (name, rng.below(3).to_string())).collect()
}

/// Returns the requests that a response makes possible.
fn follow_ups(
    rng: &mut SeededRng,
    shared: &SharedState,
    operation: Operation,
    input: &Value,
    response: &Value,
) -> Vec<(Operation, Value)> {
    let request_with = |member: &str| {
        let mut request = input.clone();
        request[member] = response[member].clone();
        request
    };
    let blob = response.get("CiphertextBlob").or(response.get("PrivateKeyCiphertextBlob"));

    match (operation, blob) {
        (Sign, _) => vec![(Verify, request_with("Signature"))],
        (GenerateMac, _) => vec![(VerifyMac, request_with("Mac"))],
        (Encapsulate, _) => vec![(Decapsulate, request_with("SharedSecretCiphertextBlob"))],
        (GetPublicKey, _) if response["KeyUsage"] == "KEY_AGREEMENT" => {
            let mut request = request_with("PublicKey");
            request["KeyAgreementAlgorithm"] = json!("ECDH");
            vec![(DeriveSharedSecret, request)]
        }
        (_, None) => Vec::new(),
        (_, Some(blob)) if input.get("EncryptionAlgorithm").is_some() => {
            let algorithm = &input["EncryptionAlgorithm"];
            vec![(
                Decrypt,
                json!({ "KeyId": input["KeyId"], "CiphertextBlob": blob, "EncryptionAlgorithm": algorithm }),
            )]
        }
        (ReEncrypt, Some(blob)) => {
            let context = &input["DestinationEncryptionContext"];
            vec![(Decrypt, json!({ "CiphertextBlob": blob, "EncryptionContext": context }))]
        }
        (_, Some(blob)) => {
            let key_types = shared.key_types.borrow();
            let symmetric_keys =
                Vec::from_iter((0..shared.key_count()).filter(|key| key_types[*key].purpose == Purpose::Symmetric));
            let re_encryption = json!({
                "CiphertextBlob": blob,
                "SourceEncryptionContext": input["EncryptionContext"],
                "DestinationKeyId": shared.key(rng.pick(&symmetric_keys)),
                "DestinationEncryptionContext": context(rng),
            });
            let decryption = json!({ "CiphertextBlob": blob, "EncryptionContext": input["EncryptionContext"] });
            vec![(Decrypt, decryption), (ReEncrypt, re_encryption)]
        }
    }
}

/// Replaces a follow-up's message or encryption context, if it has one, with a wrong one.
fn spoil(mut input: Value) -> Value {
    if let Some(message) = input.get_mut("Message") {
        *message = json!(STANDARD.encode("forged"));
    }
    for member in ["EncryptionContext", "SourceEncryptionContext"] {
        if let Some(context) = input.get_mut(member) {
            context["tenant"] = json!("forged");
        }
    }
    input
}

/// Uses every key and sends the newest follow-ups, in every Region that the workload calls.
pub(crate) async fn final_reads(client: &mut WorkloadClient, shared: &SharedState) {
    let mut requests = Vec::from_iter(shared.follow_ups.borrow().iter().rev().take(FINAL_FOLLOW_UPS).cloned());
    requests.extend((0..shared.key_count()).map(|key| use_of_key(&mut client.rng, shared, key)));

    let regions = if client.stays_home { client.home..client.home + 1 } else { 0..client.region_count() };
    for region in regions {
        for (operation, input) in &requests {
            client.call_until_definite(region, *operation, input.clone()).await;
        }
    }
}
