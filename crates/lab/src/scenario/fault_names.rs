//! Resolves the names in a [`FaultTable`]: that of its kind, and those of its nodes.
//!
//! A table may use the name of the kind itself. It may also use a name from `keyrum fault`, and its settings then
//! determine the kind. For example, `kind = "cut"` is `isolate` with `node = 2`, `one-way` if it also has
//! `direction = "in"`, and `sever` without a node.

use keyrum_peers::faults::PartitionShape;
use serde::Deserialize;
use serde::de::{self, Deserializer};

use super::fault_suggestions::unknown_fault_error;
use super::fault_table::FaultTable;
use super::{Direction, FaultKind, Origin};

pub(super) const CUT: &str = "cut";

/// The names from `keyrum fault` that are not the name of a kind, each with the kind that it means for one node.
const CLI_NAMES: [(&str, FaultKind); 3] =
    [(CUT, FaultKind::Isolate), ("kill", FaultKind::Crash), ("flip", FaultKind::BitFlip)];

/// Returns the kind with this name. A name from `keyrum fault` yields the kind that it means for one node.
pub(crate) fn parse_kind(text: &str) -> Result<FaultKind, String> {
    if text.contains(' ') {
        return Err(format!("a kind is one word; write `inject = {text:?}` in a [[fault]] table instead"));
    }

    let kind_names = FaultKind::ALL.map(|kind| (kind.name(), kind));
    let all = || CLI_NAMES.into_iter().chain(kind_names);
    let found = all().find(|(name, _)| *name == text).map(|(_, kind)| kind);
    found.ok_or_else(|| unknown_fault_error(text, all().map(|(name, _)| name)))
}

impl<'de> Deserialize<'de> for FaultKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        parse_kind(&String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

/// Deserializes and validates a fault's name, so that the error for an unknown name has the line of that name.
pub(super) fn known_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    parse_kind(&name).map_err(de::Error::custom)?;
    Ok(name)
}

impl FaultKind {
    /// Returns the kind of a partition with this shape.
    pub(super) fn of_shape(shape: PartitionShape) -> Self {
        match shape {
            PartitionShape::Halves => Self::Halves,
            PartitionShape::Minority => Self::Minority,
            PartitionShape::Bridge => Self::Bridge,
            PartitionShape::Ring => Self::Ring,
        }
    }
}

impl FaultTable {
    /// Turns `random = true` into the fault's origin.
    pub(super) fn resolve_origin(&mut self) {
        if std::mem::take(&mut self.random) {
            self.origin = Origin::Random;
        }
    }

    /// Resolves the fault's node settings, sets `kind` from its name, and removes the settings that only select the
    /// kind. As on the command line, `cut` and `delay` apply to a whole Region unless they name a node.
    pub(super) fn resolve_names(&mut self) -> Result<(), String> {
        if let Some(node_setting) = self.node_setting.take() {
            self.node = Some(
                node_setting.resolve(&mut self.region)?.ok_or("a fault needs one particular node, not \"random\"")?,
            );
        }

        // A `to` of the form `REGION/NODE` names another node instead of a Region.
        if let Some(to) = self.to.take_if(|to| to.contains('/')) {
            let (region, peer) = to.split_once('/').unwrap_or_default();
            let own_region = self.region.get_or_insert_with(|| region.to_owned());
            if own_region != region || self.node.is_none() {
                return Err("a link to a node must start at another node of the same Region".to_owned());
            }
            self.peer = Some(peer.parse()?);
        }

        self.kind = match parse_kind(&self.name)? {
            _ if self.name == CUT => self.partition_kind()?,
            FaultKind::Delay => match (self.latency, self.node) {
                (Some(_), Some(_)) => FaultKind::Slow,
                (Some(_), None) => FaultKind::Distant,
                (None, Some(_)) => return Err("this fault requires `latency`".to_owned()),
                // The kind `delay` has no latency: it holds the traffic between Regions back.
                (None, None) => FaultKind::Delay,
            },
            kind => kind,
        };
        match self.shape {
            Some(_) => Err("only the fault kind `cut` accepts `shape`".to_owned()),
            None => Ok(()),
        }
    }

