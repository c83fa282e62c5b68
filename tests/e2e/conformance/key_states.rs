//! Checks every cell of the AWS KMS table of key states: each operation, in each key state, on each kind of key.
//!
//! A *row* is an operation, and a column is a key state. A *twin* is a second key of the same kind, which stays enabled
//! and serves operations that need two keys, such as UpdateAlias.

use futures_util::future::join_all;
use keyrum_tests::requests::{KINDS, KeyKind};
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION, account_of};
use keyrum_tests::{Dev, wait};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::conformance::client::{ApiError, KmsClient, Protocol};
use crate::conformance::prepared_keys::{
    Fixture, FreshKey, MULTI_REGION, PreparedKey, SINGLE_REGION, UNKNOWN_GRANT_ID, new_key,
};

/// The table from the AWS KMS documentation. Each cell holds the error that clients see, and the numbers of its
/// footnotes, as in `Code[1|3]`. `ok` means that the operation succeeds, and a trailing `?` marks an unconfirmed cell.
const TABLE: &str = include_str!("../../../crates/state/tests/data/key-states.csv");

/// Only keys in custom key stores can be in this state, and `tests/e2e/api/key_stores` tests them.
const UNTESTED_STATE: &str = "Unavailable";

/// Operations that may change a key's state or material, and that therefore run last.
const STATE_CHANGING: [&str; 8] = [
    "RotateKeyOnDemand",
    "ReplicateKey",
    "DeleteImportedKeyMaterial",
    "ImportKeyMaterial",
    "CancelKeyDeletion",
    "DisableKey",
    "EnableKey",
    "ScheduleKeyDeletion",
];

/// Operations that the table allows in the Updating state but Keyrum rejects, because none of the related
/// multi-Region keys is the primary at that time.
const REJECTED_WHILE_UPDATING: [&str; 4] =
    ["DisableKeyRotation", "EnableKeyRotation", "RotateKeyOnDemand", "UpdatePrimaryRegion"];

/// Whether a key is a single-Region key, a multi-Region primary or a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyRole {
    SingleRegion,
    Primary,
    Replica,
}

fn table_lines() -> impl Iterator<Item = Vec<&'static str>> {
    let rows = TABLE.lines().filter(|line| !line.starts_with('#'));
    rows.map(|line| line.split(',').collect())
}

/// Returns the rows to run, with the state-changing operations last. ReEncrypt has two rows, for its source key and its
/// destination key.
fn rows_to_run() -> Vec<&'static str> {
    let mut rows: Vec<_> = table_lines().skip(1).map(|row| row[0]).collect();
    rows.push("ReEncrypt destination");
    rows.sort_by_key(|row| STATE_CHANGING.iter().position(|last| last == row).map_or(0, |index| index + 1));
    rows
}

fn cell(operation: &str, state: &str) -> &'static str {
    let mut lines = table_lines();
    let header = lines.next().expect("the table has a header");
    let column = header.iter().position(|name| *name == state);
    let row = lines.find(|row| row[0] == operation);
    row.expect("the table has every operation")[column.expect("the table has every state")]
}

/// Returns the key usage that an operation requires, or `None` if the operation accepts any usage.
fn usage_for(operation: &str) -> Option<&'static str> {
    match operation {
        "Encrypt" | "Decrypt" | "ReEncrypt" => Some("ENCRYPT_DECRYPT"),
        _ if operation.starts_with("GenerateDataKey") => Some("ENCRYPT_DECRYPT"),
        "Sign" | "Verify" => Some("SIGN_VERIFY"),
        "GenerateMac" | "VerifyMac" => Some("GENERATE_VERIFY_MAC"),
        "DeriveSharedSecret" => Some("KEY_AGREEMENT"),
        "Encapsulate" | "Decapsulate" => Some("ENCAPSULATE_DECAPSULATE"),
        _ => None,
    }
}

