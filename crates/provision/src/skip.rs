//! Defines the one way in which a reader passes over a part of its input.
//!
//! A [`Skip`] is either a *gap*, which the failover check reports as unchecked, or has the reason why the input cannot
//! affect a key. It also names what an update must leave alone, because input that cannot be read has not been removed.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_control::failover::{Gap, GapCause, GapKind, Note, UnknownValue};
use keyrum_state::StackResource;
use keyrum_types::{AccountId, KeyId, Region};

use crate::position::Position;
use crate::target::Target;

/// A part of a file that is not loaded, or not as it is in AWS.
#[must_use = "pass the skip to the reader's report"]
#[derive(Clone)]
pub(crate) struct Skip {
    outcome: Outcome,
    kept: Vec<Kept>,
}

#[derive(Clone)]
enum Outcome {
    Harmless(Harmless),
    Gap(Box<Gap>),
}

/// Why input that is not loaded cannot affect a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harmless {
    /// It is another service's resource, and has no key and no policy about KMS.
    OtherService,
    /// It is a policy without a statement about KMS, or code that names neither a key nor a call that changes one.
    NotAboutKms,
    /// It does not exist in AWS, or has no effect there.
    NoEffectInAws,
    /// No KMS request depends on it, as none does on a trust policy or a password.
    DecidesNoRequest,
    /// The failover check gets it in another form, or from another skip's gap.
    CoveredElsewhere,
}

/// Something that an earlier start may have created, and that an update leaves as it is.
#[derive(Clone)]
pub(crate) enum Kept {
    /// The resource with this ARN, unless another file defines it.
    Resource(String),
    /// All resources whose ARNs have this start.
    ResourcesFrom(String),
    /// One setting of the key, role or user with this ARN. Its other settings are updated.
    Setting(String, Setting),
    /// The resource of a stack with this logical ID.
    Declaration(Target, String),
    /// The resources of a stack whose logical IDs have this start, as those of a module do.
    DeclarationsFrom(Target, String),
    /// All resources of a stack and of its nested stacks, and the policies that they have given to others.
    Stack(Target),
    /// The organization's control policy with this ID, which the files attach to these targets.
    ControlPolicy(String, Vec<String>),
}

/// A setting of a key, role or user whose value the files do not show.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Setting {
    KeyPolicy,
    KeyState,
    /// The grant with this hexadecimal ID, or any.
    Grant(Option<String>),
    /// The tags that the files do not have.
    Tags,
    TrustPolicy,
    Boundary,
    /// The inline policy with this name, or any.
    InlinePolicy(Option<String>),
    /// The managed policy with this ARN, or any.
    AttachedPolicy(Option<String>),
}

impl Skip {
    pub(crate) fn harmless(why: Harmless) -> Self {
        Self { outcome: Outcome::Harmless(why), kept: Vec::new() }
    }

    /// Returns a gap that may concern any key, Region and principal.
    pub(crate) fn gap(kind: GapKind, reason: impl Into<String>) -> Self {
        Self { outcome: Outcome::Gap(Box::new(Gap::new("", kind, reason))), kept: Vec::new() }
    }

    /// Returns a gap about the permissions of a role or user, or of any.
    pub(crate) fn permissions(principal: Option<&str>, reason: impl Into<String>) -> Self {
        Self::gap(GapKind::Permissions, reason).with(|gap| gap.principal = principal.map(str::to_owned))
    }

    /// Limits a gap to some keys, unless there are none, and to a Region.
    pub(crate) fn of_keys(self, keys: impl IntoIterator<Item = KeyId>, region: Option<&Region>) -> Self {
        self.with(|gap| {
            gap.keys = keys.into_iter().map(|id| id.to_string()).collect();
            gap.region = region.cloned();
        })
    }

    pub(crate) fn caused_by(self, cause: GapCause) -> Self {
        self.with(|gap| gap.cause = cause)
    }

    /// Limits a gap to one value of a resource whose other values are known.
    pub(crate) fn lacking(self, value: UnknownValue) -> Self {
        self.with(|gap| gap.value = Some(value))
    }

    /// If `is_late`, marks the gap as a `value` that a plan's apply reveals.
    pub(crate) fn late_if(self, is_late: bool, value: UnknownValue) -> Self {
        if is_late { self.late(value) } else { self }
    }

    /// Marks the gap as a `value` that a plan's apply reveals.
    pub(crate) fn late(self, value: UnknownValue) -> Self {
        self.caused_by(GapCause::KnownAfterApply).lacking(value)
    }

    pub(crate) fn keeping(mut self, kept: impl IntoIterator<Item = Kept>) -> Self {
        self.kept.extend(kept);
        self
    }

    /// Changes the gap, if this is one.
    pub(crate) fn with(mut self, change: impl FnOnce(&mut Gap)) -> Self {
        if let Outcome::Gap(gap) = &mut self.outcome {
            change(gap);
        }
        self
    }

