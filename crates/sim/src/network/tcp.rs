//! TCP between simulated machines: connections, and the links that carry their segments.
//!
//! A *segment* is one write, connection request or reset. Each has its own latency, and the receiver restores the order
//! of the writes. For example, a client writes `a` and then `b`, and the seed gives them latencies of 7 ms and 1 ms.
//! `b` arrives first and waits in the server's socket, so the server reads nothing until `a` has arrived too.
//!
//! A *route* is one direction of the link between two hosts. A *hold* on a route keeps its segments until the hold
//! ends, and a *cut*, or partition, drops them. A dropped segment is never retransmitted, so its connection stalls
//! until one end closes it. A connection attempt that is dropped fails as refused. Buffers have no limit.
//!
//! A connection opens when `ListenSocket::accept` takes a `Segment::Connect`, and creates a `Stream` and a `Socket` for
//! each end. Only dropping a `Stream` removes its `Socket`; a reset just marks it. The drop takes the lock on
//! `TcpState`, so a `Stream` must never be dropped while that lock is held.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use keyrum_lab::seeded_rng::SeededRng;
use keyrum_runtime::lock;
use tokio::io::ReadBuf;
use tokio::sync::{mpsc, oneshot};

use crate::clock_and_entropy::SimTime;

/// The latency of a healthy link is at least 1 ms, and each further millisecond is added with this probability, up to
/// `LATENCY_MS_MAX`.
const EXTRA_MILLISECOND_PERCENT: u64 = 57;
pub(crate) const LATENCY_MS_MAX: u64 = 10;

/// The ports of the connecting ends.
const EPHEMERAL_PORTS: std::ops::Range<u64> = 10_000..65_536;

/// A host's position in `TcpState::hosts`.
type HostIndex = usize;

/// A sending and a receiving host.
type Direction = (HostIndex, HostIndex);

/// The state of one direction of a link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Route {
    /// Whether a partition drops all segments.
    pub(crate) is_cut: bool,
    /// Whether segments wait in `TcpState::held` instead of traveling. A cut takes precedence.
    pub(crate) is_held: bool,
    /// A fixed latency that replaces the random one.
    pub(crate) latency_ms: Option<u64>,
    /// The greatest random addition to the latency.
    pub(crate) jitter_ms: u64,
}

/// The network of a run. Clones are the same network.
#[derive(Clone)]
pub(crate) struct Tcp(Arc<Mutex<TcpState>>);

/// The state behind a `Tcp`.
struct TcpState {
    time: SimTime,
    rng: SeededRng,
    /// The names of the hosts. Everywhere else, a host is its index in this list.
    hosts: Vec<Arc<str>>,
    /// The routes that have a fault. Any other route is *healthy*, which is `Route::default()`.
    routes: BTreeMap<Direction, Route>,
    /// The segments in flight, by time of arrival in milliseconds, and then by `segments_sent` at their sending.
    in_flight: BTreeMap<(u64, u64), (Direction, Segment)>,
    /// The segments that wait until their route is no longer held.
    held: Vec<(Direction, Segment)>,
    /// The latency that a scenario's `[[link]]` gives a route. The connecting node adds it above TCP, so that node's
    /// segments have spent it before a hold catches them, and must cross the link again when they are released.
    distances_ms: BTreeMap<Direction, u64>,
    /// The number of segments put in flight so far. It orders those that arrive in the same millisecond.
    segments_sent: u64,
    /// The listening sockets, by host index and port.
    listeners: BTreeMap<(HostIndex, u16), mpsc::UnboundedSender<Attempt>>,
    /// The open sockets, by ID. See `other_end`.
    sockets: BTreeMap<u64, Socket>,
    /// The open connections that have lost a segment, by the ID of the connecting socket, with its host and its peer.
    stalled: BTreeMap<u64, Direction>,
    /// The number of connections that have been accepted. It numbers them from 1.
    connections: u64,
}

/// Returns the ID of the socket at the other end of a connection. Connection `n` has the sockets `2n` and `2n + 1`.
fn other_end(socket_id: u64) -> u64 {
    socket_id ^ 1
}

/// A connection attempt: the connecting host, and the channel on which it receives its end of the connection.
type Attempt = (HostIndex, oneshot::Sender<Stream>);

