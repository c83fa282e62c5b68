//! Creates a simulated cluster's initial identities and keys before a run begins.
//!
//! *Seeding* means installing the accounts, users, roles and keys of a [`Deployment`], and has nothing to do with the
//! run's random seed.
//!
//! As under `keyrum cluster up`, the nodes first run on a network of their own, without faults or clients, and with no
//! safety mechanism switched off. The run then starts them from the same disks. Its times, faults and measurements
//! therefore do not depend on how long the installation took. The installation is deterministic, like the run.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use keyrum_consensus::Timing;
use keyrum_control::Failure;
use keyrum_control::provision::{Provision, wait_for_deliveries};
use keyrum_control::region_client::RegionClient;
use keyrum_lab::state_checks::Finding;
use keyrum_node::deployment::Deployment;
use keyrum_server::admin::identities::IdentityList;
use keyrum_service::Service;
use keyrum_state::FEATURE_LEVEL_SUPPORTED;
use keyrum_store::CrashMode;
use keyrum_terminal::output;
use keyrum_types::{AccountId, LogIndex, MultiRegionRole};

use super::{RUN, Run, membership};
use crate::STEP_MS;
use crate::clock_and_entropy::SimTime;
use crate::fault_effects::EffectCounts;
use crate::hosts::Hosts;
use crate::network::{SharedNetwork, SimNetwork};
use crate::node::{ClusterContext, Machine};
use crate::operator::{self, Operator};
use crate::switchboard::SwitchedOff;
use crate::trace::Trace;

/// How long before the run the installation begins, which is also its time limit.
const LEAD_MS: u32 = 120_000;

/// What the run's checks must know about the installation.
#[derive(Default)]
pub(super) struct Seeded {
    /// The last log index that the installation applied, by the index of the Region.
    last_indexes: BTreeMap<usize, LogIndex>,
    /// The accounts with seeded keys, except the account that the run's clients use.
    pub(super) other_accounts: BTreeSet<AccountId>,
    /// The identities after the installation, with the logical IDs by which templates name their resources. A fault
    /// that names one is resolved against this list. `None` if nothing was installed.
    pub(super) identities: Option<IdentityList>,
}

impl Seeded {
    /// Returns the first log index of a Region that the run's clients can have caused.
    pub(super) fn first_client_index(&self, region: usize) -> LogIndex {
        self.last_indexes.get(&region).map_or(0, |last| last + 1)
    }
}

impl Run {
    /// Puts the deployment's contents on the disks of the run's *machines*, the simulated hosts, which have not run
    /// yet. `provision` is the installer, which creates the identities and keys.
    pub(super) fn install_deployment(&mut self, provision: Option<&Arc<dyn Provision>>) -> Result<(), Finding> {
        // All machines have the same cluster settings, so any of them will do.
        if !self.machines[0].cluster.deployment.has_contents() {
            return Ok(());
        }

        // Install on temporary machines that share the disks of the run's machines. An error is returned only at the
        // end, after they have been stopped.
        let provision = provision.expect("a deployment with seed files or identities needs `SimOptions::provision`");
        let mut installation = Installation::start(self);
        let identities = installation.provision(provision.clone());
        let result = identities.and_then(|identities| self.check_and_record_contents(&installation, identities));

        // Stop the temporary nodes, and hand what they keep outside the shared disk to the run's machines. Crashing the
        // disk first loses no writes, but keeps a node from writing anything more while it is dropped.
        for (machine, temporary) in self.machines.iter().zip(&installation.machines) {
            temporary.disk.borrow().crash(CrashMode::KeepAll);
            installation.hosts.kill(&temporary.location.host());
            machine.last_start.replace(temporary.last_start.take());
            machine.audit.replace(temporary.audit.take());
            // The count of boots seeds a node's random numbers, so it continues in order not to repeat them.
            machine.process.borrow_mut().boots = temporary.process.take().boots;
        }
        result.map_err(|error| Finding::new(RUN, error))
    }

    /// Tells the run's checks and its script which keys and identities exist. Fails if the contents do not suit them.
    fn check_and_record_contents(
        &mut self,
        installation: &Installation,
        identities: IdentityList,
    ) -> Result<(), Failure> {
        // Note each Region's last log index and its keys. Reject a key that is the primary in two Regions.
        let services = installation.services().ok_or("a node has stopped")?;
        let mut primary_regions = BTreeMap::new();
        // `services` has one entry for each of the installation's machines, in the same order.
        for (machine, service) in installation.machines.iter().zip(services) {
            let region = machine.location.region;
            let state = service.group().state();
            let last_index = self.seeded.last_indexes.entry(region).or_default();
            let applied = *service.group().applied().borrow();
            *last_index = (*last_index).max(applied);
            // Start the Region's monitor at this state. The nodes replay the installation's log entries when the run
            // begins, and the monitor must not count those as changes during the run.
            self.monitors[region].advance(applied, state.clone());

            for key in state.all_keys() {
                self.cluster_map.seeded_keys.borrow_mut().insert(key.id.to_string());
                self.seeded.other_accounts.insert(key.reference().account);
                if key.multi_region != Some(MultiRegionRole::Primary) {
                    continue;
                }
                // Every node of a Region reports the key, so only a second Region is a conflict.
                let primary_region = *primary_regions.entry(key.reference()).or_insert(region);
                if primary_region != region {
                    let message = format!(
                        "the seed files define {} as a primary key in two Regions, which the checks cannot tell from \
                         a bug; describe one of them under `replicas`",
                        key.id
                    );
                    return Err(message.into());
                }
            }
        }
        self.seeded.other_accounts.remove(&self.cluster_map.account);

        // Log the result, and pass the identities on. The script checks that they include its callers.
        let count = self.cluster_map.seeded_keys.borrow().len();
        self.trace.line("run", format_args!("the deployment is installed, with {count} keys"));
        if let Some(script) = &self.script {
            for warning in script.run.set_principals(&identities)? {
                output::print_stderr(&format!("warning: {warning}"));
            }
        }
        self.seeded.identities = Some(identities);
        Ok(())
    }
}

