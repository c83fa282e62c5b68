//! The check after each step: the nodes keep the ledger's promises, and the status does not hide a broken one. A
//! promise is a ciphertext that must decrypt, or a revoked access key that must be rejected.
//!
//! If a Region breaks a promise that it is known to have stored, the check fails at once. Other problems, such as a
//! message in flight or an election, fail the check only if they persist.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::Instant;

use crate::client::{Client, Failure, ROOT_KEY};
use crate::command::CommandError;
use crate::layout::{Layout, Node};
use crate::ledger::{Credential, Ledger, Promise, Subject};
use crate::site::Site;

/// How long a problem may persist before the check fails. It allows for a busy machine.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(40);

/// How long the check waits for a node that need not serve, such as one without a quorum.
const OPTIONAL_NODE_TIMEOUT: Duration = Duration::from_millis(700);

/// The result of testing one promise on one node.
enum Verdict {
    Kept,
    Broken(String),
    Unknown(String),
}

/// Panics unless the cluster keeps its promises. With `must_be_healthy`, `cluster status --check` must also succeed.
pub(crate) async fn check(site: &mut Site, ledger: &mut Ledger, rng: &mut Rng, must_be_healthy: bool) {
    let deadline = Instant::now() + PROBLEM_TIMEOUT;
    let host = site.random_host(rng);
    loop {
        let status = site.command(host, "cluster status --check");
        let status = status.run_quietly().await;
        let is_reported_healthy = status.is_ok();
        let inspection = inspect(&mut site.layout, ledger, rng, is_reported_healthy).await;
        let problem = match (inspection, status) {
            (Ok(()), Err(CommandError(reason))) if must_be_healthy => {
                format!("the cluster stays unhealthy after all repairs: {reason}")
            }
            (Ok(()), _) => return,
            (Err(problem), Ok(_)) => {
                format!("`cluster status --check` succeeds on host {host}, but {problem}")
            }
            (Err(problem), Err(CommandError(reason))) => {
                format!("{problem}\nThe status is: {reason}")
            }
        };
        assert!(Instant::now() < deadline, "{problem}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Tests the promises on the nodes that serve requests. Returns a problem that may still resolve as an error, and
/// panics on a permanent one.
async fn inspect(
    layout: &mut Layout,
    ledger: &mut Ledger,
    rng: &mut Rng,
    is_reported_healthy: bool,
) -> Result<(), String> {
    let mut nodes = serving_nodes(layout).await?;
    rng.shuffle(&mut nodes);
    // While all Regions exchange messages, a Region must also keep the promises that it has not been seen to store.
    let is_replication_expected = is_reported_healthy || layout.is_connected();
    let mut result = Ok(());
    let mut inspected_regions = BTreeSet::new();
    for node in &nodes {
        layout.region_mut(node.region).has_served = true;
        // One node of each Region is tested on all promises. The other nodes are tested only on the promises that they
        // have not yet been seen to keep.
        let is_first_of_region = inspected_regions.insert(node.region);
        let client = node.client();
        for promise in &mut ledger.promises {
            let region = node.region;
            if !promise.required_in.contains(region)
                || !is_first_of_region && promise.confirmed_nodes.contains(&node.name)
            {
                continue;
            }
            // A Region that is known to have stored the promise must never break it.
            let is_stored = promise.stored_in.contains(region) || promise.inherited_in.contains(region);
            match test_promise(&client, promise).await {
                Verdict::Kept => promise.confirm(node),
                Verdict::Broken(detail) if is_stored => {
                    panic!("on {}, {promise} {detail}", node.name)
                }
                Verdict::Broken(detail) | Verdict::Unknown(detail) => {
                    // The revoked key still works, so this Region knows it, and a later rejection proves that the
                    // revocation has arrived.
                    if let Subject::Revocation(credential) = &mut promise.subject
                        && is_accepted(&client, credential).await.is_ok()
                    {
                        credential.known_in.insert(region);
                    }
                    if is_reported_healthy || layout.must_serve(node) && (is_stored || is_replication_expected) {
                        result = Err(format!("on {}, {promise} {detail}", node.name));
                    }
                }
            }
        }
        // Record which of the valid access keys have reached this Region.
        for credential in &mut ledger.credentials {
            if !credential.known_in.contains(node.region) && is_accepted(&client, credential).await.is_ok() {
                credential.known_in.insert(node.region);
            }
        }
    }
    // A healthy cluster must serve requests in every Region that has stored a promise.
    let mut held_in = ledger.promises.iter().flat_map(|promise| &promise.stored_in);
    match held_in.find(|region| !inspected_regions.contains(*region)) {
        Some(region) if is_reported_healthy => Err(format!("no node of {region} serves requests")),
        _ => result,
    }
}

/// Returns the nodes that serve a linearizable read, or an error if a node that must serve requests does not.
async fn serving_nodes(layout: &Layout) -> Result<Vec<Node>, String> {
    let serves = async |node: Node| {
        let client = node.client();
        let read = client.call("ListKeys", json!({ "Limit": 1 }));
        if layout.must_serve(&node) {
            let problem = |failure| format!("{} has a quorum but does not serve: {failure:?}", node.name);
            read.await.map_err(problem)?;
        } else if !matches!(tokio::time::timeout(OPTIONAL_NODE_TIMEOUT, read).await, Ok(Ok(_))) {
            return Ok(None);
        }
        assert!(
            !(node.is_wiped && node.is_voter),
            "{} lost its votes and its log, but serves requests again",
            node.name
        );
        let forged = client.call_as((ROOT_KEY, "wrong"), "ListKeys", json!({})).await;
        assert!(forged.is_err(), "{} serves a declared access key without verifying its signature", node.name);
        Ok(Some(node))
    };
    let started = layout.select(|node| node.is_started);
    let results = join_all(started.into_iter().map(serves)).await;
    results.into_iter().filter_map(Result::transpose).collect()
}

async fn test_promise(client: &Client, promise: &Promise) -> Verdict {
    match &promise.subject {
        Subject::Ciphertext { blob, plaintext, .. } => {
            match client.call("Decrypt", json!({ "CiphertextBlob": blob })).await {
                Ok(response) if response["Plaintext"] == *plaintext => Verdict::Kept,
                Ok(_) => Verdict::Broken("decrypts to another plaintext".to_owned()),
                Err(Failure::Rejected(error)) => Verdict::Broken(format!("is lost: {error}")),
                Err(Failure::Unavailable(error)) => Verdict::Unknown(format!("does not decrypt: {error}")),
            }
        }
        Subject::Revocation(credential) => match is_accepted(client, credential).await {
            Ok(()) => Verdict::Broken("is not enforced: the access key works".to_owned()),
            Err(Failure::Rejected(_)) => Verdict::Kept,
            Err(Failure::Unavailable(error)) => Verdict::Unknown(format!("cannot be tested: {error}")),
        },
    }
}

async fn is_accepted(client: &Client, credential: &Credential) -> Result<(), Failure> {
    let key = (credential.id.as_str(), credential.secret.as_str());
    let request = client.call_as(key, "ListKeys", json!({ "Limit": 1 }));
    request.await.map(drop)
}
