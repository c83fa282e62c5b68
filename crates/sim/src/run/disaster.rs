//! The last phase of a simulated run with a *disaster*: a Region loses data while clients send requests, and a
//! simulated operator follows the recovery guide, `docs/guides/recovery.md`.
//!
//! There are two disasters, each of which strikes one Region, the *victim*:
//!
//! - In a `log-loss`, one node of the victim is switched off, the others keep acknowledging writes, and then those
//!   others are destroyed. That one node, the *survivor*, becomes the Region's only node, without those writes. The
//!   operator must *reconcile* its multi-Region keys with the other Regions, which may have received some of the
//!   writes.
//! - In a `region-loss`, all of the victim's nodes are destroyed, and the operator removes the Region from the cluster.
//!
//! A disaster loses acknowledged writes, so `entry.rs` calls `run_disaster` only after the run's other checks have
//! passed. Its own checks are the guide's promises: the members (the primary and the replicas) of every multi-Region
//! key agree, key material that outlived the disaster is kept, and ciphertexts still decrypt. A violation is returned
//! as a `Finding`, which fails the run.

mod load;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keyrum_consensus::force_single_member;
use keyrum_control::Failure;
use keyrum_control::recovery::reconcile::Reconciler;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_lab::state_checks::{Finding, families};
use keyrum_lab::workload::ClientHost;
use keyrum_operator::recovery::reconcile;
use keyrum_operator::region_removal;
use keyrum_state::State;
use keyrum_store::{CrashMode, Store, StoreConfig};
use keyrum_types::{KeyId, MaterialId};

use super::{Run, STEP_MS};
use crate::cluster::{NodeLocation, account};
use crate::operator::admin;
use crate::{Disaster, cluster};
use load::Load;

/// The name of the check in findings, and of this phase's random number stream.
const CHECK: &str = "disaster";

/// The time limit of each stage of the recovery, in simulated milliseconds. The operator gives up on a stalled key
/// after a minute.
const STAGE_LIMIT_MS: u64 = 180_000;

/// How long the members of a key may take to agree once the operator has finished.
const SETTLE_LIMIT_MS: u64 = 10_000;

/// Returns a finding of the `disaster` check.
fn finding(message: impl std::fmt::Display) -> Finding {
    Finding::new(CHECK, message)
}

/// Returns the key ID and material ID of each material of every multi-Region key in these Regions' states, including
/// that of pending rotations.
fn materials(states: &[Arc<State>]) -> BTreeSet<(KeyId, MaterialId)> {
    let mut all = BTreeSet::new();
    for (id, members) in families::members(states.iter().map(|state| &**state), account()) {
        for (state, key) in members {
            let rotation = state.rotation(key.reference());
            let pending = rotation.and_then(|rotation| rotation.pending.as_ref());
            let key_materials = key.materials.iter().chain(pending.map(|pending| &pending.material));
            all.extend(key_materials.map(|material| (id, material.id)));
        }
    }
    all
}

