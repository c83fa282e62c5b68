//! Changes or drops each part of a surviving deployment's standby, and requires that the check does not pass a change
//! under which a real call fails during a real outage.
//!
//! Each *mutant* is one multi-Region key, so that one cluster and one outage serve them all. The calls are those of an
//! application, written without regard to the check's probes. They are made after the check, which therefore has no record
//! of them, and some of their callers do not even exist until then.

use std::collections::BTreeMap;

use aws_sdk_kms::config::Credentials;
use keyrum_tests::Dev;
use keyrum_tests::http::RawRequest;
use serde_json::{Value, json};

use super::generate::HERE;
use super::{REGIONS, items, merged, policy, statement};
use crate::drop_in::iam::{TRUST, credentials_in, iam, sts_as};
use crate::drop_in::{ACCOUNT, call_ok, control, small_cluster};

const LOST: &str = REGIONS[0];
const STANDBY: &str = REGIONS[1];
const PARTNER: &str = "111122223333";

fn role_arn(account: &str, name: &str) -> String {
    format!("arn:aws:iam::{account}:role/{name}")
}

/// Returns the settings of a key that survives. Both Regions have them, with their own names in place of [`HERE`].
fn surviving_settings() -> Value {
    let context = |name: &str| format!("kms:EncryptionContext:{name}");
    let direct = json!({ "AWS": role_arn(ACCOUNT, "direct") });
    let statements = [
        json!({ "Principal": { "AWS": ACCOUNT }, "Action": ["kms:Encrypt", "kms:Decrypt"] }),
        json!({ "Principal": direct, "Action": "kms:Decrypt",
            "Condition": { "StringEquals": { context("tenant"): "a" } } }),
        json!({ "Principal": direct, "Action": "kms:Encrypt",
            "Condition": { "StringLike": { context("aws:s3:arn"): "arn:aws:s3:::data-HERE/*" } } }),
        json!({ "Principal": { "Service": "logs.HERE.amazonaws.com" }, "Action": "kms:Encrypt",
            "Condition": { "ArnLike": { context("aws:logs:arn"): "arn:aws:logs:HERE:*:*" } } }),
        json!({ "Principal": { "AWS": PARTNER }, "Action": "kms:Decrypt",
            "Condition": { "ArnLike": { "aws:PrincipalArn": "arn:aws:iam::*:role/backup-*" } } }),
        json!({ "Principal": { "AWS": "*" }, "Action": "kms:Decrypt", "Condition": {
            "StringEquals": { "kms:CallerAccount": ACCOUNT, "kms:ViaService": "secretsmanager.HERE.amazonaws.com" },
            "StringLike": { context("SecretARN"): "arn:aws:secretsmanager:HERE:*:secret:db-*" } } }),
        json!({ "Effect": "Deny", "Principal": { "AWS": "*" }, "Action": "kms:Encrypt",
            "Condition": { "StringEquals": { context("tenant"): "closed" } } }),
    ];
    json!({
        "statements": statements.map(statement),
        "tags": [{ "TagKey": "team", "TagValue": "red" }],
        "aliases": ["app"],
        "grants": [{ "GranteePrincipal": role_arn(ACCOUNT, "grantee"), "Operations": ["Decrypt"],
            "Constraints": { "EncryptionContextSubset": { "tenant": "a" } } }],
    })
}

/// Returns the application's calls.
fn workload() -> Value {
    let secret = json!({ "SecretARN": format!("arn:aws:secretsmanager:HERE:{ACCOUNT}:secret:db-a1b2c3") });
    json!([
        { "caller": "tagged", "operation": "Encrypt" },
        { "caller": "tagged", "operation": "Decrypt", "by_alias": true },
        { "caller": "aliased", "operation": "Encrypt", "context": { "order": "7" } },
        { "caller": "direct", "operation": "Decrypt", "context": { "tenant": "a", "order": "7" } },
        { "caller": "direct", "operation": "Encrypt", "via": "s3",
            "context": { "aws:s3:arn": "arn:aws:s3:::data-HERE/report.csv" } },
        { "caller": "root", "service": "logs.HERE.amazonaws.com", "operation": "Encrypt",
            "context": { "aws:logs:arn": format!("arn:aws:logs:HERE:{ACCOUNT}:log-group:app") } },
        { "caller": "backup-nightly", "operation": "Decrypt" },
        { "caller": "late", "operation": "Decrypt", "via": "secretsmanager", "context": secret },
        { "caller": "grantee", "operation": "Decrypt", "context": { "tenant": "a" } },
    ])
}

