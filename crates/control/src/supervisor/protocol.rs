//! The protocol of the control socket, through which commands reach the *supervisor*: the `keyrum dev` or
//! `keyrum cluster up` process that runs a cluster's nodes.
//!
//! A request and its reply are one line of JSON each. They are sent over a Unix socket that only the owning user can
//! open.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_consensus::NodeStatus;
use keyrum_endpoint::api_faults::{ActiveApiFault, ApiFaultInjection, ApiFaults};
use keyrum_endpoint::call_log::{CallFilter, CallList, RerunInputs};
use keyrum_node::data::{CancelFlag, FileId};
use keyrum_peers::NodeName;
use keyrum_runtime::BoxFuture;
use keyrum_types::{Region, hex};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Notify;

use crate::faults::ledger::{InjectedFault, LedgerEntry};
use crate::process_state::ProcessState;

/// The maximum length of the socket's path, in bytes. The system's limit is 107 on Linux and 103 on macOS.
const SOCKET_PATH_BYTES_MAX: usize = 100;

/// How long to wait after a connection could not be accepted, usually for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// A request to the supervisor.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Request {
    /// List every node's process.
    Processes,
    /// Stop the cluster.
    Stop,
    /// Erase all keys and history, clear all faults, and start again.
    Reset,
    /// Save the cluster's data in memory. The reply's message is the snapshot's handle.
    Snapshot,
    /// Like `Reset`, but start again with the data of a snapshot.
    Restore { snapshot: String },
    /// Free a snapshot.
    Discard { snapshot: String },
    /// Kill a node, and restart it after `for_ms` milliseconds if that is set.
    Kill {
        node: NodeName,
        #[serde(default)]
        for_ms: Option<u64>,
    },
    /// Cut the power of several nodes at once. They must have been started with the power-loss library.
    CutPower { nodes: BTreeSet<NodeName>, loss: PowerLoss },
    /// Start a node, after shutting it down gracefully if it is running.
    Restart { node: NodeName },
    /// Pause a node, and resume it after `for_ms` milliseconds if that is set.
    Pause {
        node: NodeName,
        #[serde(default)]
        for_ms: Option<u64>,
    },
    /// Resume a paused node.
    Resume { node: NodeName },
    /// Start a new node and make it a voter.
    Add { node: NodeName },
    /// Remove a node from its Raft group and stop it.
    Remove { node: NodeName },
    /// Create a Region with nodes 1 to `nodes`, and introduce it to the others.
    AddRegion { region: String, nodes: u64 },
    /// Start those of the Regions that may start on first use, and wait until no Region is being added.
    UseRegions { regions: Vec<Region> },
    /// Stop the nodes of a Region that the other Regions have *fenced* (they exchange no more messages with it), and
    /// remove it from `cluster.json`. With `check`, only test whether that is possible.
    RemoveRegion { region: Region, check: bool },
    /// Copy a consistent cut of the cluster to a new directory.
    Copy { to: PathBuf },
    /// Start every node that is down, and resume every paused one.
    Heal,
    /// Inject, clear or list the endpoint's API faults.
    #[serde(rename = "answers")]
    ApiFaults {
        #[serde(rename = "asked")]
        request: ApiFaultRequest,
    },
    /// Add to or read the [ledger](crate::faults::ledger) of faults.
    Ledger { request: LedgerRequest },
    /// Attach the *lab* (`keyrum lab run`, which runs fault experiments) to the cluster. The application under test
    /// uses a separate endpoint in the lab's process, so requests about API faults are forwarded to the lab's `socket`.
    /// Requests that would invalidate the lab's recorded history are rejected.
    AttachLab { socket: PathBuf },
    /// Corrupt a file of a node that is down.
    Damage {
        node: NodeName,
        #[serde(rename = "harm")]
        corruption: Corruption,
        file: String,
    },
}

