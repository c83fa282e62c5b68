//! Decides which Regions may start on *first use*, which is when a request, a fault or a seed file first names them.
//!
//! `keyrum dev` and the reader of seed files ask [`FirstUsePolicy`] about each Region that is not running yet.
//!
//! Only the AWS Regions that `keyrum-types` lists, and the Region of the port that imitates the local-kms emulator, can
//! start in this way, so a mistyped name does not create a Raft group. Trade-off: a new AWS Region needs `--regions`
//! until that list is updated.
//!
//! A *domain key* is the root key that encrypts a Region's secrets, and is *locked* if its file is encrypted. No Region
//! starts while a domain key of the cluster is locked, because the new Region would store its secrets under an unlocked
//! domain key.

use std::collections::BTreeSet;
use std::path::PathBuf;

use keyrum_node::data::DataDir;
use keyrum_types::Region;

/// The rules for which Regions may start on first use.
#[derive(Debug, Clone)]
pub struct FirstUsePolicy {
    /// Whether Regions may start on first use at all. False if `--regions` lists all Regions.
    pub is_enabled: bool,
    /// A Region from the user's settings that may start even if AWS does not have it.
    pub configured_region: Option<Region>,
    /// The data directory, unless it is temporary.
    pub data: Option<PathBuf>,
    /// The number of nodes in a new Region.
    pub nodes: u64,
}

impl FirstUsePolicy {
    /// Returns the named Region if it may start, or the reason why it may not.
    pub fn admit(&self, name: &str) -> Result<Region, &'static str> {
        if !self.is_enabled {
            return Err("is not listed in --regions (KEYRUM_REGIONS); add it there, or omit that setting so that \
                        every AWS Region starts on first use");
        }

        let region = self
            .configured_region
            .clone()
            .filter(|configured| configured.as_str() == name)
            .or_else(|| Region::from_aws_name(name))
            .ok_or("is not an AWS Region; correct the name, or list it in --regions (KEYRUM_REGIONS)")?;

        if self.has_locked_keys() {
            return Err(
                "does not start on first use, because this cluster's domain keys are locked; run `keyrum domain-key unlock`, use the Region, and then run `keyrum domain-key lock`",
            );
        }
        Ok(region)
    }

    /// Returns all Regions that [`admit`](Self::admit) accepts, including those that are already running.
    pub fn admitted(&self) -> BTreeSet<Region> {
        if !self.is_enabled || self.has_locked_keys() {
            return BTreeSet::new();
        }
        Region::all_of_aws().chain(self.configured_region.clone()).collect()
    }

    /// Returns whether a domain key of the cluster is locked. A new Region would hold secrets under an unlocked one.
    fn has_locked_keys(&self) -> bool {
        let data_dir = self.data.as_deref().and_then(|data| DataDir::read(data).ok());
        data_dir.is_some_and(|data_dir| data_dir.locked_region().is_some())
    }
}
