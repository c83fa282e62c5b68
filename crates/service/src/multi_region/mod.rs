//! Delivers messages between Regions, detects Regions that have diverged, and resumes their channels.

pub(crate) mod backup;
pub(crate) mod courier;
mod divergence;
mod levels;
mod move_result;
mod recovery;
pub(crate) mod remote_regions;
pub(crate) mod unrelated_keys;

use std::sync::Arc;

use keyrum_consensus::Group;
use keyrum_runtime::World;

use crate::faults::FaultEffects;
use crate::log::LogClient;
use crate::multi_region::backup::Backups;
use crate::multi_region::courier::Couriers;
use crate::multi_region::levels::RegionLevels;
use crate::request::quota::Quotas;
use crate::secrets::Secrets;

/// Exchanges messages with the other Regions, and pauses them for a backup.
pub struct Replication {
    group: Group,
    pub(crate) world: World,
    pub(crate) faults: Arc<FaultEffects>,
    pub(crate) secrets: Arc<Secrets>,
    pub(crate) log: Arc<LogClient>,
    pub(crate) quotas: Arc<Quotas>,
    /// The shared data of the tasks that deliver messages to other Regions.
    couriers: Couriers,
    backups: Backups,
    levels: RegionLevels,
}

impl Replication {
    pub(crate) fn new(
        group: &Group,
        world: &World,
        couriers: Couriers,
        log: &Arc<LogClient>,
        quotas: &Arc<Quotas>,
    ) -> Arc<Self> {
        Arc::new(Self {
            group: group.clone(),
            world: world.clone(),
            faults: log.faults.clone(),
            secrets: log.secrets.clone(),
            log: log.clone(),
            quotas: quotas.clone(),
            couriers,
            backups: Backups::default(),
            levels: RegionLevels::default(),
        })
    }
}
