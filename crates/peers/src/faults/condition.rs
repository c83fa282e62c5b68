//! What one way of a connection is like while faults concern it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyrum_types::Entropy;

use super::bandwidth::LinkLimit;
use crate::distance::{SimulatedLink, travel};
use crate::name::NodeName;

/// Counts of one fault on connections.
#[derive(Default)]
pub(crate) struct Counts {
    pub(super) connects_held: AtomicU64,
    pub(super) bytes_held: AtomicU64,
    pub(super) bytes_delayed: AtomicU64,
    pub(super) segments_lost: AtomicU64,
    pub(super) operations_delayed: AtomicU64,
}

/// Whom a connection leads to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Other {
    Peer(NodeName),
    Clients,
}

/// What one way of a connection is like.
#[derive(Clone, Default)]
pub(crate) struct Condition {
    /// The faults that cut it.
    pub(super) cut: Vec<Arc<Counts>>,
    pub(super) delay: Duration,
    pub(super) jitter: Duration,
    pub(super) delayed_by: Vec<Arc<Counts>>,
    pub(super) limits: Vec<Arc<LinkLimit>>,
    pub(super) loss: f64,
    pub(super) lost_by: Vec<Arc<Counts>>,
}

impl Condition {
    pub(crate) fn is_clear(&self) -> bool {
        self.cut.is_empty() && self.delayed_by.is_empty() && self.lost_by.is_empty()
    }

    pub(crate) fn is_cut(&self) -> bool {
        !self.cut.is_empty()
    }

    pub(super) fn takes(&self, bytes: usize, entropy: &dyn Entropy) -> Duration {
        let link = SimulatedLink {
            round_trip: self.delay * 2,
            jitter: self.jitter * 2,
            loss: self.loss,
        };
        let (takes, lost) = travel(&link, bytes, entropy);
        for counts in self.lost_by.iter().filter(|_| lost > 0) {
            counts.segments_lost.fetch_add(lost, Ordering::Relaxed);
        }
        takes
    }

    /// How long these bytes take; counts them.
    pub(crate) fn bytes_take(&self, bytes: usize, entropy: &dyn Entropy) -> Duration {
        for counts in &self.cut {
            counts.bytes_held.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        for counts in &self.delayed_by {
            counts
                .bytes_delayed
                .fetch_add(bytes as u64, Ordering::Relaxed);
        }
        self.takes(bytes, entropy)
    }
}
