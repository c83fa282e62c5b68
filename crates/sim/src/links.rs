//! The state of every link, which follows from the active faults. Faults can overlap.

use std::collections::BTreeMap;

use keyrum_lab::scenario::Rate;

use crate::network::{Befallen, Wires};
use crate::tcp::Route;

/// What a fault does to one link, seen from its first host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkFault {
    /// Nothing gets through from the first host to the second.
    CutForth,
    /// Nothing gets through from the second to the first.
    CutBack,
    /// What is sent arrives when the fault is over.
    Hold,
    /// Every message takes so many milliseconds.
    Slow(u64),
    /// Of a hundred segments so many have to be sent again, in both directions.
    Lose(u64),
    /// Of a hundred calls and answers so many come twice, in both directions.
    Repeat(u64),
    /// Of a hundred so many come after later ones, in both directions.
    Reorder(u64),
    /// Each direction carries at most this rate.
    Limit(Rate),
}

impl LinkFault {
    /// Whether nothing gets through, in one direction at least.
    pub(crate) fn cuts(self) -> bool {
        matches!(self, Self::CutForth | Self::CutBack | Self::Hold)
    }
}

/// Every link's state now, and the faults that make it.
#[derive(Default)]
pub(crate) struct Links {
    faults: BTreeMap<usize, Vec<(String, String, LinkFault)>>,
    /// By sender and receiver.
    routes: BTreeMap<(String, String), Route>,
}

impl Links {
    /// Puts a fault in force.
    pub(crate) fn begin(
        &mut self,
        fault: usize,
        troubles: Vec<(String, String, LinkFault)>,

        wires: &Wires,
    ) {
        self.faults.insert(fault, troubles);
        self.settle(wires);
    }

    /// Lifts a fault; nothing happens if it is not in force.
    pub(crate) fn end(&mut self, fault: usize, wires: &Wires) {
        if self.faults.remove(&fault).is_some() {
            self.settle(wires);
        }
    }

    /// What is in force between two hosts.
    pub(crate) fn between<'l>(
        &'l self,
        a: &'l str,
        b: &'l str,
    ) -> impl Iterator<Item = LinkFault> + 'l {
        let troubles = self.faults.values().flatten();
        let theirs = troubles
            .filter(move |(one, other, _)| (one == a && other == b) || (one == b && other == a));
        theirs.map(|(_, _, trouble)| *trouble)
    }

    fn settle(&mut self, wires: &Wires) {
        let (mut routes, mut effects) = (BTreeMap::<_, Route>::new(), Vec::new());
        for (fault, troubles) in &self.faults {
            for (a, b, trouble) in troubles {
                let (forth, back, what) = match trouble {
                    LinkFault::CutForth => (true, false, Befallen::Cut),
                    LinkFault::CutBack => (false, true, Befallen::Cut),
                    LinkFault::Hold => (true, true, Befallen::Held),
                    LinkFault::Slow(_) => (true, true, Befallen::Slow),
                    LinkFault::Limit(rate) => (true, true, Befallen::Limited(*rate)),
                    LinkFault::Lose(percent) => (true, true, Befallen::Lost(*percent)),
                    LinkFault::Repeat(percent) => (true, true, Befallen::Repeated(*percent)),
                    LinkFault::Reorder(percent) => (true, true, Befallen::Reordered(*percent)),
                };
                for (from, to) in [forth.then_some((a, b)), back.then_some((b, a))]
                    .into_iter()
                    .flatten()
                {
                    effects.push((from.clone(), to.clone(), *fault, what));
                    let route = routes.entry((from.clone(), to.clone())).or_default();
                    route.is_cut |= what == Befallen::Cut;
                    route.is_held |= what == Befallen::Held;
                    if let LinkFault::Slow(ms) = trouble {
                        route.latency_ms = route.latency_ms.max(Some(*ms));
                    }
                }
            }
        }
        for pair @ (from, to) in self.routes.keys().chain(routes.keys()) {
            if self.routes.get(pair) != routes.get(pair) {
                wires
                    .tcp
                    .set_route(from, to, routes.get(pair).copied().unwrap_or_default());
            }
        }
        self.routes = routes;
        wires.set_befalls(effects);
    }
}
