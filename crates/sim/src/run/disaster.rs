//! The last phase of a simulated run with a *disaster*: while clients send requests and further faults strike, a
//! simulated operator follows a procedure of `docs/guides/recovery.md` or `docs/guides/backup.md`.
//!
//! | Disaster | What happens | The procedure |
//! |---|---|---|
//! | `log-loss` | One node of a Region is switched off, and the others are destroyed after further writes. | `force-quorum`, `reconcile`, `add` |
//! | `region-loss` | All nodes of a Region are destroyed. | `remove-region --lost` |
//! | `cluster-loss` | All nodes are destroyed, some time after an online backup. | `backup`, `restore` |
//! | `region-removal` | Nothing is lost. | `remove-region` |
//! | `region-addition` | Nothing is lost. | `add-region` |
//!
//! The Region that the first two strike, and that `region-removal` removes, is the *victim*.
//!
//! A disaster can lose acknowledged writes, so it begins only after the run's other checks have passed. Its own checks
//! are the guides' promises: all nodes and Regions agree, key material that outlived the disaster is kept, ciphertexts
//! still decrypt, and revoked access stays revoked.

pub(super) mod backup;
pub(super) mod checks;
mod drain;
mod faults;
mod load;
mod regions;
mod users;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt as _, LocalBoxFuture};
use keyrum_control::Failure;
use keyrum_lab::scenario::Direction;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_lab::state_checks::Finding;
use keyrum_state::State;
use tokio::sync::oneshot;

use super::membership::ChangeKind;
use super::{Run, STEP_MS};
use crate::Disaster;
use load::Load;

/// The name of the check in findings, and of this phase's random number stream.
const CHECK: &str = "disaster";

/// The time limit of each stage of the recovery, in simulated milliseconds. The operator gives up on a stalled key
/// after a minute.
const STAGE_LIMIT_MS: u64 = 180_000;

/// How long the nodes and Regions may take to agree once the operator has finished.
const SETTLE_LIMIT_MS: u64 = 10_000;

/// How often the first attempt at a Region's removal may outlast the faults at its drain, and for how long it then runs.
const PATIENT_REMOVAL_PERCENT: u64 = 75;
const PATIENT_REMOVAL_MS: u64 = 5_000;

/// Returns a finding of the `disaster` check.
fn finding(message: impl std::fmt::Display) -> Finding {
    Finding::new(CHECK, message)
}

/// A disaster in progress. Regions are identified by index.
struct Drill {
    disaster: Disaster,
    victim: usize,
    /// Whether this is the worst case of a log loss: the first Region loses revocations that the others have received,
    /// restarts cut off from all of them, and is asked to change the same users again.
    loses_revocations: bool,
    /// The victim's state at the moment at which a first attempt at its removal drained it.
    drained: Option<Arc<State>>,
    rng: SeededRng,
    load: Rc<Load>,
}

