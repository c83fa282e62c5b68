//! Checks multi-Region keys across all Regions, and detects the operations between Regions that can trigger a fault.
//!
//! [`Family`](keyrum_state::Family) explains families, their members, and moves of the primary.
//!
//! A *cut* holds one state for each Region: the latest that any of its nodes has applied at one instant. The simulator
//! checks families in three ways:
//!
//! 1. While faults are active, it checks each cut. A family must have at most one primary, and each usable member must
//!    have all key material that the others use. A Region must keep each outgoing message until the receiving Region
//!    has applied it.
//! 2. The checkers of `keyrum-lab` verify that a member that a client has seen to be usable decrypts every ciphertext
//!    that the family produced in any Region.
//! 3. After all faults are cleared, every message between Regions must be delivered within 25 seconds. The checks
//!    `families-agree`, `moves-complete` and `channels` then verify the result.
//!
//! A run without a scenario file arms one partition between Regions for a move and one for a rotation. Such a run is
//! inconclusive, instead of passing, unless these partitions delayed both kinds of operation.

use std::sync::Arc;

use keyrum_lab::names::RegionName;
use keyrum_lab::scenario::{Event, Origin};
use keyrum_lab::state_checks::ballots::BallotCheck;
use keyrum_lab::state_checks::digests::DigestCheck;
use keyrum_lab::state_checks::families::Members;
use keyrum_lab::state_checks::integrity::IntegrityCheck;
use keyrum_lab::state_checks::log_size::LogSizeCheck;
use keyrum_lab::state_checks::served::ServedCheck;
use keyrum_lab::state_checks::{Finding, channels, families};
use keyrum_state::{Command, KeyRef, State, Transition, command};
use keyrum_types::{LogIndex, MaterialId, Mechanism, NodeId, Region};

use super::Run;
use super::triggers::Occurrence;
use crate::node::AdminAction;
use crate::plant::PlantedBug;

/// The minimum time between two attempts to trigger a planted bug.
const PLANT_EVERY_MS: u64 = 200;

/// The checks that watch one Region during the run, and the Region's latest known leader and state.
pub(crate) struct RegionMonitor {
    pub(crate) digests: DigestCheck,
    pub(crate) integrity: IntegrityCheck,
    pub(crate) ballots: BallotCheck,
    pub(crate) served: ServedCheck,
    pub(crate) log_size: LogSizeCheck,
    /// The last leader that a majority followed.
    pub(crate) leader: Option<NodeId>,
    /// The latest state that any node has applied, with its log index. It is committed, whatever happens to that node
    /// later.
    latest: Option<(LogIndex, Arc<State>)>,
    /// The value that `latest` had at the last `check_families`, which compares the two and resets this to `None`. It
    /// stays `None` while `latest` is unchanged.
    last_checked: Option<Arc<State>>,
    pub(crate) clock_regression: Option<Finding>,
}

impl RegionMonitor {
    pub(crate) fn new(election_allowance_ms: u64, snapshot_every: u64) -> Self {
        Self {
            digests: DigestCheck::default(),
            integrity: IntegrityCheck::default(),
            ballots: BallotCheck::default(),
            served: ServedCheck::new(election_allowance_ms),
            log_size: LogSizeCheck::new(snapshot_every),
            leader: None,
            latest: None,
            last_checked: None,
            clock_regression: None,
        }
    }

    /// Returns whether any node has applied an entry of an elected leader. The bootstrap writes entry 0.
    pub(crate) fn has_committed(&self) -> bool {
        self.latest.as_ref().is_some_and(|(index, _)| *index > 0)
    }

    /// Records a node's applied state. Returns whether it is newer than every state seen before.
    pub(crate) fn advance(&mut self, index: LogIndex, state: Arc<State>) -> bool {
        if self.latest.as_ref().is_some_and(|(latest_index, _)| index <= *latest_index) {
            return false;
        }

        // This is the replicated clock in the state, not a machine's clock, so no fault may turn it back.
        let now = state.clock();
        if let Some(before) = self.state().map(State::clock)
            && now < before
        {
            let message =
                format!("the Region's clock went backward at log index {index}: from {} ms to {} ms", before.0, now.0);
            self.clock_regression = Some(Finding::new(CLOCK, message).in_region(state.region()));
        }

        // If the Region advances several times between two checks, keep the oldest state: it is the one that was
        // checked.
        if let Some((_, before)) = self.latest.replace((index, state)) {
            self.last_checked.get_or_insert(before);
        }
        true
    }

    /// Returns the highest log index that any node of the Region has applied.
    pub(crate) fn index(&self) -> Option<LogIndex> {
        self.latest.as_ref().map(|(index, _)| *index)
    }

    /// Like [`Self::state`], for a caller that keeps the state.
    pub(crate) fn shared_state(&self) -> Option<Arc<State>> {
        self.latest.as_ref().map(|(_, state)| state.clone())
    }

    /// Returns the latest state that any node of the Region has applied.
    pub(crate) fn state(&self) -> Option<&State> {
        self.latest.as_ref().map(|(_, state)| &**state)
    }
}

