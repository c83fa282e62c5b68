//! The `identities` workload: each client creates its own roles, allows and denies them a KMS operation through the IAM
//! API, and calls KMS as those roles.
//!
//! A history has only KMS calls, so the clients check the decisions themselves. An acknowledged policy must apply at once
//! in the first Region, which serves IAM, and in every Region by the final reads. A write with an unknown outcome can be
//! applied at any later time, so its client continues with a new role.

use std::time::Duration;

use keyrum_consensus::ReadMode;
use keyrum_types::Operation;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::experiment::Outcome;
use crate::names::{account, iam_arn};
use crate::state_checks::Finding;
use crate::workload::client::WorkloadClient;
use crate::workload::worker::Worker;

const CHECK: &str = "role-policies";
/// The index of the Region that serves IAM.
const HOME_REGION: usize = 0;
/// How long a client's final reads wait for its last changes to reach the other Regions.
const DELIVERY_WAIT: Duration = Duration::from_secs(5);
/// How long a final read is repeated while it is neither allowed nor denied.
const DECISION_WAIT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

struct Role {
    name: String,
    /// Whether its last acknowledged policy allows ListAliases, which needs no key policy.
    is_allowed: bool,
}

/// Runs one client from its first call to its final reads.
pub(crate) async fn run(worker: &Worker, mut client: WorkloadClient) {
    let mut roles = Vec::<Role>::new();
    let mut created = 0;
    while client.is_working() {
        if roles.len() < worker.workload.key_count {
            let name = format!("{}-{}-{created}", worker.name, worker.index);
            if create_role(&mut client, &name).await {
                roles.push(Role { name, is_allowed: false });
                created += 1;
            }
        } else {
            let index = client.rng.index(roles.len());
            if client.rng.percent(40) {
                let role = &roles[index];
                let region = client.home;
                let must_be_current = region == HOME_REGION && client.reads == ReadMode::Linearizable;
                let finding = call_as(&mut client, role, region).await.unwrap_or_default();
                worker.progress.findings.borrow_mut().extend(finding.filter(|_| must_be_current));
            } else {
                let role = roles.swap_remove(index);
                roles.extend(reverse_policy(worker, &mut client, role).await);
            }
        }
        worker.pause(&mut client).await;
    }

    worker.wait_for_final_reads(&mut client).await;
    let deadline = Instant::now() + DELIVERY_WAIT;
    for region in 0..client.region_count() {
        for role in &roles {
            while let Some(finding) = final_call_as(&mut client, role, region).await {
                if region == HOME_REGION || Instant::now() >= deadline {
                    return worker.progress.findings.borrow_mut().push(finding);
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Creates a role without permissions, and returns whether it is known to exist.
async fn create_role(client: &mut WorkloadClient, name: &str) -> bool {
    let root = iam_arn(&account().to_string(), "root");
    let statement = json!({ "Effect": "Allow", "Principal": { "AWS": root }, "Action": "sts:AssumeRole" });
    let trust = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
    let parameters = [("RoleName", name), ("AssumeRolePolicyDocument", &trust)];
    let outcome = client.api.call_iam("CreateRole", &parameters).await;
    outcome.response().is_some() || outcome.error() == Some("EntityAlreadyExists")
}

/// Revokes a role's permission, or gives it back. Returns the role, unless its policy is now unknown.
async fn reverse_policy(worker: &Worker, client: &mut WorkloadClient, role: Role) -> Option<Role> {
    let is_allowed = !role.is_allowed;
    let effect = if is_allowed { "Allow" } else { "Deny" };
    let statement = json!({ "Effect": effect, "Action": "kms:ListAliases", "Resource": "*" });
    let policy = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
    let parameters = [("RoleName", &*role.name), ("PolicyName", "lab"), ("PolicyDocument", &policy)];
    match client.api.call_iam("PutRolePolicy", &parameters).await {
        Outcome::Done(_) => {
            let writes = &worker.progress.identity_writes;
            writes.set(writes.get() + 1);
            Some(Role { is_allowed, ..role })
        }
        Outcome::Refused { .. } | Outcome::NotDone(_) => Some(role),
        Outcome::Unknown(_) => None,
    }
}

/// Like [`call_as`], but a Region that never decides the call, as when it lacks the role, is a finding too.
async fn final_call_as(client: &mut WorkloadClient, role: &Role, region: usize) -> Option<Finding> {
    let deadline = Instant::now() + DECISION_WAIT;
    loop {
        match call_as(client, role, region).await {
            Ok(finding) => return finding,
            Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            Err(cause) => {
                let (region, name) = (client.region_name(region), &role.name);
                let message = format!("{region} has recovered, but neither allows nor denies the role {name}: {cause}");
                return Some(Finding::new(CHECK, message));
            }
        }
    }
}

/// Calls KMS as a role. Returns a finding if the decision is not that of the role's last acknowledged policy, and fails
/// with the cause if there is no decision.
async fn call_as(client: &mut WorkloadClient, role: &Role, region: usize) -> Result<Option<Finding>, String> {
    client.api.caller.role = Some(role.name.clone());
    let outcome = client.call_in(region, Operation::ListAliases, json!({ "Limit": 1 })).await;
    let (observed, required) = match (is_allowed(outcome)?, role.is_allowed) {
        (false, true) => ("denied", "allows"),
        (true, false) => ("allowed", "does not allow"),
        (true, true) | (false, false) => return Ok(None),
    };
    let message = format!(
        "{} {observed} call #{} of the role {}, whose last acknowledged policy {required} ListAliases",
        client.region_name(region),
        client.api.last_call,
        role.name
    );
    Ok(Some(Finding::new(CHECK, message)))
}

/// Returns whether a call was allowed, or the reason why its outcome does not tell.
fn is_allowed(outcome: Outcome) -> Result<bool, String> {
    match outcome {
        Outcome::Done(_) => Ok(true),
        _ if outcome.error() == Some("AccessDeniedException") => Ok(false),
        Outcome::Refused { message: cause, .. } | Outcome::NotDone(cause) | Outcome::Unknown(cause) => Err(cause),
    }
}
