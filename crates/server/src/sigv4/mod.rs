//! Verifies AWS Signature Version 4, in the Authorization header or in a presigned query string.
//!
//! The endpoint parses the signature once into a [`SignatureClaim`], which includes the Region. A node of that Region
//! then looks up the access key and verifies the signature, using the host's system clock. An access key is *declared*
//! if an operator has defined it in Keyrum. With [`AcceptedCredentials::Any`], a made-up access key is accepted
//! without verification.
//!
//! The checks that need no secret come before the signature is computed: syntax, date, signed headers and clock skew.
//! If an unknown access key must be rejected, its signature is still computed, with a dummy secret whose signing key is
//! cached like any other. That step therefore does the same work whether or not the key exists. The request as a whole
//! does not take constant time:
//!
//! - With [`AcceptedCredentials::Any`], a made-up access key skips the checks and the signature.
//! - Before it rejects an unknown access key or a wrong signature, the endpoint may repeat the verification on the
//!   Region's latest state, in case the node has missed a recent change.
//!
//! Signing keys are cached by access key and credential scope, in a direct-mapped table with 1,024 slots. Each entry
//! also stores the secret that it was derived from, so replacing a secret invalidates the entry. Secrets and derived
//! keys are zeroed on drop. The HMAC contexts of the `ring` library are not zeroed, but each exists for only one
//! verification.
//!
//! These rules keep a signed request from being interpreted in two ways:
//!
//! - Signed header names must be lowercase and sorted, and each signature parameter may appear only once.
//! - A `+` in the query string means a space, both for the signature and for the query parser.
//! - The server always hashes the body itself. An `x-amz-content-sha256` header must match that hash.
//! - The `host` header and all `x-amz-` headers must be signed. The exception is `x-amz-user-agent`, which the AWS SDK
//!   for .NET does not sign and which does not affect how a request is handled.
//!
//! AWS's documentation requires the last rule, although AWS does not publish which headers each service enforces.
//! Without it, an intermediary could change an unsigned `x-amz-target` header or session token. Trade-off: a client
//! that adds an `x-amz-` header after signing is rejected. `x-amzn-` headers need no signature.
//!
//! Source: AWS IAM User Guide, "AWS Signature Version 4 for API requests".

mod claim;
mod standalone;

#[cfg(test)]
mod mutation_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod vector_tests;

use std::borrow::Cow;

use std::cell::RefCell;

use keyrum_service::{Secret, SelectedRole, is_unverified_token};
use keyrum_sigv4::date::{self, as_str};
use keyrum_sigv4::{
    CanonicalRequest, SignedHeaders, SigningKeyCache, canonical_path, hex, sha256, string_to_sign, unhex,
};
use keyrum_state::{Caller, IdentityName};
use keyrum_types::UnixMillis;
use ring::hmac;

use crate::http::IncomingRequest;
use crate::paths::is_console_path;
use crate::protocol::error::ApiError;

pub use claim::SignatureClaim;
pub use keyrum_sigv4::date::iso as iso_date;
pub use standalone::{ReceivedRequest, StandaloneVerifier};

/// Returns how far a request's time may differ from this host's clock, in seconds. Source: observed on the AWS
/// services.
fn max_clock_skew(service: &str) -> u64 {
    match service {
        "sts" | "iam" => 900,
        _ => 300,
    }
}

/// The maximum lifetime of a presigned URL, in seconds, which is one week.
///
/// Source: AWS IAM User Guide, "Create a signed AWS API request", `X-Amz-Expires`.
const EXPIRES_MAX: u64 = 604_800;

/// The capacity that each thread's buffer for canonical requests keeps between requests, in bytes.
const BUFFER_BYTES_RETAINED: usize = 8 << 10;

/// The secret that is used for an unknown access key. A request that is signed with it is still rejected.
const DUMMY_SECRET: &[u8] = b"0000000000000000000000000000000000000000";

/// The credentials that an endpoint accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcceptedCredentials {
    /// Any credentials. The signatures of declared access keys are verified. A caller with a made-up access key is
    /// the root user of the account that the access key id selects.
    Any,
    /// Declared access keys only.
    Declared,
}

/// Looks up one request's credentials in one state of a node.
pub trait CredentialSource {
    /// Looks up an access key.
    fn find(&self, access_key: &str, session_token: Option<&str>) -> Result<ResolvedAccessKey, CredentialError>;

