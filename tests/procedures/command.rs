//! Runs `keyrum` commands as an operator does, and logs each one, with its error if it fails, to standard error.

use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use fastrand::Rng;
use keyrum_tests::{keyrum, wait};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

/// Marks an interrupted command in the log.
pub(crate) const INTERRUPTED: &str = "interrupted with";

/// The time after which a command counts as hanging.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// The error message of a command that failed without crashing.
#[derive(Debug)]
pub(crate) struct CommandError(pub(crate) String);

/// Treats an error that contains `message` as success. A rerun fails with that error if the interrupted run had already
/// done the work.
pub(crate) fn or_already_done(result: Result<String, CommandError>, message: &str) -> Result<String, CommandError> {
    match result {
        Err(CommandError(reason)) if reason.contains(message) => Ok(String::new()),
        result => result,
    }
}

/// A child process that is killed when this is dropped.
pub(crate) struct Process(Child);

impl Process {
    /// Starts a server in a host's directory, and appends its output to the file `output` there.
    pub(crate) fn serve(directory: &Path, line: &str) -> Self {
        eprintln!("    {}$ keyrum {line} &", prompt(directory));
        let mut options = File::options();
        let log = options.create(true).append(true);
        let log = log.open(directory.join("output")).unwrap();
        Self::spawn(directory, line, [&tempfile::tempfile().unwrap(), &log, &log])
    }

    fn spawn(directory: &Path, line: &str, streams: [&File; 3]) -> Self {
        let [stdin, stdout, stderr] = streams.map(|file| file.try_clone().unwrap());
        let mut command = Command::new(keyrum());
        command.args(line.split_whitespace()).current_dir(directory);
        command.env_remove("KEYRUM_DATA").env_remove("KEYRUM_ENDPOINT");
        command.stdin(stdin).stdout(stdout).stderr(stderr);
        Self(command.spawn().expect("keyrum can be started"))
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("a child can be waited for")
    }

    pub(crate) async fn wait(&mut self) -> ExitStatus {
        wait::until("exit of the command", COMMAND_TIMEOUT, async || self.exit_status()).await
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A command line on one host. The host's data directory is `.keyrum` in its directory.
pub(crate) struct Invocation {
    directory: PathBuf,
    line: String,
    input: String,
}

impl Invocation {
    pub(crate) fn new(directory: PathBuf, line: &str) -> Self {
        Self { directory, line: line.to_owned(), input: String::new() }
    }

    pub(crate) fn input(mut self, input: &str) -> Self {
        input.clone_into(&mut self.input);
        self
    }

    /// Runs the command to its end, and returns its standard output.
    pub(crate) async fn run(&self) -> Result<String, CommandError> {
        let started = Instant::now();
        eprintln!("    {}$ keyrum {}", prompt(&self.directory), self.line);
        let result = self.run_quietly().await;
        if let Err(CommandError(reason)) = &result {
            eprintln!("      after {:.1?}: {reason}", started.elapsed());
        }
        result
    }

    /// Runs the command without logging it. A crash, or a failure without a reason, fails the test.
    pub(crate) async fn run_quietly(&self) -> Result<String, CommandError> {
        let (mut process, outputs) = self.spawn();
        let status = process.wait().await;
        let [stdout, stderr] = outputs.map(|mut file| {
            let mut text = String::new();
            file.rewind().unwrap();
            file.read_to_string(&mut text).unwrap();
            text
        });
        match status.code() {
            Some(0) => Ok(stdout),
            Some(1 | 2) if !stderr.is_empty() => Err(CommandError(stderr.trim().replace('\n', " "))),
            _ => panic!("`keyrum {}` ended with {status}: {stderr}", self.line),
        }
    }

    /// Runs the command. One time in three, interrupts it first, and then reruns it as the manual says.
    pub(crate) async fn run_with_random_interruption(&self, rng: &mut Rng) -> Result<String, CommandError> {
        // Commands take from a few milliseconds to a second, so the delay is spread over that range logarithmically.
        let delay = Duration::from_millis(8).mul_f64(64_f64.powf(rng.f64()));
        let signals = [("SIGINT", Signal::INT), ("SIGKILL", Signal::KILL)];
        let (name, signal) = signals[rng.usize(..2)];
        if rng.u8(..3) > 0 {
            return self.run().await;
        }
        let (mut process, _) = self.spawn();
        tokio::time::sleep(delay).await;
        if process.exit_status().is_none() {
            kill_process(Pid::from_child(&process.0), signal).unwrap();
            let host = prompt(&self.directory);
            eprintln!("    {host}$ keyrum {} # {INTERRUPTED} {name} after {delay:.0?}", self.line);
        }
        process.wait().await;
        self.run().await
    }

    fn spawn(&self) -> (Process, [File; 2]) {
        let [mut stdin, stdout, stderr] = [(); 3].map(|()| tempfile::tempfile().unwrap());
        stdin.write_all(self.input.as_bytes()).unwrap();
        stdin.rewind().unwrap();
        let process = Process::spawn(&self.directory, &self.line, [&stdin, &stdout, &stderr]);
        (process, [stdout, stderr])
    }
}

/// Returns the name of a host's directory, which the log shows like a shell prompt.
fn prompt(directory: &Path) -> impl std::fmt::Display {
    directory.file_name().unwrap_or_default().display()
}
