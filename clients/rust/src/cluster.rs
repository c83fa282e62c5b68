//! The cluster handle, and its methods that run `keyrum` commands.

use std::path::PathBuf;
use std::sync::Arc;

use crate::commands::Commands;
use crate::explorer::Attachment;
use crate::faults::{LatestGuards, PendingWarnings};
use crate::process::Process;
use crate::report::InterruptedFaults;
use crate::{Answer, Builder, Error, Facts, FaultGuard, forward_warnings};

/// The process behind a [`Cluster`].
#[derive(Debug)]
pub(crate) enum Server {
    /// A child process.
    Own(Process),
    /// The cluster of `keyrum lab explore`.
    Explorer { _attachment: Attachment },
}

/// A Keyrum cluster in a child process. It stops when this value is dropped, or when this process exits or is killed.
/// If a test panics, the cluster's [report](Self::report) is printed. So is each fault that has affected nothing, which
/// fails the test if the cluster is [strict](Builder::strict).
#[derive(Debug)]
pub struct Cluster {
    pub(crate) commands: Arc<Commands>,
    pub(crate) server: Server,
    facts: Facts,
    pub(crate) is_strict: bool,
    pub(crate) interrupted_faults: InterruptedFaults,
    pub(crate) latest_guards: LatestGuards,
    pub(crate) pending_warnings: PendingWarnings,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprint!("{}", self.report());
        }
        self.warn_about_unmatched(None);

        if let Err(error) = self.deliver(self.review()) {
            panic!("{error}");
        }
    }
}

impl Cluster {
    pub(crate) fn new(program: PathBuf, server: Server, facts: Facts, is_strict: bool) -> Self {
        Self {
            commands: Arc::new(Commands::new(program, &facts)),
            server,
            facts,
            is_strict,
            interrupted_faults: InterruptedFaults::default(),
            latest_guards: LatestGuards::default(),
            pending_warnings: PendingWarnings::default(),
        }
    }

    /// Returns whether the test runs under the explorer, which takes all new output for the application's own.
    pub(crate) fn is_explored(&self) -> bool {
        matches!(self.server, Server::Explorer { .. })
    }

    /// Returns a builder. The default cluster has us-east-1 and eu-west-1 with one node each.
    pub fn builder() -> Builder {
        Builder::new()
    }

    /// Returns the endpoint URL, which serves all Regions.
    pub fn endpoint(&self) -> &str {
        &self.facts.endpoint
    }

    /// Returns the addresses of the cluster's endpoint and nodes.
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Returns the last 40 lines of the cluster's output. Under `keyrum lab explore`, the output is empty.
    pub fn output(&self) -> String {
        match &self.server {
            Server::Own(process) => process.output(),
            Server::Explorer { .. } => String::new(),
        }
    }

    /// Runs a `keyrum` command against this cluster, such as `["fault", "delay", "50ms", "us-east-1"]`, and returns
    /// its standard output.
    pub fn command<const N: usize>(&self, arguments: [&str; N]) -> Result<String, Error> {
        self.commands.run(&arguments)
    }

    /// Runs a `keyrum` command that controls the cluster, and prints the warnings in its output.
    fn control(&self, arguments: &[&str]) -> Result<(), Error> {
        forward_warnings(&self.control_output(arguments)?);
        Ok(())
    }

    /// Returns the output of a `keyrum` command that controls the cluster. Under the explorer, the command must use
    /// the endpoint.
    pub(crate) fn control_output(&self, arguments: &[&str]) -> Result<String, Error> {
        let mut arguments = arguments.to_vec();
        if self.is_explored() {
            arguments.extend(["--endpoint", self.endpoint()]);
        }
        self.commands.run(&arguments)
    }

    /// Advances every Region's clock by a duration such as `8d`, and waits for due rotations and deletions.
    pub fn advance(&self, by: &str) -> Result<(), Error> {
        self.control(&["clock", "advance", by])
    }

    /// Kills a node as if it had crashed. [`restart`](Self::restart) or [`heal`](Self::heal) brings it back with all
    /// acknowledged writes.
    pub fn kill(&self, node: &str) -> Result<(), Error> {
        self.control(&["fault", "kill", node])
    }

    /// Restarts a node.
    pub fn restart(&self, node: &str) -> Result<(), Error> {
        self.control(&["cluster", "restart", node])
    }

    /// Pauses a node. Its connections stay open, but it stops responding.
    pub fn pause(&self, node: &str) -> Result<(), Error> {
        self.control(&["fault", "pause", node])
    }

    /// Resumes a paused node.
    pub fn resume(&self, node: &str) -> Result<(), Error> {
        self.control(&["cluster", "resume", node])
    }

    /// Partitions a node from all other nodes, or a Region from all other Regions.
    pub fn cut(&self, node_or_region: &str) -> Result<(), Error> {
        self.cut_guard(node_or_region, None).map(FaultGuard::keep)
    }

    /// Partitions two nodes or two Regions from each other.
    pub fn cut_between(&self, node_or_region: &str, other: &str) -> Result<(), Error> {
        self.cut_guard(node_or_region, other).map(FaultGuard::keep)
    }

    /// Injects an error, a delay or a broken response into matching requests, until [`heal`](Self::heal) or
    /// [`reset`](Self::reset). For example, this throttles the next three Decrypt requests:
    /// `cluster.answer(Answer::with("ThrottlingException").to("Decrypt").times(3))?`.
    pub fn answer(&self, answer: Answer) -> Result<(), Error> {
        self.answer_guard(answer).map(FaultGuard::keep)
    }

    /// Clears all injected faults, restarts killed nodes and resumes paused nodes.
    pub fn heal(&self) -> Result<(), Error> {
        self.warn_about_unmatched(None);
        self.control(&["fault", "heal"])
    }
}
