//! The node host of `keyrum cluster up`: one `keyrum node` child process per node, behind a proxy on loopback.
//!
//! A node is killed with SIGKILL and paused with SIGSTOP. It exits when its pipe to the supervisor (this process)
//! closes, so no node outlives the supervisor.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, PipeWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;

use keyrum_crypto::Unlock;
use keyrum_endpoint::LeaderPreference;
use keyrum_node::data::DataDir;
use keyrum_node::files;
use keyrum_node::topology::Topology;
use keyrum_peers::NodeName;
use keyrum_runtime::BoxFuture;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use super::power_loss::PowerSwitch;
use super::proxy::ProxyEndpoint;
use super::{HostedNode, NodeHost};
use crate::Failure;
use crate::admin_client::AdminClient;
use crate::supervisor::protocol::PowerLoss;

/// How long a process may take to shut down gracefully before it is killed. The value keeps the total shutdown time of
/// `keyrum cluster up` below two seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(1250);

/// How long a process may take to pause after SIGSTOP.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a process may take to exit after an emulated power loss.
const POWER_LOSS_EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node may take, before all nodes stop, to commit the times, kept in memory, at which keys were last used.
const LAST_USE_COMMIT_TIMEOUT: Duration = Duration::from_millis(250);

/// Runs each node as a `keyrum node` child process.
pub struct ChildHost {
    /// The `keyrum` binary.
    pub program: PathBuf,
    /// The topology file that every node reads.
    pub config: PathBuf,
    /// The keys that unlock locked domain key files.
    pub unlock: Arc<Unlock>,
    /// The proxy that routes the endpoint's requests to the nodes.
    pub proxy: ProxyEndpoint,
    /// The path of the library that emulates power loss, for experiments that use it.
    pub power_loss: Option<PathBuf>,
    /// The network namespaces of nodes 1, 2 and so on, for `keyrum lab run --hosts`.
    pub networks: Vec<PathBuf>,
}

impl NodeHost for ChildHost {
    fn create(self: Arc<Self>, data_dir: &DataDir, node: &NodeName) -> Box<dyn HostedNode> {
        let node_dir = data_dir.node_dir(node);
        let power = self.power_loss.as_deref();
        // Node IDs start at 1, so node N runs in `networks[N - 1]`.
        let position = usize::try_from(node.id).ok();
        let position = position.and_then(|id| id.checked_sub(1));
        let launch = LaunchConfig {
            program: self.program.clone(),
            config: self.config.clone(),
            data: data_dir.root().to_owned(),
            network_namespace: position.and_then(|index| self.networks.get(index).cloned()),
            node: node.clone(),
            output: node_dir.join("output"),
            unlock: self.unlock.clone(),
            power: power.map(|library| PowerSwitch::new(library, data_dir.root(), &node_dir, node)),
        };
        Box::new(ChildNode { launch, child: None, last_pid: None, stdin_pipe: None, exit: None })
    }

    fn update_routes(&self, data_dir: &DataDir) {
        self.proxy.update(data_dir);
    }

    fn leader_preference(&self) -> Option<&LeaderPreference> {
        self.proxy.leader_preference.as_deref()
    }

    fn open(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.proxy.refresh())
    }

    fn startup_config(&self) -> Result<(Topology, Arc<Unlock>), Failure> {
        std::fs::metadata(&self.program).map_err(with_path(&self.program))?;
        Ok((Topology::load(&self.config)?, self.unlock.clone()))
    }

    fn has_fixed_nodes(&self) -> bool {
        !self.networks.is_empty()
    }
}

/// The settings with which a node's process is started.
struct LaunchConfig {
    program: PathBuf,
    config: PathBuf,
    data: PathBuf,
    /// The network namespace to run in.
    network_namespace: Option<PathBuf>,
    node: NodeName,
    /// The file that receives the process's standard output and standard error.
    output: PathBuf,
    unlock: Arc<Unlock>,
    power: Option<PowerSwitch>,
}

/// A node that runs as a child process.
pub struct ChildNode {
    launch: LaunchConfig,
    child: Option<Child>,
    /// The ID of the node's current or last process.
    last_pid: Option<u32>,
    /// The write end of the process's standard input. It closes however the supervisor exits, and the node then stops.
    stdin_pipe: Option<PipeWriter>,
    /// The exit status of the last process, if it exited on its own.
    exit: Option<ExitStatus>,
}

