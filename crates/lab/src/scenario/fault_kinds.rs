//! Defines the kinds of faults: their names, their targets, and the execution modes (simulation or real
//! processes) and topologies that support them.
//!
//! A *kind* is the name under which the lab counts and reports a fault. It is finer than a command of `keyrum fault`:
//! `cut us-east-1/2` has the kind `isolate`, and `cut us-east-1` has the kind `sever`. A kind's *descriptor* is its row
//! in `descriptors`, and holds everything that the lab must know about the kind before a run.

mod descriptors;

use std::fmt;

use super::{ExecutionMode, StoreFault, Topology};
pub(super) use descriptors::NO_POWER;

/// What a kind of fault is aimed at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// One node.
    Node,
    /// One Region.
    Region,
    /// The links of one node, or those between one Region and the others.
    Links,
    /// All Regions, or the mock key stores that they share.
    Cluster,
}

/// The kind of a fault. The doc comments of the variants appear in the reference page for scenario files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The node is killed without warning, and restarts when the fault ends.
    #[default]
    Crash,
    /// All nodes of the Region are killed at the same time, and restart when the fault ends. `kill us-east-1` does the
    /// same in every mode.
    Blackout,
    /// The node's process is frozen. In a simulation, use `stall`.
    Pause,
    /// The node loses power during a disk sync, and its unsynced writes are lost.
    LostWrites,
    /// The node loses power during a disk sync, and its unsynced writes are partly written or corrupted.
    TornWrites,
    /// A sync of the node's disk fails with an error.
    SyncFails,
    /// The node's disk has no free space.
    DiskFull,
    /// Every operation that waits for the node's disk takes longer.
    SlowDisk,
    /// One bit is flipped in the node's files while the node is down. The lab replaces the node if it cannot start.
    /// Needs 3 nodes.
    BitFlip,
    /// The last bytes of the node's journal are destroyed while the node is down. The lab replaces the node if it cannot
    /// start. Needs 3 nodes.
    Tear,
    /// The node's disk is copied when the fault begins, and restored from that copy when the fault ends. Needs 3 nodes.
    OldDisk,
    /// The node loses all of its stored data. The lab then replaces it. Needs 3 nodes.
    LostDisk,
    /// The node is partitioned from the other nodes. Needs 2 nodes.
    Isolate,
    /// The node is partitioned from the other nodes in one direction only. Needs 2 nodes.
    OneWay,
    /// The Region's nodes are partitioned into two halves. Needs 2 nodes.
    Halves,
    /// A minority of the Region's nodes, including the target node, is partitioned from the majority. Needs 3 nodes.
    Minority,
    /// The Region is partitioned into two halves, and only the target node can reach both. Needs 3 nodes.
    Bridge,
    /// The Region's nodes form a ring in which each node can reach only its two neighbors. Needs 4 nodes.
    Ring,
    /// The link between two nodes of a Region is partitioned. Needs 2 nodes.
    CutPair,
    /// Clients and the endpoint cannot reach the target node.
    CutClient,
    /// All traffic to and from the node is held back, and delivered when the fault ends.
    Stall,
    /// Messages to and from the node are delayed. Needs 2 nodes.
    Slow,
    /// A percentage of the TCP segments between nodes is lost and retransmitted.
    Lose,
    /// Each affected link is limited to this rate in each direction.
    Bandwidth,
    /// A percentage of the requests between nodes is delivered twice.
    Repeat,
    /// A percentage of the requests between nodes is delivered out of order.
    Reorder,
    /// The Region is partitioned from the other Region. Needs 2 Regions.
    Sever,
    /// The node is partitioned from the other Region, so it cannot exchange replication messages for multi-Region keys
    /// with that Region. Needs 2 Regions.
    CutCourier,
    /// The Region's traffic with the other Regions is held back, and delivered when the fault ends. Needs 2 Regions.
    Delay,
    /// Messages between Regions are delayed. Needs 2 Regions.
    Distant,
    /// The node's clock is offset by this much for the duration of the fault.
    ClockOff,
    /// The node's clock repeatedly jumps ahead by this much and back again.
    ClockJump,
    /// A new node joins the Region.
    MemberAdded,
    /// The node is permanently removed from the Region.
    MemberRemoved,
    /// The node writes a snapshot.
    SnapshotNow,
    /// The node deletes the log entries that its snapshot covers.
    PurgeNow,
    /// The Region's clock advances, so that key rotations and deletions become due.
    TimePasses,
    /// The Region's domain key, which encrypts all stored key material, is rotated, or an old version of it is
    /// destroyed.
    DomainKeyTurns,
    /// A percentage of API requests receives an error, a late response or no response. `[random]` never draws it.
    Answer,
    /// The node's clock gradually drifts ahead until it is off by this much, and the next node's clock drifts behind. Needs
    /// 2 nodes. `[random]` never draws it.
    ClockDrift,
    /// The node's existing connections to other nodes stay open but no longer carry data. Needs 2 nodes. `[random]`
    /// never draws it.
    HalfOpen,
    /// A second process is started on the running node's data directory. `[random]` never draws it.
    SecondStart,
    /// The Region is partitioned from all other Regions while every Region's clock advances. Needs 2 Regions.
    /// `[random]` never draws it.
    Away,
    /// The TLS certificates of all nodes in the Region expire, and are renewed when the fault ends. Needs 2 nodes.
    /// `[random]` never draws it.
    CertificatesEnd,
    /// Every request to the Region fails with status 503, and the Region is partitioned from all others. `[random]`
    /// never draws it.
    Outage,
    /// The node's monotonic clock, which measures leases and timeouts, runs at this multiple of the true rate. Needs 2
    /// nodes. `[random]` never draws it.
    ClockRate,
    /// A fault of the mock XKS proxy or the mock HSM.
    Store(StoreFault),
    /// New writes stay invisible to requests that choose no read mode, and to `eventual` reads.
    Lag,
    /// Messages between Regions wait, so transient states such as `Creating` do not end.
    Hold,
    /// Reads of the node's disk fail, which stops the node.
    ReadFails,
    /// Every operation on the node's disk waits until the fault ends.
    HungDisk,
    /// Files are deleted while the node runs. The lab replaces the node if it stops. Needs 3 nodes.
    FilesDeleted,
    /// One bit is flipped in a file while the node runs. The lab replaces the node if it stops. Needs 3 nodes.
    BitRot,
}

