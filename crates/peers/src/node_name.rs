//! The cluster-wide name of a node.

use std::fmt;
use std::str::FromStr;

use keyrum_types::{NodeId, Region};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Identifies a node in any Region of the cluster. Its text and serialized form is `REGION/ID`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeName {
    /// The node's Region.
    pub region: Region,
    /// The node's ID within its Region.
    pub id: NodeId,
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.region, self.id)
    }
}

/// The text does not name a node.
#[derive(Debug, Clone, thiserror::Error)]
#[error("expected a node name of the form REGION/ID, such as us-east-1/2")]
pub struct InvalidNodeName;

impl FromStr for NodeName {
    type Err = InvalidNodeName;

    fn from_str(text: &str) -> Result<Self, InvalidNodeName> {
        let (region, id) = text.split_once('/').ok_or(InvalidNodeName)?;
        let region = region.parse().map_err(|_| InvalidNodeName)?;
        match id.parse() {
            Ok(id) if id >= 1 => Ok(Self { region, id }),
            _ => Err(InvalidNodeName),
        }
    }
}

impl Serialize for NodeName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for NodeName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a misparsed or malformed name, which could make a command act on the wrong node.
    #[test]
    fn node_names_have_one_form() {
        let name: NodeName = "eu-west-1/12".parse().unwrap();
        assert_eq!((name.region.as_str(), name.id), ("eu-west-1", 12));
        assert_eq!(name.to_string(), "eu-west-1/12");
        for bad in ["eu-west-1", "eu-west-1/0", "eu-west-1/x", "/1", "x/1"] {
            assert!(bad.parse::<NodeName>().is_err(), "{bad}");
        }
    }
}
