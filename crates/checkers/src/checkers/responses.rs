//! The `responses` checker: every response fits its request and the properties of its key that never change.
//!
//! The other checkers ask whether a response is too old. This one checks the members that cannot be stale, so it needs
//! no search and covers every read mode. For example, a response must name the key that was requested, a page must not
//! exceed its limit, and a listed grant must have the terms with which it was created.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_types::Operation::*;
use keyrum_types::error_text::{NODE_STOPPED, NOTHING_CHANGED, UNEXPLAINED};
use serde_json::Value;

use super::verifiable::RANDOM_BYTES_MIN;
use crate::experiment::{Call, Outcome};
use crate::formatting::count;
use crate::model::call_fields::{array_field, key_in, key_of, metadata, string_field};
use crate::{History, ResultBuilder};

/// The members that a response, or the metadata from CreateKey, repeats from its request.
const REPEATED: [&str; 13] = [
    "CustomKeyStoreId",
    "DestinationEncryptionAlgorithm",
    "EncryptionAlgorithm",
    "KeyAgreementAlgorithm",
    "KeyPairSpec",
    "KeySpec",
    "KeyUsage",
    "MacAlgorithm",
    "MultiRegion",
    "Origin",
    "PendingWindowInDays",
    "SigningAlgorithm",
    "SourceEncryptionAlgorithm",
];

/// The members of a key's metadata that never change.
const FIXED: [&str; 11] = [
    "AWSAccountId",
    "CreationDate",
    "CustomKeyStoreId",
    "EncryptionAlgorithms",
    "KeyManager",
    "KeySpec",
    "KeyUsage",
    "MacAlgorithms",
    "MultiRegion",
    "Origin",
    "SigningAlgorithms",
];

/// The members that hold the items of a listing.
const LISTS: [&str; 7] = ["Aliases", "CustomKeyStores", "Grants", "Keys", "PolicyNames", "Rotations", "Tags"];

/// What is wrong with a response, and the earlier call that shows it, if one is needed.
type Problem = (String, Option<usize>);

/// What the earlier responses have fixed, each with the number of its call.
#[derive(Default)]
struct Earlier<'e> {
    /// The first metadata of each key, by ARN.
    metadata: BTreeMap<&'e str, (usize, &'e Value)>,
    /// The CreateGrant request of each grant, by ID.
    grants: BTreeMap<&'e str, (usize, &'e Value)>,
    /// The fingerprints of the data keys and symmetric ciphertexts.
    random_values: BTreeMap<&'e str, usize>,
}

/// Checks `responses`. A fault tends to affect many calls, so only the first violation of each operation is reported.
pub(crate) fn check(history: &History<'_>) -> ResultBuilder {
    let mut builder = ResultBuilder::new("responses");
    let mut earlier = Earlier::default();
    let mut reported = BTreeSet::new();

    for (number, call) in history.experiment.calls.iter().enumerate() {
        let problem = match &call.outcome {
            Outcome::Done(response) => {
                builder.checked(1);
                // Another key can take the ID of a deleted replica, or an ID that a test has chosen.
                if call.is(ReplicateKey) || call.is(CreateKey) && !call.input["Tags"].is_null() {
                    earlier.forget_key(call);
                }
                let own = contradicts_request(call, response).or_else(|| malformed_page(call, response));
                let own = own.or_else(|| malformed_metadata(metadata(response)?)).map(|problem| (problem, None));
                own.or(earlier.changed_metadata(number, response))
                    .or(earlier.changed_grant(number, call, response))
                    .or(earlier.repeated_random_value(number, call, response))
            }
            Outcome::NotDone(reason) if is_internal_error(call) => Some((format!("failed with {reason}"), None)),
            Outcome::NotDone(_) | Outcome::Refused { .. } | Outcome::Unknown(_) => None,
        };

        if let Some((problem, evidence)) = problem
            && reported.insert(&call.operation)
        {
            let calls = evidence.into_iter().chain([number]).collect();
            builder.report_violation(format_args!("call #{number}: {} {problem}", call.operation), calls);
        }
    }

    builder.add_remark(count(builder.checked, "response", "responses"));
    builder
}

/// Returns whether a call failed with a server error for which the node gives no reason, such as a missing quorum.
pub(super) fn is_internal_error(call: &Call) -> bool {
    let Outcome::NotDone(cause) = &call.outcome else {
        return false;
    };
    let message = cause.message();
    let has_reason = [NOTHING_CHANGED, NODE_STOPPED].iter().any(|text| message.contains(text));
    // An error that a fault has injected comes from no node.
    let is_from_node = call.decision.is_some() || message.contains(UNEXPLAINED);
    call.outcome.error() == Some("KMSInternalException") && is_from_node && !has_reason
}

/// Compares two members, however the JSON wrote a number.
fn is_equal(one: &Value, other: &Value) -> bool {
    one == other || one.is_number() && one.as_f64() == other.as_f64()
}

/// Describes how a response names another key or other parameters than its request.
fn contradicts_request(call: &Call, response: &Value) -> Option<String> {
    let members = metadata(response).unwrap_or(response);

    let parameter = if call.is(ReEncrypt) { "DestinationKeyId" } else { "KeyId" };
    if let (Some(requested), Some(returned)) = (key_in(&call.input, parameter, call), string_field(members, "KeyId"))
        && key_of(call).is_some_and(|key| !key.eq_ignore_ascii_case(&requested))
    {
        return Some(format!("returned the key {returned} instead of {requested}"));
    }

    REPEATED.into_iter().find_map(|member| {
        let (requested, returned) = (call.input.get(member)?, members.get(member)?);
        let differs = !requested.is_null() && !is_equal(requested, returned);
        differs.then(|| format!("returned the {member} {returned} instead of {requested}"))
    })
}

