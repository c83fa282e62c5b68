//! The domain key that a node's peers must hold too, by its fingerprint: what one seals the others must open.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyrum_types::{Fingerprint, NodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// Names the domain key that a node holds; tells nothing about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DomainKeyName {
    /// What nodes compare.
    pub fingerprint: Fingerprint,
    /// Where the node has it from, for messages.
    pub file: PathBuf,
}

/// A peer holds another domain key than this node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{}: wrong domain key: this node has {ours}, but node {peer} of the same Region has {theirs}. Nothing was changed. \
     Move the file away, restore the Region's own file from a backup with `keyrum domain-key restore` or copy it from \
     another node of the Region, and start again", file.display()
)]
pub struct OtherDomainKey {
    /// This node's file.
    pub file: PathBuf,
    /// The fingerprint of what is in it.
    pub ours: String,
    /// Who holds another.
    pub peer: NodeId,
    /// The fingerprint of that.
    pub theirs: String,
    /// Whether that node has something that a quorum agreed to: then this node's is the wrong one.
    pub has_data: bool,
}

/// What a node says of its domain key in its greeting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Held {
    fingerprint: Fingerprint,
    /// Whether the node has something that a quorum agreed to.
    has_data: bool,
}

/// The name a node goes by on its links, and a peer that went by another: one with data if there
/// was any.
#[derive(Clone)]
pub struct Compared {
    own: DomainKeyName,
    has_data: Arc<AtomicBool>,
    other: Arc<watch::Sender<Option<OtherDomainKey>>>,
}

impl Compared {
    pub(crate) fn new(own: DomainKeyName) -> Self {
        Self {
            own,
            has_data: Arc::default(),
            other: Arc::new(watch::Sender::new(None)),
        }
    }

    pub(crate) fn held(&self) -> Held {
        Held {
            fingerprint: self.own.fingerprint,
            has_data: self.has_data.load(Ordering::Relaxed),
        }
    }

    /// Notes that the node has something that a quorum agreed to.
    pub fn note_data(&self) {
        self.has_data.store(true, Ordering::Relaxed);
    }

    /// Compares it with a peer's.
    pub(crate) fn compare(&self, peer: NodeId, theirs: Option<Held>) -> Result<(), OtherDomainKey> {
        if theirs.is_some_and(|theirs| theirs.fingerprint == self.own.fingerprint) {
            return Ok(());
        }
        let other = OtherDomainKey {
            file: self.own.file.clone(),
            ours: self.own.fingerprint.to_string(),
            peer,
            theirs: theirs.map_or_else(
                || "none".to_owned(),
                |theirs| theirs.fingerprint.to_string(),
            ),
            has_data: theirs.is_some_and(|theirs| theirs.has_data),
        };
        self.other.send_if_modified(|known| {
            let news = known.as_ref().is_none_or(|known| !known.has_data);
            if news {
                *known = Some(other.clone());
            }
            news
        });
        Err(other)
    }

    /// The peer that went by another name, if one did.
    pub fn other(&self) -> Option<OtherDomainKey> {
        self.other.borrow().clone()
    }

    /// Changes when one does.
    pub fn other_changed(&self) -> watch::Receiver<Option<OtherDomainKey>> {
        self.other.subscribe()
    }
}
