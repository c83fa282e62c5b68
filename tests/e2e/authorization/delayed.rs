//! Grant tokens under `--propagation-delay`, where a new grant is not visible to reads at first.

use futures_util::StreamExt as _;
use keyrum_tests::wait;
use serde_json::json;

use crate::authorization::callers::{Caller, IdentityFile, OWNER_ACCOUNT, RegionClient};
use crate::authorization::matrix::{CONCURRENCY, Permission, expected_error, parse_permissions, start_cluster_with};
use crate::authorization::requests::{Fixture, KeySetup};
use crate::authorization::table::Table;

/// Creates a grant for the request of a row of `matrix.tsv`, and asserts that the request succeeds immediately with the
/// grant token and eventually without it.
///
/// Returns whether every grant was still hidden after the token had worked. If not, the lag was too short for this
/// attempt to prove anything.
async fn check_token_before_propagation(
    fixture: &Fixture,
    delayed: &RegionClient,
    caller: &Caller,
    row: &'static str,
    permissions: &[Permission],
) -> bool {
    let request = fixture.prepare(row, &KeySetup::default()).await;
    let keys = ["key", "second"].map(|resource| request.resources.get(resource));
    let mut tokens = Vec::new();
    for key in keys.into_iter().flatten() {
        wait::until_true("key in delayed reads", wait::LONG, async || {
            let body = json!({"KeyId": key});
            let described = delayed.call(&fixture.admin, "DescribeKey", &body).await;
            described.is_ok()
        })
        .await;
        let operations: Vec<_> = permissions.iter().map(|(action, _)| *action).collect();
        let granted = fixture.new_grant(key, &caller.arn, &operations).await;
        tokens.push(granted["GrantToken"].clone());
    }
    let operation = &request.operation;
    let mut with_tokens = request.body.clone();
    with_tokens["GrantTokens"] = tokens.into();
    let result_with_tokens = delayed.call(caller, operation, &with_tokens).await;
    assert!(result_with_tokens.is_ok(), "{row}: {result_with_tokens:?}");

    let error_without_tokens = delayed.call(caller, operation, &request.body).await.err();
    // `R` means that no resource-based policy allows the action.
    let denial_without = |missing: &[Permission]| expected_error("R", missing, caller, &request);
    let denied_at_first = error_without_tokens == denial_without(permissions);
    if !denied_at_first && error_without_tokens.is_some() {
        // ReEncrypt needs two grants, and only the earlier one may have propagated.
        assert_eq!(error_without_tokens, denial_without(&permissions[permissions.len() - 1..]), "{row}");
    }

    wait::until_true("grant in delayed reads", wait::LONG, async || {
        let response = delayed.call(caller, operation, &request.body).await;
        response.is_ok()
    })
    .await;
    denied_at_first
}

/// Catches a grant token that has no effect while reads are delayed, which is the purpose of tokens, and grants that
/// are exempt from the delay.
#[tokio::test(flavor = "multi_thread")]
async fn a_grant_token_works_before_the_grant_propagates() {
    let table = Table::parse(include_str!("matrix.tsv"));
    let token_column = table.columns.iter().position(|name| *name == "grant token");
    let token_column = token_column.expect("matrix.tsv has a column for grant tokens");
    let mut identities = IdentityFile::default();
    let caller = identities.add_user(OWNER_ACCOUNT, "nobody", &[]);
    let args = ["--nodes", "1", "--propagation-delay", "3s"];
    let (_dev, _dir, mut fixture) = start_cluster_with(identities, &args).await;
    // The fixture prepares requests with strong reads. Only `delayed` is subject to the delay.
    let delayed = fixture.client.clone();
    fixture.client.read_mode = Some("linearizable");
    let (fixture, delayed, caller) = (&fixture, &delayed, &caller);
    // CreateGrant and RetireGrant are writes, which are authorized against the latest state.
    let rows =
        table.rows.iter().filter(|row| row[token_column] == "yes" && !["CreateGrant", "RetireGrant"].contains(&row[0]));
    let checks: Vec<_> = rows
        .map(|row| async move {
            let (name, permissions) = (row[0], parse_permissions(row[1]));
            // A node keeps each random lag for a whole delay, so many attempts can share one that is too short.
            let description = format!("a {name} request that is denied before its grant propagates");
            let attempt = async || check_token_before_propagation(fixture, delayed, caller, name, &permissions).await;
            wait::until_true(&description, wait::LONG, attempt).await;
        })
        .collect();
    let checks: Vec<()> = futures_util::stream::iter(checks).buffered(CONCURRENCY).collect().await;
    assert_eq!(checks.len(), 18);
}
