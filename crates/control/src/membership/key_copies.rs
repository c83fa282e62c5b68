//! Asks the other hosts of a multi-host cluster about their key files. Each host has its own copies, and locks them
//! separately.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use keyrum_node::data::{DataDir, HostKeyFiles};
use keyrum_runtime::World;
use keyrum_types::Region;

use crate::Failure;
use crate::discovery::RunningCluster;

/// The key files of each other host, by the address of its nodes. They are `None` if no node there reports them.
pub struct OtherHosts(pub BTreeMap<String, Option<HostKeyFiles>>);

impl OtherHosts {
    /// Queries all nodes that this host does not run.
    pub async fn query(data_dir: &DataDir) -> Result<Self, Failure> {
        let mut hosts = BTreeMap::new();
        if !data_dir.manifest().is_multi_host() {
            return Ok(Self(hosts));
        }

        let mut admins = RunningCluster::standalone(data_dir)?.admins(&World::real());
        admins.retain(|node, _| !data_dir.is_own(node));
        let gossip = data_dir.gossip();
        let responses = join_all(admins.values().map(|admin| admin.exchange_gossip(&gossip))).await;

        for (node, response) in admins.keys().zip(responses) {
            let address = data_dir.node(node).map_or_default(|entry| entry.address.to_string());
            let files = hosts.entry(address).or_default();
            if let Ok(response) = response {
                *files = response.key_files;
            }
        }
        Ok(Self(hosts))
    }

    /// Returns the address of a host that has locked the key files of `region`.
    pub fn locking(&self, region: &Region) -> Option<&str> {
        self.0.iter().find_map(|(address, files)| {
            let copy = files.as_ref()?.copies.get(region)?;
            copy.is_locked.then_some(address.as_str())
        })
    }

    /// Fails if another host has locked the key files of `region`, and this host has unlocked ones.
    pub fn check_locked_here_too(&self, data_dir: &DataDir, region: &Region) -> Result<(), String> {
        match self.locking(region) {
            Some(address) if data_dir.has_locked_keys(region) == Some(false) => Err(format!(
                "the key files of {region} are locked on host {address}, but not on this host. Run `keyrum domain-key \
                 lock --region {region}` here, and try again"
            )),
            _ => Ok(()),
        }
    }

    /// Fails if a bundle for `region` would bring unlocked key files into a locked cluster. A Region that has not
    /// started yet has no other host to compare with, so it must be locked if any Region is.
    pub fn check_bundle(&self, data_dir: &DataDir, region: &Region) -> Result<(), String> {
        self.check_locked_here_too(data_dir, region)?;

        let mut regions = data_dir.manifest().regions.iter();
        let is_cluster_locked =
            data_dir.locked_region().is_some() || regions.any(|other| self.locking(&other.name).is_some());
        if is_cluster_locked && data_dir.is_joining(region) && data_dir.has_locked_keys(region) == Some(false) {
            return Err(format!(
                "the cluster's key files are locked, but those of {region} are not. Run `keyrum domain-key lock \
                 --region {region}` here, and try again"
            ));
        }
        Ok(())
    }
}
