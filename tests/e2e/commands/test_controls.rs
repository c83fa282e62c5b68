//! Tests the clock, resets, snapshots and the mock HSM against each other.

use std::collections::BTreeSet;

use keyrum_tests::Dev;

use super::*;
use crate::audit::trail::{read_records, string_field};

async fn start_ephemeral() -> (Dev, Operator) {
    let dev = Dev::start(&["--ephemeral", "--nodes", "1"]).await;
    let operator = Operator::of(&dev.ready);
    (dev, operator)
}

impl Operator {
    /// Creates a key that rotates every 90 days, and cuts the link that an advance then waits for at the first rotation.
    async fn prepare_stalling_advance(&self) {
        let key = self.replicated_key(US, EU).await;
        self.call(US, "EnableKeyRotation", json!({ "KeyId": key, "RotationPeriodInDays": 90 })).await;
        self.run("test settle").await;
        self.run("fault cut us-east-1 eu-west-1").await;
    }

    async fn wait_for_first_step(&self) {
        wait::until_true("the first step", wait::LONG, async || self.days_ahead(US).await > 0).await;
    }

    /// Creates a key store on the mock HSM, starts to connect it, and returns a request that names it.
    async fn connect_hsm(&self) -> Value {
        let request = json!({
            "CustomKeyStoreName": "hsm", "KeyStorePassword": "kmsPswd", "CloudHsmClusterId": "cluster-keyrumstandin",
            "TrustAnchorCertificate": include_str!("../../../crates/lab/src/workload/kinds/anchor.pem"),
        });
        let store = self.call(US, "CreateCustomKeyStore", request).await;
        self.call(US, "ConnectCustomKeyStore", store.clone()).await;
        store
    }

    async fn key_state(&self, region: &str, key: &Value) -> Value {
        self.call(region, "DescribeKey", json!({ "KeyId": key })).await["KeyMetadata"]["KeyState"].clone()
    }

    /// Creates a key with a fixed ID, once its store is connected.
    async fn create_hsm_key(&self, store: &Value) -> Value {
        self.run("test settle").await;
        let request = json!({
            "Origin": "AWS_CLOUDHSM", "CustomKeyStoreId": store["CustomKeyStoreId"],
            "Tags": [{ "TagKey": "_custom_id_", "TagValue": "1234abcd-12ab-34cd-56ef-1234567890ab" }],
        });
        self.create_key(US, request).await
    }
}

/// Catches an advance that continues after a reset, and a reset that waits for the whole advance.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_cancels_a_clock_advance() {
    let (_dev, operator) = start_ephemeral().await;
    operator.prepare_stalling_advance().await;

    tokio::join!(operator.assert_fails("clock advance 4000d", "canceled"), async {
        operator.wait_for_first_step().await;
        operator.run("test reset").await;
    });
    assert_eq!((operator.days_ahead(US).await, operator.days_ahead(EU).await), (0, 0));
}

/// Catches a rotation that waits for a node in one Region, and rotates the next Region after a reset.
#[tokio::test(flavor = "multi_thread")]
async fn a_reset_ends_a_waiting_rotation() {
    let (_cluster, operator) = start(&[(US, 1), (EU, 3)]).await;
    operator.run("fault kill eu-west-1/follower").await;

    let reset = async {
        let is_announced = async || operator.json("domain-key status").await[EU].to_string().contains("announced");
        wait::until_true("the new version", wait::LONG, is_announced).await;
        operator.run("test reset").await;
    };
    tokio::join!(operator.assert_fails("domain-key rotate", "has discarded version 2"), reset);
    assert_eq!(operator.active_version(US).await, 1);
}

/// Catches a Region that starts during an advance, and keeps the time of one of its steps.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_starts_during_an_advance_gets_its_time() {
    let (_dev, operator) = start_ephemeral().await;
    operator.prepare_stalling_advance().await;

    tokio::join!(operator.run("clock advance 100d"), async {
        operator.wait_for_first_step().await;
        operator.create_key("ca-central-1", json!({})).await;
        operator.run("fault heal").await;
    });
    assert_eq!(operator.days_ahead("ca-central-1").await, 100);
}

/// Catches a `clock level` that repeats an advance which the restarted nodes have not applied again yet.
#[tokio::test(flavor = "multi_thread")]
async fn leveling_during_an_election_repeats_no_advance() {
    let extra_config = "election_timeout = '2s'".to_owned();
    let cluster =
        Cluster::up(&ClusterSpec { regions: vec![(US, 3), (EU, 1)], extra_config, ..ClusterSpec::one_region(1) }).await;
    let operator = Operator::of(cluster.ready());
    operator.run("clock advance 4d").await;
    for node in 1..=3 {
        operator.run(&format!("fault kill {US}/{node}")).await;
    }

    operator.run("fault heal").await;
    operator.run("clock level").await;
    assert_eq!(operator.days_ahead(US).await, 4);
}

