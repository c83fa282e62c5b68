//! Tests clients that disconnect during a request, and clients that fill the connection limit.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use hyper::Request;
use hyper::header::HeaderValue;
use keyrum_http_fixtures::{Client, exchange, world};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{sleep, timeout};

use super::*;

const ADDR: &str = "127.0.0.1:4599";
const SECOND: Duration = Duration::from_secs(1);
const CONNECTIONS: usize = 8;

/// A handler that counts its requests. The path selects what it does:
///
/// - `/work` works for 30 s, counts as finished, and then waits like `/wait`.
/// - `/wait` waits forever, at a wait that the server may cancel.
/// - `/brief` works for 10 s, and then responds.
/// - Any other path responds immediately.
#[derive(Default)]
struct Probe {
    finished: AtomicUsize,
    /// Each request in progress holds a clone.
    in_progress: Arc<()>,
}

impl Probe {
    /// Returns how many requests have finished their work.
    fn finished_count(&self) -> usize {
        self.finished.load(SeqCst)
    }

    fn in_progress_count(&self) -> usize {
        Arc::strong_count(&self.in_progress) - 1
    }
}

impl Handler for Probe {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
        Box::pin(async move {
            let _in_progress = self.in_progress.clone();
            let path = request.parts.uri.path();
            match path {
                "/brief" => sleep(10 * SECOND).await,
                "/work" => {
                    sleep(30 * SECOND).await;
                    self.finished.fetch_add(1, SeqCst);
                }
                _ => {}
            }
            if matches!(path, "/work" | "/wait") {
                cancellable(pending::<()>()).await;
            }
            build_response(200, HeaderValue::from_static("text/plain"), Vec::new())
        })
    }
}

async fn start(world: &World) -> (Server, Arc<Probe>) {
    let limits = Limits { connections_max: CONNECTIONS, shutdown_timeout: 60 * SECOND, ..Limits::default() };
    let probe = Arc::<Probe>::default();
    (Server::start(world, ADDR, probe.clone(), limits).await.unwrap(), probe)
}

fn get(path: &str) -> Request<Full<Bytes>> {
    let request = Request::get(format!("http://localhost{path}")).header("host", "localhost");
    request.body(Full::default()).unwrap()
}

fn raw_request(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").into_bytes()
}

async fn status(world: &World, path: &str) -> u16 {
    Client::http1(world, ADDR).await.send(get(path)).await.status
}

/// Sends a request, and leaves before the response.
async fn abandon(mut client: Client, path: &str) {
    assert!(timeout(SECOND / 100, client.send(get(path))).await.is_err());
}

/// Catches a wait or a connection that outlives its client, and work that is dropped halfway because its client left.
#[tokio::test(start_paused = true)]
async fn work_is_finished_and_waits_are_cancelled() {
    let world = world();
    let (_server, probe) = start(&world).await;
    for path in ["/work", "/wait"].repeat(CONNECTIONS) {
        abandon(Client::http1(&world, ADDR).await, path).await;
        abandon(Client::http2(&world, ADDR).await, path).await;
    }
    // Unread input must not hide the end of the connection.
    let pipelined = [raw_request("/wait"), raw_request("/")].concat();
    assert_eq!(exchange(&world, ADDR, &pipelined, 5 * SECOND).await, Some(Vec::new()));
    // The waits have been cancelled and the connections are free again, but the `/work` requests continue.
    let work_requests = 2 * CONNECTIONS;
    sleep(5 * SECOND).await;
    assert_eq!(status(&world, "/").await, 200);
    assert_eq!(probe.finished_count(), 0);
    assert_eq!(probe.in_progress_count(), work_requests);

    // They finish their work, and are cancelled at the wait that follows it.
    sleep(30 * SECOND).await;
    assert_eq!(probe.finished_count(), work_requests);
    assert_eq!(probe.in_progress_count(), 0);
}

/// Catches a graceful stop that interrupts an abandoned request, and such a request that outlives a killed server.
#[tokio::test(start_paused = true)]
async fn abandoned_work_belongs_to_its_server() {
    for is_graceful in [true, false] {
        let world = world();
        let (server, probe) = start(&world).await;
        abandon(Client::http2(&world, ADDR).await, "/work").await;
        sleep(5 * SECOND).await;
        if is_graceful {
            server.stop().await
        } else {
            drop(server)
        }
        sleep(SECOND).await;
        assert_eq!(probe.finished_count(), usize::from(is_graceful));
        assert_eq!(probe.in_progress_count(), 0);
    }
}

/// Catches a client that loses its response because it has closed its sending direction, as `nc` does.
#[tokio::test(start_paused = true)]
async fn a_half_closed_client_gets_its_response() {
    let world = world();
    let _server = start(&world).await;
    let response = exchange(&world, ADDR, &raw_request("/brief"), 20 * SECOND).await;
    assert!(response.unwrap().starts_with(b"HTTP/1.1 200"));
}

/// Catches waiting or idle clients that lock out the control API, and a connection that stays limited afterwards.
#[tokio::test(start_paused = true)]
async fn the_control_api_is_reachable_at_the_connection_limit() {
    // The clients that fill the limit send a request that waits forever, nothing at all, or an incomplete request.
    for sent in [raw_request("/wait"), Vec::new(), b"GET /".to_vec()] {
        let world = world();
        let _server = start(&world).await;
        let mut connections = Vec::new();
        for _ in 0..3 * CONNECTIONS {
            let mut stream = world.network.connect(ADDR).await.unwrap();
            stream.write_all(&sent).await.unwrap();
            connections.push(stream);
        }
        assert_eq!(timeout(5 * SECOND, status(&world, "/_keyrum/faults")).await, Ok(200));
        // Other requests are rejected while the limit is reached, and succeed on the same connection afterwards.
        let mut late = Client::http1(&world, ADDR).await;
        let rejected = late.send(get("/")).await;
        assert!(rejected.status == 503 && rejected.body.contains("too many open connections"), "{rejected:?}");
        drop(connections);
        sleep(5 * SECOND).await;
        assert_eq!(late.send(get("/")).await.status, 200);
    }
}
