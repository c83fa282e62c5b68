//! The address at which other nodes and clients reach a node.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The maximum length of a host name, in bytes. Source: RFC 1035, section 2.3.4.
const NAME_BYTES_MAX: usize = 253;
/// The maximum length of one dot-separated label of a host name, in bytes.
const LABEL_BYTES_MAX: usize = 63;

/// The address at which a node is reached: an IP address, or a host name that is resolved for each connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Address {
    /// An IP address, such as `192.168.1.5`.
    Ip(IpAddr),
    /// A host name, such as `host2.example`.
    Name(String),
}

/// The text is not a valid node address.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "\"{text}\" is not a valid node address: use an IP address such as \"127.0.0.2\", or a host name that every host \
     of the cluster can resolve; ports are set in separate fields"
)]
pub struct InvalidAddress {
    text: String,
}

impl Address {
    /// The address 127.0.0.1.
    pub const LOCALHOST: Self = Self::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST));

    /// Returns whether this is a loopback address, which only this host can reach.
    pub fn is_loopback(&self) -> bool {
        matches!(self, Self::Ip(ip) if ip.is_loopback())
    }

    /// Returns the address with a port, as `HOST:PORT`.
    pub fn with_port(&self, port: u16) -> String {
        match self {
            Self::Ip(IpAddr::V6(ip)) => format!("[{ip}]:{port}"),
            other => format!("{other}:{port}"),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let invalid = || InvalidAddress { text: text.to_owned() };
        if let Ok(ip) = text.parse::<IpAddr>() {
            let reachable = !ip.is_unspecified() && !ip.is_multicast();
            return reachable.then_some(Self::Ip(ip.to_canonical())).ok_or_else(invalid);
        }
        is_host_name(text).then(|| Self::Name(text.to_owned())).ok_or_else(invalid)
    }
}

/// Returns whether `text` is a valid host name other than `localhost`.
fn is_host_name(text: &str) -> bool {
    let labels: Vec<_> = text.trim_suffix('.').split('.').collect();
    let is_label = |label: &&str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(is_allowed)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // A name such as `10.0.0.300` is a mistyped IP address.
    let is_number = |label: &&str| label.bytes().all(|byte| byte.is_ascii_digit());
    text.len() <= NAME_BYTES_MAX
        && labels.iter().all(is_label)
        && !labels.last().is_some_and(is_number)
        && !text.eq_ignore_ascii_case("localhost")
}

impl TryFrom<String> for Address {
    type Error = InvalidAddress;

    fn try_from(text: String) -> Result<Self, InvalidAddress> {
        text.parse()
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an accepted address that cannot be connected to, and an address that is formatted ambiguously with its
    /// port.
    #[test]
    fn addresses_are_validated_and_formatted_with_a_port() {
        for (text, with_port) in [
            ("10.0.0.1", "10.0.0.1:80"),
            ("fd00::1", "[fd00::1]:80"),
            ("::ffff:10.0.0.1", "10.0.0.1:80"),
            ("host-2.example", "host-2.example:80"),
            ("kms_0", "kms_0:80"),
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.with_port(80), with_port, "{text}");
            let reparsed: Address = String::from(address.clone()).parse().unwrap();
            assert_eq!(reparsed, address);
        }
        for invalid in [
            "",
            "0.0.0.0",
            "::",
            "224.0.0.1",
            "10.0.0.300",
            "10.0.0.1:80",
            "a..b",
            "-a",
            "a b",
            "localhost",
            "http://a",
        ] {
            assert!(invalid.parse::<Address>().is_err(), "{invalid}");
        }
    }
}
