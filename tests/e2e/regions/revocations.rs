//! Tests that revoked access stays revoked through a forced quorum, the removal of the first Region, and the addition
//! of a Region.
//!
//! A *forced quorum* rebuilds a Region from one node, and loses the writes that this node missed. A *reconciliation*
//! (`cluster reconcile`) recovers them from the other Regions. The first Region manages the identities.

use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION, SdkFailure};
use keyrum_tests::{Cluster, ClusterSpec, wait};

const THIRD: &str = "ap-south-1";
const SECRET: &str = "a/secret+that=nobody.guesses/0001";
const ADA: &str = "AKIAADA0000000000001";
const BOB: &str = "AKIABOB0000000000001";
const UNRECOGNIZED: &str = "UnrecognizedClientException";

/// Starts a cluster whose identity file declares the users ada and bob. Only bob has a permission.
async fn start(regions: &[(&'static str, u64)], credentials: &'static str) -> Cluster {
    let mut spec = ClusterSpec { regions: regions.to_vec(), credentials, ..ClusterSpec::one_region(1) };
    let mut cluster = Cluster::prepare(&spec);
    let file = cluster.dir().join("identities.toml");
    let user = |name, key| {
        format!("[[account.user]]\nname = '{name}'\naccess_keys = [{{ id = '{key}', secret = '{SECRET}' }}]\n")
    };
    let policy = r#"policies.all = '{"Statement": {"Effect": "Allow", "Action": "kms:*", "Resource": "*"}}'"#;
    let text = format!("[[account]]\nid = '111122223333'\n{}{}{policy}\n", user("ada", ADA), user("bob", BOB));
    std::fs::write(&file, text).unwrap();
    spec.extra_config = format!("identities = {file:?}");
    cluster.set_spec(&spec);
    cluster.start().await;
    cluster
}

/// Returns the error code of ListKeys with an access key, or "ok".
async fn list_keys(cluster: &Cluster, region: &str, key: &str) -> String {
    let kms = sdk::signing_client(cluster.endpoint(), region, (key, SECRET, None));
    match kms.list_keys().send().await.map_err(sdk::classify_error) {
        Ok(_) => "ok".to_owned(),
        Err(SdkFailure::Service(code, _)) => code,
        Err(other) => format!("{other:?}"),
    }
}

async fn change_identity(cluster: &Cluster, arguments: &[&str]) {
    let output = cluster.run_keyrum("identity", arguments).await;
    assert!(output.status.success(), "{output:?}");
}

/// Revokes bob's access while node 3 of a Region is down, and then rebuilds that Region from node 3.
async fn lose_a_revocation(region: &'static str, revocation: &[&str]) -> Cluster {
    let with_node_count = |name| (name, if name == region { 3 } else { 1 });
    let regions = [FIRST_REGION, SECOND_REGION].map(with_node_count);
    let mut cluster = start(&regions, "declared").await;
    cluster.wait_until_settled().await;
    cluster.wait_for_agreement().await;
    let survivor = format!("{region}/3");
    cluster.fault(&["kill", &survivor]).await;
    change_identity(&cluster, revocation).await;
    let is_revoked = async || list_keys(&cluster, SECOND_REGION, BOB).await == UNRECOGNIZED;
    wait::until_true("the revocation", wait::LONG, is_revoked).await;
    // A message that is still queued would be delivered again after the forced quorum.
    let is_delivered = async || {
        let mut nodes = cluster.status().await.into_iter().filter(|line| line.node != survivor);
        nodes.all(|line| line.field("channels")[0]["waiting"] == 0)
    };
    wait::until_true("an empty queue", wait::LONG, is_delivered).await;
    cluster.stop().await;
    for node in ["node-1", "node-2"] {
        std::fs::remove_dir_all(cluster.data().join(region).join(node)).unwrap();
    }
    cluster.command(&["force-quorum", &survivor, "--lost", &format!("{region}/1,{region}/2")]).await;
    cluster.start().await;
    assert_eq!(list_keys(&cluster, region, BOB).await, "ok");
    cluster
}

/// Checks that the status demands a reconciliation, runs `cluster reconcile`, and checks that bob's key is then
/// rejected everywhere. Returns the output of `cluster reconcile`.
async fn reconcile(cluster: &Cluster, region: &str) -> String {
    let status = cluster.try_command(&["status", "--check"]).await;
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(!status.status.success() && text.contains("user bob"), "{status:?}");
    assert!(text.contains(&format!("keyrum cluster reconcile {region}")), "{text}");
    // No Region can be removed before the reconciliation.
    let removal = cluster.try_command(&["remove-region", SECOND_REGION, "--yes"]).await;
    assert!(String::from_utf8_lossy(&removal.stderr).contains("nothing was changed"), "{removal:?}");
    let output = cluster.command(&["reconcile", region]).await;
    for region in [FIRST_REGION, SECOND_REGION] {
        assert_eq!(list_keys(cluster, region, BOB).await, UNRECOGNIZED, "{region}");
    }
    let is_healthy = async || cluster.try_command(&["status", "--check"]).await.status.success();
    wait::until_true("a passing check", wait::LONG, is_healthy).await;
    String::from_utf8(output.stdout).unwrap()
}

/// Catches a deleted user that survives in a rebuilt Region, and a status that does not show it.
#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_user_stays_deleted_after_a_forced_quorum() {
    let cluster = lose_a_revocation(SECOND_REGION, &["delete", "111122223333:user/bob"]).await;
    reconcile(&cluster, SECOND_REGION).await;
}

/// Catches a rebuilt first Region that accepts a change to identities before it is reconciled, or rejects it
/// afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn a_forced_quorum_in_the_first_region_revives_no_access_key() {
    let cluster = lose_a_revocation(FIRST_REGION, &["delete-access-key", BOB]).await;
    let change = ["create-access-key", "111122223333:user/bob"];
    let rejected = cluster.run_keyrum("identity", &change).await;
    let remedy = format!("keyrum cluster reconcile {FIRST_REGION}");
    assert!(String::from_utf8_lossy(&rejected.stderr).contains(&remedy), "{rejected:?}");
    assert_eq!(list_keys(&cluster, SECOND_REGION, BOB).await, UNRECOGNIZED);
    // The status must say so even if the Region that it waits for is down.
    cluster.fault(&["kill", "eu-west-1/1"]).await;
    let status = String::from_utf8(cluster.command(&["status"]).await.stdout).unwrap();
    assert!(status.contains("IAM writes are frozen"), "{status}");
    cluster.command(&["restart", "eu-west-1/1"]).await;
    let is_back = async || list_keys(&cluster, SECOND_REGION, BOB).await == UNRECOGNIZED;
    wait::until_true("the restarted Region", wait::LONG, is_back).await;
    let output = reconcile(&cluster, FIRST_REGION).await;
    assert!(output.contains("user bob of account 111122223333: updated"), "{output}");
    change_identity(&cluster, &change).await;
}

