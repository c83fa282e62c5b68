//! The contract that every run mode accepts the same deployment, and gives it the same meaning.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;

use keyrum_tests::{Cluster, ClusterSpec, combined_output, sdk, wait};
use tempfile::TempDir;
use tokio::process::Command;

const APP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/cdk-app");
const SEED: &str = "--seed-file app/cdk.out";
const DENIAL: &str = "no identity-based policy allows the kms:Decrypt action";

/// A working directory with the binary, the CDK app and this module's fixtures.
struct Project(TempDir);

impl Project {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/control/deployment");
        symlink(APP, dir.path().join("app")).unwrap();
        symlink(fixtures, dir.path().join("fixtures")).unwrap();
        symlink(keyrum_tests::keyrum().canonicalize().unwrap(), dir.path().join("keyrum")).unwrap();
        Self(dir)
    }

    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", line]).current_dir(&self.0).kill_on_drop(true);
        command
    }

    /// Runs a shell command that must exit with `status`, and returns its output.
    async fn expect(&self, status: i32, line: &str) -> String {
        let output = self.shell(line).output().await.unwrap();
        let text = combined_output(&output);
        assert_eq!(output.status.code(), Some(status), "{line}\n{text}");
        text
    }

    /// Runs a command that involves `failover.py`, which must be denied.
    async fn expect_denial(&self, line: &str) {
        let text = self.expect(0, &format!("{line} >log; cat denials; rm denials")).await;
        assert!(text.contains(DENIAL), "{line}\n{text}");
    }
}

/// Catches a mode that ignores the seed files or loses them in a reset, and a `cluster up` that needs a topology file.
#[tokio::test]
async fn extended_the_cdk_failover_is_denied_in_every_mode() {
    let project = Project::new();
    // The scenario's script expects the denial.
    for mode in ["sim --seed 1", "sweep --seeds 1 --vary nodes=1,3", "run --set nodes=1"] {
        project.expect(0, &format!("./keyrum lab {mode} app/failover.toml {SEED}")).await;
    }
    // The status 3 means that both runs pass, and 1 that a run with the mechanism fails.
    let compare = "./keyrum lab compare --without read-index app/failover.toml";
    project.expect(3, &format!("{compare} {SEED}")).await;
    project.expect(1, &format!("{compare} --seed-file app/fixed.out")).await;
    if !keyrum_prerequisites::boto3() {
        return;
    }
    let program = "python3 fixtures/failover.py";
    let explore = format!("./keyrum lab explore {SEED} --role orders --call Decrypt --fault outage -- {program}");
    let text = project.expect(1, &explore).await;
    assert!(text.contains("after a failover, Decrypt fails with AccessDeniedException"), "{text}");
    project.expect_denial("true").await;
    for mode in ["dev", "cluster up"] {
        let start = format!("exec ./keyrum {mode} {SEED} --nodes 1 --port 0 --data data --ready-file ready");
        let mut server = project.shell(&start).stdout(Stdio::null()).spawn().unwrap();
        let is_ready = async || project.0.path().join("ready").exists();
        wait::until_true("the ready file", wait::LONG, is_ready).await;
        let failover = format!(
            "exports=$(./keyrum env --data data --role orders) && eval \"$exports\" && {program} ./keyrum fault outage us-east-1 --data data"
        );
        project.expect_denial(&failover).await;
        project.expect(0, "./keyrum test reset --data data").await;
        project.expect_denial(&failover).await;
        project.expect(0, "./keyrum cluster stop --data data").await;
        assert!(server.wait().await.unwrap().success());
        fs::remove_dir_all(project.0.path().join("data")).unwrap();
    }
}

