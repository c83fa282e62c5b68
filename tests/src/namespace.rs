//! Reruns a test in its own network and mount namespaces, where it may use any address and port.

use std::path::Path;
use std::process::{Command, Output};

use keyrum_prerequisites::{Prerequisite, network_tools};

/// Directories that are appended to `PATH`, because `ip` and `nft` are often missing from an ordinary user's `PATH`.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Marks the rerun's command line. It is the value of `--skip`, and matches no test.
const MARKER: &str = "inside-own-namespaces";

/// Returns whether this process is the rerun.
pub fn is_inside() -> bool {
    std::env::args().any(|argument| argument == MARKER)
}

/// Returns whether this machine lets a test create its own network, and records a skip if not.
#[must_use]
pub fn is_available() -> bool {
    let works = |program: &str, arguments: &str| {
        let probe = isolated(Path::new(program)).args(arguments.split(' ')).output();
        probe.is_ok_and(|output| output.status.success())
    };
    let is_allowed = || works("ip", "link add probe type bridge") && works("nft", "add table inet probe");
    network_tools() && Prerequisite::Namespaces.check(is_allowed())
}

/// Returns the command that reruns the current test in new namespaces. Call it on the test's own thread.
pub fn current_test() -> Command {
    let mut command = isolated(&std::env::current_exe().expect("the test binary has a path"));
    let test = keyrum_prerequisites::current_test();
    command.args(["--exact", &test, "--include-ignored", "--nocapture"]);
    command.args(["--skip", MARKER]);
    command.env("KEYRUM_BIN", crate::keyrum());
    command
}

/// Returns whether the rerun passed. Its exit status is not enough, because a name that matches no test succeeds too.
pub fn has_passed(output: &Output) -> bool {
    output.status.success() && String::from_utf8_lossy(&output.stdout).contains(" 1 passed;")
}

/// Returns a command that runs `program` in new network and mount namespaces.
fn isolated(program: &Path) -> Command {
    let inherited_path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--"]).arg(program);
    command.env("PATH", format!("{inherited_path}:{SYSTEM_PATH}"));
    command
}
