//! What clients do, as a scenario words it.

use keyrum_consensus::ReadMode;
use serde::Deserialize;

use super::names::{self, Named};
use super::{NodeChoice, Stage, Topology};
use crate::workload::{self, Kind};

/// The simulation's own clients: they know what each answer must be.
pub const SESSIONS: &str = "sessions";
/// The name of the simulator's multi-Region clients.
pub const FAMILIES: &str = "families";

/// Most clients of a workload, and most keys that they share.
const CLIENTS_MAX: usize = 1_000;
const OBJECTS_MAX: usize = 1_000;

/// A group of concurrent clients that run the same kind of workload.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    /// The kind of workload, such as `"key-lifecycle"`.
    pub kind: String,
    /// The number of clients, from 1 to 1000. Default: `3`.
    #[serde(default)]
    pub clients: Option<usize>,
    /// The number of keys, aliases or multi-Region keys that the clients share, from 1 to 1000. Default: `3`.
    #[serde(default)]
    pub objects: Option<usize>,
    /// The read mode of the clients. Default: `"linearizable"`.
    #[serde(default)]
    pub reads: Option<ReadMode>,
    /// The node that the clients call, resolved from `named`. `None` means any node.
    #[serde(skip)]
    pub node: Option<NodeChoice>,
    /// The node that the clients call: `"leader"`, `"follower"`, a node id, or a name that includes the Region, such as
    /// `"us-east-1/2"`. Default: any node.
    #[serde(default, rename = "node")]
    named: Option<Named>,
    /// The name of the Region that the clients call. Default: the clients are spread over the Regions.
    #[serde(default)]
    pub region: Option<String>,
    /// Additional clients that only read the objects that this workload writes.
    #[serde(default)]
    pub readers: Option<Readers>,
}

/// Clients that only read the objects that the other clients of their workload write.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Readers {
    /// The number of readers, from 1 to 1000.
    pub clients: usize,
    /// The read mode of the readers.
    pub reads: ReadMode,
    /// The node that the readers call, resolved from `named`. `None` means any node.
    #[serde(skip)]
    pub node: Option<NodeChoice>,
    /// The node that the readers call, in the same form as the workload's `node`. Default: any node.
    #[serde(default, rename = "node")]
    named: Option<Named>,
}

impl From<NodeChoice> for workload::NodeChoice {
    fn from(choice: NodeChoice) -> Self {
        match choice {
            NodeChoice::Leader => Self::Leader,
            NodeChoice::Follower => Self::Follower,
            NodeChoice::Number(node) => Self::Node(node),
        }
    }
}

impl Workload {
    /// Takes the nodes that the file names; all are in one Region.
    pub(super) fn settle_names(&mut self) -> Result<(), String> {
        self.node = names::settle(self.named.take(), &mut self.region)?;
        if let Some(readers) = &mut self.readers {
            readers.node = names::settle(readers.named.take(), &mut self.region)?;
        }
        Ok(())
    }

    fn known(&self) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.name() == self.kind)
    }

    /// It as clients do it; `None` for the simulation's own.
    pub fn plan(&self, topology: &Topology) -> Option<workload::Workload> {
        let mut plan = workload::Workload::new(self.known()?);
        plan.clients = self.clients.unwrap_or(plan.clients);
        plan.objects = self.objects.unwrap_or(plan.objects);
        plan.reads = self.reads.unwrap_or(plan.reads);
        plan.node = self.node.map_or(plan.node, workload::NodeChoice::from);
        let regions = topology.regions();
        let number = |name: &String| regions.iter().position(|region| region == name);
        plan.region = self.region.as_ref().and_then(number);
        plan.readers = self.readers.as_ref().map(|readers| workload::Readers {
            clients: readers.clients,
            reads: readers.reads,
            node: readers.node.map_or_else(Default::default, Into::into),
        });
        Some(plan)
    }

    /// Whether it means something on a stage, with a topology; says why not.
    pub(super) fn check(&self, stage: Stage, topology: &Topology) -> Result<(), String> {
        let readers = self.readers.as_ref().map(|readers| readers.clients);
        let counts = [self.clients, readers].into_iter().flatten();
        if { counts }.any(|clients| !(1..=CLIENTS_MAX).contains(&clients)) {
            return Err(format!("`clients` must be from 1 to {CLIENTS_MAX}"));
        }
        if self
            .objects
            .is_some_and(|count| !(1..=OBJECTS_MAX).contains(&count))
        {
            return Err(format!("`objects` must be from 1 to {OBJECTS_MAX}"));
        }
        let nodes = [
            self.node,
            self.readers.as_ref().and_then(|readers| readers.node),
        ];
        for node in nodes.into_iter().flatten() {
            if let NodeChoice::Number(node) = node
                && !(1..=topology.nodes()).contains(&node)
            {
                return Err(format!(
                    "there is no node {node}; each Region has nodes 1 to {}",
                    topology.nodes()
                ));
            }
        }
        let several = topology.regions().len() > 1;
        let own = self.kind == SESSIONS || self.kind == FAMILIES;
        let about_families = self.kind == FAMILIES || self.known() == Some(Kind::PrimaryMoves);
        if about_families && !several {
            return Err(
                "this workload uses multi-Region keys, but the topology has only one Region"
                    .to_owned(),
            );
        }
        match (stage, own, self.known()) {
            (Stage::Simulation, true, _) => self.check_own(),
            (Stage::Processes { .. }, true, _) => Err(
                "this workload runs only in a simulation, where each client can predict every \
                 response; use `keyrum lab sim` or choose another workload kind"
                    .to_owned(),
            ),
            (_, false, Some(_)) => Ok(()),
            (_, false, None) => {
                let kinds = Kind::ALL.map(Kind::name).join(", ");
                Err(format!(
                    "unknown workload kind; the kinds are {kinds}, and in a simulation also \
                     {SESSIONS} and {FAMILIES}"
                ))
            }
        }
    }

    fn check_own(&self) -> Result<(), String> {
        if let Some(ReadMode::Local | ReadMode::Eventual) = self.reads {
            return Err(
                "this workload checks every response against the latest state, so `reads` must \
                 be \"linearizable\" or \"lease\""
                    .to_owned(),
            );
        }
        let further = self.node.is_some() || self.region.is_some();
        if further || self.objects.is_some() || self.readers.is_some() {
            return Err(
                "this workload chooses its own nodes, Regions and keys, so it accepts only \
                 `kind`, `clients` and `reads`"
                    .to_owned(),
            );
        }
        Ok(())
    }
}