impl Run {
    /// Injects the disaster into a Region that the seed chooses, runs the recovery procedure, and checks the result.
    pub(crate) fn run_disaster(&mut self, disaster: Disaster, seed: u64) -> Result<(), Finding> {
        let mut rng = SeededRng::new(seed, CHECK);
        // Regions are identified by index.
        let victim = rng.index(self.inventory.region_count());

        // Start the clients (the *load*) on the operator's machine, and let the disaster strike one or two seconds
        // later. `drop` discards only the channel of the task's result, so the clients keep running.
        let host = ClientHost::new(self.operator.world.clone(), self.cluster_map.clone());
        let load = Load::new(seed, self.inventory.clone(), victim, host);
        drop(self.operator.start(&mut self.hosts, load.clone().run()));
        self.advance_by(rng.between(1_000, 2_000));
        match disaster {
            Disaster::LogLoss => self.lose_log(victim, &mut rng)?,
            Disaster::RegionLoss => {
                for location in self.inventory.nodes_in(victim) {
                    self.destroy(location);
                }
            }
        }

        // Wait until the *remaining* Regions have leaders. They include the victim after a `log-loss`. Then tell the
        // clients that what these Regions acknowledge from now on will not be lost.
        let is_remaining = |region: &usize| disaster == Disaster::LogLoss || *region != victim;
        let remaining: Vec<usize> = (0..self.inventory.region_count()).filter(is_remaining).collect();
        self.wait_for(STAGE_LIMIT_MS, |run| run.leader_states(&remaining))?;
        load.mark_durable(&remaining);

        // Let the clients continue, and then record which material still exists. The recovery must keep all of it.
        self.advance_by(rng.between(200, 4_000));
        let states_before = self.wait_for(STAGE_LIMIT_MS, |run| run.leader_states(&remaining))?;
        self.trace_keys("before the recovery", &states_before);
        let surviving_materials = materials(&states_before);

        // Start the recovery while the clients still run, and interrupt it at a random time, to test that it can be
        // repeated. The result of this attempt does not matter. Then stop the clients.
        let time_limit = Duration::from_millis(rng.between(20, 1_500));
        let first_attempt = self.recovery(disaster, victim, &remaining);
        let has_finished =
            self.run_as_operator(async move { tokio::time::timeout(time_limit, first_attempt).await.is_ok() })?;
        self.trace.line("operator", format_args!("the first attempt ended on its own: {has_finished}"));
        load.stop();
        self.wait_for(STAGE_LIMIT_MS, |_| {
            if load.has_stopped() { Ok(()) } else { Err(finding("a request did not complete")) }
        })?;

        // Run the recovery again, which must now finish, and check the keys.
        let recovered = self.run_as_operator(self.recovery(disaster, victim, &remaining))?;
        recovered.map_err(|cause| finding(format_args!("the recovery failed: {cause}")))?;
        self.trace_keys("after the recovery", &self.leader_states(&remaining).unwrap_or_default());
        self.check_recovered_keys(&remaining, &surviving_materials)?;

        // Check that the clients' ciphertexts still decrypt. The first `?` is for a timeout, the second for a failure.
        let decrypted = self.run_as_operator(load.decrypt_all(remaining))?.map_err(finding)?;
        self.metrics.decrypted += decrypted;
        self.trace.line("run", format_args!("{decrypted} decryptions succeeded after the {disaster}"));
        Ok(())
    }

    /// Checks that the members of every key come to agree, and that the recovery has kept the surviving material.
    fn check_recovered_keys(
        &mut self,
        remaining: &[usize],
        surviving_materials: &BTreeSet<(KeyId, MaterialId)>,
    ) -> Result<(), Finding> {
        let states = self.wait_for(SETTLE_LIMIT_MS, |run| {
            let states = run.leader_states(remaining)?;
            let members = families::members(states.iter().map(|state| &**state), account());
            // `check_cut` checks the invariants that always hold, such as at most one primary. `check_quiescent` checks
            // that the members agree, which may take until the last messages between Regions have arrived.
            families::check_cut(&members).and_then(|()| families::check_quiescent(&members))?;
            Ok(states)
        })?;
        let recovered_materials = materials(&states);

        // Look for material that is missing from a key which still exists. A key whose deletion waiting period ends
        // during the recovery is deleted with its material, which is not a loss.
        let exists = |key: &KeyId| recovered_materials.iter().any(|(id, _)| id == key);
        let mut missing = surviving_materials.difference(&recovered_materials);
        if let Some((key, material)) = missing.find(|(key, _)| exists(key)) {
            return Err(finding(format_args!("the recovery discarded material {material} of key {key}")));
        }
        Ok(())
    }

    /// Lets one node of a Region fall behind, destroys the others, and restarts that node as a Raft group of one.
    fn lose_log(&mut self, region: usize, rng: &mut SeededRng) -> Result<(), Finding> {
        // Prefer a survivor whose disk no earlier fault has damaged, and among those a follower.
        let nodes = self.inventory.nodes_in(region);
        let leader = self.leader_of(region);
        let preference = |location: &NodeLocation| {
            let is_undamaged = !self.damaged_disks.contains_key(location);
            let is_follower = Some(*location) != leader;
            (is_undamaged, is_follower)
        };
        let survivor = nodes.iter().copied().max_by_key(preference).expect("a Region has nodes");

        // The others keep acknowledging writes for a while, which the survivor misses.
        self.power_off(survivor);
        self.advance_by(rng.between(50, 2_500));
        for location in nodes.into_iter().filter(|location| *location != survivor) {
            self.destroy(location);
        }

        // Rewrite the survivor's stored membership while it is down, and then start it. `regions` are those that may
        // have received messages which the survivor's log lacks, and that can be any Region.
        let host = survivor.host();
        let disk = self.machine(survivor).disk.borrow().shared();
        let cannot_force_quorum =
            |cause: &dyn std::fmt::Display| finding(format_args!("node {survivor} cannot form a quorum: {cause}"));
        let store =
            Store::open(disk, Path::new(&host), StoreConfig::default()).map_err(|error| cannot_force_quorum(&error))?;
        let regions = (0..self.inventory.region_count()).map(cluster::region).collect();
        force_single_member(&store, survivor.node, &cluster::peer_addr(survivor), regions)
            .map_err(|error| cannot_force_quorum(&error))?;
        drop(store);
        self.trace.line(&host, "is rescued");
        self.hosts.restart(&host);
        Ok(())
    }

