//! Tests locking, backing up and restoring domain keys with real processes. A locked domain key file is encrypted, and
//! needs a passphrase or a set of key shares to unlock.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use aws_sdk_kms::Client;
use aws_sdk_kms::primitives::Blob;
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::{self, FIRST_REGION, SECOND_REGION};
use keyrum_tests::{Cluster, ClusterSpec, Dev, combined_output, keyrum, wait};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

const PASSPHRASE: &str = "correct horse battery";

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

/// Runs `keyrum domain-key <args>` on a cluster's data directory. Returns the command's output, as `Err` if the command
/// failed.
fn domain_key(cluster: &Cluster, args: &[&str]) -> Result<String, String> {
    let output = cluster.keyrum("domain-key", args).output().unwrap();
    if output.status.success() { Ok(combined_output(&output)) } else { Err(combined_output(&output)) }
}

/// Writes `text`, such as a passphrase, to a file in the cluster's directory, and returns the file's path.
fn write_file(cluster: &Cluster, name: &str, text: &str) -> String {
    let path = cluster.dir().join(name);
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Returns `spec` with `--unlock <file>` as the cluster's arguments.
fn unlocked_by(spec: &ClusterSpec, file: &str) -> ClusterSpec {
    let arguments = ["--unlock", file].map(str::to_owned);
    ClusterSpec { arguments: arguments.to_vec(), ..spec.clone() }
}

fn secret_file(cluster: &Cluster, region: &str, name: &str) -> PathBuf {
    cluster.data().join(region).join(name)
}

/// Returns the secrets in the given key files: the last word of each line that starts with `key` or `version`.
fn secrets(files: &[PathBuf]) -> Vec<String> {
    let text = files.iter().map(|file| fs::read_to_string(file).unwrap());
    let text = text.collect::<String>();
    let lines = text.lines().filter(|line| line.starts_with("key ") || line.starts_with("version "));
    lines.map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect()
}

/// Creates a key, and returns a ciphertext that was encrypted under it.
async fn encrypt(kms: &Client) -> Blob {
    let key = kms.create_key().send().await.unwrap().key_metadata.unwrap();
    let encrypt = kms.encrypt().key_id(key.key_id());
    let encrypt = encrypt.plaintext(Blob::new("secret"));
    encrypt.send().await.unwrap().ciphertext_blob.unwrap()
}

async fn assert_decrypts(kms: &Client, blob: &Blob) {
    let decrypt = kms.decrypt().ciphertext_blob(blob.clone());
    let decrypted = decrypt.send().await.unwrap().plaintext.unwrap();
    assert_eq!(decrypted.as_ref(), b"secret");
}

/// Returns the paths of all files below a directory, recursively.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { paths.extend(files_below(&path)) } else { paths.push(path) }
    }
    paths
}

/// Asserts that none of `texts` appears in the cluster's files, its processes' output, or their command lines and
/// environments. Skips the file `except`.
fn assert_not_leaked(cluster: &Cluster, texts: &[String], except: &str) {
    let mut paths = files_below(cluster.dir());
    paths.retain(|path| path.to_str() != Some(except));
    for pid in cluster.pids() {
        let process = PathBuf::from(format!("/proc/{pid}"));
        paths.extend(["cmdline", "environ"].map(|name| process.join(name)));
    }
    assert!(paths.len() > 10, "{paths:?}");
    for checked_path in paths {
        // Skip sockets, and processes that are exiting.
        let Ok(bytes) = fs::read(&checked_path) else {
            continue;
        };
        let text = String::from_utf8_lossy(&bytes);
        for secret in texts {
            assert!(!text.contains(secret), "{secret} is in {}", checked_path.display());
        }
    }
}

