//! The `alias-moves` workload: clients create, update, delete and resolve a few shared aliases.

use keyrum_types::Operation;
use serde_json::json;

use crate::workload::SharedState;
use crate::workload::client::WorkloadClient;

const ALIAS_COUNT: usize = 3;

fn alias(prefix: &str, number: usize) -> String {
    format!("alias/{prefix}-{number}")
}

/// Makes one random call on one of the aliases.
pub(crate) async fn step(client: &mut WorkloadClient, shared: &SharedState, workload_name: &str) {
    let alias = alias(workload_name, client.rng.index(ALIAS_COUNT));
    let key = shared.key(client.rng.index(shared.key_count()));
    let input = json!({ "AliasName": alias, "TargetKeyId": key });
    // The width of each range is the call's probability in percent.
    match client.rng.below(100) {
        0..20 => client.call(Operation::CreateAlias, input).await,
        20..45 => client.call(Operation::UpdateAlias, input).await,
        45..55 => client.call(Operation::DeleteAlias, json!({ "AliasName": alias })).await,
        _ => client.call(Operation::DescribeKey, json!({ "KeyId": alias })).await,
    };
}

/// Resolves a random alias with DescribeKey.
pub(crate) async fn read(client: &mut WorkloadClient, workload_name: &str) {
    let alias = alias(workload_name, client.rng.index(ALIAS_COUNT));
    client.call(Operation::DescribeKey, json!({ "KeyId": alias })).await;
}

/// Resolves every alias, and lists the aliases of every key.
pub(crate) async fn final_reads(client: &mut WorkloadClient, shared: &SharedState, workload_name: &str) {
    let home = client.home;
    for number in 0..ALIAS_COUNT {
        let input = json!({ "KeyId": alias(workload_name, number) });
        client.call_until_definite(home, Operation::DescribeKey, input).await;
    }
    for key in 0..shared.key_count() {
        let input = json!({ "KeyId": shared.key(key) });
        client.call_until_definite(home, Operation::ListAliases, input).await;
    }
}
