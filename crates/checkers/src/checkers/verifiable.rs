//! The `verifiable` checker: a key computes the same on every node, in every Region and at every time.
//!
//! For example, if Sign has returned a signature, Verify must accept it for that message, and for no other. If
//! GetPublicKey has returned a public key, it must never return another. Values are compared by their fingerprints.
//!
//! The `linearizable` checker decides whether an error about a key's state is correct, and `decryptable` covers
//! encryption.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation::*;

use crate::experiment::{Call, Experiment};
use crate::formatting::count;
use crate::model::call_fields::{key_of, string_field};
use crate::{History, ResultBuilder};

/// The least length at which two random values are never equal by chance.
pub(super) const RANDOM_BYTES_MIN: u64 = 16;

/// Identifies key material: a key ID, and the Region unless the key is a multi-Region key.
type Material<'c> = (String, Option<&'c str>);

/// Checks `verifiable`.
pub(crate) fn check(history: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("verifiable");
    let calls = calls_with_material(history.experiment);
    check_functions(&calls, &mut builder);
    check_verifications(&calls, &mut builder);
    check_random_values(history, &mut builder);

    builder.add_remark(format!("compared {}", count(builder.checked, "result", "results")));
    builder
}

/// Returns the number and the material of each call on a key. Omits a key whose ID several CreateKey calls chose.
fn calls_with_material(experiment: &Experiment) -> Vec<(usize, &Call, Material<'_>)> {
    let mut created = BTreeSet::new();
    let creations = experiment.calls.iter().filter(|call| call.is(CreateKey)).filter_map(key_of);
    let reused = BTreeSet::from_iter(creations.filter(|key| !created.insert(key.clone())));

    let mut calls = Vec::new();
    for (number, call) in experiment.calls.iter().enumerate() {
        if let Some(key) = key_of(call).filter(|key| !reused.contains(key)) {
            let region = (!key.starts_with("mrk-")).then_some(&*call.region);
            calls.push((number, call, (key, region)));
        }
    }
    calls
}

/// Returns what a call shows of a function that only its key's material determines: the response member that holds the
/// result, the argument, and the result.
fn function_value(call: &Call) -> Option<(&'static str, &str, &str)> {
    // The result for an enclave is encrypted with a random key.
    if !call.input["Recipient"].is_null() {
        return None;
    }

    let response = call.outcome.response()?;
    let (member, argument) = match call.kms_operation()? {
        GetPublicKey => ("PublicKey", ""),
        GenerateMac => ("Mac", string_field(&call.input, "Message")?),
        DeriveSharedSecret => ("SharedSecret", string_field(&call.input, "PublicKey")?),
        Encapsulate => ("SharedSecret", string_field(response, "SharedSecretCiphertextBlob")?),
        Decapsulate => ("SharedSecret", string_field(&call.input, "SharedSecretCiphertextBlob")?),
        _ => return None,
    };
    Some((member, argument, string_field(response, member)?))
}

/// Checks that equal arguments have equal results.
fn check_functions(calls: &[(usize, &Call, Material<'_>)], builder: &mut ResultBuilder) {
    let mut results = BTreeMap::new();
    for (number, call, material) in calls {
        let Some((member, argument, result)) = function_value(call) else {
            continue;
        };
        match results.entry((material, member, argument)) {
            Entry::Vacant(entry) => drop(entry.insert((*number, result))),
            Entry::Occupied(entry) => {
                builder.checked(1);
                let (first, first_result) = *entry.get();
                if result != first_result {
                    let (operation, key) = (&call.operation, &material.0);
                    let message = format_args!(
                        "call #{number}: {operation} returned another {member} for key {key} than call #{first}"
                    );
                    builder.report_violation(message, vec![first, *number]);
                }
            }
        }
    }
}

/// Checks that a known signature or MAC is valid for its own message, and for no other.
fn check_verifications(calls: &[(usize, &Call, Material<'_>)], builder: &mut ResultBuilder) {
    let mut made = BTreeMap::new();
    for (number, call, material) in calls {
        let (member, algorithm) = match call.kms_operation() {
            Some(Sign | Verify) => ("Signature", "SigningAlgorithm"),
            Some(GenerateMac | VerifyMac) => ("Mac", "MacAlgorithm"),
            _ => continue,
        };
        let message_type = string_field(&call.input, "MessageType").unwrap_or("RAW");
        let terms = (material, string_field(&call.input, algorithm), message_type);
        let message = &call.input["Message"];

        if let Some(value) = call.outcome.response().and_then(|response| string_field(response, member)) {
            made.insert((terms, value), (*number, message));
            continue;
        }

        let is_accepted = match call.outcome.error() {
            Some("KMSInvalidSignatureException" | "KMSInvalidMacException") if call.outcome.is_definite() => false,
            _ if call.outcome.response().is_some() => true,
            _ => continue,
        };
        let Some(&(maker, own_message)) = string_field(&call.input, member).and_then(|value| made.get(&(terms, value)))
        else {
            continue;
        };

        builder.checked(1);
        if is_accepted != (message == own_message) {
            let mistake = if is_accepted { "accepted for another message" } else { "rejected for its own message" };
            let message = format_args!("call #{number}: the {member} from call #{maker} was {mistake}");
            builder.report_violation(message, vec![maker, *number]);
        }
    }
}

/// Checks that GenerateRandom never repeats a value.
fn check_random_values(experiment: &Experiment, builder: &mut ResultBuilder) {
    let mut returned = BTreeMap::new();
    for (number, call) in experiment.calls.iter().enumerate() {
        let is_long = call.input["NumberOfBytes"].as_u64().is_some_and(|bytes| bytes >= RANDOM_BYTES_MIN);
        if !call.is(GenerateRandom) || !is_long || !call.input["Recipient"].is_null() {
            continue;
        }
        let Some(value) = call.outcome.response().and_then(|response| string_field(response, "Plaintext")) else {
            continue;
        };

        builder.checked(usize::from(!returned.is_empty()));
        if let Some(first) = returned.insert(value, number) {
            let message = format_args!("call #{number}: GenerateRandom repeated the value of call #{first}");
            builder.report_violation(message, vec![first, number]);
        }
    }
}
