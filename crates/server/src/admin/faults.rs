//! The admin routes that list, inject and clear the faults of one node: `GET`, `POST` and `DELETE /faults`.
//!
//! Only the nodes of a test cluster have [`Faults`]. Other nodes respond with status 403.

use std::sync::Arc;
use std::time::Duration;

use keyrum_peers::faults::{ActiveNodeFault, Fault, Faults, InjectFaultError, NodeFaultRequest};
use keyrum_service::Service;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::bodies::FaultsResponse;
use super::{AdminError, HostRouteHandler, parse_body};

/// How long the end of a fault waits for the identities that the node has missed, or for the rotations that were held.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the node's faults, or an error if the node is not in a test cluster.
fn require_faults<T>(faults: Option<&T>) -> Result<&T, AdminError> {
    faults.ok_or_else(|| {
        AdminError(
            403,
            "faults can be injected into test clusters only: set `test_clock = true` in the topology file, or use \
             `keyrum dev`"
                .to_owned(),
        )
    })
}

fn faults_json(faults: Vec<ActiveNodeFault>) -> Value {
    json!(FaultsResponse { faults })
}

/// Returns the active faults.
pub(super) fn list(faults: Option<&Arc<Faults>>) -> Result<Value, AdminError> {
    Ok(faults_json(require_faults(faults)?.active()))
}

/// Injects the fault that `body` describes, and returns its number.
pub(super) async fn inject(service: &Service, faults: Option<&Arc<Faults>>, body: &[u8]) -> Result<Value, AdminError> {
    let faults = require_faults(faults)?;
    let request: NodeFaultRequest = parse_body(body)?;
    // Some faults, such as a lag, must capture the node's state at the moment of injection.
    let capture = service.faults().capture_for(&request.fault, None).await;
    let number = faults.inject_with_capture(request, capture).map_err(|error| {
        let status = match error {
            InjectFaultError::NumberInUse(_) => 409,
            InjectFaultError::Invalid(_) => 400,
        };
        AdminError(status, error.to_string())
    })?;
    Ok(json!({ "number": number }))
}

/// Returns the counts of the active faults, and of those that have ended since the last such request.
pub(super) fn take_counts(faults: Option<&Arc<Faults>>) -> Result<Value, AdminError> {
    Ok(json!(require_faults(faults)?.take_counts()))
}

/// Injects the missing faults of the cluster's fault rules, which `handler` reads from the data directory.
pub(super) async fn apply_rules(handler: Option<&HostRouteHandler>) -> Result<Value, AdminError> {
    let applied = require_faults(handler)?(Value::Null).await;
    applied.map_err(|error| AdminError(500, error))
}

/// Clears the fault that the query `number=N` selects, or all faults. Returns the cleared faults and their effects.
pub(super) async fn clear(
    service: &Service,
    faults: Option<&Arc<Faults>>,
    query: Option<&str>,
) -> Result<Value, AdminError> {
    // Only a test cluster's nodes have faults, but `fault heal` follows a kill or a pause on any cluster.
    let Some(faults) = faults else {
        return Ok(faults_json(Vec::new()));
    };
    let number = match query {
        None | Some("") => None,
        Some(query) => {
            let number = query.strip_prefix("number=").and_then(|n| n.parse().ok());
            Some(number.ok_or_else(|| {
                AdminError(400, format!("invalid query {query:?}: expected number=N, where N is the number of a fault"))
            })?)
        }
    };

    let cleared = faults.clear(number);
    // A test may take the home Region down next, after which this node could not learn that it has missed nothing.
    if cleared.iter().any(|active| matches!(active.fault, Fault::Outage { .. })) {
        let _ = timeout(CATCH_UP_TIMEOUT, service.identities().wait_for_missed_identities()).await;
    }

    let held_rotations = |active: &ActiveNodeFault| matches!(active.fault, Fault::Hold { pending_rotations: true, .. });
    if cleared.iter().any(held_rotations) {
        // After a failure, the leader completes them as soon as it can.
        let _ = timeout(CATCH_UP_TIMEOUT, service.scheduler().finish_rotations()).await;
    }
    Ok(faults_json(cleared))
}