/// The properties of a kind of fault. [`FaultPlan::effects`](super::FaultPlan::effects) says what it does.
struct Descriptor {
    name: &'static str,
    example: Example,
    scope: Scope,
    has_duration: bool,
    /// Whether the kind makes work take longer without ever stopping it.
    is_slowdown: bool,
    component: Component,
    /// The fewest nodes per Region.
    nodes_min: u64,
    /// Whether the kind may add a node, also to replace a corrupt one.
    adds_node: bool,
    random: RandomUse,
    modes: Modes,
    /// The likely reason if an injected fault had no effect.
    why_no_effect: &'static str,
    /// Whether a node may serve an older state than before once the fault starts or ends, as it does after a restart.
    ends_sessions: bool,
}

/// The words that inject a kind. The reference lists them, and a test runs them in every mode.
#[derive(Clone, Copy)]
pub(super) enum Example {
    /// `keyrum fault` accepts these words too.
    Command(&'static str),
    /// The words, and why `keyrum fault` cannot inject them.
    Lab(&'static str, &'static str),
}

/// The part of Keyrum that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Component {
    /// A node's process.
    Process,
    /// A node's disk and files.
    Disk,
    /// The links between a Region's nodes.
    Consensus,
    /// A Region's Raft membership.
    Members,
    /// Snapshots and log compaction.
    Snapshots,
    /// The links between Regions.
    Courier,
    /// Clients' requests.
    Api,
    /// The clock of a node or a Region.
    Clock,
    /// A Region's root key.
    DomainKey,
    /// The mock XKS proxy and the mock HSM.
    KeyStores,
}

impl Component {
    /// Returns the name in summaries.
    pub fn name(self) -> &'static str {
        match self {
            Self::Process => "node",
            Self::Disk => "store",
            Self::Consensus => "consensus",
            Self::Members => "members",
            Self::Snapshots => "snapshots",
            Self::Courier => "courier",
            Self::Api => "API",
            Self::Clock => "clock",
            Self::DomainKey => "domain key",
            Self::KeyStores => "key stores",
        }
    }
}

