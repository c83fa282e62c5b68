//! Creates a random deployment through the KMS and IAM APIs. A replica is a copy of its primary with a few mistakes.

use std::collections::BTreeMap;

use aws_sdk_kms::config::Credentials;
use fastrand::Rng;
use keyrum_tests::Dev;
use serde_json::{Value, json};

use super::{REGIONS, merged, policy, statement};
use crate::drop_in::iam::{TRUST, create_user, credentials_in, iam, sts_as};
use crate::drop_in::{ACCOUNT, call_ok, control};

const KEYS: usize = 8;

/// Stands for the Region of the key or the request.
pub(super) const HERE: &str = "HERE";
pub(super) const SERVICE: &str = "logs.HERE.amazonaws.com";
pub(super) const PRINCIPALS: [&str; 5] = ["role/a", "role/b", "user/u", "root", SERVICE];

/// The user that every key policy allows, so that the test can make ciphertexts.
pub(super) const MAKER: &str = "user/maker";

pub(super) struct Deployment {
    /// The key IDs. The alias of key N is `alias/N`.
    pub(super) keys: Vec<String>,
    pub(super) credentials: BTreeMap<&'static str, Credentials>,
}

fn arn(principal: &str) -> String {
    format!("arn:aws:iam::{ACCOUNT}:{principal}")
}

fn one_in(random: &mut Rng, number: u8) -> bool {
    random.u8(..number) == 0
}

fn condition(random: &mut Rng, is_identity_policy: bool) -> Value {
    let region = random.choice([if is_identity_policy { "*" } else { HERE }, "*", REGIONS[0]]).unwrap();
    let mut conditions = json!({});
    for _ in 0..random.usize(..3) {
        let (kind, key, value) = match random.u8(..if is_identity_policy { 9 } else { 6 }) {
            0 | 1 => ("", "kms:EncryptionContext:tenant", random.choice(["a", "ab", "a*", "*b"]).unwrap().to_owned()),
            2 => ("", "kms:ViaService", format!("s3.{region}.amazonaws.com")),
            3 => ("", "aws:RequestedRegion", region.to_owned()),
            4 => ("", "kms:RequestAlias", "alias/*".to_owned()),
            5 => ("ForAnyValue:", "kms:EncryptionContextKeys", "tenant".to_owned()),
            6 => ("ForAnyValue:", "kms:ResourceAliases", "alias/*".to_owned()),
            _ => ("", "aws:ResourceTag/team", "red".to_owned()),
        };
        let operator = random.choice(["StringLike", "StringLike", "StringNotLike", "StringLikeIfExists"]).unwrap();
        conditions[format!("{kind}{operator}")][key] = value.into();
    }
    conditions
}

fn random_statement(random: &mut Rng, is_identity_policy: bool) -> Value {
    statement(json!({
        "Effect": if one_in(random, 5) { "Deny" } else { "Allow" },
        "Action": random.choice(["kms:*", "kms:Decrypt", "kms:Encrypt"]),
        "Condition": condition(random, is_identity_policy),
    }))
}

fn key_statement(random: &mut Rng) -> Value {
    let principal = match random.choice(PRINCIPALS).unwrap() {
        SERVICE | "root" => json!({ "Service": SERVICE }),
        name => json!({ "AWS": arn(name) }),
    };
    merged(random_statement(random, false), &json!({ "Principal": principal }))
}

fn identity_policy(random: &mut Rng, keys: &[String]) -> Value {
    policy(Value::from_iter((0..4).map(|_| {
        let region = random.choice(["*", "*", "*", REGIONS[0], REGIONS[1]]).unwrap();
        let key = if one_in(random, 4) { "*" } else { random.choice(keys).unwrap() };
        let resource = format!("arn:aws:kms:{region}:{ACCOUNT}:key/{key}");
        merged(random_statement(random, true), &json!({ "Resource": resource }))
    })))
}

/// What all members of a key are meant to have.
struct Plan {
    id: String,
    alias: String,
    statements: Vec<Value>,
    grant: Value,
}

