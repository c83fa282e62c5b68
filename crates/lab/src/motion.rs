//! What moves in a run, for the page that plays it: what each node was, and the messages on their way.

use serde::{Deserialize, Serialize};

/// What was noted; nothing where nobody can see it, as on processes. Times are milliseconds since the run began.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Motion {
    /// Nodes such as `us-east-1/1`, and machines of clients.
    pub hosts: Vec<String>,
    /// When a host became what, in order of time.
    pub roles: Vec<(u64, usize, Role)>,
    /// Every how many-th message is here: of long runs not all are.
    pub each: usize,
    /// The messages: a place in each of the columns is one.
    pub messages: Messages,
}

/// Messages in the order in which they were sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Messages {
    /// When it was sent, since the one before.
    pub after: Vec<u64>,
    /// How long it was on its way; -1 if it never arrived.
    pub took: Vec<i64>,
    /// The sender's place among the hosts.
    pub from: Vec<usize>,
    /// The receiver's.
    pub to: Vec<usize>,
    /// What it is, as [`Carries`] has it.
    pub carries: Vec<Carries>,
}

/// What a node is to its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// It leads.
    Leader,
    /// It follows, or waits for somebody to follow.
    Follower,
    /// It asks for votes.
    Candidate,
    /// It does not run.
    Down,
}

/// What a message is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[repr(u8)]
pub enum Carries {
    /// The answer to another one.
    Answer = 0,
    /// Entries of the log; without any it is a leader's heartbeat.
    Entries = 1,
    /// A question for a vote.
    Vote = 2,
    /// A part of a snapshot or of the history.
    Snapshot = 3,
    /// What one Region tells another.
    Region = 4,
    /// Anything else that nodes ask each other.
    Question = 5,
    /// A client's call.
    Call = 6,
}

impl Carries {
    const ALL: [Self; 7] = [
        Self::Answer,
        Self::Entries,
        Self::Vote,
        Self::Snapshot,
        Self::Region,
        Self::Question,
        Self::Call,
    ];
}

impl From<Carries> for u8 {
    fn from(carries: Carries) -> Self {
        carries as Self
    }
}

impl TryFrom<u8> for Carries {
    type Error = String;

    fn try_from(number: u8) -> Result<Self, String> {
        let known = Self::ALL.get(usize::from(number)).copied();
        known.ok_or_else(|| format!("{number} is not a known message type"))
    }
}

impl Motion {
    /// Whether nothing was noted.
    pub fn is_empty(&self) -> bool {
        self.roles.is_empty() && self.messages.after.is_empty()
    }
}
