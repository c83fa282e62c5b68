//! Runs `keyrum dev` for a test.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use keyrum_runtime::World;
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::OnceCell;

use crate::{ReadyFile, binary, wait};

/// A running `keyrum dev`, which is killed when this value is dropped.
///
/// It requires no waits unless a test passes `--require-waits` or its variable, because most tests examine the protocol
/// between Regions, and not an application that must wait for it. An empty variable gives the default.
#[derive(Debug)]
pub struct Dev {
    /// The addresses of its endpoint and nodes.
    pub ready: ReadyFile,
    child: Child,
    dir: TempDir,
}

impl Dev {
    /// Starts `keyrum dev` on a free port with additional arguments, such as `--ephemeral`, and waits until it is
    /// ready.
    pub async fn start(args: &[&str]) -> Self {
        Self::start_with(&[], args).await
    }

    /// Starts `keyrum dev` with additional environment variables.
    pub async fn start_with(envs: &[(String, String)], args: &[&str]) -> Self {
        let mut command = Command::new(binary::keyrum());
        command.envs(envs.iter().cloned());
        Self::launch(command, args).await
    }

    /// Starts `keyrum dev` from another binary, such as a released one.
    pub async fn start_binary(binary: &Path, args: &[&str]) -> Self {
        Self::launch(Command::new(binary), args).await
    }

    /// Starts `keyrum dev` with a limit on the size of files, in units of 512 bytes. Writes beyond the limit fail.
    pub async fn start_with_file_size_limit(limit: u32, args: &[&str]) -> Self {
        let mut shell = Command::new("sh");
        // Set only the soft limit, so that a test can raise it again.
        let script = format!(r#"ulimit -S -f {limit}; exec "$@""#);
        shell.args(["-c", &script, "sh"]).arg(binary::keyrum());
        Self::launch(shell, args).await
    }

    /// Starts `keyrum dev` with a hard limit on open files.
    pub async fn start_with_open_file_limit(limit: u32, args: &[&str]) -> Self {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!(r#"ulimit -n {limit}; exec "$@""#), "sh"]);
        shell.arg(binary::keyrum());
        Self::launch(shell, args).await
    }

    /// Starts `keyrum dev` with debug logging to `/dev/full`, so that every write to standard error fails as on a full
    /// disk.
    pub async fn start_with_full_log(args: &[&str]) -> Self {
        Self::start_with_debug_log(Path::new("/dev/full"), &[], args).await
    }

    /// Starts `keyrum dev` with debug logging to the file `log`, and with additional environment variables.
    pub async fn start_with_debug_log(log: &Path, envs: &[(String, String)], args: &[&str]) -> Self {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"exec "$@" 2>"$0""#]).arg(log);
        shell.arg(binary::keyrum()).env("KEYRUM_LOG", "debug").envs(envs.iter().cloned());
        Self::launch(shell, args).await
    }

    /// Starts `keyrum dev` as another user and group, which only root may do.
    pub async fn start_as((user, group): (u32, u32), args: &[&str]) -> Self {
        // That user may be unable to enter TMPDIR or the repository.
        let dir = tempfile::tempdir_in("/var/tmp").expect("a temporary directory can be created");
        std::os::unix::fs::chown(&dir, Some(user), Some(group)).expect("root can give a directory away");
        let copy = dir.path().join("keyrum");
        let copied = Command::new("install").arg(binary::keyrum()).arg(&copy).status();
        assert!(copied.is_ok_and(|status| status.success()), "cannot copy the binary");

        let mut command = Command::new(copy);
        command.uid(user).gid(group).current_dir(&dir).env("TMPDIR", dir.path());
        Self::launch_in(dir, command, args).await
    }

    async fn launch(command: Command, args: &[&str]) -> Self {
        Self::launch_in(tempfile::tempdir().expect("a temporary directory can be created"), command, args).await
    }

    async fn launch_in(dir: TempDir, mut command: Command, args: &[&str]) -> Self {
        let ready_file = dir.path().join("ready.json");
        let output = std::fs::File::create(dir.path().join("output")).expect("the output file can be created");
        command.args(["dev", "--port", "0", "--ready-file"]).arg(&ready_file).args(args);
        if command.get_envs().all(|(name, _)| name != "KEYRUM_REQUIRE_WAITS") {
            command.env("KEYRUM_REQUIRE_WAITS", "0");
        }
        command.stdin(Stdio::piped());
        command.stdout(output.try_clone().expect("a file handle can be duplicated")).stderr(output);
        let mut child = command.spawn().expect("keyrum can be started");
        let ready = wait_for_ready_file(&ready_file, &mut child, &dir.path().join("output")).await;
        Self { ready, child, dir }
    }

    /// Returns the process ID of `keyrum dev`, in which all nodes run.
    pub fn pid(&self) -> u32 {
        self.ready.nodes().next().map_or(0, |node| node.pid)
    }

    /// Returns the child process, for example to wait for its exit.
    pub fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    /// Returns the response of `GET /_keyrum/health`.
    pub async fn health(&self) -> Value {
        let addr = self.ready.endpoint.trim_start_matches("http://");
        let request = format!("GET /_keyrum/health HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\n\r\n");
        let mut stream = World::real().network.connect(addr).await.expect("the endpoint accepts connections");
        stream.write_all(request.as_bytes()).await.expect("a request can be sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("the endpoint responds");
        let (_, body) = response.split_once("\r\n\r\n").expect("an empty line ends the headers");
        serde_json::from_str(body).expect("the body is JSON")
    }

    /// Returns everything that the process has printed.
    pub fn output(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("output")).unwrap_or_default()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("keyrum dev printed:\n{}", self.output());
        }
    }
}

/// Waits for the ready file and parses it. Panics with the contents of the file `output` if the process exits first.
pub(crate) async fn wait_for_ready_file(file: &Path, child: &mut Child, output: &Path) -> ReadyFile {
    let read_if_present = async || {
        if let Some(status) = child.try_wait().expect("a child can be waited for") {
            let printed = std::fs::read_to_string(output).unwrap_or_default();
            panic!("keyrum exited before it was ready ({status}); it printed:\n{printed}");
        }
        std::fs::read(file).ok()
    };
    let contents = wait::until("ready file", wait::LONG, read_if_present).await;
    serde_json::from_slice(&contents).expect("the ready file is JSON")
}

/// Returns a `keyrum dev --ephemeral` of two Regions, which is shared by all tests that use only an account of their
/// own.
///
/// `xtask/run.sh` starts it, because nextest runs each test in its own process. Otherwise this process starts it.
pub async fn shared_dev() -> &'static ReadyFile {
    static READY: OnceCell<ReadyFile> = OnceCell::const_new();
    static DEV: OnceCell<Dev> = OnceCell::const_new();
    if let Some(file) = std::env::var_os("KEYRUM_SHARED_READY_FILE") {
        let read = async || {
            let text = wait::until("the shared ready file", wait::LONG, async || std::fs::read(&file).ok()).await;
            serde_json::from_slice(&text).expect("the ready file is JSON")
        };
        return READY.get_or_init(read).await;
    }
    let start = async || {
        // A static is never dropped, so a shell stops `keyrum dev` instead. The shell waits for the end of its standard
        // input, which comes when this process exits.
        let mut shell = Command::new("sh");
        shell.args(["-c", r#""$@" </dev/null & read -r _; kill $!; wait $!"#, "sh"]);
        shell.arg(binary::keyrum());
        Dev::launch(shell, &["--ephemeral"]).await
    };
    &DEV.get_or_init(start).await.ready
}
