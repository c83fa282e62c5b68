//! Collects what the user and the failover check must know about states, plans and exports: which resources were loaded
//! and from where, and the *gaps*, which are the parts that are unknown or could not be loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keyrum_control::failover::{GapCause, GapKind, Note, UnknownValue};
use keyrum_types::{GrantId, account_of, escape_for_terminal, hex};

use crate::catalog::{Catalog, Giver, LoadedResource, LoadedStack, StackFormat};
use crate::position::Position;
use crate::skip::{Kept, Setting, Skip};
use crate::target::Target;

/// The most warnings, and the most gaps, that are printed at a start. The failover check lists every gap.
const LINES_MAX: usize = 20;

/// The place that defines something.
#[derive(Clone)]
pub(super) struct Definition {
    /// The index of the stack in the report.
    pub(super) stack: usize,
    /// The Terraform address. In an export, it is the ARN, or the Region's name.
    pub(super) address: String,
}

/// The stacks, with their resources, warnings and notes.
#[derive(Clone, Default)]
pub(super) struct Report {
    catalog: Catalog,
    /// The number of resources of other services, by the stack's index.
    skipped: BTreeMap<usize, usize>,
    /// The ARNs of the keys and managed policies whose documents a plan knows only after its apply.
    pub(super) late_policies: BTreeSet<String>,
}

impl Report {
    /// Adds a stack, and returns its index.
    pub(super) fn add_stack(&mut self, target: &Target, file: &Path, format: StackFormat) -> usize {
        self.catalog.stacks.push(LoadedStack {
            name: target.name.clone(),
            root_stack: (target.name.clone(), target.region.clone(), target.account),
            account: target.account,
            region: target.region.clone(),
            file: file.to_owned(),
            format,
            resources: BTreeMap::new(),
            // Terraform's outputs can be secrets.
            outputs: BTreeMap::new(),
        });
        self.catalog.stacks.len() - 1
    }

    pub(super) fn stack(&self, definition: &Definition) -> &LoadedStack {
        &self.catalog.stacks[definition.stack]
    }

    pub(super) fn position(&self, definition: &Definition) -> Position {
        Position::of_file(&self.stack(definition).file)
    }

    /// Records a loaded resource. `kind` is its type in CloudFormation.
    pub(super) fn define(&mut self, definition: &Definition, kind: &str, arn: &str) {
        let resource = LoadedResource {
            kind: kind.to_owned(),
            arn: arn.to_owned(),
            is_retained: false,
            is_state_machine_role: false,
            at: self.position(definition),
        };
        self.catalog.stacks[definition.stack].resources.insert(definition.address.clone(), resource);
    }

    pub(super) fn add_givers(&mut self, givers: impl IntoIterator<Item = Giver>) {
        self.catalog.givers.extend(givers);
    }

    /// Records that a resource gives a grant to the key with an ARN.
    pub(super) fn give_grant(&mut self, definition: &Definition, key: String, id: GrantId) {
        self.add_givers([Giver { stack: definition.stack, owner: key, setting: Setting::Grant(Some(hex(&id.0))) }]);
    }

    /// Records that a resource is not loaded, or not as it is in AWS. The reason of a gap follows the address.
    pub(super) fn skip(&mut self, definition: &Definition, skip: Skip) {
        self.skip_as(&definition.address, definition, skip);
    }

    /// Works like [`skip`](Self::skip), for a gap that has another name than the address.
    pub(super) fn skip_as(&mut self, name: &str, definition: &Definition, skip: Skip) {
        *self.skipped.entry(definition.stack).or_default() += usize::from(skip.is_of_other_service());
        let skip = skip.with(|gap| gap.reason = after_address(definition, &gap.reason));
        let (root_stack, at) = (self.stack(definition).root_stack.clone(), self.position(definition));
        self.catalog.skip(&root_stack, name, &at, skip);
    }

    /// Works like [`skip`](Self::skip), and also prints a warning, whose `text` follows the address.
    pub(super) fn skip_with_warning(&mut self, definition: &Definition, skip: Skip, text: &str) {
        self.catalog.warnings.push((self.position(definition), after_address(definition, text)));
        self.skip(definition, skip);
    }

    pub(super) fn note(&mut self, definition: &Definition, note: Note) {
        let root_stack = self.stack(definition).root_stack.clone();
        self.catalog.add_note(&root_stack, note);
    }

