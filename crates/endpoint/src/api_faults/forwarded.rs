//! Applies an outage to the requests that would be forwarded to another emulator.
//!
//! The Region in a request's signature selects it, or that of its bucket.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use hyper::http::request::Parts;
use keyrum_server::http::{Breakage, cancellable};
use keyrum_server::protocol::rpc::PROTOCOL_HEADER;
use keyrum_server::{ApiError, sts};
use keyrum_types::Region;

use super::{
    ApiFaultEffect, ApiFaults, CONNECTION_RESET, FaultEntry, InjectedError, KeyAndCallerNames, NO_RESPONSE, messages,
};
use crate::call_log::{CallLog, OtherFailure};
use crate::route::{TARGET_HEADER, is_form};
use crate::unsupported_services::signed_service;

/// The maximum length of a logged operation's name.
const OPERATION_BYTES_MAX: usize = 128;

/// An outage that has selected one request, and has counted it.
pub(crate) struct ForwardedOutage<'f> {
    entry: Arc<FaultEntry>,
    region: Region,
    log: &'f CallLog,
}

impl ApiFaults {
    /// Records that the endpoint forwards other services, so that an outage can say what it fails.
    pub(crate) fn set_has_upstream(&self) {
        self.has_upstream.store(true, Ordering::Relaxed);
    }

    /// Returns whether any Region has an outage of all services.
    pub(crate) fn affects_forwarded(&self) -> bool {
        self.entries.load().iter().any(|entry| entry.fault.all_services)
    }

    /// Returns whether this Region has an outage of all services.
    pub(crate) fn has_lost(&self, region: &Region) -> bool {
        self.entries.load().iter().any(|entry| entry.fault.all_services && entry.fault.region.as_ref() == Some(region))
    }

    /// Returns the outage that fails a forwarded request for this Region, if there is one.
    pub(crate) fn select_forwarded(&self, region: &str) -> Option<ForwardedOutage<'_>> {
        self.entries.load().iter().find_map(|entry| {
            let lost = entry.fault.region.as_ref()?;
            let is_selected = lost.as_str() == region && entry.fault.all_services && entry.try_affect();
            is_selected.then(|| ForwardedOutage { entry: entry.clone(), region: lost.clone(), log: &self.log })
        })
    }
}

impl ForwardedOutage<'_> {
    /// Logs the request, and returns its error. A hanging request gets that when the outage ends, so that it cannot take
    /// effect late. The start of the `body` is enough.
    pub(crate) async fn fail(self, parts: &Parts, body: &[u8]) -> InjectedError {
        let Self { entry, region, log } = self;
        let code = "ServiceUnavailable";

        let logged_error = match entry.fault.answer {
            ApiFaultEffect::Silence => NO_RESPONSE,
            ApiFaultEffect::Reset => CONNECTION_RESET,
            _ => code,
        };
        let service = signed_service(parts).unwrap_or_else(|| "unsigned".to_owned());
        log.add_other_failure(OtherFailure {
            region,
            operation: operation_of(&service, parts, body),
            service,
            error: logged_error.to_owned(),
            fault: entry.number,
        });

        if entry.fault.answer == ApiFaultEffect::Silence {
            cancellable(entry.cleared()).await;
        }

        let message = messages::message(code, "", &KeyAndCallerNames::default());
        InjectedError {
            number: entry.number,
            error: ApiError { status: 503, ..ApiError::server(code, message) },
            breakage: (entry.fault.answer == ApiFaultEffect::Reset).then_some(Breakage::Reset),
        }
    }
}

/// Returns the operation that a request names in the JSON, CBOR or Query protocol, or else its HTTP method.
fn operation_of(service: &str, parts: &Parts, body: &[u8]) -> String {
    let name = if let Some(target) = parts.headers.get(TARGET_HEADER) {
        target.to_str().ok().and_then(|target| target.rsplit('.').next()).map(str::to_owned)
    } else if parts.headers.contains_key(&PROTOCOL_HEADER) {
        parts.uri.path().rsplit('/').next().map(str::to_owned)
    } else {
        // An S3 object is the application's data, whatever its content type.
        let has_form = is_form(&parts.headers) && !service.starts_with("s3");
        sts::parameter(parts, if has_form { body } else { &[] }, "Action")
    };

    let name = name.filter(|name| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    name.as_deref().unwrap_or(parts.method.as_str()).chars().take(OPERATION_BYTES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    /// Catches a protocol whose operation goes unnamed, and a request's data in a test's report.
    #[test]
    fn only_the_name_of_an_operation_is_logged() {
        let form = ("content-type", "application/x-www-form-urlencoded");
        for (service, uri, header, body, expected) in [
            ("ssm", "/", ("x-amz-target", "AmazonSSM.GetParameter"), "{}", "GetParameter"),
            ("monitoring", "/service/a/operation/ListMetrics", ("smithy-protocol", "rpc-v2-cbor"), "", "ListMetrics"),
            ("sns", "/", form, "Message=secret&Action=Publish", "Publish"),
            ("sns", "/?Action=ListTopics", ("accept", "*/*"), "", "ListTopics"),
            ("sns", "/", form, "Action=%1B%5B2J", "POST"),
            ("s3", "/bucket/secret?X-Amz-Signature=secret", form, "Action=secret", "POST"),
        ] {
            let (parts, ()) = Request::post(uri).header(header.0, header.1).body(()).unwrap().into_parts();
            assert_eq!(operation_of(service, &parts, body.as_bytes()), expected, "{service} {uri}");
        }
    }
}
