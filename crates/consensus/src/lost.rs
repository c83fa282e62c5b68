//! Nodes that have lost a part of their memory: the disk was put back from an older copy, or lost what it had
//! said to have written.
//!
//! A group relies on what each node once said: that it has an entry on its disk, and whom it gave its vote. With
//! a node that does not know any more, a majority could lose what was acknowledged. So it stops, and does not
//! start again on that data:
//!
//! - A leader remembers how far each node has said to have its log. It tells one that then lacks a part.
//! - A node that has carried out what its leader's log does not have notices that by itself. Then others
//!   have forgotten something, and it may be the only one that has it.
//! - A node without any data asks the others whether it has a vote before it takes part in anything. Not one
//!   that founded its group, or has asked before: such a node may be started again before it hears anything.
//! - A node that has only the state from a backup counts as a node without data.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_peers::{CallError, Kind};
use keyrum_store::Store;
use keyrum_types::planted::{self, Bug};
use keyrum_types::{LogIndex, NodeId};
use tokio::sync::watch;

use crate::config::StartError;
use crate::format;
use crate::group::Inner;
use crate::rescue::unreadable;
use crate::types::{LogId, Vote};

/// The store's record of why a node must not start on it.
const LOST: &str = "lost";

/// The store's record of a node that is no newcomer, though it may have no log yet.
const BEGAN: &str = "began";

/// The store's record of a node whose first state came from a backup, and the term of that state.
const RESTORED: &str = "restored";
pub(crate) const RESTORED_TERM: u64 = 1;

/// How long another member may take to tell who has a vote, and how long to wait before the next question.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
const ASK_PAUSE: Duration = Duration::from_millis(100);

/// Identifies a divergence marker written by a version that compared only terms, so that a network partition could
/// cause it. Current markers must not contain these words.
const UNRELIABLE_MARKER: &str = "has carried out the log through";

fn marker(store: &Store) -> Result<Option<String>, StartError> {
    Ok(store
        .meta(LOST)?
        .map(|reason| String::from_utf8_lossy(&reason).into_owned()))
}

/// Refuses a store on which its node must not go on.
pub(crate) fn check(store: &Store) -> Result<(), StartError> {
    match marker(store)? {
        None => Ok(()),
        Some(reason) if reason.contains(UNRELIABLE_MARKER) => Err(StartError::Lost(
            "an earlier version of Keyrum marked this node's log as diverged, which a network partition could cause \
             by mistake. Run `keyrum cluster recover` on this data directory, then start the node again"
                .to_owned(),
        )),
        Some(reason) => Err(StartError::Lost(reason)),
    }
}

/// Returns whether the store has a divergence marker that an earlier version may have written by mistake.
pub fn has_unreliable_marker(store: &Store) -> Result<bool, StartError> {
    Ok(marker(store)?.is_some_and(|reason| reason.contains(UNRELIABLE_MARKER)))
}

/// Removes a divergence marker that an earlier version may have written by mistake, and returns whether there was
/// one. If the logs really have diverged, the nodes detect that again. Any other marker stays and is the error.
pub fn clear_unreliable_marker(store: &Store) -> Result<bool, StartError> {
    let unreliable = has_unreliable_marker(store)?;
    if unreliable {
        store.remove_meta(LOST)?;
    }
    check(store).map(|()| unreliable)
}

/// Whether this store is the first that its node has, as far as the store tells.
pub(crate) fn has_begun(store: &Store) -> Result<bool, StartError> {
    Ok(store.meta(BEGAN)?.is_some())
}

/// Notes that.
pub(crate) fn begin(store: &Store) -> Result<(), StartError> {
    Ok(store.put_meta(BEGAN, &[])?)
}

/// Records that the store's first state comes from a backup.
pub(crate) fn mark_restored(store: &Store) -> Result<(), StartError> {
    Ok(store.put_meta(RESTORED, &[])?)
}

/// Returns whether the store has a state from a backup and has never seen an election. Every host that unpacks the
/// node's bundle gets such a store, so it proves no more than an empty one.
pub(crate) fn is_unused_restore(store: &Store) -> Result<bool, StartError> {
    let vote = store
        .vote()?
        .map(|bytes| format::decode::<Vote>(&bytes))
        .transpose();
    let term = vote.map_err(unreadable)?.map(|vote| vote.leader_id.term);
    Ok(term == Some(RESTORED_TERM) && store.meta(RESTORED)?.is_some())
}

/// Whether two logs cannot both be right, of which one has `carried_out`, and the other `id`: along a log the
/// leaders' terms never go down.
fn contradict(carried_out: LogId, id: LogId) -> bool {
    match id.index.cmp(&carried_out.index) {
        std::cmp::Ordering::Less => id.leader_id > carried_out.leader_id,
        std::cmp::Ordering::Equal => id.leader_id != carried_out.leader_id,
        std::cmp::Ordering::Greater => id.leader_id < carried_out.leader_id,
    }
}

