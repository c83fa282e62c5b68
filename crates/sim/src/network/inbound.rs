//! The receiving end of a simulated connection, which applies packet loss, duplication and reordering.
//!
//! A *segment* is the bytes of one such delivery, and a *frame* is one RPC or response between nodes. For example,
//! frames 1 and 2 arrive together, and a reordering fault picks frame 1. The reader then gets frame 2 at once, and
//! frame 1 between 5 and 60 ms later.
//!
//! Loss discards nothing: as in TCP, the stream stalls until the segment has been retransmitted. TCP never shows
//! duplicated or reordered bytes to a reader, so those two faults apply to whole frames instead. They imitate an RPC
//! that is retried on another connection while the previous attempt is still in flight.
//!
//! A connection's opening handshake and the frames of a snapshot transfer are never retried that way, so they are
//! exempt from both faults. AppendEntries RPCs may be duplicated but are never reordered.

use std::collections::VecDeque;
use std::time::Duration;

use keyrum_lab::seeded_rng::SeededRng;
use keyrum_peers::RpcKind;
use tokio::time::Instant;

/// The size of the length field. A frame between nodes begins with the big-endian number of bytes that follow this
/// field. Then come an 8-byte RPC number, a kind byte and the body. The first frame, the handshake, has only a length
/// and a body.
const LENGTH_BYTES: usize = 4;
/// The position of the kind byte, which is an `RpcKind` in a request. A response has another value, so the exemptions
/// below cover only requests.
const KIND_OFFSET: usize = LENGTH_BYTES + 8;

/// The frame kind of AppendEntries, which must stay in order.
const APPEND: u8 = RpcKind::Append as u8;
/// The frame kinds of a snapshot transfer, which are neither duplicated nor reordered.
const SNAPSHOT: std::ops::RangeInclusive<u8> = (RpcKind::SnapshotBegin as u8)..=(RpcKind::SnapshotEnd as u8);

/// The frame kind that delivers messages about multi-Region keys from another Region.
const DELIVER: u8 = RpcKind::Deliver as u8;

/// The longest time by which a duplicate follows its original, for most frames and for `DELIVER`.
const DUPLICATE_DELAY_MS_MAX: u64 = 400;
const DELIVER_DUPLICATE_DELAY_MS_MAX: u64 = 3_000;

/// TCP's initial retransmission timeout, which doubles with each further loss.
///
/// Source: Linux, `TCP_RTO_MIN`.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

/// The maximum number of consecutive times that one segment is lost.
const CONSECUTIVE_LOSSES_MAX: u32 = 6;

/// The faults that apply to incoming data. Each is a pair of the fault's number and its probability.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct InboundFaults {
    /// Loses segments. The probability is in millionths.
    pub(crate) lose: Option<(usize, u64)>,
    /// Duplicates frames. The probability is in percent.
    pub(crate) duplicate: Option<(usize, u64)>,
    /// Delays frames, so that later ones overtake them. The probability is in percent.
    pub(crate) reorder: Option<(usize, u64)>,
}

/// The result of [`Inbound::read_due`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// The reader may have these bytes. They are empty only if it asked for none.
    Now(Vec<u8>),
    /// A fault delays the data. The reader should try again at this time.
    At(Instant),
    /// No data is waiting, so only new input can produce any.
    Nothing,
}

/// One direction of a connection, at its receiving end.
#[derive(Default)]
pub(crate) struct Inbound {
    /// Whether the connection carries unencrypted frames between two nodes, which can be duplicated and reordered.
    pub(crate) carries_plain_frames: bool,
    /// Whether the first frame, the handshake, has arrived.
    has_handshake: bool,
    /// The received bytes of an incomplete frame.
    partial: Vec<u8>,
    /// The bytes that the reader gets next.
    ready: VecDeque<u8>,
    /// Duplicates and reordered frames, with the times at which they move to `ready`. Equal times keep their order.
    delayed: Vec<(Instant, Vec<u8>)>,
    /// The time of a pending retransmission. Nothing is delivered before then.
    stalled_until: Option<Instant>,
    /// Whether the sender has closed the stream.
    pub(crate) has_ended: bool,
}

impl Inbound {
    pub(crate) fn new(carries_plain_frames: bool) -> Self {
        Self { carries_plain_frames, ..Self::default() }
    }

    /// Returns whether nothing is pending: no buffered data, no retransmission and no end of stream.
    pub(crate) fn is_idle(&self) -> bool {
        self.ready.is_empty()
            && self.delayed.is_empty()
            && self.partial.is_empty()
            && self.stalled_until.is_none()
            && !self.has_ended
    }