    /// Returns the caller behind an [unverified token](SignatureClaim::unverified_token). `client` has the access key
    /// and the connection of the request.
    fn unverified_session(&self, _client: &Caller, _token: &str) -> Result<Caller, CredentialError> {
        Err(CredentialError::Unknown)
    }

    /// Returns the session that takes the place of `client` at a [role URL](crate::role_url).
    fn selected_session(&self, _client: &Caller, _role: &SelectedRole) -> Result<Caller, CredentialError> {
        Err(CredentialError::Unknown)
    }

    /// Returns the identities that the lookups have read to build the request's final `caller`, with their revisions.
    fn finish(&self, _caller: &Caller) -> Result<Vec<(IdentityName, u64)>, CredentialError> {
        Ok(Vec::new())
    }
}

/// An access key that was looked up successfully.
pub struct ResolvedAccessKey {
    /// The secret access key.
    pub secret: Secret,
    /// The caller that the access key authenticates.
    pub caller: Caller,
}

/// Why an access key cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CredentialError {
    /// The access key does not exist, or its session token is missing, invalid or for another key.
    Unknown,
    /// No identity has ever had the access key, so it falls back to a root user if any credentials are accepted.
    MadeUp,
    /// Only the latest state can tell whether the access key is made up.
    Unconfirmed,
    /// The access key does not exist, and `--enforce-iam` keeps it from falling back.
    NotIssuedHere,
    /// The access key has been deactivated.
    Inactive,
    /// The temporary credentials have expired.
    Expired,
    /// The lookup failed, because the Region did not respond.
    Unavailable,
}

impl From<CredentialError> for ApiError {
    fn from(error: CredentialError) -> Self {
        match error {
            CredentialError::Unknown | CredentialError::MadeUp | CredentialError::Inactive => unrecognized(),
            CredentialError::NotIssuedHere => {
                let error = unrecognized();
                let message = format!(
                    "{} Keyrum enforces IAM (--enforce-iam), and has not issued this access key. Create one with \
                     CreateAccessKey, or use the access key ID `test` for the root user.",
                    error.message
                );
                ApiError { message: message.into(), ..error }
            }
            CredentialError::Unconfirmed => stale_caller(),
            CredentialError::Unavailable => unavailable(),
            CredentialError::Expired => expired_token(),
        }
    }
}

/// Verifies signatures, and caches their signing keys.
#[derive(Default)]
pub struct Verifier {
    keys: SigningKeyCache,
}

impl Verifier {
    /// Verifies a request's signature, and returns the caller. Returns `None` if the credentials are accepted without
    /// verification.
    pub fn identify(
        &self,
        request: &IncomingRequest,
        claim: Option<&SignatureClaim<'_>>,
        accepted: AcceptedCredentials,
        credentials: &dyn CredentialSource,
    ) -> Result<Option<Caller>, ApiError> {
        match (accepted, claim) {
            (AcceptedCredentials::Any, None) => Ok(None),
            (AcceptedCredentials::Any, Some(claim)) if claim.unverified_token().is_some() => Ok(None),
            (AcceptedCredentials::Any, Some(claim)) => match credentials.find(claim.access_key(), claim.token()) {
                Err(CredentialError::MadeUp) => Ok(None),
                Err(error @ CredentialError::Unconfirmed) => Err(error.into()),
                lookup => {
                    let checked = claim.check(request)?;
                    self.verify(request, claim, &checked, lookup).map(Some)
                }
            },
            (AcceptedCredentials::Declared, None) => {
                Err(ApiError::client("MissingAuthenticationTokenException", "Missing Authentication Token"))
            }
            (AcceptedCredentials::Declared, Some(claim)) => {
                let checked = claim.check(request)?;
                let lookup = credentials.find(claim.access_key(), claim.token());
                self.verify(request, claim, &checked, lookup).map(Some)
            }
        }
    }

