//! Counts a listener's requests, and measures their latency.
//!
//! The hot path takes two clock reads and a few atomic additions. Each Region has a table with one slot per operation,
//! which is filled on first use. On a busy two-core machine, recording costs 0.2 µs per request, compared with 17 µs
//! for a whole Encrypt request.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use keyrum_types::Region;
use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts};
use tokio::time::Instant;

use crate::ApiAction;
use crate::http::json_body_of;
use crate::protocol::model::{Model, OperationModel};

/// The upper bounds of the latency buckets, in seconds. They range from an Encrypt on an idle machine to a timeout.
pub(super) const LATENCY_BUCKETS: [f64; 14] =
    [0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];

/// The label for an operation or Region that does not exist.
const UNKNOWN: &str = "unknown";

/// The `result` label of a successful request.
pub(super) const RESULT_OK: &str = "ok";

/// The request counters and latency histograms of one listener.
pub struct RequestMetrics {
    count: IntCounterVec,
    faulted: IntCounterVec,
    latency: HistogramVec,
    regions: ArcSwap<Vec<Arc<RegionCache>>>,
}

/// The cached metrics of one Region, indexed by operation number.
struct RegionCache {
    region: Region,
    operations: Vec<OnceLock<SuccessMetrics>>,
}

/// The counter and histogram for the successful requests of one operation in one Region.
struct SuccessMetrics {
    count: IntCounter,
    latency: Histogram,
}

/// The start time and the metric labels of a request in progress.
pub struct RequestTimer {
    started: Instant,
    operation: &'static str,
    operation_number: Option<usize>,
    region: Option<Region>,
}

impl RequestTimer {
    /// Starts to time a request for any action.
    pub fn of(action: ApiAction) -> Self {
        match action {
            ApiAction::Kms(operation) => Self::kms(OperationModel::of(operation)),
            ApiAction::Sts(_) | ApiAction::Iam(_) | ApiAction::Tagging(_) => Self::other(action.name()),
        }
    }

    /// Starts to time a KMS request.
    pub fn kms(operation: &OperationModel) -> Self {
        Self { operation_number: Some(operation.number), ..Self::other(operation.name) }
    }

    /// Starts to time a request for a rare operation outside KMS. Its metrics are not cached.
    pub(crate) fn other(operation: &'static str) -> Self {
        Self { started: Instant::now(), operation, operation_number: None, region: None }
    }

    /// Starts to time a request whose operation is not known, or not known yet.
    pub fn unknown() -> Self {
        Self::other(UNKNOWN)
    }

    /// Sets the Region label. The Region must be one of the cluster's.
    pub fn set_region(&mut self, region: &Region) {
        self.region = Some(region.clone());
    }

    /// Sets the operation label.
    pub fn set_operation(&mut self, operation: &'static str) {
        self.operation = operation;
    }
}

impl Default for RequestMetrics {
    fn default() -> Self {
        let count = Opts::new(
            "keyrum_calls_total",
            "Number of requests that this endpoint or node has responded to. The `result` label is `ok` or the \
             error name. An unrecognized operation or Region is counted as `unknown`.",
        );
        let faulted = Opts::new(
            "keyrum_calls_faulted_total",
            "Number of requests in `keyrum_calls_total` whose response came from an injected fault instead of KMS.",
        );
        let latency = HistogramOpts::new(
            "keyrum_call_duration_seconds",
            "Latency of API requests in seconds, from the receipt of the complete request to the response.",
        )
        .buckets(LATENCY_BUCKETS.to_vec());

        // Creating a metric fails only for an invalid name or label.
        let infallible = "the metric's name and labels are valid constants";
        Self {
            count: IntCounterVec::new(count, &["operation", "region", "result"]).expect(infallible),
            faulted: IntCounterVec::new(faulted, &["operation", "region", "result"]).expect(infallible),
            latency: HistogramVec::new(latency, &["operation", "region"]).expect(infallible),
            regions: ArcSwap::default(),
        }
    }
}

impl RequestMetrics {
    /// Records a completed request, and returns its latency. `error` must be an error name defined in the code.
    pub fn record(&self, timer: &RequestTimer, error: Option<&str>) -> Duration {
        let duration = timer.started.elapsed();
        let seconds = duration.as_secs_f64();

        // Fast path: a successful KMS request uses its cached metrics. All other requests look up their labels below.
        if let (None, Some(region), Some(number)) = (error, &timer.region, timer.operation_number) {
            let cached = self.regions.load();
            if let Some(cached) = cached.iter().find(|cached| cached.region == *region)
                && let Some(slot) = cached.operations.get(number)
            {
                let success = slot.get_or_init(|| self.success_metrics(timer));
                success.latency.observe(seconds);
                success.count.inc();
                return duration;
            }
            drop(cached);
            self.cache_region(region);
        }

        let region = timer.region.as_ref().map_or(UNKNOWN, Region::as_str);
        // Requests for unknown operations are rejected immediately, and would distort the latency.
        if timer.operation != UNKNOWN {
            self.latency.with_label_values(&[timer.operation, region]).observe(seconds);
        }
        let result = error.unwrap_or(RESULT_OK);
        self.count.with_label_values(&[timer.operation, region, result]).inc();
        duration
    }

