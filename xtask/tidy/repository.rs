//! Lists the repository's files, and reads its Cargo metadata.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// Returns the repository's root directory.
pub(crate) fn root() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).expect("this package is in xtask/tidy").to_owned()
}

/// Returns every file of the project as its path relative to the root and its absolute path, sorted.
pub(crate) fn files() -> Vec<(String, PathBuf)> {
    let mut files = Vec::new();
    let mut pending = vec![root()];
    while let Some(dir) = pending.pop() {
        for entry in std::fs::read_dir(&dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.strip_prefix(root()).unwrap().to_str().unwrap().to_owned();
            if ["target", ".git", ".keyrum", "Cargo.lock"].contains(&name.as_str()) {
                continue;
            }
            if path.is_dir() {
                pending.push(path);
            } else {
                files.push((name, path));
            }
        }
    }
    files.sort();
    assert!(files.len() > 50, "the listing has too few files to include the sources");
    files
}

/// Returns the relative path and content of every file that is valid UTF-8.
pub(crate) fn texts() -> Vec<(String, String)> {
    let text = |(name, path)| Some((name, std::fs::read_to_string(path).ok()?));
    files().into_iter().filter_map(text).collect()
}

/// Returns the output of `cargo metadata` with these arguments. It runs offline, because building this test has already
/// fetched the dependencies.
pub(crate) fn metadata(arguments: &[&str]) -> Value {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["metadata", "--format-version", "1", "--offline", "--locked"])
        .args(arguments)
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns the lines of a Rust source that are neither blank nor comments. The length limits count only these.
pub(crate) fn code_lines(source: &str) -> impl Iterator<Item = &str> {
    source.lines().filter(|line| !line.trim().is_empty() && !line.trim_start().starts_with("//"))
}