    /// Buffers one segment. Returns a fault's number for each time that it took effect, so that the caller can count
    /// how often each fault did something.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        faults: InboundFaults,
        now: Instant,
        rng: &mut SeededRng,
    ) -> Vec<usize> {
        let mut effective_faults = Vec::new();

        // Apply loss, which can hit each retransmission again. A stall that is already pending is never shortened.
        if let Some((fault, per_million)) = faults.lose {
            let mut lost = 0;
            while lost < CONSECUTIVE_LOSSES_MAX && rng.per_million(per_million) {
                lost += 1;
            }
            if lost > 0 {
                effective_faults.push(fault);
                // The sum of `lost` timeouts, each twice as long as the previous one.
                let delay = RETRANSMISSION_TIMEOUT * (2_u32.pow(lost) - 1);
                self.stalled_until = self.stalled_until.max(Some(now + delay));
            }
        }

        // Only frames can be duplicated or reordered, so any other traffic passes unchanged.
        if !self.carries_plain_frames {
            self.ready.extend(bytes);
            return effective_faults;
        }

        // Queue the frames that are now complete, and keep the rest.
        self.partial.extend_from_slice(bytes);
        let mut complete_bytes = 0;
        while let Some(frame) = first_frame(&self.partial[complete_bytes..]) {
            let end = complete_bytes + frame.len();
            self.queue_frame(complete_bytes..end, faults, now, rng, &mut effective_faults);
            complete_bytes = end;
        }
        self.partial.drain(..complete_bytes);
        effective_faults
    }

    /// Queues the complete frame at `range` of `partial`, and may duplicate or delay it. Adds the numbers of the faults
    /// that do so to `effective_faults`.
    fn queue_frame(
        &mut self,
        range: std::ops::Range<usize>,
        faults: InboundFaults,
        now: Instant,
        rng: &mut SeededRng,
        effective_faults: &mut Vec<usize>,
    ) {
        let frame = &self.partial[range];
        let is_handshake = !self.has_handshake;
        self.has_handshake = true;

        let kind = match frame.get(KIND_OFFSET) {
            Some(kind) if !is_handshake && !SNAPSHOT.contains(kind) => *kind,
            // The handshake, snapshot frames and frames too short to have a kind are delivered unchanged.
            _ => {
                self.ready.extend(frame);
                return;
            }
        };

        // Schedule a copy. The original is handled below, and may be reordered as well.
        if let Some((fault, percent)) = faults.duplicate
            && rng.percent(percent)
        {
            effective_faults.push(fault);
            // The delay lets other frames arrive before the duplicate.
            let delay_ms_max = if kind == DELIVER { DELIVER_DUPLICATE_DELAY_MS_MAX } else { DUPLICATE_DELAY_MS_MAX };
            let duplicate_at = now + Duration::from_millis(rng.between(1, delay_ms_max));
            self.delayed.push((duplicate_at, frame.to_vec()));
        }

        // Hold the original back so that later frames overtake it, or else deliver it now.
        match faults.reorder {
            Some((fault, percent)) if kind != APPEND && rng.percent(percent) => {
                effective_faults.push(fault);
                let later = now + Duration::from_millis(rng.between(5, 60));
                self.delayed.push((later, frame.to_vec()));
            }
            Some(_) | None => self.ready.extend(frame),
        }
    }

    /// Marks the end of the stream, and moves all delayed frames and any incomplete one to `ready`, so that no byte is
    /// lost. A pending retransmission still stalls them.
    pub(crate) fn end(&mut self) {
        self.has_ended = true;
        for (_, frame) in std::mem::take(&mut self.delayed) {
            self.ready.extend(frame);
        }
        let partial = std::mem::take(&mut self.partial);
        self.ready.extend(partial);
    }

    /// Returns up to `max_bytes` bytes that the reader may have at `now`, or else when to try again.
    pub(crate) fn read_due(&mut self, max_bytes: usize, now: Instant) -> Due {
        // A lost segment blocks the whole stream, including the bytes that were ready before it.
        if let Some(until) = self.stalled_until {
            if now < until {
                return Due::At(until);
            }
            self.stalled_until = None;
        }

        // Release the delayed frames whose time has come, earliest first.
        let mut due: Vec<_> = self.delayed.extract_if(.., |(when, _)| *when <= now).collect();
        due.sort_by_key(|(when, _)| *when);
        for (_, frame) in due {
            self.ready.extend(frame);
        }

        if self.ready.is_empty() {
            return self.delayed.iter().map(|(when, _)| *when).min().map_or(Due::Nothing, Due::At);
        }
        let count = max_bytes.min(self.ready.len());
        Due::Now(self.ready.drain(..count).collect())
    }
}

