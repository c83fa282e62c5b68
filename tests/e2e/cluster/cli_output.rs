//! Tests the output of commands: closed pipes and full disks, control characters, the ready file that scripts wait for,
//! and error messages.

use std::fs::File;
use std::io;
use std::process::Stdio;

use keyrum_tests::sdk::{FIRST_REGION, client};
use keyrum_tests::{Cluster, ClusterSpec};

/// Catches a command that fails because its reader, such as `head`, closed the pipe, and a command that succeeds
/// although its output could not be written.
#[tokio::test(flavor = "multi_thread")]
async fn a_closed_pipe_is_ignored_but_a_full_disk_is_an_error() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    for (subcommand, args) in [
        ("cluster", &["status"][..]),
        ("cluster", &["status", "--json"]),
        ("fault", &["pause", "us-east-1/1"]),
        ("cluster", &["resume", "us-east-1/1"]),
        ("clock", &["advance", "1s"]),
        ("log", &["show", "--region", FIRST_REGION]),
    ] {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let output = cluster.keyrum(subcommand, args).stdout(writer).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{subcommand} {args:?}: {stderr}");
        assert!(!stderr.contains("panicked"), "{subcommand} {args:?}: {stderr}");

        let full = File::options().write(true).open("/dev/full").unwrap();
        let output = cluster.keyrum(subcommand, args).stdout(full).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{subcommand} {args:?}: {stderr}");
        assert!(stderr.contains("standard output"), "{subcommand} {args:?}: {stderr}");
        assert!(!stderr.contains("panicked"), "{subcommand} {args:?}: {stderr}");
    }
    // Here the error message cannot be written either.
    let full = || Stdio::from(File::options().write(true).open("/dev/full").unwrap());
    let mut command = cluster.keyrum("cluster", &["status"]);
    let status = command.stdout(full()).stderr(full()).status().unwrap();
    assert_eq!(status.code(), Some(1));
}

/// Catches a key description whose control characters clear the operator's screen or reverse the text direction, and
/// escaping that changes the value in JSON output.
#[tokio::test(flavor = "multi_thread")]
async fn control_characters_from_callers_are_escaped() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let description = "\u{1b}[2J\u{9b}1m \u{202e}eman";
    let kms = client(cluster.endpoint(), FIRST_REGION, "000000000000");
    kms.create_key().description(description).send().await.unwrap();
    let show = |extra_args: &[&str]| {
        let args = [&["show", "--region", FIRST_REGION], extra_args].concat();
        let output = cluster.keyrum("log", &args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let (text, json) = (show(&[]), show(&["--json"]));
    for printed in [&text, &json] {
        assert!(!printed.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{printed}");
    }
    assert!(text.contains("\\u202eeman"), "{text}");
    let has_description = |line: &str| {
        let entry: serde_json::Value = serde_json::from_str(line).unwrap();
        entry["events"][0]["description"] == description
    };
    assert!(json.lines().any(has_description), "{json}");
}

/// Catches a ready file that rejects or replaces a device or a link to standard output.
#[test]
fn the_ready_file_may_be_a_stream() {
    for (target, is_printed) in [("/dev/null", false), ("/dev/stdout", true)] {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("ready");
        std::os::unix::fs::symlink(target, &link).unwrap();
        let line = "dev --regions us-east-1 --nodes 1 --port 0 --data data --ready-file ready -- true";
        let output = std::process::Command::new(keyrum_tests::keyrum())
            .args(line.split(' '))
            .current_dir(&dir)
            .output()
            .unwrap();
        assert!(output.status.success() && link.is_symlink(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout).contains("\"endpoint\""), is_printed);
    }
}

/// Catches a mistyped key that is no usage error, because it could have been a logical ID.
#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_key_name_is_a_usage_error() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    for (subcommand, args) in
        [("log", &["show", "--region", FIRST_REGION, "--key-id", "typo"][..]), ("fault", &["hold", "--key", "typo"])]
    {
        let output = cluster.keyrum(subcommand, args).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }
}

/// Catches a stale ready file that remains after the cluster has stopped or after a failed start.
#[tokio::test(flavor = "multi_thread")]
async fn the_ready_file_exists_only_while_the_cluster_runs() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let file = cluster.dir().join("ready.json");
    let up = |cluster: &Cluster| {
        let mut command = cluster.keyrum("cluster", &["up"]);
        command.arg("--config").arg(cluster.config());
        command.arg("--ready-file").arg(&file);
        command
    };
    // A failed start must not delete the ready file of a cluster that is running.
    assert!(!up(&cluster).output().unwrap().status.success());
    assert!(file.exists());
    cluster.stop().await;
    assert!(!file.exists(), "the ready file remains after the cluster has stopped");

    // Leave a stale ready file, and make the next start fail by removing the domain key.
    std::fs::write(&file, "stale").unwrap();
    let key = cluster.data().join(FIRST_REGION).join("domain.key");
    std::fs::remove_file(key).unwrap();
    assert!(!up(&cluster).output().unwrap().status.success());
    assert!(!file.exists(), "a stale ready file remains after a failed start");
}

/// Catches messages that do not explain what to do about a node without a process, or that a key never appears in the
/// log.
#[tokio::test(flavor = "multi_thread")]
async fn messages_explain_the_problem() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let node = "us-east-1/2";
    cluster.fault(&["kill", node]).await;
    for (group, subcommand) in [("fault", "pause"), ("cluster", "resume")] {
        let output = cluster.run_keyrum(group, &[subcommand, node]).await;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{stderr}");
        assert!(stderr.contains("first with `keyrum cluster restart us-east-1/2`"), "{stderr}");
    }
    let id = "00000000-0000-4000-8000-000000000000";
    let output = cluster.keyrum("log", &["show", "--region", FIRST_REGION, "--key-id", id]).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains(&format!("no matching log entry mentions the key {id}")), "{stderr}");
}
