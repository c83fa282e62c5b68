//! Calls to other nodes: many in flight at once on one link.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use keyrum_runtime::{BoxFuture, BoxStream, World, lock, spawn};
use keyrum_types::NodeId;
use keyrum_types::planted::{self, Bug};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::ReadHalf;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::codec;
use crate::frame::{ANSWER, LEAVE, NO_CALL, QUEUE_FRAMES, frame, read_frame, write_frames};
use crate::kind::Kind;
use crate::links::{Links, Purpose};
use crate::name::NodeName;

/// How long a peer may leave all calls without a response before the connection counts as broken. A shorter call that
/// times out does not close it: reconnecting takes three round trips.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// How long a connection whose TLS credentials are no longer those of the node is used on while no new one
/// can be made, and how often that is tried.
const RENEW_LIMIT: Duration = Duration::from_secs(5);
const RENEW_EVERY: Duration = Duration::from_millis(100);

/// Why a call has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Nothing was sent.
    #[error("cannot reach node {node}: {reason}")]
    Unreachable {
        /// Which node.
        node: NodeId,
        /// Why.
        reason: String,
    },
    /// The call may have been carried out.
    #[error("node {node} did not respond: {reason}")]
    NoAnswer {
        /// Which node.
        node: NodeId,
        /// Why.
        reason: String,
    },
    /// The node answered that it could not carry the call out.
    #[error("node {node} failed: {reason}")]
    Failed {
        /// Which node.
        node: NodeId,
        /// What it said.
        reason: String,
    },
}

/// Calls one node, for one purpose; connects when needed.
#[derive(Clone)]
pub struct PeerClient {
    inner: Arc<ClientInner>,
}

struct ClientInner {
    target: NodeName,
    addr: Box<dyn Fn() -> Option<String> + Send + Sync>,
    purpose: Purpose,
    links: Links,
    world: World,
    /// Locked while a connection is being made.
    connection: Arc<tokio::sync::Mutex<Slot>>,
}

type Slot = Option<Arc<Connection>>;

/// A caller that waits for its answer's record, or for why there is none.
type Waiting = oneshot::Sender<Result<Vec<u8>, String>>;

struct Connection {
    frames: mpsc::Sender<Vec<u8>>,
    /// Goes when nobody has the connection any more.
    _held: oneshot::Sender<()>,
    pending: Mutex<Pending>,
    next: AtomicU64,
    dead: AtomicBool,
}

#[derive(Default)]
struct Pending {
    callers: BTreeMap<u64, Waiting>,
    /// When the first call since the last received frame was sent.
    silent_since: Option<Instant>,
}

impl Pending {
    fn is_silent(&self) -> bool {
        self.silent_since
            .is_some_and(|since| since.elapsed() >= SILENCE_MAX)
            && !planted::is(Bug::SilenceTrusted)
    }
}

impl Connection {
    fn is_usable(&self) -> bool {
        let pending = lock(&self.pending);
        let abandoned = pending.callers.is_empty() && pending.is_silent();
        !abandoned && !self.dead.load(Ordering::Acquire)
    }
}

/// Cleans up after a call that times out or is cancelled.
struct CallGuard<'c>(&'c Connection, u64);

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        let Self(connection, number) = *self;
        let mut pending = lock(&connection.pending);
        if pending.callers.remove(&number).is_some() && pending.is_silent() {
            connection.dead.store(true, Ordering::Release);
        }
    }
}

impl PeerClient {
    /// Calls `target`, wherever `addr` says that it is at the moment.
    pub fn new(
        target: NodeName,
        addr: impl Fn() -> Option<String> + Send + Sync + 'static,
        purpose: Purpose,
        links: Links,
        world: World,
    ) -> Self {
        let connection = Arc::default();
        let addr = Box::new(addr);
        Self {
            inner: Arc::new(ClientInner {
                target,
                addr,
                purpose,
                links,
                world,
                connection,
            }),
        }
    }

