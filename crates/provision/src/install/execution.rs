//! Applies a [`Plan`], in an order in which an interrupted update leaves no key more usable than either version of the
//! files allows.

use std::time::Duration;

use futures_util::future::join_all;
use keyrum_service::ServiceError;
use keyrum_state::command::{self, IdentityChange, SeedKeySettings};
use keyrum_state::{Identity, KeyRef};
use keyrum_terminal::progress::Progress;
use keyrum_types::WaitingDays;
use tokio::time::Instant;

use super::plan::{KeyStep, Plan};
use super::regions::Regions;
use crate::description::{WantedKey, WantedState};
use crate::error::SeedFileError;
use crate::position::Position;

/// The number of keys that are changed concurrently, so that they share disk syncs.
const BATCH_SIZE: usize = 64;
/// The most grants in one log entry.
const GRANTS_PER_ENTRY: usize = 500;
/// How long each log entry of identities may take to reach the other Regions.
const REPLICATION_WAIT: Duration = Duration::from_secs(5);

/// Applies a plan. `all_files` is the place of an error that concerns no particular key.
pub(super) async fn execute(plan: Plan<'_>, regions: &Regions<'_>, all_files: &Position) -> Result<(), SeedFileError> {
    let Plan { identity_entries, keys, suspension, removals, is_update, leaves_differences, .. } = plan;

    let hint = if !suspension.suspended.is_empty() {
        " (the keys that this update changes stay disabled until a start completes it)"
    } else if leaves_differences {
        // An outdated resource may be the cause, such as a deleted principal in a new key's policy.
        " (other resources differ from their files, which --update-stacks resolves)"
    } else {
        ""
    };
    let executor = Executor { regions, all_files, hint };

    // Take away what the new files no longer allow.
    for (region, key) in &removals.keys {
        let disabled = regions.nodes[region].seed_key_settings(switch(*key, false)).await;
        disabled.map_err(|error| executor.failed(all_files, error))?;
    }
    executor.switch_all(&suspension.suspended, false).await?;
    for (region, account, alias) in removals.aliases.into_values() {
        let deleted = regions.nodes[&region].execute_for_seed(account, command::DeleteAlias { alias }.into()).await;
        deleted.map_err(|error| executor.failed(all_files, error))?;
    }

    // A key policy refers to a role by its unique ID, so the identities come before the keys.
    executor.change_identities(identity_entries, is_update).await?;
    executor.import_into_replicas(&keys).await?;
    executor.change_keys(&keys).await?;
    executor.switch_all(&suspension.resumed, true).await
}

/// Returns the settings that only enable or disable a key.
fn switch(key: KeyRef, is_enabled: bool) -> SeedKeySettings {
    SeedKeySettings { is_enabled: Some(is_enabled), ..SeedKeySettings::unchanged(key, false) }
}

/// The cluster, and what its errors need.
struct Executor<'a> {
    regions: &'a Regions<'a>,
    all_files: &'a Position,
    /// The text that follows the cause of an error.
    hint: &'static str,
}

