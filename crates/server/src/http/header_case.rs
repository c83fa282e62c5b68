//! Spells the names of HTTP/1 response headers as AWS does. Some clients, such as libmongocrypt, compare them exactly.
//!
//! hyper writes header names in lower case, unless the response has an extension that records another spelling. That
//! extension's type is private, and hyper creates it only when it parses a message. So this module makes hyper parse a
//! sample request that contains every name, and copies the resulting extension to each response.

use std::future::pending;
use std::sync::OnceLock;

use futures_util::FutureExt as _;
use http_body_util::Empty;
use hyper::body::{Bytes, Incoming};
use hyper::http::Extensions;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;

/// A request that contains each response header name in AWS's spelling. The values do not matter.
const SAMPLE: &[u8] = b"POST / HTTP/1.1\r\n\
    x-amzn-RequestId: 0\r\n\
    Cache-Control: 0\r\n\
    Connection: keep-alive\r\n\
    Content-Length: 0\r\n\
    Content-Type: 0\r\n\
    Date: 0\r\n\
    Expires: 0\r\n\
    Pragma: 0\r\n\r\n";

thread_local! {
    /// The extension that records the spelling. Each thread has its own, because cores would contend for the reference
    /// counts that every clone changes.
    static SPELLING: Extensions = parse_sample();
}

/// Has hyper parse [`SAMPLE`], and returns the extensions in which hyper recorded the spelling.
fn parse_sample() -> Extensions {
    let parsed = OnceLock::new();
    let service = service_fn(|request: Request<Incoming>| {
        parsed.get_or_init(|| request.extensions().clone());
        pending::<Result<Response<Empty<Bytes>>, !>>()
    });
    let stream = TokioIo::new(tokio::io::join(SAMPLE, Vec::new()));
    let mut builder = Builder::new();
    builder.preserve_header_case(true).half_close(true).auto_date_header(false);
    builder.serve_connection(stream, service).now_or_never();
    parsed.into_inner().expect("hyper parses the sample in one poll")
}

/// Makes hyper write a response's header names in the case that AWS uses.
pub(super) fn apply<B>(response: &mut Response<B>) {
    *response.extensions_mut() = SPELLING.with(Extensions::clone);
}
