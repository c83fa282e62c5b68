//! Builds the JSON documents of LocalStack's health and info routes.
//!
//! The *upstream* is the emulator to which `--forward` sends the requests for other AWS services.
//!
//! Source: LocalStack's `services/internal.py`.

use keyrum_endpoint::forward::Upstream;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

const EDITION: &str = "keyrum";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The services that scripts commonly wait for. They are reported as running for an upstream, such as moto, that
/// responds but lists no services.
const COMMON_SERVICES: [&str; 20] = [
    "acm",
    "apigateway",
    "cloudformation",
    "cloudwatch",
    "dynamodb",
    "dynamodbstreams",
    "ec2",
    "events",
    "firehose",
    "iam",
    "kinesis",
    "lambda",
    "logs",
    "route53",
    "s3",
    "secretsmanager",
    "ses",
    "sns",
    "sqs",
    "ssm",
];

/// Returns the health document, with the upstream's services. `is_ready` is whether every Region can serve requests.
pub(crate) async fn health(is_ready: bool, upstream: Option<&Upstream>) -> Value {
    let mut document = json!({ "services": {}, "edition": EDITION, "version": VERSION });
    if let Some(upstream) = upstream {
        document["forward"] = json!({ "url": upstream.url().to_string() });
        match upstream.health().await {
            Ok(health) => document["services"] = services_of(&health).into(),
            Err(cause) => document["forward"]["error"] = cause.into(),
        }
    }
    let services = keyrum_server::ApiService::ALL.map(keyrum_server::ApiService::name);
    for service in services.into_iter().filter(|service| upstream.is_none_or(|upstream| !upstream.replaces(service))) {
        // LocalStack names a service as the AWS CLI does.
        let name = if service == "tagging" { "resourcegroupstaggingapi" } else { service };
        document["services"][name] = if is_ready { "running" } else { "starting" }.into();
    }
    document
}

/// Returns the services in the upstream's health document, or the common services if it lists none.
fn services_of(health: &Value) -> Map<String, Value> {
    let running = |name: &str| (name.to_owned(), "running".into());
    let common = || COMMON_SERVICES.into_iter().map(running).collect();
    health["services"].as_object().cloned().unwrap_or_else(common)
}

/// Returns Keyrum's name, version and uptime.
pub(crate) fn info(started: Instant) -> Value {
    json!({
        "version": VERSION,
        "edition": EDITION,
        "is_license_activated": false,
        "system": std::env::consts::OS,
        "uptime": started.elapsed().as_secs(),
    })
}