impl Executor<'_> {
    fn failed(&self, at: &Position, cause: impl std::fmt::Display) -> SeedFileError {
        SeedFileError::failed(at, format!("{cause}{}", self.hint))
    }

    fn key_failed(&self, wanted_key: &WantedKey, error: ServiceError) -> SeedFileError {
        // A state or an export has no lines.
        match wanted_key.at.line {
            0 => self.failed(&wanted_key.at, format!("key {} in {}: {error}", wanted_key.key.id, wanted_key.region)),
            _ => self.failed(&wanted_key.at, error),
        }
    }

    async fn switch_all(&self, wanted_keys: &[&WantedKey], is_enabled: bool) -> Result<(), SeedFileError> {
        for batch in wanted_keys.chunks(BATCH_SIZE) {
            let mut writes = Vec::new();
            for wanted_key in batch {
                writes
                    .push(self.regions.nodes[&wanted_key.region].seed_key_settings(switch(wanted_key.key, is_enabled)));
            }
            for (wanted_key, result) in batch.iter().zip(join_all(writes).await) {
                result.map_err(|error| self.key_failed(wanted_key, error))?;
            }
        }
        Ok(())
    }

    /// Commits the changes to identities, and waits until every Region has them. Only an update fails without that.
    async fn change_identities(&self, entries: Vec<Vec<IdentityChange>>, is_update: bool) -> Result<(), SeedFileError> {
        let mut names = Vec::new();
        for change in entries.iter().flatten() {
            names.extend(change.put.as_ref().map(Identity::name).or_else(|| change.delete.clone()));
        }
        if names.is_empty() {
            return Ok(());
        }

        let manager = self.regions.home.identities();
        let wait = REPLICATION_WAIT * u32::try_from(entries.len()).unwrap_or(u32::MAX);
        let progress = Progress::new(names.len(), format!("identities in {} stored", self.all_files));
        let storing = async {
            let mut done = 0;
            for changes in entries {
                done += changes.len();
                manager.seed_identities(changes).await.map_err(|error| self.failed(self.all_files, error))?;
                progress.set_done(done);
            }
            let replication = manager.wait_for_identity_replication(&names, Instant::now() + wait).await;
            replication.map_err(|error| self.failed(self.all_files, error))
        };

        match progress.report_during(storing).await?.pending.first() {
            Some(region) if is_update => {
                Err(self.failed(self.all_files, format!("the identities have not reached {region}")))
            }
            _ => Ok(()),
        }
    }

    /// Gives the new replicas of imported keys their material. A primary key may give up its own afterwards.
    async fn import_into_replicas(&self, steps: &[KeyStep<'_>]) -> Result<(), SeedFileError> {
        let nodes = self.regions.nodes;
        for KeyStep { wanted_key, imports_from, .. } in steps {
            if let Some(source) = *imports_from
                && wanted_key.state != WantedState::PendingImport
            {
                let imported = nodes[&wanted_key.region].seed_import(wanted_key.key, nodes[source]).await;
                imported.map_err(|error| self.key_failed(wanted_key, error))?;
            }
        }
        Ok(())
    }

    async fn change_keys(&self, steps: &[KeyStep<'_>]) -> Result<(), SeedFileError> {
        let progress = Progress::new(steps.len(), format!("keys and replicas in {} configured", self.all_files));
        let changing = async {
            for batch in steps.chunks(BATCH_SIZE) {
                let mut writes = Vec::new();
                for step in batch {
                    writes.push(self.change_key(step));
                }
                for (step, result) in batch.iter().zip(join_all(writes).await) {
                    result.map_err(|error| self.key_failed(step.wanted_key, error))?;
                    progress.step();
                }
            }
            Ok(())
        };
        progress.report_during(changing).await
    }

    async fn change_key(&self, step: &KeyStep<'_>) -> Result<(), ServiceError> {
        let node = self.regions.nodes[&step.wanted_key.region];
        let key = step.wanted_key.key;
        let new_state = step.is_unfinished.then_some(step.wanted_key.state);

        // Neither command makes the key usable: the first leaves it disabled.
        if step.cancels_deletion {
            node.execute_for_seed(key.account, command::CancelKeyDeletion { key }.into()).await?;
        }
        if new_state == Some(WantedState::PendingImport) {
            node.execute_for_seed(key.account, command::DeleteImportedKeyMaterial { key, material: None }.into())
                .await?;
        }

        // Further grants take further entries. They come while a new key is still locked, and otherwise last.
        let mut settings = step.settings.clone();
        let further = settings.grants.split_off(settings.grants.len().min(GRANTS_PER_ENTRY));
        let mut entries = Vec::new();
        for grants in further.chunks(GRANTS_PER_ENTRY) {
            entries.push(SeedKeySettings { grants: grants.to_vec(), ..SeedKeySettings::unchanged(key, true) });
        }
        entries.insert(if step.is_unfinished { entries.len() } else { 0 }, settings);
        for entry in entries {
            node.seed_key_settings(entry).await?;
        }

        if new_state == Some(WantedState::PendingDeletion) {
            let schedule = command::ScheduleKeyDeletion { key, wait: WaitingDays::DEFAULT };
            node.execute_for_seed(key.account, schedule.into()).await?;
        }
        Ok(())
    }
}
