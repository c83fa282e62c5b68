//! The kinds of faults: what each is called, which settings it takes, and where it means something.

use std::fmt;

use keyrum_peers::faults::{Fault, With};

use super::{FaultPlan, NamedFault, Stage, StoreFault, Topology};

/// A setting of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    /// How long it lasts.
    For,
    /// The bandwidth limit.
    Rate,
    /// Which node.
    Node,
    /// Which other Region.
    To,
    /// Which direction.
    Direction,
    /// Whether clients too.
    Clients,
    /// Which host of clients.
    Client,
    /// What becomes of unsynced writes.
    Unsynced,
    /// After how many syncs.
    AfterSyncs,
    /// How long messages or the disk take.
    Latency,
    /// How far a clock is off.
    By,
    /// How many of a hundred.
    Percent,
    /// How far a Region's clock is moved.
    Days,
    /// What calls are answered.
    Answer,
    /// Calls of which operations.
    Operations,
    /// Whether they are carried out first.
    AfterChange,
    /// Which links.
    BetweenRegions,
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::For => "for",
            Self::Rate => "rate",
            Self::Node => "node",
            Self::To => "to",
            Self::Direction => "direction",
            Self::Clients => "clients",
            Self::Client => "client",
            Self::Unsynced => "unsynced",
            Self::AfterSyncs => "after_syncs",
            Self::Latency => "latency",
            Self::By => "by",
            Self::Percent => "percent",
            Self::Days => "days",
            Self::Answer => "answer",
            Self::Operations => "operations",
            Self::AfterChange => "after_change",
            Self::BetweenRegions => "between_regions",
        })
    }
}

/// The kind of a fault. The doc comments of the variants appear in the reference page for scenario files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The node is killed without warning, and restarts when the fault ends.
    #[default]
    Crash,
    /// All nodes of the Region are killed at the same time, and restart when the fault ends.
    Blackout,
    /// The node's process is frozen. Only `keyrum lab run` supports this kind. In a simulation, use `stall`.
    Pause,
    /// The node loses power during a disk sync, and its unsynced writes are lost. `keyrum lab run` requires
    /// `--power-loss` for this kind.
    LostWrites,
    /// The node loses power during a disk sync, and its unsynced writes are partly written or corrupted.
    /// `keyrum lab run` requires `--power-loss` for this kind.
    TornWrites,
    /// A sync of the node's disk fails with an error.
    SyncFails,
    /// The node's disk has no free space.
    DiskFull,
    /// Every operation that waits for the node's disk takes longer by `latency`.
    SlowDisk,
    /// One bit is flipped in the node's files while the node is down. The lab replaces the node if it cannot start.
    /// Needs 3 nodes.
    BitFlip,
    /// Kills a node, removes the last bytes of its journal, and restarts it. A node that then fails to start is
    /// replaced. Only `keyrum lab run` supports it.
    Tear,
    /// The node's disk is copied when the fault begins, and restored from that copy when the fault ends. Needs 3 nodes.
    /// Simulation only.
    OldDisk,
    /// The node loses all of its stored data. Needs 3 nodes. Simulation only.
    LostDisk,
    /// The node is partitioned from the other nodes. Needs 2 nodes.
    Isolate,
    /// The node is partitioned from the other nodes in one direction only. Needs 2 nodes.
    OneWay,
    /// The Region is partitioned into two halves, each with half of the nodes and half of the clients. Needs 2 nodes.
    Halves,
    /// A minority of the Region's nodes, including the target node, is partitioned from the majority. Needs 3 nodes.
    Minority,
    /// The Region is partitioned into two halves, and only the target node can reach both. Needs 3 nodes.
    Bridge,
    /// The Region's nodes form a ring in which each node can reach only its two neighbors. Needs 4 nodes.
    Ring,
    /// The link between the target node and the next node of the Region is partitioned. Needs 2 nodes.
    CutPair,
    /// One client host cannot reach the target node.
    CutClient,
    /// All traffic to and from the node is held back, and delivered when the fault ends.
    Stall,
    /// Messages to and from the node are delayed by `latency`. Needs 2 nodes.
    Slow,
    /// A percentage of the TCP segments between nodes is lost and retransmitted.
    Lose,
    /// Each affected link is limited to `rate` in each direction.
    Bandwidth,
    /// A percentage of the requests between nodes is delivered twice. Simulation only.
    Repeat,
    /// A percentage of the requests between nodes is delivered out of order. Simulation only.
    Reorder,
    /// The Region is partitioned from the Region `to`, or from all other Regions. Needs 2 Regions.
    Sever,
    /// The node is partitioned from the Region `to`, so it cannot exchange replication messages for multi-Region keys
    /// with that Region. Needs 2 Regions.
    CutCourier,
    /// Messages between Regions are held back, and delivered when the fault ends. Needs 2 Regions.
    Delay,
    /// Messages between Regions are delayed by `latency`. Needs 2 Regions.
    Distant,
    /// The node's clock is offset by `by` for the duration of the fault. Simulation only.
    ClockOff,
    /// The node's clock repeatedly jumps ahead by `by` and back again. Simulation only.
    ClockJump,
    /// A new node joins the Region.
    MemberAdded,
    /// The node is permanently removed from the Region.
    MemberRemoved,
    /// The node writes a snapshot. Simulation only.
    SnapshotNow,
    /// The node deletes the log entries that its snapshot covers. Simulation only.
    PurgeNow,
    /// The Region's clock advances by `days`, so that key rotations and deletions become due.
    TimePasses,
    /// The Region's domain key, which encrypts all stored key material, is rotated, or an old version of it is
    /// destroyed. Simulation only.
    DomainKeyTurns,
    /// A fault that is never drawn at random.
    Named(NamedFault),
    /// A fault of the mock XKS proxy or the mock HSM.
    Store(StoreFault),
}

