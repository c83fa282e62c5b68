//! Tests the endpoint behind an HTTP server, over in-memory connections.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use keyrum_consensus::ReadMode;
use keyrum_http_fixtures::{Client, authorization, exchange, request, world};
use keyrum_runtime::{BoxFuture, World, spawn};
use keyrum_server::http::{Limits, Server};
use keyrum_server::{AcceptedCredentials, Backend, RequestFeed};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use super::fake_backend::FakeBackend;
use crate::{Endpoint, EndpointSettings, HookResponse, Hooks, LocalRegions, LocalStackRoute};

const ADDR: &str = "127.0.0.1:4599";

/// Starts a server for [`endpoint`], and returns it with its mock nodes.
async fn start(world: &World, limits: Limits) -> (Server, Vec<Arc<FakeBackend>>) {
    let (endpoint, nodes) = endpoint();
    (Server::start(world, ADDR, endpoint, limits).await.unwrap(), nodes)
}

/// Returns an endpoint and its mock nodes: two in us-east-1 and one in eu-west-1. A third Region, eu-west-9, has no
/// nodes. A mock node responds with its name, the operation, the caller and the read mode.
fn endpoint() -> (Endpoint, Vec<Arc<FakeBackend>>) {
    let nodes = vec![FakeBackend::new("east-1"), FakeBackend::new("east-2"), FakeBackend::new("west-1")];
    let backend = |node: &Arc<FakeBackend>| -> Arc<dyn Backend> { node.clone() };
    let regions = LocalRegions::default();
    regions.set_backends(vec![
        ("us-east-1".parse().unwrap(), nodes[..2].iter().map(backend).collect()),
        ("eu-west-1".parse().unwrap(), nodes[2..].iter().map(backend).collect()),
        ("eu-west-9".parse().unwrap(), Vec::new()),
    ]);
    let settings = EndpointSettings {
        default_account: "000000000000".parse().unwrap(),
        consistency: ReadMode::Linearizable,
        weakest_read_mode: ReadMode::Eventual,
        is_test_cluster: true,
        credentials: AcceptedCredentials::Any,
        client_context: Vec::new(),
    };
    let endpoint = Endpoint::new(regions, settings, Some(Arc::new(StubHooks))).with_control(Arc::new(StubHooks));
    (endpoint, nodes)
}

/// Hooks and a control API with fixed responses.
struct StubHooks;

impl crate::ControlApi for StubHooks {
    fn handle(self: Arc<Self>, _: hyper::Method, _: String, _: Bytes) -> BoxFuture<'static, HookResponse> {
        Box::pin(async { HookResponse { status: 409, json: "{}".to_owned() } })
    }
}

impl Hooks for StubHooks {
    fn health(&self) -> BoxFuture<'_, HookResponse> {
        Box::pin(async { HookResponse { status: 200, json: "{\"status\":\"ok\"}".to_owned() } })
    }

    fn localstack(self: Arc<Self>, route: LocalStackRoute, _: Vec<u8>) -> BoxFuture<'static, HookResponse> {
        Box::pin(async move { HookResponse { status: 200, json: format!("\"{route:?}\"") } })
    }
}

/// Awaits a future with a timeout, so that a failing test does not hang.
async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(200), future).await.expect("the future completes before the test's timeout")
}

/// Catches a response that lacks a header that AWS KMS always sends.
#[tokio::test(start_paused = true)]
async fn every_response_has_the_standard_headers() {
    let world = world();
    let (_server, _) = start(&world, Limits::default()).await;
    let mut ids = Vec::new();
    for mut client in [Client::http1(&world, ADDR).await, Client::http2(&world, ADDR).await] {
        for (operation, body, status) in [("ListKeys", "{}", 200), ("NoSuchThing", "{}", 400), ("Encrypt", "{}", 400)] {
            let response = client.send(request(operation, None, body)).await;
            assert_eq!(response.status, status, "{response:?}");
            assert_eq!(response.header("content-type"), "application/x-amz-json-1.1");
            assert_eq!(response.header("cache-control"), "no-cache, no-store, must-revalidate, private");
            assert_eq!((response.header("expires"), response.header("pragma")), ("0", "no-cache"));
            assert_eq!(response.header("date"), "Sat, 12 Sep 2026 11:31:37 GMT");
            assert_eq!(response.header("x-amzn-requestid").len(), 36);
            ids.push(response.header("x-amzn-requestid").to_owned());
        }
    }
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 6);
}

