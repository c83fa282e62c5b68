//! Restarts a Raft group from one surviving node, after it has lost its quorum permanently.
//!
//! The stopped node appends a membership entry that makes it the only member, in a term higher than any that it has
//! seen. All entries in its log then count as committed, even those that were never acknowledged. Entries that only the
//! lost nodes had are gone. An entry before the membership change records this loss in the state machine, so that the
//! Region compares itself with the other Regions before it sends them anything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;

use keyrum_peers::codec;
use keyrum_state::codec::encode_proposal;
use keyrum_state::recovery::log_loss_commands;
use keyrum_state::{Proposal, RequestId};
use keyrum_store::{LogRow, Store};
use keyrum_types::{LogIndex, NodeId, Region, UnixMillis};
use openraft::entry::RaftEntry as _;
use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, Membership};

use crate::group::config::StartError;
use crate::membership::voters::Voters;
use crate::raft::format;
use crate::raft::types::{EncodedProposal, Entry, LogId, Peer, Vote};
use crate::recovery::data_loss;
use crate::snapshot::{SnapshotHeader, last_included_id, reset_log_if_behind};

/// The membership and log position in a stopped node's store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredGroupInfo {
    /// The voters of the latest stored membership.
    pub voters: Voters,
    /// The voters of the latest membership that the node knows to be committed.
    pub committed_voters: Voters,
    /// The index of the last log entry, or `None` if the node has no data.
    pub last_log: Option<LogIndex>,
    /// The term and node of the leader that wrote the last entry.
    pub last_log_leader: Option<(u64, NodeId)>,
}

/// Converts an error in the stored data to a [`StartError`].
pub(crate) fn storage_error(error: impl std::fmt::Display) -> StartError {
    StartError::Storage(error.to_string())
}

/// Reads the membership and log position from a stopped node's store. The store must not be in use elsewhere.
pub fn read_group_info(store: &Store) -> Result<StoredGroupInfo, StartError> {
    data_loss::check_no_marker(store)?;

    // Start with the snapshot's membership, and then follow the changes in the log.
    let mut voters = Voters::default();
    let mut first_index = 0;
    if let Some(reader) = store.latest_snapshot()? {
        let header: SnapshotHeader = codec::decode(reader.meta()).map_err(storage_error)?;
        voters = Voters::of(header.meta.last_membership.membership());
        first_index = reader.index() + 1;
    }
    let mut committed_voters = voters.clone();
    let committed =
        store.committed()?.map(|bytes| format::decode::<LogId>(&bytes)).transpose().map_err(storage_error)?;
    for row in store.read_log(first_index, u64::MAX, usize::MAX)? {
        let entry: Entry = format::decode(&row.bytes).map_err(storage_error)?;
        if let EntryPayload::Membership(membership) = entry.payload {
            // A leader changes the membership only once the previous one is committed.
            committed_voters = std::mem::replace(&mut voters, Voters::of(&membership));
            if Some(entry.log_id) <= committed {
                committed_voters = voters.clone();
            }
        }
    }

    // A crash during a snapshot's installation leaves a log that ends before the snapshot.
    let in_snapshot = last_included_id(store).map_err(storage_error)?;
    let last = last_log_id(store)?.into_iter().chain(in_snapshot).max_by_key(|id| id.index);
    Ok(StoredGroupInfo {
        voters,
        committed_voters,
        last_log: last.map(|id| id.index),
        last_log_leader: last.map(|id| (id.leader_id.term, id.leader_id.node_id)),
    })
}

/// Returns the ID of the store's last log entry, even if that entry has been purged. It does not use the disk.
pub(crate) fn last_log_id(store: &Store) -> Result<Option<LogId>, StartError> {
    let ids: Vec<LogId> = [store.purged_id(), store.last_id()]
        .into_iter()
        .flatten()
        .map(|bytes| format::decode(&bytes).map_err(storage_error))
        .collect::<Result<_, _>>()?;
    Ok(ids.into_iter().max_by_key(|id| id.index))
}

/// Makes a stopped node the only member of its group. `addr` is the node's peer address. `other_regions` are the
/// Regions that may have received messages which the node lacks.
pub fn force_single_member(
    store: &Store,
    node: NodeId,
    addr: &str,
    other_regions: BTreeSet<Region>,
) -> Result<(), StartError> {
    reset_log_if_behind(store).map_err(storage_error)?;
    let no_data = || StartError::Storage("the node has no data to recover the Region from".to_owned());
    let last = last_log_id(store)?.ok_or_else(no_data)?;
    let stored_vote: Option<Vote> =
        store.vote()?.map(|bytes| format::decode(&bytes).map_err(storage_error)).transpose()?;
    let voted_term = stored_vote.map_or(0, |vote| vote.leader_id.term);

    // Save the vote first, because no log entry may have a later term than the vote.
    let vote = Vote::new(last.leader_id.term.max(voted_term) + 1, node);
    store.save_vote(format::encode(&vote))?;

    // Put these commands in the log, so that the loss is recorded before the node accepts another write.
    let log_id = |index: LogIndex| LogId::new(vote.leader_id.to_committed(), index);
    let commands = log_loss_commands(other_regions);
    let mut entries = Vec::new();
    for (index, command) in (last.index + 1..).zip(commands) {
        let proposal = Proposal {
            // No node has ID 0, and the log index in place of a start number (`boot`) makes the request ID unique. Time
            // 0 leaves the Region's clock unchanged.
            request: RequestId { node: 0, boot: index, sequence: 1 },
            caller: None,
            now: UnixMillis(0),
            command,
        };
        entries.push(Entry::new_normal(log_id(index), EncodedProposal(encode_proposal(&proposal).into())));
    }

    // The last entry makes this node the only member.
    let membership_id = log_id(last.index + entries.len() as u64 + 1);
    let members = BTreeMap::from([(node, Peer { addr: addr.to_owned() })]);
    let membership = Membership::new(vec![BTreeSet::from([node])], members).map_err(storage_error)?;
    entries.push(Entry::new_membership(membership_id, membership));

    // Append the entries, and wait until they are on disk.
    let rows = entries.iter().map(|entry| LogRow { index: entry.log_id.index, bytes: format::encode(entry).into() });
    let (sender, receiver) = mpsc::channel();
    let on_written = Box::new(move |result| drop(sender.send(result)));
    store.append(rows.collect(), format::encode(&membership_id), on_written);
    let written = receiver.recv().map_err(storage_error)?;
    Ok(written?)
}
