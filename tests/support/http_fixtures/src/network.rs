//! An in-memory network, with a frozen clock and predictable random bytes.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use keyrum_runtime::{Blocking, BoxFuture, BoxStream, Listener, Network, World};
use keyrum_types::{Clock, Entropy, UnixMillis};
use tokio::io::duplex;
use tokio::sync::mpsc;

/// Returns a world with an in-memory network and a frozen clock.
pub fn world() -> World {
    let mut world = World::real();
    world.clock = Arc::new(FrozenClock);
    world.entropy = Arc::new(CounterEntropy(AtomicU64::new(1)));
    world.network = Arc::new(MemoryNetwork::default());
    world.blocking = Blocking::Inline;
    world
}

struct FrozenClock;

impl Clock for FrozenClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(1_789_212_697_616)
    }
}

/// Fills each buffer with the repeated bytes of a counter, so that every call returns different but predictable bytes.
struct CounterEntropy(AtomicU64);

impl Entropy for CounterEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        let count = self.0.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        bytes.iter_mut().zip(count.iter().cycle()).for_each(|(byte, count)| *byte = *count);
    }
}

type AcceptQueue = mpsc::UnboundedSender<BoxStream>;

/// An address at which connection attempts hang forever.
pub const UNREACHABLE_ADDR: &str = "127.0.0.1:7";

#[derive(Default)]
struct MemoryNetwork(Arc<Mutex<BTreeMap<String, AcceptQueue>>>);

impl Network for MemoryNetwork {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().unwrap().insert(addr.to_owned(), sender);
        let listener = MemoryListener(receiver, addr.parse().unwrap());
        Box::pin(async move { Ok(Box::new(listener) as Box<dyn Listener>) })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        let buffer_bytes = 64 * 1024;
        let (client_end, server_end) = duplex(buffer_bytes);
        let accept_queue = self.0.lock().unwrap().get(addr).cloned();
        let is_unreachable = addr == UNREACHABLE_ADDR;
        Box::pin(async move {
            if is_unreachable {
                pending::<()>().await;
            }
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let stream: BoxStream = Box::new(server_end);
            accept_queue.ok_or_else(refused)?.send(stream).map_err(|_| refused())?;
            Ok(Box::new(client_end) as BoxStream)
        })
    }
}

struct MemoryListener(mpsc::UnboundedReceiver<BoxStream>, SocketAddr);

impl Listener for MemoryListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, String)>> {
        Box::pin(async move {
            match self.0.recv().await {
                Some(stream) => Ok((stream, "memory".to_owned())),
                None => pending().await,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.1)
    }
}
