//! The faults that can be injected into a node, with their JSON form in the admin API and their descriptions.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use keyrum_types::{AccountId, Arn, KeyId, NodeId, Region, Resource};
use serde::{Deserialize, Serialize};

use super::bandwidth::Rate;
use crate::node_name::NodeName;

/// The longest delay that can be injected in each direction. It is far beyond the timeout of any request.
pub const DELAY_MAX: Duration = Duration::from_secs(300);

/// A node, or all nodes of a Region, as `REGION/ID` or `REGION`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeOrRegion {
    /// The selected Region, or that of the selected node.
    pub region: Region,
    /// One node of the Region, or `None` for all of its nodes.
    pub node: Option<NodeId>,
}

impl fmt::Display for NodeOrRegion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            None => write!(f, "{}", self.region),
            Some(node) => write!(f, "{}/{node}", self.region),
        }
    }
}

impl From<NodeName> for NodeOrRegion {
    fn from(node: NodeName) -> Self {
        Self { region: node.region, node: Some(node.id) }
    }
}

/// The text names neither a node nor a Region.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is neither a node, such as us-east-1/2, nor a Region, such as us-east-1")]
pub struct InvalidNodeOrRegion(String);

impl FromStr for NodeOrRegion {
    type Err = InvalidNodeOrRegion;

    fn from_str(text: &str) -> Result<Self, InvalidNodeOrRegion> {
        let invalid = || InvalidNodeOrRegion(text.to_owned());
        let (region, node) = match text.split_once('/') {
            None => (text, None),
            Some((region, id)) => (region, Some(id)),
        };
        let region = region.parse().map_err(|_| invalid())?;
        let node = match node.map(str::parse) {
            None => None,
            Some(Ok(id)) if id >= 1 => Some(id),
            Some(_) => return Err(invalid()),
        };
        Ok(Self { region, node })
    }
}

impl Serialize for NodeOrRegion {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for NodeOrRegion {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Selects the connections that a network fault affects, by their other end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultScope {
    /// The connections with every other node, in any Region.
    Nodes,
    /// The connections with the nodes of all other Regions.
    OtherRegions,
    /// The connections with clients of the node's own API, including the cluster's endpoint.
    Clients,
    /// The connections with these nodes and Regions.
    These(BTreeSet<NodeOrRegion>),
}

/// The direction of the traffic that a network fault affects, as seen from the fault's target.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Direction {
    /// The fault affects incoming and outgoing traffic.
    #[default]
    Both,
    /// The fault affects only the traffic that the target receives.
    In,
    /// The fault affects only the traffic that the target sends.
    Out,
}

/// A fault that can be injected into a running node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// A network partition. Connections stay open, and sent data waits as it would for TCP's next retransmission. The
    /// data arrives when the fault is cleared. New connections hang.
    Cut {
        /// The affected connections.
        with: FaultScope,
        /// The affected direction.
        #[serde(default)]
        direction: Direction,
    },
    /// Delays all data in each affected direction, and keeps it in order.
    Delay {
        /// The affected connections.
        with: FaultScope,
        /// The affected direction.
        #[serde(default)]
        direction: Direction,
        /// The delay, in milliseconds.
        by_ms: u64,
        /// The maximum random addition to the delay, in milliseconds.
        #[serde(default)]
        jitter_ms: u64,
    },
    /// Packet loss, in segments of 1460 bytes. TCP retransmits a lost segment, so later data waits for at least 200 ms,
    /// as it does with the loss of a simulated link between Regions.
    Lose {
        /// The affected connections.
        with: FaultScope,
        /// The affected direction.
        #[serde(default)]
        direction: Direction,
        /// The probability that a segment is lost, above 0 and at most 1.
        share: f64,
    },
    /// Limits each link in each affected direction. A link's connections share its limit, and all clients count as
    /// one link.
    Bandwidth {
        /// The affected connections.
        with: FaultScope,
        /// The affected direction.
        #[serde(default)]
        direction: Direction,
        /// The bandwidth that remains.
        bits_per_second: Rate,
    },
    /// Disk syncs fail, which makes the node stop itself.
    SyncFails {
        /// The number of syncs that still succeed.
        #[serde(default)]
        after: u64,
    },
    /// The disk is full, which makes the node stop itself.
    DiskFull {
        /// The number of writes that still succeed.
        #[serde(default)]
        after: u64,
    },
    /// Every disk sync takes longer.
    SlowDisk {
        /// The added time, in milliseconds.
        by_ms: u64,
    },
    /// Every disk operation blocks until the fault is cleared.
    HungDisk,
    /// Disk reads fail.
    ReadFails {
        /// The number of reads that still succeed.
        #[serde(default)]
        after: u64,
    },
    /// The node is partitioned from all other Regions. The cluster's endpoint gets a fault with the same number, which
    /// makes it fail the Region's requests.
    Outage {
        /// Whether STS and IAM keep working, as they do in any other partition between Regions.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        kms_only: bool,
    },
    /// Reads see the node's state as of the injection. A write fails if it depends on another write that was made
    /// since.
    Lag,
    /// Messages to other Regions wait, so transient key states such as `Creating` and `Updating` do not end.
    Hold {
        /// The only key that is affected, or `None` for all keys and custom key stores.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<HeldKey>,
        /// Whether a key without replicas keeps its material while its on-demand rotation is held.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pending_rotations: bool,
    },
}

