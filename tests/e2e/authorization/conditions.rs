//! Policy conditions. `conditions.tsv` lists conditions, each with a request that it allows and one that it denies.
//! `crates/failover/src/condition_keys.tsv` lists every condition key, with its value or the reason why it never has one.
//!
//! In each case, one conditional statement is the caller's only permission. The statement is in the caller's IAM policy
//! or in the key policy. A request cell of `conditions.tsv` has one of these forms:
//!
//! - A JSON object whose fields override those of the default request. `null` removes a field, `$day30` is the Unix
//!   time 30 days after the test began, and a `Recipient` of `enclave` or `instance` is an attestation document of that
//!   type.
//! - `tag NAME VALUE` or `alias made`: the key has that tag, or an alias.
//! - `by alias`: the request identifies the key by an alias.
//! - `by program NAME`: the request has that user agent.
//! - `at CreateKey`: the request has its own permission, but lacks the one for `kms:CreateKey`.
//! - `-`: there is no such case.

use aws_lc_rs::rsa::KeySize;
use futures_util::StreamExt as _;
use keyrum_runtime::World;
use keyrum_tests::attestation::{Enclave, Hypervisor};
use keyrum_tests::recipients::root_file;
use keyrum_tests::requests::blob;
use serde_json::{Value, json};

use crate::authorization::callers::{
    Caller, IdentityFile, OWNER_ACCOUNT, RegionClient, identity_statement, key_statement,
};
use crate::authorization::explainer::Explainer;
use crate::authorization::matrix::{
    CONCURRENCY, Permission, REFERENCE_PAGE, actions, check_response, expected_error, is_key_resource,
    parse_permissions, start_cluster_with,
};
use crate::authorization::requests::{Fixture, KeySetup, PreparedRequest, root_statement};
use crate::authorization::table::{Table, check_generated, markdown_table, merge_rows};

/// One request to send, with the expected decision.
struct Case {
    /// The name of the request's row in `matrix.tsv`.
    request: &'static str,
    permissions: Vec<Permission>,
    /// The request cell of `conditions.tsv`.
    cell: &'static str,
    allowed: bool,
    caller: Caller,
    setup: KeySetup,
    description: String,
}

fn with_condition(mut statement: Value, condition: &str) -> Value {
    statement["Condition"] = serde_json::from_str(condition).expect("the condition is JSON");
    statement
}

/// A mock enclave and hypervisor that create attestation documents. Each platform configuration register (PCR) holds 48
/// bytes, all equal to the register's number.
struct Attestation {
    hypervisor: Hypervisor,
    enclave: Enclave,
}

/// The values for the placeholders in table cells, which differ in each run.
struct Placeholders {
    attestation: Attestation,
    /// The Unix time at which the test began.
    start_seconds: u64,
}

impl Attestation {
    /// Returns a `Recipient` with a new attestation document, either of an enclave or of an instance with a NitroTPM.
    fn recipient(&self, enclave: bool) -> Value {
        let now = World::real().clock.now();
        let mut fields = self.hypervisor.fields(now.0, &self.enclave.public_key);
        for (name, _) in &mut fields {
            if *name == "pcrs" && !enclave {
                *name = "nitrotpm_pcrs";
            }
        }
        let document = self.hypervisor.document(&fields);
        json!({
            "KeyEncryptionAlgorithm": "RSAES_OAEP_SHA_256",
            "AttestationDocument": blob(document),
        })
    }
}

/// Replaces the first `$dayN` in `text` with the Unix time N days after `start_seconds`.
fn expand_date(text: &str, start_seconds: u64) -> String {
    let (first, rest) = text.split_once("$day").unwrap_or((text, ""));
    if rest.is_empty() {
        return first.to_owned();
    }
    let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
    let (days, rest) = rest.split_at(digits);
    let days: u64 = days.parse().expect("a number follows `$day`");
    format!("{first}{}{rest}", start_seconds + days * 86_400)
}

