//! The world a node lives in: clocks, chance, sockets, tasks and their turns, blocking work, and how long a
//! caller waits.
//!
//! Each of these enters through one seam, which `clippy.toml` names where another way is taken. Production passes
//! [`World::real`]; the simulation passes a network, a clock and entropy that a seed fixes.

mod blocking;
pub mod chance;
pub mod descriptors;
mod kept;
mod limit;
mod lock;
mod network;
mod polling;
mod priority;
mod spans;
mod task_group;
mod tasks;
mod turns;
mod world;

pub use blocking::{Blocking, Slowness};
pub use kept::Kept;
pub use limit::{answer_by, apart_from_limit, give_up_at};
pub use lock::lock;
pub use network::{BoxStream, Listener, Network, Stream, network_from, reset_on_drop};
pub use polling::FileStamps;
pub use spans::{Span, send_spans, span_time};
pub use task_group::TaskGroup;
pub use tasks::{BegunHere, BoxFuture, Tasks, background_threads, serving_threads, spawn};
pub use world::World;
