//! Benchmark `encrypt`: the throughput of Encrypt, compared with a bare HTTP server.
//!
//! **Question.** How much does Keyrum add to the minimum cost of an Encrypt over HTTP, with lease reads and with
//! linearizable reads, where the leader confirms its leadership with a quorum?
//!
//! **Estimate.** The bare server spends about 5 µs on a request. Keyrum adds connection bookkeeping and a request ID
//! (0.5 µs), parsing and validating the signature's scope and the input (1 µs), key lookup and authorization (0.5 µs),
//! key derivation (1 µs) and a longer response (0.5 µs). That makes about 8.5 µs, or 60 % of the bare server's rate.
//!
//! A round trip to two followers costs about 50 µs of CPU time in three processes, and about 30 of the 64 clients share
//! each round trip. That adds 2 µs on the same cores, and a switch between tasks, which gives about 45 %.
//!
//! The disk is not used, and the CPU is the bottleneck. The rate therefore depends on the CPU time of *all* processes,
//! including the load generator, which is why the output lists it.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::bare_server::BareServer;
use crate::client::{self, KmsRequest};
use crate::cluster::{Cluster, THREE_NODES};
use crate::load::connect_clients;
use crate::report::Report;
use crate::row::Target;
use crate::turns::{self, MeasuredPids, Series};
use crate::{Failure, RunSettings, versions};

/// The length of the plaintext.
const PLAINTEXT_BYTES: usize = 1024;

/// The targets on the leader's port, as shares of the bare server's rate.
const LEASE_TARGET: f64 = 0.75;
const LINEARIZABLE_TARGET: f64 = 0.65;

/// Encodes an Encrypt request with a read mode.
pub(crate) fn request(key: &str, mode: &str) -> Vec<u8> {
    let plaintext = STANDARD.encode([7; PLAINTEXT_BYTES]);
    let body = serde_json::json!({"KeyId": key, "Plaintext": plaintext}).to_string();
    KmsRequest { consistency: Some(mode), ..KmsRequest::new("Encrypt", &body) }.to_bytes()
}

/// Encodes the same request in CBOR.
pub(crate) fn cbor_request(key: &str, mode: &str) -> Vec<u8> {
    // A map of two members. The key's length takes one byte, and the plaintext's two.
    let (key_length, plaintext_length) = ([key.len() as u8], (PLAINTEXT_BYTES as u16).to_be_bytes());
    let body: [&[u8]; 6] = [
        b"\xa2\x65KeyId\x78",
        &key_length,
        key.as_bytes(),
        b"\x69Plaintext\x59",
        &plaintext_length,
        &[7; PLAINTEXT_BYTES],
    ];
    KmsRequest { consistency: Some(mode), ..KmsRequest::new("Encrypt", "") }.in_cbor(&body.concat())
}

struct Contestant<'a> {
    name: &'static str,
    addr: &'a str,
    request: Vec<u8>,
    pids: MeasuredPids,
}

impl<'a> Contestant<'a> {
    async fn leader(name: &'static str, cluster: &'a Cluster, mode: &str) -> Result<Self, Failure> {
        let leader = cluster.leader().await?;
        let request = request(&client::create_key(&leader.api).await?, mode);
        let pids = MeasuredPids { responding: vec![leader.pid], all: cluster.pids() };
        Ok(Self { name, addr: &leader.api, request, pids })
    }
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("encrypt");
    let cluster = Cluster::up(settings, &dir).await?;
    let bare = BareServer::start(settings, &dir.join("bare.log")).await?;
    report.baseline(&versions::of_library("hyper"));

    let lease = Contestant::leader("Leader, lease", &cluster, "lease").await?;
    let pids = MeasuredPids::all(vec![bare.pid()]);
    let contestants = [
        Contestant { name: "Bare server", addr: bare.addr(), request: lease.request.clone(), pids },
        lease,
        Contestant::leader("Leader, linearizable", &cluster, "linearizable").await?,
    ];

    let names = Vec::from_iter(contestants.iter().map(|contestant| contestant.name));
    let connect = async |index: usize| {
        let Contestant { addr, request, pids, .. } = &contestants[index];
        Ok((connect_clients(addr, request).await?, pids.clone()))
    };
    let all = turns::compare(&names, settings.slice_seconds, report, connect).await?;

    let row = |series: &Series, mode: &str, target: f64| {
        let label = format!("Encrypt on the leader's port, {mode} reads");
        series.rates_against(&all[0]).row(&label, THREE_NODES, "bare server").with_target(Target::MinimumRatio(target))
    };
    report.row(row(&all[1], "lease", LEASE_TARGET));
    report.row(row(&all[2], "linearizable", LINEARIZABLE_TARGET));

    cluster.stop().await?;
    remove_dir(&dir);
    Ok(())
}

/// Deletes a benchmark's directory, to free disk space for the next benchmark.
pub(crate) fn remove_dir(dir: &Path) {
    // Errors can be ignored: the run's temporary directory is deleted at the end.
    let _ = std::fs::remove_dir_all(dir);
}
