//! Reads and installs the *initial contents* of a cluster: the identities and seed files of its deployment.
//!
//! Every run mode provisions its nodes through [`InitialContents`], whether they are real or simulated. It reads the
//! files before any node starts, and installs them through the trait [`Provision`] at startup and after each reset. A
//! *seed file* describes keys, and a *deployment* is the user's description of a cluster, which names these files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Mutex;

use keyrum_control::Failure;
use keyrum_control::failover::{DetachedPolicy, Gap, GapKind};
use keyrum_control::provision::Provision;
use keyrum_control::region_client::RegionClient;
use keyrum_node::deployment::{DEPLOYMENT, Deployment};
use keyrum_node::digests::Digests;
use keyrum_node::switch::Switch;
use keyrum_operator::identities::IdentitiesFile;
use keyrum_runtime::{BoxFuture, lock};
use keyrum_service::baseline::UpdateScope;
use keyrum_service::successors::is_successor_id;
use keyrum_service::{LockoutCheck, Service};
use keyrum_terminal::output;
use keyrum_types::Region;

use crate::first_use::FirstUsePolicy;
use crate::{OrganizationUse, SeedDefaults, SeedFile, SeedFileError, install};

/// The flags that decide how `keyrum dev` and `keyrum cluster up` treat their seed files.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct SeedOptions {
    /// Warn about a seed file that is invalid or cannot be applied, and start anyway
    #[arg(long, help_heading = DEPLOYMENT)]
    pub ignore_invalid_seed: bool,
    /// Make existing keys, aliases and identities match the seed files, which also undoes changes made through the API.
    /// By default, a start applies only what has changed in the seed files and the identities file. With =false, it only
    /// creates what is new. A key that was removed from its file is disabled, and never deleted. The flag also deletes a
    /// removed user or role that is the last one who can manage a key
    #[arg(long, switch(), help_heading = DEPLOYMENT)]
    pub update_stacks: Option<bool>,
    /// Load the organization of the Terraform states in --seed-file, and enforce its service control policies and
    /// resource control policies. This is the default
    #[arg(long, switch(), help_heading = DEPLOYMENT)]
    pub load_organization: Option<bool>,
    /// Whether the cluster exists only for a failover check.
    #[arg(skip)]
    pub is_for_failover_check: bool,
}

impl SeedOptions {
    fn scope(&self) -> UpdateScope {
        match self.update_stacks {
            None => UpdateScope::Edits,
            Some(true) => UpdateScope::Everything,
            Some(false) => UpdateScope::Nothing,
        }
    }

    /// Returns what becomes of the organization of Terraform states. A failover check has no switch to resolve a
    /// conflict with the identity file's organization, so it then reports the states' policies as gaps.
    fn organization_use(&self, is_declared: bool) -> OrganizationUse {
        let is_loaded = if self.is_for_failover_check { !is_declared } else { self.load_organization.unwrap_or(true) };
        if is_loaded { OrganizationUse::Load } else { OrganizationUse::Ignore }
    }
}

/// Where the summary of an installation is printed.
#[derive(Debug, Clone, Copy)]
pub enum SummaryOutput {
    /// Standard output.
    Stdout,
    /// Standard error, because standard output belongs to a command or a result.
    Stderr,
    /// Nowhere.
    Discard,
}

/// The identities and keys that are created at startup, and again after each reset.
pub struct InitialContents {
    identities: Option<IdentitiesFile>,
    seeds: Option<SeedFile>,
    options: SeedOptions,
    /// Why the last installation has not applied the files. The cluster itself records the resources that are in doubt.
    unapplied: Mutex<BTreeSet<&'static str>>,
    /// Whether seeded replicas must have left the Creating state. That is the default.
    pub waits_for_replicas: bool,
    /// The default is standard output.
    pub summary: SummaryOutput,
}