impl Inner {
    /// Stops this node, also for later starts on the same data.
    async fn stop_for_good(&self, reason: String) {
        let (store, text) = (self.store.clone(), reason.clone());
        let keep = move || store.put_meta(LOST, text.as_bytes());
        if let Err(error) = self.world.blocking.run(keep).await {
            tracing::error!(%error, "cannot record the reason why this node must not restart");
        }
        self.stop(reason);
    }

    /// Hears from a leader that this node had said to have the leader's log through an entry.
    pub(crate) async fn hear_of_loss(&self, leader: NodeId, through: LogIndex) {
        let last = self.store.log_range().last;
        if last >= Some(through) {
            return;
        }
        let me = self.config.node;
        let has = last.map_or_else(|| "is empty".to_owned(), |last| format!("ends at {last}"));
        self.stop_for_good(format!(
            "the data of node {me} is older than the node's last acknowledged write: its log {has}, but it had \
             acknowledged entries through {through} to the leader, node {leader}. The data was restored from a \
             backup, or the disk lost synced writes. The node may also have lost a vote that it cast, so it must \
             not run with this data. Restore its newest data, or remove node {me} from its Region and add a node \
             with another id"
        ))
        .await;
    }

    /// Stops this node if a leader's log, of which `ids` are a part, cannot be the one that this node has carried
    /// out; says why.
    pub(crate) async fn check_carried_out(
        &self,
        vote: &Vote,
        ids: impl Iterator<Item = LogId>,
    ) -> Result<(), String> {
        let Some(carried_out) = self.shared.last_applied() else {
            return Ok(());
        };
        let Some(other) = ids.into_iter().find(|id| contradict(carried_out, *id)) else {
            return Ok(());
        };
        // Only a leader at least as recent as this node's vote must have all that this node applied. The vote is read
        // after the applied entry, and from openraft itself: the stored vote can lag behind it.
        let own = self
            .raft
            .with_raft_state(|state| state.vote_ref().leader_id);
        let own = own.await.map_err(|error| error.to_string())?;
        let deposed = match planted::is(Bug::TermsCompared) {
            true => vote.leader_id.term < own.term,
            false => vote.leader_id < own,
        };
        if deposed {
            return Ok(());
        }
        let (me, leader) = (self.config.node, vote.leader_id.node_id);
        let reason = format!(
            "node {me} has applied the log through entry {} (term {}), but the log of the leader, node {leader}, has \
             diverged: it has entry {} of term {}. Some node of the Region was started on older data, and \
             acknowledged writes may exist only on node {me}: keep a copy of its directory. To continue without \
             them, remove node {me} from its Region and add a node with another id",
            carried_out.index, carried_out.leader_id.term, other.index, other.leader_id.term
        );
        self.stop_for_good(reason.clone()).await;
        Err(reason)
    }

    /// Refuses to take part in the group until it is known whether this node, which has no data, has a vote.
    pub(crate) fn check_newcomer(&self) -> Result<(), String> {
        match self.newcomer.load(Ordering::Acquire) {
            false => Ok(()),
            true => Err(
                "this node has no data, so it rejects Raft requests until its peers confirm that it is a new node \
                 and not a voter that lost its data".to_owned(),
            ),
        }
    }

    /// Asks the other members whether this node has a vote, which it could only have got when it had data. Gives
    /// whether that is settled.
    pub(crate) async fn ask_for_vote(&self) -> bool {
        let me = self.config.node;
        let others = self.config.peers.keys().filter(|node| **node != me);
        let ask = |node: NodeId| async move {
            let peer = self.directory.requests(node);
            match peer.call(Kind::Voters, &(), ASK_TIMEOUT).await {
                Ok(voters) => Some(voters),
                // An older program does not know the question.
                Err(CallError::Failed { .. }) => Some(BTreeSet::new()),
                Err(CallError::Unreachable { .. } | CallError::NoAnswer { .. }) => None,
            }
        };
        let answers = futures_util::future::join_all(others.copied().map(ask)).await;
        let answers: Vec<BTreeSet<NodeId>> = answers.into_iter().flatten().collect();
        if answers.iter().any(|voters| voters.contains(&me)) {
            self.stop(format!(
                "node {me} is a voter in its Region but has no data: the data is lost or is on another host. The node \
                 may have voted, so it must not rejoin with an empty log. Restore its newest data, or remove node \
                 {me} from its Region and add a node with another id"
            ));
            return true;
        }
        // Whoever gave it a vote is among a majority.
        let voters = answers.iter().map(BTreeSet::len).max().unwrap_or(0);
        if answers.len() <= voters / 2 {
            return false;
        }
        let store = self.store.clone();
        if let Err(error) = self.world.blocking.run(move || begin(&store)).await {
            tracing::warn!(%error, "cannot record that this node is new, and not a voter that lost its data");
            return false;
        }
        self.newcomer.store(false, Ordering::Release);
        true
    }

    /// Asks until it is settled.
    pub(crate) async fn ask_until_settled(&self, mut closing: watch::Receiver<bool>) {
        let asking = async {
            while !self.ask_for_vote().await {
                tokio::time::sleep(ASK_PAUSE).await;
            }
        };
        tokio::select! {
            _ = closing.wait_for(|closing| *closing) => {}
            () = asking => {}
        }
    }
}
