//! The model of an IAM entity.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::{Index, IndexMut};

use serde_json::{Value, json};

use super::ACCOUNT;
use super::indexes::EntityIndex;
use super::statement::Statement;
use crate::names::iam_arn;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    User,
    Role,
    Group,
    Policy,
    InstanceProfile,
}

impl Kind {
    /// Returns the spelling in actions and parameters.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::User => "User",
            Self::Role => "Role",
            Self::Group => "Group",
            Self::Policy => "Policy",
            Self::InstanceProfile => "InstanceProfile",
        }
    }

    pub(super) fn plural(self) -> &'static str {
        match self {
            Self::User => "Users",
            Self::Role => "Roles",
            Self::Group => "Groups",
            Self::Policy => "Policies",
            Self::InstanceProfile => "InstanceProfiles",
        }
    }

    fn resource_type(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Role => "role",
            Self::Group => "group",
            Self::Policy => "policy",
            Self::InstanceProfile => "instance-profile",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An entity. The fields that its kind lacks stay empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entity {
    pub(super) kind: Kind,
    pub(super) partition: &'static str,
    pub(super) name: String,
    pub(super) path: &'static str,
    pub(super) id: String,
    pub(super) is_deleted: bool,
    pub(super) description: Option<&'static str>,
    pub(super) tags: BTreeMap<String, String>,

    pub(super) inline_policies: BTreeMap<String, Vec<Statement>>,
    /// The attached policies, a user's groups, and an instance profile's role.
    pub(super) links: BTreeSet<EntityIndex>,
    pub(super) boundary: Option<EntityIndex>,
    /// Whether each access key is active, by its ID.
    pub(super) access_keys: BTreeMap<String, bool>,

    pub(super) trust_policy: Vec<Statement>,
    pub(super) session_seconds_max: u64,

    /// A policy's versions by number, the number of its default version, and the highest that it has ever had.
    pub(super) versions: BTreeMap<u32, Vec<Statement>>,
    pub(super) default_version: u32,
    pub(super) last_version: u32,
}

impl Index<EntityIndex> for Vec<Entity> {
    type Output = Entity;

    fn index(&self, index: EntityIndex) -> &Entity {
        &self[index.0]
    }
}

impl IndexMut<EntityIndex> for Vec<Entity> {
    fn index_mut(&mut self, index: EntityIndex) -> &mut Entity {
        &mut self[index.0]
    }
}

impl Entity {
    pub(super) fn arn(&self) -> String {
        let resource_type = self.kind.resource_type();
        iam_arn(self.partition, ACCOUNT, &format!("{resource_type}{}{}", self.path, self.name))
    }

    /// Returns the parameter that names the entity in a request.
    pub(super) fn parameter(&self) -> Value {
        match self.kind {
            Kind::Policy => json!({ "PolicyArn": self.arn() }),
            kind => json!({ format!("{kind}Name"): self.name }),
        }
    }
}
