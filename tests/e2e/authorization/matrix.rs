//! Tests every operation with every way to allow or deny it. The expected results are in `matrix.tsv` and `parts.tsv`,
//! which are written manually from the AWS documentation.
//!
//! A row of the matrix has a request's name, its required permissions, and one cell for each setup of policies and
//! grants. A cell is `yes` for success, `-` if the setup does not apply, or the reason for the AccessDeniedException:
//!
//! - `R` or `I`: no resource-based policy, or no identity-based policy, allows the action.
//! - `DR` or `DI`: a resource-based or an identity-based policy explicitly denies the action.
//! - `cross`: the operation cannot be called from another account.
//!
//! If the denied permission is not the row's first one, `:ACTION@RESOURCE` follows the reason. For a caller in another
//! account, the message says `this resource` instead of an ARN.

use std::collections::BTreeSet;

use futures_util::StreamExt as _;
use keyrum_tests::Dev;
use keyrum_tests::sdk::{FIRST_REGION, HIDDEN_RESOURCE_REASON, SECOND_REGION};
use keyrum_types::Operation;

use crate::authorization::callers::{
    ApiResult, Caller, IdentityFile, OTHER_ACCOUNT, OWNER_ACCOUNT, RegionClient, identity_statement, key_statement,
    wait_until_recognized,
};
use crate::authorization::explainer::Explainer;
use crate::authorization::requests::{Fixture, KeySetup, PreparedRequest, root_statement};
use crate::authorization::table::{Table, check_generated, markdown_table, merge_rows};

/// The manual page whose tables these tests generate.
pub(crate) const REFERENCE_PAGE: &str = "docs/reference/authorization.md";

/// The operations that support `DryRun`. Source: AWS KMS Developer Guide, "Testing your permissions".
const DRY_RUN_OPERATIONS: [&str; 17] = [
    "CreateGrant",
    "Decapsulate",
    "Decrypt",
    "DeriveSharedSecret",
    "Encapsulate",
    "Encrypt",
    "GenerateDataKey",
    "GenerateDataKeyPair",
    "GenerateDataKeyPairWithoutPlaintext",
    "GenerateDataKeyWithoutPlaintext",
    "GenerateMac",
    "ReEncrypt",
    "RetireGrant",
    "RevokeGrant",
    "Sign",
    "Verify",
    "VerifyMac",
];

/// The number of columns before a row's cells: the request's name and its permissions.
const LABEL_COLUMNS: usize = 2;

/// The number of cases that run concurrently.
pub(crate) const CONCURRENCY: usize = 6;

/// A permission that a request requires: an action, and the tables' name for a resource.
pub(crate) type Permission = (&'static str, &'static str);

/// Parses a space-separated list of `ACTION@RESOURCE` permissions.
pub(crate) fn parse_permissions(text: &'static str) -> Vec<Permission> {
    let parts = text.split(' ');
    let parts = parts.map(|part| part.split_once('@').expect("a permission has the form ACTION@RESOURCE"));
    parts.collect()
}

/// Returns the distinct actions of the permissions, with the prefix `kms:`.
pub(crate) fn actions<'n>(permissions: impl Iterator<Item = &'n Permission>) -> Vec<String> {
    let names: BTreeSet<_> = permissions.map(|(action, _)| format!("kms:{action}")).collect();
    names.into_iter().collect()
}

/// Returns whether a resource name of the tables refers to an existing key, whose key policy then applies. These are
/// the request's key, its second key, the replica in the other Region (`there`), and a ciphertext's key (`blob`).
pub(crate) fn is_key_resource(resource_name: &str) -> bool {
    ["key", "second", "there", "blob"].contains(&resource_name)
}

/// The users for one row of the matrix.
struct RowUsers {
    /// Is allowed exactly the required actions.
    allowed: Caller,
    /// Is allowed everything except the required actions.
    allowed_other_actions: Caller,
    /// Is allowed everything, but explicitly denied the required actions.
    denied: Caller,
    /// Is in the other account, and allowed exactly the required actions.
    cross_account: Caller,
}

