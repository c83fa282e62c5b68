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
/// The free space that a node reserves when it trims its history.
const RESERVED_BYTES: u64 = 24 << 20;
/// How many times the volume is filled before the test gives up on stopping the node.
const FILLS_MAX: usize = 10;

async fn free_bytes(volume: &str) -> u64 {
    let stat = Command::new("stat").args(["--file-system", "--format=%a %S", volume]).output().await.unwrap();
    assert!(stat.status.success(), "{stat:?}");
    String::from_utf8(stat.stdout).unwrap().split_whitespace().map(|factor| factor.parse::<u64>().unwrap()).product()
}

/// Writes a file of this many bytes, or as many as fit.
async fn fill(file: &str, bytes: u64) {
    let mut dd = Command::new("dd");
    dd.args(["if=/dev/zero", "bs=64k", "iflag=count_bytes"]);
    dd.args([format!("count={bytes}"), format!("of={file}")]).stderr(Stdio::null()).status().await.unwrap();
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
    let mut number = 0;
    let mut put_policy = async || {
        number += 1;
        let sid = format!("{number}{}", "a".repeat(POLICY_BYTES));
        let statement =
            json!({ "Sid": sid, "Effect": "Allow", "Principal": { "AWS": "*" }, "Action": "kms:*", "Resource": "*" });
        let policy = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
        let request = RawRequest::kms("PutKeyPolicy", json!({ "KeyId": key, "Policy": policy }).to_string());
        request.send(&dev.ready.endpoint).await.unwrap()
    };
    let newest_event = async || {
        let page = RawRequest::keyrum_route("GET", &format!("log?region={FIRST_REGION}&key_id={key}&limit=1"));
        page.send(&dev.ready.endpoint).await.unwrap().json()
    };
    // Other programs reach the volume through the node's root directory in `/proc`.
    let volume = format!("/proc/{}/root{}", dev.pid(), volume.display());
    let filler = format!("{volume}/filler");

    let mut start_before_fill = 0;
    for fills in 1.. {
        // Write as many policy bytes as the volume holds. Every write must succeed.
        for write in 0..(VOLUME_MIB << 20) / POLICY_BYTES {
            let response = put_policy().await;
            assert_eq!(response.status, 200, "write {write}: {}", response.text());
        }
        start_before_fill = newest_event().await["regions"][0]["begins"].as_u64().unwrap();
        assert!(start_before_fill > 1, "the history was not trimmed");

        // Another program takes the space that is free now, and leaves what the node frees later.
        fill(&filler, free_bytes(&volume).await).await;
        let has_stopped = wait::until("the node to stop or to free space", wait::LONG, async || {
            let has_room = free_bytes(&volume).await >= RESERVED_BYTES;
            let has_stopped = put_policy().await.status != 200 || dev.output().contains("has restarted");
            (has_stopped || has_room).then_some(has_stopped)
        })
        .await;
        if has_stopped {
            break;
        }

        // A background sync or a snapshot ended on the full disk, so the node trimmed its history before a write failed.
        // The history has to grow again, or a stopped node would have nothing to trim.
        assert!(fills < FILLS_MAX, "no write failed on the full disk");
        std::fs::remove_file(&filler).unwrap();
    }

    // The filler stays, so the node can restart only if it frees the space itself.
    wait::until_true("restart after the disk was full", wait::LONG, async || {
        put_policy().await.status == 200 && dev.output().contains("has restarted")
    })
    .await;
    assert!(dev.output().contains("old event history was deleted"), "{}", dev.output());
    // The history has the newest write, but has lost more of its oldest ones.
    let page = newest_event().await;
    assert_eq!(page["entries"][0]["command"], "PutKeyPolicy");
    assert!(page["regions"][0]["begins"].as_u64() > Some(start_before_fill), "{}", page["regions"]);
}
