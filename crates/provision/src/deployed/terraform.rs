//! Reads a state or plan of Terraform or OpenTofu into an inventory.
//!
//! `document` parses the file into instances, and `links` fills in what a plan's unknown values refer to.
//! A [`Reading`] then passes the instances to `kms` and `iam` in these steps:
//!
//! 1. [`define`](Reading::define) adds the keys, roles, users, groups and managed policies.
//! 2. [`retract`](Reading::retract) removes what their attributes still list, although it is gone or about to go.
//! 3. [`attach`](Reading::attach) applies the resources that refer to them, such as grants and attachments.
//! 4. [`add_aliases`](Reading::add_aliases) adds the aliases.
//!
//! Each step runs for all files before the next, except that the states take steps 2 and 3 before the plans do.
//! `organization` then reads the resources of AWS Organizations in all files together.

use std::collections::BTreeSet;

use keyrum_control::failover::{GapKind, Note, UnknownValue};
use keyrum_types::{AccountId, Region};

use self::context::Context;
pub(super) use self::document::State;
use self::instance::{Instance, Kind};
use super::inventory::{HolderKind, Inventory};
use super::report::Definition;
use crate::defaults::SeedDefaults;
use crate::target::Target;
use crate::unread::{Effect, PropertyValue, Rule};

