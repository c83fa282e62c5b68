//! Parses and resolves a scenario's references to nodes. A scenario names a node by its role or ID, optionally with its
//! Region, such as `"us-east-1/leader"`.

use std::fmt;

pub use keyrum_control::discovery::leader::NodeChoice;
use keyrum_types::NodeId;
use serde::Deserialize;
use serde::de::{self, Deserializer, Visitor};

/// Returns the first of `nodes` with a higher ID than `node`, wrapping around to the first node.
pub(crate) fn next_node(nodes: &[NodeId], node: NodeId) -> NodeId {
    *nodes.iter().find(|other| **other > node).unwrap_or(&nodes[0])
}

/// The value of a `node` setting in a scenario file, before its Region is merged with the `region` setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeSetting {
    region: Option<String>,
    /// `None` for `"random"`, which only a workload accepts.
    choice: Option<NodeChoice>,
}

impl NodeSetting {
    /// Returns the selected node, or `None` for `"random"`. If the name includes a Region, stores it in `region`, and
    /// fails if `region` already names a different one.
    pub(crate) fn resolve(self, region: &mut Option<String>) -> Result<Option<NodeChoice>, String> {
        if let (Some(configured), Some(in_name)) = (&*region, &self.region)
            && configured != in_name
        {
            return Err(format!(
                "`node` names a node in {in_name}, but `region` is {configured}; name the Region in only one of the two settings"
            ));
        }
        *region = self.region.or(region.take());
        Ok(self.choice)
    }
}

impl<'de> Deserialize<'de> for NodeSetting {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NodeSettingVisitor;
        impl Visitor<'_> for NodeSettingVisitor {
            type Value = NodeSetting;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(
                    "\"leader\", \"follower\" or a node number, optionally with a Region, such as \"us-east-1/leader\"",
                )
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<NodeSetting, E> {
                let (region, node) = match text.split_once('/') {
                    Some((region, node)) => (Some(region.to_owned()), node),
                    None => (None, text),
                };
                let choice = (node != "random").then(|| node.parse()).transpose();
                let choice = choice.map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))?;
                Ok(NodeSetting { region, choice })
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<NodeSetting, E> {
                let id = NodeId::try_from(number);
                let id = id.map_err(|_| E::invalid_value(de::Unexpected::Signed(number), &self))?;
                Ok(NodeSetting { region: None, choice: Some(NodeChoice::Number(id)) })
            }
        }
        deserializer.deserialize_any(NodeSettingVisitor)
    }
}
