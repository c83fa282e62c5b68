//! Sends RPCs to another node. Many RPCs can be in flight on one connection, which is reused across RPCs.
//!
//! A connection attempt continues even if the RPC that started it times out, so a later RPC finds the connection open.
//! The client replaces a connection when an RPC has timed out and the peer is silent, and after a certificate change on
//! either node.

mod keepalive;
mod slow_link;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use keyrum_runtime::{BoxFuture, BoxStream, World, lock, spawn};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{CodeProbe, NodeId, UnixMillis};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::ReadHalf;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::codec;
use crate::links::{Dialed, Links, Purpose};
use crate::node_name::NodeName;
use crate::rpc::frame::{NO_CALL, QUEUE_FRAMES, RECONNECT, RESPONSE, frame, read_frame, write_frames};
use crate::rpc::kind::RpcKind;

/// How long a peer may leave all calls without a response before the connection counts as broken. A shorter call that
/// times out does not close it: reconnecting takes three round trips.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// A connection's *slack*, the time that its latency may add to a call, in round trips.
const SLACK_ROUND_TRIPS: u32 = 4;

/// The longest time that a call waits for a connection.
const CONNECT_WAIT: Duration = Duration::from_secs(3);

/// How often a connection attempt checks that it is still needed.
const ATTEMPT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a connection with outdated TLS credentials stays in use while no new connection can be opened.
const RENEW_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between attempts to open that new connection.
const RENEW_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Why an RPC failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not sent, so it had no effect.
    #[error("cannot reach node {node}: {reason}")]
    Unreachable {
        /// The target node.
        node: NodeId,
        /// Why the request could not be sent.
        reason: String,
    },
    /// No valid response arrived. The node may have executed the request.
    #[error("node {node} did not respond: {reason}")]
    NoResponse {
        /// The target node.
        node: NodeId,
        /// What happened instead, such as a timeout.
        reason: String,
        /// How long the call waited for the node, if it timed out. Time in which keepalives succeeded does not count.
        waited: Option<Duration>,
    },
    /// The node responded with an error.
    #[error("node {node} failed: {reason}")]
    Failed {
        /// The target node.
        node: NodeId,
        /// The node's error message.
        reason: String,
    },
}

impl CallError {
    /// Returns how long the call waited, if it was sent and then timed out.
    pub fn timed_out_after(&self) -> Option<Duration> {
        match self {
            Self::NoResponse { waited, .. } => *waited,
            Self::Unreachable { .. } | Self::Failed { .. } => None,
        }
    }
}

/// An RPC client for one node and one [`Purpose`]. It connects on demand, and its clones share the connection.
#[derive(Clone)]
pub struct PeerClient {
    inner: Arc<ClientInner>,
    _handle: Arc<()>,
}

struct ClientInner {
    /// Counts the client's clones. Unlike these, a connection attempt does not keep the client in use.
    handles: Weak<()>,
    target: NodeName,
    addr: Box<dyn Fn() -> Option<String> + Send + Sync>,
    purpose: Purpose,
    links: Links,
    world: World,
    /// The current connection. The lock is held during a connection attempt.
    connection: Arc<tokio::sync::Mutex<ConnectionSlot>>,
}

/// The client's connection, or `None` if it has to connect first.
type ConnectionSlot = Option<Arc<Connection>>;

/// Passes the response's body, or the peer's error message, to a waiting caller.
type ResponseSender = oneshot::Sender<Result<Vec<u8>, String>>;

/// One open connection. `frames` queues requests for the writer task, `next_number` numbers the requests, and `dead`
/// means that the next RPC must reconnect.
struct Connection {
    purpose: Purpose,
    frames: mpsc::Sender<Vec<u8>>,
    /// Dropped with the connection, which ends the task that reads its responses.
    _drop_signal: oneshot::Sender<()>,
    pending: Mutex<PendingCalls>,
    next_number: AtomicU64,
    dead: AtomicBool,
}

/// The RPCs on a connection that wait for their responses, by request number.
#[derive(Default)]
struct PendingCalls {
    callers: BTreeMap<u64, (RpcKind, ResponseSender)>,
    /// When the first request since the last received frame was sent.
    silent_since: Option<Instant>,
    /// The round-trip time that the handshake measured, unless a response has since been much faster. If the link gets
    /// slower, the connection is replaced, which measures it again.
    round_trip: Duration,
}

