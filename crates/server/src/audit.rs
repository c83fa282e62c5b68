//! The traits through which an endpoint records requests in a node's audit trail. `keyrum-audit` implements them.

use keyrum_runtime::BoxFuture;
use keyrum_service::RequestContext;

use crate::CallOutcome;
use crate::http::IncomingRequest;
use crate::protocol::error::ApiError;
use crate::protocol::fields::Fields;
use crate::protocol::model::OperationModel;

/// One node's audit trail.
pub trait Auditor: Send + Sync + 'static {
    /// Starts the record of a KMS request. Fails if records are required and cannot be written.
    fn begin<'a>(
        &'a self,
        operation: &'a OperationModel,
        request: &'a IncomingRequest,
    ) -> Result<Box<dyn AuditedCall + 'a>, ApiError>;

    /// Records a request of STS, IAM or the tagging API.
    fn query<'a>(&'a self, call: QueryCall<'a>) -> BoxFuture<'a, Result<(), ApiError>>;

    /// Waits briefly until the records of the completed requests and of the applied log entries are written. Returns at
    /// once while writing fails, which [`error`](Self::error) reports.
    fn flush(&self) -> BoxFuture<'_, ()>;

    /// Returns the error that currently prevents records from being written, if any.
    fn error(&self) -> Option<String>;

    /// Like [`error`](Self::error), but first tests the storage if records are required. It adds no record, and returns
    /// within [`PROBE_TIMEOUT`](keyrum_consensus::readiness::PROBE_TIMEOUT).
    fn probe(&self) -> BoxFuture<'_, Option<String>>;
}

/// The record of a KMS request in flight.
pub trait AuditedCall: Send {
    /// Records the validated parameters, and adds them to `context`, so that a write's log entry includes them.
    fn validated(&mut self, input: &Fields<'_>, context: &mut RequestContext);

    /// Records the outcome. Returns the error that must replace a successful response whose record is not written.
    fn end<'a>(
        &'a mut self,
        context: &'a RequestContext,
        outcome: &'a CallOutcome,
    ) -> BoxFuture<'a, Result<(), ApiError>>;
}

/// A completed request of another service than KMS.
pub struct QueryCall<'a> {
    /// The service: `sts`, `iam` or `tagging`.
    pub service: &'static str,
    /// Whether the action only reads.
    pub read_only: bool,
    /// The action's name.
    pub action: &'a str,
    /// The ARN of the role that was assumed.
    pub role: Option<&'a str>,
    /// The HTTP request.
    pub request: &'a IncomingRequest,
    /// The caller to whom the record attributes the request.
    pub context: &'a RequestContext,
    /// The request parameters as JSON. An empty slice is recorded as `null`.
    pub parameters: &'a [u8],
    /// The response elements as JSON. An empty slice is recorded as `null`.
    pub response: &'a [u8],
    /// The error, if it failed.
    pub error: Option<&'a ApiError>,
}
