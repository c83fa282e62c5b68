//! Requests that require several permissions, of which one is missing or explicitly denied. The expected results are in
//! `parts.tsv`, whose columns are: the request, one of its permissions, the result if that permission is missing, and
//! the result if it is explicitly denied. The `matrix` module describes the notation.

use futures_util::StreamExt as _;
use serde_json::{Value, json};

use crate::authorization::callers::{Caller, IdentityFile, OWNER_ACCOUNT, identity_statement, key_statement};
use crate::authorization::matrix::{
    CONCURRENCY, Permission, actions, check_response, expected_error, is_key_resource, parse_permissions, start_cluster,
};
use crate::authorization::requests::{KeySetup, mask_new_key_id, root_statement};
use crate::authorization::table::Table;

const KEYS: &str = "arn:aws:kms:*:*:key/*";
const ALIASES: &str = "arn:aws:kms:*:*:alias/*";

/// Declares a user whose IAM policy allows `all` permissions. If IAM alone controls the `missing` permission, the
/// policy omits it, or explicitly denies it if `denied` is set.
fn add_user_lacking(
    identities: &mut IdentityFile,
    name: &str,
    all: &[Permission],
    missing: Permission,
    denied: bool,
) -> Caller {
    let (action, resource_name) = missing;
    let missing_action = [format!("kms:{action}")];
    let other_actions = actions(all.iter().filter(|permission| permission.0 != action));
    let statement =
        |effect: &str, resource: &str| json!({"Effect": effect, "Action": missing_action, "Resource": resource});
    // IAM alone controls the permissions on `*` and on an alias. For those on a key, see `key_setup_lacking`.
    let statements: Vec<Value> = match (resource_name, denied) {
        ("*", false) => vec![identity_statement("Allow", "Action", &other_actions)],
        ("alias", false) => vec![statement("Allow", KEYS)],
        ("*", true) => vec![identity_statement("Allow", "Action", &actions(all.iter())), statement("Deny", "*")],
        ("alias", true) => vec![statement("Allow", "*"), statement("Deny", ALIASES)],
        _ => vec![identity_statement("Allow", "Action", &actions(all.iter()))],
    };
    identities.add_user(OWNER_ACCOUNT, name, &statements)
}

/// Returns key policies that delegate to IAM. If the `missing` permission is on a key, that key's policy does not
/// delegate, or explicitly denies the action if `denied` is set.
fn key_setup_lacking(caller: &Caller, missing: Permission, denied: bool) -> KeySetup {
    let (action, resource_name) = missing;
    let complete = vec![root_statement()];
    let lacking = if denied {
        let deny = key_statement("Deny", &caller.arn, &[format!("kms:{action}")]);
        vec![root_statement(), deny]
    } else {
        vec![]
    };
    let (key, second) = match resource_name {
        "key" => (lacking, complete),
        _ if is_key_resource(resource_name) => (complete, lacking),
        _ => (complete.clone(), complete),
    };
    KeySetup { key_statements: key, second_key_statements: second, ..KeySetup::default() }
}

/// Catches a request that succeeds although one of its permissions is missing: on a second key, in another Region, or
/// for an action that the request implies.
#[tokio::test(flavor = "multi_thread")]
async fn every_required_permission_is_checked() {
    let matrix = Table::parse(include_str!("matrix.tsv"));
    let table = Table::parse(include_str!("parts.tsv"));
    let mut identities = IdentityFile::default();
    let mut cells = Vec::new();
    for (number, row) in table.rows.iter().enumerate() {
        let mut matrix_row = matrix.rows.iter();
        let matrix_row = matrix_row.find(|entry| entry[0] == row[0]).expect("matrix.tsv has this request");
        let (all, missing) = (parse_permissions(matrix_row[1]), parse_permissions(row[1])[0]);
        for (denied, cell) in [(false, row[2]), (true, row[3])] {
            let name = format!("part-{number}-{denied}");
            let caller = add_user_lacking(&mut identities, &name, &all, missing, denied);
            cells.push((row[0], missing, denied, cell, caller));
        }
    }
    let (_dev, _dir, fixture) = start_cluster(identities).await;
    let fixture = &fixture;
    let mut checks = Vec::new();
    for (row, missing, denied, cell, caller) in &cells {
        checks.push(async move {
            let request = fixture.prepare(row, &key_setup_lacking(caller, *missing, *denied)).await;
            let expected = expected_error(cell, &[*missing], caller, &request);
            let response = fixture.client.call(caller, &request.operation, &request.body);
            let response = if cell.ends_with("@new key") { mask_new_key_id(response.await) } else { response.await };
            check_response(cell, expected.as_ref(), &response).map_err(|error| format!("{row}, {missing:?}: {error}"))
        });
    }
    let results = futures_util::stream::iter(checks).buffered(CONCURRENCY);
    let results: Vec<_> = results.collect().await;
    let failures: Vec<_> = results.iter().filter_map(|cell| cell.as_ref().err()).collect();
    assert!(failures.is_empty(), "{} cells: {failures:#?}", failures.len());
}
