//! A *proof* is a request that shows that a key still has the material behind one of its earlier results: Decrypt of a
//! ciphertext, Verify of a signature, VerifyMac of a MAC, or Decapsulate of an encapsulated secret.
//!
//! The history has only fingerprints of these values, so the recorder keeps the proofs beside it.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation::{self, *};
use keyrum_types::{KeyState, account_of};
use serde_json::{Value, json};

use super::panel::{Panel, Question};
use super::{KeyName, key_id};
use crate::state_checks::Finding;
use crate::workload::key_state;

/// A request that must succeed wherever its key is enabled.
pub(crate) struct Proof {
    /// The index of the Region, the account and the ID of the key that produced the result.
    region: usize,
    account: String,
    key: String,
    operation: Operation,
    input: Value,
    /// A member of the response with its value, unless no client has seen that value.
    expected: Option<(&'static str, Value)>,
}

impl Proof {
    /// Returns the proof for the result of a successful call in a Region, if the operation has one.
    pub(crate) fn of(region: usize, operation: &str, input: &Value, response: &Value) -> Option<Self> {
        let known = |member: &'static str, value: &Value| (!value.is_null()).then(|| (member, value.clone()));
        // A member that the call lacks is null, and is removed from the request below.
        let decrypt = |context: &Value, algorithm: &Value| {
            let blob = &response["CiphertextBlob"];
            json!({ "CiphertextBlob": blob, "EncryptionContext": context, "EncryptionAlgorithm": algorithm })
        };
        let decrypt_data_key =
            |blob: &str| json!({ "CiphertextBlob": response[blob], "EncryptionContext": input["EncryptionContext"] });

        let (operation, mut request, expected) = match Operation::from_name(operation)? {
            Encrypt => {
                let request = decrypt(&input["EncryptionContext"], &input["EncryptionAlgorithm"]);
                (Decrypt, request, known("Plaintext", &input["Plaintext"]))
            }
            ReEncrypt => {
                let context = &input["DestinationEncryptionContext"];
                (Decrypt, decrypt(context, &input["DestinationEncryptionAlgorithm"]), None)
            }
            GenerateDataKey | GenerateDataKeyWithoutPlaintext => {
                (Decrypt, decrypt_data_key("CiphertextBlob"), known("Plaintext", &response["Plaintext"]))
            }
            GenerateDataKeyPair | GenerateDataKeyPairWithoutPlaintext => {
                let request = decrypt_data_key("PrivateKeyCiphertextBlob");
                (Decrypt, request, known("Plaintext", &response["PrivateKeyPlaintext"]))
            }
            Sign => {
                let request = json!({
                    "Message": input["Message"],
                    "MessageType": input["MessageType"],
                    "SigningAlgorithm": input["SigningAlgorithm"],
                    "Signature": response["Signature"],
                });
                (Verify, request, Some(("SignatureValid", json!(true))))
            }
            GenerateMac => {
                let request = json!({
                    "Message": input["Message"],
                    "MacAlgorithm": input["MacAlgorithm"],
                    "Mac": response["Mac"],
                });
                (VerifyMac, request, Some(("MacValid", json!(true))))
            }
            Encapsulate => {
                let request = json!({
                    "SharedSecretCiphertextBlob": response["SharedSecretCiphertextBlob"],
                    "EncapsulationAlgorithm": response["EncapsulationAlgorithm"],
                });
                (Decapsulate, request, known("SharedSecret", &response["SharedSecret"]))
            }
            _ => return None,
        };
        request.as_object_mut()?.retain(|_, value| !value.is_null());

        let arn = response["KeyId"].as_str()?;
        let account = account_of(arn)?.to_owned();
        Some(Self { region, account, key: key_id(arn).to_owned(), operation, input: request, expected })
    }

    /// Returns whether a key produced this result, or is a multi-Region key that shares the material.
    fn applies_to(&self, key: &KeyName) -> bool {
        self.account == key.scope.account && (self.region == key.scope.region || self.key.starts_with("mrk-"))
    }

    fn question(&self, key: &KeyName) -> Question {
        key.question(self.operation, self.input.clone())
    }
}

/// Returns whether a key with this metadata is unusable. A deleted key has null.
fn rejects_every_use(metadata: &Value) -> bool {
    use KeyState::*;
    match key_state(metadata) {
        Some(Disabled | PendingDeletion | PendingReplicaDeletion | PendingImport) => true,
        // `Creating` and `Unavailable` may end at any time, and an `Updating` key works.
        Some(Enabled | Creating | Unavailable | Updating) => false,
        None => metadata.is_null(),
    }
}

/// Requires every proof of each enabled key to succeed, and one of each unusable key to fail. `keys` has their
/// metadata, which is null for a deleted key.
pub(super) async fn verify(
    panel: &mut Panel,
    proofs: &[Proof],
    keys: &BTreeMap<KeyName, Value>,
) -> Result<(), Finding> {
    let mut proofs_by_key = BTreeMap::<&str, Vec<&Proof>>::new();
    for proof in proofs {
        proofs_by_key.entry(&proof.key).or_default().push(proof);
    }

    let mut cases = Vec::new();
    for (key, metadata) in keys {
        let is_enabled = key_state(metadata) == Some(KeyState::Enabled);
        let count = if is_enabled { usize::MAX } else { usize::from(rejects_every_use(metadata)) };
        let own = proofs_by_key.get(key.id.as_str()).into_iter().flatten().filter(|proof| proof.applies_to(key));
        cases.extend(own.take(count).map(|proof| (key, *proof, is_enabled)));
    }
    let answers = panel.ask(cases.iter().map(|(key, proof, _)| proof.question(key)).collect()).await?;

    let mut expired = BTreeSet::new();
    for ((key, proof, is_enabled), answer) in cases.into_iter().zip(answers) {
        match (answer.outcome.response(), is_enabled) {
            (Some(_), false) => {
                let state = key_state(&keys[key]).map_or("deleted", KeyState::name);
                return Err(answer.finding(format_args!("succeeded, although the key is {state}")));
            }
            (Some(response), true) => {
                if let Some((member, value)) = &proof.expected
                    && response[*member] != *value
                {
                    return Err(answer.finding(format_args!("returned the wrong {member} for an earlier result")));
                }
            }
            (None, true) if !answer.is_denial() && !expired.contains(key) => {
                // The only excuse is that the key's material has expired since the key was described.
                let again = panel.ask(vec![key.question(DescribeKey, json!({}))]).await?;
                if key_state(&again[0].response()?["KeyMetadata"]) == Some(KeyState::Enabled) {
                    let outcome = &answer.outcome;
                    return Err(answer.finding(format_args!("fails for a result of this enabled key: {outcome}")));
                }
                expired.insert(key);
            }
            (None, _) => {}
        }
    }
    Ok(())
}
