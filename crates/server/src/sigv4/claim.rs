//! Parses the SigV4 parameters in a request's Authorization header or query string.
//!
//! The result is only a *claim*, because nothing has been verified yet. Parsing checks just enough to determine the
//! Region and choose a node. An endpoint that accepts any credentials therefore also accepts made-up signatures.

use std::borrow::Cow;

use hyper::HeaderMap;
use hyper::header::{self, HeaderName};
use hyper::http::request::Parts;
use keyrum_sigv4::{ALGORITHM, SIGNATURE_PARAMETER};
use memchr::{memchr2_iter, memrchr_iter};

use super::{incomplete_signature, invalid_signature};
use crate::protocol::error::ApiError;
use crate::protocol::form::form_pairs;

/// The header that contains the signing time.
const AMZ_DATE: HeaderName = HeaderName::from_static("x-amz-date");

/// The header that contains the session token of temporary credentials.
const SECURITY_TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");

/// The parsed but unverified SigV4 parameters of a request: its credential scope, signed headers and signature.
#[derive(Debug)]
pub struct SignatureClaim<'a> {
    scope: CredentialScope<'a>,
    /// The names of the signed headers, separated by semicolons.
    pub(super) signed_headers: Cow<'a, str>,
    /// The signature as the client sent it.
    pub(super) signature: Cow<'a, str>,
    location: Location<'a>,
}

/// The part of the request that contains the signature, with the other parameters that are found there.
#[derive(Debug)]
enum Location<'a> {
    Header {
        headers: &'a HeaderMap,
        text: &'a str,
        /// Whether there is one Authorization header, with each parameter exactly once and nothing else.
        is_unambiguous: bool,
    },
    Query(Box<PresignedQuery>),
}

/// The parameters of a presigned URL. A missing parameter is `None`.
#[derive(Debug, Default)]
struct PresignedQuery {
    algorithm: Option<String>,
    credential: Option<String>,
    date: Option<String>,
    expires: Option<String>,
    signed_headers: Option<String>,
    signature: Option<String>,
    token: Option<String>,
    /// Whether any parameter appears twice.
    has_duplicate: bool,
}

/// The `Credential` parameter: `ACCESS-KEY/DATE/REGION/SERVICE/aws4_request`.
#[derive(Debug)]
struct CredentialScope<'a> {
    text: Cow<'a, str>,
    /// The byte offsets of the four slashes.
    slashes: [usize; 4],
}

/// The signing time and lifetime that a request states, both unparsed.
pub(super) struct SigningTime<'a> {
    pub(super) text: Cow<'a, str>,
    /// The lifetime of a presigned URL, in seconds.
    pub(super) expires: Option<&'a str>,
}

impl<'a> SignatureClaim<'a> {
    /// Parses a request's signature. Returns `None` if the request is unsigned.
    pub fn parse(parts: &'a Parts) -> Result<Option<Self>, ApiError> {
        if let Some(header) = parts.headers.get(header::AUTHORIZATION) {
            // `HeaderValue::to_str` would check one byte at a time. hyper has already rejected control characters.
            let header = str::from_utf8(header.as_bytes()).ok().filter(|text| text.is_ascii());
            let header = header.ok_or_else(|| incomplete_signature("The Authorization header is not ASCII."))?;
            return Self::parse_header(header, &parts.headers).map(Some);
        }
        let query = parts.uri.query();
        match query.filter(|query| query.contains("X-Amz-Credential")) {
            Some(query) => Self::parse_query(query),
            None => Ok(None),
        }
    }

