//! Benchmark `check`: the time of `keyrum failover check` on a large deployment.
//!
//! **Question.** Is the check quick enough for every CI run, and does its time grow linearly with the keys?
//!
//! **Estimate.** 1,000 keys, 200 roles and three lost Regions make 600,000 comparisons of about a microsecond each.

use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::benchmarks::encrypt::remove_dir;
use crate::cluster::Cluster;
use crate::process::wait_until_idle;
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::{Failure, RunSettings};

const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "ap-south-1"];
const ACCOUNT: &str = "000000000000";
const ROLES: usize = 200;
const SETUP: &str = "3 Regions of 1 node";

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let label = |keys| format!("Failover check of {keys} keys and {ROLES} roles");
    let seconds = measure(settings, 1_000).await?;
    report.row(Row::new(&label(1_000), SETUP, seconds, Unit::Seconds));

    let large_seconds = measure(settings, 10_000).await?;
    report.row(Row::new(&label(10_000), SETUP, large_seconds, Unit::Seconds).against("1000 keys", seconds));
    Ok(())
}

/// Returns the median time of three checks, in seconds.
async fn measure(settings: &RunSettings, keys: usize) -> Result<f64, Failure> {
    let dir = settings.data_dir.join("check");
    std::fs::create_dir_all(&dir)?;
    let (seeds, identities) = (dir.join("keys.yaml"), dir.join("roles.toml"));
    std::fs::write(&seeds, json!({ "keys": Value::from_iter((0..keys).map(key)) }).to_string())?;
    let roles = String::from_iter((0..ROLES).map(|number| role(number, keys)));
    std::fs::write(&identities, format!("[[account]]\nid = \"{ACCOUNT}\"\n{roles}"))?;
    let mut dev = settings.server_command(&settings.keyrum);
    dev.args(["dev", "--port=0", "--nodes=1", "--regions", &REGIONS.join(",")]);
    dev.arg("--seed-file").arg(seeds).arg("--identities").arg(identities);
    let cluster = Cluster::start(dev, &dir).await?;
    wait_until_idle(&[cluster.pid()]).await?;
    let mut times = Vec::new();
    for _ in 0..3 {
        let (began, mut check) = (Instant::now(), Command::new(&settings.keyrum));
        check.args(["failover", "check", "--data"]).arg(dir.join("data"));
        let printed = String::from_utf8(check.stderr(Stdio::inherit()).output()?.stdout)?;
        times.push(began.elapsed().as_secs_f64());
        if !printed.contains(&format!("{} of {keys} keys break", keys / 4)) {
            return Err(format!("the check has a wrong result: {printed:.200}").into());
        }
    }
    cluster.stop().await?;
    remove_dir(&dir);
    times.sort_by(f64::total_cmp);
    Ok(times[1])
}

fn policy(statements: Value) -> String {
    json!({ "Version": "2012-10-17", "Statement": statements }).to_string()
}

/// Returns a key with two replicas. No two keys have the same policy.
fn key(number: usize) -> Value {
    let (aliases, tags) = (json!([format!("alias/key-{number}")]), json!({ "team": (number % 10).to_string() }));
    let reader = format!("arn:aws:iam::{ACCOUNT}:role/role-{}", number % ROLES);
    json!({
        "id": format!("mrk-{number:032x}"),
        "aliases": aliases,
        "tags": tags,
        "policy": policy(json!([
            { "Effect": "Allow", "Principal": { "AWS": ACCOUNT }, "Action": "kms:*", "Resource": "*" },
            { "Effect": "Allow", "Principal": { "AWS": reader }, "Action": "kms:Decrypt", "Resource": "*",
              "Condition": { "StringEquals": { "kms:EncryptionContext:table": number.to_string() } } },
        ])),
        "replicas": Value::from_iter(REGIONS[1..].iter().map(|region| json!({ "region": region, "aliases": aliases, "tags": tags }))),
    })
}

/// Returns a role of an identity file. A quarter of the roles name only their primary keys, and so break.
fn role(number: usize, keys: usize) -> String {
    let own_keys = |region: &str| {
        Value::from_iter(
            (number..keys).step_by(ROLES).map(|key| format!("arn:aws:kms:{region}:{ACCOUNT}:key/mrk-{key:032x}")),
        )
    };
    let (resource, condition) = match number % 4 {
        0 => (own_keys(REGIONS[0]), json!({})),
        1 => (own_keys("*"), json!({})),
        2 => (json!("*"), json!({ "StringLike": { "kms:ViaService": "s3.*.amazonaws.com" } })),
        _ => (json!("*"), json!({ "StringEquals": { "aws:ResourceTag/team": (number % 10).to_string() } })),
    };
    let trust = policy(json!({ "Effect": "Allow", "Principal": { "AWS": ACCOUNT }, "Action": "sts:AssumeRole" }));
    let uses = policy(
        json!({ "Effect": "Allow", "Action": ["kms:Decrypt", "kms:GenerateDataKey*"], "Resource": resource, "Condition": condition }),
    );
    format!("[[account.role]]\nname = \"role-{number}\"\ntrust = '{trust}'\npolicies = {{ uses = '{uses}' }}\n")
}
