//! The faults of the seeds that concentrate on something other than a pattern of faults.

use keyrum_types::NodeId;

use super::{FAILOVER_MS, FROM_MS, Schedule};
use crate::scenario::FaultKind::{self, *};
use crate::scenario::{Event, NodeChoice};
use crate::state_checks::readiness;
use crate::swarm::focus::Situation;
use crate::swarm::kinds::BETWEEN_REGIONS;

/// The faults after which every node still has its data, and keeps its identity.
const HARMLESS: [FaultKind; 7] = [Crash, Crash, Isolate, OneWay, Stall, SlowDisk, Slow];

impl Schedule {
    /// Makes nodes fall behind, and usually replaces the leader, which is when reads are most likely to be stale.
    pub(super) fn add_lagging_nodes(&mut self) {
        const FAILOVERS_PERCENT: u64 = 60;

        self.begin("contention", 4_600);
        let lag = self.rng.pick(&[Slow, Slow, SlowDisk, Reorder, Lose]);
        self.add_stream(lag, 2_500);

        if self.rng.percent(FAILOVERS_PERCENT) {
            let restarts_voter = self.rng.percent(50);
            for at_ms in self.episodes(2_300) {
                self.add_quick_failover(at_ms, restarts_voter);
            }
        } else {
            let failure = self.rng.pick(&[Blackout, Blackout, Crash, Stall, Repeat, Repeat]);
            self.add_stream(failure, 2_000);
        }
    }

    /// Isolates a leader with a slow clock while a follower already campaigns, so that the two leaders almost overlap.
    fn add_quick_failover(&mut self, at_ms: u64, restarts_voter: bool) {
        let region = self.cluster.regions[0];
        let slow_clock = self.fault(ClockRate, region).on(NodeChoice::Leader);
        self.add(at_ms, slow_clock.lasting(2_000));
        self.cut_leader_from(NodeChoice::Follower(2), at_ms, 2_000);

        let isolation = self.fault(Isolate, region).on(NodeChoice::Leader);
        self.add(at_ms + 800, isolation.lasting(1_200));
        if restarts_voter {
            let restart = self.fault(Crash, region).on(NodeChoice::FOLLOWER);
            self.add(at_ms + 800, restart.lasting(10));
        }
    }

    fn cut_leader_from(&mut self, follower: NodeChoice, at_ms: u64, for_ms: u64) {
        let region = self.cluster.regions[0];
        let cut = self.fault(CutPair, region).on(NodeChoice::Leader).towards(format!("{region}/{follower}"));
        self.add(at_ms, cut.lasting(for_ms));
    }

    /// Takes a Region's quorum away, twice, for longer than a node waits for a write. The writes in flight may commit
    /// afterwards, or be lost.
    pub(super) fn add_outages(&mut self) {
        const SPARE_LEADER_PERCENT: u64 = 50;
        const BLACKOUT_PERCENT: u64 = 40;

        // A courier waits that long only once its timeout has grown.
        let least_ms = if self.cluster.is_multi_region() { 12_000 } else { 5_000 };
        self.begin("outages", 2 * (least_ms + 3_000));
        for at_ms in self.episodes(least_ms + 3_000) {
            let region = self.rng.pick(self.cluster.regions);
            let for_ms = least_ms + self.rng.below(1_000);
            let mut victims = self.cluster.roles();
            victims.remove(if self.rng.percent(SPARE_LEADER_PERCENT) { 0 } else { self.rng.index(victims.len()) });

            // The leader comes last, because its crash changes the meaning of the other roles. It keeps accepting
            // writes only if its followers' disks hang.
            for node in victims.into_iter().rev() {
                let kind = self.rng.pick(&[Crash, Isolate, HungDisk, HungDisk, HungDisk]);
                let fault = self.fault(kind, region).on(node);
                self.add(at_ms, fault.lasting(for_ms));
            }
            if self.rng.percent(BLACKOUT_PERCENT) {
                let blackout = self.fault(Blackout, region);
                self.add(at_ms + for_ms - 100, blackout.lasting(200));
            }
        }
    }

    /// Adds a few faults, so that a procedure finds a cluster with a past.
    pub(super) fn add_prelude(&mut self) {
        self.begin("short", 2_000);
        // Only a crash is certain to take effect in so short a time.
        let region = self.rng.pick(self.cluster.regions);
        let crash = self.fault(Crash, region);
        self.add(FROM_MS, crash);

        let kind = if self.cluster.is_multi_region() { self.rng.pick(&[Sever, Sever, Distant, Crash]) } else { Crash };
        self.add_stream(kind, 1_500);
    }