impl HostedNode for ChildNode {
    fn start(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async {
            let (child, stdin_pipe) = spawn(&self.launch)?;
            (self.last_pid, self.exit) = (child.id(), None);
            (self.child, self.stdin_pipe) = (Some(child), Some(stdin_pipe));
            Ok(())
        })
    }

    fn drain(&mut self, admin: AdminClient) -> BoxFuture<'_, ()> {
        // Commit the times at which keys were last used. Errors are ignored, because the node retries when it
        // stops and logs any failure then.
        Box::pin(async move { drop(timeout(LAST_USE_COMMIT_TIMEOUT, admin.commit_last_uses()).await) })
    }

    fn stop(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            // A paused process handles SIGTERM only after SIGCONT. Both signals fail only if the process is gone.
            let _ = self.signal(Signal::TERM);
            let _ = self.signal(Signal::CONT);
            self.stdin_pipe = None;
            if let Some(mut child) = self.child.take()
                && timeout(SHUTDOWN_TIMEOUT, child.wait()).await.is_err()
            {
                child.kill().await?;
            }
            Ok(())
        })
    }

    fn kill(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            self.exit = None;
            match self.child.take() {
                Some(mut child) => child.kill().await,
                None => Ok(()),
            }
        })
    }

    /// Sends SIGSTOP and waits until the process has paused. A thread that is blocked on disk I/O pauses only when that
    /// call returns.
    fn pause(&mut self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            self.signal(Signal::STOP)?;
            let deadline = Instant::now() + PAUSE_TIMEOUT;
            while !self.is_paused()? {
                if Instant::now() > deadline {
                    let limit = PAUSE_TIMEOUT.as_secs();
                    return Err(io::Error::other(format!("the node's process had not paused {limit} s after SIGSTOP")));
                }
                sleep(Duration::from_millis(1)).await;
            }
            Ok(())
        })
    }

    fn resume(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    fn poll_exit(&mut self) -> Option<ExitStatus> {
        self.exit = Some(self.child.as_mut()?.try_wait().ok()??);
        self.child = None;
        self.exit
    }

    fn last_error(&self) -> Option<String> {
        // A process that was killed by a signal printed no error message.
        self.exit?.code()?;
        let line = last_line(&self.launch.output)?;
        Some(line.trim_prefix("keyrum: ").to_owned())
    }

    fn as_child(&mut self) -> Option<&mut Self> {
        Some(self)
    }
}

impl ChildNode {
    /// Triggers an emulated power loss, either immediately or at a later sync.
    pub(crate) fn cut_power(&self, loss: PowerLoss) -> io::Result<()> {
        let power = self.launch.power.as_ref().ok_or_else(power_loss_unavailable)?;
        match self.child {
            Some(_) => power.turn_off(loss),
            None => Ok(()),
        }
    }

    /// Returns whether the node has a process whose power has been cut.
    pub(crate) fn has_lost_power(&self) -> bool {
        let power = self.launch.power.as_ref();
        self.child.is_some() && power.is_some_and(PowerSwitch::is_off)
    }

    /// Waits until the process has exited after a power loss, and returns how many of its unsynced file changes were
    /// undone.
    pub(crate) async fn wait_for_power_loss(&mut self) -> io::Result<u64> {
        let power = self.launch.power.clone().ok_or_else(power_loss_unavailable)?;
        self.exit = None;
        if let Some(mut child) = self.child.take()
            && timeout(POWER_LOSS_EXIT_TIMEOUT, child.wait()).await.is_err()
        {
            child.kill().await?;
            let limit = POWER_LOSS_EXIT_TIMEOUT.as_secs();
            return Err(io::Error::other(format!(
                "the node's process kept running for {limit} s after the simulated power loss, so it was killed \
                 without losing any writes; check that --power-loss names the library from `cargo build --package \
                 keyrum-powerloss`"
            )));
        }
        Ok(self.last_pid.and_then(|pid| power.undone_changes(pid)).unwrap_or(0))
    }

    /// Returns whether a signal has stopped the process.
    pub(crate) fn is_paused(&self) -> io::Result<bool> {
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        Ok(waitid(WaitId::Pid(self.live_pid()?), stopped)?.is_some())
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(self.live_pid()?, signal)?)
    }

    fn live_pid(&self) -> io::Result<Pid> {
        let no_process = || io::Error::other("the node is not running");
        // tokio returns an ID only until the process has been reaped, so the ID cannot belong to another process.
        let pid = self.pid().and_then(|pid| i32::try_from(pid).ok()).ok_or_else(no_process)?;
        Pid::from_raw(pid).ok_or_else(no_process)
    }
}

