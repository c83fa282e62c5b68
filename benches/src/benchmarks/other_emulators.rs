//! Benchmark `peers`: the throughput of `keyrum dev`, compared with other KMS emulators.
//!
//! **Question.** How does `keyrum dev` compare with emulators that keep their keys in memory? By default it replicates
//! and syncs each write, and as a test's cluster it does neither.
//!
//! **Estimate.** moto and MiniStack handle one request at a time in Python. A request takes 1 to 5 ms, which makes
//! 200 to 1,000 per second. Keyrum's endpoint forwards a request to a node in the same process: 50 µs for an Encrypt,
//! and 200 µs for a CreateKey on three nodes.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use crate::arguments::EmulatorCommand;
use crate::benchmarks::encrypt::remove_dir;
use crate::client::{self, KmsRequest};
use crate::cluster::{Cluster, FIXTURE};
use crate::load::LoadClient;
use crate::process::{ChildGuard, POLL_INTERVAL};
use crate::report::Report;
use crate::row::Target;
use crate::turns::{self, MeasuredPids, Series};
use crate::{Failure, RunSettings, versions};

/// The number of clients, typical of a test suite that runs in parallel.
const CONNECTIONS: u64 = 16;

const PLAINTEXT_BYTES: usize = 1024;

/// How long an emulator may take to serve its first request.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The emulators that are measured if they are installed, in the syntax of `--emulator`.
const PYTHON_EMULATORS: [&str; 2] =
    ["moto=moto_server -H 127.0.0.1 -p $PORT", "MiniStack=GATEWAY_PORT=$PORT ministack"];

/// The command that installs them.
const INSTALL: &str = "pip install 'moto[server]' ministack cryptography";

/// The target for Encrypt and Decrypt on a test's cluster, as a multiple of the fastest other emulator's rate.
const TARGET_RATIO: f64 = 1.0;

/// The name and the setup of each cluster that a binary runs.
const CLUSTERS: [(&str, &str); 2] =
    [("a test's cluster", FIXTURE), ("`keyrum dev`", "2 x 3 nodes in one process, fsynced")];

#[derive(Clone, Copy, PartialEq)]
enum Workload {
    Encrypt,
    Decrypt,
    CreateKey,
}

impl Workload {
    /// Returns with how many of the fastest emulators the project's README compares the workload.
    fn rows_in_readme(self) -> usize {
        match self {
            Self::Encrypt => 3,
            Self::Decrypt | Self::CreateKey => 1,
        }
    }
}

const WORKLOADS: [(&str, Workload); 3] =
    [("Encrypt", Workload::Encrypt), ("Decrypt", Workload::Decrypt), ("CreateKey", Workload::CreateKey)];

/// A running KMS emulator.
struct Emulator {
    name: String,
    addr: String,
    pid: u32,
    /// The emulator's process. It is `None` for Keyrum, whose `Cluster` owns the process.
    process: Option<ChildGuard>,
    /// The last account that has created keys.
    last_account: u64,
}

impl Emulator {
    fn of_cluster(name: &str, cluster: &Cluster) -> Self {
        let addr = cluster.ready().endpoint.clone();
        Self { name: name.to_owned(), addr, pid: cluster.pid(), process: None, last_account: client::ACCOUNT }
    }

