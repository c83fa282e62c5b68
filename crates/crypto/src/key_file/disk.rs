//! Reads key files, and writes them atomically and durably.
//!
//! Nodes on one host may share a key file, so a process that updates one holds an advisory file lock, and replaces the
//! file with a complete, synced copy. These hidden files can exist next to a key file NAME:
//!
//! - `.NAME.lock` is the file on which the advisory lock is taken.
//! - `.NAME.draft` holds the new contents until it is renamed to NAME.
//! - `.NAME.old` is a hard link to the replaced file, which exists until that file has been overwritten with zeros.
//! - `.NAME.seals` is the *marker*, which records the active domain key version and contains no secrets.
//!
//! The replaced file is overwritten when it has a secret that must be erased: a destroyed version, or the plaintext of
//! a file that is being locked. If a crash leaves `.NAME.draft` or `.NAME.old` behind, the next process that opens or
//! updates the key file erases it. Some disks and file systems do not overwrite data in place, so the old bytes may
//! still survive.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use keyrum_types::Entropy;
use keyrum_types::durability;
use zeroize::Zeroizing;

use super::error::{KeyFileError, SecretKind};

/// The maximum size of a key file, which is enough for hundreds of domain key versions.
const FILE_BYTES_MAX: usize = 64 << 10;

/// How much a key file may grow while it is read. Keyrum replaces key files atomically, but an editor may not.
const GROWTH_BYTES_MAX: usize = 4 << 10;

/// The setgid bit. New files in a directory with this bit belong to the directory's group.
const SETGID_BIT: u32 = 0o2000;

/// The suffix of the marker file's name.
const MARKER_SUFFIX: &str = ".seals";

/// What to do with the previous contents when a key file is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OldContents {
    /// Unlink them. They contain no secret that the new contents lack.
    Discard,
    /// Overwrite them with zeros, because they contain a secret that must be erased.
    Wipe,
}

/// The path of a key file, with the kind of secret that it holds for use in error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyFilePath {
    pub(super) path: PathBuf,
    pub(super) kind: SecretKind,
}

/// Exclusive access to a key file. It holds the advisory file lock until it is dropped.
pub(super) struct KeyFileGuard<'p> {
    key_file: &'p KeyFilePath,
    /// The file's canonical path, with symbolic links resolved.
    canonical_path: PathBuf,
    _lock: File,
}

impl KeyFilePath {
    pub(super) fn new(path: &Path, kind: SecretKind) -> Self {
        let path = path.to_owned();
        Self { path, kind }
    }

    pub(super) fn unusable(&self, problem: &'static str) -> KeyFileError {
        KeyFileError::Unusable { kind: self.kind, path: self.path.clone(), problem }
    }

    /// Returns a function that converts the I/O error of `action` to a [`KeyFileError`].
    fn io_error(&self, action: &'static str) -> impl FnOnce(io::Error) -> KeyFileError {
        let (kind, path) = (self.kind, self.path.clone());
        move |source| match source.kind() {
            ErrorKind::NotFound => KeyFileError::Missing { kind, path },
            ErrorKind::AlreadyExists => KeyFileError::Exists { kind, path },
            _ => KeyFileError::Io { kind, path, action, source },
        }
    }

    /// Reads the file. Fails if anyone but its owner has access, except for a group that the volume assigns to all
    /// files.
    pub(super) fn read(&self) -> Result<Zeroizing<Vec<u8>>, KeyFileError> {
        let file = File::open(&self.path).map_err(self.io_error("open"))?;
        let metadata = file.metadata().map_err(self.io_error("inspect"))?;
        if !metadata.is_file() {
            return Err(self.unusable("the path is not a regular file"));
        }

        let mode = metadata.permissions().mode() & 0o777;
        let others_have_access = mode & 0o007 != 0;
        let group_has_access = mode & 0o070 != 0;
        if others_have_access || (group_has_access && !self.directory_assigns_group(metadata.gid())) {
            return Err(KeyFileError::InsecurePermissions { kind: self.kind, path: self.path.clone(), mode });
        }

        // Allocate once, so that no reallocation leaves a copy of the secret in memory. Wiping the buffer takes time,
        // and every node reads its key files each second, so it has the maximum size only if the file's is unknown.
        let limit = match usize::try_from(metadata.len()) {
            Ok(length @ 1..=FILE_BYTES_MAX) => (length + GROWTH_BYTES_MAX).min(FILE_BYTES_MAX),
            _ => FILE_BYTES_MAX,
        };
        let mut bytes = Zeroizing::new(Vec::with_capacity(limit + 1));
        file.take(limit as u64 + 1).read_to_end(&mut bytes).map_err(self.io_error("read"))?;
        if bytes.len() > limit {
            return Err(self.unusable("the file is too large for a key file"));
        }
        Ok(bytes)
    }

