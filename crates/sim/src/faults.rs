//! The fault plan: what goes wrong in a run, and when. A seed fixes it before the run starts.

mod describe;

use std::fmt;

use keyrum_lab::checks::served;
use keyrum_lab::dice::Dice;
use keyrum_lab::scenario::{Direction, Event, FaultKind, NodeChoice, Rate, StoreFault};
use keyrum_types::NodeId;

use crate::CLIENT_HOSTS;
use crate::named::Named;
use crate::place;

/// What a power loss does to unsynced writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// They are gone.
    All,
    /// Each meets its own fate: gone, there, torn or damaged.
    Some,
    /// Each is torn or damaged.
    Torn,
    /// They survive: only the process ended.
    None,
}

/// Which links a fault is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Over {
    /// Those between a node and the others of its Region.
    Node(NodeChoice),
    /// Those between the Region and all others.
    Regions,
}

/// Something that goes wrong for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A node ends without warning and starts again afterwards. `quietly`: its peers get no sign,
    /// as when the power goes; otherwise their connections close, as when a process ends.
    Crash {
        node: NodeChoice,
        loss: Loss,
        quietly: bool,
    },
    /// All nodes lose power at once.
    Blackout { loss: Loss },
    /// A sync of the node's disk fails; the node must stop by itself. It loses power and starts
    /// again afterwards.
    SyncFails { node: NodeChoice, after_syncs: u64 },
    /// The node's disk is full; the node must stop by itself or go on without writing. It is
    /// started again afterwards.
    DiskFull { node: NodeChoice },
    /// A node is cut off from the other nodes, and from half of the clients if `with_clients`.
    Isolate {
        node: NodeChoice,
        cut: Direction,
        with_clients: bool,
    },
    /// Two nodes cannot talk to each other; the third can talk to both.
    CutPair { node: NodeChoice, cut: Direction },
    /// What a node and the others send each other arrives only when the fault is over.
    Stall { node: NodeChoice },
    /// Every message to and from a node takes this long, in milliseconds.
    Slow { node: NodeChoice, latency_ms: u64 },
    /// Clients on one host and one node cannot talk to each other.
    CutClient { client: usize, node: NodeChoice },
    /// A node's wall clock is off by this much, in milliseconds.
    ClockOff { node: NodeChoice, by_ms: i64 },
    /// The Region is cut off from another one, or from all others.
    Sever { from: Option<usize>, cut: Direction },
    /// A node is cut off from all nodes of another Region.
    CutCourier {
        node: NodeChoice,
        to: usize,
        cut: Direction,
    },
    /// What the Region and the others send each other arrives only when the fault is over.
    Delay,
    /// Every message between the Region and the others takes this long, in milliseconds.
    Distant { latency_ms: u64 },
    /// Power goes while the node's disk syncs, after so many syncs more: what was not synced is gone.
    LostWrites { node: NodeChoice, after_syncs: u64 },
    /// Power goes while the node's disk syncs: what was not synced is there in part, or damaged.
    TornWrites { node: NodeChoice, after_syncs: u64 },
    /// A bit of what the node's disk has synced flips while the node is down. A node that does not
    /// start for it is replaced by a new one.
    BitFlip { node: NodeChoice },
    /// The node's disk is copied, and at the fault's end the node is started on that copy. One that notices is
    /// replaced by a new one.
    OldDisk { node: NodeChoice },
    /// The node falls and loses all that it has stored. It is replaced by a new one when it does not go on.
    LostDisk { node: NodeChoice },
    /// The node's disk takes this long for everything that waits for it, in milliseconds.
    SlowDisk { node: NodeChoice, ms: u64 },
    /// The Region's nodes fall into two halves that cannot talk to each other; each client sees one.
    Halves,
    /// Less than half of the Region's nodes, `node` among them, is cut off from the others, and from
    /// half of the clients if `with_clients`.
    Minority {
        node: NodeChoice,
        with_clients: bool,
    },
    /// Two halves that cannot talk to each other; one node can talk to both.
    Bridge { node: NodeChoice },
    /// Each node can talk to two others only, as in a circle.
    Ring,
    /// Of a hundred segments so many have to be sent again.
    Lose { over: Over, percent: u64 },
    /// Each link carries at most this rate in each direction.
    Bandwidth { over: Over, rate: Rate },
    /// Of a hundred calls between nodes, and answers, so many come a second time, later.
    Repeat { over: Over, percent: u64 },
    /// Of a hundred so many come after later ones.
    Reorder { over: Over, percent: u64 },
    /// A node's wall clock jumps ahead and back by this much, in milliseconds, time and again.
    ClockJump { node: NodeChoice, by_ms: i64 },
    /// A new node joins the Region.
    MemberAdded,
    /// A node leaves the Region for good.
    MemberRemoved { node: NodeChoice },
    /// The node takes a snapshot now.
    SnapshotNow { node: NodeChoice },
    /// The node forgets the log behind a snapshot now.
    PurgeNow { node: NodeChoice },
    /// No fault: the Region's clock is moved ahead, so that keys are deleted and rotated.
    TimePasses { days: u64 },
    /// No fault: the Region's domain key is rotated, or a version of it destroyed.
    DomainKeyTurns,
    /// What comes only where it is named.
    Named(Named),
    /// What is behind custom key stores does something wrong; how late it answers, if it is that.
    Store { fault: StoreFault, latency_ms: u64 },
}