mod configuration;
mod consumers;
mod context;
mod document;
mod iam;
mod instance;
mod kms;
mod links;
pub(super) mod organization;
mod outlook;
mod policy_document;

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

    /// Returns a copy of a plan, with the values that its references show. The inventory must have all files' accounts.
    pub(super) fn resolve_links(&self, inventory: &Inventory, defaults: &SeedDefaults<'_>) -> State {
        self.0.resolve_links(inventory, defaults)
    }

    /// Reads that copy from now on.
    pub(super) fn use_resolved(&mut self, plan: &'a State) {
        self.0.use_resolved(plan);
    }

    /// Adds a gap if `other` is another version of this state or plan. Their union is neither version.
    pub(super) fn compare_with(&self, other: &Self, inventory: &mut Inventory) {
        if self.0.state.contradicts(other.0.state) {
            inventory.report.rival_file(&self.0.whole_file(), &other.0.whole_file());
        }
    }

    pub(super) fn define(&self, inventory: &mut Inventory) {
        let Self(context) = self;
        inventory.report.note_skipped(context.stack, context.state.skipped);
        if context.state.has_failed {
            let reason = "planning failed, so the plan is incomplete";
            inventory.report.key_gap(&context.whole_file(), GapKind::Key, &[], None, reason);
            inventory.report.permissions_gap(&context.whole_file(), None, reason);
        }
        if context.state.is_empty {
            inventory.report.empty_file(&context.whole_file());
        }
        self.note_late_values(inventory);
        self.note_possible_gaps(inventory);
        context.note_data_copies(inventory);

        for instance in &context.state.instances {
            match instance.kind {
                Kind::Key { is_replica, is_external } => {
                    context.define_key(instance, is_replica, is_external, inventory)
                }
                Kind::Holder(kind) => context.define_holder(instance, kind, inventory),
                Kind::ServiceLinkedRole => context.define_service_linked_role(instance, inventory),
                Kind::ManagedPolicy => context.define_policy(instance, inventory),
                Kind::Data => Context::note_path(instance, inventory),
                Kind::Unread(rule) => self.note_unread(instance, rule, inventory),
                _ => {}
            }
        }
    }

    pub(super) fn retract(&self, inventory: &mut Inventory) {
        let Self(context) = self;
        for instance in &context.state.instances {
            if matches!(instance.kind, Kind::ExclusiveInline(_) | Kind::ExclusiveAttached(_)) {
                context.retract_policies(instance, inventory);
            }
        }
        for previous in &context.state.previous {
            match previous.kind {
                Kind::InlinePolicy(_) | Kind::Attachment(_) | Kind::Attachments => {
                    context.retract_policies(previous, inventory);
                }
                Kind::Holder(kind) => context.retract_lists(previous, kind, inventory),
                Kind::KeyPolicy => context.retract_key_policy(previous, inventory),
                Kind::Key { .. } | Kind::Alias | Kind::Grant => context.note_deletion(previous, inventory),
                _ => {}
            }
        }
    }

    pub(super) fn attach(&self, inventory: &mut Inventory) {
        let Self(context) = self;
        for instance in &context.state.instances {
            match instance.kind {
                Kind::KeyPolicy => context.set_key_policy(instance, inventory),
                Kind::Grant => context.add_grant(instance, inventory),
                Kind::InlinePolicy(_) | Kind::Attachment(_) | Kind::Attachments | Kind::ExclusiveAttached(_) => {
                    context.give_policies(instance, inventory);
                }
                Kind::GroupMembers | Kind::UserGroups => context.add_members(instance, inventory),
                _ => {}
            }
        }
    }

    pub(super) fn add_aliases(&self, inventory: &mut Inventory) {
        let Self(context) = self;
        for instance in context.state.instances.iter().filter(|instance| instance.kind == Kind::Alias) {
            context.add_alias(instance, inventory);
        }
    }

    /// Adds a gap for each late policy document that could matter unseen, and notes if policies are predicted.
    fn note_late_values(&self, inventory: &mut Inventory) {
        let Self(context) = self;
        for (address, document) in &context.state.late_documents {
            if document.has_hidden_use && document.concerns_kms() && context.state.changes_role() {
                let definition = Definition { stack: context.stack, address: address.clone() };
                let reason = "the plan does not show who gets this policy";
                inventory.report.late_permissions_gap(&definition, None, reason, Some(UnknownValue::Policy));
            }
        }

        if context.state.may_hide_statements() {
            inventory.report.note(&context.whole_file(), Note::PredictedPolicies);
        }
    }

    /// Notes everything that an earlier plan may have had as a gap, so that a command which accepts it keeps working.
    fn note_possible_gaps(&self, inventory: &mut Inventory) {
        let Self(context) = self;
        // The stack's record has the addresses of these.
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
        for address in instances.map(|instance| &instance.address).chain(&context.state.document_addresses) {
            inventory.report.possible_gap(&Definition { stack: context.stack, address: address.clone() });
        }
        inventory.report.possible_gap(&context.whole_file());
    }

    /// Notes the policies that a state's roles may have lost. All files must have been collected.
    pub(super) fn note_listed_policies(&self, inventory: &mut Inventory) {
        let Self(context) = self;
        for role in context.state.instances.iter().filter(|instance| instance.kind == Kind::Holder(HolderKind::Role)) {
            context.note_listed_policies(role, inventory);
        }
    }

    /// Adds the gaps of a resource that is not loaded, although it can have keys or permissions.
    fn note_unread(&self, instance: &Instance, rule: Rule, inventory: &mut Inventory) {
        let Some(effect) = rule.effect(|name| values_of(instance, name)) else {
            return;
        };

        // Once its text is known, the resource may turn out not to concern KMS.
        let texts = ["template_body", "policy", "policy_document", "inline_policy", "resource_arn", "resource_arns"];
        let is_late = !matches!(rule, Rule::Always(_)) && texts.iter().any(|name| instance.is_unknown(name));
        let late = is_late.then_some(UnknownValue::Resource);

        let definition = self.0.definition(instance);
        if effect == Effect::KeysAndPermissions {
            let reason =
                "Keyrum does not read this type of resource, which may have keys; load an export of the account";
            inventory.report.late_key_gap(&definition, GapKind::Key, &[], None, reason, late.clone());
        }
        let reason = "Keyrum does not read this type of resource, which may change permissions";
        inventory.report.late_permissions_gap(&definition, None, reason, late);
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
