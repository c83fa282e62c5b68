//! Tests adding a Region to a running cluster.

use std::assert_matches;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyrum_runtime::spawn;
use keyrum_tests::sdk::{SdkFailure, assert_api_error, classify_error};
use keyrum_tests::{Cluster, ClusterSpec, Dev, NodeReport, keyrum, sdk, wait};
use rustix::process::Signal;

use crate::regions::clients::{REGIONS, RegionClients, advance_clocks};

fn two_regions(nodes_per_region: u64) -> ClusterSpec {
    ClusterSpec {
        regions: vec![(REGIONS[0], nodes_per_region), (REGIONS[1], nodes_per_region)],
        ..ClusterSpec::one_region(nodes_per_region)
    }
}

/// Returns whether a node's status lists a message channel to `region`.
fn has_channel_to(line: &NodeReport, region: &str) -> bool {
    let channels = line.field("channels").as_array().cloned();
    let mut channels = channels.unwrap_or_default().into_iter();
    channels.any(|channel| channel["to"] == region)
}

/// Waits until every node's status lists a message channel to each other Region.
async fn wait_for_all_channels(cluster: &Cluster, regions: &[&str]) {
    wait::until_true("channels from every node to every other Region", wait::LONG, async || {
        cluster.status().await.iter().all(|line| {
            let mut others = regions.iter().filter(|r| !line.node.starts_with(**r));
            others.all(|region| has_channel_to(line, region))
        })
    })
    .await;
}

/// Catches a new Region that cannot be reached by requests, by ReplicateKey on any other node, or by
/// UpdatePrimaryRegion. Also catches an addition that fails requests or restarts nodes in the other Regions, and nodes
/// that were paused or killed meanwhile and never learn of the Region.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_joins_under_load() {
    let cluster = Cluster::up(&two_regions(3)).await;
    let clients = Arc::new(RegionClients::new(cluster.endpoint(), "joins"));
    let [east, ireland, west] = REGIONS;
    let key = clients.create_primary().await;
    clients.replicate(&key, east, ireland).await;
    clients.wait_for_family(&key, east, &[east, ireland]).await;
    assert_api_error(
        clients.kms(west).list_keys().send().await,
        "InvalidSignatureException",
        "Credential should be scoped to a valid region. ",
    );
    // One node is paused and one is killed, so that they miss the addition.
    let before = cluster.status().await;
    let paused = before.iter().find(|line| {
        let is_follower = line.field("role") == "follower";
        is_follower && line.node.starts_with(east)
    });
    let paused = paused.expect("the first Region has a follower").node.clone();
    let killed = format!("{ireland}/3");
    cluster.fault(&["pause", &paused]).await;
    cluster.fault(&["kill", &killed]).await;
    // On a busy machine, the paused node may have become the leader in the meantime. Writes then fail until another
    // node takes over.
    wait::until_true("a leader that is not paused", wait::LONG, async || {
        let call = clients.kms(east).update_key_description().key_id(&key);
        call.description("before").send().await.is_ok()
    })
    .await;

    // Add the Region under a background load in which no request may fail.
    let done = Arc::new(AtomicBool::new(false));
    let load = {
        let (clients, key, done) = (clients.clone(), key.clone(), done.clone());
        spawn(async move {
            let mut rounds = 0;
            while !done.load(Ordering::SeqCst) {
                clients.assert_interoperable(&key, &[east, ireland]).await;
                let call = clients.kms(east).update_key_description().key_id(&key);
                let call = call.description(rounds.to_string());
                call.send().await.expect("UpdateKeyDescription succeeds");
                rounds += 1;
            }
            rounds
        })
    };
    let output = cluster.command(&["add-region", west]).await;
    let printed = String::from_utf8(output.stdout).unwrap();
    for part in [format!("{west} has joined with 3 nodes"), format!("{paused} (paused)"), format!("{killed} (killed)")]
    {
        assert!(printed.contains(&part), "{part:?} is not in: {printed}");
    }
    // Every running node knows the new Region as soon as the command returns, without having to discover it.
    let status = cluster.status().await;
    for line in status.iter().filter(|line| line.status.is_some()) {
        assert!(line.node.starts_with(west) || has_channel_to(line, west), "{line:?}");
        let previous = before.iter().find(|previous| previous.node == line.node);
        assert!(previous.is_none_or(|previous| previous.pid == line.pid));
    }
    assert_eq!(status.len(), 9);
    // The new Region serves requests, receives a replica, and can become the primary's Region.
    clients.kms(west).list_keys().send().await.unwrap();
    clients.replicate(&key, east, west).await;
    clients.wait_for_family(&key, east, &REGIONS).await;
    clients.assert_interoperable(&key, &REGIONS).await;
    let call = clients.kms(east).update_primary_region().key_id(&key);
    call.primary_region(west).send().await.unwrap();
    clients.wait_for_family(&key, west, &REGIONS).await;

    // The two nodes learn of the Region once they are back.
    cluster.command(&["resume", &paused]).await;
    cluster.command(&["restart", &killed]).await;
    wait_for_all_channels(&cluster, &REGIONS).await;
    // Replicate a key to the new Region through each node of the first Region.
    let ready = std::fs::read(cluster.dir().join("ready.json")).unwrap();
    let ready: keyrum_tests::ReadyFile = serde_json::from_slice(&ready).unwrap();
    assert_eq!(ready.regions[west].nodes.len(), 3);
    let account = sdk::account_of("joins");
    for node in &ready.regions[east].nodes {
        let key = clients.create_primary().await;
        let call = sdk::client(&node.api, east, &account).replicate_key();
        let call = call.key_id(&key).replica_region(west);
        call.send().await.unwrap();
        clients.wait_for_family(&key, east, &[east, west]).await;
        clients.assert_interoperable(&key, &[east, west]).await;
    }
    done.store(true, Ordering::SeqCst);
    assert!(load.await.expect("no call failed") > 0);
    cluster.wait_for_agreement().await;
}

