//! Part `endpoint`: the endpoint of `keyrum cluster up`, compared with endpoints that spread requests and with HAProxy.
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

use crate::client;
use crate::cluster::{Cluster, THREE_NODES, start_standalone_endpoint};
use crate::haproxy::{self, Haproxy};
use crate::load::{CLIENTS, LoadClient};
use crate::parts::encrypt::{self, remove_dir};
use crate::parts::{create_key, failover};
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

    async fn endpoint(name: &'static str, cluster: &Cluster) -> Result<Self, Failure> {
        Self::new(name, &cluster.ready().endpoint, cluster.pid(), cluster).await
    }
}

/// HAProxy in front of the node that led a cluster when it started.
struct HaproxyOnLeader<'c> {
    haproxy: Haproxy,
    cluster: &'c Cluster,
    leader_pid: u32,
}

impl<'c> HaproxyOnLeader<'c> {
    /// Returns `None` if HAProxy is not installed.
    async fn start(cluster: &'c Cluster, dir: &Path) -> Result<Option<Self>, Failure> {
        let leader = cluster.leader().await?;
        Ok(Haproxy::start(dir, leader).await?.map(|haproxy| Self { haproxy, cluster, leader_pid: leader.pid }))
    }

    async fn contestant(&self, name: &'static str) -> Result<Contestant, Failure> {
        Contestant::new(name, &self.haproxy.addr, self.haproxy.pid(), self.cluster).await
    }

    async fn check_leader(&self) -> Result<(), Failure> {
        if self.cluster.leader().await?.pid != self.leader_pid {
            return Err("the leader changed, so HAProxy called a follower; repeat the part on an idle machine".into());
        }
        Ok(())
    }
}

/// Compares the endpoint's throughput with that of other proxies.
struct Throughput<'s> {
    settings: &'s RunSettings,
    endpoint: Contestant,
    /// The last account that was used. An account holds at most 100,000 keys, so each client has its own.
    last_account: u64,
}

impl Throughput<'_> {
    /// Runs a workload on the endpoint and on the others in turns, and returns their series in that order.
    async fn compare(
        &mut self,
        workload: Workload,
        others: &[Contestant],
        report: &mut Report,
    ) -> Result<Vec<Series>, Failure> {
        let contestants = Vec::from_iter([&self.endpoint].into_iter().chain(others));
        let names =
            Vec::from_iter(contestants.iter().map(|contestant| format!("{} ({})", workload.label(), contestant.name)));
        let last_account = &mut self.last_account;
        let connect = async |index: usize| {
            let contestant = contestants[index];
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
        turns::compare(&names, self.settings.slice_seconds, report, connect).await
    }

    /// Compares each workload with `keyrum endpoint` in front of the endpoint's own cluster, which runs in `dir`.
    async fn against_spreading(&mut self, cluster: &Cluster, dir: &Path, report: &mut Report) -> Result<(), Failure> {
        let (process, addr) = start_standalone_endpoint(self.settings, dir).await?;
        let others = [Contestant::new("`keyrum endpoint`", &addr, process.pid(), cluster).await?];
        for workload in Workload::ALL {
            let series = self.compare(workload, &others, report).await?;
            let row = series[0].rates_against(&series[1]).row(&workload.spreading_label(), THREE_NODES, others[0].name);
            report.row(row.with_target(Target::MinimumRatio(SPREADING_TARGET)));
        }
        process.stop().await
    }

    /// Compares each workload with HAProxy in front of the leader of the endpoint's own cluster. HAProxy's rate depends on
    /// the nodes behind it, so the packaged binary's cluster has its own HAProxy.
    async fn against_haproxy(&mut self, cluster: &Cluster, dir: &Path, report: &mut Report) -> Result<(), Failure> {
        let Some(baseline) = HaproxyOnLeader::start(cluster, dir).await? else {
            let reason = format!("HAProxy is not installed: {}", haproxy::INSTALL);
            Workload::ALL.iter().for_each(|workload| report.skipped(&workload.label(), &reason));
            return Ok(());
        };
        report.baseline(&baseline.haproxy.name);

        let mut others = vec![baseline.contestant("HAProxy").await?];
        let mut baselines = vec![baseline];
        let packaged = Cluster::up_packaged(self.settings, dir).await?;
        if let Some(packaged) = &packaged
            && let Some(baseline) = HaproxyOnLeader::start(packaged, &dir.join("packaged")).await?
        {
            others.push(Contestant::endpoint("packaged endpoint", packaged).await?);
            others.push(baseline.contestant("HAProxy with packaged nodes").await?);
            baselines.push(baseline);
        }

        for workload in Workload::ALL {
            let is_in_readme = matches!(workload, Workload::Encrypt("linearizable"));
            let series = self.compare(workload, if is_in_readme { &others } else { &others[..1] }, report).await?;
            for baseline in &baselines {
                baseline.check_leader().await?;
            }

            let rates = Vec::from_iter(series.chunks(2).map(|pair| pair[0].rates_against(&pair[1])));
            let row = rates[0].row(&workload.label(), THREE_NODES, others[0].name);
            let row = row.with_target(Target::MinimumRatio(HAPROXY_TARGET));
            report.row(if is_in_readme { row.in_readme(rates.get(1).map(|packaged| packaged.ratio())) } else { row });
        }

        if let Some(packaged) = packaged {
            packaged.stop().await?;
        }
        Ok(())
    }
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("endpoint");
    let cluster = Cluster::up(settings, &dir).await?;
    let endpoint = Contestant::endpoint("endpoint", &cluster).await?;
    let mut throughput = Throughput { settings, endpoint, last_account: 0 };

    throughput.against_spreading(&cluster, &dir, report).await?;
    throughput.against_haproxy(&cluster, &dir, report).await?;
    cluster.stop().await?;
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
