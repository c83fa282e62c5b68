//! The state that a node's proposals share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use keyrum_peers::CallError;
use keyrum_runtime::lock;
use keyrum_state::RequestId;
use keyrum_types::UnixMillis;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::group::node_identity::RequestIdGenerator;

/// Issues a node's request IDs, counts its writes in flight, and knows whether it may write.
pub(crate) struct Proposer {
    request_ids: RequestIdGenerator,
    /// How many proposals are waiting for their outcome.
    pending: AtomicU64,
    /// How many of the proposals and deliveries that this node has sent to other nodes have had no response, and so may
    /// still reach a log. Those that were abandoned count forever.
    unresolved_writes: AtomicU64,
    /// When a held proposal last triggered a heartbeat.
    renewed_at: std::sync::Mutex<Option<Instant>>,
    confirmed_clock: Mutex<UnixMillis>,
    /// Whether a sole voter distrusts a jump of its clock. See the `clock_guard` module.
    guards_clock: AtomicBool,
    /// Why writes are suspended, if they are: the nodes' states differ, and no majority agrees on one.
    suspension: ArcSwapOption<String>,
}

impl Proposer {
    pub(crate) fn new(request_ids: RequestIdGenerator) -> Self {
        Self {
            request_ids,
            pending: AtomicU64::new(0),
            unresolved_writes: AtomicU64::new(0),
            renewed_at: std::sync::Mutex::default(),
            confirmed_clock: Mutex::default(),
            guards_clock: AtomicBool::new(false),
            suspension: ArcSwapOption::empty(),
        }
    }

    /// Returns a request ID that this node has never used, given its newest start number that the log contains.
    pub(crate) fn next_request(&self, newest_start_number: u64) -> RequestId {
        self.request_ids.generate(newest_start_number)
    }

    /// Counts a proposal as pending until the returned guard is dropped.
    pub(crate) fn begin(&self) -> PendingProposal<'_> {
        self.pending.fetch_add(1, Ordering::Relaxed);
        PendingProposal(&self.pending)
    }

    pub(crate) fn pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// Counts writes as unresolved. Call this before sending them to another node.
    pub(crate) fn record_sent(&self, writes: u64) {
        self.unresolved_writes.fetch_add(writes, Ordering::SeqCst);
    }

    /// Counts sent writes as resolved, unless their call got no response.
    pub(crate) fn record_result<T>(&self, writes: u64, result: &Result<T, CallError>) {
        if !matches!(result, Err(CallError::NoResponse { .. })) {
            let unresolved = self.unresolved_writes.fetch_sub(writes, Ordering::SeqCst);
            assert!(unresolved >= writes, "{writes} writes were resolved, but only {unresolved} had been sent");
        }
    }

    pub(crate) fn has_unresolved_writes(&self) -> bool {
        self.unresolved_writes.load(Ordering::SeqCst) > 0
    }

    /// Returns true at most once per `interval`, so that all held proposals share one heartbeat.
    pub(crate) fn claim_renewal(&self, interval: Duration) -> bool {
        let mut renewed_at = lock(&self.renewed_at);
        let is_due = renewed_at.is_none_or(|at| at.elapsed() >= interval);
        if is_due {
            *renewed_at = Some(Instant::now());
        }
        is_due
    }

    /// Locks the latest time that the clocks of a majority confirmed. Hold the lock while querying those clocks.
    pub(crate) async fn confirmed_clock(&self) -> MutexGuard<'_, UnixMillis> {
        self.confirmed_clock.lock().await
    }

    pub(crate) fn guard_clock(&self) {
        self.guards_clock.store(true, Ordering::Relaxed);
    }

    pub(crate) fn guards_clock(&self) -> bool {
        self.guards_clock.load(Ordering::Relaxed)
    }

    pub(crate) fn suspend_writes(&self, reason: String) {
        self.suspension.store(Some(Arc::new(reason)));
    }

    /// Allows writes, and returns whether they were suspended.
    pub(crate) fn resume_writes(&self) -> bool {
        self.suspension.swap(None).is_some()
    }

    /// Returns why writes are suspended, if they are.
    pub(crate) fn suspension(&self) -> Option<String> {
        self.suspension.load().as_deref().cloned()
    }
}

/// Counts a proposal as pending until it is dropped.
pub(crate) struct PendingProposal<'c>(&'c AtomicU64);

impl Drop for PendingProposal<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
