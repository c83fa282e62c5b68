//! Locates the binaries under test, and builds each on first use.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::OnceLock;

/// Returns the path of the `keyrum` binary. This is `KEYRUM_BIN` if it is set. Otherwise the first call builds the
/// binary in the `dev` profile. Cargo's lock keeps several test processes from building at the same time.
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
    let cargo = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO"));
        let output = command.args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo starts");
        assert!(output.status.success(), "cannot build {package}: {}", combined_output(&output));
        output.stdout
    };
    cargo(&["build", "--quiet", "--package", package]);

    let metadata = cargo(&["metadata", "--no-deps", "--format-version=1"]);
    let metadata: serde_json::Value = serde_json::from_slice(&metadata).expect("cargo prints JSON");
    Path::new(metadata["target_directory"].as_str().expect("cargo names its target directory")).join("debug")
}

/// Returns a command's standard output, followed by its standard error.
pub fn combined_output(output: &Output) -> String {
    String::from_utf8_lossy_owned([&output.stdout[..], &output.stderr].concat())
}
