//! Eventual reads: a node as it was a while ago, without a timer but to forget.

use std::sync::Arc;
use std::time::Duration;

use keyrum_runtime::spawn;
use tokio::time::sleep;

use crate::group::{Group, Inner};
use crate::past::Past;
use crate::shared::Shared;
use crate::view::View;

impl Shared {
    /// What an eventual read sees: without a past, the present.
    pub(crate) fn eventual_view(&self) -> Arc<View> {
        let Some(past) = self.past.get() else {
            return self.view();
        };
        // Held, so that the present does not become past between the two looks.
        let live = self.live();
        past.seen().unwrap_or_else(|| self.view_of(&live))
    }
}

impl Group {
    /// Makes every write that this node has applied visible to its eventual reads.
    pub fn end_propagation_delay(&self) {
        if let Some(past) = self.inner.shared.past.get() {
            past.clear();
        }
    }

    /// From now on eventual reads here lag behind by up to `delay`. Their past begins once this
    /// node has caught up: what it replays, or missed while it was down, is not news. To be called
    /// once, at the start; 0 does nothing.
    pub fn delay_eventual_reads(&self, delay: Duration) {
        if delay.is_zero() {
            return;
        }
        let (group, mut closing) = (self.clone(), self.inner.closing.subscribe());
        spawn(async move {
            let forgetting = async {
                if group.ready().await.is_ok() {
                    forget_forever(&group.inner, delay).await;
                }
            };
            tokio::select! {
                _ = closing.wait_for(|closing| *closing) => {}
                () = forgetting => {}
            }
        });
    }
}

/// Begins the past, and clears it up after changes. Sleeps while nothing changes.
async fn forget_forever(inner: &Inner, delay: Duration) {
    let shared = &inner.shared;
    let mut applied = shared.applied.subscribe();
    let begin = || Past::new(delay, inner.world.entropy.clone());
    let past = {
        // Not in the middle of a change.
        let _live = shared.live();
        shared.past.get_or_init(begin)
    };
    while applied.changed().await.is_ok() {
        loop {
            sleep(delay).await;
            if past.forget() {
                break;
            }
        }
    }
}