impl Request {
    /// Returns whether the supervisor replies at once, without changing the cluster.
    pub(crate) fn is_query(&self) -> bool {
        use ApiFaultRequest::{Calls, LastCall, List, RerunInputs};
        matches!(self, Self::Processes | Self::ApiFaults { request: List | Calls(_) | LastCall | RerunInputs(_) })
    }

    /// Returns the name of the command for which the supervisor takes the
    /// [`CommandLock`](crate::command_lock::CommandLock). The sender of `RemoveRegion` holds that lock itself.
    pub(crate) fn exclusive_command(&self) -> Option<&'static str> {
        match self {
            Self::Add { .. } => Some("cluster add"),
            Self::Remove { .. } => Some("cluster remove"),
            Self::AddRegion { .. } => Some("cluster add-region"),
            Self::Copy { .. } => Some("cluster backup"),
            Self::Reset => Some("test reset"),
            Self::Snapshot => Some("test snapshot"),
            Self::Restore { .. } => Some("test restore"),
            _ => None,
        }
    }

    /// Returns whether a fault may take effect next. Every command queries the reserved fault numbers just before it
    /// injects a fault into a node.
    pub(super) fn precedes_fault(&self) -> bool {
        matches!(
            self,
            Self::Kill { .. } | Self::Pause { .. } | Self::ApiFaults { request: ApiFaultRequest::Reserve(0) }
        )
    }
}

/// A request about the ledger of faults.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LedgerRequest {
    /// Enter a fault that was just injected.
    Add(InjectedFault),
    /// List all entries.
    List,
    /// Take the entries and the misaddressed clients that no earlier review has taken.
    Review {
        /// Whether the active faults wait for a later review.
        ended_only: bool,
    },
    /// Return what a review would take, but leave it to a later one.
    Preview,
    /// Keep the notices that a reset or a restore has taken.
    Keep(Vec<String>),
    /// Take the kept notices.
    TakeKept,
}

/// How a file is corrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Corruption {
    /// One bit is flipped.
    Flip,
    /// The last bytes written are lost.
    Tear,
}

/// The parameters of an emulated power loss.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerLoss {
    /// The seed that determines how unsynced writes are *torn*, that is, partly kept. If it is absent or 0, they are
    /// lost entirely.
    #[serde(default)]
    pub torn_by: Option<u32>,
    /// The number of syncs that still succeed. The power is cut at the next sync after those.
    #[serde(default)]
    pub after_syncs: Option<u64>,
}

/// A request about an endpoint's API faults, which make KMS requests fail or respond late.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ApiFaultRequest {
    /// Inject a fault.
    #[serde(rename = "put")]
    Inject(ApiFaultInjection),
    /// Clear the fault with this number, or all faults.
    #[serde(rename = "lift")]
    Clear(Option<u64>),
    /// List the active faults.
    List,
    /// List the calls that the endpoint has received.
    Calls(CallFilter),
    /// Return what the reruns of the failed call with this number need.
    RerunInputs(u64),
    /// Return the request ID of the newest call.
    LastCall,
    /// Reserve all fault numbers up to and including this one, so that they are not reused.
    Reserve(u64),
    /// Take the new notices about forwarded requests whose use of a key was not judged.
    TakeUnjudged,
}

