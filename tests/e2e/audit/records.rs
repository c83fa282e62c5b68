//! Tests the fields of every operation's audit record, and that no record contains a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Dev, wait};
use serde_json::{Map, Value};

use crate::audit::all_operations::{ACCOUNT, OTHER_ACCOUNT, SecretTrackingClient, call_every_operation};
use crate::audit::trail::{read_records, string_field};

/// The expected fields of the record of each successful operation, compiled manually from the AWS KMS documentation.
///
/// The columns are: operation | requestParameters | responseElements | additionalEventData | resource types. `-` means
/// null or absent. A field in parentheses is optional: only some requests have it.
///
/// Source: AWS KMS Developer Guide, "Examples of AWS KMS log entries", and records that AWS KMS has written.
const EXPECTED_FIELDS: &str = "
CancelKeyDeletion | keyId | keyId | - | Key
ConnectCustomKeyStore | customKeyStoreId | - | customKeyStoreName |
CreateAlias | aliasName targetKeyId | keyId | - | Key Key
CreateCustomKeyStore | customKeyStoreName customKeyStoreType xksProxyUriEndpoint xksProxyUriPath xksProxyConnectivity (xksProxyVpcEndpointServiceName) | customKeyStoreId | customKeyStoreName |
CreateGrant | keyId granteePrincipal retiringPrincipal operations constraints name | grantId keyId | - | Key
CreateKey | (description) keyUsage keySpec origin multiRegion (policy) (tags) bypassPolicyLockoutSafetyCheck (customKeyStoreId) (xksKeyId) | keyMetadata | - | Key
Decapsulate | keyId encapsulationAlgorithm | - | - | Key
Decrypt | encryptionAlgorithm encryptionContext | - | keyMaterialId | Key
DeleteAlias | aliasName | keyId | - | Key Key
DeleteCustomKeyStore | customKeyStoreId | - | customKeyStoreName |
DeleteImportedKeyMaterial | keyId keyMaterialId | keyId keyMaterialId | - | Key
DeriveSharedSecret | keyId keyAgreementAlgorithm | - | - | Key
DescribeCustomKeyStores | customKeyStoreId | - | - |
DescribeKey | keyId | - | - | Key
DisableKey | keyId | keyId | - | Key
DisableKeyRotation | keyId | keyId | - | Key
DisconnectCustomKeyStore | customKeyStoreId | - | customKeyStoreName |
EnableKey | keyId | keyId | - | Key
EnableKeyRotation | keyId rotationPeriodInDays | keyId | - | Key
Encapsulate | keyId encapsulationAlgorithm | - | - | Key
Encrypt | keyId encryptionAlgorithm (encryptionContext) | - | (keyMaterialId) (customKeyStoreId) (xksKeyId) | Key
GenerateDataKey | keyId keySpec encryptionContext | - | keyMaterialId | Key
GenerateDataKeyPair | keyId keyPairSpec encryptionContext | - | keyMaterialId | Key
GenerateDataKeyPairWithoutPlaintext | keyId keyPairSpec encryptionContext | - | keyMaterialId | Key
GenerateDataKeyWithoutPlaintext | keyId numberOfBytes | - | keyMaterialId | Key
GenerateMac | keyId macAlgorithm | - | - | Key
GenerateRandom | - | - | - |
GetKeyLastUsage | keyId | - | - | Key
GetKeyPolicy | keyId policyName | - | - | Key
GetKeyRotationStatus | keyId | - | - | Key
GetParametersForImport | keyId wrappingAlgorithm wrappingKeySpec | - | - | Key
GetPublicKey | keyId | - | - | Key
ImportKeyMaterial | keyId (validTo) expirationModel importType keyMaterialDescription | keyId keyMaterialId | - | Key
ListAliases | keyId | - | - | Key
ListGrants | keyId grantId limit | - | - | Key
ListKeyPolicies | keyId limit | - | - | Key
ListKeyRotations | keyId includeKeyMaterial | - | - | Key
ListKeys | limit | - | - |
ListResourceTags | keyId limit | - | - | Key
ListRetirableGrants | retiringPrincipal limit | - | - |
PutKeyPolicy | keyId policyName policy bypassPolicyLockoutSafetyCheck | - | - | Key
ReEncrypt | sourceEncryptionAlgorithm sourceEncryptionContext sourceKeyId destinationKeyId destinationEncryptionAlgorithm destinationEncryptionContext | - | sourceKeyMaterialId destinationKeyMaterialId | Key Key
ReplicateKey | keyId replicaRegion bypassPolicyLockoutSafetyCheck description policy tags | replicaKeyMetadata replicaPolicy keyId | - | Key
RetireGrant | - | keyId | grantId | Key
RevokeGrant | keyId grantId | keyId | - | Key
RotateKeyOnDemand | keyId | keyId | - | Key
ScheduleKeyDeletion | keyId pendingWindowInDays | keyId keyState deletionDate pendingWindowInDays | - | Key
Sign | keyId messageType signingAlgorithm | - | - | Key
TagResource | keyId tags | keyId | - | Key
UntagResource | keyId tagKeys | keyId | - | Key
UpdateAlias | aliasName targetKeyId | keyId | - | Key Key
UpdateCustomKeyStore | customKeyStoreId newCustomKeyStoreName | - | customKeyStoreName |
UpdateKeyDescription | keyId description | - | - | Key
UpdatePrimaryRegion | keyId primaryRegion | keyId | - | Key
Verify | keyId messageType signingAlgorithm | - | - | Key
VerifyMac | keyId macAlgorithm | - | - | Key
";