fn add_row_users(identities: &mut IdentityFile, row: usize, permissions: &[Permission]) -> RowUsers {
    let (all, required_actions) = (["kms:*".to_owned()], actions(permissions.iter()));
    let allow = identity_statement("Allow", "Action", &required_actions);
    RowUsers {
        allowed: identities.add_user(OWNER_ACCOUNT, &format!("only-{row}"), std::slice::from_ref(&allow)),
        allowed_other_actions: identities.add_user(
            OWNER_ACCOUNT,
            &format!("rest-{row}"),
            &[identity_statement("Allow", "NotAction", &required_actions)],
        ),
        denied: identities.add_user(
            OWNER_ACCOUNT,
            &format!("barred-{row}"),
            &[identity_statement("Allow", "Action", &all), identity_statement("Deny", "Action", &required_actions)],
        ),
        cross_account: identities.add_user(OTHER_ACCOUNT, &format!("only-{row}"), &[allow]),
    }
}

/// One user without an IAM policy in each account.
struct UsersWithoutPolicy {
    same_account: Caller,
    cross_account: Caller,
}

/// Returns the caller and the key setup for a column of the matrix.
fn column_setup<'p>(
    column: &str,
    permissions: &[Permission],
    users: &'p RowUsers,
    without_policy: &'p UsersWithoutPolicy,
) -> (&'p Caller, KeySetup) {
    // The key policy names the actions on keys. If the request has none, it names all required actions.
    let required_actions = actions(permissions.iter().filter(|(_, resource_name)| is_key_resource(resource_name)));
    let required_actions = if required_actions.is_empty() { actions(permissions.iter()) } else { required_actions };
    let allow = |principal: &str| key_statement("Allow", principal, &required_actions);
    let deny = |caller: &Caller| key_statement("Deny", &caller.arn, &required_actions);
    let other_root = format!("arn:aws:iam::{OTHER_ACCOUNT}:root");
    // Each column selects the caller, the key policy's statements, and whether the caller has a grant.
    let (caller, statements, granted) = match column {
        "no permissions" => (&without_policy.same_account, vec![], false),
        "key policy" => {
            let user = &without_policy.same_account;
            (user, vec![allow(&user.arn)], false)
        }
        "IAM" => (&users.allowed, vec![root_statement()], false),
        "IAM, other actions" => (&users.allowed_other_actions, vec![root_statement()], false),
        "IAM, no root statement" => (&users.allowed, vec![], false),
        "grant" | "grant token" => (&without_policy.same_account, vec![], true),
        "cross-account: IAM" => (&users.cross_account, vec![root_statement()], false),
        "cross-account: key policy" => {
            (&without_policy.cross_account, vec![root_statement(), allow(&other_root)], false)
        }
        "cross-account: both" => (&users.cross_account, vec![root_statement(), allow(&other_root)], false),
        "cross-account: grant" => (&without_policy.cross_account, vec![root_statement()], true),
        "cross-account: grant, IAM" => (&users.cross_account, vec![root_statement()], true),
        "deny in key policy" => {
            let allowed_user = &users.allowed;
            let statements = vec![root_statement(), allow(&allowed_user.arn), deny(allowed_user)];
            (allowed_user, statements, true)
        }
        "deny in IAM" => {
            let denied_user = &users.denied;
            (denied_user, vec![root_statement(), allow(&denied_user.arn)], true)
        }
        _ => panic!("unknown column: {column}"),
    };
    let setup = KeySetup {
        key_statements: statements.clone(),
        second_key_statements: statements,
        grantee: granted.then(|| caller.arn.clone()),
        with_token: column == "grant token",
    };
    (caller, setup)
}

