//! The implementations of the subcommands, except those that start nodes or an endpoint, which are in `serve`.

pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod env;
pub(crate) mod failover;
pub(crate) mod fault;
pub(crate) mod health;
pub(crate) mod hsm;
pub(crate) mod identities;
pub(crate) mod lab;
pub(crate) mod log;
pub(crate) mod maintenance;
pub(crate) mod policy;
pub(crate) mod reduce;
pub(crate) mod status;
pub(crate) mod test_control;
pub(crate) mod xks;
