//! How a scenario names a node: `"leader"`, `"follower"` or a number in the Region that is meant anyway, or as
//! everywhere else with its Region, such as `"us-east-1/leader"` and `"us-east-1/2"`.

use std::fmt;

use keyrum_types::NodeId;
use serde::Deserialize;
use serde::de::{self, Deserializer, Visitor};

use super::NodeChoice;

/// A node as it stands in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Named {
    region: Option<String>,
    choice: NodeChoice,
}

/// The node that is named; its Region becomes the one that is meant.
pub(super) fn settle(
    named: Option<Named>,
    region: &mut Option<String>,
) -> Result<Option<NodeChoice>, String> {
    let Some(Named {
        region: its,
        choice,
    }) = named
    else {
        return Ok(None);
    };
    match (&*region, its) {
        (Some(said), Some(its)) if *said != its => Err(format!(
            "`node` names a node in {its}, but `region` is {said}; name the Region in only one of \
             the two settings"
        )),
        (_, its) => {
            *region = its.or_else(|| region.take());
            Ok(Some(choice))
        }
    }
}

fn choice(text: &str) -> Option<NodeChoice> {
    match text {
        "leader" => Some(NodeChoice::Leader),
        "follower" => Some(NodeChoice::Follower),
        _ => None,
    }
}

impl<'de> Deserialize<'de> for Named {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Choice;
        impl Visitor<'_> for Choice {
            type Value = Named;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(
                    "\"leader\", \"follower\" or a node number, optionally with a Region, such \
                     as \"us-east-1/leader\"",
                )
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Named, E> {
                let (region, node) = match text.split_once('/') {
                    Some((region, node)) => (Some(region.to_owned()), node),
                    None => (None, text),
                };
                let number = || node.parse().ok().map(NodeChoice::Number);
                // Alone, a number is written as one.
                let number = region.as_ref().and_then(|_| number());
                let choice = choice(node).or(number);
                let wrong = || E::invalid_value(de::Unexpected::Str(text), &self);
                choice
                    .map(|choice| Named { region, choice })
                    .ok_or_else(wrong)
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<Named, E> {
                let id = NodeId::try_from(number);
                let wrong = |_| E::invalid_value(de::Unexpected::Signed(number), &self);
                let choice = id.map(NodeChoice::Number).map_err(wrong)?;
                Ok(Named {
                    region: None,
                    choice,
                })
            }
        }
        from.deserialize_any(Choice)
    }
}
