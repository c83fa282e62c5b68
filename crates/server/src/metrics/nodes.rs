//! The metrics that describe a node's status. They are collected when `/metrics` is scraped.

use std::time::Duration;

use keyrum_consensus::readiness::Cause;
use keyrum_consensus::{NodeStatus, Role};
use keyrum_runtime::BoxFuture;
use prometheus::core::Metric as _;
use prometheus::proto::{Counter, Metric, MetricType};
use prometheus::{Histogram, HistogramOpts};

use super::Families;

/// Provides the metrics of the nodes behind a listener.
pub trait NodeMetricsSource: Send + Sync + 'static {
    /// Returns the current metrics of the running nodes.
    fn nodes(&self) -> BoxFuture<'_, Vec<NodeMetrics>>;

    /// Returns the node's status if this is a node's own listener, or `None` if the listener may serve several nodes.
    fn own_status(&self) -> Option<NodeStatus> {
        None
    }
}

/// The measurements of one node.
pub struct NodeMetrics {
    /// The node's own view of its status.
    pub status: NodeStatus,
    /// The number of active faults on the node.
    pub faults: usize,
    /// The expiry time of the certificate that API clients see, in seconds since 1970. `None` if there is no
    /// certificate.
    pub api_certificate_expiry: Option<u64>,
    /// The node's disk usage and sync latency.
    pub disk: DiskMetrics,
}

/// The disk usage and sync latency of one node.
#[derive(Debug, Default, Clone)]
pub struct DiskMetrics {
    /// The size of the Raft log's files, in bytes.
    pub log_bytes: u64,
    /// The size of the event history's files, in bytes.
    pub history_bytes: u64,
    /// The size of the snapshot files, in bytes.
    pub snapshots_bytes: u64,
    /// The free space of the file system, if it is known.
    pub free_bytes: Option<u64>,
    /// The size of the file system, if it is known.
    pub total_bytes: Option<u64>,
    /// The latency of the log's syncs.
    pub syncs: SyncHistogram,
}

/// A histogram of the sync latency of a node's log. Clones share the same counts.
#[derive(Debug, Clone)]
pub struct SyncHistogram(Histogram);

pub(super) const CERTIFICATE_EXPIRY: (&str, &str) = (
    "keyrum_certificate_expiry_timestamp_seconds",
    "Expiry time of a TLS certificate, in Unix seconds. A series with the label `shown_to=callers` is for the \
     certificate that API clients see (`tls_cert`). A series without that label is for the certificate that the \
     node presents to other nodes.",
);

/// The label that distinguishes the certificate for API clients from the certificates between nodes.
pub(super) const API_CERTIFICATE_LABEL: (&str, &str) = ("shown_to", "callers");

const SYNC_DURATION: (&str, &str) =
    ("keyrum_log_sync_duration_seconds", "Time that the node's disk takes to sync Raft log entries, in seconds.");

/// The upper bounds of the sync latency buckets, in seconds. They range from a fast SSD to a disk that stalls its
/// Region.
const SYNC_BUCKETS: [f64; 12] = [0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0];

impl Default for SyncHistogram {
    fn default() -> Self {
        let options = HistogramOpts::new(SYNC_DURATION.0, SYNC_DURATION.1).buckets(SYNC_BUCKETS.to_vec());
        Self(Histogram::with_opts(options).expect("the histogram's name and buckets are valid constants"))
    }
}

impl SyncHistogram {
    /// Records the duration of one sync.
    pub fn observe(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }
}

