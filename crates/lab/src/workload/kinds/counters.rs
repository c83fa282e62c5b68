//! The `counters` workload: each client reads a counter in a tag of its own key, and writes it back incremented. A
//! stale read loses the increments since the value that it returned.

use keyrum_types::Operation;
use serde_json::{Value, json};

use crate::workload::client::WorkloadClient;

use crate::experiment::Outcome;

/// The tag that holds the counter.
const COUNTER_TAG: &str = "count";

/// Increments the counter, unless it cannot be read.
pub(crate) async fn step(client: &mut WorkloadClient, key: &str) {
    let Outcome::Done(tags) = client.call(Operation::ListResourceTags, json!({ "KeyId": key })).await else {
        return;
    };
    let tags = tags["Tags"].as_array().map_or(&[][..], Vec::as_slice);
    let tag = tags.iter().find(|tag| tag["TagKey"] == COUNTER_TAG);
    let number = tag.and_then(|tag| tag["TagValue"].as_str());
    let number = number.and_then(|text| text.parse().ok()).unwrap_or(0_u64);
    let incremented = Value::String((number + 1).to_string());
    let tags = json!([{ "TagKey": COUNTER_TAG, "TagValue": incremented }]);
    let input = json!({ "KeyId": key, "Tags": tags });
    client.call(Operation::TagResource, input).await;
    // Let the next read go to a different node.
    client.switch_nodes();
}