/// Catches a `clock level` that repeats the uncommitted step of an interrupted command.
#[tokio::test(flavor = "multi_thread")]
async fn leveling_waits_for_the_step_of_an_interrupted_command() {
    let (cluster, operator) = start(&[(US, 1), (EU, 1)]).await;
    operator.run("fault slow-disk 1500ms eu-west-1/1").await;
    let mut advance = operator.command("clock advance 5d").stderr(Stdio::null()).spawn().unwrap();
    let is_half_done = async || cluster.status().await.iter().any(|node| node.number("clock_offset_ms") > 0);
    wait::until_true("the step of the fast Region", wait::LONG, is_half_done).await;
    advance.kill().unwrap();
    advance.wait().unwrap();

    operator.run("clock level").await;
    assert_eq!(operator.days_ahead(EU).await, 5);
}

/// Catches an HSM key that outlives a reset, a restored store with another password than its HSM, and a `settle` that
/// returns before a deleted key has left the HSM.
#[tokio::test(flavor = "multi_thread")]
async fn the_mock_hsm_follows_the_log() {
    let (_dev, operator) = start_ephemeral().await;
    operator.create_hsm_key(&operator.connect_hsm().await).await;
    operator.run("test reset").await;

    operator.run("fault store-slow 400ms").await;
    let store = operator.connect_hsm().await;
    operator.run("fault heal").await;
    let snapshot = operator.json("test snapshot").await;
    operator.run(&format!("test restore {}", snapshot["snapshot"].as_str().unwrap())).await;
    let key = operator.create_hsm_key(&store).await;

    operator.schedule_deletion(US, &key).await;
    operator.run("clock advance 8d").await;
    operator.run("test settle").await;
    assert_eq!(std::fs::read_dir(operator.data.join("key-stores/cluster/keys")).unwrap().count(), 0);
}

/// Catches a reset, a snapshot or a restore that fails as busy instead of waiting for its turn.
#[tokio::test(flavor = "multi_thread")]
async fn resets_and_snapshots_take_turns() {
    let (_cluster, operator) = start(&[(US, 1)]).await;
    let restore = format!("test restore {}", operator.run("test snapshot").await.trim());

    let lines = ["test reset", "test snapshot", &restore, "test reset"];
    futures_util::future::join_all(lines.map(|line| operator.run(line))).await;
}

/// Catches an audit trail that omits or repeats writes after a reset or a restore, or reuses their event IDs. Also
/// catches a `settle` that returns before the records are written.
#[tokio::test(flavor = "multi_thread")]
async fn the_audit_trail_continues_after_a_reset_and_a_restore() {
    let audit = tempfile::tempdir().unwrap();
    let dev = Dev::start(&["--ephemeral", "--regions", US, "--audit", audit.path().to_str().unwrap()]).await;
    let operator = Operator::of(&dev.ready);
    let mut keys = vec![operator.create_key(US, json!({})).await];
    let restore = format!("test restore {}", operator.run("test snapshot").await.trim());

    for line in [&restore, &restore, "test reset", "test snapshot", "test reset", &restore] {
        operator.run(line).await;
        for _ in 0..3 {
            keys.push(operator.create_key(US, json!({})).await);
        }
        operator.run("test settle").await;

        let records = read_records(audit.path());
        let created = records.iter().filter(|record| record["eventName"] == "CreateKey");
        assert_eq!(created.count(), keys.len(), "after {line}");
        let ids = BTreeSet::from_iter(records.iter().map(|record| string_field(record, "eventID")));
        assert_eq!(ids.len(), records.len(), "after {line}");
    }
}

/// Catches a node that joins after a reset, and reuses the event IDs of the writes before that reset.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_joins_after_a_reset_repeats_no_event_id() {
    let audit = tempfile::tempdir().unwrap();
    let directory = audit.path().to_str().unwrap();
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--regions", US, "--audit", directory]).await;
    let operator = Operator::of(&dev.ready);
    for _ in 0..30 {
        operator.create_key(US, json!({})).await;
    }

    operator.run("test reset").await;
    operator.run("cluster add us-east-1/2").await;
    let nodes = operator.json("cluster status").await;
    let added = Operator { endpoint: nodes[1]["api"].as_str().unwrap().to_owned(), ..Operator::of(&dev.ready) };
    added.create_key(US, json!({})).await;
    operator.run("test settle").await;

    let records = read_records(audit.path());
    let ids = BTreeSet::from_iter(records.iter().map(|record| string_field(record, "eventID")));
    assert_eq!((records.len(), ids.len()), (31, 31));
}

