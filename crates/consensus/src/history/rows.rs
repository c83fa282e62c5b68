//! Reads a node's event history as undecoded rows, for its peers and for verification, and fetches rows from peers.
//!
//! The history has one *row* for each applied log entry that caused events, and may have gaps. It is transferred in
//! *chunks*: each chunk holds all rows of one range of log indexes, and is small enough for one response.

use std::time::Duration;

use keyrum_peers::RpcKind;
use keyrum_state::ReplayDigests;
use keyrum_store::{LogRow, Store, StoreError};
use keyrum_types::{LogIndex, NodeId, byte_string};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::group::config::StopReason;
use crate::group::{Group, Inner};

/// A chunk for a peer ends once it has this many bytes, so that it does not hold up other requests on a slow link.
pub(crate) const PEER_CHUNK_BYTES: usize = 64 << 10;
/// A chunk for an operator ends once it has this many bytes.
const OPERATOR_CHUNK_BYTES: usize = 2 << 20;
/// How long a peer on a fast link may take to send a chunk.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// The rows of one contiguous range of a node's history. Peers of all versions exchange this type.
#[derive(Debug, Serialize, Deserialize)]
pub struct HistoryChunk {
    /// The log index from which the node has the history. If it is after the requested index, the entries in between
    /// are missing.
    pub begins: LogIndex,
    /// The chunk has every row through this index. It is before the requested index if the node has not applied that
    /// entry yet.
    pub through: LogIndex,
    /// The rows, in ascending order.
    pub rows: Vec<ChunkRow>,
}

/// A row as it is stored. Its secrets are encrypted under the Region's domain key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkRow {
    /// Its log index.
    pub index: LogIndex,
    #[serde(with = "byte_string")]
    bytes: Vec<u8>,
}

impl From<ChunkRow> for LogRow {
    fn from(row: ChunkRow) -> Self {
        Self { index: row.index, bytes: row.bytes.into() }
    }
}

/// The state that a replay of a node's history must reproduce.
#[derive(Debug, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The last log entry that the state reflects.
    pub index: LogIndex,
    /// The Region's feature level.
    pub level: u32,
    /// The fingerprints of the state.
    pub fingerprints: ReplayDigests,
}

/// The result of querying the peers for a range of the history that this node lacks.
pub(crate) struct FetchedHistory {
    /// The chunk that begins earliest, clipped to the range.
    pub(crate) chunk: Option<HistoryChunk>,
    /// Whether every peer responded and had applied the start of the range. If so, none has anything before `chunk`.
    pub(crate) is_final: bool,
    /// The peer that had the start of the range, and how long it took to respond.
    pub(crate) source: Option<(NodeId, Duration)>,
}

impl Group {
    /// Returns as much of this node's history, starting at the log index `from`, as fits in one response.
    pub async fn history_chunk(&self, from: LogIndex) -> Result<HistoryChunk, StopReason> {
        self.inner.history_chunk(from, OPERATOR_CHUNK_BYTES).await.map_err(StopReason)
    }

    /// Returns the fingerprints of the current state, once the history has reached it.
    pub async fn checkpoint(&self) -> Checkpoint {
        let view = self.inner.shared.view();
        let index = view.index;
        let level = view.state.feature_level();
        let fingerprints = self.inner.world.blocking.run(move || view.state.replay_digests()).await;

        // A view is published before its events are stored, so wait for the history.
        let mut applied = self.applied();
        let mut stop = self.inner.shutdown.watch_stop();
        tokio::select! {
            () = async { drop(applied.wait_for(|applied| *applied >= index).await) } => {}
            () = async { drop(stop.wait_for(Option::is_some).await) } => {}
        }

        Checkpoint { index, level, fingerprints }
    }
}

impl Inner {
    /// Returns the next gapless chunk of this node's history at or after `from`. The chunk ends once it has `bytes_max`
    /// bytes.
    pub(crate) async fn history_chunk(&self, from: LogIndex, bytes_max: usize) -> Result<HistoryChunk, String> {
        // Read the applied index before the rows, so that all rows through that index are already stored.
        let applied = *self.shared.applied.borrow();

        let read = move |store: &Store| {
            let ranges = store.history_ranges();
            let &(begins, end) = ranges
                .as_slice()
                .iter()
                .find(|(_, last)| from <= *last)
                .expect("the history's last range is open-ended, so it covers every later index");

            let mut rows = Vec::new();
            let mut bytes = 0;
            let mut through = end.min(applied);
            store.visit_history((from.max(begins), through), &mut |row| {
                bytes += row.bytes.len();
                rows.push(ChunkRow { index: row.index, bytes: row.bytes.to_vec() });
                let is_full = bytes >= bytes_max;
                if is_full {
                    through = row.index;
                }
                !is_full
            })?;

            // Rows may have been trimmed meanwhile.
            let begins = begins.max(store.history_begins());
            Ok::<_, StoreError>(HistoryChunk { begins, through, rows })
        };
        self.read_history(read).await.map_err(|error| error.to_string())
    }

    /// Queries the other members for the entries from `from` through `through`, until one has the first of them. Starts
    /// with `preferred`.
    pub(crate) async fn history_from_peers(
        &self,
        from: LogIndex,
        through: LogIndex,
        preferred: Option<NodeId>,
    ) -> FetchedHistory {
        let mut members = Vec::from_iter(self.members());
        // `false` sorts first, so the preferred member moves to the front.
        members.sort_by_key(|node| Some(*node) != preferred);

        // A new node learns the members only from its first snapshot, so an empty member list does not make the result
        // final.
        let mut fetched = FetchedHistory { chunk: None, is_final: !members.is_empty(), source: None };
        for node in members.into_iter().filter(|node| *node != self.config.node) {
            let peer = self.directory.request_client(node);
            let sent_at = Instant::now();
            let mut timeout = self.directory.history_timeouts.get(node);
            let chunk: Result<HistoryChunk, _> =
                peer.call(RpcKind::History, &from, timeout.at_least(PEER_TIMEOUT)).await;
            if chunk.is_ok() {
                timeout.record_success(sent_at.elapsed());
            } else if let Some(waited) = chunk.as_ref().err().and_then(|error| error.timed_out_after()) {
                timeout.record_timeout(waited);
            }
            self.directory.history_timeouts.set(node, timeout);

            // A peer that does not respond, or has not applied `from` yet, may have the range later.
            let Some(mut chunk) = chunk.ok().filter(|chunk| chunk.through >= from) else {
                fetched.is_final = false;
                continue;
            };

            // Clip the chunk to the requested range.
            chunk.begins = chunk.begins.max(from);
            chunk.through = chunk.through.min(through);
            chunk.rows.retain(|row| (chunk.begins..=chunk.through).contains(&row.index));
            if chunk.begins == from {
                return FetchedHistory { chunk: Some(chunk), is_final: true, source: Some((node, sent_at.elapsed())) };
            }

            // This peer lacks the start of the range. Keep its chunk if no other peer's chunk begins earlier.
            let is_earliest = fetched.chunk.as_ref().is_none_or(|best| chunk.begins < best.begins);
            if chunk.begins <= chunk.through && is_earliest {
                fetched.chunk = Some(chunk);
            }
        }
        fetched
    }
}
