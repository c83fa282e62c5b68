//! Tests changes that affect all hosts at once: rotating certificates and adding a Region.
//!
//! The parent module sets up the three hosts. Only the first one has the private key of the certificate authority (CA).

use keyrum_peers::certs::{CertRotation, Validity};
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

/// Catches advice for expired certificates that leads nowhere: it names no bundle, or the host rejects the bundle.
#[test]
fn the_advice_for_expired_certificates_works() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(follow_the_advice_for_expired_certificates());
    }
}

/// Gives all nodes certificates that expired long ago.
fn expire_certificates(site: &Site) {
    let first = &site.hosts[0].data;
    let record: Value = serde_json::from_slice(&std::fs::read(first.join("cluster.json")).unwrap()).unwrap();
    let rotation = CertRotation::begin(&first.join("certs"), record["cluster_id"].as_str().unwrap()).unwrap();
    for (id, host) in (1..).zip(&site.hosts) {
        for region in REGIONS {
            rotation.renew(&region.parse().unwrap(), id, Some(Validity { from: 1, until: 1_000_000 })).unwrap();
            for file in ["pem", "key"].map(|extension| format!("certs/{region}-node-{id}.{extension}")) {
                let contents = std::fs::read(first.join(&file)).unwrap();
                if id != 1 {
                    std::fs::remove_file(first.join(&file)).unwrap();
                    std::fs::write(host.data.join(&file), contents).unwrap();
                }
            }
        }
    }
}

async fn follow_the_advice_for_expired_certificates() {
    let mut site = Site::new();
    (1..=3).for_each(|host| site.start(host));
    for client in [0, 1].map(Site::clients).iter().flatten() {
        wait_until_serving(client).await;
    }
    site.hosts.iter_mut().for_each(Host::cut_power);
    expire_certificates(&site);
    (1..=3).for_each(|host| site.start(host));

    let first = path_string(&site.hosts[0].data);
    wait::until_true("report of the expired certificates", wait::LONG, async || {
        let report = certificates(&first);
        report["nodes"].as_array().unwrap().iter().all(|node| node["days_left"].as_i64() < Some(0))
            && report["warnings"].to_string().matches("has expired").count() == 6
    })
    .await;
    let rotate = ["cluster", "certs", "rotate", "--authority", "--data", &first];
    let advice = String::from_utf8(run_keyrum(&rotate, "").stderr).unwrap();

    // Each host has a `bundle` command, followed by an `unpack` command. No node is restarted.
    let bundles = format!("{}/renew-", site.dir.path().display());
    let advice = advice.replace("renew-", &bundles);
    let commands = advice.split('`').filter_map(|quoted| quoted.strip_prefix("keyrum "));
    let commands = Vec::from_iter(commands.map(|command| Vec::from_iter(command.split(' '))));
    assert_eq!(commands.len(), 4, "{advice}");
    for pair in commands.chunks(2) {
        let code = run_ok(&pair[0], "");
        let host = site.hosts.iter().find(|host| pair[0][2].ends_with(&format!("/{}", host.number))).unwrap();
        run_ok(&[&pair[1][..], &["--data", &path_string(&host.data)]].concat(), code.trim());
    }

    let is_healthy = async || run_keyrum(&["cluster", "status", "--check", "--data", &first], "").status.success();
    wait::until_true("a healthy cluster", wait::LONG, is_healthy).await;
    run_ok(&rotate, "");
}