/// Returns the error code and message that a cell specifies, or `None` for success.
pub(crate) fn expected_error(
    cell: &str,
    permissions: &[Permission],
    caller: &Caller,
    request: &PreparedRequest,
) -> Option<(String, String)> {
    let (reason, rest) = cell.split_once(':').unwrap_or((cell, ""));
    let (first_action, first_resource) = permissions[0];
    let (action, resource_name) = rest.split_once('@').unwrap_or((rest, ""));
    let action = match action {
        "" => first_action,
        action => action,
    };
    let resource_name = match resource_name {
        // The ciphertext's key is authorized before the key that the request names.
        "" if reason == "R" && ["Decrypt", "ReEncryptFrom"].contains(&action) => "blob",
        "" => first_resource,
        resource_name => resource_name,
    };
    let explanation = match reason {
        "yes" => return None,
        "cross" => {
            let message = "This operation cannot be called cross account";
            return Some(("AccessDeniedException".to_owned(), message.to_owned()));
        }
        // The message does not reveal to another account whether the key exists.
        "R" | "DR" if caller.account() != OWNER_ACCOUNT => HIDDEN_RESOURCE_REASON.to_owned(),
        "R" => format!("because no resource-based policy allows the kms:{action} action"),
        "I" => format!("because no identity-based policy allows the kms:{action} action"),
        "DR" => "with an explicit deny in a resource-based policy".to_owned(),
        "DI" => "with an explicit deny in an identity-based policy".to_owned(),
        _ => panic!("invalid cell: {cell}"),
    };
    let resource = match (caller.account() == OWNER_ACCOUNT, resource_name) {
        (true, "blob") => format!("resource: {}", request.resources["key"]),
        (true, resource_name) => format!("resource: {}", request.resources[resource_name]),
        (false, "blob") => "the resource associated with this ciphertext".to_owned(),
        (false, _) => "this resource".to_owned(),
    };
    let caller_arn = &caller.arn;
    let message = format!("User: {caller_arn} is not authorized to perform: kms:{action} on {resource} {explanation}");
    Some(("AccessDeniedException".to_owned(), message))
}

/// Compares a response with the expected error. Returns the cell's text for the manual, or a description of the
/// mismatch.
pub(crate) fn check_response(
    cell: &str,
    expected: Option<&(String, String)>,
    response: &ApiResult,
) -> Result<String, String> {
    match (expected, response) {
        (None, Ok(_)) => Ok(render_cell(cell)),
        (Some(expected), Err(error)) if expected == error => Ok(render_cell(cell)),
        (expected, response) => Err(format!("{cell}: expected {expected:?}, but got {response:?}")),
    }
}

/// Returns a cell's text for the manual.
fn render_cell(cell: &str) -> String {
    let (reason, rest) = cell.split_once(':').unwrap_or((cell, ""));
    let rest = match rest.split_once('@') {
        None | Some(("", "")) => String::new(),
        Some(("", resource_name)) => format!(" ({resource_name})"),
        Some((action, resource_name)) => format!(" ({action} on {resource_name})"),
    };
    let reason = match reason {
        "yes" => "**yes**",
        "-" => "",
        "R" => "no resource policy",
        "I" => "no identity policy",
        "DR" => "resource policy denies",
        "DI" => "identity policy denies",
        "cross" => "same account only",
        other => other,
    };
    format!("{reason}{rest}")
}

/// Starts a `keyrum dev` with two Regions, the given identities and a key administrator. The returned directory holds
/// the identity file.
pub(crate) async fn start_cluster(identities: IdentityFile) -> (Dev, tempfile::TempDir, Fixture) {
    start_cluster_with(identities, &[]).await
}

/// Starts a cluster like [`start_cluster`], with additional arguments for `keyrum dev`.
pub(crate) async fn start_cluster_with(
    mut identities: IdentityFile,
    args: &[&str],
) -> (Dev, tempfile::TempDir, Fixture) {
    let admin =
        identities.add_user(OWNER_ACCOUNT, "keeper", &[identity_statement("Allow", "Action", &["kms:*".to_owned()])]);
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let file = dir.path().join("identities.toml");
    std::fs::write(&file, identities.to_toml()).expect("the identity file can be written");
    let file = file.display().to_string();
    let base_args = ["--ephemeral", "--identities", &file];
    let dev = Dev::start(&[&base_args, args].concat()).await;
    let [first_region, second_region] =
        [FIRST_REGION, SECOND_REGION].map(|region| RegionClient::new(&dev.ready.endpoint, region));
    for client in [&first_region, &second_region] {
        wait_until_recognized(client, &admin).await;
    }
    (dev, dir, Fixture::new(first_region, second_region, admin))
}

/// Returns the error of a dry run, given the error, if any, of the real request.
fn dry_run_error(expected: Option<(String, String)>) -> (String, String) {
    expected.unwrap_or_else(|| {
        let message = "The request would have succeeded, but the DryRun option is set.";
        ("DryRunOperationException".to_owned(), message.to_owned())
    })
}