/// A kind, its name, and the settings that it takes beside `kind`, `at`, `when` and `region`.
type Row = (FaultKind, &'static str, &'static [Setting]);

const TABLE: [Row; 52] = {
    use FaultKind as K;
    use NamedFault as N;
    use Setting as S;
    use StoreFault as F;
    [
        (K::Crash, "crash", &[S::For, S::Node, S::Unsynced]),
        (K::Blackout, "blackout", &[S::For, S::Unsynced]),
        (K::Pause, "pause", &[S::For, S::Node]),
        (
            K::LostWrites,
            "lost-writes",
            &[S::For, S::Node, S::AfterSyncs],
        ),
        (
            K::TornWrites,
            "torn-writes",
            &[S::For, S::Node, S::AfterSyncs],
        ),
        (
            K::SyncFails,
            "sync-fails",
            &[S::For, S::Node, S::AfterSyncs],
        ),
        (K::DiskFull, "disk-full", &[S::For, S::Node]),
        (K::SlowDisk, "slow-disk", &[S::For, S::Node, S::Latency]),
        (K::BitFlip, "bit-flip", &[S::For, S::Node]),
        (K::Tear, "tear", &[S::For, S::Node]),
        (K::OldDisk, "old-disk", &[S::For, S::Node]),
        (K::LostDisk, "lost-disk", &[S::For, S::Node]),
        (K::Isolate, "isolate", &[S::For, S::Node, S::Clients]),
        (
            K::OneWay,
            "one-way",
            &[S::For, S::Node, S::Clients, S::Direction],
        ),
        (K::Halves, "halves", &[S::For]),
        (K::Minority, "minority", &[S::For, S::Node, S::Clients]),
        (K::Bridge, "bridge", &[S::For, S::Node]),
        (K::Ring, "ring", &[S::For]),
        (K::CutPair, "cut-pair", &[S::For, S::Node, S::Direction]),
        (K::CutClient, "cut-client", &[S::For, S::Node, S::Client]),
        (K::Stall, "stall", &[S::For, S::Node]),
        (K::Slow, "slow", &[S::For, S::Node, S::Latency]),
        (
            K::Lose,
            "lose",
            &[S::For, S::Node, S::Percent, S::BetweenRegions],
        ),
        (
            K::Repeat,
            "repeat",
            &[S::For, S::Node, S::Percent, S::BetweenRegions],
        ),
        (
            K::Reorder,
            "reorder",
            &[S::For, S::Node, S::Percent, S::BetweenRegions],
        ),
        (
            K::Bandwidth,
            "bandwidth",
            &[S::For, S::Node, S::Rate, S::BetweenRegions],
        ),
        (K::Sever, "sever", &[S::For, S::To, S::Direction]),
        (
            K::CutCourier,
            "cut-courier",
            &[S::For, S::Node, S::To, S::Direction],
        ),
        (K::Delay, "delay", &[S::For]),
        (K::Distant, "distant", &[S::For, S::Latency]),
        (K::ClockOff, "clock-off", &[S::For, S::Node, S::By]),
        (K::ClockJump, "clock-jump", &[S::For, S::Node, S::By]),
        (K::MemberAdded, "member-added", &[]),
        (K::MemberRemoved, "member-removed", &[S::Node]),
        (K::SnapshotNow, "snapshot-now", &[S::Node]),
        (K::PurgeNow, "purge-now", &[S::Node]),
        (K::TimePasses, "time-passes", &[S::Days]),
        (K::DomainKeyTurns, "domain-key-turns", &[]),
        (K::Named(N::Answer), "answer", N::Answer.settings()),
        (
            K::Named(N::ClockDrift),
            "clock-drift",
            N::ClockDrift.settings(),
        ),
        (K::Named(N::HalfOpen), "half-open", N::HalfOpen.settings()),
        (
            K::Named(N::SecondStart),
            "second-start",
            N::SecondStart.settings(),
        ),
        (K::Named(N::Away), "away", N::Away.settings()),
        (
            K::Named(N::CertificatesEnd),
            "certificates-end",
            N::CertificatesEnd.settings(),
        ),
        (K::Store(F::Slow), "store-slow", &[S::For, S::Latency]),
        (K::Store(F::Refuses), "store-refuses", &[S::For]),
        (K::Store(F::Garbage), "store-garbage", &[S::For]),
        (
            K::Store(F::WrongIntegrity),
            "store-wrong-integrity",
            &[S::For],
        ),
        (K::Store(F::Forgets), "store-forgets", &[S::For]),
        (K::Store(F::Rotates), "store-rotates", &[S::For]),
        (K::Store(F::LocksOut), "store-locks-out", &[S::For]),
        (K::Store(F::Dies), "store-dies", &[S::For]),
    ]
};

