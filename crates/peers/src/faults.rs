//! Faults that are put into a running node: on its links, on what its clients send, on its disk.
//!
//! A node of a test cluster has one [`Faults`]; its admin interface puts faults in force and lifts
//! them. Links and the API's connections each look at a version number before they read or write
//! ([`gate`]), and do nothing else while no fault concerns them. A node that is not of a test
//! cluster has none, and its connections are not even wrapped.
//!
//! A fault is one node's: both directions of a connection are held at that end, so the other end
//! need not know. It is not kept anywhere: a node that is started again has none.

mod bandwidth;
mod client_link;
mod condition;
mod frozen;
mod gate;
mod kinds;
mod shape;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use keyrum_runtime::{BoxFuture, BoxStream, Listener, Network, lock, spawn};
use keyrum_store::{DiskFault, DiskFaults};
use keyrum_types::{Entropy, Region};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::name::NodeName;

pub use bandwidth::{InvalidRate, LinkLimit, Rate, Throttle};
use condition::{Condition, Counts, Other};
pub use frozen::{Capture, Frozen};
pub(crate) use gate::Gate;
use gate::Gated;
pub use kinds::{
    DELAY_MAX, Direction, Effects, Fault, InForce, NoParty, Order, Party, Unfit, With,
};
pub use shape::Shape;

/// How long a peer that has greeted waits for a cut to be lifted before its connection is given up:
/// as long as the end that connects takes for it.
const GREETING_HELD: Duration = Duration::from_secs(2);

/// A fault in the table.
struct Entry {
    number: u64,
    fault: Fault,
    since: Instant,
    until: Option<Instant>,
    counts: Arc<Counts>,
    capture: Option<Capture>,
    /// The limits of a bandwidth fault, by link and direction.
    limits: Mutex<BTreeMap<(Other, Direction), Arc<LinkLimit>>>,
    /// The disk's name for it, and this module's: numbers are used again.
    id: u64,
}

#[derive(Default)]
struct Table {
    entries: Vec<Entry>,
    next_id: u64,
    gates: Vec<Weak<Gate>>,
    /// How many gates there were after the last look for those that are gone.
    gates_seen: usize,
}

/// The faults of one node.
pub struct Faults {
    region: Region,
    /// The origin of the clock that bandwidth limits use.
    started: Instant,
    entropy: Arc<dyn Entropy>,
    disk: Arc<DiskFaults>,
    /// Goes up with every change; what it was is what a connection compares.
    version: AtomicU64,
    changed: watch::Sender<u64>,
    /// Whether any fault affects clients, and whether one cuts them off. They are read for every request.
    affects_clients: AtomicBool,
    cuts_clients: AtomicBool,
    /// Whether a `lag` or a `hold` is active.
    has_captures: AtomicBool,
    table: Mutex<Table>,
}

impl Faults {
    /// A node's faults, none of which is in force. `entropy` decides what is left to chance.
    pub fn new(region: &Region, entropy: Arc<dyn Entropy>) -> Arc<Self> {
        Arc::new(Self {
            region: region.clone(),
            started: Instant::now(),
            entropy,
            disk: Arc::default(),
            version: AtomicU64::new(0),
            changed: watch::Sender::new(0),
            affects_clients: AtomicBool::new(false),
            cuts_clients: AtomicBool::new(false),
            has_captures: AtomicBool::new(false),
            table: Mutex::default(),
        })
    }

    /// What the node's disk is to do.
    pub fn disk(&self) -> &Arc<DiskFaults> {
        &self.disk
    }

    /// Puts a fault in force and gives its number.
    pub fn put(self: &Arc<Self>, order: Order) -> Result<u64, Unfit> {
        self.put_with(order, None)
    }

    /// Injects a fault together with what the service captured for it, and returns its number.
    pub fn put_with(
        self: &Arc<Self>,
        order: Order,
        capture: Option<Capture>,
    ) -> Result<u64, Unfit> {
        let Order {
            number,
            fault,
            for_ms,
        } = order;
        fault.check()?;
        let now = Instant::now();
        let mut table = lock(&self.table);
        let greatest = table.entries.iter().map(|entry| entry.number).max();
        let number = number.unwrap_or_else(|| greatest.map_or(1, |number| number + 1));
        if table.entries.iter().any(|entry| entry.number == number) {
            return Err(Unfit::Taken(number));
        }
        let id = table.next_id;
        table.next_id += 1;
        let until = for_ms.map(|ms| now + Duration::from_millis(ms));
        if let Some(fault) = on_disk(&fault) {
            self.disk.put(id, fault);
        }
        table.entries.push(Entry {
            number,
            fault,
            since: now,
            until,
            counts: Arc::default(),
            capture,
            limits: Mutex::default(),
            id,
        });
        drop(table);
        self.tell();
        if let Some(until) = until {
            let faults = Arc::downgrade(self);
            spawn(async move {
                sleep_until(until).await;
                if let Some(faults) = faults.upgrade() {
                    faults.lift_where(|entry| entry.id == id);
                }
            });
        }
        Ok(number)
    }

