//! Sends and serves the RPCs between the nodes of a group, over the connections of `keyrum-peers`.

pub(crate) mod accept;
pub(crate) mod description;
pub(crate) mod fuzzing;
pub(crate) mod handler;
pub(crate) mod pacer;
pub(crate) mod peer_directory;
pub(crate) mod query;
pub(crate) mod raft_client;
