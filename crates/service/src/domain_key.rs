//! Rotates the Region's domain key, the versioned root key that seals (encrypts) all of the Region's secrets.
//!
//! The log records each version's number, fingerprint and stage: announced, active, retired, withdrawn (about to be
//! destroyed) or destroyed. It records no versions until the first rotation. Every node stores the versions that the
//! log names, confirms that it has them, and deletes those that the log has destroyed. The leader moves a version to
//! its next stage once all nodes have confirmed it, and reseals existing secrets under the active version.
//!
//! The domain key itself never enters the log. A node loads a version from its own key file, which it may share with
//! other nodes. Otherwise it fetches the version from its peers, which wrap it with the Region key (the Region's X25519
//! key pair).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyrum_consensus::readiness::Cause;
use keyrum_consensus::{DomainKeyProblem, Group, ReadMode, StopReason};
use keyrum_crypto::{DomainKeyStoreError, DomainSecret};
use keyrum_runtime::World;
use keyrum_state::{
    Command, DomainKeyConfirmation, DomainKeyStage, FIRST_DOMAIN_KEY_VERSION, Feature, Refusal, SecretLocation, command,
};
use keyrum_types::planted::{self, Bug};
use keyrum_types::{Fingerprint, NodeId, UnixMillis};
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::ServiceError;
use crate::log::LogClient;
use crate::secrets::{RETRY_INTERVAL, Secrets};

/// The minimum time between two checks of the state.
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// The pause after each resealing entry, which keeps the effect on requests small.
const RESEAL_PAUSE: Duration = Duration::from_millis(20);

/// The reason why rotating the domain key or destroying a version failed. No data was lost.
#[derive(Debug, thiserror::Error)]
pub enum DomainKeyError {
    /// The state machine rejected the command.
    #[error(transparent)]
    Refused(Refusal),
    /// The state could not be read, or the command could not be committed.
    #[error(transparent)]
    Service(ServiceError),
    /// Another request has stored or announced a version that is not active yet.
    #[error("another rotation, to version {version} of the domain key, is in progress")]
    RotationInProgress {
        /// The other rotation's version.
        version: u32,
    },
    /// The new version could not be stored.
    #[error("cannot store the new domain key version: {0}")]
    Storage(DomainKeyStoreError),
}

impl From<ServiceError> for DomainKeyError {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::Refused(refusal) => Self::Refused(refusal),
            error => Self::Service(error),
        }
    }
}

/// The status of one domain key version, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DomainKeyVersionStatus {
    /// The version number, starting at 1.
    pub version: u32,
    /// The fingerprint of the version's secret.
    pub fingerprint: Fingerprint,
    /// The version's lifecycle stage.
    pub stage: DomainKeyStage,
    /// The nodes that have not yet confirmed this stage.
    pub waits_for: BTreeSet<NodeId>,
    /// The number of secrets that are sealed under this version.
    pub sealed_secrets: u64,
    /// Whether this node has the version in memory.
    pub in_memory: bool,
    /// Whether the version is in the key file that this node reads at startup.
    pub in_file: bool,
}

/// The status of the domain key, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DomainKeyStatus {
    /// The fingerprint that identifies the domain key across all of its versions.
    pub fingerprint: Fingerprint,
    /// The active version, under which new secrets are sealed.
    pub active_version: u32,
    /// The Region's current time.
    pub now: UnixMillis,
    /// A problem with the key files, or a version that no reachable node has.
    pub problem: Option<String>,
    /// All versions, oldest first.
    pub versions: Vec<DomainKeyVersionStatus>,
}

/// Rotates the domain key, and keeps this node's versions of it in step with the log.
pub struct DomainKeyRotation {
    group: Group,
    pub(crate) world: World,
    pub(crate) secrets: Arc<Secrets>,
    pub(crate) log: Arc<LogClient>,
    /// Held from reading the log's versions until a new one is announced, so that no two requests store a secret.
    announcing: Mutex<()>,
}

impl DomainKeyRotation {
    pub(crate) fn new(group: &Group, world: &World, secrets: &Arc<Secrets>, log: &Arc<LogClient>) -> Arc<Self> {
        Arc::new(Self {
            group: group.clone(),
            world: world.clone(),
            secrets: secrets.clone(),
            log: log.clone(),
            announcing: Mutex::default(),
        })
    }

