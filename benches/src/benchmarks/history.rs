//! Benchmark `history`: the latency of history queries, and the cost of the history index.
//!
//! **Question.** Does a query of one key's history get slower as the history grows, and what does the index cost?
//!
//! **Estimate.** A query is a few HTTP requests, one range scan in sled and one 64 KiB read per entry: about 2 ms at
//! any size. Indexing decodes each row once, which takes 2 µs, and stores 8 bytes for each of its four terms. An index
//! that is open but not queried does no work. An index that is queried every second adds those 2 µs to a CreateKey's
//! 100 µs.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::benchmarks::encrypt::remove_dir;
use crate::client::{self, Connection, KmsRequest};
use crate::cluster::{Cluster, THREE_NODES};
use crate::load::{self, CLIENTS, LoadClient};
use crate::process::resident_bytes;
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::turns::{MeasuredPids, Series, TURNS, median};
use crate::{Failure, RunSettings};

const SMALL_EVENTS: usize = 20_000;
const LARGE_EVENTS: usize = 2_000_000;
/// The events are spread over this many keys.
const KEYS: usize = 10_000;
/// The queried key has this many entries, spread evenly over the history.
const QUERIED_KEY_ENTRIES: usize = 10;
const QUERIES: usize = 201;

const ONE_NODE: &str = "1 node, fsynced";

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    measure_queries(settings, report).await?;
    measure_writes(settings, report).await
}

/// Measures the query latency with a small and a large history, and the cost of building the large one's index.
async fn measure_queries(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("history");
    let small = Cluster::up_single_node(settings, &dir.join("small")).await?;
    let large = Cluster::up_single_node(settings, &dir.join("large")).await?;
    let small_key = fill(&small, SMALL_EVENTS).await?;
    let large_key = fill(&large, LARGE_EVENTS).await?;

    // The first query builds the index.
    let pid = large.nodes()[0].pid;
    let (resident, began) = (resident_bytes(pid)?, Instant::now());
    query(&large, &large_key).await?;
    let build_seconds = began.elapsed().as_secs_f64();
    let added_memory = resident_bytes(pid)?.saturating_sub(resident);

    // Query the two clusters alternately.
    let targets = [(&small, &small_key), (&large, &large_key)];
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..QUERIES {
        for ((cluster, key), times) in targets.into_iter().zip(&mut times) {
            let began = Instant::now();
            if query(cluster, key).await? != QUERIED_KEY_ENTRIES {
                return Err("a query returned the wrong number of entries".into());
            }
            times.push(began.elapsed().as_secs_f64() * 1e3);
        }
    }
    let [small_ms, large_ms] = times.map(median);
    report.row(
        Row::new(
            &format!("Query for one key's {QUERIED_KEY_ENTRIES} of {LARGE_EVENTS} events: p50"),
            ONE_NODE,
            large_ms,
            Unit::Milliseconds,
        )
        .against(&format!("with {SMALL_EVENTS} events"), small_ms),
    );
    // Compare the size of the index with that of the history.
    let status = large.nodes()[0].status().await?;
    let index_bytes = status["history"]["index_bytes"].as_u64().unwrap_or(0);
    let files = std::fs::read_dir(large.nodes()[0].data.join("store/history"))?.flatten();
    let history_bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    small.stop().await?;
    large.stop().await?;
    // After a graceful restart, the first query opens the existing index.
    let large = Cluster::up_single_node(settings, &dir.join("large")).await?;
    let began = Instant::now();
    query(&large, &large_key).await?;
    let reopened = began.elapsed().as_secs_f64();
    large.stop().await?;
    report.row(
        Row::new(&format!("Index of {LARGE_EVENTS} events"), ONE_NODE, (index_bytes >> 20) as f64, Unit::Mebibytes)
            .against("the history", (history_bytes >> 20) as f64)
            .with("build", build_seconds, Unit::Seconds)
            .with("added memory", (added_memory >> 20) as f64, Unit::Mebibytes)
            .with("first query after a clean restart", reopened, Unit::Seconds),
    );
    remove_dir(&dir);
    Ok(())
}

