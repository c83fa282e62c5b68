//! Serves `GET /metrics` in the Prometheus text format.
//!
//! A listener counts its own requests and reports its process's resource usage. It collects node metrics only when it
//! is scraped. The proxy counts the requests that it forwards by their responses, and also exports each node's status
//! metrics. It omits the nodes' own request counters, so that no request is counted twice.
//!
//! Labels contain only the cluster's Regions, node ids and names defined in the code, never a key, alias or account. An
//! unknown Region or operation is counted as `unknown`, so clients cannot create new time series.

mod nodes;
mod requests;
mod totals;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use keyrum_types::Region;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Registry, TextEncoder};

pub use nodes::{DiskMetrics, NodeMetrics, NodeMetricsSource, SyncHistogram};
pub use requests::{RequestMetrics, RequestTimer, error_of};
pub use totals::RequestTotals;

/// The content type of the response. Source: the exposition formats of Prometheus, "Text-based format".
const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// The metrics of this process, which the `prometheus` crate collects only on Linux.
static PROCESS: LazyLock<Registry> = LazyLock::new(|| {
    let registry = Registry::new();
    #[cfg(target_os = "linux")]
    {
        let collector = prometheus::process_collector::ProcessCollector::for_self();
        // This cannot fail, because the registry is empty.
        let _ = registry.register(Box::new(collector));
    }
    registry
});

/// The metric families of one response, sorted by name.
#[derive(Default)]
pub(crate) struct Families(BTreeMap<&'static str, MetricFamily>);

impl Families {
    fn add(
        &mut self,
        kind: MetricType,
        (name, help): (&'static str, &'static str),
        labels: &[(&str, &str)],
        mut metric: Metric,
    ) {
        let pair = |(name, value): &(&str, &str)| {
            let mut pair = LabelPair::default();
            pair.set_name((*name).to_owned());
            pair.set_value((*value).to_owned());
            pair
        };
        metric.set_label(labels.iter().map(pair).collect());
        let family = self.0.entry(name).or_insert_with(|| {
            let mut family = MetricFamily::default();
            family.set_name(name.to_owned());
            family.set_help(help.to_owned());
            family.set_field_type(kind);
            family
        });
        family.mut_metric().push(metric);
    }

    fn gauge(&mut self, name_and_help: (&'static str, &'static str), labels: &[(&str, &str)], value: impl SampleValue) {
        let mut gauge = Gauge::default();
        gauge.set_value(value.to_f64());
        self.add(MetricType::GAUGE, name_and_help, labels, Metric::from_gauge(gauge));
    }
}

/// Converts a value to a Prometheus sample. Integers above 2^53 are rounded, but no log index or file size gets that
/// large.
trait SampleValue {
    fn to_f64(self) -> f64;
}

impl SampleValue for f64 {
    fn to_f64(self) -> f64 {
        self
    }
}

impl SampleValue for u64 {
    fn to_f64(self) -> f64 {
        self as f64
    }
}

impl SampleValue for bool {
    fn to_f64(self) -> f64 {
        f64::from(u8::from(self))
    }
}

/// Returns a listener's metrics as text, including those of `nodes`. `certificate_expiry` is for a proxy's own
/// certificate.
pub fn render(
    request_metrics: &RequestMetrics,
    regions: &[Region],
    nodes: &[NodeMetrics],
    certificate_expiry: Option<u64>,
) -> String {
    let mut families = Families::default();
    if let Some(certificate_expiry) = certificate_expiry {
        families.gauge(nodes::CERTIFICATE_EXPIRY, &[nodes::API_CERTIFICATE_LABEL], certificate_expiry);
    }
    for region in regions {
        let name_and_help = (
            "keyrum_region_info",
            "The Regions that this endpoint or node serves, with one series for each Region. The value is always 1, \
             even if none of the Region's nodes responds.",
        );
        families.gauge(name_and_help, &[("region", region.as_str())], 1_u64);
    }
    for node in nodes {
        nodes::add_node(&mut families, node);
    }

    let version = [("version", env!("CARGO_PKG_VERSION"))];
    let name_and_help = ("keyrum_build_info", "The version of Keyrum, in the `version` label. The value is always 1.");
    families.gauge(name_and_help, &version, 1_u64);

    let name_and_help = (
        "keyrum_output_dropped_messages_total",
        "Number of log messages that this process has dropped, because its standard error or standard output did not \
         accept them in time.",
    );
    let mut dropped = Counter::default();
    dropped.set_value(keyrum_runtime::stdio::dropped_messages().to_f64());
    let mut metric = Metric::default();
    metric.set_counter(dropped);
    families.add(MetricType::COUNTER, name_and_help, &[], metric);

    let mut all: Vec<_> = families.0.into_values().collect();
    all.extend(request_metrics.gather());
    all.extend(PROCESS.gather());
    // Encoding fails only for a family without samples or with mixed types, and there is no such family.
    TextEncoder::new().encode_to_string(&all).unwrap_or_default()
}

/// Merges the metrics of nodes in other processes into a listener's own. Only their samples with a `node` label are
/// included, because this listener has already counted the requests.
pub fn merge(own: String, others: &[String]) -> String {
    if others.is_empty() {
        return own;
    }

    /// A metric's `HELP` and `TYPE` lines, and its samples.
    type FamilyLines<'t> = (Vec<&'t str>, Vec<&'t str>);
    let mut families: BTreeMap<&str, FamilyLines<'_>> = BTreeMap::new();
    for (page, is_own) in [(&own, true)].into_iter().chain(others.iter().map(|page| (page, false))) {
        let mut name = "";
        for line in page.lines() {
            let comment = line.strip_prefix("# ");
            if let Some(comment) = comment {
                // The line is `# HELP NAME TEXT` or `# TYPE NAME KIND`, and precedes the samples of that metric.
                name = comment.split(' ').nth(1).unwrap_or_default();
            }
            let (description, samples) = families.entry(name).or_default();
            match comment {
                // Keep only the first `HELP` and `TYPE` lines. Another node may run an older version with different
                // wording.
                Some(_) if description.len() < 2 => description.push(line),
                Some(_) => {}
                None if is_own || line.contains("node=\"") => samples.push(line),
                None => {}
            }
        }
    }

    let mut text = String::with_capacity(own.len() * (1 + others.len()));
    let non_empty = families.values().filter(|(_, samples)| !samples.is_empty());
    for line in non_empty.flat_map(|(description, samples)| description.iter().chain(samples)) {
        text.push_str(line);
        text.push('\n');
    }
    text
}

/// Returns the HTTP response for metrics text.
pub fn response(page: String) -> Response<Full<Bytes>> {
    crate::http::build_response(200, CONTENT_TYPE, page.into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a metric that is described twice, samples that are separated from their description, and another
    /// listener's requests that are counted again.
    #[test]
    fn pages_are_merged_by_metric() {
        let own = "# HELP a A.\n# TYPE a counter\na 1\n".to_owned();
        let node = |id: u8| {
            format!(
                "# HELP a A.\n# TYPE a counter\na 7\n\
                 # HELP b B.\n# TYPE b gauge\nb{{node=\"{id}\"}} {id}\n"
            )
        };
        assert_eq!(
            merge(own.clone(), &[node(1), node(2)]),
            "# HELP a A.\n# TYPE a counter\na 1\n\
             # HELP b B.\n# TYPE b gauge\nb{node=\"1\"} 1\nb{node=\"2\"} 2\n"
        );
        assert_eq!(merge(own.clone(), &[]), own);
    }
}
