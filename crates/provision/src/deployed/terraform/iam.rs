//! Reads the IAM resources of a Terraform state or plan into an inventory.
//!
//! A role lists its policies in `inline_policy` and `managed_policy_arns`, and resources of their own give it more. The
//! two lists are as old as the role's last refresh, so a resource of its own takes precedence. A *holder* is a role, user
//! or group.

use keyrum_control::failover::{ListedPolicies, Note, UnknownValue};
use keyrum_types::{AccountId, account_id_of, partition_of};
use serde_json::{Value, json};

use super::context::{Context, only};
use super::instance::{Instance, Kind};
use crate::deployed::inventory::{
    Entity, Holder, HolderKind, HolderName, InlinePolicy, Inventory, ManagedPolicy, SummarizedGap,
};
use crate::deployed::repair::policy_concerns_kms;
use crate::deployed::report::Definition;

impl Context<'_> {
    /// Returns the ARN that a holder or managed policy has or will have. `word` is its type in the ARN.
    pub(super) fn iam_arn(&self, instance: &Instance, word: &str, inventory: &Inventory) -> Option<String> {
        if let Some(arn) = instance.text("arn") {
            return Some(arn.to_owned());
        }
        if instance.is_unknown("path") {
            return None;
        }

        let path = instance.text("path").unwrap_or("/");
        let account = self.account(instance, inventory)?;
        Some(format!("arn:{}:iam::{account}:{word}{path}{}", self.partition, instance.text("name")?))
    }

    /// Notes that the account in an identity's ARN is a guess, if the resource's file shows none and its policy can matter.
    fn note_guessed_account(&self, instance: &Instance, arn: &str, inventory: &mut Inventory) {
        if self.possible_accounts(instance).is_empty() && instance.text("policy").is_none_or(policy_concerns_kms) {
            inventory.report.guessed_account(&self.definition(instance), arn);
        }
    }

    pub(super) fn define_holder(&self, instance: &Instance, kind: HolderKind, inventory: &mut Inventory) {
        let definition = self.definition(instance);
        let Some(arn) = self.iam_arn(instance, kind.word(), inventory) else {
            let reason = "it is not loaded, because the plan does not know its name or account";
            let late = instance.is_new.then_some(UnknownValue::Attachment);
            return inventory.report.late_permissions_gap(&definition, None, reason, late);
        };
        self.note_guessed_account(instance, &arn, inventory);
        for (name, value) in [
            ("inline_policy", UnknownValue::Policy),
            ("managed_policy_arns", UnknownValue::Attachment),
            ("permissions_boundary", UnknownValue::Boundary),
            ("tags", UnknownValue::Tags),
        ] {
            if instance.is_unknown(name) {
                let reason = format!("the plan does not know its `{name}`");
                inventory.report.late_permissions_gap(&definition, Some(&arn), &reason, Some(value));
                inventory.report.leave_undetermined(&arn);
            }
        }

        // An unknown boundary must not let the principal do more than it will in AWS.
        let deny_all = || format!("arn:{}:iam::aws:policy/AWSDenyAll", self.partition);
        let unknown_boundary = instance.is_unknown("permissions_boundary").then(deny_all);
        let entity = Entity {
            definition: definition.clone(),
            unique_id: instance.text("unique_id").map(str::to_owned),
            description: instance.text("description").map(str::to_owned),
            tags: instance.tags(),
            boundary_arn: instance.text("permissions_boundary").map(str::to_owned).or(unknown_boundary),
            trust: instance.text("assume_role_policy").map(str::to_owned),
            session_seconds_max: instance.get("max_session_duration").as_u64(),
        };
        let Some(holder) = inventory.define_holder(kind, &arn, entity) else {
            return;
        };

        // An empty block stands for "no inline policies".
        for block in instance.items("inline_policy") {
            if let (Some(name), Some(document)) = (block["name"].as_str(), block["policy"].as_str())
                && !document.is_empty()
            {
                let policy = InlinePolicy { definition: definition.clone(), document: document.to_owned() };
                holder.inline.entry(name.to_owned()).or_insert(policy);
            }
        }
        for arn in instance.texts("managed_policy_arns") {
            holder.attached.entry(arn.to_owned()).or_insert_with(|| definition.clone());
        }
    }

    /// Adds a service-linked role that exists. Its permissions are not in a state, so only an export can add them.
    pub(super) fn define_service_linked_role(&self, instance: &Instance, inventory: &mut Inventory) {
        // The ARN ends in `role/aws-service-role/SERVICE/NAME`.
        let Some((arn, service)) = instance.text("arn").and_then(|arn| Some((arn, arn.split('/').nth(2)?))) else {
            return;
        };
        let statement = json!({ "Effect": "Allow", "Principal": { "Service": service }, "Action": "sts:AssumeRole" });
        let entity = Entity {
            definition: self.definition(instance),
            unique_id: instance.text("unique_id").map(str::to_owned),
            description: instance.text("description").map(str::to_owned),
            tags: instance.tags(),
            boundary_arn: None,
            trust: Some(json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string()),
            session_seconds_max: None,
        };
        inventory.define_holder(HolderKind::Role, arn, entity);
    }

    /// Takes the path of a role or user that no file defines from a data source.
    pub(super) fn note_path(data: &Instance, inventory: &mut Inventory) {
        let arn = data.text("arn").unwrap_or_default();
        let is_its_kind = |kind: &HolderKind| arn.contains(&format!(":{}/", kind.word()));
        let kind = [HolderKind::Role, HolderKind::User].into_iter().find(is_its_kind);
        let parts = (kind, account_id_of(arn), partition_of(arn), arn.rsplit('/').next());
        if let (Some(kind), Some(account), Some(partition), Some(name)) = parts {
            let holder = inventory.holder(kind, account, partition, name);
            if holder.entity.is_none() {
                arn.clone_into(&mut holder.arn);
            }
        }
    }

    /// Removes what a plan takes out of a holder's own lists. Another file, such as an export, can still have it.
    pub(super) fn retract_lists(&self, previous: &Instance, kind: HolderKind, inventory: &mut Inventory) {
        let name = previous.text("arn").and_then(|arn| holder_name(kind, arn));
        let Some(holder) = name.and_then(|name| inventory.holders.get_mut(&name)) else {
            return;
        };

        let planned = self.state.planned(&previous.address);
        let is_dropped = |list: &str, is_it: &dyn Fn(&Value) -> bool| {
            previous.items(list).iter().any(is_it)
                && planned.is_none_or(|it| !it.is_new && !it.is_unknown(list) && !it.items(list).iter().any(is_it))
        };
        holder.inline.retain(|name, _| !is_dropped("inline_policy", &|block| block["name"] == *name));
        holder.attached.retain(|policy, _| !is_dropped("managed_policy_arns", &|item| item == policy));
    }

    pub(super) fn define_policy(&self, instance: &Instance, inventory: &mut Inventory) {
        let definition = self.definition(instance);
        let arn = self.iam_arn(instance, "policy", inventory);
        let (Some(arn), Some(document)) = (arn.clone(), instance.text("policy")) else {
            let is_late = instance.is_new || instance.is_unknown("policy");
            if is_late {
                inventory.report.late_policies.extend(arn.clone());
            }
            inventory.report.leave_undetermined(arn.unwrap_or_default());
            if instance.text("policy").is_none_or(policy_concerns_kms) {
                let reason = "it is not loaded, because the plan does not know its document or its name";
                inventory.report.late_permissions_gap(
                    &definition,
                    None,
                    reason,
                    is_late.then_some(UnknownValue::Policy),
                );
            }
            return;
        };

        let policy = ManagedPolicy {
            definition,
            unique_id: instance.text("policy_id").map(str::to_owned),
            description: instance.text("description").map(str::to_owned),
            tags: instance.tags(),
            document: document.to_owned(),
        };
        self.note_guessed_account(instance, &arn, inventory);
        inventory.add_policy(arn, policy);
    }

    /// Returns the account of the holder that a resource names. Among several, it is the one that has such a holder.
    fn holder_account(
        &self,
        instance: &Instance,
        kind: HolderKind,
        name: &str,
        inventory: &Inventory,
    ) -> Option<AccountId> {
        let in_file = self.possible_accounts(instance);
        let accounts = if in_file.is_empty() { &inventory.accounts } else { in_file };
        let has_holder = |account: &&AccountId| inventory.holders.contains_key(&HolderName::new(kind, **account, name));
        only(accounts.iter().filter(has_holder)).copied().or_else(|| self.account(instance, inventory))
    }

    /// Returns the holder that a resource names. If its name or account is unknown, adds a gap instead.
    fn find_holder<'i>(
        &self,
        instance: &Instance,
        kind: HolderKind,
        name: Option<&str>,
        inventory: &'i mut Inventory,
    ) -> Option<(HolderName, &'i mut Holder)> {
        let account = name.and_then(|name| self.holder_account(instance, kind, name, inventory));
        let (Some(name), Some(account)) = (name, account) else {
            if instance.text("policy").is_none_or(policy_concerns_kms) {
                let word = kind.word();
                let reason = match name {
                    Some(_) => format!("it is not loaded, because the account of its {word} is unknown"),
                    None => format!("the plan does not know its {word}"),
                };
                if name.is_none() {
                    self.note_possible_holders(instance, kind, &reason, inventory);
                }
                let late = (self.state.is_plan && name.is_none()).then_some(UnknownValue::Attachment);
                inventory.report.late_permissions_gap(&self.definition(instance), None, &reason, late);
            }
            return None;
        };

        let arn = format!("arn:{}:iam::{account}:{}/{name}", self.partition, kind.word());
        self.note_guessed_account(instance, &arn, inventory);
        Some((HolderName::new(kind, account, name), inventory.holder(kind, account, self.partition, name)))
    }

    /// Repeats the gap of a resource with an unknown holder for each new holder. The plan's first such resource suffices.
    fn note_possible_holders(&self, instance: &Instance, kind: HolderKind, reason: &str, inventory: &mut Inventory) {
        if kind == HolderKind::Group {
            return;
        }
        let is_first = inventory.summarized.insert((self.stack, SummarizedGap::UnknownHolder(kind)));
        if !is_first {
            return;
        }

        for holder in self.state.instances.iter().filter(|it| it.is_new && it.kind == Kind::Holder(kind)) {
            if let Some(arn) = self.iam_arn(holder, kind.word(), inventory) {
                inventory.report.late_permissions_gap(
                    &self.definition(instance),
                    Some(&arn),
                    reason,
                    Some(UnknownValue::Holder),
                );
            }
        }
    }

    /// Returns the holders that a resource gives a policy, each as its kind and its name if that is known.
    fn named_holders(instance: &Instance) -> Vec<(HolderKind, Option<&str>)> {
        match instance.kind {
            Kind::InlinePolicy(kind) | Kind::Attachment(kind) => vec![(kind, instance.text(kind.word()))],
            Kind::ExclusiveInline(kind) | Kind::ExclusiveAttached(kind) => {
                vec![(kind, instance.text(&format!("{}_name", kind.word())))]
            }
            _ => {
                let kinds = [HolderKind::Role, HolderKind::User, HolderKind::Group].into_iter();
                kinds.flat_map(|kind| names_in(instance, kind).into_iter().map(move |name| (kind, name))).collect()
            }
        }
    }

    /// Removes from its holders what an exclusive list lacks, or what a plan's `previous` resource gave them. The holders'
    /// own lists can still have it.
    pub(super) fn retract_policies(&self, instance: &Instance, inventory: &mut Inventory) {
        for (kind, name) in Self::named_holders(instance) {
            let holder = name.and_then(|name| {
                let account = self.holder_account(instance, kind, name, inventory)?;
                Some(HolderName::new(kind, account, name))
            });
            let Some(holder) = holder.and_then(|name| inventory.holders.get_mut(&name)) else {
                continue;
            };

            let is_listed =
                |list: &str, name: &str| instance.is_unknown(list) || instance.texts(list).any(|it| it == name);
            match instance.kind {
                Kind::ExclusiveInline(_) => holder.inline.retain(|name, _| is_listed("policy_names", name)),
                Kind::ExclusiveAttached(_) => holder.attached.retain(|arn, _| is_listed("policy_arns", arn)),
                Kind::InlinePolicy(_) => _ = holder.inline.remove(instance.text("name").unwrap_or_default()),
                _ => _ = holder.attached.remove(instance.text("policy_arn").unwrap_or_default()),
            }
        }
    }

    /// Gives a resource's inline or managed policies to the holders that it names.
    pub(super) fn give_policies(&self, instance: &Instance, inventory: &mut Inventory) {
        let definition = self.definition(instance);
        for (kind, name) in Self::named_holders(instance) {
            let Some((_, holder)) = self.find_holder(instance, kind, name, inventory) else {
                continue;
            };
            let arn = holder.arn.clone();
            let principal = if kind == HolderKind::Group { None } else { Some(arn.as_str()) };

            let is_known = match (instance.kind, instance.text("policy"), instance.text("policy_arn")) {
                (Kind::InlinePolicy(_), Some(document), _) => {
                    // The provider generates a name if there is none. No policy can test it.
                    let name = instance.text("name").unwrap_or(&instance.address);
                    let policy = InlinePolicy { definition: definition.clone(), document: document.to_owned() };
                    holder.inline.insert(name.to_owned(), policy);
                    true
                }
                (Kind::ExclusiveAttached(_), ..) => {
                    holder
                        .attached
                        .extend(instance.texts("policy_arns").map(|arn| (arn.to_owned(), definition.clone())));
                    !instance.is_unknown("policy_arns")
                }
                (Kind::Attachment(_) | Kind::Attachments, _, Some(arn)) => {
                    holder.attached.insert(arn.to_owned(), definition.clone());
                    true
                }
                _ => false,
            };

            if !is_known {
                let value = match instance.kind {
                    Kind::InlinePolicy(_) => UnknownValue::Policy,
                    _ => UnknownValue::Attachment,
                };
                let late = self.state.is_plan.then_some(value);
                inventory.report.late_permissions_gap(
                    &definition,
                    principal,
                    "the plan does not know its policy",
                    late,
                );
                inventory.report.leave_undetermined(&arn);
            }
            if let (Kind::InlinePolicy(_), Some(name)) = (instance.kind, instance.text("name"))
                && let Some(reason) = self.claim_policy(instance, format!("{arn} {name}"), inventory)
            {
                inventory.report.permissions_gap(&definition, principal, &reason);
            }
        }
    }

    /// Notes the policies that only a role's own lists have, if resources give it others of the same type. The last apply
    /// may have destroyed them. An export shows whether it has.
    pub(super) fn note_listed_policies(&self, role: &Instance, inventory: &mut Inventory) {
        let arn = role.text("arn").unwrap_or_default();
        let Some(holder) = holder_name(HolderKind::Role, arn).and_then(|name| inventory.holders.get(&name)) else {
            return;
        };

        let is_listed = |definition: &Definition| definition.stack == self.stack && definition.address == role.address;
        let inline = Vec::from_iter(holder.inline.iter().map(|(name, policy)| (name, &policy.definition)));
        let mut policies = Vec::new();
        for all in [inline, Vec::from_iter(&holder.attached)] {
            let (listed, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, definition)| is_listed(definition));
            if !others.is_empty() {
                policies.extend(listed.into_iter().map(|(name, _)| name.clone()));
            }
        }

        if !policies.is_empty() && !inventory.is_exported(arn) {
            let listed = ListedPolicies { role: arn.to_owned(), policies };
            inventory.report.note(&self.definition(role), Note::ListedPolicies(listed));
        }
    }

    /// Adds users to groups.
    pub(super) fn add_members(&self, instance: &Instance, inventory: &mut Inventory) {
        let (users, groups) = match instance.kind {
            Kind::GroupMembers => (names_in(instance, HolderKind::User), vec![instance.text("group")]),
            _ => (vec![instance.text("user")], names_in(instance, HolderKind::Group)),
        };
        for group in groups {
            let Some((group, _)) = self.find_holder(instance, HolderKind::Group, group, inventory) else {
                continue;
            };
            for user in &users {
                if let Some((_, user)) = self.find_holder(instance, HolderKind::User, *user, inventory) {
                    user.groups.insert(group.clone(), self.definition(instance));
                }
            }
        }
    }
}

fn holder_name(kind: HolderKind, arn: &str) -> Option<HolderName> {
    Some(HolderName::new(kind, account_id_of(arn)?, arn.rsplit('/').next()?))
}

/// Returns the names in a list such as `roles`, and `None` for those that a plan does not know.
fn names_in(instance: &Instance, kind: HolderKind) -> Vec<Option<&str>> {
    let list = format!("{}s", kind.word());
    let mut names = Vec::from_iter(instance.texts(&list).map(Some));
    if instance.is_unknown(&list) {
        names.push(None);
    }
    names
}
