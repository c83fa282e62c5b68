//! How many calls a listener answered, and how long they took.
//!
//! On a call's way are two looks at the clock and a few atomic additions: each Region has a table with a place
//! for each operation, filled when that is first called.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::FutureExt as _;
use http_body_util::{BodyExt as _, Full};
use hyper::Response;
use hyper::body::Bytes;
use keyrum_types::Region;
use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts};
use tokio::time::Instant;

use crate::model::{Model, Operation};

/// In seconds: from an Encrypt on an idle machine to what nobody waits for.
pub(super) const TIMES: [f64; 14] = [
    0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
];

/// What stands for an operation or a Region that a request names and nobody has.
const UNKNOWN: &str = "unknown";

/// The result of a call that did what it was for.
pub(super) const DONE: &str = "ok";

/// The calls that a listener answered.
pub struct Calls {
    count: IntCounterVec,
    faulted: IntCounterVec,
    time: HistogramVec,
    regions: ArcSwap<Vec<Arc<OfRegion>>>,
}

/// A Region's calls by the numbers of their operations.
struct OfRegion {
    region: Region,
    operations: Vec<OnceLock<Usual>>,
}

/// What is counted for a call that succeeds.
struct Usual {
    done: IntCounter,
    time: Histogram,
}

/// A call that is being answered.
pub(crate) struct Call {
    begun: Instant,
    operation: &'static str,
    number: Option<usize>,
    region: Option<Region>,
}

impl Call {
    /// An operation of KMS.
    pub(crate) fn kms(operation: &Operation) -> Self {
        Self {
            number: Some(operation.number),
            ..Self::other(operation.name)
        }
    }

    /// Any other, of which there are few.
    pub(crate) fn other(operation: &'static str) -> Self {
        Self {
            begun: Instant::now(),
            operation,
            number: None,
            region: None,
        }
    }

    /// One that names no operation of ours.
    pub(crate) fn unknown() -> Self {
        Self::other(UNKNOWN)
    }

    /// Notes for which of the cluster's Regions it is.
    pub(crate) fn is_for(&mut self, region: &Region) {
        self.region = Some(region.clone());
    }

    /// Notes its operation, once that is known.
    pub(crate) fn is(&mut self, operation: &'static str) {
        self.operation = operation;
    }
}

impl Calls {
    pub(crate) fn new() -> Self {
        let count = Opts::new(
            "keyrum_calls_total",
            "Number of requests that this endpoint or node has responded to. The `result` label is `ok` or the \
             error name. An unrecognized operation or Region is counted as `unknown`.",
        );
        let faulted = Opts::new(
            "keyrum_calls_faulted_total",
            "Number of requests in `keyrum_calls_total` whose response came from an injected fault instead of KMS.",
        );
        let time = HistogramOpts::new(
            "keyrum_call_duration_seconds",
            "Latency of API requests in seconds, from the receipt of the complete request to the response.",
        );
        let time = time.buckets(TIMES.to_vec());
        let right = "names and labels are constants, and a test makes one";
        Self {
            count: IntCounterVec::new(count, &["operation", "region", "result"]).expect(right),
            faulted: IntCounterVec::new(faulted, &["operation", "region", "result"]).expect(right),
            time: HistogramVec::new(time, &["operation", "region"]).expect(right),
            regions: ArcSwap::default(),
        }
    }

    /// Counts a call that is answered now, and tells how long it took; `error` is the name of what went wrong, one of
    /// ours.
    pub(crate) fn end(&self, call: &Call, error: Option<&str>) -> Duration {
        let duration = call.begun.elapsed();
        let took = duration.as_secs_f64();
        if let (None, Some(region), Some(number)) = (error, &call.region, call.number) {
            let known = self.regions.load();
            if let Some(known) = known.iter().find(|known| known.region == *region)
                && let Some(place) = known.operations.get(number)
            {
                let usual = place.get_or_init(|| self.usual(call));
                usual.time.observe(took);
                usual.done.inc();
                return duration;
            }
            drop(known);
            self.know(region);
        }
        let region = call.region.as_ref().map_or(UNKNOWN, Region::as_str);
        // What is not for us is refused at once, and would only make the others look quick.
        if call.operation != UNKNOWN {
            let time = self.time.with_label_values(&[call.operation, region]);
            time.observe(took);
        }
        let result = error.unwrap_or(DONE);
        let count = self
            .count
            .with_label_values(&[call.operation, region, result]);
        count.inc();
        duration
    }

