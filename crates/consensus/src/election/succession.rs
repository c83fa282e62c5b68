//! Decides, without I/O, whether and how a leader whose disk hangs or whose commits stall stops leading.
//!
//! It stays unless the others have a quorum without it. If it commits despite a hung disk, some of them have its whole
//! log, and it *transfers* its leadership. If it cannot commit, it *gives way*:
//!
//! 1. It stops sending entries. Its heartbeats continue while entries are in flight, or a follower could grant a
//!    pre-vote, receive more entries, and then reject the vote. With slow disks, such a failed election takes too long.
//! 2. It stops its heartbeats too, until its followers have elected a successor. A follower with narrow links would
//!    stall as well, so a quorum with wide links gets a *head start*.
//! 3. It would win again with its longer log, so it *abstains* throughout, and for a while longer.
//!
//! It also stays if it can use that quorum itself: the nodes are then overloaded or installing a snapshot, and another
//! leader would do no better. It cannot if its own disk does not work, or over links that are narrow, or much narrower
//! than those within the quorum. With slow disks, the batches that such a link allows can be too small.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_types::NodeId;

use super::timing::{IN_FLIGHT_WAIT_MAX, SILENT_TIMEOUTS, SLOW_ELECTION_MAX, SPEEDUP_MIN, Timing, WIDE_LINK_TIME};
use crate::membership::voters::Voters;

/// What a leader has found out about itself and its followers.
#[derive(Clone, Default)]
pub(super) struct Evidence {
    pub(super) timing: Timing,
    pub(super) voters: Voters,
    pub(super) is_disk_hung: bool,
    /// Whether an entry from before the probes is still uncommitted.
    pub(super) is_stalled: bool,
    /// Voters that can elect a leader and commit without this one, or none.
    pub(super) quorum: BTreeSet<NodeId>,
    /// The time in which each of them transmits a test batch to enough of the others, if it can.
    pub(super) transmit_times: BTreeMap<NodeId, Duration>,
    /// The same for this leader, if its disk works. It may otherwise be unable to read the entries that they lack.
    pub(super) own_transmit_time: Option<Duration>,
    /// How long the probes took.
    pub(super) probe_time: Duration,
    /// How often this node has given way since it last committed its whole log.
    pub(super) earlier_attempts: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Stay,
    /// Transfer the leadership to one of these nodes.
    Transfer(BTreeSet<NodeId>),
    GiveWay(Plan),
}

/// How a leader gives way. The durations are upper bounds.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The nodes that are expected to elect a leader, and get the head start. The plan ends once they cannot.
    pub(super) quorum: BTreeSet<NodeId>,
    pub(super) in_flight_wait: Duration,
    pub(super) silence: Duration,
    pub(super) head_start: Duration,
    pub(super) abstention: Duration,
}

pub(super) fn decide(evidence: Evidence) -> Decision {
    let best_time = evidence.transmit_times.values().copied().min().unwrap_or(Duration::MAX);
    let is_wide = |time: Duration| time <= best_time.saturating_mul(SPEEDUP_MIN).max(WIDE_LINK_TIME);
    let is_fit =
        if evidence.is_stalled { evidence.own_transmit_time.is_some_and(is_wide) } else { !evidence.is_disk_hung };
    if is_fit || evidence.quorum.is_empty() {
        return Decision::Stay;
    }
    if !evidence.is_stalled {
        return Decision::Transfer(evidence.quorum);
    }

    // Unless the nodes with wide links are a quorum, only another one's log may be new enough to win.
    let mut wide = evidence.quorum.clone();
    wide.retain(|node| evidence.transmit_times.get(node).copied().is_some_and(is_wide));
    let quorum = if evidence.voters.is_quorum(|node| wide.contains(&node)) { wide } else { evidence.quorum };

    // Slow disks delay an election about twice as much as the probes. The silence doubles with each attempt, because the
    // followers may have a longer election timeout.
    let disk_delay = SLOW_ELECTION_MAX.min(2 * evidence.probe_time);
    let first_silence = evidence.timing.election_timeout() * SILENT_TIMEOUTS;
    let silence = first_silence * 2_u32.saturating_pow(evidence.earlier_attempts) + disk_delay;
    Decision::GiveWay(Plan {
        quorum,
        in_flight_wait: IN_FLIGHT_WAIT_MAX,
        silence,
        head_start: silence / 2,
        // The others may have to repeat a failed election.
        abstention: IN_FLIGHT_WAIT_MAX + first_silence + 2 * disk_delay,
    })
}

#[cfg(test)]
mod tests;