impl Run {
    /// Injects the disaster, runs its procedure, and checks the result.
    pub(crate) fn run_disaster(&mut self, disaster: Disaster, seed: u64) -> Result<(), Finding> {
        const FIRST_REGION_PERCENT: u64 = 50;
        const CUT_OFF_PERCENT: u64 = 50;
        const EARLY_RECONNECTION_PERCENT: u64 = 50;

        let mut rng = SeededRng::new(seed, CHECK);
        let mut victim = rng.index(self.inventory.region_count());
        // The first Region has the most to lose, because it manages the identities. The seeds of a log loss take turns,
        // because independent draws would leave its worst case out of many short searches.
        let is_log_loss = disaster == Disaster::LogLoss;
        let targets_first_region = self.stress.is_some()
            && if is_log_loss { seed.is_multiple_of(2) } else { rng.percent(FIRST_REGION_PERCENT) };
        if targets_first_region {
            victim = 0;
        }
        let states_at_start = self.wait_for(STAGE_LIMIT_MS, Self::leader_states)?;

        // Start the clients (the *load*) on the operator's machine, and let the disaster strike one or two seconds
        // later. `drop` discards only the channel of the task's result, so the clients keep running.
        let world = self.operator.world.clone();
        let load = Load::new(seed, self.inventory.clone(), self.cluster_map.account, world, disaster, victim);
        if self.stress.is_some() {
            self.run_as_operator(load.clone().create_first_users())?.map_err(finding)?;
        }
        drop(self.operator.start(&mut self.hosts, load.clone().run()));
        self.advance_by(rng.between(1_000, 2_000));
        let loses_revocations = is_log_loss && targets_first_region;
        let mut drill = Drill { disaster, victim, loses_revocations, drained: None, rng, load };
        self.strike(&mut drill)?;

        let link_rng = &mut SeededRng::new(seed, "rebuilt links");
        let is_rebuilt = matches!(disaster, Disaster::LogLoss | Disaster::ClusterLoss);
        if loses_revocations {
            self.cut_off_rebuilt_region(victim, &self.other_regions(victim), Direction::Both);
        } else if is_rebuilt && self.stress.is_some() && link_rng.percent(CUT_OFF_PERCENT) {
            self.cut_off_at_random(victim, link_rng);
        }

        // Wait until the Regions that have nodes have leaders. Then tell the clients that what these Regions acknowledge
        // from now on will not be lost.
        self.wait_for(STAGE_LIMIT_MS, Self::leader_states)?;
        drill.load.mark_durable();
        if loses_revocations {
            self.run_as_operator(drill.load.clone().change_revoked_users())?;
        }

        // Let the clients continue, and then record which material still exists. The recovery must keep all of it.
        let is_diverging = matches!(disaster, Disaster::LogLoss | Disaster::RegionLoss);
        self.advance_by(drill.rng.between(200, if is_diverging { 4_000 } else { 1_000 }));
        let states_before = self.wait_for(STAGE_LIMIT_MS, Self::leader_states)?;
        self.trace_keys("before the recovery", &states_before);

        // Otherwise the links return only after the first attempt.
        if link_rng.percent(EARLY_RECONNECTION_PERCENT) {
            self.reconnect_rebuilt_region();
        }
        self.recover(&mut drill)?;
        self.trace_keys("after the recovery", &self.leader_states().unwrap_or_default());

        // Check that every Region serves, and agrees with the others. Then ask as a client would. The first `?` is for a
        // timeout, the second for a failure.
        self.wait_for(SETTLE_LIMIT_MS, Self::check_nodes_agree)?;
        self.run_as_operator(drill.load.clone().write_everywhere())?.map_err(finding)?;
        self.check_recovered_states(&states_at_start, &states_before)?;
        let decrypted = self.run_as_operator(drill.load.clone().decrypt_all())?.map_err(finding)?;
        let users = self.run_as_operator(drill.load.check_users())?.map_err(finding)?;

        self.metrics.decrypted += decrypted;
        self.trace.line("run", format_args!("{decrypted} decryptions succeeded after the {disaster}"));
        self.trace.line("run", format_args!("{users} access keys have the required access"));
        Ok(())
    }

    /// Destroys the disaster's nodes, and does what the operator must do before a Region can have a leader again.
    fn strike(&mut self, drill: &mut Drill) -> Result<(), Finding> {
        match drill.disaster {
            Disaster::LogLoss => self.lose_log(drill)?,
            Disaster::RegionLoss => self.destroy_region(drill.victim),
            Disaster::ClusterLoss => self.back_up_and_restore(drill)?,
            Disaster::RegionRemoval => {}
            Disaster::RegionAddition => self.start_new_region()?,
        }
        Ok(())
    }

    /// Runs the procedure twice, to test that it can be repeated: first under load and faults, and then without them.
    fn recover(&mut self, drill: &mut Drill) -> Result<(), Finding> {
        let has_finished = self.make_first_attempt(drill)?;
        self.trace.line("operator", format_args!("the first attempt ended on its own: {has_finished}"));

        self.reconnect_rebuilt_region();
        drill.load.stop();
        self.wait_for(STAGE_LIMIT_MS, |_| {
            if drill.load.has_stopped() { Ok(()) } else { Err(finding("a request did not complete")) }
        })?;

        let recovered = self.run_as_operator(self.procedure(drill))?;
        recovered.map_err(|cause| finding(format_args!("the recovery failed: {cause}")))?;

        if drill.disaster == Disaster::RegionRemoval {
            self.check_drain_complete(drill)?;
            self.destroy_region(drill.victim);
        }
        // A Region whose quorum was forced has one node, so the operator adds more.
        if drill.disaster == Disaster::LogLoss {
            self.request_membership_change(drill.victim, None, ChangeKind::Added);
            self.wait_for(STAGE_LIMIT_MS, Self::check_membership_settled)?;
        }
        Ok(())
    }

