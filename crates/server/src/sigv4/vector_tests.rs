//! Runs AWS's published SigV4 test suite. See `vectors/README.md`.

use std::collections::BTreeMap;

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use serde_json::Value;

use super::tests::{DeclaredKeys, identify, incoming};
use super::{SignatureClaim, date, hex, hmac, sha256, string_to_sign, unhex};
use keyrum_sigv4::{CanonicalRequest, SignedHeaders};

const SUITE: &str = include_str!("../../vectors/aws-signing-test-suite-v4.json");
const ACCESS_KEY: &str = "AKIDEXAMPLE";
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";

/// A request in the suite's text format, which is not always valid HTTP.
struct SuiteRequest {
    method: String,
    path: String,
    query: String,
    headers: Vec<(String, String)>,
    body: String,
}

impl SuiteRequest {
    fn parse(text: &str) -> Self {
        let (head, body) = text.split_once("\n\n").unwrap_or((text, ""));
        // Join each folded line to the previous one. Its leading space separates the two.
        let folded: Vec<_> = head.lines().collect();
        let mut lines: Vec<String> = Vec::new();
        for line in folded {
            match lines.last_mut() {
                Some(last) if line.starts_with(' ') => last.push_str(line),
                _ => lines.push(line.to_owned()),
            }
        }
        let (method, rest) = lines[0].split_once(' ').unwrap();
        let (target, _) = rest.rsplit_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        // A URL on the wire contains only ASCII, so percent-encode all other bytes.
        let wire = |byte: u8| match byte {
            0x80.. => format!("%{byte:02X}"),
            _ => char::from(byte).to_string(),
        };
        let headers = lines[1..].iter().map(|line| line.split_once(':').unwrap());
        Self {
            method: method.to_owned(),
            path: path.to_owned(),
            query: query.bytes().map(wire).collect(),
            headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            body: body.to_owned(),
        }
    }

    fn header_map(&self) -> HeaderMap {
        let pair = |(name, value): &(String, String)| {
            let name: HeaderName = name.parse().unwrap();
            (name, HeaderValue::from_bytes(value.as_bytes()).unwrap())
        };
        self.headers.iter().map(pair).collect()
    }
}

/// Catches a canonical request, string to sign or signature that differs from the published one, and a published
/// request that is rejected.
#[test]
fn the_published_suite_passes() {
    // The mock's access keys need the `'static` lifetime.
    let suite: BTreeMap<String, Value> = serde_json::from_str(SUITE).unwrap();
    let suite: &'static _ = Box::leak(Box::new(suite));
    let (mut compared, mut accepted) = (0, 0);
    for (name, case) in suite {
        // Each case is signed in two forms: in the Authorization header, and as a presigned URL.
        for form in ["header", "query"] {
            let published = |stage: &str| case[format!("{form}-{stage}")].as_str().unwrap();
            let token = case["context"]["credentials"]["token"].as_str();
            let token_unsigned = case["context"]["omit_session_token"] == true;
            let parsed = SuiteRequest::parse(published("signed-request"));
            let target = format!("/?{}", parsed.query);
            let headers: Vec<_> = parsed.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            let at = date::parse_basic("20150830T123600Z").unwrap();
            let request = incoming(&parsed.method, &target, &headers, &parsed.body, at);
            let claim = SignatureClaim::parse(&request.parts).unwrap().unwrap();

            // Compare the canonical request. This test does not cover path normalization, so it takes the canonical
            // path from the suite.
            let path = published("canonical-request").lines().nth(1).unwrap();
            let signed = CanonicalRequest {
                method: &parsed.method,
                path,
                query: &parsed.query,
                signature_in_query: form == "query",
                headers: &parsed.header_map(),
                authority: None,
                signed_headers: &SignedHeaders::parse(&claim.signed_headers),
                body_hash: super::sha256(parsed.body.as_bytes()),
            };
            let mut canonical = Vec::new();
            signed.write_to(&mut canonical).unwrap();
            if form == "query" && token_unsigned {
                // The token was added to the URL after signing, so the canonical request must differ.
                assert_ne!(canonical, published("canonical-request").as_bytes(), "{name} {form}");
                continue;
            }
            let shown = String::from_utf8(canonical.clone()).unwrap();
            assert_eq!(shown, published("canonical-request"), "{name} {form}");
            // Compare the string to sign, and then the signature.
            let mut to_sign = Vec::new();
            let hash = sha256(&canonical);
            string_to_sign(&date::basic(at), claim.scope(), &hash, &mut to_sign);
            let shown = String::from_utf8(to_sign.clone()).unwrap();
            assert_eq!(shown, published("string-to-sign"), "{name} {form}");
            let key = super::SigningKeyCache::default().get_or_derive(ACCESS_KEY, claim.scope(), SECRET.as_bytes());
            let key = hmac::Key::new(hmac::HMAC_SHA256, &*key);
            let signature: [u8; 32] = hmac::sign(&key, &to_sign).as_ref().try_into().unwrap();
            assert_eq!(hex(&signature), published("signature").as_bytes(), "{name} {form}");
            assert_eq!(unhex(claim.signature.as_bytes()), Some(signature));
            compared += 1;

            // Run the whole verifier too. `request` has the path `/`, so this works only for cases with that path.
            let keys = DeclaredKeys(BTreeMap::from([(ACCESS_KEY, (SECRET, token))]));
            if path == "/" && !parsed.path.contains("..") {
                let result = identify(&request, &keys);
                // A request with an unsigned token must be rejected, because the token could have been replaced.
                assert_eq!(result.is_ok(), !token_unsigned, "{name} {form}: {result:?}");
                accepted += usize::from(result.is_ok());
            }
        }
    }
    // Each of the 38 cases has two forms, and one form is skipped above.
    assert_eq!((suite.len(), compared), (38, 75));
    assert!(accepted > 40, "{accepted}");
}
