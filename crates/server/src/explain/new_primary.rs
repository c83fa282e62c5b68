//! Evaluates the second half of UpdatePrimaryRegion, which the new primary Region authorizes by its replica's policy.
//!
//! The node of the current primary names that Region in its explanation. The client then sends the question there, and
//! merges the two explanations. Unlike an RPC between the Regions, this also works while they are partitioned.

use keyrum_service::{RequestContext, Service, with_evidence};
use keyrum_state::KeyRef;
use keyrum_types::{Operation, Region};
use serde_json::Value;

use super::dry_run::DryRunResult;
use super::explanation::Explanation;
use crate::operations::api_error;
use crate::protocol::model::OperationModel;

/// Returns the Region in which a request also needs a permission, if it moves a primary key there.
pub(super) fn region_of(explanation: &Explanation) -> Option<Region> {
    let name = explanation.request.as_ref()?["PrimaryRegion"].as_str()?;
    let is_move = explanation.operation == Operation::UpdatePrimaryRegion.name() && name != explanation.region;
    if is_move { name.parse().ok() } else { None }
}

/// Records which Region decides next about a request that has passed all checks here.
pub(super) fn mark_pending(explanation: &mut Explanation) {
    explanation.pending_region = region_of(explanation);
}

/// Returns the entry of [`Explanation::not_evaluated`] for the new primary Region.
pub(super) fn note(region: &Region) -> String {
    format!("The permission on the replica key in {region}, which the request also needs.")
}

/// Runs this Region's checks as the new primary Region.
pub(super) async fn dry_run(
    service: &Service,
    operation: &OperationModel,
    context: &RequestContext,
    request: &Value,
) -> Result<DryRunResult, String> {
    let is_target =
        operation.id == Operation::UpdatePrimaryRegion && request["PrimaryRegion"] == service.region().as_str();
    let id = request["KeyId"].as_str().and_then(|text| text.rsplit('/').next()?.parse().ok());
    let (true, Some(id)) = (is_target, id) else {
        let message =
            "as_new_primary requires UpdatePrimaryRegion with a key ID or ARN, and with this Region as PrimaryRegion";
        return Err(message.to_owned());
    };
    let key = KeyRef { account: context.caller.account, id };
    let (outcome, evidence) = with_evidence(service.preview_as_new_primary(context, key)).await;
    let outcome = outcome.map_err(|error| api_error(service, context, operation.name, error));
    Ok(DryRunResult { outcome, evidence })
}

impl Explanation {
    /// Completes the explanation with that of its [`pending_region`](Self::pending_region). If that Region has returned
    /// an error instead, there is no verdict.
    pub fn merge_pending(&mut self, other: Result<Self, String>) {
        let Some(region) = self.pending_region.clone() else {
            return;
        };
        self.not_evaluated.retain(|text| *text != note(&region));
        match other {
            Ok(mut other) => {
                (self.allowed, self.message, self.pending_region) = (other.allowed, other.message, None);
                self.decisions.extend(other.decisions);
                self.advice.extend(other.advice.iter().map(|advice| format!("In {region}: {advice}")));
                other.not_evaluated.retain(|text| !self.not_evaluated.contains(text));
                self.not_evaluated.extend(other.not_evaluated);
            }
            Err(cause) => {
                self.allowed = None;
                self.not_evaluated.push(format!("{} Cause: {cause}", note(&region)));
            }
        }
    }
}
