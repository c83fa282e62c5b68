//! Detects a node that has lost data, because its disk was restored from a backup or dropped synced writes.
//!
//! Raft is safe only if nodes remember the votes and log entries that they acknowledged. A node that detects a loss
//! therefore stops, and does not run again on that data. There are five checks:
//!
//! - The leader remembers the last log index that each follower acknowledged, and notifies a follower that later lacks
//!   an acknowledged entry.
//! - A node stops if it has applied an entry that is missing from the current leader's log. That entry was committed,
//!   so the other nodes must have lost data. The node keeps its data, because it may hold the only remaining copy.
//!   Messages from a deposed leader do not trigger this check. A leader that lost its vote can win the same term again
//!   and reuse log IDs, so the node checks each read index as well as each append.
//! - A leader stops if a peer has voted for it in a later term than it remembers.
//! - A *newcomer*, a node without data, queries its peers before it participates in Raft. If it is already a voter, it
//!   must have had data before. Otherwise it records that it is *admitted*, and so does a node that bootstraps its
//!   group. An admitted node skips this check, because it may be restarted before it receives any entry. A node that
//!   has only the state from a backup counts as a node without data. An initial member that missed the bootstrap is a
//!   voter without data too, so on a single host its directory holds a marker that admits it once.
//! - Outside this crate, the node's *start number*, which grows with each start, is stored both in the data directory
//!   and in a file next to it. A directory that was restored from a backup has a lower number than that file.
//!
//! A follower that has lost log entries may not rejoin. With `allow_log_reversion`, openraft could resend the entries,
//! but that is unsafe. The follower may also have forgotten a vote, and before it caught up it could help a lagging
//! node to become a leader that lacks acknowledged writes. We would reconsider this rule if votes were stored in more
//! than one place. Trade-off: an operator who restores a node from an old disk needs an extra command to replace that
//! node.
//!
//! Limit: a restore goes unnoticed if the node has not started between the backup and the restore, and the leader has
//! also changed since the backup. The start number in the backup is then still current, and the new leader does not
//! know which entries the node had acknowledged. If the restored node repeats a term, a node with the lost entries
//! passes these checks once the leader's log is as long as its own, or if it becomes the leader itself. It then serves
//! reads until a comparison of state digests stops it, and that stop lasts only until its next start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_peers::RpcKind;
use keyrum_store::Store;
use keyrum_types::planted::{self, Bug};
use keyrum_types::{CodeProbe, LogIndex, NodeId};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::group::Inner;
use crate::group::config::StartError;
use crate::raft::format;
use crate::raft::types::{LeaderId, LogId, Vote};
use crate::recovery::quorum_loss::storage_error;
use crate::rpc::query::{Query, QueryResponse};

/// The key of the marker that holds the reason why the node must not start on this store.
const DATA_LOSS_KEY: &str = "lost";

/// The key of the marker which records that the node is admitted, although it may have no log yet.
const ADMITTED_KEY: &str = "began";

/// The key of the marker which records that the node's first state came from a backup.
const RESTORED_KEY: &str = "restored";
/// The term of a state that was restored from a backup. Any election raises the term above it.
pub(crate) const RESTORED_TERM: u64 = 1;

/// How long a peer may take to return its list of voters.
const VOTERS_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before a newcomer queries its peers again.
const VOTERS_QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// How long a node without data waits for its peers before it logs why.
const SILENT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Text that identifies a divergence marker from an earlier version. That version compared only terms, so a network
/// partition could cause the marker by mistake. Current markers must not contain these words.
const UNRELIABLE_MARKER: &str = "has carried out the log through";

/// Returns the reason why the node must not start on this store, if one is recorded.
fn data_loss_marker(store: &Store) -> Result<Option<String>, StartError> {
    Ok(store.meta(DATA_LOSS_KEY)?.map(String::from_utf8_lossy_owned))
}

/// Fails if the store is marked as having lost data or diverged.
pub(crate) fn check_no_marker(store: &Store) -> Result<(), StartError> {
    match data_loss_marker(store)? {
        None => Ok(()),
        Some(reason) if reason.contains(UNRELIABLE_MARKER) => Err(StartError::DataLost(
            "an earlier version of Keyrum marked this node's log as diverged, which a network partition could cause \
             by mistake. Run `keyrum cluster unmark-diverged` on this data directory, then start the node again"
                .to_owned(),
        )),
        Some(reason) => Err(StartError::DataLost(reason)),
    }
}

/// Returns whether the store has a divergence marker that an earlier version may have written by mistake.
pub fn has_unreliable_marker(store: &Store) -> Result<bool, StartError> {
    Ok(data_loss_marker(store)?.is_some_and(|reason| reason.contains(UNRELIABLE_MARKER)))
}

