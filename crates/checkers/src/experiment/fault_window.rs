//! A fault that a run injected: when it was active, what it was aimed at, and whether it took effect.

use std::borrow::Cow;
use std::collections::BTreeSet;

use keyrum_types::NodeId;
use serde::{Deserialize, Serialize};

/// An injected fault and the period in which it was active.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultWindow {
    /// The name of the fault's kind, such as `crash`.
    pub kind: Cow<'static, str>,
    /// A human-readable description of the fault.
    #[serde(rename = "what")]
    pub description: String,
    /// The affected Region, or `None` if the fault affected several or all Regions.
    pub region: Option<String>,
    /// The affected nodes of that Region, or empty for all of its nodes.
    pub nodes: Vec<NodeId>,
    /// The links that the fault blocked, each as a sender and a receiver. An end is a node such as `us-east-1/2`, or a
    /// Region for all of its nodes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cut_links: BTreeSet<(String, String)>,
    /// The nodes and links that the fault stopped or made slow. `None` if it failed requests in another way, as an
    /// outage does, and in histories from before version 1.10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impaired: Option<Impaired>,
    /// When the fault was injected.
    pub from_us: u64,
    /// When the fault was cleared, or `None` if it lasted until the end of the run.
    pub until_us: Option<u64>,
    /// How often the fault took effect: the messages that it dropped or held, the disk operations that it failed, or
    /// the processes that it stopped. `None` if its effects cannot be counted, or if it was a random fault that had
    /// nothing to affect.
    pub effects: Option<u64>,
    /// The number of calls from which a fault with `--share` drew those that it affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drawn_from: Option<u64>,
    /// Whether the scenario explicitly requests this fault, in a table or in its script.
    #[serde(default)]
    pub scheduled: bool,
    /// Whether a node's reads may go back in time when the fault starts or ends, as after a restart. The lab sets it
    /// from the kind before it runs the checkers. If it is unknown, they assume so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_sessions: Option<bool>,
    /// The reason why the fault could not be injected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
    /// The name under which the user wrote the fault, such as `kill`, if it differs from the kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_as: Option<String>,
    /// Whether the fault was given a duration, as with `--for`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_timed: bool,
    /// Whether the fault changes the links to clients instead of those between nodes, as with `--clients`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_on_client_links: bool,
    /// Whether the fault is a partition that held the nodes' traffic back, where a network would have dropped it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_holding_partition: bool,
    /// The event that triggered the fault, such as `vote-won`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trigger: Option<String>,
}

impl FaultWindow {
    /// Returns whether calls matched the fault, and only chance spared them all.
    pub fn drew_none(&self) -> bool {
        self.effects == Some(0) && self.drawn_from.is_some_and(|calls| calls > 0)
    }

    /// Returns the fault's name in text for people.
    pub fn name(&self) -> &str {
        self.written_as.as_deref().unwrap_or(&self.kind)
    }
}

/// The parts of a cluster on which a request cannot rely during a fault. Nodes have names such as `us-east-1/2`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impaired {
    /// The nodes whose process, disk or timers are affected.
    pub nodes: BTreeSet<String>,
    /// The affected links within a Region, each as its two nodes in any order.
    pub links: BTreeSet<(String, String)>,
    /// The nodes whose links to clients are affected.
    pub client_links: BTreeSet<String>,
}