/// A node that runs without the supervisor, and is killed on drop.
struct StandaloneNode(Child);

impl Drop for StandaloneNode {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Catches a node that was not notified of a new Region, and that rejects replication to it or never delivers its
/// messages to it.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_not_notified_discovers_the_region() {
    let cluster = Cluster::up(&two_regions(1)).await;
    let [east, ireland, west] = REGIONS;
    let clients = RegionClients::new(cluster.endpoint(), "finds-out");
    let key = clients.create_primary().await;
    clients.replicate(&key, east, ireland).await;
    clients.wait_for_family(&key, east, &[east, ireland]).await;
    let call = clients.kms(east).update_primary_region().key_id(&key);
    call.primary_region(ireland).send().await.unwrap();
    clients.wait_for_family(&key, ireland, &[east, ireland]).await;
    // Run the first Region's node outside the supervisor, which regards it as killed and so does not notify it.
    cluster.fault(&["kill", &format!("{east}/1")]).await;
    let mut command = cluster.keyrum("node", &["--region", east, "--node", "1"]);
    let command = command.arg("--config").arg(cluster.config());
    let _node = StandaloneNode(command.stdout(Stdio::null()).spawn().unwrap());
    wait::until_true("a response of the standalone node", wait::LONG, async || {
        clients.try_describe(east, &key).await.is_some()
    })
    .await;

    let add = async |region: &str| {
        let args = ["add-region", region, "--nodes", "1"];
        let output = cluster.command(&args).await;
        let printed = String::from_utf8(output.stdout).unwrap();
        assert!(printed.contains(&format!("{east}/1 (killed)")), "{printed}");
    };
    add(west).await;
    clients.replicate(&key, ireland, west).await;
    clients.wait_for_family(&key, ireland, &REGIONS).await;
    // As the primary's Region, the standalone node now has messages for the new Region.
    let call = clients.kms(ireland).update_primary_region().key_id(&key);
    call.primary_region(east).send().await.unwrap();
    clients.wait_for_family(&key, east, &REGIONS).await;
    clients.assert_interoperable(&key, &REGIONS).await;

    // The node also accepts ReplicateKey for a Region that it does not know yet.
    add("ap-south-1").await;
    clients.replicate(&key, east, "ap-south-1").await;
    let account = sdk::account_of("finds-out");
    let new_region_kms = sdk::client(cluster.endpoint(), "ap-south-1", &account);
    wait::until_true("replica", wait::LONG, async || {
        let described = new_region_kms.describe_key().key_id(&key).send().await;
        described.is_ok_and(|described| described.key_metadata.is_some_and(|key| key.enabled()))
    })
    .await;
}

