//! Confirms that the address in a run file leads to that file's cluster.
//!
//! An address does not identify a cluster. Jobs in different network namespaces can share a directory, and each have
//! their own `127.0.0.1:4599`. Nor does the ID in a data directory, which all copies of the directory share.

use std::time::Duration;

use hyper::Method;
use hyper::body::Bytes;
use keyrum_endpoint::RUN_ID_HEADER;
use keyrum_server::paths::LIVENESS_PATH;

use super::run_file::RunFile;
use crate::api_client::EndpointUrl;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// What this process finds at the address of a cluster's endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listener {
    /// The cluster itself.
    Same,
    /// Another cluster.
    Other,
    /// Nothing responds, or the response does not identify a cluster.
    Unknown,
}

/// Finds out which cluster responds at the endpoint in `run`.
pub async fn listener(run: &RunFile) -> Listener {
    if run.is_suspended() {
        return Listener::Unknown;
    }

    // The liveness route accepts plain HTTP from its own machine.
    let Ok(url) = run.endpoint.replacen("https://", "http://", 1).parse::<EndpointUrl>() else {
        return Listener::Unknown;
    };
    let Ok(response) = url.send(Method::GET, LIVENESS_PATH, Bytes::new(), RESPONSE_TIMEOUT).await else {
        return Listener::Unknown;
    };
    match response.headers().get(RUN_ID_HEADER) {
        Some(reported) if run.run_id.as_ref().is_some_and(|own| reported == own) => Listener::Same,
        Some(_) => Listener::Other,
        None => Listener::Unknown,
    }
}
