//! Decides which requests from web browsers are accepted, using CORS and protection from DNS rebinding.
//!
//! Any web page can make a browser send requests to any address, including localhost. With DNS rebinding, a page can
//! also make its own host name resolve to that address. But browsers identify the page in the `Origin` header and, for
//! some addresses, in `Sec-Fetch-Site`. SDKs and tools send neither. The rules are:
//!
//! - The AWS APIs, including those that are forwarded to another emulator, accept SDKs, and pages from allowed origins.
//!   They do not check the `Host` header, because SDKs may reach the server under any name.
//! - The exception is a GET that names an `Action`. Over plain HTTP, a page can send one with neither header, so the rule
//!   for operators applies to its `Host`. SDKs use POST, except in presigned URLs, so a signed read is exempt. A signed
//!   write to IAM is not, because a page can make up a signature that a test cluster accepts.
//! - The routes for operators, including the admin API, have no SigV4 signatures. They reject all web pages, and
//!   require the `Host` header to be an IP address or a name that an attacker cannot register.
//! - The console has the same rule for `Host`, and accepts only its own page.
//! - `/metrics` checks `Host` only for requests from this machine, because remote scrapers use arbitrary names. This is
//!   safe: DNS rebinding only helps an attacker to reach a port that is otherwise unreachable.
//!
//! If a request arrives through the cluster's proxy, the proxy applies these rules and the node does not check again.
//!
//! Limit: over plain HTTP and under a public host name, a page's other GETs look like those of an SDK and are served.
//!
//! Source: Fetch Standard, "HTTP extensions"; W3C, "Fetch Metadata Request Headers".

use std::str::FromStr;
use std::sync::atomic::{AtomicU32, Ordering};

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Method, Response, StatusCode, Uri};

use crate::paths::{self, LOCALSTACK_HEALTH, LOCALSTACK_RESET, METRICS_PATH};
use crate::protocol::error::ApiError;
use crate::protocol::form::{IAM_API_VERSION, form_pairs};
use crate::role_url::path::route_path;

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The preflight header with which older versions of Chrome request access to a private network.
const REQUEST_PRIVATE_NETWORK: HeaderName = HeaderName::from_static("access-control-request-private-network");
const ALLOW_PRIVATE_NETWORK: HeaderName = HeaderName::from_static("access-control-allow-private-network");

/// The response headers that pages may read: those of AWS KMS, and Keyrum's own.
const EXPOSED_HEADERS: HeaderValue = HeaderValue::from_static(
    "x-amzn-RequestId, x-amzn-ErrorType, x-amzn-ErrorMessage, Date, x-keyrum-outcome, smithy-protocol",
);

/// The path prefixes of the routes for operators.
const OPERATOR_PATHS: [&str; 3] = ["/_keyrum/", LOCALSTACK_RESET, METRICS_PATH];

/// The domains under which an attacker cannot register a name, because they refer to this machine or are assigned
/// within the local network. The last one also resolves to this machine, and applications written for LocalStack use
/// it.
///
/// Source: RFC 6761, 6762 and 8375; ICANN, `.internal`.
const TRUSTED_DOMAINS: [&str; 6] =
    ["localhost", "local", "internal", "test", "home.arpa", "localhost.localstack.cloud"];

/// The maximum number of rejected origins that a server logs. Without a limit, any page could flood the log.
const WARNINGS_MAX: u32 = 20;

/// The origin of a web page, normalized as browsers send it, such as `http://localhost:3000`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebOrigin(pub(super) String);

/// The error for a string that is not a valid web origin.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "{0:?} is not a valid web origin: give the scheme, host and port as shown in the browser's address bar, such as \
     http://localhost:3000"
)]
pub struct InvalidWebOrigin(String);

impl FromStr for WebOrigin {
    type Err = InvalidWebOrigin;

    fn from_str(text: &str) -> Result<Self, InvalidWebOrigin> {
        let invalid = || InvalidWebOrigin(text.to_owned());
        // This rejects `*` and `null`, which would match any page.
        let uri: Uri = text.parse().map_err(|_| invalid())?;
        let (Some(scheme), Some(host), "/" | "") = (uri.scheme_str(), uri.host(), uri.path()) else {
            return Err(invalid());
        };
        let has_only_origin_parts = uri.query().is_none() && !text.contains(['@', '*', '#']);
        if !has_only_origin_parts || host.is_empty() {
            return Err(invalid());
        }
        let (scheme, host) = (scheme.to_ascii_lowercase(), host.to_ascii_lowercase());
        let port = match (&*scheme, uri.port_u16()) {
            ("http", Some(80)) | ("https", Some(443)) | (_, None) => String::new(),
            (_, Some(port)) => format!(":{port}"),
        };
        Ok(Self(format!("{scheme}://{host}{port}")))
    }
}

