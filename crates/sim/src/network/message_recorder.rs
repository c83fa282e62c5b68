//! Records each node's Raft role and log over time, and when each network message was sent and read. The HTML report of
//! a simulation animates the run from this data.
//!
//! A *message* is one write to a connection. It has arrived once the receiver has read its last byte. For example, a
//! node writes 20 bytes at 12 ms and 23 more at 14 ms. Its peer reads 25 bytes at 16 ms, and the rest at 40 ms. The
//! first message then took 4 ms, and the second 26 ms.
//!
//! Between nodes, the bytes form *frames*, each of which is one RPC or response. A message may hold part of a frame or
//! several frames, so [`FrameParser`] follows the stream to tell the report what a message carries. A frame's
//! *kind* is the byte in its header that names the RPC. A message's *category*, a `MessageKind`, is the report's
//! coarser grouping of those kinds and of the clients' traffic.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Mutex;

use keyrum_consensus as consensus;
use keyrum_lab::animation::{Animation, LogState, MessageKind, Messages, Role};
use keyrum_lab::space_time::Arrow;
use keyrum_peers::RpcKind;
use keyrum_runtime::lock;
use keyrum_types::RpcTopic;

use super::arrow_recorder::{ArrowRecorder, Frame};
use crate::cluster::{Inventory, NodeLocation};
use crate::node::NodeProcess;

/// The maximum number of recorded messages. Each adds about 10 bytes to the report. At the limit, every second message
/// is discarded.
const MESSAGES_MAX: usize = 150_000;

/// How often the nodes' logs are sampled at first. The interval doubles after every `LOG_CHANGES_PER_INTERVAL` changes.
const LOG_INTERVAL_MS: u64 = 10;
const LOG_CHANGES_PER_INTERVAL: usize = 5_000;

/// The size of a frame's header: a 4-byte length, an 8-byte RPC number and a kind byte. A connection's first frame, the
/// handshake, has only the length as its header.
const HEADER_BYTES: usize = 13;
const LENGTH_BYTES: usize = 4;

/// The transit time by which the report recognizes a message that was never read.
const NEVER_READ: i64 = -1;

/// One direction of a connection: the sender's and the receiver's address.
pub(super) type Direction = (SocketAddr, SocketAddr);

/// Records the messages and roles of a run. It does nothing until it is enabled.
pub(crate) struct MessageRecorder {
    inventory: Inventory,
    traffic: Mutex<Option<RecordedTraffic>>,
}

/// The recording so far.
#[derive(Default)]
struct RecordedTraffic {
    /// The names of the nodes and clients, in order of appearance.
    hosts: Vec<String>,
    /// The changes of role: a time in milliseconds, an index into `hosts` and that node's new role.
    roles: Vec<(u64, usize, Role)>,
    /// The changes of the nodes' logs, likewise.
    logs: Vec<(u64, usize, LogState)>,
    /// The latest of those for each host.
    latest_logs: HashMap<usize, LogState>,
    /// The number of messages sent so far. Messages are numbered from 0.
    sent: usize,
    /// The sampling interval: a message is recorded if its number is a multiple of this. `enable` sets it to 1.
    sample_every: usize,
    /// The recorded messages. Message `n` is at index `n / sample_every`.
    samples: Vec<RecordedMessage>,
    connections: HashMap<Direction, StreamProgress>,
    /// Records the *arrows* of the report's space-time diagram, if it has one. An arrow shows one request or response
    /// between the timelines of two hosts.
    arrows: Option<ArrowRecorder>,
}

/// One recorded message. `from` and `to` are indexes of hosts, and `took_ms` is `None` until the message has been read.
struct RecordedMessage {
    at_ms: u64,
    took_ms: Option<u64>,
    from: usize,
    to: usize,
    kind: MessageKind,
}

/// The state of one direction of a connection. The byte counts are totals since the connection was opened.
#[derive(Default)]
struct StreamProgress {
    /// Used only between nodes.
    parser: FrameParser,
    sent_bytes: u64,
    read_bytes: u64,
    /// The messages that have not been read completely, oldest first.
    unread: VecDeque<UnreadMessage>,
}

