//! Injects, lists and clears faults on a running cluster.
//!
//! Network and disk faults live in the nodes, API faults in the endpoint, and key store faults in the data directory.
//! The supervisor kills and pauses nodes. All parts of one fault share one number.

mod describe;
mod error;
mod inject;
mod injector;
mod plan;
mod report;
mod request;
mod stores;

pub use error::FaultError;
pub use inject::{Injected, inject};
pub use injector::{FaultInjector, FaultsByNode};
pub use plan::node_faults;
pub use report::{ActiveFault, FaultReport, NodeFaults, effect_count, heal, list};
pub use request::{FaultRequest, FaultSpec, OutageMode};
pub use stores::{MockStore, MockStores, StoreFault};