    /// Makes one call and waits for its answer until the time is over.
    pub async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: Kind,
        question: &Q,
        timeout: Duration,
    ) -> Result<A, CallError> {
        let node = self.inner.target.id;
        let deadline = Instant::now() + timeout;
        let connecting = self.connection();
        let connection = match tokio::time::timeout_at(deadline, connecting).await {
            Ok(connection) => connection?,
            Err(_) => {
                let reason = "the connection attempt timed out".to_owned();
                return Err(CallError::Unreachable { node, reason });
            }
        };
        let no_answer = |reason: &str| CallError::NoAnswer {
            node,
            reason: reason.to_owned(),
        };
        let number = connection.next.fetch_add(1, Ordering::Relaxed);
        let frame = frame(number, kind as u8, question);
        let (answer, answered) = oneshot::channel();
        {
            let mut pending = lock(&connection.pending);
            pending.callers.insert(number, answer);
            pending.silent_since.get_or_insert_with(Instant::now);
        }
        let _guard = CallGuard(&connection, number);
        let sending = tokio::time::timeout_at(deadline, connection.frames.send(frame));
        if connection.dead.load(Ordering::Acquire) || !matches!(sending.await, Ok(Ok(()))) {
            // A full queue that does not move is as good as closed: start afresh next time.
            connection.dead.store(true, Ordering::Release);
            let reason = "the connection is closed or its send queue is full".to_owned();
            return Err(CallError::Unreachable { node, reason });
        }
        let answer = match tokio::time::timeout_at(deadline, answered).await {
            Ok(Ok(Ok(bytes))) => bytes,
            Ok(Ok(Err(reason))) => return Err(CallError::Failed { node, reason }),
            Ok(Err(_)) => return Err(no_answer("the connection was lost")),
            Err(_) => return Err(no_answer("the request timed out")),
        };
        codec::decode(&answer).map_err(|error| no_answer(&error.to_string()))
    }

    /// Waits until there is a connection, or an attempt to make one has failed.
    pub async fn ensure_connected(&self) -> Result<(), CallError> {
        self.connection().await.map(drop)
    }

    /// Starts connecting for later calls, unless a connection exists or is being made.
    pub fn connect_in_background(&self) {
        if let Ok(slot) = self.inner.connection.clone().try_lock_owned()
            && !slot
                .as_ref()
                .is_some_and(|connection| connection.is_usable())
        {
            self.fill(slot);
        }
    }

    /// Closes the connection once its calls have ended, unless it is still connecting. The next call reconnects.
    pub fn disconnect(&self) {
        if let Ok(mut slot) = self.inner.connection.try_lock() {
            *slot = None;
        }
    }

    async fn connection(&self) -> Result<Arc<Connection>, CallError> {
        let slot = self.inner.connection.clone().lock_owned().await;
        if let Some(connection) = slot.as_ref().filter(|connection| connection.is_usable()) {
            return Ok(connection.clone());
        }
        self.fill(slot).await.map_err(|_| CallError::Unreachable {
            node: self.inner.target.id,
            reason: "this node is shutting down".to_owned(),
        })?
    }

    /// Connects in a task of its own, so that the attempt outlives a caller with a short timeout.
    fn fill(
        &self,
        mut slot: OwnedMutexGuard<Slot>,
    ) -> JoinHandle<Result<Arc<Connection>, CallError>> {
        let client = self.clone();
        *slot = None;
        spawn(async move {
            let connection = client.connect().await?;
            Ok(slot.insert(connection).clone())
        })
    }

    /// Makes a connection, whatever there is already, where it is to be served: readers wait for answers
    /// to requests, whoever asked first. Boxed, since a connection makes the next one.
    fn connect(&self) -> BoxFuture<'_, Result<Arc<Connection>, CallError>> {
        let (client, tasks) = (self.clone(), &self.inner.world.tasks);
        let connect = async move { client.connect_now().await };
        match self.inner.purpose {
            Purpose::Requests => Box::pin(tasks.in_serving(connect)),
            _ => Box::pin(tasks.in_background(connect)),
        }
    }

    async fn connect_now(&self) -> Result<Arc<Connection>, CallError> {
        let inner = &self.inner;
        let unreachable = |reason: String| CallError::Unreachable {
            node: inner.target.id,
            reason,
        };
        let addr =
            (inner.addr)().ok_or_else(|| unreachable("the node's address is unknown".into()))?;
        // Before it is made: it may have been made with older TLS credentials than there are then.
        let changes = inner
            .links
            .credentials()
            .map(|credentials| credentials.changes());
        let network = &*inner.world.network;
        let connect = inner
            .links
            .dial(network, &addr, &inner.target, inner.purpose);
        let stream = connect
            .await
            .map_err(|error| unreachable(format!("{addr}: {error}")))?;
        let (frames, outgoing) = mpsc::channel(QUEUE_FRAMES);
        let (held, dropped) = oneshot::channel();
        let connection = Arc::new(Connection {
            frames,
            _held: held,
            pending: Mutex::default(),
            next: AtomicU64::new(0),
            dead: AtomicBool::new(false),
        });
        let (reader, writer) = tokio::io::split(stream);
        spawn(write_frames(writer, outgoing));
        let (leave, asked_to_leave) = oneshot::channel();
        spawn(read_answers(
            reader,
            Arc::downgrade(&connection),
            leave,
            dropped,
        ));
        if let Some(changes) = changes {
            let (client, former) = (Arc::downgrade(inner), Arc::downgrade(&connection));
            spawn(renew(client, former, changes, asked_to_leave));
        }
        Ok(connection)
    }
}

