//! Benchmark `fixture`: the cost of using Keyrum as a test fixture.
//!
//! **Question.** How long does it take a test to get a clean cluster, and how much time does `lab explore` add to each
//! run of a command? How much faster is an exploration with four jobs? How much CPU time does forking save in
//! `pytest --keyrum-explore`? What does one more pytest test cost, beside moto's `mock_aws`, and beside the *floor*:
//! pytest and boto3 against a server that costs nothing? What does one more Go test cost, beside moto's server with a
//! reset, and what does an explored Go case cost?
//!
//! **Estimate.** A reset or a restore commits one entry in each Region (1 ms). Each node reopens its listeners
//! (0.5 ms), and writes its history and a snapshot without syncing (1 ms, plus 5 ms for 10,000 keys). The explorer adds
//! one restore and two process starts. The command of the `--jobs` row mostly waits, and has 36 cases: 38 runs in
//! sequence with one job, and 11 with four, which is 0.29. A pytest test with 15 cases starts Python 18 times without
//! forking, and 4 times with it. If importing pytest and boto3 is two thirds of a run, that is (4 × 2 + 19) / (18 × 3),
//! or 0.5. One more test costs a boto3 client (13 ms), three calls and a reset, while moto reloads boto3's models (70 ms).
//! A Go client costs almost nothing, so a Go test costs its calls and its reset, and a case also starts a process.

use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use tokio::time::Instant;

use crate::benchmarks::encrypt::remove_dir;
use crate::binary::repository;
use crate::client::{self, Connection};
use crate::cluster::{Cluster, FIXTURE};
use crate::report::Report;
use crate::row::{Row, Target, Unit};
use crate::turns::median;
use crate::{Failure, RunSettings};

/// How many resets and restores are timed.
const REPEATS: usize = 31;
/// How many times the baseline is timed: starting and stopping a new cluster.
const STARTS: usize = 5;
const KEYS: usize = 100;
const SEEDED_KEYS: usize = 10_000;

const THREE_NODES: &str = "2 x 3 nodes in one process, ephemeral";

/// The targets for one more pytest test: its speed beside moto, its cost beside the floor, and the CPU time that a large
/// seed file may add.
const TIMES_AS_FAST_AS_MOTO: f64 = 4.0;
const TIMES_THE_FLOOR_MAX: f64 = 2.0;
const SEED_COST_MS_MAX: f64 = 25.0;

/// The target for one explored case of a Go test.
const GO_CASE_MS_MAX: f64 = 100.0;

const LACKS_MODULES: &str = "python3 lacks pytest, boto3 or moto";

/// A template with one role, whose session key every reset must replace.
const ROLE_TEMPLATE: &str = r#"{"Resources": {"App": {"Type": "AWS::IAM::Role", "Properties": {"AssumeRolePolicyDocument": {
  "Version": "2012-10-17",
  "Statement": [{"Effect": "Allow", "Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"}]
}}}}}"#;

/// The imports of the explored pytest test, for a fast and a slow start of Python.
const PYTEST_IMPORTS: [(&str, &str); 3] = [
    ("One test that imports boto3", "boto3"),
    ("One test that imports boto3 and moto", "boto3, moto"),
    ("One test that also imports moto's S3 and DynamoDB", "boto3, moto.dynamodb.models, moto.s3.models"),
];

/// A bash program that calls CreateKey and ListKeys, and ignores their results.
const PROGRAM: &str = r#"for operation in CreateKey ListKeys; do
  exec 3<>"/dev/tcp/127.0.0.1/${KEYRUM_ENDPOINT##*:}"
  printf 'POST / HTTP/1.0\r\nX-Amz-Target: TrentService.%s\r\nContent-Type: application/x-amz-json-1.1\r\nContent-Length: 2\r\n\r\n{}' $operation >&3
  read -r _ <&3
done; true"#;

/// A bash program that makes 12 distinct calls, and then waits as an SDK's backoff does.
const WAITING_PROGRAM: &str = r#"for name in {g..r}; do
  exec 3<>"/dev/tcp/127.0.0.1/${KEYRUM_ENDPOINT##*:}"
  printf 'POST / HTTP/1.0\r\nX-Amz-Target: TrentService.DescribeKey\r\nContent-Type: application/x-amz-json-1.1\r\nContent-Length: 19\r\n\r\n{"KeyId":"alias/%s"}' $name >&3
  read -r _ <&3
