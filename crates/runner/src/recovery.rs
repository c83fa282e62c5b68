//! Executes a script's lines `backup`, `restore` and `reconcile` on real processes.
//!
//! A backup is read as `keyrum cluster backup` reads it, and stays in memory. A restore gives the nodes the files that
//! `keyrum cluster restore` writes. A reconciliation is `keyrum cluster reconcile` in a child process.
//!
//! Backups and reconciliations run in a task of their own, because they may have to wait until a planned fault ends.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::rc::Rc;
use std::sync::Arc;

use keyrum_control::Failure;
use keyrum_control::discovery::RunningCluster;
use keyrum_control::recovery::backup;
use keyrum_lab::experiment::{Experiment, RegionLog};
use keyrum_lab::script::ControlReply;
use keyrum_lab::script::restores::{CHECK, RestoreLog};
use keyrum_lab::state_checks::recovery::{check_identities_agree, check_materials_kept};
use keyrum_lab::state_checks::{Finding, families};
use keyrum_lab::workload::ClientTask;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_node::data::{ClusterImage, DataDir};
use keyrum_node::deployment::Deployment;
use keyrum_runtime::World;
use keyrum_state::State;
use keyrum_types::{AccountId, Region};
use serde_json::Value;
use tokio::process::Command;
use tokio::sync::{mpsc, oneshot};

use crate::inject::ScenarioInjector;
use crate::{processes, region_logs};

/// An operator's procedure that runs beside the faults.
pub(crate) enum Procedure {
    Backup,
    /// Reconciles the Region with this index.
    Reconcile(usize),
}

/// The backups, restores and reconciliations of one run.
pub(crate) struct Recovery {
    data_dir: PathBuf,
    regions: Vec<Region>,
    account: AccountId,
    recorder: Recorder,
    procedures: mpsc::UnboundedSender<(Procedure, ControlReply)>,
    backups: RefCell<Vec<Arc<ClusterImage>>>,
    log: RefCell<RestoreLog>,
    /// The Regions' logs from before the first restore, if all of them could be read.
    earlier_logs: RefCell<Vec<RegionLog>>,
    findings: RefCell<Vec<Finding>>,
}

impl Recovery {
    /// Returns the state of a run without backups, and the task that executes its procedures. The task never completes.
    pub(crate) fn new(data_dir: PathBuf, deployment: &Deployment, recorder: Recorder) -> (Rc<Self>, ClientTask) {
        let (procedures, mut queue) = mpsc::unbounded_channel();
        let recovery = Rc::new(Self {
            data_dir,
            regions: deployment.regions.clone(),
            account: deployment.account(),
            recorder,
            procedures,
            backups: RefCell::default(),
            log: RefCell::default(),
            earlier_logs: RefCell::default(),
            findings: RefCell::default(),
        });

        let operator = recovery.clone();
        let task = async move {
            while let Some((procedure, reply)) = queue.recv().await {
                operator.execute(procedure, reply).await;
            }
        };
        (recovery, Box::pin(task))
    }

    /// Starts a procedure as soon as the earlier ones have ended.
    pub(crate) fn start(&self, procedure: Procedure, reply: ControlReply) {
        let _ = self.procedures.send((procedure, reply));
    }

    async fn execute(&self, procedure: Procedure, reply: ControlReply) {
        let result = match procedure {
            Procedure::Backup => self.back_up().await,
            Procedure::Reconcile(region) => self.reconcile(&self.regions[region]).await,
        };
        let _ = reply.send(result.map(Value::from).map_err(|failure| failure.to_string()));
    }

    /// Takes a backup, and returns its number.
    async fn back_up(&self) -> Result<usize, Failure> {
        let may_be_partial = false;
        let image = read_image(&self.data_dir, may_be_partial).await?;

        let mut backups = self.backups.borrow_mut();
        backups.push(Arc::new(image));
        Ok(backups.len() - 1)
    }

    /// Restarts all nodes of these Regions with the data of a backup. Returns the number of changes that this undoes.
    pub(crate) async fn restore(
        &self,
        injector: &mut ScenarioInjector,
        backup: usize,
        regions: &[usize],
    ) -> Result<usize, Failure> {
        if !self.has_restored() {
            let logs = region_logs::read(&self.data_dir).await;
            if logs.len() == self.regions.len() {
                self.earlier_logs.replace(logs);
            }
        }
        self.log.borrow_mut().begin(self.recorder.now_us());

        let names = Vec::from_iter(regions.iter().map(|region| self.regions[*region].clone()));
        let image = self.backups.borrow()[backup].clone();
        let replace = async {
            let mut undone_count = 0;
            for (index, name) in regions.iter().zip(&names) {
                let (path, image, name) = (self.data_dir.clone(), image.clone(), name.clone());
                let [latest, restored] = World::real().blocking.run(move || replace_data(&path, &image, &name)).await?;
                undone_count += self.log.borrow_mut().add_restore(*index, &latest, &restored);
            }
            Ok::<_, Failure>(undone_count)
        };
        let undone_count = injector.with_regions_down(&names, replace).await??;

        if regions.len() == self.regions.len() {
            self.log.borrow_mut().mark_consistent();
        }
        Ok(undone_count)
    }