/// Describes how a page of a listing breaks its limit or its filter, or lacks the marker of the next page.
fn malformed_page(call: &Call, response: &Value) -> Option<String> {
    let items = LISTS.iter().find_map(|member| response[*member].as_array())?;

    if let Some(limit) = call.input["Limit"].as_u64().filter(|limit| items.len() as u64 > *limit) {
        return Some(format!("returned {} items, although its limit is {limit}", items.len()));
    }
    if response["Truncated"] == true && response["NextMarker"].is_null() {
        return Some("returned a truncated page without a marker".to_owned());
    }

    let key = key_in(&call.input, "KeyId", call);
    let is_foreign = |item: &&Value| {
        let owner = key_in(item, "TargetKeyId", call).or_else(|| key_in(item, "KeyId", call));
        let filters =
            ["GrantId", "CustomKeyStoreId", "CustomKeyStoreName"].map(|member| (&call.input[member], &item[member]));
        owner.zip(key.as_ref()).is_some_and(|(owner, key)| !owner.eq_ignore_ascii_case(key))
            || filters.into_iter().any(|(requested, listed)| !requested.is_null() && requested != listed)
    };
    items.iter().find(is_foreign).map(|item| format!("returned an item that was not requested: {item}"))
}

/// Describes how the members of a key's metadata contradict its state.
fn malformed_metadata(metadata: &Value) -> Option<String> {
    let state = string_field(metadata, "KeyState")?;
    let is_enabled = metadata["Enabled"].as_bool()?;
    let has_date = !metadata["DeletionDate"].is_null();

    let is_consistent = match state {
        "Enabled" => is_enabled && !has_date,
        "Disabled" | "PendingImport" | "PendingReplicaDeletion" => !is_enabled && !has_date,
        "PendingDeletion" => !is_enabled && has_date,
        _ => true,
    };
    let date = &metadata["DeletionDate"];
    (!is_consistent)
        .then(|| format!("returned the state {state} with Enabled {is_enabled} and the DeletionDate {date}"))
}

impl<'e> Earlier<'e> {
    /// Forgets the metadata of all keys with the ID that a call has used.
    fn forget_key(&mut self, call: &Call) {
        if let Some(key) = key_of(call) {
            let id = key.split('@').next().unwrap_or(&key);
            self.metadata.retain(|arn, _| !arn.ends_with(id));
        }
    }

    fn changed_metadata(&mut self, number: usize, response: &'e Value) -> Option<Problem> {
        let metadata = metadata(response)?;
        let arn = string_field(metadata, "Arn")?;
        let (first, original) = *self.metadata.entry(arn).or_insert((number, metadata));

        // A replica that was deleted and created again has a new date, even if its client got no response.
        let is_fixed = |member: &&str| *member != "CreationDate" || metadata["MultiRegion"] != true;
        let member = FIXED.into_iter().filter(is_fixed).find(|member| original[*member] != metadata[*member])?;
        let (was, is) = (&original[member], &metadata[member]);
        Some((format!("returned the {member} {is} for {arn}, but call #{first} returned {was}"), Some(first)))
    }

    fn changed_grant(&mut self, number: usize, call: &'e Call, response: &'e Value) -> Option<Problem> {
        if call.is(CreateGrant) {
            self.grants.insert(string_field(response, "GrantId")?, (number, &call.input));
        }

        array_field(response, "Grants").iter().find_map(|listed| {
            let id = string_field(listed, "GrantId")?;
            let (creation, terms) = *self.grants.get(id)?;
            let member = differing_term(terms, listed)?;
            let (requested, returned) = (&terms[member], &listed[member]);
            let problem =
                format!("returned the {member} {returned} for grant {id}, but call #{creation} requested {requested}");
            Some((problem, Some(creation)))
        })
    }

    fn repeated_random_value(&mut self, number: usize, call: &Call, response: &'e Value) -> Option<Problem> {
        let is_long = call.input["NumberOfBytes"].as_u64().is_none_or(|bytes| bytes >= RANDOM_BYTES_MIN);
        let member = match call.kms_operation()? {
            GenerateDataKey if is_long && call.input["Recipient"].is_null() => "Plaintext",
            Encrypt | ReEncrypt | GenerateDataKeyWithoutPlaintext => "CiphertextBlob",
            _ => return None,
        };
        let first = self.random_values.insert(string_field(response, member)?, number)?;
        Some((format!("returned the same {member} as call #{first}"), Some(first)))
    }
}

/// Returns the first member in which a listed grant differs from its CreateGrant request.
fn differing_term(terms: &Value, listed: &Value) -> Option<&'static str> {
    let operations = |grant: &Value| BTreeSet::from_iter(array_field(grant, "Operations").iter().map(Value::to_string));
    if operations(terms) != operations(listed) {
        return Some("Operations");
    }

    let pairs = |grant: &Value, kind: &str| grant["Constraints"][kind].as_object().cloned().unwrap_or_default();
    let kinds = ["EncryptionContextEquals", "EncryptionContextSubset"];
    if kinds.into_iter().any(|kind| pairs(terms, kind) != pairs(listed, kind)) {
        return Some("Constraints");
    }

    // A listing may show a principal by its ID instead of its ARN.
    ["Name", "GranteePrincipal", "RetiringPrincipal"].into_iter().find(|member| {
        let [requested, returned] = [terms, listed].map(|grant| string_field(grant, member).unwrap_or_default());
        let is_comparable = *member == "Name" || requested.starts_with("arn:") && returned.starts_with("arn:");
        requested != returned
            && (is_comparable || *member == "RetiringPrincipal" && requested.is_empty() != returned.is_empty())
    })
}
