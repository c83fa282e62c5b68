//! Planted bugs: deliberate defects in the production code, which tests enable to prove that the lab (Keyrum's fault
//! injection experiments and their checkers) detects them.
//!
//! The code calls [`is`] at the location of each bug. Every build with debug assertions has the switches, so the tests
//! need no separate build. All bugs are off by default and are enabled per thread. Only a call from the lab can enable
//! one; no flag, file or environment variable does. A release build has no switches, and [`is`] is the constant `false`
//! there.
//!
//! Unlike a [`Mechanism`](crate::Mechanism) that is switched off, a planted bug is a mistake that no user would want to
//! study. A *family* is a multi-Region primary key and its replicas, which are its *members*. The *family definition*
//! holds their shared properties.

/// A deliberate defect. Each one breaks one guarantee at one location in the code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// A restarted leader resumes its old term, although it does not know its previous commit index.
    LeaderRestored,
    /// The request deduplication table is omitted from snapshots and from the state digest, so a node that was restored
    /// from a snapshot applies a retried request again.
    RequestsForgotten,
    /// A node installs a received snapshot without verifying its digest.
    DigestSkipped,
    /// Every second snapshot is corrupted in transit. This is not a bug, but the fault that exposes
    /// [`Bug::DigestSkipped`].
    DamagedSnapshots,
    /// The members of a family are notified of a change in the iteration order of a hash map.
    HashMapInState,
    /// A Region's clock is set back by a proposer whose own clock is more than ten seconds behind.
    ClockGoesBack,
    /// A node keeps running after the leader reports that the node has lost part of its log.
    LossIgnored,
    /// A node keeps using a connection that no longer delivers any data, until that connection is closed.
    SilenceTrusted,
    /// A node opens a data directory that another process is using.
    FolderShared,
    /// Messages that have been queued for another Region for a month are discarded.
    OldMessagesDropped,
    /// A ciphertext from an external key store proxy is accepted without verifying its integrity value.
    IntegrityUnchecked,
    /// The keys of a custom key store stay usable while the store is disconnecting, until the connection has closed.
    LeavingStoreServes,
    /// Two KMS keys that use the same external key are treated as one key during decryption.
    ExternalKeyShared,
    /// A node keeps using the certificate that it loaded at startup after the certificate file is replaced.
    RenewalUnseen,
    /// A node compares only terms to recognize a deposed leader, and mistakes a late append from an earlier leader of
    /// the same term for data loss.
    TermsCompared,
    /// After a Region has lost part of its log, the other Regions only resend their family definitions, and nothing
    /// merges key material.
    ReconcileOnlyResends,
    /// A candidate ignores a vote that arrives after half the election timeout.
    LateVotesDropped,
    /// A node requests no further snapshot once it has one.
    SnapshotsStop,
    /// A membership change begins with a joint configuration, which the next leader mistakes for the finished change.
    JointAbandoned,
    /// A node stays ready, and keeps leading, although its disk finishes no sync.
    HungDiskIgnored,
    /// A delivery to another Region has the same timeout on every link.
    FixedDeliveryTimeout,
    /// A backlog of identities takes effect one delivery at a time.
    IdentitiesReordered,
    /// The leader raises the feature level although a member did not report which level it supports.
    SilentMemberIgnored,
    /// `force-quorum` and `restore` do not record that the Region may have lost part of its log.
    LogLossUnrecorded,
    /// Nothing checks whether the identities from which a caller was built have changed.
    StaleCallerTrusted,
    /// A leader rejects a write as soon as its lease has lapsed, although its quorum is only slow.
    LapsedLeaseRejects,
    /// A leader keeps its whole log for a follower that is slow.
    SlowFollowerPinsLog,
    /// A leader that cannot commit keeps leading, although other nodes could serve.
    StalledLeaderStays,
    /// An IAM write waits for only one of the other Regions.
    IdentityWaitPartial,
    /// A new leader waits a minute before it does the scheduled work that was due when it took over.
    InheritedWorkDelayed,
    /// A primary key's waiting period starts at its last replica's deletion, even if it learns of that much later.
    WaitFromDeletion,
    /// A grant token does not make a weak read linearizable.
    GrantTokenIgnored,
    /// DisableKey accepts a key that is Updating.
    UpdatingKeyDisabled,
    /// A request that needs an unreachable Region fails only at the end of its whole deadline.
    SlowUnreachableError,
    /// A courier waits for a silent node until its call times out, although another node would respond.
    LateNodeAwaited,
    /// An on-demand rotation is still briefly reported as in progress once its material is current.
    RotationReportedBriefly,
    /// ReplicateKey waits for the number that its message had at first, although a later change has renumbered it.
    ReplicaWaitRenumbered,
    /// A key that rotates long after its date keeps its old schedule, and so may rotate again days later.
    OverdueKeepsSchedule,
    /// An IAM write does not depend on the managed policies that authorized it.
    PolicyReadUnrecorded,
    /// A courier pauses for five seconds after a failed delivery.
    CourierRetriesLate,
    /// The removal of a Region waits only half a second for that Region's last messages.
    DrainCutShort,
    /// A rotation of the domain key chooses the number of a secret that an interrupted rotation has left in the key file.
    LeftoverBlocksRotation,
    /// A node that crashed while it installed a snapshot does not record the resulting gap in its event history.
    InstallationUnfinished,
    /// A leader whose silence has run out without a successor still sends no entries.
    EntriesStayPaused,
    /// A leader whose silence has run out without a successor never gives way again.
    GivesWayOnce,
}

