//! Tests the runbook in docs/guides/recovery.md on three hosts under write load.

use aws_sdk_kms::primitives::Blob;
use keyrum_tests::sdk::SECOND_REGION;

use super::*;

/// Runs `test` in a private network namespace.
fn in_network(test: impl Future<Output = ()>) {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(test);
    }
}

/// Starts all hosts, and returns their clients, indexed by Region and then by host.
async fn start(site: &mut Site) -> [Vec<Client>; 2] {
    (1..=3).for_each(|host| site.start(host));
    let clients = [0, 1].map(Site::clients);
    for clients in &clients {
        wait_for_leader(clients).await;
    }
    clients
}

fn data_dir(site: &Site, host: usize) -> String {
    path_string(&site.hosts[host - 1].data)
}

/// Runs `keyrum`, asserts that it fails, and returns its standard error.
#[track_caller]
fn run_failing(arguments: &[&str]) -> String {
    let output = run_keyrum(arguments, "");
    assert!(!output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Creates a multi-Region key that is enabled in both Regions. Returns its ID and a ciphertext under it.
async fn create_family(clients: &[Vec<Client>; 2]) -> (String, Blob) {
    let key = sdk::create_replicated_key(&clients[0][0], SECOND_REGION).await;
    let encrypt =
        async || clients[1][0].encrypt().key_id(&key).plaintext(Blob::new("x")).send().await.ok()?.ciphertext_blob;
    let ciphertext = wait::until("the replica", wait::LONG, encrypt).await;
    (key, ciphertext)
}

/// Creates a bundle for `nodes` from the data directory `from`, and unpacks it into the data directory `to`.
fn install_bundle(site: &Site, nodes: &[&str], from: &str, to: &str) {
    let file = path_string(&site.path("next.bundle"));
    let code = run_ok(&[&["cluster", "bundle"], nodes, &["--output", &file, "--data", from]].concat(), "");
    run_ok(&["cluster", "unpack", &file, "--data", to], code.trim());
    std::fs::remove_file(file).unwrap();
}

/// Catches a backup that needs the first host or an idle cluster, and a restored cluster that lacks an acknowledged
/// write, has diverged Regions, or depends on the old addresses.
#[test]
fn a_backup_is_restored_on_new_hosts() {
    in_network(async {
        let mut site = Site::new();
        let clients = start(&mut site).await;
        let (key, ciphertext) = create_family(&clients).await;
        let writers_before_backup = Writers::start("before", 2, &clients[0]);
        wait_for_writes(&writers_before_backup).await;
        let acknowledged = writers_before_backup.stop().await;

        // Take a backup on the second host, while both Regions accept writes and exchange messages.
        let load = Writers::start("during", 2, &clients[1]);
        let (backup, second_data) = (path_string(&site.path("backup")), data_dir(&site, 2));
        let copy = ["cluster", "backup", "--output", &backup, "--passphrase-file", "-", "--data", &second_data];
        let mut copying = Command::new(keyrum()).args(copy).stdin(Stdio::piped()).spawn().unwrap();
        copying.stdin.take().unwrap().write_all(b"twelve or more characters").unwrap();
        while copying.try_wait().unwrap().is_none() {
            sdk::create_replicated_key(&clients[0][0], SECOND_REGION).await;
        }
        assert!(copying.wait().unwrap().success());
        load.stop().await;
        let restore = |extra_args: &[&str]| {
            run_ok(
                &[&["cluster", "restore", &backup, "--passphrase-file", "-"], extra_args].concat(),
                "twelve or more characters",
            )
        };

        // The first host loses the CA, and the second its certificates.
        let first_data = data_dir(&site, 1);
        for host in [1, 2] {
            std::fs::remove_dir_all(site.hosts[host - 1].data.join("certs")).unwrap();
        }
        assert!(
            run_failing(&["cluster", "status", "--data", &second_data])
                .contains("keyrum cluster bundle us-east-1/2 eu-west-1/2")
        );
        // A host without certificates cannot determine whether a Region is lost.
        run_failing(&["cluster", "remove-region", SECOND_REGION, "--lost", "--yes", "--data", &second_data]);
        // Restore the CA from the backup, and use it to issue new certificates to the second host.
        restore(&["--authority-only", "--data", &first_data]);
        install_bundle(&site, &["us-east-1/2", "eu-west-1/2"], &first_data, &second_data);
        site.hosts[1].cut_power();
        site.start(2);
        wait_until_serving(&clients[0][1]).await;
        run_ok(&["cluster", "status", "--data", &second_data], "");

        // All hosts are lost. Restore the backup on hosts 4 to 6, which have other addresses.
        site.hosts.iter_mut().for_each(Host::cut_power);
        let mut new_topology = topology("10.77.0.6").replace(ADDRESSES[0], "10.77.0.4");
        new_topology = new_topology.replace(ADDRESSES[1], "10.77.0.5");
        std::fs::write(site.config(), new_topology).unwrap();
        let mut hosts: Vec<_> = (4..=6).map(|number| Host::new(number, site.dir.path())).collect();
        let (config, first_data) = (site.config(), path_string(&hosts[0].data));
        restore(&["--config", &path_string(&config), "--data", &first_data]);
        for (id, host) in (1..4).zip(&mut hosts).rev() {
            let nodes = REGIONS.map(|region| format!("{region}/{id}"));
            if id == 3 {
                // The operator mislays this host's first bundle, so it must be possible to create another.
                let lost = path_string(&site.path("lost.bundle"));
                run_ok(&["cluster", "bundle", &nodes[0], &nodes[1], "--output", &lost, "--data", &first_data], "");
            }
            if id > 1 {
                install_bundle(&site, &[&nodes[0], &nodes[1]], &first_data, &path_string(&host.data));
            }
            nodes.iter().for_each(|node| host.start_node(node, &config, &host.data.clone()));
        }
        // Both restored Regions have their data, and still exchange messages.
        let [first_region, second_region] = [0, 1].map(|region_index| {
            sdk::client(&format!("http://10.77.0.6:{}", 4601 + region_index), REGIONS[region_index], "test")
        });
        for kms in [&first_region, &second_region] {
            wait_until_serving(kms).await;
            kms.decrypt().key_id(&key).ciphertext_blob(ciphertext.clone()).send().await.unwrap();
        }
        writers::assert_no_violations(
            "after the restore",
            &writers::check_acknowledged(&first_region, &acknowledged).await,
        );
        sdk::create_replicated_key(&second_region, FIRST_REGION).await;
        let status = run_ok(&["cluster", "status", "--data", &first_data], "");
        assert!(!status.contains("diverged") && !status.contains("repair"), "{status}");
    });
}

/// Catches a lost Region that leaves a key rotation or an UpdatePrimaryRegion unfinished, a removal that cannot be
/// rerun after it was killed, and a host that keeps its access after its last node was removed.
#[test]
fn a_lost_region_and_a_lost_host_are_removed() {
    in_network(async {
        let mut site = Site::new();
        let clients = start(&mut site).await;
        let families = [create_family(&clients).await, create_family(&clients).await];
        let [first_data, second_data, third_data] = [1, 2, 3].map(|host| data_dir(&site, host));
        let load = Writers::start("removal", 2, &clients[1]);
        // Hold back the messages between the Regions, so that the first Region is lost in the middle of an
        // UpdatePrimaryRegion and a key rotation.
        run_ok(&["fault", "hold", "--data", &first_data], "");
        let (kms, second_region) = (&clients[0][0], &clients[1][0]);
        kms.update_primary_region().key_id(&families[0].0).primary_region(SECOND_REGION).send().await.unwrap();
        kms.rotate_key_on_demand().key_id(&families[1].0).send().await.unwrap();
        site.hosts.iter_mut().for_each(|host| host.kill_region(FIRST_REGION));
        run_keyrum(&["fault", "heal", "--data", &first_data], "");

        // Kill the removal once it has fenced the lost Region (blocked its messages), and rerun it.
        let remove = ["cluster", "remove-region", FIRST_REGION, "--lost", "--yes", "--data", &second_data];
        let mut removal = Command::new(keyrum()).args(remove).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = std::io::BufRead::lines(std::io::BufReader::new(removal.stdout.take().unwrap()));
        assert!(lines.any(|line| line.unwrap().contains("fenced")));
        removal.kill().unwrap();
        removal.wait().unwrap();
        run_ok(&remove, "");
        // Both keys are usable in the remaining Region, and both are primaries there, because only a primary can be
        // rotated.
        for (key, ciphertext) in &families {
            second_region.decrypt().ciphertext_blob(ciphertext.clone()).send().await.unwrap();
            second_region.rotate_key_on_demand().key_id(key).send().await.unwrap();
        }
        run_ok(&["cluster", "status", "--check", "--data", &third_data], "");
        run_ok(&["cluster", "certs", "rotate", "--authority", "--data", &first_data], "");

        let unlock_output = run_ok(&["domain-key", "unlock", "--data", &second_data], "");
        assert!(unlock_output.contains("on this host") && unlock_output.contains("eu-west-1/3"), "{unlock_output}");
        // Remove the third host's last node. That host can then neither fetch the domain key nor rejoin.
        site.hosts[2].cut_power();
        run_ok(&["cluster", "remove", "eu-west-1/3", "--data", &second_data], "");
        let stolen = path_string(&site.path("stolen"));
        run_failing(&["domain-key", "backup", "--running", "--plain", "--output", &stolen, "--data", &third_data]);
        site.hosts[2].start_node("eu-west-1/3", &site.dir.path().join("three.toml"), Path::new(&third_data));
        wait_for_output(&site.hosts[2], "eu-west-1/3", "was removed from the cluster").await;
        wait_for_writes(&load).await;
        writers::assert_no_violations(
            "after the removals",
            &writers::check_acknowledged(second_region, &load.stop().await).await,
        );
    });
}

/// Catches a command that trusts the `cluster.json` of a host that was down while a Region was added, and a wiped host
/// that rejoins a restored cluster as a voter with only the backup's state.
#[test]
fn an_outdated_host_loses_no_key() {
    in_network(async {
        let mut site = Site::new();
        let clients = start(&mut site).await;
        let [first_data, second_data, third_data] = [1, 2, 3].map(|host| data_dir(&site, host));
        // Add a Region with one key while the third host is down.
        site.hosts[2].cut_power();
        let add = ["cluster", "add-region", "ap-south-1", "--addresses", ADDRESSES[0], "--data", &first_data];
        run_ok(&add, "");
        let config = site.config();
        site.hosts[0].start_node("ap-south-1/1", &config, Path::new(&first_data));
        let added = sdk::client("http://10.77.0.1:4603", "ap-south-1", "test");
        wait_until_serving(&added).await;
        added.create_key().send().await.unwrap();
        // A backup that is taken on the outdated host includes the new Region.
        let backup = path_string(&site.path("backup"));
        let copied = run_ok(&["cluster", "backup", "--archive", "--output", &backup, "--data", &third_data], "");
        assert!(copied.contains("ap-south-1 (1 key)"), "{copied}");

        // Restore the backup into new data directories, and start the first Region from them.
        for host in &mut site.hosts {
            host.cut_power();
        }
        let [first_data, second_data, third_data] =
            [first_data, second_data, third_data].map(|data| format!("{data}-restored"));
        run_ok(&["cluster", "restore", &backup, "--data", &first_data], "");
        for (id, data) in [(2, &second_data), (3, &third_data)] {
            install_bundle(&site, &[&format!("{FIRST_REGION}/{id}")], &first_data, data);
        }
        let start = |site: &mut Site, id: usize, data: &str| {
            site.hosts[id - 1].start_node(&format!("{FIRST_REGION}/{id}"), &config, Path::new(data));
        };
        for (id, data) in (1..).zip([&first_data, &second_data, &third_data]) {
            start(&mut site, id, data);
        }
        for client in &clients[0] {
            wait_until_serving(client).await;
        }
        // The third host loses its disk and is set up from a new bundle. Its node must not rejoin.
        site.hosts[2].cut_power();
        let wiped = format!("{third_data}-again");
        install_bundle(&site, &["us-east-1/3"], &first_data, &wiped);
        start(&mut site, 3, &wiped);
        wait_for_output(&site.hosts[2], "us-east-1/3", "has only the state from a backup").await;
    });
}
