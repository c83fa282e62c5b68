//! Serves reads in `eventual` mode, which see this node's state as it was a short time ago.
//!
//! The *propagation delay* is a setting that emulates eventual consistency: a write may stay invisible to these reads
//! for up to that long. The delay counts from when this node applies the write, and not from when the write commits. A
//! partitioned node receives no new writes, so its reads can be stale for longer. Without a delay, the node keeps no
//! old *views*, which are immutable copies of its state. The `recent_views` module chooses the view for each read.
//!
//! Two related rules are implemented outside this crate:
//!
//! - Setting a propagation delay makes `eventual` the default read mode, because users set a delay so that unmodified
//!   SDKs see stale reads. An explicit `reads` setting overrides this default.
//! - If the stale state lacks the key or key material that a ciphertext needs, decryption repeats the lookup with a
//!   linearizable read, because Decrypt in AWS KMS does not fail after a rotation. Clients see all other staleness,
//!   such as a key that still appears disabled just after EnableKey.

use std::sync::Arc;
use std::time::Duration;

use keyrum_runtime::spawn;
use keyrum_state::State;
use tokio::time::sleep;

use crate::group::{Group, Inner};
use crate::reads::recent_views::RecentViews;
use crate::state_machine::shared::SharedState;
use crate::state_machine::view::View;

impl SharedState {
    /// Returns the view, an immutable copy of the state, for an eventual read. Without a propagation delay, that is the
    /// current view.
    pub(crate) fn eventual_view(&self) -> Arc<View> {
        let Some(recent_views) = self.recent_views.get() else {
            return self.view();
        };
        // Hold the lock, so that no entry is applied between the lookup and the fallback to the current view.
        let live = self.live();
        recent_views.lagging_view().unwrap_or_else(|| self.view_of(&live))
    }
}

impl Group {
    /// Returns the state that an eventual read sees now, or `None` if there is no propagation delay.
    pub fn delayed_state(&self) -> Option<Arc<State>> {
        let shared = &self.inner.shared;
        shared.recent_views.get()?;
        Some(shared.eventual_view().state.clone())
    }

    /// Makes every write that this node has applied visible to its eventual reads.
    pub fn end_propagation_delay(&self) {
        if let Some(recent_views) = self.inner.shared.recent_views.get() {
            recent_views.clear();
        }
    }

    /// Makes eventual reads on this node lag by up to `delay`. Call it once, at startup. A zero delay does nothing.
    ///
    /// The lag begins only once the node has caught up, so the writes that it replays or missed are visible
    /// immediately.
    pub fn delay_eventual_reads(&self, delay: Duration) {
        if delay.is_zero() {
            return;
        }

        let group = self.clone();
        let mut closing = self.inner.shutdown.watch_closing();
        spawn(async move {
            let keeping = async {
                if group.ready().await.is_ok() {
                    keep_recent_views(&group.inner, delay).await;
                }
            };
            tokio::select! {
                _ = closing.wait_for(|closing| *closing) => {}
                () = keeping => {}
            }
        });
    }
}

/// Starts keeping recent views, and then prunes the expired ones after writes. Sleeps while the group is idle.
async fn keep_recent_views(inner: &Inner, delay: Duration) {
    let shared = &inner.shared;
    let mut applied = shared.applied.subscribe();
    let create = || RecentViews::new(delay, inner.world.entropy.clone());
    let recent_views = {
        // Hold the lock, so that recording does not start while entries are being applied.
        let _live = shared.live();
        shared.recent_views.get_or_init(create)
    };

    while applied.changed().await.is_ok() {
        loop {
            sleep(delay).await;
            let is_empty = recent_views.prune();
            if is_empty {
                break;
            }
        }
    }
}
