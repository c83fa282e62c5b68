//! Pins the serialized bytes of Raft's types. Integers are varints, a list or string starts with its length, and an
//! `Option` or an enum starts with a tag byte.

use super::*;

const FORMAT_VERSION: u8 = 1;
/// The tags of an `Option`.
const NONE: u8 = 0;
const SOME: u8 = 1;
const FALSE: u8 = 0;
/// The tags of a `Result`.
const OK: u8 = 0;
const ERR: u8 = 1;

/// Asserts that `value` encodes to the released bytes, after the format version, and that those bytes round-trip.
#[track_caller]
fn check<T: Format>(value: T, released: &[&[u8]]) {
    let released = [&[FORMAT_VERSION][..], &released.concat()].concat();
    assert_eq!(encode(&value), released);
    assert_eq!(encode(&decode::<T>(&released).unwrap()), released);
}

/// Catches a layout that differs from the bytes that released versions store and send.
#[test]
fn layouts_match_the_released_bytes() {
    /// Term 7, node 2, committed.
    const VOTE: &[u8] = &[7, 2, 1];
    /// Term 6, node 3, index 300 (the marker 251, then a little-endian `u16`).
    const ID: &[u8] = &[6, 3, 251, 44, 1];
    /// The two voter sets {4} and {5}, then the two nodes with their addresses.
    const MEMBERS: &[u8] = &[2, 1, 4, 1, 5, 2, 4, 1, b'a', 5, 1, b'b'];
    let vote = Vote::new_committed(7, 2);
    let log_id = LogId::new(Vote::new(6, 3).leader_id, 300);
    let id = Some(log_id);
    let peer = |addr: &str| Peer { addr: addr.into() };
    let nodes = BTreeMap::from([(4, peer("a")), (5, peer("b"))]);
    let members = Membership::new(vec![[4].into(), [5].into()], nodes).unwrap();
    let entry = |payload| Entry { log_id, payload };

    // The log's types. A payload starts with its variant's tag, and a proposal continues with its length.
    check(vote, &[VOTE]);
    check(log_id, &[ID]);
    check(entry(Payload::Blank), &[ID, &[0]]);
    check(entry(Payload::Normal(EncodedProposal([8, 9].into()))), &[ID, &[1, 2, 8, 9]]);
    check(entry(Payload::Membership(members.clone())), &[ID, &[2], MEMBERS]);
    // A snapshot's metadata ends with an empty string, the unused snapshot ID.
    let meta = SnapshotMeta { last_log_id: id, last_membership: StoredMembership::new(None, members) };
    check(meta, &[&[SOME], ID, &[NONE], MEMBERS, &[0]]);
    check(SnapshotMeta::default(), &[&[0; 5]]);

    // AppendEntries: the vote, no previous entry, a list of one blank entry, and the commit ID.
    let append = AppendEntriesRequest::<TypeConfig> {
        vote,
        prev_log_id: None,
        entries: vec![entry(Payload::Blank)],
        leader_commit: id,
    };
    check(append, &[VOTE, &[NONE, 1], ID, &[0, SOME], ID]);
    check(AppendResponse::Success, &[&[0]]);
    check(AppendResponse::PartialSuccess(id), &[&[1, SOME], ID]);
    check(AppendResponse::Conflict, &[&[2]]);
    check(AppendResponse::HigherVote(vote), &[&[3], VOTE]);

    // Votes. The request ends with whether it is a leadership transfer.
    check(VoteRequest::<TypeConfig>::new(vote, id), &[VOTE, &[SOME], ID, &[FALSE]]);
    let vote_granted = false;
    check(VoteResponse::<TypeConfig>::new(vote, id, vote_granted), &[VOTE, &[FALSE, SOME], ID]);
    check(SnapshotResponse::<TypeConfig>::new(vote), &[VOTE]);

    // A leadership transfer to node 9.
    check(TransferLeaderRequest::<TypeConfig>::new(vote, 9, id), &[VOTE, &[9, SOME], ID]);
    type Transferred = TransferLeaderResponse<TypeConfig>;
    check(Transferred::Ok(()), &[&[OK]]);
    let changed = TransferLeaderError::VoteChanged { expected: vote, actual: Vote::new(8, 1) };
    check(Transferred::Err(changed), &[&[ERR, 0], VOTE, &[8, 1, FALSE]]);
    let behind = TransferLeaderError::LogNotFlushed { expected: id, actual: None };
    check(Transferred::Err(behind), &[&[ERR, 1, SOME], ID, &[NONE]]);
}

/// Catches a vote request that loses the leader who authorized it, so that followers would wait out their lease.
#[test]
fn a_transfer_keeps_its_leader() {
    let leader = Vote::new_committed(7, 2);
    let request = VoteRequest::<TypeConfig> {
        vote: Vote::new(8, 1),
        last_log_id: Some(LogId::new(leader.leader_id, 9)),
        leadership_transfer_from: Some(leader),
    };
    check(request.clone(), &[&[8, 1, FALSE, SOME, 7, 2, 9, 1]]);
    assert_eq!(request, decode(&encode(&request)).unwrap());
}
