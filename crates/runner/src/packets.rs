//! Implements network partitions and packet loss by dropping real packets (`keyrum lab run --packets`). The experiment
//! then includes the kernel's TCP behavior, such as retransmission.
//!
//! Each node gets its own loopback address, 127.0.REGION.NODE, through the `address` setting of the topology file, and
//! uses it for both incoming and outgoing peer connections. A packet's source and destination therefore identify the
//! two nodes. Clients and the endpoint use 127.0.0.1, which no rule affects.
//!
//! Each fault is a chain of nftables rules. The rules drop packets on input, so the sender gets no error, just as with
//! loss on a real network. Rules for a Region match its whole subnet, so they also cover nodes that are added later.
//! The rules' counters show how often the fault took effect.
//!
//! This mode is optional, because it is unavailable under `keyrum dev`, on macOS and in most containers. Delaying
//! packets would also need netem, which many kernels lack. By default, each node therefore emulates network faults on
//! its own connections. The `keyrum fault` command always uses that emulation.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use keyrum_control::Failure;
use keyrum_control::discovery::run_file::RunFile;
use keyrum_lab::scenario::Topology;
use keyrum_peers::NodeName;
use keyrum_peers::faults::{Direction, Fault, FaultScope, NodeOrRegion};
use keyrum_types::{NodeId, Region};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::hosts::{self, Hosts};
use crate::namespace;

/// The name of the nftables table that holds all rules.
pub(crate) const TABLE: &str = "keyrum";

/// The addresses of everything that is not a node: the clients, the cluster's endpoint and the runner. The first
/// address applies without `--hosts`, and the second with it.
const NON_NODE_ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::LOCALHOST, hosts::RUNNER_ADDRESS];

/// The resolution of a loss rate: a rule drops a number of packets out of this many.
const LOSS_DENOMINATOR: u32 = 1_000_000;

/// Returns the loopback address of a node. `region` is an index from 0. Each Region has its own /24 range.
pub(crate) fn address(region: usize, node: NodeId) -> String {
    format!("127.0.{}.{node}", region + 1)
}

/// Returns whether a fault can be implemented by dropping packets. Faults that involve clients cannot, because clients
/// have no addresses of their own. Delays cannot either, because they need netem.
pub(crate) fn supports(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Cut { with, .. } | Fault::Lose { with, .. } if *with != FaultScope::Clients
    )
}

/// Installs and removes the nftables rules that drop packets in this process's private network namespace.
pub(crate) struct PacketFilter {
    nft: PathBuf,
    /// The hosts on which the nodes run with `--hosts`. The rules are then installed on every host.
    hosts: Option<Hosts>,
}

impl PacketFilter {
    /// Enters a private network namespace. Unless this process is already in one, it re-executes itself, and the call
    /// returns only on failure.
    pub(crate) fn open() -> Result<Self, Failure> {
        let programs = namespace::enter()?;
        Ok(Self { nft: programs.nft, hosts: None })
    }

    /// Enters a private network namespace like [`Self::open`], and creates one host for each node ID.
    pub(crate) fn open_hosts(topology: &Topology) -> Result<Self, Failure> {
        let reword = |failure: Failure| failure.to_string().replace("--packets", "--hosts");
        let programs = namespace::enter().map_err(reword)?;
        let hosts = Hosts::create(&programs, topology.regions().len(), topology.nodes())?;
        Ok(Self { nft: programs.nft, hosts: Some(hosts) })
    }

    /// Returns the paths of the hosts' network namespaces. The list is empty without `--hosts`.
    pub(crate) fn hosts(&self) -> Vec<PathBuf> {
        self.hosts.as_ref().map_or_default(Hosts::namespace_paths)
    }

    /// Installs the rules for these faults as one chain. `chain_number` names the chain, and must be unique among the
    /// active faults.
    pub(crate) async fn inject(
        &self,
        chain_number: usize,
        faults: &[(NodeName, Fault)],
        nodes: &NodeAddresses,
    ) -> Result<(), Failure> {
        let mut script = format!(
            "add table ip {TABLE}\nadd chain ip {TABLE} fault{chain_number} {{ type filter hook input priority 0; }}\n"
        );
        for (node, fault) in faults {
            for rule in rules(node, fault, nodes)? {
                script += &format!("add rule ip {TABLE} fault{chain_number} {rule}\n");
            }
        }
        self.nft(&script).await.map(drop)
    }

    /// Removes the chain with this number, and returns how many packets it dropped.
    pub(crate) async fn clear(&self, chain_number: usize) -> Result<u64, Failure> {
        let chain = format!("chain ip {TABLE} fault{chain_number}\n");
        let listing = self.nft(&format!("list {chain}")).await?;
        self.nft(&format!("flush {chain}delete {chain}")).await?;
        Ok(dropped_count(&listing))
    }

