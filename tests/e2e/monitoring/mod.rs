//! End-to-end tests of monitoring: Prometheus metrics, traces, readiness, and status output in a terminal.

mod bind_warning;
mod fault_tolerance;
pub(crate) mod metrics;
mod readiness;
mod status_watch;
mod traces;
