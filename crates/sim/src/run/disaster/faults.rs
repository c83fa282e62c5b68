//! The faults of a disaster: the loss of nodes, and the crashes and partitions that disturb a procedure.
//!
//! They are not in the run's plan, because their times depend on how long the earlier stages take.

use keyrum_lab::scenario::Direction;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_store::CrashMode;

use crate::cluster::NodeLocation;
use crate::network::link_faults::{FaultedLink, LinkFault};
use crate::run::Run;

/// The fault numbers of the partitions. No fault of a plan has them.
const PARTITION: usize = usize::MAX - 1;
const REBUILT_REGION_CUT: usize = usize::MAX - 2;

impl Run {
    /// Lets up to two faults strike random nodes, one after the other, and returns once they have ended.
    pub(super) fn disturb(&mut self, rng: &mut SeededRng) {
        const POWER_LOSS_PERCENT: u64 = 50;

        for _ in 0..rng.below(3) {
            self.advance_by(rng.below(200));
            let node = rng.pick(&self.inventory.all());
            let for_ms = rng.between(20, 1_000);
            if rng.percent(POWER_LOSS_PERCENT) {
                self.power_off(node);
                self.advance_by(for_ms);
                self.hosts.restart(&node.host());
            } else {
                self.isolate(node, for_ms);
            }
        }
    }

    fn isolate(&mut self, node: NodeLocation, for_ms: u64) {
        let others = self.inventory.all().into_iter().filter(|other| *other != node);
        let links = others.map(|other| cut_link(node, other, Direction::Both));

        self.trace.line(&node.host(), format_args!("is isolated for {for_ms} ms"));
        self.link_faults.inject(PARTITION, links.collect(), &self.network);
        self.advance_by(for_ms);
        self.link_faults.clear(PARTITION, &self.network);
    }

    /// Returns the Regions that have nodes, except this one.
    pub(super) fn other_regions(&self, region: usize) -> Vec<usize> {
        self.inventory.regions_with_nodes().into_iter().filter(|other| *other != region).collect()
    }

    /// Cuts a rebuilt Region from one other Region or from all, in one direction or in both.
    pub(super) fn cut_off_at_random(&mut self, region: usize, rng: &mut SeededRng) {
        const ONE_OTHER_REGION_PERCENT: u64 = 50;

        let mut others = self.other_regions(region);
        if others.len() > 1 && rng.percent(ONE_OTHER_REGION_PERCENT) {
            others = vec![rng.pick(&others)];
        }
        let direction = rng.pick(&[Direction::Both, Direction::Both, Direction::In, Direction::Out]);
        self.cut_off_rebuilt_region(region, &others, direction);
    }

    /// Cuts a Region that has just restarted from `others`, so that it serves clients before it learns what it has lost.
    pub(super) fn cut_off_rebuilt_region(&mut self, region: usize, others: &[usize], direction: Direction) {
        for near in self.inventory.nodes_in(region) {
            for &other in others {
                self.trace.line(&near.host(), format_args!("starts cut off from {}", self.inventory.region(other)));
            }
        }
        let links = self.links_between(region, others, direction, LinkFault::Drop);
        self.link_faults.inject(REBUILT_REGION_CUT, links, &self.network);
    }

    /// Returns a fault on each link between a Region and `others`.
    pub(super) fn links_between(
        &self,
        region: usize,
        others: &[usize],
        direction: Direction,
        fault: LinkFault,
    ) -> Vec<FaultedLink> {
        let mut links = Vec::new();
        for near in self.inventory.nodes_in(region) {
            for far in others.iter().flat_map(|other| self.inventory.nodes_in(*other)) {
                links.push(FaultedLink { near: near.host(), far: far.host(), direction, fault });
            }
        }
        links
    }

    pub(super) fn reconnect_rebuilt_region(&mut self) {
        self.link_faults.clear(REBUILT_REGION_CUT, &self.network);
    }

    /// Stops a node as a power loss would, so that its unsynced writes are lost.
    pub(super) fn power_off(&mut self, location: NodeLocation) {
        self.trace.line(&location.host(), "loses power");
        let machine = self.machine(location).clone();
        machine.process.borrow_mut().running = None;
        machine.disk.borrow().crash(CrashMode::DropUnsynced);
        self.hosts.kill(&location.host());
    }

    /// Removes a node permanently, without a membership change. The clients and the operator no longer call it, because
    /// they take their nodes from the inventory.
    pub(super) fn destroy(&mut self, location: NodeLocation) {
        self.power_off(location);
        self.reserve_node_id(location);
        self.inventory.remove(location);
    }

    pub(super) fn destroy_region(&mut self, region: usize) {
        for location in self.inventory.nodes_in(region) {
            self.destroy(location);
        }
    }
}

fn cut_link(near: NodeLocation, far: NodeLocation, direction: Direction) -> FaultedLink {
    FaultedLink { near: near.host(), far: far.host(), direction, fault: LinkFault::Drop }
}
