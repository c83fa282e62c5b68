//! Writing files that others read, or must not read.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use keyrum_types::durability;

/// Makes a folder, and those above it, that only this user may enter, durably: what is synced in
/// it later must not vanish with its name.
pub fn private_folder(path: &Path) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        private_folder(parent)?;
    }
    match std::fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
        made => made?,
    }
    sync_folder_of(path)
}

/// Replaces a file so that a reader sees the old text or the new one, durably.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.tmp", std::process::id()));
    let temporary = path.with_file_name(name);
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;
    file.write_all(bytes)?;
    durability::sync(|| file.sync_all())?;
    std::fs::rename(&temporary, path)?;
    sync_folder_of(path)
}

/// Sees that a file is there, durably, also if it was there before.
pub fn touch(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    durability::sync(|| file.sync_all())?;
    sync_folder_of(path)
}

/// Removes a file, or a folder with everything in it, durably. It may be gone already, but perhaps
/// only until the power goes: the folder it was in is synced all the same.
pub fn remove_all(path: &Path) -> io::Result<()> {
    let gone = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    };
    let removed = match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => std::fs::remove_dir_all(path),
        Ok(_) => std::fs::remove_file(path),
        Err(error) => Err(error),
    };
    removed.or_else(gone)?;
    sync_folder_of(path).or_else(gone)
}

/// Sees that the names in a folder are durable.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    durability::sync(|| File::open(folder)?.sync_all())
}

fn sync_folder_of(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => sync_folder(folder),
        _ => sync_folder(Path::new(".")),
    }
}
