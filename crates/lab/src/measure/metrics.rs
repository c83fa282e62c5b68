//! The names and definitions of the metrics.

use keyrum_types::similar_names;

/// The definition of one metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metric {
    /// The name in JSON and CSV files.
    pub name: &'static str,
    /// The name in tables and plots.
    pub label: &'static str,
    /// `%`, `ms`, or empty for a count.
    pub unit: &'static str,
    /// A sentence that defines the metric.
    pub description: &'static str,
}

impl Metric {
    /// Returns the metric with this name.
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        METRICS.iter().find(|metric| metric.name == name)
    }

    /// Returns the metric that a user has named, or an error that suggests similar names.
    pub fn parse(name: &str) -> Result<&'static Self, String> {
        Self::named(name).ok_or_else(|| {
            let names = METRICS.iter().map(|metric| metric.name);
            let mut similar = Vec::from_iter(names.clone().filter(|known| known.contains(name)).take(4));
            if similar.is_empty() {
                similar = similar_names(name, names);
            }
            match similar[..] {
                [] => format!("there is no metric {name:?}; docs/reference/lab.md lists them"),
                _ => format!("there is no metric {name:?}; did you mean {}?", similar.join(" or ")),
            }
        })
    }
}

const fn metric(name: &'static str, label: &'static str, unit: &'static str, description: &'static str) -> Metric {
    Metric { name, label, unit, description }
}

/// All metrics, in the order of their introduction, which CSV files keep.
pub const METRICS: [Metric; 50] = [
    metric(
        "availability_percent",
        "sub-second availability",
        "%",
        "The share of the clients' time that was spent on calls that KMS executed or rejected within one second.",
    ),
    metric(
        "read_availability_percent",
        "read availability",
        "%",
        "The share of the observed time in which reads and cryptographic calls were served within one second.",
    ),
    metric("p50_ms", "p50", "ms", "The median latency of the calls that KMS executed or rejected."),
    metric("p99_ms", "p99", "ms", "The 99th percentile of that latency."),
    metric("read_p50_ms", "read p50", "ms", "The median latency of the reads and cryptographic calls among them."),
    metric(
        "failover_ms",
        "mean failover",
        "ms",
        "The mean time from the start of a fault that deposed a leader until the Region had a new one.",
    ),
    metric(
        "leader_changes",
        "elections",
        "",
        "The number of elections after each Region's first one, even if the same node wins again.",
    ),
    metric(
        "stale_reads_percent",
        "stale reads",
        "%",
        "The share of reads that missed a write that had completed before they started.",
    ),
    metric(
        "stale_age_ms",
        "median stale age",
        "ms",
        "The median time from the completion of the missed write to the start of a stale read.",
    ),
    metric(
        "convergence_ms",
        "mean Creating or Updating",
        "ms",
        "The mean time for which a multi-Region key had a member in the state Creating or Updating, or no primary.",
    ),
    metric(
        "no_primary_ms",
        "mean no primary",
        "ms",
        "The mean time from one Region's stepping down as the primary to the next Region's stepping up.",
    ),
    metric(
        "longest_outage_ms",
        "longest outage",
        "ms",
        "The longest time for which a Region served no write, or no read, although clients were trying.",
    ),
    metric("max_ms", "max", "ms", "The highest latency of a call that KMS executed or rejected."),
    metric("failover_max_ms", "longest failover", "ms", "The longest failover."),
    metric("stale_age_max_ms", "oldest stale read", "ms", "The highest stale age."),
    metric(
        "convergence_max_ms",
        "longest Creating or Updating",
        "ms",
        "The longest time for which a multi-Region key had a member in the state Creating or Updating, or no primary.",
    ),
    metric(
        "no_primary_max_ms",
        "longest no primary",
        "ms",
        "The longest time for which a multi-Region key had no primary.",
    ),
    metric(
        "creating_p50_ms",
        "Creating p50",
        "ms",
        "The median time for which a multi-Region key had a replica in the state Creating.",
    ),
    metric(
        "creating_p99_ms",
        "Creating p99",
        "ms",
        "The 99th percentile of the time for which a multi-Region key had a replica in the state Creating.",
    ),
    metric(
        "updating_p50_ms",
        "Updating p50",
        "ms",
        "The median time for which a multi-Region key had a member in the state Updating.",
    ),
    metric(
        "updating_p99_ms",
        "Updating p99",
        "ms",
        "The 99th percentile of the time for which a multi-Region key had a member in the state Updating.",
    ),
    metric("no_primary_p50_ms", "no primary p50", "ms", "The median time for which a multi-Region key had no primary."),
    metric(
        "no_primary_p99_ms",
        "no primary p99",
        "ms",
        "The 99th percentile of the time for which a multi-Region key had no primary.",
    ),
    metric(
        "write_availability_percent",
        "write availability",
        "%",
        "The share of the observed time in which writes were served within one second.",
    ),
    metric("write_p50_ms", "write p50", "ms", "The median latency of the writes that KMS executed or rejected."),
    metric("write_p99_ms", "write p99", "ms", "The 99th percentile of the latency of those writes."),
    metric("read_p99_ms", "read p99", "ms", "The 99th percentile of the latency of reads and cryptographic calls."),
    metric(
        "write_outage_max_ms",
        "longest outage of writes",
        "ms",
        "The longest time for which a Region served no write.",
    ),
    metric(
        "read_outage_max_ms",
        "longest outage of reads",
        "ms",
        "The longest time for which a Region served no read.",
    ),
    metric(
        "write_unobserved_percent",
        "writes unobserved",
        "%",
        "The share of the time in which no call shows whether writes were served.",
    ),
    metric(
        "read_unobserved_percent",
        "reads unobserved",
        "%",
        "The share of the time in which no call shows whether reads were served.",
    ),
    metric("measured_ms", "measured time", "ms", "The time that the availabilities and the counts of calls cover."),
    metric("calls", "calls", "", "The number of calls. A call includes its retries."),
    metric(
        "failed_calls",
        "failed calls",
        "",
        "The number of calls that KMS neither executed nor rejected, even after their retries.",
    ),
    metric("failed_reads", "failed reads", "", "The number of reads and cryptographic calls among the failed calls."),
    metric("failed_writes", "failed writes", "", "The number of writes among the failed calls."),
    metric("retried_calls", "retried calls", "", "The number of calls that took more than one attempt."),
    metric(
        "rejected_calls",
        "rejected calls",
        "",
        "The number of calls that KMS rejected with an error such as DisabledException.",
    ),
    metric(
        "failure_max_ms",
        "slowest failure",
        "ms",
        "The longest time for which a client waited for a call that failed.",
    ),
    metric(
        "fault_read_failed_percent",
        "in-fault reads failed",
        "%",
        "The share of the reads during a fault of their Region that failed.",
    ),
    metric(
        "fault_write_failed_percent",
        "in-fault writes failed",
        "%",
        "The share of the writes during a fault of their Region that failed.",
    ),
    metric(
        "fault_read_p50_ms",
        "in-fault read p50",
        "ms",
        "The median latency of the reads during a fault of their Region.",
    ),
    metric(
        "fault_read_p99_ms",
        "in-fault read p99",
        "ms",
        "The 99th percentile of the latency of the reads during a fault of their Region.",
    ),
    metric(
        "fault_write_p50_ms",
        "in-fault write p50",
        "ms",
        "The median latency of the writes during a fault of their Region.",
    ),
    metric(
        "fault_write_p99_ms",
        "in-fault write p99",
        "ms",
        "The 99th percentile of the latency of the writes during a fault of their Region.",
    ),
    metric("calm_read_p50_ms", "calm read p50", "ms", "The median latency of the reads that no fault touched."),
    metric(
        "calm_read_p99_ms",
        "calm read p99",
        "ms",
        "The 99th percentile of the latency of the reads that no fault touched.",
    ),
    metric("calm_write_p50_ms", "calm write p50", "ms", "The median latency of the writes that no fault touched."),
    metric(
        "calm_write_p99_ms",
        "calm write p99",
        "ms",
        "The 99th percentile of the latency of the writes that no fault touched.",
    ),
    metric(
        "fault_wait_max_ms",
        "in-fault longest wait",
        "ms",
        "The longest wait for a call during a fault of its Region, even if the call then failed.",
    ),
];