    fn parse_header(text: &'a str, headers: &'a HeaderMap) -> Result<Self, ApiError> {
        let mut scope = None;
        let mut signed_headers = None;
        let mut signature = None;
        let mut is_unambiguous = false;
        if let Some(parameters) = text.strip_prefix(ALGORITHM) {
            is_unambiguous = parameters.starts_with(' ');
            let mut start = 0;
            let separators = memchr2_iter(b',', b' ', parameters.as_bytes());
            for end in separators.chain([parameters.len()]) {
                let parameter = &parameters[start..end];
                start = end + 1;
                // An unknown parameter counts as a repeated one, because both make the header ambiguous.
                let previous = if let Some(value) = parameter.strip_prefix("Credential=") {
                    scope.replace(value)
                } else if let Some(value) = parameter.strip_prefix("SignedHeaders=") {
                    signed_headers.replace(value)
                } else if let Some(value) = parameter.strip_prefix("Signature=") {
                    signature.replace(value)
                } else {
                    Some(parameter).filter(|text| !text.is_empty())
                };
                is_unambiguous &= previous.is_none();
            }
        }

        let (Some(scope), Some(signed_headers), Some(signature)) = (scope, signed_headers, signature) else {
            let parameters = [("Credential", scope), ("Signature", signature), ("SignedHeaders", signed_headers)];
            let missing: Vec<&str> =
                parameters.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| *name).collect();
            return Err(missing_parameters(text, &missing, headers));
        };

        Ok(Self {
            scope: CredentialScope::parse(scope.into())?,
            signed_headers: signed_headers.into(),
            signature: signature.into(),
            location: Location::Header {
                headers,
                text,
                is_unambiguous: is_unambiguous && headers.get_all(header::AUTHORIZATION).iter().count() == 1,
            },
        })
    }

    fn parse_query(text: &str) -> Result<Option<Self>, ApiError> {
        let mut query = Box::<PresignedQuery>::default();
        for (name, value) in form_pairs(text) {
            let slot = match name.as_str() {
                "X-Amz-Algorithm" => &mut query.algorithm,
                "X-Amz-Credential" => &mut query.credential,
                "X-Amz-Date" => &mut query.date,
                "X-Amz-Expires" => &mut query.expires,
                "X-Amz-SignedHeaders" => &mut query.signed_headers,
                "X-Amz-Security-Token" => &mut query.token,
                SIGNATURE_PARAMETER => &mut query.signature,
                _ => continue,
            };
            if slot.is_some() {
                query.has_duplicate = true;
            } else {
                *slot = Some(value);
            }
        }

        let Some(scope) = query.credential.take() else {
            return Ok(None);
        };
        Ok(Some(Self {
            scope: CredentialScope::parse(scope.into())?,
            signed_headers: query.signed_headers.clone().unwrap_or_default().into(),
            signature: query.signature.clone().unwrap_or_default().into(),
            location: Location::Query(query),
        }))
    }

    /// Returns the access key id.
    pub fn access_key(&self) -> &str {
        self.scope.element(0)
    }

    /// Returns the date in the credential scope, as `YYYYMMDD`.
    pub(super) fn day(&self) -> &str {
        self.scope.element(1)
    }

    /// Returns the Region that the request was signed for.
    pub fn region(&self) -> &str {
        self.scope.element(2)
    }

    /// Returns the service that the request was signed for.
    pub fn service(&self) -> &str {
        self.scope.element(3)
    }

    /// Returns the credential scope, which is everything after the access key id.
    pub(super) fn scope(&self) -> &str {
        &self.scope.text[self.scope.slashes[0] + 1..]
    }

    /// Fails unless the request was signed for `service`, which is `kms` or `sts`.
    pub fn check_service(&self, service: &str) -> Result<(), ApiError> {
        if self.service() == service {
            return Ok(());
        }
        Err(invalid_signature(format!("Credential should be scoped to correct service: '{service}'. ")))
    }

    /// Returns whether the signature covers this header.
    pub fn signs_header(&self, name: &str) -> bool {
        self.signed_headers.split(';').any(|signed| signed == name)
    }

    /// Returns whether the signature is in the query string.
    pub(super) fn is_presigned(&self) -> bool {
        matches!(self.location, Location::Query(_))
    }

    /// Returns the session token, if the request has one.
    pub fn token(&self) -> Option<&str> {
        match &self.location {
            // A token that is not ASCII becomes an empty token, which is never valid.
            Location::Header { headers, .. } => {
                let token = headers.get(SECURITY_TOKEN)?;
                Some(token.to_str().unwrap_or_default())
            }
            Location::Query(query) => query.token.as_deref(),
        }
    }

    /// Rejects an incomplete or ambiguous claim. Otherwise returns its signing time.
    pub(super) fn check_complete(&self) -> Result<SigningTime<'_>, ApiError> {
        match &self.location {
            Location::Header { headers, text, is_unambiguous } => {
                if !has_date(headers) {
                    return Err(missing_parameters(text, &[], headers));
                }
                if !is_unambiguous {
                    return Err(incomplete_signature(format!(
                        "Authorization header must name 'Credential', 'SignedHeaders' and \
                         'Signature' once each, and nothing else. Authorization={text}"
                    )));
                }
                let single_use_headers = [AMZ_DATE, SECURITY_TOKEN];
                if let Some(name) =
                    single_use_headers.iter().find(|name| headers.get_all(*name).iter().nth(1).is_some())
                {
                    return Err(incomplete_signature(format!("The header {name} must appear exactly once.")));
                }

                let date = headers.get(AMZ_DATE).or_else(|| headers.get(header::DATE));
                let text = date.map_or(Cow::Borrowed(""), |date| String::from_utf8_lossy(date.as_bytes()));
                Ok(SigningTime { text, expires: None })
            }
            Location::Query(query) => query.check_complete(),
        }
    }
}

