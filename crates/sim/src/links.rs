//! The state of every link, from the faults in force: turmoil knows one state a link, and faults
//! overlap.

use std::collections::BTreeMap;
use std::time::Duration;

use keyrum_lab::scenario::Rate;
use turmoil::Sim;

use crate::network::{Befallen, Wires};

/// Latency of a healthy link, in milliseconds; most messages are near the lower bound.
pub(crate) const LATENCY_MS_MIN: u64 = 1;
pub(crate) const LATENCY_MS_MAX: u64 = 10;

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

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct State {
    cut_forth: bool,
    cut_back: bool,
    hold: bool,
    slow_ms: Option<u64>,
}

/// Every link's state now, and the faults that make it.
#[derive(Default)]
pub(crate) struct Links {
    faults: BTreeMap<usize, Vec<(String, String, LinkFault)>>,
    states: BTreeMap<(String, String), State>,
}

impl Links {
    /// Puts a fault in force.
    pub(crate) fn begin(
        &mut self,
        fault: usize,
        troubles: Vec<(String, String, LinkFault)>,
        sim: &Sim<'_>,
        wires: &Wires,
    ) {
        self.faults.insert(fault, troubles);
        self.settle(sim, wires);
    }

    /// Lifts a fault; nothing happens if it is not in force.
    pub(crate) fn end(&mut self, fault: usize, sim: &Sim<'_>, wires: &Wires) {
        if self.faults.remove(&fault).is_some() {
            self.settle(sim, wires);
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

    fn settle(&mut self, sim: &Sim<'_>, wires: &Wires) {
        let mut wanted: BTreeMap<(String, String), State> = self
            .states
            .keys()
            .map(|pair| (pair.clone(), State::default()))
            .collect();
        for (first, second, trouble) in self.faults.values().flatten() {
            let swapped = first > second;
            let pair = if swapped {
                (second, first)
            } else {
                (first, second)
            };
            let state = wanted.entry((pair.0.clone(), pair.1.clone())).or_default();
            match trouble {
                LinkFault::CutForth if swapped => state.cut_back = true,
                LinkFault::CutBack if swapped => state.cut_forth = true,
                LinkFault::CutForth => state.cut_forth = true,
                LinkFault::CutBack => state.cut_back = true,
                LinkFault::Hold => state.hold = true,
                LinkFault::Slow(ms) => state.slow_ms = state.slow_ms.max(Some(*ms)),
                // The receiving end does it.
                LinkFault::Lose(_)
                | LinkFault::Repeat(_)
                | LinkFault::Reorder(_)
                | LinkFault::Limit(_) => {}
            }
        }
        for (pair, state) in &mut wanted {
            // turmoil cannot hold one direction and cut the other.
            state.hold &= !state.cut_forth && !state.cut_back;
            change(
                sim,
                pair,
                self.states.get(pair).copied().unwrap_or_default(),
                *state,
            );
        }
        self.states = wanted;
        wires.set_befalls(self.befalls());
    }

    fn befalls(&self) -> Vec<(String, String, usize, Befallen)> {
        let mut all = Vec::new();
        for (fault, troubles) in &self.faults {
            for (a, b, trouble) in troubles {
                let pair = if a > b { (b, a) } else { (a, b) };
                let state = self.states.get(&(pair.0.clone(), pair.1.clone()));
                if *trouble == LinkFault::Hold && state.is_some_and(|state| !state.hold) {
                    continue;
                }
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
                if forth {
                    all.push((a.clone(), b.clone(), *fault, what));
                }
                if back {
                    all.push((b.clone(), a.clone(), *fault, what));
                }
            }
        }
        all
    }
}

fn change(sim: &Sim<'_>, (a, b): &(String, String), from: State, to: State) {
    let (a, b) = (a.as_str(), b.as_str());
    if from.slow_ms != to.slow_ms {
        sim.set_link_latency(
            a,
            b,
            Duration::from_millis(to.slow_ms.unwrap_or(LATENCY_MS_MIN)),
        );
        if to.slow_ms.is_none() {
            sim.set_link_max_message_latency(a, b, Duration::from_millis(LATENCY_MS_MAX));
        }
    }
    if (from.cut_forth, from.cut_back, from.hold) == (to.cut_forth, to.cut_back, to.hold) {
        return;
    }
    // Also sends on what was held.
    sim.release(a, b);
    if to.cut_forth {
        sim.partition_oneway(a, b);
    }
    if to.cut_back {
        sim.partition_oneway(b, a);
    }
    if to.hold {
        sim.hold(a, b);
    }
}

/// Returns how many messages are in flight on links that a fault is about to partition.
pub(crate) fn in_flight(sim: &Sim<'_>, faults: &[(String, String, LinkFault)]) -> u64 {
    let ends =
        |(a, b, _): &(String, String, LinkFault)| (sim.lookup(a.as_str()), sim.lookup(b.as_str()));
    let held: Vec<_> = faults
        .iter()
        .filter(|(.., fault)| *fault == LinkFault::Hold)
        .map(ends)
        .collect();
    let mut count = 0;
    sim.links(|links| {
        let affected = links.filter(|link| {
            let (a, b) = link.pair();
            held.contains(&(a, b)) || held.contains(&(b, a))
        });
        count = affected.flatten().count() as u64;
    });
    count
}