/// Catches a cluster that starts without unlocking its domain key or fails to start with the right passphrase, and
/// nodes that are started later and do not get the key. Also catches keys that no longer decrypt, a secret that
/// leaks anywhere, and a new Region with unlocked key files.
#[tokio::test(flavor = "multi_thread")]
async fn a_passphrase_unlocks_the_domain_key() {
    let spec = ClusterSpec { regions: vec![(FIRST_REGION, 3), (SECOND_REGION, 1)], ..ClusterSpec::one_region(3) };
    let mut cluster = Cluster::up(&spec).await;
    let blob = encrypt(&sdk::client(cluster.endpoint(), FIRST_REGION, "test")).await;
    cluster.stop().await;
    // Collect the texts that must never leak: the four keys, the passphrase, and the prefix of the line that passes a
    // derived key between processes.
    let key_files_of = |region| ["domain.key", "region.key"].map(|n| secret_file(&cluster, region, n));
    let files = [key_files_of(FIRST_REGION), key_files_of(SECOND_REGION)].concat();
    let plain: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();
    let mut secret_texts = secrets(&files);
    assert_eq!(secret_texts.len(), 4);
    secret_texts.extend([PASSPHRASE, "keyrum-unlock-key "].map(str::to_owned));

    let passphrase_file = write_file(&cluster, "good", &format!("{PASSPHRASE}\n"));
    let wrong = write_file(&cluster, "wrong", "correct horse batterie\n");
    let short = write_file(&cluster, "short", "too short\n");
    // Locking requires a passphrase of at least 12 characters.
    let lock = |file: &str| domain_key(&cluster, &["lock", "--passphrase-file", file]);
    assert_contains(&lock(&short).unwrap_err(), &["nothing was changed", "12"]);
    assert_contains(&lock(&passphrase_file).unwrap(), &[FIRST_REGION, SECOND_REGION, "locked"]);
    assert_not_leaked(&cluster, &secret_texts, &passphrase_file);

    // The cluster starts only with the right passphrase.
    let rejection = cluster.try_start().await.unwrap_err();
    assert_contains(&rejection, &["locked", FIRST_REGION, "--unlock", "Nothing was changed"]);
    cluster.set_spec(&unlocked_by(&spec, &wrong));
    let rejection = cluster.try_start().await.unwrap_err();
    assert_contains(&rejection, &["the passphrase is wrong", "domain.key"]);
    cluster.set_spec(&unlocked_by(&spec, &passphrase_file));
    cluster.start().await;
    assert_decrypts(&sdk::client(cluster.endpoint(), FIRST_REGION, "test"), &blob).await;
    assert_not_leaked(&cluster, &secret_texts, &passphrase_file);

    // Once the cluster runs, it no longer needs the passphrase file.
    fs::rename(&passphrase_file, cluster.dir().join("elsewhere")).unwrap();
    cluster.fault(&["kill", "us-east-1/1"]).await;
    cluster.command(&["restart", "us-east-1/1"]).await;
    cluster.command(&["add", "us-east-1/4"]).await;
    let added = cluster.run_keyrum("cluster", &["add-region", "ap-south-1", "--nodes", "1"]).await;
    assert!(!added.status.success() && !cluster.data().join("ap-south-1").exists());
    assert_contains(&combined_output(&added), &["are locked", "keyrum domain-key unlock"]);
    for line in cluster.wait_for_agreement().await {
        if line.node.starts_with(FIRST_REGION) {
            assert_decrypts(&sdk::client(&line.api, FIRST_REGION, "test"), &blob).await;
        }
    }
    fs::rename(cluster.dir().join("elsewhere"), &passphrase_file).unwrap();
    assert_not_leaked(&cluster, &secret_texts, &passphrase_file);
    cluster.stop().await;

    // `domain-key unlock` removes the lock, and restores the original files.
    let rejection = domain_key(&cluster, &["unlock", "--unlock", &wrong]).unwrap_err();
    assert_contains(&rejection, &["the passphrase is wrong"]);
    let printed = domain_key(&cluster, &["unlock", "--unlock", &passphrase_file]).unwrap();
    assert_contains(&printed, &["us-east-1: the domain key is now unencrypted", SECOND_REGION]);
    let unlocked_files: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();
    assert!(unlocked_files == plain, "unlocking did not restore the files");
    cluster.set_spec(&spec);
    cluster.start().await;
    assert_decrypts(&sdk::client(cluster.endpoint(), FIRST_REGION, "test"), &blob).await;
}

