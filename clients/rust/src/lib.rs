//! Starts and controls a Keyrum cluster in tests.
//!
//! ```no_run
//! # fn main() -> Result<(), keyrum::Error> {
//! let cluster = keyrum::Cluster::builder()
//!     .regions(["us-east-1", "eu-west-1"])
//!     .nodes(3)
//!     .start()?;
//! let url = cluster.endpoint(); // for the AWS SDK's `endpoint_url`
//! cluster.kill("us-east-1/leader")?;
//! # Ok(())
//! # }
//! ```
//!
//! This crate does not include the `keyrum` binary. Put the binary on `PATH`, or set `KEYRUM_BIN` to its path.
//!
//! Specify a node by Region and ID, such as `us-east-1/2`. Use `us-east-1/leader` for the Region's current leader.

#![allow(
    clippy::disallowed_methods,
    reason = "this crate runs in tests with real time and sockets, never in the simulation"
)]

mod answer;
mod reset;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::Deserialize;

pub use answer::Answer;

/// The timeouts for startup and for graceful shutdown.
const START_LIMIT: Duration = Duration::from_secs(60);
const END_LIMIT: Duration = Duration::from_secs(10);

/// The polling interval.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// How many lines of the cluster's output to show after a failure.
const LINES_SHOWN: usize = 40;

/// Keyrum failed to start, or a Keyrum command failed. The message gives the cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error(String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

/// The addresses of the cluster's endpoint and nodes.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Facts {
    /// The endpoint URL, which serves all Regions.
    pub endpoint: String,
    /// Each Region's nodes, by Region name.
    pub regions: BTreeMap<String, Nodes>,
}

/// A Region's nodes.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Nodes {
    /// The nodes, sorted by ID.
    pub nodes: Vec<Node>,
}

/// One node's ID, addresses, data directory and process ID.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Node {
    /// The node's ID within its Region.
    pub id: u64,
    /// The URL of the node's own KMS and STS API.
    pub api: String,
    /// The `HOST:PORT` address that other nodes connect to.
    pub peer: String,
    /// The URL of the node's admin API. Its token is in the file `admin.token` in the `data` directory.
    pub admin: String,
    /// The node's data directory.
    pub data: PathBuf,
    /// The ID of the process that runs the node.
    pub pid: u32,
}

/// Configures and starts a [`Cluster`].
#[derive(Debug, Clone)]
#[must_use]
pub struct Builder {
    program: Option<PathBuf>,
    regions: Vec<String>,
    nodes: u8,
    flags: Vec<OsString>,
}

impl Builder {
    /// Sets the Regions, by default us-east-1 and eu-west-1. Unsigned requests go to the first Region.
    pub fn regions<T: Into<String>>(mut self, names: impl IntoIterator<Item = T>) -> Self {
        self.regions = names.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the number of nodes in each Region, by default 1. A Region of three stays available when one is killed.
    pub fn nodes(mut self, count: u8) -> Self {
        self.nodes = count;
        self
    }

    /// Appends one argument to `keyrum dev`. Pass a flag and its value in two separate calls.
    pub fn flag(mut self, flag: impl Into<OsString>) -> Self {
        self.flags.push(flag.into());
        self
    }

    /// Sets the path of the `keyrum` binary. By default, `KEYRUM_BIN` and then `PATH` are used.
    pub fn program(mut self, path: impl Into<PathBuf>) -> Self {
        self.program = Some(path.into());
        self
    }

    /// Starts the cluster and waits until it accepts requests.
    pub fn start(self) -> Result<Cluster, Error> {
        let named = self.program.map(PathBuf::into_os_string);
        let named = named.or_else(|| std::env::var_os("KEYRUM_BIN"));
        let program = PathBuf::from(named.unwrap_or_else(|| "keyrum".into()));
        let temporary = temporary();
        let failed = |error: io::Error| Error(format!("{}: {error}", temporary.display()));
        let output = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&temporary);
        let output = output.map_err(failed)?;
        // Unlink the output file, so that nothing is left behind if this process is killed.
        fs::remove_file(&temporary).map_err(failed)?;
        // Keyrum removes the ready file when it stops.
        let ready = temporary.with_extension("json");
        let mut command = Command::new(&program);
        command
            .args(["dev", "--port", "0", "--until-stdin-closes", "--nodes"])
            .arg(self.nodes.to_string())
            .arg("--ready-file")
            .arg(&ready);
        if !self.regions.is_empty() {
            command.args(["--regions", &self.regions.join(",")]);
        }
        if !self.flags.iter().any(|flag| flag == "--data") {
            command.arg("--ephemeral");
        }
        // Keyrum stops when its standard input closes, which happens when this process exits.
        command.args(self.flags).stdin(Stdio::piped());
        command.stdout(output.try_clone().map_err(failed)?);
        command.stderr(output.try_clone().map_err(failed)?);
        let child = command.spawn().map_err(|error| {
            let program = program.display();
            Error(format!(
                "cannot start {program}: {error}. Run `cargo build --release --package keyrum` in the Keyrum \
                 repository, then add target/release to PATH or set KEYRUM_BIN to the binary"
            ))
        })?;
        let mut running = Running { child, output };
        let facts = running.facts(&ready)?;
        Ok(Cluster {
            program,
            running,
            facts,
        })
    }
}

/// Returns a unique path in the temporary directory.
fn temporary() -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now = since.map_or(0, |since| since.as_nanos());
    std::env::temp_dir().join(format!("keyrum-{}-{count}-{now}", std::process::id()))
}

/// The cluster's process, which is stopped when this value is dropped.
#[derive(Debug)]
struct Running {
    child: Child,
    output: File,
}

