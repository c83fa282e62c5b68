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
            enforce_iam: Some(self.enforce_iam),
            account: Some(self.account),
            propagation_delay: Some(self.propagation_delay),
            propagation_affects_writes: self.propagation_affects_writes,
            hold_transient: Some(self.hold_transient),
            attestation_root: self.attestation_root.clone(),
            client_context: self.client_context.clone(),
            request_quotas: self.request_quotas.then_some(self.request_quota_factor),
        }
    }

    /// Adopts a deployment's IAM enforcement and AWS emulation.
    pub fn emulate(&mut self, deployment: &Deployment) {
        self.enforce_iam = deployment.enforce_iam == Some(true);
        self.propagation_delay = deployment.propagation_delay.unwrap_or_default();
        self.propagation_affects_writes = deployment.propagation_affects_writes;
        self.hold_transient = deployment.hold_transient.unwrap_or_default();
        self.attestation_root = deployment.attestation_root.clone();
        self.client_context = deployment.client_context.clone();
        self.request_quotas = deployment.request_quotas.is_some();
        self.request_quota_factor = deployment.request_quotas.unwrap_or(1.0);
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
