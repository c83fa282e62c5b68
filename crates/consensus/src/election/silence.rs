//! What a leader does not send, so that its followers can elect another one.
//!
//! Raft cannot tell silence from lost messages, so only liveness depends on it. The leader's lease expires as in a
//! partition. At either stage the leader rejects writes, because their entries could not be sent.

use std::sync::Mutex;

use keyrum_runtime::lock;

/// How silent a leader is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// It still sends heartbeats, and serves reads.
    NoEntries,
    NoMessages,
}

/// The term and the stage of each running silence. A leader can lose its quorum while it gives way.
#[derive(Default)]
pub(crate) struct Silence(Mutex<Vec<(u64, Stage)>>);

impl Silence {
    /// Returns how silent this node is as the leader of `term`.
    pub(crate) fn stage(&self, term: u64) -> Option<Stage> {
        lock(&self.0).iter().filter(|(silent_term, _)| *silent_term == term).map(|(_, stage)| *stage).max()
    }

    /// Keeps the leader of `term` silent until `wait` ends or is canceled.
    pub(super) async fn during<T>(&self, term: u64, stage: Stage, wait: impl Future<Output = T>) -> T {
        lock(&self.0).push((term, stage));
        let _running = Running(self, (term, stage));
        wait.await
    }
}

struct Running<'s>(&'s Silence, (u64, Stage));

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut running = lock(&self.0.0);
        let position = running.iter().position(|silence| *silence == self.1).expect("`during` has added it");
        running.swap_remove(position);
    }
}
