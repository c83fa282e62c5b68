//! Runs each cell of the reference's table of faults by mode. A mode must either inject the fault with an effect, or
//! reject it and name a mode that can.

use std::fs::DirEntry;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use keyrum_lab::experiment::Experiment;
use keyrum_lab::scenario::fault_modes::rows;
use keyrum_lab::scenario::{Component, ExecutionMode, FaultKind, StoreFault};
use keyrum_tests::http::RawRequest;
use keyrum_tests::{Cluster, ClusterSpec, combined_output, keyrum, powerloss_library, wait};
use serde_json::{Value, json};

/// The words of a fault, and the kind under which the lab records it.
type Example = (&'static str, FaultKind);

/// Faults whose effects real processes must execute, although no row of the table has those effects.
const OTHER_EFFECTS: [Example; 9] = [
    ("sync-fails us-east-1/follower --after 2", FaultKind::SyncFails),
    ("cut us-east-1/leader --direction out --clients", FaultKind::CutClient),
    ("minority us-east-1/leader --clients", FaultKind::Minority),
    ("cut-client us-east-1/leader --client 1", FaultKind::CutClient),
    ("lose 90% us-east-1 eu-west-1", FaultKind::Lose),
    ("bandwidth 8kbit us-east-1 eu-west-1", FaultKind::Bandwidth),
    ("answer KMSInternalException CreateKey --after-change --share 99% --times 100", FaultKind::Answer),
    ("outage us-east-1", FaultKind::Outage),
    ("cut us-east-1", FaultKind::Sever),
];

/// Returns the first section of `fault_probes.txt` whose heading has one of these names.
fn section(names: &[&str]) -> String {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/lab/fault_probes.txt");
    let text = std::fs::read_to_string(file).unwrap();
    let mut sections = text.split("\n[").filter_map(|section| section.split_once("]\n"));
    let found = sections.find(|(heading, _)| heading.split(", ").any(|name| names.contains(&name)));
    let anchor = json!(include_str!("../../../crates/lab/src/workload/kinds/anchor.pem"));
    found.unwrap().1.replace("ANCHOR", &anchor.to_string())
}

/// Returns a scenario that injects these faults one after another.
fn scenario(examples: &[Example]) -> String {
    let (mut script, mut tables) = (section(&["setup"]), section(&["tables"]));
    for &(words, kind) in examples {
        let probe = section(&[words, kind.name(), "others"]);
        if !probe.contains("FAULT") {
            tables += &format!("[[fault]]\ninject = '{words}'\nat = '2s'\nfor = '3s'\n");
        }
        script += &section(&["each"]).replace("PROBE", &probe).replace("FAULT", &format!("fault {words}"));
    }
    format!("title = 't'\nscript = '''\n{script}'''\n{tables}")
}

#[track_caller]
fn assert_rejected(output: &Output, reason: &str) {
    assert!(!output.status.success() && combined_output(output).contains(reason), "{output:?}");
    assert!(reason.contains("`keyrum lab "), "{reason}");
}

/// Runs one column of the table, and then the faults in `others`. The scenario's file follows `arguments`.
fn run_lab_column(mode: ExecutionMode, arguments: &[&str], others: &[Example]) {
    let directory = tempfile::tempdir().unwrap();
    let run = |examples: &[Example]| {
        std::fs::write(directory.path().join("s.toml"), scenario(examples)).unwrap();
        let mut command = Command::new(keyrum());
        command.current_dir(&directory).arg("lab").args(arguments);
        command.args(["s.toml", "--seed", "1", "--history", "h.json"]).output().unwrap()
    };

    let mut runs = vec![Vec::new()];
    for row in rows() {
        let example = (row.words, row.kind);
        let is_lasting = matches!(
            row.kind,
            FaultKind::BitFlip
                | FaultKind::OldDisk
                | FaultKind::LostDisk
                | FaultKind::FilesDeleted
                | FaultKind::BitRot
                | FaultKind::CertificatesEnd
        );
        match row.lab_error(mode) {
            Some(reason) => assert_rejected(&run(&[example]), &reason),
            None if is_lasting && mode == ExecutionMode::Simulation => runs.push(vec![example]),
            None => runs[0].push(example),
        }
    }
    runs.extend((!others.is_empty()).then(|| others.to_vec()));

    for examples in runs {
        let output = run(&examples);
        assert!(output.status.success(), "{}", combined_output(&output));
        let history = std::fs::read(directory.path().join("h.json")).unwrap();
        let experiment: Experiment = serde_json::from_slice(&history).unwrap();
        let mut faults = experiment.faults.iter();
        for (words, kind) in examples {
            assert!(faults.any(|fault| fault.kind == kind.name() && fault.effects != Some(0)), "{words}");
        }
    }
}

/// Catches words that a simulation accepts but ignores, or rejects without naming another mode.
#[test]
fn the_column_of_lab_sim_is_true() {
    run_lab_column(ExecutionMode::Simulation, &["sim"], &[]);
}

/// Catches words that `keyrum lab run` accepts but ignores, or rejects without naming another mode.
#[test]
fn extended_the_column_of_lab_run_is_true() {
    let power_loss = cfg!(all(target_os = "linux", target_env = "gnu"));
    let mut arguments = vec!["run"];
    if power_loss {
        arguments.extend(["--power-loss", powerloss_library().to_str().unwrap()]);
    }
    run_lab_column(ExecutionMode::Processes { power_loss }, &arguments, &OTHER_EFFECTS);
}

/// Returns the response of us-east-1, or null if there is none in time.
async fn call(cluster: &Cluster, operation: &str, input: Value, limit: Duration) -> Value {
    let request = RawRequest::kms(operation, input.to_string()).with_dummy_signature("000000000000", "us-east-1");
    match tokio::time::timeout(limit, request.send(cluster.endpoint())).await {
        Ok(Ok(response)) => serde_json::from_str(&response.text()).unwrap_or_default(),
        _ => Value::Null,
    }
}

/// Creates both kinds of custom key store. Returns the response to an Encrypt in the external one, and the ID of the other.
async fn create_key_stores(cluster: &Cluster) -> (Value, Value) {
    let call = async |operation, input| call(cluster, operation, input, wait::LONG).await;
    let [proxy, hsm] = ["proxy", "hsm"].map(|name| serde_json::from_str(&section(&[name])).unwrap());
    let mut input = call("CreateCustomKeyStore", proxy).await;
    call("ConnectCustomKeyStore", input.clone()).await;
    cluster.run_keyrum("test", &["settle"]).await;
    (input["Origin"], input["XksKeyId"]) = (json!("EXTERNAL_KEY_STORE"), json!("foo"));
    let key = call("CreateKey", input).await["KeyMetadata"]["KeyId"].take();
    let sealed = call("Encrypt", json!({ "KeyId": key, "Plaintext": "aGk=" })).await;
    (sealed, call("CreateCustomKeyStore", hsm).await)
}

/// Makes requests that a fault of this kind can affect.
async fn send_traffic(cluster: &Cluster, kind: FaultKind, (sealed, hsm): &(Value, Value)) {
    let call = async |operation, input| call(cluster, operation, input, Duration::from_millis(300)).await;
    match kind {
        FaultKind::Store(StoreFault::LocksOut) => call("ConnectCustomKeyStore", hsm.clone()).await,
        FaultKind::Store(StoreFault::Rotates) => call("Decrypt", sealed.clone()).await,
        FaultKind::Store(_) => call("Encrypt", json!({ "KeyId": sealed["KeyId"], "Plaintext": "aGk=" })).await,
        FaultKind::ReadFails => {
            cluster.run_keyrum("log", &["verify"]).await;
            // A new cluster has nothing on disk to verify until it has some entries.
            call("CreateKey", json!({})).await
        }
        _ => {
            let key = call("CreateKey", json!({ "MultiRegion": true })).await;
            call("ReplicateKey", json!({ "KeyId": key["KeyMetadata"]["KeyId"], "ReplicaRegion": "eu-west-1" })).await
        }
    };
}

/// Injects a fault as the client packages do, and returns the result.
async fn inject(cluster: &Cluster, words: &str) -> Value {
    let output = cluster.run_keyrum("fault", &[words, "--json"]).await;
    assert!(output.status.success(), "{words}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

async fn fault_report(cluster: &Cluster) -> Value {
    RawRequest::keyrum_route("GET", "faults").send(cluster.endpoint()).await.unwrap().json()
}

fn has_stopped_node(report: &Value) -> bool {
    report["nodes"].as_array().unwrap().iter().any(|node| node["running"] == false)
}

/// Writes until the newest history segment of every node in us-east-1 has data. On a new node, it may be empty.
async fn write_history(cluster: &Cluster) {
    let key = call(cluster, "CreateKey", json!({}), wait::LONG).await["KeyMetadata"]["KeyId"].take();
    let has_history = |data: &Path| {
        let files = std::fs::read_dir(data.join("store/history")).unwrap();
        let segments = files.flatten().filter(|file| file.file_name().to_string_lossy().parse::<u64>().is_ok());
        let newest = segments.max_by_key(DirEntry::file_name);
        newest.is_some_and(|file| file.metadata().is_ok_and(|metadata| metadata.len() > 0))
    };

    wait::until_true("event history on every disk", wait::LONG, async || {
        call(cluster, "UpdateKeyDescription", json!({ "KeyId": key, "Description": "d" }), wait::LONG).await;
        let nodes = cluster.status().await;
        nodes.iter().filter(|report| report.node.starts_with("us-east-1/")).all(|report| has_history(&report.data))
    })
    .await;
}

/// Corrupts a follower, checks that it no longer runs, and replaces it with the node `new_id`. With a damaged event
/// history, it must start instead, and set the file aside.
async fn observe_corruption(cluster: &Cluster, words: &str, new_id: usize) {
    let damages_history = words.ends_with(" history");
    if damages_history {
        write_history(cluster).await;
    }

    // The journal must end with an entry that the node has acknowledged.
    call(cluster, "CreateKey", json!({}), wait::LONG).await;
    cluster.run_keyrum("test", &["settle"]).await;
    let killed = inject(cluster, "kill us-east-1/follower").await;
    let node = killed["node"].as_str().unwrap();
    assert_ne!(node, cluster.leader().await);
    inject(cluster, words).await;

    if damages_history {
        cluster.command(&["restart", node]).await;
        let report = cluster.status().await.into_iter().find(|report| report.node == node).unwrap();
        let files = std::fs::read_dir(report.data.join("store/history")).unwrap();
        let names = Vec::from_iter(files.map(|file| file.unwrap().file_name().into_string().unwrap()));
        assert!(names.iter().any(|name| name.contains(".damaged-")), "{names:?}");
        return;
    }

    cluster.try_command(&["restart", node]).await;
    wait::until_true(words, wait::LONG, async || has_stopped_node(&fault_report(cluster).await)).await;
    cluster.command(&["remove", node]).await;
    cluster.command(&["add", &format!("us-east-1/{new_id}")]).await;
}

/// Longer than an idle thread of the runtime lives.
const IDLE_THREADS_GONE: Duration = Duration::from_millis(2500);

/// Returns the number of effects of all active faults.
fn effect_count(report: &Value) -> u64 {
    report["faults"].as_array().unwrap().iter().filter_map(|fault| fault["effect_count"].as_u64()).sum()
}

/// Returns whether a node does not serve on its own port, whatever the supervisor reports about it.
async fn has_silent_node(cluster: &Cluster) -> bool {
    for node in cluster.status().await {
        let health = RawRequest::keyrum_route("GET", "health");
        let response = tokio::time::timeout(Duration::from_secs(1), health.send(&node.api)).await;
        if !matches!(response, Ok(Ok(response)) if response.status == 200) {
            return true;
        }
    }
    false
}

/// Injects a fault, waits for an effect after the idle threads have ended, and heals the fault.
async fn observe(cluster: &Cluster, (words, kind): (&str, FaultKind), stores: &(Value, Value)) {
    inject(cluster, words).await;
    tokio::time::sleep(IDLE_THREADS_GONE).await;

    // A hung disk counts each operation only when it begins to wait.
    let earlier_effects = if kind == FaultKind::HungDisk { 0 } else { effect_count(&fault_report(cluster).await) };
    let may_stop_node = matches!(kind.component(), Component::Process | Component::Disk);
    wait::until_true(words, wait::LONG, async || {
        send_traffic(cluster, kind, stores).await;
        let report = fault_report(cluster).await;
        effect_count(&report) > earlier_effects
            || may_stop_node && has_stopped_node(&report) && has_silent_node(cluster).await
    })
    .await;

    // A node that is just stopping because of its disk can fail the first attempt.
    wait::until_true("a healed cluster", wait::LONG, async || {
        let healed = cluster.run_keyrum("fault", &["heal"]).await;
        combined_output(&healed).contains("no faults to clear")
    })
    .await;
}

async fn wait_until_settled(cluster: &Cluster) {
    wait::until_true("a settled cluster", wait::LONG, async || {
        // After a full disk, a node restarts on its own, some time after the heal.
        cluster.try_command(&["status", "--check"]).await.status.success()
            && cluster.run_keyrum("test", &["settle"]).await.status.success()
    })
    .await;
}

async fn start_cluster() -> Cluster {
    let regions = vec![("us-east-1", 4), ("eu-west-1", 1)];
    Cluster::up(&ClusterSpec { regions, snapshot_entries: 20, ..ClusterSpec::one_region(4) }).await
}

/// Catches words that `keyrum fault` accepts but ignores, or rejects without naming another mode, and a fault that ends
/// before it is healed.
#[tokio::test]
async fn extended_the_column_of_a_running_cluster_is_true() {
    let cluster = start_cluster().await;
    let stores = create_key_stores(&cluster).await;
    for (nth, row) in rows().iter().enumerate() {
        if let Some(reason) = &row.cluster_error {
            assert_rejected(&cluster.run_keyrum("fault", &[row.words]).await, reason);
            continue;
        }

        wait_until_settled(&cluster).await;
        match row.kind {
            FaultKind::BitFlip | FaultKind::Tear => observe_corruption(&cluster, row.words, 5 + nth).await,
            _ => observe(&cluster, (row.words, row.kind), &stores).await,
        }
    }
}

/// Observes each lasting fault of a single node on a process that `respawn` has just started, and whose name it returns.
async fn observe_on_new_processes(mut respawn: impl AsyncFnMut(&Cluster) -> String) {
    let cluster = start_cluster().await;
    let no_stores = (Value::Null, Value::Null);
    for row in rows() {
        let is_corruption = matches!(row.kind, FaultKind::BitFlip | FaultKind::Tear);
        let targets = Vec::from_iter(row.words.split(' ').filter(|word| word.starts_with("us-east-1/")));
        if row.cluster_error.is_some() || is_corruption || targets.len() != 1 {
            continue;
        }

        wait_until_settled(&cluster).await;
        let words = row.words.replace(targets[0], &respawn(&cluster).await);
        observe(&cluster, (&words, row.kind), &no_stores).await;
    }
}

/// Catches a fault that ends with the thread that restarted its node.
#[tokio::test]
async fn faults_last_on_a_restarted_node() {
    observe_on_new_processes(async |cluster| {
        cluster.command(&["restart", "us-east-1/4"]).await;
        "us-east-1/4".to_owned()
    })
    .await;
}

/// Catches a fault that ends with the thread that added its node.
#[tokio::test]
async fn faults_last_on_an_added_node() {
    let mut newest = 4;
    observe_on_new_processes(async |cluster| {
        cluster.command(&["remove", &format!("us-east-1/{newest}")]).await;
        newest += 1;
        let node = format!("us-east-1/{newest}");
        cluster.command(&["add", &node]).await;
        node
    })
    .await;
}

/// Catches a fault that ends with the thread that reset the cluster.
#[tokio::test]
async fn faults_last_after_a_reset() {
    observe_on_new_processes(async |cluster| {
        let reset = cluster.run_keyrum("test", &["reset"]).await;
        assert!(reset.status.success(), "{reset:?}");
        "us-east-1/4".to_owned()
    })
    .await;
}
