//! Tests the conditions under which a cluster or a node refuses to start, and the error messages that it prints.

use std::net::Ipv4Addr;
use std::process::{Command, Output};

use keyrum_runtime::World;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, Dev, keyrum, wait};
use serde_json::json;

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

/// Runs `keyrum dev` until it exits.
fn run_dev(arguments: &[&str]) -> Output {
    Command::new(keyrum()).arg("dev").args(arguments).output().unwrap()
}

/// Catches a data directory that is accepted for a topology with other Regions or nodes.
#[tokio::test(flavor = "multi_thread")]
async fn data_of_another_topology_is_rejected() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let dir = cluster.data().display().to_string();
    cluster.stop().await;
    let extra_region =
        ClusterSpec { regions: vec![(SECOND_REGION, 3), (FIRST_REGION, 3)], ..ClusterSpec::one_region(3) };
    let other_region = ClusterSpec { regions: vec![(SECOND_REGION, 3)], ..ClusterSpec::one_region(3) };
    for spec in [extra_region, other_region, ClusterSpec::one_region(1)] {
        cluster.set_spec(&spec);
        let error = cluster.try_start().await.unwrap_err();
        assert_contains(&error, &[&dir, "us-east-1", "--data"]);
    }
    let output = run_dev(&["--port", "0", "--regions", SECOND_REGION, "--data", &dir]);
    assert!(!output.status.success());
    assert_contains(&String::from_utf8_lossy(&output.stderr), &[&dir, "us-east-1", SECOND_REGION, "--data"]);
    cluster.set_spec(&ClusterSpec::one_region(3));
    cluster.start().await;
}

/// Catches two clusters that run on the same data directory.
#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_in_use_is_rejected() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let dir = cluster.data().display().to_string();
    let output = run_dev(&["--port", "0", "--regions", FIRST_REGION, "--nodes", "1", "--data", &dir]);
    assert!(!output.status.success());
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_contains(&error, &[&dir, "in use", "--data", &cluster.pid().to_string()]);
}

