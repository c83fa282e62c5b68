//! Holds what states, plans and exports say about keys and identities, in a form that is the same for all of them.
//!
//! One fact can have several sources. For example, a role's policies are attributes of the role, and also resources of
//! their own, perhaps in another file. The readers merge these here, and `keys` and `identities` build the result.
//!
//! A *holder* is a role, user or group, which holds policies.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use keyrum_authz::is_service_name;
use keyrum_control::failover::GapKind;
use keyrum_state::command::SeededGrant;
use keyrum_state::{GrantPrincipal, KeyRef};
use keyrum_types::{
    AccountId, AliasName, Arn, GrantId, KeyId, KeySpec, KeyUsage, Origin, Region, Resource, RotationDays,
    account_id_of, alias_arn, key_arn, partition_of,
};
use twox_hash::XxHash3_128;

use super::report::{Definition, Report};
use crate::catalog::ALIAS;
use crate::description::WantedState;

/// Everything that the files define.
#[derive(Default)]
pub(super) struct Inventory {
    pub(super) keys: BTreeMap<KeyPlace, Key>,
    /// The replicas that a key lists, which must be unchecked if no file defines them.
    pub(super) listed_replicas: Vec<(Definition, KeyPlace)>,
    pub(super) holders: BTreeMap<HolderName, Holder>,
    /// The customer managed policies, by ARN.
    pub(super) policies: BTreeMap<String, ManagedPolicy>,
    /// The documents of AWS managed policies, by ARN.
    pub(super) aws_documents: BTreeMap<String, String>,
    /// The accounts that the files name.
    pub(super) accounts: BTreeSet<AccountId>,
    /// The start of the ARNs in each Region, and in each account's IAM, that an export has.
    pub(super) exported: Vec<String>,
    /// The key of each alias, by the alias's ARN.
    pub(super) alias_targets: BTreeMap<String, KeyPlace>,
    /// The address and the document of the last Terraform resource that has set each key policy and inline policy. The
    /// flag is true among plans, which may overrule states.
    pub(super) policy_claims: BTreeMap<(bool, String), (String, String)>,
    /// The gaps that each stack has already reported for all of its similar resources.
    pub(super) summarized: BTreeSet<(usize, SummarizedGap)>,
    pub(super) report: Report,
}

/// A gap that a stack reports once, and not for each resource that has it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SummarizedGap {
    /// A policy goes to an unknown holder of this kind.
    UnknownHolder(HolderKind),
    /// Resources refer to unknown keys.
    UnknownKey {
        /// Their type in the plural, such as `aliases`.
        resources: &'static str,
        is_known_after_apply: bool,
    },
}

/// Identifies a key or a replica.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyPlace {
    pub(super) key: KeyRef,
    pub(super) region: Region,
}

impl KeyPlace {
    pub(super) fn parse(arn: &str) -> Option<Self> {
        let Arn { region, account, resource: Resource::Key(id), .. } = Arn::parse(arn)? else {
            return None;
        };
        Some(Self {
            key: KeyRef { account: account.parse().ok()?, id: parse_key_id(id)? },
            region: region.parse().ok()?,
        })
    }

    pub(super) fn arn(&self) -> String {
        key_arn(&self.region, self.key.account, self.key.id)
    }
}

/// Parses a key ID. The emulator moto puts a UUID's hyphens into that of a multi-Region key.
pub(super) fn parse_key_id(text: &str) -> Option<KeyId> {
    match text.strip_prefix("mrk-") {
        Some(digits) => format!("mrk-{}", digits.replace('-', "")).parse().ok(),
        None => text.parse().ok(),
    }
}

/// A key or a replica.
pub(super) struct Key {
    pub(super) definition: Definition,
    /// The Region of a replica's primary key.
    pub(super) primary_region: Option<Region>,
    /// The spec and usage. A replica may leave them to its primary key.
    pub(super) kind: Option<(KeySpec, KeyUsage)>,
    pub(super) origin: Origin,
    pub(super) state: WantedState,
    pub(super) description: String,
    /// The key policy, or `None` if it is unknown.
    pub(super) policy: Option<String>,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) rotation: Option<RotationDays>,
    pub(super) aliases: Vec<AliasName>,
    pub(super) grants: BTreeMap<GrantId, SeededGrant>,
}

