//! Parses and validates the `[[workload]]` tables of a scenario file.
//!
//! A *workload* is a group of the lab's built-in clients. A [`WorkloadTable`] holds its settings as the file states
//! them. Validating the table and filling in the defaults yields a [`workload::Workload`], which the lab runs.

use std::time::Duration;

use keyrum_consensus::ReadMode;
use serde::Deserialize;

use super::{ExecutionMode, FaultKind, Scenario, Topology, some_time};
use crate::formatting::list;
use crate::node_choice::NodeSetting;
use crate::workload::{self, Route, WorkloadKind, client_policy};

/// The maximum number of clients in a workload.
const CLIENTS_MAX: usize = 1_000;
/// The maximum number of keys or aliases that a workload's clients share.
const OBJECTS_MAX: usize = 1_000;

/// A group of concurrent clients that run the same kind of workload.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkloadTable {
    /// The kind of workload, such as `"key-lifecycle"`.
    pub kind: String,
    /// The number of clients, from 1 to 1000. Default: `3`.
    #[serde(default)]
    pub clients: Option<usize>,
    /// The number of keys, aliases or multi-Region keys that the clients share, from 1 to 1000. Default: `3`.
    #[serde(default)]
    pub objects: Option<usize>,
    /// The read mode of the clients. Default: `"eventual"` if the topology has a `propagation_delay`, and otherwise
    /// `"linearizable"`. The kinds `sessions` and `families` mix several modes by default.
    #[serde(default)]
    pub reads: Option<ReadMode>,
    /// Where the clients send their requests, resolved from `node_setting`.
    #[serde(skip)]
    pub route: Route,
    /// The one node that the clients call directly: `"leader"`, `"follower"`, a node id, or a name that includes the
    /// Region, such as `"us-east-1/2"`. With `"random"`, they probe all nodes directly and never retry. Default: the
    /// clients call the cluster's endpoint.
    #[serde(default, rename = "node")]
    node_setting: Option<NodeSetting>,
    /// The name of the Region that the clients call. Default: the clients are spread over the Regions.
    #[serde(default)]
    pub region: Option<String>,
    /// The longest pause between two calls of a client, from `"10ms"` to `"10s"`. Default: `"160ms"`, which a
    /// simulation's seed may lengthen for `sessions` and `families`.
    #[serde(default, deserialize_with = "some_time")]
    pub pause: Option<Duration>,
    /// How long a client waits for a response before it gives up on that attempt, from `"100ms"` to `"7s"`. Default:
    /// `"7s"`.
    #[serde(default, deserialize_with = "some_time")]
    pub timeout: Option<Duration>,
    /// The Region in which a client repeats a read or a cryptographic call after all its attempts in `region` have
    /// failed. Only `key-uses` and `primary-moves` have their keys in both. Default: `"none"`.
    #[serde(default)]
    pub fallback: Option<String>,
    /// Additional clients that only read the objects that this workload writes.
    #[serde(default)]
    pub readers: Option<ReadersTable>,
}

/// Clients that only read the objects that the other clients of their workload write.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadersTable {
    /// The number of readers, from 1 to 1000.
    pub clients: usize,
    /// The read mode of the readers.
    pub reads: ReadMode,
    /// Where the readers send their requests, resolved from `node_setting`.
    #[serde(skip)]
    pub route: Route,
    /// The node that the readers call, in the same form as the workload's `node`. Default: the endpoint.
    #[serde(default, rename = "node")]
    node_setting: Option<NodeSetting>,
}

impl WorkloadTable {
    /// Resolves the `node` settings of the clients and readers into routes. The named nodes must all be in one Region.
    pub(super) fn resolve_routes(&mut self) -> Result<(), String> {
        let readers = self.readers.iter_mut().map(|readers| (&mut readers.node_setting, &mut readers.route));
        for (node_setting, route) in [(&mut self.node_setting, &mut self.route)].into_iter().chain(readers) {
            if let Some(node_setting) = node_setting.take() {
                *route = node_setting.resolve(&mut self.region)?.map_or(Route::Random, Route::Node);
            }
        }
        Ok(())
    }

