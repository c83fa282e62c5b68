//! Benchmark `backup`: the time and memory of backing up and restoring many keys.
//!
//! **Question.** How long do an online backup and a restore take, and how much memory do the commands need?
//!
//! **Estimate.** A key is 170 bytes of state. A backup encodes, transfers and encrypts that at 100 MB/s, after 0.2 s
//! for Argon2, which needs 64 MiB. Both commands hold the encoded state in memory once, and verify it row by row.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use tokio::time::Instant;

use crate::benchmarks::encrypt::remove_dir;
use crate::benchmarks::many_keys::create_keys;
use crate::cluster::Cluster;
use crate::process::{run_measured, wait_until_idle};
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::{Failure, RunSettings};

/// The number of keys that is measured first, if `--keys` is larger.
const SMALL_KEY_COUNT: usize = 100_000;

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    if settings.keys > SMALL_KEY_COUNT {
        back_up_and_restore(settings, report, SMALL_KEY_COUNT).await?;
    }
    back_up_and_restore(settings, report, settings.keys).await
}

async fn back_up_and_restore(settings: &RunSettings, report: &mut Report, count: usize) -> Result<(), Failure> {
    let (dir, restored_dir) = (settings.data_dir.join("backup"), settings.data_dir.join("restored"));
    let cluster = Cluster::up_single_node(settings, &dir).await?;
    create_keys(&cluster, count).await?;
    wait_until_idle(&cluster.pids()).await?;
    // The baseline is an ordinary snapshot of the same keys.
    let began = Instant::now();
    cluster.leader().await?.snapshot().await?;
    let baseline = began.elapsed().as_secs_f64();

    // Back up the running cluster with `keyrum cluster backup`.
    let (file, passphrase) = (dir.join("file"), dir.join("passphrase"));
    std::fs::write(&passphrase, "the passphrase of a benchmark")?;
    std::fs::set_permissions(&passphrase, Permissions::from_mode(0o600))?;
    let keyrum = |subcommand: &str| {
        let mut command = Command::new(&settings.keyrum);
        command.args(["cluster", subcommand, "--passphrase-file"]).arg(&passphrase);
        command
    };
    let backup = measure(keyrum("backup").arg("--output").arg(&file).arg("--data").arg(dir.join("data"))).await?;
    cluster.stop().await?;
    // Restore the backup as a cluster of three nodes.
    let topology = std::fs::read_to_string(dir.join("topology.toml"))?;
    let config = dir.join("three.toml");
    std::fs::write(&config, topology.replace("{ id = 1 }", "{ id = 1 }, { id = 2 }, { id = 3 }"))?;
    let restore =
        measure(keyrum("restore").arg(&file).arg("--config").arg(&config).arg("--data").arg(restored_dir.join("data")))
            .await?;
    // Start the restored cluster, and check that it has every key.
    let began = Instant::now();
    let cluster = Cluster::up(settings, &restored_dir).await?;
    let start_time = began.elapsed();
    let keys = cluster.leader().await?.status().await?["keys"].as_u64();
    cluster.stop().await?;
    if keys != Some(count as u64) {
        return Err(format!("the restored cluster has {keys:?} keys").into());
    }

    let mib = file.metadata()?.len() >> 20;
    for (label, (seconds, peak_kib)) in [("Online backup", backup), ("Restore", restore)] {
        report.row(
            Row::new(&format!("{label} of {count} keys, encrypted"), "1 node, restored as 3", seconds, Unit::Seconds)
                .against("snapshot", baseline)
                .with("peak memory", (peak_kib >> 10) as f64, Unit::Mebibytes)
                .with("file", mib as f64, Unit::Mebibytes),
        );
    }
    report.detail(format!(
        "With {count} keys, the three restored nodes were ready after {:.2} s",
        start_time.as_secs_f64()
    ));
    remove_dir(&dir);
    remove_dir(&restored_dir);
    Ok(())
}

/// Runs a command, and returns its duration in seconds and its peak resident memory in KiB.
async fn measure(command: &mut Command) -> Result<(f64, u64), Failure> {
    let usage = run_measured(command.stdout(Stdio::null())).await?;
    if !usage.status.success() {
        return Err(format!("{command:?} failed: {}", usage.status).into());
    }
    Ok((usage.seconds, usage.peak_kib))
}
