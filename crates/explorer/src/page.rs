//! Implements the `short-page` fault. KMS may return fewer items than a request's limit, so only `Truncated` tells
//! whether a list is complete.
//!
//! The short page has no items. A command that searches a list must then continue, wherever its item is.

use serde_json::{Value, json};

/// The marker with which the command requests the items that the short page left out.
pub(crate) const MARKER: &str = "keyrum-explore-next-page";

/// A request with at most this limit probably wants only a sample, as a health check does.
const SAMPLE_LIMIT_MAX: u64 = 10;

/// Returns whether a response is the first page of a list that the command should read completely, and has items.
pub(crate) fn can_shorten(input: &Value, response: &Value) -> bool {
    let has_items = |member: &Value| member[0].is_object();
    let mut members = response.as_object().into_iter().flat_map(|members| members.values());
    response["Truncated"].is_boolean()
        && members.any(has_items)
        && input["Limit"].as_u64().is_none_or(|limit| limit > SAMPLE_LIMIT_MAX)
        // The other members continue a list, or select a single item.
        && ["Marker", "GrantId", "CustomKeyStoreId", "CustomKeyStoreName"].iter().all(|member| input[member].is_null())
}

/// Returns the short page that precedes a complete one.
pub(crate) fn shorten(complete: &Value) -> Value {
    let mut page = json!({ "Truncated": true, "NextMarker": MARKER });
    let members = complete.as_object().into_iter().flatten();
    for (name, _) in members.filter(|(_, value)| value.is_array()) {
        page[name] = json!([]);
    }
    page
}
