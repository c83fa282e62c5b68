//! Defines the *notes* with which the loader of seed files tells the failover check what the cluster's state cannot
//! show: what was skipped or unknown, and where a policy or a key ID came from.
//!
//! For example, a template's custom resource calls ReplicateKey. Keyrum does not run it, so the key has no replica. The
//! loader leaves a [`Gap`], and the check reports the key as unchecked instead of broken.
//!
//! Each note is stored as JSON in an entry of the stacks' inventory, [`Stacks`]. Notes are therefore replicated, and
//! follow restarts, resets and backups, without a format of their own.

use keyrum_state::{EntryKind, StackResource, Stacks};
use keyrum_types::{AccountId, Region};
use serde::{Deserialize, Serialize};

use crate::consumer::Consumer;

/// The reason of the gap of a plan whose policies may differ after its apply.
pub const PREDICTED_POLICIES: &str = "the plan does not show what functions or dynamic blocks add to its policies";

/// The name of the gap of a key none of whose users is loaded. The check finds it, and no note stores it.
pub(crate) const UNSEEN_USERS: &str = "unseen-users";

/// The name by which `--accept-gap` accepts that no single Region serves a user.
pub(crate) const SPLIT_REGIONS: &str = "split-regions";

/// One fact about the loaded files.
///
/// Stored: the JSON names are the format.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Note {
    /// Something that could matter was skipped or unknown.
    Gap(Gap),
    /// A policy is a resource of its own.
    Origin(Origin),
    /// Keyrum generated a key's ID, so AWS will give the key another one.
    InventedKeyId {
        /// The generated ID.
        key_id: String,
    },
    /// A policy belongs to a principal that no file defines.
    DetachedPolicy(DetachedPolicy),
    /// A policy allows the use of a key that no file defines. The gap's name is the key's ARN. It counts only if the
    /// cluster has that Region, and lacks the key.
    UndefinedKey(Gap),
    /// A file does not show the account of an identity, whose assumed ARN is the gap's principal. It counts only for the
    /// keys that admit another account.
    GuessedAccount(Gap),
    /// A file has no resources, so it may be the wrong one. Unlike other notes, it goes once its file is not loaded.
    EmptyFile(Gap),
    /// A resource is a gap only in some cases, as a custom resource is. `--accept-gap` may name it in all of them, so
    /// that a command in CI keeps working once Keyrum can decide the resource.
    PossibleGap {
        /// The name that its gap would have.
        name: String,
    },
    /// The form in which 2.0.0 stored a copy of data. The loaders now store a [`Consumer`] for each end.
    DataCopy(DataCopy),
    /// The form in which 1.10.0 stored the gap [`PREDICTED_POLICIES`]. [`Note::of_entry`] returns that gap instead.
    PredictedPolicies,
    /// A state's role lists policies that its last apply may have destroyed.
    ListedPolicies(ListedPolicies),
    /// A resource names a key, or is one end of a copy of data.
    Consumer(Box<Consumer>),
    /// A template's identity policy is stored with placeholders for values that Keyrum can derive.
    ResolvedPolicy(ResolvedPolicy),
    /// A file cannot show which resources use its keys, because it is an export of KMS or IAM.
    WithoutConsumers {
        /// The file's path.
        file: String,
    },
}

/// The policies that only a role's own attributes list, although its others are resources of their own.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ListedPolicies {
    /// The role's ARN.
    pub role: String,
    /// The names of inline policies, and the ARNs of managed ones.
    pub policies: Vec<String>,
}

/// A replica of a secret, or a bucket's replication rule. The service encrypts the copy again, under a key of its own.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DataCopy {
    /// The logical ID or Terraform address.
    pub resource: String,
    /// The Region of the original, if it is known.
    pub region: Option<Region>,
    /// The ID, ARN or alias of the original's key, if the file names one.
    pub key: Option<String>,
    /// The Region of the copy, if it is known.
    pub target_region: Option<Region>,
    /// The ID, ARN or alias of the copy's key.
    pub target_key: String,
    /// The place in a file.
    pub source: Option<Source>,
}

impl DataCopy {
    /// The key of a replica secret that names none. Source: AWS Secrets Manager API Reference, ReplicaRegionType.
    pub const DEFAULT_SECRET_KEY: &str = "alias/aws/secretsmanager";
}

/// A part of the deployment that Keyrum does not have, and that could change a verdict.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Gap {
    /// The name by which the user accepts it, such as a logical ID, a Terraform address or a Region.
    pub name: String,
    /// What is unknown.
    pub kind: GapKind,
    /// The IDs of the keys that it concerns. Empty if it may concern any key.
    pub keys: Vec<String>,
    /// The Region of the unknown key or settings, or `None` if it may be any.
    pub region: Option<Region>,
    /// The ARN of the role or user whose permissions are unknown, or `None` if it may be any.
    pub principal: Option<String>,
    /// One sentence, without its period, that says what is missing and why.
    pub reason: String,
    /// The place in a file.
    pub source: Option<Source>,
    /// Why it is unknown.
    #[serde(default)]
    pub cause: GapCause,
    /// The value that is unknown, if the rest of the resource is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<UnknownValue>,
}

impl Gap {
    /// The name of each gap of a cluster that may lack what its files say.
    pub const UNAPPLIED_EDITS: &str = "unapplied-edits";

    pub(crate) fn is_known_after_apply(&self) -> bool {
        self.cause == GapCause::KnownAfterApply
    }

