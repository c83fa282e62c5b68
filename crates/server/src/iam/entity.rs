//! Views of the fields that several kinds of IAM entity have in common.

use std::collections::BTreeMap;

use keyrum_state::{Group, IamSettings, Identity, InstanceProfile, ManagedPolicy, Role, StoredPolicy, User};
use keyrum_types::UnixMillis;

use super::EntityKind;

/// The fields that every entity has.
pub(super) struct Entity<'e> {
    pub(super) kind: EntityKind,
    pub(super) path: &'e str,
    pub(super) name: &'e str,
    pub(super) id: &'e str,
    pub(super) created: UnixMillis,
    pub(super) tags: &'e BTreeMap<String, String>,
}

impl<'e> Entity<'e> {
    pub(super) fn of(identity: &'e Identity) -> Self {
        static NO_TAGS: BTreeMap<String, String> = BTreeMap::new();
        let (kind, tags) = match identity {
            Identity::User(user) => (EntityKind::User, &user.tags),
            Identity::Role(role) => (EntityKind::Role, &role.tags),
            Identity::Group(_) => (EntityKind::Group, &NO_TAGS),
            Identity::InstanceProfile(profile) => (EntityKind::InstanceProfile, &profile.tags),
            Identity::Policy(policy) => (EntityKind::Policy, &policy.tags),
            Identity::Account(_) | Identity::SessionKey(_) | Identity::Organization(_) => {
                (EntityKind::Account, &NO_TAGS)
            }
        };
        let (path, name, id, created) = match identity {
            Identity::User(User { path, name, id, created, .. })
            | Identity::Role(Role { path, name, id, created, .. })
            | Identity::Group(Group { path, name, id, created, .. })
            | Identity::InstanceProfile(InstanceProfile { path, name, id, created, .. })
            | Identity::Policy(ManagedPolicy { path, name, id, created, .. }) => (&**path, &**name, &**id, *created),
            Identity::Account(_) | Identity::SessionKey(_) | Identity::Organization(_) => {
                ("/", "root", "", UnixMillis(0))
            }
        };
        Self { kind, path, name, id, created, tags }
    }
}

/// The policies of a user, role or group.
pub(super) struct Permissions<'p> {
    pub(super) inline: &'p mut BTreeMap<String, StoredPolicy>,
    pub(super) iam: &'p mut IamSettings,
}

impl<'p> Permissions<'p> {
    pub(super) fn of(identity: &'p mut Identity) -> Self {
        match identity {
            Identity::User(User { policies, iam, .. })
            | Identity::Role(Role { policies, iam, .. })
            | Identity::Group(Group { policies, iam, .. }) => Self { inline: policies, iam },
            _ => unreachable!("the operation requires the name of a user, role or group"),
        }
    }
}
