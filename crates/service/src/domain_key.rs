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
use keyrum_consensus::{DomainKeyProblem, ReadMode, StopReason};
use keyrum_crypto::{DomainKeyStoreError, DomainKeyring, DomainSecret, RegionRoute};
use keyrum_state::{
    Command, DomainKeyConfirmation, DomainKeyStage, FIRST_DOMAIN_KEY_VERSION, Feature, KeyRef,
    Refusal, ResealedSecrets, SecretBinding, SecretLocation, State, command,
};
use keyrum_types::{AccountId, Entropy, Fingerprint, NodeId, SealedMaterial, UnixMillis};
use tokio::time::sleep;

use crate::multi_region::courier::key_name;
use crate::{Inner, Service, ServiceError};

mod key_files;

pub use key_files::ExportedKeys;

/// The minimum time between two checks of the state.
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// The interval for retrying failed steps, and for polling the key files.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of secrets that one log entry reseals. It limits how long requests wait behind that entry.
const RESEAL_BATCH_SECRETS: usize = 128;
/// The approximate maximum size of one resealing entry.
const RESEAL_BATCH_BYTES: usize = 256 * 1024;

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

impl Service {
    /// Returns the status of the domain key, from a linearizable read.
    pub async fn domain_key_status(&self) -> Result<DomainKeyStatus, DomainKeyError> {
        let group = &self.inner.group;
        let state = group.read(ReadMode::Linearizable).await;
        let state = state.map_err(ServiceError::from)?;
        let (keyring, members) = (&self.inner.keyring, group.members());
        let keys = self.inner.domain_keys.clone();
        let stored = self
            .inner
            .world
            .blocking
            .run(move || keys.stored_versions())
            .await;
        let stored = stored.unwrap_or_default();
        let mut versions: Vec<_> = state
            .domain_key_versions()
            .map(|(version, record)| DomainKeyVersionStatus {
                version,
                fingerprint: record.fingerprint,
                stage: record.stage,
                waits_for: match record.stage {
                    DomainKeyStage::Announced | DomainKeyStage::Withdrawn => {
                        members.difference(&record.confirmed).copied().collect()
                    }
                    DomainKeyStage::Active
                    | DomainKeyStage::Retired { .. }
                    | DomainKeyStage::Destroyed => BTreeSet::new(),
                },
                sealed_secrets: state.count_sealed_under(version),
                in_memory: keyring.version(version).is_some(),
                in_file: stored.get(&version) == Some(&record.fingerprint),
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
            now: state.region_time(self.inner.world.clock.now()),
            problem: self.domain_key_problem().map(|problem| problem.reason),
            versions,
        })
    }

    /// Generates and announces a new version, and returns its number. The rest of the rotation is automatic.
    pub async fn rotate_domain_key(&self) -> Result<u32, DomainKeyError> {
        let inner = &self.inner;
        self.wait_for_feature(Feature::DomainKeyRotation).await;
        let state = inner.group.read(ReadMode::Linearizable).await;
        let state = state.map_err(ServiceError::from)?;
        let versions = state.domain_key_versions().map(|(version, _)| version);
        let version = versions.max().unwrap_or(FIRST_DOMAIN_KEY_VERSION) + 1;
        // Reuse a version that an earlier attempt generated but never announced.
        let (keys, entropy) = (inner.domain_keys.clone(), inner.world.entropy.clone());
        let generate = move || keys.get_or_generate(version, &*entropy);
        let generated = inner.world.blocking.run(generate).await;
        let secret = generated.map_err(DomainKeyError::Storage)?;
        let announce = Command::AnnounceDomainKey(command::AnnounceDomainKey {
            version,
            fingerprint: secret.fingerprint(),
            first: inner.keyring.fingerprint(),
        });
        self.propose_as_region(announce).await?;
        Ok(version)
    }

    /// Cancels the announcement of a version.
    pub async fn abandon_domain_key(&self, version: u32) -> Result<(), DomainKeyError> {
        let abandon = Command::AbandonDomainKey(command::AbandonDomainKey { version });
        Ok(self.propose_as_region(abandon).await.map(drop)?)
    }

