//! The storage of a mock key store (an XKS proxy or an HSM): files in a directory, or a map in memory.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use keyrum_runtime::{files, lock};
use zeroize::Zeroizing;

/// The suffix of a file that is being written. No key's file name has it, because `#` is escaped in those names.
pub const TEMPORARY_SUFFIX: &str = "#tmp";

/// Stores small files by name. A name may contain one slash. Nothing is cached, so changes by other processes take
/// effect at once.
pub(crate) enum MockStorage {
    Directory(PathBuf),
    Memory(Mutex<BTreeMap<String, Zeroizing<Vec<u8>>>>),
}

impl MockStorage {
    /// Opens a directory as storage. Creates it if necessary, with access only for its owner.
    pub(crate) fn open_directory(path: &Path) -> io::Result<Self> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700).create(path.join("keys"))?;
        Ok(Self::Directory(path.to_owned()))
    }

    pub(crate) fn read(&self, name: &str) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
        match self {
            Self::Directory(dir) => match fs::read(dir.join(name)) {
                Ok(bytes) => Ok(Some(Zeroizing::new(bytes))),
                // A key may be named `..`, which is a directory.
                Err(error) if is_missing_file(&error) => Ok(None),
                Err(error) => Err(error),
            },
            Self::Memory(files) => Ok(lock(files).get(name).cloned()),
        }
    }

    /// Replaces a file atomically.
    pub(crate) fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Directory(dir) => write_file(dir, name, bytes),
            Self::Memory(files) => {
                let bytes = Zeroizing::new(bytes.to_vec());
                lock(files).insert(name.to_owned(), bytes);
                Ok(())
            }
        }
    }

    /// Creates a file atomically. Returns `false` if it exists, so only one of several concurrent callers succeeds.
    pub(crate) fn create(&self, name: &str, bytes: &[u8]) -> io::Result<bool> {
        match self {
            Self::Directory(dir) => create_file(dir, name, bytes),
            Self::Memory(files) => {
                let mut files = lock(files);
                let is_new = !files.contains_key(name);
                files.entry(name.to_owned()).or_insert_with(|| Zeroizing::new(bytes.to_vec()));
                Ok(is_new)
            }
        }
    }

    /// Removes a file, and returns whether it existed.
    pub(crate) fn remove(&self, name: &str) -> io::Result<bool> {
        match self {
            Self::Directory(dir) => match fs::remove_file(dir.join(name)) {
                Ok(()) => Ok(true),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
                Err(error) => Err(error),
            },
            Self::Memory(files) => Ok(lock(files).remove(name).is_some()),
        }
    }

    /// Returns the sorted names of the files in a subdirectory. A missing subdirectory counts as empty.
    pub(crate) fn names(&self, subdirectory: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        match self {
            Self::Directory(dir) => match fs::read_dir(dir.join(subdirectory)) {
                Ok(entries) => {
                    for entry in entries {
                        names.extend(entry?.file_name().into_string());
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            },
            Self::Memory(files) => {
                let files = lock(files);
                let name_in_subdirectory =
                    |name: &String| Some(name.strip_prefix(subdirectory)?.strip_prefix('/')?.to_owned());
                names.extend(files.keys().filter_map(name_in_subdirectory));
            }
        }
        names.retain(|name| !name.ends_with(TEMPORARY_SUFFIX));
        names.sort();
        Ok(names)
    }

    /// Increments a counter by appending one byte to its file. Several processes may do so concurrently.
    pub(crate) fn increment_counter(&self, name: &str) -> io::Result<()> {
        match self {
            Self::Directory(dir) => {
                let path = dir.join(name);
                create_parent_directory(&path)?;
                let mut options = OpenOptions::new();
                let mut file = options.append(true).create(true).mode(0o600).open(path)?;
                file.write_all(b".")
            }
            Self::Memory(files) => {
                lock(files).entry(name.to_owned()).or_default().push(b'.');
                Ok(())
            }
        }
    }

    /// Returns the value of a counter.
    pub(crate) fn counter(&self, name: &str) -> io::Result<u64> {
        Ok(self.read(name)?.map_or(0, |file| file.len() as u64))
    }
}

/// Replaces a file durably, because a key must survive a power loss once the KMS key that uses it does.
fn write_file(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = dir.join(name);
    create_parent_directory(&path)?;

    // Several nodes of one process may write the same file at once.
    static WRITES: AtomicU64 = AtomicU64::new(0);
    let number = WRITES.fetch_add(1, Ordering::Relaxed);
    let temporary = dir.join(format!("{name}.{number}.{}{TEMPORARY_SUFFIX}", std::process::id()));
    files::replace_via(&temporary, &path, bytes, 0o600)
}

/// Writes a file unless it exists. It locks the directory, because some shared volumes have no hard links.
fn create_file(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<bool> {
    let path = dir.join(name);
    create_parent_directory(&path)?;
    let directory = fs::File::open(path.parent().unwrap_or(dir))?;
    directory.lock()?;

    let is_new = !path.is_file();
    if is_new {
        write_file(dir, name, bytes)?;
    }
    Ok(is_new)
}

fn create_parent_directory(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700);
    path.parent().map_or(Ok(()), |dir| builder.create(dir))
}

fn is_missing_file(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory)
}
