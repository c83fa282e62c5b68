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
use serde_json::Value;
use twox_hash::XxHash3_128;

use super::report::{Definition, Report};
use crate::catalog::ALIAS;
pub(super) use crate::consumers::parse_key_id;
use crate::description::WantedState;
use crate::holders::{self, HolderKind, HolderName, Holders};
use crate::skip::{Harmless, Kept, Skip};

pub(super) type Holder = holders::Holder<Definition>;
pub(super) type Entity = holders::Entity<Definition>;
pub(super) type ManagedPolicy = holders::ManagedPolicy<Definition>;

/// Everything that the files define.
#[derive(Default)]
pub(super) struct DeployedResources {
    pub(super) keys: BTreeMap<KeyPlace, Key>,
    /// The replicas that a key lists, which must be unchecked if no file defines them.
    pub(super) listed_replicas: Vec<(Definition, KeyPlace)>,
    pub(super) holders: Holders<Definition>,
    /// The holders that templates define.
    pub(super) template_holders: Holders<usize>,
    /// The last resource of its own that has given a holder a policy or group.
    pub(super) givers: BTreeMap<(HolderName, Held), Definition>,
    /// The removals of what another resource has given. One that no changed resource undoes is a gap.
    pub(super) removals: Vec<Removal>,
    /// The service of each VPC endpoint, by the endpoint's ID.
    pub(super) endpoint_services: BTreeMap<String, String>,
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

    /// Returns a gap about this key.
    pub(super) fn gap(&self, kind: GapKind, reason: impl Into<String>) -> Skip {
        Skip::gap(kind, reason).of_keys([self.key.id], Some(&self.region))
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

/// Something that a holder has.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Held {
    /// The inline policy with this name.
    Inline(String),
    /// The managed policy with this ARN.
    Attached(String),
    Group(HolderName),
}

impl Held {
    pub(super) fn all_in<D>(holder: &holders::Holder<D>) -> impl Iterator<Item = Self> {
        let inline = holder.inline.keys().cloned().map(Self::Inline);
        let attached = holder.attached.keys().cloned().map(Self::Attached);
        inline.chain(attached).chain(holder.groups.keys().cloned().map(Self::Group))
    }

    pub(super) fn is_in(&self, holder: &Holder) -> bool {
        Self::all_in(holder).any(|held| held == *self)
    }

    pub(super) fn remove_from(&self, holder: &mut Holder) {
        match self {
            Self::Inline(name) => _ = holder.inline.remove(name),
            Self::Attached(arn) => _ = holder.attached.remove(arn),
            Self::Group(group) => _ = holder.groups.remove(group),
        }
    }
}

/// One resource takes from a holder what another gives it.
pub(super) struct Removal {
    pub(super) remover: Definition,
    pub(super) giver: Definition,
    pub(super) holder: HolderName,
    pub(super) held: Held,
}

impl DeployedResources {
    /// Returns a copy with only the accounts, the templates' holders and the report.
    pub(super) fn without_resources(&self) -> Self {
        Self {
            accounts: self.accounts.clone(),
            template_holders: self.template_holders.clone(),
            report: self.report.clone(),
            ..Self::default()
        }
    }

    /// Returns the ARN of a role or user, or `None` for a group, whose members may be any.
    pub(super) fn principal(&self, name: &HolderName) -> Option<&str> {
        if name.kind == HolderKind::Group {
            return None;
        }
        self.holders.get(name).map(|holder| holder.arn.as_str())
    }

    /// Adds the gap of two resources that disagree about what a holder has.
    pub(super) fn report_removal(&mut self, Removal { remover, giver, holder, held }: &Removal) {
        let (Held::Inline(name) | Held::Attached(name) | Held::Group(HolderName { name, .. })) = held;
        let reason = format!("it removes {name}, which {} gives, and either may be in effect", giver.address);
        let skip = Skip::permissions(self.principal(holder), reason);
        self.report.skip(remover, skip);
    }

