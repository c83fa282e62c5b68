//! The simulator's network, which implements the production `Network` trait on top of a simulated TCP. Each *host* (the
//! machine of a node, of clients or of the operator) has a `SimNetwork`, and all of those use the run's one
//! `SharedNetwork`.
//!
//! The bytes of one write pass through these stages:
//!
//! 1. The sender's `SimStream` counts them, and adds them to a checksum, which must be equal for equal runs.
//! 2. `tcp` carries them to the receiver after the link's latency, unless a partition drops them or holds them back.
//! 3. At the receiver, `inbound` applies packet loss, duplication and reordering.
//! 4. The receiver's `SimStream` enforces bandwidth limits, with the same code as `keyrum fault bandwidth`.
//!
//! A *link* is the path between two hosts, and a *segment* is the data of one write. `link_faults` translates the
//! active faults into the `LinkEffect`s that configure stages 3 and 4. It configures stage 2 directly, so the effects
//! `Dropped`, `Held` and `Slow` serve only to count the traffic that they affect.

mod arrow_recorder;
pub(crate) mod certificates;
mod inbound;
pub(crate) mod link_faults;
mod message_recorder;
pub(crate) mod tcp;

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use keyrum_lab::checksum::Checksum;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_peers::faults::{LinkLimit, Rate, Throttle};
use keyrum_runtime::{BoxFuture, BoxStream, Listener, Network, lock};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::PEER_PORT;
use crate::clock_and_entropy::SimTime;
use crate::cluster::Inventory;
use crate::fault_effects::EffectCounts;
use inbound::{Due, Inbound, InboundFaults};
use message_recorder::MessageRecorder;
use tcp::{ListenSocket, Stream, Tcp};

/// The maximum number of bytes read from a connection at once.
const SEGMENT_BYTES: usize = 16 << 10;

/// The network state that all hosts of a run share: the simulated TCP, the active faults and the traffic counters.
pub(crate) struct SharedNetwork {
    pub(crate) tcp: Tcp,
    /// Tells which hosts are nodes, and of which Region.
    inventory: Inventory,
    counts: Mutex<TrafficCounts>,
    link_effects: Mutex<LinkEffects>,
    limits: Mutex<Limits>,
    /// Decides which data is lost, duplicated or reordered.
    rng: Mutex<SeededRng>,
    /// How often each fault has acted on traffic, because one that never did has tested nothing.
    effect_counts: EffectCounts,
    /// Records who sent which message when, if the run asks for that.
    pub(crate) message_recorder: MessageRecorder,
    /// Whether TLS encrypts the traffic between nodes. If so, the *frames* (whole RPCs and responses) cannot be
    /// recognized, and are not duplicated, reordered or recorded. The run's setup sets it, before any node starts.
    pub(crate) uses_tls: AtomicBool,
    /// The hosts that send bytes which differ between runs of one seed, such as the random padding of imported key
    /// material. The checksum covers the times and hosts of their segments, but not the contents.
    pub(crate) unseeded_hosts: Mutex<Vec<String>>,
    /// The latest half-open fault of each pair of hosts, by `host_pair`. An entry is never removed, because its
    /// connections stay broken after the fault is cleared. A later fault covers them too, so it replaces the entry.
    half_open: Mutex<BTreeMap<(String, String), HalfOpenFault>>,
}

/// How long a node may take to give up a half-open connection once it uses it. It waits 1 s for a response.
const HALF_OPEN_DETECTION_MS: u64 = 2_000;

/// A fault after which the connections that were open between two hosts carry no more data. New connections work.
struct HalfOpenFault {
    number: usize,
    since_ms: u64,
    /// When one of those connections last discarded a write before its node had to give it up.
    last_loss_ms: u64,
}

/// Returns the names of two hosts in an order that does not depend on the order of the arguments.
fn host_pair(a: &str, b: &str) -> (String, String) {
    (a.min(b).to_owned(), a.max(b).to_owned())
}

/// The active effects and their fault numbers, by sender and then by receiver.
type LinkEffects = BTreeMap<String, BTreeMap<String, Vec<(usize, LinkEffect)>>>;

/// The state of each active `LinkEffect::Limited`, by sender, receiver and fault number. All connections of a link
/// share it.
type Limits = BTreeMap<(String, String, usize), Arc<LinkLimit>>;