/// Makes a connection anew once its TLS credentials are former ones, at this end or at the other. Calls go
/// over the former connection until there is another, and it closes when the last is answered: so
/// no call fails because of it. Only a snapshot that is under way is sent again, since it is
/// received on one connection.
async fn renew(
    client: Weak<ClientInner>,
    former: Weak<Connection>,
    mut changes: watch::Receiver<u64>,
    asked_to_leave: oneshot::Receiver<()>,
) {
    tokio::select! {
        // An error says that the connection has ended.
        _ = asked_to_leave => {}
        changed = changes.changed() => if changed.is_err() { return },
    }
    let deadline = Instant::now() + RENEW_LIMIT;
    let mut told = false;
    while let Some(inner) = client.upgrade() {
        let ended = |former: Arc<Connection>| former.dead.load(Ordering::Acquire);
        if former.upgrade().is_none_or(ended) {
            // The next call makes another; the rest of this one must not stay until then.
            inner.replace(&former, None).await;
            return;
        }
        let calls = PeerClient {
            inner: inner.clone(),
        };
        match calls.connect().await {
            Ok(made) => {
                inner.replace(&former, Some(made)).await;
                return;
            }
            Err(_) if Instant::now() > deadline => {
                inner.replace(&former, None).await;
                return;
            }
            Err(error) if !told => {
                told = true;
                tracing::warn!(target = %inner.target, %error,
                    "cannot reconnect to a peer with the new certificates; the old connection stays in use for at most \
                     {} s", RENEW_LIMIT.as_secs());
            }
            Err(_) => {}
        }
        drop(inner);
        tokio::time::sleep(RENEW_EVERY).await;
    }
}

impl ClientInner {
    /// Puts another connection in a former one's place, unless a call has done so already.
    async fn replace(&self, former: &Weak<Connection>, other: Option<Arc<Connection>>) {
        let mut slot = self.connection.lock().await;
        if slot.as_ref().map(Arc::as_ptr) == Some(former.as_ptr()) {
            *slot = other;
        }
    }
}

async fn read_answers(
    mut reader: ReadHalf<BoxStream>,
    connection: Weak<Connection>,
    leave: oneshot::Sender<()>,
    mut dropped: oneshot::Receiver<()>,
) {
    let mut leave = Some(leave);
    loop {
        let frame = tokio::select! {
            biased;
            frame = read_frame(&mut reader) => frame,
            // A peer that is frozen would never close it.
            _ = &mut dropped => return,
        };
        let Some(connection) = connection.upgrade() else {
            return;
        };
        let Ok((number, kind, body)) = frame else {
            connection.dead.store(true, Ordering::Release);
            // Dropping the senders tells every waiting caller.
            lock(&connection.pending).callers.clear();
            return;
        };
        let waiting = {
            let mut pending = lock(&connection.pending);
            pending.silent_since = None;
            pending.callers.remove(&number)
        };
        if (number, kind) == (NO_CALL, LEAVE) {
            if let Some(leave) = leave.take() {
                let _ = leave.send(());
            }
            continue;
        }
        if let Some(waiting) = waiting {
            let answer = match kind {
                ANSWER => Ok(body),
                _ => Err(String::from_utf8_lossy(&body).into_owned()),
            };
            let _ = waiting.send(answer);
        }
    }
}