/// Catches a merge or a resend that is too large for one log entry, and takes effect in parts or not at all.
#[tokio::test(flavor = "multi_thread")]
async fn many_identities_are_recovered_at_once() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let users = Vec::from_iter((0..300).map(|number| format!("[[account.user]]\nname = 'user{number}'\n")));
    let text = format!(
        "[[account]]\nid = '111122223333'\n[[account.user]]\nname = 'bob'\n\
         access_keys = [{{ id = '{BOB}', secret = '{SECRET}', active = false }}]\n{}",
        users.concat()
    );
    std::fs::write(&file, text).unwrap();
    let cluster = lose_a_revocation(FIRST_REGION, &["apply", file.path().to_str().unwrap()]).await;
    cluster.command(&["reconcile", FIRST_REGION]).await;
    for (region, event) in [(FIRST_REGION, "StagedIdentitiesMerged"), (SECOND_REGION, "IdentitiesSwitched")] {
        assert_eq!(list_keys(&cluster, region, BOB).await, UNRECOGNIZED);
        let history = cluster.run_keyrum("log", &["show", "--json", "--region", region]).await;
        assert!(String::from_utf8_lossy(&history.stdout).contains(event), "{region} has no {event}");
    }
    cluster.command(&["status", "--check"]).await;
}

