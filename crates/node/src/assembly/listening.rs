//! Where a node listens, and where its connections come from.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use keyrum_peers::NodeName;
use keyrum_peers::faults::Faults;
use keyrum_runtime::World;
use keyrum_server::http::{Options, Server};
use tokio::time::{Instant, sleep};

use super::{FORMER_LOOK_EVERY, FORMER_WAIT, NodeError};
use crate::data::NodeRecord;
use crate::ports;
use crate::topology::Address;

pub(super) async fn listen<H: keyrum_server::http::Handler>(
    world: &World,
    node: &NodeName,
    at: SocketAddr,
    handler: H,
    options: Options,
) -> Result<Server, NodeError> {
    Server::start(world, &at.to_string(), handler, options)
        .await
        .map_err(|cause| NodeError::Listen {
            node: node.clone(),
            at,
            cause,
        })
}

/// Waits until nobody listens on a node's ports: a former process of the node lets go of its store
/// a little before. Somebody else who has one is found when the node listens.
pub(super) async fn wait_for_ports(addresses: &[SocketAddr]) {
    let deadline = Instant::now() + FORMER_WAIT;
    while !addresses.iter().copied().all(ports::is_free) && Instant::now() < deadline {
        sleep(FORMER_LOOK_EVERY).await;
    }
}

/// The world as peers see the node: from its own address.
pub(super) fn peers_world(world: &World, record: &NodeRecord) -> World {
    match record.address {
        Address::Ip(IpAddr::V4(own)) if own.is_loopback() && own != Ipv4Addr::LOCALHOST => World {
            network: keyrum_runtime::network_from(own),
            ..world.clone()
        },
        // Between machines the system knows the way.
        _ => world.clone(),
    }
}

/// Refuses a node that is another machine's.
pub(super) fn check_address(node: &NodeName, record: &NodeRecord) -> Result<(), NodeError> {
    let ip = record.listens_at(0).ip();
    match ports::is_ours(ip) {
        true => Ok(()),
        false => Err(NodeError::OtherMachine {
            node: node.clone(),
            ip,
        }),
    }
}

/// The world as clients reach the node.
pub(super) fn clients_world(world: &World, faults: Option<&Arc<Faults>>) -> World {
    let network = world.network.clone();
    let network = match faults {
        None => network,
        Some(faults) => faults.for_clients(network),
    };
    World {
        network,
        ..world.clone()
    }
}