    /// Returns the status of the domain key, from a linearizable read.
    pub async fn domain_key_status(&self) -> Result<DomainKeyStatus, DomainKeyError> {
        let group = &self.group;
        let state = group.read(ReadMode::Linearizable).await.map_err(ServiceError::from)?;
        let keyring = self.secrets.keyring();
        let members = group.members();
        let keys = self.secrets.domain_keys().clone();
        let stored = self.world.blocking.run(move || keys.stored_versions()).await.unwrap_or_default();

        let mut versions: Vec<_> = state
            .domain_key_versions()
            .map(|(version, row)| DomainKeyVersionStatus {
                version,
                fingerprint: row.fingerprint,
                stage: row.stage,
                waits_for: match row.stage {
                    DomainKeyStage::Announced | DomainKeyStage::Withdrawn => {
                        members.difference(&row.confirmed).copied().collect()
                    }
                    DomainKeyStage::Active | DomainKeyStage::Retired { .. } | DomainKeyStage::Destroyed => {
                        BTreeSet::new()
                    }
                },
                sealed_secrets: state.count_sealed_under(version),
                in_memory: keyring.version(version).is_some(),
                in_file: stored.get(&version) == Some(&row.fingerprint),
            })
            .collect();

        // The domain key has never been rotated, so the log does not record its only version.
        if versions.is_empty() {
            versions.push(DomainKeyVersionStatus {
                version: FIRST_DOMAIN_KEY_VERSION,
                fingerprint: keyring.fingerprint(),
                stage: DomainKeyStage::Active,
                waits_for: BTreeSet::new(),
                sealed_secrets: state.count_sealed_under(FIRST_DOMAIN_KEY_VERSION),
                in_memory: true,
                in_file: stored.contains_key(&FIRST_DOMAIN_KEY_VERSION),
            });
        }

        Ok(DomainKeyStatus {
            fingerprint: keyring.fingerprint(),
            active_version: state.active_domain_key_version(),
            now: state.region_time(self.world.clock.now()),
            problem: self.secrets.domain_key_problem().map(|problem| problem.reason),
            versions,
        })
    }

    /// Generates and announces a new version, and returns its number. The rest of the rotation is automatic.
    pub async fn rotate_domain_key(&self) -> Result<u32, DomainKeyError> {
        self.log.wait_for_feature(Feature::DomainKeyRotation).await;
        let _announcing = self.announcing.lock().await;
        let state = self.group.read(ReadMode::Linearizable).await.map_err(ServiceError::from)?;
        state.require(Feature::DomainKeyRotation).map_err(DomainKeyError::Refused)?;

        let is_pending = |stage| matches!(stage, DomainKeyStage::Announced | DomainKeyStage::Withdrawn);
        if let Some((version, row)) = state.domain_key_versions().find(|(_, row)| is_pending(row.stage)) {
            return Err(match row.stage {
                DomainKeyStage::Announced => DomainKeyError::RotationInProgress { version },
                stage => DomainKeyError::Refused(Refusal::DomainKeyStage { version, stage: Some(stage) }),
            });
        }
        let newest = state.newest_domain_key_version();
        drop(state);
        self.announce_after(newest).await
    }

    /// Announces a higher version in place of `version`, for whose number this node stores another secret.
    async fn renumber(&self, version: u32, fingerprint: Fingerprint) -> Result<(), DomainKeyError> {
        let _announcing = self.announcing.lock().await;
        // This node may be replaying an announcement that has long ended.
        let state = self.group.read(ReadMode::Linearizable).await.map_err(ServiceError::from)?;
        let current = state.domain_key_version(version).map(|row| (row.stage, row.fingerprint));
        drop(state);
        if current == Some((DomainKeyStage::Announced, fingerprint)) {
            self.announce_after(version).await?;
        }
        Ok(())
    }

    /// Stores a fresh secret under a number above `newest` and above every stored one, and announces it.
    ///
    /// A stored secret that the log does not name is left from an abandoned or failed rotation, or from a part of the
    /// log that was lost. A removed host may have it, so it is never reused. A backup may need it, so it is kept.
    async fn announce_after(&self, newest: u32) -> Result<u32, DomainKeyError> {
        let keys = self.secrets.domain_keys().clone();
        let stored = self.world.blocking.run(move || keys.stored_versions()).await.map_err(DomainKeyError::Storage)?;
        let highest =
            if planted::is(Bug::LeftoverBlocksRotation) { newest } else { stored.into_keys().fold(newest, u32::max) };
        let version = highest.saturating_add(1);
        if version != self.group.state().active_domain_key_version() + 1 {
            self.log.wait_for_feature(Feature::DomainKeyRenumbering).await;
            self.group.state().require(Feature::DomainKeyRenumbering).map_err(DomainKeyError::Refused)?;
        }

        let secret = DomainSecret::generate(&*self.world.entropy);
        let fingerprint = secret.fingerprint();
        let keys = self.secrets.domain_keys().clone();
        if let Err(error) = self.world.blocking.run(move || keys.put(version, &secret)).await {
            // The number was free a moment ago, but the nodes of one host share the key file.
            if self.secrets.stores_other_secret(version, fingerprint).await {
                return Err(DomainKeyError::RotationInProgress { version });
            }
            return Err(DomainKeyError::Storage(error));
        }

        let announce = Command::AnnounceDomainKey(command::AnnounceDomainKey {
            version,
            fingerprint,
            first: self.secrets.keyring().fingerprint(),
        });
        self.log.propose_as_region(announce).await?;
        Ok(version)
    }