impl PendingCalls {
    fn slack(&self) -> Duration {
        self.round_trip * SLACK_ROUND_TRIPS
    }

    /// Returns whether the peer has left all requests without a response for [`SILENCE_MAX`] and for the slack. The
    /// planted bug, which only tests enable, disables this check.
    fn is_silent(&self) -> bool {
        self.silent_since.is_some_and(|since| since.elapsed() >= SILENCE_MAX.max(self.slack()))
            && !planted::is(Bug::SilenceTrusted)
    }
}

impl Connection {
    /// Marks the connection as dead, and fails its calls.
    fn fail(&self) {
        self.dead.store(true, Ordering::Release);
        // Dropping the senders wakes every waiting caller with an error.
        lock(&self.pending).callers.clear();
    }

    /// Returns whether a new RPC may use this connection. It may not if the connection is dead, or if all its callers
    /// have given up on a silent peer.
    fn is_usable(&self) -> bool {
        let pending = lock(&self.pending);
        let abandoned = pending.callers.is_empty() && pending.is_silent();
        !abandoned && !self.dead.load(Ordering::Acquire)
    }
}

/// Unregisters the call with this request number if it times out or is cancelled. If the peer is silent too, this marks
/// the connection as dead, and fails its other calls, whose outcome is then unknown.
struct CallGuard<'c>(&'c Connection, u64);

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        let Self(connection, number) = *self;
        let mut pending = lock(&connection.pending);
        // Probes queue behind a large delivery, which alone knows how long the silence may last.
        let is_queued = connection.purpose == Purpose::Courier && pending.callers.range(..number).next().is_some();
        if pending.callers.remove(&number).is_some() && pending.is_silent() && !is_queued {
            CodeProbe::SilentConnectionDropped.hit();
            connection.dead.store(true, Ordering::Release);
            // On a narrow link, a part of the history is itself the cause of the silence, and would never arrive.
            pending.callers.retain(|_, (kind, _)| *kind == RpcKind::History);
        }
    }
}

impl PeerClient {
    /// Returns a client for `target`. It calls `addr` for the node's current address before each connection attempt.
    pub fn new(
        target: NodeName,
        addr: impl Fn() -> Option<String> + Send + Sync + 'static,
        purpose: Purpose,
        links: Links,
        world: World,
    ) -> Self {
        let connection = Arc::default();
        let addr = Box::new(addr);
        let handle = Arc::new(());
        Self {
            inner: Arc::new(ClientInner {
                handles: Arc::downgrade(&handle),
                target,
                addr,
                purpose,
                links,
                world,
                connection,
            }),
            _handle: handle,
        }
    }

    /// Sends a request and waits for its response. The timeout includes the time to connect.
    pub async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: RpcKind,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, CallError> {
        let deadline = Instant::now() + timeout;
        let connection = self.connection_within(timeout).await?;
        self.exchange(&connection, kind, request, wait_until(deadline)).await
    }

    /// Returns how long the peer takes to respond to a request with this many bytes of padding. The peer does no work
    /// for it, so this measures the link.
    pub async fn measure_round_trip(&self, padding_bytes: usize, timeout: Duration) -> Result<Duration, CallError> {
        let started = Instant::now();
        self.call::<_, UnixMillis>(RpcKind::LINK_TEST, &vec![0_u8; padding_bytes], timeout).await?;
        Ok(started.elapsed())
    }

    /// Works like [`call`](Self::call), but extends the timeout by a few of the link's round trips. Use it for work that
    /// must succeed at any latency.
    pub async fn call_with_slack<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: RpcKind,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, CallError> {
        let deadline = Instant::now() + timeout;
        let connection = self.connection_within(timeout).await?;
        let slack = lock(&connection.pending).slack();
        self.exchange(&connection, kind, request, wait_until(deadline + slack)).await
    }