/// Catches a checker that blames the cluster for seeded state, a simulation that its seed no longer determines, and a
/// replay command that omits the deployment.
#[tokio::test]
async fn a_simulated_deployment_is_checked_and_replayed() {
    let project = Project::new();
    project.expect(0, "./keyrum lab sim --seed 1 fixtures/own-names.toml").await;
    let flags = "--minutes 0.25 --region-count 2 --nodes 1 --faults none --seed-file @sa-east-1=fixtures/keys.yaml --seed-file fixtures/rsa.yaml --account 111122223333";
    project.expect(0, &format!("./keyrum lab sim --seed 1 {flags} --trace first --history history.json")).await;
    let history = fs::read_to_string(project.0.path().join("history.json")).unwrap();
    assert!(history.contains("arn:aws:kms:sa-east-1:111122223333:key/") && !history.contains("eu-west-1"));
    let history: serde_json::Value = serde_json::from_str(&history).unwrap();
    let replay = history["replay"].as_str().unwrap();
    project.expect(0, &format!("./{replay} --trace second; cmp first second")).await;
}

/// Catches measurements that include the installation of the deployment.
#[tokio::test]
async fn the_installation_is_not_measured() {
    let project = Project::new();
    let run =
        format!("./keyrum lab sim --seed 1 app/failover.toml {SEED} --history history.json --json > verdict.json");
    project.expect(0, &run).await;
    let [history, verdict] = ["history.json", "verdict.json"].map(|name| {
        serde_json::from_slice::<serde_json::Value>(&fs::read(project.0.path().join(name)).unwrap()).unwrap()
    });
    assert_eq!(verdict["figures"]["replicas"], 0);
    let members = history["members"].as_array().unwrap();
    assert_eq!(members.len(), 2, "{members:?}");
    assert_eq!(members[0]["at_us"], members[1]["at_us"]);
}

/// Catches a guarded cluster that seed files, or a start without its topology file, open to undeclared callers. Also
/// catches a flag that does not replace the file's setting, and a `keyrum dev` that opens the cluster.
#[tokio::test]
async fn a_guarded_cluster_stays_guarded() {
    let identities = format!("{APP}/../../cluster-config/identities.toml");
    let mut cluster = Cluster::up(&ClusterSpec {
        regions: vec![("us-east-1", 1), ("eu-west-1", 1)],
        credentials: "declared",
        test_clock: false,
        extra_config: format!("seed_files = ['{APP}/cdk.out']\nidentities = 'missing.toml'"),
        arguments: vec!["--identities".to_owned(), identities],
        ..ClusterSpec::one_region(1)
    })
    .await;
    let explained = cluster
        .run_keyrum("policy", &["explain", "role/orders", "Decrypt", "alias/orders", "--region=us-east-1"])
        .await;
    assert!(combined_output(&explained).contains("ALLOWED"), "{explained:?}");
    let kms = sdk::client(cluster.endpoint(), "us-east-1", "000000000000");
    let error = kms.list_keys().send().await.unwrap_err().into_service_error();
    assert_eq!(error.meta().code(), Some("UnrecognizedClientException"));
    cluster.stop().await;
    let line = format!("./keyrum cluster up --port 0 --data '{}'", cluster.data().display());
    assert!(Project::new().expect(1, &line).await.contains("has a topology file"));
    let line = line.replace("cluster up", "dev") + " -- true";
    let text = Project::new().expect(1, &line).await;
    assert!(text.contains("`credentials = \"declared\"`") && text.contains("`keyrum cluster up --config "), "{text}");
}

/// Catches a start without a topology file that drops a protection which only a standalone node's file or an edit of the
/// generated file has added. Also catches a rejected start whose flags keep the protection.
#[tokio::test]
async fn a_later_protection_stays() {
    let project = Project::new();
    let dev = "./keyrum dev --port 0 --regions us-east-1 --nodes 1 --data data";
    project.expect(0, &format!("{dev} -- true")).await;
    let topology = "credentials = 'any'\ntest_clock = true\nweakest_reads = 'lease'\n\
                    [[region]]\nname = 'us-east-1'\nnodes = 1\n";
    fs::write(project.0.path().join("strict.toml"), topology).unwrap();

    let start = "exec ./keyrum node --region us-east-1 --config strict.toml --data data";
    let mut node = project.shell(start).stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let stored = project.0.path().join("data/topology.toml");
    wait::until_true("the stored topology", wait::LONG, async || stored.exists()).await;
    node.kill().await.unwrap();
    assert!(project.expect(1, &format!("{dev} -- true")).await.contains("protected by `weakest_reads`"));
    project.expect(0, &format!("{dev} --weakest-reads lease -- true")).await;

    let marker = "# `keyrum cluster up` without --config generates this file at each start.\n";
    fs::write(&stored, format!("{marker}{topology}")).unwrap();
    let text = project.expect(1, "timeout 60 ./keyrum cluster up --port 0 --data data").await;
    assert!(text.contains("protected by `weakest_reads`"), "{text}");
}