/// Returns the expected result of a row's request on a key with this state, kind and role.
fn expected_result(row: &str, state: &str, kind: KeyKind, role: KeyRole, arn: &str) -> Result<(), ApiError> {
    let operation = row.split(' ').next().expect("a row has a name");
    let error = |code: &str, message: String| Err(ApiError::new(code, message));
    let unsupported = |message| error("UnsupportedOperationException", message);
    // The key usage is checked before the state.
    match usage_for(operation) {
        Some(usage) if usage != kind.usage => {
            return match row {
                "Decrypt" | "ReEncrypt" => error(
                    "IncorrectKeyException",
                    "The key ID in the request does not identify a CMK that can perform this operation.".to_owned(),
                ),
                _ => error(
                    "InvalidKeyUsageException",
                    format!("{arn} key usage is {} which is not valid for {operation}.", kind.usage),
                ),
            };
        }
        _ => {}
    }
    // The origin is also checked before the state (footnotes 6, 7 and 9).
    let wrong_origin = match operation {
        "EnableKeyRotation" | "DisableKeyRotation" => kind.imported,
        "DeleteImportedKeyMaterial" | "GetParametersForImport" | "ImportKeyMaterial" => !kind.imported,
        _ => false,
    };
    if wrong_origin {
        let origin = if kind.imported { "EXTERNAL" } else { "AWS_KMS" };
        return unsupported(format!("{arn} origin is {origin} which is not valid for this operation."));
    }
    // The multi-Region property, which never changes, is checked before the state.
    if role == KeyRole::SingleRegion && ["ReplicateKey", "UpdatePrimaryRegion"].contains(&operation) {
        return unsupported(format!("{arn} is not a multi-region key."));
    }
    // Contrary to the table, AWS KMS rejects a new replica as a replica.
    if operation == "ReplicateKey" && state == "Creating" {
        return unsupported(format!("{arn} is not a multi-region primary key."));
    }
    // A primary key that is pending deletion has no replicas left that could become the primary.
    if operation == "UpdatePrimaryRegion" && state == "PendingDeletion" {
        let id = arn.rsplit('/').next().expect("an ARN ends with the key ID");
        let message = format!("{id} does not have a replica key in the specified Region.");
        return error("ValidationException", message);
    }
    // Now the table decides whether the key's state permits the operation.
    let cell = cell(operation, state).trim_end_matches('?');
    let (code, notes) = cell.split_once('[').unwrap_or((cell, ""));
    // The first footnote describes the error that AWS KMS currently returns.
    let note = notes.trim_end_matches(']').split('|').next().expect("split yields at least one item");
    let state_text = match (code, note) {
        ("ok", _) if state == "Updating" && REJECTED_WHILE_UPDATING.contains(&operation) => Some("updating"),
        ("ok", _) => None,
        (_, "1") => Some("disabled"),
        // Footnote 8 is the error for a key with imported material. Footnote 10 means that an alias can be moved away
        // from a key that is pending deletion, but not to one.
        (_, "3" | "8" | "10") if state == "PendingReplicaDeletion" => Some("pending replica deletion"),
        (_, "3" | "8" | "10") => Some("pending deletion"),
        (_, "4") => Some("not pending deletion"),
        (_, "5") => Some("pending import"),
        (_, "14") => Some("creating"),
        (_, "15") => Some("updating"),
        other => panic!("unknown code and footnote in the table: {other:?}"),
    };
    if let Some(state_text) = state_text {
        let code = match code {
            "" | "ok" => "KMSInvalidStateException",
            code => code,
        };
        return error(code, format!("{arn} is {state_text}."));
    }
    // The state permits the operation, but the key's spec or role may still rule it out.
    let asymmetric = !kind.is_symmetric();
    match (operation, role) {
        ("EnableKeyRotation" | "RotateKeyOnDemand", _) if asymmetric => unsupported(String::new()),
        ("GetPublicKey", _) if !asymmetric || kind.spec.starts_with("HMAC") => unsupported(String::new()),
        ("GenerateDataKey" | "GenerateDataKeyWithoutPlaintext", _) if asymmetric => {
            error("InvalidKeyUsageException", "You cannot generate a data key with an asymmetric CMK".to_owned())
        }
        ("GenerateDataKeyPair" | "GenerateDataKeyPairWithoutPlaintext", _) if asymmetric => {
            error("InvalidKeyUsageException", "You cannot generate a data key pair with an asymmetric CMK".to_owned())
        }
        // A replica in this state cannot have grants yet, so the request fails before the table's cell applies.
        ("RetireGrant", _) if state == "Creating" => {
            let account = arn.split(':').nth(4).expect("an ARN has an account");
            let message = format!(
                "User: arn:aws:iam::{account}:root is not authorized to perform: kms:RetireGrant on \
                 this resource because the resource does not exist in this Region, no resource-based \
                 policies allow access, or a resource-based policy explicitly denies access"
            );
            error("AccessDeniedException", message)
        }
        ("RevokeGrant", _) if state == "Creating" => {
            error("NotFoundException", format!("Grant ID {UNKNOWN_GRANT_ID} not found"))
        }
        ("ReplicateKey", KeyRole::Replica) => unsupported(format!("{arn} is not a multi-region primary key.")),
        ("UpdatePrimaryRegion", KeyRole::Replica) => {
            error("KMSInvalidStateException", format!("{arn} is not a multi-Region primary key."))
        }
        ("EnableKeyRotation" | "DisableKeyRotation" | "RotateKeyOnDemand", KeyRole::Replica) => {
            unsupported(format!("{arn} is a multi-region replica key which is not valid for {operation}."))
        }
        _ => Ok(()),
    }
}

