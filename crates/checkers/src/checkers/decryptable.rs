//! The `decryptable` checker: every ciphertext decrypts to its original plaintext, in every Region where its key is
//! usable.
//!
//! Ciphertexts and plaintexts are compared by their fingerprints. The `linearizable` checker decides whether an error
//! about a key's state is correct. This checker reports only the errors that no key state or fault can explain: the
//! ciphertext is rejected as invalid for its own key, the key is missing although it was never deleted, or the node
//! fails with an internal error. `durable` reports any other server error that outlasts the faults.
//!
//! An external key store that calls a ciphertext corrupted causes a `KMSInvalidStateException`. A fault of the store can
//! explain that error only until the final reads.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation;
use serde_json::Value;

use super::responses::is_internal_error;
use crate::experiment::{Call, Experiment, Outcome};
use crate::formatting::count;
use crate::model::call_fields::{key_in, key_of, string_field};
use crate::model::is_weak;
use crate::{History, ResultBuilder};

/// The algorithm of a request that names none.
const DEFAULT_ALGORITHM: &str = "SYMMETRIC_DEFAULT";

/// A part of the message with which KMS reports that an external key store cannot decrypt a ciphertext.
const CORRUPTED_IN_KEY_STORE: &str = "the specified ciphertext or encryption context is corrupted";

/// A ciphertext that a call returned, with the parameters of its encryption.
struct Ciphertext<'e> {
    created_by: usize,
    region: &'e str,
    account: &'e str,
    key: String,
    plaintext: Option<&'e Value>,
    context: &'e Value,
    algorithm: &'e str,
}

/// Checks `decryptable`.
pub(crate) fn check(experiment: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("decryptable");
    let known_ciphertexts = ciphertexts(experiment);
    let deleted = [Operation::ScheduleKeyDeletion, Operation::DeleteImportedKeyMaterial]
        .map(|operation| affected_by(experiment, operation));

    let mut tried = BTreeSet::new();
    let mut decrypted = BTreeSet::new();
    let mut broken_keys = BTreeSet::new();
    for (number, call) in experiment.calls.iter().enumerate() {
        let (blob, algorithm_field) = match call.kms_operation() {
            Some(Operation::Decrypt) => (&call.input["CiphertextBlob"], "EncryptionAlgorithm"),
            Some(Operation::ReEncrypt) => (&call.input["CiphertextBlob"], "SourceEncryptionAlgorithm"),
            _ => continue,
        };
        let Some(ciphertext) = blob.as_str().and_then(|blob| known_ciphertexts.get(blob)) else {
            continue;
        };
        let (context, key_field) = match call.kms_operation() {
            Some(Operation::Decrypt) => (&call.input["EncryptionContext"], "KeyId"),
            _ => (&call.input["SourceEncryptionContext"], "SourceKeyId"),
        };

        // Skip a request whose parameters differ from those of the encryption, because it must not succeed. An alias,
        // or an ARN in another Region, may refer to any key.
        let is_its_key = call.input[key_field].is_null()
            || matches!(call.outcome, Outcome::Done(_))
            || key_in(&call.input, key_field, call).is_some_and(|requested_key| requested_key == ciphertext.key);
        let parameters_match = algorithm_of(&call.input, algorithm_field) == ciphertext.algorithm
            && same_context(context, ciphertext.context)
            && is_its_key;
        if !parameters_match {
            let has_context = ciphertext.algorithm == "SYMMETRIC_DEFAULT";
            if call.outcome.response().is_some() && has_context && !same_context(context, ciphertext.context) {
                let made_by = ciphertext.created_by;
                let message = format_args!(
                    "call #{number}: the ciphertext from call #{made_by} decrypts with another encryption context"
                );
                builder.report_violation(message, vec![made_by, number]);
            }
            continue;
        }

        builder.checked(1);
        tried.insert(ciphertext.created_by);
        let calls = vec![ciphertext.created_by, number];
        match &call.outcome {
            Outcome::Done(response) => {
                decrypted.insert(ciphertext.created_by);
                let returned_plaintext = response.get("Plaintext");
                if call.is(Operation::Decrypt)
                    && call.input["Recipient"].is_null()
                    && ciphertext.plaintext.is_some()
                    && returned_plaintext != ciphertext.plaintext
                {
                    builder.report_violation(
                        format_args!(
                            "call #{number}: the ciphertext from call #{} decrypts to the wrong \
                             plaintext",
                            ciphertext.created_by
                        ),
                        calls,
                    );
                }
            }
            Outcome::Refused { error, message } => {
                if let Some(reason) = explain_wrong_error(error, message, call, ciphertext, &deleted) {
                    builder.report_violation(
                        format_args!(
                            "call #{number}: the ciphertext from call #{} {reason}: {error} \
                             {message}",
                            ciphertext.created_by
                        ),
                        calls,
                    );
                }
            }
            Outcome::NotDone(reason) if is_internal_error(call) && broken_keys.insert(&ciphertext.key) => {
                let made_by = ciphertext.created_by;
                let message =
                    format_args!("call #{number}: the ciphertext from call #{made_by} fails to decrypt: {reason}");
                builder.report_violation(message, calls);
            }
            Outcome::NotDone(_) | Outcome::Unknown(_) => {}
        }
    }

    report_lasting_corruption(experiment, &known_ciphertexts, &mut builder);

    if !known_ciphertexts.is_empty() {
        let all = count(known_ciphertexts.len(), "ciphertext", "ciphertexts");
        builder.add_remark(format!("{all}, {} tried, {} decrypted", tried.len(), decrypted.len()));
    }
    builder
}

