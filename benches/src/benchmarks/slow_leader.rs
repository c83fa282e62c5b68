//! The last rows of the benchmark `failover`: writes while the leader's links are slow.
//!
//! **Question.** Do all writes succeed if each message to or from the leader takes 300 ms, and how long do they take?
//!
//! **Estimate.** The round trip is within the election timeout, so the leader stays. A write on the leader takes one round
//! trip of 600 ms, and one on a follower two. Keyrum may also wait for one more to renew its lease. etcd's followers
//! exchange no messages with each other, so delaying all of its links is the same fault.

use std::process::Command;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::benchmarks::encrypt::remove_dir;
use crate::client::{self, KmsRequest};
use crate::cluster::{Cluster, THREE_NODES};
use crate::etcd::{self, EtcdCluster};
use crate::report::Report;
use crate::row::{Row, Unit};
use crate::turns::{format_list, median};
use crate::{Failure, RunSettings};

const DELAY: Duration = Duration::from_millis(300);

/// How many writes are sent, one at a time and to each node in turn.
const WRITES: usize = 21;

/// The pause before each write. It lets the lease lapse, and is no multiple of a heartbeat's period.
const PAUSE: Duration = Duration::from_millis(730);

/// How long a client waits.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcomes of the writes.
struct Writes {
    /// The time of each, in milliseconds.
    times: Vec<f64>,
    failures: f64,
}

pub(crate) async fn run(settings: &RunSettings, report: &mut Report) -> Result<(), Failure> {
    let dir = settings.data_dir.join("slow-leader");
    let cluster = Cluster::up(settings, &dir).await?;
    let mut inject = Command::new(&settings.keyrum);
    inject.args(["fault", "delay", &format!("{}ms", DELAY.as_millis()), &format!("{}/leader", client::REGION)]);
    let injected = inject.args(["--endpoint", &cluster.ready().endpoint]).output()?;
    if !injected.status.success() {
        return Err(format!("`keyrum fault delay` failed: {}", String::from_utf8_lossy(&injected.stderr)).into());
    }

    let addrs = Vec::from_iter(cluster.nodes().iter().map(|node| node.api.clone()));
    let create_key = KmsRequest::new("CreateKey", "{}");
    let ours = write_in_turn(&addrs, async |addr| client::call_once(addr, &create_key).await.map(drop)).await;
    report.detail(format!("Keyrum, each write with a slow leader: {} ms", format_list(&ours.times)));
    cluster.kill().await?;
    remove_dir(&dir);

    let label = format!("Leader delayed by {} ms", DELAY.as_millis());
    let mut time = Row::new(&format!("{label}: write"), THREE_NODES, median(ours.times), Unit::Milliseconds);
    let mut failures =
        Row::new(&format!("{label}: failed writes of {WRITES}"), THREE_NODES, ours.failures, Unit::Count);
    if let Some(program) = settings.etcds.first() {
        let (delay, current_delay) = watch::channel(Duration::ZERO);
        let etcd = EtcdCluster::start_behind_relays(program, &dir, &current_delay).await?;
        delay.send_replace(DELAY);
        let theirs = write_in_turn(&etcd.client_addrs(), async |addr| etcd::put_once(addr, 0).await).await;
        report.detail(format!("{}, each write with a slow leader: {} ms", program.name, format_list(&theirs.times)));

        time = time.against(&program.name, median(theirs.times));
        failures = failures.with(&program.name, theirs.failures, Unit::Count);
    }
    remove_dir(&dir);

    report.row(time);
    report.row(failures);
    Ok(())
}

async fn write_in_turn(addrs: &[String], write: impl AsyncFn(&str) -> Result<(), Failure>) -> Writes {
    let mut writes = Writes { times: Vec::new(), failures: 0.0 };
    for addr in addrs.iter().cycle().take(WRITES) {
        sleep(PAUSE).await;
        let began = Instant::now();
        if !matches!(timeout(WRITE_TIMEOUT, write(addr)).await, Ok(Ok(()))) {
            writes.failures += 1.0;
        }
        writes.times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    writes
}