    /// Cancels the announcement of a version.
    pub async fn abandon_domain_key(&self, version: u32) -> Result<(), DomainKeyError> {
        let abandon = Command::AbandonDomainKey(command::AbandonDomainKey { version });
        Ok(self.log.propose_as_region(abandon).await.map(drop)?)
    }

    /// Starts to destroy a version that is no longer needed. The destruction completes automatically once every node
    /// has discarded the log entries from that version's time.
    pub async fn destroy_domain_key(&self, version: u32) -> Result<(), DomainKeyError> {
        let withdraw = Command::WithdrawDomainKey(command::WithdrawDomainKey { version });
        Ok(self.log.propose_as_region(withdraw).await.map(drop)?)
    }

    /// Keeps this node's domain key versions in step with the log, until the node stops.
    pub async fn run_domain_key(&self) {
        tokio::select! {
            _ = self.group.stopped() => {}
            () = self.follow_domain_key() => {}
        }
    }

    /// Runs `sync_domain_key` after each applied entry or leader change, and retries on a timer while work remains.
    async fn follow_domain_key(&self) {
        let group = &self.group;
        let mut applied = group.applied();
        let mut leader = group.leader();
        let mut last_reason = String::new();

        loop {
            applied.borrow_and_update();
            leader.borrow_and_update();
            let result = self.sync_domain_key().await;
            group.report_not_ready(Cause::DomainKey, self.secrets.missing_version());
            let is_synced = result.as_ref().is_ok_and(|is_synced| *is_synced);

            // Log each problem only once, however long it lasts.
            let reason = result.err().unwrap_or_default();
            if !reason.is_empty() && reason != last_reason {
                tracing::warn!(
                    reason,
                    "this node has not yet completed a change to the domain key that the Raft log records"
                );
            }
            last_reason = reason;

            sleep(POLL_PAUSE).await;
            let wake_up =
                async { if is_synced { self.secrets.watch_key_files().await } else { sleep(RETRY_INTERVAL).await } };
            let changed = tokio::select! {
                changed = applied.changed() => changed,
                changed = leader.changed() => changed,
                () = wake_up => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Performs this node's pending domain key work. Returns `false` if work remains that must be retried without
    /// waiting for a new log entry.
    async fn sync_domain_key(&self) -> Result<bool, String> {
        let problem = self.secrets.repair_key_files().await;
        if problem.is_some() {
            // Report the problem immediately, because the following steps may take a while.
            self.secrets.set_domain_key_problem(problem.clone());
        }

        let state = self.group.state();
        // The domain key has never been rotated, so the log requires nothing.
        if state.domain_key_versions().next().is_none() {
            self.secrets.set_domain_key_problem(problem);
            return Ok(true);
        }
        let versions: Vec<_> = state.domain_key_versions().map(|(version, row)| (version, row.clone())).collect();
        let active_version = state.active_domain_key_version();
        // Do not hold a view of the state while waiting, because it would keep deleted data in memory.
        drop(state);

        // Obtain every version that may still be needed. A backup from during a destruction lacks the withdrawn one.
        for (version, row) in &versions {
            if row.stage == DomainKeyStage::Announced
                && self.secrets.stores_other_secret(*version, row.fingerprint).await
            {
                self.renumber(*version, row.fingerprint).await.map_err(|error| error.to_string())?;
                return Ok(false);
            }
            if !matches!(row.stage, DomainKeyStage::Withdrawn | DomainKeyStage::Destroyed)
                && let Err(reason) = self.secrets.ensure_version(*version, row.fingerprint).await
            {
                let missing = || DomainKeyProblem { reason: reason.clone(), in_memory_only: false };
                self.secrets.set_domain_key_problem(Some(problem.unwrap_or_else(missing)));
                return Err(reason);
            }
        }
        self.secrets.set_domain_key_problem(problem);

        self.secrets.keyring().activate(active_version);

        // Do this node's part for each version's stage: confirm that it has an announced version, confirm that its log
        // no longer needs a withdrawn one, and delete a destroyed one.
        let node = self.group.node();
        for (version, row) in &versions {
            let version = *version;
            let confirmed = row.confirmed.contains(&node);
            let confirm = |confirmation| {
                Command::ConfirmDomainKey(command::ConfirmDomainKey {
                    version,
                    fingerprint: row.fingerprint,
                    node,
                    confirmation,
                })
            };
            match row.stage {
                DomainKeyStage::Announced if !confirmed => {
                    self.propose_rotation_step(confirm(DomainKeyConfirmation::Held)).await?;
                }
                DomainKeyStage::Withdrawn if !confirmed => {
                    self.group.snapshot_and_purge_log().await.map_err(|StopReason(reason)| reason)?;
                    self.propose_rotation_step(confirm(DomainKeyConfirmation::Unneeded)).await?;
                }
                DomainKeyStage::Destroyed => self.secrets.destroy_version(version, row.fingerprint).await?,
                DomainKeyStage::Announced
                | DomainKeyStage::Active
                | DomainKeyStage::Retired { .. }
                | DomainKeyStage::Withdrawn => {}
            }
        }

        if self.group.is_leader() {
            self.advance_versions_as_leader().await
        } else {
            // If this node becomes the leader, the loop runs again.
            Ok(true)
        }
    }

    /// Proposes a step of the rotation. A rejection is ignored, because another node may have taken the step already.
    async fn propose_rotation_step(&self, command: Command) -> Result<(), String> {
        match self.log.propose_as_region(command).await {
            Ok(_) | Err(ServiceError::Refused(_)) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Advances the versions that every node has confirmed, and reseals the secrets that are under old versions. Only
    /// the leader calls this. Returns the result of `reseal_remaining`.
    async fn advance_versions_as_leader(&self) -> Result<bool, String> {
        let state = self.group.state();
        let members = self.group.members();
        let versions: Vec<_> = state
            .domain_key_versions()
            .filter(|(_, row)| members.is_subset(&row.confirmed))
            .map(|(version, row)| (version, row.stage))
            .collect();
        drop(state);

        for (version, stage) in versions {
            let members = members.clone();
            match stage {
                DomainKeyStage::Announced => {
                    let activate = command::ActivateDomainKey { version, members };
                    self.propose_rotation_step(Command::ActivateDomainKey(activate)).await?;
                }
                DomainKeyStage::Withdrawn => {
                    let destroy = command::DestroyDomainKey { version, members };
                    self.propose_rotation_step(Command::DestroyDomainKey(destroy)).await?;
                }
                DomainKeyStage::Active | DomainKeyStage::Retired { .. } | DomainKeyStage::Destroyed => {}
            }
        }

        self.reseal_remaining().await
    }

    /// Reseals every secret that is not under the active version. Returns whether this node has nothing left to reseal.
    async fn reseal_remaining(&self) -> Result<bool, String> {
        let mut resume_after = None;
        let mut failed = BTreeMap::new();
        loop {
            let state = self.group.state();
            let version = state.active_domain_key_version();
            if !self.secrets.keyring().activate(version) {
                return Ok(false);
            }

            let secrets = self.secrets.clone();
            let skipped: BTreeSet<SecretLocation> = failed.keys().cloned().collect();
            let build_batch = move || secrets.reseal_batch(&state, version, resume_after, &skipped);
            let batch = self.world.blocking.run(build_batch).await;
            failed.extend(batch.failed);

            if batch.resealed.is_empty() {
                if resume_after.take().is_some() {
                    // Scan again from the start, because secrets may have appeared in the part that was already
                    // scanned.
                    continue;
                }
                return match failed.pop_first() {
                    None => Ok(true),
                    Some((location, problem)) => Err(format!(
                        "{} cannot be re-encrypted under version {version} of the domain key and is left unchanged: \
                         {problem}",
                        describe_location(&location)
                    )),
                };
            }

            resume_after = batch.last.or(resume_after);
            let reseal = Command::ResealSecrets(command::ResealSecrets { resealed: batch.resealed });
            self.propose_rotation_step(reseal).await?;
            if !self.group.is_leader() {
                return Ok(true);
            }
            sleep(RESEAL_PAUSE).await;
        }
    }
}

fn describe_location(location: &SecretLocation) -> String {
    match location {
        SecretLocation::Key(key) => format!("key {}", key.id),
        SecretLocation::Outbox(to, number) => format!("replication message {number} to {to}"),
        SecretLocation::Identity(name) => name.to_string(),
        SecretLocation::StagedIdentity(from, name) => format!("{name}, as received from {from}"),
        SecretLocation::KeyStore(store) => format!("custom key store {}", store.id),
    }
}
