//! Warns at startup about sensitive files that every user of the machine can read or modify.
//!
//! Each warning includes the command that fixes the permissions, and the file is used anyway. Group permissions are
//! ignored, because container volumes grant them on purpose. `keyrum_crypto` applies a stricter check to the files that
//! hold a Region's keys.

pub mod network;

use std::fs::{self, Metadata};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use keyrum_node::data::DataDir;
use keyrum_node::topology::Topology;
use keyrum_terminal::output;

/// The permission bits for users other than the owner and the group.
const OTHERS_READ: u32 = 0o004;
const OTHERS_WRITE: u32 = 0o002;
const OTHERS_EXECUTE: u32 = 0o001;

/// In a directory with the sticky bit, other users can replace only their own files.
const STICKY: u32 = 0o1000;

/// Warns if every user can read or modify a secret file that the operator has specified.
pub fn warn_if_file_exposed(path: &Path) {
    // Only regular files are checked. Other users cannot access a pipe.
    if let Ok(metadata) = fs::metadata(path)
        && metadata.is_file()
        && let Some(warning) = permission_warning(path, &metadata, OTHERS_READ | OTHERS_WRITE)
    {
        output::print_stderr(&warning);
    }
}

/// Warns about exposed files and directories in the data directory, and about an exposed TLS key of the endpoint.
pub fn warn_about_exposed_files(data_dir: &DataDir, topology: &Topology) {
    let mut warnings = Vec::new();
    collect_warnings(data_dir.root(), &mut warnings);
    warnings.iter().for_each(|warning| output::print_stderr(warning));
    topology.tls_key.iter().for_each(|key| warn_if_file_exposed(key));
}

/// Appends the warnings for `path` and everything below it. No file should be world-writable, and keys, tokens and
/// stores should not be world-readable either.
fn collect_warnings(path: &Path, warnings: &mut Vec<String>) {
    let Ok(metadata) = fs::symlink_metadata(path) else {
        return;
    };
    let name = path.file_name().unwrap_or_default();
    // The directory `store` holds a node's Raft log, which reveals policies and tags. It gets one warning as a whole.
    let is_store = name == "store";
    if !metadata.is_dir() {
        let is_secret = path.extension().is_some_and(|extension| extension == "key" || extension == "token");
        let forbidden = if is_secret { OTHERS_READ | OTHERS_WRITE } else { OTHERS_WRITE };
        if metadata.is_file() {
            warnings.extend(permission_warning(path, &metadata, forbidden));
        }
        return;
    }

    let is_sticky = metadata.permissions().mode() & STICKY != 0;
    let forbidden = match (is_store, is_sticky) {
        (true, _) => OTHERS_READ | OTHERS_WRITE,
        (false, false) => OTHERS_WRITE,
        (false, true) => 0,
    };
    warnings.extend(permission_warning(path, &metadata, forbidden));

    // If other users cannot enter a directory, the permissions of its contents do not matter.
    if !is_store && metadata.permissions().mode() & OTHERS_EXECUTE != 0 {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        paths.iter().for_each(|path| collect_warnings(path, warnings));
    }
}

/// Returns a warning if other users have any of the `forbidden` permissions.
fn permission_warning(path: &Path, metadata: &Metadata, forbidden: u32) -> Option<String> {
    let mode = metadata.permissions().mode() & 0o7777;
    let access = match (mode & forbidden & OTHERS_READ, mode & forbidden & OTHERS_WRITE) {
        (0, 0) => return None,
        (_, 0) => "read",
        (0, _) => "change",
        _ => "read and change",
    };
    let path = path.display();
    Some(format!(
        "keyrum: every user of this machine can {access} {path} (mode {mode:04o}); run `chmod o-rwx {path}` to \
         restrict access"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a missing warning about a world-writable certificate directory or a world-readable key. Also catches a
    /// needless warning about group permissions, or about files that other users cannot reach.
    #[test]
    fn world_accessible_files_cause_warnings() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("data");
        for name in ["certs", "us-east-1/node-1/store"] {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        let (key, public) = (root.join("certs/a.key"), root.join("certs/a.pem"));
        fs::write(&key, "").unwrap();
        fs::write(&public, "").unwrap();
        let set_mode = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        let assert_warnings = |expected: &[(&str, &str)]| {
            let mut warnings = Vec::new();
            collect_warnings(&root, &mut warnings);
            assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
            for (warning, (path, access)) in warnings.iter().zip(expected) {
                let path = root.join(path).display().to_string();
                assert!(warning.contains(&format!("can {access} {path} (")), "{warning}");
                assert!(warning.contains(&format!("`chmod o-rwx {path}`")), "{warning}");
            }
        };
        let node = root.join("us-east-1/node-1");
        // These are the modes that a typical umask produces. The node's directory is private, which protects its store.
        for path in [&root, &root.join("certs"), &root.join("us-east-1"), &node.join("store")] {
            set_mode(path, 0o755);
        }
        set_mode(&node, 0o700);
        set_mode(&key, 0o600);
        set_mode(&public, 0o644);
        assert_warnings(&[]);
        // These are the modes that Kubernetes sets with fsGroup.
        for (path, mode) in [(&key, 0o660), (&public, 0o660), (&node, 0o2770), (&root, 0o2775)] {
            set_mode(path, mode);
        }
        assert_warnings(&[]);

        // Expose the certificates, their directory and the store.
        set_mode(&key, 0o644);
        set_mode(&public, 0o666);
        set_mode(&root.join("certs"), 0o777);
        set_mode(&node, 0o755);
        assert_warnings(&[
            ("certs", "change"),
            ("certs/a.key", "read"),
            ("certs/a.pem", "change"),
            ("us-east-1/node-1/store", "read"),
        ]);
        // A world-writable directory with the sticky bit is safe, and a private directory hides its contents.
        set_mode(&root, 0o1777);
        set_mode(&root.join("certs"), 0o700);
        assert_warnings(&[("us-east-1/node-1/store", "read")]);
        set_mode(&root, 0o700);
        assert_warnings(&[]);
    }
}
