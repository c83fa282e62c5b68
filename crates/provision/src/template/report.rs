//! Collects which resources of the CloudFormation templates were loaded and which were skipped. The result is a summary
//! that is printed at startup, and the *catalog*, which describes the loaded stacks to other code.
//!
//! Every step that reads the templates adds to one [`Report`]. For a template with a key and a bucket, the summary is:
//!
//! ```text
//!   stack app in us-east-1, account 111122223333
//!     Key: arn:aws:kms:us-east-1:111122223333:key/...
//!     skipped Bucket (AWS::S3::Bucket)
//! ```

use std::collections::{BTreeMap, BTreeSet};

use keyrum_control::failover::Note;

use super::node::TemplateNode;
use super::stacks::{Resource, SamOwner, Stack};
use crate::catalog::{Catalog, LoadedResource, PolicyLines};
use crate::position::Position;
use crate::skip::Skip;

/// The outcome of each resource, and the warnings.
#[derive(Default)]
pub(super) struct Report {
    /// The lines about each stack's loaded resources, by the stack's index.
    loaded: BTreeMap<usize, Vec<String>>,
    /// The skipped resources or properties of each stack, grouped by type or reason.
    skipped: BTreeMap<usize, BTreeMap<String, Vec<String>>>,
    /// The names of the missing or derived values that a placeholder replaces in a policy.
    pub(super) placeholders: BTreeSet<String>,
    /// Those of the `placeholders` that are in a statement about `iam:PassRole`.
    pub(super) pass_role_placeholders: BTreeSet<String>,
    /// The attached AWS managed policies whose documents Keyrum does not have.
    pub(super) unevaluated: BTreeSet<String>,
    /// The lines about the values in policies that were derived for skipped resources.
    derived: BTreeSet<String>,
    /// The resources that have an ARN, by the stack's index and the logical ID. After the checks, `template` moves them
    /// into the catalog's stacks, and [`defines`](Self::defines) no longer finds them.
    pub(super) resources: BTreeMap<usize, BTreeMap<String, LoadedResource>>,
    /// The notes for the failover check, each with the index of its stack.
    pub(super) notes: Vec<(usize, Note)>,
    /// The catalog, still without its stacks.
    pub(super) catalog: Catalog,
}

impl Report {
    /// Works like [`skip_in`](Self::skip_in), and also prints a warning.
    pub(super) fn skip_with_warning(&mut self, stack: usize, name: &str, at: &Position, skip: Skip, text: String) {
        self.catalog.warnings.push((at.clone(), text));
        self.skip_in(stack, name, at, skip);
    }

    /// Warns that the deployment would fail. That is a gap, because AWS will not have what Keyrum has loaded.
    pub(super) fn undeployable(&mut self, stack: usize, name: &str, at: &Position, text: String) {
        self.skip_with_warning(stack, name, at, Skip::permissions(None, text.trim_end_matches('.')), text);
    }

    /// Records that a resource is not loaded, wholly or in part. The summary lists it under `label`.
    pub(super) fn skip(&mut self, resource: &Resource, label: &str, skip: Skip) {
        let ids = self.skipped.entry(resource.stack).or_default().entry(label.to_owned()).or_default();
        if ids.last() != Some(&resource.id) {
            ids.push(resource.id.clone());
        }
        self.skip_in(resource.stack, &resource.id, &resource.node.at, skip);
    }

    /// Records that the input `name` of the stack with this index is not loaded, without a line in the summary.
    pub(super) fn skip_in(&mut self, stack: usize, name: &str, at: &Position, skip: Skip) {
        self.notes.extend(skip.record(name, at, &mut self.catalog.unknown).map(|note| (stack, note)));
    }

    /// Reports a loaded resource that has an ARN, and adds it to its stack's resources.
    pub(super) fn define(&mut self, resource: &Resource, arn: &str) {
        self.note_loaded(resource, arn);

        // Every `DeletionPolicy` but `Delete` counts as Retain, even a function, because keeping a resource by mistake
        // is harmless.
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

    /// Returns whether the stack with this index defines the resource with an ARN.
    pub(super) fn defines(&self, stack: usize, arn: &str) -> bool {
        self.resources.get(&stack).is_some_and(|resources| resources.values().any(|resource| resource.arn == arn))
    }

    /// Records where a policy's statements are in the template. `owner` is an ARN, and only an inline policy has a
    /// `name`.
    pub(super) fn add_policy(&mut self, owner: &str, name: Option<&str>, statements: Vec<Position>) {
        self.catalog.policies.push(PolicyLines { owner: owner.to_owned(), name: name.map(str::to_owned), statements });
    }

    /// Reports the derived values at any depth of a policy. The user's tests need them to meet its conditions.
    pub(super) fn note_derived(&mut self, node: &TemplateNode) {
        if let Some(name) = &node.derived_from
            && let Ok(text) = node.text()
        {
            self.derived.insert(format!("  derived from {name}: {text}\n"));
        }
        node.children().for_each(|child| self.note_derived(child));
    }

    /// Adds the line `LOGICAL_ID: OUTCOME` to the summary.
    pub(super) fn note_loaded(&mut self, resource: &Resource, outcome: &str) {
        let line = format!("{}: {outcome}", resource.id);
        self.loaded.entry(resource.stack).or_default().push(line);
    }

    /// Returns the summary, and removes the lines about the stacks from the report.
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
            ("placeholders that match no role in AddRoleToInstanceProfile", &self.pass_role_placeholders),
            ("AWS managed policies that allow nothing in Keyrum", &self.unevaluated),
        ] {
            if !names.is_empty() {
                text += &format!("  {label}: {}\n", Vec::from_iter(names.iter().cloned()).join(", "));
            }
        }
        text
    }
}