/// The name of the check that a Region's clock never goes backward.
const CLOCK: &str = "clock";

/// An unfinished primary move (UpdatePrimaryRegion) or rotation that waits for messages between two Regions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PendingOperation {
    /// The index of the Region in which the operation began.
    from: usize,
    /// The index of the Region that must respond.
    to: usize,
    key: KeyRef,
    kind: OperationKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum OperationKind {
    /// A move, with its progress as the old primary sees it: `Requested` or `SteppedDown`.
    PrimaryMove(Transition),
    /// A rotation to this material.
    Rotation(MaterialId),
}

impl Run {
    /// Returns whether the run uses multi-Region keys, which requires more than one Region.
    pub(crate) fn has_families(&self) -> bool {
        self.monitors.len() > 1
    }

    /// Returns the current cut. It is consistent because all states are from one instant: none has applied a message
    /// that its sender's state has not yet sent. A Region that has applied nothing is missing, so a position in the
    /// result is not a Region's index.
    fn consistent_cut(&self) -> Vec<&State> {
        self.latest_states().collect()
    }

    /// Returns the members of every family in the current cut.
    pub(crate) fn family_members(&self) -> Members<'_> {
        // Cover the default account, and any others that were installed before the run.
        let accounts = self.seeded.other_accounts.iter().copied().chain([self.cluster_map.account]);
        accounts.flat_map(|account| families::members(self.consistent_cut(), account)).collect()
    }

    /// Checks the cut and records its members. Also fires the triggers of multi-Region events, and may set off the
    /// planted bug. Call this after a Region's state has advanced.
    pub(crate) fn check_families(&mut self) -> Result<(), Finding> {
        // A finding is returned only at the end, because a run with a mechanism switched off may continue after it.
        // A restored Region has gone back in time, so its cuts are checked only once the cluster has healed.
        let checked = if self.restores.log.has_begun() { Ok(()) } else { self.check_current_cut() };
        self.metrics.cuts += 1;
        self.record_family_members();

        // Begin the armed faults, and resume the lines of the scenario's script, that wait for one of these events.
        let script_awaits_event = self.script.as_ref().is_some_and(|script| !script.awaiting.is_empty());
        if !self.armed.is_empty() || script_awaits_event {
            self.fire(&self.family_events());
        }
        self.trigger_planted_bug();
        checked
    }

    /// Checks the messages between Regions, then that no member has gone back to an older version of its family's
    /// shared properties since the previous call, and then the families themselves.
    fn check_current_cut(&mut self) -> Result<(), Finding> {
        // Only the Regions that have advanced since the previous call have an earlier state.
        let earlier = Vec::from_iter(self.monitors.iter_mut().filter_map(|monitor| monitor.last_checked.take()));
        let members = self.family_members();

        channels::check_cut(&self.consistent_cut())?;
        for before in &earlier {
            families::check_order(before, &members)?;
        }
        families::check_cut(&members)
    }

    /// Returns an event for each move and rotation in progress, placed in the Region that it waits for. A move adds a
    /// second event for the last step that it completed, placed in the Region that took that step. The events describe
    /// the current cut, not a change, so every call repeats them until the operation progresses.
    fn family_events(&self) -> Vec<Occurrence> {
        let mut occurred = Vec::new();
        let mut add = |event, region| {
            let region_name = RegionName::new(self.inventory.region(region).as_str());
            occurred.push(Occurrence { event, region, region_name, node: None });
        };
        for PendingOperation { from, to, key, kind } in self.pending_operations() {
            let OperationKind::PrimaryMove(transition) = kind else {
                add(Event::FamilyRotates, to);
                continue;
            };
            add(Event::PrimaryMoves, to);

            let target_family = self.monitors[to].state().and_then(|state| state.family(key));
            let is_reserved =
                target_family.is_some_and(|family| matches!(family.transition, Transition::Reserved { .. }));
            // A move has four steps: the primary requests it, the target reserves the role, the primary steps down, and
            // the target steps up, which ends its reservation. The old primary stays `SteppedDown` until it hears of
            // that.
            let has_stepped_down = matches!(transition, Transition::SteppedDown);
            match (has_stepped_down, is_reserved) {
                (false, false) => add(Event::PrimaryRequested, from),
                (false, true) => add(Event::PrimaryReserved, to),
                (true, true) => add(Event::PrimarySteppedDown, from),
                (true, false) => add(Event::PrimarySteppedUp, to),
            }

            // Without this mechanism, the target steps up instead of reserving the role, and stepping down comes last.
            if has_stepped_down && self.switched_off.contains(Mechanism::StepDownFirst) {
                add(Event::PrimarySteppedDown, from);
            }
        }
        occurred
    }

    /// Returns every operation that waits for another Region, according to the Region in which it began.
    fn pending_operations(&self) -> Vec<PendingOperation> {
        let mut operations = Vec::new();
        for members in self.family_members().into_values() {
            for (state, key) in members {
                for (other_region, kind) in awaited_regions(state, key.reference()) {
                    let from = self.inventory.region_index(state.region().as_str());
                    let to = self.inventory.region_index(other_region.as_str());
                    if let (Some(from), Some(to)) = (from, to) {
                        operations.push(PendingOperation { from, to, key: key.reference(), kind });
                    }
                }
            }
        }
        operations
    }

    /// Records the operations that a new partition interrupts. It separates `region` from `other_region`, or from all
    /// other Regions if that is `None`.
    pub(crate) fn record_interrupted_operations(&mut self, fault: usize, region: usize, other_region: Option<usize>) {
        let crosses = |operation: &PendingOperation| {
            let ends = [operation.from, operation.to];
            ends.contains(&region) && other_region.is_none_or(|other| ends.contains(&other))
        };
        let operations = self.pending_operations().into_iter().filter(crosses);
        self.interrupted.extend(operations.map(|operation| (fault, operation)));
    }

    /// Counts the operations that are still unfinished when a partition ends, because it delayed them throughout.
    /// Rearms a partition that was triggered by such an operation but came too late to delay it. Does nothing for other
    /// faults.
    pub(crate) fn count_delayed_operations(&mut self, fault: usize) {
        // A move that has progressed in the meantime no longer compares equal, so it does not count.
        let pending = self.pending_operations();
        let mut moves = 0;
        let mut rotations = 0;
        for (_, operation) in self.interrupted.extract_if(.., |(number, _)| *number == fault) {
            if pending.contains(&operation) {
                match operation.kind {
                    OperationKind::PrimaryMove(_) => moves += 1,
                    OperationKind::Rotation(_) => rotations += 1,
                }
            }
        }
        self.metrics.moves_held += moves;
        self.metrics.rotations_held += rotations;

        // Let a partition that missed its operation wait for the next one. Other kinds of fault can have the same
        // trigger and are not repeated. Nor is a fault that a line of a scenario's script injected, which would
        // otherwise come back after the script has healed it.
        let planned = &self.plan[fault];
        let delayed_nothing = match planned.when {
            Some(Event::PrimaryMoves) => moves == 0,
            Some(Event::FamilyRotates) => rotations == 0,
            _ => false,
        };
        if delayed_nothing && self.injected[&fault].separates_regions() && planned.origin != Origin::Script {
            self.armed.push(fault);
        }
    }

    /// Checks that every family has converged and that no message between Regions is undelivered.
    pub(crate) fn check_families_converged(&self) -> Result<(), Finding> {
        channels::check_quiescent(&self.consistent_cut())?;
        self.check_restored_regions_agree()?;
        families::check_quiescent(&self.family_members())
    }

    /// Sets off `ClaimedDelivery`, if it is the run's planted bug. It makes a Region drop messages that have not
    /// arrived.
    fn trigger_planted_bug(&mut self) {
        if self.planted_bug != Some(PlantedBug::ClaimedDelivery) || self.time.ms() < self.next_planted_bug_ms {
            return;
        }

        if let Some((region, command)) = self.claimed_delivery() {
            self.next_planted_bug_ms = self.time.ms() + PLANT_EVERY_MS;
            self.send_to_leader(region, None, AdminAction::Propose(Box::new(command)));
        }
    }

    /// Returns a command that falsely marks all of a Region's pending messages to one other Region as delivered, with
    /// the index of the sending Region. Returns `None` if no Region has pending messages.
    fn claimed_delivery(&self) -> Option<(usize, Command)> {
        let has_pending = |state: &State, to: &Region| state.outbox(to).next().is_some();
        for state in self.consistent_cut() {
            if let Some(to) = state.peer_regions().find(|to| has_pending(state, to)) {
                let sender_index = self.inventory.region_index(state.region().as_str())?;
                let delivered = command::Delivered { to: to.clone(), through: state.channel(to).sent };
                return Some((sender_index, Command::Delivered(delivered)));
            }
        }
        None
    }
}

