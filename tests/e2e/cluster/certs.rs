//! Tests the rotation of node certificates and of the certificate authority (CA) while the cluster serves requests.

use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};

use keyrum_tests::certificates::terms;
use keyrum_tests::sdk::{self, FIRST_REGION};
use keyrum_tests::steady_load::SteadyLoad;
use keyrum_tests::{Cluster, ClusterSpec, combined_output, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::peers::{TestPeer, send_handshake};

/// Asserts that a command failed and that its output contains all of `parts`.
#[track_caller]
fn assert_rejected(output: &Output, parts: &[&str]) {
    let text = combined_output(output);
    assert!(!output.status.success(), "{text}");
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

fn certs_dir(cluster: &Cluster) -> PathBuf {
    cluster.data().join("certs")
}

/// Returns the path and contents of every file in a directory, sorted by path.
fn read_files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = std::fs::read_dir(dir).unwrap();
    let mut files: Vec<_> =
        entries.map(|entry| entry.unwrap().path()).map(|path| (path.clone(), std::fs::read(path).unwrap())).collect();
    files.sort();
    files
}

/// Copies the files in `from` to a temporary directory, to simulate stolen certificates.
fn copy_to_temp_dir(from: &Path) -> tempfile::TempDir {
    let to = tempfile::tempdir().unwrap();
    for (path, bytes) in read_files(from) {
        std::fs::write(to.path().join(path.file_name().unwrap()), bytes).unwrap();
    }
    to
}

/// Returns whether the first node accepts a peer that uses the certificates in `certs` to authenticate as node 2.
async fn accepts_certificates(cluster: &Cluster, certs: &Path) -> bool {
    let peer = TestPeer { certs, certificate_of: Some(2), claimed_id: 2 };
    let response = send_handshake(cluster, &cluster.cluster_id(), &peer).await;
    !response.is_empty()
}

/// Returns the entry for node `id` in a certificate status report.
fn node_entry(report: &Value, id: u64) -> &Value {
    let name = format!("{FIRST_REGION}/{id}");
    let entries = report["nodes"].as_array().unwrap();
    entries.iter().find(|entry| entry["node"] == name).unwrap()
}

fn warnings(report: &Value) -> String {
    report["warnings"].to_string()
}

/// Asserts that every node presents the certificate that is on disk for it, and has no connection that was opened with
/// a previous certificate.
async fn assert_all_in_use(cluster: &Cluster) {
    assert_eq!(cluster.served_fingerprints().await, cluster.stored_fingerprints());
    let report = cluster.certificate_status().await;
    for entry in report["nodes"].as_array().unwrap() {
        assert_eq!(entry["state"], "in use", "{report:#}");
        assert_eq!(entry["tls"]["former_links"], 0);
    }
    assert_eq!(report["replacing_authority"], false);
    assert_eq!(report["warnings"], serde_json::json!([]));
}

/// Catches a rotation that fails a request, causes an election, or leaves a previous certificate in use. Also catches a
/// CA rotation after which certificates of the previous CA are still accepted.
#[tokio::test(flavor = "multi_thread")]
async fn certificates_change_under_load() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let terms_before = terms(&cluster.wait_for_agreement().await);
    let initial_fingerprints = cluster.served_fingerprints().await;
    assert_all_in_use(&cluster).await;
    let stolen = copy_to_temp_dir(&certs_dir(&cluster));
    let load = SteadyLoad::start(cluster.clients("load"));
    load.wait_for_calls(50).await;

    // Rotate the node certificates.
    cluster.command(&["certs", "rotate"]).await;
    let rotated_fingerprints = cluster.served_fingerprints().await;
    assert!(rotated_fingerprints.iter().all(|(node, fingerprint)| initial_fingerprints[node] != *fingerprint));
    assert_all_in_use(&cluster).await;
    load.wait_for_calls(50).await;
    assert!(
        accepts_certificates(&cluster, stolen.path()).await,
        "the old certificates must stay valid until their CA is replaced"
    );

    // Rotate the CA, which invalidates the stolen certificates.
    let old_ca = std::fs::read(certs_dir(&cluster).join("authority.pem")).unwrap();
    cluster.command(&["certs", "rotate", "--authority"]).await;
    let final_fingerprints = cluster.served_fingerprints().await;
    assert!(final_fingerprints.iter().all(|(node, fingerprint)| rotated_fingerprints[node] != *fingerprint));
    assert_all_in_use(&cluster).await;
    assert_ne!(std::fs::read(certs_dir(&cluster).join("authority.pem")).unwrap(), old_ca);
    let report = cluster.certificate_status().await;
    let authorities = report["authorities"].as_array().unwrap();
    assert_eq!(authorities.len(), 1, "{report:#}");
    assert_eq!(authorities[0]["trusted_by"].as_array().unwrap().len(), 3);
    assert!(!accepts_certificates(&cluster, stolen.path()).await);
    assert!(accepts_certificates(&cluster, &certs_dir(&cluster)).await);
    load.wait_for_calls(50).await;

    // No request failed, and no election changed a Raft term.
    let (calls, failures) = load.stop().await;
    assert!(failures.is_empty(), "of {calls} calls: {failures:#?}");
    assert_eq!(terms(&cluster.wait_for_agreement().await), terms_before);
    // The new CA signs the certificates of nodes that are added later.
    cluster.command(&["add", "us-east-1/4"]).await;
    cluster.wait_for_agreement().await;
}

