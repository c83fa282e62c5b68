//! `keyrum cluster backup` and `keyrum cluster restore`: back up, verify and restore a whole cluster.
//!
//! If one host has the files of all nodes and can stop them from changing, a copy to a directory duplicates those
//! files, and so includes the event history. Every other backup goes through a [`ClusterImage`], which contains the
//! Regions' replicated states but no history. The *gaps* of a partial backup describe the data that it lacks.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyrum_control::command_lock::{self, CommandLock};
use keyrum_control::discovery::run_file::{NotRunning, RunFile, check_not_suspended};
use keyrum_control::discovery::{RunningCluster, supervisor_gone_error};
use keyrum_control::recovery::backup;
use keyrum_control::signals::Signals;
use keyrum_control::supervisor;
use keyrum_control::supervisor::protocol;
use keyrum_control::supervisor::protocol::Request;
use keyrum_crypto::ArchiveKey;
use keyrum_node::data::{BackupFile, CancelFlag, ClusterImage, DataDir, DataError, RestoreLayout, TOPOLOGY};
use keyrum_node::topology::Topology;
use keyrum_runtime::World;
use keyrum_terminal::output;
use keyrum_types::escape_for_terminal;

use crate::{Failure, ownership, unlock};

mod next_steps;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// The output format of a backup.
pub enum BackupFormat {
    /// A data directory.
    Directory,
    /// One file.
    File,
    /// One encrypted file. The passphrase is read from the given file, or else prompted for on the terminal.
    Encrypted(Option<PathBuf>),
}

/// Runs blocking work, and sets its stop flag on Ctrl-C. Prints `activity` periodically while the work runs.
async fn run_interruptibly<T: Send + 'static>(
    signals: &mut Signals,
    activity: &str,
    work: impl FnOnce(&CancelFlag) -> Result<T, DataError> + Send + 'static,
) -> Result<T, DataError> {
    let (stop, world) = (CancelFlag::default(), World::real());
    let flag = stop.clone();
    let mut work = pin!(world.blocking.run(move || work(&flag)));
    loop {
        tokio::select! {
            result = &mut work => return result,
            () = signals.next() => stop.store(true, Ordering::Relaxed),
            () = tokio::time::sleep(PROGRESS_INTERVAL) => output::print_stderr(&format!("keyrum: {activity}")),
        }
    }
}

/// Runs blocking work that writes nothing, and discards its result after Ctrl-C.
async fn run_read_only<T: Send + 'static>(
    signals: &mut Signals,
    activity: &str,
    work: impl FnOnce() -> Result<T, DataError> + Send + 'static,
) -> Result<T, Failure> {
    let unless_stopped = |stop: &CancelFlag| work().map(|result| (!stop.load(Ordering::Relaxed)).then_some(result));
    let result = run_interruptibly(signals, activity, unless_stopped).await?;
    Ok(result.ok_or("interrupted; nothing was changed")?)
}

fn print_line(message: &str) -> Result<(), Failure> {
    Ok(output::print(&format!("{message}\n"))?)
}