impl Running {
    /// Waits for the ready file and returns its contents.
    fn facts(&mut self, ready: &Path) -> Result<Facts, Error> {
        let deadline = Instant::now() + START_LIMIT;
        loop {
            if let Ok(text) = fs::read(ready) {
                let facts = serde_json::from_slice(&text);
                return facts.map_err(|error| Error(format!("{}: {error}", ready.display())));
            }
            let ended = !matches!(self.child.try_wait(), Ok(None));
            if ended || Instant::now() > deadline {
                let why = "the Keyrum cluster failed to start. Its output ends with:";
                return Err(Error(format!("{why}\n{}", self.said())));
            }
            sleep(LOOK_EVERY);
        }
    }

    /// Returns the last lines of the process's output.
    fn said(&self) -> String {
        let length = self.output.metadata().map_or(0, |file| file.len());
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
        // A positional read leaves the file offset, at which Keyrum writes, unchanged.
        let read = self.output.read_at(&mut bytes, 0).unwrap_or(0);
        let text = String::from_utf8_lossy(&bytes[..read]);
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("The cluster's output ends with:\n{}", self.said());
        }
        drop(self.child.stdin.take());
        let deadline = Instant::now() + END_LIMIT;
        while matches!(self.child.try_wait(), Ok(None)) {
            if Instant::now() > deadline {
                // An error here means that the process has already exited.
                let _ = self.child.kill();
                let _ = self.child.wait();
            }
            sleep(LOOK_EVERY);
        }
    }
}

/// A Keyrum cluster in a child process. It stops when this value is dropped, or when this process exits or is killed.
/// If a test panics, the end of the cluster's output is printed.
#[derive(Debug)]
pub struct Cluster {
    program: PathBuf,
    running: Running,
    facts: Facts,
}

impl Cluster {
    /// Returns a builder. The default cluster has us-east-1 and eu-west-1 with one node each.
    pub fn builder() -> Builder {
        Builder {
            program: None,
            regions: Vec::new(),
            nodes: 1,
            flags: Vec::new(),
        }
    }

    /// Returns the endpoint URL, which serves all Regions.
    pub fn endpoint(&self) -> &str {
        &self.facts.endpoint
    }

    /// Returns the addresses of the cluster's endpoint and nodes.
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Returns the last 40 lines of the cluster's output.
    pub fn output(&self) -> String {
        self.running.said()
    }

    /// Runs a `keyrum` command against this cluster, such as `["fault", "delay", "50ms", "us-east-1"]`, and returns
    /// its standard output.
    pub fn command<const N: usize>(&self, arguments: [&str; N]) -> Result<String, Error> {
        self.run(&arguments)
    }

    fn run(&self, arguments: &[&str]) -> Result<String, Error> {
        let mut command = Command::new(&self.program);
        command.args(arguments).stdin(Stdio::null());
        let mut nodes = self.facts.regions.values().flat_map(|region| &region.nodes);
        // A node's directory is DATA/REGION/node-ID.
        if let Some(data) = nodes.next().and_then(|node| node.data.ancestors().nth(2)) {
            command.env("KEYRUM_DATA", data);
        }
        let done = command.output();
        let done = done.map_err(|error| Error(format!("{}: {error}", self.program.display())))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match done.status.success() {
            true => Ok(text(&done.stdout)),
            false => Err(Error(text(&done.stderr).trim_end().to_owned())),
        }
    }

    /// Advances every Region's clock by a duration such as `8d`, and waits for due rotations and deletions.
    pub fn advance(&self, by: &str) -> Result<(), Error> {
        self.command(["clock", "advance", by]).map(drop)
    }

    /// Kills a node as if it had crashed. [`restart`](Self::restart) or [`heal`](Self::heal) brings it back with all
    /// acknowledged writes.
    pub fn kill(&self, node: &str) -> Result<(), Error> {
        self.command(["cluster", "kill", node]).map(drop)
    }

    /// Restarts a node.
    pub fn restart(&self, node: &str) -> Result<(), Error> {
        self.command(["cluster", "restart", node]).map(drop)
    }

    /// Pauses a node. Its connections stay open, but it stops responding.
    pub fn pause(&self, node: &str) -> Result<(), Error> {
        self.command(["cluster", "pause", node]).map(drop)
    }

    /// Resumes a paused node.
    pub fn resume(&self, node: &str) -> Result<(), Error> {
        self.command(["cluster", "resume", node]).map(drop)
    }

    /// Partitions a node from all other nodes, or a Region from all other Regions.
    pub fn cut(&self, party: &str) -> Result<(), Error> {
        self.command(["fault", "cut", party]).map(drop)
    }

    /// Partitions two nodes or two Regions from each other.
    pub fn cut_between(&self, party: &str, other: &str) -> Result<(), Error> {
        self.command(["fault", "cut", party, other]).map(drop)
    }

    /// Injects an error, a delay or a missing response into matching requests, until [`heal`](Self::heal) or
    /// [`reset`](Self::reset). For example, this throttles the next three Decrypt requests:
    /// `cluster.answer(Answer::with("ThrottlingException").to("Decrypt").times(3))?`.
    pub fn answer(&self, answer: Answer) -> Result<(), Error> {
        let arguments = answer.arguments();
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        self.run(&arguments).map(drop)
    }

    /// Clears all injected faults, restarts killed nodes and resumes paused nodes.
    pub fn heal(&self) -> Result<(), Error> {
        self.command(["fault", "heal"]).map(drop)
    }

    /// Restores the cluster's initial state: deletes all keys, clears all faults and starts all nodes.
    pub fn reset(&self) -> Result<(), Error> {
        reset::reset(self.endpoint(), Instant::now() + START_LIMIT)
    }
}
