//! Applies injected network faults between a node and its clients when a request reaches the node without a socket, as
//! under `keyrum dev`.
//!
//! The errors match those that the proxy returns for the same faults under `keyrum cluster up`.

use std::time::Duration;

use keyrum_peers::faults::Direction;
use keyrum_server::ApiError;
use keyrum_server::http::IncomingRequest;
use tokio::time::timeout;

use crate::local_regions::ChosenNode;
use crate::proxy::{ProxyTimeouts, no_node_responded, no_response_to_write};
use crate::request_headers::time_left;

impl ChosenNode {
    /// Waits until the request has reached the node.
    pub(crate) async fn cross_link_to_node(&self, request: &IncomingRequest) -> Result<(), ApiError> {
        let Some(faults) = &self.client_faults else {
            return Ok(());
        };
        let sent = timeout(link_timeout(request)?, faults.cross_client_link(Direction::In, request.body.len())).await;
        sent.map_err(|_| no_node_responded(&self.region))
    }

    /// Waits until a response of this length has left the node. A lost response to a write has an unknown outcome.
    pub(crate) async fn cross_link_to_client(
        &self,
        request: &IncomingRequest,
        length: usize,
        is_write: bool,
    ) -> Result<(), ApiError> {
        let Some(faults) = &self.client_faults else {
            return Ok(());
        };
        let sent = timeout(link_timeout(request)?, faults.cross_client_link(Direction::Out, length)).await;
        sent.map_err(|_| if is_write { no_response_to_write(&self.region) } else { no_node_responded(&self.region) })
    }
}

/// Returns how long to wait for the link: the proxy's total timeout, or the client's remaining time if that is shorter.
fn link_timeout(request: &IncomingRequest) -> Result<Duration, ApiError> {
    let longest = ProxyTimeouts::default().total;
    let left = time_left(&request.parts.headers)?;
    Ok(left.map_or(longest, |left| left.min(longest)))
}