/// Counters over a whole run.
#[derive(Debug, Default, Clone)]
pub(crate) struct TrafficCounts {
    pub(crate) segments: u64,
    /// The number of bytes that the checksum covers.
    pub(crate) bytes: u64,
    /// The number of segments and connection attempts that met `LinkEffect::Dropped`.
    pub(crate) lost: u64,
    /// The part of `lost` that was sent between nodes of different Regions.
    pub(crate) lost_between_regions: u64,
    /// The number of segments and connection attempts that met `LinkEffect::Held`.
    pub(crate) held: u64,
    pub(crate) checksum: Checksum,
}

/// The effect of a fault on one direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkEffect {
    /// A partition drops all traffic.
    Dropped,
    /// Traffic arrives once the fault is cleared.
    Held,
    /// Traffic has a higher latency.
    Slow,
    /// Packet loss: this many of a million segments arrive late, after a retransmission.
    Retransmitted(u64),
    /// This percentage of RPCs and responses arrives twice.
    Duplicated(u64),
    /// This percentage of RPCs and responses arrives out of order.
    Reordered(u64),
    /// Traffic is limited to this rate.
    Limited(Rate),
}

/// The effect of one active fault on the traffic from one host to another.
pub(crate) struct ActiveLinkEffect {
    pub(crate) from: String,
    pub(crate) to: String,
    /// The fault's number.
    pub(crate) fault: usize,
    pub(crate) effect: LinkEffect,
}

impl SharedNetwork {
    pub(crate) fn new(seed: u64, time: SimTime, effect_counts: EffectCounts, inventory: &Inventory) -> Self {
        Self {
            tcp: Tcp::new(seed, time),
            inventory: inventory.clone(),
            counts: Mutex::default(),
            link_effects: Mutex::default(),
            limits: Mutex::default(),
            // The label separates these random numbers from others that come from the same seed.
            rng: Mutex::new(SeededRng::new(seed, "wires")),
            effect_counts,
            message_recorder: MessageRecorder::new(inventory.clone()),
            uses_tls: AtomicBool::new(false),
            unseeded_hosts: Mutex::default(),
            half_open: Mutex::default(),
        }
    }

    pub(crate) fn counts(&self) -> TrafficCounts {
        lock(&self.counts).clone()
    }

    /// Replaces all active effects. A bandwidth limit that stays active keeps its state.
    pub(crate) fn set_link_effects(&self, all: Vec<ActiveLinkEffect>) {
        let mut links = LinkEffects::new();
        let mut limits = lock(&self.limits);
        let mut previous = std::mem::take(&mut *limits);
        for ActiveLinkEffect { from, to, fault, effect } in all {
            if let LinkEffect::Limited(rate) = effect {
                let key = (from.clone(), to.clone(), fault);
                let limit = previous.remove(&key).unwrap_or_else(|| LinkLimit::new(rate));
                limits.insert(key, limit);
            }
            let link_effects = links.entry(from).or_default().entry(to).or_default();
            link_effects.push((fault, effect));
        }
        *lock(&self.link_effects) = links;
    }

    /// Makes the existing connections between two hosts half-open: they silently drop all further data.
    pub(crate) fn make_half_open(&self, fault: usize, a: &str, b: &str, now_ms: u64) {
        let fault = HalfOpenFault { number: fault, since_ms: now_ms, last_loss_ms: now_ms };
        lock(&self.half_open).insert(host_pair(a, b), fault);
    }

    /// Returns when a half-open connection between two hosts last lost data, if there has been one. A loss after
    /// [`HALF_OPEN_DETECTION_MS`] does not count, because it is the node's fault.
    pub(crate) fn last_half_open_loss_ms(&self, a: &str, b: &str) -> Option<u64> {
        lock(&self.half_open).get(&host_pair(a, b)).map(|fault| fault.last_loss_ms)
    }

    fn record_half_open_loss(&self, a: &str, b: &str, now_ms: u64) {
        lock(&self.half_open).entry(host_pair(a, b)).and_modify(|fault| fault.last_loss_ms = now_ms);
    }

