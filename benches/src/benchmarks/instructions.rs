//! Benchmark `work`: the instructions, allocations and system calls per request.
//!
//! **Question.** How much work does each kind of request cause, compared with the bare server? Rates vary by 25 %
//! between runs, which hides a gain of 3 %. Counts show it.
//!
//! **Estimate.** The bare server needs about 15,000 instructions and two system calls. An Encrypt takes twice as many
//! instructions, and a CreateKey ten times as many over three nodes. CBOR should add at most a quarter to an Encrypt.
//!
//! The servers run under callgrind. The clients send their requests in rounds, and each round waits for all responses,
//! so that the servers form the same batches in every repetition. A node takes no snapshot during so few writes.

use std::path::PathBuf;

use tokio::task::JoinSet;

use crate::bare_server::BareServer;
use crate::benchmarks::security_overhead::SecuredCluster;
use crate::benchmarks::{create_key, encrypt};
use crate::callgrind::{self, Callgrind, Counts};
use crate::client;
use crate::cluster::{Cluster, THREE_NODES};
use crate::load::{CLIENTS, LoadClient};
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::turns::{maximum, median};
use crate::{Failure, RunSettings, binary};

/// How many times each load is counted.
const REPETITIONS: usize = 3;

/// Under callgrind, a node can pause for longer than the default election timeout.
const SLOW_NODES: &str = "election_timeout = \"10s\"\n";

/// One kind of request, and the processes whose work is counted.
struct Load<'a> {
    /// The start of the names of the profiles.
    name: &'a str,
    label: &'a str,
    pids: Vec<u32>,
    /// The address and the encoded request of each client.
    clients: Vec<(&'a str, Vec<u8>)>,
    rounds: usize,
}

impl<'a> Load<'a> {
    /// Returns a load in which all clients send the same read.
    fn read(name: &'a str, label: &'a str, pids: Vec<u32>, client: (&'a str, Vec<u8>)) -> Self {
        Self { name, label, pids, clients: vec![client; CLIENTS], rounds: 100 }
    }
}

/// Counts loads and reports them.
struct Counter<'a> {
    callgrind: Callgrind,
    report: &'a mut Report,
    /// The directory that keeps the last profile of each load and process.
    profiles: PathBuf,
    /// The instructions per request of the first load.
    baseline: Option<f64>,
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("work");
    std::fs::create_dir_all(&dir)?;
    let Some(callgrind) = Callgrind::find(&dir) else {
        let reason = format!("Valgrind is not installed: {}", callgrind::INSTALL);
        report.skipped("Instructions per request", &reason);
        return Ok(());
    };
    report.baseline(&callgrind.name);
    let settings = &RunSettings { launcher: callgrind.launcher(), ..settings.clone() };
    let profiles = binary::repository().join("target/callgrind");
    std::fs::create_dir_all(&profiles)?;
    let mut counter = Counter { callgrind, report, profiles, baseline: None };

    let cluster = Cluster::up_with_config(settings, &dir.join("open"), SLOW_NODES).await?;
    let leader = cluster.leader().await?;
    let key = client::create_key(&leader.api).await?;
    let bare = BareServer::start(settings, &dir.join("bare.log")).await?;
    let lease = encrypt::request(&key, "lease");
    let creators = cluster.nodes().iter().cycle().zip(1..=CLIENTS as u64);
    let loads = [
        Load::read("bare", "Bare server", vec![bare.pid()], (bare.addr(), lease.clone())),
        Load::read("lease", "Encrypt, lease reads, on the leader", vec![leader.pid], (&leader.api, lease.clone())),
        Load::read(
            "cbor",
            "Encrypt in CBOR, lease reads, on the leader",
            vec![leader.pid],
            (&leader.api, encrypt::cbor_request(&key, "lease")),
        ),
        Load::read(
            "linearizable",
            "Encrypt, linearizable reads, on all nodes",
            cluster.pids(),
            (&leader.api, encrypt::request(&key, "linearizable")),
        ),
        Load::read(
            "endpoint",
            "Encrypt through the endpoint, in the proxy",
            vec![cluster.pid()],
            (&cluster.ready().endpoint, lease),
        ),
        Load {
            name: "create",
            label: "CreateKey over 3 nodes, on all nodes",
            pids: cluster.pids(),
            clients: creators.map(|(node, account)| (node.api.as_str(), create_key::request(account))).collect(),
            rounds: 30,
        },
    ];
    for load in loads {
        counter.count(load).await?;
    }
    cluster.kill().await?;

    let secured = SecuredCluster::up(settings, &dir.join("guarded"), SLOW_NODES).await?;
    let load = Load::read(
        "guarded",
        "Encrypt with signature, policy, grant and audit record, on the leader",
        vec![secured.leader.pid],
        (&secured.leader.api, secured.request()?),
    );
    counter.count(load).await?;
    secured.cluster.kill().await?;
    encrypt::remove_dir(&dir);
    Ok(())
}

impl Counter<'_> {
    /// Counts a load several times, and reports the medians.
    async fn count(&mut self, load: Load<'_>) -> Result<(), Failure> {
        let mut clients = Vec::new();
        for (addr, request) in &load.clients {
            clients.push(LoadClient::http(addr, request.clone()).await?);
        }
        // Fill the caches and connection pools.
        clients = send_rounds(clients, load.rounds / 5).await?;
        let mut repetitions = Vec::new();
        for _ in 0..REPETITIONS {
            self.callgrind.reset(&load.pids).await?;
            clients = send_rounds(clients, load.rounds).await?;
            let (counts, profiles) = self.callgrind.read(&load.pids).await?;
            repetitions.push(counts);
            for (number, profile) in (1..).zip(profiles) {
                let file = format!("{}.{number}", load.name);
                std::fs::write(self.profiles.join(file), profile)?;
            }
        }

        let requests = (load.rounds * clients.len()) as f64;
        let per_request = |count: fn(&Counts) -> u64| -> Vec<f64> {
            let counts = repetitions.iter().map(count);
            counts.map(|count| count as f64 / requests).collect()
        };
        let each = per_request(|counts| counts.instructions);
        let instructions = median(each.clone());
        let deviations = each.iter().map(|one| (one / instructions - 1.0).abs());
        let deviation = 100.0 * maximum(&Vec::from_iter(deviations));

        let setup = if load.name == "bare" { "" } else { THREE_NODES };
        let mut row = Row::new(&format!("{}: instructions", load.label), setup, instructions, Unit::Count)
            .against("bare server", *self.baseline.get_or_insert(instructions))
            .with("deviation", deviation, Unit::Percent)
            .with("system calls", median(per_request(|counts| counts.system_calls)), Unit::Count);
        match median(per_request(|counts| counts.allocations)) {
            0.0 => self.report.skipped(&format!("{}: allocations", load.label), "the binary is stripped"),
            count => row = row.with("allocations", count, Unit::Count),
        }
        self.report.row(row);
        Ok(())
    }
}

/// Lets all clients send one request at once and waits for their responses, `rounds` times. Returns the clients.
async fn send_rounds(mut clients: Vec<LoadClient>, rounds: usize) -> Result<Vec<LoadClient>, Failure> {
    for _ in 0..rounds {
        let call = |mut client: LoadClient| async { client.call().await.map(|()| client) };
        let calls: JoinSet<_> = clients.into_iter().map(call).collect();
        clients = calls.join_all().await.into_iter().collect::<Result<_, _>>()?;
    }
    Ok(clients)
}
