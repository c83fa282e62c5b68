//! Reads the IAM resources of a Terraform state or plan into `resources`.
//!
//! A role lists its policies in `inline_policy` and `managed_policy_arns`, and resources of their own give it more. The
//! two lists are as old as the role's last refresh, so a resource of its own takes precedence. A *holder* is a role, user
//! or group.

use keyrum_control::failover::{GapCause, ListedPolicies, Note, UnknownValue};
use keyrum_types::{account_id_of, partition_of};
use serde_json::json;

use super::context::{Context, only};
use super::instance::{Instance, Kind};
use crate::deployed::repair::policy_concerns_kms;
use crate::deployed::report::Definition;
use crate::deployed::resources::{DeployedResources, Entity, Held, Holder, ManagedPolicy, SummarizedGap};
use crate::holders::{HolderKind, HolderName, InlinePolicy};
use crate::skip::{Harmless, Kept, Setting, Skip};

impl Context<'_> {
    /// Returns the ARN that a holder or managed policy has or will have. `word` is its type in the ARN.
    pub(super) fn iam_arn(&self, instance: &Instance, word: &str, deployed: &DeployedResources) -> Option<String> {
        if let Some(arn) = instance.text("arn") {
            return Some(arn.to_owned());
        }
        if instance.is_unknown("path") {
            return None;
        }

        let path = instance.text("path").unwrap_or("/");
        let account = self.account(instance, deployed)?;
        Some(format!("arn:{}:iam::{account}:{word}{path}{}", self.partition, instance.text("name")?))
    }

    /// Notes that the account in an identity's ARN is a guess, if the resource's file shows none and its policy can matter.
    fn note_guessed_account(&self, instance: &Instance, arn: &str, deployed: &mut DeployedResources) {
        if self.possible_accounts(instance).is_empty() && instance.text("policy").is_none_or(policy_concerns_kms) {
            let reason = format!(
                "its file shows no account, so {arn} was assumed, but the key admits another account; add the data \
                 source aws_caller_identity to its module"
            );
            let skip = Skip::permissions(Some(arn), reason).caused_by(GapCause::GuessedAccount);
            deployed.report.skip(&self.definition(instance), skip);
        }
    }

    pub(super) fn define_holder(&self, instance: &Instance, kind: HolderKind, deployed: &mut DeployedResources) {
        let definition = self.definition(instance);
        let Some(arn) = self.iam_arn(instance, kind.word(), deployed) else {
            let reason = "it is not loaded, because the plan does not know its name or account";
            let skip = Skip::permissions(None, reason).late_if(instance.is_new, UnknownValue::Attachment);
            return deployed.report.skip(&definition, skip);
        };
        self.note_guessed_account(instance, &arn, deployed);
        for (name, value, settings) in [
            ("inline_policy", UnknownValue::Policy, unknown_inline_policies(instance)),
            ("managed_policy_arns", UnknownValue::Attachment, vec![Setting::AttachedPolicy(None)]),
            ("permissions_boundary", UnknownValue::Boundary, vec![Setting::Boundary]),
            ("tags", UnknownValue::Tags, vec![Setting::Tags]),
        ] {
            if instance.is_unknown(name) {
                let skip = Skip::permissions(Some(&arn), format!("the plan does not know its `{name}`")).late(value);
                deployed.report.skip(
                    &definition,
                    skip.keeping(settings.into_iter().map(|setting| Kept::Setting(arn.clone(), setting))),
                );
            }
        }

        // An unknown boundary must not let the principal do more than it will in AWS.
        let deny_all = || format!("arn:{}:iam::aws:policy/AWSDenyAll", self.partition);
        let unknown_boundary = instance.is_unknown("permissions_boundary").then(deny_all);
        let entity = Entity {
            unique_id: instance.text("unique_id").map(str::to_owned),
            description: instance.text("description").map(str::to_owned),
            tags: instance.tags(),
            boundary_arn: instance.text("permissions_boundary").map(str::to_owned).or(unknown_boundary),
            trust: instance.text("assume_role_policy").map(str::to_owned),
            session_seconds_max: instance.get("max_session_duration").as_u64().and_then(|it| it.try_into().ok()),
            ..Entity::new(definition.clone(), &arn)
        };
        let Some(holder) = deployed.define_holder(kind, &arn, entity) else {
            return;
        };

        // An empty block stands for "no inline policies".
        for (index, block) in instance.items("inline_policy").iter().enumerate() {
            if let Some(document) = block["policy"].as_str().filter(|document| !document.is_empty()) {
                let name = block["name"].as_str().filter(|name| !name.is_empty());
                let policy = InlinePolicy { definition: definition.clone(), document: document.to_owned() };
                holder.inline.entry(name.map_or_else(|| format!("unnamed-{index}"), str::to_owned)).or_insert(policy);
            }
        }
        for arn in instance.texts("managed_policy_arns") {
            holder.attached.entry(arn.to_owned()).or_insert_with(|| definition.clone());
        }
    }

    /// Adds a service-linked role that exists. Its permissions are not in a state, so only an export can add them.
    pub(super) fn define_service_linked_role(&self, instance: &Instance, deployed: &mut DeployedResources) {
        // The ARN ends in `role/aws-service-role/SERVICE/NAME`.
        let Some((arn, service)) = instance.text("arn").and_then(|arn| Some((arn, arn.split('/').nth(2)?))) else {
            // The failover check tries the role anyway if a key policy or grant names it.
            return deployed.report.skip(&self.definition(instance), Skip::harmless(Harmless::CoveredElsewhere));
        };
        let statement = json!({ "Effect": "Allow", "Principal": { "Service": service }, "Action": "sts:AssumeRole" });
        let entity = Entity {
            unique_id: instance.text("unique_id").map(str::to_owned),
            description: instance.text("description").map(str::to_owned),
            tags: instance.tags(),
            trust: Some(json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string()),
            ..Entity::new(self.definition(instance), arn)
        };
        deployed.define_holder(HolderKind::Role, arn, entity);
    }

    /// Takes the path of a role or user that no file defines from a data source.
    pub(super) fn note_path(data: &Instance, deployed: &mut DeployedResources) {
        let arn = data.text("arn").unwrap_or_default();
        let is_its_kind = |kind: &HolderKind| arn.contains(&format!(":{}/", kind.word()));
        let kind = [HolderKind::Role, HolderKind::User].into_iter().find(is_its_kind);
        let segments = (kind, account_id_of(arn), partition_of(arn), arn.rsplit('/').next());
        if let (Some(kind), Some(account), Some(partition), Some(name)) = segments {
            let holder = deployed.holder(kind, account, partition, name);
            if holder.entity.is_none() {
                arn.clone_into(&mut holder.arn);
            }
        }
    }

    pub(super) fn define_policy(&self, instance: &Instance, deployed: &mut DeployedResources) {
        let definition = self.definition(instance);
        let arn = self.iam_arn(instance, "policy", deployed);
        let (Some(arn), Some(document)) = (arn.clone(), instance.text("policy")) else {
            let is_late = instance.is_new || instance.is_unknown("policy");
            if is_late {
                deployed.report.late_policies.extend(arn.clone());
            }
            let reason = "it is not loaded, because the plan does not know its document or its name";
            let skip = gap_if_about_kms(instance, reason).late_if(is_late, UnknownValue::Policy);
            return deployed.report.skip(&definition, skip.keeping(arn.map(Kept::Resource)));
        };

        let policy = ManagedPolicy {
            definition,
            unique_id: instance.text("policy_id").map(str::to_owned),
            description: instance.text("description").map(str::to_owned),
            tags: instance.tags(),
            document: document.to_owned(),
        };
        self.note_guessed_account(instance, &arn, deployed);
        deployed.add_policy(arn, policy);
    }

    /// Returns the holder that a resource names. If its name or account is unknown, adds a gap instead.
    fn find_holder<'i>(
        &self,
        instance: &Instance,
        kind: HolderKind,
        name: Option<&str>,
        deployed: &'i mut DeployedResources,
    ) -> Option<(HolderName, &'i mut Holder)> {
        let possible = name.map_or_default(|name| self.possible_holders(instance, kind, name, deployed));
        let account = only(&possible).map(|holder| holder.account).or_else(|| self.account(instance, deployed));
        let (Some(name), Some(account)) = (name, account) else {
            let word = kind.word();
            let reason = match name {
                Some(_) => format!("it is not loaded, because the account of its {word} is unknown"),
                None => format!("the plan does not know its {word}"),
            };
            if name.is_none() && instance.text("policy").is_none_or(policy_concerns_kms) {
                self.note_possible_holders(instance, kind, &reason, deployed);
            }

            let arns = possible.iter().filter_map(|name| Some(&deployed.holders.get(name)?.arn));
            let kept = Vec::from_iter(arns.flat_map(|arn| self.kept_policies(instance, arn)));
            let is_late = self.state.is_plan && name.is_none();
            let skip = gap_if_about_kms(instance, &reason).late_if(is_late, UnknownValue::Attachment);
            deployed.report.skip(&self.definition(instance), skip.keeping(kept));
            return None;
        };

        let arn = format!("arn:{}:iam::{account}:{}/{name}", self.partition, kind.word());
        self.note_guessed_account(instance, &arn, deployed);
        Some((HolderName::new(kind, account, name), deployed.holder(kind, account, self.partition, name)))
    }

    /// Repeats the gap of a resource with an unknown holder for each new holder. The plan's first such resource suffices.
    fn note_possible_holders(
        &self,
        instance: &Instance,
        kind: HolderKind,
        reason: &str,
        deployed: &mut DeployedResources,
    ) {
        if kind == HolderKind::Group {
            return;
        }
        let is_first = deployed.summarized.insert((self.stack, SummarizedGap::UnknownHolder(kind)));
        if !is_first {
            return;
        }

        for holder in self.state.instances.iter().filter(|it| it.is_new && it.kind == Kind::Holder(kind)) {
            if let Some(arn) = self.iam_arn(holder, kind.word(), deployed) {
                let skip = Skip::permissions(Some(&arn), reason).late(UnknownValue::Holder);
                deployed.report.skip(&self.definition(instance), skip);
            }
        }
    }

    /// Gives a resource's inline or managed policies to the holders that it names.
    pub(super) fn give_policies(&self, instance: &Instance, deployed: &mut DeployedResources) {
        let definition = self.definition(instance);
        for (kind, name) in named_holders(instance) {
            let Some((name, holder)) = self.find_holder(instance, kind, name, deployed) else {
                continue;
            };
            let arn = holder.arn.clone();
            let principal = if kind == HolderKind::Group { None } else { Some(arn.as_str()) };

            let mut given = Vec::new();
            let (is_known, value) = if let Kind::InlinePolicy(_) = instance.kind {
                // The provider generates a name if there is none. No policy can test it.
                let name = instance.text("name").unwrap_or(&instance.address);
                if let Some(document) = instance.text("policy") {
                    let policy = InlinePolicy { definition: definition.clone(), document: document.to_owned() };
                    holder.inline.insert(name.to_owned(), policy);
                    given.push(Held::Inline(name.to_owned()));
                }
                (!given.is_empty(), UnknownValue::Policy)
            } else {
                for arn in instance.texts("policy_arns").chain(instance.text("policy_arn")) {
                    holder.attached.insert(arn.to_owned(), definition.clone());
                    given.push(Held::Attached(arn.to_owned()));
                }
                let is_list = instance.kind == Kind::ExclusiveAttached(kind);
                (
                    if is_list { !instance.is_unknown("policy_arns") } else { !given.is_empty() },
                    UnknownValue::Attachment,
                )
            };
            deployed.givers.extend(given.into_iter().map(|held| ((name.clone(), held), definition.clone())));

            if !is_known {
                let skip = Skip::permissions(principal, "the plan does not know its policy");
                let skip = skip.late_if(self.state.is_plan, value).keeping(self.kept_policies(instance, &arn));
                deployed.report.skip(&definition, skip);
            }
            if let (Kind::InlinePolicy(_), Some(name)) = (instance.kind, instance.text("name"))
                && let Some(reason) = self.claim_policy(instance, format!("{arn} {name}"), deployed)
            {
                deployed.report.skip(&definition, Skip::permissions(principal, reason));
            }
        }
    }

    /// Notes the policies that only a role's own lists have, if resources give it others of the same type. The last apply
    /// may have destroyed them. An export shows whether it has.
    pub(super) fn note_listed_policies(&self, role: &Instance, deployed: &mut DeployedResources) {
        let arn = role.text("arn").unwrap_or_default();
        let Some(holder) = HolderName::of_arn(arn).and_then(|name| deployed.holders.get(&name)) else {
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

        if !policies.is_empty() && !deployed.is_exported(arn) {
            let listed = ListedPolicies { role: arn.to_owned(), policies };
            deployed.report.note(&self.definition(role), Note::ListedPolicies(listed));
        }
    }

    /// Adds users to groups.
    pub(super) fn add_members(&self, instance: &Instance, deployed: &mut DeployedResources) {
        let definition = self.definition(instance);
        for (user, group) in memberships(instance) {
            // `find_holder` reports the one that is unknown.
            if let Some((group, _)) = self.find_holder(instance, HolderKind::Group, group, deployed)
                && let Some((name, user)) = self.find_holder(instance, HolderKind::User, user, deployed)
            {
                user.groups.insert(group.clone(), definition.clone());
                deployed.givers.insert((name, Held::Group(group)), definition.clone());
            }
        }
    }
}

