//! Defines a *planned fault*: the one form in which the simulator and the runner of real processes receive a fault.
//!
//! [`FaultPlan::parse`] builds it from words such as `delay 50ms us-east-1/leader`. When the fault is due, a backend
//! calls [`FaultPlan::resolve_nodes`], which turns `leader` into a node ID, and then executes [`FaultPlan::effects`].

use std::fmt;
use std::time::Duration;

use keyrum_control::faults::{MockStore, OutageMode};
use keyrum_control::logical_ids::KeyName;
use keyrum_endpoint::api_faults::ApiFaultEffect;
use keyrum_peers::faults::{Direction, HeldKey, PartitionShape};
use keyrum_xks::KeyStoreFault;

use super::effect::{ClockChange, LinkChange, NodeChange, RegionChange, StopMode};
use super::fault_targets::{End, Targets};
use super::{Event, FaultKind};
use crate::experiment::FaultWindow;
use crate::formatting::compact_duration;

/// A fault, with its time and its targets.
#[derive(Debug, Clone, PartialEq)]
pub struct FaultPlan {
    /// The kind under which the fault is counted and reported.
    pub kind: FaultKind,
    /// Where the fault comes from.
    pub origin: Origin,
    /// When the fault begins, or begins to wait for its event, measured from the start of the clients.
    pub at: Duration,
    /// How long the fault lasts. `None` if it is instantaneous, or lasts until it is healed.
    pub lasts: Option<Duration>,
    /// The event that the fault waits for.
    pub when: Option<Event>,
    /// The Region in which that event must occur, or [`ANY_REGION`](super::ANY_REGION). Without it, the event must
    /// occur in the Region of the targets, if they name one.
    pub when_in: Option<String>,
    /// How long after that event the fault begins.
    pub when_after: Duration,
    /// Whether all active faults end when this one begins.
    pub heals: bool,
    /// The Region and the nodes that the fault affects.
    pub targets: Targets,
    /// Whether the fault also covers real nodes that are down, restart or join.
    pub is_rule: bool,
    /// What the fault does to its targets.
    pub(crate) action: Action,
    /// The words that describe the fault in traces and reports.
    pub(super) text: Vec<Word>,
}

/// The source of a planned fault.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Origin {
    /// A `[[fault]]` table.
    #[default]
    Listed,
    /// A line of the script.
    Script,
    /// The planner drew the fault from the seed. Such a fault is allowed to have no effect.
    Random,
}

/// What a fault does. "The node" and "the Region" are those of its [`Targets`].
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    /// Changes links of the node, or of all nodes of the Region. `direction` is as seen from those nodes.
    Links { change: LinkChange, direction: Direction, traffic: Traffic },
    /// Partitions the Region's nodes from each other. `cuts_clients` also cuts the clients off from the minority.
    Partition { shape: PartitionShape, order: NodeOrder, cuts_clients: bool },
    /// Holds back all traffic of the node.
    Stall,
    /// Partitions the Region from the others, while all clocks advance by this many milliseconds.
    Away(u64),
    /// Fails the Region's requests, and partitions it from the others. With `kms_only`, STS and IAM stay up.
    Outage { mode: OutageMode, kms_only: bool },
    /// Replaces or delays responses.
    Answer(Answer),
    /// Hides new writes from readers.
    Lag,
    /// Holds back the messages between Regions, for one key or for all.
    Hold { key: Option<KeyName<HeldKey>>, pending_rotations: bool },
    /// Breaks one mock key store, or both.
    KeyStore(KeyStoreFault, Option<MockStore>),
    /// Stops the node.
    Stop(StopMode),
    /// Stops all nodes of the Region.
    StopRegion(StopMode),
    /// Changes the node.
    Node(NodeChange),
    /// Changes the Region.
    Region(RegionChange),
}

/// The traffic that a fault on links affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    /// The traffic with other nodes.
    Nodes,
    /// The traffic with all clients, or with the one simulated client host that has this number.
    Clients(Option<usize>),
    /// The traffic with other nodes and with all clients.
    NodesAndClients,
}