/// Backs up a running or stopped cluster to `to`. With `may_be_partial`, an incomplete backup lists what it lacks
/// instead of failing.
pub async fn copy(directory: &Path, to: &Path, format: BackupFormat, may_be_partial: bool) -> Result<(), Failure> {
    let world = World::real();
    let mut signals = Signals::catch()?;
    let to = std::path::absolute(to)?;
    let is_directory = matches!(format, BackupFormat::Directory);
    let may_copy_files = is_directory && !may_be_partial;

    // The supervisor of a running `keyrum cluster up` can pause its node processes and copy their files. `keyrum dev`
    // cannot, because its nodes share one process.
    let control_socket = match RunFile::find(directory) {
        Ok(run) if may_copy_files && !run.is_single_process() => {
            check_not_suspended(run.pid)?;
            run.control
        }
        Err(error @ NotRunning::Unreadable { .. }) => return Err(error.into()),
        Ok(_) | Err(_) => None,
    };
    if let Some(control_socket) = control_socket {
        return copy_paused(directory, &control_socket, to, &mut signals).await;
    }

    let data_dir = DataDir::read(directory)?;
    {
        let (to, _writer) = ownership::as_writer_of(&to);
        data_dir.check_copy_destination(&to)?;
    }
    let key = match format {
        BackupFormat::Directory | BackupFormat::File => None,
        BackupFormat::Encrypted(file) => {
            let subject = "the backup";
            let no_hint = "";
            let passphrase = unlock::new_passphrase(&world, file.as_deref(), (subject, no_hint), &mut signals).await?;
            Some(
                ArchiveKey::new(&passphrase, &*world.entropy)
                    .map_err(|error| format!("nothing was copied: {error}"))?,
            )
        }
    };

    let image = tokio::select! {
        image = read_running(directory, may_be_partial) => image.map_err(|cause| format!("nothing was copied: {cause}"))?,
        () = signals.next() => return Err(DataError::CopyCancelled.into()),
    };
    // If no node responds, the cluster is stopped, so read its files instead.
    let image = match image {
        Some(image) => image,
        None if may_copy_files && !data_dir.manifest().is_multi_host() => {
            return copy_stopped(directory, &to, &mut signals).await;
        }
        None => read_stopped(directory, may_be_partial, &mut signals).await?,
    };
    if image.states.is_empty() {
        return Err("nothing was copied: no node responds, and this data directory has no usable data".into());
    }

    // Prepare the final message now, because writing the backup consumes the image.
    let gaps = image.gaps();
    let text = describe_backup(&image, &to, is_directory, key.is_some());
    // A backup to a directory is written by restoring the image there.
    let write = move |stop: &CancelFlag| {
        let (to, _writer) = ownership::as_writer_of(&to);
        if is_directory {
            image.restore(&to, &to, RestoreLayout::Copy, &*world.entropy, stop).map(drop)
        } else {
            image.write_file(&to, key, stop)
        }
    };
    run_interruptibly(&mut signals, "writing the copy", write).await?;
    print_line(&(text + &list_gaps(&gaps)))
}

/// Returns the message that describes the backup of `image` at `to`, and how to use it.
fn describe_backup(image: &ClusterImage, to: &Path, is_directory: bool, is_encrypted: bool) -> String {
    let path = to.display();
    let contents = image.describe();
    let gaps = image.gaps();
    let mut text = if gaps.is_empty() {
        format!(
            "{path} contains a consistent copy of {contents}, including the domain keys and every write that was acknowledged \
             before this command started, but no history."
        )
    } else {
        format!("{path} contains a partial copy of {contents}, without history.")
    };

    let partial_flag = if gaps.is_empty() { "" } else { " --partial" };
    let can_start_directly = is_directory && !image.manifest.is_multi_host();
    text += &match (can_start_directly, is_encrypted) {
        (true, _) => format!(
            " To start the copy as an independent cluster, run {}",
            supervisor::start_command(to, image.has_topology())
        ),
        (false, true) => {
            format!(" It is encrypted. To restore it, run `keyrum cluster restore {}{partial_flag}`", to.display())
        }
        (false, false) => {
            format!(" It is not encrypted. To restore it, run `keyrum cluster restore {}{partial_flag}`", to.display())
        }
    };

    if image.manifest.is_multi_host() && !image.has_authority() {
        text += "\nThe copy lacks the certificate authority (CA), because no node that responds is on the host where the cluster \
                 was created. It can be restored as a new cluster, but not with --authority-only";
    }
    text
}

/// Returns the lines that follow the description of a partial backup.
fn list_gaps(gaps: &[String]) -> String {
    gaps.iter().map(|gap| format!("\nThe backup is partial: {}", escape_for_terminal(gap))).collect()
}

/// Reads and verifies an image from the data directory of a cluster in which no node responds.
async fn read_stopped(directory: &Path, may_be_partial: bool, signals: &mut Signals) -> Result<ClusterImage, Failure> {
    let mut image = read_directory(directory, may_be_partial, signals).await?;
    let path = directory.to_owned();
    let verify = move || {
        let problems = image.verify(&path)?.problems;
        if !problems.is_empty() && !may_be_partial {
            return Err(DataError::Incomplete { problems });
        }
        problems.iter().for_each(|problem| image.add_gap(problem));
        Ok(image)
    };
    run_read_only(signals, "verifying the copy", verify).await
}

