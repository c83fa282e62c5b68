//! Collects what was loaded and skipped, for the catalog and for the summary that is printed at startup.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{Catalog, LoadedResource, PolicyLines};
use super::node::{Node, Position};
use super::stacks::{Resource, SamOwner, Stack};

#[derive(Default, Clone)]
pub(super) struct Report {
    /// The lines about each stack's loaded resources, by the stack's index.
    loaded: BTreeMap<usize, Vec<String>>,
    /// The skipped resources or properties of each stack, grouped by type or reason.
    skipped: BTreeMap<usize, BTreeMap<String, Vec<String>>>,
    /// The names of the unknown values that were replaced.
    pub(super) placeholders: BTreeSet<String>,
    /// The attached AWS managed policies whose documents Keyrum does not have.
    pub(super) unevaluated: BTreeSet<String>,
    /// The values in policies that were derived for skipped resources.
    derived: BTreeSet<String>,
    /// The resources that have an ARN, by the stack's index and the logical ID.
    pub(super) resources: BTreeMap<usize, BTreeMap<String, LoadedResource>>,
    /// The catalog, still without its stacks.
    pub(super) catalog: Catalog,
}

impl Report {
    pub(super) fn warn(&mut self, at: &Position, text: String) {
        self.catalog.warnings.push((at.clone(), text));
    }

    /// Reports a loaded resource that has an ARN.
    pub(super) fn define(&mut self, resource: &Resource, arn: &str) {
        self.load(resource, arn);
        // A policy that is a function counts as Retain, which is the harmless mistake.
        let policy = resource.node.find(&["DeletionPolicy"]);
        let loaded = LoadedResource {
            is_retained: policy.is_some_and(|policy| !matches!(policy.text(), Ok("Delete"))),
            is_state_machine_role: resource.sam_owner == Some(SamOwner::StateMachine),
            kind: resource.kind.clone(),
            arn: arn.to_owned(),
            at: resource.node.at.clone(),
        };
        self.resources.entry(resource.stack).or_default().insert(resource.id.clone(), loaded);
    }

    pub(super) fn defines(&self, stack: usize, arn: &str) -> bool {
        self.resources.get(&stack).is_some_and(|resources| resources.values().any(|resource| resource.arn == arn))
    }

    pub(super) fn add_policy(&mut self, owner: &str, name: Option<&str>, statements: Vec<Position>) {
        let (owner, name) = (owner.to_owned(), name.map(str::to_owned));
        self.catalog.policies.push(PolicyLines { owner, name, statements });
    }

    /// Reports the derived values at any depth, which a test needs in order to meet a condition.
    pub(super) fn note_derived(&mut self, node: &Node) {
        if let Some(name) = &node.derived_from
            && let Ok(text) = node.text()
        {
            self.derived.insert(format!("  derived from {name}: {text}\n"));
        }
        node.children().for_each(|child| self.note_derived(child));
    }

    pub(super) fn load(&mut self, resource: &Resource, outcome: &str) {
        let line = format!("{}: {outcome}", resource.id);
        self.loaded.entry(resource.stack).or_default().push(line);
    }

    pub(super) fn skip(&mut self, resource: &Resource, reason: &str) {
        let groups = self.skipped.entry(resource.stack).or_default();
        groups.entry(reason.to_owned()).or_default().push(resource.id.clone());
    }

    pub(super) fn render(&mut self, stacks: &[Stack]) -> String {
        let mut text = String::new();
        for (index, Stack { target, .. }) in stacks.iter().enumerate() {
            text += &format!("  stack {} in {}, account {}\n", target.name, target.region, target.account);
            for line in self.loaded.remove(&index).unwrap_or_default() {
                text += &format!("    {line}\n");
            }
            for (reason, ids) in self.skipped.remove(&index).unwrap_or_default() {
                text += &format!("    skipped {} ({reason})\n", ids.join(", "));
            }
        }
        text.extend(self.derived.iter().map(String::as_str));
        for (label, names) in [
            ("placeholders, which cannot change a KMS decision", &self.placeholders),
            ("AWS managed policies that allow nothing in Keyrum", &self.unevaluated),
        ] {
            if !names.is_empty() {
                text += &format!("  {label}: {}\n", Vec::from_iter(names.iter().cloned()).join(", "));
            }
        }
        text
    }
}