/// Returns a grant's ID. One that is unknown or has another form is replaced by a hash of `name`.
pub(super) fn grant_id(text: Option<&str>, name: &str) -> GrantId {
    text.and_then(GrantId::from_hex).unwrap_or_else(|| {
        let mut bytes = [0; 32];
        bytes[..16].copy_from_slice(&XxHash3_128::oneshot(text.unwrap_or(name).as_bytes()).to_be_bytes());
        GrantId(bytes)
    })
}

/// Returns the grantee or the retiring principal with a name. A text such as `AWS Internal` matches no caller.
pub(super) fn grant_principal(name: &str) -> GrantPrincipal {
    if is_service_name(name) { GrantPrincipal::Service(name.to_owned()) } else { GrantPrincipal::Aws(name.to_owned()) }
}

/// What a holder is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HolderKind {
    Group,
    User,
    Role,
}

impl HolderKind {
    /// Returns the word for it in ARNs, and in the names of Terraform's types and attributes.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::User => "user",
            Self::Role => "role",
        }
    }
}

/// Identifies a holder. Its kind comes first, so that all users precede all roles.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HolderName {
    pub(super) kind: HolderKind,
    pub(super) account: AccountId,
    /// The name in lowercase, because IAM ignores its case.
    pub(super) name: String,
}

impl HolderName {
    pub(super) fn new(kind: HolderKind, account: AccountId, name: &str) -> Self {
        Self { kind, account, name: name.to_ascii_lowercase() }
    }
}

/// A role, user or group that a file defines, or gives a policy.
pub(super) struct Holder {
    /// The ARN. Without an `entity`, the path is omitted unless a data source has it.
    pub(super) arn: String,
    /// The holder's own properties, or `None` if no file defines it.
    pub(super) entity: Option<Entity>,
    /// The inline policies, by name.
    pub(super) inline: BTreeMap<String, InlinePolicy>,
    /// The ARNs of the attached policies, each with the place that attaches it.
    pub(super) attached: BTreeMap<String, Definition>,
    /// The groups of a user, each with the place that adds the user to it.
    pub(super) groups: BTreeMap<HolderName, Definition>,
}

/// The properties of a role, user or group, apart from its policies.
pub(super) struct Entity {
    pub(super) definition: Definition,
    pub(super) unique_id: Option<String>,
    pub(super) description: Option<String>,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) boundary_arn: Option<String>,
    /// A role's trust policy, or `None` if it is unknown.
    pub(super) trust: Option<String>,
    pub(super) session_seconds_max: Option<u64>,
}

/// An inline policy.
#[derive(Clone)]
pub(super) struct InlinePolicy {
    pub(super) definition: Definition,
    pub(super) document: String,
}

/// A customer managed policy.
pub(super) struct ManagedPolicy {
    pub(super) definition: Definition,
    pub(super) unique_id: Option<String>,
    pub(super) description: Option<String>,
    pub(super) tags: BTreeMap<String, String>,
    pub(super) document: String,
}

impl Inventory {
    /// Returns an inventory with only the accounts and the report of this one.
    pub(super) fn without_resources(&self) -> Self {
        Self { accounts: self.accounts.clone(), report: self.report.clone(), ..Self::default() }
    }

    /// Returns whether an export shows all of the resource with an ARN, or that there is none.
    pub(super) fn is_exported(&self, arn: &str) -> bool {
        self.exported.iter().any(|start| arn.starts_with(start)) && !self.report.may_have(arn)
    }

    /// Adds a key or replica. If another file defines it too, the first definition counts.
    pub(super) fn add_key(&mut self, place: KeyPlace, key: Key) {
        self.accounts.insert(place.key.account);
        let first = match self.keys.entry(place.clone()) {
            Entry::Occupied(first) => first.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(key);
                return;
            }
        };

        // Terraform omits the tags that AWS adds.
        first.tags.extend(key.tags.clone().into_iter().filter(|(name, _)| name.starts_with("aws:")));

