//! Tests what all commands share (`--endpoint`, `--json`, one line per fault), and `keyrum env` and `keyrum status`.

use std::process::Command;

use keyrum_tests::{Cluster, ClusterSpec, Dev, keyrum, wait};
use serde_json::{Value, json};

/// Runs a command without inherited variables, and returns whether it succeeded and its standard output.
fn run(command: &mut Command, variables: &[(&str, &str)]) -> (bool, String) {
    let output = command.env_clear().envs(variables.iter().copied()).output().unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

/// Catches a command that cannot find its cluster by an address without a scheme, that mixes text into its JSON, or that
/// prints several lines for one fault. Also catches a status that hides an outage, a killed node or a quorum loss.
#[tokio::test(flavor = "multi_thread")]
async fn commands_accept_an_endpoint_and_print_json() {
    let dir = tempfile::tempdir().unwrap();
    let [data, backup] = ["data", "backup"].map(|name| dir.path().join(name).display().to_string());
    let dev = Dev::start(&["--data", &data]).await;
    let endpoint = ["--endpoint", dev.ready.endpoint.trim_start_matches("http://")];
    let text = |line: &str| run(Command::new(keyrum()).args(line.split(' ')).args(endpoint), &[]);
    let json = |line: &str| {
        let (succeeded, printed) = text(&format!("{line} --json"));
        (succeeded, serde_json::from_str::<Value>(&printed).expect(line))
    };
    for (line, field, expected) in [
        ("status", "/regions/0/region", json!("us-east-1")),
        ("health", "/status", json!("ok")),
        ("identity list", "", json!([])),
        ("clock advance 1s", "/failed", json!({})),
        ("test settle", "/status", json!("ok")),
        (&format!("cluster backup --archive --output {backup}"), "/output", json!(backup)),
        ("fault lag", "/number", json!(1)),
        ("fault heal", "/failed", json!([])),
    ] {
        let (succeeded, printed) = json(line);
        assert_eq!((succeeded, printed.pointer(field)), (true, Some(&expected)), "{line}: {printed}");
    }
    assert!(json("hsm unlock").1["messages"][0].is_string());

    let faults = ["outage us-east-1", "delay 1ms eu-west-1", "store-dies", "kill eu-west-1/3"];
    for fault in faults {
        let (_, printed) = text(&format!("fault {fault}"));
        assert_eq!(printed.lines().count(), 1, "{printed}");
    }
    let (_, table) = text("fault status");
    assert_eq!(table.lines().count(), 1 + faults.len(), "{table}");
    let (succeeded, status) = json("status");
    assert!(!succeeded && status["regions"][0]["status"] == "outage", "{status}");
    let (_, status) = text("status");
    assert!(status.contains("\neu-west-1/3: killed\n") && !status.contains('\x1b'), "{status}");
    let (_, healed) = text("fault heal");
    assert_eq!(healed.lines().count(), faults.len(), "{healed}");

    // The survivor of a quorum loss still reports that it is ready.
    assert!(text("fault kill us-east-1/1").0 && text("fault kill us-east-1/2").0);
    let (succeeded, status) = json("status");
    assert!(!succeeded && status["regions"][0]["status"] == "unavailable", "{status}");
}

/// Catches a banner or `keyrum env` that lets the shell interpret a path, and an environment that keeps pointing at an
/// earlier cluster or replaces the user's Region or other emulator.
#[tokio::test(flavor = "multi_thread")]
async fn the_banner_command_configures_a_shell() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("it's $(exit 1) `a` \"b\" \\").display().to_string();
    let dev = Dev::start(&["--nodes", "1", "--default-region", "us-west-2", "--data", &data]).await;
    let banner = async || dev.output().lines().find_map(|line| Some(line.strip_prefix("  clients  ")?.to_owned()));
    let configure = wait::until("the banner", wait::SHORT, banner).await;
    let script = format!(
        "{configure}; keyrum health >/dev/null &&
        printf '%s|' \"$KEYRUM_DATA\" $AWS_REGION $AWS_ENDPOINT_URL_KMS $AWS_ENDPOINT_URL_IAM $AWS_ENDPOINT_URL"
    );
    let (url, path) = (&dev.ready.endpoint, keyrum().parent().unwrap().display().to_string());
    let other_emulator = ("AWS_ENDPOINT_URL", "http://other");
    for (variable, expected) in [
        (("KEYRUM_ENDPOINT", "http://other"), format!("us-west-2|{url}|{url}|{url}")),
        (("AWS_REGION", "ap-south-1"), format!("ap-south-1|{url}|http://other")),
    ] {
        let variables = [("PATH", &*path), other_emulator, variable];
        let printed = run(Command::new("/bin/sh").args(["-c", &script]), &variables);
        assert_eq!(printed, (true, format!("{data}|{expected}|")));
    }

    // A shell that was configured for a stopped cluster follows its endpoint. If nothing is found, `eval` fails.
    let script = r#"eval "$(keyrum env)" && echo "$AWS_ENDPOINT_URL_KMS$KEYRUM_DATA""#;
    let stopped = dir.path().display().to_string();
    for (endpoint, expected) in [(&**url, (true, format!("{url}\n"))), ("", (false, String::new()))] {
        let variables = [("PATH", &*path), ("KEYRUM_DATA", &stopped), ("KEYRUM_ENDPOINT", endpoint)];
        assert_eq!(run(Command::new("/bin/sh").args(["-c", script]), &variables), expected);
    }
}

/// Catches a mistyped Region that starts without a warning, and a warning about a correct one. Also catches a `cluster up`
/// without `Ready.`.
#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_region_gets_a_warning() {
    let warning = "keyrum: warning: us-esat-1 is not an AWS Region; did you mean us-east-1?\n";
    for option in ["--regions us-esat-1,eu-west-1", "--client-context us-esat-1:aws:SecureTransport=true"] {
        let line = format!("dev --nodes 1 {option} -- true");
        let output = Command::new(keyrum()).args(line.split(' ')).output().unwrap();
        assert_eq!((output.status.code(), &*String::from_utf8_lossy(&output.stderr)), (Some(0), warning));
    }

    let mut spec = ClusterSpec::one_region(1);
    spec.regions[0].0 = "us-esat-1";
    let cluster = Cluster::up(&spec).await;
    wait::until_true("`Ready.`", wait::SHORT, async || cluster.output().ends_with("\nReady.\n")).await;
    assert!(cluster.output().contains(warning), "{}", cluster.output());
}
