//! The names of a run's Regions and accounts.

use std::fmt;

use keyrum_types::{REGION_NAME_CHARS_MAX, Region};

pub use keyrum_node::deployment::default_account;

/// The names of the Regions of a scenario that specifies only their number.
pub const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "us-west-2"];

/// Returns [`REGIONS`] as Regions.
pub fn default_regions() -> Vec<Region> {
    REGIONS.into_iter().filter_map(Region::from_aws_name).collect()
}

/// Fails if the Regions are in several AWS partitions, between which neither keys nor ARNs can pass.
pub fn require_one_partition(regions: &[Region]) -> Result<(), String> {
    match regions.iter().find(|region| region.partition() != regions[0].partition()) {
        Some(other) => Err(format!(
            "the workload needs Regions of one AWS partition, unlike {} and {other}; choose others with --regions, or use a script",
            regions[0]
        )),
        None => Ok(()),
    }
}

/// A Region's name. Unlike a [`Region`], it is `Copy`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RegionName {
    bytes: [u8; REGION_NAME_CHARS_MAX],
    length: usize,
}

impl RegionName {
    /// Copies the name of a valid Region.
    pub fn new(name: &str) -> Self {
        let mut bytes = [0; REGION_NAME_CHARS_MAX];
        bytes[..name.len()].copy_from_slice(name.as_bytes());
        Self { bytes, length: name.len() }
    }

    /// Returns the name.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.bytes[..self.length]).expect("the bytes are those of a whole string")
    }

    /// Returns the Region of this name.
    pub fn to_region(self) -> Region {
        self.as_str().parse().expect("the name is that of a valid Region")
    }
}

impl fmt::Display for RegionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for RegionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// Returns the ARN of an account's IAM resource, such as `root`.
pub(crate) fn iam_arn(partition: &str, account: impl fmt::Display, resource: &str) -> String {
    format!("arn:{partition}:iam::{account}:{resource}")
}
