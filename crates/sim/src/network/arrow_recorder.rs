//! Turns a simulated run's network traffic into the arrows of a space-time diagram. It records the clients' requests,
//! the RPCs of the chosen topics, and the responses to both.
//!
//! A *topic* is the purpose of an RPC, and each diagram shows only some topics, to stay readable. For example, a vote
//! request from node 1 to node 2 becomes one arrow, and is remembered as *open*. The frame that later travels back on
//! that connection with the same RPC number becomes the arrow of its response.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use keyrum_consensus::{describe_request, describe_response};
use keyrum_lab::space_time::Arrow;
use keyrum_peers::RpcKind;
use keyrum_types::RpcTopic;

use super::message_recorder::Direction;
use crate::API_PORT;
use crate::cluster::Inventory;

/// The maximum number of arrows. Later messages are not recorded, so a diagram of a later moment has no arrows.
const ARROWS_MAX: usize = 300_000;

/// The kind of a frame that carries a successful response.
const SUCCESS_RESPONSE: u8 = 0;

/// One complete request or response between nodes.
pub(super) struct Frame {
    /// The RPC's number, which its response repeats.
    pub(super) number: u64,
    /// An `RpcKind` for a request. Any other byte marks a response.
    pub(super) kind: u8,
    pub(super) body: Vec<u8>,
}

/// The arrows so far, and the requests that still wait for a response.
///
/// The methods that add arrows return their indexes, which the caller later passes to [`Self::record_arrival`]. They
/// take the sender and the receiver, in that order, twice: as host names in `hosts`, and as socket addresses in a
/// `Direction`.
pub(super) struct ArrowRecorder {
    topics: Vec<RpcTopic>,
    inventory: Inventory,
    arrows: Vec<Arrow>,
    /// The recorded RPCs that wait for a response, by the direction of that response and the RPC's number.
    open_rpcs: HashMap<(Direction, u64), RpcTopic>,
    /// The directions in which a response to a client is due. HTTP has no RPC number to tell calls apart.
    open_calls: HashSet<Direction>,
}

impl ArrowRecorder {
    pub(super) fn new(topics: &[RpcTopic], inventory: Inventory) -> Self {
        Self {
            topics: topics.to_vec(),
            inventory,
            arrows: Vec::new(),
            open_rpcs: HashMap::new(),
            open_calls: HashSet::new(),
        }
    }

    /// Records the frames that a node has sent to another.
    pub(super) fn record_frames(
        &mut self,
        at_ms: u64,
        hosts: [&str; 2],
        (from, to): Direction,
        frames: &[Frame],
    ) -> Range<usize> {
        let first_new = self.arrows.len();
        for Frame { number, kind, body } in frames {
            if let Some(kind) = RpcKind::from_byte(*kind) {
                // This is a request. Its response will travel in the opposite direction. A request without a topic, or
                // with one that was not chosen, is skipped, and so is its response.
                if let Some((topic, label)) = describe_request(kind, body)
                    && self.topics.contains(&topic)
                {
                    self.open_rpcs.insert(((to, from), *number), topic);
                    self.add_unless_full(Arrow { topic: Some(topic), label, ..self.plain_arrow(at_ms, hosts) });
                }
            } else if let Some(topic) = self.open_rpcs.remove(&((from, to), *number)) {
                // This is the response to a recorded request. An error, or a body without a description, is "refused".
                let description = if *kind == SUCCESS_RESPONSE { describe_response(topic, body) } else { None };
                let label = description.unwrap_or_else(|| "refused".to_owned());
                let arrow = Arrow { topic: Some(topic), label, is_response: true, ..self.plain_arrow(at_ms, hosts) };
                self.add_unless_full(arrow);
            }
        }
        first_new..self.arrows.len()
    }

    /// Records a write that begins a request to the KMS API or its response.
    pub(super) fn record_http(
        &mut self,
        at_ms: u64,
        hosts: [&str; 2],
        (from, to): Direction,
        bytes: &[u8],
    ) -> Range<usize> {
        let first_new = self.arrows.len();
        if to.port() == API_PORT && bytes.starts_with(b"POST ") {
            // Only the first write in the opposite direction counts as the response, however many writes that takes.
            self.open_calls.insert((to, from));
            self.add_unless_full(self.plain_arrow(at_ms, hosts));
        } else if self.open_calls.remove(&(from, to)) {
            self.add_unless_full(Arrow { is_response: true, ..self.plain_arrow(at_ms, hosts) });
        }
        first_new..self.arrows.len()
    }

    /// Records that the receiver has read the messages of these arrows.
    pub(super) fn record_arrival(&mut self, at_ms: u64, indexes: Range<usize>) {
        for arrow in &mut self.arrows[indexes] {
            arrow.arrived_ms = Some(at_ms);
        }
    }

    pub(super) fn finish(self) -> Vec<Arrow> {
        self.arrows
    }

    /// Returns the arrow of a request from the first host to the second, without a label. An end that is not a node has
    /// no name.
    fn plain_arrow(&self, sent_ms: u64, hosts: [&str; 2]) -> Arrow {
        let inventory = &self.inventory;
        let [from, to] = hosts.map(|host| inventory.region_of(host).is_some().then(|| inventory.display_name(host)));
        Arrow { sent_ms, arrived_ms: None, from, to, topic: None, is_response: false, label: String::new() }
    }

    fn add_unless_full(&mut self, arrow: Arrow) {
        if self.arrows.len() < ARROWS_MAX {
            self.arrows.push(arrow);
        }
    }
}
