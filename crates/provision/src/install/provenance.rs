//! Remembers what stacks have set on a resource, so that an update removes nothing else.
//!
//! A resource's *settings* are its tags, policies and grants, with names such as `tag team` and `inline policy audit`.
//! If a template once set the tag `team` and no longer does, an update removes it. A tag that was added through the API
//! stays.
//!
//! Any stack of an account can give a policy to one of its roles or users. Their *companions* are therefore recorded
//! too: the stacks that were loaded with them. `absent_stacks` lets no update remove a policy while a companion is
//! absent.

use std::collections::BTreeSet;

use keyrum_state::{Identity, Role, StackResource, User};

use crate::catalog::{Catalog, LoadedStack, RootStack};
use crate::skip::is_within;

/// The start of a companion's name, which no setting's name has.
const COMPANION_PREFIX: &str = "stack ";

/// The end of the name of a companion that is a nested stack.
const NESTED_SUFFIX: &str = " (nested)";

/// The start of a stored unique ID, which no setting's name has either.
const UNIQUE_ID_PREFIX: &str = "unique ID ";

/// What a setting is.
#[derive(Clone, Copy)]
pub(super) enum SettingKind {
    Tag,
    InlinePolicy,
    AttachedPolicy,
    Grant,
}

impl SettingKind {
    /// Returns the start of the name of each setting of this kind. These texts are stored, and shown to the user.
    fn prefix(self) -> &'static str {
        match self {
            Self::Tag => "tag ",
            Self::InlinePolicy => "inline policy ",
            Self::AttachedPolicy => "attached policy ",
            Self::Grant => "grant ",
        }
    }

    /// Returns the name of a setting, such as `tag team` for the tag `team`.
    pub(super) fn named(self, name: &str) -> String {
        format!("{}{name}", self.prefix())
    }

    /// Returns whether a setting is of this kind.
    pub(super) fn is_kind_of(self, setting: &str) -> bool {
        setting.starts_with(self.prefix())
    }
}

/// Returns the names of a role's or user's tags and policies.
pub(super) fn settings_of(identity: &Identity) -> BTreeSet<String> {
    let (Identity::Role(Role { tags, policies, iam, .. }) | Identity::User(User { tags, policies, iam, .. })) =
        identity
    else {
        return BTreeSet::new();
    };

    let tags = tags.keys().map(|name| SettingKind::Tag.named(name));
    let inline = policies.keys().map(|name| SettingKind::InlinePolicy.named(name));
    let attached = iam.attached.iter().map(|arn| SettingKind::AttachedPolicy.named(arn));
    tags.chain(inline).chain(attached).collect()
}

/// Returns the name of a stack as a companion, such as `stack extras@us-east-1`. It is stored, and shown to the user.
pub(super) fn companion((name, region, _): &RootStack) -> String {
    format!("{COMPANION_PREFIX}{name}@{region}")
}

/// Returns the name of a loaded stack as a companion.
pub(super) fn companion_of(stack: &LoadedStack) -> String {
    let suffix = if stack.name == stack.root_stack.0 { "" } else { NESTED_SUFFIX };
    format!("{COMPANION_PREFIX}{}@{}{suffix}", stack.name, stack.region)
}

/// Returns whether a companion that is not loaded has been removed from its parent, and not just left out.
pub(super) fn is_removed(companion: &str, catalog: &Catalog) -> bool {
    companion.ends_with(NESTED_SUFFIX) && !is_unread(companion, catalog)
}

/// Returns whether the files still have a companion, but do not show its contents.
pub(super) fn is_unread(companion: &str, catalog: &Catalog) -> bool {
    let stack = companion.trim_prefix(COMPANION_PREFIX).trim_suffix(NESTED_SUFFIX).rsplit_once('@');
    let is_nested = companion.ends_with(NESTED_SUFFIX);
    stack.is_some_and(|(name, region)| {
        let mut unread = catalog.unknown.stacks.iter().filter(|stack| stack.region.as_str() == region);
        unread.any(|stack| stack.name == name || (is_nested && is_within(name, &stack.name)))
    })
}

/// What the inventory knows about the origin of one resource's contents.
///
/// The stored format has one set for all fields, [`StackResource::details`].
#[derive(Default)]
pub(super) struct Provenance {
    /// The settings that a template has set, now or earlier.
    pub(super) settings: BTreeSet<String>,
    /// The companions of a role, user or managed policy. A key or an alias has none.
    pub(super) companions: BTreeSet<String>,
    /// The unique IDs that an identity has had in AWS. They tell it from one of the same name that the API has created.
    pub(super) unique_ids: BTreeSet<String>,
}

impl Provenance {
    /// Reads the provenance in an entry of the inventory.
    pub(super) fn of(entry: &StackResource) -> Self {
        let mut provenance = Self::default();
        for name in &entry.details {
            match name.strip_prefix(UNIQUE_ID_PREFIX) {
                Some(id) => provenance.unique_ids.insert(id.to_owned()),
                None if name.starts_with(COMPANION_PREFIX) => provenance.companions.insert(name.clone()),
                None => provenance.settings.insert(name.clone()),
            };
        }
        provenance
    }

    /// Returns `entry` with this provenance in addition to its own.
    pub(super) fn added_to(self, mut entry: StackResource) -> StackResource {
        entry.details.extend(self.settings);
        entry.details.extend(self.companions);
        entry.details.extend(self.unique_ids.iter().map(|id| format!("{UNIQUE_ID_PREFIX}{id}")));
        entry
    }
}
