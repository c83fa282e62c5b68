//! Warns at startup about what an endpoint exposes to other machines.

use std::net::SocketAddr;

use keyrum_node::topology::Credentials;
use keyrum_terminal::output;

/// The features that an endpoint offers to any client that can connect to it.
pub struct Exposure {
    /// The access keys that the endpoint accepts.
    pub credentials: Credentials,
    /// Whether the endpoint serves the control API for tests, which injects faults, moves the clock and resets keys.
    pub control: bool,
    /// Whether the endpoint serves the console to other machines.
    pub console: bool,
}

/// Describes the addresses that other machines can reach; returns `None` if all are loopback addresses.
pub fn describe(listeners: &[SocketAddr]) -> Option<String> {
    let reachable = listeners.iter().filter(|addr| !addr.ip().to_canonical().is_loopback());
    let reachable: Vec<_> = reachable.map(SocketAddr::to_string).collect();
    let scope = if listeners.iter().any(|addr| addr.ip().is_unspecified()) { " (all network interfaces)" } else { "" };
    (!reachable.is_empty()).then(|| reachable.join(", ") + scope)
}

impl Exposure {
    /// Prints a warning to standard error unless all listeners are on loopback.
    pub fn warn(&self, listeners: &[SocketAddr]) {
        if let Some(warning) = self.warning(listeners) {
            output::print_stderr(&warning);
        }
    }

    fn warning(&self, listeners: &[SocketAddr]) -> Option<String> {
        let addresses = describe(listeners)?;
        let accepts_any_key = self.credentials == Credentials::Any;
        let abilities = [
            (accepts_any_key, "use, change and delete every key, with any credentials"),
            (self.control, "inject faults, move the clock, and erase all keys with POST /_keyrum/reset"),
            (accepts_any_key && self.console, "control the cluster from the console"),
            (true, "read health and metrics"),
        ];
        let abilities = abilities.into_iter().filter_map(|(applies, text)| applies.then_some(text));
        let abilities = abilities.collect::<Vec<_>>().join("; ");
        let advice = if accepts_any_key {
            "Restrict access to the port, or use --bind 127.0.0.1"
        } else {
            "API requests need the signature of a declared identity"
        };
        Some(format!(
            "keyrum: warning: listening on {addresses}. Anyone who reaches it over the network may {abilities}. {advice}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a warning on loopback, a missing one on IPv6 or a single interface, and one that overstates the risk.
    #[test]
    fn the_warning_fits_the_address_and_the_credentials() {
        let warning = |addr: &str, credentials| {
            let exposure = Exposure { credentials, control: false, console: true };
            exposure.warning(&[addr.parse().unwrap()])
        };
        for addr in ["127.0.0.2:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert_eq!(warning(addr, Credentials::Any), None);
        }
        for addr in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1"] {
            for credentials in [Credentials::Any, Credentials::Declared] {
                let text = warning(addr, credentials).unwrap();
                assert!(text.contains(addr), "{text}");
                for risk in ["every key", "console"] {
                    assert_eq!(text.contains(risk), credentials == Credentials::Any, "{text}");
                }
            }
        }
    }
}
