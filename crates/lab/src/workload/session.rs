//! Signs a request with the credentials that Keyrum has issued. Nodes verify the signature if the user or role exists.

use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use hyper::http::request::Builder;
use keyrum_server::protocol::query_response::member;
use keyrum_sigv4::{ALGORITHM, CanonicalRequest, SignedHeaders, date, derive_signing_key, sha256, string_to_sign};
use keyrum_types::{UnixMillis, hex};
use ring::hmac;
use serde_json::Value;

const ROLE_URL_PREFIX: &str = "/_keyrum/role/";

/// The credentials of a role session, a user's access key, or a role URL.
#[derive(Clone)]
pub struct Session {
    /// The access key ID, or the path of a role URL.
    access_key: String,
    secret: String,
    token: Option<String>,
    flaw: Option<Flaw>,
}

/// A deliberate mistake in a signed request, for which a node must reject it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// The signature was made with another secret.
    OtherSecret,
    /// The signature is that of another body.
    OtherBody,
    /// The operation was changed after signing.
    OtherOperation,
    /// The request is dated too long ago.
    Old,
    /// The request is dated too far ahead.
    Early,
    /// One character of the session token differs.
    OtherToken,
}

/// How far a flawed date is from the true time. AWS allows 15 minutes at most.
const FLAWED_DATE_SECONDS: u64 = 16 * 60;

impl Session {
    fn new(access_key: String, secret: String, token: Option<String>) -> Self {
        Self { access_key, secret, token, flaw: None }
    }

    /// Returns the URL that makes the requests of a root user those of a role. The names must need no escaping.
    pub(crate) fn of_role_url(account: &str, role: &str, session_name: &str) -> Self {
        Self::new(format!("{ROLE_URL_PREFIX}{account}.{role}.{session_name}"), String::new(), None)
    }

    pub(crate) fn is_role_url(&self) -> bool {
        self.access_key.starts_with(ROLE_URL_PREFIX)
    }

    /// Reads the credentials in a response that has been converted to JSON.
    pub(crate) fn from_members(issued: &Value) -> Self {
        let [access_key, secret, token] =
            ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|name| issued[name].as_str().map(str::to_owned));
        Self::new(access_key.unwrap_or_default(), secret.unwrap_or_default(), token)
    }

    /// Returns the same credentials, which make a mistake in every request.
    pub(crate) fn with_flaw(&self, flaw: Flaw) -> Self {
        let mut flawed = Self { flaw: Some(flaw), ..self.clone() };
        match (flaw, &mut flawed.token) {
            (Flaw::OtherSecret, _) => flawed.secret.push('x'),
            (Flaw::OtherToken, Some(token)) => {
                let middle = token.len() / 2;
                let other = if token[middle..].starts_with('A') { "B" } else { "A" };
                token.replace_range(middle..=middle, other);
            }
            _ => {}
        }
        flawed
    }

    /// Reads the credentials in the body of a response from STS or from CreateAccessKey.
    pub fn from_response(body: &[u8]) -> Option<Self> {
        Some(Self::new(member(body, "AccessKeyId")?, member(body, "SecretAccessKey")?, member(body, "SessionToken")))
    }

    /// Returns the access key ID.
    pub fn access_key(&self) -> &str {
        &self.access_key
    }

    /// Replaces the credentials of a request with this session's. Returns `None` if a header is invalid.
    pub(super) fn sign(
        &self,
        request: Builder,
        body: &str,
        region: &str,
        service: &str,
        now: UnixMillis,
    ) -> Option<Builder> {
        if self.is_role_url() {
            return Some(request.uri(&self.access_key));
        }

        let timestamp = date::basic(match self.flaw {
            Some(Flaw::Old) => now.0 / 1000 - FLAWED_DATE_SECONDS,
            Some(Flaw::Early) => now.0 / 1000 + FLAWED_DATE_SECONDS,
            _ => now.0 / 1000,
        });
        let body = if self.flaw == Some(Flaw::OtherBody) { "other" } else { body };
        let mut request = request.header("x-amz-date", date::as_str(&timestamp));
        if let Some(token) = &self.token {
            request = request.header("x-amz-security-token", token);
        }
        let headers = request.headers_mut()?;
        headers.remove(AUTHORIZATION);

        // The endpoint may change Keyrum's own headers.
        let mut names =
            Vec::from_iter(headers.keys().map(HeaderName::as_str).filter(|name| !name.starts_with("x-keyrum-")));
        names.sort_unstable();
        let names = names.join(";");
        let canonical_request = CanonicalRequest {
            method: "POST",
            path: "/",
            query: "",
            signature_in_query: false,
            headers,
            authority: None,
            signed_headers: &SignedHeaders::parse(&names),
            body_hash: sha256(body.as_bytes()),
        };

        let mut canonical = Vec::new();
        let mut text = Vec::new();
        canonical_request.write_to(&mut canonical).ok()?;
        let scope = format!("{}/{region}/{service}/aws4_request", &date::as_str(&timestamp)[.."YYYYMMDD".len()]);
        string_to_sign(&timestamp, &scope, &sha256(&canonical), &mut text);

        let key = hmac::Key::new(hmac::HMAC_SHA256, &*derive_signing_key(self.secret.as_bytes(), &scope));
        let id = &self.access_key;
        let signature = hex(hmac::sign(&key, &text).as_ref());
        let value = format!("{ALGORITHM} Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}");
        if self.flaw == Some(Flaw::OtherOperation) {
            request.headers_mut()?.insert("x-amz-target", HeaderValue::from_static("TrentService.ListAliases"));
        }
        Some(request.header(AUTHORIZATION, value))
    }
}
