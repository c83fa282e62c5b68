//! Signs requests with SigV4, and lets a test change every part of the request or its signature.

use hyper::HeaderMap;
use hyper::header::HeaderName;
use keyrum_sigv4::date::{self, as_str};
use keyrum_sigv4::{CanonicalRequest, SignedHeaders, SigningKeyCache, hex, sha256, string_to_sign};
use ring::hmac;

/// The default access key ID.
pub const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
/// The secret of [`ACCESS_KEY`].
pub const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
/// The default body.
pub const BODY: &str = r#"{"KeyId":"alias/é","Plaintext":"AAAA"}"#;

/// The default signing time: 2015-08-30 12:36:00 UTC.
pub const NOW: u64 = 1_440_938_160;

/// A request and the parameters for signing it, all of which a test can change.
#[derive(Clone)]
pub struct TestSigner {
    /// The HTTP method.
    pub method: &'static str,
    /// The headers, in the order in which they are sent.
    pub headers: Vec<(&'static str, String)>,
    /// The names of the signed headers, in order.
    pub signed: Vec<&'static str>,
    /// The query string, without the question mark.
    pub query: String,
    /// The payload, whose hash the signature covers.
    pub body: String,
    /// The access key ID.
    pub access_key: &'static str,
    /// The secret access key.
    pub secret: &'static str,
    /// The date in the credential scope, as `YYYYMMDD`.
    pub day: String,
    /// The signing time, as `YYYYMMDDTHHMMSSZ`.
    pub stamp: String,
    /// The service in the credential scope.
    pub service: &'static str,
}

impl TestSigner {
    /// Returns a request that is signed as an SDK would sign it.
    #[expect(clippy::new_without_default, reason = "the request is an example, not a neutral value")]
    pub fn new() -> Self {
        let stamp = as_str(&date::basic(NOW)).to_owned();
        Self {
            method: "POST",
            headers: vec![
                ("host", "kms.us-east-1.amazonaws.com".to_owned()),
                ("content-type", "application/x-amz-json-1.1".to_owned()),
                ("x-amz-target", "TrentService.Encrypt".to_owned()),
                ("x-amz-date", stamp.clone()),
                ("user-agent", "test".to_owned()),
            ],
            signed: vec!["content-type", "host", "x-amz-date", "x-amz-target"],
            query: String::new(),
            body: BODY.to_owned(),
            access_key: ACCESS_KEY,
            secret: SECRET,
            day: stamp[..8].to_owned(),
            stamp,
            service: "kms",
        }
    }

    /// Sets a header, replacing its previous values.
    pub fn set(&mut self, name: &'static str, value: &str) {
        self.headers.retain(|(other, _)| *other != name);
        self.headers.push((name, value.to_owned()));
    }

    /// Sets the signing time, in seconds since 1970.
    pub fn signed_at(mut self, seconds: u64) -> Self {
        self.stamp = as_str(&date::basic(seconds)).to_owned();
        self.day = self.stamp[..8].to_owned();
        let stamp = self.stamp.clone();
        self.set("x-amz-date", &stamp);
        self
    }

    fn scope(&self) -> String {
        format!("{}/us-east-1/{}/aws4_request", self.day, self.service)
    }

    /// Returns the signature for this query string. `in_query` is set for a presigned URL.
    pub fn signature(&self, query: &str, in_query: bool) -> String {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.headers {
            let name = HeaderName::try_from(*name).unwrap();
            headers.append(name, value.parse().unwrap());
        }
        let names = self.signed.join(";");
        let canonical_request = CanonicalRequest {
            method: self.method,
            path: "/",
            query,
            signature_in_query: in_query,
            headers: &headers,
            authority: None,
            signed_headers: &SignedHeaders::parse(&names),
            body_hash: sha256(self.body.as_bytes()),
        };
        let mut canonical = Vec::new();
        canonical_request.write_to(&mut canonical).unwrap();
        let stamp = self.stamp.as_bytes().try_into().unwrap();
        let mut text = Vec::new();
        string_to_sign(stamp, &self.scope(), &sha256(&canonical), &mut text);
        let key = SigningKeyCache::default().get_or_derive("", &self.scope(), self.secret.as_bytes());
        let key = hmac::Key::new(hmac::HMAC_SHA256, &*key);
        let signature: [u8; 32] = hmac::sign(&key, &text).as_ref().try_into().unwrap();
        String::from_utf8(hex(&signature).to_vec()).unwrap()
    }

    /// Returns the value of the Authorization header.
    pub fn authorization(&self) -> String {
        format!(
            "AWS4-HMAC-SHA256 Credential={}/{}, SignedHeaders={}, Signature={}",
            self.access_key,
            self.scope(),
            self.signed.join(";"),
            self.signature(&self.query, false)
        )
    }

    /// Returns the query string of a presigned URL, without the signature. `more` is appended unchanged.
    pub fn parameters(&self, more: &str) -> String {
        format!(
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}%2F{}&X-Amz-Date={}&X-Amz-SignedHeaders={}{more}",
            self.access_key,
            self.scope().replace('/', "%2F"),
            self.stamp,
            self.signed.join("%3B"),
        )
    }
}