    /// Counts a call by the answer that a node gave to a proxy, or the proxy itself.
    pub(crate) fn end_with(&self, call: &Call, answer: &Response<Full<Bytes>>) {
        self.end(call, error_of(answer).as_deref());
    }

    /// Counts a call that was not answered by KMS, but by a fault that somebody put in force.
    pub(crate) fn faulted(&self, call: &Call, error: &str) {
        let region = call.region.as_ref().map_or(UNKNOWN, Region::as_str);
        let labels = [call.operation, region, error];
        self.faulted.with_label_values(&labels).inc();
    }

    fn usual(&self, call: &Call) -> Usual {
        let region = call.region.as_ref().map_or(UNKNOWN, Region::as_str);
        Usual {
            done: self
                .count
                .with_label_values(&[call.operation, region, DONE]),
            time: self.time.with_label_values(&[call.operation, region]),
        }
    }

    fn know(&self, region: &Region) {
        self.regions.rcu(|regions| {
            let mut regions = Vec::clone(regions);
            if !regions.iter().any(|known| known.region == *region) {
                let operations = Model::get().operations().iter().map(|_| OnceLock::new());
                regions.push(Arc::new(OfRegion {
                    region: region.clone(),
                    operations: operations.collect(),
                }));
            }
            regions
        });
    }

    pub(super) fn gather(&self) -> Vec<MetricFamily> {
        let mut families = self.count.collect();
        families.extend(self.faulted.collect());
        families.extend(self.time.collect());
        families.retain(|family| !family.get_metric().is_empty());
        families
    }
}

/// The name of the error in a body of ours, of KMS or of STS in either form.
fn error_name(body: &str) -> &str {
    let marks = [
        ("\"__type\":\"", '"'),
        ("<Code>", '<'),
        ("\"Code\":\"", '"'),
    ];
    let mut names = marks.into_iter().filter_map(|(before, after)| {
        let (_, rest) = body.split_once(before)?;
        rest.split(after).next()
    });
    names.next().unwrap_or(UNKNOWN)
}

/// Returns the name of a response's error, or `None` if it is a success.
pub(crate) fn error_of(response: &Response<Full<Bytes>>) -> Option<String> {
    if response.status().is_success() {
        return None;
    }
    // All of it is there.
    let body = response.body().clone().collect().now_or_never();
    let body = body.map_or_else(Bytes::new, |Ok(body)| body.to_bytes());
    Some(error_name(&String::from_utf8_lossy(&body)).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::page;

    /// Catches a call that is lost, counted under another's name or counted twice, on either way.
    #[test]
    fn every_call_counts_once() {
        let calls = Calls::new();
        let region: Region = "us-east-1".parse().unwrap();
        for operation in Model::get().operations() {
            for error in [None, None, Some("NotFoundException"), None] {
                let mut call = Call::kms(operation);
                call.is_for(&region);
                calls.end(&call, error);
            }
        }
        calls.end(&Call::unknown(), Some("UnknownOperationException"));
        let page = page(&calls, &[], &[], Some(5));
        let ends = "keyrum_certificate_expiry_timestamp_seconds{shown_to=\"callers\"} 5\n";
        assert!(page.contains(ends), "{page}");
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
        let unknown =
            "{operation=\"unknown\",region=\"unknown\",result=\"UnknownOperationException\"} 1\n";
        assert!(page.contains(unknown), "{page}");
    }
}
