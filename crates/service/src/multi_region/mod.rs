//! Delivers messages between Regions, detects Regions that have diverged, and resumes their channels.

pub(crate) mod courier;
mod divergence;
mod recovery;
pub(crate) mod remote_regions;
