//! A *state image* is a Region's state without its log or its members. A backup holds one image for each Region, and
//! any set of new nodes can start from it.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_peers::codec;
use keyrum_state::codec::{StateDecoder, StateOutline, decode_proposal, encode_state};
use keyrum_state::recovery::log_loss_commands;
use keyrum_state::{Digest, State, apply_command};
use keyrum_store::Store;
use keyrum_types::{LogIndex, NodeId, Region, Switches, UnixMillis};
use openraft::EntryPayload;
use openraft::vote::RaftLeaderId as _;
use serde::{Deserialize, Serialize};

use crate::group::Group;
use crate::group::config::StartError;
use crate::raft::format;
use crate::raft::types::{Entry, LogId, Membership, Peer, SnapshotMeta, StoredMembership, Vote};
use crate::recovery::data_loss;
use crate::recovery::quorum_loss::storage_error;
use crate::snapshot::{SnapshotHeader, read_state};
use crate::state_machine::apply_proposal;

/// How many bytes of a log are replayed at a time.
const REPLAY_BYTES: usize = 8 << 20;

/// The log index, digest and key count of a state.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct StateSummary {
    /// A log index that the Region had reached.
    pub index: LogIndex,
    /// The state's digest.
    pub digest: Digest,
    /// The number of its keys.
    pub keys: u64,
}

impl StateSummary {
    /// Summarizes the state that results from the log through `index`.
    pub fn of(state: &State, index: LogIndex) -> Self {
        Self { index, digest: state.digest(), keys: state.total_keys() }
    }
}

/// An encoded state. Its secrets are encrypted under the Region's domain key.
pub struct StateImage {
    /// The summary of the encoded state.
    pub summary: StateSummary,
    /// The chunks of its snapshot encoding.
    pub chunks: Vec<Vec<u8>>,
}

/// Replays a node's whole log, and returns the resulting state and its index. Uncommitted entries are included: if this
/// is the most recent log of a majority, all of its entries would be committed.
fn replay(store: &Store, region: &Region) -> Result<(State, LogIndex), StartError> {
    let mut state = State::new(region.clone());
    let mut next_index = 0;
    if let Some(mut reader) = store.latest_snapshot()? {
        next_index = reader.index() + 1;
        state = read_state(&mut reader).map_err(storage_error)?;
    }

    loop {
        let rows = store.read_log(next_index, u64::MAX, REPLAY_BYTES)?;
        if rows.is_empty() {
            return Ok((state, next_index.saturating_sub(1)));
        }

        for row in rows {
            if row.index != next_index {
                return Err(storage_error(format_args!("the log lacks entry {next_index}")));
            }
            let entry: Entry = format::decode(&row.bytes).map_err(storage_error)?;
            if let EntryPayload::Normal(proposal) = entry.payload {
                let proposal = decode_proposal(&proposal.0).map_err(storage_error)?;
                apply_proposal(&mut state, &proposal, Switches::NONE).map_err(storage_error)?;
            }
            next_index = row.index + 1;
        }
    }
}

impl Group {
    /// Returns the state and index that result from this node's whole log, including entries that it does not know to
    /// be committed. Needs no quorum.
    pub async fn replay_log(&self) -> Result<(State, LogIndex), StartError> {
        let (store, region) = (self.inner.store.clone(), self.region().clone());
        self.inner.world.blocking.run(move || replay(&store, &region)).await
    }
}

impl StateImage {
    /// Returns the image of the state that results from a stopped node's whole log.
    pub fn of_store(store: &Store, region: &Region) -> Result<Self, StartError> {
        let (state, index) = replay(store, region)?;
        Ok(Self::of(&state, index))
    }

    fn of(state: &State, index: LogIndex) -> Self {
        Self { summary: StateSummary::of(state, index), chunks: encode_state(state).collect() }
    }

    /// Returns this image with a log loss recorded: the state may lack writes that the Regions in `others` have seen.
    /// A recovery from quorum loss records the same.
    pub fn with_log_loss(&self, region: &Region, others: BTreeSet<Region>) -> Result<Self, String> {
        let mut state = self.decode(region)?;
        for command in log_loss_commands(others) {
            // One command raises the feature level, and is rejected if the state has that level already. Ignore that.
            // Time 0 leaves the Region's clock unchanged.
            let caller = None;
            let _ = apply_command(&mut state, caller, UnixMillis(0), &command);
        }
        Ok(Self::of(&state, self.summary.index))
    }

    /// Decodes the state, and fails unless it is this Region's state with the recorded digest.
    pub fn decode(&self, region: &Region) -> Result<State, String> {
        let mut decoder = StateDecoder::new();
        let decoded = self.chunks.iter().try_for_each(|chunk| decoder.push(chunk));
        let state = decoded.and_then(|()| decoder.finish()).map_err(|error| error.to_string())?;
        self.check(region, &state, state.digest())?;
        Ok(state)
    }

    /// Verifies every row without holding the keys in memory, and fails unless the rows are this Region's state with
    /// the recorded digest.
    pub fn outline(&self, region: &Region) -> Result<StateOutline, String> {
        let outline = StateOutline::decode(self.chunks.iter().map(Vec::as_slice)).map_err(|error| error.to_string())?;
        self.check(region, &outline.state, outline.digest)?;
        Ok(outline)
    }

    fn check(&self, region: &Region, state: &State, digest: Digest) -> Result<(), String> {
        if state.feature_level() > keyrum_state::FEATURE_LEVEL_SUPPORTED {
            return Err("a newer version of Keyrum wrote it".to_owned());
        }
        if state.region() != region || digest != self.summary.digest {
            return Err("it is not the state that was saved".to_owned());
        }
        Ok(())
    }

    /// Writes this image as the first snapshot of a node that has never run, in a group with these voters.
    ///
    /// The call is idempotent. It writes the vote last, and does nothing if the store already has a vote.
    pub fn install(self, store: &Store, voters: BTreeMap<NodeId, String>) -> Result<(), StartError> {
        if store.vote()?.is_some() {
            return Ok(());
        }

        // No leader wrote this snapshot, so attribute it to the voter with the lowest ID.
        let vote = Vote::new(data_loss::RESTORED_TERM, voters.keys().next().copied().unwrap_or_default());
        // Index 0 would mean a node without data.
        let id = LogId::new(vote.leader_id.to_committed(), self.summary.index.max(1));
        let members: BTreeMap<_, _> = voters.into_iter().map(|(node, addr)| (node, Peer { addr })).collect();
        let membership = Membership::new(vec![members.keys().copied().collect()], members).map_err(storage_error)?;
        let header = SnapshotHeader {
            meta: SnapshotMeta { last_log_id: Some(id), last_membership: StoredMembership::new(Some(id), membership) },
            digest: self.summary.digest,
            received: true,
        };

        store.write_snapshot(id.index, &codec::encode(&header), &mut self.chunks.into_iter())?;
        store.reset_log_to_snapshot(id.index, format::encode(&id))?;
        // No node has the history before a restore.
        store.trim_history_before(id.index + 1)?;
        data_loss::mark_restored(store)?;
        Ok(store.save_vote(format::encode(&vote))?)
    }
}