    /// Returns whether the file's directory assigns all new files to `group`. Kubernetes sets up volumes this way for a
    /// pod with an `fsGroup`, and every file then has mode 0660.
    fn directory_assigns_group(&self, group: u32) -> bool {
        let dir = fs::metadata(parent_dir(&self.path));
        dir.is_ok_and(|dir| dir.permissions().mode() & SETGID_BIT != 0 && dir.gid() == group)
    }

    /// Creates the file, or fails if it exists. The file is durable on return.
    pub(super) fn create(&self, text: &[u8], entropy: &dyn Entropy) -> Result<(), KeyFileError> {
        let mut random = [0; 8];
        entropy.fill(&mut random);
        // The draft's name is random, because other processes may be creating the file at the same time.
        let suffix = format!("-{:016x}.draft", u64::from_be_bytes(random));
        let draft = hidden_sibling(&self.path, &suffix);
        let cannot_write =
            |source| KeyFileError::Io { kind: self.kind, path: self.path.clone(), action: "write", source };
        let result = write_new(&draft, text)
            .map_err(cannot_write)
            .and_then(|()| publish(&draft, &self.path).map_err(self.io_error("create")));
        let _ = fs::remove_file(&draft);
        result?;
        sync_parent_dir(&self.path).map_err(self.io_error("sync the directory of"))
    }

    /// Returns the text of the marker file, if there is one.
    pub(super) fn read_marker(&self) -> Option<String> {
        fs::read_to_string(self.marker_path()?).ok()
    }

    /// Returns the path of the marker file, or `None` if the key file does not exist.
    pub(super) fn marker_path(&self) -> Option<PathBuf> {
        Some(hidden_sibling(&fs::canonicalize(&self.path).ok()?, MARKER_SUFFIX))
    }

    /// Removes the marker that an earlier key file at this path left behind.
    pub(super) fn remove_marker(&self) -> Result<(), KeyFileError> {
        match fs::remove_file(hidden_sibling(&self.path, MARKER_SUFFIX)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(self.io_error("remove the marker file next to")(error))
            }
            _ => Ok(()),
        }
    }

    /// Takes the advisory file lock, and blocks while another process or thread holds it.
    pub(super) fn lock_for_update(&self) -> Result<KeyFileGuard<'_>, KeyFileError> {
        let file = fs::canonicalize(&self.path).map_err(self.io_error("find"))?;
        Ok(KeyFileGuard { key_file: self, _lock: lock(&file).map_err(self.io_error("lock"))?, canonical_path: file })
    }

    /// Erases the temporary files that a crash left behind. Call this only after the key file was read successfully.
    pub(super) fn remove_leftovers(&self) -> Result<(), KeyFileError> {
        let file = fs::canonicalize(&self.path).map_err(self.io_error("find"))?;
        let found = leftovers(&file).map_err(self.io_error("list leftover temporary files next to"))?;
        if found.is_empty() {
            return Ok(());
        }
        self.lock_for_update()?.remove_leftovers()
    }
}

