//! The kinds of faults that swarm seeds draw, and the order in which they take turns.

use std::collections::BTreeSet;

use crate::scenario::FaultKind::{self, *};
use crate::seeded_rng::SeededRng;

/// The kinds that a seed chooses from. It first chooses a row, so that rows with many variants do not dominate.
#[rustfmt::skip]
pub(super) const WITHIN_REGION: [&[FaultKind]; 7] = [
    &[Isolate, Isolate, Isolate, OneWay, CutPair, Minority, Halves, Bridge, Ring, Stall, HalfOpen],
    &[Crash, Crash, Crash, Blackout, Blackout, LostWrites, TornWrites, TornWrites, SyncFails, DiskFull, BitFlip],
    &[SlowDisk, SlowDisk, Slow, HungDisk, FilesDeleted, FilesDeleted, BitRot, SecondStart],
    &[Lose, Repeat, Repeat, Reorder, Reorder, Bandwidth, CutClient],
    &[ClockOff, ClockOff, ClockJump, ClockDrift, ClockRate, TimePasses, Away],
    &[MemberAdded, MemberAdded, SnapshotNow, PurgeNow, DomainKeyTurns],
    &[Answer, Outage, Lag, Lag, Hold, Hold],
];
pub(super) const BETWEEN_REGIONS: [FaultKind; 6] = [Sever, Sever, Sever, CutCourier, Delay, Distant];

/// Returns the kind that has this turn. Each pass through the kinds has another order, so that a kind meets all others.
pub(super) fn in_turn(turn: u64) -> FaultKind {
    let distinct = BTreeSet::from_iter(WITHIN_REGION.concat().into_iter().chain(BETWEEN_REGIONS));
    let mut kinds = Vec::from_iter(distinct);
    let count = kinds.len() as u64;

    let mut rng = SeededRng::new(turn / count, "fault turns");
    kinds.sort_by_cached_key(|_| rng.number());
    kinds[(turn % count) as usize]
}