/// Catches a crash during `add-region` that leaves the cluster unusable, or leaves a Region that neither exists nor can
/// be added again. Also catches a later start that forgets the Region or rejects the original topology file.
#[tokio::test(flavor = "multi_thread")]
async fn a_crash_leaves_a_whole_region_or_none() {
    let [east, _, west] = REGIONS;
    // Each round kills the supervisor as soon as one of these files appears. A last round kills it after the bootstrap.
    let crash_points = [
        format!("{west}/domain.key"),
        format!("certs/{west}-node-1.pem"),
        format!("{west}/node-1/output"),
        format!("{west}/node-1/started"),
        format!("{west}/node-1/store/mark"),
    ];
    let read_cluster_json = |cluster: &Cluster| -> serde_json::Value {
        let text = std::fs::read(cluster.data().join("cluster.json")).unwrap();
        serde_json::from_slice(&text).unwrap()
    };
    let joined = |cluster: &Cluster| read_cluster_json(cluster)["regions"].as_array().unwrap().len() == 3;
    for crash_point in crash_points.iter().map(Some).chain([None]) {
        let mut cluster = Cluster::up(&two_regions(1)).await;
        let mut adding = cluster.keyrum("cluster", &["add-region", west]);
        let adding = adding.stderr(Stdio::null());
        let mut adding = adding.arg("--nodes").arg("1").spawn().unwrap();
        let path = crash_point.map(|crash_point| cluster.data().join(crash_point));
        wait::until_true("the crash point", wait::LONG, async || match &path {
            Some(path) => path.exists(),
            // The Region is bootstrapped, but the other Regions may not know it yet.
            None => read_cluster_json(&cluster)["regions"][2]["founded"] == true,
        })
        .await;
        cluster.signal(Signal::KILL);
        cluster.wait_for_exit(wait::SHORT).await;
        adding.wait().unwrap();
        // Restart while the old nodes may still be exiting.
        cluster.start().await;
        let has_region = cluster.ready().regions.contains_key(west);
        assert_eq!(has_region, joined(&cluster), "{crash_point:?}");
        // Rerunning the command finishes the addition, wherever the crash happened.
        cluster.command(&["add-region", west, "--nodes", "1"]).await;
        wait_for_all_channels(&cluster, &REGIONS).await;
        let clients = RegionClients::new(cluster.endpoint(), "crash");
        let key = clients.create_primary().await;
        clients.replicate(&key, east, west).await;
        clients.wait_for_family(&key, east, &[east, west]).await;
        let ciphertext = clients.encrypt(west, &key, "kept").await;

        cluster.stop().await;
        cluster.start().await;
        let clients = RegionClients::new(cluster.endpoint(), "crash");
        assert_eq!(clients.decrypt(west, &ciphertext).await, "kept", "{crash_point:?}");
    }
}

/// Catches an impossible `add-region` that is not rejected with a helpful error, or that fails and leaves something
/// behind.
#[tokio::test(flavor = "multi_thread")]
async fn impossible_additions_are_rejected() {
    let mut cluster = Cluster::up(&two_regions(1)).await;
    let [east, ireland, west] = REGIONS;
    let read_cluster_json = |cluster: &Cluster| std::fs::read(cluster.data().join("cluster.json")).unwrap();
    let before = read_cluster_json(&cluster);
    let assert_rejected = async |cluster: &Cluster, args: &[&str], parts: &[&str]| {
        let output = cluster.try_command(args).await;
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{args:?}: {output:?}");
        for part in parts {
            assert!(printed.contains(part), "{part:?} is not in: {printed}");
        }
    };
    // Each case has the arguments, and the texts that the error must contain.
    for (args, parts) in [
        (vec!["add-region", ireland], vec!["nothing was changed", ireland]),
        (vec!["add-region", "nowhere"], vec!["nowhere", "Region"]),
        (vec!["add-region", west, "--nodes", "0"], vec!["1..=9"]),
        (vec!["add-region", west, "--nodes", "10"], vec!["1..=9"]),
    ] {
        assert_rejected(&cluster, &args, &parts).await;
    }
    // If the new Region's node cannot start, the addition is rolled back completely.
    let certificate = cluster.data().join(format!("certs/{west}-node-1.pem"));
    let secret = certificate.with_extension("key");
    for file in [&certificate, &secret] {
        std::fs::write(file, "nonsense").unwrap();
    }
    let args = ["add-region", west, "--nodes", "1"];
    assert_rejected(&cluster, &args, &[&format!("{west}/1 exited")]).await;
    assert_eq!(read_cluster_json(&cluster), before);
    assert!(!cluster.data().join(west).exists());
    let lines = cluster.status().await;
    assert!(lines.len() == 2 && !lines.iter().any(|line| has_channel_to(line, west)));
    let clients = RegionClients::new(cluster.endpoint(), "refused");
    let key = clients.create_primary().await;
    let call = clients.kms(east).replicate_key().key_id(&key);
    let error = call.replica_region(west).send().await.unwrap_err();
    assert_matches!(classify_error(error), SdkFailure::Service(code, _) if code == "ValidationException");
    for file in [&certificate, &secret] {
        std::fs::remove_file(file).unwrap();
    }
    // Existing node data that `cluster.json` does not list must not be overwritten.
    let node = cluster.data().join(west).join("node-1");
    std::fs::create_dir_all(&node).unwrap();
    std::fs::write(node.join("started"), "").unwrap();
    assert_rejected(&cluster, &args, &["cluster.json", "move that directory elsewhere and keep it"]).await;
    assert!(node.join("started").exists());
    std::fs::remove_dir_all(cluster.data().join(west)).unwrap();

    // A Region of another AWS partition can join, but keys cannot be replicated to it.
    cluster.command(&["add-region", "cn-north-1", "--nodes", "1"]).await;
    let china = sdk::client(cluster.endpoint(), "cn-north-1", "test");
    china.create_key().send().await.unwrap();
    let call = clients.kms(east).replicate_key().key_id(&key);
    let error = call.replica_region("cn-north-1").send().await.unwrap_err();
    assert_matches!(classify_error(error), SdkFailure::Service(code, _) if code == "ValidationException");
    cluster.command(&args).await;
    clients.replicate(&key, east, west).await;
    clients.wait_for_family(&key, east, &[east, west]).await;

    cluster.stop().await;
    assert_rejected(&cluster, &["add-region", "ap-south-1"], &["no cluster is running"]).await;
    // A topology file that lists an additional Region also adds that Region.
    let mut extended_spec = two_regions(1);
    extended_spec.regions.push(("ap-south-1", 1));
    cluster.set_spec(&extended_spec);
    cluster.start().await;
    assert_eq!(cluster.ready().regions.len(), 5);
    cluster.stop().await;
    // The original topology file still starts all five Regions.
    cluster.set_spec(&two_regions(1));
    cluster.start().await;
    assert_eq!(cluster.ready().regions.len(), 5);
}

