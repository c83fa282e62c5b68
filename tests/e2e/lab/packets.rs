//! Tests `keyrum lab run --packets`, whose faults drop real packets in a network namespace.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use keyrum_prerequisites::{Prerequisite, network_tools};
use keyrum_tests::keyrum;

use crate::lab::run::{CREATE_KEY, lossy_text, run_scenario};

const SCENARIO: &str = r#"
title = "packets"
minutes = 0.2
[topology]
regions = 1

[[fault]]
inject = "cut us-east-1/leader"
at = "2s"
for = "3s"

[[fault]]
inject = "lose 30% us-east-1/follower"
at = "6s"
for = "3s"

[[fault]]
inject = "stall us-east-1/follower"
at = "10s"
for = "1s"

[[expect]]
checker = "exercised"
verdict = "true"
"#;

/// A script that runs inside the lab's network namespace.
///
/// After a first call, which starts the faults' clock, it waits until the nftables rules of the first two faults have
/// counted packets. It then checks that there is only one network interface (exit code 8), and creates a key (exit code 9).
const NAMESPACE_SCRIPT: &str = r#"
PATH=$PATH:/usr/sbin:/sbin
for fault in 0 1; do
  until nft list chain ip keyrum fault$fault 2>&1 | grep -q 'counter packets [1-9]'; do
    sleep 0.1
  done
done
[ "$(ip -o link | wc -l)" = 1 ] || exit 8
port=${AWS_ENDPOINT_URL##*:}
exec 3<>/dev/tcp/127.0.0.1/$port
printf '%s\r\n' 'POST / HTTP/1.1' 'Host: 127.0.0.1' 'X-Amz-Target: TrentService.CreateKey' \
  'Content-Type: application/x-amz-json-1.1' 'Content-Length: 2' 'Connection: close' '' >&3
printf '{}' >&3
grep -q '"KeyState":"Enabled"' <&3 || exit 9
"#;

/// Returns whether this machine can create a network namespace with nftables rules, by trying it with `unshare`, `ip`
/// and `nft`.
pub(crate) fn can_use_network_namespaces() -> bool {
    if !network_tools() {
        return false;
    }
    let script = "PATH=$PATH:/usr/sbin:/sbin; ip link set lo up && nft add table ip probe";
    let flag_sets = [&["--net"][..], &["--user", "--map-root-user", "--net"]];
    let allowed = flag_sets.iter().any(|flags| {
        let mut probe = Command::new("unshare");
        let probe = probe.args(*flags).args(["--", "sh", "-c", script]).output();
        probe.is_ok_and(|output| output.status.success())
    });
    Prerequisite::Namespaces.check(allowed)
}

/// Catches faults that drop no packets, that keep dropping them after they end, or whose drops are not counted. Also
/// catches an application that runs outside the namespace, or whose failure is ignored.
#[test]
fn packets_are_dropped_in_a_network_namespace() {
    if !can_use_network_namespaces() {
        return;
    }
    let program = format!("{CREATE_KEY}{NAMESPACE_SCRIPT}");
    let (output, experiment, report) = run_scenario(SCENARIO, &["--packets", "--", "bash", "-c", &program]);
    assert!(output.status.success(), "{output:?}");
    assert!(experiment.healed_at_us.is_some());
    let kinds: Vec<_> = experiment.faults.iter().map(|f| f.kind.as_ref()).collect();
    assert_eq!(kinds, ["isolate", "lose", "stall"]);
    for fault in &experiment.faults {
        assert!(fault.effects > Some(0), "{fault:?}");
    }
    let observed_leaders = experiment.leaders.iter().filter_map(|observation| observation.leader);
    let leaders: std::collections::BTreeSet<_> = observed_leaders.collect();
    assert!(leaders.len() > 1, "the leader never changed: {leaders:?}");
    assert!(experiment.replay.contains(" --packets -- bash") && report.contains("--packets"));
    assert_eq!(experiment.calls.len(), 2);

    // An application that fails inside the namespace fails the run.
    let short_scenario = "title = \"x\"\nminutes = 0.05\n[topology]\nregions = 1\n";
    let (output, ..) = run_scenario(short_scenario, &["--packets", "--", "bash", "-c", "exit 3"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}

/// The directories in which the lab looks for its tools.
#[derive(Clone, Copy)]
enum ToolPath {
    MocksOnly,
    MocksThenSystem,
}

/// Runs the scenario with the mock tools in `dir`, asserts that the command fails before it starts anything, and
/// returns its error output.
fn expect_startup_error(dir: &Path, tool_path: ToolPath) -> String {
    let (file, keep_dir) = (dir.join("scenario.toml"), dir.join("kept"));
    std::fs::write(&file, SCENARIO).unwrap();
    let system_path = std::env::var("PATH").unwrap();
    let path = match tool_path {
        ToolPath::MocksOnly => dir.display().to_string(),
        ToolPath::MocksThenSystem => format!("{}:{system_path}", dir.display()),
    };
    let Output { status, stdout, stderr } = Command::new(keyrum())
        .args(["lab", "run", "--packets", "--keep"])
        .arg(&keep_dir)
        .arg(&file)
        .env("PATH", path)
        .output()
        .unwrap();
    let message = lossy_text(&stderr);
    assert_eq!(status.code(), Some(1), "{message}");
    assert!(message.starts_with("keyrum: --packets: "), "{message}");
    let advice = "nothing was started. Alternatively, run without --packets";
    assert!(message.contains(advice), "{message}");
    assert!(stdout.is_empty() && !keep_dir.exists(), "{message}");
    message
}

/// Catches an error that does not name the missing tool or include the tool's own error, or that is reported after
/// something was started. Also catches a command that re-executes itself forever.
#[test]
fn missing_tools_are_reported_before_anything_starts() {
    let dir = tempfile::tempdir().unwrap();
    let install_mock_tool = |name: &str, script: &str| {
        let file = dir.path().join(name);
        std::fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o755)).unwrap();
    };
    let message = expect_startup_error(dir.path(), ToolPath::MocksOnly);
    assert!(message.contains("install unshare (package util-linux)"), "{message}");

    install_mock_tool("nft", "echo 'no such protocol' >&2; exit 1");
    if can_use_network_namespaces() {
        let message = expect_startup_error(dir.path(), ToolPath::MocksThenSystem);
        assert!(
            message.contains("nft add table ip keyrum` failed in the network namespace: no such protocol."),
            "{message}"
        );
    }
    install_mock_tool("ip", "exit 0");
    install_mock_tool("unshare", "echo 'unshare: not permitted' >&2; exit 1");
    let message = expect_startup_error(dir.path(), ToolPath::MocksOnly);
    assert!(message.contains("cannot create a network namespace (unshare: not permitted)"), "{message}");
    // This `unshare` runs its command without creating a namespace.
    install_mock_tool("unshare", "while [ \"$1\" != -- ]; do shift; done; shift; exec \"$@\"");
    let message = expect_startup_error(dir.path(), ToolPath::MocksOnly);
    assert!(message.contains("unshare did not create a new network namespace"), "{message}");
}
