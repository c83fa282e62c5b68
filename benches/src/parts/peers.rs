//! **Question.** How quick is `keyrum dev`, which replicates and syncs each change, beside programs that people take
//! for the same purpose and that keep keys in memory: moto's server and MiniStack?
//!
//! **Estimate.** Both are Python, one call at a time: 1 to 5 ms a call, so 200 to 1,000 a second. Keyrum's endpoint
//! passes a call on to a node in the same process: 50 us for an Encrypt, 200 us for a CreateKey on three nodes.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use crate::client::{self, Call};
use crate::cluster::Cluster;
use crate::load::Caller;
use crate::parts::encrypt::remove;
use crate::process::{Guarded, LOOK_EVERY};
use crate::report::{Report, Row, Verdict};
use crate::turns::{Series, TURNS, Watched};
use crate::{Failure, Setting, versions};

/// As many as a test suite that runs in parallel may have.
const CONNECTIONS: u64 = 16;

const PLAINTEXT_BYTES: usize = 1024;

/// How long a peer may take until it answers.
const START_LIMIT: Duration = Duration::from_secs(60);

/// How to get the others.
const INSTALL: &str = "pip install 'moto[server]' ministack cryptography";

/// Somebody who answers KMS calls.
struct Peer {
    name: &'static str,
    addr: String,
    pid: u32,
    /// Ended with this.
    process: Option<Guarded>,
    encrypt: Series,
    create: Series,
}

impl Peer {
    fn new(name: &'static str, addr: String, pid: u32, process: Option<Guarded>) -> Self {
        Self {
            name,
            addr,
            pid,
            process,
            encrypt: Series::new("Encrypt"),
            create: Series::new("CreateKey"),
        }
    }

    async fn turn(&mut self, turn: u64, seconds: f64) -> Result<(), Failure> {
        let watched = Watched {
            answering: vec![self.pid],
            all: vec![self.pid],
        };
        let key = client::create_key(&self.addr).await?;
        let body = serde_json::json!({
            "KeyId": key,
            "Plaintext": STANDARD.encode([7; PLAINTEXT_BYTES]),
        });
        let encrypt = self.callers("Encrypt", &body.to_string(), None).await?;
        self.encrypt.turn(encrypt, &watched, seconds).await?;
        // An account holds 100,000 keys at most, so every turn's callers have accounts of their own.
        let first = 1 + turn * CONNECTIONS;
        let create = self.callers("CreateKey", "{}", Some(first)).await?;
        self.create.turn(create, &watched, seconds).await
    }

    async fn callers(
        &self,
        operation: &str,
        body: &str,
        account: Option<u64>,
    ) -> Result<Vec<Caller>, Failure> {
        let mut callers = Vec::new();
        for at in 0..CONNECTIONS {
            let call = Call {
                account: account.map_or(client::ACCOUNT, |first| first + at),
                ..Call::new(operation, body)
            };
            callers.push(Caller::http(&self.addr, call.bytes()).await?);
        }
        Ok(callers)
    }
}

pub(crate) async fn run(setting: &Setting, report: &mut Report) -> Result<(), Failure> {
    let folder = setting.folder.join("peers");
    let cluster = Cluster::dev(setting, &folder, &["us-east-1", "eu-west-1"]).await?;
    let endpoint = cluster.ready().endpoint.clone();
    let mut peers = vec![Peer::new("keyrum dev", endpoint, cluster.pid(), None)];
    for (name, program) in [("moto", "moto_server"), ("MiniStack", "ministack")] {
        match start(name, program, &folder).await {
            Ok(peer) => {
                report.baseline(&versions::of_python_package(name, peer.pid));
                peers.push(peer);
            }
            Err(why) => report.skipped(name, &format!("{why}; install it with: {INSTALL}")),
        }
    }
    for turn in 0..TURNS as u64 {
        for peer in &mut peers {
            peer.turn(turn, setting.slice_seconds / 2.0).await?;
        }
    }
    let (ours, others) = peers.split_first().ok_or("nobody takes part")?;
    for other in others {
        for (what, us, them) in [
            ("Encrypt 1 KiB", &ours.encrypt, &other.encrypt),
            ("CreateKey", &ours.create, &other.create),
        ] {
            report.row(&Row {
                what: &format!(
                    "{what}, {CONNECTIONS} clients: `keyrum dev` vs. {}",
                    other.name
                ),
                group: "2 x 3 nodes in one process, fsynced; baseline in memory",
                target: "",
                figure: format!("{:.0}/s; {}: {:.0}/s", us.rate(), other.name, them.rate()),
                ratio: format!("{:.1}x", us.rate_against(them)),
                verdict: Verdict::Reference,
            });
        }
    }
    for peer in &peers {
        for series in [&peer.encrypt, &peer.create] {
            report.detail(format!("{}, {}", peer.name, series.line()));
        }
    }
    for process in peers.into_iter().filter_map(|peer| peer.process) {
        process.stop().await?;
    }
    cluster.stop().await?;
    remove(&folder);
    Ok(())
}

async fn start(name: &'static str, program: &str, folder: &Path) -> Result<Peer, Failure> {
    let port = TcpListener::bind("127.0.0.1:0").await?.local_addr()?.port();
    let log = File::create(folder.join(format!("{program}.log")))?;
    let mut command = Command::new(program);
    if program == "moto_server" {
        command.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
    }
    command
        .env("GATEWAY_PORT", port.to_string())
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    let mut process = Guarded::start(&mut command)?;
    let addr = format!("127.0.0.1:{port}");
    let deadline = Instant::now() + START_LIMIT;
    while let Err(error) = client::create_key(&addr).await {
        process.still_runs()?;
        if Instant::now() > deadline {
            return Err(format!("{program} does not respond: {error}").into());
        }
        sleep(LOOK_EVERY).await;
    }
    let pid = process.pid();
    Ok(Peer::new(name, addr, pid, Some(process)))
}