/// Returns the Regions for which one member's unfinished move and rotation wait. `state` is that of the member's
/// Region.
fn awaited_regions(state: &State, key: KeyRef) -> Vec<(Region, OperationKind)> {
    let mut awaited = Vec::new();
    let Some(family) = state.family(key) else {
        return awaited;
    };

    // A move waits for the Region that is to become the primary. Once this member has stepped down, `primary` already
    // names that Region. A `Reserved` member is a move's target, and `Recovering` is not part of a move.
    let next_primary = match &family.transition {
        Transition::Requested { to, .. } => Some(to),
        Transition::SteppedDown => Some(&family.primary),
        Transition::Settled | Transition::Reserved { .. } | Transition::Recovering { .. } => None,
    };
    if let Some(region) = next_primary {
        awaited.push((region.clone(), OperationKind::PrimaryMove(family.transition.clone())));
    }

    // A rotation waits for each replica in the roster, the primary's list of members, that has not confirmed the new
    // material.
    let own_region = state.region();
    if family.primary == *own_region
        && let Some(pending) = state.rotation(key).and_then(|rotation| rotation.pending.as_ref())
    {
        let material = pending.material.id;
        for (region, entry) in family.roster.iter() {
            if region != own_region && !entry.confirmed.contains(&material) {
                awaited.push((region.clone(), OperationKind::Rotation(material)));
            }
        }
    }
    awaited
}
