//! The procedures that recover a Region after quorum loss, the loss of log entries, or a false divergence marker.

pub mod divergence_marker;
pub mod force_quorum;
pub mod reconcile;
