//! `keyrum domain-key backup`: writes a Region's keys to one file.

use std::collections::BTreeSet;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyrum_control::admin_client::AdminClient;
use keyrum_control::discovery::RunningCluster;
use keyrum_control::discovery::run_file::RunFile;
use keyrum_control::signals::Signals;
use keyrum_crypto::{Backup, Fingerprint, KeyFileError, RegionKey};
use keyrum_node::data::DataDir;
use keyrum_runtime::World;
use keyrum_terminal::output;
use keyrum_types::{Region, SealedMaterial};

use super::{
    BackupSource, KeyFilesError, KeyFilesTarget, LockOptions, PendingLock, SHARES_HINT, active_version, generate_lock,
    open_domain_key, print_shares, remove_shares, select_regions,
};
use crate::unlock::{self, UnlockSource};
use crate::{Failure, ownership};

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
pub(super) async fn new_lock(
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
pub(super) async fn fetch_from_running_nodes(
    world: &World,
    data_dir: &DataDir,
    region: &Region,
) -> Result<Backup, Failure> {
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
fn unwrap_backup(chunks: &[String], region: &Region, key: &RegionKey) -> Option<Backup> {
    let chunks = chunks.iter();
    let chunks = chunks.map(|chunk| Some(SealedMaterial(STANDARD.decode(chunk).ok()?.into())));
    Backup::import_wrapped(region, key, &chunks.collect::<Option<Vec<_>>>()?)
}

pub(super) fn describe_versions(versions: &BTreeSet<u32>) -> String {
    let numbers: Vec<_> = versions.iter().map(u32::to_string).collect();
    match versions.len() {
        1 => format!("version {}", numbers[0]),
        _ => format!("versions {}", numbers.join(", ")),
    }
}
