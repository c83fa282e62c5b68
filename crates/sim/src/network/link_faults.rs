//! Computes the state of every simulated network link from the active faults, which can overlap.
//!
//! For example, one fault delays the link between two nodes by 50 ms, and a second one drops its traffic. The link then
//! carries nothing. Once the second fault is cleared, the link is slow again, and not healthy. That is why every change
//! recomputes all links from the faults that remain.

use std::collections::BTreeMap;

use keyrum_lab::scenario::{Direction, Rate};

use crate::network::tcp::Route;
use crate::network::{ActiveLinkEffect, LinkEffect, SharedNetwork};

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

    /// Returns the fault as the network's streams see it. They only count a delay, so they do not need its length.
    fn effect(self) -> LinkEffect {
        match self {
            Self::Drop => LinkEffect::Dropped,
            Self::Hold => LinkEffect::Held,
            Self::Slow { .. } => LinkEffect::Slow,
            Self::Limit(rate) => LinkEffect::Limited(rate),
            Self::Lose(per_million) => LinkEffect::Retransmitted(per_million),
            Self::Duplicate(percent) => LinkEffect::Duplicated(percent),
            Self::Reorder(percent) => LinkEffect::Reordered(percent),
        }
    }

    /// Adds the fault to the state of one direction of a link. Of several delays, the longest applies.
    fn add_to(self, route: &mut Route) {
        match self {
            Self::Drop => route.is_cut = true,
            Self::Hold => route.is_held = true,
            Self::Slow { by_ms, jitter_ms } => {
                route.latency_ms = route.latency_ms.max(Some(by_ms));
                route.jitter_ms = route.jitter_ms.max(jitter_ms);
            }
            // The receiving stream applies these.
            Self::Lose(_) | Self::Duplicate(_) | Self::Reorder(_) | Self::Limit(_) => {}
        }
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

impl FaultedLink {
    /// Returns whether this is the link between two hosts, given in any order.
    fn connects(&self, a: &str, b: &str) -> bool {
        (self.near == a && self.far == b) || (self.near == b && self.far == a)
    }

    /// Returns the sender and the receiver of each affected direction.
    fn affected_directions(&self) -> Vec<(&String, &String)> {
        let outbound = (&self.near, &self.far);
        let inbound = (&self.far, &self.near);
        match self.direction {
            Direction::Out => vec![outbound],
            Direction::In => vec![inbound],
            Direction::Both => vec![outbound, inbound],
        }
    }
}

/// The active link faults, by fault number, and the link states that result from them.
#[derive(Default)]
pub(crate) struct LinkFaultTable {
    faults: BTreeMap<usize, Vec<FaultedLink>>,
    /// The state of each affected link, by sender and receiver.
    routes: BTreeMap<(String, String), Route>,
}

impl LinkFaultTable {
    /// Injects the fault with this number, which is its index in the run's fault plan. Replaces the links of an earlier
    /// call with the same number.
    pub(crate) fn inject(&mut self, number: usize, link_faults: Vec<FaultedLink>, network: &SharedNetwork) {
        self.faults.insert(number, link_faults);
        self.update_network(network);
    }

    /// Clears a fault. Does nothing if the fault is not active.
    pub(crate) fn clear(&mut self, number: usize, network: &SharedNetwork) {
        if self.faults.remove(&number).is_some() {
            self.update_network(network);
        }
    }

    pub(crate) fn is_active(&self, number: usize) -> bool {
        self.faults.contains_key(&number)
    }

    /// Returns the active faults between two hosts, in either direction.
    pub(crate) fn between<'l>(&'l self, a: &'l str, b: &'l str) -> impl Iterator<Item = LinkFault> + 'l {
        self.faults.values().flatten().filter(move |link| link.connects(a, b)).map(|link| link.fault)
    }

    /// Recomputes every link's state from the active faults, and applies it to both layers of the network. TCP gets a
    /// `Route` per direction, which cuts, holds or delays traffic. The streams on top of TCP get each fault with its
    /// number, and apply loss, duplication, reordering and rate limits.
    fn update_network(&mut self, network: &SharedNetwork) {
        let mut routes = BTreeMap::<_, Route>::new();
        let mut effects = Vec::new();
        for (&number, links) in &self.faults {
            for link in links {
                let effect = link.fault.effect();
                for (from, to) in link.affected_directions() {
                    effects.push(ActiveLinkEffect { from: from.clone(), to: to.clone(), fault: number, effect });
                    link.fault.add_to(routes.entry((from.clone(), to.clone())).or_default());
                }
            }
        }

        // Update only the links whose state has changed. A link that no longer has a fault gets the default state.
        // A link that is in both maps is set twice, and the second call changes nothing.
        for pair @ (from, to) in self.routes.keys().chain(routes.keys()) {
            if self.routes.get(pair) != routes.get(pair) {
                network.tcp.set_route(from, to, routes.get(pair).copied().unwrap_or_default());
            }
        }
        self.routes = routes;
        network.set_link_effects(effects);
    }
}