impl Fault {
    /// The one node that it hits; `None` if it hits several, or none.
    pub(crate) fn node(&self) -> Option<NodeChoice> {
        match *self {
            Self::Minority { .. } => None,
            mut fault => fault.node_mut().copied(),
        }
    }

    /// Returns the setting that selects its node, if it has one.
    pub(crate) fn node_mut(&mut self) -> Option<&mut NodeChoice> {
        match self {
            Self::Crash { node, .. }
            | Self::SyncFails { node, .. }
            | Self::DiskFull { node }
            | Self::Isolate { node, .. }
            | Self::CutPair { node, .. }
            | Self::Stall { node }
            | Self::Slow { node, .. }
            | Self::CutClient { node, .. }
            | Self::ClockOff { node, .. }
            | Self::CutCourier { node, .. }
            | Self::LostWrites { node, .. }
            | Self::TornWrites { node, .. }
            | Self::BitFlip { node }
            | Self::OldDisk { node }
            | Self::LostDisk { node }
            | Self::SlowDisk { node, .. }
            | Self::Minority { node, .. }
            | Self::Bridge { node }
            | Self::ClockJump { node, .. }
            | Self::MemberRemoved { node }
            | Self::SnapshotNow { node }
            | Self::PurgeNow { node } => Some(node),
            Self::Lose { over, .. }
            | Self::Bandwidth { over, .. }
            | Self::Repeat { over, .. }
            | Self::Reorder { over, .. } => match over {
                Over::Node(node) => Some(node),
                Over::Regions => None,
            },
            Self::Blackout { .. }
            | Self::Sever { .. }
            | Self::Delay
            | Self::Distant { .. }
            | Self::Halves
            | Self::Ring
            | Self::MemberAdded
            | Self::TimePasses { .. }
            | Self::DomainKeyTurns
            | Self::Store { .. } => None,
            Self::Named(named) => named.node_mut(),
        }
    }

    /// What a scenario would call it.
    pub(crate) fn kind(&self) -> FaultKind {
        match self {
            Self::Crash { .. } => FaultKind::Crash,
            Self::Blackout { .. } => FaultKind::Blackout,
            Self::SyncFails { .. } => FaultKind::SyncFails,
            Self::DiskFull { .. } => FaultKind::DiskFull,
            Self::Isolate {
                cut: Direction::Both,
                ..
            } => FaultKind::Isolate,
            Self::Isolate { .. } => FaultKind::OneWay,
            Self::CutPair { .. } => FaultKind::CutPair,
            Self::Stall { .. } => FaultKind::Stall,
            Self::Slow { .. } => FaultKind::Slow,
            Self::CutClient { .. } => FaultKind::CutClient,
            Self::ClockOff { .. } => FaultKind::ClockOff,
            Self::Sever { .. } => FaultKind::Sever,
            Self::CutCourier { .. } => FaultKind::CutCourier,
            Self::Delay => FaultKind::Delay,
            Self::Distant { .. } => FaultKind::Distant,
            Self::LostWrites { .. } => FaultKind::LostWrites,
            Self::TornWrites { .. } => FaultKind::TornWrites,
            Self::BitFlip { .. } => FaultKind::BitFlip,
            Self::OldDisk { .. } => FaultKind::OldDisk,
            Self::LostDisk { .. } => FaultKind::LostDisk,
            Self::SlowDisk { .. } => FaultKind::SlowDisk,
            Self::Halves => FaultKind::Halves,
            Self::Minority { .. } => FaultKind::Minority,
            Self::Bridge { .. } => FaultKind::Bridge,
            Self::Ring => FaultKind::Ring,
            Self::Lose { .. } => FaultKind::Lose,
            Self::Bandwidth { .. } => FaultKind::Bandwidth,
            Self::Repeat { .. } => FaultKind::Repeat,
            Self::Reorder { .. } => FaultKind::Reorder,
            Self::ClockJump { .. } => FaultKind::ClockJump,
            Self::MemberAdded => FaultKind::MemberAdded,
            Self::MemberRemoved { .. } => FaultKind::MemberRemoved,
            Self::SnapshotNow { .. } => FaultKind::SnapshotNow,
            Self::PurgeNow { .. } => FaultKind::PurgeNow,
            Self::TimePasses { .. } => FaultKind::TimePasses,
            Self::DomainKeyTurns => FaultKind::DomainKeyTurns,
            Self::Named(named) => FaultKind::Named(named.kind()),
            Self::Store { fault, .. } => FaultKind::Store(*fault),
        }
    }
}

