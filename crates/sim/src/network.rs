//! The simulated network behind the production seam, with a checksum over all that goes over it.

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use keyrum_lab::dice::Dice;
use keyrum_lab::rolling::Rolling;
use keyrum_peers::faults::{LinkLimit, Rate, Throttle};
use keyrum_runtime::{BoxFuture, BoxStream, Listener, Network, lock};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::PEER_PORT;
use crate::effects::Effects;
use crate::flights::Flights;
use crate::inbound::{Inbound, Mishaps};
use crate::place;
use crate::seed::Time;
use crate::tcp::{Port, Stream, Tcp};

/// Most bytes taken from a connection at once.
const SEGMENT_BYTES: usize = 16 << 10;

/// What went over the wires of a run, and what befalls it at the moment.
pub(crate) struct Wires {
    pub(crate) tcp: Tcp,
    counts: Mutex<Counts>,
    links: Mutex<Befalls>,
    limits: Mutex<Limits>,
    dice: Mutex<Dice>,
    effects: Effects,
    pub(crate) flights: Flights,
    /// Whether TLS hides what nodes say to each other: nothing of it is repeated, reordered or shown then.
    pub(crate) sealed: AtomicBool,
    /// Between which hosts nothing comes through connections made before a time, and by which fault.
    forgotten: Mutex<BTreeMap<(String, String), (u64, usize)>>,
}

/// What befalls what a host sends, by receiver; with the faults that do it.
type Befalls = BTreeMap<String, BTreeMap<String, Vec<(usize, Befallen)>>>;

/// The active bandwidth limits, by sender, receiver and fault.
type Limits = BTreeMap<(String, String, usize), Arc<LinkLimit>>;

/// Counters over a whole run.
#[derive(Debug, Default, Clone)]
pub(crate) struct Counts {
    pub(crate) segments: u64,
    pub(crate) bytes: u64,
    /// Segments and connection attempts sent into a cut link.
    pub(crate) lost: u64,
    /// Those of them between nodes of different Regions.
    pub(crate) lost_between: u64,
    /// Segments sent into a link that holds them back.
    pub(crate) held: u64,
    pub(crate) sum: Rolling,
}

/// What befalls what is sent over a link in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Befallen {
    /// It does not arrive.
    Cut,
    /// It arrives when the fault is over.
    Held,
    /// It takes long.
    Slow,
    /// Of a hundred segments so many have to be sent again.
    Lost(u64),
    /// Of a hundred calls and answers so many come twice.
    Repeated(u64),
    /// Of a hundred so many come after later ones.
    Reordered(u64),
    /// It arrives at this rate at most.
    Limited(Rate),
}