/// A packet on a link. `socket_id` identifies the receiving socket.
enum Segment {
    /// Requests a connection to a port. `reply` receives the connecting end.
    Connect { port: u16, reply: oneshot::Sender<Stream> },
    /// Carries one write. The writes of a stream are numbered from 0, and one without bytes ends the stream.
    Data { socket_id: u64, sequence: u64, bytes: Vec<u8> },
    /// Aborts a connection.
    Reset { socket_id: u64 },
}

/// The receiving state of one end of a connection.
#[derive(Default)]
struct Socket {
    /// The unread writes that have arrived, each with its sequence number, in ascending order. There may be gaps.
    received: VecDeque<(u64, Vec<u8>)>,
    is_reset: bool,
    /// Wakes the task that waits for data.
    reader: Option<Waker>,
}

impl TcpState {
    /// Returns the index of a host, and adds the host if it is new.
    fn host_index(&mut self, name: &str) -> HostIndex {
        self.hosts.iter().position(|host| **host == *name).unwrap_or_else(|| {
            self.hosts.push(name.into());
            self.hosts.len() - 1
        })
    }

    /// Drops, holds or schedules a segment, depending on the state of its route.
    fn send(&mut self, direction: Direction, segment: Segment) {
        let route = self.routes.get(&direction).copied().unwrap_or_default();
        if route.is_cut {
            self.lose(direction, &segment);
            return;
        }
        if route.is_held {
            self.held.push((direction, segment));
            return;
        }

        let mut latency_ms = route.latency_ms.unwrap_or_else(|| self.draw_healthy_latency_ms());
        if route.jitter_ms > 0 {
            latency_ms += self.rng.between(0, route.jitter_ms);
        }
        self.schedule(latency_ms, (direction, segment));
    }

    /// Notes that a segment was dropped, which stalls its connection.
    fn lose(&mut self, (from, to): Direction, segment: &Segment) {
        let (Segment::Data { socket_id, .. } | Segment::Reset { socket_id }) = *segment else { return };
        let connecting_id = socket_id & !1;
        if self.sockets.contains_key(&connecting_id) {
            self.stalled.insert(connecting_id, if socket_id == connecting_id { (to, from) } else { (from, to) });
        }
    }

    fn draw_healthy_latency_ms(&mut self) -> u64 {
        let mut latency_ms = 1;
        while latency_ms < LATENCY_MS_MAX && self.rng.percent(EXTRA_MILLISECOND_PERCENT) {
            latency_ms += 1;
        }
        latency_ms
    }

    /// Puts a segment in flight, to arrive after `latency_ms`.
    fn schedule(&mut self, latency_ms: u64, segment: (Direction, Segment)) {
        self.segments_sent += 1;
        self.in_flight.insert((self.time.ms() + latency_ms, self.segments_sent), segment);
    }

    /// Handles a segment that has arrived, and wakes the socket's reader. Data for a closed socket causes a reset.
    /// A connection attempt goes to the listener instead.
    fn receive(&mut self, (from, to): Direction, segment: Segment) {
        let socket = match segment {
            Segment::Connect { port, reply } => {
                // Dropping `reply` refuses the connection. That happens if nothing listens on the port, or if the way
                // back, which TCP's handshake needs too, is cut.
                let can_reply = self.routes.get(&(to, from)).is_none_or(|back| !back.is_cut);
                if can_reply && let Some(listener) = self.listeners.get(&(to, port)) {
                    drop(listener.send((from, reply)));
                }
                return;
            }
            Segment::Data { socket_id, sequence, bytes } => {
                let Some(socket) = self.sockets.get_mut(&socket_id).filter(|socket| !socket.is_reset) else {
                    self.send((to, from), Segment::Reset { socket_id: other_end(socket_id) });
                    return;
                };
                let position = socket.received.partition_point(|(other, _)| *other < sequence);
                socket.received.insert(position, (sequence, bytes));
                socket
            }
            Segment::Reset { socket_id } => {
                let Some(socket) = self.sockets.get_mut(&socket_id) else {
                    return;
                };
                socket.is_reset = true;
                socket
            }
        };

        if let Some(reader) = socket.reader.take() {
            reader.wake();
        }
    }
}

impl Tcp {
    pub(crate) fn new(seed: u64, time: SimTime) -> Self {
        Self(Arc::new(Mutex::new(TcpState {
            time,
            // The label separates these random numbers from others that come from the same seed.
            rng: SeededRng::new(seed, "latencies"),
            hosts: Vec::new(),
            routes: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            held: Vec::new(),
            distances_ms: BTreeMap::new(),
            segments_sent: 0,
            listeners: BTreeMap::new(),
            sockets: BTreeMap::new(),
            stalled: BTreeMap::new(),
            connections: 0,
        })))
    }

