//! Reads a Region's `nodes`, which is either a list of nodes or, as in a scenario, their number.

use std::fmt;

use keyrum_types::NodeId;
use serde::Deserialize;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, Deserializer, SeqAccess, Unexpected, Visitor};
use toml::Spanned;

use super::NodePlan;

/// The highest number of nodes, as for `--nodes`. A list can be longer.
const COUNT_MAX: NodeId = 9;

/// Deserializes either form. A number stands for nodes with IDs from 1 and default settings.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Spanned<NodePlan>>, D::Error> {
    let nodes = Spanned::<NodeList>::deserialize(from)?;
    let span = nodes.span();
    Ok(match nodes.into_inner() {
        NodeList::Count(count) => (1..=count).map(|id| Spanned::new(span.clone(), NodePlan::local(id))).collect(),
        NodeList::Listed(nodes) => nodes,
    })
}

/// This is not an untagged enum, which would lose the position and the message of an error inside the list.
enum NodeList {
    Count(NodeId),
    Listed(Vec<Spanned<NodePlan>>),
}

impl<'de> Deserialize<'de> for NodeList {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(NodeListVisitor)
    }
}

struct NodeListVisitor;

impl<'de> Visitor<'de> for NodeListVisitor {
    type Value = NodeList;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a number from 1 to {COUNT_MAX}, or a list such as [{{ id = 1 }}, {{ id = 2 }}]")
    }

    fn visit_i64<E: de::Error>(self, count: i64) -> Result<NodeList, E> {
        match NodeId::try_from(count) {
            Ok(count @ 1..=COUNT_MAX) => Ok(NodeList::Count(count)),
            _ => Err(E::invalid_value(Unexpected::Signed(count), &self)),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, nodes: A) -> Result<NodeList, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(nodes)).map(NodeList::Listed)
    }
}
