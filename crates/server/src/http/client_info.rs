//! The client's address and TLS details, and how the proxy passes them to a node.
//!
//! A node behind the cluster's proxy sees only the proxy's connection. The proxy therefore sends the client's details
//! in the `x-keyrum-forwarded` header, which a node accepts only from that proxy:
//!
//! - A proxy on the same host includes a token derived from the node's admin token, which only the user who runs the
//!   cluster can read.
//! - A proxy on another host authenticates with mutual TLS, using the cluster's certificates, and needs no token.
//!
//! If any other client sends this header, the proxy replaces it and a node removes it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hyper::HeaderMap;
use hyper::header::{self, HeaderName, HeaderValue};
use keyrum_types::hex;
use ring::hmac;
use rustls::{NamedGroup, ProtocolVersion, ServerConnection};

use super::IncomingRequest;
use super::secret_token::SecretToken;

/// The header in which the proxy passes the client's details, as `TOKEN ADDRESS VERSION SUITE GROUP LOGGED`.
const FORWARDED_HEADER: HeaderName = HeaderName::from_static("x-keyrum-forwarded");

/// The last field of that header if the proxy logs the call.
const LOGGED: &str = "1";

/// The placeholder for an absent or unknown value.
const NONE: &str = "-";

/// The details of a request's client, for policy conditions and audit records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestFacts<'a> {
    /// The access key id in the request. Its signature has not necessarily been verified.
    pub access_key_id: Option<&'a str>,
    /// The client's address, even behind the proxy. `None` on a network without addresses.
    pub source: Option<IpAddr>,
    /// The `User-Agent` header, if it is text.
    pub user_agent: Option<&'a str>,
    /// The host name that the client addressed.
    pub host: Option<&'a str>,
    /// The TLS details of the client's connection. `None` for plain HTTP.
    pub tls: Option<TlsFacts>,
}

impl<'a> RequestFacts<'a> {
    /// Collects the details of a request. `access_key_id` comes from its signature, if it has one.
    pub fn from_request(request: &'a IncomingRequest, access_key_id: Option<&'a str>) -> Self {
        let parts = &request.parts;
        let text = |name| parts.headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        let authority = || parts.uri.authority().map(|authority| authority.as_str());
        Self {
            access_key_id,
            source: request.client.source,
            user_agent: text(header::USER_AGENT),
            host: text(header::HOST).or_else(authority),
            tls: request.client.tls,
        }
    }
}

/// The TLS parameters of a connection, named as in AWS's audit records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TlsFacts {
    /// The protocol version, such as `TLSv1.3`.
    pub version: &'static str,
    /// The cipher suite, such as `TLS_AES_128_GCM_SHA256`, or `ECDHE-RSA-AES128-GCM-SHA256` with TLS 1.2.
    pub cipher_suite: &'static str,
    /// The key exchange group, such as `x25519`.
    pub key_exchange: &'static str,
}

/// The known TLS versions. [`TlsFacts`] holds only names from this table and the next two, so a proxy cannot pass
/// arbitrary text.
const VERSIONS: [&str; 2] = ["TLSv1.3", "TLSv1.2"];
/// The known cipher suites, each with its name in rustls and its name in audit records.
const SUITES: [(&str, &str); 9] = [
    ("TLS13_AES_256_GCM_SHA384", "TLS_AES_256_GCM_SHA384"),
    ("TLS13_AES_128_GCM_SHA256", "TLS_AES_128_GCM_SHA256"),
    ("TLS13_CHACHA20_POLY1305_SHA256", "TLS_CHACHA20_POLY1305_SHA256"),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "ECDHE-ECDSA-AES256-GCM-SHA384"),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "ECDHE-ECDSA-AES128-GCM-SHA256"),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", "ECDHE-ECDSA-CHACHA20-POLY1305"),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "ECDHE-RSA-AES256-GCM-SHA384"),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "ECDHE-RSA-AES128-GCM-SHA256"),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "ECDHE-RSA-CHACHA20-POLY1305"),
];
const KEY_EXCHANGE_GROUPS: [(NamedGroup, &str); 4] = [
    (NamedGroup::X25519MLKEM768, "X25519MLKEM768"),
    (NamedGroup::X25519, "x25519"),
    (NamedGroup::secp256r1, "secp256r1"),
    (NamedGroup::secp384r1, "secp384r1"),
];