impl Wires {
    pub(crate) fn new(seed: u64, time: Time, effects: Effects) -> Self {
        Self {
            tcp: Tcp::new(seed, time),
            counts: Mutex::default(),
            links: Mutex::default(),
            limits: Mutex::default(),
            dice: Mutex::new(Dice::new(seed, "wires")),
            effects,
            flights: Flights::default(),
            sealed: AtomicBool::new(false),
            forgotten: Mutex::default(),
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        lock(&self.counts).clone()
    }

    /// Says what befalls what is sent from now on: from where, to where, by which fault.
    pub(crate) fn set_befalls(&self, all: Vec<(String, String, usize, Befallen)>) {
        let mut links = Befalls::new();
        let mut limits = lock(&self.limits);
        let mut previous = std::mem::take(&mut *limits);
        for (from, to, fault, what) in all {
            if let Befallen::Limited(rate) = what {
                let key = (from.clone(), to.clone(), fault);
                let limit = previous
                    .remove(&key)
                    .unwrap_or_else(|| LinkLimit::new(rate));
                limits.insert(key, limit);
            }
            let there = links.entry(from).or_default().entry(to).or_default();
            there.push((fault, what));
        }
        *lock(&self.links) = links;
    }

    /// What two hosts send each other over the connections that they have comes nowhere from now on.
    pub(crate) fn forget(&self, fault: usize, a: &str, b: &str, now_ms: u64) {
        let pair = (a.min(b).to_owned(), a.max(b).to_owned());
        lock(&self.forgotten).insert(pair, (now_ms, fault));
    }

    /// The fault for which nothing comes through a connection.
    fn forgot(&self, a: &str, b: &str, made_ms: u64) -> Option<usize> {
        let forgotten = lock(&self.forgotten);
        if forgotten.is_empty() {
            return None;
        }
        let pair = (a.min(b).to_owned(), a.max(b).to_owned());
        let (at_ms, fault) = forgotten.get(&pair)?;
        (made_ms < *at_ms).then_some(*fault)
    }

    fn note(&self, ms: u64, from: &str, to: &str, bytes: &[u8]) {
        let mut counts = lock(&self.counts);
        counts.segments += 1;
        counts.bytes += bytes.len() as u64;
        let sum = &mut counts.sum;
        sum.add(&ms.to_le_bytes());
        sum.add(from.as_bytes());
        sum.add(to.as_bytes());
        sum.add(bytes);
        let links = lock(&self.links);
        let Some(befalls) = links.get(from).and_then(|to_all| to_all.get(to)) else {
            return;
        };
        let has = |what| befalls.iter().any(|(_, befallen)| *befallen == what);
        let worst = match (has(Befallen::Cut), has(Befallen::Held)) {
            (true, _) => {
                counts.lost += 1;
                let regions = (place::region_of(from), place::region_of(to));
                if let (Some(from), Some(to)) = regions {
                    counts.lost_between += u64::from(from != to);
                }
                Befallen::Cut
            }
            (false, true) => {
                counts.held += 1;
                Befallen::Held
            }
            (false, false) => Befallen::Slow,
        };
        for (fault, _) in befalls.iter().filter(|(_, befallen)| *befallen == worst) {
            self.effects.add(*fault, 1);
        }
    }

    /// What befalls what arrives at a host from another.
    fn mishaps(&self, from: &str, to: &str) -> Mishaps {
        let mut mishaps = Mishaps::default();
        let links = lock(&self.links);
        let befalls = links.get(from).and_then(|to_all| to_all.get(to));
        for (fault, befallen) in befalls.into_iter().flatten() {
            match befallen {
                Befallen::Lost(percent) => mishaps.lose = Some((*fault, *percent)),
                Befallen::Repeated(percent) => mishaps.repeat = Some((*fault, *percent)),
                Befallen::Reordered(percent) => mishaps.reorder = Some((*fault, *percent)),
                Befallen::Cut | Befallen::Held | Befallen::Slow | Befallen::Limited(_) => {}
            }
        }
        mishaps
    }

    /// Returns the faults that limit one direction of a link, and their limits.
    fn limits(&self, from: &str, to: &str) -> (Vec<usize>, Vec<Arc<LinkLimit>>) {
        lock(&self.limits)
            .iter()
            .filter(|((sender, receiver, _), _)| sender == from && receiver == to)
            .map(|((.., fault), limit)| (*fault, limit.clone()))
            .unzip()
    }

    fn take(&self, inbound: &mut Inbound, bytes: &[u8], mishaps: Mishaps) {
        let taken = inbound.take(bytes, mishaps, Instant::now(), &mut lock(&self.dice));
        for fault in taken {
            self.effects.add(fault, 1);
        }
    }
}

/// One host's access to the network.
pub(crate) struct SimNetwork {
    pub(crate) host: Arc<str>,
    pub(crate) wires: Arc<Wires>,
    pub(crate) time: Time,
}

impl SimNetwork {
    fn watch(&self, stream: Stream, port: u16) -> BoxStream {
        Box::new(Watched {
            here: stream.here,
            there: stream.there,
            peer: stream.peer.clone(),
            stream,
            inbound: Inbound::new(port == PEER_PORT && !self.wires.sealed.load(Ordering::Relaxed)),
            sleep: None,
            due: Vec::new(),
            throttle: Throttle::default(),
            host: self.host.clone(),

            wires: self.wires.clone(),
            made_ms: self.time.ms(),
            time: self.time.clone(),
        })
    }
}

impl Network for SimNetwork {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = self.wires.tcp.listen(&self.host, host_and_port(addr)?.1)?;
            let network = Self {
                host: self.host.clone(),
                wires: self.wires.clone(),
                time: self.time.clone(),
            };
            Ok(Box::new(SimListener { listener, network }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            let (peer, port) = host_and_port(addr)?;
            self.wires
                .note(self.time.ms(), &self.host, peer, b"connect");
            let stream = self.wires.tcp.connect(&self.host, peer, port).await?;
            self.wires.flights.opens((stream.here, stream.there));
            Ok(self.watch(stream, port))
        })
    }
}

