//! Builds the response of the `short-page` fault, which detects a program that reads only the first page of a list. KMS
//! may return fewer items than a request's limit, so only `Truncated` tells whether a list is complete. The
//! `interceptor` sends this response to the user's program.
//!
//! The short page has no items. For ListKeys, it is `{"Keys": [], "Truncated": true}` with [`MARKER`] as `NextMarker`.
//! A program that searches a list must then continue, wherever its item is, and receives the complete page next.

use serde_json::{Value, json};

/// The marker with which the program requests the items that the short page left out.
pub(crate) const MARKER: &str = "keyrum-explore-next-page";

/// A request with at most this limit probably wants only a sample, as a health check does.
const SAMPLE_LIMIT_MAX: u64 = 10;

/// Returns whether a response is the first page of a list that the program should read completely, and has items.
pub(crate) fn can_shorten(input: &Value, response: &Value) -> bool {
    /// The request members that continue a list, or select a single item.
    const NARROWING_MEMBERS: [&str; 4] = ["Marker", "GrantId", "CustomKeyStoreId", "CustomKeyStoreName"];

    let is_list = response["Truncated"].is_boolean();
    // The member with the items has another name in each operation, so look for any array of objects.
    let has_items = response.as_object().is_some_and(|members| members.values().any(|member| member[0].is_object()));
    let is_sample = input["Limit"].as_u64().is_some_and(|limit| limit <= SAMPLE_LIMIT_MAX);
    let is_narrowed = NARROWING_MEMBERS.iter().any(|member| !input[member].is_null());
    is_list && has_items && !is_sample && !is_narrowed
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