/// Catches a 2-of-3 lock that one share can unlock or that two shares cannot, and a share that appears anywhere but in
/// its own file.
#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_shares_unlock_the_domain_key() {
    let spec = ClusterSpec::one_region(1);
    let mut cluster = Cluster::up(&spec).await;
    let blob = encrypt(&sdk::client(cluster.endpoint(), FIRST_REGION, "test")).await;
    let out = cluster.dir().join("shares");
    let lock_args = ["lock", "--shares", "2/3", "--shares-dir", out.to_str().unwrap()];
    // The domain key can be locked while the cluster keeps serving requests.
    let lock_output = domain_key(&cluster, &lock_args).unwrap();
    assert_contains(&lock_output, &["requires 2 of 3 shares", "start it with --unlock"]);
    assert_decrypts(&sdk::client(cluster.endpoint(), FIRST_REGION, "test"), &blob).await;
    cluster.stop().await;
    let share = |number: u8| {
        let path = out.join(format!("us-east-1-share-{number}.txt"));
        let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(&path).unwrap());
        assert_eq!(mode & 0o777, 0o600);
        fs::read_to_string(path).unwrap()
    };
    let shares = [1, 2, 3].map(share);
    fs::remove_dir_all(&out).unwrap();
    let unlock_file = cluster.dir().join("given").to_str().unwrap().to_owned();
    let write_unlock_file = |text: &str| fs::write(&unlock_file, text).unwrap();

    // The cluster does not start without shares, with one share, or with a mistyped share.
    let rejection = cluster.try_start().await.unwrap_err();
    assert_contains(&rejection, &["requires 2 of its 3 shares", "--unlock"]);
    cluster.set_spec(&unlocked_by(&spec, &unlock_file));
    write_unlock_file(&shares[1]);
    let rejection = cluster.try_start().await.unwrap_err();
    assert_contains(&rejection, &["2 different key shares", "only share 2 was given"]);
    write_unlock_file(&shares.concat().replacen('7', "8", 1));
    let rejection = cluster.try_start().await.unwrap_err();
    assert_contains(&rejection, &["line 1", "mistyped"]);
    // Any two shares start it. A share's secret is its eighth field, and the leak check looks for a prefix of that.
    let secret_texts: Vec<_> = shares.iter().map(|share| share.split(' ').nth(7).unwrap()[..17].to_owned()).collect();
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        write_unlock_file(&format!("{}{}", shares[one], shares[other]));
        cluster.start().await;
        assert_decrypts(&sdk::client(cluster.endpoint(), FIRST_REGION, "test"), &blob).await;
        assert_not_leaked(&cluster, &secret_texts, &unlock_file);
        cluster.stop().await;
    }

    // Locking the key again invalidates the old shares.
    write_unlock_file(&shares.concat());
    let relock_args = ["lock", "--shares", "2/2", "--shares-dir", "-", "--unlock", &unlock_file];
    let printed = domain_key(&cluster, &relock_args).unwrap();
    let new_shares: Vec<_> = printed.lines().filter(|line| line.starts_with("keyrum-share")).collect();
    assert_eq!(new_shares.len(), 2);
    let rejection = cluster.try_start().await.unwrap_err();
    assert_contains(&rejection, &["a different lock of this domain key"]);
    write_unlock_file(&new_shares.join("\n"));
    cluster.start().await;
    assert_decrypts(&sdk::client(cluster.endpoint(), FIRST_REGION, "test"), &blob).await;
}

