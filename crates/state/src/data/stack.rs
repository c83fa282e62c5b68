//! The resources that CloudFormation templates have created, and the lookup of their *logical IDs*.
//!
//! A user writes a logical ID as `Key` or `STACK.Key`, and may omit the eight hexadecimal digits that CDK appends. A real
//! name or ID always takes precedence. The logical ID of a Terraform resource is its address, such as `aws_kms_key.main`.
//! AWS requests never accept a logical ID, because AWS would not.

use std::collections::BTreeSet;

use keyrum_types::{AccountId, Arn, IamName, KeyId, PrincipalError, PrincipalName, Region, Resource};
use rpds::RedBlackTreeMapSync as Map;
use serde::{Deserialize, Serialize};

/// An entry of the inventory: a key, alias, role, user or managed policy that belongs to a stack, or another
/// [kind](EntryKind) of entry.
///
/// Stored: the order and types of the fields are the format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackResource {
    /// The ARN, which identifies the entry.
    pub arn: String,
    /// The name of the stack. It is empty if the resource dates from a version that recorded no stacks.
    pub stack: String,
    /// The resource's name in its template, or empty if it has none.
    pub logical_id: String,
    /// The name, Region and account of the top-level stack, whose update includes this resource.
    pub root: Option<(String, Region, AccountId)>,
    /// Whether the resource stays when it is removed from its template (`DeletionPolicy`).
    pub is_retained: bool,
    /// Whether the latest templates lack the resource. Another resource may then have taken its logical ID.
    pub is_leftover: bool,
    /// The names of the tags and policies that a template has set. An update removes no others. Another
    /// kind of entry keeps its contents here.
    #[serde(rename = "parts")]
    pub details: BTreeSet<String>,
}

impl StackResource {
    /// Returns the ID of a key or replica key.
    pub fn key_id(&self) -> Option<KeyId> {
        match Arn::parse(&self.arn)?.resource {
            Resource::Key(id) => id.parse().ok(),
            Resource::Alias(_) => None,
        }
    }

    /// Returns `STACK.LOGICAL_ID`.
    pub fn qualified_name(&self) -> String {
        format!("{}.{}", self.stack, self.logical_id)
    }

    fn is_in(&self, region: &Region) -> bool {
        Arn::parse(&self.arn).is_some_and(|arn| arn.region == region.as_str())
    }

    /// Returns what `name` omits of the logical ID, or `None` if it does not name this resource.
    fn omitted_by(&self, name: &str) -> Option<&str> {
        // A Terraform address has dots of its own.
        let in_stack = name.strip_prefix(self.stack.as_str()).and_then(|rest| rest.strip_prefix('.'));
        if self.logical_id.contains('.') && [Some(name), in_stack].contains(&Some(self.logical_id.as_str())) {
            return Some("");
        }

        let (stack, id) = name.rsplit_once('.').unwrap_or((&self.stack, name));
        let rest = self.logical_id.strip_prefix(id)?;
        let is_hash = rest.len() == 8 && rest.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'));
        (stack == self.stack && !id.is_empty() && (rest.is_empty() || is_hash)).then_some(rest)
    }
}

/// Several resources have the same logical ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the logical ID {name} is ambiguous; use {}", choices.join(" or "))]
pub struct AmbiguousName {
    name: String,
    choices: Vec<String>,
}

impl AmbiguousName {
    fn new(name: &str, found: &[&StackResource]) -> Self {
        let names = BTreeSet::from_iter(found.iter().map(|resource| resource.qualified_name()));
        let choices = if names.len() == found.len() {
            names.into_iter().collect()
        } else {
            found.iter().map(|resource| resource.arn.clone()).collect()
        };
        Self { name: name.to_owned(), choices }
    }
}

