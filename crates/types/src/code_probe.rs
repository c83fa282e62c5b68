//! Code probes: names for the rare situations in a node that a search for bugs should reach.
//!
//! A search that passes says nothing about code that it never ran. The code therefore calls [`CodeProbe::hit`] where
//! such a situation occurs, a simulation counts the hits, and `keyrum lab sim --seeds` lists the probes without any.
//! FoundationDB's simulator has the same tool under the same name.
//!
//! A probe has no effect on the node, so it cannot change a run. Outside a simulation, it only tests one thread-local
//! flag. Every build has the probes, because a release binary can search too.

use std::cell::Cell;

/// Defines [`CodeProbe`] from a list of variants, each with its name in reports.
macro_rules! code_probes {
    ($($(#[$comment:meta])* $variant:ident $name:literal,)*) => {
        /// A rare situation in a node.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum CodeProbe {
            $($(#[$comment])* $variant,)*
        }

        impl CodeProbe {
            /// All probes, by crate.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the probe's name in reports.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

code_probes! {
    // The `store` crate.
    /// Several requests to the store share one sync.
    AppendsShareSync "appends-share-sync",
    /// A follower removes entries that conflict with its leader's log.
    LogTruncated "log-truncated",
    /// A snapshot that is ahead of the whole log replaces it.
    LogResetToSnapshot "log-reset-to-snapshot",
    /// Entries are read that are no longer cached.
    LogReadFromDisk "log-read-from-disk",
    /// Recovery meets the frame of a truncation.
    RecoveryReplaysTruncation "recovery-replays-truncation",
    /// Recovery finds that a purge has deleted the log's first segments.
    RecoveryAfterDeletedSegments "recovery-after-deleted-segments",
    /// Recovery keeps intact frames that the mark does not cover yet.
    RecoveryKeepsUnmarkedFrames "recovery-keeps-unmarked-records",
    /// Recovery removes a frame that a power loss left incomplete.
    RecoveryDropsTornFrame "recovery-drops-torn-record",
    /// Recovery opens an event history of more than one segment.
    RecoveryOfSeveralHistorySegments "recovery-of-several-history-segments",
    /// Recovery removes a snapshot that was written but not yet registered.
    RecoveryDropsUnregisteredSnapshot "recovery-drops-unregistered-snapshot",
    /// An acknowledged frame turns out to be missing or corrupt.
    CorruptFrameFound "corrupt-record-found",

    // The `consensus` crate.
    /// A node that has applied entries installs a snapshot with another membership.
    SnapshotInstalledOverChangedMembership "snapshot-installed-over-changed-membership",
    /// A node starts from a snapshot that it did not take itself.
    RestartFromReceivedSnapshot "restart-from-received-snapshot",
    /// A node starts with a snapshot whose installation had not reached the log.
    RestartDuringInstallation "restart-during-installation",
    /// A running node replaces its damaged snapshot.
    SnapshotRepaired "snapshot-repaired",
    /// A node fetches the events that an installed snapshot skipped.
    HistoryGapFilled "history-gap-filled",
    /// A new leader is elected while a proposal waits for the previous one.
    ProposalOutlivesLeader "proposal-outlives-leader",
    /// A majority does not confirm the time of a proposer whose clock is far ahead.
    ClockJumpRejected "clock-jump-rejected",
    /// A leader serves a read without asking a quorum.
    ReadUnderLease "read-under-lease",
    /// A new leader is elected while a read waits for its read index to be applied.
    ReadOutlivesLeader "read-outlives-leader",
    /// A voter tells a node that still takes itself for the leader that it has voted for another.
    LeadershipCheckDenied "leadership-check-denied",
    /// A follower campaigns early, because the connection of its leader has closed.
    EarlyElection "early-election",
    /// A leader whose disk hangs transfers its leadership.
    HungLeaderTransfers "hung-leader-transfers",
    /// A leader that gives way still has no successor when its silence ends.
    SilenceRunsOut "silence-runs-out",
    /// A new leader is elected during a membership change.
    MembershipChangeOutlivesLeader "membership-change-outlives-leader",
    /// A leader notifies a follower that it has lost acknowledged entries.
    LogLossNoticed "log-loss-noticed",
    /// A node without data learns that it is a voter.
    VoterWithoutData "voter-without-data",

    // The `state` crate.
    /// A retried request is in the log twice.
    RequestDeduplicated "request-deduplicated",
    /// A command comes from a node whose clock is more than a minute behind the Region's.
    ProposerBehindClock "proposer-behind-clock",
    /// A key that has aliases is deleted.
    KeyDeletedWithAliases "key-deleted-with-aliases",
    /// A key that has grants is deleted.
    KeyDeletedWithGrants "key-deleted-with-grants",
    /// Imported key material expires.
    MaterialExpired "material-expired",
    /// A key reaches its rotation date.
    AutomaticRotation "automatic-rotation",
    /// An on-demand rotation is requested while another is pending.
    RotationJoined "rotation-joined",
    /// A version of the domain key is destroyed.
    DomainKeyDestroyed "domain-key-destroyed",
    /// A message to another Region replaces an undelivered one.
    QueuedMessageReplaced "queued-message-replaced",
    /// A message from another Region is in the log twice.
    MessageLoggedTwice "message-logged-twice",
    /// Two Regions resume their channel after one has lost part of its log.
    ChannelResumed "channel-resumed",
    /// A backlog of identities takes several deliveries.
    IdentitiesStaged "identities-staged",
    /// A member of a multi-Region key receives a family definition that is older than its own.
    OutdatedFamilyDefinition "outdated-family-record",
    /// A Region receives a family definition for a replica that it has deleted.
    DefinitionForDeletedReplica "record-for-deleted-replica",
    /// The target Region rejects a change of the primary Region.
    MoveRejected "move-rejected",
    /// The waiting period of a primary key starts, because its last replica was deleted.
    PrimaryOutlivesReplicas "primary-outlives-replicas",

    // The `service` crate.
    /// A write is proposed again, because the domain key was rotated after its secret was sealed.
    CommandResealed "command-resealed",
    /// A node fetches a version of the domain key from a peer.
    DomainKeyFetched "domain-key-fetched",
    /// The domain key is rotated while a message with a secret waits for another Region.
    QueuedSecretResealed "queued-secret-resealed",
    /// Decrypt reads again, because its first view may lack the ciphertext's key or material.
    DecryptRechecked "decrypt-rechecked",
    /// A Region receives messages that it has already applied.
    DeliveryRepeated "delivery-repeated",
    /// No node of another Region accepts a delivery in time.
    DeliveryTimedOut "delivery-timed-out",
    /// Held messages are queued again, so that those of other keys overtake them.
    MessagesDeferred "messages-deferred",

    // The `peers` crate.
    /// A connection is given up, because the peer has stopped responding on it.
    SilentConnectionDropped "silent-connection-dropped",
    /// A connection closes while calls wait for their responses.
    ConnectionLostDuringCall "connection-lost-during-call",
    /// A response arrives after its caller has given up.
    LateResponse "late-response",
    /// A connection is replaced after a change of certificates.
    ConnectionRenewed "connection-renewed",

    // The `server` crate.
    /// A node tells its client that a write may still take effect.
    OutcomeUnknown "outcome-unknown",
    /// A node cannot decide from its own state whether credentials are valid.
    CredentialsRechecked "credentials-rechecked",
}

const PROBES: usize = CodeProbe::ALL.len();

thread_local! {
    static IS_COUNTING: Cell<bool> = const { Cell::new(false) };
    static HITS: [Cell<u64>; PROBES] = const { [const { Cell::new(0) }; PROBES] };
}

impl CodeProbe {
    /// Notes that the situation has occurred.
    #[inline]
    pub fn hit(self) {
        self.hit_if(|| true);
    }

    /// Notes that the situation has occurred if `condition` holds, which is evaluated only in a simulation.
    #[inline]
    pub fn hit_if(self, condition: impl FnOnce() -> bool) {
        if IS_COUNTING.get() && condition() {
            self.count();
        }
    }

    #[cold]
    fn count(self) {
        HITS.with(|hits| hits[self as usize].update(|count| count + 1));
    }

    /// Calls `run`, and returns its result with the probes that this thread hit meanwhile, and how often.
    pub fn count_during<T>(run: impl FnOnce() -> T) -> (T, Vec<(Self, u64)>) {
        IS_COUNTING.set(true);
        let result = run();
        IS_COUNTING.set(false);

        let counts = Self::ALL.iter().map(|&probe| (probe, HITS.with(|hits| hits[probe as usize].take())));
        (result, counts.filter(|(_, count)| *count > 0).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a probe that does work outside a simulation, and hits that leak from one run into the next.
    #[test]
    fn probes_count_only_during_a_run() {
        CodeProbe::LogTruncated.hit_if(|| panic!("the condition was evaluated"));

        let ((), hits) = CodeProbe::count_during(|| {
            CodeProbe::LogTruncated.hit();
            CodeProbe::LogTruncated.hit_if(|| true);
            CodeProbe::LateResponse.hit_if(|| false);
        });
        assert_eq!(hits, [(CodeProbe::LogTruncated, 2)]);

        CodeProbe::LateResponse.hit();
        assert_eq!(CodeProbe::count_during(|| ()).1, []);
    }
}
