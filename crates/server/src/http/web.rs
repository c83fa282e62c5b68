//! What web pages may ask.
//!
//! A browser sends requests to any address for whatever page is open, also to a server that listens on
//! loopback alone, and a page can make its own name lead there. But the browser says for whom it asks: in
//! `Origin` and, to some addresses, in `Sec-Fetch-Site` (Fetch Standard, "HTTP extensions"; W3C, "Fetch
//! Metadata Request Headers"). Programs say neither.
//!
//! So the APIs are for programs, whatever host they name, and for pages of origins that were named. Paths
//! for operators are not signed: they are for programs alone, which must call this machine by a name that
//! no stranger can have. Under such a name the console answers its own page.

use std::str::FromStr;
use std::sync::atomic::{AtomicU32, Ordering};

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Method, Response, StatusCode, Uri};

use crate::error::ApiError;
use crate::paths::{self, LOCALSTACK_HEALTH, LOCALSTACK_RESET, METRICS};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Asks whether a page may reach an address of a private network; of earlier Chromes.
const ASKS_PRIVATE: HeaderName = HeaderName::from_static("access-control-request-private-network");
const ALLOWS_PRIVATE: HeaderName = HeaderName::from_static("access-control-allow-private-network");

/// Headers of answers that pages may read; those of the real service, and our own.
const EXPOSED: HeaderValue = HeaderValue::from_static(
    "x-amzn-RequestId, x-amzn-ErrorType, x-amzn-ErrorMessage, Date, x-keyrum-outcome",
);

/// Where the paths for operators are.
const FOR_OPERATORS: [&str; 3] = ["/_keyrum/", LOCALSTACK_RESET, METRICS];

/// Under these no name belongs to a stranger: they mean this machine, or are given out by whoever runs the
/// network. Source: RFC 6761, 6762 and 8375; ICANN, `.internal`. The last one leads to this machine too, and
/// programs that were written for LocalStack use it.
const OWN_DOMAINS: [&str; 6] = [
    "localhost",
    "local",
    "internal",
    "test",
    "home.arpa",
    "localhost.localstack.cloud",
];

/// How many refused pages a server reports; any page could send as many as it likes.
const REPORTS_MAX: u32 = 20;

/// Where web pages come from, as browsers write it: `http://localhost:3000`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebOrigin(pub(super) String);

/// The text is no origin that could be named.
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
        // Neither `*` nor `null`, which any page can have, is one.
        let uri: Uri = text.parse().map_err(|_| invalid())?;
        let (Some(scheme), Some(host), "/" | "") = (uri.scheme_str(), uri.host(), uri.path())
        else {
            return Err(invalid());
        };
        let plain = uri.query().is_none() && !text.contains(['@', '*', '#']);
        if !plain || host.is_empty() {
            return Err(invalid());
        }
        let (scheme, host) = (scheme.to_ascii_lowercase(), host.to_ascii_lowercase());
        let usual = matches!(
            (&*scheme, uri.port_u16()),
            ("http", Some(80)) | ("https", Some(443))
        );
        let port = uri.port_u16().filter(|_| !usual);
        let port = port.map_or_else(String::new, |port| format!(":{port}"));
        Ok(Self(format!("{scheme}://{host}{port}")))
    }
}

/// Which pages a server lets ask.
pub(super) struct Pages {
    allowed: Vec<WebOrigin>,
    /// Whether every path is for operators.
    for_operators: bool,
    reported: AtomicU32,
}

impl Pages {
    pub(super) fn new(allowed: Vec<WebOrigin>, for_operators: bool) -> Self {
        Self {
            allowed,
            for_operators,
            reported: AtomicU32::new(0),
        }
    }

    /// Lets a request in or refuses it; gives the origin if it comes from a page.
    /// `is_here`: whether it comes from this machine.
    pub(super) fn admit(
        &self,
        parts: &Parts,
        is_here: bool,
    ) -> Result<Option<HeaderValue>, ApiError> {
        let headers = &parts.headers;
        let mut origins = headers.get_all(header::ORIGIN).iter();
        let (origin, another) = (origins.next(), origins.next());
        let site = headers.get(FETCH_SITE).map(HeaderValue::as_bytes);
        if !self.for_operators && paths::is_console_path(parts) {
            return admit_to_console(parts).map(|()| None);
        }
        // It only leads there.
        if !self.for_operators && paths::is_front_door(parts) {
            return Ok(None);
        }
        let mut operators = FOR_OPERATORS.into_iter();
        let restarts = parts.uri.path() == LOCALSTACK_HEALTH && parts.method == Method::POST;
        if self.for_operators || restarts || operators.any(|at| parts.uri.path().starts_with(at)) {
            // `none` is a person who typed the address.
            if origin.is_some() || site.is_some_and(|site| site != b"none") {
                return Err(refused(format!(
                    "{} accepts requests from tools such as curl, not from web pages. Nothing was done.",
                    parts.uri.path()
                )));
            }
            // Other machines scrape this one by whatever name it has, and what they see they could read
            // anyway. A page in a browser that runs here is a stranger who could not.
            let any_name = !is_here && parts.uri.path() == METRICS && !self.for_operators;
            return match foreign_host(parts) {
                _ if any_name => Ok(None),
                None => Ok(None),
                Some(host) => Err(refused(format!(
                    "{} is not served under the host name {host}, to prevent DNS rebinding attacks. Nothing was done. \
                     Use an IP address or localhost, or add the header Host: localhost.",
                    parts.uri.path()
                ))),
            };
        }
        match (origin, site) {
            (None, Some(b"cross-site" | b"same-site")) => Err(refused(
                "This request comes from a web page but has no Origin header. Nothing was done. Use fetch with mode \
                 cors, as the AWS SDK for JavaScript does.",
            )),
            (None, _) => Ok(None),
            (Some(origin), _) if another.is_none() && self.allows(origin) => {
                Ok(Some(origin.clone()))
            }
            (Some(origin), _) => {
                if self.reported.fetch_add(1, Ordering::Relaxed) < REPORTS_MAX {
                    tracing::warn!(
                        ?origin,
                        "rejected a request from a web page whose origin is not allowed"
                    );
                }
                let origin = String::from_utf8_lossy(origin.as_bytes());
                Err(refused(format!(
                    "The origin {origin} is not allowed to call this endpoint. Nothing was done. To allow it, use \
                     `keyrum dev --allow-origin` or `allow_origins` in the topology file."
                )))
            }
        }
    }

