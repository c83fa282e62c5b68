//! The `fresh-keys` and `patient-keys` workloads: clients use each key immediately after creating it.

use std::time::Duration;

use keyrum_types::Operation;
use serde_json::json;
use tokio::time::sleep;

use crate::experiment::Outcome;
use crate::workload::SharedState;
use crate::workload::client::WorkloadClient;

/// How many times a `fresh-keys` client tries to use a key that is reported as not found.
pub(crate) const FRESH_TRIES: u32 = 1;
/// How many times a `patient-keys` client tries to use a key that is reported as not found.
pub(crate) const PATIENT_TRIES: u32 = 10;

/// The wait before the first retry. It doubles with each further retry, as in the AWS SDKs.
const FIRST_WAIT: Duration = Duration::from_millis(50);

/// Creates a key and encrypts with it. Tries up to `tries` times while the key is not found.
pub(crate) async fn step(client: &mut WorkloadClient, shared: &SharedState, workload_name: &str, tries: u32) {
    let description = shared.unique_name(workload_name);
    let input = json!({ "Description": description });
    let Outcome::Done(created) = client.call(Operation::CreateKey, input).await else {
        return;
    };
    let Some(key) = created["KeyMetadata"]["KeyId"].as_str() else {
        return;
    };
    let mut wait = FIRST_WAIT;
    for _ in 0..tries {
        client.switch_nodes();
        let input = json!({ "KeyId": key, "Plaintext": "AAAA" });
        match client.call(Operation::Encrypt, input).await {
            Outcome::Refused { error, .. } if error == "NotFoundException" => {
                sleep(wait).await;
                wait *= 2;
            }
            _ => return,
        }
    }
}
