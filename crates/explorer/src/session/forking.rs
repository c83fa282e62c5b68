//! Makes the *forked* runs of an [`ExploreSession`]. Such a run of a pytest test is a child of the *fork server*, a
//! process that has already imported pytest, and that the `fork_server` module talks to.
//!
//! A session's fork server goes through these steps:
//!
//! 1. The `runner` module starts it, and tries one forked run without a fault.
//! 2. Each case then asks for a forked run, and starts a new process if it gets none.
//! 3. The server is killed when the session ends, or as soon as it fails or changes a result.

use std::ffi::OsString;
use std::time::Duration;

use keyrum_control::Failure;

use super::{ActiveRun, ExploreSession, ProgramRun, RunSettings};
use crate::fork_server::ForkServer;

impl ExploreSession {
    /// Starts the fork server with the command line `launcher`, or records why that failed.
    pub(crate) async fn start_forking(&mut self, launcher: &[OsString], limit: Duration) -> Result<(), Failure> {
        match ForkServer::start(self.prepare(launcher, &self.environment)?, limit).await {
            Ok(server) => self.fork_server = Some(server),
            Err(error) => self.stop_forking(format!("the process that forks them did not start: {error}")),
        }
        Ok(())
    }

    /// Does the same as [`Self::run`] in a child of the fork server. Returns `None` if there is no such run, so that
    /// the caller must start a new process.
    pub(crate) async fn run_forked(&mut self, settings: RunSettings<'_>) -> Result<Option<ProgramRun>, Failure> {
        let Some(mut server) = self.fork_server.take() else {
            return Ok(None);
        };
        let mut active = self.begin_run(settings.case).await?;

        match self.fork_and_wait(&mut server, &mut active, settings.timeout).await {
            Ok(run) => {
                self.fork_server = Some(server);
                self.forked_runs += 1;
                return Ok(Some(self.end_run(active, run, settings).await?));
            }
            Err(error) => self.stop_forking(format!("the process that forks them failed: {error}")),
        }

        // Abandon this run, and release any call that its fault still holds.
        active.interceptor.end();
        Ok(None)
    }

    /// Has the fork server run the test, and returns the result.
    async fn fork_and_wait(
        &self,
        server: &mut ForkServer,
        active: &mut ActiveRun,
        timeout: Option<Duration>,
    ) -> Result<ProgramRun, Failure> {
        let saved_time = server.saved_time;
        let mut running = server.fork(self.cluster.data_dir.join("explore-output")).await?;

        let status = self.wait(running.wait(), active, timeout, saved_time).await?.transpose()?;
        let mut run = ProgramRun { is_forked: true, ..active.result(status) };
        run.output = running.finish(&active.interceptor.recorder).await?;
        Ok(run)
    }

    /// Sets how much shorter the timeout of a forked run is.
    pub(crate) fn set_time_saved_by_forking(&mut self, saved_time: Duration) {
        if let Some(server) = &mut self.fork_server {
            server.saved_time = saved_time;
        }
    }

    /// Kills the fork server, and records the `obstacle` for the report.
    pub(crate) fn stop_forking(&mut self, obstacle: String) {
        self.fork_server = None;
        self.fork_obstacle = Some(obstacle);
    }
}