/// Starts a node's process. Returns the process and the write end of its standard input.
fn spawn(launch: &LaunchConfig) -> io::Result<(Child, PipeWriter)> {
    let (input, mut stdin_pipe) = io::pipe()?;
    // Pass the unlock keys on standard input, because other users cannot read a pipe's contents. The keys fit in the
    // pipe's buffer, so this write does not block.
    let keys = launch.unlock.keys_text();
    stdin_pipe.write_all(keys.as_bytes())?;
    stdin_pipe.write_all(b"\n")?;

    let output = open_output(&launch.output).map_err(with_path(&launch.output))?;
    let mut command = match &launch.network_namespace {
        None => Command::new(&launch.program),
        Some(network) => {
            let mut command = Command::new("nsenter");
            let mut net_argument = OsString::from("--net=");
            net_argument.push(network);
            command.arg(net_argument).arg("--").arg(&launch.program);
            command
        }
    };
    if let Some(power) = &launch.power {
        command.envs(power.turn_on()?);
    }

    command
        .arg("node")
        .arg("--config")
        .arg(&launch.config)
        .arg("--data")
        .arg(&launch.data)
        .args(["--region", launch.node.region.as_str()])
        .args(["--node", &launch.node.id.to_string()])
        .arg("--supervised")
        .stdin(input)
        .stdout(output.try_clone()?)
        .stderr(output)
        // Use a separate process group, so that Ctrl-C reaches only the supervisor, which then stops its nodes.
        .process_group(0)
        .kill_on_drop(true);
    let child = spawn_from_lasting_thread(command).map_err(with_path(&launch.program))?;
    Ok((child, stdin_pipe))
}

/// Spawns a process from a thread that never exits.
///
/// A node requests SIGCONT at its parent's death. For Linux, that parent is the spawning *thread* (prctl(2),
/// PR_SET_PDEATHSIG), so an idle thread of the runtime would resume a paused node when it exits.
fn spawn_from_lasting_thread(mut command: Command) -> io::Result<Child> {
    type Job = Box<dyn FnOnce() + Send>;
    static JOBS: LazyLock<mpsc::Sender<Job>> = LazyLock::new(|| {
        let (sender, jobs) = mpsc::channel::<Job>();
        #[expect(clippy::disallowed_methods, reason = "the threads of a pool exit when they are idle")]
        std::thread::spawn(|| jobs.into_iter().for_each(|job| job()));
        sender
    });

    let runtime = Handle::current();
    let (sender, spawned) = mpsc::channel();
    let job = move || {
        let _context = runtime.enter();
        drop(sender.send(command.spawn()));
    };
    JOBS.send(Box::new(job)).expect("the thread never exits");
    spawned.recv().expect("the thread runs every job")
}

pub(crate) fn power_loss_unavailable() -> io::Error {
    io::Error::other("the nodes were not started with the power-loss library; use `keyrum lab run --power-loss`")
}

/// Returns a function that prefixes an I/O error with `path`.
fn with_path(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    let path = path.display().to_string();
    move |error| io::Error::new(error.kind(), format!("{path}: {error}"))
}

fn open_output(path: &Path) -> io::Result<File> {
    if let Some(dir) = path.parent() {
        files::create_private_dir(dir)?;
    }
    OpenOptions::new().create(true).append(true).open(path)
}

/// Returns the last non-blank line of a file. Reads only the last 4 KiB.
fn last_line(path: &Path) -> Option<String> {
    let mut file = File::open(path).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(4096))).ok()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    text.lines().map(str::trim).rfind(|line| !line.is_empty()).map(str::to_owned)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Catches a node whose parent is the calling thread, and which therefore resumes when that thread exits.
    #[tokio::test]
    async fn the_calling_thread_is_not_the_parent() {
        let mut command = Command::new("sleep");
        command.arg("600").kill_on_drop(true);
        let child = spawn_from_lasting_thread(command).unwrap();
        let pid = Pid::from_raw(child.id().unwrap().cast_signed()).unwrap();

        // __WNOTHREAD limits a wait to the children of the calling thread. Source: wait(2).
        let this_thread_only = WaitIdOptions::from_bits_retain(0x2000_0000);
        let poll = |scope| waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOHANG | scope).err();
        assert_eq!(poll(WaitIdOptions::empty()), None);
        assert_eq!(poll(this_thread_only), Some(rustix::io::Errno::CHILD));
    }
}
