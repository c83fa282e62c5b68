//! The effects of a fault: what a backend must do to links, processes, disks and clocks.
//!
//! [`FaultPlan::effects`](super::FaultPlan::effects) is the only code that interprets a fault. For example, an outage
//! becomes an [`Effect::Link`] for each node of the Region, an [`Effect::Service`] and an [`Effect::Api`]. The simulator
//! and the runner of real processes match on effects without a wildcard, so neither can overlook a new one.

use std::collections::BTreeSet;

use keyrum_control::faults::MockStore;
use keyrum_control::supervisor::protocol::Corruption;
use keyrum_endpoint::api_faults::ApiFaultInjection;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Fault, FaultScope, Rate};
use keyrum_types::Region;
use keyrum_xks::KeyStoreFault;

/// One change that a fault makes to the cluster.
#[derive(Debug, Clone)]
pub enum Effect {
    /// Changes some of a node's links.
    Link(Link),
    /// Changes a node, its disk or its clock.
    Node(NodeName, NodeChange),
    /// Changes a whole Region.
    Region(Region, RegionChange),
    /// Stops nodes until the fault ends.
    Stop(Vec<NodeName>, StopMode),
    /// Replaces or delays responses. The backend chooses the fault's number.
    Api(ApiFaultInjection),
    /// Gives the KMS service of these nodes, which are whole Regions, a lag, a hold or an outage.
    Service(Vec<NodeName>, Fault),
    /// Breaks one mock key store, or both.
    KeyStore(KeyStoreFault, Option<MockStore>),
    /// Advances every Region's clock by this many milliseconds, shortly before the fault ends.
    AdvanceClocksAtEnd(u64),
}

/// What happens to one node.
#[derive(Debug, Clone, PartialEq)]
pub enum NodeChange {
    /// Its existing connections to its peers drop their data.
    HalfOpen,
    /// Its disk fails or slows down.
    Disk(DiskChange),
    /// It is killed, and this file is corrupted, or else one that the backend chooses.
    Corrupt(Corruption, Option<String>),
    /// These files are damaged while it runs, or else files that the seed chooses.
    DamageFiles(FileDamage, Option<StoreFiles>),
    /// Its disk returns, at the end of the fault, to its state at the start.
    RestoreDisk,
    /// It is killed, and its disk is erased.
    EraseDisk,
    /// Its clock is wrong.
    Clock(ClockChange),
    /// It is removed for good.
    RemoveMember,
    /// It writes a snapshot.
    Snapshot,
    /// It writes a snapshot, and purges its log.
    Purge,
    /// A second process starts on its data directory.
    SecondStart,
}

/// What happens to a whole Region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegionChange {
    /// The certificates of its nodes expire, and are renewed at the end of the fault.
    ExpireCertificates,
    /// Its clock advances by this many milliseconds.
    AdvanceClock(u64),
    /// A script advances its clock by this many milliseconds, which the backend only records.
    RecordClockAdvance(u64),
    /// It gets another node.
    AddMember,
    /// It rotates its domain key, or destroys an old version.
    RotateDomainKey,
}

/// What happens to the files of a running node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileDamage {
    /// All of them are deleted.
    Delete,
    /// One bit is flipped in one of them.
    FlipBit,
}

/// Some of the files in a node's store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum StoreFiles {
    /// The Raft log, which also holds the vote.
    Log,
    /// The snapshot.
    Snapshot,
    /// The file that counts the log's acknowledged frames.
    Mark,
    /// All of these, and the event history.
    All,
}

impl StoreFiles {
    /// Returns the files among which a simulation chooses for `flip NODE [FILE]`, unless it does not support that file.
    pub fn of_simulated_flip(file: Option<&str>) -> Option<Self> {
        match file {
            None => Some(Self::All),
            Some("journal") => Some(Self::Log),
            Some("mark") => Some(Self::Mark),
            Some(_) => None,
        }
    }
}

/// A change to some of one node's links.
#[derive(Debug, Clone)]
pub struct Link {
    /// The near end of the links.
    pub node: NodeName,
    /// The far ends.
    pub scope: FaultScope,
    /// The only simulated client host in the scope, counted from 1.
    pub client: Option<usize>,
    /// The affected traffic, as seen from `node`.
    pub direction: Direction,
    /// What happens to that traffic.
    pub change: LinkChange,
}

/// What happens to the traffic on a link.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum LinkChange {
    /// Nothing arrives. The traffic is dropped, unless real processes run without `--packets`, and can only hold it.
    Cut,
    /// Everything arrives when the fault ends.
    Hold,
    /// Everything arrives late.
    Delay {
        /// The least latency.
        by_ms: u64,
        /// The greatest random addition.
        jitter_ms: u64,
    },
    /// This fraction of the segments is lost and retransmitted.
    Lose(f64),
    /// This percentage of the messages arrives twice.
    Duplicate(u64),
    /// This percentage of the messages arrives out of order.
    Reorder(u64),
    /// The bandwidth is limited.
    Limit(Rate),
}

