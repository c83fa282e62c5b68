//! Maps a fault's name in a scenario file to its kind.
//!
//! A file may use the names of `keyrum fault` and the control API, which select a kind together with the fault's
//! settings, or the name of the kind itself.

use keyrum_peers::faults::Shape;
use serde::Deserialize;
use serde::de::{self, Deserializer};

use super::{Direction, FaultKind, FaultPlan};

const CUT: &str = "cut";

/// The names of `keyrum fault` that no kind has, each with the kind that it means without further settings.
const COMMON_NAMES: [(&str, FaultKind); 3] = [
    (CUT, FaultKind::Isolate),
    ("kill", FaultKind::Crash),
    ("flip", FaultKind::BitFlip),
];

fn kind_named(text: &str) -> Result<FaultKind, String> {
    if text == "read-fails" {
        return Err("scenarios do not support `read-fails`, because a running node seldom reads its disk; inject it \
                    with `keyrum fault read-fails`"
            .to_owned());
    }
    let own = FaultKind::ALL.map(|kind| (kind.name(), kind));
    let mut all = COMMON_NAMES.iter().chain(&own);
    let names: Vec<_> = all.clone().map(|(name, _)| *name).collect();
    let found = all.find(|(name, _)| *name == text).map(|(_, kind)| *kind);
    found.ok_or_else(|| {
        format!(
            "unknown fault kind {text:?}; the kinds are {}",
            names.join(", ")
        )
    })
}

impl<'de> Deserialize<'de> for FaultKind {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        kind_named(&String::deserialize(from)?).map_err(de::Error::custom)
    }
}

/// Deserializes a name, so that an unknown one is reported with its own line.
pub(super) fn known_name<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let name = String::deserialize(from)?;
    kind_named(&name).map_err(de::Error::custom)?;
    Ok(name)
}

impl FaultPlan {
    /// Sets `kind` from the name, and removes the settings that only select the kind.
    pub(super) fn resolve_kind(&mut self) -> Result<(), String> {
        self.kind = match kind_named(&self.name)? {
            _ if self.name == CUT => self.partition(),
            // Without a latency, `delay` keeps its released meaning.
            FaultKind::Delay if self.latency.is_some() => match self.between_regions.take() {
                Some(true) => FaultKind::Distant,
                _ => FaultKind::Slow,
            },
            kind => kind,
        };
        match self.shape {
            Some(_) => Err("only `cut` accepts `shape`".to_owned()),
            None => Ok(()),
        }
    }

    fn partition(&mut self) -> FaultKind {
        let between_regions = self.between_regions.take() == Some(true);
        let one_way = self
            .direction
            .take_if(|way| *way == Direction::Both)
            .is_none()
            && self.direction.is_some();
        match self.shape.take() {
            Some(Shape::Halves) => FaultKind::Halves,
            Some(Shape::Minority) => FaultKind::Minority,
            Some(Shape::Bridge) => FaultKind::Bridge,
            Some(Shape::Ring) => FaultKind::Ring,
            None if self.to.is_some() && self.node.is_some() => FaultKind::CutCourier,
            None if self.to.is_some() || between_regions => FaultKind::Sever,
            None if self.clients.take() == Some(true) => FaultKind::CutClient,
            None if one_way => FaultKind::OneWay,
            None => FaultKind::Isolate,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::{Scenario, Stage};

    fn kind(fault: &str) -> Result<&'static str, String> {
        let text = format!(
            "title = \"t\"\nminutes = 1\n[topology]\nregions = 2\nnodes = 5\n[[fault]]\nat = \"1s\"\nfor = \"1s\"\n{}",
            fault.replace("; ", "\n")
        );
        let stage = Stage::Processes { power_loss: false };
        let scenario =
            Scenario::parse("t".as_ref(), &text, stage).map_err(|error| error.to_string())?;
        Ok(scenario.faults().next().unwrap().kind.name())
    }

    /// Catches a name of `keyrum fault` that means another fault in a file, and a released name that changed meaning.
    #[test]
    fn the_names_of_the_command_line_select_the_same_faults() {
        for (fault, expected) in [
            ("kind = 'kill'", "crash"),
            ("kind = 'flip'", "bit-flip"),
            ("kind = 'cut'", "isolate"),
            ("kind = 'cut'; direction = 'both'", "isolate"),
            ("kind = 'cut'; direction = 'in'", "one-way"),
            ("kind = 'cut'; clients = true", "cut-client"),
            ("kind = 'cut'; shape = 'ring'", "ring"),
            ("kind = 'cut'; between_regions = true", "sever"),
            ("kind = 'cut'; to = 'eu-west-1'; direction = 'out'", "sever"),
            ("kind = 'cut'; to = 'eu-west-1'; node = 2", "cut-courier"),
            ("kind = 'delay'; latency = '5ms'", "slow"),
            (
                "kind = 'delay'; latency = '5ms'; between_regions = true",
                "distant",
            ),
            ("kind = 'delay'", "delay"),
            ("kind = 'isolate'; clients = true", "isolate"),
        ] {
            assert_eq!(kind(fault), Ok(expected), "{fault}");
        }
        for (fault, setting) in [
            ("kind = 'kill'; shape = 'ring'", "`shape`"),
            ("kind = 'cut'; shape = 'ring'; to = 'eu-west-1'", "`to`"),
            ("kind = 'cut'; between_regions = true; node = 1", "`node`"),
            (
                "kind = 'cut'; clients = true; direction = 'in'",
                "`direction`",
            ),
        ] {
            assert!(kind(fault).unwrap_err().contains(setting), "{fault}");
        }
    }
}