    /// Delivers the segments whose arrival time has come.
    pub(crate) fn deliver(&self) {
        let mut network = lock(&self.0);
        let now_ms = network.time.ms();
        while let Some(next) = network.in_flight.first_entry() {
            let (arrival_ms, _) = *next.key();
            if arrival_ms > now_ms {
                break;
            }
            let (direction, segment) = next.remove();
            network.receive(direction, segment);
        }
    }

    /// Changes one direction of a link. A cut or a hold also applies to the segments in flight.
    pub(crate) fn set_route(&self, from: &str, to: &str, route: Route) {
        let network = &mut *lock(&self.0);
        let direction = (network.host_index(from), network.host_index(to));
        if route == Route::default() {
            network.routes.remove(&direction);
        } else {
            network.routes.insert(direction, route);
        }

        // Take out this route's held segments and, if it now blocks traffic, also those in flight.
        let mut affected: Vec<_> =
            network.held.extract_if(.., |(segment_direction, _)| *segment_direction == direction).collect();
        if route.is_cut || route.is_held {
            let intercepted =
                network.in_flight.extract_if(.., |_, (segment_direction, _)| *segment_direction == direction);
            affected.extend(intercepted.map(|(_, segment)| segment));
        }
        // A cut drops them and a hold keeps them. Otherwise, they cross the link.
        match route {
            Route { is_cut: true, .. } => affected.iter().for_each(|(_, segment)| network.lose(direction, segment)),
            Route { is_held: true, .. } => network.held.append(&mut affected),
            Route { is_cut: false, is_held: false, .. } => {
                let distance_ms = network.distances_ms.get(&direction).copied().unwrap_or(0);
                for (direction, segment) in affected {
                    let is_to_server = matches!(segment, Segment::Data { socket_id, .. } if socket_id % 2 == 1);
                    let latency_ms = route.latency_ms.unwrap_or(0) + if is_to_server { distance_ms } else { 0 };
                    network.schedule(latency_ms, (direction, segment));
                }
            }
        }
    }

    /// Sets how long released segments take between two hosts.
    pub(crate) fn set_distance(&self, one: &str, other: &str, one_way_ms: u64) {
        let network = &mut *lock(&self.0);
        let (one, other) = (network.host_index(one), network.host_index(other));
        network.distances_ms.extend([((one, other), one_way_ms), ((other, one), one_way_ms)]);
    }

    /// Returns whether one of `clients` has a connection open to one of `servers` that has lost a segment.
    pub(crate) fn has_stalled_connection(&self, clients: &[String], servers: &[String]) -> bool {
        let network = lock(&self.0);
        let is_among = |host: HostIndex, names: &[String]| names.iter().any(|name| **name == *network.hosts[host]);
        network.stalled.values().any(|(client, server)| is_among(*client, clients) && is_among(*server, servers))
    }

    /// Returns how many segments are in flight or held between two hosts.
    pub(crate) fn in_flight(&self, one: &str, other: &str) -> u64 {
        let mut network = lock(&self.0);
        let one = network.host_index(one);
        let other = network.host_index(other);
        let undelivered = network.in_flight.values().chain(&network.held);
        undelivered.filter(|(direction, _)| [(one, other), (other, one)].contains(direction)).count() as u64
    }

    /// Opens a port of a host. Fails if a socket still listens on it.
    pub(crate) fn listen(&self, host: &str, port: u16) -> io::Result<ListenSocket> {
        let mut network = lock(&self.0);
        let (sender, attempts) = mpsc::unbounded_channel();
        let host = network.host_index(host);
        // A dropped `ListenSocket` leaves its entry behind, with a closed channel.
        if network.listeners.get(&(host, port)).is_some_and(|listener| !listener.is_closed()) {
            return Err(ErrorKind::AddrInUse.into());
        }
        network.listeners.insert((host, port), sender);
        Ok(ListenSocket { tcp: self.clone(), host, port, attempts })
    }

    /// Sends a connection attempt, and waits until it is accepted or refused.
    pub(crate) async fn connect(&self, from: &str, to: &str, port: u16) -> io::Result<Stream> {
        let (reply, accepted) = oneshot::channel();
        {
            let mut network = lock(&self.0);
            let direction = (network.host_index(from), network.host_index(to));
            network.send(direction, Segment::Connect { port, reply });
        }
        accepted.await.map_err(|_| ErrorKind::ConnectionRefused.into())
    }
}

