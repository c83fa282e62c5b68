//! The value in which a KMS call ends. The metrics, the span, the request feed, the audit record and the call log all
//! read it, so none of them follows the call while it runs.

use std::sync::Arc;

use keyrum_types::Region;

use crate::ApiError;
use crate::decision::CallFacts;

/// How one KMS call has ended.
pub struct CallOutcome {
    /// The call's Region. `None` if the cluster lacks it, or the signature is malformed.
    pub region: Option<Region>,
    /// The body of the response, or the error.
    pub result: Result<Vec<u8>, ApiError>,
    /// Whether the request has failed validation against the service model.
    pub has_invalid_input: bool,
    /// The alias in a valid request, if the feed lists the call.
    pub alias: Option<String>,
    /// What the node found out. `None` if no node has authenticated the call, or if nothing reads this.
    pub facts: Option<Arc<CallFacts>>,
    /// The API fault that has failed the call.
    pub fault: Option<FailingFault>,
}

/// An injected API fault that has failed a call.
pub struct FailingFault {
    /// The fault's number.
    pub number: u64,
    /// The ARN of the call's caller, if a node has named it in time.
    pub principal: Option<String>,
}

impl CallOutcome {
    /// Returns the outcome of a call about which nothing else is known.
    pub fn new(region: Option<Region>, result: Result<Vec<u8>, ApiError>) -> Self {
        Self { region, result, has_invalid_input: false, alias: None, facts: None, fault: None }
    }

    /// Returns the error, if the call has failed.
    pub fn error(&self) -> Option<&ApiError> {
        self.result.as_ref().err()
    }

    /// Returns the error's message, for others than the caller. It is empty if it may echo an invalid member or a
    /// malformed `Authorization` header, because either can be a secret.
    pub fn shareable_message(&self) -> &str {
        match &self.result {
            Err(error) if !self.has_invalid_input && error.code != "IncompleteSignatureException" => &error.message,
            _ => "",
        }
    }
}