    /// Runs `keyrum cluster reconcile`, and returns the number of undone changes that remain lost.
    async fn reconcile(&self, region: &Region) -> Result<usize, Failure> {
        let states_before = self.read_states().await?;

        let mut command = Command::new(std::env::current_exe()?);
        command.args(["cluster", "reconcile", region.as_str(), "--data"]).arg(&self.data_dir);
        let output = command.stdin(Stdio::null()).process_group(0).kill_on_drop(true).output().await?;
        if !output.status.success() {
            return Err(processes::last_message(&String::from_utf8_lossy(&output.stderr)).into());
        }

        let states = self.read_states().await?;
        if let Err(problem) = check_materials_kept(&states_before, &states, self.account) {
            self.findings.borrow_mut().push(Finding::new(CHECK, problem));
        }
        Ok(self.log.borrow_mut().add_reconciliation(&states))
    }

    /// Returns whether the script has restored any Region.
    pub(crate) fn has_restored(&self) -> bool {
        self.log.borrow().has_begun()
    }

    /// Reconciles the Regions that the script has restored but not reconciled, so that the cluster can heal.
    pub(crate) async fn reconcile_remaining(&self) -> Result<(), String> {
        let Some(region) = self.log.borrow().first_unreconciled() else {
            return Ok(());
        };
        let (reply, result) = oneshot::channel();
        self.start(Procedure::Reconcile(region), reply);
        let result = result.await.expect("the task of the procedures runs until the run ends");
        result.map(drop).map_err(|cause| format!("the reconciliation after the script failed: {cause}"))
    }

    /// Checks that the Regions of a healed cluster agree on their multi-Region keys and identities.
    pub(crate) async fn check_regions_agree(&self) -> Result<(), String> {
        let states = self.read_states().await.map_err(|cause| format!("cannot read the Regions' states: {cause}"))?;
        let members = families::members(states.iter().map(|state| &**state), self.account);
        let checked = families::check_cut(&members).and_then(|()| families::check_quiescent(&members));
        checked.map_err(|finding| finding.message)?;
        check_identities_agree(&states)
    }

    /// Returns the current state of each Region, even if the Regions have diverged.
    async fn read_states(&self) -> Result<Vec<Arc<State>>, Failure> {
        let may_be_partial = true;
        let image = read_image(&self.data_dir, may_be_partial).await?;
        let states = image.states.iter().map(|(region, state)| state.decode(region).map(Arc::new));
        Ok(states.collect::<Result<Vec<_>, String>>()?)
    }

    /// Adds the losses to the experiment, and returns the violations of the reconciliations.
    pub(crate) fn record(&self, experiment: &mut Experiment) -> Vec<Finding> {
        self.log.borrow().record(experiment);
        self.findings.take()
    }

    /// Returns the Regions' logs for the checkers, which judge only the time before the first restore.
    pub(crate) async fn checked_logs(&self) -> Vec<RegionLog> {
        if self.has_restored() { self.earlier_logs.take() } else { region_logs::read(&self.data_dir).await }
    }
}

async fn read_image(path: &Path, may_be_partial: bool) -> Result<ClusterImage, Failure> {
    let (cluster, data_dir) = (RunningCluster::supervised(path)?, DataDir::read(path)?);
    let nodes = backup::responding_nodes(&cluster).await;
    backup::read(&cluster, &data_dir, &nodes, may_be_partial).await
}

/// Replaces the data of a Region's stopped nodes with a backup. Returns the Region's states before and after.
fn replace_data(path: &Path, image: &ClusterImage, region: &Region) -> Result<[State; 2], Failure> {
    let data_dir = DataDir::read(path)?;
    let (logs, problem) = data_dir.stored_logs(region);
    let Some((_, newest)) = logs.into_iter().max() else {
        return Err(problem.unwrap_or_else(|| format!("no node of {region} has data")).into());
    };
    let latest = data_dir.stored_state(&newest)?.decode(region)?;

    image.restore_region(&data_dir, region)?;
    Ok([latest, image.states[region].decode(region)?])
}
