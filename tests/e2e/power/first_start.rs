//! Tests that a cluster starts after its first start was killed, lost power or met a full disk.
//!
//! Each round interrupts a first start at one point, counted over all processes, and then runs the same commands again.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use keyrum_tests::power_switch::PowerSwitch;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::{keyrum, namespace, wait};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

/// How long a start may react to a full disk before it loses power. Losing it at any other moment must work too.
const FULL_TIME_MAX: Duration = Duration::from_millis(300);

/// A run mode.
struct Mode {
    name: &'static str,
    topology: &'static str,
    /// The commands that start the cluster in `disk/data`, and then write its endpoint to the file `ready`.
    script: &'static str,
}

const DEV: Mode = Mode {
    name: "dev",
    topology: "",
    script: r#"exec "$KEYRUM" dev --regions us-east-1,eu-west-1 --nodes 2 --port 0 --data disk/data --ready-file ready"#,
};

const CLUSTER_UP: Mode = Mode {
    name: "cluster up",
    topology: r#"
port = 0
credentials = "any"
test_clock = true
region = [
  { name = "us-east-1", nodes = [{ id = 1 }, { id = 2 }, { id = 3 }] },
  { name = "eu-west-1", nodes = [{ id = 1 }] },
]"#,
    script: r#"exec "$KEYRUM" cluster up --config topology.toml --data disk/data --ready-file ready"#,
};

/// Two hosts, whose operator repeats each command that has not succeeded.
const HOSTS: Mode = Mode {
    name: "node",
    topology: r#"
credentials = "any"
anybody_on_the_network = true
[[region]]
name = "us-east-1"
nodes = [
  { id = 1, address = "192.0.2.1", api = 4601, peer = 4701, admin = 4801 },
  { id = 2, address = "192.0.2.2", api = 4601, peer = 4701, admin = 4801 },
]
[[region]]
name = "eu-west-1"
nodes = [{ id = 1, address = "192.0.2.1", api = 4602, peer = 4702, admin = 4802 }]"#,
    script: r#"
if [ ! -s code ]; then
  rm -f bundle
  "$KEYRUM" cluster bundle us-east-1/2 --config topology.toml --data disk/data --output bundle > code
fi
[ -e unpacked ] || "$KEYRUM" cluster unpack bundle --data disk/other < code
touch unpacked
"$KEYRUM" node --config topology.toml --data disk/data --region us-east-1 &
"$KEYRUM" node --config topology.toml --data disk/data --region eu-west-1 &
"$KEYRUM" node --config topology.toml --data disk/other --region us-east-1 &
for node in 1:4601 1:4602 2:4601; do
  until "$KEYRUM" health http://192.0.2.$node > /dev/null 2>&1; do sleep 0.1; done
done
echo '{"endpoint": "http://192.0.2.1:4601"}' > ready
wait"#,
};

#[derive(Debug, Clone, Copy)]
enum Interruption {
    Kill,
    PowerLoss,
    FullDisk,
}

/// The processes of one start. Dropping it kills them.
struct Start(Child);

impl Start {
    fn spawn(mode: &Mode, dir: &Path, envs: Vec<(String, String)>) -> Self {
        let _ = fs::remove_file(dir.join("ready"));
        let output = File::create(dir.join("output")).unwrap();
        let mut command = Command::new("sh");
        command.args(["-ec", mode.script]).current_dir(dir);
        command.env("KEYRUM", keyrum()).envs(envs).stdin(Stdio::null());
        command.stdout(output.try_clone().unwrap()).stderr(output);
        Self(command.process_group(0).spawn().unwrap())
    }

    fn has_exited(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }
}

impl Drop for Start {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}

/// Returns the endpoint of a cluster that is ready, or else the output of its start.
fn endpoint(dir: &Path) -> Result<String, String> {
    let read = |name| fs::read_to_string(dir.join(name)).unwrap_or_default();
    let ready: Value = serde_json::from_str(&read("ready")).map_err(|_| format!("the start: {}", read("output")))?;
    Ok(ready["endpoint"].as_str().unwrap().to_owned())
}