/// Catches a use of a key that stays in a node's memory after `settle` or a clock advance, so that a guard on
/// `kms:TrailingDaysWithoutKeyUsage` misses it. Also catches a write for uses although none is pending.
#[tokio::test(flavor = "multi_thread")]
async fn settling_and_advancing_commit_the_uses_of_every_node() {
    let dev = Dev::start(&["--ephemeral", "--regions", US]).await;
    let operator = Operator::of(&dev.ready);
    let policy = json!({ "Version": "2012-10-17", "Statement": [
        { "Effect": "Allow", "Principal": "*", "Action": "kms:*", "Resource": "*" },
        { "Effect": "Deny", "Principal": "*", "Action": "kms:DisableKey", "Resource": "*",
          "Condition": { "NumericLessThan": { "kms:TrailingDaysWithoutKeyUsage": "30" } } },
    ] });
    let key = operator.create_key(US, json!({ "Policy": policy.to_string() })).await;
    let disable = async || operator.try_call(US, "DisableKey", &json!({ "KeyId": key })).await.text();

    for node in dev.ready.nodes() {
        let at_node = Operator { endpoint: node.api.clone(), ..Operator::of(&dev.ready) };
        for line in ["test settle", "clock advance 1d"] {
            operator.run("clock advance 90d").await;
            at_node.encrypt(US, &key).await;
            operator.run(line).await;
            assert!(disable().await.contains("AccessDeniedException"), "after {line}");
        }
    }

    let last_index = async || {
        operator.run("test settle").await;
        let nodes = operator.json("cluster status").await;
        nodes[0]["status"]["applied"].as_u64().unwrap()
    };
    let before = last_index().await;
    operator.run("clock advance 90d").await;
    assert_eq!(last_index().await, before + 1);
    assert!(!disable().await.contains("Exception"));
}

/// Catches a propagation delay that ignores a clock advance on any node.
#[tokio::test(flavor = "multi_thread")]
async fn a_clock_advance_ends_the_propagation_delay() {
    let dev = Dev::start(&["--ephemeral", "--regions", US, "--propagation-delay", "5m"]).await;
    let operator = Operator::of(&dev.ready);
    let key = operator.create_key(US, json!({})).await;

    operator.run("clock advance 5m").await;
    for node in dev.ready.nodes() {
        let at_node = Operator { endpoint: node.api.clone(), ..Operator::of(&dev.ready) };
        assert_eq!(at_node.key_state(US, &key).await, "Enabled");
    }
}

/// Catches a transient state that ignores a clock advance or ends after a shorter one, and a long advance that ends only
/// the first of several consecutive delays.
#[tokio::test(flavor = "multi_thread")]
async fn a_clock_advance_counts_toward_transient_states() {
    let regions = format!("{US},{EU}");
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--regions", &regions, "--hold-transient", "5m"]).await;
    let operator = Operator::of(&dev.ready);
    let key = operator.create_key(US, json!({ "MultiRegion": true })).await;
    operator.call(US, "ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": EU })).await;
    let store = operator.connect_hsm().await;

    for (by, key_state, store_state) in [("2m", "Creating", "CONNECTING"), ("4m", "Enabled", "CONNECTED")] {
        operator.run(&format!("clock advance {by}")).await;
        assert_eq!(operator.key_state(EU, &key).await, key_state);
        let stores = operator.call(US, "DescribeCustomKeyStores", store.clone()).await;
        assert_eq!(stores["CustomKeyStores"][0]["ConnectionState"], store_state);
    }

    operator.call(US, "UpdatePrimaryRegion", json!({ "KeyId": key, "PrimaryRegion": EU })).await;
    for (by, expected) in [("1m", "Updating"), ("1d", "Enabled")] {
        operator.run(&format!("clock advance {by}")).await;
        for region in [US, EU] {
            assert_eq!(operator.key_state(region, &key).await, expected, "{region} after {by}");
        }
    }
}

/// Catches a request quota that stays exhausted after a clock advance.
#[tokio::test(flavor = "multi_thread")]
async fn a_clock_advance_renews_request_quotas() {
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--request-quotas=0.0001"]).await;
    let operator = Operator::of(&dev.ready);
    let advance =
        RawRequest { body: br#"{"by_ms":1000}"#.to_vec(), ..RawRequest::keyrum_route("POST", "clock/advance") };

    // The quota is one request per second, and these rounds take less than a second each.
    for _ in 0..5 {
        operator.create_key(US, json!({})).await;
        assert_eq!(advance.send(&operator.endpoint).await.unwrap().status, 200);
    }
}
