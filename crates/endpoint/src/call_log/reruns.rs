//! Collects what the reruns of one failed call need from the log, including the earlier calls that may have produced its
//! ciphertext, signature or MAC.

use keyrum_runtime::lock;
use keyrum_server::explain::rerun::Producer;
use keyrum_types::{KeyId, key_arn};
use serde_json::{Map, json};

use super::{CallLog, LogState, LoggedCall, RerunInputs, RetainedCall};

/// How many different sets of parameters are tried.
const PRODUCERS_MAX: usize = 100;

/// How many calls with the failed call's key, and how many with other keys, are searched for those parameters.
const CANDIDATES_MAX: usize = 1000;

/// The operations that return a ciphertext.
const ENCRYPTING: &[&str] = &[
    "Encrypt",
    "ReEncrypt",
    "GenerateDataKey",
    "GenerateDataKeyWithoutPlaintext",
    "GenerateDataKeyPair",
    "GenerateDataKeyPairWithoutPlaintext",
];

impl CallLog {
    /// Returns what the reruns of the call with this number need, if the log has kept its request.
    pub fn rerun_inputs(&self, number: u64) -> Option<RerunInputs> {
        let log = lock(&self.0);
        let mut request = log.failed_requests.find(number)?.clone();
        let failed = log.call_numbered(number)?;
        let facts = failed.facts.as_deref();
        if let Some(failure) = facts.and_then(|facts| facts.rare().failure.as_deref()) {
            request.index = Some(failure.index);
            request.caller = Some(failure.caller.clone());
        }

        let principal = if request.caller.is_none() { log.principal_of(&failed.call) } else { None };
        let candidates = log.producer_candidates(&failed.call, facts.and_then(|facts| facts.key).map(|key| key.id));
        drop(log);

        let (producers, producing_calls) = distinct_producers(candidates).into_iter().unzip();
        Some(RerunInputs { request, principal, producers, producing_calls })
    }
}

impl LogState {
    /// Returns the principal that a node has found for the access key of `call` in any call.
    fn principal_of(&self, call: &LoggedCall) -> Option<String> {
        let mut same_key = self.retained.iter().rev().filter(|other| other.call.access_key == call.access_key);
        same_key.find_map(|other| other.facts.as_ref()).map(|facts| facts.principal.clone())
    }

    /// Returns the last calls before `failed` that may have produced its input, newest first, and first those with its key.
    fn producer_candidates(&self, failed: &LoggedCall, key_id: Option<KeyId>) -> Vec<RetainedCall> {
        let operations = match &*failed.operation {
            "Decrypt" | "ReEncrypt" => ENCRYPTING,
            "Verify" => &["Sign"],
            "VerifyMac" => &["GenerateMac"],
            _ => return Vec::new(),
        };
        let has_produced = |RetainedCall { call, .. }: &&RetainedCall| {
            call.number < failed.number && call.status == Some(200) && operations.contains(&&*call.operation)
        };
        let producing = self.retained.iter().rev().filter(has_produced);

        let has_key = |retained: &&RetainedCall| {
            retained.facts.as_ref().and_then(|facts| facts.output_key()).is_some_and(|key| Some(key.id) == key_id)
        };
        let with_key = producing.clone().filter(has_key).take(CANDIDATES_MAX);
        let others = producing.take(CANDIDATES_MAX).filter(|retained| !has_key(retained));
        with_key.chain(others).cloned().collect()
    }
}

/// Returns the first of the candidates with each set of parameters.
fn distinct_producers(candidates: Vec<RetainedCall>) -> Vec<(Producer, LoggedCall)> {
    let mut producers: Vec<(Producer, LoggedCall)> = Vec::new();
    for candidate in candidates {
        if let Some(producer) = producer_of(&candidate)
            && producers.iter().all(|(known, _)| known.members != producer.members)
        {
            producers.push((producer, candidate.into_listed()));
        }
        if producers.len() == PRODUCERS_MAX {
            break;
        }
    }
    producers
}

/// Returns the parameters of a call's output, if its key is known.
fn producer_of(RetainedCall { call, facts, parameters, .. }: &RetainedCall) -> Option<Producer> {
    let key = facts.as_ref()?.output_key()?;
    let arn = key_arn(call.region.as_ref()?, key.account, key.id);

    let mut members = Map::from_iter([("KeyId".to_owned(), json!(arn))]);
    if ENCRYPTING.contains(&&*call.operation) {
        members.insert("EncryptionAlgorithm".to_owned(), json!("SYMMETRIC_DEFAULT"));
        members.insert("EncryptionContext".to_owned(), json!(call.encryption_context.clone().unwrap_or_default()));
    }
    if let Some(parameters) = parameters {
        members.extend(parameters.members());
    }
    Some(Producer { number: call.number, members })
}
