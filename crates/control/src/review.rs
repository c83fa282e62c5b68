//! The *review* at the end of a test: one line for each thing that may have let it pass without testing anything.
//!
//! Such a thing is a fault that affected nothing, or a client whose requests AWS would reject. The test packages only
//! print these lines, so they all have this one rule. Where a count is unknown, the review says nothing.

use std::collections::BTreeSet;

use keyrum_endpoint::api_faults::ApiFaultCount;
use keyrum_endpoint::call_log::{CallList, CallSelection, LoggedCall};
use keyrum_types::{Region, escape_for_terminal};
use serde::Deserialize;

use crate::ControlError;
use crate::controller::LocalCluster;
use crate::faults::ledger::LedgerEntry;
use crate::faults::unknown_key::may_exist;
use crate::supervisor::protocol::{LedgerRequest, Reply, Request};

/// How many kinds of calls a reason lists.
const LISTED_CALLS_MAX: usize = 3;

/// The reason for an outage during which the endpoint has received nothing.
const NO_REQUEST: &str =
    "no request reached any Region during it; if the application caches data keys, clear that cache first";

/// The body of `POST /_keyrum/review`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ReviewRequest {
    /// Whether the active faults wait for a later review, because the next test shares them.
    pub(crate) ended_only: bool,
}

/// Returns the lines that no earlier review has returned.
pub(crate) async fn review(cluster: &LocalCluster, request: ReviewRequest) -> Result<Vec<String>, ControlError> {
    notices(cluster, LedgerRequest::Review { ended_only: request.ended_only }).await
}

/// Runs a reset or a restore, and returns the lines of the review that it makes impossible. The cluster also keeps them for
/// the end of the test.
pub(crate) async fn review_before(
    cluster: &LocalCluster,
    replace_data: impl Future<Output = Result<(), ControlError>>,
) -> Result<Vec<String>, ControlError> {
    // A reset must work whatever state the cluster is in. If it fails, the faults can still have their effect.
    let notices = notices(cluster, LedgerRequest::Preview).await.unwrap_or_default();
    replace_data.await?;

    if !notices.is_empty() {
        cluster.request(Request::Ledger { request: LedgerRequest::Keep(notices.clone()) }).await?;
    }
    Ok(notices)
}

/// Returns the lines that [`review_before`] has kept since the last call.
pub(crate) async fn take_kept(cluster: &LocalCluster) -> Result<Vec<String>, ControlError> {
    match cluster.request(Request::Ledger { request: LedgerRequest::TakeKept }).await? {
        Reply::Notices(notices) => Ok(notices),
        // The cluster has no ledger.
        _ => Ok(Vec::new()),
    }
}

/// Returns the lines about the entries that a request to the ledger selects.
async fn notices(cluster: &LocalCluster, request: LedgerRequest) -> Result<Vec<String>, ControlError> {
    let (entries, misaddressed) = cluster.ledger(request).await?;
    let needs_calls = entries.iter().any(|entry| entry.at_endpoint.is_some() && may_be_idle(entry));
    let calls = if needs_calls { cluster.calls_in(CallSelection::All).await? } else { CallList::default() };

    let mut lines = Vec::new();
    for entry in &entries {
        let name = format!("fault {} ({})", entry.fault.number, entry.fault.description);
        if may_be_idle(entry)
            && let Some(reason) = idle_reason(cluster, entry, &calls).await?
        {
            lines.push(format!("{name} affected nothing: {reason}"));
        } else if is_outage_without_requests(entry) {
            lines.push(format!("{name} affected nothing: {NO_REQUEST}"));
        } else if let Some(reason) = &entry.fault.void_option {
            lines.push(format!("{name}: {reason}"));
        }
    }

    let lines = lines.iter().map(|line| escape_for_terminal(line).into_owned());
    Ok(lines.chain(misaddressed).collect())
}