impl Bug {
    const fn bit(self) -> u64 {
        1 << self as u32
    }
}

/// Returns whether a bug is enabled on the current thread.
#[cfg(debug_assertions)]
pub fn is(bug: Bug) -> bool {
    switches::PLANTED.get() & bug.bit() != 0
}

/// Returns false, because a release build has no planted bugs.
#[cfg(not(debug_assertions))]
#[inline(always)]
pub const fn is(_: Bug) -> bool {
    false
}

// Compilation fails if a release build could have a planted bug.
#[cfg(not(debug_assertions))]
const _: () = assert!(!is(Bug::LeaderRestored));

/// A guard that keeps bugs enabled on the current thread. Dropping it restores the previous set of bugs.
#[derive(Debug)]
pub struct PlantedGuard {
    previous: u64,
    /// Makes the guard `!Send`, because the switches are thread-local.
    _not_send: std::marker::PhantomData<*const ()>,
}

/// Enables exactly these bugs on the current thread until the returned guard is dropped. Returns `None` if this build
/// has no switches.
pub fn plant(bugs: &[Bug]) -> Option<PlantedGuard> {
    let bits = bugs.iter().fold(0, |bits, bug| bits | bug.bit());
    let previous = set(bits)?;
    let _not_send = std::marker::PhantomData;
    Some(PlantedGuard { previous, _not_send })
}

impl Drop for PlantedGuard {
    fn drop(&mut self) {
        set(self.previous);
    }
}

/// Replaces the current thread's set of enabled bugs, and returns the previous set.
#[cfg(debug_assertions)]
fn set(bits: u64) -> Option<u64> {
    Some(switches::PLANTED.replace(bits))
}

#[cfg(not(debug_assertions))]
fn set(_: u64) -> Option<u64> {
    None
}

#[cfg(debug_assertions)]
mod switches {
    use std::cell::Cell;

    thread_local! {
        pub(super) static PLANTED: Cell<u64> = const { Cell::new(0) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a bug that is enabled by default, stays enabled after its guard is dropped, or is enabled on another
    /// thread, such as a server's thread in a test process.
    #[test]
    fn a_bug_is_enabled_only_on_this_thread_while_the_guard_lives() {
        let bug = Bug::LeaderRestored;
        assert!(!is(bug));
        let planted = plant(&[bug, Bug::LossIgnored]);
        assert_eq!(planted.is_some(), cfg!(debug_assertions));
        let Some(planted) = planted else { return };
        assert!(is(bug) && is(Bug::LossIgnored) && !is(Bug::SnapshotsStop));
        std::thread::scope(|threads| {
            threads.spawn(|| assert!(!is(bug)));
        });
        drop(planted);
        assert!(!is(bug) && !is(Bug::LossIgnored));
    }
}