/// What an entry of the inventory describes.
///
/// Every entry is stored as a [`StackResource`], which every release replicates without interpreting it. An entry that
/// is no resource has a prefixed name in place of the ARN, and at most one detail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind<'e> {
    /// A resource of a stack.
    Resource,
    /// A note for the failover check, named `note:REGION:ACCOUNT:STACK:INDEX`.
    Note {
        /// The note's contents.
        json: &'e str,
    },
    /// A note about the roles of an account. `note:roles:ACCOUNT` means that the seed files define a role there, and
    /// `note:roles:ACCOUNT:NAME` that they only mention that role.
    Roles(AccountId),
    /// The properties that the files last gave a resource, named `keyrum-baseline:RESOURCE`.
    Baseline {
        /// The resource's name in the baseline.
        resource: &'e str,
        /// The encoded digests of its properties.
        digests: &'e str,
    },
    /// The mark of a resource whose difference from its file the API need not have caused, named
    /// `keyrum-baseline:in doubt RESOURCE`.
    Doubt {
        /// The resource's name in the baseline.
        resource: &'e str,
    },
}

const NOTE_PREFIX: &str = "note:";
const ROLES_PREFIX: &str = "note:roles:";
const BASELINE_PREFIX: &str = "keyrum-baseline:";
const DOUBT_PREFIX: &str = "keyrum-baseline:in doubt ";

impl EntryKind<'_> {
    /// Returns whether the loader of seed files left the entry as a note of either kind.
    pub fn is_note(self) -> bool {
        matches!(self, Self::Note { .. } | Self::Roles(_))
    }

    /// Returns whether the entry belongs to the baseline, against which a start finds edits.
    pub fn is_in_baseline(self) -> bool {
        matches!(self, Self::Baseline { .. } | Self::Doubt { .. })
    }
}

impl StackResource {
    /// Returns what this entry describes.
    pub fn kind(&self) -> EntryKind<'_> {
        let detail = self.details.first().map_or("", String::as_str);

        // Each longer prefix is tested before the one that it extends.
        if let Some(rest) = self.arn.strip_prefix(ROLES_PREFIX)
            && let Some(Ok(account)) = rest.split(':').next().map(str::parse)
        {
            EntryKind::Roles(account)
        } else if self.arn.starts_with(NOTE_PREFIX) {
            EntryKind::Note { json: detail }
        } else if let Some(resource) = self.arn.strip_prefix(DOUBT_PREFIX) {
            EntryKind::Doubt { resource }
        } else if let Some(resource) = self.arn.strip_prefix(BASELINE_PREFIX) {
            EntryKind::Baseline { resource, digests: detail }
        } else {
            EntryKind::Resource
        }
    }

    /// Returns the entry for one note of a top-level stack, which `root` identifies by its name, Region and account.
    pub fn note_entry(root: &(String, Region, AccountId), index: usize, json: String) -> Self {
        let (stack, region, account) = root;
        Self {
            arn: format!("{NOTE_PREFIX}{region}:{account}:{stack}:{index:06}"),
            stack: stack.clone(),
            root: Some(root.clone()),
            details: [json].into(),
            ..Self::default()
        }
    }

    /// Returns the entry for the encoded digests of a resource's properties.
    pub fn baseline_entry(resource: &str, digests: String) -> Self {
        Self { arn: format!("{BASELINE_PREFIX}{resource}"), details: [digests].into(), ..Self::default() }
    }

    /// Returns the entry that marks a resource as in doubt.
    pub fn doubt_entry(resource: &str) -> Self {
        Self { arn: format!("{DOUBT_PREFIX}{resource}"), ..Self::default() }
    }

    /// Returns the entries for the roles of an account that the seed files only mention, and for whether they define
    /// other ones.
    pub fn role_entries<'n>(
        account: AccountId,
        defines_roles: bool,
        mentioned: impl IntoIterator<Item = &'n str>,
    ) -> Vec<Self> {
        let mut names = Vec::from_iter(mentioned.into_iter().map(|name| format!("{ROLES_PREFIX}{account}:{name}")));
        if defines_roles {
            names.push(format!("{ROLES_PREFIX}{account}"));
        }
        names.into_iter().map(|arn| Self { arn, ..Self::default() }).collect()
    }
}

