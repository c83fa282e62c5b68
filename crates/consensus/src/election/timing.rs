//! The durations of elections, leases and giving way, and how they depend on each other.
//!
//! After a message from its leader, a follower grants no vote for a time, the *vote hold*. No other leader can be
//! elected meanwhile, so the leader has a *lease*: it may serve reads without contacting a quorum.

use std::time::Duration;

const HEARTBEAT_DEFAULT: Duration = Duration::from_millis(200);
const HEARTBEAT_MIN: Duration = Duration::from_millis(10);
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(100);
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// The longest time for which any leader relies on a follower not voting, whatever its settings or version. It is
/// also the default election timeout. A node that does not know its leader's settings waits this long, for example
/// after a restart.
pub(crate) const VOTE_HOLD_MAX: Duration = Duration::from_millis(700);

/// The longest supported round trip, whatever the election timeout.
pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// How long a peer may take to respond to a query from memory, including the time to connect.
pub(super) const QUERY_TIMEOUT: Duration = ROUND_TRIP_MAX.saturating_mul(2);

/// The syncs of two saves of a vote, for which a candidate or a voter waits in an election.
pub(super) const TWO_SAVES_SYNCS: u32 = 4;

/// Limits the pause of elections after a disk that hung has recovered.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(5);

/// After a leader's connection has closed, its followers take turns to start a pre-vote, so that they rarely compete.
/// This is the number of turns. A turn fails if the follower's log is behind, or if another follower received a later
/// message from the leader.
pub(super) const TURNS: u32 = 10;
/// The election timeout divided by this number is the length of one turn.
pub(super) const TURNS_PER_TIMEOUT: u32 = 50;

/// How long a transfer waits for the acknowledgment of a new heartbeat. On slow links it then relies on earlier ones.
pub(super) const HEARTBEAT_WAIT: Duration = Duration::from_millis(200);

/// How long a transfer's successor may take to start its election before the next is tried. It may be shutting down too.
pub(super) const CANDIDACY_TIMEOUT: Duration = Duration::from_millis(300);

/// The size of the *test batch* that measures a link. It arrives in time at 1 Mbit/s, and not at 128 kbit/s.
pub(super) const TEST_BATCH_BYTES: usize = 16 << 10;

/// How long a proposal may take. It leaves time for the round trip, so that the client gets a response within 5 s.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_millis(4500);

/// The longest write to the disk that a proposal can afford, because it may have to wait for two.
pub(crate) const WRITE_LATENCY_MAX: Duration = PROPOSE_TIMEOUT.checked_div(2).unwrap();

/// How often a leader checks its disk and its commits. Counting checks, and not time, makes a paused process harmless.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// For how many checks a leader's disk may hang, or its commits stall, before it looks for a successor.
pub(super) const STALLED_CHECKS: u32 = 15;

/// The number of checks after which an uncommitted entry is *late*. With more, every request could time out unnoticed.
pub(super) const LATE_CHECKS: usize = PROPOSE_TIMEOUT.div_duration_f32(CHECK_INTERVAL) as usize;

/// How long a leader waits for its entries in flight. It covers small batches on a narrow link, and a slow sync.
pub(super) const IN_FLIGHT_WAIT_MAX: Duration = Duration::from_secs(6);

/// How long a leader that must give way keeps its followers from electing another, apart from the time of its probes.
pub const UNFIT_LEADER_MAX: Duration =
    CHECK_INTERVAL.saturating_mul(STALLED_CHECKS + 1).saturating_add(IN_FLIGHT_WAIT_MAX);

/// The length of its first silence, in election timeouts. It covers the messages in flight and two elections.
pub(super) const SILENT_TIMEOUTS: u32 = 6;

/// The most that slow disks add to a silence.
pub(super) const SLOW_ELECTION_MAX: Duration = WRITE_LATENCY_MAX.saturating_mul(TWO_SAVES_SYNCS);

/// How many times as wide as the leader's links a successor's must be. Entries in flight take a smaller share of them.
pub(super) const SPEEDUP_MIN: u32 = 8;

/// A link that transmits the test batch within this time is wide enough, however wide other links are.
pub(super) const WIDE_LINK_TIME: Duration = Duration::from_millis(50);

