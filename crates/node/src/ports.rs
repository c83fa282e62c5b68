//! Chooses ports for a cluster's nodes.
//!
//! The ports are below the kernel's ephemeral port range, because an outgoing connection could otherwise take a node's
//! port while that node restarts. Clusters avoid each other's ports by reserving blocks: a running cluster listens on
//! the first port of each block that its nodes use.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
#[cfg(not(test))]
use std::{net::TcpListener, thread::sleep};

use keyrum_types::Entropy;
#[cfg(test)]
use mock_host::{TcpListener, sleep};

#[cfg(test)]
pub(crate) mod mock_host;

/// The first port of the first block.
const FIRST_PORT: u16 = 18_000;
/// The number of ports in a block.
const BLOCK_PORTS: u16 = 100;
/// The number of blocks.
const BLOCKS: u16 = 140;

/// How long killed processes may take to release their ports, because the kernel first frees their memory.
const KILLED_PROCESS_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Allocates free ports, and reserves their blocks until it is dropped.
#[derive(Debug, Default)]
pub struct PortAllocator {
    /// The listeners that reserve blocks, by the first port of each block.
    reserved_blocks: BTreeMap<u16, TcpListener>,
    /// The first ports of the blocks that contain an explicitly configured port. These blocks are not reserved.
    excluded_blocks: BTreeSet<u16>,
    // `next..end` are the ports of the newest block that have not been tried yet.
    next: u16,
    end: u16,
}

/// No port is free.
#[derive(Debug, thiserror::Error)]
#[error("no free port between {FIRST_PORT} and {} on 127.0.0.1: set the ports in the topology file", FIRST_PORT + BLOCKS * BLOCK_PORTS - 1)]
pub struct NoFreePort;

impl PortAllocator {
    /// Excludes the block of an explicitly configured port from allocation. Call this before allocating any port.
    pub fn exclude_configured(&mut self, port: u16) {
        self.excluded_blocks.extend(block_of(port));
    }

    /// Reserves the block of a port from a previous run, and returns whether the port can be reused. It must be free,
    /// and not in another cluster's block. Call this for all previous ports before allocating a new one.
    pub fn try_reuse(&mut self, address: SocketAddr) -> bool {
        let port = address.port();
        let is_ours = match block_of(port) {
            // If a node uses the block's first port, that port cannot reserve the block, so exclude the block instead.
            Some(first) if port == first || self.excluded_blocks.contains(&first) => {
                self.excluded_blocks.insert(first);
                true
            }
            Some(first) => self.reserved_blocks.contains_key(&first) || self.reserve_block(first),
            None => true,
        };
        is_ours && is_free(address)
    }

    /// Reserves the block that starts at `first`, and returns whether that succeeded.
    fn reserve_block(&mut self, first: u16) -> bool {
        listen(loopback(first)).is_ok_and(|guard| self.reserved_blocks.insert(first, guard).is_none())
    }

    /// Returns a port that is free both at `address` and at 127.0.0.1.
    pub fn allocate(&mut self, address: IpAddr, entropy: &dyn Entropy) -> Result<u16, NoFreePort> {
        loop {
            while self.next < self.end {
                let port = self.next;
                self.next += 1;
                if is_free(loopback(port)) && is_free((address, port).into()) {
                    return Ok(port);
                }
            }
            self.reserve_next_block(entropy)?;
        }
    }

    /// Reserves the first available block, searching from a random one, and continues allocation there.
    fn reserve_next_block(&mut self, entropy: &dyn Entropy) -> Result<(), NoFreePort> {
        let mut random = [0; 2];
        entropy.fill(&mut random);
        let start = u16::from_le_bytes(random) % BLOCKS;
        for offset in 0..BLOCKS {
            let first = FIRST_PORT + (start + offset) % BLOCKS * BLOCK_PORTS;
            if !self.excluded_blocks.contains(&first) && self.reserve_block(first) {
                (self.next, self.end) = (first + 1, first + BLOCK_PORTS);
                return Ok(());
            }
        }
        Err(NoFreePort)
    }
}

/// Waits for a limited time until the ports of a previous run and their blocks are free, so that clients find the nodes
/// at the same ports. A port that another program has taken is still in use afterwards.
pub fn wait_for_previous_ports(ports: &[SocketAddr]) {
    let blocks = ports.iter().filter_map(|address| block_of(address.port()));
    let needed: BTreeSet<_> = ports.iter().copied().chain(blocks.map(loopback)).collect();
    wait_for_killed(KILLED_PROCESS_WAIT, || needed.iter().all(|address| is_free(*address)));
}

