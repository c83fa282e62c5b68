//! The past of one node's state, for eventual reads: each sees the node as it was a while ago.
//!
//! Just before the state changes, the view that ends there is kept, with the time. A read wants
//! what was current at a moment that lags behind by at most the propagation delay, and drops what
//! ended before it; the lag is drawn anew now and then. So a change is invisible for a while on
//! some nodes and visible on every node once the delay has passed since that node applied it. No
//! node takes back what it has shown: what comes before is gone. Nothing is done on a timer but to
//! forget.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_runtime::chance::up_to;
use keyrum_runtime::lock;
use keyrum_types::Entropy;
use tokio::time::Instant;

use crate::view::View;

/// How many views are kept at most, roughly: those that end closer to each other than this part of
/// the delay count as one, so that a busy node does not keep one for every command.
const VIEWS_MAX: u32 = 1000;

/// The views that ended less than the propagation delay ago.
pub(crate) struct Past {
    /// The longest that a change stays invisible; greater than 0.
    delay: Duration,
    entropy: Arc<dyn Entropy>,
    kept: Mutex<Kept>,
}

struct Kept {
    /// Oldest first: a view, and when it ceased to be current.
    ended: VecDeque<(Instant, Arc<View>)>,
    /// How far behind reads are, and since when.
    lag: Duration,
    drawn: Instant,
}

impl Past {
    /// A past that begins now.
    pub(crate) fn new(delay: Duration, entropy: Arc<dyn Entropy>) -> Self {
        let kept = Kept {
            ended: VecDeque::new(),
            lag: up_to(delay, &*entropy),
            drawn: Instant::now(),
        };
        Self {
            delay,
            entropy,
            kept: Mutex::new(kept),
        }
    }

    /// Keeps the view that ends now, unless the last one that is kept ended just before.
    pub(crate) fn keep(&self, view: impl FnOnce() -> Arc<View>) {
        let now = Instant::now();
        let mut kept = lock(&self.kept);
        kept.drop_ended_before(now, self.delay);
        let spacing = self.delay / VIEWS_MAX;
        let close = |(last, _): &(Instant, Arc<View>)| now < *last + spacing;
        if !kept.ended.back().is_some_and(close) {
            kept.ended.push_back((now, view()));
        }
    }

    /// What a read sees now; `None` if that is the present.
    pub(crate) fn seen(&self) -> Option<Arc<View>> {
        let now = Instant::now();
        let mut kept = lock(&self.kept);
        if now >= kept.drawn + self.delay {
            kept.lag = up_to(self.delay, &*self.entropy);
            kept.drawn = now;
        }
        let lag = kept.lag;
        kept.drop_ended_before(now, lag);
        kept.ended.front().map(|(_, view)| view.clone())
    }

    /// Drops every view, so that reads see all that has been applied so far.
    pub(crate) fn clear(&self) {
        lock(&self.kept).ended.clear();
    }

    /// Drops what no read will see; whether nothing is left.
    pub(crate) fn forget(&self) -> bool {
        let mut kept = lock(&self.kept);
        kept.drop_ended_before(Instant::now(), self.delay);
        kept.ended.is_empty()
    }
}

impl Kept {
    /// Drops the views that ended by the moment that lies so far back.
    fn drop_ended_before(&mut self, now: Instant, back: Duration) {
        while self
            .ended
            .front()
            .is_some_and(|(end, _)| *end + back <= now)
        {
            self.ended.pop_front();
        }
    }
}

#[cfg(test)]
#[path = "past_tests.rs"]
mod tests;