/// The events that a Region records without a caller's request, each with the Region that must record it.
const SERVICE_EVENTS: &[(&str, &str)] = &[
    ("DeleteKey", FIRST_REGION),
    ("DeleteExpiredKeyMaterial", FIRST_REGION),
    ("RotateKey", FIRST_REGION),
    ("RotateKey", SECOND_REGION),
    ("CreateKey", SECOND_REGION),
    ("SynchronizeMultiRegionKey", SECOND_REGION),
    ("UpdatePrimaryRegion", SECOND_REGION),
];

/// The file with the expected records, in normalized form.
const GOLDEN: &str = "e2e/audit/golden/records.jsonl";

/// The position of the version digit in a UUID.
const UUID_VERSION: std::ops::Range<usize> = 14..15;

/// Returns the field names of a JSON object, or `None` for any other value.
fn field_names(value: &Value) -> Option<BTreeSet<&str>> {
    let members = value.as_object()?;
    Some(members.keys().map(String::as_str).collect())
}

/// Returns whether `value` has all required fields of a column of `EXPECTED_FIELDS`, and no field that the column does
/// not list.
fn matches_column(column: &str, value: &Value) -> bool {
    let Some(present) = field_names(value) else {
        return column == "-";
    };
    let listed_fields = || column.split_whitespace().filter(|word| *word != "-");
    let allowed: BTreeSet<_> = listed_fields().map(|word| word.trim_matches(['(', ')'])).collect();
    let mut required = listed_fields().filter(|word| !word.starts_with('('));
    column != "-" && required.all(|word| present.contains(word)) && present.is_subset(&allowed)
}

/// Checks the record of every successful KMS request against `EXPECTED_FIELDS`, and that the table and the records
/// cover every operation of the service model.
fn check_against_table(records: &[Value]) {
    let rows: BTreeMap<&str, Vec<&str>> = EXPECTED_FIELDS
        .trim()
        .lines()
        .map(|row| row.split('|').map(str::trim).collect::<Vec<_>>())
        .map(|columns| (columns[0], columns))
        .collect();
    let mut covered = BTreeSet::new();
    for record in records {
        let by_caller = record["userIdentity"]["type"] == "Root";
        let name = string_field(record, "eventName");
        if !by_caller || !record["errorCode"].is_null() || string_field(record, "eventSource") != "kms.amazonaws.com" {
            continue;
        }
        let row = rows.get(name).unwrap_or_else(|| panic!("{name} is not in the table"));
        covered.insert(name);
        for (column, member) in
            [(row[1], "requestParameters"), (row[2], "responseElements"), (row[3], "additionalEventData")]
        {
            assert!(matches_column(column, &record[member]), "{member} of {record}");
        }
        let resource_types = record["resources"].as_array().expect("every record lists its resources");
        let resource_types: Vec<_> = resource_types
            .iter()
            .map(|resource| string_field(resource, "type").trim_start_matches("AWS::KMS::"))
            .collect();
        assert_eq!(resource_types.join(" "), row[4], "{record}");
        let mut resources = record["resources"].as_array().expect("every record lists its resources").iter();
        let names_alias = resources.any(|resource| string_field(resource, "ARN").contains(":alias/"));
        assert_eq!(names_alias, name.ends_with("Alias"), "{record}");
        let must_omit_response = row[3].contains("keyMaterialId") || record["readOnly"] == true;
        assert!(!must_omit_response || record["responseElements"].is_null(), "{record}");
        // Every record has these fields.
        for member in ["requestID", "eventID"] {
            assert_eq!(string_field(record, member).len(), 36, "{record}");
        }
        assert_eq!(record["recipientAccountId"], ACCOUNT);
        assert_eq!(record["userAgent"], "walker");
        assert_eq!(record["userIdentity"]["accessKeyId"], ACCOUNT);
    }
    let listed_operations: BTreeSet<_> = rows.keys().copied().collect();
    let uncovered: Vec<_> = listed_operations.difference(&covered).collect();
    assert!(uncovered.is_empty(), "no record of {uncovered:?}");
    let model = include_str!("../../../crates/server/model/kms-service-model.json");
    let model: Value = serde_json::from_str(model).expect("the model is JSON");
    let operations = model["operations"].as_object().expect("the model lists its operations");
    let known = |name: &String| listed_operations.contains(name.as_str());
    assert!(operations.keys().all(known), "the service model has an operation that EXPECTED_FIELDS lacks");
}

