//! The `lists` workload: clients create and delete aliases while some of them paginate through the list of aliases.

use keyrum_consensus::ReadMode;
use keyrum_types::Operation;
use serde_json::{Value, json};

use crate::workload::{Phase, SharedState};

use crate::workload::client::WorkloadClient;

/// The maximum number of aliases. It exceeds `PAGE_SIZE`, so that a listing takes several calls.
const ALIASES_MAX: usize = 12;
const PAGE_SIZE: usize = 3;

/// Creates or deletes a random alias. A client with `paginates` set sometimes lists all aliases instead.
pub(crate) async fn step(client: &mut WorkloadClient, shared: &SharedState, name: &str, paginates: bool) {
    const LIST_PERCENT: u64 = 30;
    const CREATE_PERCENT: u64 = 60;

    if paginates && client.rng.percent(LIST_PERCENT) {
        let reads = client.reads;
        return paginate(client, Operation::ListAliases, reads).await;
    }
    let alias = format!("alias/{name}-{}", client.rng.index(ALIASES_MAX));
    let key = shared.key(client.rng.index(shared.key_count()));
    if client.rng.percent(CREATE_PERCENT) {
        let input = json!({ "AliasName": alias, "TargetKeyId": key });
        client.call(Operation::CreateAlias, input).await;
    } else {
        client.call(Operation::DeleteAlias, json!({ "AliasName": alias })).await;
    }
}

/// Returns one page of a list. Only a final read insists on a response.
async fn page(client: &mut WorkloadClient, operation: Operation, input: &Value) -> Option<Value> {
    if client.phase.get() == Phase::FinalReads {
        return client.call_until_definite(client.home, operation, input.clone()).await;
    }
    client.call(operation, input.clone()).await.response().cloned()
}

/// Paginates through a whole list, and stops early if a call fails.
pub(crate) async fn paginate(client: &mut WorkloadClient, operation: Operation, reads: ReadMode) {
    let previous_reads = std::mem::replace(&mut client.reads, reads);
    let mut input = json!({ "Limit": PAGE_SIZE });
    while let Some(response) = page(client, operation, &input).await {
        if response["Truncated"] != true {
            break;
        }
        input["Marker"] = response["NextMarker"].clone();
    }
    client.reads = previous_reads;
}