/// Polls `is_free` until a recently killed process has released a resource. Gives up after `limit`, because the process
/// may be alive.
pub fn wait_for_killed(limit: Duration, mut is_free: impl FnMut() -> bool) {
    let attempts = limit.as_millis() / POLL_INTERVAL.as_millis();
    for _ in 0..attempts {
        if is_free() {
            return;
        }
        #[cfg_attr(
            not(test),
            expect(clippy::disallowed_methods, reason = "runs during startup, outside any async task")
        )]
        sleep(POLL_INTERVAL);
    }
}

/// Returns the first port of the block that contains `port`, or `None` if the port is outside all blocks.
fn block_of(port: u16) -> Option<u16> {
    (FIRST_PORT..FIRST_PORT + BLOCKS * BLOCK_PORTS).contains(&port).then(|| port - (port - FIRST_PORT) % BLOCK_PORTS)
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Returns whether a node could listen on this address.
pub fn is_free(address: SocketAddr) -> bool {
    listen(address).is_ok()
}

/// Returns whether an IP address belongs to this host.
pub fn is_local_ip(ip: IpAddr) -> bool {
    !matches!(listen((ip, 0).into()), Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// Returns the wildcard address: `::`, which covers IPv6 and IPv4, or `0.0.0.0` if the host has no IPv6.
pub fn wildcard_address() -> IpAddr {
    if is_free((Ipv6Addr::UNSPECIFIED, 0).into()) { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    #[cfg_attr(
        not(test),
        expect(clippy::disallowed_methods, reason = "only reserves or probes a port, and never accepts a connection")
    )]
    TcpListener::bind(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    /// An entropy source that starts every search at the first block.
    struct FirstBlock;

    impl Entropy for FirstBlock {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(0);
        }
    }

    /// Catches two clusters that start together and are given the same port.
    #[test]
    fn two_clusters_share_no_port() {
        let (mut ours, mut theirs) = (PortAllocator::default(), PortAllocator::default());
        // Both allocators start at the same block, and each needs more ports than one block has.
        let mut allocated: Vec<_> = (0..120).map(|_| ours.allocate(LOCAL, &FirstBlock).unwrap()).collect();
        allocated.extend((0..120).map(|_| theirs.allocate(LOCAL, &FirstBlock).unwrap()));
        let total = allocated.len();
        allocated.sort_unstable();
        allocated.dedup();
        assert_eq!(allocated.len(), total);
    }

    /// Catches a restarted cluster that reuses ports from another cluster's block, or that allocates a port which its
    /// own nodes had before.
    #[test]
    fn previous_ports_are_reused_without_conflicts() {
        let mut first_run = PortAllocator::default();
        let previous: Vec<_> = (0..3).map(|_| first_run.allocate(LOCAL, &FirstBlock).unwrap()).collect();
        drop(first_run);

        // After a restart, the cluster gets its previous ports back, and a new port is none of them.
        let mut second_run = PortAllocator::default();
        assert!(previous.iter().all(|port| second_run.try_reuse(loopback(*port))));
        let new_port = second_run.allocate(LOCAL, &FirstBlock).unwrap();
        assert!(!previous.contains(&new_port), "{new_port} of {previous:?}");
        // Another cluster cannot use the block until it is released.
        let mut other = PortAllocator::default();
        assert!(!other.try_reuse(loopback(previous[0])));
        drop(second_run);
        assert!(other.try_reuse(loopback(previous[0])));
    }

    /// Catches a cluster that gets new ports because its killed processes still hold the previous ones.
    #[test]
    fn ports_of_dying_processes_are_waited_for() {
        let mut first_run = PortAllocator::default();
        let previous = loopback(first_run.allocate(LOCAL, &FirstBlock).unwrap());
        let node = listen(previous).unwrap();
        mock_host::release_after(10 * POLL_INTERVAL, (node, first_run));
        wait_for_previous_ports(&[previous]);
        assert!(PortAllocator::default().try_reuse(previous));
    }

    /// Catches an explicitly configured port that is withheld from its own node, or given to another node.
    #[test]
    fn configured_ports_are_left_to_their_nodes() {
        let mut ports = PortAllocator::default();
        let free = ports.allocate(LOCAL, &FirstBlock).unwrap();
        let first = block_of(free).unwrap();
        drop(ports);

        let mut ports = PortAllocator::default();
        ports.exclude_configured(first);
        assert!(ports.try_reuse(loopback(free)));
        assert!(is_free(loopback(first)), "the allocator holds a port that was configured for a node");
        assert_ne!(block_of(ports.allocate(LOCAL, &FirstBlock).unwrap()), Some(first));
    }
}