        let as_json = |key: &Key| serde_json::from_str::<serde_json::Value>(key.policy.as_deref()?).ok();
        if (as_json(&*first), first.state, &first.tags) != (as_json(&key), key.state, &key.tags) {
            let winner = self.report.stack(&first.definition);
            let text = format!("{} defines this key with other settings, which are used", winner.file.display());
            // Between two files of a kind, either may be right. `drift` compares a state with an export.
            if winner.format == self.report.stack(&key.definition).format {
                self.report.key_gap(&key.definition, GapKind::KeySettings, &[place.key.id], Some(&place.region), &text);
            } else {
                self.report.warn(&key.definition, &text);
            }
        }
        first.grants.extend(key.grants);
    }

    /// Returns the places of a key and of its replicas.
    pub(super) fn members_of(&self, key: KeyRef) -> impl Iterator<Item = &KeyPlace> {
        // No Region's name sorts before this one.
        let region = "0-0-0".parse().expect("the literal has the form of a Region's name");
        self.keys.range(KeyPlace { key, region }..).map(|(place, _)| place).take_while(move |place| place.key == key)
    }

    /// Adds an alias of the key at `target`. One whose key no file defines shows that a key is missing.
    pub(super) fn add_alias(&mut self, definition: &Definition, name: &str, target: &KeyPlace) {
        let Ok(alias) = AliasName::new(name) else {
            let reason = "Keyrum cannot load an alias of this name";
            return self.report.key_gap(
                definition,
                GapKind::KeySettings,
                &[target.key.id],
                Some(&target.region),
                reason,
            );
        };
        let arn = alias_arn(&target.region, target.key.account, &alias);
        let Some(key) = self.keys.get_mut(target) else {
            self.report.leave_undetermined(arn);
            return self.note_missing_key(definition, target.key.id, Some(&target.region));
        };

        if let Entry::Vacant(entry) = self.alias_targets.entry(arn) {
            self.report.define(definition, ALIAS, entry.key());
            entry.insert(target.clone());
            key.aliases.push(alias);
        } else if !key.aliases.contains(&alias) {
            let reason = "another resource gives this alias to another key";
            self.report.key_gap(definition, GapKind::KeySettings, &[target.key.id], Some(&target.region), reason);
        }
    }

    /// Reports that a resource refers to a key that no file defines.
    pub(super) fn note_missing_key(&mut self, definition: &Definition, id: KeyId, region: Option<&Region>) {
        let reason = format!("its key {id} is in no loaded state or export; load the file that defines it");
        self.report.key_gap(definition, GapKind::Key, &[id], region, &reason);
    }

    /// Returns the holder with a name, which is added as undefined if it is new.
    pub(super) fn holder(&mut self, kind: HolderKind, account: AccountId, partition: &str, name: &str) -> &mut Holder {
        self.holders.entry(HolderName::new(kind, account, name)).or_insert_with(|| Holder {
            arn: format!("arn:{partition}:iam::{account}:{}/{name}", kind.word()),
            entity: None,
            inline: BTreeMap::new(),
            attached: BTreeMap::new(),
            groups: BTreeMap::new(),
        })
    }

    /// Defines the holder with an ARN, and returns it. If another file defines it too, the first definition counts, and
    /// the holder has the policies of both.
    pub(super) fn define_holder(&mut self, kind: HolderKind, arn: &str, entity: Entity) -> Option<&mut Holder> {
        let parts = (account_id_of(arn), partition_of(arn), arn.rsplit_once('/'));
        let (Some(account), Some(partition), Some((_, name))) = parts else {
            self.report.permissions_gap(&entity.definition, None, "its ARN is malformed, so it is not loaded");
            return None;
        };

        self.accounts.insert(account);
        let holder = self.holder(kind, account, partition, name);
        if holder.entity.is_none() {
            arn.clone_into(&mut holder.arn);
            holder.entity = Some(entity);
        }
        Some(holder)
    }

    /// Adds a customer managed policy, unless another file has defined it.
    pub(super) fn add_policy(&mut self, arn: String, policy: ManagedPolicy) {
        self.accounts.extend(account_id_of(&arn));
        self.policies.entry(arn).or_insert(policy);
    }
}
