//! Part `create`: the throughput and latency of CreateKey, compared with etcd's puts.
//!
//! **Question.** How do writes through Keyrum's log compare with puts through etcd's, under load and with one client?
//! Both have three members and share one disk.
//!
//! **Estimate.** A CreateKey's log entry has about 400 bytes, and a put's 300. Both systems batch waiting writes and
//! sync each batch once per member. With one client, a write needs an HTTP round trip and a sync on the leader, in
//! parallel with a TLS round trip and a sync on a follower. That is about the same as in etcd. With 64 clients, writes
//! share syncs and CPU time is the limit: about 60 µs per command over three processes, against etcd's 150 µs, so about
//! twice etcd's rate. Keys stay in memory and in snapshots, so the rate falls slowly as they accumulate.

use crate::client::KmsRequest;
use crate::cluster::{Cluster, THREE_NODES};
use crate::etcd::{self, EtcdCluster};
use crate::load::{CLIENTS, LoadClient};
use crate::parts::encrypt::remove_dir;
use crate::report::{Report, Row};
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

/// The clusters that are compared. Keyrum is contestant 0, followed by one cluster for each etcd version.
struct Contestants<'a> {
    keyrum: Cluster,
    etcds: Vec<(&'a str, EtcdCluster)>,
    /// The last account that was used. An account holds at most 100,000 keys, so each client has its own.
    last_account: u64,
}

impl<'a> Contestants<'a> {
    /// Connects a workload's clients to one contestant. Returns them with the processes whose CPU time is measured.
    async fn clients(
        &mut self,
        contestant: usize,
        workload: Workload,
    ) -> Result<(Vec<LoadClient>, MeasuredPids), Failure> {
        if let Some(index) = contestant.checked_sub(1) {
            let (_, etcd) = &self.etcds[index];
            let etcd_clients = etcd.clients(workload.clients, workload.is_spread).await?;
            let clients = etcd_clients.into_iter().map(LoadClient::Etcd).collect();
            return Ok((clients, MeasuredPids::all(etcd.pids())));
        }
        let leader = self.keyrum.leader().await?;
        let mut clients = Vec::new();
        for node in self.keyrum.nodes().iter().cycle().take(workload.clients) {
            self.last_account += 1;
            let node = if workload.is_spread { node } else { leader };
            clients.push(LoadClient::http(&node.api, request(self.last_account)).await?);
        }
        let pids = MeasuredPids { responding: vec![leader.pid], all: self.keyrum.pids() };
        Ok((clients, pids))
    }

    /// Runs a workload on all contestants in turns. Returns Keyrum's series, and the name and series of the etcd with
    /// the highest rate.
    async fn measure(
        &mut self,
        workload: Workload,
        settings: &RunSettings,
        report: &mut Report,
    ) -> Result<(Series, Option<(&'a str, Series)>), Failure> {
        let systems = ["CreateKey"].into_iter().chain(self.etcds.iter().map(|(name, _)| *name));
        let names: Vec<_> = systems.map(|name| format!("{name}, {}", workload.label)).collect();
        let seconds = settings.slice_seconds * workload.slices;
        let connect = async |contestant| self.clients(contestant, workload).await;
        let mut all = turns::compare(&names, seconds, report, connect).await?;
        let ours = all.remove(0);
        let theirs = self.etcds.iter().map(|(name, _)| *name).zip(all);
        let fastest = theirs.max_by(|(_, a), (_, b)| a.rate().total_cmp(&b.rate()));
        Ok((ours, fastest))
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
    type ReportRows = fn(&mut Report, &str, &Series, &str, &Series);
    let workloads: [(Workload, ReportRows); 3] =
        [(SPREAD, report_spread), (ON_LEADER, report_on_leader), (SINGLE_CLIENT, report_single_client)];
    for (workload, report_rows) in workloads {
        let label = format!("CreateKey, {}", workload.label);
        match contestants.measure(workload, settings, report).await? {
            (keyrum, Some((etcd, baseline))) => report_rows(report, &label, &keyrum, etcd, &baseline),
            (keyrum, None) => report.skipped(&label, &without_etcd(&keyrum)),
        }
    }
    contestants.keyrum.stop().await?;
    drop(contestants.etcds);
    remove_dir(&dir);
    Ok(())
}

fn report_spread(report: &mut Report, label: &str, keyrum: &Series, etcd: &str, baseline: &Series) {
    let rates = keyrum.rates_against(baseline);
    let ratio = rates.ratio();
    let row = Row { label, setup: THREE_NODES, result: rates.describe(etcd), ratio: format!("{ratio:.2}x") };
    let target = format!(">= {TARGET_RATIO}x etcd's puts");
    report.headline(&row, target, ratio / TARGET_RATIO);
    let (ours, theirs) = (keyrum.latency_ms(0.99), baseline.latency_ms(0.99));
    report.row(&Row {
        label: &format!("{label}: p99"),
        setup: THREE_NODES,
        result: format!("{ours:.1} ms; {etcd}: {theirs:.1} ms"),
        ratio: format!("{:.2}x", ours / theirs),
    });
    let (ours, theirs) = (keyrum.total_cpu_us(), baseline.total_cpu_us());
    report.row(&Row {
        label: &format!("{label}: CPU per request, all nodes"),
        setup: THREE_NODES,
        result: format!("{ours:.1} µs; {etcd}: {theirs:.1} µs"),
        ratio: format!("{:.2}x", ours / theirs),
    });
}

fn report_on_leader(report: &mut Report, label: &str, keyrum: &Series, etcd: &str, baseline: &Series) {
    let rates = keyrum.rates_against(baseline);
    let p99_ratio = keyrum.latency_ms(0.99) / baseline.latency_ms(0.99);
    let summary = |rate: f64, series: &Series| format!("{rate:.0}/s, p99 {:.1} ms", series.latency_ms(0.99));
    report.row(&Row {
        label,
        setup: THREE_NODES,
        result: format!("{}; {etcd}: {}", summary(rates.ours, keyrum), summary(rates.baseline, baseline)),
        ratio: format!("{:.2}x, p99 {p99_ratio:.2}x", rates.ratio()),
    });
}

fn report_single_client(report: &mut Report, label: &str, keyrum: &Series, etcd: &str, baseline: &Series) {
    let (ours, theirs) = (keyrum.latency_ms(0.5), baseline.latency_ms(0.5));
    report.row(&Row {
        label,
        setup: THREE_NODES,
        result: format!("p50 {ours:.3} ms; {etcd}: {theirs:.3} ms"),
        ratio: format!("{:.2}x", ours / theirs),
    });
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