/// How a node is stopped.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum StopMode {
    /// The process dies, and its unsynced writes survive.
    Kill,
    /// The process freezes.
    Pause,
    /// The machine loses power.
    PowerLoss {
        /// Whether unsynced writes are partly written, instead of lost.
        is_torn: bool,
        /// If set, power fails during the sync that follows this many successful ones. Otherwise it fails at once.
        after_syncs: Option<u64>,
    },
}

/// How a disk misbehaves.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum DiskChange {
    /// Syncs fail after this many more.
    SyncFails(u64),
    /// The disk is full after this many more writes.
    Full(u64),
    /// Reads fail after this many more.
    ReadFails(u64),
    /// Operations take this many milliseconds longer.
    Slow(u64),
    /// Every operation waits until the fault ends.
    Hung,
}

/// How a node's clock is wrong. Offsets are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ClockChange {
    /// The wall clock has this offset.
    Offset(i64),
    /// The wall clock jumps between this offset and its opposite.
    Jump(i64),
    /// The wall clock drifts to this offset, and that of the next node to its opposite.
    Drift(i64),
    /// The monotonic clock runs at this multiple of the true rate.
    Rate(f64),
}

impl Link {
    /// Returns whether a node is at the far end of one of these links.
    pub fn leads_to(&self, other: &NodeName) -> bool {
        match &self.scope {
            FaultScope::Nodes => *other != self.node,
            FaultScope::OtherRegions => other.region != self.node.region,
            // A *party* is one node, or a whole Region if it names no node.
            FaultScope::These(parties) => {
                parties.iter().any(|party| party.region == other.region && party.node.is_none_or(|id| id == other.id))
            }
            FaultScope::Clients => false,
        }
    }

    /// Returns whether all of these links lead to other Regions.
    pub fn is_between_regions(&self) -> bool {
        match &self.scope {
            FaultScope::OtherRegions => true,
            FaultScope::These(ends) => ends.iter().all(|end| end.region != self.node.region),
            FaultScope::Nodes | FaultScope::Clients => false,
        }
    }

    /// Returns the fault with which a real node makes this change, or `None` if TCP prevents it.
    pub fn node_fault(&self) -> Option<Fault> {
        let with = self.scope.clone();
        let direction = self.direction;
        Some(match self.change {
            LinkChange::Cut | LinkChange::Hold => Fault::Cut { with, direction },
            LinkChange::Delay { by_ms, jitter_ms } => Fault::Delay { with, direction, by_ms, jitter_ms },
            LinkChange::Lose(share) => Fault::Lose { with, direction, share },
            LinkChange::Limit(bits_per_second) => Fault::Bandwidth { with, direction, bits_per_second },
            LinkChange::Duplicate(_) | LinkChange::Reorder(_) => return None,
        })
    }
}

impl DiskChange {
    /// Returns the fault with which a real node makes this change.
    pub fn node_fault(self) -> Fault {
        match self {
            Self::SyncFails(after) => Fault::SyncFails { after },
            Self::Full(after) => Fault::DiskFull { after },
            Self::ReadFails(after) => Fault::ReadFails { after },
            Self::Slow(by_ms) => Fault::SlowDisk { by_ms },
            Self::Hung => Fault::HungDisk,
        }
    }
}

/// Returns the effects that can keep a write from reaching other nodes, as real nodes would list them.
pub fn node_faults(effects: &[Effect]) -> Vec<(NodeName, Fault)> {
    let mut faults = Vec::new();
    for effect in effects {
        if let Effect::Link(link) = effect {
            faults.extend(link.node_fault().map(|fault| (link.node.clone(), fault)));
        } else if let Effect::Service(nodes, fault) = effect {
            faults.extend(nodes.iter().map(|node| (node.clone(), fault.clone())));
        }
    }
    faults
}

/// Returns the links between `nodes` that these effects block, as senders and receivers.
pub fn cut_links(effects: &[Effect], nodes: &[NodeName]) -> BTreeSet<(String, String)> {
    let mut links = BTreeSet::new();
    for (node, part) in &node_faults(effects) {
        let Fault::Cut { with, direction } = part else {
            continue;
        };

        // Name the far ends: the nodes of the same Region, and other Regions as a whole.
        let others = nodes.iter().filter(|other| *other != node);
        let (near, far): (Vec<_>, Vec<_>) = others.partition(|other| other.region == node.region);
        let regions = far.iter().map(|other| other.region.to_string());
        let ends: Vec<String> = match with {
            FaultScope::Nodes => near.iter().map(ToString::to_string).chain(regions).collect(),
            FaultScope::OtherRegions => regions.collect(),
            FaultScope::These(ends) => ends.iter().map(ToString::to_string).collect(),
            FaultScope::Clients => Vec::new(),
        };

        for end in ends {
            if *direction != Direction::In {
                links.insert((node.to_string(), end.clone()));
            }
            if *direction != Direction::Out {
                links.insert((end, node.to_string()));
            }
        }
    }
    links
}