    /// Returns the number of the fault that has made a connection half-open. Only one opened before the fault is
    /// affected.
    fn half_open_fault(&self, a: &str, b: &str, opened_ms: u64) -> Option<usize> {
        let half_open = lock(&self.half_open);
        // Every read and write gets here, so avoid the allocations of `host_pair` in the usual case.
        if half_open.is_empty() {
            return None;
        }
        let fault = half_open.get(&host_pair(a, b))?;
        (opened_ms < fault.since_ms).then_some(fault.number)
    }

    /// Adds a segment to the counters and the checksum, and counts it for the faults that drop, hold or slow it. This
    /// is only bookkeeping: `tcp` carries those faults out.
    fn record_segment(&self, ms: u64, from: &str, to: &str, bytes: &[u8]) {
        let mut counts = lock(&self.counts);
        counts.segments += 1;
        counts.checksum.add(&ms.to_le_bytes());
        counts.checksum.add(from.as_bytes());
        counts.checksum.add(to.as_bytes());
        if self.has_seeded_bytes(from, to) {
            counts.checksum.add(bytes);
            counts.bytes += bytes.len() as u64;
        }

        let links = lock(&self.link_effects);
        let Some(link_effects) = links.get(from).and_then(|by_receiver| by_receiver.get(to)) else {
            return;
        };

        // Count the segment only for the most severe kind of fault: dropping, then holding, then slowing.
        let has = |effect| link_effects.iter().any(|(_, active)| *active == effect);
        let most_severe = if has(LinkEffect::Dropped) {
            counts.lost += 1;
            if let (Some(from_region), Some(to_region)) = (self.inventory.region_of(from), self.inventory.region_of(to))
            {
                counts.lost_between_regions += u64::from(from_region != to_region);
            }
            LinkEffect::Dropped
        } else if has(LinkEffect::Held) {
            counts.held += 1;
            LinkEffect::Held
        } else if has(LinkEffect::Slow) {
            LinkEffect::Slow
        } else {
            // The receiver's stream counts the other effects.
            return;
        };
        for (fault, _) in link_effects.iter().filter(|(_, active)| *active == most_severe) {
            self.effect_counts.add(*fault, 1);
        }
    }

    /// Returns whether the seed determines the bytes that two hosts exchange. It does not determine those of TLS.
    fn has_seeded_bytes(&self, from: &str, to: &str) -> bool {
        let is_node = |host| self.inventory.region_of(host).is_some();
        let is_encrypted = self.uses_tls.load(Ordering::Relaxed) && is_node(from) && is_node(to);
        let has_unseeded_host = lock(&self.unseeded_hosts).iter().any(|host| host == from || host == to);
        !is_encrypted && !has_unseeded_host
    }

    /// Returns the loss, duplication and reordering faults on one direction of a link. Of two of a kind, the last wins.
    fn inbound_faults(&self, from: &str, to: &str) -> InboundFaults {
        let mut faults = InboundFaults::default();
        let links = lock(&self.link_effects);
        let link_effects = links.get(from).and_then(|by_receiver| by_receiver.get(to));
        for (fault, active) in link_effects.into_iter().flatten() {
            match active {
                LinkEffect::Retransmitted(per_million) => faults.lose = Some((*fault, *per_million)),
                LinkEffect::Duplicated(percent) => faults.duplicate = Some((*fault, *percent)),
                LinkEffect::Reordered(percent) => faults.reorder = Some((*fault, *percent)),
                LinkEffect::Dropped | LinkEffect::Held | LinkEffect::Slow | LinkEffect::Limited(_) => {}
            }
        }
        faults
    }

    /// Returns the numbers of the faults that limit the bandwidth in one direction of a link, and their limits. The
    /// lists are separate because `Throttle` takes a slice of limits, and the numbers serve only for counting.
    fn bandwidth_limits(&self, from: &str, to: &str) -> (Vec<usize>, Vec<Arc<LinkLimit>>) {
        lock(&self.limits)
            .iter()
            .filter(|((sender, receiver, _), _)| sender == from && receiver == to)
            .map(|((.., fault), limit)| (*fault, limit.clone()))
            .unzip()
    }

    /// Passes incoming bytes to `inbound`, and counts each time that a fault acts on them.
    fn feed_inbound(&self, inbound: &mut Inbound, bytes: &[u8], faults: InboundFaults) {
        let effective_faults = inbound.receive(bytes, faults, Instant::now(), &mut lock(&self.rng));
        for fault in effective_faults {
            self.effect_counts.add(fault, 1);
        }
    }
}

