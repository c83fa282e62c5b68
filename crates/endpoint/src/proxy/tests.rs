//! Tests the proxy's routing, failover and deadlines against fake nodes on an in-memory network.
//!
//! The tests mostly use `EnableKey` or `CreateKey` as a write, and `ListKeys` or `Encrypt` as a read. A body such as
//! `2 kms.example 13` means that node 2 served a request for the host `kms.example` whose body had 13 bytes. A read is
//! *hedged* when it is also sent to a second node because the first is slow.

mod leader;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper::header::HeaderValue;
use keyrum_http_fixtures::{Client, TestResponse, UNREACHABLE_ADDR, request, world};
use keyrum_runtime::{BoxFuture, World};
use keyrum_server::http::{ClientInfo, Handler, Limits, Options, ProxyToken, Server, build_response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::hooks::hook_response;
use crate::request_headers::DECLINE_HEADER;
use crate::route::Route;

const PROXY_ADDR: &str = "127.0.0.1:4599";
const NODES: [&str; 3] = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"];

/// How a fake node handles requests.
#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    Responds,
    /// Serves operations, and reports that it is not ready.
    NotReady,
    /// Responds with status 500.
    Fails,
    /// Declines a request if it may, and otherwise fails it.
    IsBehind,
    /// Responds to operations after 20 s, and to health checks immediately.
    GeneratesKeyPair,
    /// Fails operations when their time is up, and still reports that it is ready.
    Partitioned,
    /// Accepts the request and never responds.
    Hangs,
    /// Accepts the request and closes the connection.
    Disconnects,
}

/// A node that counts API requests. It responds with its number, the request's host and the body's length.
#[derive(Clone)]
struct FakeNode {
    number: usize,
    behavior: Arc<Mutex<Behavior>>,
    request_count: Arc<AtomicU64>,
    /// The remaining time that the last API request stated, in milliseconds.
    time_left_ms: Arc<AtomicU64>,
    /// The leader in its readiness response, or 0 for none. This is a Raft node ID, which is the leader's `number` plus
    /// 1.
    leader: Arc<AtomicU64>,
}

impl FakeNode {
    async fn start(world: &World, number: usize) -> (Self, Server) {
        let node = Self {
            number,
            behavior: Arc::new(Mutex::new(Behavior::Responds)),
            request_count: Arc::default(),
            time_left_ms: Arc::default(),
            leader: Arc::default(),
        };
        let options = Options { proxy: Some(ProxyToken::from_admin_token(NODES[number])), ..Options::default() };
        let server = Server::start(world, NODES[number], node.clone(), options).await;
        (node, server.unwrap())
    }

    fn set_behavior(&self, behavior: Behavior) {
        *self.behavior.lock().unwrap() = behavior;
    }

    /// Returns the number of API requests since the last call.
    fn take_request_count(&self) -> u64 {
        self.request_count.swap(0, Ordering::Relaxed)
    }
}

