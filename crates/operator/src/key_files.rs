//! `keyrum domain-key lock|unlock|backup|restore`: manages the files that hold a Region's two secrets. Its *domain key*
//! is the versioned root key that encrypts all of the Region's other secrets. Its *Region key* is the key pair for
//! which other Regions wrap the key material that they send.
//!
//! A *locked* file is encrypted with a passphrase or with secret shares. The commands work whether or not the cluster
//! is running. Files are replaced atomically, so a running node sees either the old or the new contents.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use keyrum_control::discovery::run_file::RunFile;
use keyrum_control::signals::Signals;
use keyrum_crypto::{DomainKeyFile, DomainKeyring, FileLock, Fingerprint, KeyFileProtection, Share, Unlock};
use keyrum_node::data::{DataDir, io_at};
use keyrum_node::files;
use keyrum_runtime::World;
use keyrum_terminal::output;
use keyrum_types::Region;

use crate::unlock::{self, UnlockSource};
use crate::{Failure, join_names, ownership};

mod active_version;
mod backup;
mod destroyed_version;
mod error;
mod lock_options;
mod other_hosts;
mod printed_shares;
pub mod restore;

pub use backup::back_up;
pub(crate) use destroyed_version::DestroyedVersion;
use error::KeyFilesError;
pub use lock_options::{InvalidShareCounts, LockOptions, ShareCounts};
use other_hosts::{host_qualifier, print_other_hosts};

/// The end of the error message for a missing passphrase, which suggests shares as the alternative.
const SHARES_HINT: &str = ", or create shares with --shares K/N --shares-dir DIR";

/// Warns about each Region whose domain key file lacks the version that its keys are encrypted under. Call this before
/// a cluster starts.
pub fn warn_about_missing_versions(data_dir: &DataDir) {
    for region in &data_dir.manifest().regions {
        let (region, file) = (&region.name, data_dir.domain_key_file(&region.name));
        // Other problems with the file are reported by the node that opens it.
        if let Ok(Some(version)) = keyrum_crypto::missing_active_version(&file) {
            output::print_stderr(&format!(
                "keyrum: {} lacks version {version} of the domain key, which encrypts the keys of {region}. Those \
                 keys are unusable until you run `keyrum domain-key restore` with a backup that contains this \
                 version",
                file.display()
            ));
        }
    }
}

/// Returns the Regions that a command applies to: the named Region, or else all Regions whose key files belong on this
/// host.
fn select_regions(data_dir: &DataDir, requested: Option<&Region>) -> Result<Vec<Region>, Failure> {
    let all = data_dir.manifest().regions.iter();
    let all: Vec<_> = all.map(|region| region.name.clone()).collect();
    match requested {
        // A host of a multi-host cluster may have the key files of only some Regions.
        None if data_dir.manifest().is_multi_host() => {
            Ok(all.into_iter().filter(|region| data_dir.domain_key_file(region).exists()).collect())
        }
        None => Ok(all),
        Some(region) if all.contains(region) => Ok(vec![region.clone()]),
        Some(region) => {
            Err(KeyFilesError::NoSuchRegion { region: region.clone(), data_dir: data_dir.root().to_owned() }.into())
        }
    }
}

/// Opens a Region's domain key file, with a passphrase or shares from `source` if it is locked.
async fn open_domain_key(
    world: &World,
    data_dir: &DataDir,
    region: &Region,
    source: &mut UnlockSource<'_>,
) -> Result<(DomainKeyFile, DomainKeyring), Failure> {
    data_dir.check_key_files(region)?;
    let path = data_dir.domain_key_file(region);
    let protection = DomainKeyFile::protection(&path)?;
    let open = |unlock: &Unlock| DomainKeyFile::open(&path, unlock, world.entropy.clone());
    let subject = format!("the domain key of {region}");
    source.open(&subject, protection, open).await
}

/// The key files that an operation works on.
pub struct KeyFilesTarget {
    /// The cluster's data directory.
    pub directory: PathBuf,
    /// The Region, or `None` for all Regions.
    pub region: Option<Region>,
    /// The file with the passphrase or shares that unlock the key files. If it is `None`, the user is prompted.
    pub unlock: Option<PathBuf>,
}

/// The source of the keys in a backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BackupSource {
    /// The key files.
    Files,
    /// The memory of a running node.
    RunningNode,
}