/// Removes a divergence marker that an earlier version may have written by mistake, and returns whether there was one.
/// If the logs really have diverged, the nodes detect that again. Any other marker is kept and returned as the error.
pub fn clear_unreliable_marker(store: &Store) -> Result<bool, StartError> {
    let is_unreliable = has_unreliable_marker(store)?;
    if is_unreliable {
        store.remove_meta(DATA_LOSS_KEY)?;
    }
    check_no_marker(store).map(|()| is_unreliable)
}

/// Returns whether the node was admitted on this store, which confirms that it had no earlier data.
pub(crate) fn is_admitted(store: &Store) -> Result<bool, StartError> {
    Ok(store.meta(ADMITTED_KEY)?.is_some())
}

/// Records that the node is admitted. The caller must know that the node has never participated in Raft.
pub fn mark_admitted(store: &Store) -> Result<(), StartError> {
    Ok(store.put_meta(ADMITTED_KEY, &[])?)
}

/// Records that the store's first state comes from a backup.
pub(crate) fn mark_restored(store: &Store) -> Result<(), StartError> {
    Ok(store.put_meta(RESTORED_KEY, &[])?)
}

/// Returns whether the store has a state from a backup and has never seen an election. A host that is set up from the
/// backup a second time gets the same store, so it is treated like a store without data.
pub(crate) fn is_unused_restore(store: &Store) -> Result<bool, StartError> {
    let vote = store.vote()?.map(|bytes| format::decode::<Vote>(&bytes)).transpose().map_err(storage_error)?;
    let term = vote.map(|vote| vote.leader_id.term);
    Ok(term == Some(RESTORED_TERM) && store.meta(RESTORED_KEY)?.is_some())
}

/// Returns whether one log cannot contain both `applied` and `id`. Along a log, leader IDs never decrease.
fn log_ids_conflict(applied: LogId, id: LogId) -> bool {
    match id.index.cmp(&applied.index) {
        std::cmp::Ordering::Less => id.leader_id > applied.leader_id,
        std::cmp::Ordering::Equal => id.leader_id != applied.leader_id,
        std::cmp::Ordering::Greater => id.leader_id < applied.leader_id,
    }
}

impl Inner {
    /// Stops this node, and marks its store so that later starts fail with the same reason.
    async fn stop_permanently(&self, reason: String) {
        let store = self.store.clone();
        let text = reason.clone();
        let write_marker = move || store.put_meta(DATA_LOSS_KEY, text.as_bytes());
        if let Err(error) = self.world.blocking.run(write_marker).await {
            tracing::error!(%error, "cannot record the reason why this node must not restart");
        }

        self.stop(reason);
    }

    /// Handles a leader's notice that this node had acknowledged the log through `through`. Stops the node permanently
    /// if its log is shorter.
    pub(crate) async fn handle_log_loss_notice(&self, leader: NodeId, through: LogIndex) {
        let last = self.store.log_range().last;
        if last >= Some(through) {
            return;
        }

        let me = self.config.node;
        CodeProbe::LogLossNoticed.hit();
        let log_extent = last.map_or_else(|| "is empty".to_owned(), |last| format!("ends at {last}"));
        self.stop_permanently(format!(
            "the data of node {me} is older than the node's last acknowledged write: its log {log_extent}, but it had \
             acknowledged entries through {through} to the leader, node {leader}. The data was restored from a \
             backup, or the disk lost synced writes. The node may also have lost a vote that it cast, so it must \
             not run with this data. Restore its newest data, or remove node {me} from its Region and add a node \
             with another id"
        ))
        .await;
    }

    /// Stops this node permanently and returns the reason if `ids`, which are from a leader's log, contradict the
    /// entries that this node has applied.
    pub(crate) async fn check_log_not_diverged(
        &self,
        vote: &Vote,
        ids: impl Iterator<Item = LogId>,
    ) -> Result<(), String> {
        let Some(applied) = self.shared.last_applied() else {
            return Ok(());
        };
        let Some(conflicting) = ids.into_iter().find(|id| log_ids_conflict(applied, *id)) else {
            return Ok(());
        };

        let evidence = format!("it has entry {} of term {}", conflicting.index, conflicting.leader_id.term);
        self.stop_unless_deposed(vote.leader_id, applied, &evidence).await
    }

    /// Handles a read index that is before the entry `applied`. Stops this node permanently if `sender` has repeated the
    /// term in which it wrote that entry.
    pub(crate) async fn handle_reverted_read_index(
        &self,
        sender: NodeId,
        index: LogIndex,
        applied: LogId,
        timeout: Duration,
    ) {
        // Any other leader is either deposed, or will send an append that shows the conflict.
        let leader = applied.leader_id;
        if sender != leader.node_id {
            return;
        }

        // A leader that is back in an earlier term will stop or be deposed, and this node can then restore the entries.
        let peer = self.directory.request_client(leader.node_id);
        let request = Query::Follows(leader.term, leader.node_id);
        if let Ok(QueryResponse::Follows(true)) = peer.call(RpcKind::ReadIndex, &request, timeout).await {
            let evidence = format!("it is committed only through entry {index}");
            let _ = self.stop_unless_deposed(leader, applied, &evidence).await;
        }
    }