    /// Restarts each node, among other faults. Its last restart upgrades it, and leaves time to raise the level.
    pub(super) fn add_rolling_upgrade(&mut self, restarts: u64) {
        self.begin("rolling upgrade", 8_000 + 1_500 * (restarts - 1));
        for region in self.cluster.regions {
            for node in 1..=self.cluster.nodes {
                self.add_restarts(region, node, restarts, 5_000);
            }
        }

        let kind =
            if self.cluster.is_multi_region() { self.rng.pick(&BETWEEN_REGIONS) } else { self.rng.pick(&HARMLESS) };
        self.add_stream(kind, 3_000);
    }

    /// Keeps one node of each Region away until the others have upgraded, and a leader among them has given up asking for
    /// its feature level. The node then has time to catch up with its old release, and is upgraded last.
    pub(super) fn add_upgrade_with_straggler(&mut self, restarts: u64) {
        let away_ms = 7_000 + 1_500 * (restarts - 1);
        self.begin("rolling upgrade with a straggler", away_ms + 2 * FAILOVER_MS);
        for region in self.cluster.regions {
            let straggler = self.rng.between(1, self.cluster.nodes);
            // A crash would upgrade a node that has only one restart.
            let kind = if restarts > 1 { Crash } else { Isolate };
            let absence = self.fault(kind, region).on(NodeChoice::Number(straggler));
            self.add(FROM_MS, absence.lasting(away_ms));

            for node in (1..=self.cluster.nodes).filter(|node| *node != straggler) {
                self.add_restarts(region, node, restarts, 2_000);
            }

            let upgrade = self.fault(Crash, region).on(NodeChoice::Number(straggler));
            self.add(FROM_MS + away_ms + FAILOVER_MS, upgrade.lasting(20));
        }

        if self.cluster.is_multi_region() {
            let kind = self.rng.pick(&BETWEEN_REGIONS);
            self.add_stream(kind, 3_000);
        }
    }

    /// Restarts a node at least 1.5 s apart, for the first time within `within_ms`.
    fn add_restarts(&mut self, region: &str, node: NodeId, restarts: u64, within_ms: u64) {
        let mut times_ms = Vec::from_iter((0..restarts).map(|_| FROM_MS + self.rng.below(within_ms)));
        times_ms.sort_unstable();
        for (earlier_restarts, at_ms) in (0..).zip(times_ms) {
            let restart = self.fault(Crash, region).on(NodeChoice::Number(node));
            let for_ms = restart.for_ms.min(1_000);
            self.add(at_ms + 1_500 * earlier_restarts, restart.lasting(for_ms));
        }
    }

    /// Gives one node an old or an empty disk. A leader must be there when it starts, to notice what it has forgotten.
    pub(super) fn add_forgetful_disk(&mut self) {
        const ON_LEADER_PERCENT: u64 = 40;

        self.begin("one disk forgets", 5_000);
        let kind = self.rng.pick(&[OldDisk, LostDisk]);
        let fault = self.fault(kind, self.cluster.regions[0]);
        let fault = if kind == LostDisk && self.rng.percent(ON_LEADER_PERCENT) {
            fault.on(NodeChoice::Leader).lasting(FAILOVER_MS + 1_000)
        } else {
            fault.on(NodeChoice::FOLLOWER).lasting(self.rng.between(300, 2_500))
        };

        let at_ms = FROM_MS + self.rng.below(1_000);
        self.add(at_ms, fault);
    }

    /// Lets the certificates expire. Open connections outlive that, so another fault makes the nodes open new ones.
    pub(super) fn add_expiry(&mut self) {
        const NEW_MEMBER_PERCENT: u64 = 30;
        const CLOCK_BEHIND_PERCENT: u64 = 50;

        self.begin("certificates expire", 7_000);
        let region = self.cluster.regions[0];
        if self.rng.percent(NEW_MEMBER_PERCENT) {
            let addition = self.fault(MemberAdded, region);
            let at_ms = FROM_MS + self.rng.below(2_000);
            self.add(at_ms, addition);
        }

        // A certificate ends at a whole second.
        let expiry = self.fault(CertificatesEnd, region).lasting(self.rng.between(500, 3_000));
        self.add(FROM_MS + 1_000, expiry);
        let kind = self.rng.pick(&[Crash, Crash, Isolate, HalfOpen]);
        self.add_stream(kind, 3_000);

        // A node replaces its connections only if it gets a new certificate while it takes the old one for valid.
        if self.rng.percent(CLOCK_BEHIND_PERCENT) {
            let behind = self.fault(ClockOff, region).with("--by", "-5s");
            self.add(FROM_MS, behind.lasting(6_000));
        }
    }

    fn add_member_during_absence(&mut self) {
        self.add_absence(FROM_MS, 3_000);
        let addition = self.fault(MemberAdded, self.cluster.regions[0]);
        self.add(FROM_MS + 200, addition);
    }

