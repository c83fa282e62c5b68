//! Reads a state or plan of Terraform or OpenTofu into `resources`.
//!
//! `document` parses the file into instances, and `links` fills in what a plan's unknown values refer to.
//! A [`Reading`] then passes the instances to `kms` and `iam` in these steps:
//!
//! 1. [`define`](Reading::define) adds the keys, roles, users, groups and managed policies.
//! 2. [`attach`](Reading::attach) applies the existing resources that refer to them, such as grants and attachments.
//! 3. [`retract`](Reading::retract) removes what a plan deletes or changes.
//! 4. [`attach`](Reading::attach) applies the resources that a plan creates or changes.
//! 5. [`finish`](Reading::finish) applies the aliases and exclusive lists, and judges the resources that are not read.
//!
//! Each step runs for all files before the next.
//! `organization` then reads the resources of AWS Organizations in all files together.

use std::collections::BTreeSet;

use keyrum_control::failover::{GapCause, GapKind, PREDICTED_POLICIES, UnknownValue};
use keyrum_types::{AccountId, Region};

use self::context::Context;
pub(super) use self::document::State;
use self::instance::{Instance, Kind};
use super::report::Definition;
use super::resources::DeployedResources;
use crate::defaults::SeedDefaults;
use crate::holders::HolderKind;
use crate::skip::{Harmless, Skip};
use crate::target::Target;
use crate::unread::{Effect, PropertyValue, Rule};

mod attributes;
mod configuration;
mod consumers;
mod context;
mod document;
mod grants;
mod iam;
mod instance;
mod kms;
mod links;
pub(super) mod organization;
mod outlook;
mod policy_document;
mod reduced;
mod removals;

/// The resources that one step applies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Those of a state, and those that a plan leaves as they are.
    Existing,
    /// Those that a plan creates or changes.
    Changed,
}

/// The reading of one state or plan.
pub(super) struct Reading<'a>(Context<'a>);

impl<'a> Reading<'a> {
    /// Starts to read a state as the stack with the index `stack`. `region` is the one that `--seed-file` names.
    pub(super) fn new(state: &'a State, stack: usize, target: Target, region: Option<Region>) -> Self {
        Self(Context::new(state, stack, target, region))
    }

    /// Returns the accounts in the file's ARNs.
    pub(super) fn accounts(&self) -> &BTreeSet<AccountId> {
        self.0.accounts()
    }

    pub(super) fn is_plan(&self) -> bool {
        self.0.state.is_plan
    }

    /// Returns a copy of a plan, with the values that its references show. `deployed` must have all files' accounts.
    pub(super) fn resolve_links(&self, deployed: &DeployedResources, defaults: &SeedDefaults<'_>) -> State {
        self.0.resolve_links(deployed, defaults)
    }

    /// Reads that copy from now on.
    pub(super) fn use_resolved(&mut self, plan: &'a State) {
        self.0.use_resolved(plan);
    }

    /// Adds a gap if `other` is another version of this state or plan. Their union is neither version.
    pub(super) fn compare_with(&self, other: &Self, deployed: &mut DeployedResources) {
        if self.0.state.contradicts(other.0.state) {
            deployed.report.rival_file(&self.0.whole_file(), &other.0.whole_file());
        }
    }

    pub(super) fn define(&self, deployed: &mut DeployedResources) {
        let Self(context) = self;
        let file = context.whole_file();
        (0..context.state.skipped).for_each(|_| deployed.report.skip(&file, Skip::harmless(Harmless::OtherService)));
        if context.state.has_failed {
            for kind in [GapKind::Key, GapKind::Permissions] {
                deployed.report.skip(&file, Skip::gap(kind, "planning failed, so the plan is incomplete"));
            }
        }
        if context.state.is_empty {
            deployed.report.empty_file(&file);
        }
        self.note_commands(deployed);
        self.note_unread_input(deployed);
        self.note_late_values(deployed);
        self.note_possible_gaps(deployed);
        context.note_consumers(deployed);

        for instance in &context.state.instances {
            match instance.kind {
                Kind::Key { is_replica, is_external } => {
                    context.define_key(instance, is_replica, is_external, deployed)
                }
                Kind::Holder(kind) => context.define_holder(instance, kind, deployed),
                Kind::ServiceLinkedRole => context.define_service_linked_role(instance, deployed),
                Kind::ManagedPolicy => context.define_policy(instance, deployed),
                Kind::Data => Context::note_path(instance, deployed),
                Kind::Unread(Rule::Endpoint) => {
                    let service = instance.text("id").zip(instance.text("service_name"));
                    deployed.endpoint_services.extend(service.map(|(id, name)| (id.to_owned(), name.to_owned())));
                }
                _ => {}
            }
        }
    }

