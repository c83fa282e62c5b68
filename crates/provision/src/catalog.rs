//! Describes what the loaded *stacks* define, and where. A stack is a CloudFormation template, a Terraform state or plan,
//! or a part of an account's export.
//!
//! A *logical ID* is a resource's name in its template, or its Terraform address. The readers fill in the [`Catalog`],
//! and `install` compares the cluster with it. The ready file lists the catalog's stacks, and `keyrum failover` uses it
//! to give the place of each finding.
//!
//! The *ready file* (`--ready-file`) describes a running cluster to the user's scripts.

use std::collections::BTreeMap;
use std::path::PathBuf;

use keyrum_control::failover::Note;
use keyrum_node::digests::Digests;
use keyrum_state::StackResource;
use keyrum_types::{AccountId, Region};
use serde_json::{Map, Value, json};

use crate::position::Position;
use crate::skip::{Setting, Skip, Unknown};
use crate::target::Target;

// The resource types. Those of Terraform and of an export are translated to these.
pub(crate) const KEY: &str = "AWS::KMS::Key";
pub(crate) const REPLICA_KEY: &str = "AWS::KMS::ReplicaKey";
pub(crate) const ROLE: &str = "AWS::IAM::Role";
pub(crate) const USER: &str = "AWS::IAM::User";
pub(crate) const GROUP: &str = "AWS::IAM::Group";
pub(crate) const MANAGED_POLICY: &str = "AWS::IAM::ManagedPolicy";
pub(crate) const ALIAS: &str = "AWS::KMS::Alias";

/// The stacks of all files that were loaded together.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// The stacks, each before its nested stacks.
    pub stacks: Vec<LoadedStack>,
    /// The policies of keys, roles and users, and the managed policies.
    pub policies: Vec<PolicyLines>,
    /// What the failover check must know about each top-level stack, such as the parts that were skipped.
    pub(crate) notes: BTreeMap<RootStack, Vec<Note>>,
    /// What the files leave open, and an update therefore leaves alone.
    pub(crate) unknown: Unknown,
    /// Where the policies and grants come from, as far as that is known.
    pub(crate) givers: Vec<Giver>,
    /// The forms that were accepted although they are irregular, and the reasons why a deployment would fail.
    pub warnings: Vec<(Position, String)>,
    /// The users and roles of the stacks' accounts that a policy names, but no template defines, by ARN.
    pub unknown_principals: BTreeMap<String, Position>,
    /// The digest of each file that was read.
    pub(crate) digests: Digests,
    /// The inventory's entries that say which roles can be assumed. They are set once all files have been read.
    pub(crate) role_entries: Vec<keyrum_state::StackResource>,
}

impl Catalog {
    /// Adds the stacks of another reader.
    pub(crate) fn append(&mut self, mut other: Self) {
        self.givers.extend(other.givers.into_iter().map(|it| Giver { stack: it.stack + self.stacks.len(), ..it }));
        self.stacks.append(&mut other.stacks);
        self.policies.append(&mut other.policies);
        self.notes.append(&mut other.notes);
        self.unknown.append(other.unknown);
        self.warnings.append(&mut other.warnings);
        self.digests.append(&mut other.digests);
        self.unknown_principals.append(&mut other.unknown_principals);
    }

    pub(crate) fn add_note(&mut self, root_stack: &RootStack, note: Note) {
        self.notes.entry(root_stack.clone()).or_default().push(note);
    }

    /// Records that the input `name` of a top-level stack is not loaded.
    pub(crate) fn skip(&mut self, root_stack: &RootStack, name: &str, at: &Position, skip: Skip) {
        if let Some(note) = skip.record(name, at, &mut self.unknown) {
            self.add_note(root_stack, note);
        }
    }

    /// Returns every resource with its stack and its logical ID.
    pub(crate) fn resources(&self) -> impl Iterator<Item = (&LoadedStack, &str, &LoadedResource)> {
        self.stacks.iter().flat_map(|stack| stack.resources.iter().map(move |(id, resource)| (stack, &**id, resource)))
    }

    /// Returns whether the files leave open that a recorded resource exists, although they do not define it.
    pub(crate) fn may_have(&self, resource: &StackResource) -> bool {
        self.unknown.may_have(&resource.arn) || self.unknown.may_declare(resource)
    }

