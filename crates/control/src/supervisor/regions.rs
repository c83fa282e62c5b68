//! Regions that join or leave a running cluster.
//!
//! A Region is founded before anybody else knows it: until then it can be taken back as if nothing
//! had been asked. A node of another Region that cannot be told now learns of it when it is back:
//! one that is started reads the cluster's record, one that was frozen is told then.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_node::output;
use keyrum_peers::NodeName;
use keyrum_runtime::descriptors;
use keyrum_types::Region;
use tokio::time::{Instant, sleep};

use super::error::{START_LIMIT, SupervisorError};
use super::{POLL_INTERVAL, Supervisor};
use crate::clock;
use crate::host::Condition;
use crate::membership::describe_admission;
use crate::running::RunningCluster;

/// How long nodes that run may take to say that they know a Region.
const TELL_LIMIT: Duration = Duration::from_secs(5);

/// How often a node that could not be told is told again.
const TELL_AGAIN: Duration = Duration::from_secs(1);

impl Supervisor {
    /// Has a new Region join, and says what came of it.
    pub(super) async fn add_region(
        self: &Arc<Self>,
        name: &str,
        nodes: u64,
    ) -> Result<String, SupervisorError> {
        let no_name = |_| SupervisorError::NoRegionName(name.to_owned());
        let region: Region = name.parse().map_err(no_name)?;
        let _one_at_a_time = self.joining.lock().await;
        if !self.is_ready() {
            return Err(SupervisorError::Busy);
        }
        let ids: Vec<_> = (1..=nodes).collect();
        // An addition that was interrupted goes on, and one that came about all the same has nothing left to do.
        let is_begun = {
            let folder = self.folder();
            let known = folder.region(&region);
            known.is_some_and(|known| known.joined && known.founders == ids)
        };
        if !is_begun {
            self.check_descriptors(ids.len(), 0)?;
            self.folder()
                .add_region(&region, ids, &*self.world.entropy)?;
        }
        let is_founded = !self.folder().is_joining(&region);
        if !is_founded && let Err(cause) = self.found(&region).await {
            return Err(self.take_back_region(region, cause).await);
        }
        let untold = self.finish_joining().await?;
        self.write_ready_file()?;
        self.wait_for_readiness(self.nodes_of(&region)).await;
        let members = match nodes {
            1 => "1 node".to_owned(),
            nodes => format!("{nodes} nodes"),
        };
        let admins = || {
            self.nodes_of(&region)
                .iter()
                .map(|node| self.admin(node))
                .collect()
        };
        let admission = describe_admission(&region, admins, Duration::ZERO).await;
        Ok(match untold.join(", ") {
            none if none.is_empty() => format!(
                "{region} has joined with {members}; every node of the other Regions knows about the new Region"
            ),
            untold => format!(
                "{region} has joined with {members}; these nodes of other Regions will learn about the new Region \
                 when they are reachable: {untold}"
            ),
        } + &admission)
    }

    /// Fails unless this process has the file descriptors for `new` nodes in a Region that has `present` nodes.
    pub(super) fn check_descriptors(
        &self,
        new: usize,
        present: usize,
    ) -> Result<(), SupervisorError> {
        let needed = match self.host.is_in_process() {
            // A node has its files and listeners, and both ends of its connections to its peers and to other Regions.
            true => new * (8 + 4 * (new + 2 * present)) + 6 * self.folder().record().regions.len(),
            // The supervisor has only a node's pipes, and the endpoint's connections to it.
            false => new * 6,
        };
        descriptors::check_available(needed).map_err(SupervisorError::TooFewDescriptors)
    }

    /// Forgets a Region that the others have fenced, and stops its nodes.
    pub(super) async fn remove_region(&self, region: &Region) -> Result<(), SupervisorError> {
        let _one_at_a_time = self.joining.lock().await;
        self.folder().remove_region(region)?;
        self.host.route(&self.folder());
        for node in self.nodes_of(region) {
            self.end(&node).await?;
        }
        self.write_ready_file()?;
        Ok(())
    }