    /// Returns the kind of partition that the settings of a `cut` fault select.
    fn partition_kind(&mut self) -> Result<FaultKind, String> {
        // Both directions are the default, so treat that value as unset.
        self.direction.take_if(|direction| *direction == Direction::Both);
        let shape = self.shape.take();

        if self.clients.take() == Some(true) {
            return match (shape, self.node) {
                (Some(_), _) => Err("`shape` cannot be combined with `clients`"),
                (_, None) => Err("`clients` requires `node`; list one fault for each node"),
                _ => Ok(FaultKind::CutClient),
            }
            .map_err(str::to_owned);
        }

        Ok(match shape {
            Some(shape) => FaultKind::of_shape(shape),
            None if self.node.is_none() => FaultKind::Sever,
            None if self.peer.is_some() => FaultKind::CutPair,
            None if self.to.is_some() => FaultKind::CutCourier,
            None if self.direction.is_some() => FaultKind::OneWay,
            None => FaultKind::Isolate,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::{ExecutionMode, Scenario};

    /// Returns the kind that a `[[fault]]` table selects. Its settings are separated by `; `.
    fn kind(fault: &str) -> Result<&'static str, String> {
        let text = format!(
            "title = \"t\"\nminutes = 1\n[topology]\nregions = 2\nnodes = 5\n[[fault]]\nat = \"1s\"\nfor = \"1s\"\n{}",
            fault.replace("; ", "\n")
        );
        let execution_mode = ExecutionMode::Processes { power_loss: false };
        let scenario = Scenario::parse("t".as_ref(), &text, execution_mode).map_err(|error| error.to_string())?;
        Ok(scenario.faults().next().unwrap().kind.name())
    }

    /// Catches a name from `keyrum fault` that means a different fault in a scenario file.
    #[test]
    fn the_names_of_the_command_line_select_the_same_faults() {
        for (fault, expected) in [
            ("kind = 'kill'", "crash"),
            ("kind = 'flip'", "bit-flip"),
            ("kind = 'cut'; node = 'leader'", "isolate"),
            ("kind = 'cut'; node = 1; direction = 'both'", "isolate"),
            ("kind = 'cut'; node = 1; direction = 'in'", "one-way"),
            ("kind = 'cut'; node = 1; clients = true", "cut-client"),
            ("kind = 'cut'; shape = 'ring'", "ring"),
            ("kind = 'cut'; node = 1; to = 'us-east-1/3'", "cut-pair"),
            ("kind = 'cut'; region = 'eu-west-1'", "sever"),
            ("kind = 'cut'; to = 'eu-west-1'; direction = 'out'", "sever"),
            ("kind = 'cut'; to = 'eu-west-1'; node = 2", "cut-courier"),
            ("kind = 'delay'; latency = '5ms'; node = 1", "slow"),
            ("kind = 'delay'; latency = '5ms'", "distant"),
            ("kind = 'delay'", "delay"),
            ("kind = 'isolate'; clients = true", "isolate"),
        ] {
            assert_eq!(kind(fault), Ok(expected), "{fault}");
        }

        // Each row is an invalid fault, and the setting that its error must name.
        for (fault, setting) in [
            ("kind = 'kill'; shape = 'ring'", "`shape`"),
            ("kind = 'cut'; shape = 'ring'; to = 'eu-west-1'", "`to`"),
            ("kind = 'cut'; shape = 'minority'; clients = true", "`clients`"),
            ("kind = 'cut'; clients = true", "`node`"),
            ("kind = 'cut'; node = 1; clients = true; direction = 'in'", "`direction`"),
            ("kind = 'delay'; node = 1", "`latency`"),
        ] {
            assert!(kind(fault).unwrap_err().contains(setting), "{fault}");
        }
    }
}
