//! Tests the clock, resets, snapshots and the mock HSM against each other.

use keyrum_tests::Dev;

use super::*;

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
            "TrustAnchorCertificate": "-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----",
        });
        let store = self.call(US, "CreateCustomKeyStore", request).await;
        self.call(US, "ConnectCustomKeyStore", store.clone()).await;
        store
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
