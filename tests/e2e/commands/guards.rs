//! Tests the checks that keep a command from losing keys or members.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keyrum_store::{RealDisk, Store, StoreConfig};

use super::*;
use crate::cluster::key_files::Terminal;

/// Catches a stop that takes a node's silence for saved keys, and one that a silent node blocks despite intact files.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_node_blocks_a_stop_only_if_its_keys_are_at_risk() {
    let (_cluster, operator) = start(&[(US, 1)]).await;
    let file = operator.data.join(US).join("domain.key");
    let intact = fs::read(&file).unwrap();
    operator.run("fault pause us-east-1/1").await;

    fs::write(&file, "corrupt").unwrap();
    operator.assert_fails("cluster stop", "us-east-1/1 does not respond").await;
    fs::write(&file, intact).unwrap();
    operator.run("cluster stop").await;
}

/// Catches a node with an outdated key file that vouches for the silent holder of the active version.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_the_active_version_does_not_allow_a_stop() {
    let (_cluster, operator) = start(&[(US, 2)]).await;
    let file = operator.data.join(US).join("domain.key");
    let outdated = fs::read(&file).unwrap();
    operator.run("domain-key rotate").await;
    // A restart makes the nodes record the active version beside the key file first.
    operator.run("cluster restart us-east-1/2").await;
    operator.run("fault kill us-east-1/2").await;
    operator.run("fault pause us-east-1/1").await;

    fs::write(&file, outdated).unwrap();
    operator.run("cluster restart us-east-1/2").await;
    operator.assert_fails("cluster stop", "us-east-1/1 does not respond").await;
}

/// Catches a forced quorum that takes a hung node on the same host for lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_hung_node_is_not_lost() {
    let (mut cluster, operator) = start(&[(US, 2)]).await;
    cluster.stop().await;

    let store = operator.data.join(US).join("node-2/store");
    let _held = Store::open(RealDisk::shared(), &store, StoreConfig::default()).unwrap();
    operator.assert_fails("cluster force-quorum us-east-1/1 --lost us-east-1/2", "us-east-1/2 is running").await;
}

/// Catches a preview that counts a deleted replica, or a primary that is being deleted, as able to decrypt.
#[tokio::test(flavor = "multi_thread")]
async fn a_preview_counts_the_members_that_can_decrypt() {
    let (_cluster, operator) = start(&[(US, 1), (EU, 1)]).await;
    let (unusable, lost) = (operator.replicated_key(US, EU).await, operator.replicated_key(EU, US).await);
    operator.run("fault hold").await;
    for key in [&unusable, &lost] {
        operator.schedule_deletion(US, key).await;
    }
    operator.run("clock advance 8d").await;

    let preview = operator.try_run("cluster remove-region eu-west-1").await.unwrap_err();
    for (key, effect) in [(unusable, "cannot decrypt"), (lost, "are lost")] {
        assert!(preview.lines().any(|line| line.contains(effect) && line.contains(key.as_str().unwrap())), "{preview}");
    }
}

/// Catches a preview that counts a Creating replica without material as able to decrypt, or one with material as unable.
#[tokio::test(flavor = "multi_thread")]
async fn a_preview_knows_which_new_replicas_lack_material() {
    let (_cluster, operator) = start(&[(US, 1), (EU, 1)]).await;
    let external = operator.create_key(EU, json!({ "MultiRegion": true, "Origin": "EXTERNAL" })).await;
    let algorithm = "RSAES_OAEP_SHA_256";
    let request = json!({ "KeyId": external, "WrappingAlgorithm": algorithm, "WrappingKeySpec": "RSA_2048" });
    let parameters = operator.call(EU, "GetParametersForImport", request).await;
    let public_key = STANDARD.decode(parameters["PublicKey"].as_str().unwrap()).unwrap();
    let request = json!({
        "KeyId": external,
        "ImportToken": parameters["ImportToken"],
        "EncryptedKeyMaterial": STANDARD.encode(keyrum_tests::import::wrap(algorithm, &public_key, &[7; 32])),
        "ExpirationModel": "KEY_MATERIAL_DOES_NOT_EXPIRE",
    });
    operator.call(EU, "ImportKeyMaterial", request).await;

    let generated = operator.create_key(EU, json!({ "MultiRegion": true })).await;
    operator.run("fault hold").await;
    for key in [&external, &generated] {
        operator.call(EU, "ReplicateKey", json!({ "KeyId": key, "ReplicaRegion": US })).await;
        let replica = operator.call(US, "DescribeKey", json!({ "KeyId": key })).await;
        assert_eq!(replica["KeyMetadata"]["KeyState"], "Creating");
    }

    let preview = operator.try_run("cluster remove-region eu-west-1").await.unwrap_err();
    let warning = preview.lines().find(|line| line.contains("cannot decrypt")).unwrap_or_default();
    assert_eq!([external, generated].map(|key| warning.contains(key.as_str().unwrap())), [true, false], "{preview}");
}

/// Catches a removal that loses a key which was created after its preview, and a prompt that blocks other commands.
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_stops_if_its_loss_has_grown() {
    let (_cluster, operator) = start(&[(US, 1), (EU, 1)]).await;
    let mut terminal = Terminal::new();
    let mut removal = terminal.run(operator.command("cluster remove-region eu-west-1"));
    terminal.expect_text("type yes").await;

    let key = operator.create_key(EU, json!({})).await;
    operator.run("clock advance 1d").await;
    terminal.type_text("yes\n");
    terminal.expect_text("only in eu-west-1 (1)").await;

    assert!(!removal.wait().unwrap().success());
    operator.call(EU, "DisableKey", json!({ "KeyId": key })).await;
    operator.run("cluster status --check").await;
}

