//! `keyrum domain-key status|rotate|abandon|destroy`: manages the versions of a running Region's domain key.
//!
//! The domain key is the root key that encrypts (*seals*) all secrets of one Region. A new version is `announced` until
//! every node has stored it, and then becomes `active`, after which the Region re-encrypts its secrets in the
//! background. An old version that is being destroyed is `withdrawn` until every node has purged the log entries that
//! use it, and is then `destroyed`.
//!
//! The Region does this work itself. The commands only start it and wait, so they are safe to rerun.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use keyrum_control::admin_client::AdminClient;
use keyrum_control::command_lock::CommandLock;
use keyrum_control::controller::LocalCluster;
use keyrum_control::discovery::RunningCluster;
use keyrum_control::discovery::run_file::{NodeAddresses, RegionAddresses};
use keyrum_control::region_client::{RegionClient, RegionError};
use keyrum_node::data::DataDir;
use keyrum_runtime::World;
use keyrum_server::admin::domain_key::{DomainKeyAction, DomainKeyReport, ReportedStage, VersionReport};
use keyrum_terminal::output;
use keyrum_types::Region;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::key_files::DestroyedVersion;
use crate::{Failure, join_names};

mod rotation_progress;

use rotation_progress::RotationProgress;

/// How often the progress of a rotation or destruction is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a command keeps the command lock while it waits for the nodes. A node that takes longer may have to be
/// removed, or the version abandoned, and those commands need the lock.
const LOCKED_WAIT_MAX: Duration = Duration::from_secs(3);

/// Why a domain key command failed.
#[derive(Debug, thiserror::Error)]
enum DomainKeyError {
    #[error("the running cluster has no Region {region}; it has {available}")]
    NoSuchRegion { region: Region, available: String },
    #[error("nothing was changed: each Region ({available}) has its own domain key; choose one with --region")]
    RegionRequired { available: String },
    #[error("nothing was changed in {region}: {cause}")]
    Unavailable { region: Region, cause: String },
    #[error("{region}: {cause}. Nothing was changed; check the state of each version with `keyrum domain-key status`")]
    Rejected { region: Region, cause: String },
    #[error("{region}: {cause}; check the state of each version with `keyrum domain-key status`")]
    Failed { region: Region, cause: String },
    #[error(
        "{region}: another command has discarded version {version} of the domain key; check the state of each version \
        with `keyrum domain-key status`"
    )]
    Discarded { region: Region, version: u32 },
    #[error(
        "{region}: version {version} of the domain key cannot be destroyed before {at} on the Region's clock, \
         because callers may hold import tokens that only this version can decrypt. Nothing was changed; try again \
         after that time"
    )]
    TooEarly { region: Region, version: u32, at: String },
    #[error(
        "{region}: the Region has destroyed version {version} of the domain key, but it may remain in the key files of \
         {holders}. A stopped node erases it when it starts. On a host that runs no node of {region}, run `keyrum \
         domain-key destroy {version} --region {region}`"
    )]
    CopiesRemain { region: Region, version: u32, holders: String },
    #[error(
        "{region}: the Region has destroyed version {version} of the domain key, but it may remain in this host's key \
         files: {cause}"
    )]
    NotErasedHere { region: Region, version: u32, cause: Failure },
    #[error("{region}: version {version} of the domain key {progress}. The command stopped waiting after {} s. No data \
             is lost, and the operation continues in the background; follow it \
             with `keyrum domain-key status`", waited.as_secs())]
    TimedOut { region: Region, version: u32, progress: String, waited: Duration },
}

impl DomainKeyError {
    /// Returns the error for a failed request. Only the status 409, with which a node reports that it has
    /// rejected a command, proves that nothing was changed. After a timeout, for example, the command may still commit.
    fn of_request(region: &Region, error: &RegionError) -> Self {
        let region = region.clone();
        let cause = error.to_string();
        match error {
            RegionError::NoNodeResponds(_) | RegionError::Leaderless(_) => Self::Unavailable { region, cause },
            RegionError::Failed(error) if error.is_conflict() => Self::Rejected { region, cause },
            _ => Self::Failed { region, cause },
        }
    }
}

