//! Sends a snapshot to a follower, and receives one, on a dedicated connection.
//!
//! A snapshot file consists of *chunks*, each of which encodes a part of the state. The leader streams them from its
//! file, and the follower decodes them as they arrive. Each chunk travels in *pieces* that are sized for the link.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use keyrum_peers::{PeerClient, RpcKind, codec};
use keyrum_state::Digest;
use keyrum_state::codec::StateDecoder;
use keyrum_types::planted::{self, Bug};
use keyrum_types::{Entropy, NodeId, byte_string};
use openraft::raft::SnapshotResponse;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::group::Inner;
use crate::raft::format;
use crate::raft::format::Format;
use crate::raft::types::{SnapshotMeta, TypeConfig, Vote};
use crate::rpc::pacer::Pacer;
use crate::rpc::peer_directory::PeerDirectory;
use crate::snapshot::{Snapshot, SnapshotHeader, SnapshotSource};

/// How long the header or one piece may take in the first attempt, beyond the link's latency. A connection that breaks
/// silently delays the follower by this much.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

type TransferError = Box<dyn Error + Send + Sync>;

/// The first message of a transfer. On the wire, the constant `true` follows it.
#[derive(Serialize, Deserialize)]
pub(crate) struct TransferHeader {
    #[serde(with = "format")]
    vote: Vote,
    #[serde(with = "format")]
    meta: SnapshotMeta,
    digest: Digest,
}

/// A part of a chunk.
#[derive(Serialize, Deserialize)]
pub(crate) struct Piece {
    #[serde(with = "byte_string")]
    bytes: Arc<[u8]>,
    ends_chunk: bool,
}

/// Sends a snapshot and returns the follower's response. Fails if a newer snapshot has replaced it meanwhile.
pub(crate) async fn send(
    directory: &PeerDirectory,
    follower: NodeId,
    peer: &PeerClient,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse<TypeConfig>, TransferError> {
    // The next transfer may have another client, which could not continue this one's connection attempt.
    peer.wait_until_connected().await?;

    // The timeout outlives a failed transfer, so the next one waits longer.
    let mut pacer = Pacer::new(directory.snapshot_timeouts.get(follower));
    let started = Instant::now();
    let sent = send_steps(directory, peer, vote, snapshot, &mut pacer).await;
    if sent.is_ok() {
        pacer.timeout.record_success(started.elapsed());
    }
    directory.snapshot_timeouts.set(follower, pacer.timeout);
    sent
}

/// Sends the snapshot's header, its chunks, and the request to install it.
async fn send_steps(
    directory: &PeerDirectory,
    peer: &PeerClient,
    vote: Vote,
    snapshot: Snapshot,
    pacer: &mut Pacer,
) -> Result<SnapshotResponse<TypeConfig>, TransferError> {
    let blocking = directory.world.blocking;
    let SnapshotSource::Stored(stored) = snapshot.snapshot else {
        return Err("a received snapshot can only be installed, not sent".into());
    };

    // The guard postpones log compaction from here on. openraft continues after the snapshot that it has requested, so
    // if the log was compacted while connecting, it must request the newer one.
    let transfer = directory.snapshot_transfers.register_transfer();
    let (SnapshotHeader { meta, digest, .. }, mut reader) = stored.open(blocking).await?;
    if meta.last_log_id > snapshot.meta.last_log_id {
        return Err("a newer snapshot has replaced this one".into());
    }
    let header = TransferHeader { vote, meta, digest };

    let step_timeout = STEP_TIMEOUT + 4 * peer.round_trip().unwrap_or_default();
    let no_bytes = 0;
    () = pacer.call(peer, RpcKind::SnapshotBegin, &(&header, true), no_bytes, step_timeout).await?;

    loop {
        let chunk;
        (chunk, reader) = blocking.run(move || (reader.next_chunk(), reader)).await;
        let Some(chunk) = chunk.map_err(|error| stored.report_damage(error))? else { break };

        let mut rest = &chunk[..];
        while !rest.is_empty() {
            let bytes;
            (bytes, rest) = rest.split_at(pacer.batch_bytes().min(rest.len()));
            let piece = Piece { bytes: bytes.into(), ends_chunk: rest.is_empty() };
            () = pacer.call(peer, RpcKind::SnapshotChunk, &piece, bytes.len(), step_timeout).await?;
        }
    }

    let response = pacer.call(peer, RpcKind::SnapshotEnd, &(), no_bytes, step_timeout).await?;
    transfer.finish();
    Ok(Format::from_layout(response)?)
}

/// A snapshot that is being received.
pub(crate) struct IncomingSnapshot {
    header: TransferHeader,
    chunk: Vec<u8>,
    decoder: StateDecoder,
}

impl IncomingSnapshot {
    /// Starts receiving the snapshot that `body` announces.
    pub(crate) async fn begin(inner: &Inner, body: &[u8]) -> Result<Self, TransferError> {
        let (header, _): (TransferHeader, bool) = codec::decode(body)?;

        let last = header.meta.last_log_id.into_iter();
        inner.check_log_not_diverged(&header.vote, last).await?;
        inner.snapshots.begin_transfer();
        Ok(Self { header, chunk: Vec::new(), decoder: StateDecoder::new() })
    }

    /// Adds the next piece.
    pub(crate) fn push(&mut self, body: &[u8], entropy: &dyn Entropy) -> Result<(), TransferError> {
        let piece: Piece = codec::decode(body)?;
        self.chunk.extend_from_slice(&piece.bytes);
        if !piece.ends_chunk {
            return Ok(());
        }

        if planted::is(Bug::DamagedSnapshots) {
            corrupt(&mut self.chunk, entropy);
        }
        self.decoder.push(&self.chunk)?;
        self.chunk.clear();
        Ok(())
    }

    /// Verifies and installs the snapshot.
    pub(crate) async fn install(self, inner: &Inner) -> Result<SnapshotResponse<TypeConfig>, TransferError> {
        let TransferHeader { vote, meta, digest } = self.header;
        let state = self.decoder.finish()?;
        if state.digest() != digest && !planted::is(Bug::DigestSkipped) {
            return Err(format!("the snapshot has digest {}, but the sender announced {digest}", state.digest()).into());
        }

        let snapshot = SnapshotSource::Received(Box::new(state));
        inner.hold_vote_for(vote.leader_id);
        let response = inner.raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await?;
        Ok(response)
    }
}

/// Flips one bit in half of the chunks, chosen at random, as a network without checksums might. Only a planted bug, a
/// deliberate defect for tests, calls this.
fn corrupt(chunk: &mut [u8], entropy: &dyn Entropy) {
    let mut random = [0; 8];
    entropy.fill(&mut random);
    let random = usize::from_le_bytes(random);
    if random.is_multiple_of(2) {
        let at = (random >> 8) % chunk.len();
        chunk[at] ^= 1;
    }
}