/// A server's rules for requests from browsers.
pub(super) struct BrowserPolicy {
    allowed: Vec<WebOrigin>,
    /// Whether every path is for operators.
    for_operators: bool,
    rejected_origin_count: AtomicU32,
}

impl BrowserPolicy {
    pub(super) fn new(allowed: Vec<WebOrigin>, for_operators: bool) -> Self {
        Self { allowed, for_operators, rejected_origin_count: AtomicU32::new(0) }
    }

    /// Accepts or rejects a request. If it is a cross-origin request from an allowed page, returns that origin.
    /// `is_loopback` states whether the request comes from this machine.
    pub(super) fn admit(&self, parts: &Parts, is_loopback: bool) -> Result<Option<HeaderValue>, ApiError> {
        let headers = &parts.headers;
        let origin = headers.get(header::ORIGIN);
        let site = headers.get(FETCH_SITE).map(HeaderValue::as_bytes);

        if !self.for_operators && paths::is_console_path(parts) {
            return admit_to_console(parts).map(|()| None);
        }
        // This request only redirects to the console.
        if !self.for_operators && paths::is_navigation_to_root(parts) {
            return Ok(None);
        }

        // The routes for operators reject all web pages. As in LocalStack, a POST to the health endpoint is a restart.
        let path = route_path(&parts.uri);
        let mut operator_paths = OPERATOR_PATHS.into_iter();
        let is_restart = path == LOCALSTACK_HEALTH && parts.method == Method::POST;
        if self.for_operators || is_restart || operator_paths.any(|prefix| path.starts_with(prefix)) {
            // `none` means that the user typed the address.
            if origin.is_some() || site.is_some_and(|site| site != b"none") {
                return Err(forbidden(format!(
                    "{} accepts requests from tools such as curl, not from web pages. Nothing was done.",
                    parts.uri.path()
                )));
            }

            // Remote scrapers may use any name for this host, and can reach the port anyway. Only a page in a local
            // browser would gain access through DNS rebinding.
            let allows_any_host = !is_loopback && path == METRICS_PATH && !self.for_operators;
            return match untrusted_host(parts) {
                _ if allows_any_host => Ok(None),
                None => Ok(None),
                Some(host) => Err(forbidden(format!(
                    "{} is not served under the host name {host}, to prevent DNS rebinding attacks. Nothing was done. \
                     Use an IP address or localhost, or add the header Host: localhost.",
                    parts.uri.path()
                ))),
            };
        }

        self.admit_to_api(parts)
    }

    /// Accepts a request for an AWS API if it comes from an SDK, which sends no origin, or from an allowed page. Returns
    /// that page's origin, if the request names it.
    pub(super) fn admit_to_api(&self, parts: &Parts) -> Result<Option<HeaderValue>, ApiError> {
        let headers = &parts.headers;
        let mut origins = headers.get_all(header::ORIGIN).iter();
        let origin = origins.next();
        let second_origin = origins.next();
        let site = headers.get(FETCH_SITE).map(HeaderValue::as_bytes);

        match (origin, site) {
            // An image or a link, such as a presigned URL of S3, names its page only in `Referer`.
            (None, Some(b"cross-site" | b"same-site")) if self.allows_referrer(headers) => Ok(None),
            (None, Some(b"cross-site" | b"same-site")) => Err(forbidden(
                "This request comes from a web page but has no Origin header. Nothing was done. Allow the page's origin \
                 with `keyrum dev --allow-origin` or `allow_origins` in the topology file, and use fetch with mode \
                 cors, as the AWS SDK for JavaScript does.",
            )),
            (None, _)
                if needs_trusted_host(parts)
                    && let Some(host) = untrusted_host(parts) =>
            {
                Err(forbidden(format!(
                    "This action is not served for a GET under the host name {host}, because a web page could have sent it. \
                 Nothing was done. Use POST, an IP address or localhost."
                )))
            }
            (None, _) => Ok(None),
            (Some(origin), _) if second_origin.is_none() && self.allows(origin) => Ok(Some(origin.clone())),
            (Some(origin), _) => {
                if self.rejected_origin_count.fetch_add(1, Ordering::Relaxed) < WARNINGS_MAX {
                    tracing::warn!(?origin, "rejected a request from a web page whose origin is not allowed");
                }
                let origin = String::from_utf8_lossy(origin.as_bytes());
                Err(forbidden(format!(
                    "The origin {origin} is not allowed to call this endpoint. Nothing was done. To allow it, use \
                     `keyrum dev --allow-origin` or `allow_origins` in the topology file."
                )))
            }
        }
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let mut allowed = self.allowed.iter();
        allowed.any(|entry| entry.0.as_bytes() == origin.as_bytes())
    }

    fn allows_referrer(&self, headers: &HeaderMap) -> bool {
        let referrer = headers.get(header::REFERER).map_or(&[][..], HeaderValue::as_bytes);
        let mut paths = self.allowed.iter().filter_map(|entry| referrer.strip_prefix(entry.0.as_bytes()));
        paths.any(|path| path.starts_with(b"/"))
    }
}

