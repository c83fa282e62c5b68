//! Serves the supervisor's control socket, dispatches each request to its operation, and reports nodes that exit.
//!
//! The supervisor tracks each node in a separately locked *slot*. A slot's *generation* increases with every operation
//! on the node. The *lab* is `keyrum lab run`, which runs fault experiments on the cluster.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_node::data::CancelFlag;
use keyrum_peers::NodeName;
use keyrum_runtime::{BoxFuture, lock};
use keyrum_terminal::output;
use keyrum_types::Region;
use tokio::signal::unix::{SignalKind, signal};

use super::error::SupervisorError;
use super::{SharedSlot, Supervisor};
use crate::command_lock::{self, CommandLock};
use crate::host::ProcessState;
use crate::supervisor::protocol;
use crate::supervisor::protocol::{ApiFaultRequest, ControlSocket, HealReport, Reply, Request, RequestHandler};

impl RequestHandler for Supervisor {
    fn handle(self: Arc<Self>, request: Request, abandoned: CancelFlag) -> BoxFuture<'static, Reply> {
        Box::pin(async move {
            match self.execute(request, &abandoned).await {
                Ok(reply) => reply,
                Err(SupervisorError::Busy) => Reply::Busy,
                Err(SupervisorError::NoSuchSnapshot) => Reply::NoSuchSnapshot,
                Err(error @ (SupervisorError::Reset(_) | SupervisorError::SnapshotFailed(_))) => {
                    Reply::ResetFailed(error.to_string())
                }
                Err(error) => Reply::Failed(error.to_string()),
            }
        })
    }
}