/// The *inventory*: the resources of all stacks, in all Regions.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<StackResource>", into = "Vec<StackResource>")]
pub struct Stacks(Map<String, StackResource>);

impl From<Vec<StackResource>> for Stacks {
    fn from(resources: Vec<StackResource>) -> Self {
        Self(resources.into_iter().map(|resource| (resource.arn.clone(), resource)).collect())
    }
}

impl From<Stacks> for Vec<StackResource> {
    fn from(stacks: Stacks) -> Self {
        stacks.iter().cloned().collect()
    }
}

impl Stacks {
    /// Returns whether no template has created anything.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the resources in the order of their ARNs.
    pub fn iter(&self) -> impl Iterator<Item = &StackResource> {
        self.0.values()
    }

    /// Returns the resource with an ARN.
    pub fn get(&self, arn: &str) -> Option<&StackResource> {
        self.0.get(arn)
    }

    /// Stores a resource, and returns the one that it replaces.
    pub fn insert(&mut self, resource: StackResource) -> Option<StackResource> {
        let previous = self.get(&resource.arn).cloned();
        self.0.insert_mut(resource.arn.clone(), resource);
        previous
    }

    /// Removes a resource, and returns it.
    pub fn remove(&mut self, arn: &str) -> Option<StackResource> {
        let previous = self.get(arn).cloned();
        self.0.remove_mut(arn);
        previous
    }

    /// Returns whether the seed files define roles in an account, and do not mention another one of this name.
    pub(crate) fn omits_role(&self, account: AccountId, name: &str) -> bool {
        self.defines_roles_in(account) && !self.mentions_role(account, name)
    }

    /// Returns whether the seed files define the roles of an account.
    pub fn defines_roles_in(&self, account: AccountId) -> bool {
        self.get(&format!("{ROLES_PREFIX}{account}")).is_some()
    }

    /// Returns whether the seed files mention a role that they do not define.
    pub(crate) fn mentions_role(&self, account: AccountId, name: &str) -> bool {
        self.get(&format!("{ROLES_PREFIX}{account}:{name}")).is_some()
    }

    /// Returns the logical ID of the resource with an ARN.
    pub fn logical_id(&self, arn: &str) -> Option<&str> {
        Some(self.get(arn)?.logical_id.as_str()).filter(|id| !id.is_empty())
    }

    /// Returns whether a text has the form of a logical ID, which no key ID, alias or ARN has.
    pub fn is_logical_id(text: &str) -> bool {
        let is_address = text.starts_with("aws_") || text.contains(".aws_");
        let (stack, id) = text.rsplit_once('.').unwrap_or(("", text));
        is_address
            || !stack.contains([':', '/']) && !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
    }

    /// Returns the best matches for a name: current before leftover, whole before shortened, and then those of `region`.
    fn named(
        &self,
        name: &str,
        region: Option<&Region>,
        is_wanted: impl Fn(&StackResource) -> bool,
    ) -> Vec<&StackResource> {
        let rank = |resource: &StackResource| {
            let omitted = resource.omitted_by(name)?;
            if !is_wanted(resource) {
                return None;
            }
            Some((resource.is_leftover, omitted.len(), region.is_some_and(|region| !resource.is_in(region))))
        };
        let best = self.iter().filter_map(rank).min();
        self.iter().filter(|resource| best.is_some() && rank(resource) == best).collect()
    }

    /// Returns the resource of any type that has a logical ID.
    pub fn resource(&self, name: &str, region: Option<&Region>) -> Result<Option<&StackResource>, AmbiguousName> {
        match self.named(name, region, |_| true)[..] {
            [] => Ok(None),
            [only] => Ok(Some(only)),
            ref several => Err(AmbiguousName::new(name, several)),
        }
    }

