//! Lets tests observe eventual consistency and transient states, through injected faults and the controls that end
//! them.

pub(crate) mod hold;
mod key_names;
mod lag;
pub(crate) mod propagation;

use std::sync::Arc;

use keyrum_consensus::Group;
use keyrum_peers::faults::Faults;
use keyrum_runtime::World;
use keyrum_state::Enforcement;

use crate::Settings;
use crate::faults::hold::{RequiredWaits, TransientHold};

/// Applies a node's injected faults, and the minimum duration of transient states, to its reads and messages.
pub struct FaultEffects {
    group: Group,
    pub(crate) world: World,
    /// Only test clusters have faults.
    injected: Option<Arc<Faults>>,
    hold: TransientHold,
    test_clock: bool,
    enforcement: Enforcement,
    propagation_affects_writes: bool,
}

impl FaultEffects {
    pub(crate) fn new(group: &Group, world: &World, settings: &Settings) -> Arc<Self> {
        Arc::new(Self {
            group: group.clone(),
            world: world.clone(),
            injected: settings.faults.clone(),
            hold: TransientHold::new(settings.hold_transient, settings.required_waits.clone()),
            test_clock: settings.test_clock,
            enforcement: settings.enforcement,
            propagation_affects_writes: settings.propagation_affects_writes,
        })
    }

    /// Returns whether the node belongs to a test cluster.
    pub fn is_test_cluster(&self) -> bool {
        self.test_clock
    }

    /// Returns whether any `outage` fault is active in this Region.
    pub(crate) fn has_kms_outage(&self) -> bool {
        let faults = self.injected.as_ref();
        faults.is_some_and(|faults| faults.has_kms_outage())
    }

    /// Returns whether an `outage` fault that includes STS and IAM is active in this Region.
    pub fn has_outage(&self) -> bool {
        let faults = self.injected.as_ref();
        faults.is_some_and(|faults| faults.has_outage())
    }

    /// Returns a receiver that changes with the injected faults, or `None` outside test clusters.
    pub(crate) fn watch(&self) -> Option<tokio::sync::watch::Receiver<u64>> {
        self.injected.as_ref().map(|faults| faults.changes())
    }

    /// Returns how many outages this node has had.
    pub(crate) fn outage_count(&self) -> u64 {
        self.injected.as_ref().map_or(0, |faults| faults.outage_count())
    }

    /// Returns the cluster's required waits, if it has them.
    pub fn required_waits(&self) -> Option<&RequiredWaits> {
        self.hold.required_waits.as_ref()
    }

    /// Returns the minimum duration of transient states, and the keys that it holds.
    pub(crate) fn hold(&self) -> &TransientHold {
        &self.hold
    }
}