/// Catches a node that cannot rejoin after the certificates or the CA were replaced while it was down or paused, and a
/// cluster that cannot start after they were replaced while it was stopped.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_missed_a_rotation_rejoin() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let initial_fingerprints = cluster.stored_fingerprints();
    // One node is down during a certificate rotation, and then another during a CA rotation.
    cluster.fault(&["kill", "us-east-1/2"]).await;
    let rotated = cluster.command(&["certs", "rotate"]).await;
    let text = combined_output(&rotated);
    assert!(text.contains("us-east-1/2: killed; it will load"), "{text}");
    let report = cluster.certificate_status().await;
    assert_eq!(node_entry(&report, 2)["state"], "killed");
    cluster.command(&["restart", "us-east-1/2"]).await;
    cluster.wait_for_agreement().await;
    assert_all_in_use(&cluster).await;

    cluster.fault(&["kill", "us-east-1/3"]).await;
    cluster.command(&["certs", "rotate", "--authority"]).await;
    cluster.command(&["restart", "us-east-1/3"]).await;
    cluster.wait_for_agreement().await;
    assert_all_in_use(&cluster).await;

    // A paused node cannot report which CAs it trusts, so a CA rotation fails. The node's own certificate can be
    // rotated, and the node loads it when it resumes.
    cluster.fault(&["pause", "us-east-1/1"]).await;
    let before = read_files(&certs_dir(&cluster));
    let ca_rotation = cluster.try_command(&["certs", "rotate", "--authority"]).await;
    assert_rejected(&ca_rotation, &["nothing was changed", "us-east-1/1 is paused"]);
    assert_eq!(read_files(&certs_dir(&cluster)), before);
    let text = combined_output(&cluster.command(&["certs", "rotate", "us-east-1/1"]).await);
    assert!(text.contains("us-east-1/1: paused; it will load"), "{text}");
    cluster.command(&["resume", "us-east-1/1"]).await;
    wait::until_true("new certificate on the resumed node", wait::LONG, async || {
        let report = cluster.certificate_status().await;
        node_entry(&report, 1)["state"] == "in use"
    })
    .await;
    cluster.wait_for_agreement().await;

    // The whole cluster is stopped during a CA rotation.
    cluster.stop().await;
    let text = combined_output(&cluster.command(&["certs", "rotate", "--authority"]).await);
    assert!(text.contains("us-east-1/2: not running; it will load"), "{text}");
    cluster.start().await;
    cluster.wait_for_agreement().await;
    assert_all_in_use(&cluster).await;
    let final_fingerprints = cluster.stored_fingerprints();
    assert!(final_fingerprints.iter().all(|(node, fingerprint)| initial_fingerprints[node] != *fingerprint));
}

