//! Backup and recovery across Regions: reading a consistent cut, detecting differences between Regions, and repairing
//! them.

pub mod backup;
mod blocked_channels;
pub mod consistency;
pub mod reconcile;
