//! The *diagnosis* of a failed test: what Keyrum knows about its cause, from its calls, its outage and the Regions' states.
//!
//! Keyrum does not know why the test failed, so each line is a fact about a call or a key, and never a guess. The lines
//! are ordered by how often such a fact is the cause:
//!
//! 1. Why the last failed calls failed, unless a repetition succeeded. See [`failed_calls`].
//! 2. The calls that did not wait for a key.
//! 3. What the client did during an outage, and the failover check's findings for the keys that it used. See [`outage`].

mod failed_calls;
mod outage;
#[cfg(test)]
mod tests;

use keyrum_endpoint::api_faults::{CallList, LoggedCall};
use keyrum_failover::{Cluster, Explanation};
use keyrum_runtime::World;
use keyrum_types::escape_for_terminal;
use serde::Deserialize;

use crate::controller::LocalCluster;
use crate::supervisor::protocol::LedgerRequest;
use crate::{ControlError, failover};
use outage::Outage;

/// The most lines of a diagnosis.
const LINES_MAX: usize = 10;

/// The body of `POST /_keyrum/diagnosis`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct DiagnosisRequest {
    /// The numbers of the faults that were active when the test failed, although they have ended since.
    faults: Vec<u64>,
}

/// Returns the lines about the test that has run since the last reset.
pub(crate) async fn diagnose(cluster: &LocalCluster, request: DiagnosisRequest) -> Result<Vec<String>, ControlError> {
    let (entries, _) = cluster.ledger(LedgerRequest::List).await?;
    let log = cluster.all_calls().await?;
    let outage = Outage::at_failure(&entries, &log, &request.faults);

    // Most failed tests have nothing to do with KMS, and do not need the states.
    let needs_states = outage.is_some() || !failed_calls::unrecovered(&log.calls).is_empty();
    let regions = if needs_states { Some(failover::read_cluster(&cluster.find().await?).await) } else { None };
    Ok(World::real().blocking.run(move || causes(&log, outage.as_ref(), regions.as_ref())).await)
}

fn causes(log: &CallList, outage: Option<&Outage>, regions: Option<&Cluster>) -> Vec<String> {
    let mut explanations = Vec::new();
    for call in failed_calls::unrecovered(&log.calls) {
        explanations.extend(failed_calls::explain(call, &log.calls, regions));
    }
    explanations.extend(log.missed_waits.iter().cloned().map(Explanation::from));
    explanations.extend(log.calls.iter().rfind(|call| call.client_kept_waiting).map(kept_waiting));
    if let Some(outage) = outage {
        explanations.extend(outage.explain(log, regions));
    }

    // A failed call and the failover check can find the same cause.
    let mut lines = Vec::new();
    for (index, explanation) in explanations.iter().enumerate() {
        if !explanations[..index].iter().any(|earlier| earlier.has_cause_of(explanation)) {
            lines.push(escape_for_terminal(&explanation.text).replace('\n', " "));
        }
    }

    if lines.len() > LINES_MAX {
        let omitted = lines.split_off(LINES_MAX - 1).len();
        lines.push(format!("({omitted} more findings are not shown)"));
    }
    lines
}

fn kept_waiting(call: &LoggedCall) -> Explanation {
    let title = call.title();
    format!("{title} got no response, and the client never gave up waiting. Give it a timeout that fits your deadline.")
        .into()
}