/// A running `certs rotate` command. Its output goes to a file, so that a test can interrupt it at a chosen step.
struct RunningRotation {
    command: Child,
    output: PathBuf,
}

impl RunningRotation {
    fn start(cluster: &Cluster, args: &[&str]) -> Self {
        let output = cluster.dir().join("rotating");
        let file = std::fs::File::create(&output).unwrap();
        let mut command = cluster.keyrum("cluster", &["certs", "rotate"]);
        command.args(args).stdin(Stdio::null());
        command.stdout(file.try_clone().unwrap()).stderr(file);
        Self { command: command.spawn().unwrap(), output }
    }

    /// Sends `signal` as soon as the command has printed `part`, and waits for the command to exit. Returns its output
    /// and exit status.
    async fn stop_at(mut self, part: &str, signal: Signal) -> (String, std::process::ExitStatus) {
        let read = || std::fs::read_to_string(&self.output).unwrap();
        wait::until_true(part, wait::LONG, async || read().contains(part)).await;
        let pid = Pid::from_raw(self.command.id().try_into().unwrap()).unwrap();
        // The command may have exited already.
        let _ = kill_process(pid, signal);
        let status = wait::until("exit of the command", wait::LONG, async || self.command.try_wait().unwrap()).await;
        (read(), status)
    }
}

/// Catches an interrupted rotation that breaks the cluster, prevents a node from starting, cannot be finished by
/// rerunning the command, or is not reported.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_rotation_is_finished_by_the_next() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    let initial_fingerprints = cluster.served_fingerprints().await;
    // Pause a node without the supervisor's knowledge. The command waits for a node that is running but does not
    // respond.
    let nodes = cluster.status().await;
    let third_node_pid = Pid::from_raw(nodes[2].pid.unwrap().try_into().unwrap()).unwrap();
    for (signal, advice) in [(Signal::INT, "run the same command again to finish"), (Signal::KILL, "")] {
        kill_process(third_node_pid, Signal::STOP).unwrap();
        let rotating = RunningRotation::start(&cluster, &[]);
        let (text, status) = rotating.stop_at("us-east-1/1: switched all", signal).await;
        assert!(!status.success() && text.contains(advice), "{text}");
        kms.create_key().send().await.unwrap();
        kill_process(third_node_pid, Signal::CONT).unwrap();
        cluster.wait_for_agreement().await;
        cluster.command(&["certs", "rotate"]).await;
        assert_all_in_use(&cluster).await;
    }
    let rotated_fingerprints = cluster.served_fingerprints().await;
    assert!(rotated_fingerprints.iter().all(|(node, fingerprint)| initial_fingerprints[node] != *fingerprint));

    // Kill a CA rotation after each of these steps.
    let stolen = copy_to_temp_dir(&certs_dir(&cluster));
    for part in ["trusts the new certificate authority", "us-east-1/1: switched all", "us-east-1/2: switched all"] {
        // The command may finish before the signal arrives. In that case, try again.
        wait::until_true("unfinished CA rotation", wait::LONG, async || {
            let rotating = RunningRotation::start(&cluster, &["--authority"]);
            rotating.stop_at(part, Signal::KILL).await;
            cluster.certificate_status().await["replacing_authority"] == true
        })
        .await;
        let report = cluster.certificate_status().await;
        assert!(warnings(&report).contains("--authority` to finish it"));
        assert_rejected(
            &cluster.try_command(&["certs", "rotate"]).await,
            &["nothing was changed", "--authority` to finish it"],
        );
        kms.create_key().send().await.unwrap();
        cluster.command(&["restart", "us-east-1/2"]).await;
        cluster.wait_for_agreement().await;
    }
    cluster.command(&["certs", "rotate", "--authority"]).await;
    assert_all_in_use(&cluster).await;
    assert!(!accepts_certificates(&cluster, stolen.path()).await);
    assert!(accepts_certificates(&cluster, &certs_dir(&cluster)).await);
    cluster.wait_for_agreement().await;
}

