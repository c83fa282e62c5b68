//! Passes the program's requests for other AWS services to the cluster, which forwards them to the emulator of
//! `--forward`. The extra hop exposes them to an outage that the program has injected. The explorer's own outages
//! fail them here.
//!
//! The KMS calls of S3, Secrets Manager and SSM are made here and not in the cluster, so that the interceptor sees them.

use std::sync::Arc;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use keyrum_endpoint::forward::Upstream;
use keyrum_runtime::{BoxFuture, lock};
use keyrum_server::http::{Arrival, Breakage, Destination, Forwarder, REQUEST_ID, RelayedBody, RequestBody};

use super::CurrentRun;

/// A forwarder whose upstream is the explorer's cluster.
pub(super) struct ClusterForwarder {
    pub(super) cluster: Upstream,
    /// The emulator behind the cluster.
    pub(super) emulator: Arc<Upstream>,
    /// The run whose outages fail forwarded requests. `None` with `--all-services=false`.
    pub(super) current: Option<Arc<CurrentRun>>,
}

impl Forwarder for ClusterForwarder {
    fn destination(&self, parts: &Parts) -> Destination {
        self.cluster.destination(parts)
    }

    fn is_own(&self, parts: &Parts, body: &[u8]) -> bool {
        self.cluster.is_own(parts, body)
    }

    fn forward(
        &self,
        parts: Parts,
        mut body: RequestBody,
        arrival: Arrival,
    ) -> BoxFuture<'_, Result<Response<RelayedBody>, Response<Full<Bytes>>>> {
        Box::pin(async move {
            let id = arrival.id;
            let interceptor = self.current.as_ref().and_then(|current| lock(&current.interceptor).upgrade());
            if let Some(interceptor) = interceptor
                && let Some(faults) = interceptor.forwarded_faults(&parts)
                && let Some(mut failure) = self.emulator.outage_response(&faults, &parts, &mut body, id).await
            {
                // The server adds no headers to a forwarder's response, and SDKs ignore the ID in an S3 error's body.
                let header = id.to_string().parse().expect("a request ID is a valid header value");
                failure.headers_mut().insert(REQUEST_ID, header);
                interceptor.record_forwarded_failure(&failure, id);
                return Err(failure);
            }

            // If the cluster resets the connection, the program must see a reset too, and not status 502.
            self.emulator.serve(parts, body, arrival, Some(&self.cluster)).await.map_err(|mut response| {
                if response.status() == StatusCode::BAD_GATEWAY {
                    response.extensions_mut().insert(Breakage::Reset);
                }
                response
            })
        })
    }
}