    /// Works like [`call`](Self::call), for work that may take any time. The call times out only once the peer has been
    /// silent for `silence_max`.
    pub async fn call_with_keepalive<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: RpcKind,
        request: &Q,
        silence_max: Duration,
    ) -> Result<A, CallError> {
        let connection = self.connection_within(silence_max).await?;
        self.exchange(&connection, kind, request, keepalive::wait_until_silent(&connection, silence_max)).await
    }

    /// Returns the round-trip time to the node, if there is a connection.
    pub fn round_trip(&self) -> Option<Duration> {
        let slot = self.inner.connection.try_lock().ok()?;
        Some(lock(&slot.as_ref()?.pending).round_trip)
    }

    /// Returns whether a call has sent its request, and awaits the response.
    pub fn has_pending_calls(&self) -> bool {
        let slot = self.inner.connection.try_lock();
        slot.is_ok_and(|slot| slot.as_ref().is_some_and(|connection| !lock(&connection.pending).callers.is_empty()))
    }

    /// Sends a request, and waits until its response arrives or `timeout` completes with the time that has expired.
    async fn exchange<Q: Serialize, A: DeserializeOwned>(
        &self,
        connection: &Connection,
        kind: RpcKind,
        request: &Q,
        timeout: impl Future<Output = Duration>,
    ) -> Result<A, CallError> {
        let node = self.inner.target.id;
        let sent_at = Instant::now();
        let no_response = |reason: &str, waited| CallError::NoResponse { node, reason: reason.to_owned(), waited };

        let number = connection.next_number.fetch_add(1, Ordering::Relaxed);
        let frame = frame(number, kind as u8, request);
        let (response, response_receiver) = oneshot::channel();
        {
            let mut pending = lock(&connection.pending);
            let other_caller = pending.callers.insert(number, (kind, response));
            assert!(
                other_caller.is_none() && number != NO_CALL,
                "call number {number} would get another call's response"
            );
            pending.silent_since.get_or_insert_with(Instant::now);
        }
        let _guard = CallGuard(connection, number);

        let mut timeout = pin!(timeout);
        let is_queued = !connection.dead.load(Ordering::Acquire)
            && tokio::select! {
                biased;
                sent = connection.frames.send(frame) => sent.is_ok(),
                _ = &mut timeout => false,
            };
        if !is_queued {
            // A queue that stays full is treated like a closed connection, so the next RPC reconnects.
            connection.fail();
            let reason = "the connection is closed or its send queue is full".to_owned();
            return Err(CallError::Unreachable { node, reason });
        }

        let received = tokio::select! {
            biased;
            received = response_receiver => received,
            waited = timeout => return Err(no_response("the request timed out", Some(waited))),
        };
        // The outer result is that of the channel from the reader task, and the inner one is the peer's response.
        let response = match received {
            Ok(Ok(bytes)) => bytes,
            Ok(Err(reason)) => return Err(CallError::Failed { node, reason }),
            Err(_) => {
                CodeProbe::ConnectionLostDuringCall.hit();
                return Err(no_response("the connection was lost", None));
            }
        };

        {
            let mut pending = lock(&connection.pending);
            pending.round_trip = pending.round_trip.min(sent_at.elapsed() * 2);
        }
        codec::decode(&response).map_err(|error| no_response(&error.to_string(), None))
    }

    /// Waits for a connection, for at most as long as a call would.
    pub async fn ensure_connected(&self) -> Result<(), CallError> {
        self.connection_within(CONNECT_WAIT).await.map(drop)
    }

    /// Waits until there is a connection, or a connection attempt has failed. This has no time limit.
    pub async fn wait_until_connected(&self) -> Result<(), CallError> {
        self.connection().await.map(drop)
    }

    /// Starts connecting for later calls, unless a connection exists or is being opened.
    pub fn connect_in_background(&self) {
        if let Ok(slot) = self.inner.connection.clone().try_lock_owned()
            && !slot.as_ref().is_some_and(|connection| connection.is_usable())
        {
            self.spawn_connect(slot);
        }
    }

    /// Closes the connection once its calls have ended, unless it is still connecting. The next call reconnects.
    pub fn disconnect(&self) {
        if let Ok(mut slot) = self.inner.connection.try_lock() {
            *slot = None;
        }
    }

    async fn connection_within(&self, limit: Duration) -> Result<Arc<Connection>, CallError> {
        let connecting = tokio::time::timeout(limit.min(CONNECT_WAIT), self.connection());
        connecting.await.map_err(|_| CallError::Unreachable {
            node: self.inner.target.id,
            reason: "the connection attempt timed out".to_owned(),
        })?
    }

    /// Returns the current connection, after opening a new one if it is missing or unusable.
    async fn connection(&self) -> Result<Arc<Connection>, CallError> {
        let slot = self.inner.connection.clone().lock_owned().await;
        if let Some(connection) = slot.as_ref().filter(|connection| connection.is_usable()) {
            return Ok(connection.clone());
        }
        self.spawn_connect(slot).await.map_err(|_| CallError::Unreachable {
            node: self.inner.target.id,
            reason: "this node is shutting down".to_owned(),
        })?
    }

    /// Connects in a task of its own, so that the attempt outlives a caller with a short timeout.
    fn spawn_connect(
        &self,
        mut slot: OwnedMutexGuard<ConnectionSlot>,
    ) -> JoinHandle<Result<Arc<Connection>, CallError>> {
        let client = self.inner.clone();
        *slot = None;
        spawn(async move {
            let connection = client.connect().await?;
            Ok(slot.insert(connection).clone())
        })
    }
}

