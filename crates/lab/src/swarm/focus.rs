//! Chooses what a swarm seed concentrates on, and a cluster that suits it.

use keyrum_types::NodeId;

use super::cluster::Cluster;
use super::kinds;
use crate::scenario::{Disaster, FaultKind, REGIONS};
use crate::seeded_rng::SeededRng;

/// What a seed concentrates on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Focus {
    /// A pattern of faults, and the two kinds that have their turn.
    Faults([FaultKind; 2]),
    /// Many clients on one key, which notice a read that is stale by milliseconds.
    Contention,
    /// The comparisons with reference models after a short time with faults, on this many Regions and nodes in each.
    Conformance((usize, NodeId)),
    /// A leader gives way, and its slow fault ends at this stage just as other nodes fail. The reference models follow.
    GivingWay(Stage),
    /// Outages that last longer than a write may take, so that its outcome is unknown.
    Outages,
    /// An operator's procedure, after a short time with faults.
    Procedure(Disaster),
    /// A rolling upgrade, which raises the feature level. A node may first restart with its old release. A
    /// *straggler* is away while all other nodes of its Region upgrade, and returns with its old release.
    Upgrade { restarts_before: u64, has_straggler: bool },
    /// A disk that forgets what it has synced. Raft tolerates that only without another fault.
    ForgetfulDisk,
    /// Certificates that expire. They need TLS, whose bytes no seed controls, so few other faults go with them.
    Certificates,
    /// A situation that takes several faults in the right order.
    Situation(Situation),
    /// Slow faults that last for a whole liveness phase.
    Slowness(Slowness),
}

/// How far a leader has got with giving way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Its commits are late, and it may be looking for another quorum.
    Probing,
    /// It has just stopped sending entries.
    Decided,
    /// Its last entries arrive, and its heartbeats stop.
    FallingSilent,
    /// The others hold an election, or have a new leader while it still abstains.
    Abstaining,
}

/// These take turns.
const STAGES: [Stage; 5] =
    [Stage::Decided, Stage::Abstaining, Stage::FallingSilent, Stage::Probing, Stage::FallingSilent];

/// Which part of a Region is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Slowness {
    /// The leader, whose heartbeats only just return in time.
    Leader,
    /// One follower, which cannot keep up with the writes.
    Follower,
    /// The leader's way to a quorum, so that it commits little or nothing.
    Commits,
    /// Any minority, to any degree, and the other nodes as far as the manual supports it.
    Anywhere,
    /// As for `Commits`, and the successors are down until the leader's silence has run out. The slow faults may end then.
    NoSuccessor { heals: bool },
}

/// These take turns.
const SLOWNESS_KINDS: [Slowness; 3] = [Slowness::Leader, Slowness::Follower, Slowness::Commits];

/// What the patterns of faults reach too rarely by chance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Situation {
    /// Nodes lose power again and again, while they write.
    PowerLosses,
    /// A file is damaged under a running node.
    DamagedFile,
    /// A follower misses a change of the members, and the leader fails during the next.
    MissedMembership,
    /// A follower misses the last change of the members, and learns of it only from a snapshot.
    MembersFromSnapshot,
    /// The leader's disk hangs until the leader gives up.
    HungLeader,
    /// The leader of five nodes reaches only one, which the others need for an election.
    HalfConnectedLeader,
    /// One link between three Regions is cut at a time, so news overtakes older news through the third Region.
    Detours,
    /// A partition begins while a node is a learner, once on the leader's side and once on the other.
    PartitionedLearners,
    /// Keys get two replicas at once while identities change, over slow links on which their messages queue up.
    Deployments,
}

/// The situations take turns. Their number has no factor in common with the other periods.
#[rustfmt::skip]
const SITUATIONS: [Situation; 11] = {
    use Situation::*;
    [
        HungLeader, Detours, HalfConnectedLeader, PowerLosses, DamagedFile, MissedMembership,
        Detours, PowerLosses, HalfConnectedLeader, DamagedFile, MissedMembership,
    ]
};

/// The number of seeds after which the focuses repeat. It is odd, so that the seeds of a focus are even and odd in turn.
const PERIOD: u64 = 27;

/// The seeds of a period whose focus is a pattern of faults.
const FAULT_SLOTS: [u64; 6] = [3, 7, 14, 21, 22, 25];

/// The procedures take turns too. A log loss has the most ways to go wrong.
const PROCEDURES: [Disaster; 6] = [
    Disaster::LogLoss,
    Disaster::ClusterLoss,
    Disaster::RegionLoss,
    Disaster::LogLoss,
    Disaster::RegionAddition,
    Disaster::RegionRemoval,
];

/// The seeds of a period that run the reference models.
const MODEL_SLOTS: [u64; 5] = [1, 6, 10, 15, 19];

/// The Regions, and the nodes in each, on which the reference models run in turn. A follower can lag only among three
/// nodes, and several Regions of three nodes cost twice as much as the other clusters.
const MODEL_CLUSTERS: [(usize, NodeId); 12] =
    [(1, 3), (2, 1), (1, 3), (3, 1), (1, 3), (2, 1), (1, 3), (2, 3), (1, 3), (2, 1), (1, 3), (3, 1)];

/// The weights of the clusters for a pattern of faults.
#[rustfmt::skip]
const FAULT_CLUSTER_WEIGHTS: &[((usize, NodeId), u64)] = &[
    ((1, 1), 2), ((1, 2), 1), ((1, 3), 35), ((1, 4), 5), ((1, 5), 11),
    ((2, 1), 17), ((2, 2), 2), ((2, 3), 2), ((2, 4), 1),
    ((3, 1), 28), ((3, 2), 1), ((3, 3), 1),
];

