//! Locates the binaries under test, and builds each on first use.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

/// Returns the path of the `keyrum` binary. This is `KEYRUM_BIN` if it is set. Otherwise the first call builds the
/// binary with the tests' own profile and target directory. Cargo's lock keeps several test processes from building at
/// the same time.
pub fn keyrum() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os("KEYRUM_BIN") {
        Some(path) => PathBuf::from(path),
        None => build("keyrum").join(format!("keyrum{}", std::env::consts::EXE_SUFFIX)),
    })
}

/// Returns the path of the library that simulates a power loss; see `tests/powerloss`. This is
/// `KEYRUM_POWERLOSS_LIBRARY` if it is set. Otherwise the first call builds the library.
pub fn powerloss_library() -> &'static Path {
    static LIBRARY: OnceLock<PathBuf> = OnceLock::new();
    LIBRARY.get_or_init(|| match std::env::var_os("KEYRUM_POWERLOSS_LIBRARY") {
        Some(path) => PathBuf::from(path),
        None => build("keyrum-powerloss").join("libkeyrum_powerloss.so"),
    })
}

/// Builds a package, and returns the directory that holds its output.
fn build(package: &str) -> PathBuf {
    // The test binary is <target>/[<triple>/]<profile>/deps/<name>.
    let test_binary = std::env::current_exe().expect("the test binary has a path");
    let profile_dir = test_binary.ancestors().nth(2).expect("the test binary is in <profile>/deps");
    let profile =
        profile_dir.file_name().and_then(|name| name.to_str()).expect("the profile's directory has a UTF-8 name");
    let profile = if profile == "debug" { "dev" } else { profile };
    let target = profile_dir.parent().expect("the profile's directory is in the target directory");
    let status = Command::new(env!("CARGO"))
        .args(["build", "--quiet", "--package", package, "--profile", profile])
        .arg("--target-dir")
        .arg(target)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .status()
        .expect("cargo can be started");
    assert!(status.success(), "cannot build {package}");
    profile_dir.to_owned()
}

/// Returns a command's standard output, followed by its standard error.
pub fn combined_output(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}
