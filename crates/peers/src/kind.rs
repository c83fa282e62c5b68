//! What nodes ask of each other.

/// What a call asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// openraft's: entries.
    Append = 1,
    /// openraft's: a vote.
    Vote = 2,
    /// openraft's: whether there would be a vote.
    PreVote = 3,
    /// openraft's: to lead in place of the one that asks.
    TransferLeader = 4,
    /// A snapshot comes in parts.
    SnapshotBegin = 5,
    /// One of them.
    SnapshotChunk = 6,
    /// That was the last.
    SnapshotEnd = 7,
    /// The leader: to get a command decided.
    Propose = 8,
    /// What a read needs to know.
    ReadIndex = 9,
    /// The machine's time.
    Clock = 10,
    /// The state's digest right after an entry.
    Digest = 11,
    /// The leader: to change who belongs to the group.
    Member = 12,
    /// From another Region: its messages.
    Deliver = 13,
    /// The newest rules that the node's program knows.
    Supports = 14,
    /// A part of the history.
    History = 15,
    /// A version of the domain key, wrapped for the Region.
    DomainKey = 16,
    /// From a leader: the node has said to have more of the log than it has now.
    Forgot = 17,
    /// Who has a vote.
    Voters = 18,
    /// That the node is there, on a machine of its own.
    Presence = 19,
    /// From a new Region: whether it has received the identities.
    Identities = 20,
}

impl Kind {
    /// The kind that this byte stands for.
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
            12 => Self::Member,
            13 => Self::Deliver,
            14 => Self::Supports,
            15 => Self::History,
            16 => Self::DomainKey,
            17 => Self::Forgot,
            18 => Self::Voters,
            19 => Self::Presence,
            20 => Self::Identities,
            _ => return None,
        })
    }
}
