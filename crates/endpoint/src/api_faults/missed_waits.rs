//! Finds the calls that came before a key had left the state Creating or Updating, for the report of a failed test.
//!
//! The API's error names only the state, as on AWS. The call log also knows which write began it.

use std::collections::BTreeMap;

use keyrum_server::decision::TransientKey;
use keyrum_types::{KeyState, Region};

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
///
/// For each key and Region, that is the last call that failed. If none did, it is a DescribeKey that was not repeated
/// until the state had ended.
pub(super) fn describe(calls: &[LoggedCall]) -> Vec<String> {
    let mut writes = BTreeMap::new();
    let mut failed = BTreeMap::new();
    let mut polled = BTreeMap::new();
    for call in calls {
        let Some(decision) = &call.decision else { continue };
        if let Some(key) = &decision.transient_key {
            let write = writes.get(&(key.id.as_str(), cause_of(key.state))).copied();
            let early_calls = if call.error.is_some() { &mut failed } else { &mut polled };
            early_calls.insert((key.id.as_str(), &call.region), EarlyCall { call, key, write });
        } else if let Some((_, id)) = decision.key_arn.as_ref().and_then(|arn| arn.rsplit_once('/')) {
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

/// Returns the operation that begins a transient state.
fn cause_of(state: KeyState) -> &'static str {
    if state == KeyState::Creating { "ReplicateKey" } else { "UpdatePrimaryRegion" }
}

impl EarlyCall<'_> {
    fn describe(&self) -> String {
        let name = |call: &LoggedCall| {
            let region = call.region.as_ref().map_or("an unknown Region", Region::as_str);
            format!("{} in {region} (call {})", call.operation, call.number)
        };
        let TransientKey { id, state } = self.key;
        let write = self.write.map_or_else(|| format!("an earlier {}", cause_of(*state)), name);
        format!("{} found {id} still {state} after {write}.", name(self.call))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Describes calls of the form `OPERATION KEY STATUS [STATE]`, without the advice.
    fn described(calls: &[&str]) -> Vec<String> {
        let parse = |(text, number): (&&str, u64)| {
            let words = Vec::from_iter(text.split(' '));
            let transient_key = words.get(3).map(|state| json!({ "id": words[1], "state": state }));
            let call = json!({
                "number": number,
                "operation": words[0],
                "region": "eu-west-1",
                "status": words[2].parse::<u16>().unwrap(),
                "error": (words[2] != "200").then_some("KMSInvalidStateException"),
                "decision": { "key_arn": format!("key/{}", words[1]), "transient_key": transient_key },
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
}