impl TlsFacts {
    /// Returns the parameters that were negotiated with a client.
    pub(super) fn negotiated(connection: &ServerConnection) -> Self {
        let suite = connection.negotiated_cipher_suite();
        let suite = suite.and_then(|suite| suite.suite().as_str());
        let group = connection.negotiated_key_exchange_group();
        let group = group.map(|group| group.name());
        let audit_name = |names: &[(&str, &'static str)]| {
            let mut names = names.iter().filter(|(name, _)| Some(*name) == suite);
            names.next().map_or(NONE, |(_, name)| name)
        };
        Self {
            version: match connection.protocol_version() {
                Some(ProtocolVersion::TLSv1_3) => VERSIONS[0],
                _ => VERSIONS[1],
            },
            cipher_suite: audit_name(&SUITES),
            key_exchange: KEY_EXCHANGE_GROUPS
                .iter()
                .find(|(name, _)| Some(*name) == group)
                .map_or(NONE, |(_, name)| name),
        }
    }

    /// Parses the values from the proxy's header. Returns `None` unless the version is known.
    fn parse(version: &str, suite: &str, group: &str) -> Option<Self> {
        Some(Self {
            version: VERSIONS.into_iter().find(|name| *name == version)?,
            cipher_suite: SUITES.iter().find(|(_, name)| *name == suite).map_or(NONE, |(_, name)| name),
            key_exchange: KEY_EXCHANGE_GROUPS.iter().find(|(_, name)| *name == group).map_or(NONE, |(_, name)| name),
        })
    }
}

/// The address and TLS details of a client's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClientInfo {
    pub(crate) source: Option<IpAddr>,
    pub(crate) tls: Option<TlsFacts>,
    /// Whether the cluster's proxy logs the call, and so wants the node's decision. A client cannot set this.
    pub is_logged_by_proxy: bool,
}

impl ClientInfo {
    /// Creates the details of a connection from `address`, which is `HOST:PORT`.
    pub(super) fn new(address: &str, tls: Option<TlsFacts>) -> Self {
        let source = address.parse::<SocketAddr>().ok();
        Self {
            // Convert an IPv4-mapped IPv6 address back to IPv4.
            source: source.map(|address| address.ip().to_canonical()),
            tls,
            is_logged_by_proxy: false,
        }
    }

    /// Returns whether the client has this address.
    pub fn is_from(&self, address: IpAddr) -> bool {
        self.source == Some(address.to_canonical())
    }

    /// Returns whether the client has a loopback address.
    pub fn is_loopback(&self) -> bool {
        self.source.is_some_and(|ip| ip.is_loopback())
    }

    /// Sets the forwarding header without a token, for a node that authenticates the proxy by its certificate.
    pub fn set_header_without_token(&self, headers: &mut HeaderMap) {
        self.set_header(NONE, headers);
    }

    fn set_header(&self, token: &str, headers: &mut HeaderMap) {
        let source = match self.source {
            None => NONE,
            // The usual client of a test cluster. Formatting an address is slow.
            Some(IpAddr::V4(Ipv4Addr::LOCALHOST)) => "127.0.0.1",
            Some(source) => &source.to_string(),
        };
        let [version, suite, group] =
            self.tls.map_or([NONE; 3], |tls| [tls.version, tls.cipher_suite, tls.key_exchange]);
        let logged = if self.is_logged_by_proxy { LOGGED } else { NONE };
        let text = [token, source, version, suite, group, logged].join(" ");
        if let Ok(mut value) = HeaderValue::try_from(text) {
            value.set_sensitive(true);
            headers.insert(FORWARDED_HEADER, value);
        }
    }
}

/// The token with which a proxy authenticates to a node on the same host, so that the node trusts the forwarded client
/// details.
#[derive(Clone)]
pub struct ProxyToken {
    secret: Arc<SecretToken>,
    /// The token as it appears in the header.
    text: Arc<str>,
}

impl ProxyToken {
    /// Derives the proxy token from a node's admin token. Whitespace around the admin token, such as a file's final
    /// newline, is ignored.
    pub fn from_admin_token(admin_token: &str) -> Self {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, admin_token.trim().as_bytes());
        let text = hex(hmac::sign(&secret, b"keyrum proxy token").as_ref());
        Self { secret: Arc::new(SecretToken::new(&text)), text: text.into() }
    }

    /// Returns whether `presented` equals this token. The comparison takes constant time.
    fn matches(&self, presented: &str) -> bool {
        self.secret.matches(presented.as_bytes())
    }

    /// Sets the forwarding header to this token and the client's details.
    pub fn set_header(&self, client: &ClientInfo, headers: &mut HeaderMap) {
        client.set_header(&self.text, headers);
    }
}

