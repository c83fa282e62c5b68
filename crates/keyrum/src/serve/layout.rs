//! Decides the Regions, nodes, account and seed keys of a cluster without a topology file, from its flags, variables and
//! data directory.
//!
//! *Seed keys* are the keys that a seed file describes. For compatibility with the emulator local-kms, `keyrum dev` can also
//! read that emulator's environment variables, and serve one account and Region on a separate *local-kms port*.

use std::path::PathBuf;

use keyrum_endpoint::RequestScope;
use keyrum_node::data::{DataDir, ManifestRegion};
use keyrum_node::deployment::{Deployment, SeedSource, default_account};
use keyrum_provision::contents::{InitialContents, SeedOptions};
use keyrum_provision::first_use::FirstUsePolicy;
use keyrum_terminal::output;
use keyrum_types::{AccountId, NodeId, Region};

use super::dev::local_kms_env;
use crate::{Failure, cli};

/// The Regions that a new cluster starts with.
const DEFAULT_REGIONS: [&str; 2] = ["us-east-1", "eu-west-1"];

const DEFAULT_NODES: u64 = 3;

/// The Regions, nodes and seed keys that the cluster starts with.
pub(super) struct Layout {
    pub(super) regions: Vec<(Region, Vec<NodeId>)>,
    /// The rules for starting other Regions on first use.
    pub(super) policy: FirstUsePolicy,
    pub(super) account: AccountId,
    pub(super) contents: InitialContents,
    /// The files from which `contents` was read.
    pub(super) inputs: Vec<PathBuf>,
    /// The local-kms port, and the account and Region that it serves.
    pub(super) local_kms: Option<(u16, RequestScope)>,
    /// Whether the data directory holds a cluster that has run before.
    pub(super) has_data: bool,
}

/// The flags that `keyrum dev` and `keyrum cluster up` have in common.
pub(super) struct LayoutFlags<'a> {
    pub(super) deployment: &'a Deployment,
    pub(super) seed_options: SeedOptions,
    pub(super) nodes: Option<u64>,
    /// The data directory, unless it is temporary.
    pub(super) data: Option<PathBuf>,
}

impl Layout {
    /// Combines the flags, the variables of local-kms, the existing data directory and the seed file. Prints any
    /// warnings.
    pub(super) fn for_dev(args: &cli::Dev) -> Result<Self, Failure> {
        // Ignore a local-kms port that is already one of the endpoint's ports.
        let local_kms_port =
            args.local_kms_port.filter(|local_kms_port| *local_kms_port == 0 || !args.ports().contains(local_kms_port));
        let settings =
            local_kms_env::Settings { default_region: args.default_region.clone(), ..flag_settings(&args.deployment) };
        let settings = settings.with_variables(local_kms_port.is_some(), &|name| std::env::var(name).ok());
        for warning in &settings.warnings {
            output::print_stderr(&format!("keyrum: warning: {warning}"));
        }
        let flags = LayoutFlags {
            deployment: &args.deployment,
            seed_options: args.seed_options.clone(),
            nodes: args.nodes,
            data: (!args.is_ephemeral()).then(|| args.data()),
        };
        let mut layout = Self::resolve(&flags, &settings)?;
        layout.local_kms = local_kms_port.zip(settings.port_scope);
        Ok(layout)
    }

    /// Returns the layout that `keyrum dev` has without the variables of local-kms.
    pub(super) fn from_flags(flags: &LayoutFlags<'_>) -> Result<Self, Failure> {
        Self::resolve(flags, &flag_settings(flags.deployment))
    }

