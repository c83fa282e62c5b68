//! Tests commands whose host knows less than the cluster does.

use std::io::{BufRead as _, BufReader, read_to_string};
use std::process::{Command, Stdio};

use keyrum_runtime::Blocking;
use keyrum_tests::combined_output;

use super::*;

/// Runs a command in a host's data directory, and returns its standard output or its error.
pub(super) async fn run_in(data: &Path, line: &str) -> Result<String, String> {
    let line = format!("{line} --data {}", data.display());
    let output = Blocking::Threads.run(move || run_keyrum(&Vec::from_iter(line.split(' ')), "")).await;
    if output.status.success() { Ok(String::from_utf8(output.stdout).unwrap()) } else { Err(combined_output(&output)) }
}

pub(super) async fn start_all(site: &mut Site) {
    (1..=3).for_each(|host| site.start(host));
    wait::until_ok(wait::LONG, async || run_in(&site.hosts[0].data, "cluster status --check").await).await;
}

/// Catches two removals from different hosts that are each safe, and together lose the quorum. No lock covers both.
#[test]
fn removals_from_two_hosts_keep_the_quorum() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(race_removals());
    }
}

async fn race_removals() {
    let mut site = Site::new();
    start_all(&mut site).await;
    let first = &site.hosts[0].data;

    // Add a fourth voter, which then fails.
    let mut fourth = Host::new(4, site.dir.path());
    let data = fourth.data.clone();
    run_in(first, "cluster add us-east-1/4 --address 10.77.0.4").await.unwrap();
    let code = run_in(first, &format!("cluster bundle us-east-1/4 --output {}", site.bundle(4).display())).await;
    std::fs::write(site.path("code4"), code.unwrap()).unwrap();
    site.unpack(4, &data);
    fourth.start_node("us-east-1/4", &data.join("topology.toml"), &data);
    let is_added = async || run_in(first, "cluster add us-east-1/4").await.unwrap().contains("is now a voter");
    wait::until_true("the fourth voter", wait::LONG, is_added).await;
    // Both commands wait for the probe of the slow follower, after the leader has reported its membership.
    run_in(first, "fault slow-disk 600ms us-east-1/follower").await.unwrap();
    fourth.cut_power();

    let results = tokio::join!(
        run_in(&site.hosts[1].data, "cluster remove us-east-1/2"),
        run_in(&site.hosts[2].data, "cluster remove us-east-1/3"),
    );
    let ((Ok(_), Err(rejection)) | (Err(rejection), Ok(_))) = &results else { panic!("{results:?}") };
    assert!(rejection.contains("us-east-1/4 would be needed"), "{rejection}");
    wait_for_leader(&Site::clients(0)).await;
}

/// Catches two hosts that each remove the Region in which the other expects the keys to survive, and a Region
/// that keeps rejecting writes after its removal has failed.
#[test]
fn two_hosts_do_not_remove_both_regions() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(race_region_removals());
    }
}

async fn race_region_removals() {
    let mut site = Site::new();
    start_all(&mut site).await;
    // Both commands pass their checks before either drain is committed.
    for node in ["us-east-1/1", "us-east-1/2", "eu-west-1/1", "eu-west-1/2"] {
        run_in(&site.hosts[0].data, &format!("fault slow-disk 300ms {node}")).await.unwrap();
    }

    let results = tokio::join!(
        run_in(&site.hosts[1].data, "cluster remove-region us-east-1 --yes"),
        run_in(&site.hosts[2].data, "cluster remove-region eu-west-1 --yes"),
    );
    eprintln!("{results:?}");
    assert!(results.0.is_err() || results.1.is_err());
    run_in(&site.hosts[0].data, "fault heal").await.unwrap();
    for (region, result) in [results.0, results.1].iter().enumerate() {
        if result.is_err() {
            wait_for_leader(&Site::clients(region)).await;
            Site::clients(region)[0].create_key().send().await.unwrap();
        }
    }
}

/// Catches an addition that continues although another host has removed its node since the command started.
#[test]
fn an_addition_notices_a_removal_by_another_host() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(remove_during_addition());
    }
}

async fn remove_during_addition() {
    let mut site = Site::new();
    let adding_host = site.path("adding");
    site.unpack(2, &adding_host);
    start_all(&mut site).await;
    run_in(&adding_host, "cluster add us-east-1/4 --address 10.77.0.4").await.unwrap();

    // The command lock holds the addition after it has fetched the list of nodes.
    let turn = std::fs::File::create(adding_host.join("command-lock.tmp")).unwrap();
    turn.lock().unwrap();
    let mut command = Command::new(keyrum_tests::keyrum());
    command.args(["cluster", "add", "us-east-1/4", "--data"]).arg(&adding_host).stderr(Stdio::piped());
    let mut addition = command.spawn().unwrap();
    let mut errors = BufReader::new(addition.stderr.take().unwrap());
    assert!((&mut errors).lines().any(|line| line.unwrap().contains("waiting for")));
    run_in(&site.hosts[0].data, "cluster remove us-east-1/4").await.unwrap();
    turn.unlock().unwrap();

    let error = read_to_string(errors).unwrap();
    assert!(!addition.wait().unwrap().success() && error.contains("removed"), "{error}");
}

/// Catches a backup of outdated key files that succeeds because no leader contradicts it, and a rejected backup on the
/// host of a stopped node or before the first start.
#[test]
fn a_key_backup_is_checked_without_a_quorum() {
    if enter_private_network() {
        tokio::runtime::Runtime::new().unwrap().block_on(back_up_keys());
    }
}

async fn back_up_keys() {
    let mut site = Site::new();
    let outdated = site.path("outdated");
    site.unpack(2, &outdated);
    let before_start =
        format!("domain-key backup --plain --region us-east-1 --output {}", site.path("first").display());
    run_in(&outdated, &before_start).await.unwrap();

    start_all(&mut site).await;
    run_in(&outdated, "domain-key rotate").await.unwrap();
    let backup = format!("domain-key backup --plain --region us-east-1 --output {}", site.path("keys").display());

    for host in &mut site.hosts[..2] {
        host.cut_power();
        let error = run_in(&outdated, &backup).await.unwrap_err();
        assert!(error.contains("lacks version 2"), "{error}");
    }
    site.hosts[2].cut_power();
    assert!(run_in(&site.hosts[1].data, &backup).await.unwrap().contains("versions 1, 2"));
}
