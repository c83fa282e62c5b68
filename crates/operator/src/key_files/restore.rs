//! `keyrum domain-key restore`: restores a Region's key files from a backup.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use keyrum_control::discovery::RunningCluster;
use keyrum_control::discovery::run_file::RunFile;
use keyrum_control::membership::key_copies::OtherHosts;
use keyrum_control::signals::Signals;
use keyrum_crypto::{
    Backup, DomainKeyFile, Fingerprint, KeyFileError, RestoredKeyFiles, Unlock, read_domain_key_fingerprint,
    read_region_public_key,
};
use keyrum_node::assembly::DOMAIN_KEY_FINGERPRINT;
use keyrum_node::data::{DataDir, io_at};
use keyrum_node::files;
use keyrum_runtime::World;
use keyrum_store::{RealDisk, Store, StoreConfig};
use keyrum_terminal::output;
use keyrum_types::Region;

use super::backup::{describe_versions, new_lock};
use super::{KeyFilesError, KeyFilesTarget, LockOptions, active_version, select_regions};
use crate::unlock::UnlockSource;
use crate::{Failure, ownership};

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
