//! Determines whether this node can serve requests now, and if not, why.
//!
//! [`Group::not_ready`] is the one definition behind health endpoints, routing, metrics and `cluster status`. It reads
//! the results of background probes and does no I/O. Those results expire, so a probe that stops running makes the node
//! unready. Readiness is advisory: a node that is not ready still attempts every request it receives.

mod contact;
pub(crate) mod evidence;
mod links;
mod probe;
mod skew;

use std::sync::Arc;
use std::time::Duration;

use keyrum_types::planted::{self, Bug};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::group::{Group, Inner};
pub use probe::{PROBE_TIMEOUT, Probe};

/// The largest tolerated clock skew. A write stamped further ahead needs an extra confirmation round, and at five
/// minutes the node rejects valid signatures.
pub const CLOCK_SKEW_MAX_MS: u64 = keyrum_state::CLOCK_JUMP_MAX_MS;

/// The age of an unsynced write at which a node stops being ready. A vote can wait for three syncs.
pub(crate) const UNSYNCED_AGE_MAX: Duration = Duration::from_secs(10);

/// The kinds of reasons for which a node is not ready, in order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cause {
    /// The node stopped itself for a reason other than its disk.
    Stopped,
    /// Its background tasks, which include Raft, have stopped running.
    Stalled,
    /// It has no two-way contact with a leader that a quorum follows.
    Quorum,
    /// Its disk is full, has failed, or does not finish its syncs.
    Disk,
    /// It does not apply log entries in time.
    Lag,
    /// Its clock differs from the majority's.
    Clock,
    /// The states of the Region's nodes have diverged, and writes are rejected.
    Diverged,
    /// It cannot write audit records.
    Audit,
    /// It lacks a version of the domain key, the root key that encrypts its Region's secrets.
    #[serde(rename = "domain-key")]
    DomainKey,
    /// Its Region is new, and cannot authorize requests yet.
    Joining,
    /// A cause that only a newer version knows.
    #[serde(other)]
    Other,
}

impl Cause {
    /// Every cause that this version reports.
    pub const ALL: [Self; 10] = [
        Self::Stopped,
        Self::Stalled,
        Self::Quorum,
        Self::Disk,
        Self::Lag,
        Self::Clock,
        Self::Diverged,
        Self::Audit,
        Self::DomainKey,
        Self::Joining,
    ];

    /// Returns the name used in JSON, metric labels and tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Stalled => "stalled",
            Self::Quorum => "quorum",
            Self::Disk => "disk",
            Self::Lag => "lag",
            Self::Clock => "clock",
            Self::Diverged => "diverged",
            Self::Audit => "audit",
            Self::DomainKey => "domain-key",
            Self::Joining => "joining",
            Self::Other => "other",
        }
    }

    /// Combines this cause with a reason for operators.
    pub(crate) fn because(self, reason: impl Into<String>) -> NotReady {
        NotReady { cause: self, reason: reason.into() }
    }
}

/// Why a node is not ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotReady {
    /// The kind of reason, for programs.
    pub cause: Cause,
    /// The reason and the next step, for operators.
    pub reason: String,
}

impl NotReady {
    pub(crate) fn no_leader() -> Self {
        Self::no_quorum("no leader is known")
    }

    fn no_quorum(detail: &str) -> Self {
        Cause::Quorum.because(format!(
            "no quorum: {detail}; check that the Region's other nodes are running and that peer ports are reachable \
             in both directions"
        ))
    }
}

impl Group {
    /// Returns why this node cannot serve requests now, or `None` if it is ready.
    pub fn not_ready(&self) -> Option<NotReady> {
        let inner = &self.inner;
        let monitor = &inner.readiness;
        if let Some(reason) = inner.shutdown.stop_reason() {
            let cause = inner.store.failure().map_or(Cause::Stopped, |_| Cause::Disk);
            return Some(cause.because(reason));
        }

        if let Some(expired) = contact::expired_reason(inner) {
            return Some(expired);
        }

        // The contact probe reports a missing quorum or lag. A full disk ranks between these two.
        let contact_failure = monitor.contact.borrow().clone().err();
        let has_quorum = contact_failure.as_ref().is_none_or(|why| why.cause != Cause::Quorum);
        // A hung disk also keeps a node from following a new leader. Only a leader reports a lost quorum first.
        if let Some(hung) = hung_disk_reason(inner)
            && (has_quorum || !self.is_leader())
        {
            return Some(hung);
        }
        if let Some(full) = monitor.free_space_reason()
            && has_quorum
        {
            return Some(full);
        }

        if let Some(damaged) = inner.shared.snapshot_damage.not_ready_reason() {
            return Some(Cause::Disk.because(damaged));
        }

        let diverged = || Some(Cause::Diverged.because(inner.proposer.suspension()?));
        contact_failure
            .or_else(|| skew::not_ready_reason(monitor.clock_skew_ms()))
            .or_else(diverged)
            .or_else(|| monitor.reported.load().first().cloned())
    }

    /// Records a reason that only the service can detect, or clears it with `None`.
    pub fn report_not_ready(&self, cause: Cause, reason: Option<String>) {
        self.inner.readiness.reported.rcu(|reported| {
            let others = reported.iter().filter(|why| why.cause != cause).cloned();
            others.chain(reason.as_ref().map(|reason| cause.because(reason))).collect::<Vec<_>>()
        });
    }

    /// Waits until the readiness probe has confirmed quorum contact, or this node has stopped.
    pub async fn wait_for_quorum_contact(&self) {
        let mut contact = self.inner.readiness.contact.subscribe();
        tokio::select! {
            biased;
            _ = contact.wait_for(Result::is_ok) => {}
            _ = self.stopped() => {}
        }
    }

    /// Records the free space on this node's disk, which is `None` if the file system does not report it. After the
    /// first call, the node stays ready only while the calls continue.
    pub fn report_free_space(&self, bytes: Option<u64>) {
        self.inner.readiness.record_free_space(bytes);
    }
}

/// Returns the reason if a write has waited too long.
fn hung_disk_reason(inner: &Inner) -> Option<NotReady> {
    let is_hung = inner.pending_writes.oldest_age() >= UNSYNCED_AGE_MAX;
    (is_hung && !planted::is(Bug::HungDiskIgnored)).then(|| {
        Cause::Disk.because(format!(
            "a write to its Raft log has waited more than {} s for the disk, so the node does not count toward a \
             quorum; check the disk, and do not stop the Region's other nodes",
            UNSYNCED_AGE_MAX.as_secs()
        ))
    })
}

/// Runs the probes until the node closes or stops itself.
pub(crate) async fn watch(inner: Arc<Inner>, mut closing: watch::Receiver<bool>) {
    let mut stop = inner.shutdown.watch_stop();
    tokio::select! {
        biased;
        _ = closing.wait_for(|closing| *closing) => {}
        _ = stop.wait_for(Option::is_some) => {}
        () = contact::watch(&inner) => {}
        () = skew::watch(&inner) => {}
    }
}
