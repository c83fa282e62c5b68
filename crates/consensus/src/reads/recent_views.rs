//! Keeps a node's recent *views*, which are immutable copies of the state, and chooses the view that a read in
//! `eventual` mode sees. The *propagation delay* is the configured limit on how stale such a read may be.
//!
//! Just before the state changes, its current view is kept together with the time, which takes O(1) time. A read uses
//! the view that was current a *lag* ago, and drops all older views. The lag is random, at most the propagation delay,
//! and is drawn again each time that delay has elapsed. Two invariants follow:
//!
//! - A write is visible on a node at the latest one propagation delay after that node applied it.
//! - Successive reads on one node never go back in time, because older views are gone.
//!
//! The time counts both real time and the advances of a test clock. Visibility does not depend on a timer. The only
//! timer frees expired views.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_runtime::lock;
use keyrum_runtime::random::random_duration;
use keyrum_types::Entropy;
use tokio::time::Instant;

use crate::state_machine::view::View;

/// The approximate maximum number of views. At most one view is kept per this fraction of the delay, so that a busy
/// node does not keep one for every command.
const VIEWS_MAX: u32 = 1000;

/// The views that were superseded less than the propagation delay ago.
pub(crate) struct RecentViews {
    /// The propagation delay, which is the longest time that a write stays invisible. It is greater than 0.
    delay: Duration,
    entropy: Arc<dyn Entropy>,
    queue: Mutex<ViewQueue>,
}

struct ViewQueue {
    /// Each view with the time at which it was superseded, oldest first.
    superseded: VecDeque<(Instant, Arc<View>)>,
    /// How far reads currently lag behind.
    lag: Duration,
    lag_drawn_at: Instant,
    /// The sum of the clock advances that have been counted. The times in this queue include it.
    advanced: Duration,
}

impl RecentViews {
    /// Returns an empty set of views, with a random initial lag.
    pub(crate) fn new(delay: Duration, entropy: Arc<dyn Entropy>) -> Self {
        let queue = ViewQueue {
            superseded: VecDeque::new(),
            lag: random_duration(delay, &*entropy),
            lag_drawn_at: Instant::now(),
            advanced: Duration::ZERO,
        };
        Self { delay, entropy, queue: Mutex::new(queue) }
    }

    /// Keeps the view that is about to be superseded, unless another view was kept very recently.
    pub(crate) fn keep(&self, view: impl FnOnce() -> Arc<View>) {
        let mut queue = lock(&self.queue);
        let now = queue.now();
        queue.drop_older_than(now, self.delay);

        let spacing = self.delay / VIEWS_MAX;
        let is_too_recent = |(last, _): &(Instant, Arc<View>)| now < *last + spacing;
        if !queue.superseded.back().is_some_and(is_too_recent) {
            queue.superseded.push_back((now, view()));
        }
    }

    /// Returns the view that a read sees now, or `None` if the read sees the current state.
    pub(crate) fn lagging_view(&self) -> Option<Arc<View>> {
        let mut queue = lock(&self.queue);
        let now = queue.now();
        if now >= queue.lag_drawn_at + self.delay {
            queue.lag = random_duration(self.delay, &*self.entropy);
            queue.lag_drawn_at = now;
        }

        let lag = queue.lag;
        queue.drop_older_than(now, lag);
        queue.superseded.front().map(|(_, view)| view.clone())
    }

    /// Counts an advance of the Region's clock as time that has passed.
    pub(crate) fn count_advance(&self, by: Duration) {
        // One delay ends every lag, and the limit keeps the times from overflowing.
        lock(&self.queue).advanced += by.min(self.delay);
    }

    /// Drops every view, so that reads see all entries that have been applied so far.
    pub(crate) fn clear(&self) {
        lock(&self.queue).superseded.clear();
    }

    /// Drops the views that no read can see any more, and returns whether none are left.
    pub(crate) fn prune(&self) -> bool {
        let mut queue = lock(&self.queue);
        let now = queue.now();
        queue.drop_older_than(now, self.delay);
        queue.superseded.is_empty()
    }
}

impl ViewQueue {
    fn now(&self) -> Instant {
        Instant::now() + self.advanced
    }

    /// Drops the views that were superseded at least `age` ago.
    fn drop_older_than(&mut self, now: Instant, age: Duration) {
        while self.superseded.front().is_some_and(|(superseded_at, _)| *superseded_at + age <= now) {
            self.superseded.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
