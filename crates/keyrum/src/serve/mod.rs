//! The long-running commands that start nodes or an endpoint, and the startup code that they share.

mod banner;
pub(crate) mod cluster_up;
mod console;
mod data_dir;
pub(crate) mod dev;
pub(crate) mod endpoint;
pub(crate) mod layout;
pub(crate) mod listen;
pub(crate) mod node;