/// Catches a `keyrum dev` that rejects an additional Region, or whose new Region is unknown to the others or has a
/// different time. Also catches a `keyrum dev` that starts without one of its existing Regions, or that requires the
/// default Regions when none are named.
#[tokio::test(flavor = "multi_thread")]
async fn dev_accepts_an_additional_region() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().display().to_string();
    let [east, ireland, west] = REGIONS;
    let two_region_names = format!("{east},{ireland}");
    let three_region_names = REGIONS.join(",");
    let args = |regions: &str| {
        let args = ["--nodes", "1", "--data", &data, "--regions", regions];
        args.map(str::to_owned)
    };
    let start = async |regions: &str| {
        let args = args(regions);
        Dev::start(&args.each_ref().map(String::as_str)).await
    };
    let dev = start(&two_region_names).await;
    let clients = RegionClients::new(&dev.ready.endpoint, "dev-joins");
    let key = clients.create_primary().await;
    clients.replicate(&key, east, ireland).await;
    clients.wait_for_family(&key, east, &[east, ireland]).await;
    let ciphertext = clients.encrypt(east, &key, "old").await;
    advance_clocks(&dev, "40d");
    drop(dev);

    // Restart with a third Region, which must adopt the advanced clock.
    let dev = start(&three_region_names).await;
    let clients = RegionClients::new(&dev.ready.endpoint, "dev-joins");
    clients.replicate(&key, east, west).await;
    clients.wait_for_family(&key, east, &REGIONS).await;
    assert_eq!(clients.decrypt(west, &ciphertext).await, "old");
    let [one, other] = [east, west].map(|region| clients.kms(region).create_key().send());
    let creation_seconds = |response: aws_sdk_kms::operation::create_key::CreateKeyOutput| {
        let metadata = response.key_metadata.unwrap();
        metadata.creation_date.unwrap().secs()
    };
    let skew = creation_seconds(one.await.unwrap()) - creation_seconds(other.await.unwrap());
    assert!(skew.abs() < 3600, "the Regions' clocks differ by {skew} s");
    drop(dev);
    // A start that omits an existing Region is rejected.
    let mut command = vec!["dev", "--port", "0"];
    let fewer = args(&two_region_names);
    command.extend(fewer.iter().map(String::as_str));
    let output = keyrum_command(&command);
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && printed.contains(west), "{printed}");

    // Without `--regions`, `keyrum dev` starts the Regions in the data directory.
    let dev = Dev::start(&["--nodes", "1", "--data", &data]).await;
    let clients = RegionClients::new(&dev.ready.endpoint, "dev-joins");
    assert_eq!(clients.decrypt(west, &ciphertext).await, "old");
}

fn keyrum_command(args: &[&str]) -> std::process::Output {
    let mut command = std::process::Command::new(keyrum());
    command.args(args).output().expect("keyrum can be started")
}
