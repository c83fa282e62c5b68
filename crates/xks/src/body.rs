//! Reads HTTP bodies into buffers that are zeroed on drop, because any body may contain secrets.

use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use zeroize::Zeroizing;

use crate::error::{CallError, MalformedResponse};
use crate::wire::BODY_MAX;

/// Reads a whole body. Fails if it is longer than `BODY_MAX`.
pub(crate) async fn read_body(mut body: Incoming) -> Result<Zeroizing<Vec<u8>>, CallError> {
    let max = BODY_MAX;
    let declared_length = body.size_hint().exact().unwrap_or(max as u64);
    let capacity = usize::try_from(declared_length).unwrap_or(usize::MAX);
    if capacity > max {
        return Err(MalformedResponse::TooLong { max }.into());
    }
    // Allocate once, because a growing buffer would leave copies of secrets behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(capacity));
    while let Some(frame) = body.frame().await {
        let Ok(chunk) = frame.map_err(transport_error)?.into_data() else {
            continue;
        };
        if bytes.len() + chunk.len() > max {
            return Err(MalformedResponse::TooLong { max }.into());
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Converts an error from hyper, which means either that the peer sent invalid HTTP or that the connection was closed.
pub(crate) fn transport_error(error: hyper::Error) -> CallError {
    // On its own, hyper's message is often just "connection error".
    let cause = match std::error::Error::source(&error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    };
    if error.is_parse() { MalformedResponse::NotHttp { cause }.into() } else { CallError::ConnectionClosed { cause } }
}