    /// Starts to destroy a version that is no longer needed. The destruction completes automatically once every node
    /// has discarded the log entries from that version's time.
    pub async fn destroy_domain_key(&self, version: u32) -> Result<(), DomainKeyError> {
        let withdraw = Command::WithdrawDomainKey(command::WithdrawDomainKey { version });
        Ok(self.propose_as_region(withdraw).await.map(drop)?)
    }

    /// Keeps this node's domain key versions in step with the log, until the node stops.
    pub async fn run_domain_key(&self) {
        tokio::select! {
            _ = self.inner.group.stopped() => {}
            () = self.follow_domain_key() => {}
        }
    }

    /// Runs `sync_domain_key` after each applied entry or leader change, and retries on a timer while work remains.
    async fn follow_domain_key(&self) {
        let group = &self.inner.group;
        let (mut applied, mut leader) = (group.applied(), group.leader());
        let mut last_reason = String::new();
        loop {
            applied.borrow_and_update();
            leader.borrow_and_update();
            let result = self.sync_domain_key().await;
            group.report_not_ready(Cause::DomainKey, self.missing_version());
            let is_synced = result.as_ref().is_ok_and(|is_synced| *is_synced);
            let reason = result.err().unwrap_or_default();
            // Log each problem only once, however long it lasts.
            if !reason.is_empty() && reason != last_reason {
                tracing::warn!(
                    reason,
                    "this node has not yet completed a change to the domain key that the Raft log records"
                );
            }
            last_reason = reason;
            sleep(POLL_PAUSE).await;
            let wake_up = async {
                if is_synced {
                    self.watch_key_files().await
                } else {
                    sleep(RETRY_INTERVAL).await
                }
            };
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
        let problem = self.repair_key_files().await;
        if problem.is_some() {
            // Report the problem immediately, because the following steps may take a while.
            self.set_domain_key_problem(problem.clone());
        }
        let state = self.inner.group.state();
        // The domain key has never been rotated, so the log requires nothing.
        if state.domain_key_versions().next().is_none() {
            self.set_domain_key_problem(problem);
            return Ok(true);
        }
        let versions: Vec<_> = state
            .domain_key_versions()
            .map(|(version, record)| (version, record.clone()))
            .collect();
        let active_version = state.active_domain_key_version();
        // Do not hold a view of the state while waiting, because it would keep deleted data in memory.
        drop(state);
        // Obtain every version that has not been destroyed.
        for (version, record) in &versions {
            if record.stage != DomainKeyStage::Destroyed
                && let Err(reason) = self.ensure_version(*version, record.fingerprint).await
            {
                let missing = || DomainKeyProblem {
                    reason: reason.clone(),
                    in_memory_only: false,
                };
                self.set_domain_key_problem(Some(problem.unwrap_or_else(missing)));
                return Err(reason);
            }
        }
        self.set_domain_key_problem(problem);
        let node = self.inner.group.node();
        self.inner.keyring.activate(active_version);
        // Do this node's part for each version's stage: confirm that it has an announced version, confirm that its log
        // no longer needs a withdrawn one, and delete a destroyed one.
        for (version, record) in &versions {
            let (version, confirmed) = (*version, record.confirmed.contains(&node));
            let confirm = |confirmation| {
                Command::ConfirmDomainKey(command::ConfirmDomainKey {
                    version,
                    fingerprint: record.fingerprint,
                    node,
                    confirmation,
                })
            };
            match record.stage {
                DomainKeyStage::Announced if !confirmed => {
                    self.propose_rotation_step(confirm(DomainKeyConfirmation::Held))
                        .await?;
                }
                DomainKeyStage::Withdrawn if !confirmed => {
                    let compacted = self.inner.group.snapshot_and_purge_log().await;
                    compacted.map_err(|StopReason(reason)| reason)?;
                    self.propose_rotation_step(confirm(DomainKeyConfirmation::Unneeded))
                        .await?;
                }
                DomainKeyStage::Destroyed => self.destroy_version(version).await?,
                DomainKeyStage::Announced
                | DomainKeyStage::Active
                | DomainKeyStage::Retired { .. }
                | DomainKeyStage::Withdrawn => {}
            }
        }
        if self.inner.group.is_leader() {
            self.advance_versions_as_leader().await
        } else {
            // If this node becomes the leader, the loop runs again.
            Ok(true)
        }
    }

    /// Returns why this node cannot unseal its Region's secrets, if it lacks a version that is in use.
    fn missing_version(&self) -> Option<String> {
        let state = self.inner.group.state();
        let (version, _) = state.domain_key_versions().find(|(version, record)| {
            let held = self.inner.keyring.version(*version);
            held.is_none_or(|held| held.fingerprint() != record.fingerprint)
                && match record.stage {
                    DomainKeyStage::Active => true,
                    DomainKeyStage::Retired { .. } => state.count_sealed_under(*version) > 0,
                    _ => false,
                }
        })?;
        Some(format!(
            "it lacks version {version} of the domain key, which encrypts the Region's secrets; start a node that has \
             this version, or run `keyrum domain-key restore` with a backup of it"
        ))
    }

    /// Ensures that this node has durably stored the version with the fingerprint that the log records.
    async fn ensure_version(&self, version: u32, expected: Fingerprint) -> Result<(), String> {
        let inner = &self.inner;
        let is_expected = |secret: &DomainSecret| secret.fingerprint() == expected;
        match inner.keyring.version(version) {
            Some(secret) if is_expected(&secret) => return Ok(()),
            // This node has a different secret with that number. It came from a key file that was restored from a copy
            // of the cluster, and that copy had rotated on its own.
            Some(_) => inner.keyring.remove(version),
            None => {}
        }
        let keys = inner.domain_keys.clone();
        let stored = inner.world.blocking.run(move || keys.get(version)).await;
        let stored = stored.map_err(|error| error.to_string())?;
        let secret = match stored.filter(is_expected) {
            Some(secret) => secret.into(),
            None => {
                let secret = self.fetch_version_from_peers(version, expected).await?;
                let (keys, stored) = (inner.domain_keys.clone(), secret.clone());
                // Overwriting is safe: a different secret with this number was never used, because the log does not
                // name it.
                let replace = true;
                let put = move || keys.put(version, &stored, replace);
                let put = inner.world.blocking.run(put).await;
                put.map_err(|error| error.to_string())?;
                secret
            }
        };
        inner.keyring.add(version, secret);
        Ok(())
    }

    /// Fetches the version with the expected fingerprint from the Region's other nodes.
    async fn fetch_version_from_peers(
        &self,
        version: u32,
        expected: Fingerprint,
    ) -> Result<std::sync::Arc<DomainSecret>, String> {
        let (inner, region) = (&self.inner, self.region());
        let region_key = inner.couriers.region_key();
        let region_key = region_key.ok_or_else(|| {
            "this node has no Region key (the key pair that protects key material sent \
            between Regions)"
                .to_owned()
        })?;
        // The version stays within the Region, so the Region is both ends of the route.
        let mut unwrapper = region_key.unwrapper(RegionRoute {
            from: region,
            to: region,
        });
        let responses = inner.group.fetch_domain_key(version).await;
        let mut unwrapped = responses
            .iter()
            .filter_map(|wrapped| unwrapper.unwrap_domain_key(version, wrapped).ok());
        let found = unwrapped.find(|secret| secret.fingerprint() == expected);
        found.map(Into::into).ok_or_else(|| {
            format!(
                "no reachable node has version {version} of the domain key (fingerprint {expected}); retrying"
            )
        })
    }

    /// Proposes a step of the rotation. A rejection is ignored, because another node may have taken the step already.
    async fn propose_rotation_step(&self, command: Command) -> Result<(), String> {
        match self.propose_as_region(command).await {
            Ok(_) | Err(ServiceError::Refused(_)) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Deletes a version from this node's key file and memory, if the node still has it.
    async fn destroy_version(&self, version: u32) -> Result<(), String> {
        let inner = &self.inner;
        if inner.keyring.version(version).is_none() {
            return Ok(());
        }
        let keys = inner.domain_keys.clone();
        let removed = inner.world.blocking.run(move || keys.remove(version)).await;
        removed.map_err(|error| error.to_string())?;
        inner.keyring.remove(version);
        Ok(())
    }

    /// Advances the versions that every node has confirmed, and reseals the secrets that are under old versions. Only
    /// the leader calls this. Returns the result of `reseal_remaining`.
    async fn advance_versions_as_leader(&self) -> Result<bool, String> {
        let group = &self.inner.group;
        let (state, members) = (group.state(), group.members());
        let versions: Vec<_> = state
            .domain_key_versions()
            .filter(|(_, record)| members.is_subset(&record.confirmed))
            .map(|(version, record)| (version, record.stage))
            .collect();
        drop(state);
        for (version, stage) in versions {
            let members = members.clone();
            match stage {
                DomainKeyStage::Announced => {
                    self.propose_rotation_step(Command::ActivateDomainKey(
                        command::ActivateDomainKey { version, members },
                    ))
                    .await?;
                }
                DomainKeyStage::Withdrawn => {
                    self.propose_rotation_step(Command::DestroyDomainKey(
                        command::DestroyDomainKey { version, members },
                    ))
                    .await?;
                }
                DomainKeyStage::Active
                | DomainKeyStage::Retired { .. }
                | DomainKeyStage::Destroyed => {}
            }
        }
        self.reseal_remaining().await
    }

    /// Reseals every secret that is not under the active version. Returns whether this node has nothing left to reseal.
    async fn reseal_remaining(&self) -> Result<bool, String> {
        let inner = &self.inner;
        let (mut resume_after, mut failed) = (None, BTreeMap::new());
        loop {
            let state = inner.group.state();
            let version = state.active_domain_key_version();
            if !inner.keyring.activate(version) {
                return Ok(false);
            }
            let service = self.clone();
            let skipped: BTreeSet<SecretLocation> = failed.keys().cloned().collect();
            let build_batch = move || {
                service
                    .inner
                    .reseal_batch(&state, version, resume_after, &skipped)
            };
            let batch = inner.world.blocking.run(build_batch).await;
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
            let reseal = Command::ResealSecrets(command::ResealSecrets {
                resealed: batch.resealed,
            });
            self.propose_rotation_step(reseal).await?;
            if !inner.group.is_leader() {
                return Ok(true);
            }
            sleep(RESEAL_PAUSE).await;
        }
    }

    /// Returns the version that this node seals under, if its secret differs from the one that the log records for that
    /// number. Anything sealed with that secret would be lost.
    pub(crate) fn mismatched_active_version(&self, state: &State) -> Option<u32> {
        let keyring = &self.inner.keyring;
        let active_version = keyring.active_version();
        let expected = state.domain_key_version(active_version)?.fingerprint;
        let held = keyring.version(active_version)?.fingerprint();
        (held != expected).then_some(active_version)
    }

    /// Reseals a command's secrets under the active version. Returns `false` if this node cannot obtain that version or
    /// unseal a secret.
    pub(crate) async fn reseal_command(
        &self,
        command: &mut Command,
        account: Option<AccountId>,
        active_version: u32,
    ) -> bool {
        let inner = &self.inner;
        let state = inner.group.state();
        let expected = state
            .domain_key_version(active_version)
            .map(|v| v.fingerprint);
        drop(state);
        if let Some(expected) = expected
            && let Err(reason) = self.ensure_version(active_version, expected).await
        {
            tracing::warn!(%reason, "cannot encrypt the secrets of a write under the active domain key version");
            return false;
        }
        if !inner.keyring.activate(active_version) {
            return false;
        }
        let entropy = &*inner.world.entropy;
        command
            .secrets_mut(account)
            .into_iter()
            .all(
                |(binding, sealed)| match resealed(&inner.keyring, &binding, sealed, entropy) {
                    Ok(resealed_secret) => {
                        *sealed = resealed_secret;
                        true
                    }
                    Err(_) => false,
                },
            )
    }
}

/// The secrets that one log entry reseals.
struct ResealBatch {
    resealed: Vec<ResealedSecrets>,
    /// The last key in the batch, after which the next batch starts.
    last: Option<KeyRef>,
    /// The secrets that could not be unsealed, with the reasons.
    failed: BTreeMap<SecretLocation, String>,
}

impl Inner {
    /// Reseals the next batch of secrets that are not under `version`, skipping those that have failed before.
    fn reseal_batch(
        &self,
        state: &State,
        version: u32,
        after: Option<KeyRef>,
        skipped: &BTreeSet<SecretLocation>,
    ) -> ResealBatch {
        let mut batch = ResealBatch {
            resealed: Vec::new(),
            last: None,
            failed: BTreeMap::new(),
        };
        let (mut count, mut bytes) = (0, 0);
        let locations = state.locations_not_sealed_under(version, after);
        for location in locations.filter(|location| !skipped.contains(location)) {
            if count >= RESEAL_BATCH_SECRETS || bytes >= RESEAL_BATCH_BYTES {
                break;
            }
            if let SecretLocation::Key(key) = location {
                batch.last = Some(key);
            }
            let secrets = state.secrets_at(&location).into_iter();
            let old = secrets.filter(|(_, sealed)| sealed.domain_key_version() != Some(version));
            let replacements = old.map(|(binding, before)| {
                let resealed_secret =
                    resealed(&self.keyring, &binding, &before, &*self.world.entropy)?;
                Ok((before, resealed_secret))
            });
            match replacements.collect::<Result<Vec<_>, String>>() {
                Ok(replacements) => {
                    count += replacements.len();
                    // The log entry contains each secret twice: in its old and in its new sealed form.
                    bytes += replacements
                        .iter()
                        .map(|(before, _)| 2 * before.0.len())
                        .sum::<usize>();
                    batch.resealed.push(ResealedSecrets {
                        location,
                        replacements,
                    });
                }
                Err(problem) => _ = batch.failed.insert(location, problem),
            }
        }
        batch
    }

    /// Returns a domain key version for another node of the Region, wrapped with the Region key.
    pub(crate) fn wrap_version_for_peer(&self, version: u32) -> Option<SealedMaterial> {
        let (region_key, region) = (self.couriers.region_key()?, self.group.region());
        let secret = self.keyring.version(version)?;
        let route = RegionRoute {
            from: region,
            to: region,
        };
        let entropy = &*self.world.entropy;
        let wrapper = region_key.public().wrapper(route, entropy).ok()?;
        Some(wrapper.wrap_domain_key(version, &secret, entropy))
    }
}

fn describe_location(location: &SecretLocation) -> String {
    match location {
        SecretLocation::Key(key) => format!("key {}", key.id),
        SecretLocation::Outbox(to, number) => format!("replication message {number} to {to}"),
        SecretLocation::Identity(name) => name.to_string(),
        SecretLocation::KeyStore(store) => format!("custom key store {}", store.id),
    }
}

/// Returns a secret resealed under the active version.
fn resealed(
    keyring: &DomainKeyring,
    binding: &SecretBinding,
    sealed: &SealedMaterial,
    entropy: &dyn Entropy,
) -> Result<SealedMaterial, String> {
    match binding {
        SecretBinding::Material(key, material) => {
            let secret = keyring.unseal(key_name(*key), *material, sealed);
            let secret = secret.map_err(|error| error.to_string())?;
            Ok(keyring.seal(key_name(*key), *material, &secret, entropy))
        }
        SecretBinding::Identity(name) => {
            let secret = keyring.unseal_identity(name, sealed);
            let secret = secret.map_err(|error| error.to_string())?;
            Ok(keyring.seal_identity(name, &secret, entropy))
        }
    }
}
