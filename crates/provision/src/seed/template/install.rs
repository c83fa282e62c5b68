//! Installs the templates in a running cluster, and compares what exists with them.
//!
//! 1. Every Region records which resources belong to the stacks, so that a later start can tell what was removed.
//! 2. The caller creates the missing keys, aliases and replicas, as for any seed file.
//! 3. The missing identities are created, and the new keys get their policies, which bind to the roles' unique IDs. A key
//!    without a stored policy is unfinished, so the next start completes an interrupted load.
//! 4. The resources that the templates no longer have are handled.
//!
//! One comparison yields both a difference and the change that resolves it, so the notice and `--update-stacks` cannot
//! disagree. Without that flag nothing that exists is changed, because a restart must not restore a revoked permission.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_runtime::lock;
use keyrum_service::{IamTransaction, KeySeed, Service};
use keyrum_state::{FEATURE_LEVEL_SUPPORTED, Identity, Stacks};
use keyrum_types::{Region, alias_arn, key_arn};
use tokio::time::{Instant, sleep};

use self::difference::{Differences, Notice, label};
use self::identity_update::{ChangedIds, arn_if_from_template};
use self::key_update::{KeyUpdate, WantedKey};
use self::regions::{BATCH_SIZE, Regions};
use super::catalog::{Catalog, LoadedStack};
use super::keys::FinalSettings;
use super::node::{Position, Result};
use super::stack_names::StackFiles;

mod absent_stacks;
mod difference;
mod guessed_names;
mod identity_update;
mod key_update;
mod leftovers;
mod ownership;
mod policy_arns;
mod regions;
mod unrecorded;

/// How long to wait for a new cluster to reach its feature level.
const FEATURE_LEVEL_WAIT: Duration = Duration::from_secs(10);

/// The parts of a template that a key seed cannot express.
pub(in crate::seed) struct StackContents {
    /// The managed policies, users and roles, in this order.
    pub(super) identities: Vec<(Position, Identity)>,
    pub(super) final_settings: Vec<FinalSettings>,
    /// The list of loaded and skipped resources.
    pub(super) report: String,
    pub(in crate::seed) catalog: Catalog,
    /// The catalog's stacks, with the ARNs and IDs that the last installation has found.
    pub(in crate::seed) installed: Mutex<Vec<LoadedStack>>,
}

/// One installation of the templates.
pub(in crate::seed) struct Installation<'a> {
    contents: &'a StackContents,
    /// The keys of all seed files.
    seeds: Vec<&'a KeySeed>,
    regions: Regions<'a>,
    /// Whether to change and remove existing resources.
    update: bool,
    /// The templates' resources.
    wanted: Stacks,
    /// The same with what earlier templates have left.
    recorded: Stacks,
    /// The ARNs that were missing at first from a cluster that had stacks.
    missing: Vec<String>,
    identities_created: usize,
    notice: Notice,
    files: &'a StackFiles,
    /// The warnings about stacks that pass to another file.
    takeovers: String,
}

async fn wait_for_feature_level(nodes: &BTreeMap<Region, &Service>) {
    let deadline = Instant::now() + FEATURE_LEVEL_WAIT;
    let is_behind = |node: &&Service| node.group().state().feature_level() < FEATURE_LEVEL_SUPPORTED;
    while nodes.values().any(is_behind) && Instant::now() < deadline {
        sleep(Duration::from_millis(10)).await;
    }
}

impl<'a> Installation<'a> {
    /// Records the stacks' resources.
    pub(in crate::seed) async fn begin(
        contents: &'a StackContents,
        files: &'a StackFiles,
        seeds: Vec<&'a KeySeed>,
        nodes: &'a BTreeMap<Region, &'a Service>,
        update: bool,
    ) -> Result<Self, String> {
        wait_for_feature_level(nodes).await;
        let regions = Regions::read(nodes).await?;
        let identities = Vec::from_iter(contents.identities.iter().map(|(_, identity)| identity));
        let wanted = regions.with_actual_arns(&ownership::of_templates(&contents.catalog, &seeds, &identities));
        let (mut earlier, mut notice) = (regions.recorded(), Notice::default());
        let is_first = earlier.is_empty();
        if is_first || earlier.iter().any(|resource| resource.root.is_none()) {
            let (found, unchecked) = unrecorded::find(&regions, &contents.catalog, &wanted).await;
            for resource in found.iter() {
                if earlier.get(&resource.arn).map_or(is_first, |known| known.root.is_none()) {
                    earlier.insert(resource.clone());
                }
            }
            for region in unchecked {
                let remark = "its history is incomplete, so keys and aliases that were removed from a template before version 1.5 cannot be found";
                notice.remarks.insert(region.to_string(), [remark.to_owned()].into());
            }
        }
        let (catalog, mut takeovers) = (&contents.catalog, String::new());
        for guess in files.guesses() {
            let warning = guessed_names::check(guess, &regions, catalog, &earlier, update)?;
            takeovers.extend(warning);
        }
        let mut recorded = ownership::combine(&regions, &wanted, &earlier, &seeds, &identities);
        absent_stacks::protect(&regions, catalog, [&earlier, &wanted], &mut recorded, update)?;
        if update {
            policy_arns::check(&regions, &identities, &recorded)?;
        }
        // A new stack has its file even if this start fails. A takeover counts only once it is reported.
        if takeovers.is_empty() {
            files.write()?;
        }
        regions.record(&recorded).await?;
        let arns = wanted.iter().map(|resource| resource.arn.clone());
        let missing = arns.filter(|arn| !earlier.is_empty() && regions.find(arn).is_none()).collect();
        Ok(Self {
            contents,
            seeds,
            regions,
            update,
            wanted,
            recorded,
            missing,
            identities_created: 0,
            notice,
            files,
            takeovers,
        })
    }

