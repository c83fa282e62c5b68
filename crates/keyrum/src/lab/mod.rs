//! `keyrum lab`: experiments.

pub(crate) mod report;
mod shorten;
mod sim;
mod sweep;

pub(crate) use sim::{runs, sim};
