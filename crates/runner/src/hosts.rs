//! Creates the simulated hosts of `keyrum lab run --hosts`.
//!
//! Each host is a network namespace that runs one node of every Region, with one IP address per node. A bridge connects
//! all hosts. The hosts disappear when this process exits, and the bridge disappears with this process's own network
//! namespace.

use std::io::Read as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use keyrum_control::Failure;
use keyrum_lab::scenario::{Component, ExecutionMode, FaultKind, Scenario};
use keyrum_types::NodeId;

use crate::namespace::{Programs, run_command};

/// The bridge's address, which the runner, its clients and the cluster's endpoint use.
pub(crate) const RUNNER_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);

/// The ports of every node, in the syntax of a topology file.
pub(crate) const PORTS: &str = "api = 4601, peer = 4701, admin = 4801";

/// Returns the IP address of a node. `region` is an index from 0. Each Region has its own /24 range.
pub(crate) fn address(region: usize, node: NodeId) -> String {
    format!("10.77.{}.{node}", region + 1)
}

/// Rejects a scenario whose faults change membership, because each host has a fixed set of nodes.
pub(crate) fn check_scenario(scenario: &Scenario, execution_mode: ExecutionMode) -> Result<(), Failure> {
    let listed = scenario.faults().map(|fault| fault.kind);
    let random = scenario.random.iter();
    let random = random.flat_map(|random| random.kinds(execution_mode, &scenario.topology));
    // A node with a corrupted disk is replaced by a new node.
    let changes_membership = |kind: &FaultKind| kind.adds_node() || kind.component() == Component::Members;
    let scripted = scenario.script().into_iter().flat_map(|script| script.fault_kinds());
    match listed.chain(random).chain(scripted).find(changes_membership) {
        None => Ok(()),
        Some(kind) => Err(format!(
            "--hosts: the fault {kind} changes cluster membership, but each host has a fixed set \
             of nodes; nothing was started. Run without --hosts, or remove {kind} from the \
             scenario (random faults include every kind unless `kinds` lists specific ones)"
        )
        .into()),
    }
}

/// A host's network namespace.
struct Host {
    /// The process that keeps the namespace alive. It exits when its standard input closes, so it never outlives this
    /// process.
    keeper: Child,
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.keeper.kill();
        let _ = self.keeper.wait();
    }
}

/// All hosts of a cluster. The first host runs node 1 of every Region, the second runs node 2, and so on.
pub(crate) struct Hosts(Vec<Host>);

impl Hosts {
    /// Creates the bridge and one host for each node ID. This process must already be in its private network namespace.
    pub(crate) fn create(programs: &Programs, regions: usize, nodes: NodeId) -> Result<Self, Failure> {
        // The bridge is named `wire`.
        let ip = |line: &str| run(&programs.ip, line);
        ip("link add wire type bridge")?;
        ip("link set wire up")?;
        ip(&format!("addr add {RUNNER_ADDRESS}/16 dev wire"))?;
        let mut hosts = Vec::new();
        for node in 1..=nodes {
            // Start a process in a new namespace. It prints a line once it is inside, and then waits.
            let mut keeper = Command::new(&programs.unshare)
                .args(["--net", "--", "sh", "-c", "echo && exec cat"])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?;
            let ready = keeper.stdout.as_mut().map(|stdout| stdout.read_exact(&mut [0]));
            let host = Host { keeper };
            ready.transpose().map_err(|_| {
                "--hosts: cannot create a network namespace for a host; nothing was started. \
                 Check that `unshare --net` works, or run without --hosts"
            })?;
            // Connect the host to the bridge with a virtual Ethernet pair.
            let pid = host.keeper.id();
            ip(&format!("link add port{node} type veth peer name eth0 netns {pid}"))?;
            ip(&format!("link set port{node} master wire up"))?;
            // Give the host the addresses of its nodes, and bring up its interfaces.
            let namespace = namespace_path(&host);
            let ip_on_host = |line: &str| {
                let line = format!("--net={} -- {} {line}", namespace.display(), programs.ip.display());
                run(Path::new("nsenter"), &line)
            };
            for region in 0..regions {
                ip_on_host(&format!("addr add {}/16 dev eth0", address(region, node)))?;
            }
            ip_on_host("link set eth0 up")?;
            ip_on_host("link set lo up")?;
            hosts.push(host);
        }
        Ok(Self(hosts))
    }

    /// Returns the paths of the hosts' network namespaces, ordered by node ID.
    pub(crate) fn namespace_paths(&self) -> Vec<PathBuf> {
        self.0.iter().map(namespace_path).collect()
    }
}

fn namespace_path(host: &Host) -> PathBuf {
    format!("/proc/{}/ns/net", host.keeper.id()).into()
}

/// Runs a program with the space-separated arguments in `line`.
fn run(program: &Path, line: &str) -> Result<(), Failure> {
    let result = run_command(Command::new(program).args(line.split(' ')));
    let program = program.display();
    result.map_err(|cause| {
        format!(
            "--hosts: `{program} {line}` failed: {cause}; nothing was started. Fix this error, \
             or run without --hosts"
        )
        .into()
    })
}
