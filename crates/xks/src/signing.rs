//! Signs and verifies requests to an XKS proxy with SigV4, using the external key store's own credential.

use std::sync::Mutex;

use hyper::header::{self, HeaderMap, HeaderValue};
use keyrum_runtime::lock;
use keyrum_sigv4::date::{self, as_str};
use keyrum_sigv4::{
    ALGORITHM, CanonicalRequest, SignedHeaders, SigningKey, derive_signing_key, sha256, string_to_sign,
};
use keyrum_types::{Region, UnixMillis, hex};
use ring::hmac;

use crate::proxy_settings::Credential;
use crate::serve::ReceivedRequest;

/// The service name in the credential scope. Source: external key store proxy API, appendix A.
pub(crate) const SERVICE: &str = "kms-xks-proxy";

/// The headers that AWS KMS signs.
const SIGNED_HEADERS: &str = "host;x-amz-date";

/// Signs the requests of one store.
pub(crate) struct Signer {
    region: Region,
    credential: Credential,
    /// The cached credential scope and signing key of the current day.
    daily_key: Mutex<Option<(String, SigningKey)>>,
}

impl Signer {
    pub(crate) fn new(region: Region, credential: Credential) -> Self {
        Self { region, credential, daily_key: Mutex::default() }
    }

    /// Adds the `x-amz-date` and `Authorization` headers to a POST request. `headers` must already contain the host.
    pub(crate) fn sign(&self, path: &str, headers: &mut HeaderMap, body: &[u8], now: UnixMillis) {
        let timestamp = date::basic(now.0 / 1000);
        let date_header = HeaderValue::from_bytes(&timestamp).expect("an ASCII timestamp is a valid header value");
        headers.insert("x-amz-date", date_header);

        let day = &as_str(&timestamp)[.."YYYYMMDD".len()];
        let (scope, key) = self.signing_key(day);
        let canonical_request = CanonicalRequest {
            method: "POST",
            path,
            query: "",
            signature_in_query: false,
            headers,
            authority: None,
            signed_headers: &SignedHeaders::parse(SIGNED_HEADERS),
            body_hash: sha256(body),
        };
        let to_sign =
            text_to_sign(&canonical_request, &scope, &timestamp).expect("the host and x-amz-date headers are set");
        let key = hmac::Key::new(hmac::HMAC_SHA256, &*key);
        let signature = hex(hmac::sign(&key, &to_sign).as_ref());

        let id = &self.credential.access_key_id;
        let value =
            format!("{ALGORITHM} Credential={id}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={signature}");
        // An access key ID with invalid characters leaves the request unsigned, so the proxy rejects it.
        if let Ok(value) = HeaderValue::from_str(&value) {
            headers.insert(header::AUTHORIZATION, value);
        }
    }

    /// Returns the credential scope and the signing key for `day` (`YYYYMMDD`), from the cache if possible.
    fn signing_key(&self, day: &str) -> (String, SigningKey) {
        let mut cached = lock(&self.daily_key);
        if let Some((scope, key)) = &*cached
            && scope.starts_with(day)
        {
            return (scope.clone(), key.clone());
        }
        let scope = format!("{day}/{}/{SERVICE}/aws4_request", self.region.as_str());
        let key = derive_signing_key(self.credential.secret.as_bytes(), &scope);
        *cached = Some((scope.clone(), key.clone()));
        (scope, key)
    }
}

/// Returns whether `signature` is the valid signature of a POST request.
pub(crate) fn verify_signature(
    key: &SigningKey,
    scope: &str,
    timestamp: &date::Timestamp,
    signed_headers: &str,
    request: &ReceivedRequest,
    signature: &[u8],
) -> bool {
    let parts = &request.parts;
    let canonical_request = CanonicalRequest {
        method: "POST",
        path: parts.uri.path(),
        query: parts.uri.query().unwrap_or_default(),
        signature_in_query: false,
        headers: &parts.headers,
        authority: parts.uri.authority().map(|authority| authority.as_str()),
        signed_headers: &SignedHeaders::parse(signed_headers),
        body_hash: sha256(&request.body),
    };
    let text = text_to_sign(&canonical_request, scope, timestamp);
    let key = hmac::Key::new(hmac::HMAC_SHA256, &**key);
    text.is_some_and(|text| hmac::verify(&key, &text, signature).is_ok())
}

/// Returns SigV4's string to sign, or `None` if a signed header is missing.
fn text_to_sign(canonical_request: &CanonicalRequest<'_>, scope: &str, timestamp: &date::Timestamp) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(512);
    canonical_request.write_to(&mut text).ok()?;
    let hash = sha256(&text);
    text.clear();
    string_to_sign(timestamp, scope, &hash, &mut text);
    Some(text)
}