/// Catches a cluster with an identity file that cannot start without its first Region, and a new first Region that
/// creates a deleted user from that file again.
#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_user_stays_deleted_without_the_first_region() {
    let mut cluster = start(&[(FIRST_REGION, 1), (SECOND_REGION, 1)], "declared").await;
    change_identity(&cluster, &["delete", "111122223333:user/bob"]).await;
    cluster.wait_until_settled().await;
    cluster.stop().await;
    std::fs::remove_dir_all(cluster.data().join(FIRST_REGION)).unwrap();
    let remove = ["remove-region", FIRST_REGION, "--lost", "--yes"];
    cluster.command(&remove).await;
    cluster.start().await;
    assert!(!cluster.try_command(&["status", "--check"]).await.status.success());
    cluster.command(&remove).await;
    cluster.stop().await;
    cluster.start().await;
    assert_eq!(list_keys(&cluster, SECOND_REGION, BOB).await, UNRECOGNIZED);
    cluster.command(&["status", "--check"]).await;
}

/// Catches a new Region that treats a declared user as the root user until the identities arrive, or that needs the
/// first Region again after a restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_region_waits_for_the_identities() {
    let cluster = start(&[(FIRST_REGION, 1), (SECOND_REGION, 1)], "any").await;
    cluster.fault(&["kill", "us-east-1/1"]).await;
    let added = cluster.command(&["add-region", THIRD, "--nodes", "1"]).await;
    assert!(String::from_utf8_lossy(&added.stdout).contains("rejects requests for now"), "{added:?}");
    assert_eq!(list_keys(&cluster, THIRD, ADA).await, "DependencyTimeoutException");
    let status = String::from_utf8(cluster.command(&["status"]).await.stdout).unwrap();
    assert!(status.contains("no:joining"), "{status}");
    let is_denied = async || {
        let code = list_keys(&cluster, THIRD, ADA).await;
        assert_ne!(code, "ok");
        code == "AccessDeniedException"
    };
    cluster.command(&["restart", "us-east-1/1"]).await;
    wait::until_true("the identities", wait::LONG, is_denied).await;
    cluster.fault(&["kill", "us-east-1/1"]).await;
    cluster.command(&["restart", "ap-south-1/1"]).await;
    wait::until_true("the restarted Region", wait::LONG, is_denied).await;
}

/// Catches a new Region that waits for the first Region although the cluster has no identities.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_identities_grows_while_its_first_region_is_down() {
    let spec = ClusterSpec { regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1)], ..ClusterSpec::one_region(1) };
    let cluster = Cluster::up(&spec).await;
    cluster.fault(&["kill", "us-east-1/1"]).await;
    cluster.command(&["add-region", THIRD, "--nodes", "1"]).await;
    let serves = async || list_keys(&cluster, THIRD, "test").await == "ok";
    wait::until_true("the new Region", wait::LONG, serves).await;
}

/// Catches a partial backup whose Region without a quorum does not know, once restored, that it may have lost writes.
#[tokio::test(flavor = "multi_thread")]
async fn a_partial_backup_records_the_log_loss() {
    let cluster = start(&[(FIRST_REGION, 2), (SECOND_REGION, 1)], "declared").await;
    cluster.fault(&["kill", "us-east-1/1"]).await;
    let backup = cluster.dir().join("backup");
    let backup = backup.to_str().unwrap();
    cluster.command(&["backup", "--output", backup, "--archive", "--partial"]).await;
    let mut restored = Cluster::prepare(&ClusterSpec {
        regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1)],
        ..ClusterSpec::one_region(1)
    });
    let config = restored.config().to_str().unwrap().to_owned();
    restored.command(&["restore", backup, "--partial", "--config", &config]).await;
    restored.start().await;
    // Nothing was lost, so the Region compares itself with the other one and resumes without an operator.
    let has_compared = async || {
        let history = restored.run_keyrum("log", &["show", "--region", FIRST_REGION]).await;
        String::from_utf8_lossy(&history.stdout).contains("RegionsReunited")
    };
    wait::until_true("the comparison", wait::LONG, has_compared).await;
    restored.command(&["status", "--check"]).await;
}

/// Catches a reconciliation that mistakes a slow link for a Region that is down.
#[tokio::test(flavor = "multi_thread")]
async fn regions_are_reconciled_over_a_slow_link() {
    let mut cluster = Cluster::prepare(&ClusterSpec {
        regions: vec![(FIRST_REGION, 1), (SECOND_REGION, 1)],
        test_clock: true,
        ..ClusterSpec::one_region(1)
    });
    cluster.start().await;
    let delay = ["delay", "1200ms", FIRST_REGION, SECOND_REGION];
    let output = cluster.run_keyrum("fault", &delay).await;
    assert!(output.status.success(), "{output:?}");
    cluster.command(&["reconcile", SECOND_REGION]).await;
}