/// Whether a `[random]` table draws a kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RandomUse {
    /// `"all"` includes the kind.
    Always,
    /// The table must name the kind. Either few clients notice it, or it makes a node forget what it acknowledged,
    /// which Raft does not tolerate together with a second fault.
    IfListed,
    Never,
}

/// The execution modes that can inject a kind. A text says why the other mode cannot.
#[derive(Clone, Copy)]
enum Modes {
    Both,
    /// Real processes need `--power-loss`.
    WithPowerLoss,
    OnlySimulation(&'static str),
    OnlyProcesses(&'static str),
}

impl FaultKind {
    /// Returns the kind's name in scenario files. Statistics count faults under this name too.
    pub fn name(self) -> &'static str {
        self.descriptor().name
    }

    /// Returns the kind with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    pub(crate) fn scope(self) -> Scope {
        self.descriptor().scope
    }

    /// Returns the part of Keyrum that the kind affects.
    pub fn component(self) -> Component {
        self.descriptor().component
    }

    pub(super) fn example(self) -> Example {
        self.descriptor().example
    }

    /// Returns the words of a fault of this kind, such as `kill us-east-1/follower`.
    pub fn example_words(self) -> &'static str {
        let (Example::Command(words) | Example::Lab(words, _)) = self.example();
        words
    }

    pub(super) fn random_use(self) -> RandomUse {
        self.descriptor().random
    }

    /// Returns the likely reason why an injected fault of this kind had no effect.
    pub fn why_no_effect(self) -> &'static str {
        self.descriptor().why_no_effect
    }

    /// Returns the minimum number of nodes per Region that the kind requires.
    pub(crate) fn nodes_required(self) -> u64 {
        self.descriptor().nodes_min
    }

    /// Returns whether the kind may add a node. This includes disk corruption, because the lab replaces the affected
    /// node.
    pub fn adds_node(self) -> bool {
        self.descriptor().adds_node
    }

    /// Returns whether a node's reads may go back in time when a fault of this kind starts or ends.
    pub(crate) fn ends_sessions(self) -> bool {
        self.descriptor().ends_sessions
    }

    /// Returns whether a fault of this kind has a duration, as opposed to being instantaneous.
    pub fn has_duration(self) -> bool {
        self.descriptor().has_duration
    }

    /// Returns whether a fault of this kind makes work take longer without ever stopping it.
    pub(crate) fn is_slowdown(self) -> bool {
        self.descriptor().is_slowdown
    }

    /// Checks that the execution mode can inject this kind. The error says why not, and names a mode that can.
    pub fn check_mode(self, execution_mode: ExecutionMode) -> Result<(), &'static str> {
        let is_simulation = execution_mode == ExecutionMode::Simulation;
        let reason = match self.descriptor().modes {
            Modes::Both => None,
            Modes::WithPowerLoss => execution_mode.power_loss_unsupported_reason(),
            Modes::OnlySimulation(reason) => (!is_simulation).then_some(reason),
            Modes::OnlyProcesses(reason) => is_simulation.then_some(reason),
        };
        reason.map_or(Ok(()), Err)
    }

    /// Checks that the execution mode and the topology support this kind. The error explains why they do not.
    pub fn check(self, execution_mode: ExecutionMode, topology: &Topology) -> Result<(), String> {
        self.check_mode(execution_mode)?;

        let regions = topology.regions().len();
        let nodes = topology.nodes();
        if self.scope() == Scope::Links && regions == 1 && nodes == 1 {
            return Err("this fault affects links between nodes, but the topology has only one node".to_owned());
        }
        let needs_nodes = self.nodes_required();
        if nodes < needs_nodes {
            return Err(format!("this fault requires {needs_nodes} nodes per Region, but the topology has {nodes}"));
        }
        if self.component() == Component::Courier && regions < 2 {
            return Err("this fault requires two Regions, but the topology has only one".to_owned());
        }
        Ok(())
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