impl FaultKind {
    /// All of them, in the order of the documentation.
    pub const ALL: [Self; TABLE.len()] = {
        let mut all = [Self::Crash; TABLE.len()];
        let mut at = 0;
        while at < TABLE.len() {
            all[at] = TABLE[at].0;
            at += 1;
        }
        all
    };

    fn row(self) -> &'static Row {
        let row = TABLE.iter().find(|(kind, ..)| *kind == self);
        row.expect("every kind has a row")
    }

    /// The name under which it is counted, too.
    pub fn name(self) -> &'static str {
        self.row().1
    }

    /// The settings that it takes beside `kind`, `at`, `when` and `region`.
    pub fn settings(self) -> &'static [Setting] {
        self.row().2
    }

    /// The part of Keyrum that it strikes.
    pub fn component(self) -> &'static str {
        match self {
            Self::Crash | Self::Blackout | Self::Pause | Self::Stall => "node",
            Self::LostWrites
            | Self::TornWrites
            | Self::SyncFails
            | Self::DiskFull
            | Self::SlowDisk
            | Self::BitFlip
            | Self::Tear
            | Self::OldDisk
            | Self::LostDisk => "store",
            Self::Isolate
            | Self::OneWay
            | Self::Halves
            | Self::Minority
            | Self::Bridge
            | Self::Ring
            | Self::CutPair
            | Self::Slow
            | Self::Lose
            | Self::Bandwidth
            | Self::Repeat
            | Self::Reorder => "consensus",
            Self::MemberAdded | Self::MemberRemoved => "members",
            Self::SnapshotNow | Self::PurgeNow => "snapshots",
            Self::Sever | Self::CutCourier | Self::Delay | Self::Distant => "courier",
            Self::CutClient => "API",
            Self::ClockOff | Self::ClockJump | Self::TimePasses => "clock",
            Self::DomainKeyTurns => "domain key",
            Self::Named(named) => named.component(),
            Self::Store(_) => "key stores",
        }
    }

    /// Whether a group that has a majority left outlives it whatever else goes wrong. A node that forgets what it
    /// acknowledged may do harm together with another fault: so those come only where they are named.
    pub fn is_outlived(self) -> bool {
        !matches!(self, Self::OldDisk | Self::LostDisk | Self::Tear)
    }

    /// Whether it lasts, and is not done at once.
    pub fn lasts(self) -> bool {
        self.settings().contains(&Setting::For)
    }

    /// Whether it means something on a stage, with a topology; says why not.
    pub fn check(self, stage: Stage, topology: &Topology) -> Result<(), String> {
        let refused = match (stage, self) {
            (Stage::Simulation, Self::Pause) => {
                "a simulated node cannot be paused; use `stall`, which holds back all of the \
                 node's traffic, or use `keyrum lab run`, which pauses real processes"
            }
            (Stage::Simulation, Self::Tear) => {
                "the simulator does not model this fault; use `keyrum lab run`, or `torn-writes` in a simulation"
            }
            (Stage::Processes { .. }, Self::ClockOff | Self::ClockJump) => {
                "real processes use the system clock, which the lab cannot change; use `keyrum \
                 lab sim`"
            }
            (stage, Self::LostWrites | Self::TornWrites) => {
                stage.keeps_unsynced().unwrap_or_default()
            }
            (Stage::Processes { .. }, Self::Repeat | Self::Reorder) => {
                "TCP prevents duplicated and reordered messages between real processes; use \
                 `keyrum lab sim`, which injects this fault above TCP"
            }
            (Stage::Processes { .. }, Self::SnapshotNow | Self::PurgeNow) => {
                "the lab cannot make a real process take a snapshot at a chosen moment; lower \
                 `snapshot_every` for more frequent snapshots, or use `keyrum lab sim`"
            }
            (Stage::Processes { .. }, Self::OldDisk | Self::LostDisk) => {
                "the lab cannot replace the data directory of a real process; use `keyrum lab \
                 sim`"
            }
            (Stage::Processes { .. }, Self::DomainKeyTurns) => {
                "only a simulation rotates domain keys as a fault; use `keyrum lab sim`, or run \
                 `keyrum domain-key rotate` manually"
            }
            (stage, Self::Named(named)) => named.refused(stage),
            _ => "",
        };
        if !refused.is_empty() {
            return Err(refused.to_owned());
        }
        let (regions, nodes) = (topology.regions().len(), topology.nodes());
        let about_links = self.settings().contains(&Setting::BetweenRegions);
        if about_links && regions == 1 && nodes == 1 {
            return Err(
                "this fault affects links between nodes, but the topology has only one node"
                    .to_owned(),
            );
        }
        let needs_nodes = match self {
            Self::Isolate | Self::OneWay | Self::Halves | Self::CutPair | Self::Slow => 2,
            Self::Bridge
            | Self::Minority
            | Self::BitFlip
            | Self::Tear
            | Self::OldDisk
            | Self::LostDisk => 3,
            Self::Ring => 4,
            Self::Named(named) => named.needs_nodes(),
            _ => 1,
        };
        if nodes < needs_nodes {
            return Err(format!(
                "this fault requires {needs_nodes} nodes per Region, but the topology has {nodes}"
            ));
        }
        let between = matches!(
            self,
            Self::Sever
                | Self::CutCourier
                | Self::Delay
                | Self::Distant
                | Self::Named(NamedFault::Away)
        );
        if between && regions < 2 {
            return Err(
                "this fault requires two Regions, but the topology has only one".to_owned(),
            );
        }
        Ok(())
    }
}

