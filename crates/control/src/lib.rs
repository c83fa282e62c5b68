//! The control plane: it starts and stops nodes, changes membership, injects faults, advances clocks and reports
//! status.
//!
//! Each operation is implemented once. The [`supervisor`] runs the nodes of `keyrum dev` and `keyrum cluster up` on a
//! [`host::NodeHost`]. The command line, the console and the HTTP [`api`] all use a [`controller::Controller`].

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod admin_client;
pub mod api;
pub mod api_client;
pub mod clock;
pub mod command_lock;
pub mod controller;
pub mod date_time;
pub mod diagnosis;
pub mod discovery;
mod error;
pub mod explain;
pub mod failover;
pub mod fault_tolerance;
pub mod faults;
pub mod history;
pub mod host;
pub mod http;
pub mod logical_ids;
pub mod membership;
mod process_state;
pub mod propagation;
pub mod provision;
pub mod recovery;
pub mod region_client;
mod review;
pub mod role_session;
pub mod signals;
pub mod status;
pub mod supervisor;
pub mod test_protocol;

pub use error::ControlError;

/// An error that a command only prints. Its message names the cause, and the step that the user should take next.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The CSS colours of all pages that Keyrum shows in a browser, for the light and the dark theme.
pub const COLOURS: &str = include_str!("colours.css");
