//! The memory that many idle or slow connections cost a server. Malicious request contents are tested next to the code
//! that parses them (`tests::hostile` in `keyrum-endpoint`).

use std::future::Future;
use std::time::Duration;

use keyrum_runtime::{BoxStream, World, spawn};
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Dev, sdk, wait};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::api::protocol::tls::TestCa;

const IDLE_CONNECTIONS: usize = 2_000;
const SLOW_CONNECTIONS: usize = 200;

/// The most additional memory that a server may use for these connections. Unit: bytes.
///
/// This is 64 MiB for all large request bodies together, plus 32 KiB for each connection.
const MEMORY_GROWTH_MAX: u64 = (64 << 20) + ((IDLE_CONNECTIONS + SLOW_CONNECTIONS) as u64) * (32 << 10);

/// Returns the resident set size of a process.
fn resident_bytes(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().unwrap();
    kib << 10
}

/// Raises the limit on open files, for this process and its children, to the hard limit.
fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, ..limit };
    setrlimit(Resource::Nofile, raised).unwrap();
}

const HEALTH_REQUEST: &[u8] = b"GET /_keyrum/health HTTP/1.1\r\nhost: localhost\r\n\r\n";

/// Reads the start of a response's status line and asserts that the status is 200.
async fn expect_ok_response(stream: &mut BoxStream) {
    let mut status_line = [0; 12];
    let read = stream.read_exact(&mut status_line);
    let read = tokio::time::timeout(wait::LONG, read).await;
    read.expect("the server responds in time").expect("the connection stays open");
    assert_eq!(&status_line, b"HTTP/1.1 200");
}

/// Sends most of a request, and then one byte per second. A connection with an even `number` stalls in the headers, and
/// one with an odd `number` in the body.
async fn send_slowly(mut stream: BoxStream, number: usize) {
    let head = "POST / HTTP/1.1\r\nhost: localhost\r\nx-amz-target: TrentService.ListKeys\r\n";
    let mut sent = head.as_bytes().to_vec();
    if number.is_multiple_of(2) {
        // Headers of the maximum size, without their end.
        sent.extend_from_slice(format!("x-long: {}", "a".repeat(32 << 10)).as_bytes());
    } else {
        // A body of the maximum size, without its end.
        sent.extend_from_slice(format!("content-length: {}\r\n\r\n", 1 << 20).as_bytes());
        sent.resize(sent.len() + (1 << 20) - 1000, b' ');
    }
    // The server may stop reading or close the connection.
    let _ = stream.write_all(&sent).await;
    while stream.write_all(b" ").await.is_ok() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Opens the idle and slow connections, and holds them open while `send_request` sends normal requests. Returns the
/// peak growth of the server's memory, in bytes.
async fn measure_memory_growth<F>(dev: &Dev, connect: impl Fn() -> F, send_request: impl AsyncFn()) -> u64
where
    F: Future<Output = BoxStream>,
{
    let pid = dev.pid();
    // Warm up, so that one-time allocations do not count as growth.
    for _ in 0..50 {
        send_request().await;
    }
    let before = resident_bytes(pid);
    let mut idle = Vec::new();
    for number in 0..IDLE_CONNECTIONS {
        let mut stream = connect().await;
        // Half of the idle connections serve one request first.
        if number.is_multiple_of(2) {
            stream.write_all(HEALTH_REQUEST).await.unwrap();
            expect_ok_response(&mut stream).await;
        }
        idle.push(stream);
    }
    let mut slow = Vec::new();
    for number in 0..SLOW_CONNECTIONS {
        slow.push(spawn(send_slowly(connect().await, number)));
    }
    let mut peak = resident_bytes(pid);
    for _ in 0..100 {
        send_request().await;
        peak = peak.max(resident_bytes(pid));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // The connections that served a request are still open.
    for stream in idle.iter_mut().step_by(2).take(20) {
        stream.write_all(HEALTH_REQUEST).await.unwrap();
    }
    slow.iter().for_each(|task| task.abort());
    drop(idle);
    send_request().await;
    peak.saturating_sub(before)
}

/// Catches idle and slow clients that exhaust the server's memory or keep it from serving other clients.
#[tokio::test]
#[cfg(target_os = "linux")]
async fn idle_and_slow_clients_cost_little() {
    raise_open_file_limit();
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--regions", FIRST_REGION]).await;
    let world = World::real();
    let host = dev.ready.endpoint.strip_prefix("http://").unwrap();
    let connect = || async { world.network.connect(host).await.unwrap() };
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "000000000000");
    let send_request = async || {
        kms.list_keys().send().await.unwrap();
    };
    let growth = measure_memory_growth(&dev, connect, send_request).await;
    eprintln!("{IDLE_CONNECTIONS} idle and {SLOW_CONNECTIONS} slow connections took {} KiB", growth >> 10);
    assert!(growth < MEMORY_GROWTH_MAX, "{growth}");
}

/// Catches idle and slow TLS clients that exhaust the server's memory or keep it from serving other clients.
#[tokio::test]
#[cfg(target_os = "linux")]
async fn idle_and_slow_clients_cost_little_with_tls() {
    raise_open_file_limit();
    let ca = TestCa::new();
    let [cert, key] = ca.files();
    let args = ["--ephemeral", "--nodes", "1", "--regions", FIRST_REGION];
    let tls = ["--tls-cert", &cert, "--tls-key", &key];
    let dev = Dev::start(&[&args[..], &tls].concat()).await;
    let connect = || async { ca.connect(&dev.ready.endpoint).await.unwrap() };
    let send_request = async || {
        let request = RawRequest::kms("ListKeys", "{}").with_dummy_signature("000000000000", FIRST_REGION);
        let response = ca.send(&dev.ready.endpoint, &request).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    };
    let growth = measure_memory_growth(&dev, connect, send_request).await;
    eprintln!("{IDLE_CONNECTIONS} idle and {SLOW_CONNECTIONS} slow connections with TLS took {} KiB", growth >> 10);
    // Each TLS connection also has its own buffers and session keys.
    assert!(growth < MEMORY_GROWTH_MAX + ((IDLE_CONNECTIONS + SLOW_CONNECTIONS) as u64) * (32 << 10), "{growth}");
}