/// A fault with its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Planned {
    /// When it begins, in simulated milliseconds.
    pub(crate) at_ms: u64,
    /// The event that it waits for from then on.
    pub(crate) trigger: Option<Trigger>,
    /// How long it lasts.
    pub(crate) lasts_ms: u64,
    /// The Region it hits, by number.
    pub(crate) region: usize,
    pub(crate) fault: Fault,
    /// Whether the run does not pass unless it takes effect.
    pub(crate) certain: bool,
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (fault, lasts_ms) = (self.fault, self.lasts_ms);
        write!(
            f,
            "at {} ms {fault} for {lasts_ms} ms in {}",
            self.at_ms,
            place::region(self.region)
        )?;
        let Some(trigger) = self.trigger else {
            return Ok(());
        };
        write!(f, ", on {}", trigger.event)?;
        if trigger.any_region {
            f.write_str(" in any Region")?;
        }
        if trigger.hits_event_node && fault.node().is_some() {
            f.write_str(", aimed at the event's node")?;
        }
        Ok(())
    }
}

/// The faults between two times, in order of time. Whatever the seed, each Region's leader crashes once, the
/// first's is cut off once, and Regions are cut off while a move and while a rotation is under way:
/// so no run passes for want of trouble.
pub(crate) fn plan(
    seed: u64,
    (regions, nodes): (usize, NodeId),
    from_ms: u64,
    until_ms: u64,
) -> Vec<Planned> {
    let mut plan = Vec::new();
    for region in 0..regions {
        let purpose = match region {
            0 => "faults".to_owned(),
            other => format!("faults of {}", place::region(other)),
        };
        let mut dice = Dice::new(seed, &purpose);
        let mut certain = vec![Fault::Crash {
            node: NodeChoice::Leader,
            loss: Loss::Some,
            quietly: dice.percent(50),
        }];
        if region == 0 {
            certain.push(Fault::Isolate {
                node: NodeChoice::Leader,
                cut: Direction::Both,
                with_clients: false,
            });
        }
        // Three Regions in trouble at all times would never get to speak to each other.
        let rarer = if regions == 1 { 1 } else { 2 };
        let span = (from_ms, until_ms);
        plan.extend(inside(&mut dice, (region, nodes), certain, rarer, span));
    }
    if regions > 1 {
        let mut dice = Dice::new(seed, "faults between Regions");
        plan.extend(between(&mut dice, (regions, nodes), from_ms, until_ms));
    }
    for region in 0..regions {
        let mut dice = Dice::new(seed, &format!("domain key of {}", place::region(region)));
        let mut at_ms = from_ms + dice.between(500, 4_000);
        while at_ms + 1 < until_ms {
            plan.push(Planned {
                at_ms,
                trigger: None,
                lasts_ms: 1,
                region,
                fault: Fault::DomainKeyTurns,
                certain: false,
            });
            at_ms += dice.between(3_000, 15_000);
        }
    }
    plan.sort_by_key(|planned| planned.at_ms);
    plan
}

/// Returns the faults that every fourth seed adds after all others: the first Region's leader crashes while a follower
/// is slow, and stays down for longer than the `served` check allows for a failover. The other faults are too short and
/// too frequent to leave one quorum connected for that long.
pub(crate) fn slow_failover(seed: u64, nodes: NodeId, from_ms: u64) -> Vec<Planned> {
    if seed % 4 != 3 || nodes < 3 {
        return Vec::new();
    }
    let mut dice = Dice::new(seed, "slow failover");
    let (node, delay_ms) = (NodeChoice::Follower, dice.pick(&[200, 400, 600]));
    let slow = match dice.percent(70) {
        true => Fault::SlowDisk { node, ms: delay_ms },
        false => Fault::Slow {
            node,
            latency_ms: delay_ms / 2,
        },
    };
    let crash = Fault::Crash {
        node: NodeChoice::Leader,
        loss: Loss::Some,
        quietly: dice.percent(50),
    };
    // The Region first recovers from the earlier faults, and then the slow follower falls behind.
    let slow_at_ms = from_ms + 2_000;
    let crash_at_ms = slow_at_ms + dice.between(500, 1_500);
    let until_ms = crash_at_ms + served::limit_ms(delay_ms) + 500;
    let planned = |(at_ms, fault)| Planned {
        at_ms,
        trigger: None,
        lasts_ms: until_ms - at_ms,
        region: 0,
        fault,
        certain: false,
    };
    [(slow_at_ms, slow), (crash_at_ms, crash)]
        .map(planned)
        .to_vec()
}

