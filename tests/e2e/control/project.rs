//! The project file, `keyrum.toml`: which commands read it, and what overrides it. The packages' tests check that all
//! readers reach the same verdict.

use std::fs;
use std::process::Stdio;

use keyrum_tests::{combined_output, wait};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

/// A deployment whose organization denies the standby Region.
const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/project");
const EXPLAIN: &str = "keyrum policy explain app Encrypt alias/orders --region eu-west-1 --check";
const DENIAL: &str = "service control policy";

/// A copy of the fixture, whose commands run in the subdirectory `service`.
struct Project(TempDir);

impl Project {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("service")).unwrap();
        for name in ["keyrum.toml", "keys.tfstate", "organization.tfstate"] {
            fs::copy(format!("{FIXTURE}/{name}"), directory.path().join(name)).unwrap();
        }
        std::os::unix::fs::symlink(keyrum_tests::keyrum().canonicalize().unwrap(), directory.path().join("keyrum"))
            .unwrap();
        Self(directory)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", &format!("PATH=$PWD/..:$PATH; {line}")]);
        command.current_dir(self.0.path().join("service")).kill_on_drop(true);
        command
    }

    /// Runs a shell command that must exit with `status` and print each of `texts`.
    async fn expect(&self, line: &str, status: i32, texts: &[&str]) {
        let output = self.shell(line).output().await.unwrap();
        let text = combined_output(&output);
        assert_eq!(output.status.code(), Some(status), "{line}\n{text}");
        assert!(texts.iter().all(|expected| text.contains(expected)), "{line}\n{texts:?}\n{text}");
    }

    async fn json(&self, line: &str) -> Value {
        let output = self.shell(line).output().await.unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}\n{}", combined_output(&output)))
    }
}

/// Catches a wrong precedence, lists or files that are merged, and parameters that outlive their templates.
#[tokio::test]
async fn a_flag_overrides_its_variable_and_both_override_the_file() {
    let project = Project::new();
    project.write(
        "service/keyrum.toml",
        "account = '111111111111'\nenforce_iam = true\nrequest_quotas = true\nhold_transient = '1s'\n\
         seed_files = ['../keys.tfstate']\nseed_parameters = ['Stage=test']",
    );

    let variables = "KEYRUM_ACCOUNT=222222222222 KEYRUM_ENFORCE_IAM=0";
    let flags = "--account 333333333333 --seed-file other.yaml --request-quotas=false";
    let shown = project.json(&format!("{variables} keyrum project --json {flags}")).await;
    let expected = json!({
        "account": "333333333333",
        "enforce_iam": false,
        "hold_transient": "1s",
        "request_quotas": false,
        "seed_files": ["other.yaml"],
    });
    assert_eq!(shown["settings"], expected);
    assert_eq!(
        shown["overridden"],
        json!(["seed_files", "seed_parameters", "account", "enforce_iam", "request_quotas"])
    );

    project.expect("KEYRUM_NO_PROJECT=1 keyrum project", 0, &["no project file"]).await;
    project.expect("KEYRUM_PROJECT=x keyrum project --no-project", 0, &["no project file"]).await;
    project.expect("KEYRUM_NO_PROJECT=1 keyrum project --project ../keyrum.toml", 0, &["organization.tfstate"]).await;
    project.expect("KEYRUM_PROJECT=missing.toml keyrum project", 2, &["cannot read the project file"]).await;
    project.expect("KEYRUM_SEED_FILES=x keyrum dev -- true", 2, &["rename it to KEYRUM_SEED_FILE,"]).await;
}

/// Catches a command that ignores the file or its overrides, and one that must not depend on its directory but does.
#[tokio::test]
async fn each_command_reads_the_file_as_documented() {
    let project = Project::new();
    let dev = "keyrum dev --nodes 1";
    project.expect(&format!("{dev} -- {EXPLAIN}"), 1, &["keyrum.toml", DENIAL]).await;
    project.expect(&format!("{dev} --load-organization=false -- {EXPLAIN}"), 0, &["ALLOWED"]).await;
    project.expect(&format!("{EXPLAIN} --json"), 1, &["\"project\": ", DENIAL]).await;
    project.expect(&format!("KEYRUM_SEED_FILE=../keys.tfstate {EXPLAIN}"), 0, &["seed_files overridden"]).await;
    project.expect("keyrum failover check --json", 1, &["\"project\": ", DENIAL]).await;

    project.write("keyrum.toml", "# The next line is wrong.\nport = 0");
    for line in ["dev -- true", "lab explore -- true", "failover check", "cluster up --project ../keyrum.toml"] {
        project.expect(&format!("keyrum {line}"), 2, &["keyrum.toml, line 2", "`port`"]).await;
    }
    project.expect("keyrum lab sim quorum-loss --project ../keyrum.toml", 2, &["keyrum.toml, line 2"]).await;
    project.expect("keyrum cluster up --port 0 --seed-file missing.yaml", 1, &["missing.yaml"]).await;
}

/// Catches a check that prefers the file to the cluster of its directory, which has the changes made through the API.
#[tokio::test]
async fn the_cluster_of_this_directory_comes_before_the_file() {
    let project = Project::new();
    let ready = project.0.path().join("ready.json");
    let line =
        "exec keyrum dev --nodes 1 --port 0 --until-stdin-closes --ready-file ../ready.json --load-organization=0";
    let mut dev = project.shell(line).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    wait::until_true("the cluster is ready", wait::SHORT, async || ready.exists()).await;
    assert!(project.json("cat ../ready.json").await["project"].as_str().unwrap().ends_with("/keyrum.toml"));

    project.expect(EXPLAIN, 0, &["ALLOWED"]).await;
    project.expect(&format!("{EXPLAIN} --project ../keyrum.toml"), 1, &[DENIAL]).await;
    assert!(dev.wait().await.unwrap().success());
    project.expect(EXPLAIN, 1, &[DENIAL]).await;
}

/// Catches an option of the Rust package that overrides the file although it is unset.
#[test]
fn the_rust_package_gets_the_project() {
    let builder = keyrum::Cluster::builder().program(keyrum_tests::keyrum());
    let cluster = builder.flag(format!("--project={FIXTURE}/keyrum.toml")).start().unwrap();
    assert!(cluster.facts().project.is_some());
    assert!(cluster.report().contains("keyrum.toml") && cluster.output().contains("1 Role"), "{}", cluster.report());
}

/// Catches a node that starts without the keys and roles that its topology file names.
#[tokio::test]
async fn a_standalone_node_rejects_seed_files() {
    let project = Project::new();
    let topology = "credentials = 'any'\nseed_files = ['../keys.tfstate']\n[[region]]\nname = 'us-east-1'\nnodes = 1";
    project.write("topology.toml", topology);
    let line = "timeout 60 keyrum node --config ../topology.toml --region us-east-1 --node 1";
    project.expect(line, 1, &["cannot load the `seed_files`"]).await;
}