/// The key of a `hold` fault, as a key ID or key ARN. It covers the key's replicas, so an ARN's Region is ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HeldKey {
    text: String,
    /// The account in the ARN. A key ID matches in every account.
    account: Option<AccountId>,
    id: KeyId,
}

impl HeldKey {
    /// Returns whether this names the key with this account and ID.
    pub fn matches(&self, account: AccountId, id: KeyId) -> bool {
        self.id == id && self.account.is_none_or(|held| held == account)
    }
}

impl TryFrom<String> for HeldKey {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let parts = match Arn::parse(&text) {
            Some(Arn { account, resource: Resource::Key(id), .. }) => {
                account.parse().ok().map(Some).zip(id.parse().ok())
            }
            _ => text.parse().ok().map(|id| (None, id)),
        };
        match parts {
            Some((account, id)) => Ok(Self { text, account, id }),
            None => Err(format!("`{text}` is not a key ID or key ARN; use the KeyId or Arn that DescribeKey returns")),
        }
    }
}

impl From<HeldKey> for String {
    fn from(key: HeldKey) -> Self {
        key.text
    }
}

/// A request to inject a fault into one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeFaultRequest {
    /// The number that identifies the fault. Faults on other nodes may share it. `None` selects the next free number.
    #[serde(default)]
    pub number: Option<u64>,
    /// The fault to inject.
    #[serde(flatten)]
    pub fault: Fault,
    /// After how many milliseconds the node clears the fault automatically.
    #[serde(default)]
    pub for_ms: Option<u64>,
}

/// Counts the effects that a fault has had so far. If all counts are 0, the fault never took effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effects {
    /// Connection attempts that a partition blocked.
    pub connects_held: u64,
    /// Bytes that a partition held back.
    pub bytes_held: u64,
    /// Bytes that a delay or a bandwidth limit slowed down.
    pub bytes_delayed: u64,
    /// Segments that were lost and retransmitted.
    pub segments_lost: u64,
    /// Disk operations that failed or were slowed down.
    pub disk_operations: u64,
    /// Requests that saw a stale state, or messages to other Regions that had to wait.
    #[serde(default)]
    pub operations_delayed: u64,
}

impl Effects {
    /// Returns whether the fault has had any effect.
    pub fn took_effect(&self) -> bool {
        *self != Self::default()
    }

    /// Returns the sum of the counters.
    pub fn total(&self) -> u64 {
        self.connects_held
            + self.bytes_held
            + self.bytes_delayed
            + self.segments_lost
            + self.disk_operations
            + self.operations_delayed
    }
}

/// How much a fault has affected on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCount {
    /// The number that identifies the fault.
    pub number: u64,
    /// The [sum](Effects::total) of its counters.
    pub effects: u64,
    /// Whether the fault is still active. Otherwise the count is final.
    pub is_active: bool,
}

/// A fault that is active on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ActiveNodeFault {
    /// The number that identifies the fault.
    pub number: u64,
    /// The kind and parameters, as they were injected.
    #[serde(flatten)]
    pub fault: Fault,
    /// How long the fault has been active, in milliseconds.
    pub since_ms: u64,
    /// The time until the fault is cleared automatically, in milliseconds.
    pub left_ms: Option<u64>,
    /// The fault's effects so far.
    pub effects: Effects,
}

/// Why a fault cannot be injected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InjectFaultError {
    /// An active fault already has this number.
    #[error("fault {0} is already active")]
    NumberInUse(u64),
    /// One of the fault's settings is invalid.
    #[error("{0}")]
    Invalid(String),
}

impl Fault {
    /// Returns the far ends and the direction of a network fault.
    pub fn links(&self) -> Option<(&FaultScope, Direction)> {
        match self {
            Fault::Cut { with, direction }
            | Fault::Delay { with, direction, .. }
            | Fault::Lose { with, direction, .. }
            | Fault::Bandwidth { with, direction, .. } => Some((with, *direction)),
            Fault::SyncFails { .. }
            | Fault::DiskFull { .. }
            | Fault::SlowDisk { .. }
            | Fault::HungDisk
            | Fault::ReadFails { .. }
            | Fault::Outage { .. }
            | Fault::Lag
            | Fault::Hold { .. } => None,
        }
    }

