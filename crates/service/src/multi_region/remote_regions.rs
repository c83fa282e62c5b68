//! Tracks a node's *remote Regions*, the other Regions of its cluster, and starts a *courier* for each: the task that
//! delivers this Region's messages to it.
//!
//! For each remote Region, a node knows the addresses of its nodes, and the public key for which secrets are wrapped.
//!
//! Regions can join, and their nodes can change, while the cluster runs. A node repeats the lookup when it is told to,
//! when it meets an unknown Region, and when no node of a Region responds. It never polls. The first public key that a
//! node learns for a Region is *pinned*: it is never replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use keyrum_crypto::{RegionKey, RegionPublicKey};
use keyrum_runtime::spawn;
use keyrum_state::{Command, command};
use keyrum_types::{NodeId, Region};
use std::sync::Arc;
use tokio::time::sleep;

use crate::multi_region::Replication;
use crate::multi_region::courier::Route;

/// How long to wait before retrying to replicate the identities (accounts, users and roles) to Regions that have
/// joined.
const SHARE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The peer addresses of each Region's nodes.
pub type RegionAddresses = BTreeMap<Region, BTreeMap<NodeId, String>>;

/// What a node knows about the other Regions at startup, and how it looks them up later.
pub struct RemoteRegionConfig {
    /// This Region's key pair, which unwraps the secrets that other Regions send.
    pub region_key: RegionKey,
    /// The public key of each other Region, for which secrets are wrapped. Nothing is sent to a Region that is missing.
    pub pinned_keys: BTreeMap<Region, RegionPublicKey>,
    /// Looks up the other Regions again. It may block, and returns `None` on failure.
    pub lookup: RemoteRegionLookup,
}

/// A function that returns the cluster's current other Regions.
pub type RemoteRegionLookup = Box<dyn Fn() -> Option<DiscoveredRegions> + Send + Sync>;

/// The result of looking up the cluster's other Regions.
#[derive(Debug, Clone)]
pub struct DiscoveredRegions {
    /// The addresses of their nodes.
    pub addresses: RegionAddresses,
    /// Their public keys. A key is ignored if one is already pinned for that Region.
    pub pinned_keys: BTreeMap<Region, RegionPublicKey>,
}

impl Replication {
    /// Starts replicating the identities to Regions that have newly joined. Returns `false` if that failed and must be
    /// retried.
    pub(crate) async fn share_identities_with_new_regions(&self) -> bool {
        let group = &self.group;
        let new_regions: Vec<Region> = {
            let state = group.state();
            match state.identity_replication() {
                Some(replication) if replication.home == *group.region() => {
                    let known = group.remote_regions().into_iter();
                    known.filter(|region| !replication.subscribers.contains(region)).collect()
                }
                Some(_) | None => return true,
            }
        };

        for region in new_regions {
            let share = Command::ShareIdentities(command::ShareIdentities { with: region });
            if let Err(error) = self.log.propose_as_region(share).await {
                tracing::debug!(%error, "cannot replicate identities (accounts, users and roles) to another Region");
                return false;
            }
        }
        true
    }

    /// Refreshes the other Regions' addresses and discovers new Regions. Returns all known other Regions.
    pub async fn look_up_remote_regions(self: &Arc<Self>) -> Vec<Region> {
        let replication = self.clone();
        let lookup_replication = self.clone();
        let look_up = move || lookup_replication.couriers.lookup.as_ref()?();
        // Hold the lock in a separate task, to avoid a deadlock: `supervise_couriers` calls this too, and while it
        // waits for the lock, it does not poll the couriers, one of which may hold the lock.
        let lookup_task = spawn(async move {
            let _one_at_a_time = replication.couriers.lookup_lock.lock().await;
            replication.world.blocking.run(look_up).await
        });
        let discovered = lookup_task.await.ok().flatten();

        if let Some(DiscoveredRegions { addresses, pinned_keys: pinned }) = discovered {
            self.group.set_remote_regions(&addresses);
            self.couriers.pinned_keys.send_if_modified(|known| {
                let before = known.len();
                for (region, key) in pinned {
                    known.entry(region).or_insert(key);
                }
                known.len() > before
            });
        }
        self.group.remote_regions()
    }

    /// Returns whether a Region belongs to this cluster. An unknown Region triggers a lookup, because it may have just
    /// joined.
    pub(crate) async fn is_known_region(self: &Arc<Self>, region: &Region) -> bool {
        region == self.group.region()
            || self.group.remote_regions().contains(region)
            || self.look_up_remote_regions().await.contains(region)
    }

    /// Runs a courier to every other Region, including those that join later, until this node stops. The couriers
    /// deliver only while this node leads.
    pub async fn run_couriers(self: &Arc<Self>) {
        tokio::select! {
            _ = self.group.stopped() => {}
            _ = join(self.supervise_couriers(), self.track_upgrade()) => {}
        }
    }

    /// Polls all couriers, and starts one for each Region that appears. On the leader, it also starts replicating the
    /// identities to new Regions.
    async fn supervise_couriers(self: &Arc<Self>) {
        let group = &self.group;
        // A newly pinned key signals a new Region.
        let mut pinned_keys = self.couriers.pinned_keys.subscribe();
        let mut outbox = group.outbox_changed();
        let mut leader = group.leader();
        let mut regions_with_courier = BTreeSet::new();
        let mut couriers = FuturesUnordered::new();

        loop {
            pinned_keys.borrow_and_update();
            for to in group.remote_regions() {
                if regions_with_courier.insert(to.clone()) {
                    couriers.push(self.deliver_forever(Route::new(to)));
                }
            }

            outbox.borrow_and_update();
            leader.borrow_and_update();
            let sharing_failed = group.is_leader() && !self.share_identities_with_new_regions().await;
            if group.is_leader() && self.has_messages_without_courier(&regions_with_courier) {
                let remote_regions = self.look_up_remote_regions().await;
                if remote_regions.iter().any(|region| !regions_with_courier.contains(region)) {
                    continue;
                }
            }

            let retry =
                async { if sharing_failed { sleep(SHARE_RETRY_INTERVAL).await } else { std::future::pending().await } };
            let changed = tokio::select! {
                () = retry => continue,
                // A courier ends only when the Raft group stops.
                Some(()) = couriers.next() => return,
                changed = pinned_keys.changed() => changed,
                changed = outbox.changed() => changed,
                changed = leader.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Returns whether a message waits for a Region that has no courier. Other nodes may have learned of that Region
    /// before this one.
    fn has_messages_without_courier(&self, regions_with_courier: &BTreeSet<Region>) -> bool {
        let state = self.group.state();
        state.peer_regions().any(|to| !regions_with_courier.contains(to) && state.outbox(to).next().is_some())
    }
}
