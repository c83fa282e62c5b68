//! Fuzzes SigV4 signature verification with arbitrary HTTP requests.
//!
//! The input's first line is the query string. Each later line is a header if it contains a colon, and otherwise the
//! body. Verification must not panic. It must also reject every request, because the fuzzer does not know the secret
//! key.

#![no_main]

use std::sync::LazyLock;

use hyper::Request;
use hyper::body::Bytes;
use keyrum_server::{ReceivedRequest, StandaloneVerifier};
use keyrum_types::UnixMillis;
use libfuzzer_sys::fuzz_target;

static VERIFIER: LazyLock<StandaloneVerifier> =
    LazyLock::new(|| StandaloneVerifier::new("AKIAIOSFODNN7EXAMPLE", "a secret that nobody guesses"));

fuzz_target!(|data: &[u8]| {
    let mut lines = data.splitn(32, |byte| *byte == b'\n');
    let query = lines.next().unwrap_or_default();
    let target = [b"/?", query].concat();
    let mut request = Request::builder().method("POST").uri(&target[..]);
    let mut body = &b""[..];
    for line in lines {
        match line.iter().position(|byte| *byte == b':') {
            Some(at) => request = request.header(&line[..at], &line[at + 1..]),
            None => body = line,
        }
    }
    // An input that is not a valid HTTP request never reaches signature verification.
    if let Ok(request) = request.body(Bytes::copy_from_slice(body)) {
        // The request arrives at 2015-08-30 12:36:00 UTC.
        let is_rejected = VERIFIER.check(&ReceivedRequest::new(request, UnixMillis(1_440_938_160_000))).is_err();
        assert!(is_rejected, "a request was accepted without the secret key");
    }
});