/// Catches a backup that does not restore a lost domain key, is accepted for another cluster or Region, or overwrites a
/// file. Also catches a locked backup that reveals a secret.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_restores_a_lost_domain_key() {
    let spec = ClusterSpec { regions: vec![(FIRST_REGION, 3), (SECOND_REGION, 1)], ..ClusterSpec::one_region(3) };
    let mut cluster = Cluster::up(&spec).await;
    let blob = encrypt(&sdk::client(cluster.endpoint(), FIRST_REGION, "test")).await;
    let passphrase_file = write_file(&cluster, "good", PASSPHRASE);
    // The paths of three backups: unencrypted, locked with a passphrase, and locked with shares.
    let [plain, locked, shares_backup] =
        ["plain", "locked", "third"].map(|name| cluster.dir().join(name).display().to_string());
    let back_up = |to: &str, lock_flags: &[&str]| {
        let args = ["backup", "--region", FIRST_REGION, "--output", to];
        domain_key(&cluster, &[&args[..], lock_flags].concat())
    };
    // Take the backups while the cluster runs.
    assert_contains(&back_up(&plain, &["--plain"]).unwrap(), &["version 1"]);
    let lock_flags = ["--passphrase-file", &passphrase_file];
    assert_contains(&back_up(&locked, &lock_flags).unwrap(), &["requires the passphrase"]);
    assert_contains(&back_up(&plain, &["--plain"]).unwrap_err(), &["already exists"]);
    let shares = cluster.dir().join("shares").display().to_string();
    let lock_flags = ["--shares", "2/2", "--shares-dir", &shares];
    assert_contains(&back_up(&shares_backup, &lock_flags).unwrap(), &["requires 2 of 2 shares"]);
    let without_region = domain_key(&cluster, &["backup", "--plain", "--output", "never"]).unwrap_err();
    assert_contains(&without_region, &["--region", FIRST_REGION, SECOND_REGION]);
    cluster.stop().await;

    let files = ["domain.key", "region.key"].map(|name| secret_file(&cluster, FIRST_REGION, name));
    let secret_texts = secrets(&files);
    let locked_backup = fs::read_to_string(&locked).unwrap();
    assert!(secret_texts.iter().all(|secret| !locked_backup.contains(secret)));
    // A restore leaves intact files unchanged, and is rejected for another Region.
    let before = files.clone().map(|file| fs::read(file).unwrap());
    let restore = |cluster: &Cluster, from: &str, more: &[&str]| {
        let args = [&["restore", "--from", from][..], more].concat();
        domain_key(cluster, &args)
    };
    assert_contains(&restore(&cluster, &plain, &[]).unwrap(), &["and was not changed"]);
    assert!(files.clone().map(|file| fs::read(file).unwrap()) == before);
    let elsewhere = restore(&cluster, &plain, &["--region", SECOND_REGION]).unwrap_err();
    assert_contains(&elsewhere, &["nothing was changed", "is a backup of us-east-1"]);

    // After the key files are lost, the cluster starts only once they are restored.
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
    let rejection = cluster.try_start().await.unwrap_err();
    assert_contains(&rejection, &["the domain key file", "missing", "from a backup"]);
    assert_contains(&restore(&cluster, &plain, &[]).unwrap(), &["restored the domain key", "restored the Region key"]);
    assert!(files.clone().map(|file| fs::read(file).unwrap()) == before);
    cluster.start().await;
    assert_decrypts(&sdk::client(cluster.endpoint(), FIRST_REGION, "test"), &blob).await;
    cluster.stop().await;

    // Keys that are restored from a locked backup stay locked.
    files.iter().for_each(|file| fs::remove_file(file).unwrap());
    let rejection = restore(&cluster, &locked, &[]).unwrap_err();
    assert_contains(&rejection, &["the backup is locked", "--unlock"]);
    assert_contains(
        &restore(&cluster, &locked, &["--unlock", &passphrase_file]).unwrap(),
        &["locked with the backup's passphrase or shares"],
    );
    // One unlock file holds both the shares for the backup and the passphrase for the restored files.
    let unlock_file = cluster.dir().join("given").display().to_string();
    let parts = [1, 2].map(|number| {
        let file = PathBuf::from(&shares).join(format!("backup-us-east-1-share-{number}.txt"));
        fs::read_to_string(file).unwrap()
    });
    fs::write(&unlock_file, parts.concat() + PASSPHRASE).unwrap();
    assert_contains(&restore(&cluster, &shares_backup, &["--unlock", &unlock_file]).unwrap(), &["and was not changed"]);
    // A restore does not overwrite a corrupt file. It succeeds once that file is gone.
    fs::write(&files[0], "damaged").unwrap();
    let rejection = restore(&cluster, &plain, &[]).unwrap_err();
    assert_contains(&rejection, &["nothing was changed", "move it away"]);
    fs::remove_file(&files[0]).unwrap();
    assert_contains(
        &restore(&cluster, &shares_backup, &["--unlock", &unlock_file]).unwrap(),
        &["restored the domain key"],
    );
    let rejection = cluster.try_start().await.unwrap_err();
    assert_contains(&rejection, &["locked", "2 of its 2 shares"]);
    cluster.set_spec(&unlocked_by(&spec, &unlock_file));
    cluster.start().await;
    assert_decrypts(&sdk::client(cluster.endpoint(), FIRST_REGION, "test"), &blob).await;
    cluster.stop().await;

    // Another cluster rejects the backup.
    let other = Cluster::up(&ClusterSpec::one_region(1)).await;
    let args = ["restore", "--from", &plain];
    let rejection = domain_key(&other, &args).unwrap_err();
    assert_contains(&rejection, &["nothing was changed", "another cluster"]);
}