    /// Returns the shortest and the longest pause between two calls of a client.
    fn pause_range(&self, (shortest, default): (Duration, Duration)) -> Result<(Duration, Duration), &'static str> {
        let longest = self.pause.unwrap_or(default);
        if !(shortest..=Duration::from_secs(10)).contains(&longest) {
            return Err("`pause` must be from 10ms to 10s");
        }
        Ok((shortest, longest))
    }

    /// Returns the index of the Region to which the clients fall back from the Region `own`.
    fn fallback_region(
        &self,
        kind: WorkloadKind,
        own: Option<usize>,
        regions: &[String],
    ) -> Result<Option<usize>, String> {
        let Some(name) = &self.fallback else { return Ok(None) };
        if !matches!(kind, WorkloadKind::KeyUses | WorkloadKind::PrimaryMoves) {
            return Err(
                "`fallback` needs the same keys in two Regions; use the kind key-uses or primary-moves".to_owned()
            );
        }
        if self.route == Route::Random {
            return Err("clients of random nodes never repeat a call; remove `node` or `fallback`".to_owned());
        }
        let own = own.ok_or("`fallback` needs `region`, which names the Region that the clients try first")?;
        client_policy::fallback(name, own, regions)
    }

    /// Validates the table against the topology, and returns the workload with all defaults filled in.
    pub(super) fn to_workload(&self, topology: &Topology) -> Result<workload::Workload, String> {
        let kind = WorkloadKind::ALL.into_iter().find(|kind| kind.name() == self.kind).ok_or_else(|| {
            format!("unknown workload kind; the kinds are {}", list(WorkloadKind::ALL.map(WorkloadKind::name)))
        })?;

        // Check the counts and the nodes.
        let readers = self.readers.as_ref();
        let mut counts = self.clients.into_iter().chain(readers.map(|readers| readers.clients));
        if counts.any(|clients| !(1..=CLIENTS_MAX).contains(&clients)) {
            return Err(format!("`clients` must be from 1 to {CLIENTS_MAX}"));
        }
        if self.objects.is_some_and(|count| !(1..=OBJECTS_MAX).contains(&count)) {
            return Err(format!("`objects` must be from 1 to {OBJECTS_MAX}"));
        }
        for route in [self.route].into_iter().chain(readers.map(|readers| readers.route)) {
            if let Route::Node(node) = route {
                topology.check_node(node)?;
            }
        }

        // Check what only some kinds require or reject.
        let regions = topology.regions();
        if kind.is_multi_region() && regions.len() == 1 {
            return Err("this workload uses multi-Region keys, but the topology has only one Region".to_owned());
        }
        if kind.spans_regions() || kind == WorkloadKind::Identities {
            crate::names::require_one_partition(&topology.deployment().regions)?;
        }
        if matches!(kind, WorkloadKind::Sessions | WorkloadKind::Families)
            && (self.objects.is_some() || readers.is_some())
        {
            return Err("each client of this workload has its own keys, so it accepts neither `objects` nor `readers`"
                .to_owned());
        }
        if kind == WorkloadKind::Identities && readers.is_some() {
            return Err("each client of this workload has its own roles, so it does not accept `readers`".to_owned());
        }
        if kind == WorkloadKind::Families && self.region.is_some() {
            return Err("this workload calls every Region, so it does not accept a Region".to_owned());
        }

        let default = workload::Workload::new(kind);
        let region = regions.iter().position(|region| Some(region) == self.region.as_ref());
        Ok(workload::Workload {
            timeout: client_policy::timeout(self.timeout)?,
            fallback: self.fallback_region(kind, region, &regions)?,
            pause: self.pause_range(default.pause)?,
            clients: self.clients.unwrap_or(default.clients),
            key_count: self.objects.unwrap_or(default.key_count),
            reads: self.reads.or(topology.default_reads()),
            route: self.route,
            region,
            readers: readers.map(|readers| workload::Readers {
                clients: readers.clients,
                reads: readers.reads,
                route: readers.route,
            }),
            ..default
        })
    }
}

impl Scenario {
    /// Returns the workloads to run. A scenario with neither `[[workload]]` tables nor a script gets default workloads,
    /// which differ between a simulation and real processes.
    pub fn built_in_workloads(&self, execution_mode: ExecutionMode) -> Vec<workload::Workload> {
        let mut workloads = Vec::from_iter(self.workload_tables().map(|table| {
            table.to_workload(&self.topology).expect("the table was validated when the scenario was parsed")
        }));

        if workloads.is_empty() && self.script().is_none() {
            let region_count = self.topology.regions().len();
            workloads = match execution_mode {
                ExecutionMode::Simulation => workload::Workload::standard(region_count),
                ExecutionMode::Processes { .. } => workload::Workload::one_of_each_kind(region_count),
            };

            // A key store fault has an effect only if a client uses a custom key store.
            if self.fault_kinds().into_iter().any(|kind| matches!(kind, FaultKind::Store(_))) {
                workloads.push(workload::Workload::key_stores());
            }

            for workload in workloads.iter_mut().filter(|workload| workload.route == Route::Endpoint) {
                workload.reads = self.topology.default_reads();
            }
        }
        workloads
    }
}