    fn resolve(args: &LayoutFlags<'_>, settings: &local_kms_env::Settings) -> Result<Self, Failure> {
        let data_dir = args.data.as_ref().and_then(|data| DataDir::read(data).ok());
        let recorded = data_dir.as_ref().map_or(&[][..], |data_dir| &data_dir.manifest().regions);
        let mut region_names = initial_regions(settings, recorded);
        // Without --nodes, a new Region gets as many nodes as the first Region was bootstrapped with.
        let first_region_nodes = recorded.first().map(|first| first.initial_members.len() as u64);
        let policy = FirstUsePolicy {
            is_enabled: settings.regions.is_empty(),
            data: args.data.clone(),
            configured_region: settings.port_scope.as_ref().map(|scope| scope.region.clone()),
            nodes: args.nodes.or(first_region_nodes).unwrap_or(DEFAULT_NODES),
        };

        if let Some(account) = settings.account
            && data_dir.is_some()
            && args.deployment.account.is_none()
        {
            output::print_stderr(&format!(
                "keyrum: the default account is {account}, as KMS_ACCOUNT_ID says; use --account to reach keys in another one"
            ));
        }

        // Read the seed files, and add the Regions that they name.
        let mut deployment = Deployment {
            regions: region_names.clone(),
            account: settings.seed_account.or(settings.account),
            ..args.deployment.clone()
        };
        if deployment.seed_files.is_empty() {
            deployment.seed_files.extend(settings.seed.clone().map(SeedSource::from));
        }
        let seed_region = settings.seed_region.as_ref().unwrap_or(&region_names[0]);
        let contents = InitialContents::read(&deployment, seed_region, &policy, args.seed_options.clone())?;
        add_missing(&mut region_names, contents.regions().cloned());
        // A caller with made-up credentials should find the keys of a state, an export or a CDK app.
        let account = settings.account.or_else(|| contents.seeds()?.deployed_account()).unwrap_or_else(default_account);

        // Without --nodes, an existing Region keeps the nodes that it was bootstrapped with.
        let with_nodes = |name: Region| {
            let nodes = match (args.nodes, recorded.iter().find(|recorded| recorded.name == name)) {
                (None, Some(recorded)) => recorded.initial_members.clone(),
                _ => (1..=policy.nodes).collect(),
            };
            (name, nodes)
        };
        Ok(Self {
            regions: region_names.into_iter().map(with_nodes).collect(),
            policy,
            account,
            contents,
            inputs: input_files(&deployment),
            local_kms: None,
            has_data: data_dir.is_some_and(|data_dir| data_dir.manifest().has_started()),
        })
    }
}

/// Returns the seed files and the identity file of a deployment.
pub(super) fn input_files(deployment: &Deployment) -> Vec<PathBuf> {
    let seed_files = deployment.seed_files.iter().map(|source| source.path.clone());
    seed_files.chain(deployment.identities.clone()).collect()
}

/// Returns the settings that the flags give. The first seed file decides whether the variables of local-kms apply.
fn flag_settings(deployment: &Deployment) -> local_kms_env::Settings {
    local_kms_env::Settings {
        regions: deployment.regions.clone(),
        account: deployment.account,
        seed: deployment.seed_files.first().map(|source| source.path.clone()),
        ..local_kms_env::Settings::default()
    }
}

/// Returns the Regions from the settings, or else from the existing data directory, or else the default Regions. The
/// seed file may add more.
fn initial_regions(settings: &local_kms_env::Settings, recorded: &[ManifestRegion]) -> Vec<Region> {
    let mut region_names = settings.regions.clone();
    if region_names.is_empty() {
        region_names.extend(recorded.iter().map(|region| region.name.clone()));
    }
    if region_names.is_empty() {
        let defaults = DEFAULT_REGIONS.into_iter().filter_map(Region::from_aws_name);
        add_missing(&mut region_names, settings.default_region.clone().into_iter().chain(defaults));
    }
    region_names
}

/// Appends the Regions that are not in the list yet.
pub(crate) fn add_missing(names: &mut Vec<Region>, more: impl Iterator<Item = Region>) {
    for name in more {
        if !names.contains(&name) {
            names.push(name);
        }
    }
}
