//! The lab: scenarios, workloads, checkers and reports, and the runner for real processes.
//!
//! A [`scenario`] describes a run, and its [`workload`]s are what clients do. The [`runner`] executes it on processes;
//! `keyrum-sim` simulates it. Both produce an [`experiment`], which [`judge`] checks and [`report`] draws. [`checks`]
//! are the invariants on the nodes' own state, one per file.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod checks;
pub mod conclusion;
pub mod dice;
pub mod experiment;
pub mod exploration;
pub mod judge;
pub mod measure;
pub mod motion;
mod node_choice;
pub mod outputs;
pub mod report;
pub mod rolling;
pub mod runner;
pub mod scenario;
pub mod script;
pub mod sweep;
pub mod wording;
pub mod workload;
