//! A network in memory between the nodes of one process, which no other process can reach.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use keyrum_node::data::DataDir;
use keyrum_node::topology::Address;
use keyrum_runtime::{BoxFuture, BoxStream, Listener, Network, World, lock};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

const CONNECTION_BUFFER_BYTES: usize = 64 << 10;

/// One host's access to the network.
#[derive(Clone)]
pub(super) struct PrivateNetwork {
    /// The accept queue of each node's `HOST:PORT`, which is closed while nothing listens there.
    queues: Arc<Mutex<BTreeMap<String, UnboundedSender<BoxStream>>>>,
    host: Address,
    /// Reaches the addresses that belong to no node, such as those of custom key stores.
    outside: World,
}

impl PrivateNetwork {
    /// Creates the network of the nodes in `data_dir`.
    pub(super) fn new(outside: &World, data_dir: &DataDir) -> Self {
        let nodes = data_dir.manifest().regions.iter().flat_map(|region| &region.nodes);
        let addresses = nodes.flat_map(|node| [node.api_address(), node.peer_address(), node.admin_address()]);
        let closed = addresses.map(|address| (address, unbounded_channel().0));
        Self { queues: Arc::new(Mutex::new(closed.collect())), host: Address::LOCALHOST, outside: outside.clone() }
    }

    /// Returns the `World` of a host on this network.
    pub(super) fn world_at(&self, host: Address) -> World {
        let mut world = self.outside.clone();
        world.network = Arc::new(Self { host, ..self.clone() });
        world
    }
}

impl Network for PrivateNetwork {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let addr: SocketAddr = addr.parse().map_err(io::Error::other)?;
            let (sender, queue) = unbounded_channel();
            lock(&self.queues).insert(self.host.with_port(addr.port()), sender);
            Ok(Box::new(PrivateListener { addr, queue }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        let Some(queue) = lock(&self.queues).get(addr).cloned() else {
            return self.outside.network.connect(addr);
        };
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(CONNECTION_BUFFER_BYTES);
            queue.send(Box::new(far)).map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(Box::new(near) as BoxStream)
        })
    }
}

struct PrivateListener {
    addr: SocketAddr,
    queue: UnboundedReceiver<BoxStream>,
}

impl Listener for PrivateListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, String)>> {
        Box::pin(async {
            match self.queue.recv().await {
                Some(stream) => Ok((stream, Address::LOCALHOST.with_port(0))),
                None => std::future::pending().await,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }
}
