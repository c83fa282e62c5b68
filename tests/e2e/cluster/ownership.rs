//! Tests root's commands on the cluster of another user, such as that of the Debian service.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::Path;
use std::process::{Command, Output};

use keyrum_prerequisites::Prerequisite;
use keyrum_tests::sdk::{FIRST_REGION, client};
use keyrum_tests::{Dev, combined_output, keyrum};
use tempfile::TempDir;

const SERVICE: (u32, u32) = (65534, 65533);
const ROOT: (u32, u32) = (0, 0);

/// A data directory of the service's user, and a working directory that only root can enter.
struct Host {
    data: TempDir,
    home: TempDir,
}

impl Host {
    /// Returns `None` if the test must be skipped.
    fn new() -> Option<Self> {
        Prerequisite::Root.check(rustix::process::geteuid().is_root()).then(|| {
            let [data, home] = [(); 2].map(|()| tempfile::tempdir_in("/var/tmp").unwrap());
            chown(&data, Some(SERVICE.0), Some(SERVICE.1)).unwrap();
            fs::set_permissions(&home, Permissions::from_mode(0o700)).unwrap();
            symlink(&data, home.path().join("data")).unwrap();
            Self { data, home }
        })
    }

    async fn start_as(&self, ids: (u32, u32)) -> Dev {
        Dev::start_as(ids, &["--nodes", "1", "--data", self.data.path().to_str().unwrap()]).await
    }

    fn run(&self, line: &str) -> Output {
        // After a login, root's group is also a supplementary one.
        let mut command = Command::new("setpriv");
        command.args(["--groups", "0"]).arg(keyrum());
        command.args(line.split(' ')).env("KEYRUM_DATA", "data").current_dir(&self.home).output().unwrap()
    }

    /// Runs each command, and asserts that the cluster's files belong to `owner`, and all others to root.
    fn administer(&self, owner: (u32, u32), lines: &[&str]) {
        for line in lines {
            let output = self.run(line);
            assert!(output.status.success(), "{line}: {}", combined_output(&output));
            assert_eq!(files_of_others(self.data.path(), owner), "", "{line}");
            assert_eq!(files_of_others(self.home.path(), ROOT), "", "{line}");
        }
    }
}

fn files_of_others(directory: &Path, (user, group): (u32, u32)) -> String {
    let filter = format!("-ignore_readdir_race -mindepth 1 ! -uid {user} -o ! -gid {group}");
    combined_output(&Command::new("find").arg(directory).args(filter.split(' ')).output().unwrap())
}

/// Catches a command that leaves root's files in the data directory, or that cannot use the files which it names.
#[tokio::test]
async fn root_administers_a_cluster_as_its_owner() {
    let Some(host) = Host::new() else { return };
    fs::write(host.home.path().join("secret"), "a long enough passphrase").unwrap();
    let dev = host.start_as(SERVICE).await;
    let key = client(&dev.ready.endpoint, FIRST_REGION, "test").create_key().send().await.unwrap();

    host.administer(
        SERVICE,
        &[
            "fault outage us-east-1",
            "fault store-refuses",
            "fault heal",
            "cluster backup --output running",
            "cluster backup --output archive --passphrase-file secret",
            "domain-key backup --region us-east-1 --output keys --passphrase-file secret",
            "domain-key backup --region us-east-1 --output data/keys --shares 2/3 --shares-dir shares",
        ],
    );
    client(&dev.ready.endpoint, "us-west-2", "test").list_keys().send().await.unwrap();

    drop(dev);
    fs::remove_file(host.data.path().join("us-east-1/domain.key")).unwrap();
    host.administer(
        SERVICE,
        &[
            "domain-key restore --from keys --unlock secret",
            "domain-key unlock --unlock secret",
            "cluster backup --output stopped",
            "cluster restore data --data restored",
        ],
    );

    let dev = host.start_as(SERVICE).await;
    let call = client(&dev.ready.endpoint, FIRST_REGION, "test").generate_data_key().number_of_bytes(1);
    call.key_id(key.key_metadata.unwrap().key_id).send().await.unwrap();
}

/// Catches a command that takes the identity of a mounted directory's owner, although the cluster is root's.
#[tokio::test]
async fn a_cluster_of_root_in_the_directory_of_another_user_stays_roots() {
    let Some(host) = Host::new() else { return };
    let dev = host.start_as(ROOT).await;
    host.administer(ROOT, &["fault outage us-east-1", "fault heal"]);
    assert!(!dev.output().contains("chown"), "{}", dev.output());
}

/// Catches a start by root that silently locks the owner out of a cluster.
#[tokio::test]
async fn root_is_warned_when_it_starts_the_cluster_of_another_user() {
    let Some(host) = Host::new() else { return };
    drop(host.start_as(SERVICE).await);
    let output = host.start_as(ROOT).await.output();
    assert!(output.contains("chown -R 65534:65533"), "{output}");
}

/// Catches a write that follows a link to where only root and its group may write, an error without its path, and an
/// empty directory of root that survives a restart.
#[tokio::test]
async fn a_directory_of_root_is_named_but_not_written() {
    let Some(host) = Host::new() else { return };
    let faults = host.data.path().join("faults");
    let dev = host.start_as(SERVICE).await;

    fs::set_permissions(&host.home, Permissions::from_mode(0o770)).unwrap();
    symlink(&host.home, &faults).unwrap();
    let output = host.run("fault outage us-east-1");
    assert!(!output.status.success() && combined_output(&output).contains(faults.to_str().unwrap()), "{output:?}");
    assert_eq!(fs::read_dir(&host.home).unwrap().count(), 1);

    drop(dev);
    fs::remove_file(&faults).unwrap();
    fs::create_dir(&faults).unwrap();
    fs::set_permissions(&faults, Permissions::from_mode(0o700)).unwrap();
    let _dev = host.start_as(SERVICE).await;
    host.administer(SERVICE, &["fault outage us-east-1"]);
}