/// Draws a cluster that has the nodes and links for these kinds of faults.
fn draw_cluster_for(rng: &mut SeededRng, kinds: [FaultKind; 2]) -> Cluster {
    let clusters = FAULT_CLUSTER_WEIGHTS
        .iter()
        .map(|&((regions, nodes), weight)| (Cluster { regions: &REGIONS[..regions], nodes }, weight));
    rng.weighted(&Vec::from_iter(clusters.filter(|(cluster, _)| kinds.iter().all(|kind| cluster.supports(*kind)))))
}

/// Returns how many earlier seeds were in one of these slots of their period, if this seed is.
fn turn_among(slots: &[u64], seed: u64) -> Option<u64> {
    let position = slots.iter().position(|slot| *slot == seed % PERIOD)?;
    Some(seed / PERIOD * slots.len() as u64 + position as u64)
}

impl Focus {
    pub(super) fn is_conformance(self) -> bool {
        matches!(self, Self::Conformance(_) | Self::GivingWay(_))
    }

    pub(super) fn of(seed: u64) -> Self {
        if let Some(turn) = turn_among(&MODEL_SLOTS, seed) {
            // Half of the models on one Region follow a leader that gives way, instead of a few short faults.
            if turn.is_multiple_of(4) {
                return Self::GivingWay(STAGES[turn as usize / 4 % STAGES.len()]);
            }
            return Self::Conformance(MODEL_CLUSTERS[turn as usize % MODEL_CLUSTERS.len()]);
        }
        match seed % PERIOD {
            20 => Self::Situation(Situation::Deployments),
            24 => Self::Slowness(SLOWNESS_KINDS[(seed / PERIOD % 3) as usize]),
            2 | 11 => Self::Contention,
            // Every ninth seed, so that the quotient counts them.
            8 | 17 | 26 => Self::Procedure(PROCEDURES[(seed / 9 % 6) as usize]),
            0 | 9 | 18 => Self::Situation(SITUATIONS[(seed / 9 % 11) as usize]),
            16 if (seed / PERIOD).is_multiple_of(2) => Self::Situation(Situation::PartitionedLearners),
            16 => Self::Slowness(Slowness::Anywhere),
            4 => Self::Outages,
            5 => {
                Self::Upgrade { restarts_before: seed / PERIOD % 2, has_straggler: !(seed / PERIOD).is_multiple_of(3) }
            }
            12 => Self::Situation(Situation::MembersFromSnapshot),
            13 if seed / PERIOD % 3 == 1 => Self::Slowness(Slowness::NoSuccessor { heals: true }),
            13 => Self::ForgetfulDisk,
            23 if seed / PERIOD % 3 == 2 => Self::Slowness(Slowness::NoSuccessor { heals: false }),
            23 => Self::Certificates,
            _ => {
                let earlier_seeds = turn_among(&FAULT_SLOTS, seed).expect("every slot has a focus");
                Self::Faults([0, 1].map(|nth| kinds::in_turn(2 * earlier_seeds + nth)))
            }
        }
    }

    pub(super) fn draw_cluster(self, rng: &mut SeededRng) -> Cluster {
        // Each pair is the number of Regions, and of nodes in each.
        let (regions, nodes) = match self {
            Self::Faults(in_turn) => return draw_cluster_for(rng, in_turn),
            Self::Conformance(in_turn) => in_turn,
            Self::GivingWay(_) => rng.pick(&[(1, 3), (1, 3), (1, 3), (1, 5)]),
            Self::Outages => rng.pick(&[(1, 3), (2, 2), (2, 2)]),
            Self::Situation(Situation::HalfConnectedLeader) => (1, 5),
            Self::Situation(Situation::Detours | Situation::Deployments) => (3, 1),
            Self::Slowness(Slowness::Leader | Slowness::Commits) => rng.pick(&[(1, 3), (1, 5)]),
            Self::Slowness(Slowness::Follower | Slowness::NoSuccessor { heals: true }) => (1, 3),
            // The narrow link of three nodes soon loses heartbeats too, so that its leader need not give way again.
            Self::Slowness(Slowness::NoSuccessor { heals: false }) => (1, 5),
            Self::Slowness(Slowness::Anywhere) => rng.pick(&[(1, 3), (1, 3), (1, 5), (2, 3)]),
            Self::Contention | Self::ForgetfulDisk | Self::Certificates | Self::Situation(_) => (1, 3),
            // The other nodes must be a quorum.
            Self::Upgrade { has_straggler: true, .. } => rng.pick(&[(1, 3), (1, 3), (2, 3)]),
            Self::Upgrade { .. } => rng.pick(&[(1, 3), (1, 3), (2, 1), (3, 1), (2, 3)]),
            // A log is lost only if a quorum can commit without the node that survives.
            Self::Procedure(Disaster::LogLoss) => rng.pick(&[(2, 3), (2, 3), (2, 3), (3, 3)]),
            Self::Procedure(Disaster::ClusterLoss) => rng.pick(&[(1, 3), (2, 1), (3, 1), (2, 2)]),
            Self::Procedure(Disaster::RegionAddition) => rng.pick(&[(1, 1), (2, 1), (2, 1), (1, 3)]),
            Self::Procedure(Disaster::RegionLoss | Disaster::RegionRemoval) => {
                rng.pick(&[(2, 1), (3, 1), (3, 1), (3, 1), (3, 1), (2, 2)])
            }
        };
        Cluster { regions: &REGIONS[..regions], nodes }
    }
}
