//! The `policy-races` workload: the owning account changes key policies to allow and deny a guest account, while the
//! guest uses the keys.

use keyrum_types::Operation;
use serde_json::json;

use crate::workload::SharedState;
use crate::workload::client::WorkloadClient;
use crate::workload::cluster_map::ClusterMap;

/// Returns a policy that allows the owner everything, and allows the guest to encrypt if `allows_guest` is set.
fn policy(cluster: &ClusterMap, allows_guest: bool) -> String {
    let root = |account: &str| json!({ "AWS": cluster.iam_arn(account, "root") });
    let mut statements = vec![json!({
        "Effect": "Allow", "Principal": root(&cluster.account.to_string()), "Action": "kms:*", "Resource": "*",
    })];
    if allows_guest {
        statements.push(json!({
            "Effect": "Allow", "Principal": root(cluster.guest_account()), "Action": "kms:Encrypt", "Resource": "*",
        }));
    }
    json!({ "Version": "2012-10-17", "Statement": statements }).to_string()
}

/// Makes one call. A guest encrypts, and an owner reads or replaces a key policy.
pub(crate) async fn step(client: &mut WorkloadClient, shared: &SharedState, is_guest: bool) {
    const READ_POLICY_PERCENT: u64 = 30;

    let arn = shared.key(client.rng.index(shared.key_count()));
    if is_guest {
        let input = json!({ "KeyId": arn, "Plaintext": "AAAA" });
        client.call(Operation::Encrypt, input).await;
        return;
    }
    if client.rng.percent(READ_POLICY_PERCENT) {
        client.call(Operation::GetKeyPolicy, json!({ "KeyId": arn })).await;
        return;
    }
    let allows_guest = client.rng.percent(50);
    let input = json!({ "KeyId": arn, "Policy": policy(client.api.cluster(), allows_guest) });
    client.call(Operation::PutKeyPolicy, input).await;
}
