//! The benchmarks of multi-Region keys. They measure how fast a change reaches every member of a family (a primary key
//! with its replicas), and how rotating many families at once affects other requests.
//!
//! These benchmarks observe each Region through its leader, because an entry that the leader has applied is committed.

mod clock_advance;
mod helpers;
pub(crate) mod propagation;
pub(crate) mod rotations;

/// The Regions of these benchmarks. Primary keys are created in the first.
const REGIONS: [&str; 3] = ["us-east-1", "eu-west-1", "us-west-2"];
