//! A long run with several Raft threads per node, which reaches races that the simulator's single thread cannot.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aws_sdk_kms::Client;
use keyrum_tests::sdk::{self, FIRST_REGION, SdkFailure, classify_error};
use keyrum_tests::{Cluster, ClusterSpec, NodeReport, wait};
use tokio::task::JoinSet;

const ROUNDS: u64 = 12;

/// Each writer has one key.
const WRITERS: u64 = 8;
/// The shortest possible snapshot interval, because a node waits for at least a quarter as many entries as it has keys.
const SNAPSHOT_ENTRIES: u64 = WRITERS / 4;

/// How many writes are acknowledged after each step.
const WRITES_PER_STEP: u64 = 300;

/// How many aliases a writer keeps before it deletes the oldest.
const ALIASES_KEPT: usize = 8;

/// Creates aliases and deletes them again. The state stays small, so snapshots stay frequent, and yet no write hides an
/// earlier one: a lost creation makes its deletion fail, and a lost deletion leaves an alias behind.
#[derive(Default)]
struct Writer {
    key: String,
    /// The aliases that must exist, oldest first.
    present: VecDeque<String>,
    /// The aliases whose last write has an unknown outcome.
    unknown: BTreeSet<String>,
}

impl Writer {
    async fn run(mut self, kms: Client, load: Arc<Load>) -> Self {
        let mut number = 0;
        while !load.stop.load(Ordering::Relaxed) {
            number += 1;
            let (name, result) = if self.present.len() < ALIASES_KEPT {
                let name = format!("alias/{}/{number}", self.key);
                let call = kms.create_alias().alias_name(&name);
                let result = call.target_key_id(&self.key).send().await;
                self.present.extend(result.is_ok().then(|| name.clone()));
                (name, result.map(drop).map_err(classify_error))
            } else {
                let name = self.present.pop_front().unwrap();
                let result = kms.delete_alias().alias_name(&name).send().await;
                (name, result.map(drop).map_err(classify_error))
            };
            match result {
                Ok(()) => drop(load.acknowledged.fetch_add(1, Ordering::Relaxed)),
                Err(SdkFailure::Service(code, message))
                    if code != "KMSInternalException" && code != "DependencyTimeoutException" =>
                {
                    panic!("a write to {name} was lost or applied twice: {code} {message:?}")
                }
                Err(_) => drop(self.unknown.insert(name)),
            }
        }
        self
    }

    /// Asserts that the key has exactly the expected aliases, ignoring those with an unknown outcome.
    async fn check(&self, kms: &Client) {
        let listed = kms.list_aliases().key_id(&self.key).limit(100).send().await;
        let listed = listed.unwrap();
        let names = listed.aliases().iter().filter_map(|a| a.alias_name());
        let with_known_outcome = names.filter(|name| !self.unknown.contains(*name));
        let expected: BTreeSet<_> = self.present.iter().map(String::as_str).collect();
        assert_eq!(with_known_outcome.collect::<BTreeSet<_>>(), expected);
    }
}

/// The state that the test shares with its writers.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    acknowledged: AtomicU64,
}

struct Soak {
    cluster: Cluster,
    load: Arc<Load>,
    writers: JoinSet<Writer>,
}

impl Soak {
    /// Returns every node's status, after checking that no node and no writer has stopped.
    async fn nodes(&mut self) -> Vec<NodeReport> {
        if let Some(ended) = self.writers.try_join_next() {
            panic!("a writer failed: {:?}", ended.err());
        }
        let reports = self.cluster.status().await;
        for report in &reports {
            let stopped = report.process.starts_with("ended") || !report.field("stopped").is_null();
            assert!(!stopped, "a node stopped: {report:?}");
        }
        reports
    }

    /// Waits for more acknowledged writes.
    async fn wait_for_writes(&mut self) {
        let goal = self.load.acknowledged.load(Ordering::Relaxed) + WRITES_PER_STEP;
        wait::until_true("progress", wait::LONG, async || {
            self.nodes().await;
            self.load.acknowledged.load(Ordering::Relaxed) >= goal
        })
        .await;
    }

