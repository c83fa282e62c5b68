//! What every user of the machine may read or change although it decides who has the keys: named at the start,
//! with the command that mends it, and used all the same.
//!
//! A file's group is left alone: volumes give files to one on purpose. The files with a Region's keys have a
//! stricter check of their own, in `keyrum_crypto`.

pub mod network;

use std::fs::{self, Metadata};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use keyrum_node::data::DataFolder;
use keyrum_node::output;
use keyrum_node::topology::Topology;

/// Rights of others than owner and group.
const READ: u32 = 0o004;
const WRITE: u32 = 0o002;
const ENTER: u32 = 0o001;

/// In a folder with this bit, others can replace only what is theirs.
const STICKY: u32 = 0o1000;

/// Names a file with secrets that somebody gave on the command line, if all may read or change it.
pub fn name_file(path: &Path) {
    // A pipe is nobody else's.
    if let Ok(found) = fs::metadata(path)
        && found.is_file()
        && let Some(words) = told(path, &found, READ | WRITE)
    {
        output::remark(&words);
    }
}

/// Names what all may read or change of what a cluster is started with.
pub fn name_all(folder: &DataFolder, topology: &Topology) {
    let mut found = Vec::new();
    look(folder.root(), &mut found);
    found.iter().for_each(|words| output::remark(words));
    topology.tls_key.iter().for_each(|key| name_file(key));
}

fn look(path: &Path, found: &mut Vec<String>) {
    let Ok(metadata) = fs::symlink_metadata(path) else {
        return;
    };
    let name = path.file_name().unwrap_or_default();
    // The log tells of policies and tags; it is named as a whole.
    let is_store = name == "store";
    if !metadata.is_dir() {
        let secret = path
            .extension()
            .is_some_and(|end| end == "key" || end == "token");
        let rights = if secret { READ | WRITE } else { WRITE };
        if metadata.is_file() {
            found.extend(told(path, &metadata, rights));
        }
        return;
    }
    let rights = match (is_store, metadata.permissions().mode() & STICKY) {
        (true, _) => READ | WRITE,
        (false, 0) => WRITE,
        (false, _) => 0,
    };
    found.extend(told(path, &metadata, rights));
    // What nobody else can get to needs no rights of its own.
    if !is_store && metadata.permissions().mode() & ENTER != 0 {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        paths.iter().for_each(|path| look(path, found));
    }
}

/// What to say if others have one of these rights.
fn told(path: &Path, metadata: &Metadata, rights: u32) -> Option<String> {
    let mode = metadata.permissions().mode() & 0o7777;
    let may = match (mode & rights & READ, mode & rights & WRITE) {
        (0, 0) => return None,
        (_, 0) => "read",
        (0, _) => "change",
        _ => "read and change",
    };
    let path = path.display();
    Some(format!(
        "keyrum: every user of this machine can {may} {path} (mode {mode:04o}); run `chmod o-rwx {path}` to \
         restrict access"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a folder in which all may replace certificates, or keys that all may read, of which nobody is
    /// told; and words about what only a group may use, or what nobody can get to.
    #[test]
    fn what_is_open_to_all_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("data");
        for name in ["certs", "us-east-1/node-1/store"] {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        let (key, public) = (root.join("certs/a.key"), root.join("certs/a.pem"));
        fs::write(&key, "").unwrap();
        fs::write(&public, "").unwrap();
        let set = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        let names = |expected: &[(&str, &str)]| {
            let mut found = Vec::new();
            look(&root, &mut found);
            assert_eq!(found.len(), expected.len(), "{found:?}");
            for (words, (path, may)) in found.iter().zip(expected) {
                let path = root.join(path).display().to_string();
                assert!(words.contains(&format!("can {may} {path} (")), "{words}");
                assert!(words.contains(&format!("`chmod o-rwx {path}`")), "{words}");
            }
        };
        let node = root.join("us-east-1/node-1");
        // As a usual umask makes them, above a folder that is closed.
        for path in [
            &root,
            &root.join("certs"),
            &root.join("us-east-1"),
            &node.join("store"),
        ] {
            set(path, 0o755);
        }
        set(&node, 0o700);
        set(&key, 0o600);
        set(&public, 0o644);
        names(&[]);
        // Kubernetes' fsGroup.
        for (path, mode) in [
            (&key, 0o660),
            (&public, 0o660),
            (&node, 0o2770),
            (&root, 0o2775),
        ] {
            set(path, mode);
        }
        names(&[]);

        set(&key, 0o644);
        set(&public, 0o666);
        set(&root.join("certs"), 0o777);
        set(&node, 0o755);
        names(&[
            ("certs", "change"),
            ("certs/a.key", "read"),
            ("certs/a.pem", "change"),
            ("us-east-1/node-1/store", "read"),
        ]);
        set(&root, 0o1777);
        set(&root.join("certs"), 0o700);
        names(&[("us-east-1/node-1/store", "read")]);
        set(&root, 0o700);
        names(&[]);
    }
}