/// Catches a rotation that accepts an unknown node, and a corrupt certificate that replaces the good one or is not
/// reported. Also catches a missing warning before a certificate expires, and manually installed files that are not
/// loaded.
#[tokio::test(flavor = "multi_thread")]
async fn certificate_problems_are_reported_and_bad_files_are_not_loaded() {
    let cluster = Cluster::up(&ClusterSpec::one_region(3)).await;
    let before = read_files(&certs_dir(&cluster));
    assert_rejected(
        &cluster.try_command(&["certs", "rotate", "us-east-1/1", "us-east-1/9"]).await,
        &["nothing was changed", "no node us-east-1/9", "us-east-1/3"],
    );
    assert_eq!(read_files(&certs_dir(&cluster)), before);

    // Corrupt a certificate file. The node reports it and keeps its previous certificate.
    let initial_fingerprints = cluster.served_fingerprints().await;
    let file = certs_dir(&cluster).join("us-east-1-node-2.pem");
    let good = std::fs::read(&file).unwrap();
    std::fs::write(&file, "-----BEGIN CERTIFICATE-----\nAAAA\n").unwrap();
    wait::until_true("warning about the corrupt certificate", wait::LONG, async || {
        warnings(&cluster.certificate_status().await).contains("us-east-1/2: the certificate on disk")
    })
    .await;
    let report = cluster.certificate_status().await;
    let state = node_entry(&report, 2)["state"].as_str().unwrap().to_owned();
    assert_eq!(state, format!("the node still uses {}", &initial_fingerprints["us-east-1/2"][..16]));
    let status = combined_output(&cluster.command(&["status"]).await);
    assert!(status.contains("us-east-1/2: the certificate on disk"), "{status}");
    assert_eq!(cluster.served_fingerprints().await, initial_fingerprints);
    let log = cluster.node_output("us-east-1/2");
    assert!(log.contains("the previous one stays in use"), "{log}");
    let kms = sdk::client(cluster.endpoint(), FIRST_REGION, "test");
    kms.create_key().send().await.unwrap();

    // Restore the file manually. The node must load it without any command.
    std::fs::write(&file, good).unwrap();
    wait::until_true("status without warnings", wait::LONG, async || {
        cluster.certificate_status().await["warnings"].as_array().unwrap().is_empty()
    })
    .await;
    assert_all_in_use(&cluster).await;

    // A certificate that expires in 10 days causes a warning, and one that expires in 40 days does not.
    cluster.command(&["certs", "rotate", "us-east-1/2", "--days", "10"]).await;
    let expiry_warning = "us-east-1/2: its certificate expires in ";
    assert!(warnings(&cluster.certificate_status().await).contains(expiry_warning));
    let status = combined_output(&cluster.command(&["status"]).await);
    assert!(status.contains(expiry_warning), "{status}");
    let table = combined_output(&cluster.command(&["certs", "status"]).await);
    assert!(table.contains("authority ") && table.contains(expiry_warning), "{table}");
    cluster.command(&["certs", "rotate", "us-east-1/2", "--days", "40"]).await;
    assert_eq!(cluster.certificate_status().await["warnings"], serde_json::json!([]));
    // The other nodes kept their certificates.
    let final_fingerprints = cluster.served_fingerprints().await;
    for other in ["us-east-1/1", "us-east-1/3"] {
        assert_eq!(final_fingerprints[other], initial_fingerprints[other]);
    }
    cluster.wait_for_agreement().await;
}
