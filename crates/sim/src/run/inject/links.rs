//! Applies a fault's effects to the links of the simulated network.

use keyrum_lab::scenario::effect::{Effect, Link, LinkChange};
use keyrum_lab::scenario::{Direction, Origin};
use keyrum_peers::NodeName;
use keyrum_peers::faults::FaultScope;

use crate::cluster::{self, NodeLocation};
use crate::network::link_faults::{FaultedLink, LinkFault};
use crate::run::Run;
use crate::{CLIENT_HOSTS, client_host};

impl Run {
    /// Changes all links of one fault at once.
    pub(super) fn change_links(&mut self, fault_number: usize, origin: Origin, links: &[Link]) {
        let mut faulted = Vec::new();
        for link in links {
            let (near, fault) = (cluster::location_of(&link.node).host(), link_fault(link, origin));
            for far in self.hosts_in_scope(link) {
                // A hold also catches the segments that are already in flight, which count as its effects.
                if fault == LinkFault::Hold {
                    self.effects.add(fault_number, self.network.tcp.in_flight(&near, &far));
                }
                faulted.push(FaultedLink { near: near.clone(), far, direction: link.direction, fault });
            }
        }
        if !faulted.is_empty() {
            self.link_faults.inject(fault_number, faulted, &self.network);
        }
    }

    /// Returns the hosts at the far ends of the links: other nodes, or clients.
    fn hosts_in_scope(&self, link: &Link) -> Vec<String> {
        let Link { node, scope, .. } = link;
        let is_affected = |other: NodeName| match scope {
            FaultScope::Nodes => other != *node,
            FaultScope::OtherRegions => other.region != node.region,
            FaultScope::These(parties) => {
                parties.iter().any(|party| party.region == other.region && party.node.is_none_or(|id| id == other.id))
            }
            FaultScope::Clients => false,
        };
        let nodes = self
            .roster
            .all()
            .into_iter()
            .filter(|other| is_affected(cluster::node_name(*other)))
            .map(NodeLocation::host);
        let clients = (0..CLIENT_HOSTS)
            .filter(|host| *scope == FaultScope::Clients && link.client.is_none_or(|only| only == host + 1));
        nodes.chain(clients.map(client_host)).collect()
    }
}

/// Returns the change that `effects` make, if they affect only links to other Regions, and those of all of `members`.
pub(super) fn change_between_regions(effects: &[Effect], members: &[NodeLocation]) -> Option<LinkChange> {
    let links = effects.iter().map(|effect| match effect {
        Effect::Link(link) if link.is_between_regions() => Some(link),
        _ => None,
    });
    let links: Vec<&Link> = links.collect::<Option<_>>()?;
    let is_affected = |member: &NodeLocation| links.iter().any(|link| cluster::location_of(&link.node) == *member);
    members.iter().all(is_affected).then_some(links.first()?.change)
}

/// Returns how the simulated network makes a change.
fn link_fault(link: &Link, origin: Origin) -> LinkFault {
    match link.change {
        // As on real nodes, TCP delivers the traffic once the partition ends. Random partitions and one-way ones lose
        // it, so that connections must time out.
        LinkChange::Cut if link.direction != Direction::Both || origin == Origin::Random => LinkFault::Drop,
        LinkChange::Cut | LinkChange::Hold => LinkFault::Hold,
        LinkChange::Delay { by_ms, jitter_ms } => LinkFault::Slow { by_ms, jitter_ms },
        LinkChange::Lose(share) => LinkFault::Lose((share * 1e6).round() as u64),
        LinkChange::Duplicate(percent) => LinkFault::Duplicate(percent),
        LinkChange::Reorder(percent) => LinkFault::Reorder(percent),
        LinkChange::Limit(rate) => LinkFault::Limit(rate),
    }
}
