//! What goes wrong behind custom key stores.

use std::time::Duration;

use keyrum_xks::Trouble;

use super::{FaultKind, Scenario};
use crate::workload::Workload;

/// What the stand-ins for a proxy and an HSM do wrong, each where it means something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreFault {
    /// Answers come late.
    Slow,
    /// Calls are refused.
    Refuses,
    /// Answers are no JSON.
    Garbage,
    /// Ciphertexts are damaged on their way.
    WrongIntegrity,
    /// Keys are not found.
    Forgets,
    /// External keys have new material, which opens nothing older.
    Rotates,
    /// The HSM's crypto user cannot log in.
    LocksOut,
    /// The other end dies in the middle of each call.
    Dies,
}

impl StoreFault {
    /// All of them.
    pub const ALL: [Self; 8] = [
        Self::Slow,
        Self::Refuses,
        Self::Garbage,
        Self::WrongIntegrity,
        Self::Forgets,
        Self::Rotates,
        Self::LocksOut,
        Self::Dies,
    ];

    /// As a stand-in takes it. `latency` is how late answers come, if they do.
    pub fn trouble(self, latency: Duration) -> Trouble {
        match self {
            Self::Slow => Trouble::StoreSlow {
                by_ms: u64::try_from(latency.as_millis()).unwrap_or(u64::MAX),
            },
            Self::Refuses => Trouble::StoreRefuses { error: None },
            Self::Garbage => Trouble::StoreGarbage,
            Self::WrongIntegrity => Trouble::StoreWrongIntegrity,
            Self::Forgets => Trouble::StoreForgets { key: None },
            Self::Rotates => Trouble::StoreRotates { key: None },
            Self::LocksOut => Trouble::StoreLocksOut,
            Self::Dies => Trouble::StoreDies,
        }
    }
}

impl Scenario {
    /// The client with custom key stores that its faults need, where it leaves clients to whoever plays it.
    pub fn client_for_stores(&self) -> Option<Workload> {
        let about_stores = |kind: &FaultKind| matches!(kind, FaultKind::Store(_));
        let needs =
            self.workloads().next().is_none() && self.fault_kinds().iter().any(about_stores);
        needs.then(Workload::of_stores)
    }
}