    /// Stops a node as a power loss would, so that its unsynced writes are lost. `Run::crash` cannot do this, because
    /// it needs a fault of the plan, and a disaster is none.
    fn power_off(&mut self, location: NodeLocation) {
        self.trace.line(&location.host(), "loses power");
        let machine = self.machine(location).clone();
        machine.process.borrow_mut().running = None;
        machine.disk.borrow().crash(CrashMode::DropUnsynced);
        self.hosts.kill(&location.host());
    }

    /// Removes a node permanently, without a membership change. The clients and the operator no longer call it, because
    /// they take their nodes from the inventory.
    fn destroy(&mut self, location: NodeLocation) {
        self.power_off(location);
        self.inventory.remove(location);
    }

    /// Returns the state of each Region's leader, or a finding if a Region has none.
    fn leader_states(&self, regions: &[usize]) -> Result<Vec<Arc<State>>, Finding> {
        let leader_state_or_finding = |region: &usize| {
            self.leader_state(*region)
                .ok_or_else(|| finding(format_args!("{} has no leader", cluster::region(*region))))
        };
        regions.iter().map(leader_state_or_finding).collect()
    }

    fn leader_state(&self, region: usize) -> Option<Arc<State>> {
        let leader = self.leader_of(region)?;
        let process = self.machine(leader).process.borrow();
        process.running.as_ref().map(|running| running.group.state())
    }

    /// Writes every member of every multi-Region key to the trace.
    fn trace_keys(&self, when: &str, states: &[Arc<State>]) {
        for (id, members) in families::members(states.iter().map(|state| &**state), account()) {
            for (state, key) in members {
                let region = state.region();
                let family = state.family(key.reference());
                let versions: Vec<_> = key.materials.iter().map(|material| material.id.to_string()).collect();
                self.trace.line(
                    "run",
                    format_args!("{when}, {id} in {region} is {} with {versions:?} and {family:?}", key.state),
                );
            }
        }
    }

    /// Returns a future that runs the code of `keyrum cluster reconcile` after a `log-loss`, or of
    /// `keyrum cluster remove-region --lost` after a `region-loss`.
    fn recovery(
        &self,
        disaster: Disaster,
        victim: usize,
        remaining: &[usize],
    ) -> impl Future<Output = Result<(), Failure>> + use<> {
        // Both commands work through a `Reconciler`, which has an admin client for one node of each remaining Region.
        // A remaining Region has no destroyed node in the inventory, so its first node will do.
        let admin_client = |region: &usize| {
            (cluster::region(*region), admin(&self.operator.world, self.inventory.nodes_in(*region)[0]))
        };
        let mut reconciler = Reconciler {
            regions: remaining.iter().map(admin_client).collect(),
            is_quiet: true,
            ..Reconciler::default()
        };
        let remaining_regions = Vec::from_iter(remaining.iter().copied().map(cluster::region));
        let victim = cluster::region(victim);

        async move {
            match disaster {
                Disaster::LogLoss => {
                    // `reconcile` returns the failures that did not stop it. Any such failure fails the recovery.
                    let mut failures = reconcile::reconcile(reconciler, &victim, &remaining_regions).await?;
                    failures.pop().map_or(Ok(()), Err)
                }
                Disaster::RegionLoss => {
                    // Mark the victim as removed from the start, because it can no longer be reached. The last argument
                    // becomes the cluster's home Region.
                    reconciler.removed.insert(victim.clone());
                    region_removal::remove(reconciler, &[victim].into(), &remaining_regions[0]).await
                }
            }
        }
    }

    /// Runs a task on the operator's machine, and returns its output. Returns a finding if it exceeds `STAGE_LIMIT_MS`.
    fn run_as_operator<T: 'static>(&mut self, task: impl Future<Output = T> + 'static) -> Result<T, Finding> {
        // `try_recv` needs mutable access, and `wait_for` takes an `Fn`.
        let result = RefCell::new(self.operator.start(&mut self.hosts, task));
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
        }
    }
}
