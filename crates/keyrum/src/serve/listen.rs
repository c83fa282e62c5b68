//! The listeners of `keyrum dev`, which serve one endpoint on several ports, and helpers for listen addresses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use keyrum_endpoint::forward::UpstreamUrl;
use keyrum_endpoint::{Endpoint, LocalKmsPort};
use keyrum_peers::certs;
use keyrum_runtime::World;
use keyrum_server::http::{Options, Server, Tls};
use keyrum_terminal::output;

use crate::Failure;

/// The endpoint cannot bind one of its ports.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {addr} ({cause}); choose another port with --port (0 picks a free port), or another address \
     with --bind"
)]
pub(crate) struct ListenError {
    pub(crate) addr: SocketAddr,
    pub(crate) cause: io::Error,
}

/// Returns the address at which a local client reaches a listener. A wildcard address becomes the loopback address.
pub(crate) fn connectable_addr(addr: SocketAddr) -> SocketAddr {
    let ip = match addr.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, addr.port())
}

/// Returns the TLS settings for ports that also serve plain HTTP, with the generated self-signed certificate. On
/// failure, prints a warning and returns `None`, because the cluster is still useful without TLS.
pub(crate) fn optional_tls(world: &World, certs: &Path) -> Option<Tls> {
    let load = || -> Result<Tls, Failure> {
        let (certificate, key) = certs::ensure_endpoint(certs, world.clock.now())?;
        Ok(Tls::load(&certificate, &key)?.optional())
    };
    let warn = |error: &Failure| {
        output::print_stderr(&format!(
            "keyrum: warning: the endpoint serves only HTTP, because it has no certificate: {error}"
        ));
    };
    load().inspect_err(warn).ok()
}

/// Fails if the `--forward` URL points at this endpoint itself.
pub(crate) fn check_upstream(url: &UpstreamUrl, ports: &[u16]) -> Result<(), String> {
    let is_local = ["localhost", "127.0.0.1", "0.0.0.0", "[::1]"].contains(&url.host.as_str());
    if is_local && ports.contains(&url.port) {
        Err(format!(
            "--forward {url} is Keyrum's own endpoint; pass the URL of the emulator that serves the other services"
        ))
    } else {
        Ok(())
    }
}

/// The endpoint's HTTP servers, one for each port.
pub(crate) struct EndpointListeners(Vec<Server>);

impl EndpointListeners {
    /// Listens on all of `addrs`, or on none if any of them fails. `addrs` must not be empty.
    pub(crate) async fn open(
        world: &World,
        addrs: impl Iterator<Item = SocketAddr>,
        endpoint: &Arc<Endpoint>,
        options: &Options,
    ) -> Result<Self, ListenError> {
        let mut servers = Vec::new();
        for addr in addrs {
            let addr_text = addr.to_string();
            let server = Server::start(world, &addr_text, endpoint.clone(), options.clone()).await;
            servers.push(server.map_err(|cause| ListenError { addr, cause })?);
        }
        Ok(Self(servers))
    }

    /// Adds the local-kms port and returns its address. The container image always enables this port, so a conflict
    /// with another process is only a warning.
    pub(crate) async fn add_local_kms(
        &mut self,
        world: &World,
        addr: SocketAddr,
        handler: LocalKmsPort,
        options: Options,
    ) -> Option<SocketAddr> {
        let options = Options { forwarder: None, ..options };
        let server = Server::start(world, &addr.to_string(), handler, options).await;
        let server = server.inspect_err(|cause| {
            output::print_stderr(&format!(
                "keyrum: warning: cannot listen on {addr} ({cause}), so there is no local-kms port; choose another \
                 with --local-kms-port"
            ));
        });
        self.0.push(server.ok()?);
        self.0.last().map(Server::local_addr)
    }

    /// Returns the bound addresses.
    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        self.0.iter().map(Server::local_addr).collect()
    }

    /// Returns the address to advertise to clients on this machine, which is that of the first port.
    pub(crate) fn main_addr(&self) -> SocketAddr {
        connectable_addr(self.0[0].local_addr())
    }

    /// Stops all servers concurrently. See [`Server::stop`].
    pub(crate) async fn stop(self) {
        join_all(self.0.into_iter().map(Server::stop)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a wildcard address that is printed for clients, although some systems cannot connect to 0.0.0.0.
    #[test]
    fn wildcard_addresses_are_advertised_as_loopback() {
        for (bound, advertised) in [("0.0.0.0:1", "127.0.0.1:1"), ("[::]:1", "[::1]:1"), ("10.0.0.1:1", "10.0.0.1:1")] {
            assert_eq!(connectable_addr(bound.parse().unwrap()).to_string(), advertised);
        }
    }
}