impl ApiFaultRequest {
    /// Executes the request. Only the endpoint of a test cluster has `faults`.
    pub fn execute(self, faults: Option<&Arc<ApiFaults>>) -> Reply {
        match (self, faults) {
            (Self::Inject(_), None) => Reply::Failed(
                "nothing was changed: faults can be injected into test clusters only; use `keyrum dev`, or set \
                 `test_clock = true` in the topology file"
                    .to_owned(),
            ),
            (Self::Calls(_) | Self::RerunInputs(_), None) => Reply::Failed(
                "only test clusters record their calls; use `keyrum dev`, or set `test_clock = true` in the topology file"
                    .to_owned(),
            ),
            (Self::Calls(filter), Some(faults)) => Reply::Calls(faults.log.list(&filter)),
            (Self::RerunInputs(number), Some(faults)) => {
                Reply::RerunInputs(faults.log.rerun_inputs(number).map(Box::new))
            }
            (Self::LastCall, faults) => Reply::LastCall(faults.and_then(|faults| faults.log.last_request_id())),
            (Self::Reserve(number), Some(faults)) => Reply::Reserved(faults.reserve(number)),
            (_, None) => Reply::ApiFaults(Vec::new()),
            (Self::TakeUnjudged, Some(faults)) => Reply::Notices(faults.log.take_unjudged()),
            (Self::Inject(injection), Some(faults)) => match faults.inject(injection) {
                Ok(number) => {
                    let mut active = faults.active();
                    active.retain(|fault| fault.number == number);
                    Reply::ApiFaults(active)
                }
                Err(invalid) => Reply::Failed(format!("nothing was changed: {invalid}")),
            },
            (Self::Clear(number), Some(faults)) => Reply::ApiFaults(faults.clear(number)),
            (Self::List, Some(faults)) => Reply::ApiFaults(faults.active()),
        }
    }
}

/// The supervisor's reply.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reply {
    /// The request succeeded, with a message for the user.
    Done(String),
    /// The request failed, with the cause.
    Failed(String),
    /// A reset began and did not finish, with the cause.
    ResetFailed(String),
    /// The cluster is starting or being reset, so the request may succeed later.
    Busy,
    /// Every node's process.
    Processes(Vec<ProcessInfo>),
    /// The nodes have lost power.
    #[serde(rename = "dark")]
    PowerLost {
        /// The number of unsynced changes that were undone, in whole or in part.
        undone: u64,
    },
    /// The API faults that were injected, cleared or listed.
    #[serde(rename = "answers")]
    ApiFaults(Vec<ActiveApiFault>),
    /// The endpoint's calls.
    Calls(CallList),
    /// What the reruns of a failed call need, if the endpoint has kept its request.
    RerunInputs(Option<Box<RerunInputs>>),
    /// The request ID of the endpoint's newest call, if it has one.
    LastCall(Option<Box<str>>),
    /// The result of a [`LedgerRequest`].
    Ledger {
        /// The faults, oldest first.
        entries: Vec<LedgerEntry>,
        /// One line for each client whose host names another Region than its signature.
        misaddressed: Vec<String>,
    },
    /// The result of [`LedgerRequest::TakeKept`].
    Notices(Vec<String>),
    /// The greatest fault number that must not be used again.
    Reserved(u64),
    /// The request names a snapshot that does not exist.
    NoSuchSnapshot,
    /// The outcome of [`Request::Heal`].
    Healed(HealReport),
}

/// The message for [`Reply::Busy`].
pub const BUSY: &str = "nothing was changed: the cluster is starting or being reset; try again when it is ready";

/// The message for [`Reply::NoSuchSnapshot`].
pub const NO_SUCH_SNAPSHOT: &str =
    "nothing was changed: there is no such snapshot; a snapshot lasts until it is discarded or its cluster stops";

impl Reply {
    /// Returns the message for the user, or the cause of the failure.
    pub fn into_message(self) -> Result<String, String> {
        match self {
            Self::Failed(cause) | Self::ResetFailed(cause) => Err(cause),
            Self::Busy => Err(BUSY.to_owned()),
            Self::NoSuchSnapshot => Err(NO_SUCH_SNAPSHOT.to_owned()),
            Self::Done(message) => Ok(message),
            Self::Processes(_)
            | Self::Healed(_)
            | Self::PowerLost { .. }
            | Self::ApiFaults(_)
            | Self::Calls(_)
            | Self::RerunInputs(_)
            | Self::LastCall(_)
            | Self::Ledger { .. }
            | Self::Notices(_)
            | Self::Reserved(_) => Ok("done".to_owned()),
        }
    }
}