/// The faults of one Region.
fn inside(
    dice: &mut Dice,
    (region, nodes): (usize, NodeId),
    mut certain: Vec<Fault>,
    rarer: u64,
    (from_ms, until_ms): (u64, u64),
) -> Vec<Planned> {
    let planned = |at_ms, lasts_ms, fault| Planned {
        at_ms,
        trigger: None,
        lasts_ms,
        region,
        fault,
        certain: false,
    };
    let mut plan = Vec::new();
    let mut at_ms = from_ms;
    loop {
        at_ms += dice.between(300, 3_000) * rarer;
        let due = (!certain.is_empty() && dice.percent(60)).then(|| dice.index(certain.len()));
        let (fault, lasts_ms) = match due {
            Some(due) => (certain[due], dice.between(3_000, 5_000)),
            None => draw(dice, nodes),
        };
        if at_ms + lasts_ms >= until_ms {
            break;
        }
        if let Some(due) = due {
            certain.remove(due);
        }
        plan.push(planned(at_ms, lasts_ms, fault));
        // Two in three faults end before the next begins.
        if dice.percent(66) {
            at_ms += lasts_ms;
        }
    }
    // A short run: what is certain comes first, one after the other.
    for (nth, fault) in (0_u64..).zip(certain) {
        plan.push(planned(from_ms + nth * 4_000, 3_500, fault));
    }
    plan
}

/// The faults between Regions, and the passing of time.
fn between(
    dice: &mut Dice,
    (regions, nodes): (usize, NodeId),
    from_ms: u64,
    until_ms: u64,
) -> Vec<Planned> {
    let everything = Fault::Sever {
        from: None,
        cut: Direction::Both,
    };
    let certain = [Event::PrimaryMoves, Event::FamilyRotates];
    let certain = certain.map(|event| Planned {
        at_ms: from_ms + dice.between(0, 3_000),
        trigger: Some(Trigger {
            event,
            any_region: true,
            hits_event_node: false,
        }),
        lasts_ms: dice.between(2_500, 4_000),
        region: 0,
        fault: everything,
        certain: false,
    });
    let mut plan = certain.to_vec();
    let mut then = |at_ms, lasts_ms, region, fault| {
        if at_ms + lasts_ms < until_ms {
            plan.push(Planned {
                at_ms,
                trigger: None,
                lasts_ms,
                region,
                fault,
                certain: false,
            });
        }
    };
    let mut at_ms = from_ms;
    while at_ms < until_ms {
        at_ms += dice.between(1_000, 6_000);
        let region = dice.index(regions);
        let (fault, lasts_ms) = draw_between(dice, region, (regions, nodes));
        then(at_ms, lasts_ms, region, fault);
    }
    let mut at_ms = from_ms;
    while at_ms < until_ms {
        at_ms += dice.between(1_500, 5_000);
        let days = dice.pick(&[1, 8, 8, 31, 91, 91, 200]);
        then(at_ms, 1, dice.index(regions), Fault::TimePasses { days });
    }
    plan
}

fn draw_between(dice: &mut Dice, region: usize, (regions, nodes): (usize, NodeId)) -> (Fault, u64) {
    let other = (region + 1 + dice.index(regions - 1)) % regions;
    let cut = dice.pick(&[
        Direction::Both,
        Direction::Both,
        Direction::In,
        Direction::Out,
    ]);
    let node = who(dice, nodes);
    match dice.below(100) {
        0..40 => {
            let from = dice.percent(50).then_some(other);
            (Fault::Sever { from, cut }, dice.between(500, 7_000))
        }
        40..65 => {
            let to = other;
            (
                Fault::CutCourier { node, to, cut },
                dice.between(500, 6_000),
            )
        }
        65..80 => (Fault::Delay, dice.between(200, 4_000)),
        _ => {
            let latency_ms = dice.pick(&[50, 150, 300]);
            (Fault::Distant { latency_ms }, dice.between(1_000, 6_000))
        }
    }
}