    /// Returns whether the gap names its keys or its principal.
    pub(crate) fn is_specific(&self) -> bool {
        !self.keys.is_empty() || self.principal.is_some()
    }

    /// Returns a gap that may concern any key, Region and principal.
    pub fn new(name: impl Into<String>, kind: GapKind, reason: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            kind,
            cause: GapCause::NotLoaded,
            value: None,
            keys: Vec::new(),
            region: None,
            principal: None,
            reason: reason.into(),
            source: None,
        }
    }
}

/// Why there is a [`Gap`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GapCause {
    /// A plan has a value that only its apply will reveal.
    KnownAfterApply,
    /// A file has no resources.
    EmptyFile,
    /// Two files are different versions of the same resources.
    RivalFile,
    /// A file does not show its account.
    GuessedAccount,
    /// A policy names a key that no file defines.
    UndefinedKey,
    /// Anything else was not loaded, or only in part.
    #[default]
    #[serde(other)]
    NotLoaded,
}

/// The value that a [`Gap`] lacks, which limits the failures that it can repair.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnknownValue {
    /// A key policy. The loaded key has a placeholder that allows no use.
    KeyPolicy,
    /// Whether a key is usable. The loaded key may be disabled instead.
    KeyState,
    /// The key of the alias with this name, or else an alias's name.
    Alias(Option<String>),
    /// A grant's key or terms.
    Grant {
        /// The grantee's ARN, if it is known to be a role or user.
        grantee: Option<String>,
        /// The operations. Empty if they are unknown.
        operations: Vec<String>,
    },
    /// The tags of a key or principal.
    Tags,
    /// The document of an identity policy.
    Policy,
    /// Which principal gets which policy or group.
    Attachment,
    /// The role or user that gets a policy, which may be the gap's principal. It counts only if the gap is deferred.
    Holder,
    /// A permissions boundary. The loaded principal has a placeholder that denies everything.
    Boundary,
    /// A value without which the resource cannot be loaded at all, such as a replica's primary key.
    Resource,
}

/// What a [`Gap`] leaves unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GapKind {
    /// A key or replica may exist that was not loaded.
    Key,
    /// A loaded key's policy, grants, aliases, tags or state may differ from those that were loaded.
    KeySettings,
    /// Principals may have other permissions than those that were loaded.
    Permissions,
}

/// The resource that defines a key policy or an inline policy, if that is not the key or principal itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Origin {
    /// The ARN of the key, role, user or group.
    pub arn: String,
    /// The name of the inline policy, or `None` for a key policy.
    pub policy: Option<String>,
    /// The logical ID or Terraform address.
    pub address: String,
}

/// An identity policy with the ARNs that its stored text has placeholders for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ResolvedPolicy {
    /// The ARN of the role, user, group or managed policy.
    pub arn: String,
    /// The name of the inline policy, or `None` for a managed one.
    pub policy: Option<String>,
    /// [`ResolvedPolicy::digest_of`] the stored text. The note does not apply once the policy has another.
    pub stored_digest: String,
    /// The JSON document.
    pub document: String,
}

impl ResolvedPolicy {
    /// Returns the SHA-256 of a policy's text, in lowercase hexadecimal.
    pub fn digest_of(text: &str) -> String {
        keyrum_types::hex(&keyrum_sigv4::sha256(text.as_bytes()))
    }
}

/// An identity policy whose role, user or group is defined elsewhere. The check evaluates it under a placeholder.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DetachedPolicy {
    /// The ARN of the role, user or group.
    pub holder: String,
    /// The name of an inline policy, or the ARN of a managed one.
    pub name: String,
    /// The JSON document. A managed policy that the cluster has needs none.
    pub document: Option<String>,
    /// The place in a file.
    pub source: Option<Source>,
}

/// A line of a template.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Source {
    /// The template's path.
    pub file: String,
    /// The line number, from 1, or 0 if the file has no line for it.
    pub line: u64,
}

impl Note {
    /// Returns the entries that store the notes of one top-level stack, which `root` identifies by its name, Region and
    /// account.
    pub fn entries(root: &(String, Region, AccountId), notes: &[Self]) -> Vec<StackResource> {
        let entry = |(index, note): (usize, &Self)| {
            StackResource::note_entry(root, index, serde_json::to_string(note).expect("a note has only text keys"))
        };
        notes.iter().enumerate().map(entry).collect()
    }

    /// Returns the note that an entry stores, unless the entry is of another kind. A note that only a later version can
    /// read becomes a gap.
    pub fn of_entry(entry: &StackResource) -> Option<Self> {
        let EntryKind::Note { json } = entry.kind() else { return None };
        let gap = |reason| Gap::new(&entry.stack, GapKind::Permissions, reason);
        let note = match serde_json::from_str(json) {
            Ok(Self::PredictedPolicies) => {
                let gap = gap(format!("{}: {PREDICTED_POLICIES}", entry.stack));
                Self::Gap(Gap { cause: GapCause::KnownAfterApply, ..gap })
            }
            Ok(note) => note,
            Err(_) => {
                Self::Gap(gap(format!("A later version of Keyrum loaded {}, and left a note about it", entry.stack)))
            }
        };
        Some(note)
    }

    /// Returns the notes in an inventory.
    pub fn all_in(stacks: &Stacks) -> impl Iterator<Item = Self> {
        stacks.iter().filter_map(Self::of_entry)
    }
}