struct UnreadMessage {
    /// The stream offset at which the message ends.
    end: u64,
    /// The message's number among all messages of the run.
    number: usize,
    /// The indexes of the message's arrows in the `ArrowRecorder`. Empty if the diagram does not show the message.
    arrows: Range<usize>,
}

impl MessageRecorder {
    pub(super) fn new(inventory: Inventory) -> Self {
        Self { inventory, traffic: Mutex::default() }
    }

    /// Starts the recording. With `topics`, also records a space-time diagram of the clients' requests and of the RPCs
    /// that serve one of these topics. A *topic* is the purpose of an RPC.
    ///
    /// Call this before any connection opens, and only in a run without TLS, because `FrameParser` must see each
    /// stream in plaintext from its first byte.
    pub(crate) fn enable(&self, topics: Option<&[RpcTopic]>) {
        *lock(&self.traffic) = Some(RecordedTraffic {
            sample_every: 1,
            arrows: topics.map(|topics| ArrowRecorder::new(topics, self.inventory.clone())),
            ..RecordedTraffic::default()
        });
    }

    /// Calls `update` if recording is enabled.
    fn if_enabled(&self, update: impl FnOnce(&mut RecordedTraffic)) {
        if let Some(traffic) = &mut *lock(&self.traffic) {
            update(traffic);
        }
    }

    /// Resets the state of a new connection, whose ports an earlier connection may have used.
    pub(crate) fn record_connect(&self, (from, to): Direction) {
        self.if_enabled(|traffic| {
            traffic.connections.remove(&(from, to));
            traffic.connections.remove(&(to, from));
        });
    }

    /// Records one write to a connection as a message. `from` and `to` are the names of the two hosts.
    pub(crate) fn record_write(&self, at_ms: u64, [from, to]: [&str; 2], direction: Direction, bytes: &[u8]) {
        self.if_enabled(|traffic| {
            // Choose the message's category. Only nodes have a Region, so any other host counts as a client.
            let stream = traffic.connections.entry(direction).or_default();
            let is_from_node = self.inventory.region_of(from).is_some();
            let is_to_node = self.inventory.region_of(to).is_some();
            let between_nodes = is_from_node && is_to_node;
            let (category, frames) = if between_nodes {
                stream.parser.parse_write(bytes)
            } else if is_to_node {
                (MessageKind::ClientRequest, Vec::new())
            } else {
                (MessageKind::Response, Vec::new())
            };

            // Record its arrows. Between nodes, they come from the frames that this write has completed.
            let arrows = match &mut traffic.arrows {
                None => Range::default(),
                Some(arrows) if between_nodes => arrows.record_frames(at_ms, [from, to], direction, &frames),
                Some(arrows) => arrows.record_http(at_ms, [from, to], direction, bytes),
            };

            // Remember where the message ends, so that `record_read` can tell when it has arrived. `traffic.sent` is
            // its number until `add_message` counts it.
            stream.sent_bytes += bytes.len() as u64;
            stream.unread.push_back(UnreadMessage { end: stream.sent_bytes, number: traffic.sent, arrows });
            traffic.add_message(at_ms, from, to, category);
        });
    }

    /// Records that the receiver read `bytes` bytes from a connection, and sets the transit time of each message that
    /// is then fully read.
    pub(crate) fn record_read(&self, at_ms: u64, direction: Direction, bytes: usize) {
        self.if_enabled(|traffic| {
            let Some(stream) = traffic.connections.get_mut(&direction) else {
                return;
            };

            stream.read_bytes += bytes as u64;
            while let Some(UnreadMessage { end, number, arrows }) = stream.unread.front()
                && *end <= stream.read_bytes
            {
                // Only a sampled message has an entry to complete.
                if number.is_multiple_of(traffic.sample_every) {
                    let message = &mut traffic.samples[number / traffic.sample_every];
                    message.took_ms = Some(at_ms.saturating_sub(message.at_ms));
                }
                if let Some(recorder) = &mut traffic.arrows {
                    recorder.record_arrival(at_ms, arrows.clone());
                }
                stream.unread.pop_front();
            }
        });
    }