    /// Adds two members, and separates the leader from the other voters as soon as each is a learner. The first learner
    /// stays with the leader, which must not count it toward a quorum. The second is on the side of the other voters.
    fn add_partitioned_learners(&mut self) {
        self.begin("partitioned learners", 4 * FAILOVER_MS);
        let region = self.cluster.regions[0];

        // A follower's role could select the learner, so name all voters. The leader's cut from itself is skipped.
        let cut = self.fault(CutPair, region).without("--direction");
        let from_voters = (1..=self.cluster.nodes).map(|voter| cut.clone().towards(format!("{region}/{voter}")));
        let partitions = [from_voters.collect(), vec![self.fault(Isolate, region)]];

        for (at_ms, partition) in self.episodes(2 * FAILOVER_MS).into_iter().zip(partitions) {
            for fault in partition {
                self.add(at_ms, fault.on(NodeChoice::Leader).when(Event::LearnerAdded).lasting(FAILOVER_MS));
            }
            let addition = self.fault(MemberAdded, region);
            self.add(at_ms + 200, addition);
        }
    }

    /// Gives the link from the first Region to each other Region a latency of its own.
    fn add_distant_first_region(&mut self) {
        self.begin("deployments", 12_000);
        let regions = self.cluster.regions;
        for far in &regions[1..] {
            let latency_ms = self.rng.between(30, 150);
            let distance = self.fault(Distant, regions[0]).towards(*far).latency(latency_ms);
            self.add(FROM_MS, distance.lasting(12_000));
        }
    }

    pub(super) fn add_situation(&mut self, situation: Situation) {
        const DAMAGED_SNAPSHOT_PERCENT: u64 = 50;

        let region = self.cluster.regions[0];
        match situation {
            Situation::PowerLosses => {
                self.begin("power losses", 6_000);
                // A power loss waits for a sync. Frequent snapshots let it hit other files than the log.
                self.needs_short_log = self.rng.percent(50);
                for at_ms in self.episodes(750) {
                    let kind = self.rng.pick(&[TornWrites, TornWrites, LostWrites]);
                    let loss = self.fault(kind, region).with("--after-syncs", self.rng.pick(&[0, 0, 1, 2]));
                    self.add(at_ms, loss.lasting(500));
                }
                let kind = self.rng.pick(&[Blackout, Blackout, SlowDisk]);
                self.add_stream(kind, 3_000);
            }

            Situation::DamagedFile => {
                self.begin("damaged file", 6_000);
                let kind = self.rng.pick(&[FilesDeleted, BitRot]);
                let damage = self.fault(kind, region);
                let damage =
                    if self.rng.percent(DAMAGED_SNAPSHOT_PERCENT) { damage.with("--file", "snapshot") } else { damage };
                self.add(FROM_MS + 500, damage);
                // A flipped bit shows when the file is read: for a follower that has fallen behind, or at a restart.
                self.add_absence(FROM_MS + 1_000, 2_000);
                self.add_stream(Crash, 3_000);
            }

            Situation::MembersFromSnapshot => {
                self.begin("members from a snapshot", 4_500);
                self.add_member_during_absence();
            }

            Situation::MissedMembership => {
                self.begin("missed membership", 7_000);
                self.add_member_during_absence();

                let kind = self.rng.pick(&[Isolate, Isolate, Crash]);
                let failure = self.fault(kind, region).on_default_node().when(Event::MembershipChange);
                self.add(FROM_MS + 4_000, failure.lasting(2_000));
                let removal = self.fault(MemberRemoved, region);
                self.add(FROM_MS + 4_200, removal);
            }

            Situation::HalfConnectedLeader => {
                let for_ms = readiness::LIMIT_MS + 1_500;
                self.begin("half-connected leader", for_ms);
                for follower in [2, 3] {
                    self.cut_leader_from(NodeChoice::Follower(follower), FROM_MS, for_ms);
                }
                let kind = self.rng.pick(&[Crash, Isolate]);
                let absence = self.fault(kind, region).on(NodeChoice::Follower(4));
                self.add(FROM_MS, absence.lasting(for_ms));
            }

            Situation::Detours => {
                self.begin("detours", 12_000);
                let regions = self.cluster.regions;
                for (nth, at_ms) in self.episodes(3_000).into_iter().enumerate() {
                    let cut = self.fault(Sever, regions[nth % 3]).towards(regions[(nth + 2) % 3]);
                    self.add(at_ms, cut.lasting(2_600));
                }
            }

            Situation::Deployments => self.add_distant_first_region(),
            Situation::PartitionedLearners => self.add_partitioned_learners(),

            Situation::HungLeader => {
                // A leader waits 15 s for its disk.
                let for_ms = self.rng.between(17_000, 20_000);
                self.begin("hung leader", for_ms);
                let hang = self.fault(HungDisk, region).on(NodeChoice::Leader);
                self.add(FROM_MS, hang.lasting(for_ms));
            }
        }
    }
}