/// Starts three Regions that stay in transient key states for the duration `hold`. No node fails in these tests, so
/// each Region has one node.
async fn start_dev(hold: &str) -> Dev {
    let regions = [FIRST_REGION, SECOND_REGION, "us-west-2"].join(",");
    let args = ["--ephemeral", "--nodes", "1", "--regions", &regions];
    Dev::start(&[&args[..], &["--hold-transient", hold]].concat()).await
}

async fn state_of(kms: &KmsClient, id: &str) -> Option<String> {
    let described = kms.call("DescribeKey", &json!({"KeyId": id})).await.ok()?;
    let state = described["KeyMetadata"]["KeyState"].as_str();
    Some(state.expect("a key has a state").to_owned())
}

async fn wait_for_state(kms: &KmsClient, id: &str, state: &str) {
    let description = format!("{state} of {id} in {}", kms.region);
    wait::until_true(&description, wait::LONG, async || state_of(kms, id).await.as_deref() == Some(state)).await;
}

/// The number of cells that were checked, and those whose result was wrong.
#[derive(Default)]
struct CellResults {
    checked: u32,
    mismatches: Vec<String>,
}

impl CellResults {
    /// Runs rows on a key until the key leaves `state`. Removes each checked row from `rows`, so that the caller can
    /// run the rest on another key.
    async fn run(
        &mut self,
        kms: &KmsClient,
        key: &PreparedKey,
        (state, role): (&str, KeyRole),
        rows: &mut Vec<&'static str>,
    ) {
        while let Some(row) = rows.first().copied() {
            let operation = row.split(' ').next().expect("a row has a name");
            let mut body = key.request_body(row);
            if row == "UpdatePrimaryRegion" && (state, role) == ("Enabled", KeyRole::Primary) {
                // Name the current primary Region, because a real move would end the Enabled state.
                body["PrimaryRegion"] = FIRST_REGION.into();
            }
            let response = kms.call(operation, &body).await.map(|_: Value| ());
            let after = state_of(kms, &key.id).await;
            let expected = expected_result(row, state, key.kind, role, &key.arn);
            let changed = after.as_deref() != Some(state);
            if changed && !STATE_CHANGING.contains(&row) {
                // A transient state ended for another reason than this request, so run the row again later.
                return;
            }
            rows.remove(0);
            self.checked += 1;
            if response != expected {
                let KeyKind { spec, usage, imported } = key.kind;
                let text = format!(
                    "{row}, {spec} {usage} imported {imported} {role:?} {state}: {response:?}, not {expected:?}"
                );
                self.mismatches.push(text.replace(&key.arn, "<arn>"));
            }
            if changed {
                return;
            }
        }
    }

    fn assert_all_match(&self, rows: usize) {
        println!("{} cells run, of {rows} rows", self.checked);
        for mismatch in &self.mismatches {
            println!("{mismatch}");
        }
        assert!(self.mismatches.is_empty(), "{} cells are wrong", self.mismatches.len());
    }
}

/// Moves an enabled key into a stable state. A multi-Region key gets a replica where the state allows or requires one.
async fn put_into_state(kms: &KmsClient, state: &str, id: &str) {
    let body = json!({"KeyId": id});
    let replicate = json!({"KeyId": id, "ReplicaRegion": SECOND_REGION});
    if id.starts_with("mrk-") && ["Disabled", "PendingImport"].contains(&state) {
        kms.ok("ReplicateKey", replicate.clone()).await;
    }
    match state {
        "Disabled" => _ = kms.ok("DisableKey", body).await,
        "PendingDeletion" => _ = kms.ok("ScheduleKeyDeletion", body).await,
        "PendingReplicaDeletion" => {
            kms.ok("ReplicateKey", replicate).await;
            kms.ok("ScheduleKeyDeletion", body).await;
        }
        "PendingImport" => _ = kms.ok("DeleteImportedKeyMaterial", body).await,
        _ => {}
    }
    assert_eq!(state_of(kms, id).await.as_deref(), Some(state));
}

