//! End-to-end tests of `keyrum dev` as a drop-in replacement for LocalStack and local-kms.

mod cbor;
mod enforcement;
mod entry_point;
mod fidelity;
mod forward;
mod groups;
pub(crate) mod iam;
mod local_kms;
mod localstack;
mod permission_model;
mod principals;
mod regions;
pub(crate) mod roles;
mod tagging;
mod waits;
mod workloads;

use keyrum_tests::Dev;
use keyrum_tests::http::{RawRequest, RawResponse};
use serde_json::Value;

pub(crate) const ACCOUNT: &str = "000000000000";
const DEFAULT_REGION: &str = "us-east-1";

/// Starts an ephemeral cluster with one node in each Region.
pub(crate) async fn small_cluster(args: &[&str]) -> Dev {
    Dev::start(&[&["--ephemeral", "--nodes", "1"], args].concat()).await
}

/// Sends a KMS request that is signed for a Region.
async fn call(dev: &Dev, region: &str, operation: &str, body: Value) -> RawResponse {
    let request = RawRequest::kms(operation, body.to_string()).with_dummy_signature(ACCOUNT, region);
    request.send(&dev.ready.endpoint).await.unwrap()
}

/// Like [`call`], for a request that must succeed. Returns the response body.
pub(crate) async fn call_ok(dev: &Dev, region: &str, operation: &str, body: Value) -> Value {
    let response = call(dev, region, operation, body).await;
    assert_eq!(response.status, 200, "{operation}: {}", response.text());
    serde_json::from_slice(&response.body).unwrap_or_default()
}

/// Sends a request to the control API, which must succeed. Returns the response body.
pub(crate) async fn control(dev: &Dev, method: &'static str, route: &str, body: Value) -> Value {
    control_at(&dev.ready.endpoint, method, route, body).await
}

/// Like [`control`], for the endpoint of any cluster.
async fn control_at(url: &str, method: &'static str, route: &str, body: Value) -> Value {
    let request = RawRequest { body: body.to_string().into(), ..RawRequest::keyrum_route(method, route) };
    let request = request.header("content-type", "application/json");
    let response = request.send(url).await.unwrap();
    assert!(response.status.is_success(), "{route}: {}", response.text());
    response.json()
}

/// Returns an unsigned request without headers.
fn unsigned_request(method: &'static str, path: &str, body: &str) -> RawRequest {
    RawRequest { path: path.to_owned(), body: body.into(), ..RawRequest::keyrum_route(method, "") }
}

/// Writes `text` to the file `name` in `dir`, and returns the file's path.
pub(crate) fn write_file(dir: &tempfile::TempDir, name: &str, text: &str) -> String {
    let path = dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}
