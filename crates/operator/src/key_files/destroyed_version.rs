//! Erases a destroyed version of a domain key from the files that no node updates.
//!
//! The first host keeps the key files of every Region for its bundles, and a host keeps those of a node that was
//! removed. Only a command on that host changes such a copy, so a command elsewhere fails and names the host.
//! A host without nodes cannot be asked, so the operator must vouch for the first host, and erase any other.

use std::path::Path;

use keyrum_control::membership::key_copies::OtherHosts;
use keyrum_control::signals::Signals;
use keyrum_crypto::Unlock;
use keyrum_node::data::DataDir;
use keyrum_runtime::World;
use keyrum_types::Region;

use super::backup::fetch_from_running_nodes;
use super::{active_version, open_domain_key};
use crate::Failure;
use crate::unlock::UnlockSource;

/// A version that a Region's log has destroyed.
pub(crate) struct DestroyedVersion<'a> {
    pub(crate) region: &'a Region,
    pub(crate) version: u32,
    pub(crate) fingerprint: &'a str,
    /// Whether the operator states that the first host has no copy. It counts only if no node reports from there.
    pub(crate) first_host_erased: bool,
}

impl DestroyedVersion<'_> {
    /// Erases the version from this host's file, and returns the other hosts that may still have it.
    pub(crate) async fn erase(&self, directory: &Path, unlock_file: Option<&Path>) -> Result<Vec<String>, Failure> {
        let data_dir = DataDir::read(directory)?;
        let other_hosts = OtherHosts::query(&data_dir).await?;
        let own_files = data_dir.host_key_files();
        if own_files.may_have(self.region, self.fingerprint) {
            self.erase_here(&data_dir, &other_hosts, unlock_file).await?;
        }

        // A silent host may have a copy if it runs a node of the Region, or once did.
        let entry = data_dir.region(self.region);
        let may_have_copy = |address: &str| {
            entry.is_none_or(|entry| {
                !entry.removed.is_empty() || entry.nodes.iter().any(|node| node.address.to_string() == address)
            })
        };
        let mut has_first_host = own_files.is_first_host || !data_dir.manifest().is_multi_host();
        let mut remaining = Vec::new();
        for (address, files) in &other_hosts.0 {
            has_first_host |= files.as_ref().is_some_and(|files| files.is_first_host);
            match files {
                Some(files) if !files.may_have(self.region, self.fingerprint) => {}
                Some(files) if files.is_first_host => remaining.push(format!("the first host ({address})")),
                Some(_) => remaining.push(format!("host {address}")),
                None if may_have_copy(address) => remaining.push(format!("host {address} (no report)")),
                None => {}
            }
        }
        if !has_first_host && !self.first_host_erased {
            remaining.push(
                "the first host, where the cluster was created (no node reports from there; once the command has \
                 succeeded there, or that host's disk is erased, pass --first-host-erased)"
                    .to_owned(),
            );
        }
        Ok(remaining)
    }

    /// Returns a line that names the Region's removed nodes, whose hosts may have left the cluster with the version.
    pub(crate) fn describe_removed_nodes(&self, directory: &Path) -> Result<String, Failure> {
        let data_dir = DataDir::read(directory)?;
        let (region, version) = (self.region, self.version);
        let removed = data_dir.region(region).map_or_default(|entry| entry.removed.clone());
        if removed.is_empty() || !data_dir.manifest().is_multi_host() {
            return Ok(String::new());
        }

        let nodes = Vec::from_iter(removed.iter().map(|id| format!("{region}/{id}"))).join(", ");
        Ok(format!(
            "  the hosts of removed nodes ({nodes}) were not checked if they have left the cluster, and may still have \
             version {version}; erase their disks\n"
        ))
    }

    async fn erase_here(
        &self,
        data_dir: &DataDir,
        other_hosts: &OtherHosts,
        unlock_file: Option<&Path>,
    ) -> Result<(), Failure> {
        let (world, mut signals, region) = (World::real(), Signals::catch()?, self.region);
        let mut source = UnlockSource::new(&world, unlock_file, &mut signals);
        let (file, keyring) = open_domain_key(&world, data_dir, region, &mut source).await?;

        // A file needs at least one version, so fetch the current ones in place of its last.
        if keyring.versions().len() == 1 {
            other_hosts.check_locked_here_too(data_dir, region)?;
            let mut current = fetch_from_running_nodes(&world, data_dir, region).await?;
            for version in active_version::destroyed(data_dir, region).await {
                current.omit_version(version);
            }
            let mut unlock = Unlock::default();
            file.export_lock_key(&mut unlock);
            current.restore(file.path(), &data_dir.region_key_file(region), &unlock, world.entropy.clone())?;
        }
        Ok(file.remove(self.version)?)
    }
}
