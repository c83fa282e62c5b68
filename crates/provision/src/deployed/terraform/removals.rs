//! Takes from roles, users, groups and keys what a plan removes, or an exclusive list lacks.
//!
//! Several resources can manage one fact. If a plan removes a policy that an unchanged resource still gives, its apply
//! removes the policy, and the next apply gives it again. The removal counts, and the disagreement is a gap.

use keyrum_control::failover::{GapKind, UnknownValue};
use keyrum_types::account_id_of;
use serde_json::Value;

use super::context::Context;
use super::iam::{memberships, named_holders};
use super::instance::{Instance, Kind};
use crate::deployed::resources::{DeployedResources, Held, KeyPlace, Removal, grant_id, is_same_policy};
use crate::holders::{HolderKind, HolderName, InlinePolicy};
use crate::skip::{Harmless, Kept, Setting, Skip};

const STILL_DEFINED: &str = "the plan deletes it, but another resource still has it; check the plan without that file";

impl Context<'_> {
    /// Undoes a resource that the plan deletes, replaces or changes. `previous` is that resource before the plan.
    pub(super) fn retract(&self, previous: &Instance, deployed: &mut DeployedResources) {
        match previous.kind {
            Kind::InlinePolicy(_) | Kind::Attachment(_) | Kind::Attachments => {
                let held = match previous.kind {
                    Kind::InlinePolicy(_) => {
                        Held::Inline(previous.text("name").unwrap_or(&previous.address).to_owned())
                    }
                    _ => Held::Attached(previous.text("policy_arn").unwrap_or_default().to_owned()),
                };
                for (kind, name) in named_holders(previous) {
                    self.take_from_named(previous, kind, name, |_| held.clone(), deployed);
                }
            }
            Kind::GroupMembers | Kind::UserGroups => {
                for (user, group) in memberships(previous) {
                    let group = group.unwrap_or_default();
                    let held = |user: &HolderName| Held::Group(HolderName::new(HolderKind::Group, user.account, group));
                    self.take_from_named(previous, HolderKind::User, user, held, deployed);
                }
            }
            Kind::Holder(kind) => self.retract_holder(previous, kind, deployed),
            Kind::ManagedPolicy => {
                let policy = previous.text("arn").and_then(|arn| deployed.policies.get(arn));
                let planned = self.state.planned(&previous.address);
                if planned.is_none() && policy.is_some_and(|policy| policy.definition.stack != self.stack) {
                    deployed.report.skip(&self.definition(previous), Skip::permissions(None, STILL_DEFINED));
                }
            }
            Kind::KeyPolicy => {
                for place in self.previous_keys(previous, deployed) {
                    deployed.report.late_policies.insert(place.arn());
                    deployed.keys.entry(place).and_modify(|key| key.policy = None);
                }
            }
            Kind::Key { .. } => {
                self.apply_own_key_policy(previous, deployed);
                self.note_deletion(previous, deployed);
            }
            Kind::Alias | Kind::Grant => self.note_deletion(previous, deployed),
            // Deleting an exclusive list or a service-linked role takes no policy away. `organization` judges the changes
            // to its own resources, and the others were never loaded.
            Kind::ExclusiveInline(_)
            | Kind::ExclusiveAttached(_)
            | Kind::ServiceLinkedRole
            | Kind::Data
            | Kind::PolicyDocument
            | Kind::Consumer
            | Kind::ProvisionerHost
            | Kind::ControlPolicy
            | Kind::Organization(_)
            | Kind::Unread(_) => {}
        }
    }

    /// Takes something from the holder that `previous` names. A plan does not show the provider of a deleted resource,
    /// so among several accounts, that holder is the one which has it.
    fn take_from_named(
        &self,
        previous: &Instance,
        kind: HolderKind,
        name: Option<&str>,
        held: impl Fn(&HolderName) -> Held,
        deployed: &mut DeployedResources,
    ) {
        let mut holders = name.map_or_default(|name| self.possible_holders(previous, kind, name, deployed));
        holders.retain(|name| deployed.holders.get(name).is_some_and(|holder| held(name).is_in(holder)));

        match holders.as_slice() {
            [] => deployed.report.skip(&self.definition(previous), Skip::harmless(Harmless::NoEffectInAws)),
            [holder] => self.take(previous, holder, held(holder), deployed),
            _ => self.note_ambiguous_removal(previous, &holders, deployed),
        }
    }

    fn note_ambiguous_removal(&self, remover: &Instance, holders: &[HolderName], deployed: &mut DeployedResources) {
        for name in holders {
            let reason = format!(
                "it may take permissions from {}, but several accounts have a {} of that name; check the state after \
                 the apply",
                deployed.holders[name].arn,
                name.kind.word()
            );
            let skip = Skip::permissions(deployed.principal(name), reason);
            deployed.report.skip(&self.definition(remover), skip);
        }
    }

    /// Takes something from a holder, and remembers if a resource other than `remover` has given it.
    fn take(&self, remover: &Instance, name: &HolderName, held: Held, deployed: &mut DeployedResources) {
        deployed.holders.entry(name.clone()).and_modify(|holder| held.remove_from(holder));
        let giver = deployed.givers.remove(&(name.clone(), held.clone()));
        if let Some(giver) = giver.filter(|giver| giver.address != remover.address) {
            deployed.removals.push(Removal { remover: self.definition(remover), giver, holder: name.clone(), held });
        }
    }

    /// Applies the changes to a holder's own lists. A holder that is replaced also loses what other resources gave it.
    fn retract_holder(&self, previous: &Instance, kind: HolderKind, deployed: &mut DeployedResources) {
        let name = previous.text("arn").and_then(HolderName::of_arn).filter(|name| name.kind == kind);
        let Some((name, holder)) = name.and_then(|name| deployed.holders.get_key_value(&name)) else {
            return deployed.report.skip(&self.definition(previous), Skip::harmless(Harmless::NoEffectInAws));
        };
        let name = name.clone();

        let definer = holder.entity.as_ref().map(|entity| &entity.definition);
        let is_planned = definer.is_some_and(|definer| definer.stack == self.stack);
        let planned = if is_planned { self.state.planned(&previous.address) } else { None };
        let is_replaced = planned.is_some_and(|planned| planned.is_new);
        let is_dropped = |held: &Held| match (held.list(), planned) {
            (Some(list), Some(planned)) if planned.is_unknown(list) || held.is_listed_by(planned) => false,
            _ => is_replaced || held.is_listed_by(previous),
        };
        let dropped = Vec::from_iter(Held::all_in(holder).filter(is_dropped));

        if definer.is_some() && !is_planned {
            let skip = Skip::permissions(deployed.principal(&name), STILL_DEFINED);
            deployed.report.skip(&self.definition(previous), skip);
        }
        for held in dropped {
            self.take(previous, &name, held, deployed);
        }

        // A block that the plan changes overwrites the policy of its name.
        let Some(planned) = planned else { return };
        for block in planned.items("inline_policy").iter().filter(|it| !previous.items("inline_policy").contains(it)) {
            if let (Some(policy), Some(document)) = (block["name"].as_str(), block["policy"].as_str())
                && let Some(other) = deployed.holders[&name].inline.get(policy)
                && !is_same_policy(&other.document, document)
            {
                self.take(previous, &name, Held::Inline(policy.to_owned()), deployed);
                let own = InlinePolicy { definition: self.definition(planned), document: document.to_owned() };
                deployed.holders.entry(name.clone()).and_modify(|it| _ = it.inline.insert(policy.to_owned(), own));
            }
        }
    }

    /// Removes from a holder what its exclusive `list` lacks. All resources must have given their policies.
    pub(super) fn enforce_list(&self, list: &Instance, kind: HolderKind, deployed: &mut DeployedResources) {
        let definition = self.definition(list);
        let is_inline = list.kind == Kind::ExclusiveInline(kind);
        let attribute = if is_inline { "policy_names" } else { "policy_arns" };
        let Some(name) = list.text(&format!("{}_name", kind.word())) else {
            // `give_policies` has reported a list of attached policies.
            let skip = Skip::permissions(None, format!("the plan does not know its {}", kind.word()));
            let skip = skip.late_if(self.state.is_plan, UnknownValue::Attachment);
            return deployed.report.skip(&definition, if is_inline { skip } else { covered() });
        };

        let holders = self.possible_holders(list, kind, name, deployed);
        let lacks = |held: &Held| match held {
            Held::Inline(name) if is_inline => !list.texts(attribute).any(|it| it == name),
            Held::Attached(arn) if !is_inline => !list.texts(attribute).any(|it| it == arn),
            _ => false,
        };
        for name in &holders {
            if deployed.template_holders.get(name).is_some_and(|holder| Held::all_in(holder).any(|it| lacks(&it))) {
                let reason = "it removes a policy that a template gives, and either may be in effect";
                deployed.report.skip(&definition, Skip::permissions(None, reason));
            }

            let lacking = Vec::from_iter(deployed.holders.get(name).into_iter().flat_map(Held::all_in).filter(lacks));
            if lacking.is_empty() {
                continue;
            }
            if holders.len() > 1 {
                self.note_ambiguous_removal(list, std::slice::from_ref(name), deployed);
            } else if list.is_unknown(attribute) {
                let skip =
                    Skip::permissions(deployed.principal(name), "the plan does not know which policies it keeps");
                deployed
                    .report
                    .skip(&definition, if is_inline { skip.late(UnknownValue::Attachment) } else { covered() });
            } else {
                lacking.into_iter().for_each(|held| self.exclude(list, name, held, deployed));
            }
        }
    }

    /// Removes something that an exclusive list lacks. What a resource gives stays until that list is applied again.
    fn exclude(&self, list: &Instance, name: &HolderName, held: Held, deployed: &mut DeployedResources) {
        match deployed.givers.get(&(name.clone(), held.clone())) {
            Some(giver) if !list.is_changed => {
                let (remover, giver) = (self.definition(list), giver.clone());
                deployed.report_removal(&Removal { remover, giver, holder: name.clone(), held });
            }
            _ => self.take(list, name, held, deployed),
        }
    }

    /// Sets the policy of a key whose own `policy` the plan changes, although an `aws_kms_key_policy` may have set it.
    fn apply_own_key_policy(&self, previous: &Instance, deployed: &mut DeployedResources) {
        let is_changed = |key: &&Instance| match (previous.text("policy"), key.text("policy")) {
            (Some(before), Some(after)) => !is_same_policy(before, after),
            (_, after) => after.is_some() || key.is_unknown("policy"),
        };
        let Some(planned) = self.state.planned(&previous.address).filter(is_changed) else { return };
        let Some(place) = planned.text("arn").and_then(KeyPlace::parse) else { return };

        let policy = planned.text("policy").map(str::to_owned);
        let Some(key) = deployed.keys.get_mut(&place) else { return };
        let replaced = std::mem::replace(&mut key.policy, policy.clone());

        let has_rival =
            [false, true].iter().any(|&of_plan| deployed.policy_claims.contains_key(&(of_plan, place.arn())));
        if has_rival && replaced.zip(policy).is_some_and(|(replaced, own)| !is_same_policy(&replaced, &own)) {
            let reason = "the plan changes its `policy`, which an aws_kms_key_policy sets to something else";
            deployed.report.skip(&self.definition(planned), place.gap(GapKind::KeySettings, reason));
        }
    }

    /// Adds a gap if the plan deletes a key, alias or grant that another resource or file, such as an export, still has.
    fn note_deletion(&self, previous: &Instance, deployed: &mut DeployedResources) {
        let identity = |it: &'_ Instance| it.text("arn").or(it.text("grant_id")).map(str::to_owned);
        let planned = self.state.planned(&previous.address);
        if planned.is_some_and(|it| identity(it).is_some() && identity(it) == identity(previous)) {
            return;
        }

        let arn = previous.text("arn").unwrap_or_default();
        let places = match previous.kind {
            Kind::Alias => {
                let has_alias =
                    |it: &&Instance| it.kind == Kind::Alias && !it.is_changed && it.text("arn") == Some(arn);
                let twin = self.state.instances.iter().find(has_alias);
                let of_twin = twin.and_then(|twin| KeyPlace::parse(twin.text("target_key_arn")?));
                Vec::from_iter(deployed.alias_targets.get(arn).cloned().or(of_twin))
            }
            Kind::Grant => {
                let id = grant_id(previous.text("grant_id"), &previous.address);
                let mut places = self.previous_keys(previous, deployed);
                places.retain(|place| deployed.keys[place].grants.contains_key(&id));
                places
            }
            _ => Vec::from_iter(KeyPlace::parse(arn).filter(|place| deployed.keys.contains_key(place))),
        };
        for place in places {
            deployed.report.skip(&self.definition(previous), place.gap(GapKind::KeySettings, STILL_DEFINED));
        }
    }

    /// Returns the holders that a resource may mean by a name. A customer managed policy is attached in its own account.
    /// Among several accounts, only those count that have such a holder.
    pub(super) fn possible_holders(
        &self,
        instance: &Instance,
        kind: HolderKind,
        name: &str,
        deployed: &DeployedResources,
    ) -> Vec<HolderName> {
        let in_file = self.possible_accounts(instance);
        let of_templates = deployed.template_holders.keys().map(|holder| holder.account);
        let accounts = match instance.text("policy_arn").and_then(account_id_of) {
            Some(account) => [account].into(),
            None if in_file.is_empty() => deployed.accounts.iter().copied().chain(of_templates).collect(),
            None => in_file.clone(),
        };

        let names = accounts.iter().map(|account| HolderName::new(kind, *account, name));
        let is_known =
            |name: &HolderName| deployed.holders.contains_key(name) || deployed.template_holders.contains_key(name);
        let mut holders = Vec::from_iter(names.filter(is_known));
        if holders.is_empty() {
            holders.extend(self.account(instance, deployed).map(|account| HolderName::new(kind, account, name)));
        }
        holders
    }

    /// Returns what an update keeps of the holders that a resource may name, if its policy cannot be loaded.
    pub(super) fn kept_policies(&self, instance: &Instance, arn: &str) -> Vec<Kept> {
        let previous = self.state.previous.iter().find(|previous| previous.address == instance.address);
        let known = |name: &str| instance.text(name).or_else(|| previous?.text(name)).map(str::to_owned);
        let setting = match instance.kind {
            Kind::InlinePolicy(_) => Some(Setting::InlinePolicy(known("name").or(Some(instance.address.clone())))),
            Kind::ExclusiveAttached(_) => Some(Setting::AttachedPolicy(None)),
            _ => known("policy_arn").map(|arn| Setting::AttachedPolicy(Some(arn))),
        };
        Vec::from_iter(setting.map(|setting| Kept::Setting(arn.to_owned(), setting)))
    }
}

fn covered() -> Skip {
    Skip::harmless(Harmless::CoveredElsewhere)
}

impl Held {
    /// Returns the attribute in which a role lists things of this kind.
    fn list(&self) -> Option<&'static str> {
        match self {
            Self::Inline(_) => Some("inline_policy"),
            Self::Attached(_) => Some("managed_policy_arns"),
            Self::Group(_) => None,
        }
    }

    fn is_listed_by(&self, holder: &Instance) -> bool {
        let is_it = |item: &Value| match self {
            Self::Inline(name) => item["name"] == **name,
            Self::Attached(arn) => item == arn,
            Self::Group(_) => false,
        };
        self.list().is_some_and(|list| holder.items(list).iter().any(is_it))
    }
}
