//! Ties the supervisor to the one directory that it has claimed.
//!
//! The supervisor rewrites its files in that directory if they are lost, and changes none in any other. It exits once its
//! cluster no longer exists: no Raft log remains, and every node has stopped. A running or paused node may hold the only
//! copy of a domain key, so it always keeps the supervisor running.

use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_node::data::Presence;
use keyrum_runtime::lock;
use keyrum_terminal::output;

use super::Supervisor;
use super::error::SupervisorError;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Supervisor {
    /// Rewrites lost files until the cluster no longer exists, and returns the error that says so.
    pub(super) async fn watch_directory(&self) -> SupervisorError {
        let mut was_failing = false;
        loop {
            self.world.sleep_aligned(CHECK_INTERVAL).await;

            // `keyrum dev -- COMMAND` still has to return its command's exit status.
            if !self.settings.runs_program && self.has_lost_cluster() {
                return SupervisorError::ClusterLost(self.data_dir().root().to_owned());
            }

            let saved = self.ensure_manifest_saved();
            if let Err(error) = &saved
                && !was_failing
            {
                output::print_stderr(&format!("keyrum: cannot rewrite cluster.json: {error}"));
            }
            was_failing = saved.is_err();

            let is_lost = self.has_run_file.load(Ordering::SeqCst) && !self.data_dir().run_file().exists();
            if is_lost && self.presence() == Presence::Present && self.write_run_file().is_ok() {
                output::print_stderr(
                    "keyrum: rewrote run.json, which was missing; other commands use this file to find the \
                     running cluster",
                );
            }
        }
    }

    /// Returns whether no Raft log remains and every node has stopped, other than for a start or a reset.
    pub(super) fn has_lost_cluster(&self) -> bool {
        let Ok(_no_reset) = self.reset_lock.try_read() else {
            return false;
        };
        let has_lost_logs = self.presence() != Presence::Present || {
            let data_dir = self.data_dir();
            // A reset that has failed leaves no log either, but can be repeated.
            let is_resetting = data_dir.manifest().resetting || lock(&self.unfinished_reset).is_some();
            !is_resetting && !data_dir.has_raft_log()
        };

        // A locked slot is being changed by another operation.
        let have_stopped =
            || self.all_slots().iter().all(|slot| slot.try_lock().is_ok_and(|mut slot| slot.has_stopped()));
        has_lost_logs && self.is_ready() && have_stopped()
    }

    /// Rewrites `cluster.json` if it is lost, corrupted or replaced by an older copy.
    pub(super) fn ensure_manifest_saved(&self) -> Result<(), SupervisorError> {
        self.check_directory_present()?;
        if self.data_dir().ensure_manifest_saved()? {
            self.has_rewritten_manifest.store(true, Ordering::SeqCst);
            output::print_stderr(
                "keyrum: rewrote cluster.json, which was missing or did not match the running cluster",
            );
        }
        Ok(())
    }

    pub(super) fn check_directory_present(&self) -> Result<(), SupervisorError> {
        match self.presence() {
            Presence::Present => Ok(()),
            Presence::Removed | Presence::Replaced => {
                Err(SupervisorError::DirectoryLost(self.data_dir().root().to_owned()))
            }
        }
    }

    /// Removes the files that describe the running cluster.
    pub fn release_directory(&self) {
        if self.presence() == Presence::Replaced {
            return;
        }

        self.fault_rules().discard();
        let data_dir = self.data_dir();
        let _ = std::fs::remove_file(data_dir.run_file());
        if self.has_rewritten_manifest.load(Ordering::SeqCst) {
            data_dir.remove_manifest_if_emptied();
        }
    }

    fn presence(&self) -> Presence {
        self.claim.presence(&self.data_dir())
    }
}