impl FaultPlan {
    /// Returns the fault that a real node applies to itself, for the kinds that need nothing else. `with` selects the
    /// connections of a network fault.
    pub fn node_fault(&self, with: With) -> Option<Fault> {
        let direction = self.direction.unwrap_or_default();
        let by_ms = u64::try_from(self.latency.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        Some(match self.kind {
            FaultKind::SyncFails => Fault::SyncFails {
                after: self.after_syncs.unwrap_or(0),
            },
            FaultKind::DiskFull => Fault::DiskFull { after: 0 },
            FaultKind::SlowDisk => Fault::SlowDisk { by_ms },
            FaultKind::Slow | FaultKind::Distant => Fault::Delay {
                with,
                direction,
                by_ms,
                jitter_ms: 0,
            },
            FaultKind::Lose => Fault::Lose {
                with,
                direction,
                share: self.percent? as f64 / 100.0,
            },
            FaultKind::Bandwidth => Fault::Bandwidth {
                with,
                direction,
                bits_per_second: self.rate?,
            },
            _ => return None,
        })
    }

    fn given(&self) -> Vec<Setting> {
        let given = [
            (Setting::For, self.lasts.is_some()),
            (Setting::Rate, self.rate.is_some()),
            (Setting::Node, self.node.is_some()),
            (Setting::To, self.to.is_some()),
            (Setting::Direction, self.direction.is_some()),
            (Setting::Clients, self.clients.is_some()),
            (Setting::Client, self.client.is_some()),
            (Setting::Unsynced, self.unsynced.is_some()),
            (Setting::AfterSyncs, self.after_syncs.is_some()),
            (Setting::Latency, self.latency.is_some()),
            (Setting::By, self.by.is_some()),
            (Setting::Percent, self.percent.is_some()),
            (Setting::Days, self.days.is_some()),
            (Setting::Answer, self.answer.is_some()),
            (Setting::Operations, self.operations.is_some()),
            (Setting::AfterChange, self.after_change.is_some()),
            (Setting::BetweenRegions, self.between_regions.is_some()),
        ];
        let given = given.into_iter().filter(|(_, is)| *is);
        given.map(|(setting, _)| setting).collect()
    }

    /// Whether its settings are those of its kind.
    pub(super) fn check_settings(&self) -> Result<(), String> {
        let (kind, takes) = (self.kind, self.kind.settings());
        let given = self.given();
        if let Some(wrong) = given.iter().find(|setting| !takes.contains(setting)) {
            let names = ["kind", "at", "region"].map(str::to_owned).into_iter();
            let names = names.chain(takes.iter().map(Setting::to_string));
            return Err(format!(
                "this fault does not accept `{wrong}`; its settings are {}, when",
                names.collect::<Vec<_>>().join(", ")
            ));
        }
        let needed = [
            Setting::For,
            Setting::Latency,
            Setting::Rate,
            Setting::By,
            Setting::Percent,
            Setting::Days,
            Setting::Answer,
        ];
        let needed = needed.into_iter().filter(|setting| takes.contains(setting));
        if let Some(missing) = { needed }.find(|setting| !given.contains(setting)) {
            return Err(format!("this fault requires `{missing}`"));
        }
        if self
            .percent
            .is_some_and(|percent| !(1..=100).contains(&percent))
        {
            return Err("`percent` must be from 1 to 100".to_owned());
        }
        if kind == FaultKind::OneWay
            && !matches!(self.direction, Some(d) if d != super::Direction::Both)
        {
            return Err("this fault requires `direction` to be \"in\" or \"out\"".to_owned());
        }
        if self.client.is_some_and(|client| !(1..=3).contains(&client)) {
            return Err("`client` must be from 1 to 3, the number of a client host".to_owned());
        }
        if self.between_regions == Some(true) && self.node.is_some() {
            return Err(
                "`node` selects a node's links inside its Region, and `between_regions` selects \
                 the links between Regions; set only one of them"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