/// Catches a start that overwrites or deletes a file of the user's, or its own new data.
#[tokio::test]
async fn a_start_keeps_the_users_files() {
    let project = Project::new();
    let topology = "credentials = 'any'\n[[region]]\nname = 'us-east-1'\nnodes = [{ id = 1 }]\n";
    fs::write(project.0.path().join("original"), topology).unwrap();
    project.expect(0, "mkdir data; cp original data/topology.toml; echo true > app.sh").await;
    project.expect(0, "mkdir -p own data/faults; echo {} > own/run.json; touch data/faults/1.py").await;
    for line in [
        "cluster up --port 0 --config original --data data",
        "cluster up --port 0 --config data/topology.toml --data data --enforce-iam",
        "cluster up --port 0 --data new --ready-file new/topology.toml",
        "dev --port 0 --data own -- true",
        "dev --port 0 --ready-file app.sh -- sh app.sh",
        "dev --port 0 --data new --ready-file new/cluster.json -- true",
    ] {
        let text = project.expect(1, &format!("timeout 60 ./keyrum {line}")).await;
        assert!(text.contains("would overwrite"), "{line}: {text}");
    }
    for (flags, kept) in
        [("data/topology.toml --seed-file fixtures/rsa.yaml", "topology.toml"), ("original", "topology.previous.toml")]
    {
        let start = format!("exec ./keyrum cluster up --port 0 --data data --ready-file ready --config {flags}");
        let mut server = project.shell(&start).stdout(Stdio::null()).spawn().unwrap();
        let is_ready = async || project.0.path().join("ready").exists();
        wait::until_true("the ready file", wait::LONG, is_ready).await;
        project.expect(0, &format!("./keyrum cluster stop --data data; cmp original data/{kept}")).await;
        assert!(server.wait().await.unwrap().success());
    }
    assert!(project.0.path().join("data/faults/1.py").exists());
}

/// Catches a plain simulation or a built-in scenario that gives held key states no time to end.
#[tokio::test]
async fn a_simulation_waits_for_held_states() {
    let line = "./keyrum lab sim --seed 1 --nodes 1 --region-count 2 --faults none --hold-transient 15s";
    let project = Project::new();
    project.expect(0, line).await;
    project.expect(0, "./keyrum lab compare --without epochs --hold-transient 2s").await;
}

/// Catches a workload that blames the cluster for Regions that AWS keeps apart.
#[tokio::test]
async fn workloads_need_one_partition() {
    let project = Project::new();
    fs::write(project.0.path().join("s.toml"), "title = 't'\n[[workload]]\nkind = 'identities'").unwrap();
    for (flags, exit_code) in [("", 1), ("s.toml", 2)] {
        let line = format!("./keyrum lab sim --seed 1 --regions us-east-1,us-gov-west-1 {flags}");
        let text = project.expect(exit_code, &line).await;
        assert!(text.contains("one AWS partition"), "{text}");
    }
}

/// Catches a seed option of the Rust package that does not reach the cluster.
#[test]
fn the_rust_package_loads_seed_files() {
    let builder = keyrum::Cluster::builder().program(keyrum_tests::keyrum()).seed_file(format!("{APP}/cdk.out"));
    assert!(builder.clone().seed_parameter("Unknown", "1").start().is_err());
    assert!(builder.start().unwrap().output().contains("role/orders"));
}
