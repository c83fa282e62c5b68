//! How commands find a cluster, and flags that every status command shares.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use keyrum_tests::sdk::HERE;
use keyrum_tests::{Dev, keyrum};

/// Returns a command whose temporary directory is `temporary`.
fn command(line: &str, temporary: &Path) -> Command {
    let mut command = Command::new(keyrum());
    command.args(line.split(' ')).env("TMPDIR", temporary);
    command.env_remove("KEYRUM_DATA");
    command
}

/// Catches an ephemeral cluster that commands do not find, and one that they find from an unrelated directory or in
/// place of a named one.
#[tokio::test(flavor = "multi_thread")]
async fn commands_find_an_ephemeral_cluster_of_their_directory() {
    let temporary = tempfile::tempdir().unwrap();
    let temporary = temporary.path();
    let environment = [("TMPDIR".to_owned(), temporary.display().to_string())];
    let _dev = Dev::start_with(&environment, &["--ephemeral", "--nodes", "1"]).await;
    let log = format!("log show --region {HERE}");
    for line in [
        "cluster status --check",
        "fault status",
        "clock advance 1s",
        "identity list",
        "domain-key status",
        &log,
    ] {
        let output = command(line, temporary).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
    let elsewhere = command("fault status", temporary)
        .current_dir(temporary)
        .output();
    let named = command("fault status --data .keyrum", temporary).output();
    for output in [elsewhere.unwrap(), named.unwrap()] {
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("no cluster is running"), "{output:?}");
    }
}

/// Catches a status command that accepts `--watch` and prints only once.
#[tokio::test(flavor = "multi_thread")]
async fn every_status_command_watches() {
    let dev = Dev::start(&["--ephemeral", "--regions", HERE, "--nodes", "1"]).await;
    for status in ["cluster status", "fault status", "cluster certs status"] {
        let mut watch = Command::new(keyrum());
        watch.args(status.split(' ')).args(["--watch", "--data"]);
        let watch = watch.arg(dev.ready.data()).stdout(Stdio::piped());
        let mut child = watch.spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        let first = lines.next().unwrap();
        let heading = first.split(' ').next().unwrap();
        assert!(lines.any(|line| line.starts_with(heading)), "{status}");
        // It exits when nobody reads any more.
        drop(lines);
        assert!(child.wait().unwrap().success(), "{status}");
    }
}
