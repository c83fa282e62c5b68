//! Sends replayed, malformed, ambiguous and slow requests to a server that accepts only declared access keys.
//!
//! No invalid or smuggled request may be executed, and the server must keep serving other clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http_body_util::StreamBody;
use hyper::Request;
use hyper::body::{Bytes, Frame};
use hyper_util::rt::{TokioExecutor, TokioIo};
use keyrum_http_fixtures::signer::TestSigner;
use keyrum_http_fixtures::{exchange, world};
use keyrum_runtime::{BoxStream, World, spawn};
use keyrum_server::http::{Limits, Server};
use keyrum_types::{Clock, UnixMillis};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use super::signature::RecordingNode;

const ADDR: &str = "127.0.0.1:4599";
/// The initial time of the server's clock, in seconds since 1970.
const NOW: u64 = 1_789_212_697;
const BODY: &str = r#"{"KeyId":"k"}"#;

/// A timeout that exceeds all of the server's timeouts. It runs on tokio's paused clock.
const WAIT: Duration = Duration::from_secs(200);

/// A clock that the test sets, in seconds since 1970.
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(self.0.load(Ordering::Relaxed) * 1000)
    }
}

/// A server on an in-memory network (`world`), and a mock node that records the requests that it executes.
struct Fixture {
    world: World,
    clock: Arc<ManualClock>,
    node: Arc<RecordingNode>,
    _server: Server,
}

async fn fixture() -> Fixture {
    let clock = Arc::new(ManualClock(AtomicU64::new(NOW)));
    let mut world = world();
    world.clock = clock.clone();
    let node = RecordingNode::new();
    let server = Server::start(&world, ADDR, node.endpoint(), Limits::default()).await.unwrap();
    Fixture { world, clock, node, _server: server }
}

impl Fixture {
    /// Sends bytes on a new connection, and returns everything that the server sends back.
    async fn send(&self, bytes: &[u8]) -> String {
        let response = exchange(&self.world, ADDR, bytes, WAIT).await;
        String::from_utf8(response.expect("the server closes the connection")).unwrap()
    }

    /// Asserts that the request is not executed, and that the response contains `code`. An empty `code` also allows no
    /// response.
    async fn assert_rejects(&self, case: &str, bytes: &[u8], code: &str) {
        let response = self.send(bytes).await;
        assert!(response.contains(code) && !response.contains("HTTP/1.1 200"), "{case}: {response}");
        assert_eq!(self.node.take(), [""; 0], "{case}");
    }

    /// Asserts that a valid request still succeeds.
    async fn assert_serves(&self) {
        let response = self.send(&signed_request(&signer(), BODY)).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        assert_eq!(self.node.take().len(), 1);
    }
}

fn signer() -> TestSigner {
    let mut signer = TestSigner::new().signed_at(NOW);
    BODY.clone_into(&mut signer.body);
    signer.set("x-amz-target", "TrentService.DescribeKey");
    signer
}

/// Returns the request line and headers of a signed request, without the final blank line.
fn head(signer: &TestSigner) -> String {
    let mut head = "POST / HTTP/1.1\r\n".to_owned();
    for (name, value) in &signer.headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    head + &format!("authorization: {}\r\n", signer.authorization())
}

