//! Tests changes that affect all hosts at once: rotating certificates and adding a Region.
//!
//! The parent module sets up the three hosts. Only the first one has the private key of the certificate authority (CA).

use serde_json::Value;

use super::*;

const THIRD_REGION: &str = "ap-south-1";

/// Catches certificates that only the first host's nodes receive, a new certificate authority that a host does not
/// receive, a command that cannot resume after an interruption, and an added Region that some nodes do not know.
#[test]
fn certificates_and_regions_reach_every_host() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(rotate_certificates_and_add_region());
    }
}

/// Returns the report of `certs status` for the host with the data directory `data`.
fn certificates(data: &str) -> Value {
    let status = run_ok(&["cluster", "certs", "status", "--json", "--data", data], "");
    serde_json::from_str(&status).unwrap()
}

async fn rotate_certificates_and_add_region() {
    let mut site = Site::new();
    let declared = site.path("identities.toml");
    std::fs::write(&declared, "[[account]]\nid = \"111122223333\"\n").unwrap();
    let identities_line = format!("identities = {:?}\n", path_string(&declared));
    let config = site.config();
    std::fs::write(&config, identities_line + &topology(ADDRESSES[2])).unwrap();
    for host in 1..=3 {
        site.start(host);
    }
    let clients = [0, 1].map(Site::clients);
    for clients in &clients {
        wait_for_leader(clients).await;
    }
    let [first, second] = [0, 1].map(|host| path_string(&site.hosts[host].data));
    wait::until_true("declared account", wait::LONG, async || {
        let all = run_ok(&["identity", "list", "--json", "--data", &second], "");
        all.contains("111122223333")
    })
    .await;
    let writer_count = 2;
    let writers = Writers::start("grow", writer_count, &clients[0]);
    wait_for_writes(&writers).await;

    // Only the first host can rotate certificates.
    let rotate = ["cluster", "certs", "rotate", "--data", &first];
    let without_ca = run_keyrum(&["cluster", "certs", "rotate", "--data", &second], "");
    let stderr = String::from_utf8_lossy(&without_ca.stderr);
    assert!(stderr.contains("where the cluster was created"), "{stderr}");
    // While a host is down, the other hosts' certificates are rotated, but the CA cannot be.
    site.hosts[2].cut_power();
    let partial = run_keyrum(&rotate, "");
    let stdout = String::from_utf8_lossy(&partial.stdout);
    let stderr = String::from_utf8_lossy(&partial.stderr);
    assert!(!partial.status.success());
    assert!(stdout.contains("us-east-1/2: switched all connections to its new certificate"), "{stdout}");
    let rerun_advice = "keyrum cluster certs rotate us-east-1/3 eu-west-1/3";
    assert!(stderr.contains(rerun_advice), "{stderr}");
    let rotate_authority = [&rotate[..], &["--authority"]].concat();
    let while_host_down = run_keyrum(&rotate_authority, "");
    let stderr = String::from_utf8_lossy(&while_host_down.stderr);
    assert!(stderr.contains("nothing was changed"), "{stderr}");
    site.start(3);
    for clients in &clients {
        wait_until_serving(&clients[2]).await;
    }

    // Interrupt a rotation of the CA once the second host trusts both CAs. Rerunning the command finishes it.
    let old_fingerprint = certificates(&second)["authorities"][0]["fingerprint"].clone();
    let mut stopped = Command::new(keyrum()).args(&rotate_authority).stdout(Stdio::null()).spawn().unwrap();
    let second_ca_file = site.hosts[1].data.join("certs/authority.pem");
    let trusts_both = || std::fs::read_to_string(&second_ca_file).unwrap().matches("BEGIN").count() == 2;
    wait::until_true("second trusted CA", wait::LONG, async || trusts_both()).await;
    stopped.kill().unwrap();
    stopped.wait().unwrap();
    wait_for_writes(&writers).await;
    run_ok(&rotate_authority, "");
    for host in &site.hosts {
        let report = certificates(&path_string(&host.data));
        let authorities = report["authorities"].as_array().unwrap();
        assert_eq!(authorities.len(), 1, "{report}");
        assert_ne!(authorities[0]["fingerprint"], old_fingerprint);
        let trusting = authorities[0]["trusted_by"].as_array().unwrap();
        assert_eq!(trusting.len(), 6, "not trusted by all six nodes: {report}");
    }
    wait_for_writes(&writers).await;

    // Register a third Region, and start one of its nodes on each host. The other hosts first need a bundle with the
    // node's keys and certificates.
    let add_region = ["cluster", "add-region", THIRD_REGION, "--data", &first];
    let without_addresses = run_keyrum(&add_region, "");
    let stderr = String::from_utf8_lossy(&without_addresses.stderr);
    assert!(stderr.contains("--addresses host1.example"), "{stderr}");
    let addresses = ADDRESSES.join(",");
    let registered = run_ok(&[&add_region[..], &["--addresses", &addresses]].concat(), "");
    assert!(registered.contains("is registered"), "{registered}");
    for host in 1..=3 {
        let node = format!("{THIRD_REGION}/{host}");
        let data = site.hosts[host - 1].data.clone();
        if host > 1 {
            let file = path_string(&site.path(&format!("{THIRD_REGION}.{host}")));
            let bundle = ["cluster", "bundle", &node, "--output", &file, "--data", &first];
            let code = run_ok(&bundle, "");
            run_ok(&["cluster", "unpack", &file, "--data", &path_string(&data)], code.trim());
        }
        site.hosts[host - 1].start_node(&node, &config, &data);
    }
    // The new Region joins automatically, so a node on any host can replicate a key to it.
    let kms = &clients[1][2];
    let key = kms.create_key().multi_region(true).send().await.unwrap();
    let key = key.key_metadata.unwrap().key_id;
    wait::until_true("successful ReplicateKey", wait::LONG, async || {
        let call = kms.replicate_key().key_id(&key).replica_region(THIRD_REGION);
        // An earlier attempt may have succeeded although it returned an error.
        let response = call.send().await.map_err(|error| error.into_service_error());
        response.map_or_else(|error| error.is_already_exists_exception(), |_| true)
    })
    .await;
    let joined = run_ok(&["cluster", "add-region", THIRD_REGION, "--data", &second], "");
    assert!(joined.contains("every node of the other Regions knows about the new Region"), "{joined}");
    let there = sdk::client("http://10.77.0.1:4603", THIRD_REGION, "test");
    wait::until_true("replica in the new Region", wait::LONG, async || {
        there.describe_key().key_id(&key).send().await.is_ok()
    })
    .await;
    let histories = writers.stop().await;
    let violations = writers::check(&clients[0][0], &histories).await;
    writers::assert_no_violations("while certificates and Regions changed", &violations);
}