/// Changes the request, the client or the key as the case's cell specifies.
async fn apply_cell(
    fixture: &Fixture,
    placeholders: &Placeholders,
    case: &Case,
    request: &mut PreparedRequest,
    client: &mut RegionClient,
) {
    let key = request.resources.get("key").cloned().unwrap_or_default();
    let words: Vec<_> = case.cell.split(' ').collect();
    match words[..] {
        ["tag", name, value] => {
            let tags = json!([{"TagKey": name, "TagValue": value}]);
            fixture.ok("TagResource", json!({"KeyId": key, "Tags": tags})).await;
        }
        ["alias", "made"] => _ = fixture.new_alias(&key).await,
        ["by", "alias"] => request.body["KeyId"] = fixture.new_alias(&key).await.into(),
        ["at", "CreateKey"] => {}
        ["by", "program", name] => client.user_agent = name,
        _ => {
            let changes = case.cell.replace("$key", &key);
            let changes = expand_date(&changes, placeholders.start_seconds);
            let changes: Value = serde_json::from_str(&changes).expect("the cell is JSON");
            let body = request.body.as_object_mut().expect("the request is a JSON object");
            for (name, value) in changes.as_object().expect("the cell is a JSON object") {
                let value = match (name.as_str(), value.as_str()) {
                    ("Recipient", Some(recipient_type)) => {
                        placeholders.attestation.recipient(recipient_type == "enclave")
                    }
                    ("ValidTo", Some(seconds)) => seconds.parse::<u64>().expect("ValidTo is a Unix time").into(),
                    _ => value.clone(),
                };
                match value {
                    Value::Null => _ = body.remove(name),
                    value => _ = body.insert(name.clone(), value),
                }
            }
        }
    }
}

/// Returns two additional rows for the conditions table. Their `Null` conditions hold if a user's Encrypt request has
/// exactly the condition keys that `condition_keys.tsv` marks `yes`, and none that it marks `no`.
///
/// Also asserts that each key marked `table` occurs in an allowed case of `conditions.tsv`.
fn presence_rows(keys: &Table, conditions: &Table) -> Vec<Vec<&'static str>> {
    // The columns of `conditions` are: request, policy, condition, allowed request and denied request.
    let is_tested = |key: &str| {
        let rows = conditions.rows.iter();
        let mut allowed = rows.filter(|row| row[3] != "-").map(|row| row[2]);
        allowed.any(|condition| condition.contains(&format!("\"{key}")))
    };
    let (mut present, mut absent) = (json!({}), json!({}));
    for row in &keys.rows {
        let (key, presence) = (row[0], row[2]);
        match presence {
            "yes" => present[key] = "false".into(),
            "no" => absent[key] = "true".into(),
            "table" => assert!(is_tested(key), "no condition tests {key}"),
            other => panic!("{other}"),
        }
    }
    let condition = |keys: Value| json!({"Null": keys}).to_string().leak() as &'static str;
    let rows = [present, absent].map(condition);
    rows.map(|condition| vec!["Encrypt", "both", condition, "{}", "-"]).into()
}

/// Checks the console's prediction and the actual response for one case, and returns a description of any mismatch.
async fn check_case(
    fixture: &Fixture,
    explainer: &Explainer,
    placeholders: &Placeholders,
    case: &Case,
) -> Result<(), String> {
    let mut request = fixture.prepare(case.request, &case.setup).await;
    let mut client = fixture.client.clone();
    apply_cell(fixture, placeholders, case, &mut request, &mut client).await;
    let condition_in_key_policy = case.setup.key_statements.iter().all(|entry| entry["Condition"].is_object());
    // The expected result in the notation of `matrix.tsv`: a denial is due to the resource-based policy (`R`) or the
    // identity-based policy (`I`).
    let outcome = match (case.allowed, condition_in_key_policy) {
        (true, _) => "yes",
        (false, true) => "R",
        (false, false) if case.cell == "at CreateKey" => "I:CreateKey@*",
        (false, false) => "I",
    };
    let expected = expected_error(outcome, &case.permissions, &case.caller, &request);
    let also_short_form = false;
    let prediction = explainer.check_prediction(&client, &case.caller, &request, expected.as_ref(), also_short_form);
    prediction.await.map_err(|error| format!("{}: {error}", case.description))?;
    let response = client.call(&case.caller, &request.operation, &request.body).await;
    let checked = check_response(outcome, expected.as_ref(), &response);
    checked.map(drop).map_err(|error| format!("{}: {error}", case.description))
}

