//! Computes the state of every network link from the active faults, which can overlap.

use std::collections::BTreeMap;

use keyrum_lab::scenario::{Direction, Rate};

use crate::network::tcp::Route;
use crate::network::{LinkEffect, SharedNetwork};

/// The effect of a fault on the link between two hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkFault {
    /// Drops all traffic.
    Drop,
    /// Holds all traffic until the fault is cleared.
    Hold,
    /// Sets the latency, and the greatest random addition to it.
    Slow { by_ms: u64, jitter_ms: u64 },
    /// Makes TCP retransmit this many of a million segments.
    Lose(u64),
    /// Duplicates this percentage of RPCs and responses.
    Duplicate(u64),
    /// Delivers this percentage of RPCs and responses out of order.
    Reorder(u64),
    /// Each direction carries at most this rate.
    Limit(Rate),
}

impl LinkFault {
    /// Returns whether the fault blocks all traffic in at least one direction.
    pub(crate) fn blocks_traffic(self) -> bool {
        matches!(self, Self::Drop | Self::Hold)
    }
}

/// A fault on the link between two hosts.
pub(crate) struct FaultedLink {
    pub(crate) near: String,
    pub(crate) far: String,
    /// The affected traffic, as seen from `near`.
    pub(crate) direction: Direction,
    pub(crate) fault: LinkFault,
}

/// The active link faults, by fault number, and the link states that result from them.
#[derive(Default)]
pub(crate) struct LinkFaultTable {
    faults: BTreeMap<usize, Vec<FaultedLink>>,
    /// The state of each affected link, by sender and receiver.
    routes: BTreeMap<(String, String), Route>,
}

impl LinkFaultTable {
    /// Injects the fault with this number, which is its index in the run's fault plan.
    pub(crate) fn inject(&mut self, fault: usize, link_faults: Vec<FaultedLink>, network: &SharedNetwork) {
        self.faults.insert(fault, link_faults);
        self.update_network(network);
    }

    /// Clears a fault. Does nothing if the fault is not active.
    pub(crate) fn clear(&mut self, fault: usize, network: &SharedNetwork) {
        if self.faults.remove(&fault).is_some() {
            self.update_network(network);
        }
    }

    /// Returns the active faults between two hosts, in either direction.
    pub(crate) fn between<'l>(&'l self, a: &'l str, b: &'l str) -> impl Iterator<Item = LinkFault> + 'l {
        let link_faults = self.faults.values().flatten();
        let matching =
            link_faults.filter(move |link| (link.near == a && link.far == b) || (link.near == b && link.far == a));
        matching.map(|link| link.fault)
    }

    /// Recomputes every link's state from the active faults, and applies the changes to the network.
    fn update_network(&mut self, network: &SharedNetwork) {
        let (mut routes, mut effects) = (BTreeMap::<_, Route>::new(), Vec::new());
        for (fault, link_faults) in &self.faults {
            for link in link_faults {
                let effect = match link.fault {
                    LinkFault::Drop => LinkEffect::Dropped,
                    LinkFault::Hold => LinkEffect::Held,
                    LinkFault::Slow { .. } => LinkEffect::Slow,
                    LinkFault::Limit(rate) => LinkEffect::Limited(rate),
                    LinkFault::Lose(per_million) => LinkEffect::Lost(per_million),
                    LinkFault::Duplicate(percent) => LinkEffect::Duplicated(percent),
                    LinkFault::Reorder(percent) => LinkEffect::Reordered(percent),
                };
                let outbound = (link.direction != Direction::In).then_some((&link.near, &link.far));
                let inbound = (link.direction != Direction::Out).then_some((&link.far, &link.near));
                for (from, to) in [outbound, inbound].into_iter().flatten() {
                    effects.push((from.clone(), to.clone(), *fault, effect));
                    let route = routes.entry((from.clone(), to.clone())).or_default();
                    route.is_cut |= effect == LinkEffect::Dropped;
                    route.is_held |= effect == LinkEffect::Held;
                    if let LinkFault::Slow { by_ms, jitter_ms } = link.fault {
                        route.latency_ms = route.latency_ms.max(Some(by_ms));
                        route.jitter_ms = route.jitter_ms.max(jitter_ms);
                    }
                }
            }
        }
        // Update only the links whose state has changed. A link that no longer has a fault gets the default state.
        for pair @ (from, to) in self.routes.keys().chain(routes.keys()) {
            if self.routes.get(pair) != routes.get(pair) {
                network.tcp.set_route(from, to, routes.get(pair).copied().unwrap_or_default());
            }
        }
        self.routes = routes;
        network.set_link_effects(effects);
    }
}