/// One host's access to the network.
pub(crate) struct SimNetwork {
    pub(crate) host: Arc<str>,
    pub(crate) shared: Arc<SharedNetwork>,
    pub(crate) time: SimTime,
}

impl SimNetwork {
    /// Wraps a new TCP stream. `port` is the server's port, which shows whether the connection is between nodes.
    fn wrap_stream(&self, stream: Stream, port: u16) -> BoxStream {
        let carries_plain_frames = port == PEER_PORT && !self.shared.uses_tls.load(Ordering::Relaxed);
        Box::new(SimStream {
            local_addr: stream.local_addr,
            peer_addr: stream.peer_addr,
            peer: stream.peer.clone(),
            stream,
            inbound: Inbound::new(carries_plain_frames),
            sleep: None,
            throttled: Vec::new(),
            throttle: Throttle::default(),
            host: self.host.clone(),
            network: self.shared.clone(),
            opened_ms: self.time.ms(),
            first_loss_ms: None,
            time: self.time.clone(),
        })
    }
}

impl Network for SimNetwork {
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (_, port) = host_and_port(addr)?;
            let listener = self.shared.tcp.listen(&self.host, port)?;
            let network = Self { host: self.host.clone(), shared: self.shared.clone(), time: self.time.clone() };
            Ok(Box::new(SimListener { listener, network }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            let (peer, port) = host_and_port(addr)?;
            // Record the attempt as a segment with placeholder bytes, so that a partition which blocks it has acted.
            self.shared.record_segment(self.time.ms(), &self.host, peer, b"connect");
            let stream = self.shared.tcp.connect(&self.host, peer, port).await?;
            self.shared.message_recorder.record_connect((stream.local_addr, stream.peer_addr));
            Ok(self.wrap_stream(stream, port))
        })
    }
}

/// Splits an address such as `node-1:4600`.
fn host_and_port(addr: &str) -> io::Result<(&str, u16)> {
    let (host, port) = addr.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
    let port = port.parse().map_err(|_| io::ErrorKind::InvalidInput)?;
    Ok((host, port))
}

