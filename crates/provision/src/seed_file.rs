//! The seed files of one cluster, from reading them to installing them.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;

use keyrum_node::deployment::SeedSource;
use keyrum_runtime::lock;
use keyrum_types::{AccountId, Region};

use crate::catalog::{Catalog, LoadedStack, StackFormat};
use crate::defaults::SeedDefaults;
use crate::description::{Description, KeySource};
use crate::error::SeedFileError;
use crate::install::{self, RegionServices};
use crate::sources;
use crate::stack_names::StackFiles;

/// The contents of all seed files, validated as far as is possible without a running cluster.
pub struct SeedFile {
    /// The names of the files, separated by commas.
    names: PathBuf,
    pub(crate) description: Description,
    /// The file from which each stack was loaded.
    stack_files: StackFiles,
    /// The stacks, with the ARNs and IDs that the last installation has found, for the ready file.
    installed: Mutex<Vec<LoadedStack>>,
}

impl SeedFile {
    /// Reads and checks seed files in any mix of formats. Their order does not matter.
    pub fn read_all(sources: &[SeedSource], defaults: &SeedDefaults<'_>) -> Result<Self, SeedFileError> {
        let (description, stack_files) = sources::read(sources, defaults)?;
        Ok(Self::new(sources, description, stack_files))
    }

    /// Returns the contents of files that are ignored because one is invalid: nothing but a gap for each.
    pub(crate) fn ignored(sources: &[SeedSource], defaults: &SeedDefaults<'_>) -> Self {
        let mut description = Description::default();
        let reason = "The file is not loaded, because --ignore-invalid-seed has ignored an invalid seed file";
        for source in sources {
            sources::note_unused_file(&mut description, &source.path, reason, defaults);
        }
        Self::new(sources, description, StackFiles::default())
    }

    fn new(sources: &[SeedSource], description: Description, stack_files: StackFiles) -> Self {
        let names = Vec::from_iter(sources.iter().map(|source| source.path.to_string_lossy())).join(", ");
        Self { names: names.into(), description, stack_files, installed: Mutex::default() }
    }

    /// Returns the Regions that the keys and their replicas are in.
    pub fn regions(&self) -> impl Iterator<Item = &Region> {
        self.description.keys.iter().flat_map(|key| key.seed.regions())
    }

    /// Returns the stacks, unless the files only list keys.
    pub fn catalog(&self) -> Option<&Catalog> {
        Some(&self.description.catalog).filter(|catalog| !catalog.stacks.is_empty())
    }

    /// Returns the account that has all keys, or without keys all identities, and all templates' stacks. Nothing is in
    /// any other account then.
    pub fn deployed_account(&self) -> Option<AccountId> {
        let Description { wanted_keys, identities, catalog, .. } = &self.description;
        if wanted_keys.iter().any(|wanted_key| wanted_key.source == KeySource::KeyList) {
            return None;
        }

        let mut accounts = BTreeSet::from_iter(wanted_keys.iter().map(|wanted_key| wanted_key.key.account));
        if accounts.is_empty() {
            accounts.extend(identities.iter().filter_map(|(_, identity)| identity.name().account()));
        }
        let templates = catalog.stacks.iter().filter(|stack| stack.format == StackFormat::Template);
        accounts.extend(templates.map(|stack| stack.account));
        if accounts.len() == 1 { accounts.pop_first() } else { None }
    }

    /// Returns the warnings about skipped entries, irregular forms, and templates that AWS would reject. `is_declared`
    /// is whether the identity file has the user or role with an ARN.
    pub fn warnings(&self, is_declared: impl Fn(&str) -> bool) -> Vec<String> {
        let catalog = &self.description.catalog;
        let mut warnings = catalog.warnings.clone();
        for (arn, at) in catalog.unknown_principals.iter().filter(|(arn, _)| !is_declared(arn)) {
            let text = format!(
                "no template defines the principal {arn}, so AWS would reject this policy unless it already exists; check its name and path"
            );
            warnings.push((at.clone(), text));
        }

        // Anchors and nested stacks can repeat a line.
        let mut seen = BTreeSet::new();
        warnings
            .iter()
            .map(|(at, text)| format!("the seed file {at}: {text}"))
            .filter(|text| seen.insert(text.clone()))
            .collect()
    }

    /// Creates what is missing through one node of each Region, and returns a summary for the user, and whether
    /// differences are left. Always waits until a replica is usable if it has aliases or belongs to a stack.
    pub(crate) async fn apply(
        &self,
        nodes: &RegionServices<'_>,
        options: install::Options,
    ) -> Result<(String, bool), SeedFileError> {
        let outcome = install::run(&self.description, &self.stack_files, &self.names, nodes, options).await?;
        *lock(&self.installed) = outcome.stacks;
        Ok((outcome.summary, outcome.leaves_differences))
    }

    /// Returns the ready file's entry for each stack that `apply` has installed.
    pub fn installed_stacks(&self) -> Vec<serde_json::Value> {
        lock(&self.installed).iter().map(LoadedStack::to_json).collect()
    }

    /// Returns whether the cluster may run after `apply` has failed. A stack's keys get their policies last, and are
    /// unusable until then.
    pub fn can_be_incomplete(&self) -> bool {
        self.catalog().is_none()
    }
}

#[cfg(test)]
mod tests;
