//! The kinds of RPCs between nodes.
//!
//! To extend the protocol, add a new request body to an existing kind. Do not add a new kind: the previous release closes
//! the connection on an unknown kind, whereas it only returns an error for an unknown body.

/// The kind of an RPC. Its value is sent in each request frame and must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum RpcKind {
    /// Raft's AppendEntries, which carries log entries or a heartbeat.
    Append = 1,
    /// Raft's RequestVote.
    Vote = 2,
    /// Raft's pre-vote, which queries whether the node would grant a vote.
    PreVote = 3,
    /// Asks the node to take over as leader from the sender.
    TransferLeader = 4,
    /// Starts a snapshot transfer.
    SnapshotBegin = 5,
    /// Carries the next part of a snapshot.
    SnapshotChunk = 6,
    /// Ends a snapshot transfer, and installs the snapshot.
    SnapshotEnd = 7,
    /// Forwards a proposal to the leader.
    Propose = 8,
    /// Supports reads. It requests a read index, a confirmation of leadership, or how long followers must withhold
    /// their votes for the leader's read lease to be safe.
    ReadIndex = 9,
    /// Requests the time on the node's host.
    Clock = 10,
    /// Requests the state's digest right after a log entry.
    Digest = 11,
    /// Forwards a membership change to the leader.
    ChangeMembership = 12,
    /// Delivers messages from another Region.
    Deliver = 13,
    /// Requests the highest feature level that the node's binary supports.
    SupportedFeatureLevel = 14,
    /// Requests a part of the event history.
    History = 15,
    /// Requests a version of the domain key, wrapped for the Region.
    DomainKey = 16,
    /// Notifies a follower that it has lost log entries that it had acknowledged.
    LogLoss = 17,
    /// Requests the voters of the node's group.
    Voters = 18,
    /// Announces a node of a multi-host group, for the bootstrap and to detect duplicate nodes.
    Presence = 19,
    /// Requests the progress of sending the identities (accounts, users and roles) to a newly added Region.
    Identities = 20,
}

impl RpcKind {
    /// The kind that checks a connection. Every version knows it, and it needs no disk.
    pub(crate) const KEEPALIVE: Self = Self::Clock;

    /// The kind that measures a link. Every version responds to it from memory, and ignores its body.
    pub(crate) const LINK_TEST: Self = Self::Clock;

    /// Returns the kind with this wire value, or `None` if it is unknown.
    pub fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Append,
            2 => Self::Vote,
            3 => Self::PreVote,
            4 => Self::TransferLeader,
            5 => Self::SnapshotBegin,
            6 => Self::SnapshotChunk,
            7 => Self::SnapshotEnd,
            8 => Self::Propose,
            9 => Self::ReadIndex,
            10 => Self::Clock,
            11 => Self::Digest,
            12 => Self::ChangeMembership,
            13 => Self::Deliver,
            14 => Self::SupportedFeatureLevel,
            15 => Self::History,
            16 => Self::DomainKey,
            17 => Self::LogLoss,
            18 => Self::Voters,
            19 => Self::Presence,
            20 => Self::Identities,
            _ => return None,
        })
    }
}