/// Waits until `deadline`, and returns how long that took.
async fn wait_until(deadline: Instant) -> Duration {
    let started = Instant::now();
    tokio::time::sleep_until(deadline).await;
    started.elapsed()
}

/// Replaces a connection once the TLS credentials of either node have changed.
///
/// RPCs use the old connection until the new one is open, and the old one closes after its last response, so no RPC
/// fails. Only a snapshot transfer in progress restarts, because it is tied to one connection.
async fn renew_connection(
    client: Weak<ClientInner>,
    old_connection: Weak<Connection>,
    mut changes: watch::Receiver<u64>,
    reconnect_requested: oneshot::Receiver<()>,
) {
    tokio::select! {
        // An error from this channel means that the connection has ended.
        _ = reconnect_requested => {}
        changed = changes.changed() => if changed.is_err() { return },
    }

    let deadline = Instant::now() + RENEW_TIMEOUT;
    let mut has_warned = false;
    while let Some(inner) = client.upgrade() {
        let is_dead = |old_connection: Arc<Connection>| old_connection.dead.load(Ordering::Acquire);
        if old_connection.upgrade().is_none_or(is_dead) {
            // Release the dead connection now. The next RPC opens a new one.
            inner.replace(&old_connection, None).await;
            return;
        }

        match tokio::time::timeout_at(deadline, inner.connect()).await {
            Ok(Ok(new_connection)) => {
                CodeProbe::ConnectionRenewed.hit();
                inner.replace(&old_connection, Some(new_connection)).await;
                return;
            }
            _ if Instant::now() >= deadline => {
                inner.replace(&old_connection, None).await;
                return;
            }
            Ok(Err(error)) if !has_warned => {
                has_warned = true;
                tracing::warn!(target = %inner.target, %error,
                    "cannot reconnect to a peer with the new certificates; the old connection stays in use for at most \
                     {} s", RENEW_TIMEOUT.as_secs());
            }
            _ => {}
        }

        drop(inner);
        tokio::time::sleep(RENEW_RETRY_INTERVAL).await;
    }
}