/// Writes this many events, and returns the ID of a key that has [`QUERIED_KEY_ENTRIES`] of them.
async fn fill(cluster: &Cluster, events: usize) -> Result<String, Failure> {
    let api = [cluster.nodes()[0].api.clone()];
    let queried_key = client::create_key(&api[0]).await?;
    let others =
        load::send_all(&api, KEYS, |_| KmsRequest::new("CreateKey", "{}").to_bytes(), client::created_key_id).await?;
    // Each key's creation was one event. Updates make up the rest, and every `spacing`th one is of the queried key.
    let updates = events - KEYS - 1;
    let spacing = updates.div_ceil(QUERIED_KEY_ENTRIES - 1);
    let key = queried_key.clone();
    let request = move |number: usize| {
        let key = if number.is_multiple_of(spacing) { &key } else { &others[number % KEYS] };
        KmsRequest::new("UpdateKeyDescription", &format!(r#"{{"KeyId":"{key}","Description":"{number}"}}"#)).to_bytes()
    };
    eprintln!("   writing {events} events");
    load::send_all(&api, updates, request, |_| Ok(())).await?;
    Ok(queried_key)
}

/// Queries the control API for a key's history, and returns the number of entries.
async fn query(cluster: &Cluster, key: &str) -> Result<usize, Failure> {
    let request =
        format!("GET /_keyrum/log?region={}&key_id={key} HTTP/1.1\r\nhost: localhost\r\n\r\n", client::REGION);
    let mut connection = Connection::open(&cluster.ready().endpoint).await?;
    let response = connection.exchange(request.as_bytes()).await?;
    response.check_ok()?;
    let page: Value = serde_json::from_slice(response.body)?;
    Ok(page["entries"].as_array().map_or(0, Vec::len))
}

/// One of the clusters whose CreateKey rates are compared.
struct Contestant {
    cluster: Cluster,
    /// The key whose history is queried.
    key: String,
    is_queried_every_second: bool,
    series: Series,
}

/// Compares CreateKey on three clusters: one that was never queried, one whose index is open, and one that is queried
/// every second.
async fn measure_writes(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("history-writes");
    let mut contestants = Vec::new();
    for (name, has_index, is_queried_every_second) in [
        ("CreateKey without an index", false, false),
        ("CreateKey with the index open", true, false),
        ("CreateKey with a query every second", true, true),
    ] {
        let cluster = Cluster::up(settings, &dir.join(contestants.len().to_string())).await?;
        let key = client::create_key(&cluster.nodes()[0].api).await?;
        if has_index {
            // The first query opens the index.
            query(&cluster, &key).await?;
        }
        contestants.push(Contestant { cluster, key, is_queried_every_second, series: Series::new(name) });
    }
    // An account holds at most 100,000 keys, so each client has its own.
    let mut account = 0;
    for turn in 0..3 * TURNS {
        // Rotate the order, so that each cluster takes each position equally often.
        for number in (0..3).map(|position| (position + turn) % 3) {
            let Contestant { cluster, key, is_queried_every_second, series } = &mut contestants[number];
            let mut clients = Vec::new();
            for node in cluster.nodes().iter().cycle().take(CLIENTS) {
                account += 1;
                let request = KmsRequest { account, ..KmsRequest::new("CreateKey", "{}") };
                clients.push(LoadClient::http(&node.api, request.to_bytes()).await?);
            }
            let pids = MeasuredPids { responding: cluster.pids(), all: cluster.pids() };
            tokio::select! {
                done = series.run_turn(clients, &pids, settings.slice_seconds / 1.5) => done?,
                failed = query_forever(cluster, key), if *is_queried_every_second => return Err(failed),
            }
        }
    }
    let baseline = &contestants[0].series;
    for (label, series) in [
        ("with the history index open", &contestants[1].series),
        ("with a history query every second", &contestants[2].series),
    ] {
        let rates = series.rates_against(baseline);
        report.row(rates.row(&format!("CreateKey {label}, 64 clients"), THREE_NODES, "without an index"));
    }
    for Contestant { cluster, series, .. } in contestants {
        report.detail(series.summary());
        cluster.stop().await?;
    }
    remove_dir(&dir);
    Ok(())
}

async fn query_forever(cluster: &Cluster, key: &str) -> Failure {
    loop {
        if let Err(failure) = query(cluster, key).await {
            return failure;
        }
        sleep(Duration::from_secs(1)).await;
    }
}
