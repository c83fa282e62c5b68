//! Builds users, roles and managed policies, for templates, states and exports alike.
//!
//! A *holder* is a role, user or group, which holds policies. A reader collects its holders, takes them through
//! [`flatten`], and builds each result with [`Holder::into_identity`]. The type parameter `D` is the reader's own
//! description of where something is defined. Each reader reacts to a missing piece itself: a template fails, and a
//! state has a gap.
//!
//! Deviation: a group is not created. Each of its members gets the group's policies instead, so the inline policy
//! `extra` of the group `team` becomes each member's policy `team@extra`.

use std::collections::{BTreeMap, BTreeSet};

use keyrum_control::failover::DetachedPolicy;
use keyrum_state::{IamSettings, Identity, PolicyVersion, Role, SESSION_SECONDS_MIN, StoredPolicy, User};
use keyrum_types::{AccountId, UnixMillis, account_id_of};
use twox_hash::XxHash3_128;

use crate::catalog::Giver;
use crate::position::Position;
use crate::skip::Setting;

/// The placeholder for the creation time, which `install` sets.
const UNSET: UnixMillis = UnixMillis(0);

/// The longest name of an inline policy. Source: IAM User Guide, "IAM and AWS STS quotas".
const POLICY_NAME_CHARS_MAX: usize = 128;

/// What a holder is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HolderKind {
    Group,
    User,
    Role,
}

impl HolderKind {
    pub(crate) const ALL: [Self; 3] = [Self::Role, Self::User, Self::Group];

    /// Returns the word for it in ARNs, and in the names of Terraform's types and attributes.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::User => "user",
            Self::Role => "role",
        }
    }
}

/// Identifies a holder. Its kind comes first, so that all users precede all roles.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HolderName {
    pub(crate) kind: HolderKind,
    pub(crate) account: AccountId,
    /// The name in lowercase, because IAM ignores its case.
    pub(crate) name: String,
}

impl HolderName {
    pub(crate) fn new(kind: HolderKind, account: AccountId, name: &str) -> Self {
        Self { kind, account, name: name.to_ascii_lowercase() }
    }

    pub(crate) fn of_arn(arn: &str) -> Option<Self> {
        let (start, path_and_name) = arn.split_once('/')?;
        let kind = HolderKind::ALL.into_iter().find(|kind| start.rsplit(':').next() == Some(kind.word()))?;
        Some(Self::new(kind, account_id_of(arn)?, path_and_name.rsplit('/').next()?))
    }

    pub(crate) fn of_identity(identity: &Identity) -> Option<Self> {
        match identity {
            Identity::Role(role) => Some(Self::new(HolderKind::Role, role.account, &role.name)),
            Identity::User(user) => Some(Self::new(HolderKind::User, user.account, &user.name)),
            _ => None,
        }
    }
}

/// The holders that some files define, or give a policy.
pub(crate) type Holders<D> = BTreeMap<HolderName, Holder<D>>;

/// A role, user or group.
#[derive(Clone)]
pub(crate) struct Holder<D> {
    /// The ARN. Without an `entity`, the path may be omitted.
    pub(crate) arn: String,
    /// The holder's own properties, or `None` if no file defines it.
    pub(crate) entity: Option<Entity<D>>,
    /// The inline policies, by name.
    pub(crate) inline: BTreeMap<String, InlinePolicy<D>>,
    /// The ARNs of the attached policies, each with the place that attaches it.
    pub(crate) attached: BTreeMap<String, D>,
    /// The groups of a user, each with the place that adds the user to it.
    pub(crate) groups: BTreeMap<HolderName, D>,
    /// The policies that a flattened user has only from a group, each with that group and the policy's name there.
    pub(crate) inherited: BTreeMap<Setting, (HolderName, Setting)>,
}

/// The properties of a role, user or group, apart from its policies.
#[derive(Clone)]
pub(crate) struct Entity<D> {
    pub(crate) definition: D,
    pub(crate) path: String,
    pub(crate) name: String,
    pub(crate) unique_id: Option<String>,
    pub(crate) description: Option<String>,
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) boundary_arn: Option<String>,
    /// A role's trust policy, or `None` if it is unknown.
    pub(crate) trust: Option<String>,
    pub(crate) session_seconds_max: Option<u32>,
}

/// An inline policy.
#[derive(Clone)]
pub(crate) struct InlinePolicy<D> {
    pub(crate) definition: D,
    pub(crate) document: String,
}

/// A customer managed policy.
#[derive(Clone)]
pub(crate) struct ManagedPolicy<D> {
    pub(crate) definition: D,
    pub(crate) unique_id: Option<String>,
    pub(crate) description: Option<String>,
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) document: String,
}

/// How a member's copy of a group's policy is named. Data directories have these names, so they must not change.
#[derive(Clone, Copy)]
pub(crate) enum CopyNames {
    /// `GROUP@POLICY`, with the group in lowercase, and at most 63 characters of the policy's name.
    Shortened,
    /// `GROUP@POLICY`, as both are written.
    AsWritten,
}

