//! Derives from a fault's effects which nodes and links it impairs, however the fault was written.
//!
//! For example, `cut --shape halves` on three nodes and `cut us-east-1/follower` both impair one node's two links. The
//! measurements use this to tell an outage of the Region from clients that all wait at the wrong node.

use keyrum_peers::NodeName;
use keyrum_peers::faults::{Fault, FaultScope};

use super::effect::{ClockChange, DiskChange, Effect, Link, LinkChange, NodeChange, RegionChange};
use crate::experiment::Impaired;
use crate::measure::STALL_US;

/// The longest one-way delay and the longest sync that impair nothing.
const HARMLESS_DELAY_MS_MAX: u64 = 50;
const HARMLESS_SYNC_MS_MAX: u64 = 100;

// A write waits for up to three round trips and two syncs, which must not add up to a stall.
const _: () = assert!((3 * 2 * HARMLESS_DELAY_MS_MAX + 2 * HARMLESS_SYNC_MS_MAX) * 1_000 <= STALL_US);

/// Returns what these effects impair in a cluster of `nodes`, or `None` if they can fail requests at any node.
pub fn impaired_by(effects: &[Effect], nodes: &[NodeName]) -> Option<Impaired> {
    let mut impaired = Impaired::default();
    for effect in effects {
        match effect {
            Effect::Api(_)
            | Effect::KeyStore(..)
            | Effect::Region(_, RegionChange::ExpireCertificates)
            | Effect::Service(_, Fault::Outage { .. }) => return None,

            Effect::Link(link) => add_link(&mut impaired, link, nodes),
            Effect::Stop(stopped, _) => impaired.nodes.extend(stopped.iter().map(ToString::to_string)),
            Effect::Node(node, change) => {
                if impairs_node(change) {
                    impaired.nodes.insert(node.to_string());
                }
            }
            Effect::Service(..) | Effect::Region(..) | Effect::AdvanceClocksAtEnd(_) => {}
        }
    }
    Some(impaired)
}

fn impairs_node(change: &NodeChange) -> bool {
    match change {
        NodeChange::Disk(DiskChange::Slow(..=HARMLESS_SYNC_MS_MAX)) => false,
        NodeChange::Disk(_)
        | NodeChange::HalfOpen
        | NodeChange::Corrupt(..)
        | NodeChange::DamageFiles(..)
        | NodeChange::RestoreDisk
        | NodeChange::EraseDisk
        | NodeChange::RemoveMember
        | NodeChange::Clock(ClockChange::Rate(_)) => true,
        NodeChange::Clock(_) | NodeChange::Snapshot | NodeChange::Purge | NodeChange::SecondStart => false,
    }
}

fn add_link(impaired: &mut Impaired, link: &Link, nodes: &[NodeName]) {
    let is_harmless = match link.change {
        LinkChange::Delay { by_ms, jitter_ms } => by_ms + jitter_ms <= HARMLESS_DELAY_MS_MAX,
        LinkChange::Duplicate(_) => true,
        LinkChange::Cut | LinkChange::Hold | LinkChange::Lose(_) | LinkChange::Reorder(_) | LinkChange::Limit(_) => {
            false
        }
    };
    if is_harmless {
        return;
    }

    if link.scope == FaultScope::Clients {
        impaired.client_links.insert(link.node.to_string());
    }
    for peer in nodes.iter().filter(|other| other.region == link.node.region && link.leads_to(other)) {
        impaired.links.insert((link.node.to_string(), peer.to_string()));
    }
}