/// Returns a made-up IP address that is unique to a host index, with this port.
fn address(host: HostIndex, port: u16) -> SocketAddr {
    // 250 hosts share each third byte, so that the last byte is never 0 or 255.
    (Ipv4Addr::new(192, 168, (host / 250) as u8, (host % 250) as u8 + 1), port).into()
}

/// A listening socket.
pub(crate) struct ListenSocket {
    tcp: Tcp,
    host: HostIndex,
    port: u16,
    attempts: mpsc::UnboundedReceiver<Attempt>,
}

impl ListenSocket {
    pub(crate) fn address(&self) -> SocketAddr {
        address(self.host, self.port)
    }

    /// Waits for a connection attempt, and creates both ends of the connection. Sends the client its end, and returns
    /// the server's end.
    pub(crate) async fn accept(&mut self) -> io::Result<Stream> {
        loop {
            let (client, reply) = self.attempts.recv().await.ok_or(ErrorKind::NotConnected)?;
            // The client may have given up in the meantime.
            if reply.is_closed() {
                continue;
            }

            let mut network = lock(&self.tcp.0);
            network.connections += 1;
            let connection_number = network.connections;
            let port_count = EPHEMERAL_PORTS.end - EPHEMERAL_PORTS.start;
            let client_port = (EPHEMERAL_PORTS.start + connection_number % port_count) as u16;

            // Create both ends. Side 0 is the client, and side 1 is the server.
            let ends = [(client, client_port), (self.host, self.port)];
            let [client_end, server_end] = [0, 1].map(|side| {
                let id = 2 * connection_number + side as u64;
                let (local_host, local_port) = ends[side];
                let (remote_host, remote_port) = ends[1 - side];
                network.sockets.insert(id, Socket::default());
                Stream {
                    tcp: self.tcp.clone(),
                    id,
                    direction: (local_host, remote_host),
                    local_addr: address(local_host, local_port),
                    peer_addr: address(remote_host, remote_port),
                    peer: network.hosts[remote_host].clone(),
                    segments_read: 0,
                    segments_written: 0,
                    is_shut_down: false,
                }
            });

            // Unlock first: if the client is gone, its end is dropped here, and `Stream::drop` takes the lock. The
            // client's end is handed over directly, so the handshake's reply has no latency.
            drop(network);
            drop(reply.send(client_end));
            return Ok(server_end);
        }
    }
}

/// One end of a connection.
pub(crate) struct Stream {
    tcp: Tcp,
    /// The ID of this end's socket.
    id: u64,
    /// The direction in which this end sends.
    direction: Direction,
    pub(crate) local_addr: SocketAddr,
    pub(crate) peer_addr: SocketAddr,
    /// The name of the other end's host.
    pub(crate) peer: Arc<str>,
    /// The number of writes that have been read completely, and thus the sequence number to read next.
    segments_read: u64,
    segments_written: u64,
    /// Whether this end has sent the end of its stream.
    is_shut_down: bool,
}