/// Catches the restore of a domain key that the data is not sealed under. A reset has generated a new domain key since
/// the backup, while the Region key is unchanged.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_before_a_reset_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data").display().to_string();
    let backup = dir.path().join("backup").display().to_string();
    let dev = Dev::start(&["--data", &data, "--regions", FIRST_REGION, "--nodes", "1"]).await;
    let run = |args: &[&str]| {
        let mut command = Command::new(keyrum());
        command.arg("domain-key").args(args).args(["--data", &data]);
        let output = command.output().unwrap();
        (output.status.success(), combined_output(&output))
    };
    let (succeeded, output) = run(&["backup", "--plain", "--output", &backup]);
    assert!(succeeded, "{output}");
    let reset = RawRequest::keyrum_route("POST", "reset");
    let response = reset.send(&dev.ready.endpoint).await.unwrap();
    assert_eq!(response.status, 200);
    drop(dev);
    let path = Path::new(&data).join(FIRST_REGION).join("domain.key");
    fs::remove_file(&path).unwrap();
    let (succeeded, output) = run(&["restore", "--from", &backup]);
    assert!(!succeeded && !path.exists(), "{output}");
    assert_contains(&output, &["nothing was changed", "is encrypted under"]);
}

/// Catches a `keyrum dev` that cannot unlock a locked domain key, and a reset that replaces it with an unlocked
/// one, or stops the cluster before it refuses.
#[tokio::test(flavor = "multi_thread")]
async fn dev_unlocks_domain_keys_too() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (data, passphrase_file) = (path("data"), path("good"));
    fs::write(&passphrase_file, PASSPHRASE).unwrap();
    let args = ["--data", &data, "--nodes", "1", "--regions", "us-east-1,eu-west-1"];
    let dev = Dev::start(&args).await;
    let blob = encrypt(&sdk::client(&dev.ready.endpoint, FIRST_REGION, "test")).await;
    let mut lock = Command::new(keyrum());
    lock.args(["domain-key", "lock", "--data", &data, "--passphrase-file", &passphrase_file]);
    let locked = lock.output().unwrap();
    assert!(locked.status.success(), "{}", combined_output(&locked));
    drop(dev);

    let dev = Dev::start(&[&args[..], &["--unlock", &passphrase_file]].concat()).await;
    let endpoint = &dev.ready.endpoint;
    let kms = sdk::client(endpoint, FIRST_REGION, "test");
    assert_decrypts(&kms, &blob).await;
    let reset = RawRequest::keyrum_route("POST", "reset");
    let response = reset.send(endpoint).await.unwrap();
    assert_ne!(response.status, 200);
    assert_contains(&response.text(), &["are locked", "keyrum domain-key unlock"]);
    assert_decrypts(&kms, &blob).await;

    let mut unlock = Command::new(keyrum());
    unlock.args(["domain-key", "unlock", "--data", &data, "--unlock", &passphrase_file]);
    assert!(unlock.output().unwrap().status.success());
    let response = reset.send(endpoint).await.unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
    let new = encrypt(&kms).await;
    assert_decrypts(&kms, &new).await;
    assert!(kms.decrypt().ciphertext_blob(blob).send().await.is_err());
    drop(dev);
    let dev = Dev::start(&args).await;
    assert_decrypts(&sdk::client(&dev.ready.endpoint, FIRST_REGION, "test"), &new).await;
}

/// A pseudoterminal. The test acts as the user on one end, and the command runs on the other.
pub(crate) struct Terminal {
    user_end: fs::File,
    program_end: fs::File,
    screen: String,
    /// The offset in `screen` up to which `expect_text` has consumed the output.
    consumed: usize,
}

impl Terminal {
    pub(crate) fn new() -> Self {
        let user_end = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        rustix::io::ioctl_fionbio(&user_end, true).unwrap();
        // A command that inherited this end too would never see the terminal close, and would outlive the test.
        rustix::io::fcntl_setfd(&user_end, rustix::io::FdFlags::CLOEXEC).unwrap();
        grantpt(&user_end).unwrap();
        unlockpt(&user_end).unwrap();
        let name = ptsname(&user_end, Vec::new()).unwrap().into_string().unwrap();
        let mut options = fs::File::options();
        let program_end = options.read(true).write(true).open(name).unwrap();
        Self { user_end: user_end.into(), program_end, screen: String::new(), consumed: 0 }
    }

    pub(crate) fn run(&self, mut command: Command) -> std::process::Child {
        let end = || Stdio::from(OwnedFd::from(self.program_end.try_clone().unwrap()));
        command.stdin(end()).stdout(end()).stderr(end());
        command.spawn().unwrap()
    }

