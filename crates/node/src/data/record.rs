//! `cluster.json`: what a data folder remembers about its cluster between runs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use keyrum_types::{Entropy, NodeId, Region, hex};
use serde::{Deserialize, Serialize};

use super::{DataError, DataFolder, data_in, io_at, is_held};
use crate::files;
use crate::output;
use crate::ports;
use crate::topology::{Address, Topology, localhost};

/// The only form of `cluster.json` so far.
const FORMAT: u32 = 1;

/// What the folder remembers about its cluster between runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    /// Which form the file has.
    format: u32,
    /// 32 hex digits, drawn when the folder was made; names the cluster in certificates.
    pub cluster_id: String,
    /// Whether a reset was begun and not finished: then what the nodes left counts for nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resetting: bool,
    /// Whether a node's history has a bound unless the topology says otherwise. Folders that were made before
    /// there was one keep all of theirs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bounded_history: bool,
    /// In the topology's order.
    pub regions: Vec<RegionRecord>,
    /// The Regions that an operator removed. Their names are never used again, even if a topology still has them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed_regions: BTreeSet<Region>,
}

/// One Region's part of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionRecord {
    /// Its name.
    pub name: Region,
    /// The nodes the topology asked for when the folder was made.
    pub founders: Vec<NodeId>,
    /// Whether its group was founded: from then on no node may found it again, not even one
    /// that lost its data.
    pub founded: bool,
    /// What other Regions wrap material to, in base64; pinned when the Region was made. `None` in
    /// a record of a time when Regions had none, until the cluster is next started.
    #[serde(default)]
    pub public_key: Option<String>,
    /// The nodes it has now.
    pub nodes: Vec<NodeRecord>,
    /// Ids of nodes that are gone; an id is never used twice.
    pub removed: Vec<NodeId>,
    /// Whether it joined a cluster that was made without it: a topology need not name it, and the
    /// other Regions know it only once it is founded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
}

impl RegionRecord {
    /// A Region that was never started, without ports.
    pub(super) fn new(name: &Region, founders: Vec<NodeId>, joined: bool) -> Self {
        let nodes = founders.iter().copied().map(NodeRecord::without_ports);
        Self {
            name: name.clone(),
            nodes: nodes.collect(),
            founders,
            public_key: None,
            founded: false,
            removed: Vec::new(),
            joined,
        }
    }

    /// Whether the cluster's other Regions may know it.
    pub(super) fn is_known(&self) -> bool {
        self.founded || !self.joined
    }
}

/// One node's part of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRecord {
    /// Its id.
    pub id: NodeId,
    /// Where others reach it.
    #[serde(default = "localhost", skip_serializing_if = "is_localhost")]
    pub address: Address,
    /// Where it listens, if that is elsewhere than at its address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind: Option<IpAddr>,
    /// Port for KMS calls.
    pub api: u16,
    /// Port for its peers.
    pub peer: u16,
    /// Port for operators.
    pub admin: u16,
    /// Whether it has had data. From then on it must not start without: it may have voted.
    pub started: bool,
}

impl NodeRecord {
    /// A node that was never started.
    pub(super) fn without_ports(id: NodeId) -> Self {
        Self {
            id,
            address: localhost(),
            bind: None,
            api: 0,
            peer: 0,
            admin: 0,
            started: false,
        }
    }

    /// Where others reach it for KMS calls: `HOST:PORT`.
    pub fn api_at(&self) -> String {
        self.address.with_port(self.api)
    }

    /// Where its peers reach it: `HOST:PORT`.
    pub fn peer_at(&self) -> String {
        self.address.with_port(self.peer)
    }

    /// Where operators reach it: `HOST:PORT`.
    pub fn admin_at(&self) -> String {
        self.address.with_port(self.admin)
    }

    /// Where it listens with one of its ports.
    pub fn listens_at(&self, port: u16) -> SocketAddr {
        (self.bound_ip(), port).into()
    }

    /// Where it listens with each of its ports.
    pub fn listeners(&self) -> [SocketAddr; 3] {
        [self.api, self.peer, self.admin].map(|port| self.listens_at(port))
    }

    fn bound_ip(&self) -> IpAddr {
        match (self.bind, &self.address) {
            (Some(ip), _) => ip,
            (None, Address::Ip(ip)) => *ip,
            // What a name leads to may be another address tomorrow.
            (None, Address::Name(_)) => ports::every_address(),
        }
    }

    /// The ports it listens on.
    pub(super) fn ports_mut(&mut self) -> [&mut u16; 3] {
        [&mut self.api, &mut self.peer, &mut self.admin]
    }
}

fn is_localhost(address: &Address) -> bool {
    *address == localhost()
}