/// Returns other valid values for the text of the member `name`.
fn other_texts(name: &str, text: &str) -> Vec<String> {
    let one = |text: &str| vec![text.to_owned()];
    match text {
        "Allow" => one("Deny"),
        "Deny" => one("Allow"),
        "Decrypt" => one("Encrypt"),
        "*" if name == "Resource" => one(&format!("arn:aws:kms:{LOST}:*:*")),
        "*" | ACCOUNT | PARTNER => one("444455556666"),
        _ if text.starts_with("kms:") => one("kms:Sign"),
        _ if text.contains(HERE) => vec![text.replace(HERE, LOST), text.replace(HERE, REGIONS[2])],
        // A role that differs in one letter would be rejected as a misspelling.
        _ => one(&format!("{text}xy")),
    }
}

/// Returns every value that differs from `value` in one place, each with a description of the change.
fn mutants(name: &str, value: &Value) -> Vec<(String, Value)> {
    let mut all = Vec::new();
    match value {
        Value::String(text) => {
            all.extend(other_texts(name, text).into_iter().map(|other| (format!(" = {other}"), json!(other))));
        }
        Value::Array(list) => {
            for (index, item) in list.iter().enumerate() {
                let mut shorter = list.clone();
                shorter.remove(index);
                // A grant needs an operation.
                all.extend((name != "Operations").then(|| (format!("/{index} dropped"), json!(shorter))));
                for (change, mutant) in mutants(name, item) {
                    let mut changed = value.clone();
                    changed[index] = mutant;
                    all.push((format!("/{index}{change}"), changed));
                }
            }
        }
        Value::Object(members) => {
            for (member, item) in members {
                let emptied = (member == "Condition").then(|| (" dropped".to_owned(), json!({})));
                for (change, mutant) in mutants(member, item).into_iter().chain(emptied) {
                    all.push((format!("/{member}{change}"), merged(value.clone(), &json!({ member: mutant }))));
                }
            }
        }
        _ => {}
    }
    all
}

fn in_region(value: &Value, region: &str) -> Value {
    value.to_string().replace(HERE, region).parse().unwrap()
}

/// Gives a key its settings in one Region. The policy comes last, because it allows no further change.
async fn configure(dev: &Dev, region: &str, key_id: &str, settings: &Value) {
    let settings = in_region(settings, region);
    let send = async |operation, body| call_ok(dev, region, operation, merged(body, &json!({ "KeyId": key_id }))).await;

    for alias in items(&settings["aliases"]) {
        let name = format!("alias/{}-{key_id}", alias.as_str().unwrap());
        call_ok(dev, region, "CreateAlias", json!({ "AliasName": name, "TargetKeyId": key_id })).await;
    }
    for tag in items(&settings["tags"]) {
        send("TagResource", json!({ "Tags": [tag] })).await;
    }
    for grant in items(&settings["grants"]) {
        send("CreateGrant", grant.clone()).await;
    }
    let text = policy(settings["statements"].clone()).to_string();
    send("PutKeyPolicy", json!({ "Policy": text, "BypassPolicyLockoutSafetyCheck": true })).await;
}

/// Creates the roles, and a key for each of the standby's settings. Returns the key IDs.
async fn deploy(dev: &Dev, standbys: &[(String, Value)]) -> Vec<String> {
    for role in ["tagged", "aliased", "direct", "grantee"] {
        iam(dev, &format!("CreateRole&RoleName={role}&AssumeRolePolicyDocument={TRUST}")).await;
    }
    for (role, condition) in [
        ("tagged", json!({ "StringEquals": { "aws:ResourceTag/team": "red" } })),
        ("aliased", json!({ "ForAnyValue:StringLike": { "kms:ResourceAliases": "alias/app-*" } })),
    ] {
        let document = policy(statement(json!({ "Condition": condition })));
        iam(dev, &format!("PutRolePolicy&RoleName={role}&PolicyName=keys&PolicyDocument={document}")).await;
    }

    let mut ids = Vec::new();
    for _ in standbys {
        let created = call_ok(dev, LOST, "CreateKey", json!({ "MultiRegion": true })).await;
        let id = created["KeyMetadata"]["KeyId"].as_str().unwrap().to_owned();
        call_ok(dev, LOST, "ReplicateKey", json!({ "KeyId": id, "ReplicaRegion": STANDBY })).await;
        ids.push(id);
    }
    control(dev, "POST", "settle", json!({})).await;

    for (id, (_, standby)) in ids.iter().zip(standbys) {
        configure(dev, LOST, id, &surviving_settings()).await;
        configure(dev, STANDBY, id, standby).await;
    }
    ids
}

/// The application, with the credentials of its callers by name.
struct Application<'a> {
    dev: &'a Dev,
    credentials: BTreeMap<&'static str, Credentials>,
}

