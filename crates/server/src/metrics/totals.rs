//! Sums a listener's request metrics over all operations and Regions, so that two points in time can be compared.

use prometheus::proto::MetricFamily;

use super::requests::{LATENCY_BUCKETS, RESULT_OK, RequestMetrics};

/// The errors that the cluster causes, as opposed to the client.
const SERVER_ERRORS: [&str; 5] = [
    "DependencyTimeoutException",
    "InternalFailure",
    "KMSInternalException",
    "KeyUnavailableException",
    "ServiceUnavailable",
];

/// The request counts and the latency histogram of a listener, since its start or over an interval.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestTotals {
    /// Requests that succeeded.
    pub succeeded: u64,
    /// Requests that were rejected because of the client.
    pub rejected: u64,
    /// Requests that failed because of the cluster.
    pub failed: u64,
    /// The number of requests in each bucket of [`LATENCY_BUCKETS`], and above the last bucket.
    latency_counts: [u64; LATENCY_BUCKETS.len() + 1],
}

impl RequestTotals {
    /// Reads the counters of a listener.
    pub fn read(metrics: &RequestMetrics) -> Self {
        let mut totals = Self::default();
        for family in metrics.gather_all_requests() {
            totals.add(&family);
        }
        totals
    }

    /// Adds the samples of one metric. A sample with a `result` label is a request count, and any other is a latency
    /// histogram.
    fn add(&mut self, family: &MetricFamily) {
        for metric in family.get_metric() {
            let labels = metric.get_label().iter();
            let mut results = labels.filter(|label| label.name() == "result").map(|label| label.value());
            if let Some(result) = results.next() {
                let counted = metric.get_counter().get_value() as u64;
                match result {
                    RESULT_OK => self.succeeded += counted,
                    name if SERVER_ERRORS.contains(&name) => self.failed += counted,
                    _ => self.rejected += counted,
                }
                continue;
            }
            let histogram = metric.get_histogram();
            // Prometheus buckets are cumulative, so subtract the previous bucket's count.
            let mut below = 0;
            for (count, bucket) in self.latency_counts.iter_mut().zip(histogram.get_bucket()) {
                *count += bucket.cumulative_count() - below;
                below = bucket.cumulative_count();
            }
            self.latency_counts[LATENCY_BUCKETS.len()] += histogram.get_sample_count() - below;
        }
    }

    /// Returns the totals of the interval since `previous` was read.
    pub fn since(&self, previous: &Self) -> Self {
        let latency_counts =
            std::array::from_fn(|nth| self.latency_counts[nth].saturating_sub(previous.latency_counts[nth]));
        Self {
            succeeded: self.succeeded.saturating_sub(previous.succeeded),
            rejected: self.rejected.saturating_sub(previous.rejected),
            failed: self.failed.saturating_sub(previous.failed),
            latency_counts,
        }
    }

    /// Estimates a latency quantile in milliseconds, such as p99 for 0.99, by linear interpolation within a bucket.
    /// Returns `None` if there are no requests.
    pub fn latency_quantile_ms(&self, quantile: f64) -> Option<f64> {
        let total: u64 = self.latency_counts.iter().sum();
        let mut remaining = total as f64 * quantile;
        // Latencies above the last bucket count as that bucket's upper bound.
        let last = LATENCY_BUCKETS[LATENCY_BUCKETS.len() - 1];
        let upper_bounds = LATENCY_BUCKETS.into_iter().chain([last]);
        let mut lower_bound = 0.0;
        for (upper_bound, count) in upper_bounds.zip(self.latency_counts) {
            let count = count as f64;
            if count > 0.0 && remaining <= count {
                return Some((lower_bound + (upper_bound - lower_bound) * remaining / count) * 1000.0);
            }
            remaining -= count;
            lower_bound = upper_bound;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::RequestTimer;
    use crate::protocol::model::Model;

    /// Catches requests that are counted twice or under the wrong result, and a quantile outside the measured
    /// latencies.
    #[test]
    fn requests_are_summed_by_result_and_latency() {
        let metrics = RequestMetrics::default();
        let record_request = |error| {
            let mut timer = RequestTimer::kms(&Model::get().operations()[0]);
            timer.set_region(&"us-east-1".parse().unwrap());
            metrics.record(&timer, error);
            if let Some(error @ "KMSInternalException") = error {
                metrics.faulted(&timer, error);
            }
        };
        record_request(None);
        let previous = RequestTotals::read(&metrics);
        for error in [None, None, Some("NotFoundException"), Some("KMSInternalException")] {
            record_request(error);
        }
        let since = RequestTotals::read(&metrics).since(&previous);
        assert_eq!((since.succeeded, since.rejected, since.failed), (2, 1, 1));
        assert_eq!(since.latency_counts.iter().sum::<u64>(), 4);
        // These requests ended immediately.
        assert!(since.latency_quantile_ms(0.99).unwrap() < 100.0, "{since:?}");
        assert_eq!(RequestTotals::default().latency_quantile_ms(0.5), None);
        // A request above the last bucket counts as that bucket's bound, 5 seconds.
        let mut slow = RequestTotals::default();
        slow.latency_counts[LATENCY_BUCKETS.len()] = 1;
        assert_eq!(slow.latency_quantile_ms(0.5), Some(5000.0));
    }
}