    /// Runs an nft script in every namespace that contains nodes, and returns the combined output.
    async fn nft(&self, script: &str) -> Result<String, Failure> {
        let hosts = self.hosts();
        if hosts.is_empty() {
            return run_nft(Command::new(&self.nft), script).await;
        }
        let mut output = String::new();
        for namespace_path in hosts {
            let mut command = Command::new("nsenter");
            command.arg(format!("--net={}", namespace_path.display()));
            command.arg("--").arg(&self.nft);
            output += &run_nft(command, script).await?;
        }
        Ok(output)
    }
}

/// Runs an nft script, which takes effect atomically, and returns its output.
async fn run_nft(mut nft: Command, script: &str) -> Result<String, Failure> {
    let mut child = nft
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(script.as_bytes()).await?;
    }
    let output = child.wait_with_output().await?;
    if output.status.success() {
        Ok(String::from_utf8_lossy_owned(output.stdout))
    } else {
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!("cannot drop packets because nft failed: {}", stderr.trim()).into())
    }
}

/// The IP address of each node of a cluster.
pub(crate) struct NodeAddresses(BTreeMap<NodeName, Ipv4Addr>);

impl NodeAddresses {
    /// Reads the addresses of the cluster that runs on a data directory.
    pub(crate) fn find(data_dir: &Path) -> Result<Self, Failure> {
        let mut addresses = BTreeMap::new();
        for (region, record) in RunFile::find(data_dir)?.regions {
            for node in record.nodes {
                let name = NodeName { region: region.clone(), id: node.id };
                match node.peer.parse()? {
                    SocketAddr::V4(socket) => addresses.insert(name, *socket.ip()),
                    SocketAddr::V6(socket) => {
                        return Err(format!(
                            "{name} listens on the IPv6 address {socket}, but --packets supports \
                             only IPv4"
                        )
                        .into());
                    }
                };
            }
        }
        Ok(Self(addresses))
    }

    fn node_address(&self, node: &NodeName) -> Result<Ipv4Addr, String> {
        let address = self.0.get(node).copied();
        address.ok_or_else(|| format!("node {node} is not currently in the cluster"))
    }

    /// Returns the subnet of a Region, which also covers nodes that are added later.
    fn subnet(&self, region: &Region) -> Result<String, String> {
        let mut nodes = self.0.iter().filter(|(node, _)| node.region == *region);
        let (_, address) = nodes.next().ok_or_else(|| format!("{region} has no nodes"))?;
        let [a, b, c, _] = address.octets();
        Ok(format!("{a}.{b}.{c}.0/24"))
    }

    /// Returns the address of a node, or the subnet of a whole Region.
    fn party_address(&self, party: &NodeOrRegion) -> Result<String, String> {
        let region = party.region.clone();
        match party.node {
            None => self.subnet(&region),
            Some(id) => self.node_address(&NodeName { region, id }).map(|address| address.to_string()),
        }
    }
}

/// Returns the nftables rules for one node's fault, with one rule per direction.
fn rules(node: &NodeName, fault: &Fault, nodes: &NodeAddresses) -> Result<Vec<String>, String> {
    let (scope, direction, share) = match fault {
        Fault::Cut { with: scope, direction } => (scope, *direction, 1.0),
        Fault::Lose { with: scope, direction, share } => (scope, *direction, *share),
        other => {
            return Err(format!(
                "the fault \"{}\" cannot be injected by dropping packets; run without --packets",
                other.describe()
            ));
        }
    };

    let own = nodes.node_address(node)?;
    let [localhost, runner] = NON_NODE_ADDRESSES;
    let others = match scope {
        FaultScope::Nodes => format!("!= {{ {localhost}, {runner}, {own} }}"),
        FaultScope::OtherRegions => {
            let region = nodes.subnet(&node.region)?;
            format!("!= {{ {localhost}, {runner}, {region} }}")
        }
        FaultScope::These(parties) => {
            let parties: Result<Vec<_>, _> = parties.iter().map(|p| nodes.party_address(p)).collect();
            format!("{{ {} }}", parties?.join(", "))
        }
        FaultScope::Clients => {
            return Err("clients have no IP addresses of their own, so their packets cannot be dropped; \
                 run without --packets"
                .to_owned());
        }
    };

    let sampling = if share < 1.0 {
        format!("numgen random mod {LOSS_DENOMINATOR} < {} ", (share * f64::from(LOSS_DENOMINATOR)) as u32)
    } else {
        String::new()
    };
    let outbound = format!("ip saddr {own} ip daddr {others} {sampling}counter drop");
    let inbound = format!("ip saddr {others} ip daddr {own} {sampling}counter drop");
    Ok(match direction {
        Direction::Both => vec![outbound, inbound],
        Direction::Out => vec![outbound],
        Direction::In => vec![inbound],
    })
}

