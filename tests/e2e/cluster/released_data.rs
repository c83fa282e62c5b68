//! Opens the data directory of each release in `tests/released/data`, which `tests/released/record.py` has recorded.

use std::path::Path;
use std::process::Command;

use futures_util::future::join_all;
use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use serde::Deserialize;
use serde_json::{Map, Value};
use tempfile::TempDir;

const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released/data");

/// No binary of 1.2.0 was kept.
const RELEASES: &[&str] = &["0.1.0", "1.0.0", "1.1.0", "1.3.0", "1.4.0", "1.5.0", "1.6.0", "1.7.0", "1.8.0", "1.9.0"];

/// A KMS call that a release has served, with some fields of its response.
#[derive(Deserialize)]
struct RecordedCall {
    region: String,
    operation: String,
    request: Value,
    response: Map<String, Value>,
}

/// Returns a temporary directory whose subdirectory `data` is a copy of the release's data directory.
pub(crate) fn unpack(release: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(Path::new(DATA).join(format!("{release}.tar.gz"))).arg("-C").arg(dir.path());
    assert!(tar.status().unwrap().success(), "the data of {release} cannot be unpacked");
    dir
}

async fn repeat_recorded_calls(release: &str) {
    let recorded = std::fs::read(Path::new(DATA).join(format!("{release}.json"))).unwrap();
    let calls: Vec<RecordedCall> = serde_json::from_slice(&recorded).unwrap();
    for operation in ["ListKeys", "Decrypt"] {
        assert!(calls.iter().any(|call| call.operation == operation), "{release} has no recorded {operation}");
    }

    let dir = unpack(release);
    // If the cluster does not start, the path in its error names the release.
    let data = dir.path().join(release);
    std::fs::rename(dir.path().join("data"), &data).unwrap();
    let dev = Dev::start(&["--nodes", "1", "--data", data.to_str().unwrap()]).await;

    for RecordedCall { region, operation, request, response: expected } in calls {
        let call = RawRequest::kms(&operation, request.to_string()).with_dummy_signature("000000000000", &region);
        let response = call.send(&dev.ready.endpoint).await.unwrap().json();
        for (field, value) in &expected {
            assert_eq!(&response[field], value, "{release}: {operation} {request} in {region} returned {response}");
        }
    }
}

/// Catches a version that cannot open a release's snapshots, logs or key files, that loses one of its keys, or that
/// cannot decrypt its ciphertexts.
#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_every_release_still_work() {
    let files = std::fs::read_dir(DATA).unwrap().count();
    assert_eq!(files, 2 * RELEASES.len(), "RELEASES must list every release in {DATA}");
    join_all(RELEASES.iter().copied().map(repeat_recorded_calls)).await;
}
