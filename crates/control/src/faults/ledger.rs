//! The *ledger*: the supervisor's list of the numbered faults since the last reset, with their effects. It does no I/O.
//!
//! A fault's holders count its effects, and keep the final count until the supervisor collects it. The supervisor does
//! that before an injection, before a node stops, and when somebody reads the ledger.
//!
//! A fault is *idle* if every holder has counted nothing. A holder that misses a collection may have lost its count, as a
//! killed node does, so its faults are never idle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use keyrum_endpoint::api_faults::{ApiFaultCount, EndpointCounts};
use keyrum_peers::NodeName;
use keyrum_peers::faults::FaultCount;
use keyrum_types::Region;
use serde::{Deserialize, Serialize};

/// How many faults the ledger keeps. A cluster that is never reset loses the oldest.
const ENTRIES_MAX: usize = 1000;

/// The kinds of faults that the ledger tells apart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LedgerKind {
    /// A fault that only nodes hold.
    Nodes,
    /// A `lag` fault, which only nodes hold too. Its effects are the writes that it hides.
    Lag,
    /// An `answer` fault, which the endpoint holds, with the Region that it is limited to.
    Answer(Option<Region>),
    /// An outage of this Region, which the endpoint and the Region's nodes hold.
    Outage(Region),
    /// A fault of the mock key stores.
    Stores,
}

/// A fault as the command that injected it describes it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct InjectedFault {
    /// The fault's number. Only commands that inject at the same moment can choose the same one.
    pub number: u64,
    /// Where the fault is held.
    pub kind: LedgerKind,
    /// The nodes that hold a part of it.
    pub nodes: BTreeSet<NodeName>,
    /// The fault in words.
    pub description: String,
    /// The likely reason, should the fault affect nothing, if that is known at its injection.
    pub idle_reason: Option<String>,
    /// Why an option of the fault has no effect, whatever the rest of it does.
    pub void_option: Option<String>,
}

/// A fault, and what it has affected.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LedgerEntry {
    /// The fault.
    pub fault: InjectedFault,
    /// Whether a holder still had the fault at the last collection.
    pub is_active: bool,
    /// The endpoint's counts, if it holds a part.
    pub at_endpoint: Option<ApiFaultCount>,
    /// Whether a node or a key store has counted an effect.
    pub has_other_effects: bool,
    /// Whether a holder may have lost its count.
    pub is_uncertain: bool,
    /// For an outage, whether its Region has received a request since the last reset.
    pub is_region_called: bool,
    /// For an outage, whether its Region is not among those that the cluster was given.
    pub is_region_unlisted: bool,
    /// The nodes whose final counts are still to come.
    counting_nodes: BTreeSet<NodeName>,
    is_reviewed: bool,
}

/// One collection of the holders' counts.
#[derive(Default)]
pub(crate) struct Collection {
    pub(crate) endpoint: EndpointCounts,
    /// The counts of the nodes that have responded.
    pub(crate) nodes: BTreeMap<NodeName, Vec<FaultCount>>,
    /// The counts of those faults in [`Ledger::store_numbers`] that could be read.
    pub(crate) stores: Vec<FaultCount>,
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// The faults, oldest first.
    entries: VecDeque<LedgerEntry>,
    /// The Regions that have started on first use. They outlast a reset.
    unlisted_regions: BTreeSet<Region>,
    /// The notices that resets have taken, oldest first, until a test ends. They outlast a reset too.
    kept_notices: Vec<String>,
}

impl Ledger {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn add(&mut self, fault: InjectedFault) {
        // From here on, the counts for this number are the new fault's.
        for earlier in self.entries.iter_mut().filter(|entry| entry.fault.number == fault.number) {
            earlier.is_uncertain |= earlier.is_active;
            earlier.is_active = false;
        }

        if self.entries.len() == ENTRIES_MAX {
            self.entries.pop_front();
        }
        self.entries.push_back(LedgerEntry {
            is_active: true,
            at_endpoint: None,
            has_other_effects: false,
            is_uncertain: false,
            is_region_called: false,
            is_region_unlisted: fault.lost_region().is_some_and(|region| self.unlisted_regions.contains(region)),
            counting_nodes: fault.nodes.clone(),
            is_reviewed: false,
            fault,
        });
    }

    pub(crate) fn add_unlisted_region(&mut self, region: Region) {
        self.unlisted_regions.insert(region);
    }

    /// Returns the numbers of the key store faults whose final counts are still to come.
    pub(crate) fn store_numbers(&self) -> Vec<u64> {
        let counting = self.entries.iter().filter(|entry| entry.is_active && entry.fault.kind == LedgerKind::Stores);
        counting.map(|entry| entry.fault.number).collect()
    }

    pub(crate) fn update(&mut self, collection: &Collection) {
        for entry in &mut self.entries {
            let called = &collection.endpoint.called_regions;
            entry.is_region_called |= entry.fault.lost_region().is_some_and(|region| called.contains(region));
            if entry.is_active {
                entry.update(collection);
            }
        }
    }

    pub(crate) fn entries(&self) -> Vec<LedgerEntry> {
        self.entries.iter().cloned().collect()
    }

    /// Returns the entries that [`Self::take_unreviewed`] has not returned yet.
    pub(crate) fn unreviewed(&self) -> Vec<LedgerEntry> {
        self.entries.iter().filter(|entry| !entry.is_reviewed).cloned().collect()
    }

