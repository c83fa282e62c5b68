//! Applies a command's flags to a topology.
//!
//! The nodes of `keyrum cluster up` read a copy of the topology file, so the flags are written into the file's text. They
//! are then validated like the file's own settings.

use std::path::Path;

use toml::de::DeTable;

use super::{Topology, TopologyError};
use crate::deployment::Deployment;

impl Topology {
    /// Parses the `text` of `file`, in which the TOML lines `settings` replace the top-level settings of the same names.
    /// Also returns the resulting text.
    pub fn parse_with(file: &Path, text: &str, settings: &str) -> Result<(Self, String), TopologyError> {
        let merged = format!("{settings}{}", remove_settings(text, settings));
        let added_lines = settings.lines().count();
        match Self::parse(file, &merged) {
            Ok(topology) => Ok((topology, merged)),
            Err(TopologyError::Invalid { file, line: Some(line), what }) => {
                let line = (line > added_lines).then(|| line - added_lines);
                Err(TopologyError::Invalid { file, line, what })
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the deployment that this topology describes.
    pub fn deployment(&self) -> Deployment {
        let regions = self.regions.iter().map(|plan| plan.name.get_ref().clone());
        Deployment {
            regions: regions.collect(),
            seed_files: self.seed_files.clone(),
            seed_parameters: self.seed_parameters.clone(),
            identities: self.identities.clone(),
            account: Some(self.account),
            emulation: self.emulation.clone(),
        }
    }
}

/// Returns `text` without the top-level settings that `replacements` has. All other lines keep their numbers.
fn remove_settings(text: &str, replacements: &str) -> String {
    // The caller reports a syntax error, when it parses the result.
    let (table, _) = DeTable::parse_recoverable(text);
    let (replacements, _) = DeTable::parse_recoverable(replacements);
    let replaced = table
        .get_ref()
        .iter()
        .filter(|(name, value)| !value.get_ref().is_table() && replacements.get_ref().contains_key(&**name.get_ref()));
    let spans = Vec::from_iter(replaced.map(|(name, value)| name.span().start..value.span().end));
    let is_kept = |(at, c): &(usize, char)| *c == '\n' || !spans.iter().any(|span| span.contains(at));
    text.char_indices().filter(is_kept).map(|(_, c)| c).collect()
}