    /// Fails if a setting is out of range.
    pub fn check(&self) -> Result<(), InjectFaultError> {
        let invalid = |text: &str| Err(InjectFaultError::Invalid(text.to_owned()));
        let max_ms = u64::try_from(DELAY_MAX.as_millis()).unwrap_or(u64::MAX);
        match self {
            Fault::Cut { with, .. }
            | Fault::Delay { with, .. }
            | Fault::Lose { with, .. }
            | Fault::Bandwidth { with, .. }
                if *with == FaultScope::These(BTreeSet::new()) =>
            {
                invalid("a network fault must specify at least one node or Region")
            }
            Fault::Lose { share, .. } if !(*share > 0.0 && *share <= 1.0) => {
                invalid("the packet loss fraction must be above 0 and at most 1")
            }
            Fault::Delay { by_ms, jitter_ms, .. }
                if *by_ms > max_ms || *jitter_ms > max_ms || by_ms + jitter_ms == 0 =>
            {
                invalid("the delay must be above 0 and at most 5 minutes")
            }
            Fault::SlowDisk { by_ms } if *by_ms > max_ms || *by_ms == 0 => {
                invalid("the disk sync delay must be above 0 and at most 5 minutes")
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the fault depends on the node's state at the time of its injection.
    pub fn captures_state(&self) -> bool {
        matches!(self, Self::Lag | Self::Hold { .. })
    }

    /// Returns whether the node stops once the fault takes effect.
    pub fn stops_node(&self) -> bool {
        matches!(self, Self::SyncFails { .. } | Self::DiskFull { .. } | Self::ReadFails { .. })
    }

    /// Describes the fault from the point of view of its node.
    pub fn describe(&self) -> String {
        match self {
            Fault::Cut { with: scope, direction } => {
                format!("cut from {}{}", describe_scope(scope), direction_suffix(*direction))
            }
            Fault::Delay { with: scope, direction, by_ms, jitter_ms } => {
                let jitter = match jitter_ms {
                    0 => String::new(),
                    jitter => format!(" plus up to {} of jitter", format_millis(*jitter)),
                };
                let by = format_millis(*by_ms);
                let suffix = direction_suffix(*direction);
                format!("delay of {by}{jitter} on connections with {}{suffix}", describe_scope(scope))
            }
            Fault::Lose { with: scope, direction, share } => format!(
                "{}% packet loss on connections with {}{}",
                // Rounding hides the error of the multiplication.
                (share * 1e12).round() / 1e10,
                describe_scope(scope),
                direction_suffix(*direction)
            ),
            Fault::Bandwidth { with: scope, direction, bits_per_second } => format!(
                "bandwidth limited to {bits_per_second} on connections with {}{}",
                describe_scope(scope),
                direction_suffix(*direction)
            ),
            Fault::SyncFails { after } => {
                format!("disk syncs fail{}", after_suffix(*after, "syncs"))
            }
            Fault::DiskFull { after } => {
                format!("the disk is full{}", after_suffix(*after, "writes"))
            }
            Fault::SlowDisk { by_ms } => {
                format!("each disk sync takes {} longer", format_millis(*by_ms))
            }
            Fault::HungDisk => "all disk I/O hangs".to_owned(),
            Fault::ReadFails { after } => {
                format!("disk reads fail{}", after_suffix(*after, "reads"))
            }
            Fault::Outage { .. } => "outage: cut from all other Regions".to_owned(),
            Fault::Lag => "lag: new writes are invisible".to_owned(),
            Fault::Hold { key, pending_rotations } => Self::describe_hold(key.as_ref(), *pending_rotations),
        }
    }

    fn describe_hold(key: Option<&HeldKey>, pending_rotations: bool) -> String {
        let rotations = if pending_rotations { " and pending rotations" } else { "" };
        let of_key = key.map_or_default(|key| format!(" of key {}", key.id));
        format!("hold: transient states{rotations}{of_key} do not end")
    }
}

fn describe_scope(scope: &FaultScope) -> String {
    match scope {
        FaultScope::Nodes => "every other node".to_owned(),
        FaultScope::OtherRegions => "all other Regions".to_owned(),
        FaultScope::Clients => "its clients".to_owned(),
        FaultScope::These(targets) => {
            let targets: Vec<_> = targets.iter().map(ToString::to_string).collect();
            targets.join(", ")
        }
    }
}

fn direction_suffix(direction: Direction) -> &'static str {
    match direction {
        Direction::Both => "",
        Direction::In => ", inbound only",
        Direction::Out => ", outbound only",
    }
}

fn after_suffix(after: u64, operations: &str) -> String {
    match after {
        0 => String::new(),
        _ => format!(" after {after} more {operations}"),
    }
}

fn format_millis(ms: u64) -> String {
    humantime::format_duration(Duration::from_millis(ms)).to_string()
}
