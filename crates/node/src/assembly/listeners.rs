//! Opens a node's listeners, and selects the networks for its peer and client connections.
//!
//! A `World` is a node's access to time, randomness, the network and threads. To select a network, this module returns
//! a copy of the `World` with that network.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use keyrum_peers::NodeName;
use keyrum_peers::faults::Faults;
use keyrum_runtime::World;
use keyrum_server::http::{Options, Server};
use tokio::time::{Instant, sleep};

use super::{NodeError, PREVIOUS_PROCESS_POLL_INTERVAL, PREVIOUS_PROCESS_WAIT};
use crate::data::ManifestNode;
use crate::ports;
use crate::topology::Address;

/// Starts an HTTP server at the given address.
pub(super) async fn listen<H: keyrum_server::http::Handler>(
    world: &World,
    node: &NodeName,
    address: SocketAddr,
    handler: H,
    options: Options,
) -> Result<Server, NodeError> {
    Server::start(world, &address.to_string(), handler, options).await.map_err(|cause| NodeError::Listen {
        node: node.clone(),
        at: address,
        cause,
    })
}

/// Waits for a limited time until a node's ports are free, because a previous process of the node releases its store
/// slightly before its ports. A port that another program holds is reported later, when the node listens.
pub(super) async fn wait_for_ports(addresses: &[SocketAddr]) {
    let deadline = Instant::now() + PREVIOUS_PROCESS_WAIT;
    while !addresses.iter().copied().all(ports::is_free) && Instant::now() < deadline {
        sleep(PREVIOUS_PROCESS_POLL_INTERVAL).await;
    }
}

/// Returns the `World` for connections to peers. A node with its own loopback address connects from that address.
pub(super) fn peers_world(world: &World, entry: &ManifestNode) -> World {
    let mut world = world.clone();
    // Between hosts, the kernel's routing selects the source address.
    if let Address::Ip(IpAddr::V4(own_ip)) = entry.address
        && own_ip.is_loopback()
        && own_ip != Ipv4Addr::LOCALHOST
    {
        world.network = keyrum_runtime::network_with_source_addr(own_ip);
    }
    world
}

/// Fails if the node's listen address does not belong to this host.
pub(super) fn check_address(node: &NodeName, ip: IpAddr) -> Result<(), NodeError> {
    if ports::is_local_ip(ip) { Ok(()) } else { Err(NodeError::AddressNotLocal { node: node.clone(), ip }) }
}

/// Returns the `World` for the listener of the KMS API, whose network applies any injected client faults.
pub(super) fn clients_world(world: &World, faults: Option<&Arc<Faults>>) -> World {
    let mut world = world.clone();
    if let Some(faults) = faults {
        world.network = faults.for_clients(world.network);
    }
    world
}