fn signed_request(signer: &TestSigner, body: &str) -> Vec<u8> {
    let head = head(signer);
    format!("{head}content-length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// Catches an accepted request that is unsigned, is replayed too late, has another body, or was signed for another
/// Region, service or day.
#[tokio::test(start_paused = true)]
async fn unsigned_altered_and_replayed_requests_are_rejected() {
    let fixture = fixture().await;
    fixture.assert_serves().await;
    let recorded = signed_request(&signer(), BODY);
    // Change the body, the operation or the credential scope after signing.
    let invalid_signature = "InvalidSignatureException";
    fixture.assert_rejects("another body", &signed_request(&signer(), r#"{"KeyId":"l"}"#), invalid_signature).await;
    let text = String::from_utf8(recorded.clone()).unwrap();
    let with_replacement = |from: &str, to: &str| {
        assert!(text.contains(from), "{text}");
        text.replace(from, to).into_bytes()
    };
    let operation = with_replacement("TrentService.DescribeKey", "TrentService.DisableKey");
    fixture.assert_rejects("another operation", &operation, invalid_signature).await;
    for (from, to) in [
        ("/us-east-1/", "/eu-west-1/"),
        ("/kms/", "/sts/"),
        ("/kms/", "/s3/"),
        ("/20260912/", "/20260911/"),
        ("/aws4_request", "/aws5_request"),
    ] {
        fixture.assert_rejects(to, &with_replacement(from, to), invalid_signature).await;
    }
    // Use an undeclared access key, or no signature at all.
    let key = keyrum_http_fixtures::signer::ACCESS_KEY;
    let unknown = "UnrecognizedClientException";
    fixture.assert_rejects("an unknown access key", &with_replacement(key, "AKIANOBODY"), unknown).await;
    fixture.assert_rejects("an account ID as the access key", &with_replacement(key, "111122223333"), unknown).await;
    let unsigned = with_replacement(&format!("authorization: {}\r\n", signer().authorization()), "");
    fixture.assert_rejects("no signature", &unsigned, "MissingAuthenticationTokenException").await;
    let form = "Action=GetCallerIdentity&Version=2011-06-15";
    let sts = format!(
        "POST / HTTP/1.1\r\nhost: h\r\ncontent-type: application/x-www-form-urlencoded\r\ncontent-length: {}\r\n\r\n{form}",
        form.len()
    );
    fixture.assert_rejects("no signature, STS", sts.as_bytes(), "<Code>MissingAuthenticationToken</Code>").await;
    // An endpoint that requires declared credentials accepts no claim to be a service.
    let mut via = signer();
    via.set("x-keyrum-via-service", "s3");
    fixture.assert_rejects("a via-service header", &signed_request(&via, BODY), "ValidationException").await;

    // A signature is valid within 300 seconds of the server's clock.
    fixture.clock.0.store(NOW + 301, Ordering::Relaxed);
    fixture.assert_rejects("a replay", &recorded, "Signature expired: ").await;
    fixture.clock.0.store(NOW - 301, Ordering::Relaxed);
    fixture.assert_rejects("from the future", &recorded, "Signature not yet current: ").await;
    fixture.clock.0.store(NOW, Ordering::Relaxed);
    fixture.assert_serves().await;
}

/// Catches an ambiguous HTTP message that is executed, and a malformed one that stops the server from serving others.
#[tokio::test(start_paused = true)]
async fn malformed_messages_are_not_executed() {
    let fixture = fixture().await;
    let (head, length) = (head(&signer()), BODY.len());
    let valid_request = String::from_utf8(signed_request(&signer(), BODY)).unwrap();
    for (case, message) in [
        ("two lengths", format!("{head}content-length: {length}\r\ncontent-length: 0\r\n\r\n{BODY}")),
        ("two lengths in one header", format!("{head}content-length: {length}, 0\r\n\r\n{BODY}")),
        ("a length with a plus sign", format!("{head}content-length: +{length}\r\n\r\n{BODY}")),
        ("a hexadecimal length", format!("{head}content-length: 0x{length:x}\r\n\r\n{BODY}")),
        ("a huge length", format!("{head}content-length: 99999999999999999999999\r\n\r\n{BODY}")),
        ("an unknown coding", format!("{head}transfer-encoding: gzip\r\ncontent-length: {length}\r\n\r\n{BODY}")),
        (
            "two transfer encodings",
            format!("{head}transfer-encoding: chunked\r\ntransfer-encoding: identity\r\n\r\n0\r\n\r\n"),
        ),
        ("a broken chunk", format!("{head}transfer-encoding: chunked\r\n\r\nzz\r\n{BODY}\r\n0\r\n\r\n")),
        ("a space before the colon", format!("{head}content-length : {length}\r\n\r\n{BODY}")),
        ("a folded header", format!("{head}x-folded: a\r\n b\r\ncontent-length: {length}\r\n\r\n{BODY}")),
        ("a bare line end in a value", format!("{head}x-a: b\rc\r\ncontent-length: {length}\r\n\r\n{BODY}")),
        ("a zero byte", format!("{head}x-a: \0\r\ncontent-length: {length}\r\n\r\n{BODY}")),
        ("a truncated body", format!("{head}content-length: {}\r\n\r\n{BODY}", length + 1)),
        ("a truncated head", head.clone()),
        ("no host", valid_request.replace("host: kms.us-east-1.amazonaws.com\r\n", "")),
        (
            "an oversized header",
            format!("{head}x-long: {}\r\ncontent-length: {length}\r\n\r\n{BODY}", "a".repeat(1 << 17)),
        ),
        ("too many headers", format!("{head}{}content-length: {length}\r\n\r\n{BODY}", "x-a: b\r\n".repeat(1100))),
        ("an oversized body", format!("{head}content-length: {}\r\n\r\n{}", 2 << 20, "a".repeat(2 << 20))),
    ] {
        fixture.assert_rejects(case, message.as_bytes(), "").await;
    }
    // Both a length and chunks: a parser that honors only one of them would see a second request.
    let both = format!("{head}content-length: {length}\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n{valid_request}");
    let response = fixture.send(both.as_bytes()).await;
    let executed = fixture.node.take();
    assert!(executed.len() <= 1, "{executed:?}: {response}");
    assert!(!response.starts_with("HTTP/1.1 200"), "{response}");
    // Invalid UTF-8 in a signed header, in the Authorization header, and in the body. A string cannot hold the byte
    // 0xff, so U+0001 marks its position.
    for (original, replacement) in
        [("x-amz-target: ", "x-amz-target: \u{1}"), ("authorization: ", "authorization: \u{1}"), (BODY, "{\u{1}}")]
    {
        let message = valid_request.replacen(original, replacement, 1).into_bytes();
        let message: Vec<u8> = message.into_iter().map(|byte| if byte == 1 { 0xff } else { byte }).collect();
        fixture.assert_rejects(original, &message, "").await;
    }
    fixture.assert_serves().await;
}

/// Catches a server that waits forever for slow senders, or that does not serve other clients meanwhile.
#[tokio::test(start_paused = true)]
async fn slow_senders_are_cut_off() {
    let fixture = fixture().await;
    let padding_bytes = 600;
    let message = signed_request(&signer(), &format!("{BODY}{}", " ".repeat(padding_bytes)));
    let mut slow = Vec::new();
    for connection in 0..40 {
        let mut stream = fixture.world.network.connect(ADDR).await.unwrap();
        // Some stop in the head, some in the body.
        let sent = if connection % 2 == 0 { 100 } else { message.len() - padding_bytes };
        stream.write_all(&message[..sent]).await.unwrap();
        slow.push((stream, sent));
    }
    let begin = Instant::now();
    // One byte per second is too slow, because the timeouts apply to the whole head and the whole body.
    let mut open = slow.len();
    while open > 0 {
        assert!(begin.elapsed() < Duration::from_secs(120), "{open} are still open");
        tokio::time::sleep(Duration::from_secs(1)).await;
        open = 0;
        for (stream, sent) in &mut slow {
            if *sent < message.len() && stream.write_all(&message[*sent..=*sent]).await.is_ok() {
                *sent += 1;
                open += 1;
            }
        }
        fixture.assert_serves().await;
    }
    for (mut stream, _) in slow {
        let mut response = String::new();
        let _ = timeout(WAIT, stream.read_to_string(&mut response)).await.unwrap();
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 408"), "{response}");
    }
}

const UNSIGNED_HEAD: &str = "POST / HTTP/1.1\r\nhost: h\r\nx-amz-target: TrentService.DescribeKey\r\n";

/// Starts a server whose *budget*, the memory for all request bodies being received, fits one body of the maximum size.
async fn start_with_small_budget(world: &World) -> Server {
    let limits = Limits { body_budget_bytes: 1 << 20, ..Limits::default() };
    let node = RecordingNode::new();
    let server = Server::start(world, ADDR, node.endpoint(), limits).await;
    server.unwrap()
}

/// Starts a request that declares a body of 1 MiB, and sends the first `sent` bytes of that body.
async fn begin_large_request(world: &World, sent: usize) -> BoxStream {
    let mut stream = world.network.connect(ADDR).await.unwrap();
    let head = format!("{UNSIGNED_HEAD}content-length: {}\r\n\r\n", 1 << 20);
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(&vec![b'a'; sent]).await.unwrap();
    stream
}

/// Sends a body of this length, and returns the response's status line. Returns `None` if none arrives within
/// `wait`.
async fn send_body(world: &World, length: usize, wait: Duration) -> Option<String> {
    let body = "a".repeat(length);
    let bytes = format!("{UNSIGNED_HEAD}content-length: {length}\r\nconnection: close\r\n\r\n{body}");

    let response = exchange(world, ADDR, bytes.as_bytes(), wait).await?;
    let response = String::from_utf8(response).unwrap();
    Some(response.lines().next().unwrap_or_default().to_owned())
}

/// The status line after the server has read a whole body. It is an error because these requests are unsigned.
const BODY_WAS_READ: &str = "HTTP/1.1 400 Bad Request";

/// Catches clients that block all large requests by declaring large bodies and not sending them.
#[tokio::test(start_paused = true)]
async fn a_declared_length_uses_no_budget() {
    let world = world();
    let _server = start_with_small_budget(&world).await;
    let mut stalled = Vec::new();
    for _ in 0..70 {
        stalled.push(begin_large_request(&world, 1000).await);
    }
    for length in [20 << 10, 1 << 20] {
        assert_eq!(send_body(&world, length, Duration::from_secs(5)).await.as_deref(), Some(BODY_WAS_READ));
    }
}

/// Catches large bodies that exceed the memory budget, and small bodies that have to wait for them.
#[tokio::test(start_paused = true)]
async fn large_bodies_share_the_budget() {
    let world = world();
    let _server = start_with_small_budget(&world).await;
    // One body uses the whole budget, and four more may exceed it to finish. All five stall before their last byte.
    let mut stalled = Vec::new();
    for _ in 0..5 {
        stalled.push(begin_large_request(&world, (1 << 20) - 1).await);
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    // Bodies of up to 16 KiB need no budget.
    assert_eq!(send_body(&world, 16 << 10, Duration::from_secs(5)).await.as_deref(), Some(BODY_WAS_READ));
    assert_eq!(send_body(&world, (16 << 10) + 1, Duration::from_secs(5)).await, None);
    // The stalled bodies time out, which frees the budget.
    assert_eq!(send_body(&world, 20 << 10, Duration::from_secs(60)).await.as_deref(), Some(BODY_WAS_READ));
    for mut stream in stalled {
        let mut response = [0; 12];
        timeout(WAIT, stream.read_exact(&mut response)).await.unwrap().unwrap();
        assert_eq!(&response, b"HTTP/1.1 408");
    }
}

/// Catches a deadlock between large bodies that each hold a part of the budget and wait for the rest.
#[tokio::test(start_paused = true)]
async fn large_bodies_do_not_deadlock() {
    let world = world();
    let _server = start_with_small_budget(&world).await;
    let pending = (0..30).map(|_| send_body(&world, 700 << 10, Duration::from_secs(20)));
    for response in futures_util::future::join_all(pending).await {
        assert_eq!(response.as_deref(), Some(BODY_WAS_READ));
    }
}

/// Catches a server that waits for a body whose declared length is too large, instead of rejecting it immediately.
#[tokio::test(start_paused = true)]
async fn an_oversized_length_is_rejected_immediately() {
    let world = world();
    let _server = start_with_small_budget(&world).await;
    let mut stream = world.network.connect(ADDR).await.unwrap();
    let length = 1_u64 << 40;
    let head = format!("{UNSIGNED_HEAD}content-length: {length}\r\n\r\nand so on");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = [0; 12];
    let read = timeout(Duration::from_secs(1), stream.read_exact(&mut response));
    read.await.expect("the server rejects the request without waiting for its body").unwrap();
    assert_eq!(&response, b"HTTP/1.1 413");

    // The same applies over HTTP/2.
    let io = TokioIo::new(world.network.connect(ADDR).await.unwrap());
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), io);
    let (mut sender, connection) = handshake.await.unwrap();
    spawn(connection);
    let never = futures_util::stream::pending::<Result<Frame<Bytes>, std::io::Error>>();
    let request = Request::post("http://kms.example/").header("content-length", length);
    let pending = sender.send_request(request.body(StreamBody::new(never)).unwrap());
    let response = timeout(Duration::from_secs(1), pending).await;
    assert_eq!(response.expect("the server rejects the request without waiting for its body").unwrap().status(), 413);
}
