//! Keeps the private keys in a data directory out of Git.
//!
//! - If the data directory holds only Keyrum's files, one `.gitignore` hides all of it.
//! - If it also holds a user's files, each of Keyrum's subdirectories gets such a `.gitignore` instead.
//! - If a subdirectory mixes Keyrum's files with the user's, its `.gitignore` lists Keyrum's files by name.
//!
//! An existing `.gitignore` is never changed.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use keyrum_types::Region;

use super::backup::copy::ORIGINAL_MANIFEST;
use super::backup::secret_files::ORIGINAL_AUTHORITY;
use super::manifest::{MANIFEST_FILE, SPARE_MANIFEST_FILE};
use super::{STACK_FILES, TOPOLOGY, directory_entries, disposable};

const GITIGNORE: &str = ".gitignore";
const IGNORE_ALL: &str = "*\n";

/// The `.gitignore` that names Keyrum's files in a `certs` directory that the user's project also uses.
const IGNORE_CERTIFICATES: &str = "/.gitignore\n/authority.*\n/endpoint.*\n/operator.*\n/*-node-*\n/lock\n";

/// The files of a mock XKS proxy.
const XKS_PROXY_FILES: [&str; 4] = ["certificate-key.pem", "certificate.pem", "credential.json", "keys"];

/// Hides a data directory's contents from Git. It never fails, because the cluster works without the file.
pub fn hide_from_git(root: &Path) {
    let entries = directory_entries(root);
    // `certs` has its own `.gitignore` only if an earlier call found that the user shares the data directory.
    let was_shared = root.join("certs").join(GITIGNORE).exists();
    if !was_shared && !contains_working_directory(root) && entries.iter().all(|entry| belongs_to_keyrum(root, entry)) {
        create_gitignore(root, IGNORE_ALL);
    }
    // The user shares the directory, so hide Keyrum's subdirectories individually. If `certs` has the user's files too,
    // it gets no `.gitignore` in the first step, and the selective one in the second.
    if !is_hidden(root) {
        let directories = entries.iter().filter(|entry| is_keyrum_directory(entry));
        directories.for_each(|directory| create_gitignore(directory, IGNORE_ALL));
        if entries.contains(&root.join("certs")) {
            create_gitignore(&root.join("certs"), IGNORE_CERTIFICATES);
        }
    }
}

/// Hides the files of a mock XKS proxy from Git.
pub fn hide_xks_proxy_from_git(directory: &Path) {
    let names = XKS_PROXY_FILES.into_iter().chain([GITIGNORE]);
    create_gitignore(directory, &names.map(|name| format!("/{name}\n")).collect::<String>());
}

/// Returns whether a directory exists and is empty, except for Keyrum's `.gitignore`, which `rm DIR/*` leaves behind.
pub fn is_empty_directory(root: &Path) -> bool {
    let is_ours = |entry: fs::DirEntry| entry.file_name() == GITIGNORE && is_hidden(root);
    fs::read_dir(root).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_ours)))
}

/// Removes Keyrum's `.gitignore` from a directory that contains nothing else.
pub(super) fn remove_if_alone(root: &Path) {
    if is_empty_directory(root) {
        // The caller's next step reports a directory that cannot be changed.
        let _ = fs::remove_file(root.join(GITIGNORE));
    }
}

/// Returns whether a directory has the `.gitignore` with which Keyrum hides everything.
fn is_hidden(directory: &Path) -> bool {
    fs::read(directory.join(GITIGNORE)).is_ok_and(|content| content == IGNORE_ALL.as_bytes())
}

/// Returns whether the current working directory is `root` or below it. The user may then add files to `root` later.
fn contains_working_directory(root: &Path) -> bool {
    let (here, root) = (std::env::current_dir(), root.canonicalize());
    matches!((here, root), (Ok(here), Ok(root)) if here.starts_with(&root))
}