    /// Records a node's role and log, if they have changed.
    pub(crate) fn record_node(&self, at_ms: u64, location: NodeLocation, process: &NodeProcess) {
        self.if_enabled(|traffic| {
            let host = traffic.host_index(&location.host());
            let role = role(location, process);
            let last_change = traffic.roles.iter().rfind(|(_, changed_host, _)| *changed_host == host);
            if last_change.is_none_or(|(_, _, last_role)| *last_role != role) {
                traffic.roles.push((at_ms, host, role));
            }

            if at_ms.is_multiple_of(LOG_INTERVAL_MS << (traffic.logs.len() / LOG_CHANGES_PER_INTERVAL))
                && let (Some(running), None) = (&process.running, &process.exit)
            {
                let log = log_state(&running.group.status());
                if traffic.latest_logs.insert(host, log) != Some(log) {
                    traffic.logs.push((at_ms, host, log));
                }
            }
        });
    }

    /// Ends the recording and returns its data in the report's compact form. A send time is relative to the previous
    /// message.
    pub(crate) fn take(&self) -> (Animation, Vec<Arrow>) {
        let Some(traffic) = lock(&self.traffic).take() else {
            return Default::default();
        };

        let mut messages = Messages::default();
        let mut previous_ms = 0;
        for message in &traffic.samples {
            messages.since_previous_ms.push(message.at_ms - previous_ms);
            previous_ms = message.at_ms;
            let took_ms = message.took_ms.and_then(|ms| i64::try_from(ms).ok());
            messages.in_flight_ms.push(took_ms.unwrap_or(NEVER_READ));
            messages.from.push(message.from);
            messages.to.push(message.to);
            messages.kinds.push(message.kind);
        }

        let animation = Animation {
            hosts: traffic.hosts.iter().map(|host| self.inventory.display_name(host)).collect(),
            roles: traffic.roles,
            logs: traffic.logs,
            sampling_interval: traffic.sample_every,
            messages,
        };
        (animation, traffic.arrows.map_or_default(ArrowRecorder::finish))
    }
}

impl RecordedTraffic {
    /// Returns the index of a host, and adds the host if it is new.
    fn host_index(&mut self, name: &str) -> usize {
        self.hosts.iter().position(|host| host == name).unwrap_or_else(|| {
            self.hosts.push(name.to_owned());
            self.hosts.len() - 1
        })
    }

    /// Counts a message, and records it if it falls on the sampling interval. At the size limit, first discards every
    /// second sample and doubles the interval.
    fn add_message(&mut self, at_ms: u64, from: &str, to: &str, kind: MessageKind) {
        let number = self.sent;
        self.sent += 1;

        if self.samples.len() == MESSAGES_MAX {
            // This keeps the multiples of the doubled interval, so `number / sample_every` remains a sample's index.
            self.samples = std::mem::take(&mut self.samples).into_iter().step_by(2).collect();
            self.sample_every *= 2;
        }

        if number.is_multiple_of(self.sample_every) {
            let from = self.host_index(from);
            let to = self.host_index(to);
            self.samples.push(RecordedMessage { at_ms, took_ms: None, from, to, kind });
        }
    }
}

/// Returns the role that the report shows for a node.
fn role(location: NodeLocation, process: &NodeProcess) -> Role {
    // A node is down unless it has started and has not stopped itself since.
    let (Some(running), None) = (&process.running, &process.exit) else {
        return Role::Down;
    };
    // `leader` is the leader that this node knows of. Only a node that knows none can be a candidate.
    match *running.leader.borrow() {
        Some(leader) if leader == location.node => Role::Leader,
        Some(_) => Role::Follower,
        None if running.group.status().role == consensus::Role::Candidate => Role::Candidate,
        None => Role::Follower,
    }
}

fn log_state(status: &consensus::NodeStatus) -> LogState {
    LogState {
        last: status.last_log.unwrap_or(0),
        term: status.last_log_leader.map_or(0, |(term, _)| term),
        committed: status.committed.unwrap_or(0),
        is_learner: !status.voters.contains(&status.node),
    }
}

