//! Parses the JSON requests of the control API and the console, and builds their responses.

use keyrum_endpoint::HookResponse;
use keyrum_runtime::BoxFuture;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::ControlError;
use crate::admin_client::AdminError;

/// An error response: its status and its message.
pub struct HttpError(pub u16, pub String);

/// The body of a successful response, or the error.
pub type JsonResult = Result<Value, HttpError>;

/// Returns the response for a result. An error becomes `{"error": MESSAGE}`.
pub fn respond(result: JsonResult) -> HookResponse {
    let (status, body) = match result {
        Ok(value) => (200, value),
        Err(HttpError(status, error)) => (status, json!({ "error": error })),
    };
    HookResponse { status, json: format!("{body}\n") }
}

/// Runs `work` in a separate task and returns its response, so that a client that disconnects cannot leave an operation
/// half done.
pub fn respond_detached(work: impl Future<Output = HookResponse> + Send + 'static) -> BoxFuture<'static, HookResponse> {
    let task = keyrum_runtime::spawn_in_place(work);
    Box::pin(async move {
        let aborted = |error| respond(Err(HttpError(500, format!("the request was aborted: {error}"))));
        task.await.unwrap_or_else(aborted)
    })
}

/// Parses a request's JSON body. A byte order mark is ignored.
pub fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpError> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    serde_json::from_slice(body).map_err(invalid_body)
}

pub(crate) fn invalid_body(error: serde_json::Error) -> HttpError {
    HttpError(400, format!("the request body is invalid: {error}"))
}

impl From<ControlError> for HttpError {
    fn from(error: ControlError) -> Self {
        Self(error.status(), error.to_string())
    }
}

impl From<AdminError> for HttpError {
    fn from(error: AdminError) -> Self {
        let status = match error {
            AdminError::Rejected { .. } => 400,
            _ => 503,
        };
        Self(status, error.to_string())
    }
}