// `Timing::default` skips the validation, so the defaults must satisfy it.
const _: () = assert!(
    ELECTION_TIMEOUT_MIN.as_millis() <= VOTE_HOLD_MAX.as_millis()
        && VOTE_HOLD_MAX.as_millis() <= ELECTION_TIMEOUT_MAX.as_millis()
        && HEARTBEAT_MIN.as_millis() <= HEARTBEAT_DEFAULT.as_millis()
        && HEARTBEAT_DEFAULT.as_millis() <= VOTE_HOLD_MAX.as_millis() / 3
);

/// A node's validated heartbeat interval and election timeout. The nodes of a Region may disagree about them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    heartbeat: Duration,
    election_timeout: Duration,
}

/// Why a heartbeat interval and an election timeout are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    /// The election timeout is out of range.
    #[error("the election timeout must be between 100ms and 30s")]
    ElectionTimeout,
    /// The heartbeat interval is too short.
    #[error("the heartbeat interval must be at least 10ms")]
    HeartbeatTooShort,
    /// One late heartbeat would start an election.
    #[error(
        "the heartbeat interval must be at most a third of the election timeout ({}ms): shorten the heartbeat \
         interval or raise the election timeout", .0.as_millis()
    )]
    HeartbeatTooLong(Duration),
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat: HEARTBEAT_DEFAULT, election_timeout: VOTE_HOLD_MAX }
    }
}

impl Timing {
    /// Validates the settings. The default heartbeat interval shrinks with a short election timeout.
    pub fn new(heartbeat: Option<Duration>, election_timeout: Option<Duration>) -> Result<Self, TimingError> {
        let election_timeout = election_timeout.unwrap_or(VOTE_HOLD_MAX);
        if !(ELECTION_TIMEOUT_MIN..=ELECTION_TIMEOUT_MAX).contains(&election_timeout) {
            return Err(TimingError::ElectionTimeout);
        }

        // 2/7 is the ratio of the defaults: 200 ms to 700 ms.
        let heartbeat = heartbeat.unwrap_or(HEARTBEAT_DEFAULT.min(election_timeout * 2 / 7));
        if heartbeat < HEARTBEAT_MIN {
            return Err(TimingError::HeartbeatTooShort);
        }
        if heartbeat > election_timeout / 3 {
            return Err(TimingError::HeartbeatTooLong(election_timeout));
        }

        Ok(Self { heartbeat, election_timeout })
    }

    /// Returns the interval between a leader's heartbeats.
    pub fn heartbeat(self) -> Duration {
        self.heartbeat
    }

    /// Returns how long after its leader's last message a node grants no vote. The node starts an election itself after
    /// 1 to 2 times as long (see the `election::timer` module).
    pub fn election_timeout(self) -> Duration {
        self.election_timeout
    }

    /// Returns how long a heartbeat, a pre-vote or a quorum check may take. It is a little below the election timeout,
    /// because a follower gets its next heartbeat only after the previous one has ended.
    pub(crate) fn response_timeout(self) -> Duration {
        self.election_timeout * 19 / 20
    }

    /// Returns how long this node, as leader, relies on its followers not voting.
    pub(crate) fn vote_hold(self) -> Duration {
        self.election_timeout.min(VOTE_HOLD_MAX)
    }

    /// Returns how long a quorum's response lets a leader serve lease reads: the vote hold, less a margin for clock
    /// drift.
    pub(crate) fn lease(self) -> Duration {
        let vote_hold = self.vote_hold();
        let lease = vote_hold * 6 / 7;
        assert!(lease < vote_hold, "a lease must expire before followers may vote");
        lease
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches unusable settings that are accepted, and a lease that outlasts a default follower's vote hold.
    #[test]
    fn settings_are_validated_and_leases_are_capped() {
        let ms = |ms| Some(Duration::from_millis(ms));
        assert_eq!(Timing::new(None, None), Ok(Timing::default()));
        for (heartbeat, timeout) in [
            (ms(0), None),
            // Just above a third of the default election timeout.
            (ms(234), None),
            (None, ms(99)),
            (None, ms(30_001)),
        ] {
            assert!(Timing::new(heartbeat, timeout).is_err());
        }
        for (timeout, lease) in [(140, 120), (700, 600), (30_000, 600)] {
            assert_eq!(Some(Timing::new(None, ms(timeout)).unwrap().lease()), ms(lease));
        }
    }
}
