//! The faults of the seeds that hold slow faults in place, for longer than the checks of a liveness phase wait.

use keyrum_consensus::UNFIT_LEADER_MAX;

use super::{FAILOVER_MS, FROM_MS, Schedule};
use crate::formatting::millis;
use crate::scenario::FaultKind::{self, *};
use crate::scenario::{DrawnFault, Event, NodeChoice, long_tail};
use crate::state_checks::progress::Delays;
use crate::state_checks::{delivery, log_bytes, served};
use crate::swarm::focus::{Slowness, Stage};

/// The longest one-way delay and the slowest sync with which every write must succeed, under the default timeouts.
const DELAY_MS_MAX: u64 = 300;
const SYNC_MS_MAX: u64 = 1_250;

/// For how long the faults last after the checks could first fail.
const MARGIN_MS: u64 = 8_000;

/// The longest first silence of a leader whose followers' connections have closed.
const SILENCE_MS_MAX: u64 = 15_000;

/// Among five nodes, the follower that a stalled leader's quorum needs, and that cannot store entries in time.
const NEEDED_FOLLOWER: NodeChoice = NodeChoice::Follower(3);

/// The faults of a liveness phase.
struct Phase {
    faults: Vec<DrawnFault>,
    /// How long the checks wait.
    limit_ms: u64,
    write_bytes: usize,
}

impl Schedule {
    pub(super) fn add_slowness(&mut self, slowness: Slowness) {
        let (pattern, phase) = match slowness {
            Slowness::Leader => ("slow leader", self.slow_leader()),
            Slowness::Follower => ("slow follower", self.slow_follower()),
            Slowness::Commits => ("slow commits", self.slow_commits()),
            Slowness::Anywhere => ("slow anywhere", self.slow_anywhere()),
            Slowness::NoSuccessor { heals } => return self.add_silence_without_successor(heals),
        };
        self.pattern = format!("{pattern}, with a liveness phase from {FROM_MS} ms");
        self.hold_in_place(phase.faults, FROM_MS, phase.limit_ms + MARGIN_MS, phase.write_bytes);
    }

    /// Makes a leader give way. At one stage of that, its slow faults end, and as many nodes fail as the Region tolerates.
    /// They stay away for longer than `served` lets the others go without a leader.
    pub(super) fn add_loss_while_giving_way(&mut self, stage: Stage) {
        const LEADER_FAILS_PERCENT: u64 = 50;

        let Phase { faults, limit_ms, write_bytes } = self.slow_commits();
        let away_ms = served::limit_ms(0) + 1_000;
        self.pattern = format!("loss while giving way, with a liveness phase from {FROM_MS} ms");
        self.hold_in_place(faults, FROM_MS, limit_ms + away_ms, write_bytes);

        // The simulator cannot pause a process, and a stall is the closest fault.
        let kind = self.rng.pick(&[Crash, Stall]);
        let mut victims = self.cluster.roles().split_off(1);
        victims.sort_by_cached_key(|_| self.rng.number());
        victims.truncate(victims.len() / 2);
        // By now, `leader` may name the successor. It comes last, because its crash changes the meaning of the other roles.
        if stage == Stage::Abstaining && self.rng.percent(LEADER_FAILS_PERCENT) {
            victims.pop();
            victims.push(NodeChoice::Leader);
        }

        let after_ms = match stage {
            Stage::Probing => self.rng.between(14_000, 22_000),
            Stage::Decided => 0,
            Stage::FallingSilent => long_tail(&mut self.rng, 200).min(4_000),
            Stage::Abstaining => self.rng.between(3_000, 9_000),
        };
        for (nth, victim) in victims.into_iter().enumerate() {
            let loss = self.slow_fault(kind, victim).healing(nth == 0).lasting(away_ms);
            if stage == Stage::Probing {
                self.add(FROM_MS + after_ms, loss);
            } else {
                let loss = loss.when(Event::LeaderGivesWay).after_event(after_ms);
                self.add(FROM_MS, loss);
            }
        }
    }

    /// Makes a leader give way while its possible successors are down. They return one after another, so that it keeps
    /// leading. It must then serve again, or give way a second time if its slow faults have stayed.
    fn add_silence_without_successor(&mut self, heals: bool) {
        let Phase { mut faults, limit_ms, write_bytes } = self.slow_commits();
        // A slow disk would prolong the probes, and with them the silence.
        if let Some(disk) = faults.iter_mut().find(|fault| fault.kind == SlowDisk) {
            *disk = self.slow_fault(HungDisk, NEEDED_FOLLOWER);
        }
        let gives_way_ms = millis(UNFIT_LEADER_MAX);
        let then_ms = if heals { served::limit_ms(0) } else { limit_ms };
        self.pattern = format!("no successor, with a liveness phase from {FROM_MS} ms");
        self.hold_in_place(faults, FROM_MS, gives_way_ms + SILENCE_MS_MAX + then_ms, write_bytes);

        // The leader reaches the last follower, so that one returns first.
        let successors = self.cluster.roles().split_off(1).into_iter().filter(|node| *node != NEEDED_FOLLOWER);
        for (nth, follower) in (0_u64..).zip(successors.rev()) {
            let crash = self.slow_fault(Crash, follower).without("--unsynced").healing(heals && nth == 0);
            self.add(FROM_MS, crash.when(Event::LeaderGivesWay).lasting(SILENCE_MS_MAX + nth.min(1) * FAILOVER_MS));
        }
    }

