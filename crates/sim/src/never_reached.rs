//! Lists what a series of runs could have reached, and did not. A search that passes says nothing about these.
//!
//! A swarm seed can draw the whole product, so a series of them should hit every [code probe](CodeProbe), succeed with
//! every operation, and have every fault take effect. Any other series is held only to the probes that its cluster
//! allows, the operations that its clients tried, and the faults that it planned.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use keyrum_lab::formatting::list;
use keyrum_lab::scenario::{ExecutionMode, FaultKind};
use keyrum_lab::state_checks::exercised::RunMetrics;
use keyrum_types::{CodeProbe, Operation};
use serde::Serialize;

use crate::Verdict;

/// What the runs of a series could do.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Possibilities {
    is_swarm: bool,
    has_peers: bool,
    has_regions: bool,
}

impl Possibilities {
    /// Adds what one run could do.
    pub(crate) fn add(&mut self, verdict: &Verdict) {
        self.is_swarm |= verdict.swarm;
        self.has_peers |= verdict.nodes > 1;
        self.has_regions |= verdict.regions > 1;
    }

    /// Returns whether the cluster has the nodes that a probe needs.
    fn allows(self, probe: CodeProbe) -> bool {
        use CodeProbe::*;
        let is_allowed = match probe {
            LogTruncated
            | LogResetToSnapshot
            | RecoveryReplaysTruncation
            | SnapshotInstalledOverChangedMembership
            | RestartFromReceivedSnapshot
            | RestartDuringInstallation
            | HistoryGapFilled
            | ProposalOutlivesLeader
            | ClockJumpRejected
            | ReadOutlivesLeader
            | LeadershipCheckDenied
            | EarlyElection
            | HungLeaderTransfers
            | SilenceRunsOut
            | MembershipChangeOutlivesLeader
            | LogLossNoticed
            | VoterWithoutData
            | RequestDeduplicated
            | DomainKeyFetched => self.has_peers,

            QueuedMessageReplaced
            | MessageLoggedTwice
            | ChannelResumed
            | IdentitiesStaged
            | OutdatedFamilyDefinition
            | DefinitionForDeletedReplica
            | MoveRejected
            | PrimaryOutlivesReplicas
            | QueuedSecretResealed
            | DeliveryRepeated
            | DeliveryTimedOut
            | MessagesDeferred => self.has_regions,

            SilentConnectionDropped | ConnectionLostDuringCall | LateResponse | ConnectionRenewed => {
                self.has_peers || self.has_regions
            }

            _ => true,
        };
        self.is_swarm || is_allowed
    }
}

/// The names of everything that could have occurred in a series, and never did. `Display` prints a line for each list
/// that is not empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NeverReached {
    /// The code probes that were never hit.
    pub probes: Vec<&'static str>,
    /// The KMS operations that never succeeded.
    pub operations: Vec<&'static str>,
    /// The kinds of faults that never took effect.
    pub faults: Vec<&'static str>,
}

impl NeverReached {
    /// Compares the summed metrics of a series with its possibilities.
    pub(crate) fn of(metrics: &RunMetrics, possible: Possibilities) -> Self {
        let probes = CodeProbe::ALL.iter().filter(|probe| possible.allows(**probe));
        let operations = Operation::ALL.iter().map(|operation| operation.name());
        let operations = operations.filter(|name| possible.is_swarm || metrics.operations.contains_key(*name));
        let faults = FaultKind::ALL.into_iter().filter(|kind| {
            let is_simulated = kind.check_mode(ExecutionMode::Simulation).is_ok();
            possible.is_swarm && is_simulated || metrics.faults_planned.contains_key(kind.name())
        });

        Self {
            probes: uncounted(probes.map(|probe| probe.name()), &metrics.probes),
            operations: uncounted(operations, &metrics.operations),
            faults: uncounted(faults.map(FaultKind::name), &metrics.took_effect),
        }
    }

    /// Returns whether the series has reached everything.
    pub fn is_empty(&self) -> bool {
        self.probes.is_empty() && self.operations.is_empty() && self.faults.is_empty()
    }
}

/// Returns the names whose count is zero or absent.
fn uncounted(
    names: impl Iterator<Item = &'static str>,
    counts: &BTreeMap<Cow<'static, str>, u64>,
) -> Vec<&'static str> {
    names.filter(|name| counts.get(*name).is_none_or(|count| *count == 0)).collect()
}

impl fmt::Display for NeverReached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return writeln!(f, "  never reached: nothing");
        }
        for (label, names) in [("probes", &self.probes), ("operations", &self.operations), ("faults", &self.faults)] {
            if !names.is_empty() {
                writeln!(f, "  {label} never reached: {}", list(names))?;
            }
        }
        Ok(())
    }
}
