//! Injects, lists and clears faults on a running cluster.
//!
//! The component that stores and applies a fault is its *holder*:
//!
//! - A node holds network and disk faults in its memory, so they disappear when the node stops.
//! - The endpoint holds API faults, such as injected errors.
//! - The mock key stores hold their faults as files in the data directory.
//!
//! The supervisor kills and pauses nodes.
//!
//! A node fault that names only Regions, or the whole cluster, is also stored as a *rule* in the data directory. Nodes
//! that start later inject it themselves; see [`keyrum_node::fault_rules`].
//!
//! A fault can have *parts* on several holders, which share one fault number. If any node rejects its part, the fault
//! is rolled back on all nodes. Each holder counts how often the fault took effect, so a count of 0 means that the
//! fault did nothing. The supervisor keeps these counts in its [`ledger`] until the next reset. The timer of a
//! time-limited fault runs in the holder, so the command that injected the fault can exit immediately.

mod describe;
mod error;
pub mod grammar;
mod inject;
mod injector;
mod key_stores;
pub mod ledger;
mod names;
mod no_effect;
mod plan;
mod report;
mod request;
mod unknown_caller;
pub(crate) mod unknown_key;

pub use error::FaultError;
pub use inject::{InjectionResult, inject};
pub use injector::{FaultInjector, FaultsByNode};
pub use key_stores::{MockStore, MockStores, StoreFault};
pub use plan::node_faults;
pub use report::{ActiveFault, FaultReport, FaultSummary, NodeFaults, heal, list};
pub use request::{FaultRequest, FaultSpec, OutageMode};
pub use unknown_caller::check_caller;