fn host_and_port(addr: &str) -> io::Result<(&str, u16)> {
    let parts = addr
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

struct SimListener {
    listener: Port,
    network: SimNetwork,
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, String)>> {
        Box::pin(async move {
            let stream = self.listener.accept().await?;
            let (from, port) = (
                format!("{}:{}", stream.peer, stream.there.port()),
                stream.here.port(),
            );
            Ok((self.network.watch(stream, port), from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.listener.address())
    }
}

/// A stream that notes what is written to it, and to whose reader something may befall what comes.
struct Watched {
    stream: Stream,
    here: SocketAddr,
    there: SocketAddr,
    inbound: Inbound,
    /// Bytes that only a bandwidth limit still holds back.
    due: Vec<u8>,
    throttle: Throttle,
    /// Until the time of what comes late.
    sleep: Option<Pin<Box<Sleep>>>,
    host: Arc<str>,
    peer: Arc<str>,
    wires: Arc<Wires>,
    made_ms: u64,
    time: Time,
}

impl Watched {
    fn note_read(&self, bytes: usize) {
        let way = (self.there, self.here);
        self.wires.flights.read(self.time.ms(), way, bytes);
    }

    fn forgotten(&self) -> Option<usize> {
        self.wires.forgot(&self.host, &self.peer, self.made_ms)
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.forgotten().is_some() {
            return Poll::Pending;
        }
        let mishaps = this.wires.mishaps(&this.peer, &this.host);
        let quiet = mishaps == Mishaps::default() && this.inbound.is_empty();
        let (limited_by, limits) = this.wires.limits(&this.peer, &this.host);
        if quiet && limits.is_empty() && this.due.is_empty() && !this.inbound.between_nodes {
            let before = buf.filled().len();
            let polled = this.stream.poll_read(cx, buf);
            this.note_read(buf.filled().len() - before);
            return polled;
        }
        loop {
            if !this.due.is_empty() {
                let now = Duration::from_millis(this.time.ms());
                let allowed =
                    ready!(
                        this.throttle
                            .poll_allowance(cx, &limits, this.due.len(), now)
                    );
                let count = allowed.min(buf.remaining());
                buf.put_slice(this.due.drain(..count).as_slice());
                this.throttle.consume(count);
                for fault in limited_by {
                    this.wires.effects.add(fault, count as u64);
                }
                return Poll::Ready(Ok(()));
            }
            let wait = match this.inbound.hand_on(buf.remaining(), Instant::now()) {
                Ok(bytes) if !limits.is_empty() && !bytes.is_empty() => {
                    this.due = bytes;
                    continue;
                }
                Ok(bytes) => {
                    buf.put_slice(&bytes);
                    return Poll::Ready(Ok(()));
                }
                Err(None) if this.inbound.ended => return Poll::Ready(Ok(())),
                Err(wait) => wait,
            };
            // While TCP waits for what was lost, more arrives all the same, and is kept.
            if !this.inbound.ended {
                let mut space = [MaybeUninit::uninit(); SEGMENT_BYTES];
                let mut segment = ReadBuf::uninit(&mut space);
                match this.stream.poll_read(cx, &mut segment) {
                    Poll::Ready(Ok(())) => {
                        match segment.filled() {
                            [] => this.inbound.end(),
                            bytes => {
                                this.wires.take(&mut this.inbound, bytes, mishaps);
                                this.note_read(bytes.len());
                            }
                        }
                        continue;
                    }
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                    Poll::Pending => {}
                }
            }
            let Some(until) = wait else {
                return Poll::Pending;
            };
            let mut sleep = Box::pin(sleep_until(until));
            if sleep.as_mut().poll(cx).is_pending() {
                this.sleep = Some(sleep);
                return Poll::Pending;
            }
        }
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(fault) = self.forgotten() {
            self.wires.effects.add(fault, 1);
        } else if !bytes.is_empty() {
            self.stream.send(bytes)?;
            let (ms, flights) = (self.time.ms(), &self.wires.flights);
            self.wires.note(ms, &self.host, &self.peer, bytes);
            flights.sent(ms, [&self.host, &self.peer], (self.here, self.there), bytes);
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.stream.send(&[]))
    }
}
