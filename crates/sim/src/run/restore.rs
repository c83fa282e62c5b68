//! Executes a script's lines `backup`, `restore` and `reconcile`, and records what they lose.
//!
//! The backup and the reconciliation run the code of `keyrum cluster backup` and `keyrum cluster reconcile`.
//!
//! After a restore, the invariants of each Raft group are checked afresh. Those between Regions, and those of `health.rs`,
//! no longer hold. In their place, a reconciliation must keep all key material that had survived, and the Regions must
//! agree on their keys and identities at the end.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use keyrum_control::Failure;
use keyrum_crypto::DomainKeyring;
use keyrum_lab::formatting::millis;
use keyrum_lab::scenario::effect::Effect;
use keyrum_lab::script::ControlReply;
use keyrum_lab::script::restores::{CHECK, RestoreLog};
use keyrum_lab::state_checks::recovery::{check_identities_agree, check_materials_kept};
use keyrum_lab::state_checks::{Finding, families};
use keyrum_state::State;
use keyrum_store::CrashMode;
use tokio::sync::oneshot;

use super::disaster::backup::Backup;
use super::multi_region::RegionMonitor;
use super::{Run, membership};

/// How long the Regions may take to have leaders after the last fault, before the final reconciliation.
const LEADERS_MS_MAX: u64 = 30_000;

/// A backup, with the domain keys of each Region by its index.
struct SavedBackup {
    images: Backup,
    keyrings: Vec<DomainKeyring>,
}

/// A reconciliation that runs on the operator's machine.
struct Reconciliation {
    result: oneshot::Receiver<Result<(), Failure>>,
    states_before: Vec<Arc<State>>,
    reply: ControlReply,
}

/// The backups and restores of a run.
#[derive(Default)]
pub(super) struct Restores {
    backups: Rc<RefCell<Vec<SavedBackup>>>,
    pub(super) log: RestoreLog,
    reconciliation: Option<Reconciliation>,
}

impl Run {
    /// Starts an online backup. The reply is its number.
    pub(super) fn start_backup(&mut self, reply: ControlReply) {
        let backup = match self.backup() {
            Ok(backup) => backup,
            Err(finding) => {
                let _ = reply.send(Err(finding.message));
                return;
            }
        };
        let leaders = (0..self.monitors.len()).filter_map(|region| self.leader_of(region));
        let leaders = Vec::from_iter(leaders.map(|leader| self.machine(leader).clone()));

        let backups = self.restores.backups.clone();
        drop(self.operator.start(&mut self.hosts, async move {
            let number = backup.await.map(|images| {
                let keyrings = leaders.iter().map(|leader| leader.stored_keyring()).collect();
                let mut backups = backups.borrow_mut();
                backups.push(SavedBackup { images, keyrings });
                (backups.len() - 1).into()
            });
            reply.send(number.map_err(|cause| cause.to_string()))
        }));
    }

    /// Gives all nodes of these Regions the data of a backup. Returns the number of changes that this undoes.
    pub(super) fn restore_regions(&mut self, backup: usize, regions: &[usize]) -> Result<usize, String> {
        if regions.iter().any(|region| self.is_changing_membership(*region)) {
            return Err("a node is still being added or removed; add a `wait` before this line".to_owned());
        }
        let now_us = self.recording.recorder.now_us();
        self.restores.log.begin(now_us);
        self.health = None;

        let backups = self.restores.backups.clone();
        let backup = &backups.borrow()[backup];
        let mut undone_count = 0;
        for &region in regions {
            let name = self.inventory.region(region);
            let latest = self.monitors[region].state().ok_or_else(|| format!("{name} has not started yet"))?;
            let restored = backup.images[&name].decode(&name)?;
            undone_count += self.restores.log.add_restore(region, latest, &restored);

            self.clear_faults_on_nodes(region);
            self.replace_machines(region, backup)?;
        }

        if regions.len() == self.monitors.len() {
            self.restores.log.mark_consistent();
        }
        Ok(undone_count)
    }

    /// Clears the faults on the processes, disks and clocks of a Region's nodes. Those on their links remain.
    fn clear_faults_on_nodes(&mut self, region: usize) {
        let name = self.inventory.region(region);
        let is_on_node = |effect: &Effect| match effect {
            Effect::Node(node, _) => node.region == name,
            Effect::Stop(nodes, _) => nodes.iter().any(|node| node.region == name),
            _ => false,
        };
        let faults = self.active_faults().filter(|(_, injected)| injected.effects.iter().any(is_on_node));
        for number in Vec::from_iter(faults.map(|(number, _)| number)) {
            self.clear_fault(number);
        }
    }

