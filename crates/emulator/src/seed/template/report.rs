//! Collects what was loaded and skipped, for the summary that is printed at startup.

use std::collections::{BTreeMap, BTreeSet};

use super::stacks::{Resource, Stack};

#[derive(Default)]
pub(super) struct Report {
    /// The lines about each stack's loaded resources, by the stack's index.
    loaded: BTreeMap<usize, Vec<String>>,
    /// The skipped resources or properties of each stack, grouped by type or reason.
    skipped: BTreeMap<usize, BTreeMap<String, Vec<String>>>,
    /// The names of the unknown values that were replaced.
    pub(super) placeholders: BTreeSet<String>,
    /// The attached AWS managed policies whose documents Keyrum does not have.
    pub(super) unevaluated: BTreeSet<String>,
}

impl Report {
    pub(super) fn load(&mut self, resource: &Resource, outcome: &str) {
        let line = format!("{}: {outcome}", resource.id);
        self.loaded.entry(resource.stack).or_default().push(line);
    }

    pub(super) fn skip(&mut self, resource: &Resource, reason: &str) {
        let groups = self.skipped.entry(resource.stack).or_default();
        groups
            .entry(reason.to_owned())
            .or_default()
            .push(resource.id.clone());
    }

    pub(super) fn render(mut self, stacks: &[Stack]) -> String {
        let mut text = String::new();
        for (index, Stack { target, .. }) in stacks.iter().enumerate() {
            text += &format!(
                "  stack {} in {}, account {}\n",
                target.name, target.region, target.account
            );
            for line in self.loaded.remove(&index).unwrap_or_default() {
                text += &format!("    {line}\n");
            }
            for (reason, ids) in self.skipped.remove(&index).unwrap_or_default() {
                text += &format!("    skipped {} ({reason})\n", ids.join(", "));
            }
        }
        for (label, names) in [
            (
                "placeholders, which cannot change a KMS decision",
                self.placeholders,
            ),
            (
                "AWS managed policies that allow nothing in Keyrum",
                self.unevaluated,
            ),
        ] {
            if !names.is_empty() {
                text += &format!("  {label}: {}\n", Vec::from_iter(names).join(", "));
            }
        }
        text
    }
}