/// Catches a learner that only Raft knows, which passes the status check and cannot be removed.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_record_is_reported_and_removed() {
    let (cluster, operator) = start(&[(US, 2)]).await;
    let [first, second] = [0, 1].map(|index| &cluster.ready().regions[US].nodes[index]);
    operator.run("cluster remove us-east-1/2").await;

    let token = fs::read_to_string(first.data.join("admin.token")).unwrap();
    let late_addition = RawRequest {
        path: "/members/add".to_owned(),
        headers: vec![("authorization", format!("Bearer {}", token.trim()))],
        ..RawRequest::kms("", json!({ "id": 2, "addr": second.peer }).to_string())
    };
    assert!(late_addition.send(&first.admin).await.unwrap().status.is_success());

    operator.assert_fails("cluster status --check", "keyrum cluster remove us-east-1/2").await;
    operator.run("cluster remove us-east-1/2").await;
    operator.run("domain-key rotate").await;
}

/// Catches a rerun that skips a Region although a node has left with the version of the first run.
#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_after_a_removal_creates_a_new_version() {
    let (_cluster, operator) = start(&[(US, 2), (EU, 1)]).await;
    operator.run("fault kill eu-west-1/1").await;
    operator.assert_fails("domain-key rotate", "no node of eu-west-1 responds").await;
    operator.heal().await;

    operator.run("cluster remove us-east-1/2").await;
    operator.run("domain-key rotate").await;
    assert_eq!(operator.active_version(US).await, 3);
}

/// Catches a rerun for one Region that distrusts the version of the first run, because a node had left before that run.
#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_rotation_after_a_removal_creates_no_further_version() {
    let (_cluster, operator) = start(&[(US, 4)]).await;
    operator.run("cluster remove us-east-1/4").await;
    operator.run("fault kill us-east-1/3").await;
    operator.assert_fails("domain-key rotate --wait 1s", "The command stopped waiting").await;

    // Keep the rotation unfinished until the rerun has begun.
    let mut terminal = Terminal::new();
    let mut rerun = terminal.run(operator.command("domain-key rotate"));
    terminal.expect_text("resuming the unfinished rotation to version 2").await;
    operator.heal().await;
    terminal.expect_text("back up the domain key now").await;
    assert!(rerun.wait().unwrap().success());
    assert_eq!(operator.active_version(US).await, 2);
}

/// Catches an old backup that puts a destroyed version back into the key file of running nodes.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_leaves_a_version_destroyed() {
    let (_cluster, operator) = start(&[(US, 1)]).await;
    for line in
        ["domain-key backup --plain --output old", "domain-key rotate", "clock advance 2d", "domain-key destroy 1"]
    {
        operator.run(line).await;
    }

    let key_file = || std::fs::read(operator.data.join(US).join("domain.key")).unwrap();
    let before = key_file();
    operator.run("domain-key restore --from old").await;
    assert!(key_file() == before);
}

/// Catches an apply that leaves the trust policy of an unchanged role unbound, as an interrupted one has stored it. A
/// later user of the same name could then assume the role.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_apply_binds_trust_policies() {
    const ADA: &str = "arn:aws:iam::111122223333:user/ada";
    let (_cluster, operator) = start(&[(US, 1)]).await;
    let statement = json!({ "Effect": "Allow", "Principal": { "AWS": ADA }, "Action": "sts:AssumeRole" });
    let trust = json!({ "Version": "2012-10-17", "Statement": [statement] });
    let role = format!("[[account]]\nid = '111122223333'\n[[account.role]]\nname = 'admin'\ntrust = '{trust}'\n");
    for text in [role.clone(), role + "[[account.user]]\nname = 'ada'\n"] {
        fs::write(operator.dir.path().join("identities.toml"), text).unwrap();
        operator.run("identity apply identities.toml").await;
    }
    assert!(operator.run("identity show admin").await.contains(ADA));

    // A bound policy shows a deleted user by its unique ID.
    operator.run("identity delete ada").await;
    assert!(!operator.run("identity show admin").await.contains(ADA));
}

/// Catches a learner that becomes a voter while it is seconds behind, so that writes have to wait for it.
#[test]
fn a_slow_learner_does_not_stall_writes() {
    const SCENARIO: &str = r#"
        title = "Replace a dead node over a narrow link"
        minutes = 0.75
        topology = { regions = 1, snapshot_every = 10000 }
        workload = [{ kind = "key-lifecycle", pause = "60ms" }]
        fault = [
            { inject = "kill us-east-1/follower", at = "5s" },
            { inject = "member-added us-east-1", at = "14998ms" },
            { inject = "bandwidth 128kbit us-east-1/4", at = "15s" },
        ]"#;
    const TWO_ELECTION_TIMEOUTS_US: u64 = 1_400_000;

    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("scenario.toml"), SCENARIO).unwrap();
    let args = "lab sim scenario.toml --seed 1 --measure --history history.json".split(' ');
    let output = Command::new(keyrum()).args(args).current_dir(&dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let history: Value = serde_json::from_slice(&fs::read(dir.path().join("history.json")).unwrap()).unwrap();
    let calls = history["calls"].as_array().unwrap().iter();
    let times = calls.filter_map(|call| call["start_us"].as_u64().zip(call["end_us"].as_u64()));
    let during_addition = times.filter(|(start, _)| (15_000_000..44_000_000).contains(start));
    let longest_us = during_addition.map(|(start, end)| end - start).max().unwrap();
    assert!(longest_us <= TWO_ELECTION_TIMEOUTS_US, "{longest_us}");
}