impl CopyNames {
    /// Returns the name of a copy. One that is too long or `is_taken` ends in a hash instead.
    fn name(self, group_arn: &str, policy: &str, is_taken: impl Fn(&str) -> bool) -> String {
        let group = group_arn.rsplit('/').next().unwrap_or_default();
        let name = match self {
            Self::Shortened => format!("{}@{policy:.63}", group.to_ascii_lowercase()),
            Self::AsWritten => format!("{group}@{policy}"),
        };
        if name.len() <= POLICY_NAME_CHARS_MAX && !is_taken(&name) {
            return name;
        }
        let hash = format!("-{:016x}", XxHash3_128::oneshot(format!("{group}/{policy}").as_bytes()) >> 64);
        let kept_chars = POLICY_NAME_CHARS_MAX - hash.len();
        format!("{name:.kept_chars$}{hash}")
    }

    /// Returns the setting of a member that stands for a setting of its group.
    pub(crate) fn setting(self, group_arn: &str, setting: &Setting) -> Setting {
        match setting {
            Setting::InlinePolicy(Some(policy)) => Setting::InlinePolicy(Some(self.name(group_arn, policy, |_| false))),
            other => other.clone(),
        }
    }
}

/// Returns each user and role with the policies of its groups, and each group that has no members.
pub(crate) fn flatten<D: Clone>(holders: &Holders<D>, names: CopyNames) -> Holders<D> {
    let groups_with_members = BTreeSet::from_iter(holders.values().flat_map(|holder| holder.groups.keys()));
    let mut flattened = Holders::new();
    for (name, holder) in holders.iter().filter(|(name, _)| !groups_with_members.contains(name)) {
        let mut all = holder.clone();
        for (group_name, group) in holder.groups.keys().map(|name| (name, &holders[name])) {
            all.attached.extend(group.attached.clone());
            for arn in group.attached.keys().filter(|arn| !holder.attached.contains_key(*arn)) {
                let setting = Setting::AttachedPolicy(Some(arn.clone()));
                all.inherited.insert(setting.clone(), (group_name.clone(), setting));
            }

            // Of two policies with one shortened name, the last has always had that name.
            for (policy, document) in group.inline.iter().rev() {
                let copy = names.name(&group.arn, policy, |name| all.inline.contains_key(name));
                let original = (group_name.clone(), Setting::InlinePolicy(Some(policy.clone())));
                all.inherited.insert(Setting::InlinePolicy(Some(copy.clone())), original);
                all.inline.insert(copy, document.clone());
            }
        }
        flattened.insert(name.clone(), all);
    }
    flattened
}

impl<D> Holder<D> {
    /// Returns a holder that no file has defined or given a policy yet.
    pub(crate) fn new(arn: String) -> Self {
        Self {
            arn,
            entity: None,
            inline: BTreeMap::new(),
            attached: BTreeMap::new(),
            groups: BTreeMap::new(),
            inherited: BTreeMap::new(),
        }
    }

    /// Returns a copy with other descriptions of its definitions, and without its own properties.
    pub(crate) fn policies_as<E>(&self, convert: impl Fn(&D) -> E) -> Holder<E> {
        let inline = |policy: &InlinePolicy<D>| InlinePolicy {
            definition: convert(&policy.definition),
            document: policy.document.clone(),
        };
        Holder {
            entity: self.entity.as_ref().map(|entity| Entity::new(convert(&entity.definition), &self.arn)),
            inline: self.inline.iter().map(|(name, policy)| (name.clone(), inline(policy))).collect(),
            attached: self.attached.iter().map(|(arn, place)| (arn.clone(), convert(place))).collect(),
            groups: self.groups.iter().map(|(group, place)| (group.clone(), convert(place))).collect(),
            ..Holder::new(self.arn.clone())
        }
    }

    /// Returns the place that gives the holder one of its policies.
    pub(crate) fn definition_of(&self, setting: &Setting) -> Option<&D> {
        match setting {
            Setting::InlinePolicy(Some(name)) => self.inline.get(name).map(|policy| &policy.definition),
            Setting::AttachedPolicy(Some(arn)) => self.attached.get(arn),
            _ => None,
        }
    }

    /// Returns whether this is a user or role that a file defines.
    pub(crate) fn is_created(&self, name: &HolderName) -> bool {
        self.entity.is_some() && name.kind != HolderKind::Group
    }

    /// Returns the givers of a flattened holder's policies. `own` is the holder before [`flatten`]. An inherited policy
    /// also depends on the stack that adds the holder to that group.
    pub(crate) fn givers(&self, own: &Self, stack: impl Fn(&D) -> usize) -> Vec<Giver> {
        let inline = self.inline.keys().map(|name| Setting::InlinePolicy(Some(name.clone())));
        let attached = self.attached.keys().map(|arn| Setting::AttachedPolicy(Some(arn.clone())));

        let mut givers = Vec::new();
        for setting in inline.chain(attached) {
            let membership = self.inherited.get(&setting).and_then(|(group, _)| self.groups.get(group));
            let places = own.definition_of(&setting).or(self.definition_of(&setting)).into_iter().chain(membership);
            givers.extend(places.map(|it| Giver {
                stack: stack(it),
                owner: self.arn.clone(),
                setting: setting.clone(),
            }));
        }
        givers
    }