/// Catches an operation that is allowed or denied differently than AWS documents, or that requires the wrong action or
/// resource. Also catches a denial with the wrong reason, a wrong prediction by the console's explainer, and a dry run
/// that returns a different result or has an effect.
#[tokio::test(flavor = "multi_thread")]
async fn every_operation_is_authorized_as_documented() {
    let table = Table::parse(include_str!("matrix.tsv"));
    let mut identities = IdentityFile::default();
    let without_policy = UsersWithoutPolicy {
        same_account: identities.add_user(OWNER_ACCOUNT, "nobody", &[]),
        cross_account: identities.add_user(OTHER_ACCOUNT, "nobody", &[]),
    };
    let rows = table.rows.iter().enumerate();
    let rows: Vec<_> = rows
        .map(|(number, row)| {
            let permissions = parse_permissions(row[1]);
            let users = add_row_users(&mut identities, number, &permissions);
            (row, permissions, users)
        })
        .collect();
    let (_dev, _dir, fixture) = start_cluster(identities).await;
    let (fixture, without_policy) = (&fixture, &without_policy);
    let explainer = &Explainer::new(&fixture.client.url).await;
    // For each cell, check the explainer's prediction, then a dry run if there is one, and then the real request.
    let mut checks = Vec::new();
    for (row, permissions, users) in &rows {
        for (column, cell) in table.columns.iter().zip(row.iter()).skip(LABEL_COLUMNS) {
            checks.push(async move {
                if *cell == "-" {
                    return Ok(render_cell(cell));
                }
                let (caller, setup) = column_setup(column, permissions, users, without_policy);
                let request = fixture.prepare(row[0], &setup).await;
                let expected = expected_error(cell, permissions, caller, &request);
                let operation = &request.operation;
                let with_cell_name = |error| format!("{}, {column}: {error}", row[0]);
                // The explainer's short query cannot express request variants, grant tokens, or the operations that
                // depend on a grant's principals.
                let needs_full_request =
                    row[0].contains('(') || ["RetireGrant", "ListRetirableGrants"].contains(&row[0]);
                let also_short_form = !needs_full_request && *column != "grant token";
                let prediction =
                    explainer.check_prediction(&fixture.client, caller, &request, expected.as_ref(), also_short_form);
                prediction.await.map_err(with_cell_name)?;
                if DRY_RUN_OPERATIONS.contains(&operation.as_str()) {
                    let mut body = request.body.clone();
                    body["DryRun"] = true.into();
                    let response = fixture.client.call(caller, operation, &body).await;
                    let expected_dry_run = dry_run_error(expected.clone());
                    check_response(cell, Some(&expected_dry_run), &response).map_err(with_cell_name)?;
                }
                let response = fixture.client.call(caller, operation, &request.body);
                check_response(cell, expected.as_ref(), &response.await).map_err(with_cell_name)
            });
        }
    }
    let results = futures_util::stream::iter(checks).buffered(CONCURRENCY);
    let results: Vec<_> = results.collect().await;
    let failures: Vec<_> = results.iter().filter_map(|cell| cell.as_ref().err()).collect();
    assert!(failures.is_empty(), "{} cells: {failures:#?}", failures.len());
    // The manual must show the same table.
    let width = table.columns.len() - LABEL_COLUMNS;
    let lines = table.rows.iter().zip(results.chunks(width));
    let lines = merge_rows(lines.map(|(row, cells)| {
        let request = if row[1].strip_suffix("@key") == Some(row[0]) {
            row[0].to_owned()
        } else {
            format!("{} `{}`", row[0], row[1])
        };
        let cells = cells.iter().flatten().cloned();
        [request].into_iter().chain(cells).collect()
    }));
    let columns = [&["requests"], &table.columns[LABEL_COLUMNS..]].concat();
    check_generated(REFERENCE_PAGE, "matrix", &markdown_table(&columns, &lines));
}

/// Catches an operation that the server implements but the matrix lacks.
#[test]
fn the_matrix_has_every_operation() {
    // The custom key store operations have no key, and the `key_stores` module tests them.
    let names = Operation::ALL.iter().map(|operation| operation.name());
    let names = names.filter(|name| !name.contains("CustomKeyStore"));
    let table = Table::parse(include_str!("matrix.tsv"));
    let in_matrix: BTreeSet<_> = table.rows.iter().filter_map(|row| row[0].split(' ').next()).collect();
    assert_eq!(names.collect::<BTreeSet<_>>(), in_matrix);
}
