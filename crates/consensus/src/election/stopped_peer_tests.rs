//! Tests of a leader whose followers have stopped themselves, and therefore fail every RPC.

use std::collections::{BTreeMap, BTreeSet};

use crate::test_node::{config, start, world};
use crate::{Group, GroupConfig};

/// Starts three nodes, and returns the leader and its followers.
async fn start_three() -> (Group, Vec<Group>) {
    let world = world();
    let peers = BTreeMap::from_iter((1..=3).flat_map(|node| config(node).peers));
    let mut groups = Vec::new();
    for &node in peers.keys() {
        groups.push(start(&world, GroupConfig { peers: peers.clone(), ..config(node) }).await);
    }

    for group in &groups {
        group.ready().await.unwrap();
    }
    let leader = groups.iter().position(Group::is_leader).unwrap();
    (groups.remove(leader), groups)
}

/// Catches a leader that takes its followers' errors for proof that they can elect a successor, or have voted for one.
#[tokio::test(start_paused = true)]
async fn stopped_followers_are_neither_successors_nor_rivals() {
    let (leader, followers) = start_three().await;
    let nodes = BTreeSet::from_iter(followers.iter().map(Group::node));
    assert_eq!(leader.inner.ask_for_quorum().await.as_ref(), Some(&nodes));

    for follower in &followers {
        follower.inner.stop("the disk is full".to_owned());
    }
    assert_eq!(leader.inner.ask_for_quorum().await, None);
    assert!(!leader.inner.is_rejected_by_a_voter().await);
}

/// Catches a leadership check that fails at one follower's error, although the other follower completes a quorum.
#[tokio::test(start_paused = true)]
async fn a_stopped_follower_does_not_deny_a_leadership_check() {
    for stopped in 0..2 {
        let (leader, followers) = start_three().await;
        followers[stopped].inner.stop("the disk is full".to_owned());
        assert!(leader.inner.confirm_leadership(leader.status().term).await, "follower {stopped} has stopped");
    }
}