    /// Draws a fault of any strength on a node of the first Region. It spares the clients.
    fn slow_fault(&mut self, kind: FaultKind, node: NodeChoice) -> DrawnFault {
        self.fault(kind, self.cluster.regions[0]).on(node).without("--clients")
    }

    fn latency(&mut self, kind: FaultKind, node: NodeChoice, ms: u64) -> DrawnFault {
        self.slow_fault(kind, node).latency(ms)
    }

    fn narrow_link(&mut self, node: NodeChoice, least_kbit: u64) -> DrawnFault {
        let kbit = self.rng.between(least_kbit, least_kbit + 32);
        self.slow_fault(Bandwidth, node).rate(kbit)
    }

    fn slow_leader(&mut self) -> Phase {
        let delay_ms = self.rng.between(DELAY_MS_MAX * 7 / 8, DELAY_MS_MAX);
        Phase {
            faults: vec![self.latency(Slow, NodeChoice::Leader, delay_ms)],
            limit_ms: Delays { round_trip_ms: 2 * delay_ms, sync_ms: 0 }.settling_ms(),
            write_bytes: 0,
        }
    }

    /// Gives a follower a link that carries less than the writes, but on which no append times out.
    fn slow_follower(&mut self) -> Phase {
        self.needs_small_log_limit = true;
        Phase {
            faults: vec![self.narrow_link(NodeChoice::FOLLOWER, 96)],
            limit_ms: log_bytes::LIMIT_MS,
            write_bytes: 8_000,
        }
    }

    /// Gives the leader of three nodes too narrow a link. The leader of five reaches two followers, of which one cannot
    /// store entries in time.
    fn slow_commits(&mut self) -> Phase {
        const HUNG_DISK_PERCENT: u64 = 50;

        let limit_ms = Delays::default().window_ms();
        if self.cluster.nodes == 3 {
            // The backlog needs some seconds to outlast a request.
            let faults = vec![self.narrow_link(NodeChoice::Leader, 32)];
            return Phase { faults, limit_ms: limit_ms + MARGIN_MS, write_bytes: 8_000 };
        }

        let region = self.cluster.regions[0];
        let cut = self.slow_fault(CutPair, NodeChoice::Leader);
        let cuts = [1, 2].map(|nth| cut.clone().towards(format!("{region}/{}", NodeChoice::Follower(nth))));
        let disk = if self.rng.percent(HUNG_DISK_PERCENT) {
            self.slow_fault(HungDisk, NEEDED_FOLLOWER)
        } else {
            let sync_ms = self.rng.between(6_000, 10_000);
            self.latency(SlowDisk, NEEDED_FOLLOWER, sync_ms)
        };
        Phase { faults: [disk].into_iter().chain(cuts).collect(), limit_ms, write_bytes: 0 }
    }

    fn slow_anywhere(&mut self) -> Phase {
        const LEADER_IN_QUORUM_PERCENT: u64 = 50;

        let mut roles = self.cluster.roles();
        roles.rotate_left(usize::from(self.rng.percent(LEADER_IN_QUORUM_PERCENT)));
        let (outsiders, quorum) = roles.split_at((roles.len() - 1) / 2);

        let mut faults = Vec::new();
        for node in outsiders {
            let kind = self.rng.pick(&[Slow, SlowDisk, Lose, Bandwidth]);
            faults.push(self.slow_fault(kind, *node));
        }

        let mut delays = Delays::default();
        match self.rng.below(3) {
            0 => {
                let delay_ms = self.rng.between(DELAY_MS_MAX / 2, DELAY_MS_MAX);
                delays.round_trip_ms = 2 * delay_ms;
                faults.extend(quorum.iter().map(|node| self.latency(Slow, *node, delay_ms)));
            }
            1 => {
                delays.sync_ms = self.rng.between(SYNC_MS_MAX / 2, SYNC_MS_MAX);
                faults.extend(quorum.iter().map(|node| self.latency(SlowDisk, *node, delays.sync_ms)));
            }
            _ => self.needs_small_log_limit = true,
        }

        let delivery_ms = if self.cluster.is_multi_region() { delivery::limit_ms(0) + delays.settling_ms() } else { 0 };
        Phase { faults, limit_ms: delays.window_ms() + delivery_ms, write_bytes: self.rng.pick(&[0, 4_000]) }
    }
}