impl Stream {
    /// Reads from the next segment in sequence, if it has arrived. One call never reads more than one segment.
    pub(crate) fn poll_read(&mut self, cx: &Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut network = lock(&self.tcp.0);
        let socket = network.sockets.get_mut(&self.id).expect("a stream has its socket");
        // After a reset, the writes that have arrived in sequence can still be read before the error.
        match socket.received.front_mut().filter(|(sequence, _)| *sequence == self.segments_read) {
            // Reading no bytes signals the end of the stream. The empty write stays queued for later reads.
            Some((_, bytes)) if bytes.is_empty() => {}
            Some((_, bytes)) => {
                buf.put_slice(bytes.drain(..bytes.len().min(buf.remaining())).as_slice());
                if bytes.is_empty() {
                    socket.received.pop_front();
                    self.segments_read += 1;
                }
            }
            None if socket.is_reset => return Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
            None => {
                socket.reader = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Sends one segment. An empty one ends the stream.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut network = lock(&self.tcp.0);
        if self.is_shut_down || network.sockets[&self.id].is_reset {
            return Err(ErrorKind::BrokenPipe.into());
        }

        network.send(self.direction, self.next_segment(bytes));
        self.segments_written += 1;
        self.is_shut_down = bytes.is_empty();
        Ok(())
    }

    /// Returns the segment for this end's next write.
    fn next_segment(&self, bytes: &[u8]) -> Segment {
        Segment::Data { socket_id: other_end(self.id), sequence: self.segments_written, bytes: bytes.to_vec() }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut network = lock(&self.tcp.0);
        // After a reset, the other end needs no notice.
        network.stalled.remove(&self.id);
        let Some(socket) = network.sockets.remove(&self.id).filter(|socket| !socket.is_reset) else {
            return;
        };

        // Closing with unread data resets the connection (RFC 9293, section 3.6.1). Otherwise, end the stream.
        if socket.received.iter().any(|(_, bytes)| !bytes.is_empty()) {
            network.send(self.direction, Segment::Reset { socket_id: other_end(self.id) });
        } else if !self.is_shut_down {
            let end_of_stream = self.next_segment(&[]);
            network.send(self.direction, end_of_stream);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Advances time until every segment in flight on a healthy link has arrived.
    fn pass_time(tcp: &Tcp) {
        let time = lock(&tcp.0).time.clone();
        time.set_ms(time.ms() + LATENCY_MS_MAX);
        tcp.deliver();
    }

    /// Connects host `a` to port 1 of host `b`, and returns the client's and the server's end.
    fn connect(tcp: &Tcp, port: &mut ListenSocket) -> (Stream, Stream) {
        let mut connecting = Box::pin(tcp.connect("a", "b", 1));
        assert!((&mut connecting).now_or_never().is_none());
        pass_time(tcp);
        let accepted = port.accept().now_or_never().unwrap().unwrap();
        (connecting.now_or_never().unwrap().unwrap(), accepted)
    }

    /// Returns the bytes that can be read now, and the result of the last poll.
    fn read(stream: &mut Stream) -> (Vec<u8>, Poll<Result<(), ErrorKind>>) {
        let mut all = Vec::new();
        loop {
            let mut space = [0; 2];
            let mut buf = ReadBuf::new(&mut space);
            let polled = stream.poll_read(&Context::from_waker(Waker::noop()), &mut buf);
            if buf.filled().is_empty() {
                return (all, polled.map_err(|error| error.kind()));
            }
            all.extend(buf.filled());
        }
    }

    /// Catches reordered bytes, a hold that loses or leaks them, and a stream that continues after a dropped segment.
    #[test]
    fn a_hold_delays_a_stream_and_a_cut_stalls_it() {
        let tcp = Tcp::new(1, SimTime::default());
        let (mut client, mut server) = connect(&tcp, &mut tcp.listen("b", 1).unwrap());
        let bytes = Vec::from_iter(0..90);
        let mut send = |bytes: &[u8]| bytes.chunks(3).for_each(|chunk| client.send(chunk).unwrap());

        // A hold stops all 30 segments: those in flight, and those sent later.
        send(&bytes[..45]);
        tcp.set_route("a", "b", Route { is_held: true, ..Route::default() });
        send(&bytes[45..]);
        pass_time(&tcp);
        assert_eq!((read(&mut server), tcp.in_flight("b", "a")), ((vec![], Poll::Pending), 30));
        tcp.set_route("a", "b", Route::default());
        pass_time(&tcp);
        assert_eq!(read(&mut server), (bytes, Poll::Pending));

        // After a partition has dropped one segment, the later ones arrive but cannot be read.
        client.send(b"lost").unwrap();
        tcp.set_route("a", "b", Route { is_cut: true, ..Route::default() });
        tcp.set_route("a", "b", Route::default());
        client.send(b"stuck").unwrap();
        pass_time(&tcp);
        assert_eq!(read(&mut server), (vec![], Poll::Pending));
    }

    /// Catches a close that the peer does not see, a write to a closed socket that is not reset, and a closed port that
    /// accepts.
    #[test]
    fn closed_sockets_end_streams_and_reject_traffic() {
        let tcp = Tcp::new(1, SimTime::default());
        let mut listener = tcp.listen("b", 1).unwrap();
        assert!(tcp.listen("b", 1).is_err());
        let (mut client, server) = connect(&tcp, &mut listener);
        drop((server, listener));
        pass_time(&tcp);
        assert_eq!(read(&mut client), (vec![], Poll::Ready(Ok(()))));

        // The first write succeeds. After one round trip, the reset has arrived and writes fail.
        client.send(b"late").unwrap();
        (0..2).for_each(|_| pass_time(&tcp));
        assert!(client.send(b"later").is_err());

        let mut connecting = Box::pin(tcp.connect("a", "b", 1));
        assert!((&mut connecting).now_or_never().is_none());
        pass_time(&tcp);
        assert!(connecting.now_or_never().unwrap().is_err());
    }
}
