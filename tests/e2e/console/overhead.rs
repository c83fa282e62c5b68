//! Measures the CPU and latency overhead of an open console page. The test prints its results, and fails only if a
//! result is extremely slow.

use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use keyrum_runtime::World;
use keyrum_tests::Dev;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Page, REGION};

const CONNECTIONS: u32 = 8;
const REQUESTS_PER_SECOND: u32 = 2000;
/// The unit of the CPU times in `/proc/<pid>/stat`.
const TICKS_PER_SECOND: f64 = 100.0;
/// The indexes of the measurements with and without an open page.
const WITH_PAGE: usize = 0;
const WITHOUT_PAGE: usize = 1;

/// Returns the total CPU time, in seconds, of the processes for which `is_selected(process ID, process group ID)` is
/// true.
fn cpu_seconds(is_selected: impl Fn(u32, u32) -> bool) -> f64 {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let ticks = processes.filter_map(|process| {
        let id: u32 = process.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read_to_string(process.path().join("stat")).ok()?;
        // Source: proc(5). The command name, in parentheses, may contain spaces.
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let (group, user_time, system_time) = (fields[2], fields[11], fields[12]);
        let ticks = user_time.parse::<f64>().ok()? + system_time.parse::<f64>().ok()?;
        is_selected(id, group.parse().ok()?).then_some(ticks)
    });
    ticks.sum::<f64>() / TICKS_PER_SECOND
}

async fn connect(url: &str) -> SendRequest<Full<Bytes>> {
    let address = url.strip_prefix("http://").unwrap();
    let stream = World::real().network.connect(address).await.unwrap();
    let (sender, connection) = handshake(TokioIo::new(stream)).await.unwrap();
    keyrum_runtime::spawn(connection);
    sender
}

async fn call(sender: &mut SendRequest<Full<Bytes>>, operation: &str, body: &str) -> Bytes {
    let request = Request::post("/").header("host", "localhost");
    let request = request.header("x-amz-target", format!("TrentService.{operation}"));
    let request = request.header("content-type", "application/x-amz-json-1.1");
    let request = request.body(Full::from(body.to_owned())).unwrap();
    let response = sender.send_request(request).await.unwrap();
    assert!(response.status().is_success(), "{response:?}");
    response.into_body().collect().await.unwrap().to_bytes()
}

/// Sends Encrypt requests at a constant rate for `duration`, and returns their median latency in milliseconds.
async fn median_latency_ms(url: &str, body: &str, duration: Duration) -> f64 {
    let interval = Duration::from_secs(1) * CONNECTIONS / REQUESTS_PER_SECOND;
    let callers = (0..CONNECTIONS).map(|nth| {
        let (url, body) = (url.to_owned(), body.to_owned());
        keyrum_runtime::spawn(async move {
            let mut sender = connect(&url).await;
            let begin = Instant::now() + interval * nth / CONNECTIONS;
            let (mut send_at, mut latencies_ms) = (begin, Vec::new());
            while send_at < begin + duration {
                sleep_until(send_at).await;
                let sent = Instant::now();
                call(&mut sender, "Encrypt", &body).await;
                latencies_ms.push(sent.elapsed().as_secs_f64() * 1000.0);
                send_at += interval;
            }
            latencies_ms
        })
    });
    let mut all = Vec::new();
    for caller in callers.collect::<Vec<_>>() {
        all.extend(caller.await.unwrap());
    }
    median(all)
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}

