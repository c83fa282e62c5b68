//! Fails a request instead of forwarding it, while its Region has an outage of all services.

use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::http::request::Parts;
use keyrum_server::http::{RequestBody, RequestUid};
use keyrum_server::sigv4::SignatureClaim;
use tokio::time::timeout;

use super::Upstream;
use super::notices::Notice;
use crate::api_faults::ApiFaults;
use crate::executor::HttpResponse;
use crate::unsupported_services::{error_for, signed_service};

/// How long the body of a failed request may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// How much of that body is searched for the operation's name. Some SDKs put it at the end of a form.
const KEPT_BYTES_MAX: usize = 64 << 10;

impl Upstream {
    /// Returns the failure of a request to a lost Region, or `None` if these faults let it be forwarded.
    pub async fn outage_response(
        &self,
        faults: &ApiFaults,
        parts: &Parts,
        body: &mut RequestBody,
        id: RequestUid,
    ) -> Option<HttpResponse> {
        faults.count_request();
        if !faults.affects_forwarded() {
            return None;
        }
        let Ok(Some(claim)) = SignatureClaim::parse(parts) else {
            self.notices.log(Notice::NoRegion);
            return None;
        };
        let outage = faults.select_forwarded(claim.region())?;

        // A client that is still uploading would see a broken connection instead of the response.
        let mut start = Vec::new();
        let receive = async {
            while let Some(Ok(frame)) = body.frame().await {
                let chunk = frame.into_data().unwrap_or_default();
                start.extend_from_slice(&chunk[..chunk.len().min(KEPT_BYTES_MAX - start.len())]);
            }
        };
        let _ = timeout(BODY_TIMEOUT, receive).await;

        let injected = outage.fail(parts, &start).await;
        Some(injected.mark(error_for(signed_service(parts).as_deref(), parts, id, &injected.error)))
    }
}