/// Adds a node's readiness and the measurements behind it.
fn add_readiness(families: &mut Families, node: &NodeMetrics, node_labels: [(&str, &str); 2]) {
    let NodeMetrics { status, disk, .. } = node;
    let current = status.not_ready.as_ref().map(|why| why.cause);
    let name_and_help =
        ("keyrum_node_ready", "Whether the node is ready to serve requests: 1 if it is ready, otherwise 0.");
    families.gauge(name_and_help, &node_labels, current.is_none());
    for cause in Cause::ALL {
        let name_and_help = (
            "keyrum_node_not_ready",
            "Whether the node is not ready for the reason in the `cause` label: 1 if that is the current reason, \
             otherwise 0.",
        );
        let labels = [("cause", cause.name()), node_labels[0], node_labels[1]];
        families.gauge(name_and_help, &labels, current == Some(cause));
    }

    let name_and_help = (
        "keyrum_unreachable_voters",
        "Number of other voters in the node's Region that have not responded to it in time for 10 seconds.",
    );
    families.gauge(name_and_help, &node_labels, status.unreachable_voters().count() as u64);

    let name_and_help = (
        "keyrum_clock_skew_seconds",
        "Number of seconds by which the node's clock is ahead of the clocks of a majority of its Region's nodes. \
         The value is negative if the clock is behind.",
    );
    families.gauge(name_and_help, &node_labels, status.clock_skew_ms as f64 / 1000.0);

    let name_and_help = (
        "keyrum_log_oldest_unsynced_seconds",
        "Time for which the node's oldest unsynced Raft log entry or vote has been waiting for the disk, in seconds. \
         The value is 0 if no write is waiting.",
    );
    families.gauge(name_and_help, &node_labels, status.oldest_unsynced_ms as f64 / 1000.0);

    if let Some(now) = status.machine_clock {
        let name_and_help = ("keyrum_clock_timestamp_seconds", "System time of the node's machine, in Unix seconds.");
        families.gauge(name_and_help, &node_labels, now.0 as f64 / 1000.0);
    }

    if let Some((free, total)) = disk.free_bytes.zip(disk.total_bytes) {
        let name_and_help = ("keyrum_disk_free_bytes", "Free space on the file system that holds the node's data.");
        families.gauge(name_and_help, &node_labels, free);
        let name_and_help = ("keyrum_disk_size_bytes", "Size of the file system that holds the node's data.");
        families.gauge(name_and_help, &node_labels, total);
    }
}

/// Adds a node's role in its Raft group and its positions in the log.
fn add_raft_status(families: &mut Families, status: &NodeStatus, node_labels: [(&str, &str); 2]) {
    let mut gauge = |name, help, value: u64| families.gauge((name, help), &node_labels, value);
    gauge(
        "keyrum_node_up",
        "Whether the node is running as an active member of its Region: 1 if it is, or 0 if it has stopped itself, \
         for example after a disk error.",
        u64::from(status.stopped.is_none()),
    );
    gauge(
        "keyrum_leader",
        "Whether the node is its Region's Raft leader: 1 if it is the leader and has a quorum, otherwise 0.",
        u64::from(status.leads_quorum()),
    );
    gauge("keyrum_term", "The node's current Raft term.", status.term);
    gauge("keyrum_voters", "Number of voters in the node's current Raft configuration.", status.voters.len() as u64);

    gauge("keyrum_log_last_index", "Index of the last entry in the node's Raft log.", status.last_log.unwrap_or(0));
    gauge(
        "keyrum_log_committed_index",
        "Index of the last log entry that the node knows to be committed.",
        status.committed.unwrap_or(0),
    );
    gauge(
        "keyrum_log_applied_index",
        "Index of the last log entry that the node has applied.",
        status.applied.unwrap_or(0),
    );
    gauge(
        "keyrum_snapshot_index",
        "Index of the last log entry in the node's newest snapshot.",
        status.snapshot.unwrap_or(0),
    );

    gauge(
        "keyrum_proposals_pending",
        "Number of writes that the node has proposed and whose outcome is still pending.",
        status.proposing,
    );
}

/// Adds the sizes of a node's files and the extent of its event history.
fn add_storage(families: &mut Families, node: &NodeMetrics, node_labels: [(&str, &str); 2]) {
    let NodeMetrics { status, disk, .. } = node;
    let mut gauge = |name, help, value: u64| families.gauge((name, help), &node_labels, value);
    gauge("keyrum_log_size_bytes", "Size of the node's Raft log files.", disk.log_bytes);

    gauge(
        "keyrum_history_size_bytes",
        "Size of the node's event history files, which record the results of applied log entries.",
        disk.history_bytes,
    );
    let history = &status.history;
    gauge(
        "keyrum_history_index_size_bytes",
        "Size of the node's index of the event history, which the first filtered query creates.",
        history.index_bytes,
    );
    gauge(
        "keyrum_history_first_index",
        "Index of the first log entry in the node's event history. It rises when the history is trimmed.",
        history.ranges.first().map_or(0, |(first, _)| *first),
    );
    gauge(
        "keyrum_history_gap_entries",
        "Number of log entries in the gaps of the node's event history. It falls to 0 as the node fetches them from its peers, unless no peer has them.",
        history.covered_ranges().gaps().count(),
    );

    gauge("keyrum_snapshots_size_bytes", "Size of the node's snapshot files.", disk.snapshots_bytes);
}

