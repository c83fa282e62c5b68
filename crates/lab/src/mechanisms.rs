//! What the lab knows about each safety mechanism: its purpose, its cost, and a scenario that fails without it.

use keyrum_types::Mechanism;
use keyrum_types::RpcTopic::{self, *};

use crate::formatting::count;

/// The explanation of one mechanism.
#[derive(Debug, Clone, Copy)]
pub struct Profile {
    /// What the mechanism does, as a sentence.
    pub rule: &'static str,
    /// What happens without it in its scenario.
    pub failure: &'static str,
    /// What a node does when it skips the mechanism.
    pub skip: &'static str,
    /// What the mechanism costs by design, as a sentence. It is shown as background, and not as a result.
    pub cost: &'static str,
    /// The name of the metric that shows the cost, if one does.
    pub cost_metric: Option<&'static str>,
    /// The messages between nodes that its diagram draws.
    pub topics: &'static [RpcTopic],
    /// The scenario that provokes the failure with any seed, in TOML.
    pub scenario: &'static str,
}

/// Returns the explanation of a mechanism.
pub fn profile(mechanism: Mechanism) -> &'static Profile {
    match mechanism {
        Mechanism::ReadIndex => &READ_INDEX,
        Mechanism::LeaseMargin => &LEASE_MARGIN,
        Mechanism::VoteHold => &VOTE_HOLD,
        Mechanism::LogSync => &LOG_SYNC,
        Mechanism::PersistedVote => &PERSISTED_VOTE,
        Mechanism::PreVote => &PRE_VOTE,
        Mechanism::QuorumCheck => &QUORUM_CHECK,
        Mechanism::Deduplication => &DEDUPLICATION,
        Mechanism::LogAuthorization => &LOG_AUTHORIZATION,
        Mechanism::TwoPhaseRotation => &TWO_PHASE_ROTATION,
        Mechanism::StepDownFirst => &STEP_DOWN_FIRST,
        Mechanism::Epochs => &EPOCHS,
        Mechanism::ExactlyOnce => &EXACTLY_ONCE,
    }
}

/// Says how often a mechanism that was switched off would have acted.
pub fn describe_skips(skips: u64) -> String {
    match skips {
        0 => "it was never exercised".to_owned(),
        _ => format!("it would have acted {}", count(skips as usize, "time", "times")),
    }
}

const READ_INDEX: Profile = Profile {
    rule: "Before it serves a read, a leader confirms with a quorum that it still leads.",
    failure: "a deposed leader decrypts with a disabled key",
    skip: "serves a read without asking a quorum",
    cost: "Each read waits for a round trip to a quorum.",
    cost_metric: Some("read_p50_ms"),
    topics: &[LeadershipCheck, Vote, Entries],
    scenario: include_str!("mechanisms/read-index.toml"),
};

const LEASE_MARGIN: Profile = Profile {
    rule: "Followers promise not to vote for a time, 700 ms by default. The leader's lease lasts only 6/7 of it, in case its clock is slow.",
    failure: "a leader with a slow clock serves a stale lease read",
    skip: "serves a lease read within the margin for clock drift",
    cost: "A leader that has lost its quorum stops serving lease reads earlier, by default by 100 ms.",
    cost_metric: None,
    topics: &[Heartbeat, Vote, Entries],
    scenario: include_str!("mechanisms/lease-margin.toml"),
};

const VOTE_HOLD: Profile = Profile {
    rule: "A restarted node does not vote for 700 ms, because it has forgotten whether a leader's lease relies on it.",
    failure: "a restarted follower helps to elect a second leader, and a lease read is stale",
    skip: "may vote right after its restart",
    cost: "An election that needs a restarted node takes 700 ms longer.",
    cost_metric: Some("failover_ms"),
    topics: &[Vote, Entries],
    scenario: include_str!("mechanisms/vote-hold.toml"),
};

const LOG_SYNC: Profile = Profile {
    rule: "A node syncs log entries to its disk before it acknowledges them.",
    failure: "a power loss deletes an acknowledged key",
    skip: "acknowledges an entry that is not on its disk",
    cost: "Each batch of writes waits for a sync on a quorum.",
    cost_metric: None,
    topics: &[Vote, Entries],
    scenario: include_str!("mechanisms/log-sync.toml"),
};