/// Returns whether a request runs an action of the Query protocol with a method for which browsers omit `Origin`, and
/// is not a presigned URL that must work under any host name.
fn needs_trusted_host(parts: &Parts) -> bool {
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        return false;
    }
    let query = Vec::from_iter(form_pairs(parts.uri.query().unwrap_or_default()));
    let values = |wanted: &'static str| query.iter().filter(move |(name, _)| name == wanted).map(|(_, value)| &**value);
    let authorizations = parts.headers.get_all(header::AUTHORIZATION).iter();
    let mut credentials = Vec::from_iter(authorizations.map(|value| String::from_utf8_lossy(value.as_bytes())));
    credentials.extend(values("X-Amz-Credential").map(Into::into));

    let is_for_iam = credentials.iter().any(|credential| credential.contains("/iam/"))
        || values("Version").any(|version| version == IAM_API_VERSION);
    let is_read = |action: &str| action.starts_with("Get") || action.starts_with("List");
    values("Action").any(|action| credentials.is_empty() || is_for_iam && !is_read(action))
}

/// Accepts a console request only from the console's own page, or from a user who opens it by its address or by a link.
fn admit_to_console(parts: &Parts) -> Result<(), ApiError> {
    let headers = &parts.headers;
    if let Some(host) = untrusted_host(parts) {
        return Err(forbidden(format!(
            "The console is not served under the host name {host}, to prevent DNS rebinding attacks. Nothing was done. \
             Use an IP address or localhost."
        )));
    }

    let host = headers
        .get(header::HOST)
        .map(HeaderValue::as_bytes)
        .or_else(|| Some(parts.uri.authority()?.as_str().as_bytes()));
    let is_own = |origin: &HeaderValue| {
        let origin = origin.as_bytes();
        let origin_host = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
        origin_host.is_some() && origin_host == host
    };
    let site = headers.get(FETCH_SITE).map(HeaderValue::as_bytes);
    let is_same_origin = matches!(site, None | Some(b"none" | b"same-origin"));
    if headers.get_all(header::ORIGIN).iter().all(is_own) && (is_same_origin || paths::is_navigation(parts)) {
        return Ok(());
    }

    Err(forbidden(
        "The console accepts requests only from its own page, and this request comes from another origin. Nothing was \
         done.",
    ))
}

fn forbidden(message: impl Into<std::borrow::Cow<'static, str>>) -> ApiError {
    ApiError { status: StatusCode::FORBIDDEN.as_u16(), ..ApiError::client("AccessDeniedException", message) }
}

/// Returns the host that a request addresses, if an attacker could have registered that name.
pub(super) fn untrusted_host(parts: &Parts) -> Option<String> {
    let hosts = parts.headers.get_all(header::HOST).iter();
    let hosts = hosts.map(|host| String::from_utf8_lossy(host.as_bytes()).into_owned());
    let target = parts.uri.authority().map(|host| host.as_str().to_owned());
    hosts.chain(target).find(|host| !is_trusted_host(host))
}

/// Returns whether a host, with an optional port, is safe from DNS rebinding. That is true for an IP address, a name
/// without a domain (as containers have), and a name under [`TRUSTED_DOMAINS`].
fn is_trusted_host(host: &str) -> bool {
    // Browsers never send an empty host.
    if host.is_empty() {
        return true;
    }
    let Ok(authority) = host.parse::<Authority>() else {
        return false;
    };
    let name = authority.host().to_ascii_lowercase();
    let name = name.trim_suffix('.');
    let Some((_, last_label)) = name.rsplit_once('.') else {
        return true;
    };
    let within = |domain: &str| {
        let rest = name.strip_suffix(domain);
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    // No top-level domain begins with a digit, so such a host is an IP address.
    last_label.starts_with(|first: char| first.is_ascii_digit()) || TRUSTED_DOMAINS.into_iter().any(within)
}

/// Returns whether a request is a CORS preflight request.
pub(super) fn is_preflight(parts: &Parts) -> bool {
    parts.method == Method::OPTIONS && parts.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Returns the preflight response for an allowed origin. It permits all requested headers.
pub(super) fn preflight_response(parts: &Parts) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST"));
    if let Some(requested) = parts.headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, requested.clone());
    }
    if parts.headers.contains_key(REQUEST_PRIVATE_NETWORK) {
        headers.insert(ALLOW_PRIVATE_NETWORK, HeaderValue::from_static("true"));
    }
    // Two hours, the longest time for which Chrome caches the result.
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("7200"));
    response
}

/// Adds the CORS headers that let a page of this origin read the response.
pub(super) fn add_cors_headers(origin: HeaderValue, headers: &mut HeaderMap) {
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED_HEADERS);
    headers.insert(header::VARY, HeaderValue::from_static("Origin"));
}