/// A second set of machines, on the disks of a run's machines.
struct Installation {
    cluster: ClusterContext,
    hosts: Hosts,
    /// One temporary machine for each of the run's machines, in the same order.
    machines: Vec<Rc<Machine>>,
    operator: Operator,
}

impl Installation {
    /// Starts a node on each disk of the run's machines. These nodes have their own time and network, and log nothing.
    fn start(run: &Run) -> Self {
        // Copy the run's settings, without its faults and its latencies. Of the deployment, keep only the account and
        // `enforce_iam`, so that emulated delays and quotas do not slow the installation.
        let time = SimTime::default();
        let effects = EffectCounts::default();
        let original = &run.machines[0].cluster;
        let mut deployment = Deployment { account: original.deployment.account, ..Deployment::default() };
        deployment.emulation.enforce_iam = original.deployment.emulation.enforce_iam;
        let cluster = ClusterContext {
            deployment: Rc::new(deployment),
            latencies_of: None,
            timing: Timing::default(),
            network: Arc::new(SharedNetwork::new(run.seed, time.clone(), effects.clone(), &original.inventory)),
            trace: Trace::new(time.clone(), None),
            switched_off: SwitchedOff::new(BTreeSet::new(), None, time.clone()),
            key_stores: None,
            service_faults: Vec::new(),
            certificates: None,
            effects,
            time,
            ..original.clone()
        };

        // Start the nodes. They can share one monotonic clock, because no fault changes a clock's rate.
        let has_own_clocks = false;
        let mut hosts = Hosts::new(run.seed, has_own_clocks);
        let mut machines = Vec::new();
        for machine in &run.machines {
            // A clone of a simulated disk shares its files.
            let machine = Machine::new(machine.location, machine.disk.borrow().clone(), cluster.clone());
            // The installation lies in the run's past, so that no clock goes backward when the run begins.
            machine.clock.set_offset_ms(-i64::from(LEAD_MS));
            membership::start_machine(&mut hosts, &machine);
            machines.push(machine);
        }

        let mut world = run.operator.world.clone();
        world.network = Arc::new(SimNetwork {
            host: operator::HOST.into(),
            shared: cluster.network.clone(),
            time: cluster.time.clone(),
        });
        Self { cluster, hosts, machines, operator: Operator::new(world) }
    }

    /// Returns the KMS service of each node, or `None` unless all have started and reached the latest feature level.
    fn services(&self) -> Option<Vec<Service>> {
        let service = |machine: &Rc<Machine>| {
            let service = machine.process.borrow().running.as_ref()?.service.clone();
            (service.group().state().feature_level() >= FEATURE_LEVEL_SUPPORTED).then_some(service)
        };
        self.machines.iter().map(service).collect()
    }

    /// Runs the installer, and returns the resulting identities.
    fn provision(&mut self, provision: Arc<dyn Provision>) -> Result<IdentityList, Failure> {
        // Wait for the nodes, and create admin API clients for those of the home Region, which manages the identities.
        let services = self.run_until(|| self.services())?;
        let home_region = 0;
        let home_nodes = self.cluster.inventory.nodes_in(home_region);
        let admins = home_nodes.into_iter().map(|node| operator::admin(&self.operator.world, node));
        let home = RegionClient::new(self.cluster.inventory.region(home_region), admins.collect());

        // Install, and wait until the other Regions have applied the resulting messages, such as those that create
        // replicas. Each wait has a timeout, so it is repeated until `run_until` gives up.
        let mut result = self.operator.start(&mut self.hosts, async move {
            provision.install(&home, &services).await?;
            while !wait_for_deliveries(&services).await {}
            Ok::<_, Failure>(home.serving_node().await?.identities().await?)
        });
        // The `?` is for the time limit. The value is the task's own result.
        self.run_until(|| result.try_recv().ok())?
    }

    /// Advances the installation's time until `poll` returns a value. Fails once the installation has taken `LEAD_MS`.
    fn run_until<T>(&self, mut poll: impl FnMut() -> Option<T>) -> Result<T, Failure> {
        let ClusterContext { time, network, .. } = &self.cluster;
        while time.ms() < LEAD_MS.into() {
            self.hosts.step(|| network.tcp.deliver());
            time.set_ms(time.ms() + STEP_MS);
            if let Some(result) = poll() {
                return Ok(result);
            }
        }

        let seconds = LEAD_MS / 1000;
        Err(format!("the deployment was not installed within {seconds} simulated seconds; use smaller seed files")
            .into())
    }
}