/// Catches an error about a port in use that does not name the port, or the option that changes it.
#[tokio::test(flavor = "multi_thread")]
async fn a_port_in_use_is_named() {
    let listener = World::real().network.listen("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    assert_eq!(listener.local_addr().unwrap().ip(), Ipv4Addr::LOCALHOST);
    let output = run_dev(&["--ephemeral", "--port", &port.to_string()]);
    assert!(!output.status.success());
    assert_contains(&String::from_utf8_lossy(&output.stderr), &[&port.to_string(), "--port"]);

    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let port_and_data = ["--port", &port.to_string(), "--data", data.to_str().unwrap()];
    assert!(!run_dev(&port_and_data).status.success());
    assert!(!data.exists(), "a failed start left a data directory behind");
    let config = dir.path().join("taken.toml");
    let region = "[[region]]\nname = \"us-east-1\"\n";
    // The same holds for `cluster up`, with the port as the endpoint's port and as a node's peer port.
    for (text, option) in [
        (format!("port = {port}\ncredentials = \"any\"\n{region}nodes = [{{ id = 1 }}]\n"), "port"),
        (format!("port = 0\ncredentials = \"any\"\n{region}nodes = [{{ id = 1, peer = {port} }}]\n"), "topology file"),
    ] {
        std::fs::write(&config, text).unwrap();
        let mut command = Command::new(keyrum());
        command.args(["cluster", "up", "--config"]).arg(&config);
        let output = command.arg("--data").arg(dir.path().join("data")).output().unwrap();
        assert!(!output.status.success());
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_contains(&error, &[&port.to_string(), option]);
        assert!(!data.exists(), "a failed start left a data directory behind");
    }
}

/// Catches a node that starts without the domain key that its keys are sealed under, generates a new one, or does not
/// report the problem.
#[tokio::test(flavor = "multi_thread")]
async fn a_domain_key_is_never_replaced() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let key = kms.create_key().send().await.unwrap().key_metadata.unwrap();
    let blob = kms.encrypt().key_id(key.key_id()).plaintext(b"secret".to_vec().into());
    let blob = blob.send().await.unwrap().ciphertext_blob.unwrap();
    cluster.stop().await;
    let file = cluster.data().join(FIRST_REGION).join("domain.key");
    let name = file.display().to_string();
    let original = std::fs::read(&file).unwrap();

    std::fs::remove_file(&file).unwrap();
    let error = cluster.try_start().await.unwrap_err();
    assert_contains(&error, &["domain key", &name, "missing"]);
    assert!(!file.exists(), "the file was recreated");

    let mut other = Cluster::up(&ClusterSpec::one_region(1)).await;
    let wrong = std::fs::read(other.data().join(FIRST_REGION).join("domain.key")).unwrap();
    other.stop().await;
    let write_key_file = |bytes: &[u8], mode: u32| {
        use std::os::unix::fs::PermissionsExt;
        std::fs::write(&file, bytes).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    // Another cluster's key, a truncated file, and a file that other users can read are all rejected.
    write_key_file(&wrong, 0o600);
    let error = cluster.try_start().await.unwrap_err();
    assert_contains(&error, &[&name]);
    write_key_file(&original[..original.len() / 2], 0o600);
    let error = cluster.try_start().await.unwrap_err();
    assert_contains(&error, &[&name]);
    write_key_file(&original, 0o644);
    let error = cluster.try_start().await.unwrap_err();
    assert_contains(&error, &[&name, "600"]);

    write_key_file(&original, 0o600);
    cluster.start().await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let decrypted = kms.decrypt().ciphertext_blob(blob).send().await.unwrap();
    assert_eq!(decrypted.plaintext().unwrap().as_ref(), b"secret");
}

/// Catches a new node that joins with a different domain key than its Region's. It would accept requests but could not
/// unseal any key.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_needs_its_regions_domain_key() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let key = kms.create_key().send().await.unwrap().key_metadata.unwrap();
    let encrypt = kms.encrypt().key_id(key.key_id());
    let encrypt = encrypt.plaintext(b"secret".to_vec().into());
    let blob = encrypt.send().await.unwrap().ciphertext_blob.unwrap();
    let file = cluster.data().join(FIRST_REGION).join("domain.key");
    let original = std::fs::read(&file).unwrap();
    let other = Cluster::up(&ClusterSpec::one_region(1)).await;
    std::fs::copy(other.data().join(FIRST_REGION).join("domain.key"), &file).unwrap();

    let rejection = cluster.try_command(&["add", "us-east-1/4"]).await;
    assert!(!rejection.status.success(), "{rejection:?}");
    let error = String::from_utf8_lossy(&rejection.stderr).into_owned();
    assert_contains(&error, &[&file.display().to_string(), "wrong domain key"]);
    for report in cluster.wait_for_agreement().await {
        assert_eq!(report.field("voters"), &json!([1, 2, 3]), "{report:?}");
        assert_eq!(report.field("learners"), &json!([]), "{report:?}");
    }

    std::fs::write(&file, original).unwrap();
    cluster.command(&["add", "us-east-1/5"]).await;
    let reports = cluster.wait_for_agreement().await;
    let new = reports.iter().find(|report| report.node == "us-east-1/5");
    let kms = sdk::client(&new.unwrap().api, FIRST_REGION, "test");
    let decrypted = kms.decrypt().ciphertext_blob(blob).send().await.unwrap();
    assert_eq!(decrypted.plaintext().unwrap().as_ref(), b"secret");
}

/// Catches a node that starts without its Region key, with another Region's, or with a newly generated one. Other
/// Regions have pinned the original public key, and wrap key material for that key only.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_needs_the_pinned_region_key() {
    let spec = ClusterSpec { regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1)], ..ClusterSpec::one_region(1) };
    let mut cluster = Cluster::up(&spec).await;
    cluster.stop().await;
    let file = |region| cluster.data().join(region).join("region.key");
    let (file, other) = (file(FIRST_REGION), file(SECOND_REGION));
    let name = file.display().to_string();
    let original = std::fs::read(&file).unwrap();

    std::fs::remove_file(&file).unwrap();
    let error = cluster.try_start().await.unwrap_err();
    assert_contains(&error, &["Region key", &name, "missing"]);
    assert!(!file.exists(), "the file was recreated");

    std::fs::copy(&other, &file).unwrap();
    let error = cluster.try_start().await.unwrap_err();
    assert_contains(&error, &[&name, "wrong Region key"]);

    std::fs::write(&file, original).unwrap();
    cluster.start().await;
}

/// Catches a node that lost its disk and votes again as if it had never voted.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_its_data_does_not_rejoin() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    cluster.wait_for_agreement().await;
    let node = "us-east-1/2";
    cluster.fault(&["kill", node]).await;
    std::fs::remove_dir_all(cluster.data().join(FIRST_REGION).join("node-2").join("store")).unwrap();
    let output = cluster.try_command(&["restart", node]).await;
    assert!(!output.status.success(), "{output:?}");
    assert_contains(&cluster.node_output(node), &["is missing", "cluster remove us-east-1/2"]);
}

