//! Tracks the lifecycle of one node for the supervisor, whether the node runs as a child process or in this process.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use keyrum_peers::NodeName;
use keyrum_store::RealDisk;

use super::error::SupervisorError;
use crate::host::child::power_loss_unavailable;
use crate::host::{HostedNode, ProcessState};
use crate::supervisor::protocol::{PowerLoss, ProcessInfo};

/// The supervisor's entry for one node: the node, the state of its process, and counters of kills and pauses. Each slot
/// has its own lock, which serializes the operations on that node.
pub(super) struct NodeSlot {
    pub(super) name: NodeName,
    pub(super) node: Box<dyn HostedNode>,
    pub(super) state: ProcessState,
    kills: u64,
    pauses: u64,
    /// Whether the supervisor has paused the node, and not another program's signal.
    is_pause_requested: bool,
    /// Increases with every operation, so that the timer of a time-limited fault can detect that the node was changed
    /// since.
    pub(super) generation: u64,
    /// The node's directory.
    dir: PathBuf,
    /// Whether the node is down although it should run, and starts once its disk has free space.
    awaits_space: bool,
}

/// Returns whether the disk of a directory has the space that a node needs to start.
pub(super) fn has_free_space(dir: &Path) -> bool {
    RealDisk::shared().has_free_space(dir)
}

impl NodeSlot {
    pub(super) fn new(name: NodeName, node: Box<dyn HostedNode>, dir: PathBuf) -> Self {
        Self {
            name,
            node,
            state: ProcessState::Stopped,
            kills: 0,
            pauses: 0,
            is_pause_requested: false,
            generation: 0,
            dir,
            awaits_space: false,
        }
    }

    /// Updates the state to that of the real process. Returns the exit status, once, if the node has exited on its own.
    pub(super) fn refresh(&mut self) -> Option<ExitStatus> {
        if let Some(Ok(is_paused)) = self.node.as_child().map(|child| child.is_paused()) {
            self.is_pause_requested &= is_paused;
            self.state = if is_paused { ProcessState::Paused } else { ProcessState::Running };
        }

        let status = self.node.poll_exit()?;
        self.state = ProcessState::Exited(status.to_string());
        // The node's own message is no evidence, because it cannot be written to a full disk.
        self.awaits_space = status.code().is_some() && !has_free_space(&self.dir);
        Some(status)
    }

    pub(super) fn should_run(&self) -> bool {
        self.state == ProcessState::Running || self.state == ProcessState::Paused && !self.is_pause_requested
    }

    pub(super) fn has_stopped(&mut self) -> bool {
        self.refresh();
        !self.state.is_up() || self.state == ProcessState::Running && self.node.has_failed()
    }

    /// Makes a node that is down start once its disk has free space, whatever the cause of its failure.
    pub(super) fn await_space_if_down(&mut self) {
        self.refresh();
        self.awaits_space = !self.state.is_up();
    }

    /// Starts the node if it awaits free space and has it now, and returns the result of that start.
    pub(super) async fn start_if_space_was_freed(&mut self) -> Option<Result<(), SupervisorError>> {
        if !self.awaits_space || !has_free_space(&self.dir) {
            return None;
        }
        Some(self.restart().await)
    }

    /// Returns the node's last error, formatted to follow its exit status.
    pub(super) fn exit_message(&self) -> String {
        self.node.last_error().map_or_else(String::new, |error| format!(": {error}"))
    }

    pub(super) fn reset_counters(&mut self) {
        self.kills = 0;
        self.pauses = 0;
    }

    pub(super) fn process_info(&mut self) -> ProcessInfo {
        self.refresh();
        ProcessInfo {
            node: self.name.clone(),
            pid: self.node.pid(),
            condition: self.state.clone(),
            last_error: self.node.last_error(),
            kills: self.kills,
            pauses: self.pauses,
            status: self.node.status(),
        }
    }

    /// Shuts the node down gracefully if it is up, then starts it.
    pub(super) async fn restart(&mut self) -> Result<(), SupervisorError> {
        self.stop().await?;
        if let Err(error) = self.node.start().await {
            self.awaits_space = !has_free_space(&self.dir);
            return Err(SupervisorError::StartFailed { node: self.name.clone(), error });
        }
        self.state = ProcessState::Running;
        Ok(())
    }

    pub(super) async fn stop(&mut self) -> io::Result<()> {
        self.generation += 1;
        self.awaits_space = false;
        if self.state.is_up() {
            self.node.stop().await?;
            self.state = ProcessState::Stopped;
        }
        Ok(())
    }

    pub(super) async fn kill(&mut self) -> io::Result<()> {
        self.generation += 1;
        self.refresh();
        self.awaits_space = false;
        self.node.kill().await?;
        self.kills += u64::from(self.state.is_up());
        self.state = ProcessState::Killed;
        Ok(())
    }

    pub(super) async fn pause(&mut self) -> Result<(), SupervisorError> {
        self.check_up()?;
        self.generation += 1;
        if self.state == ProcessState::Running {
            self.node.pause().await?;
            self.state = ProcessState::Paused;
            self.is_pause_requested = true;
            self.pauses += 1;
        }
        Ok(())
    }

    pub(super) fn resume(&mut self) -> Result<(), SupervisorError> {
        self.check_up()?;
        self.generation += 1;
        self.node.resume()?;
        self.state = ProcessState::Running;
        Ok(())
    }

    fn check_up(&mut self) -> Result<(), SupervisorError> {
        self.refresh();
        if self.state.is_up() {
            Ok(())
        } else {
            Err(SupervisorError::NodeDown { node: self.name.clone(), condition: self.state.clone() })
        }
    }

    /// Triggers an emulated power loss, either immediately or at a later sync.
    pub(super) fn cut_power(&mut self, loss: PowerLoss) -> Result<(), SupervisorError> {
        self.generation += 1;
        self.node.as_child().ok_or_else(power_loss_unavailable)?.cut_power(loss)?;
        // Resume a paused node, because only a running process can undo its writes.
        if self.state == ProcessState::Paused {
            self.resume()?;
        }
        Ok(())
    }

    pub(super) fn has_lost_power(&mut self) -> bool {
        self.node.as_child().is_some_and(|child| child.has_lost_power())
    }

    /// Waits until the node has exited after a power loss, and returns how many of its unsynced file changes were
    /// undone.
    pub(super) async fn wait_for_power_loss(&mut self) -> io::Result<u64> {
        if matches!(self.state, ProcessState::Killed | ProcessState::Stopped) {
            return Ok(0);
        }
        let child = self.node.as_child().ok_or_else(power_loss_unavailable)?;
        let undone = child.wait_for_power_loss().await;
        self.state = ProcessState::Killed;
        self.kills += u64::from(undone.is_ok());
        undone
    }
}