    /// Returns the policies of a holder that is not created, for another file's holder or else the failover check.
    pub(crate) fn detached(&self, position: impl Fn(&D) -> Position) -> Vec<(&D, DetachedPolicy)> {
        let inline = self.inline.iter().map(|(name, policy)| (&policy.definition, name, Some(policy.document.clone())));
        let attached = self.attached.iter().map(|(arn, definition)| (definition, arn, None));
        Vec::from_iter(inline.chain(attached).map(|(definition, name, document)| {
            let source = Some(position(definition).to_source());
            (definition, DetachedPolicy { holder: self.arn.clone(), name: name.clone(), document, source })
        }))
    }

    /// Returns the user or role, or `None` unless it [is created](Self::is_created). The reader must have set the unique
    /// ID, and a role's trust policy.
    pub(crate) fn into_identity(self, holder: &HolderName) -> Option<Identity> {
        let Entity { path, name, unique_id, description, tags, boundary_arn, trust, session_seconds_max, .. } =
            self.entity?;
        let account = holder.account;
        let id = unique_id.unwrap_or_default();
        let policies = self.inline.into_iter().map(|(name, it)| (name, StoredPolicy::new(it.document))).collect();
        let attached = self.attached.into_keys().collect();
        let iam = IamSettings { description, attached, boundary_arn, ..IamSettings::default() };

        // `boundary` is for a boundary that is given as a document, which only an identity file can do.
        let (created, boundary) = (UNSET, None);
        match holder.kind {
            HolderKind::Group => None,
            HolderKind::User => {
                let access_keys = Vec::new();
                let user = User { account, path, name, id, created, tags, policies, boundary, access_keys, iam };
                Some(Identity::User(user))
            }
            HolderKind::Role => {
                let trust = StoredPolicy::new(trust.unwrap_or_default());
                let session_seconds_max = session_seconds_max.unwrap_or(SESSION_SECONDS_MIN);
                let role = Role {
                    account,
                    path,
                    name,
                    id,
                    created,
                    tags,
                    trust,
                    policies,
                    boundary,
                    session_seconds_max,
                    iam,
                };
                Some(Identity::Role(role))
            }
        }
    }
}

impl<D> Entity<D> {
    /// Returns the entity whose ARN ends in `role/NAME` or `role/PATH/NAME`, without further properties.
    pub(crate) fn new(definition: D, arn: &str) -> Self {
        let path_and_name = &arn[arn.find('/').unwrap_or(0)..];
        let (path, name) = path_and_name.split_at(path_and_name.rfind('/').map_or(0, |slash| slash + 1));
        Self {
            definition,
            path: path.to_owned(),
            name: name.to_owned(),
            unique_id: None,
            description: None,
            tags: BTreeMap::new(),
            boundary_arn: None,
            trust: None,
            session_seconds_max: None,
        }
    }
}

impl<D> ManagedPolicy<D> {
    /// Returns the policy with one version. The reader must have set the unique ID.
    pub(crate) fn into_identity(self, account: AccountId, path: &str, name: &str) -> Identity {
        Identity::Policy(keyrum_state::ManagedPolicy {
            account,
            path: path.to_owned(),
            name: name.to_owned(),
            id: self.unique_id.unwrap_or_default(),
            created: UNSET,
            description: self.description,
            tags: self.tags,
            versions: [(1, PolicyVersion { document: StoredPolicy::new(self.document), created: UNSET })].into(),
            default_version: 1,
            last_version: 1,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a copy whose name IAM would reject, and one that replaces another, which may be a Deny.
    #[test]
    fn each_copy_of_a_policy_has_a_valid_name_of_its_own() {
        let arn = format!("arn:aws:iam::111122223333:group/{}", "G".repeat(100));
        let mut group = Holder::new(arn.clone());
        for end in ["allow", "deny"] {
            let policy = InlinePolicy { definition: (), document: end.to_owned() };
            group.inline.insert(format!("{}{end}", "p".repeat(63)), policy);
        }
        let mut user = Holder::new("arn:aws:iam::111122223333:user/ada".to_owned());
        user.groups.insert(HolderName::of_arn(&arn).unwrap(), ());
        let holders = Holders::from([group, user].map(|holder| (HolderName::of_arn(&holder.arn).unwrap(), holder)));

        for names in [CopyNames::Shortened, CopyNames::AsWritten] {
            let user = flatten(&holders, names).into_values().next().unwrap();
            assert_eq!(Vec::from_iter(user.inline.keys().map(String::len)), [POLICY_NAME_CHARS_MAX; 2]);
        }
    }
}