    /// Lifts one fault, or all, and tells what they have done.
    pub fn lift(&self, number: Option<u64>) -> Vec<InForce> {
        self.lift_where(|entry| number.is_none_or(|number| entry.number == number))
    }

    fn lift_where(&self, which: impl Fn(&Entry) -> bool) -> Vec<InForce> {
        let mut table = lock(&self.table);
        let entries = std::mem::take(&mut table.entries);
        let (lifted, left): (Vec<_>, Vec<_>) = entries.into_iter().partition(which);
        table.entries = left;
        drop(table);
        let told = lifted.iter().map(|entry| self.tell_of(entry)).collect();
        for entry in &lifted {
            self.disk.lift(entry.id);
        }
        if !lifted.is_empty() {
            self.tell();
        }
        told
    }

    /// What is in force, by number.
    pub fn in_force(&self) -> Vec<InForce> {
        let table = lock(&self.table);
        let mut told: Vec<_> = table.entries.iter().map(|e| self.tell_of(e)).collect();
        told.sort_by_key(|fault| fault.number);
        told
    }

    fn tell_of(&self, entry: &Entry) -> InForce {
        let now = Instant::now();
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        InForce {
            number: entry.number,
            fault: entry.fault.clone(),
            since_ms: millis(now - entry.since),
            left_ms: entry.until.map(|until| millis(until - now)),
            effects: Effects {
                connects_held: count(&entry.counts.connects_held),
                bytes_held: count(&entry.counts.bytes_held),
                bytes_delayed: count(&entry.counts.bytes_delayed),
                segments_lost: count(&entry.counts.segments_lost),
                disk_operations: self.disk.effects(entry.id),
                operations_delayed: count(&entry.counts.operations_delayed),
            },
        }
    }

    /// Makes every connection and every receiver of [`Self::changes`] check the faults again.
    pub fn tell(&self) {
        let version = self.version.fetch_add(1, Ordering::AcqRel) + 1;
        let gates = {
            let mut table = lock(&self.table);
            let clients = self.conditions_in(&table, &Other::Clients);
            let affects = !clients.iter().all(Condition::is_clear);
            self.affects_clients.store(affects, Ordering::Relaxed);
            let cuts = clients.iter().any(Condition::is_cut);
            self.cuts_clients.store(cuts, Ordering::Relaxed);
            let has_captures = table.entries.iter().any(|entry| entry.capture.is_some());
            self.has_captures.store(has_captures, Ordering::Release);
            let gates: Vec<_> = table.gates.iter().filter_map(Weak::upgrade).collect();
            table.gates = gates.iter().map(Arc::downgrade).collect();
            table.gates_seen = table.gates.len();
            gates
        };
        for gate in gates {
            gate.wake();
        }
        self.changed.send_replace(version);
    }

    /// What the ways of a connection are like now: inward, outward.
    pub(crate) fn conditions(&self, other: &Other) -> [Condition; 2] {
        self.conditions_in(&lock(&self.table), other)
    }

    fn conditions_in(&self, table: &Table, other: &Other) -> [Condition; 2] {
        [Direction::In, Direction::Out].map(|way| {
            let mut condition = Condition::default();
            for entry in &table.entries {
                self.add(&mut condition, entry, other, way);
            }
            condition
        })
    }

    fn add(&self, condition: &mut Condition, entry: &Entry, other: &Other, way: Direction) {
        if entry.fault == Fault::Outage && self.concerns(&With::OtherRegions, other) {
            return condition.cut.push(entry.counts.clone());
        }
        let (Fault::Cut { with, direction }
        | Fault::Delay {
            with, direction, ..
        }
        | Fault::Bandwidth {
            with, direction, ..
        }
        | Fault::Lose {
            with, direction, ..
        }) = &entry.fault
        else {
            return;
        };
        let this_way = *direction == Direction::Both || *direction == way;
        if !this_way || !self.concerns(with, other) {
            return;
        }
        let counts = entry.counts.clone();
        match &entry.fault {
            Fault::Cut { .. } => condition.cut.push(counts),
            Fault::Delay {
                by_ms, jitter_ms, ..
            } => {
                condition.delay += Duration::from_millis(*by_ms);
                condition.jitter += Duration::from_millis(*jitter_ms);
                condition.delayed_by.push(counts);
            }
            Fault::Bandwidth {
                bits_per_second, ..
            } => {
                let mut limits = lock(&entry.limits);
                let limit = limits
                    .entry((other.clone(), way))
                    .or_insert_with(|| LinkLimit::new(*bits_per_second));
                condition.limits.push(limit.clone());
                condition.delayed_by.push(counts);
            }
            Fault::Lose { share, .. } => {
                condition.loss = 1.0 - (1.0 - condition.loss) * (1.0 - share);
                condition.lost_by.push(counts);
            }
            _ => {}
        }
    }

