//! Ensures that all nodes of a Region have the same domain key, the root key that encrypts the Region's secrets, so
//! that each node can decrypt the secrets of the others.
//!
//! The peer handshake compares fingerprints and fails on a mismatch, so a node with another domain key cannot append
//! entries, win votes or get responses. A node that has data from a quorum therefore has the Region's domain key. A new
//! node fails to start if any peer has another key. It stops if it later connects to a peer that has data and another
//! key.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_peers::{DomainKeyMismatch, Links, NodeName, Purpose};
use keyrum_runtime::World;
use keyrum_store::Store;
use keyrum_types::NodeId;
use tokio::sync::watch;

use crate::group::Inner;
use crate::group::config::{GroupConfig, StartError};

/// How long a new node waits for each peer at startup. A peer that responds later is checked on its first connection.
const STARTUP_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether a store has no entry from an elected leader. Such a node is new, or has bootstrapped a group that no
/// other node has joined yet.
pub fn is_new(store: &Store) -> bool {
    // The bootstrap writes entry 0, and an elected leader writes every later entry.
    store.log_range().last.is_none_or(|last| last == 0)
}

/// Connects to the running peers before a new node participates in Raft, and fails if any has another domain key.
pub(crate) async fn check_peers(config: &GroupConfig, world: &World, links: &Links) -> Result<(), StartError> {
    let Some(checker) = links.domain_key_checker() else {
        return Ok(());
    };

    let handshake = |(&peer, addr): (&NodeId, &String)| {
        let addr = addr.clone();
        let peer = NodeName { region: config.region.clone(), id: peer };
        async move {
            let dialing = links.dial(&*world.network, &addr, &peer, Purpose::Requests);
            // Ignore errors: an unreachable peer is checked by the handshake of a later connection.
            let _ = tokio::time::timeout(STARTUP_CHECK_TIMEOUT, dialing).await;
        }
    };
    let peers = config.peers.iter().filter(|(peer, _)| **peer != config.node);
    join_all(peers.map(handshake)).await;

    match checker.mismatch() {
        Some(mismatch) => Err(StartError::DomainKeyMismatch(mismatch)),
        None => Ok(()),
    }
}

/// Stops a new node if it connects to a peer that has data and another domain key. Ends once this node has data itself.
pub(crate) async fn watch(inner: Arc<Inner>, links: Links, is_new: bool, mut closing: watch::Receiver<bool>) {
    let Some(checker) = links.domain_key_checker() else {
        return;
    };
    if !is_new {
        checker.mark_has_data();
        return;
    }

    let mut mismatch = checker.watch_mismatch();
    let mut applied = inner.shared.applied.subscribe();
    let is_conclusive = |mismatch: &Option<DomainKeyMismatch>| mismatch.as_ref().is_some_and(|peer| peer.has_data);
    tokio::select! {
        biased;
        _ = closing.wait_for(|closing| *closing) => {}
        _ = applied.wait_for(|applied| *applied > 0) => checker.mark_has_data(),
        detected = mismatch.wait_for(is_conclusive) => {
            if let Some(mismatch) = detected.ok().and_then(|mismatch| mismatch.clone()) {
                inner.stop(mismatch.to_string());
            }
        }
    }
}