    /// Returns the key that has a logical ID. The members of a multi-Region key count as one key, which the member in
    /// `region` represents.
    pub fn key(&self, name: &str, region: Option<&Region>) -> Result<Option<&StackResource>, AmbiguousName> {
        let found = self.named(name, region, |resource| resource.key_id().is_some());
        let Some(&first) = found.first() else {
            return Ok(None);
        };
        if found.iter().any(|other| other.key_id() != first.key_id()) {
            return Err(AmbiguousName::new(name, &found));
        }
        let mut members = self.iter().filter(|other| other.key_id() == first.key_id());
        Ok(region.and_then(|region| members.find(|member| member.is_in(region))).or(Some(first)))
    }

    /// Replaces the logical ID of a role or user with its full name, and returns any other name unchanged. `arns` are
    /// those of the users and roles that exist.
    pub fn expand(&self, name: PrincipalName, arns: &[String]) -> Result<PrincipalName, PrincipalError> {
        if self.is_empty() || !matches!(name.resolve(arns), Err(PrincipalError::Unknown(..))) {
            return Ok(name);
        }

        let full_name = |resource: &StackResource| {
            let full: PrincipalName = resource.arn.parse().ok()?;
            if name.account().is_some_and(|account| full.account() != Some(account)) {
                return None;
            }
            match (&name, full) {
                (PrincipalName::Session(_, session), PrincipalName::Role(role)) => {
                    Some(PrincipalName::Session(role, session.clone()))
                }
                (PrincipalName::Bare(_), full)
                | (PrincipalName::Role(_), full @ PrincipalName::Role(_))
                | (PrincipalName::User(_), full @ PrincipalName::User(_)) => Some(full),
                _ => None,
            }
        };

        let id = name.bare_name().unwrap_or_default();
        let found = self.named(id, None, |resource| full_name(resource).is_some());
        if found.len() > 1 {
            let AmbiguousName { name, choices } = AmbiguousName::new(id, &found);
            return Err(PrincipalError::Ambiguous(name, choices));
        }
        Ok(found.into_iter().find_map(full_name).unwrap_or(name))
    }

    /// Does the same as [`expand`](Self::expand) where only a role can be meant.
    pub fn expand_role(&self, role: &IamName, arns: &[String]) -> Result<IamName, PrincipalError> {
        match self.expand(PrincipalName::Role(role.clone()), arns)? {
            PrincipalName::Role(role) => Ok(role),
            other => Err(PrincipalError::Invalid(other.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a change to the stored names, and a prefix that hides a longer one.
    #[test]
    fn each_kind_of_entry_keeps_its_stored_name() {
        let account: AccountId = "111122223333".parse().unwrap();
        let root = ("app".to_owned(), "us-east-1".parse().unwrap(), account);
        let roles = StackResource::role_entries(account, true, ["ci"]);
        let role = StackResource { arn: "arn:aws:iam::111122223333:role/ci".to_owned(), ..StackResource::default() };

        for (entry, name, kind) in [
            (role, "arn:aws:iam::111122223333:role/ci", EntryKind::Resource),
            (
                StackResource::note_entry(&root, 7, "{}".to_owned()),
                "note:us-east-1:111122223333:app:000007",
                EntryKind::Note { json: "{}" },
            ),
            (roles[0].clone(), "note:roles:111122223333:ci", EntryKind::Roles(account)),
            (roles[1].clone(), "note:roles:111122223333", EntryKind::Roles(account)),
            (
                StackResource::baseline_entry("key k", "AA==".to_owned()),
                "keyrum-baseline:key k",
                EntryKind::Baseline { resource: "key k", digests: "AA==" },
            ),
            (
                StackResource::doubt_entry("key k"),
                "keyrum-baseline:in doubt key k",
                EntryKind::Doubt { resource: "key k" },
            ),
        ] {
            assert_eq!((entry.arn.as_str(), entry.kind()), (name, kind));
        }
    }
}
