//! Repairs the Region's key files from memory if they are lost while the node runs, and exports the in-memory keys to
//! an operator who has lost the files.
//!
//! The key files hold the versions of the domain key (the root key that encrypts the Region's secrets) and the Region
//! key (the key pair that protects key material sent between Regions).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard};

use keyrum_consensus::DomainKeyProblem;
use keyrum_crypto::{Backup, KeysNotPersisted, RegionPublicKey};
use keyrum_runtime::{FileStamps, lock};
use keyrum_state::{DomainKeyStage, FIRST_DOMAIN_KEY_VERSION};
use keyrum_types::SealedMaterial;

use super::RETRY_INTERVAL;
use crate::secrets::Secrets;

/// The number of polls after which even unchanged files are read. This happens once a minute, and retries a write that
/// failed.
const POLLS_PER_FULL_CHECK: u32 = 60;

/// A Region's keys from a node's memory, wrapped for the operator who requested them.
pub struct ExportedKeys {
    /// The active domain key version, as far as the node knows. The node may not have that version.
    pub active_version: u32,
    /// The parts of a backup, for [`Backup::import_wrapped`].
    pub parts: Vec<SealedMaterial>,
}

impl Secrets {
    /// Polls the key files once per second, and repairs them. Never returns.
    pub(crate) async fn watch_key_files(self: &Arc<Self>) {
        if !self.domain_keys.needs_periodic_check() {
            return std::future::pending().await;
        }

        let world = &self.world;
        // A poll reads only the files' metadata (`FileStamps`). The contents are checked if it has changed, if there is
        // a known problem, or once per cycle. Each such check also refreshes the list of files.
        let mut files: Arc<[PathBuf]> = Arc::new([]);
        let mut last_stamps = None;
        let mut is_verified = false;
        for poll in (1..=POLLS_PER_FULL_CHECK).cycle() {
            world.sleep_aligned(RETRY_INTERVAL).await;
            let polled = files.clone();
            let stamps = Some(world.blocking.poll(move || FileStamps::of(&*polled)).await);
            let is_unchanged = stamps == last_stamps;
            let is_due = poll == POLLS_PER_FULL_CHECK || self.domain_key_problem().is_some();
            if is_unchanged && is_verified && !is_due {
                continue;
            }

            let problem = self.repair_key_files().await;
            // Two writes in quick succession can have the same stamps, so the files count as verified only once two
            // polls agree.
            last_stamps = stamps;
            is_verified = is_unchanged;
            self.set_domain_key_problem(problem);
            let keys = self.domain_keys.clone();
            files = world.blocking.run(move || keys.files()).await.into();
        }
    }

    /// Checks and repairs the key files immediately, for example before a shutdown. Returns the problem if keys exist
    /// only in memory.
    pub async fn check_key_files(self: &Arc<Self>) -> Option<DomainKeyProblem> {
        let problem = self.repair_key_files().await;
        if problem.is_some() {
            self.set_domain_key_problem(problem.clone());
        }
        problem.filter(|problem| problem.in_memory_only)
    }

    /// Writes any needed keys that the files lack from this node's memory. Returns the problem if that fails.
    pub(crate) async fn repair_key_files(self: &Arc<Self>) -> Option<DomainKeyProblem> {
        let keys = self.domain_keys.clone();
        if !keys.needs_periodic_check() {
            return None;
        }

        let (needed, active_version) = self.needed_versions();
        let secrets = self.clone();
        // Skip the write if this future was dropped. The node may have stopped, and its files may have been removed on
        // purpose.
        let alive = Arc::new(());
        let alive_weak = Arc::downgrade(&alive);
        let repair = move || match alive_weak.strong_count() {
            0 => Ok(false),
            _ => keys.ensure_persisted(&secrets.keyring, &needed, active_version),
        };
        let repaired = self.world.blocking.run(repair).await;
        drop(alive);

        // The result states whether a file had to be rewritten.
        match repaired {
            Ok(false) => None,
            Ok(true) => {
                tracing::warn!(
                    "the Region's key files were missing or incomplete and have been rewritten from this node's memory"
                );
                None
            }
            Err(KeysNotPersisted { reason, in_memory_only }) => Some(DomainKeyProblem { reason, in_memory_only }),
        }
    }

    /// Returns the versions that this node has and needs, and the active version.
    ///
    /// Versions that the node has confirmed as unneeded are omitted, because other nodes may have removed them from a
    /// shared file.
    fn needed_versions(&self) -> (BTreeSet<u32>, u32) {
        let (node, state) = (self.group.node(), self.group.state());
        if state.domain_key_versions().next().is_none() {
            let first = FIRST_DOMAIN_KEY_VERSION;
            return (BTreeSet::from([first]), first);
        }
        let needed = state.domain_key_versions().filter(|(version, row)| {
            let in_memory = self.keyring.version(*version);
            let is_unneeded = match row.stage {
                DomainKeyStage::Withdrawn => row.confirmed.contains(&node),
                stage => stage == DomainKeyStage::Destroyed,
            };
            !is_unneeded && in_memory.is_some_and(|secret| secret.fingerprint() == row.fingerprint)
        });
        let needed = needed.map(|(version, _)| version).collect();
        (needed, state.active_domain_key_version())
    }

    /// Records the key problem that the node's status reports, and logs a warning if keys have come to exist only in
    /// memory.
    pub(crate) fn set_domain_key_problem(&self, problem: Option<DomainKeyProblem>) {
        let mut current = self.lock_domain_key_problem();
        let new = problem.as_ref().filter(|new| current.as_ref() != Some(*new));
        if let Some(new) = new.filter(|new| new.in_memory_only) {
            tracing::warn!(
                reason = new.reason,
                "the Region's domain key or Region key exists only in memory; check `keyrum domain-key status`"
            );
        }
        *current = problem;
    }

    /// Returns the current problem with this node's domain key, if any.
    pub(crate) fn domain_key_problem(&self) -> Option<DomainKeyProblem> {
        self.lock_domain_key_problem().clone()
    }

    fn lock_domain_key_problem(&self) -> MutexGuard<'_, Option<DomainKeyProblem>> {
        lock(&self.domain_key_problem)
    }

    /// Exports the domain key and the Region key from this node's memory, wrapped for the public key `to`. This backup
    /// needs no key file.
    pub fn export_keys(&self, to: &str) -> Result<ExportedKeys, String> {
        let to: RegionPublicKey =
            to.parse().map_err(|_| "the recipient key for the export is not a valid public key")?;
        let region_key = self.region_key();
        let region_key = region_key.ok_or(
            "this node has no Region key (the key pair that protects key material sent between \
            Regions)",
        )?;
        let (keyring, entropy) = (&self.keyring, &*self.world.entropy);
        let parts = Backup::export_wrapped(self.group.region(), keyring, region_key, &to, entropy);
        let parts = parts.map_err(|error| error.to_string())?;
        tracing::warn!("the domain key and Region key were exported to an operator");
        Ok(ExportedKeys { active_version: self.group.state().active_domain_key_version(), parts })
    }
}