/// The outcome of healing a cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct HealReport {
    /// One message for each node that was started or resumed, and for each cleared fault.
    pub done: Vec<String>,
    /// One message for each node or fault that could not be healed.
    pub failed: Vec<String>,
}

/// A node's process as the supervisor sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ProcessInfo {
    /// The node, as `REGION/ID`.
    pub node: NodeName,
    /// The process ID, or `None` while the node is down.
    pub pid: Option<u32>,
    /// Whether the process is running, paused or down.
    pub condition: ProcessState,
    /// The error with which the node exited or failed to start.
    #[serde(default)]
    #[serde(rename = "said")]
    pub last_error: Option<String>,
    /// How often the node was killed since the cluster's start or last reset.
    pub kills: u64,
    /// How often the node was paused since the cluster's start or last reset.
    pub pauses: u64,
    /// The node's status, if it is known without a request to the node.
    #[serde(skip)]
    pub status: Option<NodeStatus>,
}

impl ProcessInfo {
    /// Returns whether the node is neither paused nor down.
    pub fn is_running(&self) -> bool {
        self.condition == ProcessState::Running
    }
}

/// Executes the requests that arrive on a control socket.
pub trait RequestHandler: Send + Sync + 'static {
    /// Executes one request. `abandoned` is set once the caller has stopped waiting for it.
    fn handle(self: Arc<Self>, request: Request, abandoned: CancelFlag) -> BoxFuture<'static, Reply>;
}

/// Serves the lab's socket, to which the supervisor forwards API fault requests after [`Request::AttachLab`].
impl RequestHandler for ApiFaults {
    fn handle(self: Arc<Self>, request: Request, _: CancelFlag) -> BoxFuture<'static, Reply> {
        Box::pin(std::future::ready(match request {
            Request::ApiFaults { request: fault_request } => fault_request.execute(Some(&self)),
            _ => Reply::Failed("this control socket accepts only requests that manage API faults".to_owned()),
        }))
    }
}

/// A listening control socket. Dropping it removes its file.
pub struct ControlSocket {
    path: PathBuf,
    file: Option<FileId>,
    listener: UnixListener,
}

impl ControlSocket {
    /// Listens in `directory`, or in the temporary directory if that path is too long for a socket.
    pub fn bind(directory: &Path, cluster_id: &str) -> io::Result<Self> {
        let mut path = directory.join("control.sock");
        if path.as_os_str().as_bytes().len() > SOCKET_PATH_BYTES_MAX {
            let suffix = hex(&std::process::id().to_le_bytes());
            path = std::env::temp_dir().join(format!("keyrum-{cluster_id}-{suffix}.sock"));
        }

        match listen(&path) {
            Ok(listener) => Ok(Self { file: FileId::of(&path), path, listener }),
            Err(error) => {
                let message = format!("cannot listen on {} ({error})", path.display());
                Err(io::Error::new(error.kind(), message))
            }
        }
    }