    /// Records a request that the proxy has completed, taking the error name from the response.
    pub fn record_response(&self, timer: &RequestTimer, response: &Response<Full<Bytes>>) {
        self.record(timer, error_of(response).as_deref());
    }

    /// Counts a request whose response came from an injected fault.
    pub fn faulted(&self, timer: &RequestTimer, error: &str) {
        let region = timer.region.as_ref().map_or(UNKNOWN, Region::as_str);
        let labels = [timer.operation, region, error];
        self.faulted.with_label_values(&labels).inc();
    }

    fn success_metrics(&self, timer: &RequestTimer) -> SuccessMetrics {
        let region = timer.region.as_ref().map_or(UNKNOWN, Region::as_str);
        SuccessMetrics {
            count: self.count.with_label_values(&[timer.operation, region, RESULT_OK]),
            latency: self.latency.with_label_values(&[timer.operation, region]),
        }
    }

    /// Adds a Region to the cache, unless it is already there.
    fn cache_region(&self, region: &Region) {
        self.regions.rcu(|regions| {
            let mut regions = Vec::clone(regions);
            if !regions.iter().any(|cached| cached.region == *region) {
                let operations = Model::get().operations().iter().map(|_| OnceLock::new());
                regions.push(Arc::new(RegionCache { region: region.clone(), operations: operations.collect() }));
            }
            regions
        });
    }

    /// Returns the metrics that cover every request exactly once, which excludes the counter of injected faults.
    pub(super) fn gather_all_requests(&self) -> Vec<MetricFamily> {
        [self.count.collect(), self.latency.collect()].concat()
    }

    pub(super) fn gather(&self) -> Vec<MetricFamily> {
        let mut families = self.count.collect();
        families.extend(self.faulted.collect());
        families.extend(self.latency.collect());
        families.retain(|family| !family.get_metric().is_empty());
        families
    }
}

/// Extracts the error name from the body of a KMS error, or of an STS error in XML or JSON.
fn error_name(body: &str) -> &str {
    let delimiters = [("\"__type\":\"", '"'), ("<Code>", '<'), ("\"Code\":\"", '"')];
    let mut names = delimiters.into_iter().filter_map(|(before, after)| {
        let (_, rest) = body.split_once(before)?;
        rest.split(after).next()
    });
    names.next().unwrap_or(UNKNOWN)
}

/// Returns the name of a response's error, or `None` if it is a success.
pub fn error_of(response: &Response<Full<Bytes>>) -> Option<String> {
    if response.status().is_success() {
        return None;
    }
    Some(error_name(&String::from_utf8_lossy(&json_body_of(response))).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::render;

    /// Catches a request that is lost, mislabelled or counted twice, on the cached or the uncached path.
    #[test]
    fn every_request_is_counted_once() {
        let metrics = RequestMetrics::default();
        let region: Region = "us-east-1".parse().unwrap();
        for operation in Model::get().operations() {
            for error in [None, None, Some("NotFoundException"), None] {
                let mut timer = RequestTimer::kms(operation);
                timer.set_region(&region);
                metrics.record(&timer, error);
            }
        }
        metrics.record(&RequestTimer::unknown(), Some("UnknownOperationException"));
        let certificate_expiry = Some(5);
        let page = render(&metrics, &[], &[], certificate_expiry);
        let expiry_line = "keyrum_certificate_expiry_timestamp_seconds{shown_to=\"callers\"} 5\n";
        assert!(page.contains(expiry_line), "{page}");
        for operation in Model::get().operations() {
            let labels = format!("operation=\"{}\",region=\"us-east-1\"", operation.name);
            for line in [
                format!("keyrum_calls_total{{{labels},result=\"ok\"}} 3\n"),
                format!("keyrum_calls_total{{{labels},result=\"NotFoundException\"}} 1\n"),
                format!("keyrum_call_duration_seconds_count{{{labels}}} 4\n"),
            ] {
                assert!(page.contains(&line), "{line}{page}");
            }
        }
        let unknown = "{operation=\"unknown\",region=\"unknown\",result=\"UnknownOperationException\"} 1\n";
        assert!(page.contains(unknown), "{page}");
    }
}