    pub(super) fn retract(&self, deployed: &mut DeployedResources) {
        self.0.state.previous.iter().for_each(|previous| self.0.retract(previous, deployed));
    }

    pub(super) fn attach(&self, stage: Stage, deployed: &mut DeployedResources) {
        let Self(context) = self;
        for instance in context.state.instances.iter().filter(|it| it.is_changed == (stage == Stage::Changed)) {
            match instance.kind {
                Kind::KeyPolicy => context.set_key_policy(instance, deployed),
                Kind::Grant => context.add_grant(instance, deployed),
                Kind::InlinePolicy(_) | Kind::Attachment(_) | Kind::Attachments | Kind::ExclusiveAttached(_) => {
                    context.give_policies(instance, deployed);
                }
                Kind::GroupMembers | Kind::UserGroups => context.add_members(instance, deployed),
                _ => {}
            }
        }
    }

    pub(super) fn finish(&self, deployed: &mut DeployedResources) {
        let Self(context) = self;
        for instance in &context.state.instances {
            match instance.kind {
                Kind::Alias => context.add_alias(instance, deployed),
                Kind::Grant => context.find_issuer(instance, deployed),
                Kind::ExclusiveInline(kind) | Kind::ExclusiveAttached(kind) => {
                    context.enforce_list(instance, kind, deployed);
                }
                Kind::Unread(rule) => self.note_unread(instance, rule, deployed),
                _ => {}
            }
        }
    }

    /// Adds a gap for each provisioner's command, which runs with the credentials of the deployment.
    fn note_commands(&self, deployed: &mut DeployedResources) {
        let Self(context) = self;
        let reason = if context.state.is_plan {
            "its provisioner runs a command, which may change keys or permissions"
        } else {
            "it may have a provisioner that changes keys or permissions, which only a plan shows"
        };
        for address in &context.state.commands {
            let definition = Definition { stack: context.stack, address: address.clone() };
            deployed.report.skip(&definition, Skip::permissions(None, reason));
        }
    }

    /// Adds a gap for each action and each resource of an unknown mode, and one if a reduced file lacks what Keyrum reads.
    fn note_unread_input(&self, deployed: &mut DeployedResources) {
        let Self(context) = self;
        let at = |address: &String| Definition { stack: context.stack, address: address.clone() };
        for action in context.state.actions.iter().map(at) {
            let reason = "the plan invokes this action, which may change keys or permissions";
            deployed.report.skip(&action, Skip::permissions(None, reason));
        }

        for resource in context.state.unknown_modes.iter().map(at) {
            let reason = "Keyrum does not know the mode of this resource, which may have keys or change permissions";
            for kind in [GapKind::Key, GapKind::Permissions] {
                deployed.report.skip(&resource, Skip::gap(kind, reason));
            }
        }

        if context.state.is_outdated {
            let reason =
                "an earlier version of Keyrum, which read less, has reduced it; run `keyrum failover reduce` again";
            deployed.report.skip_with_warning(&context.whole_file(), Skip::permissions(None, reason), reason);
        }
    }

    /// Adds a gap for each late policy document that could matter unseen, and one if policies are only predicted.
    fn note_late_values(&self, deployed: &mut DeployedResources) {
        let Self(context) = self;
        for (address, document) in &context.state.late_documents {
            if document.has_hidden_use && document.concerns_kms() && context.state.changes_role() {
                let definition = Definition { stack: context.stack, address: address.clone() };
                let reason = "the plan does not show who gets this policy";
                deployed.report.skip(&definition, Skip::permissions(None, reason).late(UnknownValue::Policy));
            }
        }

        if context.state.may_hide_statements() {
            let skip = Skip::permissions(None, PREDICTED_POLICIES).caused_by(GapCause::KnownAfterApply);
            deployed.report.skip(&context.whole_file(), skip);
        }
    }