    /// Waits for the next occurrence of `text` in the terminal's output.
    pub(crate) async fn expect_text(&mut self, text: &str) {
        let deadline = tokio::time::Instant::now() + wait::LONG;
        let at = loop {
            if let Some(at) = self.screen[self.consumed..].find(text) {
                break at;
            }
            assert!(tokio::time::Instant::now() < deadline, "{text:?} is not in {}", self.screen);
            let mut bytes = [0; 4096];
            match self.user_end.read(&mut bytes) {
                Ok(length) => self.screen.push_str(&String::from_utf8_lossy(&bytes[..length])),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                }
                Err(error) => panic!("{error}"),
            }
        };
        self.consumed += at + text.len();
    }

    pub(crate) fn type_text(&mut self, line: &str) {
        self.user_end.write_all(line.as_bytes()).unwrap();
    }
}

/// Catches a passphrase that is echoed to the terminal, a mistyped passphrase that still locks the key, and a terminal
/// whose echo stays off afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn the_passphrase_prompt_does_not_echo() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    cluster.stop().await;
    let path = secret_file(&cluster, FIRST_REGION, "domain.key");
    let plain = fs::read(&path).unwrap();
    let mut terminal = Terminal::new();
    let echoes = |terminal: &Terminal| {
        let modes = rustix::termios::tcgetattr(&terminal.program_end).unwrap();
        modes.local_modes.contains(rustix::termios::LocalModes::ECHO)
    };
    // `lock` prompts twice, and locks the key only if both inputs match.
    for (repeated, locks) in [("correct horse batterie", false), (PASSPHRASE, true)] {
        let mut child = terminal.run(cluster.keyrum("domain-key", &["lock"]));
        terminal.expect_text("(input is hidden)").await;
        terminal.type_text(&format!("{PASSPHRASE}\n"));
        terminal.expect_text("Repeat the passphrase").await;
        terminal.type_text(&format!("{repeated}\n"));
        terminal.expect_text(if locks { "is locked" } else { "do not match" }).await;
        assert_eq!(child.wait().unwrap().success(), locks);
        assert_eq!(fs::read(&path).unwrap() == plain, !locks);
        assert!(echoes(&terminal));
    }
    // Ctrl-C at the prompt turns the echo back on.
    let mut child = terminal.run(cluster.keyrum("domain-key", &["unlock"]));
    terminal.expect_text("(input is hidden)").await;
    assert!(!echoes(&terminal));
    let pid = i32::try_from(child.id()).unwrap();
    let pid = rustix::process::Pid::from_raw(pid).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    terminal.expect_text("nothing was changed").await;
    assert!(!child.wait().unwrap().success());
    assert!(echoes(&terminal));

    let mut child = terminal.run(cluster.keyrum("domain-key", &["unlock"]));
    terminal.expect_text("(input is hidden)").await;
    terminal.type_text(&format!("{PASSPHRASE}\n"));
    terminal.expect_text("is now unencrypted").await;
    assert!(child.wait().unwrap().success());
    assert!(!terminal.screen.contains("horse"), "{}", terminal.screen);
    assert_eq!(fs::read(&path).unwrap(), plain);
}

/// Catches a command that does not read the passphrase from standard input when the file name is `-`.
#[tokio::test(flavor = "multi_thread")]
async fn a_passphrase_can_be_read_from_standard_input() {
    let mut cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    cluster.stop().await;
    for args in [&["lock", "--passphrase-file", "-"][..], &["unlock", "--unlock", "-"]] {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writeln!(writer, "{PASSPHRASE}").unwrap();
        drop(writer);
        let mut command = cluster.keyrum("domain-key", args);
        let output = command.stdin(reader).output().unwrap();
        assert!(output.status.success(), "{}", combined_output(&output));
    }
    // Without a terminal or a flag, there is no way to get a passphrase.
    let error = domain_key(&cluster, &["lock"]).unwrap_err();
    assert_contains(&error, &["nothing was changed", "--passphrase-file", "--shares"]);
}

/// Catches a test snapshot that stops nodes whose key files were locked since they started, and cannot restart them.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_leaves_nodes_with_newly_locked_files_running() {
    let dir = tempfile::tempdir().unwrap();
    let (data, passphrase) = (dir.path().join("data"), dir.path().join("passphrase"));
    fs::write(&passphrase, PASSPHRASE).unwrap();
    let dev = Dev::start(&["--data", data.to_str().unwrap(), "--nodes", "1"]).await;
    let run = |args: &[&str]| {
        let mut command = Command::new(keyrum());
        let output = command.args(args).arg("--data").arg(&data).output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let (is_locked, stderr) = run(&["domain-key", "lock", "--passphrase-file", passphrase.to_str().unwrap()]);
    assert!(is_locked, "{stderr}");
    let (_, stderr) = run(&["test", "snapshot"]);
    assert_contains(&stderr, &["nothing was stopped", "locked"]);
    let client = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    client.create_key().send().await.unwrap();
}

