//! `keyrum domain-key lock|unlock|backup|restore`: manages the files that hold a Region's two secrets. Its *domain key*
//! is the versioned root key that encrypts all of the Region's other secrets. Its *Region key* is the key pair for
//! which other Regions wrap the key material that they send.
//!
//! A *locked* file is encrypted with a passphrase or with secret shares. The commands work whether or not the cluster
//! is running. Files are replaced atomically, so a running node sees either the old or the new contents.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_control::admin_client::AdminClient;
use keyrum_control::discovery::RunningCluster;
use keyrum_control::discovery::run_file::RunFile;
use keyrum_control::membership::key_copies::OtherHosts;
use keyrum_control::signals::Signals;
use keyrum_crypto::{
    Backup, DomainKeyFile, DomainKeyring, FileLock, Fingerprint, KeyFileError, KeyFileProtection, RegionKey,
    RestoredKeyFiles, Share, Unlock, read_domain_key_fingerprint, read_region_public_key,
};
use keyrum_node::assembly::DOMAIN_KEY_FINGERPRINT;
use keyrum_node::data::{DataDir, io_at};
use keyrum_node::files;
use keyrum_runtime::World;
use keyrum_store::{RealDisk, Store, StoreConfig};
use keyrum_terminal::output;
use keyrum_types::{Region, SealedMaterial};

use crate::unlock::{self, UnlockSource};
use crate::{Failure, ownership};

mod active_version;
mod destroyed_version;
mod error;
mod lock_options;
mod other_hosts;
mod printed_shares;

pub(crate) use destroyed_version::DestroyedVersion;
use error::KeyFilesError;
pub use lock_options::{InvalidShareCounts, LockOptions, ShareCounts};
use other_hosts::{host_qualifier, print_other_hosts};

/// The end of the error message for a missing passphrase, which suggests shares as the alternative.
const SHARES_HINT: &str = ", or create shares with --shares K/N --shares-dir DIR";