/// Returns the total of the packet counters in nft's listing of a chain, such as
/// `... counter packets 12 bytes 720 drop`.
fn dropped_count(listing: &str) -> u64 {
    let counts = listing.split("counter packets ").skip(1);
    let counts = counts.filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok());
    counts.sum()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn name(region: &str, id: NodeId) -> NodeName {
        NodeName { region: region.parse().unwrap(), id }
    }

    /// Catches a rule that drops the packets of uninvolved nodes or of clients, drops in the wrong direction, or drops
    /// more than the fault's share.
    #[test]
    fn packets_are_dropped_between_the_sides_of_a_fault() {
        let mut nodes = BTreeMap::new();
        for (number, region) in ["us-east-1", "eu-west-1"].into_iter().enumerate() {
            for id in 1..=3 {
                let at = address(number, id).parse().unwrap();
                nodes.insert(name(region, id), at);
            }
        }
        let nodes = NodeAddresses(nodes);
        let rules = |node, fault: &Fault| rules(&node, fault, &nodes);
        let node_2 = || name("us-east-1", 2);
        // A partition between node 2 and all other nodes.
        let partition = |with, direction| Fault::Cut { with, direction };
        let other = "!= { 127.0.0.1, 10.77.0.254, 127.0.1.2 }";
        let out = format!("ip saddr 127.0.1.2 ip daddr {other} counter drop");
        let inbound = format!("ip saddr {other} ip daddr 127.0.1.2 counter drop");
        let isolation_rules = |direction| rules(node_2(), &partition(FaultScope::Nodes, direction)).unwrap();
        assert_eq!(isolation_rules(Direction::Both), [out.as_str(), inbound.as_str()]);
        assert_eq!(isolation_rules(Direction::Out), [out]);
        assert_eq!(isolation_rules(Direction::In), [inbound]);

        // A partition between node 2 and the other Regions.
        let from_other_regions = partition(FaultScope::OtherRegions, Direction::Out);
        let expected = "ip saddr 127.0.1.2 ip daddr != { 127.0.0.1, 10.77.0.254, 127.0.1.0/24 } counter drop";
        assert_eq!(rules(node_2(), &from_other_regions).unwrap(), [expected]);
        // Loss of the packets from one Region and one node.
        let party = |region: &str, node| NodeOrRegion { region: region.parse().unwrap(), node };
        let senders = BTreeSet::from([party("eu-west-1", None), party("us-east-1", Some(3))]);
        let loss = |share| Fault::Lose { with: FaultScope::These(senders.clone()), direction: Direction::In, share };
        let from = "ip saddr { 127.0.2.0/24, 127.0.1.3 } ip daddr 127.0.1.2";
        let sampled_rule = format!("{from} numgen random mod 1000000 < 50000 counter drop");
        assert_eq!(rules(node_2(), &loss(0.05)).unwrap(), [sampled_rule]);
        assert_eq!(rules(node_2(), &loss(1.0)).unwrap(), [format!("{from} counter drop")]);

        // An unknown node, and faults that dropped packets cannot implement.
        let error = rules(name("us-east-1", 4), &from_other_regions).unwrap_err();
        assert_eq!(error, "node us-east-1/4 is not currently in the cluster");
        let clients = partition(FaultScope::Clients, Direction::Both);
        assert!(!supports(&clients) && rules(node_2(), &clients).is_err());
        assert!(supports(&from_other_regions) && supports(&loss(1.0)) && !supports(&Fault::SlowDisk { by_ms: 1 }));
    }

    /// Catches dropped packets that are missing from a fault's effect count.
    #[test]
    fn dropped_packets_are_counted() {
        let listing = "table ip keyrum {\n\tchain fault0 {\n\t\ttype filter hook input priority filter; policy accept;\n\
                      \t\tip saddr 127.0.1.1 ip daddr 127.0.1.2 counter packets 12 bytes 720 drop\n\
                      \t\tip saddr 127.0.1.2 ip daddr 127.0.1.1 counter packets 30 bytes 9 drop\n\t}\n}\n";
        assert_eq!(dropped_count(listing), 42);
        assert_eq!(dropped_count(&listing.replace("12", "0").replace("30", "0")), 0);
    }
}
