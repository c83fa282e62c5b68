//! The parts of a data directory that a copy omits.
//!
//! Every entry is either copied or listed here as disposable. `cluster copy` reports any other entry.

use std::path::{Path, PathBuf};

use super::below;

/// Paths that a copy does not need, relative to the data directory. `*` matches one component.
const DISPOSABLE: &[&str] = &[
    // The state and output of running processes.
    "lock",
    "run.json",
    "control.sock",
    "*/*/output",
    // A copy is another cluster, and generates its own credentials.
    "certs",
    "*/*/admin.token",
    // Injected faults.
    "power",
    "key-stores/*/faults.json",
    "key-stores/*/troubles",
    "key-stores/*/troubles-met",
];

/// Returns whether a copy of the data directory `root` does not need this path.
pub(super) fn is_disposable(root: &Path, path: &Path) -> bool {
    let relative = path.strip_prefix(root).unwrap_or(path);
    let matches = |pattern: &&str| {
        let parts = || pattern.split('/');
        parts().count() == relative.iter().count()
            && parts()
                .zip(relative)
                .all(|(part, name)| part == "*" || part == name)
    };
    DISPOSABLE.iter().any(matches) || is_temporary(path)
}

/// Returns whether this is `NAME.PID.tmp`, a file that is still being written. A mock's key may be named `NAME.tmp`.
fn is_temporary(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let parts = name
        .strip_suffix(".tmp")
        .and_then(|name| name.rsplit_once('.'));
    parts.is_some_and(|(_, pid)| pid.parse::<u32>().is_ok())
}

/// Returns the entries of `root` that are neither in `copy` nor disposable.
///
/// Skips the directories in `whole`: they were copied recursively, and a running cluster has changed them since.
pub(super) fn unexpected(root: &Path, copy: &Path, whole: &[PathBuf]) -> Vec<PathBuf> {
    let (mut found, mut pending) = (Vec::new(), below(root));
    while let Some(path) = pending.pop() {
        let is_copied = path
            .strip_prefix(root)
            .is_ok_and(|relative| copy.join(relative).exists());
        if !is_copied && !is_disposable(root, &path) {
            found.push(path);
        } else if is_copied && !whole.contains(&path) {
            pending.extend(below(&path));
        }
    }
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a key that is dropped from copies because it is named like something disposable.
    #[test]
    fn no_key_is_disposable() {
        let root = Path::new("/data");
        let key = |name| root.join("key-stores/proxy/keys").join(name);
        for name in ["lock", "output", "troubles", "faults.json", "a.tmp"] {
            assert!(!is_disposable(root, &key(name)), "{name}");
        }
        assert!(is_disposable(root, &key("foo.0.4711.tmp")));
    }
}
