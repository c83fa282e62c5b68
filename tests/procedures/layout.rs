//! The operator's model of a cluster: its Regions, and the host and condition of each node.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crate::client::Client;

/// The names that Regions get, in order. A removed Region's name cannot be used again.
pub(crate) const REGIONS: [&str; 6] = ["us-east-1", "eu-west-1", "ap-south-1", "us-west-2", "sa-east-1", "eu-north-1"];

/// A host's number. On one machine, a host is only a group of nodes that fail together.
pub(crate) type Host = u8;

#[derive(Debug, Clone)]
pub(crate) struct Region {
    pub(crate) name: &'static str,
    /// Whether the Region has served a request. An added Region may wait for the first Region's identities.
    pub(crate) has_served: bool,
    /// Whether the Region was rebuilt from one node, and `cluster reconcile` has not yet reconnected it to
    /// the other Regions.
    pub(crate) needs_reconciliation: bool,
}

impl Region {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, has_served: false, needs_reconciliation: false }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Node {
    /// `REGION/ID`.
    pub(crate) name: String,
    pub(crate) region: &'static str,
    pub(crate) id: u8,
    pub(crate) host: Host,
    pub(crate) url: String,
    pub(crate) is_voter: bool,
    pub(crate) is_started: bool,
    /// Whether the node has lost its data. It may have been restarted nevertheless.
    pub(crate) is_wiped: bool,
}

impl Node {
    /// Returns a voter that has not been started. On one machine, its URL is known only after the start.
    pub(crate) fn new(region: &'static str, id: u8, host: Host) -> Self {
        Self {
            name: format!("{region}/{id}"),
            region,
            id,
            host,
            url: format!("http://{}:{}", address(host), ports(region)[0]),
            is_voter: true,
            is_started: false,
            is_wiped: false,
        }
    }

    /// Returns whether the node is a voter that still has its data. It may be down.
    pub(crate) fn is_intact_voter(&self) -> bool {
        self.is_voter && !self.is_wiped
    }

    pub(crate) fn is_active_voter(&self) -> bool {
        self.is_intact_voter() && self.is_started
    }

    pub(crate) fn client(&self) -> Client {
        Client { url: self.url.clone(), region: self.region }
    }
}

pub(crate) fn address(host: Host) -> String {
    format!("10.77.0.{host}")
}

/// Returns the API, peer and admin ports of a Region's nodes in a multi-host cluster.
pub(crate) fn ports(region: &str) -> [usize; 3] {
    let index = REGIONS.iter().position(|name| *name == region).unwrap();
    [4601, 4701, 4801].map(|port| port + index)
}

#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub(crate) is_multi_host: bool,
    /// Whether the cluster accepts undeclared access keys.
    pub(crate) accepts_any_key: bool,
    /// The first Region manages the identities.
    pub(crate) regions: Vec<Region>,
    pub(crate) nodes: Vec<Node>,
}

impl Layout {
    /// Replaces all nodes with `size()` new ones in each Region. Node N is on host N.
    pub(crate) fn with_new_nodes(mut self, mut size: impl FnMut() -> u8) -> Self {
        self.nodes.clear();
        for region in &self.regions {
            let nodes = (1..=size()).map(|id| Node::new(region.name, id, id));
            self.nodes.extend(nodes);
        }
        self
    }

    pub(crate) fn region_names(&self) -> Vec<&'static str> {
        self.regions.iter().map(|region| region.name).collect()
    }

    pub(crate) fn first_region(&self) -> &'static str {
        self.regions[0].name
    }

    pub(crate) fn region_mut(&mut self, name: &str) -> &mut Region {
        let mut regions = self.regions.iter_mut();
        regions.find(|region| region.name == name).unwrap()
    }

    pub(crate) fn node_mut(&mut self, name: &str) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.name == name).unwrap()
    }

    pub(crate) fn select(&self, filter: impl Fn(&Node) -> bool) -> Vec<Node> {
        let nodes = self.nodes.iter();
        nodes.filter(|node| filter(node)).cloned().collect()
    }

    /// Returns the hosts that have a matching node.
    pub(crate) fn hosts(&self, filter: impl Fn(&Node) -> bool) -> BTreeSet<Host> {
        self.select(filter).iter().map(|node| node.host).collect()
    }

    /// Returns whether a majority of a Region's voters match `filter`.
    pub(crate) fn majority(&self, region: &str, filter: impl Fn(&Node) -> bool) -> bool {
        let voters = self.select(|node| node.region == region && node.is_voter);
        voters.iter().filter(|node| filter(node)).count() * 2 > voters.len()
    }

    pub(crate) fn has_quorum(&self, region: &str) -> bool {
        self.majority(region, Node::is_active_voter)
    }

    /// Returns whether the first Region has a quorum, and need not be reconciled with another Region first.
    pub(crate) fn accepts_identity_writes(&self) -> bool {
        self.has_quorum(self.first_region()) && (self.regions.len() == 1 || !self.regions[0].needs_reconciliation)
    }

    /// Returns the Regions that have lost the data of so many voters that they can never have a quorum again.
    pub(crate) fn without_quorum(&self) -> Vec<&'static str> {
        let mut names = self.region_names();
        names.retain(|name| !self.majority(name, Node::is_intact_voter));
        names
    }

    pub(crate) fn all_have_quorum(&self) -> bool {
        self.region_names().iter().all(|name| self.has_quorum(name))
    }

    /// Returns whether every Region can receive every other Region's messages.
    pub(crate) fn is_connected(&self) -> bool {
        self.all_have_quorum() && !self.regions.iter().any(|region| region.needs_reconciliation)
    }

    /// Returns whether a node must serve requests: it is a running voter with its data, and its Region has a quorum and
    /// has joined the cluster.
    pub(crate) fn must_serve(&self, node: &Node) -> bool {
        let has_served = |region: &Region| region.name == node.region && region.has_served;
        let has_joined = self.regions.iter().any(has_served) || self.is_connected();
        node.is_active_voter() && self.has_quorum(node.region) && has_joined
    }

    /// Returns the topology file of a new cluster with these nodes.
    pub(crate) fn topology(&self, identities: &std::path::Path) -> String {
        let mut text = format!("port = 0\nsnapshot_entries = 40\nidentities = {identities:?}\n");
        if self.accepts_any_key {
            text += "credentials = \"any\"\n";
        }
        if self.accepts_any_key && self.is_multi_host {
            text += "anybody_on_the_network = true\n";
        }
        for region in self.region_names() {
            writeln!(text, "[[region]]\nname = {region:?}\nnodes = [").unwrap();
            for node in self.select(|node| node.region == region) {
                write!(text, "{{ id = {}", node.id).unwrap();
                if self.is_multi_host {
                    let (address, [api, peer, admin]) = (address(node.host), ports(region));
                    write!(text, ", address = {address:?}, api = {api}, peer = {peer}, admin = {admin}").unwrap();
                }
                text += " },\n";
            }
            text += "]\n";
        }
        text
    }
}

impl std::fmt::Display for Layout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for node in &self.nodes {
            write!(f, " {}@{}", node.name, node.host)?;
            let marks = [(!node.is_voter, "(learner)"), (!node.is_started, "(down)"), (node.is_wiped, "(wiped)")];
            for (_, mark) in marks.iter().filter(|(applies, _)| *applies) {
                f.write_str(mark)?;
            }
        }
        Ok(())
    }
}