/// Locks the key files, or replaces their existing lock. A failure to lock one Region does not stop the others.
pub async fn lock(target: KeyFilesTarget, options: LockOptions) -> Result<(), Failure> {
    let world = World::real();
    let mut signals = Signals::catch()?;
    let data_dir = DataDir::read(&target.directory)?;
    let regions = select_regions(&data_dir, target.region.as_ref())?;

    let mut files = Vec::new();
    let mut source = UnlockSource::new(&world, target.unlock.as_deref(), &mut signals);
    // Open all files before changing any, so that a wrong passphrase changes nothing.
    for region in regions {
        let (file, _) = open_domain_key(&world, &data_dir, &region, &mut source).await?;
        files.push((region, file));
    }

    let passphrase = match options.shares {
        Some(_) => None,
        None => {
            let file = options.passphrase_file.as_deref();
            let subject = ("the domain key", SHARES_HINT);
            Some(unlock::new_passphrase(&world, file, subject, &mut signals).await?)
        }
    };

    let passphrase = passphrase.as_ref().map(|text| text.as_str());
    let generate = |(region, file): &(Region, DomainKeyFile)| {
        generate_lock(&world, &options, passphrase, region, file.fingerprint())
    };
    let pending_locks = files.iter().map(generate).collect::<Result<Vec<_>, _>>()?;
    print_shares(&options, &pending_locks, &mut signals).await?;

    let mut locked_regions = Vec::new();
    let mut failures = Vec::new();
    for ((region, file), pending_lock) in files.into_iter().zip(pending_locks) {
        match lock_region(pending_lock, &data_dir, &region, file) {
            Ok(requirement) => {
                let qualifier = host_qualifier(&data_dir);
                // A failure to print must not leave the remaining Regions unlocked.
                let printed = output::print(&format!("{region}: the domain key is locked{qualifier}; {requirement}\n"));
                failures.extend(printed.err().map(Failure::from));
                locked_regions.push(region);
            }
            Err(cause) => failures.push(format!("{region}: {cause}").into()),
        }
    }
    if !locked_regions.is_empty() && !failures.is_empty() {
        let locked_regions = join_names(&locked_regions);
        failures.push(
            format!("{locked_regions}: the domain key was locked successfully, so keep its passphrase or shares")
                .into(),
        );
    }

    if RunFile::find(data_dir.root()).is_ok() {
        output::print_stderr(
            "the running cluster stays available, but it cannot restart a node or change the domain key, because the \
             key files are now locked; at a convenient time, stop the cluster and start it with --unlock",
        );
    }
    print_other_hosts(&data_dir, target.region.as_ref())?;
    crate::combine_failures(failures)
}

/// Locks one Region's key files, and returns a description of what unlocks them.
fn lock_region(
    pending_lock: PendingLock,
    data_dir: &DataDir,
    region: &Region,
    mut file: DomainKeyFile,
) -> Result<String, Failure> {
    let file_name_prefix = "";
    let share_files = pending_lock.write_shares(file_name_prefix)?;

    let path = data_dir.domain_key_file(region);
    let inode = || std::fs::metadata(&path).map(|metadata| metadata.ino()).ok();
    let original_inode = inode();
    let locked = file.lock(pending_lock.lock, &data_dir.region_key_file(region));
    locked.inspect_err(|_| {
        // Locking replaces the file, which changes its inode. If that has happened, the new shares are needed even
        // though a later step failed. Delete them only if the file is unchanged.
        if original_inode.is_some() && inode() == original_inode {
            remove_shares(&share_files);
        }
    })?;
    Ok(pending_lock.requirement)
}

/// A lock that has been generated but not applied yet, and the shares that open it.
struct PendingLock {
    lock: FileLock,
    shares: Vec<Share>,
    region: Region,
    shares_dir: Option<PathBuf>,
    /// A description of what opens the lock, for the command's output.
    requirement: String,
}

/// Generates a lock from new secret shares if `options` requests them, and otherwise from `passphrase`.
fn generate_lock(
    world: &World,
    options: &LockOptions,
    passphrase: Option<&str>,
    region: &Region,
    fingerprint: Fingerprint,
) -> Result<PendingLock, Failure> {
    let entropy = &*world.entropy;
    let (lock, shares, requirement) = match (options.shares, passphrase) {
        (Some(ShareCounts { needed, total }), _) => {
            let (lock, shares) = FileLock::with_shares(needed, total, region, fingerprint, entropy)?;
            (lock, shares, format!("unlocking it requires {needed} of {total} shares"))
        }
        (None, passphrase) => {
            let passphrase = passphrase.unwrap_or_default();
            let lock = FileLock::with_passphrase(passphrase, region, fingerprint, entropy)
                .map_err(|error| format!("nothing was changed: {error}"))?;
            (lock, Vec::new(), "unlocking it requires the passphrase".to_owned())
        }
    };
    Ok(PendingLock { lock, shares, region: region.clone(), shares_dir: options.out.clone(), requirement })
}

