//! Checks of invariants on the nodes' internal state, with one module per check.
//!
//! Each check receives observations of the nodes, such as their votes, logs or state digests, and returns a [`Finding`]
//! for each violation. The `history_checks` module checks the other side: the requests and responses that clients
//! recorded.

pub mod ballots;
pub mod channels;
pub mod delivery;
pub mod due_work;
pub mod elections;
pub mod identity_order;
pub mod readiness;
pub mod recovery;

pub mod exercised;
pub mod families;
pub mod healed;
pub mod integrity;
pub mod log_bytes;
pub mod log_size;
pub mod one_history;

pub mod never_twice;
pub mod no_self_stop;

pub mod deletion_waits;
pub mod digests;
pub mod progress;
pub mod rotations;
pub mod served;

pub use keyrum_checkers::Finding;