impl Handler for FakeNode {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, HttpResponse> {
        Box::pin(async move {
            let behavior = *self.behavior.lock().unwrap();
            if matches!(Route::from_request(&request.parts), Ok(Route::Rpc(..) | Route::Query)) {
                self.request_count.fetch_add(1, Ordering::Relaxed);
                let left = time_left(&request.parts.headers).unwrap().unwrap();
                let left = u64::try_from(left.as_millis()).unwrap();
                self.time_left_ms.store(left, Ordering::Relaxed);
            }
            let is_kms_operation = matches!(Route::from_request(&request.parts), Ok(Route::Rpc(..)));
            // Act out the behavior, which determines the delay and the status.
            let status = match behavior {
                Behavior::NotReady if !is_kms_operation => 503,
                Behavior::Responds | Behavior::NotReady => 200,
                Behavior::GeneratesKeyPair => {
                    if is_kms_operation {
                        tokio::time::sleep(Duration::from_secs(20)).await;
                    }
                    200
                }
                Behavior::Partitioned if is_kms_operation => {
                    tokio::time::sleep(Duration::from_millis(self.time_left_ms.load(Ordering::Relaxed))).await;
                    500
                }
                Behavior::IsBehind if request.parts.headers.contains_key(DECLINE_HEADER) => {
                    let mut response = hook_response(HookResponse { status: 500, json: "{}".to_owned() });
                    response.headers_mut().insert(DECLINE_HEADER, HeaderValue::from_static("1"));
                    return response;
                }
                Behavior::IsBehind if is_kms_operation => 500,
                Behavior::Partitioned | Behavior::IsBehind => 200,
                Behavior::Fails => 500,
                Behavior::Hangs => std::future::pending().await,
                // A panic is the simplest way for a handler to close its connection.
                Behavior::Disconnects => {
                    panic!("the fake node closes its connection in the middle of a request")
                }
            };
            let leader = self.leader.load(Ordering::Relaxed);
            if !is_kms_operation && leader != 0 {
                let json = format!(r#"{{"regions":{{"us-east-1":{{"leader":{leader}}}}}}}"#);
                return hook_response(HookResponse { status, json });
            }
            let host = request.parts.headers.get("host").map(|host| host.to_str().unwrap());
            let body = format!("{} {} {}", self.number, host.unwrap_or("-"), request.body.len());
            build_response(status, HeaderValue::from_static("x/node"), body.into_bytes())
        })
    }
}

struct Fixture {
    world: World,
    nodes: Vec<FakeNode>,
    servers: Vec<Server>,
    client: Client,
    targets: ProxyTargets,
    _proxy: Server,
}

/// Starts a proxy with two nodes in us-east-1, one in eu-west-1, and an unreachable one in eu-west-2.
async fn fixture() -> Fixture {
    fixture_with(|proxy| proxy).await
}

/// Starts the nodes and the proxy of [`fixture`], after `configure` has changed the proxy's settings.
async fn fixture_with(configure: impl FnOnce(Proxy) -> Proxy) -> Fixture {
    let world = world();
    let (mut nodes, mut servers) = (Vec::new(), Vec::new());
    for number in 0..NODES.len() {
        let (node, server) = FakeNode::start(&world, number).await;
        nodes.push(node);
        servers.push(server);
    }
    let targets = ProxyTargets::new(&world);
    targets.set(regions());
    let proxy = configure(Proxy::new(targets.clone(), ProxyTimeouts::default(), None));
    let proxy_server = Server::start(&world, PROXY_ADDR, proxy, Limits::default()).await.unwrap();
    let client = Client::http1(&world, PROXY_ADDR).await;
    Fixture { world, nodes, servers, client, targets, _proxy: proxy_server }
}

fn target(addr: &str) -> ProxyTarget {
    ProxyTarget { id: None, addr: addr.to_owned(), token: Some(ProxyToken::from_admin_token(addr)), mutual_tls: None }
}

fn regions() -> Vec<(Region, Vec<ProxyTarget>)> {
    vec![
        ("us-east-1".parse().unwrap(), NODES[..2].iter().map(|addr| target(addr)).collect()),
        ("eu-west-1".parse().unwrap(), vec![target(NODES[2])]),
        ("eu-west-2".parse().unwrap(), vec![target("127.0.0.1:9")]),
    ]
}

impl Fixture {
    async fn send(&mut self, operation: &str, region: &str) -> TestResponse {
        let scope = format!("test/{region}");
        self.client.send(request(operation, Some(&scope), r#"{"KeyId":"k"}"#)).await
    }

    /// Kills a node, which closes its listener and its connections.
    fn kill(&mut self, number: usize) {
        drop(self.servers.remove(number));
    }
}

/// Catches a request that reaches another Region's node, or loses its host, body or ids on the way.
#[tokio::test(start_paused = true)]
async fn requests_reach_their_region() {
    let mut fixture = fixture().await;
    let response = fixture.send("EnableKey", "eu-west-1").await;
    assert_eq!((response.status, &*response.body), (200, "2 kms.example 13"));
    assert_eq!(response.header("content-type"), "x/node");
    assert_eq!(response.header("x-amzn-requestid").len(), 36);
    // An unsigned request goes to either node of the first Region.
    let unsigned = request("ListKeys", None, "{}");
    assert!(["0 kms.example 2", "1 kms.example 2"].contains(&&*fixture.client.send(unsigned).await.body));
    let mut http2 = Client::http2(&fixture.world, PROXY_ADDR).await;
    let response = http2.send(request("ListKeys", Some("test/eu-west-1"), "{}")).await;
    assert_eq!(response.body, "2 kms.example 2");
    // A request fails if its Region is unknown, or has no reachable node.
    let response = fixture.send("EnableKey", "us-west-1").await;
    assert_eq!(response.status, 400);
    assert!(response.body.contains("Credential should be scoped to a valid region. \""));
    let response = fixture.send("EnableKey", "eu-west-2").await;
    assert_eq!(response.status, 500);
    assert_eq!(
        response.body,
        r#"{"__type":"DependencyTimeoutException","message":"No node of the Region eu-west-2 responded in time. Nothing was changed."}"#
    );
    // A Region that is added later is served.
    fixture.targets.set(vec![("us-west-1".parse().unwrap(), vec![target(NODES[2])])]);
    assert_eq!(fixture.send("EnableKey", "us-west-1").await.body, "2 kms.example 13");
}

/// Catches a request that fails although a live node could have served it.
#[tokio::test(start_paused = true)]
async fn dead_nodes_are_skipped() {
    let mut fixture = fixture().await;
    for _ in 0..4 {
        assert_eq!(fixture.send("EnableKey", "us-east-1").await.status, 200);
    }
    assert_eq!([fixture.nodes[0].take_request_count(), fixture.nodes[1].take_request_count()], [2, 2]);
    fixture.kill(0);
    for _ in 0..4 {
        assert_eq!(fixture.send("EnableKey", "us-east-1").await.body, "1 kms.example 13");
        assert_eq!(fixture.send("ListKeys", "us-east-1").await.body, "1 kms.example 13");
    }
    // The node restarts, and the proxy detects this by polling.
    let (node, server) = FakeNode::start(&fixture.world, 0).await;
    fixture.servers.insert(0, server);
    tokio::time::sleep(Duration::from_secs(2)).await;
    for _ in 0..4 {
        assert_eq!(fixture.send("EnableKey", "us-east-1").await.status, 200);
    }
    assert_eq!(node.take_request_count(), 2);
}

/// Catches requests routed to a node that is not ready while others are, uneven load on those others, a Region
/// without a ready node that gets no requests, and a recovered node that stays unused.
#[tokio::test(start_paused = true)]
async fn ready_nodes_are_preferred_to_live_ones() {
    use Behavior::{Hangs, NotReady, Responds};
    let mut fixture = fixture().await;
    let region = ("us-east-1".parse().unwrap(), NODES.map(target).to_vec());
    fixture.targets.set(vec![region]);
    // Columns: each node's behavior, and how many of the six requests each node gets.
    for (behaviors, expected) in [
        ([NotReady, Responds, Responds], [0, 3, 3]),
        ([NotReady, Hangs, NotReady], [3, 0, 3]),
        ([Responds, Responds, Responds], [2, 2, 2]),
    ] {
        for (node, behavior) in fixture.nodes.iter().zip(behaviors) {
            node.set_behavior(behavior);
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        for operation in ["EnableKey", "ListKeys"].repeat(3) {
            assert_eq!(fixture.send(operation, "us-east-1").await.status, 200);
        }
        let requests: Vec<_> = fixture.nodes.iter().map(FakeNode::take_request_count).collect();
        assert_eq!(requests, expected);
    }
}

/// Catches a write that is sent twice, or whose unknown outcome is reported as a failure.
#[tokio::test(start_paused = true)]
async fn writes_are_sent_once() {
    let mut fixture = fixture().await;
    for behavior in [Behavior::Hangs, Behavior::Disconnects] {
        fixture.nodes[..2].iter().for_each(|node| node.set_behavior(behavior));
        let response = fixture.send("EnableKey", "us-east-1").await;
        assert_eq!((response.status, response.header("x-keyrum-outcome")), (500, "unknown"));
        assert!(response.body.starts_with(r#"{"__type":"KMSInternalException""#), "{}", response.body);
        assert!(response.body.contains("us-east-1"));
        assert_eq!(fixture.nodes[0].take_request_count() + fixture.nodes[1].take_request_count(), 1);
    }
    // An error from a node is a definite response, so the write is not retried.
    fixture.nodes[..2].iter().for_each(|node| node.set_behavior(Behavior::Fails));
    let response = fixture.send("EnableKey", "us-east-1").await;
    assert_eq!((response.status, response.header("x-keyrum-outcome")), (500, ""));
    assert_eq!(fixture.nodes[0].take_request_count() + fixture.nodes[1].take_request_count(), 1);
}

/// Catches a read that fails although another node would have served it, and a read that waits forever if none does.
#[tokio::test(start_paused = true)]
async fn reads_fail_over_to_a_responsive_node() {
    let mut fixture = fixture().await;
    for behavior in [Behavior::Hangs, Behavior::Disconnects, Behavior::Fails] {
        fixture.nodes[0].set_behavior(behavior);
        let begin = Instant::now();
        for _ in 0..3 {
            assert_eq!(fixture.send("Encrypt", "us-east-1").await.body, "1 kms.example 13");
        }
        // One of the reads may have waited for the hanging node until it was hedged.
        assert!(begin.elapsed() < Duration::from_secs(3), "{:?}", begin.elapsed());
        fixture.nodes[0].set_behavior(Behavior::Responds);
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    // If every node hangs, the read times out.
    fixture.nodes[..2].iter().for_each(|node| node.set_behavior(Behavior::Hangs));
    let begin = Instant::now();
    let response = fixture.send("Encrypt", "us-east-1").await;
    assert_eq!((response.status, response.header("x-keyrum-outcome")), (500, ""));
    assert!(response.body.starts_with(r#"{"__type":"DependencyTimeoutException""#));
    assert!(begin.elapsed() < Duration::from_secs(6), "{:?}", begin.elapsed());
    // If every node fails, the client gets a node's own error, which has the fake node's content type.
    fixture.nodes[..2].iter().for_each(|node| node.set_behavior(Behavior::Fails));
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(fixture.send("Encrypt", "us-east-1").await.header("content-type"), "x/node");
}

/// Catches a read that waits for a deposed leader although another node follows the new one, even if the read may
/// generate a key pair, and a write that is sent again.
#[tokio::test(start_paused = true)]
async fn reads_follow_a_new_leader() {
    for (operation, fails_over) in [("Encrypt", true), ("GenerateDataKeyPair", true), ("CreateKey", false)] {
        for behavior in [Behavior::Hangs, Behavior::GeneratesKeyPair] {
            let mut fixture = fixture().await;
            let (old, new) = (fixture.nodes[0].clone(), fixture.nodes[1].clone());
            old.leader.store(1, Ordering::Relaxed);
            new.leader.store(1, Ordering::Relaxed);
            fixture.targets.refresh().await;
            old.set_behavior(behavior);
            // The leader changes while the request waits. The timeout is shorter than the hedging delay of 1.5 s, so
            // only the new leader can cause a second attempt.
            let sent = tokio::time::timeout(Duration::from_millis(1400), fixture.send(operation, "us-east-1"));
            let (response, ()) = tokio::join!(sent, async {
                tokio::time::sleep(Duration::from_millis(700)).await;
                assert_eq!((old.take_request_count(), new.take_request_count()), (1, 0), "{operation}");
                new.leader.store(2, Ordering::Relaxed);
            });
            assert_eq!((response.is_ok(), new.take_request_count()), (fails_over, fails_over.into()), "{operation}");
        }
    }
}

/// Catches new writes that are sent to a node which is paused, or which a majority no longer follows.
#[tokio::test(start_paused = true)]
async fn writes_avoid_a_paused_or_deposed_node() {
    // Columns: the behavior of the first node, which starts as leader, and the leader that the others then report.
    for (behavior, leader) in [(Behavior::Hangs, 1), (Behavior::Partitioned, 2)] {
        let mut fixture = fixture().await;
        fixture.targets.set(vec![("us-east-1".parse().unwrap(), NODES.map(target).into())]);
        fixture.nodes.iter().for_each(|node| node.leader.store(1, Ordering::Relaxed));
        fixture.targets.refresh().await;
        fixture.nodes[0].set_behavior(behavior);
        fixture.nodes[1..].iter().for_each(|node| node.leader.store(leader, Ordering::Relaxed));
        // Long enough for the next poll to be overdue, but not to time out.
        tokio::time::sleep(Duration::from_millis(1600)).await;
        for _ in 0..NODES.len() {
            assert_eq!(fixture.send("CreateKey", "us-east-1").await.status, 200);
        }
    }
}

/// Catches a partitioned follower that uses up all the time of a read which may generate a key pair.
#[tokio::test(start_paused = true)]
async fn a_key_pair_request_leaves_time_for_another_node() {
    let mut fixture = fixture().await;
    fixture.nodes[0].set_behavior(Behavior::Partitioned);
    let response = fixture.send("GenerateDataKeyPair", "us-east-1").await;
    assert_eq!((response.status, fixture.nodes[0].take_request_count()), (200, 1));
}

/// Catches a proxy that keeps trying nodes for a client that has left.
#[tokio::test(start_paused = true)]
async fn an_abandoned_read_is_not_sent_again() {
    let fixture = fixture().await;
    fixture.nodes.iter().for_each(|node| node.set_behavior(Behavior::GeneratesKeyPair));
    let mut client = Client::http2(&fixture.world, PROXY_ADDR).await;
    let sent = client.send(request("ListKeys", None, "{}"));
    assert!(tokio::time::timeout(Duration::from_secs(1), sent).await.is_err());
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(fixture.nodes.iter().map(FakeNode::take_request_count).sum::<u64>(), 1);
}

/// Catches a request that takes longer the more nodes are tried, a request that is sent with no time left, and a node
/// that keeps working after its client has timed out.
#[tokio::test(start_paused = true)]
async fn all_attempts_share_one_deadline() {
    const LIMIT: Duration = Duration::from_millis(4900);
    let mut fixture = fixture().await;
    let unreachable = |count: usize| vec![target(UNREACHABLE_ADDR); count];
    let in_us_east = |addrs| vec![("us-east-1".parse().unwrap(), addrs)];
    let timed_out = "DependencyTimeoutException";

    for operation in ["EnableKey", "ListKeys"] {
        // Each connection attempt takes a whole second.
        fixture.targets.set(in_us_east(unreachable(9)));
        let begin = Instant::now();
        let response = fixture.send(operation, "us-east-1").await;
        assert!(response.body.contains(timed_out), "{}", response.body);
        assert!(begin.elapsed() <= LIMIT, "{operation}: {:?}", begin.elapsed());

        // Nodes that are down are tried last, so the live node gets nearly all of the time.
        let mut addrs = unreachable(3);
        addrs.push(target(NODES[0]));
        fixture.targets.set(in_us_east(addrs));
        let begin = Instant::now();
        let response = fixture.send(operation, "us-east-1").await;
        assert_eq!(response.body, "0 kms.example 13");
        let left = Duration::from_millis(fixture.nodes[0].time_left_ms.load(Ordering::Relaxed));
        let used = begin.elapsed();
        assert!(left + used < LIMIT, "{operation}: {left:?} left after {used:?}");
        assert!(left + used > Duration::from_secs(4), "{left:?} after {used:?}");
    }
    assert_eq!(fixture.nodes[0].take_request_count(), 2);

    // The read is hedged, and the second node is given only the remaining time.
    fixture.targets.set(regions());
    fixture.nodes[..2].iter().for_each(|node| node.set_behavior(Behavior::Hangs));
    let begin = Instant::now();
    let response = fixture.send("ListKeys", "us-east-1").await;
    assert!(response.body.contains(timed_out), "{}", response.body);
    assert!(begin.elapsed() <= LIMIT, "{:?}", begin.elapsed());
    let mut left = [0, 1].map(|node: usize| fixture.nodes[node].time_left_ms.load(Ordering::Relaxed));
    left.sort_unstable();
    // The first node gets the 4.9 s limit minus the response margin of 0.4 s. The second starts 1.5 s later.
    assert_eq!(left, [3000, 4500]);

    // A caller may have less time.
    let mut short_request = request("ListKeys", Some("test/us-east-1"), "{}");
    let headers = short_request.headers_mut();
    headers.insert("x-keyrum-time-left-ms", HeaderValue::from_static("700"));
    let begin = Instant::now();
    let response = fixture.client.send(short_request).await;
    assert!(response.body.contains(timed_out), "{}", response.body);
    assert_eq!(begin.elapsed(), Duration::from_millis(700));
}

/// Catches a key pair request that times out or is sent twice because a busy node is slow, and a dead node that is
/// still waited for.
#[tokio::test(start_paused = true)]
async fn key_pair_generation_may_exceed_the_deadline() {
    let mut fixture = fixture().await;
    let nodes = fixture.nodes[..2].to_vec();
    let set_all = |behavior| nodes.iter().for_each(|node| node.set_behavior(behavior));
    let total_requests = || nodes.iter().map(FakeNode::take_request_count).sum::<u64>();
    for operation in ["CreateKey", "GetParametersForImport"] {
        set_all(Behavior::GeneratesKeyPair);
        let begin = Instant::now();
        let response = fixture.send(operation, "us-east-1").await;
        assert_eq!(response.status, 200, "{operation}: {}", response.body);
        assert_eq!(begin.elapsed().as_secs(), 20, "{operation}");
        assert_eq!(total_requests(), 1, "{operation}");

        set_all(Behavior::Hangs);
        let begin = Instant::now();
        let response = fixture.send(operation, "us-east-1").await;
        assert_eq!(response.status, 500, "{operation}");
        assert!(begin.elapsed() < Duration::from_secs(5), "{operation}");
        set_all(Behavior::Responds);
        tokio::time::sleep(Duration::from_secs(2)).await;
        // Reset the request counters.
        total_requests();
    }
}

/// Catches a node that hangs in the middle of its response and blocks the request forever.
#[tokio::test(start_paused = true)]
async fn a_partial_response_counts_as_no_response() {
    let mut fixture = fixture().await;
    let mut listener = fixture.world.network.listen("127.0.0.1:8").await.unwrap();
    spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            spawn(async move {
                let mut request = [0; 4096];
                let _ = stream.read(&mut request).await;
                let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nabc").await;
                std::future::pending::<()>().await;
            });
        }
    });
    fixture.targets.set(vec![("us-east-1".parse().unwrap(), vec![target("127.0.0.1:8")])]);
    let response = fixture.send("EnableKey", "us-east-1").await;
    assert_eq!((response.status, response.header("x-keyrum-outcome")), (500, "unknown"));
    let response = fixture.send("ListKeys", "us-east-1").await;
    assert!(response.body.starts_with(r#"{"__type":"DependencyTimeoutException""#));
}

/// Catches a write that fails, or runs twice, if its node stops at any step. On the in-memory network, a write cannot
/// race with the close of a connection, so the next test covers that case.
#[tokio::test(start_paused = true)]
async fn a_stopping_node_fails_no_write() {
    for steps in 0..20 {
        let mut fixture = fixture().await;
        // Afterwards the proxy has a connection to both nodes, and it is the first one's turn.
        for _ in 0..2 {
            fixture.send("EnableKey", "us-east-1").await;
        }
        let stopping = fixture.servers.remove(0);
        let stop = async {
            for _ in 0..steps {
                tokio::task::yield_now().await;
            }
            stopping.stop().await;
        };
        let (response, ()) = tokio::join!(fixture.send("EnableKey", "us-east-1"), stop);
        assert_eq!(response.status, 200, "after {steps} steps: {}", response.body);
        let total_requests: u64 = fixture.nodes.iter().map(FakeNode::take_request_count).sum();
        assert_eq!(total_requests, 3, "after {steps} steps");
    }
}

/// Catches an idle connection of a proxy that is closed without the closing notice, and a notice that the proxy passes
/// on to its client. The notice is a stopping node's last response, which says that a request in flight was not
/// executed.
#[tokio::test(start_paused = true)]
async fn a_closing_notice_sends_a_write_to_another_node() {
    let mut fixture = fixture().await;
    // Record the notice: connect to a node with the proxy's token, leave the connection idle, and stop the node.
    let mut headers = hyper::HeaderMap::new();
    ProxyToken::from_admin_token(NODES[0]).set_header(&ClientInfo::default(), &mut headers);
    let (name, value) = headers.iter().next().unwrap();
    let value = value.to_str().unwrap();
    let mut stream = fixture.world.network.connect(NODES[0]).await.unwrap();
    let request = format!("GET /_keyrum/health HTTP/1.1\r\nhost: localhost\r\n{name}: {value}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    assert_ne!(stream.read(&mut [0; 4096]).await.unwrap(), 0);
    fixture.servers.remove(0).stop().await;
    let mut notice = Vec::new();
    stream.read_to_end(&mut notice).await.unwrap();
    assert!(notice.starts_with(b"HTTP/1.1 500 "));

    // Replace the stopped node with a listener that reports ready, and responds to a write with the recorded notice.
    let mut listener = fixture.world.network.listen(NODES[0]).await.unwrap();
    let notice_sender = spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 4096];
            assert_ne!(stream.read(&mut request).await.unwrap(), 0);
            if request.starts_with(b"POST") {
                return stream.write_all(&notice).await.unwrap();
            }
            stream.write_all(b"HTTP/1.1 200 \r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        }
    });
    fixture.targets.refresh().await;
    for _ in 0..2 {
        assert_eq!(fixture.send("EnableKey", "us-east-1").await.status, 200);
    }
    assert_eq!(fixture.nodes[1].take_request_count(), 2);
    assert!(notice_sender.is_finished());
}
