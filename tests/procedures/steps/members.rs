//! Steps that add a node to a Region, remove one, or rebuild a Region from a single node.

use super::{Operator, StepResult, choose};
use crate::command::{CommandError, or_already_done};
use crate::layout::{Host, Node, address};
use crate::ledger::Change;

const NODES_MAX: usize = 4;

impl Operator {
    /// Returns a number that no node and no host has had, because a cluster starts with numbers up to 3 and each step
    /// uses at most one more.
    fn unused_number(&self) -> u8 {
        u8::try_from(self.step).unwrap() + 3
    }

    /// Returns the hosts whose nodes are all intact and running.
    pub(super) fn healthy_hosts(&self) -> Vec<Host> {
        let layout = &self.site.layout;
        let impaired = layout.hosts(|node| node.is_wiped || !node.is_started);
        layout.hosts(|node| !impaired.contains(&node.host)).into_iter().collect()
    }

    pub(super) fn growable_regions(&self) -> Vec<&'static str> {
        let layout = &self.site.layout;
        let mut names = layout.region_names();
        names.retain(|name| {
            let nodes = layout.select(|node| node.region == *name);
            nodes.len() < NODES_MAX && nodes.iter().any(|node| layout.must_serve(node))
        });
        names
    }

    /// Adds a node on a new or an existing host. On several hosts, its promotion may be left to a later step.
    pub(super) async fn add_node(&mut self) -> StepResult {
        let region = choose(self.growable_regions(), &mut self.rng);
        let occupied_hosts = self.site.layout.hosts(|node| node.region == region);
        let mut hosts = self.healthy_hosts();
        hosts.retain(|host| !occupied_hosts.contains(host));
        hosts.push(self.unused_number());
        let mut node = Node::new(region, self.unused_number(), choose(hosts, &mut self.rng));
        if !self.site.layout.is_multi_host {
            or_already_done(
                self.run_on_random_host(&format!("cluster add {}", node.name)).await,
                "is already a voter",
            )?;
            node.is_started = true;
            self.site.layout.nodes.push(node);
            self.site.find_urls().await.expect("the cluster runs");
            return Ok(Change::None);
        }
        let line = format!("cluster add {} --address {}", node.name, address(node.host));
        self.run_on_random_host(&line).await?;
        node.is_voter = false;
        self.site.layout.nodes.push(node.clone());
        if let Err(error) = self.site.install(std::slice::from_ref(&node), "").await {
            // The host with the CA may be down and not know the node. A later step removes the node.
            self.site.layout.node_mut(&node.name).is_wiped = true;
            return Err(error);
        }
        if self.rng.u8(..3) == 0 {
            self.promote(&node).await?;
        }
        Ok(Change::None)
    }

    pub(super) fn promotable_nodes(&self) -> Vec<Node> {
        let layout = &self.site.layout;
        layout.select(|node| !node.is_voter && !node.is_wiped && node.is_started && layout.has_quorum(node.region))
    }

    pub(super) async fn promote_node(&mut self) -> StepResult {
        let node = choose(self.promotable_nodes(), &mut self.rng);
        self.promote(&node).await?;
        Ok(Change::None)
    }

    async fn promote(&mut self, node: &Node) -> Result<(), CommandError> {
        // Until the node listens, the command only repeats its instructions.
        for _ in 0..20 {
            let output = or_already_done(
                self.run_on_random_host(&format!("cluster add {}", node.name)).await,
                "is already a voter",
            )?;
            if !output.contains("is not running yet") {
                self.site.layout.node_mut(&node.name).is_voter = true;
                return Ok(());
            }
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        }
        panic!("the new node {} does not run", node.name);
    }

    /// Returns the nodes whose Region has a quorum with and without them. If any of them are wiped, returns only those.
    pub(super) fn removable_nodes(&self) -> Vec<Node> {
        let layout = &self.site.layout;
        let mut nodes = layout.select(|node| {
            let mut without = layout.clone();
            without.nodes.retain(|other| other.name != node.name);
            layout.has_quorum(node.region) && without.has_quorum(node.region)
        });
        if nodes.iter().any(|node| node.is_wiped) {
            nodes.retain(|node| node.is_wiped);
        }
        nodes
    }

    pub(super) async fn remove_node(&mut self) -> StepResult {
        let name = choose(self.removable_nodes(), &mut self.rng).name;
        or_already_done(self.run_on_random_host(&format!("cluster remove {name}")).await, "there is no node")?;
        self.site.forget(|node| node.name == name);
        Ok(Change::None)
    }

    /// Returns the nodes from which their Region could be rebuilt after the loss of its other voters.
    pub(super) fn survivors(&self) -> Vec<Node> {
        let layout = &self.site.layout;
        let voters = |region| layout.select(|node| node.region == region && node.is_voter);
        layout.select(|node| node.is_intact_voter() && voters(node.region).len() > 1)
    }

    /// Rebuilds the Regions that have permanently lost their quorum. If there are none, destroys all but one node of
    /// some Region, and rebuilds that Region.
    pub(super) async fn force_quorum(&mut self) -> StepResult {
        let mut candidates = self.survivors();
        // A node that is down has missed writes, so a quorum of that node loses the most.
        self.rng.shuffle(&mut candidates);
        candidates.sort_by_key(|node| node.is_started);
        let mut regions = self.site.layout.without_quorum();
        if regions.is_empty() {
            regions.push(candidates[0].region);
        }
        self.site.stop_supervisor().await;
        let mut survivors = Vec::new();
        for region in regions {
            let survivor = candidates.iter().find(|node| node.region == region).unwrap();
            self.rebuild_from(survivor).await;
            survivors.push(survivor.clone());
        }
        if self.site.layout.is_multi_host {
            for survivor in &survivors {
                self.site.start(survivor).await;
            }
        } else {
            self.site.start_supervisor().await.expect("a rebuilt cluster starts");
        }
        Ok(Change::QuorumForced(survivors))
    }

    /// Destroys the other nodes of the survivor's Region, and runs `cluster force-quorum` to make the survivor its only
    /// member.
    async fn rebuild_from(&mut self, survivor: &Node) {
        let is_lost = |node: &Node| node.region == survivor.region && node.name != survivor.name;
        self.site.kill(|node| node.region == survivor.region).await;
        self.site.destroy(is_lost).await;
        let voters = self.site.layout.select(|node| is_lost(node) && node.is_voter);
        let mut lost: Vec<_> = voters.into_iter().map(|node| node.name).collect();
        for attempt in 1.. {
            let line = format!("cluster force-quorum {} --lost {}", survivor.name, lost.join(","));
            let force_quorum = self.site.command(survivor.host, &line);
            let Err(CommandError(reason)) = force_quorum.run_with_random_interruption(&mut self.rng).await else {
                break;
            };
            assert!(attempt < 4, "the forced quorum keeps failing: {reason}");
            // The survivor may have missed membership changes. The error then names the voters that it knows.
            if reason.contains("the voters are ") {
                lost.clear();
            }
            let words = reason.rsplit("the voters are ").next().unwrap().split([' ', ',']);
            let other_voters = words.filter(|word| word.starts_with(survivor.region) && *word != survivor.name);
            lost.extend(other_voters.map(str::to_owned));
        }
        self.site.forget(|node| lost.contains(&node.name));
        // The remaining lost nodes are still registered, until a later step removes them.
        for node in self.site.layout.nodes.iter_mut().filter(|node| is_lost(node)) {
            node.is_voter = false;
        }
        self.site.layout.region_mut(survivor.region).needs_reconciliation = true;
    }
}
