//! The faults that occur only where a scenario names them.

use keyrum_lab::scenario::{FaultPlan, NamedFault, NodeChoice};
use keyrum_server::answers::AnswerFault;

use crate::place;

/// One of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Named {
    /// Calls are answered so.
    Answer(SharedAnswerFault),
    /// A node's clock is ahead by this much in the end, in milliseconds, and the next one's behind.
    ClockDrift { node: NodeChoice, by_ms: i64 },
    /// Nothing comes through the connections that a node and the others have now; others can be made.
    HalfOpen { node: NodeChoice },
    /// A second process wants to start on the node's disk.
    SecondStart { node: NodeChoice },
    /// The Region is cut off, and so many days pass everywhere before it is back.
    Away { days: u64 },
    /// Certificates were made to end then.
    CertificatesEnd,
}

/// What calls are answered. Lives as long as the program: a run is all that one does.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct SharedAnswerFault(pub(crate) &'static AnswerFault);

// A share is a number.
impl Eq for SharedAnswerFault {}

impl Named {
    /// As a scenario words it.
    pub(crate) fn of(kind: NamedFault, wanted: &FaultPlan, region: usize, seed: u64) -> Self {
        let node = wanted.node.unwrap_or(NodeChoice::Leader);
        match kind {
            NamedFault::Answer => {
                let fault = wanted.answers(place::region(region).as_str(), seed);
                let fault = fault.expect("the scenario was checked");
                Self::Answer(SharedAnswerFault(Box::leak(Box::new(fault))))
            }
            NamedFault::ClockDrift => Self::ClockDrift {
                node,
                by_ms: wanted.by.map_or(0, |by| by.0),
            },
            NamedFault::HalfOpen => Self::HalfOpen { node },
            NamedFault::SecondStart => Self::SecondStart { node },
            NamedFault::Away => Self::Away {
                days: wanted.days.unwrap_or(1),
            },
            NamedFault::CertificatesEnd => Self::CertificatesEnd,
        }
    }

    pub(crate) fn kind(self) -> NamedFault {
        match self {
            Self::Answer(_) => NamedFault::Answer,
            Self::ClockDrift { .. } => NamedFault::ClockDrift,
            Self::HalfOpen { .. } => NamedFault::HalfOpen,
            Self::SecondStart { .. } => NamedFault::SecondStart,
            Self::Away { .. } => NamedFault::Away,
            Self::CertificatesEnd => NamedFault::CertificatesEnd,
        }
    }

    pub(crate) fn node_mut(&mut self) -> Option<&mut NodeChoice> {
        match self {
            Self::ClockDrift { node, .. }
            | Self::HalfOpen { node }
            | Self::SecondStart { node } => Some(node),
            Self::Answer(_) | Self::Away { .. } | Self::CertificatesEnd => None,
        }
    }
}
