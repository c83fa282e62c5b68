//! Finds the earlier calls that may have produced the ciphertext, signature or MAC of a failed call.

use keyrum_endpoint::api_faults::{LoggedCall, ProducingCall};
use keyrum_server::explain::rerun::Producer;
use serde_json::{Map, json};

/// How many different sets of parameters are tried.
const PRODUCERS_MAX: usize = 16;

/// The operations that return a ciphertext.
const ENCRYPTING: &[&str] = &[
    "Encrypt",
    "ReEncrypt",
    "GenerateDataKey",
    "GenerateDataKeyWithoutPlaintext",
    "GenerateDataKeyPair",
    "GenerateDataKeyPairWithoutPlaintext",
];

/// Returns the newest call with each set of parameters, first those that used the key of `failed`. `unlisted` has the
/// parameters that `calls` lack.
pub(super) fn before(failed: &LoggedCall, calls: &[LoggedCall], unlisted: &[ProducingCall]) -> Vec<Producer> {
    let operations = match &*failed.operation {
        "Decrypt" | "ReEncrypt" => ENCRYPTING,
        "Verify" => &["Sign"],
        "VerifyMac" => &["GenerateMac"],
        _ => return Vec::new(),
    };
    let has_produced = |call: &&LoggedCall| {
        call.number < failed.number && call.status == Some(200) && operations.contains(&&*call.operation)
    };

    let own_key = failed.decision.as_ref().and_then(|decision| decision.key_arn.as_deref()?.rsplit('/').next());
    let mut candidates =
        Vec::from_iter(calls.iter().rev().filter(has_produced).filter_map(|call| Some((call, output_key(call)?))));
    candidates.sort_by_key(|(_, arn)| arn.rsplit('/').next() != own_key);

    let mut producers: Vec<Producer> = Vec::new();
    for (call, arn) in candidates {
        let mut members = Map::from_iter([("KeyId".to_owned(), json!(arn))]);
        if operations == ENCRYPTING {
            members.insert("EncryptionAlgorithm".to_owned(), json!("SYMMETRIC_DEFAULT"));
            members.insert("EncryptionContext".to_owned(), json!(call.encryption_context.clone().unwrap_or_default()));
        }
        if let Ok(position) = unlisted.binary_search_by_key(&call.number, |producing| producing.number) {
            members.extend(unlisted[position].members.clone());
        }

        if producers.iter().all(|producer| producer.members != members) {
            producers.push(Producer { number: call.number, members });
        }
        if producers.len() == PRODUCERS_MAX {
            break;
        }
    }
    producers
}

/// Returns the ARN of the key under which a call has produced its output.
fn output_key(call: &LoggedCall) -> Option<&str> {
    let decision = call.decision.as_ref()?;
    decision.destination_key_arn.as_deref().or(decision.key_arn.as_deref())
}
