//! Explains the calls that Keyrum itself has rejected, with what their error messages cannot say.

use std::collections::BTreeSet;

use keyrum_endpoint::api_faults::LoggedCall;
use keyrum_failover::{Cluster, Explanation, FailedCall, compare_members};
use keyrum_server::decision::client_advice;
use keyrum_types::Arn;
use serde_json::json;

/// How many different failed calls are explained. An earlier failure is more likely one that the test expected.
const EXPLAINED_MAX: usize = 2;

/// How many encryption contexts a line lists.
const LISTED_CONTEXTS_MAX: usize = 3;

/// The operations that return a ciphertext. ReEncrypt does too, but the log lacks its new encryption context.
const ENCRYPTING: [&str; 5] = [
    "Encrypt",
    "GenerateDataKey",
    "GenerateDataKeyWithoutPlaintext",
    "GenerateDataKeyPair",
    "GenerateDataKeyPairWithoutPlaintext",
];

/// Returns the last rejected calls that were not repeated, newest first.
pub(super) fn unrecovered(calls: &[LoggedCall]) -> Vec<&LoggedCall> {
    let mut later_requests = BTreeSet::new();
    let mut failed = Vec::new();
    for call in calls.iter().rev().filter(|call| call.fault.is_none()) {
        let principal = call.decision.as_ref().map(|decision| &decision.principal);
        let request = (&call.operation, &call.region, &call.key, &call.encryption_context, principal);
        let is_last_attempt = later_requests.insert(request);

        let is_rejected = call.status == Some(400) && call.error.as_deref() != Some("DryRunOperationException");
        if is_last_attempt && is_rejected && failed.len() < EXPLAINED_MAX {
            failed.push(call);
        }
    }
    failed
}

/// Returns what Keyrum knows about the cause of a rejected call, which is one of `calls`.
pub(super) fn explain(call: &LoggedCall, calls: &[LoggedCall], regions: Option<&Cluster>) -> Vec<Explanation> {
    let (Some(region), Some(decision), Some(error)) = (&call.region, &call.decision, &call.error) else {
        return Vec::new();
    };
    // The log's missed waits explain this.
    if decision.transient_key.is_some() {
        return Vec::new();
    }

    let failed = FailedCall {
        region,
        operation: &call.operation,
        key: call.key.as_deref(),
        encryption_context: call.encryption_context.clone().unwrap_or_default(),
        decision,
        error,
    };
    let mut explanations = match foreign_arn(call) {
        Some(text) => vec![text.into()],
        None => regions.map_or_default(|regions| compare_members(regions, &failed)),
    };
    if explanations.is_empty() {
        let known = other_context(call, calls).or_else(|| stale_read(call)).or_else(|| last_denial(call, calls));
        explanations.extend(known.map(Explanation::from));
    }

    if let Some(denial) = &decision.denial
        && let Some(advice) = client_advice(&denial.client_keys)
    {
        if explanations.is_empty() {
            explanations.push(denial.headline().into());
        }
        explanations.push(advice.into());
    }

    // The first line says which call it is about.
    if let Some(first) = explanations.first_mut() {
        first.text = format!("{} failed with {error}: {}", call.title(), first.text);
    }
    explanations
}

fn foreign_arn(call: &LoggedCall) -> Option<String> {
    let key = call.key.as_deref()?;
    let named = Arn::parse(key)?.region;
    let region = call.region.as_ref()?;
    let advice = if key.contains(":key/mrk-") {
        format!(" Use the key's ID, an alias, or the ARN of its replica in {region}.")
    } else {
        String::new()
    };
    (named != region.as_str()).then(|| format!("its ARN names {named}, but a Region serves only its own ARNs.{advice}"))
}

/// Describes a ciphertext that is rejected with an encryption context under which the test has not encrypted.
fn other_context(call: &LoggedCall, calls: &[LoggedCall]) -> Option<String> {
    if call.error.as_deref() != Some("InvalidCiphertextException") {
        return None;
    }
    let key_id = key_id_of(call)?;
    let context_of = |call: &LoggedCall| json!(call.encryption_context.clone().unwrap_or_default()).to_string();

    let encryptions = Vec::from_iter(calls.iter().filter(|other| {
        let has_encrypted = other.status == Some(200) && ENCRYPTING.contains(&&*other.operation);
        has_encrypted && other.number < call.number && key_id_of(other) == Some(key_id)
    }));
    let is_destination = |other: &LoggedCall| {
        let destination = other.decision.as_ref().and_then(|decision| decision.destination_key_arn.as_ref());
        destination.is_some_and(|arn| arn.ends_with(key_id))
    };
    if calls.iter().any(is_destination) {
        return None;
    }

    let context = context_of(call);
    let used = BTreeSet::from_iter(encryptions.into_iter().map(context_of));
    if used.is_empty() || used.contains(&context) {
        return None;
    }

    // Keyrum does not know which of the calls made this ciphertext.
    let mut listed = Vec::from_iter(used.iter().take(LISTED_CONTEXTS_MAX).map(String::as_str));
    listed.extend((used.len() > LISTED_CONTEXTS_MAX).then_some("others"));
    Some(format!(
        "its encryption context is {context}, but the test encrypted with this key only under {}. It must be the same.",
        listed.join(" and ")
    ))
}

fn key_id_of(call: &LoggedCall) -> Option<&str> {
    call.decision.as_ref()?.key_arn.as_ref()?.rsplit('/').next()
}

fn stale_read(call: &LoggedCall) -> Option<String> {
    let text = "it saw the old state of a lag, which hides recent writes. If it depends on one, retry it, or pass a new \
                grant's token.";
    call.decision.as_ref()?.lag.then(|| text.to_owned())
}

/// Returns the reason for a denial, if the test made no call after it.
fn last_denial(call: &LoggedCall, calls: &[LoggedCall]) -> Option<String> {
    let denial = call.decision.as_ref()?.denial.as_ref()?;
    (calls.last()?.number == call.number).then(|| denial.headline())
}
