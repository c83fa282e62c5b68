//! The first half of benchmark `rotations`: how long a test waits for `keyrum clock advance`.
//!
//! **Question.** How long does the command take under `keyrum dev`, if 2,000 multi-Region keys are due for rotation?
//!
//! **Estimate.** Under a millisecond of CPU time for each key, so one to two seconds.

use std::process::{Command, Stdio};

use serde_json::json;
use tokio::time::Instant;

use super::REGIONS;
use super::helpers::{Families, wait_until_drained};
use super::rotations::{check_all_rotated, materials};
use crate::benchmarks::encrypt::remove_dir;
use crate::cluster::Cluster;
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::turns::median;
use crate::{Failure, RunSettings};

const FAMILIES: usize = 2_000;
const ROUNDS: usize = 3;

pub(super) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        times.push(advance_seconds(settings).await?);
    }

    let label = "`clock advance` over 2,000 rotating multi-Region keys";
    report.row(Row::new(label, "2 x 3 nodes in one process, fsynced", median(times), Unit::Seconds));
    Ok(())
}

async fn advance_seconds(settings: &RunSettings) -> Result<f64, Failure> {
    let dir = settings.data_dir.join("clock");
    let regions = &REGIONS[..2];
    let cluster = Cluster::dev(settings, &dir, regions).await?;
    let families = Families::create(&cluster, regions, FAMILIES).await?;
    families.call_for_each(&cluster, regions[0], "EnableKeyRotation", |key| json!({ "KeyId": key })).await?;
    wait_until_drained(&cluster, regions).await?;
    let before = materials(&cluster, &families, regions).await?;

    let mut advance = Command::new(&settings.keyrum);
    advance.args(["clock", "advance", "366d", "--data"]).arg(dir.join("data")).stdout(Stdio::null());
    let began = Instant::now();
    if !advance.status()?.success() {
        return Err("`keyrum clock advance` failed".into());
    }
    let seconds = began.elapsed().as_secs_f64();

    check_all_rotated(&before, &materials(&cluster, &families, regions).await?)?;
    cluster.stop().await?;
    remove_dir(&dir);
    Ok(seconds)
}