/// Fetches an image from the running nodes, or returns `None` if no node responds.
async fn read_running(directory: &Path, may_be_partial: bool) -> Result<Option<ClusterImage>, Failure> {
    let _turn = CommandLock::acquire(directory, "cluster backup").await?;
    let data_dir = &DataDir::read(directory)?;
    let cluster = match RunningCluster::supervised(data_dir.root()) {
        Ok(cluster) => cluster,
        Err(_) => RunningCluster::standalone(data_dir)?,
    };
    cluster.check_nodes_not_suspended()?;
    let nodes = backup::responding_nodes(&cluster).await;
    if nodes.is_empty() { Ok(None) } else { backup::read(&cluster, data_dir, &nodes, may_be_partial).await.map(Some) }
}

/// Reads an image from the nodes' files. Fails if the data directory is in use.
async fn read_directory(
    directory: &Path,
    may_be_partial: bool,
    signals: &mut Signals,
) -> Result<ClusterImage, Failure> {
    let directory = directory.to_owned();
    run_read_only(signals, "reading the nodes' data", move || {
        DataDir::lock_stopped(&directory).and_then(|(data_dir, node_locks)| {
            // Release the locks, because opening a store acquires its lock again.
            drop(node_locks);
            data_dir.image(may_be_partial)
        })
    })
    .await
}

/// Requests that the supervisor of `keyrum cluster up` pause its nodes and copy their files.
async fn copy_paused(directory: &Path, socket: &Path, to: PathBuf, signals: &mut Signals) -> Result<(), Failure> {
    command_lock::report_wait(directory);
    let reply = protocol::send_interruptibly(socket, &Request::Copy { to }, async || signals.next().await).await;
    let reply = reply.map_err(|cause| match cause.kind() {
        ErrorKind::Interrupted => {
            "interrupted before the outcome of the copy was known; check whether the target directory \
                                   exists before you run the command again"
                .into()
        }
        _ => Failure::from(supervisor_gone_error(directory, cause)),
    })?;
    print_line(&reply.into_message()?)
}

/// Copies the files of a stopped single-host cluster, while holding their locks.
async fn copy_stopped(directory: &Path, to: &Path, signals: &mut Signals) -> Result<(), Failure> {
    let (directory, to) = (directory.to_owned(), to.to_owned());
    let copy = move |stop: &CancelFlag| {
        let (data_dir, _node_locks) = DataDir::lock_stopped(&directory)?;
        let (to, _writer) = ownership::as_writer_of(&to);
        let copying = data_dir.begin_copy(&to, &*World::real().entropy, stop.clone())?;
        let warnings = copying.copy_files().and_then(|()| copying.finish()).inspect_err(|_| copying.abort())?;
        // The cluster is stopped, so no node was paused for the copy.
        Ok(supervisor::describe_copy(&copying, Duration::ZERO, &warnings))
    };
    print_line(&run_interruptibly(signals, "copying the nodes' files", copy).await?)
}

/// The action that [`restore`] performs after it has verified a backup.
pub enum RestoreAction {
    /// Only report the backup's contents.
    Check,
    /// Create a new cluster in this data directory. Its nodes come from the given topology (parsed, and as text), or
    /// else from the original cluster.
    Cluster(PathBuf, Option<Box<(Topology, String)>>),
    /// Restore only the certificate authority (CA), into this data directory of the original cluster.
    Authority(PathBuf),
}

