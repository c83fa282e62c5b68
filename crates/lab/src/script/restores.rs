//! Tracks what a script's restores undo and its reconciliations recover, for simulations and real processes alike.
//!
//! A restored Region is one whose data was replaced with an older copy: nothing tells it that it has lost writes.

mod changes;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyrum_state::State;
use keyrum_types::Region;

use crate::experiment::Experiment;
use changes::UndoneChanges;

/// The name of the check that a restored Region can be reconciled.
pub const CHECK: &str = "reconcile";

/// The effects of a run's restores.
#[derive(Default)]
pub struct RestoreLog {
    first_at_us: Option<u64>,
    undone: BTreeMap<Region, UndoneChanges>,
    /// The Regions that were restored without the others, and have not been reconciled since, by index.
    unreconciled: BTreeMap<usize, Region>,
}

impl RestoreLog {
    /// Records that a restore begins. The checkers judge only the calls before the first one.
    pub fn begin(&mut self, at_us: u64) {
        self.first_at_us.get_or_insert(at_us);
    }

    /// Returns whether any restore has begun.
    pub fn has_begun(&self) -> bool {
        self.first_at_us.is_some()
    }

    /// Records that the Region with this index goes from its `latest` state to `restored`. Returns the number of changes
    /// that this undoes.
    pub fn add_restore(&mut self, region: usize, latest: &State, restored: &State) -> usize {
        self.unreconciled.insert(region, latest.region().clone());
        self.undone.entry(latest.region().clone()).or_default().add_restore(latest, restored)
    }

    /// Records that all Regions have been restored from one backup, so that they agree without a reconciliation.
    pub fn mark_consistent(&mut self) {
        self.unreconciled.clear();
    }

    /// Returns the index of a Region that still needs a reconciliation.
    pub fn first_unreconciled(&self) -> Option<usize> {
        self.unreconciled.keys().next().copied()
    }

    /// Records a reconciliation that has led to these states. Returns the number of undone changes that remain lost.
    pub fn add_reconciliation(&mut self, states: &[Arc<State>]) -> usize {
        // One run of the command repairs every Region that has lost writes.
        for region in std::mem::take(&mut self.unreconciled).values() {
            if let Some(state) = states.iter().find(|state| state.region() == region)
                && let Some(undone) = self.undone.get_mut(region)
            {
                undone.mark_recovered(state);
            }
        }
        self.undone.values().flat_map(UndoneChanges::losses).filter(|loss| !loss.is_recovered).count()
    }

    /// Adds the time of the first restore and the undone changes to the experiment.
    pub fn record(&self, experiment: &mut Experiment) {
        experiment.restored_at_us = self.first_at_us;
        experiment.losses = self.undone.iter().map(|(region, undone)| (region.to_string(), undone.losses())).collect();
    }
}