    fn allows(&self, origin: &HeaderValue) -> bool {
        let mut allowed = self.allowed.iter();
        allowed.any(|own| own.0.as_bytes() == origin.as_bytes())
    }
}

/// The console is for its own page alone, and for whoever opens that: the address a person typed, or a link.
fn admit_to_console(parts: &Parts) -> Result<(), ApiError> {
    let headers = &parts.headers;
    if let Some(host) = foreign_host(parts) {
        return Err(refused(format!(
            "The console is not served under the host name {host}, to prevent DNS rebinding attacks. Nothing was done. \
             Use an IP address or localhost."
        )));
    }
    let host = headers.get(header::HOST).map(HeaderValue::as_bytes);
    let host = host.or_else(|| Some(parts.uri.authority()?.as_str().as_bytes()));
    let is_own = |origin: &HeaderValue| {
        let origin = origin.as_bytes();
        let at = origin
            .strip_prefix(b"http://")
            .or_else(|| origin.strip_prefix(b"https://"));
        at.is_some() && at == host
    };
    let site = headers.get(FETCH_SITE).map(HeaderValue::as_bytes);
    let from_here = matches!(site, None | Some(b"none" | b"same-origin"));
    if headers.get_all(header::ORIGIN).iter().all(is_own) && (from_here || paths::wants_page(parts))
    {
        return Ok(());
    }
    Err(refused(
        "The console accepts requests only from its own page, and this request comes from another origin. Nothing was \
         done.",
    ))
}

fn refused(message: impl Into<std::borrow::Cow<'static, str>>) -> ApiError {
    ApiError {
        status: StatusCode::FORBIDDEN.as_u16(),
        ..ApiError::client("AccessDeniedException", message)
    }
}

/// The host that a request names, if a stranger could have that name.
pub(super) fn foreign_host(parts: &Parts) -> Option<String> {
    let named = parts.headers.get_all(header::HOST).iter();
    let named = named.map(|host| String::from_utf8_lossy(host.as_bytes()).into_owned());
    let target = parts.uri.authority().map(|host| host.as_str().to_owned());
    named.chain(target).find(|host| !is_own(host))
}

/// Whether a host, with its port if any, is an address, a name without a domain, as containers have them,
/// or one of [`OWN_DOMAINS`].
fn is_own(host: &str) -> bool {
    // No browser leaves it out.
    if host.is_empty() {
        return true;
    }
    let Ok(authority) = host.parse::<Authority>() else {
        return false;
    };
    let name = authority.host().to_ascii_lowercase();
    let name = name.strip_suffix('.').unwrap_or(&name);
    let Some((_, last)) = name.rsplit_once('.') else {
        return true;
    };
    let within = |domain: &str| {
        let rest = name.strip_suffix(domain);
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    // No top-level domain begins with a digit.
    last.starts_with(|first: char| first.is_ascii_digit()) || OWN_DOMAINS.into_iter().any(within)
}

/// Whether a browser asks what a page may send.
pub(super) fn is_preflight(parts: &Parts) -> bool {
    parts.method == Method::OPTIONS
        && parts
            .headers
            .contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Lets a page that may call send what it wants to.
pub(super) fn preflight(parts: &Parts) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("GET, POST"),
    );
    if let Some(wanted) = parts.headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    if parts.headers.contains_key(ASKS_PRIVATE) {
        headers.insert(ALLOWS_PRIVATE, HeaderValue::from_static("true"));
    }
    // Two hours, the most that browsers remember it.
    headers.insert(
        header::ACCESS_CONTROL_MAX_AGE,
        HeaderValue::from_static("7200"),
    );
    response
}

/// Lets the page of this origin read an answer.
pub(super) fn let_read(origin: HeaderValue, headers: &mut HeaderMap) {
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
    headers.insert(header::VARY, HeaderValue::from_static("Origin"));
}
