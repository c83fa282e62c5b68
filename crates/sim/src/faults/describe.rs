//! Describes a planned fault, for reports and for the output of `--shorten`.

use std::fmt;

use keyrum_lab::scenario::{Direction, NodeChoice};

use super::{Fault, Loss, Over};
use crate::named::Named;
use crate::place;

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind())?;
        let node = match *self {
            Self::Minority { node, .. } => Some(node),
            _ => self.node(),
        };
        match node {
            Some(NodeChoice::Leader) => f.write_str(" of the leader")?,
            Some(NodeChoice::Follower) => f.write_str(" of a follower")?,
            Some(NodeChoice::Number(id)) => write!(f, " of node {id}")?,
            None => {}
        }
        let mut details = self.details();
        details.retain(|detail| !detail.is_empty());
        match details.is_empty() {
            true => Ok(()),
            false => write!(f, " ({})", details.join(", ")),
        }
    }
}

impl Fault {
    /// Returns the settings other than the node. A setting with its default value is an empty string.
    fn details(self) -> Vec<String> {
        let flag = |is_set: bool, text: &str| if is_set { text } else { "" }.to_owned();
        let links = |over: Over| flag(matches!(over, Over::Regions), "between Regions");
        let from = |region: usize| format!("from {}", place::region(region));
        match self {
            Self::Crash { loss, quietly, .. } => {
                vec![unsynced(loss), flag(quietly, "connections stay open")]
            }
            Self::Blackout { loss } => vec![unsynced(loss)],
            Self::SyncFails { after_syncs, .. }
            | Self::LostWrites { after_syncs, .. }
            | Self::TornWrites { after_syncs, .. } => vec![format!("after {after_syncs} syncs")],
            Self::Isolate {
                cut, with_clients, ..
            } => vec![direction(cut), flag(with_clients, "clients too")],
            Self::Minority { with_clients, .. } => vec![flag(with_clients, "clients too")],
            Self::CutPair { cut, .. } => vec![direction(cut)],
            Self::CutClient { client, .. } => vec![crate::client_host(client)],
            Self::Sever { from: other, cut } => {
                vec![other.map(from).unwrap_or_default(), direction(cut)]
            }
            Self::CutCourier { to, cut, .. } => vec![from(to), direction(cut)],
            Self::Slow { latency_ms: ms, .. }
            | Self::Distant { latency_ms: ms }
            | Self::SlowDisk { ms, .. } => vec![format!("{ms} ms")],
            Self::Store { latency_ms, .. } => {
                vec![flag(latency_ms > 0, &format!("{latency_ms} ms"))]
            }
            Self::ClockOff { by_ms, .. }
            | Self::ClockJump { by_ms, .. }
            | Self::Named(Named::ClockDrift { by_ms, .. }) => vec![format!("by {by_ms} ms")],
            Self::Lose { over, percent }
            | Self::Repeat { over, percent }
            | Self::Reorder { over, percent } => vec![format!("{percent}%"), links(over)],
            Self::Bandwidth { over, rate } => vec![rate.to_string(), links(over)],
            Self::TimePasses { days } | Self::Named(Named::Away { days }) => {
                vec![format!("{days} days")]
            }
            _ => Vec::new(),
        }
    }
}

fn direction(cut: Direction) -> String {
    match cut {
        Direction::Both => "",
        Direction::In => "inbound only",
        Direction::Out => "outbound only",
    }
    .to_owned()
}

fn unsynced(loss: Loss) -> String {
    match loss {
        Loss::None => "",
        Loss::All => "unsynced writes lost",
        Loss::Some => "some unsynced writes lost",
        Loss::Torn => "unsynced writes torn",
    }
    .to_owned()
}
