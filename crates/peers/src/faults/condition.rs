//! The combined effect of all active faults on one direction of a connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyrum_types::Entropy;

use super::bandwidth::LinkLimit;
use crate::latency::{SimulatedLink, transit_time};
use crate::node_name::NodeName;

/// The counters of one fault's effects, which all affected connections share.
#[derive(Default)]
pub(crate) struct EffectCounters {
    pub(super) connects_held: AtomicU64,
    pub(super) bytes_held: AtomicU64,
    pub(super) bytes_delayed: AtomicU64,
    pub(super) segments_lost: AtomicU64,
    pub(super) operations_delayed: AtomicU64,
}

/// The other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RemoteEnd {
    Peer(NodeName),
    Clients,
}

/// The partitions, delay, bandwidth limits and packet loss on one direction of a connection. It holds the counters of
/// the faults that cause them.
#[derive(Clone, Default)]
pub(crate) struct Condition {
    /// The counters of the partitions that block this direction.
    pub(super) cut: Vec<Arc<EffectCounters>>,
    pub(super) delay: Duration,
    pub(super) jitter: Duration,
    pub(super) delayed_by: Vec<Arc<EffectCounters>>,
    pub(super) limits: Vec<Arc<LinkLimit>>,
    pub(super) loss: f64,
    pub(super) lost_by: Vec<Arc<EffectCounters>>,
}

impl Condition {
    /// Returns whether no fault affects this direction.
    pub(crate) fn is_clear(&self) -> bool {
        self.cut.is_empty() && self.delayed_by.is_empty() && self.lost_by.is_empty()
    }

    pub(crate) fn is_cut(&self) -> bool {
        !self.cut.is_empty()
    }

    /// Draws the one-way delay for `bytes`, and counts the lost segments.
    pub(super) fn draw_delay(&self, bytes: usize, entropy: &dyn Entropy) -> Duration {
        // `SimulatedLink` takes round-trip values, and halves them for one direction.
        let link = SimulatedLink { round_trip: self.delay * 2, jitter: self.jitter * 2, loss: self.loss };
        let (delay, lost) = transit_time(&link, bytes, entropy);
        if lost > 0 {
            for counts in &self.lost_by {
                counts.segments_lost.fetch_add(lost, Ordering::Relaxed);
            }
        }
        delay
    }

    /// Counts `bytes` as held or delayed by each fault, and draws their one-way delay.
    pub(crate) fn count_and_draw_delay(&self, bytes: usize, entropy: &dyn Entropy) -> Duration {
        for counts in &self.cut {
            counts.bytes_held.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        for counts in &self.delayed_by {
            counts.bytes_delayed.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        self.draw_delay(bytes, entropy)
    }
}
