//! Benchmark `endpoint`: the endpoint of `keyrum cluster up`, compared with endpoints that spread requests and with
//! HAProxy.
//!
//! **Question.** What does the endpoint gain by sending requests to the leader, where `keyrum endpoint` spreads them over
//! the nodes? How does the proxy itself compare with HAProxy, if that sends every request to the leader too? How long
//! does a failover through the endpoint take?
//!
//! **Estimate.** Two of three spread requests take a round trip from a follower to the leader, and smaller batches
//! share each one. Without that, the same cores serve about 1.3 times as many. The endpoint is a second HTTP server and
//! client on those cores, as HAProxy is, but it also records each call, so it is somewhat slower. Timers determine a
//! failover, which therefore takes as long as on a node's own port.

use std::path::Path;

use rustix::process::Signal;

use crate::benchmarks::encrypt::{self, remove_dir};
use crate::benchmarks::{create_key, failover};
use crate::client;
use crate::cluster::{Cluster, THREE_NODES, start_standalone_endpoint};
use crate::haproxy::{self, Haproxy};
use crate::load::{CLIENTS, LoadClient};
use crate::report::Report;
use crate::row::{Row, Target, Unit};
use crate::turns::{self, MeasuredPids, Series, format_list, median};
use crate::{Failure, RunSettings};

/// The target, as a multiple of the rate of an endpoint that spreads requests.
const SPREADING_TARGET: f64 = 1.2;

/// The target, as a share of HAProxy's rate.
const HAPROXY_TARGET: f64 = 1.0;

/// How many failovers of each kind are measured, each in a new cluster.
const FAILOVER_ROUNDS: usize = 5;

/// The requests that the clients repeat.
#[derive(Clone, Copy)]
enum Workload {
    /// Encrypt in this read mode.
    Encrypt(&'static str),
    CreateKey,
}

impl Workload {
    const ALL: [Self; 3] = [Self::Encrypt("lease"), Self::Encrypt("linearizable"), Self::CreateKey];

    /// Returns the label of the comparison with HAProxy.
    fn label(self) -> String {
        match self {
            Self::Encrypt(mode) => format!("Encrypt through the endpoint, {mode} reads"),
            Self::CreateKey => "CreateKey through the endpoint".to_owned(),
        }
    }

    fn spreading_label(self) -> String {
        match self {
            Self::Encrypt(mode) => format!("Endpoint vs. spreading: Encrypt, {mode} reads"),
            Self::CreateKey => "Endpoint vs. spreading: CreateKey".to_owned(),
        }
    }
}

/// A proxy in front of a cluster's nodes.
struct Contestant {
    name: &'static str,
    addr: String,
    pids: MeasuredPids,
    /// The ID of a key in the cluster.
    key: String,
}

impl Contestant {
    async fn new(name: &'static str, addr: &str, pid: u32, cluster: &Cluster) -> Result<Self, Failure> {
        let pids = MeasuredPids { responding: vec![pid], all: [cluster.pids(), vec![pid]].concat() };
        Ok(Self { name, addr: addr.to_owned(), pids, key: client::create_key(addr).await? })
    }
}

/// Runs a workload on the contestants in turns, and returns their series in that order. An account holds at most 100,000
/// keys, so each client has its own, after `last_account`.
async fn compare(
    settings: &RunSettings,
    workload: Workload,
    contestants: &[Contestant],
    last_account: &mut u64,
    report: &mut Report,
) -> Result<Vec<Series>, Failure> {
    let names =
        Vec::from_iter(contestants.iter().map(|contestant| format!("{} ({})", workload.label(), contestant.name)));
    let connect = async |index: usize| {
        let contestant = &contestants[index];
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            *last_account += 1;
            let request = match workload {
                Workload::Encrypt(mode) => encrypt::request(&contestant.key, mode),
                Workload::CreateKey => create_key::request(*last_account),
            };
            clients.push(LoadClient::http(&contestant.addr, request).await?);
        }
        Ok((clients, contestant.pids.clone()))
    };
    turns::compare(&names, settings.slice_seconds, report, connect).await
}

/// Compares a cluster's endpoint with `keyrum endpoint` in front of its nodes, and with HAProxy in front of its leader.
async fn compare_throughput(settings: &RunSettings, dir: &Path, report: &mut Report) -> Result<(), Failure> {
    let cluster = Cluster::up(settings, dir).await?;
    let leader = cluster.leader().await?;
    let (spreading, spreading_addr) = start_standalone_endpoint(settings, dir).await?;
    let haproxy = Haproxy::start(dir, leader).await?;

    let mut contestants = vec![
        Contestant::new("endpoint", &cluster.ready().endpoint, cluster.pid(), &cluster).await?,
        Contestant::new("`keyrum endpoint`", &spreading_addr, spreading.pid(), &cluster).await?,
    ];
    if let Some(haproxy) = &haproxy {
        report.baseline(&haproxy.name);
        contestants.push(Contestant::new("HAProxy", &haproxy.addr, haproxy.pid(), &cluster).await?);
    }

    let mut last_account = 0;
    for workload in Workload::ALL {
        let series = compare(settings, workload, &contestants, &mut last_account, report).await?;
        if haproxy.is_some() && cluster.leader().await?.pid != leader.pid {
            return Err(
                "the leader changed, so HAProxy called a follower; repeat the benchmark on an idle machine".into()
            );
        }

        let against = |index: usize, label: String, target: f64| {
            let row = series[0].rates_against(&series[index]).row(&label, THREE_NODES, contestants[index].name);
            row.with_target(Target::MinimumRatio(target))
        };
        report.row(against(1, workload.spreading_label(), SPREADING_TARGET));
        if haproxy.is_some() {
            report.row(against(2, workload.label(), HAPROXY_TARGET));
        } else {
            report.skipped(&workload.label(), &format!("HAProxy is not installed: {}", haproxy::INSTALL));
        }
    }

    drop(haproxy);
    spreading.stop().await?;
    cluster.stop().await
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("endpoint");
    compare_throughput(settings, &dir, report).await?;
    remove_dir(&dir);

    for (event, signal) in [("killed", Signal::KILL), ("paused", Signal::STOP)] {
        let mut times = Vec::new();
        for _ in 0..FAILOVER_ROUNDS {
            times.push(failover::keyrum_failover_ms(settings, &dir, signal, failover::Via::Endpoint, None).await?);
            remove_dir(&dir);
        }

        let label = &format!("Leader {event}: time to the next write through the endpoint");
        report.detail(format!("{label}: {} ms", format_list(&times)));
        report.row(Row::new(label, THREE_NODES, median(times), Unit::Milliseconds));
    }
    Ok(())
}