    /// Adds a gap if a grant's `constraints` have a member that is set, and not among the `known` ones.
    pub(super) fn note_other_constraints(
        &mut self,
        at: &Definition,
        key: &KeyPlace,
        constraints: &Value,
        known: &[&str],
    ) {
        let is_set = |value: &Value| !matches!(value.to_string().as_str(), "null" | "{}" | "[]" | "\"\"");
        for (name, value) in constraints.as_object().into_iter().flatten() {
            if is_set(value) && !known.contains(&name.as_str()) {
                let reason = format!("Keyrum does not evaluate the grant constraint {name}");
                self.report.skip(at, key.gap(GapKind::KeySettings, reason));
            }
        }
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
                self.report.skip(&key.definition, place.gap(GapKind::KeySettings, text));
            } else {
                self.report.skip_with_warning(&key.definition, Skip::harmless(Harmless::CoveredElsewhere), &text);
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
            return self.report.skip(definition, target.gap(GapKind::KeySettings, reason));
        };
        let arn = alias_arn(&target.region, target.key.account, &alias);
        let Some(key) = self.keys.get_mut(target) else {
            let skip = missing_key(target.key.id, Some(&target.region));
            return self.report.skip(definition, skip.keeping([Kept::Resource(arn)]));
        };

        if let Entry::Vacant(entry) = self.alias_targets.entry(arn) {
            self.report.define(definition, ALIAS, entry.key());
            entry.insert(target.clone());
            key.aliases.push(alias);
        } else if !key.aliases.contains(&alias) {
            let reason = "another resource gives this alias to another key";
            self.report.skip(definition, target.gap(GapKind::KeySettings, reason));
        }
    }

    /// Returns the holder with a name, which is added as undefined if it is new.
    pub(super) fn holder(&mut self, kind: HolderKind, account: AccountId, partition: &str, name: &str) -> &mut Holder {
        self.holders.entry(HolderName::new(kind, account, name)).or_insert_with_key(|holder| {
            let of_template = self.template_holders.get(holder).map(|holder| holder.arn.clone());
            Holder::new(of_template.unwrap_or_else(|| format!("arn:{partition}:iam::{account}:{}/{name}", kind.word())))
        })
    }

    /// Defines the holder with an ARN, and returns it. If another file defines it too, the first definition counts, and
    /// the holder has the policies of both.
    pub(super) fn define_holder(&mut self, kind: HolderKind, arn: &str, entity: Entity) -> Option<&mut Holder> {
        let (Some(account), Some(partition), true) = (account_id_of(arn), partition_of(arn), arn.contains('/')) else {
            self.report.skip(&entity.definition, Skip::permissions(None, "its ARN is malformed, so it is not loaded"));
            return None;
        };

        let name = HolderName::new(kind, account, &entity.name);
        if let Some(first) = self.holders.get(&name).and_then(|holder| holder.entity.as_ref())
            && (&first.path, &first.tags, &first.boundary_arn) != (&entity.path, &entity.tags, &entity.boundary_arn)
        {
            let skip = self.redefinition(&first.definition, &entity.definition, self.principal(&name));
            self.report.skip(&entity.definition, skip);
        }

        self.accounts.insert(account);
        let holder = self.holder(kind, account, partition, &entity.name);
        if holder.entity.is_none() {
            arn.clone_into(&mut holder.arn);
            holder.entity = Some(entity);
        }
        Some(holder)
    }

    /// Adds a customer managed policy, unless another file has defined it.
    pub(super) fn add_policy(&mut self, arn: String, policy: ManagedPolicy) {
        self.accounts.extend(account_id_of(&arn));
        if let Some(first) = self.policies.get(&arn)
            && !is_same_policy(&first.document, &policy.document)
        {
            let skip = self.redefinition(&first.definition, &policy.definition, None);
            self.report.skip(&policy.definition, skip);
        }
        self.policies.entry(arn).or_insert(policy);
    }

    /// Returns the skip of an identity's `second` definition, which differs from the `first`.
    fn redefinition(&self, first: &Definition, second: &Definition, principal: Option<&str>) -> Skip {
        // `drift` compares a state with an export, and two versions of one file are a gap as a whole.
        if self.report.stack(first).format != self.report.stack(second).format || first.address == second.address {
            return Skip::harmless(Harmless::CoveredElsewhere);
        }
        Skip::permissions(principal, format!("{} defines it differently, and either may be in effect", first.address))
    }
}

/// Returns the gap of a resource that refers to a key which no file defines.
pub(super) fn missing_key(id: KeyId, region: Option<&Region>) -> Skip {
    let reason = format!("its key {id} is in no loaded state or export; load the file that defines it");
    Skip::gap(GapKind::Key, reason).of_keys([id], region)
}

/// Returns whether two policies differ at most in how their JSON is written.
pub(super) fn is_same_policy(one: &str, other: &str) -> bool {
    let parse = |text: &str| serde_json::from_str::<Value>(text).ok();
    one == other || parse(one) == parse(other)
}
