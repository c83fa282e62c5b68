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

/// What a test can do if it does not test the waiting.
const ALTERNATIVES: &str =
    "A test can instead call settle() or `keyrum test settle`, or start Keyrum with --require-waits=false.";

/// The advice for a test whose application already polls.
const AFTER_POLLING: &str = "The calls show polling, which stopped before the wait ended. If the test skips or shortens \
                             the sleeps, let it call settle() or advance() in their place, or run `keyrum test settle`.";

/// The operations whose response shows whether a rotation has completed.
const ROTATION_READS: [&str; 3] = ["DescribeKey", "GetKeyRotationStatus", "ListKeyRotations"];

/// A call that met a key in a transient state.
struct EarlyCall<'c> {
    call: &'c LoggedCall,
    key: &'c TransientKey,
    /// The write that began the state, if it is in the log.
    write: Option<&'c LoggedCall>,
    /// Whether DescribeKey had found the key in that state repeatedly.
    has_polled: bool,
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
    let mut poll_counts = BTreeMap::new();
    for call in calls {
        let Some(decision) = &call.decision else { continue };
        if let Some(key) = &decision.transient_key {
            let write: Option<&LoggedCall> = writes.get(&(key.id.as_str(), cause_of(key.state))).copied();
            let polls = poll_counts.entry((&key.id, &call.region, write.map(|write| write.number))).or_insert(0);
            *polls += u32::from(call.error.is_none());
            let early_calls = if call.error.is_some() { &mut failed } else { &mut polled };
            early_calls.insert((key.id.as_str(), &call.region), EarlyCall { call, key, write, has_polled: *polls > 1 });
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
    if recent.iter().any(|early| early.has_polled) {
        lines.push(AFTER_POLLING.to_owned());
    } else if !lines.is_empty() {
        lines.push(format!(
            "To wait, poll DescribeKey in each of the key's Regions until KeyState is Enabled, or PendingImport \
             for a replica that needs imported material. {ALTERNATIVES}"
        ));
    }
    lines
}

/// Describes the last call that encrypted with material which an earlier RotateKeyOnDemand was about to replace, or
/// that tried to rotate it again. If none did, describes a read that was not repeated until the rotation had completed.
fn describe_old_material(calls: &[LoggedCall]) -> Vec<String> {
    // The rotations, by key ID and the version that they replace.
    let mut rotations = BTreeMap::new();
    let mut last_use = None;
    // How often each operation has read a rotation, by that rotation's call.
    let mut poll_counts = BTreeMap::new();
    let mut polled = BTreeMap::new();
    for call in calls {
        let Some(decision) = &call.decision else { continue };
        let key_arn = decision.destination_key_arn.as_ref().or(decision.key_arn.as_ref());
        let Some(id) = key_arn.and_then(|arn| key_id_in(arn)) else { continue };
        let is_read = ROTATION_READS.contains(&&*call.operation);
        if is_read {
            polled.remove(id);
        }

        let Some(version) = decision.material_version else { continue };
        let rotation: Option<&LoggedCall> = rotations.get(&(id, version)).copied();
        // A client that has got no response to RotateKeyOnDemand may repeat it.
        if call.operation == "RotateKeyOnDemand" && rotation.is_none_or(|rotation| rotation.error.is_some()) {
            rotations.insert((id, version), call);
        } else if let Some(rotation) = rotation {
            if is_read {
                polled.insert(id, (call, id, rotation));
                *poll_counts.entry((rotation.number, &call.operation)).or_insert(0) += 1;
            } else {
                last_use = Some((call, id, rotation));
            }
        }
    }

    let last_read = || polled.into_values().max_by_key(|(call, ..)| call.number);
    let Some((call, id, rotation)) = last_use.or_else(last_read) else {
        return Vec::new();
    };
    let effect = match &*call.operation {
        "RotateKeyOnDemand" => "started no new rotation",
        read if ROTATION_READS.contains(&read) => "found the old material",
        _ => "used the old material",
    };
    let has_polled = poll_counts.iter().any(|((number, _), count)| *number == rotation.number && *count > 1);
    let advice = if has_polled {
        AFTER_POLLING.to_owned()
    } else {
        format!(
            "To wait, poll GetKeyRotationStatus in the key's primary Region until OnDemandRotationStartDate is \
             absent. {ALTERNATIVES}"
        )
    };
    vec![format!("{} {effect} of {id}, because {} was still pending.", call.title(), rotation.title()), advice]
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

    /// Describes calls of the form `OPERATION KEY STATUS [STATE | MATERIAL]`.
    fn lines_about(calls: &[&str]) -> Vec<String> {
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
        describe(&Vec::from_iter(calls.iter().zip(1..).map(parse)))
    }

    /// Returns those lines without the advice.
    fn described(calls: &[&str]) -> Vec<String> {
        let mut lines = lines_about(calls);
        lines.pop();
        lines.iter().map(|line| line.replace(" in eu-west-1", "")).collect()
    }

    /// Catches advice to poll for a test that polls, and its loss after one look or after polling for an earlier write.
    #[test]
    fn a_test_that_polls_is_advised_to_settle() {
        let (replicate, look) = ("ReplicateKey a 200", "DescribeKey a 200 Creating");
        let (rotate, status) = ("RotateKeyOnDemand a 200 1", "GetKeyRotationStatus a 200 1");
        let moved = [replicate, look, look, "DescribeKey a 200", "UpdatePrimaryRegion a 200", "Sign a 400 Updating"];
        for (calls, has_polled) in [
            (&[replicate, look, look][..], true),
            (&[replicate, look, look, "Decrypt a 400 Creating"], true),
            (&[replicate, look, "Decrypt a 400 Creating", "Decrypt a 400 Creating"], false),
            (&moved, false),
            (&[rotate, status, status, "Encrypt a 200 1"], true),
            (&[rotate, status, "ListKeyRotations a 200 1"], false),
        ] {
            let advice = lines_about(calls).pop().unwrap();
            assert_eq!(advice == AFTER_POLLING, has_polled, "{calls:?}: {advice}");
        }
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

    /// Catches a test that counts rotations too early and gets no explanation, and blame for one that polls.
    #[test]
    fn an_early_look_at_a_rotation_is_described() {
        let rotate = "RotateKeyOnDemand a 200 1";
        let pending = "of a, because RotateKeyOnDemand (call 1) was still pending.";
        assert_eq!(
            described(&[rotate, "ListKeyRotations a 200 1"]),
            [format!("ListKeyRotations (call 2) found the old material {pending}")]
        );
        assert_eq!(
            described(&[rotate, rotate, "ListKeyRotations a 200"]),
            [format!("RotateKeyOnDemand (call 2) started no new rotation {pending}")]
        );
        assert!(described(&[rotate, "GetKeyRotationStatus a 200 1", "GetKeyRotationStatus a 200"]).is_empty());
    }
}