    /// Creates, compares or updates the identities, and then the keys and aliases. `start` is the position for an error
    /// that concerns no resource.
    pub(in crate::seed) async fn converge(&mut self, start: &Position) -> Result<()> {
        let contents = self.contents;
        let ids = self.changed_ids();
        let kinds = contents
            .identities
            .chunk_by(|(_, one), (_, next)| std::mem::discriminant(one) == std::mem::discriminant(next));
        let batches = Vec::from_iter(kinds.flat_map(|identities| identities.chunks(BATCH_SIZE)));
        for batch in batches {
            let results = join_all(batch.iter().map(|(_, identity)| self.install_identity(identity, &ids))).await;
            for ((at, identity), result) in batch.iter().zip(results) {
                let (is_created, differences) = result.map_err(|cause| at.problem(cause))?;
                self.identities_created += usize::from(is_created);
                let record = ownership::of_identity(&self.recorded, identity);
                self.notice.add(&record.map_or_else(|| identity.name().to_string(), label), differences);
            }
        }
        self.regions.refresh().await.map_err(|cause| start.problem(cause))?;
        let ids = self.changed_ids();
        for batch in contents.final_settings.chunks(BATCH_SIZE) {
            let results = join_all(batch.iter().map(|settings| self.install_key(settings, &ids))).await;
            for (settings, result) in batch.iter().zip(results) {
                for (arn, differences) in result.map_err(|cause| settings.at.problem(self.with_hint(cause)))? {
                    self.notice.add(&self.recorded.get(&arn).map_or(arn, label), differences);
                }
            }
        }
        Ok(())
    }

    fn changed_ids(&self) -> ChangedIds {
        let identities = self.contents.identities.iter();
        ChangedIds::find(self.regions.home_state(), identities.map(|(_, identity)| identity))
    }

    /// Returns the stacks with the ARNs and unique IDs of the identities that exist.
    fn installed_stacks(&self) -> Vec<LoadedStack> {
        let (mut stacks, ids) = (self.contents.catalog.stacks.clone(), self.changed_ids());
        let mut arns = BTreeMap::new();
        for resource in stacks.iter_mut().flat_map(|stack| stack.resources.values_mut()) {
            let actual = self.regions.actual_arn(&resource.arn);
            arns.insert(std::mem::replace(&mut resource.arn, actual.clone()), actual);
        }
        for output in stacks.iter_mut().flat_map(|stack| stack.outputs.values_mut()) {
            let items = output.split(',').map(|item| arns.get(item).map_or(item, String::as_str));
            *output = ids.apply(&Vec::from_iter(items).join(","));
        }
        stacks
    }

    /// Names the flag in an error that an outdated resource may have caused, such as a new key's deleted principal.
    fn with_hint(&self, cause: String) -> String {
        if self.update || self.notice.changes.is_empty() {
            return cause;
        }
        format!("{cause} (other resources differ from the templates, which --update-stacks resolves)")
    }

    /// Returns whether existing resources were changed.
    pub(in crate::seed) fn has_updated(&self) -> bool {
        self.update && !self.notice.changes.is_empty()
    }

