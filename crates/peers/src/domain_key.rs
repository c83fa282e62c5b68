//! Compares domain key fingerprints during the peer handshake. The *domain key* is the root key that encrypts a
//! Region's secrets. The nodes of a Region must have the same one, so that each can decrypt the secrets of the others.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyrum_types::{Fingerprint, NodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// Identifies a node's domain key without revealing it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DomainKeyIdentity {
    /// The fingerprint that nodes compare.
    pub fingerprint: Fingerprint,
    /// The file that the key was loaded from, for error messages.
    pub file: PathBuf,
}

/// A peer's domain key differs from this node's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{}: wrong domain key: this node has {ours}, but node {peer} of the same Region has {theirs}. Nothing was changed. \
     Move the file away, restore the Region's own file from a backup with `keyrum domain-key restore` or copy it from \
     another node of the Region, and start again", file.display()
)]
pub struct DomainKeyMismatch {
    /// This node's key file.
    pub file: PathBuf,
    /// The fingerprint of this node's key.
    pub ours: String,
    /// The peer that has another key.
    pub peer: NodeId,
    /// The fingerprint of the peer's key.
    pub theirs: String,
    /// Whether the peer has data that a quorum committed. If so, this node's key is the wrong one.
    pub has_data: bool,
}

/// The description of a node's domain key in its handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DomainKeyClaim {
    fingerprint: Fingerprint,
    /// Whether the node has data that a quorum committed.
    has_data: bool,
}

/// Compares this node's domain key with its peers' keys, and remembers a mismatch. A mismatch with a peer that has data
/// takes precedence. Clones share their state.
#[derive(Clone)]
pub struct DomainKeyChecker {
    own: DomainKeyIdentity,
    has_data: Arc<AtomicBool>,
    mismatch: Arc<watch::Sender<Option<DomainKeyMismatch>>>,
}

impl DomainKeyChecker {
    pub(crate) fn new(own: DomainKeyIdentity) -> Self {
        Self { own, has_data: Arc::default(), mismatch: Arc::new(watch::Sender::new(None)) }
    }

    /// Returns the description of this node's key for a handshake.
    pub(crate) fn claim(&self) -> DomainKeyClaim {
        DomainKeyClaim { fingerprint: self.own.fingerprint, has_data: self.has_data.load(Ordering::Relaxed) }
    }

    /// Records that this node has data that a quorum committed.
    pub fn mark_has_data(&self) {
        self.has_data.store(true, Ordering::Relaxed);
    }

    /// Fails and records the mismatch unless the peer has this node's domain key.
    pub(crate) fn compare(&self, peer: NodeId, theirs: Option<DomainKeyClaim>) -> Result<(), DomainKeyMismatch> {
        if theirs.is_some_and(|theirs| theirs.fingerprint == self.own.fingerprint) {
            return Ok(());
        }
        let mismatch = DomainKeyMismatch {
            file: self.own.file.clone(),
            ours: self.own.fingerprint.to_string(),
            peer,
            theirs: theirs.map_or_else(|| "none".to_owned(), |theirs| theirs.fingerprint.to_string()),
            has_data: theirs.is_some_and(|theirs| theirs.has_data),
        };
        self.mismatch.send_if_modified(|known| {
            let should_replace = known.as_ref().is_none_or(|known| !known.has_data);
            if should_replace {
                *known = Some(mismatch.clone());
            }
            should_replace
        });
        Err(mismatch)
    }

    /// Returns the recorded mismatch, if there is one.
    pub fn mismatch(&self) -> Option<DomainKeyMismatch> {
        self.mismatch.borrow().clone()
    }

    /// Returns a receiver that changes when a mismatch is recorded.
    pub fn watch_mismatch(&self) -> watch::Receiver<Option<DomainKeyMismatch>> {
        self.mismatch.subscribe()
    }
}