    /// Verifies the signature, and returns the caller. It computes the signature even if the lookup failed, so that
    /// this step does the same work for known and unknown access keys.
    fn verify(
        &self,
        request: &IncomingRequest,
        claim: &SignatureClaim<'_>,
        checked: &CheckedClaim<'_>,
        lookup: Result<ResolvedAccessKey, CredentialError>,
    ) -> Result<Caller, ApiError> {
        let secret = lookup.as_ref().map_or(DUMMY_SECRET, |lookup| &**lookup.secret);
        // All unknown access keys share one cache name, so they do not fill the cache.
        let cache_name = if lookup.is_ok() { claim.access_key() } else { "" };
        let key = self.keys.get_or_derive(cache_name, claim.scope(), secret);

        let body_hash = sha256(&request.body);
        // The console's page signs as if it called `/`.
        let path = canonical_path(if is_console_path(&request.parts) { "/" } else { request.parts.uri.path() });
        let canonical_request = claim.canonical_request(request, &path, &checked.signed_headers, body_hash);
        let provided_signature = unhex(claim.signature.as_bytes());
        let key = hmac::Key::new(hmac::HMAC_SHA256, &*key);

        // One reused buffer holds first the canonical request, and then the string to sign.
        thread_local! {
            static TEXT: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
        }
        let (canonicalized, is_match) = TEXT.with_borrow_mut(|text| {
            text.clear();
            let canonicalized = canonical_request.write_to(text);
            let hash = sha256(text);
            text.clear();
            string_to_sign(&checked.timestamp, claim.scope(), &hash, text);
            let is_match = hmac::verify(&key, text, &provided_signature.unwrap_or_default()).is_ok();
            text.shrink_to(BUFFER_BYTES_RETAINED);
            (canonicalized, is_match)
        });

        let is_valid =
            is_match && provided_signature.is_some() && canonicalized.is_ok() && body_matches(request, &body_hash);
        match lookup {
            Err(error) => Err(error.into()),
            Ok(lookup) if is_valid => Ok(lookup.caller),
            Ok(_) => Err(mismatch()),
        }
    }
}

/// The signing time and signed header names of a claim that has passed the checks that need no secret.
struct CheckedClaim<'a> {
    /// The signing time, as `YYYYMMDDTHHMMSSZ`.
    timestamp: date::Timestamp,
    signed_headers: SignedHeaders<'a>,
}

impl SignatureClaim<'_> {
    /// Returns the session token, if it belongs to a lasting session or to one of an undeclared role.
    pub fn unverified_token(&self) -> Option<&str> {
        self.token().filter(|token| is_unverified_token(token))
    }

    /// Returns the owner of the access key and the session token, without verifying the signature. As with
    /// [`Verifier::identify`], `None` means that the credentials need no owner.
    pub fn claimed_caller(
        &self,
        accepted: AcceptedCredentials,
        credentials: &dyn CredentialSource,
    ) -> Result<Option<Caller>, ApiError> {
        let accepts_any = accepted == AcceptedCredentials::Any;
        if accepts_any && self.unverified_token().is_some() {
            return Ok(None);
        }
        match credentials.find(self.access_key(), self.token()) {
            Err(CredentialError::MadeUp) if accepts_any => Ok(None),
            lookup => Ok(Some(lookup?.caller)),
        }
    }

    /// Performs the checks that need no secret: the claim is complete, its time is valid, and it covers all required
    /// headers.
    fn check(&self, request: &IncomingRequest) -> Result<CheckedClaim<'_>, ApiError> {
        let signing_time = self.check_complete()?;
        let signed_at_seconds = date::parse_basic(&signing_time.text)
            .or_else(|| date::parse_http(&signing_time.text))
            .ok_or_else(|| {
                incomplete_signature(format!(
                    "Date must be in ISO-8601 'basic format'. Got '{}'. See http://en.wikipedia.org/wiki/ISO_8601",
                    signing_time.text
                ))
            })?;
        let timestamp = date::basic(signed_at_seconds);
        let timestamp_text = as_str(&timestamp);
        let day = self.day();
        if day != &timestamp_text[..8] {
            return Err(invalid_signature(format!(
                "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date \
                 from HTTP: '{day}' != '{}', from '{timestamp_text}'.",
                &timestamp_text[..8]
            )));
        }

        let signed_headers = SignedHeaders::parse(&self.signed_headers);
        if let Some(name) = signed_headers.first_unsigned_required(&request.parts.headers) {
            return Err(invalid_signature(if name == "host" {
                "'Host' or ':authority' must be a 'SignedHeader' in the AWS Authorization.".to_owned()
            } else {
                format!("'{name}' must be a 'SignedHeader' in the AWS Authorization.")
            }));
        }

        check_validity_period(
            signed_at_seconds,
            signing_time.expires,
            request.received_at,
            max_clock_skew(self.service()),
        )?;
        Ok(CheckedClaim { timestamp, signed_headers })
    }

    /// Returns the parts of the request that the signature covers.
    fn canonical_request<'a>(
        &self,
        request: &'a IncomingRequest,
        path: &'a str,
        signed_headers: &'a SignedHeaders<'a>,
        body_hash: [u8; 32],
    ) -> CanonicalRequest<'a> {
        let parts = &request.parts;
        CanonicalRequest {
            method: parts.method.as_str(),
            path,
            query: parts.uri.query().unwrap_or_default(),
            signature_in_query: self.is_presigned(),
            headers: &parts.headers,
            authority: parts.uri.authority().map(|authority| authority.as_str()),
            signed_headers,
            body_hash,
        }
    }
}

