//! The rows of the benchmark `fixture` about the cost of the KMS calls that Keyrum makes for forwarded S3, Secrets
//! Manager and SSM.
//!
//! **Question.** How much longer does a request from boto3 to moto's server take than with `--service-calls=false`? Does
//! an object of 1 GiB still stream in constant memory?
//!
//! **Estimate.** boto3 and moto need 3 ms or more for a request, and a KMS call in the same process about 0.1 ms. A new
//! secret makes three calls and a quiet seal. The settings of a bucket, secret or parameter are asked for once in 2 s.

use super::test_fixture::{number_in, run_script};
use crate::report::Report;
use crate::row::{Row, Target, Unit};
use crate::{Failure, RunSettings};

const READ_RATIO_MAX: f64 = 1.15;
const WRITE_RATIO_MAX: f64 = 1.3;

/// How much the peak memory may grow while an object of 1 GiB passes in both directions.
const GROWTH_MEBIBYTES_MAX: f64 = 32.0;

const OPERATIONS: [(&str, f64); 7] = [
    ("GetObject", READ_RATIO_MAX),
    ("GetSecretValue", READ_RATIO_MAX),
    ("GetParameter", READ_RATIO_MAX),
    ("PutObject", WRITE_RATIO_MAX),
    ("CreateSecret", WRITE_RATIO_MAX),
    ("PutSecretValue", WRITE_RATIO_MAX),
    ("PutParameter", WRITE_RATIO_MAX),
];

pub(super) fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    const SETUP: &str = "boto3, moto's server and a key of the user's";
    let Some(result) = run_script(settings, "service_calls.py", "boto3, moto.server")? else {
        report.skipped("Forwarded requests with KMS calls", "python3 lacks pytest, boto3 or moto's server");
        return Ok(());
    };

    for (operation, ratio_max) in OPERATIONS {
        let times = &result[operation];
        let row = Row::new(&format!("Forwarded {operation}"), SETUP, number_in(times, "on")?, Unit::Milliseconds);
        let row = row.against("`--service-calls=false`", number_in(times, "off")?);
        report.row(row.with_target(Target::MaximumRatio(ratio_max)));
    }

    let growth = number_in(&result, "growth")?;
    let row = Row::new("An SSE-KMS object of 1 GiB: growth of peak memory", SETUP, growth, Unit::Mebibytes);
    report.row(row.with_target(Target::Limit(GROWTH_MEBIBYTES_MAX)));
    Ok(())
}
