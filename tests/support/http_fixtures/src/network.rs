//! An in-memory network, with predictable clocks and random bytes. While tokio's clock is paused, a test that uses
//! them depends neither on the host's ports nor on its speed.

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
use tokio::time::Instant;

/// Returns a world with an in-memory network and a frozen clock.
pub fn world() -> World {
    let mut world = World::real();
    world.clock = Arc::new(FrozenClock);
    world.entropy = Arc::new(CounterEntropy(AtomicU64::new(1)));
    world.network = Arc::new(MemoryNetwork::default());
    world.blocking = Blocking::Inline;
    world
}

/// Returns a [`world`] whose wall clock advances with tokio's clock.
pub fn world_with_running_clock() -> World {
    let mut world = world();
    world.clock = Arc::new(RunningClock { started: Instant::now() });
    world
}

struct RunningClock {
    started: Instant,
}

impl Clock for RunningClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(FrozenClock.now().0 + self.started.elapsed().as_millis() as u64)
    }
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

/// The lowest port that a listener on port 0 gets. No such port is assigned twice.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

#[derive(Default)]
struct MemoryNetwork(Arc<Mutex<BTreeMap<String, AcceptQueue>>>);

impl Network for MemoryNetwork {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let mut accept_queues = self.0.lock().unwrap();
        let mut addr: SocketAddr = addr.parse().unwrap();
        if addr.port() == 0 {
            addr.set_port(FIRST_EPHEMERAL_PORT + accept_queues.len() as u16);
        }

        let (sender, receiver) = mpsc::unbounded_channel();
        accept_queues.insert(addr.to_string(), sender);
        let listener = MemoryListener(receiver, addr);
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