/// Catches key files that are locked with shares which nobody has received, and a backup or an access key that is
/// reported as a success although its secret is lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_secret_that_cannot_be_printed_is_an_error() {
    let cluster = Cluster::up(&ClusterSpec::one_region(1)).await;
    let files = ["domain.key", "region.key"].map(|name| secret_file(&cluster, FIRST_REGION, name));
    let read_files = || files.clone().map(|file| fs::read(file).unwrap());
    let before = read_files();
    let backup = cluster.dir().join("backup");
    let closed_pipe = || Stdio::from(std::io::pipe().unwrap().1);
    let shares = ["--shares", "2/3", "--shares-dir", "-"];

    for command in [&["lock"][..], &["backup", "--output", backup.to_str().unwrap()]] {
        let args = [command, &shares].concat();
        let full_disk = fs::File::options().write(true).open("/dev/full").ok().map(Stdio::from);
        for stdout in [closed_pipe(), Stdio::null()].into_iter().chain(full_disk) {
            let output = cluster.keyrum("domain-key", &args).stdout(stdout).output().unwrap();
            assert!(!output.status.success());
            assert_contains(&combined_output(&output), &["nothing was locked", "standard output"]);
        }

        // This reader is still there when the shares are written, and exits without reading them.
        for (reader, writer) in pipe_and_socket() {
            let child = cluster.keyrum("domain-key", &args).stdout(writer).stderr(Stdio::piped()).spawn().unwrap();
            wait::until_true("unread shares", wait::LONG, async || rustix::io::ioctl_fionread(&reader).unwrap() > 0)
                .await;
            drop(reader);
            assert_contains(&combined_output(&child.wait_with_output().unwrap()), &["without reading it"]);
            assert!(read_files() == before && !backup.exists());
        }
    }

    let identities = "[[account]]\nid = \"111122223333\"\n[[account.user]]\nname = \"ana\"\n";
    let applied =
        cluster.run_keyrum("identity", &["apply", &write_file(&cluster, "identities.toml", identities)]).await;
    assert!(applied.status.success(), "{}", combined_output(&applied));
    let mut create = cluster.keyrum("identity", &["create-access-key", "111122223333:user/ana"]);
    let created = create.stdout(closed_pipe()).output().unwrap();
    assert!(!created.status.success());
    assert_contains(&combined_output(&created), &["is lost", "delete-access-key"]);

    let (reader, writer) = std::io::pipe().unwrap();
    let child = create.stdout(writer).stderr(Stdio::piped()).spawn().unwrap();
    wait::until_true("secret in the pipe", wait::LONG, async || rustix::io::ioctl_fionread(&reader).unwrap() > 0).await;
    drop(reader);
    assert_contains(&combined_output(&child.wait_with_output().unwrap()), &["without reading it", "is lost"]);

    // A slow reader gets the secret. A user has at most two access keys, so this needs another user.
    let identities = write_file(&cluster, "more.toml", &identities.replace("ana", "bea"));
    assert!(cluster.run_keyrum("identity", &["apply", &identities]).await.status.success());
    for (reader, writer) in pipe_and_socket() {
        let create = ["create-access-key", "111122223333:user/bea"];
        let mut child = cluster.keyrum("identity", &create).stdout(writer).spawn().unwrap();
        wait::until_true("unread secret", wait::LONG, async || rustix::io::ioctl_fionread(&reader).unwrap() > 0).await;
        assert!(child.try_wait().unwrap().is_none(), "the command ended before its secret was read");
        assert_contains(&std::io::read_to_string(fs::File::from(reader)).unwrap(), &["shown only once"]);
        assert!(child.wait().unwrap().success());
    }
}

/// Returns the reading and writing ends of both things that shells connect commands with.
fn pipe_and_socket() -> [(OwnedFd, OwnedFd); 2] {
    let (pipe, socket) = (std::io::pipe().unwrap(), UnixStream::pair().unwrap());
    [(pipe.0.into(), pipe.1.into()), (socket.0.into(), socket.1.into())]
}