impl Supervisor {
    /// Serves the control socket, reports nodes that exit, and restores lost files, until a request stops the cluster.
    /// Fails once the cluster has lost all of its nodes and Raft logs.
    pub async fn serve(self: &Arc<Self>, socket: Option<&ControlSocket>) -> io::Result<()> {
        let serving = async {
            match socket {
                Some(socket) => socket.serve(self.clone()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            result = self.report_exits() => result,
            () = serving => Ok(()),
            lost = self.watch_directory() => Err(io::Error::other(lost.to_string())),
            () = self.resume_periodically() => Ok(()),
            () = self.watch_faults() => Ok(()),
        }
    }

    /// Prints a message whenever a node's process exits on its own. Runs until the future is dropped.
    async fn report_exits(&self) -> io::Result<()> {
        let mut exited = signal(SignalKind::child())?;
        loop {
            for slot in self.all_slots() {
                let mut slot = slot.lock().await;
                if let Some(status) = slot.refresh() {
                    let node = &slot.name;
                    let message = slot.exit_message();
                    output::print_stderr(&format!("keyrum: node {node} exited unexpectedly ({status}){message}"));
                }
            }
            exited.recv().await;
        }
    }

    /// Executes one request. During a reset, those that change nodes fail as busy, unless they take turns.
    async fn execute(self: &Arc<Self>, request: Request, abandoned: &CancelFlag) -> Result<Reply, SupervisorError> {
        let changes_cluster =
            !matches!(request, Request::Processes | Request::Stop | Request::ApiFaults { .. } | Request::Ledger { .. });
        if changes_cluster {
            self.resume_after_full_disk().await?;
        }

        self.check_allowed(&request)?;
        let _turn = self.wait_for_turn(&request, abandoned).await?;

        // A reset, snapshot or restore takes this lock exclusively itself. The other exempt requests must work during a
        // reset.
        let _no_reset = match request {
            Request::Reset
            | Request::Snapshot
            | Request::Restore { .. }
            | Request::Processes
            | Request::Stop
            | Request::ApiFaults { .. }
            | Request::Ledger { .. } => None,
            _ => Some(self.reset_lock.try_read().map_err(|_| SupervisorError::Busy)?),
        };

        self.collect_counts_before(&request).await;
        if request.precedes_fault() {
            self.announce_fault().await;
        }
        self.dispatch(request, abandoned).await
    }

    /// Takes the command lock, if the request needs it. A reset or a restore first ends what would keep it waiting.
    pub(super) async fn wait_for_turn(
        &self,
        request: &Request,
        abandoned: &CancelFlag,
    ) -> Result<Option<CommandLock>, SupervisorError> {
        let Some(command) = request.exclusive_command() else {
            return Ok(None);
        };
        let root = self.data_dir().root().to_owned();
        match CommandLock::try_acquire(&root, command) {
            Ok(Some(turn)) => return Ok(Some(turn)),
            Ok(None) => {}
            Err(error) => return self.check_directory_present().and(Err(error.into())),
        }

        let replaces_data = match request {
            Request::Restore { snapshot } => {
                let saved = lock(&self.snapshots).get(snapshot).cloned();
                saved.is_some_and(|saved| self.data_dir().has_nodes_of(&saved))
            }
            request => matches!(request, Request::Reset),
        };
        if replaces_data {
            command_lock::announce_reset(&root);
            // A restart of all nodes has already cleared their faults.
            if self.is_ready() {
                self.clear_node_faults().await;
            }
        }

        let turn = CommandLock::acquire(&root, command).await?;
        if abandoned.load(Ordering::Relaxed) {
            return Err(SupervisorError::Abandoned);
        }
        Ok(Some(turn))
    }

    /// Adds a Region on its first use. A KMS request is waiting for it, so this does not wait for the command lock.
    pub async fn add_region_on_first_use(self: &Arc<Self>, region: &Region, nodes: u64) -> Result<(), SupervisorError> {
        self.resume_after_full_disk().await?;
        self.check_allowed(&Request::AddRegion { region: region.to_string(), nodes })?;
        let _no_reset = self.reset_lock.try_read().map_err(|_| SupervisorError::Busy)?;
        self.ledger.lock().await.add_unlisted_region(region.clone());
        self.add_region(region.as_str(), nodes).await.map(drop)
    }

    /// Rejects a request that this cluster does not allow.
    fn check_allowed(&self, request: &Request) -> Result<(), SupervisorError> {
        match request {
            Request::Add { .. } | Request::Remove { .. } | Request::AddRegion { .. } | Request::RemoveRegion { .. }
                if self.host.has_fixed_nodes() =>
            {
                Err(SupervisorError::MembershipFixed)
            }
            Request::AddRegion { .. }
            | Request::RemoveRegion { .. }
            | Request::Reset
            | Request::Snapshot
            | Request::Restore { .. }
            | Request::Stop
                if lock(&self.lab_socket).is_some() =>
            {
                Err(SupervisorError::LabAttached)
            }
            Request::Stop if self.settings.runs_program => Err(SupervisorError::RunsProgram),
            // Only a test cluster has API faults.
            Request::Reset if self.settings.api_faults.is_none() => Err(SupervisorError::NotATestCluster),
            _ => Ok(()),
        }
    }

    /// Runs the operation of an allowed request. Most operations yield a message for the user.
    async fn dispatch(self: &Arc<Self>, request: Request, abandoned: &CancelFlag) -> Result<Reply, SupervisorError> {
        let message = match request {
            Request::Processes => {
                let mut processes = Vec::new();
                for slot in self.all_slots() {
                    processes.push(slot.lock().await.process_info());
                }
                return Ok(Reply::Processes(processes));
            }
            Request::Heal => return Ok(Reply::Healed(self.heal().await)),
            Request::ApiFaults { request } => return self.api_faults(request).await,
            Request::Ledger { request } => return Ok(self.handle_ledger(request).await),
            Request::CutPower { nodes, loss } => return self.cut_power(&nodes, loss).await,
            Request::AttachLab { socket } => {
                *lock(&self.lab_socket) = Some(socket);
                "the lab is attached".to_owned()
            }
            Request::Stop => self.handle_stop().await?,
            Request::Reset => {
                self.reset().await?;
                "the cluster is reset".to_owned()
            }
            Request::Snapshot => self.snapshot().await?,
            Request::Restore { snapshot } => {
                self.restore(&snapshot).await?;
                "the snapshot is restored".to_owned()
            }
            Request::Discard { snapshot } => {
                self.discard(&snapshot)?;
                "the snapshot is discarded".to_owned()
            }
            Request::Kill { node, for_ms } => self.handle_kill(&node, for_ms).await?,
            Request::Restart { node } => self.handle_restart(&node).await?,
            Request::Pause { node, for_ms } => self.handle_pause(&node, for_ms).await?,
            Request::Resume { node } => self.handle_resume(&node).await?,
            Request::Add { node } => {
                self.add_node(&node).await?;
                format!("{node} is now a voter in its Region's Raft group")
            }
            Request::Remove { node } => self.handle_remove(&node).await?,
            Request::AddRegion { region, nodes } => self.add_region(&region, nodes).await?,
            Request::UseRegions { regions } => match self.use_regions(&regions).await {
                Ok(()) => "no Region is starting".to_owned(),
                Err(cause) => return Ok(Reply::Failed(cause)),
            },
            // A dry run succeeds if `check_allowed` did not reject it.
            Request::RemoveRegion { check: true, .. } => "the Region can be removed".to_owned(),
            Request::RemoveRegion { region, .. } => {
                self.remove_region(&region).await?;
                format!("{region} is removed")
            }
            Request::Copy { to } => self.copy(&to, abandoned).await?,
            Request::Damage { node, corruption, file } => self.corrupt_file(&node, corruption, &file).await?,
        };
        Ok(Reply::Done(message))
    }

    /// Checks that the cluster may stop. The control socket stops serving once it has sent the reply.
    async fn handle_stop(&self) -> Result<String, SupervisorError> {
        let override_hint = "press Ctrl-C twice in the terminal that runs the cluster";
        let all_regions = None;
        self.check_keys_saved(all_regions, override_hint).await?;
        Ok("stopping".to_owned())
    }

    async fn handle_kill(self: &Arc<Self>, node: &NodeName, for_ms: Option<u64>) -> Result<String, SupervisorError> {
        let slot = self.slot(node)?;
        let generation = {
            let mut slot = slot.lock().await;
            slot.kill().await?;
            slot.generation
        };
        self.undo_later(slot, generation, for_ms);
        self.write_run_file()?;
        Ok(format!("{node} is killed"))
    }

    async fn handle_restart(&self, node: &NodeName) -> Result<String, SupervisorError> {
        // A node that is down has no keys in memory to lose, so it needs no checks.
        if self.check_process(node).await.is_ok() {
            let override_hint = "kill the node with `keyrum fault kill`";
            self.check_keys_saved(Some(&node.region), override_hint).await?;
            self.check_can_restart(node).await?;
        }

        self.slot(node)?.lock().await.restart().await?;
        self.write_run_file()?;
        self.wait_until_up(node).await?;
        Ok(format!("{node} has restarted"))
    }

    async fn handle_pause(self: &Arc<Self>, node: &NodeName, for_ms: Option<u64>) -> Result<String, SupervisorError> {
        let slot = self.slot(node)?;
        let mut locked = slot.lock().await;
        locked.pause().await?;
        self.undo_later(slot.clone(), locked.generation, for_ms);
        Ok(format!("{node} is paused"))
    }

    async fn handle_resume(&self, node: &NodeName) -> Result<String, SupervisorError> {
        self.slot(node)?.lock().await.resume()?;
        self.apply_fault_rules(node).await;
        Ok(format!("{node} has resumed"))
    }

    async fn handle_remove(&self, node: &NodeName) -> Result<String, SupervisorError> {
        self.remove_node(node).await?;
        let data = self.data_dir().node_dir(node);
        Ok(format!("{node} is removed; its data remains in {}", data.display()))
    }

    /// Executes a request on the API faults of the endpoint that clients use. While `keyrum lab run` is attached, that
    /// is the lab's own endpoint, so the request is forwarded to the lab.
    pub(super) async fn api_faults(&self, fault_request: ApiFaultRequest) -> Result<Reply, SupervisorError> {
        // Every heal sends this request.
        if let ApiFaultRequest::Clear(number) = fault_request {
            self.fault_rules().clear(number)?;
        }

        let Some(socket) = lock(&self.lab_socket).clone() else {
            return Ok(fault_request.execute(self.settings.api_faults.as_ref()));
        };
        protocol::send(&socket, &Request::ApiFaults { request: fault_request }).await.map_err(SupervisorError::Forward)
    }

    /// Restarts a killed node, or resumes a paused one, after `for_ms` milliseconds. Does nothing if another operation
    /// has changed the node since `generation`.
    fn undo_later(self: &Arc<Self>, slot: SharedSlot, generation: u64, for_ms: Option<u64>) {
        let Some(for_ms) = for_ms else { return };

        let supervisor = Arc::downgrade(self);
        let slot = Arc::downgrade(&slot);
        keyrum_runtime::spawn_in_place(async move {
            tokio::time::sleep(Duration::from_millis(for_ms)).await;
            let (Some(supervisor), Some(slot)) = (supervisor.upgrade(), slot.upgrade()) else {
                return;
            };
            let mut slot = slot.lock().await;
            if slot.generation != generation {
                return;
            }

            let was_paused = slot.state == ProcessState::Paused;
            let undone = if was_paused { slot.resume() } else { slot.restart().await };
            let node = slot.name.clone();
            drop(slot);
            if was_paused {
                supervisor.apply_fault_rules(&node).await;
            }

            if let Err(error) = undone.and_then(|()| Ok(supervisor.write_run_file()?)) {
                output::print_stderr(&format!(
                    "keyrum: cannot restart or resume node {node} after its fault expired: {error}"
                ));
            }
        });
    }

    /// Starts every node that is down or has failed, and resumes every paused one.
    async fn heal(&self) -> HealReport {
        let mut report = HealReport::default();
        let mut started = Vec::new();
        for slot in self.all_slots() {
            let mut slot = slot.lock().await;
            slot.refresh();
            let previous = match slot.state.clone() {
                ProcessState::Running if slot.node.has_failed() => ProcessState::Stopped,
                state => state,
            };
            let healed = match previous {
                ProcessState::Running
                | ProcessState::InOneProcess
                | ProcessState::Silent
                | ProcessState::Unknown(_) => continue,
                ProcessState::Paused => slot.resume(),
                ProcessState::Killed | ProcessState::Stopped | ProcessState::Exited(_) => slot.restart().await,
            };

            let node = slot.name.clone();
            match healed {
                Ok(()) if previous == ProcessState::Paused => {
                    self.apply_fault_rules(&node).await;
                    report.done.push(format!("{node} has resumed"));
                }
                Ok(()) => started.push((node, previous)),
                Err(error) => report.failed.push(error.to_string()),
            }
        }

        if let Err(error) = self.write_run_file() {
            report.failed.push(error.to_string());
        }
        for (node, previous) in started {
            match self.wait_until_up(&node).await {
                Ok(()) => report.done.push(format!("{node} has restarted; it was {previous}")),
                Err(error) => report.failed.push(error.to_string()),
            }
        }
        report
    }
}