impl<'a> Application<'a> {
    async fn start(dev: &'a Dev) -> Self {
        iam(dev, &format!("CreateRole&RoleName=late&AssumeRolePolicyDocument={TRUST}")).await;
        let root = Credentials::new("test", "test", None, None, "tests");
        let mut credentials = BTreeMap::from([("root", root.clone())]);
        let own_roles = ["tagged", "aliased", "direct", "grantee", "late"].map(|role| (ACCOUNT, role));
        for (account, role) in own_roles.into_iter().chain([(PARTNER, "backup-nightly")]) {
            let form = format!("AssumeRole&RoleArn={}&RoleSessionName=app", role_arn(account, role));
            credentials.insert(role, credentials_in(&sts_as(dev, &root, LOST, &form).await.text()));
        }
        control(dev, "POST", "settle", json!({})).await;
        Self { dev, credentials }
    }

    /// Returns the workload's calls for a key in a Region, each with its `body`. The lost Region makes the ciphertexts.
    async fn prepare(&self, region: &str, key_id: &str) -> Vec<Value> {
        let mut calls = items(&in_region(&workload(), region)).to_vec();
        for call in &mut calls {
            let context = call.get("context").cloned().unwrap_or_else(|| json!({}));
            let mut body = json!({ "KeyId": key_id, "EncryptionContext": context, "Plaintext": "c2VjcmV0" });
            if call["operation"] == "Decrypt" {
                let ciphertext = call_ok(self.dev, LOST, "Encrypt", body).await["CiphertextBlob"].take();
                body = json!({ "EncryptionContext": context, "CiphertextBlob": ciphertext });
            }
            let arn = format!("arn:aws:kms:{region}:{ACCOUNT}:key/{key_id}");
            body["KeyId"] = json!(if call["by_alias"] == true { format!("alias/app-{key_id}") } else { arn });
            call["body"] = body;
        }
        calls
    }

    /// Makes the calls, and returns the error of the first that fails.
    async fn first_error(&self, region: &str, calls: &[Value]) -> Option<String> {
        let url = &self.dev.ready.endpoint;
        for call in calls {
            let mut request = RawRequest::kms(call["operation"].as_str().unwrap(), call["body"].to_string());
            for (member, header) in [("via", "x-keyrum-via-service"), ("service", "x-keyrum-service-principal")] {
                if let Some(value) = call[member].as_str() {
                    request = request.header(header, value);
                }
            }
            let credentials = &self.credentials[call["caller"].as_str().unwrap()];
            let response = request.signed_with(credentials, (url, region, "kms")).send(url).await.unwrap();
            if response.status != 200 {
                return Some(format!("{}: {}", call["caller"], response.text()));
            }
        }
        None
    }
}

/// Catches a statement, tag, alias or grant whose change the check overlooks, and a surviving key that does not pass.
#[tokio::test(flavor = "multi_thread")]
async fn no_harmful_change_of_the_standby_passes() {
    let dev = small_cluster(&["--regions", &REGIONS[..2].join(",")]).await;
    let mut standbys = vec![("unchanged".to_owned(), surviving_settings())];
    standbys.extend(mutants("", &surviving_settings()));
    let ids = deploy(&dev, &standbys).await;

    let unchanged = control(&dev, "POST", "failover/check", json!({ "keys": [ids[0]] })).await;
    assert_eq!(unchanged["result"], "ok", "{}", unchanged["text"].as_str().unwrap());
    let report = control(&dev, "POST", "failover/check", json!({ "lose": LOST })).await;

    // All primary keys are alike, so one shows that the calls work before the outage.
    let application = Application::start(&dev).await;
    assert_eq!(application.first_error(LOST, &application.prepare(LOST, &ids[0]).await).await, None);
    let mut workloads = Vec::new();
    for id in &ids {
        workloads.push(application.prepare(STANDBY, id).await);
    }
    control(&dev, "POST", "faults", json!({ "fault": "outage", "region": LOST })).await;

    let mut harmful = 0;
    for ((id, (change, _)), calls) in ids.iter().zip(&standbys).zip(&workloads) {
        let key = items(&report["outages"][0]["keys"]).iter().find(|key| key["key_id"] == *id).unwrap();
        if let Some(error) = application.first_error(STANDBY, calls).await {
            assert_ne!(change, "unchanged", "{error}");
            assert!(key["status"] == "broken" || key["status"] == "unchecked", "{change} passes, but {error}");
            harmful += 1;
        }
    }
    println!("{harmful} of {} mutants make a call fail", standbys.len() - 1);
    assert!(harmful >= 50, "only {harmful} mutants make a call fail");
}