/// Verifies a backup, and then performs `action`. An incomplete backup is an error, unless `may_be_partial` is set or
/// only the CA is restored.
pub async fn restore(
    backup: &Path,
    passphrase_file: Option<&Path>,
    action: RestoreAction,
    may_be_partial: bool,
) -> Result<(), Failure> {
    let world = World::real();
    let mut signals = Signals::catch()?;
    if let RestoreAction::Cluster(to, _) = &action
        && to.symlink_metadata().is_ok()
        && !keyrum_node::data::is_empty_directory(to)
    {
        let to = to.display();
        return Err(format!(
            "nothing was changed: {to} exists and is not empty. Pass a new directory with --data, or rename this one \
             and keep it, because it may have keys that are newer than the backup"
        )
        .into());
    }

    let image = read_backup(&world, backup, passphrase_file, may_be_partial, &mut signals).await?;
    let image = Arc::new(image);
    let path = backup.to_owned();
    let shared_image = image.clone();
    let shared_path = path.clone();
    let verify = move || shared_image.verify(&shared_path);
    let verified = run_read_only(&mut signals, "verifying the backup", verify).await?;

    let name = backup.display();
    let contents = image.describe();
    if image.states.is_empty() {
        return Err(format!("nothing was changed: {name} has no usable data").into());
    }
    let gaps = all_gaps(&image, verified.problems);
    if !gaps.is_empty() && !may_be_partial && !matches!(action, RestoreAction::Authority(_)) {
        return Err(format!(
            "nothing was changed: {name} is not a complete backup. Use another one, or pass --partial to accept it.{}",
            list_gaps(&gaps)
        )
        .into());
    }
    let gaps = list_gaps(&gaps);

    match action {
        RestoreAction::Check => {
            let locked = verified.locked.iter().map(|region| {
                format!("\n{region}: the domain key is locked, so its versions were compared but nothing was decrypted")
            });
            let locked: String = locked.collect();
            print_line(&format!("{name} is intact, and contains {contents}{locked}{gaps}"))
        }
        RestoreAction::Authority(directory) => restore_authority(&image, backup, &directory),
        RestoreAction::Cluster(to, topology) => {
            let write = move |stop: &CancelFlag| {
                let layout = topology
                    .as_deref()
                    .map_or(RestoreLayout::Original, |(topology, text)| RestoreLayout::Topology(topology, text));
                image.restore(&path, &to, layout, &*world.entropy, stop)
            };
            let data_dir = run_interruptibly(&mut signals, "writing the data directory", write).await?;
            print_line(&format!(
                "restored {contents} as a new cluster in {}. {}{gaps}",
                data_dir.root().display(),
                start_instructions(&data_dir)
            ))
        }
    }
}

/// Reads a backup, which is either a data directory or a file that may be encrypted.
async fn read_backup(
    world: &World,
    backup: &Path,
    passphrase_file: Option<&Path>,
    may_be_partial: bool,
    signals: &mut Signals,
) -> Result<ClusterImage, Failure> {
    let _caller = ownership::as_caller();
    if backup.is_dir() {
        // Opening a store writes to it.
        let backup = ownership::act_as_owner(backup.to_owned());
        return read_directory(&backup, may_be_partial, signals).await;
    }
    let path = backup.to_owned();
    let file = run_read_only(signals, "reading the backup", move || BackupFile::read(&path)).await?;
    let passphrase = if file.is_encrypted() {
        unlock::read_passphrase(world, passphrase_file, "the backup", signals).await?
    } else {
        String::new().into()
    };
    run_read_only(signals, "decrypting the backup", move || file.open(&passphrase)).await
}

/// Returns the gaps that an image records, followed by the other `problems` that its verification found.
fn all_gaps(image: &ClusterImage, problems: Vec<String>) -> Vec<String> {
    let mut gaps = image.gaps();
    for problem in problems {
        if !gaps.contains(&problem) {
            gaps.push(problem);
        }
    }
    gaps
}

/// Restores only the CA, into the data directory of the original cluster.
fn restore_authority(image: &ClusterImage, backup: &Path, directory: &Path) -> Result<(), Failure> {
    let nodes = image.restore_authority(backup, &DataDir::read(directory)?)?;
    nodes.iter().try_for_each(|node| print_line(&format!("{node}: issued a new certificate")))?;
    print_line(
        "this host now has the cluster's certificate authority (CA), and can create bundles and rotate certificates",
    )
}

/// Returns the instructions for starting a restored cluster.
fn start_instructions(data_dir: &DataDir) -> String {
    if data_dir.manifest().is_multi_host() {
        return next_steps::multi_host_instructions(data_dir);
    }
    let root = data_dir.root();
    let command = supervisor::start_command(root, root.join(TOPOLOGY).exists());
    format!("To start it, run {command}")
}