/// The leader twice as often as any other.
pub(crate) fn who(dice: &mut Dice, nodes: NodeId) -> NodeChoice {
    match dice.below(4) {
        0 | 1 => NodeChoice::Leader,
        2 => NodeChoice::Follower,
        _ => NodeChoice::Number(dice.between(1, nodes)),
    }
}

fn draw(dice: &mut Dice, nodes: NodeId) -> (Fault, u64) {
    let node = who(dice, nodes);
    let loss = dice.pick(&[Loss::All, Loss::Some, Loss::Some, Loss::None]);
    let cut = dice.pick(&[
        Direction::Both,
        Direction::Both,
        Direction::In,
        Direction::Out,
    ]);
    match dice.below(100) {
        0..22 => (
            Fault::Crash {
                node,
                loss,
                quietly: dice.percent(50),
            },
            dice.pick(&[10, 10, 50, 300, 1_000, 3_000, 6_000]),
        ),
        22..28 => (Fault::Blackout { loss }, dice.between(100, 2_000)),
        28..36 => {
            let after_syncs = dice.below(12);
            (
                Fault::SyncFails { node, after_syncs },
                dice.between(1_000, 4_000),
            )
        }
        36..40 => (Fault::DiskFull { node }, dice.between(1_000, 4_000)),
        40..58 => {
            let with_clients = dice.percent(50);
            (
                Fault::Isolate {
                    node,
                    cut,
                    with_clients,
                },
                dice.between(500, 7_000),
            )
        }
        58..68 => (Fault::CutPair { node, cut }, dice.between(500, 7_000)),
        68..76 => (Fault::Stall { node }, dice.between(200, 5_000)),
        76..84 => {
            let latency_ms = dice.pick(&[30, 80, 200, 500]);
            (Fault::Slow { node, latency_ms }, dice.between(1_000, 5_000))
        }
        84..92 => {
            let client = dice.index(CLIENT_HOSTS);
            (Fault::CutClient { client, node }, dice.between(500, 6_000))
        }
        _ => {
            let by_ms = dice.pick(&[-3_600_000, -5_000, 500, 20_000, 90_000, 86_400_000]);
            (Fault::ClockOff { node, by_ms }, dice.between(1_000, 8_000))
        }
    }
}

/// The event that a fault waits for, and how the event selects its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Trigger {
    pub(crate) event: Event,
    /// Whether the event may happen in any Region, which the fault then hits.
    pub(crate) any_region: bool,
    /// Whether the fault hits the event's node in place of the planned one.
    pub(crate) hits_event_node: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a plan that its seed does not fix, that lacks what must come, or whose faults
    /// outlast it.
    #[test]
    fn plans_are_fixed_by_their_seed_and_end_in_time() {
        for (seed, regions) in (0..200).flat_map(|seed| [(seed, 1), (seed, 3)]) {
            let faults = plan(seed, (regions, 3), 3_000, 30_000);
            assert_eq!(faults, plan(seed, (regions, 3), 3_000, 30_000));
            let has = |what: &dyn Fn(&Planned) -> bool| faults.iter().any(what);
            for region in 0..regions {
                let leader = NodeChoice::Leader;
                let falls = |planned: &Planned| {
                    planned.region == region
                        && matches!(planned.fault, Fault::Crash { node, .. } if node == leader)
                };
                assert!(has(&falls), "{seed}: Region {region}");
            }
            let leader_alone = |planned: &Planned| {
                matches!(
                    planned.fault,
                    Fault::Isolate {
                        node: NodeChoice::Leader,
                        cut: Direction::Both,
                        ..
                    }
                )
            };
            assert!(has(&leader_alone), "{seed}");
            for when in [Event::PrimaryMoves, Event::FamilyRotates] {
                assert_eq!(
                    has(&|planned| planned.trigger.is_some_and(|trigger| trigger.event == when)),
                    regions > 1
                );
            }
            assert!(
                faults
                    .iter()
                    .all(|p| p.at_ms >= 3_000 && p.at_ms + p.lasts_ms < 30_000)
            );
        }
        assert_ne!(plan(1, (3, 3), 0, 60_000), plan(2, (3, 3), 0, 60_000));
    }

    /// Catches a kind of fault that no seed ever plans.
    #[test]
    fn every_kind_of_fault_is_planned() {
        let kinds = |regions| {
            let plans = (0..50).flat_map(|seed| plan(seed, (regions, 3), 0, 60_000));
            let kinds = plans.map(|planned| planned.fault.kind());
            kinds.collect::<std::collections::BTreeSet<_>>()
        };
        assert_eq!(kinds(1).len(), 12, "{:?}", kinds(1));
        assert_eq!(kinds(3).len(), 17, "{:?}", kinds(3));
    }
}
