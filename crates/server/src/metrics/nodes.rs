//! What nodes tell of themselves when somebody looks at `/metrics`.

use std::time::Duration;

use keyrum_consensus::readiness::Cause;
use keyrum_consensus::{NodeStatus, Role};
use keyrum_runtime::BoxFuture;
use prometheus::core::Metric as _;
use prometheus::proto::{Counter, Metric, MetricType};
use prometheus::{Histogram, HistogramOpts};

use super::Families;

/// Knows the nodes behind a listener, and asks them.
pub trait Measured: Send + Sync + 'static {
    /// Those that run, as they are now.
    fn nodes(&self) -> BoxFuture<'_, Vec<NodeFigures>>;

    /// The one node behind the listener, as it sees itself; `None` if there may be several.
    fn own(&self) -> Option<NodeStatus> {
        None
    }
}

/// One node in figures.
pub struct NodeFigures {
    /// As it sees itself.
    pub status: NodeStatus,
    /// How many faults are in force there.
    pub faults: usize,
    /// When the certificate that it shows to callers ends, in seconds since 1970; `None` if it shows none.
    pub api_certificate_ends: Option<u64>,
    /// What it has on its disk.
    pub disk: DiskFigures,
}

/// What a node has on its disk.
#[derive(Debug, Default, Clone)]
pub struct DiskFigures {
    /// The log's files, in bytes.
    pub log_bytes: u64,
    /// Those of the history of events.
    pub history_bytes: u64,
    /// Those of snapshots.
    pub snapshots_bytes: u64,
    /// The free space of the file system, if it is known.
    pub free_bytes: Option<u64>,
    /// The size of the file system, if it is known.
    pub total_bytes: Option<u64>,
    /// How long syncs of the log took.
    pub syncs: SyncHistogram,
}

/// How long syncs of a node's log took. Clones count together.
#[derive(Debug, Clone)]
pub struct SyncHistogram(Histogram);

pub(super) const CERTIFICATE: (&str, &str) = (
    "keyrum_certificate_expiry_timestamp_seconds",
    "When a certificate ends, in seconds since 1970: the one that the node shows to other nodes, or to callers.",
);

/// What tells a certificate that callers are shown from those of nodes.
pub(super) const TO_CALLERS: (&str, &str) = ("shown_to", "callers");

const SYNCS: (&str, &str) = (
    "keyrum_log_sync_duration_seconds",
    "How long it took to make entries of the log durable on the node's disk.",
);

/// In seconds: from a good SSD to a disk that holds its Region up.
const SYNC_TIMES: [f64; 12] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0,
];

impl Default for SyncHistogram {
    fn default() -> Self {
        let options = HistogramOpts::new(SYNCS.0, SYNCS.1).buckets(SYNC_TIMES.to_vec());
        Self(Histogram::with_opts(options).expect("the name and the steps are constants"))
    }
}

impl SyncHistogram {
    /// Counts one.
    pub fn observe(&self, took: Duration) {
        self.0.observe(took.as_secs_f64());
    }
}

/// Adds a node's readiness and the measurements behind it.
fn add_readiness(families: &mut Families, node: &NodeFigures, own: [(&str, &str); 2]) {
    let NodeFigures { status, disk, .. } = node;
    let current = status.not_ready.as_ref().map(|why| why.cause);
    let about = ("keyrum_node_ready", "1 while the node can serve requests.");
    families.gauge(about, &own, current.is_none());
    for cause in Cause::ALL {
        let about = (
            "keyrum_node_not_ready",
            "1 for the cause for which the node is not ready.",
        );
        let labels = [("cause", cause.name()), own[0], own[1]];
        families.gauge(about, &labels, current == Some(cause));
    }
    let about = (
        "keyrum_clock_skew_seconds",
        "How far the node's clock is ahead of its Region's majority; negative if it is behind.",
    );
    families.gauge(about, &own, status.clock_skew_ms as f64 / 1000.0);
    if let Some(now) = status.machine_clock {
        let about = (
            "keyrum_clock_timestamp_seconds",
            "The clock of the node's machine, in seconds since 1970.",
        );
        families.gauge(about, &own, now.0 as f64 / 1000.0);
    }
    if let Some((free, total)) = disk.free_bytes.zip(disk.total_bytes) {
        let about = (
            "keyrum_disk_free_bytes",
            "Free space of the file system that holds the node's data.",
        );
        families.gauge(about, &own, free);
        let about = (
            "keyrum_disk_size_bytes",
            "Size of the file system that holds the node's data.",
        );
        families.gauge(about, &own, total);
    }
}