async fn configure_member(dev: &Dev, random: &mut Rng, plan: &Plan, region: &str) {
    let send =
        async |operation, body| call_ok(dev, region, operation, merged(body, &json!({ "KeyId": plan.id }))).await;
    let target = match random.u8(..12) {
        0 => Value::Null,
        1 => call_ok(dev, region, "CreateKey", json!({})).await["KeyMetadata"]["KeyId"].take(),
        _ => json!(plan.id),
    };
    if !target.is_null() {
        call_ok(dev, region, "CreateAlias", json!({ "AliasName": plan.alias, "TargetKeyId": target })).await;
    }
    if !one_in(random, 4) {
        send("TagResource", json!({ "Tags": [{ "TagKey": "team", "TagValue": "red" }] })).await;
    }
    if !one_in(random, 6) {
        send("CreateGrant", plan.grant.clone()).await;
    }
    if one_in(random, 12) {
        send(random.choice(["DisableKey", "ScheduleKeyDeletion"]).unwrap(), json!({})).await;
    }
    let mut statements = plan.statements.clone();
    statements.retain(|_| !one_in(random, 16));
    statements.extend(one_in(random, 6).then(|| key_statement(random)));
    statements.push(statement(json!({ "Principal": { "AWS": arn(MAKER) } })));
    let text = policy(statements).to_string().replace(HERE, region);
    send("PutKeyPolicy", json!({ "Policy": text, "BypassPolicyLockoutSafetyCheck": true })).await;
}

async fn create_key(dev: &Dev, random: &mut Rng, number: usize) -> String {
    let replicas = &REGIONS[1..random.choice([1, 2, 2, 2, 2, 3, 3, 3]).unwrap()];
    let created = call_ok(dev, REGIONS[0], "CreateKey", json!({ "MultiRegion": !replicas.is_empty() })).await;
    let id = created["KeyMetadata"]["KeyId"].as_str().unwrap().to_owned();
    for region in replicas {
        call_ok(dev, REGIONS[0], "ReplicateKey", json!({ "KeyId": id, "ReplicaRegion": region })).await;
    }
    control(dev, "POST", "settle", json!({})).await;
    let constraint = random.choice(["EncryptionContextEquals", "EncryptionContextSubset"]).unwrap();
    let plan = Plan {
        id,
        alias: format!("alias/{number}"),
        statements: vec![
            statement(json!({ "Principal": { "AWS": ACCOUNT } })),
            key_statement(random),
            key_statement(random),
        ],
        grant: json!({
            "GranteePrincipal": arn(PRINCIPALS[random.usize(..3)]),
            "Operations": ["Decrypt"],
            "Constraints": { constraint: { "tenant": "a" } },
        }),
    };
    for region in &REGIONS[..=replicas.len()] {
        configure_member(dev, random, &plan, region).await;
    }
    plan.id
}

pub(super) async fn deploy(dev: &Dev, random: &mut Rng) -> Deployment {
    let root = Credentials::new("test", "test", None, None, "tests");
    let mut credentials = BTreeMap::from([("root", root.clone()), (SERVICE, root.clone())]);
    for user in ["user/u", MAKER] {
        credentials.insert(user, create_user(dev, &user[5..]).await);
    }
    for role in ["role/a", "role/b"] {
        iam(dev, &format!("CreateRole&RoleName={}&AssumeRolePolicyDocument={TRUST}", &role[5..])).await;
        let form = format!("AssumeRole&RoleArn={}&RoleSessionName=test", arn(role));
        credentials.insert(role, credentials_in(&sts_as(dev, &root, REGIONS[0], &form).await.text()));
    }
    let mut keys = Vec::new();
    for number in 0..KEYS {
        keys.push(create_key(dev, random, number).await);
    }
    for action in ["PutRolePolicy&RoleName=a", "PutRolePolicy&RoleName=b", "PutUserPolicy&UserName=u", "CreatePolicy"] {
        iam(dev, &format!("{action}&PolicyName=p&PolicyDocument={}", identity_policy(random, &keys))).await;
    }
    iam(dev, &format!("PutRolePermissionsBoundary&RoleName=b&PermissionsBoundary={}", arn("policy/p"))).await;
    control(dev, "POST", "settle", json!({})).await;
    Deployment { keys, credentials }
}