    /// Starts a Region's nodes and waits until it has a leader.
    async fn found(&self, region: &Region) -> Result<(), SupervisorError> {
        let nodes = self.folder().nodes().into_iter();
        let nodes: Vec<_> = nodes.filter(|node| node.region == *region).collect();
        self.start_nodes(&nodes).await?;
        for node in &nodes {
            self.wait_until_up(node)
                .await
                .map_err(|error| match error {
                    // The output it names goes with the Region.
                    SupervisorError::Silent { .. } => SupervisorError::NotFounded {
                        region: region.clone(),
                    },
                    other => other,
                })?;
        }
        let deadline = Instant::now() + START_LIMIT;
        while !self.has_leader(region).await {
            self.check_quorum(region).await?;
            if Instant::now() > deadline {
                let region = region.clone();
                return Err(SupervisorError::NotFounded { region });
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Undoes an addition that failed before another Region knew of it, and says what is to be
    /// reported.
    async fn take_back_region(&self, region: Region, cause: SupervisorError) -> SupervisorError {
        let taken_back = async {
            for node in self.nodes_of(&region) {
                self.end(&node).await?;
            }
            self.folder().unmake_region(&region)?;
            self.publish_nodes()
        };
        match taken_back.await {
            Ok(()) => cause,
            Err(removal) => SupervisorError::HalfJoined {
                region,
                cause: Box::new(cause),
                removal: Box::new(removal),
            },
        }
    }

    /// Has the others know the Regions that have been founded since they joined. Gives the nodes
    /// that could not be told, and why.
    pub(super) async fn finish_joining(self: &Arc<Self>) -> Result<Vec<String>, SupervisorError> {
        let new: Vec<Region> = {
            let folder = self.folder();
            let names = folder.record().regions.iter().map(|region| &region.name);
            names
                .filter(|name| folder.is_joining(name))
                .cloned()
                .collect()
        };
        for region in &new {
            self.level_clock(region).await;
        }
        self.folder().note_founded()?;
        self.host.route(&self.folder());
        if new.is_empty() {
            return Ok(Vec::new());
        }
        let nodes = self.node_names();
        let told = nodes.iter().map(|node| self.tell_in_time(node, &new));
        let told = join_all(told).await;
        let mut untold = Vec::new();
        for (node, why) in nodes.into_iter().zip(told) {
            if let Some(why) = why {
                untold.push(format!("{node} ({why})"));
                let (this, new) = (self.clone(), new.clone());
                keyrum_runtime::spawn(async move { this.tell_when_back(&node, &new).await });
            }
        }
        Ok(untold)
    }

    /// Moves a joining Region's clock to where the others' were moved by hand: all of them tell one
    /// time.
    async fn level_clock(self: &Arc<Self>, region: &Region) {
        let root = self.folder().root().to_owned();
        let error = match RunningCluster::supervised(&root) {
            Ok(cluster) => {
                let cluster = cluster.with_supervisor(self.clone());
                clock::level(&cluster, Some(region))
                    .await
                    .failed
                    .remove(region)
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(error) = error {
            output::remark(&format!(
                "keyrum: the clock of {region} may be behind the other Regions' clocks ({error}); run `keyrum clock \
                 level` to align it"
            ));
        }
    }

    /// Has a node look which Regions there are. Why it does not know them all, if it does not.
    async fn tell_in_time(&self, node: &NodeName, new: &[Region]) -> Option<String> {
        let deadline = Instant::now() + TELL_LIMIT;
        loop {
            let condition = self.condition(node).await?;
            if condition != Condition::Running {
                return Some(condition.to_string());
            }
            if self.tell(node, new).await {
                return None;
            }
            if Instant::now() > deadline {
                return Some("not responding".to_owned());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Tells a node whenever it may answer, until it knows, or has no process: a new one reads the
    /// record.
    async fn tell_when_back(&self, node: &NodeName, new: &[Region]) {
        loop {
            match self.condition(node).await {
                Some(Condition::Running) => {
                    if self.tell(node, new).await {
                        return;
                    }
                }
                Some(Condition::Paused) => {}
                Some(_) | None => return,
            }
            sleep(TELL_AGAIN).await;
        }
    }

    async fn tell(&self, node: &NodeName, new: &[Region]) -> bool {
        let known = self.admin(node).look_for_regions().await;
        let known = known.unwrap_or_default();
        let knows = |region: &Region| {
            *region == node.region || known.iter().any(|name| name == region.as_str())
        };
        new.iter().all(knows)
    }
}