/// Follows the frame boundaries of a connection between nodes, in order to classify each write.
#[derive(Default)]
struct FrameParser {
    /// Whether the header of the first frame, the handshake, has been parsed.
    has_handshake: bool,
    /// The part of the next frame's header that has been written.
    header: Vec<u8>,
    /// The number of bytes of the current frame that have not been written yet.
    remaining_bytes: usize,
    /// The category of the previous write.
    last_category: Option<MessageKind>,
    /// The frame whose body is being written. `None` between frames, and during the handshake, whose body is skipped.
    current: Option<Frame>,
    /// The frames that have been completed in the current write. Empty between writes.
    complete: Vec<Frame>,
}

impl FrameParser {
    /// Parses one write, and returns the category of the first frame whose header ends in it. A write without such a
    /// frame continues the previous write, and gets its category. The handshake counts as `OtherRequest`.
    ///
    /// Also returns the frames that these bytes finish.
    fn parse_write(&mut self, mut bytes: &[u8]) -> (MessageKind, Vec<Frame>) {
        let mut first_category = None;
        while !bytes.is_empty() {
            // Consume the body of the current frame, as far as this write has it.
            let (body, rest) = bytes.split_at(self.remaining_bytes.min(bytes.len()));
            if let Some(frame) = &mut self.current {
                frame.body.extend_from_slice(body);
            }
            self.remaining_bytes -= body.len();
            self.finish_frame_if_complete();

            // Collect the next frame's header from what remains, which may be nothing.
            let header_bytes = if self.has_handshake { HEADER_BYTES } else { LENGTH_BYTES };
            let missing_bytes = header_bytes - self.header.len();
            let (header, rest) = rest.split_at(missing_bytes.min(rest.len()));
            self.header.extend_from_slice(header);
            if self.header.len() == header_bytes {
                let category = self.begin_frame();
                first_category = first_category.or(category);
            }
            bytes = rest;
        }

        self.last_category = first_category.or(self.last_category);
        let category = self.last_category.unwrap_or(MessageKind::OtherRequest);
        (category, std::mem::take(&mut self.complete))
    }

    /// Consumes the complete `header`, and returns its frame's category, or `None` for the handshake.
    fn begin_frame(&mut self) -> Option<MessageKind> {
        // The big-endian length counts the bytes that follow it, including the rest of the header.
        let header = std::mem::take(&mut self.header);
        let (length, rest) = header.split_at(LENGTH_BYTES);
        let length = u32::from_be_bytes(length.try_into().expect("the length has 4 bytes"));
        self.remaining_bytes = (length as usize).saturating_sub(rest.len());
        if !self.has_handshake {
            self.has_handshake = true;
            return None;
        }

        let (&kind, number) = rest.split_last().expect("the header ends with the kind");
        let number = u64::from_be_bytes(number.try_into().expect("the number has 8 bytes"));
        self.current = Some(Frame { number, kind, body: Vec::new() });
        // A frame with an empty body is already complete.
        self.finish_frame_if_complete();
        Some(classify_kind(kind))
    }

    /// Moves the current frame to `complete` if all of it has been written.
    fn finish_frame_if_complete(&mut self) {
        if self.remaining_bytes == 0 {
            self.complete.extend(self.current.take());
        }
    }
}

/// Returns the report's category for the kind byte of a frame. A byte that names no RPC belongs to a response.
fn classify_kind(kind: u8) -> MessageKind {
    match RpcKind::from_byte(kind) {
        None => MessageKind::Response,
        Some(RpcKind::Append) => MessageKind::Entries,
        Some(RpcKind::Vote | RpcKind::PreVote | RpcKind::TransferLeader) => MessageKind::Vote,
        // `History` fetches the stored events, which the report groups with snapshots.
        Some(RpcKind::SnapshotBegin | RpcKind::SnapshotChunk | RpcKind::SnapshotEnd | RpcKind::History) => {
            MessageKind::Snapshot
        }
        // `Deliver` carries replication data from one Region to another.
        Some(RpcKind::Deliver) => MessageKind::Region,
        Some(_) => MessageKind::OtherRequest,
    }
}

