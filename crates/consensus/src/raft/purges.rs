//! Purges the log in the background.
//!
//! A purge takes several syncs, and openraft sends no heartbeat while it waits for its storage. On a slow disk, every
//! snapshot would then cost the leader its leadership. Nothing reads the purged entries, so openraft need not wait.

use std::sync::{Arc, Mutex};

use keyrum_runtime::{lock, spawn};
use tokio::sync::watch;

/// A node's queue of purges. It holds a channel that closes when the last purge ends. Clones share the queue.
#[derive(Clone, Default)]
pub(crate) struct Purges(Arc<Mutex<Option<watch::Receiver<()>>>>);

impl Purges {
    /// Runs `purge` after all earlier purges.
    pub(super) fn enqueue(&self, purge: impl Future<Output = ()> + Send + 'static) {
        let (running, ended) = watch::channel(());
        let previous = lock(&self.0).replace(ended);
        spawn(async move {
            wait_for(previous).await;
            purge.await;
            drop(running);
        });
    }

    /// Waits until all purges so far have ended.
    pub(crate) async fn finished(&self) {
        let last = lock(&self.0).clone();
        wait_for(last).await;
    }
}

async fn wait_for(purge: Option<watch::Receiver<()>>) {
    if let Some(mut ended) = purge {
        let _ = ended.changed().await;
    }
}
