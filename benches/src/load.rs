//! A closed-loop load generator: each of a fixed number of clients waits for its response before it sends the next
//! request.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Failure;
use crate::client::Connection;
use crate::etcd::EtcdClient;

/// The number of concurrent clients in a throughput measurement.
pub(crate) const CLIENTS: usize = 64;

/// The number of clients that fill a cluster before a measurement. With more clients, more writes share each sync, so
/// the fill is shorter.
const FILL_CLIENTS: usize = 256;

/// The number of failed requests that a client tolerates. A broken connection fails immediately and forever.
const FAILURES_MAX: u64 = 100;

/// A histogram of latencies in nanoseconds, up to a minute, with three significant digits.
pub(crate) type LatencyHistogram = Histogram<u64>;

/// Returns an empty histogram.
pub(crate) fn new_histogram() -> LatencyHistogram {
    LatencyHistogram::new_with_bounds(1_000, 60_000_000_000, 3).expect("the histogram's bounds are valid")
}

/// Records a latency. A value above a minute counts as a minute.
pub(crate) fn record_latency(latency: &mut LatencyHistogram, elapsed: Duration) {
    latency.saturating_record(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX));
}

/// A client that makes one request at a time.
pub(crate) enum LoadClient {
    /// Repeats one encoded HTTP request.
    Http { connection: Connection, request: Vec<u8> },
    /// Puts values to etcd.
    Etcd(EtcdClient),
}

impl LoadClient {
    /// Connects a client that repeats `request` to the HTTP server at `addr`.
    pub(crate) async fn http(addr: &str, request: Vec<u8>) -> Result<Self, Failure> {
        Ok(Self::Http { connection: Connection::open(addr).await?, request })
    }

    /// Makes one request, and fails unless it succeeds.
    pub(crate) async fn call(&mut self) -> Result<(), Failure> {
        match self {
            Self::Http { connection, request } => connection.exchange(request).await?.check_ok(),
            Self::Etcd(client) => client.put().await,
        }
    }
}

/// Connects [`CLIENTS`] clients that repeat `request` to the HTTP server at `addr`.
pub(crate) async fn connect_clients(addr: &str, request: &[u8]) -> Result<Vec<LoadClient>, Failure> {
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(LoadClient::http(addr, request.to_vec()).await?);
    }
    Ok(clients)
}

/// Sends the requests numbered `0..count`, each once, through [`FILL_CLIENTS`] clients that are spread over `addrs`.
///
/// Returns the result of `parse` for each response body, in the order of the requests. Fails if any request fails.
pub(crate) async fn send_all<T: Send + 'static>(
    addrs: &[String],
    count: usize,
    request: impl Fn(usize) -> Vec<u8> + Send + Sync + 'static,
    parse: impl Fn(&[u8]) -> Result<T, Failure> + Send + Sync + 'static,
) -> Result<Vec<T>, Failure> {
    let shared = Arc::new((AtomicUsize::new(0), request, parse));
    let mut clients = JoinSet::new();
    for index in 0..FILL_CLIENTS {
        let mut connection = Connection::open(&addrs[index % addrs.len()]).await?;
        let shared = shared.clone();
        clients.spawn(async move {
            let (next, request, parse) = &*shared;
            let mut results = Vec::new();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= count {
                    return Ok::<_, Failure>(results);
                }
                let response = connection.exchange(&request(number)).await?;
                response.check_ok()?;
                results.push((number, parse(response.body)?));
            }
        });
    }
    let mut all = Vec::with_capacity(count);
    while let Some(results) = clients.join_next().await {
        all.extend(results??);
    }
    all.sort_by_key(|(number, _)| *number);
    Ok(all.into_iter().map(|(_, parsed)| parsed).collect())
}

/// The result of running clients for a period. `requests` and `latency` cover only successful requests.
pub(crate) struct LoadResult {
    pub(crate) requests: u64,
    pub(crate) elapsed: Duration,
    pub(crate) latency: LatencyHistogram,
    /// The number of failed requests. `failure` has the message of one of them.
    pub(crate) failures: u64,
    pub(crate) failure: Option<String>,
}

impl LoadResult {
    /// Returns the successful requests per second.
    pub(crate) fn rate(&self) -> f64 {
        self.requests as f64 / self.elapsed.as_secs_f64()
    }
}

/// Awaits `load` while keeping the load generator's only thread from sleeping.
///
/// Waking a sleeping client costs the server CPU time, and happens more often with a slower server. It would therefore
/// inflate that server's measured cost.
pub(crate) async fn without_sleeping<T>(load: impl Future<Output = T>) -> T {
    let spinning = tokio::spawn(async {
        loop {
            tokio::task::yield_now().await;
        }
    });
    let output = load.await;
    spinning.abort();
    output
}

/// Runs the clients concurrently for `duration`, and returns their combined result.
pub(crate) async fn run(clients: Vec<LoadClient>, duration: Duration) -> Result<LoadResult, Failure> {
    let start = Instant::now();
    let end = start + duration;
    join_results(clients.into_iter().map(|client| run_client(client, end)), start).await
}

async fn run_client(mut client: LoadClient, end: Instant) -> Result<LoadResult, Failure> {
    let mut load =
        LoadResult { requests: 0, elapsed: Duration::ZERO, latency: new_histogram(), failures: 0, failure: None };
    let mut sent_at = Instant::now();
    while sent_at < end {
        let outcome = client.call().await;
        let received_at = Instant::now();
        match outcome {
            Ok(()) => {
                load.requests += 1;
                record_latency(&mut load.latency, received_at - sent_at);
            }
            Err(failure) => {
                load.failures += 1;
                load.failure = Some(failure.to_string());
                if load.failures > FAILURES_MAX {
                    return Err(failure);
                }
            }
        }
        sent_at = received_at;
    }
    Ok(load)
}

/// Runs the clients' futures concurrently, and sums their results.
async fn join_results(
    clients: impl Iterator<Item = impl Future<Output = Result<LoadResult, Failure>> + Send + 'static>,
    start: Instant,
) -> Result<LoadResult, Failure> {
    let mut running: JoinSet<_> = clients.collect();
    let mut sum: Option<LoadResult> = None;
    while let Some(load) = running.join_next().await {
        let load = load??;
        match &mut sum {
            None => sum = Some(load),
            Some(sum) => {
                sum.requests += load.requests;
                sum.latency += load.latency;
                sum.failures += load.failures;
                sum.failure = sum.failure.take().or(load.failure);
            }
        }
    }
    let mut sum = sum.ok_or("the load has no clients")?;
    sum.elapsed = start.elapsed();
    Ok(sum)
}