    pub(crate) fn is_of_other_service(&self) -> bool {
        matches!(self.outcome, Outcome::Harmless(Harmless::OtherService))
    }

    /// Adds what is kept to `unknown`, and returns the note of a gap. `--accept-gap` takes its `name`.
    pub(crate) fn record(self, name: &str, at: &Position, unknown: &mut Unknown) -> Option<Note> {
        self.kept.into_iter().for_each(|kept| unknown.add(kept));
        let Outcome::Gap(gap) = self.outcome else {
            return None;
        };

        let gap = Gap { name: name.to_owned(), source: Some(at.to_source()), ..*gap };
        Some(match gap.cause {
            GapCause::EmptyFile => Note::EmptyFile(gap),
            GapCause::GuessedAccount => Note::GuessedAccount(gap),
            GapCause::UndefinedKey => Note::UndefinedKey(gap),
            _ => Note::Gap(gap),
        })
    }
}

/// Everything that the skips have [`Kept`].
#[derive(Debug, Clone, Default)]
pub(crate) struct Unknown {
    resources: BTreeSet<String>,
    arn_starts: Vec<String>,
    /// The settings of keys, roles and users, by ARN.
    pub(crate) settings: BTreeMap<String, BTreeSet<Setting>>,
    declarations: Vec<(Target, String)>,
    declaration_starts: Vec<(Target, String)>,
    pub(crate) stacks: Vec<Target>,
    /// The targets of control policies, by the policies' IDs.
    pub(crate) control_policies: BTreeMap<String, Vec<String>>,
}

impl Unknown {
    fn add(&mut self, kept: Kept) {
        match kept {
            Kept::Resource(arn) => _ = self.resources.insert(arn),
            Kept::ResourcesFrom(start) => self.arn_starts.push(start),
            Kept::Setting(arn, setting) => _ = self.settings.entry(arn).or_default().insert(setting),
            Kept::Declaration(stack, id) => self.declarations.push((stack, id)),
            Kept::DeclarationsFrom(stack, start) => self.declaration_starts.push((stack, start)),
            Kept::Stack(stack) => self.stacks.push(stack),
            Kept::ControlPolicy(id, targets) => _ = self.control_policies.insert(id, targets),
        }
    }

    pub(crate) fn append(&mut self, other: Self) {
        let Self { resources, arn_starts, settings, declarations, declaration_starts, stacks, control_policies } =
            other;
        self.resources.extend(resources);
        self.arn_starts.extend(arn_starts);
        for (arn, settings) in settings {
            self.settings.entry(arn).or_default().extend(settings);
        }
        self.declarations.extend(declarations);
        self.declaration_starts.extend(declaration_starts);
        self.stacks.extend(stacks);
        self.control_policies.extend(control_policies);
    }

    /// Returns whether the resource with an ARN may exist, although no file defines it.
    pub(crate) fn may_have(&self, arn: &str) -> bool {
        self.resources.contains(arn) || self.arn_starts.iter().any(|start| arn.starts_with(start))
    }

    /// Returns the ARNs of the resources that are unknown, wholly or in part.
    pub(crate) fn arns(&self) -> impl Iterator<Item = &String> {
        self.resources.iter().chain(self.settings.keys())
    }

    /// Returns whether an account may have any further roles, because an export, a stack or a module cannot be read.
    pub(crate) fn may_have_roles_in(&self, account: AccountId) -> bool {
        let mut stacks = self.stacks.iter().chain(self.declaration_starts.iter().map(|(stack, _)| stack));
        stacks.any(|stack| stack.account == account)
            || self.arn_starts.iter().any(|start| start.ends_with(&format!(":iam::{account}:")))
    }

    /// Returns whether a recorded resource came from a declaration or a stack that cannot be read now.
    pub(crate) fn may_declare(&self, resource: &StackResource) -> bool {
        let Some((root, region, account)) = &resource.root else {
            return false;
        };
        let is_in_place = |stack: &Target| stack.place() == (*account, region);
        let is_in = |stack: &Target| is_in_place(stack) && stack.name == resource.stack;
        // Another top-level stack may have a name like that of a nested one.
        let is_nested_in = |stack: &Target| root.len() <= stack.name.len() && is_within(&resource.stack, &stack.name);

        self.declarations.iter().any(|(stack, id)| is_in(stack) && resource.logical_id == *id)
            || self
                .declaration_starts
                .iter()
                .any(|(stack, start)| is_in(stack) && resource.logical_id.starts_with(start))
            || self.stacks.iter().any(|stack| is_in_place(stack) && is_nested_in(stack))
    }
}

/// Returns whether the stack `name` is the stack `outer`, or has the name of one that is nested in it.
pub(crate) fn is_within(name: &str, outer: &str) -> bool {
    name.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}