/// Warns about each Region whose domain key file lacks the version that its keys are encrypted under. Call this before
/// a cluster starts.
pub fn warn_about_missing_versions(data_dir: &DataDir) {
    for region in &data_dir.record().regions {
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

fn join_names(regions: &[Region]) -> String {
    let names: Vec<_> = regions.iter().map(Region::as_str).collect();
    names.join(", ")
}

/// Returns the Regions that a command applies to: the named Region, or else all Regions whose key files belong on this
/// host.
fn select_regions(data_dir: &DataDir, requested: Option<&Region>) -> Result<Vec<Region>, Failure> {
    let all = data_dir.record().regions.iter();
    let all: Vec<_> = all.map(|region| region.name.clone()).collect();
    match requested {
        // A host of a multi-host cluster may have the key files of only some Regions.
        None if data_dir.record().is_multi_host() => {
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

/// Writes a Region's keys to a backup file, which is locked unless `plain` is set.
pub async fn back_up(
    target: KeyFilesTarget,
    source: BackupSource,
    to: &Path,
    options: LockOptions,
    plain: bool,
) -> Result<(), Failure> {
    let world = World::real();
    let mut signals = Signals::catch()?;
    let data_dir = DataDir::read(&target.directory)?;
    let regions = select_regions(&data_dir, target.region.as_ref())?;
    let [region] = &regions[..] else {
        return Err(KeyFilesError::RegionRequired { available: regions }.into());
    };

    // Read the keys.
    let backup = match source {
        BackupSource::RunningNode => fetch_from_running_nodes(&world, &data_dir, region).await?,
        BackupSource::Files => {
            let mut source = UnlockSource::new(&world, target.unlock.as_deref(), &mut signals);
            read_from_files(&world, &data_dir, region, &mut source).await?
        }
    };

    // Generate the backup's lock, and store its shares before the backup is written.
    let fingerprint = backup.fingerprint();
    let pending_lock = if plain {
        None
    } else {
        Some(new_lock(&world, &options, "the backup", region, fingerprint, &mut signals).await?)
    };
    let share_files = pending_lock.as_ref().map(|pending_lock| pending_lock.write_shares("backup-")).transpose()?;
    let (lock, requirement) = match pending_lock {
        None => (None, "the backup is unencrypted, so anyone who can read it has the keys".to_owned()),
        Some(pending_lock) => (Some(pending_lock.lock), pending_lock.requirement),
    };

    let (to, _writer) = &ownership::as_writer_of(to);
    let is_new_file = to.symlink_metadata().is_err();
    let versions = backup.write(lock, to, &*world.entropy);
    // Delete the shares and a file that is not durable, so that the command can be rerun.
    let versions = versions.inspect_err(|error| {
        if is_new_file && !matches!(error, KeyFileError::Exists { .. }) {
            let _ = std::fs::remove_file(to);
        }
        remove_shares(share_files.as_deref().unwrap_or_default());
    })?;

    output::print(&format!(
        "{region}: the backup {} contains the domain key {} ({}) and the Region key; {requirement}\n",
        to.display(),
        fingerprint,
        describe_versions(&versions.into_keys().collect()),
    ))?;
    Ok(())
}

/// Generates a lock for `subject` from new secret shares, which it prints if requested, or else from a new passphrase.
async fn new_lock(
    world: &World,
    options: &LockOptions,
    subject: &str,
    region: &Region,
    fingerprint: Fingerprint,
    signals: &mut Signals,
) -> Result<PendingLock, Failure> {
    let passphrase = match options.shares {
        Some(_) => None,
        None => {
            let passphrase_file = options.passphrase_file.as_deref();
            Some(unlock::new_passphrase(world, passphrase_file, (subject, SHARES_HINT), signals).await?)
        }
    };
    let passphrase = passphrase.as_ref().map(|text| text.as_str());
    let lock = generate_lock(world, options, passphrase, region, fingerprint)?;
    print_shares(options, std::slice::from_ref(&lock), signals).await?;
    Ok(lock)
}

/// Reads the keys from this host's key files, which must contain the active domain key version.
async fn read_from_files(
    world: &World,
    data_dir: &DataDir,
    region: &Region,
    source: &mut UnlockSource<'_>,
) -> Result<Backup, Failure> {
    let opened = open_domain_key(world, data_dir, region, source).await;
    let (file, _) = opened.map_err(|error| match RunFile::find(data_dir.root()) {
        Ok(_) => format!("{error}. Use --running to back up the keys from the memory of the running nodes").into(),
        Err(_) => error,
    })?;
    let active = active_version::find(data_dir, region).await?;
    let versions = file.versions()?;
    let missing_version = active.filter(|active| !versions.contains_key(active));
    if let Some(version) = missing_version.or(keyrum_crypto::missing_active_version(file.path())?) {
        let (region, file) = (region.clone(), file.path().to_owned());
        return Err(KeyFilesError::VersionMissingFromFile { region, file, version }.into());
    }
    Ok(file.backup(region, &data_dir.region_key_file(region))?)
}

/// Fetches the in-memory keys from a running node that has the active domain key version.
async fn fetch_from_running_nodes(world: &World, data_dir: &DataDir, region: &Region) -> Result<Backup, Failure> {
    let running = RunningCluster::find(data_dir.root()).await?;
    let confirmed_version = active_version::find(data_dir, region).await?;

    // The nodes wrap the keys for this temporary key pair, so only this process can read them.
    let key = RegionKey::generate(&*world.entropy);
    let mut candidates = Vec::new();
    let mut last_error = None;
    for node in running.regions.get(region).iter().flat_map(|region_nodes| &region_nodes.nodes) {
        let admin = AdminClient::for_node(world, node);
        if admin.status().await.is_err() {
            continue;
        }
        let response = match admin.export_keys(key.public().to_string()).await {
            Ok(response) => response,
            Err(error) => {
                last_error = Some(error);
                continue;
            }
        };
        let backup = unwrap_backup(&response.parts, region, &key);
        candidates.extend(backup.map(|backup| (response.active_version, backup)));
    }

    let region = region.clone();
    // A lagging node may report an older version as active, so use the highest one.
    let Some(version) = candidates.iter().map(|(active_version, _)| *active_version).max() else {
        return Err(match last_error {
            Some(error) => error.into(),
            None => KeyFilesError::NoNodeResponds { region }.into(),
        });
    };
    let version = version.max(confirmed_version.unwrap_or(0));
    let mut backups = candidates.into_iter().map(|(_, backup)| backup);
    let complete = backups.find(|backup| backup.versions().contains_key(&version));
    complete.ok_or_else(|| KeyFilesError::VersionMissingFromNodes { region, version }.into())
}

/// Decrypts the wrapped keys in a node's response. Returns `None` if the response is invalid.
fn unwrap_backup(parts: &[String], region: &Region, key: &RegionKey) -> Option<Backup> {
    let parts = parts.iter();
    let parts = parts.map(|part| Some(SealedMaterial(STANDARD.decode(part).ok()?.into())));
    Backup::import_wrapped(region, key, &parts.collect::<Option<Vec<_>>>()?)
}

fn describe_versions(versions: &BTreeSet<u32>) -> String {
    let numbers: Vec<_> = versions.iter().map(u32::to_string).collect();
    match versions.len() {
        1 => format!("version {}", numbers[0]),
        _ => format!("versions {}", numbers.join(", ")),
    }
}

/// Restores a Region's missing key files and domain key versions from a backup. `options` may choose the lock of a
/// domain key file that is missing.
pub async fn restore(target: KeyFilesTarget, from: PathBuf, options: LockOptions) -> Result<(), Failure> {
    let (world, mut signals) = (World::real(), Signals::catch()?);
    let data_dir = DataDir::read(&target.directory)?;
    let mut source = UnlockSource::new(&world, target.unlock.as_deref(), &mut signals);
    let mut backup = {
        let _caller = ownership::as_caller();
        let open = |unlock: &Unlock| Backup::open(&from, unlock);
        source.open("the backup", Backup::protection(&from)?, open).await?
    };

    let region = backup.region().clone();
    if let Some(requested) = target.region.filter(|requested| *requested != region) {
        let found = region;
        return Err(KeyFilesError::WrongRegion { from, found, requested }.into());
    }
    // Fail if the cluster does not have the backup's Region.
    select_regions(&data_dir, Some(&region))?;
    check_backup_matches_cluster(&data_dir, &backup, &from)?;

    // The existing files must hold the backup's keys, but may be locked with another passphrase or other shares.
    let (domain_key, region_key) = (data_dir.domain_key_file(&region), data_dir.region_key_file(&region));
    check_same_key(&domain_key, read_domain_key_fingerprint, backup.fingerprint())?;
    check_same_key(&region_key, read_region_public_key, backup.public_key())?;
    let has_new_lock = options.passphrase_file.is_some() || options.shares.is_some();

    let mut existing_unlock = Unlock::default();
    let mut is_replaced = false;
    if domain_key.exists() {
        if has_new_lock {
            return Err(KeyFilesError::LockKept { file: domain_key }.into());
        }
        // Only a new file gets the whole backup, because it must have at least one version.
        for version in active_version::destroyed(&data_dir, &region).await {
            if backup.omit_version(version) {
                output::print_stderr(&format!(
                    "{region}: skipping version {version} of the domain key, which is destroyed"
                ));
            }
        }
        is_replaced = open_or_replace(&world, &data_dir, &backup, &mut source, &mut existing_unlock).await?;
    } else if has_new_lock {
        let pending = new_lock(&world, &options, "the domain key", &region, backup.fingerprint(), &mut signals).await?;
        let file_name_prefix = "";
        pending.write_shares(file_name_prefix)?;
        backup.set_lock(pending.lock);
    } else if !backup.is_locked() && should_be_locked(&data_dir, &region).await? {
        return Err(KeyFilesError::UnlockedBackup.into());
    }

    let region_dir = data_dir.root().join(region.as_str());
    files::create_private_dir(&region_dir).map_err(io_at(&region_dir))?;
    let mut restored = backup
        .restore(&domain_key, &region_key, &existing_unlock, world.entropy.clone())
        .map_err(existing_file_error)?;
    restored.created_domain_key |= is_replaced;
    output::print(&describe_restore(&backup, &restored, has_new_lock))?;
    if RunFile::find(data_dir.root()).is_ok() {
        output::print_stderr(
            "running nodes add any versions that they hold in memory to the restored domain key file; check all \
             versions with `keyrum domain-key status`",
        );
    } else if let Some(version) = keyrum_crypto::missing_active_version(&domain_key)? {
        output::print_stderr(&format!(
            "{region}: version {version} of the domain key, which encrypts the Region's keys, is still missing; \
             restore a newer backup before you start the cluster"
        ));
    }
    Ok(())
}

/// Adds the key that opens the existing domain key file to `keys`. Returns whether the file was replaced.
///
/// If running nodes have recreated the file with a lock that the secrets in `source` do not open, the backup replaces
/// it. The operator has moved the file away to replace a forgotten passphrase.
async fn open_or_replace(
    world: &World,
    data_dir: &DataDir,
    backup: &Backup,
    source: &mut UnlockSource<'_>,
    keys: &mut Unlock,
) -> Result<bool, Failure> {
    let region = backup.region();
    let path = data_dir.domain_key_file(region);
    let protection = DomainKeyFile::protection(&path).map_err(existing_file_error)?;
    let open = |unlock: &Unlock| DomainKeyFile::open(&path, unlock, world.entropy.clone());

    if backup.may_replace(&path)
        && !source.already_opens(open)
        && RunningCluster::find(data_dir.root()).await.is_ok()
        && backup.replace_recreated(&path, &*world.entropy)?
    {
        output::print(&format!("{region}: replaced the domain key file that the running nodes had rewritten\n"))?;
        backup.export_lock_key(keys);
        return Ok(true);
    }

    let (file, _) = source.open(&format!("the existing domain key of {region}"), protection, open).await?;
    file.export_lock_key(keys);
    Ok(false)
}

/// Returns whether the remaining key files show that the missing domain key file of `region` was locked.
async fn should_be_locked(data_dir: &DataDir, region: &Region) -> Result<bool, Failure> {
    Ok(match data_dir.has_locked_keys(region) {
        Some(is_locked) => is_locked,
        None => data_dir.locked_region().is_some() || OtherHosts::query(data_dir).await?.locking(region).is_some(),
    })
}

/// Fails unless the backup belongs to the cluster in `data_dir`. Its Region key must match the public key that was
/// pinned when the Region was created, and the data of each stopped node must be encrypted under its domain key.
fn check_backup_matches_cluster(data_dir: &DataDir, backup: &Backup, from: &Path) -> Result<(), Failure> {
    let region = backup.region();
    let pinned = data_dir.pinned_keys(region)?;
    if pinned.get(region) != Some(&backup.public_key()) {
        return Err(KeyFilesError::WrongCluster { from: from.to_owned(), region: region.clone() }.into());
    }

    for node in data_dir.nodes().into_iter().filter(|node| node.region == *region) {
        let store = data_dir.store(&node);
        // Every store has a `mark` file, so a node without that file has no data on this host.
        if !store.join("mark").exists() {
            continue;
        }

        // Skip a node that is running or whose data is corrupt. Every node checks the fingerprint itself when it
        // starts.
        let recorded = Store::open(RealDisk::shared(), &store, StoreConfig::default())
            .and_then(|store| store.meta(DOMAIN_KEY_FINGERPRINT));
        let Ok(Some(recorded)) = recorded else {
            continue;
        };
        let Ok(recorded) = <[u8; 8]>::try_from(&recorded[..]) else {
            continue;
        };

        let expected = Fingerprint(recorded);
        let found = backup.fingerprint();
        if expected != found {
            return Err(KeyFilesError::WrongDomainKey {
                from: from.to_owned(),
                region: region.clone(),
                found,
                expected,
            }
            .into());
        }
    }
    Ok(())
}

/// Fails if `file` holds a different key than the backup, because a restore could not repair it. `read_id` returns the
/// file's fingerprint or public key. A missing file passes, because the restore creates it.
fn check_same_key<T: PartialEq>(
    file: &Path,
    read_id: impl Fn(&Path) -> Result<T, KeyFileError>,
    expected: T,
) -> Result<(), Failure> {
    match read_id(file) {
        Ok(found) if found == expected => Ok(()),
        Err(KeyFileError::Missing { .. }) => Ok(()),
        Ok(_) => Err(KeyFilesError::ForeignKeyFile { file: file.to_owned() }.into()),
        Err(error) => Err(existing_file_error(error)),
    }
}

/// Converts an error about an existing key file, and adds advice if an unusable file blocks the restore.
fn existing_file_error(error: KeyFileError) -> Failure {
    match error {
        KeyFileError::Unusable { path, problem, .. } => format!(
            "nothing was changed: {} exists but is unusable ({problem}); move it away, and restore again",
            path.display()
        )
        .into(),
        other => other.into(),
    }
}

/// Returns the message that describes what a restore has changed.
fn describe_restore(backup: &Backup, restored: &RestoredKeyFiles, has_new_lock: bool) -> String {
    let region = backup.region();
    let backup_versions: BTreeSet<u32> = backup.versions().into_keys().collect();
    let locked = match (has_new_lock, backup.is_locked()) {
        (true, _) => " (locked with the new passphrase or shares)",
        (false, true) => " (locked with the backup's passphrase or shares)",
        (false, false) => " (unencrypted, like the backup)",
    };
    let domain_key = match (restored.created_domain_key, restored.added.is_empty()) {
        (true, _) => format!(
            "restored the domain key{locked} with {}; if newer versions existed, also restore a newer backup",
            describe_versions(&backup_versions)
        ),
        (false, true) => "the domain key file needs no version from the backup, and was not changed".to_owned(),
        (false, false) => format!(
            "kept the existing domain key file, and added {} from the backup",
            describe_versions(&restored.added)
        ),
    };

    let mut text = format!("{region}: {domain_key}\n");
    if !restored.only_in_file.is_empty() {
        text.push_str(&format!(
            "{region}: the backup is older than the domain key file and lacks {}, which the file keeps\n",
            describe_versions(&restored.only_in_file)
        ));
    }
    if restored.created_region_key {
        text.push_str(&format!("{region}: restored the Region key\n"));
    }
    text
}
