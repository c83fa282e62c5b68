//! Applies many small mutations to a valid Authorization header. None may cause a panic, and a header may be accepted
//! only if its parameters are unchanged.

use keyrum_http_fixtures::signer::{ACCESS_KEY, TestSigner};

use super::tests::{SignedRequests as _, identify, keys};

/// Fragments that the mutations insert into the header.
const FRAGMENTS: [&str; 20] = [
    "AWS4-HMAC-SHA256",
    "Credential=",
    "SignedHeaders=",
    "Signature=",
    ",",
    ", ",
    " ",
    "/",
    ";",
    "=",
    "host",
    "x-amz-date",
    "aws4_request",
    "20150830",
    "us-east-1",
    "kms",
    "AKIAIOSFODNN7EXAMPLE",
    "\t",
    "\u{e9}",
    "",
];

/// Returns a header's parameters in sorted order, because their order does not matter.
fn parameters(header: &str) -> Vec<String> {
    let mut sorted: Vec<String> = header.split([',', ' ']).filter(|word| !word.is_empty()).map(str::to_owned).collect();
    sorted.sort();
    sorted
}

/// Catches a header that makes the server panic, and one that is accepted although its parameters differ from the
/// signed ones.
#[test]
fn mutated_headers_are_rejected() {
    let client = TestSigner::new();
    let valid = client.authorization();
    assert!(identify(&client.with_authorization(&valid), &keys()).is_ok());
    let mut headers: Vec<String> = Vec::new();
    // Replace, remove and double every character.
    for (at, old) in valid.char_indices() {
        let (before, after) = (&valid[..at], &valid[at + old.len_utf8()..]);
        for new in ['0', 'z', 'A', ' ', ',', ';', '=', '/', '%', '~'] {
            headers.push(format!("{before}{new}{after}"));
        }
        headers.push(format!("{before}{after}"));
        headers.push(format!("{before}{old}{old}{after}"));
    }
    // Apply one to four random edits. Each takes a fragment, a copy of a range or nothing, and inserts it, puts it in
    // place of the range, or puts it in place of the rest of the header.
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..30_000 {
        let mut header = valid.clone();
        for _ in 0..=rng.usize(..4) {
            let mut random_position = || {
                let at = rng.usize(..header.len() + 1);
                (0..=at).rev().find(|at| header.is_char_boundary(*at)).unwrap_or(0)
            };
            let (one, two) = (random_position(), random_position());
            let (from, to) = (one.min(two), one.max(two));
            let fragment = match rng.usize(..3) {
                0 => FRAGMENTS[rng.usize(..FRAGMENTS.len())].to_owned(),
                1 => header[from..to].to_owned(),
                _ => String::new(),
            };
            match rng.usize(..3) {
                0 => header.insert_str(from, &fragment),
                1 => header.replace_range(from..to, &fragment),
                _ => header = format!("{}{fragment}", &header[..from]),
            }
        }
        headers.push(header);
    }
    // Each header must be rejected as a client error, or be equivalent to the valid one.
    let (mut rejected, mut equivalent) = (0, 0);
    for header in &headers {
        // Skip values that an HTTP header cannot contain.
        if hyper::header::HeaderValue::from_bytes(header.as_bytes()).is_err() {
            continue;
        }
        match identify(&client.with_authorization(header), &keys()) {
            Ok(arn) => {
                assert_eq!(parameters(header), parameters(&valid), "{header}");
                assert!(arn.ends_with(ACCESS_KEY));
                equivalent += 1;
            }
            Err(error) => {
                assert_eq!(error.status, 400, "{header}");
                rejected += 1;
            }
        }
    }
    assert!(
        rejected > 30_000 && equivalent > 0,
        "too few mutations were tested: {rejected} rejected, {equivalent} equivalent"
    );
}