/// Adds a node's figures.
pub(super) fn tell(families: &mut Families, node: &NodeFigures) {
    let NodeFigures {
        status,
        faults,
        api_certificate_ends,
        disk,
    } = node;
    let id = status.node.to_string();
    let own = [("node", &*id), ("region", &*status.region)];
    add_readiness(families, node, own);
    let mut gauge = |name, help, value: f64| families.gauge((name, help), &own, value);
    let number = |value: u64| value as f64;
    let whether = |value: bool| f64::from(u8::from(value));
    let index = |value: Option<u64>| number(value.unwrap_or(0));

    gauge(
        "keyrum_node_up",
        "1 while the node takes part in its Region, 0 once it has stopped by itself.",
        whether(status.stopped.is_none()),
    );
    gauge(
        "keyrum_leader",
        "1 while the node leads its Region and a quorum follows it.",
        whether(status.leads_quorum()),
    );
    gauge(
        "keyrum_term",
        "The term that the node is in; each election begins another.",
        number(status.term),
    );
    gauge(
        "keyrum_voters",
        "How many nodes of the Region have a vote, as the node knows.",
        number(status.voters.len() as u64),
    );
    gauge(
        "keyrum_log_last_index",
        "Where the node's log ends.",
        index(status.last_log),
    );
    gauge(
        "keyrum_log_committed_index",
        "The last entry that the node knows to be on a majority's disks.",
        index(status.committed),
    );
    gauge(
        "keyrum_log_applied_index",
        "The last entry that the node has carried out.",
        index(status.applied),
    );
    gauge(
        "keyrum_snapshot_index",
        "The last entry in the node's newest snapshot.",
        index(status.snapshot),
    );
    gauge(
        "keyrum_proposals_pending",
        "Changes that were proposed at the node and have no outcome yet.",
        number(status.proposing),
    );
    gauge(
        "keyrum_log_size_bytes",
        "Size of the log's files.",
        number(disk.log_bytes),
    );
    gauge(
        "keyrum_history_size_bytes",
        "Size of the files with the history of events.",
        number(disk.history_bytes),
    );
    gauge(
        "keyrum_snapshots_size_bytes",
        "Size of the snapshots' files.",
        number(disk.snapshots_bytes),
    );
    gauge(
        "keyrum_faults_active",
        "Faults that `keyrum fault` or an experiment has put into the node.",
        number(*faults as u64),
    );
    gauge(
        "keyrum_mutations_stopped",
        "1 while the node refuses changes because replicas differ and no majority can judge.",
        whether(status.mutations_stopped.is_some()),
    );
    gauge(
        "keyrum_audit_failing",
        "1 while the node cannot write audit records.",
        whether(status.audit_trouble.is_some()),
    );
    gauge(
        "keyrum_domain_key_trouble",
        "1 while something is wrong with the files of the Region's domain key.",
        whether(status.keys_trouble.is_some()),
    );
    if let Some(tls) = &status.tls {
        gauge(CERTIFICATE.0, CERTIFICATE.1, number(tls.shown.not_after));
    }
    if let Some(ends) = api_certificate_ends {
        let labels = [own[0], own[1], TO_CALLERS];
        families.gauge(CERTIFICATE, &labels, *ends);
    }
    let mut changes = Counter::default();
    changes.set_value(number(status.leader_changes));
    let mut metric = Metric::default();
    metric.set_counter(changes);
    let about = (
        "keyrum_leader_changes_total",
        "How often another leader became known to the node since its start.",
    );
    families.add(MetricType::COUNTER, about, &own, metric);

    let mut syncs = Metric::default();
    syncs.set_histogram(disk.syncs.0.metric().get_histogram().clone());
    families.add(MetricType::HISTOGRAM, SYNCS, &own, syncs);

    for (state, count) in &status.keys_by_state {
        let labels = [own[0], own[1], ("state", state)];
        let about = ("keyrum_keys", "Keys of all accounts, by state.");
        families.gauge(about, &labels, *count);
    }
    // Only the leader carries them, and knows since when.
    for channel in &status.channels {
        if status.role != Role::Leader {
            break;
        }
        let labels = [own[0], own[1], ("to", channel.to.as_str())];
        let about = (
            "keyrum_messages_waiting",
            "Messages that wait to be delivered to another Region; told by the leader.",
        );
        families.gauge(about, &labels, channel.waiting);
        let about = (
            "keyrum_messages_oldest_seconds",
            "For how long the oldest of them has been seen to wait; 0 if none does.",
        );
        let oldest = channel.oldest_ms.filter(|_| channel.waiting > 0);
        families.gauge(about, &labels, oldest.unwrap_or(0) as f64 / 1000.0);
    }
}
