//! The `grants` workload: the owning account creates and revokes grants while a guest account uses them.

use keyrum_types::Operation;
use serde_json::json;

use crate::experiment::Outcome;
use crate::workload::SharedState;
use crate::workload::client::WorkloadClient;

/// The maximum number of live grants. With many grants, a successful call proves little, because another grant may
/// allow it too.
const GRANTS_MAX: usize = 6;

#[derive(Clone, Copy)]
enum Action {
    Create,
    Revoke,
    List,
}

const ACTION_WEIGHTS: &[(Action, u64)] = &[(Action::Create, 40), (Action::Revoke, 40), (Action::List, 20)];

/// Makes one call. A guest encrypts, and an owner creates, revokes or lists grants.
pub(crate) async fn step(client: &mut WorkloadClient, shared: &SharedState, is_guest: bool) {
    let key_index = client.rng.index(shared.key_count());
    let arn = shared.key(key_index);
    if is_guest {
        let input = json!({ "KeyId": arn, "Plaintext": "AAAA" });
        client.call(Operation::Encrypt, input).await;
        return;
    }

    let home = client.home;
    // This workload's artifacts are the IDs of the live grants.
    let grant_count = shared.artifacts.borrow().len();
    match client.rng.weighted(ACTION_WEIGHTS) {
        Action::Create if grant_count < GRANTS_MAX => {
            let cluster = client.api.cluster();
            let input = json!({
                "KeyId": arn, "Operations": ["Encrypt"],
                "GranteePrincipal": cluster.iam_arn(cluster.guest_account(), "root"),
                "Name": shared.unique_name("grant"),
            });
            if let Outcome::Done(response) = client.call_in(home, Operation::CreateGrant, input).await
                && let Some(id) = response["GrantId"].as_str()
            {
                shared.publish(key_index, id);
            }
        }
        Action::Create | Action::Revoke => {
            let Some(grant) = shared.random_artifact(&mut client.rng) else {
                return;
            };
            let input = json!({ "KeyId": shared.key(grant.key), "GrantId": grant.text });
            let outcome = client.call(Operation::RevokeGrant, input).await;
            if !matches!(outcome, Outcome::NotDone(_)) {
                let mut live_grants = shared.artifacts.borrow_mut();
                live_grants.retain(|other| other.text != grant.text);
            }
        }
        Action::List => drop(client.call(Operation::ListGrants, json!({ "KeyId": arn })).await),
    }
}