done; sleep 0.5"#;

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("fixture");
    std::fs::create_dir_all(&dir)?;
    super::waiting_writes::run(settings, report, &dir).await?;

    for (nodes, setup) in [("1", FIXTURE), ("3", THREE_NODES)] {
        let start = async || Cluster::start(dev_command(settings, nodes), &dir).await;
        let mut starts = Vec::new();
        for _ in 0..STARTS {
            let began = Instant::now();
            start().await?.stop().await?;
            starts.push(elapsed_ms(began));
        }
        let cluster = start().await?;
        let (reset_ms, restore_ms) = time_reset_and_restore(&cluster).await?;
        let results = [
            ("Reset", reset_ms),
            ("Restore of 100 keys", restore_ms),
            ("`lab explore`: overhead per run", explore(settings, &["--nodes", nodes], PROGRAM, "overhead_ms")?),
        ];
        cluster.stop().await?;
        let baseline = median(starts);
        for (label, ms) in results {
            report.row(Row::new(label, setup, ms, Unit::Milliseconds).against("new cluster", baseline));
        }
    }
    time_seeded_reset(settings, report, &dir).await?;
    let took_ms = |jobs| explore(settings, &["--jobs", jobs], WAITING_PROGRAM, "took_ms");
    let (one, four) = (took_ms("1")?, took_ms("4")?);
    report.row(
        Row::new("`lab explore --jobs 4`", "36 cases of a command that waits 0.5 s", four / 1e3, Unit::Seconds)
            .against("one job", one / 1e3),
    );
    remove_dir(&dir);
    for (setup, modules) in PYTEST_IMPORTS {
        compare_forking(settings, report, setup, modules)?;
    }
    compare_one_more_test(settings, report)?;
    super::service_calls::run(settings, report)?;
    compare_one_more_go_test(settings, report)
}

/// Compares the CPU time of `pytest --keyrum-explore` with that of the same exploration under `--no-fork`. The test
/// imports `modules`.
fn compare_forking(
    settings: &RunSettings,
    report: &mut Report,
    setup: &'static str,
    modules: &str,
) -> Result<(), Failure> {
    const LABEL: &str = "`pytest --keyrum-explore`: CPU time";
    let Some(result) = run_script(settings, "explore_pytest.py", modules)? else {
        report.skipped(LABEL, LACKS_MODULES);
        return Ok(());
    };

    let number = |name| number_in(&result, name);
    let row = Row::new(LABEL, setup, number("forked")?, Unit::Seconds).against("new processes", number("new")?);
    report.row(row.with("cases", number("cases")?, Unit::Count));
    Ok(())
}

/// Compares the CPU time of one more pytest test with that under moto's `mock_aws`, with the floor, and with that under a
/// large seed file. The first comparison leads the README's table.
fn compare_one_more_test(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    const LABEL: &str = "One more pytest test: CPU time";
    const FLOOR_LABEL: &str = "One more pytest test, beside the floor";
    const SEEDED_LABEL: &str = "One more pytest test, 500 seeded keys and roles";
    const SETUP: &str = "A new boto3 client and three calls";
    let Some(result) = run_script(settings, "one_more_test.py", "boto3, moto")? else {
        report.skipped(LABEL, LACKS_MODULES);
        return Ok(());
    };

    let plain_ms = number_in(&result, "keyrum")?;
    let moto_ms = number_in(&result, "moto")?;
    let mut row = Row::new(LABEL, SETUP, plain_ms, Unit::Milliseconds).against("moto's `mock_aws`", moto_ms);
    if settings.packaged.is_some() {
        row = row.with_packaged_ratio(number_in(&result, "packaged")? / moto_ms);
    }
    report.row(row.with_target(Target::MaximumRatio(1.0 / TIMES_AS_FAST_AS_MOTO)).in_readme());

    let floor_ms = number_in(&result, "floor")?;
    let row =
        Row::new(FLOOR_LABEL, SETUP, plain_ms, Unit::Milliseconds).against("a server that costs nothing", floor_ms);
    report.row(row.with_target(Target::MaximumRatio(TIMES_THE_FLOOR_MAX)));

    let row = Row::new(SEEDED_LABEL, SETUP, number_in(&result, "seeded")?, Unit::Milliseconds);
    let limit_ms = (plain_ms + SEED_COST_MS_MAX).floor();
    report.row(row.against("no seed file", plain_ms).with_target(Target::Limit(limit_ms)));
    Ok(())
}

/// Compares the CPU time of one more Go test with that against moto's server, and reports that of an explored case.
fn compare_one_more_go_test(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    const LABEL: &str = "One more Go test: CPU time";
    const SETUP: &str = "A new client of the SDK for Go v2 and three calls";
    let is_installed = |program: &str, flag: &str| Command::new(program).arg(flag).output().is_ok();
    if !is_installed("go", "version") || !is_installed("apt-get", "--version") {
        report.skipped(LABEL, "Go or Debian's APT is not installed");
        return Ok(());
    }
    let Some(result) = run_script(settings, "one_more_go_test.py", "moto.server")? else {
        report.skipped(LABEL, "python3 lacks pytest or moto's server");
        return Ok(());
    };

    let row = Row::new(LABEL, SETUP, number_in(&result, "keyrum")?, Unit::Milliseconds);
    let row = row.against("moto's server with a reset", number_in(&result, "moto")?);
    report.row(row.with_target(Target::MaximumRatio(1.0 / TIMES_AS_FAST_AS_MOTO)));

    let row = Row::new("One explored Go case: CPU time", SETUP, number_in(&result, "case")?, Unit::Milliseconds);
    report.row(row.with_target(Target::Limit(GO_CASE_MS_MAX)));
    Ok(())
}