/// Checks that a signature made at `signed_at_seconds` (since 1970) is valid now. A presigned URL is valid for
/// `expires` seconds. Any other signature is valid within the allowed clock `skew`.
fn check_validity_period(
    signed_at_seconds: u64,
    expires: Option<&str>,
    now: UnixMillis,
    skew: u64,
) -> Result<(), ApiError> {
    let now = now.0 / 1000;
    let lifetime = match expires {
        None => skew,
        Some(text) => {
            let is_short_decimal = text.len() <= 6 && text.bytes().all(|byte| byte.is_ascii_digit());
            match text.parse::<u64>() {
                Ok(seconds) if is_short_decimal && (1..=EXPIRES_MAX).contains(&seconds) => seconds,
                _ => {
                    return Err(incomplete_signature(format!(
                        "X-Amz-Expires must be a number of seconds from 1 to {EXPIRES_MAX}, got '{text}'."
                    )));
                }
            }
        }
    };

    let format_time = date::basic;
    if signed_at_seconds + lifetime < now {
        return Err(signature_expired(signed_at_seconds, lifetime, now));
    }
    if signed_at_seconds > now + skew {
        return Err(invalid_signature(format!(
            "Signature not yet current: {} is still later than {} ({} + {}.)",
            as_str(&format_time(signed_at_seconds)),
            as_str(&format_time(now + skew)),
            as_str(&format_time(now)),
            format_duration(skew),
        )));
    }
    Ok(())
}

fn format_duration(seconds: u64) -> String {
    match seconds % 60 {
        0 => format!("{} min", seconds / 60),
        _ => format!("{seconds} sec"),
    }
}

/// Returns whether every `x-amz-content-sha256` header matches the body's hash. The signature always covers the real
/// hash, so `UNSIGNED-PAYLOAD` is rejected.
fn body_matches(request: &IncomingRequest, hash: &[u8; 32]) -> bool {
    let claimed = request.parts.headers.get_all("x-amz-content-sha256");
    claimed.iter().all(|value| value.as_bytes() == hex(hash))
}

/// Returns the error for an access key that could not be looked up in time.
fn unavailable() -> ApiError {
    ApiError::dependency_timeout("The access key could not be looked up in time. Nothing was changed.")
}

/// Returns the error for a signature that cannot be parsed.
fn incomplete_signature(message: impl Into<Cow<'static, str>>) -> ApiError {
    ApiError::client("IncompleteSignatureException", message)
}

/// Returns the error for a request that was signed more than `lifetime` before `now`. All three are in seconds.
pub fn signature_expired(signed_at: u64, lifetime: u64, now: u64) -> ApiError {
    let [signed_at, earliest, now] = [signed_at, now - lifetime, now].map(date::basic);
    invalid_signature(format!(
        "Signature expired: {} is now earlier than {} ({} - {}.)",
        as_str(&signed_at),
        as_str(&earliest),
        as_str(&now),
        format_duration(lifetime),
    ))
}

/// Returns the error for a signature that can be parsed but is not valid.
pub fn invalid_signature(message: impl Into<Cow<'static, str>>) -> ApiError {
    ApiError::client("InvalidSignatureException", message)
}

fn mismatch() -> ApiError {
    let error = invalid_signature(
        "The request signature we calculated does not match the signature you provided. Check \
         your AWS Secret Access Key and signing method. Consult the service documentation for \
         details.",
    );
    // The secret may have been replaced.
    ApiError { may_be_stale: true, ..error }
}

/// Returns the error for credentials that do not exist, or no longer do.
pub(crate) fn unrecognized() -> ApiError {
    let message = "The security token included in the request is invalid.";
    ApiError { may_be_stale: true, ..ApiError::client("UnrecognizedClientException", message) }
}

/// Returns the error for a request that must be authenticated again. A client sees it only once the time for that is up.
pub(crate) fn stale_caller() -> ApiError {
    let message =
        "The caller's user, role or session policies kept changing during the request. Nothing was changed. Try again.";
    ApiError { may_be_stale: true, ..ApiError::dependency_timeout(message) }
}

fn expired_token() -> ApiError {
    ApiError::client("ExpiredTokenException", "The security token included in the request is expired")
}
