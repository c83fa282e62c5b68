//! Sends RPCs over connections that are refused, reset, delayed and silenced, to a server that echoes them.
//!
//! A response must be that of its own request, and arrive in time. A request runs at most once, and never if its caller
//! was told that it had not been sent. Once the faults end, calls must succeed again.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_lab::names::default_regions;
use keyrum_lab::seeded_rng::SeededRng;
use keyrum_peers::{CallError, Links, NodeName, PeerClient, Purpose, RpcHandler, RpcKind, codec, serve};
use keyrum_runtime::{Blocking, BoxFuture, BoxStream, Listener, Network, World, lock, spawn};
use keyrum_types::{NodeId, Region, Switches};
use serde::{Deserialize, Serialize};
use tokio::io::{copy_bidirectional, duplex};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::clock_and_entropy::{SeededEntropy, SimClock, SimTime};
use crate::cluster::CLUSTER;
use crate::hosts::Hosts;

const CALLS_PER_CLIENT: u64 = 180;

/// How many calls may fail after the faults, while the client finds out that its connection is dead.
const RECOVERY_CALLS_MAX: u64 = 8;

/// The capacity of a connection in each direction. Large frames do not fit, and so arrive in pieces.
const BUFFER_BYTES: usize = 4_096;

const CLIENT_NODE: NodeId = 1;
const SERVER_NODE: NodeId = 2;

/// Returns the Region of both nodes.
fn region() -> Region {
    default_regions().remove(0)
}

#[derive(Clone, Copy)]
enum LinkFault {
    Reset,
    Silence,
    Delay,
}

const FAULT_WEIGHTS: &[(LinkFault, u64)] = &[(LinkFault::Reset, 3), (LinkFault::Silence, 1), (LinkFault::Delay, 6)];

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Request {
    id: u64,
    kind: u8,
    work_ms: u64,
    should_fail: bool,
    padding: String,
}

struct TrialState {
    rng: SeededRng,
    has_faults: bool,
    executed: BTreeSet<u64>,
    reported_unsent: BTreeSet<u64>,
    first_problem: Option<String>,
}

/// The server, and the network that leads to it.
#[derive(Clone)]
struct EchoServer {
    in_order: bool,
    state: Arc<Mutex<TrialState>>,
}

impl EchoServer {
    fn require(&self, holds: bool, id: u64, otherwise: &str) {
        if !holds {
            lock(&self.state).first_problem.get_or_insert_with(|| format!("request {id} {otherwise}"));
        }
    }

    fn draw_ms(&self, choices: &[u64]) -> Duration {
        Duration::from_millis(lock(&self.state).rng.pick(choices))
    }

    fn draw_fault(&self) -> Option<LinkFault> {
        let mut state = lock(&self.state);
        state.has_faults.then(|| state.rng.weighted(FAULT_WEIGHTS))
    }

    fn draw_request(&self, id: u64, kind: RpcKind) -> Request {
        let rng = &mut lock(&self.state).rng;
        Request {
            id,
            kind: kind as u8,
            work_ms: rng.pick(&[0, 0, 0, 3, 30, 120]),
            padding: "x".repeat(rng.pick(&[0, 0, 100, 10_000])),
            should_fail: rng.percent(10),
        }
    }

    /// Carries a connection's data, with pauses, until it is closed or a fault ends it.
    async fn relay(self, mut near: BoxStream, mut far: BoxStream) {
        let mut copy = std::pin::pin!(copy_bidirectional(&mut near, &mut far));
        loop {
            if timeout(self.draw_ms(&[5, 40, 300, 1_000]), &mut copy).await.is_ok() {
                return;
            }
            match self.draw_fault() {
                Some(LinkFault::Reset) => return,
                Some(LinkFault::Silence) => std::future::pending().await,
                Some(LinkFault::Delay) => sleep(self.draw_ms(&[5, 60, 250])).await,
                None => {}
            }
        }
    }

    /// Makes one call, and returns whether it got a response.
    async fn call(&self, client: &PeerClient, id: u64, kind: RpcKind) -> bool {
        let request = self.draw_request(id, kind);
        let has_faults = lock(&self.state).has_faults;
        let rpc_timeout = if has_faults { self.draw_ms(&[20, 100, 400, 1_500]) } else { Duration::from_secs(2) };
        let cancel_after =
            if has_faults { self.draw_ms(&[10, 9_000, 9_000, 9_000, 9_000]) } else { Duration::from_secs(9) };

        let began = Instant::now();
        let result = timeout(cancel_after, client.call::<_, Request>(kind, &request, rpc_timeout)).await;
        self.require(began.elapsed() <= rpc_timeout + Duration::from_millis(5), id, "has outlasted its timeout");

        match &result {
            Ok(Ok(response)) => self.require(*response == request && !request.should_fail, id, "got a wrong response"),
            Ok(Err(CallError::Failed { reason, .. })) => {
                self.require(*reason == id.to_string() && request.should_fail, id, "got a wrong error");
            }
            Ok(Err(CallError::Unreachable { .. })) => drop(lock(&self.state).reported_unsent.insert(id)),
            Ok(Err(CallError::NoResponse { .. })) | Err(_) => {}
        }
        matches!(result, Ok(Ok(_) | Err(CallError::Failed { .. })))
    }
}

