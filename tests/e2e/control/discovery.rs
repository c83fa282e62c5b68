//! Tests how commands find their cluster, and the `--watch` flag that all status commands share.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Dev, keyrum};

/// Builds a `keyrum` command that uses `temporary` as its temporary directory and inherits no variable that selects a
/// cluster.
fn command(line: &str, temporary: &Path) -> Command {
    let mut command = Command::new(keyrum());
    command.args(line.split(' ')).env("TMPDIR", temporary);
    command.env_remove("KEYRUM_DATA").env_remove("KEYRUM_ENDPOINT");
    command
}

/// Catches commands that do not find an ephemeral cluster from the directory in which it was started. Also catches
/// commands that find it from another directory, or although `--data` names a different cluster.
#[tokio::test(flavor = "multi_thread")]
async fn commands_find_an_ephemeral_cluster_of_their_directory() {
    let temporary = tempfile::tempdir().unwrap();
    let temporary = temporary.path();
    let environment = [("TMPDIR".to_owned(), temporary.display().to_string())];
    let _dev = Dev::start_with(&environment, &["--ephemeral", "--nodes", "1"]).await;
    let log = format!("log show --region {FIRST_REGION}");
    for line in
        ["cluster status --check", "fault status", "clock advance 1s", "identity list", "domain-key status", &log]
    {
        let output = command(line, temporary).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
    let elsewhere = command("fault status", temporary).current_dir(temporary).output();
    let with_data_flag = command("fault status --data .keyrum", temporary).output();
    for output in [elsewhere.unwrap(), with_data_flag.unwrap()] {
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("no cluster is running"), "{output:?}");
    }
}

/// Catches a command in a subdirectory that injects its fault into the cluster above, or does not say how to select it.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_above_is_mentioned_but_not_selected() {
    let project = tempfile::tempdir().unwrap();
    let project = project.path().canonicalize().unwrap();
    let data = project.join(".keyrum").display().to_string();
    let _dev = Dev::start(&["--regions", FIRST_REGION, "--nodes", "1", "--data", &data]).await;
    let below = project.join("src/tests");
    std::fs::create_dir_all(&below).unwrap();

    let output = command(&format!("fault outage {FIRST_REGION}"), &project).current_dir(below).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains(&format!("pass --data {data}")), "{output:?}");
}

/// Catches a command that acts on the cluster in `.keyrum` although an environment variable names another. Also catches
/// commands that disagree about the precedence of flags and variables, and a reset that does not print its target.
#[tokio::test(flavor = "multi_thread")]
async fn every_command_selects_the_same_cluster() {
    let project = tempfile::tempdir().unwrap();
    let project = project.path();
    let start = async |name: &str| {
        let data = project.join(name).display().to_string();
        Dev::start(&["--regions", FIRST_REGION, "--nodes", "1", "--data", &data]).await
    };
    let (default, other) = (start(".keyrum").await, start("other").await);
    let urls = [&*default.ready.endpoint, &*other.ready.endpoint];
    let run = |line: &str, variables: &[(&str, &str)]| {
        let mut command = command(line, project);
        command.current_dir(project).envs(variables.iter().copied());
        let output = command.output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (output.status.success(), text(output.stdout), text(output.stderr))
    };
    let (data, endpoint) = (("KEYRUM_DATA", "other"), ("KEYRUM_ENDPOINT", urls[1]));
    // `selected` is the index in `urls` of the cluster that must be chosen. A flag takes precedence over `KEYRUM_DATA`,
    // which takes precedence over `KEYRUM_ENDPOINT`. Both clusters get a key, and only the selected one is reset.
    for (flags, variables, selected) in [
        ("", &[endpoint][..], 1),
        ("", &[], 0),
        ("", &[data, ("KEYRUM_ENDPOINT", urls[0])], 1),
        (" --data .keyrum", &[data, endpoint], 0),
    ] {
        for url in urls {
            let created = RawRequest::kms("CreateKey", "{}").send(url).await.unwrap();
            assert_eq!(created.status, 200);
        }
        let (_, printed, notice) = run(&format!("test reset{flags}"), variables);
        for (index, url) in urls.into_iter().enumerate() {
            let keys = RawRequest::kms("ListKeys", "{}").send(url).await.unwrap().json();
            assert_eq!(keys["Keys"][0].is_null(), index == selected, "{flags} {variables:?}");
        }
        assert_eq!(printed, "the cluster is reset\n");
        assert!(notice.contains(urls[selected]), "{notice}");
        let (_, health, _) = run(&format!("health --live{flags}"), variables);
        assert_eq!(health, format!("{} is alive\n", urls[selected]));
    }
    // These commands need the data directory, which they look up through the endpoint.
    let (succeeded, _, error) = run("cluster backup --output copy", &[endpoint]);
    assert!(succeeded, "{error}");
    // A name that the cluster does not listen at could lead to another machine with the same paths.
    let unknown = urls[1].replace("127.0.0.1", "127.1");
    let (succeeded, _, error) = run("cluster stop", &[("KEYRUM_ENDPOINT", &unknown)]);
    assert!(!succeeded && error.contains("KEYRUM_ENDPOINT"), "{error}");
    let succeeds = |line: &str, variables: &[(&str, &str)]| run(line, variables).0;
    let by_name = urls[0].replace("127.0.0.1", "localhost");
    assert!(succeeds("identity list", &[("KEYRUM_ENDPOINT", &by_name)]));

    // If the cluster in `KEYRUM_DATA` is stopped, a command does not fall back to `KEYRUM_ENDPOINT`.
    assert!(succeeds("cluster stop", &[data]));
    assert!(!succeeds("health", &[data, ("KEYRUM_ENDPOINT", urls[0])]));
    // The container image sets KEYRUM_DATA even if the cluster keeps its data elsewhere.
    let (_, port) = urls[0].rsplit_once(':').unwrap();
    assert!(succeeds("health --live", &[data, ("KEYRUM_PORT", port)]));
}