impl Record {
    /// Whether its nodes are on several machines, or may be: each has a folder with its own nodes' part.
    pub fn is_spread(&self) -> bool {
        let mut nodes = self.regions.iter().flat_map(|region| &region.nodes);
        nodes.any(|node| !node.address.is_loopback())
    }

    /// Where a node listens that is added to a Region of this machine: where the others do or, if they have
    /// addresses of their own, at the next one after theirs that no node has.
    pub(super) fn next_address(&self, region: &Region) -> Address {
        let addresses = |region: &RegionRecord| -> Vec<Ipv4Addr> {
            let nodes = region.nodes.iter();
            let addresses = nodes.filter_map(|node| match node.address {
                Address::Ip(IpAddr::V4(ip)) => Some(ip),
                Address::Ip(IpAddr::V6(_)) | Address::Name(_) => None,
            });
            addresses.collect()
        };
        let used: BTreeSet<_> = self.regions.iter().flat_map(addresses).collect();
        let ours = self.regions.iter().filter(|held| held.name == *region);
        let greatest = ours.flat_map(addresses).max();
        let Some(greatest) = greatest.filter(|ip| *ip != Ipv4Addr::LOCALHOST) else {
            return localhost();
        };
        let mut after = (u32::from(greatest) + 1..).map(Ipv4Addr::from);
        let next = after.find(|address| !used.contains(address));
        let next = next.filter(Ipv4Addr::is_loopback);
        next.map_or_else(localhost, |ip| Address::Ip(ip.into()))
    }

    /// Forgets a Region, but never its name.
    pub(super) fn remove_region(&mut self, name: &Region) {
        self.regions.retain(|region| region.name != *name);
        self.removed_regions.insert(name.clone());
    }

    /// The text of `cluster.json`.
    pub(super) fn render(&self) -> Vec<u8> {
        let mut text = serde_json::to_vec_pretty(self).expect("the record is plain data");
        text.push(b'\n');
        text
    }

    /// Whether it ever had a node that ran, as far as it remembers.
    pub fn is_begun(&self) -> bool {
        let begun =
            |region: &RegionRecord| region.founded || region.nodes.iter().any(|node| node.started);
        // Other machines may have their part of one that is spread.
        self.resetting || self.is_spread() || self.regions.iter().any(begun)
    }

    /// What was asked for when it was made, in words.
    pub fn describe(&self) -> String {
        let regions = self.regions.iter().map(|r| (&r.name, r.founders.clone()));
        describe(regions)
    }

    /// The nodes it has now, in words.
    pub fn describe_now(&self) -> String {
        let ids = |region: &RegionRecord| region.nodes.iter().map(|node| node.id).collect();
        describe(self.regions.iter().map(|r| (&r.name, ids(r))))
    }
}

fn describe<'a>(regions: impl Iterator<Item = (&'a Region, Vec<NodeId>)>) -> String {
    let one = |(name, nodes): (&Region, Vec<NodeId>)| match nodes[..] {
        [only] => format!("{name} (node {only})"),
        _ => {
            let ids: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
            format!("{name} (nodes {})", ids.join(", "))
        }
    };
    regions.map(one).collect::<Vec<_>>().join(" and ")
}

fn asked_nodes(topology: &Topology) -> impl Iterator<Item = (&Region, Vec<NodeId>)> {
    topology.regions.iter().map(|region| {
        let ids = region.nodes.iter().map(|node| node.get_ref().id).collect();
        (region.name.get_ref(), ids)
    })
}

pub(super) fn new_record(topology: &Topology, entropy: &dyn Entropy) -> Record {
    let mut random = [0; 16];
    entropy.fill(&mut random);
    let regions =
        asked_nodes(topology).map(|(name, founders)| RegionRecord::new(name, founders, false));
    Record {
        format: FORMAT,
        cluster_id: hex(&random),
        resetting: false,
        bounded_history: true,
        regions: regions.collect(),
        removed_regions: BTreeSet::new(),
    }
}

/// Whether a topology may leave out Regions that joined later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unnamed {
    /// They run like the others.
    Run,
    /// It must name every Region.
    Refuse,
}