/// The order in which a Region's nodes take the positions of a partition shape. The first positions form the minority,
/// and the middle one is the bridge. The examples have five nodes, of which node 3 is the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeOrder {
    /// 1, 2, 3, 4, 5. The fault has no target node.
    ById,
    /// 3, 1, 2, 4, 5.
    TargetFirst,
    /// 3, 4, 5, 1, 2, which is rotated further for a bridge, until the target is in the middle.
    Rotated,
}

/// The response that an `answer` fault injects, and the requests that get it. The fields are those of
/// [`FaultSpec::Answer`](keyrum_control::faults::FaultSpec::Answer).
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Answer {
    pub(super) answer: ApiFaultEffect,
    pub(super) operations: Vec<String>,
    pub(super) key: Option<String>,
    pub(super) caller: Option<String>,
    pub(super) share: Option<f64>,
    /// Without a seed of its own, the fault draws its share of the requests from the run's seed.
    pub(super) seed: Option<u64>,
    pub(super) times: Option<u64>,
    pub(super) after_change: bool,
}

/// A word of a fault's description.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Word {
    /// A word that never changes.
    Fixed(String),
    /// The current name of a target. `written` is the user's own spelling, which applies until the nodes are resolved.
    Target { end: End, written: Option<String> },
}

impl FaultPlan {
    /// Returns a fault that has no timing and no description yet.
    pub(super) fn untimed(kind: FaultKind, action: Action, targets: Targets) -> Self {
        Self {
            kind,
            origin: Origin::default(),
            at: Duration::ZERO,
            lasts: None,
            when: None,
            when_in: None,
            when_after: Duration::ZERO,
            heals: false,
            // As on the command line, a fault that names no node is a rule.
            is_rule: !targets.has_node,
            targets,
            action,
            text: Vec::new(),
        }
    }

    /// Returns the window of a fault that starts at `from_us`. Its nodes must already be resolved.
    pub fn window(&self, from_us: u64) -> FaultWindow {
        FaultWindow {
            kind: self.kind.name().into(),
            description: self.to_string(),
            region: self.targets.only_region().map(|region| region.to_string()),
            nodes: Vec::from_iter(self.targets.node_id()),
            from_us,
            scheduled: self.origin != Origin::Random,
            written_as: self.written_name().filter(|name| *name != self.kind.name()).map(str::to_owned),
            is_timed: self.lasts.is_some(),
            is_on_client_links: matches!(self.action, Action::Links { traffic: Traffic::Clients(_), .. }),
            trigger: self.when.map(|event| event.name().to_owned()),
            ..FaultWindow::default()
        }
    }

    /// Returns the name under which the fault was written, such as `kill`.
    pub(super) fn written_name(&self) -> Option<&str> {
        match self.text.first()? {
            Word::Fixed(name) => Some(name.as_str()),
            Word::Target { .. } => None,
        }
    }

    /// Converts a `time-passes` fault into one that only records a script's `clock advance` line.
    pub(crate) fn to_clock_advance(&self) -> Self {
        let by_ms = self.advance_ms();
        let words = ["clock advance".to_owned(), compact_duration(Duration::from_millis(by_ms))];
        let text = words.into_iter().map(Word::Fixed).chain([Word::Target { end: End::Near, written: None }]);
        Self { action: Action::Region(RegionChange::RecordClockAdvance(by_ms)), text: text.collect(), ..self.clone() }
    }

    /// Returns the multiple of the true rate at which the fault makes a monotonic clock run, if it changes that rate.
    pub fn clock_rate(&self) -> Option<f64> {
        match self.action {
            Action::Node(NodeChange::Clock(ClockChange::Rate(rate))) => Some(rate),
            _ => None,
        }
    }

    /// Returns how far a `time-passes` fault advances its Region's clock, or 0 for any other fault.
    pub(crate) fn advance_ms(&self) -> u64 {
        match self.action {
            Action::Region(RegionChange::AdvanceClock(by_ms) | RegionChange::RecordClockAdvance(by_ms)) => by_ms,
            _ => 0,
        }
    }
}

/// Formats the fault as it was written, such as `cut us-east-1/2 --for 3s`.
impl fmt::Display for FaultPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.text.iter().filter_map(|word| match word {
            Word::Fixed(text) => Some(text.clone()),
            Word::Target { end, written } => written.clone().or_else(|| self.targets.name(*end)),
        });
        f.write_str(&Vec::from_iter(words).join(" "))
    }
}
