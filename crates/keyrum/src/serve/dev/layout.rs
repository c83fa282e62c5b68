//! Decides the Regions, nodes, account and seed keys of `keyrum dev` from its flags, variables and data directory.
//!
//! *Seed keys* are the keys that a seed file describes. For compatibility with the emulator local-kms, Keyrum can also
//! read that emulator's environment variables, and serve one account and Region on a separate *local-kms port*.

use keyrum_emulator::first_use::FirstUsePolicy;
use keyrum_emulator::local_kms_env;
use keyrum_emulator::seed::{SeedDefaults, SeedFile, SeedFileError};
use keyrum_endpoint::RequestScope;
use keyrum_node::data::{DataDir, RegionRecord};
use keyrum_node::output;
use keyrum_types::{AccountId, NodeId, Region};

use crate::{Failure, cli};

/// The Regions that a new cluster starts with.
const DEFAULT_REGIONS: [&str; 2] = ["us-east-1", "eu-west-1"];

const DEFAULT_NODES: u64 = 3;

const DEFAULT_ACCOUNT: &str = "000000000000";

/// The Regions, nodes and seed keys that the cluster starts with.
pub(super) struct Layout {
    pub(super) regions: Vec<(Region, Vec<NodeId>)>,
    /// The rules for starting other Regions on first use.
    pub(super) policy: FirstUsePolicy,
    pub(super) account: AccountId,
    pub(super) seeds: Option<SeedFile>,
    /// The local-kms port, and the account and Region that it serves.
    pub(super) local_kms: Option<(u16, RequestScope)>,
    /// Whether the data directory holds a cluster that has run before.
    pub(super) has_data: bool,
}

impl Layout {
    /// Combines the flags, the variables of local-kms, the existing data directory and the seed file. Prints any
    /// warnings.
    pub(super) fn resolve(args: &cli::Dev) -> Result<Self, Failure> {
        // Ignore a local-kms port that is already one of the endpoint's ports.
        let local_kms_port = args.local_kms_port.filter(|local_kms_port| {
            *local_kms_port == 0 || !args.ports().contains(local_kms_port)
        });
        let settings = read_settings(args, local_kms_port.is_some());
        let data_dir = if args.is_ephemeral() {
            None
        } else {
            DataDir::read(&args.data()).ok()
        };
        let recorded = data_dir
            .as_ref()
            .map_or(&[][..], |data_dir| &data_dir.record().regions);
        let mut region_names = initial_regions(&settings, recorded);
        // Without --nodes, a new Region gets as many nodes as the first Region was bootstrapped with.
        let first_region_nodes = recorded
            .first()
            .map(|first| first.initial_members.len() as u64);
        let policy = FirstUsePolicy {
            is_enabled: settings.regions.is_empty(),
            data: (!args.is_ephemeral()).then(|| args.data()),
            configured_region: settings
                .port_scope
                .as_ref()
                .map(|scope| scope.region.clone()),
            nodes: args.nodes.or(first_region_nodes).unwrap_or(DEFAULT_NODES),
        };
        let account = settings
            .account
            .map_or_else(|| DEFAULT_ACCOUNT.parse(), Ok)?;
        if data_dir.is_some() && args.account.is_none() && settings.account.is_some() {
            output::print_stderr(&format!(
                "keyrum: the default account is {account}, as KMS_ACCOUNT_ID says; use --account to reach keys in another one"
            ));
        }
        // Read the seed file, and add the Regions that it names.
        let seeds = read_seeds(args, &settings, &region_names, &policy, account)?;
        for warning in settings
            .warnings
            .into_iter()
            .chain(seeds.iter().flat_map(SeedFile::warnings))
        {
            output::print_stderr(&format!("keyrum: warning: {warning}"));
        }
        add_missing(
            &mut region_names,
            seeds.iter().flat_map(SeedFile::regions).cloned(),
        );
        // Without --nodes, an existing Region keeps the nodes that it was bootstrapped with.
        let with_nodes = |name: Region| {
            let nodes = match (
                args.nodes,
                recorded.iter().find(|recorded| recorded.name == name),
            ) {
                (None, Some(recorded)) => recorded.initial_members.clone(),
                _ => (1..=policy.nodes).collect(),
            };
            (name, nodes)
        };
        Ok(Self {
            regions: region_names.into_iter().map(with_nodes).collect(),
            policy,
            account,
            seeds,
            local_kms: local_kms_port.zip(settings.port_scope),
            has_data: data_dir.is_some_and(|data_dir| data_dir.record().has_started()),
        })
    }
}

/// Combines the flags with the variables of local-kms.
fn read_settings(args: &cli::Dev, has_local_kms_port: bool) -> local_kms_env::Settings {
    let flag_settings = local_kms_env::Settings {
        regions: args.regions.clone(),
        default_region: args.default_region.clone(),
        account: args.account,
        seed: args.seed_file.clone(),
        ..local_kms_env::Settings::default()
    };
    flag_settings.with_variables(has_local_kms_port, &|name| std::env::var(name).ok())
}

/// Returns the Regions from the settings, or else from the existing data directory, or else the default Regions. The
/// seed file may add more.
fn initial_regions(settings: &local_kms_env::Settings, recorded: &[RegionRecord]) -> Vec<Region> {
    let mut region_names = settings.regions.clone();
    if region_names.is_empty() {
        region_names.extend(recorded.iter().map(|region| region.name.clone()));
    }
    if region_names.is_empty() {
        let defaults = DEFAULT_REGIONS
            .into_iter()
            .filter_map(Region::from_aws_name);
        add_missing(
            &mut region_names,
            settings.default_region.clone().into_iter().chain(defaults),
        );
    }
    region_names
}

/// Reads the seed file, if there is one.
fn read_seeds(
    args: &cli::Dev,
    settings: &local_kms_env::Settings,
    region_names: &[Region],
    policy: &FirstUsePolicy,
    account: AccountId,
) -> Result<Option<SeedFile>, SeedFileError> {
    let seed_context = SeedDefaults {
        region: settings.seed_region.as_ref().unwrap_or(&region_names[0]),
        regions: region_names,
        policy,
        account: settings.seed_account.unwrap_or(account),
        parameters: &args.seed_parameter,
    };
    settings
        .seed
        .as_ref()
        .map(|file| SeedFile::read(file, &seed_context))
        .transpose()
        .or_else(|error| ignore_seed_error(error, args.ignore_invalid_seed))
}

/// Prints an error as a warning if `is_ignored`, and otherwise returns it.
pub(super) fn ignore_seed_error<T: Default>(
    error: SeedFileError,
    is_ignored: bool,
) -> Result<T, SeedFileError> {
    if !is_ignored {
        return Err(error);
    }
    output::print_stderr(&format!("keyrum: warning: {}", error.as_warning()));
    Ok(T::default())
}

/// Appends the Regions that are not in the list yet.
fn add_missing(names: &mut Vec<Region>, more: impl Iterator<Item = Region>) {
    for name in more {
        if !names.contains(&name) {
            names.push(name);
        }
    }
}
