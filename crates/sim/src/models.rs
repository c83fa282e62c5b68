//! Compares the store and the RPC layer with reference models, in a scenario with `conformance = true`.
//!
//! A cluster uses a small part of what these components promise: it rarely restarts after a truncation, and it survives
//! most wrong responses by retrying. On its own, a component goes through hundreds of such cases in the CPU time of one
//! simulated second.

mod rpc;
mod store;

use keyrum_lab::reference_model::CHECK;
use keyrum_lab::state_checks::Finding;

/// Runs both comparisons, and returns the first finding.
pub(crate) fn compare_components(seed: u64) -> Result<(), Finding> {
    store::compare(seed).map_err(|problem| Finding::new(CHECK, format_args!("a store on its own: {problem}")))?;
    rpc::compare(seed).map_err(|problem| Finding::new(CHECK, format_args!("the RPC layer on its own: {problem}")))
}