    /// Replaces each machine of a Region with one that has only the backup, and starts the Region's checks afresh.
    fn replace_machines(&mut self, region: usize, backup: &SavedBackup) -> Result<(), String> {
        let image = &backup.images[&self.inventory.region(region)];
        for node in self.inventory.nodes_in(region) {
            let restored = self.machine(node).restored_from(image, &backup.keyrings[region]);
            let restored = restored.map_err(|cause| format!("{node} cannot be restored: {cause}"))?;
            self.crash_disk_and_process(node, CrashMode::DropUnsynced);
            self.hosts.kill(&node.host());
            self.damaged_disks.remove(&node);

            self.trace.line(&node.host(), "is restored from the backup");
            membership::start_machine(&mut self.hosts, &restored);
            let position = self.machines.iter().position(|machine| machine.location == node);
            self.machines[position.expect("every node has a machine")] = restored;
        }
        self.shared_machines.borrow_mut().clone_from(&self.machines);

        let allowance_ms = millis(self.scenario.topology.election_allowance());
        self.monitors[region] = RegionMonitor::new(allowance_ms, self.machines[0].cluster.tuning.snapshot_every);
        self.archived_histories[region].clear();
        Ok(())
    }

    /// Starts `keyrum cluster reconcile`. The reply is the number of undone changes that remain lost.
    pub(super) fn start_reconciliation(&mut self, region: usize, reply: ControlReply) {
        let procedure = self.reconciliation(region);
        let result = self.operator.start(&mut self.hosts, procedure);
        self.restores.reconciliation = Some(Reconciliation { result, states_before: self.shared_states(), reply });
    }

    /// Checks a reconciliation that has ended, finds the changes that it has recovered, and sends its reply.
    pub(super) fn poll_reconciliation(&mut self) {
        let Some(mut running) = self.restores.reconciliation.take() else {
            return;
        };
        let Ok(result) = running.result.try_recv() else {
            self.restores.reconciliation = Some(running);
            return;
        };
        if let Err(cause) = result {
            let _ = running.reply.send(Err(cause.to_string()));
            return;
        }

        let states = self.shared_states();
        if let Err(problem) = check_materials_kept(&running.states_before, &states, self.cluster_map.account) {
            self.add_violation(Finding::new(CHECK, problem));
        }
        let _ = running.reply.send(Ok(self.restores.log.add_reconciliation(&states).into()));
    }

    /// Reconciles the Regions that the script has restored but not reconciled, so that the cluster can heal.
    pub(super) fn reconcile_restored_regions(&mut self) -> Result<(), Finding> {
        self.finish_reconciliation()?;
        let Some(region) = self.restores.log.first_unreconciled() else {
            return Ok(());
        };
        let deadline = self.time.ms() + LEADERS_MS_MAX + self.settling_allowance_ms;
        while self.time.ms() < deadline && (0..self.monitors.len()).any(|region| self.leader_of(region).is_none()) {
            self.step()?;
        }

        let (reply, mut result) = oneshot::channel();
        self.start_reconciliation(region, reply);
        self.finish_reconciliation()?;
        match result.try_recv().expect("a reconciliation that has ended has replied") {
            Ok(_) => Ok(()),
            Err(cause) => Err(Finding::new(CHECK, format_args!("the reconciliation after the script failed: {cause}"))),
        }
    }

    /// Advances time until no reconciliation runs. The procedure gives up once it makes no progress.
    fn finish_reconciliation(&mut self) -> Result<(), Finding> {
        while self.restores.reconciliation.is_some() {
            self.step()?;
            self.poll_reconciliation();
        }
        Ok(())
    }

    /// Checks a cluster that has been restored for the invariants between Regions, and for equal identities.
    pub(super) fn check_restored_regions_agree(&self) -> Result<(), Finding> {
        if !self.restores.log.has_begun() {
            return Ok(());
        }
        families::check_cut(&self.family_members())?;
        check_identities_agree(&self.shared_states()).map_err(|problem| Finding::new(CHECK, problem))
    }

    fn shared_states(&self) -> Vec<Arc<State>> {
        self.monitors.iter().filter_map(RegionMonitor::shared_state).collect()
    }
}