    /// Returns the entries that no earlier call has returned. With `ended_only`, the active ones wait for a later call.
    pub(crate) fn take_unreviewed(&mut self, ended_only: bool) -> Vec<LedgerEntry> {
        let mut taken = Vec::new();
        for entry in &mut self.entries {
            let must_wait = ended_only && entry.is_active;
            if !entry.is_reviewed && !must_wait {
                entry.is_reviewed = true;
                taken.push(entry.clone());
            }
        }
        taken
    }

    /// Keeps notices for [`Self::take_kept`]. A cluster without tests loses the newest.
    pub(crate) fn keep(&mut self, notices: Vec<String>) {
        self.kept_notices.extend(notices);
        self.kept_notices.truncate(ENTRIES_MAX);
    }

    pub(crate) fn take_kept(&mut self) -> Vec<String> {
        std::mem::take(&mut self.kept_notices)
    }

    /// Forgets all faults.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}

/// Returns whether there are `lag` faults among these, and none of them has hidden a write.
pub(crate) fn lags_hid_nothing(entries: &[LedgerEntry]) -> bool {
    let mut lags = entries.iter().filter(|entry| entry.fault.kind == LedgerKind::Lag).peekable();
    lags.peek().is_some() && lags.all(|lag| !lag.has_other_effects && !lag.is_uncertain)
}

impl InjectedFault {
    /// Returns the Region of an outage.
    pub(crate) fn lost_region(&self) -> Option<&Region> {
        match &self.kind {
            LedgerKind::Outage(region) => Some(region),
            LedgerKind::Nodes | LedgerKind::Lag | LedgerKind::Answer(_) | LedgerKind::Stores => None,
        }
    }
}

impl LedgerEntry {
    fn update(&mut self, collection: &Collection) {
        let number = self.fault.number;
        let own = |counts: &[FaultCount]| counts.iter().rfind(|count| count.number == number).copied();
        self.is_active = false;

        // A node that has started since can hold a part too.
        let mut counts = Vec::new();
        let mut silent_nodes = self.counting_nodes.clone();
        for (node, count) in collection.nodes.iter().filter_map(|(node, counts)| Some((node, own(counts)?))) {
            silent_nodes.remove(node);
            if !count.is_active {
                self.counting_nodes.remove(node);
            }
            counts.push(count);
        }
        self.is_uncertain |= !silent_nodes.is_empty();

        match self.fault.kind {
            LedgerKind::Nodes | LedgerKind::Lag => {}
            LedgerKind::Stores => match own(&collection.stores) {
                Some(count) => counts.push(count),
                None => self.is_uncertain = true,
            },
            LedgerKind::Answer(_) | LedgerKind::Outage(_) => {
                if let Some(count) = collection.endpoint.faults.iter().rfind(|count| count.number == number) {
                    self.is_active = count.is_active;
                    self.at_endpoint = Some(count.clone());
                }
                self.is_uncertain |= self.at_endpoint.is_none();
            }
        }

        self.is_active |= counts.iter().any(|count| count.is_active);
        self.has_other_effects |= counts.iter().any(|count| count.effects > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> NodeName {
        NodeName { region: "us-east-1".parse().unwrap(), id }
    }

    fn cut(number: u64) -> InjectedFault {
        InjectedFault {
            number,
            kind: LedgerKind::Nodes,
            nodes: [node(1), node(2)].into(),
            description: String::new(),
            idle_reason: None,
            void_option: None,
        }
    }

    /// Applies the counts of fault 1, each given as its node, its effects and whether it is active.
    fn collect(ledger: &mut Ledger, counts: &[(u64, u64, bool)]) {
        let count = |&(id, effects, is_active)| (node(id), vec![FaultCount { number: 1, effects, is_active }]);
        ledger.update(&Collection { nodes: counts.iter().map(count).collect(), ..Collection::default() });
    }

    fn idle(entries: &[LedgerEntry]) -> Vec<bool> {
        entries.iter().map(|entry| !entry.has_other_effects && !entry.is_uncertain).collect()
    }

    /// Catches a fault that inherits the effects of another with its number, or loses its own when it ends.
    #[test]
    fn faults_with_one_number_keep_their_own_counts() {
        let mut ledger = Ledger::default();
        for effects in [0, 7, 0] {
            ledger.add(cut(1));
            collect(&mut ledger, &[(1, 0, false), (2, effects, false)]);
            collect(&mut ledger, &[]);
        }
        assert_eq!(idle(&ledger.entries()), [true, false, true]);
    }

    /// Catches a fault that is called idle because a node has lost its count, and has started with the fault again.
    #[test]
    fn a_lost_count_is_not_zero() {
        let mut ledger = Ledger::default();
        ledger.add(cut(1));
        collect(&mut ledger, &[(1, 0, true)]);
        collect(&mut ledger, &[(1, 0, true), (2, 0, true)]);
        assert_eq!(idle(&ledger.entries()), [false]);
    }

    /// Catches a fault that is reviewed twice, or while a later test can still meet it.
    #[test]
    fn each_fault_is_reviewed_once() {
        let mut ledger = Ledger::default();
        ledger.add(cut(1));
        collect(&mut ledger, &[(1, 0, true), (2, 0, true)]);
        let reviewed = [true, false, false].map(|ended_only| ledger.take_unreviewed(ended_only).len());
        assert_eq!(reviewed, [0, 1, 0]);
    }
}