/// Prints the shares of all `locks` for `--shares-dir -`. Call this before anything is locked with them.
async fn print_shares(options: &LockOptions, locks: &[PendingLock], signals: &mut Signals) -> Result<(), Failure> {
    if options.out.as_deref() == Some(Path::new("-")) {
        printed_shares::print(&Vec::from_iter(locks.iter().flat_map(|lock| &lock.shares)), signals).await?;
    }
    Ok(())
}

impl PendingLock {
    /// Writes the shares durably to the `--shares-dir` directory, unless that is `-`. Returns the files that were
    /// written. Their names start with `prefix`. Call this before anything is locked with the shares.
    fn write_shares(&self, prefix: &str) -> Result<Vec<PathBuf>, Failure> {
        let mut share_files = Vec::new();
        let Some(out) = self.shares_dir.as_deref().filter(|out| *out != Path::new("-")) else {
            return Ok(share_files);
        };

        let (out, _writer) = &ownership::as_writer_of(out);
        files::create_private_dir(out).map_err(io_at(out))?;
        for share in &self.shares {
            let number = share.number();
            let file = out.join(format!("{prefix}{}-share-{number}.txt", self.region));
            let written = write_secret_file(&file, share.line().as_bytes());
            if let Err(cause) = written {
                remove_shares(&share_files);
                return Err(match cause.kind() {
                    ErrorKind::AlreadyExists => KeyFilesError::ShareExists { file, region: self.region.clone() },
                    _ => KeyFilesError::ShareWriteFailed { file, cause },
                }
                .into());
            }
            share_files.push(file);
        }

        files::sync_dir(out).inspect_err(|_| remove_shares(&share_files)).map_err(io_at(out))?;
        Ok(share_files)
    }
}

/// Deletes shares with which nothing was locked.
fn remove_shares(files: &[PathBuf]) {
    for file in files {
        let (file, _writer) = &ownership::as_writer_of(file);
        let _ = std::fs::remove_file(file);
    }
}

/// Creates a file that only its owner can read, writes one line, and syncs it. Fails if the file exists.
fn write_secret_file(path: &Path, line: &[u8]) -> std::io::Result<()> {
    let mut options = std::fs::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(0o600).open(path)?;
    // A partial file would make a rerun fail, because a share is never overwritten.
    file.write_all(line)
        .and_then(|()| file.write_all(b"\n"))
        .and_then(|()| file.sync_all())
        .inspect_err(|_| drop(std::fs::remove_file(path)))
}

/// Removes the lock from the key files, which leaves them unencrypted.
pub async fn unlock(target: KeyFilesTarget) -> Result<(), Failure> {
    let world = World::real();
    let mut signals = Signals::catch()?;
    let data_dir = DataDir::read(&target.directory)?;

    let mut source = UnlockSource::new(&world, target.unlock.as_deref(), &mut signals);
    let mut files = Vec::new();
    for region in select_regions(&data_dir, target.region.as_ref())? {
        let protection = DomainKeyFile::protection(&data_dir.domain_key_file(&region))?;
        let (file, _) = open_domain_key(&world, &data_dir, &region, &mut source).await?;
        files.push((region, protection, file));
    }

    let mut failures = Vec::new();
    for (region, protection, mut file) in files {
        // Do this even if the domain key file is not locked, because an earlier unlock may have been interrupted.
        if let Err(error) = file.unlock(&data_dir.region_key_file(&region)) {
            failures.push(format!("{region}: {error}").into());
            continue;
        }
        let outcome = match protection {
            KeyFileProtection::Unprotected => "is not locked",
            _ => "is now unencrypted; anyone who can read the data directory can read it",
        };
        output::print(&format!("{region}: the domain key{} {outcome}\n", host_qualifier(&data_dir)))?;
    }

    print_other_hosts(&data_dir, target.region.as_ref())?;
    crate::combine_failures(failures)
}