/// Reports each ciphertext that its key store still calls corrupted in the last of its final reads.
fn report_lasting_corruption(
    experiment: &Experiment,
    known: &BTreeMap<&str, Ciphertext<'_>>,
    builder: &mut ResultBuilder,
) {
    let from_us = experiment.final_reads_from_us.unwrap_or(u64::MAX);
    let mut last_reads = BTreeMap::new();
    for (number, call) in experiment.calls.iter().enumerate().filter(|(_, call)| call.start_us >= from_us) {
        if call.is(Operation::Decrypt)
            && let Some(ciphertext) = call.input["CiphertextBlob"].as_str().and_then(|blob| known.get(blob))
            && same_context(&call.input["EncryptionContext"], ciphertext.context)
        {
            last_reads.insert(ciphertext.created_by, number);
        }
    }

    for (made_by, number) in last_reads {
        if let Outcome::Refused { message, .. } = &experiment.calls[number].outcome
            && message.contains(CORRUPTED_IN_KEY_STORE)
        {
            let message =
                format!("call #{number}: its recovered key store rejects the ciphertext from call #{made_by}");
            builder.report_violation(message, vec![made_by, number]);
        }
    }
}

/// Returns all ciphertexts that successful calls returned, by fingerprint.
fn ciphertexts(experiment: &Experiment) -> BTreeMap<&str, Ciphertext<'_>> {
    let mut known = BTreeMap::<&str, Ciphertext<'_>>::new();
    for (created_by, call) in experiment.calls.iter().enumerate() {
        let Outcome::Done(response) = &call.outcome else {
            continue;
        };

        // The plaintext, if the call shows it.
        let plaintext = match call.kms_operation() {
            Some(Operation::Encrypt) => call.input.get("Plaintext"),
            Some(Operation::GenerateDataKey) => response.get("Plaintext"),
            Some(Operation::GenerateDataKeyWithoutPlaintext) => None,
            Some(Operation::GenerateDataKeyPair | Operation::GenerateDataKeyPairWithoutPlaintext) => {
                if call.input["Recipient"].is_null() {
                    response.get("PrivateKeyPlaintext")
                } else {
                    None
                }
            }
            Some(Operation::ReEncrypt) => {
                let source = string_field(&call.input, "CiphertextBlob").and_then(|blob| known.get(blob));
                source.and_then(|source| source.plaintext)
            }
            _ => continue,
        };
        // A data key's request has no algorithm.
        let (algorithm, context_field) = match call.kms_operation() {
            Some(Operation::Encrypt) => (algorithm_of(&call.input, "EncryptionAlgorithm"), "EncryptionContext"),
            Some(Operation::ReEncrypt) => {
                (algorithm_of(&call.input, "DestinationEncryptionAlgorithm"), "DestinationEncryptionContext")
            }
            _ => (DEFAULT_ALGORITHM, "EncryptionContext"),
        };
        let blob = string_field(response, "CiphertextBlob").or(string_field(response, "PrivateKeyCiphertextBlob"));
        let (Some(blob), Some(key)) = (blob, key_of(call)) else {
            continue;
        };

        known.insert(
            blob,
            Ciphertext {
                created_by,
                region: &call.region,
                account: call.account(),
                key,
                plaintext,
                context: &call.input[context_field],
                algorithm,
            },
        );
    }
    known
}

fn algorithm_of<'v>(input: &'v Value, field: &str) -> &'v str {
    string_field(input, field).unwrap_or(DEFAULT_ALGORITHM)
}

fn same_context(one: &Value, other: &Value) -> bool {
    let empty = |context: &Value| context.as_object().is_none_or(serde_json::Map::is_empty);
    one == other || empty(one) && empty(other)
}

/// Returns the keys to which an operation may have been applied.
fn affected_by(experiment: &Experiment, operation: Operation) -> BTreeSet<String> {
    let calls = experiment.calls.iter().filter(|call| call.is(operation) && call.outcome.may_be_applied());
    calls.filter_map(key_of).collect()
}

/// Returns why it was wrong to reject a decryption with this error, or `None` if the error can be correct. The last
/// parameter has the keys that may have been deleted, and the keys whose imported material may have been deleted.
fn explain_wrong_error(
    error: &str,
    message: &str,
    call: &Call,
    ciphertext: &Ciphertext<'_>,
    [deleted, without_material]: &[BTreeSet<String>; 2],
) -> Option<&'static str> {
    let has_material = !without_material.contains(&ciphertext.key);
    // A key may be deleted or unusable, but it must never mistake its own ciphertext for another key's.
    if ["InvalidCiphertextException", "IncorrectKeyException"].contains(&error) {
        return has_material.then_some("was rejected as invalid for the key that encrypted it");
    }

    let missing = error == "NotFoundException"
        || error == "AccessDeniedException" && message.contains("the resource does not exist");
    // ReEncrypt names a second key, which may be the missing one. Its error counts only if the message names the source
    // key, and the destination is not another account's key with the same ID. The checkers append `@ACCOUNT` to such
    // IDs.
    let id = ciphertext.key.split('@').next().unwrap_or_default();
    let missing = missing
        && (!call.is(Operation::ReEncrypt)
            || message.contains(id)
                && key_in(&call.input, "DestinationKeyId", call)
                    .is_none_or(|destination| !destination.starts_with(id) || destination == ciphertext.key));

    let must_exist = call.region == ciphertext.region
        && call.account() == ciphertext.account
// A denial hides the key from a service, as it does from another account.
&& call.service_principal().is_none()
// Only a symmetric ciphertext names its key, and so makes a weak read look at the latest state.
&& (ciphertext.algorithm == "SYMMETRIC_DEFAULT" || !is_weak(call))
        && has_material
        && !deleted.contains(&ciphertext.key);
    (missing && must_exist).then_some("belongs to a key that was reported missing although it was never deleted")
}
