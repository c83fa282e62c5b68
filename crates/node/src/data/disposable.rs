//! The parts of a data directory that a copy omits.
//!
//! Every entry is either copied or listed here as disposable. `cluster backup` reports any other entry.

use std::path::{Path, PathBuf};

use super::directory_entries;

/// Paths that a copy does not need, relative to the data directory. `*` matches one component.
const DISPOSABLE: &[&str] = &[
    // The state and output of running processes.
    "lock",
    "run.json",
    "control.sock",
    "*/*/output",
    "*/.domain.key.lock",
    "*/.region.key.lock",
    // A copy is another cluster, and generates its own credentials.
    "certs",
    "*/*/admin.token",
    // A copy gets its own `.gitignore` files.
    ".gitignore",
    "*/.gitignore",
    // No node reads it.
    super::PREVIOUS_TOPOLOGY,
    // Derived from the history.
    "*/*/store/index",
    // Injected faults.
    "faults",
    "power",
    "key-stores/*/faults.json",
    "key-stores/*/troubles",
    "key-stores/*/troubles-met",
];

/// Returns whether a copy of the data directory `root` does not need this path.
pub(super) fn is_disposable(root: &Path, path: &Path) -> bool {
    let relative = path.strip_prefix(root).unwrap_or(path);
    let matches = |pattern: &&str| {
        let segments = || pattern.split('/');
        segments().count() == relative.iter().count()
            && segments().zip(relative).all(|(segment, name)| segment == "*" || segment == name)
    };
    DISPOSABLE.iter().any(matches) || is_temporary(relative)
}

/// Returns whether this is a file that is still being written, or was left by a crash during the write.
fn is_temporary(relative: &Path) -> bool {
    let name = relative.file_name().unwrap_or_default().to_string_lossy();
    if relative.starts_with("key-stores") {
        // Users choose the names of a mock key store's keys, so a name that ends in `.tmp` may be a real key.
        name.ends_with(keyrum_xks::TEMPORARY_SUFFIX)
    } else {
        name.ends_with(".tmp") || name.ends_with(".draft")
    }
}

/// Returns the entries of `root` that are neither in `copy` nor disposable.
///
/// Skips the directories in `recursive`: they were copied recursively, and a running cluster has changed them since.
pub(super) fn unexpected_entries(root: &Path, copy: &Path, recursive: &[PathBuf]) -> Vec<PathBuf> {
    let (mut unexpected, mut pending) = (Vec::new(), directory_entries(root));
    while let Some(path) = pending.pop() {
        let is_copied = path.strip_prefix(root).is_ok_and(|relative| copy.join(relative).exists());
        if !is_copied && !is_disposable(root, &path) {
            unexpected.push(path);
        } else if is_copied && !recursive.contains(&path) {
            pending.extend(directory_entries(&path));
        }
    }
    unexpected.sort();
    unexpected
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a key that is dropped from copies because it is named like something disposable.
    #[test]
    fn no_key_is_disposable() {
        let root = Path::new("/data");
        let key = |name| root.join("key-stores/proxy/keys").join(name);
        for name in ["lock", "output", "troubles", "faults.json", "a.tmp", "backup.2024.tmp", "a.draft"] {
            assert!(!is_disposable(root, &key(name)), "{name}");
        }
        assert!(is_disposable(root, &key("foo.0.4711#tmp")));
    }
}
