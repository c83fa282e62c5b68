//! Applies the network faults that target a node's clients to in-process requests.
//!
//! Such a request reaches the node without a socket. To delay or block it like any other request, this module sends the
//! same number of bytes through an in-memory connection to which the faults apply.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use keyrum_runtime::{BoxFuture, BoxStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use super::condition::RemoteEnd;
use super::{Direction, Faults};

/// The size assumed for the head of an HTTP message, in bytes.
const HEAD_BYTES: usize = 400;

const BUFFER_BYTES: usize = 64 << 10;

impl Faults {
    /// Returns whether any fault affects the node's clients.
    pub fn affects_clients(&self) -> bool {
        self.affects_clients.load(Ordering::Relaxed)
    }

    /// Returns whether a fault partitions the node from its clients, in either direction.
    pub fn cuts_clients(&self) -> bool {
        self.cuts_clients.load(Ordering::Relaxed)
    }

    /// Counts a request that goes to another node because a partition keeps it from this one, as a blocked connection.
    pub fn count_diverted_request(&self) {
        let [inbound, outbound] = self.conditions(&RemoteEnd::Clients);
        for counts in if inbound.is_cut() { inbound.cut } else { outbound.cut } {
            counts.connects_held.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits for as long as a request (`In`) or a response (`Out`) with a body of `body_bytes` bytes takes to cross a
    /// client's connection under the active faults.
    pub fn cross_client_link(self: &Arc<Self>, direction: Direction, body_bytes: usize) -> BoxFuture<'static, ()> {
        let (client, node) = duplex(BUFFER_BYTES);
        let client: BoxStream = Box::new(client);
        let (node, _) = self.wrap(Box::new(node), Some(RemoteEnd::Clients));
        let (mut from, mut to) = match direction {
            Direction::In => (client, node),
            Direction::Out | Direction::Both => (node, client),
        };
        Box::pin(async move {
            let sent = vec![0; HEAD_BYTES + body_bytes];
            let mut received = sent.clone();
            // Neither end closes meanwhile, so neither fails.
            let _ = tokio::join!(from.write_all(&sent), to.read_exact(&mut received));
        })
    }
}