impl PartialEq for ProxyToken {
    fn eq(&self, other: &Self) -> bool {
        self.matches(&other.text)
    }
}

impl Eq for ProxyToken {}

/// Removes the forwarding header, and returns the client details in it. Returns `None` unless the header has the node's
/// token, or the connection `is_authenticated` by a certificate.
pub(super) fn take_forwarded_client(
    headers: &mut HeaderMap,
    token: Option<&ProxyToken>,
    is_authenticated: bool,
) -> Option<ClientInfo> {
    let value = headers.remove(FORWARDED_HEADER)?;
    let mut fields = value.to_str().ok()?.split(' ');
    let presented = fields.next()?;
    if !is_authenticated && !token?.matches(presented) {
        return None;
    }
    let source = fields.next()?.parse().ok();
    let tls = TlsFacts::parse(fields.next()?, fields.next()?, fields.next()?);
    Some(ClientInfo { source, tls, is_logged_by_proxy: fields.next() == Some(LOGGED) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client_info() -> ClientInfo {
        ClientInfo {
            is_logged_by_proxy: true,
            source: Some("192.0.2.7".parse().unwrap()),
            tls: Some(TlsFacts {
                version: "TLSv1.2",
                cipher_suite: "ECDHE-RSA-AES128-GCM-SHA256",
                key_exchange: "secp384r1",
            }),
        }
    }

    /// Catches a client that can forge its address, and a node that ignores the details from its proxy.
    #[test]
    fn only_the_proxy_is_trusted() {
        let token = ProxyToken::from_admin_token("abc\n");
        let same_token = ProxyToken::from_admin_token("abc");
        let (with_certificate, without_certificate) = (true, false);
        for client in [client_info(), ClientInfo::default()] {
            // The right token is accepted, and the header is removed.
            let mut headers = HeaderMap::new();
            token.set_header(&client, &mut headers);
            let mut copy = headers.clone();
            assert_eq!(take_forwarded_client(&mut headers, Some(&same_token), without_certificate), Some(client));
            assert!(headers.is_empty());
            assert_eq!(take_forwarded_client(&mut headers, Some(&same_token), without_certificate), None);

            // A node with another token, or with none, ignores the header and removes it too.
            let other_token = ProxyToken::from_admin_token("abd");
            assert_eq!(take_forwarded_client(&mut copy.clone(), Some(&other_token), without_certificate), None);
            assert_eq!(take_forwarded_client(&mut copy, None, without_certificate), None);
            assert!(copy.is_empty());

            // A header without a token requires a certificate.
            client.set_header_without_token(&mut headers);
            let mut copy = headers.clone();
            assert_eq!(take_forwarded_client(&mut headers, Some(&token), with_certificate), Some(client));
            assert_eq!(take_forwarded_client(&mut copy, Some(&token), without_certificate), None);
        }

        // Forged headers are ignored, including one that contains the admin token itself.
        let mut headers = HeaderMap::new();
        for value in ["", "- 192.0.2.1 - - -", " 192.0.2.1 - - -", "abc 192.0.2.1 - - -"] {
            headers.insert(FORWARDED_HEADER, value.parse().unwrap());
            assert_eq!(take_forwarded_client(&mut headers, Some(&token), without_certificate), None, "{value}");
        }
    }

    /// Catches an IPv4 client whose address is misreported because it connected to an IPv6 listener.
    #[test]
    fn ipv4_mapped_addresses_are_normalized() {
        let source_of = |address: &str| ClientInfo::new(address, None).source.map(|ip| ip.to_string());
        assert_eq!(source_of("192.0.2.7:1"), Some("192.0.2.7".to_owned()));
        assert_eq!(source_of("[::ffff:192.0.2.7]:1"), Some("192.0.2.7".to_owned()));
        assert_eq!(source_of("[2001:db8::1]:1"), Some("2001:db8::1".to_owned()));
        assert_eq!(source_of("memory"), None);
    }
}