/// Prints how much CPU time and request latency an open page adds. Catches a key list that takes two seconds or more to
/// load with 100,000 keys.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "measures for five minutes; `KEYRUM_BIN` should name an optimized binary"]
async fn measure_the_overhead_of_an_open_page() {
    let dev = Dev::start(&["--ephemeral"]).await;
    let url = &dev.ready.endpoint;
    let Some(mut page) = Page::open(&dev, "/") else {
        return;
    };
    let (server, browser) = (dev.pid(), page.browser.pid());
    page.expect_text("is leader in term").await;
    let blank_page = json!({ "url": "about:blank" });
    let span = Duration::from_secs(30);
    let cpu_percent = async |read_cpu: &dyn Fn() -> f64| {
        let before = read_cpu();
        sleep(span).await;
        (read_cpu() - before) / span.as_secs_f64() * 100.0
    };
    let server_cpu = || cpu_seconds(|id, _| id == server);
    let total_cpu = || cpu_seconds(|id, group| id == server || group == browser);
    // Measure the idle CPU usage, once the browser has finished its own startup work.
    sleep(span).await;
    let open = cpu_percent(&total_cpu).await;
    let open_server = cpu_percent(&server_cpu).await;
    page.browser.command("Page.navigate", blank_page.clone());
    let closed = cpu_percent(&total_cpu).await;
    let closed_server = cpu_percent(&server_cpu).await;
    println!("idle: the server uses {open_server:.2} % of a core with the page, {closed_server:.2} without");
    println!("idle: server and browser use {open:.2} % of a core with the page, {closed:.2} without");

    // Measure under load. Turns with and without the page alternate, so that drift affects both alike.
    let mut sender = connect(url).await;
    let key = call(&mut sender, "CreateKey", "{}").await;
    let key: serde_json::Value = serde_json::from_slice(&key).unwrap();
    let body = json!({ "KeyId": key["KeyMetadata"]["KeyId"], "Plaintext": "AAAA" }).to_string();
    let mut latencies_ms = [Vec::new(), Vec::new()];
    let mut server_cpu_seconds = [0.0, 0.0];
    let mut longest_frame_gaps = Vec::new();
    for turn in 0..24 {
        let is_page_open = turn % 2 == WITH_PAGE;
        if is_page_open {
            page.browser.visit(url, "/_keyrum/console/");
            // Record the longest gap between two animation frames.
            page.evaluate(
                "window.worst = 0; { let last = performance.now(); const next = (now) => { \
                 worst = Math.max(worst, now - last); last = now; requestAnimationFrame(next); }; \
                 setTimeout(() => { last = performance.now(); requestAnimationFrame(next); }, 1000); } 1",
            );
        } else {
            page.browser.command("Page.navigate", blank_page.clone());
        }
        let before = server_cpu();
        latencies_ms[turn % 2].push(median_latency_ms(url, &body, Duration::from_secs(5)).await);
        server_cpu_seconds[turn % 2] += server_cpu() - before;
        if is_page_open {
            longest_frame_gaps.extend(page.evaluate("worst").as_f64());
        }
    }
    let ratios = latencies_ms[WITH_PAGE].iter().zip(&latencies_ms[WITHOUT_PAGE]).map(|(with, without)| with / without);
    println!(
        "{REQUESTS_PER_SECOND} requests per second: p50 is {:.3} ms with the page, {:.3} without; {:+.1} % by the \
         median of the ratios {:?}; server CPU time {:+.1} %; longest gap between frames {:.0} ms",
        median(latencies_ms[WITH_PAGE].clone()),
        median(latencies_ms[WITHOUT_PAGE].clone()),
        (median(ratios.clone().collect()) - 1.0) * 100.0,
        ratios.map(|ratio| (ratio * 1000.0).round() / 1000.0).collect::<Vec<_>>(),
        (server_cpu_seconds[WITH_PAGE] / server_cpu_seconds[WITHOUT_PAGE] - 1.0) * 100.0,
        longest_frame_gaps.into_iter().fold(0.0, f64::max),
    );

    // Create about 100,000 keys over 64 connections, and measure queries of the key list.
    let creators = (0..64).map(|creator| {
        let url = url.clone();
        keyrum_runtime::spawn(async move {
            let mut sender = connect(&url).await;
            for nth in 0..100_000 / 64 {
                let body = format!(r#"{{"Description":"key {nth} of maker {creator}"}}"#);
                call(&mut sender, "CreateKey", &body).await;
            }
        })
    });
    for creator in creators.collect::<Vec<_>>() {
        creator.await.unwrap();
    }
    page.browser.visit(url, "/_keyrum/console/");
    for (label, query) in [
        ("the first page", json!({})),
        ("the last page", json!({ "from": 99_900 })),
        ("a search", json!({ "search": "maker 7 1234" })),
    ] {
        let mut query = query;
        query["region"] = json!(REGION);
        // The script runs the query nine times, and returns the median duration.
        let median_ms = page.evaluate(&format!(
            "import('./server.js').then(async ({{ show }}) => {{ const took = []; for (let nth = 0; nth < 9; nth += 1) {{ \
             const begin = performance.now(); await show('keys', {query}); took.push(performance.now() - begin); }} \
             return took.sort((one, other) => one - other)[4]; }})"
        ));
        println!("100,000 keys: {label} loads in {:.0} ms", median_ms.as_f64().unwrap());
        assert!(median_ms.as_f64().unwrap() < 2000.0, "{label}");
    }
}
