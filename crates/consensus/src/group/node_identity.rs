//! Records which node owns a store, and generates that node's start numbers and request IDs.
//!
//! A request ID consists of the node ID, the node's *start number* (`boot`) and a counter. The start number
//! distinguishes one run of the node from the next. It is the current time in milliseconds, or above the previous start
//! number if the clock is behind that. Using the time keeps request IDs unique even if the disk has lost
//! earlier starts.

use std::sync::Mutex;

use keyrum_peers::codec;
use keyrum_runtime::lock;
use keyrum_state::RequestId;
use keyrum_store::Store;
use keyrum_types::{NodeId, Region, UnixMillis};

use crate::group::config::{GroupConfig, StartError};

/// The key of the stored name of the store's owner.
const OWNER_KEY: &str = "identity";
/// The key of the stored last start number.
const START_NUMBER_KEY: &str = "boot";

/// Returns the text that identifies a store's owner, both on disk and in errors.
fn owner(region: &Region, node: NodeId, cluster_id: &str) -> String {
    format!("{region}/{node} of cluster {cluster_id}")
}

/// Fails if the store belongs to another node or cluster. A fresh store has no owner and passes.
pub fn check_owner(store: &Store, region: &Region, node: NodeId, cluster_id: &str) -> Result<(), StartError> {
    let expected = owner(region, node, cluster_id);
    match store.meta(OWNER_KEY)? {
        Some(found) if found != expected.as_bytes() => {
            let found = String::from_utf8_lossy_owned(found);
            Err(StartError::OtherIdentity { found, expected })
        }
        _ => Ok(()),
    }
}

/// Transfers a store from the cluster `from` to its copy, the cluster `to`. The node ID and Region stay the same.
pub fn move_to_cluster(store: &Store, region: &Region, node: NodeId, from: &str, to: &str) -> Result<(), StartError> {
    check_owner(store, region, node, from)?;
    Ok(store.put_meta(OWNER_KEY, owner(region, node, to).as_bytes())?)
}

/// If the clock is behind the previous start number, the new number is one of this many values above it.
const START_NUMBER_SPREAD: u64 = 60_000;

/// Checks that the store belongs to this node, or claims a fresh store. Then records and returns a new start number.
///
/// The number exceeds that of every earlier start. A store that was restored from a backup has forgotten some starts,
/// so the number is also derived from the clock.
pub(crate) fn register_start(config: &GroupConfig, store: &Store, now: UnixMillis) -> Result<u64, StartError> {
    let region = &config.region;
    let node = config.node;
    let cluster = &*config.cluster_id;
    check_owner(store, region, node, cluster)?;
    if store.meta(OWNER_KEY)?.is_none() {
        store.put_meta(OWNER_KEY, owner(region, node, cluster).as_bytes())?;
    }

    let previous_start = last_start(store)?;
    let start_number = if now.0 > previous_start {
        now.0
    } else {
        // The clock was set back. Adding the clock's low digits, and not just 1, still gives different numbers to two
        // starts on copies of the same data.
        previous_start.saturating_add(1 + now.0 % START_NUMBER_SPREAD)
    };
    store.put_meta(START_NUMBER_KEY, &codec::encode(&start_number))?;
    Ok(start_number)
}

/// Returns the number of the last start that a store has recorded, or 0 if there is none.
pub fn last_start(store: &Store) -> Result<u64, StartError> {
    match store.meta(START_NUMBER_KEY)? {
        None => Ok(0),
        Some(bytes) => codec::decode(&bytes).map_err(|error| StartError::Storage(error.to_string())),
    }
}

/// Generates a node's request IDs. An ID must never repeat, because the state machine would treat the new request as a
/// retry and return the earlier request's result.
pub(crate) struct RequestIdGenerator(Mutex<RequestId>);

impl RequestIdGenerator {
    pub(crate) fn new(node: NodeId, boot: u64) -> Self {
        Self(Mutex::new(RequestId { node, boot, sequence: 0 }))
    }

    /// Returns a new ID. `newest_start_number` is this node's highest start number in the Region's state. It can exceed
    /// the current number if the store has forgotten a start during which the clock was ahead.
    pub(crate) fn generate(&self, newest_start_number: u64) -> RequestId {
        let mut next = lock(&self.0);
        if newest_start_number > next.boot {
            (next.boot, next.sequence) = (newest_start_number.saturating_add(1), 0);
        }

        let request = *next;
        next.sequence += 1;
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a request that reuses an earlier request's ID, so that the Region treats it as a retry.
    #[test]
    fn request_ids_never_repeat() {
        let (node, start_number) = (3, 10);
        let requests = RequestIdGenerator::new(node, start_number);
        let mut seen = Vec::new();
        for newest_start_number in [0, 9, 10, 10, 25, 26, 26] {
            let request = requests.generate(newest_start_number);
            assert!(request.node == node && seen.last() < Some(&request), "{seen:?}");
            assert!(request.boot >= newest_start_number, "{request:?} would be too old");
            seen.push(request);
        }
        // Once the state reports 25, the generator moves to start number 26 and counts from 0 again.
        assert_eq!(seen[4].boot, 26, "{seen:?}");
        assert_eq!(seen[6].sequence, 2, "{seen:?}");
    }
}
