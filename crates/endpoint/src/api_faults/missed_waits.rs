//! Finds the calls that came before a key had left the state Creating or Updating, or before its rotation had taken
//! effect, for the report of a failed test.
//!
//! The API's error names only the state, as on AWS, and old material causes no error at all. The call log also knows
//! which write began the wait.

use std::collections::BTreeMap;

use keyrum_server::decision::TransientKey;
use keyrum_types::KeyState;

use super::LoggedCall;

/// How many of the most recent early calls are described.
const DESCRIBED_MAX: usize = 3;

/// A call that met a key in a transient state.
struct EarlyCall<'c> {
    call: &'c LoggedCall,
    key: &'c TransientKey,
    /// The write that began the state, if it is in the log.
    write: Option<&'c LoggedCall>,
}

/// Returns lines that name each early call and the write before it, and then say how to wait.
pub(super) fn describe(calls: &[LoggedCall]) -> Vec<String> {
    [describe_transient_states(calls), describe_old_material(calls)].concat()
}

/// Describes the calls that met a key in a transient state.
///
/// For each key and Region, that is the last call that failed. If none did, it is a DescribeKey that was not repeated
/// until the state had ended.
fn describe_transient_states(calls: &[LoggedCall]) -> Vec<String> {
    let mut writes = BTreeMap::new();
    let mut failed = BTreeMap::new();
    let mut polled = BTreeMap::new();
    for call in calls {
        let Some(decision) = &call.decision else { continue };
        if let Some(key) = &decision.transient_key {
            let write = writes.get(&(key.id.as_str(), cause_of(key.state))).copied();
            let early_calls = if call.error.is_some() { &mut failed } else { &mut polled };
            early_calls.insert((key.id.as_str(), &call.region), EarlyCall { call, key, write });
        } else if let Some(id) = decision.key_arn.as_deref().and_then(key_id_in) {
            match &*call.operation {
                "DescribeKey" => drop(polled.remove(&(id, &call.region))),
                // A write whose response was lost may have taken effect.
                write if call.status != Some(400) => drop(writes.insert((id, write), call)),
                _ => {}
            }
        }
    }

    polled.extend(failed);
    let mut early_calls = Vec::from_iter(polled.into_values());
    early_calls.sort_by_key(|early| early.call.number);
    let recent = &early_calls[early_calls.len().saturating_sub(DESCRIBED_MAX)..];

    let mut lines = Vec::from_iter(recent.iter().map(EarlyCall::describe));
    if !lines.is_empty() {
        lines.push(
            "To wait, poll DescribeKey in each of the key's Regions until KeyState is Enabled, or PendingImport \
             for a replica that needs imported material. A test can call settle() instead, or run `keyrum test settle`."
                .to_owned(),
        );
    }
    lines
}

/// Describes the last call that encrypted with material which an earlier RotateKeyOnDemand was about to replace.
fn describe_old_material(calls: &[LoggedCall]) -> Vec<String> {
    // The rotations, by key ID and the version that they replace.
    let mut rotations = BTreeMap::new();
    let mut last_use = None;
    for call in calls {
        let Some(decision) = &call.decision else { continue };
        let key_arn = decision.destination_key_arn.as_ref().or(decision.key_arn.as_ref());
        let Some((id, version)) = key_arn.and_then(|arn| key_id_in(arn)).zip(decision.material_version) else {
            continue;
        };

        if call.operation == "RotateKeyOnDemand" {
            rotations.entry((id, version)).or_insert(call);
        } else if let Some(rotation) = rotations.get(&(id, version)) {
            last_use = Some((call, id, *rotation));
        }
    }

    let Some((call, id, rotation)) = last_use else {
        return Vec::new();
    };
    vec![
        format!("{} used the old material of {id}, because {} was still pending.", call.title(), rotation.title()),
        "To wait, poll GetKeyRotationStatus in the key's primary Region until OnDemandRotationStartDate is absent."
            .to_owned(),
    ]
}

fn key_id_in(arn: &str) -> Option<&str> {
    arn.rsplit_once('/').map(|(_, id)| id)
}

/// Returns the operation that begins a transient state.
fn cause_of(state: KeyState) -> &'static str {
    if state == KeyState::Creating { "ReplicateKey" } else { "UpdatePrimaryRegion" }
}

impl EarlyCall<'_> {
    fn describe(&self) -> String {
        let TransientKey { id, state } = self.key;
        let write = self.write.map_or_else(|| format!("an earlier {}", cause_of(*state)), LoggedCall::title);
        format!("{} found {id} still {state} after {write}.", self.call.title())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Describes calls of the form `OPERATION KEY STATUS [STATE | MATERIAL]`, without the advice.
    fn described(calls: &[&str]) -> Vec<String> {
        let parse = |(text, number): (&&str, u64)| {
            let words = Vec::from_iter(text.split(' '));
            let material = words.get(3).and_then(|word| word.parse::<usize>().ok());
            let transient_key = match (words.get(3), material) {
                (Some(state), None) => Some(json!({ "id": words[1], "state": state })),
                _ => None,
            };
            let call = json!({
                "number": number,
                "operation": words[0],
                "region": "eu-west-1",
                "status": words[2].parse::<u16>().unwrap(),
                "error": (words[2] != "200").then_some("KMSInvalidStateException"),
                "decision": {
                    "key_arn": format!("key/{}", words[1]),
                    "transient_key": transient_key,
                    "material_version": material,
                },
            });
            serde_json::from_value(call).unwrap()
        };
        let mut lines = describe(&Vec::from_iter(calls.iter().zip(1..).map(parse)));
        lines.pop();
        lines.iter().map(|line| line.replace(" in eu-west-1", "")).collect()
    }

    /// Catches a report that blames another key's write or a rejected one, and one that blames code that has waited.
    #[test]
    fn an_early_call_is_paired_with_its_write() {
        assert_eq!(
            described(&["ReplicateKey a 200", "ReplicateKey b 200", "ReplicateKey a 400", "Decrypt a 400 Creating"]),
            ["Decrypt (call 4) found a still Creating after ReplicateKey (call 1)."]
        );
        assert_eq!(
            described(&["ReplicateKey a 200", "DescribeKey a 200 Updating"]),
            ["DescribeKey (call 2) found a still Updating after an earlier UpdatePrimaryRegion."]
        );
        let waited = ["ReplicateKey a 200", "DescribeKey a 200 Creating", "DescribeKey a 200", "Decrypt a 400"];
        assert!(described(&waited).is_empty());
    }

    /// Catches old material that goes unnoticed, and blame for a call before the rotation, after it, or of another key.
    #[test]
    fn old_material_is_paired_with_its_rotation() {
        assert_eq!(
            described(&["RotateKeyOnDemand a 200 1", "Encrypt a 200 1", "Encrypt a 200 2"]),
            ["Encrypt (call 2) used the old material of a, because RotateKeyOnDemand (call 1) was still pending."]
        );
        let waited = ["Encrypt a 200 1", "RotateKeyOnDemand a 200 1", "Encrypt b 200 1", "Encrypt a 200 2"];
        assert!(described(&waited).is_empty());
    }
}