/// Adds a node's injected faults and the problems that need an operator.
fn add_problems(families: &mut Families, node: &NodeMetrics, node_labels: [(&str, &str); 2]) {
    let status = &node.status;
    let mut gauge = |name, help, value: u64| families.gauge((name, help), &node_labels, value);
    gauge(
        "keyrum_faults_active",
        "Number of active faults that `keyrum fault` or an experiment has injected into the node.",
        node.faults as u64,
    );
    gauge(
        "keyrum_mutations_stopped",
        "Whether the node has suspended writes: 1 if it rejects writes because the states of the Region's nodes \
         differ and no majority has the same state, otherwise 0. `keyrum cluster status` shows the details.",
        u64::from(status.mutations_stopped.is_some()),
    );
    gauge(
        "keyrum_audit_failing",
        "Whether the node's audit trail is failing: 1 if the node cannot write audit records, otherwise 0. `keyrum \
         cluster status` shows the cause.",
        u64::from(status.audit_trouble.is_some()),
    );
    gauge(
        "keyrum_domain_key_trouble",
        "1 if the node has a problem with its domain key files, otherwise 0. The domain key encrypts the Region's key \
         material. `keyrum cluster status` shows the cause.",
        u64::from(status.keys_trouble.is_some()),
    );
}

/// Adds all metrics of one node.
pub(super) fn add_node(families: &mut Families, node: &NodeMetrics) {
    let NodeMetrics { status, disk, .. } = node;
    let id = status.node.to_string();
    let node_labels = [("node", &*id), ("region", &*status.region)];
    add_readiness(families, node, node_labels);
    add_raft_status(families, status, node_labels);
    add_storage(families, node, node_labels);
    add_problems(families, node, node_labels);
    if let Some(tls) = &status.tls {
        families.gauge(CERTIFICATE_EXPIRY, &node_labels, tls.presented.not_after);
    }
    if let Some(expiry) = node.api_certificate_expiry {
        let labels = [node_labels[0], node_labels[1], API_CERTIFICATE_LABEL];
        families.gauge(CERTIFICATE_EXPIRY, &labels, expiry);
    }
    let mut changes = Counter::default();
    changes.set_value(status.leader_changes as f64);
    let mut metric = Metric::default();
    metric.set_counter(changes);
    let name_and_help =
        ("keyrum_leader_changes_total", "Number of leader changes that the node has observed since it started.");
    families.add(MetricType::COUNTER, name_and_help, &node_labels, metric);

    let mut syncs = Metric::default();
    syncs.set_histogram(disk.syncs.0.metric().get_histogram().clone());
    families.add(MetricType::HISTOGRAM, SYNC_DURATION, &node_labels, syncs);

    for (state, count) in &status.keys_by_state {
        let labels = [node_labels[0], node_labels[1], ("state", state)];
        let name_and_help = ("keyrum_keys", "Number of keys in the Region across all accounts, by key state.");
        families.gauge(name_and_help, &labels, *count);
    }
    // Only the leader delivers messages, and knows how long they have waited.
    if status.role == Role::Leader {
        add_channels(families, status, node_labels);
    }
}

/// Adds the backlog of messages to each remote Region.
fn add_channels(families: &mut Families, status: &NodeStatus, node_labels: [(&str, &str); 2]) {
    for channel in &status.channels {
        let labels = [node_labels[0], node_labels[1], ("to", channel.to.as_str())];
        let name_and_help = (
            "keyrum_messages_waiting",
            "Number of replication messages that await delivery to the Region in the `to` label. Only the leader \
             reports this metric.",
        );
        families.gauge(name_and_help, &labels, channel.waiting);
        let name_and_help = (
            "keyrum_messages_oldest_seconds",
            "Age in seconds of the oldest replication message that is not yet delivered to the Region in the `to` \
             label, as observed by the current leader. The value is 0 if no message is waiting.",
        );
        let oldest_ms = if channel.waiting > 0 { channel.oldest_ms.unwrap_or(0) } else { 0 };
        families.gauge(name_and_help, &labels, oldest_ms as f64 / 1000.0);
    }
}
