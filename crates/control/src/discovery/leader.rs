//! Parses and resolves targets such as `us-east-1/leader` and `us-east-1/follower`, which name a node by its role.

use std::fmt;
use std::str::FromStr;

use keyrum_consensus::Role;
use keyrum_peers::NodeName;
use keyrum_peers::faults::NodeOrRegion;
use keyrum_types::{NodeId, Region};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::discovery::RunningCluster;
use crate::{ControlError, status};

/// Selects one node of a Region, by its current role or by its ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeChoice {
    /// The current leader.
    Leader,
    /// The node that comes this many positions after the leader, in the circular order of IDs.
    Follower(u8),
    /// The node with this ID.
    Number(NodeId),
}

impl NodeChoice {
    /// The first node after the leader.
    pub const FOLLOWER: Self = Self::Follower(1);

    /// Returns the ID of the selected node among a Region's `nodes`. Fails if the node is not a member, or if a role is
    /// selected and the Region has no leader.
    pub fn select_from(self, nodes: &[NodeId], leader: Option<NodeId>) -> Result<NodeId, String> {
        let offset = match self {
            Self::Number(node) if nodes.contains(&node) => return Ok(node),
            Self::Number(node) => return Err(format!("node {node} is not a member")),
            Self::Leader => 0,
            Self::Follower(nth) => usize::from(nth),
        };
        let leader_index = nodes.iter().position(|node| Some(*node) == leader);
        let leader_index = leader_index.ok_or("the Region has no leader")?;
        Ok(nodes[(leader_index + offset) % nodes.len()])
    }

    /// Checks that a Region with `node_count` initial nodes has a node with this role. Only `follower2` and later
    /// followers can fail this check.
    pub fn check_role(self, node_count: NodeId) -> Result<(), String> {
        match self {
            Self::Follower(nth @ 2..) if NodeId::from(nth) >= node_count => {
                Err(format!("a Region of {node_count} nodes has no {self}"))
            }
            _ => Ok(()),
        }
    }
}

impl FromStr for NodeChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let choice = match (text, text.strip_prefix("follower")) {
            ("leader", _) => Some(Self::Leader),
            (_, Some("")) => Some(Self::FOLLOWER),
            (_, Some(nth)) => nth.parse().ok().filter(|nth| *nth > 0).map(Self::Follower),
            (_, None) => text.parse().ok().map(Self::Number),
        };
        choice.ok_or_else(|| format!("{text:?} is not a node; use leader, follower, follower2 or a node ID"))
    }
}

impl fmt::Display for NodeChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader => f.write_str("leader"),
            Self::Follower(1) => f.write_str("follower"),
            Self::Follower(nth) => write!(f, "follower{nth}"),
            Self::Number(node) => write!(f, "{node}"),
        }
    }
}

/// The target of a command: either an explicit `T`, such as a node name, or the node with a role in a Region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OrLeader<T> {
    /// A target that is named explicitly.
    Named(T),
    /// The node that has this role when the request is executed.
    Role(Region, NodeChoice),
}

impl<T: Clone + Into<NodeOrRegion>> OrLeader<T> {
    /// Returns the target's Region.
    pub fn region(&self) -> Region {
        match self {
            Self::Named(named) => named.clone().into().region,
            Self::Role(region, _) => region.clone(),
        }
    }
}

impl<T: FromStr> FromStr for OrLeader<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        match text.split_once('/').map(|(region, role)| (region.parse(), role.parse())) {
            Some((Ok(region), Ok(role @ (NodeChoice::Leader | NodeChoice::Follower(_))))) => {
                Ok(Self::Role(region, role))
            }
            _ => text.parse().map(Self::Named),
        }
    }
}

impl<T: fmt::Display> fmt::Display for OrLeader<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(named) => named.fmt(f),
            Self::Role(region, role) => write!(f, "{region}/{role}"),
        }
    }
}

impl<T: fmt::Display> Serialize for OrLeader<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de, T: FromStr<Err: fmt::Display>> Deserialize<'de> for OrLeader<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// The error for a Region that has no leader.
#[derive(Debug, thiserror::Error)]
#[error(
    "nothing was changed: {0} has no leader at the moment. A quorum of connected nodes elects one within a few \
     seconds; check the nodes with `keyrum cluster status`"
)]
struct NoLeader(Region);

impl<T: From<NodeName> + Clone> OrLeader<T> {
    /// Returns the named value, or the node that has the role now.
    pub async fn resolve(&self, cluster: &RunningCluster) -> Result<T, ControlError> {
        match self {
            Self::Named(named) => Ok(named.clone()),
            Self::Role(region, role) => {
                let leader = leader(cluster, region).await?;
                let mut ids = Vec::from_iter(cluster.nodes_of(region).iter().map(|node| node.id));
                ids.sort_unstable();
                if matches!(role, NodeChoice::Follower(nth) if usize::from(*nth) >= ids.len()) {
                    return Err(ControlError::Invalid(format!(
                        "nothing was changed: {region} has too few nodes to have a {role}; list them with `keyrum cluster status`"
                    )));
                }
                let id = role.select_from(&ids, Some(leader.id)).map_err(ControlError::Conflict)?;
                Ok(NodeName { id, ..leader }.into())
            }
        }
    }
}

/// Returns a Region's current leader.
pub async fn leader(cluster: &RunningCluster, region: &Region) -> Result<NodeName, ControlError> {
    cluster.check_region(region)?;
    match status::best_node(cluster, region).await {
        Some((name, Role::Leader)) => Ok(name),
        _ => Err(ControlError::conflict(NoLeader(region.clone()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches `REGION/leader` that is parsed as a node ID, and a leader target with an invalid Region that is
    /// accepted.
    #[test]
    fn leader_parses_in_place_of_a_node_id() {
        let is_leader_target = |text: &str| matches!(text.parse(), Ok(OrLeader::<NodeOrRegion>::Role(region, NodeChoice::Leader)) if region.as_str() == "us-east-1");
        assert!(is_leader_target("us-east-1/leader"));
        assert!(!is_leader_target("us-east-1/1") && !is_leader_target("us-east-1"));
        for bad in ["nowhere/leader", "/leader", "leader", "us-east-1/Leader"] {
            assert!(bad.parse::<OrLeader<NodeName>>().is_err(), "{bad}");
        }
    }
}