/// Checks that a topology asks for the cluster of the record, and gives the Regions that it asks
/// for beside those: they join.
///
/// The first Region takes unsigned requests, so the order of Regions counts; that of nodes not.
pub(super) fn newcomers(
    root: &Path,
    record: &Record,
    topology: &Topology,
    unnamed: Unnamed,
) -> Result<Vec<RegionRecord>, DataError> {
    let sorted = |mut ids: Vec<NodeId>| {
        ids.sort_unstable();
        ids
    };
    let held: BTreeMap<_, _> = record.regions.iter().map(|r| (&r.name, r)).collect();
    let mut asked: Vec<_> = asked_nodes(topology).collect();
    asked.retain(|(name, _)| !record.removed_regions.contains(*name));
    let names: BTreeSet<_> = asked.iter().map(|(name, _)| *name).collect();
    let optional = |region: &RegionRecord| region.joined && unnamed == Unnamed::Run;
    let mut unnamed_ones = record.regions.iter().filter(|r| !names.contains(&r.name));
    let missing = !unnamed_ones.all(optional);
    let differs = asked.iter().any(|(name, ids)| {
        let region = held.get(name);
        region.is_some_and(|region| sorted(region.founders.clone()) != sorted(ids.clone()))
    });
    let first = record.regions.iter().filter(|region| !region.joined);
    let in_order = asked.iter().map(|(name, _)| *name);
    let in_order = in_order.filter(|name| held.get(name).is_some_and(|region| !region.joined));
    let same_order = first.map(|region| &region.name).eq(in_order)
        && asked.first().is_none_or(|(name, _)| {
            record
                .regions
                .first()
                .is_some_and(|r| r.name == **name || r.joined)
        });
    if missing || differs || !same_order {
        let mut words = describe(asked.iter().map(|(name, ids)| (*name, ids.clone())));
        if !missing && !differs {
            words.push_str(
                " in this order (the order matters: the first Region receives unsigned requests)",
            );
        }
        return Err(DataError::OtherCluster {
            folder: root.to_owned(),
            held: record.describe(),
            asked: words,
        });
    }
    let new = asked
        .into_iter()
        .filter(|(name, _)| !held.contains_key(name));
    Ok(new
        .map(|(name, ids)| RegionRecord::new(name, ids, true))
        .collect())
}

/// The file's name, and that of a second one with the same text, for when it is lost or damaged.
pub(super) const FILE: &str = "cluster.json";
pub(super) const SPARE: &str = "cluster.spare.json";

/// Writes the record, durably.
pub(super) fn write_record(root: &Path, record: &Record) -> Result<(), DataError> {
    // The record changes whenever a directory with keys is added.
    super::hide_from_git(root);
    let text = record.render();
    let write = |file| files::replace(&root.join(file), &text).map_err(io_at(&root.join(file)));
    write(FILE)?;
    write(SPARE)
}

/// Writes the file again from the other one, if it is gone or was cut off or garbled. Only where nodes have data:
/// else nothing depends on it. What another version of the program wrote is left alone.
pub(super) fn mend_record(root: &Path) -> Result<(), DataError> {
    let is_json = |text: Vec<u8>| serde_json::from_slice::<serde_json::Value>(&text).is_ok();
    let is_lost = match std::fs::read(root.join(FILE)) {
        Ok(text) => !is_json(text),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    // Whoever uses the folder has it in memory, and writes it again.
    let is_used = || root.join("lock").exists() && is_held(root);
    if !is_lost || data_in(root).is_none() || is_used() {
        return Ok(());
    }
    if let Ok(Some(spare)) = read_file(root.join(SPARE)) {
        write_record(root, &spare)?;
        output::remark(&format!(
            "keyrum: cluster.json in {} was missing or corrupt, and has been restored from {SPARE}",
            root.display()
        ));
    }
    Ok(())
}

pub(super) fn read_record(root: &Path) -> Result<Option<Record>, DataError> {
    read_file(root.join(FILE))
}

fn read_file(file: PathBuf) -> Result<Option<Record>, DataError> {
    let text = match std::fs::read(&file) {
        Ok(text) => text,
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(cause) => return Err(io_at(&file)(cause)),
    };
    match serde_json::from_slice::<Record>(&text) {
        Ok(record) if record.format == FORMAT => Ok(Some(record)),
        Ok(record) => Err(DataError::Unreadable {
            file,
            what: format!("its format version {} is not supported", record.format),
        }),
        Err(error) => Err(DataError::Unreadable {
            file,
            what: error.to_string(),
        }),
    }
}

impl DataFolder {
    /// Writes `cluster.json` again if it is gone, or not what this process has in memory: whoever uses the folder as
    /// a whole is the only one who changes it. Gives whether it had to.
    pub fn keep_record(&self) -> Result<bool, DataError> {
        match read_record(&self.root) {
            Ok(Some(there)) if there == self.record => Ok(false),
            _ => self.save().map(|()| true),
        }
    }

    /// What would be lost of the record if this process ended now, in words.
    pub fn record_at_risk(&self) -> Option<String> {
        let error = self.keep_record().err()?;
        Some(format!(
            "the cluster's configuration exists only in this process's memory, because cluster.json cannot be \
             rewritten: {error}"
        ))
    }
}