    /// Returns whether the identity was created, and how it differed.
    async fn install_identity(&self, identity: &Identity, ids: &ChangedIds) -> Result<(bool, Differences), String> {
        let parts = ownership::of_identity(&self.recorded, identity).map(|record| record.parts.clone());
        let parts = parts.unwrap_or_default();
        let run = |transaction: &mut IamTransaction<'_>| {
            let state = transaction.state;
            let wanted = identity_update::prepare(state, identity, ids, transaction.now());
            let Some(existing) = transaction.get(identity.name()) else {
                let mut found = Differences::default();
                if state.deletion_revision(&identity.name()).is_some() {
                    found.changes.push("it was deleted earlier, although the template has it".to_owned());
                }
                let policies = wanted.iam_settings().into_iter().flat_map(|iam| iam.policy_arns());
                let missing = policies.filter(|arn| state.managed_policy_document(arn).is_none());
                found.changes.extend(missing.map(|arn| format!("it cannot be created before {arn}")));
                transaction.put = (self.update || found.changes.is_empty()).then_some(wanted);
                return (transaction.put.is_some(), found);
            };
            let (updated, mut found) = identity_update::update(state, existing, &wanted, &parts);
            if !found.changes.is_empty() && arn_if_from_template(existing, "").is_none() {
                found.remarks.append(&mut found.changes);
                found
                    .remarks
                    .push("no template created it; delete it, so that an update can create the template's".to_owned());
            } else if !found.changes.is_empty() && self.update {
                transaction.delete = Some(existing.name()).filter(|name| *name != updated.name());
                transaction.put = Some(updated);
            }
            (false, found)
        };
        self.regions.transact(identity, run).await
    }

    /// Returns the ARNs of a key and its aliases, each with its differences.
    async fn install_key(
        &self,
        settings: &FinalSettings,
        ids: &ChangedIds,
    ) -> Result<Vec<(String, Differences)>, String> {
        let FinalSettings { region, key, .. } = settings;
        let state = &self.regions.states[region];
        let arn = key_arn(region, key.account, key.id);
        let Some(existing) = state.key(*key) else {
            // A replica that is still on its way must not stay unfinished.
            let mut families = self.regions.states.values().filter_map(|state| state.family(*key));
            if families.any(|family| family.roster.contains_key(region)) {
                return Err(format!("the replica has not arrived in {region} yet"));
            }
            return Ok(Vec::new());
        };
        let seed = self.seeds.iter().find(|seed| seed.key == *key && seed.regions().any(|own| own == region));
        let seed = *seed.expect("every key of a template has a seed");
        let parts = &self.recorded.get(&arn).map(|record| record.parts.clone()).unwrap_or_default();
        let wanted = WantedKey { seed, policy: ids.apply(&settings.policy), is_enabled: settings.is_enabled, parts };
        let mut updates = vec![(arn, existing.policy.is_none(), KeyUpdate::of_key(state, existing, wanted))];
        for alias in seed.aliases_in(region) {
            updates.push((alias_arn(region, key.account, alias), false, KeyUpdate::of_alias(state, alias, *key)));
        }
        let mut found = Vec::new();
        for (arn, is_unfinished, update) in updates {
            if is_unfinished || self.update {
                for command in update.commands {
                    let executed = self.regions.nodes[region].execute_for_seed(key.account, command).await;
                    executed.map_err(|error| error.to_string())?;
                }
            }
            found.extend((!is_unfinished).then_some((arn, update.differences)));
        }
        Ok(found)
    }

    /// Handles the resources that the templates no longer have, and returns the summary.
    pub(in crate::seed) async fn finish(mut self) -> Result<String, String> {
        self.regions.refresh().await?;
        for stacks in [&mut self.wanted, &mut self.recorded] {
            *stacks = self.regions.with_actual_arns(stacks);
        }
        *lock(&self.contents.installed) = self.installed_stacks();
        leftovers::handle(&self.regions, &self.contents.catalog, &mut self.recorded, &mut self.notice, self.update)
            .await;
        for resource in self.wanted.iter() {
            let (exists, label) = (self.regions.find(&resource.arn).is_some(), label(resource));
            if exists && self.missing.contains(&resource.arn) && !self.notice.changes.contains_key(&label) {
                self.notice.created.push(label);
            } else if !exists && resource.key_id().is_some() {
                let remark = "it was not created, because only an enabled primary key can be replicated";
                self.notice.remarks.insert(label, [remark.to_owned()].into());
            }
            // The parts of earlier templates are gone now.
            if self.update {
                self.recorded.insert(resource.clone());
            }
        }
        self.regions.record(&self.recorded).await?;
        self.files.write()?;
        let created = self.identities_created;
        Ok(format!(
            "keyrum: roles, users and managed policies: {created} created, {} already existed\n{}{}{}",
            self.contents.identities.len() - created,
            self.contents.report,
            self.takeovers,
            self.notice.render(self.update)
        ))
    }
}