const PERSISTED_VOTE: Profile = Profile {
    rule: "A node syncs its term and vote to its disk before it sends the vote.",
    failure: "a node forgets its vote, and votes twice in one term",
    skip: "changes its vote without writing it to disk",
    cost: "Each vote waits for the disk.",
    cost_metric: None,
    topics: &[Vote],
    scenario: include_str!("mechanisms/persisted-vote.toml"),
};

const PRE_VOTE: Profile = Profile {
    rule: "A node raises its term only after a quorum has said that it would vote for it.",
    failure: "a returning node deposes a healthy leader",
    skip: "starts an election without a pre-vote",
    cost: "Each election takes one more round trip.",
    cost_metric: None,
    topics: &[PreVote, Vote, Heartbeat],
    scenario: include_str!("mechanisms/pre-vote.toml"),
};

const QUORUM_CHECK: Profile = Profile {
    rule: "A leader that has lost its quorum pauses its heartbeats, so that the followers it still reaches can vote again.",
    failure: "a half-connected leader blocks its Region",
    skip: "keeps sending heartbeats without a quorum",
    cost: "A leader whose followers respond late asks them whether they still follow it.",
    cost_metric: None,
    topics: &[PreVote, Vote, Heartbeat],
    scenario: include_str!("mechanisms/quorum-check.toml"),
};

const DEDUPLICATION: Profile = Profile {
    rule: "Each command has a request ID, and the state machine answers a repeated ID with the first result.",
    failure: "a retry between nodes creates two keys",
    skip: "executes a request a second time",
    cost: "The replicated state keeps the results of each node's last 1,024 requests.",
    cost_metric: None,
    topics: &[Proposal, Vote, Entries],
    scenario: include_str!("mechanisms/deduplication.toml"),
};

const LOG_AUTHORIZATION: Profile = Profile {
    rule: "A write is authorized against the state at its position in the log, not against that of the node that received it.",
    failure: "a write succeeds after its permission was revoked",
    skip: "decides a write without checking the policy at its log position",
    cost: "A denied write takes a log entry and a round of replication.",
    cost_metric: None,
    topics: &[Proposal, Vote, Entries],
    scenario: include_str!("mechanisms/log-authorization.toml"),
};

const TWO_PHASE_ROTATION: Profile = Profile {
    rule: "A multi-Region key first sends new key material to its replicas, and uses it only once all have confirmed it.",
    failure: "a replica cannot decrypt its primary's ciphertext",
    skip: "uses material that a replica has not confirmed",
    cost: "One unreachable Region delays the rotation for all.",
    cost_metric: None,
    topics: &[Delivery, Vote],
    scenario: include_str!("mechanisms/two-phase-rotation.toml"),
};

const STEP_DOWN_FIRST: Profile = Profile {
    rule: "A replica key becomes the primary only after the old primary has stepped down.",
    failure: "a multi-Region key has two primaries",
    skip: "becomes the primary as soon as it is asked",
    cost: "The key has no primary between the two steps.",
    cost_metric: Some("no_primary_ms"),
    topics: &[Delivery, Vote],
    scenario: include_str!("mechanisms/step-down-first.toml"),
};

const EPOCHS: Profile = Profile {
    rule: "Each new primary of a multi-Region key starts a new epoch, and replicas ignore updates from earlier epochs.",
    failure: "a late update from the old primary overwrites a newer one",
    skip: "accepts an update from an earlier epoch",
    cost: "Each update carries one more number.",
    cost_metric: None,
    topics: &[Delivery, Vote],
    scenario: include_str!("mechanisms/epochs.toml"),
};

const EXACTLY_ONCE: Profile = Profile {
    rule: "Messages between Regions are numbered, and a Region skips the numbers that it has applied.",
    failure: "a message is applied twice",
    skip: "applies a message that it has applied before",
    cost: "The replicated state keeps one number for each other Region.",
    cost_metric: None,
    topics: &[Delivery, Vote],
    scenario: include_str!("mechanisms/exactly-once.toml"),
};