/// Catches a row or column of the table that the tests do not run, and an operation of the model that the table lacks.
#[test]
fn the_table_covers_all_operations_and_states() {
    let model_operations: Vec<_> = crate::conformance::coverage::operations().collect();
    for row in table_lines().skip(1) {
        assert!(model_operations.contains(&row[0]), "{row:?}");
    }
    // These operations do not act on an existing key.
    let others = ["CreateKey", "GenerateRandom", "ListKeys", "ListRetirableGrants"];
    for operation in model_operations {
        let in_table = table_lines().any(|row| row[0] == operation);
        let exempt = others.contains(&operation) || operation.contains("CustomKeyStore");
        assert!(in_table != exempt, "{operation}");
    }
    let mut columns = table_lines().next().unwrap();
    columns.retain(|name| *name != "operation" && *name != "note" && *name != UNTESTED_STATE);
    let run = STABLE_STATES.iter().map(|(state, ..)| *state);
    let run: Vec<_> = run.chain(["Creating", "Updating"]).collect();
    assert_eq!(columns, run);
}

/// The states that last until the next request changes them, with the key roles to test in each.
const STABLE_STATES: [(&str, &[KeyRole]); 5] = [
    ("Enabled", &[KeyRole::SingleRegion, KeyRole::Primary]),
    ("Disabled", &[KeyRole::SingleRegion, KeyRole::Primary]),
    ("PendingDeletion", &[KeyRole::SingleRegion, KeyRole::Primary]),
    ("PendingImport", &[KeyRole::SingleRegion, KeyRole::Primary]),
    ("PendingReplicaDeletion", &[KeyRole::Primary]),
];

/// Catches a key state that allows what AWS KMS rejects, rejects what it allows, or returns a different error, for any
/// kind of key.
#[tokio::test]
async fn stable_states_match_the_table() {
    check_stable_states(Protocol::Json).await;
}

/// Catches a result in a stable state that differs in CBOR.
#[tokio::test]
async fn stable_states_match_the_table_in_cbor() {
    check_stable_states(Protocol::Cbor).await;
}

async fn check_stable_states(protocol: Protocol) {
    let dev = start_dev("0s").await;
    let kms = KmsClient::new(&dev.ready.endpoint, &account_of("cells"), FIRST_REGION, protocol);
    let fixture = Fixture::new(&kms).await;
    let mut results = CellResults::default();
    for kind in KINDS {
        for (state, roles) in STABLE_STATES {
            if state == "PendingImport" && !kind.imported {
                continue;
            }
            for &role in roles {
                // Create a new twin key for each state, because a key can have at most 50 aliases.
                let twin = new_key(&kms, kind.not_imported(), SINGLE_REGION).await;
                let mut rows = rows_to_run();
                while !rows.is_empty() {
                    let fresh = FreshKey::new(&kms, kind, role == KeyRole::Primary).await;
                    let key = fixture.prepare(&fresh, &twin).await;
                    put_into_state(&kms, state, &key.id).await;
                    let before = rows.len();
                    results.run(&kms, &key, (state, role), &mut rows).await;
                    let row = rows.first();
                    assert!(rows.len() < before, "{row:?} unexpectedly moved a {kind:?} key out of {state}");
                }
            }
        }
    }
    results.assert_all_match(rows_to_run().len());
}

/// Creates a multi-Region key and replicates it. Returns once the replica exists, in the Creating state.
async fn start_replication(here: &KmsClient, there: &KmsClient, kind: KeyKind) -> FreshKey {
    let fresh = FreshKey::new(here, kind, MULTI_REGION).await;
    let body = json!({"KeyId": fresh.id, "ReplicaRegion": SECOND_REGION});
    here.ok("ReplicateKey", body).await;
    wait::until_true("replica", wait::LONG, async || state_of(there, &fresh.id).await.is_some()).await;
    fresh
}

