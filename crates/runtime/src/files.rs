//! Creates, replaces and deletes files durably. By default, only the owner can access what it creates.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use keyrum_types::durability;

/// Creates a directory and its missing parents, accessible only to this user. Syncs each new directory's parent, so
/// that a power loss cannot remove the directory together with files that were later synced in it.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    if path.is_empty() || path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        create_private_dir(parent)?;
    }
    match std::fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
        created => created?,
    }
    sync_parent_dir(path)
}

/// Replaces a file atomically and durably. A reader sees either the old or the new contents.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.tmp", std::process::id()));
    replace_via(&path.with_file_name(name), path, bytes, 0o600)
}

/// Replaces a file like [`replace`], through a temporary file that no other writer uses, and with these permissions.
pub fn replace_via(temporary: &Path, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    // A file that a crash has left behind may have other permissions.
    let _ = std::fs::remove_file(temporary);
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(temporary)?;
    file.write_all(bytes)
        .and_then(|()| durability::sync(|| file.sync_all()))
        .and_then(|()| std::fs::rename(temporary, path))
        .inspect_err(|_| drop(std::fs::remove_file(temporary)))?;
    sync_parent_dir(path)
}

/// Gives a finished file or directory its final name, durably. After a failure it has its previous name, so that the
/// operation can be repeated.
pub fn publish(staging: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(staging, to)?;
    sync_parent_dir(to).inspect_err(|_| drop(std::fs::rename(to, staging)))
}

/// Creates an empty file, or empties an existing one. Nothing is synced.
pub fn create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    options.mode(0o600).open(path)
}

/// Creates an empty file, and syncs it even if it already existed.
pub fn touch(path: &Path) -> io::Result<()> {
    let file = create(path)?;
    durability::sync(|| file.sync_all())?;
    sync_parent_dir(path)
}

/// Deletes a file or a directory tree, durably. A missing path is not an error. Its parent is synced even then, because
/// an earlier deletion may not be durable yet.
pub fn remove_all(path: &Path) -> io::Result<()> {
    let ignore_not_found = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    };
    let removed = match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => std::fs::remove_dir_all(path),
        Ok(_) => std::fs::remove_file(path),
        Err(error) => Err(error),
    };
    removed.or_else(ignore_not_found)?;
    sync_parent_dir(path).or_else(ignore_not_found)
}

/// Syncs a directory, which makes its entries durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    durability::sync(|| File::open(dir)?.sync_all())
}

/// Syncs the directory that contains a path.
pub fn sync_parent_dir(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(dir) if !dir.is_empty() => sync_dir(dir),
        _ => sync_dir(Path::new(".")),
    }
}