    /// Returns the socket's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Serves requests until the handler has accepted a [`Request::Stop`] and its reply is sent. If the server stopped
    /// any earlier, the process could exit before the reply, and the caller would report a crash.
    pub async fn serve(&self, handler: Arc<dyn RequestHandler>) {
        let stopped = Arc::new(Notify::new());
        loop {
            let accepted = tokio::select! {
                accepted = self.listener.accept() => accepted,
                () = stopped.notified() => return,
            };
            let Ok((stream, _)) = accepted else {
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            };

            let handler = handler.clone();
            let stopped = stopped.clone();
            // Errors are ignored, because a caller may disconnect early.
            keyrum_runtime::spawn_in_place(async move { respond(stream, handler, &stopped).await.ok() });
        }
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        // Another cluster may have started at this path.
        if FileId::of(&self.path) == self.file {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Listens at a path, replacing a socket left over from a crash.
fn listen(path: &Path) -> io::Result<UnixListener> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Reads one request from a connection, executes it and writes the reply. Then notifies `stopped` if the request was an
/// accepted [`Request::Stop`].
async fn respond(stream: UnixStream, handler: Arc<dyn RequestHandler>, stopped: &Notify) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let Some(request) = read_line::<Request>(&mut stream).await? else {
        return Ok(());
    };
    let is_stop = matches!(request, Request::Stop);

    let abandoned = CancelFlag::default();
    let mut work = handler.handle(request, abandoned.clone());
    let reply = tokio::select! {
        reply = &mut work => reply,
        // A caller sends nothing after its request, so this means that it has disconnected. The handler still finishes
        // the work, unless it can roll the work back.
        _ = stream.fill_buf() => {
            abandoned.store(true, Ordering::Relaxed);
            work.await
        }
    };

    let written = write_line(&mut stream, &reply).await;
    if is_stop && matches!(reply, Reply::Done(_)) {
        stopped.notify_one();
    }
    written
}

/// Sends a request to the socket at `path`.
pub async fn send(path: &Path, request: &Request) -> io::Result<Reply> {
    let mut stream = BufReader::new(UnixStream::connect(path).await?);
    write_line(&mut stream, request).await?;
    read_line(&mut stream).await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Sends a request that the user can interrupt. The first interrupt tells the supervisor to abandon the request, and
/// still waits for the reply. The second interrupt stops waiting.
pub async fn send_interruptibly(
    path: &Path,
    request: &Request,
    mut interrupted: impl AsyncFnMut(),
) -> io::Result<Reply> {
    let mut stream = BufReader::new(UnixStream::connect(path).await?);
    write_line(&mut stream, request).await?;

    let (reader, writer) = stream.into_inner().into_split();
    let mut reader = BufReader::new(reader);
    let mut pending = pin!(read_line(&mut reader));
    let first = tokio::select! {
        reply = &mut pending => Some(reply),
        () = interrupted() => None,
    };

    // Closing the write half signals the interrupt to the supervisor.
    drop(writer);
    let reply = match first {
        Some(reply) => reply,
        None => tokio::select! {
            reply = &mut pending => reply,
            () = interrupted() => Err(io::ErrorKind::Interrupted.into()),
        },
    };
    reply?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

async fn write_line<T: Serialize>(stream: &mut BufReader<UnixStream>, message: &T) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

/// Reads one message; returns `None` at the end of the stream.
async fn read_line<T: for<'de> Deserialize<'de>>(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Option<T>> {
    let mut line = String::new();
    if stream.read_line(&mut line).await? == 0 {
        return Ok(None);
    }
    Ok(Some(serde_json::from_str(&line)?))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    /// Accepts every request.
    struct Accepting;

    impl RequestHandler for Accepting {
        fn handle(self: Arc<Self>, _: Request, _: CancelFlag) -> BoxFuture<'static, Reply> {
            Box::pin(async {
                tokio::task::yield_now().await;
                Reply::Done("stopping".to_owned())
            })
        }
    }

    /// Catches a supervisor that exits before it has replied to `keyrum cluster stop`.
    #[tokio::test]
    async fn the_reply_to_a_stop_is_sent_before_serving_ends() {
        let directory = tempfile::tempdir().unwrap();
        let socket = ControlSocket::bind(directory.path(), "test").unwrap();
        let mut caller = std::os::unix::net::UnixStream::connect(socket.path()).unwrap();
        let request = serde_json::to_string(&Request::Stop).unwrap();
        writeln!(caller, "{request}").unwrap();
        socket.serve(Arc::new(Accepting)).await;
        caller.set_nonblocking(true).unwrap();
        let mut reply = [0; 64];
        let length = caller.read(&mut reply).expect("the reply has arrived");
        assert!(String::from_utf8_lossy(&reply[..length]).contains("stopping"));
    }
}
