//! The lab: scenarios, workloads, checkers and reports.
//!
//! A [`scenario`] describes a run, and its [`workload`]s are what clients do. `keyrum-runner` executes it on processes,
//! and `keyrum-sim` simulates it. Both produce an [`experiment`], which [`history_checks`] checks and [`report`] draws.
//! [`state_checks`] are the invariants on the nodes' own state, one per file.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod catalog;
pub mod checksum;
pub mod comparison;
pub mod history_checks;
pub mod left_behind;
pub mod measure;
pub mod mechanisms;
pub mod names;
mod node_choice;
pub mod outputs;
pub mod reference_model;
pub mod report;
pub mod same_work;
pub mod scenario;
pub mod script;
pub mod seeded_rng;
pub mod state_checks;
pub mod summary;
pub mod swarm;
pub mod sweep;
pub mod workload;
mod wrapping;

// The experiment is part of the lab's interface.
pub use keyrum_checkers::{animation, conclusion, experiment, formatting, space_time};