/// Returns the first frame in `bytes`, if it is complete.
fn first_frame(bytes: &[u8]) -> Option<&[u8]> {
    let length = u32::from_be_bytes(bytes.get(..LENGTH_BYTES)?.try_into().ok()?);
    let length = usize::try_from(length).ok()?;
    bytes.get(..LENGTH_BYTES.checked_add(length)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers of the faults in these tests.
    const DUPLICATE_FAULT: usize = 1;
    const REORDER_FAULT: usize = 2;
    const LOSS_FAULT: usize = 3;

    /// Returns a frame with this RPC number and kind, and two bytes of payload.
    fn frame(number: u64, kind: u8) -> Vec<u8> {
        let body = [&number.to_be_bytes()[..], &[kind, 7, 7]].concat();
        [&u32::try_from(body.len()).unwrap().to_be_bytes()[..], &body].concat()
    }

    /// Returns the RPC numbers of the frames in `bytes`.
    fn numbers(bytes: &[u8]) -> Vec<u64> {
        let mut rest = bytes;
        let mut numbers = Vec::new();
        while let Some(frame) = first_frame(rest) {
            numbers.push(u64::from_be_bytes(frame[LENGTH_BYTES..KIND_OFFSET].try_into().unwrap()));
            rest = &rest[frame.len()..];
        }
        assert!(rest.is_empty(), "the last frame is incomplete");
        numbers
    }

    /// Returns all bytes that are due at `now`. Panics if there are none.
    fn read_all(inbound: &mut Inbound, now: Instant) -> Vec<u8> {
        let Due::Now(bytes) = inbound.read_due(usize::MAX, now) else { panic!("no bytes are due") };
        bytes
    }

    /// Returns a connection between nodes whose handshake is complete.
    fn connection() -> Inbound {
        let carries_plain_frames = true;
        let mut inbound = Inbound::new(carries_plain_frames);
        let handshake = [&3_u32.to_be_bytes()[..], &[1, 2, 3]].concat();
        let mut rng = SeededRng::new(1, "test");
        let faults =
            InboundFaults { duplicate: Some((DUPLICATE_FAULT, 100)), reorder: Some((REORDER_FAULT, 100)), lose: None };
        let now = Instant::now();
        assert!(inbound.receive(&handshake, faults, now, &mut rng).is_empty());
        assert_eq!(inbound.read_due(99, now), Due::Now(handshake));
        inbound
    }

    /// Catches frames that are truncated, lost or delivered early; a handshake, snapshot or AppendEntries frame that is
    /// reordered; and duplicates that never arrive.
    #[tokio::test(start_paused = true)]
    async fn rpcs_are_duplicated_and_reordered_but_snapshots_are_not() {
        let mut rng = SeededRng::new(1, "test");
        let mut inbound = connection();
        let now = Instant::now();
        // `ordinary_kind` has no special treatment, and `snapshot_kind` is in `SNAPSHOT`.
        let ordinary_kind = 8;
        let snapshot_kind = 6;

        // Without faults, frames that arrive in pieces are delivered unchanged.
        let calls: Vec<u8> = (1..=40).flat_map(|number| frame(number, ordinary_kind)).collect();
        for chunk in calls.chunks(7) {
            inbound.receive(chunk, InboundFaults::default(), now, &mut rng);
        }
        assert_eq!(inbound.read_due(usize::MAX, now), Due::Now(calls.clone()));

        // With half of the frames reordered, every frame still arrives exactly once.
        let reorder = InboundFaults { reorder: Some((REORDER_FAULT, 50)), ..InboundFaults::default() };
        let effective_faults = inbound.receive(&calls, reorder, now, &mut rng);
        assert!(effective_faults.len() > 5 && effective_faults.iter().all(|fault| *fault == REORDER_FAULT));
        let later = now + Duration::from_secs(1);
        let first = read_all(&mut inbound, now);
        let rest = read_all(&mut inbound, later);
        let mut arrived = numbers(&[first, rest].concat());
        assert!(!arrived.is_sorted());
        arrived.sort_unstable();
        assert_eq!(arrived, Vec::from_iter(1..=40));

        // AppendEntries and snapshot frames stay in order, and only AppendEntries frames are duplicated.
        let both =
            InboundFaults { duplicate: Some((DUPLICATE_FAULT, 100)), reorder: Some((REORDER_FAULT, 100)), lose: None };
        for (kind, is_duplicated) in [(APPEND, true), (snapshot_kind, false)] {
            let calls: Vec<u8> = (1..=3).flat_map(|number| frame(number, kind)).collect();
            inbound.receive(&calls, both, now, &mut rng);
            let at_once = read_all(&mut inbound, now);
            assert_eq!(numbers(&at_once), [1, 2, 3], "{kind}");
            let duplicates = inbound.read_due(usize::MAX, later);
            assert_eq!(matches!(duplicates, Due::Now(_)), is_duplicated, "{kind}");
        }

        // At the end of the stream, a delayed frame (kind 2, a vote) and its duplicate both arrive at once.
        inbound.receive(&frame(9, 2), both, now, &mut rng);
        inbound.end();
        let last = read_all(&mut inbound, now);
        assert_eq!(numbers(&last), [9, 9]);
    }

    /// Catches a lost segment that arrives without delay, or never.
    #[tokio::test(start_paused = true)]
    async fn a_lost_segment_is_retransmitted() {
        let mut inbound = Inbound::default();
        let now = Instant::now();
        let lose = InboundFaults { lose: Some((LOSS_FAULT, 1_000_000)), ..InboundFaults::default() };
        let mut rng = SeededRng::new(1, "test");

        assert_eq!(inbound.receive(b"GET /", lose, now, &mut rng), [LOSS_FAULT]);
        let Due::At(until) = inbound.read_due(99, now) else { panic!("the lost segment arrived without delay") };
        // The segment is lost six times, and the timeout doubles each time: 1 + 2 + ... + 32 = 63.
        assert_eq!(until - now, RETRANSMISSION_TIMEOUT * 63);
        assert_eq!(inbound.read_due(99, until), Due::Now(b"GET /".to_vec()));
    }
}
