//! Limits the cost of unused channels. A *channel* carries the messages between two Regions, and is unused if it has
//! never carried one.
//!
//! A new leader checks its channel to every other Region, in case one of the two was restored from a backup. With 36
//! Regions that makes 1,260 TLS connections, few of which are ever used again. In a cluster of ten or more Regions, a
//! leader therefore checks unused channels two at a time, and closes each connection afterwards.

use std::pin::pin;

use keyrum_state::Channel;
use keyrum_types::Region;
use std::sync::Arc;
use tokio::sync::SemaphorePermit;

use super::Route;
use crate::multi_region::Replication;
use crate::multi_region::divergence::DeliveryError;

/// Up to this number of other Regions, connections stay open, which saves the first message a handshake.
const CONNECTED_REGIONS_MAX: usize = 8;

/// How many unused channels a leader checks at once.
pub(super) const CHECKS_AT_ONCE: usize = 2;

impl Replication {
    /// Delivers one batch, or only checks the channel for divergence if it is unused. Returns whether to call this
    /// again immediately.
    pub(super) async fn deliver_or_check(self: &Arc<Self>, route: &mut Route) -> Result<bool, DeliveryError> {
        let permit = self.permit_to_check(route).await;
        // This checks for divergence first, and does nothing else if no message is queued.
        let result = self.deliver_batch(route).await;
        if permit.is_some() && self.is_unused(&route.to) {
            self.group.disconnect_from(&route.to);
        }
        result
    }

    /// Waits for a permit if the next call would only check an unused channel. Stops waiting as soon as a message is
    /// queued.
    async fn permit_to_check(&self, route: &Route) -> Option<SemaphorePermit<'_>> {
        let group = &self.group;
        if route.is_verified || group.remote_regions().len() <= CONNECTED_REGIONS_MAX {
            return None;
        }

        let mut outbox = group.outbox_changed();
        let mut permit = pin!(self.couriers.check_permits.acquire());
        while self.is_unused(&route.to) {
            tokio::select! {
                biased;
                permit = &mut permit => return permit.ok(),
                changed = outbox.changed() => changed.ok()?,
            }
        }
        None
    }

    fn is_unused(&self, region: &Region) -> bool {
        self.group.state().channel(region) == Channel::default()
    }
}
