//! States what a test's calls show although none of them failed for good. No rerun can find a request that is missing or
//! one too many.

use std::collections::HashMap;

use keyrum_endpoint::call_log::LoggedCall;

/// How many calls are named for each kind of finding.
const NAMED_MAX: usize = 2;

/// Returns one line for each finding.
pub(super) fn of(calls: &[LoggedCall]) -> Vec<String> {
    let pages = unread_pages(calls)
        .into_iter()
        .take(NAMED_MAX)
        .map(|call| format!("{} returned a truncated list, and its next page was never requested.", call.title()));
    let keys = calls.iter().rev().filter(|call| has_created_twice(call)).take(NAMED_MAX).map(|call| {
        format!("{} created a key although the call failed, and its repetition created another.", call.title())
    });
    pages.chain(keys).collect()
}

/// Returns the last call of each list whose next page no call has requested, newest first.
fn unread_pages(calls: &[LoggedCall]) -> Vec<&LoggedCall> {
    // A request with a marker continues the newest page. An earlier one stays unread if the test itself lists all pages.
    let mut open: HashMap<_, Vec<&LoggedCall>> = HashMap::new();
    for call in calls.iter().filter(|call| (call.has_marker || call.truncated) && !call.succeeded_later) {
        let pages = open.entry((&call.region, &call.operation, &call.key)).or_default();
        if call.has_marker {
            pages.pop();
        }
        if call.truncated {
            pages.push(call);
        }
    }

    let mut unread = Vec::from_iter(open.into_values().filter_map(|mut pages| pages.pop()));
    unread.sort_by_key(|call| std::cmp::Reverse(call.number));
    unread
}

/// Returns whether a CreateKey has lost its response, and was repeated. The operation is not idempotent.
fn has_created_twice(call: &LoggedCall) -> bool {
    let has_created = call.decision.as_ref().is_some_and(|decision| decision.key_arn.is_some());
    let has_lost_response = call.fault.is_some() || call.client_gave_up;
    call.operation == "CreateKey" && has_created && has_lost_response && call.succeeded_later
}