impl InitialContents {
    /// Reads and checks a deployment's files, and prints their warnings. The seeds' default Region is `region`. They
    /// may also name the deployment's Regions, and those that `policy` admits.
    pub fn read(
        deployment: &Deployment,
        region: &Region,
        policy: &FirstUsePolicy,
        options: SeedOptions,
    ) -> Result<Self, Failure> {
        let identities = deployment.identities.as_deref().map(IdentitiesFile::read).transpose()?;
        let declares_organization = identities.as_ref().is_some_and(IdentitiesFile::has_organization);
        let defaults = SeedDefaults {
            region,
            regions: &deployment.regions,
            policy,
            account: deployment.account(),
            parameters: &deployment.seed_parameters,
            organization: options.organization_use(declares_organization),
        };
        let sources = &deployment.seed_files;
        if sources.is_empty() && !deployment.seed_parameters.is_empty() {
            warn("the seed parameters have no effect, because there is no seed file");
        }
        let seeds = if sources.is_empty() {
            None
        } else {
            let read = SeedFile::read_all(sources, &defaults).map(Some);
            let valid = read.or_else(|error| ignore_error(error, options.ignore_invalid_seed))?;
            valid.or_else(|| Some(SeedFile::ignored(sources, &defaults)))
        };

        let is_declared = |arn: &str| identities.as_ref().is_some_and(|file| file.declares(arn));
        for warning in seeds.iter().flat_map(|seeds| seeds.warnings(is_declared)) {
            warn(&warning);
        }
        // The failover check gives such a policy to its holder, but a running cluster cannot.
        if !options.is_for_failover_check
            && let Some(seeds) = &seeds
        {
            for DetachedPolicy { holder, name, .. } in seeds.description.detached_denies() {
                if identities.as_ref().is_some_and(|file| file.declares_name_of(holder)) {
                    return Err(format!(
                        "a seed file gives the policy {name} to {holder}, which only the identities file defines, so \
                         its Deny would be lost; define that role or user in a seed file instead"
                    )
                    .into());
                }
                warn(&format!("the Deny in the policy {name} does not apply, because no seed file defines {holder}"));
            }
        }

        if let Some(organization) = seeds.as_ref().and_then(|seeds| seeds.description.organization.as_ref()) {
            if declares_organization {
                return Err("both the identities file and a Terraform state have an organization, but a cluster can \
                            have only one; remove the file's, or start with --load-organization=false"
                    .into());
            }
            organization.warnings().iter().for_each(|warning| warn(warning));
        }

        let unapplied = Mutex::default();
        Ok(Self { identities, seeds, options, unapplied, waits_for_replicas: true, summary: SummaryOutput::Stdout })
    }

    /// Reads like [`read`](Self::read), with the deployment's first Region as the default. The seeds may name any AWS
    /// Region, so the caller must either start their [`regions`](Self::regions) or [check](Self::require_regions) them.
    pub fn read_for_any_region(
        deployment: &Deployment,
        data: Option<PathBuf>,
        options: SeedOptions,
    ) -> Result<Self, Failure> {
        let policy = FirstUsePolicy { is_enabled: true, configured_region: None, data, nodes: 1 };
        Self::read(deployment, &deployment.regions[0], &policy, options)
    }

    /// Leaves RSA keys without usable material. This is only for a cluster that serves no client.
    pub fn skip_rsa_generation(&mut self) {
        let keys = self.seeds.iter_mut().flat_map(|seeds| &mut seeds.description.keys);
        keys.for_each(|key| key.seed.skip_rsa_generation());
    }

    /// Returns the contents of the seed files, if there are any.
    pub fn seeds(&self) -> Option<&SeedFile> {
        self.seeds.as_ref()
    }

    /// Returns the digests of all files that were read, including those that other files name.
    pub fn digests(&self) -> Digests {
        let of_seeds = self.seeds.iter().flat_map(|seeds| seeds.description.catalog.digests.clone());
        of_seeds.chain(self.identities.iter().flat_map(|file| file.digests.clone())).collect()
    }

    /// Returns the Regions that the seeds need. A Region may be repeated.
    pub fn regions(&self) -> impl Iterator<Item = &Region> {
        self.seeds.iter().flat_map(SeedFile::regions)
    }

    /// Fails, with `remedy` as the next step, if the seeds need a Region that is not `available`.
    pub fn require_regions(&self, available: &[Region], remedy: &str) -> Result<(), Failure> {
        let Some(missing) = self.regions().find(|region| !available.contains(region)) else {
            return Ok(());
        };
        let available = Vec::from_iter(available.iter().map(Region::as_str)).join(", ");
        Err(format!("the seed files have a key in {missing}, but the cluster has only {available}; {remedy}").into())
    }

    /// Fails if a key could not be managed without what the stacks have lost. Returns the check for the identity file.
    async fn check_removals(&self, services: &[Service]) -> Result<LockoutCheck, Failure> {
        Ok(match (&self.seeds, self.options.scope()) {
            (_, UpdateScope::Everything) => LockoutCheck::Off,
            (Some(seeds), UpdateScope::Edits) => {
                let is_declared = |arn: &str| self.identities.as_ref().is_some_and(|file| file.declares_name_of(arn));
                LockoutCheck::With(
                    install::check_removals(&seeds.description, &by_region(services), is_declared).await?,
                )
            }
            _ => LockoutCheck::default(),
        })
    }