impl PresignedQuery {
    /// Rejects missing or repeated parameters. The messages match those of other AWS services for presigned URLs.
    fn check_complete(&self) -> Result<SigningTime<'_>, ApiError> {
        let mut message = String::new();
        for (name, value) in [
            ("X-Amz-Algorithm", &self.algorithm),
            (SIGNATURE_PARAMETER, &self.signature),
            ("X-Amz-SignedHeaders", &self.signed_headers),
            ("X-Amz-Date", &self.date),
        ] {
            if value.is_none() {
                message.push_str(&format!("AWS query-string parameters must include '{name}'. "));
            }
        }
        if self.algorithm.as_deref().is_some_and(|name| name != ALGORITHM) {
            message.push_str(&format!("'X-Amz-Algorithm' must be '{ALGORITHM}'. "));
        }
        if self.has_duplicate {
            message.push_str("AWS query-string parameters must not be repeated. ");
        }

        if !message.is_empty() {
            message.push_str("Re-examine the query-string parameters.");
            return Err(incomplete_signature(message));
        }
        Ok(SigningTime { text: self.date.as_deref().unwrap_or_default().into(), expires: self.expires.as_deref() })
    }
}

impl<'a> CredentialScope<'a> {
    fn parse(text: Cow<'a, str>) -> Result<Self, ApiError> {
        // An access key id has no slash, but searching from the end tolerates one at no cost.
        let mut slashes = [0; 4];
        let mut slash_positions = memrchr_iter(b'/', text.as_bytes());
        for slash in slashes.iter_mut().rev() {
            let Some(at) = slash_positions.next() else {
                return Err(incomplete_signature(format!(
                    "Credential must have exactly 5 slash-delimited elements, e.g. keyid/date/region/service/term, got '{text}'"
                )));
            };
            *slash = at;
        }
        let term = &text[slashes[3] + 1..];
        if term != "aws4_request" {
            return Err(invalid_signature(format!(
                "Credential should be scoped with a valid terminator: 'aws4_request', not '{term}'."
            )));
        }
        Ok(Self { text, slashes })
    }

    /// Returns the element before the slash with this index.
    fn element(&self, index: usize) -> &str {
        let from = index.checked_sub(1).map_or(0, |previous| self.slashes[previous] + 1);
        &self.text[from..self.slashes[index]]
    }
}

fn has_date(headers: &HeaderMap) -> bool {
    headers.contains_key(AMZ_DATE) || headers.contains_key(header::DATE)
}

/// Returns the error for an Authorization header that lacks the parameters in `missing`, or whose request has no date.
fn missing_parameters(header: &str, missing: &[&str], headers: &HeaderMap) -> ApiError {
    let mut message = String::new();
    for name in missing {
        message.push_str(&format!("Authorization header requires '{name}' parameter. "));
    }
    if !has_date(headers) {
        message.push_str("Authorization header requires existence of either a 'X-Amz-Date' or a 'Date' header. ");
    }
    incomplete_signature(format!("{message}Authorization={header}"))
}
