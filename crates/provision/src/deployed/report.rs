//! Collects what the user and the failover check must know about states, plans and exports: which resources were loaded
//! and from where, and the *gaps*, which are the parts that are unknown or could not be loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keyrum_control::failover::{Gap, GapCause, GapKind, Note, UnknownValue};
use keyrum_types::{KeyId, Region, account_of, escape_for_terminal};

use crate::catalog::{Catalog, LoadedResource, LoadedStack, StackFormat};
use crate::position::Position;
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

    pub(super) fn note_skipped(&mut self, stack: usize, count: usize) {
        *self.skipped.entry(stack).or_default() += count;
    }

    /// Adds a warning, whose `text` follows the address.
    pub(super) fn warn(&mut self, definition: &Definition, text: &str) {
        let text = escape_for_terminal(&format!("{}: {text}", definition.address)).into_owned();
        self.catalog.warnings.push((self.position(definition), text));
    }

    pub(super) fn note(&mut self, definition: &Definition, note: Note) {
        let root_stack = self.stack(definition).root_stack.clone();
        self.catalog.add_note(&root_stack, note);
    }

    /// Adds a gap about keys, or about any key if there are none. Its `reason` follows the address.
    pub(super) fn key_gap(
        &mut self,
        definition: &Definition,
        kind: GapKind,
        keys: &[KeyId],
        region: Option<&Region>,
        reason: &str,
    ) {
        self.late_key_gap(definition, kind, keys, region, reason, None);
    }

    /// Works like [`key_gap`](Self::key_gap). If there is a `late` value, a plan's apply reveals it, and closes the gap.
    pub(super) fn late_key_gap(
        &mut self,
        definition: &Definition,
        kind: GapKind,
        keys: &[KeyId],
        region: Option<&Region>,
        reason: &str,
        late: Option<UnknownValue>,
    ) {
        let keys = keys.iter().map(KeyId::to_string).collect();
        let gap = Gap { keys, region: region.cloned(), ..self.gap(definition, kind, reason) };
        self.add_gap(definition, gap, late);
    }

    /// Adds the gap of a key that is loaded with a placeholder for its policy.
    pub(super) fn unknown_key_policy(&mut self, definition: &Definition, arn: &str, id: KeyId, region: &Region) {
        let (cause, reason) = if self.late_policies.contains(arn) {
            (GapCause::KnownAfterApply, "the plan does not know its key policy")
        } else {
            (GapCause::NotLoaded, "its key policy is unknown, so the loaded key allows no cryptographic operation")
        };
        let gap = Gap {
            cause,
            value: Some(UnknownValue::KeyPolicy),
            keys: vec![id.to_string()],
            region: Some(region.clone()),
            ..self.gap(definition, GapKind::KeySettings, reason)
        };
        self.note(definition, Note::Gap(gap));
    }

    /// Adds a gap about the permissions of a role or user, or of any. Its `reason` follows the address.
    pub(super) fn permissions_gap(&mut self, definition: &Definition, principal: Option<&str>, reason: &str) {
        self.late_permissions_gap(definition, principal, reason, None);
    }

    /// Works like [`permissions_gap`](Self::permissions_gap), with the `late` value that a plan's apply reveals, if any.
    pub(super) fn late_permissions_gap(
        &mut self,
        definition: &Definition,
        principal: Option<&str>,
        reason: &str,
        late: Option<UnknownValue>,
    ) {
        let gap = Gap { principal: principal.map(str::to_owned), ..self.gap(definition, GapKind::Permissions, reason) };
        self.add_gap(definition, gap, late);
    }

    fn add_gap(&mut self, definition: &Definition, gap: Gap, late: Option<UnknownValue>) {
        let cause = if late.is_some() { GapCause::KnownAfterApply } else { gap.cause };
        self.note(definition, Note::Gap(Gap { cause, value: late, ..gap }));
    }

    /// Lets `--accept-gap` name a resource, even if it leaves no gap.
    pub(super) fn possible_gap(&mut self, definition: &Definition) {
        self.note(definition, Note::PossibleGap { name: definition.address.clone() });
    }

    /// Adds a gap because two files describe the same resources differently.
    pub(super) fn rival_file(&mut self, one: &Definition, other: &Definition) {
        let files = [one, other].map(|definition| self.stack(definition).file.display().to_string());
        let reason = format!("{} are different versions of the same resources; load only one", files.join(" and "));
        let gap = Gap { cause: GapCause::RivalFile, ..self.gap(one, GapKind::KeySettings, &reason) };
        self.note(one, Note::Gap(gap));
    }

    /// Warns that a file has no resources, and adds a gap, because the right file could change any key's verdict.
    pub(super) fn empty_file(&mut self, file: &Definition) {
        let reason = "it has no resources; if it should, write it again in the module's directory and workspace";
        self.warn(file, reason);
        let gap = Gap { cause: GapCause::EmptyFile, ..self.gap(file, GapKind::KeySettings, reason) };
        self.note(file, Note::EmptyFile(gap));
    }

    /// Notes that the account in the ARN of a role, user, group or managed policy is a guess.
    pub(super) fn guessed_account(&mut self, definition: &Definition, arn: &str) {
        let reason = format!(
            "its file shows no account, so {arn} was assumed, but the key admits another account; add the data source \
             aws_caller_identity to its module"
        );
        let gap = Gap {
            cause: GapCause::GuessedAccount,
            principal: Some(arn.to_owned()),
            ..self.gap(definition, GapKind::Permissions, &reason)
        };
        self.note(definition, Note::GuessedAccount(gap));
    }

    /// Notes that a policy allows the use of a key which no file defines.
    pub(super) fn undefined_key(&mut self, policy: &Definition, arn: String, id: KeyId, region: Region) {
        let reason = format!("it allows the use of {arn}, which no loaded file defines; load the state that has it");
        let gap = Gap { cause: GapCause::UndefinedKey, ..self.gap(policy, GapKind::Key, &reason) };
        self.note(
            policy,
            Note::UndefinedKey(Gap { name: arn, keys: vec![id.to_string()], region: Some(region), ..gap }),
        );
    }

    fn gap(&self, definition: &Definition, kind: GapKind, reason: &str) -> Gap {
        let reason = escape_for_terminal(&format!("{}: {reason}", definition.address)).into_owned();
        Gap { source: Some(self.position(definition).to_source()), ..Gap::new(&definition.address, kind, reason) }
    }

    /// Keeps an update from changing or removing the resource with an ARN, which the files describe only in part.
    pub(super) fn leave_undetermined(&mut self, arn: impl Into<String>) {
        self.catalog.undetermined.insert(arn.into());
    }

    /// Keeps an update from removing any resource whose ARN has this start.
    pub(super) fn leave_unlisted(&mut self, arn_start: String) {
        self.catalog.unlisted.push(arn_start);
    }

    /// Returns whether the files leave open what the resource with an ARN is, or whether it exists.
    pub(super) fn may_have(&self, arn: &str) -> bool {
        self.catalog.may_have(arn)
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