/// Checks the special cases: the records of failed requests and of service events, the date format, and
/// GetCallerIdentity.
fn check_special_cases(records: &[Value]) {
    // An empty `error` selects the record of a successful request.
    let find_record = |name: &str, error: &str| -> &Value {
        let mut records = records.iter();
        let found = records.find(|it| string_field(it, "eventName") == name && string_field(it, "errorCode") == error);
        found.unwrap_or_else(|| panic!("no record of {name} with {error:?}"))
    };
    let dry_run = find_record("Encrypt", "DryRunOperationException");
    assert_eq!(dry_run["requestParameters"]["dryRun"], true, "{dry_run}");
    for name in ["DescribeKey", "DeleteAlias"] {
        let missing = find_record(name, "NotFoundException");
        assert!(missing["requestParameters"].is_null(), "{missing}");
    }
    // The request has no key ID, so the record takes the key from the ciphertext.
    let pending_deletion = find_record("Decrypt", "KMSInvalidStateException");
    let key = string_field(&pending_deletion["resources"][0], "ARN");
    assert!(!key.is_empty() && string_field(pending_deletion, "errorMessage").starts_with(key));
    for name in ["RotateKey", "DeleteExpiredKeyMaterial"] {
        let key = string_field(&find_record(name, "")["serviceEventDetails"], "keyId");
        assert!(!key.is_empty() && !key.contains(':'), "{name}: {key}");
    }
    let scheduled = find_record("ScheduleKeyDeletion", "");
    // Dates have the form `2030-01-31T12:00:00Z`.
    let date = string_field(&scheduled["responseElements"], "deletionDate");
    assert_eq!((date.len(), &date[10..11], &date[19..]), (20, "T", "Z"));
    let identity = find_record("GetCallerIdentity", "");
    let details = &identity["additionalEventData"]["RequestDetails"];
    assert_eq!((&details["awsServingRegion"], &details["endpointType"]), (&FIRST_REGION.into(), &"regional".into()));
}

/// Returns `value` with placeholders for the IDs and dates that differ from run to run. `name` is the name of the field
/// that contains `value`.
fn normalize(name: &str, value: &Value) -> Value {
    match value {
        Value::Object(members) => {
            let normalized = members.iter().map(|(name, value)| (name.clone(), normalize(name, value)));
            Value::Object(normalized.collect::<Map<_, _>>())
        }
        Value::Array(values) => values.iter().map(|value| normalize(name, value)).collect(),
        Value::String(_) if name == "eventTime" || name.ends_with("Date") || name == "validTo" => "<date>".into(),
        Value::String(text) => {
            // Replace each run of hexadecimal digits and dashes that is long enough to be an ID. The added newline ends
            // the last run, and is removed afterwards.
            let mut out = String::new();
            let mut hex_run = String::new();
            for c in text.chars().chain(['\n']) {
                if c.is_ascii_hexdigit() || c == '-' {
                    hex_run.push(c);
                    continue;
                }
                // A custom key store's ID is shorter: `cks`, followed by a dash and 17 digits.
                let is_id = hex_run.len() >= 32 || (hex_run.len() == 18 && out.ends_with("ks"));
                out.push_str(if is_id { "<id>" } else { &hex_run });
                hex_run.clear();
                out.push(c);
            }
            out.pop();
            out.into()
        }
        value => value.clone(),
    }
}

