//! Obtains, checks and destroys this node's versions of the domain key, and reseals secrets under the active one.

use keyrum_crypto::{DomainKeyring, DomainSecret, RegionRoute};
use keyrum_state::{Command, DomainKeyStage, KeyRef, ResealedSecrets, SecretBinding, SecretLocation, State};
use keyrum_types::{AccountId, CodeProbe, Entropy, Fingerprint, SealedMaterial};
use std::collections::{BTreeMap, BTreeSet};

use crate::secrets::{Secrets, key_name};

/// The maximum number of secrets that one log entry reseals. It limits how long requests wait behind that entry.
const RESEAL_BATCH_SECRETS: usize = 128;

/// The approximate maximum size of one resealing entry.
const RESEAL_BATCH_BYTES: usize = 256 * 1024;

/// The secrets that one log entry reseals.
pub(crate) struct ResealBatch {
    pub(crate) resealed: Vec<ResealedSecrets>,
    /// The last key in the batch, after which the next batch starts.
    pub(crate) last: Option<KeyRef>,
    /// The secrets that could not be unsealed, with the reasons.
    pub(crate) failed: BTreeMap<SecretLocation, String>,
}

impl Secrets {
    /// Returns why this node cannot unseal its Region's secrets, if it lacks a version that is in use.
    pub(crate) fn missing_version(&self) -> Option<String> {
        let state = self.group.state();
        let (version, _) = state.domain_key_versions().find(|(version, row)| {
            let held = self.keyring.version(*version);
            held.is_none_or(|held| held.fingerprint() != row.fingerprint)
                && match row.stage {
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

    /// Returns whether this node's key file has a secret under this number that is not the `expected` one.
    pub(crate) async fn stores_other_secret(&self, version: u32, expected: Fingerprint) -> bool {
        let keys = self.domain_keys.clone();
        let stored = self.world.blocking.run(move || keys.stored_versions()).await.unwrap_or_default();
        stored.get(&version).is_some_and(|fingerprint| *fingerprint != expected)
    }

    /// Ensures that this node has durably stored the version with the fingerprint that the log records.
    pub(crate) async fn ensure_version(&self, version: u32, expected: Fingerprint) -> Result<(), String> {
        let is_expected = |secret: &DomainSecret| secret.fingerprint() == expected;
        match self.keyring.version(version) {
            Some(secret) if is_expected(&secret) => return Ok(()),
            // This node has a different secret with that number. It came from a key file that was restored from a copy
            // of the cluster, and that copy had rotated on its own.
            Some(_) => self.keyring.remove(version),
            None => {}
        }

        let keys = self.domain_keys.clone();
        let stored = self.world.blocking.run(move || keys.get(version)).await.map_err(|error| error.to_string())?;
        let secret = match stored.filter(is_expected) {
            Some(secret) => secret.into(),
            None => {
                let secret = self.fetch_version_from_peers(version, expected).await?;
                let keys = self.domain_keys.clone();
                CodeProbe::DomainKeyFetched.hit();
                let fetched = secret.clone();
                let put = move || keys.put(version, &fetched);
                self.world.blocking.run(put).await.map_err(|error| error.to_string())?;
                secret
            }
        };

        self.keyring.add(version, secret);
        Ok(())
    }

    /// Fetches the version with the expected fingerprint from the Region's other nodes.
    async fn fetch_version_from_peers(
        &self,
        version: u32,
        expected: Fingerprint,
    ) -> Result<std::sync::Arc<DomainSecret>, String> {
        let region = self.group.region();
        let region_key = self.region_key();
        let region_key = region_key.ok_or_else(|| {
            "this node has no Region key (the key pair that protects key material sent \
            between Regions)"
                .to_owned()
        })?;
        // The version stays within the Region, so the Region is both ends of the route.
        let mut unwrapper = region_key.unwrapper(RegionRoute { from: region, to: region });
        let responses = self.group.fetch_domain_key(version).await;
        let mut unwrapped = responses.iter().filter_map(|wrapped| unwrapper.unwrap_domain_key(version, wrapped).ok());
        let found = unwrapped.find(|secret| secret.fingerprint() == expected);
        found.map(Into::into).ok_or_else(|| {
            format!("no reachable node has version {version} of the domain key (fingerprint {expected}); retrying")
        })
    }

    /// Deletes a version from this node's key file and memory, if the node still has it. Another secret with the same
    /// number stays in the file.
    pub(crate) async fn destroy_version(&self, version: u32, fingerprint: Fingerprint) -> Result<(), String> {
        if self.keyring.version(version).is_none() {
            return Ok(());
        }
        if !self.stores_other_secret(version, fingerprint).await {
            let keys = self.domain_keys.clone();
            let removed = self.world.blocking.run(move || keys.remove(version)).await;
            removed.map_err(|error| error.to_string())?;
        }
        self.keyring.remove(version);
        Ok(())
    }

    /// Returns the version that this node seals under, if its secret differs from the one that the log records for that
    /// number. Anything sealed with that secret would be lost.
    pub(crate) fn mismatched_active_version(&self, state: &State) -> Option<u32> {
        let keyring = &self.keyring;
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
        let state = self.group.state();
        let expected = state.domain_key_version(active_version).map(|v| v.fingerprint);
        drop(state);
        if let Some(expected) = expected
            && let Err(reason) = self.ensure_version(active_version, expected).await
        {
            tracing::warn!(%reason, "cannot encrypt the secrets of a write under the active domain key version");
            return false;
        }
        if !self.keyring.activate(active_version) {
            return false;
        }

        let entropy = &*self.world.entropy;
        command.secrets_mut(account).into_iter().all(|(binding, sealed)| {
            match resealed(&self.keyring, &binding, sealed, entropy) {
                Ok(resealed_secret) => {
                    *sealed = resealed_secret;
                    true
                }
                Err(_) => false,
            }
        })
    }

    /// Reseals the next batch of secrets that are not under `version`, skipping those that have failed before.
    pub(crate) fn reseal_batch(
        &self,
        state: &State,
        version: u32,
        after: Option<KeyRef>,
        skipped: &BTreeSet<SecretLocation>,
    ) -> ResealBatch {
        let mut batch = ResealBatch { resealed: Vec::new(), last: None, failed: BTreeMap::new() };
        let mut count = 0;
        let mut bytes = 0;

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
                let resealed_secret = resealed(&self.keyring, &binding, &before, &*self.world.entropy)?;
                Ok((before, resealed_secret))
            });
            match replacements.collect::<Result<Vec<_>, String>>() {
                Ok(replacements) => {
                    CodeProbe::QueuedSecretResealed.hit_if(|| matches!(location, SecretLocation::Outbox(..)));
                    count += replacements.len();
                    // The log entry contains each secret twice: in its old and in its new sealed form.
                    bytes += replacements.iter().map(|(before, _)| 2 * before.0.len()).sum::<usize>();
                    batch.resealed.push(ResealedSecrets { location, replacements });
                }
                Err(problem) => _ = batch.failed.insert(location, problem),
            }
        }
        batch
    }

    /// Returns a domain key version for another node of the Region, wrapped with the Region key.
    pub(crate) fn wrap_version_for_peer(&self, version: u32) -> Option<SealedMaterial> {
        let (region_key, region) = (self.region_key()?, self.group.region());
        let secret = self.keyring.version(version)?;
        let route = RegionRoute { from: region, to: region };
        let entropy = &*self.world.entropy;
        let wrapper = region_key.public().wrapper(route, entropy).ok()?;
        Some(wrapper.wrap_domain_key(version, &secret, entropy))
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
