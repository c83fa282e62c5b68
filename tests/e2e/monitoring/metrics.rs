//! Tests `GET /metrics`, and the dashboard and alert rules that use its metrics.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use keyrum_tests::http::{RawRequest, RawResponse};
use keyrum_tests::sdk::{FIRST_REGION, client};
use keyrum_tests::{Cluster, ClusterSpec, Dev, wait};

const ACCOUNT: &str = "210987654321";

async fn get_metrics(url: &str, headers: &[(&'static str, &str)]) -> RawResponse {
    let mut request = RawRequest::keyrum_route("GET", "");
    request.path = "/metrics".to_owned();
    for (name, value) in headers {
        request = request.header(name, value);
    }
    request.send(url).await.unwrap()
}

/// Returns the metrics of `url` in Prometheus's text format.
pub(crate) async fn scrape(url: &str) -> String {
    let response = get_metrics(url, &[]).await;
    assert_eq!(response.status, 200, "{response:?}");
    // 0.0.4 is the version of the text format.
    assert!(response.header("content-type").unwrap().contains("0.0.4"));
    response.text()
}

/// Returns the sum of all samples of the metric `name` whose labels contain every string in `labels`.
pub(crate) fn sum_samples(metrics: &str, name: &str, labels: &[&str]) -> f64 {
    let samples = metrics.lines().filter_map(|line| {
        let rest = line.strip_prefix(name)?.strip_prefix('{')?;
        let (sample_labels, value) = rest.rsplit_once("} ")?;
        let is_match = labels.iter().all(|label| sample_labels.contains(label));
        is_match.then(|| value.parse::<f64>().unwrap())
    });
    samples.sum()
}

/// Catches requests that are not counted or have the wrong labels, and metrics that never change. Also catches metrics
/// that reveal key IDs, accounts or caller-supplied text.
#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_requests_and_reveal_no_caller_data() {
    let dev = Dev::start(&["--ephemeral", "--regions", FIRST_REGION]).await;
    let url = &dev.ready.endpoint;
    let before = scrape(url).await;
    assert_eq!(sum_samples(&before, "keyrum_calls_total", &[]), 0.0);
    assert_eq!(sum_samples(&before, "keyrum_node_up", &[FIRST_REGION]), 3.0);
    assert_eq!(sum_samples(&before, "keyrum_leader", &[FIRST_REGION]), 1.0);

    // Send successful and failing requests that contain text chosen by the caller.
    let kms = client(url, FIRST_REGION, ACCOUNT);
    let caller_text = "words-of-a-caller";
    let key = kms.create_key().description(caller_text).send().await.unwrap();
    let key = key.key_metadata.unwrap().key_id;
    let alias = format!("alias/{caller_text}");
    let create_alias = kms.create_alias().alias_name(&alias).target_key_id(&key);
    create_alias.send().await.unwrap();
    for _ in 0..3 {
        let plaintext = aws_sdk_kms::primitives::Blob::new(caller_text);
        let encrypt = kms.encrypt().key_id(&alias).plaintext(plaintext);
        encrypt.send().await.unwrap();
    }
    let missing = kms.describe_key().key_id(format!("alias/no-{caller_text}"));
    missing.send().await.unwrap_err();
    // Unknown operation names and Regions must not become label values.
    for name in [caller_text, "Encrypt\",region=\"x"] {
        let response = RawRequest::kms(name, "{}").send(url).await.unwrap();
        assert_eq!(response.status, 400);
    }
    let unknown_region = RawRequest::kms("ListKeys", "{}").with_dummy_signature(ACCOUNT, "xx-nowhere-1");
    assert_eq!(unknown_region.send(url).await.unwrap().status, 400);

    let after = scrape(url).await;
    let calls = |labels: &[&str]| sum_samples(&after, "keyrum_calls_total", labels);
    assert_eq!(calls(&["\"Encrypt\"", FIRST_REGION, "\"ok\""]), 3.0, "{after}");
    assert_eq!(calls(&["\"DescribeKey\"", "\"NotFoundException\""]), 1.0);
    assert_eq!(calls(&["operation=\"unknown\"", "region=\"unknown\""]), 2.0);
    assert_eq!(calls(&["\"ListKeys\"", "region=\"unknown\""]), 1.0);
    let duration_count = "keyrum_call_duration_seconds_count";
    assert_eq!(sum_samples(&after, duration_count, &["\"Encrypt\""]), 3.0);
    assert!(sum_samples(&after, "keyrum_keys", &["Enabled"]) >= 3.0, "{after}");
    for growing_metric in ["keyrum_log_committed_index", "keyrum_log_sync_duration_seconds_count"] {
        assert!(
            sum_samples(&after, growing_metric, &[]) > sum_samples(&before, growing_metric, &[]),
            "{growing_metric}"
        );
    }
    for private_text in [&key, caller_text, ACCOUNT, "\"000000000000", "nowhere"] {
        assert!(!after.contains(private_text), "{private_text}: {after}");
    }

    // Requests from a browser are rejected.
    for (name, value) in [("origin", "http://localhost:3000"), ("sec-fetch-site", "same-origin")] {
        assert_eq!(get_metrics(url, &[(name, value)]).await.status, 403, "{name}");
    }
}

/// Catches an endpoint in front of several processes that omits a node, reports a killed node as up, or counts requests
/// twice. Also catches a dashboard or an alert that uses a nonexistent metric.
#[tokio::test(flavor = "multi_thread")]
async fn one_scrape_covers_all_nodes() {
    let mut spec = ClusterSpec::one_region(3);
    spec.regions.push(("eu-west-1", 1));
    let cluster = Cluster::up(&spec).await;
    let kms = client(cluster.endpoint(), FIRST_REGION, ACCOUNT);
    kms.create_key().send().await.unwrap();
    let missing = kms.describe_key().key_id("alias/missing").send().await;
    missing.unwrap_err();
    let cluster_metrics = scrape(cluster.endpoint()).await;
    assert_eq!(sum_samples(&cluster_metrics, "keyrum_node_up", &[]), 4.0, "{cluster_metrics}");
    assert_eq!(sum_samples(&cluster_metrics, "keyrum_calls_total", &["CreateKey", FIRST_REGION]), 1.0);
    assert_eq!(sum_samples(&cluster_metrics, "keyrum_calls_total", &["\"NotFoundException\"", FIRST_REGION]), 1.0);
    // A node's own port reports only that node.
    let node_metrics = scrape(&cluster.ready().regions[FIRST_REGION].nodes[1].api).await;
    assert_eq!(sum_samples(&node_metrics, "keyrum_node_up", &["node=\"2\""]), 1.0);
    assert_eq!(sum_samples(&node_metrics, "keyrum_node_up", &[]), 1.0, "{node_metrics}");
    assert_promtool_accepts(&["check", "metrics"], &cluster_metrics);

    // Every metric that the alerts and the dashboard use exists.
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cluster-config/monitoring");
    for file in ["alerts.yml", "dashboard.json"] {
        let text = std::fs::read_to_string(files.join(file)).unwrap();
        let used_metrics = metric_names(&text);
        assert!(used_metrics.len() > 10, "{file}: {used_metrics:?}");
        for name in used_metrics {
            let with_labels = format!("\n{name}{{");
            let without_labels = format!("\n{name} ");
            assert!(
                cluster_metrics.contains(&with_labels) || cluster_metrics.contains(&without_labels),
                "{file}: {name}"
            );
        }
    }
    let rules = files.join("alerts.yml").to_str().unwrap().to_owned();
    let tests = files.join("alerts.test.yml").to_str().unwrap().to_owned();
    assert_promtool_accepts(&["check", "rules", &rules], "");
    let long_outage_tests = files.join("long-outage.test.yml");
    assert_promtool_accepts(&["test", "rules", &tests, long_outage_tests.to_str().unwrap()], "");

    cluster.fault(&["kill", "us-east-1/3"]).await;
    wait::until_true("metrics that show two nodes up", wait::LONG, async || {
        sum_samples(&scrape(cluster.endpoint()).await, "keyrum_node_up", &[FIRST_REGION]) == 2.0
    })
    .await;
}

/// Returns the names of all Keyrum and process metrics that occur in `text`.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let tokens = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let is_metric = |word: &&str| word.starts_with("keyrum_") || word.starts_with("process_");
    tokens.filter(is_metric).collect()
}

/// Runs `promtool` with `input` on its standard input, and asserts that it succeeds. Skips the check if `promtool` is
/// not installed.
fn assert_promtool_accepts(args: &[&str], input: &str) {
    let mut command = Command::new("promtool");
    command.args(args).stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let Ok(mut child) = command.spawn() else {
        keyrum_prerequisites::Prerequisite::Promtool.skip();
        return;
    };
    let mut stdin = child.stdin.take().unwrap();
    // Ignore write errors, because the subcommands that check files do not read standard input.
    let _ = stdin.write_all(input.as_bytes());
    drop(stdin);
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{args:?}: {output:?}");
}