/// Catches a command that takes a directory for that of another cluster, because the two have the same address in
/// different network namespaces, or because one directory is a copy.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_does_not_identify_a_cluster() {
    let shared = tempfile::tempdir().unwrap();
    let shared = shared.path();
    let environment = [("TMPDIR".to_owned(), shared.display().to_string())];
    let flags = ["--regions", FIRST_REGION, "--nodes", "1"];
    let other = Dev::start_with(&environment, &[&flags[..], &["--ephemeral"]].concat()).await;
    let data = format!("--data={}/own", shared.display());
    let own = Dev::start(&[&flags[..], &[&data]].concat()).await;
    let run_file = other.ready.data().join("run.json");
    let run = std::fs::read_to_string(&run_file).unwrap();
    std::fs::write(shared.join("run.json"), &run).unwrap();
    std::fs::write(&run_file, run.replace(&other.ready.endpoint, &own.ready.endpoint)).unwrap();
    for (line, succeeds) in [
        ("cluster stop".to_owned(), false),
        (format!("cluster stop --data {}", shared.display()), false),
        (format!("env --data {}", other.ready.data().display()), false),
        (format!("cluster stop --endpoint {}", own.ready.endpoint), true),
    ] {
        let output = command(&line, shared).output().unwrap();
        assert_eq!(output.status.success(), succeeds, "{line}: {output:?}");
        assert!(run_file.exists(), "{line} stopped the other cluster");
    }
}

/// Catches a command that takes a running copy of a data directory for the original.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_data_directory_is_another_cluster() {
    let shared = tempfile::tempdir().unwrap();
    let [original, copy] = ["original", "copy"].map(|name| shared.path().join(name).display().to_string());
    let start = async |data: &str| Dev::start(&["--regions", FIRST_REGION, "--nodes", "1", "--data", data]).await;
    drop(start(&original).await);
    assert!(Command::new("cp").args(["-a", &original, &copy]).status().unwrap().success());
    let (first, second) = (start(&original).await, start(&copy).await);
    let env = || command(&format!("env --data {original}"), shared.path()).output().unwrap();
    assert!(env().status.success());
    let run_file = first.ready.data().join("run.json");
    let run = std::fs::read_to_string(&run_file).unwrap();
    std::fs::write(&run_file, run.replace(&first.ready.endpoint, &second.ready.endpoint)).unwrap();
    assert!(String::from_utf8_lossy(&env().stderr).contains("another cluster responds"));
}

/// Catches a status command that accepts `--watch` and prints only once.
#[tokio::test(flavor = "multi_thread")]
async fn every_status_command_watches() {
    let dev = Dev::start(&["--ephemeral", "--regions", FIRST_REGION, "--nodes", "1"]).await;
    for status in ["cluster status", "fault status", "cluster certs status"] {
        let mut watch = Command::new(keyrum());
        watch.args(status.split(' ')).args(["--watch", "--data"]);
        let watch = watch.arg(dev.ready.data()).stdout(Stdio::piped());
        let mut child = watch.spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let first = lines.next().unwrap();
        let heading = first.split(' ').next().unwrap();
        assert!(lines.any(|line| line.starts_with(heading)), "{status}");
        // The command exits once its standard output is closed.
        drop(lines);
        assert!(child.wait().unwrap().success(), "{status}");
    }
}