    /// Waits for more writes, and then until every node that is not `down` has purged all of them from its log.
    async fn wait_for_compaction(&mut self, step: &str, down: Option<&str>) {
        self.wait_for_writes().await;
        let reports = self.nodes().await;
        let applied = reports.iter().map(|report| report.number("applied")).max();
        // The snapshot index and the purged index of each node.
        let mut purged = BTreeMap::new();
        let deadline = tokio::time::Instant::now() + wait::LONG;
        while purged.is_empty() || purged.values().any(|(_, purged_index)| Some(*purged_index) < applied) {
            assert!(
                tokio::time::Instant::now() < deadline,
                "after {step}, a log is not purged through {applied:?}; snapshot and purged indexes: {purged:?}"
            );
            let reports = self.nodes().await.into_iter();
            purged = reports
                .filter(|report| Some(&*report.node) != down)
                .map(|report| {
                    let indexes = (report.number("snapshot"), report.number("purged"));
                    (report.node, indexes)
                })
                .collect();
        }
    }

    async fn follower(&mut self) -> String {
        let leader = self.cluster.leader().await;
        let mut nodes = self.nodes().await.into_iter().map(|report| report.node);
        nodes.find(|node| *node != leader).unwrap()
    }

    async fn fault(&self, args: &[&str]) {
        let output = self.cluster.run_keyrum("fault", args).await;
        assert!(output.status.success(), "fault {args:?}: {output:?}");
    }

    /// Replaces one node, and makes followers install snapshots while they build their own.
    async fn round(&mut self, round: u64) {
        let new = format!("{FIRST_REGION}/{}", 4 + round);
        self.cluster.command(&["add", &new]).await;
        self.wait_for_compaction("adding a node", None).await;

        let old = match round % 2 {
            0 => self.cluster.leader().await,
            _ => self.follower().await,
        };
        self.cluster.command(&["remove", &old]).await;
        self.wait_for_compaction("removing a node", None).await;

        let slow = self.follower().await;
        self.fault(&["slow-disk", "30ms", &slow]).await;
        self.wait_for_writes().await;
        self.fault(&["heal"]).await;
        self.wait_for_compaction("a slow disk", None).await;

        let down = self.follower().await;
        self.cluster.fault(&["kill", &down]).await;
        self.wait_for_compaction("a crash", Some(&down)).await;
        self.cluster.command(&["restart", &down]).await;
        self.wait_for_compaction("a restart", None).await;
    }
}

/// Catches races between snapshots, log purges and membership changes that stop a node, lose an acknowledged write, or
/// leave a node without further snapshots so that its log grows without bound.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "minutes: part of make test-long"]
async fn snapshots_and_membership_changes_on_several_raft_threads() {
    let mut spec = ClusterSpec::one_region(3);
    spec.snapshot_entries = SNAPSHOT_ENTRIES;
    // Raft uses half of the worker threads, so this gives it four, however few cores the machine has.
    spec.envs = vec![("TOKIO_WORKER_THREADS".to_owned(), "8".to_owned())];
    let cluster = Cluster::up(&spec).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let (load, mut writers) = (Arc::new(Load::default()), JoinSet::new());
    for _ in 0..WRITERS {
        let writer = Writer {
            // With no entries to write, this only creates a key.
            key: sdk::write_log_entries(&kms, 0).await,
            ..Writer::default()
        };
        writers.spawn(writer.run(kms.clone(), load.clone()));
    }
    let mut soak = Soak { cluster, load, writers };
    for round in 0..ROUNDS {
        soak.round(round).await;
        let acknowledged = soak.load.acknowledged.load(Ordering::Relaxed);
        eprintln!("round {round}: {acknowledged} writes acknowledged");
    }
    soak.load.stop.store(true, Ordering::Relaxed);
    let writers = soak.writers.join_all().await;
    // After a restart, the state comes from the snapshots and logs on disk.
    soak.cluster.wait_for_agreement().await;
    soak.cluster.stop().await;
    soak.cluster.start().await;
    soak.cluster.wait_for_agreement().await;
    let kms = sdk::client(soak.cluster.endpoint(), FIRST_REGION, "test");
    for writer in &writers {
        writer.check(&kms).await;
    }
}