    /// Stops this node permanently and returns the reason, unless it knows of a successor to `leader`, whose log lacks
    /// the entry `applied`.
    async fn stop_unless_deposed(&self, leader: LeaderId, applied: LogId, evidence: &str) -> Result<(), String> {
        // Only a leader at least as recent as this node's vote must have every entry that this node applied. The vote
        // is read after the applied entry, and from openraft itself, because the stored vote can lag behind.
        let own_leader =
            self.raft.with_raft_state(|state| state.vote_ref().leader_id).await.map_err(|error| error.to_string())?;
        let is_deposed =
            if planted::is(Bug::TermsCompared) { leader.term < own_leader.term } else { leader < own_leader };
        if is_deposed {
            return Ok(());
        }

        let me = self.config.node;
        let reason = format!(
            "node {me} has applied the log through entry {} (term {}), but the log of the leader, node {}, has \
             diverged: {evidence}. Some node of the Region was started on older data, and acknowledged writes may \
             exist only on node {me}: keep a copy of its directory. To continue without them, remove node {me} from \
             its Region and add a node with another id",
            applied.index, applied.leader_id.term, leader.node_id
        );
        self.stop_permanently(reason.clone()).await;
        Err(reason)
    }

    /// Stops this node permanently if a peer has reported a vote for it that it does not remember requesting.
    pub(crate) async fn stop_if_vote_was_lost(&self) {
        let Some(term) = self.leadership.votes().take_lost_term() else {
            return;
        };

        let me = self.config.node;
        self.stop_permanently(format!(
            "the data of node {me} is older than the node's last election: a peer voted for it in term {term}, which \
             it does not remember. The data was restored from a backup, or the disk lost synced writes. The node has \
             led its Region with this data, so keep a copy of every node's directory. Then remove node {me} from its \
             Region and add a node with another id"
        ))
        .await;
    }

    /// Fails while this node is a newcomer, because it may be a voter that lost its data.
    pub(crate) fn check_admitted(&self) -> Result<(), String> {
        if self.bootstrap.is_newcomer() {
            Err("this node has no data, so it rejects Raft requests until its peers confirm that it is a new node \
                 and not a voter that lost its data"
                .to_owned())
        } else {
            Ok(())
        }
    }

    /// Queries the peers for whether this newcomer is already a voter. If so, it has lost its data and stops; otherwise
    /// it is admitted. Returns false if the check must be repeated, for example because too few peers responded.
    pub(crate) async fn resolve_newcomer(&self) -> bool {
        let me = self.config.node;
        let other_nodes = self.config.peers.keys().filter(|node| **node != me);
        let query = |node: NodeId| async move {
            let peer = self.directory.request_client(node);
            // An error is no answer: a peer that has stopped itself may be the only one that knows this node.
            let voters = peer.call_with_slack(RpcKind::Voters, &(), VOTERS_QUERY_TIMEOUT).await.ok()?;
            Some((node, voters))
        };
        let queries = other_nodes.copied().map(query);
        let responses: BTreeMap<NodeId, BTreeSet<NodeId>> =
            futures_util::future::join_all(queries).await.into_iter().flatten().collect();

        if responses.values().any(|voters| voters.contains(&me)) {
            CodeProbe::VoterWithoutData.hit();
            self.stop(format!(
                "node {me} is a voter in its Region but has no data: the data is lost or is on another host. The node \
                 may have voted, so it must not rejoin with an empty log. Restore its newest data, or remove node \
                 {me} from its Region and add a node with another id"
            ));
            return true;
        }

        // If this node was ever made a voter, every majority of the voters includes a node that knows it. A learner or
        // another node without data need not know, so its response does not count.
        let voter_count = responses.values().map(BTreeSet::len).max().unwrap_or(0);
        let responding_voters = responses.iter().filter(|(node, voters)| voters.contains(node)).count();
        if responding_voters <= voter_count / 2 {
            return false;
        }

        let store = self.store.clone();
        if let Err(error) = self.world.blocking.run(move || mark_admitted(&store)).await {
            tracing::warn!(%error, "cannot record that this node is new, and not a voter that lost its data");
            return false;
        }
        self.bootstrap.admit();
        true
    }

    /// Repeats [`Self::resolve_newcomer`] until it succeeds or the node closes.
    pub(crate) async fn retry_resolve_newcomer(&self, mut closing: watch::Receiver<bool>) {
        let retrying = async {
            let mut warn_at = Some(Instant::now() + SILENT_WAIT_MAX);
            while !self.resolve_newcomer().await {
                if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                    tracing::warn!(
                        "this node has no data, and waits for a majority of its Region's voters to confirm that it is \
                         new; run `keyrum cluster status`, and start the nodes that are down"
                    );
                }
                tokio::time::sleep(VOTERS_QUERY_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = closing.wait_for(|closing| *closing) => {}
            () = retrying => {}
        }
    }
}