/// Interrupts a first start at its `point`-th file change or sync. Returns false if the cluster was ready before.
async fn interrupt(mode: &Mode, dir: &Path, interruption: Interruption, point: u32) -> bool {
    let (switch, ignore_sync) = (PowerSwitch::new(dir), false);
    match interruption {
        Interruption::Kill => switch.kill_before_change(point),
        Interruption::PowerLoss => switch.cut_at_sync(point),
        Interruption::FullDisk => switch.fill_disk_at_sync(point - 1),
    }
    let mut start = Start::spawn(mode, dir, switch.environment(&dir.join("disk"), ignore_sync));
    let is_interrupted = || switch.is_cut() || switch.is_disk_full();
    let has_ended = async || {
        if is_interrupted() { Ok(()) } else { endpoint(dir).map(drop) }
    };
    wait::until_ok(wait::LONG, has_ended).await;
    if !is_interrupted() {
        return false;
    }
    let exit = wait::until_true("the exit", wait::LONG, async || start.has_exited());
    if switch.is_cut() {
        exit.await;
    } else {
        let _ = tokio::time::timeout(FULL_TIME_MAX, exit).await;
    }
    switch.cut();
    // Each process undoes its own changes, and must not be killed or replaced before it has finished.
    let is_gone = async || !has_processes(dir);
    wait::until_true("the exit of all nodes", wait::LONG, is_gone).await;
    true
}

/// Returns whether a process has this working directory.
fn has_processes(dir: &Path) -> bool {
    let mut processes = fs::read_dir("/proc").unwrap().flatten();
    processes.any(|process| fs::read_link(process.path().join("cwd")).is_ok_and(|cwd| cwd == dir))
}

/// Starts the cluster again, and checks that all nodes are healthy and that the Regions reach each other.
async fn restart(mode: &Mode, dir: &Path, context: &str) {
    let _start = Start::spawn(mode, dir, Vec::new());
    let endpoint = wait::until_ok(wait::LONG, async || endpoint(dir)).await;
    wait::until_ok(wait::LONG, async || {
        let mut status = tokio::process::Command::new(keyrum());
        status.args(["cluster", "status", "--check", "--data"]).arg(dir.join("disk/data"));
        let output = status.output().await.unwrap();
        output.status.success().ok_or(format!("{context}: {output:?}"))
    })
    .await;
    let kms = sdk::client(&endpoint, FIRST_REGION, "test");
    let key = kms.create_key().multi_region(true).send().await.expect(context);
    let replicate = kms.replicate_key().key_id(key.key_metadata.unwrap().key_id);
    replicate.replica_region(SECOND_REGION).send().await.expect(context);
}

/// Interrupts a first start in each way, at the given points up to the start's end.
async fn sweep(mode: &Mode, points: impl Iterator<Item = u32> + Clone) {
    for interruption in [Interruption::Kill, Interruption::PowerLoss, Interruption::FullDisk] {
        for (round, point) in points.clone().enumerate() {
            let temporary = tempfile::tempdir().unwrap();
            let dir = temporary.path().canonicalize().unwrap();
            fs::write(dir.join("topology.toml"), mode.topology).unwrap();
            // A failed start cleans up only a directory that was empty, so every other round has a file of the user's.
            fs::create_dir(dir.join("disk")).unwrap();
            if round % 2 == 0 {
                fs::create_dir(dir.join("disk/data")).unwrap();
                fs::write(dir.join("disk/data/notes"), "").unwrap();
            }
            let context = format!("`{}` after {interruption:?} at {point}", mode.name);
            println!("{context}");
            if !interrupt(mode, &dir, interruption, point).await {
                assert!(round > 0, "{context}: nothing was interrupted");
                break;
            }
            restart(mode, &dir, &context).await;
        }
    }
}

/// Catches a data directory that never starts, because its first start ended among the certificates, the keys or the
/// nodes' stores.
#[tokio::test(flavor = "multi_thread")]
async fn extended_an_interrupted_first_start_can_be_repeated() {
    tokio::join!(sweep(&DEV, [25, 150].into_iter()), sweep(&CLUSTER_UP, [20, 170].into_iter()));
}

/// Catches the same defect at every point of `keyrum dev`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes long; `make test-long` runs it"]
async fn dev_starts_after_every_interruption() {
    sweep(&DEV, 1..).await;
}

/// Catches the same defect at every point of `keyrum cluster up`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes long; `make test-long` runs it"]
async fn cluster_up_starts_after_every_interruption() {
    sweep(&CLUSTER_UP, 1..).await;
}

/// Catches the same defect at every point of `cluster bundle`, `cluster unpack` and `keyrum node`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes long; `make test-long` runs it"]
async fn hosts_start_after_every_interruption() {
    if namespace::is_inside() {
        let network = "ip link set lo up && ip address add 192.0.2.1/24 dev lo";
        assert!(keyrum_prerequisites::succeeds("sh", &["-c", network]));
        sweep(&HOSTS, 1..).await;
    } else if namespace::is_available() {
        let output = namespace::current_test().output().unwrap();
        assert!(namespace::has_passed(&output), "{output:?}");
    }
}
