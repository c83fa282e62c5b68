//! Benchmark `account`: the time and memory of `keyrum failover check` on a large export and a large Terraform state.
//!
//! **Question.** Does an account with 2,000 keys and 5,000 roles load and get checked within a minute and 2 GiB? Does the
//! size of a state's other resources matter?
//!
//! **Estimate.** Each key takes five log entries, and the roles a few dozen together, so loading takes seconds. The check
//! compares each key with the few hundred roles that can reach it. A state is skipped at several hundred MB/s.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::benchmarks::encrypt::remove_dir;
use crate::process::{Usage, run_measured};
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::{Failure, RunSettings};

const REGIONS: [&str; 2] = ["us-east-1", "eu-west-1"];
const ACCOUNT: &str = "111122223333";
const KEYS: usize = 2_000;
const ROLES: usize = 5_000;
const STATE_BYTES: usize = 200_000_000;

const SECONDS_MAX: f64 = 60.0;
const PEAK_MIB_MAX: f64 = 2_048.0;

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("account");
    std::fs::create_dir_all(&dir)?;
    let file = dir.join("deployment.json");

    std::fs::write(&file, export().to_string())?;
    let usage = check(settings, &file, &format!("{} of {KEYS} keys break", KEYS / 4)).await?;
    add_rows(report, &format!("Load and check an export of {KEYS} keys and {ROLES} roles"), &usage);

    write_state(&file)?;
    let usage = check(settings, &file, "1 of 1 key breaks").await?;
    add_rows(report, "Load and check a Terraform state of 200 MB", &usage);

    remove_dir(&dir);
    Ok(())
}

fn add_rows(report: &mut Report, label: &str, usage: &Usage) {
    let row = |name, value, unit| Row::new(&format!("{label}: {name}"), "2 Regions of 1 node", value, unit);
    report.row(row("time", usage.seconds, Unit::Seconds).against("budget", SECONDS_MAX));
    report.row(row("peak memory", (usage.peak_kib >> 10) as f64, Unit::Mebibytes).against("budget", PEAK_MIB_MAX));
}

/// Checks a file, and fails unless the report has `expected`.
async fn check(settings: &RunSettings, file: &Path, expected: &str) -> Result<Usage, Failure> {
    let output = file.with_extension("txt");
    let mut command = Command::new(&settings.keyrum);
    command
        .args(["failover", "check", "--seed-file"])
        .arg(file)
        .stdout(File::create(&output)?)
        .stderr(Stdio::inherit());
    let usage = run_measured(&mut command).await?;

    let printed = std::fs::read_to_string(output)?;
    if usage.status.code() != Some(1) || !printed.contains(expected) {
        return Err(format!("the check has a wrong result: {printed:.200}").into());
    }
    Ok(usage)
}

fn key_arn(region: &str, number: usize) -> String {
    format!("arn:aws:kms:{region}:{ACCOUNT}:key/mrk-{number:032x}")
}

fn role_arn(number: usize) -> String {
    format!("arn:aws:iam::{ACCOUNT}:role/role-{number}")
}

fn policy(statements: Value) -> Value {
    json!({ "Version": "2012-10-17", "Statement": statements })
}

/// Returns an export in which every key has a replica, an alias, a tag, a grant and a policy of its own.
fn export() -> Value {
    let region = |region: &str| {
        let alias = |number: usize| json!({ "AliasName": format!("alias/key-{number}"), "TargetKeyId": format!("mrk-{number:032x}") });
        let keys = Value::from_iter((0..KEYS).map(|number| key(region, number)));
        json!({ "Region": region, "Keys": keys, "Aliases": Value::from_iter((0..KEYS).map(alias)) })
    };
    let roles = Value::from_iter((0..ROLES).map(role));
    json!({
        "KeyrumExport": 1,
        "Account": ACCOUNT,
        "Iam": { "RoleDetailList": roles, "UserDetailList": [], "GroupDetailList": [], "Policies": [] },
        "Regions": REGIONS.map(region),
    })
}

fn key(region: &str, number: usize) -> Value {
    let reader = role_arn(KEYS + number);
    let statements = json!([
        { "Effect": "Allow", "Principal": { "AWS": ACCOUNT }, "Action": "kms:*", "Resource": "*" },
        { "Effect": "Allow", "Principal": { "AWS": reader }, "Action": "kms:Decrypt", "Resource": "*",
          "Condition": { "StringEquals": { "kms:EncryptionContext:table": number.to_string() } } },
    ]);
    json!({
        "KeyArn": key_arn(region, number),
        "KeyMetadata": { "KeyState": "Enabled", "MultiRegionConfiguration": { "PrimaryKey": { "Arn": key_arn(REGIONS[0], number) } } },
        "Policy": policy(statements).to_string(),
        "Tags": [{ "TagKey": "team", "TagValue": (number % 100).to_string() }],
        "Grants": [{ "GrantId": format!("{number:064x}"), "GranteePrincipal": reader, "Operations": ["Encrypt"] }],
    })
}

/// Returns a role. The first 2,000 name one key each, and a quarter of those only its primary key, which breaks. Of the
/// others, 250 may use any key under a condition, and the rest use only other services.
fn role(number: usize) -> Value {
    let uses = |resource: String, condition: Value| json!({ "Effect": "Allow", "Action": ["kms:Decrypt", "kms:GenerateDataKey*"], "Resource": resource, "Condition": condition });
    let kms = match number {
        ..KEYS => Some(uses(key_arn(if number.is_multiple_of(4) { REGIONS[0] } else { "*" }, number), json!({}))),
        4_750..4_950 => {
            Some(uses("*".into(), json!({ "StringEquals": { "aws:ResourceTag/team": (number % 100).to_string() } })))
        }
        4_950.. => Some(uses("*".into(), json!({ "StringLike": { "kms:ViaService": "s3.*.amazonaws.com" } }))),
        _ => None,
    };
    let bucket = format!("arn:aws:s3:::bucket-{number}/*");
    let s3 = json!({ "Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject"], "Resource": bucket });

    let trust =
        json!({ "Effect": "Allow", "Principal": { "Service": "lambda.amazonaws.com" }, "Action": "sts:AssumeRole" });
    json!({
        "Arn": role_arn(number),
        "RoleId": format!("AROAZ{number:016}"),
        "AssumeRolePolicyDocument": policy(trust),
        "RolePolicyList": [{ "PolicyName": "own", "PolicyDocument": policy(kms.into_iter().chain([s3]).collect()) }],
    })
}

/// Writes a state whose one key follows 200 MB of other resources.
fn write_state(file: &Path) -> Result<(), Failure> {
    let resource = |kind: &str, name: String, attributes: Value| json!({ "mode": "managed", "type": kind, "name": name, "instances": [{ "attributes": attributes }] });
    let attributes = Value::from_iter((0..40).map(|number| (format!("attribute_{number}"), "x".repeat(30))));
    let other = format!("{:#},", resource("aws_ssm_parameter", "other".into(), attributes));
    let allow = json!({ "Effect": "Allow", "Principal": { "AWS": ACCOUNT }, "Action": "kms:*", "Resource": "*" });
    let key = json!({ "arn": key_arn(REGIONS[0], 0), "is_enabled": true, "policy": policy(allow).to_string() });

    let mut state = BufWriter::new(File::create(file)?);
    write!(state, r#"{{"version": 4, "terraform_version": "1.9.0", "resources": ["#)?;
    for _ in 0..=STATE_BYTES / other.len() {
        state.write_all(other.as_bytes())?;
    }
    write!(state, "{}]}}", resource("aws_kms_key", "key".into(), key))?;
    Ok(state.flush()?)
}