/// Catches a forgotten passphrase that cannot be replaced, because a node rewrites the file that was moved away. Also
/// catches a restore that changes the lock of any other file, or brings an unlocked file into a locked cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_replaces_a_forgotten_passphrase_and_never_drops_a_lock() {
    let spec = ClusterSpec::one_region(1);
    let mut cluster = Cluster::up(&spec).await;
    let blob = encrypt(&sdk::client(cluster.endpoint(), FIRST_REGION, "test")).await;
    cluster.stop().await;
    let [old, new] = ["old", "new"].map(|name| write_file(&cluster, name, &format!("the {name} passphrase")));
    let [plain, backup] = ["plain", "backup"].map(|name| cluster.dir().join(name).display().to_string());
    let file = secret_file(&cluster, FIRST_REGION, "domain.key");
    domain_key(&cluster, &["backup", "--plain", "--output", &plain]).unwrap();
    domain_key(&cluster, &["lock", "--passphrase-file", &old]).unwrap();

    fs::remove_file(&file).unwrap();
    assert_contains(&domain_key(&cluster, &["restore", "--from", &plain]).unwrap_err(), &["the backup is not"]);
    domain_key(&cluster, &["restore", "--from", &plain, "--passphrase-file", &old]).unwrap();
    assert_contains(&cluster.try_start().await.unwrap_err(), &["locked"]);
    cluster.set_spec(&unlocked_by(&spec, &old));
    cluster.start().await;

    domain_key(&cluster, &["backup", "--running", "--output", &backup, "--passphrase-file", &new]).unwrap();
    let restore = ["restore", "--from", &backup, "--unlock", &new];
    assert_contains(&domain_key(&cluster, &restore).unwrap_err(), &["the passphrase is wrong"]);
    fs::remove_file(&file).unwrap();
    wait::until_true("rewritten key file", wait::LONG, async || file.exists()).await;
    let restored = wait::until_ok(wait::LONG, async || domain_key(&cluster, &restore)).await;
    assert_contains(&restored, &["replaced", "locked with the backup's passphrase"]);

    cluster.stop().await;
    cluster.set_spec(&unlocked_by(&spec, &new));
    cluster.start().await;
    assert_decrypts(&sdk::client(cluster.endpoint(), FIRST_REGION, "test"), &blob).await;
}

/// Catches a test snapshot that cannot be restored under an unchanged lock, one that brings back a replaced lock, and a
/// restore that deletes the data before it refuses.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_restored_only_under_its_own_lock() {
    let dir = tempfile::tempdir().unwrap();
    let [data, old, new] = ["data", "old", "new"].map(|name| dir.path().join(name).display().to_string());
    fs::write(&old, PASSPHRASE).unwrap();
    fs::write(&new, "another long passphrase").unwrap();
    let run = |args: &[&str]| Command::new(keyrum()).args(args).args(["--data", &data]).output().unwrap();
    let succeed = |args: &[&str]| {
        let output = run(args);
        assert!(output.status.success(), "{}", combined_output(&output));
        String::from_utf8(output.stdout).unwrap()
    };
    let mut create = Command::new(keyrum());
    create.args(["dev", "--data", &data, "--regions", FIRST_REGION, "--nodes", "1", "--port", "0", "--", "true"]);
    assert!(create.output().unwrap().status.success());
    succeed(&["domain-key", "lock", "--passphrase-file", &old]);

    let dev = Dev::start(&["--data", &data, "--regions", FIRST_REGION, "--nodes", "1", "--unlock", &old]).await;
    let kms = sdk::client(&dev.ready.endpoint, FIRST_REGION, "test");
    let blob = encrypt(&kms).await;
    let snapshot = succeed(&["test", "snapshot"]);
    let restore = ["test", "restore", snapshot.trim()];
    // The rotation changes the key file, so the restore has to replace it.
    succeed(&["domain-key", "rotate"]);
    succeed(&restore);
    assert_decrypts(&kms, &blob).await;

    let later_blob = encrypt(&kms).await;
    for change in [
        &["domain-key", "lock", "--unlock", &old, "--passphrase-file", &new][..],
        &["domain-key", "unlock", "--unlock", &new],
        &["cluster", "add-region", SECOND_REGION, "--nodes", "1"],
    ] {
        succeed(change);
        let output = run(&restore);
        assert!(!output.status.success());
        assert_contains(&combined_output(&output), &["nothing was changed", "Take a new snapshot"]);
        assert_decrypts(&kms, &later_blob).await;
    }
}