/// Compares one record for each combination of operation, Region, caller type and error code with the golden file.
fn check_against_golden(records: &[Value]) {
    let mut first_record_by_kind = BTreeMap::new();
    // The test polls the replica with DescribeKey, so the number and the results of those requests depend on timing.
    let deterministic_records =
        records.iter().filter(|record| record["eventName"] != "DescribeKey" || record["awsRegion"] != SECOND_REGION);
    for record in deterministic_records {
        let kind = (
            string_field(record, "eventName").to_owned(),
            string_field(record, "awsRegion").to_owned(),
            string_field(&record["userIdentity"], "type").to_owned(),
            string_field(record, "errorCode").to_owned(),
        );
        first_record_by_kind.entry(kind).or_insert_with(|| normalize("", record));
    }
    let mut lines = String::new();
    for record in first_record_by_kind.values() {
        lines.push_str(&format!("{record}\n"));
    }
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(GOLDEN);
    if std::env::var_os("KEYRUM_UPDATE_GOLDEN").is_some_and(|value| value == "1") {
        std::fs::write(&file, &lines).expect("the golden file can be written");
    }
    let golden = std::fs::read_to_string(&file).unwrap_or_default();
    for (line, golden) in lines.lines().zip(golden.lines()) {
        assert_eq!(line, golden, "set KEYRUM_UPDATE_GOLDEN=1 and read the diff of {GOLDEN}");
    }
    assert_eq!(lines.lines().count(), golden.lines().count(), "records in {GOLDEN}");
}

/// Catches a record that has fewer or more fields than in AWS KMS, and a secret in any record, even in an error message
/// that repeats the input. Also catches a service event, such as a key's deletion, that has no record.
#[tokio::test(flavor = "multi_thread")]
async fn every_operation_has_its_record() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let dev = Dev::start(&["--ephemeral", "--nodes", "1", "--audit", path]).await;
    let mut client = SecretTrackingClient::new(&dev.ready.endpoint);
    // Log entries contain the data for audit records only once every node supports the newest feature level. From then
    // on, event IDs are UUIDs of version 8.
    wait::until_true("audit record that is derived from the log", wait::LONG, async || {
        let other = (OTHER_ACCOUNT, FIRST_REGION);
        client.call_as(other, "CreateKey", serde_json::json!({})).await;
        let records = read_records(dir.path());
        let mut ids = records.iter().map(|record| string_field(record, "eventID"));
        ids.any(|id| id.get(UUID_VERSION) == Some("8"))
    })
    .await;
    call_every_operation(&mut client, &dev).await;
    let form = RawRequest::sts("Action=GetCallerIdentity&Version=2011-06-15");
    assert!(form.send(&dev.ready.endpoint).await.unwrap().status.is_success());

    // Wait for the records that are written asynchronously.
    let has_record = |records: &[Value], (name, region): (&str, &str)| {
        let mut records = records.iter();
        records.any(|record| record["eventName"] == name && record["awsRegion"] == region)
    };
    let mut missing = SERVICE_EVENTS.to_vec();
    missing.push(("GetCallerIdentity", FIRST_REGION));
    wait::until_ok(wait::LONG, async || {
        let records = read_records(dir.path());
        missing.retain(|event| !has_record(&records, *event));
        let all_found = missing.is_empty().then_some(());
        all_found.ok_or_else(|| format!("a record of {missing:?}"))
    })
    .await;
    drop(dev);
    let mut records = read_records(dir.path());
    records.retain(|record| record["recipientAccountId"] != OTHER_ACCOUNT);
    check_against_table(&records);
    check_special_cases(&records);

    // No record contains a secret, either as it was sent or decoded from Base64.
    let records_text: String = records.iter().map(|record| format!("{record}\n")).collect();
    assert!(client.secrets.len() > 30, "{}", client.secrets.len());
    for secret in &client.secrets {
        assert!(secret.is_empty() || !records_text.contains(secret.as_str()), "{secret} is in a record");
    }
    for plaintext in ["the first plaintext", "a message that is signed", "material in a tag"] {
        assert!(!records_text.contains(plaintext), "{plaintext} is in a record");
    }
    let ids: BTreeSet<_> = records.iter().map(|record| string_field(record, "eventID")).collect();
    assert_eq!(ids.len(), records.len(), "every event ID must be unique");
    check_against_golden(&records);
}