impl KeyFileGuard<'_> {
    /// See [`KeyFilePath::remove_leftovers`].
    pub(super) fn remove_leftovers(&self) -> Result<(), KeyFileError> {
        let wipe_all =
            || leftovers(&self.canonical_path)?.iter().try_for_each(|leftover| wipe(leftover, &self.canonical_path));
        wipe_all().map_err(self.key_file.io_error("remove leftover temporary files next to"))
    }

    /// Atomically replaces the marker file.
    pub(super) fn write_marker(&self, text: &str) -> Result<(), KeyFileError> {
        let draft = hidden_sibling(&self.canonical_path, &format!("{MARKER_SUFFIX}.draft"));
        let written = write_new(&draft, text.as_bytes())
            .and_then(|()| fs::rename(&draft, hidden_sibling(&self.canonical_path, MARKER_SUFFIX)))
            .and_then(|()| sync_parent_dir(&self.canonical_path));
        written.map_err(self.key_file.io_error("write the marker file next to"))
    }

    /// Atomically replaces the file's contents with `text`. The change is durable on return.
    pub(super) fn replace(&self, text: &[u8], old: OldContents) -> Result<(), KeyFileError> {
        self.replace_in_steps(text, old, &mut || Ok(()))
    }

    /// Implements `replace`, and calls `after_step` after each step so that a test can simulate a crash there.
    pub(super) fn replace_in_steps(
        &self,
        text: &[u8],
        old: OldContents,
        after_step: &mut dyn FnMut() -> io::Result<()>,
    ) -> Result<(), KeyFileError> {
        if text.len() > FILE_BYTES_MAX {
            return Err(self.key_file.unusable("the file would exceed the maximum size of a key file"));
        }

        let file = &self.canonical_path;
        let draft = hidden_sibling(file, ".draft");
        let old_file = hidden_sibling(file, ".old");
        let mut replace = || -> io::Result<()> {
            write_new(&draft, text)?;
            after_step()?;

            let mut unlinked_old_file = None;
            if old == OldContents::Wipe {
                // Keep a link to the old contents until they are overwritten, so that they can still be found after a
                // crash. Without hard links, keep the old file open instead.
                match link(file, &old_file) {
                    Err(error) if is_hard_link_unsupported(&error) => {
                        unlinked_old_file = Some(OpenOptions::new().write(true).open(file)?);
                    }
                    linked => linked?,
                }
                sync_parent_dir(file)?;
                after_step()?;
            }

            fs::rename(&draft, file)?;
            after_step()?;
            sync_parent_dir(file)?;
            after_step()?;
            match (old, &mut unlinked_old_file) {
                (OldContents::Wipe, Some(old_file)) => overwrite(old_file),
                (OldContents::Wipe, None) => wipe(&old_file, file),
                (OldContents::Discard, _) => Ok(()),
            }
        };
        replace().map_err(self.key_file.io_error("replace"))
    }
}

/// Overwrites a leftover file with zeros and removes it. If it is a hard link to `key_file`, it is only unlinked.
fn wipe(path: &Path, key_file: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    let (leftover, current) = (file.metadata()?, fs::metadata(key_file)?);
    if (leftover.dev(), leftover.ino()) != (current.dev(), current.ino()) {
        overwrite(&mut file)?;
    }
    fs::remove_file(path)?;
    sync_parent_dir(key_file)
}

fn overwrite(file: &mut File) -> io::Result<()> {
    let length = usize::try_from(file.metadata()?.len()).unwrap_or(FILE_BYTES_MAX);
    file.write_all(&vec![0; length.min(FILE_BYTES_MAX)])?;
    durability::sync(|| file.sync_all())
}

/// Gives a draft its final name, or fails if a file with that name exists.
fn publish(draft: &Path, path: &Path) -> io::Result<()> {
    // Unlike a rename, a hard link fails if the target exists.
    match link(draft, path) {
        Err(error) if is_hard_link_unsupported(&error) => {
            // Without hard links, the file lock excludes other processes that are creating the file.
            let _lock = lock(path)?;
            if path.try_exists()? { Err(ErrorKind::AlreadyExists.into()) } else { fs::rename(draft, path) }
        }
        linked => linked,
    }
}

/// Returns whether the error means that the file system does not support hard links. FAT, some FUSE file systems and
/// some network shares do not.
fn is_hard_link_unsupported(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported | ErrorKind::TooManyLinks)
}

fn link(from: &Path, to: &Path) -> io::Result<()> {
    #[cfg(test)]
    if super::tests::WITHOUT_LINKS.get() {
        return Err(ErrorKind::Unsupported.into());
    }
    fs::hard_link(from, to)
}

/// Takes the advisory lock for the key file at this path, and blocks until it is available.
fn lock(file: &Path) -> io::Result<File> {
    let lock =
        OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(hidden_sibling(file, ".lock"))?;
    lock.lock().map(|()| lock)
}

/// Lists the temporary files that an interrupted update or creation left next to a key file.
fn leftovers(file: &Path) -> io::Result<Vec<PathBuf>> {
    let (prefix, old) = (hidden_sibling(file, ""), hidden_sibling(file, ".old"));
    let prefix = prefix.as_os_str().as_encoded_bytes();
    let mut paths = Vec::new();
    for entry in fs::read_dir(parent_dir(file))? {
        let path = entry?.path();
        let bytes = path.as_os_str().as_encoded_bytes();
        if path == old || bytes.starts_with(prefix) && bytes.ends_with(b".draft") {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Returns the path of the hidden file `.NAME<suffix>` next to the key file NAME.
fn hidden_sibling(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(suffix);
    parent_dir(path).join(name)
}

fn parent_dir(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if dir != Path::new("") => dir,
        _ => Path::new("."),
    }
}

fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    durability::sync(|| file.sync_all())
}

/// Syncs the directory that contains `path`.
fn sync_parent_dir(path: &Path) -> io::Result<()> {
    durability::sync(|| File::open(parent_dir(path))?.sync_all())
}
