//! Executes a request as a dry run, and collects the evidence for its authorization decisions.

use keyrum_authz::Evidence;
use keyrum_consensus::ReadMode;
use keyrum_service::{AuditTrace, RequestContext, Service, with_evidence};
use keyrum_state::Caller;

use crate::backend::Backend;
use crate::protocol::error::ApiError;
use crate::protocol::model::OperationModel;
use crate::protocol::validate;

/// The result of a dry run, and the evidence for its authorization decisions.
pub(crate) struct DryRunResult {
    pub(super) outcome: Result<(), ApiError>,
    pub(super) evidence: Vec<Evidence>,
}

/// Validates a request, and executes it as a dry run.
pub(super) async fn dry_run(
    service: &Service,
    operation: &'static OperationModel,
    context: &RequestContext,
    body: &[u8],
) -> DryRunResult {
    let mut input = match validate::check(operation, body) {
        Ok(input) => input,
        Err(error) => {
            return DryRunResult { outcome: Err(error), evidence: Vec::new() };
        }
    };
    input.set_flag("DryRun");
    let (result, evidence) = with_evidence(service.call(operation, context, input)).await;
    let outcome = match result {
        Ok(_) => Ok(()),
        Err(error) if error.code == "DryRunOperationException" => Ok(()),
        Err(error) => Err(error),
    };
    DryRunResult { outcome, evidence }
}

/// Returns the context for a dry run by this caller. No client sent the request, so its ID is all zeros.
pub(super) fn dry_run_context(caller: Caller) -> RequestContext {
    RequestContext {
        caller,
        based_on: Vec::new(),
        retry: None,
        mode: ReadMode::Linearizable,
        request_id: [0; 16],
        trace: AuditTrace::default(),
        dry_run: true,
        pinned_view: None,
    }
}