impl Network for EchoServer {
    fn listen<'a>(&'a self, _addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    fn connect<'a>(&'a self, _addr: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        const REFUSED_PERCENT: u64 = 15;

        let mut state = lock(&self.state);
        if state.has_faults && state.rng.percent(REFUSED_PERCENT) {
            return Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) });
        }

        let (client, near) = duplex(BUFFER_BYTES);
        let (far, server) = duplex(BUFFER_BYTES);
        spawn(self.clone().relay(Box::new(near), Box::new(far)));

        let handler = Arc::new(self.clone());
        spawn(async move {
            if let Ok((stream, ..)) = Links::simulated(CLUSTER, &region(), SERVER_NODE).accept(Box::new(server)).await {
                serve(stream, handler.in_order, handler, std::future::pending()).await;
            }
        });
        Box::pin(async move { Ok(Box::new(client) as BoxStream) })
    }
}

impl RpcHandler for EchoServer {
    type Session = ();

    fn open(&self) {}

    fn handle(
        self: Arc<Self>,
        session: Arc<tokio::sync::Mutex<()>>,
        kind: RpcKind,
        body: Vec<u8>,
    ) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let request: Request = codec::decode(&body).map_err(|error| error.to_string())?;
            let is_new = lock(&self.state).executed.insert(request.id);
            self.require(is_new, request.id, "was executed twice");
            self.require(request.kind == kind as u8, request.id, "arrived as another kind");

            // Held until the response, so that an overlapping request finds the session locked.
            let session_guard = session.try_lock();
            self.require(session_guard.is_ok() || !self.in_order, request.id, "began before its predecessor had ended");

            if request.work_ms > 0 {
                sleep(Duration::from_millis(request.work_ms)).await;
            }
            if request.should_fail { Err(request.id.to_string()) } else { Ok(codec::encode(&request)) }
        })
    }
}

/// Tests clients with different numbers of concurrent callers. Fails with a description of the first problem.
pub(super) fn compare(seed: u64) -> Result<(), String> {
    let clients = [(1, Purpose::Heartbeat), (3, Purpose::Replication), (2, Purpose::Requests), (6, Purpose::Requests)];
    let (done, mut results) = oneshot::channel();
    let mut hosts = Hosts::new(seed, false);
    hosts.add_client("caller", async move {
        drop(done.send(join_all(clients.map(|(callers, purpose)| test_client(seed, callers, purpose))).await));
    });

    loop {
        hosts.step(|| {});
        if let Ok(results) = results.try_recv() {
            return results.into_iter().collect();
        }
    }
}

async fn test_client(seed: u64, callers: u64, purpose: Purpose) -> Result<(), String> {
    let state = TrialState {
        rng: SeededRng::new(seed, &format!("rpc {callers}")),
        has_faults: true,
        executed: BTreeSet::new(),
        reported_unsent: BTreeSet::new(),
        first_problem: None,
    };
    let server = EchoServer { in_order: purpose != Purpose::Requests, state: Arc::new(Mutex::new(state)) };

    let clock = SimClock::new(SimTime::default());
    let entropy = SeededEntropy::new(seed, "rpc");
    let blocking = Blocking::Slowed(Box::leak(Box::default()));
    let world =
        World::simulated(Arc::new(clock), Arc::new(entropy), Arc::new(server.clone()), blocking, Switches::NONE);
    let links = Links::simulated(CLUSTER, &region(), CLIENT_NODE);
    let target = NodeName { region: region(), id: SERVER_NODE };
    let client = PeerClient::new(target, || Some("peer:1".to_owned()), purpose, links, world);

    let caller = async |first_id: u64| {
        for id in (first_id..CALLS_PER_CLIENT).step_by(callers as usize) {
            let kind = lock(&server.state).rng.pick(&[RpcKind::Append, RpcKind::Propose, RpcKind::ReadIndex]);
            server.call(&client, id, kind).await;
            sleep(server.draw_ms(&[0, 0, 2, 50])).await;
        }
    };
    join_all((0..callers).map(caller)).await;

    lock(&server.state).has_faults = false;
    let mut has_recovered = false;
    for id in CALLS_PER_CLIENT..=CALLS_PER_CLIENT + RECOVERY_CALLS_MAX {
        has_recovered = server.call(&client, id, RpcKind::Append).await;
    }
    server.require(has_recovered, CALLS_PER_CLIENT + RECOVERY_CALLS_MAX, "got no response, long after the last fault");

    let mut state = lock(&server.state);
    if let Some(id) = state.reported_unsent.intersection(&state.executed).next() {
        return Err(format!("request {id} was executed, although its caller was told that it had not been sent"));
    }
    state.first_problem.take().map_or(Ok(()), Err)
}
