//! Tests `xtask/skips.sh`, which lists the skipped tests at the end of `make test`.

use std::process::Command;

use crate::repository;

/// Returns whether `xtask/skips.sh` succeeds on the recorded skips, and what it prints. `allowed` lists the
/// prerequisites that may be missing. CI sets it, and a user's run does not.
fn run_skips_script(recorded: &str, allowed: Option<&str>) -> (bool, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), recorded).unwrap();
    let output = Command::new(repository::root().join("xtask/skips.sh"))
        .arg(file.path())
        .env_remove("KEYRUM_ALLOWED_SKIPS")
        .envs(allowed.map(|allowed| ("KEYRUM_ALLOWED_SKIPS", allowed)))
        .output()
        .unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    (output.status.success(), printed)
}

/// Catches a skip that is not listed, that CI tolerates, or that fails a user's run.
#[test]
fn skips_are_listed_and_fail_unless_allowed() {
    // Each line has the missing prerequisite, the test's name and the installation advice.
    let recorded = "softhsm\tb\tinstall it\nreleased\tc\task\nsofthsm\ta\tinstall it\n";
    let listed = "Skipped for lack of released (ask):\n  c\nSkipped for lack of softhsm (install it):\n  a\n  b\n";
    for allowed in [None, Some("softhsm released")] {
        assert_eq!(run_skips_script(recorded, allowed), (true, listed.to_owned()));
    }
    for allowed in ["", "released", "released hsm"] {
        let (passed, printed) = run_skips_script(recorded, Some(allowed));
        assert!(!passed && printed.contains("not allowed to skip for lack of softhsm"));
    }
    assert!(run_skips_script("", Some("")).0);
}