    /// Lets `--accept-gap` name a resource, even if it leaves no gap.
    pub(super) fn possible_gap(&mut self, definition: &Definition) {
        self.note(definition, Note::PossibleGap { name: definition.address.clone() });
    }

    /// Adds a gap because two files describe the same resources differently.
    pub(super) fn rival_file(&mut self, one: &Definition, other: &Definition) {
        let files = [one, other].map(|definition| self.stack(definition).file.display().to_string());
        let reason = format!("{} are different versions of the same resources; load only one", files.join(" and "));
        self.skip(one, Skip::gap(GapKind::KeySettings, reason).caused_by(GapCause::RivalFile));
    }

    /// Warns that a file has no resources, and adds a gap, because the right file could change any key's verdict.
    pub(super) fn empty_file(&mut self, file: &Definition) {
        let reason = "it has no resources; if it should, write it again in the module's directory and workspace";
        let skip = Skip::gap(GapKind::KeySettings, reason).caused_by(GapCause::EmptyFile);
        let warning = format!("{reason}. It {}", keyrum_types::text::defines_nothing("`Resources: {}`"));
        self.skip_with_warning(file, skip.keeping([Kept::Stack(self.stack(file).target())]), &warning);
    }

    /// Returns whether the files leave open what the resource with an ARN is, or whether it exists.
    pub(super) fn may_have(&self, arn: &str) -> bool {
        self.catalog.unknown.may_have(arn) || self.catalog.unknown.settings.contains_key(arn)
    }

    /// Returns the settings of the resource with an ARN that the files do not show.
    pub(super) fn unknown_settings(&self, arn: &str) -> impl Iterator<Item = &Setting> + use<'_> {
        self.catalog.unknown.settings.get(arn).into_iter().flatten()
    }

    /// Returns the catalog, and the summary for the user.
    pub(super) fn finish(mut self) -> (Catalog, String) {
        let warnings = &mut self.catalog.warnings;
        if let Some((at, _)) = warnings.get(LINES_MAX) {
            let rest = (at.clone(), format!("{} more warnings are not shown", warnings.len() - LINES_MAX));
            warnings.truncate(LINES_MAX);
            warnings.push(rest);
        }

        let mut summary = String::new();
        for (index, stack) in self.catalog.stacks.iter().enumerate() {
            summary += &describe(stack, self.skipped.get(&index).copied().unwrap_or(0));
        }

        let gaps = self.catalog.notes.values().flatten().filter_map(|note| match note {
            Note::Gap(gap) if gap.value != Some(UnknownValue::Holder) => Some(&gap.reason),
            _ => None,
        });
        let gaps = Vec::from_iter(gaps);
        summary.extend(gaps.iter().take(LINES_MAX).map(|reason| format!("  unknown: {reason}\n")));
        if gaps.len() > LINES_MAX {
            summary +=
                &format!("  {} more parts are unknown; `keyrum failover check` lists them\n", gaps.len() - LINES_MAX);
        }
        (self.catalog, summary)
    }
}

fn after_address(definition: &Definition, text: &str) -> String {
    escape_for_terminal(&format!("{}: {text}", definition.address)).into_owned()
}

/// Returns a stack's line in the summary, with its accounts and the number of resources of each type.
fn describe(stack: &LoadedStack, skipped: usize) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    let mut accounts = BTreeSet::<&str>::new();
    for resource in stack.resources.values() {
        *counts.entry(resource.kind.rsplit("::").next().unwrap_or_default()).or_default() += 1;
        accounts.extend(account_of(&resource.arn));
    }

    let mut text = format!("  stack {}", stack.name);
    if stack.format == StackFormat::Export && stack.resources.values().all(|resource| !resource.arn.contains(":iam:")) {
        text += &format!(" in {}", stack.region);
    }
    text += &format!(" from {}", stack.file.display());
    if counts.is_empty() {
        text += ": no keys or identities";
    } else {
        let counts = Vec::from_iter(counts.iter().map(|(kind, count)| format!("{count} {kind}")));
        text += &format!(", account {}: {}", Vec::from_iter(accounts).join(" and "), counts.join(", "));
    }
    if skipped > 0 {
        text += &format!("; skipped {skipped} of other types");
    }
    text + "\n"
}