/// Runs a script in `benches`, and returns the JSON that it prints. Returns `None` if Python lacks pytest or one of
/// `modules`, which are also the script's argument.
pub(super) fn run_script(settings: &RunSettings, name: &str, modules: &str) -> Result<Option<Value>, Failure> {
    let imports = Command::new("python3").args(["-c", &format!("import pytest, {modules}")]).output();
    if !imports.is_ok_and(|output| output.status.success()) {
        return Ok(None);
    }

    let mut script = Command::new("python3");
    script.arg(repository().join("benches").join(name)).arg(modules);
    script.env("KEYRUM_BIN", std::path::absolute(&settings.keyrum)?);
    if let Some(packaged) = &settings.packaged {
        script.env("PACKAGED_BIN", std::path::absolute(packaged)?);
    }
    let output = script.stdin(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy_owned(output.stderr).into());
    }
    Ok(Some(serde_json::from_slice(&output.stdout)?))
}

pub(super) fn number_in(result: &Value, name: &str) -> Result<f64, Failure> {
    Ok(result[name].as_f64().ok_or_else(|| format!("the script printed no {name:?}"))?)
}

/// Compares a reset of a cluster that has `SEEDED_KEYS` seeded keys and a role with a restore of the same cluster.
async fn time_seeded_reset(settings: &RunSettings, report: &mut Report, dir: &Path) -> Result<(), Failure> {
    let mut seed = "keys:\n".to_owned();
    for number in 0..SEEDED_KEYS {
        writeln!(seed, "  - id: 00000000-0000-4000-8000-{number:012}")?;
    }
    let file = dir.join("seed.yaml");
    std::fs::write(&file, seed)?;
    let template = dir.join("role.json");
    std::fs::write(&template, ROLE_TEMPLATE)?;
    let mut command = dev_command(settings, "3");
    command.arg("--seed-file").arg(file).arg("--seed-file").arg(template);
    let cluster = Cluster::start(command, dir).await?;
    let (reset_ms, restore_ms) = time_reset_and_restore(&cluster).await?;
    cluster.stop().await?;
    report.row(
        Row::new(&format!("Reset with {SEEDED_KEYS} seeded keys"), THREE_NODES, reset_ms, Unit::Milliseconds)
            .against("restore", restore_ms),
    );
    Ok(())
}

fn dev_command(settings: &RunSettings, nodes: &str) -> Command {
    let mut command = Command::new(&settings.keyrum);
    command.args(["dev", "--ephemeral", "--port", "0", "--nodes", nodes]);
    command
}

fn elapsed_ms(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}

pub(super) async fn post_control(connection: &mut Connection, operation: &str) -> Result<Value, Failure> {
    let request = format!("POST /_keyrum/{operation} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n");
    let response = connection.exchange(request.as_bytes()).await?;
    response.check_ok()?;
    Ok(serde_json::from_slice(response.body)?)
}

/// Adds `KEYS` keys to a cluster and saves a snapshot. Returns the median times of a reset and of a restore, in
/// milliseconds. The two take turns, and each follows a write, as it would in a test suite.
async fn time_reset_and_restore(cluster: &Cluster) -> Result<(f64, f64), Failure> {
    let endpoint = &cluster.ready().endpoint;
    for _ in 0..KEYS {
        client::create_key(endpoint).await?;
    }
    let mut connection = Connection::open(endpoint).await?;
    let saved = post_control(&mut connection, "snapshots").await?;
    let restore = format!("snapshots/{}/restore", saved["snapshot"].as_str().unwrap_or_default());
    let (mut resets, mut restores) = (Vec::new(), Vec::new());
    for _ in 0..REPEATS {
        for (operation, times) in [("reset", &mut resets), (restore.as_str(), &mut restores)] {
            client::create_key(endpoint).await?;
            let began = Instant::now();
            post_control(&mut connection, operation).await?;
            times.push(elapsed_ms(began));
        }
    }
    Ok((median(resets), median(restores)))
}

/// Explores a bash program with three faults, and returns a number from the result.
fn explore(settings: &RunSettings, flags: &[&str], program: &str, field: &str) -> Result<f64, Failure> {
    let file = settings.data_dir.join("fixture").join("explore.json");
    let mut command = Command::new(&settings.keyrum);
    command.args(["lab", "explore", "--fault=throttle,error-before,reset", "--json-file"]).arg(&file).args(flags);
    command.args(["--", "bash", "-c", program]).stdin(Stdio::null()).output()?;
    let result: Value = serde_json::from_slice(&std::fs::read(file)?)?;
    match result[field].as_f64() {
        Some(number) if result["baseline"] == "passed" => Ok(number),
        _ => Err(format!("the exploration did not run: {}", result["reasons"]).into()),
    }
}