    /// Runs the procedure under faults, and interrupts it at a random time. Returns whether it had ended by then, with
    /// whatever result.
    fn make_first_attempt(&mut self, drill: &mut Drill) -> Result<bool, Finding> {
        let is_drain = drill.disaster == Disaster::RegionRemoval;
        let mut limit_ms = drill.rng.between(20, 1_500);
        if is_drain {
            self.delay_last_messages(drill);
            if drill.rng.percent(PATIENT_REMOVAL_PERCENT) {
                limit_ms = PATIENT_REMOVAL_MS;
            }
        }

        let procedure = self.procedure(drill);
        let attempt = async move { tokio::time::timeout(Duration::from_millis(limit_ms), procedure).await.is_ok() };
        let result = self.operator.start(&mut self.hosts, attempt);
        if is_drain {
            self.strike_at_drain(drill, limit_ms);
        }
        self.disturb(&mut drill.rng);
        self.wait_for_operator(result)
    }

    /// Returns the part of the procedure that runs on a cluster in which every remaining Region has a leader.
    fn procedure(&self, drill: &Drill) -> LocalBoxFuture<'static, Result<(), Failure>> {
        match drill.disaster {
            Disaster::LogLoss => self.reconciliation(drill.victim).boxed_local(),
            Disaster::RegionLoss | Disaster::RegionRemoval => self.removal(drill.victim).boxed_local(),
            Disaster::RegionAddition => self.introduction().boxed_local(),
            // A restored cluster needs nothing more.
            Disaster::ClusterLoss => std::future::ready(Ok(())).boxed_local(),
        }
    }

    /// Returns the state of the leader of each Region that has nodes, or a finding if one has no leader.
    fn leader_states(&self) -> Result<Vec<Arc<State>>, Finding> {
        self.inventory.regions_with_nodes().into_iter().map(|region| self.leader_state(region)).collect()
    }

    fn leader_state(&self, region: usize) -> Result<Arc<State>, Finding> {
        let state = self.leader_of(region).and_then(|leader| {
            let process = self.machine(leader).process.borrow();
            process.running.as_ref().map(|running| running.group.state())
        });
        state.ok_or_else(|| finding(format_args!("{} has no leader", self.inventory.region(region))))
    }

    /// Runs a task on the operator's machine, and returns its output. Returns a finding if it exceeds `STAGE_LIMIT_MS`.
    fn run_as_operator<T: 'static>(&mut self, task: impl Future<Output = T> + 'static) -> Result<T, Finding> {
        let result = self.operator.start(&mut self.hosts, task);
        self.wait_for_operator(result)
    }

    /// Like [`Self::run_as_operator`], while faults strike.
    fn run_under_faults<T: 'static>(
        &mut self,
        rng: &mut SeededRng,
        task: impl Future<Output = T> + 'static,
    ) -> Result<T, Finding> {
        let result = self.operator.start(&mut self.hosts, task);
        self.disturb(rng);
        self.wait_for_operator(result)
    }

    fn wait_for_operator<T>(&mut self, result: oneshot::Receiver<T>) -> Result<T, Finding> {
        // `try_recv` needs mutable access, and `wait_for` takes an `Fn`.
        let result = RefCell::new(result);
        self.wait_for(STAGE_LIMIT_MS, |_| {
            result.borrow_mut().try_recv().map_err(|_| finding("the operator did not finish in time"))
        })
    }

    /// Advances time until `condition` returns `Ok`, trying it every ten steps. At the limit, returns its last error.
    fn wait_for<T>(&mut self, limit_ms: u64, condition: impl Fn(&Self) -> Result<T, Finding>) -> Result<T, Finding> {
        let deadline = self.time.ms() + limit_ms;
        loop {
            match condition(self) {
                Err(_) if self.time.ms() < deadline => self.advance_by(10 * STEP_MS),
                result => return result,
            }
        }
    }

    /// Advances simulated time by `ms`, without the checks that normally follow each step.
    fn advance_by(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.advance();
            self.poll_membership_changes();
        }
    }
}