impl ClientInner {
    /// Opens a new connection on the thread pool that will run its tasks. A [`Purpose::Requests`] connection runs on
    /// the threads that serve clients, because reads wait for it. All others run on the background threads.
    ///
    /// The future is boxed because it is recursive: each connection spawns its own renewal.
    fn connect(self: &Arc<Self>) -> BoxFuture<'_, Result<Arc<Connection>, CallError>> {
        let (client, tasks) = (self.clone(), &self.world.tasks);
        let connect = async move { client.open_connection().await };
        match self.purpose {
            Purpose::Requests => Box::pin(tasks.in_serving(connect)),
            _ => Box::pin(tasks.in_background(connect)),
        }
    }

    /// Dials the peer, and starts the tasks that write requests, read responses and renew the connection after a
    /// certificate change.
    async fn open_connection(self: &Arc<Self>) -> Result<Arc<Connection>, CallError> {
        let unreachable = |reason: String| CallError::Unreachable { node: self.target.id, reason };
        let addr = (self.addr)().ok_or_else(|| unreachable("the node's address is unknown".into()))?;

        // Subscribe before the handshake, so that a certificate change during the handshake is not missed.
        let changes = self.links.credentials().map(|credentials| credentials.changes());
        let network = &*self.world.network;
        let connect = self.links.dial(network, &addr, &self.target, self.purpose);
        let dialed = tokio::select! {
            biased;
            dialed = connect => dialed.map_err(|error| error.to_string()),
            () = self.wait_until_obsolete(&addr) => Err("the address is no longer in use".to_owned()),
        };
        let Dialed { stream, round_trip } = dialed.map_err(|error| unreachable(format!("{addr}: {error}")))?;

        let (frames, outgoing) = mpsc::channel(QUEUE_FRAMES);
        let (drop_signal, dropped) = oneshot::channel();
        let connection = Arc::new(Connection {
            frames,
            _drop_signal: drop_signal,
            purpose: self.purpose,
            pending: Mutex::new(PendingCalls { round_trip, ..PendingCalls::default() }),
            next_number: AtomicU64::new(0),
            dead: AtomicBool::new(false),
        });

        let (reader, writer) = tokio::io::split(stream);
        spawn(write_frames(writer, outgoing));
        let (reconnect_signal, reconnect_requested) = oneshot::channel();
        spawn(read_responses(reader, Arc::downgrade(&connection), reconnect_signal, dropped));
        if self.purpose == Purpose::Courier && round_trip >= slow_link::SLOW_ROUND_TRIP {
            spawn(slow_link::replace_once_fast(Arc::downgrade(self), Arc::downgrade(&connection)));
        }
        if let Some(changes) = changes {
            let client = Arc::downgrade(self);
            let old_connection = Arc::downgrade(&connection);
            spawn(renew_connection(client, old_connection, changes, reconnect_requested));
        }
        Ok(connection)
    }

    /// Waits until the client has been dropped, or the node no longer has this address.
    async fn wait_until_obsolete(&self, addr: &str) {
        while self.handles.strong_count() > 0 && (self.addr)().as_deref() == Some(addr) {
            tokio::time::sleep(ATTEMPT_CHECK_INTERVAL).await;
        }
    }

    /// Stores `replacement` in place of the old connection, unless an RPC has replaced that connection already.
    async fn replace(&self, old_connection: &Weak<Connection>, replacement: Option<Arc<Connection>>) {
        let mut slot = self.connection.lock().await;
        if slot.as_ref().map(Arc::as_ptr) == Some(old_connection.as_ptr()) {
            *slot = replacement;
        }
    }
}

/// Reads frames and passes each response to its caller, until the connection fails or is dropped.
async fn read_responses(
    mut reader: ReadHalf<BoxStream>,
    connection: Weak<Connection>,
    reconnect_signal: oneshot::Sender<()>,
    mut dropped: oneshot::Receiver<()>,
) {
    let mut reconnect_signal = Some(reconnect_signal);
    loop {
        let frame = tokio::select! {
            biased;
            frame = read_frame(&mut reader) => frame,
            // Stop here, because a paused peer would never close the connection.
            _ = &mut dropped => return,
        };
        let Some(connection) = connection.upgrade() else {
            return;
        };
        let Ok((number, kind, body)) = frame else {
            return connection.fail();
        };

        let caller = {
            let mut pending = lock(&connection.pending);
            pending.silent_since = None;
            pending.callers.remove(&number)
        };

        if (number, kind) == (NO_CALL, RECONNECT) {
            if let Some(reconnect_signal) = reconnect_signal.take() {
                let _ = reconnect_signal.send(());
            }
            continue;
        }
        CodeProbe::LateResponse.hit_if(|| caller.is_none() && number != NO_CALL);
        if let Some((_, caller)) = caller {
            let response = match kind {
                RESPONSE => Ok(body),
                _ => Err(String::from_utf8_lossy(&body).into_owned()),
            };
            let _ = caller.send(response);
        }
    }
}