/// Catches a feed that lacks the Region, key or message of a call that no node served, or that repeats invalid input.
#[tokio::test(start_paused = true)]
async fn the_feed_describes_calls_that_no_node_served() {
    let (world, always_records) = (world(), true);
    let feed = RequestFeed::new(always_records);
    let server = Server::start(&world, ADDR, endpoint().0.with_feed(feed.clone()), Limits::default());
    let _server = server.await.unwrap();
    let mut client = Client::http1(&world, ADDR).await;
    client.send(request("DescribeKey", Some("test/eu-west-9"), r#"{"KeyId":"alias/a"}"#)).await;
    let invalid = client.send(request("CreateKey", None, r#"{"KeySpec":"hunter2"}"#)).await;
    assert!(invalid.body.contains("hunter2"), "{}", invalid.body);

    let calls = feed.page([], world.clock.now()).unwrap().calls;
    let unserved = ["region", "key", "principal", "message"].map(|name| calls[0].details[name].as_str().unwrap());
    assert_eq!(unserved, ["eu-west-9", "alias/a", "test", "No node of the Region eu-west-9 is running."]);
    assert_eq!(calls[1].details["message"], "");
}

/// Catches a request that is executed in the wrong Region, as the wrong caller, or with the wrong read mode.
#[tokio::test(start_paused = true)]
async fn scope_and_headers_choose_region_account_and_mode() {
    let world = world();
    let (_server, nodes) = start(&world, Limits::default()).await;
    nodes[1].is_leader.store(true, Ordering::Relaxed);
    let mut client = Client::http1(&world, ADDR).await;
    for (scope, mode, expected) in [
        (None, None, "east-2 ListKeys arn:aws:iam::000000000000:root Linearizable"),
        (Some("test/us-east-1"), Some("lease"), "east-2 ListKeys arn:aws:iam::000000000000:root Lease"),
        (Some("111122223333/eu-west-1"), None, "west-1 ListKeys arn:aws:iam::111122223333:root Linearizable"),
        (
            Some("test/eu-central-1"),
            None,
            r#"{"__type":"InvalidSignatureException","message":"Credential should be scoped to a valid region. "}"#,
        ),
        (
            Some("test/eu-west-9"),
            None,
            r#"{"__type":"DependencyTimeoutException","message":"No node of the Region eu-west-9 is running."}"#,
        ),
        (
            Some("test/us-east-1"),
            Some("strong"),
            r#"{"__type":"ValidationException","message":"The header x-keyrum-consistency must be linearizable, lease, local or eventual."}"#,
        ),
    ] {
        let mut http_request = request("ListKeys", scope, "{}");
        if let Some(mode) = mode {
            http_request.headers_mut().insert("x-keyrum-consistency", mode.parse().unwrap());
        }
        let response = client.send(http_request).await;
        assert_eq!(response.body, expected, "{scope:?} {mode:?}");
    }
    // The remaining time must be a non-negative number of milliseconds.
    for (time_left, status) in [("5000", 200), ("", 400), ("-1", 400), ("soon", 400)] {
        let mut http_request = request("ListKeys", None, "{}");
        let headers = http_request.headers_mut();
        headers.insert("x-keyrum-time-left-ms", time_left.parse().unwrap());
        assert_eq!(client.send(http_request).await.status, status, "{time_left:?}");
    }

    // A KMS request must not be signed for another service.
    let mut http_request = request("ListKeys", None, "{}");
    http_request.headers_mut().insert("authorization", authorization("a/us-east-1", "sts").parse().unwrap());
    let response = client.send(http_request).await;
    assert!(response.body.contains("Credential should be scoped to correct service: 'kms'. "));
}

/// Catches stale reads that all go to one node, a stopped node that still gets requests, and a Region that does not
/// report why all of its nodes have stopped.
#[tokio::test(start_paused = true)]
async fn nodes_take_turns_unless_one_leads() {
    let world = world();
    let (_server, nodes) = start(&world, Limits::default()).await;
    nodes[0].is_leader.store(true, Ordering::Relaxed);
    let mut client = Client::http1(&world, ADDR).await;
    // Returns the name of the node that handled the request.
    let mut send = async |operation: &str, mode: &'static str| {
        let mut http_request = request(operation, None, r#"{"KeyId":"a"}"#);
        http_request.headers_mut().insert("x-keyrum-consistency", mode.parse().unwrap());
        client.send(http_request).await.body.split(' ').next().unwrap().to_owned()
    };
    // Stale reads alternate between the nodes.
    let stale = [send("DescribeKey", "local").await, send("DescribeKey", "eventual").await];
    assert_ne!(stale[0], stale[1]);
    // Consistent reads and all writes go to the leader.
    for mode in ["linearizable", "lease"] {
        assert_eq!([send("DescribeKey", mode).await, send("EnableKey", mode).await], ["east-1"; 2]);
    }
    assert_eq!(send("EnableKey", "local").await, "east-1");
    nodes[0].is_running.store(false, Ordering::Relaxed);
    for _ in 0..2 {
        assert_eq!(send("EnableKey", "linearizable").await, "east-2");
        assert_eq!(send("DescribeKey", "local").await, "east-2");
    }
    // If all nodes have stopped, the request goes to the first, which reports the reason.
    nodes[1].is_running.store(false, Ordering::Relaxed);
    assert_eq!(send("EnableKey", "linearizable").await, "east-1");
}

/// Catches checks that run in a different order than in AWS KMS.
#[tokio::test(start_paused = true)]
async fn checks_come_in_order() {
    let world = world();
    let (_server, _) = start(&world, Limits::default()).await;
    let mut client = Client::http1(&world, ADDR).await;
    for (operation, scope, body, code) in [
        ("Nothing", "test/nowhere", "{", "UnknownOperationException"),
        ("Encrypt", "test/nowhere", "{", "InvalidSignatureException"),
        ("Encrypt", "test/us-east-1", "{", "SerializationException"),
        ("Encrypt", "test/us-east-1", r#"{"KeyId":1}"#, "SerializationException"),
        ("Encrypt", "test/us-east-1", "{}", "ValidationException"),
    ] {
        let response = client.send(request(operation, Some(scope), body)).await;
        assert_eq!(response.status, 400);
        assert!(response.body.starts_with(&format!(r#"{{"__type":"{code}""#)), "{}", response.body);
    }
}

/// Catches STS responses that SDKs cannot parse, and STS requests that get a response in the KMS format.
#[tokio::test(start_paused = true)]
async fn sts_returns_the_caller_identity() {
    let world = world();
    let (_server, _) = start(&world, Limits::default()).await;
    let mut client = Client::http1(&world, ADDR).await;
    let mut send = async |action: &str, service: &str| {
        let request = Request::post("/")
            .header("content-type", "application/x-www-form-urlencoded")
            .header("authorization", authorization("111122223333/eu-west-1", service));
        let body = format!("Action={action}&Version=2011-06-15");
        client.send(request.body(Full::new(Bytes::from(body))).unwrap()).await
    };
    let response = send("GetCallerIdentity", "sts").await;
    assert_eq!((response.status, response.header("content-type")), (200, "text/xml"));
    for expected in [
        "<Account>111122223333</Account>",
        "<Arn>arn:aws:iam::111122223333:root</Arn>",
        "<UserId>111122223333</UserId>",
        response.header("x-amzn-requestid"),
    ] {
        assert!(response.body.contains(expected), "{}", response.body);
    }
    let response = send("AssumeRoleWithSAML", "sts").await;
    assert_eq!(response.status, 400);
    assert!(response.body.contains("<Code>InvalidAction</Code>"), "{}", response.body);
    let response = send("GetCallerIdentity", "kms").await;
    assert!(response.body.contains("<Code>SignatureDoesNotMatch</Code>"), "{}", response.body);
}

/// Catches an error for another service that its SDK cannot parse, or that does not name Keyrum. Also catches an
/// invalid KMS request that is reported as an unsupported service.
#[tokio::test(start_paused = true)]
async fn other_services_get_an_error_that_names_keyrum() {
    let world = world();
    let (_server, _) = start(&world, Limits::default()).await;
    let mut client = Client::http1(&world, ADDR).await;
    let form = ("content-type", "application/x-www-form-urlencoded");
    let target = "x-amz-target";
    let json_error = r#"{"__type":"UnknownOperationException""#;
    let xml_error = "<ErrorResponse";
    let s3_error = "<Error>";
    for (service, method, path, header, expected_text) in [
        ("dynamodb", "POST", "/", (target, "DynamoDB_20120810.ListTables"), json_error),
        ("lambda", "GET", "/2015-03-31/functions", ("accept", "*/*"), json_error),
        ("sns", "POST", "/", form, xml_error),
        ("route53", "GET", "/2013-04-01/hostedzone", ("accept", "*/*"), xml_error),
        ("s3", "GET", "/", ("accept", "*/*"), s3_error),
        ("s3", "PUT", "/bucket/key", ("accept", "*/*"), s3_error),
    ] {
        for signed in [true, false] {
            let mut request = Request::builder().method(method).uri(path);
            request = request.header(header.0, header.1);
            if signed {
                let signature = authorization("test/us-east-1", service);
                request = request.header("authorization", signature);
            } else if header.0 != target {
                // Without a signature, only the target header identifies the service.
                continue;
            }
            let body = Full::new(Bytes::from("Action=ListTopics&Version=2010-03-31"));
            let response = client.send(request.body(body).unwrap()).await;
            assert_eq!(response.status, 400, "{response:?}");
            let body_lowercase = response.body.to_lowercase();
            assert!(response.body.contains(expected_text), "{response:?}");
            assert!(
                body_lowercase.contains("this endpoint is keyrum, which provides iam, kms, sts"),
                "{body_lowercase}"
            );
            assert!(body_lowercase.contains(&format!("not {service}")), "{body_lowercase}");
        }
    }
    // An unknown KMS operation and an invalid service name both get the plain KMS error.
    for (service, target) in [("kms", "TrentService.NoSuchThing"), ("<b>", "DynamoDB_20120810.ListTables")] {
        let request = Request::post("/")
            .header("x-amz-target", target)
            .header("authorization", authorization("test/us-east-1", service));
        let response = client.send(request.body(Full::default()).unwrap()).await;
        assert_eq!(response.body, r#"{"__type":"UnknownOperationException"}"#);
    }
}

/// Catches hooks that cannot be reached or lose their status.
#[tokio::test(start_paused = true)]
async fn hooks_are_served() {
    let world = world();
    let (_server, _) = start(&world, Limits::default()).await;
    let mut client = Client::http1(&world, ADDR).await;
    let mut send = async |method: &str, path: &str| {
        let request = Request::builder().method(method).uri(path).body(Full::default()).unwrap();
        client.send(request).await
    };
    let response = send("GET", "/_keyrum/health").await;
    assert_eq!((response.status, &*response.body), (200, "{\"status\":\"ok\"}"));
    let response = send("GET", "/_localstack/init/ready").await;
    assert_eq!((response.status, &*response.body), (200, "\"InitReady\"\n"));
    assert_eq!(send("POST", "/_keyrum/reset").await.status, 409);
    assert_eq!(send("GET", "/nothing").await.status, 404);
    assert_eq!(send("PUT", "/").await.status, 405);
}

/// Catches an oversized body that closes the connection instead of getting an API error, for each way of sending a
/// body.
#[tokio::test(start_paused = true)]
async fn large_bodies_get_an_error() {
    let world = world();
    let (_server, _) = start(&world, Limits::default()).await;
    let body = "x".repeat(3 << 20);
    for mut client in [Client::http1(&world, ADDR).await, Client::http2(&world, ADDR).await] {
        let response = with_timeout(client.send(request("Encrypt", None, &body))).await;
        assert_eq!(response.status, 413);
        assert!(response.body.starts_with(r#"{"__type":"RequestEntityTooLargeException""#));
    }
    // The same 3 MiB in chunks of 64 KiB, so the server does not know the length in advance.
    let mut chunked = String::from("POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n");
    for _ in 0..48 {
        chunked.push_str("10000\r\n");
        chunked.push_str(&body[..0x10000]);
        chunked.push_str("\r\n");
    }
    chunked.push_str("0\r\n\r\n");
    let response = with_timeout(exchange(&world, ADDR, chunked.as_bytes(), Duration::from_secs(20))).await;
    let response = String::from_utf8(response.unwrap()).unwrap();
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    // A client that waits for `100 Continue` gets the error instead.
    let waiting = "POST / HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 9999999\r\n\r\n";
    let response = with_timeout(exchange(&world, ADDR, waiting.as_bytes(), Duration::from_secs(20))).await;
    let response = String::from_utf8(response.unwrap()).unwrap();
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
}

/// Catches a connection that a client can hold forever by sending partial headers, a partial body, or nothing.
#[tokio::test(start_paused = true)]
async fn slow_clients_are_disconnected() {
    let world = world();
    let (_server, _) = start(&world, Limits::default()).await;
    let head = "POST / HTTP/1.1\r\nhost: a\r\nx-amz-target: TrentService.ListKeys\r\n";
    for (sent, first_line, seconds_until_close) in [
        // Incomplete headers.
        (head.to_owned(), "", 9..16),
        // An incomplete body.
        (format!("{head}content-length: 5\r\n\r\n{{"), "HTTP/1.1 408 Request Timeout", 29..120),
        // No request at all.
        (String::new(), "", 70..90),
        // A complete request, and then an idle connection.
        (format!("{head}content-length: 2\r\n\r\n{{}}"), "HTTP/1.1 200 OK", 70..90),
        // A complete request, and then incomplete headers.
        (format!("{head}content-length: 2\r\n\r\n{{}}{head}"), "HTTP/1.1 200 OK", 9..90),
    ] {
        let mut stream = world.network.connect(ADDR).await.unwrap();
        let begin = Instant::now();
        stream.write_all(sent.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        with_timeout(stream.read_to_end(&mut response)).await.unwrap();
        let response = String::from_utf8(response).unwrap();
        assert_eq!(response.lines().next().unwrap_or_default(), first_line, "{sent}");
        let waited = begin.elapsed().as_secs();
        assert!(seconds_until_close.contains(&waited), "{waited} s for {sent}");
    }
}

/// Catches an idle HTTP/2 connection that is closed because its control frames are mistaken for slow headers.
#[tokio::test(start_paused = true)]
async fn idle_http2_connections_stay_open() {
    let world = world();
    let (_server, _) = start(&world, Limits::default()).await;
    let mut client = Client::http2(&world, ADDR).await;
    for _ in 0..3 {
        assert_eq!(client.send(request("ListKeys", None, "{}")).await.status, 200);
        tokio::time::advance(Duration::from_secs(40)).await;
    }
    let mut client = Client::http1(&world, ADDR).await;
    for _ in 0..3 {
        assert_eq!(client.send(request("ListKeys", None, "{}")).await.status, 200);
        tokio::time::advance(Duration::from_secs(60)).await;
    }
}

/// Catches a graceful shutdown that interrupts a request in flight, or accepts a new one.
#[tokio::test(start_paused = true)]
async fn shutdown_finishes_requests_in_flight() {
    let world = world();
    let (server, _) = start(&world, Limits::default()).await;
    let mut idle = Client::http1(&world, ADDR).await;
    assert_eq!(idle.send(request("ListKeys", None, "{}")).await.status, 200);
    // The headers have arrived but the body has not, so the request is in flight.
    let mut stream = world.network.connect(ADDR).await.unwrap();
    let head = "POST / HTTP/1.1\r\nhost: a\r\nx-amz-target: TrentService.ListKeys\r\ncontent-length: 2\r\n\
                expect: 100-continue\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut interim = [0; 25];
    stream.read_exact(&mut interim).await.unwrap();
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    let stopped = spawn(server.stop());
    while world.network.connect(ADDR).await.is_ok() {
        tokio::task::yield_now().await;
    }
    stream.write_all(b"{}").await.unwrap();
    let mut response = Vec::new();
    with_timeout(stream.read_to_end(&mut response)).await.unwrap();
    assert!(response.starts_with(b"HTTP/1.1 200 OK"), "{}", String::from_utf8_lossy(&response));
    with_timeout(stopped).await.unwrap();
    assert!(idle.try_send(request("ListKeys", None, "{}")).await.is_err());
}

/// Catches a shutdown that one hanging request delays forever.
#[tokio::test(start_paused = true)]
async fn shutdown_is_bounded() {
    let world = world();
    let (server, _) = start(&world, Limits::default()).await;
    let mut client = Client::http1(&world, ADDR).await;
    let hanging =
        spawn(async move { client.try_send(request("DescribeKey", None, r#"{"KeyId":"hang"}"#)).await.is_err() });
    tokio::time::sleep(Duration::from_millis(10)).await;
    let begin = Instant::now();
    with_timeout(server.stop()).await;
    assert!(begin.elapsed() < Duration::from_secs(2));
    assert!(with_timeout(hanging).await.unwrap());
}

/// Catches a read that stays with a deposed or stopped leader, one that leaves a leader that is merely slow, and a
/// write that is executed twice.
#[tokio::test(start_paused = true)]
async fn only_reads_move_to_the_new_leader() {
    for (operation, event, moves) in [
        ("DescribeKey", "election", true),
        ("DescribeKey", "stop", true),
        ("DescribeKey", "nothing", false),
        ("EnableKey", "election", false),
        ("EnableKey", "stop", false),
    ] {
        let world = world();
        let (_server, nodes) = start(&world, Limits::default()).await;
        nodes[0].term.store(2, Ordering::Relaxed);
        nodes[0].is_leader.store(true, Ordering::Relaxed);
        nodes[0].is_stuck.store(true, Ordering::Relaxed);
        // This node was deposed earlier, and has not noticed.
        nodes[1].is_leader.store(true, Ordering::Relaxed);
        let mut client = Client::http1(&world, ADDR).await;
        let sent = client.send(request(operation, None, r#"{"KeyId":"k"}"#));
        let (response, ()) = tokio::join!(timeout(Duration::from_millis(1200), sent), async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            match event {
                "election" => nodes[1].term.store(3, Ordering::Relaxed),
                "stop" => nodes[0].is_running.store(false, Ordering::Relaxed),
                _ => {}
            }
        });
        let has_moved = response.is_ok_and(|response| response.body.starts_with("east-2"));
        assert_eq!(has_moved, moves, "{operation} after {event}");
    }
}
