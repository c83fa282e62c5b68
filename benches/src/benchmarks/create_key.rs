//! Benchmark `create`: the throughput and latency of CreateKey, compared with etcd's puts.
//!
//! **Question.** How do writes through Keyrum's log compare with puts through etcd's, under load and with one client?
//! Both have three members and share one disk.
//!
//! **Estimate.** A CreateKey's log entry has about 400 bytes, and a put's 300. Both systems batch waiting writes and
//! sync each batch once per member. With one client, a write needs an HTTP round trip and a sync on the leader, in
//! parallel with a TLS round trip and a sync on a follower. That is about the same as in etcd. With 64 clients, writes
//! share syncs and CPU time is the limit: about 60 µs per command over three processes, against etcd's 150 µs, so about
//! twice etcd's rate. Keys stay in memory and in snapshots, so the rate falls slowly as they accumulate.

use crate::benchmarks::encrypt::remove_dir;
use crate::client::KmsRequest;
use crate::cluster::{Cluster, THREE_NODES};
use crate::etcd::{self, EtcdCluster};
use crate::load::{CLIENTS, LoadClient};
use crate::report::Report;
use crate::row::{Row, Target, Unit};
use crate::turns::{self, MeasuredPids, Series};
use crate::{Failure, RunSettings};

/// The target: CreateKey's rate over three nodes, as a multiple of the fastest etcd's.
const TARGET_RATIO: f64 = 2.0;

/// The number of clients, and the nodes that they call.
#[derive(Clone, Copy)]
struct Workload {
    label: &'static str,
    clients: usize,
    /// Whether the clients are spread over all nodes. Otherwise they call the leader.
    is_spread: bool,
    /// How long one cluster is measured before the next takes its turn, as a multiple of `--seconds`.
    slices: f64,
}

const SPREAD: Workload = Workload { label: "64 clients over 3 nodes", clients: CLIENTS, is_spread: true, slices: 2.0 };
const ON_LEADER: Workload =
    Workload { label: "64 clients on the leader", clients: CLIENTS, is_spread: false, slices: 0.5 };
const SINGLE_CLIENT: Workload = Workload { label: "1 client", clients: 1, is_spread: false, slices: 0.25 };

/// The clusters that are compared, in the order of their indices.
struct Contestants<'a> {
    keyrum: Cluster,
    etcds: Vec<(&'a str, EtcdCluster)>,
    /// The last account that was used. An account holds at most 100,000 keys, so each client has its own.
    last_account: u64,
}

/// The series of one workload.
struct Outcome<'a> {
    keyrum: Series,
    /// The name and the series of the etcd with the highest rate.
    fastest_etcd: Option<(&'a str, Series)>,
}

impl<'a> Contestants<'a> {
    /// Connects a workload's clients to one contestant. Returns them with the processes whose CPU time is measured.
    async fn clients(
        &mut self,
        contestant: usize,
        workload: Workload,
    ) -> Result<(Vec<LoadClient>, MeasuredPids), Failure> {
        if let Some((_, etcd)) = contestant.checked_sub(1).and_then(|index| self.etcds.get(index)) {
            let etcd_clients = etcd.clients(workload.clients, workload.is_spread).await?;
            let clients = etcd_clients.into_iter().map(LoadClient::Etcd).collect();
            return Ok((clients, MeasuredPids::all(etcd.pids())));
        }

        let cluster = &self.keyrum;
        let leader = cluster.leader().await?;
        let mut clients = Vec::new();
        for node in cluster.nodes().iter().cycle().take(workload.clients) {
            self.last_account += 1;
            let node = if workload.is_spread { node } else { leader };
            clients.push(LoadClient::http(&node.api, request(self.last_account)).await?);
        }
        let pids = MeasuredPids { responding: vec![leader.pid], all: cluster.pids() };
        Ok((clients, pids))
    }

    /// Runs a workload on all contestants in turns.
    async fn measure(
        &mut self,
        workload: Workload,
        settings: &RunSettings,
        report: &mut Report,
    ) -> Result<Outcome<'a>, Failure> {
        let systems = ["CreateKey"].into_iter().chain(self.etcds.iter().map(|(name, _)| *name));
        let names: Vec<_> = systems.map(|name| format!("{name}, {}", workload.label)).collect();
        let seconds = settings.slice_seconds * workload.slices;
        let connect = async |contestant| self.clients(contestant, workload).await;
        let mut all = turns::compare(&names, seconds, report, connect).await?;

        let keyrum = all.remove(0);
        let theirs = self.etcds.iter().map(|(name, _)| *name).zip(all);
        let fastest_etcd = theirs.max_by(|(_, a), (_, b)| a.rate().total_cmp(&b.rate()));
        Ok(Outcome { keyrum, fastest_etcd })
    }
}

/// Encodes a CreateKey request in an account.
pub(crate) fn request(account: u64) -> Vec<u8> {
    let call = KmsRequest::new("CreateKey", r#"{"Description":"made by keyrum-benches"}"#);
    KmsRequest { account, ..call }.to_bytes()
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("create");
    let mut contestants =
        Contestants { keyrum: Cluster::up(settings, &dir.join("keyrum")).await?, etcds: Vec::new(), last_account: 0 };
    for (index, program) in settings.etcds.iter().enumerate() {
        let etcd = EtcdCluster::start(program, &dir.join(format!("etcd{index}")), None).await?;
        report.baseline(&program.name);
        contestants.etcds.push((&program.name, etcd));
    }

    for workload in [SPREAD, ON_LEADER, SINGLE_CLIENT] {
        let outcome = contestants.measure(workload, settings, report).await?;
        report_outcome(report, workload, outcome);
    }

    contestants.keyrum.stop().await?;
    drop(contestants.etcds);
    remove_dir(&dir);
    Ok(())
}

fn report_outcome(report: &mut Report, workload: Workload, Outcome { keyrum, fastest_etcd }: Outcome<'_>) {
    let label = &format!("CreateKey, {}", workload.label);
    let Some((etcd, baseline)) = fastest_etcd else {
        return report.skipped(label, &without_etcd(&keyrum));
    };

    let row = |name: &str, unit: Unit, value: fn(&Series) -> f64| {
        Row::new(&format!("{label}: {name}"), THREE_NODES, value(&keyrum), unit).against(etcd, value(&baseline))
    };
    if workload.clients == 1 {
        return report.row(row("p50", Unit::Milliseconds, |series| series.latency_ms(0.5)));
    }

    let rate = keyrum.rates_against(&baseline).row(label, THREE_NODES, etcd);
    if workload.is_spread {
        report.row(rate.with_target(Target::MinimumRatio(TARGET_RATIO)));
        report.row(row("CPU per request, all nodes", Unit::Microseconds, Series::total_cpu_us));
    } else {
        report.row(rate);
    }
    report.row(row("p99", Unit::Milliseconds, |series| series.latency_ms(0.99)));
}

/// Describes Keyrum's result when no etcd is installed to compare it with.
fn without_etcd(keyrum: &Series) -> String {
    format!(
        "{:.0}/s, p50 {:.3} ms, p99 {:.1} ms; no etcd to compare with: {}",
        keyrum.rate(),
        keyrum.latency_ms(0.5),
        keyrum.latency_ms(0.99),
        etcd::INSTALL
    )
}
