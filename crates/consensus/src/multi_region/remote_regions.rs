//! A node's connections to the other Regions, and its handler for their *deliveries*, which are batches of messages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use keyrum_peers::{NodeName, PeerClient};
use keyrum_runtime::lock;
use keyrum_types::{NodeId, Region};

use crate::multi_region::wire_types::Receiver;
use crate::rpc::peer_directory::PeerDirectory;

/// The peer address and RPC client of each node of one Region.
type Nodes = BTreeMap<NodeId, (String, PeerClient)>;

/// The nodes of the other Regions, including Regions that have been removed.
#[derive(Default)]
pub(crate) struct RemoteRegions {
    regions: Mutex<BTreeMap<Region, Nodes>>,
    receiver: Mutex<Option<Arc<dyn Receiver>>>,
}

impl RemoteRegions {
    pub(crate) fn names(&self) -> Vec<Region> {
        lock(&self.regions).keys().cloned().collect()
    }

    pub(crate) fn nodes_of(&self, region: &Region) -> Vec<NodeId> {
        let regions = lock(&self.regions);
        regions.get(region).into_iter().flat_map(Nodes::keys).copied().collect()
    }

    pub(crate) fn client(&self, region: &Region, node: NodeId) -> Option<PeerClient> {
        Some(lock(&self.regions).get(region)?.get(&node)?.1.clone())
    }

    /// Updates the nodes of the given Regions. A node whose address is unchanged keeps its connection.
    pub(crate) fn update(&self, addresses: &BTreeMap<Region, BTreeMap<NodeId, String>>, directory: &PeerDirectory) {
        let mut regions = lock(&self.regions);
        for (region, addresses) in addresses {
            let known = regions.entry(region.clone()).or_default();
            known.retain(|node, (addr, _)| addresses.get(node) == Some(addr));
            for (&id, addr) in addresses {
                known.entry(id).or_insert_with(|| {
                    let name = NodeName { region: region.clone(), id };
                    let client = directory.courier_client(name, addr.clone());
                    (addr.clone(), client)
                });
            }
        }
    }

    pub(crate) fn disconnect_from(&self, region: &Region) {
        let regions = lock(&self.regions);
        for (_, client) in regions.get(region).into_iter().flat_map(Nodes::values) {
            client.disconnect();
        }
    }

    /// Returns the service's handler for deliveries from other Regions, once it is registered.
    pub(crate) fn receiver(&self) -> Option<Arc<dyn Receiver>> {
        lock(&self.receiver).clone()
    }

    pub(crate) fn set_receiver(&self, receiver: Arc<dyn Receiver>) {
        *lock(&self.receiver) = Some(receiver);
    }
}