#[cfg(test)]
mod tests {
    use keyrum_lab::names::default_regions;

    use super::*;

    /// Returns a frame of this kind with a payload of zeros. Its length includes 9 bytes for the RPC number and kind.
    fn frame(kind: u8, payload_bytes: usize) -> Vec<u8> {
        let length = u32::try_from(9 + payload_bytes).unwrap().to_be_bytes();
        [&length[..], &[0; 8], &[kind], &vec![0; payload_bytes]].concat()
    }

    /// Catches messages that count as delivered before they are read, are attributed to another connection, are
    /// misclassified, or are discarded below the limit.
    #[test]
    fn messages_are_tracked_until_they_are_read() {
        let recorder = MessageRecorder::new(Inventory::new(&default_regions(), 3));
        let [sender, receiver] = ["10.0.0.1:9", "10.0.0.2:4600"].map(|addr| addr.parse().unwrap());
        let send = |at_ms, bytes: &[u8]| {
            recorder.record_write(at_ms, ["node-1", "eu-west-1-2"], (sender, receiver), bytes);
        };

        // Nothing is recorded before `enable`.
        send(1, b"not noted");
        assert!(recorder.take().0.is_empty());
        recorder.enable(None);

        // Send four messages: the handshake, a vote in two writes, and two frames in one write.
        let append_kind = 1;
        let vote_kind = 2;
        let deliver_kind = 13;
        let handshake = [0, 0, 0, 2, 7, 7];
        let vote = frame(vote_kind, 30);
        send(10, &handshake);
        send(12, &vote[..20]);
        send(14, &vote[20..]);
        send(20, &[frame(append_kind, 0), frame(deliver_kind, 1)].concat());

        // The first two messages are read at 16 ms, and the third at 40 ms. The read in the opposite direction has no
        // effect.
        recorder.record_read(16, (sender, receiver), handshake.len() + 25);
        recorder.record_read(18, (receiver, sender), 500);
        recorder.record_read(40, (sender, receiver), vote.len() - 25);

        // A new connection reuses the ports, so the last message is never read.
        recorder.record_connect((receiver, sender));
        recorder.record_read(50, (sender, receiver), 500);

        let Animation { hosts, messages, sampling_interval, .. } = recorder.take().0;
        assert_eq!(hosts, ["us-east-1/1", "eu-west-1/2"]);
        assert_eq!((sampling_interval, &messages.since_previous_ms[..]), (1, &[10, 2, 2, 6][..]));
        assert_eq!(messages.in_flight_ms, [6, 4, 26, -1]);
        use MessageKind::{Entries, OtherRequest, Vote};
        assert_eq!(messages.kinds, [OtherRequest, Vote, Vote, Entries]);
    }

    /// Catches a long run whose report grows without bound, or keeps only the messages from the start of the run.
    #[test]
    fn a_long_run_is_sampled_evenly() {
        let recorder = MessageRecorder::new(Inventory::new(&default_regions(), 3));
        recorder.enable(None);
        let direction = ("10.0.0.1:9".parse().unwrap(), "10.0.0.2:80".parse().unwrap());
        let count = 2 * MESSAGES_MAX as u64 + 10;
        for at_ms in 0..count {
            recorder.record_write(at_ms, ["client-1", "node-1"], direction, &[0]);
            recorder.record_read(at_ms + at_ms % 100, direction, 1);
        }

        let Animation { sampling_interval, messages, .. } = recorder.take().0;
        // The limit was reached twice, so the sampling interval has doubled twice.
        assert_eq!(sampling_interval, 4);
        assert_eq!(messages.since_previous_ms.len(), usize::try_from(count.div_ceil(4)).unwrap());
        let took = (0..count).step_by(4).map(|at_ms| i64::try_from(at_ms % 100).unwrap());
        assert!(messages.in_flight_ms.iter().copied().eq(took));
    }
}