/// Returns whether the counts alone show no effect.
fn may_be_idle(entry: &LedgerEntry) -> bool {
    // A request that a fault's share has spared counts too, because a correct test must not fail by chance.
    let has_matched_requests = entry.at_endpoint.as_ref().is_some_and(|count| count.matched > 0);
    // Every Region is sent the identities, so held messages do not show that an unlisted Region is the intended one.
    let has_other_effects = entry.has_other_effects && !entry.is_region_unlisted;
    !(entry.is_uncertain || has_matched_requests || has_other_effects || entry.is_region_called)
}

/// Returns whether the application has sent nothing during an outage. It then cannot have failed over, whatever it has
/// called before, and whichever messages between the Regions the outage has held.
fn is_outage_without_requests(entry: &LedgerEntry) -> bool {
    entry.fault.lost_region().is_some() && entry.at_endpoint.as_ref().is_some_and(|count| count.requests == 0)
}

/// Returns the likely reason why a fault has counted no effect, or `None` if it has served its purpose anyway.
async fn idle_reason(
    cluster: &LocalCluster,
    entry: &LedgerEntry,
    log: &CallList,
) -> Result<Option<String>, ControlError> {
    let Some(count) = &entry.at_endpoint else {
        return Ok(entry.fault.idle_reason.clone());
    };
    let calls = Vec::from_iter(log.calls.iter().filter(|call| count.calls.contains(&call.number)));
    let is_complete = count.calls.is_empty() || count.calls.start > log.dropped;

    let Some(region) = entry.fault.lost_region() else {
        return Ok(Some(unmatched_reason(entry, count, &calls)));
    };
    let has_held_replication = entry.has_other_effects && calls.iter().any(|call| call.operation == "ReplicateKey");
    if !is_complete || has_held_replication || holds_related_key(cluster, region, &calls).await? {
        return Ok(None);
    }

    Ok(Some(if entry.is_region_unlisted {
        format!("the cluster was not given {region}, and the test never called it; check the Region's name")
    } else {
        format!("the test never called {region}, and used no key with a related key there during the outage")
    }))
}

/// Returns why an `answer` fault has matched none of the requests during it, of which `calls` are those for KMS.
fn unmatched_reason(entry: &LedgerEntry, count: &ApiFaultCount, calls: &[&LoggedCall]) -> String {
    if count.calls.is_empty() {
        return "no KMS call, and no other matching request, arrived while it was active".to_owned();
    }
    if let Some(reason) = &entry.fault.idle_reason {
        return reason.clone();
    }

    let kind_of = |call: &&LoggedCall| Some(format!("{} in {}", call.operation, call.region.as_ref()?));
    let mut kinds = Vec::from_iter(BTreeSet::from_iter(calls.iter().filter_map(kind_of)));
    if kinds.len() > LISTED_CALLS_MAX {
        kinds.truncate(LISTED_CALLS_MAX);
        kinds.push("others".to_owned());
    }
    let listed = if kinds.is_empty() { String::new() } else { format!(" ({})", kinds.join(", ")) };
    format!("it matched none of the calls during it{listed}")
}

/// Returns whether a Region may hold a related multi-Region key of one that these calls have used. A test of a standby
/// Region need not call the lost one.
async fn holds_related_key(
    cluster: &LocalCluster,
    region: &Region,
    calls: &[&LoggedCall],
) -> Result<bool, ControlError> {
    let decisions = calls.iter().filter_map(|call| call.decision.as_ref());
    let arns = decisions.flat_map(|decision| decision.key_arn.iter().chain(&decision.destination_key_arn));
    let ids = BTreeSet::from_iter(arns.filter_map(|arn| arn.rsplit('/').next()).filter(|id| id.starts_with("mrk-")));
    if ids.is_empty() {
        return Ok(false);
    }

    let injector = cluster.injector().await?;
    for id in ids {
        if may_exist(&injector, id, Some(region)).await {
            return Ok(true);
        }
    }
    Ok(false)
}