    fn concerns(&self, with: &With, other: &Other) -> bool {
        match (with, other) {
            (With::Clients, other) => *other == Other::Clients,
            (_, Other::Clients) => false,
            (With::Nodes, Other::Peer(_)) => true,
            (With::OtherRegions, Other::Peer(peer)) => peer.region != self.region,
            (With::These(parties), Other::Peer(peer)) => parties.iter().any(|party| {
                party.region == peer.region && party.node.is_none_or(|node| node == peer.id)
            }),
        }
    }

    /// Waits while either way to another is cut: no connection comes about without both.
    async fn passes(&self, other: &Other) {
        let mut changed = self.changed.subscribe();
        let mut counted = Vec::new();
        loop {
            changed.borrow_and_update();
            let cuts = self.conditions(other).map(|condition| condition.cut);
            let cuts: Vec<_> = cuts.into_iter().flatten().collect();
            if cuts.is_empty() {
                return;
            }
            for counts in cuts {
                if !counted.iter().any(|known| Arc::ptr_eq(known, &counts)) {
                    counts.connects_held.fetch_add(1, Ordering::Relaxed);
                    counted.push(counts);
                }
            }
            if changed.changed().await.is_err() {
                return;
            }
        }
    }

    /// Connects to a peer over what lies between.
    pub(crate) async fn connect(
        self: &Arc<Self>,
        network: &dyn Network,
        addr: &str,
        target: &NodeName,
    ) -> io::Result<BoxStream> {
        let other = Other::Peer(target.clone());
        self.passes(&other).await;
        let stream = network.connect(addr).await?;
        // TCP's own handshake, which the socket has behind it.
        let [back, there] = self.conditions(&other);
        let takes = there.takes(0, &*self.entropy) + back.takes(0, &*self.entropy);
        if !takes.is_zero() {
            sleep(takes).await;
        }
        Ok(self.wrap(stream, Some(other)).0)
    }

    /// A connection that came in. Nothing is held until [`Faults::admit`] says who it is.
    pub(crate) fn incoming(self: &Arc<Self>, stream: BoxStream) -> (BoxStream, Arc<Gate>) {
        self.wrap(stream, None)
    }

    /// Says who is at the other end, and waits while they cannot reach each other. An error says
    /// that the other end has given up by now.
    pub(crate) async fn admit(&self, gate: &Gate, peer: &NodeName) -> io::Result<()> {
        let other = Other::Peer(peer.clone());
        // Whoever is cut off could not have come in: its connection hangs, and nothing is told.
        let held = timeout(GREETING_HELD, self.passes(&other)).await;
        held.map_err(|_| {
            io::Error::new(
                io::ErrorKind::NetworkUnreachable,
                "blocked by an injected network partition",
            )
        })?;
        gate.name(other);
        Ok(())
    }

    fn wrap(self: &Arc<Self>, stream: BoxStream, other: Option<Other>) -> (BoxStream, Arc<Gate>) {
        let gate = Gate::new(self.clone(), stream, other);
        let mut table = lock(&self.table);
        if table.gates.len() > 2 * table.gates_seen + 16 {
            table.gates.retain(|gate| gate.strong_count() > 0);
            table.gates_seen = table.gates.len();
        }
        table.gates.push(Arc::downgrade(&gate));
        drop(table);
        (Box::new(Gated::new(gate.clone())), gate)
    }

    /// The network as the node's clients reach it: what comes in there, faults concern.
    pub fn for_clients(self: &Arc<Self>, network: Arc<dyn Network>) -> Arc<dyn Network> {
        Arc::new(ClientNetwork {
            network,
            faults: self.clone(),
        })
    }
}

fn on_disk(fault: &Fault) -> Option<DiskFault> {
    Some(match *fault {
        Fault::SyncFails { after } => DiskFault::SyncFails { after },
        Fault::DiskFull { after } => DiskFault::Full { after },
        Fault::ReadFails { after } => DiskFault::ReadFails { after },
        Fault::SlowDisk { by_ms } => DiskFault::Slow {
            by: Duration::from_millis(by_ms),
        },
        Fault::Cut { .. }
        | Fault::Delay { .. }
        | Fault::Lose { .. }
        | Fault::Bandwidth { .. }
        | Fault::Outage
        | Fault::Lag
        | Fault::Hold => {
            return None;
        }
    })
}

struct ClientNetwork {
    network: Arc<dyn Network>,
    faults: Arc<Faults>,
}

impl Network for ClientNetwork {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = self.network.listen(addr).await?;
            let faults = self.faults.clone();
            Ok(Box::new(ClientListener { listener, faults }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        self.network.connect(addr)
    }
}

struct ClientListener {
    listener: Box<dyn Listener>,
    faults: Arc<Faults>,
}

impl Listener for ClientListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, String)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            Ok((self.faults.wrap(stream, Some(Other::Clients)).0, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

#[cfg(test)]
mod tests;