/// Metrics that are shown together.
pub(crate) struct Topic {
    /// The words that say what the metrics cover.
    pub(crate) heading: &'static str,
    names: &'static [&'static str],
}

impl Topic {
    /// Returns the topic's metrics, in the order in which they are shown.
    pub(crate) fn metrics(&self) -> impl Iterator<Item = &'static Metric> {
        self.names.iter().filter_map(|name| Metric::named(name))
    }
}

/// All topics, in the order in which they are shown.
pub(crate) static TOPICS: [Topic; 9] = [
    Topic {
        heading: "Calls",
        names: &[
            "measured_ms",
            "calls",
            "failed_calls",
            "failed_reads",
            "failed_writes",
            "retried_calls",
            "rejected_calls",
            "failure_max_ms",
        ],
    },
    Topic {
        heading: "Outages, in which a Region served no client",
        names: &["write_outage_max_ms", "read_outage_max_ms", "longest_outage_ms"],
    },
    Topic {
        heading: "Failover, from a fault's start until a new leader",
        names: &["leader_changes", "failover_ms", "failover_max_ms"],
    },
    Topic {
        heading: "Availability over the whole run and all Regions",
        names: &[
            "availability_percent",
            "read_availability_percent",
            "write_availability_percent",
            "read_unobserved_percent",
            "write_unobserved_percent",
        ],
    },
    Topic {
        heading: "Latency during faults",
        names: &[
            "fault_wait_max_ms",
            "fault_read_p50_ms",
            "fault_read_p99_ms",
            "fault_write_p50_ms",
            "fault_write_p99_ms",
            "fault_read_failed_percent",
            "fault_write_failed_percent",
        ],
    },
    Topic {
        heading: "Latency without faults",
        names: &["calm_read_p50_ms", "calm_read_p99_ms", "calm_write_p50_ms", "calm_write_p99_ms"],
    },
    Topic {
        heading: "Latency over the whole run",
        names: &["p50_ms", "p99_ms", "max_ms", "read_p50_ms", "read_p99_ms", "write_p50_ms", "write_p99_ms"],
    },
    Topic {
        heading: "Stale reads, aged from the write that they missed",
        names: &["stale_reads_percent", "stale_age_ms", "stale_age_max_ms"],
    },
    Topic {
        heading: "Multi-Region keys",
        names: &[
            "convergence_ms",
            "convergence_max_ms",
            "no_primary_ms",
            "no_primary_p50_ms",
            "no_primary_p99_ms",
            "no_primary_max_ms",
            "creating_p50_ms",
            "creating_p99_ms",
            "updating_p50_ms",
            "updating_p99_ms",
        ],
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a metric that people never see because no topic lists it, and a misspelled name in a topic.
    #[test]
    fn every_metric_has_one_topic() {
        let mut listed = Vec::from_iter(TOPICS.iter().flat_map(|topic| topic.names).copied());
        let mut names = METRICS.map(|metric| metric.name);
        listed.sort_unstable();
        names.sort_unstable();
        assert_eq!(listed, names);
    }
}
