//! Holds the settings of a deployment that decide how its seed files are read.

use keyrum_types::{AccountId, Region};

use crate::first_use::FirstUsePolicy;

/// The default Region and account of a seed file's keys, and the Regions that the file may name.
pub struct SeedDefaults<'a> {
    /// The Region of keys that name none.
    pub region: &'a Region,
    /// The cluster's Regions.
    pub regions: &'a [Region],
    /// The rules for which other Regions the file may name.
    pub policy: &'a FirstUsePolicy,
    /// The account of keys that name none.
    pub account: AccountId,
    /// The names and values of `--seed-parameter`.
    pub parameters: &'a [(String, String)],
    /// What becomes of the organization of Terraform states.
    pub organization: OrganizationUse,
}

/// What becomes of the organization that Terraform states describe.
#[derive(Clone, Copy)]
pub enum OrganizationUse {
    /// It is not loaded, and its policies are gaps.
    Ignore,
    /// It is loaded.
    Load,
}

impl SeedDefaults<'_> {
    /// Resolves a Region, which must be in the cluster, or be allowed to start on first use.
    pub(crate) fn admit(&self, name: &str) -> Result<Region, &'static str> {
        match self.regions.iter().find(|region| region.as_str() == name) {
            Some(region) => Ok(region.clone()),
            None => self.policy.admit(name),
        }
    }
}