    async fn start(EmulatorCommand { name, command }: &EmulatorCommand, dir: &Path) -> Result<Self, Failure> {
        let addr = TcpListener::bind("127.0.0.1:0").await?.local_addr()?;
        let log_path = dir.join(format!("{}.log", addr.port()));
        let log = File::create(&log_path)?;
        // The emulator replaces the shell, so that its own CPU time is measured.
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("exec env {command}")]).env("PORT", addr.port().to_string());
        shell.current_dir(dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let mut process = ChildGuard::start(&mut shell)?;

        let addr = addr.to_string();
        let deadline = Instant::now() + START_TIMEOUT;
        while let Err(error) = client::create_key(&addr).await {
            if process.check_running().is_err() {
                let output = std::fs::read_to_string(&log_path)?;
                return Err(format!("{name} has exited: {}", output.lines().last().unwrap_or_default()).into());
            }
            if Instant::now() > deadline {
                return Err(format!("{name} does not respond at {addr}, which it gets in $PORT: {error}").into());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(Self { name: name.clone(), addr, pid: process.pid(), process: Some(process), last_account: client::ACCOUNT })
    }

    /// Connects the clients of one turn.
    async fn connect(&mut self, workload: Workload) -> Result<(Vec<LoadClient>, MeasuredPids), Failure> {
        let key = client::create_key(&self.addr).await?;
        let encrypt = json!({ "KeyId": key, "Plaintext": STANDARD.encode([7; PLAINTEXT_BYTES]) }).to_string();
        let encrypted = client::call_once(&self.addr, &KmsRequest::new("Encrypt", &encrypt)).await?;
        let decrypt = json!({ "CiphertextBlob": encrypted["CiphertextBlob"] }).to_string();

        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS {
            let request = match workload {
                Workload::Encrypt => KmsRequest::new("Encrypt", &encrypt),
                Workload::Decrypt => KmsRequest::new("Decrypt", &decrypt),
                Workload::CreateKey => {
                    // An account holds at most 100,000 keys, so each client of each turn has its own.
                    self.last_account += 1;
                    KmsRequest { account: self.last_account, ..KmsRequest::new("CreateKey", "{}") }
                }
            };
            clients.push(LoadClient::http(&self.addr, request.to_bytes()).await?);
        }
        Ok((clients, MeasuredPids::all(vec![self.pid])))
    }
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("peers");
    let mut clusters = Vec::from(start_clusters(settings, &dir).await?);
    if let Some(settings) = settings.for_packaged() {
        clusters.extend(start_clusters(&settings, &dir.join("packaged")).await?);
    }
    let names = ["", ", packaged"].into_iter().flat_map(|binary| CLUSTERS.map(|(name, _)| format!("{name}{binary}")));
    let mut emulators =
        Vec::from_iter(names.zip(&clusters).map(|(name, cluster)| Emulator::of_cluster(&name, cluster)));
    emulators.extend(start_others(settings, &dir, report).await?);

    for (label, workload) in WORKLOADS {
        let names = Vec::from_iter(emulators.iter().map(|emulator| format!("{}, {label}", emulator.name)));
        let connect = async |index: usize| emulators[index].connect(workload).await;
        let series = turns::compare(&names, settings.slice_seconds, report, connect).await?;

        let mut others = Vec::from_iter(emulators.iter().zip(&series).skip(clusters.len()));
        others.sort_by(|(_, a), (_, b)| b.rate().total_cmp(&a.rate()));
        report_workload(report, (label, workload), &series[..clusters.len()], &others);
    }

    for process in emulators.into_iter().filter_map(|emulator| emulator.process) {
        process.stop().await?;
    }
    for cluster in clusters {
        cluster.stop().await?;
    }
    remove_dir(&dir);
    Ok(())
}

/// Starts the [`CLUSTERS`].
async fn start_clusters(settings: &RunSettings, dir: &Path) -> Result<[Cluster; 2], Failure> {
    Ok([
        Cluster::fixture(settings, &dir.join("fixture"), &[]).await?,
        Cluster::dev(settings, dir, &["us-east-1", "eu-west-1"]).await?,
    ])
}

/// Compares each cluster with each other emulator, of which the fastest comes first. The README shows `keyrum dev`.
fn report_workload(
    report: &mut Report,
    (label, workload): (&str, Workload),
    ours: &[Series],
    others: &[(&Emulator, &Series)],
) {
    let (from_source, packaged) = ours.split_at(CLUSTERS.len());
    for (index, (name, setup)) in CLUSTERS.into_iter().enumerate() {
        let label = format!("{label} on {name}, {CONNECTIONS} clients");
        for (rank, (other, theirs)) in others.iter().enumerate() {
            let mut row = from_source[index].rates_against(theirs).row(&label, setup, &other.name);
            if let Some(packaged) = packaged.get(index) {
                row = row.with_packaged_ratio(packaged.rates_against(theirs).ratio());
            }

            if setup == FIXTURE && rank == 0 && workload != Workload::CreateKey {
                row = row.with_target(Target::MinimumRatio(TARGET_RATIO));
            }
            if setup != FIXTURE && rank < workload.rows_in_readme() {
                row = row.in_readme();
            }
            report.row(row);
        }
    }
}

/// Starts the other emulators. Only one that `--emulator` names has to be installed.
async fn start_others(settings: &RunSettings, dir: &Path, report: &mut Report) -> Result<Vec<Emulator>, Failure> {
    let mut emulators = Vec::new();
    for text in PYTHON_EMULATORS {
        let command = EmulatorCommand::parse(text)?;
        match Emulator::start(&command, dir).await {
            Ok(emulator) => {
                report.baseline(&versions::of_python_package(&emulator.name, emulator.pid));
                emulators.push(emulator);
            }
            Err(error) => report.skipped(&command.name, &format!("{error}; install it with: {INSTALL}")),
        }
    }

    for command in &settings.emulators {
        emulators.push(Emulator::start(command, dir).await?);
        report.baseline(&command.name);
    }
    Ok(emulators)
}
