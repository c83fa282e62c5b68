//! Detects that an unrelated key in another Region has the ID that a new replica needs.
//!
//! Tests and seed files can choose key IDs. A Region ignores the definition of a replica whose ID is taken, but its
//! receipt does not say so. ReplicateKey therefore looks the key up twice: before it changes anything, and again while
//! the definition is on its way. Each lookup runs beside a wait that the request has anyway, and so adds no round trip.

use futures_util::StreamExt as _;
use futures_util::future::try_join;
use futures_util::stream::FuturesUnordered;
use keyrum_consensus::KeyLookup;
use keyrum_state::{KeyRef, Refusal, Stamp};
use keyrum_types::Region;
use tokio::time::{sleep, timeout};

use crate::ServiceError;
use crate::multi_region::Replication;
use crate::multi_region::courier::BACKOFF_MIN;
use crate::multi_region::divergence::PROBE_TIMEOUT;

/// A replica that ReplicateKey creates.
pub(crate) struct NewReplica<'r> {
    pub(crate) key: KeyRef,
    pub(crate) region: &'r Region,
    /// Any stamp of the replica's family.
    pub(crate) family: Stamp,
}

/// What a Region has under the ID of a new replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occupant {
    None,
    FamilyMember,
    Unrelated,
}

impl Occupant {
    fn require_not_unrelated(self, replica: &NewReplica<'_>) -> Result<(), ServiceError> {
        if self == Self::Unrelated {
            return Err(Refusal::ReplicaExists { key: replica.key, region: replica.region.clone() }.into());
        }
        Ok(())
    }
}

impl Replication {
    /// Fails if an unrelated key has the replica's ID. A Region that does not respond passes, because
    /// [`Self::check_region_reachable`] reports that.
    pub(crate) async fn require_free_id(&self, replica: &NewReplica<'_>) -> Result<(), ServiceError> {
        let occupant = timeout(PROBE_TIMEOUT, self.occupant(replica, KeyLookup::Now)).await;
        occupant.map_or(Ok(()), |occupant| occupant.require_not_unrelated(replica))
    }

    /// Waits for the `delivery` of a replica's definition, and fails if an unrelated key took the ID first. Has no time
    /// limit.
    pub(crate) async fn require_created(
        &self,
        replica: &NewReplica<'_>,
        delivery: impl Future<Output = Result<(), ServiceError>>,
    ) -> Result<(), ServiceError> {
        let watch = async { Ok(self.occupant(replica, KeyLookup::OncePresent).await) };
        match try_join(delivery, watch).await? {
            ((), Occupant::FamilyMember) => Ok(()),
            // That response may be older than the delivery.
            ((), Occupant::None | Occupant::Unrelated) => {
                self.occupant(replica, KeyLookup::Now).await.require_not_unrelated(replica)
            }
        }
    }

    /// Queries all nodes of the replica's Region, until one responds.
    async fn occupant(&self, replica: &NewReplica<'_>, lookup: KeyLookup) -> Occupant {
        let query = |node| self.group.family_stamp_in(replica.region, node, replica.key, lookup);
        loop {
            let mut queries = FuturesUnordered::from_iter(self.group.nodes_of(replica.region).into_iter().map(query));
            while let Some(response) = queries.next().await {
                match response {
                    Ok(None) => return Occupant::None,
                    Ok(Some(stamp)) if stamp.family_id() == replica.family.family_id() => {
                        return Occupant::FamilyMember;
                    }
                    Ok(Some(_)) => return Occupant::Unrelated,
                    Err(_) => {}
                }
            }
            sleep(BACKOFF_MIN).await;
        }
    }
}