/// A listening socket whose connections are `SimStream`s.
struct SimListener {
    listener: ListenSocket,
    network: SimNetwork,
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, String)>> {
        Box::pin(async move {
            let stream = self.listener.accept().await?;
            let from = format!("{}:{}", stream.peer, stream.peer_addr.port());
            let port = stream.local_addr.port();
            Ok((self.network.wrap_stream(stream, port), from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.listener.address())
    }
}

/// A TCP stream that records its writes and applies the active faults to its reads.
struct SimStream {
    stream: Stream,
    local_addr: SocketAddr,
    peer_addr: SocketAddr,
    inbound: Inbound,
    /// The bytes that are ready for the reader, but still wait for a bandwidth limit.
    throttled: Vec<u8>,
    throttle: Throttle,
    /// The timer that wakes the reader when delayed data is due.
    sleep: Option<Pin<Box<Sleep>>>,
    /// The names of this end's host and of the other end's.
    host: Arc<str>,
    peer: Arc<str>,
    network: Arc<SharedNetwork>,
    /// When this end was opened, which decides whether a half-open fault affects it.
    opened_ms: u64,
    /// When a half-open fault first discarded a write of this end.
    first_loss_ms: Option<u64>,
    time: SimTime,
}

impl SimStream {
    /// Reports to the message recorder that this many bytes have been read from TCP. `inbound` and the throttle may
    /// still delay them.
    fn record_read(&self, bytes: usize) {
        let direction = (self.peer_addr, self.local_addr);
        self.network.message_recorder.record_read(self.time.ms(), direction, bytes);
    }

    /// Returns the fault that has made this connection half-open, if any.
    fn half_open_fault(&self) -> Option<usize> {
        self.network.half_open_fault(&self.host, &self.peer, self.opened_ms)
    }
}

impl AsyncRead for SimStream {
    /// Passes incoming bytes through two stages: `inbound` applies loss, duplication and reordering, and then
    /// `throttle` applies the bandwidth limits.
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // A half-open connection never delivers again, so no waker is needed. Only the reader's own timeout helps it.
        if let Some(fault) = this.half_open_fault() {
            this.network.effect_counts.add(fault, 1);
            return Poll::Pending;
        }

        let faults = this.network.inbound_faults(&this.peer, &this.host);
        let is_undisturbed = faults == InboundFaults::default() && this.inbound.is_idle();
        let (limiting_faults, limits) = this.network.bandwidth_limits(&this.peer, &this.host);

        // Without faults or buffered data, read directly. Unencrypted traffic between nodes always goes through
        // `inbound`, which must know where each RPC starts in case a fault begins later.
        if is_undisturbed && limits.is_empty() && this.throttled.is_empty() && !this.inbound.carries_plain_frames {
            let before = buf.filled().len();
            let polled = this.stream.poll_read(cx, buf);
            this.record_read(buf.filled().len() - before);
            return polled;
        }

        // The bytes flow from `stream` through `inbound` and `throttled` to `buf`. Try the stage nearest to the reader
        // first, and start over whenever bytes have moved forward.
        loop {
            // Return as many of the throttled bytes as the bandwidth limits allow. Each byte counts as one action of
            // the limiting faults. If the limits have been cleared since, all bytes are allowed.
            if !this.throttled.is_empty() {
                let now = Duration::from_millis(this.time.ms());
                let allowed = ready!(this.throttle.poll_allowance(cx, &limits, this.throttled.len(), now));
                let count = allowed.min(buf.remaining());
                buf.put_slice(this.throttled.drain(..count).as_slice());
                this.throttle.consume(count);
                for fault in limiting_faults {
                    this.network.effect_counts.add(fault, count as u64);
                }
                return Poll::Ready(Ok(()));
            }

            // Take the bytes that are due from `inbound`. Under a bandwidth limit, they must pass the throttle first.
            let due_at = match this.inbound.read_due(buf.remaining(), Instant::now()) {
                // The bytes are empty only if `buf` is full. Starting over would then loop forever.
                Due::Now(bytes) if !limits.is_empty() && !bytes.is_empty() => {
                    this.throttled = bytes;
                    continue;
                }
                Due::Now(bytes) => {
                    buf.put_slice(&bytes);
                    return Poll::Ready(Ok(()));
                }
                // Returning without bytes signals the end of the file.
                Due::Nothing if this.inbound.has_ended => return Poll::Ready(Ok(())),
                Due::Nothing => None,
                Due::At(time) => Some(time),
            };

            // Nothing is due, so read from the connection into `inbound`, even while a retransmission is pending.
            if !this.inbound.has_ended {
                let mut space = [MaybeUninit::uninit(); SEGMENT_BYTES];
                let mut segment = ReadBuf::uninit(&mut space);
                match this.stream.poll_read(cx, &mut segment) {
                    Poll::Ready(Ok(())) => {
                        match segment.filled() {
                            [] => this.inbound.end(),
                            bytes => {
                                this.network.feed_inbound(&mut this.inbound, bytes, faults);
                                this.record_read(bytes.len());
                            }
                        }
                        continue;
                    }
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                    Poll::Pending => {}
                }
            }

            // Nothing has arrived either. If data is delayed, set a timer for the time at which it is due. Keep the
            // timer, because dropping it would cancel the wake-up. If it has already expired, start over.
            let Some(until) = due_at else {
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

impl AsyncWrite for SimStream {
    /// Sends the bytes as one segment. A half-open connection discards them, but still reports success.
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if let Some(fault) = self.half_open_fault() {
            self.network.effect_counts.add(fault, 1);

            let now_ms = self.time.ms();
            if now_ms <= *self.first_loss_ms.get_or_insert(now_ms) + HALF_OPEN_DETECTION_MS {
                self.network.record_half_open_loss(&self.host, &self.peer, now_ms);
            }
        } else if !bytes.is_empty() {
            // An empty write is skipped, because an empty segment would end the stream.
            self.stream.send(bytes)?;
            let now_ms = self.time.ms();
            let direction = (self.local_addr, self.peer_addr);
            self.network.record_segment(now_ms, &self.host, &self.peer, bytes);
            self.network.message_recorder.record_write(now_ms, [&self.host, &self.peer], direction, bytes);
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Sends an empty segment, which marks the end of the stream. A half-open connection needs no check here, because
    /// its other end no longer reads.
    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.stream.send(&[]))
    }
}