/// Catches a node that was added later, lost its whole directory, and rejoins as if it had never voted. Also catches a
/// status that does not explain why the node stopped.
#[tokio::test(flavor = "multi_thread")]
async fn an_added_node_without_its_directory_does_not_rejoin() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    cluster.command(&["add", "us-east-1/4"]).await;
    cluster.stop().await;
    std::fs::remove_dir_all(cluster.data().join(FIRST_REGION).join("node-4")).unwrap();
    cluster.start().await;
    let parts = ["is missing", "cluster remove us-east-1/4"];
    wait::until_true("exit of the fourth node", wait::SHORT, async || {
        cluster.status().await[3].process.starts_with("ended")
    })
    .await;
    assert_contains(&cluster.node_output("us-east-1/4"), &parts);
    let status = cluster.command(&["status"]).await;
    assert_contains(&String::from_utf8_lossy(&status.stdout), &parts);

    cluster.command(&["remove", "us-east-1/4"]).await;
    cluster.command(&["add", "us-east-1/5"]).await;
    assert_eq!(cluster.wait_for_agreement().await.len(), 4);
}

/// Catches advice that cannot be followed after data loss: replacing a node under `keyrum dev`, which has no command
/// for that, or when no quorum is left.
#[tokio::test(flavor = "multi_thread")]
async fn errors_about_lost_data_give_usable_advice() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let arguments = ["--data", data.to_str().unwrap(), "--regions", FIRST_REGION];
    drop(Dev::start(&arguments).await);
    // Runs `keyrum dev` or `keyrum cluster up`, which must fail, and returns the error message.
    let startup_error = |subcommand: &str| {
        let config = dir.path().join("three.toml");
        let text = "port = 0\ncredentials = \"any\"\n[[region]]\nname = \"us-east-1\"\n\
                    nodes = [{ id = 1 }, { id = 2 }, { id = 3 }]\n";
        std::fs::write(&config, text).unwrap();
        let mut command = Command::new(keyrum());
        match subcommand {
            "dev" => command.args(["dev", "--port", "0", "--regions", FIRST_REGION]),
            _ => command.args(["cluster", "up", "--config"]).arg(config),
        };
        let output = command.arg("--data").arg(&data).output().unwrap();
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let delete_store = |id: u64| {
        let node = data.join(FIRST_REGION).join(format!("node-{id}"));
        std::fs::remove_dir_all(node.join("store")).unwrap();
    };
    delete_store(2);
    let help = ["us-east-1/2", "is missing", "cluster up --data", "cluster remove"];
    assert_contains(&startup_error("dev"), &help);
    delete_store(3);
    for subcommand in ["dev", "cluster"] {
        assert_contains(&startup_error(subcommand), &["2 of the 3 nodes", "cannot reach a quorum", "--data"]);
    }
    delete_store(1);
    for subcommand in ["dev", "cluster"] {
        assert_contains(&startup_error(subcommand), &["all 3 nodes", "Restore the missing data", "--data"]);
    }
}

/// Catches `dev` data that a restart loses.
#[tokio::test(flavor = "multi_thread")]
async fn dev_keeps_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let arguments = ["--data", data.to_str().unwrap(), "--nodes", "1"];
    let dev = Dev::start(&arguments).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    let key = kms.create_key().send().await.unwrap().key_metadata.unwrap();
    // Dropping `dev` kills it without a graceful shutdown.
    drop(dev);
    let dev = Dev::start(&arguments).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    let described = kms.describe_key().key_id(key.key_id()).send().await.unwrap().key_metadata;
    assert_eq!(described, Some(key));
}

/// Catches a failed start that calls the keys lost although one node has them, and a command in it that does not work.
#[tokio::test(flavor = "multi_thread")]
async fn the_advice_after_the_loss_of_a_majority_recovers_the_keys() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("my data");
    let arguments = ["--data", data.to_str().unwrap(), "--regions", FIRST_REGION];
    let dev = Dev::start(&arguments).await;
    let key = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test").create_key().send().await.unwrap();
    let settled = Command::new(keyrum()).args(["test", "settle", "--data"]).arg(&data).output().unwrap();
    assert!(settled.status.success(), "{settled:?}");
    drop(dev);
    for node in ["node-1", "node-2"] {
        std::fs::remove_dir_all(data.join(FIRST_REGION).join(node)).unwrap();
    }

    let failed = Command::new(keyrum()).args(["dev", "--port", "0"]).args(arguments).output().unwrap();
    let error = String::from_utf8(failed.stderr).unwrap();
    assert!(!error.contains("are lost"), "{error}");
    let advice = error.split('`').find_map(|quoted| quoted.strip_prefix("keyrum ")).unwrap();
    let followed = Command::new("sh").arg("-c").arg(format!("\"$0\" {advice}")).arg(keyrum()).output().unwrap();
    assert!(followed.status.success(), "{advice}: {followed:?}");

    let dev = Dev::start(&arguments).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    kms.describe_key().key_id(key.key_metadata.unwrap().key_id).send().await.unwrap();
}