/// Catches a condition key that is missing or has the wrong value where AWS documents it. This covers keys about the
/// request, the caller, the key's tags and aliases, and the time.
#[tokio::test(flavor = "multi_thread")]
async fn conditions_are_evaluated_for_real_requests() {
    let matrix = Table::parse(include_str!("matrix.tsv"));
    let table = Table::parse(include_str!("conditions.tsv"));
    let keys = Table::parse(include_str!("../../../crates/failover/src/condition_keys.tsv"));
    let placeholders = Placeholders {
        attestation: Attestation { hypervisor: Hypervisor::generate(), enclave: Enclave::new(KeySize::Rsa2048) },
        start_seconds: World::real().clock.now().0 / 1000,
    };
    // Build the cases. Each row gets one user for each type of policy that holds its condition.
    let mut identities = IdentityFile::default();
    let mut cases = Vec::new();
    let extra_rows = presence_rows(&keys, &table);
    for (number, row) in table.rows.iter().chain(&extra_rows).enumerate() {
        let [name, policy_type, condition, allowed, denied] = row[..] else {
            panic!("{row:?}");
        };
        let matrix_row = matrix.rows.iter().find(|entry| entry[0] == name);
        let permissions = parse_permissions(matrix_row.expect("matrix.tsv has this request")[1]);
        let policy_types: &[&str] = match policy_type {
            "both" => &["identity", "key"],
            "identity" => &["identity"],
            _ => panic!("{row:?}"),
        };
        let condition = &expand_date(condition, placeholders.start_seconds);
        for holding_policy in policy_types {
            let caller = format!("condition-{number}-{holding_policy}");
            let tags = "tags = { team = \"tester\" }";
            let statement = identity_statement("Allow", "Action", &actions(permissions.iter()));
            let (identity_statements, key_policy_statement): (Vec<_>, _) = match *holding_policy {
                "identity" => (vec![with_condition(statement, condition)], root_statement()),
                _ => {
                    let arn = format!("arn:aws:iam::{OWNER_ACCOUNT}:user/{caller}");
                    let key_permissions = permissions.iter().filter(|permission| is_key_resource(permission.1));
                    let statement = key_statement("Allow", &arn, &actions(key_permissions));
                    (vec![], with_condition(statement, condition))
                }
            };
            let caller = identities.add_user_with(OWNER_ACCOUNT, &caller, tags, &identity_statements);
            for (cell, allowed) in [(allowed, true), (denied, false)] {
                if cell == "-" {
                    continue;
                }
                cases.push(Case {
                    request: name,
                    permissions: permissions.clone(),
                    cell,
                    allowed,
                    caller: caller.clone(),
                    setup: KeySetup {
                        key_statements: vec![key_policy_statement.clone()],
                        second_key_statements: vec![key_policy_statement.clone()],
                        ..KeySetup::default()
                    },
                    description: format!("{name}, {holding_policy}, {condition}, {cell}"),
                });
            }
        }
    }
    // Run the cases.
    let root = root_file(&placeholders.attestation.hypervisor);
    let args = ["--attestation-root", root.path().to_str().expect("the temporary path is UTF-8")];
    let (_dev, _dir, fixture) = start_cluster_with(identities, &args).await;
    let explainer = Explainer::new(&fixture.client.url).await;
    let results = cases.iter().map(|case| check_case(&fixture, &explainer, &placeholders, case)).collect::<Vec<_>>();
    let results = futures_util::stream::iter(results).buffered(CONCURRENCY);
    let failures: Vec<_> = results.filter_map(async |result| result.err()).collect().await;
    assert!(failures.is_empty(), "{} cells: {failures:#?}", failures.len());
    // The manual must show the same condition keys.
    let rows = keys.rows.iter();
    let rows = merge_rows(rows.map(|row| vec![format!("`{}`", row[0]), row[1].to_owned()]));
    check_generated(REFERENCE_PAGE, "keys", &markdown_table(&keys.columns[..2], &rows));
}
