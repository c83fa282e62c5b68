//! What a leader does not send, so that its followers can elect another one. At either stage it rejects writes.
//!
//! Raft cannot tell silence from lost messages, so only liveness depends on it. The lease expires as in a partition.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

use keyrum_runtime::lock;

/// How silent a leader is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// It gives way, but still sends heartbeats and serves reads.
    NoEntries,
    /// It sends no heartbeats. Unless it also gives way, its earlier entries can still win back a follower of an older term.
    NoMessages,
}

/// The term and the stage of each silence. Several can overlap, because a leader can lose its quorum while it gives way.
#[derive(Default)]
pub(crate) struct Silence(Mutex<Vec<Weak<(u64, Stage)>>>);

impl Silence {
    /// Returns the stages that the leader of `term` is in.
    pub(crate) fn stages(&self, term: u64) -> BTreeSet<Stage> {
        lock(&self.0).iter().filter_map(Weak::upgrade).filter(|held| held.0 == term).map(|held| held.1).collect()
    }

    /// Keeps the leader of `term` silent until the result is dropped.
    #[must_use]
    pub(super) fn begin(&self, term: u64, stage: Stage) -> Arc<(u64, Stage)> {
        let (mut all, silence) = (lock(&self.0), Arc::new((term, stage)));
        all.retain(|earlier| earlier.strong_count() > 0);
        all.push(Arc::downgrade(&silence));
        silence
    }
}