/// Returns whether an entry of the data directory belongs to Keyrum, and not to the user.
fn belongs_to_keyrum(root: &Path, entry: &Path) -> bool {
    let files = [MANIFEST_FILE, SPARE_MANIFEST_FILE, ORIGINAL_MANIFEST, STACK_FILES, "domain-key.rotating"];
    // A topology file that was there before the cluster is the user's.
    let is_own_topology = entry.ends_with(TOPOLOGY) && root.join(MANIFEST_FILE).exists();
    // Disposable entries, such as the lock file, are Keyrum's. The exception is `certs`, which the user may share.
    let is_own_disposable = !entry.ends_with("certs") && disposable::is_disposable(root, entry);
    files.iter().any(|name| entry.ends_with(name)) || is_own_topology || is_keyrum_directory(entry) || is_own_disposable
}

/// Returns whether an entry is a subdirectory with only Keyrum's files: the CA from a backup, the mock key stores,
/// Keyrum's certificates, or a Region's directory.
fn is_keyrum_directory(entry: &Path) -> bool {
    let name = entry.file_name().unwrap_or_default().to_string_lossy();
    let has_keys = || ["domain.key", super::REGION_KEY].iter().any(|key| entry.join(key).exists());
    let has_only_own_certificates = || {
        directory_entries(entry).iter().all(|file| {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            name.contains("-node-")
                || [".", "authority.", "endpoint.", "operator.", "lock"].iter().any(|own| name.starts_with(own))
        })
    };
    entry.is_dir()
        && ([ORIGINAL_AUTHORITY, "key-stores"].contains(&&*name)
            || name == "certs" && has_only_own_certificates()
            || name.parse::<Region>().is_ok() && has_keys())
}

/// Writes a `.gitignore` with this content, unless the directory already has one. Never fails.
fn create_gitignore(directory: &Path, content: &str) {
    let path = directory.join(GITIGNORE);
    let mut options = OpenOptions::new();
    // Opening fails if the file exists.
    let Ok(mut file) = options.write(true).create_new(true).mode(0o600).open(&path) else {
        return;
    };
    let written = file.write_all(content.as_bytes());
    if let Err(error) = written.and_then(|()| keyrum_types::durability::sync(|| file.sync_all())) {
        tracing::warn!(%error, path = %path.display(), "cannot hide the data directory from Git");
        // An empty file would be mistaken for the user's own `.gitignore`.
        let _ = fs::remove_file(&path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a project's own certificates that become hidden.
    #[test]
    fn a_shared_certs_directory_names_keyrums_files() {
        let root = tempfile::tempdir().unwrap();
        let certs = root.path().join("certs");
        fs::create_dir(&certs).unwrap();
        fs::write(certs.join("my-ca.pem"), "text").unwrap();
        hide_from_git(root.path());
        assert!(!is_hidden(root.path()));
        assert_eq!(fs::read_to_string(certs.join(GITIGNORE)).unwrap(), IGNORE_CERTIFICATES);
    }

    /// Catches keys that stay visible to Git, a user's files that become hidden, and a replaced `.gitignore`.
    #[test]
    fn only_keyrums_files_are_hidden() {
        for users_file in [None, Some("main.py"), Some(".git"), Some(GITIGNORE)] {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            for directory in ["certs", "us-east-1"] {
                fs::create_dir(root.join(directory)).unwrap();
            }
            for file in ["lock", MANIFEST_FILE, "us-east-1/domain.key"].into_iter().chain(users_file) {
                fs::write(root.join(file), "text").unwrap();
            }
            if users_file.is_some() {
                // A directory of the user's project that is named like a Region.
                fs::create_dir(root.join("eu-west-1")).unwrap();
            }
            hide_from_git(root);
            let hidden = ["", "certs", "us-east-1", "eu-west-1"].map(|name| is_hidden(&root.join(name)));
            let is_shared = users_file.is_some();
            assert_eq!(hidden, [!is_shared, is_shared, is_shared, false], "{users_file:?}");
        }
    }
}