/// Returns the skip of a resource that is not loaded, which is harmless only if it has a known policy about other services.
fn gap_if_about_kms(instance: &Instance, reason: &str) -> Skip {
    if instance.text("policy").is_none_or(policy_concerns_kms) {
        Skip::permissions(None, reason)
    } else {
        Skip::harmless(Harmless::NotAboutKms)
    }
}

/// Returns the policies in a role's `inline_policy` that a plan does not know.
fn unknown_inline_policies(role: &Instance) -> Vec<Setting> {
    if role.unknown.iter().any(|path| path.starts_with("inline_policy") && path != "inline_policy.policy") {
        return vec![Setting::InlinePolicy(None)];
    }
    let blocks = role.items("inline_policy").iter().filter(|block| block["policy"].is_null());
    blocks.map(|block| Setting::InlinePolicy(block["name"].as_str().map(str::to_owned))).collect()
}

/// Returns the holders that a resource gives a policy, each as its kind and its name if that is known.
pub(super) fn named_holders(instance: &Instance) -> Vec<(HolderKind, Option<&str>)> {
    match instance.kind {
        Kind::InlinePolicy(kind) | Kind::Attachment(kind) => vec![(kind, instance.text(kind.word()))],
        Kind::ExclusiveInline(kind) | Kind::ExclusiveAttached(kind) => {
            vec![(kind, instance.text(&format!("{}_name", kind.word())))]
        }
        _ => {
            let kinds = HolderKind::ALL.into_iter();
            kinds.flat_map(|kind| names_in(instance, kind).into_iter().map(move |name| (kind, name))).collect()
        }
    }
}

/// Returns each user that a resource adds to a group, with that group. A name that a plan does not know is `None`.
pub(super) fn memberships(instance: &Instance) -> Vec<(Option<&str>, Option<&str>)> {
    if instance.kind == Kind::GroupMembers {
        names_in(instance, HolderKind::User).into_iter().map(|user| (user, instance.text("group"))).collect()
    } else {
        names_in(instance, HolderKind::Group).into_iter().map(|group| (instance.text("user"), group)).collect()
    }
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
