//! A node's interfaces to its environment: clocks, randomness, sockets, tasks, blocking work and request deadlines.
//!
//! Each of these has one dedicated interface, called a *seam*. `clippy.toml` bans the direct calls and names the seam
//! to use instead. Production uses [`World::real`], and the simulator substitutes a network, a clock and entropy that a
//! seed determines.

mod blocking;
mod deadline;
pub mod descriptors;
mod disk_latency;
pub mod files;
mod idle_connections;
pub mod input_file;
pub mod lock;
mod network;
mod polling;
mod priority;
pub mod random;
mod resolver;
mod slow_work;
mod spans;
pub mod stdio;
mod task_group;
mod tasks;
mod tls;
mod world;

pub use blocking::{Blocking, spawn_in_place};
pub use deadline::{deadline_within, excluded_from_deadline, with_request_deadline};
pub use disk_latency::SimulatedDiskLatency;
pub use idle_connections::IdleConnections;
pub use lock::lock;
pub use network::{BoxStream, Listener, Network, Stream, network_with_source_addr, reset_on_drop};
pub use polling::FileStamps;
pub use spans::{Span, enable_spans, span_time};
pub use task_group::TaskGroup;
pub use tasks::{BoxFuture, InlineOrSpawned, Tasks, background_threads, serving_threads, spawn};
pub use tls::{peer_tls_provider, tls_provider};
pub use world::World;
