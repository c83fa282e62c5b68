//! Tests of one follower, with the test in the role of its peers.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use keyrum_peers::{CallError, RpcKind};
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use tokio::time::{Instant, sleep, timeout};

use crate::raft::format::{AppendResponse, Format};
use crate::raft::types::{Entry, LogId, TypeConfig, Vote};
use crate::test_node::{config, start, world};
use crate::{Group, GroupConfig, Timing};

/// The ID of the node under test.
const NODE: u64 = 1;
/// The timeout of every RPC and wait in these tests.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a node without peers. The node's peer directory gets the node's own address, so that the test can send it
/// RPCs.
async fn follower(timing: Timing) -> Group {
    let config = GroupConfig { peers: BTreeMap::new(), bootstrap: false, timing, ..config(NODE) };
    let group = start(&world(), config).await;
    group.inner.directory.learn_addr(NODE, &group.peer_addr().to_string());
    group
}

/// Sends a Raft RPC to the node, as a peer would.
async fn call<A: Format>(group: &Group, kind: RpcKind, request: impl Format) -> Result<A, CallError> {
    let peer = group.inner.directory.request_client(NODE);
    let response = peer.call(kind, &request.to_layout(), TIMEOUT).await?;
    Ok(A::from_layout(response).unwrap())
}

/// Sends the committed entries 0 and 1, as written by the node `leader` in `term`.
async fn append(group: &Group, term: u64, leader: u64) -> Result<AppendResponse, CallError> {
    let vote = Vote::new_committed(term, leader);
    let ids = [0, 1].map(|index| LogId::new(vote.leader_id, index));
    let request = AppendEntriesRequest::<TypeConfig> {
        vote,
        prev_log_id: None,
        entries: ids.map(Entry::new_blank).into(),
        leader_commit: Some(ids[1]),
    };
    call(group, RpcKind::Append, request).await
}

/// Catches a late append from an earlier leader of the same term that is mistaken for data loss, and a real divergence
/// within one term that is missed or can be cleared. openraft allows several leaders in one term, and orders them by
/// node ID.
#[tokio::test(start_paused = true)]
async fn leaders_of_one_term_are_ordered_by_node() {
    let group = follower(Timing::default()).await;
    let term = 5;
    let (earlier_leader, leader, later_leader) = (2, 3, 4);
    append(&group, term, leader).await.unwrap();
    timeout(TIMEOUT, group.applied().wait_for(|index| *index == 1)).await.unwrap().unwrap();

    // A late append from an earlier leader is merely rejected.
    let late = append(&group, term, earlier_leader).await.unwrap();
    assert_matches!(late, AppendResponse::HigherVote(_));
    assert_eq!(group.inner.shutdown.stop_reason(), None);

    // A later leader has other entries at the committed indexes, so the node stops permanently.
    append(&group, term, later_leader).await.unwrap_err();
    assert!(group.inner.shutdown.stop_reason().unwrap().contains("diverged"));
    assert!(crate::clear_unreliable_marker(&group.inner.store).is_err());
}

/// Catches a follower with a short election timeout that votes while a default leader still serves lease reads.
#[tokio::test(start_paused = true)]
async fn a_short_election_timeout_respects_the_leaders_lease() {
    let election_timeout = Duration::from_millis(100);
    let group = follower(Timing::new(None, Some(election_timeout)).unwrap()).await;
    let (term, leader, candidate) = (5, 3, 2);
    let sent = Instant::now();
    append(&group, term, leader).await.unwrap();
    let last_log_id = LogId::new(Vote::new(term, leader).leader_id, 1);

    // Request a vote for the next term until the follower grants it.
    loop {
        let request = VoteRequest::<TypeConfig>::new(Vote::new(term + 1, candidate), Some(last_log_id));
        let response = call::<VoteResponse<TypeConfig>>(&group, RpcKind::Vote, request).await;
        if response.is_ok_and(|response| response.vote_granted) {
            break;
        }
        assert!(sent.elapsed() < TIMEOUT, "the follower never granted its vote");
        sleep(Duration::from_millis(10)).await;
    }

    assert!(sent.elapsed() > Timing::default().lease());
}