/// Starts to move a primary key to the other Region. A move that queues behind another held move can exceed the request
/// timeout. Its outcome is then reported as unknown, but the move does proceed.
async fn begin_move(here: &KmsClient, primary: &PreparedKey) {
    let body = json!({"KeyId": primary.id, "PrimaryRegion": SECOND_REGION});
    match here.call("UpdatePrimaryRegion", &body).await {
        Ok(_) => {}
        Err(error) if error.message.ends_with("It may still take effect.") => {
            wait_for_state(here, &primary.id, "Updating").await;
        }
        Err(error) => panic!("the move of {}: {error:?}", primary.id),
    }
}

/// The rows that remain to be run for one kind of key in the transient states.
struct RemainingRows {
    kind: KeyKind,
    /// The twin keys in the primary's Region and in the replica's Region.
    twin_here: String,
    twin_there: String,
    /// The rows for a replica in the Creating state.
    creating: Vec<&'static str>,
    /// The rows for the old and the new primary in the Updating state.
    old_primary: Vec<&'static str>,
    new_primary: Vec<&'static str>,
}

impl RemainingRows {
    fn is_empty(&self) -> bool {
        self.creating.is_empty() && self.old_primary.is_empty() && self.new_primary.is_empty()
    }
}

/// Catches a result that differs from the table while a replica is being created or a primary key is moving.
#[tokio::test]
async fn transient_states_match_the_table() {
    check_transient_states(Protocol::Json).await;
}

/// Catches a result in a transient state that differs in CBOR.
#[tokio::test]
async fn transient_states_match_the_table_in_cbor() {
    check_transient_states(Protocol::Cbor).await;
}

async fn check_transient_states(protocol: Protocol) {
    let dev = start_dev("15s").await;
    let here = KmsClient::new(&dev.ready.endpoint, &account_of("passing cells"), FIRST_REGION, protocol);
    // Primary keys are created `here`, and their replicas `there`.
    let there = here.in_region(SECOND_REGION);
    let (here, there) = (Fixture::new(&here).await, Fixture::new(&there).await);
    let mut results = CellResults::default();
    let deadline = Instant::now() + 10 * wait::LONG;
    let mut remaining = Vec::new();
    for kind in KINDS {
        let twin = kind.not_imported();
        remaining.push(RemainingRows {
            kind,
            twin_here: new_key(&here.kms, twin, SINGLE_REGION).await,
            twin_there: new_key(&there.kms, twin, SINGLE_REGION).await,
            creating: rows_to_run(),
            old_primary: rows_to_run(),
            new_primary: rows_to_run(),
        });
    }

    // A transient state may end before all rows have run, so repeat with new keys until no rows remain.
    while !remaining.iter().all(RemainingRows::is_empty) {
        assert!(Instant::now() < deadline, "no state lasted long enough");
        // All kinds of keys go through their transient states together.
        let mut keys_to_move = Vec::new();
        for rows in &mut remaining {
            let fresh = start_replication(&here.kms, &there.kms, rows.kind).await;
            let replica = there.prepare(&fresh, &rows.twin_there).await;
            let condition = ("Creating", KeyRole::Replica);
            results.run(&there.kms, &replica, condition, &mut rows.creating).await;
            // Use a new key for the move, because the rows above may have scheduled this replica's deletion.
            keys_to_move.push(start_replication(&here.kms, &there.kms, rows.kind).await);
        }
        // A primary can move only once its replica is enabled.
        let mut primaries_and_replicas = Vec::new();
        for (mut fresh, rows) in keys_to_move.into_iter().zip(&remaining) {
            let primary = here.prepare(&fresh, &rows.twin_here).await;
            if rows.kind.imported {
                wait_for_state(&there.kms, &fresh.id, "PendingImport").await;
                fresh.import_in(&there.kms).await;
            }
            wait_for_state(&there.kms, &fresh.id, "Enabled").await;
            primaries_and_replicas.push((primary, there.prepare(&fresh, &rows.twin_there).await));
        }
        // Start all moves together, because a move that is held delays the next one.
        let moves = primaries_and_replicas.iter().map(|(primary, _)| begin_move(&here.kms, primary));
        join_all(moves).await;
        for ((primary, replica), rows) in primaries_and_replicas.iter().zip(&mut remaining) {
            // During the move, both keys behave as replicas.
            let condition = ("Updating", KeyRole::Replica);
            results.run(&there.kms, replica, condition, &mut rows.new_primary).await;
            results.run(&here.kms, primary, condition, &mut rows.old_primary).await;
        }
    }
    results.assert_all_match(rows_to_run().len());
}