    /// Returns the word for the stacks' files in messages.
    pub(crate) fn noun(&self) -> &'static str {
        let are_templates = self.stacks.iter().all(|stack| stack.format == StackFormat::Template);
        if are_templates && !self.stacks.is_empty() { "template" } else { "seed file" }
    }

    /// Returns whether a top-level stack is among the loaded ones.
    pub(crate) fn has_root_stack(&self, root_stack: &RootStack) -> bool {
        self.stacks.iter().any(|stack| stack.root_stack == *root_stack)
    }
}

/// A stack without which a role or user would lack a policy, or a key a grant. Any stack can give one to another's.
#[derive(Debug, Clone)]
pub(crate) struct Giver {
    /// The stack's index in the catalog.
    pub(crate) stack: usize,
    /// The ARN of the role, user or key.
    pub(crate) owner: String,
    pub(crate) setting: Setting,
}

/// The name, Region and account of a *root stack*, which is CloudFormation's term for one that is not nested in
/// another.
pub(crate) type RootStack = (String, Region, AccountId);

/// The kind of file that a stack comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StackFormat {
    /// A CloudFormation template.
    Template,
    /// A state or plan of Terraform or OpenTofu.
    Terraform,
    /// An account's export.
    Export,
}

/// A stack, with the resources that Keyrum loads.
#[derive(Debug, Clone)]
pub struct LoadedStack {
    /// The stack's name. That of a nested stack is `PARENT-LOGICALID`.
    pub name: String,
    /// The top-level stack, which is this one unless it is nested.
    pub root_stack: RootStack,
    /// The account that owns the resources. For Terraform, whose resources can be anywhere, it is the default account.
    pub account: AccountId,
    /// The Region of the keys and aliases. For Terraform, it is the default Region.
    pub region: Region,
    /// The file.
    pub file: PathBuf,
    /// The kind of that file.
    pub format: StackFormat,
    /// The keys, replica keys, aliases, roles, users and managed policies, by logical ID. An export has no logical IDs,
    /// so its resources are listed by ARN.
    pub resources: BTreeMap<String, LoadedResource>,
    /// The outputs whose values Keyrum knows.
    pub outputs: BTreeMap<String, String>,
}

impl LoadedStack {
    /// Returns the stack's name, account and Region, from which its generated IDs and names follow.
    pub(crate) fn target(&self) -> Target {
        Target { name: self.name.clone(), account: self.account, region: self.region.clone(), tags: BTreeMap::new() }
    }

    /// Returns the stack's entry in the ready file.
    pub fn to_json(&self) -> Value {
        let resources = self.resources.iter().map(|(logical_id, LoadedResource { kind, arn, .. })| {
            // The ID is the value of `Ref`: `alias/NAME`, a policy's ARN, or else the key ID or name.
            let id = match kind.as_str() {
                ALIAS => keyrum_types::resource_of(arn),
                MANAGED_POLICY => Some(arn.as_str()),
                _ => arn.rsplit('/').next(),
            };
            (logical_id.clone(), json!({ "type": kind, "id": id, "arn": arn }))
        });
        let resources = if self.format == StackFormat::Export { Map::new() } else { Map::from_iter(resources) };

        json!({
            "name": self.name,
            "region": self.region,
            "account": self.account.to_string(),
            "resources": resources,
            "outputs": self.outputs,
        })
    }
}

/// A resource that has an ARN.
#[derive(Debug, Clone)]
pub struct LoadedResource {
    /// The resource type, such as `AWS::KMS::Key`.
    pub kind: String,
    /// The ARN, which ends in the key ID or the name.
    pub arn: String,
    /// Whether its `DeletionPolicy` keeps the resource when it leaves the template.
    pub is_retained: bool,
    /// Whether this is a role that SAM generates for a Step Functions state machine. Keyrum 1.4 did not generate such
    /// roles, and 2.0 skipped them if one lacked a value, so a cluster that those versions seeded may lack them.
    pub is_state_machine_role: bool,
    /// The line of the logical ID.
    pub at: Position,
}

/// The lines of one policy's statements.
#[derive(Debug, Clone)]
pub struct PolicyLines {
    /// The ARN of the key, role, user or managed policy.
    pub owner: String,
    /// The name of an inline policy, or `None` for a key policy, a trust policy or a managed policy.
    pub name: Option<String>,
    /// The first line of each statement, in the order of the stored document.
    pub statements: Vec<Position>,
}