/// A client for one Region's domain key.
struct DomainKeyClient<'r> {
    world: World,
    region: &'r Region,
    addresses: &'r RegionAddresses,
    client: RegionClient,
}

impl DomainKeyClient<'_> {
    /// Executes an action, and returns the number of the affected version.
    async fn change(&self, action: DomainKeyAction) -> Result<u32, DomainKeyError> {
        let changed = self.client.write(|node| async move { node.change_domain_key(&action).await }).await;
        changed.map_err(|error| DomainKeyError::of_request(self.region, &error))
    }

    async fn status(&self) -> Result<DomainKeyReport, DomainKeyError> {
        read_report(&self.client).await.map_err(|error| DomainKeyError::of_request(self.region, &error))
    }

    /// Waits until every node that responds has dropped `version`.
    async fn wait_until_removed(&self, version: u32, timeout: Duration) -> Result<(), DomainKeyError> {
        let deadline = Instant::now() + timeout;
        loop {
            let mut nodes_with_version = Vec::new();
            for node in &self.addresses.nodes {
                let status = self.node_status(node).await;
                if status.is_some_and(|status| status.version(version).is_some_and(|report| report.in_memory)) {
                    nodes_with_version.push(node.id);
                }
            }

            if nodes_with_version.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(DomainKeyError::TimedOut {
                    region: self.region.clone(),
                    version,
                    progress: format!(
                        "is destroyed, but is still in the key files of nodes {}",
                        join_names(nodes_with_version.iter())
                    ),
                    waited: timeout,
                });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the version of an unfinished rotation that can be resumed: an announced version, or an active version
    /// under which some secrets are not encrypted yet.
    ///
    /// An announced version that no reachable node has is abandoned instead. Nothing was encrypted under it, and its
    /// rotation would wait forever.
    async fn resumable_rotation(&self) -> Result<Option<u32>, DomainKeyError> {
        let status = self.status().await?;
        let announced = status.versions.iter().find(|version_status| version_status.stage == ReportedStage::Announced);
        let version = match announced {
            Some(announced_version) => announced_version.version,
            None if status.secrets_to_reencrypt() > 0 => status.active_version,
            None => return Ok(None),
        };

        let region = self.region;
        for node in &self.addresses.nodes {
            let status = self.node_status(node).await;
            let version_status = status.as_ref().and_then(|status| status.version(version));
            if version_status.is_some_and(|version_status| version_status.in_memory || version_status.in_file) {
                output::print_stderr(&format!(
                    "{region}: resuming the unfinished rotation to version {version} of the domain key"
                ));
                return Ok(Some(version));
            }
        }

        // Only an announced version is abandoned. An active one encrypts secrets, and a backup may still restore it.
        if announced.is_some() {
            self.change(DomainKeyAction::Abandon { version }).await?;
            output::print_stderr(&format!(
                "{region}: abandoned the unfinished rotation to version {version} of the domain key, because no \
                 reachable node has that version. Nothing was encrypted under it; rotating to a new version instead"
            ));
        }
        Ok(None)
    }

    /// Returns the status as one specific node reports it, or `None` if that fails.
    async fn node_status(&self, node: &NodeAddresses) -> Option<DomainKeyReport> {
        let admin = AdminClient::for_node(&self.world, node);
        admin.status().await.ok()?;
        admin.domain_key().await.ok()
    }

    /// Names the nodes that hold up the others, none of which purges its log before all have caught up.
    async fn describe_unready_nodes(&self) -> String {
        let mut text = String::new();
        for node in &self.addresses.nodes {
            let problem = match AdminClient::for_node(&self.world, node).status().await {
                Ok(status) if status.ready => continue,
                Ok(_) => "is not ready",
                Err(_) => "does not respond",
            };
            text += &format!("; {}/{} {problem}", self.region, node.id);
        }
        text
    }

    /// Polls the status until it satisfies `is_done`, and prints each change in what `version` is waiting for.
    /// Releases `turn` after [`LOCKED_WAIT_MAX`].
    async fn wait_for_status(
        &self,
        turn: &mut Option<CommandLock>,
        mut version: u32,
        timeout: Duration,
        is_done: impl Fn(&DomainKeyReport) -> bool,
    ) -> Result<DomainKeyReport, DomainKeyError> {
        let deadline = Instant::now() + timeout;
        let release_at = Instant::now() + LOCKED_WAIT_MAX;
        let mut last_progress = String::new();
        loop {
            if Instant::now() > release_at {
                *turn = None;
            }

            // Keep polling after an error. The leader may have just failed, and the next leader continues the
            // operation.
            let progress = match read_report(&self.client).await {
                Ok(status) if is_done(&status) => return Ok(status),
                Ok(status) => {
                    // A node that stores another secret under an announced number replaces it with a higher one.
                    let current = status.versions.iter().find(|report| report.version >= version);
                    let Some(current) = current.filter(|report| report.stage != ReportedStage::Destroyed) else {
                        return Err(DomainKeyError::Discarded { region: self.region.clone(), version });
                    };
                    version = current.version;
                    describe_progress(&status, version)
                }
                Err(error) => format!("cannot be queried ({error})"),
            };
            if Instant::now() > deadline {
                return Err(DomainKeyError::TimedOut {
                    region: self.region.clone(),
                    version,
                    progress: progress + &self.describe_unready_nodes().await,
                    waited: timeout,
                });
            }

            if progress != last_progress {
                let region = self.region;
                output::print_stderr(&format!("{region}: domain key version {version} {progress}"));
                last_progress = progress;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Reads the versions of a Region's domain key linearizably.
pub(crate) async fn read_report(client: &RegionClient) -> Result<DomainKeyReport, RegionError> {
    client.read(|node| async move { node.domain_key().await }).await
}

/// Describes what a version is waiting for, as the rest of a sentence that starts with "version N".
fn describe_progress(status: &DomainKeyReport, version: u32) -> String {
    let Some(version_status) = status.version(version) else {
        return "is unknown to the node".to_owned();
    };
    let nodes: Vec<_> = version_status.waits_for.iter().map(ToString::to_string).collect();
    let nodes = nodes.join(", ");
    match &version_status.stage {
        ReportedStage::Announced | ReportedStage::Withdrawn if nodes.is_empty() => {
            "is about to enter the next stage of its rotation or destruction".to_owned()
        }
        ReportedStage::Announced => format!("is waiting for nodes {nodes} to store it"),
        ReportedStage::Withdrawn => format!("is waiting for nodes {nodes} to purge the log entries that use it"),
        ReportedStage::Active => format!(
            "is active; {} secrets remain to be re-encrypted",
            format_rounded_count(status.secrets_to_reencrypt())
        ),
        stage => format!("is {stage}"),
    }
}

/// Rounds a count down, so that progress is not printed for every re-encrypted secret.
fn format_rounded_count(count: u64) -> String {
    match count {
        0..10 => count.to_string(),
        10..1000 => format!("about {}", count / 10 * 10),
        _ => format!("about {}", count / 1000 * 1000),
    }
}

fn format_time(ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

/// An operation on the versions of a domain key.
pub enum Operation {
    /// Prints the versions.
    Status,
    /// Creates and activates a new version.
    Rotate {
        /// How long to wait for the nodes.
        wait: Duration,
    },
    /// Drops a version that never became active.
    Abandon {
        /// The number of the version to abandon.
        version: u32,
    },
    /// Removes an old version, which is no longer active, from every node.
    Destroy {
        /// The number of the version to destroy.
        version: u32,
        /// How long to wait for the nodes.
        wait: Duration,
        /// The file with the passphrase or shares of key files that no node of this host updates.
        unlock: Option<PathBuf>,
        /// Whether the operator states that a first host without nodes has no copy of the version.
        first_host_erased: bool,
    },
}

impl Operation {
    /// Returns the name under which the operation takes the command lock, if it changes anything.
    fn exclusive_command(&self) -> Option<&'static str> {
        match self {
            Self::Status => None,
            Self::Rotate { .. } => Some("domain-key rotate"),
            Self::Abandon { .. } => Some("domain-key abandon"),
            Self::Destroy { .. } => Some("domain-key destroy"),
        }
    }
}

/// Executes an operation in one Region of a running cluster, or in all Regions if `region` is `None`. Abandoning and
/// destroying a version require a single Region.
pub async fn run(directory: PathBuf, region: Option<&Region>, operation: Operation) -> Result<(), Failure> {
    let cluster = LocalCluster::at(directory);
    let (mut turn, running) = match operation.exclusive_command() {
        Some(command) => cluster.lock(command).await.map(|(turn, running)| (Some(turn), running))?,
        None => (None, cluster.find().await?),
    };

    let world = World::real();
    let regions = select_regions(&running, region)?;
    let client = |(region, nodes)| DomainKeyClient {
        world: world.clone(),
        region,
        addresses: nodes,
        client: RegionClient::of(&running, region),
    };
    let only_client = || match &regions[..] {
        [one] => Ok(client(*one)),
        multiple => {
            Err(DomainKeyError::RegionRequired { available: join_names(multiple.iter().map(|(region, _)| *region)) })
        }
    };

    match &operation {
        Operation::Status => {
            let mut statuses = serde_json::Map::new();
            let mut failures = Vec::new();
            let mut text = String::new();
            for (region, nodes) in regions {
                let client = client((region, nodes));
                match client.status().await {
                    Ok(status) => {
                        text += &table(region, &status);
                        statuses.insert(region.to_string(), json!(status));
                    }
                    Err(error) => failures.push(error.into()),
                }
            }
            output::report(&text, &statuses.into())?;
            crate::combine_failures(failures)?;
        }
        Operation::Rotate { wait } => {
            // A Region whose rotation fails does not hold up the other Regions.
            let mut failures = Vec::new();
            let multiple = regions.len() > 1;
            let mut progress = multiple.then(|| RotationProgress::load(running.directory(), world.clock.now()));
            for (region, nodes) in regions {
                let rotated =
                    rotate(&client((region, nodes)), running.directory(), &mut turn, *wait, progress.as_mut()).await;
                let Err(failure) = rotated else { continue };

                // After a reset or a restore, the other Regions are not those that this command was asked to rotate.
                let is_discarded = matches!(failure.downcast_ref(), Some(DomainKeyError::Discarded { .. }));
                failures.push(failure);
                if is_discarded && multiple {
                    failures.push(format!("no Region after {region} was rotated; run the command again").into());
                    break;
                }
            }
            if failures.is_empty()
                && let Some(progress) = progress
            {
                progress.finish();
            }
            crate::combine_failures(failures)?;
        }
        Operation::Abandon { version } => {
            let client = only_client()?;
            client.change(DomainKeyAction::Abandon { version: *version }).await?;
            let region = client.region;
            output::print(&format!(
                "{region}: abandoned version {version} of the domain key; nothing was encrypted under it\n"
            ))?;
        }
        Operation::Destroy { version, wait, unlock, first_host_erased } => {
            let client = only_client()?;
            destroy(&client, running.directory(), turn, *version, *wait, unlock.as_deref(), *first_host_erased).await?;
        }
    }
    Ok(())
}

/// Destroys an old version of one Region's domain key, and fails unless it is gone from the files of every host.
async fn destroy(
    client: &DomainKeyClient<'_>,
    directory: &Path,
    mut turn: Option<CommandLock>,
    version: u32,
    wait: Duration,
    unlock_file: Option<&Path>,
    first_host_erased: bool,
) -> Result<(), Failure> {
    let status = client.status().await?;
    let version_status = status.version(version);
    if let Some(at) = version_status.and_then(|version_status| version_status.destroyable_at_ms)
        && at > status.region_clock_ms
    {
        return Err(DomainKeyError::TooEarly { region: client.region.clone(), version, at: format_time(at) }.into());
    }

    // If an earlier run has already requested the destruction, only wait for it to finish.
    let is_requested = |version_status: &VersionReport| {
        matches!(version_status.stage, ReportedStage::Withdrawn | ReportedStage::Destroyed)
    };
    if !status.version(version).is_some_and(is_requested) {
        client.change(DomainKeyAction::Destroy { version }).await?;
    }

    let is_destroyed = |status: &DomainKeyReport| {
        status.version(version).is_some_and(|version_status| version_status.stage == ReportedStage::Destroyed)
    };
    let status = client.wait_for_status(&mut turn, version, wait, is_destroyed).await?;
    drop(turn);
    client.wait_until_removed(version, wait).await?;

    let region = client.region;
    let fingerprint = status.version(version).map_or("", |report| &report.fingerprint);
    let destroyed = DestroyedVersion { region, version, fingerprint, first_host_erased };
    let erased = destroyed.erase(directory, unlock_file).await;
    let holders = erased.map_err(|cause| DomainKeyError::NotErasedHere { region: region.clone(), version, cause })?;
    if !holders.is_empty() {
        return Err(
            DomainKeyError::CopiesRemain { region: region.clone(), version, holders: holders.join(", ") }.into()
        );
    }

    let removed_nodes = destroyed.describe_removed_nodes(directory)?;
    Ok(output::print(&format!(
        "{region}: version {version} of the domain key is destroyed. Data encrypted under it can now be recovered only \
         with an old copy of the domain key file, so also destroy any backups and bundles that contain this version\n\
         {removed_nodes}"
    ))?)
}

/// Rotates one Region's domain key, or resumes its unfinished rotation. When a command rotates several Regions,
/// `progress` lets a rerun skip those that are finished.
async fn rotate(
    client: &DomainKeyClient<'_>,
    directory: &Path,
    turn: &mut Option<CommandLock>,
    wait: Duration,
    mut progress: Option<&mut RotationProgress>,
) -> Result<(), Failure> {
    resume_turn(turn, directory).await?;

    let region = client.region;
    let removed = DataDir::read(directory)?.region(region).map_or_default(|entry| entry.removed.clone());
    let started_version = progress.as_ref().and_then(|recorded| recorded.version(region, &removed));
    if let Some(version) = started_version {
        let status = client.status().await?;
        if is_rotated(&status, version) {
            return Ok(output::print(&format!(
                "{region}: an earlier run of this command already rotated the domain key to version {version}; \
                 skipping this Region\n"
            ))?);
        }
    }

    // Other commands may run while this one waits, so reread the file each time.
    let saved = || RotationProgress::load(directory, client.world.clock.now());
    let version = match client.resumable_rotation().await? {
        Some(version) if removed.is_empty() || started_version == Some(version) => version,
        Some(version) if saved().is_started_after(region, version, &removed) => version,
        Some(version) => {
            client.wait_for_status(turn, version, wait, |status| is_rotated(status, version)).await?;
            output::print_stderr(&format!("{region}: a removed node may have version {version}; rotating again"));
            resume_turn(turn, directory).await?;
            client.change(DomainKeyAction::Rotate).await?
        }
        None => client.change(DomainKeyAction::Rotate).await?,
    };
    match &mut progress {
        Some(recorded) => recorded.record(region, version, &removed),
        None if removed.is_empty() => {}
        None => saved().record_single(region, version, &removed),
    }
    let status = client.wait_for_status(turn, version, wait, |status| is_rotated(status, version)).await?;
    if progress.is_none() {
        saved().finish_single(region);
    }

    let version = status.active_version;
    let version_status = status.version(version);
    let (count, fingerprint) =
        version_status.map_or((0, ""), |version_status| (version_status.secret_count, &version_status.fingerprint[..]));
    let mut text = format!(
        "{region}: version {version} of the domain key ({fingerprint}) is active, and all {count} secrets are encrypted \
         under it\n"
    );
    let old_versions = status.versions.iter().filter_map(|version_status| {
        let at = version_status.destroyable_at_ms?;
        Some((version_status.version, at))
    });
    for (old, at) in old_versions {
        text += &format!(
            "  version {old} can be destroyed after {} on the Region's clock; until then, callers may hold import \
             tokens that need it\n",
            format_time(at)
        );
    }
    text += "  back up the domain key now, because earlier backups do not contain the new version\n";
    Ok(output::print(&text)?)
}

/// Takes the command lock again, if a rotation has released it while it waited for a node.
async fn resume_turn(turn: &mut Option<CommandLock>, directory: &Path) -> Result<(), Failure> {
    if turn.is_none() {
        *turn = Some(CommandLock::acquire(directory, "domain-key rotate").await?);
    }
    Ok(())
}

/// Returns whether all secrets are encrypted under `version` or a later one.
fn is_rotated(status: &DomainKeyReport, version: u32) -> bool {
    status.active_version >= version && status.secrets_to_reencrypt() == 0
}

/// Returns the named Region, or all Regions if none is named.
fn select_regions<'r>(
    running: &'r RunningCluster,
    region: Option<&Region>,
) -> Result<Vec<(&'r Region, &'r RegionAddresses)>, DomainKeyError> {
    let all = running.regions.iter();
    let Some(region) = region else {
        return Ok(all.collect());
    };
    let matching: Vec<_> = all.filter(|(name, _)| *name == region).collect();
    if matching.is_empty() {
        Err(DomainKeyError::NoSuchRegion { region: region.clone(), available: join_names(running.regions.keys()) })
    } else {
        Ok(matching)
    }
}

fn table(region: &Region, status: &DomainKeyReport) -> String {
    let mut text =
        format!("{region}  domain key {}  Region clock {}\n", status.fingerprint, format_time(status.region_clock_ms));
    if let Some(error) = &status.problem {
        text += &format!("  {error}\n");
    }

    for version_status in &status.versions {
        let pending_nodes: Vec<_> = version_status.waits_for.iter().map(ToString::to_string).collect();
        let mut line = format!(
            "  version {:<3} {}  {:<9}  {} secrets",
            version_status.version, version_status.fingerprint, version_status.stage, version_status.secret_count
        );
        if !pending_nodes.is_empty() {
            line += &format!("  waiting for nodes {}", pending_nodes.join(", "));
        }

        // Warn if the domain key file lacks a version that has not been destroyed.
        line += match (&version_status.stage, version_status.in_memory, version_status.in_file) {
            (ReportedStage::Destroyed, ..) | (_, _, true) => "",
            (_, true, false) => {
                "  this version is in the memory of running nodes but NOT in the domain key file; a node that \
                 restarts loses this version"
            }
            (ReportedStage::Announced, false, false) => {
                "  this version is missing on this node; if no node has it, run `keyrum domain-key rotate` to replace \
                 it"
            }
            (_, false, false) => {
                "  this version is NEITHER in memory nor in the domain key file, so the secrets that it encrypts are \
                 unusable; run `keyrum domain-key restore` with a backup that contains this version"
            }
        };

        if let Some(at) = version_status.destroyable_at_ms {
            let is_due = at <= status.region_clock_ms;
            line += &match (version_status.secret_count, is_due) {
                (0, true) => "  can be destroyed".to_owned(),
                (0, false) => format!("  can be destroyed after {}", format_time(at)),
                _ => String::new(),
            };
        }
        text += &line;
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use keyrum_control::admin_client::AdminError;

    use super::*;

    /// Catches "Nothing was changed" after a command that may still commit, and that sentence twice in one error.
    #[test]
    fn only_a_rejected_command_is_said_to_have_changed_nothing() {
        let region = "us-east-1".parse().unwrap();
        for (status, message, expected) in [
            (409_u16, "version 1 of the domain key is active", 1),
            (500, "the file cannot be unlocked. Nothing was changed", 1),
            (503, "the outcome is unknown", 0),
        ] {
            let error = AdminError::Rejected { status: status.try_into().unwrap(), message: message.to_owned() };
            let text = DomainKeyError::of_request(&region, &RegionError::Failed(error)).to_string();
            assert_eq!(text.matches("Nothing was changed").count(), expected, "{text}");
        }
    }
}
