//! Tests of races between membership changes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::FutureExt;
use keyrum_runtime::World;
use keyrum_types::NodeId;
use openraft::{EntryPayload, RaftState};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::raft::types::{Membership, Peer, TypeConfig};
use crate::test_node::{self, config, world};
use crate::{Group, GroupConfig, ReadMode, Voters};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts node 1 as the only voter of a new group, or another node that waits to be added.
async fn start(world: &World, node: NodeId) -> Group {
    test_node::start(world, GroupConfig { bootstrap: node == 1, ..config(node) }).await
}

/// Catches a promotion that rejects a new learner as "not a member" because openraft's metrics do not show it yet.
///
/// openraft publishes its metrics after it has handled all queued requests. On one thread, the test queues the addition
/// and then a callback, so the callback starts the promotion between the addition and the next publication.
#[tokio::test(start_paused = true)]
async fn a_learner_is_promoted_before_the_metrics_show_it() {
    let world = world();
    let leader = start(&world, 1).await;
    let learner = start(&world, 2).await;
    leader.ready().await.unwrap();
    // A leader accepts membership changes only once it has committed an entry.
    leader.read(ReadMode::Linearizable).await.unwrap();

    // Poll the addition once, which only queues it in openraft.
    let peer = Peer { addr: learner.peer_addr().to_string() };
    let blocking = false;
    let mut adding = Box::pin(leader.inner.raft.add_learner(2, peer, blocking).map(|added| added.is_ok()));
    assert_eq!(adding.as_mut().now_or_never(), None);

    // Queue a callback behind it, which records the learners and polls the promotion once.
    let group = leader.clone();
    let (sender, receiver) = oneshot::channel();
    let promote = move |state: &RaftState<TypeConfig>| {
        let membership = state.membership_state.effective().membership();
        let learners_in_state: Vec<_> = membership.non_write_voter_ids().collect();
        let learners_in_metrics = group.status().learners;
        let mut promoting = Box::pin(async move { group.promote(2, None).await });
        let first_poll = promoting.as_mut().now_or_never();
        drop(sender.send((learners_in_state, learners_in_metrics, first_poll, promoting)));
    };
    leader.inner.raft.external_request(promote).await.unwrap();

    let (learners_in_state, learners_in_metrics, first_poll, promoting) = receiver.await.unwrap();
    assert_eq!(
        (learners_in_state, learners_in_metrics),
        (vec![2], vec![]),
        "the promotion did not start between the addition and the metrics update"
    );

    // The promotion waits instead of failing at once, and both changes then succeed.
    assert_eq!(first_poll, None);
    assert!(timeout(TIMEOUT, adding).await.unwrap());
    assert_eq!(timeout(TIMEOUT, promoting).await.unwrap(), Ok(()));
    let voters = |state: &RaftState<TypeConfig>| Vec::from_iter(state.membership_state.effective().voter_ids());
    assert_eq!(leader.inner.raft.with_raft_state(voters).await, Ok(vec![1, 2]));

    learner.shutdown_without_handover().await;
    leader.shutdown_without_handover().await;
}

/// Catches a joint configuration that outlives the leader who wrote it, and one that the status shows as one set.
#[tokio::test(start_paused = true)]
async fn a_new_leader_finishes_an_interrupted_removal() {
    let world = world();
    let groups = [start(&world, 1).await, start(&world, 2).await, start(&world, 3).await];
    let [leader, followers @ ..] = &groups;
    let addr = |group: &Group| group.peer_addr().to_string();
    for group in followers {
        leader.add_learner(group.node(), addr(group), None).await.unwrap();
        leader.promote(group.node(), None).await.unwrap();
    }

    // End the leader's own tasks, so that it writes only the first entry of its removal.
    leader.inner.shutdown.close();
    let nodes = groups.iter().map(|group| (group.node(), Peer { addr: addr(group) }));
    let sets = vec![[1, 2, 3].into(), [2, 3].into()];
    let joint = Membership::new(sets, BTreeMap::from_iter(nodes)).unwrap();
    let raft = &leader.inner.raft;
    raft.append_membership(joint.clone(), EntryPayload::Blank, []).await.unwrap();
    assert_eq!(leader.status().voter_sets, Voters::of(&joint));
    leader.crash().await;

    for group in followers {
        let wait = group.inner.raft.wait(Some(TIMEOUT));
        wait.voter_ids([2, 3], "the removal finishes").await.unwrap();
        assert_eq!(group.status().voter_sets, Voters::from_iter([2, 3]));
        assert_eq!(group.members(), [2, 3].into());
    }
}