    /// Notes everything that an earlier plan may have had as a gap, so that a command which accepts it keeps working.
    fn note_possible_gaps(&self, deployed: &mut DeployedResources) {
        let Self(context) = self;
        // The inventory has the addresses of these.
        let is_recorded = |instance: &Instance| {
            !instance.is_new
                && matches!(
                    instance.kind,
                    Kind::Key { .. }
                        | Kind::Alias
                        | Kind::ManagedPolicy
                        | Kind::Holder(HolderKind::Role | HolderKind::User)
                )
        };
        let instances = context.state.instances.iter().filter(|it| !is_recorded(it)).chain(&context.state.previous);
        for address in instances.map(|instance| &instance.address).chain(&context.state.possible_gaps) {
            deployed.report.possible_gap(&Definition { stack: context.stack, address: address.clone() });
        }
        deployed.report.possible_gap(&context.whole_file());
    }

    /// Notes the policies that a state's roles may have lost. All files must have been collected.
    pub(super) fn note_listed_policies(&self, deployed: &mut DeployedResources) {
        let Self(context) = self;
        for role in context.state.instances.iter().filter(|instance| instance.kind == Kind::Holder(HolderKind::Role)) {
            context.note_listed_policies(role, deployed);
        }
    }

    /// Adds the gaps of a resource that is not loaded, although it can have keys or permissions.
    fn note_unread(&self, instance: &Instance, rule: Rule, deployed: &mut DeployedResources) {
        let definition = self.0.definition(instance);
        let service = self.endpoint_service(instance, deployed).map(str::to_owned);
        let values = |name: &str| match &service {
            Some(service) if name == "service_name" => vec![PropertyValue::Known(service.clone())],
            _ => values_of(instance, name),
        };
        let Some(effect) = rule.effect(values) else {
            return deployed.report.skip(&definition, Skip::harmless(Harmless::NotAboutKms));
        };

        // Once its text is known, the resource may turn out not to concern KMS.
        let texts = [
            "template_body",
            "policy",
            "policy_document",
            "inline_policy",
            "session_policy",
            "resource_arn",
            "resource_arns",
        ];
        let is_late = !matches!(rule, Rule::Always(_)) && texts.iter().any(|name| instance.is_unknown(name));
        let mut skip = |kind, effect: &str| {
            let skip = Skip::gap(kind, format!("Keyrum does not read this type of resource, which may {effect}"));
            deployed.report.skip(&definition, skip.late_if(is_late, UnknownValue::Resource));
        };
        if effect == Effect::KeysAndPermissions {
            skip(GapKind::Key, "have keys; load an export of the account");
        }
        skip(GapKind::Permissions, "change permissions");
    }

    /// Returns the service of the VPC endpoint that an `aws_vpc_endpoint_policy` names, if a file shows it.
    fn endpoint_service<'s>(&'s self, policy: &Instance, deployed: &'s DeployedResources) -> Option<&'s str> {
        if let Some(id) = policy.text("vpc_endpoint_id") {
            return deployed.endpoint_services.get(id).map(String::as_str);
        }
        let link = policy.links.iter().find(|link| link.path == "vpc_endpoint_id")?;
        self.0.state.only_instance(&link.target)?.text("service_name")
    }
}

/// Returns the values of an unread resource's attribute, without the future ARNs of other services' resources.
fn values_of(instance: &Instance, name: &str) -> Vec<PropertyValue> {
    let known = instance.text(name).into_iter().chain(instance.texts(name));
    let mut values = Vec::from_iter(known.map(|text| PropertyValue::Known(text.to_owned())));

    if instance.is_unknown(name) && !instance.shares_other_services {
        values.push(PropertyValue::Unknown);
    }
    values
}
