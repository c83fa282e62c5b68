//! Tests a node on a small file system: a tmpfs in a private mount namespace.

use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use keyrum_prerequisites::{Prerequisite, succeeds};
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::{Dev, keyrum, wait};
use serde_json::json;
use tokio::process::Command;

const VOLUME_MIB: usize = 160;
/// The size of each policy. Each write stores it in the log and in the history.
const POLICY_BYTES: usize = 30_000;

async fn free_bytes(volume: &str) -> u64 {
    let stat = Command::new("stat").args(["--file-system", "--format=%a %S", volume]).output().await.unwrap();
    assert!(stat.status.success(), "{stat:?}");
    String::from_utf8(stat.stdout).unwrap().split_whitespace().map(|factor| factor.parse::<u64>().unwrap()).product()
}

/// Appends this many bytes to a file on the volume, or as many as fit.
async fn fill(volume: &str, bytes: u64) {
    let mut dd = Command::new("dd");
    dd.args(["if=/dev/zero", "bs=64k", "iflag=count_bytes", "oflag=append", "conv=notrunc"]);
    dd.args([format!("count={bytes}"), format!("of={volume}/filler")]).stderr(Stdio::null()).status().await.unwrap();
}

/// Catches a log or a history that fills the volume, and a node that stays down although it could trim its history.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_stays_within_its_volume() {
    if !Prerequisite::Namespaces.check(succeeds("unshare", &["--mount", "true"])) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    // The wrapper script mounts the tmpfs in a new mount namespace, and runs `keyrum` there.
    let volume = directory.path().join("volume");
    let wrapper = directory.path().join("keyrum");
    std::fs::create_dir(&volume).unwrap();
    let mount = format!("mount -t tmpfs -o size={VOLUME_MIB}M none '{}'", volume.display());
    let script = format!(
        "#!/bin/sh\nexec unshare --mount sh -c \"{mount} && exec \\\"\\$@\\\"\" sh '{}' \"$@\"\n",
        keyrum().display()
    );
    std::fs::write(&wrapper, script).unwrap();
    std::fs::set_permissions(&wrapper, std::fs::Permissions::from_mode(0o755)).unwrap();
    let data = volume.join("data");
    let dev =
        Dev::start_binary(&wrapper, &["--data", data.to_str().unwrap(), "--nodes", "1", "--regions", FIRST_REGION])
            .await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    let key = kms.create_key().send().await.unwrap().key_metadata.unwrap().key_id;
    let put_policy = async |number: usize| {
        let sid = format!("{number}{}", "a".repeat(POLICY_BYTES));
        let statement =
            json!({ "Sid": sid, "Effect": "Allow", "Principal": { "AWS": "*" }, "Action": "kms:*", "Resource": "*" });
        let policy = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
        let request = RawRequest::kms("PutKeyPolicy", json!({ "KeyId": key, "Policy": policy }).to_string());
        request.send(&dev.ready.endpoint).await.unwrap()
    };
    // Write as many policy bytes as the volume holds. Every write must succeed.
    for number in 0..(VOLUME_MIB << 20) / POLICY_BYTES {
        let response = put_policy(number).await;
        assert_eq!(response.status, 200, "write {number}: {}", response.text());
    }

    // Another program fills the rest of the volume, which it reaches through the node's root directory in `/proc`.
    let volume = format!("/proc/{}/root{}", dev.pid(), volume.display());
    // It keeps filling, because the node frees space in the background after a snapshot. It takes only the space that was
    // free before a successful write, and so leaves the space that the node frees when it stops.
    let mut number = 0;
    wait::until_true("a write on the full disk to fail", wait::LONG, async || {
        let free_bytes = free_bytes(&volume).await;
        number += 1;
        let has_stopped = put_policy(number).await.status != 200 || dev.output().contains("has restarted");
        if !has_stopped {
            fill(&volume, free_bytes).await;
        }
        has_stopped
    })
    .await;
    wait::until_true("restart after the disk was full", wait::LONG, async || {
        number += 1;
        put_policy(number).await.status == 200 && dev.output().contains("has restarted")
    })
    .await;
    assert!(dev.output().contains("old event history was deleted"), "{}", dev.output());
    // The history has the newest write, but no longer starts at the first log entry.
    let page = RawRequest::keyrum_route("GET", &format!("log?region={FIRST_REGION}&key_id={key}&limit=1"));
    let page = page.send(&dev.ready.endpoint).await.unwrap().json();
    assert_eq!(page["entries"][0]["command"], "PutKeyPolicy");
    assert!(page["regions"][0]["begins"].as_u64() > Some(1), "{}", page["regions"]);
}