    /// Creates the contents of the seed files through one node of each Region, and prints the summary. Returns whether
    /// differences are left.
    async fn install_seeds(&self, seeds: &SeedFile, services: &[Service]) -> Result<bool, Failure> {
        let nodes = by_region(services);
        self.check(&Vec::from_iter(nodes.keys().cloned()))?;

        let options = install::Options {
            wait: self.waits_for_replicas,
            scope: self.options.scope(),
            has_declared_organization: self.identities.as_ref().is_some_and(IdentitiesFile::has_organization),
        };
        let applied = seeds.apply(&nodes, options).await;
        let is_ignored = self.options.ignore_invalid_seed && seeds.can_be_incomplete();
        if applied.is_err() {
            lock(&self.unapplied)
                .insert("The seed files could not be applied, and --ignore-invalid-seed has ignored that");
        }
        let (summary, leaves_differences) = applied.or_else(|error| ignore_error(error, is_ignored))?;
        self.print(&summary);
        Ok(leaves_differences)
    }

    fn print(&self, summary: &str) {
        match self.summary {
            SummaryOutput::Stdout => output::print_best_effort(summary),
            SummaryOutput::Stderr => output::print_stderr(summary.trim_end()),
            SummaryOutput::Discard => {}
        }
    }
}

impl Provision for InitialContents {
    fn stacks(&self) -> Vec<serde_json::Value> {
        self.seeds().map_or_default(SeedFile::installed_stacks)
    }

    fn gaps(&self) -> Vec<Gap> {
        let gap = |reason: &&str| Gap::new(Gap::UNAPPLIED_EDITS, GapKind::KeySettings, *reason);
        lock(&self.unapplied).iter().map(gap).collect()
    }

    fn needs_services(&self) -> bool {
        self.seeds.is_some()
    }

    fn check(&self, regions: &[Region]) -> Result<(), Failure> {
        self.require_regions(regions, "remove the key from the seed files, and start again")
    }

    fn install<'a>(&'a self, home: &'a RegionClient, services: &'a [Service]) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            lock(&self.unapplied).clear();
            let applies_edits = self.options.scope() != UpdateScope::Nothing;
            let lockout_check = self.check_removals(services).await?;
            let mut differs = false;
            if let Some(identities) = &self.identities {
                let declared = identities.declare(home, None, applies_edits, lockout_check.clone()).await?;
                self.print(&declared.summary);
                differs = declared.leaves_differences;
                if declared.is_skipped {
                    lock(&self.unapplied)
                        .insert("The identities file was not applied, as the cluster's start has reported");
                }
            }
            if let Some(seeds) = &self.seeds {
                let successors = successor_count(services);
                differs |= self.install_seeds(seeds, services).await?;

                // A trust policy of the identity file may name a role that a stack has just created again.
                if let Some(identities) = &self.identities
                    && successor_count(services) > successors
                {
                    identities.declare(home, None, applies_edits, lockout_check).await?;
                }
            }

            // Any other start applies the edits, so its differences are changes through the API, which the check judges.
            if differs && self.options.scope() == UpdateScope::Nothing {
                lock(&self.unapplied).insert(
                    "The cluster differs from its files, and was started with --update-stacks=false. To apply their edits, \
                     start it without that flag",
                );
            }
            Ok(())
        })
    }
}

/// Returns one node of each Region.
fn by_region(services: &[Service]) -> install::RegionServices<'_> {
    BTreeMap::from_iter(services.iter().map(|node| (node.region().clone(), node)))
}

/// Returns how many roles and users the files have created again, on the node that is furthest ahead.
fn successor_count(services: &[Service]) -> usize {
    let count_on = |node: &Service| {
        let state = node.group().state();
        state.identities().filter(|stored| stored.identity.unique_id().is_some_and(is_successor_id)).count()
    };
    services.iter().map(count_on).max().unwrap_or(0)
}

/// Prints an error as a warning if `is_ignored`, and otherwise returns it.
fn ignore_error<T: Default>(error: SeedFileError, is_ignored: bool) -> Result<T, SeedFileError> {
    if !is_ignored {
        return Err(error);
    }
    warn(&error.as_warning());
    Ok(T::default())
}

/// Prints a warning once, although a sweep reads the same files for each of its cells.
fn warn(warning: &str) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if lock(&PRINTED).insert(warning.to_owned()) {
        output::print_stderr(&format!("keyrum: warning: {warning}"));
    }
}
